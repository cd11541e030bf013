//! The layout of a backup folder, and the removal of old backups. A node's files there all begin with `CLUSTER@NODE@`:
//!
//! ```text
//! …@TIME.snapshot       one backup
//! …@artifacts/SHA256    one chunk, stored once for all backups that need it
//! …@lists/FILE.txt      the chunks that the backup FILE needs, so that pruning does not have to decode every State
//! ```

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use quorate_assets::chunk_store::ChunkStore;
use quorate_history::snapshot_extras::list_artifact_chunks;
use quorate_history::snapshot_file::{Snapshot, read_artifact_folder_name};
use quorate_host::file_modes::{OWNER_ONLY, make_folder, open_private};
use quorate_model::asset::Digest;
use quorate_model::backup::BackupGap;

pub const ENDING: &str = ".snapshot";
pub const ARTIFACTS: &str = "artifacts";
const LISTS: &str = "lists";

/// Returns a backup's folder, its name, and the beginning that it shares with the node's other files.
fn split_path(backup: &Path) -> anyhow::Result<(&Path, &str, &str)> {
    let (folder, name) =
        backup.parent().zip(backup.file_name().and_then(|name| name.to_str())).context("no file name")?;
    Ok((folder, name, name.trim_end_matches(|c| c != '@')))
}

/// Records which chunks a backup needs. Must be durable before the backup appears.
pub fn save_chunk_list(backup: &Path, chunks: &BTreeSet<Digest>) -> anyhow::Result<()> {
    let (folder, name, prefix) = split_path(backup)?;
    let lists = folder.join(format!("{prefix}{LISTS}"));
    let write = || {
        make_folder(&lists, OWNER_ONLY)?;
        let path = lists.join(format!("{name}.txt"));
        let mut file = open_private(&path, OpenOptions::new().write(true).create(true).truncate(true))?;
        file.write_all(chunks.iter().map(|digest| format!("{digest}\n")).collect::<String>().as_bytes())?;
        file.sync_all()?;
        fs::File::open(&lists)?.sync_all()
    };
    write().with_context(|| format!("cannot write to {}", lists.display()))
}

/// Removes all but the newest `keep` backups, and the chunks that only they needed. Only files of the same cluster and
/// node count. Incomplete backups never displace the last complete one.
pub fn remove_surplus(newest: &Path, keep: usize) -> anyhow::Result<()> {
    let (folder, newest, prefix) = split_path(newest)?;
    let names = fs::read_dir(folder)?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let mut names: Vec<String> =
        names.filter(|name| name.starts_with(prefix) && name.ends_with(ENDING) && name != newest).collect();
    // A file that is dated after the newest one was made under another clock, and must not outlast all later ones.
    names.sort_by_cached_key(|name| (name.as_str() < newest, name.clone()));
    names.push(newest.to_owned());
    let last_complete = names.iter().rfind(|name| !BackupGap::Incomplete.is_in(name));
    for name in names.iter().rev().skip(keep).filter(|name| Some(*name) != last_complete) {
        let surplus = folder.join(name);
        fs::remove_file(&surplus).with_context(|| format!("cannot remove {}", surplus.display()))?;
    }
    let lists = folder.join(format!("{prefix}{LISTS}"));
    if lists.is_dir() {
        let mut needed =
            prune_lists(folder, &lists).with_context(|| format!("cannot prune {}", lists.display()))?;
        needed.extend(read_unlisted_chunks(folder, &lists, prefix)?);
        ChunkStore::new(folder.join(format!("{prefix}{ARTIFACTS}")))
            .remove_unused(Duration::ZERO, |digest| needed.contains(digest));
    }
    Ok(())
}

/// Returns the chunks of this node's backups that have no list: an operator renamed or copied them in order to keep
/// them, or moved them here without their lists.
fn read_unlisted_chunks(folder: &Path, lists: &Path, prefix: &str) -> anyhow::Result<BTreeSet<Digest>> {
    let store_name = format!("{prefix}{ARTIFACTS}");
    let mut needed = BTreeSet::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        if !path.is_file() || lists.join(format!("{name}.txt")).exists() {
            continue;
        }
        let expected = match read_artifact_folder_name(&path) {
            // The files of other nodes may be closed to this one, or may just have been removed.
            Err(_) if !name.starts_with(prefix) => None,
            read => read.with_context(|| format!("cannot read {}", path.display()))?,
        };
        if expected.as_ref() == Some(&store_name) {
            match Snapshot::open(&path) {
                Ok(snapshot) => needed.extend(list_artifact_chunks(&snapshot.state)),
                Err(error) if error.downcast_ref::<io::Error>().is_some() => return Err(error),
                Err(error) => tracing::warn!("no artifacts are kept for this file: {error:#}"),
            }
        }
    }
    Ok(needed)
}

