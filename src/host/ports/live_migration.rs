//! The interface for live migration of a run between hosts. The run arrives paused, and resumes only when the target's
//! claim allows its start. Does not know how the hosts reach each other, or who decides to migrate.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_model::ids::{OperationId, SlotId};
use quorate_model::spec::ServiceSpec;
use serde::{Deserialize, Serialize};

use crate::ports::RunId;

/// What the source needs to know about the destination of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationTarget {
    /// The name that the target's engine will give it.
    pub name: String,
    /// The path of its disk there.
    pub disk: PathBuf,
    /// The hash of the disk's backing image. The image is not sent, so the target must already have it. Empty if
    /// the whole disk is sent.
    pub image_id: String,
    /// The folder for its output there.
    pub log_folder: PathBuf,
    /// The name of the folder for sockets, on both hosts.
    pub socket_folder: String,
}

impl MigrationTarget {
    pub fn takes_whole_disk(&self) -> bool {
        self.image_id.is_empty()
    }
}

/// What a target has to know before it can receive a disk that is kept as state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskDescription {
    /// The size that the guest sees.
    pub bytes: u64,
    /// The engine's record beside the disk.
    pub record: Vec<u8>,
}

#[derive(Debug)]
pub struct IncomingDisk {
    pub description: DiskDescription,
    /// The folder that will become the state folder.
    pub staging: PathBuf,
}

/// Where a target puts what arrives.
#[derive(Debug)]
pub struct ArrivalPlaces {
    pub instance_folder: PathBuf,
    pub log_folder: PathBuf,
    /// `None` for a disposable disk.
    pub kept_disk: Option<IncomingDisk>,
}

/// A unix socket that one engine opens for the other. The nodes tunnel its connections between the hosts.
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
    pub fn file_name(self) -> &'static str {
        match self {
            MigrationSocket::Engine => "engine",
            MigrationSocket::Memory => "memory",
            MigrationSocket::Disks => "disks",
        }
    }
}

/// Sockets on the source host that are proxies for those of the target host. They are removed on drop.
#[derive(Debug)]
pub struct MigrationSockets {
    /// A connection to one of these is carried to the same socket on the target host.
    pub listeners: Vec<(MigrationSocket, UnixListener)>,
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
    /// Describes the disk in a slot's state folder.
    fn describe_disk(
        &self,
        owner: &str,
        slot: &SlotId,
        state_folder: &Path,
    ) -> Result<DiskDescription, String>;
    /// Prepares to receive a run and checks that this host can run it.
    fn prepare_target<'a>(
        &'a self,
        owner: &'a str,
        operation: OperationId,
        slot: &'a SlotId,
        spec: &'a ServiceSpec,
        places: ArrivalPlaces,
    ) -> BoxFuture<'a, Result<MigrationTarget, String>>;
    /// Returns the target host's socket for a tunnelled connection, opened as a file and not connected.
    fn find_target_socket(&self, landing: &MigrationTarget, door: MigrationSocket)
    -> Result<OwnedFd, String>;
    /// Makes the sockets on the source host.
    fn create_source_sockets(&self, landing: &MigrationTarget) -> Result<MigrationSockets, String>;
    /// Sends a local run to the target. `tell` is first called when the transfer begins. Dropping the future aborts the
    /// transfer. After an error or an abort, `may_be_leaving` reports whether the run is certain to stay.
    fn send_run<'a>(
        &'a self,
        owner: &'a str,
        run: &'a RunId,
        spec: &'a ServiceSpec,
        to: &'a MigrationTarget,
        tell: SendProgress<'a>,
    ) -> BoxFuture<'a, Result<(), String>>;
    /// True if the run is being sent, or if it is not yet certain that it stays on this host.
    fn may_be_leaving<'a>(&'a self, owner: &'a str, run: &'a RunId) -> BoxFuture<'a, Result<bool, String>>;
    /// If the run of this operation has arrived completely, returns how long it kept running after the transfer began.
    /// Only the source host can confirm that the run has left.
    fn find_arrival<'a>(
        &'a self,
        owner: &'a str,
        operation: OperationId,
    ) -> BoxFuture<'a, Result<Option<Duration>, String>>;
    /// Discards what arrived for this operation and removes it from `folder`, unless the run was resumed.
    fn discard_arrival<'a>(
        &'a self,
        owner: &'a str,
        operation: OperationId,
        folder: Option<PathBuf>,
    ) -> BoxFuture<'a, Result<(), String>>;
}
