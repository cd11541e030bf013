//! The stream of views: from one node as long as it sends them, then from the next, which is reported. Does not know
//! what is done with a view.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context;
use quorate_core::access::Role;
use quorate_core::ids::NodeId;
use quorate_core::view::ClusterView;
use quorate_core::view::delta::ViewAssembler;
use quorate_tui::{ClusterConnection, Feed, Msg};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::api::error::ApiError;
use crate::api::proto::access_service_client::AccessServiceClient;
use crate::api::proto::view_service_client::ViewServiceClient;
use crate::api::proto::{GetCallerRequest, WatchViewRequest};
use crate::cockpit::node_channel::{NodeChannel, connect_node};
use crate::transport::SecretInterceptor;

/// A view of the largest cluster there may be comes in pieces smaller than this.
pub(super) const MAX_VIEW_BYTES: usize = 16 << 20;
/// A node that accepts the call but sends nothing is given up for the next.
const FIRST_VIEW_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two rounds in which no node answered.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const LEARN_INTERVAL: Duration = Duration::from_secs(5);
/// No cluster has more addresses.
const MAX_ENDPOINTS: usize = 2_000;

/// The node that is attached, shared by all who call it.
#[derive(Debug)]
pub(super) struct AttachedNode {
    secret: SecretInterceptor,
    endpoints: Mutex<Vec<String>>,
    channel: watch::Sender<Option<NodeChannel>>,
    view: watch::Sender<Option<Arc<ClusterView>>>,
}

impl AttachedNode {
    pub(super) fn new(endpoints: Vec<String>, secret: SecretInterceptor) -> Self {
        let (line, view) = (watch::channel(None).0, watch::channel(None).0);
        Self { secret, endpoints: Mutex::new(endpoints), channel: line, view }
    }

    /// The present connection; waits while there is none.
    pub(super) async fn wait_for_channel(&self) -> Option<NodeChannel> {
        let mut lines = self.channel.subscribe();
        lines.wait_for(Option::is_some).await.ok()?.clone()
    }

    /// A connection to this very node.
    pub(super) async fn connect_to(&self, node: &NodeId) -> anyhow::Result<NodeChannel> {
        let view = self.latest_view().context("no node answers")?;
        let attached = self.channel.borrow().clone();
        match attached.filter(|_| view.me == *node) {
            Some(channel) => Ok(channel),
            None => {
                let endpoint = view.nodes.get(node).and_then(|node| node.endpoints.get("grpc"));
                connect_node(endpoint.context("it has left the cluster")?, &self.secret).await
            }
        }
    }

    /// The newest view.
    pub(super) fn latest_view(&self) -> Option<Arc<ClusterView>> {
        self.view.borrow().clone()
    }

    fn lock_endpoints(&self) -> MutexGuard<'_, Vec<String>> {
        self.endpoints.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the first endpoint, and puts it behind the others for the next time.
    fn next_endpoint(&self) -> Option<String> {
        let mut endpoints = self.lock_endpoints();
        let next = endpoints.first().cloned();
        if !endpoints.is_empty() {
            endpoints.rotate_left(1);
        }
        next
    }

    /// Adds the addresses of nodes that a view names.
    fn learn_endpoints(&self, view: &ClusterView) {
        let mut endpoints = self.lock_endpoints();
        for address in view.nodes.values().filter_map(|node| node.endpoints.get("grpc")) {
            if endpoints.len() < MAX_ENDPOINTS && !endpoints.contains(address) && !address.is_empty() {
                endpoints.push(address.clone());
            }
        }
    }
}

/// Sends views to the feed until the cockpit has ended.
pub(super) async fn follow_views(attached: Arc<AttachedNode>, feed: Feed) {
    let mut lost: Option<String> = None;
    loop {
        let tries = attached.lock_endpoints().len();
        for _ in 0..tries {
            let Some(endpoint) = attached.next_endpoint() else { break };
            let status = match &lost {
                Some(from) if *from != endpoint => {
                    ClusterConnection::Switching { from: from.clone(), to: endpoint.clone() }
                }
                Some(_) | None => ClusterConnection::Connecting { to: endpoint.clone() },
            };
            if !feed.send(Msg::Connection(status)) {
                return;
            }
            let mut told = false;
            let outcome = follow_node(&attached, &feed, &endpoint, &mut told).await;
            attached.channel.send_replace(None);
            let Err(error) = outcome else { return };
            if told || lost.is_none() {
                lost = Some(endpoint.clone());
            }
            let from = lost.clone().unwrap_or(endpoint);
            if !feed.send(Msg::Connection(ClusterConnection::Lost { from, why: format!("{error:#}") })) {
                return;
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Follows one node. `Ok` only if the cockpit has ended; `told` says whether any view came.
async fn follow_node(
    attached: &AttachedNode,
    feed: &Feed,
    endpoint: &str,
    told: &mut bool,
) -> anyhow::Result<()> {
    let line = connect_node(endpoint, &attached.secret).await?;
    let mut client = ViewServiceClient::new(line.clone()).max_decoding_message_size(MAX_VIEW_BYTES);
    let mut stream =
        client.watch(WatchViewRequest {}).await.map_err(|s| ApiError::from_status(&s))?.into_inner();
    let (mut assembler, mut learnt) = (ViewAssembler::default(), None::<(usize, Instant)>);
    loop {
        let next = stream.message();
        let change = if *told {
            next.await
        } else {
            timeout(FIRST_VIEW_TIMEOUT, next).await.with_context(|| format!("{endpoint} sends nothing"))?
        };
        let change = change.map_err(|status| ApiError::from_status(&status))?;
        let change = change.with_context(|| format!("{endpoint} ended the stream"))?;
        let Some(view) = change.apply_to(&mut assembler)?.map(Arc::new) else { continue };
        if !*told {
            *told = true;
            tokio::spawn(report_role(line.clone(), feed.clone()));
            attached.channel.send_replace(Some(line.clone()));
            feed.send(Msg::Connection(ClusterConnection::Attached {
                to: format!("{} ({endpoint})", view.me),
            }));
        }
        // Each address is compared with all that are known: not ten times a second.
        if learnt.is_none_or(|(nodes, at)| nodes != view.nodes.len() || at.elapsed() > LEARN_INTERVAL) {
            attached.learn_endpoints(&view);
            learnt = Some((view.nodes.len(), Instant::now()));
        }
        attached.view.send_replace(Some(view.clone()));
        if !feed.send(Msg::View(view)) {
            return Ok(());
        }
    }
}

/// A node of a release without roles names none.
async fn report_role(line: NodeChannel, feed: Feed) {
    if let Ok(caller) = AccessServiceClient::new(line).get_caller(GetCallerRequest {}).await
        && let Some((_, role)) = Role::ALL.into_iter().find(|(name, _)| *name == caller.get_ref().role)
    {
        feed.send(Msg::Role(role));
    }
}
