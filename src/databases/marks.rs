//! Small files by which the hooks and the parent of a member tell one another, and their successors, what has happened.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A folder of such files. Each is replaced atomically.
#[derive(Debug, Clone)]
pub struct Marks {
    folder: PathBuf,
    /// True if a change is on disk before the call returns.
    is_durable: bool,
}

/// The room on a file system, in bytes.
pub struct DiskRoom {
    pub free: u64,
    pub total: u64,
}

impl Marks {
    pub fn durable(folder: PathBuf) -> Self {
        Self { folder, is_durable: true }
    }

    pub fn for_one_run(folder: PathBuf) -> Self {
        Self { folder, is_durable: false }
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    pub fn has(&self, name: &str) -> bool {
        self.path(name).exists()
    }

    /// Reads a file. Only a missing file is `None`: one that cannot be read must not pass for one that was never written.
    pub fn read_text(&self, name: &str) -> anyhow::Result<Option<String>> {
        match fs::read(self.path(name)) {
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", self.path(name).display())),
        }
    }

    pub fn read<T: DeserializeOwned>(&self, name: &str) -> anyhow::Result<Option<T>> {
        let parsed = self.read_text(name)?.map(|text| serde_json::from_str(&text)).transpose();
        parsed.with_context(|| format!("{} is damaged", self.path(name).display()))
    }

    /// Returns true if the file has changed.
    pub fn write_text(&self, name: &str, text: &str) -> anyhow::Result<bool> {
        if self.read_text(name)?.as_deref() == Some(text) {
            return Ok(false);
        }
        let write = || {
            let new = self.path(&format!("{name}.new"));
            let mut file = File::create(&new)?;
            file.write_all(text.as_bytes())?;
            if self.is_durable {
                file.sync_all()?;
            }
            fs::rename(new, self.path(name))?;
            self.sync()
        };
        write().with_context(|| format!("cannot write {}", self.path(name).display()))?;
        Ok(true)
    }

    pub fn write<T: Serialize>(&self, name: &str, value: &T) -> anyhow::Result<()> {
        self.write_text(name, &serde_json::to_string(value)?).map(drop)
    }

    /// Removes a file or a whole folder, if it is there.
    pub fn remove(&self, name: &str) -> anyhow::Result<()> {
        let path = self.path(name);
        let removed = match path.symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Ok(found) if found.is_dir() => fs::remove_dir_all(&path),
            _ => fs::remove_file(&path),
        };
        removed.and_then(|()| self.sync()).with_context(|| format!("cannot remove {}", path.display()))
    }

    pub fn rename(&self, from: &str, to: &str) -> anyhow::Result<()> {
        let renamed = fs::rename(self.path(from), self.path(to)).and_then(|()| self.sync());
        renamed.with_context(|| format!("cannot rename {} to {to}", self.path(from).display()))
    }

    /// The names in the folder, in order. A missing folder has none.
    pub fn list(&self) -> anyhow::Result<Vec<String>> {
        let entries = match fs::read_dir(&self.folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            listed => listed.with_context(|| format!("cannot list {}", self.folder.display()))?,
        };
        let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        let mut names = names.collect::<anyhow::Result<Vec<_>>>()?;
        names.sort();
        Ok(names)
    }

    pub fn below(&self, name: &str) -> Self {
        Self { folder: self.path(name), is_durable: self.is_durable }
    }

    /// Leaves the folder existing and empty.
    pub fn clear(&self) -> anyhow::Result<()> {
        fs::create_dir_all(&self.folder)
            .with_context(|| format!("cannot create {}", self.folder.display()))?;
        self.list()?.iter().try_for_each(|name| self.remove(name))
    }

    pub fn measure_room(&self) -> anyhow::Result<DiskRoom> {
        let disk = rustix::fs::statvfs(&self.folder)?;
        Ok(DiskRoom { free: disk.f_bavail * disk.f_frsize, total: disk.f_blocks * disk.f_frsize })
    }

    fn sync(&self) -> std::io::Result<()> {
        if self.is_durable { File::open(&self.folder)?.sync_all() } else { Ok(()) }
    }
}
