//! Adds the project's database to a backup of its stack, as it is while the stack's files are frozen.
//!
//! A thread talks to the server (`dump_session`), so that the freeze waits only briefly for it, and so that the dump
//! gives way to a release whatever the backup is doing.
//!
//! If the database cannot be dumped, the files are not stored either. Such a backup would become the latest, and would
//! push out older ones that are whole.

use std::cell::RefCell;
use std::fs::File;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use quorate_host::cluster_time::cluster_now;
use quorate_model::ids::{GroupName, SlotId};
use quorate_model::project_database::ProjectDatabase;
use quorate_model::project_database::backup::BackupDatabase;
use quorate_model::project_database::orders::{DatabaseOrder, DatabaseRequest, StoredVersion};
use quorate_model::units::WallMs;

use super::client::PostgresClient;
use super::dump_file::write_dump_file;
pub(crate) use super::dump_session::{DumpInterruption, OnWaiter};
use super::dump_session::{DumpRequest, DumpSession, DumpStream};
use super::stored_dumps::{DUMP_FILE, DatabaseDump, StoredDump};
use crate::BackupNode;
use crate::catalog::BackupCatalog;
use crate::database_saving::attach_input;
use crate::node::FreezeWitness;
use crate::restic::{Restic, format_snapshot_time, require_success, transfer_time};
use crate::restic_run::ResticCaller;
use crate::staging::StagedBackup;

/// The files are being given up, so the dump is of no use.
#[derive(Debug, thiserror::Error)]
#[error("the backup has ended")]
struct BackupEnded;

/// Has the session export a snapshot in each freeze, and keeps the dump of the last one.
struct SnapshotWitness {
    requests: Sender<DumpRequest>,
    stream: RefCell<Option<DumpStream>>,
}

impl FreezeWitness for SnapshotWitness {
    fn prepare(&self) -> anyhow::Result<()> {
        self.stream.take();
        let (done, answer) = channel();
        self.requests.send(DumpRequest::Prepare(done)).ok();
        answer.recv().context("the session with the database has ended")
    }

    fn witness(&self, patience: Duration) {
        let (done, answer) = channel();
        self.requests.send(DumpRequest::Export(done)).ok();
        self.stream.replace(answer.recv_timeout(patience).ok());
    }
}

/// Where a dump goes.
#[derive(Clone, Copy)]
pub(crate) enum DumpTarget<'a> {
    Repository(&'a Restic<'a>, &'a BackupCatalog),
    /// An empty file, and a check that may end the dump.
    File(&'a File, &'a dyn Fn() -> anyhow::Result<()>),
}

/// The part of a stack's backup, or of the copy for a clone, that concerns its database.
pub(crate) struct DatabaseDumping<'a> {
    pub(crate) node: &'a dyn BackupNode,
    pub(crate) slot: &'a SlotId,
    pub(crate) target: DumpTarget<'a>,
    pub(crate) on_waiter: OnWaiter,
}

