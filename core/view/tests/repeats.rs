//! Trouble that repeats, and the suspects that `why` names.

use quorate_model::access::{Role, TokenPurpose};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{ExecutorFact, RunEnd, Unavailable};
use quorate_model::spec::ExecutorKind;
use quorate_state::TokenRecord;
use quorate_state::command::RunVerdict;

use super::problems::{fill_disk, list_kinds, look_later};
use super::*;
use crate::{ProblemKind, ViewBuilder, find_problems};

/// `web/0` runs again, after it has ended at each of these seconds. As the planner does, this records one end a minute.
fn end_runs(kind: ExitKind, seconds: &[u64]) -> Scene {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    scene.state.level = FeatureLevel::V0_2;
    scene.deploy("web", "");
    let token = scene.runs("web/0", "n2", InstancePhase::Running, Health::Healthy);
    let reason = ExitReason { kind, code: None, signal: None };
    for (run, second) in (0..).zip(seconds) {
        let at = AT + Millis(second * 1_000);
        scene.at = at;
        edit_report(&mut scene, "web/0", |report| {
            report.restarts = run + 1;
            report.started_at = at;
            report.last_exit = Some(reason.clone());
        });
        if scene.state.runs.get(&slot("web/0")).is_none_or(|runs| runs.at + Millis(60_000) <= at) {
            let end = RunEnd::Exited(reason.clone());
            let verdict = RunVerdict::Restarts;
            let command = Command::RecordRunEnd {
                slot: slot("web/0"),
                token,
                run,
                end,
                at,
                failures: 1,
                verdict,
                output: Vec::new(),
            };
            let next = Revision(scene.state.revision.0 + 1);
            scene
                .state
                .apply(next, &[Proposal::new(Actor::Planner, at, command)])
                .answers
                .remove(0)
                .result
                .unwrap();
        }
    }
    scene
}

fn edit_report(scene: &mut Scene, name: &str, edit: impl FnOnce(&mut InstanceReport)) {
    edit(
        scene.observed.nodes[&id("n2")].report.slots.get_mut(&slot(name)).unwrap().instance.as_mut().unwrap(),
    );
}

#[test]
fn failures_are_a_problem_between_them_until_three_have_failed_to_come() {
    let count_after = |kind, seconds: &[u64], calm_seconds: u64| {
        let mut scene = end_runs(kind, seconds);
        let mut builder = ViewBuilder::default();
        builder.next_view(&scene.input(None));
        scene.at = scene.at + Millis(calm_seconds * 1_000);
        find_problems(&builder.next_view(&scene.input(None))).first().map(|problem| problem.count.unwrap())
    };
    assert_eq!(count_after(ExitKind::OutOfMemory, &[40, 80], 20), None);
    assert_eq!(count_after(ExitKind::OutOfMemory, &[40, 80, 120, 160], 119), Some(4));
    assert_eq!(count_after(ExitKind::OutOfMemory, &[40, 80, 120, 160], 120), None);
    assert_eq!(count_after(ExitKind::Failed, &[0, 1_800, 3_600], 1_799), Some(3));
    assert_eq!(count_after(ExitKind::Failed, &[0, 1, 3, 7], 10), None, "it has only waited for its database");
    assert_eq!(count_after(ExitKind::Failed, &[0, 9_000, 9_040], 1), None);
    assert_eq!(count_after(ExitKind::Completed, &[40, 80, 120], 1), None);
}

#[test]
fn a_problem_that_keeps_coming_back_outlasts_its_third_attack_by_a_minute() {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    let mut view = scene.view(None);
    for between in [vec![], vec![], vec![ProblemKind::Recurring]] {
        fill_disk(&mut scene);
        look_later(&mut scene, &mut view, 95);
        scene.observed.disks.clear();
        look_later(&mut scene, &mut view, 5);
        assert_eq!(list_kinds(&view), between);
    }
    let problem = find_problems(&view).remove(0);
    assert_eq!(
        (&*problem.key, problem.count, view.verdict.level),
        ("node/n2/disk", Some(3), Severity::Warning)
    );
    assert!(view.problem_log.ended[0].problem.remedy.is_some());
    assert_eq!(problem.remedy, None, "the remedy has ended with the attack");
    assert_eq!(explain_subject(&view, "n2").unwrap().because[0], problem.describe());
    look_later(&mut scene, &mut view, 60);
    assert_eq!(list_kinds(&view), []);
}

