//! Turns what `quorate publish` is given, whether a folder, a file or an archive, into the archive that nodes store.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_host::standard_streams::{describe_input, is_standard_stream, open_binary_input};
use quorate_model::asset::{CHUNK_BYTES, MAX_CHUNKS};
use rustix::fs::{MemfdFlags, memfd_create};
use tar::{Builder, HeaderMode};

use super::compression::{Format, peek_format};
use super::convert::convert_archive;
use super::links::LinkCheck;
use super::members::MAX_ENTRIES;

const MAX_BYTES: u64 = CHUNK_BYTES as u64 * MAX_CHUNKS as u64;
/// The name decides whether a file is unpacked, because a `.jar` is a zip archive too. The content decides how.
const ARCHIVE_ENDINGS: [&str; 8] = ["tar", "tgz", "txz", "tzst", "tbz", "tbz2", "zip", "7z"];
const ENDINGS_AFTER_TAR: [&str; 4] = ["gz", "xz", "zst", "bz2"];

/// The context of an error in the content of an archive, as opposed to a wrong path.
#[derive(Debug)]
pub struct RefusedArchive(String);

impl fmt::Display for RefusedArchive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} cannot be published", self.0)
    }
}

fn describe_unreadable(path: &Path) -> String {
    format!("{} cannot be read", describe_input(path))
}

fn check_size(path: &Path, bytes: u64) -> anyhow::Result<()> {
    ensure!(bytes <= MAX_BYTES, "{} has more than {} GiB", describe_input(path), MAX_BYTES >> 30);
    Ok(())
}

fn has_archive_name(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    name.rsplit_once('.').is_some_and(|(stem, ending)| {
        ARCHIVE_ENDINGS.contains(&ending) || (stem.ends_with(".tar") && ENDINGS_AFTER_TAR.contains(&ending))
    })
}

/// Writes the archive that nodes store, and returns notes for the user. The same files always produce the same bytes.
pub fn pack_path(path: &Path, out: impl Write) -> anyhow::Result<Vec<String>> {
    let unreadable = || describe_unreadable(path);
    let file = if is_standard_stream(path) {
        save_piped_archive(open_binary_input(path).with_context(unreadable)?)?
    } else if fs::metadata(path).with_context(unreadable)?.is_file() && has_archive_name(path) {
        File::open(path).with_context(unreadable)?
    } else {
        pack_files(path, out)?;
        return Ok(Vec::from_iter(note_on_packed_file(path)));
    };
    check_size(path, file.metadata()?.len())?;
    convert_archive(&file, out).with_context(|| RefusedArchive(describe_input(path)))
}

/// Saves a stream, because an archive is read twice. Its first block is checked before the rest is read.
fn save_piped_archive(input: File) -> anyhow::Result<File> {
    let (format, input) = peek_format(input)?;
    ensure!(
        format != Format::Unknown,
        "standard input is not a tar or zip archive; pipe one in, as from `tar -cz -C FOLDER .`"
    );
    let mut file =
        tempfile::tempfile().or_else(|_| memfd_create("archive", MemfdFlags::CLOEXEC).map(File::from))?;
    io::copy(&mut input.take(MAX_BYTES + 1), &mut file)
        .context("standard input cannot be saved in a temporary file (TMPDIR sets the folder)")?;
    Ok(file)
}

fn note_on_packed_file(path: &Path) -> Option<String> {
    let is_packed = match peek_format(File::open(path).ok()?).ok()?.0 {
        Format::Tar | Format::Gzip | Format::Xz | Format::Zstd | Format::OtherCompression(_) => true,
        Format::Zip => path.extension().is_none(),
        Format::Unusable(_) | Format::Unknown => false,
    };
    is_packed.then(|| {
        format!(
            "{0} is published as one file and is not unpacked, because its name does not end in .tar.gz, .zip or the \
             like; decompress a single file first, or unpack an archive with `quorate publish - --name NAME < {0}`",
            path.display()
        )
    })
}

pub(super) fn pack_files(path: &Path, out: impl Write) -> anyhow::Result<()> {
    let mut links = LinkCheck::default();
    let relative = if path.is_dir() { PathBuf::new() } else { path.file_name().unwrap_or_default().into() };
    let mut entries = Vec::new();
    let mut bytes = 0;
    let mut pending = vec![(relative, fs::canonicalize(path)?)];
    while let Some((relative, source)) = pending.pop() {
        let metadata = fs::symlink_metadata(&source).with_context(|| describe_unreadable(&source))?;
        if metadata.is_dir() {
            for entry in fs::read_dir(&source).with_context(|| describe_unreadable(&source))? {
                pending.push(entry.map(|entry| (relative.join(entry.file_name()), entry.path()))?);
            }
        } else if metadata.is_symlink() {
            links.add_link(&relative, &fs::read_link(&source)?)?;
        } else {
            ensure!(metadata.is_file(), "{} is no file, folder or link", source.display());
            bytes += metadata.len();
            check_size(path, bytes)?;
        }
        entries.push((relative, source));
        ensure!(entries.len() <= MAX_ENTRIES, "{} has more than {MAX_ENTRIES} files", path.display());
    }
    links.finish()?;
    entries.sort();
    let mut archive = Builder::new(out);
    archive.mode(HeaderMode::Deterministic);
    archive.follow_symlinks(false);
    archive.sparse(false);
    for (relative, source) in entries.iter().filter(|(relative, _)| !relative.as_os_str().is_empty()) {
        archive.append_path_with_name(source, relative).with_context(|| describe_unreadable(source))?;
    }
    Ok(archive.finish()?)
}
