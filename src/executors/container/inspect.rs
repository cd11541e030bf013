//! Finds the runs that an engine has for this node. Every sync lists the containers, but inspects only those that may
//! have changed.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;

use quorate_host::ports::{EngineRun, EngineRunExit, EngineRunStage, RunId};
use quorate_host::system::{ProcessStat, is_process_alive};
use quorate_model::observation::Health;
use quorate_model::spec::{ContainerEngine, parse_signal};
use serde::Deserialize;
use tokio::sync::watch;

use crate::container::engine_access::ReachableEngine;
use crate::container::image_check::{EarlyProbes, ImageCheck};
use crate::container::labels::{
    FILLER_LABEL, MEMORY_KILLS_LABEL, OWN_CHECK_LABEL, UNENFORCED_LABEL, filter_by_owner, parse_run_labels,
};
use crate::container::oci_runtime::OciRuntime;
use crate::container::raw_api::{RawApiError, escape_query};
use crate::container::usage::{CpuReading, fill_usage};
use crate::container::{errors, raw_api};

const MAX_LIST_RETRIES: usize = 5;
const LOST_MONITOR_NOTE: &str =
    "logging, because Podman's conmon for this container has died; restart the instance";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ListedContainer {
    pub(super) id: String,
    #[serde(default)]
    pub(super) state: String,
    #[serde(default)]
    status: String,
    #[serde(default)]
    labels: Option<HashMap<String, String>>,
}

impl ListedContainer {
    /// The value of a label, unless it is empty.
    pub(super) fn label(&self, key: &str) -> Option<&String> {
        self.labels.as_ref()?.get(key).filter(|value| !value.is_empty())
    }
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
    /// A signal name or number as a string. Some Podman releases send a JSON number instead.
    stop_signal: serde_json::Value,
    healthcheck: Option<ImageCheck>,
}

impl InspectedContainer {
    /// The stop signal that the container's image specifies.
    pub(super) fn stop_signal(&self) -> Option<i32> {
        let signal = &self.config.stop_signal;
        parse_signal(signal.as_str().unwrap_or(&signal.to_string())).ok()
    }
}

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

/// Podman answers with a server error if the container's process ends, or the container is removed, while it builds the
/// answer. The next answer describes the container as ended, or as not found.
async fn fetch_container(socket: &Path, name_or_id: &str) -> Result<InspectedContainer, RawApiError> {
    let path = format!("/containers/{}/json", escape_query(name_or_id));
    match raw_api::get_json(socket, &path).await {
        Err(RawApiError::Other(why))
            if why.contains("/cgroup: no such process") || why.contains("no such container") =>
        {
            raw_api::get_json(socket, &path).await
        }
        answer => answer,
    }
}

/// Inspects one container by name or id. The guard will signal the reported main process, so a pid from a rootless
/// engine is accepted only if the process belongs to that engine's account.
pub(super) async fn inspect_container(
    engine: &ReachableEngine,
    name_or_id: &str,
) -> Result<InspectedContainer, RawApiError> {
    let found = fetch_container(&engine.socket, name_or_id).await?;
    let pid = found.state.pid;
    match engine.rootless {
        Some(owner) if !owner.may_own_process(pid) => Err(RawApiError::Other(format!(
            "{}: names process {pid} as that of a container, which does not run as account {}",
            engine.socket.display(),
            owner.uid
        ))),
        _ => Ok(found),
    }
}

impl InspectedState {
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
        let health = self.health.as_ref()?;
        let last = health.log.as_ref().and_then(|log| log.last());
        let detail = last.map_or_else(String::new, |probe| errors::shorten_output(probe.output.as_bytes()));
        match health.status.as_str() {
            "starting" => Some((Health::Starting, detail)),
            "healthy" => Some((Health::Healthy, detail)),
            "unhealthy" => Some((Health::Unhealthy, detail)),
            _ => None,
        }
    }
}

/// The result of the last inspection, with the values that show whether it is still valid.
struct CachedContainer {
    state: String,
    health: String,
    main_process: Option<(u32, u64)>,
    engine_run: EngineRun,
}

