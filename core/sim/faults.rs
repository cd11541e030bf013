//! The simulator's faults, and how they are drawn from a seed.
//!
//! Covers every fault that the safety model names. This module only describes faults; `inject_fault` applies them.

use quorate_model::spec::ServiceSpec;
use serde::{Deserialize, Serialize};

use crate::network::SEGMENT_COUNT;
use crate::random::SimRandom;
use crate::script::{ScriptStep, StepAction};

/// One fault. Hosts are numbered from 0, and durations are in milliseconds of true time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SimFault {
    /// The node process is killed; another starts later.
    Crash {
        host: usize,
        ms: u64,
    },
    /// The node process is killed and started at once.
    Restart {
        host: usize,
    },
    /// The node process is killed and restarts at once from an older snapshot of State.
    RestartOld {
        host: usize,
    },
    /// The guard is killed; another adopts what runs.
    KillGuard {
        host: usize,
        ms: u64,
    },
    /// The twin is killed; another takes over.
    KillTwin {
        host: usize,
        ms: u64,
    },
    /// The host loses power and boots again.
    Reboot {
        host: usize,
        ms: u64,
    },
    /// The host shuts down in order, and boots again after it has been off for `ms`.
    ShutDown {
        host: usize,
        ms: u64,
    },
    /// Every process of the host gets SIGTERM. Another node process starts later.
    SignalAll {
        host: usize,
        ms: u64,
    },
    /// All hosts lose power at once.
    PowerLoss {
        ms: u64,
    },
    /// The node process is frozen and resumes later.
    FreezeNode {
        host: usize,
        ms: u64,
    },
    /// The guard is frozen and resumes later.
    FreezeGuard {
        host: usize,
        ms: u64,
    },
    /// The twin is frozen and resumes later.
    FreezeTwin {
        host: usize,
        ms: u64,
    },
    /// Node and guard are frozen; the twin, if there is one, keeps running.
    FreezeBoth {
        host: usize,
        ms: u64,
    },
    /// Node, guard and twin are frozen: nobody enforces the deadlines.
    FreezeAll {
        host: usize,
        ms: u64,
    },
    /// The whole host is paused, including its clock, like a paused virtual machine.
    Pause {
        host: usize,
        ms: u64,
    },
    /// The whole host is suspended, but its clock keeps counting.
    Suspend {
        host: usize,
        ms: u64,
    },
    /// The host's wall clock jumps by this much.
    WallJump {
        host: usize,
        by_ms: i64,
    },
    /// Nothing reaches the host or comes from it.
    Isolate {
        host: usize,
        ms: u64,
    },
    /// One direction between two hosts is cut.
    OneWay {
        from: usize,
        to: usize,
        ms: u64,
    },
    /// Both directions between two hosts are cut.
    Pair {
        from: usize,
        to: usize,
        ms: u64,
    },
    /// The network is partitioned between the hosts below `first` and the rest.
    Split {
        first: usize,
        ms: u64,
    },
    /// All messages from this host are dropped; it still receives messages.
    Mute {
        host: usize,
        ms: u64,
    },
    /// All messages to this host are dropped; it can still send messages.
    Deaf {
        host: usize,
        ms: u64,
    },
    /// One segment of the network carries nothing.
    LoseSegment {
        segment: usize,
        ms: u64,
    },
    /// Messages in one direction are delayed by up to `most_ms`.
    Slow {
        from: usize,
        to: usize,
        most_ms: u64,
        ms: u64,
    },
    /// Many messages are lost.
    Lossy {
        percent: u64,
        ms: u64,
    },
    Transfer {
        to: usize,
    },
    CrashLeader {
        ms: u64,
    },
    FreezeLeader {
        ms: u64,
    },
    IsolateLeader {
        ms: u64,
    },
    /// A node process crashes while it is cut off: two faults that matter together.
    IsolateAndCrash {
        host: usize,
        ms: u64,
    },
    /// A host is cut off while its node and guard are frozen, so only the twin can stop its instances.
    IsolateAndFreeze {
        host: usize,
        ms: u64,
    },
    /// The host is switched off and comes back with an empty disk.
    Wipe {
        host: usize,
        ms: u64,
    },
    /// The host's data directory is wiped while its instances keep running.
    WipeRunning {
        host: usize,
    },
    /// A host comes back with a copy of another's disk.
    CopyDisk {
        from: usize,
        to: usize,
        ms: u64,
    },
    /// A clone of the host runs beside it, with a boot and an address of its own.
    CloneHost {
        host: usize,
        ms: u64,
        other_hardware: bool,
    },
    /// The host is off for a while, and returns with state folders from before their standby copies.
    RevertData {
        host: usize,
        ms: u64,
    },
    /// The host finds that the standby copies of its data lack a write.
    MissWrite {
        host: usize,
    },
    /// The node process is killed, and another starts later with a shorter log than it had acknowledged.
    RevertLog {
        host: usize,
        ms: u64,
    },
    /// The host reboots, and its member of a database has lost the second half of its log without knowing it.
    LoseTail {
        host: usize,
        ms: u64,
    },
    /// Writes to the host's disk fail.
    DiskFull {
        host: usize,
        ms: u64,
    },
    /// The host's engine fails every start.
    EngineFails {
        host: usize,
        ms: u64,
    },
    /// The host's engine hangs in every call: starts are late, stop signals are lost, and instance status is unknown.
    EngineHangs {
        host: usize,
        ms: u64,
    },
    /// One thing on the host breaks, while its node keeps its lease.
    Sicken {
        host: usize,
        sickness: Sickness,
        ms: u64,
    },
    /// A minority from `first` on is cut off for a while. Then all other hosts lose power or, with `crash`, only their
    /// node processes, and an operator forces a quorum of the minority. The others come back after `ms`, some of them
    /// with their old data.
    ForcedQuorum {
        first: usize,
        ms: u64,
        crash: bool,
    },
    /// All nodes are lost as in `ForcedQuorum`, and a saved State is restored on this host. The other hosts return
    /// after `ms`, some of them with their old data.
    Restore {
        host: usize,
        ms: u64,
        crash: bool,
    },
    /// An operator installs the newest release on a host. Its node process is down for `ms`.
    Upgrade {
        host: usize,
        ms: u64,
    },
    /// An operator installs the world's older release on a host. Its node process is down for `ms`.
    Downgrade {
        host: usize,
        ms: u64,
    },
}

