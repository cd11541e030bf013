//! Tests typed commands, the mouse, roles, and the choices that the cockpit remembers.

use std::sync::Arc;

use quorate_model::access::Role;
use quorate_model::ids::Version;
use quorate_model::spec::{Priority, ServiceSpec};
use quorate_paint::theme::TerminalEnv;
use quorate_state::command::{Command, shell_line};
use quorate_tui::{CockpitRequest, CockpitSettings, Msg, Preferences, plain_text};
use quorate_view::{Outlook, Severity, VersionView};

use crate::fixtures::{self, healthy};
use crate::keys::Keys;

#[track_caller]
pub fn assert_shows(cockpit: &Keys, texts: &[&str]) {
    let screen = cockpit.screen();
    for text in texts {
        assert!(screen.contains(text), "no {text:?} in\n{screen}");
    }
}

pub fn submitted_lines(cockpit: &Keys) -> Vec<String> {
    let line = |out: &CockpitRequest| {
        if let CockpitRequest::Submit { command, .. } = out { shell_line(command) } else { None }
    };
    cockpit.outs.iter().filter_map(line).collect()
}

fn after_typing(text: &str) -> Keys {
    let mut cockpit = Keys::over(healthy(), 120, 35);
    cockpit.all(&[":", &format!("type:{text}"), "enter"]);
    cockpit
}

#[test]
fn a_typed_command_takes_arguments_asks_and_shows_its_shell_line() {
    for (typed, line) in [
        ("drain n3", "quorate drain n3"),
        ("  Cordon   N2 ", "quorate cordon n2"),
        ("scale web 5", "quorate scale web 5"),
        ("scale 2", "quorate scale orders-db 2"),
        ("restart bil", "quorate restart billing"),
        ("move billing n1", "quorate migrate billing/0 --to n1"),
        ("quorate migrate web/1 --to n3", "quorate migrate web/1 --to n3"),
    ] {
        let mut cockpit = after_typing(typed);
        assert_shows(&cockpit, &[line]);
        assert!(cockpit.outs.is_empty(), "{typed}");
        assert_eq!(submitted_lines(cockpit.press("y")), [line]);
        assert_eq!(cockpit.press("Y").outs.last(), Some(&CockpitRequest::Copy(line.to_owned())));
    }
    for wrong in ["drain n9", "scale web +2", "scale web five", "drain n1 n2"] {
        assert_shows(&after_typing(wrong), &["no such command or name"]);
    }
    assert_shows(&after_typing("svc web"), &["SERVICE web"]);
    assert_shows(after_typing("kill").press("2"), &["kill node n2"]);
}

#[test]
fn every_habit_of_leaving_leaves_and_stops_no_node() {
    for typed in ["q", "q!", "quit", "wq", "exit"] {
        assert_eq!(after_typing(typed).outs, [CockpitRequest::Leave], "{typed}");
    }
    assert_eq!(Keys::over(healthy(), 80, 24).all(&["?", "ctrl-c", "ctrl-c"]).outs, [CockpitRequest::Leave]);
}

#[test]
fn a_click_selects_a_second_opens_and_none_acts() {
    let mut cockpit = Keys::over(healthy(), 160, 40);
    assert_shows(cockpit.press("click:running"), &["›running", "orders-db/0: "]);
    assert_shows(cockpit.all(&["click:[3] services", "click:billing"]), &["› ✓ running    billing"]);
    assert_shows(cockpit.press("click:INSTANCES"), &["INSTANCES↓"]);
    assert_shows(cockpit.press("click:billing"), &["SERVICE billing"]);
    assert_shows(cockpit.all(&["2", "click:c cordon", "click:y: yes", "click:home"]), &["CORDON"]);
    assert!(cockpit.outs.is_empty());
}

#[test]
fn a_link_has_two_ends_and_a_way_out_has_a_number() {
    let mut view = healthy();
    view.links.rows = fixtures::split().links.rows;
    view.links.rows.retain(|row| (row.from.as_str(), row.to.as_str()) == ("n1", "n3"));
    assert_shows(Keys::over(view, 120, 35).all(&["7", "D"]), &["DRAIN which node", "1  n1", "2  n3"]);
    assert_shows(Keys::over(fixtures::to_be_fenced(), 80, 24).all(&["w", "2"]), &["ATTEST n2, which blocks"]);
}

