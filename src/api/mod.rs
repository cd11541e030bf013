//! The public API, gRPC and REST, over a running node. Does not know what a node is made of: it is handed a
//! [`NodeApi`] and a check for callers.

pub mod error;
pub mod log_lines;
pub mod proto;
pub mod put_client;
pub mod rest;

mod access;
mod access_table;
mod artifacts;
mod catalogue;
mod cluster;
mod configs;
mod data;
mod deploy;
mod gossip;
mod history;
mod jobs;
mod kv;
mod metrics;
mod nodes;
mod put_batcher;
mod read;
mod rollouts;
mod run_logs;
mod services;
mod sessions;
mod settings;
mod stream_limit;
mod views;
mod what_if;
mod write;

use std::sync::Arc;

use tonic::service::interceptor::InterceptedService;
use tonic::service::{Interceptor, Routes};

pub use self::access_table::act_of_call;
use self::error::{ApiError, ErrorCode};
pub use self::gossip::{build_gossip_routes, event_to_notice};
use crate::api::stream_limit::StreamLimit;
use crate::ports::NodeApi;

/// In an answer: the agent that passed the call on to the leader.
pub const AGENT_HEADER: &str = "quorate-agent";

/// The largest message a caller may send: a spec is at most 1 MiB, a key-value pair likewise.
const MAX_REQUEST_BYTES: usize = 2 * 1024 * 1024;

/// All services behind the check for callers; reflection too, health not.
pub fn build_routes(
    port: Arc<dyn NodeApi>,
    check: impl Interceptor + Clone + Send + Sync + 'static,
) -> anyhow::Result<Routes> {
    use proto::access_service_server::AccessServiceServer;
    use proto::artifact_service_server::ArtifactServiceServer;
    use proto::catalogue_service_server::CatalogueServiceServer;
    use proto::cluster_service_server::ClusterServiceServer;
    use proto::config_service_server::ConfigServiceServer;
    use proto::gossip_service_server::GossipServiceServer;
    use proto::job_service_server::JobServiceServer;
    use proto::kv_server::KvServer;
    use proto::node_service_server::NodeServiceServer;
    use proto::service_service_server::ServiceServiceServer;
    use proto::session_service_server::SessionServiceServer;
    use proto::view_service_server::ViewServiceServer;

    macro_rules! guarded {
        ($server:expr) => {
            InterceptedService::new($server.max_decoding_message_size(MAX_REQUEST_BYTES), check.clone())
        };
    }
    let streams = StreamLimit::default();
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(proto::DESCRIPTORS)
        .build_v1()?;
    Ok(Routes::new(guarded!(NodeServiceServer::new(nodes::NodesApi(port.clone()))))
        .add_service(guarded!(ServiceServiceServer::new(services::ServicesApi(
            port.clone(),
            streams.clone()
        ))))
        .add_service(guarded!(ClusterServiceServer::new(cluster::ClusterApi::new(port.clone()))))
        .add_service(guarded!(AccessServiceServer::new(access::AccessApi(port.clone()))))
        .add_service(guarded!(ViewServiceServer::new(views::ViewsApi(port.clone(), streams.clone()))))
        .add_service(guarded!(JobServiceServer::new(jobs::JobsApi(port.clone(), streams.clone()))))
        .add_service(guarded!(SessionServiceServer::new(sessions::SessionsApi(
            port.clone(),
            StreamLimit::for_programs()
        ))))
        .add_service(guarded!(CatalogueServiceServer::new(catalogue::CatalogueApi(
            port.clone(),
            StreamLimit::for_programs()
        ))))
        .add_service(guarded!(ConfigServiceServer::new(configs::ConfigsApi(port.clone()))))
        .add_service(guarded!(ArtifactServiceServer::new(artifacts::ArtifactsApi(
            port.clone(),
            Arc::default()
        ))))
        .add_service(guarded!(GossipServiceServer::new(gossip::GossipApi::of_node(
            port.clone(),
            streams.clone()
        ))))
        .add_service(guarded!(KvServer::new(kv::KvApi(port, streams))))
        .add_service(InterceptedService::new(reflection, check)))
}

/// The names of the services, for health checks of a single one.
pub fn service_names() -> Vec<&'static str> {
    use proto::access_service_server::SERVICE_NAME as ACCESS;
    use proto::artifact_service_server::SERVICE_NAME as ARTIFACTS;
    use proto::catalogue_service_server::SERVICE_NAME as CATALOGUE;
    use proto::cluster_service_server::SERVICE_NAME as CLUSTER;
    use proto::config_service_server::SERVICE_NAME as CONFIGS;
    use proto::gossip_service_server::SERVICE_NAME as GOSSIP;
    use proto::job_service_server::SERVICE_NAME as JOBS;
    use proto::kv_server::SERVICE_NAME as KV;
    use proto::node_service_server::SERVICE_NAME as NODES;
    use proto::service_service_server::SERVICE_NAME as SERVICES;
    use proto::session_service_server::SERVICE_NAME as SESSIONS;
    use proto::view_service_server::SERVICE_NAME as VIEWS;
    vec![NODES, SERVICES, CLUSTER, VIEWS, KV, ACCESS, JOBS, SESSIONS, CATALOGUE, CONFIGS, ARTIFACTS, GOSSIP]
}

/// The error for an object that does not exist.
fn not_found_error(what: &str, name: &str) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("no {what} {name:?}"), "")
}
