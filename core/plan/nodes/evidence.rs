//! Finds the evidence that ends claims, and builds the checklist that shows the status of each kind.
//!
//! An exclusive slot is granted again only after its claim has ended. An unreachable node may still run its instance,
//! so a claim ends only with one of five proofs that the instance has stopped:
//!
//! - The node acknowledged the stop: in the claim's boot, it reports the stop's token or a higher one, and no instance
//!   that may run. Absence alone is not enough, because a start could still be pending. The raised token makes the
//!   guard refuse that start.
//! - The host rebooted: the same machine reports from a new boot, without the instance. Another machine under the same
//!   node name proves nothing about the old host, and neither does a clone (see `boot_watch`).
//! - A fence device read the node back as off.
//! - An operator attested that the node is dead. Like a fencing, an attestation counts only if it is newer than the
//!   claim, and not while the node is heard in the claim's boot.
//! - The node is lost, and has been silent for so long that its guard must have killed the instance.
//!   `explain_useless_silence` lists the cases in which the guard cannot be relied on.
//!
//! `apply` checks the evidence again, against committed State, before it ends the claim.

use std::collections::BTreeSet;

use quorate_model::ids::SlotId;
use quorate_model::observation::{Observed, SlotReport, Verdicts};
use quorate_model::units::Millis;
use quorate_state::command::Command;
use quorate_state::plan_report::{
    EvidenceItem, EvidenceStatus, RelationWait, Subject, UselessSilence, WaitCause, WaitReason,
};
use quorate_state::{Claim, Evidence, NodeRecord, State};

use crate::context::{PlanContext, PlanScope};
use crate::holds::explain_hold;
use crate::placement::capacity::ClaimedCapacity;

/// Ends every claim for which there is evidence.
pub(crate) fn end_proven_claims(ctx: &mut PlanContext<'_>) {
    for (slot, record) in ctx.open_records() {
        for claim in &record.claims {
            if let Some(evidence) = find_evidence(ctx, slot, claim) {
                if let Some(cause) = explain_remaining_writer(ctx, slot, claim) {
                    ctx.report_waiting(Subject::Slot(slot.clone()), cause, None);
                    continue;
                }
                // Ending an old claim does not interrupt a slot that has another active claim.
                let is_other_active = |other: &Claim| {
                    other.token != claim.token && other.stop.is_none() && !ctx.is_lost(&other.node)
                };
                if !record.claims.iter().any(is_other_active) {
                    ctx.interrupted.insert(slot.clone());
                }
                ctx.ending.insert((slot.clone(), claim.token));
                ctx.push_command(Command::EndClaim { slot: slot.clone(), token: claim.token, evidence });
            }
        }
    }
}

