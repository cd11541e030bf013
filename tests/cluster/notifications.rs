//! Notifications, counted by a receiver that every node can always reach.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_rig::wait::await_some;
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::foreign::{Curl, KilledAtEnd, PostReceiver, project_file, run_to_success, size_from};
use crate::cluster::rig::Cluster;
use crate::cluster::rollouts::assert_prints;

/// Forms a cluster that notifies a receiver. Each node runs an instance that fails while the file `broken` exists.
fn watched_cluster(times: &str) -> (Cluster, Arc<PostReceiver>) {
    let receiver = PostReceiver::start();
    let lines = format!("notify: {{{times}, receivers: [{{webhook: '{}'}}]}}\n", receiver.url);
    let cluster = (0..3).fold(Cluster::prepared(3).apart(&["main"]), |all, at| all.also(at, &lines)).form();
    let command = format!(
        "[sh, -c, 'until [ -e {}/broken ]; do sleep 0.2; done; exit 3']",
        cluster.dir.path().display()
    );
    cluster.deploy(0, &format!("name: web\nreplicas: 3\nrunbook: call <!channel>\nrestart: {{backoff: 500ms..500ms}}\nspec: {{command: {command}}}"));
    cluster.running(0, "web", 3);
    (cluster, receiver)
}

/// Waits for the message with this number, and fails if more messages have arrived.
#[track_caller]
fn await_message(receiver: &PostReceiver, number: usize, status: &str, words: &str) -> Value {
    let mut all = await_some(status, || {
        Some(receiver.bodies()).filter(|all| all.len() >= number).ok_or(format!("{:?}", receiver.bodies()))
    });
    let last = all.pop().unwrap();
    println!("{number}: {} by {}", last["title"], last["node"]);
    assert!(
        all.len() + 1 == number && last["status"] == status && last.to_string().contains(words),
        "{last} after {all:?}"
    );
    last
}

fn await_delivery_in_log(cluster: &Cluster, at: usize, message: &Value) {
    Curl::of_node(cluster, at).await_json("GET /status?local=false", |it| {
        let incident = &it["cluster"]["incident"];
        incident["notification"]["at"] == message["at"] && incident["delivery"]["sender"].is_null()
    });
}

#[test]
fn each_incident_is_told_once_and_so_is_its_end() {
    cause_incidents(0..4);
    // A node that is lost a third time stays a problem, so further rounds get clusters of their own.
    for first in (4..size_from("QUORATE_ROUNDS", 4)).step_by(2) {
        cause_incidents(first..first + 2);
    }
}

fn cause_incidents(rounds: std::ops::Range<usize>) {
    // A last survivor cannot tell whether the others are dead or cut off, so it also waits for `cut_off_after`. Each
    // cut in this test is healed before that time.
    let (mut cluster, receiver) = watched_cluster("after: 4s, cut_off_after: 25s");
    let broken = cluster.dir.path().join("broken");
    for (earlier, round) in rounds.enumerate() {
        let leader = await_some("a leader", || cluster.leader(0));
        // The first victim is the leader, because the leader would normally send the notification.
        let victim = (leader + round / 5) % 3;
        let other = (leader + round / 5 + 1) % 3;
        let await_firing = |words: &str| await_message(&receiver, earlier * 2 + 1, "firing", words);
        let node = format!("node/n{}", victim + 1);
        let firing;
        match round % 5 {
            0 => {
                cluster.net().cut_off(&[victim]);
                firing = await_firing(&node);
                cluster.net().heal();
            }
            1 => {
                std::fs::write(&broken, "").unwrap();
                firing = await_firing("its runbook says: call &lt;!channel");
                assert!(firing["title"].as_str().unwrap().contains("ended with code 3"), "{firing}");
                await_delivery_in_log(&cluster, other, &firing);
                cluster.done(other, &["raft", "transfer", &cluster.members[(leader + 1) % 3].name]);
                std::fs::remove_file(&broken).unwrap();
            }
            2 => {
                [victim, other].into_iter().for_each(|at| cluster.kill(at));
                firing = await_firing("has no quorum");
                // The survivor's notification is not in the Raft log, but its record must survive a restart.
                let survivor = 3 - victim - other;
                await_some("it has noted that", || {
                    std::fs::read_to_string(cluster.data(survivor).join("incident.json"))
                        .ok()
                        .filter(|text| text.contains("webhook"))
                        .ok_or(String::new())
                });
                cluster.kill(survivor);
                (0..3).for_each(|at| cluster.start(at, &[]));
            }
            3 => {
                cluster.signal(victim, Signal::STOP);
                firing = await_firing(&node);
                cluster.signal(victim, Signal::CONT);
            }
            _ => {
                cluster.kill(victim);
                firing = await_firing(&node);
                cluster.start(victim, &[]);
            }
        }
        let resolved = await_message(&receiver, earlier * 2 + 2, "resolved", "lasted");
        assert_eq!(resolved["incident"], firing["incident"]);
        await_delivery_in_log(&cluster, other, &resolved);
    }
}

