//! Streams the dump of a backup from restic, or that for a clone from a file, into an empty database, as the project's login.
//!
//! Whatever the dump creates belongs to the project, whoever owned it before. What only a superuser could create is left
//! out, as are grants, which may name roles that the server does not have.

use std::cell::RefCell;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_model::project_database::access::DatabaseAccess;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::{FdFlags, fcntl_setfd};

use super::client::{ClientLogin, ClientRun, PostgresClient, SqlSession};
use super::stored_dumps::{DUMP_FILE, DatabaseDump};
use crate::BackupNode;
use crate::background::lower_priority;
use crate::restic::{Restic, transfer_time};
use crate::restic_run::{ResticCaller, run_into};

const APPLICATION: &str = "quorate restore";
const STEP: Duration = Duration::from_millis(50);
/// The list of a dump has about 100 bytes for each table, index and constraint.
const MAX_LIST_BYTES: usize = 64 << 20;
const PIPE_BYTES: usize = 1 << 20;
/// The kinds of entries that need a superuser, as `pg_restore --list` begins them.
const SUPERUSER_ENTRIES: [&str; 4] =
    ["COMMENT - EXTENSION ", "COMMENT - SCHEMA public ", "EVENT TRIGGER - ", "COMMENT - EVENT TRIGGER "];
const OMISSIONS: [&str; 6] = [
    "--no-owner",
    "--no-acl",
    "--no-tablespaces",
    "--no-security-labels",
    "--no-publications",
    "--no-subscriptions",
];

/// `pg_restore` works with an empty search path. A check, an index or a materialized view would fail if its function names
/// anything without a schema, so the project's functions get the database's path for the time of the load. A schema that
/// does not exist marks them.
const LEND_SEARCH_PATH: &str = "DO $$ DECLARE routine regprocedure; BEGIN \
    PERFORM set_config('search_path', concat_ws(', ', nullif(current_setting('search_path'), ''), 'quorate_load'), true); \
    FOR routine IN SELECT p.oid FROM pg_proc p WHERE p.oid >= 16384 AND prokind = 'f' AND pg_has_role(proowner, 'USAGE') \
        AND NOT EXISTS (SELECT FROM unnest(proconfig) setting WHERE setting LIKE 'search_path=%') \
        AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid) = (p.tableoid, p.oid) AND deptype IN ('e', 'i')) \
    LOOP EXECUTE format('ALTER FUNCTION %s SET search_path FROM CURRENT', routine); END LOOP; END $$";
const RETURN_SEARCH_PATH: &str = "DO $$ DECLARE routine regprocedure; BEGIN \
    FOR routine IN SELECT oid FROM pg_proc, unnest(proconfig) setting WHERE setting LIKE 'search_path=%quorate_load' \
    LOOP EXECUTE format('ALTER FUNCTION %s RESET search_path', routine); END LOOP; END $$";

/// Where a dump is read from.
#[derive(Clone, Copy)]
pub(crate) enum DumpSource<'a> {
    Repository(&'a Restic<'a>),
    File(&'a Path),
}

/// The database that gets a dump.
pub(crate) struct LoadTarget<'a> {
    pub(crate) access: &'a DatabaseAccess,
    pub(crate) database: &'a str,
    /// The major version of its server.
    pub(crate) major: u32,
}

fn find_client(node: &dyn BackupNode, dump: &DatabaseDump, major: u32) -> anyhow::Result<PostgresClient> {
    let dumped = dump.database.major;
    ensure!(dumped <= major, "the backup is of PostgreSQL {dumped}, and the server has only version {major}");
    PostgresClient::find(node.name(), major, dump.written_by)
}

fn require_snapshot(dump: &DatabaseDump) -> anyhow::Result<&str> {
    dump.snapshot.as_deref().context("the repository has lost the dump of the database")
}

/// Fails if this node cannot load the dump into a server of this major version.
pub(crate) fn check_loadable(
    node: &dyn BackupNode,
    source: DumpSource<'_>,
    dump: &DatabaseDump,
    major: u32,
) -> anyhow::Result<()> {
    if let DumpSource::Repository(_) = source {
        require_snapshot(dump)?;
    }
    find_client(node, dump, major).map(drop)
}

/// Stops at the first error, or once the caller no longer wants it. The database then has a part of the dump.
pub(crate) fn load_dump(
    node: &dyn BackupNode,
    (source, caller): (DumpSource<'_>, ResticCaller<'_>),
    dump: &DatabaseDump,
    target: &LoadTarget<'_>,
) -> anyhow::Result<()> {
    let client = find_client(node, dump, target.major)?;
    let feed = |command| match source {
        DumpSource::Repository(restic) => feed_dump(&restic.for_caller(caller), dump, command),
        DumpSource::File(path) => feed_file(path, caller, command),
    };
    let mut list = client.build_command("pg_restore");
    list.arg("--list");
    let entries = feed(list).context("the dump of the database cannot be read")?;

    let login = ClientLogin { access: target.access, database: target.database };
    let selected = select_entries(&entries);
    let load_sections = |sections: &[&str]| {
        let mut load = client.build_login_command("pg_restore", login, APPLICATION);
        load.arg("--exit-on-error").args(OMISSIONS).args(sections);
        pass_list(&mut load, &selected)?;
        feed(load)
    };
    let run_sql = |sql: &str| {
        let sql = format!("SET client_min_messages = error; {sql}; SELECT pg_catalog.to_json(true)");
        SqlSession::open(&client, login, APPLICATION)?
            .ask::<bool>(&sql, Duration::MAX, &|| require_wanted(caller))
    };
    let has_functions = String::from_utf8_lossy(&entries).contains(" FUNCTION ");
    if has_functions {
        load_sections(&["--section=pre-data"])?;
        run_sql(LEND_SEARCH_PATH)?;
        load_sections(&["--section=data", "--section=post-data"])?;
    } else {
        load_sections(&[])?;
    }
    // Without statistics, the first queries after the restore could take minutes.
    run_sql(&format!("ANALYZE; {RETURN_SEARCH_PATH}"))
        .context("the loaded database cannot be analyzed")
        .map(drop)
}

