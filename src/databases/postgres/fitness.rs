//! Looks whether this member could serve the application's databases. Replication copies their files, but not the
//! libraries and locales of the host, so a replica can be up to date and still fail at its first query.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use quorate_model::primary::{MemberProblem, MemberProblemKind as Kind};
use quorate_model::text::clean_line;
use quorate_model::units::Millis;
use serde::{Deserialize, Serialize};

use super::files::Postgres;
use super::session::{PsqlSession, REMOTE_PATIENCE};
use crate::member::{problem, read_uptime};

/// For this run: the [`Fitness`].
const FITNESS: &str = "fitness";
/// For this run: the inode and the time of change of the server's program, and its version.
const INSTALLED: &str = "installed-version";
const INTERVAL: Duration = Duration::from_secs(8);
/// Each database needs a session of its own, so they take turns.
const DATABASES_PER_LOOK: usize = 2;

#[derive(Default, Serialize, Deserialize)]
struct Fitness {
    looked_at: Duration,
    was_primary: bool,
    of_server: Vec<MemberProblem>,
    databases: BTreeMap<String, DatabaseFitness>,
}

#[derive(Default, Serialize, Deserialize)]
struct DatabaseFitness {
    looked_at: Duration,
    has_failed: bool,
    problem: Option<MemberProblem>,
}

#[derive(Deserialize)]
struct ServerFacts {
    version: String,
    own_database: String,
    databases: Vec<String>,
    library_folder: String,
    /// A role or database whose commits wait for no replica, as `ALTER` names it.
    unsafe_commits: Option<String>,
    is_read_only: bool,
    is_full: bool,
}

/// The versions beside a project's live database serve no client.
const SELECT_SERVER: &str = "jsonb_build_object(
    'version', split_part(current_setting('server_version'), ' ', 1),
    'own_database', current_database(),
    'databases', array(select datname from pg_database where datallowconn and not datistemplate and datconnlimit <> -2
        and datname !~ '^quorate_(first|[0-9]+[.][0-9]+)_'),
    'library_folder', (select setting from pg_config where name = 'PKGLIBDIR'),
    'unsafe_commits', (select min(case when setrole = 0 then coalesce('DATABASE ' || quote_ident(datname), 'ROLE ALL')
            else 'ROLE ' || setrole::regrole::text || coalesce(' IN DATABASE ' || quote_ident(datname), '') end)
        from pg_db_role_setting left join pg_database d on d.oid = setdatabase, unnest(setconfig) setting
        where datallowconn is not false and setting ~* '^synchronous_commit=(off|false|no|0|local|remote_write)$'),
    'is_read_only', (select coalesce(bool_and(coalesce(
            (select split_part(setting, '=', 2) from pg_db_role_setting, unnest(setconfig) setting
                where setdatabase = d.oid and setrole = 0 and setting ~ '^default_transaction_read_only='),
            (select setting from pg_file_settings where lower(name) = 'default_transaction_read_only'
                order by seqno desc limit 1), 'off') ~* '^(on|t|y|1)'), false)
        from pg_database d where datallowconn and not datistemplate and datname <> 'quorate'),
    'is_full', (select count(*) from pg_stat_activity where backend_type = 'client backend')
        >= current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int)";

#[derive(Deserialize)]
struct DatabaseFacts {
    libraries: Vec<String>,
    /// The recorded and the actual version of a collation in use, if they differ.
    collation: Option<(String, String)>,
}

const SELECT_DATABASE: &str = "jsonb_build_object(
    'libraries', array(select distinct probin from pg_proc where probin ~ '^([$]libdir)?/'
        or probin !~ '/' and current_setting('dynamic_library_path') = '$libdir'),
    'collation', (select jsonb_build_array(recorded, actual) from (
        select datcollversion, pg_database_collation_actual_version(oid) from pg_database where datname = current_database()
        union all select collversion, pg_collation_actual_version(oid) from pg_collation
            where collversion is not null and oid in (select unnest(indcollation::oid[]) from pg_index) offset 0
        ) versions (recorded, actual) where recorded <> actual limit 1))";

/// Never fails, because a failed hook would cost the member its role.
pub fn list_fitness_problems(pg: &Postgres, session: &mut PsqlSession) -> Vec<MemberProblem> {
    let member = &pg.member;
    let known = member.run.read::<Fitness>(FITNESS).ok().flatten();
    let now = read_uptime();
    // The first answer in a new role is what a failover waits for, so it is given without a look.
    let is_settled = known.as_ref().is_some_and(|known| known.was_primary == member.is_primary);
    let mut fitness = known.unwrap_or_default();
    if !is_settled || now >= fitness.looked_at + INTERVAL {
        fitness.looked_at = now;
        fitness.was_primary = member.is_primary;
        // The time is stored first, so that a look that hangs is not repeated by the next call.
        if member.run.write(FITNESS, &fitness).is_ok() && is_settled {
            match session.with_patience(REMOTE_PATIENCE, |session| look(pg, session, &mut fitness)) {
                Ok(()) => drop(member.run.write(FITNESS, &fitness)),
                Err(error) => crate::member::log(format_args!("cannot check the databases: {error:#}")),
            }
        }
    }
    let of_database = fitness.databases.into_values().find_map(|database| database.problem);
    fitness.of_server.into_iter().chain(of_database).collect()
}

