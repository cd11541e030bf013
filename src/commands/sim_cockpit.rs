//! The cockpit over a simulated cluster: a simulation is played in real time, faster or slower, and the cockpit shows
//! the view of one of its nodes. Requests of the operator do not reach the simulation, so that a seed always gives the
//! same run.

use std::sync::mpsc as threads;
use std::time::{Duration, Instant};

use anyhow::Context;
use quorate_core::sim::{Playback, SimOptions, SimOutcome};
use quorate_core::view::ClusterView;
use quorate_tui::{
    ClusterConnection, Cockpit, CockpitExit, CockpitRequest, Feed, LogRequest, Msg, SimAction,
};
use std::sync::Arc;

use crate::api::error::ApiError;
use crate::cockpit::local_node::{check_terminal, wait_for_end_signal};
use crate::cockpit::{CockpitTerminal, desktop, load_settings};

/// Between two views.
const FRAME_INTERVAL: Duration = Duration::from_millis(50);
/// An unchanged view is sent this often, so that it does not seem old while the simulation stands still.
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);
/// Speeds, in hundredths of real time.
const SPEED_PERCENTS: [u64; 8] = [5, 10, 25, 50, 100, 200, 500, 2_000];
/// The index of real time.
const NORMAL_SPEED: usize = 4;
/// How far a jump goes, in milliseconds.
const JUMP_MS: u64 = 2_000;
/// No step plays more than this at once, in milliseconds, however late it comes.
const MAX_ADVANCE_MS: u64 = 2_000;

/// Plays a simulation until the operator leaves. Gives its outcome, if it was played to its end.
pub fn play_simulation(seed: u64, options: &SimOptions, what: &str) -> Result<Option<SimOutcome>, ApiError> {
    check_terminal()?;
    let shown = || -> anyhow::Result<Option<SimOutcome>> {
        let (outs, wanted) = threads::channel();
        let cockpit = Cockpit::start(load_settings(what)?, outs).context("cannot take the terminal")?;
        let player = SimulationPlayer::new(Playback::new(seed, options), what, cockpit.feed());
        let mut screen = CockpitTerminal { cockpit: Some(cockpit) };
        let (done, mut over) = tokio::sync::oneshot::channel();
        let driver = std::thread::Builder::new().name("sim".to_owned()).spawn(move || {
            let play = player.run(&wanted);
            // Nobody waits for it once the process was told to end.
            let _ = done.send(());
            play
        })?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let ended = runtime.block_on(async {
            tokio::select! {
                _ = &mut over => screen.wait_for_end().await,
                told = wait_for_end_signal() => told.map(|()| CockpitExit::Stopped),
            }
        })?;
        // Restores the terminal, and so ends the player.
        drop(screen);
        runtime.shutdown_background();
        let play = driver.join().map_err(|_| anyhow::anyhow!("the simulator broke off"))?;
        match ended {
            CockpitExit::Panicked(why) => {
                anyhow::bail!("the cockpit broke off and gave the terminal back: {why}")
            }
            _ => Ok(play.has_ended().then(|| play.into_outcome())),
        }
    };
    shown().map_err(|error| ApiError::from_error(&error))
}

/// A simulation that is shown in the cockpit.
struct SimulationPlayer {
    playback: Playback,
    title: String,
    feed: Feed,
    node_index: usize,
    paused: bool,
    speed_index: usize,
    /// Simulated time that was not played yet, in hundredths of a microsecond.
    owed: u64,
    view: Option<Arc<ClusterView>>,
    /// Was the node's view available the last time?
    was_visible: bool,
}

impl SimulationPlayer {
    fn new(play: Playback, what: &str, feed: Feed) -> Self {
        let what = what.to_owned();
        Self {
            playback: play,
            title: what,
            feed,
            node_index: 0,
            paused: false,
            speed_index: NORMAL_SPEED,
            owed: 0,
            view: None,
            was_visible: false,
        }
    }

    fn run(mut self, wanted: &threads::Receiver<CockpitRequest>) -> Playback {
        self.playback.play_until(1);
        self.send_view();
        let (mut last, mut shown) = (Instant::now(), Instant::now());
        loop {
            let asked = match wanted.recv_timeout(FRAME_INTERVAL) {
                Ok(out) => {
                    self.answer_request(out);
                    true
                }
                Err(threads::RecvTimeoutError::Timeout) => false,
                Err(threads::RecvTimeoutError::Disconnected) => return self.playback,
            };
            let now = Instant::now();
            let moved = self.advance_by(now - last);
            last = now;
            if asked || moved || now - shown >= REFRESH_INTERVAL {
                shown = now;
                self.send_view();
            }
        }
    }

    /// Plays as much as has passed in real time; true if anything may have changed.
    fn advance_by(&mut self, passed: Duration) -> bool {
        if self.paused || self.playback.has_ended() {
            return false;
        }
        let passed = u64::try_from(passed.as_micros()).unwrap_or(u64::MAX).min(MAX_ADVANCE_MS * 1_000);
        // In hundredths of a microsecond times the speed, so that slow simulations move at all.
        self.owed += passed * SPEED_PERCENTS[self.speed_index];
        let ms = self.owed / 100_000;
        self.owed %= 100_000;
        self.playback.play_until(self.playback.now_ms() + ms);
        ms > 0
    }

