//! The part of State that an agent receives instead of the log: a State at one revision, with only the rows that
//! concern the agent. `reconcile` makes the same decisions on the part as on the whole State.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::ids::{AssetName, NodeId, OperationId, SlotId};
use quorate_model::image::LOGINS_SECRET;
use quorate_model::spec::Workload;

use super::{ClusterRecord, Operation, OperationKind, PartScope, RecordTable, SecretChange, State};

impl State {
    /// True if this State is authoritative for the slot. Always true for a whole State.
    pub fn covers_slot(&self, slot: &SlotId) -> bool {
        self.scope.as_ref().is_none_or(|scope| scope.slots.contains(slot) || self.slots.contains_key(slot))
    }

    /// True if this State is authoritative for the operation.
    pub fn covers_operation(&self, id: OperationId) -> bool {
        self.scope
            .as_ref()
            .is_none_or(|scope| scope.operations.contains(&id) || self.operations.contains_key(&id))
    }

    /// True if this part may replace `other`. A deposed leader may still send older parts.
    pub fn is_as_new_as(&self, other: &Self) -> bool {
        (self.recovery_epoch(), self.revision) >= (other.recovery_epoch(), other.revision)
    }

    /// The nodes whose part changed in a way that they have to act on.
    pub fn list_affected_nodes(&self, earlier: &Self) -> BTreeSet<NodeId> {
        let mut nodes: BTreeSet<NodeId> = self.nodes.changed_keys(&earlier.nodes).cloned().collect();
        let of_services = self
            .services
            .changed_keys(&earlier.services)
            .chain(self.primaries.changed_keys(&earlier.primaries))
            .map(super::slot_range);
        let of_services = of_services.flat_map(|range| self.slots.range(range).map(|(slot, _)| slot));
        let of_patience = self.patience.changed_keys(&earlier.patience);
        for slot in self.slots.changed_keys(&earlier.slots).chain(of_services).chain(of_patience) {
            let records = [self.slots.get(slot), earlier.slots.get(slot)].into_iter().flatten();
            nodes.extend(records.flat_map(|record| &record.claims).map(|claim| claim.node.clone()));
        }
        for operation in
            self.operations.changed_keys(&earlier.operations).filter_map(|id| self.operations.get(id))
        {
            nodes.extend(list_migrating_nodes(&operation.kind).cloned());
        }
        for data in self.data.changed_keys(&earlier.data).filter_map(|slot| self.data.get(slot)) {
            nodes.extend(data.nodes().cloned());
        }
        for owner in self.database_versions.changed_keys(&earlier.database_versions) {
            nodes.extend(
                self.data.get(&owner.first_slot()).into_iter().flat_map(|data| data.nodes()).cloned(),
            );
        }
        for slot in self.copy_trust.changed_keys(&earlier.copy_trust) {
            nodes.extend(self.standby_nodes(slot).iter().chain(self.find_data_node(slot)).cloned());
        }
        for project in self.project_databases.changed_keys(&earlier.project_databases) {
            let server = self.project_databases.get(project).map(|record| &record.wanted.server);
            nodes.extend(server.and_then(|name| self.find_writable_primary(name)).map(|it| it.node.clone()));
        }
        // A standby node measures the loss of its copy up to the moment at which it sees the claim ended.
        let changed = self.slots.changed_keys(&earlier.slots).chain(self.data.changed_keys(&earlier.data));
        for slot in changed.chain(self.standbys.changed_keys(&earlier.standbys)) {
            nodes.extend(self.standby_nodes(slot).iter().cloned());
        }
        nodes
    }
}

fn list_migrating_nodes(kind: &OperationKind) -> impl Iterator<Item = &NodeId> {
    let migration = match kind {
        OperationKind::Migration(migration) => Some(migration),
        OperationKind::Drain(_) | OperationKind::Rollout(_) | OperationKind::Fence(_) => None,
    };
    migration.into_iter().flat_map(|migration| [Some(&migration.source), migration.target.as_ref()]).flatten()
}

fn list_arriving_slots<'a>(
    operations: &'a RecordTable<OperationId, Operation>,
    node: &'a NodeId,
) -> impl Iterator<Item = &'a SlotId> {
    operations.values().filter_map(move |operation| match &operation.kind {
        OperationKind::Migration(migration) if operation.ended.is_none() => {
            (migration.target.as_ref() == Some(node)).then_some(&migration.slot)
        }
        _ => None,
    })
}

