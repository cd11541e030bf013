//! Tests the popups that show a decision as a table of choices, and the dialogs that change a primary.

use std::sync::Arc;

use quorate_model::ids::{OperationId, Revision};
use quorate_model::spec::Priority;
use quorate_model::units::Millis;
use quorate_state::plan_report::{
    Choice, ChoiceAction, ChoiceOutcome, Comeback, Decision, DownCause, Question, WriteLoss,
};
use quorate_tui::{CockpitRequest, Msg, PlanPreview, PreviewLine};
use quorate_view::{ClusterView, PrimaryPhase, PrimaryView, ServiceMemberView, Severity};

use crate::fixtures::{self, node_id, service_name};
use crate::hands::{assert_shows, submitted_lines};
use crate::keys::Keys;

const DB: &str = "orders-db/0";

fn choice(action: ChoiceAction, slot: &str, comeback: Comeback, loss: WriteLoss) -> Choice {
    let outcome = ChoiceOutcome {
        slot: slot.to_owned(),
        priority: Priority::Critical,
        comeback,
        loss,
        expected_loss_ms: None,
    };
    Choice { action, outcomes: vec![outcome], unlisted: 0, powered_off_in_ms: None }
}

fn restarts(node: &str, in_ms: u64) -> Comeback {
    Comeback::Restarts { node: node_id(node), in_ms: Millis(in_ms) }
}

/// Gives the view this one decision. It advises the choice before the last, which is waiting.
fn deciding(mut view: ClusterView, question: Question, choices: Vec<Choice>) -> ClusterView {
    let advised = choices[choices.len().saturating_sub(2)].action.clone();
    view.decisions = vec![Arc::new(Decision { question, choices, advised, is_inferred: false })];
    view
}

/// Returns a view in which n2 is cut off, and its database keeps writing.
pub fn cut_off() -> ClusterView {
    let node = node_id("n2");
    let up_to = |ms| WriteLoss::UpTo { ms: Millis(ms) };
    let stays = Comeback::Stays { node: node.clone() };
    let choices = vec![
        choice(ChoiceAction::BringBack { node: node.clone() }, DB, stays, WriteLoss::Nothing),
        choice(ChoiceAction::Fence { node: node.clone() }, DB, restarts("n3", 5_000), up_to(9_000)),
        choice(ChoiceAction::Wait, DB, restarts("n3", 597_000), up_to(600_000)),
    ];
    deciding(fixtures::to_be_fenced(), Question::LostNode { node }, choices)
}

/// Returns a view in which web/0 on n1 is the primary, web/1 lags and web/2 follows closely.
pub fn with_primary(phase: PrimaryPhase) -> ClusterView {
    let member = |ordinal: u32, lag| ServiceMemberView {
        instance: format!("web/{ordinal}"),
        node: Some(node_id(&format!("n{}", ordinal + 1))),
        role: if ordinal == 0 { "primary" } else { "replica" }.to_owned(),
        ready: true,
        lag,
        detail: "follows the primary".to_owned(),
        problems: Vec::new(),
    };
    let is_serving = phase == PrimaryPhase::Serving;
    let primary = PrimaryView {
        phase,
        term: 3,
        sync: 1,
        server_version: None,
        instance: is_serving.then(|| "web/0".to_owned()),
        node: is_serving.then(|| node_id("n1")),
        waiting: None,
        switching: false,
        resizing: false,
        reloading: false,
        members: vec![member(0, None), member(1, Some(4_096)), member(2, Some(0))],
    };
    let mut view = fixtures::healthy();
    fixtures::edit_service(&mut view, "web", |web| web.primary = Some(primary));
    view
}

fn after_typing(view: ClusterView, line: &str) -> Keys {
    let mut cockpit = Keys::over(view, 80, 24);
    cockpit.all(&[":", &format!("type:{line}"), "enter"]);
    cockpit
}

fn row_with(cockpit: &Keys, text: &str) -> Option<usize> {
    cockpit.screen().lines().position(|line| line.contains(text))
}

#[test]
fn the_fence_dialog_compares_fencing_with_waiting_below_the_status_lines() {
    let mut cockpit = after_typing(cut_off(), "fence n2");
    cockpit.foresees(Ok(fixtures::foresight(1_204)));
    insta::assert_snapshot!("fence_80x24", cockpit.screen());
    let screen = cockpit.screen();
    let top = row_with(&cockpit, "FENCE n2").expect("the dialog");
    let count = |text: &str| screen.lines().skip(top).take(11).filter(|line| line.contains(text)).count();
    assert_eq!(["up to 9 s", "up to 10 min", "in 9:57"].map(count), [1; 3], "{screen}");
    assert!(top >= 5, "{screen}");
    assert_eq!(row_with(&cockpit, "quorate fence n2"), None);
    cockpit.wait(2_000);
    assert_shows(&cockpit, &["in 9:55", "up to 11 s"]);
    cockpit.resize(120, 50);
    assert_shows(cockpit.press("ctrl-e"), &["EVIDENCE", "n1 fences n2", "quorate fence n2"]);
}

#[test]
fn a_fence_that_helps_nothing_says_so_and_stays_possible() {
    let wait = choice(ChoiceAction::Wait, DB, Comeback::Down { until: DownCause::Data }, WriteLoss::Nothing);
    let question = Question::MissingData { slot: DB.to_owned(), node: node_id("n2") };
    let mut cockpit = after_typing(deciding(fixtures::to_be_fenced(), question, vec![wait]), "fence n2");
    cockpit.foresees(Ok(fixtures::foresight(1_204)));
    assert_shows(&cockpit, &["brings nothing back sooner", "n2 has the only data of orders-db/0"]);
    cockpit.all(&["type:n2", "tab", "type:fire", "ctrl-x"]);
    assert_eq!(submitted_lines(&cockpit).len(), 1);
}

