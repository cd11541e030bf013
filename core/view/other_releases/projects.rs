//! Shows projects to older command lines in the terms by which their deploys decide and wait.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::ids::ServiceName;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{ServiceRole, ServiceSpec, Volume};

use crate::model::cluster::{ClusterView, InstanceState};

pub(super) fn adapt_projects(view: &ClusterView, level: FeatureLevel) -> Cow<'_, ClusterView> {
    let mut shown = Cow::Borrowed(view);
    if level < FeatureLevel::V0_13 {
        renumber_sole_instances(view, shown.to_mut());
    }
    if level < FeatureLevel::V0_12 {
        show_keepers(view, shown.to_mut());
    }
    shown
}

/// After an overlap, the only replica may be in slot 1. An older `--wait` would wait for that instance to end.
fn renumber_sole_instances(view: &ClusterView, shown: &mut ClusterView) {
    let present = view.instances.values().filter(|row| row.state != InstanceState::Stopped);
    let occupied = BTreeSet::from_iter(present.map(|row| row.slot.as_str()));
    for (key, row) in view.instances.iter().filter(|(_, row)| row.slot.ends_with("/1")) {
        let first = row.service.first_slot().to_string();
        let service = view.services.get(&row.service);
        if service.is_some_and(|it| it.replicas.wanted == 1 && !it.spec.is_on_every_node())
            && !occupied.contains(first.as_str())
            && let Some(row) = shown.instances.get_mut(key)
        {
            Arc::make_mut(row).slot = first;
        }
    }
}

/// A deploy of 0.11 would take the owner of a stack for a leftover of its group, and prune it. It would also take each
/// volume without a keeper for a new one, and try to fill it with the outdated data on its host.
fn show_keepers(view: &ClusterView, shown: &mut ClusterView) {
    for owner in view.services.values().filter(|service| service.spec.stack.is_some()) {
        if let Some(spec) = edit_spec(shown, &owner.name) {
            spec.group = None;
        }
        for volume in view.data_of(&owner.name).flat_map(|data| &data.volumes) {
            let Some(spec) = volume.find_keeper().and_then(|keeper| edit_spec(shown, keeper)) else {
                continue;
            };
            let can_keep =
                volume.former_keeper.is_some() || (spec.replicas == 1 && spec.role() == ServiceRole::Server);
            let mounts = &mut Arc::make_mut(spec.container.get_or_insert_default()).volumes;
            match mounts.iter_mut().find(|mount| mount.name == volume.folder) {
                Some(mount) if can_keep => mount.from = None,
                None if volume.former_keeper.is_some() => {
                    mounts.push(Volume { name: volume.folder.clone(), ..Volume::default() });
                }
                Some(_) | None => {}
            }
        }
    }
}

fn edit_spec<'a>(view: &'a mut ClusterView, name: &ServiceName) -> Option<&'a mut ServiceSpec> {
    Some(Arc::make_mut(&mut Arc::make_mut(view.services.get_mut(name)?).spec))
}