#[test]
fn maintenance_and_silences_wake_nobody_and_a_broken_receiver_is_tried_again() {
    let (mut cluster, receiver) = watched_cluster("after: 4s");
    cluster.done(0, &["drain", "n3", "--wait"]);
    cluster.kill(2);
    // The node that was killed may have been the leader.
    cluster.put(0, "elected", "yes");
    assert_prints(&cluster, "silence wbe", 4, "wbe");
    assert_prints(&cluster, "silence web --reason planned", 0, "silenced web for 1h");
    std::fs::write(cluster.dir.path().join("broken"), "").unwrap();
    let curl = Curl::of_node(&cluster, 1);
    curl.await_json("GET /nodes/n3", |node| node["heard_ms"].as_u64() > Some(8_000));
    // The alert is absent in the moments in which all instances of the crash loop are up.
    cluster.await_text("alerts", "service/web is silenced until");
    assert_eq!(receiver.bodies(), [Value::Null; 0]);

    receiver.is_broken.store(true, Ordering::SeqCst);
    assert_prints(&cluster, "unsilence web", 0, "ended");
    curl.await_json("GET /status", |it| {
        it["cluster"]["incident"]["delivery"]["failures"].as_u64() >= Some(2)
    });
    assert_prints(&cluster, "status", 0, "did not reach webhook: it answered 503");
    receiver.is_broken.store(false, Ordering::SeqCst);
    assert!(await_message(&receiver, 1, "firing", "service/web")["alerts"]["node/n3"].is_null());
    cluster.done(0, &["uncordon", "n3"]);
    await_message(&receiver, 2, "worse", "node/n3");
    cluster.start(2, &[]);
    await_message(&receiver, 3, "better", "n3 is back after");
}

#[test]
fn a_service_that_keeps_dying_is_told_once_and_its_record_survives_a_restart() {
    let receiver = PostReceiver::start();
    let lines = format!("notify: {{after: 3s, receivers: [{{webhook: '{}'}}]}}\n", receiver.url);
    let mut cluster = Cluster::prepared(1).also(0, &lines).form();
    // Each outage is far shorter than `notify.after`, and each run is longer.
    cluster.deploy(
        0,
        "name: leak\nrestart: {backoff: 100ms..100ms}\nspec: {command: [sh, -c, 'sleep 4; exit 3']}",
    );
    cluster.await_text("status", "UNSTABLE: leak: leak/0 has failed");
    await_message(&receiver, 1, "firing", "service/leak");
    // The count rises at an exit, and the verdict may differ until the next run has started.
    Curl::of_node(&cluster, 0).await_json("GET /services/leak", |row| {
        row["problems"][0]["count"].as_u64() >= Some(5) && row["verdict"]["word"] == "degraded"
    });
    cluster.await_text("why leak", "UTC, leak/0 ended with code 3 on n1");
    cluster.deploy(0, "name: leak\nspec: {command: [sleep, '600']}");
    await_message(&receiver, 2, "resolved", "It lasted");

    cluster.kill(0);
    cluster.start(0, &[]);
    cluster.await_text("alerts --ended", "leak/0 has failed");
}

#[test]
fn the_absence_of_all_nodes_is_reported_on_their_return() {
    let receiver = PostReceiver::start();
    let lines = format!("notify: {{after: 4s, receivers: [{{webhook: '{}'}}]}}\n", receiver.url);
    let mut cluster = (0..3).fold(Cluster::prepared(3), |all, at| all.also(at, &lines)).form();
    await_some("all nodes have seen the cluster", || {
        (0..3)
            .all(|at| cluster.data(at).join("last-sight.json").exists())
            .then_some(())
            .ok_or_else(String::new)
    });
    (0..3).for_each(|at| cluster.kill(at));
    // The length of the blackout is the input of this test.
    std::thread::sleep(std::time::Duration::from_secs(4));
    (0..3).for_each(|at| cluster.start(at, &[]));
    let report = await_message(&receiver, 1, "resolved", "REPORT: the cluster had no quorum for about");
    assert_eq!(report["afterwards"], true);
}

