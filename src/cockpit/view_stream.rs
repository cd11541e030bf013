//! Streams views from one node, and switches to the next node when the stream fails. Each switch is reported to the
//! cockpit.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Context;
use quorate_host::lock::lock;
use quorate_model::access::Role;
use quorate_model::ids::NodeId;
use quorate_proto::access_service_client::AccessServiceClient;
use quorate_proto::error::ApiError;
use quorate_proto::view_service_client::ViewServiceClient;
use quorate_proto::{GetCallerRequest, WatchViewRequest};
use quorate_transport::{ClusterSecret, SecretInterceptor};
use quorate_tui::{ClusterConnection, Feed, Msg};
use quorate_view::ClusterView;
use quorate_view::delta::ViewAssembler;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::contexts::remember_nodes;
use crate::node_channel::{NodeChannel, connect_for_bulk, connect_node};
use crate::saved_addresses::is_host_and_port;

/// The maximum size of one message. Even the view of the largest supported cluster arrives in smaller pieces.
pub(super) const MAX_VIEW_BYTES: usize = 16 << 20;
/// If a node accepts the call but sends nothing for this long, the next node is tried.
const FIRST_VIEW_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a round in which no node answered.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const LEARN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_ENDPOINTS: usize = 2_000;

/// The connection to the attached node, shared by all tasks that call it.
pub(super) struct AttachedNode {
    secret_text: String,
    endpoint: watch::Sender<Option<String>>,
    /// Tells the task that follows the views to continue with the first endpoint.
    redirect: watch::Sender<()>,
    secret: SecretInterceptor,
    endpoints: Mutex<Vec<String>>,
    channel: watch::Sender<Option<NodeChannel>>,
    view: watch::Sender<Option<Arc<ClusterView>>>,
}

impl AttachedNode {
    pub(super) fn new(endpoints: Vec<String>, secret_text: String) -> anyhow::Result<Self> {
        Ok(Self {
            secret: SecretInterceptor::new(ClusterSecret::new(&secret_text)?),
            secret_text,
            endpoint: watch::channel(None).0,
            redirect: watch::channel(()).0,
            endpoints: Mutex::new(endpoints),
            channel: watch::channel(None).0,
            view: watch::channel(None).0,
        })
    }

    pub(super) fn secret_text(&self) -> &str {
        &self.secret_text
    }

    pub(super) fn current_endpoint(&self) -> Option<String> {
        self.endpoint.borrow().clone()
    }

    /// Switches to another node's views. If that node does not answer, the current node stays attached.
    pub(super) async fn attach_to(&self, node: &NodeId) -> anyhow::Result<()> {
        let view = self.latest_view().context("no node answers")?;
        let endpoint = view
            .nodes
            .get(node)
            .and_then(|node| node.endpoints.get("grpc"))
            .context("its address is not known")?;
        let probe = async {
            let mut client = ViewServiceClient::new(connect_node(endpoint, &self.secret).await?)
                .max_decoding_message_size(MAX_VIEW_BYTES);
            let first =
                async { client.watch(WatchViewRequest::default()).await?.into_inner().message().await };
            anyhow::Ok(first.await.map_err(|status| ApiError::from_status(&status))?)
        };
        timeout(FIRST_VIEW_TIMEOUT, probe).await.with_context(|| format!("{endpoint} does not answer"))??;
        let mut endpoints = self.lock_endpoints();
        endpoints.retain(|known| known != endpoint);
        endpoints.insert(0, endpoint.clone());
        self.redirect.send_replace(());
        Ok(())
    }

    /// Returns the current connection, waiting until there is one.
    pub(super) async fn wait_for_channel(&self) -> Option<NodeChannel> {
        let mut channels = self.channel.subscribe();
        channels.wait_for(Option::is_some).await.ok()?.clone()
    }

    /// Opens a second connection to the attached node, waiting until there is one.
    pub(super) async fn open_bulk_channel(&self) -> Option<NodeChannel> {
        self.wait_for_channel().await?;
        connect_for_bulk(&self.current_endpoint()?, &self.secret).await.ok()
    }

    /// Returns a connection to this specific node.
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

    pub(super) fn latest_view(&self) -> Option<Arc<ClusterView>> {
        self.view.borrow().clone()
    }

