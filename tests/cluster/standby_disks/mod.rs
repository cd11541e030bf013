//! Standby copies between two nodes that have equal loop disks: what they cost, how much room they need, and what a kill
//! leaves of them. The tests know nothing of how a standby stores its copy.

mod emptied;
mod full;
mod kills;
mod many_files;

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorate_rig::parts::require_root;
use quorate_rig::wait::await_within;
use serde_json::{Value, json};

use crate::cluster::data::await_visits;
use crate::cluster::foreign::run_to_success;
use crate::cluster::rig::Cluster;

const MIB: u64 = 1 << 20;
/// The indexes of the node on which `db/0` starts, and of the node that keeps its first copy.
const HOME: usize = 1;
const STANDBY: usize = 2;
const COPY_PATIENCE: Duration = Duration::from_secs(240);

/// An ext4 file system, since the times on tmpfs prove nothing.
struct StandbyDisk(tempfile::TempDir);

impl StandbyDisk {
    fn new(megabytes: u64) -> Self {
        require_root();
        let folder = tempfile::tempdir_in("/var/tmp").unwrap();
        let script = "chmod 755 . && truncate -s $0M image && mkfs.ext4 -q -m 0 -b 4096 -i 8192 image && \
                      mkdir disk && mount -o loop,noinit_itable image disk";
        run_to_success(
            Command::new("sh").current_dir(folder.path()).args(["-c", script]).arg(megabytes.to_string()),
        );
        Self(folder)
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("disk")
    }
}

impl Drop for StandbyDisk {
    fn drop(&mut self) {
        let _nothing_more_can_be_done = Command::new("umount").arg("-l").arg(self.path()).status();
    }
}

/// Three nodes. The first one only votes, and the others have the disks.
struct StandbyBed {
    cluster: Cluster,
    disks: [StandbyDisk; 2],
}

impl StandbyBed {
    /// Starts `db/0` on its home, without a standby.
    fn new(megabytes: u64, lease: &str) -> Self {
        let disks = [StandbyDisk::new(megabytes), StandbyDisk::new(megabytes)];
        let mut cluster = Cluster::prepared(3);
        for (at, disk) in [HOME, STANDBY].into_iter().zip(&disks) {
            cluster.append(at, &format!("state_disk: {}\n", disk.path().display()));
        }
        let bed = Self { cluster: cluster.form(), disks };
        bed.cluster.done(0, &["settings", "set", &format!("heartbeat.timeout={lease}")]);
        bed.cluster.done(0, &["cordon", "n3"]);
        bed.deploy(json!({"dir": "data"}));
        await_visits(&bed.cluster, HOME, &["n2"]);
        bed.cluster.done(0, &["uncordon", "n3"]);
        fs::create_dir(bed.live_files(HOME)).unwrap();
        bed
    }

    fn deploy(&self, state: Value) {
        let script = r#"echo "$QUORATE_NODE" >> "$QUORATE_STATE_DIR/visits"; exec sleep 9999"#;
        let spec = json!({"command": ["sh", "-c", script]});
        let placement = json!({"constraints": ["node != n1"]});
        let db = json!({"name": "db", "state": state, "spec": spec, "placement": placement, "stop": {"grace": "200ms"}});
        self.cluster.deploy(0, &db.to_string());
    }

    fn copy_every(&self, every: &str, max_loss: &str) {
        self.deploy(
            json!({"dir": "data", "copies": 1, "every": every, "pause": "10s", "max_loss": max_loss}),
        );
    }

    /// The part of a node's state folder that only the test writes.
    fn live_files(&self, at: usize) -> PathBuf {
        self.cluster.data(at).join("instances/db.0/data/files")
    }

    /// The same part of the copy of this kind that a node says it has.
    fn find_files(&self, at: usize, kind: &str) -> Result<PathBuf, String> {
        let listed = self.cluster.json(at, &["state", "db/0"])?;
        let name = self.cluster.members[at].name.as_str();
        let mut copies = listed["items"][0]["copies"].as_array().into_iter().flatten();
        let copy = copies.find(|copy| copy["kind"] == kind && copy["node"] == name);
        let path = copy.and_then(|copy| copy["path"].as_str()).ok_or_else(|| listed.to_string())?;
        Ok(Path::new(path).join("files"))
    }

    #[track_caller]
    fn await_copy(&self, at: usize, kind: &str, wanted: &str) {
        await_within(COPY_PATIENCE, &format!("the {kind} copy has the wanted files"), || {
            if digest_files(&self.find_files(at, kind)?)? == wanted {
                return Ok(());
            }
            Err(format!("it differs: {}", self.cluster.json(at, &["state", "db/0"])?))
        });
    }

    /// Reads a number from a file of a node's process in `/proc`.
    fn read_counter(&self, at: usize, file: &str, label: &str) -> u64 {
        let text = fs::read_to_string(format!("/proc/{}/{file}", self.cluster.pid(at))).unwrap();
        text.split_once(label).unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
    }
}

/// Follows the standby's log, which costs the nodes nothing, unlike a question.
struct StandbyLog {
    file: File,
    unseen: String,
}

impl StandbyLog {
    fn open_at_end(bed: &StandbyBed) -> Self {
        let mut file = File::open(bed.cluster.data(STANDBY).join("quorate.log")).unwrap();
        file.seek(SeekFrom::End(0)).unwrap();
        Self { file, unseen: String::new() }
    }

    /// Returns true once for each copy that was completed.
    fn take_copy(&mut self) -> bool {
        let mut added = Vec::new();
        self.file.read_to_end(&mut added).unwrap();
        self.unseen.push_str(&String::from_utf8_lossy(&added));
        let Some((_, rest)) = self.unseen.split_once("copy_ms") else { return false };
        self.unseen = rest.to_owned();
        true
    }

    #[track_caller]
    fn await_copy(&mut self) {
        await_within(COPY_PATIENCE, "the standby completes a copy", || {
            if self.take_copy() { Ok(()) } else { Err(self.unseen.clone()) }
        });
    }
}

/// Covers names, kinds, modes, the targets of links, and contents. It can fail while the folder changes.
fn digest_files(folder: &Path) -> Result<String, String> {
    let script = r#"set -eo pipefail; cd "$0"; find . -printf '%p %y %m %l\n' | sort | cksum
                    find . -type f -exec cksum {} + | sort | cksum"#;
    let output = Command::new("bash").args(["-c", script]).arg(folder).output().unwrap();
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Creates the file, or changes it in place.
fn write_random(path: &Path, offset: u64, bytes: u64) {
    let mut file = File::options().write(true).create(true).truncate(false).open(path).unwrap();
    file.seek(SeekFrom::Start(offset)).unwrap();
    io::copy(&mut File::open("/dev/urandom").unwrap().take(bytes), &mut file).unwrap();
}
