//! How far the newest version of a service has come, and what it waits for.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::{OperationId, Revision, ServiceName, Version};
use crate::state::{RolloutStage, ServiceRecord, State};

/// The rollout to a service's newest version. Scripts rely on the field names.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct RolloutView {
    /// While it is under way.
    pub operation: Option<OperationId>,
    /// How far it has come.
    pub stage: RolloutStage,
    /// No further instance is replaced meanwhile.
    pub paused: bool,
    /// What undoing it goes back to.
    pub previous: Option<Version>,
    /// If it is itself the way back.
    pub rollback: Option<RollbackView>,
}

/// A version that was taken back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RollbackView {
    /// When.
    pub revision: Revision,
    /// Which, and why.
    pub sentence: String,
}

pub(super) fn rollout_view(state: &State, name: &ServiceName) -> Option<RolloutView> {
    let progress = state.rollouts.get(name)?;
    Some(RolloutView {
        operation: state.running_rollout(name),
        stage: progress.stage,
        paused: progress.is_paused,
        previous: progress.previous,
        rollback: progress.rollback.clone().map(|(revision, sentence)| RollbackView { revision, sentence }),
    })
}

/// What the running rollout of a service does or waits for.
pub(super) fn describe_rollout(state: &State, service: &ServiceRecord) -> Option<String> {
    let (name, version) = (&service.spec.name, service.version);
    let id = state.running_rollout(name)?;
    let rollout = rollout_view(state, name).unwrap_or_default();
    Some(match rollout.stage {
        _ if rollout.paused => {
            format!("the rollout to version {version} is paused: quorate rollout resume {name}")
        }
        RolloutStage::Scheduled => {
            let windows =
                state.group_rules(&service.spec).map(|rules| rules.describe_windows()).unwrap_or_default();
            format!("version {version} waits for its window, {windows}")
        }
        RolloutStage::Queued => format!("version {version} waits for its turn in the group"),
        RolloutStage::Canary if service.spec.update.is_some_and(|policy| policy.needs_approval) => {
            format!("a canary tries version {version}; the others wait for quorate rollout promote {name}")
        }
        RolloutStage::Canary => format!("a canary tries version {version}"),
        RolloutStage::Replacing | RolloutStage::Done => match rollout.rollback {
            Some(rollback) => rollback.sentence,
            None => format!("operation {id} replaces them with version {version}"),
        },
    })
}
