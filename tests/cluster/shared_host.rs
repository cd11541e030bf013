//! What a node exposes to others on its host. The secret appears in no process list and in no process that the node
//! starts, and services inherit no open file from the node's parent.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use crate::cluster::rig::{Cluster, quorate};

/// Returns the path and content of each process's command line that contains `text`.
fn shown_by(text: &str) -> Vec<String> {
    found_in("cmdline", text)
}

/// Returns the path and content of each `/proc/PID/<file>` that contains `text`.
fn found_in(file: &str, text: &str) -> Vec<String> {
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let numbered = processes.filter(|entry| entry.file_name().to_string_lossy().parse::<u32>().is_ok());
    let read = numbered.filter_map(|entry| {
        let bytes = std::fs::read(entry.path().join(file)).ok()?;
        let words = String::from_utf8_lossy(&bytes).replace('\0', " ");
        words.contains(text).then(|| format!("{}: {words}", entry.path().display()))
    });
    read.collect()
}

fn token_of(cluster: &Cluster) -> (String, String) {
    let token = cluster.json(0, &["join-token"]).unwrap()["token"].as_str().unwrap().to_owned();
    let secret = std::fs::read_to_string(cluster.data(0).join("secret")).unwrap().trim().to_owned();
    assert!(token.contains(&secret));
    (token, secret)
}

/// Writes a file in the cluster's folder that only its owner can read.
fn private_file(cluster: &Cluster, name: &str, bytes: &[u8]) -> PathBuf {
    let path = cluster.dir.path().join(name);
    std::fs::write(&path, bytes).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
    path
}

/// A node process that `Cluster` does not manage. It is killed when this value is dropped.
struct Started(Child);