/// The results of earlier listings.
#[derive(Default)]
pub(super) struct ContainerCache {
    containers: HashMap<String, CachedContainer>,
    cpu_readings: BTreeMap<RunId, CpuReading>,
    /// For the runs whose engine has not decided on their health yet.
    early_probes: BTreeMap<RunId, EarlyProbes>,
    /// The warnings that the engine returned when it created each run.
    pub(super) warnings: BTreeMap<RunId, Vec<String>>,
}

pub(super) async fn list_containers(
    engine: &ReachableEngine,
    owner: &str,
) -> Result<Vec<ListedContainer>, String> {
    let path = format!("/containers/json?all=true&{}", filter_by_owner(owner));
    let mut listed = raw_api::get_json::<Vec<ListedContainer>>(&engine.socket, &path).await;
    for _ in 0..MAX_LIST_RETRIES {
        // Podman fails the whole listing if one of its containers is removed meanwhile.
        if !matches!(&listed, Err(RawApiError::Other(why)) if why.contains("no such container")) {
            break;
        }
        listed = raw_api::get_json(&engine.socket, &path).await;
    }
    listed.map_err(RawApiError::into_message)
}

fn is_undecided(run: &EngineRun) -> bool {
    matches!(run.stage, EngineRunStage::Running(_)) && matches!(run.health, Some((Health::Starting, _)))
}

