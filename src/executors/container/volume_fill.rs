//! Fills an empty volume with what the image has at the volume's target, including that folder's owner and mode.
//!
//! The engine reads and writes the files, through a *filler*: a container of the image that is never started. So the
//! node unpacks nothing, needs no root, and a rootless engine maps the owners itself. An engine's own volume bound to the
//! folder would be filled too, but the engine would then believe that the data are its own to remove.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use anyhow::anyhow;
use bollard::Docker;
use bollard::models::{ContainerCreateBody, HostConfig};
use bollard::query_parameters::{
    DownloadFromContainerOptions, RemoveContainerOptions, UploadToContainerOptions,
};
use futures::{StreamExt, TryStreamExt, stream};
use quorate_host::ports::RunEnvironment;
use quorate_model::spec::ContainerWorkload;
use tar::{Archive, Builder, EntryType, Header};
use tokio_util::io::{ReaderStream, StreamReader, SyncIoBridge};

use crate::container::create_request::{STATE_DIR, build_mount};
use crate::container::engine_access::ReachableEngine;
use crate::container::errors::{describe_error, http_status};
use crate::container::labels::{FILLER_LABEL, OWNER_LABEL};
use crate::container::volumes::VolumeFolder;

const COPY_TIMEOUT: Duration = Duration::from_secs(3_600);

impl VolumeFolder<'_> {
    /// The path in the image to fill the volume from, if that is due. A folder that the node cannot read is in use.
    pub(super) fn find_fill_source(&self) -> Option<&str> {
        let names = self.state.open_folder(&self.volume.name).and_then(|folder| folder.read_names());
        let is_due =
            names.is_ok_and(|names| names.is_empty()) || self.state.stat_entry(&self.fill_mark).is_ok();
        self.volume.target.as_deref().filter(|_| is_due && !self.volume.no_copy)
    }
}

/// Fills the volume in place, because other containers may have mounted it already.
pub(super) async fn fill_volume(
    engine: &ReachableEngine,
    spec: &ContainerWorkload,
    environment: &RunEnvironment,
    folder: &VolumeFolder<'_>,
    source: &str,
) -> anyhow::Result<()> {
    let docker = engine.docker.clone().with_timeout(COPY_TIMEOUT);
    let filler = create_filler(engine, &spec.image, &environment.owner, &folder.state_path).await?;
    // Docker locks a container during a download, so the archive cannot be uploaded at the same time.
    let file = tempfile::tempfile_in(&environment.instance_folder)?;
    let name = &folder.volume.name;
    if download_folder(&docker, &filler, source, name, file.try_clone()?).await? {
        upload_archive(&docker, &filler, folder, file).await?;
    } else if let Some(ids) = spec.user.as_deref().and_then(parse_ids) {
        // An engine would leave this folder to root, and the container could not write to it.
        write_empty_folder(name, ids, &file)?;
        upload_archive(&docker, &filler, folder, file).await?;
    }
    remove_filler(&docker, &filler).await;
    // If the mark came back after a crash, the next fill would overwrite what the service has written.
    folder.state.remove_all(&folder.fill_mark)?;
    Ok(rustix::fs::fsync(&folder.state)?)
}

async fn create_filler(
    engine: &ReachableEngine,
    image: &str,
    owner: &str,
    state: &Path,
) -> anyhow::Result<String> {
    let body = ContainerCreateBody {
        image: Some(image.to_owned()),
        entrypoint: Some(vec!["/never-started".to_owned()]),
        user: Some("0:0".to_owned()),
        labels: Some([OWNER_LABEL, FILLER_LABEL].map(|label| (label.to_owned(), owner.to_owned())).into()),
        host_config: Some(HostConfig {
            mounts: Some(vec![build_mount(state.display().to_string(), STATE_DIR, false)]),
            network_mode: Some("none".to_owned()),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    };
    Ok(engine.docker.create_container(None, body).await.map_err(|error| anyhow!(describe_error(&error)))?.id)
}

/// If this fails, the next sweep for leftovers tries again.
pub(super) async fn remove_filler(docker: &Docker, id: &str) {
    drop(
        docker.remove_container(id, Some(RemoveContainerOptions { force: true, v: true, link: false })).await,
    );
}

/// Writes an archive of the image's folder, under the volume's name. Returns false if the image has no such folder.
async fn download_folder(
    docker: &Docker,
    filler: &str,
    source: &str,
    name: &str,
    file: File,
) -> anyhow::Result<bool> {
    // With the slash, a link such as /var/run is followed.
    let options = DownloadFromContainerOptions { path: format!("{source}/") };
    let mut pieces = docker.download_from_container(filler, Some(options)).boxed();
    let first = pieces.next().await;
    if matches!(&first, Some(Err(error)) if http_status(error) == Some(404)) {
        return Ok(false);
    }
    let pieces = stream::iter(first).chain(pieces).map_err(|error| io::Error::other(describe_error(&error)));
    let download = SyncIoBridge::new(StreamReader::new(pieces));
    let name = PathBuf::from(name);
    tokio::task::spawn_blocking(move || rename_top_folder(download, &name, file)).await??;
    Ok(true)
}

fn rename_top_folder(download: impl Read, name: &Path, file: File) -> io::Result<()> {
    let rename = |path: &Path| -> PathBuf {
        let below = path.components().skip(1).filter(|part| matches!(part, Component::Normal(_)));
        name.components().chain(below).collect()
    };
    let mut renamed = Builder::new(BufWriter::new(file));
    for entry in Archive::new(download).entries()? {
        let entry = entry?;
        let path = rename(&entry.path()?);
        let link = entry.link_name()?.unwrap_or_default().into_owned();
        let old = entry.header();
        let mut header = build_header(old.entry_type(), (old.uid()?, old.gid()?), old.mode()?);
        header.set_mtime(old.mtime()?);
        match old.entry_type() {
            // Any other entry of this name would replace the volume's folder.
            kind if path == name && !kind.is_dir() => {
                return Err(io::Error::other("the image has no folder there, but a file"));
            }
            EntryType::Link => renamed.append_link(&mut header, path, rename(&link))?,
            EntryType::Symlink => renamed.append_link(&mut header, path, link)?,
            EntryType::Directory | EntryType::Regular | EntryType::Fifo => {
                header.set_size(entry.size());
                renamed.append_data(&mut header, path, entry)?;
            }
            // A device would keep the state folder from moving.
            _ => {}
        }
    }
    io::Write::flush(&mut renamed.into_inner()?)
}

fn build_header(kind: EntryType, (uid, gid): (u64, u64), mode: u32) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_uid(uid);
    header.set_gid(gid);
    header.set_mode(mode);
    header.set_size(0);
    header
}

fn parse_ids(user: &str) -> Option<(u64, u64)> {
    let (uid, gid) = user.split_once(':').unwrap_or((user, "0"));
    Some((uid.parse().ok()?, gid.parse().unwrap_or(0)))
}

fn write_empty_folder(name: &str, ids: (u64, u64), file: &File) -> io::Result<()> {
    let mut archive = Builder::new(file);
    let mut header = build_header(EntryType::Directory, ids, 0o755);
    header.set_mtime(quorate_host::system::wall_now().0 / 1_000);
    archive.append_data(&mut header, name, io::empty())?;
    archive.finish()
}

async fn upload_archive(
    docker: &Docker,
    filler: &str,
    folder: &VolumeFolder<'_>,
    mut file: File,
) -> anyhow::Result<()> {
    if folder.state.stat_entry(&folder.fill_mark).is_err() {
        folder.state.create_file(&folder.fill_mark)?;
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
        .map_err(|error| anyhow!(describe_error(&error)))
}
