//! The rules of groups, and the check of their quotas.

use std::collections::BTreeSet;

use quorate_model::group::{GroupDemand, GroupRules};
use quorate_model::ids::GroupName;
use quorate_model::spec::ServiceSpec;

use super::{CommandResult, EntryApplier, limits, refused};
use crate::event::Event;
use crate::{Reply, State};

impl EntryApplier<'_> {
    pub(super) fn set_group_rules(&mut self, group: &GroupName, rules: &GroupRules) -> CommandResult {
        let groups = &mut self.state.groups;
        if groups.get(group).cloned().unwrap_or_default() == *rules {
            return Ok(Reply::Unchanged);
        }
        if *rules == GroupRules::default() {
            groups.remove(group);
        } else if groups.contains_key(group) || groups.len() < limits::GROUPS {
            groups.insert(group.clone(), rules.clone());
        } else {
            return Err(refused(
                format!("{} groups have rules already", limits::GROUPS),
                "lift those of another",
            ));
        }
        self.state.cluster.settings_changed = self.state.revision;
        self.emit_event(Event::SettingsChanged(vec![format!("the rules of group {group}")]));
        Ok(Reply::Accepted)
    }

    pub(super) fn set_group_limits(
        &mut self,
        group: &GroupName,
        rules: &GroupRules,
        max_running: Option<u32>,
    ) -> CommandResult {
        let old = self.state.run_limits.get(group).copied();
        if old.is_none() && self.state.run_limits.len() >= limits::GROUPS {
            return Err(refused(
                format!("{} groups have a max_running already", limits::GROUPS),
                "lift that of another",
            ));
        }
        let reply = self.set_group_rules(group, rules)?;
        match max_running {
            _ if max_running == old => return Ok(reply),
            Some(most) => self.state.run_limits.insert(group.clone(), most),
            None => _ = self.state.run_limits.remove(group),
        }
        self.state.cluster.settings_changed = self.state.revision;
        self.emit_event(Event::SettingsChanged(vec![format!("max_running of group {group}")]));
        Ok(Reply::Accepted)
    }

    /// Applies a change, and reverts it if a group would exceed its quota. The change is judged as a whole, so one
    /// service of a file may free what another takes.
    pub(super) fn within_quotas(&mut self, change: impl FnOnce(&mut Self) -> CommandResult) -> CommandResult {
        if self.state.groups.is_empty() {
            return change(self);
        }
        let before = self.state.clone();
        let events = self.events.len();
        let reply = change(self)?;
        let Some(because) = find_excess(&before, self.state) else { return Ok(reply) };
        *self.state = before;
        self.events.truncate(events);
        Err(refused(because, "ask for less, or have an admin raise it by `quorate group set`"))
    }
}

fn find_excess(before: &State, after: &State) -> Option<String> {
    let changed = after.services.changed_keys(&before.services);
    let groups: BTreeSet<&GroupName> =
        changed.filter_map(|name| after.services.get(name)?.spec.group.as_ref()).collect();
    groups.into_iter().find_map(|group| {
        let sum_up = |state: &State| GroupDemand::of_services(state.list_counted_specs(group));
        after.describe_excess(group, sum_up(before), sum_up(after))
    })
}

impl State {
    /// Why the quota of its group would refuse to scale this service from zero to one instance, if it would.
    pub fn find_first_instance_excess(&self, spec: &ServiceSpec) -> Option<String> {
        let group = spec.group.as_ref().filter(|group| self.groups.contains_key(*group))?;
        let scaled = ServiceSpec { replicas: spec.count_fewest_replicas(), ..spec.clone() };
        let before = GroupDemand::of_services(self.list_counted_specs(group));
        let after = GroupDemand::of_services(self.list_counted_specs(group).chain([&scaled]));
        self.describe_excess(group, before, after)
    }

    /// A service that runs on every node counts once for each of its nodes.
    fn list_counted_specs<'a>(&'a self, group: &'a GroupName) -> impl Iterator<Item = &'a ServiceSpec> {
        let specs = self.services.values().filter(|service| !service.deleting).map(|service| &*service.spec);
        specs.filter(move |spec| spec.group.as_ref() == Some(group)).flat_map(|spec| {
            std::iter::repeat_n(spec, self.node_slots.get(&spec.name).map_or(1, crate::NodeSlots::len))
        })
    }

    fn describe_excess(&self, group: &GroupName, before: GroupDemand, after: GroupDemand) -> Option<String> {
        let excess = self.groups.get(group)?.describe_excess(before, after)?;
        Some(format!("group {group} would exceed its quota of {excess}"))
    }
}
