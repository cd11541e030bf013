//! The files that say which folder is a standby's copy, and what it holds.
//!
//! Release 0.12 alternates between two folders, and reads these files after a downgrade. It ignores the end of the record
//! and drops it when it writes one, so nothing there can be outdated. While a journal is pending, the record names the
//! folder that does not exist, and that release sees no copy. Release 0.13 ignores and drops the copy's number alike.

use std::io;
use std::io::ErrorKind::{InvalidData, NotFound};

use bytes::Bytes;
use quorate_host::beneath::{OpenFolder, is_gone};
use quorate_model::standby::StandbyRecord;
use quorate_transport::message::{decode_message, encode_message};
use rustix::fs::fsync;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::checked_file::{read_checked, write_checked};
use crate::seal::Seal;
use crate::standby_manifest::{ManifestPlace, StandbyManifest};

pub(crate) const SIDES: [&str; 2] = ["a", "b"];
const RECORD_FILE: &str = "record";
/// Stands in for a record that is damaged or missing. Releases before 0.12 leave it outdated, which their manifests show.
const SECOND_RECORD_FILE: &str = "second-record";
/// Release 0.12 writes this file when it refuses to replace its copy by an empty folder.
pub(crate) const REFUSAL_FILE: &str = "refusal";

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct RecordEnd {
    /// True from the commit of a journal until all of it is applied.
    pub(crate) is_pending: bool,
    pub(crate) manifest: Option<ManifestPlace>,
}

#[derive(Debug, Clone)]
pub(crate) struct RecordedCopy {
    pub(crate) side: usize,
    pub(crate) record: StandbyRecord,
    pub(crate) end: RecordEnd,
}

type SecondRecordStart = (usize, StandbyRecord, Option<[u8; 32]>);

impl RecordedCopy {
    /// Fails with `NotFound` if there was no complete copy yet, or a start has taken its folder.
    pub(crate) fn read(holder: &OpenFolder) -> io::Result<Self> {
        let copy = match read_checked(holder, RECORD_FILE) {
            Ok(bytes) => Self::decode(&bytes).ok_or(InvalidData)?,
            Err(error) if matches!(error.kind(), NotFound | InvalidData) => {
                Self::read_second(holder).ok_or(error)?
            }
            Err(error) => return Err(error),
        };
        holder.open_folder(SIDES[copy.side])?;
        Ok(copy)
    }

    fn from_stored(named_side: usize, record: StandbyRecord, end: RecordEnd) -> Option<Self> {
        (named_side < SIDES.len()).then_some(Self {
            side: named_side ^ usize::from(end.is_pending),
            record,
            end,
        })
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (side, record) = decode_message(bytes).ok()?;
        let end = decode_message::<(usize, StandbyRecord, RecordEnd)>(bytes).map(|whole| whole.2);
        let number =
            decode_message::<(usize, StandbyRecord, RecordEnd, u64)>(bytes).map_or(0, |whole| whole.3);
        Self::from_stored(side, StandbyRecord { number, ..record }, end.unwrap_or_default())
    }

    fn read_second(holder: &OpenFolder) -> Option<Self> {
        let bytes = read_checked(holder, SECOND_RECORD_FILE).ok()?;
        let (side, record, manifest): SecondRecordStart = decode_message(&bytes).ok()?;
        let end = decode_message::<(SecondRecordStart, RecordEnd)>(&bytes).ok().map(|whole| whole.1);
        let number = decode_message::<(SecondRecordStart, RecordEnd, u64)>(&bytes).map_or(0, |whole| whole.2);
        let copy = Self::from_stored(side, StandbyRecord { number, ..record }, end.unwrap_or_default())?;
        // The caller notices a folder that a start has taken.
        let is_taken = holder.stat_entry(SIDES[copy.side]).is_err_and(|error| is_gone(&error));
        let is_current = digest_old_manifest(holder, copy.side) == manifest
            && (manifest.is_some()
                || (end.is_some() && digest_old_manifest(holder, 1 - copy.side).is_none()));
        (is_taken || is_current).then_some(copy)
    }

