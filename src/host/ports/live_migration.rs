//! The interface for moving a run from one host to another while it runs. The run is paused on the other host, until
//! the start that its claim allows resumes it. Does not know how the two hosts reach one another, nor who decides.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_core::ids::OperationId;
use quorate_core::spec::ServiceSpec;
use serde::{Deserialize, Serialize};

use crate::ports::RunId;

/// Where a run is to arrive, as its sender has to know it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationTarget {
    /// The name that the target's engine will give it.
    pub name: String,
    /// The path of its disk there.
    pub disk: PathBuf,
    /// The hash of the image below the disk, which has to be there already: it is not sent.
    pub image_id: String,
    /// The folder for its output there.
    pub log_folder: PathBuf,
    /// The name of the folder for sockets, on both hosts.
    pub socket_folder: String,
}

/// A unix socket that one engine opens for the other. Between the hosts the nodes carry its connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationSocket {
    /// The engine's own socket.
    Engine,
    /// Receives the memory.
    Memory,
    /// Receives the disks.
    Disks,
}

impl MigrationSocket {
    /// The socket's name in its folder.
    pub fn file_name(self) -> &'static str {
        match self {
            MigrationSocket::Engine => "engine",
            MigrationSocket::Memory => "memory",
            MigrationSocket::Disks => "disks",
        }
    }
}

/// Sockets on the source host that stand for those of the target host, for as long as this lives.
#[derive(Debug)]
pub struct MigrationSockets {
    /// A connection to one of these is carried to the same socket on the target host.
    pub listeners: Vec<(MigrationSocket, UnixListener)>,
    /// The folder they lie in.
    pub folder: PathBuf,
}

impl Drop for MigrationSockets {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

/// Called with the bytes sent so far, and the total.
pub type SendProgress<'a> = &'a (dyn Fn(u64, u64) + Send + Sync);

/// Moves runs between hosts while they run.
pub trait LiveMigrator: Send + Sync {
    /// Prepares for a run that is to come here, with its disk in `folder`, and checks that it could run here.
    fn prepare_target<'a>(
        &'a self,
        owner: &'a str,
        operation: OperationId,
        spec: &'a ServiceSpec,
        folder: PathBuf,
        output: PathBuf,
    ) -> BoxFuture<'a, Result<MigrationTarget, String>>;
    /// The target host's socket that a connection is carried to: opened as a file, not connected.
    fn find_target_socket(&self, landing: &MigrationTarget, door: MigrationSocket)
    -> Result<OwnedFd, String>;
    /// Makes the sockets on the source host.
    fn create_source_sockets(&self, landing: &MigrationTarget) -> Result<MigrationSockets, String>;
    /// Sends a run that runs here; `tell` is called first as it begins. Dropping the future aborts it. After an error,
    /// or after that, `may_be_leaving` says whether the run is still here.
    fn send_run<'a>(
        &'a self,
        owner: &'a str,
        run: &'a RunId,
        spec: &'a ServiceSpec,
        to: &'a MigrationTarget,
        tell: SendProgress<'a>,
    ) -> BoxFuture<'a, Result<(), String>>;
    /// Is a run being sent, or is it not certain yet that it stays?
    fn may_be_leaving<'a>(&'a self, owner: &'a str, run: &'a RunId) -> BoxFuture<'a, Result<bool, String>>;
    /// Has a run arrived here whole for this operation? If so: how long it ran on after its sending had begun. Only the
    /// source host can say whether it has left.
    fn find_arrival<'a>(
        &'a self,
        owner: &'a str,
        operation: OperationId,
    ) -> BoxFuture<'a, Result<Option<Duration>, String>>;
    /// Removes from `folder` what came for this operation, unless it was resumed.
    fn discard_arrival<'a>(
        &'a self,
        owner: &'a str,
        operation: OperationId,
        folder: Option<PathBuf>,
    ) -> BoxFuture<'a, Result<(), String>>;
}
