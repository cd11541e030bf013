//! Moves the data of a slot that has no instance: of a stopped service, of a job between its runs, or of an instance
//! that no longer fits where its data are. Nothing writes meanwhile, so one pass of copying is enough. The slot gets no
//! grant from the choice of the target until the move has ended. Such a move is a migration without a source claim, so
//! it shares the copying, the progress and the limits of migrations.

use quorate_model::data::DataSource;
use quorate_model::ids::{NodeId, OperationId, SlotId, Token};

use super::{CommandResult, EntryApplier, refused};
use crate::command::OperationStep;
use crate::{
    MigrationPhase, MigrationRecord, OperationKind, OperationResult, PASS_RUNNING, PASS_STOPPED, PendingData,
    Reply, advise,
};

impl EntryApplier<'_> {
    /// The node from which `migrate` would move only data: the slot has some, and no instance uses them.
    pub(super) fn find_idle_data(&self, slot: &SlotId) -> Option<NodeId> {
        self.state.services.get(&slot.service)?.spec.state.dir.as_ref()?;
        self.state.data_home(slot).filter(|_| !self.state.is_data_in_use(slot)).map(|home| home.node.clone())
    }

    pub(super) fn begin_data_move(
        &mut self,
        slot: &SlotId,
        source: NodeId,
        to: Option<&NodeId>,
        parent: Option<OperationId>,
    ) -> CommandResult {
        self.check_not_moving(slot)?;
        if self.state.nodes.get(&source).is_none_or(|record| record.is_lost()) {
            return Err(refused(
                format!("the data of {slot} are on {source}, which is not reachable"),
                advise!(
                    "{back}, or choose other data: quorate state {slot}",
                    back = self.advise_return(&source)
                ),
            ));
        }
        if to == Some(&source) {
            return Err(refused(
                format!("the data of {slot} are on {source} already"),
                "choose another node",
            ));
        }
        if let Some(to) = to {
            self.check_target(slot, &source, to)?;
        }
        self.check_parent_drain(parent, &source)?;
        self.begin_migration(slot, source, Token::default(), to, parent)
    }

    pub(super) fn advance_data_move(
        &mut self,
        id: OperationId,
        migration: &MigrationRecord,
        step: &OperationStep,
    ) -> CommandResult {
        let slot = &migration.slot;
        let dir = self.require_service(&slot.service)?.spec.state.dir.clone();
        let is_idle = self.find_idle_data(slot).as_ref() == Some(&migration.source);
        match (step, migration.phase, &migration.target, dir) {
            (OperationStep::Prepare { target, .. }, MigrationPhase::Planned, ..) if is_idle => {
                self.check_target(slot, &migration.source, target)?;
                self.change_migration(id, |migration| {
                    migration.target = Some(target.clone());
                    (migration.phase, migration.passes) = (MigrationPhase::Switchover, PASS_RUNNING);
                });
            }
            (OperationStep::Copied { bytes, .. }, MigrationPhase::Switchover, Some(target), Some(dir))
                if is_idle =>
            {
                let copied = self.state.data_home(slot).map(|home| home.marked_generation());
                let pending = PendingData {
                    generation: self.state.current_token(),
                    node: target.clone(),
                    dir,
                    source: DataSource::Copied { operation: id, generation: copied },
                    chosen_by: None,
                };
                self.set_pending_data(slot, Some(pending));
                self.change_migration(id, |migration| {
                    (migration.phase, migration.passes) = (MigrationPhase::Verifying, PASS_STOPPED);
                    migration.bytes = *bytes;
                });
            }
            _ => {
                let because = format!("operation {id} moves only data: {} does not fit", step.describe());
                return Err(refused(because, "look again"));
            }
        }
        self.record_step(id, step);
        Ok(Reply::Accepted)
    }

    /// Ends the move whose target has just had its folder confirmed, if there is one.
    pub(super) fn finish_data_move(&mut self, slot: &SlotId) {
        let Some((id, migration)) = self.migration_of(slot) else { return };
        if migration.moves_only_data() && migration.phase == MigrationPhase::Verifying {
            self.change_migration(id, |migration| migration.phase = MigrationPhase::Done);
            self.end_operation(id, OperationResult::Done);
        }
    }

    /// A move that ends before its copy is confirmed leaves the newest data at its source.
    pub(super) fn abandon_data_move(&mut self, id: OperationId) {
        let Some(OperationKind::Migration(migration)) = self.state.operations.get(&id).map(|it| &it.kind)
        else {
            return;
        };
        let is_its_copy = |pending: &PendingData| matches!(pending.source, DataSource::Copied { operation, .. } if operation == id);
        if migration.moves_only_data() && self.pending_data(&migration.slot).is_some_and(is_its_copy) {
            self.set_pending_data(&migration.slot.clone(), None);
        }
    }
}
