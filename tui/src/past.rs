//! Going through recorded views. From the first key on, the present is held back and nothing can be changed.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_core::ids::NodeId;
use quorate_core::units::WallMs;
use quorate_core::view::{HistoryStep, PastView, Severity};

use crate::app::{App, Location, ScreenId};
use crate::commands::UiCommand;
use crate::format;
use crate::msg::CockpitRequest;

const JUMP_MS: u64 = 5 * 60_000;
/// A key that is held down does not go on for long after it is let go.
const MAX_WAITING_STEPS: usize = 4;
/// A node that runs records more often than this.
const MAX_GAP_MS: u64 = 90_000;

/// Where in the past the operator is.
#[derive(Debug)]
pub(crate) struct PastPosition {
    /// The view may be older: nothing was recorded in between.
    at: WallMs,
    /// The node that was asked last, even if it had nothing.
    asked_node: NodeId,
    /// How far back the history goes, once a view has come.
    pub oldest: Option<WallMs>,
    /// The first of them waits for its answer.
    steps: VecDeque<UiCommand>,
}

impl App {
    /// Holds the present back, unless that is so already.
    fn enter_past(&mut self, at: WallMs, asked_node: NodeId) -> &mut PastPosition {
        if self.past.is_none() {
            self.held_view = self.held_view.take().or_else(|| self.view.clone());
            (self.frozen, self.outlook, self.queries.last_lines) = (true, Arc::default(), Default::default());
            // Output is not recorded, and an open log goes on with the present.
            self.history.retain(|place| place.screen != ScreenId::Logs);
            if self.location.screen == ScreenId::Logs {
                self.location = Location::new(ScreenId::Overview);
            }
            self.queries.outlook_error = Some("it is not recorded".to_owned());
        }
        self.past.get_or_insert(PastPosition { at, asked_node, oldest: None, steps: VecDeque::new() })
    }

    pub(crate) fn show_past(&mut self, found: PastView) {
        self.enter_past(found.view.at, found.view.me.clone()).oldest = Some(found.oldest);
        self.show_view(found.view);
    }

    /// Back to the present, if there is one.
    pub(crate) fn leave_past(&mut self) {
        let Some(view) = self.held_view.take() else {
            let why = if self.settings.is_replay { "a bundle has no present" } else { "no node answers" };
            return self.show_notice(Severity::Notice, why);
        };
        self.show_view(view);
        // The last view that came is as old as it is.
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

    fn ask_for_step(&mut self) -> Option<CockpitRequest> {
        let (past, view) = (self.past.as_mut()?, self.view.as_ref()?);
        let (mut node, mut step) = (view.me.clone(), HistoryStep::At);
        match past.steps.front()? {
            UiCommand::PastBack => (past.at, step) = (view.at, HistoryStep::Back),
            UiCommand::PastForward => (past.at, step) = (view.at, HistoryStep::Forward),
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
        let (recorded, node) = (found.view.at, &found.view.me);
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
        self.notice = None;
        notice.into_iter().for_each(|text| self.show_notice(Severity::Notice, text));
        self.show_past(found);
        self.ask_for_step().into_iter().collect()
    }
}
