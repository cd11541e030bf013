//! Compose's words for the keys of a service file. The rules that refuse a translation know only the latter.

use quorate_model::document::DocumentError;
use quorate_model::spec::SERVICE_KEYS;

/// The keys that have another name in a Compose file, apart from their section. The first match applies.
const NAMES: [(&str, &str); 22] = [
    ("project_database", "database under x-quorate"),
    ("uses_database", "database under x-quorate"),
    ("executor", "the kind"),
    ("labels", "the key `host` or `empty` under x-quorate"),
    ("placement", "deploy.placement"),
    ("resources", "the reservations"),
    ("route", "the route's keys under x-quorate"),
    ("health", "healthcheck"),
    ("needs", "depends_on"),
    ("spec.mounts", "the mounted paths and external volumes"),
    ("spec.network", "network_mode or networks"),
    ("spec.propagation", "the propagation of mounts"),
    ("spec.volumes", "volumes"),
    ("spec.aliases", "the aliases"),
    ("stack.volumes", "the volumes"),
    ("stack.snapshot_in", "snapshot under x-quorate"),
    ("stack.folders", "the written paths"),
    ("stack.excluded_paths", "backup under x-quorate"),
    ("state.backup", "backup under x-quorate"),
    ("state.copies", "copies under x-quorate"),
    ("state.max_loss", "max_loss under x-quorate"),
    ("state", "the volumes"),
];

const MOUNT_REMEDY: &str =
    "write SOURCE:TARGET with an absolute target, such as data:/data, and mount each target once";

/// The keys for which the parser advises a form that Compose lacks, or an example that would weaken the container.
const REMEDIES: [(&str, &str); 14] = [
    (
        "placement.constraints",
        "write node.hostname == NAME, or node.labels.LABEL == VALUE with a label that a node has",
    ),
    ("resources.cpu", "write a number of cores, such as 0.5"),
    ("resources.memory_mib", "write a size that a node has, such as 512m"),
    ("spec.aliases", "write a name of letters, digits and hyphens, such as db"),
    ("spec.cap_add", "write a name from capabilities(7), such as NET_BIND_SERVICE"),
    ("spec.cpu_limit", "write a number of cores, such as 0.5"),
    ("spec.memory_limit", "write a size of at least 6m with its unit, such as 512m"),
    ("spec.mounts", MOUNT_REMEDY),
    ("spec.network", "remove the key to use the project's network"),
    (
        "spec.ports",
        "write [ADDRESS:]HOST:CONTAINER[/udp], such as 127.0.0.1:8080:80, and use each port of the host once",
    ),
    ("spec.security_opt", "correct it, as in security_opt: [no-new-privileges]"),
    ("spec.volumes", MOUNT_REMEDY),
    ("stack.volumes", "give the volume a short name of letters, digits and hyphens"),
    ("update.order", "remove order under deploy.update_config"),
];

/// The parser of the cluster refuses these only for what it knows of the nodes.
const CLUSTER_REASONS: [(&str, &str); 1] = [("resources.memory_mib", "no node has this much memory")];

/// Looks a key up by its path, or by that of a section or list that it is in.
fn look_up(table: &[(&str, &'static str)], path: &str) -> Option<&'static str> {
    let is_below = |key: &str| {
        path.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    };
    table.iter().find(|(key, _)| is_below(key)).map(|(_, words)| *words)
}

pub(crate) fn name_key(path: &str) -> &str {
    look_up(&NAMES, path).unwrap_or(path.trim_start_matches("spec."))
}

/// Returns what to advise in place of the parser's remedy.
pub(crate) fn find_remedy(path: &str) -> Option<&'static str> {
    look_up(&REMEDIES, path)
}

/// Rewords an error of the parser of service files.
pub(crate) fn reword_error(error: &mut DocumentError) {
    if let Some(remedy) = find_remedy(&error.field) {
        remedy.clone_into(&mut error.remedy);
    }
    // The parser would say where a service file has a key that does not belong into this section.
    let Some((section, key)) =
        error.field.rsplit_once('.').filter(|(section, _)| section.starts_with("state."))
    else {
        return;
    };
    let known =
        Vec::from_iter(SERVICE_KEYS.keys.iter().filter(|doc| doc.parent() == section).map(|doc| doc.name()));
    if !known.is_empty() && !known.iter().any(|name| key.split('[').next() == Some(name)) {
        error.message = format!("the key {key:?} is unknown");
        error.remedy = format!("the keys here are {}", known.join(", "));
    }
}

pub(crate) fn find_cluster_reason(path: &str) -> Option<&'static str> {
    look_up(&CLUSTER_REASONS, path)
}
