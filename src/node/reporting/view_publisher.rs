//! Publishes the view. It is built only while a client watches, at most about ten times a second, and sent only if it
//! changed.

use std::sync::Arc;
use std::time::Duration;

use quorate_detect::detect;
use quorate_host::cluster_time::cluster_now;
use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_model::observation::{Observed, Verdicts};
use quorate_model::units::Millis;
use quorate_state::State;
use quorate_view::{ClusterView, ViewBuilder, ViewInput};
use tokio::time::Instant;

use super::decisions;
use crate::context::NodeContext;

const MIN_VIEW_GAP: Duration = Duration::from_millis(100);
/// How long a view waits for decisions that are being computed again, so that they do not vanish in between.
const MAX_WAIT_FOR_DECISIONS: Duration = Duration::from_millis(300);

/// Says when a view is due.
#[derive(Default)]
pub(crate) struct ViewPace {
    last_published: Option<Instant>,
    /// Since when the known decisions have been outdated.
    outdated_since: Option<Instant>,
    /// When the view is due that the last pass postponed.
    postponed_until: Option<Instant>,
}

impl ViewPace {
    pub(crate) fn time_until_due(&self) -> Option<Duration> {
        self.postponed_until.map(|at| at.saturating_duration_since(Instant::now()))
    }

    /// True if a view is to be made now. Also starts the computation of the decisions that the next views will show.
    pub(crate) fn take_turn(
        &mut self,
        context: &Arc<NodeContext>,
        state: &State,
        observed: &Observed,
        verdicts: &Verdicts,
    ) -> bool {
        if context.views.latest.receiver_count() == 0 {
            (self.outdated_since, self.postponed_until) = (None, None);
            return false;
        }
        let now = Instant::now();
        let is_outdated = decisions::start_refresh(context, state, observed, verdicts);
        self.outdated_since = is_outdated.then_some(self.outdated_since.unwrap_or(now));
        let after_gap = self.last_published.map(|last| last + MIN_VIEW_GAP);
        let after_wait = self.outdated_since.map(|since| since + MAX_WAIT_FOR_DECISIONS);
        self.postponed_until = after_gap.max(after_wait).filter(|at| *at > now);
        if self.postponed_until.is_none() {
            self.last_published = Some(now);
        }
        self.postponed_until.is_none()
    }
}

/// Publishes the view from this node at this moment.
pub(crate) fn publish_view(context: &NodeContext, state: &State, observed: &Observed, verdicts: &Verdicts) {
    let mut builder = lock(&context.views.builder);
    let previous = context.views.latest.borrow().clone();
    if previous.revision > state.revision && previous.cluster.epoch == state.cluster.epoch {
        // Another thread was quicker, with a newer State.
        return;
    }
    let next = build_view(context, &mut builder, Some(&previous), state, observed, verdicts);
    if *previous != next {
        context.views.latest.send_replace(Arc::new(next));
    }
}

/// Builds views without making the node count as watched.
#[derive(Default)]
pub(super) struct QuietViewer {
    builder: ViewBuilder,
    previous: Option<Arc<ClusterView>>,
}

impl QuietViewer {
    pub(super) fn take_look(&mut self, context: &NodeContext) -> Arc<ClusterView> {
        let state = context.applied_state();
        let observed = context.observe_cluster(&state, boot_now());
        let view = build_view(
            context,
            &mut self.builder,
            self.previous.as_deref(),
            &state,
            &observed,
            &detect(&observed, &state),
        );
        self.previous.insert(view.into()).clone()
    }
}

fn build_view(
    context: &NodeContext,
    builder: &mut ViewBuilder,
    previous: Option<&ClusterView>,
    state: &State,
    observed: &Observed,
    verdicts: &Verdicts,
) -> ClusterView {
    let (waiting, leader_heard) = {
        let node_reports = lock(&context.node_reports);
        (node_reports.waiting.clone(), node_reports.leader_heard)
    };
    let waiting_age = if context.replica.is_leader() {
        Millis(0)
    } else {
        observed.now.duration_since(leader_heard.unwrap_or(context.this.started_at))
    };
    let problem_log = lock(&context.views.problem_log).clone();
    let view = builder.next_view_after(
        &ViewInput {
            state,
            observed,
            verdicts,
            waiting: &waiting.waiting,
            waiting_age,
            decisions: &decisions::list_known_decisions(context, state, observed, verdicts),
            removed: context.has_left(state) || context.peers.epoch.newer_epoch().is_some(),
            lease: context.leases.current().as_ref(),
            at: cluster_now(),
            kind: context.options.cluster_kind,
            previous,
        },
        problem_log.clone(),
    );
    // The lock is not held while a view is built. If another task has recorded something meanwhile, its record stands.
    let mut shared = lock(&context.views.problem_log);
    if *shared == problem_log && shared.last_look() == problem_log.last_look() {
        shared.clone_from(&view.problem_log);
    }
    view
}