impl Drop for Started {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a node through a shell that applies these redirections. The node gets the cluster's pipe as descriptor 3.
fn start_by_shell(cluster: &Cluster, at: usize, redirections: &str, arguments: &[&str]) -> Started {
    let script = format!("exec \"$0\" node --demo --hold 3 --config \"$@\" 3<&0 {redirections}");
    let said = std::fs::File::create(cluster.dir.path().join("by-shell.err")).unwrap();
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", &script, env!("CARGO_BIN_EXE_quorate")]).arg(cluster.file(at)).args(arguments);
    Started(shell.stdin(cluster.held()).stdout(Stdio::null()).stderr(said).spawn().unwrap())
}

#[test]
fn a_token_is_read_from_no_process_list_however_it_was_given() {
    let mut cluster = Cluster::prepared(3);
    cluster.start(0, &[]);
    cluster.ready(0);
    let (token, secret) = token_of(&cluster);
    cluster.start(1, &["--token", &token]);
    cluster.start(2, &[&format!("--token={token}")]);
    cluster.ready(1);
    cluster.ready(2);
    assert_eq!(shown_by(&secret), Vec::<String>::new());
    let named = shown_by(cluster.file(1).to_str().unwrap());
    assert!(
        named.iter().any(|line| line.contains("--token")),
        "the rest of the command line stands: {named:?}"
    );
}

#[test]
fn a_token_in_the_environment_is_for_the_node_alone() {
    let mut cluster = Cluster::prepared(2);
    cluster.start(0, &[]);
    cluster.ready(0);
    let (token, secret) = token_of(&cluster);
    let mut node = cluster.command(1);
    node.env("QUORATE_TOKEN", &token).stdin(cluster.held()).stdout(Stdio::null()).stderr(Stdio::null());
    let _node = Started(node.spawn().unwrap());
    cluster.ready(1);
    cluster
        .deploy(1, "name: all\nreplicas: 2\nplacement: {spread: require}\nspec: {command: [sleep, 600]}\n");
    cluster.running(1, "all", 2);
    assert_eq!(found_in("environ", &secret), Vec::<String>::new());
}

#[test]
fn a_token_is_read_from_a_file_or_a_pipe_and_needed_once() {
    let mut cluster = Cluster::prepared(3);
    cluster.start(0, &[]);
    cluster.ready(0);
    let (token, _) = token_of(&cluster);
    // The file has a byte order mark, CRLF and spaces, as an editor on another system may leave it.
    let file = private_file(&cluster, "token", format!("\u{feff}\r\n  {token} \t\r\n").as_bytes());
    cluster.start(1, &["--token-file", file.to_str().unwrap()]);
    cluster.ready(1);
    let piped = start_by_shell(&cluster, 2, &format!("<'{}'", file.display()), &["--token-file", "-"]);
    cluster.ready(2);
    // After the join, a node restarts even if its token file was removed or no token is available.
    std::fs::remove_file(&file).unwrap();
    cluster.kill(1);
    cluster.start(1, &["--token-file", file.to_str().unwrap()]);
    cluster.ready(1);
    drop(piped);
    let _again = start_by_shell(&cluster, 2, "</dev/null", &["--token-file", "-"]);
    cluster.ready(2);
}

#[test]
fn a_token_that_is_missing_damaged_open_to_others_or_given_twice_is_refused() {
    let mut cluster = Cluster::prepared(2);
    cluster.start(0, &[]);
    cluster.ready(0);
    let (token, secret) = token_of(&cluster);
    let good = private_file(&cluster, "good", token.as_bytes());
    let open = private_file(&cluster, "open", token.as_bytes());
    std::fs::set_permissions(&open, std::fs::Permissions::from_mode(0o644)).unwrap();
    let empty = private_file(&cluster, "empty", b" \r\n");
    let damaged = private_file(&cluster, "damaged", &token.as_bytes()[..token.len() - 2]);
    let binary = private_file(&cluster, "binary", b"\xff\xfeq\x001\x00");
    let gone = cluster.dir.path().join("gone");
    let refused = |given: &[&str], variable: Option<&str>, code: i32, words: &[&str]| {
        let mut command = quorate();
        command.args(["node", "--config"]).arg(cluster.file(1)).args(given);
        command.envs(variable.map(|token| ("QUORATE_TOKEN", token)));
        let output = command.stdin(Stdio::null()).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{given:?}: {said}");
        assert!(words.iter().all(|word| said.contains(word)), "{given:?}: {said}");
        assert!(!said.contains(&secret), "{given:?}: {said}");
    };
    let path = |path: &Path| path.to_str().unwrap().to_owned();
    refused(&["--token-file", &path(&open)], None, 1, &["can be read by others", "chmod 600"]);
    refused(&["--token-file", &path(&empty)], None, 1, &["is empty", "quorate join-token"]);
    refused(&["--token-file", "-"], None, 1, &["standard input", "is empty"]);
    refused(&["--token-file", &path(&damaged)], None, 1, &["damaged", "quorate join-token"]);
    refused(&["--token-file", &path(&binary)], None, 1, &["cannot read the token", "UTF-8"]);
    refused(&["--token-file", &path(&gone)], None, 1, &["cannot read", "gone"]);
    refused(&["--token", &token, "--token-file", &path(&good)], None, 2, &["--token", "--token-file"]);
    refused(&["--token", &token], Some(&token), 2, &["--token", "QUORATE_TOKEN"]);
    refused(&["--token-file", &path(&good)], Some(&token), 2, &["--token-file", "QUORATE_TOKEN"]);
    refused(&[], Some(""), 2, &["QUORATE_TOKEN", "empty"]);
    refused(&[], None, 1, &["--join", "--token-file", "quorate join-token"]);
    assert!(!cluster.data(1).join("identity").exists());
}

#[test]
fn a_service_has_no_open_file_of_its_node_or_of_who_started_that() {
    let cluster = Cluster::prepared(1);
    let file = private_file(&cluster, "kept-open", b"not for services");
    let node = start_by_shell(&cluster, 0, &format!("7<'{}'", file.display()), &[]);
    cluster.ready(0);
    let open = |pid: u64| -> Vec<String> {
        let all = std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
        let name = |entry: std::fs::DirEntry| {
            let to = std::fs::read_link(entry.path()).unwrap_or_default();
            format!("{} {}", entry.file_name().to_string_lossy(), to.display())
        };
        let mut all: Vec<String> = all.map(name).collect();
        all.sort();
        all
    };
    assert!(open(node.0.id().into()).iter().any(|one| one.starts_with("7 ")), "the node was started with it");
    cluster.deploy(0, "name: idle\nspec: {command: [sleep, 600]}\n");
    let pid = cluster.running(0, "idle", 1)[0]["pid"].as_u64().unwrap();
    let held = open(pid);
    let numbers: Vec<&str> = held.iter().filter_map(|one| one.split(' ').next()).collect();
    assert_eq!(numbers, ["0", "1", "2"], "{held:?}");
}
