//! What the server stores about projects, in its database `quorate`. No project may connect to that database, and like any
//! other it is replicated and backed up.
//!
//! A database belongs to the project whose role owns it. That role has no right to give it away or to rename it.

use quorate_model::ids::{GroupName, Token};
use quorate_model::project_database::DatabaseVersion;
use quorate_model::project_database::orders::{DatabaseFacts, DatabaseFault, StoredVersion};
use serde::Deserialize;

use super::sql::{LOCK_NOT_AVAILABLE, has_code, quote_text, run_together, select_database, select_role};
use super::{Project, fail};
use crate::postgres::files::Postgres;
use crate::postgres::session::PsqlSession;

pub const RECORDS_DATABASE: &str = "quorate";

const CREATE_DATABASE: &str = "create database quorate template template0 encoding 'UTF8' locale_provider libc \
    locale 'C' connection limit 0";
const CREATE_TABLES: [&str; 5] = [
    "revoke all on database quorate from public",
    "create schema if not exists quorate",
    "create table if not exists quorate.projects (project text primary key, owner text not null)",
    "create table if not exists quorate.databases (project text, name text, live jsonb not null, cluster text, token text,
        primary key (project, name))",
    "create table if not exists quorate.versions (project text, name text, version jsonb, database text not null,
        is_whole boolean not null, extensions text[] not null default '{}', primary key (project, name, version))",
];
const SELECT_HAS_TABLES: &str = "to_regclass('quorate.versions') is not null";

/// Returns a session, and whether it has the records. The first order that changes anything sets them up.
pub fn open_records(
    pg: &Postgres,
    mut first: PsqlSession,
    is_question: bool,
) -> anyhow::Result<(PsqlSession, bool)> {
    let select_exists = format!("{} is not null", select_database(RECORDS_DATABASE));
    if !first.select::<bool>(&select_exists)? {
        if is_question {
            return Ok((first, false));
        }
        first.be_patient()?;
        first.execute("set lock_timeout = '30s'")?;
        // Another project's order may be doing the same.
        if let Err(error) = first.execute(CREATE_DATABASE)
            && !first.select::<bool>(&select_exists)?
        {
            return Err(error);
        }
    }
    drop(first);
    let mut session = pg.connect_as_client(RECORDS_DATABASE)?;
    session.execute("set synchronous_commit = on")?;
    session.execute("set lock_timeout = '30s'")?;
    let has_tables = session.select::<bool>(SELECT_HAS_TABLES)?;
    if !has_tables && !is_question {
        let statements = ["select pg_advisory_xact_lock(0, 0)"].into_iter().chain(CREATE_TABLES);
        run_together(&mut session, &Vec::from_iter(statements.map(str::to_owned)))?;
    }
    Ok((session, has_tables || !is_question))
}

/// Who has the name that the project wants for its live database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NameHolder {
    Free,
    This,
    Other(GroupName),
    NoProject,
}

pub fn quote_version(version: DatabaseVersion) -> anyhow::Result<String> {
    Ok(format!("{}::jsonb", quote_text(&serde_json::to_string(&version)?)))
}