pub(super) async fn list_runs(
    engine: &ReachableEngine,
    owner: &str,
    cache: &mut ContainerCache,
    changes: &watch::Sender<u64>,
) -> Result<Vec<EngineRun>, String> {
    let listed = list_containers(engine, owner).await?;
    let mut runs = Vec::new();
    // The cache is changed in place, so that a listing that times out keeps its progress. After a restart of the engine
    // all containers have changed, and a busy host might never inspect them all within one timeout.
    let ids: HashSet<String> = listed.iter().map(|item| item.id.clone()).collect();
    cache.containers.retain(|id, _| ids.contains(id));
    for item in listed.into_iter().filter(|item| item.label(FILLER_LABEL).is_none()) {
        let labels = item.labels.unwrap_or_default();
        let Some(run) = parse_run_labels(&labels) else { continue };
        let health = item.status.rsplit_once('(').map_or("", |(_, health)| health).to_owned();
        if let Some(cached) = cache.containers.remove(&item.id)
            && cached.state == item.state
            && (cached.health == health || cached.main_process.is_none())
            && cached.main_process.is_none_or(|(pid, since)| is_process_alive(pid, since))
        {
            runs.push(cached.engine_run.clone());
            cache.containers.insert(item.id, cached);
            continue;
        }
        let inspected = match inspect_container(engine, &item.id).await {
            Ok(inspected) => inspected,
            Err(RawApiError::NotFound) => continue,
            Err(RawApiError::Other(why)) => return Err(why),
        };
        let Some(mut stage) = inspected.state.run_stage() else { continue };
        if let (EngineRunStage::Exited(exit), Some(cgroups)) = (&mut stage, &engine.podman_cgroups) {
            let before = labels.get(MEMORY_KILLS_LABEL).and_then(|count| count.parse::<u64>().ok());
            exit.oom |=
                before.is_some_and(|before| cgroups.count_memory_kills(owner, &run.instance.slot) > before);
        }
        let mut unenforced: Vec<String> =
            labels.get(UNENFORCED_LABEL).iter().flat_map(|keys| keys.split(',')).map(str::to_owned).collect();
        unenforced.extend(cache.warnings.get(&run).into_iter().flatten().cloned());
        let found =
            EngineRun { run, stage, health: inspected.state.reported_health(), usage: None, unenforced };
        if is_undecided(&found)
            && labels.get(OWN_CHECK_LABEL).is_none_or(String::is_empty)
            && let Some(check) = inspected.config.healthcheck
        {
            let spawn = || EarlyProbes::spawn(engine.clone(), item.id.clone(), check, changes.clone());
            cache.early_probes.entry(found.run.clone()).or_insert_with(spawn);
        }
        let main = match found.stage {
            EngineRunStage::Running(pid) => ProcessStat::read(pid).map(|stat| (pid, stat.start_time)),
            EngineRunStage::Created | EngineRunStage::AwaitingRelease(_) | EngineRunStage::Exited(_) => None,
        };
        // Some results cannot be cached: Podman's listing omits the result of its own health check, and a container
        // that is neither running nor exited will change soon.
        let is_cacheable = match found.stage {
            EngineRunStage::Running(_) => main.is_some() && (found.health.is_none() || !health.is_empty()),
            EngineRunStage::Exited(_) => true,
            EngineRunStage::Created | EngineRunStage::AwaitingRelease(_) => false,
        };
        runs.push(found.clone());
        if is_cacheable && inspected.state.status == item.state {
            cache.containers.insert(
                item.id,
                CachedContainer { state: item.state, health, main_process: main, engine_run: found },
            );
        }
    }
    cache.early_probes.retain(|run, _| runs.iter().any(|item| item.run == *run && is_undecided(item)));
    for item in &mut runs {
        if engine.engine == ContainerEngine::Podman
            && let EngineRunStage::Running(pid) = item.stage
            && OciRuntime::has_lost_monitor(pid)
        {
            item.unenforced.push(LOST_MONITOR_NOTE.to_owned());
        }
        if let Some(verdict) = cache.early_probes.get(&item.run).and_then(EarlyProbes::verdict) {
            item.health = Some(verdict);
        }
    }
    cache.warnings.retain(|run, _| runs.iter().any(|item| item.run == *run));
    if engine.rootless.is_some() {
        fill_usage(&mut runs, &mut cache.cpu_readings);
    }
    Ok(runs)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;

    use super::*;

    /// The path of a socket may have only 107 bytes, which a long TMPDIR leaves no room for.
    fn make_socket_folder() -> tempfile::TempDir {
        tempfile::tempdir_in("/tmp").unwrap()
    }

    /// Plays an engine that gives these answers in turn.
    fn spawn_engine(socket: &Path, answers: Vec<(u16, &'static str)>) {
        let listener = UnixListener::bind(socket).unwrap();
        tokio::spawn(async move {
            for (status, body) in answers {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert_ne!(stream.read(&mut [0; 1024]).await.unwrap(), 0);
                let answer = format!("HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
        });
    }

    async fn fetch_from(answers: [(u16, &'static str); 2]) -> Result<InspectedContainer, RawApiError> {
        let dir = make_socket_folder();
        let socket = dir.path().join("podman.sock");
        spawn_engine(&socket, answers.to_vec());
        fetch_container(&socket, "web").await
    }

    #[tokio::test]
    async fn an_interrupted_listing_continues_with_the_containers_that_it_has_not_inspected() {
        let listing = r#"[
            {"Id":"a","State":"exited","Labels":{"quorate.slot":"web/0","quorate.token":"1.5","quorate.restart":"0"}},
            {"Id":"b","State":"exited","Labels":{"quorate.slot":"web/1","quorate.token":"1.6","quorate.restart":"0"}}
        ]"#;
        let exited = r#"{"State":{"Status":"exited","Pid":0,"StartedAt":"2026-01-01T00:00:00Z"}}"#;
        let busy = r#"{"message":"busy"}"#;
        let dir = make_socket_folder();
        let socket = dir.path().join("docker.sock");
        spawn_engine(
            &socket,
            vec![(200, listing), (200, exited), (500, busy), (200, listing), (200, exited)],
        );
        let engine = ReachableEngine::assume_at(&socket);
        let mut cache = ContainerCache::default();
        let changes = watch::Sender::new(0);
        assert!(list_runs(&engine, "owner", &mut cache, &changes).await.is_err());
        assert_eq!(list_runs(&engine, "owner", &mut cache, &changes).await.unwrap().len(), 2);
    }

    #[tokio::test]
    async fn a_container_that_ends_while_podman_describes_it_is_inspected_again() {
        let answers = [
            (500, r#"{"cause":"no such process","message":"read /proc/42/cgroup: no such process"}"#),
            (200, r#"{"State":{"Status":"exited","Pid":0}}"#),
        ];
        let found = fetch_from(answers).await.map_err(RawApiError::into_message).unwrap();
        assert_eq!(found.state.status, "exited");
    }

    #[tokio::test]
    async fn a_container_that_is_removed_while_podman_describes_it_is_not_found() {
        let answers = [
            (500, r#"{"cause":"no such container","message":"container b8 does not exist in database"}"#),
            (404, r#"{"cause":"no such container"}"#),
        ];
        assert!(matches!(fetch_from(answers).await, Err(RawApiError::NotFound)));
    }
}
