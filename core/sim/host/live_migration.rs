//! Live migration of virtual machines between simulated hosts.
//!
//! As with real engines, the source ends its machine only after the target confirms that it has a complete, paused
//! copy. If a message is lost, the machine keeps running on the source or stays paused on the target, so it never runs
//! on both.

use quorate_model::ids::OperationId;
use quorate_model::observation::{ExitKind, InstancePhase, TransferOutcome};
use quorate_model::units::BootMs;
use quorate_state::OperationKind;

use crate::CoverageEvent;
use crate::host::context::SimContext;
use crate::host::folders::Writes;
use crate::host::messages::{MigrationMessage, SimEvent, SimMessage};
use crate::host::node_memory::SimNode;
use crate::host::{SimHost, guard};

impl SimNode {
    pub(crate) fn receive_migration_message(
        &mut self,
        host: &mut SimHost,
        ctx: &mut SimContext,
        sender: usize,
        operation: OperationId,
        talk: MigrationMessage,
    ) {
        let me = host.index;
        let answer = |ctx: &mut SimContext, talk| {
            ctx.send_message(me, sender, SimMessage::LiveMigration { operation, message: talk });
        };
        match talk {
            // Delay the request: a node that does not know of the migration yet would restart the machine after it
            // left.
            MigrationMessage::Request { slot, token } if !self.is_migrating_live(operation) => {
                let history = ctx.disk_histories[sender];
                let message = SimMessage::LiveMigration {
                    operation,
                    message: MigrationMessage::Request { slot, token },
                };
                ctx.schedule_after(50_000, SimEvent::Deliver { from: sender, history, to: me, message });
            }
            MigrationMessage::Request { slot, token } => {
                let known = host.guard_state.registry.get(&slot);
                let runs =
                    known.filter(|known| known.token == token && known.phase == InstancePhase::Running);
                if let Some(serial) = runs.map(|known| known.serial)
                    && !host.is_engine_hung(ctx.now_us)
                {
                    answer(ctx, MigrationMessage::Sent { serial });
                }
            }
            MigrationMessage::Sent { serial } => {
                if self.is_transfer_pending(operation) && !host.disk.is_full(ctx.now_us) {
                    host.guard_state.arrived_machines.insert(operation);
                    answer(ctx, MigrationMessage::Received { serial });
                }
            }
            MigrationMessage::Received { serial } => {
                let Some(content) =
                    host.find_process(serial).map(|process| Writes::of_process(process, ctx.now_us))
                else {
                    return;
                };
                guard::end_process(host, ctx, serial, ExitKind::Moved);
                self.needs_reconcile = true;
                ctx.count_event(CoverageEvent::MachinesMoved);
                ctx.record_fetch(me, sender, operation);
                answer(ctx, MigrationMessage::Released { content });
            }
            MigrationMessage::Released { content } => {
                let ours =
                    self.transfers.iter_mut().find(|one| one.operation == operation && one.outcome.is_none());
                if let Some(transfer) =
                    ours.filter(|_| host.guard_state.arrived_machines.contains(&operation))
                {
                    transfer.outcome = Some(TransferOutcome::Complete { digest: String::new() });
                    host.disk.staged_copies.insert(operation, content);
                    self.next_heartbeat = BootMs(0);
                }
            }
        }
    }

    /// Cancels a transfer, unless the machine has already arrived. An arrived machine has left its source or is about
    /// to, so the source's reply decides the outcome.
    pub(crate) fn cancel_transfer(&mut self, host: &SimHost, operation: OperationId) {
        let pending =
            self.transfers.iter_mut().find(|one| one.operation == operation && one.outcome.is_none());
        if let Some(transfer) = pending.filter(|_| !host.guard_state.arrived_machines.contains(&operation)) {
            transfer.outcome = Some(TransferOutcome::Failed("called off".to_owned()));
            self.needs_reconcile = true;
        }
    }

    /// True if this node's State shows the operation as a live migration.
    fn is_migrating_live(&self, operation: OperationId) -> bool {
        let kind = self.state.operations.get(&operation).map(|operation| &operation.kind);
        matches!(kind, Some(OperationKind::Migration(migration)) if migration.live.is_some())
    }

    fn is_transfer_pending(&self, operation: OperationId) -> bool {
        self.transfers.iter().any(|one| one.operation == operation && one.outcome.is_none())
    }
}
