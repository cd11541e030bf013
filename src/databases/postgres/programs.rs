//! Finds PostgreSQL's programs on the host, and runs them.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use quorate_model::project_clone::POSTGRES_VERSION_VARIABLE;
use serde::{Deserialize, Serialize};

use super::files::Postgres;
use super::wal::parse_lsn;
use crate::marks::Marks;
use crate::member::log;

const OLDEST_VERSION: u32 = 15;
/// The mark of a run that says which programs fit its data.
const PROGRAMS: &str = "programs";
/// Settings that users make for their own sessions must not change the statements of hooks. A hook's commit never waits for
/// a replica, because it may be what lets the replica in.
const SESSION_OPTIONS: &str = "-c search_path=pg_catalog -c statement_timeout=0 -c lock_timeout=2s \
    -c idle_session_timeout=0 -c default_transaction_read_only=off -c default_transaction_isolation=read\\ committed \
    -c synchronous_commit=local -c client_min_messages=error -c password_encryption=scram-sha-256";

/// The programs of one major version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Programs {
    pub version: u32,
    folder: PathBuf,
}

/// The folders in `PATH`, and then those of Debian's and Red Hat's packages, newest first.
fn list_folders() -> anyhow::Result<Vec<PathBuf>> {
    let mut packaged = BTreeMap::new();
    for (parent, prefix) in [("/usr/lib/postgresql", ""), ("/usr", "pgsql-")] {
        let parent = Marks::for_one_run(parent.into());
        for name in parent.list()? {
            if let Some(version) = name.strip_prefix(prefix).and_then(|version| version.parse::<u32>().ok()) {
                packaged.insert(version, parent.path(&name).join("bin"));
            }
        }
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    Ok(std::env::split_paths(&path).chain(packaged.into_values().rev()).collect())
}

pub fn has_server() -> bool {
    list_folders().is_ok_and(|folders| folders.iter().any(|folder| folder.join("postgres").is_file()))
}

/// Reads the major version from a line such as `postgres (PostgreSQL) 15.4 (Debian 15.4-1)`.
fn parse_version(line: &str) -> Option<u32> {
    line.split_whitespace().nth(2)?.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

impl Programs {
    /// Finds the version that made these data, or without data the one that the environment names, or the preferred one.
    pub fn find(data: &Marks) -> anyhow::Result<Self> {
        let needed = data.read_text("PG_VERSION")?.map(|text| text.trim().parse::<u32>().unwrap_or(0));
        // The server of a clone has to be of the same version as that of its original.
        let named = || std::env::var(POSTGRES_VERSION_VARIABLE).ok()?.parse().ok();
        Self::find_version(needed.or_else(named))
    }

    pub fn find_version(needed: Option<u32>) -> anyhow::Result<Self> {
        ensure!(
            needed.is_none_or(|version| version >= OLDEST_VERSION),
            "these data are older than PostgreSQL {OLDEST_VERSION}; upgrade them with pg_upgrade first"
        );
        let mut installed = list_folders()?.into_iter().filter_map(|folder| {
            // PATH may have only a link to the server, and the other programs lie beside the server itself.
            let server = folder.join("postgres").canonicalize().ok()?;
            let folder = server.parent().filter(|folder| folder.join("psql").exists())?.to_owned();
            let output = Command::new(server).arg("--version").output().ok()?;
            Some(Self { version: parse_version(&String::from_utf8_lossy(&output.stdout))?, folder })
        });
        let found =
            installed.find(|it| needed.map_or(it.version >= OLDEST_VERSION, |needed| it.version == needed));
        found.with_context(|| match needed {
            Some(version) => {
                format!("the data need PostgreSQL {version}; run: apt install postgresql-{version}")
            }
            None => {
                format!("PostgreSQL {OLDEST_VERSION} or later is not installed; run: apt install postgresql")
            }
        })
    }

    /// A program that works with this member's password, and whose messages are in English.
    pub fn command(&self, pg: &Postgres, program: &str) -> Command {
        let mut command = self.server_command(pg, program);
        command.env("LC_ALL", "C").env("PGOPTIONS", SESSION_OPTIONS).env("PGCLIENTENCODING", "UTF8");
        command
    }

    /// A program that needs nothing of a member.
    pub fn plain_command(&self, program: &str) -> Command {
        Command::new(self.folder.join(program))
    }

    /// A program with the service's own locale.
    pub fn server_command(&self, pg: &Postgres, program: &str) -> Command {
        let mut command = self.plain_command(program);
        // Variables that the service file sets for `quorate exec` would take the place of the password file.
        command.env_remove("PGPASSWORD").env("PGPASSFILE", pg.member.run.path("pgpass")).stdin(Stdio::null());
        command
    }

    /// Reads `pg_control`.
    pub fn read_control(&self, pg: &Postgres, data: &Path) -> anyhow::Result<ControlData> {
        let output =
            self.command(pg, "pg_controldata").arg(data).output().context("cannot run pg_controldata")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(ControlData::parse(&String::from_utf8_lossy(&[output.stdout, output.stderr].concat())))
    }
}

impl Postgres {
    pub fn programs(&self) -> anyhow::Result<Programs> {
        self.member.run.read(PROGRAMS)?.context("the start was not prepared")
    }

    /// Looks for the programs again, since the data may have changed.
    pub fn choose_programs(&self) -> anyhow::Result<Programs> {
        let programs = Programs::find(&self.data)?;
        self.member.run.write(PROGRAMS, &programs)?;
        Ok(programs)
    }

    pub fn read_control(&self) -> anyhow::Result<ControlData> {
        self.programs()?.read_control(self, self.data.folder())
    }
}

/// The output of `pg_controldata`.
pub struct ControlData(BTreeMap<String, String>);

impl ControlData {
    pub fn parse(text: &str) -> Self {
        let pairs = text.lines().filter_map(|line| line.split_once(':'));
        Self(pairs.map(|(label, value)| (label.to_owned(), value.trim().to_owned())).collect())
    }

    pub fn number(&self, label: &str) -> anyhow::Result<u64> {
        let number = self.0.get(label).and_then(|value| value.parse().ok());
        number.with_context(|| format!("pg_controldata does not print {label:?}"))
    }

    pub fn read_lsn(&self, label: &str) -> Option<u64> {
        parse_lsn(self.0.get(label)?)
    }

    /// True if the file does not match its checksum.
    pub fn is_untrustworthy(&self) -> bool {
        // Up to PostgreSQL 16, the warning has the first label.
        self.0.contains_key("WARNING") || self.0.contains_key("pg_controldata")
    }

    /// The first and the last position that replay has to reach before the server answers.
    pub fn find_needed_wal(&self) -> Option<(u64, u64)> {
        let first = self.read_lsn("Latest checkpoint's REDO location")?;
        Some((first, self.read_lsn("Minimum recovery ending location")?.saturating_sub(1).max(first)))
    }

    /// True once a primary has written its shutdown checkpoint.
    pub fn is_shut_down(&self) -> bool {
        self.0.get("Database cluster state").is_some_and(|state| state == "shut down")
    }
}

/// Picks the line of a program's messages that says best why it has failed.
pub fn find_cause(messages: &str) -> &str {
    let mut lines = messages.lines().map(str::trim).filter(|line| !line.is_empty());
    let is_error =
        |line: &&str| ["FATAL:", "PANIC:", "ERROR:", "error:"].iter().any(|word| line.contains(word));
    let line = lines.clone().find(is_error).or_else(|| lines.next_back()).unwrap_or("it printed nothing");
    line.split_once("FATAL:").map_or(line, |(_, cause)| cause.trim())
}

/// Runs a program to its end. `take_line` gets each line of its output, and returns true to keep the line out of the log.
pub fn run_logged(
    mut command: Command,
    mut take_line: impl FnMut(&str) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    const KEPT_BYTES: usize = 16 << 10;
    let name =
        Path::new(command.get_program()).file_name().unwrap_or_default().to_string_lossy().into_owned();
    let (reader, writer) = std::io::pipe()?;
    let spawned = command.stdout(writer.try_clone()?).stderr(writer).spawn();
    // The pipe ends only once this process has closed its own ends too.
    drop(command);
    let mut child = spawned.with_context(|| format!("cannot run {name}"))?;
    let mut messages = String::new();
    for line in BufReader::new(reader).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        if !take_line(&line)? {
            log(format_args!("{line}"));
        }
        if messages.len() > KEPT_BYTES {
            messages = format!("{}\n", find_cause(&messages));
        }
        messages += &format!("{line}\n");
    }
    if !child.wait()?.success() {
        bail!("{name} has failed: {}", find_cause(&messages));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_and_causes_are_found_in_what_the_programs_print() {
        let lines = ["postgres (PostgreSQL) 15.4 (Debian 15.4-1)", "postgres (PostgreSQL) 19beta1", ""];
        assert_eq!(lines.map(parse_version), [Some(15), Some(19), None]);
        let log =
            "12:00 [7] LOG:  starting\n12:01 [8] FATAL:  target not reached\n12:01 [7] LOG:  shut down\n";
        assert_eq!([log, "one\ntwo\n\n"].map(find_cause), ["target not reached", "two"]);
    }
}
