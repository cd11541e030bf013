//! Decides when nodes are declared lost, when they rejoin, and when they are removed after leaving. Also checks whether
//! an operator may attest that a node is dead.

use quorate_model::ids::{NodeId, SlotId, Token};
use quorate_model::observation::{NodeReport, NodeVerdict, Observed};
use quorate_state::command::Command;
use quorate_state::plan_report::{Subject, WaitCause, WaitReason};
use quorate_state::{NodeRecord, OperationKind, Rejection, State};

use crate::context::PlanContext;
use crate::moves::drain_data::find_remaining_data;
use crate::nodes::evidence::explain_kept_claim;
use crate::nodes::recovery;

/// Concurrent migrations in the drain of a leaving node.
const LEAVING_IN_FLIGHT: u32 = 2;

pub(crate) fn plan_node_changes(ctx: &mut PlanContext<'_>) {
    for (node, revision) in &ctx.verdicts.diverged {
        let reason = WaitReason::Diverged(node.clone(), *revision);
        ctx.report_waiting(Subject::Node(node.clone()), WaitCause::Operator(reason), None);
    }
    for (node, record) in ctx.state.nodes.iter() {
        let is_staying = !record.leaving && record.is_settled() && !ctx.state.is_left_behind(record);
        if is_staying && ctx.is_known_steady(node) && !ctx.fences.contains_key(node) {
            continue;
        }
        let is_marked_lost = !record.is_lost()
            && (mark_lost_for_fence(ctx, node, record) || mark_lost_by_verdict(ctx, node, record));
        if !is_marked_lost {
            rejoin_node(ctx, node, record);
        }
        if record.leaving {
            drive_leaving_node(ctx, node, record);
        }
    }
}

fn mark_lost_by_verdict(ctx: &mut PlanContext<'_>, node: &NodeId, record: &NodeRecord) -> bool {
    match ctx.verdicts.nodes.get(node) {
        Some(NodeVerdict::Lost { because }) => {
            // The leader stops answering a node that cannot record a stop, which would otherwise read as plain silence.
            let disk =
                ctx.observed.disks.get(node).filter(|it| it.is_unwritable()).map(|it| it.describe(node));
            let command = Command::MarkLost {
                node: node.clone(),
                lease_epoch: record.lease_epoch,
                because: disk.into_iter().chain(because.iter().cloned()).collect(),
            };
            ctx.push_command(command);
            true
        }
        Some(NodeVerdict::Suspect { because, lost_in }) => {
            let cause = WaitCause::Suspect { node: node.clone(), because: because.clone() };
            ctx.report_waiting(Subject::Node(node.clone()), cause, Some(*lost_in));
            false
        }
        Some(NodeVerdict::Alive) | None => false,
    }
}

/// A node that an operator wants fenced is declared lost first, so that its lease is not renewed.
fn mark_lost_for_fence(ctx: &mut PlanContext<'_>, node: &NodeId, record: &NodeRecord) -> bool {
    let Some(operation) = ctx.forced_fence(node).filter(|_| *node != ctx.observed.me) else { return false };
    let because = vec![format!("it is to be fenced by operation {operation}")];
    ctx.push_command(Command::MarkLost { node: node.clone(), lease_epoch: record.lease_epoch, because });
    true
}

/// Proposes a node's rejoin once it has caught up and has stopped every instance without a current claim. The rejoin
/// gives the node a new lease, under which a stale instance could run beside its replacement.
fn rejoin_node(ctx: &mut PlanContext<'_>, node: &NodeId, record: &NodeRecord) {
    if let Some(reason) = recovery::explain_left_behind(ctx, node, record) {
        ctx.report_waiting(Subject::Node(node.clone()), WaitCause::Operator(reason), None);
        return;
    }
    let Some(received) = ctx.last_contact(node).filter(|_| ctx.heard_recently(node)) else { return };
    let report = &received.report;
    if !(record.is_lost() || report.wants_rejoin || report.boot != record.boot || !record.is_settled()) {
        return;
    }
    // The host is on its way down. If it stays up after all, its next node process withdraws the announcement.
    if record.is_settled() && record.shutdown_phase().is_some() && report.boot == record.boot {
        return;
    }
    if let Some(why) = explain_not_ready(ctx, node, record, report) {
        ctx.report_waiting(Subject::Node(node.clone()), WaitCause::Other(why), None);
        return;
    }
    if recovery::take_inventory(ctx, node, record, report)
        || recovery::stop_idle_claims(ctx, node, record, report)
    {
        return;
    }
    if let Some(why) = explain_stale_instance(ctx, node, report) {
        ctx.report_waiting(Subject::Node(node.clone()), WaitCause::Other(why), None);
        return;
    }
    ctx.rejoining.insert(node.clone());
    ctx.push_command(Command::Rejoin {
        node: node.clone(),
        boot: report.boot.clone(),
        lease_epoch: record.lease_epoch,
        holds: running_slots(report).map(|(slot, token)| (slot.clone(), token)).collect(),
    });
}

