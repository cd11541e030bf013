//! Opens a file or another leaf of the source, which the service may replace at any time.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use bytes::Bytes;
use quorate_host::beneath::{OpenFolder, file_type, unless_gone};
use rustix::fs::{FileType, Stat, fstat, readlinkat};
use rustix::io::Errno;

use crate::attributes::EntryHandle;
use crate::owners::IdEncoder;
use crate::steps::{LeafKind, Metadata};

/// A leaf of the source that is ready to be sent.
pub(crate) struct OpenLeaf {
    pub(crate) kind: LeafKind,
    pub(crate) stat: Stat,
    pub(crate) metadata: Metadata,
    pub(crate) file: Option<File>,
}

impl OpenLeaf {
    /// Returns `None` if the entry is gone, or is no longer of the `expected` type.
    pub(crate) fn open(
        folder: &OpenFolder,
        name: &OsStr,
        expected: FileType,
        ids: &mut IdEncoder<'_>,
    ) -> io::Result<Option<Self>> {
        if expected == FileType::RegularFile {
            let file = match unless_gone(folder.open_file(name)) {
                // This is how opening a socket fails.
                Err(error) if Errno::from_io_error(&error) == Some(Errno::NXIO) => None,
                opened => opened?,
            };
            let Some(file) = file else { return Ok(None) };
            let stat = fstat(&file)?;
            if file_type(&stat) != expected {
                return Ok(None);
            }
            let metadata = Metadata::read(EntryHandle::Open(file.as_fd()), &stat, ids)?;
            return Ok(Some(Self { kind: LeafKind::File, stat, metadata, file: Some(file) }));
        }
        let Some(stat) = unless_gone(folder.stat_entry(name))? else { return Ok(None) };
        let kind = match file_type(&stat) {
            FileType::Symlink => match readlinkat(folder, name, Vec::new()) {
                Ok(to) => LeafKind::Link(Bytes::copy_from_slice(to.as_bytes())),
                // The second error means that the entry is no link any more.
                Err(Errno::NOENT | Errno::INVAL) => return Ok(None),
                Err(error) => return Err(error.into()),
            },
            FileType::Fifo => LeafKind::Pipe,
            FileType::Socket => LeafKind::Socket,
            _ => return Ok(None),
        };
        let path = folder.descriptor_path().join(name);
        let metadata = unless_gone(Metadata::read(EntryHandle::Path(&path), &stat, ids))?;
        Ok(metadata.map(|metadata| Self { kind, stat, metadata, file: None }))
    }
}
