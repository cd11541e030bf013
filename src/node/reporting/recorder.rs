//! Records this node's view: often while anything happens, seldom while the cluster is calm. The recorder builds its
//! own views, so the node does not count as watched. It sleeps as needed to stay within its share of a core.

use std::sync::Arc;
use std::time::Duration;

use quorate_executors::has_listener;
use quorate_history::{FOLDER, HistoryWriter, NodeHistory, TroubleFile};
use quorate_host::cluster_time::cluster_now;
use quorate_host::lock::lock;
use quorate_host::ticks::next_tick;
use quorate_model::spec::Workload;
use quorate_model::units::WallMs;
use quorate_view::incidents::TroubleRecord;
use quorate_view::{ClusterView, HistoryStep, InstanceView, Severity, has_news};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::decisions::{read_thread_time, refresh_for_history};
use super::view_publisher::QuietViewer;
use crate::context::NodeContext;

/// The minimum gap between two views. In a large cluster the gap is `GAP_PER_SLOT` for each slot.
const MIN_GAP: Duration = Duration::from_millis(500);
const GAP_PER_SLOT: Duration = Duration::from_micros(200);
/// Views are built for this long after the last activity.
const AFTERMATH: Duration = Duration::from_secs(5);
/// Views without significant changes are stored this far apart.
const CALM_INTERVAL: Duration = Duration::from_secs(30);
const TROUBLE_INTERVAL: Duration = Duration::from_secs(5);
/// Nothing wakes this node when an instance on another node recovers, so the end of a problem is looked for.
const OUTAGE_INTERVAL: Duration = Duration::from_secs(1);
/// The recorder uses 1/`CORE_SHARE` of a core on average. It may spend the budget of `SAVING_TIME` at once, for an
/// incident.
const CORE_SHARE: u32 = 125;
const SAVING_TIME: Duration = Duration::from_secs(120);
/// For `URGENT_TIME` after trouble has begun or ended, the share is this instead. Otherwise one incident would use up the
/// budget, and most of the next would pass between two views.
const URGENT_CORE_SHARE: u32 = 25;
const URGENT_TIME: Duration = Duration::from_secs(30);
/// The start of a power cut is known to within this time.
const ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// A caller waits this long for a new view. A recorder that has spent its budget may rest for longer.
const CALLER_PATIENCE: Duration = Duration::from_secs(2);

struct RecorderBudget {
    paid_off_at: Instant,
    urgent_until: Instant,
}

impl RecorderBudget {
    /// Pays for a view. Returns the rest that must follow, and the further rest that new trouble may cut short.
    fn spend(&mut self, cost: Duration, now: Instant) -> (Duration, Duration) {
        // Urgent views leave no debt, which would blind the recorder afterwards.
        self.paid_off_at = self.paid_off_at.clamp(now, now + SAVING_TIME) + cost * CORE_SHARE;
        let rest = (self.paid_off_at - now).saturating_sub(SAVING_TIME);
        let least = rest.min(cost * URGENT_CORE_SHARE);
        (least, if now < self.urgent_until { Duration::ZERO } else { rest.saturating_sub(least) })
    }
}

struct ViewRecorder {
    context: Arc<NodeContext>,
    viewer: QuietViewer,
    writer: HistoryWriter,
    has_failed: bool,
    troubles: TroubleFile,
    has_warned_of_troubles: bool,
}

/// Records until the node ends.
pub(crate) async fn record_views(context: Arc<NodeContext>) {
    let max_bytes = context.options.config.history_size.0 << 20;
    let writer = match HistoryWriter::open(&context.options.data_dir.join(FOLDER), max_bytes) {
        _ if max_bytes == 0 => return,
        Ok(writer) => writer,
        Err(error) => return tracing::warn!(%error, "no history is recorded"),
    };
    let shared = context.clone();
    let Ok(troubles) = tokio::task::spawn_blocking(move || resume_records(&shared)).await else { return };
    let recorder = ViewRecorder {
        context: context.clone(),
        viewer: QuietViewer::default(),
        writer,
        has_failed: false,
        troubles,
        has_warned_of_troubles: false,
    };
    tokio::select! {
        () = keep_looking(context.clone(), recorder) => {}
        () = keep_marking_alive(&context) => {}
    }
}

/// Returns the record after one more view, because failed requests do not wake the recorder.
pub(crate) async fn read_current_record(context: &NodeContext) -> Arc<TroubleRecord> {
    let mut record = context.views.trouble_record.subscribe();
    if context.options.config.history_size.0 > 0 {
        context.views.record_wanted.notify_one();
        let _ = timeout(CALLER_PATIENCE, record.changed()).await;
    }
    context.views.trouble_record.borrow().clone()
}

async fn keep_marking_alive(context: &NodeContext) {
    loop {
        sleep_until(next_tick(ALIVE_INTERVAL)).await;
        let folder = context.options.data_dir.join(FOLDER);
        // The file may not exist yet, and the recorder reports a disk that fails.
        let _ = tokio::task::spawn_blocking(move || TroubleFile::mark_alive(&folder, cluster_now())).await;
    }
}

