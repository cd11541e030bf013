//! What is tied to a host that is gone for good, and how it gets away from there.
//!
//! Whatever ties a service to one host, such as a folder or an address, is written as a *pin*: the constraint
//! `node == NAME`. If an operator chooses other data for such a service, the planner moves its pin to a node that fits. The
//! move is final once those data are in place. If the choice is withdrawn or lapses before that, the pin returns.
//!
//! A database is tied to a number of hosts. If too few are left to confirm a write, its restore ends with one member, and
//! it grows again like a new database.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{Constraint, ServiceSpec};

use crate::command::{Command, DataChange, GoneHostStep};
use crate::prerequisites::MAX_CARRIERS;
use crate::{Act, Advice, NodeProof, NodeRecord, Rejection, ServiceRecord, State, advise, slot_range};

pub(crate) fn list_pins(spec: &ServiceSpec) -> impl Iterator<Item = NodeId> {
    spec.placement.constraints.iter().filter_map(Constraint::to_pin)
}

pub(crate) fn is_pinned_to(spec: &ServiceSpec, node: &NodeId) -> bool {
    list_pins(spec).any(|pin| pin == *node)
}

/// The spec with its pin to `old` replaced, or removed if there is no `new` node.
pub fn replace_pin(spec: &ServiceSpec, old: &NodeId, new: Option<&NodeId>) -> ServiceSpec {
    let new = new.filter(|new| *new == old || !is_pinned_to(spec, new));
    let mut changed = spec.clone();
    changed.placement.constraints.retain_mut(|constraint| {
        if constraint.to_pin().as_ref() != Some(old) {
            return true;
        }
        if let Some(new) = new {
            constraint.value = new.to_string();
        }
        new.is_some()
    });
    changed
}

impl NodeRecord {
    pub fn is_attested_dead(&self) -> bool {
        matches!(self.proof(), Some(NodeProof::Attested { .. }))
    }
}

impl State {
    /// True if an operator has attested the node dead, or if it is no member.
    pub fn is_gone_for_good(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_none_or(NodeRecord::is_attested_dead)
    }

    /// The same, or fenced. A fenced node takes no attestation, and an operator need not wait for it to be powered on.
    fn is_proven_off(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_none_or(|record| record.proof().is_some())
    }

    /// The node that the service is pinned to, if that is gone for good or fenced.
    pub fn find_gone_pin(&self, spec: &ServiceSpec) -> Option<NodeId> {
        list_pins(spec).find(|pin| self.is_proven_off(pin) && !spec.is_on_every_node())
    }

    /// The service, and all that have to run on the same node because of `placement.with`.
    fn list_carried_together(&self, name: &ServiceName) -> Vec<&ServiceRecord> {
        let carriers = std::iter::successors(Some(name), |name| self.find_carrier(name));
        let root = carriers.take(MAX_CARRIERS).last().unwrap_or(name);
        let mut together = Vec::new();
        let mut open = Vec::from_iter(self.services.get(root));
        let mut seen = BTreeSet::new();
        while let Some(carrier) = open.pop() {
            let name = &carrier.spec.name;
            if seen.insert(name) {
                open.extend(self.referrers_of(name).filter(|other| other.spec.relations().is_with(name)));
                together.push(carrier);
            }
        }
        together
    }

    /// The gone node that this service is pinned to, by itself or through a service that it runs with.
    pub fn find_gone_tie(&self, name: &ServiceName) -> Option<NodeId> {
        self.list_carried_together(name).iter().find_map(|service| self.find_gone_pin(&service.spec))
    }

    /// The node that the pin has to leave before the slot can start: one that is gone, or the one that the pin was moved to
    /// if an operator has chosen the data that stayed behind.
    pub fn find_pin_to_leave(&self, slot: &SlotId) -> Option<NodeId> {
        self.find_gone_tie(&slot.service).or_else(|| {
            let (holder, _) = self.data.get(slot)?.choice.as_ref()?.copy.as_ref()?;
            let has_left_holder = |service: &&ServiceRecord| {
                self.moved_pins.get(&service.spec.name).is_some_and(|moved| moved.from.contains(holder))
            };
            let moved = self.list_carried_together(&slot.service).into_iter().find(has_left_holder)?;
            moved.spec.find_pin().filter(|pin| pin != holder)
        })
    }

