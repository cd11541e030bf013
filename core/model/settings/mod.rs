//! Cluster-wide settings. The initial values come from the bootstrapping node's file; afterwards only commands change
//! them. Timings that would make leases unsafe or unusable are rejected.

mod named;

pub(crate) use named::read_setting;
pub use named::{SETTING_NAMES, explain_oversized_values, normalize_setting, spell_out_profile};
use serde::{Deserialize, Serialize};

use crate::lease::LeaseTerms;
use crate::spec::Priority;
use crate::units::Millis;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSettings {
    /// Heartbeat, lease, margins, drift.
    pub terms: LeaseTerms,
    pub raft: RaftTiming,
    /// True if silence, with armed guards, is enough evidence to start an exclusive instance elsewhere.
    pub autonomous_shutdown: bool,
    /// True to automatically fence a lost node that holds exclusive claims.
    pub fencing_auto: bool,
    /// The delay between declaring a node lost and fencing it automatically.
    pub fencing_delay: Millis,
    /// The longest grace period that a service may request.
    pub max_grace: Millis,
    /// The priority of services that specify none.
    pub default_priority: Priority,
    /// The maximum total size of all keys and values, in bytes.
    pub kv_quota_bytes: u64,
    /// The maximum size of one key with its value, in bytes.
    pub kv_max_value_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftTiming {
    pub heartbeat: Millis,
    pub election_min: Millis,
    pub election_max: Millis,
}

/// Named sets of timings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum TimingProfile {
    /// For rented hosts: up to 150 ms apart, with lossy links, slow disks and busy processors.
    Default,
    /// For nodes on one switch.
    Lan,
    /// For fencing within a second.
    Fast,
    /// For hosts that are even further apart or busier.
    Wan,
}

/// One changed setting, by its name in `settings set` and its new value as text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingChange {
    /// Such as `fencing.auto`.
    pub name: String,
    /// Such as `off`, `5s`.
    pub value: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum SettingsError {
    #[error("no setting {name:?}; did you mean {nearest:?}")]
    Unknown {
        name: String,
        /// The most similar known name.
        nearest: String,
    },
    /// The value does not fit the setting.
    #[error("setting {name} cannot be {value:?}: {expected}")]
    Value { name: String, value: String, expected: String },
    /// Together the timings would be unsafe or useless.
    #[error("{0}")]
    Inequality(String),
}

impl TimingProfile {
    pub fn timings(self) -> (LeaseTerms, RaftTiming) {
        let (terms, raft) = self.logged_timings();
        match self {
            Self::Default => (
                terms,
                RaftTiming { heartbeat: Millis(100), election_min: Millis(400), election_max: Millis(800) },
            ),
            Self::Wan => (LeaseTerms { lease: Millis(10_000), ..terms }, raft),
            Self::Lan | Self::Fast => (terms, raft),
        }
    }

    /// What the profile's name means in the log, where it must never change. [`spell_out_profile`] adds the difference.
    fn logged_timings(self) -> (LeaseTerms, RaftTiming) {
        let (raft_heartbeat, min, max, heartbeat, lease) = match self {
            TimingProfile::Default => (50, 150, 250, 1_000, 5_000),
            TimingProfile::Lan => (25, 75, 150, 250, 1_000),
            TimingProfile::Fast => (25, 75, 150, 100, 600),
            TimingProfile::Wan => (250, 1_000, 2_000, 1_000, 5_000),
        };
        let terms = LeaseTerms {
            number: 1,
            heartbeat: Millis(heartbeat),
            lease: Millis(lease),
            kill_margin: Millis(200),
            clock_drift_pcm: 1_000,
        };
        let raft = RaftTiming {
            heartbeat: Millis(raft_heartbeat),
            election_min: Millis(min),
            election_max: Millis(max),
        };
        (terms, raft)
    }
}

/// The settings of a State before its bootstrap. They are hashed, so they stay as in the first release.
impl Default for ClusterSettings {
    fn default() -> Self {
        Self::with_timings(TimingProfile::Default.logged_timings())
    }
}

impl ClusterSettings {
    pub fn from_profile(profile: TimingProfile) -> Self {
        Self::with_timings(profile.timings())
    }

    fn with_timings((terms, raft): (LeaseTerms, RaftTiming)) -> Self {
        Self {
            terms,
            raft,
            autonomous_shutdown: true,
            fencing_auto: true,
            fencing_delay: Millis(0),
            max_grace: Millis(120_000),
            default_priority: Priority::Normal,
            kv_quota_bytes: 256 * 1024 * 1024,
            kv_max_value_bytes: 1024 * 1024,
        }
    }

    /// The shortest lease that outlasts the death of the leader's host: the last renewal may be one heartbeat old, the
    /// voters support the dead leader for one election timeout, and the election may take two rounds.
    pub fn lease_for_leader_change(&self) -> Millis {
        self.terms.heartbeat + Millis(self.raft.election_max.0 * 3)
    }

    /// Rejects timings that violate the inequalities that leases depend on. The error names the violated one.
    pub fn validate(&self) -> Result<(), SettingsError> {
        let LeaseTerms { heartbeat, lease, kill_margin, clock_drift_pcm, .. } = self.terms;
        let RaftTiming { heartbeat: raft, election_min, election_max } = self.raft;
        let reject = |text: String| Err(SettingsError::Inequality(text));
        if heartbeat.0 == 0 || raft.0 == 0 {
            return reject("heartbeat.interval and raft.heartbeat must be above 0".to_owned());
        }
        if lease.0 < heartbeat.0 * 3 {
            return reject(format!(
                "heartbeat.timeout {lease} is under three times heartbeat.interval {heartbeat}: one lost \
                 heartbeat would cost the lease; use {} or more",
                Millis(heartbeat.0 * 3)
            ));
        }
        if election_min.0 < raft.0 * 2 {
            return reject(format!(
                "raft election timeout {election_min} is under twice the raft heartbeat {raft}: one late \
                 heartbeat would start an election"
            ));
        }
        if election_max <= election_min {
            return reject(format!(
                "raft election timeout must span a range, but its longest {election_max} is not above its \
                 shortest {election_min}"
            ));
        }
        if lease.0 < election_max.0 * 2 {
            return reject(format!(
                "heartbeat.timeout {lease} is under twice the longest election timeout {election_max}: every \
                 election would cost all leases"
            ));
        }
        if kill_margin.0 < 50 {
            return reject(format!("kill margin {kill_margin} is under 50ms: no host kills that reliably"));
        }
        if clock_drift_pcm > 10_000 {
            return reject("clock_drift above 10 % would stretch every wait beyond use".to_owned());
        }
        Ok(())
    }
}
