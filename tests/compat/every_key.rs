//! The command lines and cockpits of earlier releases work with a cluster that uses every key of today's service file,
//! while other programs still get all of it.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_model::document::{DocumentNode, DocumentValue, ErrorCollector, parse_documents};
use quorate_model::spec::SERVICE_KEYS;
use quorate_proto::GetViewRequest;
use quorate_proto::view_service_client::ViewServiceClient;
use quorate_rig::wait::await_some;
use serde_json::Value;

use crate::cluster::rig::{Cluster, QUORATE, program};
use crate::cockpit::screen::Screen;
use crate::compat::released::{oldest, release_0_8, released};

const SERVICES: &str = include_str!("every_key.yaml");

/// Commands that only read, each with a word of its answer.
const READS: &[(&str, &str)] = &[
    ("status", "n1"),
    ("status --at 0s", "n1"),
    ("nodes", "n3"),
    ("services", "indexer"),
    ("instances", "share/0"),
    ("jobs", "report"),
    ("runs report", "report"),
    ("events", "disk"),
    ("alerts", ""),
    ("operations", ""),
    ("links", "n2"),
    ("logs disk", "mounted"),
    ("why front", "gate"),
    ("why orders/0", "orders/0"),
    ("versions wiki", "1"),
    ("groups", "shop"),
    ("what-if", "n1"),
    ("what-if n1", ""),
    ("what-if n2", ""),
    ("what-if n3", ""),
    ("version --cluster", "n2"),
];
/// Commands that 0.8 has and 0.5 lacks.
const READS_SINCE_0_8: &[(&str, &str)] = &[("state", "disk/0"), ("state disk/0", "disk/0")];
const WRITES: &[&str] = &[
    "deploy -f plain.yaml --wait",
    "restart plain --wait",
    "restart share --wait",
    "job run report --wait",
    "stop plain --wait",
    "delete plain",
];

fn collect_keys(node: &DocumentNode, parent: &str, keys: &mut BTreeSet<String>) {
    match &node.value {
        DocumentValue::List(items) => items.iter().for_each(|item| collect_keys(item, parent, keys)),
        DocumentValue::Map(entries) => {
            for entry in entries {
                let path = format!("{parent}{}", entry.key);
                collect_keys(&entry.node, &format!("{path}."), keys);
                keys.insert(path);
            }
        }
        DocumentValue::Null | DocumentValue::Scalar { .. } => {}
    }
}

#[test]
fn the_file_of_every_key_lacks_none() {
    let mut used = BTreeSet::new();
    for document in parse_documents(SERVICES, &ErrorCollector::default()) {
        collect_keys(&document, "", &mut used);
    }
    let missing: Vec<_> =
        SERVICE_KEYS.keys.iter().map(|key| key.path).filter(|key| !used.contains(*key)).collect();
    assert!(missing.is_empty(), "use {missing:?} in tests/compat/every_key.yaml");
}

fn command_of(cluster: &Cluster, by: &Path, line: &str) -> Command {
    let mut command = program(by);
    command.current_dir(cluster.dir.path()).arg("--data-dir").arg(cluster.data(0)).args(line.split(' '));
    command
}

/// Runs a command once, since a retry would hide an answer that cannot be read. Returns its standard output.
#[track_caller]
fn run_once(cluster: &Cluster, by: &Path, line: &str) -> String {
    let output = command_of(cluster, by, line).output().unwrap();
    assert!(output.status.success(), "{} {line}: {output:?}", by.display());
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the labels of the spec of `share`, which hold its later keys.
fn find_labels(cluster: &Cluster, by: &Path) -> Value {
    let services = cluster.json_by(by, 0, &["services"]).unwrap();
    let share = services["items"].as_array().unwrap().iter().find(|row| row["name"] == "share");
    share.unwrap()["spec"]["labels"].clone()
}

/// Asks for the view as a Rust program does that was generated from the API and knows nothing of levels.
fn fetch_view_as_program(cluster: &Cluster) -> Value {
    let secret = std::fs::read_to_string(cluster.data(0).join("secret")).unwrap();
    let mut request = tonic::Request::new(GetViewRequest::default());
    request.metadata_mut().insert("authorization", format!("Bearer {}", secret.trim()).parse().unwrap());
    let fetch = async {
        let endpoint =
            tonic::transport::Endpoint::new(format!("http://127.0.0.1:{}", cluster.members[0].grpc));
        let mut client = ViewServiceClient::new(endpoint.unwrap().connect().await.unwrap());
        client.get(request).await.unwrap().into_inner().json
    };
    serde_json::from_slice(&tokio::runtime::Runtime::new().unwrap().block_on(fetch)).unwrap()
}

fn use_cluster(cluster: &Cluster, by: &Path, more_reads: &[(&str, &str)]) {
    for line in WRITES {
        run_once(cluster, by, line);
    }
    for (line, word) in READS.iter().chain(more_reads) {
        let said = run_once(cluster, by, line);
        assert!(said.contains(word), "{} {line}: {said}", by.display());
    }
    let mut watch =
        command_of(cluster, by, "-o json services --watch").stdout(Stdio::piped()).spawn().unwrap();
    let first = BufReader::new(watch.stdout.take().unwrap()).lines().next();
    watch.kill().unwrap();
    watch.wait().unwrap();
    assert!(first.expect("the watch prints a list").unwrap().contains("indexer"));

    let home = tempfile::tempdir().unwrap();
    Screen::of_program(by, &["--data-dir", cluster.data(0).to_str().unwrap()], home.path()).shows("voters");
}

#[test]
fn old_command_lines_list_deploy_and_wait_in_a_cluster_that_uses_every_key() {
    let oldest = oldest();
    let cluster = Cluster::prepared(3).of(Path::new(QUORATE)).with_quick_starts().form();
    cluster.write_text("colour", "red");
    cluster.write_text("every_key.yaml", SERVICES);
    cluster.write_text("plain.yaml", "name: plain\nspec: {command: [sleep, '1000']}");
    cluster.await_success("config put colour -f colour");
    cluster.write_text("restic.env", "RESTIC_PASSWORD=red");
    cluster.await_success("config put restic -f restic.env");
    cluster.await_success("config put users --secret -f colour");
    cluster.await_success("publish colour --name files");
    run_once(&cluster, Path::new(QUORATE), "deploy -f every_key.yaml");
    cluster.running(0, "share", 1);
    cluster.running(0, "collector", 3);
    // Release 0.5 does not know this trigger, so the forecasts below have to contain it.
    await_some("a forecast has a relation as its trigger", || {
        let forecasts = format!("{:?}", ["n1", "n2", "n3"].map(|node| cluster.json(0, &["what-if", node])));
        if forecasts.contains(r#""relation""#) { Ok(()) } else { Err(forecasts) }
    });
    let whole = find_labels(&cluster, Path::new(QUORATE));
    assert!(whole["later keys"].as_str().unwrap().contains("relations"), "{whole}");

    use_cluster(&cluster, &oldest, &[]);
    let reduced = find_labels(&cluster, &oldest);
    assert!(reduced["keys not shown"].as_str().unwrap().contains("relations"), "{reduced}");
    assert_eq!(fetch_view_as_program(&cluster)["services"]["share"]["spec"]["labels"], whole);
    assert_eq!(find_labels(&cluster, Path::new(QUORATE)), whole);

    for later in [release_0_8(), released()] {
        assert_eq!(find_labels(&cluster, &later), whole, "release 0.8 knows all keys of this service");
        use_cluster(&cluster, &later, READS_SINCE_0_8);
    }
}
