//! Holds an update of a standby copy until it is complete, and then applies it.
//!
//! # Safety
//!
//! A crash may interrupt the applying at any point, and a power cut may lose any writes since the last sync. So applying
//! must give the same tree however much of it was done before. The steps of a pass do not: a renamed file is linked from
//! a name that a later step removes. The journal therefore holds their outcome:
//!
//! - `leaves/` has a numbered name for each file or other leaf that the update touches. New ones are written there, and
//!   those of the copy are linked there. Nothing else is ever the source of a link.
//! - The segments list what is written into leaves of the copy, by offset. Each is removed once its writes are synced,
//!   so applying needs room for only one of them.
//! - The plan says what each touched path is in the end.

mod apply;
mod intake;
mod segments;

use std::collections::HashSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use bytes::Bytes;
use quorate_host::file_owners::FileOwners;
use serde::{Deserialize, Serialize};

pub(crate) use self::apply::apply_journal;
pub(crate) use self::intake::JournalIntake;
use crate::seal::Seal;
use crate::steps::Metadata;

/// The journal's folder, beside the copy.
pub(crate) const JOURNAL: &str = "journal";
const LEAVES: &str = "leaves";
const PLAN_FILE: &str = "plan";

/// What a path is after the update.
#[derive(Serialize, Deserialize)]
enum PathOutcome {
    Gone,
    KeptFolder(Box<Metadata>),
    /// It has only the entries that the plan names.
    NewFolder(Box<Metadata>),
    /// The name stays, and leads to the leaf with this number.
    KeptName(usize),
    NewName(usize),
}

impl PathOutcome {
    fn to_leaf(&self) -> Option<usize> {
        match self {
            Self::KeptName(leaf) | Self::NewName(leaf) => Some(*leaf),
            Self::Gone | Self::KeptFolder(_) | Self::NewFolder(_) => None,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct JournalPlan {
    /// The journal may be applied after a restart, before the node knows the service.
    owners: FileOwners,
    segment_count: usize,
    /// The leaves that have a name in the end. The others are not edited, because another folder may have links to them.
    named_leaves: HashSet<usize>,
    /// Each folder is followed by the paths in it.
    paths: Vec<(Bytes, PathOutcome)>,
    /// The branches whose part of the seal may change, and the seal of all the rest.
    resealed: Vec<Bytes>,
    seal_of_rest: Seal,
}

fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}
