//! Plans the ways back of a whole cluster: a forced quorum, the restore of a snapshot, and a rebuild on new hosts.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{GroupName, NodeId, SlotId};
use quorate_model::own_folders::lies_in;
use quorate_model::spec::{MaxLoss, ServiceSpec};
use quorate_model::stack_volumes::RestoreScope;
use quorate_state::{FoundBackup, State, StepSource};

use super::data_choice::list_outside_places;
use super::databases::{DatabaseFate, PlannedDatabase, list_databases, list_deployed_databases};
use super::{DataDoubt, LeftBehindData, PlannedData, PlannedRun, PlannedSource, WayBackKind, WayBackPlan};
use crate::model::cluster::ClusterView;

/// What a recovery has to go by: the State of a stopped node or a snapshot, or the view of a running node.
#[derive(Debug, Clone, Default)]
pub struct KnownCluster {
    runs: BTreeSet<PlannedRun>,
    data: Vec<KnownData>,
    databases: Vec<PlannedDatabase>,
}

/// Where the newest data of an instance were last recorded. A database has one entry, for its primary.
#[derive(Debug, Clone)]
struct KnownData {
    owner: SlotId,
    node: Option<NodeId>,
    has_primary: bool,
    /// A doubt that no recovery removes.
    doubt: Option<DataDoubt>,
}

/// The cluster runs such a service for another one, or for a single command.
fn is_internal(spec: &ServiceSpec) -> bool {
    spec.origin.address_of.is_some() || spec.is_one_off()
}

fn list_runs(state: &State) -> BTreeSet<PlannedRun> {
    let running = state.services.values().filter(|it| !it.deleting && !it.stopped && !is_internal(&it.spec));
    running.map(|service| PlannedRun::of_service(state, &service.spec.name)).collect()
}

impl KnownCluster {
    pub fn of_state(state: &State) -> Self {
        let mut data = Vec::new();
        for slot in state.data.keys() {
            let Some(service) = state.services.get(&slot.service).filter(|it| !it.deleting) else { continue };
            let has_primary = service.spec.has_primary();
            let (node, doubt) = if has_primary {
                let primary = state.primaries.get(&slot.service).and_then(|record| record.serving());
                (primary.map(|holder| holder.node.clone()), None)
            } else {
                let now = PlannedData::untouched(state, slot);
                (now.node, now.doubt)
            };
            if !has_primary || slot.ordinal == 0 {
                data.push(KnownData { owner: slot.clone(), node, has_primary, doubt });
            }
        }
        Self {
            runs: list_runs(state),
            data,
            databases: list_deployed_databases(state, DatabaseFate::WithServer),
        }
    }

    /// `releases` has the current release of each project.
    pub fn of_view(view: &ClusterView, releases: &BTreeMap<GroupName, u64>) -> Self {
        let running =
            view.services.values().filter(|it| !it.deleting && !it.stopped && !is_internal(&it.spec));
        let runs = running.map(|service| {
            let project = service.group.as_ref().and_then(|group| releases.get_key_value(group));
            let name =
                project.map_or_else(|| service.name.stack_name().to_owned(), |(name, _)| name.to_string());
            PlannedRun { name, release: project.map(|(_, number)| *number), version: None }
        });
        let data = view.data.values().filter_map(|row| {
            let owner: SlotId = row.instance.parse().ok()?;
            let service = view.services.get(&row.service);
            if let Some(service) = service.filter(|it| it.spec.has_primary()) {
                let node = service.primary.as_ref().and_then(|primary| primary.node.clone());
                return (owner.ordinal == 0).then_some(KnownData {
                    owner,
                    node,
                    has_primary: true,
                    doubt: None,
                });
            }
            let is_spoilt = row.newest_copy().is_some_and(|copy| copy.missing || copy.reverted);
            let doubt = row.choice.as_ref().map(|_| DataDoubt::OpenChoice);
            let doubt = doubt.or(is_spoilt.then_some(DataDoubt::NewestOutOfReach));
            Some(KnownData { owner, node: row.node.clone(), has_primary: false, doubt })
        });
        let specs = Vec::from_iter(view.services.values().filter(|it| !it.deleting).map(|it| &*it.spec));
        let databases = list_databases(specs.iter().copied(), DatabaseFate::WithServer);
        Self { runs: runs.collect(), data: data.collect(), databases }
    }

    fn begin_plan(&self) -> WayBackPlan {
        let plan = WayBackPlan::new(WayBackKind::Recovery, self.runs.iter().cloned().collect());
        WayBackPlan { databases: self.databases.clone(), ..plan }
    }

