//! Keeps the names of services in a hosts file.
//!
//! The file is changed in place, because it may be mounted elsewhere, and only from the first byte that differs. Each line
//! has its own mark, so no edit by hand can make other lines look like ours.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::net::Ipv4Addr;
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use quorate_model::names::{HostNames, NAME_SUFFIX};

const HOST_FILE: &str = "/etc/hosts";
const MARK: &str = " # set by Quorate";
/// A container can write its own file.
const MAX_BYTES: u64 = 8 << 20;

/// An engine writes the first names of a container, without the mark.
fn read_own_line(line: &[u8], needs_mark: bool) -> Option<(&str, Ipv4Addr)> {
    let line = str::from_utf8(line).ok()?.trim_end();
    let (address, name) =
        line.strip_suffix(MARK).or((!needs_mark).then_some(line))?.split_once([' ', '\t'])?;
    (name.ends_with(NAME_SUFFIX) && !name.contains([' ', '\t'])).then_some((name, address.parse().ok()?))
}

/// Leaves the names in `overridden` alone.
fn edit_text(old: &[u8], names: &HostNames, needs_mark: bool, overridden: &[String]) -> Vec<u8> {
    let mut missing = names.clone();
    missing.retain(|name, _| !overridden.contains(name));
    let mut text = Vec::new();
    for line in old.split_inclusive(|byte| *byte == b'\n') {
        if let Some((name, address)) = read_own_line(line, needs_mark)
            && !overridden.iter().any(|other| other == name)
        {
            if names.get(name) != Some(&address) {
                continue;
            }
            missing.remove(name);
        }
        text.extend_from_slice(line);
    }
    if !missing.is_empty() && text.last().is_some_and(|last| *last != b'\n') {
        text.push(b'\n');
    }
    for (name, address) in missing {
        text.extend(format!("{address} {name}{MARK}\n").bytes());
    }
    text
}

fn edit_file(
    path: &Path,
    flags: i32,
    names: &HostNames,
    needs_mark: bool,
    overridden: &[String],
) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.read(true).custom_flags(flags | libc::O_NONBLOCK);
    let mut old = Vec::new();
    if options.open(path)?.take(MAX_BYTES).read_to_end(&mut old)? as u64 == MAX_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let new = edit_text(&old, names, needs_mark, overridden);
    if new == old {
        return Ok(());
    }
    let file = options.write(true).open(path)?;
    let same = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
    let write = |text: &[u8]| {
        file.write_all_at(&text[same..], same as u64).and_then(|()| file.set_len(text.len() as u64))
    };
    // A full disk must not leave half a line.
    write(&new).inspect_err(|_| drop(write(&old)))
}

pub(crate) fn write_host_names(names: &HostNames) -> io::Result<()> {
    let path = Path::new(HOST_FILE);
    if !path.exists() {
        if names.is_empty() {
            return Ok(());
        }
        File::create_new(path)?.set_permissions(PermissionsExt::from_mode(0o644))?;
    }
    edit_file(path, 0, names, true, &[])
}

pub(crate) fn write_container_names(path: &Path, names: &HostNames, overridden: &[String]) -> io::Result<()> {
    edit_file(path, libc::O_NOFOLLOW, names, false, overridden)
}

pub(crate) fn has_host_names() -> bool {
    std::fs::read(HOST_FILE).is_ok_and(|text| edit_text(&text, &HostNames::new(), true, &[]) != text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_containers_own_entry_wins() {
        let name = "db.quorate.internal".to_owned();
        let names = HostNames::from([(name.clone(), Ipv4Addr::new(10, 9, 0, 1))]);
        let before = b"10.0.0.5\tdb.quorate.internal\n".as_slice();
        assert_eq!(edit_text(before, &names, false, &[name]), before);
    }

    #[test]
    fn other_lines_stay_as_they_are() {
        let names = HostNames::from([("db.quorate.internal".to_owned(), Ipv4Addr::new(10, 9, 0, 1))]);
        let before = b"# caf\xe9\r\n10.0.0.1\told.quorate.internal\n".as_slice();
        let later = b"10.0.0.2 later".as_slice();
        let edited = [edit_text(before, &names, true, &[]).as_slice(), later].concat();
        assert_eq!(edit_text(&edited, &names, true, &[]), edited);
        assert_eq!(edit_text(&edited, &HostNames::new(), true, &[]), [before, later].concat());
        assert_eq!(
            edit_text(later, &names, true, &[]),
            b"10.0.0.2 later\n10.9.0.1 db.quorate.internal # set by Quorate\n"
        );
        assert_eq!(edit_text(before, &HostNames::new(), false, &[]), b"# caf\xe9\r\n");
    }
}
