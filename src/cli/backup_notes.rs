//! Names the data that a backup or a restore does not reach, and says where replaced folders of the host lie.

use quorate_model::own_folders::{RESTORE_HOLDER, lies_in};
use quorate_model::text::clean_line;
use quorate_state::command::DataChange;
use quorate_view::{ClusterView, CoverStatus, DataKind, DataView};

/// One line for each folder or volume that should be in the backups and is not.
pub(super) fn list_left_out(view: &ClusterView, data: &DataView) -> Vec<String> {
    let items = view.list_data_of(&data.service).into_iter().map(|item| item.data);
    items
        .filter(|item| item.backup.status == CoverStatus::LeftOut)
        .map(|item| {
            clean_line(&format!("the backups leave out {}: {}", item.describe(), item.backup.explain()))
        })
        .collect()
}

/// Names the project's database, which the table of copies lacks.
pub(super) fn locate_database(view: &ClusterView, data: &DataView) -> Option<String> {
    let database = view.services.get(&data.service)?.spec.project_database.as_ref()?;
    Some(format!("its database {} is in {}", database.name, database.server))
}

/// What a restore does not bring back. Empty for any other change.
pub(super) fn list_restore_gaps(view: &ClusterView, data: &DataView, change: &DataChange) -> Vec<String> {
    let (DataChange::RestoreStack { scope, .. } | DataChange::RestoreErasing { scope, .. }) = change else {
        return Vec::new();
    };
    let Some(service) = view.services.get(&data.service) else { return Vec::new() };
    let is_whole = scope.volumes.is_empty();
    let mut emptied =
        Vec::from_iter(service.spec.state.backup.iter().flat_map(|policy| &policy.exclude).cloned());
    let volumes = Vec::from_iter(
        scope
            .volumes
            .iter()
            .map(|name| service.spec.stack.as_ref().map_or(name.as_str(), |stack| stack.find_folder(name))),
    );
    emptied.retain(|path| is_whole || volumes.iter().any(|volume| lies_in(path, volume)));
    if let Some(stack) = &service.spec.stack {
        // A folder that is excluded or left out as a whole stays as it is.
        for folder in stack.folders.iter().filter(|folder| !stack.excludes_path(&folder.path)) {
            let is_left_out =
                service.declared_data.iter().any(|item| item.name == folder.path && item.backup.is_gap());
            if !is_left_out && (is_whole || scope.volumes.iter().any(|name| folder.is_called(name))) {
                emptied
                    .extend(stack.excluded_paths.iter().filter(|path| lies_in(path, &folder.path)).cloned());
            }
        }
    }
    let mut lines = list_left_out(view, data);
    if !emptied.is_empty() {
        lines
            .push(clean_line(&format!("paths that the backups exclude start empty: {}", emptied.join(", "))));
    }
    lines
}

/// The table of copies has only the paths of volumes.
pub(super) fn locate_replaced_folders(view: &ClusterView, data: &DataView) -> Option<String> {
    data.backups.as_ref()?.started_from.as_ref()?;
    let node = &data.other_copies().find(|copy| copy.has_unmeasured_folders)?.node;
    let declared = view.services.get(&data.service)?.declared_data.iter();
    let saved =
        declared.filter(|item| item.kind == DataKind::HostPath && item.backup.status == CoverStatus::Planned);
    let paths = Vec::from_iter(saved.map(|item| item.name.as_str())).join(", ");
    (!paths.is_empty()).then(|| {
        format!(
            "anything that a restore has put aside from {paths}, including excluded paths, is in own-folders in the \
             data directory of {node}, or in {RESTORE_HOLDER} beside or inside the folder"
        )
    })
}
