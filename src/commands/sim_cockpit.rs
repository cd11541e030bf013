//! Shows a simulated cluster in the cockpit: plays the simulation at an adjustable speed, and shows the view of one
//! node. The operator's commands do not reach the simulation, so that a seed always produces the same run.

use std::sync::{Arc, mpsc as threads};
use std::time::{Duration, Instant};

use anyhow::Context;
use quorate_cockpit::attach::{check_terminal, wait_for_end_signal};
use quorate_cockpit::{CockpitTerminal, desktop, load_settings};
use quorate_proto::error::ApiError;
use quorate_sim::{Playback, SimOptions, SimOutcome};
use quorate_tui::{
    ClusterConnection, Cockpit, CockpitExit, CockpitRequest, Feed, LogRequest, Msg, SimAction,
};
use quorate_view::ClusterView;

const FRAME_INTERVAL: Duration = Duration::from_millis(50);
/// An unchanged view is resent at this interval, so that it does not look stale while the simulation is paused.
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);
/// Speeds, in hundredths of real time.
const SPEED_PERCENTS: [u64; 8] = [5, 10, 25, 50, 100, 200, 500, 2_000];
/// The index of real time.
const NORMAL_SPEED: usize = 4;
/// How far a jump goes, in milliseconds.
const JUMP_MS: u64 = 2_000;
/// The most real time, in milliseconds, that one frame catches up on after a delay.
const MAX_ADVANCE_MS: u64 = 2_000;

/// Plays a simulation until the operator quits. Returns its outcome if it was played to the end.
pub fn play_simulation(seed: u64, options: &SimOptions, title: &str) -> Result<Option<SimOutcome>, ApiError> {
    check_terminal()?;
    let show = || -> anyhow::Result<Option<SimOutcome>> {
        let (request_sender, requests) = threads::channel();
        let cockpit =
            Cockpit::start(load_settings(title)?, request_sender).context("cannot take the terminal")?;
        let player = SimulationPlayer::new(Playback::new(seed, options), title, cockpit.feed());
        let mut screen = CockpitTerminal { cockpit: Some(cockpit) };
        let (done_sender, mut done_receiver) = tokio::sync::oneshot::channel();
        let driver = std::thread::Builder::new().name("sim".to_owned()).spawn(move || {
            let playback = player.run(&requests);
            // The receiver may be gone if the process was asked to terminate.
            let _ = done_sender.send(());
            playback
        })?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let exit = runtime.block_on(async {
            tokio::select! {
                _ = &mut done_receiver => screen.wait_for_end().await,
                signal = wait_for_end_signal() => signal.map(|()| CockpitExit::Stopped),
            }
        })?;
        // Restores the terminal, which also ends the player.
        drop(screen);
        runtime.shutdown_background();
        let playback = driver.join().map_err(|_| anyhow::anyhow!("the simulator crashed"))?;
        match exit {
            CockpitExit::Panicked(why) => {
                anyhow::bail!("the cockpit crashed: {why}")
            }
            _ => Ok(playback.has_ended().then(|| playback.into_outcome())),
        }
    };
    show().map_err(|error| ApiError::from_error(&error))
}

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
    /// True if the node's view was available in the previous frame.
    was_visible: bool,
}

impl SimulationPlayer {
    fn new(playback: Playback, title: &str, feed: Feed) -> Self {
        let title = title.to_owned();
        Self {
            playback,
            title,
            feed,
            node_index: 0,
            paused: false,
            speed_index: NORMAL_SPEED,
            owed: 0,
            view: None,
            was_visible: false,
        }
    }

    fn run(mut self, requests: &threads::Receiver<CockpitRequest>) -> Playback {
        self.playback.play_until(1);
        self.send_view();
        let mut last = Instant::now();
        let mut last_shown = Instant::now();
        loop {
            let had_request = match requests.recv_timeout(FRAME_INTERVAL) {
                Ok(request) => {
                    self.answer_request(request);
                    true
                }
                Err(threads::RecvTimeoutError::Timeout) => false,
                Err(threads::RecvTimeoutError::Disconnected) => return self.playback,
            };
            let now = Instant::now();
            let advanced = self.advance_by(now - last);
            last = now;
            if had_request || advanced || now - last_shown >= REFRESH_INTERVAL {
                last_shown = now;
                self.send_view();
            }
        }
    }

    /// Advances the simulation by the elapsed real time, scaled by the speed. Returns true if anything may have
    /// changed.
    fn advance_by(&mut self, passed: Duration) -> bool {
        if self.paused || self.playback.has_ended() {
            return false;
        }
        let passed = u64::try_from(passed.as_micros()).unwrap_or(u64::MAX).min(MAX_ADVANCE_MS * 1_000);
        // Carry over fractions of a millisecond, so that a slow simulation still advances.
        self.owed += passed * SPEED_PERCENTS[self.speed_index];
        let ms = self.owed / 100_000;
        self.owed %= 100_000;
        self.playback.play_until(self.playback.now_ms() + ms);
        ms > 0
    }

    fn answer_request(&mut self, request: CockpitRequest) {
        match request {
            CockpitRequest::ControlSimulation(action) => self.apply_action(action),
            CockpitRequest::Submit { id, .. }
            | CockpitRequest::TestFence { id, .. }
            | CockpitRequest::SaveFile { id, .. }
            | CockpitRequest::ControlDemoNode { id, .. } => {
                let outcome = Err("this cluster is simulated: it does not accept commands".to_owned());
                self.feed.send(Msg::CommandResult { id, outcome });
            }
            CockpitRequest::PreviewPlan { id, .. } | CockpitRequest::PreviewCommands { id, .. } => {
                let outcome = Err("previews are not available in a simulation".to_owned());
                self.feed.send(Msg::PlanPreview { id, outcome });
            }
            CockpitRequest::ForecastFence { id, .. } => {
                let outcome = Err("previews are not available in a simulation".to_owned());
                self.feed.send(Msg::FenceForecast { id, outcome });
            }
            CockpitRequest::Logs(LogRequest::Open { stream, .. }) => {
                let ended = Some("simulated processes write nothing".to_owned());
                self.feed.send(Msg::LogLines { stream, lines: Vec::new(), ended });
            }
            CockpitRequest::Outlook(_) => {
                self.feed.send(Msg::Outlook(Err("this is a simulation".to_owned())));
            }
            CockpitRequest::Trends { id, .. } => {
                self.feed.send(Msg::Trends {
                    id,
                    outcome: Err("a simulation records no requests or loads".to_owned()),
                });
            }
            CockpitRequest::Copy(text) => desktop::copy_through_tmux(text, self.feed.clone()),
            CockpitRequest::Remember(memory) => desktop::save_memory(&memory),
            // The cockpit handles quitting and repainting itself. The other requests do not apply to a simulation.
            CockpitRequest::Logs(
                LogRequest::Close { .. } | LogRequest::ReadPage { .. } | LogRequest::CancelPage,
            )
            | CockpitRequest::Repaint
            | CockpitRequest::Suspend
            | CockpitRequest::List(_)
            | CockpitRequest::Releases { .. }
            | CockpitRequest::Run { .. }
            | CockpitRequest::Deploy(_)
            | CockpitRequest::PreviewProgram { .. }
            | CockpitRequest::LendTerminal(_)
            | CockpitRequest::Attach(_)
            | CockpitRequest::SwitchCluster(_)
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
                let why = "its process is dead or frozen; v looks from another node".to_owned();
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
        let last = self.playback.story().last().map(|event| format!(" | {}: {}", event.who, event.what));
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
    use quorate_sim::Scenario;

    use super::*;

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
