//! What one survivor knows of its cluster, which is all that the checks and the preview of a forced quorum need. A
//! stopped node's log is replayed, and a running node is asked, so that a preview does not disturb it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cli::client::{ApiClient, write_call};
use quorate_cli::fetch::fetch_view;
use quorate_model::ids::{Endpoint, GroupName, NodeId};
use quorate_node::recovery::offline_recovery::StoppedNode;
use quorate_proto as proto;
use quorate_proto::cluster_service_client::ClusterServiceClient;
use quorate_proto::error::ApiError;
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_raft::offline_recovery::LogPosition;
use quorate_view::ClusterView;
use quorate_view::way_back::KnownCluster;
use serde::Serialize;
use serde_json::Value;

/// The end of a survivor's log, and the cluster as of that entry.
#[derive(Debug, Default)]
pub(super) struct SurvivorLog {
    pub cluster_name: String,
    pub last: LogPosition,
    /// The last entry that this node knows to be committed.
    pub committed: u64,
    pub voter_count: usize,
    pub nodes: Vec<KnownNode>,
    pub instances: Vec<KnownInstance>,
    pub cluster: KnownCluster,
}

#[derive(Debug)]
pub(super) struct KnownNode {
    pub name: NodeId,
    pub api_addresses: Vec<String>,
    pub is_voter: bool,
    pub keeps_log: bool,
    pub is_cell: bool,
}

/// An instance that has a node, as the report's JSON lists it.
#[derive(Debug, Serialize)]
pub(super) struct KnownInstance {
    pub slot: String,
    pub node: NodeId,
    pub exclusive: bool,
    #[serde(rename = "state")]
    pub has_state: bool,
}

/// A voter that has only lost its first segment must not be taken for dead.
fn list_api_addresses(published: &str, endpoints: &[Endpoint]) -> Vec<String> {
    let all = Endpoint::list_for_api(published, endpoints);
    std::iter::once(published.to_owned()).chain(all.iter().skip(1).map(Endpoint::address)).collect()
}

impl SurvivorLog {
    pub(super) fn of_stopped_node(stopped: &StoppedNode) -> Self {
        let state = stopped.cluster_state();
        let log = stopped.log_contents();
        let nodes = state.nodes.iter().map(|(name, record)| KnownNode {
            name: name.clone(),
            api_addresses: list_api_addresses(&record.facts.api_address, &record.facts.endpoints),
            is_voter: log.voters.contains(&record.raft_id.0),
            keeps_log: record.keeps_log(),
            is_cell: record.facts.is_cell(),
        });
        let claims =
            state.slots.iter().flat_map(|(slot, record)| record.claims.iter().map(move |it| (slot, it)));
        let instances = claims.filter_map(|(slot, claim)| {
            let service = state.services.get(&slot.service)?;
            Some(KnownInstance {
                slot: slot.to_string(),
                node: claim.node.clone(),
                exclusive: service.exclusive,
                has_state: service.spec_of(claim.version).state.dir.is_some(),
            })
        });
        Self {
            cluster_name: state.cluster.name.clone(),
            last: log.last,
            committed: log.committed,
            voter_count: log.voters.len(),
            nodes: nodes.collect(),
            instances: instances.collect(),
            cluster: KnownCluster::of_state(state),
        }
    }

    /// Asks a running node. Its nodes and instances are those of the entries that it has applied.
    pub(super) async fn of_running_node(client: &mut ApiClient) -> Result<Self, ApiError> {
        let view = fetch_view(client, true).await?.view;
        let status = read_raft_status(client).await?;
        let releases = read_current_releases(client, &view).await;
        let number = |key: &str| status[key].as_u64().unwrap_or_default();
        let nodes = view.nodes.values().map(|node| KnownNode {
            name: node.name.clone(),
            api_addresses: list_api_addresses(
                node.endpoints.get("grpc").map_or("", String::as_str),
                &node.segments,
            ),
            is_voter: node.voter,
            keeps_log: !node.agent && !node.cell,
            is_cell: node.cell,
        });
        let placed = view.instances.values().filter(|row| row.token.is_some() && row.finished.is_none());
        let instances = placed.filter_map(|row| {
            Some(KnownInstance {
                slot: row.slot.clone(),
                node: row.node.clone()?,
                exclusive: view.services.get(&row.service).is_none_or(|service| service.exclusive),
                has_state: view.data.contains_key(&row.slot),
            })
        });
        Ok(Self {
            cluster_name: view.cluster.name.clone(),
            last: LogPosition { term: number("last_log_term"), index: number("last_log") },
            committed: number("committed"),
            voter_count: view.standing.voters as usize,
            nodes: nodes.collect(),
            instances: instances.collect(),
            cluster: KnownCluster::of_view(&view, &releases),
        })
    }

    pub(super) fn find_node(&self, name: &NodeId) -> Option<&KnownNode> {
        self.nodes.iter().find(|node| node.name == *name)
    }
}

/// The current release of each project. A group that has no releases answers with an error, and is left out.
async fn read_current_releases(client: &mut ApiClient, view: &ClusterView) -> BTreeMap<GroupName, u64> {
    let mut releases = BTreeMap::new();
    for group in BTreeSet::from_iter(view.services.values().filter_map(|service| service.group.as_ref())) {
        let project = format!("{group}.stack");
        let request = proto::ListReleasesRequest { project, brief: true, local: true, ..Default::default() };
        let list = write_call!(client, ServiceServiceClient::list_releases, request);
        releases.extend(list.ok().filter(|list| list.current > 0).map(|list| (group.clone(), list.current)));
    }
    releases
}

pub(super) async fn read_raft_status(client: &mut ApiClient) -> Result<Value, ApiError> {
    let status = write_call!(client, ClusterServiceClient::raft_status, proto::RaftStatusRequest {})?;
    serde_json::from_str(&status.json).map_err(|error| ApiError::from_error(&error.into()))
}
