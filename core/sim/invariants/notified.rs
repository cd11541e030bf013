//! Checks that a service which stays down and is not silenced has been announced, whatever came before.
//!
//! A service is down if no working process of it has run on any host. A side without a quorum cannot know that, so
//! while no side has one, the message about the quorum stands for all services.

use quorate_model::ids::ServiceName;
use quorate_state::incident_ledger::IncidentMessage;

use crate::choices::fork::WorldFork;
use crate::ground_truth::CheckResult;
use crate::host::process::is_bad_version;

/// `inbox` has all messages that have reached the receiver, oldest first.
pub(crate) fn check_notified(
    fork: &WorldFork,
    inbox: &[IncidentMessage],
    service: &ServiceName,
    limit_us: u64,
) -> CheckResult {
    let has_run = fork.history.runs.values().any(|run| {
        run.process.slot.service == *service
            && !is_bad_version(&run.process.spec)
            && run.ended_us.is_none_or(|ended_us| ended_us + limit_us > fork.now_us())
    });
    let last_word = inbox
        .iter()
        .map(|message| &message.news)
        .rfind(|news| news.down.contains(service) || news.recovered.contains(service));
    let is_announced = last_word.is_some_and(|news| !news.recovered.contains(service));
    let mut of_open_incident = inbox.iter().rev().take_while(|message| message.incident.is_open());
    let is_covered = fork.find_majority_leader().is_none()
        && of_open_incident.any(|message| message.incident.told.contains_key("quorum"));
    if has_run || is_announced || is_covered {
        return Ok(());
    }
    let summaries = Vec::from_iter(inbox.iter().map(|message| &message.incident.notification.summary));
    Err(format!("{service} stays down, but the receiver has only {summaries:?}"))
}