    fn answer_request(&mut self, out: CockpitRequest) {
        match out {
            CockpitRequest::ControlSimulation(action) => self.apply_action(action),
            CockpitRequest::Submit { id, .. }
            | CockpitRequest::TestFence { id, .. }
            | CockpitRequest::ControlDemoNode { id, .. } => {
                let outcome =
                    Err("this cluster is simulated: nothing that is asked here reaches it".to_owned());
                self.feed.send(Msg::CommandResult { id, outcome });
            }
            CockpitRequest::PreviewPlan { id, .. } | CockpitRequest::PreviewCommands { id, .. } => {
                let outcome = Err("a simulated cluster plans for itself alone".to_owned());
                self.feed.send(Msg::PlanPreview { id, outcome });
            }
            CockpitRequest::ForecastFence { id, .. } => {
                let outcome = Err("a simulated cluster plans for itself alone".to_owned());
                self.feed.send(Msg::FenceForecast { id, outcome });
            }
            CockpitRequest::Logs(LogRequest::Open { stream, .. }) => {
                let ended = Some("simulated processes write nothing".to_owned());
                self.feed.send(Msg::LogLines { stream, lines: Vec::new(), ended });
            }
            CockpitRequest::Outlook(_) => {
                self.feed.send(Msg::Outlook(Err("this is a simulation".to_owned())));
            }
            CockpitRequest::Copy(text) => desktop::copy_through_tmux(text, self.feed.clone()),
            CockpitRequest::Remember(memory) => desktop::save_memory(&memory),
            // The cockpit ends by itself, and draws on its own terminal.
            CockpitRequest::Logs(LogRequest::Close { .. })
            | CockpitRequest::Repaint
            | CockpitRequest::Past { .. }
            | CockpitRequest::Leave
            | CockpitRequest::StopNode => {}
        }
    }

    fn apply_action(&mut self, action: SimAction) {
        let now = self.playback.now_ms();
        match action {
            SimAction::Pause => self.paused = !self.paused,
            SimAction::Step => {
                self.paused = true;
                self.playback.play_to_next();
            }
            SimAction::Faster => self.speed_index = (self.speed_index + 1).min(SPEED_PERCENTS.len() - 1),
            SimAction::Slower => self.speed_index = self.speed_index.saturating_sub(1),
            SimAction::Back => self.playback.play_until(now.saturating_sub(JUMP_MS).max(1)),
            SimAction::Forward => self.playback.play_until(now + JUMP_MS),
            SimAction::NextNode => {
                self.node_index = (self.node_index + 1) % self.playback.node_names().len().max(1);
                (self.view, self.was_visible) = (None, false);
            }
        }
    }

    fn send_view(&mut self) {
        self.feed.send(Msg::Banner(self.describe_progress()));
        let name =
            self.playback.node_names().get(self.node_index).map(ToString::to_string).unwrap_or_default();
        match self.playback.node_view(self.node_index, self.view.as_deref()) {
            Some(view) => {
                if !self.was_visible {
                    self.feed.send(Msg::Connection(ClusterConnection::Attached { to: name }));
                }
                self.was_visible = true;
                let view = Arc::new(view);
                self.view = Some(view.clone());
                self.feed.send(Msg::View(view));
            }
            None => {
                self.was_visible = false;
                let why = "its node process is dead or stands still; v looks from another node".to_owned();
                self.feed.send(Msg::Connection(ClusterConnection::Lost { from: name, why }));
            }
        }
    }

    /// The simulated time, the speed, and the last event.
    fn describe_progress(&self) -> String {
        let now = self.playback.now_ms();
        let state = match (self.playback.has_ended(), self.paused) {
            (true, _) => "ENDED".to_owned(),
            (false, true) => "PAUSED".to_owned(),
            (false, false) => {
                let speed = SPEED_PERCENTS[self.speed_index];
                format!("playing x{}", speed as f64 / 100.0)
            }
        };
        let last = self.playback.story().last().map(|told| format!(" | {}: {}", told.who, told.what));
        format!(
            "{} at {}.{:02} s, {state}{}",
            self.title,
            now / 1_000,
            now % 1_000 / 10,
            last.unwrap_or_default()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::sim::Scenario;

    /// A simulation in which nothing goes wrong.
    fn player() -> SimulationPlayer {
        let text =
            "about: a quiet world\nservices: [db]\nlasts: 6s\nsteps: [{at: 3500ms, do: transfer to n2}]\n";
        let scenario = Scenario::parse(text).unwrap();
        SimulationPlayer::new(Playback::new(scenario.seed, &scenario.to_options()), "quiet", Feed::default())
    }

    #[test]
    fn time_passes_by_the_speed_and_not_while_it_is_paused() {
        let mut player = player();
        assert!(player.advance_by(Duration::from_millis(500)));
        assert_eq!(player.playback.now_ms(), 500);
        player.apply_action(SimAction::Slower);
        player.advance_by(Duration::from_millis(500));
        assert_eq!(player.playback.now_ms(), 750);
        player.apply_action(SimAction::Pause);
        assert!(!player.advance_by(Duration::from_secs(1)));
        assert_eq!(player.playback.now_ms(), 750);
        assert!(player.describe_progress().contains("0.75 s, PAUSED"), "{}", player.describe_progress());
    }

    #[test]
    fn the_world_is_stepped_and_sought_in_and_looked_at_from_each_node() {
        let mut player = player();
        player.playback.play_until(3_000);
        player.apply_action(SimAction::Step);
        assert!(player.paused && player.playback.now_ms() >= 3_000);
        let story = player.playback.story().to_vec();
        let at = player.playback.now_ms();
        player.apply_action(SimAction::Back);
        assert_eq!(player.playback.now_ms(), at - JUMP_MS);
        player.apply_action(SimAction::Forward);
        assert_eq!(player.playback.now_ms(), at);
        assert!(player.playback.story().starts_with(&story[..story.len() - 1]));
        player.send_view();
        let me = |player: &SimulationPlayer| player.view.as_ref().map(|view| view.me.to_string());
        assert_eq!(me(&player).as_deref(), Some("n1"));
        player.apply_action(SimAction::NextNode);
        player.send_view();
        assert_eq!(me(&player).as_deref(), Some("n2"));
    }
}
