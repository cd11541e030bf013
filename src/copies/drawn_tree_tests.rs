//! Draws the changes that a service makes to its state folder, for the test in `drawn_copy_tests`.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::fs::{
    AtFlags, CWD, FallocateFlags, FileType, Mode, Timespec, Timestamps, XattrFlags, fallocate, lremovexattr,
    lsetxattr, mknodat, utimensat,
};

use crate::support_tests::MappedByte;

/// There are few names, so that they are often used again for something else.
const NAMES: [&[u8]; 9] =
    [b"a", b"b", b"c", b"A", b"with space", b"line\nbreak", b"\xff\xfe", b"-rf *", &[b'n'; 255]];
/// Root, two accounts with names, and a number without one.
const IDS: [u32; 4] = [0, 1, 65_534, 60_001];
const ATTRIBUTES: [&[u8]; 5] = [b"user.a", b"user.b", b"user.\xff", b"trusted.t", b"security.s"];
const LISTS: [&[u8]; 2] = [b"system.posix_acl_access", b"system.posix_acl_default"];
/// Links are never followed here, and lead to nothing that exists.
const TARGETS: [&[u8]; 3] = [b"nowhere", b"../../nowhere/\xff", b"/nowhere/at/all"];

/// A state folder with the service that changes it.
pub(crate) struct DrawnTree {
    root: PathBuf,
    /// A free name outside of the tree, on the same file system.
    outside: PathBuf,
    pub(crate) random: StdRng,
    /// Where a hard link is made for a single write.
    pub(crate) passing: PathBuf,
    may_map: bool,
    open_files: Vec<File>,
    mappings: Vec<MappedByte>,
    /// The inodes that were mapped. They are never emptied, because a write beyond the end would kill the test.
    mapped_inodes: HashSet<u64>,
    chains_left: u32,
}

impl DrawnTree {
    pub(crate) fn new(root: &Path, outside: PathBuf, seed: u64, may_map: bool) -> Self {
        Self {
            root: root.to_owned(),
            passing: outside.with_extension("passing"),
            outside,
            random: StdRng::seed_from_u64(seed),
            may_map,
            open_files: Vec::new(),
            mappings: Vec::new(),
            mapped_inodes: HashSet::new(),
            chains_left: u32::from(seed.is_multiple_of(5)),
        }
    }

    fn choose<T: Copy>(&mut self, among: &[T]) -> T {
        among[self.random.random_range(0..among.len())]
    }

    /// Draws an entry that exists, without following a link. It is the root only if that is empty.
    fn draw_existing(&mut self) -> io::Result<PathBuf> {
        let mut path = self.root.clone();
        loop {
            let mut entries = fs::read_dir(&path)?.collect::<io::Result<Vec<_>>>()?;
            if entries.is_empty() {
                return Ok(path);
            }
            entries.sort_by_key(fs::DirEntry::file_name);
            let entry = &entries[self.random.random_range(0..entries.len())];
            path = entry.path();
            let stop_chance = if entry.file_name() == "d" { 0.02 } else { 0.3 };
            if !entry.file_type()?.is_dir() || self.random.random_bool(stop_chance) {
                return Ok(path);
            }
        }
    }

    /// Draws a name in an existing folder. It may be free or taken.
    fn draw_place(&mut self) -> io::Result<PathBuf> {
        let mut folder = self.draw_existing()?;
        if folder != self.root && (!fs::symlink_metadata(&folder)?.is_dir() || self.random.random_bool(0.3)) {
            folder.pop();
        }
        Ok(folder.join(OsStr::from_bytes(self.choose(&NAMES))))
    }

    fn draw_below_root(&mut self) -> io::Result<PathBuf> {
        let path = self.draw_existing()?;
        if path == self.root { Err(io::ErrorKind::NotFound.into()) } else { Ok(path) }
    }

    fn draw_any(&mut self) -> io::Result<PathBuf> {
        if self.random.random_bool(0.1) { Ok(self.root.clone()) } else { self.draw_existing() }
    }

    fn draw_file(&mut self) -> io::Result<(PathBuf, File)> {
        for _ in 0..3 {
            let path = self.draw_existing()?;
            if fs::symlink_metadata(&path)?.is_file() {
                let file = File::options().read(true).write(true).open(&path)?;
                return Ok((path, file));
            }
        }
        Err(io::ErrorKind::NotFound.into())
    }

    fn draw_offset(&mut self) -> u64 {
        // Few files reach a second block, since hashing them would take most of the test's time.
        let near = if self.random.random_bool(0.03) {
            self.choose(&[1 << 20, 2 << 20])
        } else {
            self.choose(&[0, 0, 0, 20_000])
        };
        (near + self.random.random_range(0..200_u64)).saturating_sub(100)
    }

    fn write_somewhere(&mut self, file: &File) -> io::Result<()> {
        let length = self.choose(&[1, 1, 100, 5_000]);
        let value = self.choose(&[0, 1, 2, 3, 4, 5]);
        file.write_all_at(&vec![value; length], self.draw_offset())
    }

    fn draw_access_list(&mut self) -> Vec<u8> {
        let (user, group) = (self.choose(&IDS), self.choose(&IDS));
        let rules =
            [(1_u16, u32::MAX), (2, user), (4, u32::MAX), (8, group), (0x10, u32::MAX), (0x20, u32::MAX)];
        let mut value = 2_u32.to_le_bytes().to_vec();
        for (tag, id) in rules {
            value.extend(tag.to_le_bytes());
            value.extend(self.random.random_range(0..8_u16).to_le_bytes());
            value.extend(id.to_le_bytes());
        }
        value
    }

