//! The node filters and pages lists, with the results that a client gets by filtering the whole list.

use quorate_view::search::contains_text;
use serde_json::Value;

use crate::cluster::foreign::Curl;
use crate::cluster::rig::Cluster;

const SERVICES: &str = "\
{name: web, replicas: 2, exclusive: false, spec: {command: [sleep, '600'], environment: {KEY: hush}}}
---
{name: web-2, exclusive: true, spec: {command: [sleep, '600']}}
---
{name: zoo, replicas: 0, exclusive: false, spec: {command: [sleep, '600']}}
";

fn start_cluster() -> (Cluster, Curl) {
    let cluster = Cluster::formed(1);
    cluster.deploy(0, SERVICES);
    let curl = Curl::of_node(&cluster, 0);
    for name in ["web", "web-2"] {
        curl.await_json(&format!("GET /services/{name}"), |row| row["verdict"]["word"] == "healthy");
    }
    (cluster, curl)
}

fn list_names(list: &Value) -> Vec<String> {
    let rows = list["items"].as_array().unwrap().iter();
    rows.map(|row| row["name"].as_str().or(row["slot"].as_str()).unwrap().to_owned()).collect()
}

#[test]
fn a_filter_finds_values_flags_and_cells_but_no_secret_for_a_viewer() {
    let (cluster, curl) = start_cluster();
    let whole = cluster.json(0, &["services"]).unwrap();
    for filter in ["web", "b-2", "KEY", "hush", "exclusive", "yes", r#""name":"web""#, "absent"] {
        let mut expected = whole.clone();
        expected["items"].as_array_mut().unwrap().retain(|row| contains_text(row, filter));
        assert_eq!(
            list_names(&cluster.json(0, &["services", filter]).unwrap()),
            list_names(&expected),
            "{filter}"
        );
    }
    // The word `yes` appears only in the table, not in the JSON.
    let table = String::from_utf8(cluster.run(0, &["services", "yes"]).stdout).unwrap();
    assert!(table.lines().count() == 2 && table.contains("web-2"), "{table}");

    let find =
        |curl: &Curl, text: &str| list_names(&curl.expect_json(&format!("GET /services?filter={text}"), 200));
    let viewer = curl.with_role("viewer");
    for secret in ["hus", "%22hus"] {
        assert_eq!(find(&curl, secret), ["web"]);
        assert!(find(&viewer, secret).is_empty());
    }
    assert_eq!(find(&viewer, "KEY"), ["web"]);
    assert!(!viewer.send("GET /services?filter=KEY").text.contains("hush"));

    cluster.deploy(0, "{name: zoo, replicas: 0, exclusive: false, spec: {command: [hush]}}");
    cluster.done(0, &["delete", "web", "--wait"]);
    assert_eq!(find(&curl, "hus"), ["zoo"]);
}

#[test]
fn pages_list_each_row_once_and_a_selection_ignores_other_rows() {
    let (cluster, curl) = start_cluster();
    let get = |path: &str| curl.expect_json(&format!("GET /{path}"), 200);
    assert_eq!(list_names(&get("instances?service=web")), ["web/0", "web/1"]);
    assert!(cluster.json(0, &["why", "web/1"]).unwrap()["subject"].as_str().unwrap().contains("web/1"));
    let first = get("instances?limit=2");
    let second = get(&format!("instances?limit=1&after={}", first["next"].as_str().unwrap()));
    assert_eq!([list_names(&first), list_names(&second)].concat(), list_names(&get("instances")));
    assert!(second.get("next").is_none(), "{second}");

    let index = curl.send("GET /services?filter=zoo").index;
    assert_eq!(get("services?limit=2")["next"], "web-2");
    cluster.done(0, &["delete", "web-2", "--wait"]);
    assert_eq!(list_names(&get("services?limit=2&after=web-2")), ["zoo"]);
    assert_eq!(curl.send(&format!("GET /services?filter=zoo&index={index}&wait_ms=200")).index, index);
    let full = curl.send("GET /services?limit=2").index;
    cluster.deploy(0, "{name: zz, replicas: 0, spec: {command: [sleep, '600']}}");
    assert_ne!(curl.send("GET /services?limit=2").index, full, "the page has gained `next`");
    for wrong in ["services?limit=-1", "services?after=%20", "services/web?limit=1", "nodes?limit=1"] {
        curl.expect_json(&format!("GET /{wrong}"), 400);
    }
}
