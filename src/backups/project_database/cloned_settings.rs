//! Gives the database of a clone the settings of the original's, such as its search path and its time zone.
//!
//! A dump has no `ALTER DATABASE ... SET`. A restore needs none, since the server passes the settings of the live database
//! on to the one that replaces it. So a clone gets them in its live database, before that is replaced.

use std::time::Duration;

use anyhow::Context;
use quorate_model::ids::GroupName;

use super::client::{ClientLogin, PostgresClient, SqlSession};
use super::loading::LoadTarget;
use crate::BackupNode;

const APPLICATION: &str = "quorate clone";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// The settings of roles come last, because they override those of the database. They are read in hexadecimal, so that
/// nothing in them has to be quoted.
const READ_SETTINGS: &str = "SET search_path = ''; \
    SELECT to_json(array(SELECT encode(convert_to(setting, 'UTF8'), 'hex') FROM pg_db_role_setting, unnest(setconfig) setting \
    WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database())) \
    AND setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = session_user)) \
    AND split_part(setting, '=', 1) NOT IN ('role', 'default_transaction_read_only', 'transaction_read_only') \
    ORDER BY setrole <> 0, setdatabase <> 0))";

/// `FROM CURRENT` keeps a list a list. What only a superuser may set is left out. The load itself gets only the search path,
/// which its functions may need.
fn write_statement(settings: &[String], loaded: &str) -> String {
    let hexadecimal = settings.iter().filter(|text| text.bytes().all(|byte| byte.is_ascii_hexdigit()));
    let settings = Vec::from_iter(hexadecimal.map(String::as_str)).join(",");
    let loaded = loaded.bytes().fold(String::new(), |text, byte| format!("{text}{byte:02x}"));
    format!(
        "SET client_min_messages = error; DO $$ DECLARE setting text; name text; BEGIN \
        FOR setting IN SELECT pg_catalog.convert_from(pg_catalog.decode(it, 'hex'), 'UTF8') \
            FROM pg_catalog.unnest('{{{settings}}}'::text[]) it LOOP BEGIN \
            name := pg_catalog.split_part(setting, '=', 1); \
            PERFORM pg_catalog.set_config(name, pg_catalog.substr(setting, pg_catalog.length(name) + 2), true); \
            EXECUTE pg_catalog.format('ALTER DATABASE %I SET %I FROM CURRENT', pg_catalog.current_database(), name); \
            IF name = 'search_path' THEN EXECUTE pg_catalog.format('ALTER DATABASE %I SET search_path FROM CURRENT', \
                pg_catalog.convert_from(pg_catalog.decode('{loaded}', 'hex'), 'UTF8')); END IF; \
        EXCEPTION WHEN insufficient_privilege OR undefined_object OR invalid_parameter_value THEN NULL; END; END LOOP; \
        END $$; SELECT pg_catalog.to_json(true)"
    )
}

pub(crate) fn copy_settings(
    node: &dyn BackupNode,
    original: &GroupName,
    target: &LoadTarget<'_>,
) -> anyhow::Result<()> {
    let client = PostgresClient::find(node.name(), target.major, 0)?;
    let access =
        node.database_tools().context("this node reaches no databases")?.find_database_access(original)?;
    let open = |access| {
        SqlSession::open(&client, ClientLogin { access, database: access.database.as_str() }, APPLICATION)
    };
    let settings: Vec<String> = open(&access)?.ask(READ_SETTINGS, ANSWER_TIMEOUT, &|| Ok(()))?;
    if settings.is_empty() {
        return Ok(());
    }
    open(target.access)?
        .ask::<bool>(&write_statement(&settings, target.database), ANSWER_TIMEOUT, &|| Ok(()))
        .map(drop)
}
