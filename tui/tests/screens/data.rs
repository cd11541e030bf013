//! Tests how the cockpit shows displaced data, the wait for data, and the remedies.

use std::sync::Arc;

use quorate_model::spec::MaxLoss;
use quorate_model::units::WallMs;
use quorate_tui::Msg;
use quorate_view::{
    ClusterView, DataChoiceView, DataCopyKind, DataCopyView, DataFate, DataView, DatabaseVersionsView,
    DisplacedView, OutlookQuery, ReplacedDatabaseView, Severity, StandbyView, VerdictWord,
};

use crate::fixtures::{self, healthy, node_id, service_name};
use crate::hands::{assert_shows, submitted_lines};
use crate::keys::Keys;

/// Returns a view in which orders-db has started empty on n2. Its data are on n1, and an older copy is on n3.
pub fn displaced() -> ClusterView {
    let mut view = healthy();
    let copy = |node, generation: &str, kind, mib: u64, minutes: u64| DataCopyView {
        node: node_id(node),
        steps: Vec::new(),
        generation: generation.to_owned(),
        kind,
        bytes: Some(mib << 20),
        written_at: Some(WallMs(view.at.0 - minutes * 60_000)),
        path: None,
        missing: false,
        aside: false,
        protected: false,
        reachable: true,
        reverted: false,
        emptied_volumes: Vec::new(),
        has_unmeasured_folders: false,
        suspect: false,
    };
    let left = DisplacedView {
        ahead: false,
        node: node_id("n1"),
        generation: "1.90".to_owned(),
        at: view.at,
        started_empty: true,
        chosen_by: None,
        lost_ms: None,
        backup_at: None,
        restored_again: false,
        accepted: false,
    };
    let data = DataView {
        instance: "orders-db/0".to_owned(),
        service: service_name("orders-db"),
        step_mismatches: Vec::new(),
        node: Some(node_id("n2")),
        max_loss: "all".to_owned(),
        standbys: Vec::new(),
        standby_trouble: None,
        copy_limits: Default::default(),
        backups: None,
        database_versions: None,
        freeze_ms: None,
        volumes: Vec::new(),
        waits: false,
        wait_reason: None,
        choice: None,
        displaced: vec![left],
        copies: vec![
            copy("n2", "1.110", DataCopyKind::Newest, 1, 0),
            copy("n1", "1.90", DataCopyKind::LeftBehind, 420, 5),
            copy("n3", "1.40", DataCopyKind::Older, 400, 130),
        ],
    };
    view.data.insert(data.instance.clone(), Arc::new(data));
    let key = view.instances.keys().find(|key| key.starts_with("orders-db/0")).unwrap().clone();
    Arc::make_mut(view.instances.get_mut(&key).unwrap()).displaced = true;
    view
}

#[test]
fn a_displaced_instance_is_marked_and_another_copy_takes_its_typed_name() {
    let mut cockpit = Keys::over(displaced(), 80, 24);
    assert_shows(&cockpit, &["! running", "◆ data left"]);
    insta::assert_snapshot!("data_choices_80x24", cockpit.press("V").screen());
    insta::assert_snapshot!("data_dialog_80x24", cockpit.press("2").screen());
    assert!(submitted_lines(cockpit.all(&["ctrl-x", "enter", "y", "ctrl-x", "backspace"])).is_empty());
    cockpit.all(&["type:orders-db/0", "ctrl-x"]);
    assert_eq!(submitted_lines(&cockpit), ["quorate state orders-db/0 --use-copy n1@1.90"]);
}

#[test]
fn the_board_shows_the_age_of_a_standby_copy_and_marks_one_that_is_too_old() {
    for (age_ms, trouble, label) in
        [(12_000, None, " ◇ copy 12 s"), (420_000, Some("is too old"), "!◇ copy 7 min")]
    {
        let mut view = displaced();
        let standby = StandbyView {
            node: node_id("n3"),
            taken_at: Some(WallMs(view.at.0 - age_ms)),
            lag_ms: None,
            first_copy_percent: None,
            within_max_loss: trouble.is_none(),
            failure: None,
            trouble: trouble.map(str::to_owned),
        };
        Arc::make_mut(view.data.get_mut("orders-db/0").unwrap()).standbys = vec![standby];
        assert_shows(&Keys::over(view, 160, 40), &[label]);
    }
}

