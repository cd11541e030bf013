//! Works out an operator's decisions for this node's views. That runs on a blocking thread, only when a view is wanted,
//! and with a rest after each run, so it delays neither the control loop nor a heartbeat.

use std::sync::Arc;
use std::time::Duration;

use quorate_detect::detect;
use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_model::observation::{Observed, Verdicts};
use quorate_model::units::Millis;
use quorate_state::State;
use quorate_state::plan_report::Decision;
use quorate_view::{DecisionMemo, DecisionSource};
use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Instant, sleep, timeout};

use crate::context::NodeContext;

/// How fresh the decisions have to be, and how much of a core they may take.
#[derive(Clone, Copy)]
struct DecisionPace {
    max_age: Millis,
    /// The rest after a run, as a multiple of the processor time that the run took.
    rest_factor: u32,
    /// If more of the rest than this is left, nothing is computed.
    max_wait: Duration,
}

const FOR_CLIENTS: DecisionPace =
    DecisionPace { max_age: Millis(1_000), rest_factor: 4, max_wait: Duration::from_millis(250) };
const FOR_HISTORY: DecisionPace =
    DecisionPace { max_age: Millis(5_000), rest_factor: 50, max_wait: Duration::ZERO };
/// How long a single read waits for the decisions. After that it is answered with those that are known.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// A run that panics is charged this time, so that it is not repeated at once.
const COST_OF_PANIC: Duration = Duration::from_secs(1);

/// Returns the known decisions that are true of this State.
pub(super) fn list_known_decisions(
    context: &NodeContext,
    state: &State,
    observed: &Observed,
    verdicts: &Verdicts,
) -> Vec<Decision> {
    let source = read_source(context, state, observed, verdicts);
    read_memo(context).list_current(state, &source, observed.now)
}

/// Starts a run for a watched node if one is due. Returns true if a view would lack a decision until that run has ended.
pub(super) fn start_refresh(
    context: &Arc<NodeContext>,
    state: &State,
    observed: &Observed,
    verdicts: &Verdicts,
) -> bool {
    let source = read_source(context, state, observed, verdicts);
    let memo = read_memo(context);
    let is_idle = context.views.decision_work.try_lock().is_ok();
    if is_idle && memo.is_due(&source, observed.now, FOR_CLIENTS.max_age) {
        context.local_work.runtime.spawn(compute_if_due(context.clone(), source.clone(), FOR_CLIENTS));
    }
    memo.has_outdated(state, &source)
}

/// Brings the decisions up to date for a client that is about to read the view.
pub(crate) async fn refresh_for_read(context: Arc<NodeContext>) {
    // A run that outlasts the timeout continues on its thread, and serves the next read.
    drop(timeout(READ_TIMEOUT, refresh_decisions(context, FOR_CLIENTS)).await);
}

/// Brings the decisions up to date for the history. A calm node that nobody asks builds no planner for them.
pub(super) async fn refresh_for_history(context: Arc<NodeContext>, is_troubled: bool) {
    if is_troubled || !read_memo(&context).is_empty() {
        refresh_decisions(context, FOR_HISTORY).await;
    }
}

async fn refresh_decisions(context: Arc<NodeContext>, pace: DecisionPace) {
    // This grows with the number of nodes, so it stays off the threads that serve heartbeats.
    let shared = context.clone();
    let find_source = move || {
        let state = shared.applied_state();
        let observed = shared.observe_cluster(&state, boot_now());
        read_source(&shared, &state, &observed, &detect(&observed, &state))
    };
    if let Ok(source) = tokio::task::spawn_blocking(find_source).await {
        compute_if_due(context, source, pace).await;
    }
}

/// Computes the decisions again, if they are due and the pace allows it.
async fn compute_if_due(context: Arc<NodeContext>, source: DecisionSource, pace: DecisionPace) {
    // An agent has only its own part of State, and no reports of other nodes.
    if context.options.config.agent {
        return;
    }
    let mut work = context.views.decision_work.clone().lock_owned().await;
    let rested_at = work.last_run.map(|(ended, cost)| ended + cost * pace.rest_factor);
    let rest = rested_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now()));
    if rest > pace.max_wait || !read_memo(&context).is_due(&source, boot_now(), pace.max_age) {
        return;
    }
    if !rest.is_zero() {
        sleep(rest).await;
    }
    let run = move || {
        let began = read_thread_time();
        work.last_run = Some((Instant::now(), COST_OF_PANIC));
        let mut planner = std::mem::take(&mut work.planner);
        let state = context.applied_state();
        let observed = context.observe_cluster(&state, boot_now());
        let verdicts = detect(&observed, &state);
        let source = read_source(&context, &state, &observed, &verdicts);
        let decisions = planner.list_decisions(&state, &observed, &verdicts);
        let is_news = !decisions.is_empty() || read_memo(&context).has_outdated(&state, &source);
        let memo = Arc::new(DecisionMemo::new(source, observed.now, state, decisions));
        // The old memo may hold the last reference to a State, which is freed outside of the lock.
        let old_memo = std::mem::replace(&mut *lock(&context.views.decisions), memo);
        drop(old_memo);
        work.planner = planner;
        work.last_run = Some((Instant::now(), read_thread_time().saturating_sub(began)));
        drop(work);
        if is_news && context.views.latest.receiver_count() > 0 {
            context.wakeups.control.notify_one();
        }
    };
    drop(tokio::task::spawn_blocking(run).await);
}

fn read_memo(context: &NodeContext) -> Arc<DecisionMemo> {
    lock(&context.views.decisions).clone()
}

fn read_source(
    context: &NodeContext,
    state: &State,
    observed: &Observed,
    verdicts: &Verdicts,
) -> DecisionSource {
    let has_waits = !lock(&context.node_reports).waiting.waiting.is_empty();
    DecisionSource::new(state, observed, verdicts, has_waits)
}

/// The processor time that this thread has used.
pub(crate) fn read_thread_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}
