//! Gives the backups of state folders what they need of this node.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_backups::{BackupNode, FreezeWitness};
use quorate_copies::bookings::RoomBooking;
use quorate_copies::overrun::CopyPurpose;
use quorate_copies::protocol::{CopyFormat, StatePiece};
use quorate_copies::tree_choice::LiveTree;
use quorate_host::beneath::OpenFolder;
use quorate_host::cluster_time::cluster_now;
use quorate_host::instance_folder::InstanceOwner;
use quorate_host::layout::DataLayout;
use quorate_host::system::{Account, boot_now};
use quorate_model::ids::{AssetName, GroupName, InstanceId, NodeId, SlotId};
use quorate_model::moment::DataMoment;
use quorate_model::room::DiskAmount;
use quorate_state::State;
use quorate_state::command::{Actor, CloneAction, Command, DataChange, Proposal};
use tokio::time::{sleep, timeout};

use crate::context::NodeContext;
use crate::leader::proposals;

const CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);

impl BackupNode for NodeContext {
    fn name(&self) -> &NodeId {
        self.node_id()
    }

    fn layout(&self) -> &DataLayout {
        &self.local_work.layout
    }

    fn state(&self) -> Arc<State> {
        self.applied_state()
    }

    fn is_current(&self, state: &State) -> bool {
        self.leases
            .current()
            .is_some_and(|lease| lease.is_live(boot_now()) && state.revision >= lease.revision)
    }

    fn database_tools(&self) -> Option<&dyn quorate_backups::DatabaseTools> {
        Some(self)
    }

    fn is_stopping(&self) -> bool {
        *self.wakeups.stopping.borrow()
    }

    fn is_healthy(&self, slot: &SlotId) -> bool {
        let state = self.applied_state();
        let reports = self.local_work.instances.as_ref().map(|all| all.list_slots()).unwrap_or_default();
        let members = state.list_stack_members(&slot.service).into_iter().filter(|it| it.wanted_count() > 0);
        let mut awaited = members
            .map(|it| state.first_replica(it))
            .filter(|it| state.finished_run(it).is_none())
            .chain([slot.clone()]);
        awaited.all(|slot| {
            reports.get(&slot).and_then(|it| it.instance.as_ref()).is_some_and(|it| it.is_healthy())
        })
    }

    fn find_account(&self, slot: &SlotId) -> anyhow::Result<Account> {
        Ok(super::state_transfer::state_account(self, slot)?.0)
    }

    fn find_owner(&self, slot: &SlotId) -> InstanceOwner {
        super::state_transfer::state_account(self, slot).map_or(InstanceOwner::Node, |(_, owner)| owner)
    }

    fn read_config(&self, name: &AssetName, version: u64) -> anyhow::Result<Vec<u8>> {
        self.local_work.runtime.block_on(crate::assets::load_stored_config(self, name, version))
    }

    fn book_room(&self, folder: &Path, needed: DiskAmount) -> anyhow::Result<RoomBooking> {
        Ok(super::copy_checks::make_room(self, folder, needed)?)
    }

    fn check_room(&self, folder: &Path, needed: DiskAmount) -> anyhow::Result<()> {
        Ok(super::copy_checks::check_room_for(self, folder, needed)?)
    }

    fn open_state(&self, id: &InstanceId) -> anyhow::Result<OpenFolder> {
        super::standby_source::open_source(self, id)
    }

    fn send_state(
        &self,
        id: &InstanceId,
        trees: &[LiveTree<'_>],
        witness: Option<&dyn FreezeWitness>,
        send: &mut dyn FnMut(usize, StatePiece) -> anyhow::Result<()>,
    ) -> anyhow::Result<DataMoment> {
        super::standby_source::send_copy(
            self,
            id,
            CopyPurpose::Backup,
            CopyFormat::Steps,
            &mut Default::default(),
            (trees, witness),
            send,
        )
    }

    fn explain_wait(&self, id: &InstanceId, why: Option<String>) {
        self.local_work.deleted.inventory.set_outcome(&id.slot, id.token, why);
    }

    fn record_change(&self, slot: &SlotId, change: DataChange) -> bool {
        self.record_command(Command::ChangeData(slot.clone(), change))
    }

    fn steer_clone(&self, clone: &GroupName, action: CloneAction) -> bool {
        self.record_command(Command::SteerClone(clone.clone(), action))
    }
}

impl NodeContext {
    /// Blocks until this node's State has the command. Returns false if that did not happen.
    fn record_command(&self, command: Command) -> bool {
        let proposal = Proposal::new(Actor::Node(self.node_id().clone()), cluster_now(), command);
        let recorded = async {
            let answer = proposals::submit(self, &proposal, CLUSTER_TIMEOUT).await.ok()?;
            answer.result.ok()?;
            while self.applied_state().revision < answer.revision {
                sleep(Duration::from_millis(20)).await;
            }
            Some(())
        };
        self.local_work
            .runtime
            .block_on(async { matches!(timeout(CLUSTER_TIMEOUT, recorded).await, Ok(Some(()))) })
    }
}
