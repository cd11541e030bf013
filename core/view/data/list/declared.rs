//! Finds the data of a service in State, and the protection that they are meant to get. The owner of a stack speaks for
//! all its members, so data that several of them mount are listed once.

use std::collections::BTreeMap;

use quorate_model::own_folders::{FolderOmission, HostMountCover, lies_in};
use quorate_model::spec::{Mount, ServiceSpec, Workload};
use quorate_model::stack_volumes::MountPoint;
use quorate_model::units::WallMs;
use quorate_state::{ServiceRecord, State};

use super::model::{CoverStatus, DataCover, DataKind, DeclaredData};

const NAME_REPOSITORY: &str =
    "name one in the cluster's setting backup.repository, or under backup in the file";
const MOVE_OR_SHARE: &str =
    "keep the data in the state folder, or list the mount's path under state.shared to leave them out";
const EXCLUDE: &str = "to go without a backup, list it in backup.exclude under x-quorate";

pub(crate) fn list_declared_data(state: &State, service: &ServiceRecord) -> Vec<DeclaredData> {
    // The data of a clone are meant to be thrown away, so they lack no protection.
    if service.deleting || service.spec.is_of_clone() {
        return Vec::new();
    }
    let mut all = match service.spec.stack {
        Some(_) => list_stack_volumes(state, service),
        None => list_state_parts(state, service),
    };
    all.extend(list_outside_mounts(state, service));
    all.extend(declare_project_database(state, service));
    all
}

/// It is in the backups of its stack, and its standbys are the replicas of its server.
fn declare_project_database(state: &State, owner: &ServiceRecord) -> Option<DeclaredData> {
    let database = owner.spec.project_database.as_deref()?;
    let server = &database.server;
    let standby = match state.services.get(server) {
        Some(record) => plan_standby(state, &record.spec),
        None => DataCover::because(CoverStatus::Absent, &format!("its server {server} is not deployed")),
    };
    let has_it = |spec: &ServiceSpec| {
        spec.project_database
            .as_ref()
            .is_some_and(|then| then.server == *server && then.name == database.name)
    };
    Some(DeclaredData {
        kind: DataKind::ProjectDatabase,
        name: database.name.to_string(),
        standby,
        backup: plan_backup(state, &owner.spec),
        included_at: find_inclusion(owner, has_it),
    })
}

/// The time of the deploy after the last one that did not include some data.
fn find_inclusion(service: &ServiceRecord, includes: impl Fn(&ServiceSpec) -> bool) -> Option<WallMs> {
    service.versions.windows(2).find(|pair| !includes(&pair[1].spec)).map(|pair| pair[0].at)
}

fn excludes_folder(spec: &ServiceSpec, folder: &str) -> bool {
    spec.state.backup.as_ref().is_some_and(|policy| policy.exclude.iter().any(|path| path == folder))
}

fn excluded_by(key: &str) -> DataCover {
    DataCover::because(CoverStatus::Excluded, format!("{key} in the deployed file").as_str())
}

/// A command that merely succeeds is a common placeholder.
fn archives_wal(spec: &ServiceSpec) -> bool {
    let Some(database) = &spec.database else { return false };
    let is_other_than = |name: &str, idle: &[&str]| {
        database
            .parameters
            .get(name)
            .is_some_and(|value| !idle.contains(&value.trim().to_lowercase().as_str()))
    };
    is_other_than("archive_mode", &["off", "false", "no", "0"])
        && (is_other_than("archive_command", &["", ":", "true", "/bin/true"])
            || is_other_than("archive_library", &[""]))
}

/// How the state folder as a whole is backed up.
fn plan_backup(state: &State, spec: &ServiceSpec) -> DataCover {
    let unavailable = |reason: &str| {
        DataCover::because(CoverStatus::Absent, reason).with_remedy("back the data up by other means")
    };
    match state.backup_policy_of(spec) {
        Some(policy) if policy.read_only => {
            DataCover::because(CoverStatus::Excluded, "the repository is only read")
        }
        Some(_) => DataCover::new(CoverStatus::Planned),
        None if spec.state.backup.is_some() => {
            DataCover::because(CoverStatus::LeftOut, "no repository is named").with_remedy(NAME_REPOSITORY)
        }
        None if archives_wal(spec) => DataCover::because(
            CoverStatus::Unmanaged,
            "PostgreSQL archives its WAL, but Quorate does not know whether that archive has a base backup",
        ),
        None if spec.state.declines_backup => excluded_by("backup: false"),
        None if spec.job.is_some() => unavailable("a job outside a stack gets no backups"),
        None if spec.is_on_every_node() => unavailable("a service on every node gets no backups"),
        None if spec.has_primary() && spec.database.is_none() => {
            unavailable("a primary with hooks of its own gets no backups")
        }
        None => {
            DataCover::because(CoverStatus::Absent, "no repository is named").with_remedy(NAME_REPOSITORY)
        }
    }
}

