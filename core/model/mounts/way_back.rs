//! The mounts that a rollback keeps below level 16, by which stored logs are replayed. `newest` has the rule from then on.

use std::sync::Arc;

use super::paths::{Storage, find_cover, is_copied_folder, list_mounts};
use crate::spec::{ContainerOptions, ServiceSpec, Workload};
use crate::stack_volumes::VolumeLedger;

/// Gives `earlier` each volume of `now` at whose path it would find nothing, or only the folder that was copied into that
/// volume. Returns the names of those volumes.
pub fn keep_volumes(earlier: &mut ServiceSpec, now: &ServiceSpec, ledger: &VolumeLedger) -> Vec<String> {
    let mounts = list_mounts(earlier);
    let is_gone = |name: &str| ledger.volumes.get(name).is_none_or(|kept| kept.is_erasing);
    let mut kept = Vec::new();
    for volume in &now.container_options().volumes {
        let Some(path) = &volume.target else { continue };
        let is_needed = match mounts.iter().find(|mount| mount.is_at(path)).map(|mount| &mount.storage) {
            Some(Storage::Volume(name)) => is_gone(name),
            Some(Storage::Host(_)) => is_copied_folder(volume),
            Some(Storage::External(_)) => false,
            Some(Storage::Memory) => !volume.read_only,
            None => {
                !volume.read_only
                    && !earlier.uses_stack_volume(&volume.name)
                    && is_gone(&earlier.build_image_volume(path).name)
            }
        };
        if is_needed {
            clear_path(earlier, path).volumes.push(volume.clone());
            kept.push(volume.name.clone());
        }
    }
    kept
}

/// Gives `earlier` each writable host folder and external volume of `now` at whose path it would find nothing. Returns
/// true if there is one. Only a stack has a ledger.
pub fn keep_outside_mounts(
    earlier: &mut ServiceSpec,
    now: &ServiceSpec,
    ledger: Option<&VolumeLedger>,
) -> bool {
    let (Workload::Container(_), Workload::Container(later)) = (&earlier.workload, &now.workload) else {
        return false;
    };
    // An operator's container must not get a folder of the host that an admin has mounted.
    if earlier.origin.restricted && !now.origin.restricted {
        return false;
    }
    let mounts = list_mounts(earlier);
    let exists = |name: &str| ledger.map(|it| it.volumes.get(name).is_some_and(|kept| !kept.is_erasing));
    let finds_files = |path: &str| match find_cover(&mounts, path).map(|mount| &mount.storage) {
        Some(Storage::Volume(name)) => exists(name).unwrap_or(true),
        Some(Storage::Host(_) | Storage::External(_)) => true,
        Some(Storage::Memory) => false,
        None => exists(&earlier.build_image_volume(path).name)
            .unwrap_or(now.state.from_image && now.may_start_empty_at(path)),
    };
    let mut added = list_mounts(now);
    added.retain(|new| {
        new.may_have_data() && !finds_files(&new.path) && mounts.iter().all(|old| old.storage != new.storage)
    });
    let kept =
        Vec::from_iter(later.mounts.iter().filter(|mount| added.iter().any(|new| new.is_at(&mount.target))));
    let later_options = now.container_options();
    for &mount in &kept {
        let path = &mount.target;
        let options = clear_path(earlier, path);
        options.mount_options.extend(later_options.mount_options.get(path).map(|it| (path.clone(), *it)));
        options.propagation.extend(later_options.propagation.get(path).map(|it| (path.clone(), it.clone())));
        if *options == ContainerOptions::default() {
            earlier.container = None;
        }
        if let Workload::Container(container) = &mut earlier.workload {
            container.mounts.push(mount.clone());
        }
    }
    !kept.is_empty()
}

pub(super) fn clear_path<'a>(spec: &'a mut ServiceSpec, path: &str) -> &'a mut ContainerOptions {
    if let Workload::Container(container) = &mut spec.workload {
        container.mounts.retain(|mount| mount.target != path);
    }
    let options = Arc::make_mut(spec.container.get_or_insert_default());
    options.mount_options.remove(path);
    options.propagation.remove(path);
    options.tmpfs.retain(|text| text.split(':').next() != Some(path));
    options.volumes.retain(|other| other.target.as_deref() != Some(path));
    options
}
