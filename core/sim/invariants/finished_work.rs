//! Checks that work which the cluster knows to have ended never runs again, until somebody changes or restarts its
//! service.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::CheckResult;
use crate::command::{Command, RunVerdict};
use crate::event::{Event, EventRecord};
use crate::ids::{Revision, ServiceName, SlotId, Token, Version};
use crate::sim::host::SimProcess;
use crate::sim::raft_log::{SimLogEntry, SimPayload};
use crate::spec::ServiceSpec;

#[derive(Default)]
pub(super) struct FinishedWorkChecker {
    /// With the spec that ran: until a version is promoted, the one before it is still started.
    finished: BTreeMap<ServiceName, BTreeMap<SlotId, Arc<ServiceSpec>>>,
    started: BTreeMap<(SlotId, Token), Arc<ServiceSpec>>,
    /// Since which revision each service has its version.
    versions: BTreeMap<ServiceName, (Version, Revision)>,
}

impl FinishedWorkChecker {
    pub(super) fn observe_commit(&mut self, entry: &SimLogEntry, events: &[Arc<EventRecord>]) {
        for record in events {
            match &record.event {
                Event::ServiceDeployed { service, version, .. }
                    if self.versions.get(service).is_none_or(|(known, _)| known != version) =>
                {
                    self.versions.insert(service.clone(), (*version, record.revision));
                    self.finished.remove(service);
                }
                Event::ServiceDeleted(service) => {
                    self.versions.remove(service);
                    self.finished.remove(service);
                }
                _ => {}
            }
        }
        let SimPayload::Proposals(proposals) = &entry.payload else { return };
        for proposal in proposals.iter() {
            self.forget_surplus(&proposal.command);
            let Command::RecordRunEnd { slot, token, verdict: RunVerdict::Finished, .. } = &proposal.command
            else {
                continue;
            };
            // The work of an older version says nothing of the one that replaces it, and since a recovery it may not be
            // known which one that is.
            if self.versions.get(&slot.service).is_none_or(|(_, since)| token.revision < *since) {
                continue;
            }
            // A refused one tells of nothing.
            let told = |record: &Arc<EventRecord>| matches!(&record.event, Event::RunEnded { slot: ended, .. } if ended == slot);
            if events.iter().any(told)
                && let Some(spec) = self.started.get(&(slot.clone(), *token))
            {
                self.finished.entry(slot.service.clone()).or_default().insert(slot.clone(), spec.clone());
            }
        }
    }

    /// Who has fewer instances and then more again asks for the later ones anew.
    fn forget_surplus(&mut self, command: &Command) {
        let mut keep = |service: &ServiceName, replicas: u32| {
            if let Some(slots) = self.finished.get_mut(service) {
                slots.retain(|slot, _| slot.ordinal < replicas);
            }
        };
        match command {
            Command::Scale { service, replicas } => keep(service, *replicas),
            Command::Deploy { spec } => keep(&spec.name, spec.replicas),
            Command::DeployServices { specs } => {
                specs.iter().for_each(|spec| keep(&spec.name, spec.replicas));
            }
            _ => {}
        }
    }

    /// What a recovery has lost nobody can know.
    pub(super) fn observe_fork(&mut self) {
        self.finished.clear();
        self.versions.clear();
    }

    pub(super) fn check_start(&mut self, process: &SimProcess) -> CheckResult {
        let slot = &process.slot;
        self.started.insert((slot.clone(), process.token), process.spec.clone());
        let finished = self.finished.get(&slot.service).and_then(|slots| slots.get(slot));
        if finished.is_some_and(|spec| spec.has_same_instance_spec(&process.spec)) {
            return Err(format!("{slot} runs again as {} although its work has ended", process.token));
        }
        Ok(())
    }
}
