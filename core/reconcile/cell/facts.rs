//! What a cell says of itself in its parent's State: what it can run, and how soon its silence proves anything.

use std::collections::BTreeMap;

use super::{ParentLink, boot_of};
use crate::command::{NodeAdmission, NodeFacts};
use crate::ids::{ClusterId, DiskId, Epoch, MachineId, NodeId};
use crate::observation::{ExecutorFact, Unavailable};
use crate::spec::{ExecutorKind, Resources};
use crate::state::{CellPromise, NodeRecord, State};
use crate::units::Millis;

/// As what a cell joins which cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CellSetup {
    /// The parent's id.
    pub parent: ClusterId,
    /// The cell's name there.
    pub name: NodeId,
    /// For the parent's placement.
    pub labels: BTreeMap<String, String>,
    /// The release that its leader runs.
    pub release: String,
}

fn list_hosts(cell: &State) -> impl Iterator<Item = (&NodeId, &NodeRecord)> {
    cell.nodes.iter().filter(|(_, record)| !record.witness)
}

/// The time that the cell gives itself to order a stop and to hear that it is done, beside the instance's grace.
pub(super) fn stop_allowance(cell: &State) -> Millis {
    cell.cluster.settings.terms.lease
}

/// That, and the longest lease that a node of the cell may hold when it is over.
fn needed_stop_time(cell: &State) -> Millis {
    let terms = list_hosts(cell).map(|(_, record)| record.held).chain([cell.cluster.settings.terms]);
    stop_allowance(cell) + terms.map(|terms| terms.silence_wait(Millis(0))).max().unwrap_or_default()
}

/// Why the cell's silence proves nothing, if so.
fn explain_unarmed(cell: &State) -> Option<Unavailable> {
    let why = if cell.cluster.settings.autonomous_shutdown {
        let is_sure = |record: &NodeRecord| {
            record.facts.armed && record.facts.silence_counts && !record.facts.is_cell()
        };
        let (node, _) = list_hosts(cell).find(|(_, record)| !is_sure(record))?;
        format!("the silence of {node} in the cell proves nothing")
    } else {
        "split_brain.autonomous_shutdown is off in the cell".to_owned()
    };
    Some(Unavailable { why, remedy: "`quorate status` in the cell says more".to_owned() })
}

/// One of each kind that some node of the cell has. Machines stay out: their disks could not follow them.
pub(super) fn list_executors(cell: &State) -> Vec<ExecutorFact> {
    let mut found: Vec<ExecutorFact> = Vec::new();
    for fact in list_hosts(cell).flat_map(|(_, record)| &record.facts.executors) {
        let is_usable = fact.unavailable.is_none() && fact.kind != ExecutorKind::Libvirt;
        if is_usable && found.iter().all(|known| known.kind != fact.kind) {
            found.push(fact.clone());
        }
    }
    found
}

/// All that its nodes have, but for what its own services want.
fn find_capacity(cell: &State) -> Resources {
    let usable = list_hosts(cell).filter(|(_, record)| !record.is_lost() && !record.cordoned);
    let all = usable.fold(Resources::default(), |sum, (_, record)| sum.saturating_add(record.facts.capacity));
    let own = cell.services.iter().filter(|(name, _)| cell.find_delegation(name).is_none());
    own.fold(all, |left, (_, service)| {
        (0..service.wanted_count()).fold(left, |left, _| left.saturating_sub(service.spec.resources))
    })
}

impl ParentLink {
    pub(super) fn is_armed(cell: &State) -> bool {
        explain_unarmed(cell).is_none()
    }

    /// Does the parent wait at least as long as the cell needs now, and can no promise that is on its way change that?
    pub(super) fn is_promise_kept(&self, cell: &State) -> bool {
        let Some(facts) = self.own_record().map(|record| &record.facts) else { return false };
        let Some(CellPromise { stop_time, made_at: (epoch, term, revision) }) = facts.cell_promise() else {
            return false;
        };
        let last_change =
            cell.nodes.values().map(|record| record.changed).fold(cell.cluster.settings_changed, Ord::max);
        let is_still_true = || facts.armed && Self::is_armed(cell) && stop_time >= needed_stop_time(cell);
        (epoch, term) == (cell.recovery_epoch(), self.term) && (revision >= last_change || is_still_true())
    }

    /// What the cell has to tell its parent, if that does not know it. A new leader always has: from then on the parent takes
    /// nothing from the one before.
    pub fn due_admission(&mut self, cell: &State, parent_epoch: Epoch) -> Option<NodeAdmission> {
        if self.was_removed() {
            return None;
        }
        let admission = self.build_admission(cell, parent_epoch)?;
        let known = self.own_record().map(|record| &record.facts).filter(|_| self.is_promise_kept(cell));
        let is_known = known.and_then(NodeFacts::cell_promise).is_some_and(|told| {
            let mut facts = admission.facts.clone();
            facts.set_cell_promise(CellPromise { stop_time: self.promised_stop_time, ..told });
            Some(&facts) == known
        });
        (!is_known).then_some(admission)
    }

    /// What the cell says of itself now. `parent_epoch` is the parent's recovery epoch, in each of which the cell is a new node.
    pub fn build_admission(&mut self, cell: &State, parent_epoch: Epoch) -> Option<NodeAdmission> {
        let setup =
            self.setup.as_ref().filter(|setup| Self::explain_silence(cell, &setup.parent).is_none())?;
        self.promised_stop_time = self.promised_stop_time.max(needed_stop_time(cell));
        let unarmed = explain_unarmed(cell);
        let mut facts = NodeFacts {
            node: setup.name.clone(),
            endpoints: Vec::new(),
            api_address: String::new(),
            http_address: String::new(),
            labels: setup.labels.clone(),
            capacity: find_capacity(cell),
            executors: list_executors(cell),
            fencing: Vec::new(),
            armed: unarmed.is_none(),
            unarmed,
            silence_counts: true,
            terms_number: self.lease().map_or(0, |lease| lease.terms.number),
            release: setup.release.clone(),
        };
        let made_at = (cell.recovery_epoch(), self.term, cell.revision);
        facts.set_cell_promise(CellPromise { stop_time: self.promised_stop_time, made_at });
        let boot = boot_of(&cell.cluster.id);
        let (machine, disk) = (MachineId(boot.0.clone()), DiskId(format!("{boot}-{parent_epoch}")));
        Some(NodeAdmission { machine, disk, boot, witness: false, weight: 0, facts })
    }
}
