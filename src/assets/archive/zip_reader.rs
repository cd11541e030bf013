//! Reads the members of a zip archive, with the modes and links that Unix tools store in it.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use anyhow::{Context, ensure};
use zip::{SUPPORTED_COMPRESSION_METHODS, System, ZipArchive};

use super::members::{MAX_PATH_BYTES, Member, MemberKind, MemberVisitor, normalize_path};
use super::tar_reader::DAMAGED;

pub(super) fn read_members(file: &File, visit: &mut MemberVisitor<'_>) -> anyhow::Result<()> {
    let mut archive = ZipArchive::new(BufReader::new(file)).context(DAMAGED)?;
    for index in 0..archive.len() {
        let is_encrypted = archive.by_index_data(index).context(DAMAGED)?.encrypted();
        ensure!(!is_encrypted, "it is encrypted; unpack it and publish the folder");
        let mut entry = archive
            .by_index(index)
            .map_err(|error| anyhow::anyhow!("{error}; unpack it and publish the folder"))?;
        ensure!(
            SUPPORTED_COMPRESSION_METHODS.contains(&entry.compression()),
            "it is compressed by a method other than Deflate; unpack it and publish the folder"
        );
        let is_from_unix = entry.system() == System::Unix;
        // Many tools write UTF-8 without setting its flag, and some Windows tools separate folders by backslashes.
        let name = match str::from_utf8(entry.name_raw()) {
            _ if is_from_unix => entry.name_raw().to_vec(),
            Ok(name) => name.replace('\\', "/").into_bytes(),
            Err(_) => entry.name()?.replace('\\', "/").into_bytes(),
        };
        let is_folder = name.ends_with(b"/");
        let path = normalize_path(Path::new(&OsString::from_vec(name)))?;
        let damaged = format!("{path:?} is damaged");
        let mut head = Vec::new();
        entry.by_ref().take(MAX_PATH_BYTES as u64).read_to_end(&mut head).with_context(|| damaged.clone())?;
        let size = entry.size();
        let kind = if is_folder {
            MemberKind::Folder
        } else if entry.is_symlink() {
            MemberKind::Symlink(OsString::from_vec(head.clone()).into())
        } else {
            MemberKind::File(size)
        };
        let mode = match entry.unix_mode().filter(|mode| is_from_unix && mode & 0o777 != 0) {
            Some(mode) => mode,
            None if is_folder || head.starts_with(b"#!") || head.starts_with(b"\x7fELF") => 0o755,
            None => 0o644,
        };
        // Asking for one byte more makes the library reach the end, where it verifies the checksum.
        let mut content = head.as_slice().chain(entry).take(size.saturating_add(1));
        visit(Member { path, kind, mode, oddity: None }, &mut content)?;
        io::copy(&mut content, &mut io::sink()).with_context(|| damaged.clone())?;
        ensure!(content.limit() == 1, damaged);
    }
    Ok(())
}
