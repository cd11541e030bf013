//! Makes the first data of a database: new ones, a copy of an existing data directory, or a restored backup.
//!
//! Whatever their source, a server then runs on them once, without a network. It finishes any recovery, and gets the roles.
//! Only after that do they become the member's data, so an interrupted attempt leaves nothing that could win an election.

use std::fs::File;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_model::database::{FirstData, POSTGRES_FOLDER, RESTORED_FOLDER};
use rustix::process::Signal;

use super::access::{note_password_applied, set_up_role};
use super::archive::skip_used_timelines;
use super::files::{ARCHIVE_GAP, NEW_DATA, Postgres, ServerPhase, UNARCHIVED, read_pid_file};
use super::inherited::inherit_settings;
use super::programs::{Programs, find_cause, run_logged};
use super::repair::install_new_data;
use super::session::PsqlSession;
use super::settings::{Parameters, Settings, clean_altered};
use super::wal::WalFolder;
use crate::marks::Marks;
use crate::member::log;
use crate::parent::{await_exit, signal_child};

pub fn make_first_data(pg: &Postgres, settings: &Settings) -> anyhow::Result<()> {
    let new = pg.member.state.below(NEW_DATA);
    let made =
        fill_folder(pg, &settings.spec.first_data, &new).and_then(|()| finish_data(pg, settings, &new, &[]));
    if made.is_err() {
        pg.member.state.remove(NEW_DATA)?;
    }
    made?;
    install_new_data(pg)?;
    note_password_applied(pg)
}

/// Makes the member's data of a backup that the node has put into its folder. An attempt that fails or is interrupted leaves
/// the backup for the next start, so the member never reports that it is empty.
pub fn install_restored_data(pg: &Postgres) -> anyhow::Result<()> {
    let state = &pg.member.state;
    if !state.has(RESTORED_FOLDER) || pg.has_data() {
        return Ok(());
    }
    pg.note_stage("is restoring a backup")?;
    let mut settings = pg.settings()?;
    settings.spec.first_data = FirstData::Restored(Vec::new());
    let mut restored = Postgres { member: pg.member.clone(), data: state.below(RESTORED_FOLDER) };
    restored.member.term += 1;
    // The database has written on since the backup, and may have archived that. So the recovery ends with the backup's own
    // WAL, and nothing is written before a timeline has begun that no earlier primary has used.
    let history = restored.wal().read_newest_history()?;
    for timeline in history.timeline + 1..history.choose_timeline(restored.member.term) {
        restored.wal().skip_timeline(timeline)?;
    }
    skip_used_timelines(&restored)?;
    restored.data.remove("backup_manifest")?;
    restored.data.write_text("recovery.signal", "")?;
    finish_data(
        pg,
        &settings,
        &restored.data,
        &["--restore_command=false", "--recovery_target_timeline=current"],
    )?;
    state.rename(RESTORED_FOLDER, POSTGRES_FOLDER)?;
    note_password_applied(pg)
}

/// Tells a program which data directory to work on.
fn point_at(command: &mut Command, data: &Marks) {
    command.env("PGDATA", data.folder()).env("PGBACKREST_PG1_PATH", data.folder());
}

fn fill_folder(pg: &Postgres, source: &FirstData, new: &Marks) -> anyhow::Result<()> {
    new.clear()?;
    match source {
        FirstData::New(options) => {
            pg.note_stage("is creating the first data")?;
            let mut initdb = pg.programs()?.server_command(pg, "initdb");
            initdb.args(["--encoding=UTF8", "--locale=C.UTF-8", "--data-checksums"]).args(options);
            // A member has its own access rules. These count only when the data are used without Quorate.
            initdb.args(["--auth-local=peer", "--auth-host=scram-sha-256"]);
            point_at(initdb.args(["--no-instructions", "--no-sync"]), new);
            run_logged(initdb, |_| Ok(true)).context("database.initdb")
        }
        FirstData::Adopted(_, path) => {
            copy_stopped_database(pg, path, new).with_context(|| format!("database.adopt: {path}"))
        }
        FirstData::Restored(words) => {
            pg.note_stage("is restoring a backup")?;
            let mut command = Command::new(words.first().context("database.restore names no program")?);
            point_at(command.args(&words[1..]), new);
            run_logged(command, |_| Ok(false)).context("database.restore")?;
            ensure!(
                new.has("PG_VERSION"),
                "database.restore: the command has written no database into $PGDATA"
            );
            refuse_tablespaces(new)
        }
    }
}

