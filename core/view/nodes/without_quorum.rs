//! What a side without a quorum can say about instances and services. It knows its own instances, infers that those on
//! nodes whose lease has ended have stopped, and knows nothing about a side that may have a quorum. Every inference
//! says "probably", and its row is not `observed`.

use quorate_formats::verdicts::EVERYTHING;
use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::ids::{NodeId, SlotId};
use quorate_state::Claim;
use quorate_state::event::Severity;

use crate::context::ViewContext;
use crate::model::cluster::{Countdown, Headline, InstanceState, InstanceView, ReplicaCounts};
use crate::nodes::isolation_stops::KEEPS_RUNNING;
use crate::wording::phrases::{MAX_NAMED, format_count, join_some};
use crate::wording::words::VerdictWord;

/// True if the node's lease has probably ended: nobody who could renew it is within the node's reach.
pub(crate) fn has_lease_ended(ctx: &ViewContext<'_>, node: &NodeId) -> bool {
    ctx.quorum_advice.is_some()
        && (ctx.is_quorum_lost_everywhere || ctx.is_probe_answered(node))
        && ctx.lease_end(node).is_none_or(|end| end <= ctx.input.observed.now)
}

/// True if an instance on a node without a recent report is past the deadline at which its guard kills it.
pub(crate) fn has_probably_stopped(ctx: &ViewContext<'_>, slot: &SlotId, claim: &Claim) -> bool {
    let Some(spec) = ctx.service_of(slot).map(|service| service.spec_of(claim.version)) else { return false };
    !ctx.is_seen(&claim.node)
        && has_lease_ended(ctx, &claim.node)
        && !claim.critical
        && !ctx.state.are_deadlines_lifted(&claim.node)
        && ctx
            .lease_end(&claim.node)
            .and_then(|end| ctx.state.patience_of(slot, claim).stop_time(end))
            .is_some_and(|end| end + spec.isolation_grace() <= ctx.input.observed.now)
}

/// Returns a service's verdict without a quorum. `verdict` is what it would be with one.
pub(crate) fn service_verdict(
    ctx: &ViewContext<'_>,
    verdict: Headline,
    instances: &[Arc<InstanceView>],
    replicas: ReplicaCounts,
) -> Headline {
    let may_run = |instance: &&Arc<InstanceView>| {
        instance.node.is_some() && !matches!(instance.state, InstanceState::Stopped | InstanceState::Failed)
    };
    let unseen: Vec<_> = instances.iter().filter(may_run).filter(|instance| !instance.observed).collect();
    let has_work =
        replicas.wanted > 0 && instances.iter().any(|it| it.node.is_some() && it.finished.is_none());
    let wanted = format_count(replicas.wanted as usize, "instance", "instances");
    let has_no_lease = has_lease_ended(ctx, ctx.me());
    if has_work && has_no_lease && ctx.is_quorum_lost_everywhere && !instances.iter().any(|it| may_run(&it)) {
        let doubt = if instances.iter().all(|instance| instance.observed) { "" } else { "probably " };
        return Headline {
            level: Severity::Critical,
            word: VerdictWord::Down,
            sentence: format!(
                "0 of {wanted} running: all leases have {doubt}ended, and no quorum can renew them"
            ),
        };
    }
    let lack = if ctx.quorum_advice.is_some() { "no quorum" } else { "no leader" };
    let sentence = if has_work && (has_no_lease || !unseen.is_empty()) {
        let places = unseen.iter().filter_map(|it| Some(format!("{} on {}", it.slot, it.node.as_ref()?)));
        let others = match unseen.len() {
            0 if ctx.is_quorum_lost_everywhere || replicas.healthy >= replicas.wanted => String::new(),
            0 => "; the other nodes may have started replacements".to_owned(),
            _ => format!("; probably still running: {}", join_some(places)),
        };
        format!("{lack}; {} of {wanted} known to be healthy{others}", replicas.healthy)
    } else {
        format!("{lack}; as last heard: {}", verdict.sentence)
    };
    // That an instance cannot be seen from here does not make it critical.
    let level = if unseen.is_empty() { verdict.level.max(Severity::Warning) } else { Severity::Warning };
    Headline { level, word: VerdictWord::Unknown, sentence }
}

/// Says what is left running once no node has a lease, if no side has a quorum.
pub(crate) fn describe_what_is_left(ctx: &ViewContext<'_>, countdowns: &[Countdown]) -> Option<String> {
    if !ctx.is_quorum_lost_everywhere
        || !has_lease_ended(ctx, ctx.me())
        || !countdowns.iter().any(|it| it.done)
    {
        return None;
    }
    // "Everything" would be wrong while some instances still use up their patience.
    if countdowns.iter().any(|countdown| countdown.in_ms.is_some()) && !ctx.state.patience.is_empty() {
        return None;
    }
    let kept = countdowns.iter().filter(|countdown| countdown.action == KEEPS_RUNNING);
    let kept: BTreeSet<&str> = kept.filter_map(|countdown| countdown.subject.split('/').next()).collect();
    let subject = match kept.len() {
        0 => EVERYTHING.to_owned(),
        1..=MAX_NAMED => format!("{EVERYTHING} but {}", join_some(kept)),
        count => format!("{EVERYTHING} but {count} services"),
    };
    let is_stopping = countdowns.iter().any(|countdown| countdown.in_ms.is_some());
    Some(format!("{subject} {}", if is_stopping { "is probably stopping" } else { "has probably stopped" }))
}
