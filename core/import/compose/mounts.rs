//! Sorts the entries of a service's `volumes` into volumes, paths of the host, and files that become configurations.

use std::collections::BTreeSet;
use std::iter::successors;

use quorate_model::asset::MAX_CONFIG_BYTES;
use quorate_model::document::{Field, YamlValue, yaml_text};
use quorate_model::spec::{MountOptions, Relabel, Workload};

use super::extension_keys::EXTENSION;
use super::folder_volumes::convert_folders;
use super::keys::{ComposeKeys, read_items, read_text};
use super::limits::read_bytes;
use super::merge::keep_last;
use super::project::ComposeProject;
use super::service::ComposeService;
use super::shipping::{ShippingPlan, check_shipped_source};
use super::volumes::VolumeUse;
use crate::context::{ImportContext, SourceKey};
use crate::draft::{yaml_map, yaml_plain};
use crate::names::{join_path, make_name};
use crate::origins::VolumeSource;

/// Paths that every host has, and that hold no data of a service.
const SYSTEM_PATHS: [&str; 7] = [
    "/etc/localtime",
    "/etc/timezone",
    "/proc",
    "/sys",
    "/lib/modules",
    "/run/docker.sock",
    "/var/run/docker.sock",
];

/// The kinds of propagation other than Docker's default.
const PROPAGATIONS: [&str; 5] = ["private", "slave", "rslave", "shared", "rshared"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum MountKind {
    Bind,
    Volume,
    Tmpfs,
}

struct ComposeMount<'a> {
    item: Field<'a>,
    kind: MountKind,
    /// Empty for an anonymous volume. For a tmpfs, its options, each after a comma.
    source: String,
    target: String,
    read_only: bool,
    /// True if the file says `rw`, rather than nothing.
    is_declared_writable: bool,
    no_copy: bool,
    selinux: Option<Relabel>,
    propagation: Option<String>,
}

pub(super) struct HostMount {
    /// An absolute path, or the name of a volume of the engine.
    pub source: String,
    pub target: String,
    pub read_only: bool,
    pub is_declared_writable: bool,
    /// True if the path was written relative to the project, or is treated like such a path.
    pub is_relative: bool,
    options: MountOptions,
    propagation: Option<String>,
    pub origin: SourceKey,
}

pub(crate) fn is_system_path(path: &str) -> bool {
    SYSTEM_PATHS.contains(&path)
}

impl ComposeMount<'_> {
    fn to_host_mount(&self, source: String) -> HostMount {
        let is_relative = self.kind == MountKind::Bind && !self.source.starts_with(['/', '~']);
        HostMount {
            source,
            target: self.target.clone(),
            read_only: self.read_only,
            is_declared_writable: self.is_declared_writable,
            is_relative,
            // The only volumes that stay with the engine are the external ones.
            options: MountOptions { external: self.kind == MountKind::Volume, selinux: self.selinux },
            propagation: self.propagation.clone().filter(|_| self.kind == MountKind::Bind),
            origin: (&self.item).into(),
        }
    }
}

pub(super) fn translate_mounts<'a>(
    project: &ComposeProject<'a>,
    keys: &mut ComposeKeys<'a>,
    service: &mut ComposeService,
) {
    let mounts = read_items(keys.take("volumes")).into_iter().filter_map(|item| match item.is_scalar() {
        true => read_short_form(project.context, item),
        false => read_long_form(project.context, item),
    });
    let mut targets = BTreeSet::new();
    for mount in drop_replaced(project.context, mounts.collect()) {
        let target = join_path("", &mount.target);
        if !targets.insert(target.clone()) {
            let remedy = "remove one; to replace the mount of an earlier file, write both targets without a final slash";
            project.context.refuse(&mount.item, format!("{target} has another mount already"), remedy);
            continue;
        }
        match mount.kind {
            MountKind::Bind => translate_bind(project, &mount, service),
            MountKind::Volume => translate_volume(project, mount, service),
            MountKind::Tmpfs => {
                let access = if mount.read_only { "ro" } else { "rw" };
                service.draft.push(
                    "spec.tmpfs",
                    yaml_text(format!("{}:{access}{}", mount.target, mount.source)),
                    &mount.item,
                );
            }
        }
    }
}

