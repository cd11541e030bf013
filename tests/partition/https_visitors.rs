//! What visitors get from a front on every node, and its conversion from the recipe of release 0.12.
//! All applications run on the first host, and curl asks the front of another.

use std::fs;

use quorate_rig::wait::await_some;
use serde_json::{Value, json};

use crate::partition::authority::{Authority, OUTSIDE, directory_url, start_authority};
use crate::partition::https::{LONG_LIFETIME, deploy_text, form_cluster, print_front};
use crate::partition::https_keys::{check_route_keys, plan_text};
use crate::partition::lab::address;
use crate::partition::rig::Cluster;

const APPLICATION: &str = include_str!("../hosts/site/files/front/app.py");
const OLD_RECIPE: &str = include_str!("../compat/front-0.12.yaml");
pub(super) const VISITED: usize = 2;
const SHOP: &str = "https://shop.example";
const HEALTH_PATH: &str = "/.well-known/quorate/health";
/// The password is `secret`.
const USERS: &str = "ann:$2b$04$YQD6U1gJq21Naxzi8wbzkuZzQAZBryWMgKs/BUBQdu.kvvVRLcI/e\n";
/// What [`ask`] returns after these errors of curl.
const REFUSED: &str = "000 exit 7";
const TIMED_OUT: &str = "000 exit 28";

pub(super) fn start_site() -> (Cluster, Authority) {
    let cluster = form_cluster();
    let authority = start_authority(&cluster.lab, cluster.dir.path(), LONG_LIFETIME);
    fs::write(cluster.dir.path().join("root.pem"), &authority.root).unwrap();
    let record = json!({"ip": address(1, 0).to_string()});
    cluster.run_script(
        OUTSIDE,
        &format!("curl -fsS --noproxy '*' -d '{record}' 127.0.0.1:8055/set-default-ipv4"),
    );
    (cluster, authority)
}

/// While the cluster's folder has a file `pause`, a new instance creates `paused` there and waits.
fn describe_application(cluster: &Cluster, name: &str, route: &Value) -> String {
    let script = r#"while [ -e "$0/pause" ]; do touch "$0/paused"; sleep 0.1; done; exec python3 app.py"#;
    let file = json!({
        "name": name,
        "labels": {"host": format!("{name}.example")},
        "route": route,
        "placement": {"constraints": ["node == n1"]},
        "spec": {"command": ["sh", "-c", script, cluster.dir.path()], "port": "auto"},
        "health": {"tcp": {}},
        "configs": [{"name": "app.py", "text": APPLICATION}],
    });
    format!("{file}\n")
}

/// Sends one request to a host's front. Returns the status, unless the arguments have their own `-w`.
pub(super) fn ask(cluster: &Cluster, at: usize, arguments: &str) -> String {
    let options = "-s -m 30 --noproxy '*' --cacert root.pem -o page -w '%{http_code}'";
    let host = address(at, 0);
    cluster
        .run_script(OUTSIDE, &format!("curl {options} --connect-to ::{host}: {arguments} || echo ' exit' $?"))
}

#[track_caller]
pub(super) fn await_answer(cluster: &Cluster, at: usize, arguments: &str, wanted: &str) {
    await_some(&format!("{arguments} gets {wanted}"), || {
        let answer = ask(cluster, at, arguments);
        if answer == wanted { Ok(()) } else { Err(answer) }
    });
}

#[track_caller]
pub(super) fn read_page(cluster: &Cluster, arguments: &str) -> Value {
    assert_eq!(ask(cluster, VISITED, arguments), "200", "{arguments}");
    read_last_page(cluster)
}

pub(super) fn read_last_page(cluster: &Cluster) -> Value {
    serde_json::from_slice(&fs::read(cluster.dir.path().join("page")).unwrap()).unwrap()
}

