//! Rehearses a third release of the shop, whose migration passes on an empty folder and fails on the data of `db`.
//!
//! A sealed clone needs containers and root, which the demo does without. So it copies the data and runs the step itself,
//! and records the result as `deploy --rehearse` does.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use quorate_host::layout::DataLayout;
use quorate_host::subprocess::{ProgramCall, run_program};
use quorate_host::system::wall_now;
use quorate_model::project_clone::findings::StepCost;
use quorate_model::project_clone::rehearsal::Rehearsal;
use tokio::time::{Duration, sleep};

use super::VisitedCluster;
use crate::demo_dir::node_dir;
use crate::readiness::{DemoClient, draw_client_name};
use crate::sample_services::SHOP;
use crate::sample_workload::COUNTER_FILE;

const STEP: &str = "migrate";
const STEP_LIMIT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// The release after which this one is tried.
const PRESENT_RELEASE: u64 = 2;

pub(super) async fn rehearse_when_released(cluster: Arc<VisitedCluster>) {
    while let Err(error) = try_rehearsal(&cluster).await {
        tracing::debug!(%error, "the rehearsal of the shop waits");
        sleep(RETRY_INTERVAL).await;
    }
}

async fn try_rehearsal(cluster: &VisitedCluster) -> anyhow::Result<()> {
    let mut client = cluster.connect(cluster.nodes.first().context("a demo has at least one node")?).await?;
    let present = client.read_current_release(SHOP).await?;
    ensure!(present >= PRESENT_RELEASE, "the second release is not done");
    if present > PRESENT_RELEASE {
        // The user is deploying releases of their own.
        return Ok(());
    }
    let at = wall_now();
    let copy = cluster.dir.join("rehearsal");
    std::fs::create_dir_all(&copy)?;
    std::fs::copy(find_counter(cluster, &mut client).await?, copy.join(COUNTER_FILE))?;
    let began = wall_now();
    let failure = run_migration(&copy).await?;
    let ended = wall_now();
    let step = StepCost {
        step: STEP.parse()?,
        took: ended.duration_since(began),
        has_ended: true,
        has_watched_locks: false,
        longest_lock: None,
    };
    // Only data that are younger than the demo can pass, and they would show nothing.
    ensure!(failure.is_some(), "the counter is still too small");
    let took = ended.duration_since(at);
    let rehearsal = Rehearsal { at, took, present, steps: vec![step], failure, ..Rehearsal::default() };
    client.record_rehearsal(SHOP, &rehearsal, &draw_client_name()).await
}

async fn find_counter(cluster: &VisitedCluster, client: &mut DemoClient) -> anyhow::Result<PathBuf> {
    let view = client.read_view().await?;
    let data = view.data.get("db/0").context("db has no data")?;
    let node = data.node.as_ref().context("the data of db are on no node")?;
    let layout = DataLayout::new(node_dir(&cluster.dir, node.as_str()));
    Ok(layout.instance_dir(&data.instance.parse()?).join("data").join(COUNTER_FILE))
}

/// Returns why the step has failed.
async fn run_migration(folder: &Path) -> anyhow::Result<Option<String>> {
    let call = ProgramCall::new(std::env::current_exe()?)
        .args(["workload", "--max-counter=255", "--finish-after=2", "--state"])
        .args([folder]);
    let output = run_program(call, STEP_LIMIT).await?;
    Ok((!output.status.success()).then(|| format!("the step {STEP} has failed: {}", output.last_line())))
}