/// Compose compares the targets as they are written, and again once it has tidied those of the short form. It does both
/// after each file.
fn drop_replaced<'a>(context: &ImportContext<'_>, mounts: Vec<ComposeMount<'a>>) -> Vec<ComposeMount<'a>> {
    let tidy = |mount: &ComposeMount<'_>| {
        if mount.item.is_scalar() { join_path("", &mount.target) } else { mount.target.clone() }
    };
    let mut kept: Vec<(String, ComposeMount<'a>)> = Vec::new();
    for mount in mounts {
        let file = context.find_path(&(&mount.item).into());
        kept.retain(|(other_file, other)| {
            if *other_file == file { other.target != mount.target } else { tidy(other) != mount.target }
        });
        kept.push((file, mount));
    }
    keep_last(kept.into_iter().map(|(_, mount)| mount).collect(), tidy)
}

fn read_short_form<'a>(context: &ImportContext<'_>, item: Field<'a>) -> Option<ComposeMount<'a>> {
    let text = read_text(&item)?;
    let (source, target, options) = match Vec::from_iter(text.split(':'))[..] {
        [target] => ("", target, "rw"),
        [source, target] if !source.is_empty() => (source, target, "rw"),
        [source, target, options] if !source.is_empty() => (source, target, options),
        _ => {
            return item.report_error(
                format!("{text:?} is not a mount"),
                "write SOURCE:TARGET, and set the variables in it",
            );
        }
    };
    let options = Vec::from_iter(options.split(','));
    for option in &options {
        match *option {
            "ro" | "rw" | "nocopy" | "rprivate" | "z" | "Z" => {}
            "cached" | "delegated" | "consistent" => {
                context.note_about(&item, "options that apply only to macOS are dropped", option);
            }
            _ if PROPAGATIONS.contains(option) => {}
            _ => context.note_about(&item, "as in Compose, unknown options are ignored", option),
        }
    }
    Some(ComposeMount {
        item,
        kind: if source.starts_with(['.', '/', '~']) { MountKind::Bind } else { MountKind::Volume },
        source: source.to_owned(),
        target: target.to_owned(),
        read_only: options.iter().rfind(|option| matches!(**option, "ro" | "rw")) == Some(&"ro"),
        is_declared_writable: text.split(':').count() == 3 && options.contains(&"rw"),
        no_copy: options.contains(&"nocopy"),
        selinux: options.iter().copied().find_map(Relabel::from_letter),
        propagation: options.iter().copied().rfind(|option| PROPAGATIONS.contains(option)).map(str::to_owned),
    })
}

fn read_long_form<'a>(context: &'a ImportContext<'a>, item: Field<'a>) -> Option<ComposeMount<'a>> {
    let mut keys = ComposeKeys::new(context, Some(item.clone()));
    let source = keys.take_text("source").unwrap_or(read_tmpfs_options(keys.take_section("tmpfs")));
    let target = keys.take_text("target").unwrap_or_default();
    let declared_read_only = keys.take_bool("read_only");
    let read_only = declared_read_only == Some(true);
    let is_declared_writable = declared_read_only == Some(false);
    let no_copy = keys.take_section("volume").take_bool("nocopy") == Some(true);
    let mut bind = keys.take_section("bind");
    let propagation = bind.take_text("propagation").filter(|mode| mode != "rprivate");
    let selinux = bind.take("selinux").and_then(|field| {
        field.parse_with(32, "write z or Z", |text| {
            Relabel::from_letter(text).ok_or("this is neither z nor Z")
        })
    });
    let kind = keys
        .take("type")
        .or_else(|| item.report_error("the mount has no type", "add type: bind or volume"))?;
    let kind = kind.parse_choice(&[
        ("bind", MountKind::Bind),
        ("volume", MountKind::Volume),
        ("tmpfs", MountKind::Tmpfs),
    ])?;
    if kind == MountKind::Bind && source.is_empty() {
        return item.report_error("the mount has no source", "add the path of the host");
    }
    Some(ComposeMount {
        item,
        kind,
        source,
        target,
        read_only,
        is_declared_writable,
        no_copy,
        selinux,
        propagation,
    })
}

