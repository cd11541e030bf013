//! Creates the extensions of a project's database. Each belongs to the project's role, as a trusted one would that the role
//! has created itself, so a dump may comment on it. The objects in an untrusted one stay the superuser's.

use std::collections::BTreeSet;

use quorate_model::project_database::orders::DatabaseFault;

use super::sql::{quote_name, quote_text, quote_texts, retry_on_locks, run_together, select_role};
use super::{Project, fail};
use crate::postgres::session::PsqlSession;

/// The statements that give every extension to this role. `ALTER EXTENSION` cannot do that.
pub fn plan_handover(owner: &str) -> [String; 3] {
    let owner = select_role(owner);
    let database = "(select oid from pg_database where datname = current_database())";
    let class = "'pg_extension'::regclass";
    [
        format!("update pg_extension set extowner = {owner} where extowner <> {owner}"),
        format!("delete from pg_shdepend where dbid = {database} and classid = {class} and deptype = 'o'"),
        format!(
            "insert into pg_shdepend select {database}, {class}, oid, 0, 'pg_authid'::regclass, extowner, 'o' from pg_extension"
        ),
    ]
}

pub fn list_installed(session: &mut PsqlSession) -> anyhow::Result<BTreeSet<String>> {
    session.select("array(select extname from pg_extension)")
}

/// Lets the project's role load a dump that has these extensions. When the dump comes to one of them, a trigger creates it
/// first, as the superuser. Only then does its schema exist, which the dump creates too.
pub fn allow_during_load(
    session: &mut PsqlSession,
    allowed: &BTreeSet<String>,
    owner: &str,
) -> anyhow::Result<()> {
    let body = format!(
        r#"declare
            wanted text[] := regexp_match(current_query(),
                'CREATE EXTENSION IF NOT EXISTS ("[^"]+"|[^ ]+) WITH SCHEMA ((?:"[^"]*")+|[^ ;]+);');
            extension text := (parse_ident(wanted[1]))[1];
        begin
            if extension = any ({allowed}) and current_setting('quorate.creating', true) is distinct from 'on' then
                perform set_config('quorate.creating', 'on', true);
                execute format('create extension if not exists %I with schema %I', extension, (parse_ident(wanted[2]))[1]);
                perform set_config('quorate.creating', 'off', true);
                {handover};
            end if;
        end"#,
        allowed = quote_texts(allowed),
        handover = plan_handover(owner).join("; "),
    );
    let statements = [
        "create schema quorate_load".to_owned(),
        format!(
            "create function quorate_load.create_extension() returns event_trigger language plpgsql security definer
            set search_path = pg_catalog, pg_temp as {}",
            quote_text(&body)
        ),
        "create event trigger quorate_load on ddl_command_start when tag in ('CREATE EXTENSION')
        execute function quorate_load.create_extension()"
            .to_owned(),
    ];
    run_together(session, &statements)
}

pub fn end_load(session: &mut PsqlSession) -> anyhow::Result<()> {
    session.execute("drop schema if exists quorate_load cascade")
}

impl Project<'_> {
    pub fn check_extensions(&mut self, extensions: &BTreeSet<String>) -> anyhow::Result<()> {
        let available: BTreeSet<String> =
            self.session.select("array(select name from pg_available_extensions)")?;
        extensions
            .difference(&available)
            .next()
            .map_or(Ok(()), |name| fail(DatabaseFault::MissingExtension(name.clone())))
    }

    pub fn create_extensions(&self, database: &str, extensions: &BTreeSet<String>) -> anyhow::Result<()> {
        if extensions.is_empty() {
            return Ok(());
        }
        let mut session = self.pg.connect_as_client(database)?;
        let installed = list_installed(&mut session)?;
        if extensions.is_subset(&installed) {
            return Ok(());
        }
        // An extension without a schema of its own goes into the first of the path. pg_catalog is searched before it.
        let mut statements = vec!["set local search_path = public".to_owned()];
        statements.extend(
            extensions
                .iter()
                .map(|name| format!("create extension if not exists {} cascade", quote_name(name))),
        );
        statements.push("set local search_path = pg_catalog".to_owned());
        statements.extend(plan_handover(&self.owner));
        retry_on_locks(|| run_together(&mut session, &statements))
    }
}
