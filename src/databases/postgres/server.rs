//! The parent of the server: it gets or repairs the data, for as long as that takes, and then runs PostgreSQL on them.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, ExitCode, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use quorate_model::database::FirstData;
use rustix::process::Signal;

use super::access::write_password_file;
use super::archive::archive_missed_files;
use super::damage::find_start_damage;
use super::files::{
    CHECKING_ARCHIVE, DataRequest, KEEPS_LIMITS, LAST_ALTERED, LOCKED_OUT, PROMOTED, PROMOTING, Postgres,
    REPAIR, REQUEST, RESTART_AS_PRIMARY, START_DAMAGE, ServerPhase, ServerRole, UNSTARTABLE, Work,
};
use super::first_data::{install_restored_data, make_first_data};
use super::limits::Limits;
use super::repair::{Repair, clone_primary, remove_unfinished_data, repair_at_start};
use super::server_log::ServerLog;
use super::settings::{ALTERED, Settings, clean_altered};
use super::tables::start_checks;
use crate::member::{log, read_uptime};
use crate::parent::{Parent, await_exit, check_disk, pass_on_exit, signal_child};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// After this long, a server that is not ready has its WAL checked.
const START_PATIENCE: Duration = Duration::from_secs(3);
const ARCHIVE_RETRY_DELAY: Duration = Duration::from_secs(10);
const ADOPTION_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long a shutdown waits for the archive once all else is done. The next primary archives what is left.
const ARCHIVE_PATIENCE: Duration = Duration::from_secs(2);
/// How long a server may take to notice the stop signal.
const SIGNAL_PATIENCE: Duration = Duration::from_secs(10);

pub fn prepare(pg: &Postgres) -> anyhow::Result<()> {
    pg.choose_programs()?;
    write_password_file(pg)?;
    pg.choose_settings()?;
    pg.member.run.write_text(LOCKED_OUT, "quorate\n")?;
    pg.write_role(&ServerRole::Idle)?;
    pg.note_stage("is starting")
}

