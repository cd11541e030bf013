//! Builds the rows for instance data by joining the records in State with the folders that nodes report.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::data::{DataFolder, MaxLoss, UNMARKED, find_generation};
use quorate_model::emptied::is_emptied_copy;
use quorate_model::ids::{NodeId, ServiceName, SlotId, Token};
use quorate_model::observation::NodeData;
use quorate_model::sorted::join_sorted;
use quorate_model::units::Millis;
use quorate_state::changes::Changes;
use quorate_state::plan_report::WaitCause;
use quorate_state::{RecordTable, RestoreRequest, SlotBackups, SlotData, SlotStandbys, slot_range};

use crate::context::ViewContext;
use crate::data::backups::{build_backups, describe_restore_progress, has_host_folders};
use crate::data::copy_limits::{build_copy_limits, list_outdated_limits};
use crate::data::database_versions::add_database_versions;
use crate::data::stack_volumes::list_volumes;
use crate::data::standbys::{explain_missing_standbys, find_progress, list_standby_copies, list_standbys};
use crate::data::steps::{StepRowTracker, add_steps};
use crate::model::data::{DataChoiceView, DataCopyKind, DataCopyView, DataView, DisplacedView};

/// Caches the data rows, and finds those that a change invalidates.
#[derive(Debug, Clone, Default)]
pub(crate) struct DataRowTracker {
    rows: BTreeMap<SlotId, Arc<DataView>>,
    /// The nodes that report a folder of each slot.
    holders: BTreeMap<SlotId, BTreeSet<NodeId>>,
    steps: StepRowTracker,
    seen_reports: BTreeMap<NodeId, Arc<NodeData>>,
    /// As of the previous view: `state.max_loss`, whether State records data locations, and whether a node is alone.
    seen_rules: Option<(MaxLoss, bool, bool)>,
    seen_standbys: RecordTable<SlotId, SlotStandbys>,
    seen_backups: RecordTable<SlotId, SlotBackups>,
    seen_moments: RecordTable<SlotId, quorate_state::BackupMoments>,
    seen_dumps: RecordTable<SlotId, quorate_state::BackupDatabases>,
    seen_restores: RecordTable<SlotId, RestoreRequest>,
    seen_progress: RecordTable<SlotId, quorate_state::SlotRestore>,
    seen_databases: RecordTable<ServiceName, quorate_state::DatabaseVersions>,
    seen_requests: RecordTable<SlotId, quorate_model::units::WallMs>,
}

fn list_folders(report: Option<&Arc<NodeData>>) -> Option<&[DataFolder]> {
    Some(&report?.state_folders.as_ref()?.folders)
}

/// Why a chosen backup cannot be fetched for an instance that has no data to return to. Only its node's report has that.
fn find_download_failure(ctx: &ViewContext<'_>, slot: &SlotId) -> Option<String> {
    let state = ctx.state;
    state.find_chosen_backup(slot).filter(|_| state.find_restoring_generation(slot).is_none())?;
    let data = state.data.get(slot)?;
    let choice = data.choice.as_ref()?;
    let pending = data.pending.as_ref().filter(|pending| pending.generation >= choice.token)?;
    let report = ctx.input.observed.deleted_data.get(&pending.node)?.state_folders.as_ref()?;
    report.find_failure(slot, pending.generation).map(str::to_owned)
}

