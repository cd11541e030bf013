//! Tests the work of an ordinary day: backups, restores, configurations, receivers and silences.

use std::sync::Arc;

use quorate_model::data_backup::BackupId;
use quorate_tui::{CockpitRequest, CockpitSettings, Msg, Place, PlaceRow, PlaceValue, Program};
use quorate_view::{ClusterView, DataView};
use serde_json::json;

use crate::fixtures::{healthy, service_name};
use crate::hands::assert_shows;
use crate::keys::Keys;
use crate::names::assert_has_row;

/// Returns a view in which orders-db has two backups, and billing has data without any.
pub fn with_backups() -> ClusterView {
    let mut view = healthy();
    let data =
        DataView { displaced: Vec::new(), ..DataView::clone(&crate::data::displaced().data["orders-db/0"]) };
    let backup =
        |id, hours: u64| json!({"id": BackupId(id), "at": view.at.0 - hours * 3_600_000, "bytes": 42 << 20});
    let backups = json!({"repository": "/mnt/backup", "schedule": "@daily", "backups": [backup(0xb2, 5), backup(0xa1, 29)]});
    let saved = DataView { backups: serde_json::from_value(backups).unwrap(), ..data.clone() };
    let unsaved = DataView { instance: "billing/0".to_owned(), service: service_name("billing"), ..data };
    for row in [saved, unsaved] {
        view.data.insert(row.instance.clone(), Arc::new(row));
    }
    view
}

fn take_run(cockpit: &mut Keys) -> (u64, String) {
    match cockpit.outs.pop() {
        Some(CockpitRequest::Run { id, program: Program::Quorate(words) }) => (id, words.join(" ")),
        other => panic!("no command was run, but {other:?}:\n{}", cockpit.screen()),
    }
}

fn list_row(cockpit: &mut Keys, place: Place, name: &str, version: u64) {
    let row = PlaceRow::new([name.into(), PlaceValue::Number(version)]);
    let row = if place == Place::Configs { row.with_content() } else { row };
    cockpit.take(Msg::Listed { place, rows: Ok(vec![row]), is_cut: false });
}

fn leave_editor(cockpit: &mut Keys) {
    assert!(matches!(cockpit.outs.pop(), Some(CockpitRequest::LendTerminal(Program::ConfigEditor(_)))));
    cockpit.take(Msg::TerminalReturned(Ok(Some("draft".to_owned()))));
}

#[test]
fn the_backups_tab_says_how_old_each_backup_is_and_what_has_none() {
    let screen = Keys::over(with_backups(), 80, 24).press("b").screen();
    assert_has_row(&screen, &["›", "! billing/0", "none"]);
    assert_has_row(&screen, &["orders-db/0", "5 h"]);
    insta::assert_snapshot!("backups_80x24", screen);
}

#[test]
fn a_backup_is_made_from_a_service_its_menu_and_its_row_of_backups() {
    for journey in [&["3"][..], &["3", "enter"], &["b", "j"], &["b", "space", "space"]] {
        let mut cockpit = Keys::over(with_backups(), 80, 24);
        assert_eq!(take_run(cockpit.all(journey).all(&["n", "y"])).1, "backups orders-db/0 --now");
    }
    assert_shows(Keys::over(with_backups(), 80, 24).all(&["b", "n"]), &["no backups are made of billing/0"]);
}

#[test]
fn a_restore_names_the_picked_backup_and_needs_the_typed_name() {
    for journey in [["b", "j", "enter"], [":", "type:restore orders-db", "enter"]] {
        let mut cockpit = Keys::over(with_backups(), 100, 30);
        assert_shows(cockpit.all(&journey), &["5 h old", "29 h old"]);
        assert_shows(cockpit.all(&["2", "ctrl-x"]), &["PLAN", "will lack everything written since"]);
        assert_eq!(cockpit.outs, []);
        let (_, line) = take_run(cockpit.all(&["type:orders-db/0", "ctrl-x"]));
        assert_eq!(line, "state orders-db/0 --restore 000000a1 --confirm orders-db/0");
    }
}

