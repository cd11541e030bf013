//! Finds out which ranges of a file hold data, and where on the disk those lie.

use std::fs::File;
use std::io;
use std::ops::Range;

use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

use crate::blocks::SourceFile;

const FS_IOC_FIEMAP: Opcode = opcode::read_write::<[u64; 4]>(b'f', 11);
const FIEMAP_FLAG_SYNC: u32 = 1;
const EXTENT_LAST: u32 = 1;
const EXTENT_UNWRITTEN: u32 = 0x800;
const EXTENT_SHARED: u32 = 0x2000;
const EXTENTS_PER_CALL: usize = 512;

/// A range of a file that holds data. A file's extents are sorted, and do not overlap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) start: u64,
    pub(super) end: u64,
    /// The byte of the file system at which it begins, if that is known.
    pub(super) physical: Option<u64>,
}

/// `struct fiemap` of the kernel.
#[repr(C)]
struct MapRequest {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    capacity: u32,
    reserved: u32,
    extents: [MappedExtent; EXTENTS_PER_CALL],
}

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct MappedExtent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved: [u64; 2],
    flags: u32,
    reserved_too: [u32; 3],
}

#[expect(unsafe_code, reason = "rustix does not wrap this ioctl")]
fn request_map(file: &File, start: u64, length: u64, flags: u32) -> io::Result<Vec<MappedExtent>> {
    let extents = [MappedExtent::default(); EXTENTS_PER_CALL];
    let mut request = MapRequest {
        start,
        length,
        flags,
        mapped: 0,
        capacity: EXTENTS_PER_CALL as u32,
        reserved: 0,
        extents,
    };
    // SAFETY: the request has the kernel's layout, and room for as many extents as it announces.
    unsafe { ioctl(file, Updater::<FS_IOC_FIEMAP, MapRequest>::new(&mut request)) }?;
    Ok(request.extents[..request.mapped as usize].to_vec())
}

/// Writes all dirty pages of a file. Unlike a sync, this waits for neither the journal nor the disk's cache.
pub(super) fn write_back(file: &File) -> io::Result<()> {
    request_map(file, 0, 1, FIEMAP_FLAG_SYNC).map(drop)
}

/// Writes the file back and maps it. Space that is only reserved reads as zeros, and counts as a hole.
pub(super) fn map_extents(file: &File, length: u64) -> io::Result<Vec<Extent>> {
    write_back(file)?;
    map_range(file, 0, length)
}

/// The parts of a range that no longer lie where `known` says.
pub(super) fn list_moved_within(file: &File, known: &[Extent], range: Range<u64>) -> Vec<Range<u64>> {
    let Ok(found) = map_range(file, range.start, range.end) else { return vec![range] };
    let known = &known[known.partition_point(|extent| extent.end <= range.start)..];
    let known = &known[..known.partition_point(|extent| extent.start < range.end)];
    let moved = list_moved(known, &found).into_iter();
    moved.map(|moved| moved.start.max(range.start)..moved.end.min(range.end)).collect()
}

fn map_range(file: &File, mut at: u64, length: u64) -> io::Result<Vec<Extent>> {
    let mut extents = Vec::new();
    while at < length {
        let asked = at;
        for found in request_map(file, at, length - at, 0)? {
            let start = found.logical.max(at);
            let end = found.logical.saturating_add(found.length).min(length);
            let flags = found.flags & !(EXTENT_LAST | EXTENT_SHARED);
            if start < end && flags != EXTENT_UNWRITTEN {
                let physical = (flags == 0).then(|| found.physical + (start - found.logical));
                extents.push(Extent { start, end, physical });
            }
            at = at.max(end);
        }
        if at == asked {
            break;
        }
    }
    Ok(extents)
}

/// Works on any file system, but learns nothing about the disk.
pub(super) fn seek_extents(file: &File, length: u64) -> io::Result<Vec<Extent>> {
    let mut source = SourceFile::new(file, length);
    let mut extents = Vec::new();
    let mut at = 0;
    while at < length {
        let Range { start, end } = source.find_data(at)?;
        extents.extend((start < end).then_some(Extent { start, end, physical: None }));
        at = end;
    }
    Ok(extents)
}

/// The parts of a range that hold data.
pub(super) fn list_data(extents: &[Extent], range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let Range { start, end } = range;
    let rest = &extents[extents.partition_point(|extent| extent.end <= start)..];
    rest.iter()
        .take_while(move |extent| extent.start < end)
        .map(move |extent| extent.start.max(start)..extent.end.min(end))
}

#[derive(PartialEq)]
enum Place {
    Hole,
    Unknown,
    At(u64),
}

/// Returns where a byte lies, and the offset up to which the next ones follow it. Drops the extent before that byte.
fn locate(extents: &mut &[Extent], at: u64) -> (Place, u64) {
    if extents.first().is_some_and(|extent| extent.end <= at) {
        *extents = &extents[1..];
    }
    match extents.first() {
        None => (Place::Hole, u64::MAX),
        Some(extent) if at < extent.start => (Place::Hole, extent.start),
        Some(Extent { end, physical: None, .. }) => (Place::Unknown, *end),
        Some(Extent { start, end, physical: Some(physical) }) => (Place::At(physical + (at - start)), *end),
    }
}

/// The ranges that are not known to lie in the same place in both maps.
pub(super) fn list_moved(mut old: &[Extent], mut new: &[Extent]) -> Vec<Range<u64>> {
    let mut moved = Vec::new();
    let mut at = 0;
    while at < u64::MAX {
        let (old_place, old_end) = locate(&mut old, at);
        let (new_place, new_end) = locate(&mut new, at);
        let end = old_end.min(new_end);
        if old_place != new_place || new_place == Place::Unknown {
            moved.push(at..end);
        }
        at = end;
    }
    moved
}
