//! Predicts what a side without a quorum does with its instances when its leases expire, and what the other side may do
//! then. This node's lease is known; those of other nodes are estimated from when they were last heard. Instances of a
//! service with the same outcome share a line.
//!
//! These countdowns are only displayed. The guard enforces the deadlines, and the planner judges the evidence.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::observation::{ExitKind, InstancePhase, InstanceReport};
use quorate_model::patience::KeepReason;
use quorate_model::spec::{Priority, ServiceSpec};
use quorate_model::units::{BootMs, Millis};
use quorate_state::{Claim, ServiceRecord};

use crate::context::{OtherSide, ViewContext};
use crate::model::cluster::Countdown;
use crate::wording::phrases::round_to_seconds;

/// The action of instances that need no lease.
pub(crate) const KEEPS_RUNNING: &str = "KEEPS RUNNING";

/// What happens to a group of instances.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct IsolationOutcome {
    service: String,
    in_ms: Option<u64>,
    done: bool,
    action: String,
    why: String,
    then: String,
    then_ms: Option<u64>,
    observed: bool,
}

/// The instances that share an outcome.
struct AffectedInstances<'a> {
    slots: Vec<&'a SlotId>,
    nodes: BTreeSet<&'a NodeId>,
    priority: Priority,
}

/// Returns one countdown for each outcome.
pub(crate) fn isolation_countdowns(ctx: &ViewContext<'_>) -> Vec<Countdown> {
    let side = nodes_on_own_side(ctx);
    // If no side has a quorum, the leases end on the unreachable nodes too.
    let is_affected = |claim: &Claim| match ctx.is_quorum_lost_everywhere {
        true => {
            ctx.state.nodes.get(&claim.node).is_some_and(|it| it.boot == claim.boot)
                && !ctx.is_proven_off(claim)
        }
        false => side.contains(&claim.node) && !ctx.is_gone(claim),
    };
    let mut outcomes: BTreeMap<IsolationOutcome, AffectedInstances<'_>> = BTreeMap::new();
    for (slot, record) in ctx.state.slots.iter() {
        let Some(service) = ctx.service_of(slot) else { continue };
        for claim in record.claims.iter().filter(|claim| is_affected(claim)) {
            let Some(outcome) = isolation_outcome(ctx, slot, claim, service) else { continue };
            let affected = outcomes.entry(outcome).or_insert_with(|| AffectedInstances {
                slots: Vec::new(),
                nodes: BTreeSet::new(),
                priority: service.spec.priority,
            });
            affected.slots.push(slot);
            affected.nodes.insert(&claim.node);
        }
    }
    outcomes.into_iter().map(|(outcome, affected)| outcome_countdown(outcome, &affected)).collect()
}

fn outcome_countdown(outcome: IsolationOutcome, affected: &AffectedInstances<'_>) -> Countdown {
    let nodes: Vec<&str> = affected.nodes.iter().map(|node| node.as_str()).collect();
    Countdown {
        in_ms: outcome.in_ms,
        done: outcome.done,
        subject: match affected.slots.as_slice() {
            [slot] => slot.to_string(),
            _ => outcome.service,
        },
        here: format!("{} ({})", affected.slots.len(), nodes.join(" ")),
        priority: Some(affected.priority),
        action: outcome.action,
        why: outcome.why,
        then: outcome.then,
        then_ms: outcome.then_ms,
        observed: outcome.observed,
    }
}

/// Returns this node and the reachable nodes on its side.
fn nodes_on_own_side<'a>(ctx: &ViewContext<'a>) -> BTreeSet<&'a NodeId> {
    let mine = ctx.input.verdicts.sides.iter().filter(|side| side.mine);
    let others = mine.flat_map(|side| &side.nodes).filter(|node| ctx.can_reach(node));
    others.chain([ctx.me()]).collect()
}

