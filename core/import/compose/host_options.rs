//! Translates the keys of a service that give it something of its host, where Compose has more forms for them than a
//! service file, or lets a later entry replace an earlier one.

use quorate_model::document::{Field, yaml_text};

use super::keys::{ComposeKeys, read_items, read_text};
use super::merge::replace_in_place;
use crate::context::ImportContext;
use crate::draft::ServiceDraft;
use crate::names::join_path;

pub(super) fn translate_host_options<'a>(
    context: &'a ImportContext<'a>,
    keys: &mut ComposeKeys<'a>,
    draft: &mut ServiceDraft,
) {
    for (key, default) in
        [("runtime", "runc"), ("ipc", "private"), ("cgroup", "private"), ("isolation", "default")]
    {
        keys.take_default(key, default);
    }
    match keys.take_word("pid") {
        Some((mode, field)) if mode == "host" => draft.set("spec.pid", yaml_text(mode), &field),
        Some((_, field)) => {
            context.refuse(&field, "a container cannot see the processes of another", "remove the key");
        }
        None => {}
    }
    for item in read_items(keys.take("dns")) {
        if let Some(address) = read_text(&item).filter(|address| !address.is_empty()) {
            draft.push_once("spec.dns", yaml_text(address), &item);
        }
    }
    let in_memory =
        read_items(keys.take("tmpfs")).into_iter().filter_map(|item| Some((read_text(&item)?, item)));
    let find_path = |text: &str| join_path("", text.split(':').next().unwrap_or(text));
    for (text, item) in replace_in_place(in_memory.collect(), |(text, _)| find_path(text)) {
        draft.push("spec.tmpfs", yaml_text(text), &item);
    }
    let devices = read_items(keys.take("devices"))
        .into_iter()
        .filter_map(|item| Some((read_device(context, &item)?, item)));
    let find_target =
        |text: &str| text.rsplit(':').find(|part| part.starts_with('/')).unwrap_or(text).to_owned();
    for (text, item) in replace_in_place(devices.collect(), |(text, _)| find_target(text)) {
        draft.push("spec.devices", yaml_text(text), &item);
    }
}

/// Returns the short form of a device.
fn read_device<'a>(context: &'a ImportContext<'a>, item: &Field<'a>) -> Option<String> {
    if item.is_scalar() {
        return read_text(item);
    }
    let mut keys = ComposeKeys::new(context, Some(item.clone()));
    let source = keys.take_text("source").unwrap_or_default();
    let target = keys.take_text("target").unwrap_or(source.clone());
    Some(format!("{source}:{target}:{}", keys.take_text("permissions").as_deref().unwrap_or("rwm")))
}
