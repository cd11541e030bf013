//! A model of a disk behind a page cache: what is durable, and what a power loss may keep, tear or reorder.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::draws::Draws;
use super::layer::Call;

/// Files by their paths below the store's folder.
#[derive(Default)]
pub struct Disk {
    folders: BTreeMap<PathBuf, Folder>,
}

#[derive(Default)]
struct Folder {
    files: Vec<FileData>,
    /// The names as of the folder's last sync, and after each later change. Each name maps to an index into `files`.
    versions: Vec<BTreeMap<PathBuf, usize>>,
}

#[derive(Default, Clone)]
struct FileData {
    durable: Vec<u8>,
    unsynced: Vec<Change>,
    /// After a failed sync, the unsynced changes may be lost without a power loss.
    has_failed_sync: bool,
}

#[derive(Clone)]
enum Change {
    Write(usize, Vec<u8>),
    SetLength(usize),
}

fn set_length(bytes: &mut Vec<u8>, length: usize) {
    bytes.truncate(length);
    // `resize` is slow without optimisation.
    bytes.append(&mut vec![0; length - bytes.len()]);
}

fn write_at(bytes: &mut Vec<u8>, at: usize, written: &[u8]) {
    set_length(bytes, bytes.len().max(at + written.len()));
    bytes[at..at + written.len()].copy_from_slice(written);
}

impl FileData {
    fn sync(&mut self) {
        for change in std::mem::take(&mut self.unsynced) {
            match change {
                Change::Write(at, written) => write_at(&mut self.durable, at, &written),
                Change::SetLength(length) => set_length(&mut self.durable, length),
            }
        }
    }

    /// Drops unsynced changes at random. Each block keeps the changes up to its own cutoff, so a later write may
    /// survive without an earlier one.
    fn lose_unsynced(&mut self, draws: &mut Draws) {
        let changes = std::mem::take(&mut self.unsynced);
        let block_bytes = if draws.one_in(2) { 512 } else { 4_096 };
        let rarity_of_loss = [1, 2, 8][draws.below(3)];
        let mut moments = BTreeMap::new();
        let mut lengths = vec![self.durable.len()];
        for (number, change) in changes.iter().enumerate() {
            match change {
                Change::SetLength(length) if draws.one_in(2) => set_length(&mut self.durable, *length),
                Change::SetLength(_) => {}
                Change::Write(at, written) => {
                    let end = at + written.len();
                    let length = self.durable.len().max(end);
                    set_length(&mut self.durable, length);
                    for block in at / block_bytes..end.div_ceil(block_bytes) {
                        let moment = moments.entry(block).or_insert_with(|| {
                            if draws.one_in(rarity_of_loss) {
                                draws.below(changes.len())
                            } else {
                                changes.len()
                            }
                        });
                        let from = (block * block_bytes).max(*at);
                        let to = ((block + 1) * block_bytes).min(end);
                        if number < *moment {
                            self.durable[from..to].copy_from_slice(&written[from - at..to - at]);
                        }
                    }
                }
            }
            lengths.push(self.durable.len());
        }
        self.durable.truncate(lengths[draws.below(lengths.len())]);
    }
}

impl Folder {
    fn names(&self) -> BTreeMap<PathBuf, usize> {
        self.versions.last().cloned().unwrap_or_default()
    }

    fn change_names(&mut self, change: impl FnOnce(&mut BTreeMap<PathBuf, usize>)) {
        let mut names = self.names();
        change(&mut names);
        self.versions.push(names);
    }
}

impl Disk {
    fn folder(&mut self, path: &Path) -> &mut Folder {
        let new = || Folder { files: Vec::new(), versions: vec![BTreeMap::new()] };
        self.folders.entry(path.to_owned()).or_insert_with(new)
    }

    fn file(&mut self, path: &Path) -> Option<&mut FileData> {
        let folder = self.folders.get_mut(path.parent()?)?;
        folder.files.get_mut(*folder.versions.last()?.get(path)?)
    }

    fn change_file(&mut self, path: &Path, change: Change) {
        if let Some(file) = self.file(path) {
            file.unsynced.push(change);
        }
    }

    /// Records a call that succeeded.
    pub fn record(&mut self, path: &Path, call: &Call<'_>) {
        let parent = path.parent().unwrap_or(path);
        match call {
            Call::Open { creates: true, .. } if self.file(path).is_none() => {
                let folder = self.folder(parent);
                let number = folder.files.len();
                folder.files.push(FileData::default());
                folder.change_names(|names| names.extend([(path.to_owned(), number)]));
            }
            Call::Open { empties: true, .. } => self.change_file(path, Change::SetLength(0)),
            Call::Write(at, bytes) => self.change_file(path, Change::Write(*at, bytes.to_vec())),
            Call::SetLength(length) => self.change_file(path, Change::SetLength(*length)),
            Call::Rename(to) => self.folder(parent).change_names(|names| {
                let file = names.remove(path);
                names.extend(file.map(|file| (parent.join(to.file_name().unwrap()), file)));
            }),
            Call::Remove => self.folder(parent).change_names(|names| names.retain(|name, _| name != path)),
            Call::Sync => match self.file(path) {
                Some(file) if file.has_failed_sync => {}
                Some(file) => file.sync(),
                None => {
                    if let Some(folder) = self.folders.get_mut(path) {
                        folder.versions = vec![folder.names()];
                    }
                }
            },
            Call::Open { .. } | Call::Read | Call::StartWriting | Call::MakeFolder => {}
        }
    }

    /// Records a failed sync. A later sync of the file succeeds, but does not write the data of the failed one.
    pub fn record_failed_sync(&mut self, path: &Path) {
        if let Some(file) = self.file(path) {
            file.has_failed_sync = true;
        }
    }

    /// Drops the changes that a restart of the process or the host may lose. Within a folder, names change in order.
    pub fn restart(&mut self, loses_power: bool, draws: &mut Draws) {
        for folder in self.folders.values_mut() {
            if loses_power {
                folder.versions = vec![folder.versions.swap_remove(draws.below(folder.versions.len()))];
            }
            for file in &mut folder.files {
                if std::mem::take(&mut file.has_failed_sync) || loses_power {
                    file.lose_unsynced(draws);
                }
            }
        }
    }

    /// Writes the files as a process would read them now, and returns their paths.
    pub fn write_files(&self, root: &Path) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for (path, folder) in &self.folders {
            fs::create_dir_all(root.join(path)).unwrap();
            for (name, number) in folder.names() {
                let mut file = folder.files[number].clone();
                file.sync();
                fs::write(root.join(&name), file.durable).unwrap();
                paths.push(root.join(name));
            }
        }
        paths
    }
}
