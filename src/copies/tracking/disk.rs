//! Finds the disk below a folder, and refuses every arrangement on which the trace has not been tested.

use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use quorate_host::beneath::OpenFolder;
use rustix::fs::{fstatfs, ioctl_getflags, major, minor};

use super::mirror::{Mirror, MirrorState};
use super::volume::{LogicalVolume, VolumeSegment};

/// The oldest kernel that `tests/traced_guest.sh` boots.
const OLDEST_KERNEL: [u32; 2] = [5, 10];
/// How the tested drivers name their disks. The driver for SCSI also serves SATA.
const TESTED_DISKS: [&str; 4] = ["nvme", "sd", "vd", "loop"];
const SECTOR_BYTES: u64 = 512;
const EXT4: u32 = 0xEF53;
const XFS: u32 = 0x5846_5342;
/// The flags of a file that is compressed, encrypted, journalled, sealed by fs-verity, or accessed by DAX.
const UNUSUAL_FILE_FLAGS: u32 = 0x4 | 0x800 | 0x4000 | 0x10_0000 | 0x200_0000;

/// Why changed files have to be read in full.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Untraced {
    SwitchedOff,
    MissedWrite,
    NotRoot,
    NotStarted,
    OldKernel,
    FileSystem,
    MountOption(&'static str),
    UnusualDisk(String),
    Resynchronising,
    UnusualFile,
    ProbeFailed,
    LostEvents,
    Refused(String),
}

impl fmt::Display for Untraced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SwitchedOff => write!(f, "service.trace_writes is false"),
            Self::MissedWrite => write!(f, "the trace of the disk has missed a write"),
            Self::NotRoot => write!(f, "only root may trace a disk"),
            Self::NotStarted => write!(f, "the trace of the disk has not started yet"),
            Self::OldKernel => write!(f, "Linux is older than {}.{}", OLDEST_KERNEL[0], OLDEST_KERNEL[1]),
            Self::FileSystem => write!(f, "the file system is not ext4 or XFS with blocks of 4 KiB"),
            Self::MountOption(option) => write!(f, "the file system is mounted with {option}"),
            Self::UnusualDisk(name) => {
                write!(
                    f,
                    "{name} is not a plain partition or volume on one NVMe, SCSI, SATA or virtio disk, or on a plain RAID 1 of them"
                )
            }
            Self::Resynchronising => write!(f, "the RAID is resynchronising"),
            Self::UnusualFile => write!(f, "a file is encrypted, journalled or mounted by itself"),
            Self::ProbeFailed => {
                write!(f, "the trace or the statistics of the disk did not show a test write")
            }
            Self::LostEvents => write!(f, "the trace of the disk has lost events"),
            Self::Refused(error) => write!(f, "the disk cannot be traced: {error}"),
        }
    }
}

impl From<io::Error> for Untraced {
    fn from(error: io::Error) -> Self {
        Self::Refused(error.to_string())
    }
}

/// A device with a queue of requests, whose completions are the events.
pub(super) struct TracedDrive {
    /// Its folder in sysfs.
    folder: PathBuf,
    /// Its number as the kernel writes it in events.
    pub(super) number: u64,
    /// The sector at which the data of the RAID begin, or 0 without one.
    pub(super) start: u64,
}

/// A whole disk or RAID 1, and the place of one file system on it.
pub(super) struct Disk {
    pub(super) drives: Vec<TracedDrive>,
    mirror: Option<Mirror>,
    /// The sector at which the partition begins.
    pub(super) start: u64,
    /// Where the file system lies within the partition.
    segments: Vec<VolumeSegment>,
    volume: Option<LogicalVolume>,
}

