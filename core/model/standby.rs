//! Standby copies: what a node records and reports about the copy that it keeps of another node's state folder.
//!
//! # How much a failover loses
//!
//! A copy contains every write that was made before its node asked for it. Nothing is written under a generation once
//! its claim has ended by evidence. So the missing writes all lie between two moments that the standby node observes on
//! its own boot clock: when it asked, and when it first saw the claim ended. That span is the copy's *loss*. It involves
//! no wall clock and no clock of another node, and every delay only makes it longer.
//!
//! No boot clock spans a reboot of the standby's host. The span is then bounded by two readings of the true time, one
//! in each boot, each widened by the error that the kernel vouches for. A clock that is merely set proves nothing.
//! Without both readings, or after a recovery of the cluster, the loss is unknown, and an operator decides.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{BootId, Epoch, SlotId, Token};
use crate::units::{BootMs, Millis, WallMs};

/// What a node stores beside a complete copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyRecord {
    /// The generation that was copied.
    pub generation: Token,
    /// The recovery epoch in which the node asked for the copy.
    pub epoch: Epoch,
    /// The boot in which the node asked.
    pub boot: BootId,
    /// When the node asked, on the clock of that boot.
    pub asked_at: BootMs,
    /// The same moment, for people.
    pub taken_at: WallMs,
    /// The size of the copy's files.
    pub bytes: u64,
    /// The longest span of writes that the copy can lack. Known once the generation's claim has ended.
    pub loss: Option<Millis>,
    /// The number that the source gave the copy, or 0 if it gave none. It is stored after the fields that earlier
    /// releases read.
    #[serde(skip)]
    pub number: u64,
}

/// The bits of a copy's number that count. Those above them name the epoch, for a generation that outlives its own.
const COUNT_BITS: u32 = 40;

/// A point in the history of a slot's data: the moment of one standby copy. Later points are greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CopyNumber {
    pub generation: Token,
    /// 0 before the generation's first copy.
    pub number: u64,
}

impl CopyNumber {
    /// The point from which a generation counts in this epoch. An instance that runs on through a recovery thus never
    /// repeats a number that the lost part of the log had given out.
    pub fn first_in(epoch: Epoch, generation: Token) -> Self {
        Self { generation, number: if generation.epoch < epoch { epoch.0 << COUNT_BITS } else { 0 } }
    }

    /// The recovery epoch in which the copy was counted.
    pub fn epoch(self) -> Epoch {
        self.generation.epoch.max(Epoch(self.number >> COUNT_BITS))
    }

    /// True if both belong to one count: that of one generation in one epoch.
    pub fn shares_count_with(self, other: Self) -> bool {
        self.generation == other.generation && self.epoch() == other.epoch()
    }

    /// A point that no copy of the same count exceeds.
    #[must_use]
    pub fn end_of_count(self) -> Self {
        Self { number: self.number | ((1 << COUNT_BITS) - 1), ..self }
    }
}

impl Ord for CopyNumber {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.epoch(), self.generation, self.number).cmp(&(other.epoch(), other.generation, other.number))
    }
}

impl PartialOrd for CopyNumber {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The numbers on one node's disks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NumberReport {
    /// The last copy that was read from each state folder in place. A number that cannot be read is left out.
    pub sources: BTreeMap<SlotId, CopyNumber>,
    /// The standby copies, also of slots for which the node is no standby.
    pub copies: BTreeMap<SlotId, CopyNumber>,
}

/// A reading of a clock that a time service keeps synchronised.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProvenTime {
    pub boot: BootId,
    /// Read after `wall`.
    pub at: BootMs,
    pub wall: WallMs,
    /// The true time differs from `wall` by at most this.
    pub error: Millis,
}

impl StandbyRecord {
    pub fn copy_number(&self) -> Option<CopyNumber> {
        (self.number > 0).then_some(CopyNumber { generation: self.generation, number: self.number })
    }

    /// The greatest age that the copy can have at a reading in a later boot. `None` if `then` is not from the copy's
    /// boot, or if the readings contradict the order of the boots.
    pub fn bound_age(&self, then: &ProvenTime, now: &ProvenTime) -> Option<Millis> {
        let between = Millis(now.wall.0.checked_sub(then.wall.0)?) + then.error + now.error;
        let before = Millis(then.at.0.saturating_sub(self.asked_at.0));
        (then.boot == self.boot).then_some(before + between)
    }
}

/// A node's report on one slot for which it is a standby.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyReport {
    pub slot: SlotId,
    /// The node's complete copy, if it has one.
    pub copy: Option<StandbyCopy>,
    /// Why the latest attempts to make a copy failed.
    pub failure: Option<String>,
}

/// A complete copy, as its node reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyCopy {
    /// The generation that was copied.
    pub generation: Token,
    /// When the node asked for the copy, for people.
    pub taken_at: WallMs,
    /// The size of its files.
    pub bytes: u64,
    /// Its path on the node.
    pub path: String,
    /// How far it is behind the newest data.
    pub lag: CopyLag,
}

/// The span of writes that a standby copy may lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyLag {
    /// The instance may still write. The value is rounded up, and serves only forecasts and alerts.
    Growing(Millis),
    /// Nothing writes any more, so this is the most that a failover to the copy loses.
    Final(Millis),
    /// The copy is from before a reboot of its host or a recovery of the cluster.
    Unknown,
    /// Like `Growing`, but the node refuses newer copies, because the state folder is now empty or holds unrelated
    /// files. Only releases 0.9 to 0.12 report it.
    Held(Millis),
}

impl CopyLag {
    pub fn span(self) -> Option<Millis> {
        match self {
            Self::Growing(span) | Self::Final(span) | Self::Held(span) => Some(span),
            Self::Unknown => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::UNMARKED;

    #[test]
    fn an_age_across_a_reboot_includes_both_errors_and_needs_readings_that_fit() {
        let read = |boot: &str, at, wall| ProvenTime {
            boot: BootId(boot.to_owned()),
            at: BootMs(at),
            wall: WallMs(wall),
            error: Millis(5),
        };
        let then = read("first", 130, 9_000);
        let held = StandbyRecord {
            generation: UNMARKED,
            epoch: Epoch(1),
            boot: then.boot.clone(),
            asked_at: BootMs(100),
            taken_at: WallMs(0),
            bytes: 0,
            loss: None,
            number: 0,
        };
        let now = read("second", 50, 9_200);
        assert_eq!(held.bound_age(&then, &now), Some(Millis(240)));
        assert_eq!(held.bound_age(&read("other", 130, 9_000), &now), None);
        assert_eq!(held.bound_age(&then, &read("second", 50, 8_000)), None);
    }
}
