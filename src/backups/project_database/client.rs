//! Finds and runs `psql`, `pg_dump` and `pg_restore` as a project's login.
//!
//! They read what a project or a repository has written, so they never run as root. Their user id belongs to no account,
//! because any process with the same id could read the password in their environment. They die with the node.

use std::collections::BTreeMap;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use quorate_host::subprocess::{BlockingRun, find_program};
use quorate_model::ids::NodeId;
use quorate_model::project_database::access::DatabaseAccess;
use quorate_model::text::clean_line;
use rustix::process::{Pid, Signal, geteuid, kill_process, set_parent_process_death_signal, setsid};
use serde::de::DeserializeOwned;

/// Debian and systemd both leave this id unused.
const CLIENT_ID: u32 = 65_529;
const PROGRAMS: [&str; 3] = ["psql", "pg_dump", "pg_restore"];
/// From this version on, `pg_restore` sets `transaction_timeout`, which older servers refuse.
const FIRST_WITH_TRANSACTION_TIMEOUT: u32 = 17;
/// Limits that a project has set for its own queries do not apply. The server ends the session of a host that has died,
/// and so releases its locks.
const SETTINGS: &str = "-c statement_timeout=0 -c lock_timeout=0 -c idle_in_transaction_session_timeout=0 \
                        -c tcp_keepalives_idle=20 -c tcp_keepalives_interval=10 -c tcp_keepalives_count=4 \
                        -c tcp_user_timeout=300000";
/// The time that a program gets to cancel its query before it is killed.
const CANCEL_TIME: Duration = Duration::from_millis(500);
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_MESSAGE_BYTES: usize = 16 << 10;
const MAX_REASON_CHARS: usize = 300;

/// One installed version of the programs.
pub(super) struct PostgresClient {
    folder: PathBuf,
    pub(super) major: u32,
}

/// A database, and how to log in to it.
#[derive(Clone, Copy)]
pub(super) struct ClientLogin<'a> {
    pub(super) access: &'a DatabaseAccess,
    pub(super) database: &'a str,
}

fn has_programs(folder: &Path) -> bool {
    PROGRAMS.iter().all(|program| folder.join(program).is_file())
}

/// The versions in the folders of Debian's and of Red Hat's packages.
fn list_packaged() -> BTreeMap<u32, PathBuf> {
    let mut found = BTreeMap::new();
    for (parent, prefix) in [("/usr/lib/postgresql", ""), ("/usr", "pgsql-")] {
        for entry in std::fs::read_dir(parent).into_iter().flatten().flatten() {
            let major =
                entry.file_name().to_str().and_then(|name| name.strip_prefix(prefix)?.parse::<u32>().ok());
            let folder = entry.path().join("bin");
            found.extend(major.filter(|_| has_programs(&folder)).map(|major| (major, folder)));
        }
    }
    found
}

fn find_on_path() -> Option<(u32, PathBuf)> {
    let program = find_program("pg_dump")?;
    let folder = program.parent().filter(|folder| has_programs(folder))?.to_owned();
    let mut command = Command::new(&program);
    command.arg("--version").env_clear().stdin(Stdio::null());
    let mut run = ClientRun::start("pg_dump", command, None).ok()?;
    while run.run.wait_briefly(VERSION_TIMEOUT, None) {}
    run.finish().ok()?;
    let text = String::from_utf8_lossy(run.output()).into_owned();
    let major =
        text.split(|it: char| !it.is_ascii_digit()).find(|digits| !digits.is_empty())?.parse().ok()?;
    Some((major, folder))
}

/// True if programs of this version can both dump such a server and load the dump back.
fn suits_server(client: u32, server: u32) -> bool {
    client >= server && (client < FIRST_WITH_TRANSACTION_TIMEOUT || server >= FIRST_WITH_TRANSACTION_TIMEOUT)
}

