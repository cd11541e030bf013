//! Unpacks the sources of a project, as `git archive` sends them to `quorate deploy -`.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{Read, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::compression::{Format, decompress, peek_format};
use super::create_parents;
use super::links::{LinkCheck, hash_path};
use super::members::{Member, MemberKind};
use super::tar_reader::{DAMAGED, read_members};

const MAX_SOURCE_BYTES: u64 = 1 << 30;
const MAX_SOURCE_ENTRIES: usize = 100_000;
/// Leaves room for the headers.
const MAX_STREAM_BYTES: u64 = 2 * MAX_SOURCE_BYTES;
/// The name of the first member of Git's archives.
const GIT_HEADER: &[u8] = b"pax_global_header";
const LFS_HEADER: &str = "version https://git-lfs.github.com/spec/";
const MAX_POINTER_BYTES: u64 = 1_024;
const MAX_GITMODULES_BYTES: u64 = 1 << 20;

/// What the first bytes of a stream say about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamKind {
    Archive,
    /// An archive that was converted like text, or that ends within its first header.
    DamagedArchive,
    Text,
}

impl StreamKind {
    /// The number of bytes that [`Self::detect`] needs.
    pub const HEAD_BYTES: usize = 512;

    pub fn detect(head: &[u8]) -> Self {
        // UTF-16 and a byte order mark add only bytes that this drops.
        let ascii = Vec::from_iter(head.iter().copied().filter(|byte| (1..0x80).contains(byte)));
        match peek_format(head).map_or(Format::Unknown, |(format, _)| format) {
            Format::Gzip | Format::Xz | Format::Zstd | Format::Zip => Self::Archive,
            Format::Tar if head.contains(&0) => Self::Archive,
            _ if ascii.starts_with(GIT_HEADER) || ascii.starts_with(&[0x1f]) => Self::DamagedArchive,
            _ => Self::Text,
        }
    }
}

/// What is known about an unpacked archive.
#[derive(Debug, Default)]
pub struct SourceTree {
    /// The first twelve digits of the commit, if Git has made the archive from one.
    pub commit: Option<String>,
    /// The digest of each member, by its unpacked path.
    digests: BTreeMap<PathBuf, u128>,
}

impl SourceTree {
    /// Unpacks into an empty folder that no other account can reach. As in Git, a file keeps only its content and whether
    /// it is executable. After an error, the folder must not be used.
    pub fn unpack(source: impl Read, folder: &Path) -> anyhow::Result<Self> {
        let (format, source) = peek_format(source.take(MAX_STREAM_BYTES))?;
        ensure!(
            format != Format::Zip,
            "it is a zip archive, and only tar is supported; send the output of `git archive --format=tar HEAD`"
        );
        let mut source = decompress(format, source).take(MAX_STREAM_BYTES);
        let mut head = Vec::new();
        source.by_ref().take(1_024).read_to_end(&mut head).context(DAMAGED)?;
        let disk = rustix::fs::statvfs(folder)?;
        let room = disk.f_bavail.saturating_mul(disk.f_frsize) / 2;
        let mut tree = Self { commit: find_commit(&head), digests: BTreeMap::new() };
        let mut links = LinkCheck::for_sources();
        let mut entries = 0;
        let mut bytes = 0_u64;
        // The closing block is required even under compression, because gzip also completes a stream that was cut.
        let trailing = read_members(head.as_slice().chain(source), false, &mut |member, content| {
            let path = &member.path;
            if let Some(what) = member.oddity {
                bail!("{path:?} {what}");
            }
            match &member.kind {
                MemberKind::File(size) => bytes = bytes.saturating_add(*size),
                MemberKind::Symlink(target) => links.add_link(path, target)?,
                MemberKind::Folder | MemberKind::HardLink(_) => {}
            }
            // The folders above a member count even if the archive does not list them.
            entries += 1 + path.ancestors().skip(1).take_while(|above| !folder.join(above).exists()).count();
            ensure!(entries <= MAX_SOURCE_ENTRIES, "it has more than {MAX_SOURCE_ENTRIES} files and folders");
            ensure!(bytes <= MAX_SOURCE_BYTES, "its files have more than {} GiB", MAX_SOURCE_BYTES >> 30);
            ensure!(bytes <= room, "it needs more than half of the free space in {}", folder.display());
            tree.write_member(folder, &member, content)
                .with_context(|| format!("{path:?} cannot be unpacked"))
        })?;
        if trailing.is_some() {
            return Err(anyhow!("it has data after its end").context(DAMAGED));
        }
        links.finish()?;
        ensure!(!tree.digests.is_empty(), "it holds no file");
        Ok(tree)
    }

