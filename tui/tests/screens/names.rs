//! Tests the screens with long and similar names: those of a real cluster, and drawn ones. `QUORATE_ROUNDS` draws more
//! names, and `QUORATE_SEED` draws others. `QUORATE_PICTURES` names a folder for the real cluster's screens in colour.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_paint::name_set::NameSet;
use quorate_tui::{CockpitRequest, Msg};

use crate::choices::cut_off;
use crate::drawn::Dice;
use crate::fixtures::real_names::{with_names, with_real_names};
use crate::hands::assert_shows;
use crate::keys::Keys;
use crate::keys::colours::{format_in_colours, open_in_colours};
use crate::{SIZES, fixtures};

const STYLES: u64 = 5;

#[test]
fn the_screens_of_a_cluster_with_real_names() {
    let cases = [
        ("home", fixtures::healthy(), "1"),
        ("nodes", fixtures::healthy(), "2"),
        ("services", fixtures::healthy(), "3"),
        ("drain", fixtures::drain(), "1"),
        ("choices", cut_off(), "1"),
        ("split", fixtures::split(), "1"),
    ];
    for (name, small, tab) in cases {
        let view = with_real_names(&small);
        for (width, height) in [(80, 24), (120, 36)] {
            let mut cockpit = Keys::over(view.clone(), width, height);
            cockpit.press(tab).looks_out(&view);
            insta::assert_snapshot!(format!("{name}_{width}x{height}"), cockpit.screen());
        }
        let Some(folder) = std::env::var_os("QUORATE_PICTURES") else { continue };
        for (width, height) in SIZES {
            for theme in ["dark", "light"] {
                let mut cockpit = open_in_colours(view.clone(), width, height, theme).unwrap();
                let text = format_in_colours(&cockpit.press(tab).looks_out(&view).draw().0);
                std::fs::write(
                    Path::new(&folder).join(format!("{name}-{width}x{height}-{theme}.ansi")),
                    text,
                )
                .unwrap();
            }
        }
    }
}

#[test]
fn the_title_and_the_summary_name_the_cluster() {
    let view = with_real_names(&fixtures::lost());
    for (width, height) in SIZES {
        let mut cockpit = Keys::over(view.clone(), width, height);
        assert!(cockpit.screen().starts_with(" prod │"), "{}", cockpit.screen());
        cockpit.take(Msg::OtherCluster("europe".into()));
        cockpit.take(Msg::View(view.clone().into()));
        assert!(cockpit.screen().starts_with(" europe │"), "{}", cockpit.screen());
        let copied = cockpit.press("y").outs.pop();
        assert!(matches!(copied, Some(CockpitRequest::Copy(text)) if text.contains("europe")));
    }
}

#[test]
fn empty_graphs_give_their_rows_to_the_services() {
    let mut view = with_real_names(&fixtures::healthy());
    let count_rows = |cockpit: Keys| cockpit.screen().matches(" norm ").count();
    let with_load = count_rows(Keys::over(view.clone(), 120, 40));
    for name in view.nodes.clone().keys() {
        fixtures::edit_node(&mut view, name.as_str(), |node| node.resources.usage.cpu_used.0 = 10);
    }
    assert_eq!(count_rows(Keys::over(view, 120, 40)), with_load + 3);
}