fn read_tmpfs_options(mut keys: ComposeKeys<'_>) -> String {
    let size = keys.take_word("size").map(|(text, field)| {
        let number = text.strip_suffix(['k', 'K', 'm', 'M', 'g', 'G']).unwrap_or(&text);
        if number.parse::<u64>().is_ok() {
            format!(",size={text}")
        } else {
            format!(",size={}", read_bytes(&field))
        }
    });
    // As in Compose, only a number with a leading zero is octal.
    let read_mode = |text: &str| match text.strip_prefix('0') {
        Some(_) => u32::from_str_radix(text.trim_start_matches("0o"), 8),
        None => text.parse(),
    };
    let mode =
        keys.take("mode").and_then(|field| field.parse_with(16, "write a mode such as 01777", read_mode));
    size.into_iter().chain(mode.map(|bits| format!(",mode={bits:o}"))).collect()
}

fn translate_bind(project: &ComposeProject<'_>, mount: &ComposeMount<'_>, service: &mut ComposeService) {
    let context = project.context;
    let Some(path) = context.resolve_path(&(&mount.item).into(), &mount.source) else { return };
    // Compose creates a folder only for the short form. A shared path that is missing is probably not mounted.
    let may_create = mount.item.is_scalar() && !context.options.allows_any_node && !is_system_path(&path);
    if may_create && context.host.is_some_and(|host| host.is_missing(&path)) {
        context.missing_folders.borrow_mut().insert(path.clone());
    }
    let mount = mount.to_host_mount(path);
    check_shipped_source(project, &service.name, &mount);
    service.host_mounts.push(mount);
}

pub(super) fn write_host_mounts(project: &ComposeProject<'_>, services: &mut [ComposeService]) {
    convert_folders(project, services);
    let writable = services.iter().flat_map(|service| &service.host_mounts).filter(|mount| !mount.read_only);
    let writable = BTreeSet::from_iter(writable.map(|mount| mount.source.clone()));
    let has_data = !writable.is_empty() || services.iter().any(|service| !service.volumes.is_empty());
    let shipping = ShippingPlan::new(project, services);
    for service in services {
        service.draft.set("spec.keep_image_volumes", yaml_plain(true), service.draft.origin());
        if !service.is_job
            && service.volumes.is_empty()
            && service.host_mounts.iter().all(|mount| mount.read_only)
        {
            let effect = "so only the data in a VOLUME of its image survive a restart or a move; list any other folder with data under volumes";
            let message = format!("the container has no volume, {effect}");
            let had_none = project.find_deployed(&service.name).is_some_and(|deployed| {
                deployed.container_options().volumes.is_empty() && matches!(&deployed.workload, Workload::Container(it) if it.mounts.iter().all(|mount| mount.read_only))
            });
            // Every deploy would repeat a warning about data.
            if had_none {
                project.context.note(service.draft.origin(), message);
            } else {
                project.context.warn_about_data(service.draft.origin(), message, None);
            }
        }
        if has_data && !project.context.options.has_releases() {
            // Without releases, a rollback takes the whole group back, also a database that has converted its files.
            service.draft.set_text("update.on_failure", "hold");
            service.draft.set_text("update.healthy_for", "1s");
        }
        for mount in std::mem::take(&mut service.host_mounts) {
            let stored = store_file(project, &mount, &writable)
                .map(|name| yaml_map([("name", yaml_text(name)), ("path", yaml_text(&mount.target))]));
            if let Some(config) = stored.or_else(|| shipping.ship(project, &mount)) {
                service.draft.push("configs", config, mount.origin);
                continue;
            }
            shipping.refuse_archive_path(project, &mount);
            if !is_system_path(&mount.source) {
                service
                    .written_paths
                    .extend((!mount.read_only).then(|| (mount.source.clone(), mount.is_relative)));
                if mount.read_only && mount.is_relative && is_small(project, &mount.source) {
                    service.read_paths.push(mount.source.clone());
                }
                service.host_ties.push((shipping.tie_of(&mount.source), mount.origin.clone()));
            }
            mount_from_host(mount, service);
        }
    }
}

