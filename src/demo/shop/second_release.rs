//! Deploys the shop's second release, at a moment when that disturbs nothing that the user does.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_model::spec::ServiceSpec;
use tokio::time::{Instant, sleep};

use super::VisitedCluster;
use crate::readiness::{describe_unready_nodes, describe_unready_services, draw_client_name};
use crate::sample_services::SHOP;

/// The first release serves this long, so that its response time is recorded.
const FIRST_RELEASE_TIME: Duration = Duration::from_secs(12);
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

pub(super) async fn deploy_when_calm(cluster: Arc<VisitedCluster>, file: String) {
    let due = Instant::now() + FIRST_RELEASE_TIME;
    let mut first_specs = None;
    while let Err(error) = try_deploy(&cluster, &file, due, &mut first_specs).await {
        tracing::debug!(%error, "the second release of the shop waits");
        sleep(RETRY_INTERVAL).await;
    }
}

/// Succeeds without a deploy if the user has changed the project, because the release would undo that change.
async fn try_deploy(
    cluster: &VisitedCluster,
    file: &str,
    due: Instant,
    first_specs: &mut Option<Vec<Arc<ServiceSpec>>>,
) -> anyhow::Result<()> {
    let first = cluster.nodes.first().context("a demo has at least one node")?;
    let mut client = cluster.connect(first).await?;
    let view = client.read_view().await?;
    let specs: Vec<Arc<ServiceSpec>> = view
        .services
        .values()
        .filter(|service| service.group.as_ref().is_some_and(|group| group.as_str() == SHOP))
        .map(|service| service.spec.clone())
        .collect();
    if *first_specs.get_or_insert_with(|| specs.clone()) != specs {
        return Ok(());
    }
    ensure!(Instant::now() >= due, "the first release is too young");
    ensure!(cluster.list_faults().is_empty(), "a link has a fault");
    let nodes: Vec<String> = view.nodes.keys().map(ToString::to_string).collect();
    let services: Vec<String> = specs.iter().map(|spec| spec.name.to_string()).collect();
    let trouble =
        describe_unready_nodes(&view, &nodes).or_else(|| describe_unready_services(&view, &services));
    match trouble {
        Some(trouble) => Err(anyhow::Error::msg(trouble)),
        None => client.deploy_services(file, Some(SHOP), &draw_client_name()).await,
    }
}