    /// Nothing is written through a link: every parent has to be a real folder, and no entry is replaced.
    fn write_member(&mut self, folder: &Path, member: &Member, content: &mut dyn Read) -> anyhow::Result<()> {
        create_parents(folder, &member.path)?;
        let path = folder.join(&member.path);
        let digest = match &member.kind {
            MemberKind::Folder => {
                create_parents(folder, &member.path.join("entry"))?;
                0
            }
            MemberKind::File(_) => write_file(&path, member.mode & 0o100 != 0, content)?,
            MemberKind::Symlink(target) => {
                symlink(target, &path)?;
                hash_path(target)
            }
            MemberKind::HardLink(target) => {
                let target = folder.join(target);
                let known = self.digests.get(&target).filter(|_| !target.is_symlink());
                let digest = *known.context("it is a hard link to no file within the archive")?;
                fs::hard_link(&target, &path)?;
                digest
            }
        };
        self.digests.insert(path, digest);
        Ok(())
    }

    /// The submodules whose folders are empty, as `git archive` leaves them.
    pub fn list_empty_submodules(&self, root: &Path) -> Vec<String> {
        let text = read_small_file(&root.join(".gitmodules"), MAX_GITMODULES_BYTES).unwrap_or_default();
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        let paths =
            pairs.filter(|(key, _)| key.trim() == "path").map(|(_, path)| path.trim().trim_matches('"'));
        let is_empty = |path: PathBuf| {
            self.digests.contains_key(&path)
                && fs::read_dir(&path).is_ok_and(|mut names| names.next().is_none())
        };
        paths.filter(|path| is_empty(root.join(path))).map(str::to_owned).collect()
    }

    /// The files that hold a pointer of Git LFS instead of their content.
    pub fn list_lfs_pointers(&self, root: &Path) -> Vec<String> {
        let pointers = self.digests.keys().filter(|path| {
            read_small_file(path, MAX_POINTER_BYTES).is_some_and(|text| text.starts_with(LFS_HEADER))
        });
        pointers.filter_map(|path| Some(path.strip_prefix(root).ok()?.display().to_string())).collect()
    }

    /// Sums up a text and everything at or below these unpacked paths. The result is the same on every host.
    pub fn digest(&self, text: &str, paths: &[PathBuf]) -> u128 {
        let mut parts = text.as_bytes().to_vec();
        for top in paths {
            for (path, digest) in &self.digests {
                if let Ok(below) = path.strip_prefix(top) {
                    parts.extend(hash_path(below).to_le_bytes());
                    parts.extend(digest.to_le_bytes());
                }
            }
        }
        xxh3_128(&parts)
    }
}

fn read_small_file(path: &Path, max_bytes: u64) -> Option<String> {
    fs::symlink_metadata(path).ok().filter(|about| about.is_file() && about.len() <= max_bytes)?;
    fs::read_to_string(path).ok()
}

fn write_file(path: &Path, is_executable: bool, content: &mut dyn Read) -> anyhow::Result<u128> {
    let mut file = File::create_new(path)?;
    file.set_permissions(Permissions::from_mode(if is_executable { 0o755 } else { 0o644 }))?;
    let mut digest = Xxh3::new();
    digest.update(&[u8::from(is_executable)]);
    let mut buffer = vec![0; 64 << 10];
    loop {
        let count = content.read(&mut buffer).context(DAMAGED)?;
        if count == 0 {
            return Ok(digest.digest128());
        }
        digest.update(&buffer[..count]);
        file.write_all(&buffer[..count])?;
    }
}

/// Git begins an archive with a global header, whose first record is `52 comment=COMMIT`.
fn find_commit(head: &[u8]) -> Option<String> {
    let records = String::from_utf8_lossy(head.get(512..).filter(|_| head.starts_with(GIT_HEADER))?);
    let (_, commit) = records.lines().next()?.split_once(" comment=")?;
    let is_commit = commit.len() >= 40 && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_commit.then(|| commit[..12].to_owned())
}

#[cfg(test)]
mod tests {
    use tar::EntryType;

    use super::*;
    use crate::archive::ArchiveDamage;

