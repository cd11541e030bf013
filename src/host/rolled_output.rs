//! Output files that somebody else has put aside. Libvirt's own daemon for logs rotates the console of a virtual machine
//! by its own rules, usually at 2 MiB: `current` becomes `current.0`, that one `current.1`, and the last one goes. Finds
//! them and gives them other names; does not know what is kept, nor for how long.

use std::cmp::Reverse;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// One file that was put aside.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RolledFile {
    /// When it was written last.
    written: SystemTime,
    /// The highest is the oldest.
    number: Reverse<u32>,
    path: PathBuf,
    inode: u64,
}

/// The files that were put aside in `folder`, oldest first.
pub fn list_rolled_files(folder: &Path) -> Vec<RolledFile> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut all: Vec<RolledFile> = entries
        .filter_map(|entry| {
            let number = entry.file_name().to_str()?.strip_prefix("current.")?.parse().ok()?;
            let about = entry.metadata().ok().filter(fs::Metadata::is_file)?;
            let written = about.modified().ok()?;
            Some(RolledFile { written, number: Reverse(number), path: entry.path(), inode: about.ino() })
        })
        .collect();
    all.sort();
    all
}

impl RolledFile {
    /// Gives it another name. False if it had got a new number meanwhile: then it has to be looked for again.
    pub fn rename(&self, to: &Path) -> io::Result<bool> {
        match fs::rename(&self.path, to) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            renamed => renamed?,
        }
        if fs::metadata(to)?.ino() == self.inode {
            return Ok(true);
        }
        // A newer one, which had just taken the number. It gets it back, unless the next one has it by now.
        if fs::hard_link(to, &self.path).is_ok() {
            fs::remove_file(to)?;
        }
        Ok(false)
    }
}
