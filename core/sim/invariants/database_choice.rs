//! Checks that the files and the database on which a container runs belong to one choice.
//!
//! Each container writes a row beside the files of its stack. Files that were written after a row need a database with that
//! row, and the files of a backup need the dump of that backup. No database is exchanged under a running container.
//!
//! A recovery may have lost the record of an exchange, so only what is granted after the last one is judged.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::data::DataSource;
use quorate_model::data_backup::BackupId;
use quorate_model::ids::GroupName;
use quorate_state::command::{Command, DataChange, DatabaseChange};
use quorate_state::{DatabaseTenure, State};

use super::database_lookups::name_stack_slot;
use super::recoveries::{is_before_recovery, is_recovery};
use crate::CoverageEvent;
use crate::ground_truth::CheckResult;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::database_server::ServerContents;
use crate::host::folders::Writes;
use crate::host::process::SimProcess;

#[derive(Clone, Default)]
struct ProjectWrites {
    /// The serial of each container, and what the files of its stack had when it wrote.
    rows: Vec<(u64, Writes)>,
    /// The backup whose files the next container finds.
    restored: Option<BackupId>,
}

#[derive(Clone, Default)]
pub(super) struct ChoiceChecker {
    /// What each process of a stack found in its folder, by its serial.
    found: BTreeMap<u64, Writes>,
    projects: BTreeMap<GroupName, ProjectWrites>,
    /// The serials of the databases that an exchange has replaced.
    replaced: BTreeSet<u64>,
}

impl ChoiceChecker {
    pub(super) fn forget_all(&mut self) {
        self.projects.clear();
    }

    pub(super) fn observe_start(&mut self, process: &SimProcess) {
        if process.spec.stack.is_some() {
            self.found.insert(process.serial, process.found_writes);
        }
    }

    pub(super) fn observe_commit(
        &mut self,
        before: &State,
        after: &State,
        accepted: &[&Command],
        ctx: &SimContext,
    ) {
        if is_recovery(before, after) {
            self.forget_all();
            return;
        }
        for (project, record) in after.project_databases.iter() {
            let Some(slot) = name_stack_slot(project) else { continue };
            let own = self.projects.entry(project.clone()).or_default();
            let is_mixed_on_request = accepted.iter().any(|command| {
                matches!(command, Command::ChangeData(named, DataChange::ChangeDatabase(DatabaseChange::Use(_))) if *named == slot)
            });
            if is_mixed_on_request
                || before.find_wanted_database(&slot).is_some()
                || record.tenure == DatabaseTenure::Purging
            {
                *own = ProjectWrites::default();
            }
            let pending = before.data.get(&slot).and_then(|data| data.pending.as_ref());
            let is_confirmed =
                |generation| after.data_home(&slot).is_some_and(|home| home.generation == generation);
            let Some(pending) = pending.filter(|pending| is_confirmed(pending.generation)) else { continue };
            let restored = ctx.repository.installed.get(&(slot.clone(), pending.generation)).copied();
            if restored.is_some() || pending.chosen_by.is_some() {
                own.restored = restored;
            } else if matches!(pending.source, DataSource::Local { .. }) {
                // `max_loss: all` accepts whichever folder the node has, and so does a first start.
                own.rows.clear();
            }
        }
    }

    /// True if the folder of this running stack has a later write than that one.
    fn has_written_after(&self, stack: &SimProcess, wanted: Writes) -> bool {
        let mut writes = Writes { writer: stack.serial, last: u64::MAX };
        while writes.writer != wanted.writer {
            let Some(earlier) = self.found.get(&writes.writer) else { return false };
            writes = *earlier;
        }
        writes.last > wanted.last
    }

    pub(super) fn check_start(
        &mut self,
        state: &State,
        project: &GroupName,
        host: &SimHost,
        process: &SimProcess,
        ctx: &SimContext,
    ) -> CheckResult {
        let slot = name_stack_slot(project);
        let stack = host.processes.iter().find(|other| Some(&other.slot) == slot.as_ref());
        let live = ctx.database_server.find_live(project);
        let stack = stack.filter(|stack| !is_before_recovery(state, stack.token));
        let Some((stack, live)) = stack.zip(live) else { return Ok(()) };
        let own = self.projects.entry(project.clone()).or_default();
        own.rows.push((process.serial, Writes::of_process(stack, ctx.now_us)));
        let start = format!("{}@{} starts", process.slot, process.token);
        if let Some(backup) = own.restored.take().filter(|backup| live.backup != Some(*backup)) {
            return Err(format!(
                "{start} on the files of the backup {backup}, and the database of {:?}",
                live.backup
            ));
        }
        let has_row =
            |serial| live.contents.rows.contains(serial) || live.contents.migrations.contains(serial);
        let mut rows = self.projects[project].rows.iter();
        match rows.find(|(serial, writes)| !has_row(serial) && self.has_written_after(stack, *writes)) {
            Some((serial, writes)) => Err(format!(
                "{start} on files from after {writes}, and on a database without the row that process {serial} wrote then"
            )),
            None => Ok(()),
        }
    }

    /// `users` are the running containers of the project.
    pub(super) fn check_order(
        &mut self,
        state: &State,
        project: &GroupName,
        (before, after): (&ServerContents, &ServerContents),
        users: &[&SimProcess],
        ctx: &mut SimContext,
    ) -> CheckResult {
        let find_live = |server: &ServerContents| Some(server.get(project)?.find_live()?.serial);
        let Some((old, new)) = find_live(before).zip(find_live(after)).filter(|(old, new)| old != new) else {
            return Ok(());
        };
        self.replaced.insert(old);
        let is_return = self.replaced.contains(&new);
        ctx.count_event(if is_return {
            CoverageEvent::DatabasesReturned
        } else {
            CoverageEvent::DatabasesExchanged
        });
        match users.iter().find(|user| !is_before_recovery(state, user.token)) {
            Some(user) => {
                Err(format!("the database of {project} is exchanged while {}@{} runs", user.slot, user.token))
            }
            None => Ok(()),
        }
    }
}
