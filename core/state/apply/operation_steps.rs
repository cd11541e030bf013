//! Applies the steps of operations. A step is accepted only if the operation's step counter is the one that the planner
//! saw, and the step is valid in the current phase. So a change of leader cannot repeat a step.

use quorate_formats::events::describe_copied;
use quorate_model::ids::OperationId;

use crate::apply::{CommandResult, EntryApplier, limits, refused, truncate_text};
use crate::command::OperationStep;
use crate::event::Event;
use crate::{
    FencePhase, FenceRecord, MigrationPhase, MigrationRecord, Operation, OperationKind, OperationNote,
    OperationResult, Rejection, Reply,
};

impl EntryApplier<'_> {
    pub(super) fn advance_operation(
        &mut self,
        id: OperationId,
        from: u32,
        step: &OperationStep,
    ) -> CommandResult {
        let operation = self.require_running_operation(id)?.clone();
        if operation.step != from {
            return Err(refused(
                format!("operation {id} is at step {}, not at {from} any more", operation.step),
                "look again",
            ));
        }
        match (&operation.kind, step) {
            (OperationKind::Migration(migration), _) => {
                self.advance_migration(id, &operation, migration, step)
            }
            (OperationKind::Fence(fence), _) => self.advance_fence(id, &operation, fence, step),
            (OperationKind::Drain(drain), OperationStep::Finish) => {
                if let Some((slot, _)) = self.state.claims_on_node(&drain.node).next() {
                    return Err(refused(
                        format!("{} still holds {slot}", drain.node),
                        "wait until it has moved",
                    ));
                }
                self.finish_operation(id, step, OperationResult::Done)
            }
            (OperationKind::Rollout(rollout), OperationStep::Finish) => {
                let older =
                    crate::apply::services::slots_of(self.state, &rollout.service).into_iter().find(|slot| {
                        let claims = self.state.slots.get(slot).map_or(&[][..], |record| &record.claims);
                        claims.iter().any(|claim| {
                            claim.version < rollout.version && !self.state.is_written_off(slot, claim)
                        })
                    });
                if let Some(slot) = older {
                    return Err(refused(
                        format!("{slot} still has an older copy"),
                        "wait until it is replaced",
                    ));
                }
                self.finish_operation(id, step, OperationResult::Done)
            }
            (OperationKind::Drain(_) | OperationKind::Rollout(_), OperationStep::Fail { because }) => self
                .finish_operation(
                    id,
                    step,
                    OperationResult::Failed(truncate_text(because, limits::TEXT_BYTES)),
                ),
            (OperationKind::Rollout(rollout), _) if self.has_rollout_stages() => {
                self.advance_rollout(id, &rollout.service, step)
            }
            (OperationKind::Drain(_) | OperationKind::Rollout(_), _) => {
                Err(reject_step(id, &operation.kind, step))
            }
        }
    }

    fn advance_migration(
        &mut self,
        id: OperationId,
        operation: &Operation,
        migration: &MigrationRecord,
        step: &OperationStep,
    ) -> CommandResult {
        use MigrationPhase::{Copying, Planned, Preparing, RollingBack, Switchover, Verifying};
        match (step, migration.phase) {
            (OperationStep::Fail { .. }, _) if migration.moves_only_data() && operation.cancelling => {
                self.finish_operation(id, step, OperationResult::Cancelled)
            }
            (OperationStep::Finish, _)
                if migration.is_source_untouched()
                    && self.state.level >= quorate_model::level::FeatureLevel::V0_10 =>
            {
                let why = format!("{} can stay on {}", migration.slot, migration.source);
                self.finish_operation(id, step, OperationResult::Released(why))
            }
            _ if migration.moves_only_data() && !matches!(step, OperationStep::Fail { .. }) => {
                self.advance_data_move(id, migration, step)
            }
            (OperationStep::Prepare { target, live }, Planned | Preparing | Copying)
                if !migration.has_left_source() =>
            {
                self.check_target(&migration.slot, &migration.source, target)?;
                let version = match live {
                    true => Some(self.require_claim(&migration.slot, migration.source_token)?.version),
                    false => None,
                };
                let phase = if *live || self.has_source_state(migration) { Copying } else { Preparing };
                self.apply_migration_step(id, step, |migration| {
                    migration.target = Some(target.clone());
                    migration.live = version;
                    migration.phase = phase;
                    (migration.passes, migration.bytes) = (0, 0);
                })
            }
            (OperationStep::Copied { pass, bytes, .. }, Copying | Switchover | RollingBack) => {
                self.check_copy_pass(id, migration, *pass)?;
                self.apply_migration_step(id, step, |migration| {
                    migration.passes = *pass;
                    migration.bytes = migration.bytes.saturating_add(*bytes);
                })
            }
            (OperationStep::Switchover, Preparing | Copying) => self.begin_switchover(id, migration, step),
            (OperationStep::Verify { .. }, Switchover) if migration.granted.is_some() => {
                self.apply_migration_step(id, step, |migration| migration.phase = Verifying)
            }
            (OperationStep::RollBack { because }, Switchover | Verifying) => {
                self.begin_rollback(id, migration, because, step)
            }
            (OperationStep::Finish, Verifying) => {
                self.change_migration(id, |migration| migration.phase = MigrationPhase::Done);
                self.finish_operation(id, step, OperationResult::Done)
            }
            (OperationStep::Finish, RollingBack) => {
                if !self.is_back_at_source(migration) {
                    return Err(refused(
                        format!("{} is not given back to {} yet", migration.slot, migration.source),
                        "grant it there first",
                    ));
                }
                let why = migration.rollback.clone().unwrap_or_default();
                self.change_migration(id, |migration| migration.phase = MigrationPhase::RolledBack);
                self.finish_operation(id, step, OperationResult::RolledBack(why))
            }
            (OperationStep::Fail { .. }, Copying) if operation.cancelling => {
                self.finish_operation(id, step, OperationResult::Cancelled)
            }
            (OperationStep::Fail { because }, _) => self.finish_operation(
                id,
                step,
                OperationResult::Failed(truncate_text(because, limits::TEXT_BYTES)),
            ),
            _ => Err(reject_step(id, &operation.kind, step)),
        }
    }

    /// Copy passes must come in order. The final copy and the copy back are accepted only after the claim whose data
    /// they copy has ended, because its instance could otherwise write after the copy.
    fn check_copy_pass(
        &self,
        id: OperationId,
        migration: &MigrationRecord,
        pass: u32,
    ) -> Result<(), Rejection> {
        if pass != migration.passes + 1 {
            return Err(refused(
                format!("operation {id} has {} passes, and {pass} is not the next", migration.passes),
                "look again",
            ));
        }
        let running = match migration.phase {
            MigrationPhase::Switchover => Some(migration.source_token),
            MigrationPhase::RollingBack => migration.granted,
            MigrationPhase::Planned
            | MigrationPhase::Preparing
            | MigrationPhase::Copying
            | MigrationPhase::Verifying
            | MigrationPhase::Done
            | MigrationPhase::RolledBack => None,
        };
        match running.filter(|token| self.require_claim(&migration.slot, *token).is_ok()) {
            None => Ok(()),
            Some(token) => Err(refused(
                format!("{}@{token} has not ended: its state may still change", migration.slot),
                "copy once it has stopped",
            )),
        }
    }

    /// Orders the source to stop. From here on, the slot runs again only under a new grant, to the target or the
    /// source.
    fn begin_switchover(
        &mut self,
        id: OperationId,
        migration: &MigrationRecord,
        step: &OperationStep,
    ) -> CommandResult {
        let slot = &migration.slot;
        let claim = self.require_claim(slot, migration.source_token)?;
        let Some(target) = &migration.target else {
            return Err(refused(format!("operation {id} has no target yet"), "look again"));
        };
        // A live-migrated machine that is already on the target continues there, even if the target was cordoned since.
        if !migration.has_left_source() {
            self.check_target(slot, &migration.source, target)?;
        }
        if migration.passes == 0 && (migration.live.is_some() || self.has_source_state(migration)) {
            return Err(refused(format!("the state of {slot} is not copied yet"), "copy it first"));
        }
        if claim.stop.is_none() {
            if self.decided_slots.contains(slot) {
                return Err(refused(format!("{slot} was decided on in this entry already"), "look again"));
            }
            self.order_stop(slot, migration.source_token, &format!("operation {id} moves it to {target}"));
        }
        self.apply_migration_step(id, step, |migration| migration.phase = MigrationPhase::Switchover)
    }

    /// Orders the target's claim, if any, to stop. The source gets a new grant once that claim has ended.
    fn begin_rollback(
        &mut self,
        id: OperationId,
        migration: &MigrationRecord,
        because: &str,
        step: &OperationStep,
    ) -> CommandResult {
        let slot = &migration.slot;
        let granted = migration
            .granted
            .filter(|token| self.require_claim(slot, *token).is_ok_and(|claim| claim.stop.is_none()));
        if let Some(token) = granted {
            if self.decided_slots.contains(slot) {
                return Err(refused(format!("{slot} was decided on in this entry already"), "look again"));
            }
            self.order_stop(slot, token, &format!("operation {id} rolls back: {because}"));
        }
        let because = truncate_text(because, limits::TEXT_BYTES);
        self.apply_migration_step(id, step, |migration| {
            migration.phase = MigrationPhase::RollingBack;
            migration.rollback = Some(because);
        })
    }

    /// True if the rollback has granted the slot to the source again.
    fn is_back_at_source(&self, migration: &MigrationRecord) -> bool {
        migration
            .granted
            .and_then(|token| self.require_claim(&migration.slot, token).ok())
            .is_some_and(|claim| claim.node == migration.source)
    }

    fn has_source_state(&self, migration: &MigrationRecord) -> bool {
        self.has_state(&migration.slot, migration.source_token)
    }

    fn advance_fence(
        &mut self,
        id: OperationId,
        operation: &Operation,
        fence: &FenceRecord,
        step: &OperationStep,
    ) -> CommandResult {
        let cancelling = operation.cancelling && fence.phase != FencePhase::Proven;
        match step {
            OperationStep::FenceAttempt { by, attempt, level, method }
                if fence.phase != FencePhase::Proven =>
            {
                self.check_fence_attempt(id, fence, by, (*attempt, *level, *method))?;
                self.apply_fence_step(id, step, |fence| {
                    fence.phase = FencePhase::Running;
                    fence.by_node = Some(by.clone());
                    (fence.attempt, fence.level, fence.method) = (*attempt, *level, *method);
                })
            }
            OperationStep::FenceFailed { output } if fence.phase == FencePhase::Running => self
                .apply_fence_step(id, step, |fence| {
                    fence.by_node = None;
                    fence.output = truncate_text(output, limits::TEXT_BYTES);
                }),
            OperationStep::FenceProven { output } if fence.phase == FencePhase::Running => {
                self.check_fence_target(fence)?;
                let methods = self
                    .require_node(&fence.node)?
                    .facts
                    .fencing
                    .get(fence.level as usize)
                    .map_or(0, Vec::len);
                // All methods of a level must succeed: a node with two power supplies is off only when both are.
                let has_more_methods = fence.method as usize + 1 < methods;
                self.apply_fence_step(id, step, |fence| {
                    fence.by_node = None;
                    fence.output = truncate_text(output, limits::TEXT_BYTES);
                    fence.method += u32::from(has_more_methods);
                })?;
                if !has_more_methods {
                    self.commit_fence_proof(id, fence);
                }
                Ok(Reply::Accepted)
            }
            OperationStep::PowerOn { by, attempt, method } if fence.phase == FencePhase::Proven => {
                self.check_fence_attempt(id, fence, by, (*attempt, fence.level, *method))?;
                self.apply_fence_step(id, step, |fence| {
                    fence.by_node = Some(by.clone());
                    (fence.attempt, fence.method) = (*attempt, *method);
                })
            }
            OperationStep::PoweredOn { output } | OperationStep::FenceFailed { output }
                if fence.phase == FencePhase::Proven && fence.by_node.is_some() =>
            {
                self.apply_fence_step(id, step, |fence| {
                    fence.by_node = None;
                    fence.output = truncate_text(output, limits::TEXT_BYTES);
                    fence.method += u32::from(matches!(step, OperationStep::PoweredOn { .. }));
                })
            }
            OperationStep::Finish if fence.phase == FencePhase::Proven => {
                self.finish_operation(id, step, OperationResult::Done)
            }
            OperationStep::Fail { .. } if cancelling => {
                self.set_fence_phase(id, FencePhase::Released);
                self.finish_operation(id, step, OperationResult::Cancelled)
            }
            OperationStep::Fail { because } if fence.phase != FencePhase::Proven => {
                self.set_fence_phase(id, FencePhase::Failed);
                self.finish_operation(
                    id,
                    step,
                    OperationResult::Failed(truncate_text(because, limits::TEXT_BYTES)),
                )
            }
            OperationStep::FenceFailed { .. }
            | OperationStep::FenceProven { .. }
            | OperationStep::PowerOn { .. }
            | OperationStep::PoweredOn { .. }
            | OperationStep::Fail { .. }
            | OperationStep::Prepare { .. }
            | OperationStep::Copied { .. }
            | OperationStep::Switchover
            | OperationStep::Verify { .. }
            | OperationStep::RollBack { .. }
            | OperationStep::FenceAttempt { .. }
            | OperationStep::Watch(_)
            | OperationStep::Promote
            | OperationStep::Pause
            | OperationStep::Resume
            | OperationStep::Finish => Err(reject_step(id, &operation.kind, step)),
        }
    }

    /// A node may be fenced only while it is lost in the lease epoch for which the fencing began.
    fn check_fence_target(&self, fence: &FenceRecord) -> Result<(), Rejection> {
        let record = self.require_node(&fence.node)?;
        if record.is_lost() && record.lease_epoch == fence.lease_epoch {
            return Ok(());
        }
        Err(refused(
            format!("{} is not lost in lease epoch {}", fence.node, fence.lease_epoch),
            "it is committed lost first",
        ))
    }

    fn check_fence_attempt(
        &self,
        id: OperationId,
        fence: &FenceRecord,
        by: &quorate_model::ids::NodeId,
        (attempt, level, method): (u32, u32, u32),
    ) -> Result<(), Rejection> {
        self.check_fence_target(fence)?;
        if self.require_node(by)?.is_lost() || by == &fence.node {
            return Err(refused(format!("{by} cannot fence {}", fence.node), "let another node do it"));
        }
        if attempt != fence.attempt + 1 {
            return Err(refused(
                format!("operation {id} is at attempt {}, and {attempt} is not the next", fence.attempt),
                "look again",
            ));
        }
        let methods = self.require_node(&fence.node)?.facts.fencing.get(level as usize);
        if methods.is_none_or(|methods| method as usize >= methods.len()) {
            return Err(refused(
                format!("{} has no fence method {method} at level {level}", fence.node),
                "look again",
            ));
        }
        Ok(())
    }

    fn apply_fence_step(
        &mut self,
        id: OperationId,
        step: &OperationStep,
        change: impl FnOnce(&mut FenceRecord),
    ) -> CommandResult {
        self.change_operation(id, |operation| {
            if let OperationKind::Fence(fence) = &mut operation.kind {
                change(fence);
            }
        });
        Ok(self.record_step(id, step))
    }

    fn apply_migration_step(
        &mut self,
        id: OperationId,
        step: &OperationStep,
        change: impl FnOnce(&mut MigrationRecord),
    ) -> CommandResult {
        self.change_migration(id, change);
        Ok(self.record_step(id, step))
    }

    fn finish_operation(
        &mut self,
        id: OperationId,
        step: &OperationStep,
        result: OperationResult,
    ) -> CommandResult {
        self.add_to_history(id, step);
        self.end_operation(id, result);
        Ok(Reply::Accepted)
    }

    pub(super) fn record_step(&mut self, id: OperationId, step: &OperationStep) -> Reply {
        if let Some(what) = self.add_to_history(id, step) {
            self.emit_event(Event::OperationAdvanced { operation: id, what });
        }
        Reply::Accepted
    }

    /// Appends the step to the operation's history and increments its step counter.
    fn add_to_history(&mut self, id: OperationId, step: &OperationStep) -> Option<String> {
        let note = OperationNote { at: self.at, step: truncate_step(step) };
        self.change_operation(id, |operation| {
            operation.step += 1;
            operation.history.push(note);
            if operation.history.len() > limits::OPERATION_NOTES {
                operation.history.remove(0);
            }
            format!("{}: {}", operation.kind.describe(), step.describe())
        })
    }
}

