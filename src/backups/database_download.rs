//! Writes the file of a database's backup into a folder, and unpacks it on the way if it is an archive.
//!
//! The database's account has written that archive, and root unpacks it. So it may hold only plain files and folders, and
//! its owners and modes are ignored.

use std::cell::Cell;
use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::path::{Component, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use quorate_host::beneath::{OpenFolder, show_path};
use quorate_host::file_modes::OWNER_ONLY;
use quorate_host::system::Account;
use quorate_model::database::DatabaseKind;
use quorate_model::room::DiskAmount;

use crate::BackupNode;
use crate::catalog::CatalogEntry;
use crate::downloading::has_room_left;
use crate::restic::{Restic, transfer_time};
use crate::restic_run::{ResticCaller, run_watched};
use crate::work_folder::work_root;

/// The room is checked again after so many bytes, because a backup's size is an estimate and the database still writes.
const STEP_BYTES: u64 = 1 << 20;

struct RoomedReader<'a, R> {
    source: R,
    node: &'a dyn BackupNode,
    allowed: u64,
}

impl<R: Read> Read for RoomedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.allowed == 0 {
            if !has_room_left(&work_root(self.node.layout())) {
                return Err(io::Error::other("no room: the download was stopped before it filled the disk"));
            }
            self.allowed = STEP_BYTES;
        }
        let count = self.source.read(buffer)?;
        self.allowed = self.allowed.saturating_sub(count as u64);
        Ok(count)
    }
}

pub(crate) fn download_database(
    node: &dyn BackupNode,
    restic: &Restic<'_>,
    (entry, kind): (&CatalogEntry, DatabaseKind),
    (folder, account): (&OpenFolder, &Account),
) -> anyhow::Result<()> {
    let _booking =
        node.book_room(&work_root(node.layout()), DiskAmount { bytes: entry.backup.bytes, inodes: 0 })?;
    let file = format!("/{}", kind.backup_file());
    let command =
        restic.build_command(&["dump", "--quiet", "--no-lock", &entry.snapshot, &file], &restic.cache);
    let (source, mut writer) = io::pipe()?;
    std::thread::scope(|scope| {
        let unpacker = scope.spawn(move || {
            let mut stream = RoomedReader { source, node, allowed: STEP_BYTES };
            match kind {
                DatabaseKind::Postgres => unpack_archive(stream, folder, account),
                DatabaseKind::Redis => {
                    write_file(&mut stream, folder, OsStr::new(kind.backup_file()), account)
                }
            }
        });
        let has_unpacker_ended = Cell::new(false);
        let is_wanted = || !has_unpacker_ended.get() && (restic.caller.is_wanted)();
        let caller = ResticCaller { is_wanted: &is_wanted, report_delay: restic.caller.report_delay };
        let mut pass_on = |stdout: &mut Vec<u8>| {
            if writer.write_all(stdout).is_err() {
                has_unpacker_ended.set(true);
            }
            stdout.clear();
        };
        let dumped = run_watched(command, transfer_time(entry.backup.bytes), caller, &mut pass_on, |_| false);
        let dumped = dumped.and_then(|output| restic.require_intact(output));
        drop(writer);
        let unpacked = unpacker.join().unwrap_or_else(|_| Err(anyhow!("the unpacker has crashed")));
        // Each side fails if the other does, and the one that failed first knows the reason.
        if has_unpacker_ended.get() { unpacked.and(dumped) } else { dumped.and(unpacked) }
    })
}

fn write_file(
    content: &mut impl Read,
    folder: &OpenFolder,
    name: &OsStr,
    account: &Account,
) -> anyhow::Result<()> {
    let mut file = folder.create_file(name)?;
    io::copy(content, &mut file)?;
    Ok(std::os::unix::fs::fchown(&file, Some(account.uid), Some(account.gid))?)
}

fn unpack_archive(stream: impl Read, folder: &OpenFolder, account: &Account) -> anyhow::Result<()> {
    let mut archive = tar::Archive::new(stream);
    // PostgreSQL writes no extended headers, and the library would read one of any size into memory.
    for entry in archive.entries()?.raw(true) {
        let mut entry = entry?;
        let path: PathBuf = entry.path()?.components().filter(|part| *part != Component::CurDir).collect();
        let is_inside = path.components().all(|part| matches!(part, Component::Normal(_)));
        ensure!(is_inside, "the backup has the path {}, which leads out of it", show_path(&path));
        let (above, name) =
            path.parent().zip(path.file_name()).context("the backup has an entry without a name")?;
        let parent = folder.open_below(above)?;
        match entry.header().entry_type() {
            tar::EntryType::Directory => {
                parent.create_folder(name, OWNER_ONLY)?.set_owner(account.uid, account.gid)?;
            }
            tar::EntryType::Regular => write_file(&mut entry, &parent, name, account)?,
            _ => bail!("the backup has {}, which is neither a file nor a folder", show_path(&path)),
        }
    }
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_gets_no_link_and_no_file_outside_its_folder() {
        let unpack = |name: &str, kind| {
            let mut header = tar::Header::new_ustar();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(kind);
            header.set_size(0);
            header.set_cksum();
            let outer = tempfile::tempdir().unwrap();
            let inner = OpenFolder::open(outer.path()).unwrap().create_folder("inner", OWNER_ONLY).unwrap();
            let is_unpacked =
                unpack_archive(&header.as_bytes()[..], &inner, &Account::current().unwrap()).is_ok();
            (is_unpacked, inner.read_names().unwrap().len(), outer.path().read_dir().unwrap().count())
        };
        assert_eq!(unpack("./file", tar::EntryType::Regular), (true, 1, 1));
        assert_eq!(unpack("../file", tar::EntryType::Regular), (false, 0, 1));
        assert_eq!(unpack("link", tar::EntryType::Symlink), (false, 0, 1));
    }
}
