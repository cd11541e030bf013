//! Gives the project's name to another version of its database, in one transaction.
//!
//! A rename locks its database, so that new sessions wait, and then gives the present ones five seconds to end. A second
//! session ends them meanwhile. Nothing is closed beforehand, so an order that is cut off leaves the live database usable.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_model::ids::Token;
use quorate_model::project_database::DatabaseVersion;
use quorate_model::project_database::orders::DatabaseFault;

use super::records::{RECORDS_DATABASE, quote_version};
use super::sql::{quote_name, quote_text, run_together, select_database};
use super::versions::{find_beside, is_live};
use super::{Project, fail, grants};

const ENDING_INTERVAL: Duration = Duration::from_millis(10);

impl Project<'_> {
    pub fn make_live(&mut self, version: DatabaseVersion, token: Token) -> anyhow::Result<()> {
        if self.read_highest_token()?.is_some_and(|highest| token < highest) {
            return fail(DatabaseFault::Outdated);
        }
        self.check_name(true)?;
        let facts = self.read_facts(true)?;
        if is_live(&facts, version) {
            let statement = self.record_live(version, Some(token))?;
            return self.session.execute(&statement);
        }
        if !find_beside(&facts, version).is_some_and(|stored| stored.is_whole) {
            return fail(DatabaseFault::Missing);
        }
        let has_prepared: bool = self.session.select(&format!(
            "exists (select from pg_prepared_xacts where database = {})",
            quote_text(self.name.as_str())
        ))?;
        if has_prepared {
            let why = "the database has a prepared transaction; find it in pg_prepared_xacts, and commit it or roll it back";
            return fail(DatabaseFault::Refused(why.to_owned()));
        }
        self.exchange(facts.live.map(|live| live.version), version, Some(token))
    }

    pub fn exchange(
        &mut self,
        replaced: Option<DatabaseVersion>,
        version: DatabaseVersion,
        token: Option<Token>,
    ) -> anyhow::Result<()> {
        let name = self.name.as_str();
        let next = self.name_beside(version);
        let mut statements = match replaced {
            Some(replaced) => self.plan_replacement(replaced, &next)?,
            None => Vec::new(),
        };
        statements.extend([
            format!("alter database {} rename to {}", quote_name(&next), quote_name(name)),
            format!("alter database {} allow_connections true", quote_name(name)),
            format!(
                "delete from quorate.versions where {} and version = {}",
                self.has_key(),
                quote_version(version)?
            ),
            self.record_live(version, token)?,
        ]);
        // Only a database that is locked for its rename loses its sessions, so no client of the new version does.
        let pid: u32 = self.session.select("pg_backend_pid()")?;
        let end_sessions = format!(
            "select pg_terminate_backend(pid) from pg_stat_activity where datid in (select objid from pg_locks
                where pid = {pid} and classid = 'pg_database'::regclass and mode = 'AccessExclusiveLock')"
        );
        let mut second = self.pg.connect_as_client(RECORDS_DATABASE)?;
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                // If this session breaks, the rename fails and says why.
                while !is_done.load(Ordering::SeqCst) && second.execute(&end_sessions).is_ok() {
                    std::thread::sleep(ENDING_INTERVAL);
                }
            });
            let outcome = run_together(&mut self.session, &statements);
            is_done.store(true, Ordering::SeqCst);
            outcome
        })
    }

    /// The statements that pass the live database's settings and grants on to `next`, and put it aside.
    fn plan_replacement(&mut self, replaced: DatabaseVersion, next: &str) -> anyhow::Result<Vec<String>> {
        let name = self.name.as_str();
        let aside = self.name_beside(replaced);
        let limit: i32 = self.session.select(&format!(
            "(select datconnlimit from pg_database where datname = {})",
            quote_text(name)
        ))?;
        let mut statements = grants::plan_database_grants(&mut self.session, name, next)?;
        statements.extend([
            // ALTER ... SET would take a stored list, such as a search path, for a single name.
            format!("delete from pg_db_role_setting where setdatabase = {}", select_database(next)),
            format!(
                "insert into pg_db_role_setting select {}, setrole, setconfig from pg_db_role_setting where setdatabase = {}",
                select_database(next),
                select_database(name)
            ),
            format!("alter database {} connection limit {limit}", quote_name(next)),
            format!("alter database {} rename to {}", quote_name(name), quote_name(&aside)),
            format!("alter database {} allow_connections false", quote_name(&aside)),
            format!(
                "insert into quorate.versions values ({}, {}, {}, true)
                on conflict (project, name, version) do update set is_whole = true",
                self.key(),
                quote_version(replaced)?,
                quote_text(&aside)
            ),
        ]);
        Ok(statements)
    }
}
