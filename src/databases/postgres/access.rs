//! Keeps the role `quorate`, with which replicas log in, able to do so, and applies a new password.
//!
//! A running replica stays connected whatever happens to its role, so a revoked right would show only at the next failover.
//! Each promotion therefore sets the role up again, and the primary does so as soon as the role has changed.

use super::files::Postgres;
use super::session::PsqlSession;
use crate::member::{digest_secret, log};

/// In the state folder: the digest of the newest password that the database is known to have taken.
const APPLIED_PASSWORD: &str = "password-digest";
/// For this run: the role as Quorate has left it.
const ROLE_DIGEST: &str = "role-digest";

/// What `pg_rewind` calls on the primary.
const FUNCTIONS: [&str; 4] = [
    "pg_ls_dir(text, boolean, boolean)",
    "pg_stat_file(text, boolean)",
    "pg_read_binary_file(text)",
    "pg_read_binary_file(text, bigint, bigint, boolean)",
];

/// Writes the password where the replica's server and the programs of the hooks look for it.
pub fn write_password_file(pg: &Postgres) -> anyhow::Result<()> {
    let password = pg.member.read_password()?.replace('\\', "\\\\").replace(':', "\\:");
    pg.member.run.write_text("pgpass", &format!("*:*:*:quorate:{password}\n")).map(drop)
}

/// Records that the database has the current password.
pub fn note_password_applied(pg: &Postgres) -> anyhow::Result<()> {
    pg.member.state.write_text(APPLIED_PASSWORD, &digest_secret(&pg.member.read_password()?)).map(drop)
}

fn digest_role(session: &mut PsqlSession, password: &str) -> anyhow::Result<String> {
    let functions = FUNCTIONS.map(|function| format!("has_function_privilege(oid, '{function}', 'execute')"));
    let role: Option<String> = session.select_prepared(&format!(
        "(select row(a, has_database_privilege(oid, current_database(), 'connect'), pg_has_role(oid, 'pg_monitor', 'usage'), \
         pg_has_role(oid, 'pg_checkpoint', 'usage'), {})::text from pg_authid a where rolname = 'quorate')",
        functions.join(", ")
    ))?;
    Ok(digest_secret(&format!("{role:?} {password}")))
}

/// Creates the role, or gives it back its rights and its password.
pub fn set_up_role(session: &mut PsqlSession, password: &str) -> anyhow::Result<()> {
    if !session.select::<bool>("exists (select from pg_authid where rolname = 'quorate')")? {
        session.execute("create role quorate")?;
    }
    let database: String = session.select("quote_ident(current_database())")?;
    session
        .execute("ALTER ROLE quorate LOGIN REPLICATION INHERIT CONNECTION LIMIT -1 VALID UNTIL 'infinity'")?;
    session.execute("grant pg_checkpoint, pg_monitor to quorate")?;
    session.execute(&format!("grant connect on database {database} to quorate"))?;
    session.execute(&format!("grant execute on function {} to quorate", FUNCTIONS.join(", ")))?;
    session.set_password("quorate", password)
}

/// On the primary: repairs the role if anything about it has changed, and gives the superuser a new password. A password
/// that an administrator has given the superuser stays until the secret changes.
pub fn keep_access(pg: &Postgres, session: &mut PsqlSession) -> anyhow::Result<()> {
    let password = pg.member.read_password()?;
    let known = pg.member.run.read_text(ROLE_DIGEST)?;
    if known == Some(digest_role(session, &password)?) {
        return Ok(());
    }
    if known.is_some() {
        log(format_args!("setting up the role quorate again, because it or the password has changed"));
    }
    if pg.member.state.read_text(APPLIED_PASSWORD)?.is_some_and(|applied| applied != digest_secret(&password))
    {
        session.set_password("", &password)?;
    }
    set_up_role(session, &password)?;
    pg.member.state.write_text(APPLIED_PASSWORD, &digest_secret(&password))?;
    pg.member.run.write_text(ROLE_DIGEST, &digest_role(session, &password)?).map(drop)
}
