//! Folds the healthy services of each group into one row, so that a board with many services stays readable. A service
//! that needs attention always keeps its own row.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::spec::Priority;
use quorate_view::{ServiceView, Severity};

use crate::rows::TableRow;

/// A board with more services than this is folded.
pub(crate) const MAX_UNFOLDED: usize = 40;

/// The healthy services of one group.
#[derive(Debug)]
pub(crate) struct GroupFold {
    pub name: String,
    /// The highest priority among them.
    pub priority: Priority,
    pub services: Vec<Arc<ServiceView>>,
}

/// Returns the services that need attention, then a row for each group, then the services without a group.
pub(crate) fn fold_groups(rows: Vec<TableRow>) -> Vec<TableRow> {
    let mut groups: BTreeMap<String, Vec<Arc<ServiceView>>> = BTreeMap::new();
    let mut kept = rows;
    kept.retain(|row| {
        let TableRow::Service(service) = row else { return true };
        let Some(group) = service.group.as_ref().filter(|_| service.verdict.level == Severity::Ok) else {
            return true;
        };
        groups.entry(group.to_string()).or_default().push(service.clone());
        false
    });
    let folds = groups.into_iter().map(|(name, services)| {
        let priority = services.iter().map(|it| it.priority).max().unwrap_or(Priority::Normal);
        TableRow::Fold(Arc::new(GroupFold { name, priority, services }))
    });
    let is_troubled =
        |row: &&TableRow| matches!(row, TableRow::Service(it) if it.verdict.level > Severity::Notice);
    let at = kept.iter().take_while(is_troubled).count();
    kept.splice(at..at, folds);
    kept
}
