//! Units under a real systemd. Each test runs itself again inside its own test host.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_executors::SystemdExecutor;
use quorate_host::layout::guard_name;
use quorate_host::ports::{Executor, InstanceLogStart};
use quorate_model::effect::StartInstance;
use quorate_model::observation::{ExitKind, InstanceNote, InstancePhase};
use quorate_model::spec::{SpecDefaults, StopPolicy, parse_service};
use quorate_rig::unit_host;
use quorate_rig::unit_host::UnitHost;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::node::Node;
use crate::rig::{QUORATE, alive, script, stop, until, until_so};

/// This variable is set inside the test host.
const INSIDE: &str = "QUORATE_TEST_UNIT_HOST";

/// True in the run inside a test host. Outside, this starts the test in such a host, checks that it passes, and returns
/// false.
fn inside(test: &str) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let root = unit_host::root();
    let host = UnitHost::begin(&root, &[Path::new(QUORATE).parent().unwrap()], &[]);
    let own = std::env::current_exe().unwrap();
    crate::rerun::assert_passes(host.command().arg(&own).env(INSIDE, "1"), &format!("units::{test}"));
    false
}

/// Starts a node that uses the host's systemd.
async fn node() -> Node {
    Node::with(engines()).await
}

fn engines() -> Vec<Arc<dyn Executor>> {
    vec![Arc::new(SystemdExecutor::new(None))]
}

/// Returns the error with which a start is finally refused. A unit that neither guard nor twin can kill first has to
/// wait until the node counts as unarmed, so that temporary refusal is retried.
async fn refused(node: &Node, start: StartInstance) -> String {
    until("a refusal", async || {
        let error = node.all().start_instance(start.clone()).await.err()?.to_string();
        (!error.contains("waits until")).then_some(error)
    })
    .await
}

/// Describes a service of the systemd executor.
fn unit(name: &str, token: &str, spec: Value) -> StartInstance {
    let whole = json!({"name": name, "executor": "systemd", "stop": {"grace": "5s"}, "spec": spec});
    let spec = parse_service(&whole.to_string(), &SpecDefaults::default()).unwrap();
    StartInstance { spec: Arc::new(spec), ..script(name, token, "true") }
}

fn shell(name: &str, token: &str, text: &str) -> StartInstance {
    unit(name, token, json!({"command": ["/bin/sh", "-c", text]}))
}

fn systemctl(arguments: &[&str]) -> String {
    let out = Command::new("systemctl").args(arguments).output().unwrap();
    String::from_utf8_lossy(&out.stdout).trim().to_owned()
}

fn units() -> Vec<String> {
    let listed = systemctl(&["list-units", "--all", "--plain", "--no-legend", "quorate-*.service"]);
    listed.lines().filter_map(|line| Some(line.split_whitespace().next()?.to_owned())).collect()
}

#[tokio::test]
async fn a_unit_runs_under_the_guards_deadline_stops_and_leaves_nothing() {
    if !inside("a_unit_runs_under_the_guards_deadline_stops_and_leaves_nothing") {
        return;
    }
    let node = node().await;
    let fact = &node.all().executor_facts()[1];
    println!("systemd {}: {}", fact.version, fact.capabilities.join(" "));
    assert!(fact.unavailable.is_none());
    let text = "echo I am $QUORATE_INSTANCE; trap 'exit 0' TERM; while :; do sleep 0.01; done";
    let start = shell("web", "1.5", text);
    node.all().start_instance(start.clone()).await.unwrap();
    let pid = node.running("web").await;
    node.all().start_instance(start).await.unwrap();
    assert_eq!(node.running("web").await, pid, "a repeated start changes nothing");
    node.armed("web").await;
    let name = units().pop().unwrap();
    assert!(name.contains("web.0-1.5-0"), "{name}");
    assert_eq!(systemctl(&["show", &name, "-P", "Restart"]), "no");
    assert!(systemctl(&["show", &name, "-P", "ControlGroup"]).starts_with("/quorate.slice/"));
    node.says("web", "I am web/0@1.5").await;
    let stale = node.all().start_instance(shell("web", "1.4", "true")).await.unwrap_err().to_string();
    assert!(stale.contains("void"), "{stale}");
    node.all().stop_instance(stop("web", "1.6", 5_000)).await.unwrap();
    node.emptied("web").await;
    assert!(!alive(pid));
    until_so("its unit is gone", || units().is_empty()).await;
    node.all().start_instance(shell("web", "1.7", "exec sleep 1000")).await.unwrap();
    node.running("web").await;
    assert_eq!(node.instance("web").unwrap().last_exit.unwrap().kind, ExitKind::Stopped);
}

