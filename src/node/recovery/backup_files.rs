//! Writes the files of one scheduled backup and reads them back.
//!
//! In a backup folder, artifacts are stored once beside the backups. A command takes away a single file, so it gets one
//! with the artifacts attached. State is saved even if artifacts cannot be: such a backup is marked as incomplete.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use bytes::Bytes;
use quorate_assets::chunk_store::ChunkStore;
use quorate_backups::backup_folder::{ARTIFACTS, ENDING, save_chunk_list};
use quorate_history::snapshot_extras::{
    ArtifactPlace, SnapshotExtras, SnapshotKeys, describe_missing_artifacts, describe_missing_secrets,
    list_artifact_chunks,
};
use quorate_history::snapshot_file::{Snapshot, SnapshotHeader, SnapshotWriter};
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_model::asset::Digest;
use quorate_model::backup::BackupGap;
use quorate_model::config::{BackupArtifacts, BackupConfig};
use quorate_model::units::WallMs;
use quorate_state::State;
use tokio::task::spawn_blocking;

use super::restored_access::{AccessChoice, RestoredAccess};
use super::restored_assets::{AssetSources, check_assets, is_intact};
use super::trial_restore::try_restore;
use crate::assets::{ChunkReader, export_keys};
use crate::context::NodeContext;

/// The verified files of one backup.
pub(super) struct BackupFiles {
    /// The backup: in the backup folder if there is one, or else in the scratch folder.
    pub(super) path: PathBuf,
    /// The file with attached artifacts that the command gets. Without a backup folder it is `path` itself.
    pub(super) shipped_copy: Option<PathBuf>,
    /// What the backup should contain and does not.
    pub(super) shortfall: Option<String>,
}

/// What all files of one backup are made from.
struct BackupSource<'a> {
    context: &'a Arc<NodeContext>,
    config: &'a BackupConfig,
    state: Arc<State>,
    at: WallMs,
    keys: Option<SnapshotKeys>,
    /// The chunks of the artifacts that are to be saved.
    chunks: BTreeSet<Digest>,
    scratch: PathBuf,
}

pub(super) async fn write_backup(
    context: &Arc<NodeContext>,
    config: &BackupConfig,
    state: Arc<State>,
    at: WallMs,
    scratch: PathBuf,
) -> anyhow::Result<BackupFiles> {
    let folder = config.dir.as_ref().map(PathBuf::from);
    let emptied = scratch.clone();
    let required = folder.clone();
    spawn_blocking(move || prepare_folders(&emptied, required.as_deref())).await??;
    let keys = if config.has_keys { Some(export_keys(context, &state).await?) } else { None };
    let chunks = match config.artifacts {
        BackupArtifacts::All | BackupArtifacts::Dir => list_artifact_chunks(&state),
        BackupArtifacts::None => BTreeSet::new(),
    };
    let source = BackupSource { context, config, state, at, keys, chunks, scratch };
    match folder {
        Some(folder) => source.write_to_folder(&folder).await,
        None => source.write_to_scratch().await,
    }
}

fn prepare_folders(scratch: &Path, folder: Option<&Path>) -> anyhow::Result<()> {
    let _ = fs::remove_dir_all(scratch);
    make_folder(scratch, OWNER_ONLY).with_context(|| format!("cannot make {}", scratch.display()))?;
    // Do not create the folder: if a mount is missing, backups would end up on this host's own disk.
    if let Some(folder) = folder {
        ensure!(folder.is_dir(), "the folder {} is not there", folder.display());
    }
    Ok(())
}

