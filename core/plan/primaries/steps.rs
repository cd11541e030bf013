//! Drives the role of each service with a primary: elections, promotions, switchovers and the end of a failed primary.
//!
//! Any stop of the primary leads to an election. So rollouts and drains need no steps of their own: they stop the primary
//! like any instance, once all replicas are ready.

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::observation::{Health, InstancePhase};
use quorate_model::primary::{DutyProgress, MemberDuty, MemberProblem, MemberProblemKind, MemberReport};
use quorate_state::command::{Command, PrimaryChange, PrimaryStep};
use quorate_state::plan_report::{Subject, WaitCause, WaitReason};
use quorate_state::primaries::{Candidate, Handover, MemberSet, MemberStanding, RoleHolder, SyncRule};

use super::shutdown::are_successors_ready;
use super::{describe_failed_holder, is_behind, rebuild};
use crate::context::PlanContext;
use crate::moves::place_faults::{DUE, find_link_fault};
use crate::placement::surplus_claims::stop_claim;

pub(crate) fn drive_primaries(ctx: &mut PlanContext<'_>) {
    let state = ctx.state;
    for name in state.primaries.keys() {
        let is_heard = |node: &NodeId| ctx.has_current_report(node) && ctx.check_usable(node).is_ok();
        let Some(set) = MemberSet::read(state, ctx.observed, name, is_heard) else { continue };
        report_members_behind(ctx, &set);
        if state.is_held(name) || state.open_recovery().is_some() {
            continue;
        }
        match set.record.holder.as_ref().zip(set.holder()) {
            Some((holder, member)) => drive_holder(ctx, &set, holder, member),
            None => drive_election(ctx, &set),
        }
    }
}

pub(super) fn take_step(ctx: &mut PlanContext<'_>, set: &MemberSet<'_>, step: PrimaryStep) {
    ctx.push_command(Command::ChangePrimary(set.name.clone(), PrimaryChange::Step(set.record.round, step)));
}

fn report_members_behind(ctx: &mut PlanContext<'_>, set: &MemberSet<'_>) {
    for member in &set.members {
        let Some((claim, instance)) = member.claim.zip(member.instance) else { continue };
        if claim.stop.is_none() && instance.is_healthy() && is_behind(ctx.state, claim, instance) {
            let cause = WaitCause::Other(WaitReason::MemberBehind(member.describe()));
            ctx.report_waiting(Subject::Slot(member.slot.clone()), cause, None);
        }
    }
}

fn drive_election(ctx: &mut PlanContext<'_>, set: &MemberSet<'_>) {
    let state = ctx.state;
    for (slot, claim) in state.claims_of(set.name) {
        if claim.stop.is_none() && state.predates_recovery(claim) {
            stop_claim(ctx, slot, claim, "after a recovery every member restarts as a replica".to_owned());
        }
    }
    let is_requested = set.record.request.is_some()
        && !set.members.iter().any(MemberStanding::is_about_to_answer)
        && set.find_starting_member().is_none();
    match set.elect() {
        Ok(candidate) if ctx.interrupted.contains(&candidate.slot) => {}
        Ok(candidate) => {
            assert_choice_is_safe(set, &candidate);
            take_step(ctx, set, PrimaryStep::Choose(candidate));
        }
        // A request must not take effect much later, in a situation that the operator has not seen.
        Err(why) if is_requested => take_step(ctx, set, PrimaryStep::Decline(why)),
        Err(_) => {}
    }
}

/// Checks what an election promises, whatever the members have reported. Does nothing without debug assertions.
fn assert_choice_is_safe(set: &MemberSet<'_>, candidate: &Candidate) {
    let record = set.record;
    let chosen = set.members.iter().find(|member| member.slot == candidate.slot);
    let chosen_data = chosen.and_then(MemberStanding::data);
    debug_assert!(chosen_data.is_some(), "only a member that has answered is promoted");

    if record.request.as_ref().is_some_and(|request| request.accepts_loss) {
        debug_assert!(candidate.may_lose, "an accepted loss is recorded as one");
        return;
    }
    let rule = record.rule();
    debug_assert!(record.restored.is_none(), "only an operator ends an election with an older copy");
    debug_assert!(rule.sync == 0 || !candidate.may_lose, "only an operator gives up confirmed writes");
    for member in &set.members {
        if member.slot.ordinal < rule.members && record.seed().is_none() {
            debug_assert!(
                member.data() <= chosen_data,
                "no member of the term is further than the chosen one"
            );
        }
    }
}

