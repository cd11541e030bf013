//! What simulated nodes do for the clones of projects. The node of a clone gets it its data, and the leader carries out what
//! `plan_clones` decides.

use std::task::Poll;

use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::effect::PrepareData;
use quorate_model::ids::SlotId;
use quorate_model::project_clone::CloneData;
use quorate_model::units::BootMs;
use quorate_plan::{has_clone_work, plan_clones};
use quorate_state::State;
use quorate_state::command::{Actor, CloneAction, CloneResult, Command, Proposal};
use quorate_state::plan_report::Plan;

use crate::host::SimHost;
use crate::host::backups::DOWNLOAD_US;
use crate::host::clone_copies::CloneCopy;
use crate::host::context::SimContext;
use crate::host::folders::{AsideFolder, Writes};
use crate::host::messages::ProposalOrigin;
use crate::host::node_memory::SimNode;
use crate::planted_bugs::BugKind;

const ROUND_INTERVAL_US: u64 = 500_000;
/// A node waits this long for an original that cannot be copied just now.
const COPY_PATIENCE_US: u64 = 8_000_000;

/// `None` while a passing fault stands in the way.
type CopyAttempt = Result<Option<CloneCopy>, &'static str>;

impl SimNode {
    /// Runs on the leader.
    pub(super) fn tend_project_clones(&mut self, host: &SimHost, ctx: &SimContext, now: BootMs) {
        if !ctx.is_site || ctx.now_us < self.next_clone_round_us || !self.replica.has_committed_in_term() {
            return;
        }
        self.next_clone_round_us = ctx.now_us + ROUND_INTERVAL_US;
        if !has_clone_work(&self.state) {
            return;
        }
        let at = host.wall_clock_at(ctx.now_us);
        let mut commands = plan_clones(&self.state, &self.observe_cluster(host, now), at);
        commands.retain(|command| match command {
            Command::SteerClone(_, CloneAction::End { .. }) => !ctx.has_bug(BugKind::ClonesNeverExpire),
            Command::RecordCloneResult(_, CloneResult::ConcludeProof { .. }) => {
                !ctx.has_bug(BugKind::ProofsNeverEnd)
            }
            _ => true,
        });
        let proposals = commands.into_iter().map(|command| Proposal::new(Actor::Planner, at, command));
        self.pending_proposals.extend(proposals.map(|proposal| (proposal, ProposalOrigin::Nobody)));
    }

    /// A folder that an earlier clone of the same name has left is purged, and is never taken up.
    pub(super) fn clear_place_for_clone(&self, host: &mut SimHost, ctx: &mut SimContext, slot: &SlotId) {
        ctx.clone_data.services.insert(slot.service.clone());
        let left = host.disk.folders.in_place.get(slot).map(|folder| folder.mark.generation);
        let is_new = self.state.data_home(slot).is_none();
        if let Some(token) = left.filter(|token| is_new && self.state.is_purged(slot, *token)) {
            host.disk.folders.keep_deleted(slot, token, ctx.now_us);
        }
    }

    /// A real node keeps the folder of a deleted service for days, unless it is purged. Only a clone promises that nothing of
    /// it stays, so other simulated folders are not kept that long. A recovery may have forgotten the purge.
    pub(super) fn keeps_clone_folder(&self, ctx: &SimContext, aside: &AsideFolder) -> bool {
        let Some(token) = aside.deleted_under else { return false };
        ctx.clone_data.services.contains(&aside.slot.service)
            && self.state.cluster.recovery.is_none()
            && (!self.state.is_purged(&aside.slot, token) || ctx.has_bug(BugKind::CloneFoldersAreKept))
    }

    pub(super) fn lacks_clone_data(&self, slot: &SlotId) -> bool {
        self.state
            .find_clone_of(&slot.service)
            .is_some_and(|(_, clone)| clone.order.data != CloneData::Nothing)
            && self.state.find_stack_spec(&slot.service).is_some()
            && self.state.data_home(slot).is_none()
    }

