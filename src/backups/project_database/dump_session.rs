//! Exports the snapshot for a dump, runs `pg_dump` from it, and watches that the dump delays nobody.
//!
//! # Safety
//!
//! `TRUNCATE` and a rewriting `ALTER TABLE` ignore snapshots. If one comes between the export and the locks of `pg_dump`,
//! the table is dumped as empty, without an error. So once `pg_dump` has its locks, each table of the snapshot must still
//! have its name and its file. Locks in this session would not do: `pg_dump` would queue behind whoever waits for them.
//!
//! The stream ends only after that check and the success of `pg_dump`, so restic never stores a part of a dump.

use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use quorate_model::project_database::access::DatabaseAccess;
use quorate_model::text::clean_line;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::client::{ClientLogin, ClientRun, PostgresClient, SqlSession};

const STEP: Duration = Duration::from_millis(20);
/// How often the server is asked whether a session waits for the dump.
const WAITER_INTERVAL: Duration = Duration::from_millis(200);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// A project may have put functions of its own before those of the catalog.
const SET_UP: &str =
    "SET search_path = ''; SET client_min_messages = error; SET jit = off; SELECT to_json(true)";
/// The transaction gets its snapshot only with its first query.
const EXPORT: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT to_json(pg_export_snapshot())";
/// The rows of `pg_class` are those of the snapshot, while the function and the cast see the present catalog.
const FIND_REPLACED_TABLE: &str = "\
    SELECT coalesce(to_json(min(format('%I.%I', n.nspname, c.relname))), 'null') \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE c.relkind = 'r' AND c.relpersistence <> 't' AND n.nspname <> 'pg_catalog' \
    AND (pg_relation_filenode(c.oid) IS DISTINCT FROM c.relfilenode \
    OR c.oid::regclass::text <> format('%I.%I', n.nspname, c.relname))";

/// An administrator may have created a table as `postgres`. Returns its name and the project's role.
const FIND_UNREADABLE_TABLE: &str = "\
    SELECT coalesce((SELECT json_build_array(c.oid::regclass::text, quote_ident(current_user)) \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't' AND n.nspname NOT IN ('pg_catalog', 'information_schema') \
    AND NOT has_table_privilege(c.oid, 'SELECT') \
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e') \
    ORDER BY c.oid LIMIT 1), 'null')";

/// Why a dump was given up although nothing is broken.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DumpInterruption {
    #[error("a release has begun")]
    Release,
    #[error("another session was waiting for a lock of the dump")]
    Waiter,
    #[error("the table {0} was truncated, rewritten or renamed just as the dump began")]
    ReplacedTable(String),
}

/// What a dump does if another session waits for its locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnWaiter {
    GiveWay,
    Continue,
}

pub(super) enum DumpRequest {
    /// Ends the dump of an earlier freeze, and confirms that the server answers.
    Prepare(Sender<()>),
    /// Exports a snapshot, and dumps from it.
    Export(Sender<DumpStream>),
}

/// Both ends of the socket into which `pg_dump` writes.
pub(super) struct DumpStream {
    pub(super) reader: UnixStream,
    pub(super) writer: UnixStream,
}

struct RunningDump {
    run: ClientRun,
    stream: DumpStream,
    is_verified: bool,
    asked_for_waiters: Instant,
}

impl RunningDump {
    /// `pg_dump` writes nothing before it has locked all tables.
    fn has_written(&self) -> bool {
        let mut readable = [PollFd::new(&self.stream.reader, PollFlags::IN)];
        poll(&mut readable, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }
}

pub(super) struct DumpSession {
    client: PostgresClient,
    access: DatabaseAccess,
    /// Tells this dump's sessions from all others. It has only letters, digits and spaces.
    application: String,
    session: SqlSession,
    on_waiter: OnWaiter,
}

type Check<'a> = &'a dyn Fn() -> anyhow::Result<()>;

impl DumpSession {
    /// Returns once the server has answered.
    pub(super) fn open(
        client: PostgresClient,
        access: DatabaseAccess,
        (number, on_waiter): (u64, OnWaiter),
        check: Check<'_>,
    ) -> anyhow::Result<Self> {
        let application = format!("quorate backup {number}");
        let login = ClientLogin { access: &access, database: access.database.as_str() };
        let mut session = SqlSession::open(&client, login, &application)?;
        session.ask::<bool>(SET_UP, ANSWER_TIMEOUT, check)?;
        let unreadable: Option<(String, String)> =
            session.ask(FIND_UNREADABLE_TABLE, ANSWER_TIMEOUT, check)?;
        if let Some((table, role)) = unreadable {
            bail!(
                "the project may not read the table {table}; as postgres, run `ALTER TABLE {table} OWNER TO {role}`"
            );
        }
        Ok(Self { client, access, application, session, on_waiter })
    }

