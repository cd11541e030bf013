//! Queries about the releases of a project.
//!
//! A release is the rollout of a group with a record of its own. Its deploy stores all specs at once, and each changed
//! service gets an ordinary rollout. The record only decides when each of those begins, and that they fail together. Until its
//! turn, a rollout is queued, so the service restarts and fails over in its earlier version. The record is no `Operation`,
//! because a held release has to outlast the bounded history of operations, and earlier clients follow the rollouts.

use std::collections::BTreeSet;

use quorate_model::ids::{GroupName, NodeId, ServiceName, SlotId, Version};
use quorate_model::image::WantedImage;
use quorate_model::level::FeatureLevel;
use quorate_model::named::Names;
use quorate_model::spec::{OnFailure, ServiceRole, ServiceSpec, Workload};

use crate::{
    CandidateRelease, ChangedMember, Claim, Prerequisite, Release, ReleaseFate, ReleaseTurn, RolloutStage,
    ServiceRecord, State, Supply, WriterStage,
};

impl State {
    /// The remembered releases of a project with their numbers, newest first.
    pub fn releases_of<'a>(
        &'a self,
        project: &GroupName,
    ) -> impl Iterator<Item = (u64, &'a Release)> + use<'a> {
        let all = self.releases.range((project.clone(), 0)..=(project.clone(), u64::MAX));
        all.rev().map(|((_, number), release)| (*number, release))
    }

    pub fn find_release(&self, project: &GroupName, number: u64) -> Option<&Release> {
        self.releases.get(&(project.clone(), number))
    }

    /// The newest release that was done.
    pub fn current_release(&self, project: &GroupName) -> Option<(u64, &Release)> {
        self.releases_of(project).find(|(_, release)| release.fate == ReleaseFate::Done)
    }

    /// The project that this name means, if it has releases or volumes.
    pub fn find_project(&self, name: &ServiceName) -> Option<GroupName> {
        self.resolve_project(name.as_str()).filter(|project| {
            self.releases_of(project).next().is_some() || self.find_project_owner(project).is_some()
        })
    }

    /// The shortest name by which a command means the whole project.
    pub fn name_project(&self, project: &GroupName) -> Option<ServiceName> {
        let short = project.as_str().parse().ok().filter(|name| !self.services.contains_key(name));
        short.or_else(|| ServiceName::of_stack(project.as_str()).ok())
    }

    /// The project with releases to which this service belongs.
    pub fn project_of(&self, name: &ServiceName) -> Option<&GroupName> {
        if self.releases.is_empty() {
            return None;
        }
        self.services.get(name)?.spec.group.as_ref().filter(|group| self.releases_of(group).next().is_some())
    }

    /// The project's unfinished release, if that changes this service.
    pub fn find_member_change(
        &self,
        name: &ServiceName,
    ) -> Option<(&GroupName, &CandidateRelease, ChangedMember)> {
        let mut candidates = self.candidates.iter();
        candidates.find_map(|(project, candidate)| Some((project, candidate, *candidate.changes.get(name)?)))
    }

    /// The project's release, if that is held and has an earlier one to return to.
    pub fn find_held_release(&self, project: &GroupName) -> Option<&Release> {
        let candidate = self.candidates.get(project).filter(|it| !it.earlier.is_empty())?;
        self.find_release(project, candidate.number).filter(|it| it.fate == ReleaseFate::Held)
    }

    /// True if the project's release is held although no service asks for that, which only a refused rollback causes.
    pub fn is_way_back_refused(&self, project: &GroupName) -> bool {
        self.find_held_release(project).is_some()
            && self.candidates.get(project).is_some_and(|it| self.find_irreversible_member(it).is_none())
    }

    /// The release with which this service was taken back to its newest version.
    pub fn find_taken_back_release(&self, name: &ServiceName) -> Option<(u64, &Release)> {
        let (revision, _) = self.rollouts.get(name)?.rollback.as_ref()?;
        let mut releases = self.releases_of(self.project_of(name)?);
        releases.find(|(_, it)| it.fate == ReleaseFate::TakenBack && it.changed == *revision)
    }

    /// True if the newest version of this service must not start yet.
    pub fn awaits_release_turn(&self, name: &ServiceName) -> bool {
        self.find_member_change(name).is_some_and(|(.., change)| change.turn == ReleaseTurn::Waiting)
    }

    /// True if this version must not start before the service's turn. An earlier version of a step never starts again.
    pub fn is_start_early(&self, name: &ServiceName, version: Version) -> bool {
        self.find_member_change(name).is_some_and(|(.., change)| {
            let is_newest = self.services.get(name).is_some_and(|service| service.version == version);
            (change.turn == ReleaseTurn::Waiting && (is_newest || !change.keeps_serving))
                || self.is_halted_for_inspection(name)
        })
    }

    /// False if `after` does not hold this service back now. A step, or a service that a release adds, holds back only
    /// what that release is starting. Otherwise its failure would keep the current release from restarting.
    pub fn is_start_gated_by(&self, name: &ServiceName, other: &ServiceRecord) -> bool {
        let Some(project) = self.project_of(name).filter(|own| other.spec.group.as_ref() == Some(own)) else {
            return true;
        };
        let candidate = self.candidates.get(project);
        let is_added = candidate.is_some_and(|it| {
            !it.earlier.is_empty()
                && it.changes.contains_key(&other.spec.name)
                && !it.earlier.contains_key(&other.spec.name)
        });
        let turn = candidate.and_then(|it| it.changes.get(name)).map(|change| change.turn);
        let is_own_step = candidate.is_some_and(|it| it.changes.contains_key(&other.spec.name));
        // A step of the current release that runs again is awaited until its first attempt has ended.
        let is_repeated = !is_own_step
            && self.replica_slots(other).any(|slot| self.current_runs(&slot).is_none())
            && !(other.stopped && other.spec.recorded_role == Some(ServiceRole::Step));
        !(other.spec.role() == ServiceRole::Step || is_added)
            || is_repeated
            || (turn == Some(ReleaseTurn::Begun) && is_own_step)
    }

    /// True if a step of the current release has to run again, as after a failover, and no attempt has ended yet.
    pub fn is_repeated_step(&self, slot: &SlotId) -> bool {
        let name = &slot.service;
        let Some((project, service)) = self.project_of(name).zip(self.services.get(name)) else {
            return false;
        };
        let is_leaving = self.candidates.get(project).is_some_and(|it| it.pruned.contains(name));
        self.project_role_of(service) == ServiceRole::Step
            && (service.spec.stack_owner().is_some() || self.level >= FeatureLevel::V0_14)
            && !(is_leaving || self.has_left_stack(&service.spec))
            && self.find_member_change(name).is_none()
            && self.is_slot_wanted(slot)
            && self.current_runs(slot).is_none()
    }

    /// True if this claim runs a step of an unfinished release or repeats one, and has not failed.
    pub fn is_running_step(&self, slot: &SlotId, claim: &Claim) -> bool {
        let Some((project, candidate, change)) = self.find_member_change(&slot.service) else {
            return self.is_repeated_step(slot)
                && self.is_claim_active(claim)
                && self.services.get(&slot.service).is_some_and(|it| it.version == claim.version);
        };
        let failure = self.find_release(project, candidate.number).and_then(|it| it.failure.as_ref());
        let has_ended = self.runs.get(slot).is_some_and(|ended| ended.token == claim.token);
        // An operator has restarted the step, so this run's end does not finish its work.
        let is_outdated = self.services.get(&slot.service).is_some_and(|it| it.version != claim.version);
        change.is_step
            && change.turn == ReleaseTurn::Begun
            && !(has_ended && is_outdated)
            && self.is_claim_active(claim)
            && self.is_slot_wanted(slot)
            && failure.is_none_or(|failure| failure.service.as_ref() != Some(&slot.service) && !has_ended)
    }

    pub fn find_running_step(&self, project: &GroupName) -> Option<&SlotId> {
        let changed = self.candidates.get(project).into_iter().flat_map(|it| it.changes.keys());
        let members = self.list_project_services(project).into_iter();
        let mut claims = changed.chain(members.map(|it| &it.spec.name)).flat_map(|name| self.claims_of(name));
        claims.find(|(slot, claim)| self.is_running_step(slot, claim)).map(|(slot, _)| slot)
    }

    /// True if a release that was taken back has left this claim. Its end must not replace the completed run.
    pub fn is_run_taken_back(&self, slot: &SlotId, claim: &Claim) -> bool {
        self.project_of(&slot.service).is_some()
            && self.finished_run(slot).is_some_and(|completed| completed.token < claim.token)
    }

    /// The service whose change has to come before this one's. Steps come first, and then the services that start a spare
    /// instance. Those that have to stop come last, because a failure before their turn leaves them untouched.
    pub fn find_member_ahead<'a>(
        &'a self,
        candidate: &'a CandidateRelease,
        name: &ServiceName,
    ) -> Option<&'a ServiceName> {
        let own = candidate.changes.get(name)?;
        let open = candidate.changes.iter().filter(|(other, change)| !self.has_passed(other, **change));
        let open: Vec<(&ServiceName, &ChangedMember)> = open.collect();
        let required = self.list_required(name);
        if let Some((other, _)) = open.iter().find(|(other, _)| required.contains(other)) {
            return Some(other);
        }
        let rank = |name: &ServiceName, change: &ChangedMember| match self.services.get(name) {
            Some(service) if service.is_job() => 3,
            _ if change.is_step => 0,
            Some(service) if service.spec.starts_first && change.keeps_serving => 1,
            _ => 2,
        };
        // A new service starts at once, because another one may use it without saying so.
        if !own.keeps_serving && !self.jobs.contains_key(name) {
            return None;
        }
        // A new service may be waiting for a volume of this one, and the steps for that new service.
        let mut givers = self.list_volume_handovers(candidate).into_iter().map(|it| &it.giver.spec.name);
        if givers.any(|giver| giver == name || self.list_required(giver).contains(name)) {
            return None;
        }
        let first = open.iter().map(|(other, change)| rank(other, change)).min()?;
        let leading =
            || open.iter().filter(|(other, change)| rank(other, change) == first).map(|(other, _)| *other);
        let is_due =
            rank(name, own) == first || leading().any(|other| self.list_required(other).contains(name));
        leading().next().filter(|_| !is_due)
    }

    /// The next service need not wait until the old instance of a pair has stopped.
    fn has_passed(&self, name: &ServiceName, change: ChangedMember) -> bool {
        let has_swapped = change.keeps_serving
            && self.services.get(name).is_some_and(ServiceRecord::swaps_slots)
            && self.rollouts.get(name).is_some_and(|progress| progress.stage >= RolloutStage::Replacing);
        change.turn == ReleaseTurn::Through || (change.turn == ReleaseTurn::Begun && has_swapped)
    }

    /// The services that this one starts after or runs with, directly or through others.
    pub fn list_required<'a>(&'a self, name: &ServiceName) -> BTreeSet<&'a ServiceName> {
        let mut found = BTreeSet::new();
        let mut next = Vec::from_iter(self.services.get(name));
        while let Some(service) = next.pop() {
            let relations = service.spec.relations();
            // A service that runs already need not be replaced before those that only share its node.
            let host = relations.with.iter().filter(|host| self.claims_of(host).next().is_none());
            for other in relations.prerequisites().chain(host) {
                if found.insert(other) {
                    next.extend(self.services.get(other));
                }
            }
        }
        found
    }

    /// A service whose new version has run, and that must not return to the earlier one unless an operator says so.
    pub fn find_irreversible_member<'a>(&self, candidate: &'a CandidateRelease) -> Option<&'a ServiceName> {
        candidate.changes.keys().find(|name| self.is_irreversible(candidate, name))
    }

    /// A new version may have converted its data, unless its node has found them unchanged, or its file says that the
    /// earlier version can read them.
    pub(crate) fn is_irreversible(&self, candidate: &CandidateRelease, name: &ServiceName) -> bool {
        let has_run = candidate.changes.get(name).is_some_and(|change| change.has_started && !change.is_step);
        let Some(ServiceRecord { spec, .. }) = self.services.get(name).filter(|_| has_run) else {
            return false;
        };
        let mut displaced = candidate.displaced.iter().filter_map(|other| candidate.earlier.get(other));
        let has_predecessor = candidate.earlier.is_empty()
            || candidate.earlier.contains_key(name)
            || displaced.any(|other| {
                spec.takes_volume_of(&other.spec)
                    || (self.level >= FeatureLevel::V0_14 && spec.find_shared_data(&other.spec).is_some())
            });
        has_predecessor
            && match spec.update.and_then(|policy| policy.on_failure) {
                Some(choice) => choice == OnFailure::Hold,
                None => {
                    let is_unchanged =
                        self.find_trial_writer(name).is_some_and(|it| it.stage == WriterStage::Unchanged);
                    let may_have_written = self.writes_data(spec) && !is_unchanged;
                    !spec.starts_first && (may_have_written || self.on_failure == OnFailure::Hold)
                }
            }
    }

    pub fn writes_data(&self, spec: &ServiceSpec) -> bool {
        let Workload::Container(container) = &spec.workload else {
            return spec.stack.is_none() && spec.state.dir.is_some();
        };
        let named = &spec.container_options().volumes;
        let stack = spec.stack_owner().and_then(|owner| self.stacks.get(owner));
        let mut kept = stack.into_iter().flat_map(|stack| stack.ledger.volumes.keys());
        spec.state.dir.is_some()
            || container.mounts.iter().any(|mount| !mount.read_only)
            || named.iter().any(|volume| !volume.read_only)
            || kept.any(|volume| spec.uses_stack_volume(volume) && named.iter().all(|it| it.name != *volume))
    }

    /// True if only steps have their turn, or are next, and the release goes back by itself after any failure. The standby
    /// may then fetch its images while those steps run.
    pub fn is_led_by_steps(&self, candidate: &CandidateRelease) -> bool {
        let can_wait_and_return = |name: &ServiceName, change: &ChangedMember| {
            let can_return = self.services.get(name).is_some_and(|service| {
                let choice = service.spec.update.and_then(|policy| policy.on_failure);
                service.is_job() || (service.spec.starts_first && choice != Some(OnFailure::Hold))
            });
            can_return
                && change.turn == ReleaseTurn::Waiting
                && self.find_member_ahead(candidate, name).is_some()
        };
        !candidate.earlier.is_empty()
            && candidate.changes.values().any(|change| change.is_step && change.turn != ReleaseTurn::Through)
            && candidate
                .changes
                .iter()
                .all(|(name, change)| change.is_step || can_wait_and_return(name, change))
            && candidate.changes.values().any(|change| !change.is_step)
    }

    /// The new images that this standby of the project needs, and that no registry has. Without them, the release could not
    /// fail over if its node died right after it.
    pub fn list_standby_images(&self, project: &GroupName, node: &NodeId) -> Vec<(&ServiceName, Supply)> {
        let is_aware = self.nodes.get(node).is_some_and(|record| record.keeps_log());
        let candidate = self
            .candidates
            .get(project)
            .filter(|it| is_aware && (!it.is_prepared || self.is_led_by_steps(it)));
        let changed =
            candidate.into_iter().flat_map(|it| it.changes.keys()).filter_map(|name| self.services.get(name));
        let images = changed.filter_map(|ServiceRecord { spec, .. }| {
            spec.image_pin.as_ref().filter(|pin| !pin.is_pullable)?;
            spec.stack_owner().filter(|owner| self.standby_nodes(&owner.first_slot()).contains(node))?;
            Some((&spec.name, Supply::Image(WantedImage::of_service(spec)?)))
        });
        images.collect()
    }

    /// What this node has to have for each changed service before the release touches anything. It is empty unless the
    /// project runs here. An agent does not know of releases, so it fetches an image when its service has its turn.
    pub fn list_release_supplies<'a>(
        &'a self,
        project: &GroupName,
        node: &NodeId,
    ) -> Vec<(&'a ServiceName, Vec<Supply>)> {
        let Some(candidate) = self.candidates.get(project).filter(|it| !it.is_prepared) else {
            return Vec::new();
        };
        let Some(record) = self.nodes.get(node).filter(|record| record.keeps_log()) else {
            return Vec::new();
        };
        let is_project_here = self.slots.claimed_by(node).any(|slot| {
            self.project_of(&slot.service) == Some(project) && !self.node_slots.contains_key(&slot.service)
        });
        let changed = candidate.changes.keys().filter_map(|name| self.services.get(name));
        let expected =
            changed.filter(|it| is_project_here && it.spec.replicas > 0 && record.is_suitable_for(&it.spec));
        // The port of a running instance is free once that is replaced. If it is not, placement says so.
        let is_claimed = |number: u16| {
            self.claims_on_node(node).any(|(slot, claim)| {
                let running = self.services.get(&slot.service).map(|it| it.spec_of(claim.version));
                let mut needed = running.into_iter().flat_map(|spec| Prerequisite::list_for(spec));
                needed.any(|it| matches!(it, Prerequisite::Port { number: taken, .. } if taken == number))
            })
        };
        let list_supplies = |service: &'a ServiceRecord| {
            let mut supplies = Supply::list_for(&self.first_replica(service), &service.spec);
            supplies.extend(self.list_prerequisites(&service.spec));
            supplies
                .extend(self.find_compared_spec(&service.spec).map(|_| Supply::Mounts(service.spec.clone())));
            supplies.retain(|supply| match supply {
                Supply::Prerequisite(_, Prerequisite::Port { number, .. }) => !is_claimed(*number),
                Supply::Image(_) | Supply::Prerequisite(..) | Supply::Mounts(_) => true,
                Supply::Artifact(..) | Supply::HeldImage(_) => false,
            });
            (&service.spec.name, supplies)
        };
        expected.map(list_supplies).collect()
    }
}