#[test]
fn only_a_problem_that_came_ten_times_in_an_hour_has_no_break() {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    let mut view = scene.view(None);
    let lasting = (1..20).find(|_| {
        fill_disk(&mut scene);
        look_later(&mut scene, &mut view, 1);
        scene.observed.disks.clear();
        look_later(&mut scene, &mut view, 5);
        look_later(&mut scene, &mut view, 200);
        list_kinds(&view) == [ProblemKind::Recurring]
    });
    assert_eq!(lasting, Some(10));
}

#[test]
fn an_engine_may_answer_late_a_few_times_but_not_stay_away() {
    let count_until_problem = |seconds: u64| {
        let mut scene = Scene::new(&["n1", "n2", "n3"]);
        let mut view = scene.view(None);
        let silence = Unavailable { why: "it does not answer".to_owned(), remedy: "start it".to_owned() };
        (1..20).find(|_| {
            for (unavailable, after) in [(Some(silence.clone()), 200), (None, seconds)] {
                let fact = ExecutorFact { unavailable, ..ExecutorFact::new(ExecutorKind::Docker, "26") };
                scene.observed.nodes[&id("n2")].report.executors = vec![fact];
                look_later(&mut scene, &mut view, after);
            }
            list_kinds(&view) == [ProblemKind::Recurring]
        })
    };
    assert_eq!([5, 15].map(count_until_problem), [Some(10), Some(3)]);
}

#[test]
fn wording_a_busy_node_names_its_three_largest_users_first() {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    for (name, cpu) in [("a", 10), ("b", 1_700), ("c", 50), ("d", 200)] {
        scene.deploy(name, "");
        scene.runs(&format!("{name}/0"), "n2", InstancePhase::Running, Health::Healthy);
        edit_report(&mut scene, &format!("{name}/0"), |report| report.usage.cpu = CpuMillis(cpu));
    }
    let usage = &mut scene.observed.nodes[&id("n2")].report.usage;
    usage.cpu_total = CpuMillis(2_000);
    usage.cpu_used = CpuMillis(1_990);
    assert_eq!(
        explain_subject(&scene.view(None), "n2").unwrap().because[0],
        "1.99 of its 2.00 cores are busy; of its instances, these use most: b/0 (1.70), d/0 (0.20) and c/0 (0.05)"
    );
}

#[test]
fn only_a_token_that_was_made_to_last_warns_before_it_expires() {
    let warns = |life_hours: u64, age_hours: u64| {
        let mut scene = Scene::new(&["n1"]);
        let token = TokenRecord {
            digest: [0; 32],
            purpose: TokenPurpose::Calls(Role::Viewer),
            created_at: AT,
            created_by: String::new(),
            ends_at: Some(AT + Millis(life_hours * 3_600_000)),
            joined: Vec::new(),
        };
        scene.state.tokens.insert("ci".parse().unwrap(), token);
        scene.at = AT + Millis(age_hours * 3_600_000);
        list_kinds(&scene.view(None)) == [ProblemKind::ExpiringToken]
    };
    assert_eq!(
        [warns(720, 600), warns(720, 700), warns(720, 721), warns(24, 23)],
        [false, true, false, false]
    );
}

#[test]
fn wording_a_full_disk_names_its_largest_folders() {
    let mut scene = data::recording_cluster();
    for (name, node, mib) in [("db", "n2", 40), ("files", "n2", 803), ("other", "n3", 900)] {
        scene.deploy(name, data::STATEFUL);
        let generation = scene.runs_with_data(&format!("{name}/0"), node);
        scene.has_folder(&format!("{name}/0"), node, generation, mib, 1);
    }
    fill_disk(&mut scene);
    let why = explain_subject(&scene.view(None), "n2").unwrap();
    assert!(why.because[1].starts_with("the largest state folders there: files/0 (803"), "{why:?}");
}
