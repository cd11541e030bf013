//! Finds the evidence that ends claims. There are five kinds, each looked for in what was observed, and a checklist
//! shows where each stands.

use std::collections::BTreeSet;

use crate::command::Command;
use crate::ids::SlotId;
use crate::observation::{Observed, SlotReport, Verdicts};
use crate::plan::capacity::ClaimedCapacity;
use crate::plan::context::{PlanContext, PlanScope};
use crate::plan_report::EvidenceItem;
use crate::state::{Claim, Evidence, NodeRecord, State};
use crate::units::Millis;

/// Ends every claim that something proves over.
pub(super) fn end_proven_claims(ctx: &mut PlanContext<'_>) {
    for (slot, record) in ctx.open_records() {
        for claim in &record.claims {
            if let Some(evidence) = find_evidence(ctx, slot, claim) {
                // Ending an old claim takes nothing from a slot that another one stands for.
                let stands = |other: &Claim| {
                    other.token != claim.token && other.stop.is_none() && !ctx.is_lost(&other.node)
                };
                if !record.claims.iter().any(stands) {
                    ctx.interrupted.insert(slot.clone());
                }
                ctx.ending.insert((slot.clone(), claim.token));
                ctx.push_command(Command::EndClaim { slot: slot.clone(), token: claim.token, evidence });
            }
        }
    }
}

fn find_evidence(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> Option<Evidence> {
    let record = ctx.node_record(&claim.node)?;
    stop_evidence(ctx, slot, claim)
        .or_else(|| reboot_evidence(ctx, slot, claim, record))
        .or_else(|| node_proof_evidence(ctx, claim, record))
        .or_else(|| silence_evidence(ctx, claim, record).and_then(Result::ok))
}

/// What the claim's node says of the slot, in the boot of the claim.
fn reported_slot<'a>(ctx: &PlanContext<'a>, slot: &SlotId, claim: &Claim) -> Option<&'a SlotReport> {
    let heard = ctx.last_contact(&claim.node).filter(|heard| heard.report.boot == claim.boot)?;
    heard.report.slots.get(slot)
}

