//! Acts on what only a node can know about a container's image: whether it has a `VOLUME`, and how long its `HEALTHCHECK`
//! needs.

use quorate_model::ids::SlotId;
use quorate_model::observation::{Health, InstanceNote, InstancePhase, InstanceReport, Observed};
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_state::command::{Command, DataChange};
use quorate_state::plan_report::SlotChange;
use quorate_state::{Claim, State};

use crate::context::PlanContext;

/// Records the volumes of images as state folders, so that every rule about data applies to them.
pub(crate) fn adopt_image_volumes(ctx: &mut PlanContext<'_>) {
    for (slot, record) in ctx.open_records() {
        let is_due = |claim: &&Claim| {
            ctx.reported_instance(slot, claim).is_some_and(has_image_volume)
                && !ctx.is_ending(slot, claim)
                && ctx.state.may_adopt_image_volumes(slot, claim)
        };
        if let Some(claim) = record.claims.iter().rfind(is_due) {
            ctx.push_command(Command::ChangeData(slot.clone(), DataChange::AdoptImageVolumes(claim.token)));
        }
    }
}

/// True if the slot's instance has a `VOLUME` that is not recorded as its data. This ignores why an adoption has to wait,
/// because the slot is not examined again when that reason ends.
pub(crate) fn has_unadopted_volume(state: &State, observed: &Observed, slot: &SlotId) -> bool {
    let Some(spec) = state.services.get(&slot.service).map(|service| &service.spec) else { return false };
    let lacks_home = spec.state.from_image && state.data_home(slot).is_none();
    if !spec.may_adopt_image_volumes() && !lacks_home {
        return false;
    }
    state.slots.get(slot).into_iter().flat_map(|record| &record.claims).any(|claim| {
        let reported = observed.nodes.get(&claim.node).and_then(|received| received.report.slots.get(slot));
        reported.and_then(|report| report.instance.as_ref()).is_some_and(has_image_volume)
    })
}

fn has_image_volume(instance: &InstanceReport) -> bool {
    instance.notes.iter().any(|note| matches!(note, InstanceNote::ImageVolume(_)))
}

/// True if the container runs, and the check of its image has not decided yet. The planner needs no timeout for that,
/// because the node reports the container as unhealthy once the check has had its start period and all its retries.
pub(crate) fn awaits_image_check(instance: &InstanceReport, spec: &ServiceSpec) -> bool {
    instance.phase == InstancePhase::Running
        && instance.health == Health::Starting
        && is_checked_by_image(spec)
}

/// True if one of the changes starts a container whose image alone says how long that start may take.
pub(crate) fn has_open_ended_start(state: &State, changes: &[SlotChange]) -> bool {
    let started = changes.iter().filter(|change| change.to.is_some());
    started
        .filter_map(|change| state.services.get(&change.slot.service))
        .any(|service| is_checked_by_image(&service.spec))
}

fn is_checked_by_image(spec: &ServiceSpec) -> bool {
    matches!(spec.workload, Workload::Container(_))
        && spec.health.check.is_none()
        && !spec.container_options().no_healthcheck
}
