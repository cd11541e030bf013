//! Plugins: the two examples, each kind of call, and plugins that misbehave.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use quorate_rig::parts::require_root;
use quorate_rig::wait::await_some;
use serde_json::json;

use crate::cluster::foreign::{Curl, project_file, run_to_success};
use crate::cluster::rig::{Cluster, runs};
use crate::cluster::rollouts::assert_prints;

/// Writes an executable plugin, and returns its line for a node's config file.
fn write_plugin(dir: &Path, name: &str, text: &str, more: &str) -> String {
    let path = dir.join(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
    format!("  - {{name: {name}, path: {}, {more}}}\n", path.display())
}

fn copy_example(dir: &Path, name: &str, more: &str) -> String {
    write_plugin(
        dir,
        name,
        &fs::read_to_string(project_file(&format!("configs/plugins/{name}.py"))).unwrap(),
        more,
    )
}

const SECTION: &str = "plugin:\n  enable: true\n  plugins:\n";

#[test]
fn plugins_that_misbehave_are_killed_and_named_and_the_node_goes_on() {
    let cluster = Cluster::prepared(1);
    let dir = cluster.dir.path().to_owned();
    let pids = cluster.dir.path().join("pids");
    let escape = format!("(setsid sleep 600 & echo $! >> {})", pids.display());
    let cases = [
        ("hangs", "trap '' TERM; sleep 600", "did not answer within 5s and was killed"),
        ("floods", "yes", "wrote more than 1 MiB"),
        ("shouts", "yes >&2", "wrote more than 1 MiB"),
        ("forks", &format!("for i in $(seq 200); do {escape}; done; sleep 600"), "more than 64 processes"),
        ("grows", "head -c 400m /dev/zero | tail -c 400m | sleep 600", "of memory and was killed"),
        ("babbles", r"printf 'OK\033[2J'", "answered with no JSON object"),
        ("errs", r#"echo '{"calls": 3}'"#, "gave no answer to version"),
        ("fails", r#"echo '{"code": 7, "msg": "no licence"}'; exit 1"#, "no licence"),
    ];
    let lines = cases.map(|(name, body, _)| {
        // The other plugins must hit their own limit before the timeout, even on a busy machine.
        let times = if name == "hangs" { "timeout: 5s, interval: 1h" } else { "timeout: 30s, interval: 1h" };
        write_plugin(&dir, name, &format!("#!/bin/sh\n{escape}\n{body}\n"), times)
    });
    let cluster = cluster.also(0, &format!("{SECTION}{}", lines.concat())).form();
    let curl = Curl::of_node(&cluster, 0);
    let node = curl.await_json("GET /nodes/n1", |node| {
        node["plugins"].as_object().is_some_and(|all| all.len() == cases.len())
    });
    for (name, _, words) in cases {
        let trouble = node["plugins"][name]["trouble"].as_str().unwrap();
        println!("{trouble}");
        assert!(
            trouble.starts_with(&format!("plugin {name} "))
                && trouble.contains(words)
                && !trouble.contains('\x1b'),
            "{trouble}"
        );
    }
    let left = fs::read_to_string(pids).unwrap();
    assert!(left.lines().count() > 60 && !left.lines().any(|pid| runs(pid.parse().unwrap())), "{left}");
    assert_eq!((&node["state"], &node["lease_epoch"]), (&json!("alive"), &json!(1)));
    assert!(curl.send("GET /alerts").text.contains("plugin/n1/hangs"));
}

#[test]
fn root_calls_no_plugin_that_others_can_change() {
    require_root();
    let cluster = Cluster::prepared(1);
    let dir = cluster.dir.path().to_owned();
    let line = write_plugin(
        &dir,
        "open",
        "#!/bin/sh\necho '{\"code\": 7, \"msg\": \"it ran\"}'; exit 1\n",
        "interval: 1h",
    );
    let cluster = cluster.also(0, &format!("{SECTION}{line}")).form();
    let config = cluster.file(0);
    let call = || {
        cluster
            .json(0, &["plugin", "call", "open", "version", "--config", config.to_str().unwrap()])
            .unwrap_err()
    };
    let failure = call();
    assert!(failure.contains("it ran"), "{failure}");
    fs::set_permissions(dir.join("open"), PermissionsExt::from_mode(0o777)).unwrap();
    let refusal = call();
    assert!(refusal.contains("others than root can change"), "{refusal}");
}

#[test]
fn the_examples_start_and_check_a_service_where_they_are_installed() {
    let cluster = Cluster::prepared(3);
    let target = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let dir = cluster.dir.path().to_owned();
    let address = target.local_addr().unwrap();
    let lines = copy_example(&dir, "archive", "type: python")
        + &copy_example(
            &dir,
            "network",
            &format!("type: binary, interval: 1s, config: {{targets: '{address}'}}"),
        );
    let cluster = cluster.also(2, &format!("{SECTION}{lines}")).form();
    write_plugin(
        &dir,
        "shop",
        "#!/bin/sh\necho \"$1 in ${ARCHIVE_DIR##*/}$QUORATE_PLUGIN.\"; exec sleep 600\n",
        "",
    );
    run_to_success(Command::new("tar").current_dir(&dir).args(["czf", "shop.tgz", "shop"]));
    let health =
        format!("health: {{exec: {{command: [plugin:network, '{address}']}}, timeout: 5s, failures: 1}}");
    cluster.deploy(
        0,
        &format!(
            "name: shop\nspec: {{command: [plugin:archive, {}/shop.tgz, shop, --open]}}\n{health}",
            dir.display()
        ),
    );
    let curl = Curl::of_node(&cluster, 0);
    let row =
        curl.await_json("GET /instances", |all| all["items"][0]["health"] == "healthy")["items"][0].take();
    await_some("it has spoken", || {
        Some(curl.send("GET /instances/shop/0/logs").text)
            .filter(|text| text.contains("--open in unpacked."))
            .ok_or(row.to_string())
    });
    assert_eq!(row["node"], "n3");
    assert_prints(&cluster, "migrate shop --to n2 --dry-run", 0, "no plugin archive there");
    drop(target);
    curl.await_json("GET /alerts", |all| {
        ["plugin/n3/network", "service/shop"].iter().all(|key| all.to_string().contains(key))
    });
    cluster.done(0, &["stop", "shop", "--wait"]);
    assert!(!runs(row["pid"].as_u64().unwrap()));
}

#[test]
fn a_plugin_fences_and_notifies() {
    let cluster = Cluster::prepared(3);
    let calls = cluster.dir.path().join("calls");
    let script = r#"#!/bin/sh
        cat >> CALLS
        grep -q '"action":"off"' CALLS && state=off || state=on
        echo '{"quorate": 1, "calls": ["fence", "notify"], "state": "'$state'"}'"#;
    let plugin =
        write_plugin(cluster.dir.path(), "rack", &script.replace("CALLS", calls.to_str().unwrap()), "");
    let lines = format!(
        "{SECTION}{plugin}fencing: {{methods: [{{exec: [plugin:rack, left]}}]}}\nnotify: {{after: 2s, receivers: [{{command: [plugin:rack]}}]}}\n"
    );
    let mut cluster = (0..3).fold(cluster, |all, at| all.also(at, &lines)).form();
    cluster.kill(2);
    let curl = Curl::of_node(&cluster, 0);
    curl.await_json(r#"POST /nodes/n3/fence {"reason": "test"}"#, |it| it["operation"].is_u64());
    curl.await_json("GET /nodes/n3", |node| node["state"] == "fenced");
    await_some("it was told of both", || {
        let text = fs::read_to_string(&calls).unwrap();
        if [r#""arguments":["left"]"#, r#""target":"n3""#, "node/n3"].iter().all(|words| text.contains(words))
        {
            Ok(())
        } else {
            Err(text)
        }
    });
}