fn reject_step(id: OperationId, kind: &OperationKind, step: &OperationStep) -> Rejection {
    let phase = match kind {
        OperationKind::Migration(migration) => migration.phase.name(),
        OperationKind::Fence(fence) => fence.phase.name(),
        OperationKind::Drain(_) | OperationKind::Rollout(_) => "under way",
    };
    refused(format!("operation {id} is {phase}: {} does not fit", step.describe()), "look again")
}

/// A step with its texts cut to what State keeps.
fn truncate_step(step: &OperationStep) -> OperationStep {
    let cut = |text: &String| truncate_text(text, limits::TEXT_BYTES);
    match step {
        OperationStep::Copied { pass, bytes, digest } => OperationStep::Copied {
            pass: *pass,
            bytes: *bytes,
            digest: truncate_text(digest, limits::NAME_BYTES),
        },
        OperationStep::RollBack { because } => OperationStep::RollBack { because: cut(because) },
        OperationStep::FenceFailed { output } => OperationStep::FenceFailed { output: cut(output) },
        OperationStep::FenceProven { output } => OperationStep::FenceProven { output: cut(output) },
        OperationStep::PoweredOn { output } => OperationStep::PoweredOn { output: cut(output) },
        OperationStep::Fail { because } => OperationStep::Fail { because: cut(because) },
        OperationStep::Prepare { .. }
        | OperationStep::Switchover
        | OperationStep::Verify { .. }
        | OperationStep::FenceAttempt { .. }
        | OperationStep::PowerOn { .. }
        | OperationStep::Watch(_)
        | OperationStep::Promote
        | OperationStep::Pause
        | OperationStep::Resume
        | OperationStep::Finish => step.clone(),
    }
}

