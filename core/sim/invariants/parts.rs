//! Checks that an agent makes the same decisions from its part as it would from the whole State.
//!
//! For the slots and transfers that the agent had reported, the effects must be identical. For any that appeared on its
//! host since, the part must produce no effect that the whole State would not.

use quorate_model::ids::{OperationId, SlotId, Token};
use quorate_model::lease::Lease;
use quorate_model::observation::{NodeReport, SlotReport, TransferReport};
use quorate_model::units::BootMs;
use quorate_reconcile::reconcile;
use quorate_state::State;

use crate::ground_truth::CheckResult;

pub(super) fn check_part(whole: &State, part: &State, report: &NodeReport) -> CheckResult {
    let Some(record) = whole.nodes.get(&report.node) else { return Ok(()) };
    let revision = whole.revision;
    let terms = whole.cluster.settings.terms;
    let lease = Lease { epoch: record.lease_epoch, valid_until: BootMs(1), revision, terms, expired: false };
    let decide = |state, report: &NodeReport| reconcile(state, report, Some(&lease), BootMs(0));
    let wanted = decide(whole, report);
    let found = decide(part, report);
    if wanted != found {
        return Err(format!("at revision {revision} {} would do {found:?}, and not {wanted:?}", report.node));
    }
    let later = add_unreported_work(whole, report.clone());
    let wanted = decide(whole, &later);
    match decide(part, &later).into_iter().find(|effect| !wanted.contains(effect)) {
        Some(effect) => {
            Err(format!("at revision {revision} {} would do {effect:?}, for want of a row", report.node))
        }
        None => Ok(()),
    }
}

/// Extends a report as if every slot had left a folder on the host, and every operation a staging folder.
fn add_unreported_work(whole: &State, mut report: NodeReport) -> NodeReport {
    let idle = |slot: &SlotId| (slot.clone(), SlotReport { highest_token: Token::default(), instance: None });
    let slots: Vec<_> =
        whole.slots.keys().filter(|slot| !report.slots.contains_key(slot)).map(idle).collect();
    report.slots.extend(slots);
    let is_new = |id: &&OperationId| report.transfers.iter().all(|transfer| transfer.operation != **id);
    let staged = whole.operations.keys().filter(is_new).map(|operation| TransferReport {
        operation: *operation,
        pass: 0,
        bytes_done: 0,
        bytes_total: 0,
        outcome: None,
        paused: None,
    });
    let staged: Vec<_> = staged.collect();
    report.transfers.extend(staged);
    report
}
