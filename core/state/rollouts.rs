//! How far the newest version of each service has come, and which version is the last good one.
//!
//! The stage and the last good version are stored beside the rollout's operation. So there is only one kind of rollout,
//! and a failed one still knows which version to return to. `healthy_for` is measured by the instance's age as its node
//! reports it, starting from an age that is recorded in the log.

use std::borrow::Cow;
use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_model::event_kinds::DeployCause;
use quorate_model::group::GroupRules;
use quorate_model::ids::{OperationId, ServiceName, SlotId, Version};
use quorate_model::level::FeatureLevel;
use quorate_model::mounts::KeptMount;
use quorate_model::spec::ServiceSpec;

use super::{
    OperationKind, OperationResult, Rejection, RolloutProgress, RolloutStage, ServiceRecord, State,
    slot_range,
};
use crate::command::RunVerdict;

/// What the rollback of a single service deploys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceRollback {
    pub spec: Arc<ServiceSpec>,
    /// The version that returns.
    pub version: Version,
    /// The mounts of later versions that stay, because they have the newest data.
    pub kept: Vec<KeptMount>,
}

impl State {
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

    /// The version that a slot keeps through migrations and failovers until the newest version is promoted, and
    /// after that version has failed.
    pub fn kept_version(&self, slot: &SlotId) -> Option<Version> {
        let progress = self.rollouts.get(&slot.service)?;
        progress.previous.filter(|_| {
            progress.stage < RolloutStage::Replacing
                && !progress.canaries.contains(&slot.ordinal)
                && !self.has_finished_once(slot)
                && !self.is_wanted_spare(slot)
        })
    }

    /// The version that a job's attempts use while its newest version waits for the rollout of its group.
    pub fn held_job_version(&self, name: &ServiceName) -> Option<Version> {
        let progress = self.rollouts.get(name)?;
        progress.previous.filter(|_| progress.stage == RolloutStage::Queued && self.jobs.contains_key(name))
    }

    /// Explains why a job does not use its newest version, if it does not.
    pub fn describe_held_job(&self, name: &ServiceName) -> Option<String> {
        let held = self.held_job_version(name)?;
        // A promotion would let the job run before the release's migration.
        if let Some((project, candidate, _)) = self.find_member_change(name) {
            return Some(format!(
                "{name} runs version {held} until release {} of {project} is done",
                candidate.number
            ));
        }
        let newest = self.services.get(name)?.version;
        Some(format!(
            "{name} runs version {held} until the services of its group are rolled out; to use version {newest} now: \
             quorate rollout promote {name}"
        ))
    }

    /// True if the slot's work has finished in any version. Finished work is not rerun in the old version while a
    /// promotion is pending.
    pub(super) fn has_finished_once(&self, slot: &SlotId) -> bool {
        self.runs.get(slot).is_some_and(|run| run.verdict == RunVerdict::Finished)
    }

