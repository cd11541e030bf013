//! Gives a project with data one service that owns all its volumes, with their copies and backups.

use std::collections::BTreeMap;

use quorate_model::document::{Field, YamlValue, yaml_text, yaml_text_list};
use quorate_model::ids::ServiceName;
use quorate_model::units::Millis;

use super::extension_keys::{EXTENSION, is_false, is_zero, list_scalars};
use super::own_folders::{
    add_read_folders, choose_own_folders, move_excluded_paths, needs_stack_for_folders, write_own_folders,
};
use super::project::ComposeProject;
use super::service::ComposeService;
use super::volumes::VolumeUse;
use crate::draft::{ServiceDraft, yaml_plain};

/// The keys that go under `state`.
const DATA_KEYS: [&str; 6] = ["copies", "max_loss", "every", "pause", "backup", "snapshot"];

/// Writes the volumes of all services, and returns their owner unless the project needs none.
pub(super) fn build_stack(
    project: &ComposeProject<'_>,
    services: &mut [ComposeService],
) -> Option<ServiceDraft> {
    for service in services.iter_mut() {
        for volume in &service.volumes {
            service.draft.push("spec.volumes", volume.to_mount(), &volume.origin);
        }
    }
    keep_global_volumes(project, services);
    let mut members = Vec::from_iter(services.iter_mut().filter(|service| service.replicas.is_some()));
    let origin = members.first()?.draft.origin();
    let mut folders = choose_own_folders(project, &members);
    let has_data = members.iter().any(|member| !member.volumes.is_empty())
        || DATA_KEYS
            .iter()
            .flat_map(|key| project.extension.list_values(key))
            .any(|it| !is_zero(it) && !is_false(it))
        || project.needs_stack_for_database()
        || project.declared.keys().any(|(_, name)| project.may_start_empty(name))
        || (!folders.is_empty()
            && needs_stack_for_folders(project)
            && ServiceName::of_stack(&project.name).is_ok())
        || project.list_deployed().any(|spec| spec.stack.is_some());
    if !has_data {
        return None;
    }
    let Ok(owner) = ServiceName::of_stack(&project.name) else {
        return project.context.fail(
            origin,
            "the name of a project with volumes or a database may have 57 characters",
            "shorten it",
        );
    };
    let mut draft = ServiceDraft::new(origin.clone());
    draft.set_text("name", owner.as_str());
    draft.set_text("group", &project.name);
    let mut names = Vec::from_iter(members.iter().map(|member| project.qualify(&member.name)));
    names.extend(project.context.inactive_services.borrow().iter().cloned());
    draft.set("stack.services", yaml_text_list(&names), origin);
    let volumes: BTreeMap<&str, &VolumeUse> = members
        .iter()
        .flat_map(|member| &member.volumes)
        .map(|volume| (volume.name.as_str(), volume))
        .collect();
    for volume in volumes.values() {
        draft.push("stack.volumes", volume.to_declaration(), &volume.origin);
    }
    // The path of a volume that is no longer mounted may now have a folder of the host.
    for ((section, name), (field, _)) in &project.declared {
        if *section != "volumes" || !project.may_start_empty(name) {
            continue;
        }
        let folder = project.find_former_name(name).unwrap_or_else(|| name.clone());
        if volumes.values().all(|volume| *volume.was.as_ref().unwrap_or(&volume.name) != folder) {
            let keys = vec![("name".to_owned(), yaml_text(folder)), ("empty".to_owned(), yaml_plain(true))];
            draft.push("stack.volumes", YamlValue::Map(keys), field);
        }
    }
    add_read_folders(project, &members, &mut folders);
    write_own_folders(&folders, &mut draft);
    write_data_keys(project, &members, &mut draft);
    for member in members.iter().filter(|member| !member.is_job) {
        let field = project
            .extension
            .find_own(&member.name, "on_isolation")
            .or(project.extension.top.get("on_isolation"));
        if let Some(field) = field.filter(|field| list_scalars(&field.to_yaml_value()) == ["keep"]) {
            let message =
                "a project with volumes must never run twice, so it cannot keep running without a lease";
            project.context.refuse(field, message, "write a time such as 1m, or remove the key");
        }
    }
    // No service outlasts the owner on a node that is cut off. Without a value, it follows the most patient one.
    if let Some(field) = project.extension.top.get("on_isolation")
        && project.extension.list_values("on_isolation").len() == 1
    {
        draft.set("on_isolation", field.to_yaml_value(), field);
    }
    for member in &mut members {
        for key in ["needs", "placement.with", "spec.volumes_in"] {
            member.draft.set_text(key, owner.as_str());
        }
    }
    Some(draft)
}

/// A global service has other data on each node, so it keeps its volumes itself.
fn keep_global_volumes(project: &ComposeProject<'_>, services: &mut [ComposeService]) {
    for global in services.iter().filter(|service| service.replicas.is_none()) {
        let others =
            || services.iter().filter(|other| other.name != global.name).flat_map(|other| &other.volumes);
        for volume in global.volumes.iter().filter(|own| others().any(|its| its.name == own.name)) {
            let message = format!(
                "a global service has another {} on each node, so it cannot share that volume",
                volume.name
            );
            project.context.refuse(&volume.origin, message, "give it a volume of its own");
        }
        for field in
            ["copies", "backup"].iter().filter_map(|key| project.extension.find_own(&global.name, key))
        {
            if !is_zero(field) && !is_false(field) {
                project.context.refuse(
                    field,
                    "a global service can have neither copies nor backups",
                    "remove this key",
                );
            }
        }
    }
    for global in
        services.iter_mut().filter(|service| service.replicas.is_none() && !service.volumes.is_empty())
    {
        global.draft.set_text("state.dir", "volumes");
        // The cluster's own default may allow a start without the data.
        global.draft.set_text("state.max_loss", "0s");
    }
}

