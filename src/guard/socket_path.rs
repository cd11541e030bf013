//! Reaches a unix socket whose path exceeds the kernel's limit of 108 bytes.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::Context;

/// Leaves room for the final zero.
const MAX_SOCKET_PATH: usize = 107;

/// A socket path that fits the kernel's limit. Valid only while this value exists.
#[derive(Debug)]
pub struct SocketPath {
    path: PathBuf,
    _folder: Option<File>,
}

impl SocketPath {
    /// Returns a usable path to the socket at `path`. A path that is too long is reached through a descriptor of its
    /// folder.
    pub fn new(path: &Path) -> anyhow::Result<Self> {
        if path.as_os_str().len() <= MAX_SOCKET_PATH {
            return Ok(Self { path: path.to_path_buf(), _folder: None });
        }
        let (Some(above), Some(name)) = (path.parent(), path.file_name()) else {
            anyhow::bail!("{} is no path of a socket", path.display());
        };
        let folder = File::open(above).with_context(|| format!("cannot open {}", above.display()))?;
        let number = std::os::fd::AsRawFd::as_raw_fd(&folder);
        Ok(Self { path: PathBuf::from(format!("/proc/self/fd/{number}")).join(name), _folder: Some(folder) })
    }

    /// The path to give to the kernel.
    pub fn as_path(&self) -> &Path {
        &self.path
    }
}
