//! The rows of the list of backups: which data have a backup, how old it is, and which have none.

use std::cmp::Reverse;

use quorate_model::ids::ServiceName;
use quorate_model::units::WallMs;
use quorate_view::{ClusterView, CoverStatus, DataBackupsView, DataItem, DataView};

use crate::places::{PlaceRow, PlaceValue};

pub(crate) fn is_database(view: &ClusterView, name: &ServiceName) -> bool {
    view.services.get(name).is_some_and(|service| service.spec.database.is_some())
}

/// Lists the data of a service that are backed up separately. The first member of a database stands for all.
pub(crate) fn list_backup_units<'a>(view: &'a ClusterView, name: &ServiceName) -> Vec<&'a DataView> {
    view.data_of(name).take(if is_database(view, name) { 1 } else { usize::MAX }).collect()
}

/// Returns the name by which commands know these data: that of their stack, their database or their instance.
pub(crate) fn name_backup_unit<'a>(view: &ClusterView, data: &'a DataView) -> &'a str {
    let stack = data.service.stack_name();
    let is_stack = view.find_stack_of(stack).is_some_and(|owner| owner.name == data.service);
    if is_stack || is_database(view, &data.service) { stack } else { &data.instance }
}

/// Lists the data, those that need attention first, and then the cluster's state.
pub(super) fn build_backup_rows(view: &ClusterView) -> Vec<PlaceRow> {
    let mut rows = Vec::new();
    for name in view.list_specs().filter(|spec| !spec.is_of_clone()).map(|spec| &spec.name) {
        let items = view.list_data_of(name);
        let units = list_backup_units(view, name);
        if units.is_empty() && !items.is_empty() {
            rows.push(build_data_row(view, name.stack_name(), None, &Vec::from_iter(&items)));
        }
        for data in units {
            let own =
                items.iter().filter(|item| item.instance.as_ref().is_none_or(|slot| *slot == data.instance));
            let row = build_data_row(
                view,
                name_backup_unit(view, data),
                data.backups.as_ref(),
                &Vec::from_iter(own),
            );
            rows.push(PlaceRow { instance: Some(data.instance.clone()), ..row });
        }
    }
    rows.sort_by_key(|row| Reverse(row.level));
    rows.extend(build_cluster_rows(view));
    rows
}

#[derive(Default)]
struct BackupCells {
    name: String,
    newest: Option<WallMs>,
    schedule: String,
    stored_in: String,
    note: String,
}

impl BackupCells {
    fn into_row(self, now: WallMs) -> PlaceRow {
        PlaceRow::new([
            self.name.into(),
            self.newest.map_or_else(|| "none".into(), |at| PlaceValue::Age(now.duration_since(at))),
            self.schedule.into(),
            PlaceValue::Time(self.newest.unwrap_or_default()),
            self.stored_in.into(),
            self.note.into(),
        ])
    }
}

fn build_data_row(
    view: &ClusterView,
    name: &str,
    backups: Option<&DataBackupsView>,
    items: &[&DataItem],
) -> PlaceRow {
    let gap = items.iter().find(|item| item.data.backup.is_gap());
    let uncovered = gap.or_else(|| items.iter().find(|item| item.data.backup.status != CoverStatus::Covered));
    let missing = uncovered.map(|item| {
        let reason = item.data.backup.explain();
        let separator = if reason.is_empty() { "" } else { ": " };
        format!("no backup of {}{separator}{reason}", item.data.describe())
    });
    let short_note = uncovered.map(|item| format!("no backup of {}", item.data.describe()));
    let Some(backups) = backups else {
        let note = missing.unwrap_or_else(|| "no backup is set up".to_owned());
        let cells = BackupCells { name: name.to_owned(), note, ..BackupCells::default() };
        return PlaceRow { short_note, ..cells.into_row(view.at) }.warn_if(gap.is_some() || items.is_empty());
    };
    let notes = [
        backups.describe_problem(view.at).map(|problem| format!("the backup {problem}")),
        describe_work(backups).or_else(|| backups.explain_failed_restore(name)),
        missing,
        backups.proof.describe(view.at),
        items.iter().find_map(|item| describe_database(item)),
    ];
    let short_note =
        short_note.filter(|_| notes[..3].iter().flatten().count() == 1 && !backups.proof.has_failed());
    let cells = BackupCells {
        name: name.to_owned(),
        newest: backups.backups.iter().find(|backup| backup.other_cluster.is_none()).map(|backup| backup.at),
        schedule: if backups.read_only { "read only".to_owned() } else { backups.schedule.clone() },
        stored_in: backups.repository.clone(),
        note: Vec::from_iter(notes.into_iter().flatten()).join("; "),
    };
    PlaceRow { short_note, ..cells.into_row(view.at) }
        .warn_if(gap.is_some() || backups.describe_trouble(view.at).is_some() || backups.proof.has_failed())
}

/// Returns `None` unless this is a project's database that a backup has.
fn describe_database(item: &DataItem) -> Option<String> {
    item.server.as_ref().filter(|_| item.data.backup.status == CoverStatus::Covered)?;
    let nodes = Vec::from_iter(item.standby_nodes.iter().map(|node| node.as_str())).join(", ");
    let replicas = if nodes.is_empty() { String::new() } else { format!(", replicated to {nodes}") };
    Some(format!("with {}{replicas}", item.locate()))
}

fn describe_work(backups: &DataBackupsView) -> Option<String> {
    if backups.restore_failure.is_some() {
        return None;
    }
    if backups.checks_restore || backups.restoring.is_some() {
        return backups.restore_progress.clone().or_else(|| Some("a restore is in progress".to_owned()));
    }
    let wait = backups.explain_wait().map(|wait| format!(", and {wait}")).unwrap_or_default();
    backups.is_requested.then(|| format!("a backup is requested{wait}"))
}

fn build_cluster_rows(view: &ClusterView) -> Vec<PlaceRow> {
    let name = "cluster state".to_owned();
    let mut rows = Vec::new();
    if let Some(own) = &view.cluster.backup_repository {
        let cells = BackupCells {
            name,
            newest: own.stored_at,
            schedule: if own.read_only { "read only".to_owned() } else { String::new() },
            stored_in: own.repository.clone(),
            note: own.failure.clone().unwrap_or_default(),
        };
        rows.push(cells.into_row(view.at).warn_if(own.failure.is_some()));
    } else if view.cluster.backups.is_empty() {
        let note = "set backup.repository to back it up".to_owned();
        rows.push(BackupCells { name, note, ..BackupCells::default() }.into_row(view.at).warn_if(true));
    }
    for (node, status) in &view.cluster.backups {
        let trouble = status.describe_trouble(view.at);
        let contents =
            status.newest.as_ref().map(|saved| format!("the cluster's state at revision {}", saved.revision));
        let cells = BackupCells {
            name: format!("node {node}"),
            newest: status.newest.as_ref().map(|saved| saved.at),
            schedule: format!("every {}", status.every),
            stored_in: status.newest.as_ref().map(|saved| saved.file.clone()).unwrap_or_default(),
            note: trouble.clone().or(contents).unwrap_or_default(),
        };
        rows.push(cells.into_row(view.at).warn_if(trouble.is_some()));
    }
    rows
}