#[test]
fn a_read_only_cockpit_lists_backups_but_restores_and_edits_nothing() {
    let mut cockpit =
        Keys::new(100, 30, CockpitSettings { is_read_only: true, ..CockpitSettings::default() });
    cockpit.take(Msg::View(with_backups().into()));
    assert_shows(cockpit.all(&["b", "j", "enter", "1"]), &["cannot restore: this cockpit is read-only"]);
    list_row(cockpit.all(&[":", "type:configs", "enter"]), Place::Configs, "palette", 3);
    assert_shows(cockpit.all(&["enter", "6"]), &["cannot change palette"]);
    assert_eq!(cockpit.outs, []);
}

#[test]
fn an_edit_is_bound_to_its_version_and_overwrites_a_newer_one_only_after_a_warning() {
    let mut cockpit = Keys::over(healthy(), 100, 30);
    list_row(cockpit.all(&[":", "type:configs", "enter"]), Place::Configs, "palette", 3);
    list_row(cockpit.all(&["enter", "6"]), Place::Configs, "palette", 4);
    leave_editor(&mut cockpit);
    let (id, line) = take_run(cockpit.press("y"));
    assert_eq!(line, "config put palette -f draft --replaces 3");
    cockpit.take(Msg::CommandResult { id, outcome: Err("palette is at version 4, not 3".to_owned()) });

    leave_editor(cockpit.all(&["enter", "7"]));
    assert_shows(&cockpit, &["OVERWRITE palette", "your edit began on version 3"]);
    let (id, line) = take_run(cockpit.all(&["type:palette", "ctrl-x"]));
    assert_eq!(line, "config put palette -f draft --replaces 4");
    cockpit.take(Msg::CommandResult { id, outcome: Ok("put palette".to_owned()) });
    assert!(!cockpit.press("enter").screen().contains("unsaved"));
}

#[test]
fn the_receivers_are_tested_and_replaced_as_a_secret() {
    let mut cockpit = Keys::over(healthy(), 100, 30);
    list_row(cockpit.all(&[":", "type:receivers", "enter"]), Place::Receivers, "ntfy", 2);
    assert_eq!(take_run(cockpit.all(&["enter", "1"])).1, "alerts --test");
    leave_editor(cockpit.all(&["esc", "enter", "2"]));
    assert_eq!(take_run(cockpit.press("y")).1, "config put notify -f draft --replaces 2 --secret");
}

#[test]
fn the_arrows_choose_the_length_of_a_silence() {
    let mut cockpit = Keys::over(healthy(), 100, 30);
    assert_shows(cockpit.all(&["3", "I", "left"]), &["for 15 min"]);
    assert_shows(cockpit.all(&["right"; 5]), &["for 7 d"]);
}

#[test]
fn incidents_and_backups_always_have_a_tab_and_fencing_while_it_is_open() {
    for width in [80, 90, 100, 105, 200] {
        let mut cockpit = Keys::over(healthy(), width, 24);
        assert_has_row(&cockpit.screen(), &["home", "incidents", "backups", "jobs"]);
        assert!(!cockpit.screen().contains("fencing"));
        assert_has_row(&cockpit.press("8").screen(), &["home", "fencing", "jobs"]);
    }
}

#[test]
fn a_restore_warns_first_and_its_outcome_can_be_read_whole_over_the_backups() {
    let text = format!("{}instead of the end\nsecond line", "word ".repeat(14));
    for outcome in [Ok(text.clone()), Err(text)] {
        let mut cockpit = Keys::over(with_backups(), 80, 24);
        let screen = cockpit.all(&[":", "type:restore orders-db", "enter", "1"]).screen();
        assert!(screen.find("will lack").unwrap() < screen.find("PLAN").unwrap(), "{screen}");
        let (id, _) = take_run(cockpit.all(&["type:orders-db/0", "ctrl-x"]));
        cockpit.take(Msg::CommandResult { id, outcome });
        assert_shows(&cockpit, &["instead of the end", "second line"]);
        assert_has_row(&cockpit.press("esc").screen(), &["orders-db/0", "5 h"]);
    }
}
