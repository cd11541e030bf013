//! Tests the releases of a project: their list, stages, output, comparisons and the way back.

use quorate_model::access::Role;
use quorate_state::ReleaseFate;
use quorate_state::ReleaseFate::{Done, Held, Running, TakenBack};
use quorate_tui::{CockpitRequest, LogRequest, Msg, Program};

use crate::fixtures::releases::{answer_releases, with_release};
use crate::keys::Keys;
use crate::names::assert_has_row;

fn open(fate: ReleaseFate, pressed: &[&str]) -> Keys {
    let mut cockpit = Keys::over(with_release(fate), 80, 24);
    cockpit.all(&[":", "type:releases shop", "enter"]);
    answer_releases(&mut cockpit.app, fate);
    answer_releases(&mut cockpit.all(pressed).app, fate);
    cockpit
}

#[test]
fn each_outcome_is_drawn_at_any_size() {
    for (name, fate) in [("done", Done), ("running", Running), ("held", Held)] {
        let mut cockpit = open(fate, &[]);
        for (width, height) in [(80, 24), (120, 35), (200, 50)] {
            cockpit.resize(width, height);
            insta::assert_snapshot!(format!("{name}_{width}x{height}"), cockpit.screen());
        }
        for (width, height) in [(1, 1), (4, 30), (130, 6), (30, 12)] {
            cockpit.resize(width, height);
            assert_eq!(cockpit.screen().lines().count(), usize::from(height));
        }
    }
}

#[test]
fn a_viewer_opens_the_releases_from_the_project_or_a_member_and_cannot_go_back() {
    for journey in [&["R"][..], &["G", "R"], &["enter", "R"], &[":", "type:releases", "enter"]] {
        let mut cockpit = Keys::over(with_release(Done), 120, 35);
        cockpit.take(Msg::Role(Role::Viewer));
        assert_has_row(&cockpit.screen(), &["R releases"]);
        answer_releases(&mut cockpit.all(journey).app, Done);
        assert_has_row(&cockpit.screen(), &["42", "current", "alice"]);
        assert_has_row(&cockpit.press("R").screen(), &["requires the role"]);
    }
}

#[test]
fn a_step_comes_first_and_is_followed_until_the_screen_is_left() {
    let mut cockpit = open(Running, &[]);
    let screen = cockpit.screen();
    assert_has_row(&screen, &["step migrate", "running"]);
    assert!(screen.find("step migrate") < screen.find("· web"), "{screen}");
    assert!(screen.contains("0042_coupons") && !screen.contains("a line of release 41"), "{screen}");
    cockpit.wait(1_000);
    answer_releases(&mut cockpit.app, Done);
    assert_has_row(&cockpit.screen(), &["42", "current"]);
    assert_has_row(&cockpit.screen(), &["0042_coupons"]);
    let asked = cockpit.press("esc").app.take_queries();
    assert!(asked.iter().any(|it| matches!(it, CockpitRequest::Logs(LogRequest::Close { .. }))), "{asked:?}");
}

#[test]
fn a_failed_release_shows_its_cause_its_own_output_and_its_choices() {
    let held = open(Held, &[]).screen();
    for text in ["Failed: shop-web/0", "KeyError", "R go back to release 41", "d deploy a corrected file"] {
        assert_has_row(&held, &[text]);
    }
    let reverted = open(TakenBack, &[]).screen();
    assert!(reverted.contains("KeyError") && !reverted.contains("Connected to"), "{reverted}");
}

#[test]
fn the_status_lines_of_a_held_release_name_the_key_that_takes_the_project_back() {
    for journey in [&[][..], &["G"], &["2"], &["3"]] {
        let mut cockpit = Keys::over(with_release(Held), 120, 35);
        assert_has_row(&cockpit.all(journey).screen(), &["Press R to roll it back"]);
        assert_has_row(&cockpit.press("R").screen(), &["the whole project shop"]);
    }
    let mut cockpit = Keys::over(with_release(Held), 120, 35);
    cockpit.take(Msg::Role(Role::Viewer));
    assert!(!cockpit.screen().contains("Press R"));
}

#[test]
fn a_release_is_compared_with_the_last_complete_one_or_with_a_marked_one() {
    for (pressed, change) in [
        (&["j", "j"][..], r#""shop:38" -> "shop:40""#),
        (&["space", "G"], r#""shop:35" -> "shop:42""#),
        (&["space", "j", "j", "space", "G"], r#""shop:40" -> "shop:42""#),
        (&["space", "j", "esc"], r#""shop:40" -> "shop:41""#),
    ] {
        assert_has_row(&open(Done, pressed).screen(), &["web", change]);
    }
}

#[test]
fn going_back_runs_the_rollback_of_the_command_line() {
    for (fate, pressed, to) in [(Done, &["j", "j"][..], "40"), (Done, &[], "41"), (Held, &[], "41")] {
        let mut cockpit = open(fate, pressed);
        let request = cockpit.all(&["R", "y"]).outs.pop();
        let Some(CockpitRequest::Run { program: Program::Quorate(words), .. }) = request else {
            panic!("nothing was run:\n{}", cockpit.screen());
        };
        assert_eq!(words, ["rollback", "shop", "--to", to]);
    }
    assert_has_row(&open(Done, &["j", "j", "j", "R"]).screen(), &["release 39 was never complete"]);
}

#[test]
fn a_release_with_a_backup_offers_its_data_too_and_asks_for_the_name() {
    let with_data = ["rollback", "shop", "--to", "38", "--with-data", "--confirm", "shop"];
    for (pressed, expected) in
        [(&["1", "y"][..], &with_data[..4]), (&["2", "type:shop", "ctrl-x"], &with_data)]
    {
        let mut cockpit = open(Done, &["j", "j", "j", "j", "R"]);
        assert_has_row(&cockpit.screen(), &["code and data", "1f0c22ab"]);
        let request = cockpit.all(pressed).outs.pop();
        let Some(CockpitRequest::Run { program: Program::Quorate(words), .. }) = request else {
            panic!("nothing was run:\n{}", cockpit.screen());
        };
        assert_eq!(words, expected);
    }
}
