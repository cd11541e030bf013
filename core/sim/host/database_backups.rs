//! What simulated nodes do for the backups of a database: the primary makes them, and the seed's node answers a restore.

use quorate_model::data_backup::{BackupId, BackupNews, DataBackup};
use quorate_model::ids::InstanceId;
use quorate_state::command::DataChange;

use crate::CoverageEvent;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::folders::Writes;
use crate::host::node_memory::SimNode;

/// A backup is stored as a member that never ran, under a serial that no process gets.
const FIRST_BACKUP_SERIAL: u64 = 1 << 60;

impl SimNode {
    pub(super) fn tend_database(&self, host: &SimHost, ctx: &mut SimContext) {
        let round = self.state.primaries.keys().find_map(|name| self.state.name_database_round(name));
        let Some(round) = round.filter(|_| ctx.random.has_chance(30)) else { return };
        let first = &round.slot;
        if let Some(request) = self.state.find_open_restore(first)
            && let Some((seed, home)) = self.state.find_next_seed(&first.service)
            && *home == host.name
        {
            let (slot, found) = match ctx.repository.find_made(first, request.wanted) {
                Some((backup, _)) => (seed, Ok(backup.id)),
                None => (first, Err("there is no such backup".to_owned())),
            };
            self.propose_data_change(
                host,
                ctx,
                slot,
                DataChange::AnswerRestore { request: request.token, found },
            );
        }
        if let Some(change) = self.back_up_database(host, ctx, &round) {
            self.propose_data_change(host, ctx, first, change);
        }
    }

    fn back_up_database(
        &self,
        host: &SimHost,
        ctx: &mut SimContext,
        round: &InstanceId,
    ) -> Option<DataChange> {
        let at = host.wall_clock_at(ctx.now_us);
        self.state.find_backup_time(&round.slot).filter(|due| *due <= at)?;
        let repository = self.state.backup_policy(&round.slot)?.repository_of(&round.slot);
        let primary = self.state.find_backup_primary(&round.slot.service)?;
        let process = host
            .processes
            .iter()
            .find(|process| process.slot == primary.slot && process.token == primary.token)?;
        let copy = ctx.members.get(&process.serial).filter(|member| member.leads.is_some())?.to_backup();
        ctx.count_event(CoverageEvent::BackupsMade);
        let made = ctx.repository.made.entry(round.slot.clone()).or_default();
        let (id, generation) = (BackupId(made.len() as u32 + 1), round.token);
        let writes = Writes { writer: FIRST_BACKUP_SERIAL + u64::from(id.0), last: 1 };
        ctx.members.insert(writes.writer, copy);
        made.push((DataBackup { id, at, bytes: 1, generation, other_cluster: None }, writes));
        let backups = made.iter().rev().map(|(backup, _)| backup.clone()).collect();
        let news = BackupNews::Made { backups, is_final: false, pruning_failure: None };
        Some(DataChange::RecordBackups { generation, repository, news })
    }
}
