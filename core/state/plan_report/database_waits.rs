//! The reasons why a container waits for its project's database, or a new password for its instances, and their wording.

use quorate_model::ids::{GroupName, ServiceName, SlotId};
use quorate_model::project_database::DatabaseName;
use quorate_model::project_database::faults::FaultExplanation;

use super::WaitCause;
use super::macros::worded;
use super::reasons::WaitReason;
use crate::{Act, Advice};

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
        Missing { server: ServiceName, name: DatabaseName, advice: Advice } where way = advice =>
            "{server} no longer has the database {name}. {way}";
        Restoring { project: GroupName, server: ServiceName, name: DatabaseName } =>
            "{server} gets the database {name} from the backup that {project} is being restored from";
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
        let ends_by_itself = matches!(
            self,
            Self::NoPrimary { .. } | Self::Preparing { .. } | Self::Purging { .. } | Self::Restoring { .. }
        );
        let reason = WaitReason::Database(Box::new(self));
        if ends_by_itself { WaitCause::Other(reason) } else { WaitCause::Operator(reason) }
    }
}
