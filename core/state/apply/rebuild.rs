//! Rebuilds a cluster whose hosts are all lost. The operator has confirmed that they are off, which is the evidence
//! that ends every claim.
//!
//! A slot with backups becomes one that has yet to start, so it reads its repository, and `lost_data` keeps it from
//! starting empty. Any other slot keeps the record of its lost data, and waits like one whose node was removed.
//!
//! Each service begins with the size that it would have on one new host, and grows as the others join.
//!
//! The new nodes stay cordoned until there are as many as before. Otherwise the first would download all data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::ids::{NodeId, Revision, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::MaxLoss;
use quorate_model::units::WallMs;

use super::EntryApplier;
use crate::command::{Actor, Command, Proposal};
use crate::event::{Event, Severity};
use crate::gone_hosts::{is_pinned_to, list_pins, replace_pin};
use crate::growth::{can_start_alone, states_sync};
use crate::{OperationKind, RebuildRecord, RecordTable, SlotRecord, State, slot_range};

impl State {
    /// This State without its hosts, ready for the [`Command::Recover`] that admits the first new one. `repository` is
    /// where its snapshot was found. The result begins a new log, so no replay depends on these rules.
    #[must_use]
    pub fn without_hosts(&self, repository: &str, is_drill: bool, at: WallMs) -> Self {
        let unreplaced = self.rebuild.as_ref().filter(|earlier| !earlier.lost_nodes.is_empty());
        let lost_nodes = match unreplaced {
            Some(earlier) => earlier.lost_nodes.clone(),
            None => BTreeSet::from_iter(self.list_hosts_by_age()),
        };
        let ancestors = std::iter::once(&self.cluster.id).chain(self.list_ancestors()).cloned().collect();
        let mut state = Self {
            rebuild: Some(Arc::new(RebuildRecord { at, ancestors, lost_nodes })),
            cluster_backup: Arc::new(self.cluster_backup.only_settings()),
            nodes: RecordTable::new(),
            clones: RecordTable::new(),
            backups: RecordTable::new(),
            missed_writes: RecordTable::new(),
            ports: RecordTable::new(),
            patience: RecordTable::new(),
            holds: RecordTable::new(),
            rebalancing: RecordTable::new(),
            standbys: RecordTable::new(),
            copy_trust: RecordTable::new(),
            data: RecordTable::new(),
            data_backups: RecordTable::new(),
            backup_moments: RecordTable::new(),
            backup_databases: RecordTable::new(),
            restores: RecordTable::new(),
            database_versions: RecordTable::new(),
            lone_restores: RecordTable::new(),
            backup_requests: RecordTable::new(),
            runs: self.runs.select(self.runs.keys().filter(|slot| self.finished_run(slot).is_some())),
            ..self.clone()
        };
        let settings = Arc::make_mut(&mut state.cluster_backup);
        settings.repository = Some(repository.to_owned());
        settings.read_only = is_drill;
        for slot in self.slots.keys() {
            state.slots.insert(slot.clone(), SlotRecord { changed: self.revision, ..SlotRecord::default() });
        }
        for (id, operation) in self.operations.iter() {
            if !matches!(operation.kind, OperationKind::Rollout(_)) {
                state.operations.remove(id);
            }
        }
        for name in self.moved_pins.keys() {
            state.moved_pins.update(name, |moved| moved.undo = None);
        }
        state.record_lost_data(self);
        state.doubt_project_databases(None);
        state.begin_on_one_host(at);
        for (name, service) in self.services.iter() {
            // A drill must not take the address of the real site, nor do its scheduled work a second time.
            let disturbs = is_drill && (service.is_job() || !service.spec.addresses.is_empty());
            if !disturbs && state.list_lost_host_paths(&service.spec).is_empty() {
                continue;
            }
            if service.is_job() {
                state.jobs.update(name, |job| job.paused_by = Some("the rebuild".to_owned()));
            } else {
                state.services.update(name, |record| record.stopped = true);
            }
        }
        state
    }

    fn record_lost_data(&mut self, lost: &Self) {
        for (slot, data) in lost.data.iter() {
            let Some(service) = lost.services.get(&slot.service).filter(|service| !service.deleting) else {
                continue;
            };
            let had_data_on = lost.find_data_node(slot).or(lost.find_conversion_node(slot));
            // The first member stands for all. The others are new, and copy it.
            let slot: &SlotId = if service.spec.has_primary() { &slot.service.first_slot() } else { slot };
            let mut kept = self.data.get(slot).cloned().unwrap_or_default();
            self.primaries.remove(&slot.service);
            if self.backup_policy_of(&service.spec).is_some() {
                if let Some(node) = had_data_on.filter(|_| !self.awaits_lost_data(slot)) {
                    self.lost_data.insert(slot.clone(), node.clone());
                }
                self.stacks.update(&slot.service, |stack| {
                    stack.is_converting = false;
                    stack.restore = None;
                });
            } else if service.spec.own_max_loss() != Some(MaxLoss::All) && kept.home.is_none() {
                kept.home.clone_from(&data.home);
            }
            self.data.insert(slot.clone(), kept);
        }
        // A cluster that was lost during its own rebuild may still have awaited data for other members.
        for slot in lost.lost_data.keys().filter(|slot| lost.is_database(&slot.service) && slot.ordinal > 0) {
            self.lost_data.remove(slot);
        }
    }