#[test]
fn going_back_to_a_version_keeps_the_number_of_instances() {
    let mut view = healthy();
    fixtures::edit_service(&mut view, "web", |web| {
        let spec =
            Some(Arc::new(ServiceSpec { priority: Priority::Low, replicas: 1, ..(*web.spec).clone() }));
        web.versions.push(VersionView { spec, ..web.versions[0].clone() });
        (web.version, web.versions[0].version) = (Version(2), Version(2));
    });
    for journey in [&["j", "R"][..], &["j", "enter", "enter", "tab", "tab", "j", "enter"]] {
        let mut cockpit = Keys::over(view.clone(), 120, 35);
        assert_shows(cockpit.all(journey), &["as it was in version 1", "priority: high -> low"]);
        let [CockpitRequest::Submit { command, .. }] = &cockpit.press("y").outs[..] else { panic!() };
        assert!(
            matches!(&**command, Command::Deploy { spec } if (spec.priority, spec.replicas) == (Priority::Low, 3))
        );
    }
}

#[test]
fn a_role_is_offered_only_what_it_may_do() {
    let mut cockpit = Keys::over(fixtures::to_be_fenced(), 120, 35);
    cockpit.take(Msg::Role(Role::Operator));
    let menu = cockpit.all(&["2", "enter"]).screen();
    assert!(menu.contains("quorate fence n2") && !menu.contains("quorate attest"), "{menu}");
    assert_shows(cockpit.all(&["esc", "A"]), &["it requires the role admin, and yours is operator"]);
}

#[test]
fn rows_keep_their_order_under_the_hand() {
    let mut cockpit = Keys::over(healthy(), 120, 35);
    let mut view = healthy();
    fixtures::edit_service(&mut view, "billing", |billing| billing.verdict.level = Severity::Warning);
    cockpit.all(&["3", "j"]).take(Msg::View(Arc::new(view.clone())));
    assert_shows(cockpit.press("j"), &["› ! running   billing", "3/4"]);
    cockpit.wait(2_000);
    cockpit.take(Msg::View(Arc::new(view)));
    assert_shows(&cockpit, &["› ! running   billing", "1/4"]);
    assert_shows(cockpit.all(&["!", "enter"]), &["WHY billing"]);
}

#[test]
fn the_next_start_is_where_the_last_one_ended_unless_there_is_an_incident() {
    let mut first = Keys::over(healthy(), 120, 35);
    first.app.take_queries();
    first.all(&["j", "j", "3", "/", "type:ex:yes", "enter", "T"]).wait(9_000);
    let Some(CockpitRequest::Remember(memory)) = first.app.take_queries().into_iter().next() else {
        panic!()
    };
    first.take(Msg::View(Arc::new(healthy())));
    let start = |view| {
        let mut next =
            Keys::new(120, 35, CockpitSettings { memory: memory.clone(), ..CockpitSettings::default() });
        next.take(Msg::View(Arc::new(view)));
        next
    };
    assert_shows(&first, &["› ✓ running   billing"]);
    assert_eq!(start(healthy()).draw().0, first.draw().0);
    assert_shows(&start(fixtures::split()), &["YOU ARE HERE"]);
}

#[test]
fn the_theme_follows_the_background_unless_one_is_named() {
    let terminal_env = TerminalEnv { colorterm: "truecolor".into(), ..TerminalEnv::default() };
    let mut cockpit = Keys::new(120, 60, CockpitSettings { terminal_env, ..CockpitSettings::default() });
    let mut ground_after = |msg| {
        cockpit.take(msg);
        cockpit.draw().0[(5, 5)].bg
    };
    let named =
        |theme: &str| Msg::Preferences(Ok(Preferences { theme: theme.into(), ..Preferences::default() }));
    let dark = ground_after(Msg::Tick);
    let light = ground_after(Msg::Background { is_light: true });
    assert_ne!(dark, light);
    assert_eq!([named("Dark"), named("mistyped"), named("auto")].map(ground_after), [dark, dark, light]);
}

#[test]
fn the_editor_completes_keys_undoes_and_names_the_line_of_an_empty_key() {
    let mut cockpit = Keys::over(healthy(), 160, 35);
    cockpit.all(&["d", "ctrl-a", "type:na", "tab", "type:x", "enter", "type:sp", "tab"]);
    assert_shows(&cockpit, &["1 name: x", "2 spec:", "line 2", "has no value"]);
    assert!(cockpit.draw().1.cursor.is_some() && !cockpit.press("ctrl-z").screen().contains("2 spec:"));
}

