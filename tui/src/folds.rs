//! Folds services into one row, so that a list of many stays readable: the services of a group or stack, and the services
//! that are in trouble for the same reason.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use quorate_model::front::RequestCounts;
use quorate_model::ids::{GroupName, NodeId, ServiceName};
use quorate_model::spec::Priority;
use quorate_paint::theme::Glyphs;
use quorate_status::{Trouble, TroubleCause};
use quorate_view::{ServiceView, Severity};

use crate::board_facts::count_last_minute;
use crate::groups::is_unlisted;
use crate::rows::TableRow;

/// A board with more services than this folds its groups.
pub(crate) const MAX_UNFOLDED: usize = 40;
/// Fewer services than this keep their own rows, whatever trouble they share.
pub(crate) const MIN_FOLDED_TROUBLE: usize = 8;

/// Several services in one row.
#[derive(Debug)]
pub(crate) struct ServiceFold {
    pub reason: FoldReason,
    /// The owner of a stack is not among them.
    pub services: Vec<Arc<ServiceView>>,
    /// The number of services of each priority.
    pub priorities: BTreeMap<Priority, usize>,
    pub healthy: u32,
    pub wanted: u32,
    /// The requests for all its sites, if it has any.
    pub last_minute: Option<RequestCounts>,
    /// Counted when it is first needed, because most folds of a large board are not on screen.
    services_by_node: OnceLock<BTreeMap<NodeId, usize>>,
}

#[derive(Debug)]
pub(crate) enum FoldReason {
    Group(GroupEntry),
    /// The services of an open fold follow it, each in its own row.
    Trouble {
        trouble: Trouble,
        is_open: bool,
    },
}

#[derive(Debug)]
pub(crate) struct GroupEntry {
    pub name: GroupName,
    /// Set for a stack. The entry shows the owner's place and data, and takes its commands.
    pub owner: Option<Arc<ServiceView>>,
    /// The service that best tells how the group is doing.
    pub telling: Arc<ServiceView>,
    pub is_open: bool,
    /// The number of rows below the entry that are its services.
    pub listed: usize,
    /// The longest name without the group's, if all begin with that.
    pub longest_rest: Option<usize>,
}

impl GroupEntry {
    /// Returns the name of one of its services without the group's, if all such names fit.
    pub fn shorten_member<'a>(&self, name: &'a str, room: usize) -> Option<&'a str> {
        name.get(self.name.as_str().len() + 1..)
            .filter(|_| self.longest_rest.is_some_and(|longest| longest <= room))
    }
}

pub(crate) fn group_id(name: &GroupName) -> String {
    format!("group {name}")
}

impl ServiceFold {
    pub fn new(reason: FoldReason, services: Vec<Arc<ServiceView>>) -> ServiceFold {
        let mut priorities: BTreeMap<Priority, usize> = BTreeMap::new();
        let mut healthy = 0;
        let mut wanted = 0;
        for service in &services {
            *priorities.entry(service.priority).or_default() += 1;
            healthy += service.replicas.healthy;
            wanted += service.replicas.wanted;
        }
        let last_minute =
            services.iter().map(Arc::as_ref).filter_map(count_last_minute).reduce(RequestCounts::plus);
        ServiceFold {
            reason,
            services,
            priorities,
            healthy,
            wanted,
            last_minute,
            services_by_node: OnceLock::new(),
        }
    }

    /// Returns an id that is stable across views.
    pub fn id(&self) -> String {
        match &self.reason {
            FoldReason::Group(group) => group_id(&group.name),
            FoldReason::Trouble { trouble, .. } => format!("trouble {:?}", trouble.cause),
        }
    }

    pub fn stack_owner(&self) -> Option<&Arc<ServiceView>> {
        self.group()?.owner.as_ref()
    }

    pub fn group(&self) -> Option<&GroupEntry> {
        if let FoldReason::Group(group) = &self.reason { Some(group) } else { None }
    }

    /// The sign of the row, which tells whether enter opens or closes it.
    pub fn sign(&self, glyphs: Glyphs) -> &'static str {
        match &self.reason {
            FoldReason::Group(group) if group.is_open => glyphs.opened,
            FoldReason::Group(_) => glyphs.closed,
            FoldReason::Trouble { is_open: true, .. } => "-",
            FoldReason::Trouble { is_open: false, .. } => "+",
        }
    }

    /// The healthy and the wanted instances of the services that have a row on the board.
    pub fn count_listed_instances(&self) -> (u32, u32) {
        let unlisted = self.services.iter().filter(|service| is_unlisted(service));
        unlisted.fold((self.healthy, self.wanted), |(healthy, wanted), service| {
            (healthy - service.replicas.healthy, wanted - service.replicas.wanted)
        })
    }

    /// The service of a group that is in the worst trouble, unless that is the owner of its stack.
    pub fn find_ailing_member(&self) -> Option<&ServiceView> {
        let telling = &*self.group()?.telling;
        (telling.verdict.level >= Severity::Warning && telling.spec.stack.is_none()).then_some(telling)
    }

    pub fn highest_priority(&self) -> Priority {
        self.priorities.keys().next_back().copied().unwrap_or(Priority::Normal)
    }

    /// The number of services that have an instance on each node.
    pub fn count_by_node(&self) -> &BTreeMap<NodeId, usize> {
        self.services_by_node.get_or_init(|| {
            let mut counts: BTreeMap<&NodeId, usize> = BTreeMap::new();
            for node in self.services.iter().flat_map(|service| &service.nodes) {
                *counts.entry(node).or_default() += 1;
            }
            counts.into_iter().map(|(node, count)| (node.clone(), count)).collect()
        })
    }
}

/// Replaces the services of each trouble by one row, at the place of the first of them.
pub(crate) fn fold_by_cause(
    rows: Vec<TableRow>,
    troubles: &[Trouble],
    opened: &BTreeSet<TroubleCause>,
) -> Vec<TableRow> {
    let mut trouble_of: BTreeMap<&ServiceName, usize> = BTreeMap::new();
    for (at, trouble) in troubles.iter().enumerate() {
        trouble_of.extend(trouble.services.iter().map(|name| (name, at)));
    }
    let find_trouble = |row: &TableRow| match row {
        TableRow::Service(service) => Some((*trouble_of.get(&service.name)?, service.clone())),
        _ => None,
    };
    let mut members: BTreeMap<usize, Vec<Arc<ServiceView>>> = BTreeMap::new();
    for (at, service) in rows.iter().filter_map(find_trouble) {
        members.entry(at).or_default().push(service);
    }
    let mut folded = Vec::new();
    for row in rows {
        let Some((at, _)) = find_trouble(&row) else {
            folded.push(row);
            continue;
        };
        let Some(services) = members.remove(&at) else { continue };
        let is_open = opened.contains(&troubles[at].cause);
        let listed = if is_open { services.clone() } else { Vec::new() };
        let reason = FoldReason::Trouble { trouble: troubles[at].clone(), is_open };
        folded.push(TableRow::Fold(Arc::new(ServiceFold::new(reason, services))));
        folded.extend(listed.into_iter().map(TableRow::Service));
    }
    folded
}
