//! Joining and rejoining a cluster: tokens, names, disks and secrets.

use quorate_rig::wait::await_some;

use crate::cluster::rig::{Cluster, Member, free_ports, http_get, quorate};

#[test]
fn three_nodes_form_a_quorum_and_any_of_them_takes_writes() {
    let cluster = Cluster::formed(3);
    for at in 0..3 {
        cluster.put(at, &format!("key{at}"), "value");
    }
    for at in 0..3 {
        for key in ["key0", "key1", "key2"] {
            assert_eq!(cluster.get(at, key), "value");
        }
        assert!(http_get(cluster.members[at].http, "/healthz").unwrap().contains("ok"));
    }
    await_some("every node sees the quorum", || {
        for at in 0..3 {
            let status = cluster.json(at, &["status"])?;
            if status["standing"]["quorum"] != true {
                return Err(status["standing"].to_string());
            }
        }
        Ok(())
    });
}

#[test]
fn a_damaged_token_a_missing_one_and_one_of_another_cluster_are_refused() {
    let mut cluster = Cluster::prepared(3);
    cluster.start(0, &[]);
    cluster.ready(0);
    let good = cluster.json(0, &["join-token"]).unwrap()["token"].as_str().unwrap().to_owned();
    let plain = String::from_utf8(cluster.run(0, &["join-token"]).stdout).unwrap();
    assert_eq!(plain, format!("{good}\n"), "TOKEN=$(quorate join-token) is all that it takes");

    cluster.start(1, &["--token", &good[..good.len() - 2]]);
    let (code, said) = cluster.ended(1);
    assert!(code != 0 && said.contains("damaged"), "{code}: {said}");

    cluster.start(1, &[]);
    let (code, said) = cluster.ended(1);
    assert!(code != 0 && said.contains("--join") && said.contains("--token"), "{code}: {said}");

    // This token is valid, but belongs to another cluster.
    let mut other = Cluster::prepared(1);
    other.start(0, &[]);
    other.ready(0);
    let theirs = other.json(0, &["join-token"]).unwrap()["token"].as_str().unwrap().to_owned();
    let here = cluster.members[0].bind();
    let parts: Vec<&str> = theirs.split('/').collect();
    assert_eq!(parts.len(), 5, "{theirs}");
    cluster.start(1, &["--token", &theirs, "--join", &here]);
    let (code, said) = cluster.ended(1);
    assert!(code != 0 && said.contains("the cluster secret is wrong"), "{code}: {said}");
    let nodes = cluster.json(0, &["nodes"]).unwrap();
    assert_eq!(nodes["items"].as_array().unwrap().len(), 1, "{nodes}");
}

#[test]
fn a_caller_without_the_secret_is_denied() {
    let mut cluster = Cluster::prepared(1);
    cluster.start(0, &[]);
    cluster.ready(0);
    let endpoint = format!("127.0.0.1:{}", cluster.members[0].grpc);
    let wrong = cluster.dir.path().join("wrong");
    std::fs::write(&wrong, "0123456789abcdef0123456789abcdef\n").unwrap();
    let output = quorate()
        .args([
            "--endpoint",
            &endpoint,
            "-o",
            "json",
            "--secret-file",
            wrong.to_str().unwrap(),
            "kv",
            "put",
            "a",
            "b",
        ])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(9), "{output:?}");
    assert!(cluster.run(0, &["kv", "get", "a"]).status.code() == Some(4), "the write was let in");
}

#[test]
fn the_same_commands_start_a_node_again_on_its_own_data() {
    let mut cluster = Cluster::formed(3);
    cluster.put(0, "kept", "yes");
    for at in 0..3 {
        cluster.kill(at);
    }
    // The first node's config file still says `bootstrap`, and the others start without a token.
    for at in 0..3 {
        cluster.start(at, &[]);
    }
    for at in 0..3 {
        cluster.ready(at);
    }
    assert_eq!(cluster.get(2, "kept"), "yes");
    let nodes = cluster.json(0, &["nodes"]).unwrap();
    assert_eq!(nodes["items"].as_array().unwrap().len(), 3, "{nodes}");
}

