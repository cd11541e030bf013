//! Applies changes to services: their desired state and its versions. Grants decide where their slots run.

use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_formats::stored::Stored;
use quorate_model::event_kinds::DeployCause;
use quorate_model::ids::{Revision, ServiceName, SlotId, Token, Version};
use quorate_model::job::RunOutcome;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{RefusedKey, ServiceSpec};

use super::addresses::keep_address_holder;
use super::{CommandResult, EntryApplier, limits, not_found, refused};
use crate::command::RolloutAction;
use crate::event::{Event, Severity};
use crate::volumes::add_folder_for_backups;
use crate::{
    Act, Operation, OperationKind, OperationResult, PurgeRecord, Rejection, Reply, RolloutRecord,
    ServiceRecord, SlotRecord, State, VersionRecord, advise, codec,
};

/// Only `vm_disposable` gives up the disk of a machine.
fn keep_machine_disk(
    spec: &Arc<ServiceSpec>,
    old: Option<&ServiceRecord>,
) -> Result<Arc<ServiceSpec>, Rejection> {
    let mut spec = spec.clone();
    if old.is_some_and(|old| old.spec.keeps_machine_disk())
        && spec.is_machine()
        && !spec.has_disposable_disk()
    {
        if spec.starts_first {
            let because = format!("with start_first, {} would start without its disk", spec.name);
            return Err(refused(because, "remove update.order, or write spec.vm_disposable: true"));
        }
        Arc::make_mut(&mut spec).add_disk_folder();
    }
    Ok(spec)
}