    pub(crate) fn save(&self, holder: &OpenFolder) -> io::Result<()> {
        let side = self.side ^ usize::from(self.end.is_pending);
        let old_manifest = digest_old_manifest(holder, self.side);
        let mut files = [
            (
                SECOND_RECORD_FILE,
                encode_message(&(side, &self.record, old_manifest, self.end, self.record.number)),
            ),
            (RECORD_FILE, encode_message(&(side, &self.record, self.end, self.record.number))),
        ];
        // A journal is kept only while the record is pending, so the second one must never be pending alone.
        if self.end.is_pending {
            files.reverse();
        }
        files.iter().try_for_each(|(name, bytes)| write_checked(holder, name, bytes))
    }

    pub(crate) fn open_manifest(&self, holder: &OpenFolder) -> StandbyManifest {
        match read_old_manifest(holder, self.side) {
            Some(whole) => StandbyManifest::of_whole(whole),
            None => StandbyManifest::at_place(self.end.manifest),
        }
    }
}

/// Afterwards no folder counts as a copy.
pub(crate) fn remove_records(holder: &OpenFolder) -> io::Result<()> {
    for name in [SECOND_RECORD_FILE, RECORD_FILE, REFUSAL_FILE, &old_manifest_name(0), &old_manifest_name(1)]
    {
        holder.remove_all(name)?;
    }
    Ok(fsync(holder)?)
}

/// Where 0.12 keeps a folder's manifest. It has to go before the folder changes.
pub(crate) fn old_manifest_name(side: usize) -> String {
    format!("{}.manifest", SIDES[side])
}

fn read_old_manifest(holder: &OpenFolder, side: usize) -> Option<Bytes> {
    read_checked(holder, &old_manifest_name(side)).ok().filter(|manifest| !manifest.is_empty())
}

fn digest_old_manifest(holder: &OpenFolder, side: usize) -> Option<[u8; 32]> {
    read_old_manifest(holder, side).map(|manifest| Sha256::digest(manifest).into())
}

pub(crate) fn seal_name(side: usize) -> String {
    format!("{}.seal", SIDES[side])
}

/// Release 0.8 writes a manifest and leaves an old seal in place, so a seal counts only with the manifest that it names.
pub(crate) fn read_seal(holder: &OpenFolder, side: usize) -> io::Result<Option<Seal>> {
    let stored = match read_checked(holder, &seal_name(side)) {
        Ok(stored) => stored,
        Err(error) if matches!(error.kind(), NotFound | InvalidData) => return Ok(None),
        Err(error) => return Err(error),
    };
    let manifest = Sha256::digest(read_old_manifest(holder, side).unwrap_or_default());
    Ok(stored.strip_prefix(&manifest[..]).and_then(|seal| Seal::try_from(seal).ok()))
}

/// Seals a folder that has no manifest of 0.12.
pub(crate) fn save_seal(holder: &OpenFolder, side: usize, seal: Seal) -> io::Result<()> {
    if read_seal(holder, side)? == Some(seal) {
        return Ok(());
    }
    write_checked(holder, &seal_name(side), &[&Sha256::digest(b"")[..], &seal[..]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::standby_tests::build_record;

    #[test]
    fn both_records_keep_the_number_where_release_0_13_does_not_look() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join(SIDES[0])).unwrap();
        let holder = OpenFolder::open(dir.path()).unwrap();
        let record = StandbyRecord { number: 101, ..build_record(5) };
        RecordedCopy { side: 0, record: record.clone(), end: RecordEnd::default() }.save(&holder).unwrap();
        assert_eq!(RecordedCopy::read(&holder).unwrap().record, record);

        let stored = read_checked(&holder, RECORD_FILE).unwrap();
        let released: (usize, StandbyRecord, RecordEnd) = decode_message(&stored).unwrap();
        write_checked(&holder, RECORD_FILE, &encode_message(&released)).unwrap();
        assert_eq!(RecordedCopy::read(&holder).unwrap().record, build_record(5));

        holder.remove_all(RECORD_FILE).unwrap();
        assert_eq!(RecordedCopy::read(&holder).unwrap().record, record);
    }
}