    /// Makes `count` attempts to change something.
    pub(crate) fn change(&mut self, count: u32) {
        for _ in 0..count {
            let _impossible_in_this_tree = match self.random.random_range(0..10) {
                0..4 => self.change_names(),
                4..7 => self.change_contents(),
                _ => self.change_metadata(),
            };
        }
    }

    pub(crate) fn add_entries(&mut self, count: u32) {
        for _ in 0..count {
            let _name_is_taken = self.add_entry();
        }
    }

    fn add_entry(&mut self) -> io::Result<()> {
        let path = self.draw_place()?;
        match self.random.random_range(0..14) {
            0..3 => fs::create_dir(path),
            3..8 => self.write_somewhere(&File::create_new(path)?),
            8 => symlink(OsStr::from_bytes(self.choose(&TARGETS)), path),
            9 => Ok(mknodat(CWD, &path, self.choose(&[FileType::Fifo, FileType::Socket]), Mode::RWXU, 0)?),
            10 | 11 if self.chains_left > 0 => {
                self.chains_left -= 1;
                fs::create_dir(&path)?;
                let deepest = path.join("d/".repeat(self.random.random_range(30..90)));
                fs::create_dir_all(&deepest)?;
                fs::write(deepest.join("a"), "deep")
            }
            _ => fs::hard_link(self.draw_below_root()?, path),
        }
    }

    fn change_names(&mut self) -> io::Result<()> {
        match self.random.random_range(0..12) {
            0..5 => self.add_entry(),
            5..8 => fs::rename(self.draw_below_root()?, self.draw_place()?),
            8 => {
                let (one, other) = (self.draw_below_root()?, self.draw_below_root()?);
                Ok(rustix::fs::renameat_with(CWD, &one, CWD, &other, rustix::fs::RenameFlags::EXCHANGE)?)
            }
            9 if fs::symlink_metadata(&self.outside).is_ok() => {
                fs::rename(self.outside.clone(), self.draw_place()?)
            }
            9 => fs::rename(self.draw_below_root()?, &self.outside),
            _ => {
                let path = self.draw_below_root()?;
                fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path))
            }
        }
    }

    fn change_contents(&mut self) -> io::Result<()> {
        let (path, file) = self.draw_file()?;
        let before = file.metadata()?;
        match self.random.random_range(0..12) {
            0 | 1 => self.write_somewhere(&file),
            2 => file
                .write_all_at(&[self.random.random()], 0)
                .and_then(|()| file.set_modified(before.modified()?)),
            3 => file.set_len(self.draw_offset().max(u64::from(self.mapped_inodes.contains(&before.ino())))),
            4 => {
                let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                Ok(fallocate(&file, punch, self.draw_offset(), self.choose(&[10, 8_192, 1 << 20]))?)
            }
            5 => {
                // No event names a file that is written through a passing name outside of the tree.
                let passing = self.passing.clone();
                fs::hard_link(path, &passing)?;
                let written =
                    File::options().write(true).open(&passing).and_then(|file| self.write_somewhere(&file));
                fs::remove_file(passing).and(written)
            }
            6 | 7 if self.may_map && before.len() > 0 => {
                self.mapped_inodes.insert(before.ino());
                self.mappings.push(MappedByte::new(&file));
                Ok(())
            }
            6 | 7 => {
                self.open_files.push(file);
                Ok(())
            }
            _ => self.write_through_kept_file(),
        }
    }

    /// Writes to a file that was opened or mapped earlier, and may have been renamed or removed since.
    fn write_through_kept_file(&mut self) -> io::Result<()> {
        let keeps = self.random.random_bool(0.7);
        if !self.mappings.is_empty() {
            let mapping = self.mappings.swap_remove(self.random.random_range(0..self.mappings.len()));
            mapping.write(self.random.random());
            self.mappings.extend(keeps.then_some(mapping));
        }
        if !self.open_files.is_empty() {
            let file = self.open_files.swap_remove(self.random.random_range(0..self.open_files.len()));
            self.write_somewhere(&file)?;
            self.open_files.extend(keeps.then_some(file));
        }
        Ok(())
    }

    fn change_metadata(&mut self) -> io::Result<()> {
        let path = self.draw_any()?;
        match self.random.random_range(0..11) {
            0 | 1 if !path.is_symlink() => {
                fs::set_permissions(path, Permissions::from_mode(self.random.random_range(0..0o10_000)))
            }
            0..3 => lchown(path, Some(self.choose(&IDS)), Some(self.choose(&IDS))),
            3 => {
                let time = Timespec {
                    tv_sec: self.random.random_range(0..2_000_000_000),
                    tv_nsec: self.choose(&[0, 1, 999_999_999]),
                };
                let times = Timestamps { last_access: time, last_modification: time };
                Ok(utimensat(CWD, &path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
            }
            4..6 => {
                let value = vec![self.random.random::<u8>(); self.choose(&[0, 1, 200])];
                Ok(lsetxattr(&path, self.choose(&ATTRIBUTES), &value, XattrFlags::empty())?)
            }
            6..8 => Ok(lsetxattr(&path, self.choose(&LISTS), &self.draw_access_list(), XattrFlags::empty())?),
            _ => {
                for name in ATTRIBUTES.into_iter().chain(LISTS) {
                    if self.random.random_bool(0.5) {
                        let _it_has_none = lremovexattr(&path, name);
                    }
                }
                Ok(())
            }
        }
    }

    /// Creates a device, which no copy takes.
    pub(crate) fn plant_device(&mut self) -> PathBuf {
        let path = self.root.join("device");
        mknodat(CWD, &path, FileType::CharacterDevice, Mode::RUSR, rustix::fs::makedev(1, 3)).unwrap();
        path
    }
}
