//! Disk images: their format, and the overlay that takes an instance's changes. Uses `qemu-img`, which knows every
//! format. Does not call libvirt.

use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use quorate_core::ids::Token;
use rustix::fs::{AtFlags, FileType, linkat};
use rustix::io::Errno;
use serde::Deserialize;
use tokio::process::Command;
use xxhash_rust::xxh3::Xxh3;

use crate::beneath::{OpenFolder, file_type};
use crate::executors::libvirt::live_migration::emulator_account;
use crate::file_modes::{OWNER_FILE, restrict_mode};
pub(super) use crate::layout::DISK_SUFFIX as ENDING;

/// Disks are made of blocks of this size.
const SECTOR: u64 = 512;

#[derive(Deserialize)]
struct DiskImageInfo {
    format: String,
}

/// Is `qemu-img` installed?
pub(super) fn has_qemu_img() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join("qemu-img").is_file())
}

async fn run_qemu_img(arguments: &[&OsStr]) -> Result<Vec<u8>, String> {
    let mut command = Command::new("qemu-img");
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let out = command.output().await.map_err(|error| format!("cannot run qemu-img: {error}"))?;
    if out.status.success() {
        return Ok(out.stdout);
    }
    let words = String::from_utf8_lossy(&out.stderr);
    Err(words.trim().trim_start_matches("qemu-img: ").replace('\n', "; "))
}

/// The format of an image, or why it is not one.
pub(super) async fn read_format(image: &str) -> Result<String, String> {
    let wrong = |why: String| format!("spec.vm_image: {image} {why}");
    let found =
        tokio::fs::metadata(image).await.map_err(|error| wrong(format!("cannot be read: {error}")))?;
    if found.is_dir() {
        return Err(wrong("is a folder; name a disk image".to_owned()));
    }
    let arguments = ["info", "--force-share", "--output=json", "--", image].map(AsRef::as_ref);
    let told =
        run_qemu_img(&arguments).await.map_err(|why| wrong(format!("cannot be read as an image: {why}")))?;
    let info: DiskImageInfo =
        serde_json::from_slice(&told).map_err(|error| wrong(format!("is not described in JSON: {error}")))?;
    // Any file at all reads as a raw image; but no disk ends within a block.
    if info.format == "raw" && found.is_file() && (found.len() == 0 || found.len() % SECTOR != 0) {
        return Err(wrong(format!(
            "is no disk image: its {} bytes are no whole number of blocks of {SECTOR}; make one with qemu-img",
            found.len()
        )));
    }
    Ok(info.format)
}

/// The disks of a slot's machines. The folder belongs to this node, but a service of another kind may have had it
/// before: a file that its account left there is no disk of a machine.
struct SlotDisks {
    folder: OpenFolder,
    path: PathBuf,
}

impl SlotDisks {
    fn open(path: &Path) -> Result<Self, String> {
        let folder =
            OpenFolder::open(path).map_err(|error| format!("cannot open {}: {error}", path.display()))?;
        Ok(Self { folder, path: path.to_owned() })
    }

    /// When a disk was last written to, if there is one by that name.
    fn last_written(&self, name: &OsStr) -> Option<(i64, u64)> {
        let about = self.folder.stat_entry(name).ok()?;
        let owned = about.st_uid == 0 || emulator_account().is_some_and(|(uid, _)| uid == about.st_uid);
        (owned && file_type(&about) == FileType::RegularFile).then_some((about.st_mtime, about.st_mtime_nsec))
    }

    /// All overlays but this one, the newest last.
    fn other_overlays(&self, own: &OsStr) -> Vec<OsString> {
        let mut all = self.folder.read_names().unwrap_or_default();
        all.retain(|name| name != own && name.as_bytes().ends_with(ENDING.as_bytes()));
        all.sort_by_key(|name| self.last_written(name));
        all
    }

    fn remove_files(&self, names: impl IntoIterator<Item = OsString>) {
        for name in names {
            let _ = self.folder.remove_all(name);
        }
    }
}

/// The overlay of an instance: made for its token, and kept over restarts in place. Overlays of earlier tokens are
/// removed, but for the last one where the instance `keeps` it.
pub(super) async fn prepare_overlay(
    folder: &Path,
    token: Token,
    image: &str,
    keeps: bool,
) -> Result<PathBuf, String> {
    let disks = SlotDisks::open(folder)?;
    let own = OsString::from(format!("{token}{ENDING}"));
    let path = disks.path.join(&own);
    let mut older = disks.other_overlays(&own);
    if keeps
        && disks.last_written(&own).is_none()
        && let Some(last) = older.pop_if(|last| disks.last_written(last).is_some())
    {
        let kept = disks.folder.rename(&last, &disks.folder, &own);
        kept.map_err(|error| format!("cannot go on with the disk {}: {error}", last.display()))?;
    }
    disks.remove_files(older);
    if disks.last_written(&own).is_some() {
        // Earlier releases made it readable for everybody.
        let _ = disks.folder.open_file(&own).and_then(|disk| restrict_mode(disk, OWNER_FILE));
        return Ok(path);
    }
    // Made under another name first, so that half an overlay is never taken for a whole one.
    let fresh = format!("{token}.fresh");
    create_overlay(&folder.join(&fresh), image).await?;
    let named = disks.folder.remove_all(&own).and_then(|()| disks.folder.rename(&fresh, &disks.folder, &own));
    named.map_err(|error| format!("cannot name the overlay {}: {error}", path.display()))?;
    Ok(path)
}

