//! What is checked of the server before an order changes anything.

use quorate_model::project_database::orders::{DatabaseFault, DatabaseOrder};
use serde::Deserialize;

use super::fail;
use crate::postgres::files::Postgres;
use crate::postgres::session::PsqlSession;

/// For the catalogs of a new database, and so that the other databases can go on writing.
const SPARE_BYTES: u64 = 128 << 20;
/// A load writes its size once more as WAL, of which the server keeps about this much by default.
const MAX_WAL_BYTES: u64 = 1 << 30;

#[derive(Deserialize)]
struct ServerFacts {
    is_primary: bool,
    can_commit: bool,
    is_full: bool,
    limit: u32,
}

const SELECT_SERVER: &str = "jsonb_build_object(
    'is_primary', not pg_is_in_recovery(),
    'can_commit', current_setting('synchronous_standby_names') = ''
        or exists (select from pg_stat_replication where sync_state in ('sync', 'quorum')),
    'is_full', (select count(*) from pg_stat_activity where backend_type = 'client backend')
        >= current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
            - coalesce(current_setting('reserved_connections', true)::int, 0),
    'limit', current_setting('max_connections')::int)";

pub fn check_server(session: &mut PsqlSession, order: &DatabaseOrder) -> anyhow::Result<()> {
    let server: ServerFacts = session.select(SELECT_SERVER)?;
    if !server.is_primary {
        return fail(DatabaseFault::Unreachable("its primary has changed".to_owned()));
    }
    if !server.can_commit && *order != DatabaseOrder::Inspect {
        return fail(DatabaseFault::Unreachable(
            "its primary has no replica that confirms commits".to_owned(),
        ));
    }
    // The superuser has connections in reserve, but the project's login could not follow these orders.
    let precedes_login = matches!(
        order,
        DatabaseOrder::Check { .. }
            | DatabaseOrder::Provide { .. }
            | DatabaseOrder::CheckLoad { .. }
            | DatabaseOrder::BeginLoad { .. }
    );
    if server.is_full && precedes_login {
        return fail(DatabaseFault::TooManyConnections { limit: server.limit });
    }
    Ok(())
}

pub fn find_full_server(pg: &Postgres) -> Option<DatabaseFault> {
    let server: ServerFacts = pg.connect().ok()?.select(SELECT_SERVER).ok()?;
    server.is_full.then_some(DatabaseFault::TooManyConnections { limit: server.limit })
}

/// Fails unless a database of this size fits, once `freed` bytes have been dropped.
pub fn check_room(pg: &Postgres, bytes: u64, freed: u64) -> anyhow::Result<()> {
    let needed = bytes.saturating_add(bytes.min(MAX_WAL_BYTES) + SPARE_BYTES);
    let free = pg.data.measure_room()?.free + freed;
    if free < needed { fail(DatabaseFault::NoRoom { needed, free }) } else { Ok(()) }
}
