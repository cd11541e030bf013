//! How far the newest version of each service has come, and which version is the last good one. Known since level 6.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{OperationKind, Rejection, ServiceRecord, State, slot_range};
use crate::command::{RunVerdict, WatchedInstance};
use crate::group::GroupRules;
use crate::ids::{OperationId, Revision, ServiceName, SlotId, Version};
use crate::spec::ServiceSpec;

/// The cause of a version that brought an earlier one back.
pub(super) const ROLLBACK_CAUSE: &str = "rollback";

/// Of the rollout to a service's newest version. It outlasts the operation.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RolloutProgress {
    /// What it waits for or does.
    pub stage: RolloutStage,
    /// No further instance is replaced meanwhile.
    pub is_paused: bool,
    /// The last good version, to which it can go back.
    pub previous: Option<Version>,
    /// The ordinals that were stopped to try the new version, or had finished in the old one.
    pub canaries: BTreeSet<u32>,
    /// New instances since they were found healthy, by ordinal.
    pub watched: BTreeMap<u32, WatchedInstance>,
    /// The first of its group's rollouts that one file began.
    pub first_of_group: Option<OperationId>,
    /// If this is itself the way back: since when, and why.
    pub rollback: Option<(Revision, String)>,
}

/// The stages of a rollout, in order. Those that nothing asks for are skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RolloutStage {
    /// It waits for a maintenance window.
    Scheduled,
    /// It waits for the rollouts before it in its group.
    Queued,
    /// Some instances try the version.
    Canary,
    /// All others follow.
    #[default]
    Replacing,
    /// The version was healthy everywhere, or had nothing to replace.
    Done,
}

impl RolloutStage {
    /// Its name for people.
    pub fn name(self) -> &'static str {
        match self {
            Self::Scheduled => "scheduled",
            Self::Queued => "queued",
            Self::Canary => "canary",
            Self::Replacing => "running",
            Self::Done => "done",
        }
    }
}

impl State {
    /// The operation that rolls a service out.
    pub fn running_rollout(&self, name: &ServiceName) -> Option<OperationId> {
        let mut running = self.operations.iter().filter(|(_, operation)| operation.ended.is_none());
        running.find_map(|(id, it)| {
            matches!(&it.kind, OperationKind::Rollout(rollout) if rollout.service == *name).then_some(*id)
        })
    }

    /// The rules of a service's group, if it has any.
    pub fn group_rules(&self, spec: &ServiceSpec) -> Option<&GroupRules> {
        self.groups.get(spec.group.as_ref()?)
    }

    /// The version that a slot keeps over moves and failovers, as long as the newest one is not promoted.
    pub fn kept_version(&self, slot: &SlotId) -> Option<Version> {
        let progress = self.rollouts.get(&slot.service)?;
        progress.previous.filter(|_| {
            progress.stage < RolloutStage::Replacing
                && !progress.canaries.contains(&slot.ordinal)
                && !self.has_finished_once(slot)
        })
    }

    /// Has its work ended, in whichever version? That is not done again to bridge the time until a promotion.
    pub(super) fn has_finished_once(&self, slot: &SlotId) -> bool {
        self.runs.get(slot).is_some_and(|run| run.verdict == RunVerdict::Finished)
    }

    /// The service as a new instance of this slot would have it.
    pub fn service_to_start(&self, slot: &SlotId) -> Option<Cow<'_, ServiceRecord>> {
        let service = self.services.get(&slot.service)?;
        let Some(version) = self.kept_version(slot) else { return Some(Cow::Borrowed(service)) };
        // With two priorities, a service could take the room of one that takes it back.
        let spec = ServiceSpec {
            priority: service.spec.priority,
            ..service.spec.rolled_back_to(service.spec_of(version))
        };
        Some(Cow::Owned(ServiceRecord { version, spec: Arc::new(spec), ..service.clone() }))
    }

    /// The version that an unfinished rollout replaces. Of one from before level 6, the oldest that still runs.
    pub(super) fn last_good_version(&self, name: &ServiceName) -> Option<Version> {
        match self.rollouts.get(name) {
            Some(progress) => progress.previous.filter(|_| progress.stage != RolloutStage::Done),
            None => self
                .slots
                .range(slot_range(name))
                .flat_map(|(_, slot)| &slot.claims)
                .map(|claim| claim.version)
                .min(),
        }
    }

    /// What a rollback deploys. Without a version: the last good one while a rollout is unfinished, else the newest one
    /// that differs. After a rollback that would be the bad one, so then a version has to be named.
    pub fn spec_for_rollback(
        &self,
        name: &ServiceName,
        to: Option<Version>,
    ) -> Result<Arc<ServiceSpec>, Rejection> {
        let service = self
            .services
            .get(name)
            .ok_or_else(|| Rejection::NotFound { what: "service".to_owned(), name: name.to_string() })?;
        let is_other = |spec: &ServiceSpec| service.spec.rolled_back_to(spec) != *service.spec;
        let is_rolled_back = service
            .versions
            .iter()
            .take_while(|known| !is_other(&known.spec))
            .any(|known| known.cause == ROLLBACK_CAUSE);
        let wanted =
            to.or(self.last_good_version(name).filter(|version| is_other(service.spec_of(*version))));
        let found = service.versions.iter().find(|known| match wanted {
            Some(version) => known.version == version,
            None => !is_rolled_back && is_other(&known.spec),
        });
        found.map(|known| Arc::new(service.spec.rolled_back_to(&known.spec))).ok_or_else(|| {
            Rejection::Refused {
                because: match to {
                    Some(version) => format!("version {version} of {name} is not remembered"),
                    None if is_rolled_back => {
                        format!("{name} was rolled back already, so a version has to be named by --to")
                    }
                    None => format!("{name} has no earlier version to go back to"),
                },
                remedy: format!("see `quorate versions {name}`"),
            }
        })
    }
}
