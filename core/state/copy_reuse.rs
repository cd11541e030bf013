//! Says what a node already has of the data that are copied to it: a standby copy that a move can take, or an old folder
//! that a new copy builds on.

use quorate_model::data::{DataReport, DataSource};
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::room::DiskAmount;
use quorate_model::standby::StandbyRecord;
use quorate_model::survey::FolderSurvey;
use quorate_model::units::Millis;

use crate::{PASS_RUNNING, PASS_STOPPED, State};

impl State {
    /// True if a move to this node updates its standby copy, provided that it has one. A snapshot has other files than
    /// the state folder, so all of that folder would have to be read while the instance is stopped.
    pub fn moves_into_standby_copy(&self, slot: &SlotId, node: &NodeId) -> bool {
        self.standby_nodes(slot).contains(node)
            && self.standby_policy(slot).is_some_and(|policy| policy.snapshot.is_none())
            && self.data_home(slot).is_some_and(|home| home.is_marked)
            && self.find_copy_doubt(slot, node).is_none()
    }

    /// True if the node's copy has every write of its generation, so that a move may start the instance on it.
    pub fn is_final_copy(&self, slot: &SlotId, node: &NodeId, record: &StandbyRecord) -> bool {
        record.loss == Some(Millis(0))
            && record.epoch == self.cluster.epoch
            && self.find_copy_doubt(slot, node).is_none()
    }

    /// True if this pass of a move may begin by staging an old folder, which must never pass for the result.
    pub fn may_stage_old_folder(&self, slot: &SlotId, node: &NodeId, pass: u32) -> bool {
        // Without a recorded generation, any staged folder counts as the newest data.
        self.data_home(slot).is_some_and(|home| home.is_marked)
            && match pass {
                PASS_RUNNING => true,
                // A standby may have completed this pass in its copy before a restart, and the grant may be on its way.
                PASS_STOPPED => !self.standby_nodes(slot).contains(node),
                // If the copy back fails, the old folder is all that the instance can return to.
                _ => false,
            }
    }

    pub fn has_displaced_data(&self, slot: &SlotId) -> bool {
        self.data.get(slot).is_some_and(|data| !data.displaced.is_empty())
    }

    /// True if a standby copy may share files with protected data. Release 0.12 would write through the hard links.
    pub fn may_lend_files(&self, slot: &SlotId) -> bool {
        self.level >= FeatureLevel::V0_13 && self.has_displaced_data(slot)
    }

    /// True if the pending start may take shared files away from another folder, when the disk cannot hold them twice.
    /// Only a failover may do that to displaced data.
    pub fn may_take_shared_files(&self, slot: &SlotId) -> bool {
        let Some(data) = self.data.get(slot) else { return true };
        let Some(pending) = &data.pending else { return false };
        if pending.chosen_by.is_none() && !matches!(pending.source, DataSource::Copied { .. }) {
            return true;
        }
        // A return to the displaced data costs only the standby copy, whose original has to be within reach.
        let is_return = data.displaced.iter().any(|left| {
            left.home.node == pending.node
                && pending.source == DataSource::Generation(left.home.marked_generation())
        });
        let has_original = !self.copy_count(slot).is_reverted
            && data.home.as_ref().is_some_and(|home| {
                self.nodes.get(&home.node).is_some_and(|record| !record.is_lost() && record.disk == home.disk)
            });
        data.displaced.is_empty() || (is_return && has_original)
    }

    /// How much of a new copy of this folder the node can share with the data that a failover has left on it. Other old
    /// folders may be erased, so the node reports them as room.
    pub fn estimate_shared(
        &self,
        survey: &FolderSurvey,
        node: &NodeId,
        report: Option<&DataReport>,
    ) -> DiskAmount {
        let Some((data, report)) =
            self.data.get(&survey.slot).zip(report).filter(|_| self.may_lend_files(&survey.slot))
        else {
            return DiskAmount::default();
        };
        let kept = report.folders_of(&survey.slot).iter().filter(|folder| {
            let mut homes = data.displaced.iter().map(|displaced| &displaced.home);
            homes.any(|home| home.node == *node && folder.mark.holds(home.marked_generation()))
        });
        let newest = kept.max_by_key(|folder| folder.mark.generation);
        survey.size.scale_down_to(newest.and_then(|folder| folder.bytes).unwrap_or_default())
    }
}
