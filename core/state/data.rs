//! Where the data of each slot are, and the rules that follow from that: which data a grant begins with, when an
//! instance may start, and which folders must not be erased. [`quorate_model::data`] explains generations. `apply`
//! refuses a grant that would lose data (see `State::choose_data_source`), so no path through the planner can bypass
//! that rule.

use quorate_model::data::{DataMark, DataSource, MaxLoss, UNMARKED};
use quorate_model::emptied::is_emptied_copy;
use quorate_model::ids::{NodeId, OperationId, ServiceName, SlotId, Token, Version};
use quorate_model::level::FeatureLevel;

use super::{
    Claim, DataHome, DisplacedData, MigrationPhase, MigrationRecord, NodeStanding, OperationKind, PASS_BACK,
    PASS_STOPPED, SlotData, State,
};

/// What its data mean for the start of a claim's instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataReadiness {
    /// Nothing is recorded that could be checked.
    Unchecked,
    /// The folder must carry the claim's token as its generation.
    Confirmed,
    /// The node prepares the folder first.
    Pending,
    /// The slot has continued on other data, or its data went back. The claim starts nothing, and is told to stop.
    Superseded,
}

impl MigrationRecord {
    /// Does it move the data of a slot that has no instance?
    pub fn moves_only_data(&self) -> bool {
        self.source_token == Token::default()
    }
}

impl State {
    /// Does the cluster record where data are? An upgraded one begins to when the upgrade is finished.
    pub fn records_data(&self) -> bool {
        self.level >= FeatureLevel::V0_6
    }

    /// What an instance of this service may lose unless it has a recent standby copy: by its own file, or else by the
    /// cluster's setting. A stack that has only a database has nothing to lose.
    pub fn max_loss_of(&self, service: &ServiceName) -> MaxLoss {
        if self.has_only_database(service) {
            return MaxLoss::All;
        }
        self.stated_max_loss_of(service)
    }

    /// The value of the file or the cluster, which is the one to show.
    pub fn stated_max_loss_of(&self, service: &ServiceName) -> MaxLoss {
        self.services.get(service).and_then(|record| record.spec.own_max_loss()).unwrap_or(self.max_loss)
    }

    /// True if the service's data are a front's certificates, and it may lose them. An operator then has nothing to decide
    /// about the folder that a failover has left behind. The key `front` needs the level of 0.13.
    pub(crate) fn orders_lost_certificates(&self, service: &ServiceName) -> bool {
        self.services.get(service).is_some_and(|record| record.spec.front.is_some())
            && self.max_loss_of(service) == MaxLoss::All
    }

    /// True if the slot was meant to continue without these data, so that nobody has to decide about them. They stay
    /// protected either way.
    pub fn is_loss_accepted(&self, slot: &SlotId, left: &DisplacedData) -> bool {
        if left.chosen_by.as_deref() == Some(DisplacedData::BY_RECOVERY) {
            return false;
        }
        let Some(service) = self.services.get(&slot.service) else { return true };
        // An upgraded cluster allows any loss without anybody having asked for that.
        let is_allowed = left.chosen_by.is_some() || service.spec.own_max_loss().is_some();
        // After an empty start, no backup is pruned until an operator decides. A member copies its primary instead.
        let holds_backups =
            left.started_empty && !self.may_prune_backups(slot) && self.backup_policy(slot).is_some();
        is_allowed && !holds_backups
    }

    /// The recorded place of the slot's newest data.
    pub fn data_home(&self, slot: &SlotId) -> Option<&DataHome> {
        self.data.get(slot)?.home.as_ref()
    }

    /// The node with the slot's newest data: as recorded or, before the cluster records data, as its claims tell.
    pub fn find_data_node(&self, slot: &SlotId) -> Option<&NodeId> {
        if self.records_data() {
            return self.data_home(slot).map(|home| &home.node);
        }
        self.find_last_writer(slot).map(|(node, _)| node)
    }

