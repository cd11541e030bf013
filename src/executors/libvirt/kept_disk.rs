//! The disk in a machine's state folder, and the record beside it.
//!
//! The disk is a whole copy of the image, so it needs no other file on the nodes and in the backups that it reaches, and
//! no change of the image can damage it. It is a sparse raw file: the emulator and whoever has a backup can write every
//! byte, and a format with a header could name other files of the host for root to open.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use quorate_host::atomic_file::replace_beneath;
use quorate_host::beneath::OpenFolder;
use quorate_host::file_modes::PASS_THROUGH;
use quorate_host::machine_files::{DISK_FILE, OVERLAY_FILE, is_loose_disk};
use quorate_host::ports::{DiskDescription, IncomingDisk, PrepareProgress};
use quorate_model::ids::SlotId;
use quorate_model::units::MemoryMib;
use serde::{Deserialize, Serialize};

use crate::libvirt::identity::MachineIdentity;
use crate::libvirt::image;

const RECORD_FILE: &str = "machine.json";
const DRAFT_FILE: &str = "draft";
/// With this file, an operator confirms that an overlay belongs to an image that looks newer.
const SAME_IMAGE_FILE: &str = "same-image";
const MAX_RECORD_BYTES: u64 = 4 << 10;

#[derive(Serialize, Deserialize)]
pub(super) struct DiskRecord {
    slot: String,
    pub(super) identity: MachineIdentity,
    /// Unknown for a disk of an earlier release that arrived by a live migration.
    origin: Option<ImageOrigin>,
}

/// The image from which a disk was made.
#[derive(Serialize, Deserialize)]
struct ImageOrigin {
    hash: String,
    /// Spares reading the image while it is untouched.
    stamp: ImageStamp,
}

/// The inode, and the seconds and nanoseconds of its last change.
type ImageStamp = (u64, i64, i64);

fn read_stamp(image: &str) -> std::io::Result<ImageStamp> {
    fs::metadata(image).map(|found| (found.ino(), found.ctime(), found.ctime_nsec()))
}

/// True if the image was written or created after the overlay. Downloads and copies often bring an old modification time
/// along. The time of the inode's last change says nothing, because libvirt changes the image's owner.
fn may_be_replaced(image: &fs::Metadata, overlay: &fs::Metadata) -> std::io::Result<bool> {
    let based_at = overlay.created().or_else(|_| overlay.modified())?;
    Ok(image.modified()? > based_at || image.created().is_ok_and(|created| created > based_at))
}

pub(super) struct KeptDisk<'a> {
    owner: &'a str,
    slot: &'a SlotId,
    folder: OpenFolder,
    path: PathBuf,
}

impl<'a> KeptDisk<'a> {
    pub(super) fn open(owner: &'a str, slot: &'a SlotId, path: &Path) -> anyhow::Result<Self> {
        let folder = OpenFolder::open(path).with_context(|| format!("cannot open {}", path.display()))?;
        // libvirt opens the disk by its name, so only root may change what that name means.
        folder.set_owner(0, 0)?;
        folder.set_mode(PASS_THROUGH)?;
        Ok(Self { owner, slot, folder, path: path.to_owned() })
    }

    fn open_file(&self, name: &str) -> anyhow::Result<Option<File>> {
        let path = self.path.join(name);
        match fs::symlink_metadata(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            found => ensure!(found?.is_file(), "{} is not a regular file", path.display()),
        }
        Ok(Some(self.folder.open_file(name)?))
    }

    pub(super) fn open_for_writing(&self) -> anyhow::Result<File> {
        self.open_file(DISK_FILE)?.context("its disk is gone")?;
        Ok(File::options().write(true).open(self.path.join(DISK_FILE))?)
    }

    pub(super) fn read_record(&self) -> anyhow::Result<DiskRecord> {
        let identity = MachineIdentity::derive(self.owner, self.slot);
        let fresh = DiskRecord { slot: self.slot.to_string(), identity, origin: None };
        let Some(file) = self.open_file(RECORD_FILE)? else { return Ok(fresh) };
        let stored: DiskRecord = serde_json::from_reader(file.take(MAX_RECORD_BYTES)).with_context(|| {
            let path = self.path.join(RECORD_FILE);
            format!("{} is damaged; remove it to start with a new UUID and MAC address", path.display())
        })?;
        // The backup of another service must not bring that machine's address onto the network a second time.
        Ok(if stored.slot == fresh.slot { stored } else { DiskRecord { origin: stored.origin, ..fresh } })
    }

