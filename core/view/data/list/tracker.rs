//! Caches the declared data of each service between views, and the problems that follow from them.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::ServiceName;
use quorate_state::{RecordTable, ServiceRecord, StackRecord, State};

use super::declared::list_declared_data;
use super::model::{ClusterRepositoryView, CoverStatus, DeclaredData};
use crate::trouble::problem::{Problem, ProblemKind};

/// These problems are sent with every view. The list of data has the others.
const MAX_PROBLEMS: usize = 100;

#[derive(Debug, Clone, Default)]
pub(crate) struct DataListTracker {
    declared: BTreeMap<ServiceName, Vec<DeclaredData>>,
    problems: BTreeMap<ServiceName, Problem>,
    seen_services: RecordTable<ServiceName, ServiceRecord>,
    seen_stacks: RecordTable<ServiceName, StackRecord>,
    /// The cluster's repository, its schedule, and whether it is only read.
    seen_settings: (Option<String>, Option<String>, bool),
    /// Whether the cluster is on its first host, and the sizes of the services that have yet to grow.
    seen_growth: (bool, Vec<(ServiceName, u32)>),
}

impl DataListTracker {
    /// Brings the cache up to date, and adds the services whose rows have to be built again.
    pub fn add_outdated(&mut self, state: &State, outdated: &mut BTreeSet<ServiceName>) {
        let services = std::mem::replace(&mut self.seen_services, state.services.clone());
        let stacks = std::mem::replace(&mut self.seen_stacks, state.stacks.clone());
        let mut changed: BTreeSet<ServiceName> = state.stacks.changed_keys(&stacks).cloned().collect();
        let mut has_server_changed = false;
        for name in state.services.changed_keys(&services) {
            let both = [services.get(name), state.services.get(name)].into_iter().flatten();
            has_server_changed |= both.clone().any(|service| service.spec.database.is_some());
            changed.extend(both.filter_map(|service| service.spec.stack_owner()).chain([name]).cloned());
        }
        if has_server_changed {
            changed.extend(state.stacks.keys().cloned());
        }
        let backup = &state.cluster_backup;
        let settings = (backup.repository.clone(), backup.schedule.clone(), backup.read_only);
        if self.seen_settings != settings {
            self.seen_settings = settings;
            // The rows of their instances' data show the repository and the schedule too.
            outdated.extend(state.data.keys().map(|slot| slot.service.clone()));
            changed.extend(self.declared.keys().cloned());
        }
        let sizes = state.reduced_sizes.iter().map(|(name, size)| (name.clone(), *size));
        let growth = (state.is_on_first_host(), Vec::from_iter(sizes));
        if self.seen_growth != growth {
            self.seen_growth = growth;
            changed.extend(self.declared.keys().cloned());
        }
        for name in changed {
            let all = state
                .services
                .get(&name)
                .map(|service| list_declared_data(state, service))
                .unwrap_or_default();
            if self.declared.remove(&name).unwrap_or_default() != all {
                outdated.insert(name.clone());
            }
            self.problems.remove(&name);
            self.problems.extend(find_left_out(&name, &all).map(|problem| (name.clone(), problem)));
            if !all.is_empty() {
                self.declared.insert(name, all);
            }
        }
    }

    pub fn list_declared(&self, service: &ServiceName) -> Vec<DeclaredData> {
        self.declared.get(service).cloned().unwrap_or_default()
    }

    /// They stay out of the rows of services, because a deploy must not wait or fail for them.
    pub fn list_problems(&self) -> Vec<Problem> {
        self.problems.values().take(MAX_PROBLEMS).cloned().collect()
    }
}

fn find_left_out(service: &ServiceName, all: &[DeclaredData]) -> Option<Problem> {
    let mut left_out = all.iter().filter_map(|data| {
        let mut covers = [("backups", &data.backup), ("standby copies", &data.standby)].into_iter();
        covers
            .find(|(_, cover)| cover.status == CoverStatus::LeftOut)
            .map(|(noun, cover)| (data, noun, cover))
    });
    let (data, noun, cover) = left_out.next()?;
    let more = match left_out.count() {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    let reason = cover.reason.as_deref().unwrap_or_default();
    let cause =
        format!("The {noun} of {} leave out {}{more}: {reason}", service.stack_name(), data.describe());
    let problem = Problem::of_service(service, ProblemKind::UnprotectedData, cause);
    Some(Problem { key: format!("service/{service}/data"), remedy: cover.remedy.clone(), ..problem })
}

pub(crate) fn build_cluster_repository(state: &State) -> Option<ClusterRepositoryView> {
    let backup = &state.cluster_backup;
    Some(ClusterRepositoryView {
        repository: backup.repository.clone()?,
        read_only: backup.read_only,
        stored_at: backup.stored_at,
        failure: backup.failure.clone().filter(|_| !backup.read_only),
    })
}
