//! Finds the file or folder within a volume that a container of a clone mounts in place of a path of the host.
//!
//! Another container may mount a folder above that part, and so replace a step of its path with a link, which the engine
//! would follow as root. The path is therefore walked without following links. An engine takes only paths, so what it has
//! mounted is compared afterwards with what the walk has found.

use std::io::ErrorKind;
use std::os::fd::OwnedFd;
use std::path::Path;

use anyhow::{Context, ensure};
use quorate_host::beneath::{OpenFolder, file_type};
use rustix::fs::{FileType, Mode, OFlags, ResolveFlags, fstat, open, openat, openat2};

/// It is held open, so that no other file can get its inode.
pub(super) struct VolumePart(OwnedFd);

impl VolumePart {
    /// Creates the folders that are missing, as an engine does for a path of the host.
    pub(super) fn open(volume: OpenFolder, part: &str) -> anyhow::Result<Self> {
        ensure!(
            part.split('/').all(|step| !["", ".", ".."].contains(&step)),
            "{part} is no path within a volume"
        );
        let mut steps = part.split('/');
        let last = steps.next_back().unwrap_or(part);
        let mut folder = volume;
        for step in steps {
            create_if_missing(&folder, step)?;
            folder =
                folder.open_folder(step).with_context(|| format!("{step} in {part} is a link or a file"))?;
        }
        create_if_missing(&folder, last)?;
        let found = openat(&folder, last, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
        let is_plain = matches!(file_type(&fstat(&found)?), FileType::Directory | FileType::RegularFile);
        ensure!(is_plain, "{part} is a link or a special file, and a clone mounts only files and folders");
        Ok(Self(found))
    }

    /// True if the process is known to have something else at this path.
    pub(super) fn is_displaced(&self, pid: u32, target: &str) -> bool {
        let how = OFlags::PATH | OFlags::CLOEXEC;
        let compare = || {
            let root = open(format!("/proc/{pid}/root"), how, Mode::empty())?;
            let mounted =
                fstat(openat2(root, Path::new(target), how, Mode::empty(), ResolveFlags::IN_ROOT)?)?;
            fstat(&self.0).map(|own| (own.st_dev, own.st_ino) != (mounted.st_dev, mounted.st_ino))
        };
        compare().unwrap_or(false)
    }
}

fn create_if_missing(folder: &OpenFolder, name: &str) -> anyhow::Result<()> {
    match folder.create_folder(name, 0o755) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            Err(error).with_context(|| format!("cannot create {name}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_a_file_or_a_folder_and_never_behind_a_link() {
        let volume = tempfile::tempdir().unwrap();
        let at = |path: &str| volume.path().join(path);
        let open = |part| VolumePart::open(OpenFolder::open(volume.path()).unwrap(), part);
        let made = open("content/uploads").unwrap();
        std::fs::write(at("content/app.db"), "").unwrap();
        std::os::unix::fs::symlink("uploads", at("content/link")).unwrap();
        assert!(open("content/app.db").is_ok());
        for part in
            ["content/link", "content/link/below", "content/app.db/below", "content/..", "/content", ""]
        {
            assert!(open(part).is_err(), "{part}");
        }
        let is_displaced = |path| made.is_displaced(std::process::id(), at(path).to_str().unwrap());
        assert_eq!(["content/uploads", "content"].map(is_displaced), [false, true]);
    }
}
