//! Checks that an accepted `rollback --with-data` leads to the earlier code on the data from before the migration, and that
//! no step runs again.
//!
//! A rollback is judged until an operator asks something else of its project. It may be given up only for an image that
//! cannot be fetched, and where any restore is: if the stack's node is lost or returns, or while the stack is moved.

use std::collections::BTreeMap;

use quorate_model::data::DataSource;
use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::ids::{GroupName, ServiceName, SlotId};
use quorate_state::command::{Command, DataChange, DataRollbackOrder, DatabaseAction};
use quorate_state::{DataRollbackStage, OperationKind, ReleaseMembers, State};

use super::recoveries::is_recovery;
use crate::CoverageEvent;
use crate::ground_truth::CheckResult;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::database_server::is_migration;
use crate::host::images::{ImageFlaw, image_of};
use crate::host::process::SimProcess;

#[derive(Clone)]
struct JudgedRollback {
    slot: SlotId,
    members: ReleaseMembers,
    backup: BackupId,
    /// The release that has taken the backup before its steps.
    taken_by: Option<u64>,
    is_done: bool,
}

#[derive(Clone, Default)]
pub(super) struct DataRollbackChecker {
    judged: BTreeMap<GroupName, JudgedRollback>,
    /// The first release with the image of each step, by the step's serial.
    step_releases: BTreeMap<u64, u64>,
}

/// True if the command may rightly change what the project runs, or keep its rollback from ending.
fn is_about(state: &State, command: &Command, project: &GroupName) -> bool {
    let is_member = |name: &ServiceName| {
        name.as_str() == project.as_str()
            || state.services.get(name).is_some_and(|service| service.spec.group.as_ref() == Some(project))
    };
    if let Some((slot, change)) = command.find_data_change() {
        return is_member(&slot.service) && *change != DataChange::RequestBackup;
    }
    match command {
        Command::Deploy { spec } => spec.group.as_ref() == Some(project),
        Command::DeployRelease { order, .. } => order.project == *project,
        Command::DeployServices { specs } | Command::DeployWithData { specs, .. } => {
            specs.iter().any(|spec| spec.group.as_ref() == Some(project))
        }
        Command::StopService { service }
        | Command::DeleteService { service }
        | Command::PurgeService { service }
        | Command::Restart { service }
        | Command::Scale { service, .. }
        | Command::RollBack { service, .. }
        | Command::ChangeHold(service, _)
        | Command::SteerRollout { service, .. } => is_member(service),
        Command::Migrate { slot, .. } => is_member(&slot.service),
        Command::SetGroupRules { group, .. } | Command::SteerDatabase(group, DatabaseAction::CreateEmpty) => {
            group == project
        }
        Command::SetBackupSettings(_) | Command::ChangeAsset(..) => true,
        _ => false,
    }
}

fn is_moving(state: &State, slot: &SlotId) -> bool {
    let mut running = state.operations.values().filter(|operation| operation.ended.is_none());
    running.any(|it| matches!(&it.kind, OperationKind::Migration(migration) if migration.slot == *slot))
}

fn has_other_image(rollback: &JudgedRollback, process: &SimProcess) -> bool {
    let member = rollback.members.get(&process.slot.service);
    member.is_some_and(|member| image_of(&member.spec) != image_of(&process.spec))
}

impl DataRollbackChecker {
    pub(super) fn forget_all(&mut self) {
        self.judged.clear();
    }

    pub(super) fn observe_start(&mut self, state: &State, process: &SimProcess) {
        let project = process.spec.uses_database.as_ref().filter(|_| is_migration(&process.spec));
        let Some(project) = project else { return };
        let has_image = |members: &ReleaseMembers| {
            members.get(&process.slot.service).is_some_and(|it| image_of(&it.spec) == image_of(&process.spec))
        };
        let first = state.releases_of(project).filter(|(_, release)| has_image(&release.members)).last();
        self.step_releases.extend(first.map(|(number, _)| (process.serial, number)));
    }

    fn begin(&mut self, state: &State, DataRollbackOrder { slot, release, change, .. }: &DataRollbackOrder) {
        let DataChange::RestoreStack { wanted: WantedBackup::Id(backup), .. } = change else { return };
        let Some((project, _)) = state.find_dumped_database(slot) else { return };
        let Some(members) = state.find_release(project, *release).map(|it| it.members.clone()) else {
            return;
        };
        let taken_by =
            state.release_backups_of(project).find(|(.., id)| id == backup).map(|(number, ..)| number);
        let judged =
            JudgedRollback { slot: slot.clone(), members, backup: *backup, taken_by, is_done: false };
        self.judged.insert(project.clone(), judged);
    }