    /// The node and token of the instance that ran last, if the service has a state folder.
    pub(super) fn find_last_writer(&self, slot: &SlotId) -> Option<(&NodeId, Token)> {
        self.services.get(&slot.service)?.spec.state.dir.as_ref()?;
        let record = self.slots.get(slot)?;
        let claim = record.claims.iter().max_by_key(|claim| (claim.stop.is_none(), claim.token));
        let ended = record.last_ended.as_ref().map(|ended| (&ended.node, ended.token));
        let writer = claim.map(|claim| (&claim.node, claim.token)).or(ended);
        writer.filter(|(node, _)| !self.is_cell_node(node))
    }

    /// A cell keeps the record of its data itself.
    fn is_cell_node(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(|record| record.facts.is_cell())
    }

    /// The state folder of this version of the slot's service, if the cluster keeps track of it on that node.
    pub fn tracked_state_dir(&self, slot: &SlotId, version: Version, node: &NodeId) -> Option<&String> {
        let dir = self.services.get(&slot.service)?.spec_of(version).state.dir.as_ref();
        dir.filter(|_| self.records_data() && !self.is_cell_node(node))
    }

    /// The data that a grant to this node would begin with. If that would lose data that may not be lost, or go against
    /// an operator's choice, the error is the node that the slot has to start on.
    pub fn choose_data_source(
        &self,
        slot: &SlotId,
        node: &NodeId,
        operation: Option<OperationId>,
    ) -> Result<DataSource, &NodeId> {
        if let Some(only) =
            self.find_gathering_node(slot).or(self.find_restore_home(slot)).filter(|only| *only != node)
        {
            return Err(only);
        }
        match self.data.get(slot).and_then(|data| data.choice.as_ref()).map(|choice| &choice.copy) {
            Some(None) => {
                return Ok(self.find_chosen_backup(slot).map_or(DataSource::Empty, DataSource::Backup));
            }
            Some(Some((chosen, generation))) if chosen == node => {
                return Ok(DataSource::Generation(*generation));
            }
            Some(Some((chosen, _))) => return Err(chosen),
            None if self.find_conversion_node(slot).is_some() => return Ok(DataSource::Gathered),
            None => {}
        }
        let Some(home) = self.data_home(slot) else {
            // What another node has kept of a deleted service is older than the data that the service ended with.
            let is_outdated_here = self.find_former_home(slot).is_some_and(|former| former.node != *node);
            return Ok(if is_outdated_here { DataSource::Empty } else { DataSource::Local { newest: None } });
        };
        let newest = home.marked_generation();
        if let Some(operation) = operation.filter(|id| self.find_copy_origin(*id) == Some(&home.node)) {
            return Ok(DataSource::Copied { operation, generation: Some(newest) });
        }
        if let Some(takeover) = self.open_takeover(slot).filter(|takeover| takeover.node == *node) {
            return Ok(DataSource::Generation(takeover.copied));
        }
        match (self.max_loss_of(&slot.service), home.node == *node) {
            (MaxLoss::Nothing, true) => Ok(DataSource::Generation(newest)),
            (MaxLoss::Nothing, false) => Err(&home.node),
            // The node may have a folder that a restore has replaced, and that belongs to a replaced database.
            (MaxLoss::All, false) if self.has_only_database(&slot.service) => Ok(DataSource::Empty),
            (MaxLoss::All, is_home) => Ok(DataSource::Local { newest: is_home.then_some(newest) }),
        }
    }

    /// True if an operator chose other data for the slot because this node, which has the newest, is lost.
    pub fn is_choice_for_loss_of(&self, slot: &SlotId, node: &NodeId) -> bool {
        let Some(SlotData { home: Some(home), choice: Some(choice), .. }) = self.data.get(slot) else {
            return false;
        };
        let Some(NodeStanding::Lost { revision, .. }) = self.nodes.get(node).map(|record| &record.standing)
        else {
            return false;
        };
        self.level >= FeatureLevel::V0_13
            && home.node == *node
            && choice.token.revision >= *revision
            && choice.by != crate::primaries::BY_REBUILD
            && choice.by != crate::BY_RESTORE
            // Whoever chooses a copy on the lost node counts on its return.
            && choice.copy.as_ref().is_none_or(|(holder, _)| holder != node)
    }

