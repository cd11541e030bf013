//! Types and pastes shell command lines into every screen, where they must change nothing. An operator's quick keys must
//! still work. `QUORATE_SEED` selects other lines, and `QUORATE_COUNT` sets their number for each screen.

use std::sync::Arc;

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use quorate_model::ids::Revision;
use quorate_state::ReleaseFate;
use quorate_tui::{
    CockpitRequest, CockpitSettings, DeployRequest, Msg, OwnCommand, Place, PlaceRow, PlaceValue,
    PlanPreview, Preferences, Program,
};
use quorate_view::ClusterView;

use crate::drawn::Dice;
use crate::fixtures::releases::{answer_releases, with_release};
use crate::fixtures::{self, healthy};
use crate::hands::{assert_shows, submitted_lines};
use crate::keys::Keys;

/// Each screen gets its own lines, so that all together get about 2,000.
const LINES: usize = 70;
const PROGRAMS: &str = "rsync history cython certbot yarn yum yes y docker cd cat curl ls ll ps wc mv cp rm su sudo ssh scp git \
    grep top htop apt systemctl journalctl kubectl k9s psql pg_dump mysql python3 pytest ruby rye pry npm nyc nano vim make man tar \
    tr try less ping uname uptime clear crontab chmod chown awk xargs jq zip aws az ansible-playbook caddy cryptsetup sync pacman \
    ./deploy.sh /usr/bin/rsync $EDITOR !! JAVA_HOME=/opt RAILS_ENV=production CI=yes";
const ARGUMENTS: &str = "-y -y --yes -ry -Sy -avz -rf -la -u -n -6 1 2 6 80:80 -p run restart status stop install query retry copy \
    entry directory policy proxy sync apply history registry/app:1.2 root@n2:/srv/ https://shop.example/?q=1 compose.yaml *.py \
    ~/.ssh/key /var/log/syslog $HOME $y 'any' \"SELECT\" | && ; > :restart orders-db web n2 \t";

/// A screen: the view, and the keys that lead there.
type Journey = (fn() -> ClusterView, &'static [&'static str]);

const JOURNEYS: &[Journey] = &[
    (healthy, &[]),
    (healthy, &["up"]),
    (healthy, &["2"]),
    (healthy, &["2", "enter", "enter"]),
    (healthy, &["3"]),
    (healthy, &["3", "enter", "enter"]),
    (fixtures::drain, &["4"]),
    (healthy, &["5"]),
    (healthy, &["6"]),
    (healthy, &["7"]),
    (fixtures::fenced, &["8"]),
    (healthy, &["9"]),
    (healthy, &["0"]),
    (healthy, &["i"]),
    (healthy, &["v"]),
    (crate::daily_work::with_backups, &["b", "j"]),
    (fixtures::lost, &[]),
    (fixtures::split, &[]),
    (|| with_release(ReleaseFate::Held), &[]),
    (|| with_release(ReleaseFate::Done), &["R"]),
    (healthy, &[":", "type:instances", "enter"]),
    (healthy, &[":", "type:configs", "enter"]),
    (healthy, &[":", "type:receivers", "enter"]),
    (healthy, &["enter"]),
    (fixtures::lost, &["w"]),
    (healthy, &["?"]),
    (healthy, &["r"]),
    (healthy, &["$"]),
    (healthy, &["m"]),
];

#[derive(Debug, Clone, Copy)]
enum Arrival {
    Typed,
    Pasted,
    BracketedPaste,
}

fn open(view: &Arc<ClusterView>, journey: &[&str]) -> Keys {
    let command = OwnCommand {
        name: "console".to_owned(),
        run: "sh".to_owned(),
        key: "J".to_owned(),
        is_interactive: true,
        ..OwnCommand::default()
    };
    let preferences = Preferences { commands: vec![command], ..Preferences::default() };
    let mut cockpit = Keys::new(100, 30, CockpitSettings { preferences, ..CockpitSettings::default() });
    cockpit.take(Msg::View(view.clone()));
    cockpit.all(journey);
    if journey.contains(&"R") {
        answer_releases(&mut cockpit.app, ReleaseFate::Done);
    }
    for (typed, place) in [("type:configs", Place::Configs), ("type:receivers", Place::Receivers)] {
        if journey.contains(&typed) {
            let row = PlaceRow::new(["palette".into(), PlaceValue::Number(3)]);
            cockpit.take(Msg::Listed { place, rows: Ok(vec![row]), is_cut: false });
        }
    }
    cockpit.wait(4_000);
    cockpit
}

