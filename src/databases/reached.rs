//! A second record of how far a member's log has come, kept apart from the log.
//!
//! A server takes the first bad block for the end of its log, so the log alone cannot tell damage from a write that a crash
//! has cut short. TigerBeetle tells them apart by a second copy of each header. This record does the same, but is up to two
//! seconds old: a log that ends before it is damaged, and the election checks the rest against the other members.

use std::time::Duration;

use quorate_model::primary::ReplicationPosition;
use serde::{Deserialize, Serialize};

use crate::member::{CURRENT_PARENT, DatabaseMember};

const REACHED: &str = "reached";
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reached {
    boot: String,
    /// The end of a complete write that was on this member's disk.
    pub position: ReplicationPosition,
    pub safe: SafeWrites,
    /// For Redis: the file with that position, and a length that it had.
    pub file: Option<(String, u64)>,
}

/// The writes of a member that are known to have been on enough members to be acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SafeWrites {
    Unknown,
    UpTo(ReplicationPosition),
    /// The member is a replica whose confirmation is enough.
    All,
}

fn read_boot() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

impl Reached {
    /// `confirmed` is how far enough replicas have followed this member as their primary.
    pub fn new(
        member: &DatabaseMember,
        position: ReplicationPosition,
        confirmed: Option<ReplicationPosition>,
    ) -> Self {
        let safe = if member.is_primary {
            // Replicas that have gone away do not take back what they have confirmed.
            let earlier = Self::read(member).filter(|earlier| earlier.position.term == position.term);
            let earlier = earlier.and_then(|earlier| earlier.find_last_safe_write(earlier.position));
            confirmed.max(earlier).map_or(SafeWrites::Unknown, SafeWrites::UpTo)
        } else if member.sync == 1 && member.members.contains(&member.ordinal) && position.term == member.term
        {
            SafeWrites::All
        } else {
            SafeWrites::Unknown
        };
        Self { boot: read_boot(), position, safe, file: None }
    }

    /// A record that is itself damaged counts as missing.
    pub fn read(member: &DatabaseMember) -> Option<Self> {
        [&member.run, &member.state].into_iter().find_map(|marks| marks.read(REACHED).ok()?)
    }

    /// Leaves the record for the parent to save, so that no hook waits for the disk of the data.
    pub fn note(&self, member: &DatabaseMember) {
        // On a full disk the earlier record stays, which is still true.
        let _ = member.run.write(REACHED, self);
        if !member.run.has(CURRENT_PARENT) {
            let _ = member.state.write(REACHED, self);
        }
    }

    /// Called before the server starts on other data.
    pub fn forget(member: &DatabaseMember) -> anyhow::Result<()> {
        member.state.remove(REACHED)
    }

    /// The newest write that a client may have been promised, for a member whose log ends at `end`.
    pub fn find_last_safe_write(&self, end: ReplicationPosition) -> Option<ReplicationPosition> {
        match self.safe {
            SafeWrites::Unknown => None,
            SafeWrites::UpTo(position) => Some(position),
            SafeWrites::All if end.term == self.position.term => Some(end.max(self.position)),
            SafeWrites::All => Some(self.position),
        }
    }
}

/// True unless the member is known to have served or followed since its host booted.
pub fn has_rebooted(member: &DatabaseMember) -> bool {
    Reached::read(member).is_none_or(|reached| reached.boot != read_boot())
}

/// Saves the newest record for as long as the parent runs.
pub fn keep_saving(member: &DatabaseMember) {
    loop {
        if let Ok(Some(text)) = member.run.read_text(REACHED) {
            let _ = member.state.write_text(REACHED, &text);
        }
        std::thread::sleep(SAVE_INTERVAL);
    }
}
