//! Publishes the view: made only while somebody watches, at most about ten times a second, and only sent when it
//! changed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use quorate_core::detect::detect;
use quorate_core::ids::NodeId;
use quorate_core::observation::{Observed, RaftObserved, Verdicts};
use quorate_core::reach::Reachability;
use quorate_core::state::State;
use quorate_core::units::Millis;
use quorate_core::view::{ClusterKind, ClusterView, ViewBuilder, ViewInput, view};
use tokio::time::Instant;

use crate::host;
use crate::node::context::{NodeContext, lock};

/// Two views are at least this far apart.
const MIN_VIEW_GAP: Duration = Duration::from_millis(100);

/// Says when a view is due.
#[derive(Default)]
pub(in crate::node) struct ViewPace {
    last_published: Option<Instant>,
    /// A change came too soon after the last view, so the next one is due.
    postponed: bool,
}

impl ViewPace {
    /// The time until a postponed view is due.
    pub(in crate::node) fn time_until_due(&self) -> Option<Duration> {
        self.last_published.filter(|_| self.postponed).map(|last| MIN_VIEW_GAP.saturating_sub(last.elapsed()))
    }

    /// True if a view is to be made now.
    pub(in crate::node) fn take_turn(&mut self, context: &NodeContext) -> bool {
        let watched = context.views.receiver_count() > 0;
        self.postponed = watched && self.last_published.is_some_and(|last| last.elapsed() < MIN_VIEW_GAP);
        let is_due = watched && !self.postponed;
        if is_due {
            self.last_published = Some(Instant::now());
        }
        is_due
    }
}

/// The view before anything is known.
pub(crate) fn initial_view(me: &NodeId, kind: ClusterKind) -> ClusterView {
    let observed = Observed {
        me: me.clone(),
        now: host::boot_now(),
        nodes: OrdMap::new(),
        known_since: OrdMap::new(),
        reach: Reachability::default(),
        raft: RaftObserved::default(),
        state_hashes: BTreeMap::new(),
        deleted_data: BTreeMap::new(),
    };
    view(&ViewInput {
        state: &State::empty(),
        observed: &observed,
        verdicts: &Verdicts::default(),
        waiting: &BTreeMap::new(),
        waiting_age: Millis(0),
        removed: false,
        lease: None,
        at: host::wall_now(),
        kind,
        previous: None,
    })
}

/// Publishes the view from this node at this moment.
pub(in crate::node) fn publish_view(
    context: &NodeContext,
    state: &State,
    observed: &Observed,
    verdicts: &Verdicts,
) {
    let mut builder = lock(&context.view_builder);
    let previous = context.views.borrow().clone();
    if previous.revision > state.revision && previous.cluster.epoch == state.cluster.epoch {
        // Another thread was quicker, with a newer State.
        return;
    }
    let next = build_view(context, &mut builder, Some(&previous), state, observed, verdicts);
    if *previous != next {
        context.views.send_replace(Arc::new(next));
    }
}

/// Makes views that do not have the node count as watched.
#[derive(Default)]
pub(super) struct QuietViewer {
    builder: ViewBuilder,
    previous: Option<Arc<ClusterView>>,
}

impl QuietViewer {
    pub(super) fn take_look(&mut self, context: &NodeContext) -> Arc<ClusterView> {
        let state = context.applied_state();
        let observed = context.observe_cluster(&state, context.now());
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
    let (waiting, heard) = {
        let sightings = lock(&context.node_reports);
        (sightings.waiting.clone(), sightings.leader_heard)
    };
    let waiting_age = if context.is_leader() {
        Millis(0)
    } else {
        observed.now.duration_since(heard.unwrap_or(context.started_at))
    };
    builder.next_view(&ViewInput {
        state,
        observed,
        verdicts,
        waiting: &waiting.waiting,
        waiting_age,
        removed: context.has_left(state),
        lease: context.current_lease().as_ref(),
        at: host::wall_now(),
        kind: context.options.cluster_kind,
        previous,
    })
}