    /// The node from which a migration has made a complete copy since the instance there stopped.
    fn find_copy_origin(&self, operation: OperationId) -> Option<&NodeId> {
        let OperationKind::Migration(migration) = &self.operations.get(&operation)?.kind else { return None };
        if migration.phase == MigrationPhase::RollingBack {
            migration.target.as_ref().filter(|_| migration.passes >= PASS_BACK)
        } else {
            (migration.passes >= PASS_STOPPED || migration.has_left_source()).then_some(&migration.source)
        }
    }

    /// Whether a claim's instance may start, as far as its data decide that.
    pub fn data_readiness(&self, slot: &SlotId, claim: &Claim) -> DataReadiness {
        let tracked = self.tracked_state_dir(slot, claim.version, &claim.node);
        let Some(data) = tracked.and_then(|_| self.data.get(slot)) else { return DataReadiness::Unchecked };
        if data.pending.as_ref().is_some_and(|pending| pending.generation == claim.token) {
            return DataReadiness::Pending;
        }
        match data.home.as_ref().filter(|home| home.generation == claim.token) {
            Some(_) if self.copy_count(slot).is_reverted => DataReadiness::Superseded,
            Some(_) if self.find_wanted_database(slot).is_some() => DataReadiness::Superseded,
            Some(home) if home.is_marked => DataReadiness::Confirmed,
            Some(_) => DataReadiness::Unchecked,
            None => DataReadiness::Superseded,
        }
    }

    /// Is this a generation from the part of the log that a recovery has lost, and newer than all that State knows?
    pub fn is_unrecorded_generation(&self, slot: &SlotId, generation: Token) -> bool {
        let is_newer = |data: &SlotData| {
            data.pending.is_none()
                && generation > data.abandoned
                && data.home.as_ref().is_none_or(|home| generation > home.generation)
        };
        generation != UNMARKED
            && !is_emptied_copy(generation)
            && generation.epoch < self.cluster.epoch
            && self.services.get(&slot.service).is_some_and(|service| service.spec.state.dir.is_some())
            && !self.is_purged(slot, generation)
            && !self.is_cloned_since_recovery(slot)
            && self.data.get(slot).is_none_or(is_newer)
    }

    /// Whatever a node has of such a slot from before the recovery belongs to a forgotten clone of the same name.
    fn is_cloned_since_recovery(&self, slot: &SlotId) -> bool {
        let made = self.find_clone_of(&slot.service).map(|(_, clone)| clone.since);
        made.zip(self.cluster.recovery.as_ref()).is_some_and(|(made, recovery)| made > recovery.begun)
    }

    /// Did this generation begin in the part of the log that the last recovery has lost? Nothing tells then which other
    /// generations continue it, or when they parted.
    pub fn is_from_lost_log(&self, generation: Token) -> bool {
        let recovery = self.cluster.recovery.as_ref();
        !is_emptied_copy(generation)
            && recovery.is_some_and(|it| generation.epoch < it.epoch && generation.revision > it.kept)
    }

    /// Has the slot started since a recovery on older data than these, without anybody having been told?
    pub fn is_missed_generation(&self, slot: &SlotId, generation: Token) -> bool {
        let Some(data) = self.data.get(slot) else { return false };
        self.level >= FeatureLevel::V0_13
            && self.is_from_lost_log(generation)
            && !self.is_cloned_since_recovery(slot)
            && generation > data.abandoned
            && data.home.as_ref().is_some_and(|home| home.generation.epoch == self.cluster.epoch)
            && data.displaced.iter().all(|left| left.home.generation != generation)
            && !self.is_purged(slot, generation)
    }

    /// May data that an earlier service of the same name left be recorded as this slot's?
    pub fn may_adopt_data(&self, slot: &SlotId) -> bool {
        let is_unknown = self.records_data()
            && !self.data.contains_key(slot)
            && self.max_loss_of(&slot.service) == MaxLoss::Nothing;
        is_unknown || self.find_former_home(slot).is_some()
    }

    /// Where an earlier service of the same name had the slot's newest data, if the slot may lose nothing and has had no
    /// data since.
    pub fn find_former_home(&self, slot: &SlotId) -> Option<&DataHome> {
        let home = self.former_data.get(slot).filter(|home| !self.is_purged(slot, home.generation))?;
        let is_unused =
            |data: &SlotData| data.home.is_none() && data.pending.is_none() && data.choice.is_none();
        let keeps_data =
            self.services.get(&slot.service).is_some_and(|service| service.spec.state.dir.is_some());
        let may_lose = self.max_loss_of(&slot.service) != MaxLoss::Nothing;
        (keeps_data && !may_lose && self.data.get(slot).is_none_or(is_unused)).then_some(home)
    }

