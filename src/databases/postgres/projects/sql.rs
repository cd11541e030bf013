//! Quotes users' text for SQL, and tells the server's errors apart.

use std::time::{Duration, Instant};

use crate::postgres::session::{PsqlSession, SqlError};

pub const LOCK_NOT_AVAILABLE: &str = "55P03";
pub const DEPENDENT_OBJECTS_EXIST: &str = "2BP01";
const DEADLOCK: &str = "40P01";
const LOCK_PATIENCE: Duration = Duration::from_secs(60);
/// Lets the statements through that have queued behind ours.
const LOCK_PAUSE: Duration = Duration::from_millis(500);

pub fn quote_name(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// This form does not depend on `standard_conforming_strings`, which the owner of a database may set.
pub fn quote_text(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

pub fn quote_texts<T: AsRef<str>>(texts: impl IntoIterator<Item = T>) -> String {
    let quoted: Vec<String> = texts.into_iter().map(|text| quote_text(text.as_ref())).collect();
    format!("array[{}]::text[]", quoted.join(", "))
}

/// An expression for the oid of a role. It is null if there is no such role.
pub fn select_role(name: &str) -> String {
    format!("(select oid from pg_roles where rolname = {})", quote_text(name))
}

pub fn select_database(name: &str) -> String {
    format!("(select oid from pg_database where datname = {})", quote_text(name))
}

pub fn has_code(error: &anyhow::Error, code: &str) -> bool {
    error.downcast_ref::<SqlError>().is_some_and(|error| error.code == code)
}

/// True if the connection has broken, the server is stopping, or it is no primary.
pub fn is_passing(error: &SqlError) -> bool {
    error.code.is_empty() || ["08", "57", "25006"].iter().any(|class| error.code.starts_with(class))
}

/// Repeats work that has given up its place in the queue for a lock.
pub fn retry_on_locks(mut work: impl FnMut() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        match work() {
            Err(error)
                if (has_code(&error, LOCK_NOT_AVAILABLE) || has_code(&error, DEADLOCK))
                    && began.elapsed() < LOCK_PATIENCE =>
            {
                std::thread::sleep(LOCK_PAUSE);
            }
            outcome => return outcome,
        }
    }
}

/// Runs the statements in one transaction.
pub fn run_together(session: &mut PsqlSession, statements: &[String]) -> anyhow::Result<()> {
    session.execute("begin")?;
    let outcome = statements.iter().try_for_each(|statement| session.execute(statement));
    let end = session.execute(if outcome.is_ok() { "commit" } else { "rollback" });
    outcome.and(end)
}