/// Makes the disk that came with a machine the overlay of its instance. It keeps the name that the machine knows it by,
/// until the migration's files are removed.
pub(super) fn adopt_disk(folder: &Path, token: Token, disk: &Path) -> Result<(), String> {
    let disks = SlotDisks::open(folder)?;
    let (own, came) = (OsString::from(format!("{token}{ENDING}")), disk.file_name().unwrap_or_default());
    let mut others = disks.other_overlays(&own);
    // A recovery may repeat the end of a migration whose files are removed. Its disk is then the last one used here.
    let came = match disks.folder.stat_entry(came) {
        Ok(_) => came.to_owned(),
        Err(_) if disks.last_written(&own).is_some() => return Ok(()),
        Err(error) => others
            .pop_if(|last| disks.last_written(last).is_some())
            .ok_or_else(|| format!("cannot find {}, which came with the machine: {error}", disk.display()))?,
    };
    disks.remove_files(others.into_iter().filter(|name| *name != came));
    if disks.last_written(&own).is_none() {
        disks.remove_files([own.clone()]);
    }
    match linkat(&disks.folder, &came, &disks.folder, &own, AtFlags::empty()) {
        Ok(()) | Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(format!("cannot keep {} as {}: {error}", disk.display(), own.display())),
    }
}

/// The hash of an image. Reads all of it.
pub(super) async fn hash_image(image: &str) -> Result<String, String> {
    let path = image.to_owned();
    let read = move || -> std::io::Result<String> {
        let mut file = std::fs::File::open(&path)?;
        let (mut piece, mut digest) = (vec![0; 1 << 20], Xxh3::new());
        loop {
            match file.read(&mut piece)? {
                0 => return Ok(format!("{:032x}", digest.digest128())),
                count => digest.update(&piece[..count]),
            }
        }
    };
    let read = tokio::task::spawn_blocking(read).await.map_err(|error| error.to_string())?;
    read.map_err(|error| format!("spec.vm_image: {image} cannot be read: {error}"))
}

/// A new overlay over an image, in place of whatever is there. No other account may read what a machine writes.
pub(super) async fn create_overlay(fresh: &Path, image: &str) -> Result<(), String> {
    let format = read_format(image).await?;
    let (above, name) = fresh.parent().zip(fresh.file_name()).ok_or("the overlay has no name")?;
    let made = OpenFolder::open(above)
        .and_then(|above| above.remove_all(name).and_then(|()| above.create_file(name)));
    made.map_err(|error| format!("cannot make the overlay {}: {error}", fresh.display()))?;
    let arguments: [&OsStr; 8] = [
        "create".as_ref(),
        "-q".as_ref(),
        "-f".as_ref(),
        "qcow2".as_ref(),
        "-F".as_ref(),
        format.as_ref(),
        "-b".as_ref(),
        image.as_ref(),
    ];
    run_qemu_img(&[&arguments[..], &[fresh.as_os_str()]].concat())
        .await
        .map_err(|why| format!("spec.vm_image: no overlay over {image} can be made: {why}"))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_arrival_that_a_recovery_repeats_goes_on_with_the_disk_that_came() {
        use quorate_core::ids::{Epoch, Revision};

        let folder = tempfile::tempdir().unwrap();
        let came = folder.path().join(format!("move-7{ENDING}"));
        let adopt_and_read = |epoch| {
            let token = Token { epoch: Epoch(epoch), revision: Revision(81) };
            adopt_disk(folder.path(), token, &came)
                .map(|()| std::fs::read_to_string(folder.path().join(format!("{token}{ENDING}"))).unwrap())
        };
        assert!(adopt_and_read(1).unwrap_err().contains("move-7"));
        std::fs::write(&came, "written").unwrap();
        // Only a file of root or of the emulator counts as a disk.
        let expected = rustix::process::getuid().is_root().then(|| "written".to_owned());
        assert_eq!(adopt_and_read(1).unwrap(), "written");
        std::fs::remove_file(&came).unwrap();
        assert_eq!([adopt_and_read(2).ok(), adopt_and_read(2).ok()], [expected.clone(), expected]);
    }

    #[tokio::test]
    async fn what_is_no_image_is_told() {
        let folder = tempfile::tempdir().unwrap();
        let text = folder.path().join("text");
        std::fs::write(&text, "no disk").unwrap();
        for path in [text.as_path(), folder.path(), Path::new("/no/such.img")] {
            let error = read_format(path.to_str().unwrap()).await.unwrap_err();
            assert!(error.starts_with("spec.vm_image: /"), "{error}");
        }
    }
}