#[test]
#[ignore = "long: tests/long.sh planned"]
fn rollouts_moves_and_clean_reboots_notify_nobody() {
    let (mut cluster, receiver) = watched_cluster("after: 8s");
    cluster.deploy(0, "name: db\nstate: {dir: data, copies: 1, max_loss: 5m}\nspec: {command: [sh, -c, 'date >>data/starts; exec sleep 600']}");
    // One host reboots three times, which would count as trouble that repeats if it were trouble.
    for (away, viewer) in [(0, 1), (1, 0), (1, 2), (1, 0)] {
        cluster.await_text("status", "HEALTHY");
        cluster.done(viewer, &["restart", "web", "--wait"]);
        cluster.done(viewer, &["migrate", "db/0", "--wait"]);
        cluster.signal(away, Signal::POWER);
        assert_eq!(cluster.ended(away).0, 0);
        let curl = Curl::of_node(&cluster, viewer);
        curl.await_json(&format!("GET /nodes/n{}", away + 1), |node| {
            node["heard_ms"].as_u64() > Some(12_000)
        });
        let status = cluster.json(viewer, &["status"]).unwrap();
        assert_eq!(status["verdict"]["word"], "reduced", "{} {}", status["verdict"], status["problems"]);
        cluster.start(away, &[]);
    }
    cluster.await_text("status", "HEALTHY");
    println!("{}", cluster.await_text("alerts --ended", ""));
    // This proves that a notification would have arrived.
    cluster.kill(2);
    let first = await_message(&receiver, 1, "firing", "node/n3");
    assert!(first["alerts"]["node/n2"].is_null(), "{first}");
}

#[test]
fn both_sides_of_a_long_split_tell_of_the_same_incident() {
    let (cluster, receiver) = watched_cluster("after: 4s, cut_off_after: 10s");
    cluster.net().cut_off(&[2]);
    let [majority, minority] = [(1, "node/n3"), (2, "n3 has no quorum")]
        .map(|(number, words)| await_message(&receiver, number, "firing", words));
    cluster.net().heal();
    let resolved = await_message(&receiver, 3, "resolved", "");
    assert_eq!([&majority["incident"], &minority["incident"]], [&resolved["incident"]; 2]);
}

#[test]
fn a_test_reaches_programs_and_mailboxes_and_names_what_fails() {
    let cluster = Cluster::prepared(1);
    let dir = cluster.dir.path().display().to_string();
    let cluster = cluster.also(0, &format!("notify:\n  receivers:\n  - command: [tee, {dir}/json]\n  - {{mail: [a@example.org, b@example.org], command: [tee, {dir}/mail]}}\n  - {{name: pager, command: [no-pager]}}\n")).form();
    let failure = cluster.json(0, &["alerts", "--test"]).unwrap_err();
    assert!(failure.contains("did not reach pager: no-pager is not installed"), "{failure}");
    let read = "import email, email.policy, json\n\
                mail = email.message_from_file(open('mail'), policy=email.policy.strict)\n\
                print(json.load(open('json'))['status'], mail['To'], mail['Subject'], mail.get_content())";
    let seen = run_to_success(Command::new("python3").current_dir(dir).args(["-c", read]));
    assert_eq!(
        seen,
        "test a@example.org, b@example.org [demo] TEST: n1 reaches this receiver An operator asked for this message.\n"
    );
}

#[test]
fn a_webhook_by_https_gets_its_login_only_with_a_certificate_that_is_trusted() {
    let cluster = Cluster::prepared(1);
    let dir = cluster.dir.path().to_owned();
    let certify = "req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=hook \
                   -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    run_to_success(Command::new("openssl").current_dir(&dir).args(certify.split(' ')));
    let mut python = Command::new("python3");
    python.current_dir(&dir).arg(project_file("tests/cluster/tls_receiver.py")).stdout(Stdio::piped());
    let mut server = KilledAtEnd(python.spawn().unwrap());
    let mut lines = BufReader::new(server.0.stdout.take().unwrap()).lines().map_while(Result::ok);
    let url = format!("https://ops:hush@127.0.0.1:{}/hook", lines.next().unwrap());
    let mut cluster = cluster.also(0, &format!("notify: {{receivers: [{{webhook: '{url}'}}]}}\n")).form();
    let failure = cluster.json(0, &["alerts", "--test"]).unwrap_err();
    assert!(failure.contains("certificate") && !failure.contains("hush"), "{failure}");

    cluster.kill(0);
    let mut trusting = cluster.command(0);
    trusting.env("SSL_CERT_FILE", dir.join("cert.pem")).stdin(cluster.held());
    let _node = KilledAtEnd(trusting.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    cluster.done(0, &["alerts", "--test"]);
    drop(server);
    assert_eq!(Vec::from_iter(lines), ["/hook Basic b3BzOmh1c2g= test"]);
}