impl DataRowTracker {
    /// Adds the slots whose data row is invalidated by an input that the change tracker does not cover.
    pub fn add_outdated(&mut self, ctx: &ViewContext<'_>, changes: &mut Changes) {
        let state = ctx.state;
        let reports = &ctx.input.observed.deleted_data;
        let mut nodes: BTreeSet<&NodeId> = changes.nodes.iter().collect();
        let before = std::mem::replace(&mut self.seen_reports, reports.clone());
        for (node, old, new) in join_sorted(&before, reports) {
            if old.zip(new).is_some_and(|(old, new)| Arc::ptr_eq(old, new)) {
                continue;
            }
            let reported =
                [old, new].into_iter().flatten().filter_map(|report| report.state_folders.as_ref());
            changes
                .slots
                .extend(reported.flat_map(|report| &report.standbys).map(|standby| standby.slot.clone()));
            for report in [old, new].into_iter().flatten().filter_map(|report| report.state_folders.as_ref())
            {
                changes.slots.extend(report.failures.iter().map(|failure| failure.slot.clone()));
            }
            let old = list_folders(old);
            let new = list_folders(new);
            // A node's first report also reveals which recorded folders are missing on that node.
            nodes.extend((old.is_some() != new.is_some()).then_some(node));
            self.compare_folders(node, old.unwrap_or_default(), new.unwrap_or_default(), &mut changes.slots);
        }
        self.steps.add_outdated(state, &mut changes.slots);
        changes.slots.extend(list_outdated_limits(&before, reports, &nodes));
        changes.slots.extend(state.standbys.changed_keys(&self.seen_standbys).cloned());
        self.seen_standbys = state.standbys.clone();
        changes.slots.extend(state.data_backups.changed_keys(&self.seen_backups).cloned());
        self.seen_backups = state.data_backups.clone();
        changes.slots.extend(state.backup_moments.changed_keys(&self.seen_moments).cloned());
        self.seen_moments = state.backup_moments.clone();
        changes.slots.extend(state.backup_databases.changed_keys(&self.seen_dumps).cloned());
        self.seen_dumps = state.backup_databases.clone();
        let has_other_project_facts = |slot: &SlotId| {
            let backups = self.rows.get(slot).and_then(|row| row.backups.as_ref());
            backups.is_some_and(|it| {
                it.awaited_release.as_ref() != state.find_release_before_dump(slot)
                    || it.proof != super::proofs::build_proof(state, slot)
            })
        };
        changes
            .slots
            .extend(state.stacks.keys().map(|owner| owner.first_slot()).filter(has_other_project_facts));
        changes.slots.extend(state.restore_requests.changed_keys(&self.seen_restores).cloned());
        self.seen_restores = state.restore_requests.clone();
        changes.slots.extend(state.restores.changed_keys(&self.seen_progress).cloned());
        self.seen_progress = state.restores.clone();
        changes
            .slots
            .extend(state.database_versions.changed_keys(&self.seen_databases).map(|it| it.first_slot()));
        self.seen_databases = state.database_versions.clone();
        changes.slots.extend(state.backup_requests.changed_keys(&self.seen_requests).cloned());
        self.seen_requests = state.backup_requests.clone();
        // The node that downloads for a database follows from all its members.
        let has_other_progress = |slot: &&SlotId| {
            self.rows
                .get(*slot)
                .and_then(|row| row.backups.as_ref())
                .is_some_and(|backups| backups.restore_progress != describe_restore_progress(state, slot))
        };
        changes.slots.extend(state.restore_requests.keys().filter(has_other_progress).cloned());
        let has_other_volumes = |slot: &SlotId| {
            self.rows.get(slot).is_some_and(|row| row.volumes != list_volumes(state, &slot.service))
        };
        changes.slots.extend(state.stacks.keys().map(|owner| owner.first_slot()).filter(has_other_volumes));
        let has_other_figures = |slot: &&SlotId| {
            self.rows.get(*slot).is_some_and(|row| {
                row.freeze_ms != find_freeze(ctx, slot)
                    || row
                        .standbys
                        .iter()
                        .any(|standby| standby.first_copy_percent != find_progress(ctx, &standby.node, slot))
            })
        };
        changes.slots.extend(
            state.standbys.keys().chain(state.data_backups.keys()).filter(has_other_figures).cloned(),
        );
        let rules = Some((state.max_loss, state.records_data(), state.nodes.len() == 1));
        if std::mem::replace(&mut self.seen_rules, rules) != rules {
            changes
                .slots
                .extend(self.rows.keys().chain(state.data.keys()).chain(state.slots.keys()).cloned());
        }
        if !nodes.is_empty() {
            let rows = self.rows.iter();
            let touched = rows.filter(|(_, row)| {
                row.copies.iter().any(|copy| nodes.contains(&copy.node))
                    || row.standbys.iter().any(|standby| nodes.contains(&standby.node))
            });
            changes.slots.extend(touched.map(|(slot, _)| slot.clone()));
        }
        for name in &changes.services {
            let shown = self.rows.range(slot_range(name)).map(|(slot, _)| slot);
            changes
                .slots
                .extend(state.data.range(slot_range(name)).map(|(slot, _)| slot).chain(shown).cloned());
        }
    }

    fn compare_folders(
        &mut self,
        node: &NodeId,
        old: &[DataFolder],
        new: &[DataFolder],
        outdated: &mut BTreeSet<SlotId>,
    ) {
        let [old, new] = [old, new].map(|folders| {
            let by_slot = folders.chunk_by(|one, next| one.slot == next.slot);
            by_slot.map(|folders| (&folders[0].slot, folders)).collect::<BTreeMap<_, _>>()
        });
        for (&slot, _, folders) in join_sorted(&old, &new).filter(|(_, old, new)| old != new) {
            let holders = self.holders.entry(slot.clone()).or_default();
            if folders.is_some() {
                holders.insert(node.clone());
            } else if holders.remove(node) && holders.is_empty() {
                self.holders.remove(slot);
            }
            outdated.insert(slot.clone());
        }
    }

