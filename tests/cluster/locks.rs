//! `quorate lock` with commands that leave their process group, and with holders that are signalled, frozen or killed.

use std::io::{BufRead, BufReader, Lines};
use std::os::unix::fs::PermissionsExt;
use std::process::{ChildStdout, Stdio};

use quorate_host::system::{self, ProcessStat};
use rustix::process::Signal;

use crate::cluster::foreign::KilledAtEnd;
use crate::cluster::rig::{Cluster, runs, send};

/// Prints the ids of four processes: itself, one in its own group, one in its own session, and an orphan.
const SCATTER: &str = "echo $$; timeout 300 sh -c 'echo $$; exec sleep 300' & setsid sh -c 'echo $$; exec sleep 300' & \
                       (setsid sh -c 'trap \"\" TERM; echo $$; exec sleep 300' &); read -r _";

fn start_holder(cluster: &Cluster, name: &str, script: &str) -> (KilledAtEnd, Lines<BufReader<ChildStdout>>) {
    let mut command = cluster.typed_command(&format!("lock {name} --ttl 4s -- sh -c"));
    let mut holder = command.arg(script).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(holder.stdout.take().unwrap()).lines();
    (KilledAtEnd(holder), lines)
}

fn check_handover(cluster: &Cluster, ending: &str) {
    let (mut holder, lines) = start_holder(cluster, ending, SCATTER);
    let pids: Vec<u32> = lines.take(4).map(|line| line.unwrap().parse().unwrap()).collect();
    assert_eq!(pids.iter().filter(|pid| runs((**pid).into())).count(), 4, "{ending}");
    let own = holder.0.id();
    match ending {
        "finished" => drop(holder.0.stdin.take()),
        "evicted" => cluster.done(0, &["evict", ending, &format!("{}:{own}", system::name())]),
        "terminated" => send(own, Signal::TERM),
        "killed" => send(own, Signal::KILL),
        "frozen" => send(own, Signal::STOP),
        _ => send(ProcessStat::read(pids[0]).unwrap().parent, Signal::KILL),
    }
    let mut next = cluster.typed_command(&format!("lock {ending} --timeout 60s -- sh -c"));
    next.args(["for pid; do test -e /proc/$pid && echo $pid; done; echo alone", "sh"]);
    let output = next.args(pids.iter().map(u32::to_string)).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "alone\n", "{ending}: {output:?}");
}

#[test]
fn timed_nothing_of_a_command_is_left_when_the_next_holder_begins() {
    let cluster = &Cluster::formed(1);
    std::thread::scope(|scope| {
        for ending in ["finished", "evicted", "terminated", "killed", "frozen", "tether-killed"] {
            scope.spawn(move || check_handover(cluster, ending));
        }
    });
}

#[test]
fn signals_reach_the_command_and_scripts_start_as_in_a_shell() {
    let cluster = Cluster::formed(1);
    let inner = "trap 'echo cleaned; exit 5' TERM; echo ready; while :; do sleep 0.1; done";
    let (mut holder, mut lines) =
        start_holder(&cluster, "a", &format!("exec setsid sh -c \"trap 'echo reloaded' USR1; {inner}\""));
    assert_eq!(lines.next().unwrap().unwrap(), "ready");
    for (signal, reaction) in [(Signal::USR1, "reloaded"), (Signal::TERM, "cleaned")] {
        send(holder.0.id(), signal);
        assert_eq!(lines.next().unwrap().unwrap(), reaction);
    }
    assert_eq!(holder.0.wait().unwrap().code(), Some(5));

    for (name, text) in [("bare", "echo ran with $1\n"), ("dos", "#!/bin/sh\r\necho ran\r\n")] {
        std::fs::set_permissions(cluster.write_text(name, text), std::fs::Permissions::from_mode(0o755))
            .unwrap();
    }
    cluster.expect_text("lock a -- ./bare this", "ran with this");
    cluster.expect_failure("lock a -- ./dos", "CRLF");
    cluster.expect_failure("lock a -- ./none", "./none cannot be started: No such file");
}
