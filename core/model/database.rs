//! The key `database`: what a user chooses for a PostgreSQL or Redis that Quorate runs itself, and which of the server's
//! parameters Quorate has to know about. `src/databases` holds the program that runs the members.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{AssetName, NodeId};
use crate::units::Millis;

/// The first argument with which this program runs as a part of a database's member.
pub const MEMBER_ARGUMENT: &str = "database-member";
/// The file in a member's folder that holds its [`DatabaseSpec`].
pub const SETTINGS_FILE: &str = "database.json";
/// The file in a member's folder whose first line is the password.
pub const PASSWORD_FILE: &str = "password";
/// The file in a member's folder with the server's key and certificates.
pub const TLS_FILE: &str = "tls.pem";
/// The variable with the address on which a member listens beside loopback, or `*`. A database that was deployed before
/// release 0.12 does not have it.
pub const LISTEN_VARIABLE: &str = "QUORATE_LISTEN";
/// The variable with the private addresses of a member's node on its further segments, separated by spaces.
pub const OTHER_HOSTS_VARIABLE: &str = "QUORATE_OTHER_HOSTS";
/// The same for the primary's node.
pub const PRIMARY_OTHER_HOSTS_VARIABLE: &str = "QUORATE_PRIMARY_OTHER_HOSTS";
/// Set for a member that has to listen on all addresses, although its cluster and its floating addresses are private.
pub const PRIVATE_CLIENTS_VARIABLE: &str = "QUORATE_PRIVATE_CLIENTS";
/// Set for a `status` that may go on answering, with one line after each [`STATUS_PAUSE`].
pub const REPEAT_VARIABLE: &str = "QUORATE_REPEAT_STATUS";
pub const STATUS_PAUSE: Millis = Millis(1_000);
/// The folder in the state folder that holds PostgreSQL's data.
pub const POSTGRES_FOLDER: &str = "pg";
/// The folder in the state folder that holds a verified backup, until the member has made its data of it.
pub const RESTORED_FOLDER: &str = "restored";
/// The action that writes a backup to stdout, after its expected size in 8 big-endian bytes. The last line of stderr has the
/// length of that output, or the reason for a failure.
pub const BACKUP_ACTION: &str = "back-up";
/// The action that reads a `ClusterRequest` from stdin, and writes the `DatabaseAnswer` to stdout, both as JSON.
pub const ORDER_ACTION: &str = "order";
/// The action that runs one of [`CLIENT_PROGRAMS`] as a project's login. It needs nothing of the member.
pub const CLIENT_ACTION: &str = "client";
/// What `quorate exec PROJECT` runs in the project's database.
pub const CLIENT_PROGRAMS: [&str; 4] = ["psql", "pg_dump", "pg_restore", LOAD_PROGRAM];
/// The command behind `quorate exec PROJECT --load FILE`, and its only option.
pub const LOAD_PROGRAM: &str = "load-dump";
pub const REPLACE_OPTION: &str = "--replace";
/// The action that checks a download. Its stdin is the open folder, and it needs no instance.
pub const VERIFY_ACTION: &str = "verify";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseKind {
    /// PostgreSQL 15 or later.
    Postgres,
    /// Redis 7 or later, or Valkey.
    Redis,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DatabaseSpec {
    pub kind: DatabaseKind,
    /// The configuration that holds the password.
    pub password: AssetName,
    /// The configuration that holds the server's key and certificates.
    pub tls: Option<AssetName>,
    /// The server's parameters, by their names in lower case.
    pub parameters: BTreeMap<String, String>,
    /// Lines of `pg_hba.conf`, or the rules of Redis users.
    pub access: Vec<String>,
    pub first_data: FirstData,
}

/// Where the first data of a database come from. Once a database has data, this has no effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FirstData {
    /// A new database, with these options for `initdb`.
    New(Vec<String>),
    /// A copy of the data directory at this path on this node.
    Adopted(NodeId, String),
    /// Whatever this command writes into `PGDATA`.
    Restored(Vec<String>),
}

