//! Asks the device mapper where a logical volume of LVM lies. A volume has no queue of requests, so the disk below it is
//! traced instead. That is right only while the volume passes each write on unchanged, and stays in its place.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::ops::Range;

use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

const HEADER_BYTES: usize = 312;
const DM_TABLE_STATUS: Opcode = opcode::read_write::<[u8; HEADER_BYTES]>(0xFD, 12);
const WANTS_TABLE: u32 = 1 << 4;
const BUFFER_FULL: u32 = 1 << 8;
/// Enough for about 250 segments.
const TABLE_BYTES: usize = 16 << 10;

/// `struct dm_ioctl` of the kernel, with room for the answer.
#[repr(C)]
struct TableRequest {
    version: [u32; 3],
    size: u32,
    table_start: u32,
    segment_count: u32,
    open_count: u32,
    flags: u32,
    unused: [u32; 2],
    device: u64,
    names: [u8; 264],
    table: [u8; TABLE_BYTES],
}

/// Adjacent sectors of a disk or partition that belong to a file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct VolumeSegment {
    /// The disk or partition, as `MAJOR:MINOR`.
    pub(super) device: String,
    pub(super) sectors: Range<u64>,
    /// The number that the file system has for the first of them.
    pub(super) first: u64,
}

pub(super) struct LogicalVolume {
    control: File,
    device: u64,
}

impl LogicalVolume {
    pub(super) fn open(device: u64) -> io::Result<Self> {
        Ok(Self { control: File::open("/dev/mapper/control")?, device })
    }

    /// Returns `None` unless all segments are linear. Those of a thin, striped or cached volume are not, and neither
    /// are those of a volume that has a snapshot.
    #[expect(unsafe_code, reason = "rustix does not wrap this ioctl")]
    pub(super) fn read_segments(&self) -> io::Result<Option<Vec<VolumeSegment>>> {
        let mut request = TableRequest {
            version: [4, 0, 0],
            size: size_of::<TableRequest>() as u32,
            table_start: HEADER_BYTES as u32,
            segment_count: 0,
            open_count: 0,
            flags: WANTS_TABLE,
            unused: [0; 2],
            device: self.device,
            names: [0; 264],
            table: [0; TABLE_BYTES],
        };
        // SAFETY: the request has the kernel's layout, and the size that it announces.
        unsafe { ioctl(&self.control, Updater::<DM_TABLE_STATUS, TableRequest>::new(&mut request)) }?;
        let is_whole = request.flags & BUFFER_FULL == 0 && request.table_start == HEADER_BYTES as u32;
        Ok(if is_whole { parse_table(&request.table, request.segment_count) } else { None })
    }
}

/// Each row is a `struct dm_target_spec`, followed by a text such as `8:2 2048`.
fn parse_table(table: &[u8], count: u32) -> Option<Vec<VolumeSegment>> {
    let mut segments = Vec::new();
    let mut row = table;
    for _ in 0..count {
        let (first, rest) = row.split_first_chunk::<8>()?;
        let (length, rest) = rest.split_first_chunk::<8>()?;
        let (_status, rest) = rest.split_first_chunk::<4>()?;
        let (next, rest) = rest.split_first_chunk::<4>()?;
        let (kind, rest) = rest.split_first_chunk::<16>()?;
        if !kind.starts_with(b"linear\0") {
            return None;
        }
        let (device, start) = CStr::from_bytes_until_nul(rest).ok()?.to_str().ok()?.split_once(' ')?;
        let start: u64 = start.parse().ok()?;
        let sectors = start..start + u64::from_ne_bytes(*length);
        segments.push(VolumeSegment {
            device: device.to_owned(),
            sectors,
            first: u64::from_ne_bytes(*first),
        });
        row = table.get(u32::from_ne_bytes(*next) as usize..)?;
    }
    Some(segments)
}
