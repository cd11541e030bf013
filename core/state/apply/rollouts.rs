//! Applies rollout stages, operators' actions on rollouts, and rollbacks. Stages are recorded from feature level 6.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_formats::sentences::{describe_request, describe_rollback};
use quorate_formats::spec::RunDigest;
use quorate_model::event_kinds::DeployCause;
use quorate_model::ids::{OperationId, ServiceName, SlotId, Token, Version};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::ServiceSpec;

use super::{CommandResult, EntryApplier, limits, refused, truncate_text};
use crate::command::{OperationStep, RolloutAction};
use crate::{
    OperationKind, OperationResult, ReleaseTurn, Reply, RollbackValues, RolloutProgress, RolloutStage,
    ServiceRecord, slot_range,
};

impl EntryApplier<'_> {
    pub(super) fn has_rollout_stages(&self) -> bool {
        self.state.level >= FeatureLevel::V0_4
    }

    /// Resets the rollout progress for a new version. Must be called before the new record is stored.
    pub(super) fn reset_progress(&mut self, new: &ServiceRecord, cause: DeployCause) {
        let name = &new.spec.name;
        let Some(old) = self.state.services.get(name).filter(|_| self.has_rollout_stages()) else { return };
        let previous = self.state.last_good_version(name).unwrap_or(old.version);
        let is_running = self.state.slots.range(slot_range(name)).any(|(_, slot)| !slot.claims.is_empty());
        // A restart, or a return to the last good version, needs no canaries and has no version to roll back to.
        let way_back = new.spec.rolled_back_to(old.spec_of(previous));
        let change = self.state.find_member_change(name).map(|(.., change)| change);
        let is_queued = change.is_some_and(|it| it.turn == ReleaseTurn::Waiting && it.keeps_serving);
        let is_rollback = cause == DeployCause::Rollback;
        let is_new = (!is_rollback || is_queued) && !way_back.has_same_instance_spec(&new.spec);
        let canaries = if is_new && !is_running && !is_queued {
            self.choose_canaries_in_gap(new)
        } else {
            BTreeSet::new()
        };
        let stage = match self.state.group_rules(&new.spec) {
            Some(rules) if is_queued && is_new && !is_rollback && !rules.is_open_at(self.at) => {
                RolloutStage::Scheduled
            }
            _ if is_queued && is_new => RolloutStage::Queued,
            _ if change.is_some_and(|it| !it.keeps_serving && it.turn != ReleaseTurn::Through) => {
                RolloutStage::Replacing
            }
            _ if !canaries.is_empty() => RolloutStage::Canary,
            _ if !is_new || !is_running => RolloutStage::Replacing,
            Some(rules) if !rules.is_open_at(self.at) => RolloutStage::Scheduled,
            Some(_) | None => first_working_stage(new),
        };
        self.pause_rest_of_group(name);
        let progress = RolloutProgress {
            stage,
            canaries,
            previous: is_new.then_some(previous),
            ..RolloutProgress::default()
        };
        self.state.rollouts.insert(name.clone(), progress);
    }

    /// A version needs its approval even if it arrives while all instances await their successors. Its canaries are
    /// chosen at once, because it may be the repair of a version that cannot start.
    fn choose_canaries_in_gap(&self, new: &ServiceRecord) -> BTreeSet<u32> {
        let Some(policy) = new.spec.update.filter(|policy| policy.needs_approval) else {
            return BTreeSet::new();
        };
        let mut slots = self.state.slots.range(slot_range(&new.spec.name));
        let awaits_successor =
            slots.any(|(slot, record)| record.last_ended.is_some() && self.state.is_slot_wanted(slot));
        if !awaits_successor || self.state.level < FeatureLevel::V0_12 {
            return BTreeSet::new();
        }
        let ordinals: BTreeSet<u32> = self.state.replica_slots(new).map(|slot| slot.ordinal).collect();
        ordinals.into_iter().rev().take(policy.canary as usize).collect()
    }

    /// True if the newest version is not yet allowed on all instances.
    pub(super) fn is_unpromoted(&self, name: &ServiceName) -> bool {
        self.state
            .rollouts
            .get(name)
            .is_some_and(|progress| progress.stage < RolloutStage::Replacing || progress.is_paused)
    }

    /// Queues a rollout that has not begun behind the new rollout of an earlier service in its group, such as a fix.
    pub(super) fn queue_again(&mut self, name: &ServiceName) -> Option<Reply> {
        self.state.rollouts.get(name).filter(|progress| progress.stage < RolloutStage::Canary)?;
        self.state.rollouts.update(name, |progress| progress.first_of_group = None);
        self.end_rollouts(name, &OperationResult::Released("its group was deployed again".to_owned()));
        self.begin_rollout(name, self.state.services.get(name)?.version).ok()
    }

    /// Queues the rollouts that one file begins in a group. They run one after another, and roll back together.
    pub(super) fn queue_by_group(&mut self, specs: &[Arc<ServiceSpec>], replies: &[Reply]) {
        let mut firsts = BTreeMap::new();
        for (spec, reply) in specs.iter().zip(replies) {
            let (Some(group), Reply::Began(id)) = (&spec.group, reply) else { continue };
            // A release gives the turns itself.
            if self.state.candidates.contains_key(group) {
                continue;
            }
            let first = *firsts.entry(group).or_insert(*id);
            self.state.rollouts.update(&spec.name, |progress| {
                progress.first_of_group = Some(first);
                if first != *id && progress.previous.is_some() {
                    progress.stage = progress.stage.min(RolloutStage::Queued);
                }
            });
        }
    }

    /// The other services of the group that were deployed together with this one, and have not been deployed since.
    fn list_companions(&self, name: &ServiceName) -> Vec<ServiceName> {
        let Some(first) = self.state.rollouts.get(name).and_then(|progress| progress.first_of_group) else {
            return Vec::new();
        };
        let same = self
            .state
            .rollouts
            .iter()
            .filter(|(other, progress)| *other != name && progress.first_of_group == Some(first));
        same.map(|(other, _)| other.clone()).collect()
    }

    /// If this service's rollout is unfinished, pauses the rollouts that wait behind it, so they do not start by
    /// themselves.
    fn pause_rest_of_group(&mut self, name: &ServiceName) {
        if self.state.rollouts.get(name).is_some_and(|progress| progress.stage != RolloutStage::Done) {
            for other in self.list_companions(name) {
                self.state
                    .rollouts
                    .update(&other, |progress| progress.is_paused |= progress.stage < RolloutStage::Canary);
            }
        }
    }

    pub(super) fn note_rollout_end(&mut self, name: &ServiceName, is_done: bool) {
        self.state.rollouts.update(name, |progress| {
            (progress.is_paused, progress.watched) = Default::default();
            if is_done {
                progress.stage = RolloutStage::Done;
            }
        });
        self.pause_rest_of_group(name);
    }

    /// Takes the promotion of a failed version back, so that the slots which it has not reached keep their version
    /// through moves and failovers. The others count as its canaries, because it may have converted their data.
    pub(super) fn confine_failed_version(&mut self, name: &ServiceName, failed: Version) {
        let Some(service) = self.state.services.get(name) else { return };
        let Some(progress) = self.state.rollouts.get(name) else { return };
        // The old instance was never stopped, so the failed spare has nothing to stand in for.
        if service.swaps_slots() && service.version == failed && progress.stage == RolloutStage::Canary {
            let working = self.state.find_working_version(service, progress);
            self.state.rollouts.update(name, |it| (it.stage, it.previous) = (RolloutStage::Queued, working));
            return;
        }
        if self.state.level < FeatureLevel::V0_12
            || service.version != failed
            || progress.stage != RolloutStage::Replacing
        {
            return;
        }
        let Some(working) = self.state.find_working_version(service, progress) else { return };
        let is_untouched = |slot: &SlotId| {
            let claims = self.state.slots.get(slot).map_or(&[][..], |record| &record.claims);
            let mut specs = claims.iter().map(|claim| service.spec_of(claim.version));
            !claims.is_empty() && specs.all(|spec| spec.has_same_instance_spec(service.spec_of(working)))
        };
        let (untouched, reached): (Vec<SlotId>, Vec<SlotId>) =
            self.state.replica_slots(service).partition(is_untouched);
        self.state.rollouts.update(name, |progress| {
            progress.previous = Some(working);
            if !untouched.is_empty() {
                progress.stage = RolloutStage::Canary;
                progress.canaries = reached.iter().map(|slot| slot.ordinal).collect();
            }
        });
    }

    /// Stops a claim. A stop planned by a rollout is refused if the rollout was paused or ended in the meantime.
    pub(super) fn stop_for_operation(
        &mut self,
        slot: &SlotId,
        token: Token,
        because: &str,
        by: Option<OperationId>,
    ) -> CommandResult {
        let operation = by.and_then(|id| self.state.operations.get(&id));
        let rollout = operation.filter(|operation| matches!(operation.kind, OperationKind::Rollout(_)));
        let Some((rollout, progress)) = rollout.zip(self.state.rollouts.get(&slot.service)) else {
            return self.stop_claim(slot, token, because);
        };
        if rollout.ended.is_some() || progress.is_paused {
            return Err(refused(format!("the rollout of {} does not go on", slot.service), "look again"));
        }
        let is_canary = progress.stage == RolloutStage::Canary;
        let reply = self.stop_claim(slot, token, because)?;
        if is_canary {
            self.state.rollouts.update(&slot.service, |progress| progress.canaries.insert(slot.ordinal));
        }
        Ok(reply)
    }

    pub(super) fn steer_rollout(&mut self, name: &ServiceName, action: RolloutAction) -> CommandResult {
        self.require_service(name)?;
        if action == RolloutAction::Undo
            && let Some(project) = self.state.find_undone_project(name).cloned()
        {
            return self.roll_back_project(&project, None, RollbackValues::Today);
        }
        let is_scheduled =
            self.state.rollouts.get(name).is_some_and(|it| it.stage == RolloutStage::Scheduled);
        if let Some((project, ..)) = self.state.find_member_change(name)
            && action == RolloutAction::Promote
            && !is_scheduled
        {
            self.check_release_backup_made(project)?;
        }
        let step = match action {
            RolloutAction::Pause => OperationStep::Pause,
            RolloutAction::Resume => OperationStep::Resume,
            RolloutAction::Promote if self.state.held_job_version(name).is_some() => {
                self.begin_turn_early(name);
                self.release_job(name);
                return Ok(Reply::Accepted);
            }
            RolloutAction::Promote => {
                self.check_spare_needs_approval(name)?;
                OperationStep::Promote
            }
            RolloutAction::Undo => {
                return self.undo_rollout(name, &describe_request(&self.requester_name()));
            }
        };
        let id = self.state.running_rollout(name);
        let id = id.ok_or_else(|| {
            refused(format!("no rollout of {name} is under way"), format!("see `quorate why {name}`"))
        })?;
        self.advance_rollout(id, name, &step)
    }

    pub(super) fn advance_rollout(
        &mut self,
        id: OperationId,
        name: &ServiceName,
        step: &OperationStep,
    ) -> CommandResult {
        let before = self.state.rollouts.get(name).cloned().unwrap_or_default();
        let mut progress = before.clone();
        match step {
            OperationStep::Watch(found) => {
                progress.watched.extend(found.iter().map(|run| (run.ordinal, *run)));
                self.restart_watch(name);
            }
            OperationStep::Pause => progress.is_paused = true,
            OperationStep::Resume => progress.is_paused = false,
            OperationStep::Promote => {
                progress.is_paused &= self.operator.is_none();
                if self.operator.is_some() && progress.stage != RolloutStage::Scheduled {
                    self.begin_turn_early(name);
                }
                progress.stage = match progress.stage {
                    RolloutStage::Scheduled if self.state.awaits_release_turn(name) => RolloutStage::Queued,
                    RolloutStage::Scheduled if progress.first_of_group.is_some() => RolloutStage::Queued,
                    RolloutStage::Scheduled | RolloutStage::Queued => {
                        first_working_stage(self.require_service(name)?)
                    }
                    RolloutStage::Replacing if self.operator.is_none() => RolloutStage::Done,
                    later => later.max(RolloutStage::Replacing),
                };
            }
            OperationStep::RollBack { because } => {
                return self.undo_rollout(name, because).or_else(|why| {
                    let because = truncate_text(
                        &format!("the way back is refused ({why}): {because}"),
                        limits::TEXT_BYTES,
                    );
                    self.end_operation(id, OperationResult::Failed(because));
                    Ok(Reply::Accepted)
                });
            }
            _ => {
                return Err(refused(
                    format!("operation {id} is a rollout: {} does not fit", step.describe()),
                    "look again",
                ));
            }
        }
        if progress == before {
            return Ok(Reply::Unchanged);
        }
        if before.stage == RolloutStage::Canary && progress.stage == RolloutStage::Replacing {
            self.promote_spare(name);
        }
        self.state.rollouts.insert(name.clone(), progress);
        self.release_group_jobs(name);
        if let Some(project) = self.state.project_of(name).cloned() {
            self.give_turns(&project);
        }
        Ok(self.record_step(id, step))
    }

    /// Rolls back to the last good version, together with the services that were deployed with this one.
    pub(super) fn undo_rollout(&mut self, name: &ServiceName, because: &str) -> CommandResult {
        let companions = self.list_companions(name);
        let previous = self.state.rollouts.get(name).map(|progress| progress.previous);
        if previous == Some(None) {
            let because = format!(
                "the newest version of {name} is a restart or a rollback; there is nothing to go back to"
            );
            return Err(refused(because, format!("name a version: quorate rollback {name} --to N")));
        }
        let reply = self.restore_version(name, previous.flatten(), because)?;
        for other in companions {
            let is_running = self.state.services.get(&other).is_some_and(|service| !service.stopped);
            if let Some(to) =
                self.state.rollouts.get(&other).and_then(|progress| progress.previous).filter(|_| is_running)
            {
                // A service that cannot roll back, such as one that is being deleted, does not block the others.
                drop(self.restore_version(
                    &other,
                    Some(to),
                    &format!("{name} of its group went back: {because}"),
                ));
            }
        }
        Ok(reply)
    }

    pub(super) fn roll_back_on_request(
        &mut self,
        name: &ServiceName,
        to: Option<Version>,
        values: RollbackValues,
    ) -> CommandResult {
        if let Some(project) =
            self.state.find_project(name).filter(|_| self.state.level >= FeatureLevel::V0_13)
            && self.state.releases_of(&project).next().is_some()
        {
            return self.roll_back_project(&project, to.map(|number| number.0), values);
        }
        if self.state.find_stack_spec(name).is_some() {
            return self.roll_back_stack(name, to, values);
        }
        self.restore_with_values(name, to, values, &describe_request(&self.requester_name()))
    }

    fn restore_version(&mut self, name: &ServiceName, to: Option<Version>, because: &str) -> CommandResult {
        self.restore_with_values(name, to, RollbackValues::Earlier, because)
    }

    fn restore_with_values(
        &mut self,
        name: &ServiceName,
        to: Option<Version>,
        values: RollbackValues,
        because: &str,
    ) -> CommandResult {
        let old = self.require_live_service(name)?;
        let spec = self.state.spec_for_asked_rollback(name, to, values)?;
        self.check_spec(&spec, old.exclusive)?;
        self.state.check_lone_rollback(&spec)?;
        self.check_deployed_relations(std::slice::from_ref(&spec))?;
        self.with_volumes_and_routes(std::slice::from_ref(&spec), |entry| {
            entry.store_rollback(&spec, old, because)
        })
    }

    pub(super) fn store_rollback(
        &mut self,
        spec: &Arc<ServiceSpec>,
        old: ServiceRecord,
        because: &str,
    ) -> CommandResult {
        let name = &spec.name;
        if old.spec.has_same_instance_spec(spec) {
            return self.redeploy_service(spec, old.exclusive, old, DeployCause::Rollback);
        }
        let because = truncate_text(because, limits::TEXT_BYTES);
        let rollback = (self.state.revision, describe_rollback(old.version, &because));
        self.end_rollouts(name, &OperationResult::RolledBack(because));
        let reply = self.redeploy_service(spec, old.exclusive, old, DeployCause::Rollback)?;
        self.state.rollouts.update(name, |progress| progress.rollback = Some(rollback));
        Ok(reply)
    }
}

fn first_working_stage(service: &ServiceRecord) -> RolloutStage {
    if service.swaps_slots() || service.spec.update.is_some_and(|policy| policy.canary > 0) {
        RolloutStage::Canary
    } else {
        RolloutStage::Replacing
    }
}
