//! Works out which files of a live tree a draft snapshot has with their present contents.
//!
//! # Safety
//!
//! restic reads the draft while the service runs, so any file in it may be torn. A file is proven only if it was calm
//! and synced before restic began (see `stamps`), and the draft lists it with the same size and times. The proof holds
//! for as long as the file keeps its path and its stamp, and the host keeps running: a power loss can undo the new
//! times of a file and keep its new contents.
//!
//! restic takes a file over from the earlier draft if its times are the same. One that was unproven there therefore stays
//! unproven, until a draft has left it out.

use std::cmp::Reverse;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use quorate_host::beneath::{OpenFolder, file_type};
use quorate_model::ids::BootId;
use quorate_model::room::DiskAmount;
use quorate_transport::message::{decode_message, encode_message};
use rustix::fs::{FileType, Stat, syncfs};
use serde::{Deserialize, Serialize};

use crate::reader::MAX_ENTRIES;
use crate::stamps::{FileStamp, StampJudge, has_reliable_times};
use crate::survey::BLOCK_BYTES;
use crate::tree_choice::{LiveTree, QuietFiles};
use crate::tuning::Tuning;

/// What an entry takes in its folder, with a margin.
const NAME_BYTES: u64 = 128;

/// A file as restic lists it. The times are seconds and nanoseconds.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DraftedFile {
    /// Has a replacement character for each byte that is not UTF-8.
    pub path: String,
    pub size: u64,
    pub modified: (i64, u32),
    pub changed: (i64, u32),
}

impl DraftedFile {
    fn new(place: &Path, stamp: &FileStamp) -> Self {
        let mut path = "/".to_owned();
        for chunk in place.as_os_str().as_bytes().utf8_chunks() {
            path.push_str(chunk.valid());
            path.extend(std::iter::repeat_n(char::REPLACEMENT_CHARACTER, chunk.invalid().len()));
        }
        Self { path, size: stamp.size, modified: stamp.modified, changed: stamp.changed }
    }
}

/// What a draft holds.
#[derive(Default, Serialize, Deserialize)]
pub struct DraftContents {
    /// restic's id, or its beginning.
    pub snapshot: String,
    /// The number of the backup for which it was made.
    pub number: u64,
    /// Each file, and whether it is proven.
    files: BTreeMap<DraftedFile, bool>,
    proofs: BTreeMap<OsString, FileStamp>,
}

impl DraftContents {
    pub fn encode(&self, boot: &BootId) -> Vec<u8> {
        encode_message(&(boot, self))
    }

    /// Returns `None` for a record from another boot.
    pub fn decode(bytes: &[u8], boot: &BootId) -> Option<Self> {
        let (written_in, draft): (BootId, Self) = decode_message(bytes).ok()?;
        (written_in == *boot).then_some(draft)
    }

    /// True if the draft has a file with this path, size and time of modification.
    pub fn has_lookalike(&self, place: &Path, stat: &Stat) -> bool {
        let file = DraftedFile::new(place, &FileStamp::of_stat(stat));
        let first = DraftedFile { changed: (i64::MIN, 0), ..file.clone() };
        let last = DraftedFile { changed: (i64::MAX, 0), ..file };
        self.files.range(first..=last).next().is_some()
    }

    fn covers(&self, file: &ScannedFile) -> bool {
        self.proofs.get(file.place.as_os_str()) == Some(&file.stamp)
    }

    fn may_prove_next(&self, file: &ScannedFile) -> bool {
        file.is_quiet && self.files.get(&DraftedFile::new(&file.place, &file.stamp)) != Some(&false)
    }
}

struct ScannedFile {
    place: PathBuf,
    stamp: FileStamp,
    allocated: u64,
    /// True if, after a sync, any change of the file changes its stamp.
    is_quiet: bool,
}

/// The files of the trees that a backup reads, without the empty ones.
#[derive(Default)]
pub struct TreeScan {
    files: Vec<ScannedFile>,
    /// What a copy takes without any contents.
    skeleton: DiskAmount,
    /// A folder on each device, if the times there are reliable.
    devices: HashMap<u64, Option<OpenFolder>>,
}