fn isolation_outcome(
    ctx: &ViewContext<'_>,
    slot: &SlotId,
    claim: &Claim,
    service: &ServiceRecord,
) -> Option<IsolationOutcome> {
    let now = ctx.input.observed.now;
    let spec = service.spec_of(claim.version);
    let lease_end = ctx.lease_end(&claim.node).unwrap_or_default();
    let patience = ctx.state.patience_of(slot, claim).span().unwrap_or_default();
    let keep_reason = ctx.state.find_keep_reason(slot, claim).map(|reason| reason.to_string());
    let expiry = now.duration_until(lease_end + patience);
    let deadline = lease_end + patience + spec.isolation_grace();
    let killed = now.duration_until(deadline);
    let (then, then_ms) = describe_replacement(ctx, slot, claim, service, spec, lease_end);
    // The guard lifts its deadlines only with a renewal, which may not have come since the setting changed. That it has
    // is known once the instance has outlived its deadline.
    let is_lift_unproven = !spec.may_run_without_lease()
        && ctx.state.are_deadlines_lifted(&claim.node)
        && now < deadline + ctx.state.cluster.settings.terms.kill_margin;
    // Likewise, deadlines that were lifted before the last change of the settings return only with a renewal.
    let is_own = claim.node == *ctx.me();
    let is_lease_outdated =
        is_own && ctx.input.lease.is_some_and(|lease| lease.revision < ctx.state.cluster.settings_changed);
    let is_return_unproven = !spec.may_run_without_lease()
        && !ctx.state.are_deadlines_lifted(&claim.node)
        && (!ctx.state.cluster.settings.autonomous_shutdown
            || ctx.state.nodes.get(&claim.node).is_some_and(|node| {
                ctx.state.may_not_know_its_deadlines(node) || (is_lease_outdated && !node.facts.armed)
            }));
    let is_patience_held = spec.may_run_without_lease()
        || ctx.last_report(&claim.node).is_some_and(|heard| {
            ctx.state.is_patience_held(slot, claim, &heard.report)
                && !ctx.state.has_unknown_patience(&heard.report)
        });
    let observed = is_own && !is_lift_unproven && !is_return_unproven && is_patience_held;
    let of = |in_ms: Option<Millis>, done: bool, action: String, why: String| {
        let service = service.spec.name.to_string();
        let in_ms = in_ms.map(|left| left.0);
        let then_ms = then_ms.map(|left| left.0);
        Some(IsolationOutcome { service, in_ms, done, action, why, then: then.clone(), then_ms, observed })
    };
    if let Some((action, why)) = describe_past_end(ctx, slot, claim, spec) {
        return of(None, true, action, why);
    }
    // Nothing starts without a lease, so an instance that this node has not started has nothing to stop or keep.
    if is_own
        && !ctx
            .instance_report(slot, claim)
            .is_some_and(|it| it.phase.may_run() || spec.may_run_without_lease() || keep_reason.is_some())
    {
        return None;
    }
    let kept_because = match spec.priority {
        Priority::Critical => Some("critical"),
        _ if spec.may_run_without_lease() => Some("on_isolation: keep"),
        _ if keep_reason.is_some() => keep_reason.as_deref(),
        _ if !is_patience_held && ctx.state.is_patience_unconfirmed(slot, claim) && claim.critical => {
            Some("its guard may not know of its deadline")
        }
        // Any setting may have changed, so the view cannot name the cause.
        _ if is_lease_outdated && is_return_unproven && killed == Millis(0) => {
            Some("its deadline has passed, but no stop was reported")
        }
        _ if is_own && is_return_unproven && killed == Millis(0) => {
            Some("split_brain.autonomous_shutdown was off when its lease was last renewed")
        }
        _ => ctx.state.are_deadlines_lifted(&claim.node).then_some("split_brain.autonomous_shutdown is off"),
    };
    match kept_because {
        Some(_) if claim.stop.is_some() => return None,
        Some(why) if observed => return of(None, false, KEEPS_RUNNING.to_owned(), why.to_owned()),
        Some(why) => {
            return of(None, false, KEEPS_RUNNING.to_owned(), format!("{why}, so it probably still runs"));
        }
        None => {}
    }
    // A node process that has just started does not know when the lease that its guard holds will end.
    ctx.lease_end(&claim.node)?;
    let grace = spec.isolation_grace();
    let over = expiry == Millis(0);
    let low = spec.priority == Priority::Low && grace == Millis(0);
    let lease = match (patience, over) {
        (Millis(0), true) => "lease has ended".to_owned(),
        (Millis(0), false) => "lease ends".to_owned(),
        (_, true) => format!("no lease for {}", patience.format_rounded()),
        (_, false) => format!("after {} without a lease", patience.format_rounded()),
    };
    let length = grace.format_rounded();
    let [coming, running, ended] = if grace == Millis(0) {
        ["; no grace period"; 3].map(str::to_owned)
    } else {
        [format!(", then grace {length}"), format!(", grace {length}"), format!(", {length} grace is over")]
    };
    match (over, low) {
        (false, true) => of(Some(expiry), false, "IS KILLED".to_owned(), format!("{lease}; low priority")),
        (false, false) => of(Some(expiry), false, "STOPS".to_owned(), format!("{lease}{coming}")),
        (true, true) if observed => {
            of(Some(killed), false, "IS KILLED".to_owned(), format!("{lease}; low priority"))
        }
        (true, true) => of(None, true, "KILLED".to_owned(), format!("{lease}; low priority")),
        (true, false) if observed || killed > Millis(0) => {
            of(Some(killed), false, "STOPPING".to_owned(), format!("{lease}{running}"))
        }
        (true, false) => of(None, true, "STOPPED".to_owned(), format!("{lease}{ended}")),
    }
}

