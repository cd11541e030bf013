//! Folds events into changes: one line for each operator action or failure, with the steps that followed as its
//! outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_formats::events::describe_subject;
use quorate_model::event_kinds::{DeployCause, EventSubject};
use quorate_model::ids::{NodeId, OperationId, ServiceName, SlotId, Version};
use quorate_model::observation::RunEnd;
use quorate_model::spec::diff_services;
use quorate_model::units::WallMs;
use quorate_state::command::OperationStep;
use quorate_state::event::{Event, EventAudience, EventRecord, Severity};
use quorate_state::{FencePhase, Operation, OperationKind, OperationResult, PASS_RUNNING, State};

use crate::model::cluster::ChangeView;
use crate::releases::rollouts::find_restored_version;
use crate::releases::sources::is_about_source;
use crate::wording::phrases::{MAX_NAMED, format_count, join_some, join_with_and, operator_name};

const MAX_CHANGES: usize = 40;
/// Consecutive deploys of one operator within this time count as one, as those of a file or a script do.
const SAME_DEPLOY_MS: u64 = 30_000;
/// Runs that end alike on one node within this time probably have one cause.
const SAME_END_MS: u64 = 60_000;

/// The newest changes, newest first.
pub(crate) fn list_changes(state: &State) -> Vec<Arc<ChangeView>> {
    let events: Vec<&EventRecord> = state.events.iter().map(AsRef::as_ref).collect();
    let mut ended_slots = BTreeSet::new();
    // A crash loop counts as one change, represented by its newest event.
    let newest = (0..events.len()).rev().filter(|at| match &events[*at].event {
        Event::RunEnded { slot, .. } => ended_slots.insert(slot),
        _ => true,
    });
    let newest: Vec<usize> = newest.filter(|at| !is_machine_step(events[*at])).collect();
    let mass_ends = find_mass_ends(&events, &newest);
    let folded: BTreeSet<usize> = mass_ends.values().flat_map(|group| &group[1..]).copied().collect();
    let mut newest = newest.into_iter().filter(|at| !folded.contains(at)).peekable();
    let mut changes = Vec::new();
    while let Some(last) = newest.next().filter(|_| changes.len() < MAX_CHANGES) {
        if let Some(group) = mass_ends.get(&last) {
            changes.extend(fold_ends(state, &events, group));
            continue;
        }
        let mut batch = vec![last];
        while let Some(at) = newest.next_if(|at| is_same_deploy(events[*at], events[last], state)) {
            batch.extend(is_deploy(events[at]).then_some(at));
        }
        if batch.len() > MAX_NAMED {
            changes.extend(fold_deploys(state, &events, &batch));
        } else {
            changes.extend(batch.into_iter().filter_map(|at| fold_change(state, &events, at)));
        }
    }
    changes.into_iter().take(MAX_CHANGES).map(Arc::new).collect()
}

/// Groups the runs that ended alike on one node. Each group lists its events newest first, under the index of the newest.
fn find_mass_ends(events: &[&EventRecord], newest_first: &[usize]) -> BTreeMap<usize, Vec<usize>> {
    let mut groups: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    let mut open_groups: BTreeMap<(&NodeId, String), usize> = BTreeMap::new();
    for &at in newest_first {
        let Event::RunEnded { node, end, .. } = &events[at].event else { continue };
        let newest = open_groups.entry((node, end.to_string())).or_insert(at);
        if events[*newest].at.0.abs_diff(events[at].at.0) > SAME_END_MS {
            *newest = at;
        }
        groups.entry(*newest).or_default().push(at);
    }
    // A few programs may fail alike by chance, but an end by the host has one cause.
    groups.retain(|newest, group| {
        let is_by_host = matches!(
            &events[*newest].event,
            Event::RunEnded { end: RunEnd::Exited(reason), .. } if reason.was_ended_by_host()
        );
        group.len() > MAX_NAMED || (is_by_host && group.len() > 1)
    });
    groups
}

/// Makes one change of a group from [`find_mass_ends`].
fn fold_ends(state: &State, events: &[&EventRecord], group: &[usize]) -> Option<ChangeView> {
    let newest = *group.first()?;
    let Event::RunEnded { node, end, .. } = &events[newest].event else { return None };
    let slots: BTreeSet<&SlotId> = group
        .iter()
        .filter_map(|at| match &events[*at].event {
            Event::RunEnded { slot, .. } => Some(slot),
            _ => None,
        })
        .collect();
    let verb = if matches!(end, RunEnd::StartFailed(_)) { "failed" } else { "ended" };
    Some(ChangeView {
        subject: format!("node {node}"),
        what: format!("{} instances {verb} on {node}", slots.len()),
        outcome: format!("each {end} ({})", join_some(slots)),
        ..fold_change(state, events, newest)?
    })
}