fn explain_not_ready(
    ctx: &PlanContext<'_>,
    node: &NodeId,
    record: &NodeRecord,
    report: &NodeReport,
) -> Option<WaitReason> {
    if ctx.state.is_doubted_boot(node, &report.boot) {
        return Some(WaitReason::DoubtedBoot(node.clone()));
    }
    if let Some(operation) = ctx.forced_fence(node) {
        return Some(WaitReason::ForcedFence(node.clone(), operation));
    }
    if let Some((operation, by)) = ctx.running_fence_attempt(node) {
        return Some(WaitReason::FenceAttempt { node: node.clone(), by: by.clone(), operation });
    }
    if ctx.state.must_drop_patience(report) {
        return Some(WaitReason::GuardUnheard(node.clone()));
    }
    if report.revision < record.changed {
        return Some(WaitReason::CatchingUp {
            node: node.clone(),
            applied: report.revision,
            needed: record.changed,
        });
    }
    None
}

/// Names an instance that the node runs without a current claim, and must stop before it rejoins.
fn explain_stale_instance(ctx: &PlanContext<'_>, node: &NodeId, report: &NodeReport) -> Option<WaitReason> {
    let stale = running_slots(report).find(|(slot, token)| {
        let current = |claim: &&quorate_state::Claim| {
            claim.node == *node && claim.token == *token && claim.stop.is_none() && claim.boot == report.boot
        };
        ctx.slot_claims(slot).iter().find(current).is_none()
    });
    stale.map(|(slot, token)| WaitReason::StaleInstance(node.clone(), slot.clone(), token))
}

/// The slots that may have a running instance on the node, with that instance's token.
fn running_slots(report: &NodeReport) -> impl Iterator<Item = (&SlotId, Token)> {
    report.slots.iter().filter_map(|(slot, slot_report)| {
        let instance = slot_report.instance.as_ref().filter(|instance| instance.phase.may_run())?;
        Some((slot, instance.id.token))
    })
}

fn drive_leaving_node(ctx: &mut PlanContext<'_>, node: &NodeId, record: &NodeRecord) {
    let claims = ctx.state.claims_on_node(node).count();
    let subject = Subject::Node(node.clone());
    if claims == 0 && ctx.has_running_migration(node) {
        let reason = WaitReason::LeavesAfterMoves(node.clone());
        return ctx.report_waiting(subject, WaitCause::Other(reason), None);
    }
    if let Some((_, why)) = ctx.state.find_failed_leave(node)
        && (claims > 0 || find_remaining_data(ctx, node).is_some_and(|data| data.is_movable))
    {
        let reason = WaitReason::LeaveFailed { node: node.clone(), why: why.to_owned() };
        return ctx.report_waiting(subject, WaitCause::Operator(reason), None);
    }
    let draining = ctx
        .running_operations()
        .any(|(_, operation)| matches!(&operation.kind, OperationKind::Drain(drain) if drain.node == *node));
    if let Some(data) = find_remaining_data(ctx, node).filter(|_| claims == 0) {
        if data.is_movable && !draining {
            ctx.push_command(Command::Drain { node: node.clone(), max_in_flight: LEAVING_IN_FLIGHT });
        }
        return ctx.report_waiting(subject, data.cause, None);
    }
    if claims == 0 {
        let members = &ctx.observed.raft;
        let member = members.voters.contains(&record.raft_id) || members.learners.contains(&record.raft_id);
        if member {
            let reason = WaitReason::LeavesQuorumNext(node.clone());
            ctx.report_waiting(subject, WaitCause::Other(reason), None);
        } else if !record.is_settled() {
            let reason = WaitReason::LeavesAfterInventory(node.clone());
            ctx.report_waiting(subject, WaitCause::Other(reason), None);
        } else {
            ctx.push_command(Command::RemoveNode { node: node.clone() });
        }
        return;
    }
    if !draining && !record.is_lost() {
        ctx.push_command(Command::Drain { node: node.clone(), max_in_flight: LEAVING_IN_FLIGHT });
    }
    let kept = ctx.state.claims_on_node(node).find_map(|(slot, claim)| explain_kept_claim(ctx, slot, claim));
    if let Some(cause) = kept {
        return ctx.report_waiting(subject, cause, None);
    }
    let reason = WaitReason::LeavesAfterInstances(node.clone(), claims);
    ctx.report_waiting(subject, WaitCause::Other(reason), None);
}

