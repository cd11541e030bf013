//! Moves virtual machines between simulated hosts while they run, as two engines do: the target confirms that it has
//! the whole machine before the source ends it. If a message is lost, the machine runs on at the source or stays paused
//! at the target.

use crate::ids::{OperationId, SlotId, Token};
use crate::observation::{ExitKind, InstancePhase, TransferOutcome};
use crate::sim::CoverageEvent;
use crate::sim::host::SimHost;
use crate::sim::host::context::{SimContext, SimEvent, SimMessage};
use crate::sim::host::folders::Writes;
use crate::sim::host::guard;
use crate::sim::host::node::SimNode;
use crate::state::OperationKind;
use crate::units::BootMs;

/// What the engines of two hosts send one another.
#[derive(Debug, Clone)]
pub(in crate::sim) enum MigrationMessage {
    /// Asks for the machine.
    Request { slot: SlotId, token: Token },
    /// The whole machine, paused.
    Sent { serial: u64 },
    /// The machine has arrived and is paused.
    Received { serial: u64 },
    /// The source has ended the machine, whose disk held these writes.
    Released { content: Writes },
}

impl SimNode {
    pub(in crate::sim) fn receive_migration_message(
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
            // A node that does not know of the migration yet would restart the machine after it has left.
            MigrationMessage::Request { slot, token } if !self.is_migrating_live(operation) => {
                let (history, message) = (
                    ctx.disk_histories[sender],
                    SimMessage::LiveMigration {
                        operation,
                        message: MigrationMessage::Request { slot, token },
                    },
                );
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

    /// A machine that is paused here has left its source or is about to: the source tells which.
    pub(in crate::sim) fn cancel_transfer(&mut self, host: &SimHost, operation: OperationId) {
        let comes = self.transfers.iter_mut().find(|one| one.operation == operation && one.outcome.is_none());
        if let Some(transfer) = comes.filter(|_| !host.guard_state.arrived_machines.contains(&operation)) {
            transfer.outcome = Some(TransferOutcome::Failed("called off".to_owned()));
            self.needs_reconcile = true;
        }
    }

    /// Does its State say that a machine is being copied for that operation?
    fn is_migrating_live(&self, operation: OperationId) -> bool {
        let kind = self.state.operations.get(&operation).map(|operation| &operation.kind);
        matches!(kind, Some(OperationKind::Migration(migration)) if migration.live.is_some())
    }

    fn is_transfer_pending(&self, operation: OperationId) -> bool {
        self.transfers.iter().any(|one| one.operation == operation && one.outcome.is_none())
    }
}