async fn keep_looking(context: Arc<NodeContext>, mut recorder: ViewRecorder) {
    let mut active_at = Instant::now();
    let mut budget = RecorderBudget { paid_off_at: active_at, urgent_until: active_at };
    while !*context.wakeups.stopping.borrow() {
        let wait = if active_at.elapsed() < AFTERMATH {
            Duration::ZERO
        } else if recorder.troubles.record.awaits_end() {
            OUTAGE_INTERVAL
        } else {
            CALM_INTERVAL
        };
        tokio::select! {
            biased;
            () = context.wakeups.activity.notified() => active_at = Instant::now(),
            () = context.views.record_wanted.notified() => {}
            () = sleep(wait) => {}
        }
        let woken = Instant::now();
        sleep(MIN_GAP).await;
        sleep_until(woken + GAP_PER_SLOT * context.applied_state().slots.len() as u32).await;
        let is_troubled =
            recorder.writer.last_view().is_some_and(|view| view.verdict.level >= Severity::Warning);
        refresh_for_history(context.clone(), is_troubled).await;
        let record = move || {
            let began = read_thread_time();
            recorder.take_look();
            (recorder, read_thread_time().saturating_sub(began))
        };
        let Ok((returned_recorder, cost)) = tokio::task::spawn_blocking(record).await else { return };
        recorder = returned_recorder;
        let (least_rest, further_rest) = budget.spend(cost, Instant::now());
        sleep(least_rest).await;
        if timeout(further_rest, context.wakeups.trouble.notified()).await.is_ok() {
            budget.urgent_until = Instant::now() + URGENT_TIME;
        }
    }
}

/// Continues the records of problems of the node's previous process, as far as they can be read.
fn resume_records(context: &NodeContext) -> TroubleFile {
    let folder = context.options.data_dir.join(FOLDER);
    let mut troubles = TroubleFile::new(&folder);
    if let Err(error) = troubles.load() {
        tracing::warn!(%error, "the record of incidents cannot be read, so a new one begins");
    }
    let history = NodeHistory::open(&folder);
    let mut last_view_at = WallMs(0);
    if let Ok(Some(last)) = history.and_then(|history| history.find_view(WallMs(u64::MAX), HistoryStep::At)) {
        lock(&context.views.problem_log).resume(&last.view.problem_log);
        last_view_at = last.view.at;
    }
    troubles.resume(&context.this.boot, last_view_at);
    context.views.trouble_record.send_replace(Arc::new(troubles.record.clone()));
    troubles
}

/// True if an instance of this node has opened its main port, or if there is no telling.
fn is_listening(context: &NodeContext, instance: &InstanceView) -> bool {
    let state = context.applied_state();
    let own = state.claims_on_node(context.node_id()).find(|(slot, _)| slot.service == instance.service);
    let (Some((slot, claim)), Some(service)) = (own, state.services.get(&instance.service)) else {
        return true;
    };
    let spec = service.spec_of(claim.version);
    let ports = spec.list_host_ports(state.ports_of(slot, claim.token));
    let port = ports.first().map(|(_, port)| port);
    match &spec.workload {
        // The database of a stack publishes no port.
        Workload::Container(_) => {
            instance.pid.is_none_or(|pid| has_listener(pid, port.map(|port| port.container)))
        }
        Workload::Process(_) | Workload::Unit(_) => {
            port.is_none_or(|port| has_listener(std::process::id(), Some(port.host)))
        }
        Workload::Machine(_) => true,
    }
}

impl ViewRecorder {
    fn record_troubles(&mut self, view: &ClusterView) {
        if let Err(error) = self.troubles.add_view(view, |instance| is_listening(&self.context, instance))
            && !std::mem::replace(&mut self.has_warned_of_troubles, true)
        {
            tracing::warn!(%error, "the record of incidents cannot be stored");
        }
        self.has_warned_of_troubles &= self.troubles.has_unsaved_changes();
        self.context.views.trouble_record.send_replace(Arc::new(self.troubles.record.clone()));
    }

    fn take_look(&mut self) {
        let view = self.viewer.take_look(&self.context);
        self.record_troubles(&view);
        let interval =
            if view.verdict.level == Severity::Critical { TROUBLE_INTERVAL } else { CALM_INTERVAL };
        let is_due = |last: &ClusterView| {
            Duration::from_millis(view.at.0.abs_diff(last.at.0)) >= interval || has_news(last, &view)
        };
        if self.writer.last_view().is_none_or(is_due) {
            let stored = self.writer.append_view(&view);
            if let (Err(error), false) = (&stored, self.has_failed) {
                tracing::warn!(%error, "the history has a gap from here on");
            }
            self.has_failed = stored.is_err();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trouble_is_watched_closely_on_a_spent_budget_and_leaves_no_debt() {
        let start = Instant::now();
        let cost = Duration::from_millis(40);
        let second = Duration::from_secs(1);
        let mut budget =
            RecorderBudget { paid_off_at: start + SAVING_TIME, urgent_until: start + URGENT_TIME };
        for passed in 0..30 {
            assert_eq!(budget.spend(cost, start + second * passed), (second, Duration::ZERO));
        }
        assert_eq!(budget.spend(cost, start + URGENT_TIME), (second, second * 4));
    }
}