/// A keeper's data count as unused once its claim has ended: they may then be moved or replaced, and the loss of a standby
/// copy is measured up to that moment. So the claim lasts for as long as another container may write to its volumes.
/// Planned stops end the writers first anyway. Others do not, such as a stop for a restore or at the end of a lease.
fn explain_remaining_writer(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> Option<WaitCause> {
    // A version without the volume need not be tied to the keeper, so nothing might ever stop it.
    let mounts_volume = |writer: &SlotId, its: &Claim| {
        let service = ctx.service_record(&writer.service);
        service.is_some_and(|service| service.spec_of(its.version).writes_to_volumes_of(&slot.service))
    };
    let may_write = |writer: &&SlotId| {
        let mut claims = ctx.slot_claims(writer).iter().filter(|its| its.node == claim.node);
        claims.any(|its| mounts_volume(writer, its) && find_evidence(ctx, writer, its).is_none())
    };
    let writer = ctx.state.list_volume_writers(&slot.service).into_iter().find(may_write)?;
    if let Some(hold) = explain_hold(ctx.state, &writer.service).filter(|_| !ctx.is_lost(&claim.node)) {
        return Some(hold);
    }
    let detail = RelationWait::StopUnproven {
        dependant: writer.clone(),
        service: slot.service.clone(),
        node: claim.node.clone(),
    };
    Some(WaitCause::Relation { service: writer.service.clone(), detail: detail.into() })
}

/// Says what an operator can do about a claim without a deadline on a lost node, which would otherwise never end.
pub(crate) fn explain_kept_claim(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> Option<WaitCause> {
    let is_stuck = ctx.is_lost(&claim.node)
        && !ctx.heard_recently(&claim.node)
        && !ctx.is_ending(slot, claim)
        && ctx.state.find_keep_reason(slot, claim).is_some();
    is_stuck.then(|| {
        let way_back = ctx.state.advise_return(&claim.node).into();
        WaitCause::Operator(WaitReason::StopUnproven(slot.clone(), claim.node.clone(), way_back))
    })
}

fn find_evidence(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> Option<Evidence> {
    let record = ctx.node_record(&claim.node)?;
    stop_evidence(ctx, slot, claim)
        .or_else(|| reboot_evidence(ctx, slot, claim, record))
        .or_else(|| node_proof_evidence(ctx, claim, record))
        .or_else(|| silence_evidence(ctx, claim, record).and_then(Result::ok))
}

/// The node's report for the slot, if that report comes from the claim's boot.
fn reported_slot<'a>(ctx: &PlanContext<'a>, slot: &SlotId, claim: &Claim) -> Option<&'a SlotReport> {
    let received = ctx.last_contact(&claim.node).filter(|received| received.report.boot == claim.boot)?;
    received.report.slots.get(slot)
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
    if record.boot == claim.boot || record.machine != claim.machine || ctx.state.doubts_reboots(&claim.node) {
        return None;
    }
    let received = ctx.last_contact(&claim.node).filter(|received| received.report.boot == record.boot)?;
    let instance = received.report.slots.get(slot).and_then(|known| known.instance.as_ref());
    let runs = instance.is_some_and(|i| i.id.token == claim.token && i.phase.may_run());
    (!runs).then(|| Evidence::Rebooted { boot: record.boot.clone() })
}

fn node_proof_evidence(ctx: &PlanContext<'_>, claim: &Claim, record: &NodeRecord) -> Option<Evidence> {
    let proof = record.proof().filter(|proof| proof.revision() > claim.since)?;
    (!is_heard_in_same_boot(ctx, claim)).then(|| proof.as_evidence())
}

/// True if the node was recently heard in the claim's boot. This overrides any fencing result or attestation.
fn is_heard_in_same_boot(ctx: &PlanContext<'_>, claim: &Claim) -> bool {
    ctx.heard_recently(&claim.node)
        && ctx.last_contact(&claim.node).is_some_and(|received| received.report.boot == claim.boot)
}

/// Returns the evidence from silence, or the time left until silence is evidence. `None` if silence does not count.
fn silence_evidence(
    ctx: &PlanContext<'_>,
    claim: &Claim,
    record: &NodeRecord,
) -> Option<Result<Evidence, Millis>> {
    if !record.is_lost() || explain_useless_silence(ctx.state, claim, record).is_some() {
        return None;
    }
    // Silence counts from this leader's election, so that time must be known.
    ctx.observed.raft.leading_since?;
    let waited = ctx.silent_for(&claim.node);
    let wait = silence_wait(ctx.state, claim, record);
    Some(if waited >= wait {
        Ok(Evidence::Silence { lease_epoch: record.lease_epoch, waited })
    } else {
        Err(wait - waited)
    })
}

/// How long the node must be silent before the claim may end. Uses the longer wait of the current lease terms and the
/// terms that the node may still hold.
pub(crate) fn silence_wait(state: &State, claim: &Claim, record: &NodeRecord) -> Millis {
    record.silence_wait(state.cluster.settings.terms, claim).max(record.silence_wait(record.held, claim))
}

/// Like [`silence_wait`], but `None` if silence is no evidence against this claim.
pub(crate) fn find_silence_wait(state: &State, claim: &Claim, record: &NodeRecord) -> Option<Millis> {
    explain_useless_silence(state, claim, record).is_none().then(|| silence_wait(state, claim, record))
}

/// Explains why silence is no evidence against this claim. `None` if silence counts.
pub(crate) fn explain_useless_silence(
    state: &State,
    claim: &Claim,
    record: &NodeRecord,
) -> Option<UselessSilence> {
    if !record.is_settled() {
        Some(UselessSilence::Recovered)
    } else if claim.critical {
        Some(UselessSilence::Critical)
    } else if !state.cluster.settings.autonomous_shutdown {
        Some(UselessSilence::ShutdownIsOff)
    } else if state.may_not_know_its_deadlines(record) {
        Some(UselessSilence::ShutdownWasOff)
    } else if !record.facts.silence_counts {
        Some(UselessSilence::OffForNode)
    } else if !record.facts.armed {
        Some(UselessSilence::Unarmed(record.facts.unarmed.clone()))
    } else {
        None
    }
}

/// The five kinds of evidence against a claim, in order, each with whether it holds.
pub fn evidence_checklist(
    state: &State,
    observed: &Observed,
    slot: &SlotId,
    claim: &Claim,
) -> Vec<EvidenceItem> {
    let verdicts = Verdicts::default();
    let no_slots = BTreeSet::new();
    let claimed = ClaimedCapacity::default();
    evidence_items(
        &PlanContext::new(state, observed, &verdicts, PlanScope::Full(&no_slots), &claimed),
        slot,
        claim,
    )
}

pub(crate) fn evidence_items(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> Vec<EvidenceItem> {
    let Some(record) = ctx.node_record(&claim.node) else { return Vec::new() };
    vec![
        stop_item(ctx, slot, claim),
        fenced_item(ctx, claim, record),
        reboot_item(ctx, slot, claim, record),
        silence_item(ctx, slot, claim, record),
        attest_item(ctx, claim, record),
    ]
}

fn new_evidence_item(kind: &str, holds: bool, detail: EvidenceStatus) -> EvidenceItem {
    EvidenceItem { kind: kind.to_owned(), holds, detail, left: None }
}

fn stop_item(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> EvidenceItem {
    let node = claim.node.clone();
    let holds = stop_evidence(ctx, slot, claim).is_some();
    let detail = match (&claim.stop, holds) {
        (_, true) => EvidenceStatus::StopAcknowledged(node),
        (Some(stop), false) if ctx.heard_recently(&node) => {
            EvidenceStatus::StopOrdered { node, because: stop.because.clone() }
        }
        (Some(_), false) => EvidenceStatus::StopUnheard(node),
        (None, false) => EvidenceStatus::NoStopOrdered(node),
    };
    new_evidence_item("stop_acknowledged", holds, detail)
}

fn fenced_item(ctx: &PlanContext<'_>, claim: &Claim, record: &NodeRecord) -> EvidenceItem {
    let node = claim.node.clone();
    let proof = node_proof_evidence(ctx, claim, record);
    let holds = matches!(proof, Some(Evidence::Fenced { .. }));
    let is_contradicted = record.proof().is_some() && is_heard_in_same_boot(ctx, claim);
    let detail = match ctx.running_fence(&claim.node) {
        _ if holds => EvidenceStatus::Fenced(node),
        _ if is_contradicted => EvidenceStatus::HeardDespiteProof(node),
        Some((operation, fence)) => {
            EvidenceStatus::BeingFenced(operation, crate::nodes::fencing::find_fence_status(ctx, fence))
        }
        None if record.facts.fencing.is_empty() => EvidenceStatus::NoFenceMethod(node),
        None if ctx.failed_fence(&node).is_some() => EvidenceStatus::FencingFailed(node),
        None if !ctx.state.cluster.settings.fencing_auto => EvidenceStatus::FencingNotAutomatic(node),
        None => EvidenceStatus::CanBeFenced(node),
    };
    new_evidence_item("fenced", holds, detail)
}

fn reboot_item(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim, record: &NodeRecord) -> EvidenceItem {
    let node = claim.node.clone();
    let holds = reboot_evidence(ctx, slot, claim, record).is_some();
    let detail = if holds {
        EvidenceStatus::Rebooted(node)
    } else if ctx.state.second_host(&node).is_some() {
        EvidenceStatus::SecondHost(node)
    } else {
        EvidenceStatus::NotRebooted(node)
    };
    new_evidence_item("rebooted", holds, detail)
}

fn silence_item(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim, record: &NodeRecord) -> EvidenceItem {
    let node = claim.node.clone();
    let wait = silence_wait(ctx.state, claim, record);
    let (holds, left, detail) =
        match (silence_evidence(ctx, claim, record), explain_useless_silence(ctx.state, claim, record)) {
            (Some(Ok(_)), _) => (true, None, EvidenceStatus::SilentLongEnough(node, wait)),
            (Some(Err(left)), _) => (false, Some(left), EvidenceStatus::SilenceAwaited(node, wait)),
            (None, Some(UselessSilence::Critical)) if ctx.state.patience_record(slot, claim).is_some() => {
                let reason = ctx.state.find_keep_reason(slot, claim);
                let why = reason.map_or(UselessSilence::DeadlineUnconfirmed, UselessSilence::Kept);
                (false, None, EvidenceStatus::SilenceUseless(why))
            }
            (None, Some(UselessSilence::Critical))
                if ctx
                    .service_record(&slot.service)
                    .is_some_and(|service| service.spec_of(claim.version).keep_on_isolation) =>
            {
                (false, None, EvidenceStatus::SilenceUseless(UselessSilence::KeptByFile))
            }
            (None, Some(why)) => (false, None, EvidenceStatus::SilenceUseless(why)),
            (None, None) if !record.is_lost() => (false, None, EvidenceStatus::NotLost(node)),
            (None, None) => (false, None, EvidenceStatus::NotLeading),
        };
    EvidenceItem { left, ..new_evidence_item("silence", holds, detail) }
}

fn attest_item(ctx: &PlanContext<'_>, claim: &Claim, record: &NodeRecord) -> EvidenceItem {
    let node = claim.node.clone();
    let holds = matches!(node_proof_evidence(ctx, claim, record), Some(Evidence::Attested { .. }));
    let detail = match record.proof().filter(|_| holds) {
        Some(proof) => EvidenceStatus::Attested(node, proof.clone()),
        None => EvidenceStatus::NotAttested(node),
    };
    new_evidence_item("attested", holds, detail)
}