#[tokio::test]
async fn ends_are_told_apart() {
    if !inside("ends_are_told_apart") {
        return;
    }
    let node = node().await;
    let hog = json!({"command": ["/bin/sh", "-c", "x=$(head -c 64000000 /dev/zero | tr '\\0' x); echo survived"],
        "memory_limit": 32});
    for (start, kind, code, signal) in [
        (shell("done", "1.5", "sleep 0.2"), ExitKind::Completed, Some(0), None),
        (shell("quick", "1.5", "true"), ExitKind::Completed, Some(0), None),
        (shell("bad", "1.5", "exit 3"), ExitKind::Failed, Some(3), None),
        (shell("shot", "1.5", "kill -SEGV $$"), ExitKind::Signaled, None, Some(11)),
        (unit("hog", "1.5", hog), ExitKind::OutOfMemory, None, Some(9)),
    ] {
        let name = start.id.slot.service.to_string();
        node.all().start_instance(start).await.unwrap();
        let reason = node.exited(&name).await;
        assert_eq!(
            (reason.kind, reason.code, reason.signal),
            (kind, code, signal),
            "{name}: {}",
            node.output(&name).await
        );
    }
    until_so("no unit is left", || units().is_empty()).await;
}

#[tokio::test]
async fn timed_the_manager_shows_the_values_of_the_description_and_the_limit_holds() {
    if !inside("timed_the_manager_shows_the_values_of_the_description_and_the_limit_holds") {
        return;
    }
    let node = node().await;
    let spec = json!({
        "command": ["/bin/sh", "-c", "while :; do :; done"], "environment": {"MODE": "on"}, "working_dir": "/usr",
        "user": "nobody", "cpu_limit": 0.25, "memory_limit": 64, "memory_high": 48, "pids_limit": 10,
    });
    node.all().start_instance(unit("busy", "1.5", spec)).await.unwrap();
    let pid = node.running("busy").await;
    let name = units().pop().unwrap();
    for (property, value) in [
        ("CPUQuotaPerSecUSec", "250ms"),
        ("MemoryMax", "67108864"),
        ("MemoryHigh", "50331648"),
        ("TasksMax", "10"),
        ("WorkingDirectory", "/usr"),
        ("User", "nobody"),
        ("MainPID", &pid.to_string()),
    ] {
        assert_eq!(systemctl(&["show", &name, "-P", property]), value, "{property}");
    }
    // systemd enforces `memory_high` only with cgroup v2. Otherwise the instance reports the limit as unenforced.
    let version2 = !crate::rig::group_file(pid, "memory.high").is_empty();
    let expected = if version2 { vec![] } else { vec![InstanceNote::Unenforced("memory_high".to_owned())] };
    let mut told = node.instance("busy").unwrap().notes;
    told.retain(|one| *one != InstanceNote::Unenforced(quorate_host::system::SWAP_NOT_LIMITED.to_owned()));
    assert_eq!(told, expected);
    assert_eq!(environment(pid)["MODE"], "on");
    assert!(fs::read_to_string(format!("/proc/{pid}/status")).unwrap().contains("Uid:\t65534"));
    // Measure the process's CPU time over many scheduler periods.
    let used = || quorate_host::system::ProcessStat::read(pid).unwrap().cpu_ticks * 10;
    let before = used();
    let at = Instant::now();
    until("three seconds passed", async || (at.elapsed() > Duration::from_secs(3)).then_some(())).await;
    let share = (used() - before) as f64 / at.elapsed().as_millis() as f64;
    assert!((0.225..=0.275).contains(&share), "{share} of a processor");
    until("its use is seen", async || node.instance("busy").filter(|one| one.usage.cpu.0 > 150)).await;
}

/// Returns the environment that a process was started with.
fn environment(pid: u32) -> BTreeMap<String, String> {
    let all = String::from_utf8(fs::read(format!("/proc/{pid}/environ")).unwrap()).unwrap();
    let one = |one: &str| one.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
    all.split('\0').filter_map(one).collect()
}

