//! Removes the folders of forgotten slots. A folder is renamed at once, so that the slot can start again, and a thread
//! then deletes it, which may be slow. Makes no decisions.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Sender, channel};
use std::{io, thread};

use anyhow::Context;
use quorate_host::beneath::OpenFolder;
use quorate_host::system::boot_now;

use crate::guard_log::GuardLog;

/// The prefix of folders that are to be deleted. No slot has such a name.
const REMOVED_PREFIX: &str = ".removed.";

pub struct FolderRemover {
    queue: Sender<PathBuf>,
    log: GuardLog,
    count: u64,
}

impl FolderRemover {
    /// Starts the thread, which first deletes whatever an earlier guard left undeleted in these folders.
    pub fn spawn(log: GuardLog, folders: Vec<PathBuf>) -> anyhow::Result<Self> {
        let (queue, queued) = channel::<PathBuf>();
        let thread_log = log.clone();
        let work = move || {
            quorate_host::system::reset_priority();
            let leftovers = folders.iter().flat_map(|folder| find_leftovers(folder));
            for path in leftovers.chain(queued) {
                if let Err(error) = remove_folder(&path) {
                    thread_log.write_line(&format!("cannot remove {}: {error}", path.display()));
                }
            }
        };
        let thread = thread::Builder::new().name("guard-remove".to_owned()).stack_size(256 * 1024);
        thread.spawn(work).context("cannot start a thread")?;
        Ok(Self { queue, log, count: 0 })
    }

    /// Renames a folder and queues it for deletion. Its contents are untrusted, and an instance may still be writing to
    /// it.
    pub fn remove(&mut self, path: &Path) {
        self.count += 1;
        let aside = path.with_file_name(format!("{REMOVED_PREFIX}{}.{}", boot_now().0, self.count));
        match std::fs::rename(path, &aside) {
            Ok(()) => drop(self.queue.send(aside)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => self.log.write_line(&format!("cannot remove {}: {error}", path.display())),
        }
    }
}

fn find_leftovers(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let aside = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(REMOVED_PREFIX));
    aside.map(|entry| entry.path()).collect()
}

fn remove_folder(path: &Path) -> io::Result<()> {
    let (Some(above), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
    OpenFolder::open(above)?.remove_all(name)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    fn until_empty(folder: &Path) {
        let begun = Instant::now();
        while std::fs::read_dir(folder).unwrap().count() > 0 {
            assert!(begun.elapsed() < Duration::from_secs(20), "{folder:?} is not emptied");
            thread::yield_now();
        }
    }

    #[test]
    fn a_slot_may_begin_anew_at_once_and_what_an_earlier_guard_left_goes_too() {
        let dir = tempfile::tempdir().unwrap();
        let journal = GuardLog::open(dir.path().join("journal"));
        let folders = dir.path().join("instances");
        std::fs::create_dir_all(folders.join(".removed.7.1/data")).unwrap();
        std::fs::create_dir_all(folders.join("web.0/data")).unwrap();
        let mut removal = FolderRemover::spawn(journal, vec![folders.clone()]).unwrap();
        removal.remove(&folders.join("web.0"));
        assert!(!folders.join("web.0").exists());
        std::fs::create_dir(folders.join("web.0")).unwrap();
        removal.remove(&folders.join("web.0"));
        removal.remove(&folders.join("missing.0"));
        until_empty(&folders);
    }
}
