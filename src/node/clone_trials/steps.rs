//! Times the steps of a rehearsed release, and samples the locks that they hold in the clone's PostgreSQL.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use futures::StreamExt;
use quorate_host::lock::lock;
use quorate_host::ports::{ExecCommand, ExecEvent, RunningExec};
use quorate_model::database::{CLIENT_ACTION, DatabaseKind, MEMBER_ARGUMENT};
use quorate_model::ids::{GroupName, InstanceId, ServiceName};
use quorate_model::observation::{InstancePhase, InstanceReport};
use quorate_model::project_clone::ClonePurpose;
use quorate_model::project_clone::findings::{LockMeter, StepCost, TableLock};
use quorate_model::spec::{ServiceRole, ServiceSpec, Workload};
use quorate_model::units::Millis;
use quorate_state::State;
use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::context::NodeContext;

const ROUND_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// A longer line is no answer to the query, whatever the container calls `psql`.
const MAX_SAMPLE_BYTES: usize = 1 << 20;
const MAX_STEPS: usize = 16;
/// One line for each sample. A table that the step itself is creating is not in `pg_class` yet, and delays nobody.
const LOCK_QUERY: &str = "select coalesce(jsonb_agg(distinct jsonb_build_array(c.relname, l.mode = 'AccessExclusiveLock')), '[]') \
    from pg_catalog.pg_locks l join pg_catalog.pg_class c on c.oid = l.relation \
    where l.granted and c.relkind in ('r', 'p', 'm') and c.relpersistence <> 't' \
    and l.database = (select oid from pg_catalog.pg_database where datname = current_database()) \
    and l.mode in ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock') \\watch 0.1\n";
/// The official image and those that derive from it trust the local socket.
const PSQL_IN_CONTAINER: &str = r#"PGPASSWORD="${POSTGRES_PASSWORD:-}" exec psql -XAtqw -U "${POSTGRES_USER:-postgres}" -d "${POSTGRES_DB:-${POSTGRES_USER:-postgres}}""#;

/// Runs until the node ends.
pub(crate) async fn measure_rehearsals(context: Arc<NodeContext>) {
    let mut table_changes = context.replica.table_changes.clone();
    let mut tasks = JoinSet::new();
    let mut measured = BTreeSet::new();
    loop {
        let seen = *table_changes.borrow_and_update();
        let state = context.applied_state();
        let clones = state.project_clones.iter();
        let own = clones.filter(|(_, it)| {
            it.order.purpose == ClonePurpose::Rehearsal && it.order.node == *context.node_id()
        });
        let running = BTreeSet::from_iter(own.filter_map(|(name, clone)| {
            Some((name.clone(), clone.since, state.candidates.get(name)?.number))
        }));
        for (clone, _, release) in running.difference(&measured) {
            tasks.spawn(measure_release(context.clone(), clone.clone(), *release));
        }
        measured = running;
        drop(state);
        tokio::select! {
            changed = table_changes.wait_for(|now| *now != seen) => if changed.is_err() { return },
            Some(_) = tasks.join_next() => {}
        }
    }
}

fn list_instances(
    context: &NodeContext,
    state: &State,
    clone: &GroupName,
) -> Vec<(Arc<ServiceSpec>, InstanceReport)> {
    let Some(instances) = &context.local_work.instances else { return Vec::new() };
    let services = state.list_clone_services(clone).into_iter();
    services
        .filter_map(|it| Some((it.spec.clone(), instances.find_slot(&it.spec.name.first_slot())?.instance?)))
        .collect()
}

fn list_steps(context: &NodeContext, state: &State, clone: &GroupName) -> Vec<InstanceReport> {
    let all = list_instances(context, state, clone).into_iter();
    all.filter(|(spec, _)| spec.role() == ServiceRole::Step).map(|(_, instance)| instance).collect()
}

/// Changes the steps of this release, unless a later release has taken its place.
fn change_steps(
    context: &NodeContext,
    clone: &GroupName,
    release: u64,
    change: impl FnOnce(&mut Vec<StepCost>),
) {
    let mut all = lock(&context.clone_findings);
    if let Some(findings) = all.get_mut(clone).filter(|findings| findings.release == release) {
        change(&mut findings.steps);
    }
}

async fn measure_release(context: Arc<NodeContext>, clone: GroupName, release: u64) {
    {
        let mut all = lock(&context.clone_findings);
        let findings = all.entry(clone.clone()).or_default();
        (findings.release, findings.steps) = (release, Vec::new());
    }
    let watch_locks = async {
        loop {
            if let Err(why) = sample_locks(&context, &clone, release).await {
                tracing::debug!(%clone, "its locks are not watched: {why:#}");
            }
            sleep(RETRY_DELAY).await;
        }
    };
    tokio::select! {
        () = time_steps(&context, &clone, release) => {}
        _ = watch_locks => {}
    }
    context.wakeups.early_heartbeat.notify_one();
}