/// Checks that an operator may attest that this node is dead. An attestation ends the node's claims, so it is refused
/// unless the node is lost and no node has heard from it within a lease.
pub fn check_attestation(observed: &Observed, state: &State, node: &NodeId) -> Result<(), Rejection> {
    let Some(record) = state.nodes.get(node) else {
        return Err(Rejection::NotFound { what: "node".to_owned(), name: node.to_string() });
    };
    let refused =
        |because: String, remedy: String| Err(Rejection::Refused { because, remedy: remedy.into() });
    if state.second_host(node).is_some() {
        return check_recorded_boot_silent(observed, state, node, record);
    }
    if !record.is_lost() {
        let remedy = "wait until it is lost, or fence it".to_owned();
        return refused(format!("node {node} is not lost"), remedy);
    }
    let since_heard =
        observed.nodes.get(node).map(|received| observed.now.duration_since(received.received_at));
    let limit = state.cluster.settings.terms.lease;
    if let Some(age) = since_heard.filter(|age| *age < limit) {
        return refused(
            format!("node {node} was heard {age} ago"),
            "it is not dead: fence it instead".to_owned(),
        );
    }
    match heard_by(observed, state, node) {
        Some(from) => refused(
            format!("node {from} still hears node {node}"),
            "it is not dead: fence it, or cut it off first".to_owned(),
        ),
        None => Ok(()),
    }
}

/// Checks an attestation while a second host speaks as the node. The operator then speaks of the recorded host alone,
/// and the other one may go on running.
fn check_recorded_boot_silent(
    observed: &Observed,
    state: &State,
    node: &NodeId,
    record: &NodeRecord,
) -> Result<(), Rejection> {
    let heartbeat = observed.nodes.get(node).map(|received| (&received.report.boot, received.received_at));
    let probe = observed.reach.rows.get(node).map(|known| (&known.row.boot, known.at));
    let lease = state.cluster.settings.terms.lease;
    let is_heard = heartbeat
        .into_iter()
        .chain(probe)
        .any(|(boot, at)| *boot == record.boot && observed.now.duration_since(at) < lease);
    if is_heard || !(record.is_lost() || *node == observed.me) {
        return Err(Rejection::Refused {
            because: format!("the known host of {node} has not been silent for a lease"),
            remedy: "switch off one of its two hosts first".into(),
        });
    }
    Ok(())
}

/// Checks that a node may leave. Refuses if services exist and none of the remaining nodes can run them, because the
/// drain would never finish.
pub fn check_leaving(state: &State, node: &NodeId) -> Result<(), Rejection> {
    let Some(record) = state.nodes.get(node).filter(|record| !record.witness && !record.leaving) else {
        return Ok(());
    };
    let hosts = |other: &NodeRecord| !other.witness && !other.leaving && !other.is_lost();
    let others = || state.nodes.values().filter(|other| other.raft_id != record.raft_id);
    if state.services.is_empty() || others().next().is_none() || others().any(hosts) {
        return Ok(());
    }
    Err(Rejection::Refused {
        because: format!("without {node}, no node would be left that runs services"),
        remedy: "let another node join first, or delete the services".into(),
    })
}

/// A node that has heard from `node` within the last lease, over any link.
pub fn heard_by<'a>(observed: &'a Observed, state: &State, node: &NodeId) -> Option<&'a NodeId> {
    let limit = state.cluster.settings.terms.lease;
    observed.reach.rows.iter().find_map(|(from, known)| {
        let age = observed.now.duration_since(known.at);
        if from == node {
            return (age < limit).then_some(&observed.me);
        }
        let recent = |at: Option<quorate_model::units::Millis>| at.is_some_and(|at| age + at < limit);
        let mut links = known.row.links.iter().filter(|link| link.to == *node);
        links.any(|link| recent(link.last_good) || recent(link.heard)).then_some(from)
    })
}
