//! Checks that two containers write to one volume of a stack only if some file of that stack had both of them. Otherwise
//! one is the other under a new name, and a database runs twice on its files. Also checks that two services of a project
//! write the same volume or folder only if some file let both of them write it.

use std::collections::BTreeSet;

use quorate_model::ids::ServiceName;
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_state::command::Command;

use crate::ground_truth::{CheckResult, TrueEvent};
use crate::host::SimHost;
use crate::host::process::SimProcess;

#[derive(Clone, Default)]
pub(crate) struct StackFiles {
    /// The services of each file that was deployed.
    files: BTreeSet<Vec<ServiceName>>,
    /// The pairs of services that a file lets write one volume or folder.
    fellow_writers: BTreeSet<(ServiceName, ServiceName, String)>,
}

fn list_written(spec: &ServiceSpec) -> Vec<&String> {
    let Workload::Container(container) = &spec.workload else { return Vec::new() };
    let folders = container.mounts.iter().filter(|it| !it.read_only).map(|it| &it.source);
    folders
        .chain(spec.container_options().volumes.iter().filter(|it| !it.read_only).map(|it| &it.name))
        .collect()
}

fn list_written_by_both<'a>(one: &'a ServiceSpec, other: &ServiceSpec) -> Vec<&'a String> {
    let mut written = list_written(one);
    written.retain(|data| one.group == other.group && list_written(other).contains(data));
    written
}

impl StackFiles {
    pub(super) fn observe_event(&mut self, event: &TrueEvent) {
        let TrueEvent::Committed { entry, .. } = event else { return };
        for proposal in entry.proposals() {
            if let Command::DeployServices { specs }
            | Command::DeployWithData { specs, .. }
            | Command::DeployClone { specs, .. }
            | Command::DeployRelease { specs, .. } = &proposal.command
            {
                self.files
                    .extend(specs.iter().filter_map(|spec| Some(spec.stack.as_ref()?.services.clone())));
                for (one, other) in specs.iter().flat_map(|one| specs.iter().map(move |other| (one, other))) {
                    let shared = list_written_by_both(one, other).into_iter();
                    self.fellow_writers
                        .extend(shared.map(|data| (one.name.clone(), other.name.clone(), data.clone())));
                }
            }
        }
    }

    pub(crate) fn check_writers(&self, host: &SimHost, process: &SimProcess) -> CheckResult {
        let name = &process.slot.service;
        let others = host.processes.iter().filter(|it| it.slot.service != *name && !it.spec.is_one_off());
        for other in others.filter(|_| process.spec.looks_imported() && !process.spec.is_one_off()) {
            for data in list_written_by_both(&process.spec, &other.spec) {
                if !self.fellow_writers.contains(&(name.clone(), other.slot.service.clone(), data.clone())) {
                    return Err(format!(
                        "{} starts on {} while {} writes {data}",
                        process.slot, host.name, other.slot
                    ));
                }
            }
        }
        Ok(())
    }

    pub(super) fn check_start(&self, host: &SimHost, process: &SimProcess) -> CheckResult {
        let name = &process.slot.service;
        let is_rival = |other: &&SimProcess| {
            // A one-off container starts no server, and is meant to run beside one.
            !process.spec.is_one_off()
                && process.spec.stack_owner().is_some()
                && process.spec.stack_owner() == other.spec.stack_owner()
                && process.spec.takes_volume_of(&other.spec)
                && !self
                    .files
                    .iter()
                    .any(|file| file.contains(name) && file.contains(other.spec.member_name()))
        };
        host.processes.iter().find(is_rival).map_or(Ok(()), |other| {
            Err(format!("{} starts on {} while {} has the same volume", process.slot, host.name, other.slot))
        })
    }
}
