//! Carries out the cluster's orders about the databases of projects, as the superuser of the primary.
//!
//! An order may be cut off at any statement, and repeated on another primary. So a database is always prepared under a
//! reserved name, and gets the project's name in the transaction that records this. [`records`] has what is stored.

mod adoption;
mod checks;
mod exchange;
mod extensions;
mod grants;
mod records;
mod roles;
mod sql;
mod versions;

use std::collections::BTreeSet;
use std::io::Write;

use anyhow::Context;
use quorate_model::ids::{ClusterId, GroupName};
use quorate_model::project_database::orders::{
    ClusterRequest, DatabaseAnswer, DatabaseFacts, DatabaseFault, DatabaseOrder, DatabaseOrigin,
};
use quorate_model::project_database::roles::{name_owner_role, name_version_beside};
use quorate_model::project_database::{DatabaseName, DatabaseVersion};
use quorate_model::text::clean_line;

use self::records::NameHolder;
use super::files::Postgres;
use super::session::{PsqlSession, SqlError};

/// Ends an order with this answer.
#[derive(Debug, thiserror::Error)]
#[error("{0:?}")]
struct OrderFault(DatabaseFault);

fn fail<T>(fault: DatabaseFault) -> anyhow::Result<T> {
    Err(OrderFault(fault).into())
}

/// The work on one project's database.
struct Project<'a> {
    pg: &'a Postgres,
    /// In the database with the records.
    session: PsqlSession,
    cluster: &'a ClusterId,
    project: &'a GroupName,
    name: &'a DatabaseName,
    /// The role that owns all versions.
    owner: String,
}

/// Reads a request from stdin, and writes the answer to stdout.
pub fn answer_order(pg: &Postgres) -> anyhow::Result<()> {
    let input: ClusterRequest =
        serde_json::from_reader(std::io::stdin()).context("the order cannot be read")?;
    let answer: DatabaseAnswer = carry_out(pg, &input).map_err(|error| classify_error(pg, error));
    Ok(writeln!(std::io::stdout(), "{}", serde_json::to_string(&answer)?)?)
}

fn classify_error(pg: &Postgres, error: anyhow::Error) -> DatabaseFault {
    let text = clean_line(&format!("{error:#}"));
    let is_refusal = error.downcast_ref::<SqlError>().is_some_and(|error| !sql::is_passing(error));
    match error.downcast::<OrderFault>() {
        Ok(OrderFault(fault)) => fault,
        Err(_) if is_refusal => DatabaseFault::Refused(text),
        // psql has no code for a login that has failed.
        Err(_) => checks::find_full_server(pg).unwrap_or(DatabaseFault::Unreachable(text)),
    }
}

fn carry_out(pg: &Postgres, input: &ClusterRequest) -> anyhow::Result<DatabaseFacts> {
    let order = &input.request.order;
    let is_question = order.is_question();
    let mut first = pg.connect()?;
    checks::check_server(&mut first, order)?;
    let (session, has_records) = records::open_records(pg, first, is_question)?;
    let mut project = Project {
        pg,
        session,
        cluster: &input.cluster,
        project: &input.request.project,
        name: &input.request.name,
        owner: name_owner_role(&input.request.project),
    };
    if !is_question {
        project.take_turn()?;
    }
    match order {
        DatabaseOrder::Inspect => {}
        DatabaseOrder::Check { origin, extensions } => {
            project.check(*origin, extensions, has_records)?;
        }
        DatabaseOrder::CheckLoad { extensions, bytes } => {
            project.check_load(extensions, *bytes, 0, has_records)?;
        }
        DatabaseOrder::Provide { origin, extensions } => project.provide(*origin, extensions)?,
        DatabaseOrder::OpenLogin { login, password } => project.open_login(*login, password)?,
        DatabaseOrder::CloseLogin(login) => project.close_login(*login)?,
        DatabaseOrder::BeginLoad { version, extensions, bytes } => {
            project.begin_load(*version, extensions, *bytes)?;
        }
        DatabaseOrder::FinishLoad(version) => project.finish_load(*version)?,
        DatabaseOrder::MakeLive { version, token } => project.make_live(*version, *token)?,
        DatabaseOrder::Erase(version) => project.erase(*version)?,
        DatabaseOrder::Purge => project.purge()?,
        DatabaseOrder::Disown => project.disown()?,
    }
    if !is_question {
        project.await_replicas()?;
    }
    project.read_facts(has_records)
}

/// What is needed for the project to have its live database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Provision {
    Keep,
    Create,
    Adopt,
}

impl Project<'_> {
    fn name_beside(&self, version: DatabaseVersion) -> String {
        name_version_beside(self.name, version)
    }

    fn check(
        &mut self,
        origin: DatabaseOrigin,
        extensions: &BTreeSet<String>,
        has_records: bool,
    ) -> anyhow::Result<Provision> {
        let provision = match (self.find_name_holder(has_records)?, origin) {
            (NameHolder::This, _) => Provision::Keep,
            (NameHolder::NoProject, DatabaseOrigin::Adopted) => Provision::Adopt,
            (NameHolder::NoProject, _) => return fail(DatabaseFault::Taken(None)),
            (NameHolder::Other(other), _) => return fail(DatabaseFault::Taken(Some(other))),
            (NameHolder::Free, DatabaseOrigin::New) => Provision::Create,
            (NameHolder::Free, _) => return fail(DatabaseFault::Missing),
        };
        self.check_extensions(extensions)?;
        if provision == Provision::Create {
            let beside = self.read_facts(has_records)?.beside;
            if beside.iter().any(|it| it.version == DatabaseVersion::First && it.is_whole) {
                return fail(DatabaseFault::Missing);
            }
            checks::check_room(self.pg, 0, 0)?;
        }
        Ok(provision)
    }

    fn provide(&mut self, origin: DatabaseOrigin, extensions: &BTreeSet<String>) -> anyhow::Result<()> {
        let checked = self.check(origin, extensions, true);
        let fault = checked.as_ref().err().and_then(|error| error.downcast_ref::<OrderFault>());
        if checked.is_ok() || matches!(fault, Some(OrderFault(DatabaseFault::Missing))) {
            self.create_roles()?;
        }
        match checked? {
            Provision::Create => self.create_first(extensions),
            Provision::Adopt => {
                self.adopt()?;
                self.create_extensions(self.name.as_str(), extensions)
            }
            Provision::Keep => self.create_extensions(self.name.as_str(), extensions),
        }
    }

    fn create_first(&mut self, extensions: &BTreeSet<String>) -> anyhow::Result<()> {
        let database = self.create_version(DatabaseVersion::First, extensions)?;
        self.create_extensions(&database, extensions)?;
        self.exchange(None, DatabaseVersion::First, None)
    }
}