fn is_deploy(record: &EventRecord) -> bool {
    matches!(&record.event, Event::ServiceDeployed { cause: DeployCause::Deploy, .. })
}

/// True if an earlier event belongs to the same file or script as the deploy `last`: it is another deploy by the same
/// operator shortly before, or the rollout that such a deploy began.
fn is_same_deploy(earlier: &EventRecord, last: &EventRecord, state: &State) -> bool {
    let is_rollout = || {
        matches!(earlier.event, Event::OperationBegan { .. })
            && begun_operation(state, earlier).is_none_or(|it| matches!(it.kind, OperationKind::Rollout(_)))
    };
    is_deploy(last)
        && earlier.by == last.by
        && last.at.0.abs_diff(earlier.at.0) <= SAME_DEPLOY_MS
        && (is_deploy(earlier) || is_rollout())
}

/// Makes one change of many deploys, given newest first. Its outcome is the worst of theirs.
fn fold_deploys(state: &State, events: &[&EventRecord], batch: &[usize]) -> Option<ChangeView> {
    let first = fold_change(state, events, *batch.last()?)?;
    let services: BTreeSet<&ServiceName> = batch
        .iter()
        .filter_map(|at| match &events[*at].event {
            Event::ServiceDeployed { service, .. } => Some(service),
            _ => None,
        })
        .collect();
    let begun = events[*batch.last()?..].iter().take_while(|it| it.revision <= events[batch[0]].revision);
    let rollouts =
        begun.filter_map(|record| begun_operation(state, record)).filter_map(|it| match &it.kind {
            OperationKind::Rollout(rollout) if services.contains(&rollout.service) => {
                Some((&rollout.service, &it.ended))
            }
            _ => None,
        });
    let (running, ended): (Vec<_>, Vec<_>) = rollouts.partition(|(_, ended)| ended.is_none());
    let has_failed = |result: &OperationResult| {
        matches!(result, OperationResult::Failed(_) | OperationResult::RolledBack(_))
    };
    let failed = ended.into_iter().filter(|(_, end)| end.as_ref().is_some_and(|end| has_failed(&end.result)));
    let failed: BTreeSet<&ServiceName> = failed.map(|(service, _)| service).collect();
    let (level, outcome) = match (failed.len(), running.len()) {
        (0, 0) => (Severity::Ok, join_some(&services)),
        (0, count) => {
            (Severity::Notice, format!("{} in progress", format_count(count, "rollout", "rollouts")))
        }
        _ => (Severity::Warning, format!("the rollout failed for {}", join_some(failed))),
    };
    let is_job =
        |name: &ServiceName| state.services.get(name).is_some_and(|record| record.spec.job.is_some());
    let job_count = services.iter().filter(|name| is_job(name)).count();
    let jobs = format_count(job_count, "job", "jobs");
    let what = match services.len() - job_count {
        _ if services.len() == 1 => format!("deployed {} {} times", services.first()?, batch.len()),
        0 => format!("deployed {jobs}"),
        count if job_count == 0 => format!("deployed {count} services"),
        count => format!("deployed {} and {jobs}", format_count(count, "service", "services")),
    };
    let subject = if services.len() == 1 { first.subject } else { "cluster".to_owned() };
    Some(ChangeView { subject, what, outcome, level, took_ms: None, ..first })
}

fn is_machine_step(record: &EventRecord) -> bool {
    match record.event {
        Event::OperationBegan { .. } => record.by.is_none(),
        Event::NodeUpdated(_)
        | Event::NodeRejoined { .. }
        | Event::InventoryTaken { .. }
        | Event::ServiceDeleted(_)
        | Event::Granted { .. }
        | Event::StopOrdered { .. }
        | Event::ClaimEnded { .. }
        | Event::OperationAdvanced { .. }
        | Event::OperationEnded { .. }
        | Event::LevelRaised(_) => true,
        _ => is_about_source(&record.event),
    }
}

fn begun_operation<'a>(state: &'a State, record: &EventRecord) -> Option<&'a Operation> {
    let Event::OperationBegan { operation, .. } = &record.event else { return None };
    state.operations.get(operation)
}