    /// The services that leave this node together: those that run with this one, and the others of its project that are
    /// pinned there and leave no data behind.
    pub fn list_tied_services(&self, name: &ServiceName, node: &NodeId) -> Vec<&ServiceRecord> {
        let mut tied = self.list_carried_together(name);
        let Some(project) = self.project_of(name) else { return tied };
        for other in self.services.values().filter(|other| other.spec.group.as_ref() == Some(project)) {
            let other_name = &other.spec.name;
            if is_pinned_to(&other.spec, node)
                && !other.spec.is_on_every_node()
                && tied.iter().all(|known| known.spec.name != *other_name)
                && self.find_data_of_group(other_name, |home| home == node).is_none()
            {
                tied.push(other);
            }
        }
        tied
    }

    /// The wanted node, or else the one with the fewest instances, if it may run all that leave with this service.
    pub fn choose_heir(&self, name: &ServiceName, gone: &NodeId, wanted: Option<&NodeId>) -> Option<NodeId> {
        let tied = self.list_tied_services(name, gone);
        let wanted_services = tied.iter().filter(|service| self.is_slot_wanted(&self.first_replica(service)));
        let unpinned = Vec::from_iter(wanted_services.map(|service| replace_pin(&service.spec, gone, None)));
        let is_fit = |(node, record): &(&NodeId, &NodeRecord)| {
            let mut rules = unpinned.iter().flat_map(|spec| &spec.placement.constraints);
            wanted.is_none_or(|wanted| wanted == *node)
                && !(record.is_lost() || record.cordoned || record.witness)
                && rules.all(|rule| rule.is_met(node.as_str(), &record.facts.labels))
        };
        let fit = self.nodes.iter().filter(is_fit).map(|(node, _)| node);
        fit.min_by_key(|node| self.claims_on_node(node).count()).cloned()
    }

    /// A slot of this service, or of one that runs with it, whose newest data are on a node that is gone for good or fenced.
    pub fn find_stranded_data(&self, name: &ServiceName) -> Option<&SlotId> {
        self.find_data_of_group(name, |home| self.is_proven_off(home))
    }

    fn find_data_of_group(&self, name: &ServiceName, is_home: impl Fn(&NodeId) -> bool) -> Option<&SlotId> {
        let together = self.list_carried_together(name);
        let mut data = together.iter().flat_map(|service| self.data.range(slot_range(&service.spec.name)));
        data.find(|(_, data)| data.home.as_ref().is_some_and(|home| is_home(&home.node)))
            .map(|(slot, _)| slot)
    }

    /// How a slot whose data are gone for good starts on another node.
    pub fn advise_on_stranded_data(&self, slot: &SlotId) -> Advice {
        if let Some((name, _)) = self.find_clone_of(&slot.service) {
            let words =
                format_args!("a clone does not move to another node; to erase it: quorate delete {name}");
            Advice::new(words, Vec::new())
        } else if self.backup_policy(slot).is_some() {
            advise!(
                "to start it on another node from the newest backup: {restore}",
                restore = Act::Restore(slot.clone(), WantedBackup::Latest)
            )
        } else {
            advise!(
                "to start it on another node without its data: {empty}",
                empty = Act::StartEmpty(slot.clone())
            )
        }
    }

    /// The command for `quorate migrate`. A slot that is pinned to a gone node has no instance to move, so its pin moves.
    pub fn build_migration(&self, slot: SlotId, to: Option<NodeId>) -> Result<Command, Rejection> {
        let is_placed = self.claims_of(&slot.service).next().is_some();
        let Some(gone) = self.find_gone_tie(&slot.service).filter(|_| !is_placed) else {
            return Ok(Command::Migrate { slot, to, parent: None });
        };
        if let Some(stranded) = self.find_stranded_data(&slot.service) {
            return Err(self.refuse_stranded_data(stranded, &gone));
        }
        Ok(Command::ChangeData(slot, DataChange::LeaveGoneHost(GoneHostStep::MovePin(to))))
    }

