//! Asks the node with the newest data for a standby copy, and reads its answers. Blocks on the network.

use anyhow::{Context, anyhow};
use bytes::Bytes;
use quorate_copies::manifest::{ManifestId, split_manifest};
use quorate_copies::protocol::{StandbyAnswer, StandbyRequest};
use quorate_copies::standby_update::StandbyUpdate;
use quorate_model::ids::SlotId;
use quorate_model::level::FeatureLevel;
use quorate_proto::cluster::Packet;
use quorate_state::DataHome;
use tokio::time::timeout;
use tonic::Streaming;

use super::state_transfer::{STALL_TIMEOUT, request_timeout};
use crate::context::NodeContext;
use crate::peers::client::encode_packet;
use crate::peers::protocol::decode_message;

pub(super) struct StandbyAnswers<'a> {
    context: &'a NodeContext,
    packets: Streaming<Packet>,
    unread: Option<StandbyAnswer>,
    /// The size of all messages so far, in both directions.
    pub(super) network_bytes: usize,
}

impl<'a> StandbyAnswers<'a> {
    /// Sends the manifest only if the source does not know it by its id.
    pub(super) fn request(
        context: &'a NodeContext,
        slot: &SlotId,
        home: &DataHome,
        update: &mut StandbyUpdate<'_>,
    ) -> anyhow::Result<Self> {
        let mut spent_bytes = 0;
        if let Some(id) = update.manifest_id()
            && context.applied_state().level >= FeatureLevel::V0_13
        {
            let mut answers = Self::send_request(context, slot, home, Some(id), &Bytes::new())?;
            let first = answers.read_answer()?;
            if first != StandbyAnswer::NeedsManifest {
                return Ok(Self { unread: Some(first), ..answers });
            }
            spent_bytes = answers.network_bytes;
        }
        let mut manifest = update.manifest();
        if manifest.is_empty() && update.has_base() {
            update.hash_folder()?;
            manifest = update.manifest();
        }
        let mut answers = Self::send_request(context, slot, home, None, &manifest)?;
        answers.network_bytes += spent_bytes;
        Ok(answers)
    }

    fn send_request(
        context: &'a NodeContext,
        slot: &SlotId,
        home: &DataHome,
        id: Option<ManifestId>,
        manifest: &Bytes,
    ) -> anyhow::Result<Self> {
        let state = context.applied_state();
        let source = state.nodes.get(&home.node).with_context(|| format!("{} is not known", home.node))?;
        let known = (state.level >= FeatureLevel::V0_13).then_some(StandbyRequest::Known(id));
        let last = StandbyRequest::Send(slot.clone(), home.generation, true, state.copy_count(slot).last);
        let requests = split_manifest(manifest).map(StandbyRequest::Manifest).chain(known).chain([last]);
        let packets: Vec<_> = requests.map(|request| encode_packet(&request)).collect();
        let network_bytes = packets.iter().map(|packet| packet.body.len()).sum();
        let answer = context.local_work.runtime.block_on(async {
            let mut client = context.peers.clients.bulk_calls(&source.facts.api_address)?;
            let answer =
                timeout(request_timeout(manifest), client.standby_copy(futures::stream::iter(packets))).await;
            answer.with_context(|| format!("{} does not answer", home.node))
        })?;
        let packets = answer.map_err(|status| anyhow!("{}: {}", home.node, status.message()))?.into_inner();
        Ok(Self { context, packets, unread: None, network_bytes })
    }

    pub(super) fn read_answer(&mut self) -> anyhow::Result<StandbyAnswer> {
        if let Some(answer) = self.unread.take() {
            return Ok(answer);
        }
        let runtime = &self.context.local_work.runtime;
        let next = runtime.block_on(async { timeout(STALL_TIMEOUT, self.packets.message()).await });
        let packet = next.context("the copy stalled")?.map_err(|status| anyhow!("{}", status.message()))?;
        let body = packet.context("the copy ended early")?.body;
        self.network_bytes += body.len();
        Ok(decode_message(&body)?)
    }
}