    /// The rows of one service, in the order of its instances.
    pub fn rows_of(&self, service: &ServiceName) -> Vec<Arc<DataView>> {
        self.rows.range(slot_range(service)).map(|(_, row)| row.clone()).collect()
    }

    /// Remembers the row that is shown for a slot.
    pub fn keep_row(&mut self, slot: &SlotId, row: Option<Arc<DataView>>) {
        match row {
            Some(row) => drop(self.rows.insert(slot.clone(), row)),
            None => drop(self.rows.remove(slot)),
        }
    }

    /// Builds the data row of a slot. Returns `None` if the slot has no data.
    pub fn build_row(&self, ctx: &ViewContext<'_>, slot: &SlotId) -> Option<DataView> {
        let state = ctx.state;
        let data = state.data.get(slot);
        let node = state.find_data_node(slot);
        if data.is_none() && node.is_none() {
            return None;
        }
        let is_unsteady = ctx.tracker.unsteady_slots().contains(slot);
        let waits = if is_unsteady { ctx.current_slot_waits(slot) } else { Vec::new() };
        let wait_reason = waits.into_iter().find_map(|waiting| match waiting.cause {
            WaitCause::Data { detail, .. } => Some(detail.to_string()),
            _ => None,
        });
        let choice = data.and_then(|data| data.choice.as_ref()).map(|choice| DataChoiceView {
            node: choice.copy.as_ref().map(|(node, _)| node.clone()),
            generation: choice.copy.as_ref().map(|(_, generation)| generation.to_string()),
            by: choice.by.clone(),
            backup: state.find_chosen_backup(slot).map(|wanted| wanted.to_string()),
        });
        let requested = state.find_open_restore(slot).map(|request| DataChoiceView {
            node: None,
            generation: None,
            by: request.by.clone(),
            backup: Some(request.wanted.to_string()),
        });
        let takeover = state.standbys.get(slot).and_then(|standbys| standbys.takeover.as_ref());
        let limit = state.standby_policy(slot).and_then(|policy| policy.max_loss);
        let standbys = list_standbys(ctx, slot);
        let copy_limits = build_copy_limits(ctx, slot);
        let replaced = state.data_backups.get(slot).and_then(|record| record.replaced);
        let displaced = data.into_iter().flat_map(|data| &data.displaced).map(|it| DisplacedView {
            node: it.home.node.clone(),
            generation: it.home.marked_generation().to_string(),
            at: it.at,
            started_empty: it.started_empty,
            accepted: state.is_loss_accepted(slot, it),
            ahead: state.was_copy_ahead(slot, it),
            chosen_by: it.chosen_by.clone(),
            lost_ms: takeover
                .filter(|takeover| takeover.replaces == it.home.generation)
                .and_then(|takeover| takeover.loss),
            backup_at: state.find_replacing_backup(slot, it.home.generation),
            restored_again: replaced.is_some_and(|(generation, _)| generation > it.home.generation),
        });
        let is_revert_explained = wait_reason.is_some() && state.copy_count(slot).is_reverted;
        let row = DataView {
            instance: slot.to_string(),
            service: slot.service.clone(),
            step_mismatches: Vec::new(),
            node: node.cloned(),
            max_loss: limit.map_or_else(
                || state.stated_max_loss_of(&slot.service).to_string(),
                |limit| limit.to_string(),
            ),
            waits: wait_reason.is_some(),
            wait_reason,
            choice: choice.or(requested),
            displaced: displaced.collect(),
            copies: self.list_copies(ctx, slot, data, node),
            standby_trouble: explain_missing_standbys(ctx, slot, &standbys, &copy_limits)
                .filter(|_| !is_revert_explained),
            standbys,
            copy_limits,
            backups: build_backups(state, slot).map(|mut backups| {
                backups.restore_failure =
                    backups.restore_failure.or_else(|| find_download_failure(ctx, slot));
                backups
            }),
            database_versions: None,
            freeze_ms: find_freeze(ctx, slot),
            volumes: list_volumes(state, &slot.service),
        };
        Some(add_steps(state, slot, add_database_versions(state, slot, row)))
    }

