//! Finds out which layers of an image this engine has already, and exports an image once for all nodes that ask.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::Context;
use bollard::query_parameters::{ExportImageOptions, InspectImageOptions};
use futures::{StreamExt, TryStreamExt};
use quorate_host::lock::lock;
use quorate_host::ports::{HeldLayers, ImageArchive};
use serde::Deserialize;
use tokio::io::AsyncWriteExt;
use tokio::sync::OnceCell;

use super::engine_access::ReachableEngine;
use super::errors::describe_error;
use super::overlay_store::pack_upper_layers;
use super::raw_api::{RawApiError, get_json};
use super::saved_image::SavedImage;

/// An engine answers a load only after the last byte, and may pack a whole image before it sends the first.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(6 * 3_600);
/// How long an export is kept for a node that asks a little later.
const EXPORT_MEMORY: Duration = Duration::from_secs(5);
/// A stored export must leave this much room to the services and the log.
const SPARE_BYTES: u64 = 1 << 30;
/// So many of the newest images are searched for common layers.
const MAX_COMPARED_IMAGES: usize = 200;

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ListedImage {
    pub(super) id: String,
    pub(super) created: i64,
    pub(super) repo_tags: Option<Vec<String>>,
    pub(super) repo_digests: Option<Vec<String>>,
}

pub(super) async fn list_images(reached: &ReachableEngine) -> Result<Vec<ListedImage>, String> {
    get_json(&reached.socket, "/images/json").await.map_err(RawApiError::into_message)
}

type SharedExport = OnceCell<Arc<SavedImage>>;

/// Both maps are by the ID of an image.
#[derive(Default)]
pub(super) struct LayerExchange {
    exports: Mutex<BTreeMap<String, Weak<SharedExport>>>,
    layers: Mutex<BTreeMap<String, Vec<String>>>,
}

impl LayerExchange {
    /// Returns the whole image if the folder has no room for it.
    pub(super) async fn export(
        &self,
        reached: &ReachableEngine,
        id: &str,
        held: &HeldLayers,
        folder: Option<PathBuf>,
    ) -> ImageArchive {
        if let (HeldLayers::Lowest(count), Some(folder)) = (held, folder.clone()) {
            match read_store(reached, id, *count, folder).await {
                Ok(packed) => return Arc::new(packed).stream_without(&HeldLayers::Nothing),
                Err(error) => tracing::debug!("the engine has to export the image {id}: {error:#}"),
            }
        }
        let shared = self.find_export(id);
        let saved = shared.get_or_try_init(|| save_image(reached, id, folder)).await.cloned();
        tokio::spawn(async move {
            tokio::time::sleep(EXPORT_MEMORY).await;
            drop(shared);
        });
        match saved {
            Ok(saved) => saved.stream_without(held),
            Err(error) => {
                tracing::info!("all layers of the image {id} are sent: {error:#}");
                stream_image(reached, id)
            }
        }
    }

    fn find_export(&self, id: &str) -> Arc<SharedExport> {
        let mut exports = lock(&self.exports);
        exports.retain(|_, export| export.strong_count() > 0);
        let known = exports.entry(id.to_owned()).or_default();
        let export = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&export);
        export
    }

    pub(super) async fn find_held(
        &self,
        reached: &ReachableEngine,
        wanted: &[String],
        folder: Option<PathBuf>,
    ) -> HeldLayers {
        let Some((count, base)) = self.find_base(reached, wanted).await else { return HeldLayers::Nothing };
        if !reached.has_containerd_store {
            return HeldLayers::Lowest(count);
        }
        // This store also needs each layer as it was packed, and only an export shows which of those it has.
        let saved = save_image(reached, &base, folder).await;
        saved.map_or(HeldLayers::Nothing, |saved| HeldLayers::Blobs(saved.list_blobs()))
    }

    /// Returns the highest number of lowest layers that an image shares with the wanted one, and that image's ID.
    async fn find_base(&self, reached: &ReachableEngine, wanted: &[String]) -> Option<(usize, String)> {
        let mut images = list_images(reached).await.ok()?;
        images.sort_by_key(|image| Reverse(image.created));
        images.truncate(MAX_COMPARED_IMAGES);
        lock(&self.layers).retain(|id, _| images.iter().any(|image| image.id == *id));
        let mut best: Option<(usize, String)> = None;
        for image in images {
            let layers = self.read_layers(reached, &image.id).await.unwrap_or_default();
            let count = layers.iter().zip(wanted).take_while(|(own, other)| own == other).count();
            if count > best.as_ref().map_or(0, |(most, _)| *most) {
                best = Some((count, image.id));
            }
        }
        best
    }

    async fn read_layers(&self, reached: &ReachableEngine, id: &str) -> Option<Vec<String>> {
        let known = lock(&self.layers).get(id).cloned();
        if known.is_some() {
            return known;
        }
        let layers =
            reached.docker.inspect_image(id, None::<InspectImageOptions>).await.ok()?.root_fs?.layers?;
        lock(&self.layers).insert(id.to_owned(), layers.clone());
        Some(layers)
    }
}

fn stream_image(reached: &ReachableEngine, id: &str) -> ImageArchive {
    let docker = reached.docker.clone().with_timeout(TRANSFER_TIMEOUT);
    docker.export_image(id, None::<ExportImageOptions>).map_err(|error| describe_error(&error)).boxed()
}

fn measure_room(folder: &Path) -> anyhow::Result<u64> {
    let disk = rustix::fs::statvfs(folder)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(SPARE_BYTES))
}

async fn read_store(
    reached: &ReachableEngine,
    id: &str,
    held: usize,
    folder: PathBuf,
) -> anyhow::Result<SavedImage> {
    // An engine of another account could name any folder as its store.
    anyhow::ensure!(reached.rootless.is_none(), "the engine runs without root");
    let (root, id) = (reached.data_root.clone(), id.to_owned());
    let packing = tokio::task::spawn_blocking(move || -> anyhow::Result<SavedImage> {
        // A layer is on the disk twice until it is checked and packed.
        let file = pack_upper_layers(&root, &id, held, &folder, measure_room(&folder)? / 2)?;
        Ok(SavedImage::index(file)?)
    });
    packing.await?
}

async fn save_image(
    reached: &ReachableEngine,
    id: &str,
    folder: Option<PathBuf>,
) -> anyhow::Result<Arc<SavedImage>> {
    let folder = folder.context("the node is stopping")?;
    let size = reached
        .docker
        .inspect_image(id, None::<InspectImageOptions>)
        .await?
        .size
        .unwrap_or_default()
        .unsigned_abs();
    let creation = tokio::task::spawn_blocking(move || -> anyhow::Result<std::fs::File> {
        let room = measure_room(&folder)?;
        // The engine makes a temporary copy too, often on the same disk.
        anyhow::ensure!(room / 2 > size, "{} has no room for a temporary copy", folder.display());
        Ok(tempfile::tempfile_in(folder)?)
    });
    let file = tokio::fs::File::from_std(creation.await??);
    let mut writer = tokio::io::BufWriter::with_capacity(1 << 20, file);
    let mut archive = stream_image(reached, id);
    while let Some(chunk) = archive.next().await {
        let chunk = chunk.map_err(anyhow::Error::msg)?;
        writer.write_all(&chunk).await?;
    }
    writer.flush().await?;
    let file = writer.into_inner().into_std().await;
    Ok(Arc::new(tokio::task::spawn_blocking(move || SavedImage::index(file)).await??))
}
