//! Recorded views, and the keys of a rollout.

use std::sync::Arc;

use quorate_model::ids::{OperationId, Revision, Version};
use quorate_model::units::WallMs;
use quorate_tui::{CockpitRequest, Msg, PlanPreview};
use quorate_view::{HistoryStep, PastView, RolloutStage, RolloutView};

use crate::fixtures::{self, healthy};
use crate::hands::{assert_shows, submitted_lines};
use crate::keys::Keys;

#[test]
fn the_past_is_marked_stands_still_and_takes_no_act() {
    let mut cockpit = Keys::over(healthy(), 120, 35);
    cockpit.all(&["[", "v", "2", "c"]);
    assert!(
        matches!(cockpit.outs[..], [CockpitRequest::Past { step: HistoryStep::Back, .. }]),
        "{:?}",
        cockpit.outs
    );
    let past = PastView { view: Arc::new(fixtures::drain()), oldest: WallMs(0), is_newest: false };
    cockpit.take(Msg::Past(Ok(past.clone())));
    assert!(
        matches!(&cockpit.outs[1], CockpitRequest::Past { node, at, .. } if *node != past.view.me && *at == past.view.at)
    );
    let shown = cockpit.screen();
    cockpit.take(Msg::View(Arc::new(healthy())));
    cockpit.wait(5_000);
    assert_eq!(cockpit.screen(), shown);
    cockpit.all(&["u", "D", "y", ":", "type:scale web 5", "enter", "y", "esc", "c"]);
    assert_shows(&cockpit, &["PAST", "this is the past"]);
    assert!(submitted_lines(&cockpit).is_empty());
    cockpit.press("z").take(Msg::Past(Ok(past)));
    assert!(
        !cockpit.all(&["esc", "2", "c", "y"]).screen().contains("PAST")
            && submitted_lines(&cockpit).len() == 1
    );
    cockpit.press("[").take(Msg::Past(Err("nothing is recorded".to_owned())));
    assert!(!cockpit.screen().contains("PAST"));
}

#[test]
fn a_rollout_is_steered_by_the_keys_that_would_change_it() {
    let mut view = healthy();
    let rollout = RolloutView {
        operation: Some(OperationId(1)),
        stage: RolloutStage::Canary,
        previous: Some(Version(1)),
        ..Default::default()
    };
    fixtures::edit_service(&mut view, "orders-db", |service| service.rollout = Some(rollout));
    let mut cockpit = Keys::over(view, 120, 35);
    assert_shows(cockpit.press("enter"), &["rollout promote orders-db", "rollout pause", "rollout undo"]);
    assert!(!cockpit.screen().contains("rollout resume"));
    cockpit.press("esc");
    for (key, digest) in [("P", "5eed"), ("Z", ""), ("B", "")] {
        for request in cockpit.press(key).app.take_queries() {
            let CockpitRequest::PreviewCommands { id, .. } = request else { continue };
            cockpit.take(Msg::PlanPreview {
                id,
                outcome: Ok(PlanPreview {
                    revision: Revision(1),
                    lines: Vec::new(),
                    digest: "5eed".to_owned(),
                }),
            });
        }
        assert!(
            matches!(cockpit.press("y").outs.last(), Some(CockpitRequest::Submit { expected_plan, .. }) if expected_plan == digest),
            "{key}"
        );
    }
    cockpit.all(&["C", "y", "esc", ":", "type:rollout promote orders-db", "enter", "y"]);
    assert_eq!(
        submitted_lines(&cockpit),
        ["promote", "pause", "undo", "promote"].map(|action| format!("quorate rollout {action} orders-db"))
    );
}

#[test]
fn a_late_answer_about_the_past_leaves_a_newer_notice_on_the_screen() {
    let mut cockpit = Keys::over(healthy(), 120, 35);
    cockpit.all(&["2", "["]).wait(100);
    cockpit.press("c");
    let past = PastView { view: Arc::new(fixtures::drain()), oldest: WallMs(0), is_newest: false };
    cockpit.take(Msg::Past(Ok(past)));
    assert_shows(&cockpit, &["this is the past"]);
}
