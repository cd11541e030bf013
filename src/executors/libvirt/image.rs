//! Disk images: their format, and the overlay that is a disposable disk. Uses `qemu-img`, which supports every
//! format. Does not call libvirt.

use std::ffi::{OsStr, OsString};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use quorate_host::beneath::{OpenFolder, file_type};
use quorate_host::file_modes::{OWNER_FILE, restrict_mode};
use quorate_host::layout::DISK_SUFFIX as ENDING;
use quorate_host::ports::PrepareProgress;
use quorate_model::ids::Token;
use quorate_model::units::MemoryMib;
use rustix::fs::{AtFlags, FileType, linkat};
use rustix::io::Errno;
use serde::Deserialize;
use tokio::process::Command;
use xxhash_rust::xxh3::Xxh3;

use crate::libvirt::places::emulator_account;

/// Disks are made of blocks of this size.
const SECTOR: u64 = 512;

#[derive(Deserialize)]
struct DiskImageInfo {
    format: String,
    #[serde(rename = "virtual-size")]
    bytes: u64,
}

pub(super) fn has_qemu_img() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join("qemu-img").is_file())
}

pub(super) async fn run_qemu_img(arguments: &[&OsStr]) -> Result<Vec<u8>, String> {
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
    Ok(read_info(image).await?.format)
}

async fn read_info(image: &str) -> Result<DiskImageInfo, String> {
    let invalid = |why: String| format!("spec.vm_image: {image} {why}");
    let found =
        tokio::fs::metadata(image).await.map_err(|error| invalid(format!("cannot be read: {error}")))?;
    if found.is_dir() {
        return Err(invalid("is a folder; name a disk image".to_owned()));
    }
    let arguments = ["info", "--force-share", "--output=json", "--", image].map(AsRef::as_ref);
    let json = run_qemu_img(&arguments)
        .await
        .map_err(|why| invalid(format!("cannot be read as an image: {why}")))?;
    let info: DiskImageInfo = serde_json::from_slice(&json)
        .map_err(|error| invalid(format!("is not described in JSON: {error}")))?;
    // Any file parses as a raw image, but a real disk has a whole number of sectors.
    if info.format == "raw" && found.is_file() && (found.len() == 0 || found.len() % SECTOR != 0) {
        return Err(invalid(format!(
            "is no disk image: its {} bytes are no whole number of blocks of {SECTOR}; make one with qemu-img",
            found.len()
        )));
    }
    Ok(info)
}

