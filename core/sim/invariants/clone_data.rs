//! Checks that each container of a clone starts on files and on a database that continue the moment which was ordered, and
//! never on nothing or on what an earlier clone of the same name has left.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{GroupName, Revision, SlotId};
use quorate_model::project_clone::CloneData;
use quorate_model::spec::Workload;
use quorate_state::command::{Command, DataChange};
use quorate_state::{CloneStage, ProjectClone, State};

use super::database_lookups::{find_claim, name_stack_slot};
use crate::CoverageEvent;
use crate::ground_truth::CheckResult;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::database_server::DatabaseContents;
use crate::host::folders::Writes;
use crate::host::process::SimProcess;

#[derive(Clone, Default)]
pub(super) struct CloneDataChecker {
    /// For each process of a clone's stack, by its serial: the revision of its grant, and what it found in its folder.
    found: BTreeMap<u64, (Revision, Writes)>,
    /// The clones for which an operator has chosen other data, each with the revision that made it.
    rechosen: BTreeSet<(GroupName, Revision)>,
}

/// The files and the dump of each moment that would be right for this clone.
fn list_moments<'a>(
    clone: &ProjectClone,
    slot: &SlotId,
    ctx: &'a SimContext,
) -> Vec<(Writes, Option<&'a DatabaseContents>)> {
    if let CloneData::Backup(id) = clone.order.data {
        let Some(original) = name_stack_slot(&clone.order.original) else { return Vec::new() };
        let backup = ctx.repository.find_made(&original, WantedBackup::Id(id));
        return Vec::from_iter(backup.map(|(_, files)| (*files, ctx.repository.dumps.get(&(original, id)))));
    }
    let copies = ctx.clone_data.copies.iter();
    let own = copies.filter(|((of, generation), _)| of == slot && generation.revision >= clone.since);
    own.map(|(_, copy)| (copy.files, copy.dump.as_ref())).collect()
}

impl CloneDataChecker {
    pub(super) fn observe_commit(&mut self, state: &State, accepted: &[&Command]) {
        for (slot, change) in accepted.iter().filter_map(|command| command.find_data_change()) {
            if let Some((name, clone)) = state.find_clone_of(&slot.service)
                && matches!(change, DataChange::StartEmpty | DataChange::UseCopy { .. })
            {
                self.rechosen.insert((name.clone(), clone.since));
            }
        }
    }

    /// What the folder had before any process of this clone wrote to it.
    fn find_origin(&self, clone: &ProjectClone, mut writes: Writes) -> Writes {
        while let Some((_, earlier)) = self.found.get(&writes.writer).filter(|(at, _)| *at >= clone.since) {
            writes = *earlier;
        }
        writes
    }

    /// A recovery may have put another clone in the place of the one that the hosts have, so a clone that
    /// is older than the last recovery is not judged.
    pub(super) fn check_start(
        &mut self,
        state: &State,
        host: &SimHost,
        process: &SimProcess,
        ctx: &mut SimContext,
    ) -> CheckResult {
        let spec = &process.spec;
        if spec.stack.is_some() {
            self.found.insert(process.serial, (process.token.revision, process.found_writes));
        }
        let Some((name, clone)) = state.find_clone_of(&process.slot.service) else { return Ok(()) };
        let is_judged = matches!(spec.workload, Workload::Container(_))
            && clone.stage == CloneStage::Open
            && clone.order.data != CloneData::Nothing
            && find_claim(state, process).is_some_and(|claim| claim.stop.is_none())
            && state.cluster.recovery.as_ref().is_none_or(|recovery| clone.since > recovery.begun)
            && !self.rechosen.contains(&(name.clone(), clone.since));
        let has_data = spec.stack_owner().is_some() || spec.uses_database.is_some();
        let Some(slot) = name_stack_slot(name).filter(|_| is_judged && has_data) else { return Ok(()) };
        let claimed_id = find_claim(state, process).map(|claim| claim.raft_id);
        // The disk was wiped during the start. Only a container that mounts a volume can notice that, or be harmed by it.
        let has_volume = spec.container_options().volumes.iter().any(|volume| volume.from.is_some());
        if !has_volume && host.disk.folders.list_of_slot(&slot).is_empty() && host.disk.raft_id != claimed_id
        {
            return Ok(());
        }
        let start = format!("{}@{} starts on {}", process.slot, process.token, host.name);
        let origin = self.find_origin(clone, host.disk.folders.writes_in_place(&slot));
        let moments = list_moments(clone, &slot, ctx);
        // A stack that has only a database may begin again with a new folder, which nothing mounts.
        let has_no_files = state.has_only_database(&slot.service);
        let found = moments.iter().rfind(|(files, _)| *files == origin);
        let Some((_, dump)) = found.or(moments.last().filter(|_| has_no_files)) else {
            return Err(format!("{start} with files that began with {origin}, in place of {moments:?}"));
        };
        if let Some(dump) = dump.filter(|_| spec.uses_database.is_some()) {
            let live = ctx.database_server.find_live(name).map(|live| &live.contents);
            if !live.is_some_and(|live| {
                live.rows.starts_with(&dump.rows) && live.migrations.starts_with(&dump.migrations)
            }) {
                return Err(format!("{start} with the database {live:?}, which does not continue {dump:?}"));
            }
            ctx.count_event(CoverageEvent::StartsOnClonedDatabase);
        }
        let is_copied = clone.order.data == CloneData::Present;
        ctx.count_event(if is_copied {
            CoverageEvent::StartsOnCopiedData
        } else {
            CoverageEvent::StartsOnClonedBackup
        });
        Ok(())
    }
}