    pub(super) fn check_commit(
        &mut self,
        before: &State,
        after: &State,
        accepted: &[&Command],
        ctx: &mut SimContext,
    ) -> CheckResult {
        // A project that is deleted and deployed again numbers its releases anew, and a recovery may reuse numbers.
        if is_recovery(before, after)
            || before.releases.keys().any(|(project, _)| after.releases_of(project).next().is_none())
        {
            self.step_releases.clear();
        }
        for command in accepted {
            self.judged.retain(|project, _| !is_about(before, command, project));
            if let Command::RollBackWithData(order) = command {
                ctx.count_event(CoverageEvent::DataRollbacksBegun);
                self.begin(before, order);
            }
        }
        // A recovery may have forgotten the rollback. A failover may have lost the files of a step, which then runs again.
        self.judged.retain(|_, rollback| {
            let pending = after.data.get(&rollback.slot).and_then(|data| data.pending.as_ref());
            let is_failover = pending.is_some_and(|pending| {
                matches!(pending.source, DataSource::Local { .. })
                    || after
                        .standbys
                        .get(&rollback.slot)
                        .is_some_and(|it| it.takeover.as_ref().is_some_and(|it| it.node == pending.node))
            });
            !(is_recovery(before, after) || (rollback.is_done && is_failover))
        });
        for (project, record) in after.data_rollbacks.iter() {
            let Some(rollback) = self.judged.get_mut(project) else { continue };
            // A node that a recovery has set back shows the record of an earlier rollback again.
            if before.data_rollbacks.get(project) == Some(record) {
                continue;
            }
            rollback.is_done = record.stage == DataRollbackStage::Done;
            if record.stage != DataRollbackStage::Dropped {
                continue;
            }
            ctx.count_event(CoverageEvent::DataRollbacksDropped);
            let lacks_image =
                rollback.members.values().any(|it| ImageFlaw::of(&it.spec) == Some(ImageFlaw::Missing));
            let is_lost = [before, after].iter().any(|state| state.is_data_home_lost(&rollback.slot));
            if !is_lost && !is_moving(after, &rollback.slot) && !lacks_image {
                let refusal = after.restore_requests.get(&rollback.slot).and_then(|it| it.refusal.as_ref());
                return Err(format!("the rollback of {project} is given up unasked: {refusal:?}"));
            }
            self.judged.remove(project);
        }
        Ok(())
    }

    pub(super) fn check_start(
        &self,
        state: &State,
        project: &GroupName,
        process: &SimProcess,
        ctx: &mut SimContext,
    ) -> CheckResult {
        let Some(rollback) = self.judged.get(project).filter(|rollback| rollback.is_done) else {
            return Ok(());
        };
        ctx.count_event(CoverageEvent::StartsAfterDataRollback);
        let start = format!("after the rollback of {project}, {}@{} starts", process.slot, process.token);
        if is_migration(&process.spec) {
            return Err(format!("{start} again"));
        }
        if has_other_image(rollback, process) {
            let current = state.current_release(project).map(|(number, _)| number);
            return Err(format!("{start} with {:?}, in release {current:?}", image_of(&process.spec)));
        }
        let schema = ctx.database_server.find_live(project).map(|live| &live.contents.migrations);
        let dump = ctx.repository.dumps.get(&(rollback.slot.clone(), rollback.backup));
        let is_later = |step: &u64| {
            self.step_releases
                .get(step)
                .zip(rollback.taken_by)
                .is_some_and(|(release, first)| *release >= first)
        };
        if schema != dump.map(|dump| &dump.migrations)
            || schema.is_some_and(|steps| steps.iter().any(is_later))
        {
            return Err(format!("{start} on the schema of the steps {schema:?}; its backup has {dump:?}"));
        }
        Ok(())
    }

    /// Liveness has judged that all wanted work runs, so a stack that runs has to be through its rollback.
    pub(super) fn check_settled(&self, state: &State, hosts: &[SimHost]) -> CheckResult {
        let processes = || hosts.iter().flat_map(|host| &host.processes);
        for (project, rollback) in &self.judged {
            let runs = processes().any(|process| process.slot == rollback.slot);
            if runs && !rollback.is_done && state.find_open_restore(&rollback.slot).is_none() {
                return Err(format!(
                    "{project} runs without its rollback: {:?}",
                    state.data_rollbacks.get(project)
                ));
            }
            if let Some(late) =
                processes().find(|process| rollback.is_done && has_other_image(rollback, process))
            {
                return Err(format!(
                    "after the rollback of {project}, {} runs {:?}",
                    late.slot,
                    image_of(&late.spec)
                ));
            }
        }
        Ok(())
    }
}