#[test]
fn keeping_the_current_data_is_confirmed_by_a_key_and_a_service_without_data_offers_nothing() {
    let mut cockpit = Keys::over(displaced(), 80, 24);
    cockpit.all(&[":", "type:state orders-db/0", "enter", "1", "y"]);
    assert_eq!(submitted_lines(&cockpit), ["quorate state orders-db/0 --keep"]);
    let mut cockpit = Keys::over(healthy(), 80, 24);
    assert!(!cockpit.press("V").screen().contains("WHICH DATA"));
}

#[test]
fn keeping_the_current_data_takes_the_name_if_that_erases_a_database() {
    let mut view = displaced();
    let replaced = ReplacedDatabaseView { version: "first".to_owned(), at: view.at, bytes: None, copy: None };
    Arc::make_mut(view.data.get_mut("orders-db/0").unwrap()).database_versions = Some(DatabaseVersionsView {
        server: service_name("db"),
        awaits_exchange: false,
        replaced: vec![replaced],
        unusable_copies: Vec::new(),
    });
    let mut cockpit = Keys::over(view, 80, 24);
    cockpit.all(&["V", "1", "y", "backspace"]);
    assert_shows(&cockpit, &["the replaced databases are erased"]);
    assert!(submitted_lines(&cockpit).is_empty());
    cockpit.all(&["type:orders-db/0", "ctrl-x"]);
    assert_eq!(submitted_lines(&cockpit), ["quorate state orders-db/0 --keep"]);
}

#[test]
fn a_death_is_foretold_with_what_becomes_of_the_data() {
    let mut cockpit = Keys::over(healthy(), 160, 35);
    let mut outlook = fixtures::outlook(&healthy(), &OutlookQuery::default());
    let fates = [
        (DataFate::Empty, "is fenced, without its data"),
        (DataFate::OlderCopy { written_at: Some(WallMs(0)) }, "with an older copy"),
        (DataFate::Waits, "orders-db/0 waits for its data"),
    ];
    for (fate, text) in fates {
        let loss = Arc::make_mut(outlook.losses.get_mut(&node_id("n2")).unwrap());
        loss.instances.iter_mut().for_each(|instance| instance.data = Some(fate));
        cockpit.take(Msg::Outlook(Ok(Arc::new(outlook.clone()))));
        assert_shows(&cockpit, &[text]);
    }
}

#[test]
fn why_says_whether_a_blocked_service_waits_for_its_data() {
    let waits = "on n2: even with evidence, it waits for them";
    let starts = "elsewhere it starts without them";
    let nothing = Some(MaxLoss::Nothing);
    let all = Some(MaxLoss::All);
    let blocked = |of_service, of_cluster| {
        let mut view = fixtures::lost();
        view.cluster.max_loss = of_cluster;
        fixtures::edit_service(&mut view, "orders-db", |service| {
            let spec = Arc::make_mut(&mut service.spec);
            (spec.state.dir, spec.state.max_loss) = (Some("data".into()), of_service);
        });
        view
    };
    let mut chosen = blocked(None, nothing);
    chosen.data = displaced().data;
    Arc::make_mut(chosen.data.get_mut("orders-db/0").unwrap()).choice =
        Some(DataChoiceView { node: None, generation: None, by: "ada".to_owned(), backup: None });
    for (view, text) in [
        (blocked(None, nothing), waits),
        (blocked(nothing, all), waits),
        (blocked(all, nothing), starts),
        (blocked(None, all), starts),
        (blocked(None, None), starts),
        (chosen, starts),
    ] {
        assert_shows(Keys::over(view, 80, 24).all(&["3", "w"]), &[text]);
    }
}

#[test]
fn wording_a_restore_is_not_told_as_writes_that_stayed_behind() {
    let mut view = displaced();
    let left = &mut Arc::make_mut(view.data.get_mut("orders-db/0").unwrap()).displaced[0];
    (left.started_empty, left.backup_at) = (false, Some(WallMs(1_000)));
    let verdict = &mut Arc::make_mut(view.services.get_mut(&service_name("orders-db")).unwrap()).verdict;
    (verdict.level, verdict.word) = (Severity::Warning, VerdictWord::Displaced);
    assert_shows(
        &Keys::over(view, 120, 40),
        &["runs on a restored backup", "The data that it replaced are kept on n1", "accept the restore"],
    );
}
