//! Keeps a member that has left its stack's file from running beside the member that has its volume now.
//!
//! The rule is checked at the grant, which every start passes. The other checks only spare an operator the wait.

use quorate_model::ids::{ServiceName, Version};
use quorate_model::job::RunOutcome;
use quorate_model::level::FeatureLevel;

use super::{EntryApplier, refused};
use crate::{Rejection, Reply, ServiceRecord};

impl EntryApplier<'_> {
    pub(super) fn check_membership(
        &self,
        service: &ServiceRecord,
        version: Version,
    ) -> Result<(), Rejection> {
        if self.state.level < FeatureLevel::V0_13 {
            return Ok(());
        }
        let name = &service.spec.name;
        if let Some(successor) = self.state.find_replacing_member(service) {
            return Err(refused(format!("{successor} has taken the place of {name}"), "look again"));
        }
        let writer = self
            .state
            .find_replaced_writer(service)
            .or_else(|| self.state.find_rival_writer(service, version).map(|rival| rival.service))
            .or_else(|| self.state.find_volume_giver(name))
            .or_else(|| self.state.find_volume_taker(name).map(|(slot, _)| &slot.service));
        writer.map_or(Ok(()), |former| {
            Err(refused(format!("{former} may still write to a volume of {name}"), "look again"))
        })
    }

    /// Refuses a restart or a scaling that would bring back a member which has left the file, as a start is refused.
    pub(super) fn check_may_run_again(&self, name: &ServiceName) -> Result<(), Rejection> {
        let state = &*self.state;
        let Some(service) = state.services.get(name) else { return Ok(()) };
        let is_retired = state.level >= FeatureLevel::V0_13
            && state.has_left_stack(&service.spec)
            && (service.stopped || state.find_replacing_member(service).is_some());
        state.check_not_replaced(service)?;
        match service.spec.stack_owner() {
            Some(owner) if is_retired => {
                self.check_may_join(&service.spec, owner, self.require_stack(owner)?)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// A deploy of the stack alone must not cut short a step of the release that is in progress.
    fn check_step_may_be_displaced(&self, name: &ServiceName) -> Result<(), Rejection> {
        let state = &*self.state;
        let Some(project) = state.project_of(name) else { return Ok(()) };
        let has_failed = state.releases_of(project).next().is_some_and(|(_, it)| it.failure.is_some());
        let is_running = state.find_running_step(project).is_some_and(|step| step.service == *name);
        if is_running && !has_failed && state.find_member_change(name).is_some() {
            return self.check_no_step_runs(project);
        }
        Ok(())
    }

    /// Follows each deploy or rollback of a member, since any of them may give it the volume of one that has left.
    pub(super) fn stop_replaced_members(&mut self, owner: &ServiceName) -> Result<(), Rejection> {
        let state = &*self.state;
        let mut members = state.list_stack_members(owner);
        members.retain(|it| !it.deleting && state.find_replacing_member(it).is_some());
        for name in Vec::from_iter(members.iter().map(|member| member.spec.name.clone())) {
            if self.state.jobs.contains_key(&name) {
                // A run would keep the other users of its volumes from starting. Later runs wait at the grant, and say why.
                let result = RunOutcome::Cancelled.with_detail("the job has left the file of its stack");
                self.stop_runs(&name, |_, _| true, &result);
            } else {
                self.check_step_may_be_displaced(&name)?;
                let is_stopped = self.displace_service(&name)? == Reply::Accepted;
                // The way back of an unfinished release starts it again, whatever has displaced it.
                if let Some(project) = self.state.project_of(&name).cloned()
                    && is_stopped
                    && self.state.level >= FeatureLevel::V0_14
                {
                    self.state.candidates.update(&project, |it| it.displaced.insert(name.clone()));
                }
            }
        }
        Ok(())
    }
}
