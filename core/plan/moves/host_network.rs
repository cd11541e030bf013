//! Tells the failures that a host's network may have caused from those of a service's version.

use quorate_model::ids::NodeId;
use quorate_model::observation::RunEnd;
use quorate_model::spec::{ExecutorKind, ServiceSpec};

use crate::context::PlanContext;
use crate::placement::node_choice::has_sound_network;

/// True if the node's network has a fault that another usable node's does not have.
pub(crate) fn has_better_network_elsewhere(ctx: &PlanContext<'_>, spec: &ServiceSpec, node: &NodeId) -> bool {
    !has_sound_network(ctx, spec, node)
        && ctx.state.nodes.iter().any(|(other, record)| {
            !record.witness && ctx.check_usable(other).is_ok() && has_sound_network(ctx, spec, other)
        })
}

/// Without its firewall rules, Docker can neither create a network nor publish a port, whatever the version.
pub(crate) fn is_start_excused(
    ctx: &PlanContext<'_>,
    spec: &ServiceSpec,
    node: &NodeId,
    end: &RunEnd,
) -> bool {
    let health = ctx.last_contact(node).and_then(|heard| heard.report.network_health.as_deref());
    matches!(end, RunEnd::StartFailed(_))
        && spec.workload.executor_kind() == ExecutorKind::Docker
        && health.is_some_and(|health| health.excuses_failed_starts)
}