/// Returns the change that begins with the event at index `at`, if any.
fn fold_change(state: &State, events: &[&EventRecord], at: usize) -> Option<ChangeView> {
    let record = events[at];
    let later = &events[at + 1..];
    let mut change = ChangeView {
        revision: record.revision,
        at: record.at,
        by: record.by.as_deref().map(|by| operator_name(by).to_owned()),
        subject: describe_subject(&record.subject()),
        what: record.describe(EventAudience::View),
        outcome: String::new(),
        level: Some(record.severity()).filter(|level| *level > Severity::Notice).unwrap_or(Severity::Ok),
        took_ms: None,
    };
    match &record.event {
        Event::ServiceDeployed { service, version, cause } => {
            change.what = describe_deployment(state, service, *version, *cause, record.at);
            change.add_deployment(state, service, later);
            if *cause == DeployCause::Rollback {
                change.add_rollback_reason(state, service);
            }
        }
        Event::OperationBegan { operation, .. } => change.add_operation(state, *operation)?,
        Event::NodeLost { node, .. } => change.add_failover(state, node, later),
        Event::NodeCordoned { node, on } => {
            let beside = events[at.saturating_sub(1)..]
                .iter()
                .take(3)
                .filter(|other| other.revision == record.revision);
            if beside
                .filter_map(|other| begun_operation(state, other))
                .any(|begun| matches!(&begun.kind, OperationKind::Drain(drain) if drain.node == *node))
            {
                return None;
            }
            change.what = format!("{} {node}", if *on { "cordoned" } else { "uncordoned" });
        }
        Event::ServiceStopped(service) => change.what = format!("stopped {service}"),
        Event::ServiceDeleting(service) => change.what = format!("deleted {service}"),
        Event::NodeAdmitted(node) => change.what = format!("{node} joined"),
        // The stored text names only the version.
        Event::Noted { .. } if matches!(record.subject(), EventSubject::Other { noun, .. } if noun == "config" || noun == "artifact") =>
        {
            change.what = format!("{}: {}", record.subject().name(), change.what);
        }
        Event::Bootstrapped => change.what = "the cluster was created".to_owned(),
        _ => {}
    }
    Some(change)
}

pub(crate) fn describe_deployment(
    state: &State,
    service: &ServiceName,
    version: Version,
    cause: DeployCause,
    at: WallMs,
) -> String {
    let mut versions = state.services.get(service).into_iter().flat_map(|record| &record.versions);
    match (cause, versions.find(|known| known.at == at && known.cause == cause)) {
        (DeployCause::Scale, Some(known)) => format!("scaled {service} to {}", known.spec.replicas),
        (DeployCause::Scale, None) => format!("scaled {service}"),
        (DeployCause::Restart, _) => format!("restarted {service}"),
        (DeployCause::Rollback, known) => {
            let restored = state.services.get(service).zip(known);
            match restored.and_then(|(record, rollback)| find_restored_version(record, rollback)) {
                Some(old) => format!("rolled {service} back to version {old}"),
                None => format!("rolled {service} back"),
            }
        }
        (_, known) => {
            let changes = known
                .zip(versions.next())
                .map(|(new, old)| diff_services(&old.spec, &new.spec))
                .unwrap_or_default();
            // List only the changed keys: users with the viewer role read this text, and the values may be secret.
            let keys: BTreeSet<&str> = changes.iter().map(|change| name_changed_key(&change.path)).collect();
            match keys.is_empty() {
                true => format!("deployed {service}, version {version}"),
                false => format!("changed {} of {service}", join_with_and(keys)),
            }
        }
    }
}

/// The first key of a path. The name of a configuration stands for itself, and may contain dots.
fn name_changed_key(path: &str) -> &str {
    let config = path.strip_prefix("configs[").and_then(|rest| rest.split_once(']'));
    config.or_else(|| path.split_once(['.', '['])).map_or(path, |(name, _)| name)
}

fn describe_places(places: &BTreeMap<&SlotId, &NodeId>) -> String {
    if places.len() > MAX_NAMED {
        return format!("{} instances placed", places.len());
    }
    let mut groups: Vec<(&NodeId, Vec<&SlotId>)> = Vec::new();
    for (&slot, &node) in places {
        match groups.iter_mut().find(|(other, _)| *other == node) {
            Some((_, slots)) => slots.push(slot),
            None => groups.push((node, vec![slot])),
        }
    }
    let moves: Vec<String> =
        groups.into_iter().map(|(node, slots)| format!("{} to {node}", join_with_and(slots))).collect();
    if moves.len() > 1 && moves.len() == places.len() { join_with_and(moves) } else { moves.join(", ") }
}

impl ChangeView {
    fn set_end(&mut self, at: WallMs) {
        self.took_ms = Some(at.0.saturating_sub(self.at.0));
    }

    fn set_result(&mut self, operation: &Operation, if_done: String) {
        (self.outcome, self.level) = match operation.ended.as_ref().map(|end| &end.result) {
            None => ("in progress".to_owned(), Severity::Notice),
            Some(OperationResult::Done) => (if_done, Severity::Ok),
            Some(OperationResult::Released(why)) => (format!("stopped: {why}"), Severity::Notice),
            Some(result @ OperationResult::Cancelled) => (result.describe(), Severity::Notice),
            Some(result) => (result.describe(), Severity::Warning),
        };
        if let Some(end) = &operation.ended {
            self.set_end(end.at);
        }
    }

