//! Short lines for the stage of a drain or a switchover, whose whole reasons name every instance and node.

use quorate_model::ids::OperationId;
use quorate_view::{ClusterView, OperationKindView, PrimaryPhase};

/// Such as `1 of 3 instances moved; web/0: it may only run on n3`. Returns `None` for another kind of operation.
pub(super) fn describe_drain(view: &ClusterView, id: u64) -> Option<String> {
    let drain = view.operations.get(&OperationId(id)).filter(|it| it.kind == OperationKindView::Drain)?;
    let moved = format!("{} of {} instances moved", drain.done, drain.total);
    let stuck = drain.blocked.iter().find_map(|wait| Some((wait, wait.main_refusal.as_ref()?)));
    Some(match (stuck, drain.blocked.first()) {
        (Some((wait, why)), _) => format!("{moved}; {} cannot leave: {why}", wait.what),
        (None, Some(wait)) if wait.what == drain.target || wait.why.contains(&wait.what) => {
            format!("{moved}; {}", wait.why)
        }
        (None, Some(wait)) => format!("{moved}; {}: {}", wait.what, wait.why),
        (None, None) => moved,
    })
}

/// Returns `None` while the switchover has not begun, because the reason for that is what matters then.
pub(super) fn describe_switchover(view: &ClusterView, name: &str) -> Option<String> {
    let service = view.services.values().find(|service| service.name.as_str() == name)?;
    let primary = service.primary.as_ref()?;
    let instance = primary.instance.as_deref().unwrap_or("a member");
    Some(match primary.phase {
        PrimaryPhase::Stopping => format!("the primary {instance} stops"),
        PrimaryPhase::Electing => "choosing the next primary".to_owned(),
        PrimaryPhase::Initializing | PrimaryPhase::Promoting => format!("{instance} becomes the primary"),
        PrimaryPhase::Serving if primary.switching => return None,
        PrimaryPhase::Serving => format!("the primary is {instance}; the replicas catch up"),
    })
}
