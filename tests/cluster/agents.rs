//! Agents as real processes beside three voters. An agent runs everything that a node runs, but keeps no Raft log.

use std::time::{Duration, Instant};

use quorate_rig::wait::await_some;
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::rig::{Cluster, http_get, never_twice, workload};

const AGENTS: [usize; 2] = [3, 4];
const AGENT_ROLE: &str = "split_brain: {role: agent}\n";

/// Forms a cluster whose three voters are witnesses, so that all instances run on the agents n4 and n5.
fn form_with_agents() -> Cluster {
    let mut cluster = Cluster::prepared(5);
    for at in 0..5 {
        // An election and an agent's restart must fit into one lease.
        cluster.members[at].timing = "heartbeat: {interval: 250ms, timeout: 5s}\n\
            timing: {raft_heartbeat: 50ms, election_min: 300ms, election_max: 600ms}\nservice: {min_uptime: 0s}\n";
        cluster.append(at, if AGENTS.contains(&at) { AGENT_ROLE } else { "split_brain: {role: witness}\n" });
    }
    cluster.start(0, &[]);
    cluster.ready(0);
    (1..5).for_each(|at| cluster.join(at));
    (1..5).for_each(|at| cluster.ready(at));
    (1..3).for_each(|at| drop(await_node(&cluster, 0, at, |node| node["voter"] == true)));
    cluster
}

fn await_node(cluster: &Cluster, at: usize, of: usize, holds: impl Fn(&Value) -> bool) -> Value {
    await_some("the node is as expected", || {
        cluster.node(at, of).and_then(|node| if holds(&node) { Ok(node) } else { Err(node.to_string()) })
    })
}

fn await_place(cluster: &Cluster, service: &str, place: usize) -> Value {
    await_some("the service runs there", || {
        let row = cluster.running(0, service, 1).remove(0);
        if cluster.place(&row["node"]) == place { Ok(row) } else { Err(row.to_string()) }
    })
}

#[test]
fn agents_keep_their_instances_over_a_new_leader_and_a_restart_and_give_them_up_when_silent() {
    let mut cluster = form_with_agents();
    let record = cluster.dir.path().join("solo.record");
    cluster.deploy(3, &workload("solo", "exclusive: true", &record));
    let first = cluster.running(4, "solo", 1).remove(0);
    let (home, other) = if first["node"] == "n4" { (3, 4) } else { (4, 3) };
    assert!(!cluster.data(home).join("raft").exists());
    cluster.await_text("nodes", "n4 alive agent");
    cluster.expect_failure("raft transfer n4", "n4 is an agent");
    assert!(http_get(cluster.members[home].http, "/v1/nodes").unwrap().contains("this is an agent"));

    // The node through which the agents joined is down when one of them restarts.
    cluster.kill(0);
    cluster.put(other, "written", "through an agent");
    cluster.kill(home);
    cluster.start(home, &[]);
    cluster.ready(home);
    cluster.start(0, &[]);
    cluster.ready(0);
    assert_eq!(cluster.running(home, "solo", 1)[0]["pid"], first["pid"]);
    assert_eq!(AGENTS.map(|at| cluster.node(0, at).unwrap()["lease_epoch"].clone()), [1, 1]);

    cluster.await_armed(home);
    cluster.signal(home, Signal::STOP);
    await_place(&cluster, "solo", other);
    cluster.signal(home, Signal::CONT);
    await_node(&cluster, 0, home, |node| node["state"] == "alive" && node["lease_epoch"] == 2);
    never_twice(&record);

    (0..3).for_each(|at| cluster.kill(at));
    await_some("an agent says that it is alone", || match cluster.json(other, &["nodes"]) {
        Err(said) if said.contains("on agent n") => Ok(()),
        said => Err(format!("{said:?}")),
    });
    await_some("so does its doctor", || {
        let said = String::from_utf8(cluster.run(other, &["doctor"]).stdout).unwrap();
        if said.contains("runs (pid") && said.contains("on agent n") { Ok(()) } else { Err(said) }
    });
}

