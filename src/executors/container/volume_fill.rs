//! Fills an empty volume with what the image has at the volume's target, including that folder's owner and mode.
//!
//! The engine reads and writes the files, through a *filler*: a container of the image that is never started. So the
//! node unpacks nothing, needs no root, and a rootless engine maps the owners itself. An engine's own volume bound to the
//! folder would be filled too, but the engine would then believe that the data are its own to remove.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow};
use bollard::Docker;
use bollard::query_parameters::{
    ContainerArchiveInfoOptions, DownloadFromContainerOptions, RemoveContainerOptions,
    UploadToContainerOptions,
};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use quorate_host::beneath::{OpenFolder, file_type};
use quorate_host::ports::RunEnvironment;
use quorate_model::spec::{ContainerEngine, ContainerWorkload, Relabel};
use rustix::fs::FileType;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tokio_util::io::{ReaderStream, StreamReader, SyncIoBridge};

use crate::container::create_request::{STATE_DIR, build_mount};
use crate::container::engine_access::ReachableEngine;
use crate::container::errors::{describe_error, http_status};
use crate::container::fill_archive::{FillArchive, write_empty_folder};
use crate::container::image_owners::ImageOwners;
use crate::container::labels::{FILLER_LABEL, OWNER_LABEL};
use crate::container::raw_api::exchange_json;
use crate::container::selinux::format_bind;
use crate::container::volumes::VolumeFolder;

const COPY_TIMEOUT: Duration = Duration::from_secs(3_600);

type Download = BoxStream<'static, Result<bytes::Bytes, bollard::errors::Error>>;

impl VolumeFolder<'_> {
    /// The path in the image to fill the volume from, if that is due. A folder that the node cannot read is in use.
    pub(super) fn find_fill_source(&self) -> Option<&str> {
        let names = self.state.open_folder(&self.name).and_then(|folder| folder.read_names());
        let is_due =
            names.is_ok_and(|names| names.is_empty()) || self.state.stat_entry(&self.fill_mark).is_ok();
        self.volume.target.as_deref().filter(|_| is_due && !self.volume.no_copy)
    }
}

/// Fills the volume in place, because other containers may have mounted it already.
pub(super) async fn fill_volume(
    engine: &ReachableEngine,
    spec: &ContainerWorkload,
    is_restricted: bool,
    environment: &RunEnvironment,
    folder: &VolumeFolder<'_>,
    source: &str,
) -> anyhow::Result<()> {
    let docker = engine.docker.clone().with_timeout(COPY_TIMEOUT);
    let filler = create_filler(engine, &spec.image, &environment.owner, &folder.state_path).await?;
    // Docker locks a container during a download, so the archive cannot be uploaded at the same time.
    let file = tempfile::tempfile_in(&environment.instance_folder)?;
    let name = &folder.name;
    let user = spec.user.as_deref().and_then(parse_ids);
    if has_path(&docker, &filler, source).await {
        let owners = match engine.engine {
            ContainerEngine::Docker => BTreeMap::new(),
            ContainerEngine::Podman => {
                let export = into_reader(docker.export_container(&filler).boxed());
                spawn_blocking(move || ImageOwners::read(export)).await??.list_below(Path::new(source))
            }
        };
        let download = into_reader(download_folder(&docker, &filler, source));
        let state = folder.state.open_below(Path::new(""))?;
        let archive =
            FillArchive { state, name: name.into(), owners, sole_owner: user.filter(|_| is_restricted) };
        let copy = file.try_clone()?;
        spawn_blocking(move || archive.write(download, copy)).await??;
        upload_archive(&docker, &filler, folder, file).await?;
    } else if let Some(ids) = user.filter(|_| folder.is_own && !folder.volume.read_only) {
        // An engine would leave this folder to root, and the container could not write to it.
        write_empty_folder(name, ids, &file)?;
        upload_archive(&docker, &filler, folder, file).await?;
    }
    remove_filler(&docker, &filler).await;
    folder.state.remove_all(&folder.fill_mark)?;
    Ok(rustix::fs::fsync(&folder.state)?)
}