    /// The slots whose newest data are on this node and will be needed at their next start, with or without an instance.
    pub fn list_needed_data<'a>(&'a self, node: &NodeId) -> Vec<&'a SlotId> {
        let mut slots = self.list_movable_data(node);
        slots.retain(|slot| !self.is_removed_member(slot));
        slots
    }

    /// The same with the members that a database has removed. The stored size of a drain counts those too.
    pub(crate) fn list_movable_data<'a>(&'a self, node: &NodeId) -> Vec<&'a SlotId> {
        let is_needed = |slot: &SlotId, data: &SlotData| {
            let service = self.services.get(&slot.service);
            data.home.as_ref().is_some_and(|home| home.node == *node)
                && data.choice.is_none()
                && self.bound_node(slot) != Some(node)
                && service.is_some_and(|service| service.spec.state.dir.is_some() && !service.deleting)
        };
        self.data.iter().filter(|(slot, data)| is_needed(slot, data)).map(|(slot, _)| slot).collect()
    }

    /// Could an instance of the slot be writing to its newest data, or be about to get other data?
    pub fn is_data_in_use(&self, slot: &SlotId) -> bool {
        let home = self.data_home(slot).map(|home| &home.node);
        let counts = |claim: &Claim| {
            Some(&claim.node) == home || self.nodes.get(&claim.node).is_some_and(|record| !record.is_lost())
        };
        self.slots.get(slot).is_some_and(|record| record.claims.iter().any(counts))
    }

    /// Must this node keep a folder that it has put aside, even if its time is over or the disk is full? That holds for
    /// the newest data, displaced data with their standby copies, and a chosen copy, and for every copy while the newest
    /// data are out of reach or a start has yet to find them. After a recovery it also holds for what may turn out to
    /// be one of these.
    pub fn must_keep_data(&self, node: &NodeId, slot: &SlotId, mark: DataMark) -> bool {
        let is_unrecorded = self.is_unrecorded_generation(slot, mark.generation);
        let Some(data) = self.data.get(slot) else { return is_unrecorded && self.open_recovery().is_some() };
        // In the part of the log that is lost, displaced data may have got later generations before they were left.
        let may_continue = |home: &DataHome| {
            home.node == *node
                && home.generation < mark.generation
                && mark.generation.epoch < self.cluster.epoch
        };
        let holds = |home: &DataHome| home.node == *node && mark.holds(home.marked_generation());
        let is_chosen = data
            .choice
            .iter()
            .flat_map(|choice| &choice.copy)
            .any(|(on, generation)| on == node && mark.holds(*generation));
        // A node that has come back with another disk is alive, but probably without the data.
        let is_out_of_reach = |home: &DataHome| {
            self.nodes.get(&home.node).is_none_or(|record| record.is_lost() || record.disk != home.disk)
        };
        // A standby copy is put aside under the token just below its generation, unless a move that was then called off
        // has installed it. The disk with the displaced data may have failed without anybody knowing yet.
        let may_be_last_copy = |generation: Token| {
            mark.generation == generation.preceding()
                || (mark.base == Some(generation) && mark.generation <= data.abandoned)
        };
        // Displaced data on a disk that was replaced will not return, so any older copy may be the newest that is left.
        let is_gone = |home: &DataHome| self.nodes.get(&home.node).is_some_and(|it| it.disk != home.disk);
        is_chosen
            || data.displaced.iter().any(|it| may_be_last_copy(it.home.generation) || is_gone(&it.home))
            || self.list_unsettled_reverts(slot).into_iter().any(may_be_last_copy)
            || is_unrecorded
            || self.copy_count(slot).is_reverted
            || data.pending.is_some()
            || data.home.as_ref().is_some_and(|home| holds(home) || is_out_of_reach(home))
            || data.displaced.iter().any(|displaced| holds(&displaced.home) || may_continue(&displaced.home))
    }
}