/// Quotes a value of a connection string.
fn quote_value(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

impl PostgresClient {
    /// Finds the oldest version that suits the server, and that is at least `least`.
    pub(super) fn find(node: &NodeId, server: u32, least: u32) -> anyhow::Result<Self> {
        let fits = |(major, _): &(u32, PathBuf)| *major >= least && suits_server(*major, server);
        let found = list_packaged().into_iter().find(fits).or_else(|| find_on_path().filter(fits));
        let wanted = server.max(least);
        let (major, folder) = found.with_context(|| {
            format!(
                "{node} lacks the client programs of PostgreSQL {wanted}; install them there, on Debian or Ubuntu with \
                 `apt install postgresql-client-{wanted}`"
            )
        })?;
        Ok(Self { folder, major })
    }

    /// A command that connects to no server.
    pub(super) fn build_command(&self, program: &str) -> Command {
        let mut command = Command::new(self.folder.join(program));
        command.env_clear().env("LC_ALL", "C").env("HOME", "/nonexistent").stdin(Stdio::null());
        command
    }

    /// The server lists the session under `application`.
    pub(super) fn build_login_command(
        &self,
        program: &str,
        login: ClientLogin<'_>,
        application: &str,
    ) -> Command {
        let ClientLogin { access, database } = login;
        let mut command = self.build_command(program);
        // A bare name with `=` in it would be read as a connection string.
        command.arg("--no-password").arg(format!("--dbname=dbname={}", quote_value(database)));
        command.env("PGHOST", &access.host).env("PGPORT", access.port.to_string());
        command.env("PGUSER", &access.user).env("PGPASSWORD", access.password.expose());
        command.env("PGAPPNAME", application).env("PGOPTIONS", SETTINGS);
        command.env("PGCONNECT_TIMEOUT", "10").env("PGGSSENCMODE", "disable");
        command
    }
}

/// A running program, which is ended if it is dropped. It also dies with the thread that has started it.
pub(super) struct ClientRun {
    program: &'static str,
    run: BlockingRun,
    is_reaped: bool,
}

impl ClientRun {
    /// Without a `stdout`, the caller has to keep [`Self::output`] bounded.
    pub(super) fn start(
        program: &'static str,
        command: Command,
        stdout: Option<OwnedFd>,
    ) -> anyhow::Result<Self> {
        let spawn = |mut command: Command| {
            if let Some(stdout) = stdout {
                command.stdout(stdout);
            }
            if geteuid().is_root() {
                command.uid(CLIENT_ID).gid(CLIENT_ID);
            }
            #[expect(unsafe_code, reason = "the settings are made between fork and exec")]
            // SAFETY: the closure makes two system calls, which take no lock and allocate no memory.
            unsafe {
                command.current_dir("/").pre_exec(|| {
                    setsid()?;
                    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
                });
            }
            Ok(command.spawn()?)
        };
        let run =
            BlockingRun::start(command, spawn).with_context(|| format!("{program} cannot be started"))?;
        Ok(Self { program, run, is_reaped: false })
    }

    pub(super) fn pid(&self) -> Pid {
        Pid::from_child(&self.run.child)
    }

    pub(super) fn output(&mut self) -> &mut Vec<u8> {
        &mut self.run.output[0]
    }

    /// Waits until the program writes or exits, but no longer than `step`. Returns false once it has exited.
    pub(super) fn is_running_after(&mut self, step: Duration) -> bool {
        let is_running = !self.is_reaped && self.run.wait_up_to(step, Duration::MAX, None);
        let messages = &mut self.run.output[1];
        messages.drain(..messages.len().saturating_sub(MAX_MESSAGE_BYTES));
        is_running
    }

    /// Fails with the program's reason unless it has succeeded.
    pub(super) fn finish(&mut self) -> anyhow::Result<()> {
        let Self { program, run, is_reaped } = self;
        ensure!(!std::mem::replace(is_reaped, true), "{program} has ended already");
        let status = run.finish().with_context(|| format!("{program} cannot be waited for"))?;
        if status.success() {
            return Ok(());
        }
        match find_reason(&String::from_utf8_lossy(&run.output[1])) {
            Some(reason) => bail!("{program}: {reason}"),
            None => bail!("{program} ended with {status}"),
        }
    }
}

impl Drop for ClientRun {
    /// A server that is busy with a query does not notice that its client was killed, and would keep its locks.
    fn drop(&mut self) {
        if self.is_reaped {
            return;
        }
        drop(self.run.child.stdin.take());
        let _it_may_have_exited = kill_process(Pid::from_child(&self.run.child), Signal::INT);
        self.run.restart_clock();
        while self.run.wait_briefly(CANCEL_TIME, None) {}
        let _nobody_wants_its_result = self.run.finish();
    }
}

/// The first error. What follows it may quote a project's rows or statements.
fn find_reason(messages: &str) -> Option<String> {
    let lines = || messages.lines().map(str::trim).filter(|line| !line.is_empty());
    let find = |sign: &str| lines().find_map(|line| Some(line.split_once(sign)?.1));
    let reason = ["FATAL: ", "ERROR: ", "error: "].into_iter().find_map(find).or_else(|| lines().next())?;
    Some(clean_line(reason.trim()).chars().take(MAX_REASON_CHARS).collect())
}

/// A `psql` that stays connected between questions, and ends at its first error.
pub(super) struct SqlSession(ClientRun);

impl SqlSession {
    pub(super) fn open(
        client: &PostgresClient,
        login: ClientLogin<'_>,
        application: &str,
    ) -> anyhow::Result<Self> {
        let mut command = client.build_login_command("psql", login, application);
        command.args(["--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1"]);
        command.env("PGCLIENTENCODING", "UTF8").stdin(Stdio::piped());
        Ok(Self(ClientRun::start("psql", command, None)?))
    }

    /// Runs statements that together return one JSON value. `check` is called during the wait, and may end it. The session
    /// is of no use after an error.
    pub(super) fn ask<T: DeserializeOwned>(
        &mut self,
        sql: &str,
        limit: Duration,
        check: &dyn Fn() -> anyhow::Result<()>,
    ) -> anyhow::Result<T> {
        let Self(psql) = self;
        let input = psql.run.child.stdin.as_mut().context("psql has ended")?;
        let _an_exit_is_reported_below = input.write_all(format!("{sql};\n").as_bytes());
        let began = Instant::now();
        while !psql.output().ends_with(b"\n") {
            if !psql.is_running_after(Duration::from_millis(20)) {
                psql.finish()?;
                bail!("psql has ended");
            }
            check()?;
            ensure!(began.elapsed() < limit, "the server has not answered for {} s", limit.as_secs());
            ensure!(psql.output().len() < MAX_MESSAGE_BYTES, "the server's answer is too long");
        }
        serde_json::from_slice(&std::mem::take(psql.output())).context("the server's answer cannot be read")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_client_is_used_only_if_the_server_would_take_its_dump_back() {
        let pairs = [(14, 15), (15, 15), (16, 15), (17, 16), (17, 17), (18, 17)];
        let suits = pairs.map(|(client, server)| suits_server(client, server));
        assert_eq!(suits, [false, true, true, false, true, true]);
    }

    #[test]
    fn a_missing_version_is_named_with_its_package() {
        let error = PostgresClient::find(&"n1".parse().unwrap(), 99, 0).err().unwrap().to_string();
        assert!(error.contains("apt install postgresql-client-99"), "{error}");
    }

    #[test]
    fn a_reason_has_the_error_of_the_server_and_none_of_the_rows() {
        let messages = "pg_restore: error: COPY failed for table \"users\": ERROR:  invalid byte sequence\n\
                        CONTEXT:  COPY users, line 1: \"ann@example.com\"\n";
        assert_eq!(find_reason(messages).unwrap(), "invalid byte sequence");
        assert_eq!(find_reason("pg_dump: error: out of memory\n").unwrap(), "out of memory");
    }
}