async fn create_filler(
    engine: &ReachableEngine,
    image: &str,
    owner: &str,
    state: &Path,
) -> anyhow::Result<String> {
    let labels = json!({OWNER_LABEL: owner, FILLER_LABEL: "true"});
    let state = state.display().to_string();
    let mount = build_mount(state.clone(), STATE_DIR, false);
    let host = match format_bind(&mount, Relabel::Shared).filter(|_| engine.has_selinux) {
        Some(bind) => json!({"NetworkMode": "none", "Binds": [bind]}),
        None => json!({"NetworkMode": "none", "Mounts": [mount]}),
    };
    let options = Vec::from_iter(engine.has_selinux.then_some(Relabel::Shared.letter()));
    let (path, body) = match engine.engine {
        ContainerEngine::Docker => (
            "/containers/create",
            json!({
                "Image": image, "Entrypoint": ["/never-started"], "User": "0:0", "Labels": labels,
                "HostConfig": host,
            }),
        ),
        // Until a container starts, Podman hides each VOLUME of its image behind an empty folder. Only Podman's own API
        // can turn that off.
        ContainerEngine::Podman => (
            "/v4.0.0/libpod/containers/create",
            json!({
                "image": image, "entrypoint": ["/never-started"], "user": "0:0", "labels": labels,
                "netns": {"nsmode": "none"}, "image_volume_mode": "ignore",
                "mounts": [{"type": "bind", "source": state, "destination": STATE_DIR, "options": options}],
            }),
        ),
    };
    let created = exchange_json::<Value>(&engine.socket, path, Some(body)).await;
    let created = created.map_err(|error| anyhow!(error.into_message()))?;
    created["Id"].as_str().map(str::to_owned).context("the engine named no container")
}

/// If this fails, the next sweep for leftovers tries again.
pub(super) async fn remove_filler(docker: &Docker, id: &str) {
    drop(
        docker.remove_container(id, Some(RemoveContainerOptions { force: true, v: true, link: false })).await,
    );
}

fn download_folder(docker: &Docker, filler: &str, source: &str) -> Download {
    // With the slash, a link such as /var/run is followed.
    let options = DownloadFromContainerOptions { path: format!("{source}/") };
    docker.download_from_container(filler, Some(options)).boxed()
}

/// Any other error is left to the download, whose answer has a reason.
async fn has_path(docker: &Docker, filler: &str, source: &str) -> bool {
    let options = ContainerArchiveInfoOptions { path: format!("{source}/") };
    match docker.get_container_archive_info(filler, Some(options)).await {
        Err(error) => http_status(&error) != Some(404),
        Ok(_) => true,
    }
}

fn into_reader(download: Download) -> impl Read + Send + 'static {
    SyncIoBridge::new(StreamReader::new(download.map_err(|error| io::Error::other(describe_error(&error)))))
}

fn parse_ids(user: &str) -> Option<(u64, u64)> {
    let (uid, gid) = user.split_once(':').unwrap_or((user, "0"));
    Some((uid.parse().ok()?, gid.parse().unwrap_or(0)))
}

async fn upload_archive(
    docker: &Docker,
    filler: &str,
    folder: &VolumeFolder<'_>,
    mut file: File,
) -> anyhow::Result<()> {
    if folder.state.stat_entry(&folder.fill_mark).is_err() {
        folder.state.create_file(&folder.fill_mark)?;
        rustix::fs::fsync(&folder.state)?;
    }
    file.rewind()?;
    let options = UploadToContainerOptions {
        path: STATE_DIR.to_owned(),
        no_overwrite_dir_non_dir: Some("true".to_owned()),
        // Otherwise Podman gives all files to the container's user.
        copy_uidgid: Some("false".to_owned()),
    };
    let body =
        bollard::body_try_stream(ReaderStream::with_capacity(tokio::fs::File::from_std(file), 1 << 18));
    docker
        .upload_to_container(filler, Some(options), body)
        .await
        .map_err(|error| anyhow!(describe_error(&error)))?;
    // The files have to survive a power cut before the mark is removed.
    let state = folder.state.open_below(Path::new(""))?;
    let name = folder.name.clone();
    Ok(spawn_blocking(move || sync_small_volume(&state, &name).or_else(|_| rustix::fs::syncfs(&state)))
        .await??)
}

/// Spares a busy host the sync of its whole file system. Fails if the volume is large or closed to the node.
fn sync_small_volume(state: &OpenFolder, name: &str) -> anyhow::Result<()> {
    const MAX_ENTRIES: usize = 500;
    let volume = state.open_folder(name)?;
    let mut count = 0;
    volume.visit_tree(|folder, path, stat| {
        count += 1;
        anyhow::ensure!(count <= MAX_ENTRIES, "too many files");
        match (path.file_name(), file_type(stat)) {
            (Some(name), FileType::RegularFile) => folder.open_file(name)?.sync_all()?,
            (Some(name), FileType::Directory) => rustix::fs::fsync(folder.open_folder(name)?)?,
            _ => {}
        }
        Ok(())
    })?;
    Ok(rustix::fs::fsync(&volume)?)
}
