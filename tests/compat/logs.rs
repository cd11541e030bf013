//! What nodes have on their disks, read as this program reads it: the State at every revision that a disk knows of, and the
//! snapshots that were written there, by whichever program.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use quorate_host::ports::{SnapshotJob, StateMachine};
use quorate_model::ids::Revision;
use quorate_raft::offline_recovery::replay_log;
use quorate_state::{State, codec};
use serde_json::Value;

/// What nodes came to, all of which has to agree.
#[derive(Default)]
pub struct Histories {
    /// By revision: the hash of State, and on which disk it was met first.
    states: BTreeMap<u64, (u64, String)>,
    /// By revision, in their stored form, with whose they are.
    snapshots: BTreeMap<u64, (Vec<u8>, String)>,
}

/// State behind a log that is only read.
struct Replica {
    state: State,
    /// The hash at each revision.
    hashes: Vec<(u64, u64)>,
    snapshot: Option<Vec<u8>>,
    /// Revisions at which the stored form is wanted, and that form.
    stored: BTreeMap<u64, Vec<u8>>,
}

impl StateMachine for Replica {
    fn apply(&mut self, revision: u64, proposals: &[Bytes]) -> Vec<Bytes> {
        let (answers, _) = self.state.apply_encoded(Revision(revision), proposals);
        self.hashes.push((revision, self.state.hash()));
        if let Some(stored) = self.stored.get_mut(&revision) {
            *stored = codec::encode_state(&self.state);
        }
        answers.into_iter().map(Bytes::from).collect()
    }

    fn take_snapshot(&self) -> SnapshotJob {
        Box::new(|| anyhow::bail!("this log is only read"))
    }

    fn restore_snapshot(&mut self, _: u64, bytes: &[u8]) -> anyhow::Result<()> {
        self.state = codec::decode_state(bytes)?;
        self.hashes.push((self.state.revision.0, self.state.hash()));
        self.snapshot = Some(bytes.to_vec());
        Ok(())
    }
}

/// Replays a stopped node's log; its disk stays as it is.
fn read(data: &Path, stored_at: impl Iterator<Item = u64>) -> Replica {
    let identity: Value = serde_json::from_slice(&std::fs::read(data.join("identity")).unwrap()).unwrap();
    let cluster = serde_json::from_value(identity["cluster"].clone()).unwrap();
    let copy = tempfile::tempdir().unwrap();
    let copied = Command::new("cp").arg("-a").arg(data.join("raft")).arg(copy.path()).status().unwrap();
    assert!(copied.success());
    let stored = stored_at.map(|revision| (revision, Vec::new())).collect();
    let mut replica = Replica { state: State::empty(), hashes: Vec::new(), snapshot: None, stored };
    let id = identity["raft_id"].as_u64().unwrap();
    replay_log(&copy.path().join("raft"), &cluster, id, &mut replica).unwrap();
    replica
}

impl Histories {
    /// Takes in what a stopped node has on its disk. `whose` names the node and the program that it ran.
    pub fn add(&mut self, data: &Path, whose: &str) {
        let replica = read(data, std::iter::empty());
        for (revision, hash) in replica.hashes {
            let (known, first) = self.states.entry(revision).or_insert((hash, whose.to_owned()));
            assert_eq!(*known, hash, "at revision {revision} {whose} has another State than {first}");
        }
        if let Some(snapshot) = replica.snapshot {
            let state = codec::decode_state(&snapshot).unwrap();
            assert!(
                codec::encode_state(&state) == snapshot,
                "the snapshot of {whose} is written otherwise now"
            );
            self.snapshots.insert(state.revision.0, (snapshot, whose.to_owned()));
        }
    }

    /// Compares every snapshot with what the log of this node, which has never taken one, leads to. Whose they were.
    pub fn judge_snapshots(&self, data: &Path) -> Vec<&str> {
        let whole = read(data, self.snapshots.keys().copied());
        let mut judged = Vec::new();
        for (revision, (snapshot, whose)) in &self.snapshots {
            let stored = &whole.stored[revision];
            assert!(
                stored.is_empty() || stored == snapshot,
                "the snapshot of {whose} at revision {revision} is not what the log leads to"
            );
            judged.extend((!stored.is_empty()).then_some(whose.as_str()));
        }
        judged
    }
}
