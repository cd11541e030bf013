//! Gives `quorate_supplies` its access to this node.

use std::path::PathBuf;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_assets::sealing::open_config;
use quorate_host::layout::DataLayout;
use quorate_host::ports::{ImageStore, PrepareProgress};
use quorate_model::ids::{AssetName, NodeId, SlotId};
use quorate_model::image::LOGINS_SECRET;
use quorate_model::spec::{ContainerEngine, ServiceSpec};
use quorate_state::State;
use quorate_supplies::{SupplyBoard, SupplyNode};

use super::instances::stage_artifact;
use super::load_key;
use crate::context::NodeContext;
use crate::peers::client::BulkCalls;

impl SupplyNode for NodeContext {
    fn own_name(&self) -> &NodeId {
        self.node_id()
    }

    fn read_state(&self) -> Arc<State> {
        self.applied_state()
    }

    fn is_current(&self, state: &State) -> bool {
        self.leases.current().is_some_and(|lease| state.revision >= lease.revision)
    }

    fn layout(&self) -> &DataLayout {
        &self.local_work.layout
    }

    fn board(&self) -> &SupplyBoard {
        &self.local_work.supplies
    }

    fn report_now(&self) {
        self.wakeups.early_heartbeat.notify_one();
        self.wakeups.control.notify_one();
    }

    fn image_store(&self, engine: ContainerEngine) -> Option<&dyn ImageStore> {
        Some(self.local_work.instances.as_ref()?.find_image_store(engine)?.0)
    }

    fn is_engine_usable(&self, engine: ContainerEngine) -> bool {
        let store = self.local_work.instances.as_ref().and_then(|all| all.find_image_store(engine));
        store.is_some_and(|(_, is_usable)| is_usable)
    }

    fn connect_peer(&self, address: &str) -> Result<BulkCalls, String> {
        self.peers.clients.own_peer_channel(address).map(BulkCalls::new).map_err(|error| error.to_string())
    }

    fn read_logins(&self) -> BoxFuture<'_, Result<Option<Vec<u8>>, String>> {
        let read = async move {
            let name: AssetName = LOGINS_SECRET.parse()?;
            let body = self.applied_state().configs.find_version(&name, 0).map(|(_, it)| it.content.clone());
            let Some(body) = body else { return anyhow::Ok(None) };
            let Some(key) = body.sealed_by else { anyhow::bail!("it was stored without --secret") };
            Ok(Some(open_config(&load_key(self, key).await?, &name, &body.bytes)?))
        };
        async move { read.await.map_err(|error| format!("{error:#}")) }.boxed()
    }

    fn stage_artifact<'a>(
        self: Arc<Self>,
        slot: SlotId,
        spec: Arc<ServiceSpec>,
        folder: PathBuf,
        report_progress: PrepareProgress<'a>,
    ) -> BoxFuture<'a, Result<(), String>> {
        let staging = stage_artifact(self, slot, spec, folder, report_progress);
        async move { staging.await.map_err(|error| format!("{error:#}")) }.boxed()
    }
}
