//! Lists a group or stack as one entry with its services below it. A closed entry still lists the services that are not
//! simply healthy, so no trouble hides in it.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::front::FrontRole;
use quorate_model::ids::GroupName;
use quorate_view::{ClusterView, ServiceView, Severity, VerdictWord};

use crate::folds::{FoldReason, GroupEntry, ServiceFold};
use crate::rows::TableRow;

#[derive(Default)]
struct GroupParts {
    owner: Option<Arc<ServiceView>>,
    members: Vec<Arc<ServiceView>>,
    /// The members that have a row, in the order of the table.
    with_rows: Vec<Arc<ServiceView>>,
}

/// True for the issuer of a front and for a finished step of a project, which the board lists only in trouble.
pub(crate) fn is_background(service: &ServiceView) -> bool {
    let is_finished_step = service.verdict.word == VerdictWord::Finished
        && service.group.is_some()
        && !service.relations.dependants.is_empty();
    is_finished_step || service.spec.front.as_ref().is_some_and(|front| front.role == FrontRole::Issuer)
}

/// True for a service that has no row on the board now.
pub(crate) fn is_unlisted(service: &ServiceView) -> bool {
    is_background(service) && service.verdict.level < Severity::Warning
}

/// Puts the entry of each group at the place of its first row. `is_pinned` selects further services that stay listed.
pub(crate) fn gather_groups(
    rows: Vec<TableRow>,
    view: &ClusterView,
    is_open: impl Fn(&GroupName) -> bool,
    is_pinned: impl Fn(&ServiceView) -> bool,
) -> Vec<TableRow> {
    let mut groups: BTreeMap<&GroupName, GroupParts> = BTreeMap::new();
    for service in view.services.values() {
        let Some(name) = &service.group else { continue };
        let parts = groups.entry(name).or_default();
        if service.spec.stack.is_some() {
            parts.owner = Some(service.clone());
        } else {
            parts.members.push(service.clone());
        }
    }
    groups.retain(|name, parts| {
        parts.owner.is_some() || parts.members.len() > 1 || view.find_clone(name.as_str()).is_some()
    });
    if groups.is_empty() {
        return rows;
    }
    // The services of an open trouble stay below its row.
    let mut trouble_end = 0;
    let mut group_of_row = vec![None; rows.len()];
    for (at, row) in rows.iter().enumerate() {
        match row {
            TableRow::Fold(fold) if matches!(fold.reason, FoldReason::Trouble { is_open: true, .. }) => {
                trouble_end = at + 1 + fold.services.len();
            }
            TableRow::Service(service) if at >= trouble_end => {
                let Some(name) = &service.group else { continue };
                let Some(parts) = groups.get_mut(name) else { continue };
                parts.with_rows.extend(service.spec.stack.is_none().then(|| service.clone()));
                group_of_row[at] = Some(name);
            }
            _ => {}
        }
    }
    let mut gathered = Vec::new();
    let mut clones = Vec::new();
    // Where the rows of each group end.
    let mut ends = BTreeMap::new();
    for (row, name) in rows.iter().zip(group_of_row) {
        let Some(name) = name else {
            gathered.push(row.clone());
            continue;
        };
        let Some(mut parts) = groups.remove(name) else { continue };
        let is_open = is_open(name);
        let mut listed = std::mem::take(&mut parts.with_rows);
        listed.retain(|service| is_open || service.verdict.level > Severity::Ok || is_pinned(service));
        let entry = make_entry(name, parts, is_open, listed.len());
        let own = entry.into_iter().chain(listed.into_iter().map(TableRow::Service));
        if let Some(clone) = view.find_clone(name.as_str()) {
            clones.push((&clone.original, Vec::from_iter(own)));
        } else {
            gathered.extend(own);
            ends.insert(name, gathered.len());
        }
    }
    // A clone follows the entry of its original, or else all rows. Inserting from the bottom keeps the positions valid.
    let bottom = gathered.len();
    let find_place = |original: &GroupName| ends.get(original).copied().unwrap_or(bottom);
    clones.sort_by_key(|(original, _)| find_place(original));
    for (original, own) in clones.into_iter().rev() {
        let place = find_place(original);
        gathered.splice(place..place, own);
    }
    gathered
}

fn make_entry(name: &GroupName, parts: GroupParts, is_open: bool, listed: usize) -> Option<TableRow> {
    let GroupParts { owner, members, .. } = parts;
    // Among equals the last one wins. While the owner is down, the others only wait for it.
    let rank = |it: &&Arc<ServiceView>| {
        (it.verdict.level, it.verdict.level == Severity::Ok && it.replicas.healthy > 0)
    };
    let telling = members.iter().chain(&owner).max_by_key(rank)?.clone();
    let longest_rest = members.iter().try_fold(0_usize, |longest, member| {
        let rest = member.name.as_str().strip_prefix(name.as_str())?.strip_prefix('-')?;
        Some(longest.max(rest.len()))
    });
    let entry = GroupEntry { name: name.clone(), owner, telling, is_open, listed, longest_rest };
    Some(TableRow::Fold(Arc::new(ServiceFold::new(FoldReason::Group(entry), members))))
}
