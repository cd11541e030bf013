//! `quorate exec` through other nodes and from the cockpit: who may use it, and what the audit trail says.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Output, Stdio};

use quorate_rig::wait::await_some;
use rustix::process::Signal;

use crate::cluster::rig::{Cluster, quorate, runs};
use crate::cockpit::screen::Screen;

fn prepare(files: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepared(files.len());
    for (at, lines) in files.iter().enumerate() {
        cluster.members[at].timing = "heartbeat: {interval: 250ms, timeout: 8s}\nservice: {min_uptime: 0s}\n";
        cluster = cluster.also(at, lines);
    }
    cluster
}

fn deploy_on(cluster: &Cluster, name: &str, node: &str) {
    let rest = "spec: {command: [sleep, '1000']}, stop: {grace: 1s}, on_isolation: by_priority";
    cluster.deploy(0, &format!("{{name: {name}, {rest}, placement: {{constraints: [node == {node}]}}}}"));
    cluster.running(0, name, 1);
}

fn exec(cluster: &Cluster, at: usize, instance: &str, script: &str) -> Command {
    let mut command = quorate();
    command.arg("--data-dir").arg(cluster.data(at)).args(["exec", instance, "--", "sh", "-c", script]);
    command
}

#[track_caller]
fn assert_ends(output: &Output, code: i32, words: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && said.contains(words), "{}: {said}", output.status);
}

/// Starts a command that creates the file `complete` when its input ends. Returns the client and the command's pid.
fn start_reader(cluster: &Cluster, instance: &str) -> (Child, u64) {
    let mut command = exec(cluster, 0, instance, "echo $$; cat >/dev/null; touch complete");
    let mut client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    client.stdin.as_mut().unwrap().write_all(b"half").unwrap();
    let pid = BufReader::new(client.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    (client, pid.parse().unwrap())
}

fn await_end(what: &str, pid: u64) {
    await_some(what, || if runs(pid) { Err("it runs".to_owned()) } else { Ok(()) });
}

#[test]
fn a_command_runs_through_any_node_where_the_file_allows_it_and_is_audited() {
    let agent = |more: &str| format!("split_brain: {{role: agent}}\n{more}");
    let mut cluster = prepare(&[
        "exec: {allow: admin}\n",
        &agent("exec: {allow: operator}\n"),
        &agent("exec: {allow: off}\n"),
        &agent("exec: {allow: operator}\noperators: {users: []}\n"),
    ]);
    cluster.start(0, &[]);
    cluster.ready(0);
    for (at, name) in ["closed", "open", "off"].into_iter().enumerate() {
        if at > 0 {
            cluster.join(at);
            cluster.ready(at);
        }
        deploy_on(&cluster, name, &format!("n{}", at + 1));
    }
    let path = cluster.dir.path().join("input");
    let bytes: Vec<u8> = (0..=250).cycle().take(6 << 20).collect();
    fs::write(&path, &bytes).unwrap();
    let output = exec(&cluster, 2, "open/0", "cat; echo $QUORATE_NODE >&2; exit 7")
        .stdin(File::open(&path).unwrap())
        .output()
        .unwrap();
    assert_ends(&output, 7, "n2\n");
    assert!(output.stdout == bytes);
    assert_ends(
        &exec(&cluster, 2, "open", "exit 3").stdin(File::open(&path).unwrap()).output().unwrap(),
        3,
        "",
    );
    assert_ends(&exec(&cluster, 0, "closed", "kill $$").output().unwrap(), 143, "");
    // The files of the nodes override this.
    cluster.done(0, &["settings", "set", "exec.allow=operator"]);
    assert_ends(&exec(&cluster, 0, "off", "true").output().unwrap(), 9, "exec is off on n3");

    for role in ["viewer", "operator"] {
        fs::write(
            cluster.dir.path().join(role),
            cluster.run(0, &["token", "create", role, "--role", role]).stdout,
        )
        .unwrap();
    }
    let run_as = |cluster: &Cluster, role: &str, instance: &str| {
        let mut command = quorate();
        command.args([
            "--endpoint",
            &format!("127.0.0.1:{}", cluster.members[0].grpc),
            "--secret-file",
            role,
        ]);
        command
            .args(["exec", instance, "echo", "-n", "a b\n"])
            .current_dir(cluster.dir.path())
            .output()
            .unwrap()
    };
    assert_eq!(run_as(&cluster, "operator", "open").stdout, b"a b\n");
    assert_ends(&run_as(&cluster, "viewer", "open"), 9, "the role operator");
    assert_ends(&run_as(&cluster, "operator", "closed"), 9, "n1 does not allow exec for operators");
    await_some("the audit trail has both", || {
        let trail = fs::read_to_string(cluster.data(0).join("audit.jsonl")).unwrap_or_default();
        let has = |words: &[&str]| trail.lines().any(|line| words.iter().all(|word| line.contains(word)));
        let has_both = has(&["by token operator", "cli@", r#"exec open/0 on n2 -- echo -n \"a b\\n\""#])
            && has(&["exec off/0 on n3", "denied"]);
        if has_both { Ok(()) } else { Err(trail) }
    });
    cluster.join(3);
    cluster.ready(3);
    deploy_on(&cluster, "ruled", "n4");
    assert_ends(&run_as(&cluster, "operator", "ruled"), 9, "started with the rights of an admin");
    assert_ends(&run_as(&cluster, "operator", "open"), 9, "more rights than an operator");

    let (mut client, pid) = start_reader(&cluster, "open");
    client.kill().unwrap();
    client.wait().unwrap();
    await_end("the command ends with its client", pid);
    assert!(!cluster.data(1).join("instances/open.0/complete").exists());

    let (mut client, pid) = start_reader(&cluster, "open");
    cluster.signal(1, Signal::STOP);
    await_end("the guard of a frozen node kills the command at the deadline", pid);
    cluster.signal(1, Signal::CONT);
    assert_eq!(client.wait().unwrap().code(), Some(1));
}

#[test]
fn the_cockpit_lends_its_terminal_to_a_shell() {
    let cluster = prepare(&["exec: {allow: admin}\n"]).form();
    deploy_on(&cluster, "web", "n1");
    let mut screen = Screen::of(&["--data-dir", cluster.data(0).to_str().unwrap()], cluster.dir.path());
    let open_shell = |screen: &mut Screen| {
        screen.shows("HEALTHY");
        screen.press(":shell web/0\r");
        screen.shows("SHELL IN web/0");
        screen.confirm();
        screen.shows("web.0");
    };
    open_shell(&mut screen);
    let (rows, columns) = screen.inspect(vt100::Screen::size);
    screen.resize(70, 21);
    screen.press("while sleep 0.1; do echo $QUORATE_SLOT has $(stty size); done\r");
    screen.shows("web/0 has 21 70");
    screen.resize(columns.get(), rows.get());
    screen.press("\x03");
    screen.shows("^C");
    // Without clearing the screen, this shell's prompt would be taken for that of the next one.
    screen.press("printf '\\033[2J'; exit\r");
    open_shell(&mut screen);
    screen.press("echo again in $QUORATE_SLOT\r");
    screen.shows("again in web/0");
    cluster.done(0, &["stop", "web"]);
    screen.shows("web/0 has ended");
    assert!(screen.taken());
}
