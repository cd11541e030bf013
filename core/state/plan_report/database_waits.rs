//! The reasons why a container waits for its project's database, or a new password for its instances, and their wording.

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{GroupName, ServiceName, SlotId};
use quorate_model::project_database::DatabaseName;
use quorate_model::project_database::faults::FaultExplanation;

use super::WaitCause;
use super::macros::worded;
use super::reasons::WaitReason;
use crate::command::DatabaseAction;
use crate::{Act, Advice, Advises};

worded! {
    pub enum DatabaseWait {
        NotOwned(project: GroupName) =>
            "it uses the database of {project}, which has none; deploy {project} with x-quorate.database";
        NotShared { project: GroupName, service: ServiceName } =>
            "{project} does not share its database with {service}; add its project to x-quorate.database.shared_with";
        NoPrimary { server: ServiceName, name: DatabaseName } =>
            "the database {name} is in {server}, which has no primary; see quorate why {server}";
        Preparing { server: ServiceName, name: DatabaseName } => "{server} is preparing the database {name}";
        Purging { server: ServiceName, name: DatabaseName } =>
            "{server} first erases the earlier database {name}, which was purged";
        Missing { project: GroupName, server: ServiceName, name: DatabaseName, has_backups: bool }
            where way = advise_on_loss(project, *has_backups) =>
            "{server} no longer has the database {name}. {way}";
        Fault(explanation: FaultExplanation) => "{explanation}";
    }

    /// Why the server still accepts the old password of a project.
    pub enum RotationWait {
        Server(wait: DatabaseWait) where way = wait => "{wait}";
        Logins(server: ServiceName) => "{server} is changing the logins";
        Change(service: ServiceName) => "{service} first has to finish its release or restart";
        Replacing(slot: SlotId) => "{slot} has the old password until it is replaced or has ended";
        LeftOver(slot: SlotId) where restart = Act::Restart(slot.service.clone()) =>
            "{slot} was not replaced, so the old password stays valid; to replace it: {restart}";
    }
}

impl DatabaseWait {
    pub fn into_cause(self) -> WaitCause {
        let ends_by_itself =
            matches!(self, Self::NoPrimary { .. } | Self::Preparing { .. } | Self::Purging { .. });
        let reason = WaitReason::Database(Box::new(self));
        if ends_by_itself { WaitCause::Other(reason) } else { WaitCause::Operator(reason) }
    }
}

fn advise_on_loss(project: &GroupName, has_backups: bool) -> Advice {
    let stack = ServiceName::of_stack(project.as_str()).ok();
    let restore = stack.map(|stack| Act::Restore(stack.first_slot(), WantedBackup::Latest));
    let empty = Act::SteerDatabase(project.clone(), DatabaseAction::CreateEmpty);
    if !has_backups {
        let words = format!("{project} has no backups. To continue with an empty database: {empty}");
        return Advice::new(words, empty.list_acts());
    }
    Advice::new(
        format_args!(
            "To restore the project from its backup: quorate state {project} --restore latest. To continue with an empty \
             database: {empty}"
        ),
        restore.into_iter().chain(empty.list_acts()).collect(),
    )
}
