//! Tests what `--wait` concludes from a sequence of views.

use quorate_model::ids::Token;
use quorate_model::observation::{ExitKind, ExitReason, Health, InstancePhase};
use quorate_state::command::{Command, OperationStep};

use super::{NOW, Scene, id, slot};
use crate::{FollowedRun, ServiceFollower, ServiceProgress};

fn exited(kind: ExitKind, code: Option<i32>) -> ExitReason {
    ExitReason { kind, code, signal: None }
}

impl Scene {
    /// Makes n1 report an instance with this number of restarts, and with `last` as the exit of its previous run.
    fn restarted(
        &mut self,
        at: &str,
        token: Token,
        phase: InstancePhase,
        restarts: u32,
        last: Option<ExitReason>,
    ) {
        self.report(at, "n1", token, phase, Health::Unchecked);
        let mut heard = self.observed.nodes.get(&id("n1")).unwrap().clone();
        let known = heard.report.slots.get_mut(&slot(at)).unwrap().instance.as_mut().unwrap();
        (known.restarts, known.last_exit) = (restarts, last);
        heard.received_at = NOW;
        self.observed.nodes.insert(id("n1"), heard);
    }

    fn follow(&self, follower: &mut ServiceFollower) -> (Vec<FollowedRun>, ServiceProgress) {
        follower.follow(&self.view(None))
    }
}

fn after_deploy(s: &Scene) -> ServiceFollower {
    ServiceFollower::new(vec!["web".to_owned()], s.state.revision)
}

fn reason(progress: &ServiceProgress) -> String {
    match progress {
        ServiceProgress::Failed { because, remedy } => format!("{because}; {remedy}"),
        other => panic!("no failure but {other:?}"),
    }
}

#[test]
fn an_instance_that_ends_three_times_in_a_row_cannot_live_and_every_end_is_told_once() {
    let mut s = Scene::new(&["n1"]);
    s.deploy("web", "");
    let mut follower = after_deploy(&s);
    assert!(matches!(s.follow(&mut follower), (runs, ServiceProgress::Doing(_)) if runs.is_empty()));
    let token = s.grant("web/0", "n1", None);
    let end = exited(ExitKind::Failed, Some(3));
    s.restarted("web/0", token, InstancePhase::Exited(end.clone()), 0, None);
    let (runs, progress) = s.follow(&mut follower);
    assert_eq!(runs.len(), 1);
    assert_eq!(runs[0].sentence, "web/0 on n1 ended with code 3; it is tried again");
    assert!(runs[0].is_first && matches!(progress, ServiceProgress::Doing(_)), "{progress:?}");
    assert!(s.follow(&mut follower).0.is_empty(), "told once");
    // The next exit happened between two views.
    s.restarted("web/0", token, InstancePhase::Starting, 2, Some(end.clone()));
    let (runs, progress) = s.follow(&mut follower);
    assert!(!runs[0].is_first && matches!(progress, ServiceProgress::Doing(_)), "{progress:?}");
    s.restarted("web/0", token, InstancePhase::Exited(end), 2, None);
    let said = reason(&s.follow(&mut follower).1);
    assert!(said.contains("web/0 on n1 ended with code 3, 3 times in a row"), "{said}");
}

#[test]
fn a_start_that_fails_again_and_again_is_given_up_and_a_kill_by_the_health_check_at_once() {
    let mut s = Scene::new(&["n1"]);
    s.deploy("web", "");
    let mut follower = after_deploy(&s);
    let token = s.grant("web/0", "n1", None);
    s.restarted("web/0", token, InstancePhase::StartFailed("no such program".to_owned()), 2, None);
    let said = reason(&s.follow(&mut follower).1);
    assert!(said.contains("no such program") && said.contains("quorate logs web/0"), "{said}");
    let mut s = Scene::new(&["n1"]);
    s.deploy("web", "");
    let mut follower = after_deploy(&s);
    let token = s.grant("web/0", "n1", None);
    s.restarted("web/0", token, InstancePhase::Running, 1, Some(exited(ExitKind::Unhealthy, None)));
    // The instance is running again, but that does not show yet that it has recovered.
    let said = reason(&s.follow(&mut follower).1);
    assert!(said.contains("killed as its health check failed"), "{said}");
}

#[test]
fn restarts_of_long_ago_and_ends_that_the_host_brought_about_are_no_failures() {
    let mut s = Scene::new(&["n1"]);
    s.deploy("web", "");
    let token = s.grant("web/0", "n1", None);
    s.restarted("web/0", token, InstancePhase::Running, 7, Some(exited(ExitKind::Failed, Some(1))));
    let mut follower = after_deploy(&s);
    let (runs, progress) = s.follow(&mut follower);
    assert_eq!((runs, progress), (Vec::new(), ServiceProgress::Done("web healthy".to_owned())));
    s.restarted("web/0", token, InstancePhase::Running, 8, Some(exited(ExitKind::LeaseExpired, None)));
    assert!(s.follow(&mut follower).0.is_empty());
}

