//! A cockpit driven by named keys, and its screen as text.

pub mod colours;

use std::sync::Arc;

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use quorate_model::ids::Revision;
use quorate_paint::theme::TerminalEnv;
use quorate_tui::{
    App, ClusterConnection, CockpitRequest, CockpitSettings, DrawResult, FenceForecast, Msg, PlanPreview,
    draw, update,
};
use quorate_view::ClusterView;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;

pub struct Keys {
    pub app: App,
    pub outs: Vec<CockpitRequest>,
    pub now_ms: u64,
    size: (u16, u16),
}

impl Keys {
    pub fn new(width: u16, height: u16, settings: CockpitSettings) -> Keys {
        let surroundings = TerminalEnv { locale: "C.UTF-8".into(), ..settings.terminal_env };
        let settings = CockpitSettings { terminal_env: surroundings, attached_to: "n1".into(), ..settings };
        let app = App::new(settings).expect("the built-in theme");
        let mut keys = Keys { app, outs: Vec::new(), now_ms: 1_000_000, size: (width, height) };
        keys.take(Msg::Resize(width, height));
        keys
    }

    pub fn over(view: ClusterView, width: u16, height: u16) -> Keys {
        let mut keys = Keys::new(width, height, CockpitSettings::default());
        keys.take(Msg::Connection(ClusterConnection::Attached { to: "n1".into() }));
        keys.take(Msg::View(Arc::new(view)));
        keys
    }

    /// Opens a cockpit on a terminal that supports only ASCII.
    pub fn ascii(view: ClusterView, width: u16, height: u16) -> Keys {
        let keys = Keys::new(width, height, CockpitSettings::default());
        let surroundings = TerminalEnv { locale: "C".into(), ..TerminalEnv::default() };
        let settings = CockpitSettings {
            terminal_env: surroundings,
            attached_to: "n1".into(),
            ..CockpitSettings::default()
        };
        let mut keys = Keys { app: App::new(settings).expect("the built-in theme"), ..keys };
        keys.take(Msg::Resize(width, height));
        keys.take(Msg::View(Arc::new(view)));
        keys
    }

    /// Answers the pending request for a fence forecast, if there is one.
    pub fn foresees(&mut self, outcome: Result<FenceForecast, String>) -> &mut Keys {
        let asked = self.outs.iter().rev().find_map(|out| match out {
            CockpitRequest::ForecastFence { id, .. } => Some(*id),
            _ => None,
        });
        self.outs.retain(|out| !matches!(out, CockpitRequest::ForecastFence { .. }));
        if let Some(id) = asked {
            self.take(Msg::FenceForecast { id, outcome });
        }
        self
    }

    /// Answers the requests for an outlook and for trends that are due, and on one host those for the last output.
    pub fn looks_out(&mut self, view: &ClusterView) -> &mut Keys {
        for request in self.app.take_queries() {
            if let CockpitRequest::Outlook(query) = request {
                self.take(Msg::Outlook(Ok(Arc::new(crate::fixtures::outlook(view, &query)))));
            } else if let CockpitRequest::Trends { id, query } = request {
                let trends = crate::fixtures::answer_trends(&query, view.at);
                self.take(Msg::Trends { id, outcome: Ok(Arc::new(trends)) });
            } else if view.nodes.len() == 1 {
                crate::fixtures::one_host::answer_last_lines(&mut self.app, &request);
            }
        }
        self
    }

    pub fn take(&mut self, msg: Msg) {
        self.app.set_now(self.now_ms);
        self.outs.extend(update(&mut self.app, msg));
    }

    pub fn resize(&mut self, width: u16, height: u16) {
        self.size = (width, height);
        self.take(Msg::Resize(width, height));
    }

    pub fn wait(&mut self, ms: u64) {
        self.now_ms += ms;
        self.take(Msg::Tick);
    }

    /// Presses a key by name. `type:TEXT` types the text, and `click:TEXT` clicks its first occurrence on the screen.
    pub fn press(&mut self, name: &str) -> &mut Keys {
        if let Some(text) = name.strip_prefix("click:") {
            let screen = self.screen();
            let found = screen.lines().zip(0..).find_map(|(line, row)| {
                Some(Msg::Click(line.split_once(text)?.0.chars().count() as u16, row))
            });
            self.take(found.unwrap_or_else(|| panic!("no {text:?} to click on:\n{screen}")));
            return self;
        }
        if let Some(text) = name.strip_prefix("type:") {
            for c in text.chars() {
                self.take(Msg::Key(KeyEvent::new(KeyCode::Char(c), KeyModifiers::NONE)));
            }
            return self.await_held_key();
        }
        let (rest, modifiers) = match name.strip_prefix("ctrl-") {
            Some(rest) => (rest, KeyModifiers::CONTROL),
            None => (name, KeyModifiers::NONE),
        };
        let code = match rest {
            "enter" => KeyCode::Enter,
            "esc" => KeyCode::Esc,
            "tab" => KeyCode::Tab,
            "backtab" => KeyCode::BackTab,
            "space" => KeyCode::Char(' '),
            "up" => KeyCode::Up,
            "down" => KeyCode::Down,
            "left" => KeyCode::Left,
            "right" => KeyCode::Right,
            "pagedown" => KeyCode::PageDown,
            "backspace" => KeyCode::Backspace,
            other => KeyCode::Char(other.chars().next().expect("a key")),
        };
        // An operator reads a question before answering it.
        if name == "y" {
            self.wait(600);
        }
        let asked = self.outs.len();
        self.take(Msg::Key(KeyEvent::new(code, modifiers)));
        // A confirmation waits for its plan, so an empty plan is supplied here. Tests that care about plans request
        // them before they confirm.
        if let [
            CockpitRequest::PreviewPlan { id, .. }
            | CockpitRequest::PreviewCommands { id, .. }
            | CockpitRequest::PreviewProgram { id, .. },
        ] = self.outs[asked..]
        {
            self.outs.pop();
            let plan = PlanPreview { revision: Revision(0), lines: Vec::new(), digest: String::new() };
            self.take(Msg::PlanPreview { id, outcome: Ok(plan) });
        }
        self.await_held_key()
    }

    fn await_held_key(&mut self) -> &mut Keys {
        if let Some(ms) = self.app.held_key_left_ms() {
            self.wait(ms);
        }
        self
    }

    pub fn all(&mut self, names: &[&str]) -> &mut Keys {
        for name in names {
            self.press(name);
        }
        self
    }

    pub fn draw(&self) -> (Buffer, DrawResult) {
        let mut buffer = Buffer::empty(Rect::new(0, 0, self.size.0, self.size.1));
        let drawn = draw(&self.app, &mut buffer);
        (buffer, drawn)
    }

    pub fn screen(&self) -> String {
        let (buffer, _) = self.draw();
        let mut out = String::new();
        for y in 0..self.size.1 {
            let row: String = (0..self.size.0).map(|x| buffer[(x, y)].symbol()).collect();
            out.push_str(row.trim_end());
            out.push('\n');
        }
        out
    }
}
