//! Requests a page from a service of a clone. The clone's ports are private to its node, so that node asks.

use std::time::Duration;

use anyhow::{Context, anyhow};
use quorate_model::effect::StartInstance;
use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::project_clone::pages::{PageRequest, PageStatus};
use quorate_proto::cluster::Packet;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::context::NodeContext;
use crate::peers::client::{BulkCalls, decode_packet, encode_packet};

/// The first request may have to load the application, on a machine where the clone comes last.
const PAGE_TIMEOUT: Duration = Duration::from_secs(20);
const ANSWER_MARGIN: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(250);

pub(crate) async fn request_page(
    context: &NodeContext,
    clone: GroupName,
    page: PageRequest,
) -> anyhow::Result<PageStatus> {
    let state = context.applied_state();
    let node = &state.project_clones.get(&clone).context("it is no clone")?.order.node;
    if node == context.node_id() {
        return Ok(request_here(context, &clone, &page).await);
    }
    let address = &state.nodes.get(node).with_context(|| format!("{node} has left"))?.facts.api_address;
    let mut client = BulkCalls::new(context.peers.clients.own_peer_channel(address)?);
    let call = client.request_clone_page(encode_packet(&(clone, page.service, page.host, page.path)));
    let answer = timeout(PAGE_TIMEOUT + ANSWER_MARGIN, call)
        .await
        .with_context(|| format!("{node} does not answer"))?;
    answer
        .and_then(|packet| decode_packet(packet.get_ref()))
        .map_err(|status| anyhow!("{}", status.message()))
}

pub(crate) async fn answer_call(context: &NodeContext, packet: &Packet) -> Result<Packet, Status> {
    let (clone, service, host, path) = decode_packet(packet)?;
    Ok(encode_packet(&request_here(context, &clone, &PageRequest { service, host, path }).await))
}

fn find_start(context: &NodeContext, clone: &GroupName, service: &str) -> Option<StartInstance> {
    let name: ServiceName = format!("{clone}-{service}").parse().ok()?;
    let state = context.applied_state();
    state.find_clone_of(&name).filter(|(owner, _)| *owner == clone)?;
    let instances = context.local_work.instances.as_ref()?;
    let mut running = state.claims_of(&name).filter_map(|(slot, _)| instances.find_slot(slot)?.instance);
    running.find_map(|instance| instances.find_start(&instance.id))
}

/// A container without a health check counts as healthy before it listens, so a refused connection is tried again.
async fn request_here(context: &NodeContext, clone: &GroupName, page: &PageRequest) -> PageStatus {
    let ask = async {
        loop {
            if let Some(start) = find_start(context, clone, &page.service)
                && let Some(status) = quorate_executors::ask_page(&start.spec, &page.host, &page.path).await
            {
                return status;
            }
            sleep(RETRY_DELAY).await;
        }
    };
    timeout(PAGE_TIMEOUT, ask).await.ok()
}