#[test]
fn work_that_ends_well_is_done_and_work_that_fails_for_good_is_not() {
    for (code, kind) in [(0, ExitKind::Completed), (4, ExitKind::Failed)] {
        let mut s = Scene::new(&["n1"]);
        s.deploy("web", "restart: {policy: never}");
        let mut follower = after_deploy(&s);
        let token = s.grant("web/0", "n1", None);
        s.restarted("web/0", token, InstancePhase::Exited(exited(kind, Some(code))), 0, None);
        let (_, progress) = s.follow(&mut follower);
        if code == 0 {
            assert_eq!(progress, ServiceProgress::Done("web finished".to_owned()));
        } else {
            assert!(reason(&progress).contains("its restart policy does not restart it"), "{progress:?}");
        }
    }
}

#[test]
fn what_is_scaled_down_is_done_when_the_last_one_has_ended_and_what_is_stopped_says_how_it_starts() {
    let mut s = Scene::new(&["n1", "n2"]);
    s.deploy("web", "replicas: 2");
    s.runs("web/0", "n1", InstancePhase::Running, Health::Healthy);
    let token = s.runs("web/1", "n2", InstancePhase::Running, Health::Healthy);
    let service = "web".parse().unwrap();
    s.ok(Command::Scale { service, replicas: 1 });
    let mut follower = after_deploy(&s);
    let (_, progress) = s.follow(&mut follower);
    assert_eq!(progress, ServiceProgress::Doing("web: 1 instance still to end".to_owned()));
    let because = "it is not wanted".to_owned();
    s.ok(Command::StopClaim { slot: slot("web/1"), token, because, operation: None });
    assert!(matches!(s.follow(&mut follower).1, ServiceProgress::Doing(_)), "it is stopping");
    s.report("web/1", "n2", token, InstancePhase::Exited(exited(ExitKind::Stopped, None)), Health::Unchecked);
    assert_eq!(s.follow(&mut follower).1, ServiceProgress::Done("web healthy".to_owned()));
    s.ok(Command::StopService { service: "web".parse().unwrap() });
    let said = reason(&s.follow(&mut follower).1);
    assert!(said.contains("web is stopped") && said.contains("quorate start web"), "{said}");
}

#[test]
fn a_rollout_that_failed_is_told_by_every_later_wait_until_there_is_a_newer_version() {
    let mut s = Scene::new(&["n1"]);
    s.deploy("web", "");
    s.runs("web/0", "n1", InstancePhase::Running, Health::Healthy);
    s.deploy("web", "priority: high");
    let operation = *s.state.operations.iter().next().unwrap().0;
    let step = OperationStep::Fail { because: "web/0 does not live".to_owned() };
    s.ok(Command::Advance { operation, from_step: 0, step });
    let said = reason(&s.follow(&mut after_deploy(&s)).1);
    assert!(said.contains("web/0 does not live") && said.contains("quorate why web"), "{said}");
}

#[test]
fn wording_of_the_stage_of_many_services_names_the_one_that_is_starting() {
    let mut s = Scene::new(&["n1"]);
    let names: Vec<String> = (0..20).map(|number| format!("s{number}")).collect();
    for name in &names {
        s.deploy(name, "");
    }
    let mut follower = ServiceFollower::new(names, s.state.revision);
    s.runs("s0/0", "n1", InstancePhase::Running, Health::Healthy);
    s.runs("s7/0", "n1", InstancePhase::Running, Health::Starting);
    s.follow(&mut follower);
    let stage = follower.stage().unwrap();
    assert_eq!(stage.line, "1 of 20 services ready; s7/0 runs on n1, and is not healthy yet");
    assert!(stage.reason.starts_with("s7: ") && !stage.reason.contains("s8"), "{}", stage.reason);
}

#[test]
fn the_first_crash_already_has_the_advice_of_a_series() {
    let mut s = Scene::new(&["n1"]);
    s.deploy("web", "");
    s.runs("web/0", "n1", InstancePhase::Exited(exited(ExitKind::Failed, Some(3))), Health::Unchecked);
    let view = s.view(None);
    let crash = crate::trouble::notifying::findings::describe_crash(view.instances.values().next().unwrap());
    assert_eq!(crash.unwrap().remedy, "read its output: quorate logs web/0");
}