/// A State, indexed for cutting into many parts. Each part then costs only its own size, however large the cluster is.
#[derive(Debug)]
pub struct PartSource {
    whole: Arc<State>,
    /// The rows that every part contains.
    common: State,
    migrations: BTreeMap<NodeId, Vec<OperationId>>,
    standby_slots: BTreeMap<NodeId, Vec<SlotId>>,
}

impl PartSource {
    /// Indexes the State, in one scan of its nodes and operations.
    pub fn new(whole: Arc<State>) -> Self {
        let common = State {
            revision: whole.revision,
            // Zeroed, or every key write would change every part.
            cluster: ClusterRecord { kv_bytes: 0, ..whole.cluster.clone() },
            nodes: whole.nodes.select(whole.log_keepers().map(|(node, _)| node)),
            level: whole.level,
            // Every host has to look whether these units run there already.
            services: whole.services.select(whole.list_unit_services().map(|service| &service.spec.name)),
            max_loss: whole.max_loss,
            cluster_backup: Arc::new(whole.cluster_backup.only_settings()),
            rebuild: whole.rebuild.clone(),
            address_range: whole.address_range,
            purges: whole.purges.clone(),
            tokens: whole.tokens.clone(),
            requires_encryption: whole.requires_encryption,
            ..State::empty()
        };
        let mut migrations: BTreeMap<NodeId, Vec<OperationId>> = BTreeMap::new();
        for (id, operation) in whole.operations.iter().filter(|(_, operation)| operation.ended.is_none()) {
            for node in list_migrating_nodes(&operation.kind) {
                migrations.entry(node.clone()).or_default().push(*id);
            }
        }
        let mut standby_slots: BTreeMap<NodeId, Vec<SlotId>> = BTreeMap::new();
        for (slot, standbys) in whole.standbys.iter() {
            for node in &standbys.nodes {
                standby_slots.entry(node.clone()).or_default().push(slot.clone());
            }
        }
        Self { whole, common, migrations, standby_slots }
    }

    /// The State that is cut.
    pub fn whole(&self) -> &State {
        &self.whole
    }