    fn write_record(&self, json: &[u8]) -> anyhow::Result<()> {
        replace_beneath(&self.folder, DRAFT_FILE, RECORD_FILE, &[json])
            .context("cannot write the record of the disk")
    }

    /// Makes the disk if there is none yet, and grows it to `size`. No emulator may have it open.
    pub(super) async fn prepare_boot(
        &self,
        image: &str,
        size: Option<MemoryMib>,
        report_progress: PrepareProgress<'_>,
    ) -> anyhow::Result<()> {
        let mut record = self.read_record()?;
        if self.open_file(DISK_FILE)?.is_none() {
            ensure!(
                self.open_file(RECORD_FILE)?.is_none(),
                "{} is gone; quorate state {} lists its copies, and how to start on one or empty",
                self.path.join(DISK_FILE).display(),
                self.slot
            );
            record.origin = Some(self.create_disk(image, report_progress).await?);
        }
        self.write_record(&serde_json::to_vec(&record)?)?;
        self.folder.remove_all(OVERLAY_FILE)?;
        self.folder.remove_all(SAME_IMAGE_FILE)?;
        let disk = self.open_for_writing()?;
        let wanted = size.map_or(0, |size| size.0 << 20);
        if disk.metadata()?.len() < wanted {
            disk.set_len(wanted).context("spec.vm_disk_size: cannot grow the disk")?;
        }
        Ok(())
    }

    async fn create_disk(
        &self,
        image: &str,
        report_progress: PrepareProgress<'_>,
    ) -> anyhow::Result<ImageOrigin> {
        report_progress(format!("reading {image} for its checksum"));
        let mut format = image::read_format(image).await.map_err(anyhow::Error::msg)?;
        let stamp = read_stamp(image)?;
        let hash = image::hash_with_progress(image, report_progress).await.map_err(anyhow::Error::msg)?;
        report_progress(format!("making its disk from {image}"));
        let mut source = PathBuf::from(image);
        if let Some(overlay) = self.open_file(OVERLAY_FILE)? {
            // Another emulator of the same account could change the header between the check and the conversion.
            std::os::unix::fs::fchown(&overlay, Some(0), Some(0))?;
            let base = OverlayHeader::read(&overlay)?.base;
            ensure!(
                base == image,
                "spec.vm_image: the disk still depends on {base:?}; name that image for one more start"
            );
            // An overlay has no hash of its base, and merging it with another image would corrupt the disk for good.
            ensure!(
                !may_be_replaced(&fs::metadata(image)?, &overlay.metadata()?)?
                    || self.open_file(SAME_IMAGE_FILE)?.is_some(),
                "spec.vm_image: {image} is newer than the disk that is based on it; make sure that it has its earlier content, and then run: touch {}",
                self.path.join(SAME_IMAGE_FILE).display()
            );
            format = "qcow2".to_owned();
            source = self.path.join(OVERLAY_FILE);
        }
        self.folder.remove_all(DRAFT_FILE)?;
        let draft = self.folder.create_file(DRAFT_FILE)?;
        let target = self.path.join(DRAFT_FILE);
        let mut arguments = Vec::from(["convert", "-f", format.as_str(), "-O", "raw"].map(OsStr::new));
        arguments.extend([source.as_os_str(), target.as_os_str()]);
        if let Err(why) = image::run_qemu_img(&arguments).await {
            self.folder.remove_all(DRAFT_FILE)?;
            return Err(anyhow!("spec.vm_image: no disk can be made from {image}: {why}"));
        }
        ensure!(read_stamp(image)? == stamp, "spec.vm_image: {image} changed while it was read");
        tokio::task::spawn_blocking(move || draft.sync_all()).await??;
        self.folder.rename(DRAFT_FILE, &self.folder, DISK_FILE)?;
        rustix::fs::fsync(&self.folder)?;
        Ok(ImageOrigin { hash, stamp })
    }

