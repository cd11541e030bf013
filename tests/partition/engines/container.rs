//! Containers of the machine's Docker during a network partition.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_rig::judge::runs::Reader;
use quorate_rig::parts::require;

use super::{Frozen, comes_to_rest, cut_off, deploy};
use crate::partition::rig::Cluster;

const QUORATE: &str = env!("CARGO_BIN_EXE_quorate");

/// A Docker image that is removed, with its containers, when this value is dropped.
struct Image(String);

impl Image {
    /// Builds an image that contains only the workload and its shared libraries.
    fn of_the_workload(folder: &Path) -> Self {
        require("docker", docker(&["version"]).is_ok());
        let root = folder.join("image");
        for path in libraries().into_iter().chain([PathBuf::from(QUORATE)]) {
            let inside = root.join(path.strip_prefix("/").unwrap());
            std::fs::create_dir_all(inside.parent().unwrap()).unwrap();
            std::fs::copy(&path, &inside).unwrap();
        }
        let program = root.join(QUORATE.trim_start_matches('/'));
        assert!(Command::new("strip").arg(&program).status().unwrap().success());
        let name = format!("quorate-split-{}:1", std::process::id());
        let tar = folder.join("image.tar");
        assert!(
            Command::new("tar")
                .arg("-C")
                .arg(&root)
                .arg("-cf")
                .arg(&tar)
                .arg(".")
                .status()
                .unwrap()
                .success()
        );
        docker(&["import", tar.to_str().unwrap(), &name]).unwrap();
        Self(name)
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        let left = docker(&["ps", "-aq", "--filter", &format!("ancestor={}", self.0)]).unwrap_or_default();
        for container in left.split_whitespace() {
            let _ = docker(&["rm", "-f", container]);
        }
        // Only the ID also removes the tag that a node has added.
        let _ = docker(&["images", "-q", &self.0]).and_then(|id| docker(&["rmi", "-f", &id]));
    }
}

fn docker(arguments: &[&str]) -> Result<String, String> {
    let output = Command::new("timeout")
        .arg("20")
        .arg("docker")
        .args(arguments)
        .output()
        .map_err(|e| e.to_string())?;
    let said = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(said(&output.stdout)) } else { Err(said(&output.stderr)) }
}

fn libraries() -> Vec<PathBuf> {
    let listed = Command::new("ldd").arg(QUORATE).output().unwrap();
    let words = String::from_utf8_lossy(&listed.stdout).into_owned();
    words.split_whitespace().filter(|word| word.starts_with('/')).map(PathBuf::from).collect()
}

#[test]
fn timed_a_container_cut_off_with_its_node_frozen_ends_by_its_deadline_and_starts_elsewhere_only_after() {
    let scratch = tempfile::tempdir().unwrap();
    let image = Image::of_the_workload(scratch.path());
    let cluster = Cluster::formed(3);
    let mut reader = Reader::default();
    let home = 2;
    for (name, stubborn) in [("asked", ""), ("stubborn", ", --ignore-sigterm")] {
        let command = format!("[{QUORATE}, workload, --record, /records/{name}{stubborn}]");
        let workload = format!(
            "executor: docker\nspec: {{image: \"{}\", pull: never, command: {command}, mounts: [\"{}:/records\"], \
             network: none, memory_limit: 128}}",
            image.0,
            cluster.records().display(),
        );
        deploy(&cluster, &mut reader, home, name, &workload);
    }
    for life in cut_off(&cluster, &mut reader, home, Frozen::Node) {
        assert_eq!(life.stopped.is_some(), life.slot == "asked/0", "{life:?}");
    }
    comes_to_rest(&cluster, &mut reader, &["asked", "stubborn"], || {
        let left = docker(&["ps", "-aq", "--filter", &format!("ancestor={}", image.0)])?;
        Ok(left.lines().map(str::to_owned).collect())
    });
}