#[test]
fn a_wiped_node_comes_back_as_a_new_voter() {
    let mut cluster = Cluster::formed(3);
    cluster.put(0, "kept", "yes");
    let before = cluster.json(0, &["nodes"]).unwrap();
    let raft_id = |nodes: &serde_json::Value| {
        let items = nodes["items"].as_array().unwrap().clone();
        items
            .iter()
            .find(|node| node["name"] == "n3")
            .map(|node| (node["raft_id"].as_u64(), node["voter"] == true))
    };
    let (old, _) = raft_id(&before).unwrap();
    cluster.kill(2);
    let guard = std::fs::remove_dir_all(cluster.data(2));
    assert!(guard.is_ok(), "{guard:?}");
    cluster.join(2);
    cluster.ready(2);
    await_some("the new disk votes and the old one is forgotten", || {
        let nodes = cluster.json(0, &["nodes"])?;
        let raft = cluster.json(0, &["raft", "status"])?;
        let members = raft["members"].as_array().cloned().unwrap_or_default();
        match raft_id(&nodes) {
            Some((new, true)) if new != old && members.len() == 3 => Ok(()),
            _ => Err(format!("{nodes} {raft}")),
        }
    });
    assert_eq!(cluster.get(2, "kept"), "yes");
}

#[test]
fn a_voter_is_found_again_at_another_address_and_one_that_left_joins_anew() {
    let mut cluster = Cluster::formed(3);
    cluster.kill(2);
    cluster.members[2].bind = free_ports(1)[0];
    cluster.append(2, "");
    cluster.start(2, &[]);
    cluster.ready(2);
    let all_vote = |cluster: &Cluster| {
        await_some("three nodes vote", || {
            let nodes = cluster_nodes(cluster)?;
            let voting =
                nodes.iter().filter(|node| node["voter"] == true && node["state"] == "alive").count();
            if voting == 3 { Ok(()) } else { Err(format!("{nodes:?}")) }
        });
    };
    all_vote(&cluster);

    // The command runs on the leaving node, which must learn that the leave is complete and report it from then on.
    cluster.done(2, &["leave", "--wait"]);
    assert_eq!(cluster_nodes(&cluster).unwrap().len(), 2);
    let status = cluster.json(2, &["status"]).unwrap();
    assert_eq!((&status["verdict"]["word"], &status["standing"]["quorum"]), (&"left".into(), &false.into()));
    cluster.kill(2);
    cluster.join(2);
    cluster.ready(2);
    all_vote(&cluster);
}

#[test]
fn a_node_whose_instance_fits_nowhere_else_says_how_to_keep_it_and_stays() {
    let cluster = Cluster::formed(3);
    cluster
        .deploy(0, "name: pinned\nplacement: {constraints: [node == n3]}\nspec: {command: [sleep, '600']}\n");
    let pid = cluster.running(0, "pinned", 1)[0]["pid"].clone();
    await_some("the wait names the way back", || {
        let said = cluster.json(0, &["leave", "n3", "--wait", "--timeout", "1s"]).unwrap_err();
        if said.contains("keep this one: quorate uncordon n3") { Ok(()) } else { Err(said) }
    });
    cluster.done(0, &["uncordon", "n3"]);
    assert_eq!(cluster.running(0, "pinned", 1)[0]["pid"], pid);
    assert_eq!(cluster.node(0, 2).unwrap()["voter"], true);

    // The cancelled drain does not count against the next departure.
    cluster.done(0, &["stop", "pinned", "--wait"]);
    cluster.done(0, &["leave", "n3", "--wait"]);
    assert_eq!(cluster_nodes(&cluster).unwrap().len(), 2);
}

