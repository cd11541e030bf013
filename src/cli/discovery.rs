//! Finds a cluster's endpoints and secret: in the options, a node's data directory, a running demo or a saved login.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::Context;
use quorate_cockpit::command_line::{check_input, with_cockpit};
use quorate_cockpit::contexts::clusters_folder;
use quorate_cockpit::saved_addresses::add_saved_addresses;
use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::bounded_read::{read_small_file, read_small_text};
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::local_discovery::{
    DemoFile, NodeLockFile, default_data_dir, default_demo_dir, is_node_dir,
};
use quorate_host::standard_streams::is_standard_stream;
use quorate_host::token_file::read_token;
use quorate_model::ids::TokenName;
use quorate_proto::error::{ApiError, ErrorCode};
use rustix::process::getuid;
use serde::{Deserialize, Serialize};

use crate::args::GlobalArgs;

const UNIT_FILE: &str = "/etc/systemd/system/quorate.service";
/// Where root's default data directory is usually kept. Every account can see which files exist there.
const ROOT_DATA_DIR: &str = "/var/lib/quorate/node";

/// The remedy for an account that finds no node [beside root's](is_beside_root_node).
pub const USE_SUDO: &str = "root has a node on this host: run the command with sudo";

/// The endpoints and the secret found in a data directory or a saved login.
#[derive(Default)]
struct ClusterAccess {
    endpoints: Vec<String>,
    secret: Option<String>,
}

impl From<KnownCluster> for ClusterAccess {
    fn from(known: KnownCluster) -> Self {
        Self { endpoints: known.endpoints, secret: Some(known.token) }
    }
}

/// Returns the endpoints to call and the secret. Explicit options override discovered values.
pub fn resolve_access(global: &GlobalArgs) -> Result<(Vec<String>, Option<String>), ApiError> {
    let access = match &global.context {
        Some(name) => ClusterAccess::from(KnownCluster::load(name)?),
        None => find_access(global)?,
    };
    let endpoints = if global.endpoint.is_empty() { access.endpoints } else { global.endpoint.clone() };
    let secret = match &global.secret_file {
        Some(file) if is_standard_stream(file) => Some(read_piped_secret(file)?),
        Some(file) => Some(read_secret(file)?),
        None => access.secret.or_else(|| std::env::var("QUORATE_API_TOKEN").ok().filter(|it| !it.is_empty())),
    };
    Ok((endpoints, secret))
}

/// Uses the first source that exists: `--data-dir`, the default node directory, the default demo directory, the latest
/// login.
fn find_access(global: &GlobalArgs) -> Result<ClusterAccess, ApiError> {
    if let Some(dir) = &global.data_dir {
        return read_access(dir)?.ok_or_else(|| {
            ApiError::new(
                ErrorCode::Unreachable,
                format!("{} is neither a node's data directory nor a demo's", dir.display()),
                "name the directory the node or the demo was started with",
            )
        });
    }
    for dir in [default_data_dir(), default_demo_dir()] {
        // Ignore a directory that belongs to another account: the user may have given an endpoint instead.
        if let Ok(Some(access)) = read_access(&dir) {
            return Ok(access);
        }
    }
    Ok(KnownCluster::newest().map(ClusterAccess::from).unwrap_or_default())
}

fn read_access(dir: &Path) -> Result<Option<ClusterAccess>, ApiError> {
    let failed = |error: anyhow::Error| unreadable_dir_error(&error);
    if let Some(demo) = DemoFile::read(dir).map_err(failed)? {
        let nodes = demo.nodes.iter().map(|node| DemoFile::node_dir(dir, &node.name).join("secret"));
        let secret = nodes.filter(|file| file.exists()).map(|file| read_secret(&file)).next().transpose()?;
        return Ok(Some(ClusterAccess { endpoints: demo.endpoints, secret }));
    }
    let Some(lock) = NodeLockFile::read(dir).map_err(failed)? else { return Ok(None) };
    Ok(Some(ClusterAccess { endpoints: vec![lock.grpc], secret: Some(read_secret(&dir.join("secret"))?) }))
}

fn read_secret(file: &Path) -> Result<String, ApiError> {
    match check_input(file).and_then(|()| read_small_text(file)) {
        Ok(text) => Ok(text.trim_start_matches('\u{feff}').trim().to_owned()),
        Err(error) if error.kind() == ErrorKind::FileTooLarge => Err(ApiError::usage(
            format!("the secret in {} cannot be read: {error}", file.display()),
            "name a file that holds only the cluster's secret or a token",
        )),
        Err(error) => Err(ApiError::denied(
            format!("the secret in {} cannot be read: {error}", file.display()),
            "run as the account the node runs as, or name a copy with --secret-file",
        )),
    }
}

/// Remembers the secret, because a command may resolve its access more than once. The cockpit supplies its own.
fn read_piped_secret(stream: &Path) -> Result<String, ApiError> {
    static SECRET: OnceLock<Result<String, ApiError>> = OnceLock::new();
    let read = || read_token(stream).map_err(|error| ApiError::usage(format!("{error:#}"), ""));
    with_cockpit(|call| Ok(call.secret.clone())).unwrap_or_else(|| SECRET.get_or_init(read).clone())
}

/// Converts the error from reading a data directory, whose files only the node's account may open.
pub fn unreadable_dir_error(error: &anyhow::Error) -> ApiError {
    let is_denied = |cause: &(dyn std::error::Error + 'static)| {
        let error = cause.downcast_ref::<std::io::Error>();
        error.is_some_and(|error| error.kind() == ErrorKind::PermissionDenied)
    };
    if error.chain().any(is_denied) {
        let remedy = "run as the account the node runs as, or name --endpoint and --secret-file in its place";
        return ApiError::denied(format!("{error:#}"), remedy);
    }
    ApiError::from_error(error)
}

