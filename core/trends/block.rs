//! The bytes of a block, which are the same on disk and between nodes.
//!
//! A head of fixed size is followed by three sections with the same samples, in steps of 30, 5 and 1 minutes. Each part
//! has a checksum, so a query reads only the section that it needs. A fourth section, the detail, has steps of five
//! seconds. It is empty except in the first minutes of a record.

use std::ops::Range;
use std::sync::Arc;

use quorate_model::ids::NodeId;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::cells::HostSums;
use crate::query::{DETAIL_STEP, TrendSpan};

/// With the longest name and the largest numbers, a head needs at most 248 bytes.
pub const HEAD_BYTES: usize = 256;
const MAX_BLOCK_BYTES: u64 = 16 << 20;
const FORMAT: u8 = 1;
pub(crate) const HOUR_MS: u64 = 3_600_000;
/// The spans whose steps the sections have, in their order.
pub(crate) const SECTION_SPANS: [TrendSpan; 3] = [TrendSpan::Week, TrendSpan::Day, TrendSpan::Hour];
pub(crate) const DETAIL_SECTION: usize = 3;
pub(crate) const DETAIL_SECONDS: u64 = DETAIL_STEP.0 / 1_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TrendBlockId {
    /// Hours since 1970, in the cluster's time.
    pub hour: u32,
    /// A random number of the recording process. So a reinstalled, reverted or cloned node repeats no id.
    pub run: u64,
    /// The numbers of the first and the last sample.
    pub first: u64,
    pub last: u64,
}

impl TrendBlockId {
    /// True if this block has all samples of the other one.
    pub fn contains(self, other: Self) -> bool {
        (self.hour, self.run) == (other.hour, other.run)
            && self.first <= other.first
            && other.last <= self.last
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrendBlockHead {
    pub id: TrendBlockId,
    pub node: NodeId,
    /// The end of the last sample, in seconds since 1970.
    pub until_second: u64,
    /// The recorded seconds of each minute.
    pub(crate) seconds: Vec<u8>,
    /// The second of the hour at which the detail begins, if the block has any. It has no gap until the last sample.
    pub(crate) detail_from: Option<u16>,
    /// The length and the checksum of each section.
    pub(crate) sections: [(u32, u64); 4],
}

/// Steps are numbered from the start of the hour, and those of the detail from its first one.
#[derive(Serialize, Deserialize)]
pub(crate) struct TrendSection<'a> {
    pub(crate) host: Vec<(u8, HostSums)>,
    /// Each service with its series, in which a step's number is followed by its sums.
    #[serde(borrow)]
    pub(crate) services: Vec<(&'a str, &'a [u8])>,
}

impl TrendBlockHead {
    /// Reads the start of a block. Returns `None` if that is damaged or has an unknown format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (checksum, body) = bytes.get(..HEAD_BYTES)?.split_first_chunk::<8>()?;
        if u64::from_le_bytes(*checksum) != xxh3_64(body) {
            return None;
        }
        let head: Self = postcard::from_bytes(body.strip_prefix(&[FORMAT])?).ok()?;
        (head.count_bytes() <= MAX_BLOCK_BYTES).then_some(head)
    }

    /// The length of the whole block.
    pub fn count_bytes(&self) -> u64 {
        HEAD_BYTES as u64 + self.sections.iter().map(|(length, _)| u64::from(*length)).sum::<u64>()
    }

    /// The seconds since 1970 that the detail covers.
    pub(crate) fn detailed_seconds(&self) -> Option<Range<u64>> {
        let hour = u64::from(self.id.hour) * 3_600;
        Some(hour + u64::from(self.detail_from?)..self.until_second.min(hour + 3_600))
    }

    pub(crate) fn locate_section(&self, section: usize) -> Range<usize> {
        let before: usize = self.sections[..section].iter().map(|(length, _)| *length as usize).sum();
        let start = HEAD_BYTES + before;
        start..start + self.sections[section].0 as usize
    }

    pub(crate) fn decode_section<'a>(&self, section: usize, bytes: &'a [u8]) -> Option<TrendSection<'a>> {
        if xxh3_64(bytes) != self.sections[section].1 {
            return None;
        }
        postcard::from_bytes(bytes).ok()
    }
}

/// A whole and intact block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrendBlock {
    pub head: TrendBlockHead,
    pub bytes: Arc<[u8]>,
}

impl TrendBlock {
    pub(crate) fn assemble(mut head: TrendBlockHead, sections: &[Vec<u8>; 4]) -> Self {
        head.sections = sections.each_ref().map(|section| (section.len() as u32, xxh3_64(section)));
        // Postcard cannot fail on plain data.
        let mut body = postcard::to_vec(&(FORMAT, &head)).unwrap_or_default();
        body.resize(HEAD_BYTES - 8, 0);
        let mut bytes = xxh3_64(&body).to_le_bytes().to_vec();
        bytes.extend_from_slice(&body);
        for section in sections {
            bytes.extend_from_slice(section);
        }
        Self { head, bytes: bytes.into() }
    }

    /// Returns `None` if any part is damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let head = TrendBlockHead::decode(bytes).filter(|head| head.count_bytes() == bytes.len() as u64)?;
        for section in 0..head.sections.len() {
            head.decode_section(section, &bytes[head.locate_section(section)])?;
        }
        Some(Self { head, bytes: bytes.into() })
    }
}