/// Removes the lists of backups that are gone, and returns the chunks in the other lists.
fn prune_lists(folder: &Path, lists: &Path) -> anyhow::Result<BTreeSet<Digest>> {
    let mut needed = BTreeSet::new();
    for entry in fs::read_dir(lists)? {
        let list: PathBuf = entry?.path();
        if folder.join(list.file_stem().unwrap_or_default()).try_exists()? {
            for line in fs::read_to_string(&list)?.lines() {
                needed.insert(line.parse().with_context(|| format!("{} is damaged", list.display()))?);
            }
        } else {
            fs::remove_file(&list)?;
        }
    }
    Ok(needed)
}

#[cfg(test)]
mod tests {
    use quorate_history::snapshot_extras::{ArtifactPlace, SnapshotExtras};
    use quorate_history::snapshot_file::{SnapshotHeader, SnapshotWriter};
    use quorate_model::asset::{AssetVersion, Package};
    use quorate_model::ids::NodeId;
    use quorate_model::level::FeatureLevel;
    use quorate_model::units::WallMs;
    use quorate_state::State;

    use super::*;

    #[test]
    fn a_renamed_backup_keeps_its_chunks() {
        let folder = tempfile::tempdir().unwrap();
        let store = ChunkStore::new(folder.path().join("c@n1@artifacts"));
        let [kept, unused] = [b"a", b"b"].map(|bytes| store.write_chunk(bytes, None).unwrap());
        let node: NodeId = "n1".parse().unwrap();
        let package = Package {
            version: "1".to_owned(),
            digest: kept,
            bytes: 1,
            unpacked_bytes: 1,
            chunks: vec![kept],
            origin: node.clone(),
        };
        let mut state = State::empty();
        state.level = FeatureLevel::V0_5;
        let version = AssetVersion { content: package.into(), at: WallMs(0), by: String::new() };
        state.artifacts.insert(("app".parse().unwrap(), 1), version);
        let (header, body) = SnapshotHeader::of_state(&state, &node, WallMs(0));
        let artifacts = Some(ArtifactPlace::Folder("c@n1@artifacts".to_owned()));
        let renamed = folder.path().join("before-upgrade");
        let mut writer =
            SnapshotWriter::create(&renamed, header, SnapshotExtras { keys: None, artifacts }).unwrap();
        writer.write(&body).unwrap();
        writer.finish().unwrap();

        let newest = folder.path().join(format!("c@n1@2{ENDING}"));
        save_chunk_list(&newest, &BTreeSet::new()).unwrap();
        fs::write(&newest, "").unwrap();
        remove_surplus(&newest, 1).unwrap();
        assert_eq!([kept, unused].map(|digest| store.has_chunk(&digest)), [true, false]);
    }

    #[test]
    fn a_backup_that_is_dated_in_the_future_expires_like_any_other() {
        let folder = tempfile::tempdir().unwrap();
        let paths = [1, 9, 2, 3].map(|time| folder.path().join(format!("c@n1@{time}{ENDING}")));
        for path in &paths {
            fs::write(path, "").unwrap();
            remove_surplus(path, 2).unwrap();
        }
        assert_eq!(paths.map(|path| path.exists()), [false, false, true, true]);
    }

    #[test]
    fn a_chunk_stays_as_long_as_a_backup_needs_it_and_the_last_complete_backup_stays() {
        let folder = tempfile::tempdir().unwrap();
        let store = ChunkStore::new(folder.path().join("c@n1@artifacts"));
        let save = |time: &str, text: &str| {
            let path = folder.path().join(format!("c@n1@{time}{ENDING}"));
            let digest = store.write_chunk(text.as_bytes(), None).unwrap();
            save_chunk_list(&path, &[digest].into()).unwrap();
            fs::write(&path, "").unwrap();
            remove_surplus(&path, 2).unwrap();
            (path, digest)
        };
        let exist = |(path, digest): &(PathBuf, Digest)| (path.exists(), store.has_chunk(digest));
        let [first, second, third] =
            [("1", "a"), ("2", "a"), ("3", "b")].map(|(time, text)| save(time, text));
        assert_eq!([&first, &second].map(exist), [(false, true), (true, true)]);
        let fourth = save("4.incomplete", "c");
        save("5.incomplete", "d");
        save("6.incomplete", "d");
        assert_eq!([&second, &third, &fourth].map(exist), [(false, false), (true, true), (false, false)]);
    }
}
