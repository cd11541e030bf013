//! Keeps the manifest of a standby copy: a whole one, followed by the patches since.
//!
//! The copy's record names the file, the length and the id. An update appends behind that length or writes the other
//! file, so the manifest changes at the same moment as the copy. The id also serves as the checksum.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use quorate_host::beneath::OpenFolder;
use rustix::fs::{Mode, OFlags, openat};
use serde::{Deserialize, Serialize};

use crate::crash_points::pass_crash_point;
use crate::manifest::{ManifestId, join_manifest};
use crate::writer::PassEnd;

const FILES: [&str; 2] = ["manifest-0", "manifest-1"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ManifestPlace {
    is_second_file: bool,
    length: u64,
    id: ManifestId,
}

/// A manifest, of which the first parts may be on the disk.
#[derive(Clone, Default)]
pub(crate) struct StandbyManifest {
    stored: Option<ManifestPlace>,
    unstored: Vec<Bytes>,
}

fn extend_id(id: Option<ManifestId>, parts: &[Bytes]) -> Option<ManifestId> {
    let mut extended = id;
    for part in parts {
        extended = Some(extended.map_or_else(|| ManifestId::of_whole(part), |id| id.after(part)));
    }
    extended
}

impl ManifestPlace {
    fn read_parts(self, holder: &OpenFolder) -> Option<Vec<Bytes>> {
        let mut bytes = vec![0; usize::try_from(self.length).ok()?];
        holder.open_file(FILES[usize::from(self.is_second_file)]).ok()?.read_exact(&mut bytes).ok()?;
        let bytes = Bytes::from(bytes);
        let mut rest = &bytes[..];
        let mut parts = Vec::new();
        while let Some((length, body)) = rest.split_first_chunk::<4>() {
            let (part, next) = body.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            parts.push(bytes.slice_ref(part));
            rest = next;
        }
        (extend_id(None, &parts) == Some(self.id)).then_some(parts)
    }
}

impl StandbyManifest {
    pub(crate) fn at_place(stored: Option<ManifestPlace>) -> Self {
        Self { stored, unstored: Vec::new() }
    }

    pub(crate) fn of_whole(whole: Bytes) -> Self {
        Self { stored: None, unstored: if whole.is_empty() { Vec::new() } else { vec![whole] } }
    }

    pub(crate) fn id(&self) -> Option<ManifestId> {
        extend_id(self.stored.map(|place| place.id), &self.unstored)
    }

    pub(crate) fn count_bytes(&self) -> u64 {
        self.stored.map_or(0, |place| place.length)
            + self.unstored.iter().map(|part| part.len() as u64).sum::<u64>()
    }

    /// Returns no bytes if the manifest is missing or damaged.
    pub(crate) fn read(&self, holder: &OpenFolder) -> Bytes {
        let stored = self.stored.map_or(Some(Vec::new()), |place| place.read_parts(holder));
        let Some(mut parts) = stored else { return Bytes::new() };
        parts.extend_from_slice(&self.unstored);
        match parts.as_slice() {
            [] => Bytes::new(),
            [whole] => whole.clone(),
            [whole, patches @ ..] => join_manifest(whole.clone(), patches),
        }
    }

    pub(crate) fn follow_pass(&mut self, end: PassEnd) {
        match end.patch {
            Some(patch) if self.count_bytes() > 0 => self.unstored.push(patch),
            Some(_) | None => *self = Self::of_whole(end.manifest),
        }
    }

    /// Writes the new parts, and keeps the manifest readable that the record names now.
    pub(crate) fn save(
        &self,
        holder: &OpenFolder,
        recorded: Option<ManifestPlace>,
    ) -> anyhow::Result<Option<ManifestPlace>> {
        let Some(id) = self.id() else { return Ok(None) };
        let is_second_file = recorded.is_some_and(|place| !place.is_second_file);
        let mut place = self.stored.unwrap_or(ManifestPlace { is_second_file, length: 0, id });
        let how = OFlags::WRONLY | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(openat(
            holder,
            FILES[usize::from(place.is_second_file)],
            how,
            Mode::RUSR | Mode::WUSR,
        )?);
        file.set_len(place.length)?;
        for part in &self.unstored {
            pass_crash_point()?;
            file.write_all_at(&u32::try_from(part.len())?.to_le_bytes(), place.length)?;
            file.write_all_at(part, place.length + 4)?;
            place.length += 4 + part.len() as u64;
        }
        file.sync_all()?;
        Ok(Some(ManifestPlace { id, ..place }))
    }
}

/// Removes the file that the record does not name.
pub(crate) fn remove_unused_manifest(
    holder: &OpenFolder,
    recorded: Option<ManifestPlace>,
) -> std::io::Result<()> {
    let used = recorded.map(|place| FILES[usize::from(place.is_second_file)]);
    FILES.into_iter().filter(|name| Some(*name) != used).try_for_each(|name| holder.remove_all(name))
}
