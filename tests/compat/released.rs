//! Finds the released program, and switches a cluster's nodes from one program to another.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use quorate_model::level::FeatureLevel;
use quorate_rig::parts::require;
use quorate_rig::wait::await_some;
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::rig::{Cluster, program};

/// The feature level of a cluster that the released program created.
pub const RELEASED_LEVEL: FeatureLevel = FeatureLevel::V0_13;

/// Returns the path of the last release's program.
pub fn released() -> PathBuf {
    find_program("last")
}

/// Returns the path of the program of 0.12, the release before the last.
pub fn release_0_12() -> PathBuf {
    find_program("previous")
}

/// Returns the path of the program of 0.11, whose Compose projects have no stack.
pub fn release_0_11() -> PathBuf {
    find_program("keepers")
}

/// Returns the path of the program of 0.8, whose clients and database recipes are a kind of their own.
pub fn release_0_8() -> PathBuf {
    find_program("middle")
}

/// Returns the path of the program of 0.5, the oldest release whose command line is tested.
pub fn oldest() -> PathBuf {
    find_program("oldest")
}

fn ask_script(option: &str, release: &str) -> Output {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/parts/released.sh");
    Command::new(script).args([option, release]).output().unwrap()
}

/// Returns the commit of a release that tests/parts/released.sh names.
pub fn find_commit(release: &str) -> String {
    String::from_utf8(ask_script("--commit", release).stdout).unwrap().trim().to_owned()
}

/// Fails the test if the program has not been built.
fn find_program(release: &str) -> PathBuf {
    let output = ask_script("--built", release);
    let path = PathBuf::from(String::from_utf8(output.stdout).unwrap().trim());
    require(if release == "last" { "released" } else { "old-releases" }, output.status.success());
    path
}

impl Cluster {
    /// Makes every node start from `program`, with timeouts so long that a node is not declared lost while it restarts.
    pub fn of(mut self, program: &Path) -> Self {
        for member in &mut self.members {
            program.clone_into(&mut member.program);
            member.timing = "heartbeat: {interval: 500ms, timeout: 10s}\n\
                             timing: {raft_heartbeat: 100ms, election_min: 1s, election_max: 2s}\n";
        }
        (0..self.members.len()).for_each(|at| self.append(at, ""));
        self
    }

    /// Lets an instance count as healthy as soon as it runs.
    pub fn with_quick_starts(mut self) -> Self {
        (0..self.members.len()).for_each(|at| self.append(at, "service: {min_uptime: 0s}\n"));
        self
    }

    /// Gives every node a fence device that always reports the node as off.
    pub fn with_fence_device(mut self) -> Self {
        let device = self.dir.path().join("device");
        std::fs::write(&device, "#!/bin/sh\n[ $1 = status ] && echo off\nexit 0\n").unwrap();
        std::fs::set_permissions(&device, std::fs::Permissions::from_mode(0o755)).unwrap();
        let lines = format!("fencing: {{auto: off, methods: [[{{exec: [{}]}}]]}}\n", device.display());
        (0..self.members.len()).for_each(|at| self.append(at, &lines));
        self
    }

    /// Runs the command line of the program `by` against a node, and returns its JSON output or its error.
    pub fn json_by(&self, by: &Path, at: usize, arguments: &[&str]) -> Result<Value, String> {
        let output =
            program(by).arg("--data-dir").arg(self.data(at)).args(["-o", "json"]).args(arguments).output();
        let output = output.unwrap();
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())
    }

    /// Returns the cluster's current feature level.
    pub fn level(&self) -> FeatureLevel {
        let status = await_some("the status is read", || self.json(0, &["status"]));
        serde_json::from_value(status["cluster"]["level"].clone()).unwrap()
    }

    /// Stops a node with SIGTERM, and checks that it exits cleanly.
    pub fn stop(&mut self, at: usize) {
        self.signal(at, Signal::TERM);
        let (code, said) = self.ended(at);
        assert_eq!(code, 0, "{said}");
    }

    /// Starts a stopped node with `program` on its existing data, and waits until it is ready.
    pub fn go_on(&mut self, at: usize, program: &Path) {
        program.clone_into(&mut self.members[at].program);
        self.start(at, &[]);
        self.ready(at);
    }
}
