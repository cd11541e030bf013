//! Records when and why a node could not see the cluster, and which services should have been running then.

use quorate_model::ids::{BootId, NodeId, ServiceName};
use quorate_model::units::{Millis, WallMs};
use serde::{Deserialize, Serialize};

use crate::model::cluster::{ClusterView, ServiceView};
use crate::trouble::spans::TimeSpan;

const MAX_TIMES: usize = 200;
const MAX_NAMES: usize = 10_000;
/// A shorter time without a quorum is an election.
pub(super) const SHORTEST_QUORUM_LOSS: Millis = Millis(7_000);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum BlindCause {
    NoQuorum,
    /// This lasts until the node has a lease again, because a new boot starts nothing without one.
    HostOff,
    /// Only the node's process had ended, so its instances may have kept running.
    NodeStopped,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BlindTime {
    pub cause: BlindCause,
    pub span: TimeSpan,
    pub is_open: bool,
    /// With `NodeStopped` only this node's own services.
    pub services: Vec<ServiceName>,
    /// How many nodes a quorum could have done without.
    pub spare_nodes: usize,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BlindRecord {
    pub times: Vec<BlindTime>,
    boot: Option<BootId>,
    /// The services that should run, each with whether it has an instance on this node.
    expected: Vec<(ServiceName, bool)>,
    spare_nodes: usize,
}

impl BlindRecord {
    /// Notes what a complete view expects to run. Returns true if that has changed.
    pub fn expect_services(&mut self, view: &ClusterView, services: &[&ServiceView]) -> bool {
        // An agent keeps no record, so nobody could tell that its instances kept running.
        let is_agent = |name: &NodeId| view.nodes.get(name).is_some_and(|node| node.agent);
        let known = services.iter().filter(|service| !service.nodes.iter().any(is_agent));
        let expected =
            Vec::from_iter(known.take(MAX_NAMES).map(|it| (it.name.clone(), it.nodes.contains(&view.me))));
        let spare_nodes = view.standing.voters.saturating_sub(view.standing.voters_needed) as usize;
        let has_changed = expected != self.expected || spare_nodes != self.spare_nodes;
        self.expected = expected;
        self.spare_nodes = spare_nodes;
        has_changed
    }

    /// Notes the start of a new process. Returns false if no earlier one is known.
    pub fn resume(&mut self, boot: &BootId, last_alive: WallMs) -> bool {
        let Some(earlier) = self.boot.replace(boot.clone()) else { return false };
        let is_still_off =
            self.times.last().is_some_and(|last| last.is_open && last.cause == BlindCause::HostOff);
        if !is_still_off {
            self.advance(last_alive, false);
            self.begin(
                if earlier == *boot { BlindCause::NodeStopped } else { BlindCause::HostOff },
                last_alive,
            );
        }
        true
    }

    pub fn begin(&mut self, cause: BlindCause, from: WallMs) {
        let services =
            self.expected.iter().filter(|(_, is_here)| *is_here || cause != BlindCause::NodeStopped);
        self.times.push(BlindTime {
            cause,
            span: TimeSpan { from, until: from },
            is_open: true,
            services: services.map(|(name, _)| name.clone()).collect(),
            spare_nodes: self.spare_nodes,
        });
        while self.times.len() > MAX_TIMES
            || self.times.iter().map(|time| time.services.len()).sum::<usize>() > MAX_NAMES
        {
            self.times.remove(0);
        }
    }

    pub fn advance(&mut self, now: WallMs, is_still_blind: bool) {
        let Some(last) = self.times.last_mut().filter(|last| last.is_open) else { return };
        last.span.until = now.max(last.span.from);
        last.is_open = is_still_blind;
        if !is_still_blind && last.cause != BlindCause::HostOff && last.span.length() < SHORTEST_QUORUM_LOSS {
            self.times.pop();
        }
    }
}