/// True if the user has chosen where the default data directory is.
pub fn is_default_dir_chosen() -> bool {
    std::env::var_os("XDG_STATE_HOME").is_some_and(|chosen| !chosen.is_empty())
}

/// True if this is an ordinary account on a host where root has set up a node.
pub fn is_beside_root_node() -> bool {
    let dir = Path::new(ROOT_DATA_DIR);
    let has_root_dir = is_node_dir(dir) && dir.metadata().is_ok_and(|metadata| metadata.uid() == 0);
    !getuid().is_root() && (has_root_dir || is_unit_of_root(Path::new(UNIT_FILE)))
}

/// True if the unit exists, and neither it nor a drop-in beside it has it run as an ordinary account.
fn is_unit_of_root(unit: &Path) -> bool {
    let drop_ins = fs::read_dir(unit.with_extension("service.d")).into_iter().flatten().flatten();
    let files = drop_ins.map(|entry| entry.path()).chain([unit.to_owned()]);
    let names_account = |line: &str| {
        line.trim().strip_prefix("User=").is_some_and(|account| !["", "root", "0"].contains(&account))
    };
    unit.is_file()
        && !files.filter_map(|file| read_small_text(&file).ok()).any(|text| text.lines().any(names_account))
}

/// Returns what precedes a suggested command: `sudo `, if this command was run that way.
pub fn sudo_prefix() -> &'static str {
    if getuid().is_root() && std::env::var_os("SUDO_USER").is_some() { "sudo " } else { "" }
}

/// Returns what to do if none of the endpoints answers and this host's installation explains that.
pub(super) fn advise_on_own_node(endpoints: &[String], data_dir: Option<&Path>) -> Option<&'static str> {
    let dir = data_dir.map_or_else(default_data_dir, Path::to_owned);
    let is_own = NodeLockFile::read(&dir).ok().flatten().is_some_and(|node| endpoints == [node.grpc]);
    let file = dir.join("node.yaml");
    if is_own
        && read_small_text(Path::new(UNIT_FILE)).is_ok_and(|unit| unit.contains(&*file.to_string_lossy()))
    {
        return Some(
            "start it with `sudo systemctl start quorate`; if it ends again, see `sudo journalctl -u quorate`",
        );
    }
    if (is_own || endpoints.is_empty()) && data_dir.is_none() && is_beside_root_node() {
        return Some(USE_SUDO);
    }
    (is_own && file.exists()).then_some(
        "if this host's node is stopped, `quorate join` with the same data directory starts it; or name another node \
         with --endpoint HOST:PORT",
    )
}

/// A cluster saved by `quorate login`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownCluster {
    pub(super) endpoints: Vec<String>,
    pub(super) token: String,
}

impl KnownCluster {
    fn load(name: &TokenName) -> Result<Self, ApiError> {
        let file = cluster_file(name).map_err(|error| ApiError::from_error(&error))?;
        Self::read(&file)
            .map_err(|error| ApiError::from_error(&error))?
            .ok_or_else(|| unknown_cluster_error(name))
    }

    /// Returns the cluster of the most recent login.
    pub fn newest() -> Option<Self> {
        let files = fs::read_dir(clusters_folder()?).ok()?.filter_map(Result::ok);
        let files = files.filter(|file| file.path().extension().is_some_and(|kind| kind == "json"));
        let newest = files.max_by_key(|file| file.metadata().and_then(|about| about.modified()).ok())?;
        Self::read(&newest.path()).ok()?
    }

    fn read(file: &Path) -> anyhow::Result<Option<Self>> {
        match read_small_file(file) {
            Ok(text) => {
                let Self { endpoints, token } = serde_json::from_slice::<Self>(&text)
                    .with_context(|| format!("{} is damaged; log in again", file.display()))?;
                Ok(Some(Self { endpoints: add_saved_addresses(file, &token, endpoints), token }))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", file.display())),
        }
    }

    pub(super) fn save(&self, file: &Path) -> anyhow::Result<()> {
        let write = || -> std::io::Result<()> {
            make_folder(file.parent().unwrap_or(Path::new(".")), OWNER_ONLY)?;
            let text = format!("{}\n", serde_json::to_string(self)?);
            replace_file(file, text.as_bytes(), Durability::Unsynced)
        };
        write().with_context(|| format!("cannot write {}", file.display()))
    }
}

pub(super) fn unknown_cluster_error(name: &TokenName) -> ApiError {
    let message = format!("no cluster is called {name} here");
    ApiError::not_found(message, format!("quorate login ENDPOINT --name {name}"))
}

pub(super) fn cluster_file(name: &TokenName) -> anyhow::Result<PathBuf> {
    let folder = clusters_folder().context("this account has no home folder to keep a token in")?;
    Ok(folder.join(format!("{name}.json")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_that_names_an_account_is_not_that_of_root() {
        let dir = tempfile::tempdir().unwrap();
        let unit = dir.path().join("quorate.service");
        assert!(!is_unit_of_root(&unit));
        fs::write(&unit, "[Service]\nUser=root\n").unwrap();
        assert!(is_unit_of_root(&unit));
        fs::create_dir(dir.path().join("quorate.service.d")).unwrap();
        fs::write(dir.path().join("quorate.service.d/own.conf"), "[Service]\nUser=ann\n").unwrap();
        assert!(!is_unit_of_root(&unit));
    }
}
