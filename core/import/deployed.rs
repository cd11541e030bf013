//! Compares a translation with what is deployed. The translation chooses where data are kept, and an edit of the file or
//! a deploy from another host can change that choice. A service must not then start without its data.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::spec::{ServiceSpec, Workload};

use crate::compose::is_system_path;
use crate::context::{Remark, SourceKey};
use crate::{ComposeOrigins, Imported, VolumeSource};

/// The only node that an imported service may run on.
pub fn find_pinned_node(spec: &ServiceSpec) -> Option<String> {
    let mut constraints = spec.placement.constraints.iter().map(ToString::to_string);
    constraints.find_map(|text| Some(text.strip_prefix("node == ")?.to_owned()))
}

/// False for a container that could write to no path of its host, except to those that are now shipped with it or
/// copied into its volumes.
fn may_leave_data(old: &ServiceSpec, new: &ServiceSpec, origins: &ComposeOrigins) -> bool {
    let Workload::Container(container) = &old.workload else { return old.stack.is_none() };
    container.mounts.iter().any(|mount| {
        let is_shipped = new.assets.configs.iter().any(|config| config.path.as_ref() == Some(&mount.target));
        let folder = VolumeSource::Folder(mount.source.clone());
        let is_copied =
            new.container_options().volumes.iter().any(|it| origins.volumes.get(&it.name) == Some(&folder));
        !mount.read_only && !is_system_path(&mount.source) && !is_shipped && !is_copied
    })
}

pub(crate) fn is_named_like_file(path: &str) -> bool {
    const ENDINGS: [&str; 15] = [
        ".cfg",
        ".cnf",
        ".conf",
        ".crt",
        ".ini",
        ".json",
        ".key",
        ".pem",
        ".properties",
        ".sh",
        ".toml",
        ".xml",
        ".yaml",
        ".yml",
        "/Caddyfile",
    ];
    ENDINGS.iter().any(|ending| path.ends_with(*ending))
}

impl Imported {
    /// Returns a note for each service of the same group that the files no longer have, or the reason why a deploy would
    /// leave data behind.
    pub fn compare_with<'a>(
        &self,
        deployed: impl Iterator<Item = &'a ServiceSpec>,
    ) -> Result<Vec<String>, String> {
        let groups = BTreeSet::from_iter(self.services.iter().filter_map(|spec| spec.group.as_ref()));
        let by_name = BTreeMap::from_iter(self.services.iter().map(|spec| (&spec.name, spec)));
        let mut notes = Vec::new();
        for old in deployed {
            let name = &old.name;
            let is_in_group = old.group.as_ref().is_some_and(|group| groups.contains(group));
            if is_in_group {
                self.check_leftover_job(old)?;
            }
            match by_name.get(name) {
                Some(new) if new.group != old.group => {
return Err(format!("{name} already exists in another group or in none; choose another name with --name"));
}
Some(new) => self.check_node(old, new)?,
                None if is_in_group && !self.inactive_services.contains(name.as_str()) => notes.push(format!(
                    "{name} is in the same group but not in the file, and stays deployed; to remove it, run `quorate delete {name}`"
                )),
                None => {}
            }
        }
        Ok(notes)
    }

    fn check_node(&self, old: &ServiceSpec, new: &ServiceSpec) -> Result<(), String> {
        match (find_pinned_node(old), find_pinned_node(new)) {
            (Some(before), Some(now)) if before != now && !self.has_chosen_nodes => Err(format!(
                "{} would move from {before} to {now}, and the host's files would stay behind; deploy with --node {before}, or \
                 copy the files and use --node {now}",
                old.name
            )),
            (Some(before), None) if !self.has_chosen_nodes && may_leave_data(old, new, &self.origins) => {
                Err(format!(
                    "{} would no longer stay on {before}, and the host's files would not move with it; deploy with --node {before} \
                 or --any-node",
                    old.name
                ))
            }
            _ => Ok(()),
        }
    }

    /// Jobs of the same program are numbered, so removing a line can give a later line another name.
    fn check_leftover_job(&self, old: &ServiceSpec) -> Result<(), String> {
        let name = &old.name;
        if old.job.is_none() || self.services.iter().any(|new| new.name == *name) {
            return Ok(());
        }
        match self.services.iter().find(|new| new.workload == old.workload) {
            Some(new) => Err(format!(
                "{name} and {} would both run the same command; first run `quorate delete {name}`",
                new.name
            )),
            None => Ok(()),
        }
    }

    /// True if the translation itself chose the node whose paths are mounted.
    pub fn assumes_local_node(&self) -> bool {
        let has_mounts =
            |spec: &ServiceSpec| matches!(&spec.workload, Workload::Container(it) if !it.mounts.is_empty());
        !self.has_chosen_nodes
            && self.services.iter().any(|spec| has_mounts(spec) && find_pinned_node(spec).is_some())
    }

    /// Refuses the missing paths that are named like files. Compose would create folders there, which no program can
    /// read as a file.
    pub fn refuse_missing_files(&self) -> Vec<Remark> {
        let mounts = Vec::from_iter(self.drafts.iter().flat_map(|draft| draft.list_texts("spec.mounts")));
        let refuse = |path: &String| {
            let mount = mounts.iter().find(|(text, _)| text.split(':').next() == Some(path));
            let origin = mount.map_or_else(|| SourceKey::at_line(1, "volumes"), |(_, origin)| origin.clone());
            let remedy = "create it, or remove the mount; if a folder is meant, create that folder";
            self.files.locate(origin.describe(format!("{path} does not exist"), remedy.to_owned()), false)
        };
        self.missing_folders.iter().filter(|path| is_named_like_file(path)).map(refuse).collect()
    }
}
