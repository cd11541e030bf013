//! Names the present stage of services that are being followed, in one short line. The whole reason is their verdict.

use quorate_model::observation::Health;

use crate::model::cluster::{ClusterView, InstanceState, InstanceView, ServiceView};
use crate::model::primaries::{PrimaryPhase, PrimaryView};
use crate::services::instances::is_in_order;
use crate::wording::words::VerdictWord;

/// How far a change has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowedStage {
    /// Such as `3 of 20 services are ready; web/0 starts on n2`.
    pub line: String,
    /// All that is known about the service that the line names.
    pub reason: String,
}

/// What a service is doing. Of several services, the one that comes first here is named.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StageRank {
    Trouble,
    Starting,
    Running,
    Other,
    /// Usually for one of the others.
    Waiting,
}

/// Describes a service that is not ready. `left` is the whole reason, which is used if nothing shorter can be said.
pub(crate) fn describe_stage(
    view: &ClusterView,
    service: &ServiceView,
    instances: &[&InstanceView],
    left: &str,
) -> (StageRank, String) {
    if service.verdict.word == VerdictWord::Stuck {
        return (StageRank::Trouble, service.why.verdict.clone());
    }
    let busy = instances.iter().filter(|instance| !is_in_order(instance));
    let lead = busy.filter_map(|instance| Some((rank_instance(instance)?, *instance))).min_by_key(|it| it.0);
    let role = service.primary.as_ref().and_then(describe_role);
    match (lead, role) {
        // Until there is a primary, every member lacks something, and saying so would read like a failure.
        (None | Some((StageRank::Running, _)), Some(role)) => {
            (StageRank::Running, format!("{}: {role}", service.name))
        }
        (Some((rank, instance)), _) => {
            let counts = service.replicas;
            let stage = describe_instance(instance);
            match counts.wanted {
                0 | 1 => (rank, stage),
                wanted => (rank, format!("{stage} ({} of {wanted} healthy)", counts.healthy.min(wanted))),
            }
        }
        (None, None) => {
            let rollout =
                service.rollout.as_ref().and_then(|rollout| view.operations.get(&rollout.operation?));
            let wait = rollout.and_then(|operation| operation.blocked.first());
            (
                StageRank::Other,
                wait.map_or_else(|| left.to_owned(), |it| format!("{}: {}", service.name, it.why)),
            )
        }
    }
}

fn rank_instance(instance: &InstanceView) -> Option<StageRank> {
    Some(match instance.state {
        InstanceState::Failed | InstanceState::Unknown | InstanceState::RunningUnconfirmed => {
            StageRank::Trouble
        }
        InstanceState::Starting => StageRank::Starting,
        InstanceState::Running => StageRank::Running,
        InstanceState::Stopping => StageRank::Other,
        InstanceState::Waiting => StageRank::Waiting,
        InstanceState::Stopped => return None,
    })
}

/// Leaves out what the probes answer during a start, since that is expected to be an error.
fn describe_instance(instance: &InstanceView) -> String {
    match &instance.node {
        Some(node)
            if instance.state == InstanceState::Running
                && instance.observed
                && instance.health == Health::Starting =>
        {
            format!("{} runs on {node}, and is not healthy yet", instance.slot)
        }
        _ => instance.why.verdict.clone(),
    }
}

/// Returns `None` once the primary serves, and all replicas follow it.
fn describe_role(primary: &PrimaryView) -> Option<String> {
    let holder = match (&primary.instance, &primary.node) {
        (Some(instance), Some(node)) => format!("{instance} on {node}"),
        _ => "a member".to_owned(),
    };
    let replicas =
        || primary.members.iter().filter(|member| Some(&member.instance) != primary.instance.as_ref());
    let ready = replicas().filter(|member| member.ready).count();
    Some(match primary.phase {
        PrimaryPhase::Electing => "choosing the primary".to_owned(),
        PrimaryPhase::Initializing => format!("{holder} prepares the first data"),
        PrimaryPhase::Promoting => format!("{holder} becomes the primary"),
        PrimaryPhase::Stopping => format!("the primary {holder} stops"),
        PrimaryPhase::Serving if ready < replicas().count() => {
            format!(
                "the primary is {holder}; the replicas catch up ({ready} of {} ready)",
                replicas().count()
            )
        }
        PrimaryPhase::Serving if primary.reloading => "the members load the new settings".to_owned(),
        PrimaryPhase::Serving if primary.switching || primary.resizing => "switching over".to_owned(),
        PrimaryPhase::Serving if primary.waiting.is_some() => format!("waiting for {holder} to take writes"),
        PrimaryPhase::Serving => return None,
    })
}
