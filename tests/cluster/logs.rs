//! The output of a service arrives complete, whichever path and account it is written through and whichever of the
//! node's processes dies. `quorate logs` returns the part that was asked for.

use quorate_rig::parts::require_root;
use quorate_rig::wait::await_some;
use rustix::process::Signal;

use crate::cluster::rig::{Cluster, quorate, send};

fn logs(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = cluster.run(0, &[&["logs"], arguments].concat());
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn deploy(cluster: &Cluster, name: &str, more: &str, script: &str) {
    let command = serde_json::json!(["/bin/sh", "-c", script]);
    cluster.deploy(0, &format!("name: {name}\nexecutor: process\n{more}\nspec: {{command: {command}}}\n"));
}

/// Waits until the output of an instance ends with `end`, and returns all of that output.
#[track_caller]
fn written(cluster: &Cluster, name: &str, end: &str) -> String {
    await_some("it has written", || {
        let output = cluster.run(0, &["logs", name]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if text.ends_with(end) { Ok(text) } else { Err(format!("{text:?}, {output:?}")) }
    })
}

fn why(cluster: &Cluster, name: &str, words: &str) {
    await_some("it says why", || {
        let text = String::from_utf8(cluster.run(0, &["why", name]).stdout).unwrap();
        let flowing = text.split_whitespace().collect::<Vec<_>>().join(" ");
        if flowing.contains(words) { Ok(()) } else { Err(text) }
    });
}

/// Returns the pid of the process that collects the output of the node's services.
fn log_writer(cluster: &Cluster) -> Option<u32> {
    let data = cluster.data(0).canonicalize().unwrap();
    let mut processes = std::fs::read_dir("/proc").unwrap().flatten();
    processes.find_map(|entry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let line = std::fs::read(entry.path().join("cmdline")).ok()?;
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        (line.contains("--log-writer") && line.contains(data.to_str()?)).then_some(pid)
    })
}

#[test]
fn a_worker_under_another_account_can_open_the_streams_of_its_master() {
    require_root();
    let cluster = Cluster::formed(1);
    let drops = "echo master; chroot --userspec=60001:60001 / /bin/sh -c 'echo worker > /dev/stderr'; \
                 echo end > /dev/stdout; exec sleep 600";
    deploy(&cluster, "drops", "", drops);
    assert_eq!(written(&cluster, "drops/0", "end\n"), "master\nworker\nend\n");
}

#[test]
fn every_line_arrives_by_whatever_name_and_whoever_dies_meanwhile() {
    let cluster = Cluster::formed(1);
    let names = "for to in /dev/stdout /dev/stderr /proc/self/fd/1 /dev/fd/2; do echo \"to $to\" > $to; done; \
                 echo on; echo more >> /dev/stdout; exec sleep 600";
    deploy(&cluster, "names", "", names);
    let all = "to /dev/stdout\nto /dev/stderr\nto /proc/self/fd/1\nto /dev/fd/2\non\nmore\n";
    assert_eq!(written(&cluster, "names/0", "more\n"), all);

    // The last output of a run arrives before its exit is reported, and the output of the next run follows it.
    deploy(&cluster, "brief", "restart: {backoff: 1s..1s}", "echo begun; printf last; exit 3");
    cluster.await_text("logs brief/0", "begun");
    let twice = await_some("it ran twice", || {
        let text = logs(&cluster, &["brief/0"]);
        if text.matches("last").count() >= 2 { Ok(text) } else { Err(text) }
    });
    assert!(twice.starts_with("begun\nlastbegun\nlast"), "{twice:?}");
    let objects = logs(&cluster, &["-o", "json", "brief/0"]);
    let second: serde_json::Value = serde_json::from_str(objects.lines().nth(2).unwrap()).unwrap();
    assert_eq!((&second["slot"], &second["text"]), (&"brief/0".into(), &"begun".into()));
    assert!(second["started"]["after"].as_str().unwrap().contains("code 3"), "{objects}");

    let count = "i=0; while [ $i -lt 2000 ]; do i=$((i+1)); [ $((i % 50)) = 0 ] && sleep 0.05; \
                 echo $i > /dev/stdout; done; echo done; exec sleep 600";
    deploy(&cluster, "count", "", count);
    written_some(&cluster, "count/0");
    let guard = cluster.node(0, 0).unwrap()["guard_pid"].as_u64().unwrap() as u32;
    let writer = log_writer(&cluster).expect("somebody takes in the output");
    send(writer, Signal::KILL);
    send(guard, Signal::KILL);
    let counted = written(&cluster, "count/0", "done\n");
    let expected: String = (1..=2_000).map(|number| format!("{number}\n")).collect();
    assert!(counted == format!("{expected}done\n"), "{} bytes of {}", counted.len(), expected.len());
}

fn written_some(cluster: &Cluster, name: &str) {
    await_some("it writes", || {
        let text = String::from_utf8_lossy(&cluster.run(0, &["logs", name]).stdout).into_owned();
        if text.lines().count() > 100 { Ok(()) } else { Err(text) }
    });
}

#[test]
fn logs_gives_the_lines_that_were_asked_for() {
    let cluster = Cluster::formed(1);
    let lines =
        "i=0; while [ $i -lt 30000 ]; do i=$((i+1)); printf '%05d %0200d\\n' $i $i; done; exec sleep 600";
    deploy(&cluster, "big", "", lines);
    deploy(
        &cluster,
        "web",
        "replicas: 2",
        "echo \"one of $QUORATE_SLOT\"; sleep 0.5; echo Late; exec sleep 600",
    );
    deploy(&cluster, "again", "restart: {backoff: 1s..1s}", "echo hello; sleep 0.2; exit 3");
    let line = |number: u32| format!("{number:05} {number:0200}\n");
    written(&cluster, "big/0", &line(30_000));

    let tail = logs(&cluster, &["big/0", "--tail", "1000"]);
    assert!(tail == (29_001..=30_000).map(line).collect::<String>(), "{} lines", tail.lines().count());
    assert_eq!(logs(&cluster, &["big", "-n", "2"]), line(29_999) + &line(30_000));
    assert_eq!(logs(&cluster, &["big/0", "--grep", "0999", "-n", "1"]), line(20_999));

    for name in ["web/0", "web/1"] {
        written(&cluster, name, "Late\n");
    }
    let both = logs(&cluster, &["web"]);
    let mut sorted: Vec<&str> = both.lines().collect();
    assert_eq!(sorted.len(), 4, "{both}");
    let timed = logs(&cluster, &["web", "-t"]);
    let times: Vec<&str> = timed.lines().filter_map(|line| line.split(' ').nth(1)).collect();
    assert!(times.len() == 4 && times.is_sorted(), "in the order of time: {timed}");
    sorted.sort_unstable();
    assert_eq!(sorted, ["web/0 Late", "web/0 one of web/0", "web/1 Late", "web/1 one of web/1"]);
    assert_eq!(logs(&cluster, &["web/0", "--grep", "late"]), "Late\n");
    assert_eq!(logs(&cluster, &["web/0", "--grep", "LATE"]), "");
    assert_eq!(logs(&cluster, &["web/0", "--since", "1h"]).lines().count(), 2);
    assert_eq!(logs(&cluster, &["web/0", "--since", "2100-01-01"]), "");
    let timed = logs(&cluster, &["web/0", "-t", "-n", "1"]);
    let (time, text) = timed.split_once(' ').unwrap();
    assert!(time.starts_with("20") && time.ends_with('Z') && time.len() == 24 && text == "Late\n", "{timed}");

    let listed = logs(&cluster, &[]);
    assert!(listed.contains("INSTANCE") && listed.contains("web/1") && listed.contains("n1"), "{listed}");

    // The output of stopped instances is still available.
    cluster.done(0, &["stop", "web"]);
    await_some("it has stopped", || {
        let rows = cluster.instances(0, "web")?;
        if rows.iter().all(|row| row["state"] != "running") { Ok(()) } else { Err(format!("{rows:?}")) }
    });
    assert_eq!(logs(&cluster, &["web/0"]), "one of web/0\nLate\n");
    assert_eq!(logs(&cluster, &["web"]).lines().count(), 4);
}

#[test]
fn why_names_the_cause_of_an_end_with_its_remedy() {
    let cluster = Cluster::formed(1);
    let file = |name: &str, text: &str| {
        let path = cluster.dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        path.display().to_string()
    };
    let run = |name: &str, command: serde_json::Value| {
        cluster.deploy(0, &format!("name: {name}\nexecutor: process\nspec: {{command: {command}}}\n"));
    };
    run("crlf", serde_json::json!([file("crlf.sh", "#!/bin/sh\r\necho hello\r\n")]));
    run("nowhere", serde_json::json!(["no-such-program"]));
    run("variable", serde_json::json!(["/bin/echo", "$PORT"]));
    run("daemon", serde_json::json!(["/bin/sh", "-c", "(setsid sleep 1000 >/dev/null 2>&1 &); exit 0"]));
    deploy(&cluster, "user", "", "set -u; echo \"$USER $LOGNAME\"; exec sleep 600");
    why(
        &cluster,
        "crlf/0",
        "first line names /bin/sh\\r, which does not exist: it was saved with Windows line ends",
    );
    why(&cluster, "nowhere/0", "was not found on this node in any of /usr/local/sbin, ");
    why(&cluster, "variable/0", "$PORT is passed on as written");
    why(&cluster, "daemon/0", "it went to the background");
    let own = quorate_host::system::Account::current().unwrap().name;
    written(&cluster, "user/0", &format!("{own} {own}\n"));
}

#[test]
fn a_follower_goes_with_an_instance_to_its_next_node() {
    let cluster = Cluster::formed(3);
    deploy(&cluster, "mover", "health: {min_uptime: 0s}", "echo on $QUORATE_NODE; exec sleep 600");
    let source = cluster.place(&cluster.running(0, "mover", 1)[0]["node"]);
    let names = [source, (source + 1) % 3].map(|at| cluster.members[at].name.clone());
    let seen = cluster.dir.path().join("followed");
    let mut follower = quorate();
    follower.arg("--data-dir").arg(cluster.data(0)).args(["logs", "mover/0", "-f"]);
    let mut follower = follower.stdout(std::fs::File::create(&seen).unwrap()).spawn().unwrap();
    let until = |text: String| {
        await_some("it was followed", || match std::fs::read_to_string(&seen).unwrap() {
            found if found == text => Ok(()),
            found => Err(found),
        });
    };
    until(format!("on {}\n", names[0]));
    cluster.done(0, &["migrate", "mover/0", "--to", &names[1]]);
    until(format!("on {}\non {}\n", names[0], names[1]));
    follower.kill().unwrap();
    follower.wait().unwrap();
    assert_eq!(logs(&cluster, &["mover/0"]), format!("on {}\n", names[1]));
    assert_eq!(logs(&cluster, &["mover/0", "--node", &names[0]]), format!("on {}\n", names[0]));
}
