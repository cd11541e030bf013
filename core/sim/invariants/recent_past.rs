//! Remembers what truly happened in the last seconds, and says how far back a view may reach.
//!
//! No node sees the present. A report travels to the leader and on to the viewer, and counts as current for one lease
//! after it arrived. So a statement of a view is true if it was true at some time since its **horizon**: one lease and
//! two network transits ago. A process that stood still reads old messages as new when it continues, and cannot know
//! that, so the horizon moves back past any such stall that ended recently.

use std::collections::BTreeMap;

use quorate_model::ids::{SlotId, Token};
use quorate_model::units::Millis;

use crate::ground_truth::TrueEvent;
use crate::host::SimHost;
use crate::host::messages::SimMessage;
use crate::host::node_view::can_answer;
use crate::host::process::find_parent_claim;
use crate::network::SimNetwork;
use crate::raft_log::SimRaftMessage;

/// Covers the time between two ticks of a host, the time that a kill takes, and the drift of clocks.
pub(super) const SLACK_US: u64 = 150_000;

/// A process that runs or ran.
#[derive(Clone)]
pub(super) struct PastProcess {
    pub(super) host: usize,
    pub(super) serial: u64,
    pub(super) slot: SlotId,
    pub(super) token: Token,
    /// In a cell, the parent's claim that it runs.
    pub(super) parent_claim: Option<(SlotId, Token)>,
    pub(super) has_data: bool,
    pub(super) started_us: u64,
    pub(super) ready_us: u64,
    /// When it began to fail its health check, or `u64::MAX`.
    pub(super) sickened_us: u64,
    /// `u64::MAX` while it runs.
    pub(super) ended_us: u64,
}

impl PastProcess {
    /// True if the process was healthy at some time from `from_us` to `now_us`.
    pub(super) fn was_healthy_between(&self, from_us: u64, now_us: u64) -> bool {
        let until_us = self.ended_us.min(self.sickened_us);
        until_us >= from_us && self.ready_us <= until_us.min(now_us)
    }

    /// True if the process has run without interruption since `from_us`.
    pub(super) fn has_run_since(&self, from_us: u64) -> bool {
        self.started_us < from_us && self.ended_us == u64::MAX
    }
}

/// What is remembered of one host. All times are true microseconds.
#[derive(Clone, Default)]
pub(super) struct PastHost {
    /// When each host's last answer to an append request reached this one.
    acknowledged_us: Vec<u64>,
    /// When the last lease answer reached this host.
    answered_us: u64,
    /// When the last lease answer of each host reached this one.
    answered_by_us: Vec<u64>,
    /// When an answer last came after one or more heartbeats had gone unanswered.
    pub(super) gap_ended_us: u64,
    /// When its node process last ran.
    ran_us: u64,
    stalled_since_us: Option<u64>,
}

#[derive(Clone, Default)]
pub(super) struct RecentPast {
    pub(super) processes: Vec<PastProcess>,
    pub(super) hosts: Vec<PastHost>,
    /// When the leader of a cell could last believe that each slot is healthy there.
    pub(super) healthy_in_cell_us: BTreeMap<SlotId, u64>,
    /// The start and end of each stall of a node process.
    stalls: Vec<(u64, u64)>,
}

impl RecentPast {
    pub(super) fn new(hosts: usize) -> Self {
        let host = PastHost {
            acknowledged_us: vec![0; hosts],
            answered_by_us: vec![0; hosts],
            ..PastHost::default()
        };
        Self { hosts: vec![host; hosts], ..Self::default() }
    }

