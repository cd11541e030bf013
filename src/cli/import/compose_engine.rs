//! Asks this host's Docker engine what Compose has left there. Only reads, and only with the caller's own rights.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use http_body_util::{BodyExt, Limited};
use quorate_host::http_request::send_http_request;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;

const SOCKETS: [&str; 2] = ["/run/docker.sock", "/var/run/docker.sock"];
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_ANSWER_BYTES: usize = 64 << 20;

type DockerLabels = Option<BTreeMap<String, String>>;

fn find_label<'a>(labels: &'a DockerLabels, name: &str) -> Option<&'a str> {
    labels.as_ref()?.get(&format!("com.docker.compose.{name}")).map(String::as_str)
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct DockerVolume {
    pub(super) name: String,
    pub(super) mountpoint: String,
    driver: String,
    options: DockerLabels,
    labels: DockerLabels,
}

impl DockerVolume {
    /// True if the data lie at `mountpoint` even while no container uses the volume.
    pub(super) fn is_plain_folder(&self) -> bool {
        self.driver == "local" && !self.options.as_ref().is_some_and(|options| options.contains_key("device"))
    }

    /// True if Docker chose the name.
    pub(super) fn is_anonymous(&self) -> bool {
        self.name.len() == 64 && self.name.bytes().all(|byte| byte.is_ascii_hexdigit())
    }
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct DockerMount {
    /// Empty unless it is a volume.
    name: String,
    source: String,
    destination: String,
    #[serde(rename = "RW")]
    is_writable: bool,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct DockerContainer {
    names: Option<Vec<String>>,
    state: String,
    labels: DockerLabels,
    mounts: Option<Vec<DockerMount>>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct DockerVolumeList {
    volumes: Option<Vec<DockerVolume>>,
}

/// A container that may write to data.
pub(super) struct DataWriter<'a> {
    pub(super) name: &'a str,
    /// Its Compose project, if it has one.
    pub(super) project: Option<&'a str>,
}

/// A volume that a container of Compose mounts.
pub(super) struct MountedVolume<'a> {
    /// The name of the service in the Compose file.
    pub(super) service: &'a str,
    /// The number of the replica, from 0.
    pub(super) ordinal: u32,
    pub(super) target: &'a str,
    pub(super) volume: &'a DockerVolume,
}

/// The volumes and containers of the engine at one moment.
#[derive(Default)]
pub(super) struct EngineContents {
    volumes: Vec<DockerVolume>,
    containers: Vec<DockerContainer>,
}

impl EngineContents {
    /// Returns `None` if this host has no socket of Docker.
    pub(super) async fn read() -> anyhow::Result<Option<Self>> {
        let host = std::env::var("DOCKER_HOST").unwrap_or_default();
        let sockets = host.strip_prefix("unix://").map_or(SOCKETS.to_vec(), |named| vec![named]);
        let Some(socket) =
            sockets.into_iter().map(PathBuf::from).find(|path| !matches!(path.try_exists(), Ok(false)))
        else {
            return Ok(None);
        };
        let read = async {
            let listed: DockerVolumeList = ask_engine(&socket, "/volumes").await?;
            let containers = ask_engine(&socket, "/containers/json?all=1").await?;
            anyhow::Ok(Self { volumes: listed.volumes.unwrap_or_default(), containers })
        };
        let answer =
            tokio::time::timeout(ANSWER_TIMEOUT, read).await.context("no answer").and_then(|answer| answer);
        answer.map(Some).with_context(|| socket.display().to_string())
    }

    /// Returns the name under which Compose has run the files of this folder. That is `name`, unless the engine has nothing
    /// of that name, as after `docker compose -p`.
    pub(super) fn find_project<'a>(&'a self, name: &'a str, folder: &Path) -> &'a str {
        let mut labels =
            self.volumes.iter().map(|it| &it.labels).chain(self.containers.iter().map(|it| &it.labels));
        if labels.any(|labels| find_label(labels, "project") == Some(name)) {
            return name;
        }
        let of_folder = self
            .containers
            .iter()
            .filter(|it| find_label(&it.labels, "project.working_dir").map(Path::new) == Some(folder));
        let others = BTreeSet::from_iter(of_folder.filter_map(|it| find_label(&it.labels, "project")));
        match others.first() {
            Some(only) if others.len() == 1 => only,
            _ => name,
        }
    }

    /// Finds the volume that the project declares under `key`, with the `name` that the declaration gives it.
    pub(super) fn find_declared(
        &self,
        project: &str,
        key: &str,
        name: Option<&str>,
    ) -> Option<&DockerVolume> {
        let name = name.map_or_else(|| format!("{project}_{key}"), str::to_owned);
        self.volumes.iter().find(|volume| volume.name == name)
    }

    /// Lists the volumes of the project's containers, without those of `docker compose run`.
    pub(super) fn list_mounted(&self, project: &str) -> Vec<MountedVolume<'_>> {
        let mut mounted = Vec::new();
        for container in &self.containers {
            let label = |name: &str| find_label(&container.labels, name);
            if label("project") != Some(project) || label("oneoff") == Some("True") {
                continue;
            }
            let Some(service) = label("service") else { continue };
            let number = label("container-number").and_then(|text| text.parse::<u32>().ok()).unwrap_or(1);
            for mount in container.mounts.iter().flatten() {
                if let Some(volume) = self.volumes.iter().find(|volume| volume.name == mount.name) {
                    let ordinal = number.saturating_sub(1);
                    mounted.push(MountedVolume { service, ordinal, target: &mount.destination, volume });
                }
            }
        }
        mounted
    }

    /// Finds a container that is not stopped and may write to this folder, or to something in it.
    pub(super) fn find_writer(&self, folder: &Path) -> Option<DataWriter<'_>> {
        let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let folder = resolve(folder);
        let writes = |mount: &DockerMount| {
            // The engine may leave out the source of a volume.
            let volume = self.volumes.iter().find(|volume| volume.name == mount.name);
            let source = volume.map_or(&mount.source, |volume| &volume.mountpoint);
            mount.is_writable && resolve(Path::new(source)).starts_with(&folder)
        };
        let mut live =
            self.containers.iter().filter(|it| !["created", "exited", "dead"].contains(&it.state.as_str()));
        let writer = live.find(|container| container.mounts.iter().flatten().any(writes))?;
        let name = writer.names.iter().flatten().next().map_or("", |name| name.trim_start_matches('/'));
        Some(DataWriter { name, project: find_label(&writer.labels, "project") })
    }
}

async fn ask_engine<T: DeserializeOwned>(socket: &Path, path: &str) -> anyhow::Result<T> {
    let stream = UnixStream::connect(socket).await?;
    let request = hyper::Request::get(path).header("host", "engine").body(String::new())?;
    let (answer, _connection) = send_http_request(Box::new(stream), request).await?;
    ensure!(answer.status().is_success(), "the engine answers {}", answer.status());
    let body = Limited::new(answer.into_body(), MAX_ANSWER_BYTES).collect().await;
    Ok(serde_json::from_slice(&body.map_err(anyhow::Error::from_boxed)?.to_bytes())?)
}