    /// The part of one agent.
    pub fn cut_part(&self, node: &NodeId, scope: &Arc<PartScope>) -> State {
        let whole = &*self.whole;
        let of_claims = whole.claims_on_node(node).filter_map(|(_, claim)| claim.operation.as_ref());
        let moving = self.migrations.get(node).into_iter().flatten();
        let operations = whole.operations.select(scope.operations.iter().chain(moving).chain(of_claims));
        let migrated = operations.values().filter_map(|operation| match &operation.kind {
            OperationKind::Migration(migration) => Some(&migration.slot),
            OperationKind::Drain(_) | OperationKind::Rollout(_) | OperationKind::Fence(_) => None,
        });
        let copied = self.standby_slots.get(node).into_iter().flatten();
        let slots: BTreeSet<&SlotId> =
            whole.slots.claimed_by(node).chain(&scope.slots).chain(migrated).chain(copied).collect();
        let claimed = whole.slots.claimed_by(node);
        let steps: Vec<SlotId> = claimed.flat_map(|slot| whole.list_preceding_steps(&slot.service)).collect();
        let mut services =
            whole.services.select(slots.iter().copied().chain(&steps).map(|slot| &slot.service));
        // A target and a standby also fetch the images of the services that would follow.
        let expected =
            list_arriving_slots(&operations, node).chain(self.standby_slots.get(node).into_iter().flatten());
        let followers = expected.flat_map(|slot| whole.list_followers(&slot.service));
        services.copy_from(&whole.services, followers.map(|follower| &follower.spec.name));
        let stacks = whole.stacks.select(services.keys());
        let members = stacks.keys().flat_map(|owner| whole.list_stack_members(owner));
        services.copy_from(&whole.services, members.map(|member| &member.spec.name));
        let mut nodes = self.common.nodes.clone();
        let peers = operations.values().flat_map(|operation| list_migrating_nodes(&operation.kind));
        // The backups and the restore of a database concern all its members.
        let members = services.keys().flat_map(|name| whole.list_member_data(name)).map(|(slot, _)| slot);
        let with_members: BTreeSet<&SlotId> = members.chain(slots.iter().copied()).collect();
        let data = whole.data.select(with_members.iter().copied());
        nodes.copy_from(&whole.nodes, data.values().filter_map(|data| Some(&data.home.as_ref()?.node)));
        nodes.copy_from(&whole.nodes, peers.chain([node]));
        let project_databases = whole.project_databases.select(whole.list_concerned_databases(&services));
        let mut primaries = whole.primaries.select(services.keys());
        primaries.copy_from(&whole.primaries, project_databases.values().map(|record| &record.wanted.server));
        // A replica needs the addresses of its primary's node on all segments.
        nodes.copy_from(&whole.nodes, primaries.values().filter_map(|record| Some(&record.serving()?.node)));
        let jobs = whole.jobs.select(services.keys());
        let runs = jobs.keys().flat_map(|job| whole.open_runs_of(job)).map(|(key, _)| key);
        let mut part = State {
            nodes,
            standbys: whole.standbys.select(slots.iter().copied()),
            copy_trust: whole.copy_trust.select(slots.iter().copied()),
            copy_histories: whole.copy_histories.select(slots.iter().copied()),
            restore_requests: whole.restore_requests.select(with_members.iter().copied()),
            restores: whole.restores.select(with_members.iter().copied()),
            data_backups: whole.data_backups.select(with_members.iter().copied()),
            database_versions: whole.database_versions.select(stacks.keys()),
            stacks,
            backup_requests: whole.backup_requests.select(with_members.iter().copied()),
            ports: whole.ports.select(slots.iter().copied()),
            patience: whole.patience.select(slots.iter().copied()),
            slots: whole.slots.select(slots).into(),
            open_runs: whole.open_runs.select(runs),
            runs: whole.runs.select(&steps),
            secret_change: whole.secret_change.as_ref().map(|change| SecretChange {
                ready: change.ready.get(node).cloned().into_iter().collect(),
                sealed: change.sealed.clone(),
                ..*change
            }),
            lost_data: whole.lost_data.select(data.keys()),
            holds: whole.holds.select(services.keys()),
            primaries,
            project_databases,
            releases: whole.select_releases(&services),
            scope: Some(scope.clone()),
            services,
            operations,
            jobs,
            data,
            ..self.common.clone()
        };
        self.add_assets(&mut part);
        part.services.copy_from(&whole.services, self.common.services.keys());
        // A start needs the port of its database's server, and none of that server's secrets.
        let servers = part.project_databases.values().map(|record| &record.wanted.server);
        part.services.copy_from(&whole.services, servers);
        part
    }

    fn add_assets(&self, part: &mut State) {
        let whole = &*self.whole;
        if whole.configs.is_empty() && whole.artifacts.is_empty() {
            return;
        }
        let mut configs = Vec::new();
        let mut artifacts = Vec::new();
        for (_, assets) in part.assets_in_use() {
            configs.extend(assets.stored_configs().map(|config| (config.name.clone(), config.version)));
            if let Some((name, version)) = &assets.artifact {
                let known =
                    whole.artifacts.versions_of(name).find(|(_, known)| known.content.version == *version);
                artifacts.extend(known.map(|(number, _)| (name.clone(), number)));
            }
        }
        if part.services.values().any(|service| matches!(service.spec.workload, Workload::Container(_)))
            && let Ok(name) = LOGINS_SECRET.parse::<AssetName>()
        {
            configs.extend(whole.configs.find_version(&name, 0).map(|(number, _)| (name.clone(), number)));
        }
        for policy in part.services.values().filter_map(|service| whole.backup_policy_of(&service.spec)) {
            let newest = whole.configs.find_version(&policy.secret, 0);
            configs.extend(newest.map(|(number, _)| (policy.secret.clone(), number)));
        }
        for name in part.services.values().flat_map(|service| service.spec.list_attach_secrets()) {
            configs.extend(whole.configs.find_version(name, 0).map(|(number, _)| (name.clone(), number)));
        }
        part.configs = whole.configs.select(&configs);
        part.artifacts = whole.artifacts.select(&artifacts);
    }
}
