//! Requests the cluster's heartbeat address while there is a quorum, so that an outside service notices its loss.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Method;
use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_host::ticks::aligned_interval;
use quorate_model::config::HttpTarget;
use quorate_model::text::clean_line;

use super::http_client::call_server;
use crate::context::NodeContext;

/// A little under a minute, so that a monitor that expects a request every 60 s is satisfied.
const INTERVAL: Duration = Duration::from_secs(50);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Fewer failures in a row than this raise no alert.
const FAILURES_FOR_ALERT: u32 = 3;

/// Retries come soon enough for an alert to end before it is sent.
fn choose_pause(failures: u32) -> Duration {
    match failures {
        0 => INTERVAL,
        1..FAILURES_FOR_ALERT => Duration::from_secs(2),
        _ => Duration::from_secs(15),
    }
}

/// A node gets its lease only after a quorum has answered the leader.
fn has_quorum(context: &NodeContext) -> bool {
    context.leases.current().is_some_and(|lease| lease.is_live(boot_now()))
}

fn is_sender(context: &NodeContext) -> bool {
    let state = context.applied_state();
    let other_leader = context.replica.raft.other_leader();
    let leader = if context.replica.is_leader() {
        Some(context.node_id())
    } else {
        state.log_keepers().find(|(_, record)| Some(record.raft_id.0) == other_leader).map(|(node, _)| node)
    };
    has_quorum(context)
        && leader.and_then(|leader| state.choose_heartbeat_sender(leader)) == Some(context.node_id())
}

fn find_address(context: &NodeContext) -> Option<HttpTarget> {
    context.this.receivers.borrow().content.heartbeat.clone()
}

fn report_failure(context: &NodeContext, why: Option<String>) {
    let failure = why.map(|why| format!("did not reach the heartbeat address: {:.160}", clean_line(&why)));
    let mut reported = lock(&context.this.heartbeat_failure);
    if *reported != failure {
        *reported = failure;
        context.wakeups.control.notify_one();
    }
}

/// Runs until the node ends.
pub(crate) async fn request_regularly(context: Arc<NodeContext>) {
    let mut changes = context.this.receivers.subscribe();
    let mut ticker = aligned_interval(Duration::from_secs(1));
    let mut address = None;
    let mut due_at = Instant::now();
    let mut failures: u32 = 0;
    while !*context.wakeups.stopping.borrow() {
        let current = find_address(&context).filter(|_| is_sender(&context));
        if current != address {
            address = current;
            due_at = Instant::now();
            failures = 0;
            report_failure(&context, None);
        }
        match &address {
            None => drop(changes.wait_for(|opened| opened.content.heartbeat.is_some()).await),
            Some(target) if Instant::now() >= due_at => {
                let began = Instant::now();
                let failure = request_once(target).await.err();
                if let Some(why) = &failure {
                    tracing::warn!("the heartbeat address was not reached: {why}");
                }
                failures = if failure.is_some() { failures.saturating_add(1) } else { 0 };
                due_at = began + choose_pause(failures);
                report_failure(&context, failure.filter(|_| failures >= FAILURES_FOR_ALERT));
            }
            Some(_) => {}
        }
        ticker.tick().await;
    }
}

/// Returns `None` if there is no heartbeat address.
pub(super) async fn test_heartbeat(context: &NodeContext) -> Option<Result<(), String>> {
    let target = find_address(context)?;
    if !has_quorum(context) {
        return Some(Err("it is requested only while the node has a quorum".to_owned()));
    }
    let outcome = request_once(&target).await;
    if outcome.is_ok() {
        report_failure(context, None);
    }
    Some(outcome)
}

async fn request_once(target: &HttpTarget) -> Result<(), String> {
    let answer = call_server(Method::GET, target, String::new(), REQUEST_TIMEOUT).await;
    // Healthchecks.io answers with status 200 even if it has no such check.
    if answer.map_err(|error| error.message)?.trim() == "OK (not found)" {
        return Err("it does not know this check".to_owned());
    }
    Ok(())
}
