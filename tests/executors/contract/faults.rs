//! Engines that crash, hang or answer too late. The tests that disturb an engine use a private daemon.

use quorate_host::ports::ExecutorError;
use quorate_host::system::{ProcessStat, boot_now};
use quorate_model::effect::{Isolation, StartInstance};
use quorate_model::observation::{ExitKind, Health, InstancePhase};
use quorate_model::units::Millis;
use rustix::process::Signal;
use serde_json::json;

use super::{Bed, Engine, Kind};
use crate::rig::{alive, signal_process, stop, until, until_so};

async fn own() -> Bed {
    Bed::over(Kind::Docker, Some(Engine::own_docker().await)).await
}

fn is_unavailable(bed: &Bed) -> bool {
    bed.all().executor_facts().iter().any(|fact| fact.unavailable.is_some())
}

#[tokio::test]
async fn a_docker_killed_under_load_loses_and_doubles_nothing() {
    let bed = own().await;
    killed_under_load(bed).await;
}

#[tokio::test]
async fn a_podman_killed_under_load_loses_and_doubles_nothing() {
    let bed = Bed::with_long_lease(Kind::Podman).await;
    killed_under_load(bed).await;
}

pub async fn one_that_dies_with_its_monitor_is_dead(kind: Kind) {
    let bed = Bed::with_long_lease(kind).await;
    bed.start(&bed.plain("web", "1.5", "exec sleep 1000")).await.unwrap();
    let pid = bed.running("web").await;
    let monitor = ProcessStat::read(pid).unwrap().parent;
    assert_eq!(std::fs::read_to_string(format!("/proc/{monitor}/comm")).unwrap(), "conmon\n");
    let is_noted = || bed.instance("web").is_some_and(|it| format!("{:?}", it.notes).contains("conmon"));
    assert!(!is_noted());
    signal_process(monitor, Signal::KILL);
    until_so("the monitor is gone", || !alive(monitor)).await;
    until_so("the loss of its output is noted", is_noted).await;
    signal_process(pid, Signal::KILL);
    assert_ne!(bed.exited("web").await.kind, ExitKind::Completed);
    bed.nothing_left().await;
}

async fn killed_under_load(mut bed: Bed) {
    let names: Vec<String> = (0..6).map(|at| format!("w{at}")).collect();
    // The check runs through the engine. An engine that does not answer must not make the instances unhealthy.
    let check = json!({"exec": {"command": ["true"]}, "interval": "50ms", "timeout": "20s", "failures": 1});
    for name in &names[..3] {
        let text = "while :; do echo x; sleep 0.05; done";
        bed.start(&bed.script(name, "1.5", text, json!({"health": check}), json!({}))).await.unwrap();
        bed.healthy(name).await;
    }
    let mut pids = Vec::new();
    for name in &names[..3] {
        pids.push(bed.running(name).await);
    }
    // Three more instances are starting when the engine is killed.
    let starts: Vec<_> = names[3..].iter().map(|name| bed.plain(name, "1.5", "exec sleep 100")).collect();
    let mut engine = bed.engine.take().unwrap();
    let all = futures::future::join_all(starts.iter().map(|start| bed.start(start)));
    let (outcomes, ()) = tokio::join!(all, async {
        let is_made = async || (engine.names(&bed.owner).await.len() > 3).then_some(());
        until("one of them is being made", is_made).await;
        engine.signal(Signal::KILL);
        until_so("its absence is told", || is_unavailable(&bed)).await;
        for (name, pid) in names.iter().zip(&pids) {
            assert!(alive(*pid), "{name} ended with its engine");
            let instance = bed.instance(name).unwrap();
            assert_eq!((instance.phase, instance.health), (InstancePhase::Running, Health::Healthy));
        }
        engine.restart().await;
    });
    bed.engine = Some(engine);
    until_so("its return is told", || !is_unavailable(&bed)).await;
    for (name, pid) in names.iter().zip(&pids) {
        assert_eq!(bed.running(name).await, *pid);
    }
    // The starts have waited for the engine. One that it had left half done may fail, and a node then repeats it.
    for (start, outcome) in starts.iter().zip(outcomes) {
        let name = start.id.slot.service.to_string();
        println!("the start of {name}: {outcome:?}");
        let phase = until("the start is settled", async || {
            bed.instance(&name)
                .map(|one| one.phase)
                .filter(|it| *it == InstancePhase::Running || !it.may_run())
        });
        if phase.await != InstancePhase::Running {
            bed.start(&StartInstance { restart: 1, ..start.clone() }).await.unwrap();
        }
        bed.running(&name).await;
    }
    until("each runs once", async || (bed.engine().names(&bed.owner).await.len() == 6).then_some(())).await;
    for name in &names {
        bed.all().stop_instance(stop(name, "1.9", 0)).await.unwrap();
        bed.emptied(name).await;
    }
    bed.nothing_left().await;
}

