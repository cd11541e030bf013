//! The commands that call a cluster. Every command has `--help` with examples, tables for people, `-o json` for
//! scripts, and the documented exit codes. Commands that work on this host belong to the binary, in `src/commands/`.

mod access;
mod access_logs;
mod actions;
mod alerts;
mod args;
mod artifacts;
mod backup_notes;
mod backups;
mod batch;
mod bundle;
mod catalogue;
mod certificate_bundle;
mod choices;
pub mod client;
mod clones;
pub mod cluster;
pub mod cluster_commands;
mod configs;
mod data_list;
mod database_actions;
mod deleted;
pub mod deploy;
mod deploy_summary;
pub mod discovery;
pub mod dry_run;
mod exec;
pub mod explain;
mod fence;
pub mod fetch;
mod former_logs;
mod front_wait;
mod graphs;
mod groups;
pub mod host_labels;
pub mod import;
mod incidents;
mod jobs;
mod kv;
mod links;
mod list;
mod lock;
mod log_filter;
mod log_printer;
pub mod login;
mod logs;
pub mod output_format;
pub mod past;
mod progress_line;
mod project_actions;
mod prune;
mod releases;
mod replacement;
mod report;
mod restore_point;
mod rollouts;
mod runs;
pub mod service_files;
mod sessions;
pub mod show;
pub mod snapshots;
mod stacks;
mod state;
mod state_confirm;
mod state_database;
mod state_restore;
mod state_steps;
mod state_text;
mod stop_start;
mod switchover;
pub mod table;
mod terminal;
mod variables;
pub mod version;
mod wait;
mod wait_stages;
mod what_if;
mod why;

use quorate_cockpit::command_line::with_cockpit;
use quorate_proto::error::ApiError;

pub use self::access::{RESTRICT_REMEDY, describe_unrestricted};
pub use self::actions::{NodeAction, ServiceAction};
pub use self::alerts::{RECEIVER_REMEDY, is_anybody_notified};
pub use self::args::GlobalArgs;

/// Runs a call to completion on a new single-threaded runtime.
pub fn block_on<T>(call: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let abandoned = with_cockpit(|call| call.abandoned.clone()).unwrap_or_default();
    let ended = runtime
        .map_err(|error| ApiError::from_error(&error.into()))?
        .block_on(abandoned.run_until_cancelled(call));
    ended.unwrap_or_else(|| Err(ApiError::failed("the command was stopped", "")))
}
