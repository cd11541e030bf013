//! Tests that a stack is one entry, and that helpers are shown only for their trouble.

use quorate_tui::{CockpitRequest, Program};
use quorate_view::{Severity, VerdictWord};

use crate::fixtures::real_names::with_real_names;
use crate::fixtures::{edit_service, healthy};
use crate::keys::Keys;
use crate::logs::take_opened;
use crate::names::assert_has_row;

#[test]
fn no_table_lists_a_healthy_helper() {
    for place in ["home", "services", "nodes", "instances", "node prod-fsn1-app-03", "node prod-fsn1-app-01"]
    {
        let mut cockpit = Keys::over(with_real_names(&healthy()), 150, 120);
        let screen = cockpit.all(&[":", &format!("type:{place}"), "enter"]).screen();
        // The forecast below a table names all that would move.
        let table = screen.split(" dies:").next().unwrap();
        assert!([".stack", ".address"].iter().all(|it| !table.contains(it)), "{screen}");
    }
}

#[test]
fn the_trouble_of_helpers_and_of_several_groups_fits_one_screen() {
    let mut view = with_real_names(&healthy());
    for name in ["wiki.stack", "shop-production-checkout-api.address", "analytics-redis"] {
        edit_service(&mut view, name, |service| {
            service.verdict.level = Severity::Warning;
            service.verdict.word = VerdictWord::Degraded;
        });
    }
    for tab in ["1", "3"] {
        let screen = Keys::over(view.clone(), 80, 24).press(tab).screen();
        for label in ["▸ wiki", "api.address", "▸ analytics", "redis"] {
            assert_has_row(&screen, &["!", label]);
        }
    }
}

#[test]
fn the_row_of_a_stack_shows_its_data_folds_and_takes_commands() {
    let mut cockpit = Keys::over(with_real_names(&healthy()), 120, 36);
    assert_has_row(
        &cockpit.press("G").all(&["k"; 8]).screen(),
        &["›", "▾ wiki", "8/8", "◆ running", "◇ ", "4 s"],
    );
    assert_has_row(&cockpit.all(&["enter", "enter", "G"]).screen(), &["›", "▸ wiki"]);
    assert_eq!(take_opened(cockpit.press("l")).1.len(), 8);
    let request = cockpit.all(&["1", "g", ":", "type:stop wiki", "enter", "type:wiki", "ctrl-x"]).outs.pop();
    let Some(CockpitRequest::Run { program: Program::Quorate(words), .. }) = request else {
        panic!("the stack was not stopped:\n{}", cockpit.screen());
    };
    assert!(words.windows(2).any(|pair| pair == ["stop", "wiki.stack"]), "{words:?}");
}

#[test]
fn a_service_with_a_short_label_always_has_its_group_above_it() {
    let mut cockpit = Keys::over(with_real_names(&healthy()), 80, 24);
    for _ in 0..45 {
        let screen = cockpit.press("j").screen();
        let first_row = screen.lines().skip_while(|line| !line.contains("if it dies")).nth(2).unwrap();
        assert!(first_row.contains('▾'), "{screen}");
    }
}

#[test]
fn the_rollback_of_a_stack_takes_the_whole_project_back() {
    let mut cockpit = Keys::over(with_real_names(&healthy()), 120, 36);
    let screen = cockpit.press("G").all(&["k"; 8]).all(&[":", "type:rollback", "enter"]).screen();
    assert!(screen.contains("the whole project wiki"), "{screen}");
}