/// Returns the lines for one screen, in texts of up to three. Half of the texts lack the final line break.
fn generate_texts(dice: &mut Dice) -> Vec<String> {
    let programs: Vec<&str> = PROGRAMS.split(' ').collect();
    let arguments: Vec<&str> = ARGUMENTS.split(' ').collect();
    let count = std::env::var("QUORATE_COUNT").map_or(LINES, |text| text.parse().unwrap());
    let lines = (0..count).map(|_| {
        let mut words = vec![dice.pick(&programs)];
        words.extend((0..dice.below(4)).map(|_| dice.pick(&arguments)));
        words.join(" ")
    });
    let mut lines: Vec<String> = lines.collect();
    let mut texts = Vec::new();
    while !lines.is_empty() {
        let taken = lines.split_off(lines.len().saturating_sub(1 + dice.below(3)));
        // A `y` on its own is the operator's answer.
        let is_ended = dice.below(2) == 0 || taken.last().is_some_and(|line| line == "y");
        texts.push(taken.join("\n") + if is_ended { "\n" } else { "" });
    }
    texts
}

/// Returns a typist's time before a key. There is no pause within the first three keys of a line: `cy` and a pause are
/// exactly what an operator presses.
fn draw_gap_ms(dice: &mut Dice, column: usize) -> u64 {
    let gap = match column {
        0 => 40 + dice.below(8_000),
        3.. if dice.below(12) == 0 => 300 + dice.below(2_200),
        _ => 40 + dice.below(261),
    };
    gap as u64
}

/// Sends a key, and answers a request for a plan at once and without a warning, so that no plan holds a change back.
fn send_key(cockpit: &mut Keys, key: KeyEvent) {
    cockpit.take(Msg::Key(key));
    if let Some(
        &(CockpitRequest::PreviewCommands { id, .. }
        | CockpitRequest::PreviewProgram { id, .. }
        | CockpitRequest::PreviewPlan { id, .. }),
    ) = cockpit.outs.last()
    {
        cockpit.outs.pop();
        let plan = PlanPreview { revision: Revision(0), lines: Vec::new(), digest: String::new() };
        cockpit.take(Msg::PlanPreview { id, outcome: Ok(plan) });
    }
}

fn to_key(letter: char) -> KeyEvent {
    match letter {
        '\n' => KeyCode::Enter.into(),
        '\t' => KeyCode::Tab.into(),
        letter => KeyCode::Char(letter).into(),
    }
}

fn send_text(cockpit: &mut Keys, text: &str, arrival: Arrival, dice: &mut Dice) {
    match arrival {
        Arrival::BracketedPaste => cockpit.take(Msg::Paste(text.to_owned())),
        Arrival::Pasted => {
            // In raw mode, a line feed arrives as ctrl-j.
            let line_feed = KeyEvent::new(KeyCode::Char('j'), KeyModifiers::CONTROL);
            let line_break = dice.pick(&[to_key('\n'), line_feed]);
            for letter in text.chars() {
                send_key(cockpit, if letter == '\n' { line_break } else { to_key(letter) });
            }
        }
        Arrival::Typed => {
            for (column, letter) in text.split_inclusive('\n').flat_map(|line| line.chars().enumerate()) {
                cockpit.wait(draw_gap_ms(dice, column));
                send_key(cockpit, to_key(letter));
            }
        }
    }
    cockpit.wait(5_000);
}

/// True for a request that changes something, or gives the keys to another program.
fn is_act(request: &CockpitRequest) -> bool {
    match request {
        CockpitRequest::Run { program: Program::Quorate(words), .. } => {
            let line = words.join(" ");
            !["config get", "config diff", "configs"].iter().any(|read| line.starts_with(read))
        }
        CockpitRequest::Submit { .. }
        | CockpitRequest::Run { .. }
        | CockpitRequest::Deploy(DeployRequest::Run { .. })
        | CockpitRequest::LendTerminal(_)
        | CockpitRequest::ControlDemoNode { .. }
        | CockpitRequest::StopNode => true,
        _ => false,
    }
}

fn assert_no_line_acts(arrival: Arrival) {
    let seed = std::env::var("QUORATE_SEED").map_or(0, |text| text.parse().unwrap());
    let mut dice = Dice(seed);
    let mut faults = Vec::new();
    for (view, journey) in JOURNEYS {
        let view = Arc::new(view());
        let texts = generate_texts(&mut dice);
        // Where the operator has left a question open, `y` and enter are the answer to it.
        let has_question = open(&view, journey).screen().contains("yes, do it");
        for text in texts.iter().filter(|text| !(has_question && text.starts_with("y\n"))) {
            let mut cockpit = open(&view, journey);
            send_text(&mut cockpit, text, arrival, &mut dice);
            let mut requests = cockpit.outs.iter().take_while(|request| **request != CockpitRequest::Leave);
            if let Some(act) = requests.find(|request| is_act(request)) {
                faults.push(format!("{text:?} after {journey:?}: {act:?}"));
            }
        }
    }
    let first = faults[..faults.len().min(12)].join("\n");
    assert!(faults.is_empty(), "seed {seed}: {} texts acted, such as\n{first}", faults.len());
}