impl TreeScan {
    pub fn of_trees(trees: &[LiveTree<'_>]) -> anyhow::Result<Self> {
        let tuning = Tuning::default();
        let judge = StampJudge::new(&tuning);
        let mut scan = Self::default();
        for tree in trees {
            let limit = scan.skeleton.inodes + MAX_ENTRIES;
            tree.choice.visit_tree(&(tree.open)()?, |folder, path, stat| {
                let is_file = file_type(stat) == FileType::RegularFile;
                let bytes = if file_type(stat) == FileType::Directory { BLOCK_BYTES } else { NAME_BYTES };
                scan.skeleton = scan.skeleton.plus(DiskAmount { bytes, inodes: 1 });
                anyhow::ensure!(
                    scan.skeleton.inodes <= limit,
                    "a folder has more than {MAX_ENTRIES} entries"
                );
                let stamp = FileStamp::of_stat(stat);
                if !is_file || stamp.size == 0 {
                    return Ok(());
                }
                if let Entry::Vacant(device) = scan.devices.entry(stat.st_dev) {
                    let opened = folder.open_below(Path::new(""))?;
                    let is_reliable =
                        opened.stat()?.st_dev == stat.st_dev && has_reliable_times(folder, &tuning)?;
                    device.insert(is_reliable.then_some(opened));
                }
                let allocated = stat.st_blocks.cast_unsigned().saturating_mul(512);
                scan.files.push(ScannedFile {
                    place: tree.choice.find_place(path),
                    stamp,
                    allocated: allocated.min(stamp.size.next_multiple_of(BLOCK_BYTES)),
                    is_quiet: scan.devices[&stat.st_dev].is_some() && judge.is_calm(&stamp),
                });
                Ok(())
            })?;
        }
        Ok(scan)
    }

    fn sum_bytes(&self, is_counted: impl Fn(&ScannedFile) -> bool) -> u64 {
        let mut linked = HashSet::new();
        let counted = self
            .files
            .iter()
            .filter(|file| is_counted(file) && (file.stamp.links == 1 || linked.insert(file.stamp.inode)));
        counted.map(|file| file.allocated).fold(0, u64::saturating_add)
    }

    pub fn count_bytes(&self) -> u64 {
        self.sum_bytes(|_| true)
    }

    /// The room that a copy needs beside this draft.
    pub fn measure_copy(&self, draft: Option<&DraftContents>) -> DiskAmount {
        let bytes = self.sum_bytes(|file| draft.is_none_or(|draft| !draft.covers(file)));
        self.skeleton.plus(DiskAmount { bytes, inodes: 0 })
    }

    /// How many of those bytes new drafts could save.
    pub fn measure_gain(&self, draft: Option<&DraftContents>) -> u64 {
        self.sum_bytes(|file| file.is_quiet && draft.is_none_or(|draft| !draft.covers(file)))
    }

    pub fn has_unreliable_times(&self) -> bool {
        self.devices.values().any(Option::is_none)
    }

    /// Call this before restic reads a draft.
    pub fn sync_files(&self) -> std::io::Result<()> {
        Ok(self.devices.values().flatten().try_for_each(syncfs)?)
    }

    /// The files that the draft after `earlier` cannot prove, largest first.
    pub fn list_unprovable(&self, earlier: &DraftContents) -> Vec<&Path> {
        let mut files = Vec::from_iter(self.files.iter().filter(|file| !earlier.may_prove_next(file)));
        files.sort_by_key(|file| Reverse(file.allocated));
        files.into_iter().map(|file| file.place.as_path()).collect()
    }

    /// Judges the draft that was made on top of `earlier` after this scan. `listed` has its files, each with its inode
    /// number if restic shows that.
    pub fn judge_draft(
        &self,
        earlier: &DraftContents,
        (snapshot, number): (String, u64),
        listed: BTreeMap<DraftedFile, Option<u64>>,
    ) -> DraftContents {
        // If two folders were swapped while restic read them, only the inode tells namesakes of the same instant apart.
        let describe = |file: &ScannedFile| {
            (file.place.file_name().map(OsString::from), file.stamp.size, file.stamp.changed)
        };
        let mut namesakes = HashMap::new();
        for file in &self.files {
            let (inode, is_alone) = namesakes.entry(describe(file)).or_insert((file.stamp.inode, true));
            *is_alone &= *inode == file.stamp.inode;
        }
        let mut draft = DraftContents { snapshot, number, ..DraftContents::default() };
        for file in self.files.iter().filter(|file| earlier.may_prove_next(file)) {
            let drafted = DraftedFile::new(&file.place, &file.stamp);
            let is_same = match listed.get(&drafted) {
                Some(Some(inode)) => *inode == file.stamp.inode.1,
                Some(None) => namesakes[&describe(file)].1,
                None => false,
            };
            if is_same {
                draft.files.insert(drafted, true);
                draft.proofs.insert(file.place.clone().into_os_string(), file.stamp);
            }
        }
        for file in listed.into_keys() {
            draft.files.entry(file).or_insert(false);
        }
        draft
    }

    /// The files that a copy need not read. It gives up once more than `spare_bytes` of them have changed.
    pub fn into_quiet_files(mut self, draft: &DraftContents, spare_bytes: u64) -> QuietFiles {
        self.files.retain(|file| draft.covers(file));
        QuietFiles {
            unread: self.files.iter().map(|file| (file.stamp.inode, file.allocated)).collect(),
            proofs: self.files.into_iter().map(|file| (file.place, file.stamp)).collect(),
            spare_bytes,
            placeholders: HashSet::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(places: &[&str], is_quiet: bool) -> TreeScan {
        let files = places.iter().zip(1..).map(|(place, number)| ScannedFile {
            place: PathBuf::from(*place),
            stamp: FileStamp { inode: (1, number), size: 10, links: 1, modified: (5, 0), changed: (5, 0) },
            allocated: 10,
            is_quiet,
        });
        TreeScan { files: files.collect(), ..TreeScan::default() }
    }

    fn draft_all(scan: &TreeScan, earlier: &DraftContents, inode: Option<u64>) -> DraftContents {
        let listed = scan.files.iter().map(|file| (DraftedFile::new(&file.place, &file.stamp), inode));
        scan.judge_draft(earlier, (String::new(), 1), listed.collect())
    }

    #[test]
    fn a_file_that_was_read_while_it_was_busy_is_unproven_until_a_draft_has_left_it_out() {
        let torn = draft_all(&scan(&["state/db"], false), &DraftContents::default(), None);
        let calm = scan(&["state/db"], true);
        let taken_over = draft_all(&calm, &torn, None);
        assert_eq!(calm.measure_copy(Some(&taken_over)).bytes, 10);
        assert_eq!(calm.list_unprovable(&taken_over), [Path::new("state/db")]);
        let without = calm.judge_draft(&taken_over, (String::new(), 1), BTreeMap::new());
        assert_eq!(calm.measure_copy(Some(&draft_all(&calm, &without, None))).bytes, 0);
    }

    #[test]
    fn a_draft_proves_nothing_after_a_reboot() {
        let boots = ["first", "second"].map(|name| BootId(name.to_owned()));
        let calm = scan(&["state/db"], true);
        let record = draft_all(&calm, &DraftContents::default(), None).encode(&boots[0]);
        let copied =
            boots.map(|boot| calm.measure_copy(DraftContents::decode(&record, &boot).as_ref()).bytes);
        assert_eq!(copied, [0, 10]);
    }

    #[test]
    fn only_the_inode_proves_one_of_two_files_that_look_alike() {
        let both = scan(&["state/a/db", "state/b/db"], true);
        let proven =
            [None, Some(2)].map(|inode| draft_all(&both, &DraftContents::default(), inode).proofs.len());
        assert_eq!(proven, [0, 1]);
    }
}