    fn begin_on_one_host(&mut self, at: WallMs) {
        let mut needs_newest_rules = false;
        for (name, service) in self.services.clone().iter() {
            if can_start_alone(&service.spec) {
                self.reduced_sizes.insert(name.clone(), 1);
                let later = self.slots.range(slot_range(name)).map(|(slot, _)| slot.clone());
                for slot in Vec::from_iter(later.filter(|slot| slot.ordinal > 0)) {
                    self.slots.remove(&slot);
                }
            }
            needs_newest_rules |= states_sync(&service.spec) || service.spec.find_pin().is_some();
        }
        // A node of an earlier release would neither suspend a stated `sync`, nor remember the pins that move.
        if needs_newest_rules && self.level < FeatureLevel::V0_14 {
            let raise = Proposal {
                request_id: None,
                actor: Actor::Planner,
                proposed_at: at,
                expected_revision: None,
                command: Command::RaiseLevel { to: FeatureLevel::V0_14 },
            };
            self.apply(Revision(self.revision.0 + 1), &[raise]);
        }
    }
}

impl EntryApplier<'_> {
    /// Follows each accepted command. It does nothing unless a rebuilt cluster waits for its hosts.
    pub(super) fn follow_rebuild(&mut self, command: &Command) {
        let Some(awaited) = self.state.count_awaited_hosts() else { return };
        if matches!(command, Command::Recover(_)) {
            for name in self.state.services.clone().keys() {
                self.update_primary_record(name);
                self.update_slot_pair(name);
                self.update_address_holder(name);
                self.forget_deleted_service(name);
            }
        }
        match command {
            Command::Uncordon { .. } | Command::Cordon { on: false, .. } => self.end_host_wait(),
            Command::Recover(_) if awaited == 0 => self.end_host_wait(),
            Command::Recover(_) | Command::AdmitNode(_) | Command::AdmitByToken { .. } => {
                for host in self.state.list_hosts_by_age() {
                    self.set_cordon(&host, true);
                }
            }
            _ => {}
        }
    }

    pub(super) fn end_host_wait(&mut self) {
        let hosts = self.state.list_hosts_by_age();
        let is_due = self.state.count_awaited_hosts().is_some() && !hosts.is_empty();
        let Some(rebuild) = self.state.rebuild.as_mut().filter(|_| is_due) else { return };
        let mut lost = std::mem::take(&mut Arc::make_mut(rebuild).lost_nodes);
        if self.state.level >= FeatureLevel::V0_14 {
            self.record_lost_pins(&mut lost);
        }
        for host in &hosts {
            if self.state.nodes.get(host).is_some_and(|node| !node.leaving)
                && self.running_drain(host).is_none()
            {
                self.set_cordon(host, false);
            }
        }
        for (old, new) in choose_heirs(self.state, &lost, &hosts) {
            self.move_pins(old, new);
            let text = format!("{new} runs the services that were pinned to the lost node {old}");
            self.emit_event(Event::Noted { subject: new.to_string(), level: Severity::Notice, text });
        }
        for name in self.state.node_slots.clone().keys() {
            self.bind_node_slots(name);
        }
    }

    /// Marks the services that are pinned to lost nodes. Those nodes include one that had left with data before the loss.
    fn record_lost_pins(&mut self, lost: &mut BTreeSet<NodeId>) {
        for (name, service) in self.state.services.clone().iter() {
            let had_data = self.state.has_lost_data(name) || self.state.find_stranded_data(name).is_some();
            lost.extend(list_pins(&service.spec).filter(|_| had_data));
        }
        for (name, service) in self.state.services.clone().iter() {
            for pin in list_pins(&service.spec).filter(|pin| lost.contains(pin)) {
                let mut moved = self.state.moved_pins.get(name).cloned().unwrap_or_default();
                moved.from.insert(pin);
                self.state.moved_pins.insert(name.clone(), moved);
            }
        }
    }

    fn move_pins(&mut self, old: &NodeId, new: &NodeId) {
        self.rewrite_specs(|spec| is_pinned_to(spec, old).then(|| replace_pin(spec, old, Some(new))));
        // Stored logs expect that every service counts as changed.
        for name in self.state.services.clone().keys() {
            self.change_service(name, |_| {});
        }
    }
}

/// Chooses a host for each lost node that has pinned services and no namesake. Hosts with new names come first.
fn choose_heirs<'a>(
    state: &State,
    lost: &'a BTreeSet<NodeId>,
    hosts: &'a [NodeId],
) -> BTreeMap<&'a NodeId, &'a NodeId> {
    let mut heirs = Vec::from_iter(hosts);
    heirs.sort_by_key(|host| lost.contains(*host));
    let needs_heir = |node: &&NodeId| {
        !hosts.contains(node) && state.services.values().any(|service| is_pinned_to(&service.spec, node))
    };
    lost.iter().filter(needs_heir).zip(heirs.into_iter().cycle()).collect()
}
