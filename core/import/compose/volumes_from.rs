//! Replaces `volumes_from` with the mounts that it stands for, so that they are translated like any others.

use quorate_model::document::{DocumentNode, DocumentValue};

use super::merge::{
    entries_mut, find_child, find_child_mut, keep_last, list_items, make_entry, remove_child, scalar_text,
    text_value,
};
use crate::context::{ImportContext, SourceKey};
use crate::names::join_path;

const MAX_CHAIN: usize = 16;
/// What a repeated mount counts towards the limit for repeated values.
const BYTES_PER_MOUNT: usize = 1_024;
const REMEDY: &str = "list the volumes by their names in both services";

pub(super) fn expand_volumes_from(context: &ImportContext<'_>, root: &mut DocumentNode) {
    let Some(services) = find_child_mut(root, "services") else { return };
    let written = services.clone();
    for service in entries_mut(services) {
        let Some(place) = find_child(&service.node, "volumes_from").map(|node| node.place) else { continue };
        let mounts = list_mounts(context, &written, &service.node, 0).unwrap_or_default();
        let mounts = keep_last(mounts, find_target);
        let sources = remove_child(&mut service.node, "volumes_from");
        remove_child(&mut service.node, "volumes");
        let mut awaited = match remove_child(&mut service.node, "depends_on").map(|node| node.value) {
            Some(DocumentValue::Map(entries)) => entries,
            _ => Vec::new(),
        };
        for (name, _) in list_items(sources.as_ref()).iter().filter_map(split_source) {
            if awaited.iter().all(|entry| entry.key != name) {
                awaited.push(make_entry(name, place, DocumentValue::Null));
            }
        }
        if let DocumentValue::Map(entries) = &mut service.node.value {
            entries.push(make_entry("volumes", place, DocumentValue::List(mounts)));
            entries.push(make_entry("depends_on", place, DocumentValue::Map(awaited)));
        }
    }
}

fn find_target(mount: &DocumentNode) -> String {
    let of_short_form = scalar_text(mount).map(|text| text.split(':').nth(1).unwrap_or(text));
    join_path("", of_short_form.or_else(|| scalar_text(find_child(mount, "target")?)).unwrap_or_default())
}

/// Splits `SERVICE[:ro or :rw]`.
fn split_source(item: &DocumentNode) -> Option<(&str, &str)> {
    let text = scalar_text(item)?;
    Some(text.split_once(':').unwrap_or((text, "rw")))
}

/// The service's own mounts come last, so they replace inherited ones with the same target.
fn list_mounts(
    context: &ImportContext<'_>,
    services: &DocumentNode,
    service: &DocumentNode,
    depth: usize,
) -> Option<Vec<DocumentNode>> {
    let mut mounts = Vec::new();
    for item in list_items(find_child(service, "volumes_from")) {
        let at = SourceKey::at_line(item.place.line, "volumes_from");
        context.count_bytes(&at, BYTES_PER_MOUNT)?;
        let source = split_source(item).filter(|(_, mode)| ["ro", "rw"].contains(mode));
        let Some((other, mode)) = source.and_then(|(name, mode)| Some((find_child(services, name)?, mode)))
        else {
            return context.fail(at, "this is not a service of the project", REMEDY);
        };
        if depth == MAX_CHAIN {
            return context.fail(
                at,
                format!("this is in a cycle, or more than {MAX_CHAIN} services deep"),
                REMEDY,
            );
        }
        context.warn_about_data(
            &at,
            "the mounts in the file are shared, but not a further VOLUME of the other image",
            None,
        );
        for mut mount in list_mounts(context, services, other, depth + 1)? {
            context.count_bytes(&at, BYTES_PER_MOUNT)?;
            if find_child(&mount, "type").and_then(scalar_text) == Some("tmpfs") {
                continue;
            }
            let has_source = scalar_text(&mount).is_some_and(|text| text.contains(':'));
            if !has_source && find_child(&mount, "source").is_none() {
                return context.fail(at, "a volume without a name cannot be shared", REMEDY);
            }
            if mode == "ro" {
                make_read_only(&mut mount);
            }
            mounts.push(mount);
        }
    }
    mounts.extend_from_slice(list_items(find_child(service, "volumes")));
    Some(mounts)
}

fn make_read_only(mount: &mut DocumentNode) {
    remove_child(mount, "read_only");
    match &mut mount.value {
        DocumentValue::Scalar { text, .. } => {
            let has_options = text.matches(':').count() > 1;
            text.push_str(if has_options { ",ro" } else { ":ro" });
        }
        DocumentValue::Map(entries) => entries.push(make_entry("read_only", mount.place, text_value("true"))),
        DocumentValue::Null | DocumentValue::List(_) => {}
    }
}