    /// Describes an operation. Returns `None` for a rollout, which is shown as part of its deployment, and for an
    /// operation that is no longer in State.
    fn add_operation(&mut self, state: &State, id: OperationId) -> Option<()> {
        let operation = state.operations.get(&id)?;
        // An operation that has ended unfinished is neither going on nor done, so it gets a noun.
        let [draining, moving, fencing] = match operation.ended.as_ref().map(|end| &end.result) {
            None => ["draining", "moving", "fencing"],
            Some(OperationResult::Done) => ["drained", "moved", "fenced"],
            Some(_) => ["drain of", "move of", "fencing of"],
        };
        let (what, if_done) = match &operation.kind {
            OperationKind::Rollout(_) => return None,
            OperationKind::Drain(drain) => {
                self.subject = format!("node {}", drain.node);
                (
                    format!("{draining} {}", drain.node),
                    crate::nodes::drains::describe_outcome(state, id, drain),
                )
            }
            OperationKind::Migration(migration) => {
                let to = migration.target.as_ref().map(|to| format!(" to {to}")).unwrap_or_default();
                // Later passes copy changed files again, so only the first one tells the size of the state.
                let size = operation.history.iter().rev().find_map(|note| match note.step {
                    OperationStep::Copied { pass: PASS_RUNNING, bytes, .. } => Some(bytes),
                    _ => None,
                });
                let mib = size.unwrap_or(migration.bytes) >> 20;
                let copied = (mib > 0).then(|| format!("{mib} MiB copied"));
                let data = if migration.moves_only_data() { "the data of " } else { "" };
                (
                    format!("{moving} {data}{} from {}{to}", migration.slot, migration.source),
                    copied.unwrap_or_default(),
                )
            }
            OperationKind::Fence(fence) => {
                (format!("{fencing} {}: {}", fence.node, operation.reason), "proven off".to_owned())
            }
        };
        self.what = what;
        self.set_result(operation, if_done);
        Some(())
    }

    fn add_deployment(&mut self, state: &State, service: &ServiceName, later: &[&EventRecord]) {
        let mut places = BTreeMap::new();
        let revision = self.revision;
        for record in later.iter().take_while(|record| record.revision == revision || is_machine_step(record))
        {
            if let Some(operation) = begun_operation(state, record)
                && let OperationKind::Rollout(rollout) = &operation.kind
                && rollout.service == *service
            {
                return self.set_result(operation, format!("{0} of {0} replaced", rollout.total));
            }
            if let Event::Granted { slot, node, .. } = &record.event
                && slot.service == *service
                && !places.contains_key(slot)
            {
                places.insert(slot, node);
                self.set_end(record.at);
            }
        }
        self.outcome = describe_places(&places);
    }

    /// Shows why a rollback happened, for as long as State knows, instead of how many instances it replaced.
    fn add_rollback_reason(&mut self, state: &State, service: &ServiceName) {
        let rollback = state.rollouts.get(service).and_then(|progress| progress.rollback.as_ref());
        if let Some((_, reason)) =
            rollback.filter(|(revision, _)| *revision == self.revision && self.by.is_none())
        {
            self.outcome.clone_from(reason);
            self.level = Severity::Warning;
        }
    }

    fn add_failover(&mut self, state: &State, lost: &NodeId, later: &[&EventRecord]) {
        let back = later
            .iter()
            .position(|record| matches!(&record.event, Event::NodeRejoined { node, .. } if node == lost));
        let meanwhile = &later[..back.unwrap_or(later.len())];
        let mut held: BTreeSet<&SlotId> = state.slots.claimed_by(lost).filter(|_| back.is_none()).collect();
        let mut is_fenced = false;
        for record in meanwhile {
            match &record.event {
                Event::ClaimEnded { slot, node, .. } if node == lost => drop(held.insert(slot)),
                Event::OperationEnded { operation, well: true, .. } => {
                    is_fenced |= state.operations.get(operation).is_some_and(|ended| {
                        matches!(&ended.kind, OperationKind::Fence(fence) if fence.node == *lost && fence.phase == FencePhase::Proven)
                    });
                }
                _ => {}
            }
        }
        let mut places = BTreeMap::new();
        for record in meanwhile {
            if let Event::Granted { slot, node, .. } = &record.event
                && held.remove(slot)
            {
                places.insert(slot, node);
                self.set_end(record.at);
            }
        }
        let steps = [(is_fenced, ", fenced"), (back.is_some(), ", came back")];
        let steps: String =
            steps.into_iter().filter_map(|(happened, step)| happened.then_some(step)).collect();
        self.what = format!("{lost} was lost{steps}");
        self.outcome = describe_places(&places);
        if places.keys().any(|slot| {
            state.services.get(&slot.service).is_some_and(|service| service.spec.state.dir.is_some())
        }) {
            self.outcome += &format!("; data stayed on {lost}");
        }
        self.level = if back.is_some() { Severity::Warning } else { Severity::Critical };
    }
}
