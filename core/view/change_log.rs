//! Folds events into changes: one line for what a person did or what broke, with the steps that followed as its outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::messages::join_with_and;
use crate::event::{Event, EventRecord, Severity};
use crate::ids::{NodeId, OperationId, Revision, ServiceName, SlotId, Version};
use crate::spec::diff_services;
use crate::state::{FencePhase, Operation, OperationKind, OperationResult, State};
use crate::units::WallMs;

const MAX_CHANGES: usize = 40;
/// More instances than this are counted instead of named.
const MAX_NAMED: usize = 3;

/// Something that a person did, or that broke.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeView {
    /// The revision with which it began.
    pub revision: Revision,
    /// When it began.
    pub at: WallMs,
    /// The operator who asked for it, if one did.
    pub by: Option<String>,
    /// What it concerns, as events name it.
    pub subject: String,
    /// Such as `drained n3`.
    pub what: String,
    /// Such as `4 instances moved`; empty where nothing followed.
    pub outcome: String,
    /// How bad it is.
    pub level: Severity,
    /// From its beginning to its last step, once that is taken.
    pub took_ms: Option<u64>,
}

/// An operator's name without the place that they asked from.
pub fn operator_name(by: &str) -> &str {
    by.split(" (").next().unwrap_or(by)
}

/// The newest changes, newest first.
pub(super) fn list_changes(state: &State) -> Vec<Arc<ChangeView>> {
    let events: Vec<&EventRecord> = state.events.iter().map(AsRef::as_ref).collect();
    let mut ended_slots = BTreeSet::new();
    // A crash loop is one change, told by its newest event.
    let newest = (0..events.len()).rev().filter(|at| match &events[*at].event {
        Event::RunEnded { slot, .. } => ended_slots.insert(slot),
        _ => true,
    });
    newest.filter_map(|at| fold_change(state, &events, at)).take(MAX_CHANGES).map(Arc::new).collect()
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
        _ => false,
    }
}

fn begun_operation<'a>(state: &'a State, record: &EventRecord) -> Option<&'a Operation> {
    let Event::OperationBegan { operation, .. } = &record.event else { return None };
    state.operations.get(operation)
}

/// The change that begins with this event, if one does.
fn fold_change(state: &State, events: &[&EventRecord], at: usize) -> Option<ChangeView> {
    let (record, later) = (events[at], &events[at + 1..]);
    if is_machine_step(record) {
        return None;
    }
    let mut change = ChangeView {
        revision: record.revision,
        at: record.at,
        by: record.by.as_deref().map(|by| operator_name(by).to_owned()),
        subject: record.subject(),
        what: record.describe(),
        outcome: String::new(),
        level: Some(record.severity()).filter(|level| *level > Severity::Notice).unwrap_or(Severity::Ok),
        took_ms: None,
    };
    match &record.event {
        Event::ServiceDeployed { service, version, cause } => {
            change.what = describe_deployment(state, service, *version, cause, record.at);
            change.add_deployment(state, service, later);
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
        Event::Bootstrapped => change.what = "the cluster was created".to_owned(),
        _ => {}
    }
    Some(change)
}

fn describe_deployment(
    state: &State,
    service: &ServiceName,
    version: Version,
    cause: &str,
    at: WallMs,
) -> String {
    let mut versions = state.services.get(service).into_iter().flat_map(|record| &record.versions);
    match (cause, versions.find(|known| known.at == at && known.cause == cause)) {
        ("scale", Some(known)) => format!("scaled {service} to {}", known.spec.replicas),
        ("scale", None) => format!("scaled {service}"),
        ("restart", _) => format!("restarted {service}"),
        (_, known) => {
            let changes = known
                .zip(versions.next())
                .map(|(new, old)| diff_services(&old.spec, &new.spec))
                .unwrap_or_default();
            // By their keys alone: viewers read this, and values may be secret.
            let keys: BTreeSet<&str> =
                changes.iter().filter_map(|change| change.path.split('.').next()).collect();
            match keys.is_empty() {
                true => format!("deployed {service}, version {version}"),
                false => format!("changed {} of {service}", join_with_and(keys)),
            }
        }
    }
}

fn describe_places(places: &BTreeMap<&SlotId, &NodeId>) -> String {
    match places.len() {
        0 => String::new(),
        1..=MAX_NAMED => join_with_and(places.iter().map(|(slot, node)| format!("{slot} to {node}"))),
        count => format!("{count} instances placed"),
    }
}

impl ChangeView {
    fn set_end(&mut self, at: WallMs) {
        self.took_ms = Some(at.0.saturating_sub(self.at.0));
    }

    fn set_result(&mut self, operation: &Operation, if_done: String) {
        (self.outcome, self.level) = match operation.ended.as_ref().map(|end| &end.result) {
            None => ("under way".to_owned(), Severity::Notice),
            Some(OperationResult::Done) => (if_done, Severity::Ok),
            Some(OperationResult::Released(why)) => (format!("stopped: {why}"), Severity::Notice),
            Some(result) => (result.describe(), Severity::Warning),
        };
        if let Some(end) = &operation.ended {
            self.set_end(end.at);
        }
    }

    /// Nothing for a rollout, which is told with its deployment, and for an operation that is forgotten.
    fn add_operation(&mut self, state: &State, id: OperationId) -> Option<()> {
        let operation = state.operations.get(&id)?;
        let ending = if operation.ended.as_ref().is_some_and(|end| end.result == OperationResult::Done) {
            "ed"
        } else {
            "ing"
        };
        let (what, if_done) = match &operation.kind {
            OperationKind::Rollout(_) => return None,
            OperationKind::Drain(drain) => {
                self.subject = format!("node {}", drain.node);
                (format!("drain{ending} {}", drain.node), super::drains::describe_outcome(state, id, drain))
            }
            OperationKind::Migration(migration) => {
                let to = migration.target.as_ref().map(|to| format!(" to {to}")).unwrap_or_default();
                let copied =
                    Some(migration.bytes >> 20).filter(|mib| *mib > 0).map(|mib| format!("{mib} MiB copied"));
                let data = if migration.moves_only_data() { "the data of " } else { "" };
                (
                    format!("mov{ending} {data}{} from {}{to}", migration.slot, migration.source),
                    copied.unwrap_or_default(),
                )
            }
            OperationKind::Fence(fence) => {
                (format!("fenc{ending} {}: {}", fence.node, operation.reason), "proven off".to_owned())
            }
        };
        self.what = what;
        self.set_result(operation, if_done);
        Some(())
    }

    fn add_deployment(&mut self, state: &State, service: &ServiceName, later: &[&EventRecord]) {
        let (mut places, revision) = (BTreeMap::new(), self.revision);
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
            state.services.get(&slot.service).is_some_and(|service| service.spec.state_dir.is_some())
        }) {
            self.outcome += &format!("; data stayed on {lost}");
        }
        self.level = if back.is_some() { Severity::Warning } else { Severity::Critical };
    }
}