    fn list_copies(
        &self,
        ctx: &ViewContext<'_>,
        slot: &SlotId,
        data: Option<&SlotData>,
        newest_node: Option<&NodeId>,
    ) -> Vec<DataCopyView> {
        let newest = ctx.state.data_home(slot).map_or(UNMARKED, |home| home.marked_generation());
        let left = data.into_iter().flat_map(|data| data.displaced.iter().rev());
        let left = left.map(|it| (&it.home.node, it.home.marked_generation(), DataCopyKind::LeftBehind));
        let recorded = newest_node.map(|node| (node, newest, DataCopyKind::Newest)).into_iter().chain(left);
        let mut copies = Vec::new();
        let mut named = BTreeSet::new();
        for (node, generation, kind) in recorded {
            let folders = find_folders(ctx, node, slot);
            let index = folders.and_then(|folders| find_generation(folders, generation));
            let folder =
                folders.zip(index.filter(|index| named.insert((node, *index)))).map(|(all, at)| &all[at]);
            let missing = folders.is_some() && folder.is_none();
            let reverted = if kind == DataCopyKind::Newest {
                ctx.state.copy_count(slot).is_reverted
            } else {
                ctx.state.is_left_data_reverted(slot, generation)
            };
            copies.push(DataCopyView { missing, reverted, ..copy_view(ctx, node, generation, kind, folder) });
        }
        // After a revert, a standby copy has later writes than any data that were left behind before.
        let at = if ctx.state.copy_count(slot).is_reverted { copies.len().min(1) } else { copies.len() };
        copies.splice(at..at, list_standby_copies(ctx, slot));
        // A pending folder is about to become the newest generation, so it is not offered as a copy to choose.
        let pending = data.and_then(|data| data.pending.as_ref()).map(|pending| pending.generation);
        let mut older: Vec<(&NodeId, &DataFolder)> = Vec::new();
        for node in self.holders.get(slot).into_iter().flatten() {
            let folders = find_folders(ctx, node, slot).unwrap_or_default().iter().enumerate();
            let others = folders
                .filter(|(at, it)| !named.contains(&(node, *at)) && Some(it.mark.generation) != pending);
            older.extend(others.map(|(_, folder)| (node, folder)));
        }
        older.sort_by_key(|(_, folder)| Reverse(folder.mark.generation));
        copies.extend(older.into_iter().map(|(node, folder)| {
            copy_view(ctx, node, folder.mark.generation, DataCopyKind::Older, Some(folder))
        }));
        // Folders of the host stay on their node, so a copy elsewhere has none.
        if has_host_folders(ctx.state, slot) {
            for copy in &mut copies {
                copy.has_unmeasured_folders = Some(&copy.node) == newest_node;
            }
        }
        copies
    }
}

/// Returns a slot's folders on a node, or `None` if the node has not reported its folders.
fn find_folders<'a>(ctx: &ViewContext<'a>, node: &NodeId, slot: &SlotId) -> Option<&'a [DataFolder]> {
    Some(ctx.input.observed.deleted_data.get(node)?.state_folders.as_ref()?.folders_of(slot))
}

fn copy_view(
    ctx: &ViewContext<'_>,
    node: &NodeId,
    generation: Token,
    kind: DataCopyKind,
    folder: Option<&DataFolder>,
) -> DataCopyView {
    let emptied = folder
        .filter(|_| is_emptied_copy(generation))
        .and_then(|folder| ctx.state.find_remaining_volumes(&folder.slot, node, generation));
    DataCopyView {
        node: node.clone(),
        steps: Vec::new(),
        generation: generation.to_string(),
        kind,
        bytes: folder.and_then(|folder| folder.bytes),
        written_at: folder.and_then(|folder| folder.written_at),
        path: folder.map(|folder| folder.path.clone()),
        missing: false,
        reverted: false,
        emptied_volumes: emptied.into_iter().flatten().cloned().collect(),
        has_unmeasured_folders: false,
        suspect: false,
        aside: folder.is_some_and(|folder| folder.is_aside),
        protected: kind != DataCopyKind::Older
            || folder.is_some_and(|folder| ctx.state.must_keep_data(node, &folder.slot, folder.mark)),
        reachable: ctx.state.nodes.get(node).is_some_and(|record| !record.is_lost()),
    }
}

fn find_freeze(ctx: &ViewContext<'_>, slot: &SlotId) -> Option<Millis> {
    let freezes = &ctx.last_report(&ctx.state.data_home(slot)?.node)?.report.freezes;
    freezes.iter().find(|(frozen, _)| frozen == slot).map(|(_, span)| *span)
}
