//! Tests the steps that lead through a demo.

use std::sync::Arc;

use quorate_tui::{CockpitRequest, CockpitSettings, DemoAction, Msg};
use quorate_view::{ClusterView, NodeState};

use crate::fixtures::{self, healthy, node_id};
use crate::hands::assert_shows;
use crate::keys::Keys;

fn open_own_demo() -> Keys {
    let mut cockpit =
        Keys::new(80, 24, CockpitSettings { leaving_ends_all: true, ..CockpitSettings::default() });
    cockpit.take(Msg::View(Arc::new(healthy())));
    cockpit
}

/// Returns a view in which orders-db has moved from n2 to n3.
fn failed_over(state_of_n2: NodeState) -> ClusterView {
    let mut view = healthy();
    fixtures::edit_node(&mut view, "n2", |node| node.state = state_of_n2);
    fixtures::edit_service(&mut view, "orders-db", |service| service.nodes = vec![node_id("n3")]);
    view
}

fn take_demo_actions(cockpit: &mut Keys) -> Vec<(DemoAction, String)> {
    let actions = cockpit.outs.drain(..).filter_map(|request| match request {
        CockpitRequest::ControlDemoNode { action, node, .. } => Some((action, node.to_string())),
        _ => None,
    });
    actions.collect()
}

#[test]
fn the_steps_follow_the_state_and_their_keys_act_on_the_named_node() {
    let mut cockpit = open_own_demo();
    assert_shows(&cockpit, &["1/4 Press K c to cut off n2, which runs orders-db"]);
    assert_eq!(take_demo_actions(cockpit.all(&["K", "c", "y"])), [(DemoAction::Cut, "n2".to_owned())]);

    cockpit.take(Msg::View(Arc::new(fixtures::lost())));
    assert_shows(&cockpit, &["2/4 Watch orders-db fail over"]);

    cockpit.take(Msg::View(Arc::new(failed_over(NodeState::Fenced))));
    assert_shows(&cockpit, &["3/4 Press K r to bring n2 back"]);
    assert_eq!(take_demo_actions(cockpit.all(&["K", "r", "y"])), [(DemoAction::Revive, "n2".to_owned())]);

    cockpit.take(Msg::View(Arc::new(failed_over(NodeState::Alive))));
    assert_shows(&cockpit, &["4/4 Press i to read what happened"]);
    cockpit.all(&["i", "esc"]);
    assert!(!cockpit.screen().contains("4/4 Press"), "{}", cockpit.screen());
}

#[test]
fn a_node_that_is_lost_outside_the_tour_gets_its_own_hint() {
    let mut cockpit = open_own_demo();
    let mut view = healthy();
    fixtures::edit_node(&mut view, "n3", |node| node.state = NodeState::Fenced);
    cockpit.take(Msg::View(Arc::new(view)));
    assert_shows(&cockpit, &["Press K r to bring n3 back"]);
    cockpit.take(Msg::View(Arc::new(healthy())));
    assert_shows(&cockpit, &["1/4 Press"]);
}

#[test]
fn there_are_no_steps_in_an_attached_cockpit_or_beside_a_scenario() {
    assert!(!Keys::over(healthy(), 80, 24).screen().contains("1/4 Press"));
    let mut cockpit = open_own_demo();
    cockpit.take(Msg::Banner("scenario split-brain, step 0/4".to_owned()));
    assert!(!cockpit.screen().contains("1/4 Press"));
}