fn check_headers_and_routes(cluster: &Cluster) {
    let page = read_page(cluster, &format!("-H 'X-Real-IP: 192.0.2.1' {SHOP}"));
    assert_eq!(page["real_ip"], json!([address(OUTSIDE, 0).to_string()]));
    for version in ["--http1.1", "--http2"] {
        let head = ask(cluster, VISITED, &format!("{version} -D - {SHOP}")).to_lowercase();
        assert!(head.contains("content-type") && !head.contains("counted"), "{head}");
    }
    let www = "-w '%{redirect_url}' 'https://www.shop.example/a?b=c'";
    await_answer(cluster, VISITED, www, "https://shop.example/a?b=c");

    await_answer(cluster, VISITED, "-u ann:secret https://admin.example", "200");
    for options in ["", "-u ann:wrong", "-H 'Host: ADMIN.example:443'"] {
        assert_eq!(ask(cluster, VISITED, &format!("{options} https://admin.example")), "401", "{options}");
    }
    assert_eq!(ask(cluster, VISITED, "-H 'Host: admin.example.' https://admin.example"), "308");
}

fn check_held_post(cluster: &Cluster) {
    let folder = cluster.dir.path();
    fs::write(folder.join("upload"), vec![b'a'; 2_000_000]).unwrap();
    fs::write(folder.join("pause"), "").unwrap();
    cluster.done(0, &["restart", "shop"]);
    await_some("the new instance waits", || {
        fs::read(folder.join("paused")).map_err(|error| error.to_string())
    });
    let answer = std::thread::scope(|threads| {
        let post = threads.spawn(|| read_page(cluster, &format!("--data-binary @upload {SHOP}/order")));
        // This is longer than a front waits for an instance that it does not expect.
        assert_eq!(ask(cluster, VISITED, &format!("-m 3 {SHOP}")), TIMED_OUT);
        fs::remove_file(folder.join("pause")).unwrap();
        post.join().unwrap()
    });
    assert_eq!(answer["size"], 2_000_000);
    assert_eq!(read_page(cluster, &format!("{SHOP}/arrivals")), json!(["/order"]));
}

/// Nothing else asks the first host, so its figures are exact.
fn check_counts(cluster: &Cluster) {
    await_answer(cluster, 0, &format!("{SHOP}{HEALTH_PATH}"), "200");
    for (method, status) in [("GET", "200"), ("GET", "200"), ("DELETE", "501")] {
        assert_eq!(ask(cluster, 0, &format!("-X {method} {SHOP}")), status);
    }
    await_some("the requests are counted", || {
        let services = cluster.json(1, &["services"])?;
        let shop = services["items"].as_array().unwrap().iter().find(|row| row["name"] == "shop").unwrap();
        let total = &shop["traffic"]["hosts"]["n1"]["total"];
        let is_exact = total["requests"] == 3 && total["application_failures"] == 1;
        if is_exact { Ok(()) } else { Err(shop["traffic"].to_string()) }
    });
}

