//! Lists the standby copies of an instance, and says what is wrong with them.

use quorate_model::data::MaxLoss;
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::spec::StandbyPolicy;
use quorate_model::standby::{CopyLag, StandbyReport};
use quorate_model::units::Millis;
use quorate_state::OperationKind;

use crate::context::ViewContext;
use crate::data::copy_limits::describe_standby_shortage;
use crate::model::data::{CopyLimitsView, DataCopyKind, DataCopyView, StandbyView};

/// Attempts also fail while the instance restarts, so they count only once the next copy is this late.
const FAILURE_PATIENCE: Millis = Millis(20_000);

fn find_report<'a>(ctx: &ViewContext<'a>, node: &NodeId, slot: &SlotId) -> Option<&'a StandbyReport> {
    ctx.input.observed.deleted_data.get(node)?.state_folders.as_ref()?.find_standby(slot)
}

pub(crate) fn find_progress(ctx: &ViewContext<'_>, node: &NodeId, slot: &SlotId) -> Option<u8> {
    let copies = &ctx.last_report(node)?.report.first_copies;
    let (_, percent) = copies.iter().find(|(copied, _)| copied == slot)?;
    is_reachable(ctx, node).then_some(*percent)
}

fn is_reachable(ctx: &ViewContext<'_>, node: &NodeId) -> bool {
    ctx.state.nodes.get(node).is_some_and(|record| !record.is_lost())
}

pub(crate) fn list_standbys(ctx: &ViewContext<'_>, slot: &SlotId) -> Vec<StandbyView> {
    let Some(policy) = ctx.state.standby_policy(slot) else { return Vec::new() };
    ctx.state.standby_nodes(slot).iter().map(|node| standby_view(ctx, slot, node, policy)).collect()
}

fn standby_view(ctx: &ViewContext<'_>, slot: &SlotId, node: &NodeId, policy: &StandbyPolicy) -> StandbyView {
    let report = find_report(ctx, node, slot);
    let copy = report.and_then(|report| report.copy.as_ref());
    let is_reachable = is_reachable(ctx, node);
    let failure = report.and_then(|report| report.failure.clone()).filter(|_| is_reachable);
    let lag = copy.and_then(|copy| copy.lag.span()).filter(|_| is_reachable);
    let is_current =
        copy.zip(ctx.state.data_home(slot)).is_some_and(|(copy, home)| copy.generation == home.generation);
    let is_recent = is_current && lag.is_some_and(|lag| lag <= policy.overdue_after());
    let is_held = copy.is_some_and(|copy| matches!(copy.lag, CopyLag::Held(_)));
    let doubt = ctx.state.find_copy_doubt(slot, node).filter(|_| copy.is_some());
    let trouble = match (lag.filter(|lag| *lag > policy.overdue_after()), policy.max_loss) {
        _ if !is_reachable => Some("is out of reach".to_owned()),
        _ if doubt.is_some_and(|doubt| doubt.is_suspect) => Some(
            "is suspect, because a disk trace missed a write; no failover will use it until it is replaced"
                .to_owned(),
        ),
        _ if copy
            .zip(ctx.state.find_reverted_home(slot))
            .is_some_and(|(copy, home)| copy.generation >= home.generation) =>
        {
            Some("is newer than the reverted data, and is kept".to_owned())
        }
        _ if is_held => Some("is no longer refreshed".to_owned()),
        (Some(_), Some(limit)) => Some(format!("is older than state.max_loss ({limit})")),
        (Some(_), None) => Some(format!("is older than {}", policy.overdue_after())),
        (None, _) if failure.is_none() => None,
        (None, _) if is_recent => {
            (lag > Some(policy.every + FAILURE_PATIENCE)).then(|| "is no longer refreshed".to_owned())
        }
        (None, _) => Some(if copy.is_some() { "is outdated" } else { "is missing" }.to_owned()),
    };
    let takes_any = is_reachable && copy.is_some() && ctx.state.max_loss_of(&slot.service) == MaxLoss::All;
    StandbyView {
        node: node.clone(),
        taken_at: copy.map(|copy| copy.taken_at),
        lag_ms: lag,
        first_copy_percent: find_progress(ctx, node, slot),
        within_max_loss: doubt.is_none() && (takes_any || (is_recent && policy.max_loss.is_some())),
        failure,
        trouble,
    }
}