/// Ends with the release.
async fn time_steps(context: &NodeContext, clone: &GroupName, release: u64) {
    let has_ended = |instance: &InstanceReport| !instance.phase.may_run();
    let earlier = list_steps(context, &context.applied_state(), clone).into_iter().filter(has_ended);
    let earlier = Vec::from_iter(earlier.map(|instance| instance.id));
    loop {
        let state = context.applied_state();
        let is_running = state.candidates.get(clone).is_some_and(|candidate| candidate.number == release);
        let mut instances = list_steps(context, &state, clone);
        instances.retain(|instance| instance.has_run() && !earlier.contains(&instance.id));
        change_steps(context, clone, release, |steps| {
            steps.iter_mut().for_each(|step| step.has_ended = true);
            instances.iter().for_each(|instance| record_time(steps, instance));
        });
        if !is_running {
            return;
        }
        sleep(ROUND_INTERVAL).await;
    }
}

fn record_time(steps: &mut Vec<StepCost>, instance: &InstanceReport) {
    let name: &ServiceName = &instance.id.slot.service;
    if steps.len() < MAX_STEPS && steps.iter().all(|known| known.step != *name) {
        steps.push(StepCost {
            step: name.clone(),
            took: Millis(0),
            has_ended: false,
            has_watched_locks: false,
            longest_lock: None,
        });
    }
    let Some(step) = steps.iter_mut().find(|known| known.step == *name) else { return };
    step.has_ended = !instance.phase.may_run();
    step.took = match instance.phase {
        InstancePhase::Running => instance.phase_age,
        InstancePhase::Exited(_) => instance.last_run_length,
        _ => step.took,
    };
}

fn is_postgres_container(spec: &ServiceSpec) -> bool {
    let Workload::Container(container) = &spec.workload else { return false };
    let name = container.image.rsplit('/').next().unwrap_or_default();
    ["postgres", "postgis", "pgvector", "timescaledb"].iter().any(|known| name.starts_with(known))
}

/// Starts `psql` beside the clone's own server, or else in its database container.
async fn start_client(context: &NodeContext, clone: &GroupName) -> anyhow::Result<RunningExec> {
    let exec = context.local_work.instances.as_ref().context("this node runs no instances")?.exec_interface();
    let running = list_instances(context, &context.applied_state(), clone);
    let find = |is_wanted: fn(&ServiceSpec) -> bool| -> Option<&InstanceId> {
        running.iter().find(|(spec, instance)| is_wanted(spec) && instance.is_healthy()).map(|(_, it)| &it.id)
    };
    let command = |words: &[&str]| ExecCommand {
        words: words.iter().map(|it| (*it).to_owned()).collect(),
        terminal: None,
    };
    let started = if let Some(server) = find(|spec| spec.database.is_some()) {
        // A session would be in the way of the load, which renames the database.
        let state = context.applied_state();
        state
            .find_project_slot(clone)
            .and_then(|slot| state.data_home(&slot))
            .context("it has no data yet")?;
        let access = context.find_database_access(clone).await?;
        let variables = [
            ("PGHOST", access.host),
            ("PGPORT", access.port.to_string()),
            ("PGUSER", access.user),
            ("PGPASSWORD", access.password.expose().to_owned()),
            ("PGDATABASE", access.database.to_string()),
        ];
        let variables = BTreeMap::from(variables.map(|(name, value)| (name.to_owned(), value)));
        let words = [
            "/proc/self/exe",
            MEMBER_ARGUMENT,
            DatabaseKind::Postgres.name(),
            CLIENT_ACTION,
            "psql",
            "-XAtqw",
        ];
        exec.start_guest(server, command(&words), variables).await
    } else {
        let container = find(is_postgres_container).context("no PostgreSQL of it runs")?;
        exec.start_exec(container, command(&["/bin/sh", "-c", PSQL_IN_CONTAINER])).await
    };
    started.map_err(anyhow::Error::msg)
}

async fn sample_locks(context: &NodeContext, clone: &GroupName, release: u64) -> anyhow::Result<()> {
    let mut client = start_client(context, clone).await?;
    client.stdin.write_all(LOCK_QUERY.as_bytes()).await?;
    client.stdin.flush().await?;
    let begun = Instant::now();
    let mut meter = LockMeter::default();
    let mut output = Vec::new();
    loop {
        match client.events.next().await {
            Some(ExecEvent::Stdout(piece)) if output.len() < MAX_SAMPLE_BYTES => {
                output.extend_from_slice(&piece);
            }
            Some(ExecEvent::Stderr(piece)) => bail!("psql says: {:.200}", String::from_utf8_lossy(&piece)),
            _ => bail!("psql has ended"),
        }
        while let Some(end) = output.iter().position(|byte| *byte == b'\n') {
            let line = Vec::from_iter(output.drain(..=end));
            let Ok(locks) = serde_json::from_slice(&line) else { continue };
            let longest = meter.add_sample(Millis(u64::try_from(begun.elapsed().as_millis())?), locks);
            change_steps(context, clone, release, |steps| record_lock(steps, longest.as_ref()));
        }
    }
}

/// The server does not say which container holds a lock, so it counts for every step that is running.
fn record_lock(steps: &mut [StepCost], lock: Option<&TableLock>) {
    for step in steps.iter_mut().filter(|step| !step.has_ended) {
        step.has_watched_locks = true;
        if let Some(lock) =
            lock.filter(|lock| step.longest_lock.as_ref().is_none_or(|it| it.held < lock.held))
        {
            step.longest_lock = Some(TableLock { table: format!("{:.63}", lock.table), ..lock.clone() });
        }
    }
}
