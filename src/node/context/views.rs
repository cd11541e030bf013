//! What this node shows to operators and programs, and who is watching.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_host::system::{boot_now, wall_now};
use quorate_model::ids::NodeId;
use quorate_plan::Planner;
use quorate_view::incidents::TroubleRecord;
use quorate_view::{ClusterHistory, ClusterKind, ClusterView, DecisionMemo, ViewBuilder, initial_view};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// The views, history, forecasts and listings that this node serves to clients.
pub(crate) struct Views {
    pub(crate) latest: watch::Sender<Arc<ClusterView>>,
    /// Held while a view is built.
    pub(crate) builder: Mutex<ViewBuilder>,
    /// The record of problems in the view that was built last, by whichever task.
    pub(crate) problem_log: Mutex<quorate_view::ProblemLog>,
    /// As of the recorder's last view.
    pub(crate) trouble_record: watch::Sender<Arc<TroubleRecord>>,
    /// Asks the recorder for one more view.
    pub(crate) record_wanted: Notify,
    pub(crate) decisions: Mutex<Arc<DecisionMemo>>,
    /// Held while decisions are computed.
    pub(crate) decision_work: Arc<tokio::sync::Mutex<DecisionWork>>,
    pub(crate) history: Mutex<ClusterHistory>,
    pub(crate) loss_forecasts: Arc<tokio::sync::Mutex<super::loss_forecasts::LossForecasts>>,
    pub(crate) onlookers: super::onlookers::Onlookers,
    pub(crate) listings: super::listings::UsedListings,
}

#[derive(Default)]
pub(crate) struct DecisionWork {
    pub(crate) planner: Planner,
    /// When the last computation ended, and the processor time that it took.
    pub(crate) last_run: Option<(Instant, Duration)>,
}

impl Views {
    pub(crate) fn new(node: &NodeId, kind: ClusterKind) -> Self {
        Self {
            latest: watch::Sender::new(Arc::new(initial_view(node, kind, boot_now(), wall_now()))),
            problem_log: Mutex::default(),
            trouble_record: watch::Sender::new(Arc::default()),
            record_wanted: Notify::new(),
            builder: Mutex::default(),
            decisions: Mutex::default(),
            decision_work: Arc::default(),
            history: Mutex::default(),
            loss_forecasts: Arc::default(),
            onlookers: Default::default(),
            listings: Default::default(),
        }
    }
}
