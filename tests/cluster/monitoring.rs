//! Metrics as Prometheus reads them, and traces as a collector receives them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_rig::servers::spawn_server;
use quorate_rig::wait::await_some;
use serde_json::Value;

use crate::cluster::foreign::{Curl, KilledAtEnd, PostReceiver, find_part, project_file, run_to_success};
use crate::cluster::rig::{Cluster, free_ports, workload};

/// Starts Prometheus with the files in `configs/monitoring`, with all their intervals shortened.
fn start_prometheus(programs: &Path, cluster: &Cluster, port: u16) -> KilledAtEnd {
    let dir = cluster.dir.path();
    let read = |name: &str| fs::read_to_string(project_file("configs/monitoring").join(name)).unwrap();
    let config = cluster.members.iter().fold(read("prometheus.yml").replace("15s", "1s"), |text, node| {
        text.replace(&format!("{}:7002", node.name), &format!("127.0.0.1:{}", node.http))
    });
    fs::write(dir.join("prometheus.yml"), config).unwrap();
    fs::write(
        dir.join("rules.yml"),
        ["30s", "1m", "2m"]
            .iter()
            .fold(read("rules.yml"), |text, time| text.replace(&format!("for: {time}"), "for: 3s")),
    )
    .unwrap();
    fs::write(dir.join("quorate.token"), Curl::of_node(cluster, 0).with_role("viewer").token).unwrap();
    fs::copy(cluster.data(0).join("ca.pem"), dir.join("ca.pem")).unwrap();
    run_to_success(Command::new(programs.join("promtool")).current_dir(dir).args([
        "check",
        "config",
        "prometheus.yml",
    ]));
    let arguments = [
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=tsdb",
        &format!("--web.listen-address=127.0.0.1:{port}"),
    ];
    KilledAtEnd(spawn_server(
        "Prometheus",
        Command::new(programs.join("prometheus")).current_dir(dir).args(arguments),
    ))
}

