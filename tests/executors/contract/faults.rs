//! Engines that crash, hang or answer too late. The tests that disturb an engine use a private daemon.

use quorate_host::ports::ExecutorError;
use quorate_host::system::{ProcessStat, boot_now};
use quorate_model::effect::Isolation;
use quorate_model::observation::{ExitKind, Health, InstancePhase};
use quorate_model::units::Millis;
use rustix::process::Signal;
use serde_json::json;

use super::{Bed, Engine, Kind};
use crate::rig::{alive, signal_process, stop, until, until_so};

async fn own() -> Bed {
    Bed::over(Kind::Docker, Some(Engine::own_docker().await)).await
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
    let (_, ()) = tokio::join!(
        futures::future::join_all(starts.iter().map(|start| bed.all().start_instance(start.clone()))),
        async {
            until("one of them is being made", async || {
                let names = bed.engine().names(&bed.owner).await;
                (names.len() > 3).then_some(())
            })
            .await;
            bed.engine().signal(Signal::KILL);
        }
    );
    for (name, pid) in names.iter().zip(&pids) {
        assert!(alive(*pid), "{name} ended with its engine");
        assert_eq!(bed.instance(name).unwrap().phase, InstancePhase::Running);
    }
    until("its absence is told", async || {
        let facts = bed.all().executor_facts();
        facts.into_iter().find_map(|fact| fact.unavailable)
    })
    .await;
    for name in &names[..3] {
        assert_eq!(bed.instance(name).unwrap().health, Health::Healthy);
    }
    let back = boot_now();
    bed.engine.as_mut().unwrap().restart().await;
    // Each instance must either run exactly once or report a failed start, and no unknown container may remain.
    until("all is settled", async || {
        let inventory = bed.all().list_slots();
        let settled = inventory.values().filter_map(|slot| slot.instance.as_ref()).all(|one| {
            matches!(
                one.phase,
                InstancePhase::Running | InstancePhase::StartFailed(_) | InstancePhase::Exited(_)
            )
        });
        let known = bed.all().executor_facts().iter().all(|fact| fact.unavailable.is_none());
        (settled && known).then_some(())
    })
    .await;
    println!("all was settled {:?} after the engine was started again", boot_now().duration_since(back));
    for (name, pid) in names.iter().zip(&pids) {
        assert_eq!(bed.running(name).await, *pid);
    }
    for start in &starts {
        let name = start.id.slot.service.to_string();
        // Repeat each start that failed, as a node does.
        let again = match bed.instance(&name).map(|one| one.phase) {
            Some(InstancePhase::Running) => continue,
            _ => {
                let mut again = start.clone();
                again.restart = 1;
                again
            }
        };
        bed.start(&again).await.unwrap();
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
async fn an_engine_that_is_stuck_keeps_a_start_waiting_only_for_a_while_and_is_named() {
    let bed = own().await;
    bed.engine().signal(Signal::STOP);
    let start = bed.plain("web", "1.5", "exec sleep 100");
    let error = bed.start(&start).await.unwrap_err().to_string();
    assert!(error.contains("docker could not prepare it: it does not answer"), "{error}");
    // The instance is known not to run, whatever the engine does next, so it may be placed elsewhere.
    assert!(bed.failed("web").await.contains("look after docker"));
    bed.engine().signal(Signal::CONT);
    let again = quorate_model::effect::StartInstance { restart: 1, ..start };
    until("it is started again", async || bed.start(&again).await.ok()).await;
    bed.running("web").await;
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
