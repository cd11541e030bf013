//! Lets a replica whose data are gone start with an empty folder. This is called only while the primary is seen to serve:
//! without one, the missing data might be the only ones with the newest writes.

use quorate_model::observation::InstancePhase;
use quorate_state::DataHome;
use quorate_state::command::{Command, DataChange, PrimaryStep};
use quorate_state::primaries::{BY_REBUILD, MemberSet, MemberStanding};

use super::steps::take_step;
use crate::context::PlanContext;
use crate::data::stuck_data::list_data_move_failures;
use crate::placement::node_choice::{PlacementRequest, choose_node};

pub(super) fn rebuild_members(ctx: &mut PlanContext<'_>, set: &MemberSet<'_>) {
    // To keep the data of a member would withdraw the restore.
    if ctx.state.is_database_restoring(set.name) {
        return;
    }
    for member in set.within(set.wanted_rule) {
        let slot = &member.slot;
        let Some(data) = ctx.state.data.get(slot).filter(|data| data.choice.is_none()) else { continue };
        if member.is_ready {
            // The replica has caught up, so nobody has to decide about the data that it left.
            if !data.displaced.is_empty()
                && data.displaced.iter().all(|it| it.chosen_by.as_deref() == Some(BY_REBUILD))
            {
                ctx.push_command(Command::ChangeData(slot.clone(), DataChange::KeepCurrent));
            }
        } else if let Some(home) = data.home.as_ref().filter(|_| !ctx.is_moving(slot))
            && let Some(why) =
                explain_wiped(ctx, member, home).or_else(|| explain_lost(ctx, set, member, home))
            && ctx.reserve_token(slot)
        {
            take_step(ctx, set, PrimaryStep::Rebuild(slot.clone(), why));
        }
    }
}

fn explain_wiped(ctx: &PlanContext<'_>, member: &MemberStanding<'_>, home: &DataHome) -> Option<String> {
    let is_failing = member.report.as_ref().is_some_and(|report| report.error.is_some())
        || ctx.find_data_failure(&member.slot).is_some()
        || member.instance.is_some_and(|instance| matches!(instance.phase, InstancePhase::StartFailed(_)));
    let folders = ctx.data_report(&home.node)?.folders_of(&member.slot);
    let is_gone = !folders.iter().any(|folder| folder.mark.holds(home.marked_generation()));
    // If the node cannot take the member, no start fails there. The move of the data fails instead.
    let has_failed_to_move = || {
        member.claim.is_none()
            && ctx.check_usable(&home.node).is_ok()
            && !list_data_move_failures(ctx, &member.slot, None).is_empty()
    };
    (is_gone && ((member.is_heard && is_failing) || has_failed_to_move()))
        .then(|| format!("its data are no longer on {}", home.node))
}

fn explain_lost(
    ctx: &PlanContext<'_>,
    set: &MemberSet<'_>,
    member: &MemberStanding<'_>,
    home: &DataHome,
) -> Option<String> {
    let node = &home.node;
    let patience = set.policy.rebuild_after;
    let why = match ctx.node_record(node) {
        _ if member.claim.is_some() => return None,
        None => format!("{node} has left the cluster"),
        Some(_) if ctx.is_gone(node) && ctx.silent_for(node) >= patience => {
            format!("{node} has been silent for {patience} (primary.rebuild_after)")
        }
        Some(_) => return None,
    };
    let request = PlacementRequest::anywhere(&member.slot, &ctx.service_record(set.name)?.spec);
    choose_node(ctx, &request).is_ok().then_some(why)
}
