//! Passes on the rights that other roles have in the live database. A dump has none, so that it loads on any server.

use super::sql::{quote_text, quote_texts};
use crate::postgres::session::PsqlSession;

/// The end of a `GRANT`, for a row of `aclexplode`.
const TO_GRANTEE: &str = "' to ' || case grantee when 0 then 'public' else grantee::regrole::text end
    || case when is_grantable then ' with grant option' else '' end";

/// The statements that leave `next` with the same rights as `live`.
pub fn plan_database_grants(
    session: &mut PsqlSession,
    live: &str,
    next: &str,
) -> anyhow::Result<Vec<String>> {
    let rights = "pg_database, aclexplode(coalesce(datacl, acldefault('d', datdba)))";
    session.select(&format!(
        "array(select distinct format('revoke all on database %I from %s cascade', datname,
                case grantee when 0 then 'public' else grantee::regrole::text end)
            from {rights} where datname = {next})
        || array(select format('grant %s on database %I', privilege_type, {next}) || {TO_GRANTEE}
            from {rights} where datname = {live})",
        live = quote_text(live),
        next = quote_text(next),
    ))
}

/// A query for the statements that repeat the default privileges of the roles that meet the condition, for `role`.
pub fn select_default_grants(role: &str, condition: &str) -> String {
    format!(
        "select format('alter default privileges for role %s %s grant %s on %s', {role},
            'in schema ' || nullif(defaclnamespace, 0)::regnamespace::text, privilege_type,
            case defaclobjtype when 'r' then 'tables' when 'S' then 'sequences' when 'f' then 'functions'
                when 'T' then 'types' when 'n' then 'schemas' else 'large objects' end) || {TO_GRANTEE}
        from pg_default_acl, aclexplode(defaclacl) where grantee <> defaclrole and {condition}"
    )
}

/// The statements that give other roles what they have now, and that keep from everybody what has been revoked. Each
/// runs as the owner of its object, because the other version may have a superuser's object under the same name.
pub fn list_object_grants(session: &mut PsqlSession) -> anyhow::Result<Vec<String>> {
    session.select(&format!(
        "array(with objects (target, columns, owner, rights) as (
            select 'schema ' || oid::regnamespace::text, '', nspowner, nspacl from pg_namespace
                where oid >= 16384 or nspname = 'public'
            union all select 'table ' || oid::regclass::text, '', relowner, relacl from pg_class
                where oid >= 16384 and relpersistence <> 't'
            union all select 'table ' || oid::regclass::text, format('(%I)', attname), relowner, attacl
                from pg_attribute join pg_class on oid = attrelid
                where oid >= 16384 and relpersistence <> 't' and not attisdropped
            union all select 'routine ' || oid::regprocedure::text, '', proowner, proacl from pg_proc where oid >= 16384)
        select format('set local role %s; grant %s %s on %s', owner::regrole, privilege_type, columns, target) || {TO_GRANTEE}
            from objects, aclexplode(rights) where grantee <> owner
        union all select format('set local role %s; revoke all on routine %s from public', proowner::regrole, oid::regprocedure)
            from pg_proc where oid >= 16384 and proacl is not null and not exists (select from aclexplode(proacl) where grantee = 0)
        union all select 'set local role none; ' || statement from ({}) defaults (statement))",
        select_default_grants("defaclrole::regrole", "true")
    ))
}

/// Skips the statements about objects that this version does not have.
pub fn repeat_grants(session: &mut PsqlSession, statements: &[String]) -> anyhow::Result<()> {
    let body = format!(
        "declare statement text;
        begin
            foreach statement in array {} loop
                begin
                    execute statement;
                exception when undefined_table or undefined_column or undefined_function or undefined_object
                    or invalid_schema_name or wrong_object_type or invalid_grant_operation or insufficient_privilege then null;
                end;
            end loop;
        end",
        quote_texts(statements)
    );
    session.execute(&format!("do {}", quote_text(&body)))
}