#[test]
fn a_node_that_was_removed_while_it_moved_is_not_admitted_by_telling_its_new_address() {
    let mut cluster = Cluster::formed(3);
    cluster.kill(2);
    cluster.done(0, &["leave", "n3", "--wait"]);
    cluster.members[2].bind = free_ports(1)[0];
    cluster.append(2, "");
    cluster.start(2, &[]);
    await_some("its new address is refused", || {
        let log = std::fs::read_to_string(cluster.data(2).join("quorate.log")).unwrap_or_default();
        if log.contains("this node has left the cluster") { Ok(()) } else { Err(log) }
    });
    assert_eq!(cluster_nodes(&cluster).unwrap().len(), 2);
}

fn cluster_nodes(cluster: &Cluster) -> Result<Vec<serde_json::Value>, String> {
    Ok(cluster.json(0, &["nodes"])?["items"].as_array().unwrap().clone())
}

#[test]
fn nodes_that_all_have_new_addresses_find_one_another_by_their_files() {
    let mut cluster = Cluster::formed(3);
    cluster.put(0, "kept", "yes");
    (0..3).for_each(|at| cluster.kill(at));
    for (at, port) in free_ports(3).into_iter().enumerate() {
        cluster.members[at].bind = port;
    }
    let others: Vec<String> = cluster.members.iter().map(Member::bind).collect();
    for at in 0..3 {
        cluster.append(at, &format!("join: {{addresses: [{}]}}\n", others.join(", ")));
        cluster.start(at, &[]);
    }
    (0..3).for_each(|at| cluster.ready(at));
    assert_eq!(cluster.get(2, "kept"), "yes");
    cluster.put(1, "more", "yes");
}

#[test]
fn a_node_that_finds_nobody_says_where_it_looked() {
    let mut cluster = Cluster::formed(3);
    (0..3).for_each(|at| cluster.kill(at));
    cluster.members[1].bind = free_ports(1)[0];
    cluster.append(1, "");
    cluster.start(1, &[]);
    let log = cluster.dir.path().join("n2.err");
    let old = cluster.members[0].bind();
    await_some("it says what it dials and what to do", || {
        let said = std::fs::read_to_string(&log).unwrap_or_default();
        if said.contains(&old) && said.contains("--join ADDRESS") { Ok(()) } else { Err(said) }
    });
}

#[test]
fn the_only_node_goes_on_under_another_host_and_from_a_copy_once_its_operator_says_so() {
    let mut cluster = Cluster::prepared(1);
    cluster.start(0, &[]);
    cluster.ready(0);
    cluster.put(0, "kept", "yes");
    cluster.kill(0);
    // The machine id differs, as it does when a container is recreated with its old volume.
    let identity = cluster.data(0).join("identity");
    let mut found: serde_json::Value =
        serde_json::from_str(&std::fs::read_to_string(&identity).unwrap()).unwrap();
    found["machine"] = "host-old".into();
    std::fs::write(&identity, found.to_string()).unwrap();
    cluster.start(0, &[]);
    let (code, said) = cluster.ended(0);
    assert!(code != 0 && said.contains("--accept-moved-data"), "{code}: {said}");
    for arguments in [&["--accept-moved-data"][..], &[]] {
        cluster.start(0, arguments);
        cluster.ready(0);
        assert_eq!(cluster.get(0, "kept"), "yes");
        cluster.kill(0);
    }

    let data = cluster.data(0);
    let old = cluster.dir.path().join("old");
    std::fs::rename(&data, &old).unwrap();
    assert!(std::process::Command::new("cp").arg("-a").arg(&old).arg(&data).status().unwrap().success());
    cluster.start(0, &["--accept-moved-data"]);
    let (code, said) = cluster.ended(0);
    assert!(code != 0 && said.contains("raft recover --survivors n1"), "{code}: {said}");
    let recover = ["raft", "recover", "--survivors", "n1", "--confirm", "demo", "--reason", "new disk"];
    let output = cluster.run(0, &recover);
    assert!(output.status.success(), "{output:?}");
    cluster.start(0, &[]);
    cluster.ready(0);
    assert_eq!(cluster.get(0, "kept"), "yes");
}