fn stop_evidence(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> Option<Evidence> {
    let stop = claim.stop.as_ref()?;
    let report = reported_slot(ctx, slot, claim)?;
    let runs = report.instance.as_ref().is_some_and(|instance| instance.phase.may_run());
    (report.highest_token >= stop.token && !runs)
        .then_some(Evidence::StopAcknowledged { stop: report.highest_token })
}

fn reboot_evidence(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    claim: &Claim,
    record: &NodeRecord,
) -> Option<Evidence> {
    if record.boot == claim.boot || record.machine != claim.machine {
        return None;
    }
    let heard = ctx.last_contact(&claim.node).filter(|heard| heard.report.boot == record.boot)?;
    let instance = heard.report.slots.get(slot).and_then(|known| known.instance.as_ref());
    let runs = instance.is_some_and(|i| i.id.token == claim.token && i.phase.may_run());
    (!runs).then(|| Evidence::Rebooted { boot: record.boot.clone() })
}

fn node_proof_evidence(ctx: &PlanContext<'_>, claim: &Claim, record: &NodeRecord) -> Option<Evidence> {
    let proof = record.proof().filter(|proof| proof.revision() > claim.since)?;
    (!is_heard_in_same_boot(ctx, claim)).then(|| proof.as_evidence())
}

/// A node that is heard in the boot of the claim is neither dead nor off, whatever a device or an operator said.
fn is_heard_in_same_boot(ctx: &PlanContext<'_>, claim: &Claim) -> bool {
    ctx.heard_recently(&claim.node)
        && ctx.last_contact(&claim.node).is_some_and(|heard| heard.report.boot == claim.boot)
}

/// Evidence from silence, where it counts, or the time until it is one.
fn silence_evidence(
    ctx: &PlanContext<'_>,
    claim: &Claim,
    record: &NodeRecord,
) -> Option<Result<Evidence, Millis>> {
    if !record.is_lost() || explain_useless_silence(ctx.state, claim, record).is_some() {
        return None;
    }
    // While it is not known when this leadership began, it is not known how long this node has listened.
    ctx.observed.raft.leading_since?;
    let waited = ctx.silent_for(&claim.node);
    let wait = silence_wait(ctx.state, claim, record);
    Some(if waited >= wait {
        Ok(Evidence::Silence { lease_epoch: record.lease_epoch, waited })
    } else {
        Err(wait - waited)
    })
}

/// By the stricter of the terms in force and those the node may still hold.
pub(super) fn silence_wait(state: &State, claim: &Claim, record: &NodeRecord) -> Millis {
    record.silence_wait(state.cluster.settings.terms, claim).max(record.silence_wait(record.held, claim))
}

/// Why silence proves nothing for this claim, if it does not.
pub(super) fn explain_useless_silence(state: &State, claim: &Claim, record: &NodeRecord) -> Option<String> {
    let because = if !record.is_settled() {
        "since the recovery only its own report, a fence or an attestation counts"
    } else if claim.critical {
        "a critical service keeps running without a lease"
    } else if !state.cluster.settings.autonomous_shutdown {
        "split_brain.autonomous_shutdown is off: nodes do not stop by themselves"
    } else if state.may_not_know_its_deadlines(record) {
        "split_brain.autonomous_shutdown was off when it was last heard, so it stops nothing by itself"
    } else if !record.facts.silence_counts {
        "evidence.silence is off for this node"
    } else if !record.facts.armed {
        let why = record.facts.unarmed.as_ref().map(|it| format!(": {}", it.why)).unwrap_or_default();
        return Some(format!("guard and twin have not both confirmed that they can kill it{why}"));
    } else {
        return None;
    };
    Some(because.to_owned())
}

/// The five kinds of evidence against a claim, in order, each with whether it holds.
pub fn evidence_checklist(
    state: &State,
    observed: &Observed,
    slot: &SlotId,
    claim: &Claim,
) -> Vec<EvidenceItem> {
    let (verdicts, no_slots, claimed) = (Verdicts::default(), BTreeSet::new(), ClaimedCapacity::default());
    evidence_items(
        &PlanContext::new(state, observed, &verdicts, PlanScope::Full(&no_slots), &claimed),
        slot,
        claim,
    )
}

pub(super) fn evidence_items(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> Vec<EvidenceItem> {
    let Some(record) = ctx.node_record(&claim.node) else { return Vec::new() };
    vec![
        stop_item(ctx, slot, claim),
        fenced_item(ctx, claim, record),
        reboot_item(ctx, slot, claim, record),
        silence_item(ctx, claim, record),
        attest_item(ctx, claim, record),
    ]
}

fn new_evidence_item(kind: &str, holds: bool, detail: String) -> EvidenceItem {
    EvidenceItem { kind: kind.to_owned(), holds, detail, left: None }
}

fn stop_item(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> EvidenceItem {
    let node = &claim.node;
    let holds = stop_evidence(ctx, slot, claim).is_some();
    let detail = match (&claim.stop, holds) {
        (_, true) => format!("{node} acknowledged the stop"),
        (Some(stop), false) if ctx.heard_recently(node) => {
            format!("{node} was told to stop ({})", stop.because)
        }
        (Some(_), false) => format!("{node} was told to stop, but is not heard"),
        (None, false) => format!("{node} was not told to stop"),
    };
    new_evidence_item("stop_acknowledged", holds, detail)
}

fn fenced_item(ctx: &PlanContext<'_>, claim: &Claim, record: &NodeRecord) -> EvidenceItem {
    let node = &claim.node;
    let proof = node_proof_evidence(ctx, claim, record);
    let holds = matches!(proof, Some(Evidence::Fenced { .. }));
    let belied = record.proof().is_some() && is_heard_in_same_boot(ctx, claim);
    let detail = match ctx.running_fence(node) {
        _ if holds => format!("{node} was read back as off"),
        _ if belied => format!("{node} is heard, so it is not off"),
        Some((operation, fence)) => {
            format!("operation {operation}: {}", super::fencing::describe_fence(ctx, fence))
        }
        None if record.facts.fencing.is_empty() => format!("{node} has no fence method"),
        None if ctx.failed_fence(node).is_some() => {
            format!("every fence method of {node} failed: quorate fence {node} tries again")
        }
        None if !ctx.state.cluster.settings.fencing_auto => {
            format!("fencing.auto is off: quorate fence {node}")
        }
        None => format!("{node} can be fenced: quorate fence {node}"),
    };
    new_evidence_item("fenced", holds, detail)
}

fn reboot_item(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim, record: &NodeRecord) -> EvidenceItem {
    let node = &claim.node;
    let holds = reboot_evidence(ctx, slot, claim, record).is_some();
    let detail = if holds {
        format!("{node} is back in a new boot, and nothing of it runs there")
    } else {
        format!("{node} has not come back in a new boot")
    };
    new_evidence_item("rebooted", holds, detail)
}

fn silence_item(ctx: &PlanContext<'_>, claim: &Claim, record: &NodeRecord) -> EvidenceItem {
    let node = &claim.node;
    let wait = silence_wait(ctx.state, claim, record).format_rounded();
    let (holds, left, detail) =
        match (silence_evidence(ctx, claim, record), explain_useless_silence(ctx.state, claim, record)) {
            (Some(Ok(_)), _) => {
                (true, None, format!("{node} was silent for {wait}: its guard has killed it"))
            }
            (Some(Err(left)), _) => (false, Some(left), format!("{node} must be silent for {wait}")),
            (None, Some(why)) => (false, None, format!("silence proves nothing here: {why}")),
            (None, None) if !record.is_lost() => (false, None, format!("{node} is not lost")),
            (None, None) => {
                (false, None, "this node does not lead, so it has not listened long enough".to_owned())
            }
        };
    EvidenceItem { left, ..new_evidence_item("silence", holds, detail) }
}

fn attest_item(ctx: &PlanContext<'_>, claim: &Claim, record: &NodeRecord) -> EvidenceItem {
    let node = &claim.node;
    let holds = matches!(node_proof_evidence(ctx, claim, record), Some(Evidence::Attested { .. }));
    let detail = match record.proof().filter(|_| holds) {
        Some(proof) => proof.describe(node),
        None => format!("if you know that {node} is dead: quorate attest {node} --dead --reason WHY"),
    };
    new_evidence_item("attested", holds, detail)
}
