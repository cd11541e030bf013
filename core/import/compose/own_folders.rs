//! Chooses the folders and files of the host that are backed up with a project's volumes.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::document::{Field, YamlValue, yaml_text};
use quorate_model::own_folders::{
    OwnFolder, belongs_to_host, holds_no_data, is_folder_name, is_named_like_socket, is_whole_host_folder,
    name_own_folder,
};

use super::extension_keys::{is_false, list_scalars};
use super::folder_volumes::name_folder;
use super::project::ComposeProject;
use super::service::ComposeService;
use crate::draft::{ServiceDraft, yaml_plain};
use crate::names::is_within;

/// As many as a stack may list.
const MAX_FOLDERS: usize = 256;

/// Of nested mounts, only the outer one is listed. With `--any-node`, the paths are storage that no single node owns.
pub(super) fn choose_own_folders(
    project: &ComposeProject<'_>,
    members: &[&mut ComposeService],
) -> Vec<OwnFolder> {
    let context = project.context;
    if !context.options.has_releases() || context.options.allows_any_node {
        return Vec::new();
    }
    let root = context.host.map(|_| context.find_start_folder());
    let mut names = BTreeMap::new();
    let targets =
        Vec::from_iter(list_nested_links(project, members).into_values().map(|target| (target, false)));
    for (path, is_relative) in members.iter().flat_map(|member| &member.written_paths).chain(&targets) {
        // A deploy from a folder has named it after its place in that folder, and its backups have that name.
        let mut deployed =
            project.list_deployed().flat_map(|spec| &spec.stack).flat_map(|stack| &stack.folders);
        if context.options.is_archive
            && let Some(folder) = deployed.find(|folder| folder.path == *path)
        {
            names.insert(path, folder.name.clone());
            continue;
        }
        let beside = root
            .as_deref()
            .filter(|root| *is_relative || (!is_whole_host_folder(root) && is_within(path, root)));
        let is_data = match beside {
            Some(_) => !is_whole_host_folder(path) && !is_named_like_socket(path),
            None => path.starts_with('/') && !holds_no_data(path) && !belongs_to_host(path),
        };
        let name = name_own_folder(&beside.map_or_else(|| path.clone(), |root| name_folder(root, path).0));
        if is_data && is_folder_name(&name) {
            names.insert(path, name);
        }
    }
    let mut folders: Vec<OwnFolder> = Vec::new();
    for (path, name) in names {
        if folders.len() < MAX_FOLDERS && !folders.iter().any(|outer| is_within(path, &outer.path)) {
            folders.push(OwnFolder { name, path: path.clone(), is_only_read: false });
        }
    }
    folders
}

/// Adds what the containers only read of the project's files. Without those, the project could not start on another host.
pub(super) fn add_read_folders(
    project: &ComposeProject<'_>,
    members: &[&mut ComposeService],
    folders: &mut Vec<OwnFolder>,
) {
    let context = project.context;
    if !context.options.backs_up_read_paths() || context.host.is_none() {
        return;
    }
    let root = context.find_start_folder();
    for path in BTreeSet::from_iter(members.iter().flat_map(|member| &member.read_paths)) {
        let name = name_own_folder(&name_folder(&root, path).0);
        let clashes = |other: &OwnFolder| {
            other.name == name || is_within(path, &other.path) || is_within(&other.path, path)
        };
        if folders.len() < MAX_FOLDERS
            && is_folder_name(&name)
            && !is_whole_host_folder(path)
            && !folders.iter().any(clashes)
        {
            folders.push(OwnFolder { name, path: path.clone(), is_only_read: true });
        }
    }
}

