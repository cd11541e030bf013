//! How a node's report is sent: with the fields of release 0.1. The host's networks travel among the capabilities of the
//! first executor, and whatever is added from now on in [`extras`].

mod capabilities;
mod data;
mod extras;
mod instance;
mod tagged;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

pub use capabilities::{StoredExecutor, list_capabilities};
pub use data::{DataByNodeForm, DataForm};
pub use instance::{describe_hook, read_note, write_detail, write_note};
use quorate_model::ids::{BootId, LeaseEpoch, NodeId, Revision};
use quorate_model::observation::{
    ExecutorFact, FencingReport, GuardReport, NodeReport, NodeUsage, SlotReports, TransferReport,
};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
pub use tagged::{TaggedReportForm, TaggedReportsForm, TaggedSlotsForm};

use crate::stored::HasStoredForm;

#[derive(Serialize, Deserialize)]
struct StoredReport<'a> {
    node: NodeId,
    boot: Cow<'a, BootId>,
    lease_epoch: LeaseEpoch,
    wants_rejoin: bool,
    heartbeat: u64,
    last_answered: u64,
    revision: Revision,
    pid: u32,
    guard: Cow<'a, GuardReport>,
    usage: NodeUsage,
    #[serde(with = "crate::stored")]
    executors: Vec<ExecutorFact>,
    /// A clone shares the map.
    #[serde(with = "crate::stored")]
    slots: SlotReports,
    transfers: Cow<'a, [TransferReport]>,
    fencing: Cow<'a, FencingReport>,
}

impl HasStoredForm for NodeReport {
    fn write_form<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let stored = StoredReport {
            node: self.node.clone(),
            boot: Cow::Borrowed(&self.boot),
            lease_epoch: self.lease_epoch,
            wants_rejoin: self.wants_rejoin,
            heartbeat: self.heartbeat,
            last_answered: self.last_answered,
            revision: self.revision,
            pid: self.pid,
            guard: Cow::Borrowed(&self.guard),
            usage: self.usage,
            executors: capabilities::pack_networks(self),
            slots: self.slots.clone(),
            transfers: Cow::Borrowed(&self.transfers[..]),
            fencing: extras::pack_extras(self).map_err(S::Error::custom)?,
        };
        stored.serialize(serializer)
    }

    fn read_form<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let stored = StoredReport::deserialize(deserializer)?;
        let mut report = Self {
            lease_epoch: stored.lease_epoch,
            wants_rejoin: stored.wants_rejoin,
            heartbeat: stored.heartbeat,
            last_answered: stored.last_answered,
            revision: stored.revision,
            pid: stored.pid,
            guard: stored.guard.into_owned(),
            usage: stored.usage,
            executors: stored.executors,
            slots: stored.slots,
            transfers: stored.transfers.into_owned(),
            fencing: stored.fencing.into_owned(),
            ..Self::new(stored.node, stored.boot.into_owned())
        };
        capabilities::unpack_networks(&mut report);
        extras::unpack_extras(&mut report);
        Ok(report)
    }
}
