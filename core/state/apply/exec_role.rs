//! Applies the cluster's setting for who may use `exec`.

use quorate_model::access::{EXEC_SETTING, Role, name_exec_role};

use super::EntryApplier;
use crate::Reply;
use crate::event::Event;

impl EntryApplier<'_> {
    pub(super) fn set_exec_role(&mut self, role: Option<Role>) -> Reply {
        if std::mem::replace(&mut self.state.exec_role, role) == role {
            return Reply::Unchanged;
        }
        self.state.cluster.settings_changed = self.state.revision;
        self.emit_event(Event::SettingsChanged(vec![format!("{EXEC_SETTING} = {}", name_exec_role(role))]));
        Reply::Accepted
    }
}
