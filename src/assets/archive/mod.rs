//! Packs, checks and unpacks the tar archives of artifacts.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, bail, ensure};
use flate2::bufread::MultiGzDecoder;
use quorate_host::standard_streams::{is_standard_stream, open_binary_input};
use quorate_model::asset::{CHUNK_BYTES, MAX_CHUNKS};
use tar::{Archive, Builder, EntryType, HeaderMode};
use xxhash_rust::xxh3::xxh3_128;

const MAX_BYTES: u64 = CHUNK_BYTES as u64 * MAX_CHUNKS as u64;
const MAX_UNPACKED_BYTES: u64 = 16 << 30;
const MAX_ENTRIES: usize = 1_000_000;
/// The size limit for a long name or extended attributes, which the tar library reads into memory.
const MAX_HEADER_BYTES: u64 = 1 << 20;
const BLOCK_BYTES: u64 = 4_096;

/// Writes a tar archive of a folder or file, or copies an existing archive. The same files always produce the same
/// bytes.
pub fn pack_path(path: &Path, mut out: impl Write) -> anyhow::Result<()> {
    if is_standard_stream(path) {
        return copy_piped_archive(open_binary_input(path).context("standard input cannot be read")?, out);
    }
    let unreadable = |path: &Path| format!("{} cannot be read", path.display());
    let check_size = |bytes| {
        (bytes <= MAX_BYTES)
            .then_some(())
            .with_context(|| format!("{} has more than {} GiB", path.display(), MAX_BYTES >> 30))
    };
    let metadata = fs::metadata(path).with_context(|| unreadable(path))?;
    let name = path.file_name().unwrap_or_default();
    let ends_with = |endings: &[&str]| {
        metadata.is_file()
            && endings.iter().any(|ending| name.to_string_lossy().to_lowercase().ends_with(ending))
    };
    ensure!(
        !ends_with(&[".zip", ".7z", ".tar.xz", ".tar.bz2", ".tar.zst"]),
        "only .tar and .tar.gz are unpacked; unpack {} and publish the folder",
        path.display()
    );
    if ends_with(&[".tar", ".tar.gz", ".tgz"]) {
        check_size(metadata.len())?;
        io::copy(&mut File::open(path).with_context(|| unreadable(path))?, &mut out)?;
        return Ok(());
    }
    let relative = if metadata.is_dir() { PathBuf::new() } else { name.into() };
    let mut entries = Vec::new();
    let mut bytes = 0;
    let mut pending = vec![(relative, fs::canonicalize(path)?)];
    while let Some((relative, source)) = pending.pop() {
        let metadata = fs::symlink_metadata(&source).with_context(|| unreadable(&source))?;
        if metadata.is_dir() {
            for entry in fs::read_dir(&source).with_context(|| unreadable(&source))? {
                pending.push(entry.map(|entry| (relative.join(entry.file_name()), entry.path()))?);
            }
        } else if metadata.is_symlink() {
            check_link(&relative, &fs::read_link(&source)?)?;
        } else {
            ensure!(metadata.is_file(), "{} is no file, folder or link", source.display());
            bytes += metadata.len();
            check_size(bytes)?;
        }
        entries.push((relative, source));
        ensure!(entries.len() <= MAX_ENTRIES, "{} has more than {MAX_ENTRIES} files", path.display());
    }
    entries.sort();
    let mut archive = Builder::new(out);
    archive.mode(HeaderMode::Deterministic);
    archive.follow_symlinks(false);
    archive.sparse(false);
    for (relative, source) in entries.iter().filter(|(relative, _)| !relative.as_os_str().is_empty()) {
        archive.append_path_with_name(source, relative).with_context(|| unreadable(source))?;
    }
    Ok(archive.finish()?)
}

/// Copies an archive from a stream. A stream has no name or size to judge it by, so its first block is checked before
/// anything is uploaded.
fn copy_piped_archive(input: impl Read, mut out: impl Write) -> anyhow::Result<()> {
    let mut input = input.take(MAX_BYTES + 1);
    let mut first = Vec::new();
    input.by_ref().take(size_of::<tar::Header>() as u64).read_to_end(&mut first)?;
    let is_tar = first.len() == size_of::<tar::Header>() && {
        let mut header = tar::Header::from_byte_slice(&first).clone();
        let stored = header.cksum().ok();
        header.set_cksum();
        stored == header.cksum().ok()
    };
    ensure!(
        is_tar || first.starts_with(&[0x1f, 0x8b]),
        "standard input is not a .tar or .tar.gz archive; pipe one in, as from `tar -cz -C FOLDER .`"
    );
    let bytes = io::copy(&mut first.as_slice().chain(input), &mut out)?;
    ensure!(bytes <= MAX_BYTES, "standard input has more than {} GiB", MAX_BYTES >> 30);
    Ok(())
}

fn check_link(link: &Path, target: &Path) -> anyhow::Result<()> {
    let joined = link.parent().unwrap_or(link).join(target);
    let depth = joined.components().try_fold(0_usize, |depth, part| match part {
        Component::Normal(_) => Some(depth + 1),
        Component::CurDir => Some(depth),
        Component::ParentDir => depth.checked_sub(1),
        Component::RootDir | Component::Prefix(_) => None,
    });
    // A named component may itself be a symlink, so a `..` after it could lead anywhere.
    let turns_back = target
        .components()
        .skip_while(|part| !matches!(part, Component::Normal(_)))
        .any(|part| part == Component::ParentDir);
    ensure!(
        depth.is_some() && !turns_back,
        "{link:?} is a link to {target:?}, outside of the package; put the file itself there"
    );
    Ok(())
}

