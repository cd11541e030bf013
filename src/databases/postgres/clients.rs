//! Looks for what stops the clients of a primary that otherwise works: long waits for locks, and expired passwords.
//!
//! Both have the kind `Login`, which never costs a primary its role. `Other` would, on a node whose own disk is unwritable.

use quorate_model::primary::{MemberProblem, MemberProblemKind as Kind};
use quorate_model::text::clean_line;
use quorate_model::units::Millis;
use serde::Deserialize;

use super::session::PsqlSession;
use crate::member::problem;

/// A long queue for a lock must not hold up the hook, and neither must compiling a query.
const BRIEF_SESSION: &str = "set statement_timeout = '2s'; set jit = off";

#[derive(Deserialize)]
struct LockWaits {
    count: u32,
    /// The root of the longest wait. There is none in a deadlock, or if it has just ended.
    blocker: Option<Blocker>,
}

#[derive(Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum Blocker {
    Prepared,
    Process { pid: u32, role: String, application: String, state: String },
}

/// The queries below find only waits of this length.
const LONG_WAIT: Millis = Millis(15_000);

/// Reading `pg_locks` briefly stops the lock manager, so it is read only if this is true.
const SELECT_MAY_WAIT: &str = "exists (select from pg_stat_activity
    where wait_event_type = 'Lock' and wait_event <> 'advisory' and query_start <= now() - interval '15 s')";

/// Only maintenance asks for a `ShareUpdateExclusiveLock`, but `VACUUM` and `ANALYZE` first look their table up with a
/// reader's lock. A prepared transaction blocks with the pid 0.
const SELECT_LOCK_WAITS: &str = "(with recursive waits as (
            select pid, waitstart from pg_locks join pg_stat_activity using (pid)
            where not granted and waitstart <= now() - interval '15 s' and backend_type = 'client backend'
                and locktype in ('relation', 'tuple', 'transactionid') and mode <> 'ShareUpdateExclusiveLock'
                and query !~* '^[[:space:]]*(vacuum|analy[sz]e)'
                and pid not in (select pid from pg_stat_progress_create_index where command like '%CONCURRENTLY')),
        blockers (pid) as (
            select unnest(pg_blocking_pids((select pid from waits order by waitstart limit 1)))
            union select unnest(pg_blocking_pids(pid)) from blockers)
        select jsonb_build_object('count', count(*), 'blocker', (
            select jsonb_build_object('kind', case pid when 0 then 'prepared' else 'process' end, 'pid', pid,
                'role', left(coalesce(usename, 'none'), 40),
                'application', left(coalesce(nullif(application_name, ''), backend_type, 'unknown'), 40),
                'state', coalesce(state, 'unknown'))
            from blockers left join pg_stat_activity using (pid)
            where cardinality(pg_blocking_pids(pid)) = 0 order by xact_start nulls first, pid limit 1))
        from waits having count(*) > 0)";

#[derive(Deserialize)]
struct ExpiredRole {
    /// Quoted for SQL.
    name: String,
    /// True for the role that has the service's own password.
    is_own: bool,
}

/// An expiry is also a way to retire a role, so that of another role counts only for a day. Vault's roles expire all day
/// long. PostgreSQL does not record a role's age, so they are known by their prefix.
const SELECT_EXPIRED_ROLE: &str =
    "(select jsonb_build_object('name', quote_ident(rolname), 'is_own', rolname = session_user)
    from pg_authid where rolcanlogin and rolpassword is not null and rolvaliduntil < now()
        and (rolname = session_user or rolvaliduntil > now() - interval '24 h' and rolname not like 'v-%')
    order by rolname = session_user desc, rolvaliduntil desc, rolname limit 1)";

/// Never fails, because a failed hook would cost the member its role.
pub fn list_client_problems(session: &mut PsqlSession, slot: &str) -> Vec<MemberProblem> {
    let found = find_obstacles(session, slot);
    // A session that cannot do this is broken, and will be replaced.
    let _ = session.execute("reset statement_timeout");
    found.unwrap_or_else(|error| {
        vec![login_problem(&format!("cannot be checked for locks and expired passwords: {error:#}"))]
    })
}

fn login_problem(text: &str) -> MemberProblem {
    problem(Kind::Login, clean_line(text))
}

fn find_obstacles(session: &mut PsqlSession, slot: &str) -> anyhow::Result<Vec<MemberProblem>> {
    session.execute(BRIEF_SESSION)?;
    let (may_wait, expired): (bool, Option<ExpiredRole>) =
        session.select_prepared(&format!("jsonb_build_array({SELECT_MAY_WAIT}, {SELECT_EXPIRED_ROLE})"))?;
    let waits: Option<LockWaits> = if may_wait { session.select(SELECT_LOCK_WAITS)? } else { None };
    let lock = waits.map(|waits| login_problem(&explain_lock_waits(waits)).stopping_clients(LONG_WAIT));
    let expiry = expired.map(|role| {
        // Another role may have been retired, and have no clients.
        let stopped_clients_ms = role.is_own.then_some(Millis(0));
        MemberProblem { stopped_clients_ms, ..login_problem(&explain_expiry(role, slot)) }
    });
    Ok(lock.into_iter().chain(expiry).collect())
}

fn explain_lock_waits(LockWaits { count, blocker }: LockWaits) -> String {
    let noun = if count == 1 { "statement" } else { "statements" };
    let what = format!("has kept {count} {noun} waiting over 15 s for a lock");
    match blocker {
        Some(Blocker::Process { pid, role, application, state }) => format!(
            "{what}, behind pid {pid} (role {role}, application {application}, {state}); end its transaction, or run: \
             SELECT pg_terminate_backend({pid})"
        ),
        Some(Blocker::Prepared) => format!(
            "{what}, behind a prepared transaction; find it in pg_prepared_xacts, and run COMMIT PREPARED or \
             ROLLBACK PREPARED"
        ),
        None => format!("{what}; see pg_locks"),
    }
}

fn explain_expiry(ExpiredRole { name, is_own }: ExpiredRole, slot: &str) -> String {
    let what = format!("refuses the expired password of the role {name}");
    let renewal = format!("ALTER ROLE {name} VALID UNTIL 'infinity'");
    if is_own {
        format!("{what}; open quorate exec {slot} -- psql, and run: {renewal}")
    } else {
        format!("{what}; retire the role with NOLOGIN, or run: {renewal}")
    }
}