fn refuse_tablespaces(data: &Marks) -> anyhow::Result<()> {
    ensure!(
        data.below("pg_tblspc").list()?.is_empty(),
        "the database has tablespaces, which replicas cannot have; move their tables to pg_default, and drop them"
    );
    Ok(())
}

fn copy_stopped_database(pg: &Postgres, path: &str, new: &Marks) -> anyhow::Result<()> {
    let source = Marks::for_one_run(path.into());
    ensure!(source.read_text("PG_VERSION")?.is_some(), "this is not a data directory of PostgreSQL");
    let require_stopped = || {
        let is_running =
            read_pid_file(&source)?.is_some_and(|(pid, _)| rustix::process::test_kill_process(pid).is_ok());
        ensure!(!is_running, "its server is still running; run: systemctl disable --now postgresql");
        Ok(())
    };
    require_stopped()?;
    refuse_tablespaces(&source)?;
    Programs::find(&source)?;
    pg.note_stage(&format!("is copying {path}"))?;
    // Links are followed, because pg_wal is often one to another disk.
    let mut copy = Command::new("cp");
    copy.arg("-RL").arg(source.path(".")).arg(new.folder());
    run_logged(copy, |_| Ok(false))?;
    require_stopped()
}

/// `options` override all others of the server.
fn finish_data(pg: &Postgres, settings: &Settings, new: &Marks, options: &[&str]) -> anyhow::Result<()> {
    const LOG: &str = "first-start.log";
    let run = &pg.member.run;
    let programs = Programs::find(new)?;
    inherit_settings(&settings.spec.first_data, new)?;
    ["standby.signal", "postmaster.pid", UNARCHIVED, ARCHIVE_GAP]
        .into_iter()
        .try_for_each(|name| new.remove(name))?;
    settings.write_files(pg, new)?;
    let parameters = Parameters::read(settings, new)?;
    let mut command = programs.build_server_command(pg, run.folder(), parameters.limits());
    command.args(["--listen_addresses=", "--synchronous_standby_names=", "--hot_standby=off"]);
    // What there is to archive waits for the primary.
    command.args(["--recovery_target_action=promote", "--archive_command=", "--archive_library="]);
    if new.has("recovery.signal") {
        pg.note_stage("is replaying the WAL of a backup")?;
        command
            .args(parameters.find("restore_command").map(|restore| format!("--restore_command={restore}")));
    }
    point_at(command.args(options).stderr(File::create(run.path(LOG))?), new);
    let mut server = command.spawn().context("cannot run postgres")?;
    let outcome = set_up_roles(pg, &programs, new, &mut server);
    if server.try_wait()?.is_none() {
        signal_child(&server, Signal::INT);
    }
    let has_stopped_cleanly = server.wait()?.success();
    let messages = run.read_text(LOG)?.unwrap_or_default();
    if !matches!(settings.spec.first_data, FirstData::New(_)) || !has_stopped_cleanly {
        log(format_args!("{}", messages.trim_end()));
    }
    ensure!(has_stopped_cleanly, "PostgreSQL does not start on the first data: {}", find_cause(&messages));
    outcome?;
    clean_altered(new)?;
    WalFolder::of(new).forget_terms()?;
    let mut sync = programs.command(pg, "initdb");
    point_at(sync.arg("--sync-only"), new);
    run_logged(sync, |_| Ok(true))
}

fn set_up_roles(pg: &Postgres, programs: &Programs, new: &Marks, server: &mut Child) -> anyhow::Result<()> {
    while read_pid_file(new)?.is_none_or(|(_, phase)| phase != ServerPhase::Ready) {
        if await_exit(server, Duration::from_millis(20))?.is_some() {
            bail!("the server has stopped before its recovery was complete");
        }
    }
    let password = pg.member.read_password()?;
    let mut session = PsqlSession::open_local(pg, programs, pg.member.run.folder())?;
    session.set_password("", &password)?;
    set_up_role(&mut session, &password)
}
