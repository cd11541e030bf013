//! Converts between the two forms of a Compose project, so that the deploying program's release does not decide the form.
//!
//! Up to release 0.11, the importer wrote the *keeper form*, in which each volume is in the state folder of one service.
//! Later importers write a stack. Moving the data into a stack stops the project, and cannot be undone.

use std::sync::Arc;

use super::state::{DEFAULT_PAUSE, default_interval};
use super::{
    DEFAULT_STATE_DIR, DataBackupPolicy, KeeperOrder, MaxLoss, ServiceSpec, StackSpec, StackVolume,
    StandbyPolicy, StatePolicy, Volume,
};
use crate::ids::ServiceName;
use crate::units::Millis;

const ANY_LOSS: Millis = Millis(u64::MAX);

impl ServiceSpec {
    /// True if the service has the keys that every importer gives to each service of a Compose project.
    pub fn looks_imported(&self) -> bool {
        self.group.is_some() && self.container_options().keep_image_volumes
    }

    /// True if the service is outside a stack, and today's importer would put it into its project's stack.
    pub fn has_keeper_form(&self) -> bool {
        self.looks_imported()
            && self.stack_owner().is_none()
            && self.job.is_none()
            && !self.is_on_every_node()
    }
}

fn find_named<'a>(specs: &[&'a ServiceSpec], name: &ServiceName) -> Option<&'a ServiceSpec> {
    specs.iter().copied().find(|spec| spec.name == *name)
}

/// The members of a stack in the keeper form in which they are `deployed`. `None` if the file adds a service, or changes
/// volumes, their protection, the start order or the placement: the keepers were chosen from those.
pub fn lower_to_keepers(
    owner: &ServiceSpec,
    members: &[&ServiceSpec],
    deployed: &[&ServiceSpec],
) -> Option<Vec<ServiceSpec>> {
    let stack = owner.stack.as_ref()?;
    let earlier: Vec<&ServiceSpec> = members
        .iter()
        .map(|new| find_named(deployed, &new.name).filter(|old| old.has_keeper_form()))
        .collect::<Option<_>>()?;
    if stack.volumes.iter().any(|volume| volume.alias.is_some() || volume.may_start_empty)
        || earlier.iter().all(|old| old.state == StatePolicy::default())
        || merge_protection(&earlier)? != owner.state
    {
        return None;
    }
    members.iter().map(|new| lower_member(new, &earlier)).collect()
}

fn lower_member(new: &ServiceSpec, earlier: &[&ServiceSpec]) -> Option<ServiceSpec> {
    let old = find_named(earlier, &new.name)?;
    let is_implied =
        |name: &ServiceName| find_named(earlier, name).is_some_and(|it| it.starts_before(&new.name));
    let is_followed = earlier.iter().any(|other| other.relations.is_with(&new.name));
    let fits = list_mounted(new) == list_mounted(old)
        && new.relations.after.iter().filter(|name| !is_implied(name)).eq(&old.relations.after)
        && new.placement == old.placement
        && old.relations.with.iter().all(|name| find_named(earlier, name).is_some())
        && (new.replicas <= old.replicas.max(1) || (!is_followed && old.own_volumes().next().is_none()));
    if !fits {
        return None;
    }
    let mut spec = ServiceSpec {
        state: old.state.clone(),
        relations: old.relations.clone(),
        // The old importer dropped `update_config`, and a keeper cannot run beside its successor.
        update: old.update,
        starts_first: old.starts_first,
        overlaps: old.overlaps,
        ..new.clone()
    };
    let options = Arc::make_mut(spec.container.get_or_insert_default());
    options.volumes_in = None;
    options.volumes.clone_from(&old.container_options().volumes);
    Some(spec)
}

/// The volumes that the container sees, whoever keeps them.
fn list_mounted(spec: &ServiceSpec) -> Vec<Volume> {
    let mounted = spec.container_options().volumes.iter().filter(|volume| volume.target.is_some());
    mounted.map(|volume| Volume { from: None, ..volume.clone() }).collect()
}