fn drive_holder(
    ctx: &mut PlanContext<'_>,
    set: &MemberSet<'_>,
    holder: &RoleHolder,
    member: &MemberStanding<'_>,
) {
    if !member.claim.is_some_and(|claim| ctx.is_staying(&member.slot, claim)) {
        return;
    }
    let is_forced = set.record.request.as_ref().is_some_and(|request| request.accepts_loss);
    let forced = is_forced.then(|| "an operator replaces the primary, and accepts a loss".to_owned());
    if let Some(why) = forced.or_else(|| explain_failure(ctx, holder, member)) {
        retire(ctx, set, holder, PrimaryStep::Retire(None, why));
    } else if member.is_ready {
        rebuild::rebuild_members(ctx, set);
        drive_serving(ctx, set, holder);
    } else if holder.duty != MemberDuty::Lead
        && member.report.as_ref().is_some_and(|it| it.progress == DutyProgress::Done)
    {
        take_step(ctx, set, PrimaryStep::Complete(holder.duty));
    }
}

fn explain_failure(
    ctx: &PlanContext<'_>,
    holder: &RoleHolder,
    member: &MemberStanding<'_>,
) -> Option<String> {
    let instance = member.instance?;
    if !instance.phase.may_run() || instance.restarts > holder.restart {
        return Some("it has exited, and a primary restarts only as a replica".to_owned());
    }
    let withdraws = ctx.service_record(&holder.slot.service)?.spec.health.withdraws;
    if instance.phase == InstancePhase::Running && instance.health == Health::Unhealthy && !withdraws {
        return Some("it is the primary, and fails its health check".to_owned());
    }
    let is_in_trouble =
        |it: &MemberReport| it.error.is_some() || it.condition.has_problem(MemberProblemKind::Other);
    // The data may lie on another disk than the node's own, so the member has to confirm the trouble.
    if let Some(trouble) = ctx.observed.disks.get(&holder.node).filter(|trouble| trouble.is_unwritable())
        && member.report.as_ref().is_some_and(is_in_trouble)
    {
        return Some(format!("it is the primary, and {}", trouble.describe(&holder.node)));
    }
    let report = member.report.as_ref().filter(|report| report.progress == DutyProgress::Failed)?;
    Some(format!("it {}", describe_failed_holder(report)))
}

fn retire(ctx: &mut PlanContext<'_>, set: &MemberSet<'_>, holder: &RoleHolder, step: PrimaryStep) {
    if ctx.reserve_token(&holder.slot) {
        ctx.interrupted.insert(holder.slot.clone());
        take_step(ctx, set, step);
    }
}

fn drive_serving(ctx: &mut PlanContext<'_>, set: &MemberSet<'_>, holder: &RoleHolder) {
    // A ready member has the current term, and therefore every write that was acknowledged under an earlier rule.
    if set.record.rules.len() > 1 && set.can_acknowledge(set.record.rule()) {
        return take_step(ctx, set, PrimaryStep::Settle);
    }
    if set.members.iter().filter_map(|member| member.node).any(|node| ctx.is_yet_to_be_heard(node)) {
        return;
    }
    let rule = choose_next_rule(set);
    let asked = set.record.request.as_ref().map(|request| request.to.as_ref());
    let because = match asked {
        Some(_) => "an operator asked for a switchover".to_owned(),
        None if rule != set.record.rule() => {
            format!(
                "a switchover puts replicas: {} and primary.sync: {} into effect",
                rule.members, rule.sync
            )
        }
        None if can_replace_damaged_primary(set) => "the primary has damaged files".to_owned(),
        None if ctx.is_shutting_down(&holder.node) && !are_successors_ready(ctx, set.name) => return,
        None if !ctx.is_shutting_down(&holder.node) && is_link_fault_tolerated(ctx, set, &holder.node) => {
            return;
        }
        None => match explain_useless_node(ctx, set, &holder.node) {
            Some(why) => format!("the primary has to leave {}: {why}", holder.node),
            None => return,
        },
    };
    let to = match choose_successor(ctx, set, rule, asked.flatten()) {
        Ok(successor) => successor,
        Err(why) if asked.is_some() => return take_step(ctx, set, PrimaryStep::Decline(why)),
        Err(_) if rule != set.record.rule() && holder.slot.ordinal < rule.members => holder.slot.clone(),
        Err(_) => return,
    };
    retire(ctx, set, holder, PrimaryStep::Retire(Some(Handover { to, rule }), because));
}