/// What is wrong with a host that is alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sickness {
    /// Every health check fails. A process that has failed its check does not recover.
    Check,
    /// The engine stops, and its instances with it.
    Engine,
    /// The network of the floating addresses loses its link. The nodes talk over another.
    Link,
}

impl Sickness {
    pub(super) const ALL: [Self; 3] = [Self::Check, Self::Engine, Self::Link];

    /// True if an instance of this spec is of no use on a host with this sickness.
    pub(super) fn breaks(self, spec: &ServiceSpec) -> bool {
        match self {
            // A member's health is its role, which `host::members` simulates.
            Self::Check => spec.health.check.is_some() && !spec.has_primary(),
            Self::Engine => true,
            Self::Link => spec.holds_addresses(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FenceDeviceFault {
    #[default]
    None,
    Fails,
    /// The device reports success without acting.
    Lies,
    /// The device times out, and may still cut the power later.
    TimesOut,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SimFenceDevice {
    /// What is wrong with it until the heal.
    pub(super) fault: FenceDeviceFault,
    /// The longest time it takes before it switches the power.
    pub(super) slow_ms: u64,
}

/// Draws `count` faults and their times.
pub(super) fn draw_faults(
    random: &mut SimRandom,
    hosts: usize,
    until_us: u64,
    count: u32,
) -> Vec<ScriptStep> {
    let mut at = 0;
    let one = |_| {
        // Many bugs need a combination of faults, so about one fault in three closely follows the previous one.
        at = if at > 0 && random.has_chance(33) {
            at + random.draw_below(1_500_000)
        } else {
            random.draw_between(1_500_000.min(until_us), until_us)
        };
        ScriptStep { at_us: at, deed: StepAction::Fault(draw_fault(random, hosts)) }
    };
    (0..count).map(one).collect()
}

/// Draws forced quorums and restores, which lose part of the log. Most worlds have none. Uses a separate random stream,
/// so that the other worlds stay the same.
pub(super) fn draw_recoveries(seed: u64, hosts: usize, until_us: u64) -> Vec<ScriptStep> {
    let mut random = SimRandom::new(!seed);
    let count = random.draw_below(6).saturating_sub(3);
    let one = |_| {
        let at_us = random.draw_between(3_000_000.min(until_us), until_us);
        let host = random.draw_index(hosts);
        let ms = random.draw_between(300, 5_000);
        let crash = random.has_chance(50);
        let fault = if random.has_chance(60) {
            SimFault::ForcedQuorum { first: host, ms, crash }
        } else {
            SimFault::Restore { host, ms, crash }
        };
        ScriptStep { at_us, deed: StepAction::Fault(fault) }
    };
    (0..count).map(one).collect()
}

fn draw_fault(random: &mut SimRandom, hosts: usize) -> SimFault {
    let host = random.draw_index(hosts);
    let other = (host + 1 + random.draw_index(hosts.saturating_sub(1).max(1))) % hosts;
    let from = host;
    let to = other;
    let ms = match random.draw_below(3) {
        0 => random.draw_between(30, 600),
        1 => random.draw_between(600, 2_500),
        _ => random.draw_between(2_500, 9_000),
    };
    let short = ms.min(2_500);
    match random.draw_below(46) {
        0 => SimFault::Crash { host, ms },
        1 => SimFault::KillGuard { host, ms: short },
        2 | 3 => SimFault::Reboot { host, ms: ms.max(300) },
        4 | 5 => SimFault::FreezeNode { host, ms },
        6 => SimFault::FreezeGuard { host, ms },
        7 => SimFault::FreezeBoth { host, ms },
        8 | 9 => SimFault::Isolate { host, ms },
        10 => SimFault::OneWay { from, to, ms },
        11 => SimFault::Pair { from, to, ms },
        12 => SimFault::Split { first: 1 + random.draw_index(hosts.saturating_sub(1).max(1)), ms },
        13 => SimFault::Mute { host, ms },
        14 => SimFault::Deaf { host, ms },
        15 => SimFault::Slow { from, to, most_ms: 600, ms },
        16 => SimFault::Lossy { percent: random.draw_between(5, 40), ms },
        17 => SimFault::Transfer { to: host },
        18 => SimFault::CrashLeader { ms },
        19 => SimFault::FreezeLeader { ms },
        20 => SimFault::IsolateLeader { ms },
        21 => SimFault::IsolateAndCrash { host, ms },
        22 => SimFault::Restart { host },
        23 => SimFault::RestartOld { host },
        24 => SimFault::KillTwin { host, ms: short },
        25 => SimFault::FreezeTwin { host, ms },
        26 => SimFault::FreezeAll { host, ms },
        27 | 28 => SimFault::Pause { host, ms },
        29 | 30 => SimFault::Suspend { host, ms },
        31 => SimFault::WallJump {
            host,
            by_ms: i64::try_from(random.draw_below(7_200_000)).unwrap_or(0) - 3_600_000,
        },
        32 | 33 => SimFault::LoseSegment { segment: random.draw_index(SEGMENT_COUNT), ms },
        34 | 35 => SimFault::IsolateAndFreeze { host, ms },
        36 | 37 => SimFault::Wipe { host, ms: short },
        38 => SimFault::WipeRunning { host },
        39 => SimFault::CopyDisk { from, to, ms: short },
        40 | 41 => SimFault::DiskFull { host, ms },
        42 => SimFault::EngineFails { host, ms },
        43 | 44 => SimFault::EngineHangs { host, ms },
        _ => SimFault::PowerLoss { ms: ms.max(300) },
    }
}