    pub(crate) fn refuse_stranded_data(&self, slot: &SlotId, gone: &NodeId) -> Rejection {
        Rejection::Refused {
            because: format!("the data of {slot} cannot be moved, because {gone} is gone"),
            remedy: self.advise_on_stranded_data(slot),
        }
    }

    /// The gone node that the file of this spec still names, and the node that its pin was moved to.
    pub fn find_moved_pin(&self, spec: &ServiceSpec) -> Option<(NodeId, NodeId)> {
        let gone = self.find_gone_pin(spec)?;
        let mut moved = self.moved_pins.iter().filter(|(_, moved)| moved.from.contains(&gone));
        let heir = moved.find_map(|(name, _)| {
            let other = &self.services.get(name)?.spec;
            let is_related = *name == spec.name || (spec.group.is_some() && other.group == spec.group);
            list_pins(other).find(|pin| is_related && *pin != gone)
        })?;
        Some((gone, heir))
    }

    /// The command with its specs on the nodes that their pins were moved to.
    pub(crate) fn keep_moved_pins<'a>(&self, command: &'a Command) -> Cow<'a, Command> {
        let is_deploy = matches!(
            command,
            Command::Deploy { .. }
                | Command::DeployServices { .. }
                | Command::DeployWithData { .. }
                | Command::DeployRelease { .. }
        );
        if !is_deploy || self.moved_pins.is_empty() {
            return Cow::Borrowed(command);
        }
        let mut changed = command.clone();
        let specs: &mut [Arc<ServiceSpec>] = match &mut changed {
            Command::Deploy { spec } => std::slice::from_mut(spec),
            Command::DeployServices { specs }
            | Command::DeployWithData { specs, .. }
            | Command::DeployRelease { specs, .. } => specs,
            _ => &mut [],
        };
        for spec in specs {
            if let Some((gone, heir)) = self.find_moved_pin(spec) {
                *spec = Arc::new(replace_pin(spec, &gone, Some(&heir)));
            }
        }
        Cow::Owned(changed)
    }

    /// An earlier spec for a rollback. Instead of a node that is gone, it gets the pin that the service has now, if any.
    pub(crate) fn keep_live_pin(&self, earlier: ServiceSpec) -> ServiceSpec {
        let Some(gone) = self.find_gone_pin(&earlier).filter(|_| self.level >= FeatureLevel::V0_14) else {
            return earlier;
        };
        let is_in_project =
            |other: &&ServiceRecord| earlier.group.is_some() && other.spec.group == earlier.group;
        let now = self.services.get(&earlier.name).or_else(|| self.services.values().find(is_in_project));
        let pin = now.and_then(|service| service.spec.find_pin());
        replace_pin(&earlier, &gone, pin.as_ref())
    }

    /// True if the hosts that are not gone for good are too few to confirm a write of this service.
    pub fn lacks_hosts_for_writes(&self, name: &ServiceName) -> bool {
        let Some((service, record)) = self.services.get(name).zip(self.primaries.get(name)) else {
            return false;
        };
        let is_usable = |(node, host): &(&NodeId, &NodeRecord)| {
            let mut rules = service.spec.placement.constraints.iter();
            !host.witness
                && !host.is_attested_dead()
                && rules.all(|rule| rule.is_met(node.as_str(), &host.facts.labels))
        };
        let rule = record.rule();
        // An agent's part lacks the other nodes.
        self.scope.is_none()
            && rule.members > 1
            && self.nodes.iter().filter(is_usable).count() <= rule.sync as usize
    }

    /// True if the restore of this database would end with a primary that takes no writes. A first member that is alive
    /// keeps running until it has downloaded the backup.
    pub fn needs_lone_restore(&self, name: &ServiceName) -> bool {
        let is_downloading = self.find_chosen_seed(name).is_none()
            && self.find_next_seed(name).is_some_and(|(seed, _)| seed.ordinal == 0);
        self.is_database(name)
            && self.is_database_restoring(name)
            && !self.lone_restores.contains_key(name)
            && !is_downloading
            && self.lacks_hosts_for_writes(name)
    }
}