/// The recipe of a front asks for a copy whatever the cluster's size. Certificates can be ordered again, so that copy
/// is missed only once there is a second node.
fn keeps_certificates_alone(ctx: &ViewContext<'_>, slot: &SlotId) -> bool {
    let mut keepers =
        ctx.state.services.values().filter_map(|service| service.spec.find_certificate_keeper());
    ctx.state.nodes.len() == 1
        && ctx.state.max_loss_of(&slot.service) == MaxLoss::All
        && keepers.any(|keeper| keeper == slot.service)
}

/// The text of the alert, if the instance has fewer sound standbys than its service asks for. A lost home has an alert
/// of its own, and a standby that is drained or has shut down is planned work.
pub(crate) fn explain_missing_standbys(
    ctx: &ViewContext<'_>,
    slot: &SlotId,
    standbys: &[StandbyView],
    limits: &CopyLimitsView,
) -> Option<String> {
    let state = ctx.state;
    if let Some(home) = state.find_reverted_home(slot) {
        return Some(format!(
            "the data of {slot} on {} went back to an earlier state, so they are not copied",
            home.node
        ));
    }
    let wanted = state.standby_policy(slot)?.copies as usize;
    state.data_home(slot).filter(|_| !state.is_data_home_lost(slot))?;
    let is_planned = |node: &NodeId| {
        state.nodes.get(node).is_some_and(|it| it.cordoned && it.is_lost())
            || crate::nodes::shutdowns::find_shutdown(ctx, node).is_some()
    };
    let (sound, troubled): (Vec<_>, Vec<_>) =
        standbys.iter().partition(|it| it.trouble.is_none() || is_planned(&it.node));
    if sound.len() >= wanted || state.is_on_first_host() || keeps_certificates_alone(ctx, slot) {
        return None;
    }
    let is_moving = state.operations.values().any(|operation| {
        operation.ended.is_none()
            && matches!(&operation.kind, OperationKind::Migration(it) if it.slot == *slot)
    });
    let cause = describe_standby_shortage(limits, &slot.to_string())
        .unwrap_or_else(|| "each has to be another node that could run it".to_owned());
    let shortage = format!(
        "{slot} has {} of the {wanted} standby nodes that state.copies asks for; {cause}",
        sound.len()
    );
    troubled.first().map(|standby| standby.describe(&slot.to_string())).or((!is_moving).then_some(shortage))
}

/// The complete standby copies, among which an operator can choose. The newest comes first.
pub(crate) fn list_standby_copies(ctx: &ViewContext<'_>, slot: &SlotId) -> Vec<DataCopyView> {
    let describe = |node: &NodeId| {
        let copy = find_report(ctx, node, slot)?.copy.as_ref()?;
        Some(DataCopyView {
            node: node.clone(),
            steps: Vec::new(),
            generation: copy.generation.to_string(),
            kind: DataCopyKind::Standby,
            bytes: Some(copy.bytes),
            written_at: Some(copy.taken_at),
            path: Some(copy.path.clone()),
            missing: false,
            reverted: false,
            emptied_volumes: Vec::new(),
            has_unmeasured_folders: false,
            suspect: ctx.state.is_copy_suspect(slot, node),
            aside: false,
            protected: true,
            reachable: is_reachable(ctx, node),
        })
    };
    let mut copies: Vec<_> = ctx.state.standby_nodes(slot).iter().filter_map(describe).collect();
    copies.sort_by_key(|copy| std::cmp::Reverse(copy.written_at));
    copies
}