/// Describes what the other side does about an instance if that side can have a quorum, and after how long.
fn describe_replacement(
    ctx: &ViewContext<'_>,
    slot: &SlotId,
    claim: &Claim,
    service: &ServiceRecord,
    spec: &ServiceSpec,
    lease_end: BootMs,
) -> (String, Option<Millis>) {
    let now = ctx.input.observed.now;
    let expiry = now.duration_until(lease_end);
    let others = match ctx.other_side() {
        OtherSide::MayDecide => "others",
        OtherSide::Unknown => "others, if they have quorum,",
        OtherSide::CannotDecide => {
            return ("no failover until quorum returns".to_owned(), None);
        }
    };
    let blocked = format!("blocked elsewhere until {} is fenced or back", claim.node);
    if ctx.state.find_keep_reason(slot, claim).is_some_and(|reason| reason != KeepReason::NotExclusive) {
        return (format!("{others} wait for {}", claim.node), None);
    }
    if !service.exclusive {
        let runs_on = claim.critical || ctx.state.are_deadlines_lifted(&claim.node);
        let anyway = if runs_on { " all the same" } else { "" };
        return (format!("{others} replace it{anyway}"), Some(expiry));
    }
    if spec.may_run_without_lease() || !does_silence_prove_end(ctx, claim) {
        return (blocked, None);
    }
    // The other side counts from the last heartbeat it received, about one lease duration before `lease_end`.
    let watchdog = ctx.state.nodes.get(&claim.node).map_or(Millis(0), |record| record.facts.watchdog_delay);
    let silence = ctx.state.cluster.settings.terms.silence_wait(claim.grace + watchdog);
    (format!("{others} may start it"), Some(now.duration_until(lease_end + silence) - ctx.lease_span()))
}

/// True if the node's silence counts as evidence that this claim's instance has stopped.
pub(crate) fn does_silence_prove_end(ctx: &ViewContext<'_>, claim: &Claim) -> bool {
    let record = ctx.state.nodes.get(&claim.node);
    !claim.critical
        && ctx.state.cluster.settings.autonomous_shutdown
        && record.is_some_and(|record| record.facts.armed && record.facts.silence_counts)
}

/// Describes how an instance has already ended, according to its guard. Known only for this node's instances.
fn describe_past_end(
    ctx: &ViewContext<'_>,
    slot: &SlotId,
    claim: &Claim,
    spec: &ServiceSpec,
) -> Option<(String, String)> {
    let heard = ctx.last_report(&claim.node).filter(|_| claim.node == *ctx.me())?;
    let known = heard.report.slots.get(slot).filter(|known| known.highest_token >= claim.token)?;
    // This node's own report is as fresh as the view, so the age needs no adjustment.
    let ago = |report: &InstanceReport| round_to_seconds(report.phase_age).format_rounded();
    match &known.instance {
        None => Some(("STOPPED".to_owned(), "lease has ended; it no longer runs here".to_owned())),
        Some(report) => match &report.phase {
            InstancePhase::Exited(end) => {
                let word = match end.kind {
                    // The instance ended within its grace period.
                    ExitKind::LeaseExpired
                        if end.signal.map_or(end.code == Some(0), |it| it == spec.stop.signal) =>
                    {
                        "STOPPED"
                    }
                    ExitKind::LeaseExpired | ExitKind::Killed => "KILLED",
                    ExitKind::Stopped => "STOPPED",
                    _ => "ENDED",
                };
                // While an instance is allowed to run, it may be restarted in place, so its exit is not final.
                let has_lease = ctx.lease_end(&claim.node).is_some_and(|end| ctx.input.observed.now < end);
                let stays = ((has_lease || claim.critical) && word == "ENDED")
                    || (has_lease && end.kind == ExitKind::LeaseExpired);
                let how = match end.kind {
                    ExitKind::LeaseExpired => "lease ran out".to_owned(),
                    _ => end.to_string(),
                };
                (!stays).then(|| (word.to_owned(), format!("{how}, {} ago", ago(report))))
            }
            InstancePhase::Starting
            | InstancePhase::Running
            | InstancePhase::Stopping
            | InstancePhase::StartFailed(_)
            | InstancePhase::Unknown(_) => None,
        },
    }
}