impl Project<'_> {
    /// The first two columns of this database's rows.
    pub fn key(&self) -> String {
        format!("{}, {}", quote_text(self.project.as_str()), quote_text(self.name.as_str()))
    }

    pub fn has_key(&self) -> String {
        format!("(project, name) = ({})", self.key())
    }

    /// The locks end with the session, and so only after the last statement of an order that was cut off.
    pub fn take_turn(&mut self) -> anyhow::Result<()> {
        for (class, subject) in [(1, self.project.as_str()), (2, self.name.as_str())] {
            match self
                .session
                .execute(&format!("select pg_advisory_lock({class}, hashtext({}))", quote_text(subject)))
            {
                Err(error) if has_code(&error, LOCK_NOT_AVAILABLE) => {
                    return fail(DatabaseFault::Unreachable(
                        "it is still busy with an earlier order".to_owned(),
                    ));
                }
                outcome => outcome?,
            }
        }
        Ok(())
    }

    /// A repeated order may find its work done, but not yet on a replica. A commit waits for all that came before it.
    pub fn await_replicas(&mut self) -> anyhow::Result<()> {
        self.session.execute("select pg_logical_emit_message(true, 'quorate', '')")
    }

    pub fn find_name_holder(&mut self, has_records: bool) -> anyhow::Result<NameHolder> {
        let owner: Option<String> = self.session.select(&format!(
            "(select pg_get_userbyid(datdba) from pg_database where datname = {})",
            quote_text(self.name.as_str())
        ))?;
        let Some(owner) = owner else { return Ok(NameHolder::Free) };
        if owner == self.owner {
            return Ok(NameHolder::This);
        }
        if !has_records {
            return Ok(NameHolder::NoProject);
        }
        let other: Option<GroupName> = self.session.select(&format!(
            "(select project from quorate.projects where owner = {})",
            quote_text(&owner)
        ))?;
        Ok(other.map_or(NameHolder::NoProject, NameHolder::Other))
    }

    /// Fails if the name is in use for a database that is not this project's.
    pub fn check_name(&mut self, has_records: bool) -> anyhow::Result<()> {
        match self.find_name_holder(has_records)? {
            NameHolder::Free | NameHolder::This => Ok(()),
            NameHolder::Other(other) => fail(DatabaseFault::Taken(Some(other))),
            NameHolder::NoProject => fail(DatabaseFault::Taken(None)),
        }
    }

    pub fn read_highest_token(&mut self) -> anyhow::Result<Option<Token>> {
        let token: Option<String> = self.session.select(&format!(
            "(select token from quorate.databases where {} and cluster = {})",
            self.has_key(),
            quote_text(&self.cluster.0)
        ))?;
        Ok(token.map(|token| token.parse()).transpose()?)
    }

    /// The statement that records the live version.
    pub fn record_live(&self, version: DatabaseVersion, token: Option<Token>) -> anyhow::Result<String> {
        let token = token.map_or_else(|| "null".to_owned(), |token| quote_text(&token.to_string()));
        Ok(format!(
            "insert into quorate.databases as known values ({}, {}, {}, {token}) on conflict (project, name) do update
            set live = excluded.live, token = coalesce(excluded.token, known.token),
                cluster = case when excluded.token is null then known.cluster else excluded.cluster end",
            self.key(),
            quote_version(version)?,
            quote_text(&self.cluster.0)
        ))
    }

    /// One statement reads both the names and the records, so an exchange cannot come between them.
    pub fn read_facts(&mut self, has_records: bool) -> anyhow::Result<DatabaseFacts> {
        #[derive(Deserialize)]
        struct Found {
            live: Option<StoredVersion>,
            beside: Vec<StoredVersion>,
        }
        let major = self.pg.programs()?.version;
        if !has_records {
            return Ok(DatabaseFacts { major, ..DatabaseFacts::default() });
        }
        let has_key = self.has_key();
        let owner = select_role(&self.owner);
        let describe = "'database', datname, 'bytes', coalesce(pg_database_size(oid), 0)";
        // A database whose DROP was interrupted has the connection limit -2.
        let Found { live, mut beside } = self.session.select(&format!(
            "jsonb_build_object(
            'live', (select jsonb_build_object({describe}, 'is_whole', true,
                    'version', coalesce((select live from quorate.databases where {has_key}), {first}))
                from pg_database where datname = {name} and datdba = {owner} and datconnlimit <> -2),
            'beside', array(select jsonb_build_object({describe}, 'version', version,
                    'is_whole', is_whole and datconnlimit <> -2)
                from quorate.versions join pg_database on datname = database where {has_key} and datdba = {owner}))",
            first = quote_version(DatabaseVersion::First)?,
            name = quote_text(self.name.as_str()),
        ))?;
        beside.sort_by_key(|stored| stored.version);
        Ok(DatabaseFacts { live, beside, major })
    }
}