    /// Each member has its content, or the target of its link.
    fn pack(members: &[(EntryType, &str, &str)]) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        for &(kind, path, text) in members {
            let is_link = kind.is_symlink() || kind.is_hard_link();
            let (target, content) = if is_link { (text, "") } else { ("", text) };
            let mut header = tar::Header::new_ustar();
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            header.set_link_name_literal(target).unwrap();
            header.set_entry_type(kind);
            header.set_mode(0o664);
            header.set_size(content.len() as u64);
            header.set_cksum();
            archive.append(&header, content.as_bytes()).unwrap();
        }
        archive.into_inner().unwrap()
    }

    fn pack_commit(code: &str, readme: &str) -> Vec<u8> {
        let comment = format!("52 comment={}\n", "0123456789".repeat(4));
        pack(&[
            (EntryType::XGlobalHeader, "pax_global_header", comment.as_str()),
            (EntryType::Regular, "app/code", code),
            (EntryType::Regular, "README", readme),
        ])
    }

    fn unpack(archive: &[u8]) -> anyhow::Result<(Option<String>, u128)> {
        let scratch = tempfile::tempdir().unwrap();
        let folder = scratch.path().join("files");
        fs::create_dir(&folder).unwrap();
        let tree = SourceTree::unpack(archive, &folder)?;
        Ok((tree.commit.clone(), tree.digest("", &[folder.join("app")])))
    }

    #[test]
    fn an_archive_gives_its_commit_and_a_digest_of_each_folder() {
        let (commit, digest) = unpack(&pack_commit("a", "a")).unwrap();
        assert_eq!(commit.as_deref(), Some("012345678901"));
        assert_eq!(unpack(&pack_commit("a", "b")).unwrap().1, digest);
        assert_ne!(unpack(&pack_commit("b", "a")).unwrap().1, digest);
    }

    #[test]
    fn a_cut_or_converted_archive_is_never_accepted() {
        let archive = pack_commit("a\n", "b\n");
        for length in (0..archive.len() - 512).step_by(128) {
            assert!(unpack(&archive[..length]).is_err(), "{length}");
        }
        let text = String::from_utf8(archive.clone()).unwrap();
        assert!(unpack(text.replace('\n', "\r\n").as_bytes()).is_err());
        assert!(unpack(format!("{text}\r\n").as_bytes()).is_err());
        let wide = Vec::from_iter(format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(StreamKind::detect(&wide[..512]), StreamKind::DamagedArchive);
        assert_eq!(StreamKind::detect(&archive[..512]), StreamKind::Archive);
        assert_eq!(
            StreamKind::detect(format!("{:256}{:256}", "name:", "mustard").as_bytes()),
            StreamKind::Text
        );
    }

    #[test]
    fn no_member_leads_out_of_the_folder() {
        let link = (EntryType::Symlink, "a/up", "..");
        assert!(unpack(&pack(&[link])).is_ok());
        for member in [
            (EntryType::Regular, "../x", ""),
            (EntryType::Regular, "a/up/x", ""),
            (EntryType::Symlink, "x", "../x"),
            (EntryType::Symlink, "x", "a/up/.."),
            (EntryType::Link, "x", "a/up"),
        ] {
            assert!(unpack(&pack(&[link, member])).is_err(), "{member:?}");
        }
    }

    #[test]
    fn what_git_has_left_out_is_found() {
        let archive = pack(&[
            (EntryType::Regular, ".gitmodules", "\tpath = theme\r\n\tpath = full\n\tpath = ignored\n"),
            (EntryType::Directory, "theme", ""),
            (EntryType::Regular, "full/logo.png", LFS_HEADER),
        ]);
        let folder = tempfile::tempdir().unwrap();
        let tree = SourceTree::unpack(archive.as_slice(), folder.path()).unwrap();
        assert_eq!(tree.list_empty_submodules(folder.path()), ["theme"]);
        assert_eq!(tree.list_lfs_pointers(folder.path()), ["full/logo.png"]);
    }

    #[test]
    fn a_refused_link_is_not_taken_for_damage() {
        let error = unpack(&pack(&[(EntryType::Symlink, "storage", "/uploads")])).unwrap_err();
        assert!(!error.is::<ArchiveDamage>() && format!("{error:#}").contains("export-ignore"));
        assert!(
            unpack(&[pack_commit("a", "b"), b"\r\n".to_vec()].concat()).unwrap_err().is::<ArchiveDamage>()
        );
    }
}