    fn lock_endpoints(&self) -> MutexGuard<'_, Vec<String>> {
        lock(&self.endpoints)
    }

    /// Returns the first endpoint, and moves it to the end of the list.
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
            if endpoints.len() < MAX_ENDPOINTS && !endpoints.contains(address) && is_host_and_port(address) {
                endpoints.push(address.clone());
            }
        }
    }
}

/// Sends views to the feed until the cockpit has ended.
pub(super) async fn follow_views(attached: Arc<AttachedNode>, feed: Feed) {
    let mut redirect = attached.redirect.subscribe();
    loop {
        tokio::select! {
        () = follow_any_node(&attached, &feed) => return,
        _ = redirect.changed() => drop(attached.channel.send_replace(None)),
        }
    }
}

async fn follow_any_node(attached: &AttachedNode, feed: &Feed) {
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
            let mut has_view = false;
            let outcome = follow_node(attached, feed, &endpoint, &mut has_view).await;
            attached.channel.send_replace(None);
            let Err(error) = outcome else { return };
            if has_view || lost.is_none() {
                lost = Some(endpoint.clone());
            }
            let from = lost.clone().unwrap_or(endpoint);
            let mut why = format!("{error:#}");
            // An `ApiError` comes from a node that was reached, where another address would not help.
            if attached.latest_view().is_none() && !error.is::<ApiError>() {
                why.push_str(". To try another node, quit and add --endpoint HOST:PORT to the command.");
            }
            if !feed.send(Msg::Connection(ClusterConnection::Lost { from, why })) {
                return;
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Streams views from one node. Returns `Ok` only if the cockpit has ended. Sets `has_view` once a view arrives.
async fn follow_node(
    attached: &AttachedNode,
    feed: &Feed,
    endpoint: &str,
    has_view: &mut bool,
) -> anyhow::Result<()> {
    let channel = connect_node(endpoint, &attached.secret).await?;
    let mut client = ViewServiceClient::new(channel.clone()).max_decoding_message_size(MAX_VIEW_BYTES);
    let mut stream =
        client.watch(WatchViewRequest::default()).await.map_err(|s| ApiError::from_status(&s))?.into_inner();
    let mut assembler = ViewAssembler::default();
    // Dropping this cancels the question, so that a late answer is not taken for the role in another cluster.
    let mut role_tasks = JoinSet::new();
    let mut learnt = None::<(usize, Instant)>;
    loop {
        let next = stream.message();
        let change = if *has_view {
            next.await
        } else {
            timeout(FIRST_VIEW_TIMEOUT, next).await.with_context(|| format!("{endpoint} sends nothing"))?
        };
        let change = change.map_err(|status| ApiError::from_status(&status))?;
        let change = change.with_context(|| format!("{endpoint} ended the stream"))?;
        let Some(view) = crate::messages::apply_view_change(change, &mut assembler)?.map(Arc::new) else {
            continue;
        };
        if !*has_view {
            *has_view = true;
            attached.endpoint.send_replace(Some(endpoint.to_owned()));
            role_tasks.spawn(report_role(channel.clone(), feed.clone()));
            attached.channel.send_replace(Some(channel.clone()));
            feed.send(Msg::Connection(ClusterConnection::Attached {
                to: format!("{} ({endpoint})", view.me),
            }));
        }
        // Comparing every address with all known ones is too expensive to do for every view.
        if learnt.is_none_or(|(nodes, at)| nodes != view.nodes.len() || at.elapsed() > LEARN_INTERVAL) {
            attached.learn_endpoints(&view);
            remember_nodes(&attached.secret_text, endpoint, &view);
            learnt = Some((view.nodes.len(), Instant::now()));
        }
        attached.view.send_replace(Some(view.clone()));
        if !feed.send(Msg::View(view)) {
            return Ok(());
        }
    }
}

/// Sends the caller's role to the cockpit. Nodes of releases without roles report none.
async fn report_role(channel: NodeChannel, feed: Feed) {
    if let Ok(caller) = AccessServiceClient::new(channel).get_caller(GetCallerRequest {}).await
        && let Some((_, role)) = Role::ALL.into_iter().find(|(name, _)| *name == caller.get_ref().role)
    {
        feed.send(Msg::Role(role));
    }
}
