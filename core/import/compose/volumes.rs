//! Decides which service keeps each volume in its state folder. A service that uses another's volume runs beside that
//! keeper and stops before it. So it can have only one keeper. Only a step can start without waiting for that keeper.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::document::{YamlValue, yaml_text, yaml_text_list};

use super::project::ComposeProject;
use super::service::ComposeService;
use super::start_order::add_earlier;
use crate::context::SourceKey;
use crate::draft::{yaml_map, yaml_plain};

#[derive(Clone)]
pub(super) struct VolumeUse {
    pub name: String,
    pub target: String,
    pub read_only: bool,
    pub no_copy: bool,
    /// True if each replica has its own.
    pub is_anonymous: bool,
    /// The service that the file names as `x-keeper`.
    pub keeper: Option<String>,
    pub origin: SourceKey,
}

impl VolumeUse {
    fn to_yaml_value(&self, from: Option<String>) -> YamlValue {
        let mut pairs = vec![("name", yaml_text(&self.name)), ("target", yaml_text(&self.target))];
        pairs.extend(self.read_only.then(|| ("read_only", yaml_plain(true))));
        pairs.extend(self.no_copy.then(|| ("no_copy", yaml_plain(true))));
        pairs.extend(from.map(|keeper| ("from", yaml_text(keeper))));
        YamlValue::Map(pairs.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
    }
}

/// Services that are connected by shared volumes, by their places in the start order.
struct SharedVolumes {
    users: BTreeSet<usize>,
    volumes: Vec<VolumeUse>,
}

pub(super) fn assign_volumes(project: &ComposeProject<'_>, services: &mut [ComposeService]) {
    let mut keepers = BTreeMap::new();
    for shared in find_shared_volumes(services) {
        let Some(at) = choose_keeper(project, services, &shared) else { continue };
        let keeper = services[at].name.clone();
        for volume in shared.volumes {
            if services[at].volumes.iter().all(|own| own.name != volume.name) {
                services[at].draft.push(
                    "spec.volumes",
                    yaml_map([("name", yaml_text(&volume.name))]),
                    &volume.origin,
                );
            }
            let message = "the services that share a volume stop whenever its keeper stops";
            project.context.note_about(
                volume.origin,
                message,
                &format!("{} is kept by {keeper}", volume.name),
            );
            keepers.insert(volume.name, keeper.clone());
        }
        for user in shared.users.into_iter().filter(|user| *user != at) {
            order_step(project, services, user, at);
            services[user].keeper = Some(keeper.clone());
            let draft = &mut services[user].draft;
            draft.set("needs", yaml_text_list(&[project.qualify(&keeper)]), draft.origin());
            draft.set_text("placement.with", &project.qualify(&keeper));
            add_earlier(services, user, at);
            // A keeper that waits for a step does not thereby wait for itself.
            services[at].earlier.remove(&keeper);
        }
    }
    for service in services {
        if keepers.values().any(|keeper| *keeper == service.name)
            || service.volumes.iter().any(|it| !keepers.contains_key(&it.name))
        {
            // The cluster's own default may allow a start without the data.
            service.draft.set_text("state.dir", "volumes");
            service.draft.set_text("state.max_loss", "0s");
        }
        for volume in &service.volumes {
            let from = keepers.get(&volume.name).filter(|keeper| **keeper != service.name);
            let value = volume.to_yaml_value(from.map(|keeper| project.qualify(keeper)));
            service.draft.push("spec.volumes", value, &volume.origin);
        }
    }
}

/// A step that does not depend on the keeper must not wait for it: the keeper may be unable to run until the step has
/// prepared the volume.
fn order_step(project: &ComposeProject<'_>, services: &mut [ComposeService], user: usize, keeper: usize) {
    let name = services[user].name.clone();
    if services[keeper].earlier.contains(&name) {
        // Together with the step's `needs`, this would be a cycle.
        services[keeper].draft.remove_item("after", &yaml_text(project.qualify(&name)));
        services[user].draft.set_text("starts", "before_keeper");
    } else if services[user].is_step()
        && services[user].dependencies.iter().all(|it| it.service != services[keeper].name)
    {
        services[user].draft.set_text("starts", "with_keeper");
    }
}

fn find_shared_volumes(services: &[ComposeService]) -> Vec<SharedVolumes> {
    let mut by_name: BTreeMap<&str, SharedVolumes> = BTreeMap::new();
    for (at, service) in services.iter().enumerate() {
        for volume in service.volumes.iter().filter(|volume| !volume.is_anonymous) {
            let new = || SharedVolumes { users: BTreeSet::new(), volumes: vec![volume.clone()] };
            by_name.entry(&volume.name).or_insert_with(new).users.insert(at);
        }
    }
    let is_shared = |set: &SharedVolumes| {
        set.users.len() > 1
            || set.volumes[0].keeper.is_some()
            || set.users.iter().any(|at| services[*at].replicas > Some(1))
    };
    let mut sets: Vec<SharedVolumes> = Vec::new();
    for mut set in by_name.into_values().filter(is_shared) {
        while let Some(at) = sets.iter().position(|other| !other.users.is_disjoint(&set.users)) {
            let other = sets.remove(at);
            set.users.extend(other.users);
            set.volumes.extend(other.volumes);
        }
        sets.push(set);
    }
    sets
}

/// Prefers a service that uses the volumes itself.
fn choose_keeper(
    project: &ComposeProject<'_>,
    services: &[ComposeService],
    shared: &SharedVolumes,
) -> Option<usize> {
    let can_keep = |at: &usize| {
        let service = &services[*at];
        let mut chosen = shared.volumes.iter().filter_map(|volume| volume.keeper.as_ref());
        service.can_have_companions() && chosen.all(|name| *name == service.name)
    };
    let waits_for_user = |service: &ComposeService| {
        shared.users.iter().any(|user| service.earlier.contains(&services[*user].name))
    };
    // A keeper gets its node before the steps run, so nothing else that it waits for can come after them.
    let waits_only_for_steps = |keeper: &ComposeService| {
        let mut earlier =
            services.iter().enumerate().filter(|(_, other)| keeper.earlier.contains(&other.name));
        earlier.all(
            |(at, other)| if shared.users.contains(&at) { other.is_step() } else { !waits_for_user(other) },
        )
    };
    let candidates = || shared.users.iter().copied().chain(0..services.len()).filter(can_keep);
    // A keeper that starts first is preferred, because the projects that are deployed already have such a keeper.
    let first = candidates().find(|at| !waits_for_user(&services[*at]));
    first.or_else(|| candidates().find(|at| waits_only_for_steps(&services[*at]))).or_else(|| {
        let volume = &shared.volumes[0];
        let message = format!(
            "several containers share {}, so a service with one replica and restart: always has to keep it and start \
             before all of them except steps, but {} does",
            volume.name,
            volume.keeper.as_ref().map_or("none", |_| "no service that x-keeper names")
        );
        // An external volume is neither moved nor backed up, so it is the advice only if nothing simpler helps.
        let remedy = if shared.users.iter().all(|at| services[*at].is_step()) {
            "add restart: always to one of them that keeps running"
        } else {
            "declare the volume as external: true, which keeps the project on one node and the volume out of backups"
        };
        project.context.fail(&volume.origin, message, remedy)
    })
}