#[test]
fn an_agent_keeps_its_lease_when_the_segment_in_use_goes_silent() {
    let mut cluster = Cluster::prepared(2).apart(&["a", "b"]).also(1, AGENT_ROLE);
    cluster.start(0, &[]);
    cluster.ready(0);
    cluster.join(1);
    cluster.ready(1);
    for segment in ["a", "b"] {
        cluster.net().cut_segment(segment);
        // The cut lasts longer than a lease.
        let cut = Instant::now();
        while cut.elapsed() < Duration::from_secs(4) {
            assert!(cluster.is_ready(1), "no lease {:?} after the cut of {segment}", cut.elapsed());
            std::thread::sleep(Duration::from_millis(100));
        }
        cluster.net().heal();
    }
    assert_eq!(cluster.node(0, 1).unwrap()["lease_epoch"], 1);
}

#[test]
fn state_assets_jobs_logs_and_a_new_secret_reach_agents() {
    let cluster = form_with_agents();
    cluster.write_text("build/greeting", "hello\n");
    cluster.write_text("words", "WORD=hush");
    cluster.expect_text("publish build --name shop --version 1", "held by n1 and n");
    cluster.expect_text("config put words --secret -f words", "put words");
    cluster.expect_text("cordon n5", "");
    let command =
        "[sh, -c, 'echo $QUORATE_NODE >> data/homes; echo $(cat greeting data/homes) $WORD; exec sleep 600']";
    cluster.deploy(
        0,
        &format!(
            "name: shop\nexclusive: true\nartifact: shop\nconfigs: [{{name: words, as: env}}]\nstate: data\n\
             spec: {{command: {command}}}"
        ),
    );
    cluster.await_text("logs shop", "hello n4 hush");
    cluster.expect_text("uncordon n5", "");
    cluster.expect_text("secret change --wait", "");
    cluster.expect_text("secret end-old", "");
    assert_eq!(
        std::fs::read(cluster.data(4).join("secret")).unwrap(),
        std::fs::read(cluster.data(0).join("secret")).unwrap()
    );
    cluster.expect_text("migrate shop/0 --to n5 --wait", "");
    cluster.await_text("logs shop", "hello n4 n5 hush");

    cluster.deploy(0, "job: tick\nschedule: every 1s\nmissed: {all: 100}\nspec: {command: [echo, ticked]}\n");
    cluster.await_text("job logs tick 3", "ticked");
    cluster.expect_text("delete tick", "");
    cluster.expect_text("delete shop --wait", "");
    await_some("its folder is put aside", || {
        if cluster.data(4).join("instances/shop.0").exists() { Err("it is there".to_owned()) } else { Ok(()) }
    });
}

#[test]
fn an_agent_lends_no_rights_leaves_as_itself_and_keeps_its_role() {
    let mut cluster = form_with_agents();
    let token = cluster.json(3, &["token", "create", "reader", "--role", "viewer"]).unwrap();
    let file = cluster.write_text("reader", token["token"].as_str().unwrap());
    std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let endpoint = format!("127.0.0.1:{}", cluster.members[3].grpc);
    let exit_code = |arguments: &[&str]| {
        let mut command = crate::cluster::rig::quorate();
        command.args(["--endpoint", &endpoint, "--secret-file"]).arg(&file).args(arguments);
        command.output().unwrap().status.code()
    };
    await_some("the token is known at the agent", || {
        exit_code(&["nodes"]).filter(|code| *code == 0).ok_or_else(String::new)
    });
    assert_eq!(exit_code(&["kv", "put", "key", "value"]), Some(9));

    cluster.kill(4);
    let text = std::fs::read_to_string(cluster.file(4)).unwrap();
    std::fs::write(cluster.file(4), text.replace(AGENT_ROLE, "")).unwrap();
    cluster.start(4, &[]);
    assert!(cluster.ended(4).1.contains("n5 joined as an agent"));

    let left = cluster.run(3, &["leave", "--wait"]);
    assert!(left.status.success(), "{left:?}");
    assert!(cluster.node(0, 3).is_err());
    assert_eq!(cluster.node(0, 0).unwrap()["state"], "alive");
}

#[test]
fn the_bench_of_agents_places_and_fails_over() {
    let arguments =
        ["bench", "cell", "--profile", "wan", "--agents", "30", "--kill", "3", "--time", "1s", "-o", "json"];
    let output = crate::cluster::rig::quorate().args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(
        [&report["instances"], &report["expired_leases"], &report["lost_agents"]],
        [300, 0, 0],
        "{report}"
    );
    assert!(report["moved_instances"].as_u64() > Some(0), "{report}");
    assert!(report["failover_s"].as_f64() > report["lease_s"].as_f64(), "{report}");
}
