//! Builds the part of a view that describes the cluster as a whole. It is small, and so is built anew for every view.

use std::collections::BTreeMap;

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_state::State;

use crate::context::ViewInput;
use crate::data::list::tracker::build_cluster_repository;
use crate::model::cluster::{ClusterSummary, RecoveryView};

pub(crate) fn build_summary(input: &ViewInput<'_>) -> ClusterSummary {
    let state = input.state;
    ClusterSummary {
        id: state.cluster.id.clone(),
        name: state.cluster.name.clone(),
        epoch: state.cluster.epoch,
        recovery: state.cluster.recovery.as_ref().map(|recovery| RecoveryView {
            what: recovery.describe_cause(),
            epoch: recovery.epoch,
            last_revision: recovery.kept,
            at: recovery.at,
            by: recovery.by.clone(),
            reason: recovery.reason.clone(),
            open: recovery.open,
            unheard: state.unsettled_nodes().map(|(node, _)| node.clone()).collect(),
            left_behind: state
                .unsettled_nodes()
                .filter(|(node, _)| state.awaits_rejoin(node))
                .map(|(node, _)| node.clone())
                .collect(),
            awaited_members: list_awaited_members(state),
            awaiting_rejoin: state.nodes.keys().filter(|node| state.awaits_rejoin(node)).cloned().collect(),
        }),
        kind: input.kind,
        level: state.level,
        max_loss: Some(state.max_loss),
        has_patience: !state.patience.is_empty(),
        releases: crate::releases::projects::list_releases(state),
        databases: crate::data::project_databases::list_owned_databases(state),
        clones: crate::clones::list_clones(state, input.observed),
        incident: state
            .incident
            .clone()
            .filter(|_| state.nodes.values().any(|node| node.facts.has_receivers)),
        silences: state
            .silences
            .iter()
            .filter(|(_, it)| it.until > input.at)
            .map(|(key, it)| (key.clone(), it.clone()))
            .collect(),
        groups: state.groups.iter().map(|(name, rules)| (name.clone(), rules.clone())).collect(),
        max_running: state.run_limits.iter().map(|(name, most)| (name.clone(), *most)).collect(),
        backup_repository: build_cluster_repository(state),
        backups: state.backups.iter().map(|(node, status)| (node.clone(), status.clone())).collect(),
    }
}

fn list_awaited_members(state: &State) -> BTreeMap<ServiceName, Vec<NodeId>> {
    let find_lost_node = |slot: SlotId| {
        let claim = state.slots.get(&slot).and_then(|record| record.claims.first());
        let node = claim.map(|claim| &claim.node).or_else(|| state.find_data_node(&slot))?;
        state.nodes.get(node)?.is_lost().then(|| node.clone())
    };
    let recovered = state.primaries.iter().filter(|(_, record)| record.is_recovered);
    let services = recovered.filter_map(|(name, _)| state.services.get(name));
    services
        .map(|it| (it.spec.name.clone(), state.replica_slots(it).filter_map(find_lost_node).collect()))
        .collect()
}