pub fn run(pg: &Postgres, parent: &Parent) -> anyhow::Result<ExitCode> {
    remove_unfinished_data(pg)?;
    install_restored_data(pg)?;
    repair_at_start(pg)?;
    await_data(pg, parent)?;
    start_checks(pg)?;
    let own = pg.clone();
    std::thread::Builder::new().name("archive".to_owned()).spawn(move || {
        while !own.member.run.has(PROMOTED) {
            std::thread::sleep(Duration::from_millis(500));
        }
        let _ = own.member.run.write(CHECKING_ARCHIVE, &read_uptime());
        while let Err(error) =
            archive_missed_files(&own).and_then(|()| own.member.run.remove(CHECKING_ARCHIVE))
        {
            log(format_args!("the archive may lack WAL of the former primary: {error:#}"));
            std::thread::sleep(ARCHIVE_RETRY_DELAY);
        }
    })?;
    while !parent.is_stopping() {
        let mut server = Server::start(pg).or_else(|error| fail_if_damaged(pg).and(Err(error)))?;
        let status = server.await_end(pg, parent)?;
        if !parent.is_stopping() && !server.prepare_restart(pg)? {
            if !server.was_ready {
                fail_if_damaged(pg)?;
            }
            return Ok(pass_on_exit(status));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// After a start has failed: if the data are the cause, has them replaced at the next start that finds a primary.
fn fail_if_damaged(pg: &Postgres) -> anyhow::Result<()> {
    let Ok(Some(damage)) = find_start_damage(pg) else { return Ok(()) };
    pg.member.state.write_text(REPAIR, Repair::Clone.name())?;
    bail!("{damage}; this member will be cloned once there is a primary")
}

/// Waits until the member has data, or is told to stop.
fn await_data(pg: &Postgres, parent: &Parent) -> anyhow::Result<()> {
    let run = &pg.member.run;
    while !pg.has_data() && !parent.is_stopping() {
        let (settings, digest) = Settings::read_wanted(&pg.member)?;
        let is_resting = pg.read_failure()?.is_some_and(|it| read_uptime() < it.at + ADOPTION_RETRY_DELAY);
        let (under, outcome) = match run.read::<DataRequest>(REQUEST)? {
            Some(DataRequest::Clone(primary)) => (primary.term, clone_primary(pg, &primary)),
            Some(DataRequest::Create) => (digest, create_data(pg)),
            None if is_adopting(pg, &settings) && !is_resting => (digest, create_data(pg)),
            None => {
                pg.note_work(&Work::Waiting)?;
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
        };
        outcome.or_else(|error| pg.note_failure(under, &error))?;
        run.remove(REQUEST)?;
    }
    Ok(())
}

fn create_data(pg: &Postgres) -> anyhow::Result<()> {
    make_first_data(pg, &pg.choose_settings()?)
}

/// True if this member has to bring the first data to the first election. After a promotion that folder is outdated, and
/// a member that reported its position would count although it may have lost commits.
pub fn is_adopting(pg: &Postgres, settings: &Settings) -> bool {
    pg.member.term == 0
        && matches!(&settings.spec.first_data, FirstData::Adopted(node, _) if node.as_str() == pg.member.node)
}

struct Server {
    child: Child,
    _log: ServerLog,
    limits: Limits,
    altered: String,
    was_ready: bool,
    /// True if it was started to become the primary.
    is_promoting: bool,
}

impl Server {
    fn start(pg: &Postgres) -> anyhow::Result<Self> {
        let (member, data) = (&pg.member, &pg.data);
        let programs = pg.choose_programs()?;
        // The lock files of a killed server may name a process id that is in use again.
        ["postmaster.pid", "promote", "recovery.signal"]
            .into_iter()
            .try_for_each(|name| data.remove(name))?;
        member.home.remove(&format!(".s.PGSQL.{}.lock", member.port))?;
        fs::set_permissions(data.path("pg_tblspc"), Permissions::from_mode(0o700))?;
        pg.complete_first_segments()?;
        clean_altered(data)?;
        pg.settings()?.write_files(pg, data)?;
        let wanted = pg.parameters()?.limits();
        let control = pg.read_control()?;
        if !control.is_untrustworthy() {
            pg.wal().pad_short_segments(control.number("Bytes per WAL segment")?)?;
        }
        let highest = wanted.at_least(Limits::of_control(&control)?);
        let is_promoting = member.run.has(RESTART_AS_PRIMARY);
        let (limits, mode): (_, &[&str]) = if is_promoting {
            member.run.remove(RESTART_AS_PRIMARY)?;
            // An archive recovery without an archive replays the local WAL, and then begins a new timeline.
            data.write_text("recovery.signal", "")?;
            data.remove("standby.signal")?;
            let limits = if member.run.has(KEEPS_LIMITS) { highest } else { wanted };
            (limits, &["--hot_standby=off", "--restore_command=false"])
        } else {
            pg.wal().remove_last_placeholders()?;
            pg.wal().stamp_timeline(None)?;
            data.write_text("standby.signal", "")?;
            (highest, &["--hot_standby=on"])
        };
        let altered = data.read_text(ALTERED)?.unwrap_or_default();
        let mut command = programs.build_server_command(pg, member.home.folder(), limits);
        if is_promoting {
            // Otherwise the server would aim for a timeline that was only skipped.
            command.arg(format!("--recovery_target_timeline={}", pg.wal().read_newest_history()?.timeline));
        }
        let (server_log, pipe) = ServerLog::start()?;
        command.stderr(pipe);
        let child = command.args(mode).env("PGDATA", data.folder()).spawn().context("cannot run postgres")?;
        pg.note_work(&Work::Serving)?;
        Ok(Self { child, _log: server_log, limits, altered, was_ready: false, is_promoting })
    }

    fn await_end(&mut self, pg: &Postgres, parent: &Parent) -> anyhow::Result<ExitStatus> {
        let mut check_at = Some(Instant::now() + START_PATIENCE);
        while !parent.is_stopping() {
            let interval = if self.was_ready { Duration::from_secs(1) } else { POLL_INTERVAL };
            if let Some(status) = await_exit(&mut self.child, interval)? {
                return Ok(status);
            }
            if !self.was_ready && pg.read_server_phase().is_ok_and(|phase| phase == ServerPhase::Ready) {
                self.was_ready = true;
                // A full disk is no reason to end a server that has started.
                let _ = pg.member.state.write_text(LAST_ALTERED, &self.altered);
                if pg.member.state.read_text(UNSTARTABLE).is_ok_and(|it| it.as_ref() == Some(&self.altered)) {
                    let _ = pg.member.state.remove(UNSTARTABLE);
                }
            }
            if !self.was_ready
                && check_at.take_if(|at| *at <= Instant::now()).is_some()
                && let Ok(Some(damage)) = find_start_damage(pg)
            {
                pg.member.run.write_text(START_DAMAGE, damage)?;
            }
        }
        self.shut_down(pg)
    }

    /// Every commit is safe without a clean shutdown, and the next primary waits for this one's end. So the shutdown is
    /// cut short if it can make no progress, or if only the archive is left to wait for.
    fn shut_down(&mut self, pg: &Postgres) -> anyhow::Result<ExitStatus> {
        signal_child(&self.child, Signal::INT);
        let began = Instant::now();
        let mut only_archiving_since: Option<Instant> = None;
        loop {
            if let Some(status) = await_exit(&mut self.child, Duration::from_millis(500))? {
                return Ok(status);
            }
            let is_deaf = began.elapsed() > SIGNAL_PATIENCE && pg.read_server_phase()? == ServerPhase::Ready;
            if is_deaf || check_disk(&pg.member).is_err() {
                signal_child(&self.child, Signal::KILL);
            } else if only_archiving_since.is_some_and(|since| since.elapsed() >= ARCHIVE_PATIENCE) {
                log(format_args!("ending the shutdown without waiting for archive_command"));
                signal_child(&self.child, Signal::QUIT);
                return Ok(self.child.wait()?);
            } else if only_archiving_since.is_none()
                && pg.read_control().is_ok_and(|control| control.is_shut_down())
                && !has_wal_senders(self.child.id())
            {
                only_archiving_since = Some(Instant::now());
            }
        }
    }

    /// Returns true if the server that has ended is to start again within this run.
    fn prepare_restart(&self, pg: &Postgres) -> anyhow::Result<bool> {
        if pg.member.run.has(RESTART_AS_PRIMARY) {
            return Ok(true);
        }
        // Prepared transactions may need more than the lower limits allow, and only a primary can finish them.
        if self.is_promoting && !self.was_ready && !pg.member.run.has(KEEPS_LIMITS) {
            log(format_args!("starting again with the earlier limits"));
            pg.member.run.write_text(KEEPS_LIMITS, "")?;
            return pg.member.run.write_text(RESTART_AS_PRIMARY, "").map(|_| true);
        }
        if pg.member.run.has(PROMOTING) {
            return Ok(false);
        }
        if !self.limits.covers(Limits::of_control(&pg.read_control()?)?) {
            log(format_args!("starting again with the higher limits of the primary"));
            return Ok(true);
        }
        // ALTER SYSTEM reaches every member, and could not be undone once none of them starts.
        let last = pg.member.state.read_text(LAST_ALTERED)?.unwrap_or_default();
        if self.was_ready {
            return Ok(false);
        }
        if last == self.altered {
            return pg.choose_newer_settings();
        }
        log(format_args!("starting again without what ALTER SYSTEM has changed since the last start"));
        pg.member.state.write_text(UNSTARTABLE, &self.altered)?;
        pg.data.write_text(ALTERED, &last)
    }
}

/// True while a child of the server still sends WAL to a replica.
fn has_wal_senders(server: u32) -> bool {
    let is_sender = |entry: fs::DirEntry| {
        let read = |name| fs::read_to_string(entry.path().join(name)).unwrap_or_default();
        let stat = read("stat");
        let parent = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(1)?.parse().ok());
        parent == Some(server) && read("cmdline").contains("walsender")
    };
    fs::read_dir("/proc").map_or(true, |entries| entries.flatten().any(is_sender))
}