/// True for a folder or file that is no larger than a configuration may be.
fn is_small(project: &ComposeProject<'_>, path: &str) -> bool {
    project.context.host.is_some_and(|host| match host.pack_folder(path) {
        Ok(None) => host.read_file(path, MAX_CONFIG_BYTES).is_ok_and(|file| file.is_some()),
        packed => packed.is_ok(),
    })
}

/// Stores a plain file that no container can write as a configuration, even in a project that stays on one host.
fn store_file(
    project: &ComposeProject<'_>,
    mount: &HostMount,
    writable: &BTreeSet<String>,
) -> Option<String> {
    let context = project.context;
    let path = mount.source.as_str();
    let host = context.host.filter(|_| mount.is_relative)?;
    let file = host.read_file(path, MAX_CONFIG_BYTES).ok()?.filter(|file| file.mode & 0o111 == 0)?;
    context.count_bytes(&mount.origin, file.bytes.len())?;
    let is_written =
        successors(Some(path), |path| Some(path.rsplit_once('/')?.0)).any(|path| writable.contains(path));
    let is_private = file.mode & 0o004 == 0;
    (!is_written).then(|| context.add_config(&project.name, path, &file.bytes, is_private))
}

fn mount_from_host(mount: HostMount, service: &mut ComposeService) {
    let HostMount { source, target, read_only, options, propagation, origin, .. } = mount;
    if let Some(mode) = propagation {
        service.draft.set(&format!("spec.propagation.{target}"), yaml_text(mode), &origin);
    }
    let value = if source.contains(':') || target.contains(':') || options != MountOptions::default() {
        let mut pairs = vec![
            ("source", yaml_text(&source)),
            ("target", yaml_text(target)),
            ("read_only", yaml_plain(read_only)),
        ];
        pairs.extend(options.external.then(|| ("external", yaml_plain(true))));
        pairs.extend(options.selinux.map(|label| ("selinux", yaml_text(label.letter()))));
        YamlValue::Map(pairs.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
    } else {
        yaml_text(format!("{source}:{target}{}", if read_only { ":ro" } else { "" }))
    };
    service.draft.push("spec.mounts", value, &origin);
}

fn translate_volume(project: &ComposeProject<'_>, mount: ComposeMount<'_>, service: &mut ComposeService) {
    let (was, may_start_empty);
    let is_anonymous = mount.source.is_empty();
    let name = if is_anonymous {
        make_name(&format!("{}-{}", service.name, mount.target))
    } else {
        mount.source.clone()
    };
    if is_anonymous {
        // A refusal asks for these keys under the name that the volume has in the stack.
        was = project.find_former_name(&name);
        may_start_empty = project.may_start_empty(&name);
    } else {
        let Some(mut keys) = project.open_declaration("volumes", &mount.source, &mount.item) else { return };
        keys.take_default("driver", "local");
        if let Some(name) = keys.take_external_name(&mount.source) {
            return service.host_mounts.push(mount.to_host_mount(name));
        }
        let mut own = keys.take_section(EXTENSION);
        was = own.take_text("was");
        may_start_empty = own.take_bool("empty") == Some(true);
        let source = VolumeSource::Declared { name: keys.take_text("name") };
        project
            .context
            .origins
            .borrow_mut()
            .volumes
            .insert(was.as_ref().unwrap_or(&mount.source).clone(), source);
        let message = "kept by the cluster and moved with the services; the first deploy copies in what Compose has in \
                       these volumes on this host";
        project.context.note_about(&mount.item, message, &mount.source);
    }
    let ComposeMount { item, target, read_only, no_copy, .. } = mount;
    service.volumes.push(VolumeUse {
        name,
        target,
        read_only,
        no_copy,
        is_anonymous,
        was,
        may_start_empty,
        origin: (&item).into(),
    });
}
