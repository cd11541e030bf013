//! Finds the data that a backup or a restore of the selection is about.

use quorate_model::ids::{GroupName, ServiceName};
use quorate_view::{ClusterView, DataView};

use crate::app::App;
use crate::places::backup_rows::{is_database, list_backup_units};
use crate::rows::{RowSubject, TableRow};

impl App {
    /// Lists the data of a subject, whether or not they have backups. Without a subject, the row under the cursor counts.
    pub(crate) fn list_backup_targets(&self, subject: &RowSubject) -> Vec<&DataView> {
        let Some(view) = self.view.as_deref() else { return Vec::new() };
        match subject {
            RowSubject::Service(name) | RowSubject::Job(name, _) => {
                let owner = view.services.get(name).filter(|service| service.spec.stack.is_some());
                match owner.and_then(|owner| owner.group.as_ref()) {
                    Some(project) => list_of_group(view, project),
                    None => list_of_service(view, name),
                }
            }
            RowSubject::Instance(key) => {
                let Some(instance) = self.find_instance(key) else { return Vec::new() };
                let mut all = list_of_service(view, &instance.service);
                if !is_database(view, &instance.service) {
                    all.retain(|data| data.service != instance.service || data.instance == instance.slot);
                }
                all
            }
            RowSubject::Nothing if self.is_on_board() && self.board.cursor.is_on_node => Vec::new(),
            RowSubject::Nothing => {
                self.current_row().map(|row| self.list_backup_targets_of_row(view, row)).unwrap_or_default()
            }
            RowSubject::Node(_) | RowSubject::Operation(_) => Vec::new(),
        }
    }

    pub(crate) fn list_backup_targets_of_row<'a>(
        &'a self,
        view: &'a ClusterView,
        row: &TableRow,
    ) -> Vec<&'a DataView> {
        match (row, row.subject(view)) {
            (TableRow::Place(row), _) => {
                Vec::from_iter(row.data_instance().and_then(|slot| view.data.get(slot)).map(|data| &**data))
            }
            (TableRow::Fold(fold), _) => {
                fold.group().map(|group| list_of_group(view, &group.name)).unwrap_or_default()
            }
            (_, RowSubject::Nothing) => Vec::new(),
            (_, subject) => self.list_backup_targets(&subject),
        }
    }

    pub(crate) fn can_back_up(&self, subject: &RowSubject) -> bool {
        self.list_backup_targets(subject).into_iter().any(makes_backups)
    }

    pub(crate) fn can_restore(&self, subject: &RowSubject) -> bool {
        self.list_backup_targets(subject).iter().any(|data| !data.list_backups().is_empty())
    }
}

pub(crate) fn makes_backups(data: &DataView) -> bool {
    data.backups.as_ref().is_some_and(|backups| !backups.read_only)
}

/// The data of a service in a stack belong to the whole stack.
fn list_of_service<'a>(view: &'a ClusterView, name: &ServiceName) -> Vec<&'a DataView> {
    list_backup_units(view, view.find_stack_of(name.as_str()).map_or(name, |owner| &owner.name))
}

fn list_of_group<'a>(view: &'a ClusterView, group: &GroupName) -> Vec<&'a DataView> {
    let members = view.list_specs().filter(|spec| spec.group.as_ref() == Some(group));
    members.flat_map(|spec| list_backup_units(view, &spec.name)).collect()
}
