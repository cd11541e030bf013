//! Takes services off a host that is gone for good. `crate::gone_hosts` explains the steps.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::spec::{ServiceSpec, Workload};

use super::{CommandResult, EntryApplier, refused};
use crate::command::GoneHostStep;
use crate::event::Severity;
use crate::gone_hosts::{is_pinned_to, replace_pin};
use crate::primaries::SyncRule;
use crate::{LoneRestore, Reply};

impl EntryApplier<'_> {
    pub(super) fn leave_gone_host(&mut self, slot: &SlotId, step: &GoneHostStep) -> CommandResult {
        match step {
            GoneHostStep::MovePin(to) => self.move_gone_pin(slot, to.as_ref()),
            GoneHostStep::ReplaceAddress(address) => self.replace_host_address(&slot.service, *address),
            GoneHostStep::RestoreAlone => self.begin_lone_restore(&slot.service),
        }
    }

    fn move_gone_pin(&mut self, slot: &SlotId, to: Option<&NodeId>) -> CommandResult {
        let name = &slot.service;
        let Some(gone) = self.state.find_pin_to_leave(slot) else {
            return Err(refused(format!("{name} is not pinned to a node that is gone"), "look again"));
        };
        let has_choice = self.state.data.get(slot).is_some_and(|data| data.choice.is_some());
        if let Some(stranded) = self.state.find_stranded_data(name).filter(|_| !has_choice) {
            return Err(self.state.refuse_stranded_data(stranded, &gone));
        }
        to.map(|node| self.require_node(node)).transpose()?;
        let Some(heir) = self.state.choose_heir(name, &gone, to) else {
            let because = to
                .map_or_else(|| format!("no node can take {name}"), |to| format!("{to} cannot take {name}"));
            return Err(refused(
                because,
                "see `quorate nodes`; the node has to be alive, uncordoned and within the constraints",
            ));
        };
        let tied = self.state.list_tied_services(name, &gone);
        let pinned = tied.iter().filter(|service| is_pinned_to(&service.spec, &gone));
        let names = BTreeSet::from_iter(pinned.map(|service| service.spec.name.clone()));
        self.move_pins_of(&names, &gone, &heir);
        for name in &names {
            let mut moved = self.state.moved_pins.get(name).cloned().unwrap_or_default();
            moved.from.insert(gone.clone());
            if has_choice {
                moved.undo.get_or_insert_with(|| (slot.clone(), gone.clone()));
            }
            self.state.moved_pins.insert(name.clone(), moved);
        }
        let text = format!("{} is pinned to {heir} from now on, instead of {gone}", name.stack_name());
        self.emit_note("service", name, Severity::Notice, text);
        Ok(Reply::Accepted)
    }

    /// Includes the services that only earlier releases of the same projects have.
    fn move_pins_of(&mut self, names: &BTreeSet<ServiceName>, old: &NodeId, new: &NodeId) {
        let services = self.state.services.clone();
        let projects =
            BTreeSet::from_iter(names.iter().filter_map(|name| services.get(name)?.spec.group.as_ref()));
        self.rewrite_specs(|spec| {
            let is_former_member = !services.contains_key(&spec.name)
                && spec.group.as_ref().is_some_and(|group| projects.contains(group));
            let is_concerned = is_pinned_to(spec, old) && (names.contains(&spec.name) || is_former_member);
            is_concerned.then(|| replace_pin(spec, old, Some(new)))
        });
    }

    /// Replaces each spec for which `rewrite` returns another. Earlier versions and releases change too, or a rollback
    /// would return to the host that is gone.
    pub(super) fn rewrite_specs(&mut self, rewrite: impl Fn(&ServiceSpec) -> Option<ServiceSpec>) {
        let replace = |spec: &mut Arc<ServiceSpec>| {
            if let Some(changed) = rewrite(spec) {
                *spec = Arc::new(changed);
            }
        };
        let before = self.state.clone();
        for (name, service) in before.services.iter() {
            let mut specs = service.versions.iter().map(|known| &known.spec).chain([&service.spec]);
            if specs.any(|spec| rewrite(spec).is_some()) {
                self.change_service(name, |record| {
                    replace(&mut record.spec);
                    record.versions.iter_mut().for_each(|known| replace(&mut known.spec));
                });
            }
        }
        for key in before.releases.keys() {
            self.state.releases.update(key, |release| {
                release.members.values_mut().for_each(|member| replace(&mut member.spec));
            });
        }
        for project in before.candidates.keys() {
            self.state.candidates.update(project, |candidate| {
                candidate.earlier.values_mut().for_each(|member| replace(&mut member.spec));
            });
        }
    }

    fn replace_host_address(&mut self, name: &ServiceName, old: IpAddr) -> CommandResult {
        let spec = &self.require_service(name)?.spec;
        let pin = spec.find_pin().filter(|_| self.state.moved_pins.contains_key(name));
        let host = pin.and_then(|node| self.state.nodes.get(&node));
        let own = host.into_iter().flat_map(|host| &host.facts.endpoints);
        let new = choose_address(old, own.filter_map(|endpoint| endpoint.host.parse().ok()));
        if host.is_none() || new == old || replace_address(spec, old, new).is_none() {
            return Err(refused(format!("{name} publishes no port on {old} of a gone host"), "look again"));
        }
        self.rewrite_specs(|spec| if spec.name == *name { replace_address(spec, old, new) } else { None });
        let text = format!(
            "{name} publishes its ports on {new}, because its new host lacks the address {old}; correct that in its file"
        );
        self.emit_note("service", name, Severity::Warning, text);
        Ok(Reply::Accepted)
    }

    /// Only the first member remains in a database of one, so it becomes the seed. The others stop to make room for it.
    fn begin_lone_restore(&mut self, name: &ServiceName) -> CommandResult {
        let first = name.first_slot();
        let state = &*self.state;
        let seed = state.find_chosen_seed(name).cloned();
        let requested = state.find_open_restore(&first).map(|request| {
            (if request.if_latest { WantedBackup::Latest } else { request.wanted }, request.by.clone())
        });
        let chosen = seed.as_ref().and_then(|seed| {
            Some((state.find_chosen_backup(seed)?, state.data.get(seed)?.choice.as_ref()?.by.clone()))
        });
        let Some((wanted, by)) = requested.or(chosen).filter(|_| state.needs_lone_restore(name)) else {
            return Err(refused(format!("{name} is not being restored on too few hosts"), "look again"));
        };
        let earlier_choice = state
            .data
            .get(&first)
            .and_then(|data| data.choice.clone())
            .filter(|_| state.has_replaced_data(&first));
        self.choose_data(&first, None, Some(wanted))?;
        self.state
            .data
            .update(&first, |data| data.choice.iter_mut().for_each(|choice| choice.by.clone_from(&by)));
        self.forget_restore_request(&first);
        if let Some(seed) = seed.filter(|seed| *seed != first) {
            self.withdraw_choice(&seed);
        }
        self.state.lone_restores.insert(name.clone(), LoneRestore { earlier_choice });
        self.change_service(name, |_| {});
        let text = format!(
            "{name} is restored with one member, because too few hosts are left to confirm its writes"
        );
        self.emit_note("service", name, Severity::Warning, text);
        Ok(Reply::Accepted)
    }

    /// Follows each accepted command, because a choice of data ends in many ways.
    pub(super) fn follow_gone_hosts(&mut self) {
        if !self.state.moved_pins.is_empty() {
            self.settle_moved_pins();
        }
        if !self.state.lone_restores.is_empty() {
            self.settle_lone_restores();
        }
    }

    fn settle_moved_pins(&mut self) {
        let mut returning: BTreeMap<(NodeId, NodeId), BTreeSet<ServiceName>> = BTreeMap::new();
        for (name, moved) in self.state.moved_pins.clone().iter() {
            let Some(pin) = self.state.services.get(name).and_then(|service| service.spec.find_pin()) else {
                self.state.moved_pins.remove(name);
                continue;
            };
            let Some((slot, origin)) = &moved.undo else { continue };
            if self.state.data.get(slot).is_some_and(|data| data.choice.is_some()) {
                continue;
            }
            if self.state.data_home(slot).is_none_or(|home| home.node == *origin) && pin != *origin {
                returning.entry((pin, origin.clone())).or_default().insert(name.clone());
            }
            self.state.moved_pins.update(name, |moved| moved.undo = None);
        }
        for ((pin, origin), names) in returning {
            self.move_pins_of(&names, &pin, &origin);
            let text =
                format!("the services that were to leave {origin} for {pin} are pinned to {origin} again");
            self.emit_note("node", &origin, Severity::Notice, text);
        }
    }

    fn settle_lone_restores(&mut self) {
        for (name, restore) in self.state.lone_restores.clone().iter() {
            let first = name.first_slot();
            if self.state.find_chosen_backup(&first).is_some() {
                continue;
            }
            self.state.lone_restores.remove(name);
            self.change_service(name, |_| {});
            let round = self.state.current_token();
            let record = self.state.primaries.get(name);
            if record.is_some_and(|record| record.round == round && record.seed() == Some(&first)) {
                // The restore has given up every write that the earlier rules protected.
                self.state
                    .primaries
                    .update(name, |record| record.rules = vec![SyncRule { members: 1, sync: 0 }]);
                self.state.reduced_sizes.insert(name.clone(), 1);
                self.update_size(name);
                self.adjust_slots(name);
            } else if restore.earlier_choice.is_some() {
                self.state.data.update(&first, |data| data.choice.clone_from(&restore.earlier_choice));
            }
        }
    }
}

