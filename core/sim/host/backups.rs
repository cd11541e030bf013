//! The repository of backups, and how a simulated node gets a backup from it. State decides when one is needed. The
//! backups are those of a lost cluster: a simulated node makes none.

use std::collections::BTreeMap;
use std::task::Poll;

use quorate_model::data_backup::{BackupId, BackupNews, DataBackup};
use quorate_model::effect::PrepareData;
use quorate_model::ids::{SlotId, Token};
use quorate_model::units::WallMs;
use quorate_state::BackupNeed;
use quorate_state::command::{Actor, Command, DataChange, Proposal};

use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::folders::Writes;
use crate::host::messages::{ProposalOrigin, SimMessage};
use crate::host::node_memory::SimNode;
use crate::planted_bugs::BugKind;

/// Long enough for a fault to strike in the middle of a download.
const DOWNLOAD_US: u64 = 800_000;

#[derive(Debug, Clone, Default)]
pub(crate) struct SimRepository {
    pub(crate) backups: BTreeMap<SlotId, Writes>,
    /// It cannot be read before this true time.
    pub(crate) readable_from_us: u64,
}

impl SimNode {
    /// What takes the place of an empty folder in this preparation, if anything, or why the preparation fails.
    pub(super) fn fetch_backup(
        &mut self,
        host: &SimHost,
        ctx: &mut SimContext,
        PrepareData { slot, generation, .. }: &PrepareData,
    ) -> Poll<Result<Option<Writes>, &'static str>> {
        let Some(need) = self.state.find_backup_need(slot, *generation) else { return Poll::Ready(Ok(None)) };
        if need == BackupNeed::FirstStart && host.disk.folders.writes_in_place(slot).last > 0 {
            return Poll::Ready(Ok(None));
        }
        if ctx.now_us < ctx.repository.readable_from_us {
            let is_careless = ctx.has_bug(BugKind::UnreadableIsEmpty);
            return Poll::Ready(if is_careless { Ok(None) } else { Err("its repository cannot be read") });
        }
        let Some(backup) = ctx.repository.backups.get(slot).copied() else {
            let is_chosen = matches!(need, BackupNeed::Chosen(_));
            return Poll::Ready(if is_chosen { Err("the repository has no backup") } else { Ok(None) });
        };
        let began_us = *self.downloads.entry((slot.clone(), *generation)).or_insert(ctx.now_us);
        if began_us == ctx.now_us {
            self.report_backup(host, ctx, slot, *generation);
        }
        if need == BackupNeed::ExistingData {
            return Poll::Ready(Err("its backups may be newer than the existing data"));
        }
        if ctx.now_us < began_us + DOWNLOAD_US { Poll::Pending } else { Poll::Ready(Ok(Some(backup))) }
    }

    /// Tells the cluster of the backup, so that an operator can choose it.
    fn report_backup(&self, host: &SimHost, ctx: &mut SimContext, slot: &SlotId, generation: Token) {
        let leader = self.replica.leader.and_then(|id| ctx.host_by_raft_id(id));
        let Some((leader, policy)) = leader.zip(self.state.backup_policy(slot)) else { return };
        let other_cluster = Some("lost".to_owned());
        let backup = DataBackup { id: BackupId(1), at: WallMs(0), bytes: 1, generation, other_cluster };
        let news = BackupNews::Listed(vec![backup]);
        let change = DataChange::RecordBackups { generation, repository: policy.repository_of(slot), news };
        let command = Command::ChangeData(slot.clone(), change);
        let proposal = Proposal::new(Actor::Node(host.name.clone()), host.wall_clock_at(ctx.now_us), command);
        let origin = ProposalOrigin::Nobody;
        ctx.send_message(
            host.index,
            leader,
            SimMessage::Propose { proposal: Box::new(proposal), origin, hops: 1 },
        );
    }
}