/// The disks of a slot's machines. The folder belongs to this node, but a service of another kind may have used it
/// before. A file left by that service's account must not be taken for a disk.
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

    /// Returns a disk's modification time, or `None` unless the name is a regular file of root or the emulator account.
    fn last_written(&self, name: &OsStr) -> Option<(i64, u64)> {
        let stat = self.folder.stat_entry(name).ok()?;
        let owned = stat.st_uid == 0 || emulator_account().is_some_and(|(uid, _)| uid == stat.st_uid);
        (owned && file_type(&stat) == FileType::RegularFile).then_some((stat.st_mtime, stat.st_mtime_nsec))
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

/// Returns the overlay of an instance. An overlay is created per token and survives restarts in place. Overlays of
/// earlier tokens are removed, except that the newest is reused if `keeps_disk` is set.
pub(super) async fn prepare_overlay(
    folder: &Path,
    token: Token,
    image: &str,
    size: Option<MemoryMib>,
    keeps_disk: bool,
) -> Result<PathBuf, String> {
    let disks = SlotDisks::open(folder)?;
    let own_name = OsString::from(format!("{token}{ENDING}"));
    let path = disks.path.join(&own_name);
    // A disk that cannot be examined would pass for a missing one, and be replaced.
    quorate_host::beneath::unless_gone(disks.folder.stat_entry(&own_name))
        .map_err(|error| format!("cannot examine the disk {}: {error}", path.display()))?;
    let mut older = disks.other_overlays(&own_name);
    if keeps_disk
        && disks.last_written(&own_name).is_none()
        && let Some(last) = older.pop_if(|last| disks.last_written(last).is_some())
    {
        let renamed = disks.folder.rename(&last, &disks.folder, &own_name);
        renamed.map_err(|error| format!("cannot go on with the disk {}: {error}", last.display()))?;
    }
    disks.remove_files(older);
    if disks.last_written(&own_name).is_some() {
        // Earlier releases created the overlay world-readable.
        let _ = disks.folder.open_file(&own_name).and_then(|disk| restrict_mode(disk, OWNER_FILE));
        return Ok(path);
    }
    // Create the overlay under a temporary name, so that a partial one is never mistaken for a complete one.
    let fresh = format!("{token}.fresh");
    create_overlay(&folder.join(&fresh), image, size).await?;
    let named = disks
        .folder
        .remove_all(&own_name)
        .and_then(|()| disks.folder.rename(&fresh, &disks.folder, &own_name));
    named.map_err(|error| format!("cannot name the overlay {}: {error}", path.display()))?;
    Ok(path)
}

/// Makes a migrated machine's disk the overlay of its instance, by a hard link. The name under which the machine opened
/// the disk stays valid until the migration's files are removed.
pub(super) fn adopt_disk(folder: &Path, token: Token, disk: &Path) -> Result<(), String> {
    let disks = SlotDisks::open(folder)?;
    let own_name = OsString::from(format!("{token}{ENDING}"));
    let migrated = disk.file_name().unwrap_or_default();
    let mut others = disks.other_overlays(&own_name);
    // A recovery may repeat the end of a migration whose files were already removed. The migrated disk is then the one
    // most recently used here.
    let migrated = match disks.folder.stat_entry(migrated) {
        Ok(_) => migrated.to_owned(),
        Err(_) if disks.last_written(&own_name).is_some() => return Ok(()),
        Err(error) => others
            .pop_if(|last| disks.last_written(last).is_some())
            .ok_or_else(|| format!("cannot find {}, which came with the machine: {error}", disk.display()))?,
    };
    disks.remove_files(others.into_iter().filter(|name| *name != migrated));
    if disks.last_written(&own_name).is_none() {
        disks.remove_files([own_name.clone()]);
    }
    match linkat(&disks.folder, &migrated, &disks.folder, &own_name, AtFlags::empty()) {
        Ok(()) | Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(format!("cannot keep {} as {}: {error}", disk.display(), own_name.display())),
    }
}

/// The hash of an image. Reads all of it.
pub(super) async fn hash_image(image: &str) -> Result<String, String> {
    hash_with_progress(image, &|_| {}).await
}

pub(super) async fn hash_with_progress(
    image: &str,
    report_progress: PrepareProgress<'_>,
) -> Result<String, String> {
    let path = image.to_owned();
    let (sender, mut percent) = tokio::sync::watch::channel(0_u64);
    let read = move || -> std::io::Result<String> {
        let mut file = std::fs::File::open(&path)?;
        let mut piece = vec![0; 1 << 20];
        let mut digest = Xxh3::new();
        // The metadata of a block device have no length.
        let total = file.seek(SeekFrom::End(0))?.max(1);
        file.rewind()?;
        loop {
            match file.read(&mut piece)? {
                0 => return Ok(format!("{:032x}", digest.digest128())),
                count => digest.update(&piece[..count]),
            }
            let reached = file.stream_position()? * 10 / total * 10;
            sender.send_if_modified(|shown| std::mem::replace(shown, reached) != reached);
        }
    };
    let reading = tokio::task::spawn_blocking(read);
    while percent.changed().await.is_ok() {
        let reached = *percent.borrow_and_update();
        report_progress(format!("reading {image} for its checksum: {reached}%"));
    }
    let read = reading.await.map_err(|error| error.to_string())?;
    read.map_err(|error| format!("spec.vm_image: {image} cannot be read: {error}"))
}

/// Creates an overlay on top of an image, replacing any existing file. No other account may read the overlay.
pub(super) async fn create_overlay(fresh: &Path, image: &str, size: Option<MemoryMib>) -> Result<(), String> {
    let DiskImageInfo { format, bytes } = read_info(image).await?;
    let bytes = bytes.max(size.map_or(0, |size| size.0 << 20)).to_string();
    let (parent, name) = fresh.parent().zip(fresh.file_name()).ok_or("the overlay has no name")?;
    let created = OpenFolder::open(parent)
        .and_then(|parent| parent.remove_all(name).and_then(|()| parent.create_file(name)));
    created.map_err(|error| format!("cannot make the overlay {}: {error}", fresh.display()))?;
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
    run_qemu_img(&[&arguments[..], &[fresh.as_os_str(), OsStr::new(&bytes)]].concat())
        .await
        .map_err(|why| format!("spec.vm_image: no overlay over {image} can be made: {why}"))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_arrival_that_a_recovery_repeats_goes_on_with_the_disk_that_came() {
        use quorate_model::ids::{Epoch, Revision};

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
    async fn reading_an_image_reports_its_progress() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "disk").unwrap();
        let lines = std::sync::Mutex::new(Vec::new());
        let report = |line: String| lines.lock().unwrap().push(line);
        let hash = hash_with_progress(file.path().to_str().unwrap(), &report).await.unwrap();
        assert_eq!(hash, format!("{:032x}", xxhash_rust::xxh3::xxh3_128(b"disk")));
        assert!(lines.lock().unwrap()[0].ends_with("100%"));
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