/// The mounts that lie in another mount but lead out of all of them, with their targets. The outer backup has only the link.
fn list_nested_links(
    project: &ComposeProject<'_>,
    members: &[&mut ComposeService],
) -> BTreeMap<String, String> {
    let Some(host) = project.context.host else { return BTreeMap::new() };
    let written = members.iter().flat_map(|member| &member.written_paths).map(|(path, _)| path.as_str());
    let paths =
        BTreeSet::from_iter(written.filter(|path| path.starts_with('/') && !is_whole_host_folder(path)));
    let (nested, outer): (Vec<&str>, Vec<&str>) = paths
        .iter()
        .copied()
        .partition(|path| path.match_indices('/').any(|(end, _)| paths.contains(&path[..end])));
    let covered =
        Vec::from_iter(outer.into_iter().take(MAX_FOLDERS).filter_map(|path| host.find_real_path(path)));
    let links = nested.into_iter().filter_map(|path| Some((path.to_owned(), host.find_real_path(path)?)));
    links.filter(|(_, target)| !covered.iter().any(|folder| is_within(target, folder))).collect()
}

/// True if own folders alone make this project a stack. A new project becomes one, so that a repository which the cluster
/// gets later covers it. A deployed one would restart, so it waits until there is a repository.
pub(super) fn needs_stack_for_folders(project: &ComposeProject<'_>) -> bool {
    let options = project.context.options;
    // Only the command line of a cluster says what is deployed.
    let is_new =
        options.level.is_some() && project.context.host.is_some() && project.list_deployed().next().is_none();
    (is_new || options.has_backup_repository) && !project.extension.top.get("backup").is_some_and(is_false)
}

pub(super) fn write_own_folders(folders: &[OwnFolder], draft: &mut ServiceDraft) {
    for OwnFolder { name, path, is_only_read } in folders {
        let mut pairs = vec![("name", yaml_text(name)), ("path", yaml_text(path))];
        pairs.extend(is_only_read.then(|| ("only_read", yaml_plain(true))));
        let folder = YamlValue::Map(pairs.into_iter().map(|(key, value)| (key.to_owned(), value)).collect());
        draft.push("stack.folders", folder, draft.origin());
    }
}

/// Moves the paths of the host from the key `exclude` to the stack. There, `./data` cannot be taken for a volume `data`.
pub(super) fn move_excluded_paths(
    project: &ComposeProject<'_>,
    members: &[&mut ComposeService],
    backup: &Field<'_>,
    draft: &mut ServiceDraft,
) {
    let context = project.context;
    let YamlValue::Map(mut keys) = backup.to_yaml_value() else { return };
    let Some((_, excluded)) = keys.iter_mut().find(|(key, _)| key == "exclude") else { return };
    let mut in_volumes = list_scalars(excluded);
    let count = in_volumes.len();
    let links = list_nested_links(project, members);
    in_volumes.retain(|text| {
        let is_path = text.starts_with('/') || (context.host.is_some() && text.starts_with(['.', '~']));
        if !is_path || text.contains(['*', '?']) || !context.options.has_releases() {
            return true;
        }
        let Some(path) = context.resolve_path(&backup.into(), text) else { return false };
        let path = context.follow_kept_folder(path);
        for (link, target) in &links {
            if is_within(link, &path) || is_within(&path, link) {
                let rest = path.strip_prefix(link.as_str()).unwrap_or_default();
                draft.push_once("stack.excluded_paths", yaml_text(format!("{target}{rest}")), backup);
            }
        }
        let mut written = members.iter().flat_map(|member| &member.written_paths);
        if written.any(|(mounted, _)| is_within(&path, mounted) || is_within(mounted, &path)) {
            draft.push_once("stack.excluded_paths", yaml_text(path), backup);
            return false;
        }
        context.note_about(backup, "no container writes to this excluded path of the host", text);
        // `./site/cache` may also mean a path in the volume `site`.
        text.starts_with("./")
    });
    if in_volumes.len() < count {
        *excluded = YamlValue::List(in_volumes.iter().map(yaml_text).collect());
        draft.set("state.backup", YamlValue::Map(keys), backup);
    }
}