impl EntryApplier<'_> {
    pub(super) fn require_service(&self, name: &ServiceName) -> Result<&ServiceRecord, Rejection> {
        self.state.services.get(name).ok_or_else(|| not_found("service", name))
    }

    /// Returns a copy of the service's record, or a refusal if the service is being deleted.
    pub(super) fn require_live_service(&self, name: &ServiceName) -> Result<ServiceRecord, Rejection> {
        let record = self.require_service(name)?;
        if record.deleting {
            return Err(refused(format!("{name} is being deleted"), "deploy it again once it is gone"));
        }
        Ok(record.clone())
    }

    pub(super) fn deploy_service(&mut self, spec: &Arc<ServiceSpec>) -> CommandResult {
        let old = match self.state.services.get(&spec.name) {
            None => None,
            Some(_) => Some(self.require_live_service(&spec.name)?),
        };
        let spec = &old.as_ref().map_or_else(|| spec.clone(), |old| keep_address_holder(spec.clone(), old));
        let spec =
            &old.as_ref().map_or_else(|| add_folder_for_backups(spec), |old| old.keep_image_state(spec));
        let spec = &keep_machine_disk(spec, old.as_ref())?;
        let stored = old.as_ref().map(|record| record.exclusive);
        let exclusive = spec.exclusive.or(stored).unwrap_or(spec.replicas <= 1 && !spec.is_on_every_node());
        self.check_spec(spec, exclusive).map_err(|refusal| refusal.about(&spec.name, ""))?;
        match old {
            None => self.deploy_new_service(spec, exclusive),
            Some(old) if old.spec.lacks_disk_folder() && spec.keeps_machine_disk() => {
                self.adopt_machine_disks(&spec.name);
                let versions = self.require_service(&spec.name)?.versions.clone();
                self.redeploy_service(spec, exclusive, ServiceRecord { versions, ..old }, DeployCause::Deploy)
            }
            Some(old) => self.redeploy_service(spec, exclusive, old, DeployCause::Deploy),
        }
    }

    /// Deploys all of them or, if one is refused, none.
    pub(super) fn deploy_services(&mut self, specs: &[Arc<ServiceSpec>]) -> CommandResult {
        self.with_volumes_and_routes(specs, |entry| entry.store_services(specs))
    }

    fn store_services(&mut self, specs: &[Arc<ServiceSpec>]) -> CommandResult {
        let before = self.state.clone();
        let events = self.events.len();
        let mut replies = Vec::with_capacity(specs.len());
        let mut rolling_groups = Vec::new();
        for spec in specs {
            match self.deploy_service(spec) {
                Ok(reply @ Reply::Began(_)) => {
                    rolling_groups.extend(&spec.group);
                    replies.push(reply);
                }
                Ok(reply) => {
                    let is_behind = spec.group.as_ref().is_some_and(|group| rolling_groups.contains(&group));
                    replies.push(is_behind.then(|| self.queue_again(&spec.name)).flatten().unwrap_or(reply));
                }
                Err(rejection) => {
                    *self.state = before;
                    self.events.truncate(events);
                    return Err(rejection);
                }
            }
        }
        self.queue_by_group(specs, &replies);
        self.join_group_rollouts(&before, specs);
        Ok(Reply::Each(replies))
    }

    pub(super) fn deploy_new_service(&mut self, spec: &Arc<ServiceSpec>, exclusive: bool) -> CommandResult {
        if spec.job.is_some() && self.state.jobs.len() >= limits::JOBS {
            return Err(limit_exceeded("jobs", limits::JOBS as u64, "delete jobs that are not needed"));
        }
        if spec.job.is_none() && self.state.services.len() - self.state.jobs.len() >= limits::SERVICES {
            return Err(limit_exceeded(
                "services",
                limits::SERVICES as u64,
                "delete services that are not needed",
            ));
        }
        let record = ServiceRecord {
            spec: spec.clone(),
            version: Version(1),
            exclusive,
            exclusive_since: if exclusive { self.state.revision } else { Revision(0) },
            stopped: false,
            deleting: false,
            versions: vec![self.new_version_record(Version(1), spec, DeployCause::Deploy)],
            changed: self.state.revision,
        };
        self.index_relations(&spec.name, spec.relations());
        self.state.services.insert(spec.name.clone(), record);
        if let Some(policy) = &spec.job {
            self.update_job(&spec.name, None, policy);
        }
        self.close_purge(&spec.name, self.state.current_token());
        self.update_size(&spec.name);
        self.update_primary_record(&spec.name);
        self.adjust_slots(&spec.name);
        self.emit_deployed(&spec.name, Version(1), DeployCause::Deploy);
        self.update_address_holder(&spec.name);
        Ok(Reply::Accepted)
    }

    pub(super) fn redeploy_service(
        &mut self,
        spec: &Arc<ServiceSpec>,
        exclusive: bool,
        old: ServiceRecord,
        cause: DeployCause,
    ) -> CommandResult {
        let exclusive = exclusive || spec.holds_addresses();
        let was_woken = self.state.woken_stacks.remove(&spec.name).is_some();
        if old.spec == *spec && old.exclusive == exclusive && !old.stopped && !was_woken {
            return Ok(Reply::Unchanged);
        }
        let mut record = old.clone();
        record.stopped = false;
        if exclusive != old.exclusive {
            record.exclusive = exclusive;
            record.exclusive_since = if exclusive { self.state.revision } else { Revision(0) };
        }
        record.spec = spec.clone();
        if !old.spec.has_same_instance_spec(spec) {
            record.version = Version(old.version.0 + 1);
        }
        self.store_deployment(record, cause)
    }

    pub(super) fn scale_service(&mut self, name: &ServiceName, replicas: u32) -> CommandResult {
        self.refuse_job(name, "change shards in its file")?;
        let mut record = self.require_live_service(name)?;
        if record.spec.replicas == replicas {
            return Ok(Reply::Unchanged);
        }
        let spec = keep_address_holder(
            Arc::new(ServiceSpec { replicas, ..ServiceSpec::clone(&record.spec) }),
            &record,
        );
        self.check_spec(&spec, record.exclusive)?;
        self.check_deployed_relations(std::slice::from_ref(&spec))?;
        if spec.holds_addresses() != record.spec.holds_addresses() {
            record.version = Version(record.version.0 + 1);
        }
        record.spec = spec;
        self.store_deployment(record, DeployCause::Scale)
    }

    /// Restarting a stopped service starts it.
    pub(super) fn restart_service(&mut self, name: &ServiceName) -> CommandResult {
        self.refuse_job(name, "`quorate job run` runs it now")?;
        let mut record = self.require_live_service(name)?;
        if self.is_unpromoted(name) && (record.stopped || self.state.running_rollout(name).is_some()) {
            let because = format!(
                "a restart would start version {} of {name}, whose rollout is not through",
                record.version
            );
            return Err(refused(
                because,
                advise!(
                    "let it finish, or go back first: {undo}",
                    undo = Act::SteerRollout(name.clone(), RolloutAction::Undo)
                ),
            ));
        }
        record.stopped = false;
        record.version = Version(record.version.0 + 1);
        self.store_deployment(record, DeployCause::Restart)
    }

    /// Stores a changed service record: adds the deployment to its history, adjusts the slots, and begins a rollout if
    /// older instances must be replaced.
    pub(super) fn store_deployment(
        &mut self,
        mut record: ServiceRecord,
        cause: DeployCause,
    ) -> CommandResult {
        let name = record.spec.name.clone();
        let version = record.version;
        let old = self.state.services.get(&name);
        let old_policy = old.and_then(|old| old.spec.job.clone());
        // A job has no rollout: its next attempt takes the new version, unless its group holds it back.
        let raised = old.is_some_and(|old| old.version != version && !old.is_job());
        let starts_again = old.is_some_and(|old| old.stopped) && self.state.level >= FeatureLevel::V0_3;
        let is_new_version = old.is_some_and(|old| old.version != version);
        if is_new_version {
            self.leave_release_if_reverted(&record);
        }
        if raised {
            self.reset_progress(&record, cause);
        } else if is_new_version {
            self.reset_job_progress(&record, cause);
        }
        self.redirect_first_starts(&record.spec);
        if self.state.insists_on_sync(&record.spec) {
            self.state.reduced_sizes.remove(&name);
        }
        record.versions.insert(0, self.new_version_record(version, &record.spec, cause));
        record.changed = self.state.revision;
        trim_versions(self.state, &name, &mut record);
        self.index_relations(&name, record.spec.relations());
        self.state.services.insert(name.clone(), record.clone());
        if let Some(policy) = &record.spec.job {
            self.update_job(&name, old_policy.as_deref(), policy);
        }
        self.update_size(&name);
        self.update_primary_record(&name);
        self.adjust_slots(&name);
        self.emit_deployed(&name, version, cause);
        self.update_address_holder(&name);
        if !raised && starts_again {
            // Stopping the service ended its rollout, but some old instances may never have received the stop.
            return self.begin_rollout(&name, version);
        }
        if !raised {
            return Ok(Reply::Accepted);
        }
        if cause != DeployCause::Restart {
            self.keep_unchanged_instances(&name, &record);
            // The holder was kept for instances of an older version, and there may be none left now.
            if self.state.level >= FeatureLevel::V0_10 {
                self.update_address_holder(&name);
            }
        }
        self.begin_rollout(&name, version)
    }

    /// Relabels instances whose spec equals the new version's as that version, so that returning to an earlier spec
    /// replaces only the instances that changed.
    fn keep_unchanged_instances(&mut self, name: &ServiceName, service: &ServiceRecord) {
        let revision = self.state.revision;
        let is_unchanged = |old: Version| {
            let known = service.versions.iter().any(|version| version.version == old);
            let restarted = service
                .versions
                .iter()
                .any(|version| version.version > old && version.cause == DeployCause::Restart);
            known && !restarted && service.spec_of(old).has_same_instance_spec(&service.spec)
        };
        for slot in slots_of(self.state, name) {
            self.state.slots.update(&slot, |record| {
                for claim in record.claims.iter_mut().filter(|claim| claim.version != service.version) {
                    if is_unchanged(claim.version) {
                        claim.version = service.version;
                        record.changed = revision;
                    }
                }
            });
            self.keep_finished_run(&slot, service, is_unchanged);
        }
    }

    pub(super) fn begin_rollout(&mut self, name: &ServiceName, version: Version) -> CommandResult {
        self.end_rollouts(name, &OperationResult::Released(format!("version {version} came after it")));
        self.call_for_spare(name);
        let older = |slot: &SlotRecord| slot.claims.iter().filter(|claim| claim.version != version).count();
        let total: usize =
            slots_of(self.state, name).iter().filter_map(|slot| self.state.slots.get(slot)).map(older).sum();
        if total == 0 && !self.is_unpromoted(name) {
            self.note_rollout_end(name, true);
            return Ok(Reply::Accepted);
        }
        // Without any instance yet, the rollout has every slot before it.
        let total = if self.state.level >= FeatureLevel::V0_12 && self.state.claims_of(name).next().is_none()
        {
            self.state.count_replicas(self.require_service(name)?)
        } else {
            total as u32
        };
        let rollout = RolloutRecord { service: name.clone(), version, total };
        self.begin_operation(OperationKind::Rollout(rollout), String::new()).map(Reply::Began)
    }

    /// Begins a rollout for an outdated claim that a migration has granted. If the service was deployed while it had no
    /// claims, that deploy began no rollout.
    pub(super) fn begin_missed_rollout(&mut self, name: &ServiceName) {
        // The rollout of an unpromoted version was not missed, even if it failed so long ago that it is forgotten.
        if self.state.level >= FeatureLevel::V0_12 && self.is_unpromoted(name) {
            return;
        }
        let Some(version) = self.state.services.get(name).map(|service| service.version) else { return };
        let is_its_rollout = |operation: &Operation| match &operation.kind {
            OperationKind::Rollout(rollout) => rollout.service == *name && rollout.version == version,
            OperationKind::Migration(_) | OperationKind::Drain(_) | OperationKind::Fence(_) => false,
        };
        if self.state.level >= FeatureLevel::V0_3 && !self.state.operations.values().any(is_its_rollout) {
            // At the limit of operations, the old instance stays until the next deployment.
            let _ = self.begin_rollout(name, version);
        }
    }

    pub(super) fn end_rollouts(&mut self, name: &ServiceName, result: &OperationResult) {
        let of_service = |kind: &OperationKind| match kind {
            OperationKind::Rollout(rollout) => &rollout.service == name,
            OperationKind::Drain(_) | OperationKind::Migration(_) | OperationKind::Fence(_) => false,
        };
        for operation in self.running_operations(of_service) {
            self.end_operation(operation, result.clone());
        }
    }

    pub(super) fn stop_service(&mut self, name: &ServiceName) -> CommandResult {
        self.stop_and_report(name, |entry| entry.emit_event(Event::ServiceStopped(name.clone())))
    }

    /// Stops a service that no operator has asked to stop.
    pub(super) fn displace_service(&mut self, name: &ServiceName) -> CommandResult {
        let text = format!("{name} was stopped, because another service takes its volume or port");
        self.stop_and_report(name, |entry| entry.emit_note("service", name, Severity::Notice, text))
    }

    fn stop_and_report(&mut self, name: &ServiceName, report: impl FnOnce(&mut Self)) -> CommandResult {
        self.refuse_job(name, "`quorate job pause` ends its ticks, `quorate job cancel` its runs")?;
        let record = self.require_live_service(name)?;
        if record.stopped {
            return Ok(Reply::Unchanged);
        }
        self.change_service(name, |record| record.stopped = true);
        self.end_rollouts(name, &OperationResult::Released(format!("{name} was stopped")));
        report(self);
        self.update_address_holder(name);
        Ok(Reply::Accepted)
    }

    pub(super) fn delete_service(&mut self, name: &ServiceName) -> CommandResult {
        if self.require_service(name)?.deleting {
            return Ok(Reply::Unchanged);
        }
        // The end of a clone could not tell these data from those of another project, so they would outlast it.
        let is_purged = self.state.purges.get(name).is_some_and(|purge| purge.until.is_none());
        if !is_purged && self.state.find_clone_of(name).is_some() {
            return self.purge_service(name);
        }
        self.change_service(name, |record| record.deleting = true);
        self.end_rollouts(name, &OperationResult::Released(format!("{name} is being deleted")));
        self.emit_event(Event::ServiceDeleting(name.clone()));
        self.keep_deleted_database(name);
        self.update_address_holder(name);
        self.stop_runs(name, |_, _| true, &RunOutcome::Cancelled.with_detail(format!("{name} is deleted")));
        self.forget_deleted_service(name);
        Ok(Reply::Accepted)
    }

    /// Deletes the service and orders its data erased, including data left by earlier services of the same name.
    pub(super) fn purge_service(&mut self, name: &ServiceName) -> CommandResult {
        let purge = PurgeRecord { ordered: self.state.revision, until: None };
        self.state.purges.insert(name.clone(), purge);
        if self.state.purges.len() > limits::PURGES {
            // A node that misses the dropped order erases its data when their retention time expires.
            let oldest = self.state.purges.iter().min_by_key(|(_, purge)| purge.ordered);
            if let Some(oldest) = oldest.map(|(name, _)| name.clone()) {
                self.state.purges.remove(&oldest);
            }
        }
        self.emit_event(Event::DataPurged(name.clone()));
        self.purge_databases(name);
        self.forget_stacks_without_data();
        if self.state.services.contains_key(name) { self.delete_service(name) } else { Ok(Reply::Accepted) }
    }

    /// Limits a purge to tokens up to `until`, so that it does not erase the data of a later service with the same
    /// name.
    pub(super) fn close_purge(&mut self, name: &ServiceName, until: Token) {
        self.state.purges.update(name, |purge| purge.until = Some(purge.until.unwrap_or(until)));
    }

    pub(super) fn change_service(&mut self, name: &ServiceName, change: impl FnOnce(&mut ServiceRecord)) {
        let revision = self.state.revision;
        self.state.services.update(name, |record| {
            change(record);
            record.changed = revision;
        });
    }

    /// Forgets a service that is being deleted once nothing of it is claimed any more.
    pub(super) fn forget_deleted_service(&mut self, name: &ServiceName) {
        if !self.state.services.get(name).is_some_and(|record| record.deleting) {
            return;
        }
        let slots = slots_of(self.state, name);
        let claimed = |slot: &SlotId| self.state.slots.get(slot).is_some_and(|slot| !slot.claims.is_empty());
        if slots.iter().any(claimed) || self.state.open_runs_of(name).next().is_some() {
            return;
        }
        let of_service = |kind: &OperationKind| match kind {
            OperationKind::Migration(migration) => &migration.slot.service == name,
            OperationKind::Rollout(rollout) => &rollout.service == name,
            OperationKind::Drain(_) | OperationKind::Fence(_) => false,
        };
        for operation in self.running_operations(of_service) {
            self.end_operation(operation, OperationResult::Released(format!("{name} was deleted")));
        }
        slots.iter().for_each(|slot| {
            self.state.slots.remove(slot);
        });
        self.forget_runs(slots);
        self.forget_job(name);
        self.forget_relations(name);
        self.forget_data(name);
        self.forget_unpurged_clone_data(name);
        self.state.record_former_service(name, self.at);
        if let Some(group) = self.state.services.remove(name).and_then(|old| old.spec.group.clone()) {
            self.forget_empty_project(&group);
        }
        self.state.rollouts.remove(name);
        self.state.reduced_sizes.remove(name);
        self.state.slot_pairs.remove(name);
        self.state.primaries.remove(name);
        self.forget_stacks_without_data();
        self.emit_event(Event::ServiceDeleted(name.clone()));
    }

    /// Creates the wanted slots, and removes unwanted slots that never had a claim.
    pub(super) fn adjust_slots(&mut self, name: &ServiceName) {
        self.update_slot_pair(name);
        let Some(service) = self.state.services.get(name) else { return };
        if service.spec.is_on_every_node() {
            return self.bind_node_slots(name);
        }
        let replicas = self.state.size_of(&service.spec).max(self.state.count_voting_members(name))
            + u32::from(service.spec.starts_first || self.state.slot_pairs.contains_key(name));
        let changed = self.state.revision;
        for ordinal in 0..replicas {
            let slot = SlotId { service: name.clone(), ordinal };
            if !self.state.slots.contains_key(&slot) {
                self.state.slots.insert(slot, SlotRecord { changed, ..SlotRecord::default() });
            }
        }
        let surplus: Vec<SlotId> =
            slots_of(self.state, name).into_iter().filter(|slot| slot.ordinal >= replicas).collect();
        self.forget_runs(surplus.iter().cloned());
        for slot in surplus {
            let idle = |slot: &SlotRecord| slot.claims.is_empty() && slot.last_ended.is_none();
            if self.state.slots.get(&slot).is_some_and(idle) && self.state.run_in_slot(&slot).is_none() {
                self.state.slots.remove(&slot);
            }
        }
    }

    pub(super) fn check_spec(&self, spec: &ServiceSpec, exclusive: bool) -> Result<(), Rejection> {
        let name = &spec.name;
        let about = |path: &'static str| move |refusal: Rejection| refusal.about(name, path);
        let exclusive = exclusive || spec.holds_addresses();
        self.check_addresses(spec).map_err(about("address"))?;
        self.check_clone_membership(spec)?;
        if spec.stack.is_some() && spec.replicas != 1 {
            return Err(refused(
                format!("{name} is a stack, and cannot be scaled"),
                "scale one of its services",
            ));
        }
        self.check_job(spec).map_err(about("schedule"))?;
        self.check_primary(spec)?;
        self.check_assets(spec)?;
        let max_grace = self.state.cluster.settings.max_grace;
        if spec.stop.grace > max_grace {
            let grace = spec.stop.grace;
            let because = format!("stop.grace {grace} of {name} is above stop.max_grace {max_grace}");
            return Err(refused(because, "shorten it, or raise stop.max_grace").with_key(RefusedKey::new(
                name,
                "stop.grace",
                format!("{grace} is above the cluster's limit of {max_grace}"),
                "shorten it, or raise the cluster's setting stop.max_grace",
            )));
        }
        if exclusive && spec.keep_on_isolation {
            return Err(refused(
                format!("{name} is exclusive and cannot keep running without a lease"),
                "set `on_isolation: by_priority`, or `exclusive: false`",
            )
            .about(name, "on_isolation"));
        }
        if let Some((why, remedy)) = spec.find_start_first_conflict(exclusive) {
            return Err(refused(
                format!("{name} cannot use update.order: {}, because {why}", spec.name_update_order()),
                remedy,
            ));
        }
        if let Some((what, remedy)) = spec.workload.missing_requirement() {
            return Err(refused(format!("{name} has {what}"), remedy));
        }
        if spec.replicas > limits::REPLICAS {
            let remedy = "use fewer copies, or several services";
            return Err(limit_exceeded(&format!("replicas of {name}"), u64::from(limits::REPLICAS), remedy)
                .about(name, "replicas"));
        }
        let others = self.state.slots.len() - slots_of(self.state, name).len();
        let own = if spec.is_on_every_node() { self.state.nodes.len() } else { spec.replicas as usize };
        if others + own > limits::SLOTS {
            return Err(limit_exceeded(
                "slots of all services",
                limits::SLOTS as u64,
                "scale other services down",
            )
            .about(name, "replicas"));
        }
        if codec::encode(&Stored(spec)).len() > limits::SPEC_BYTES {
            return Err(limit_exceeded(
                &format!("bytes of {name}"),
                limits::SPEC_BYTES as u64,
                "shorten its spec",
            ));
        }
        Ok(())
    }

    fn new_version_record(
        &self,
        version: Version,
        spec: &Arc<ServiceSpec>,
        cause: DeployCause,
    ) -> VersionRecord {
        VersionRecord { version, spec: spec.clone(), at: self.at, by: self.requester_name(), cause }
    }

    fn emit_deployed(&mut self, service: &ServiceName, version: Version, cause: DeployCause) {
        self.emit_event(Event::ServiceDeployed { service: service.clone(), version, cause });
    }
}

/// All slots of a service that are known, by ordinal.
pub(super) fn slots_of(state: &State, name: &ServiceName) -> Vec<SlotId> {
    let first = SlotId { service: name.clone(), ordinal: 0 };
    let last = SlotId { service: name.clone(), ordinal: u32::MAX };
    state.slots.range(first..=last).map(|(slot, _)| slot.clone()).collect()
}

/// Keeps the newest deployments, and the newest of each version that still has a claim or is the last good one.
fn trim_versions(state: &State, name: &ServiceName, record: &mut ServiceRecord) {
    let slots = slots_of(state, name);
    let claims = slots.iter().filter_map(|slot| state.slots.get(slot)).flat_map(|slot| &slot.claims);
    let mut used: std::collections::BTreeSet<Version> = claims.map(|claim| claim.version).collect();
    used.extend(state.rollouts.get(name).and_then(|progress| progress.previous));
    let mut count = 0;
    record.versions.retain(|version| {
        count += 1;
        used.remove(&version.version) || count <= limits::VERSIONS
    });
}

pub(super) fn limit_exceeded(what: &str, limit: u64, remedy: &str) -> Rejection {
    Rejection::Limit { what: what.to_owned(), limit, remedy: remedy.into() }
}
