//! Tries an operator's command on a copy of State, so that a plan describes the change that the command really makes.

use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::ids::{NodeId, Revision, SlotId};
use quorate_model::moment::DataMoment;
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

use crate::command::{Actor, Command, Proposal};
use crate::{Rejection, State, StepHistory, StepSource};

/// The backup that a restore would take, as a node has just found it in the repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundBackup {
    pub id: BackupId,
    pub moment: DataMoment,
    /// The folders of the host that it lacks, which stay as they are.
    pub lacking_folders: Vec<String>,
    /// The steps that have run on it, if its tags say that.
    pub steps: Option<StepHistory>,
    /// The size of the project's database in it, if the restore brings that back.
    pub database_bytes: Option<u64>,
}

impl FoundBackup {
    pub fn to_step_source(&self) -> StepSource {
        StepSource::ReadBackup(self.moment, self.steps.clone())
    }
}

impl State {
    /// The State after this command, or its refusal.
    pub fn rehearse(&self, command: &Command, at: WallMs) -> Result<Self, Rejection> {
        let proposal = Proposal {
            request_id: None,
            actor: Actor::Operator { name: "preview".to_owned(), from: String::new() },
            proposed_at: at,
            expected_revision: None,
            command: command.clone(),
        };
        let mut after = self.clone();
        let answers = after.apply(Revision(self.revision.0 + 1), &[proposal]).answers;
        answers.into_iter().try_for_each(|answer| answer.result.map(drop))?;
        Ok(after)
    }

    /// The backup that the slot is to get. For a database, any member stands for all.
    pub fn find_wanted_backup(&self, slot: &SlotId) -> Option<WantedBackup> {
        let requested = self.find_open_restore(&self.find_backup_slot(slot)).map(|request| request.wanted);
        requested.or_else(|| self.find_chosen_backup(self.find_chosen_seed(&slot.service).unwrap_or(slot)))
    }

    /// The slot under which the backups of this one are recorded.
    pub fn find_backup_slot(&self, slot: &SlotId) -> SlotId {
        if self.is_database(&slot.service) { slot.service.first_slot() } else { slot.clone() }
    }

    /// The node that has to find and download a requested backup, while the slot keeps its data.
    pub fn find_restoring_node(&self, slot: &SlotId) -> Option<&NodeId> {
        self.find_open_restore(&self.find_backup_slot(slot))?;
        let seed = self.find_next_seed(&slot.service).map(|(_, node)| node);
        seed.or_else(|| self.data_home(slot).map(|home| &home.node))
    }
}