pub(super) fn find_disk(folder: &OpenFolder) -> Result<Disk, Untraced> {
    if !rustix::process::geteuid().is_root() {
        return Err(Untraced::NotRoot);
    }
    let release = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    if release.split('.').map_while(|part| part.parse::<u32>().ok()).lt(OLDEST_KERNEL) {
        return Err(Untraced::OldKernel);
    }
    let system = fstatfs(folder).map_err(io::Error::from)?;
    if ![EXT4, XFS].contains(&(system.f_type as u32)) || system.f_bsize != 4_096 {
        return Err(Untraced::FileSystem);
    }
    let device = folder.stat()?.st_dev;
    let number = format!("{}:{}", major(device), minor(device));
    let place = Path::new("/sys/dev/block").join(&number).canonicalize()?;
    let name = place.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let options = if system.f_type as u32 == EXT4 {
        // The table of mounts leaves out the options that are stored in the file system.
        fs::read_to_string(format!("/proc/fs/ext4/{name}/options"))?
    } else {
        let table = String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?).into_owned();
        let mount = table.lines().find(|line| line.split(' ').nth(2) == Some(&number));
        mount.and_then(|line| line.rsplit(' ').next()).ok_or(Untraced::FileSystem)?.to_owned()
    };
    if let Some(option) = ["data=journal", "rtdev"].into_iter().find(|option| options.contains(option)) {
        return Err(Untraced::MountOption(option));
    }
    // Other users of the device mapper are not asked, because the table of an encrypted disk may hold its key.
    let is_volume = fs::read_to_string(place.join("dm/uuid")).is_ok_and(|id| id.starts_with("LVM-"));
    let volume = if is_volume { Some(LogicalVolume::open(device)?) } else { None };
    let segments = match &volume {
        Some(volume) => volume.read_segments()?.unwrap_or_default(),
        None => vec![VolumeSegment { device: number, sectors: 0..u64::MAX, first: 0 }],
    };
    let Some(below) = segments.first().filter(|first| segments.iter().all(|it| it.device == first.device))
    else {
        return Err(Untraced::UnusualDisk(name));
    };
    let (disk, start) = find_whole_device(&Path::new("/sys/dev/block").join(&below.device))?;
    let mirror = if disk.join("md").exists() { Some(Mirror::open(disk.join("md"))?) } else { None };
    let places = match mirror.as_ref().map(|mirror| &mirror.state) {
        None => vec![(disk, 0)],
        Some(MirrorState::Steady(members)) => {
            members.iter().filter_map(|member| Some((member.folder.join("block"), member.offset?))).collect()
        }
        Some(MirrorState::Resynchronising) => return Err(Untraced::Resynchronising),
        Some(MirrorState::Untested) => Vec::new(),
    };
    if places.is_empty() {
        return Err(Untraced::UnusualDisk(name));
    }
    let mut drives = Vec::new();
    for (place, offset) in places {
        let (folder, first) = find_whole_device(&place)?;
        if !is_tested_disk(&folder)? {
            return Err(Untraced::UnusualDisk(name));
        }
        let number = read_number(&folder.join("dev"), 0)? << 20 | read_number(&folder.join("dev"), 1)?;
        drives.push(TracedDrive { folder, number, start: first + offset });
    }
    Ok(Disk { drives, mirror, start, segments, volume })
}

/// Returns the device that has this partition, and the partition's first sector. A whole device stands for itself.
fn find_whole_device(place: &Path) -> io::Result<(PathBuf, u64)> {
    if place.join("partition").exists() {
        Ok((place.join("..").canonicalize()?, read_number(&place.join("start"), 0)?))
    } else {
        Ok((place.canonicalize()?, 0))
    }
}

/// Only a disk with a queue of requests has the event. Writes by DAX pass no queue, and a zoned disk may choose their
/// sectors itself.
fn is_tested_disk(disk: &Path) -> io::Result<bool> {
    let name = disk.file_name().unwrap_or_default().to_string_lossy();
    Ok(TESTED_DISKS.iter().any(|prefix| name.starts_with(*prefix))
        && disk.join("mq").exists()
        && read_number(&disk.join("queue/dax"), 0)? == 0
        && fs::read_to_string(disk.join("queue/zoned"))?.trim() == "none")
}

impl Disk {
    /// The bytes of the file system that lie in these sectors of a drive.
    pub(super) fn locate_sectors(
        &self,
        drive: &TracedDrive,
        sectors: Range<u64>,
    ) -> impl Iterator<Item = Range<u64>> {
        let first = drive.start + self.start;
        self.segments.iter().filter_map(move |segment| {
            let start = sectors.start.saturating_sub(first).max(segment.sectors.start);
            let end = sectors.end.saturating_sub(first).min(segment.sectors.end);
            let within = |sector: u64| (sector - segment.sectors.start + segment.first) * SECTOR_BYTES;
            (start < end).then(|| within(start)..within(end))
        })
    }

    pub(super) fn may_have_moved(&self) -> bool {
        if self.mirror.as_ref().is_some_and(Mirror::has_announced_change) {
            return true;
        }
        let Some(volume) = &self.volume else { return false };
        !matches!(volume.read_segments(), Ok(Some(segments)) if segments == self.segments)
    }

    pub(super) fn has_mirror_changed(&self) -> bool {
        self.mirror.as_ref().is_some_and(Mirror::has_other_state)
    }

    /// One count for each drive.
    pub(super) fn list_written_sectors(&self) -> io::Result<Vec<u64>> {
        self.drives.iter().map(TracedDrive::count_written_sectors).collect()
    }

    pub(super) fn may_be_writing(&self) -> bool {
        self.drives.iter().any(|drive| !matches!(read_number(&drive.folder.join("inflight"), 1), Ok(0)))
    }
}

impl TracedDrive {
    pub(super) fn count_written_sectors(&self) -> io::Result<u64> {
        read_number(&self.folder.join("stat"), 6)
    }
}

/// True if the file's contents lie in its sectors as they are, and reach them by ordinary writes.
pub(super) fn is_plain_file(file: &File) -> bool {
    ioctl_getflags(file).is_ok_and(|flags| flags.bits() & UNUSUAL_FILE_FLAGS == 0)
}

fn read_number(path: &Path, position: usize) -> io::Result<u64> {
    let text = fs::read_to_string(path)?;
    let field = text.split([' ', ':', '\n']).filter(|field| !field.is_empty()).nth(position);
    field.and_then(|field| field.parse().ok()).ok_or_else(|| io::ErrorKind::InvalidData.into())
}
