//! Serves a node's three ports: the one for other nodes on the runtime that must not be delayed, the API and HTTP on the other.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::access::Act;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_rustls::rustls::ServerConfig;
use tonic::service::Routes;

use crate::host;
use crate::node::agents::api_proxy;
use crate::node::context::NodeContext;
use crate::node::context::replicated_state::TokenTable;
use crate::node::handle::NodeHandle;
use crate::node::identity::data_dir;
use crate::node::peer_server::{BulkCallServer, UrgentCallServer};
use crate::node::peers::proto::bulk_server::BulkServer as BulkService;
use crate::node::peers::proto::cluster_server::ClusterServer as ClusterService;
use crate::node::peers::protocol::MAX_MESSAGE_BYTES;
use crate::node::reporting::audit_trail::AuditTrail;
use crate::node::reporting::{health_endpoints, http_server};
use crate::node::token_gate::TokenGate;
use crate::ports::{NodeApi, PeerInbox};
use crate::transport::{self, ClusterCa, ClusterSecret, ConnectionLimits, SecretLayer, ServerOptions};

/// How long a call of the API may take to arrive whole and be answered. Writes take less.
const API_CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for a call between nodes: a snapshot may be large and its link slow.
const NODE_CALL_TIMEOUT: Duration = Duration::from_secs(600);
/// Paths that need no secret.
const PUBLIC_PATHS: [&str; 1] = ["/grpc.health.v1.Health/"];

/// The one call between nodes that a join token is good for.
fn is_enrollment(path: &str) -> Option<Act> {
    (path == "/quorate.cluster.v1.Cluster/Enroll").then_some(Act::Join)
}

/// `inbox` is Raft's, which an agent does not have.
pub(super) fn start_servers(
    context: &Arc<NodeContext>,
    [node_port, api_port, http_port]: [TcpListener; 3],
    inbox: Option<Arc<dyn PeerInbox>>,
    tokens: &watch::Receiver<TokenTable>,
    audit: &AuditTrail,
) -> anyhow::Result<()> {
    let (work, control, key) = (&context.local_work.runtime, context.raft.runtime(), context.secret.clone());
    let gates = [is_enrollment, crate::api::act_of_call].map(|act_of_call| {
        TokenGate::new(tokens.clone(), act_of_call, audit.clone(), context.applied.clone())
    });
    gates.iter().for_each(|gate| drop(work.spawn(gate.clone().close_ended())));
    let [node_gate, api_gate] = gates;
    let guests = ConnectionLimits::from_descriptors(host::raise_descriptor_limit());
    let ended = |context: &Arc<NodeContext>| {
        let mut stopping = context.stopping.subscribe();
        async move {
            // A dropped sender ends it as well.
            drop(stopping.wait_for(|stopping| *stopping).await);
        }
    };
    let cluster = ClusterService::new(UrgentCallServer(context.clone()))
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let mut nodes = Routes::new(cluster);
    if let Some(inbox) = inbox {
        nodes = nodes.add_service(transport::peer_service(inbox, context.local_epoch.clone()));
    }
    let tls = make_tls_config(context, &key)?;
    let serving = ServerOptions {
        connections: guests,
        answer_timeout: NODE_CALL_TIMEOUT,
        tls: Some(tls.clone()),
        requires_tls: context.requires_tls.clone(),
    };
    let layer = SecretLayer::new(key.clone()).with_tokens(node_gate);
    let served = transport::serve(node_port, nodes, layer, serving, ended(context));
    control.spawn(log_server_error("node-to-node", served));
    let bulk = BulkService::new(BulkCallServer(context.clone())).max_encoding_message_size(MAX_MESSAGE_BYTES);
    let (reporter, health_service) = tonic_health::server::health_reporter();
    let layer = SecretLayer::new(key).with_tokens(api_gate);
    let (public, rest) = if context.options.config.agent {
        (api_proxy::build_routes(context.clone()), api_proxy::build_http_router())
    } else {
        let port: Arc<dyn NodeApi> = Arc::new(NodeHandle(context.clone()));
        // The layer before the routes has refused callers without the secret.
        let public = crate::api::build_routes(port.clone(), Ok)?;
        let check = http_server::check_callers_by(layer.clone(), context.requires_tls.clone());
        (public.clone(), crate::api::rest::build_router(port, public, check))
    };
    let api = public.add_service(bulk).add_service(health_service);
    let serving = ServerOptions {
        connections: guests,
        answer_timeout: API_CALL_TIMEOUT,
        tls: Some(tls.clone()),
        requires_tls: context.requires_tls.clone(),
    };
    let served =
        transport::serve(api_port, api, layer.with_open_paths(&PUBLIC_PATHS), serving, ended(context));
    work.spawn(log_server_error("API", served));
    work.spawn(http_server::serve_http(
        http_port,
        rest.merge(health_endpoints::health_routes(context.clone())),
        guests,
        tls,
        ended(context),
    ));
    work.spawn(health_endpoints::report_serving_status(
        context.clone(),
        reporter,
        crate::api::service_names(),
    ));
    Ok(())
}

/// What this node serves with. Leaves the CA's certificate in the data directory, for clients of other makers.
fn make_tls_config(context: &NodeContext, key: &ClusterSecret) -> anyhow::Result<Arc<ServerConfig>> {
    data_dir::save_ca_certificate(&context.options.data_dir, &ClusterCa::from_secret(key)?.to_pem())?;
    let facts = &context.static_facts;
    let mut hosts: Vec<String> = facts.endpoints.iter().map(|endpoint| endpoint.host.clone()).collect();
    hosts.push(host::name());
    transport::make_server_config(key, &hosts)
}

async fn log_server_error(what: &'static str, served: impl Future<Output = anyhow::Result<()>>) {
    if let Err(error) = served.await {
        tracing::error!("the {what} server ended: {error:#}");
    }
}
