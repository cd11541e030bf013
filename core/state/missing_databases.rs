//! The ways forward for a project whose server no longer has its database. They are named in the order of the data that
//! they save, because a replaced database may be the only copy.

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{GroupName, SlotId};
use quorate_model::project_database::DatabaseVersion;
use quorate_model::stack_volumes::RestoreScope;

use crate::command::DatabaseAction;
use crate::{Act, Advice, State};

impl State {
    /// True if the server protects a replaced database under the name that an empty one would get.
    pub(crate) fn keeps_first_database(&self, project: &GroupName) -> bool {
        let versions = project.name_whole().and_then(|owner| self.database_versions.get(&owner));
        versions.is_some_and(|it| it.is_protected(DatabaseVersion::First))
    }

    /// True if the stack could start on another version of its database, with its present files.
    pub(crate) fn may_use_replaced_database(&self, slot: &SlotId) -> bool {
        self.data.get(slot).is_some_and(|data| data.choice.is_none())
            && self.find_open_restore(slot).is_none()
            && self.has_data_in_place(slot)
    }

    /// True if the stack's next start takes a backup, as after a rebuild, so that an operator has nothing to choose yet.
    pub(crate) fn awaits_restored_database(&self, project: &GroupName) -> bool {
        let Some(slot) = project.name_whole().map(|owner| owner.first_slot()) else { return false };
        if self.data.get(&slot).is_some_and(|data| data.choice.is_some()) {
            self.find_chosen_backup(&slot).is_some()
                && self.find_restore_scope(&slot).is_none_or(RestoreScope::includes_database)
        } else {
            self.awaits_lost_data(&slot)
        }
    }

    fn can_restore_project(&self, slot: &SlotId) -> bool {
        self.backup_policy(slot).is_some()
            && self.find_clone_of(&slot.service).is_none()
            && self.find_backups(slot).is_some_and(|it| !it.backups.is_empty())
    }

    pub(crate) fn advise_on_missing_database(&self, project: &GroupName) -> Advice {
        if self.has_clone_lost_database(project) {
            return format!("A clone is not repaired, so {project} will be erased").into();
        }
        let stack = project.name_whole().map(|owner| owner.first_slot());
        let mut sentences = Vec::new();
        let mut acts = Vec::new();
        if let Some(slot) = stack.as_ref().filter(|slot| self.can_restore_project(slot)) {
            sentences.push(format!(
                "To restore the project from its backup: quorate state {project} --restore latest"
            ));
            acts.push(Act::Restore(slot.clone(), WantedBackup::Latest));
        } else {
            sentences.push(format!("{project} has no backups"));
        }
        let returning = stack.filter(|slot| self.may_use_replaced_database(slot));
        if let Some(slot) = &returning
            && let Some(replaced) = self.list_replaced_databases(slot).last()
        {
            let back = Act::UseDatabase(slot.clone(), replaced.version);
            sentences.push(format!("To return to the database that was replaced last: {back}"));
            acts.push(back);
        }
        if !self.keeps_first_database(project) {
            let empty = Act::SteerDatabase(project.clone(), DatabaseAction::CreateEmpty);
            sentences.push(format!("To continue with an empty database: {empty}"));
            acts.push(empty);
        } else if let Some(slot) = returning {
            let keep = Act::KeepData(slot);
            sentences
                .push(format!("To continue with an empty database, first erase all replaced data: {keep}"));
            acts.push(keep);
        } else {
            sentences
                .push(format!("The server still keeps a replaced database; see quorate state {project}"));
        }
        Advice::new(sentences.join(". "), acts)
    }
}