fn look(pg: &Postgres, session: &mut PsqlSession, fitness: &mut Fitness) -> anyhow::Result<()> {
    let server: ServerFacts = session.select_prepared(SELECT_SERVER)?;
    fitness.of_server = list_server_problems(pg, &server);
    let mut known = std::mem::take(&mut fitness.databases);
    fitness
        .databases
        .extend(server.databases.iter().map(|name| (name.clone(), known.remove(name).unwrap_or_default())));
    let mut in_turn = Vec::from_iter(&mut fitness.databases);
    in_turn.sort_by_key(|(_, database)| database.looked_at);
    for (name, database) in in_turn.into_iter().take(DATABASES_PER_LOOK) {
        let found = if *name == server.own_database {
            explain_unfit(session, &server.library_folder)
        } else {
            pg.visit_database(name).and_then(|mut other| explain_unfit(&mut other, &server.library_folder))
        };
        // One failure is normal while a database is dropped.
        let had_failed = std::mem::replace(&mut database.has_failed, found.is_err());
        let why = found.unwrap_or_else(|error| had_failed.then(|| format!("{error:#}")));
        database.problem = why.map(|why| {
            problem(Kind::Unfit, clean_line(&format!("cannot serve the database {name} correctly: {why}")))
        });
        database.looked_at = fitness.looked_at;
    }
    Ok(())
}

fn list_server_problems(pg: &Postgres, server: &ServerFacts) -> Vec<MemberProblem> {
    let member = &pg.member;
    let mut problems = Vec::new();
    if let Some(installed) = read_installed_version(pg).filter(|installed| *installed != server.version) {
        let text = format!(
            "runs PostgreSQL {}, but {installed} is installed, whose libraries it may fail to load; run: quorate restart {}",
            server.version, member.service
        );
        problems.push(problem(Kind::Other, text));
    }
    if !member.is_primary {
        return problems;
    }
    if let Some(owner) = server.unsafe_commits.as_ref().filter(|_| member.sync > 0) {
        let text = format!(
            "acknowledges commits that a failover may lose; run: ALTER {owner} RESET synchronous_commit"
        );
        problems.push(problem(Kind::Durability, clean_line(&text)));
    }
    if server.is_read_only {
        problems.push(
            problem(Kind::Other, "refuses writes in every database; reset default_transaction_read_only")
                .stopping_clients(Millis(0)),
        );
    }
    if server.is_full {
        problems.push(
            problem(Kind::Other, "has no connection left for a client; close some, or raise max_connections")
                .stopping_clients(Millis(0)),
        );
    }
    problems
}

fn read_installed_version(pg: &Postgres) -> Option<String> {
    let mut server = pg.programs().ok()?.command(pg, "postgres");
    let file = std::fs::metadata(server.get_program()).ok()?;
    let stamp = (file.ino(), file.ctime());
    if let Ok(Some((known, version))) = pg.member.run.read::<((u64, i64), String)>(INSTALLED)
        && known == stamp
    {
        return Some(version);
    }
    let output = server.arg("--version").output().ok()?;
    let version = String::from_utf8_lossy(&output.stdout).split_whitespace().nth(2)?.to_owned();
    let _ = pg.member.run.write(INSTALLED, &(stamp, &version));
    Some(version)
}

fn explain_unfit(session: &mut PsqlSession, library_folder: &str) -> anyhow::Result<Option<String>> {
    let facts: DatabaseFacts = session.select(SELECT_DATABASE)?;
    // Loading a library would run its code, so only its file is looked for.
    let is_missing = |library: &&str| {
        ["", ".so"]
            .iter()
            .all(|suffix| !Path::new(library_folder).join(format!("{library}{suffix}")).is_file())
    };
    let mut libraries = facts.libraries.iter().map(|library| library.trim_start_matches("$libdir/"));
    if let Some(library) = libraries.find(is_missing) {
        return Ok(Some(format!(
            "its host lacks the library {library}; install that extension's package there"
        )));
    }
    Ok(facts.collation.map(|(recorded, actual)| {
        format!(
            "its indexes were sorted by collation version {recorded}, and its host has {actual}; once all hosts have the \
             same, run REINDEX, and then ALTER DATABASE or ALTER COLLATION to refresh the version"
        )
    }))
}
