//! What this crate needs from the node that it runs in.

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use quorate_host::layout::DataLayout;
use quorate_host::ports::{ImageStore, PrepareProgress};
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::spec::{ContainerEngine, ServiceSpec};
use quorate_proto::cluster::bulk_client::BulkClient;
use quorate_state::State;
use quorate_transport::PeerChannel;

use crate::board::SupplyBoard;

pub trait SupplyNode: Send + Sync + 'static {
    fn own_name(&self) -> &NodeId;
    fn read_state(&self) -> Arc<State>;
    /// False while the State is still being replayed, and names images that nobody needs any more.
    fn is_current(&self, state: &State) -> bool;
    fn layout(&self) -> &DataLayout;
    fn board(&self) -> &SupplyBoard;
    /// Sends the board to the leader without waiting for the next heartbeat.
    fn report_now(&self);
    /// `None` on a witness.
    fn image_store(&self, engine: ContainerEngine) -> Option<&dyn ImageStore>;
    fn is_engine_usable(&self, engine: ContainerEngine) -> bool;
    /// Returns a client with a connection of its own, so that a large image holds up no other call.
    fn connect_peer(&self, address: &str) -> Result<BulkClient<PeerChannel>, String>;
    /// Returns the content of the secret with the registry logins, if there is one.
    fn read_logins(&self) -> BoxFuture<'_, Result<Option<Vec<u8>>, String>>;
    /// Unpacks an instance's artifact into `folder`, where its start will find it.
    fn stage_artifact<'a>(
        self: Arc<Self>,
        slot: SlotId,
        spec: Arc<ServiceSpec>,
        folder: PathBuf,
        report_progress: PrepareProgress<'a>,
    ) -> BoxFuture<'a, Result<(), String>>;
}
