//! What the backups of databases need of their node: programs that run under a database's own account.

use quorate_host::beneath::OpenFolder;
use quorate_model::database::DatabaseKind;
use quorate_model::ids::{GroupName, InstanceId, NodeId, ServiceName, SlotId};
use quorate_model::project_database::access::DatabaseAccess;
use quorate_model::project_database::orders::{DatabaseAnswer, DatabaseRequest};
use quorate_model::room::CopyRoom;

/// The methods block.
pub trait DatabaseTools: Sync {
    /// Passes on the output of [`quorate_model::database::BACKUP_ACTION`], and succeeds only if that is a whole backup.
    /// While there is no output, `take` regularly gets an empty piece, so that it can give up.
    fn stream_backup(
        &self,
        member: &InstanceId,
        kind: DatabaseKind,
        take: &mut dyn FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()>;

    /// Has the server's primary carry out an order, on whichever node it runs.
    fn order_database(&self, server: &ServiceName, request: &DatabaseRequest) -> DatabaseAnswer;

    /// How a client on this node connects to the project's database now.
    fn find_database_access(&self, project: &GroupName) -> anyhow::Result<DatabaseAccess>;

    /// The room that another node has reported. An agent gets no such reports.
    fn find_room_on(&self, node: &NodeId) -> Option<CopyRoom>;

    /// Has the database's own checker read a download.
    fn verify_download(
        &self,
        member: &SlotId,
        kind: DatabaseKind,
        folder: &OpenFolder,
        is_wanted: &dyn Fn() -> bool,
    ) -> anyhow::Result<()>;
}