fn plan_standby(state: &State, spec: &ServiceSpec) -> DataCover {
    let absent = |reason: &str| DataCover::because(CoverStatus::Absent, reason);
    if spec.has_primary() && spec.replicas > 1 && state.size_of(spec) == 1 {
        absent("it has no replica yet").with_remedy("let more hosts join")
    } else if spec.state.standby.is_some() && state.is_on_first_host() {
        absent("the cluster has one host").with_remedy("let another host join")
    } else if spec.state.standby.is_some() || (spec.has_primary() && spec.replicas > 1) {
        DataCover::new(CoverStatus::Planned)
    } else if spec.has_primary() {
        absent("it has no replica").with_remedy("raise replicas in the file")
    } else if spec.job.is_some() || spec.is_on_every_node() {
        absent("jobs and services on every node get no standby copies")
    } else {
        absent("the file asks for no copies").with_remedy("add copies: 1 to the file")
    }
}

fn declare_in_state(state: &State, spec: &ServiceSpec, kind: DataKind, name: &str) -> DeclaredData {
    DeclaredData {
        kind,
        name: name.to_owned(),
        standby: plan_standby(state, spec),
        backup: plan_backup(state, spec),
        included_at: None,
    }
}

fn declare_volume(
    state: &State,
    service: &ServiceRecord,
    folder: &str,
    has_volume: impl Fn(&ServiceSpec) -> bool,
) -> DeclaredData {
    let mut data = declare_in_state(state, &service.spec, DataKind::Volume, folder);
    if excludes_folder(&service.spec, folder) {
        data.backup = excluded_by("backup.exclude");
    }
    // A volume that has left the file stays in the state folder, and so in the backups.
    let has_left = !has_volume(&service.spec);
    data.included_at =
        find_inclusion(service, |spec| (has_left || has_volume(spec)) && !excludes_folder(spec, folder));
    data
}

fn list_stack_volumes(state: &State, owner: &ServiceRecord) -> Vec<DeclaredData> {
    let name = &owner.spec.name;
    let Some((record, stack)) = state.stacks.get(name).zip(owner.spec.stack.as_ref()) else {
        return Vec::new();
    };
    let mut all = Vec::new();
    for (folder, _) in record.ledger.volumes.iter().filter(|(_, kept)| !kept.is_erasing) {
        let written = stack.volumes.iter().find(|volume| volume.name == *folder);
        let of_image = MountPoint::of_image_volume(folder);
        let mut data = declare_volume(state, owner, folder, |spec| {
            spec.stack.as_ref().is_some_and(|then| match &of_image {
                Some(at) => then.services.iter().any(|member| member.name_within(name) == at.service),
                None => then.volumes.iter().any(|volume| volume.name == *folder),
            })
        });
        if let Some(alias) = written.and_then(|volume| volume.alias.as_ref()) {
            data.name.clone_from(alias);
        } else if of_image.is_some() {
            data.kind = DataKind::ImageVolume;
        }
        all.push(data);
    }
    all
}

fn list_state_parts(state: &State, service: &ServiceRecord) -> Vec<DeclaredData> {
    let spec: &ServiceSpec = &service.spec;
    let Some(dir) = &spec.state.dir else { return Vec::new() };
    if spec.has_primary() {
        return vec![declare_in_state(state, spec, DataKind::Database, dir)];
    }
    let mut all: Vec<DeclaredData> = Vec::new();
    for volume in spec.own_volumes() {
        if all.iter().all(|known| known.name != volume.name) {
            let has_volume = |then: &ServiceSpec| then.own_volumes().any(|other| other.name == volume.name);
            all.push(declare_volume(state, service, &volume.name, has_volume));
        }
    }
    // Outside a stack, State does not know the volumes of an image one by one.
    if all.is_empty() || spec.container_options().keep_image_volumes {
        all.push(declare_in_state(state, spec, DataKind::StateFolder, dir));
    }
    all
}