/// Where the services ask for different things, the stack gets the value that protects all of them.
fn write_data_keys(project: &ComposeProject<'_>, members: &[&mut ComposeService], draft: &mut ServiceDraft) {
    let extension = &project.extension;
    let list = |key: &str| extension.list_values(key).into_iter();
    let copies = list("copies").max_by_key(|field| measure(field));
    let snapshot = find_snapshot(project, members, draft);
    let may_lose = |member: &ComposeService| {
        extension.find_own(&member.name, "max_loss").is_some()
            || (extension.top.contains_key("max_loss")
                && !extension.find_own(&member.name, "copies").is_some_and(is_zero))
    };
    let covers = |volume: &VolumeUse| {
        members
            .iter()
            .any(|member| may_lose(member) && member.volumes.iter().any(|its| its.name == volume.name))
    };
    let uncovered = members.iter().flat_map(|member| &member.volumes).find(|volume| !covers(volume));
    let max_loss = match uncovered {
        // A service without a volume in the file may have data in a VOLUME of its image.
        None => list("max_loss").min_by_key(|field| measure(field)).filter(|field| {
            list_scalars(&field.to_yaml_value()) != ["all"] || members.iter().all(|member| may_lose(member))
        }),
        Some(_) => None,
    };
    let every = list("every").min_by_key(|field| measure(field));
    let pause = if snapshot.is_some() { None } else { list("pause").max_by_key(|field| measure(field)) };
    let backup = choose_backup(project).or_else(|| find_declined_backup(project));
    let chosen = [copies, max_loss, every, pause, backup, snapshot];
    for (key, field) in DATA_KEYS.into_iter().zip(chosen) {
        if let Some(field) = field {
            draft.set(&format!("state.{key}"), field.to_yaml_value(), field);
        }
        let applied = field.map(Field::to_yaml_value);
        for other in list(key).filter(|other| Some(other.to_yaml_value()) != applied) {
            let value = applied
                .as_ref()
                .map_or_else(|| format!("no {key}"), |it| format!("{key}: {}", it.to_inline_yaml()));
            project.context.warn_about_data(
                other,
                format!("all volumes of a stack are protected together, so it gets {value}"),
                None,
            );
        }
    }
    if let Some(backup) = backup {
        move_excluded_paths(project, members, backup, draft);
    }
    if let Some(copies) = copies.filter(|copies| !is_zero(copies) && max_loss.is_none()) {
        let remedy =
            "to fail over by itself, add how much it may lose at the top of the file, such as max_loss: 5m";
        project.context.warn_about_data(
            copies,
            format!("without max_loss for every volume, the stack waits for a dead node; {remedy}"),
            None,
        );
    }
}

/// A number or a time. `all` is the largest, and so is a mistake, which the parser of service files reports.
fn measure(field: &Field<'_>) -> u64 {
    let text = list_scalars(&field.to_yaml_value()).concat();
    text.parse().ok().or_else(|| Some(text.parse::<Millis>().ok()?.0)).unwrap_or(u64::MAX)
}

/// Two sections cannot be merged: the smaller `keep` would erase backups, and another repository would hide some.
fn choose_backup<'p, 'a>(project: &'p ComposeProject<'a>) -> Option<&'p Field<'a>> {
    let mut all = project.extension.list_values("backup").into_iter().filter(|field| !is_false(field));
    let first = all.next()?;
    if let Some(other) = all.find(|other| other.to_yaml_value() != first.to_yaml_value()) {
        let remedy = format!("keep one, under {EXTENSION} at the top of the file");
        project.context.refuse(
            other,
            "a stack is backed up as a whole, and this key differs from another backup",
            remedy,
        );
    }
    Some(first)
}

/// `backup: false` at the top of the file keeps the stack out of the cluster's repository.
fn find_declined_backup<'p, 'a>(project: &'p ComposeProject<'a>) -> Option<&'p Field<'a>> {
    project
        .extension
        .top
        .get("backup")
        .filter(|field| is_false(field) && project.context.options.has_releases())
}

/// The command replaces the freeze of the whole stack, so its container has to see every volume.
fn find_snapshot<'p, 'a>(
    project: &'p ComposeProject<'a>,
    members: &[&mut ComposeService],
    draft: &mut ServiceDraft,
) -> Option<&'p Field<'a>> {
    let all = project.extension.list_values("snapshot");
    let field = *all.first()?;
    let can_run = |member: &ComposeService| {
        let mut volumes = members.iter().flat_map(|other| &other.volumes);
        (project.extension.top.contains_key("snapshot")
            || project.extension.find_own(&member.name, "snapshot").is_some())
            && !member.is_job
            && member.volumes.iter().any(|own| !own.read_only)
            && volumes.all(|volume| member.volumes.iter().any(|own| own.name == volume.name))
    };
    let Some(member) = members.iter().find(|member| all.len() == 1 && can_run(member)) else {
        return field.report_error(
            "a stack has one snapshot command, in a service that mounts all its volumes",
            "mount the other volumes there too, or remove snapshot so that the stack is frozen",
        );
    };
    draft.set("stack.snapshot_in", yaml_text(project.qualify(&member.name)), field);
    Some(field)
}
