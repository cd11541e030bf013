//! Reads the nodes' Raft data with this version's code: the State at every revision on a disk, and the snapshots that
//! either version wrote there.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use quorate_host::ports::{SnapshotJob, StateMachine};
use quorate_model::ids::Revision;
use quorate_raft::offline_recovery::replay_log;
use quorate_state::{State, codec};
use serde_json::Value;

/// The states and snapshots found on the nodes' disks, which must all agree.
#[derive(Default)]
pub struct Histories {
    /// By revision: the hash of the State, and the first disk on which it was found.
    states: BTreeMap<u64, (u64, String)>,
    /// By revision: the encoded snapshot, and the node and version that wrote it.
    snapshots: BTreeMap<u64, (Vec<u8>, String)>,
}

/// A state machine that only replays a log.
struct Replica {
    state: State,
    /// The hash at each revision.
    hashes: Vec<(u64, u64)>,
    snapshot: Option<Vec<u8>>,
    /// The revisions at which to encode the State, each with the resulting bytes.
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

/// Replays a copy of a stopped node's log, so that the node's disk is not changed.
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
    /// Adds the data on a stopped node's disk, and fails if they disagree with another disk. `whose` names the node and
    /// the version that it ran.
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

    /// Compares every snapshot with the State from replaying the log in `data`, whose node never took a snapshot.
    /// Returns the writers of the compared snapshots.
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
