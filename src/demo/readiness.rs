//! The API calls and checks that take a demo from started processes to a healthy cluster: creating the join token,
//! deploying the services, and describing what is not ready yet.

use std::path::Path;

use anyhow::Context;
use quorate_cockpit::node_channel::{NodeChannel, connect_node};
use quorate_model::project_clone::rehearsal::Rehearsal;
use quorate_proto::catalogue_service_client::CatalogueServiceClient;
use quorate_proto::cluster_service_client::ClusterServiceClient;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::view_service_client::ViewServiceClient;
use quorate_proto::{
    DeployServiceRequest, GetViewRequest, JoinTokenRequest, ListCatalogueRequest, ListCatalogueResponse,
    ListReleasesRequest, RecordRehearsalRequest, RequestId, WriteOptions,
};
use quorate_transport::{ClusterSecret, SecretInterceptor};
use quorate_view::{ClusterView, JsonAnswer, NodeState};

use crate::demo_dir;

pub(super) struct DemoClient {
    channel: NodeChannel,
}

impl DemoClient {
    /// Connects to a listening node. Fails if the node has not written its secret yet.
    pub(super) async fn connect(dir: &Path, node: &str, endpoint: &str) -> anyhow::Result<Self> {
        Ok(Self {
            channel: connect_node(
                endpoint,
                &SecretInterceptor::new(ClusterSecret::new(&read_secret(dir, node)?)?),
            )
            .await?,
        })
    }

    /// The token that other nodes join with.
    pub(super) async fn create_join_token(&mut self) -> anyhow::Result<String> {
        let mut client = ClusterServiceClient::new(self.channel.clone());
        let answer = client.create_join_token(JoinTokenRequest::default()).await.map_err(to_api_error)?;
        Ok(answer.into_inner().token)
    }

    /// The view of the cluster, after a quorum round.
    pub(super) async fn read_view(&mut self) -> anyhow::Result<ClusterView> {
        let mut client = ViewServiceClient::new(self.channel.clone());
        let answer = client
            .get(GetViewRequest { local: false, selection: None })
            .await
            .map_err(to_api_error)?
            .into_inner();
        let (view, _unknown) = ClusterView::from_json(&answer.json).context("the view cannot be read")?;
        Ok(view)
    }

    pub(super) async fn read_catalogue(&mut self) -> anyhow::Result<ListCatalogueResponse> {
        let mut client = CatalogueServiceClient::new(self.channel.clone());
        Ok(client.list_catalogue(ListCatalogueRequest {}).await.map_err(to_api_error)?.into_inner())
    }

    /// Deploys services. A retry with the same `client` has the same request id, so it is applied only once.
    pub(super) async fn deploy_services(
        &mut self,
        spec: &str,
        project: Option<&str>,
        client: &str,
    ) -> anyhow::Result<()> {
        let request = DeployServiceRequest {
            spec: spec.to_owned(),
            project: project.unwrap_or_default().to_owned(),
            options: Some(build_write_options(client)),
            ..DeployServiceRequest::default()
        };
        ServiceServiceClient::new(self.channel.clone())
            .deploy_service(request)
            .await
            .map_err(to_api_error)?;
        Ok(())
    }

    /// The number of the project's newest release that is done, or 0.
    pub(super) async fn read_current_release(&mut self, project: &str) -> anyhow::Result<u64> {
        let request = ListReleasesRequest { project: project.to_owned(), ..ListReleasesRequest::default() };
        let answer = ServiceServiceClient::new(self.channel.clone()).list_releases(request).await;
        Ok(answer.map_err(to_api_error)?.into_inner().current)
    }

    /// Records a rehearsal that no release follows.
    pub(super) async fn record_rehearsal(
        &mut self,
        project: &str,
        rehearsal: &Rehearsal,
        client: &str,
    ) -> anyhow::Result<()> {
        let request = RecordRehearsalRequest {
            project: project.to_owned(),
            release: 0,
            rehearsal_json: serde_json::to_vec(rehearsal)?.into(),
            options: Some(build_write_options(client)),
        };
        ServiceServiceClient::new(self.channel.clone())
            .record_rehearsal(request)
            .await
            .map_err(to_api_error)?;
        Ok(())
    }
}

fn build_write_options(client: &str) -> WriteOptions {
    WriteOptions {
        request: Some(RequestId { client: client.to_owned(), sequence: 1, settled: 0 }),
        operator: "demo".to_owned(),
        from: "demo".to_owned(),
        ..WriteOptions::default()
    }
}

pub(super) fn draw_client_name() -> String {
    format!("demo-{:016x}", rand::random::<u64>())
}

/// The cluster's secret as a node stores it.
pub(super) fn read_secret(dir: &Path, node: &str) -> anyhow::Result<String> {
    let path = demo_dir::node_dir(dir, node).join("secret");
    let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text.trim().to_owned())
}

fn to_api_error(status: tonic::Status) -> ApiError {
    ApiError::from_status(&status)
}

/// True if retrying after this error is pointless.
pub(super) fn is_final(error: &anyhow::Error) -> bool {
    let code = error.downcast_ref::<ApiError>().map(|error| error.code);
    code.is_some_and(|code| matches!(code, ErrorCode::Usage | ErrorCode::Rejected | ErrorCode::Denied))
}

/// Describes why the nodes are not ready yet; `None` if they are.
pub(super) fn describe_unready_nodes(view: &ClusterView, nodes: &[String]) -> Option<String> {
    if !view.standing.quorum {
        return Some(view.standing.sentence.clone());
    }
    for name in nodes {
        let Some(node) = view.nodes.values().find(|node| node.name.as_str() == name) else {
            return Some(format!("node {name} was not admitted yet"));
        };
        if node.state != NodeState::Alive {
            return Some(format!("node {name}: {}; {}", node.why.verdict, node.why.because.join("; ")));
        }
    }
    // Wait for all voters: the largest odd number of nodes, up to five.
    let most = nodes.len().min(5);
    let wanted = most - (most + 1) % 2;
    let voters = view.nodes.values().filter(|node| node.voter).count();
    (voters < wanted).then(|| format!("{voters} of {wanted} voters"))
}

/// Names an instance that has fewer than `wanted` complete standby copies; `None` if there is none.
pub(super) fn describe_missing_copies(view: &ClusterView, wanted: usize) -> Option<String> {
    let exposed = view
        .data
        .values()
        .find(|data| data.standbys.iter().filter(|standby| standby.taken_at.is_some()).count() < wanted)?;
    Some(format!("{} has too few standby copies", exposed.instance))
}

/// Describes why the services are not healthy yet; `None` if they are.
pub(super) fn describe_unready_services(view: &ClusterView, services: &[String]) -> Option<String> {
    services.iter().find_map(|name| {
        let found =
            view.services.iter().find(|(service, _)| service.as_str() == name).map(|(_, service)| service);
        let Some(service) = found else { return Some(format!("service {name} is not there yet")) };
        let count = service.replicas;
        (count.healthy < count.wanted || count.wanted == 0).then(|| {
            format!(
                "service {name} has {} of {} healthy: {}",
                count.healthy, count.wanted, service.verdict.sentence
            )
        })
    })
}