fn require_wanted(caller: ResticCaller<'_>) -> anyhow::Result<()> {
    ensure!((caller.is_wanted)(), "it is no longer wanted");
    Ok(())
}

/// Keeps the ids of the lines such as `215; 1259 16390 TABLE public orders shop` that the project's login can load.
fn select_entries(list: &[u8]) -> String {
    let list = String::from_utf8_lossy(list);
    let selected = list.lines().filter_map(|line| {
        let (id, rest) = line.split_once("; ")?;
        let entry = rest.splitn(3, ' ').nth(2)?;
        let needs_superuser = SUPERUSER_ENTRIES.iter().any(|kind| entry.starts_with(kind));
        id.parse::<u32>().ok().filter(|_| !needs_superuser).map(|id| format!("{id};\n"))
    });
    selected.collect()
}

/// The list is in memory, because the program's account can open none of the node's folders.
fn pass_list(command: &mut Command, list: &str) -> anyhow::Result<()> {
    let mut file = File::from(memfd_create("entries", MemfdFlags::CLOEXEC)?);
    file.write_all(list.as_bytes())?;
    command.arg(format!("--use-list=/proc/self/fd/{}", file.as_raw_fd()));
    #[expect(unsafe_code, reason = "no other child may inherit the file")]
    // SAFETY: the closure makes one system call, which takes no lock and allocates no memory.
    unsafe {
        command.pre_exec(move || Ok(fcntl_setfd(&file, FdFlags::empty())?));
    }
    Ok(())
}

/// Runs `pg_restore` with the dump as its input, and returns its output. It reads only as much as it needs, and fails if
/// the dump ends before that.
fn feed_dump(restic: &Restic<'_>, dump: &DatabaseDump, mut command: Command) -> anyhow::Result<Vec<u8>> {
    let (reader, writer) = std::io::pipe()?;
    let _a_small_pipe_is_only_slower = rustix::pipe::fcntl_setpipe_size(&writer, PIPE_BYTES);
    command.stdin(reader);
    let run = RefCell::new(ClientRun::start("pg_restore", command, None)?);
    let is_reading = |step| {
        let mut run = run.borrow_mut();
        run.is_running_after(step) && run.output().len() <= MAX_LIST_BYTES
    };
    let is_wanted = || is_reading(Duration::ZERO) && (restic.caller.is_wanted)();
    let path = format!("/{DUMP_FILE}");
    let source = restic
        .build_command(&["dump", "--quiet", "--no-lock", require_snapshot(dump)?, &path], &restic.cache);
    let caller = ResticCaller { is_wanted: &is_wanted, ..restic.caller };
    let output = run_into(source, writer.into(), transfer_time(dump.bytes), caller);
    // If the reader has left, restic was killed or has died of a broken pipe, and the reader knows the reason.
    let has_reader_left = !is_reading(Duration::ZERO);
    match output {
        Ok(output) if output.status.code().is_some() => restic.require_intact(output)?,
        Err(error) if !has_reader_left => return Err(error),
        Ok(_) | Err(_) => {}
    }
    // The indexes are built after the last byte.
    await_output(run.into_inner(), restic.caller)
}

/// The same for a dump in a file. The program gets it as its input, because its account cannot open it.
fn feed_file(path: &Path, caller: ResticCaller<'_>, mut command: Command) -> anyhow::Result<Vec<u8>> {
    command.stdin(File::open(path).context("the dump is gone")?);
    let run = ClientRun::start("pg_restore", command, None)?;
    lower_priority(Some(run.pid()));
    await_output(run, caller)
}

fn await_output(mut run: ClientRun, caller: ResticCaller<'_>) -> anyhow::Result<Vec<u8>> {
    while run.is_running_after(STEP) && run.output().len() <= MAX_LIST_BYTES {
        require_wanted(caller)?;
    }
    ensure!(run.output().len() <= MAX_LIST_BYTES, "the dump has too many entries");
    run.finish()?;
    Ok(std::mem::take(run.output()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_needs_a_superuser_is_left_out() {
        let list = ";\n; Archive created at 2027-01-05 03:00:00 UTC\n;     dbname: 7; 1 2 x\n\
                    2; 3079 16385 EXTENSION - pg_trgm \n\
                    3400; 0 0 COMMENT - EXTENSION pg_trgm \n\
                    215; 1259 16390 TABLE public COMMENT - EXTENSION shop\n\
                    3401; 0 0 COMMENT public TABLE orders shop\n\
                    3250; 3466 16400 EVENT TRIGGER - audit postgres\n";
        assert_eq!(select_entries(list.as_bytes()), "2;\n215;\n3401;\n");
    }
}
