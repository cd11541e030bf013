//! What a translation is given: files, options, and answers about the host on which the files were used.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::env_file::Variables;
use quorate_model::ids::ServiceName;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::ServiceSpec;

use crate::build_request::BuildChoice;

/// The folder in which the files of an archive appear, wherever they are unpacked.
pub const ARCHIVE_ROOT: &str = "/(archive)";

#[derive(Debug, Clone, Default)]
pub struct InputFile {
    /// The absolute path. Text that is in no file has the path of a folder with a final `/`, or an empty one.
    pub path: String,
    pub text: String,
}

/// The choices that the files leave open.
#[derive(Debug, Clone, Default)]
pub struct ImportOptions {
    /// The name of the Compose project, of a crontab's group, or of a unit's service.
    pub name: Option<String>,
    /// True if the caller named a folder, so that `COMPOSE_FILE` chooses the files in it.
    pub is_folder: bool,
    /// The folder in which Compose would be started, if the caller named one. `COMPOSE_FILE` may choose files elsewhere.
    pub start_folder: Option<String>,
    /// The active profiles of Compose.
    pub profiles: Vec<String>,
    /// The absolute paths of the files that replace `.env`.
    pub env_files: Vec<String>,
    /// The caller's environment.
    pub variables: Variables,
    /// The node on which everything has to run.
    pub node: Option<String>,
    /// The node that has the host paths which the files name.
    pub local_node: String,
    /// True if the translation is known to run on the host of `local_node`.
    pub is_on_local_node: bool,
    /// True if every node has the same files, so that nothing has to stay on one.
    pub allows_any_node: bool,
    /// True if the folders beside a Compose file that containers write to become volumes.
    pub folders_as_volumes: bool,
    /// The owner of a crontab that has no account column.
    pub user: Option<String>,
    /// The time zone of a crontab that sets none.
    pub time_zone: Option<String>,
    /// The services of the cluster, if one was asked. A translation keeps their choices where the files leave one open.
    pub deployed: Vec<ServiceSpec>,
    /// The level of the cluster, if one was asked. Otherwise the newest is assumed.
    pub level: Option<FeatureLevel>,
    /// True if the cluster backs up whatever names no repository of its own.
    pub has_backup_repository: bool,
    /// True if the files lie in [`ARCHIVE_ROOT`]. No other file is read then, and none of them can stay a mount.
    pub is_archive: bool,
    pub builds: BuildChoice,
    /// The results of the builds, by the service of their request.
    pub built_images: BTreeMap<String, String>,
    /// True if a service gets references even if it runs already with their values as plain text.
    pub refers_always: bool,
    /// Set if the files may only release one project that is deployed.
    pub restriction: Option<DeployRestriction>,
}

/// What a restricted deploy is judged by.
#[derive(Debug, Clone, Default)]
pub struct DeployRestriction {
    pub project: String,
    /// The repositories that an admin allows, each with those below it.
    pub allowed_images: Vec<String>,
    /// All services and jobs of the cluster.
    pub deployed: Vec<ServiceSpec>,
    /// The deleted services of which a node keeps data.
    pub deleted: BTreeSet<ServiceName>,
    /// The stored configurations that are not known to be the project's.
    pub foreign_configs: BTreeSet<String>,
    /// The configurations that are stored with the content that the files give them.
    pub unchanged_configs: BTreeSet<String>,
    /// The services of the builds that have the sources of their deployed images.
    pub unchanged_builds: BTreeSet<String>,
    /// The images of this host that come from no registry.
    pub local_images: BTreeSet<String>,
}

impl DeployRestriction {
    pub fn includes(&self, spec: &ServiceSpec) -> bool {
        spec.group.as_ref().is_some_and(|group| group.as_str() == self.project)
    }
}

impl ImportOptions {
    /// True if the cluster deploys a project as one release.
    pub(crate) fn has_releases(&self) -> bool {
        self.level.is_none_or(|level| level >= FeatureLevel::V0_13)
    }

    /// True if backups can include what a project only reads from its host. With `--any-node`, every host has that.
    pub(crate) fn backs_up_read_paths(&self) -> bool {
        self.level.is_some_and(|level| level >= FeatureLevel::V0_14) && !self.allows_any_node
    }

    /// True if the cluster records the role of each service.
    pub(crate) fn has_roles(&self) -> bool {
        self.level.is_none_or(|level| level >= FeatureLevel::V0_14)
    }

    /// True if a project can have a database of its own.
    pub(crate) fn has_project_databases(&self) -> bool {
        self.level.is_none_or(|level| level >= FeatureLevel::V0_14)
    }

    /// True if the nodes find out whether a failed release has changed its data.
    pub(crate) fn inspects_data(&self) -> bool {
        self.level.is_some_and(|level| level >= FeatureLevel::V0_14)
    }

    /// True if the nodes insert the values of variables. A file that is only printed has to work without their secrets.
    pub(crate) fn has_inserted_values(&self) -> bool {
        self.level.is_some_and(|level| level >= FeatureLevel::V0_14)
    }
}

/// A regular file that an imported file refers to.
#[derive(Debug, Clone)]
pub struct HostFile {
    pub bytes: Vec<u8>,
    /// The permission bits.
    pub mode: u32,
}

/// Answers questions about the host, since this crate does no IO.
pub trait ImportHost {
    /// Reads a regular file of at most `max_bytes`. Returns `None` if nothing exists at the path.
    fn read_file(&self, path: &str, max_bytes: usize) -> Result<Option<HostFile>, String>;
    /// Packs a small folder as the content of a configuration. Returns `None` if there is no folder at the path.
    fn pack_folder(&self, path: &str) -> Result<Option<Vec<u8>>, String>;
    /// True if it is certain that nothing exists at the path.
    fn is_missing(&self, path: &str) -> bool;
    /// True if it is certain that something exists at the path.
    fn is_present(&self, path: &str) -> bool {
        !self.is_missing(path)
    }
    /// True if the project's stored variables stand in for this file.
    fn is_stored(&self, _path: &str) -> bool {
        false
    }
    /// True if both paths lead to one file or folder.
    fn is_same_file(&self, one: &str, other: &str) -> bool;
    /// The path without links, if it exists and the host can tell.
    fn find_real_path(&self, _path: &str) -> Option<String> {
        None
    }
    /// The names in a folder, in any order; none if the folder does not exist.
    fn list_names(&self, folder: &str) -> Result<Vec<String>, String>;
    /// Returns the home folder of an account, if both exist.
    fn find_home(&self, account: &str) -> Option<String>;
}
