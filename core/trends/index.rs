//! Decides which blocks a node keeps. No two of them share a sample.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use quorate_model::units::WallMs;

use crate::block::{HOUR_MS, TrendBlockHead, TrendBlockId};

/// A week and a little more. Hours are counted and do not expire, so that a wrong clock cannot erase the week.
const MAX_HOURS: usize = 172;
const MAX_BYTES: u64 = 128 << 20;
/// This bounds the work of a query.
const MAX_BLOCKS: usize = 10_000;
/// A file takes a multiple of this on most file systems.
const PAGE_BYTES: u64 = 4_096;

#[derive(Debug, Default)]
pub struct TrendIndex {
    /// Each head with the value of `additions` after it was added.
    blocks: BTreeMap<TrendBlockId, (TrendBlockHead, u64)>,
    additions: u64,
    hours: usize,
    bytes: u64,
    /// The past hour that was last dropped for room. Taking some of its blocks again would give partial sums.
    dropped_hour: Option<u32>,
}

fn hour_of(time: WallMs) -> u32 {
    (time.0 / HOUR_MS) as u32
}

fn ids_of(hour: u32, runs: RangeInclusive<u64>) -> RangeInclusive<TrendBlockId> {
    let lowest = TrendBlockId { hour, run: *runs.start(), first: 0, last: 0 };
    lowest..=TrendBlockId { hour, run: *runs.end(), first: u64::MAX, last: u64::MAX }
}

impl TrendIndex {
    pub fn find_head(&self, id: TrendBlockId) -> Option<&TrendBlockHead> {
        self.blocks.get(&id).map(|(head, _)| head)
    }

    pub fn list_heads(&self) -> impl Iterator<Item = &TrendBlockHead> {
        self.blocks.values().map(|(head, _)| head)
    }

    /// True if the whole record is from the last hour and has detail.
    pub fn is_young(&self, now: WallMs) -> bool {
        self.list_heads()
            .all(|head| head.detailed_seconds().is_some_and(|seconds| seconds.start + 3_600 > now.0 / 1_000))
    }

    /// Returns the kept block that has all samples of this one.
    pub fn find_container(&self, id: TrendBlockId) -> Option<TrendBlockId> {
        self.list_ids(ids_of(id.hour, id.run..=id.run)).find(|kept| kept.contains(id))
    }

    pub fn is_wanted(&self, id: TrendBlockId, now: WallMs) -> bool {
        let was_dropped = self.dropped_hour.is_some_and(|hour| (id.hour..hour_of(now)).contains(&hour));
        !was_dropped && self.find_container(id).is_none()
    }

    /// Lists the blocks that were added after a cursor, newest hour first, and returns the next cursor. The first is 0.
    pub fn list_added(&self, cursor: u64) -> (Vec<TrendBlockId>, u64) {
        let added = self.blocks.values().rev().filter(|(_, number)| *number > cursor);
        (added.map(|(head, _)| head.id).collect(), self.additions)
    }

    /// Adds a block if it is wanted. Returns the blocks that it replaces and those that were dropped for room.
    pub fn insert(&mut self, head: TrendBlockHead, now: WallMs) -> Vec<TrendBlockId> {
        let id = head.id;
        if !self.is_wanted(id, now) {
            return Vec::new();
        }
        let mut removed: Vec<_> =
            self.list_ids(ids_of(id.hour, id.run..=id.run)).filter(|kept| id.contains(*kept)).collect();
        for replaced in &removed {
            self.remove(*replaced);
        }
        self.additions += 1;
        self.hours += usize::from(!self.has_hour(id.hour));
        self.bytes += head.count_bytes().next_multiple_of(PAGE_BYTES);
        self.blocks.insert(id, (head, self.additions));
        while self.hours > MAX_HOURS || self.bytes > MAX_BYTES || self.blocks.len() > MAX_BLOCKS {
            removed.extend(self.drop_farthest_hour(hour_of(now)));
        }
        removed
    }

    pub fn remove(&mut self, id: TrendBlockId) {
        if let Some((head, _)) = self.blocks.remove(&id) {
            self.bytes -= head.count_bytes().next_multiple_of(PAGE_BYTES);
            self.hours -= usize::from(!self.has_hour(id.hour));
        }
    }

    fn drop_farthest_hour(&mut self, present: u32) -> Vec<TrendBlockId> {
        let ends = [self.blocks.keys().next(), self.blocks.keys().next_back()];
        let hours = ends.into_iter().flatten().map(|id| id.hour);
        let hour = hours.max_by_key(|hour| hour.abs_diff(present)).unwrap_or(present);
        if hour < present {
            self.dropped_hour = Some(hour);
        }
        let dropped: Vec<_> = self.list_ids(ids_of(hour, 0..=u64::MAX)).collect();
        for id in &dropped {
            self.remove(*id);
        }
        dropped
    }

    fn has_hour(&self, hour: u32) -> bool {
        self.list_ids(ids_of(hour, 0..=u64::MAX)).next().is_some()
    }

    fn list_ids(&self, range: RangeInclusive<TrendBlockId>) -> impl Iterator<Item = TrendBlockId> {
        self.blocks.range(range).map(|(id, _)| *id)
    }
}
