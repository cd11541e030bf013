//! Reads the clusters that `quorate login` has saved, so that the cockpit can switch between them.

use std::fs;
use std::path::PathBuf;

use anyhow::Context;
use quorate_host::local_discovery::config_home;
use quorate_view::ClusterView;

use crate::saved_addresses::{SavedCluster, add_saved_addresses, is_login_for, refresh_logins};
use crate::view_stream::AttachedNode;

/// The folder with a file `NAME.json` for each saved cluster.
pub fn clusters_folder() -> Option<PathBuf> {
    config_home().map(|home| home.join("clusters"))
}

/// Saves the nodes' addresses from a view that this endpoint sent, if the token is that of a login.
pub fn remember_nodes(token: &str, endpoint: &str, view: &ClusterView) {
    if let Some(folder) = clusters_folder() {
        refresh_logins(&folder, token, endpoint, view);
    }
}

pub(super) fn list_contexts() -> Vec<String> {
    let files =
        clusters_folder().and_then(|folder| fs::read_dir(folder).ok()).into_iter().flatten().flatten();
    let mut names: Vec<String> =
        files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".json")?.to_owned())).collect();
    names.sort();
    names
}

/// Returns the name of the login that has this token and endpoint.
pub(super) fn find_context(token: &str, endpoint: &str) -> Option<String> {
    let folder = clusters_folder()?;
    let is_used = |name: &String| is_login_for(&folder.join(format!("{name}.json")), token, endpoint);
    list_contexts().into_iter().filter(is_used).min_by_key(|name| name == "default")
}

pub(super) fn open_context(name: &str) -> anyhow::Result<AttachedNode> {
    let file = clusters_folder().context("this account has no home folder")?.join(format!("{name}.json"));
    let bytes = fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?;
    let saved: SavedCluster = serde_json::from_slice(&bytes)
        .with_context(|| format!("{} is damaged; log in again", file.display()))?;
    AttachedNode::new(add_saved_addresses(&file, &saved.token, saved.endpoints), saved.token)
}
