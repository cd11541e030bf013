//! Tests how decisions age between two computations, and how they reach a client.

use quorate_model::spec::Priority;

use super::*;
use crate::delta::{ViewAssembler, diff_views};
use crate::{
    Choice, ChoiceAction, ChoiceOutcome, Comeback, Decision, DecisionMemo, DecisionSource, JsonAnswer,
    Question, WriteLoss,
};

fn restart_choice(action: ChoiceAction, in_ms: u64, loss_ms: u64, off_in_ms: Option<u64>) -> Choice {
    let outcome = ChoiceOutcome {
        slot: "db/0".to_owned(),
        priority: Priority::High,
        comeback: Comeback::Restarts { node: id("n3"), in_ms: Millis(in_ms) },
        loss: WriteLoss::UpTo { ms: Millis(loss_ms) },
        expected_loss_ms: None,
    };
    Choice { action, outcomes: vec![outcome], unlisted: 0, powered_off_in_ms: off_in_ms.map(Millis) }
}

/// The decision about a lost node that runs db/0, as it is after `age_ms`.
pub(super) fn lost_node_decision(node: &str, age_ms: u64) -> Decision {
    let fence = ChoiceAction::Fence { node: id(node) };
    Decision {
        question: Question::LostNode { node: id(node) },
        choices: vec![
            restart_choice(fence.clone(), 5_000, 9_000 + age_ms, Some(0)),
            restart_choice(ChoiceAction::Wait, 600_000 - age_ms, 604_000, Some(595_000 - age_ms)),
        ],
        advised: fence,
        is_inferred: false,
    }
}

fn source_of(scene: &Scene) -> DecisionSource {
    DecisionSource::new(&scene.state, &scene.observed, &scene.verdicts, false)
}

fn lose_n2() -> (Scene, DecisionMemo) {
    let mut scene = three_with_services();
    scene.silent("n2", 6_000);
    scene.lose("n2");
    let state = Arc::new(scene.state.clone());
    let memo = DecisionMemo::new(source_of(&scene), NOW, state, vec![lost_node_decision("n2", 0)]);
    (scene, memo)
}

#[test]
fn waiting_counts_down_while_the_loss_of_fencing_grows() {
    let (scene, memo) = lose_n2();
    let list_after = |ms| memo.list_current(&scene.state, &source_of(&scene), NOW + Millis(ms));
    assert_eq!(list_after(700), [lost_node_decision("n2", 700)]);
    assert_eq!(list_after(60_000), []);
}

#[test]
fn a_decision_outlives_other_changes_but_not_one_of_its_own_node_or_target() {
    let count_shown =
        |scene: &Scene, memo: &DecisionMemo| memo.list_current(&scene.state, &source_of(scene), NOW).len();
    let (mut scene, memo) = lose_n2();
    scene.deploy("other", "");
    assert_eq!(count_shown(&scene, &memo), 1);
    assert!(!memo.has_outdated(&scene.state, &source_of(&scene)));
    scene.ok(Command::AttestDead { node: id("n2"), reason: "unplugged".to_owned() });
    assert_eq!(count_shown(&scene, &memo), 0);
    assert!(memo.has_outdated(&scene.state, &source_of(&scene)));

    let (mut scene, memo) = lose_n2();
    scene.verdicts.nodes.insert(id("n3"), NodeVerdict::Suspect { because: Vec::new(), lost_in: Millis(900) });
    assert_eq!(count_shown(&scene, &memo), 0);
}

#[test]
fn age_alone_makes_decisions_due_only_while_something_is_wrong() {
    let later = NOW + Millis(1_000);
    let (scene, memo) = lose_n2();
    assert!(!memo.is_due(&source_of(&scene), NOW + Millis(999), Millis(1_000)));
    assert!(memo.is_due(&source_of(&scene), later, Millis(1_000)));

    let mut calm = three_with_services();
    let memo = DecisionMemo::new(source_of(&calm), NOW, Arc::new(calm.state.clone()), Vec::new());
    assert!(!memo.is_due(&source_of(&calm), later, Millis(1_000)));
    calm.deploy("other", "");
    assert!(memo.is_due(&source_of(&calm), NOW, Millis(1_000)));
}

#[test]
fn a_watcher_is_sent_decisions_only_when_they_change() {
    let (mut scene, _) = lose_n2();
    scene.decisions = vec![lost_node_decision("n2", 0)];
    let first = scene.view(None);
    scene.at = AT + Millis(100);
    let second = scene.view(Some(&first));
    scene.decisions.clear();
    let third = scene.view(Some(&second));

    let mut assembler = ViewAssembler::default();
    for (old, new, is_sent) in
        [(None, &first, true), (Some(&first), &second, false), (Some(&second), &third, true)]
    {
        let items = diff_views(old, new, false);
        assert_eq!(items.keys().any(|(kind, _)| kind == "decisions"), is_sent);
        items.iter().for_each(|(key, json)| assembler.apply_item(key, json).unwrap());
        assert_eq!(assembler.to_view().unwrap().decisions, new.decisions);
    }
}

#[test]
fn a_decision_with_a_choice_of_a_later_release_is_dropped_whole() {
    let (mut scene, _) = lose_n2();
    scene.decisions = vec![lost_node_decision("n2", 0), lost_node_decision("n3", 0)];
    let view = scene.view(None);
    let mut json = serde_json::to_value(&view).unwrap();
    json["decisions"][0]["choices"][0]["action"]["kind"] = "novel".into();
    let (read, _) = ClusterView::from_json(json.to_string().as_bytes()).unwrap();
    assert_eq!(read.decisions, view.decisions[1..]);

    json.as_object_mut().unwrap().remove("decisions");
    assert!(ClusterView::from_json(json.to_string().as_bytes()).unwrap().0.decisions.is_empty());
}
