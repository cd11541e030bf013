//! A service's versions: its deployments, the progress of the newest, and what its rollout is waiting for.

use std::sync::Arc;

use quorate_formats::sentences::{describe_unfinished_rollback, is_request, read_rollback_reason};
use quorate_formats::spec::RunDigest;
use quorate_formats::verdicts::write_failed_deploy;
use quorate_model::event_kinds::DeployCause;
use quorate_model::ids::{OperationId, Revision, ServiceName, Version};
use quorate_model::spec::ServiceSpec;
use quorate_model::units::WallMs;
use quorate_state::event::Severity;
use quorate_state::{RolloutStage, ServiceRecord, State, VersionRecord};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::cluster::{Headline, InstanceView, ServiceView};
use crate::wording::phrases::{format_count, join_some};
use crate::wording::words::VerdictWord;

/// The rollout to a service's newest version. Scripts rely on the field names.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct RolloutView {
    /// The operation, while the rollout is in progress.
    pub operation: Option<OperationId>,
    /// The current stage.
    pub stage: RolloutStage,
    /// True if the rollout is paused, so that no further instance is replaced.
    pub paused: bool,
    /// The version that undoing the rollout would restore.
    pub previous: Option<Version>,
    /// Set if this rollout is itself a rollback.
    pub rollback: Option<RollbackView>,
}

/// The rollback of a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RollbackView {
    /// The revision of the rollback.
    pub revision: Revision,
    /// Which version was rolled back, and why.
    pub sentence: String,
    /// The number of the release, if the service was taken back with its whole project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u64>,
}

impl RollbackView {
    /// Why the rollout failed. `None` if an operator asked for the rollback, or if the rollback did not finish.
    pub fn failure(&self) -> Option<&str> {
        read_rollback_reason(&self.sentence).filter(|because| !is_request(because))
    }

    /// Like [`Self::failure`], but `None` for the failure of a release, which is told once for the project.
    pub fn own_failure(&self) -> Option<&str> {
        self.failure().filter(|_| self.release.is_none())
    }
}

/// False if the canary stage only starts the successor of a single instance beside it, and nobody has to judge that.
pub fn has_canaries(spec: &ServiceSpec) -> bool {
    let swaps = spec.overlaps && spec.replicas <= 1 && spec.state.dir.is_none() && !spec.is_on_every_node();
    !swaps || spec.update.is_some_and(|policy| policy.needs_approval)
}

/// Says that a service's last deploy failed and was rolled back, and why. This holds until the next deploy.
pub(crate) fn describe_failed_deploy(service: &ServiceView) -> Option<String> {
    let because =
        service.rollout.as_ref()?.rollback.as_ref()?.own_failure().filter(|_| service.replicas.wanted > 0)?;
    Some(write_failed_deploy(&service.name, because))
}

/// Adds to a service's verdict which instances are its canaries and whether they crash, or that its last deploy was
/// rolled back. The counts of healthy instances show neither.
pub(crate) fn add_rollout_trouble(
    state: &State,
    service: &ServiceRecord,
    instances: &[Arc<InstanceView>],
    verdict: &mut Headline,
) {
    let Some(rollout) = rollout_view(state, &service.spec.name) else { return };
    if rollout.operation.is_some() && rollout.stage == RolloutStage::Canary {
        let canaries = instances.iter().filter(|it| it.version == service.version && it.id.is_some());
        let canaries: Vec<_> = canaries.collect();
        let describe = |canary: &&Arc<InstanceView>| match (&canary.node, canary.restarts as usize) {
            (None, _) => canary.slot.clone(),
            (Some(node), 0) => format!("{} on {node}", canary.slot),
            (Some(node), count) => {
                format!("{} on {node} (restarted {})", canary.slot, format_count(count, "time", "times"))
            }
        };
        let named = join_some(canaries.iter().map(describe));
        let role = if has_canaries(&service.spec) { "canary" } else { "new instance" };
        if canaries.iter().any(|canary| canary.restarts > 0) {
            verdict.level = verdict.level.max(Severity::Warning);
            verdict.sentence = format!("failing {role}: {named}; {}", verdict.sentence);
        } else if !canaries.is_empty() {
            verdict.sentence += &format!("; {role}: {named}");
        }
    } else if let Some(because) = rollout.rollback.as_ref().and_then(RollbackView::own_failure)
        && verdict.word == VerdictWord::Healthy
    {
        verdict.level = verdict.level.max(Severity::Notice);
        verdict.sentence += &format!("; the last deploy failed and was rolled back: {because}");
    }
}

