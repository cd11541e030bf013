//! Tests the frame around every screen, the menu of actions, and the keys that the status lines name.

use std::sync::Arc;

use quorate_model::access::Role;
use quorate_model::units::WallMs;
use quorate_tui::{ClusterConnection, CockpitRequest, Msg, Preferences};
use quorate_view::{ClusterView, PastView, VerdictWord};
use ratatui::style::Modifier;

use crate::fixtures::{self, healthy};
use crate::hands::{assert_shows, submitted_lines};
use crate::keys::Keys;

fn row(cockpit: &Keys, at: usize) -> String {
    cockpit.screen().lines().nth(at).unwrap().to_owned()
}

fn bind(cockpit: &mut Keys, command: &str, key: &str) {
    let key_overrides = vec![(command.to_owned(), vec![key.to_owned()])];
    cockpit.take(Msg::Preferences(Ok(Preferences { key_overrides, ..Preferences::default() })));
}

#[test]
fn the_frame_keeps_its_rows_in_every_state_and_mode() {
    let views: [fn() -> ClusterView; 5] =
        [healthy, fixtures::drain, fixtures::lost, fixtures::no_quorum, fixtures::split];
    let modes: [fn(&mut Keys); 5] = [
        |_| {},
        |cockpit| cockpit.take(Msg::Banner("a long direction of a scenario, ".repeat(9))),
        |cockpit| cockpit.take(Msg::Warning("something went wrong".to_owned())),
        |cockpit| {
            cockpit
                .take(Msg::Connection(ClusterConnection::Switching { from: "n1".into(), to: "n2".into() }));
        },
        |cockpit| {
            let past = PastView { view: Arc::new(healthy()), oldest: WallMs(0), is_newest: false };
            cockpit.press("[").take(Msg::Past(Ok(past)));
        },
    ];
    for (view, mode) in views.into_iter().flat_map(|view| modes.map(|mode| (view, mode))) {
        let mut cockpit = Keys::over(view(), 80, 24);
        mode(cockpit.press("3"));
        let screen = cockpit.screen();
        let rows: Vec<&str> = screen.lines().collect();
        assert!(rows[1].starts_with(" 1:home") && rows[1].ends_with("0:jobs"), "{screen}");
        assert!(rows[2..5].iter().all(|line| !line.ends_with('…')), "{screen}");
        assert!(rows[5].starts_with("── [3] SERVICES"), "{screen}");
        assert!(rows[23].starts_with(" enter actions") && rows[23].ends_with("? help"), "{screen}");
    }
}

#[test]
fn every_screen_of_every_state_has_the_same_rows_and_whole_status_lines() {
    let views = [
        healthy(),
        fixtures::empty(),
        fixtures::drain(),
        fixtures::lost(),
        fixtures::to_be_fenced(),
        fixtures::fenced(),
        fixtures::no_quorum(),
        fixtures::split(),
        fixtures::big(30, 300),
    ];
    let is_rule = |line: &&str| line.trim_start().starts_with(['─', '╭']);
    for view in &views {
        for tab in ["1", "2", "3", "4", "5", "6", "7", "8", "9", "0"] {
            let mut cockpit = Keys::over(view.clone(), 80, 24);
            cockpit.press(tab).looks_out(view);
            for (width, height) in [(80, 24), (120, 36), (200, 55)] {
                cockpit.resize(width, height);
                let screen = cockpit.screen();
                let rows: Vec<&str> = screen.lines().collect();
                let (first, last) =
                    if width < 120 { (" 1:home", "0:jobs") } else { (" [1] home", "[0] jobs") };
                assert!(rows[1].starts_with(first) && rows[1].ends_with(last), "{screen}");
                assert!(!rows[2].is_empty() && !rows[3].is_empty(), "{screen}");
                // The cockpit marks every line that it cuts.
                assert!(!rows[2..5].iter().any(|line| line.contains('…') || is_rule(line)), "{screen}");
                // The fencing screen has a sentence above its first rule, and a tall picture of a split an empty row.
                let first_rule = if tab == "8" || rows[5].is_empty() { 6 } else { 5 };
                assert!(is_rule(&rows[first_rule]), "{screen}");
                assert!(rows[usize::from(height) - 1].ends_with("? help"), "{screen}");
            }
        }
    }
}

#[test]
fn the_footer_has_the_same_keys_in_every_state() {
    for screen in ["2", "3"] {
        let footers = [healthy(), fixtures::drain(), fixtures::to_be_fenced(), fixtures::split()]
            .map(|view| row(Keys::over(view, 120, 36).press(screen), 35));
        assert!(footers.iter().all(|footer| *footer == footers[0]), "{footers:#?}");
    }
}

#[test]
fn the_title_draws_the_voters_with_a_bar_at_the_majority() {
    let mut electing = fixtures::split();
    (electing.standing.voters_heard, electing.verdict.word) = (3, VerdictWord::Electing);
    let mut with_agent = healthy();
    with_agent.nodes.insert(fixtures::node_id("n4"), Arc::new(fixtures::node("n4", 4)));
    for (view, quorum) in [
        (healthy(), "quorum ◉●│●  3 of 3"),
        (fixtures::lost(), "quorum ◉●│○  2 of 3"),
        (fixtures::split(), "NO QUORUM ●●○│○○  2 of 5"),
        (electing, "ELECTING ●●●│○○  3 of 5"),
        (with_agent, "3 of 3 voters + 1 non-voter"),
    ] {
        let title = row(&Keys::over(view, 80, 24), 0);
        assert!(title.contains(quorum), "{title}");
    }
}