#[tokio::test]
async fn timed_a_frozen_engine_holds_up_no_deadline() {
    let bed = own().await;
    let mut start = bed.plain("web", "1.5", "exec sleep 100");
    start.isolation = Isolation::Kill;
    bed.start(&start).await.unwrap();
    let pid = bed.running("web").await;
    bed.engine().signal(Signal::STOP);
    let until_then = boot_now() + Millis(1_500);
    bed.guard().renew_lease(until_then, Some(Millis(200))).await.unwrap();
    until_so("it is killed", || !alive(pid)).await;
    let late = boot_now().duration_since(until_then);
    println!("killed {late:?} after its deadline, with the engine frozen");
    assert!(late <= Millis(200), "{late:?}");
    bed.engine().signal(Signal::CONT);
    assert_eq!(bed.exited("web").await.kind, ExitKind::LeaseExpired);
    bed.nothing_left().await;
}

#[tokio::test]
async fn a_paused_engine_fails_no_start_and_loses_no_exit_code() {
    let bed = own().await;
    let once = json!({"restart": "never"});
    let mut pids = Vec::new();
    for name in ["step", "aborted"] {
        let text = "trap 'exit 7' USR1; echo ran; while :; do sleep 0.05; done";
        bed.start(&bed.script(name, "1.5", text, once.clone(), json!({}))).await.unwrap();
        pids.push(bed.running(name).await);
        until("it has set its trap", async || bed.output(name).await.contains("ran").then_some(())).await;
    }
    bed.engine().signal(Signal::STOP);
    pids.into_iter().for_each(|pid| signal_process(pid, Signal::USR1));
    let [web, moved] = ["web", "moved"].map(|name| bed.plain(name, "1.5", "exec sleep 100"));
    let (started, cancelled, ()) = tokio::join!(bed.start(&web), bed.start(&moved), async {
        for name in ["step", "aborted"] {
            let is_open =
                || bed.instance(name).is_some_and(|it| matches!(it.phase, InstancePhase::Unknown(_)));
            until_so("the guard waits for the exit code", is_open).await;
        }
        until_so("the silence is told", || is_unavailable(&bed)).await;
        let waiting = bed.instance("web").unwrap();
        assert_eq!(waiting.phase, InstancePhase::Starting);
        assert!(waiting.phase_age < Millis(4_000), "the silence counts against the start: {waiting:?}");
        // Neither wait holds up a stop, so an instance can still be placed elsewhere.
        for name in ["aborted", "moved"] {
            bed.all().stop_instance(stop(name, "1.9", 0)).await.unwrap();
            until_so("it has stopped", || bed.instance(name).is_none_or(|it| !it.phase.may_run())).await;
        }
        bed.engine().signal(Signal::CONT);
    });
    started.unwrap();
    cancelled.unwrap_err();
    bed.running("web").await;
    assert_eq!(bed.exited("step").await.code, Some(7));
}

#[tokio::test]
async fn a_start_that_comes_after_its_deadline_does_not_run() {
    let bed = own().await;
    let mut start = bed.plain("web", "1.5", "echo ran; exec sleep 100");
    start.isolation = Isolation::Kill;
    // The frozen engine receives the start, but handles it only after the deadline has passed.
    let until_then = boot_now() + Millis(1_200);
    bed.guard().renew_lease(until_then, Some(Millis(200))).await.unwrap();
    bed.engine().signal(Signal::STOP);
    let outcome = tokio::join!(bed.all().start_instance(start.clone()), async {
        until_so("the deadline passes", || boot_now() > until_then + Millis(300)).await;
        bed.engine().signal(Signal::CONT);
    })
    .0;
    assert!(matches!(outcome, Err(ExecutorError::Failed(_))), "{outcome:?}");
    until("nothing of it is held", async || {
        let inventory = bed.all().list_slots();
        inventory
            .values()
            .all(|slot| slot.instance.as_ref().is_none_or(|one| !one.phase.may_run()))
            .then_some(())
    })
    .await;
    bed.nothing_left().await;
    assert_eq!(bed.output("web").await, "");
}
