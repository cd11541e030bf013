//! Lists what no repository has, and what an operator therefore has to supply after the loss of all hosts.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::ServiceName;
use quorate_model::own_folders::{holds_no_data, lies_in};
use quorate_model::spec::{PullPolicy, ServiceSpec, UnitSource, Workload};
use serde::Serialize;

use super::model::CoverStatus;
use crate::model::cluster::ClusterView;

/// How the names of the images that a deploy builds begin.
const BUILT_IMAGES: &str = "localhost/quorate-build/";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OutsideNeedKind {
    FolderRepository,
    SftpKey,
    Image,
    /// A path or an external volume that is only read. Those that are written are in the list of data.
    HostFile,
    Program,
    Unit,
}

/// Something that does not come back from a repository. Scripts rely on the field names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct OutsideNeed {
    pub kind: OutsideNeedKind,
    pub name: String,
    /// The services and jobs that need it. Empty for the cluster's repository, unless a file names it too.
    pub services: BTreeSet<ServiceName>,
}

impl OutsideNeed {
    pub fn advise(&self) -> &'static str {
        match self.kind {
            OutsideNeedKind::FolderRepository => {
                "this repository is a folder: keep it on storage that outlives the hosts"
            }
            OutsideNeedKind::SftpKey => {
                "keep the SSH key and the known_hosts entry for this repository elsewhere"
            }
            OutsideNeedKind::Image if self.name.starts_with(BUILT_IMAGES) => {
                "it was built on the cluster: keep its source, and deploy that with --pull"
            }
            OutsideNeedKind::Image => {
                "no registry offered this image to all nodes: push it, or keep its source or login"
            }
            OutsideNeedKind::HostFile => "it is read from the host: keep a copy elsewhere",
            OutsideNeedKind::Program => "install this program on the new hosts",
            OutsideNeedKind::Unit => "install this unit and its data on the new hosts",
        }
    }
}

impl ClusterView {
    pub fn list_outside_needs(&self) -> Vec<OutsideNeed> {
        let repository = self.cluster.backup_repository.as_ref().map(|own| own.repository.as_str());
        let specs = self.list_specs().filter(|spec| !spec.is_of_clone());
        group_outside_needs(specs, repository, &|spec, path| is_in_backups(self, spec, path))
    }
}

/// Lists each need of these services and of the cluster's repository once. `is_saved` says whether backups have a path
/// that a service reads.
pub fn group_outside_needs<'a>(
    specs: impl Iterator<Item = &'a ServiceSpec>,
    repository: Option<&'a str>,
    is_saved: &dyn Fn(&ServiceSpec, &str) -> bool,
) -> Vec<OutsideNeed> {
    let mut users: BTreeMap<(OutsideNeedKind, &str), BTreeSet<ServiceName>> = BTreeMap::new();
    if let Some(need) = repository.and_then(find_repository_need) {
        users.insert(need, BTreeSet::new());
    }
    for spec in specs {
        let of_repository =
            spec.state.backup.as_ref().and_then(|policy| find_repository_need(&policy.repository));
        for need in list_workload_needs(spec, is_saved).into_iter().chain(of_repository) {
            users.entry(need).or_default().insert(spec.name.clone());
        }
    }
    users
        .into_iter()
        .map(|((kind, name), services)| OutsideNeed { kind, name: name.to_owned(), services })
        .collect()
}

fn find_repository_need(repository: &str) -> Option<(OutsideNeedKind, &str)> {
    if repository.starts_with('/') {
        return Some((OutsideNeedKind::FolderRepository, repository));
    }
    repository.starts_with("sftp:").then_some((OutsideNeedKind::SftpKey, repository))
}

fn is_in_backups(view: &ClusterView, spec: &ServiceSpec, path: &str) -> bool {
    let owner = spec.stack_owner().and_then(|owner| view.services.get(owner));
    let mut declared = owner.into_iter().flat_map(|owner| &owner.declared_data);
    declared.any(|data| {
        data.is_outside() && data.backup.status == CoverStatus::Planned && lies_in(path, &data.name)
    })
}

/// Every host has a shell, so a script counts as the program that it ends in with `exec`, if it plainly names one.
fn find_main_program(command: &[String]) -> Option<&str> {
    let first = command.first()?.as_str();
    if !matches!(first, "sh" | "/bin/sh" | "/usr/bin/sh") {
        return Some(first);
    }
    let script = command.get(2).filter(|_| command[1] == "-c")?;
    let last = script.trim_end().rsplit(['\n', ';']).next()?;
    let program = last.trim_start().strip_prefix("exec ")?.split_whitespace().next()?;
    program.chars().all(|letter| letter.is_ascii_alphanumeric() || "/._-".contains(letter)).then_some(program)
}

fn find_program<'a>(spec: &'a ServiceSpec, command: &'a [String]) -> Option<(OutsideNeedKind, &'a str)> {
    if let Some(database) = &spec.database {
        return Some((OutsideNeedKind::Program, database.kind.name()));
    }
    if spec.front.is_some() {
        return Some((OutsideNeedKind::Program, "caddy"));
    }
    let program = find_main_program(command)?;
    // A relative path leads into the artifact or to a configuration, and the path under /proc to Quorate itself.
    let is_supplied = program.starts_with("/proc/")
        || (program.contains('/')
            && !program.starts_with('/')
            && (spec.assets.artifact.is_some() || !spec.assets.configs.is_empty()));
    (!is_supplied).then_some((OutsideNeedKind::Program, program))
}

fn list_workload_needs<'a>(
    spec: &'a ServiceSpec,
    is_saved: &dyn Fn(&ServiceSpec, &str) -> bool,
) -> Vec<(OutsideNeedKind, &'a str)> {
    match &spec.workload {
        Workload::Process(process) => Vec::from_iter(find_program(spec, &process.command)),
        Workload::Unit(unit) => match &unit.source {
            UnitSource::Transient { command, .. } => Vec::from_iter(find_program(spec, command)),
            UnitSource::Existing(name) => vec![(OutsideNeedKind::Unit, name.as_str())],
        },
        Workload::Machine(machine) => {
            let of_boot = machine.boot.iter().flat_map(|boot| boot.initrd.iter().chain([&boot.kernel]));
            of_boot.chain([&machine.image]).map(|path| (OutsideNeedKind::HostFile, path.as_str())).collect()
        }
        Workload::Container(container) => {
            let is_local = container.pull == PullPolicy::Never
                || spec.image_pin.as_ref().is_some_and(|pin| !pin.is_pullable);
            let image = is_local.then_some((OutsideNeedKind::Image, container.image.as_str()));
            let read = container.mounts.iter().filter(|mount| {
                mount.read_only && !holds_no_data(&mount.source) && !is_saved(spec, &mount.source)
            });
            read.map(|mount| (OutsideNeedKind::HostFile, mount.source.as_str())).chain(image).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_is_never_the_program_to_install() {
        for (script, program) in
            [(": >log; exec caddy run\n", Some("caddy")), ("exec $SERVER", None), ("date", None)]
        {
            assert_eq!(find_main_program(&["sh", "-c", script].map(str::to_owned)), program);
        }
    }
}