    pub(super) fn observe_event(&mut self, event: &TrueEvent, now_us: u64) {
        match event {
            TrueEvent::Spawned { host, process } => self.processes.push(PastProcess {
                host: *host,
                serial: process.serial,
                slot: process.slot.clone(),
                token: process.token,
                parent_claim: find_parent_claim(process),
                has_data: process.spec.state.dir.is_some(),
                started_us: process.started_us,
                ready_us: process.ready_us,
                sickened_us: u64::MAX,
                ended_us: u64::MAX,
            }),
            TrueEvent::Sickened { process } => {
                if let Some(past) = self.processes.iter_mut().rfind(|past| past.serial == process.serial) {
                    past.sickened_us = past.sickened_us.min(now_us);
                }
            }
            TrueEvent::Ended { process, .. } => {
                if let Some(past) = self.processes.iter_mut().rfind(|past| past.serial == process.serial) {
                    past.ended_us = now_us;
                }
            }
            _ => {}
        }
    }

    pub(super) fn observe_message(&mut self, from: usize, to: &SimHost, message: &SimMessage, now_us: u64) {
        let Some(node) = to.node.as_ref().filter(|_| can_answer(to)) else { return };
        let past = &mut self.hosts[to.index];
        match message {
            SimMessage::Log { message: SimRaftMessage::AppendReply { .. }, .. } => {
                if let Some(acknowledged_us) = past.acknowledged_us.get_mut(from) {
                    *acknowledged_us = now_us;
                }
            }
            SimMessage::LeaseAnswer { .. } => {
                if now_us - past.answered_us > node.state.cluster.settings.terms.heartbeat.0 * 1_500 {
                    past.gap_ended_us = now_us;
                }
                past.answered_us = now_us;
                if let Some(answered_us) = past.answered_by_us.get_mut(from) {
                    *answered_us = now_us;
                }
            }
            _ => {}
        }
    }

    pub(super) fn observe_host(&mut self, host: &SimHost, now_us: u64) {
        if can_answer(host) {
            self.hosts[host.index].ran_us = now_us;
        }
        let since = &mut self.hosts[host.index].stalled_since_us;
        if host.node_frozen || host.paused.is_some() {
            since.get_or_insert(now_us);
        } else {
            self.stalls.extend(since.take().map(|since_us| (since_us, now_us)));
        }
    }

    /// The earliest true time that a statement can describe, if the viewer believes its news for `believed_for`.
    pub(super) fn find_horizon(&self, believed_for: Millis, network: &SimNetwork, now_us: u64) -> u64 {
        let reach_back = |from_us: u64| {
            let quick = from_us.saturating_sub(believed_for.0 * 1_000 + SLACK_US);
            quick.saturating_sub(2 * network.longest_delay_since(quick))
        };
        // The stalls are in the order of their ends, so one pass finds a chain of them.
        self.stalls.iter().rev().fold(reach_back(now_us), |horizon, (since_us, until_us)| {
            if *until_us >= horizon { horizon.min(reach_back(*since_us)) } else { horizon }
        })
    }

    /// When a host was last in touch with the viewer's leader. A leader that is cut off may still answer itself, so for
    /// a leader this is when its last answer reached the viewer.
    pub(super) fn find_last_contact(&self, host: usize, viewer: usize) -> u64 {
        let past = &self.hosts[host];
        let was_leader = past.answered_by_us[host] == past.answered_us;
        if was_leader {
            self.hosts[viewer].answered_by_us[host].min(past.answered_us)
        } else {
            past.answered_us
        }
    }

    /// When a majority of these voters had last answered one and the same host, counting that host if it is a voter.
    pub(super) fn find_last_majority(&self, voters: &[Option<usize>]) -> u64 {
        let of_leader = |(leader, past): (usize, &PastHost)| {
            let answered_at = |voter: &Option<usize>| match *voter {
                Some(voter) if voter != leader => past.acknowledged_us[voter],
                Some(_) => past.ran_us,
                None => 0,
            };
            let mut times: Vec<u64> = voters.iter().map(answered_at).collect();
            times.sort_unstable();
            times.get(voters.len().saturating_sub(1) / 2).copied().unwrap_or(0)
        };
        self.hosts.iter().enumerate().map(of_leader).max().unwrap_or(0)
    }
}
