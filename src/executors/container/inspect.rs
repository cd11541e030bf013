//! The runs that an engine has for this node: listed each time, and inspected one by one only where that may show
//! something new.

use std::collections::{BTreeMap, HashMap};

use quorate_core::observation::Health;
use quorate_core::spec::parse_signal;
use serde::Deserialize;

use crate::executors::container::engine_access::ReachableEngine;
use crate::executors::container::errors;
use crate::executors::container::labels::{
    MEMORY_KILLS_LABEL, OWNER_LABEL, UNENFORCED_LABEL, parse_run_labels,
};
use crate::executors::container::raw_api;
use crate::executors::container::raw_api::{RawApiError, escape_query};
use crate::executors::container::usage::{CpuReading, fill_usage};
use crate::host::{ProcessStat, is_process_alive};
use crate::ports::{EngineRun, EngineRunExit, EngineRunStage, RunId};

/// How often a list is asked for again.
const MAX_LIST_RETRIES: usize = 5;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedContainer {
    id: String,
    #[serde(default)]
    state: String,
    #[serde(default)]
    status: String,
    #[serde(default)]
    labels: Option<HashMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct InspectedContainer {
    pub(super) state: InspectedState,
    #[serde(default)]
    config: ContainerConfig,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct ContainerConfig {
    /// A name, or a number as a text or, with some releases of Podman, as a number.
    stop_signal: serde_json::Value,
}

impl InspectedContainer {
    /// The signal by which it asks to be stopped, as its image has it.
    pub(super) fn stop_signal(&self) -> Option<i32> {
        let signal = &self.config.stop_signal;
        parse_signal(signal.as_str().unwrap_or(&signal.to_string())).ok()
    }
}

/// The state of a container.
#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct InspectedState {
    pub(super) status: String,
    pub(super) pid: u32,
    exit_code: i32,
    #[serde(rename = "OOMKilled")]
    oom_killed: bool,
    error: Option<String>,
    started_at: String,
    health: Option<ContainerHealth>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct ContainerHealth {
    status: String,
    log: Option<Vec<HealthLogEntry>>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct HealthLogEntry {
    output: String,
}

/// Inspects one container, by name or id. A main process that a rootless engine names is believed only if it belongs to
/// that engine's account: the guard will signal it.
pub(super) async fn inspect_container(
    reached: &ReachableEngine,
    which: &str,
) -> Result<InspectedContainer, RawApiError> {
    let found: InspectedContainer =
        raw_api::get_json(&reached.socket, &format!("/containers/{}/json", escape_query(which))).await?;
    let pid = found.state.pid;
    match reached.rootless {
        Some(owner) if !owner.may_own_process(pid) => Err(RawApiError::Other(format!(
            "{}: names process {pid} as that of a container, which does not run as account {}",
            reached.socket.display(),
            owner.uid
        ))),
        _ => Ok(found),
    }
}

impl InspectedState {
    /// Was it ever started?
    fn was_started(&self) -> bool {
        !(self.started_at.is_empty() || self.started_at.starts_with("0001-"))
    }

    /// The stage of its run; `None` for a container that is being removed.
    pub(super) fn run_stage(&self) -> Option<EngineRunStage> {
        match self.status.as_str() {
            "running" | "paused" | "stopping" if self.pid > 0 => Some(EngineRunStage::Running(self.pid)),
            "exited" | "stopped" | "dead" | "stopping" if self.was_started() => {
                Some(EngineRunStage::Exited(self.run_exit()))
            }
            "created" | "configured" | "initialized" | "exited" | "dead" => Some(EngineRunStage::Created),
            _ => None,
        }
    }

    /// An OCI runtime reports a signal as an exit code above 128.
    fn run_exit(&self) -> EngineRunExit {
        let signal = Some(self.exit_code - 128).filter(|signal| (1..=31).contains(signal));
        let code = Some(self.exit_code).filter(|code| signal.is_none() && *code >= 0);
        EngineRunExit { code, signal, oom: self.oom_killed, moved: false }
    }

    /// The reason of a failed start, if the container has one.
    pub(super) fn start_error(&self) -> Option<&str> {
        self.error.as_deref().filter(|words| !words.is_empty())
    }

    fn reported_health(&self) -> Option<(Health, String)> {
        let checked = self.health.as_ref()?;
        let last = checked.log.as_ref().and_then(|log| log.last());
        let words = last.map_or_else(String::new, |probe| errors::shorten_output(probe.output.as_bytes()));
        match checked.status.as_str() {
            "starting" => Some((Health::Starting, words)),
            "healthy" => Some((Health::Healthy, words)),
            "unhealthy" => Some((Health::Unhealthy, words)),
            _ => None,
        }
    }
}

/// The last result of an inspection, and what shows that it is still true.
struct CachedContainer {
    state: String,
    health: String,
    main_process: Option<(u32, u64)>,
    engine_run: EngineRun,
}

/// What earlier surveys found.
#[derive(Default)]
pub(super) struct ContainerCache {
    containers: HashMap<String, CachedContainer>,
    cpu_readings: BTreeMap<RunId, CpuReading>,
    /// The engine's warnings when it made a run.
    pub(super) warnings: BTreeMap<RunId, Vec<String>>,
}

/// Every run of an owner.
pub(super) async fn list_runs(
    reached: &ReachableEngine,
    owner: &str,
    memory: &mut ContainerCache,
) -> Result<Vec<EngineRun>, String> {
    let filters = serde_json::json!({"label": [format!("{OWNER_LABEL}={owner}")]}).to_string();
    let path = format!("/containers/json?all=true&filters={}", escape_query(&filters));
    let mut listed = raw_api::get_json::<Vec<ListedContainer>>(&reached.socket, &path).await;
    for _ in 0..MAX_LIST_RETRIES {
        // Podman lists nothing at all if one of its containers goes while it does.
        if !matches!(&listed, Err(RawApiError::Other(why)) if why.contains("no such container")) {
            break;
        }
        listed = raw_api::get_json(&reached.socket, &path).await;
    }
    let listed = listed.map_err(RawApiError::into_message)?;
    let (mut all, mut kept) = (Vec::new(), HashMap::new());
    for one in listed {
        let labels = one.labels.unwrap_or_default();
        let Some(run) = parse_run_labels(&labels) else { continue };
        let health = one.status.rsplit_once('(').map_or("", |(_, health)| health).to_owned();
        if let Some(known) = memory.containers.remove(&one.id)
            && known.state == one.state
            && (known.health == health || known.main_process.is_none())
            && known.main_process.is_none_or(|(pid, since)| is_process_alive(pid, since))
        {
            all.push(known.engine_run.clone());
            kept.insert(one.id, known);
            continue;
        }
        let inspected = match inspect_container(reached, &one.id).await {
            Ok(inspected) => inspected,
            Err(RawApiError::NotFound) => continue,
            Err(RawApiError::Other(why)) => return Err(why),
        };
        let Some(mut stage) = inspected.state.run_stage() else { continue };
        if let (EngineRunStage::Exited(exit), Some(part)) = (&mut stage, &reached.podman_cgroups) {
            let before = labels.get(MEMORY_KILLS_LABEL).and_then(|count| count.parse::<u64>().ok());
            exit.oom |=
                before.is_some_and(|before| part.count_memory_kills(owner, &run.instance.slot) > before);
        }
        let mut unenforced: Vec<String> =
            labels.get(UNENFORCED_LABEL).iter().flat_map(|all| all.split(',')).map(str::to_owned).collect();
        unenforced.extend(memory.warnings.get(&run).into_iter().flatten().cloned());
        let found =
            EngineRun { run, stage, health: inspected.state.reported_health(), usage: None, unenforced };
        let main = match found.stage {
            EngineRunStage::Running(pid) => ProcessStat::read(pid).map(|stat| (pid, stat.start_time)),
            EngineRunStage::Created | EngineRunStage::AwaitingRelease(_) | EngineRunStage::Exited(_) => None,
        };
        // The result of Podman's own health check is not in its list, and what is neither running nor over changes
        // soon.
        let settled = match found.stage {
            EngineRunStage::Running(_) => main.is_some() && (found.health.is_none() || !health.is_empty()),
            EngineRunStage::Exited(_) => true,
            EngineRunStage::Created | EngineRunStage::AwaitingRelease(_) => false,
        };
        all.push(found.clone());
        if settled && inspected.state.status == one.state {
            kept.insert(
                one.id,
                CachedContainer { state: one.state, health, main_process: main, engine_run: found },
            );
        }
    }
    memory.containers = kept;
    memory.warnings.retain(|run, _| all.iter().any(|one| one.run == *run));
    if reached.rootless.is_some() {
        fill_usage(&mut all, &mut memory.cpu_readings);
    }
    Ok(all)
}