impl BackupSource<'_> {
    async fn write_to_folder(&self, folder: &Path) -> anyhow::Result<BackupFiles> {
        let store_name = format!("{}{ARTIFACTS}", self.name_prefix());
        let store = Arc::new(ChunkStore::new(folder.join(&store_name)));
        let (held, cause) = self.fill_store(&store).await?;
        let mut shortfall = self.describe_shortfall(&held, cause);
        let path = folder.join(self.name_file(shortfall.is_some())?);
        let place = (!self.chunks.is_empty()).then_some(ArtifactPlace::Folder(store_name));
        if place.is_some() {
            let path = path.clone();
            let chunks = self.chunks.clone();
            spawn_blocking(move || save_chunk_list(&path, &chunks)).await??;
        }
        let writer = self.begin_file(&path, place).await?;
        self.finish_file(writer, &path).await?;
        let mut shipped_copy = None;
        if self.config.artifacts == BackupArtifacts::All
            && !self.config.command.is_empty()
            && !held.is_empty()
        {
            let copy = self.scratch.join(self.name_file(shortfall.is_some())?);
            match self.write_attached(&copy, Some(&store)).await {
                Ok(attached) => {
                    shortfall = shortfall.or_else(|| self.describe_shortfall(&attached, None));
                    shipped_copy = Some(copy);
                }
                Err(error) => {
                    shortfall = Some(format!("the file for the command lacks all artifacts: {error:#}"));
                }
            }
        }
        Ok(BackupFiles { path, shipped_copy, shortfall })
    }

    async fn write_to_scratch(&self) -> anyhow::Result<BackupFiles> {
        let written = self.scratch.join(self.name_file(false)?);
        let attempt =
            if self.chunks.is_empty() { None } else { Some(self.write_attached(&written, None).await) };
        let (held, cause) = match attempt {
            Some(Ok(held)) => (held, None),
            failed => {
                let writer = self.begin_file(&written, None).await?;
                self.finish_file(writer, &written).await?;
                (BTreeSet::new(), failed.and_then(Result::err))
            }
        };
        let shortfall = self.describe_shortfall(&held, cause);
        let path = self.scratch.join(self.name_file(shortfall.is_some())?);
        tokio::fs::rename(written, &path).await?;
        Ok(BackupFiles { shipped_copy: (!held.is_empty()).then(|| path.clone()), path, shortfall })
    }

    fn name_prefix(&self) -> String {
        format!("{}@{}@", self.state.cluster.id, self.context.node_id())
    }

    fn name_file(&self, is_incomplete: bool) -> anyhow::Result<String> {
        let time = jiff::Timestamp::from_millisecond(self.at.0.try_into()?)?.strftime("%Y-%m-%dT%H%M%SZ");
        let gaps = [
            (BackupGap::Keys, self.keys.is_none()),
            (BackupGap::Artifacts, self.chunks.is_empty() && !self.state.artifacts.is_empty()),
            (BackupGap::Incomplete, is_incomplete),
        ];
        let gaps: String = gaps.into_iter().filter_map(|(gap, has)| has.then_some(gap.name_part())).collect();
        Ok(format!("{}{time}{gaps}{ENDING}", self.name_prefix()))
    }

    /// Names what should have been saved and was not. `cause` is the error that ended the copying, if one did.
    fn describe_shortfall(&self, held: &BTreeSet<Digest>, cause: Option<anyhow::Error>) -> Option<String> {
        let keys = self.keys.iter().map(SnapshotKeys::secret_digests);
        let mut missing: Vec<String> =
            keys.flat_map(|keys| describe_missing_secrets(&self.state, &keys)).collect();
        if !self.chunks.is_empty() {
            missing.extend(describe_missing_artifacts(&self.state, held));
        }
        (!missing.is_empty()).then(|| match cause {
            Some(cause) => format!("{cause:#}; it lacks {}", missing.join(", ")),
            None => format!("no node that answers has {}", missing.join(", ")),
        })
    }

    /// Copies the chunks that the store lacks or has only damaged, and reads them back. Returns the intact chunks, and
    /// the error after which nothing more was copied.
    async fn fill_store(
        &self,
        store: &Arc<ChunkStore>,
    ) -> anyhow::Result<(BTreeSet<Digest>, Option<anyhow::Error>)> {
        let mut reader = ChunkReader::new(self.context);
        let mut held = BTreeSet::new();
        let mut cause = None;
        for digest in self.chunks.clone() {
            let checked = store.clone();
            if spawn_blocking(move || is_intact(&checked, &digest)).await? {
                held.insert(digest);
            } else if cause.is_none()
                && let Some(bytes) = reader.read(digest).await
            {
                let store = store.clone();
                let copy =
                    move || store.write_chunk(&bytes, None).and_then(|digest| store.read_chunk(&digest));
                match spawn_blocking(copy).await?.context("cannot copy artifacts to the folder") {
                    Ok(_) => drop(held.insert(digest)),
                    Err(error) => cause = Some(error),
                }
            }
        }
        if !held.is_empty() {
            let store = store.clone();
            spawn_blocking(move || store.sync_names()).await??;
        }
        Ok((held, cause))
    }

    /// Writes a file with the artifacts attached, from `store` or else from the cluster. Returns the attached chunks.
    async fn write_attached(
        &self,
        path: &Path,
        store: Option<&Arc<ChunkStore>>,
    ) -> anyhow::Result<BTreeSet<Digest>> {
        let assets = self.context.assets.clone();
        let bytes = self.state.artifacts.values().map(|it| it.content.bytes).sum();
        spawn_blocking(move || assets.store.check_room(bytes))
            .await?
            .context("the node has no room for the file")?;
        let mut reader = ChunkReader::new(self.context);
        let mut writer = self.begin_file(path, Some(ArtifactPlace::Attached)).await?;
        let mut attached = BTreeSet::new();
        for digest in self.chunks.clone() {
            let chunk = match store.cloned() {
                Some(store) => {
                    spawn_blocking(move || store.read_chunk(&digest).ok().map(Bytes::from)).await?
                }
                None => reader.read(digest).await,
            };
            if let Some(chunk) = chunk {
                writer = spawn_blocking(move || writer.attach_chunk(&chunk).map(|()| writer)).await??;
                attached.insert(digest);
            }
        }
        self.finish_file(writer, path).await?;
        Ok(attached)
    }

    /// Writes the header and State.
    async fn begin_file(
        &self,
        path: &Path,
        artifacts: Option<ArtifactPlace>,
    ) -> anyhow::Result<SnapshotWriter> {
        let state = self.state.clone();
        let node = self.context.node_id().clone();
        let at = self.at;
        let path = path.to_owned();
        let extras = SnapshotExtras { keys: self.keys.clone(), artifacts };
        let begin = move || {
            let (header, body) = SnapshotHeader::of_state(&state, &node, at);
            let mut writer = SnapshotWriter::create(&path, header, extras)?;
            writer.write(&body).map(|()| writer)
        };
        spawn_blocking(begin).await?
    }

    /// Puts the file in place and tries to restore it. A file that fails is removed.
    async fn finish_file(&self, writer: SnapshotWriter, path: &Path) -> anyhow::Result<()> {
        let path = path.to_owned();
        let scratch = self.scratch.clone();
        let finish = move || {
            writer
                .finish()
                .and_then(|_| verify_file(&path, &scratch))
                .inspect_err(|_| drop(fs::remove_file(&path)))
        };
        spawn_blocking(finish).await?
    }
}

fn verify_file(path: &Path, scratch: &Path) -> anyhow::Result<()> {
    let mut snapshot = Snapshot::open(path)?;
    // The chunks in a backup folder were read back just before.
    let skips_artifacts = snapshot.artifact_folder.is_some();
    let found = check_assets(&mut snapshot, AssetSources { skips_artifacts, ..AssetSources::default() })?;
    ensure!(found.damaged_chunks == 0, "{} was damaged when it was read back", path.display());
    try_restore(&snapshot, &RestoredAccess::choose(&snapshot, AccessChoice::default())?, scratch)
}
