//! Works out whether data can be copied to a node, from what the nodes report about their folders and their disks.
//!
//! The reports are a moment old, and a node of release 0.8 sends none. What is unknown refuses nothing here, because the
//! two nodes of a copy check again while they make it.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use quorate_model::data::DataReport;
use quorate_model::ids::{NodeId, OperationId, ServiceName, SlotId};
use quorate_model::observation::{Observed, TransferOutcome};
use quorate_model::room::{DiskAmount, RoomShortage};
use quorate_model::survey::{CopyReport, FolderSurvey};
use quorate_state::{MigrationRecord, OperationKind, OperationResult, PASS_RUNNING, PASS_STOPPED, State};

/// For each node, the room that copies will still take there, by slot.
type Bookings = BTreeMap<NodeId, BTreeMap<SlotId, DiskAmount>>;

/// The room of every node, less what is promised to copies that are in progress or that this pass begins.
pub(crate) struct RoomLedger<'a> {
    state: &'a State,
    observed: &'a Observed,
    /// Computed on demand, since most passes copy nothing.
    bookings: OnceCell<Bookings>,
}

/// The state folders that go to another node when one slot moves.
pub(crate) struct Cargo<'a> {
    slot: SlotId,
    /// The node that the folders are on.
    pub source: Option<&'a NodeId>,
    /// The slot's own folder and those of its companions, as far as they were measured.
    folders: Vec<&'a FolderSurvey>,
    /// True if there is no folder at all, not even one of unknown size.
    is_empty: bool,
}

impl Cargo<'_> {
    /// Names the entries that keep these folders from being copied, if there are any.
    pub fn explain_obstacles(&self) -> Option<String> {
        self.folders.iter().find_map(|folder| {
            let obstacles = folder.obstacles.summarize()?;
            Some(format!("the data of {} cannot move: {obstacles}", folder.slot))
        })
    }

    /// True if every folder was walked after this migration had begun.
    pub fn is_checked_for(&self, migration: OperationId) -> bool {
        self.folders.iter().all(|folder| folder.checked_for >= Some(migration))
    }
}

impl<'a> RoomLedger<'a> {
    pub fn new(state: &'a State, observed: &'a Observed) -> Self {
        Self { state, observed, bookings: OnceCell::new() }
    }

