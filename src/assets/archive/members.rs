//! A member of an archive of any format, and the limits for all members together.

use std::io::Read;
use std::path::{Component, Path, PathBuf};

use anyhow::{bail, ensure};

pub(super) const MAX_UNPACKED_BYTES: u64 = 16 << 30;
pub(super) const MAX_ENTRIES: usize = 1_000_000;
pub(super) const MAX_PATH_BYTES: usize = 4_096;
const MAX_NAME_BYTES: usize = 255;
const DISK_BLOCK_BYTES: u64 = 4_096;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum MemberKind {
    Folder,
    /// A file of this size.
    File(u64),
    Symlink(PathBuf),
    HardLink(PathBuf),
}

#[derive(Debug, Clone)]
pub(super) struct Member {
    /// A relative path without `.` or `..`. It is empty for the top folder.
    pub path: PathBuf,
    pub kind: MemberKind,
    pub mode: u32,
    /// Why a node cannot unpack the member as it is stored, as the rest of a sentence that begins with its path.
    pub oddity: Option<&'static str>,
}

/// Receives each member with its content.
pub(super) type MemberVisitor<'a> = dyn FnMut(Member, &mut dyn Read) -> anyhow::Result<()> + 'a;

/// Removes a leading `/`, as tar does, and every `.`.
pub(super) fn normalize_path(path: &Path) -> anyhow::Result<PathBuf> {
    ensure!(
        path.as_os_str().len() <= MAX_PATH_BYTES && path.iter().all(|name| name.len() <= MAX_NAME_BYTES),
        "it holds a name that is too long"
    );
    let mut normal = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => normal.push(name),
            Component::ParentDir => bail!("{path:?} has .. in its name, and may lie outside of the package"),
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    Ok(normal)
}

/// Adds up the disk space that members need.
#[derive(Default)]
pub(super) struct SizeCheck {
    pub bytes: u64,
    count: usize,
}

impl SizeCheck {
    pub fn add_member(&mut self, member: &Member) -> anyhow::Result<()> {
        let size = if let MemberKind::File(size) = member.kind { size } else { 0 };
        self.bytes = self.bytes.saturating_add(size).saturating_add(DISK_BLOCK_BYTES);
        self.count += 1;
        ensure!(
            self.bytes <= MAX_UNPACKED_BYTES,
            "unpacked it has more than {} GiB",
            MAX_UNPACKED_BYTES >> 30
        );
        ensure!(self.count <= MAX_ENTRIES, "it has more than {MAX_ENTRIES} files");
        Ok(())
    }
}