#[test]
fn the_keys_in_the_answer_about_a_stuck_drain_act_on_its_node_and_its_service() {
    let node = node_id("n3");
    let stays = Comeback::Stays { node: node.clone() };
    let stopped = Comeback::Down { until: DownCause::Service };
    let choices = vec![
        choice(ChoiceAction::Uncordon { node: node.clone() }, "web/2", stays.clone(), WriteLoss::Nothing),
        choice(
            ChoiceAction::StopService { service: service_name("web") },
            "web/2",
            stopped,
            WriteLoss::Nothing,
        ),
        choice(ChoiceAction::Wait, "web/2", stays, WriteLoss::Nothing),
    ];
    let view =
        deciding(fixtures::drain(), Question::StuckDrain { node, operation: OperationId(11) }, choices);
    let answer = || after_typing(view.clone(), "why 11");
    assert_eq!(submitted_lines(answer().all(&["u", "y"])), ["quorate uncordon n3"]);
    assert_eq!(submitted_lines(answer().all(&["s", "type:web", "ctrl-x"])), ["quorate stop web"]);
    assert_shows(answer().press("e"), &["EDIT web"]);
}

#[test]
fn the_list_of_data_has_clock_times_and_starts_on_the_advised_choice() {
    let node = node_id("n1");
    let stays = Comeback::Stays { node: node_id("n2") };
    let back = ChoiceAction::UseCopy { slot: DB.to_owned(), node: node.clone() };
    let choices = vec![
        choice(back, DB, restarts("n1", 3_000), WriteLoss::Unknown),
        choice(ChoiceAction::Wait, DB, stays, WriteLoss::Nothing),
    ];
    let view =
        deciding(crate::data::displaced(), Question::DisplacedData { slot: DB.to_owned(), node }, choices);
    let mut cockpit = after_typing(view, "state orders-db/0");
    assert_shows(&cockpit, &["› 2 use the copy on n1", "02:07:52Z", "02:12:52Z"]);
    cockpit.all(&["enter", "type:orders-db/0", "ctrl-x"]);
    assert_eq!(submitted_lines(&cockpit), ["quorate state orders-db/0 --use-copy n1@1.90"]);
}

#[test]
fn a_switchover_goes_to_the_member_with_the_least_lag_and_names_the_way_back() {
    let view = with_primary(PrimaryPhase::Serving);
    let mut by_key = Keys::over(view.clone(), 80, 24);
    by_key.all(&["3", "j", "E"]);
    for mut cockpit in [by_key, after_typing(view, "move web/0")] {
        assert_shows(&cockpit, &["lag 0", "lag 4096"]);
        assert_shows(cockpit.press("enter"), &["E switches back to web/0 on n1"]);
        assert_eq!(submitted_lines(cockpit.press("y")), ["quorate switchover web --to n3"]);
    }
}

#[test]
fn a_promotion_accepts_a_loss_only_if_its_table_shows_one_and_the_name_is_typed() {
    let electing = with_primary(PrimaryPhase::Electing);
    let mut cockpit = after_typing(electing.clone(), "switchover web");
    assert_eq!(submitted_lines(cockpit.all(&["enter", "y"])), ["quorate switchover web --to n3"]);
    let forced = ChoiceAction::ForcePrimary { slot: "web/1".to_owned() };
    let choices = vec![
        choice(forced, "web/0", restarts("n2", 1_000), WriteLoss::Unknown),
        choice(ChoiceAction::Wait, "web/0", Comeback::Down { until: DownCause::Other }, WriteLoss::Nothing),
    ];
    let view = deciding(electing, Question::Election { service: service_name("web") }, choices);
    let mut cockpit = after_typing(view, "switchover web");
    assert!(submitted_lines(cockpit.all(&["enter", "y", "ctrl-x", "backspace"])).is_empty());
    cockpit.all(&["type:web", "ctrl-x"]);
    assert_eq!(submitted_lines(&cockpit), ["quorate switchover web --to n2 --accept-loss"]);
}

#[test]
fn a_dialog_warns_only_of_a_change_to_its_own_subject() {
    let mut cockpit = after_typing(fixtures::healthy(), "drain n2");
    for (subject, is_warned) in [("node n3", false), ("node n2", true)] {
        let mut view = fixtures::healthy();
        view.events.push(fixtures::event(900, Severity::Notice, subject, "was cordoned", None));
        cockpit.take(Msg::View(Arc::new(view)));
        assert_eq!(row_with(&cockpit, "may be refused").is_some(), is_warned, "{}", cockpit.screen());
    }
}

#[test]
fn a_confirmation_that_did_not_count_is_asked_for_until_it_is_given() {
    let mut cockpit = after_typing(fixtures::healthy(), "drain n2");
    let asked = cockpit.app.take_queries();
    let Some(&CockpitRequest::PreviewCommands { id, .. }) = asked.first() else { panic!("{asked:?}") };
    let lines = vec![PreviewLine { level: Severity::Warning, text: "web/1 waits".to_owned() }];
    let plan = PlanPreview { revision: Revision(812), lines, digest: String::new() };
    cockpit.press("y").take(Msg::PlanPreview { id, outcome: Ok(plan) });
    cockpit.wait(60_000);
    assert_shows(&cockpit, &["press y again"]);
}