#[test]
fn the_rules_rest_in_a_drain_and_fire_in_a_split() {
    let programs = find_part("prometheus");
    let mut cluster = Cluster::prepared(3).apart(&["main"]).form();
    let port = free_ports(1)[0];
    let _prometheus = start_prometheus(&programs, &cluster, port);
    let promtool = || Command::new(programs.join("promtool"));
    let await_series = |query: &str| {
        await_some(query, || {
            let output = promtool()
                .args(["query", "instant", &format!("http://127.0.0.1:{port}"), query])
                .output()
                .unwrap();
            if String::from_utf8_lossy(&output.stdout).contains("=>") {
                Ok(())
            } else {
                Err(format!("{output:?}"))
            }
        });
    };
    cluster.deploy(0, &workload("web", "replicas: 3", &cluster.dir.path().join("web")));
    await_series("sum(quorate_instance_healthy) == 3 and sum(up) == 3");
    let board: Value =
        serde_json::from_slice(&fs::read(project_file("configs/monitoring/grafana.json")).unwrap()).unwrap();
    for panel in board["panels"].as_array().unwrap() {
        await_series(&panel["targets"][0]["expr"].as_str().unwrap().replace("$job", "quorate"));
    }

    cluster.done(0, &["drain", "n3", "--wait"]);
    cluster.kill(2);
    await_series("max_over_time(quorate_node_alive[7s]) == 0");
    cluster.start(2, &[]);
    await_series("sum(quorate_node_alive) == 3");
    cluster.done(0, &["uncordon", "n3"]);
    await_series("sum(quorate_node_schedulable) == 3");
    await_series(r#"absent_over_time(ALERTS{alertstate="firing"}[1h])"#);

    cluster.net().cut_off(&[1]);
    await_series(r#"ALERTS{alertstate="firing", alertname="QuorateSplitBrain"}"#);
    await_series(r#"ALERTS{alertstate="firing", key="node/n2"}"#);
    for at in 0..3 {
        let file = cluster.dir.path().join("metrics");
        fs::write(&file, Curl::of_node(&cluster, at).send("GET /metrics").text).unwrap();
        run_to_success(promtool().args(["check", "metrics"]).stdin(fs::File::open(file).unwrap()));
    }
    cluster.net().heal();
    await_series(r#"absent(ALERTS{alertstate="firing"})"#);
}

#[test]
fn the_series_do_not_grow_with_deployments() {
    let cluster = Cluster::formed(1);
    let curl = Curl::of_node(&cluster, 0);
    let mut first = None;
    for round in 0..30 {
        let spec = format!("spec: {{command: [sleep, '{}']}}", 600 + round);
        assert!(
            curl.send(&format!("POST /services [{{name: web, {spec}}}, {{name: job{round}, {spec}}}]"))
                .status
                < 300
        );
        curl.expect_json(&format!("DELETE /services/job{round}"), 202);
        if round % 10 == 9 {
            curl.await_json("GET /services", |all| {
                all["items"][0]["name"] == "web" && all["items"][0]["verdict"]["word"] == "healthy"
            });
            let text = curl.send("GET /metrics").text;
            // The series `node_may_die` is absent while its forecast is being recomputed.
            let lines = text.lines().filter(|line| !line.starts_with('#') && !line.contains("may_die"));
            let series: Vec<String> = lines.map(|line| line.rsplit_once(' ').unwrap().0.to_owned()).collect();
            println!("after {} deployments: {} series, {} bytes", round + 1, series.len(), text.len());
            assert_eq!(*first.get_or_insert_with(|| series.clone()), series);
        }
    }
}

/// Moves a service with state from n2 to n3.
fn trace_migration(endpoint: &str) -> Cluster {
    let mut cluster = Cluster::prepared(3);
    // A move to a node that is in doubt fails, and its repetition would be a second trace.
    for member in &mut cluster.members {
        member.timing = "heartbeat: {interval: 2s, timeout: 20s}\nservice: {min_uptime: 0s}\n";
    }
    let cluster =
        (0..3).fold(cluster, |all, at| all.also(at, &format!("traces: {{endpoint: '{endpoint}'}}\n"))).form();
    // On a busy machine, n2 may be in doubt at the moment of the placement.
    ["n1", "n3"].into_iter().for_each(|node| cluster.done(0, &["cordon", node]));
    cluster.deploy(0, &workload("db", "state: data", &cluster.dir.path().join("db")));
    cluster.running(0, "db", 1);
    cluster.done(0, &["uncordon", "n3"]);
    cluster.done(0, &["migrate", "db", "--to", "n3", "--wait"]);
    cluster
}

#[test]
fn a_migration_is_one_trace_from_the_request_to_the_start_on_the_other_node() {
    let collector = PostReceiver::start();
    let _cluster = trace_migration(&collector.url);
    let spans = await_some("the spans of three nodes have come", || {
        let mut spans = Vec::new();
        let mut names = String::new();
        for batch in collector.bodies().iter().map(|body| &body["resourceSpans"][0]) {
            for span in batch["scopeSpans"][0]["spans"].as_array().unwrap() {
                names += &format!(
                    "{} {}\n",
                    batch["resource"]["attributes"][1]["value"]["stringValue"], span["name"]
                )
                .replace('"', "");
                spans.push(span.clone());
            }
        }
        let wanted = ["n1 request", "migrate db/0", "n3 copy state of db/0", "n2 stop db/0", "n3 start db/0"];
        if wanted.iter().all(|name| names.contains(name)) { Ok(spans) } else { Err(names) }
    });
    let root = spans.iter().find(|span| span["parentSpanId"] == "").unwrap();
    assert!(
        spans.iter().all(
            |it| it == root || (it["parentSpanId"] == root["spanId"] && it["traceId"] == root["traceId"])
        ),
        "{spans:?}"
    );
    assert_eq!(BTreeSet::from_iter(spans.iter().map(|it| it["spanId"].as_str())).len(), spans.len());
}

#[test]
fn a_collector_of_others_shows_that_trace() {
    let programs = find_part("collector");
    let dir = tempfile::tempdir().unwrap();
    let ports = free_ports(2);
    let tmux = || {
        let mut command = Command::new("tmux");
        command.args(["-f", "/dev/null", "-S"]).arg(dir.path().join("socket"));
        command
    };
    let _server = KilledAtEnd(tmux().arg("-D").stdin(Stdio::null()).spawn().unwrap());
    // The collector would outlive its terminal, so it needs a parent-death signal.
    let line = format!(
        "exec setpriv --pdeathsig KILL {}/otel-tui --disable-internal-metrics --host 127.0.0.1 --http {} --grpc {}",
        programs.display(),
        ports[0],
        ports[1]
    );
    await_some("tmux listens", || {
        std::os::unix::net::UnixStream::connect(dir.path().join("socket")).map_err(|error| error.to_string())
    });
    run_to_success(tmux().args(["new-session", "-d", "-x", "240", "-y", "60", &line]));
    await_some("the collector listens", || {
        std::net::TcpStream::connect(("127.0.0.1", ports[0])).map_err(|error| error.to_string())
    });
    let _cluster = trace_migration(&format!("http://127.0.0.1:{}", ports[0]));
    let screen = await_some("its timeline has all spans", || {
        let screen = run_to_success(tmux().args(["capture-pane", "-p"]));
        if ["migrate db/0", "stop db/0", "start db/0"].iter().all(|name| screen.contains(name)) {
            return Ok(screen);
        }
        // An open timeline shows no new spans, so it is closed and opened again.
        run_to_success(
            tmux().args(["send-keys", if screen.contains("Timeline") { "Escape" } else { "Enter" }]),
        );
        Err(screen)
    });
    println!("{screen}");
}