    /// The service record with the version and spec that a new instance of this slot would run.
    pub fn service_to_start(&self, slot: &SlotId) -> Option<Cow<'_, ServiceRecord>> {
        let service = self.services.get(&slot.service)?;
        let Some(version) = self.kept_version(slot) else { return Some(Cow::Borrowed(service)) };
        // Keep the current priority. With two priorities, two services could preempt each other in turn.
        let spec = ServiceSpec {
            priority: service.spec.priority,
            ..service.spec.rolled_back_to(service.spec_of(version))
        };
        Some(Cow::Owned(ServiceRecord { version, spec: Arc::new(spec), ..service.clone() }))
    }

    /// The version that an unfinished rollout replaces. For a rollout from before level 6, the oldest version with a
    /// claim.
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

    /// The version that last worked, now that the newest has failed. A rollback has no way back while it runs, so that
    /// two failing versions never replace each other in turn. It gets one here, for failovers and for the operator.
    pub(super) fn find_working_version(
        &self,
        service: &ServiceRecord,
        progress: &RolloutProgress,
    ) -> Option<Version> {
        let name = &service.spec.name;
        let claimed = || self.claims_of(name).map(|(_, claim)| claim.version);
        let is_other = |version: &Version| !service.spec_of(*version).has_same_instance_spec(&service.spec);
        // The newest version has started nowhere, for example because its image is gone.
        if claimed().all(|version| version != service.version && Some(version) != progress.previous) {
            return claimed().filter(is_other).max().or(progress.previous);
        }
        if progress.rollback.is_none() {
            return progress.previous;
        }
        let replaced = service.versions.iter().map(|known| known.version).find(is_other);
        replaced.filter(|version| !self.was_given_up(name, *version))
    }

    /// True if the rollout of this version failed or was rolled back, as far as that is remembered.
    pub(crate) fn was_given_up(&self, name: &ServiceName, version: Version) -> bool {
        self.operations.values().any(|operation| {
            let OperationKind::Rollout(rollout) = &operation.kind else { return false };
            let result = operation.ended.as_ref().map(|end| &end.result);
            rollout.service == *name
                && rollout.version == version
                && matches!(result, Some(OperationResult::Failed(_) | OperationResult::RolledBack(_)))
        })
    }

    /// The spec that a rollback deploys. Without `to`, this is the last good version during an unfinished rollout, and
    /// otherwise the newest version that differs. After a rollback that would be the bad version, so `to` is then
    /// required.
    pub fn spec_for_rollback(
        &self,
        name: &ServiceName,
        to: Option<Version>,
    ) -> Result<Arc<ServiceSpec>, Rejection> {
        Ok(self.plan_service_rollback(name, to)?.spec)
    }

    /// Like [`Self::spec_for_rollback`], with the version that returns and the mounts that stay.
    pub fn plan_service_rollback(
        &self,
        name: &ServiceName,
        to: Option<Version>,
    ) -> Result<ServiceRollback, Rejection> {
        let service = self
            .services
            .get(name)
            .ok_or_else(|| Rejection::NotFound { what: "service".to_owned(), name: name.to_string() })?;
        let is_other = |spec: &ServiceSpec| service.spec.rolled_back_to(spec) != *service.spec;
        let is_rolled_back = service
            .versions
            .iter()
            .take_while(|known| !is_other(&known.spec))
            .any(|known| known.cause == DeployCause::Rollback);
        let wanted =
            to.or(self.last_good_version(name).filter(|version| is_other(service.spec_of(*version))));
        let found = service.versions.iter().find(|known| match wanted {
            Some(version) => known.version == version,
            None => !is_rolled_back && is_other(&known.spec),
        });
        let found = found.ok_or_else(|| Rejection::Refused {
            because: match to {
                Some(version) => format!("version {version} of {name} is not remembered"),
                None if is_rolled_back => {
                    format!("{name} was rolled back already, so a version has to be named by --to")
                }
                None => format!("{name} has no earlier version to go back to"),
            },
            remedy: format!("see `quorate versions {name}`").into(),
        })?;
        let earlier = self.keep_live_pin(service.spec.rolled_back_to(&found.spec));
        if self.level < FeatureLevel::V0_12 {
            return Ok(ServiceRollback { spec: Arc::new(earlier), version: found.version, kept: Vec::new() });
        }
        let mut protected = service.spec.protect_data_of(earlier);
        // Going further back instead would start an older program than the operator expects.
        if protected == *service.spec && is_other(&found.spec) {
            return Err(Rejection::Refused {
                because: format!(
                    "that version of {name} differs only in the protection of its data, which a rollback keeps"
                ),
                remedy: "deploy a file to change the protection, or name an earlier version by --to".into(),
            });
        }
        let kept = if self.level >= FeatureLevel::V0_14 {
            self.keep_newest_own_mounts(service, found.version, &mut protected)?
        } else {
            Vec::new()
        };
        // A host that another service has taken over stays with that service.
        for (route, _) in self.list_contested_routes(&protected) {
            quorate_model::routes::remove_route(&mut protected.labels, &route);
        }
        Ok(ServiceRollback { spec: Arc::new(protected), version: found.version, kept })
    }
}
