//! Makes and erases the clones of projects, keeps every service of a clone sealed, and records proofs and rehearsals.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::ids::{GroupName, Revision, ServiceName};
use quorate_model::project_clone::rehearsal::{Rehearsal, describe_span};
use quorate_model::project_clone::{ClonePurpose, Proof, find_config_owner};
use quorate_model::spec::ServiceSpec;
use quorate_model::units::Millis;

use super::services::limit_exceeded;
use super::{CommandResult, EntryApplier, limits, not_found, refused, truncate_text};
use crate::command::{CloneAction, CloneOrder, CloneResult, ReleaseOrder};
use crate::event::Severity;
use crate::{CloneStage, ProjectClone, Rejection, Reply, codec, slot_range};

/// Each clone takes a network of the engine, memory and a copy of the data.
const MAX_CLONES: usize = 100;
/// A clone without data stays this long, so that whoever has made it can read why, or can make it anew.
const EMPTY_LIFETIME: Millis = Millis(600_000);
const MAX_REHEARSAL_BYTES: usize = 16 * 1024;

impl EntryApplier<'_> {
    pub(super) fn deploy_clone(
        &mut self,
        specs: &[Arc<ServiceSpec>],
        release: &ReleaseOrder,
        order: &CloneOrder,
    ) -> CommandResult {
        let name = &release.project;
        self.state.check_clone_name_is_free(name, &order.original)?;
        self.check_deployed_relations(specs)?;
        let known =
            self.state.project_clones.get(name).filter(|known| known.stage == CloneStage::Open).cloned();
        if known.as_ref().is_some_and(|it| (it.order.data, &it.order.node) != (order.data, &order.node)) {
            return Err(refused(format!("{name} has just been made with other data"), "look again"));
        }
        if let Some(failure) = known.as_ref().and_then(|known| known.failure.as_ref()) {
            return Err(refused(
                format!("{name} has not got its data: {failure}"),
                "to try again, add --refresh",
            ));
        }
        if !self.state.project_clones.contains_key(name) && self.state.project_clones.len() >= MAX_CLONES {
            return Err(limit_exceeded("clones", MAX_CLONES as u64, "delete clones that are not needed"));
        }
        let is_new = known.is_none();
        let mut clone = known.unwrap_or_else(|| ProjectClone {
            order: order.clone(),
            since: self.state.revision,
            at: self.at,
            by: self.requester_name(),
            expires: self.at,
            services: BTreeSet::new(),
            stage: CloneStage::Open,
            failure: None,
        });
        for spec in specs.iter().filter(|spec| !clone.services.contains(&spec.name)) {
            let mut former = self.state.former_data.range(slot_range(&spec.name));
            if former.any(|(slot, home)| !self.state.is_purged(slot, home.generation)) {
                let because = format!("the data of a deleted service {} are still kept", spec.name);
                return Err(refused(because, "choose another name for the clone"));
            }
        }
        clone.services.extend(specs.iter().map(|spec| spec.name.clone()));
        clone.order = CloneOrder { data_at: clone.order.data_at, ..order.clone() };
        clone.expires = self.at + order.lifetime;
        self.all_or_nothing(|entry, _| {
            entry.state.project_clones.insert(name.clone(), clone);
            if is_new {
                let text = format!(
                    "{name} is a new clone of {}, and expires after {}",
                    order.original, order.lifetime
                );
                entry.emit_note("project", name, Severity::Ok, text);
            }
            entry.deploy_release(specs, release)
        })
    }

    /// Comes before any spec is stored, so no deploy, rollback or scaling opens a clone or mixes it with another project.
    pub(super) fn check_clone_membership(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        let name = &spec.name;
        let clone =
            spec.group.as_ref().and_then(|group| Some((group, self.state.project_clones.get(group)?)));
        if let Some(old) = self.state.services.get(name).map(|old| &old.spec)
            && (old.is_of_clone() || spec.is_of_clone())
            && old.group != spec.group
        {
            let because = format!("a clone and another project cannot both have the service {name}");
            return Err(refused(because, "give the clone another name"));
        }
        match (clone, &spec.origin.clone_of) {
            (None, None) => Ok(()),
            (Some((_, clone)), Some(original))
                if clone.order.original == *original && clone.stage == CloneStage::Open =>
            {
                spec.find_seal_gap()
                    .map_or(Ok(()), |gap| Err(refused(format!("{name}: {}", gap.reason), gap.remedy)))
            }
            (Some((group, clone)), None) => {
                let original = &clone.order.original;
                Err(refused(
                    format!("{group} is a clone of {original}, and these files would not be sealed"),
                    format!("add --data-from {original}, or first run `quorate delete {group}`"),
                ))
            }
            _ => Err(refused(format!("the clone of {name} is being erased"), "make it again")),
        }
    }

    pub(super) fn steer_clone(&mut self, name: &GroupName, action: &CloneAction) -> CommandResult {
        let clone = self.state.project_clones.get(name).cloned().ok_or_else(|| not_found("clone", name))?;
        if let CloneAction::End { since, .. }
        | CloneAction::Fail { since, .. }
        | CloneAction::Forget { since } = action
            && *since != clone.since
        {
            return Err(refused(format!("{name} was made anew meanwhile"), "look again"));
        }
        let soon = clone.expires.min(self.at + EMPTY_LIFETIME);
        match action {
            CloneAction::Forget { .. } => return self.forget_clone(name, &clone),
            _ if clone.stage == CloneStage::Ending => return Ok(Reply::Unchanged),
            CloneAction::Delete => self.erase_clone(name, CloneStage::Ending, "is deleted"),
            CloneAction::End { because, .. } => {
                self.erase_clone(name, CloneStage::Ending, &format!("is deleted, because {because}"));
            }
            CloneAction::Empty => {
                self.erase_clone(name, CloneStage::Emptying, "is erased for a refresh");
                self.state.project_clones.update(name, |clone| clone.expires = self.at + EMPTY_LIFETIME);
            }
            CloneAction::Fail { .. } if clone.failure.is_some() => return Ok(Reply::Unchanged),
            CloneAction::Fail { because, .. } => {
                let because = truncate_text(because, limits::TEXT_BYTES);
                self.emit_note(
                    "project",
                    name,
                    Severity::Notice,
                    format!("{name} cannot get its data: {because}"),
                );
                self.state
                    .project_clones
                    .update(name, |clone| (clone.failure, clone.expires) = (Some(because), soon));
            }
        }
        Ok(Reply::Accepted)
    }

    /// The jobs of one-off containers belong to the clone too.
    fn erase_clone(&mut self, name: &GroupName, stage: CloneStage, predicate: &str) {
        let is_own = |spec: &ServiceSpec| spec.is_of_clone() && spec.group.as_ref() == Some(name);
        let present =
            self.state.services.values().filter(|it| is_own(&it.spec)).map(|it| it.spec.name.clone());
        let mut services = BTreeSet::from_iter(present);
        let earlier = self.state.project_clones.get(name).into_iter().flat_map(|clone| &clone.services);
        // Another project may have taken the name of a service that a release has removed, and may have left data under it.
        let is_unused = |name: &&ServiceName| {
            !self.state.services.contains_key(*name)
                && self.state.former_data.range(slot_range(name)).next().is_none()
        };
        services.extend(earlier.filter(is_unused).cloned());
        self.state
            .project_clones
            .update(name, |clone| (clone.stage, clone.services) = (stage, services.clone()));
        self.emit_note(
            "project",
            name,
            Severity::Notice,
            truncate_text(&format!("the clone {name} {predicate}"), limits::TEXT_BYTES),
        );
        // The server comes last, since its purge ends the record of the database that the stack's purge has changed.
        let (servers, others): (Vec<_>, Vec<_>) =
            services.iter().partition(|service| self.state.is_database(service));
        for service in others.into_iter().chain(servers) {
            let _it_may_be_gone_already = self.purge_service(service);
        }
    }

    /// A recovery limits a purge to the data that the snapshot knew. Newer data of a clone then expire on their node, and no
    /// later service is to return to them.
    pub(super) fn forget_unpurged_clone_data(&mut self, name: &ServiceName) {
        let state = &*self.state;
        if state.services.get(name).is_some_and(|service| service.spec.is_of_clone()) {
            let former = state.former_data.range(slot_range(name));
            let unpurged = former.filter(|(slot, home)| !state.is_purged(slot, home.generation));
            for slot in Vec::from_iter(unpurged.map(|(slot, _)| slot.clone())) {
                self.state.former_data.remove(&slot);
            }
        }
    }

    fn forget_clone(&mut self, name: &GroupName, clone: &ProjectClone) -> CommandResult {
        if clone.stage == CloneStage::Open || !self.state.list_clone_services(name).is_empty() {
            return Err(refused(format!("{name} still has services"), "look again"));
        }
        self.state.project_clones.remove(name);
        let configs =
            self.state.configs.keys().filter(|(config, _)| find_config_owner(config).as_ref() == Some(name));
        for key in Vec::from_iter(configs.cloned()) {
            self.state.configs.remove(&key);
        }
        Ok(Reply::Accepted)
    }

    pub(super) fn record_clone_result(&mut self, project: &GroupName, result: &CloneResult) -> CommandResult {
        match result {
            CloneResult::RequestProof => self.request_proof(project),
            CloneResult::ConcludeProof { since, proof } => self.conclude_proof(project, *since, proof),
            CloneResult::RecordRehearsal { release, rehearsal } => {
                self.record_rehearsal(project, *release, rehearsal)
            }
        }
    }

    fn request_proof(&mut self, project: &GroupName) -> CommandResult {
        let Some(slot) = self.state.find_project_slot(project) else {
            return Err(refused(
                format!("no project {project} with data is deployed"),
                "see `quorate backups`",
            ));
        };
        self.require_backups(&slot)?;
        if self.state.find_backups(&slot).is_none_or(|record| record.backups.is_empty()) {
            return Err(refused(
                format!("{project} has no backup yet"),
                format!("make one: quorate backups {project} --now"),
            ));
        }
        self.state.choose_clone_node(project)?;
        let mut proofs = self.state.proofs.get(project).cloned().unwrap_or_default();
        proofs.is_requested = true;
        self.state.proofs.insert(project.clone(), proofs);
        Ok(Reply::Accepted)
    }

    fn conclude_proof(
        &mut self,
        project: &GroupName,
        since: Option<Revision>,
        proof: &Proof,
    ) -> CommandResult {
        let name = ClonePurpose::Proof.name_clone(project).map_err(|_| not_found("project", project))?;
        let is_proof =
            |it: &&ProjectClone| it.stage == CloneStage::Open && it.order.purpose == ClonePurpose::Proof;
        if self.state.project_clones.get(&name).filter(is_proof).map(|clone| clone.since) != since {
            return Err(refused(format!("this proof of {project} has ended"), "look again"));
        }
        let failure = proof.failure.as_ref().map(|why| truncate_text(why, limits::TEXT_BYTES));
        let (level, text) = match &failure {
            None => (
                Severity::Ok,
                format!(
                    "the backup {} of {project} is proven, in {}",
                    proof.backup,
                    describe_span(proof.took)
                ),
            ),
            Some(why) => {
                let level = if proof.was_tried { Severity::Warning } else { Severity::Notice };
                (level, format!("the backup {} of {project} is not proven: {why}", proof.backup))
            }
        };
        self.emit_note("project", project, level, text);
        if self.state.releases_of(project).next().is_some() {
            let mut proofs = self.state.proofs.get(project).cloned().unwrap_or_default();
            proofs.is_requested = false;
            proofs.last_passed = if failure.is_none() { Some(proof.clone()) } else { proofs.last_passed };
            // Only a proof that passes ends the alert of one that has failed.
            let has_failed =
                proofs.last.as_ref().is_some_and(|last| last.was_tried && last.failure.is_some());
            proofs.last = Some(Proof { failure, was_tried: proof.was_tried || has_failed, ..proof.clone() });
            self.state.proofs.insert(project.clone(), proofs);
        }
        if since.is_some() {
            self.erase_clone(&name, CloneStage::Ending, "is deleted, because its proof has ended");
        }
        Ok(Reply::Accepted)
    }

    fn record_rehearsal(
        &mut self,
        project: &GroupName,
        release: u64,
        rehearsal: &Rehearsal,
    ) -> CommandResult {
        if !self.state.releases_of(project).any(|(number, _)| release == 0 || number == release) {
            return Err(not_found("release", format!("{release} of {project}")));
        }
        if codec::encode(rehearsal).len() > MAX_REHEARSAL_BYTES {
            return Err(limit_exceeded("bytes of a rehearsal", MAX_REHEARSAL_BYTES as u64, "shorten it"));
        }
        if let Some(why) = &rehearsal.failure {
            let text = truncate_text(
                &format!("a release was not deployed, because its rehearsal has failed: {why}"),
                limits::TEXT_BYTES,
            );
            self.emit_note("project", project, Severity::Notice, text);
        }
        self.state.rehearsals.insert((project.clone(), release), Arc::new(rehearsal.clone()));
        Ok(Reply::Accepted)
    }
}