impl DatabaseDumping<'_> {
    /// Has `stage` copy the files, and stores the dump of the same moment if the project has a database.
    pub(crate) fn dump_beside(
        &self,
        stage: impl FnOnce(Option<&dyn FreezeWitness>) -> anyhow::Result<StagedBackup>,
    ) -> anyhow::Result<(StagedBackup, Option<DatabaseDump>)> {
        let Self { node, slot, .. } = *self;
        let state = node.state();
        let Some((project, database)) = state.find_dumped_database(slot) else {
            return Ok((stage(None)?, None));
        };
        let failure = || format!("the database {} in {} cannot be dumped", database.name, database.server);
        let (session, mut dump) = self.open_session(project, database).with_context(failure)?;
        let request = state.backup_requests.get(slot);
        let has_ended = AtomicBool::new(false);
        let check = || {
            ensure!(!has_ended.load(Ordering::SeqCst) && !node.is_stopping(), BackupEnded);
            let now = node.state();
            // A backup from before the request of a release is of no use to it, and would only delay it.
            let is_too_old = now.awaits_release_backup(project) && now.backup_requests.get(slot) != request;
            ensure!(!now.is_dump_held_back(slot) && !is_too_old, DumpInterruption::Release);
            Ok(())
        };
        let (requests, received) = channel();
        std::thread::scope(|scope| {
            let server = scope.spawn(move || session.serve(&received, &check));
            let witness = SnapshotWitness { requests, stream: RefCell::default() };
            let stored = stage(Some(&witness)).and_then(|staged| {
                let late = "the server has not answered while the project's files were frozen";
                let stream = witness.stream.take().context(late).with_context(failure)?;
                dump.bytes =
                    self.store_stream(&dump, &stream, staged.moment.from, &|| !server.is_finished())?;
                Ok(staged)
            });
            has_ended.store(true, Ordering::SeqCst);
            drop(witness);
            match server.join().unwrap_or_else(|_| Err(anyhow!("its thread has crashed"))) {
                Err(error) if !error.is::<BackupEnded>() => Err(error.context(failure())),
                _ => Ok((stored?, Some(dump))),
            }
        })
    }

    /// Also describes the dump, apart from its length.
    fn open_session(
        &self,
        project: &GroupName,
        database: &ProjectDatabase,
    ) -> anyhow::Result<(DumpSession, DatabaseDump)> {
        let node = self.node;
        let tools = node.database_tools().context("this node reaches no databases")?;
        let request = DatabaseRequest {
            project: project.clone(),
            name: database.name.clone(),
            order: DatabaseOrder::Inspect,
        };
        let inspect = || match tools.order_database(&database.server, &request) {
            Ok(facts) => facts.live.map(|live| (facts.major, live)).context("the server does not have it"),
            Err(fault) => Err(anyhow!("{}", fault.explain(&database.server, &database.name))),
        };
        let (major, _) = inspect()?;
        let client = PostgresClient::find(node.name(), major, 0)?;
        let written_by = client.major;
        let now = cluster_now().0;
        let check = || if node.is_stopping() { Err(BackupEnded.into()) } else { Ok(()) };
        let session =
            DumpSession::open(client, tools.find_database_access(project)?, (now, self.on_waiter), &check)?;
        // An exchange ends all sessions, so this version is the one that the session has for as long as it lasts.
        let (_, live) = inspect()?;
        self.check_version(project, &live)?;
        let name = match self.target {
            DumpTarget::Repository(_, catalog) => format!("{}-{now}", catalog.next_number()),
            DumpTarget::File(..) => now.to_string(),
        };
        let database = BackupDatabase { bytes: live.bytes, major };
        Ok((session, DatabaseDump { name, snapshot: None, database, bytes: 0, written_by }))
    }

    fn check_version(&self, project: &GroupName, live: &StoredVersion) -> anyhow::Result<()> {
        let settled = self.node.state().find_settled_database_version(project);
        ensure!(
            settled == Some(live.version),
            "it is being restored, and does not belong to the present files"
        );
        Ok(())
    }

    /// Returns the length of the dump.
    fn store_stream(
        &self,
        dump: &DatabaseDump,
        stream: &DumpStream,
        at: WallMs,
        is_dumping: &dyn Fn() -> bool,
    ) -> anyhow::Result<u64> {
        let (restic, catalog) = match self.target {
            DumpTarget::Repository(restic, catalog) => (restic, catalog),
            DumpTarget::File(file, check) => {
                let check = || if is_dumping() { check() } else { Err(BackupEnded.into()) };
                return write_dump_file(&stream.reader, file, &check);
            }
        };
        let is_wanted = || is_dumping() && (restic.caller.is_wanted)();
        let restic = restic.for_dump(ResticCaller { is_wanted: &is_wanted, ..restic.caller });
        let tags = StoredDump::build_tags(&dump.name, catalog.own_cluster());
        // With the earlier date, plain `restic restore latest` takes the files.
        let time = format_snapshot_time(WallMs(at.0.saturating_sub(1_000)));
        let mut arguments =
            vec!["backup", "--quiet", "--json", "--force", "--stdin", "--stdin-filename", DUMP_FILE];
        arguments.extend(["--host", "quorate-database", "--tag", &tags, "--time", &time]);
        restic.mark_upload();
        // Values that the server has compressed make a dump larger than its database.
        let limit = transfer_time(dump.database.bytes.saturating_mul(4));
        let output = require_success(restic.run_prepared(&arguments, &restic.cache, limit, &|command| {
            Ok(attach_input(command, stream.reader.try_clone()?, &stream.writer)?)
        })?)?;
        let length = output.stdout.lines().rev().find_map(|line| {
            serde_json::from_str::<serde_json::Value>(line).ok()?["total_bytes_processed"].as_u64()
        });
        length.filter(|length| *length > 0).context("restic has left the dump out of its snapshot")
    }
}