/// Writes that build on damaged files reach the replicas too. The primary hands over once they can commit without it.
fn can_replace_damaged_primary(set: &MemberSet<'_>) -> bool {
    let rule = set.record.rule();
    let intact = set.within(rule).filter(|member| member.is_ready && !member.is_damaged());
    !set.policy.is_manual
        && set.holder().is_some_and(MemberStanding::is_damaged)
        && intact.count() > rule.sync as usize
}

/// The wanted rule as soon as its new members are ready and it allows writes; until then the current one.
fn choose_next_rule(set: &MemberSet<'_>) -> SyncRule {
    let current = set.record.rule();
    let has_caught_up =
        set.within(set.wanted_rule).skip(current.members as usize).all(|member| member.is_ready);
    if has_caught_up && set.can_acknowledge(set.wanted_rule) { set.wanted_rule } else { current }
}

/// A switchover ends every session, so a primary bears a fault of its link for as long as any service with data does.
fn is_link_fault_tolerated(ctx: &PlanContext<'_>, set: &MemberSet<'_>, node: &NodeId) -> bool {
    let Some(address) = set.name.address_holder().ok().and_then(|name| ctx.service_record(&name)) else {
        return false;
    };
    let move_after = ctx.service_record(set.name).and_then(|service| service.spec.restart.move_after);
    find_link_fault(ctx, &address.spec, move_after, node).is_some_and(|fault| fault.time != DUE)
}

/// Explains why clients could not reach a primary on this node through the service's address, or not for long.
fn explain_useless_node(ctx: &PlanContext<'_>, set: &MemberSet<'_>, node: &NodeId) -> Option<String> {
    if ctx.is_shutting_down(node) {
        return Some("its host is shutting down".to_owned());
    }
    let holder = ctx.service_record(&set.name.address_holder().ok()?)?;
    holder.spec.origin.address_of.as_ref()?;
    crate::addresses::holders::explain_unfit_network(ctx, &holder.spec, node).map(|why| why.to_string())
}

fn choose_successor(
    ctx: &PlanContext<'_>,
    set: &MemberSet<'_>,
    rule: SyncRule,
    to: Option<&NodeId>,
) -> Result<SlotId, String> {
    let primary = set.holder().map(|member| &member.slot);
    // A new member need not have any data before it counts.
    let named: Vec<_> = set
        .within(rule)
        .take(set.record.rule().members as usize)
        .filter(|it| Some(&it.slot) != primary && (to.is_none() || it.node == to))
        .collect();
    let explain_unfit = |member: &MemberStanding<'_>| match member.is_ready {
        true if member.is_damaged() && !set.members.iter().all(MemberStanding::is_damaged) => {
            Some(format!("{} has damaged files", member.name()))
        }
        true => Some(format!("{}: {}", member.name(), explain_useless_node(ctx, set, member.node?)?)),
        false => Some(member.describe()),
    };
    let is_sound = |member: &MemberStanding<'_>| !member.problems().iter().any(MemberProblem::is_warning);
    let fit = named.iter().rev().filter(|member| explain_unfit(member).is_none());
    match fit.max_by_key(|member| (is_sound(member), set.rank(member), member.position())) {
        Some(best) => Ok(best.slot.clone()),
        None if named.is_empty() => Err("there is no such replica to promote".to_owned()),
        None => Err(named.into_iter().filter_map(explain_unfit).collect::<Vec<_>>().join(", ")),
    }
}