fn draw_names(dice: &mut Dice, style: u64, role: &str, count: usize) -> Vec<String> {
    let mut names = Vec::new();
    while names.len() < count {
        let zone = dice.pick(&["fsn1", "nbg1", "hel1"]);
        let number = dice.below(20);
        let name = match style {
            0 => format!("production-{zone}-{role}-{number:02}"),
            1 => format!("ip-10-{}-{}-{number}", role.len(), dice.below(4)),
            2 => format!("{role}-{number}.{zone}.internal.example.com"),
            3 => format!("{:x^63}", format!("{zone}{role}{number}")),
            _ => {
                let style = dice.below(4) as u64;
                draw_names(dice, style, role, 1).remove(0)
            }
        };
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

/// Draws the names of the nodes and of the services for each seed.
pub fn draw_clusters() -> impl Iterator<Item = (Vec<String>, Vec<String>)> {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    (number("QUORATE_SEED", 0)..).take(number("QUORATE_ROUNDS", STYLES) as usize).map(|seed| {
        println!("seed {seed}");
        let mut dice = Dice(seed);
        (draw_names(&mut dice, seed % STYLES, "host", 7), draw_names(&mut dice, seed % STYLES, "api", 24))
    })
}

#[test]
fn drawn_names_share_no_label_at_any_two_widths() {
    for (_, names) in draw_clusters() {
        let mut set = NameSet::default();
        names.iter().for_each(|name| set.insert(name));
        let mut taken = BTreeSet::new();
        for name in &names {
            assert!((2..64).all(|width| set.label(name, width, "~").len() <= width), "{name}");
            let labels: BTreeSet<String> = (2..64).map(|width| set.label(name, width, "~")).collect();
            assert!(taken.is_disjoint(&labels), "{labels:?}");
            taken.extend(labels);
        }
    }
}

/// Returns word number `label_at` of each row whose word number `sign_at` is one of `signs`.
fn read_labels(screen: &str, label_at: usize, sign_at: usize, signs: &[&str]) -> Vec<String> {
    let read_row = |line: &str| {
        let words: Vec<&str> = line.trim_start_matches('›').split_whitespace().collect();
        let label = *words.get(label_at)?;
        signs.contains(words.get(sign_at)?).then(|| label.to_owned())
    };
    screen.lines().skip(5).filter_map(read_row).collect()
}

/// Returns the text of the two rows above each column of the board, without the sign of the leader.
fn read_board_heads(screen: &str) -> Vec<String> {
    let rows: Vec<Vec<char>> = screen.lines().skip(6).take(2).map(|line| line.chars().collect()).collect();
    let forecasts = screen.lines().find(|line| line.contains("  if it dies")).expect("the forecasts");
    let letters = forecasts.chars().take_while(|letter| *letter != '│').enumerate();
    let starts: Vec<usize> = letters.filter(|(_, letter)| *letter == '?').map(|(at, _)| at).collect();
    let width = starts[1] - starts[0] - 1;
    let read_head = |start: &usize| -> String {
        rows.iter().flat_map(|row| row.iter().skip(start + 1).take(width)).collect()
    };
    starts.iter().map(read_head).map(|head| head.replace(' ', "")).collect()
}

fn assert_distinct(labels: &[String], screen: &str) {
    let distinct: BTreeSet<&String> = labels.iter().collect();
    assert!(labels.len() > 1 && distinct.len() == labels.len(), "{labels:?}\n{screen}");
}

#[test]
fn drawn_names_have_unique_labels_that_stay_while_a_list_scrolls() {
    let priorities = ["CRIT", "HIGH", "norm", "low", "critical", "high", "normal"];
    for (nodes, services) in draw_clusters() {
        let view = with_names(&fixtures::healthy(), &nodes, &services);
        for (width, height) in SIZES {
            let mut cockpit = Keys::over(view.clone(), width, height);
            let home = cockpit.screen();
            assert_distinct(&read_board_heads(&home), &home);
            // Bare tables have no details whose words could be taken for a row.
            cockpit.all(&["2", "W"]);
            let lists: [(&str, usize, usize, &[&str], usize); 5] = [
                ("1", 0, 1, &priorities, services.len()),
                ("2", 2, 1, &["alive"], nodes.len()),
                ("3", 2, 3, &priorities, services.len()),
                ("8", 2, 1, &["alive"], nodes.len()),
                ("9", 0, 3, &["leader", "voter", "learner"], nodes.len()),
            ];
            for (tab, label_at, sign_at, signs, count) in lists {
                // The selection is carried from one list to the next.
                cockpit.all(&[tab, "g"]);
                let mut seen = BTreeSet::new();
                // The Raft screen has no cursor, and shows all its rows at once.
                let scrolls = if tab == "9" { 0 } else { (count - 1).div_ceil(6) };
                for _ in 0..=scrolls {
                    let screen = cockpit.screen();
                    let labels = read_labels(&screen, label_at, sign_at, signs);
                    assert_distinct(&labels, &screen);
                    seen.extend(labels);
                    cockpit.all(&["j"; 6]);
                }
                // A shared label would make them fewer, and a label that changes would make them more.
                assert_eq!(seen.len(), count, "{seen:?}\n{}", cockpit.screen());
            }
        }
    }
}

pub fn assert_has_row(screen: &str, texts: &[&str]) {
    let has_all = |line: &str| texts.iter().all(|text| line.contains(text));
    assert!(screen.lines().any(has_all), "no row with {texts:?}:\n{screen}");
}

#[test]
fn drawn_names_push_out_no_loss_no_table_of_choices_and_no_progress_bar() {
    for (nodes, services) in draw_clusters() {
        let deciding = with_names(&cut_off(), &nodes, &services);
        let draining = with_names(&fixtures::drain(), &nodes, &services);
        for (width, height) in SIZES {
            let mut cockpit = Keys::over(deciding.clone(), width, height);
            let home = cockpit.screen();
            assert_has_row(&home, &["If you wait", "10 min"]);
            assert_has_row(&home, &["do nothing", "in 9:57", "up to 10 min"]);
            cockpit.all(&[":", &format!("type:fence {}", nodes[1]), "enter"]);
            cockpit.foresees(Ok(fixtures::foresight(1_204)));
            assert_has_row(&cockpit.screen(), &["› F fence", "in about 5 s", "up to 9 s"]);
            assert_shows(&Keys::over(draining.clone(), width, height), &["33% 1/3"]);
        }
    }
}
