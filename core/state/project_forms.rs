//! Decides in which form a Compose project is deployed, so that a deploy script keeps working through an upgrade.

use std::collections::BTreeSet;

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{ServiceSpec, SpecDefaults, lift_into_stack, lower_to_keepers, parse_service};

use crate::{Rejection, State};

impl State {
    /// Gives each project of a file the form that it has in the cluster, unless the deploy is to convert it.
    pub fn keep_project_forms(&self, specs: &mut Vec<ServiceSpec>, defaults: &SpecDefaults) {
        let imported = specs.iter().filter(|spec| spec.looks_imported());
        let projects: BTreeSet<GroupName> = imported.filter_map(|spec| spec.group.clone()).collect();
        for project in projects {
            let Ok(owner) = ServiceName::of_stack(project.as_str()) else { continue };
            let own = Vec::from_iter(specs.iter().filter(|spec| spec.group.as_ref() == Some(&project)));
            let converted = match own.iter().copied().find(|spec| spec.name == owner) {
                Some(stack) => self.keep_keepers(stack, own),
                None => self.keep_stack(&owner, own, defaults),
            };
            let Some(converted) = converted else { continue };
            specs.retain(|spec| spec.name != owner);
            for new in converted {
                match specs.iter_mut().find(|spec| spec.name == new.name) {
                    Some(spec) => *spec = new,
                    None => specs.insert(0, new),
                }
            }
        }
    }

    /// A conversion waits until the way back to 0.11 has ended, and then for a file that replaces a container anyway.
    fn keep_keepers(&self, owner: &ServiceSpec, mut members: Vec<&ServiceSpec>) -> Option<Vec<ServiceSpec>> {
        // Only a stack backs up folders of the host.
        if self.stacks.contains_key(&owner.name) || !self.list_backed_up_folders_of(owner).is_empty() {
            return None;
        }
        members.retain(|spec| spec.stack_owner() == Some(&owner.name));
        let deployed: Vec<&ServiceSpec> = members
            .iter()
            .map(|spec| self.services.get(&spec.name).filter(|it| !it.deleting).map(|it| &*it.spec))
            .collect::<Option<_>>()?;
        let lowered = lower_to_keepers(owner, &members, &deployed)?;
        let is_same = lowered.iter().zip(deployed).all(|(new, old)| asks_for_same_container(new, old));
        (is_same || self.level < FeatureLevel::V0_12).then_some(lowered)
    }

    fn keep_stack(
        &self,
        owner: &ServiceName,
        mut services: Vec<&ServiceSpec>,
        defaults: &SpecDefaults,
    ) -> Option<Vec<ServiceSpec>> {
        let ledger = &self.stacks.get(owner)?.ledger;
        services.retain(|spec| spec.has_keeper_form());
        // Other containers of the group may run outside its stack.
        if services.iter().all(|spec| !ledger.services.contains(spec.name.name_within(owner))) {
            return None;
        }
        let present = match self.services.get(owner) {
            Some(record) => ServiceSpec::clone(&record.spec),
            // The stack was deleted, and has left its data.
            None => parse_service(&format!("{{name: {owner}, stack: {{services: []}}}}"), defaults).ok()?,
        };
        let present = ServiceSpec { origin: Default::default(), ..present };
        let members = self.list_stack_members(owner).into_iter().map(|it| &*it.spec);
        let deployed = Vec::from_iter(members.filter(|spec| !spec.is_one_off()));
        lift_into_stack(&present, &services, &deployed)
    }

    /// Refuses a spec that would take a service out of its stack.
    pub fn check_stays_in_stack(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        let name = &spec.name;
        let owner = self.services.get(name).and_then(|record| record.spec.stack_owner());
        let Some(owner) = owner.filter(|owner| spec.stack_owner() != Some(*owner)) else { return Ok(()) };
        let remedy = if spec.is_on_every_node() {
            "a global service cannot be in a stack, so give it another name".to_owned()
        } else {
            format!(
                "deploy its Compose file with release 0.12 or later; a service file needs spec.volumes_in: {owner}"
            )
        };
        Err(Rejection::Refused {
            because: format!("{name} has its volumes in {owner}, and would start without them"),
            remedy: remedy.into(),
        })
    }

    /// In a stack, the keys of one service protect all. Whoever reads today's documentation expects that here too.
    pub(crate) fn note_on_keeper(&self, spec: &ServiceSpec, all: &[&ServiceSpec]) -> Option<String> {
        let name = &spec.name;
        let project = spec.group.as_ref().filter(|_| spec.has_keeper_form())?;
        self.services.get(name)?.spec.state.dir.as_ref()?;
        let has_more = |other: &&ServiceSpec| {
            other.group == spec.group
                && ((other.state.backup.is_some() && spec.state.backup.is_none())
                    || (other.state.standby.is_some() && spec.state.standby.is_none()))
        };
        all.iter().any(has_more).then(|| {
            format!("{project} is not a stack, so the copies and backups of its other services do not cover {name}")
        })
    }
}

/// Leaves out what the cluster adds to a file. A plan does not know new configurations, and has to agree with its deploy.
fn asks_for_same_container(new: &ServiceSpec, old: &ServiceSpec) -> bool {
    let completed = ServiceSpec {
        assets: old.assets.clone(),
        image_pin: old.image_pin.clone(),
        listen: new.listen.or(old.listen),
        ..new.clone()
    };
    completed.instance_part() == old.instance_part()
}
