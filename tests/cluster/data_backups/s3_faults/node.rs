//! A cluster of one real node, which runs the services of many cases.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorate_host::lock::lock;
use quorate_host::subprocess::find_program;
use quorate_rig::lists::post_change;
use quorate_rig::s3::copy_empty_repository;
use quorate_rig::wait::await_within;
use quorate_view::DataBackupsView;
use serde_json::{Value, json};

use crate::cluster::data_backups::put_secret;
use crate::cluster::rig::Cluster;

/// restic runs at a low priority, and may be in a pause of 90 seconds when its fault is lifted.
pub(super) const PATIENCE: Duration = Duration::from_secs(300);
const LIST_INTERVAL: Duration = Duration::from_secs(3);
const TIMING: &str = "heartbeat: {interval: 5s, timeout: 60s}\n\
    timing: {raft_heartbeat: 250ms, election_min: 2s, election_max: 3s}\nservice: {min_uptime: 0s}\n";

/// Writes down each call, and becomes the real restic. A cache from an earlier call would keep requests from the relay.
const RECORDING_RESTIC: &str = r#"#!/bin/sh
name=${RESTIC_REPOSITORY##*/}
echo "$$ $1" >> "${0%/*}/$name.calls"
export RESTIC_CACHE_DIR="${0%/*}/caches/$name.$$"
exec "PROGRAM" "$@"
"#;
/// The record is outside the state folder, so that no restore can hide a start.
const WORKLOAD: &str = r#"cd "$QUORATE_STATE_DIR"; echo "$(cat note)" >> "$0"; exec sleep 9999"#;

pub(super) struct SharedNode {
    cluster: Cluster,
    list: Mutex<Option<(Instant, Result<Value, String>)>>,
}

impl SharedNode {
    pub(super) fn start() -> Self {
        let mut cluster = Cluster::prepared(1);
        let script = RECORDING_RESTIC.replace("PROGRAM", find_program("restic").unwrap().to_str().unwrap());
        let program = cluster.write_text("bin/restic", &script);
        fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
        let path = format!("PATH={}:{}", program.parent().unwrap().display(), std::env::var("PATH").unwrap());
        cluster.members[0].wrapper = vec!["env".to_owned(), path];
        cluster.members[0].timing = TIMING;
        let node = Self { cluster: cluster.also(0, "").form(), list: Mutex::default() };
        put_secret(&node.cluster);
        node.make_seed();
        node
    }

    /// A repository with the backups `older` and `newer`. Each cluster makes one, because it prunes only its own backups.
    pub(super) fn seed_folder(&self) -> PathBuf {
        self.cluster.dir.path().join("storage/seed.0")
    }

    fn make_seed(&self) {
        let folder = self.seed_folder();
        let storage = folder.parent().unwrap();
        fs::create_dir(storage).unwrap();
        copy_empty_repository(&folder);
        let seed = NoteService { node: self, name: "seed" };
        seed.deploy(&Value::Null);
        seed.await_starts(&[""]);
        seed.write_note("older");
        seed.deploy(&json!({"repository": storage, "schedule": "@yearly"}));
        let before = seed.await_report("a backup is made", |report| report.backups.len() == 1);
        seed.request_backup("newer");
        seed.await_backup(&before);
    }

    /// What `quorate state -o json` says about an instance. All cases share one list, which may be some seconds old.
    fn find_row(&self, service: &str) -> Result<Value, String> {
        let mut cached = lock(&self.list);
        cached.take_if(|(at, _)| at.elapsed() > LIST_INTERVAL);
        let (_, list) = cached.get_or_insert_with(|| {
            let list = self.cluster.list(0, "state");
            (Instant::now(), list)
        });
        let list = list.as_ref().map_err(String::clone)?;
        let row = list["items"].as_array().unwrap().iter().find(|row| row["service"] == service);
        row.cloned().ok_or_else(|| format!("{service} is not listed"))
    }
}

/// A service that records the note which it finds at each start.
pub(super) struct NoteService<'a> {
    pub(super) node: &'a SharedNode,
    pub(super) name: &'a str,
}

impl NoteService<'_> {
    /// Has a line with the process id and the command of each call of restic.
    pub(super) fn calls_file(&self) -> PathBuf {
        self.node.cluster.dir.path().join(format!("bin/{}.0.calls", self.name))
    }

    fn starts_file(&self) -> PathBuf {
        self.node.cluster.dir.path().join(format!("{}.starts", self.name))
    }

    pub(super) fn note_file(&self) -> PathBuf {
        self.node.cluster.data(0).join(format!("instances/{}.0/data/note", self.name))
    }

    pub(super) fn write_note(&self, note: &str) {
        fs::write(self.note_file(), note).unwrap();
    }

    pub(super) fn deploy(&self, backup: &Value) {
        let spec = json!({"command": ["sh", "-c", WORKLOAD, self.starts_file()]});
        let state = json!({"dir": "data", "backup": backup});
        let service = json!({"name": self.name, "state": state, "spec": spec, "stop": {"grace": "200ms"}});
        let file = self.node.cluster.write_text(&format!("{}.yaml", self.name), &service.to_string());
        self.node.cluster.done(0, &["deploy", "-f", file.to_str().unwrap()]);
    }

    fn request(&self, change: &Value) {
        post_change(&self.node.cluster.data(0), &format!("instances/{}/0/state", self.name), change);
    }

    pub(super) fn request_backup(&self, note: &str) {
        self.write_note(note);
        self.request(&json!({"action": "back_up"}));
    }

    pub(super) fn request_restore(&self) {
        self.request(&json!({"action": "restore", "backup": "latest"}));
    }

    pub(super) fn read_starts(&self) -> Vec<String> {
        fs::read_to_string(self.starts_file()).unwrap_or_default().lines().map(str::to_owned).collect()
    }

    #[track_caller]
    pub(super) fn await_starts(&self, notes: &[&str]) {
        let starts = await_within(PATIENCE, "the workload starts", || {
            let starts = self.read_starts();
            if starts.len() >= notes.len() { Ok(starts) } else { Err(format!("{starts:?}")) }
        });
        assert_eq!(starts, notes, "the workload has started on other data");
    }

    #[track_caller]
    pub(super) fn await_report(
        &self,
        what: &str,
        holds: impl Fn(&DataBackupsView) -> bool,
    ) -> DataBackupsView {
        await_within(PATIENCE, what, || {
            let row = self.node.find_row(self.name)?;
            let report: DataBackupsView =
                serde_json::from_value(row["backups"].clone()).map_err(|error| error.to_string())?;
            if holds(&report) { Ok(report) } else { Err(format!("{report:?}")) }
        })
    }

    /// Waits until the node claims to have made the requested backup.
    #[track_caller]
    pub(super) fn await_backup(&self, before: &DataBackupsView) -> DataBackupsView {
        self.await_report("the backup is made", |report| {
            !report.is_requested && report.backups != before.backups
        })
    }

    pub(super) fn describe(&self) -> String {
        let calls = fs::read_to_string(self.calls_file()).unwrap_or_default().replace('\n', ", ");
        let row = self.node.find_row(self.name).map_or_else(|why| why, |row| row.to_string());
        format!("  starts: {:?}\n  calls of restic: {calls}\n  state: {row}", self.read_starts())
    }
}
