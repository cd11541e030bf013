//! A session with a server, through `psql`. That program belongs to the server's own package, so it knows all of the
//! server's ways to authenticate and to encrypt.
//!
//! A hook's session is a replication connection. Those have a limit of their own, and work when clients have taken all others.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use serde::de::DeserializeOwned;

use super::files::{Postgres, ServerPhase, describe_connection};
use super::programs::{Programs, find_cause};
use super::wal::parse_lsn;
use crate::interruption::{Interruption, LOCAL_PATIENCE, in_progress, unfit};
use crate::member::Primary;

pub const REMOTE_PATIENCE: Duration = Duration::from_secs(5);
/// An election waits for a hook that dials a dead primary. A login gets longer, because TLS and SCRAM take many round
/// trips and, on a busy host, seconds of waiting for a processor.
const DIAL_PATIENCE: Duration = Duration::from_secs(2);
/// psql prints these words after each statement: the first with the outcome, and then the second.
const OUTCOME: &str = "quorate-outcome";
const END: &str = "quorate-end";
const UNLOGGED_SESSION: &str = "set log_statement = none; set log_min_error_statement = panic; \
    set log_min_duration_statement = -1; set log_min_duration_sample = -1; set log_transaction_sample_rate = 0";

pub struct PsqlSession {
    psql: Child,
    answers: BufReader<UnixStream>,
    is_local: bool,
    /// The expressions of the prepared statements, which are named by their index.
    prepared: Vec<String>,
    /// True if an answer has not been read to its end. It would pass for that of the next statement.
    awaits_answer: bool,
    /// False once this session has found no parameter that waits for a restart.
    pub may_need_restart: bool,
}

/// The server's answer to a statement that has failed.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct SqlError {
    /// The SQLSTATE.
    pub code: String,
    pub message: String,
}

/// The answer to `IDENTIFY_SYSTEM`.
#[derive(Debug, Clone, Copy)]
pub struct SystemIdentity {
    /// The number that `initdb` gave the database.
    pub system: u64,
    /// For a standby, the timeline that replay has reached.
    pub timeline: u32,
    /// How far the WAL is on disk.
    pub lsn: u64,
}

impl Postgres {
    /// Connects to the member's own server as the superuser, and ends the hook while that server is starting.
    pub fn connect(&self) -> anyhow::Result<PsqlSession> {
        if self.read_server_phase()? != ServerPhase::Ready {
            return in_progress("is starting");
        }
        PsqlSession::open_local(self, &self.programs()?, self.member.home.folder())
    }

    /// Logs in as an application does, to the database of this session.
    pub fn log_in_as_client(&self, session: &mut PsqlSession) -> anyhow::Result<()> {
        let mut psql = self.programs()?.command(self, "psql");
        psql.args(["-Xwc", "", "-U", &self.member.account, "-p", &self.member.port.to_string(), "-h"]);
        psql.arg(self.member.home.folder())
            .env("PGDATABASE", session.select::<String>("current_database()")?);
        let output = psql.env("PGCONNECT_TIMEOUT", "2").output().context("cannot run psql")?;
        if output.status.success() { Ok(()) } else { Err(read_failure(&output.stderr)) }
    }

    pub fn connect_to_database(&self, database: &str) -> anyhow::Result<PsqlSession> {
        let connection = describe_local_connection(self, self.member.home.folder());
        PsqlSession::open_database(self, &self.programs()?, &connection, database, true)
    }

    /// Connects for a check that must not cost the member its role. As with a remote server, silence is an ordinary error.
    pub fn visit_database(&self, name: &str) -> anyhow::Result<PsqlSession> {
        let connection = describe_local_connection(self, self.member.home.folder());
        let mut session = PsqlSession::open_database(self, &self.programs()?, &connection, name, false)?;
        // The owner of a database may have given it a default role.
        session.execute("set role none")?;
        Ok(session)
    }

    /// Connects for work that may wait for a replica, and so must not take a connection that a replica needs.
    pub fn connect_as_client(&self, name: &str) -> anyhow::Result<PsqlSession> {
        let connection = describe_local_connection(self, self.member.home.folder()) + " replication=false";
        let mut session = PsqlSession::open_database(self, &self.programs()?, &connection, name, false)?;
        session.be_patient()?;
        session.execute("set role none")?;
        Ok(session)
    }

