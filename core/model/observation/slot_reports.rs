//! A node's report of its slots, and the definition of a change in a report. Counters, ages and resource usage differ
//! in every heartbeat, so they do not count as changes.

use std::collections::{BTreeMap, btree_map};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{InstanceReport, NodeReport};
use crate::ids::{SlotId, Token};

/// One slot as the guard of a node knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotReport {
    /// The highest token ever accepted for the slot. The guard writes it to disk before acknowledging it.
    pub highest_token: Token,
    /// Its instance, unless it was seen to be gone with its cgroup or process group empty.
    pub instance: Option<InstanceReport>,
}

/// The slots of one report, in a copy-on-write map.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SlotReports(Arc<BTreeMap<SlotId, SlotReport>>);

impl SlotReports {
    /// True if both share the same map, so that one is an unchanged copy of the other. Compares no slots.
    pub fn is_shared_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Deref for SlotReports {
    type Target = BTreeMap<SlotId, SlotReport>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for SlotReports {
    fn deref_mut(&mut self) -> &mut Self::Target {
        Arc::make_mut(&mut self.0)
    }
}

impl From<BTreeMap<SlotId, SlotReport>> for SlotReports {
    fn from(slots: BTreeMap<SlotId, SlotReport>) -> Self {
        Self(Arc::new(slots))
    }
}

impl FromIterator<(SlotId, SlotReport)> for SlotReports {
    fn from_iter<I: IntoIterator<Item = (SlotId, SlotReport)>>(slots: I) -> Self {
        Self(Arc::new(slots.into_iter().collect()))
    }
}

impl<'a> IntoIterator for &'a SlotReports {
    type Item = (&'a SlotId, &'a SlotReport);
    type IntoIter = btree_map::Iter<'a, SlotId, SlotReport>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

impl SlotReport {
    /// True if the reports are equal apart from ages, resource usage and the message of a passing health check.
    pub fn is_same_status(&self, other: &Self) -> bool {
        self.highest_token == other.highest_token
            && match (&self.instance, &other.instance) {
                (Some(one), Some(other)) => status_of(one) == status_of(other),
                (one, other) => one.is_none() && other.is_none(),
            }
    }
}

fn status_of(instance: &InstanceReport) -> impl PartialEq + '_ {
    // Every field is listed, so that a new field must be explicitly compared or ignored.
    let InstanceReport {
        id,
        spec,
        phase,
        pid,
        started_at,
        last_run_length,
        restarts,
        health,
        health_detail,
        last_exit,
        unenforced,
        armed,
        phase_age: _,
        usage: _,
    } = instance;
    let detail = (!instance.is_healthy()).then_some(health_detail);
    (
        id,
        spec,
        phase,
        pid,
        started_at,
        last_run_length,
        restarts,
        health,
        detail,
        last_exit,
        unenforced,
        armed,
    )
}

impl NodeReport {
    /// True if the reports are equal apart from counters, ages and resource usage.
    pub fn is_same_status(&self, other: &Self) -> bool {
        let NodeReport {
            node,
            boot,
            lease_epoch,
            wants_rejoin,
            revision,
            pid,
            guard,
            executors,
            slots,
            transfers,
            fencing,
            heartbeat: _,
            last_answered: _,
            usage: _,
        } = self;
        (node, boot, lease_epoch, wants_rejoin) == (&other.node, &other.boot, &other.lease_epoch, &other.wants_rejoin)
            && (pid, guard, executors) == (&other.pid, &other.guard, &other.executors)
            && (transfers, fencing) == (&other.transfers, &other.fencing)
            // A rejoin waits until the node reports a certain revision, so the revision matters then.
            && (!wants_rejoin || *revision == other.revision)
            && slots.len() == other.slots.len()
            && slots.iter().zip(&other.slots).all(|(one, other)| one.0 == other.0 && one.1.is_same_status(other.1))
    }
}