pub(crate) fn rollout_view(state: &State, name: &ServiceName) -> Option<RolloutView> {
    let progress = state.rollouts.get(name)?;
    let operation = state.running_rollout(name);
    let rollback = progress.rollback.clone().map(|(revision, stored)| {
        let is_unfinished =
            operation.is_none() && progress.stage != RolloutStage::Done && runs_earlier_spec(state, name);
        let reworded = if is_unfinished { describe_unfinished_rollback(&stored) } else { None };
        let release = state.find_taken_back_release(name).map(|(number, _)| number);
        RollbackView { revision, sentence: reworded.unwrap_or(stored), release }
    });
    Some(RolloutView {
        operation,
        stage: progress.stage,
        paused: progress.is_paused,
        previous: progress.previous,
        rollback,
    })
}

/// True if an instance of the service keeps running in a version that differs from the newest.
fn runs_earlier_spec(state: &State, name: &ServiceName) -> bool {
    let Some(service) = state.services.get(name) else { return false };
    let mut staying = state.claims_of(name).filter(|(_, claim)| claim.stop.is_none());
    staying.any(|(_, claim)| !service.spec_of(claim.version).has_same_instance_spec(&service.spec))
}

/// What the running rollout of a service does or waits for.
pub(crate) fn describe_rollout(state: &State, service: &ServiceRecord) -> Option<String> {
    let name = &service.spec.name;
    let version = service.version;
    let id = state.running_rollout(name)?;
    let rollout = rollout_view(state, name).unwrap_or_default();
    let waiting = state.find_member_change(name).filter(|_| state.awaits_release_turn(name));
    let is_held = waiting.is_some_and(|(project, ..)| state.find_held_release(project).is_some());
    Some(match rollout.stage {
        _ if is_held => format!("version {version} has not started"),
        _ if rollout.paused => {
            format!("the rollout to version {version} is paused: quorate rollout resume {name}")
        }
        RolloutStage::Scheduled => {
            let windows =
                state.group_rules(&service.spec).map(|rules| rules.describe_windows()).unwrap_or_default();
            format!("version {version} waits for its window, {windows}")
        }
        _ if waiting.is_some() => match waiting.and_then(|(project, ..)| state.find_running_step(project)) {
            Some(step) => format!("version {version} waits for the step {}", step.service),
            None => format!("version {version} waits for its turn in the release"),
        },
        RolloutStage::Canary if !has_canaries(&service.spec) => {
            format!("version {version} starts beside the old instance")
        }
        RolloutStage::Queued => format!("version {version} waits for its turn in the group"),
        RolloutStage::Canary if service.spec.update.is_some_and(|policy| policy.needs_approval) => {
            format!(
                "a canary is testing version {version}; the others wait for quorate rollout promote {name}"
            )
        }
        RolloutStage::Canary => format!("a canary is testing version {version}"),
        RolloutStage::Replacing | RolloutStage::Done => match rollout.rollback {
            Some(rollback) => rollback.sentence,
            None => format!("operation {id} replaces them with version {version}"),
        },
    })
}

/// Returns the earlier version whose file this rollback deployed again.
pub(crate) fn find_restored_version(service: &ServiceRecord, rollback: &VersionRecord) -> Option<Version> {
    let mut earlier = service.versions.iter().filter(|known| known.version < rollback.version);
    Some(earlier.find(|known| rollback.spec.has_same_instance_spec(&known.spec))?.version)
}

/// Names a version. A rollback gets a number that nobody deployed, so it is named after the version that it restores.
pub(crate) fn describe_version(service: &ServiceRecord, version: Version) -> String {
    let rollback =
        service.versions.iter().find(|it| it.version == version && it.cause == DeployCause::Rollback);
    match rollback.and_then(|rollback| find_restored_version(service, rollback)) {
        Some(restored) => format!("version {restored}, restored as {version}"),
        None => format!("version {version}"),
    }
}

/// One deployment of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VersionView {
    /// The version of the service.
    pub version: Version,
    /// When the deployment was made.
    pub at: WallMs,
    /// Who made the deployment.
    pub by: String,
    /// `deploy`, `scale`, `restart`, `rollback`, `config`.
    #[serde(with = "quorate_formats::stored")]
    #[schemars(with = "String")]
    pub cause: DeployCause,
    /// The deployed spec; absent if it equals the current spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(with = "quorate_formats::stored")]
    #[schemars(with = "serde_json::Value")]
    pub spec: Option<Arc<ServiceSpec>>,
}

pub(crate) fn version_views(record: &ServiceRecord) -> Vec<VersionView> {
    record
        .versions
        .iter()
        .map(|version| VersionView {
            version: version.version,
            at: version.at,
            by: version.by.clone(),
            cause: version.cause,
            spec: (version.spec != record.spec).then(|| version.spec.clone()),
        })
        .collect()
}