    pub fn connect_to(&self, primary: &Primary) -> anyhow::Result<PsqlSession> {
        dial_primary(primary)?;
        PsqlSession::open(self, &self.programs()?, &describe_connection(primary), false)
    }
}

pub fn dial_primary(primary: &Primary) -> std::io::Result<()> {
    let addresses = (primary.host.as_str(), primary.port).to_socket_addrs()?;
    let mut dialled = Err(ErrorKind::AddrNotAvailable.into());
    for address in addresses {
        dialled = dialled.or_else(|_| TcpStream::connect_timeout(&address, DIAL_PATIENCE).map(drop));
    }
    dialled
}

fn escape_value(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\'', "\\'")
}

fn describe_local_connection(pg: &Postgres, sockets: &Path) -> String {
    let sockets = escape_value(&sockets.to_string_lossy());
    format!("host='{sockets}' port={} user='{}'", pg.member.port, escape_value(&pg.member.account))
}

impl PsqlSession {
    pub fn open_local(pg: &Postgres, programs: &Programs, sockets: &Path) -> anyhow::Result<Self> {
        Self::open(pg, programs, &describe_local_connection(pg, sockets), true)
    }

    fn open_database(
        pg: &Postgres,
        programs: &Programs,
        connection: &str,
        database: &str,
        is_local: bool,
    ) -> anyhow::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_read_timeout(Some(if is_local { LOCAL_PATIENCE } else { REMOTE_PATIENCE }))?;
        let mut command = programs.command(pg, "psql");
        command.args(["-XAtqw", "-v", "VERBOSITY=terse", "-d"]);
        // The last value of a keyword counts.
        command.arg(format!(
            "replication=database {connection} dbname='{}' application_name=quorate",
            escape_value(database)
        ));
        command.stdin(OwnedFd::from(theirs.try_clone()?)).stdout(OwnedFd::from(theirs));
        let psql = command.stderr(Stdio::piped()).spawn().context("cannot run psql")?;
        drop(command);
        let mut session = Self {
            psql,
            answers: BufReader::new(ours),
            is_local,
            prepared: Vec::new(),
            awaits_answer: false,
            may_need_restart: true,
        };
        session.exchange("").map(|_| session)
    }

    fn open(pg: &Postgres, programs: &Programs, connection: &str, is_local: bool) -> anyhow::Result<Self> {
        let open = |database| Self::open_database(pg, programs, connection, database, is_local);
        // An administrator may have dropped or closed the usual database.
        open("postgres").or_else(|error| match error.is::<Interruption>() {
            true => Err(error),
            false => open("template1").map_err(|_| error),
        })
    }

    /// Removes the limit on the time of a statement. A connection to a host that has died still ends.
    pub fn be_patient(&self) -> anyhow::Result<()> {
        Ok(self.answers.get_ref().set_read_timeout(None)?)
    }

    /// Does some work with another limit on the time of a statement. Silence is then an ordinary error.
    pub fn with_patience<T>(
        &mut self,
        patience: Duration,
        work: impl FnOnce(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let usual = self.answers.get_ref().read_timeout()?;
        self.answers.get_ref().set_read_timeout(Some(patience))?;
        let is_local = std::mem::replace(&mut self.is_local, false);
        let outcome = work(self);
        self.is_local = is_local;
        self.answers.get_ref().set_read_timeout(usual)?;
        outcome
    }

    /// Runs one statement, and returns its rows with `|` between the columns.
    pub fn query(&mut self, statement: &str) -> anyhow::Result<String> {
        self.exchange(&format!("{statement};"))
    }

    pub fn execute(&mut self, statement: &str) -> anyhow::Result<()> {
        self.query(statement).map(drop)
    }

    pub fn select<T: DeserializeOwned>(&mut self, expression: &str) -> anyhow::Result<T> {
        let json = self.query(&format!("select coalesce(to_jsonb({expression}), 'null')"))?;
        serde_json::from_str(&json).context("the server's answer has an unknown form")
    }

    /// Like `select`, for an expression that is asked for again and again. Planning it costs more than running it.
    pub fn select_prepared<T: DeserializeOwned>(&mut self, expression: &str) -> anyhow::Result<T> {
        let index = self.prepared.iter().position(|known| known == expression).unwrap_or(self.prepared.len());
        if index == self.prepared.len() {
            self.execute(&format!(
                "prepare check{index} as select coalesce(to_jsonb({expression}), 'null')"
            ))?;
            self.prepared.push(expression.to_owned());
        }
        let json = self.query(&format!("execute check{index}"))?;
        serde_json::from_str(&json).context("the server's answer has an unknown form")
    }

    pub fn identify(&mut self) -> anyhow::Result<SystemIdentity> {
        let row = self.query("IDENTIFY_SYSTEM")?;
        let mut columns = row.split('|');
        let mut parse = || {
            let system = columns.next()?.parse().ok()?;
            Some(SystemIdentity {
                system,
                timeline: columns.next()?.parse().ok()?,
                lsn: parse_lsn(columns.next()?)?,
            })
        };
        parse().with_context(|| format!("IDENTIFY_SYSTEM has answered {row:?}"))
    }

    /// Sets the password of a role, or with an empty name that of the session's own. psql sends only a hash. Even that
    /// is kept out of the server's log, which viewers may read.
    pub fn set_password(&mut self, role: &str, password: &str) -> anyhow::Result<()> {
        let name = if role.is_empty() { "current_user".to_owned() } else { format!("'{role}'") };
        let read_hash = format!("(select rolpassword from pg_authid where rolname = {name})");
        let before: Option<String> = self.select(&read_hash)?;
        self.execute(UNLOGGED_SESSION)?;
        let quoted = if role.is_empty() { String::new() } else { format!("\"{role}\"") };
        self.exchange(&format!("\\password {quoted}\n{password}\n{password}"))?;
        // psql does not report the outcome of this command, but each new hash has a new salt.
        anyhow::ensure!(
            self.select::<Option<String>>(&read_hash)? != before,
            "the password could not be set"
        );
        Ok(())
    }

    fn exchange(&mut self, input: &str) -> anyhow::Result<String> {
        anyhow::ensure!(!self.awaits_answer, "an earlier statement has got no answer");
        self.awaits_answer = true;
        let script = format!(
            "\\set ERROR false\n{input}\n\\echo {OUTCOME} :ERROR :LAST_ERROR_SQLSTATE :LAST_ERROR_MESSAGE\n\\echo {END}\n"
        );
        // If psql has exited, reading tells why.
        let _ = self.answers.get_mut().write_all(script.as_bytes());
        let mut rows = String::new();
        let mut outcome: Option<String> = None;
        loop {
            let line = self.read_line()?;
            match (&outcome, line.strip_prefix(OUTCOME)) {
                (Some(_), _) if line.trim_end() == END => break,
                (Some(_), _) => {}
                (None, Some(rest)) => outcome = Some(rest.trim().to_owned()),
                (None, None) => rows += &line,
            }
        }
        self.awaits_answer = false;
        if let Some(error) = outcome.as_deref().and_then(|outcome| outcome.strip_prefix("true")) {
            // An error of psql's own has an empty code.
            let (code, message) =
                error.strip_prefix(' ').and_then(|it| it.split_once(' ')).unwrap_or(("", error));
            bail!(SqlError { code: code.to_owned(), message: message.trim().to_owned() });
        }
        rows.pop();
        Ok(rows)
    }

    fn read_line(&mut self) -> anyhow::Result<String> {
        let mut line = Vec::new();
        match self.answers.read_until(b'\n', &mut line) {
            Ok(1..) => Ok(String::from_utf8_lossy(&line).into_owned()),
            Err(error) if error.kind() == ErrorKind::WouldBlock && self.is_local => {
                unfit(format!("PostgreSQL has not answered within {LOCAL_PATIENCE:?}"))
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                bail!("no answer within {REMOTE_PATIENCE:?}")
            }
            Ok(0) | Err(_) => {
                let mut messages = Vec::new();
                self.psql.stderr.take().context("the session has ended")?.read_to_end(&mut messages)?;
                Err(read_failure(&messages))
            }
        }
    }
}

fn read_failure(messages: &[u8]) -> anyhow::Error {
    let messages = String::from_utf8_lossy(messages);
    let cause = find_cause(&messages);
    anyhow!("{}", cause.rsplit_once(" failed: ").map_or(cause, |(_, why)| why))
}

impl Drop for PsqlSession {
    fn drop(&mut self) {
        // psql says goodbye to the server at the end of its input, which keeps a complaint out of the server's log.
        let _ = self.answers.get_ref().shutdown(std::net::Shutdown::Write);
        if !matches!(crate::parent::await_exit(&mut self.psql, Duration::from_millis(200)), Ok(Some(_))) {
            let _ = self.psql.kill();
            let _ = self.psql.wait();
        }
    }
}
