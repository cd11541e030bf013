//! Has the PostgreSQL primaries on this node create, check and drop the databases of projects, and reports the outcomes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_backups::BackupNode;
use quorate_host::cluster_time::cluster_now;
use quorate_host::system::boot_now;
use quorate_model::project_database::orders::DatabaseFault;
use quorate_state::DatabaseTenure;
use quorate_state::command::{Actor, Command, DatabaseDuty, DatabaseTask, DutyOutcome, Proposal};
use tokio::time::{Instant, sleep};

use super::database_access::{generate_password, open_password};
use crate::context::NodeContext;
use crate::leader::proposals;

const SUBMIT_TIMEOUT: Duration = Duration::from_secs(10);
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);
/// A fault that may end by itself is reported only after this time, because each failover causes one.
const PASSING_TIME: Duration = Duration::from_secs(10);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);

/// A duty that was tried, and is still due.
struct Attempts {
    duty: DatabaseDuty,
    first: Instant,
    next: Instant,
}

/// Runs until the node ends. Each project has one order in progress at most, so its orders cannot overtake one another.
pub(crate) async fn carry_out_duties(context: Arc<NodeContext>) {
    let mut changes = context.replica.table_changes.clone();
    let mut tried: Vec<Attempts> = Vec::new();
    let mut busy = BTreeSet::new();
    let mut running = FuturesUnordered::new();
    let mut seen_restores = 0;
    loop {
        changes.mark_unchanged();
        let state = context.applied_state();
        let due = state.list_database_duties(context.node_id());
        tried.retain(|attempts| due.contains(&attempts.duty));
        // A restore may have brought a missing database back.
        if std::mem::replace(&mut seen_restores, state.database_versions.hash()) != seen_restores {
            tried.clear();
        }
        // A State that is still being replayed may ask for the purge of a database that was created again since.
        for duty in due.iter().filter(|_| context.is_current(&state)) {
            let earlier = tried.iter().find(|attempts| attempts.duty == *duty);
            if busy.contains(&duty.project) || earlier.is_some_and(|it| it.next > Instant::now()) {
                continue;
            }
            let first = earlier.map_or_else(Instant::now, |attempts| attempts.first);
            busy.insert(duty.project.clone());
            running.push(attempt_duty(&context, duty.clone(), first));
        }
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            Some(attempts) = running.next() => {
                busy.remove(&attempts.duty.project);
                tried.retain(|earlier| earlier.duty != attempts.duty);
                tried.push(attempts);
            }
            () = sleep(LOOK_INTERVAL), if !due.is_empty() => {}
        }
    }
}

async fn attempt_duty(context: &Arc<NodeContext>, duty: DatabaseDuty, first: Instant) -> Attempts {
    let outcome = carry_out(context, &duty).await.unwrap_or_else(DutyOutcome::Failed);
    let may_pass = matches!(&outcome, DutyOutcome::Failed(fault) if !fault.is_lasting());
    let is_early = may_pass && first.elapsed() < PASSING_TIME;
    if !is_early && context.applied_state().is_database_news(&duty, &outcome) {
        propose(context, duty.report(outcome)).await;
    }
    Attempts {
        duty,
        first,
        next: Instant::now() + (first.elapsed() / 10).clamp(RETRY_DELAY, MAX_RETRY_DELAY),
    }
}

async fn carry_out(context: &Arc<NodeContext>, duty: &DatabaseDuty) -> Result<DutyOutcome, DatabaseFault> {
    let to_fault = |error: anyhow::Error| DatabaseFault::NoPassword(format!("{error:#}"));
    let password = match &duty.task {
        DatabaseTask::OpenLogin(_, sealed) => {
            Some(open_password(context, &duty.project, sealed).await.map_err(to_fault)?)
        }
        _ => None,
    };
    match duty.build_request(|_| password) {
        Some(request) => context.order_own_primary(&duty.primary, &request).await.map(|_| DutyOutcome::Done),
        None => generate_password(context).await.map(DutyOutcome::Generated).map_err(to_fault),
    }
}

/// Whatever is not recorded stays due, and is tried again.
async fn propose(context: &NodeContext, command: Command) {
    let proposal = Proposal::new(Actor::Node(context.node_id().clone()), cluster_now(), command);
    if let Err(error) = proposals::submit(context, &proposal, SUBMIT_TIMEOUT).await {
        tracing::debug!(%error, "a change to a project's database is not recorded yet");
    }
}

/// The leader has the database of a deleted project erased once the volumes of that project are gone.
pub(crate) async fn expire_databases(context: Arc<NodeContext>) {
    let mut changes = context.replica.table_changes.clone();
    loop {
        changes.mark_unchanged();
        let state = context.applied_state();
        if !state.project_databases.values().any(|it| matches!(it.tenure, DatabaseTenure::Deleted(_))) {
            if changes.changed().await.is_err() {
                return;
            }
            continue;
        }
        if context.replica.is_leader() {
            let observed = context.observe_cluster(&state, boot_now());
            for command in state.list_database_expiries(&observed, cluster_now()) {
                propose(&context, command).await;
            }
        }
        sleep(EXPIRY_INTERVAL).await;
    }
}