    /// The cluster continues with these nodes alone.
    pub fn plan_forced_quorum(&self, survivors: &[NodeId]) -> WayBackPlan {
        let mut plan = self.begin_plan();
        for KnownData { owner, node, has_primary, doubt } in &self.data {
            let is_lost = node.as_ref().is_some_and(|node| !survivors.contains(node));
            let doubt = match doubt {
                Some(doubt) => Some(doubt.clone()),
                None if *has_primary && (is_lost || node.is_none()) => Some(DataDoubt::Election),
                None if is_lost => Some(DataDoubt::NewestOutOfReach),
                None => node.is_none().then_some(DataDoubt::Unreported),
            };
            plan.data.push(match doubt {
                Some(doubt) => PlannedData::unknown(owner, doubt, None),
                None => PlannedData::new(owner, PlannedSource::Newest, node.as_ref()),
            });
            if is_lost {
                let left =
                    LeftBehindData { owner: owner.clone(), path: None, node: node.clone(), since: None };
                plan.left_behind.push(left);
            }
        }
        plan
    }

    /// A snapshot has no data of services. They stay on their nodes, and may have moved since it was saved.
    pub fn plan_snapshot_restore(&self) -> WayBackPlan {
        let plan_data = |known: &KnownData| {
            PlannedData::unknown(&known.owner, DataDoubt::Unreported, known.node.as_ref())
        };
        WayBackPlan { data: self.data.iter().map(plan_data).collect(), ..self.begin_plan() }
    }
}

/// `lost` is the State of the snapshot, and `new` the same without its hosts. `found` has what a first start would find
/// in each repository that could be read.
pub fn plan_rebuild(
    lost: &State,
    new: &State,
    found: &BTreeMap<SlotId, Result<FoundBackup, String>>,
) -> WayBackPlan {
    let mut plan = WayBackPlan::new(WayBackKind::Rebuild, list_runs(new).into_iter().collect());
    let has_dump = |slot: &SlotId| matches!(found.get(slot), Some(Ok(it)) if it.database_bytes.is_some());
    for slot in lost.data.keys() {
        let Some(home) = lost.find_data_node(slot) else { continue };
        if lost.find_backup_slot(slot) != *slot
            || new.services.get(&slot.service).is_none_or(|it| it.deleting)
        {
            continue;
        }
        let backup = found.get(slot);
        let data = match backup {
            Some(Ok(backup)) => PlannedData::of_backup(slot, backup),
            Some(Err(why)) => PlannedData::unknown(slot, DataDoubt::NoBackup(why.clone()), None),
            None if new.has_lost_data(&slot.service) => {
                PlannedData::unknown(slot, DataDoubt::UnreadRepository, None)
            }
            None if new.max_loss_of(&slot.service) == MaxLoss::All => {
                PlannedData::new(slot, PlannedSource::Empty, None)
            }
            None => PlannedData::unknown(slot, DataDoubt::NoBackup("it had no backups".to_owned()), None),
        };
        let node = Some(home.clone());
        plan.left_behind.push(LeftBehindData { owner: slot.clone(), path: None, node, since: data.earliest });
        let source = match backup {
            Some(Ok(backup)) => Some(backup.to_step_source()),
            _ => (data.source == PlannedSource::Empty).then_some(StepSource::Empty),
        };
        // A project's own dump replaces its database in the server's backup, whichever steps that has.
        let is_replaced = |project: &GroupName| {
            new.find_project_slot(project).is_some_and(|stack| {
                has_dump(&stack)
                    && new.find_stack_database(&stack).is_some_and(|it| it.server == slot.service)
            })
        };
        let mismatches =
            source.iter().flat_map(|it| new.forecast_step_mismatches(slot, it, &BTreeSet::new()));
        plan.step_mismatches.extend(mismatches.filter(|it| !is_replaced(&it.project)));
        let database = has_dump(slot).then(|| data.at_path(RestoreScope::DATABASE));
        plan.data.extend([data].into_iter().chain(database));
        let lacking = backup.and_then(|found| found.as_ref().ok()).map_or(&[][..], |it| &it.lacking_folders);
        let mut saved = new.list_backed_up_folders(slot);
        saved.retain(|folder| !lacking.contains(&folder.path));
        for place in list_outside_places(new, slot) {
            if !saved.iter().any(|folder| lies_in(&place, &folder.path)) {
                plan.data.push(PlannedData::unknown(slot, DataDoubt::NewestOutOfReach, None).at_path(&place));
            }
        }
    }
    plan
}
