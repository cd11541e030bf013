//! Refuses the commands that would break a relation or a hold, and keeps the index of who names whom.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{Relations, ServiceSpec, check_relations};

use super::{EntryApplier, refused};
use crate::command::Command;
use crate::{Act, Rejection, advise};

impl EntryApplier<'_> {
    pub(super) fn check_against_relations(&self, command: &Command) -> Result<(), Rejection> {
        match command {
            Command::Deploy { spec } => {
                // That is how a stopped service is started.
                let stored = self.state.services.get(&spec.name).filter(|service| service.spec == *spec);
                stored.map_or(Ok(()), |service| self.state.check_not_replaced(service))?;
                self.check_outside_release(std::slice::from_ref(spec))?;
                self.check_deployed_relations(std::slice::from_ref(spec))
            }
            Command::DeployServices { specs } | Command::DeployWithData { specs, .. } => {
                self.check_outside_release(specs)?;
                self.check_deployed_relations(specs)
            }
            Command::DeployRelease { specs, order } => {
                self.check_relations_without(specs, &self.list_displaced(specs, &order.pruned))
            }
            Command::DeleteService { service } | Command::PurgeService { service } => {
                self.check_databases_may_go(service, matches!(command, Command::PurgeService { .. }))?;
                self.check_not_required(service)
            }
            Command::Scale { service, .. } if self.state.node_slots.contains_key(service) => Err(refused(
                format!("{service} runs on every node, so it cannot be scaled"),
                advise!(
                    "change replicas or placement.constraints in its file, or stop it: {stop}",
                    stop = Act::Stop(service.clone())
                ),
            )),
            Command::Scale { service, replicas: 1.. } => self.check_may_run_again(service),
            Command::Restart { service } => {
                self.check_may_run_again(service)?;
                self.check_not_held(service)
            }
            Command::Migrate { slot, .. } if self.state.find_conversion_node(slot).is_some() => {
                Err(refused(format!("{slot} is still gathering its volumes"), "try again once it runs"))
            }
            // Data without an instance have to be able to follow their slot.
            Command::Migrate { slot, .. } if self.find_idle_data(slot).is_some() => {
                self.check_data_not_held(&slot.service)
            }
            Command::Migrate { slot, .. } => self.check_may_move(&slot.service),
            // A migration that has stopped its source has to be able to end.
            Command::Grant { slot, node, operation: None, .. } => self.check_place(slot, node),
            _ => Ok(()),
        }
    }

    /// The pruned services that a release stops before its end, because one of `specs` takes their volume or port.
    pub(super) fn list_displaced(
        &self,
        specs: &[Arc<ServiceSpec>],
        pruned: &BTreeSet<ServiceName>,
    ) -> BTreeSet<ServiceName> {
        let is_displaced = |name: &&ServiceName| {
            let old = self.state.services.get(*name).filter(|_| specs.iter().all(|new| new.name != **name));
            old.is_some_and(|old| specs.iter().any(|new| new.describe_collision(&old.spec, &[]).is_some()))
        };
        pruned.iter().filter(is_displaced).cloned().collect()
    }

    /// Judges a file as a whole, so the order of its services does not matter.
    pub(super) fn check_deployed_relations(&self, specs: &[Arc<ServiceSpec>]) -> Result<(), Rejection> {
        self.check_relations_without(specs, &BTreeSet::new())
    }

    /// The services in `leaving` never run beside the new specs, so their own relations need not hold any longer.
    pub(super) fn check_relations_without(
        &self,
        specs: &[Arc<ServiceSpec>],
        leaving: &BTreeSet<ServiceName>,
    ) -> Result<(), Rejection> {
        let state = &*self.state;
        let deployed: BTreeMap<&ServiceName, &ServiceSpec> =
            specs.iter().map(|spec| (&spec.name, &**spec)).collect();
        let find_stored =
            |name: &ServiceName| state.services.get(name).filter(|it| !it.deleting).map(|it| &*it.spec);
        let find = |name: &ServiceName| deployed.get(name).copied().or_else(|| find_stored(name));
        for spec in specs {
            self.check_keepers_stay(spec)?;
            let relations = spec.relations();
            // A service that another one stays apart from may have been deleted since.
            let is_new = |other: &&ServiceName| {
                find_stored(&spec.name).is_none_or(|old| !old.relations().apart.contains(other))
            };
            if let Some(other) = relations
                .required()
                .chain(relations.apart.iter().filter(is_new))
                .find(|other| find(other).is_none())
            {
                return Err(refused(
                    format!("{} {}, but there is no such service", spec.name, relations.describe(other)),
                    format!("correct the name, or deploy {other} first or in the same file"),
                )
                .about(&spec.name, "after"));
            }
        }
        let mut affected = BTreeSet::new();
        let mut next: Vec<&ServiceName> = deployed.keys().copied().collect();
        while let Some(name) = next.pop() {
            if affected.insert(name) {
                next.extend(state.referrers.get(name).into_iter().flatten());
            }
        }
        if state.level >= FeatureLevel::V0_14 {
            affected.retain(|name| !leaving.contains(*name));
        }
        let affected: Vec<&ServiceSpec> = affected.into_iter().filter_map(find).collect();
        for (keeper, volume) in affected.iter().flat_map(|spec| spec.borrowed_volumes()) {
            // A file without the key keeps what the first deploy decided.
            let stored = state.services.get(keeper).map(|record| record.exclusive);
            if find(keeper).and_then(|spec| spec.exclusive).or(stored) == Some(false) {
                return Err(refused(
                    format!("{keeper} keeps the shared volume {volume}, but is not exclusive"),
                    format!("write exclusive: true for {keeper}"),
                ));
            }
        }
        check_relations(&affected, &find)
            .map_err(|error| refused(error.because, error.remedy).about(&error.service, ""))?;
        if state.level >= FeatureLevel::V0_11 {
            return Ok(());
        }
        // A node of an earlier release freezes only the keeper for a copy.
        for spec in &affected {
            let written = spec.container_options().volumes.iter().filter(|volume| !volume.read_only);
            for (keeper, volume) in written.filter_map(|volume| Some((volume.from.as_ref()?, &volume.name))) {
                if find(keeper).is_some_and(|keeper| keeper.state.standby.is_some()) {
                    return Err(refused(
                        format!(
                            "{} mounts the volume {volume} of {keeper}, and would go on writing while that service is frozen for a copy",
                            spec.name
                        ),
                        format!("mount it with read_only: true, or remove state.copies from {keeper}"),
                    ));
                }
            }
        }
        Ok(())
    }

    /// Relations change at once, but an old instance runs until the rollout replaces it.
    /// Untied from its keeper, it could write to a volume that has moved away.
    fn check_keepers_stay(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        let name = &spec.name;
        let Some(record) = self.state.services.get(name) else { return Ok(()) };
        // A service that joins a stack is stopped by the same entry.
        if spec.stack_owner().is_some() && record.spec.stack_owner().is_none() {
            return Ok(());
        }
        if self.state.level >= FeatureLevel::V0_13 {
            self.state.check_stays_in_stack(spec)?;
        }
        // State remembers a refusal, so beside nodes of 0.12 it needs their words. The API refuses such a file earlier.
        if let Some(owner) = record.spec.stack_owner().filter(|owner| spec.stack_owner() != Some(owner)) {
            return Err(refused(
                format!("{name} has its volumes in {owner}, and would start without them"),
                advise!(
                    "deploy its Compose file with release 0.12 or later, or first run `{delete}`",
                    delete = Act::Delete(name.clone())
                ),
            ));
        }
        let running = self.state.claims_of(name).map(|(_, claim)| claim.version);
        let mut borrowed = running.flat_map(|version| record.spec_of(version).borrowed_volumes());
        borrowed.find(|(keeper, _)| !spec.is_tied_to(keeper)).map_or(Ok(()), |(keeper, volume)| {
            Err(refused(
                format!("{name} still mounts the volume {volume} of {keeper}, so needs and placement.with have to name {keeper}"),
                advise!("deploy it without the volume first, or stop it: {stop}", stop = Act::Stop(name.clone())),
            ))
        })
    }

    pub(super) fn check_not_required(&self, name: &ServiceName) -> Result<(), Rejection> {
        let mut others = self
            .state
            .referrers_of(name)
            .filter(|other| !other.deleting && self.state.may_hold_up(&other.spec, name))
            .map(|other| &other.spec);
        others.find(|other| other.relations().required().any(|it| it == name)).map_or(Ok(()), |other| {
            Err(refused(
                format!("{} {}, so {name} cannot be deleted", other.name, other.relations().describe(name)),
                format!("delete {} first, or deploy it without that relation", other.name),
            ))
        })
    }

    pub(super) fn check_may_move(&self, name: &ServiceName) -> Result<(), Rejection> {
        if self.state.node_slots.contains_key(name) {
            return Err(refused(
                format!("{name} runs on every node, so its instances do not move"),
                "to take it off a node, drain the node or add a constraint",
            ));
        }
        if let Some(host) = self.state.find_carrier(name)
            && self.state.services.get(host).is_some_and(|host| host.spec.replicas == 1)
        {
            return Err(refused(
                format!("{name} runs with {host}, so it cannot move alone"),
                advise!("move both: {migrate}", migrate = Act::MigrateService(host.clone())),
            ));
        }
        self.check_data_not_held(name)
    }

    /// Refuses a grant that was planned before a hold, a relation or another grant was committed.
    fn check_place(&self, slot: &SlotId, node: &NodeId) -> Result<(), Rejection> {
        if let Some(bound) = self.state.bound_node(slot).filter(|bound| *bound != node) {
            return Err(refused(format!("{slot} belongs on {bound}"), "look again"));
        }
        let mut avoided =
            self.state.list_apart(&slot.service).into_iter().flat_map(|other| self.state.claims_of(other));
        if let Some((other, _)) = avoided.find(|(_, claim)| claim.node == *node) {
            return Err(refused(
                format!("{slot} stays apart from {other}, which is on {node}"),
                "look again",
            ));
        }
        self.check_holds_for_grant(slot, node)
    }

    /// Updates the index for a service's new relations. Must be called before its record is replaced.
    pub(super) fn index_relations(&mut self, name: &ServiceName, new: &Relations) {
        let old = self.state.services.get(name).map(|old| old.spec.relations().clone()).unwrap_or_default();
        if old == *new {
            return;
        }
        for other in old.named() {
            if self.state.referrers.update(other, |names| names.remove(name) && names.is_empty())
                == Some(true)
            {
                self.state.referrers.remove(other);
            }
        }
        for other in new.named() {
            if self.state.referrers.update(other, |names| names.insert(name.clone())).is_none() {
                self.state.referrers.insert(other.clone(), BTreeSet::from([name.clone()]));
            }
        }
        if !new.every_node {
            self.state.node_slots.remove(name);
        }
    }

    pub(super) fn forget_relations(&mut self, name: &ServiceName) {
        self.index_relations(name, &Relations::default());
        self.state.holds.remove(name);
        self.state.rebalancing.remove(name);
    }
}