#[test]
fn a_paste_replaces_an_untouched_template_and_is_inserted_once_the_cursor_has_moved() {
    let planned_after = |keys: &[&str], pasted: &str| {
        let mut cockpit = Keys::over(healthy(), 160, 35);
        cockpit.all(keys).take(Msg::Paste(pasted.into()));
        cockpit.wait(400);
        match cockpit.outs.pop() {
            Some(CockpitRequest::PreviewPlan { spec, .. }) => spec,
            other => panic!("{other:?}\n{}", cockpit.screen()),
        }
    };
    let file = "name: blog\nspec:\n  command: [sleep, \"5\"]";
    assert_eq!(planned_after(&["d"], file).trim_end(), file);
    assert_eq!(planned_after(&["d", "down"], file).trim_end(), file);
    assert!(planned_after(&["d", "down"], "# mine\n").starts_with("name: hello\n# mine\npriority"));
}

#[test]
fn a_refused_shell_is_explained_with_its_whole_remedy() {
    let mut cockpit = Keys::over(healthy(), 80, 24);
    let why = "denied: exec is off on n2, where orders-db/0 runs\n       write exec: {allow: admin} in the file of n2, and restart that node";
    cockpit.take(Msg::TerminalReturned(Err(why.into())));
    assert_shows(&cockpit, &["exec is off on n2", "and restart that node"]);
}

#[test]
fn no_dialog_opens_for_a_shell_that_the_node_would_refuse() {
    assert_shows(Keys::over(healthy(), 80, 24).press("$"), &["SHELL IN"]);
    let mut view = healthy();
    for name in view.nodes.keys().cloned().collect::<Vec<_>>() {
        Arc::make_mut(view.nodes.get_mut(&name).unwrap()).refuses_exec = true;
    }
    let screen = Keys::over(view, 80, 24).press("$").screen();
    assert!(screen.contains("exec.allow=admin") && !screen.contains("SHELL IN"), "{screen}");
}

#[test]
fn text_that_was_meant_for_a_failed_shell_runs_no_command() {
    let mut cockpit = Keys::over(healthy(), 80, 24);
    cockpit.take(Msg::TerminalReturned(Err("web/0 is gone".into())));
    let before = cockpit.screen();
    cockpit.all(&["type:echo quit", "enter", "type:cue"]);
    assert_eq!(cockpit.screen(), before);
    assert_shows(&cockpit, &["web/0 is gone"]);
    assert!(!cockpit.press("esc").screen().contains("web/0 is gone"));
}

#[test]
fn plain_lines_have_the_words_of_the_screen_and_no_drawing() {
    let view = fixtures::drain();
    let mut cockpit = Keys::over(fixtures::drain(), 300, 35);
    for (key, name) in [("2", "nodes"), ("3", "services"), ("4", "operations")] {
        let screen = cockpit.all(&[key, "W"]).screen();
        let plain = plain_text(name, &view, &Outlook::default());
        let words: Vec<&str> = screen
            .lines()
            .skip(7)
            .take(3)
            .flat_map(str::split_whitespace)
            .filter(|word| word.contains(char::is_alphanumeric))
            .collect();
        assert!(
            words.len() > 12 && plain.is_ascii() && words.iter().all(|word| plain.contains(word)),
            "{screen}\n{plain}"
        );
        cockpit.press("W");
    }
}

#[test]
fn a_column_is_sorted_in_the_table_it_was_picked_for() {
    let mut cockpit = Keys::over(fixtures::drain(), 120, 35);
    cockpit.all(&["tab", "o"]).take(Msg::View(Arc::new(healthy())));
    cockpit.press("9").take(Msg::View(Arc::new(fixtures::drain())));
    assert_shows(&cockpit, &["by took"]);
}

#[test]
fn starting_a_node_of_the_demo_needs_no_quorum() {
    let mut cockpit = Keys::over(fixtures::no_quorum(), 120, 35);
    assert_shows(cockpit.all(&[":", "type:restart n1", "enter"]), &["revive node n1"]);
    assert!(!cockpit.screen().contains("will be refused"));
}

#[test]
fn all_marked_services_are_scaled() {
    let mut cockpit = Keys::over(healthy(), 120, 40);
    cockpit.all(&["3", "j", "space", "space", "S", "4", "enter"]);
    assert_shows(&cockpit, &["scale web from 3 to 4", "scale billing from 1 to 4"]);
}

#[test]
fn the_up_arrow_recalls_typed_commands() {
    let mut cockpit = Keys::over(healthy(), 120, 40);
    cockpit.all(&[":", "type:drain n2", "enter", "esc", ":", "type:drain n3", "enter", "esc"]);
    assert_shows(cockpit.all(&[":", "up", "up", "up"]), &[": drain n2"]);
    assert_shows(cockpit.press("down"), &[": drain n3"]);
}
