//! Presents a cell to its parent as the report of a single node. **An instance counts as running for as long as the
//! cell could start it by itself**, because the parent treats any other status as proof that the instance has ended.

use quorate_model::ids::{InstanceId, SlotId};
use quorate_model::observation::{
    ExitKind, ExitReason, GuardReport, Health, InstanceDetail, InstancePhase, InstanceReport, NodeReport,
    NodeUsage, Observed, SlotReport, TransferOutcome, TransferReport,
};
use quorate_model::units::{Millis, WallMs};
use quorate_state::{DelegatedEnd, DelegatedRun, DelegatedSlot, NodeRecord, State};

use super::{ParentLink, boot_of, facts};

impl ParentLink {
    /// Builds the cell's report, without heartbeat numbers. Returns `None` if this node has no parent configured.
    pub fn build_report(&self, cell: &State, observed: &Observed, wall: WallMs) -> Option<NodeReport> {
        let setup = self.setup.as_ref()?;
        let lease_standing = self.own_record().map(NodeRecord::lease_standing);
        let is_armed = Self::is_armed(cell);
        let slots = cell.delegated.iter().filter(|(_, record)| record.parent == setup.parent).map(
            |(slot, record)| {
                let instance = record.run.as_ref().map(|run| InstanceReport {
                    armed: is_armed,
                    ..report_instance(cell, observed, wall, (slot, record, run))
                });
                (slot.clone(), SlotReport { highest_token: record.highest_token, instance })
            },
        );
        let transfers = self.refused_transfers.iter().map(|(operation, pass)| TransferReport {
            operation: *operation,
            pass: *pass,
            bytes_done: 0,
            bytes_total: 0,
            outcome: Some(TransferOutcome::Failed("no state folder is copied into a cell".to_owned())),
            paused: None,
        });
        Some(NodeReport {
            lease_epoch: lease_standing
                .map_or_else(Default::default, |lease_standing| lease_standing.lease_epoch),
            wants_rejoin: self.lease_holder.needs_rejoin(lease_standing),
            revision: self.part.revision,
            // A new pid signals to the parent that the heartbeat numbers have restarted.
            pid: self.term as u32,
            guard: GuardReport { answering: true, armed: is_armed, ..GuardReport::default() },
            usage: sum_usage(cell, observed),
            executors: facts::list_executors(cell),
            slots: slots.collect(),
            transfers: transfers.collect(),
            ..NodeReport::new(setup.name.clone(), boot_of(&cell.cluster.id))
        })
    }
}

fn sum_usage(cell: &State, observed: &Observed) -> NodeUsage {
    let mut sum = NodeUsage::default();
    for (node, received) in &observed.nodes {
        if cell.nodes.get(node).is_some_and(|record| !record.witness && !record.is_lost()) {
            let usage = &received.report.usage;
            sum.cpu_total.0 = sum.cpu_total.0.saturating_add(usage.cpu_total.0);
            sum.cpu_used.0 = sum.cpu_used.0.saturating_add(usage.cpu_used.0);
            sum.memory_total.0 = sum.memory_total.0.saturating_add(usage.memory_total.0);
            sum.memory_used.0 = sum.memory_used.0.saturating_add(usage.memory_used.0);
        }
    }
    sum
}

fn report_instance(
    cell: &State,
    observed: &Observed,
    wall: WallMs,
    (slot, record, run): (&SlotId, &DelegatedSlot, &DelegatedRun),
) -> InstanceReport {
    let id = InstanceId { slot: slot.clone(), token: run.token };
    let report_with_phase = |phase, message| InstanceReport {
        spec: run.spec_digest,
        started_at: run.started_at,
        phase_age: Millis(wall.0.abs_diff(run.changed_at.0)),
        restarts: run.restart,
        health: Health::Starting,
        detail: InstanceDetail::Message(message),
        ..InstanceReport::new(id.clone(), phase)
    };
    if !cell.is_delegation_wanted(record) {
        let ended = |kind| InstancePhase::Exited(ExitReason { kind, code: None, signal: None });
        let phase = match &run.end {
            _ if cell.may_delegation_run(record) => InstancePhase::Stopping,
            Some(DelegatedEnd::Refused(why)) => InstancePhase::StartFailed(why.clone()),
            Some(DelegatedEnd::LeaseLost) => ended(ExitKind::LeaseExpired),
            Some(DelegatedEnd::Stopped) | None => ended(ExitKind::Stopped),
        };
        return report_with_phase(phase, String::new());
    }
    let Some((own_slot, claim)) = cell.claims_of_delegation(record).last() else {
        let name = quorate_state::delegated_name(slot);
        return report_with_phase(
            InstancePhase::Starting,
            format!("the cell has not placed it; there, `quorate why {name}` tells"),
        );
    };
    if cell.nodes.get(&claim.node).is_none_or(NodeRecord::is_lost) {
        return report_with_phase(
            InstancePhase::Unknown(format!("{}, its node in the cell, is lost", claim.node)),
            String::new(),
        );
    }
    let received = observed.nodes.get(&claim.node);
    // A node can be unheard without being lost: under a new leader, or when another disk has just taken its name.
    if received
        .is_some_and(|it| observed.now.duration_since(it.received_at) > cell.cluster.settings.terms.lease)
    {
        return report_with_phase(
            InstancePhase::Unknown(format!("{}, its node in the cell, has not reported lately", claim.node)),
            String::new(),
        );
    }
    let reported = received.and_then(|received| received.report.slots.get(own_slot)?.instance.as_ref());
    let Some(instance) = reported.filter(|instance| instance.id.token == claim.token) else {
        return report_with_phase(InstancePhase::Starting, String::new());
    };
    let mut instance = InstanceReport { id, spec: run.spec_digest, pid: None, ..instance.clone() };
    instance.restarts = instance.restarts.saturating_add(run.restart);
    match std::mem::replace(&mut instance.phase, InstancePhase::Starting) {
        InstancePhase::Exited(end) => {
            (instance.last_exit, instance.restarts) = (Some(end), instance.restarts.saturating_add(1));
        }
        InstancePhase::StartFailed(why) => {
            instance.detail = InstanceDetail::Message(format!("{} in the cell: {why}", claim.node));
        }
        running => instance.phase = running,
    }
    instance
}