/// `None` if the spec publishes no port on `old`.
fn replace_address(spec: &ServiceSpec, old: IpAddr, new: IpAddr) -> Option<ServiceSpec> {
    let mut changed = spec.clone();
    let Workload::Container(container) = &mut changed.workload else { return None };
    for port in &mut container.ports {
        let Some(text) = &mut port.address else { continue };
        let bare = text.trim_matches(['[', ']']);
        if bare.parse() == Ok(old) {
            *text = text.replace(bare, &new.to_string());
        }
    }
    (changed != *spec).then_some(changed)
}

/// The address of a host that takes the place of another host's. No more callers may reach a port than before, so a private
/// address passes only to one of the same network.
fn choose_address(old: IpAddr, mut own: impl Iterator<Item = IpAddr>) -> IpAddr {
    let is_no_wider = |new: &IpAddr| match (old, new) {
        (IpAddr::V4(old), IpAddr::V4(new)) => {
            // The range 100.64.0.0/10 belongs to private overlays.
            let is_shared = old.octets()[0] == 100 && old.octets()[1] & 0xc0 == 64;
            old.octets()[..2] == new.octets()[..2] || !(old.is_private() || old.is_link_local() || is_shared)
        }
        (IpAddr::V6(old), IpAddr::V6(new)) => {
            old.segments()[..3] == new.segments()[..3]
                || !(old.is_unique_local() || old.is_unicast_link_local())
        }
        _ => false,
    };
    let loopback = if old.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
    own.find(is_no_wider).unwrap_or(loopback)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_passes_to_no_address_that_more_callers_reach() {
        for (old, own, expected) in [
            ("10.61.2.2", "10.61.2.1", "10.61.2.1"),
            ("203.0.113.2", "10.61.2.1", "10.61.2.1"),
            ("10.61.2.2", "203.0.113.1", "127.0.0.1"),
            ("100.64.0.2", "10.61.2.1", "127.0.0.1"),
            ("fd00::2", "10.61.2.1", "::1"),
        ] {
            let own = std::iter::once(own.parse().unwrap());
            assert_eq!(choose_address(old.parse().unwrap(), own).to_string(), expected, "{old}");
        }
    }
}