    /// The keys of the spec that this disk does not follow, for display.
    pub(super) async fn list_differences(
        &self,
        image: &str,
        size: Option<MemoryMib>,
    ) -> anyhow::Result<Vec<String>> {
        let mut differences = Vec::new();
        if let Some(origin) = self.read_record()?.origin
            && read_stamp(image).is_ok_and(|stamp| stamp != origin.stamp)
            && image::hash_image(image).await.is_ok_and(|hash| hash != origin.hash)
        {
            differences.push(format!(
                "vm_image, because the disk was made from another image than {image} is now; `quorate state {} --empty` makes a new disk",
                self.slot
            ));
        }
        let actual = self.describe()?.bytes >> 20;
        if size.is_some_and(|size| size.0 < actual) {
            differences.push(format!("vm_disk_size, because the disk has {actual} MiB and never shrinks"));
        }
        Ok(differences)
    }

    pub(super) fn describe(&self) -> anyhow::Result<DiskDescription> {
        let bytes = match self.open_file(DISK_FILE)? {
            Some(disk) => disk.metadata()?.len(),
            None => OverlayHeader::read(&self.open_file(OVERLAY_FILE)?.context("its disk is gone")?)?.bytes,
        };
        Ok(DiskDescription { bytes, record: serde_json::to_vec(&self.read_record()?)? })
    }

    /// Makes an empty disk in the staging folder, which an emulator fills under the name `loose`.
    pub(super) fn stage(
        owner: &'a str,
        slot: &'a SlotId,
        incoming: &IncomingDisk,
        loose: &Path,
    ) -> anyhow::Result<Self> {
        let staged = Self::open(owner, slot, &incoming.staging)?;
        staged.folder.remove_all(DISK_FILE)?;
        staged.folder.create_file(DISK_FILE)?.set_len(incoming.description.bytes)?;
        staged.write_record(&incoming.description.record)?;
        quorate_host::state_disk::remove_link(loose)?;
        fs::hard_link(staged.path.join(DISK_FILE), loose)
            .with_context(|| format!("cannot make {}", loose.display()))?;
        Ok(staged)
    }

    /// Takes an overlay that arrived while the machine got its state folder.
    pub(super) fn adopt_arrived_overlay(&self, loose: &Path) -> anyhow::Result<()> {
        if self.folder.read_names()?.is_empty() {
            fs::hard_link(loose, self.path.join(OVERLAY_FILE))
                .context("the disk that came with the machine is gone")?;
            rustix::fs::fsync(&self.folder)?;
        }
        Ok(())
    }

    /// True if `loose` is another name of the disk in this folder.
    pub(super) fn has_name(&self, loose: &Path) -> bool {
        let identify = |path: &Path| fs::symlink_metadata(path).ok().map(|found| (found.dev(), found.ino()));
        identify(loose).is_some_and(|file| {
            [DISK_FILE, OVERLAY_FILE].iter().any(|name| identify(&self.path.join(name)) == Some(file))
        })
    }
}

pub(super) fn remove_loose_disks(instance_folder: &Path) -> std::io::Result<()> {
    let folder = OpenFolder::open(instance_folder)?;
    folder
        .read_names()?
        .iter()
        .filter(|name| is_loose_disk(name))
        .try_for_each(|name| folder.remove_all(name))
}

/// What the header of a qcow2 file says. `qemu-img info` would open the files that it names.
struct OverlayHeader {
    bytes: u64,
    base: String,
}

impl OverlayHeader {
    fn read(file: &File) -> anyhow::Result<Self> {
        const HAS_DATA_FILE: u64 = 1 << 2;
        const MAX_NAME_BYTES: u64 = 1_023;
        let mut header = [0; 80];
        file.read_exact_at(&mut header, 0).context("the overlay has no header")?;
        let number = |at: usize, length: usize| {
            header[at..at + length].iter().fold(0_u64, |sum, byte| (sum << 8) | u64::from(*byte))
        };
        ensure!(
            header.starts_with(b"QFI\xfb\0\0\0\x03")
                && number(72, 8) & HAS_DATA_FILE == 0
                && number(16, 4) <= MAX_NAME_BYTES,
            "the overlay is not one that Quorate made"
        );
        let mut base = vec![0; number(16, 4) as usize];
        file.read_exact_at(&mut base, number(8, 8))?;
        Ok(Self { bytes: number(24, 8), base: String::from_utf8(base)? })
    }
}