fn open_archive<'a>(source: impl Read + 'a) -> io::Result<Archive<impl Read + 'a>> {
    let mut source = BufReader::new(source);
    let is_gzip = source.fill_buf()?.starts_with(&[0x1f, 0x8b]);
    let plain: Box<dyn Read> = if is_gzip { Box::new(MultiGzDecoder::new(source)) } else { Box::new(source) };
    Ok(Archive::new(plain.take(MAX_UNPACKED_BYTES * 2)))
}

/// Checks that an archive is safe to unpack, and returns the disk space that it will need.
pub fn inspect_archive<R: Read>(open: impl Fn() -> R) -> anyhow::Result<u64> {
    let unreadable = "it is no whole tar archive";
    let mut bytes = 0_u64;
    let mut files = BTreeSet::new();
    let hash_path = |path: &Path| {
        xxh3_128(Path::new(".").join(path).components().collect::<PathBuf>().as_os_str().as_encoded_bytes())
    };
    let mut count_bytes = |size: u64| {
        bytes = bytes.saturating_add(size).saturating_add(BLOCK_BYTES);
        (bytes <= MAX_UNPACKED_BYTES)
            .then_some(())
            .with_context(|| format!("unpacked it has more than {} GiB", MAX_UNPACKED_BYTES >> 30))
    };
    let mut raw = open_archive(open())?;
    for entry in raw.entries()?.raw(true) {
        let entry = entry.ok().context(unreadable)?;
        ensure!(
            entry.header().entry_type() != EntryType::GNUSparse,
            "it holds a sparse file; make it without --sparse"
        );
        ensure!(
            entry.header().entry_type().is_file() || entry.size() <= MAX_HEADER_BYTES,
            "it holds a name that is too long"
        );
        count_bytes(entry.size())?;
    }
    // Read to the end, where gzip verifies its checksum.
    io::copy(&mut raw.into_inner(), &mut io::sink()).context(unreadable)?;
    for (at, entry) in open_archive(open())?.entries()?.enumerate() {
        let entry = entry.context(unreadable)?;
        let path = entry.path()?;
        let target = entry.link_name()?.unwrap_or_default();
        let is_inside = |path: &Path| {
            path.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
        };
        ensure!(at < MAX_ENTRIES, "it has more than {MAX_ENTRIES} files");
        match entry.header().entry_type() {
            EntryType::XGlobalHeader => continue,
            _ if !is_inside(&path) => bail!("{path:?} lies outside of the package"),
            _ if path.as_os_str().len() > 4_096 => bail!("it holds a name that is too long"),
            _ if path.ancestors().any(|above| files.contains(&hash_path(above))) => {
                bail!("{path:?} is in it twice, or lies under a file or link")
            }
            EntryType::Regular => {}
            EntryType::Directory => continue,
            EntryType::Symlink => check_link(&path, &target)?,
            EntryType::Link if files.contains(&hash_path(&target)) => {}
            _ => bail!("{path:?} is no file, folder or link within the package"),
        }
        files.insert(hash_path(&path));
    }
    ensure!(!files.is_empty(), "it holds no file");
    Ok(bytes)
}

/// Unpacks an inspected archive. No other account must have write access to `folder`. Owners and set-id bits are
/// dropped.
pub fn unpack_archive(source: impl Read, folder: &Path) -> io::Result<()> {
    let mut archive = open_archive(source)?;
    archive.set_mask(0o022);
    // `pack_path` gives every file of every version the same mtime, which would make caches treat changed files as
    // unchanged.
    archive.set_preserve_mtime(false);
    archive.unpack(folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_archive(kind: EntryType, path: &str, target: &str, size: u64) -> Vec<u8> {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_link_name_literal(target).unwrap();
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_cksum();
        [header.as_bytes(), &[0; 1_024][..]].concat()
    }

    #[test]
    fn what_would_leave_its_folder_or_fill_the_host_is_refused() {
        for (kind, path, target, size, said) in [
            (EntryType::Regular, "../x", "", 0, "outside"),
            (EntryType::Regular, "/etc/x", "", 0, "outside"),
            (EntryType::Symlink, "a/x", "../../etc", 0, "outside"),
            (EntryType::Link, "x", "/etc/passwd", 0, "within"),
            (EntryType::Symlink, "b", "a/..", 0, "outside"),
            (EntryType::Link, "x", "missing", 0, "within"),
            (EntryType::Block, "disk", "", 0, "no file"),
            (EntryType::Regular, "large", "", 1 << 40, "16 GiB"),
            (EntryType::GNULongName, "name", "", 1 << 30, "too long"),
            (EntryType::Regular, "cut", "", 5_000, "no whole"),
        ] {
            let archive = build_archive(kind, path, target, size);
            let error = inspect_archive(|| &archive[..]).unwrap_err().to_string();
            assert!(error.contains(said), "{path}: {error}");
        }
    }

    #[test]
    fn the_same_files_give_the_same_archive() {
        let pack = |names: [&str; 2]| {
            let (dir, mut archive) = (tempfile::tempdir().unwrap(), Vec::new());
            names.iter().for_each(|name| fs::write(dir.path().join(name), name).unwrap());
            File::open(dir.path().join(names[0])).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
            std::os::unix::fs::symlink("a", dir.path().join("link")).unwrap();
            pack_path(dir.path(), &mut archive).unwrap();
            archive
        };
        let (archive, dir) = (pack(["a", "b"]), tempfile::tempdir().unwrap());
        assert_eq!(archive, pack(["b", "a"]));
        unpack_archive(&archive[..], dir.path()).unwrap();
        assert_eq!(fs::read(dir.path().join("link")).unwrap(), b"a");
    }
}
