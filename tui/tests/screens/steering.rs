//! Tests the keys: which commands the cockpit sends, after which questions, and which input never confirms a command.

use quorate_model::ids::Revision;
use quorate_state::command::Command;
use quorate_tui::{CockpitRequest, CockpitSettings, DemoAction, Msg, PlanPreview, PreviewLine, SimAction};
use quorate_view::{ClusterKind, Severity};

use crate::fixtures;
use crate::keys::Keys;

fn commands(cockpit: &Keys) -> Vec<&Command> {
    cockpit.outs.iter().filter_map(submitted).collect()
}

fn submitted(out: &CockpitRequest) -> Option<&Command> {
    match out {
        CockpitRequest::Submit { command, .. } => Some(command),
        _ => None,
    }
}

#[test]
fn a_drain_asks_and_only_y_confirms_it_bound_to_the_revision_on_screen() {
    let mut cockpit = Keys::over(fixtures::healthy(), 120, 40);
    cockpit.all(&["2", "j", "D"]);
    assert!(cockpit.screen().contains("DRAIN n2"));
    assert!(cockpit.all(&["enter", "D"]).screen().contains("DRAIN n2"));
    for key in ["space", "j", "x"] {
        assert!(!cockpit.press(key).screen().contains("DRAIN n2"));
        cockpit.all(&["down", "up", "D"]);
    }
    assert!(cockpit.outs.is_empty(), "{:?}", cockpit.outs);
    cockpit.press("y");
    match &cockpit.outs[..] {
        [CockpitRequest::Submit { command, expected_revision: expected, .. }] => {
            let Command::Drain { node, .. } = &**command else { panic!("{command:?}") };
            assert_eq!((node.as_str(), *expected), ("n2", Some(Revision(812))));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_delete_says_how_long_the_data_stay() {
    let mut view = fixtures::healthy();
    view.nodes = std::mem::take(&mut view.nodes)
        .into_iter()
        .map(|(name, mut node)| {
            std::sync::Arc::make_mut(&mut node).keeps_deleted_ms = Some(7 * 86_400_000);
            (name, node)
        })
        .collect();
    let mut cockpit = Keys::over(view, 160, 50);
    cockpit.all(&["3", "X"]);
    assert!(cockpit.screen().contains("for 7 days"), "{}", cockpit.screen());
}

#[test]
fn esc_cancels_and_says_that_nothing_was_done() {
    let mut cockpit = Keys::over(fixtures::healthy(), 80, 24);
    cockpit.all(&["2", "D", "esc"]);
    assert!(cockpit.outs.is_empty() && cockpit.screen().contains("nothing was done"));
}

#[test]
fn fencing_needs_the_planners_word_the_name_a_reason_and_a_second_key_in_time() {
    let mut cockpit = Keys::over(fixtures::to_be_fenced(), 120, 40);
    cockpit.all(&["2", "F", "type:n2", "tab", "type:it burns", "ctrl-x"]);
    assert!(cockpit.screen().contains("the preview is not ready yet"), "{}", cockpit.screen());
    cockpit.foresees(Ok(fixtures::foresight(1_200)));
    cockpit.all(&["backtab", "backspace", "ctrl-x"]);
    assert!(cockpit.screen().contains("type n2 first"), "{}", cockpit.screen());
    cockpit.all(&["type:2", "tab", "enter", "y"]);
    assert!(cockpit.outs.is_empty(), "{:?}", cockpit.outs);
    cockpit.wait(16_000);
    cockpit.foresees(Ok(fixtures::foresight(1_204)));
    cockpit.press("ctrl-x");
    assert!(commands(&cockpit).is_empty() && cockpit.screen().contains("too late"), "{}", cockpit.screen());
    cockpit.all(&["type:n2", "ctrl-x"]);
    match &cockpit.outs[..] {
        [CockpitRequest::Submit { command, expected_revision: expected, .. }] => {
            let Command::Fence { node, reason } = &**command else { panic!("{command:?}") };
            assert_eq!((node.as_str(), reason.as_str()), ("n2", "it burnsy"));
            assert_eq!(*expected, Some(Revision(1_204)), "what was shown is what runs");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn what_is_armed_is_what_was_shown_and_an_answer_that_comes_later_is_let_go() {
    let mut cockpit = Keys::over(fixtures::to_be_fenced(), 120, 40);
    cockpit.all(&["2", "F"]).foresees(Ok(fixtures::foresight(1_204)));
    let mut newer = fixtures::to_be_fenced();
    newer.revision = Revision(1_300);
    cockpit.wait(2_000);
    cockpit.take(Msg::View(std::sync::Arc::new(newer)));
    assert!(
        matches!(cockpit.outs[..], [CockpitRequest::ForecastFence { .. }]),
        "asked anew: {:?}",
        cockpit.outs
    );
    cockpit.all(&["type:n2", "tab", "type:it burns"]).foresees(Ok(fixtures::foresight(1_300)));
    cockpit.wait(2_000);
    assert!(cockpit.outs.is_empty(), "nothing is asked while it is armed: {:?}", cockpit.outs);
    cockpit.press("ctrl-x");
    assert!(
        matches!(cockpit.outs[..], [CockpitRequest::Submit { expected_revision: Some(Revision(1_204)), .. }]),
        "{:?}",
        cockpit.outs
    );
}

#[test]
fn nothing_is_fenced_from_a_side_without_quorum_nor_where_the_planner_refuses() {
    let mut cockpit = Keys::over(fixtures::split(), 120, 40);
    cockpit.all(&["2", "F"]).foresees(Ok(fixtures::foresight(900)));
    cockpit.all(&["type:n4", "tab", "type:it burns", "ctrl-x"]);
    assert!(commands(&cockpit).is_empty() && cockpit.screen().contains("NOT ALLOWED: NO QUORUM"));
    let mut cockpit = Keys::over(fixtures::to_be_fenced(), 120, 40);
    cockpit.all(&["2", "F"]).foresees(Err("n2 has no fence method".into()));
    cockpit.all(&["type:n2", "tab", "type:it burns", "ctrl-x"]);
    assert!(commands(&cockpit).is_empty() && cockpit.screen().contains("n2 has no fence method"));
}

#[test]
fn what_the_planner_did_not_look_at_is_not_called_lost() {
    let mut foresight = fixtures::foresight(1_204);
    for loss in &mut foresight.displaced {
        (loss.new_node, loss.is_unforeseen, loss.because) = (None, true, "not foreseen".to_owned());
    }
    let mut cockpit = Keys::over(fixtures::to_be_fenced(), 120, 40);
    cockpit.all(&["2", "F"]).foresees(Ok(foresight));
    let screen = cockpit.screen();
    assert!(screen.contains("orders-db/0: not foreseen") && !screen.contains("NOWHERE"), "{screen}");
}

#[test]
fn a_test_asks_the_devices_and_switches_nothing() {
    let mut cockpit = Keys::over(fixtures::fenced(), 120, 40);
    cockpit.all(&["8", "t"]);
    assert!(
        matches!(&cockpit.outs[..], [CockpitRequest::TestFence { node, .. }] if node.as_str() == "n2"),
        "{:?}",
        cockpit.outs
    );
}

#[test]
fn a_pasted_name_does_not_arm() {
    let mut cockpit = Keys::over(fixtures::healthy(), 120, 40);
    cockpit.all(&["3", "s"]);
    cockpit.take(Msg::Paste("orders-db".into()));
    cockpit.press("ctrl-x");
    assert!(cockpit.outs.is_empty());
    cockpit.all(&["type:orders-db", "ctrl-x"]);
    assert!(matches!(commands(&cockpit)[..], [Command::StopService { .. }]));
}

#[test]
fn a_stopped_service_is_started_by_the_key_beside_stop() {
    let mut view = fixtures::healthy();
    let mut cockpit = Keys::over(view.clone(), 120, 40);
    cockpit.all(&["3", "a"]);
    assert!(cockpit.outs.is_empty(), "it runs: {:?}", cockpit.outs);
    let name = "orders-db".parse().unwrap();
    let mut service = (**view.services.get(&name).unwrap()).clone();
    service.stopped = true;
    view.services.insert(name, std::sync::Arc::new(service));
    let mut cockpit = Keys::over(view, 120, 40);
    cockpit.all(&["3", "/", "type:orders-db", "enter", "a", "y"]);
    let asked = commands(&cockpit);
    assert!(
        matches!(&asked[..], [Command::Deploy { spec }] if spec.name.as_str() == "orders-db"),
        "{asked:?}"
    );
}

#[test]
fn several_marked_nodes_are_cordoned_by_one_question_that_lists_them() {
    let mut cockpit = Keys::over(fixtures::healthy(), 120, 40);
    cockpit.all(&["2", "space", "space", "c"]);
    let screen = cockpit.screen();
    assert!(screen.contains("cordon node n1") && screen.contains("cordon node n2"), "{screen}");
    assert!(cockpit.outs.is_empty());
    cockpit.press("y");
    assert_eq!(commands(&cockpit).len(), 2);
}

#[test]
fn a_cordon_asks_and_is_undone_by_u() {
    let mut cockpit = Keys::over(fixtures::healthy(), 120, 40);
    assert!(commands(cockpit.all(&["2", "j", "c"])).is_empty());
    cockpit.all(&["y", "u", "y"]);
    match &commands(&cockpit)[..] {
        [Command::Cordon { node, on: true }, Command::Uncordon { node: same }] => assert_eq!(node, same),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_silence_is_asked_about_and_holds_for_the_selected_node_alone() {
    let mut cockpit = Keys::over(fixtures::healthy(), 120, 40);
    cockpit.all(&["2", "j", "I"]);
    assert!(commands(&cockpit).is_empty());
    cockpit.press("y");
    match &commands(&cockpit)[..] {
        [Command::Silence { key, span, .. }] => assert_eq!((key.as_str(), span.0), ("node/n2", 3_600_000)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_copy_is_moved_to_a_picked_node_but_never_to_a_lost_one() {
    let mut cockpit = Keys::over(fixtures::lost(), 120, 40);
    cockpit.all(&["3", "j", "j", "m"]);
    assert!(cockpit.screen().contains("MOVE billing/0 from n3 TO"), "{}", cockpit.screen());
    cockpit.all(&["j", "j", "enter"]);
    assert!(cockpit.screen().contains("n2 cannot be chosen: it is lost"), "{}", cockpit.screen());
    cockpit.all(&["k", "enter", "y"]);
    match &commands(&cockpit)[..] {
        [Command::Migrate { slot, to: Some(to), parent: None }] => {
            assert_eq!((slot.to_string().as_str(), to.as_str()), ("billing/0", "n1"));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn scaling_asks_for_a_number_and_then_for_a_word() {
    let mut cockpit = Keys::over(fixtures::healthy(), 120, 40);
    cockpit.all(&["3", "j", "S", "type:many", "enter"]);
    assert!(cockpit.screen().contains("\"many\" is not a number of instances"));
    cockpit.all(&["ctrl-u", "type:5", "enter"]);
    assert!(cockpit.screen().contains("scale web from 3 to 5 instances") && cockpit.outs.is_empty());
    cockpit.press("y");
    assert!(matches!(commands(&cockpit)[..], [Command::Scale { replicas: 5, .. }]));
}

#[test]
fn a_spec_is_validated_while_it_is_typed_planned_after_a_pause_and_deployed_after_a_question() {
    let mut cockpit = Keys::over(fixtures::healthy(), 160, 40);
    cockpit.press("d");
    cockpit.wait(400);
    let Some(CockpitRequest::PreviewPlan { id, spec }) = cockpit.outs.pop() else {
        panic!("the planner was not asked")
    };
    assert!(spec.starts_with("name: hello"));
    let lines = vec![PreviewLine { level: Severity::Ok, text: "hello/0 starts on n1".into() }];
    cockpit.take(Msg::PlanPreview {
        id,
        outcome: Ok(PlanPreview { digest: "5eed".to_owned(), revision: Revision(900), lines }),
    });
    assert!(cockpit.screen().contains("hello/0 starts on n1") && cockpit.screen().contains("+ hello: new"));
    cockpit.all(&["type:x: "]);
    assert!(cockpit.screen().contains("1 error"), "{}", cockpit.screen());
    cockpit.press("ctrl-s");
    assert!(cockpit.outs.is_empty() && cockpit.screen().contains("not a service yet"));
    cockpit.all(&["backspace", "backspace", "backspace"]);
    cockpit.wait(400);
    let Some(CockpitRequest::PreviewPlan { id, .. }) = cockpit.outs.pop() else {
        panic!("the planner was not asked again")
    };
    cockpit.take(Msg::PlanPreview {
        id,
        outcome: Ok(PlanPreview { digest: "5eed".to_owned(), revision: Revision(901), lines: Vec::new() }),
    });
    cockpit.all(&["ctrl-s", "enter"]);
    assert!(cockpit.outs.is_empty());
    assert!(cockpit.screen().contains("deploy hello"), "{}", cockpit.screen());
}

#[test]
fn a_changed_text_is_not_thrown_away_by_one_esc() {
    let mut cockpit = Keys::over(fixtures::healthy(), 120, 40);
    cockpit.all(&["d", "type:# mine", "esc"]);
    assert!(cockpit.screen().contains("NEW SERVICE"));
    cockpit.press("esc");
    assert!(!cockpit.screen().contains("NEW SERVICE"));
}

#[test]
fn the_selection_stays_on_its_object_while_others_come_and_go() {
    let mut cockpit = Keys::over(fixtures::healthy(), 120, 40);
    cockpit.all(&["3", "j", "j"]);
    assert!(cockpit.screen().contains("› ✓ running   billing"));
    cockpit.take(Msg::View(std::sync::Arc::new(fixtures::lost())));
    assert!(cockpit.screen().contains("› ✓ running   billing"), "{}", cockpit.screen());
    cockpit.all(&["2", "1", "3"]);
    assert!(cockpit.screen().contains("› ✓ running   billing"), "it survives going elsewhere");
}

#[test]
fn what_is_typed_into_a_filter_never_reaches_the_list() {
    let mut cockpit = Keys::over(fixtures::healthy(), 120, 40);
    cockpit.all(&["3", "/", "type:sqDy"]);
    assert!(cockpit.outs.is_empty() && cockpit.screen().contains("/sqDy"));
    cockpit.all(&["ctrl-u", "type:!pri:low ex:yes", "enter"]);
    let screen = cockpit.screen();
    assert!(
        screen.contains("orders-db") && screen.contains("billing") && !screen.contains("batch-west"),
        "{screen}"
    );
    assert!(!screen.contains(" web "), "{screen}");
    cockpit.press("esc");
    assert!(cockpit.screen().contains("batch-west"));
}

#[test]
fn demo_nodes_are_killed_after_y_and_thawed_at_once() {
    let mut cockpit = Keys::over(fixtures::healthy(), 120, 40);
    cockpit.all(&["2", "j", "K", "k"]);
    assert!(cockpit.outs.is_empty() && cockpit.screen().contains("BLAST RADIUS"));
    cockpit.press("y");
    cockpit.all(&["K", "t"]);
    let actions: Vec<_> = cockpit
        .outs
        .iter()
        .map(|out| match out {
            CockpitRequest::ControlDemoNode { action, node, .. } => (*action, node.as_str()),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(actions, [(DemoAction::Kill, "n2"), (DemoAction::Thaw, "n2")]);
}

#[test]
fn leaving_and_suspending_are_told_apart() {
    let as_job = CockpitSettings { suspend_process: Some(|| {}), ..CockpitSettings::default() };
    let mut cockpit = Keys::new(120, 40, as_job.clone());
    cockpit.take(Msg::View(std::sync::Arc::new(fixtures::healthy())));
    cockpit.all(&[":", "ctrl-z", "esc", "ctrl-z", "q"]);
    assert_eq!(cockpit.outs, [CockpitRequest::Suspend, CockpitRequest::Suspend, CockpitRequest::Leave]);

    for settings in [CockpitSettings { leaving_ends_all: true, ..as_job }, CockpitSettings::default()] {
        let mut cockpit = Keys::new(120, 40, settings);
        cockpit.take(Msg::View(std::sync::Arc::new(fixtures::healthy())));
        assert!(cockpit.press("ctrl-z").screen().contains("cannot suspend") && cockpit.outs.is_empty());
    }
}

#[test]
fn in_a_demo_leaving_ends_everything_and_therefore_asks() {
    let settings = CockpitSettings { leaving_ends_all: true, ..CockpitSettings::default() };
    let mut cockpit = Keys::new(120, 40, settings);
    cockpit.take(Msg::View(std::sync::Arc::new(fixtures::healthy())));
    cockpit.press("q");
    assert!(cockpit.outs.is_empty() && cockpit.screen().contains("END THE DEMO"));
    cockpit.press("y");
    assert_eq!(cockpit.outs, [CockpitRequest::Leave]);
}

#[test]
fn the_reference_names_every_key_once() {
    let reference = quorate_tui::command_reference();
    assert!(reference.contains("| fence | `F` | name, reason, ctrl-x | power off this node, or the node that blocks the selected service |"));
    assert_eq!(reference.matches("| `D` |").count(), 1);
}

#[test]
fn a_held_picture_stands_still_until_it_is_let_go() {
    let mut cockpit = Keys::over(fixtures::healthy(), 120, 40);
    cockpit.press("z");
    cockpit.take(Msg::View(std::sync::Arc::new(fixtures::lost())));
    assert!(cockpit.screen().contains("PICTURE HELD") && cockpit.screen().contains("HEALTHY"));
    cockpit.press("z");
    assert!(cockpit.screen().contains("NODE LOST"));
}

#[test]
fn the_summary_for_the_clipboard_has_the_incident_in_it() {
    let mut cockpit = Keys::over(fixtures::lost(), 120, 40);
    cockpit.press("y");
    match &cockpit.outs[..] {
        [CockpitRequest::Copy(text)] => {
            assert!(text.starts_with("NODE LOST: "), "{text}");
            assert!(text.contains("n2 is lost") && text.contains("orders-db (critical) waiting"), "{text}");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_simulated_world_is_steered_and_nothing_is_asked_of_it() {
    let mut view = fixtures::healthy();
    view.cluster.kind = ClusterKind::Sim;
    let mut cockpit = Keys::over(view, 120, 40);
    cockpit.all(&["space", ".", "+", "-", "[", "]", "v", "6", "space"]);
    let asked: Vec<&CockpitRequest> = cockpit.outs.iter().collect();
    let wanted = [
        SimAction::Pause,
        SimAction::Step,
        SimAction::Faster,
        SimAction::Slower,
        SimAction::Back,
        SimAction::Forward,
        SimAction::NextNode,
        SimAction::Pause,
    ]
    .map(CockpitRequest::ControlSimulation);
    assert_eq!(asked, wanted.iter().collect::<Vec<_>>());
    cockpit.all(&["2", "D"]);
    assert_eq!(cockpit.outs.len(), wanted.len());
    assert!(cockpit.screen().contains("D does nothing here"), "{}", cockpit.screen());

    let mut real = Keys::over(fixtures::healthy(), 120, 40);
    real.all(&["2", "space", "v"]);
    assert!(real.outs.is_empty(), "a real cluster is not steered so: {:?}", real.outs);
}
