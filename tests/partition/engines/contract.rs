//! The same four events for all five executors: the instance is killed behind its engine's back, the engine restarts,
//! the instance moves with its data, and its host is cut off. Nothing may run twice, and nothing dead may stay healthy.

use std::time::Duration;

use quorate_rig::judge::runs::Reader;
use quorate_rig::unit_host;
use quorate_rig::wait::{await_some, await_within};

use super::container_hosts::{ContainerHosts, await_executor};
use super::{Frozen, cut_off, deploy};
use crate::partition::hosts::Host;
use crate::partition::rig::Cluster;

const QUORATE: &str = env!("CARGO_BIN_EXE_quorate");
/// An emulated guest boots slowly on a busy host.
const BOOT_TIMEOUT: Duration = Duration::from_secs(240);
const RESTART_CONTAINER_ENGINE: &str = "old=$(cat $ENGINE/pid); kill $old
    timeout 60 sh -c \"while kill -0 $old || ! docker ps; do sleep 0.1; done\"";

struct Row<'a> {
    executor: &'a str,
    /// The `executor` and `spec` of a service that prints `found N` at its start, where 0 means that it has no data.
    with_data: String,
    without_data: String,
    /// A script, which has the instance's process in `PID`.
    restart_engine: &'a str,
}

impl<'a> Row<'a> {
    fn of_program(cluster: &Cluster, executor: &'a str, keys: &str, restart_engine: &'a str) -> Self {
        let run =
            format!("exec {QUORATE} workload --record {}/$QUORATE_SERVICE", cluster.records().display());
        let count = "cd $QUORATE_STATE_DIR; echo found $(cat mark || echo 0); echo 1 >mark; echo beat";
        let describe = |script: &str| {
            format!("executor: {executor}\nspec: {{{keys} command: [/bin/sh, -c, '{script}']}}")
        };
        let with_data = describe(&format!("{count}; {run}")) + "\nstate: {dir: data}";
        Self { executor, with_data, without_data: describe(&run), restart_engine }
    }
}

/// Waits until the only instance runs as a process other than `dead`.
fn await_process(cluster: &Cluster, dead: Option<u64>) -> u64 {
    await_some("the instance has a living process", || {
        let rows = cluster.instances(0)?;
        let pid = rows.iter().find(|row| row["state"] == "running").and_then(|row| row["pid"].as_u64());
        pid.filter(|pid| Some(*pid) != dead).ok_or_else(|| format!("{rows:?}"))
    })
}

/// Returns the instance's output on this node, once it has written to its data there.
fn await_written_data(cluster: &Cluster, node: &str) -> String {
    await_within(BOOT_TIMEOUT, "the instance has written its data", || {
        let output = cluster.run(0, &["logs", "kept/0", "--node", node]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if text.contains("beat") { Ok(text) } else { Err(format!("{output:?}")) }
    })
}

fn check_row(cluster: &Cluster, row: &Row<'_>) {
    cluster.await_whole();
    let mut reader = Reader::default();
    deploy(cluster, &mut reader, 2, "kept", &row.with_data);
    await_written_data(cluster, "n3");

    let killed = await_process(cluster, None);
    cluster.run_script(2, &format!("kill -9 {killed}"));
    let pid = await_process(cluster, Some(killed));

    cluster.run_script(2, &format!("PID={pid}; {}; kill -0 $PID", row.restart_engine));
    await_executor(cluster, row.executor);
    cluster.await_whole();
    assert_eq!(await_process(cluster, None), pid);

    // A live migration has two emulators on purpose, so the data move while the service is stopped.
    if row.executor == "libvirt" {
        cluster.done(0, &["stop", "kept", "--wait"]);
    }
    cluster.done(0, &["migrate", "kept/0", "--to", "n2", "--wait"]);
    cluster.done(0, &["start", "kept"]);
    cluster.await_life(&mut reader, "kept/0", &[1]);
    let output = await_written_data(cluster, "n2");
    let found = output.rsplit_once("found ").map(|(_, rest)| rest);
    assert!(found.is_some_and(|count| !count.starts_with('0')), "{output}");
    cluster.done(0, &["delete", "kept", "--wait"]);

    deploy(cluster, &mut reader, 2, "free", &row.without_data);
    cut_off(cluster, &mut reader, 2, Frozen::Node);
    cluster.done(0, &["delete", "free", "--wait"]);
    reader.catch_up(&cluster.records());
    assert!(reader.runs.overlaps().is_empty(), "{:#?}", reader.runs.overlaps());
}

fn check_containers(executor: &str, kind: &str) {
    let hosts = ContainerHosts::form(&[kind; 3]);
    let cluster = &hosts.cluster;
    // The image has only the links into /usr, which is mounted from the host.
    let pack = "mkdir image; ln -s usr/bin usr/lib usr/lib64 image; tar -C image -cf image.tar .";
    cluster.run_script(0, &format!("{pack}; {executor} import image.tar localhost/links:1"));
    let records = cluster.records().display().to_string();
    let keys = format!(
        "image: 'localhost/links:1', pull: never, network: host, mounts: ['/usr:/usr:ro', '{QUORATE}:{QUORATE}:ro', '{records}:{records}'],"
    );
    check_row(cluster, &Row::of_program(cluster, executor, &keys, RESTART_CONTAINER_ENGINE));
}

#[test]
#[ignore = "tests/long.sh engines"]
fn timed_process() {
    let cluster = Cluster::formed(3);
    let kill_guard = "guard=$(ps -o ppid= -p $PID); ps -o args= -p $guard | grep -q guard; kill -9 $guard";
    check_row(&cluster, &Row::of_program(&cluster, "process", "", kill_guard));
}

#[test]
#[ignore = "tests/long.sh engines"]
fn timed_docker() {
    check_containers("docker", "containerd");
}

#[test]
#[ignore = "tests/long.sh engines"]
fn timed_podman() {
    check_containers("podman", "podman");
}

#[test]
#[ignore = "tests/long.sh engines"]
fn timed_systemd() {
    let root = unit_host::root();
    let mut cluster = Cluster::prepared(3);
    cluster.equip(|cluster, at| Host::with_units(&cluster.lab, at, &root, cluster.dir.path()));
    cluster.form();
    let restart = "systemctl daemon-reexec; systemctl restart dbus";
    check_row(&cluster, &Row::of_program(&cluster, "systemd", "", restart));
}

#[cfg(feature = "libvirt")]
#[test]
#[ignore = "tests/long.sh engines"]
fn timed_libvirt() {
    use super::emulators::Emulators;
    use super::machine::{equipped, guest};

    let (cluster, parts) = equipped();
    let owner = |at: usize| quorate_host::layout::guard_name(&cluster.data(at).canonicalize().unwrap());
    let nodes = (0..cluster.count()).map(|at| (cluster.name(at).to_owned(), owner(at))).collect();
    let _watched = Emulators::watch(nodes, cluster.records());
    let with_data = guest(&cluster, &parts, "writes");
    let without_data = with_data.replace("vm_memory", "vm_disposable: true, vm_memory");
    let restart_engine = "kill -9 $(cat /run/libvirtd.pid)
        timeout 60 sh -c 'until libvirtd --daemon --pid-file /run/libvirtd.pid; do sleep 0.1; done'";
    check_row(&cluster, &Row { executor: "libvirt", with_data, without_data, restart_engine });
}