fn check_bad_line(cluster: &Cluster) {
    let bad =
        describe_application(cluster, "admin", &json!({"basic_auth": "users", "caddy": "no_such_directive"}));
    let file = cluster.dir.path().join("bad.yaml");
    fs::write(&file, bad).unwrap();
    let output = cluster.run(0, &["deploy", "-f", file.to_str().unwrap(), "--wait"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("no_such_directive"), "{output:?}");
    cluster.await_output(0, &["-o", "json", "status"], "no_such_directive");
    let good = describe_application(
        cluster,
        "shop",
        &json!({"redirect_www": true, "caddy": "respond /tea 418\nfile_server /routes.json\nrequest_body {\nmax_size 1MB\n}\nrequest_header X-Real-IP {header.CF-Connecting-IP}"}),
    );
    cluster.deploy_file(0, &good, &[]);
    await_answer(cluster, VISITED, &format!("{SHOP}/tea"), "418");
    assert_eq!(ask(cluster, VISITED, &format!("{SHOP}/routes.json")), "404");
    assert_eq!(ask(cluster, VISITED, SHOP), "200");
    let page = read_page(cluster, &format!("-H 'CF-Connecting-IP: 192.0.2.2' {SHOP}"));
    assert_eq!(page["real_ip"], json!(["192.0.2.2"]));
    let page = read_page(cluster, &format!("-H 'X-Real-IP: 192.0.2.1' {SHOP}"));
    assert_eq!(page["real_ip"], json!([address(OUTSIDE, 0).to_string()]));
    // Only the last byte is too much. A client that still has more to send may get a reset instead of the answer.
    fs::write(cluster.dir.path().join("upload"), vec![b'a'; 1_000_001]).unwrap();
    let answer = ask(cluster, VISITED, &format!("--http1.1 --data-binary @upload {SHOP}/large"));
    assert_eq!(answer, "413");
    assert_eq!(ask(cluster, VISITED, "https://admin.example/tea"), "401");
}

fn check_refusal(cluster: &Cluster) {
    let health = format!("http://{}{HEALTH_PATH}", address(VISITED, 0));
    assert_eq!(ask(cluster, VISITED, &health), "200");
    cluster.lab.cut(|way| [way.from, way.to].contains(&VISITED) && ![way.from, way.to].contains(&OUTSIDE));
    await_answer(cluster, VISITED, &health, REFUSED);
    await_answer(cluster, VISITED, SHOP, REFUSED);
    assert_eq!(ask(cluster, 1, SHOP), "200");
    cluster.lab.heal();
    await_answer(cluster, VISITED, SHOP, "200");
}

#[test]
fn a_front_routes_holds_counts_and_refuses() {
    let (cluster, _authority) = start_site();
    let users = cluster.dir.path().join("users");
    fs::write(&users, USERS).unwrap();
    cluster.done(0, &["config", "put", "users", "--secret", "-f", users.to_str().unwrap()]);
    let shop = describe_application(&cluster, "shop", &json!({"redirect_www": true}));
    let admin = describe_application(&cluster, "admin", &json!({"basic_auth": "users"}));
    deploy_text(&cluster, &[print_front(&cluster, &[]), shop, admin].join("---\n"));
    await_answer(&cluster, VISITED, SHOP, "200");

    check_headers_and_routes(&cluster);
    check_counts(&cluster);
    check_held_post(&cluster);
    check_bad_line(&cluster);
    check_refusal(&cluster);
}

#[test]
fn a_front_of_release_0_12_is_converted_with_its_certificates() {
    let (cluster, authority) = start_site();
    let root = cluster.dir.path().join("pebble.pem");
    let old = OLD_RECIPE
        .replace("https://acme-v02.api.letsencrypt.org/directory", &directory_url())
        .replace("issuer acme {", &format!("issuer acme {{\n            trusted_roots {}", root.display()));
    deploy_text(&cluster, &[old, describe_application(&cluster, "shop", &json!({}))].join("---\n"));
    await_answer(&cluster, VISITED, SHOP, "200");
    cluster.await_output(0, &["why", "front"], "outdated");
    let closed = describe_application(&cluster, "shop", &json!({"caddy": "respond /office 403"}));
    assert!(plan_text(&cluster, &closed).contains("front will not serve shop"));
    deploy_text(&cluster, &closed);
    await_answer(&cluster, VISITED, SHOP, "503");
    let orders = authority.count_orders();

    deploy_text(&cluster, &print_front(&cluster, &[]));
    assert!(!cluster.await_output(0, &["why", "front"], "front").contains("outdated"));
    // The issuer orders in turn, so it would have replaced the first certificate before this one.
    deploy_text(&cluster, &describe_application(&cluster, "admin", &json!({})));
    await_answer(&cluster, VISITED, "https://admin.example", "200");
    for at in 0..OUTSIDE {
        assert_eq!(ask(&cluster, at, SHOP), "200");
    }
    check_route_keys(&cluster);
    assert_eq!(authority.count_orders(), orders + 1);
}
