//! The number of the latest standby copy, on the disk of the data that were copied. A snapshot takes it back with them.
//!
//! It is stored in a file beside the state folder. A state folder on a disk of its own can go back without that file, so
//! it also carries the number as an extended attribute.

use std::cmp::Ordering;
use std::io::{self, Read};

use quorate_model::ids::Token;
use quorate_model::standby::CopyNumber;
use rustix::fs::{XattrFlags, fgetxattr, fsetxattr, fsync};
use rustix::io::Errno;
use xxhash_rust::xxh3::xxh3_64;

use crate::atomic_file::replace_beneath;
use crate::beneath::OpenFolder;
use crate::data_folder::{FoundFolder, Place, reach};
use crate::mounts::share_mount;

pub const NUMBER_FILE: &str = ".quorate-copies";
pub const NUMBER_ATTRIBUTE: &str = "user.quorate.copies";
const NUMBER_DRAFT: &str = ".quorate-copies.new";
const MAX_BYTES: usize = 128;

/// Returns 0 before the generation's first copy, and `None` if what is stored proves nothing.
pub fn read_copy_number(folder: &FoundFolder, generation: Token) -> io::Result<Option<u64>> {
    let stored = read_stored_numbers(folder)?;
    Ok(stored.into_iter().flatten().find_map(|stored| count_in_generation(stored, generation)))
}

/// The last copy that was read from the folder, of whichever generation. `None` if what is stored is damaged.
pub fn read_last_copy(folder: &FoundFolder) -> io::Result<Option<CopyNumber>> {
    let [attribute, beside] = read_stored_numbers(folder)?;
    Ok(attribute.or(beside))
}

/// The attribute comes first, because it stays right if only the disk with the file goes back.
fn read_stored_numbers(folder: &FoundFolder) -> io::Result<[Option<CopyNumber>; 2]> {
    let holder = OpenFolder::open(&folder.holder)?;
    let beside = match holder.open_file(NUMBER_FILE) {
        Ok(file) => {
            let mut bytes = Vec::new();
            file.take(MAX_BYTES as u64).read_to_end(&mut bytes)?;
            parse_number(&bytes)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Some(CopyNumber::default()),
        Err(error) => return Err(error),
    };
    let Place::Folder(state) = reach(&holder, &folder.dir)? else { return Ok([None, beside]) };
    Ok([read_attribute(&state)?.and_then(|bytes| parse_number(&bytes)), beside])
}

/// Returns once the number would survive a power cut.
pub fn write_copy_number(folder: &FoundFolder, generation: Token, number: u64) -> io::Result<()> {
    let holder = OpenFolder::open(&folder.holder)?;
    let line = format_number(generation, number);
    if let Place::Folder(state) = reach(&holder, &folder.dir)? {
        let has_attribute = read_attribute(&state)?.is_some();
        if has_attribute || !share_mount(&holder, &state)? {
            match fsetxattr(&state, NUMBER_ATTRIBUTE, line.as_bytes(), XattrFlags::empty()) {
                Ok(()) => fsync(&state)?,
                Err(Errno::NOTSUP | Errno::ACCESS | Errno::PERM) if !has_attribute => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    replace_beneath(&holder, NUMBER_DRAFT, NUMBER_FILE, &[line.as_bytes()])
}

fn read_attribute(state: &OpenFolder) -> io::Result<Option<Vec<u8>>> {
    let mut value = [0_u8; MAX_BYTES];
    match fgetxattr(state, NUMBER_ATTRIBUTE, &mut value[..]) {
        Ok(length) => Ok(Some(value[..length].to_vec())),
        Err(Errno::NODATA | Errno::NOTSUP | Errno::RANGE) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn format_number(generation: Token, number: u64) -> String {
    let fields = format!("{generation} {number}");
    format!("{fields} {:016x}\n", xxh3_64(fields.as_bytes()))
}

fn parse_number(bytes: &[u8]) -> Option<CopyNumber> {
    let line = str::from_utf8(bytes).ok()?;
    let mut fields = line.split(' ');
    let generation: Token = fields.next()?.parse().ok()?;
    let number = fields.next()?.parse().ok()?;
    (line == format_number(generation, number)).then_some(CopyNumber { generation, number })
}

fn count_in_generation(CopyNumber { generation, number }: CopyNumber, wanted: Token) -> Option<u64> {
    match generation.cmp(&wanted) {
        Ordering::Less => Some(0),
        Ordering::Equal => Some(number),
        // It is the log that is behind, as after a recovery.
        Ordering::Greater => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_number_of_this_or_an_earlier_generation_proves_something() {
        let line = format_number("1.20".parse().unwrap(), 77);
        let read = |line: &str, generation: &str| {
            count_in_generation(parse_number(line.as_bytes())?, generation.parse().unwrap())
        };
        assert_eq!([read(&line, "1.19"), read(&line, "1.20"), read(&line, "2.1")], [None, Some(77), Some(0)]);
        assert_eq!([read(&line.replace(" 77 ", " 76 "), "1.20"), read("", "1.20")], [None, None]);
    }
}