/// Runs a command as another account of the host, and returns its stdout and stderr.
fn as_other(command: &[&str]) -> String {
    // D-Bus answers only accounts that exist on the host. User id 1 is `daemon`.
    let mut other = Command::new(command[0]);
    let output = other.args(&command[1..]).current_dir("/").uid(1).gid(1).output().unwrap();
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[tokio::test]
async fn a_program_has_every_variable_unchanged_and_no_other_account_sees_one() {
    if !inside("a_program_has_every_variable_unchanged_and_no_other_account_sees_one") {
        return;
    }
    let node = node().await;
    let values = json!({
        "PLAIN": "hush-hush",
        "QUOTES": "\"hush-hush\" and 'single' and `back`",
        "DOLLARS": "$HOME ${PATH} $$ %n %%",
        "BACKSLASHES": "a\\b \\n \\\\ \\",
        "LINES": "one\ntwo\n\n# three\nFOUR=4\n",
        "BLANKS": "  \t hush-hush \t ",
        "FOREIGN": "größer 日本語 🙂",
        "CONTROLS": "\r\u{1b}[1m\u{7}",
        "EMPTY": "",
    });
    let spec = json!({"command": ["/bin/sleep", "1000"], "environment": values, "user": "nobody"});
    node.all().start_instance(unit("web", "1.5", spec)).await.unwrap();
    let found = environment(node.running("web").await);
    for (name, value) in values.as_object().unwrap() {
        assert_eq!(found.get(name).map(String::as_str), value.as_str(), "{name}");
    }
    assert_eq!(found["QUORATE_INSTANCE"], "web/0@1.5");
    let name = units().pop().unwrap();
    let shown = as_other(&["systemctl", "show", &name]);
    assert!(shown.contains("EnvironmentFiles=/") && !shown.contains("hush-hush"), "{shown}");
    let kept = shown.lines().find_map(|line| line.strip_prefix("EnvironmentFiles=")?.split(' ').next());
    let kept = Path::new(kept.unwrap()).to_owned();
    assert!(as_other(&["cat", kept.to_str().unwrap()]).contains("denied"));
    let made = format!("/run/systemd/transient/{name}");
    assert!(!fs::read_to_string(made).unwrap().contains("hush-hush"));
    assert!(kept.exists());
    node.all().stop_instance(stop("web", "1.6", 5_000)).await.unwrap();
    node.emptied("web").await;
    until_so("it goes with its unit", || units().is_empty() && !kept.exists()).await;
}

#[tokio::test]
async fn a_node_that_comes_back_finds_its_units_and_their_output() {
    if !inside("a_node_that_comes_back_finds_its_units_and_their_output") {
        return;
    }
    let mut node = node().await;
    node.all()
        .start_instance(shell("web", "1.5", "i=0; while :; do i=$((i+1)); echo line $i; sleep 0.05; done"))
        .await
        .unwrap();
    let pid = node.running("web").await;
    node.says("web", "line 5\n").await;
    node.goes().await;
    node.comes(engines()).await;
    assert_eq!(node.running("web").await, pid);
    let seen = until("more output", async || {
        let text = node.output("web").await;
        (text.lines().count() > 20).then_some(text)
    })
    .await;
    for (at, line) in seen.lines().enumerate() {
        assert_eq!(line, format!("line {}", at + 1), "{seen}");
    }
    assert_eq!(units().len(), 1);
    // A unit that the guard does not know is removed.
    let owner = units()[0].split('-').nth(1).unwrap().to_owned();
    let stray = format!("quorate-{owner}-other.0-1.1-0.service");
    let made = Command::new("systemd-run").args(["--unit", &stray, "sleep", "1000"]).status().unwrap();
    assert!(made.success());
    until_so("the stray is gone", || !units().contains(&stray)).await;
    assert!(alive(pid));
}

#[tokio::test]
async fn long_lines_and_colours_come_through_the_journal_unchanged() {
    if !inside("long_lines_and_colours_come_through_the_journal_unchanged") {
        return;
    }
    let node = node().await;
    // The first line is longer than the journal shows by default, and the second exceeds the journal's maximum line
    // length.
    let text = "printf '%05000d\\n' 1; printf '%0100000d\\n' 2; printf '\\033[31mred\\377\\033[0m\\n'; exec sleep 100";
    node.all().start_instance(shell("web", "1.5", text)).await.unwrap();
    node.says("web", "red").await;
    let expected =
        ["0".repeat(4_999).as_bytes(), b"1\n", "0".repeat(99_999).as_bytes(), b"2\n\x1b[31mred\xff\x1b[0m\n"]
            .concat();
    let seen = node.logs("web", InstanceLogStart::Oldest).await.bytes;
    assert!(seen == expected, "{} bytes instead of {}", seen.len(), expected.len());
}

#[tokio::test]
async fn bad_input_is_refused_before_anything_is_started() {
    if !inside("bad_input_is_refused_before_anything_is_started") {
        return;
    }
    let node = node().await;
    for (name, spec, field) in [
        ("program", json!({"command": ["/no/such/program"]}), "spec.command"),
        ("file", json!({"command": ["/etc/passwd"]}), "spec.command"),
        ("folder", json!({"command": ["/bin/true"], "working_dir": "/no/such"}), "spec.working_dir"),
        ("account", json!({"command": ["/bin/true"], "user": "no-such-account"}), "spec.user"),
        ("missing", json!({"unit": "no-such.service"}), "spec.unit"),
    ] {
        let error = refused(&node, unit(name, "1.5", spec)).await;
        assert!(error.contains(field), "{error}");
        let failed = node.failed(name).await;
        assert!(failed.contains(field), "{failed}");
    }
    assert!(units().is_empty());
}

#[tokio::test]
async fn a_unit_of_the_host_is_managed_unless_anything_else_could_start_it() {
    if !inside("a_unit_of_the_host_is_managed_unless_anything_else_could_start_it") {
        return;
    }
    let write = |name: &str, more: &str| {
        let text = format!("[Service]\nExecStart=/bin/sleep 1000\nExecStop=/bin/touch /tmp/stopped\n{more}");
        fs::write(format!("/etc/systemd/system/{name}.service"), text).unwrap();
    };
    // The slow `ExecStopPost` checks that a run ends when the unit is inactive, not when its main process exits.
    write("own", "ExecStopPost=/bin/sleep 1\n[Install]\nWantedBy=multi-user.target\n");
    write("again", "Restart=always\n");
    write("boot", "[Install]\nWantedBy=multi-user.target\n");
    systemctl(&["daemon-reload"]);
    systemctl(&["enable", "boot.service"]);
    let node = node().await;
    for (name, word) in [("again", "Restart=always"), ("boot", "enabled")] {
        let spec = json!({"unit": format!("{name}.service")});
        let error = refused(&node, unit(name, "1.5", spec)).await;
        assert!(error.contains("spec.unit") && error.contains(word), "{error}");
    }
    let start = unit("own", "1.5", json!({"unit": "own.service"}));
    until("it is admitted", async || node.all().start_instance(start.clone()).await.ok()).await;
    let pid = node.running("own").await;
    assert_eq!(systemctl(&["show", "own.service", "-P", "MainPID"]), pid.to_string());
    // A unit that is restarted behind the cluster's back remains the same run, with a new main process.
    systemctl(&["restart", "own.service"]);
    let main = systemctl(&["show", "own.service", "-P", "MainPID"]);
    until("its new process is known", async || {
        let report = node.instance("own")?;
        let same = report.restarts == 0 && report.phase == InstancePhase::Running;
        (same && report.pid.map(|pid| pid.to_string()) == Some(main.clone())).then_some(())
    })
    .await;
    assert!(!node.instance("own").unwrap().armed);
    let why = node.guard().guard_report().unarmed.unwrap().why;
    assert!(why.contains("own/0") && why.contains("existing unit"), "{why}");
    // A unit that somebody enables later keeps running, and the report warns about it for as long as it is enabled.
    let told = async || Some(node.instance("own")?.notes);
    let says = |note: &InstanceNote, text: &str| matches!(note, InstanceNote::Unenforced(what) if what.contains(text));
    systemctl(&["enable", "own.service"]);
    // For a moment systemd already knows the link but not yet the unit file, so wait for the exact message.
    let enabled = |words: &Vec<InstanceNote>| words.iter().any(|note| says(note, "own.service is enabled"));
    let words = until("that is said", async || told().await.filter(enabled)).await;
    assert!(says(&words[0], "systemctl disable"), "{words:?}");
    assert_eq!(node.running("own").await.to_string(), main);
    systemctl(&["disable", "own.service"]);
    until("it is not said any more", async || told().await.filter(Vec::is_empty)).await;
    node.all().stop_instance(stop("own", "1.6", 5_000)).await.unwrap();
    node.emptied("own").await;
    assert!(fs::metadata("/tmp/stopped").is_ok(), "its own way to stop was taken");
    assert_eq!(systemctl(&["is-active", "own.service"]), "inactive");
    // The unit is the operator's again at once, and not only when an idle engine is next asked.
    let marks = format!("/run/quorate/{}/units", guard_name(node.rig.layout.root()));
    let released =
        until("it is released", async || fs::read_dir(&marks).unwrap().next().is_none().then_some(()));
    tokio::time::timeout(Duration::from_secs(5), released).await.unwrap();
}

#[tokio::test]
async fn timed_deadlines_hold_without_the_manager_and_a_late_start_does_not_run() {
    if !inside("timed_deadlines_hold_without_the_manager_and_a_late_start_does_not_run") {
        return;
    }
    let node = node().await;
    node.all()
        .start_instance(shell("deaf", "1.5", "trap '' TERM; while :; do sleep 0.01; done"))
        .await
        .unwrap();
    let pid = node.running("deaf").await;
    node.armed("deaf").await;
    // Freezing D-Bus makes systemd unreachable, so the deadline can be enforced only through the kernel.
    let bus: u32 = systemctl(&["show", "dbus.service", "-P", "MainPID"]).parse().unwrap();
    crate::rig::signal_process(bus, Signal::STOP);
    let until_ms = quorate_host::system::boot_now() + quorate_model::units::Millis(300);
    node.guard().renew_lease(until_ms, Some(crate::rig::MARGIN)).await.unwrap();
    until_so("it is killed at its deadline", || !alive(pid)).await;
    let late = quorate_host::system::boot_now().duration_since(until_ms).0;
    assert!((5_000..5_400).contains(&late), "killed {late} ms after the expiry, its grace being 5000");
    crate::rig::signal_process(bus, Signal::CONT);
    let reason = node.exited("deaf").await;
    assert_eq!(reason.kind, ExitKind::LeaseExpired);
    until_so("its unit is gone", || units().is_empty()).await;
    let error =
        node.all().start_instance(shell("late", "1.5", "exec sleep 1000")).await.unwrap_err().to_string();
    assert!(error.contains("lease"), "{error}");
    assert!(units().is_empty());
}

/// Installs a unit with these settings, and describes a service that runs it with the default grace period.
fn install_unit(name: &str, settings: &str) -> StartInstance {
    fs::write(format!("/etc/systemd/system/{name}.service"), format!("[Service]\n{settings}\n")).unwrap();
    systemctl(&["daemon-reload"]);
    let mut start = unit(name, "1.5", json!({"unit": format!("{name}.service")}));
    Arc::make_mut(&mut start.spec).stop = StopPolicy::DEFAULT;
    start
}

#[tokio::test]
async fn a_unit_without_a_lasting_process_ends_or_is_refused() {
    if !inside("a_unit_without_a_lasting_process_ends_or_is_refused") {
        return;
    }
    let program = "ExecStart=sh -c 'until rm /tmp/finish; do sleep 0.05; done'";
    let once = install_unit("once", &format!("Type=oneshot\n{program}"));
    let remains = install_unit("remains", &format!("RemainAfterExit=yes\n{program}"));
    let both = install_unit("both", "Type=oneshot\nRemainAfterExit=yes\nExecStart=touch /tmp/ran");
    let node = node().await;
    assert!(refused(&node, both).await.contains("Type=oneshot"));
    assert!(!Path::new("/tmp/ran").exists());
    for (name, start) in [("once", once), ("remains", remains)] {
        until("it is admitted", async || node.all().start_instance(start.clone()).await.ok()).await;
        node.running(name).await;
        fs::write("/tmp/finish", "").unwrap();
        node.exited(name).await;
    }
    assert_eq!(node.exited("once").await.kind, ExitKind::Completed);
}

#[tokio::test]
#[ignore = "outlasts the default grace period: tests/long.sh engines"]
async fn a_unit_keeps_its_own_stop_time() {
    if !inside("a_unit_keeps_its_own_stop_time") {
        return;
    }
    let program =
        "trap 'sleep 13; touch /tmp/flushed; exit' TERM; touch /tmp/ready; while sleep 0.1; do :; done";
    let start =
        install_unit("slow", &format!("TimeoutStopSec=300\nKillMode=mixed\nExecStart=sh -c \"{program}\""));
    let node = node().await;
    until("it is admitted", async || node.all().start_instance(start.clone()).await.ok()).await;
    until_so("it handles the signal", || Path::new("/tmp/ready").exists()).await;
    node.all().stop_instance(stop("slow", "1.6", StopPolicy::DEFAULT.grace.0)).await.unwrap();
    node.emptied("slow").await;
    assert!(Path::new("/tmp/flushed").exists());
}