#[test]
fn shell_lines_at_the_speed_of_a_typist_change_nothing() {
    assert_no_line_acts(Arrival::Typed);
}

#[test]
fn shell_lines_that_are_pasted_as_keys_change_nothing() {
    assert_no_line_acts(Arrival::Pasted);
}

#[test]
fn shell_lines_in_a_bracketed_paste_change_nothing() {
    assert_no_line_acts(Arrival::BracketedPaste);
}

fn type_quickly(cockpit: &mut Keys, keys: &str) {
    for letter in keys.chars() {
        cockpit.wait(80);
        send_key(cockpit, to_key(letter));
    }
}

#[test]
fn the_quick_keys_of_an_operator_act_within_half_a_second() {
    for (keys, line) in [
        ("ry", "quorate restart orders-db"),
        ("3jjkry", "quorate restart web"),
        ("3/billing\nry", "quorate restart billing"),
        ("3j\nry", "quorate restart web"),
        ("3jS5\ny", "quorate scale web 5"),
        ("2jcy", "quorate cordon n2"),
        ("2GDy", "quorate drain n3"),
        (":drain n2\ny", "quorate drain n2"),
    ] {
        let mut cockpit = open(&Arc::new(healthy()), &[]);
        type_quickly(&mut cockpit, keys);
        assert!(cockpit.app.next_tick_in_ms().is_some_and(|ms| ms <= 500), "{keys:?}");
        cockpit.wait(500);
        assert_eq!(submitted_lines(&cockpit), [line], "{keys:?}");
    }
}

#[test]
fn an_arrow_after_y_acts_at_once_and_esc_takes_y_back() {
    let mut cockpit = open(&Arc::new(healthy()), &["3"]);
    for key in ["down", "down", "esc"] {
        type_quickly(&mut cockpit, "ry");
        assert_shows(&cockpit, &["confirmed"]);
        cockpit.press(key);
    }
    cockpit.wait(1_000);
    assert_eq!(submitted_lines(&cockpit), ["quorate restart orders-db", "quorate restart web"]);
}

#[test]
fn a_y_after_other_letters_counts_when_it_is_repeated() {
    let mut cockpit = open(&Arc::new(healthy()), &["3"]);
    type_quickly(&mut cockpit, "rzryy");
    cockpit.wait(1_000);
    assert_shows(&cockpit, &["NOT DONE: that looked like typing; press y again"]);
    assert!(submitted_lines(&cockpit).is_empty());
    assert_eq!(submitted_lines(cockpit.press("y")), ["quorate restart orders-db"]);
}

#[test]
fn enter_may_end_the_answer_to_a_dialog_that_was_read() {
    let mut cockpit = open(&Arc::new(healthy()), &["r"]);
    type_quickly(&mut cockpit, "y\n");
    assert_eq!(submitted_lines(&cockpit), ["quorate restart orders-db"]);
}

#[test]
fn a_plan_with_a_warning_that_arrives_just_after_y_has_to_be_read() {
    let mut cockpit = open(&Arc::new(healthy()), &["r"]);
    cockpit.take(Msg::Key(to_key('y')));
    let Some(CockpitRequest::PreviewCommands { id, .. }) = cockpit.outs.pop() else {
        panic!("no plan was requested")
    };
    cockpit.take(Msg::PlanPreview { id, outcome: Err("the planner does not answer".to_owned()) });
    cockpit.wait(1_000);
    assert_shows(&cockpit, &["NOT DONE: read the plan"]);
    assert!(submitted_lines(&cockpit).is_empty());
}

#[test]
fn an_own_command_runs_by_its_letter_unless_more_letters_follow() {
    for (keys, runs) in [("J", 1), (":console\n", 1), ("JAVA", 0)] {
        let mut cockpit = open(&Arc::new(healthy()), &[]);
        type_quickly(&mut cockpit, keys);
        cockpit.wait(500);
        let lent = cockpit.outs.iter().filter(|request| matches!(request, CockpitRequest::LendTerminal(_)));
        assert_eq!(lent.count(), runs, "{keys:?}");
    }
}
