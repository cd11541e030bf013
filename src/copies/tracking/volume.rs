//! Asks the device mapper where a logical volume lies.

use std::fs::File;
use std::io;

use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

const HEADER_BYTES: usize = 312;
const DM_TABLE_STATUS: Opcode = opcode::read_write::<[u8; HEADER_BYTES]>(0xFD, 12);
const STATUS_TABLE_FLAG: u32 = 1 << 4;
const BUFFER_FULL_FLAG: u32 = 1 << 8;

/// A part of a volume that lies in one piece on another device. All numbers are sectors.
#[derive(PartialEq)]
pub(super) struct LinearTarget {
    pub(super) start: u64,
    pub(super) length: u64,
    /// `MAJOR:MINOR`
    pub(super) device: String,
    pub(super) offset: u64,
}

/// `struct dm_ioctl` of the kernel, with room for the answer.
#[repr(C)]
struct TableRequest {
    version: [u32; 3],
    size: u32,
    table_start: u32,
    target_count: u32,
    open_count: u32,
    flags: u32,
    event: u64,
    device: u64,
    names: [u8; 264],
    table: [u8; 16_000],
}

/// Returns `None` if any part is not linear, as in a thin, striped or mirrored volume or one that has a snapshot.
#[expect(unsafe_code, reason = "rustix does not wrap this ioctl")]
pub(super) fn read_linear_table(device: u64) -> io::Result<Option<Vec<LinearTarget>>> {
    let mut request = TableRequest {
        version: [4, 0, 0],
        size: size_of::<TableRequest>() as u32,
        table_start: HEADER_BYTES as u32,
        target_count: 0,
        open_count: 0,
        flags: STATUS_TABLE_FLAG,
        event: 0,
        device,
        names: [0; _],
        table: [0; _],
    };
    let control = File::open("/dev/mapper/control")?;
    // SAFETY: the request has the kernel's layout, and is as large as it announces.
    unsafe { ioctl(control, Updater::<DM_TABLE_STATUS, TableRequest>::new(&mut request)) }?;
    if request.flags & BUFFER_FULL_FLAG != 0 || request.table_start as usize != HEADER_BYTES {
        return Ok(None);
    }
    let mut at = 0;
    Ok((0..request.target_count).map(|_| parse_target(&request.table, &mut at)).collect())
}

/// Parses a `struct dm_target_spec` with the text that follows it, and advances to the next.
fn parse_target(table: &[u8], at: &mut usize) -> Option<LinearTarget> {
    let (start, rest) = table.get(*at..)?.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (_status, rest) = rest.split_first_chunk::<4>()?;
    let (next, rest) = rest.split_first_chunk()?;
    let (kind, rest) = rest.split_first_chunk::<16>()?;
    kind.strip_prefix(b"linear\0")?;
    let (device, offset) = std::ffi::CStr::from_bytes_until_nul(rest).ok()?.to_str().ok()?.split_once(' ')?;
    *at = u32::from_ne_bytes(*next) as usize;
    Some(LinearTarget {
        start: u64::from_ne_bytes(*start),
        length: u64::from_ne_bytes(*length),
        device: device.to_owned(),
        offset: offset.parse().ok()?,
    })
}
