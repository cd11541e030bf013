//! Tests `before_start` and `after_stop` hooks with the real guard.

use quorate_model::effect::{Isolation, StartInstance};
use quorate_model::observation::{ExitKind, InstancePhase};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::rig::{Rig, alive, service, slot, stop, until, until_so};

/// Returns a command that appends a word to the instance's file `steps`, and then runs `rest`.
fn step(word: &str, rest: &str) -> Value {
    json!(["sh", "-c", format!("printf '{word} ' >> steps; {rest}")])
}

fn hooked(name: &str, before: Value, rest: &str, after: Value) -> StartInstance {
    let hooks = json!({"before_start": before, "after_stop": after});
    service(name, "1.5", &["sh", "-c", &format!("printf 'main ' >> steps; {rest}")], hooks, json!({}))
}

fn read_steps(rig: &Rig, name: &str) -> String {
    std::fs::read_to_string(rig.layout.instance_dir(&slot(name)).join("steps")).unwrap_or_default()
}

async fn await_steps(rig: &Rig, name: &str, steps: &str) {
    until_so(steps, || read_steps(rig, name) == steps).await;
}

#[tokio::test]
async fn hooks_run_in_order_at_every_restart_and_leave_the_exit_code_alone() {
    let rig = Rig::new().await;
    let after = json!([step("c", "exit 9"), ["/no/program"], step("d", "")]);
    let start = hooked("web", json!([step("a", "sleep 600 &"), step("b", "")]), "exit 3", after);
    for restart in 0..2 {
        rig.start(&StartInstance { restart, ..start.clone() }).await.unwrap();
        assert_eq!(rig.exited("web").await.code, Some(3));
    }
    assert_eq!(read_steps(&rig, "web"), "a b main c d ".repeat(2));
}

#[tokio::test]
async fn a_failed_preparation_is_a_failed_start_and_is_cleaned_up() {
    let rig = Rig::new().await;
    for (name, hook, words) in [
        ("fails", json!(["false"]), "before_start[1]: false ended with code 1"),
        ("hangs", json!({"command": ["sleep", "600"], "timeout": "200ms"}), "did not end within 200ms"),
        ("missing", json!(["/no/program"]), "before_start[1]: "),
    ] {
        rig.start(&hooked(name, json!([step("a", ""), hook]), "", json!([step("c", "")]))).await.unwrap();
        rig.emptied(name).await;
        let phase = rig.instance(name).await.unwrap().phase;
        assert!(matches!(&phase, InstancePhase::StartFailed(why) if why.contains(words)), "{phase:?}");
        assert_eq!(read_steps(&rig, name), "a c ");
    }
}

#[tokio::test]
async fn a_stop_waits_for_the_cleanup_also_under_the_next_guard() {
    let rig = Rig::new().await;
    let after =
        json!([step("c", "until [ -e go ]; do sleep 0.05; done; printf 'd ' >> steps"), step("e", "")]);
    rig.start(&hooked("web", json!([]), "sleep 600", after)).await.unwrap();
    await_steps(&rig, "web", "main ").await;
    rig.stop(stop("web", "1.6", 0)).await;
    await_steps(&rig, "web", "main c ").await;
    rig.signal_guard(Signal::KILL);
    rig.stop(stop("web", "1.6", 0)).await;
    let report = rig.instance("web").await.unwrap();
    assert_eq!(
        (&report.phase, report.last_probe()),
        (&InstancePhase::Stopping, "it is running after_stop[0], for at most 1m")
    );
    std::fs::write(rig.layout.instance_dir(&slot("web")).join("go"), "").unwrap();
    rig.emptied("web").await;
    assert_eq!(read_steps(&rig, "web"), "main c d e ");
}

#[tokio::test]
async fn the_end_of_the_lease_kills_any_step_and_none_follows() {
    let rig = Rig::new().await;
    let cases = [("before", "a "), ("main", "a main "), ("after", "a main c ")];
    let mut pids = Vec::new();
    for (name, steps) in cases {
        let rest = |own| if own == name { "sleep 600" } else { "" };
        let start = hooked(
            name,
            json!([step("a", rest("before"))]),
            rest("main"),
            json!([step("c", rest("after")), step("d", "")]),
        );
        rig.start(&StartInstance { isolation: Isolation::Kill, ..start }).await.unwrap();
        await_steps(&rig, name, steps).await;
        pids.push(until("its process is known", async || rig.instance(name).await?.pid).await);
    }
    assert_eq!(rig.instance("before").await.unwrap().phase, InstancePhase::Starting);
    rig.renew_for(100).await;
    for (name, steps) in cases {
        let kind = if name == "after" { ExitKind::Completed } else { ExitKind::LeaseExpired };
        assert_eq!((rig.exited(name).await.kind, read_steps(&rig, name).as_str()), (kind, steps));
    }
    assert!(!pids.into_iter().any(alive));
}
