//! What backups need of the node that they run in. It is a trait so that `s3_fault_tests` can run dozens of backups at
//! once, each without a cluster.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_copies::bookings::RoomBooking;
use quorate_copies::protocol::StatePiece;
use quorate_copies::room::NoRoom;
use quorate_copies::tree_choice::LiveTree;
use quorate_host::beneath::OpenFolder;
use quorate_host::instance_folder::InstanceOwner;
use quorate_host::layout::DataLayout;
use quorate_host::system::Account;
use quorate_model::data_backup::BackupNews;
use quorate_model::ids::{AssetName, GroupName, InstanceId, NodeId, SlotId};
use quorate_model::moment::DataMoment;
use quorate_model::room::DiskAmount;
use quorate_state::State;
use quorate_state::command::{CloneAction, DataChange};

/// Captures something else at the moment at which the files are frozen. A copy may freeze several times, and shows the last.
pub trait FreezeWitness {
    /// Comes before each freeze, and prevents it by failing.
    fn prepare(&self) -> anyhow::Result<()>;
    /// Comes during the freeze, and returns within `patience`. The witness remembers whether it has succeeded.
    fn witness(&self, patience: Duration);
}

/// The methods may block, so they are called on threads for blocking work.
pub trait BackupNode: Send + Sync + 'static {
    fn name(&self) -> &NodeId;
    fn layout(&self) -> &DataLayout;
    fn state(&self) -> Arc<State>;
    /// True if this State is as new as a live lease.
    fn is_current(&self, state: &State) -> bool;
    fn is_stopping(&self) -> bool;
    fn database_tools(&self) -> Option<&dyn crate::database_tools::DatabaseTools> {
        None
    }
    fn is_healthy(&self, slot: &SlotId) -> bool;
    /// The account that the slot's data belong to.
    fn find_account(&self, slot: &SlotId) -> anyhow::Result<Account>;
    /// Whose the slot's folders are.
    fn find_owner(&self, _slot: &SlotId) -> InstanceOwner {
        InstanceOwner::Node
    }
    /// The decrypted content of this version of a configuration.
    fn read_config(&self, name: &AssetName, version: u64) -> anyhow::Result<Vec<u8>>;
    /// Opens the state folder of this generation.
    fn open_state(&self, id: &InstanceId) -> anyhow::Result<OpenFolder>;
    /// Sends the trees as they are at one moment, and returns that moment. The first is the state folder. Each piece comes
    /// with the index of its tree.
    fn send_state(
        &self,
        id: &InstanceId,
        trees: &[LiveTree<'_>],
        witness: Option<&dyn FreezeWitness>,
        send: &mut dyn FnMut(usize, StatePiece) -> anyhow::Result<()>,
    ) -> anyhow::Result<DataMoment>;
    /// Sets the reason that `why` gives for an instance that waits for this generation's folder.
    fn explain_wait(&self, id: &InstanceId, why: Option<String>);
    /// Reports to the cluster, and waits until this node's State has the report. Returns false if that did not happen.
    fn record_change(&self, slot: &SlotId, change: DataChange) -> bool;
    /// The same for a step in the life of a clone.
    fn steer_clone(&self, _clone: &GroupName, _action: CloneAction) -> bool {
        false
    }

    /// Books room on the file system that has `folder`, which may be any. Keep the booking until the data are written. A
    /// node erases data that it has put aside if that makes them fit. The error is a [`NoRoom`], and names the sizes.
    fn book_room(&self, folder: &Path, needed: DiskAmount) -> anyhow::Result<RoomBooking> {
        Ok(RoomBooking::take(folder, needed).map_err(NoRoom::AtStart)?)
    }

    /// Fails where [`Self::book_room`] would, but books and erases nothing.
    fn check_room(&self, folder: &Path, needed: DiskAmount) -> anyhow::Result<()> {
        Ok(RoomBooking::take(folder, needed).map(drop).map_err(NoRoom::AtStart)?)
    }

    fn record_news(&self, id: &InstanceId, repository: &str, news: BackupNews) -> bool {
        let repository = repository.to_owned();
        self.record_change(&id.slot, DataChange::RecordBackups { generation: id.token, repository, news })
    }
}
