//! The repository of backups, and how a simulated node gets a backup from it. State decides when one is needed.

use std::collections::BTreeMap;
use std::task::Poll;

use quorate_model::data_backup::{BackupId, BackupNews, DataBackup, WantedBackup};
use quorate_model::effect::PrepareData;
use quorate_model::ids::{SlotId, Token};
use quorate_model::units::WallMs;
use quorate_state::command::{Actor, Command, DataChange, Proposal};
use quorate_state::{BackupNeed, BackupSteps};

use crate::CoverageEvent;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::database_server::DatabaseContents;
use crate::host::folders::Writes;
use crate::host::messages::{ProposalOrigin, SimMessage};
use crate::host::node_memory::SimNode;
use crate::planted_bugs::BugKind;

/// Long enough for a fault to strike in the middle of a download.
pub(super) const DOWNLOAD_US: u64 = 800_000;

#[derive(Debug, Clone, Default)]
pub(crate) struct SimRepository {
    /// The backups that a lost cluster has left.
    pub(crate) backups: BTreeMap<SlotId, Writes>,
    /// The backups that this cluster has made, the oldest first.
    pub(crate) made: BTreeMap<SlotId, Vec<(DataBackup, Writes)>>,
    /// What the tags of those backups say about steps.
    pub(crate) steps: BTreeMap<SlotId, BackupSteps>,
    /// The databases of projects that those backups have.
    pub(crate) dumps: BTreeMap<(SlotId, BackupId), DatabaseContents>,
    /// The backup with which each generation has begun.
    pub(crate) installed: BTreeMap<(SlotId, Token), BackupId>,
    /// It cannot be read before this true time.
    pub(crate) readable_from_us: u64,
}

impl SimRepository {
    pub(crate) fn find_made(&self, slot: &SlotId, wanted: WantedBackup) -> Option<&(DataBackup, Writes)> {
        let mut made = self.made.get(slot)?.iter();
        made.rfind(|(backup, _)| wanted == WantedBackup::Latest || wanted == WantedBackup::Id(backup.id))
    }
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
        // A download from before the stop is on the disk, so it outlasts a restart.
        let is_downloaded = self.state.find_download_node(slot) == Some(&host.name);
        if !is_downloaded && ctx.now_us < ctx.repository.readable_from_us {
            let is_careless = ctx.has_bug(BugKind::UnreadableIsEmpty);
            return Poll::Ready(if is_careless { Ok(None) } else { Err("its repository cannot be read") });
        }
        let wanted = if let BackupNeed::Chosen(wanted) = need { wanted } else { WantedBackup::Latest };
        if ctx.has_bug(BugKind::RestoreKeepsData) && matches!(need, BackupNeed::Chosen(_)) {
            return Poll::Ready(Ok(Some(host.disk.folders.writes_in_place(slot))));
        }
        let first = slot.service.first_slot();
        let slot = if self.state.is_database(&slot.service) { &first } else { slot };
        let (own, writes) = ctx.repository.find_made(slot, wanted).cloned().unzip();
        let Some(backup) = writes.or(ctx.repository.backups.get(slot).copied()) else {
            let is_chosen = matches!(need, BackupNeed::Chosen(_));
            return Poll::Ready(if is_chosen { Err("the repository has no backup") } else { Ok(None) });
        };
        if need == BackupNeed::FirstStart {
            match self.state.takes_first_backup(slot, backup.last > 0) {
                Ok(true) => {}
                Ok(false) => return Poll::Ready(Ok(None)),
                Err(_) => {
                    return Poll::Ready(Err(
                        "its database was kept, and is newer than the files in its backup",
                    ));
                }
            }
        }
        let began_us = *self.downloads.entry((slot.clone(), *generation)).or_insert(ctx.now_us);
        if began_us == ctx.now_us {
            self.report_backup(host, ctx, slot, *generation, own);
        }
        if need == BackupNeed::ExistingData {
            return Poll::Ready(Err("its backups may be newer than the existing data"));
        }
        if !is_downloaded && ctx.now_us < began_us + DOWNLOAD_US {
            Poll::Pending
        } else {
            Poll::Ready(Ok(Some(backup)))
        }
    }

    /// Tells the cluster of the backup, so that an operator can choose it. `own` is set if this cluster made it.
    fn report_backup(
        &self,
        host: &SimHost,
        ctx: &mut SimContext,
        slot: &SlotId,
        generation: Token,
        own: Option<DataBackup>,
    ) {
        let Some(policy) = self.state.backup_policy(slot) else { return };
        ctx.count_event(CoverageEvent::BackupsFetched);
        let other_cluster = Some("lost".to_owned());
        let backup = DataBackup { id: BackupId(1), at: WallMs(0), bytes: 1, generation, other_cluster };
        let news = own.map_or_else(|| BackupNews::Listed(vec![backup]), BackupNews::Restoring);
        let change = DataChange::RecordBackups { generation, repository: policy.repository_of(slot), news };
        self.propose_data_change(host, ctx, slot, change);
    }

    pub(super) fn propose_data_change(
        &self,
        host: &SimHost,
        ctx: &mut SimContext,
        slot: &SlotId,
        change: DataChange,
    ) {
        self.propose_command(host, ctx, Command::ChangeData(slot.clone(), change));
    }

    pub(super) fn propose_command(&self, host: &SimHost, ctx: &mut SimContext, command: Command) {
        let Some(leader) = self.replica.leader.and_then(|id| ctx.host_by_raft_id(id)) else { return };
        let proposal = Proposal::new(Actor::Node(host.name.clone()), host.wall_clock_at(ctx.now_us), command);
        let origin = ProposalOrigin::Nobody;
        ctx.send_message(
            host.index,
            leader,
            SimMessage::Propose { proposal: Box::new(proposal), origin, hops: 1 },
        );
    }
}
