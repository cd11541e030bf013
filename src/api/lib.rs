//! The public gRPC and REST API of a node. It uses the node only through [`NodeApi`], and takes the check for callers
//! as an argument.
//!
//! The API and bulk transfers share a runtime that is separate from that of Raft and heartbeats, so a slow engine or a
//! large copy never costs a lease. The runtime has two threads even on a small host. One thread would serve slightly
//! more calls there, but encoding a large view would then delay the renewal of every session.

pub mod dns;
pub mod exec;
pub mod ports;
pub mod rest;

mod access;
mod artifacts;
mod catalogue;
mod changes;
mod client_levels;
mod clones;
mod cluster;
mod configs;
mod data;
mod database_checks;
mod deploy;
mod earlier_values;
mod env_notes;
mod field_changes;
mod front_notes;
mod generated_passwords;
mod gossip;
mod history;
mod jobs;
mod kv;
mod log_search;
mod lookup;
mod member_patterns;
mod metrics;
mod nodes;
mod operator_access;
mod password_notes;
mod put_batcher;
mod read;
mod release_orders;
mod releases;
mod rollback_notes;
mod rollouts;
mod run_logs;
mod selection;
mod services;
mod sessions;
mod settings;
mod snapshot_stream;
mod stream_limit;
mod successor_wait;
mod trace_notes;
mod trends;
mod views;
mod way_back;
mod what_if;
mod write;

use std::sync::Arc;

use tonic::service::Routes;

pub use self::gossip::{build_gossip_routes, event_to_notice, gossip_error};
use crate::client_levels::ClientLevels;
use crate::ports::NodeApi;
use crate::stream_limit::StreamLimit;

/// The largest message that a caller may send. A spec or a key-value pair is at most 1 MiB.
const MAX_REQUEST_BYTES: usize = 2 * 1024 * 1024;

/// Builds all gRPC services and reflection, except the health service. They do not authenticate callers, so they must be
/// served behind a layer that does.
pub fn build_routes(node_api: Arc<dyn NodeApi>) -> anyhow::Result<Routes> {
    use quorate_proto::access_service_server::AccessServiceServer;
    use quorate_proto::artifact_service_server::ArtifactServiceServer;
    use quorate_proto::catalogue_service_server::CatalogueServiceServer;
    use quorate_proto::cluster_service_server::ClusterServiceServer;
    use quorate_proto::config_service_server::ConfigServiceServer;
    use quorate_proto::exec_service_server::ExecServiceServer;
    use quorate_proto::gossip_service_server::GossipServiceServer;
    use quorate_proto::job_service_server::JobServiceServer;
    use quorate_proto::kv_server::KvServer;
    use quorate_proto::node_service_server::NodeServiceServer;
    use quorate_proto::service_service_server::ServiceServiceServer;
    use quorate_proto::session_service_server::SessionServiceServer;
    use quorate_proto::view_service_server::ViewServiceServer;

    macro_rules! limited {
        ($server:expr) => {
            $server.max_decoding_message_size(MAX_REQUEST_BYTES)
        };
    }
    let streams = StreamLimit::default();
    let levels = ClientLevels::default();
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(quorate_proto::DESCRIPTORS)
        .build_v1()?;
    Ok(Routes::new(limited!(NodeServiceServer::new(nodes::NodesApi(node_api.clone()))))
        .add_service(limited!(ServiceServiceServer::new(services::ServicesApi(
            node_api.clone(),
            streams.clone()
        ))))
        .add_service(limited!(ClusterServiceServer::new(cluster::ClusterApi::new(node_api.clone()))))
        .add_service(limited!(AccessServiceServer::new(access::AccessApi(node_api.clone()))))
        .add_service(limited!(ExecServiceServer::new(exec::ExecApi(node_api.clone(), streams.clone()))))
        .add_service(limited!(ViewServiceServer::new(views::ViewsApi(
            node_api.clone(),
            streams.clone(),
            levels.clone()
        ))))
        .add_service(limited!(JobServiceServer::new(jobs::JobsApi(
            node_api.clone(),
            streams.clone(),
            levels
        ))))
        .add_service(limited!(SessionServiceServer::new(sessions::SessionsApi(
            node_api.clone(),
            StreamLimit::for_programs()
        ))))
        .add_service(limited!(CatalogueServiceServer::new(catalogue::CatalogueApi(
            node_api.clone(),
            StreamLimit::for_programs()
        ))))
        .add_service(limited!(ConfigServiceServer::new(configs::ConfigsApi(node_api.clone()))))
        .add_service(limited!(ArtifactServiceServer::new(artifacts::ArtifactsApi(
            node_api.clone(),
            Arc::default()
        ))))
        .add_service(limited!(GossipServiceServer::new(gossip::GossipApi::of_node(
            node_api.clone(),
            streams.clone()
        ))))
        .add_service(limited!(KvServer::new(kv::KvApi(node_api, streams))))
        .add_service(reflection))
}

/// Returns the names of the gRPC services, for per-service health checks.
pub fn service_names() -> Vec<&'static str> {
    use quorate_proto::access_service_server::SERVICE_NAME as ACCESS;
    use quorate_proto::artifact_service_server::SERVICE_NAME as ARTIFACTS;
    use quorate_proto::catalogue_service_server::SERVICE_NAME as CATALOGUE;
    use quorate_proto::cluster_service_server::SERVICE_NAME as CLUSTER;
    use quorate_proto::config_service_server::SERVICE_NAME as CONFIGS;
    use quorate_proto::exec_service_server::SERVICE_NAME as EXEC;
    use quorate_proto::gossip_service_server::SERVICE_NAME as GOSSIP;
    use quorate_proto::job_service_server::SERVICE_NAME as JOBS;
    use quorate_proto::kv_server::SERVICE_NAME as KV;
    use quorate_proto::node_service_server::SERVICE_NAME as NODES;
    use quorate_proto::service_service_server::SERVICE_NAME as SERVICES;
    use quorate_proto::session_service_server::SERVICE_NAME as SESSIONS;
    use quorate_proto::view_service_server::SERVICE_NAME as VIEWS;
    vec![
        NODES, SERVICES, CLUSTER, VIEWS, KV, ACCESS, JOBS, SESSIONS, CATALOGUE, CONFIGS, ARTIFACTS, GOSSIP,
        EXEC,
    ]
}
