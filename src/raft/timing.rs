//! Raft's timings, which may change while it runs.
//!
//! openraft's configuration is fixed at its start, and it uses its intervals as timeouts too: it drops the answer to a
//! heartbeat after one heartbeat interval, although a follower answers only when its pending sync has ended. So
//! openraft's timers are off, and its intervals are long enough for any usable link and disk. `heartbeats` and `elections`
//! decide when to act, by the timings here.

use std::sync::Mutex;
use std::time::Duration;

use quorate_host::lock::lock;
use quorate_model::settings::RaftTiming;

/// How long an append or a vote may take. Both wait for the peer's disk.
pub const DISK_CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A leader completes no quorum round once no majority has answered an append for this long. Such disks hang.
pub const HUNG_DISKS_AFTER: Duration = Duration::from_secs(10);

/// A follower supports its leader for `election_max_ms` after the last message. It then waits for a random time between
/// the two election timeouts, and requests votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftIntervals {
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
}

impl From<RaftTiming> for RaftIntervals {
    fn from(timing: RaftTiming) -> Self {
        Self {
            heartbeat_ms: timing.heartbeat.0,
            election_min_ms: timing.election_min.0,
            election_max_ms: timing.election_max.0,
        }
    }
}

impl RaftIntervals {
    /// How long a silence must last before this node assumes that there is no leader.
    pub fn leader_lost_after(&self) -> Duration {
        Duration::from_millis(self.election_max_ms * 3)
    }

    /// The timeout of a call that does not wait for the peer's disk.
    pub fn call_timeout(&self) -> Duration {
        Duration::from_millis(self.election_max_ms)
    }

    /// How long a connection may answer nothing before it is replaced.
    pub fn max_connection_silence(&self) -> Duration {
        Duration::from_millis(self.election_max_ms * 4)
    }
}

/// The timings in force.
pub struct LiveTiming(Mutex<RaftIntervals>);

impl LiveTiming {
    pub fn new(timing: RaftIntervals) -> Self {
        Self(Mutex::new(timing))
    }

    pub fn get(&self) -> RaftIntervals {
        *lock(&self.0)
    }

    pub fn set(&self, timing: RaftIntervals) {
        *lock(&self.0) = timing;
    }
}