impl OperationStep {
    /// Describes the step. Events and rejections store these words, so they never change.
    pub fn describe(&self) -> String {
        match self {
            OperationStep::Prepare { target, live: false } => format!("{target} is chosen"),
            OperationStep::Prepare { target, live: true } => {
                format!("{target} is chosen; the machine runs on while it is copied")
            }
            OperationStep::Copied { pass, bytes, .. } => describe_copied(*bytes, pass),
            OperationStep::Switchover => "the source is told to stop".to_owned(),
            OperationStep::Verify { paused: None } => "the new copy's health is watched".to_owned(),
            OperationStep::Verify { paused: Some(paused) } => {
                format!("the machine goes on there after a pause of {} ms", paused.0)
            }
            OperationStep::RollBack { because } => format!("rolls back: {because}"),
            OperationStep::FenceAttempt { by, attempt, level, .. } => {
                format!("{by} makes attempt {attempt}, level {}", level + 1)
            }
            OperationStep::FenceFailed { output } => format!("the attempt proved nothing: {output}"),
            OperationStep::FenceProven { output } => format!("read back as off: {output}"),
            OperationStep::PowerOn { by, .. } => format!("{by} switches it on again"),
            OperationStep::PoweredOn { output } => format!("switched on: {output}"),
            OperationStep::Watch(found) => match found[..] {
                [one] => format!("instance {} is healthy, and has to stay so", one.ordinal),
                _ => format!("{} instances are healthy, and have to stay so", found.len()),
            },
            OperationStep::Promote => "promoted".to_owned(),
            OperationStep::Pause => "paused".to_owned(),
            OperationStep::Resume => "resumed".to_owned(),
            OperationStep::Finish => "finished".to_owned(),
            OperationStep::Fail { because } => format!("failed: {because}"),
        }
    }
}