    /// Takes the place of `fetch_backup` for such a slot. It is ready once the dump can be loaded too.
    pub(super) fn fetch_clone_data(
        &mut self,
        host: &SimHost,
        ctx: &mut SimContext,
        order: &PrepareData,
    ) -> Poll<Result<Option<Writes>, &'static str>> {
        let key = (order.slot.clone(), order.generation);
        let began_us = *self.downloads.entry(key.clone()).or_insert(ctx.now_us);
        let Some((name, clone)) = self.state.find_clone_of(&order.slot.service) else { return Poll::Pending };
        if clone.failure.is_some() {
            return Poll::Ready(Err("the clone has failed"));
        }
        if let Some(copy) = ctx.clone_data.copies.get(&key) {
            if copy.dump.is_some() && !self.can_log_in(host, ctx, name) {
                return Poll::Pending;
            }
            return Poll::Ready(Ok((!ctx.has_bug(BugKind::CloneStartsEmpty)).then_some(copy.files)));
        }
        if ctx.now_us < began_us + DOWNLOAD_US {
            return Poll::Pending;
        }
        let attempt = match self.state.find_cloned_backup(&order.slot) {
            Some(id) => self.read_cloned_backup(ctx, &order.slot, id),
            None => self.copy_original(host, ctx, order),
        };
        let why = match attempt {
            Ok(Some(copy)) => {
                let dump = copy.dump.clone().map(|dump| {
                    if ctx.has_bug(BugKind::CloneLacksDatabase) { Default::default() } else { dump }
                });
                ctx.repository.dumps.extend(dump.map(|dump| ((order.slot.clone(), copy.id), dump)));
                ctx.clone_data.copies.insert(key, copy);
                return Poll::Pending;
            }
            Ok(None) if ctx.now_us < began_us + COPY_PATIENCE_US => return Poll::Pending,
            Ok(None) => "its original cannot be read",
            Err(why) => why,
        };
        let failure = CloneAction::Fail { since: clone.since, because: why.to_owned() };
        self.propose_command(host, ctx, Command::SteerClone(name.clone(), failure));
        Poll::Ready(Err(why))
    }

    /// Reads the repository that the clone's own policy names, as a real node does.
    fn read_cloned_backup(&self, ctx: &SimContext, slot: &SlotId, id: BackupId) -> CopyAttempt {
        let policy = self.state.backup_policy(slot).ok_or("its original no longer has backups")?;
        let source = policy.from.as_ref().unwrap_or(&slot.service).first_slot();
        if ctx.now_us < ctx.repository.readable_from_us {
            return Ok(None);
        }
        let found = ctx.repository.find_made(&source, WantedBackup::Id(id));
        let (_, files) = found.ok_or("the repository has no such backup")?;
        let dump = ctx
            .repository
            .dumps
            .get(&(source, id))
            .filter(|_| self.state.find_stack_database(slot).is_some());
        Ok(Some(CloneCopy { id, files: *files, dump: dump.cloned() }))
    }

    fn copy_original(&self, host: &SimHost, ctx: &SimContext, order: &PrepareData) -> CopyAttempt {
        let state = &self.state;
        let original = state.find_copied_original(&order.slot, order.generation);
        let original = original.ok_or("other data were chosen for it")?;
        let home = state.data_home(&original).filter(|home| home.node == host.name);
        let home = home.ok_or("the data of its original are not here")?;
        if state.find_copy_source(&original, home.generation).is_none() {
            return Ok(None);
        }
        let folder = host.disk.folders.find_generation(&original, home.marked_generation());
        let stored = folder.ok_or("the folder of its original is gone")?.writes;
        let files = host.find_process(stored.writer).map_or(stored, |it| Writes::of_process(it, ctx.now_us));
        let mut copy = CloneCopy { id: BackupId(order.generation.revision.0 as u32), files, dump: None };
        if let Some((project, _)) =
            state.find_dumped_database(&original).filter(|_| state.find_stack_database(&order.slot).is_some())
        {
            copy.dump =
                self.dump_database(host, ctx, project).filter(|_| !state.is_dump_held_back(&original));
            return Ok(copy.dump.is_some().then_some(copy));
        }
        Ok(Some(copy))
    }
}

/// Plants the bug that production waits for a clone.
pub(super) fn drop_other_grants(ctx: &SimContext, state: &State, plan: &mut Plan) {
    if ctx.has_bug(BugKind::ClonesComeFirst) && !state.project_clones.is_empty() {
        plan.commands.retain(|command| {
            !matches!(command, Command::Grant { slot, .. } if state.find_clone_of(&slot.service).is_none())
        });
    }
}