    /// Runs until the requests end. `check` says whether the database may be dumped.
    pub(super) fn serve(mut self, requests: &Receiver<DumpRequest>, check: Check<'_>) -> anyhow::Result<()> {
        let mut dump = None;
        loop {
            match requests.recv_timeout(STEP) {
                Ok(DumpRequest::Prepare(done)) => {
                    dump = None;
                    check()?;
                    self.session.ask::<bool>("ROLLBACK; SELECT to_json(true)", ANSWER_TIMEOUT, check)?;
                    let _the_backup_may_have_failed = done.send(());
                }
                Ok(DumpRequest::Export(done)) => dump = Some(self.start_dump(&done, check)?),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            if let Some(running) = &mut dump
                && self.tend_dump(running, check)?
            {
                dump = None;
            }
        }
    }

    fn start_dump(&mut self, done: &Sender<DumpStream>, check: Check<'_>) -> anyhow::Result<RunningDump> {
        let (reader, writer) = UnixStream::pair()?;
        let theirs = DumpStream { reader: reader.try_clone()?, writer: writer.try_clone()? };
        let snapshot: String = self.session.ask(EXPORT, ANSWER_TIMEOUT, check)?;
        let _the_freeze_may_have_ended = done.send(theirs);
        let login = ClientLogin { access: &self.access, database: self.access.database.as_str() };
        let mut command = self.client.build_login_command("pg_dump", login, &self.application);
        // restic compresses, and finds what the last dump had only in plain data.
        command.args(["--format=custom", "--compress=0", "--lock-wait-timeout=60s"]);
        command.arg(format!("--snapshot={snapshot}"));
        let run = ClientRun::start("pg_dump", command, Some(writer.try_clone()?.into()))?;
        let stream = DumpStream { reader, writer };
        Ok(RunningDump { run, stream, is_verified: false, asked_for_waiters: Instant::now() })
    }

    /// Returns true once the stream has the whole dump, and has ended.
    fn tend_dump(&mut self, dump: &mut RunningDump, check: Check<'_>) -> anyhow::Result<bool> {
        let has_ended = !dump.run.is_running_after(Duration::ZERO);
        if !dump.is_verified && (has_ended || dump.has_written()) {
            let replaced: Option<String> = self.session.ask(FIND_REPLACED_TABLE, ANSWER_TIMEOUT, check)?;
            if let Some(table) = replaced {
                bail!(DumpInterruption::ReplacedTable(clean_line(&table)));
            }
            self.session.ask::<bool>("COMMIT; SELECT to_json(true)", ANSWER_TIMEOUT, check)?;
            dump.is_verified = true;
        }
        if has_ended {
            dump.run.finish()?;
            dump.stream.writer.shutdown(Shutdown::Write).context("cannot end the dump")?;
            return Ok(true);
        }
        check()?;
        // The question also shows a server that hangs, for which `pg_dump` would wait forever.
        if dump.asked_for_waiters.elapsed() >= WAITER_INTERVAL {
            let has_waiter = self.has_waiter(check)?;
            ensure!(!has_waiter || self.on_waiter == OnWaiter::Continue, DumpInterruption::Waiter);
            dump.asked_for_waiters = Instant::now();
        }
        Ok(false)
    }

    fn has_waiter(&mut self, check: Check<'_>) -> anyhow::Result<bool> {
        // A transaction keeps the list of sessions that it has read first.
        let sql = format!(
            "DO 'BEGIN PERFORM pg_stat_clear_snapshot(); END'; \
             SELECT to_json(EXISTS (SELECT FROM pg_locks WHERE CASE WHEN granted THEN false ELSE pg_blocking_pids(pid) \
             && ARRAY(SELECT pid FROM pg_stat_activity WHERE application_name = '{}') END))",
            self.application
        );
        self.session.ask(&sql, ANSWER_TIMEOUT, check)
    }
}