#[test]
fn a_list_without_a_number_gets_a_tab_while_it_is_open() {
    let mut cockpit = Keys::over(healthy(), 80, 24);
    let tabs = row(cockpit.all(&[":", "type:instances", "enter"]), 1);
    assert!(tabs.starts_with(" 1:home") && tabs.ends_with(" :instances"), "{tabs}");
}

#[test]
fn a_lost_node_and_its_services_are_one_alert_that_opens() {
    let mut cockpit = Keys::over(fixtures::lost(), 120, 36);
    assert!(row(&cockpit, 0).contains(" 1 alert "), "{}", cockpit.screen());
    assert_shows(cockpit.all(&["!", "enter"]), &["1  n2", "2  orders-db", "3  web"]);
    assert_shows(cockpit.press("2"), &["WHY orders-db"]);
}

/// Returns the highlighted text of the third status line.
fn advised_input(cockpit: &Keys) -> String {
    let (buffer, _) = cockpit.draw();
    let cells = (0..buffer.area.width).map(|column| &buffer[(column, 4)]);
    cells.filter(|cell| cell.modifier.contains(Modifier::BOLD)).map(|cell| cell.symbol()).collect()
}

#[test]
fn the_advised_key_acts_on_the_advised_node_unless_another_node_is_selected_in_a_list() {
    for journey in [&["j"][..], &["3", "G"], &["2"], &["6"], &["9"]] {
        let mut cockpit = Keys::over(fixtures::to_be_fenced(), 120, 36);
        assert_eq!(advised_input(cockpit.all(journey)), "F", "{journey:?}");
        assert_shows(cockpit.press("F"), &["FENCE n2"]);
    }
    let mut cockpit = Keys::over(fixtures::to_be_fenced(), 120, 36);
    assert_eq!(advised_input(cockpit.all(&["2", "j"])), ":fence n2");
    assert_shows(cockpit.press("F"), &["FENCE n1"]);
}

#[test]
fn the_advice_names_the_configured_key_and_none_that_is_refused() {
    let mut cockpit = Keys::over(fixtures::to_be_fenced(), 120, 36);
    bind(&mut cockpit, "fence", "ctrl-g");
    assert_eq!(advised_input(&cockpit), "ctrl-g");
    cockpit.take(Msg::Role(Role::Viewer));
    assert_eq!(advised_input(&cockpit), "");
    assert!(row(&cockpit, 4).contains("n2"), "{}", cockpit.screen());
}

#[test]
fn the_advised_action_is_the_second_row_of_the_menu() {
    let mut cockpit = Keys::over(fixtures::to_be_fenced(), 80, 24);
    assert_shows(cockpit.all(&["j", "enter", "j", "enter"]), &["FENCE n2"]);
}

#[test]
fn enter_lists_the_actions_that_apply_and_enter_again_opens() {
    let mut cockpit = Keys::over(healthy(), 80, 24);
    assert_shows(cockpit.all(&["3", "enter"]), &["quorate restart orders-db", "quorate stop orders-db"]);
    assert!(!cockpit.screen().contains("quorate start"), "it runs:\n{}", cockpit.screen());
    assert_shows(cockpit.press("enter"), &["SERVICE orders-db"]);
}

#[test]
fn a_key_in_the_menu_only_opens_a_dialog_about_the_subject_of_the_menu() {
    let mut cockpit = Keys::over(healthy(), 80, 24);
    cockpit.all(&["2", "j", "enter"]).take(Msg::View(Arc::new(healthy())));
    assert_eq!(cockpit.all(&["c", "enter"]).outs, []);
    assert_eq!(submitted_lines(cockpit.press("y")), ["quorate cordon n2"]);
    assert_shows(cockpit.all(&["enter", "K", "k"]), &["kill node n2"]);
}

#[test]
fn enter_on_any_row_of_the_menu_asks_for_no_act() {
    for steps in 0..14 {
        let mut cockpit = Keys::over(healthy(), 80, 24);
        cockpit.all(&["2", "enter"]).all(&vec!["j"; steps]).all(&["enter", "enter"]);
        let acts = |request: &CockpitRequest| {
            matches!(
                request,
                CockpitRequest::Submit { .. }
                    | CockpitRequest::TestFence { .. }
                    | CockpitRequest::ControlDemoNode { .. }
            )
        };
        assert!(!cockpit.outs.iter().any(acts), "row {steps}: {:?}", cockpit.outs);
    }
}

#[test]
fn a_key_that_is_bound_to_open_opens_without_the_menu() {
    for key in ["ctrl-g", "enter"] {
        let mut cockpit = Keys::over(healthy(), 80, 24);
        bind(&mut cockpit, "open", key);
        assert!(!cockpit.screen().contains("bound to both"), "{}", cockpit.screen());
        assert_shows(cockpit.all(&["3", key]), &["SERVICE orders-db"]);
    }
}

#[test]
fn the_help_fits_one_small_screen_and_lists_all_commands_on_a_second_key() {
    let mut cockpit = Keys::over(healthy(), 80, 24);
    assert_shows(cockpit.press("?"), &["KEYS", "0 jobs", "the primary", "planned work"]);
    assert_shows(cockpit.press("?"), &["ALL COMMANDS"]);
    assert!(!cockpit.press("?").screen().contains("ALL COMMANDS"));
}
