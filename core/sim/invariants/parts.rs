//! Checks that an agent decides on its part as it would on the whole of State: exactly so for what it had reported, and
//! with nothing else for what has come to its host since.

use super::CheckResult;
use crate::ids::{OperationId, SlotId, Token};
use crate::lease::Lease;
use crate::observation::{NodeReport, SlotReport, TransferReport};
use crate::reconcile::reconcile;
use crate::state::State;
use crate::units::BootMs;

pub(super) fn check_part(whole: &State, part: &State, report: &NodeReport) -> CheckResult {
    let Some(record) = whole.nodes.get(&report.node) else { return Ok(()) };
    let (revision, terms) = (whole.revision, whole.cluster.settings.terms);
    let lease = Lease { epoch: record.lease_epoch, valid_until: BootMs(1), revision, terms, expired: false };
    let decide = |state, report: &NodeReport| reconcile(state, report, Some(&lease), BootMs(0));
    let (wanted, found) = (decide(whole, report), decide(part, report));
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

/// As if every slot had left a folder on that host, and every operation a staging folder.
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
