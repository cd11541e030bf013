//! Browsing of recorded views. From the first step on, live views are held back and the cluster cannot be changed.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_model::ids::NodeId;
use quorate_model::units::WallMs;
use quorate_paint::format;
use quorate_view::{ClusterKind, HistoryStep, PastView, Severity};

use crate::app::App;
use crate::commands::UiCommand;
use crate::location::{Location, ScreenId};
use crate::msg::CockpitRequest;
use crate::timeline;

const JUMP_MS: u64 = 5 * 60_000;
/// The most queued steps, so that stepping stops soon after a held key is released.
const MAX_WAITING_STEPS: usize = 4;
/// A running node records a view at least this often.
const MAX_GAP_MS: u64 = 90_000;

#[derive(Debug)]
pub(crate) struct PastPosition {
    /// The requested time. The shown view may be older, if nothing was recorded in between.
    at: WallMs,
    /// The node that was queried last, even if it had no recording.
    asked_node: NodeId,
    /// The start of the history, known once a recorded view has arrived.
    pub oldest: Option<WallMs>,
    /// The queued steps. The first one is awaiting its answer.
    steps: VecDeque<UiCommand>,
    /// When the first step was asked for.
    asked_ms: u64,
}

impl App {
    /// Enters history mode, unless already in it, and holds back the live view.
    fn enter_past(&mut self, at: WallMs, asked_node: NodeId) -> &mut PastPosition {
        if self.past.is_none() {
            self.held_view = self.held_view.take().or_else(|| self.view.clone());
            (self.frozen, self.outlook, self.queries.last_lines) = (true, Arc::default(), Default::default());
            // Leave the log screen: output is not recorded, and an open log would keep showing the present.
            self.history.retain(|place| place.screen != ScreenId::Logs);
            if self.location.screen == ScreenId::Logs {
                self.location = Location::new(ScreenId::Overview);
            }
            self.tables.values_mut().for_each(|table| table.fetched = None);
            self.queries.outlook_error = Some("it is not recorded".to_owned());
        }
        self.past.get_or_insert(PastPosition {
            at,
            asked_node,
            oldest: None,
            steps: VecDeque::new(),
            asked_ms: 0,
        })
    }

    pub(crate) fn show_past(&mut self, found: PastView) {
        self.enter_past(found.view.at, found.view.me.clone()).oldest = Some(found.oldest);
        self.show_view(found.view);
    }

    /// Returns to the live view, if there is one.
    pub(crate) fn leave_past(&mut self) {
        let Some(view) = self.held_view.take() else {
            let why = if self.settings.is_replay { "a replay has no live view" } else { "no node answers" };
            return self.show_notice(Severity::Notice, why);
        };
        self.show_view(view);
        // The held view keeps its real age.
        self.received_ms = self.last_live_ms;
        (self.past, self.frozen, self.queries.outlook_error) = (None, false, None);
    }

    pub(crate) fn step_through_past(&mut self, step: UiCommand) -> Vec<CockpitRequest> {
        let Some(view) = self.view.clone() else { return Vec::new() };
        let steps = &mut self.enter_past(view.at, view.me.clone()).steps;
        if steps.len() < MAX_WAITING_STEPS {
            steps.push_back(step);
        }
        if steps.len() == 1 { self.ask_for_step().into_iter().collect() } else { Vec::new() }
    }

    /// Asks for the view that was recorded at a time.
    pub(crate) fn go_to_time(&mut self, at: WallMs) -> Vec<CockpitRequest> {
        let Some(view) = self.view.clone() else { return Vec::new() };
        if view.cluster.kind == ClusterKind::Sim {
            self.show_notice(Severity::Notice, "a simulation has no recording");
            return Vec::new();
        }
        let past = self.enter_past(view.at, view.me.clone());
        if !past.steps.is_empty() {
            return Vec::new();
        }
        past.at = at;
        past.steps.push_back(UiCommand::PastIncident);
        self.ask_for_step().into_iter().collect()
    }

    pub(crate) fn go_to_incident(&mut self, is_back: bool) -> Vec<CockpitRequest> {
        let from = self.past.as_ref().map(|past| past.at).or(self.view.as_ref().map(|view| view.at));
        let found = self
            .present_view()
            .zip(from)
            .and_then(|(view, from)| timeline::find_incident(view, from, is_back));
        if found.is_none() {
            self.show_notice(
                Severity::Notice,
                format!("the recent events show no {} incident", if is_back { "earlier" } else { "later" }),
            );
        }
        found.map_or_else(Vec::new, |at| self.go_to_time(at))
    }

    fn ask_for_step(&mut self) -> Option<CockpitRequest> {
        let past = self.past.as_mut()?;
        let view = self.view.as_ref()?;
        let mut node = view.me.clone();
        let mut step = HistoryStep::At;
        match past.steps.front()? {
            UiCommand::PastBack => (past.at, step) = (view.at, HistoryStep::Back),
            UiCommand::PastForward => (past.at, step) = (view.at, HistoryStep::Forward),
            UiCommand::PastIncident => {}
            UiCommand::PastJumpBack => past.at.0 = past.at.0.saturating_sub(JUMP_MS),
            UiCommand::PastJumpForward => past.at.0 = past.at.0.saturating_add(JUMP_MS),
            _ => {
                node = view
                    .nodes
                    .keys()
                    .find(|other| **other > past.asked_node)
                    .or(view.nodes.keys().next())
                    .cloned()
                    .unwrap_or(node);
            }
        }
        past.asked_node = node.clone();
        past.asked_ms = self.now_ms;
        Some(CockpitRequest::Past { node, at: past.at, step })
    }

    pub(crate) fn receive_past(&mut self, outcome: Result<PastView, String>) -> Vec<CockpitRequest> {
        let Some((step, past)) = self.past.as_mut().and_then(|past| Some((past.steps.pop_front()?, past)))
        else {
            return Vec::new();
        };
        let found = match outcome {
            Ok(found) => found,
            Err(why) => {
                past.steps.clear();
                if past.oldest.is_none() {
                    self.leave_past();
                }
                self.show_notice(Severity::Warning, why);
                return Vec::new();
            }
        };
        let recorded = found.view.at;
        let node = &found.view.me;
        let is_at_end =
            found.is_newest && matches!(step, UiCommand::PastForward | UiCommand::PastJumpForward);
        let is_exact = is_at_end || matches!(step, UiCommand::PastBack | UiCommand::PastForward);
        if step != UiCommand::PastNextNode {
            past.at = if is_exact { recorded } else { past.at.max(recorded) };
        }
        let notice = match past.at.0.saturating_sub(recorded.0) {
            _ if is_at_end => Some(format!("this is the last that {node} has recorded")),
            gap if gap > MAX_GAP_MS => {
                Some(format!("{node} recorded nothing for at least {} after this", format::time_span(gap)))
            }
            _ => (recorded == found.oldest).then(|| format!("this is the first that {node} has recorded")),
        };
        // A notice that appeared while the answer was on its way has not been read yet.
        self.notice.take_if(|shown| shown.since_ms <= past.asked_ms);
        notice.into_iter().for_each(|text| self.show_notice(Severity::Notice, text));
        self.show_past(found);
        self.ask_for_step().into_iter().collect()
    }
}
