//! One member of a replicated PostgreSQL. Every start is as a standby that receives from nobody.
//!
//! The state folder holds the data directory `pg`, and the marks that [`files`] lists. Members never read WAL from an
//! archive: it could replace a history file, lead a replica past the point where a new timeline begins, or hold up an
//! election for as long as it is slow.

mod access;
mod archive;
mod backup;
mod client;
mod clients;
mod damage;
mod election;
mod files;
mod first_data;
mod fitness;
mod follow;
mod inherited;
mod kept_sessions;
mod limits;
mod programs;
mod projects;
mod repair;
mod room;
mod server;
mod server_log;
mod session;
mod settings;
mod slots;
mod status;
mod tables;
mod wal;

use std::process::ExitCode;

pub use backup::verify_base_backup;
pub use client::run_client;
pub use files::Postgres;
pub use programs::has_server;
pub use projects::answer_order;
use quorate_model::primary::HookAnswer;

use self::kept_sessions::KeptSessions;
use crate::marks::Marks;
use crate::member::{Database, StatusCheck};
use crate::parent::Parent;

impl Database for Postgres {
    fn prepare(&self) -> anyhow::Result<()> {
        server::prepare(self)
    }

    fn run(&self, parent: &Parent) -> anyhow::Result<ExitCode> {
        server::run(self, parent)
    }

    fn position(&self) -> anyhow::Result<HookAnswer> {
        election::report_position(self)
    }

    fn init(&self) -> anyhow::Result<HookAnswer> {
        election::init(self).map(|()| HookAnswer::default())
    }

    fn promote(&self) -> anyhow::Result<HookAnswer> {
        election::promote(self).map(|()| HookAnswer::default())
    }

    fn follow(&self) -> anyhow::Result<HookAnswer> {
        follow::follow(self).map(|()| HookAnswer::default())
    }

    fn status(&self) -> anyhow::Result<HookAnswer> {
        status::report_status(self, &mut KeptSessions::default())
    }

    fn repeat_status(&self) -> StatusCheck<'_> {
        let mut sessions = KeptSessions::default();
        Box::new(move || status::report_status(self, &mut sessions))
    }

    fn send_backup(&self, scratch: &Marks) -> anyhow::Result<u64> {
        backup::send_base_backup(self, scratch)
    }

    fn describe_damage(&self) -> Option<String> {
        tables::describe_damage(self)
    }
}
