//! Packs a folder into a configuration, and unpacks it for a container.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::ensure;
use flate2::Compression;
use flate2::write::GzEncoder;
use quorate_model::asset::MAX_CONFIG_BYTES;

use super::pack::pack_files;
use super::{inspect_archive, unpack_archive};

const MAX_FOLDER_ENTRIES: usize = 1_000;
const MAX_FOLDER_BYTES: u64 = 1 << 20;

/// Returns the folder as a compressed archive. The same files always produce the same bytes.
pub fn pack_small_folder(folder: &Path) -> anyhow::Result<Vec<u8>> {
    check_folder_size(folder)?;
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    pack_files(folder, &mut encoder)?;
    let archive = encoder.finish()?;
    ensure!(
        archive.len() <= MAX_CONFIG_BYTES,
        "it has more than {} KiB when compressed",
        MAX_CONFIG_BYTES >> 10
    );
    inspect_archive(&archive[..])?;
    Ok(archive)
}

/// Stops at the limit, because the folder may be a library of films.
fn check_folder_size(folder: &Path) -> anyhow::Result<()> {
    let mut entries = 0;
    let mut bytes = 0;
    let mut pending = vec![folder.to_owned()];
    while let Some(next) = pending.pop() {
        for entry in fs::read_dir(next)? {
            let entry = entry?;
            let about = entry.metadata()?;
            entries += 1;
            if about.is_dir() {
                pending.push(entry.path());
            } else {
                bytes += about.len();
            }
            ensure!(entries <= MAX_FOLDER_ENTRIES, "it has more than {MAX_FOLDER_ENTRIES} entries");
            ensure!(bytes <= MAX_FOLDER_BYTES, "it has more than {} MiB", MAX_FOLDER_BYTES >> 20);
        }
    }
    Ok(())
}

/// Unpacks a configuration into a new folder that any account of a container can enter. The archive is inspected
/// first, because a configuration may hold any bytes.
pub(crate) fn unpack_small_folder(archive: &[u8], folder: &Path) -> anyhow::Result<()> {
    inspect_archive(archive)?;
    unpack_archive(archive, folder)?;
    Ok(fs::set_permissions(folder, Permissions::from_mode(0o755))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_arrives_readable_and_with_its_scripts_executable() {
        let source = tempfile::tempdir().unwrap();
        fs::create_dir(source.path().join("init")).unwrap();
        for (name, mode) in [("init/run.sh", 0o700), ("key", 0o600)] {
            fs::write(source.path().join(name), name).unwrap();
            fs::set_permissions(source.path().join(name), Permissions::from_mode(mode)).unwrap();
        }
        let target = tempfile::tempdir().unwrap();
        let folder = target.path().join("folder");
        unpack_small_folder(&pack_small_folder(source.path()).unwrap(), &folder).unwrap();
        let mode_of = |name: &str| fs::metadata(folder.join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(["init", "init/run.sh", "key"].map(mode_of), [0o755, 0o755, 0o644]);
    }

    #[test]
    fn an_empty_or_large_folder_is_refused() {
        let source = tempfile::tempdir().unwrap();
        assert!(pack_small_folder(source.path()).is_err());
        fs::File::create(source.path().join("film")).unwrap().set_len(1 << 36).unwrap();
        assert!(pack_small_folder(source.path()).unwrap_err().to_string().contains("1 MiB"));
    }
}
