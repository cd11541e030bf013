//! The addresses of its cluster's nodes that a login has learnt, so that it outlives the host that it was made with.
//!
//! They are kept in `NAME.nodes` beside the login's `NAME.json`. That file is never rewritten, because its age selects
//! the default login, and because a refresh must not bring back a token after a logout.
//!
//! A saved address may belong to a stranger by the time it is dialled. A token pins the cluster's CA, so the stranger
//! fails the TLS handshake and receives nothing. The two ways around that handshake are closed here: an address may not
//! have a scheme such as `http://`, and a login with the cluster's secret, which is sent without TLS to whatever
//! answers like release 0.1, uses only the addresses that were typed.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_host::atomic_file::{Durability, replace_through};
use quorate_host::bounded_read::read_small_text;
use quorate_transport::is_token;
use quorate_view::ClusterView;
use serde::Deserialize;

/// Each silent address costs a timeout, so this bounds how long a command takes to fail without a network.
const MAX_ADDRESSES: usize = 16;

#[derive(Deserialize)]
pub(super) struct SavedCluster {
    pub(super) endpoints: Vec<String>,
    pub(super) token: String,
}

/// Returns the endpoints to try for the login in this file: the typed ones, then the learnt ones.
pub fn add_saved_addresses(login: &Path, token: &str, mut endpoints: Vec<String>) -> Vec<String> {
    if is_token(token) {
        for address in read_addresses(login) {
            if !endpoints.contains(&address) {
                endpoints.push(address);
            }
        }
    }
    endpoints
}

pub fn forget_addresses(login: &Path) {
    // Addresses that stay behind are no secret, and receive no token of another cluster.
    let _ = fs::remove_file(addresses_file(login));
}

/// Updates each login in the folder that has this token and knows the endpoint that sent the view. Any other endpoint
/// may belong to a restored copy of the cluster, which accepts the same token.
pub(super) fn refresh_logins(folder: &Path, token: &str, endpoint: &str, view: &ClusterView) {
    if view.nodes.is_empty() || !is_token(token) {
        return;
    }
    let mut nodes: Vec<_> = view.nodes.values().collect();
    // An agent answers only while it reaches a node with a log.
    nodes.sort_by_key(|node| node.agent);
    let seen: Vec<String> = nodes.iter().filter_map(|node| node.endpoints.get("grpc").cloned()).collect();
    for login in fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if is_login_for(&login, token, endpoint) {
            // A home folder that is full or read-only must not fail the command.
            let _ = save_addresses(&login, &seen, view.standing.quorum);
        }
    }
}

pub(super) fn is_login_for(file: &Path, token: &str, endpoint: &str) -> bool {
    if file.extension().is_none_or(|extension| extension != "json") {
        return false;
    }
    let text = read_small_text(file).unwrap_or_default();
    let Ok(saved) = serde_json::from_str::<SavedCluster>(&text) else { return false };
    saved.token == token
        && add_saved_addresses(file, token, saved.endpoints).iter().any(|known| known == endpoint)
}

fn save_addresses(login: &Path, seen: &[String], has_quorum: bool) -> io::Result<()> {
    let saved = read_addresses(login);
    let mut addresses: Vec<String> =
        seen.iter().filter(|address| is_host_and_port(address)).cloned().collect();
    // A node without a quorum may not have heard of the newest members.
    if !has_quorum {
        addresses.retain(|address| !saved.contains(address));
        addresses = [saved.clone(), addresses].concat();
    }
    addresses.truncate(MAX_ADDRESSES);
    if addresses == saved {
        return Ok(());
    }
    // Several commands may run at once.
    let draft = login.with_extension(format!("{:016x}.new", rand::random::<u64>()));
    let text = format!("{}\n", addresses.join("\n"));
    replace_through(&draft, &addresses_file(login), text.as_bytes(), Durability::Synced)
}

fn read_addresses(login: &Path) -> Vec<String> {
    let text = read_small_text(addresses_file(login)).unwrap_or_default();
    text.lines().filter(|line| is_host_and_port(line)).take(MAX_ADDRESSES).map(str::to_owned).collect()
}

fn addresses_file(login: &Path) -> PathBuf {
    login.with_extension("nodes")
}

pub(super) fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]%".contains(&byte);
    !host.is_empty() && host.bytes().all(is_allowed) && port.parse::<u16>().is_ok()
}

#[cfg(test)]
mod tests {
    use quorate_transport::{ClusterSecret, derive_token};

    use super::*;

    const SECRET: &str = "the-secret-of-a-test-cluster";

    fn make_token(name: &str) -> String {
        derive_token(&ClusterSecret::new(SECRET).unwrap(), name).unwrap()
    }

    fn list(addresses: &str) -> Vec<String> {
        addresses.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn typed_addresses_stay_first_and_only_a_quorum_removes_a_learnt_one() {
        let dir = tempfile::tempdir().unwrap();
        let login = dir.path().join("prod.json");
        let learn = |seen: &str, has_quorum: bool| {
            save_addresses(&login, &list(seen), has_quorum).unwrap();
            add_saved_addresses(&login, &make_token("ann"), list("b:1"))
        };
        assert_eq!(learn("a:1 b:1 c:1", true), list("b:1 a:1 c:1"));
        assert_eq!(learn("a:1 d:1", false), list("b:1 a:1 c:1 d:1"));
        assert_eq!(learn("d:1", true), list("b:1 d:1"));
    }

    #[test]
    fn no_learnt_address_is_offered_that_could_be_dialled_without_tls() {
        let dir = tempfile::tempdir().unwrap();
        let login = dir.path().join("prod.json");
        fs::write(addresses_file(&login), "http://b:1\n\nc\n[fd00::1]:1\n").unwrap();
        assert_eq!(add_saved_addresses(&login, &make_token("ann"), list("a:1")), list("a:1 [fd00::1]:1"));
        assert_eq!(add_saved_addresses(&login, SECRET, list("a:1")), list("a:1"));
    }

    #[test]
    fn a_login_learns_only_with_its_own_token_and_from_a_node_that_it_knows() {
        let dir = tempfile::tempdir().unwrap();
        let login = dir.path().join("prod.json");
        let token = make_token("ann");
        fs::write(&login, serde_json::json!({"endpoints": ["a:1"], "token": token}).to_string()).unwrap();
        save_addresses(&login, &list("b:1"), true).unwrap();
        assert_eq!(
            ["a:1", "b:1", "c:1"].map(|endpoint| is_login_for(&login, &token, endpoint)),
            [true, true, false]
        );
        assert!(!is_login_for(&login, &make_token("bob"), "a:1"));
    }
}
