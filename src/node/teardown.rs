//! Ends what a stopped node leaves on its host: instances, their remains in the engines, and the guard. Deletes no data.
//!
//! Instances stop without a higher token, as at a shutdown, so they start again if the node is installed again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_executors::{Instances, create_executors};
use quorate_guard::{GuardClient, GuardOptions};
use quorate_host::layout::{DataLayout, guard_name};
use quorate_host::ports::{EngineRunEnd, EngineRunExit, Executor, Guard, RunId};
use quorate_model::config::Config;
use quorate_model::effect::{StartInstance, StopInstance};
use quorate_model::ids::NodeId;
use quorate_model::units::Millis;
use tokio::time::{Instant, sleep, timeout};

use crate::start::guard_arguments;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the guard may take to answer, or to kill an instance.
const GUARD_TIMEOUT: Duration = Duration::from_secs(15);
const ENGINE_TIMEOUT: Duration = Duration::from_secs(60);

/// Stops every instance with its own signal and grace period, each before those that it depends on. The session with the
/// guard lasts as long as the runtime.
pub async fn stop_instances(layout: &DataLayout, config: Option<&Config>) -> anyhow::Result<()> {
    // A guard removes its socket only once nothing runs. If it was killed, a new one adopts its instances.
    if !layout.guard_socket().exists() {
        return Ok(());
    }
    let node: NodeId = match config {
        Some(config) => config.node.clone(),
        None => "uninstall".parse()?,
    };
    let guard = Arc::new(GuardClient::connect(GuardOptions {
        program: std::env::current_exe().context("cannot find this program")?,
        layout: layout.clone(),
        node: node.clone(),
        hold_pipe: None,
        arguments: config.map(guard_arguments).unwrap_or_default(),
    }));
    guard.wait_for_guard(GUARD_TIMEOUT).await?;
    if guard.running_starts().await?.is_empty() {
        return Ok(());
    }
    let instances = Instances::new(guard.clone(), create_executors(), layout.clone(), node, Millis(0));
    instances.wait_for_first_survey(GUARD_TIMEOUT).await;
    let mut asked = BTreeSet::new();
    let mut deadline = Instant::now() + GUARD_TIMEOUT;
    loop {
        let running = guard.running_starts().await?;
        let Some(first) = running.first() else { return Ok(()) };
        let engines = instances.executor_facts();
        for start in running.iter().filter(|start| !has_dependant(start, &running)) {
            let run = RunId::of_start(start);
            if asked.insert(run.clone()) {
                let stop = build_stop(start);
                let longest = Duration::from_millis((stop.grace + start.spec.hooks.max_time_after()).0);
                deadline = deadline.max(Instant::now() + longest + GUARD_TIMEOUT);
                instances.halt_instance(stop).await?;
            }
            // An engine that was removed first reports no end. The guard still waits until the processes are gone.
            let kind = start.spec.workload.executor_kind();
            if engines.iter().any(|engine| engine.kind == kind && engine.unavailable.is_some()) {
                guard.report_engine_ended(run, EngineRunEnd::Exited(EngineRunExit::default())).await?;
            }
        }
        if Instant::now() >= deadline {
            bail!("{} has not stopped", first.id.slot);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn has_dependant(start: &StartInstance, running: &[StartInstance]) -> bool {
    let service = &start.id.slot.service;
    running.iter().any(|other| other.spec.relations().prerequisites().any(|name| name == service))
}

fn build_stop(start: &StartInstance) -> StopInstance {
    StopInstance {
        slot: start.id.slot.clone(),
        token: start.id.token,
        signal: start.spec.stop.signal,
        grace: start.spec.planned_grace(),
        because: "Quorate is being uninstalled".to_owned(),
    }
}

/// Removes this node's containers, networks, units and machines from every engine that answers. This would kill a
/// running instance, so [`stop_instances`] has to succeed first.
pub async fn clear_engines(layout: &DataLayout) -> anyhow::Result<()> {
    let owner = guard_name(layout.root());
    let mut failures = Vec::new();
    for engine in create_executors() {
        match timeout(ENGINE_TIMEOUT, clear_engine(engine.as_ref(), &owner)).await {
            Ok(Ok(())) => {}
            Ok(Err(why)) => failures.push(format!("{}: {why}", engine.kind())),
            Err(_) => failures.push(format!("{} does not answer", engine.kind())),
        }
    }
    anyhow::ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

async fn clear_engine(engine: &dyn Executor, owner: &str) -> Result<(), String> {
    if engine.survey_engine().await.is_err() {
        return Ok(());
    }
    for found in engine.list_runs(owner).await? {
        engine.remove_run(owner, &found.run).await?;
    }
    engine.remove_leftovers(owner).await
}
