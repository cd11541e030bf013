//! Sends random keys, clicks, pastes, sizes and views to the cockpit, on several kinds of terminal. Nothing may panic,
//! and no change may be requested without its confirmation. `QUORATE_ROUNDS` makes the run longer, and `QUORATE_SEED`
//! selects a different run.

use std::sync::Arc;

use quorate_paint::theme::TerminalEnv;
use quorate_state::command::Command;
use quorate_tui::{CockpitRequest, CockpitSettings, DemoAction, Msg};

use crate::fixtures;
use crate::keys::Keys;

const KEYS: &str = "1 1 1 2 3 4 5 6 7 8 9 j j k g G h left right right up down enter enter esc esc esc esc esc esc tab backtab space \
    backspace pagedown w p l m m d e S R r s a X D c u F t A x o O U f n K ! : ? / y y Y z W M Q ctrl-x ctrl-s ctrl-a ctrl-z é 日 { # \
    type:n2 type:web type:orders-db type::scale type::move type::drain";

pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit
    }

    pub fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }
}

/// Returns the keys that may confirm this request, or `None` if the request changes nothing.
fn confirming_keys(request: &CockpitRequest) -> Option<&'static [&'static str]> {
    Some(match request {
        CockpitRequest::Submit { command, .. } => match **command {
            Command::Fence { .. }
            | Command::AttestDead { .. }
            | Command::StopService { .. }
            | Command::DeleteService { .. } => &["ctrl-x"],
            _ => &["y"],
        },
        CockpitRequest::ControlDemoNode {
            action: DemoAction::Thaw | DemoAction::Heal | DemoAction::Revive,
            ..
        } => &["y", "t", "h", "r"],
        CockpitRequest::Deploy(quorate_tui::DeployRequest::Run { .. }) => &["y", "ctrl-x"],
        CockpitRequest::ControlDemoNode { .. } | CockpitRequest::StopNode => &["y"],
        _ => return None,
    })
}

#[test]
fn drawn_input_never_panics_and_never_acts_unconfirmed() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    let views = [
        fixtures::healthy(),
        fixtures::healthy(),
        fixtures::drain(),
        fixtures::empty(),
        fixtures::to_be_fenced(),
        fixtures::split(),
        fixtures::big(40, 100),
    ]
    .map(Arc::new);
    let keys: Vec<&str> = KEYS.split_whitespace().collect();
    let mut acts = 0;
    for seed in (number("QUORATE_SEED", 0)..).take(number("QUORATE_ROUNDS", 24) as usize) {
        println!("seed {seed}");
        let mut dice = Dice(seed);
        let is_read_only = seed % 6 == 0;
        let term = dice.pick(&["linux", "xterm", "tmux-256color", "xterm-direct"]).to_owned();
        let terminal_env = TerminalEnv { term, no_color: seed % 5 == 0, ..TerminalEnv::default() };
        let mut cockpit =
            Keys::new(80, 24, CockpitSettings { terminal_env, is_read_only, ..CockpitSettings::default() });
        let mut view = views[0].clone();
        let mut planned: Vec<&str> = Vec::new();
        for _ in 0..400 {
            let mut key = "";
            match dice.below(24) {
                _ if !planned.is_empty() => {
                    key = planned.remove(0);
                    cockpit.press(key);
                }
                // Drawn keys look like text, so they rarely get as far as an answer that counts.
                8 => planned = vec!["esc", dice.pick(&["r", "c", "D"]), "y"],
                0 => {
                    let (width, height) = if dice.below(60) == 0 {
                        (500, 200)
                    } else {
                        dice.pick(&[(12, 8), (40, 30), (130, 50)])
                    };
                    cockpit.resize(1 + dice.below(width) as u16, 1 + dice.below(height) as u16);
                }
                1 => view = dice.pick(&views),
                2 => cockpit.take(Msg::View(view.clone())),
                3 => cockpit.take(Msg::Paste("y\r\u{18}c日\u{1b}[2J\ny".into())),
                4 => cockpit.take(Msg::Wheel { is_up: dice.below(2) == 0 }),
                5 | 6 => cockpit.take(Msg::Click(dice.below(80) as u16, dice.below(24) as u16)),
                7 => cockpit.looks_out(&view).foresees(Ok(fixtures::foresight(9_999))).wait(300),
                _ => {
                    key = dice.pick(&keys);
                    cockpit.press(key);
                }
            }
            let is_pressed = |wanted: &&str| {
                key == *wanted || key.strip_prefix("type:").is_some_and(|text| text.contains(wanted))
            };
            for request in std::mem::take(&mut cockpit.outs) {
                if let Some(allowed) = confirming_keys(&request) {
                    assert!(
                        !is_read_only && allowed.iter().any(is_pressed),
                        "seed {seed}: {key:?} made {request:?}"
                    );
                    acts += 1;
                }
            }
            assert!(
                cockpit.draw().0.content.iter().all(|cell| !cell.symbol().contains(char::is_control)),
                "seed {seed}"
            );
        }
    }
    assert!(acts > 0, "the keys never got as far as an act");
}