/// The parameters of PostgreSQL 15 to 18 that only a restart changes, without those that Quorate sets. Run digests depend
/// on this list, so a change to it needs a feature level.
pub const POSTGRES_RESTART_PARAMETERS: &str = "archive_mode autovacuum_freeze_max_age autovacuum_max_workers \
    autovacuum_multixact_freeze_max_age autovacuum_worker_slots bonjour bonjour_name commit_timestamp_buffers \
    data_sync_retry debug_io_direct dynamic_shared_memory_type event_source huge_page_size huge_pages ident_file \
    ignore_invalid_pages io_max_combine_limit io_max_concurrency io_method jit_provider listen_addresses \
    logging_collector max_active_replication_origins max_connections max_files_per_process max_locks_per_transaction \
    max_logical_replication_workers max_notify_queue_pages max_pred_locks_per_transaction max_prepared_transactions \
    max_replication_slots max_wal_senders max_worker_processes min_dynamic_shared_memory multixact_member_buffers \
    multixact_offset_buffers notify_buffers old_snapshot_threshold reserved_connections serializable_buffers \
    shared_buffers shared_memory_type shared_preload_libraries subtransaction_buffers superuser_reserved_connections \
    trace_connection_negotiation track_activity_query_size track_commit_timestamp transaction_buffers \
    unix_socket_group unix_socket_permissions wal_buffers wal_decode_buffer_size wal_level";

const POSTGRES_OWNED_PARAMETERS: &str = "cluster_name config_file data_directory external_pid_file hba_file \
    hot_standby include include_dir include_if_exists port primary_conninfo primary_slot_name promote_trigger_file \
    recovery_min_apply_delay recovery_target recovery_target_action recovery_target_inclusive recovery_target_lsn \
    recovery_target_name recovery_target_time recovery_target_timeline recovery_target_xid restart_after_crash \
    sync_replication_slots synchronized_standby_slots synchronous_standby_names unix_socket_directories wal_log_hints \
    wal_retrieve_retry_interval";

const REDIS_OWNED_PARAMETERS: &str = "appenddirname appendfilename appendfsync appendonly cluster-enabled daemonize dir \
    include masterauth masteruser min-replicas-to-write no-appendfsync-on-rewrite port rename-command repl-backlog-ttl \
    replica-read-only replicaof requirepass save slave-read-only slaveof unixsocket user";

impl DatabaseKind {
    pub const ALL: [Self; 2] = [Self::Postgres, Self::Redis];

    /// The name in service files.
    pub fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Redis => "redis",
        }
    }

    /// The only file in a backup.
    pub const fn backup_file(self) -> &'static str {
        match self {
            Self::Postgres => "base.tar",
            Self::Redis => "dump.rdb",
        }
    }

    /// True if failover depends on this parameter, so that only Quorate may set it.
    pub fn owns_parameter(self, name: &str) -> bool {
        let owned = match self {
            Self::Postgres => POSTGRES_OWNED_PARAMETERS,
            Self::Redis => REDIS_OWNED_PARAMETERS,
        };
        owned.split(' ').any(|owned| owned == name)
    }

    /// True if a new value of this parameter replaces the members.
    pub fn restarts_for(self, name: &str) -> bool {
        self == Self::Redis || POSTGRES_RESTART_PARAMETERS.split(' ').any(|listed| listed == name)
    }
}

impl fmt::Display for DatabaseKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Postgres => "PostgreSQL",
            Self::Redis => "Redis",
        })
    }
}

impl DatabaseSpec {
    /// Only what a running member cannot change.
    #[must_use]
    pub fn instance_part(&self) -> Self {
        let mut part = Self { first_data: FirstData::New(Vec::new()), ..self.clone() };
        part.parameters.retain(|name, _| self.kind.restarts_for(name));
        if self.kind == DatabaseKind::Postgres {
            part.access.clear();
        }
        part
    }
}

/// Identifies the content of a [`SETTINGS_FILE`], so that a member can say which one it has seen.
pub fn digest_settings(text: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(text.as_bytes())
}