fn list_outside_mounts(state: &State, service: &ServiceRecord) -> Vec<DeclaredData> {
    let writers = match service.spec.stack {
        Some(_) => state.list_stack_members(&service.spec.name),
        None if service.spec.stack_owner().is_some() => return Vec::new(),
        None => vec![service],
    };
    let mut by_source = BTreeMap::new();
    for writer in writers.into_iter().filter(|writer| !writer.deleting) {
        if let Workload::Container(container) = &writer.spec.workload {
            let writable = container.mounts.iter().filter(|mount| !mount.read_only);
            by_source.extend(writable.map(|mount| (&mount.source, mount)));
        }
    }
    by_source.into_values().filter_map(|mount| declare_mount(state, service, mount)).collect()
}

/// Returns `None` for a mount that holds no data, such as a socket.
fn declare_mount(state: &State, service: &ServiceRecord, mount: &Mount) -> Option<DeclaredData> {
    let spec: &ServiceSpec = &service.spec;
    let judge =
        |then: &ServiceSpec| state.judge_host_mount_in(then.stack.is_some().then_some(then), &mount.source);
    let is_shared = spec
        .state
        .shared_paths
        .iter()
        .any(|path| lies_in(&mount.source, path) || lies_in(&mount.target, path));
    let backup = match judge(spec) {
        HostMountCover::NoData => return None,
        HostMountCover::BackedUp(_) => plan_backup(state, spec),
        HostMountCover::Excluded => excluded_by("backup.exclude"),
        HostMountCover::LeftOut(_) if spec.state.declines_backup => excluded_by("backup: false"),
        HostMountCover::LeftOut(_) if is_shared => excluded_by("state.shared"),
        HostMountCover::LeftOut(omission) => explain_omission(state, spec, omission),
    };
    let reason = "only state folders and their volumes are copied";
    // A Compose file gets copies beside such a mount only with --any-node, which says that every node has the same.
    let standby = if is_shared {
        excluded_by("state.shared")
    } else if spec.state.standby.is_some() && !is_of_project(spec) {
        DataCover::because(CoverStatus::LeftOut, reason).with_remedy(MOVE_OR_SHARE)
    } else {
        DataCover::because(CoverStatus::Absent, reason)
            .with_remedy("keep the data in a named volume, or on shared storage")
    };
    let included_at = find_inclusion(service, |then| matches!(judge(then), HostMountCover::BackedUp(_)))
        .filter(|_| backup.status == CoverStatus::Planned);
    let kind = if mount.source.starts_with('/') { DataKind::HostPath } else { DataKind::ExternalVolume };
    Some(DeclaredData { kind, name: mount.source.clone(), standby, backup, included_at })
}

fn is_of_project(spec: &ServiceSpec) -> bool {
    spec.stack.is_some() || spec.container_options().joins_group
}

/// A file's `backup` asks for all its data. The cluster's repository asks only for those that a backup can have.
fn explain_omission(state: &State, spec: &ServiceSpec, omission: FolderOmission) -> DataCover {
    let of_state = plan_backup(state, spec);
    let is_planned = of_state.status == CoverStatus::Planned;
    let is_possible = matches!(omission, FolderOmission::Undeclared | FolderOmission::NoBackups);
    if is_possible && !is_planned {
        return of_state;
    }
    if is_planned && (is_possible || spec.state.backup.is_some()) {
        let remedy = if is_of_project(spec) { EXCLUDE } else { MOVE_OR_SHARE };
        return DataCover::because(CoverStatus::LeftOut, omission.describe()).with_remedy(remedy);
    }
    let cover = DataCover::because(CoverStatus::Absent, omission.describe());
    if omission == FolderOmission::NotInStack && is_of_project(spec) && !spec.is_on_every_node() {
        return cover.with_remedy(match state.cluster_backup.repository {
            Some(_) => "deploy the Compose file again",
            None => "add backup under x-quorate, and deploy the file again",
        });
    }
    cover.with_remedy("back the data up by other means")
}