/// The stack for services in keeper form, with its owner first. `owner` and `deployed` are the stack as it is now.
/// `None` if the services ask for different backups.
pub fn lift_into_stack(
    owner: &ServiceSpec,
    services: &[&ServiceSpec],
    deployed: &[&ServiceSpec],
) -> Option<Vec<ServiceSpec>> {
    let stack = extend_stack(owner.stack.as_ref()?, services);
    let mut lifted = vec![ServiceSpec { state: merge_protection(services)?, ..owner.clone() }];
    // A service that this deploy leaves out may be the one that has asked for the protection.
    if deployed.iter().any(|old| find_named(services, &old.name).is_none()) {
        lifted[0] = lifted[0].protect_data_of(owner.clone());
    }
    let is_placed_anew =
        |new: &&ServiceSpec| find_named(deployed, &new.name).is_none_or(|old| old.placement != new.placement);
    if services.iter().any(is_placed_anew) {
        let mut common = services.first()?.placement.constraints.clone();
        common.retain(|constraint| services.iter().all(|it| it.placement.constraints.contains(constraint)));
        lifted[0].placement.constraints = common;
    }
    for &service in services {
        let mut spec = ServiceSpec { state: StatePolicy::default(), ..service.clone() };
        spec.relations.after = restore_start_order(service, services, find_named(deployed, &service.name));
        spec.relations.needs = vec![owner.name.clone()];
        spec.relations.with = Some(owner.name.clone());
        spec.relations.starts = KeeperOrder::After;
        let options = Arc::make_mut(spec.container.get_or_insert_default());
        options.volumes_in = Some(owner.name.clone());
        options.volumes = list_mounted(service);
        for volume in &mut options.volumes {
            volume.name = stack.find_folder(&volume.name).to_owned();
            volume.from = Some(owner.name.clone());
        }
        lifted.push(spec);
    }
    lifted[0].stack = Some(Arc::new(stack));
    Some(lifted)
}

fn extend_stack(deployed: &StackSpec, services: &[&ServiceSpec]) -> StackSpec {
    let mut stack = deployed.clone();
    // The keeper form does not name the services of inactive profiles, so an absent service stays. But beside a new
    // one it may have been renamed, and must then not go on writing to its volumes.
    if services.iter().any(|spec| !stack.services.contains(&spec.name)) {
        stack.services = services.iter().map(|spec| spec.name.clone()).collect();
        stack.services.sort();
    }
    for spec in services {
        for volume in spec.own_volumes() {
            let name = deployed.find_folder(&volume.name).to_owned();
            let per_instance = spec.replicas > 1;
            match stack.volumes.iter_mut().find(|known| known.name == name) {
                Some(known) => known.per_instance |= per_instance,
                None => stack.volumes.push(StackVolume { name, per_instance, ..StackVolume::default() }),
            }
        }
    }
    stack.volumes.sort_by(|one, other| one.name.cmp(&other.name));
    stack
}

/// A keeper does not name the steps that it waits for. They name it, also those that it awaits only through others.
fn restore_start_order(
    keeper: &ServiceSpec,
    services: &[&ServiceSpec],
    deployed: Option<&ServiceSpec>,
) -> Vec<ServiceName> {
    let steps = || services.iter().filter(|step| step.starts_before(&keeper.name));
    let direct = steps().filter(|step| {
        deployed.is_some_and(|old| old.relations.after.contains(&step.name))
            || steps().all(|later| !later.relations.after.contains(&step.name))
    });
    let mut after = keeper.relations.after.clone();
    after.extend(direct.map(|step| step.name.clone()));
    after.sort();
    after.dedup();
    after
}

/// The loss that the file allows, if it says so.
fn find_allowed_loss(spec: &ServiceSpec) -> Option<Millis> {
    let limit = spec.state.standby.as_ref().and_then(|policy| policy.max_loss);
    limit.or(spec.state.max_loss.map(|loss| if loss == MaxLoss::All { ANY_LOSS } else { Millis(0) }))
}

/// What the importer gives to the stack of these services: of each key, the value that protects all of them.
fn merge_protection(services: &[&ServiceSpec]) -> Option<StatePolicy> {
    let loss = services.iter().copied().filter_map(find_allowed_loss).min().unwrap_or(Millis(0));
    let is_cache = loss == ANY_LOSS
        && services
            .iter()
            .all(|it| it.role() != super::ServiceRole::Server || find_allowed_loss(it).is_some());
    let limit = Some(loss).filter(|loss| ![Millis(0), ANY_LOSS].contains(loss));
    let pauses = services.iter().filter_map(|spec| Some(spec.state.capture()?.0));
    let pause = pauses.filter(|pause| *pause != DEFAULT_PAUSE).max().unwrap_or(DEFAULT_PAUSE);
    let standbys = || services.iter().filter_map(|spec| spec.state.standby.as_ref());
    let written = standbys().filter(|it| it.every != default_interval(it.max_loss)).map(|it| it.every);
    let every = written.min().filter(|every| limit.is_none_or(|limit| *every < limit));
    let standby = standbys().map(|policy| policy.copies).max().map(|copies| StandbyPolicy {
        copies,
        every: every.unwrap_or_else(|| default_interval(limit)),
        pause,
        snapshot: None,
        max_loss: limit,
    });
    let backups = services.iter().filter_map(|spec| spec.state.backup.as_deref());
    let mut backups = backups.map(|policy| Box::new(DataBackupPolicy { pause, ..policy.clone() }));
    let backup = backups.next();
    if backups.any(|other| Some(other) != backup) {
        return None;
    }
    Some(StatePolicy {
        dir: Some(DEFAULT_STATE_DIR.to_owned()),
        max_loss: limit.is_none().then_some(if is_cache { MaxLoss::All } else { MaxLoss::Nothing }),
        standby,
        backup,
        ..StatePolicy::default()
    })
}