    fn data_report(&self, node: &NodeId) -> Option<&'a DataReport> {
        self.observed.deleted_data.get(node)?.state_folders.as_ref()
    }

    fn copy_report(&self, node: &NodeId) -> Option<&'a CopyReport> {
        self.data_report(node)?.copying.as_ref()
    }

    /// The survey of the slot's newest data.
    pub fn find_survey(&self, slot: &SlotId) -> Option<&'a FolderSurvey> {
        self.copy_report(self.state.find_data_node(slot)?)?.find_survey(slot)
    }

    /// What a move of the slot would copy. A running instance takes the data of its companions along. One that is down
    /// moves alone rather than not at all.
    pub fn find_cargo(&self, slot: &SlotId) -> Cargo<'a> {
        let running_on = self.state.slots.get(slot).and_then(|record| Some(&record.claims.last()?.node));
        let mut folders = Vec::from_iter(self.find_survey(slot));
        if let Some(node) = running_on {
            folders.extend(self.list_companion_folders(&slot.service, node));
        }
        let data_node = self.state.find_data_node(slot);
        let is_empty = data_node.is_none() && folders.is_empty();
        Cargo { slot: slot.clone(), source: running_on.or(data_node), folders, is_empty }
    }

    fn list_companion_folders(&self, carrier: &ServiceName, node: &NodeId) -> Vec<&'a FolderSurvey> {
        let state = self.state;
        if !state.carries_others(carrier) {
            return Vec::new();
        }
        let follows = |slot: &SlotId| {
            // A deploy refuses a circle of relations, so the chain ends.
            let mut hosts =
                std::iter::successors(state.find_carrier(&slot.service), |host| state.find_carrier(host));
            hosts.any(|host| host == carrier)
                && state.is_slot_wanted(slot)
                && state.find_data_node(slot) == Some(node)
        };
        let surveys = self.copy_report(node).into_iter().flat_map(|report| &report.surveys);
        surveys.filter(|survey| follows(&survey.slot)).collect()
    }

    /// Checks that the node has the room for these folders.
    pub fn check_move(&self, cargo: &Cargo<'_>, node: &NodeId) -> Result<(), RoomShortage> {
        if cargo.is_empty {
            return Ok(());
        }
        let Some(report) = self.copy_report(node) else { return Ok(()) };
        report.move_room.check(self.sum_needed(cargo, node), self.sum_booked_beside(cargo, node))
    }

    /// True unless the node would have to erase old copies to take these folders.
    pub fn spares_old_copies(&self, cargo: &Cargo<'_>, node: &NodeId) -> bool {
        cargo.is_empty
            || self.copy_report(node).is_none_or(|report| {
                let taken = self.sum_needed(cargo, node).plus(self.sum_booked_beside(cargo, node));
                report.move_room.fits_without_erasing(taken)
            })
    }

    /// The nodes that are in service and meet the slot's constraints, but lack the room for these folders.
    pub fn list_shortages(&self, cargo: &Cargo<'_>) -> Vec<(&'a NodeId, RoomShortage)> {
        let Some(service) = self.state.services.get(&cargo.slot.service) else { return Vec::new() };
        let constraints = &service.spec.placement.constraints;
        let candidates = self.state.nodes.iter().filter(|(node, record)| {
            Some(*node) != cargo.source
                && !(record.witness || record.cordoned || record.is_lost())
                && constraints.iter().all(|rule| rule.is_met(node.as_str(), &record.facts.labels))
        });
        candidates.filter_map(|(node, _)| Some((node, self.check_move(cargo, node).err()?))).collect()
    }

    /// Checks that a node that has no standby copy of the slot yet has the room to become its standby.
    pub fn check_standby(&self, slot: &SlotId, node: &NodeId) -> Result<(), RoomShortage> {
        let Some(report) = self.copy_report(node) else { return Ok(()) };
        report.standby_room.check(self.standby_size(slot, node), self.sum_booked(node, |other| other != slot))
    }

    /// True if the node has recently failed to store a standby copy of the slot.
    pub fn has_failed_as_standby(&self, slot: &SlotId, node: &NodeId) -> bool {
        self.copy_report(node).is_some_and(|report| report.failed_standbys.binary_search(slot).is_ok())
    }

    /// Promises room on the node to a move that this pass begins.
    pub fn book_move(&mut self, slot: &SlotId, node: &NodeId) {
        let cargo = self.find_cargo(slot);
        for folder in &cargo.folders {
            self.book(node, &folder.slot, self.needed_by(folder, node));
        }
    }

    /// Promises room on the node to a standby that this pass assigns.
    pub fn book_standby(&mut self, slot: &SlotId, node: &NodeId) {
        self.book(node, slot, self.standby_size(slot, node));
    }

    fn book(&mut self, node: &NodeId, slot: &SlotId, amount: DiskAmount) {
        let mut bookings = self.bookings.take().unwrap_or_else(|| self.list_bookings());
        bookings.entry(node.clone()).or_default().insert(slot.clone(), amount);
        self.bookings = bookings.into();
    }

    fn standby_size(&self, slot: &SlotId, node: &NodeId) -> DiskAmount {
        let Some(folder) = self.find_survey(slot) else { return DiskAmount::default() };
        folder.size.for_standby().minus(self.state.estimate_shared(folder, node, self.data_report(node)))
    }

    /// What one folder takes on the node when it moves there.
    fn needed_by(&self, folder: &FolderSurvey, node: &NodeId) -> DiskAmount {
        let report = self.data_report(node);
        let standby = report.and_then(|report| report.find_standby(&folder.slot));
        if standby.is_some_and(|standby| standby.copy.is_some())
            && self.state.moves_into_standby_copy(&folder.slot, node)
            && !self.has_failed_as_standby(&folder.slot, node)
        {
            return DiskAmount::default();
        }
        folder.size.minus(self.state.estimate_shared(folder, node, report))
    }

    fn sum_needed(&self, cargo: &Cargo<'_>, node: &NodeId) -> DiskAmount {
        let amounts = cargo.folders.iter().map(|folder| self.needed_by(folder, node));
        amounts.fold(DiskAmount::default(), DiskAmount::plus)
    }

    fn sum_booked_beside(&self, cargo: &Cargo<'_>, node: &NodeId) -> DiskAmount {
        self.sum_booked(node, |slot| cargo.folders.iter().all(|folder| folder.slot != *slot))
    }

    fn sum_booked(&self, node: &NodeId, counts: impl Fn(&SlotId) -> bool) -> DiskAmount {
        let bookings = self.bookings.get_or_init(|| self.list_bookings()).get(node).into_iter().flatten();
        let amounts = bookings.filter(|(slot, _)| counts(slot)).map(|(_, amount)| *amount);
        amounts.fold(DiskAmount::default(), DiskAmount::plus)
    }

    fn list_bookings(&self) -> Bookings {
        let mut bookings = Bookings::new();
        let mut book = |node: &NodeId, slot: &SlotId, amount: DiskAmount| {
            bookings.entry(node.clone()).or_default().insert(slot.clone(), amount);
        };
        for (slot, standbys) in self.state.standbys.iter() {
            for node in &standbys.nodes {
                // A complete copy is part of the used space already, and one that keeps failing takes none.
                let report = self.data_report(node).and_then(|report| report.find_standby(slot));
                if report.is_none_or(|report| report.copy.is_none() && report.failure.is_none()) {
                    book(node, slot, self.standby_size(slot, node));
                }
            }
        }
        for (id, migration) in list_running_migrations(self.state) {
            let Some(target) = &migration.target else { continue };
            if let Some(amount) = self.find_unwritten(id, migration) {
                book(target, &migration.slot, amount);
            }
            if !migration.moves_only_data() {
                for folder in self.list_companion_folders(&migration.slot.service, &migration.source) {
                    book(target, &folder.slot, self.needed_by(folder, target));
                }
            }
        }
        bookings
    }

    /// What the target of a migration has yet to write. Returns `None` once the whole folder has been copied, because
    /// the target's own report then includes it.
    pub fn find_unwritten(&self, id: OperationId, migration: &MigrationRecord) -> Option<DiskAmount> {
        let target = migration.target.as_ref()?;
        let whole_pass = if migration.moves_only_data() { PASS_STOPPED } else { PASS_RUNNING };
        if migration.passes >= whole_pass {
            return None;
        }
        let needed = self.needed_by(self.find_survey(&migration.slot)?, target);
        let mut transfers =
            self.observed.nodes.get(target).into_iter().flat_map(|heard| &heard.report.transfers);
        match transfers.find(|transfer| transfer.operation == id && transfer.pass == whole_pass) {
            None => Some(needed),
            Some(transfer) if transfer.outcome.is_some() => None,
            Some(transfer) => Some(needed.minus(DiskAmount { bytes: transfer.bytes_done, inodes: 0 })),
        }
    }

    /// The nodes on which the first pass of this migration has failed, each with the reason. A node reports that until
    /// the migration ends.
    pub fn list_failed_copies(&self, migration: OperationId) -> Vec<(&'a NodeId, &'a str)> {
        let mut failed = Vec::new();
        for (node, heard) in &self.observed.nodes {
            for transfer in &heard.report.transfers {
                if let Some(TransferOutcome::Failed(why)) = &transfer.outcome
                    && (transfer.operation, transfer.pass) == (migration, PASS_RUNNING)
                {
                    failed.push((node, why.as_str()));
                }
            }
        }
        failed
    }

    /// How often a move of the slot to each node has failed since its last successful move. A node that has failed in
    /// the running migration ranks behind all others, because it would not repeat the copy.
    pub fn count_failed_moves(&self, slot: &SlotId) -> BTreeMap<&'a NodeId, usize> {
        let mut counts = BTreeMap::<_, usize>::new();
        for (id, operation) in self.state.operations.iter().rev() {
            let OperationKind::Migration(migration) = &operation.kind else { continue };
            let Some(target) = migration.target.as_ref().filter(|_| migration.slot == *slot) else {
                continue;
            };
            match operation.ended.as_ref().map(|end| &end.result) {
                None => {
                    counts.extend(self.list_failed_copies(*id).iter().map(|(node, _)| (*node, usize::MAX)));
                }
                Some(OperationResult::Failed(_) | OperationResult::RolledBack(_)) => {
                    let count = counts.entry(target).or_default();
                    *count = count.saturating_add(1);
                }
                Some(OperationResult::Done) => break,
                Some(OperationResult::Cancelled | OperationResult::Released(_)) => {}
            }
        }
        counts
    }
}

pub(crate) fn list_running_migrations(
    state: &State,
) -> impl Iterator<Item = (OperationId, &MigrationRecord)> {
    state.operations.iter().filter_map(|(id, operation)| match &operation.kind {
        OperationKind::Migration(migration) if operation.ended.is_none() => Some((*id, migration)),
        _ => None,
    })
}

/// Says which nodes lack the room, in part of a sentence. Returns `None` if none does.
pub(crate) fn describe_shortages(shortages: &[(&NodeId, RoomShortage)]) -> Option<String> {
    let ((node, shortage), others) = shortages.split_first()?;
    let first = format!("{node} has no room for its data ({shortage})");
    Some(match others {
        [] => first,
        [(other, _)] => format!("{first}, nor has {other}"),
        _ => format!("{first}, nor have {} other nodes", others.len()),
    })
}
