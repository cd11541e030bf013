//! Checks that two containers write to one volume of a stack only if some file of that stack had both of them. Otherwise
//! one is the other under a new name, and a database runs twice on its files.

use std::collections::BTreeSet;

use quorate_model::ids::ServiceName;
use quorate_state::command::Command;

use crate::ground_truth::{CheckResult, TrueEvent};
use crate::host::SimHost;
use crate::host::process::SimProcess;

/// The services of each file that was deployed.
#[derive(Clone, Default)]
pub(super) struct StackFiles(BTreeSet<Vec<ServiceName>>);

impl StackFiles {
    pub(super) fn observe_event(&mut self, event: &TrueEvent) {
        let TrueEvent::Committed { entry, .. } = event else { return };
        for proposal in entry.proposals() {
            if let Command::DeployServices { specs }
            | Command::DeployWithData { specs, .. }
            | Command::DeployRelease { specs, .. } = &proposal.command
            {
                self.0.extend(specs.iter().filter_map(|spec| Some(spec.stack.as_ref()?.services.clone())));
            }
        }
    }

    pub(super) fn check_start(&self, host: &SimHost, process: &SimProcess) -> CheckResult {
        let name = &process.slot.service;
        let is_rival = |other: &&SimProcess| {
            // A one-off container starts no server, and is meant to run beside one.
            !process.spec.is_one_off()
                && process.spec.stack_owner().is_some()
                && process.spec.stack_owner() == other.spec.stack_owner()
                && process.spec.takes_volume_of(&other.spec)
                && !self.0.iter().any(|file| file.contains(name) && file.contains(other.spec.member_name()))
        };
        host.processes.iter().find(is_rival).map_or(Ok(()), |other| {
            Err(format!("{} starts on {} while {} has the same volume", process.slot, host.name, other.slot))
        })
    }
}
