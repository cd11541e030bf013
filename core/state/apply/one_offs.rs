//! Creates and removes one-off containers. Each is a job with one run, and ends with a session of the same name. The
//! node that serves the client renews that session, so the container is removed even if that node dies.

use std::sync::Arc;

use quorate_model::ids::ServiceName;
use quorate_model::job::RunCause;
use quorate_model::session::{SessionId, SessionSpec};

use super::services::limit_exceeded;
use super::{CommandResult, EntryApplier, not_found, refused};
use crate::command::{ONE_OFF_TTL, OneOffOrder, SessionChange};
use crate::{Act, Rejection, Reply, advise};

const MAX_ONE_OFFS: u64 = 16;

impl EntryApplier<'_> {
    pub(super) fn start_one_off(&mut self, order: &OneOffOrder) -> CommandResult {
        let state = &*self.state;
        let service = &order.service;
        let source = state.find_one_off_source(service, order.release)?;
        // Names are used again, because a guard remembers every slot that it has run.
        let free = (1..=MAX_ONE_OFFS)
            .filter_map(|number| Some((number, service.name_one_off(number).ok()?)))
            .find(|(_, name)| !state.services.contains_key(name) && state.sessions_of(name).next().is_none());
        let Some((number, name)) = free else {
            return Err(limit_exceeded(
                &format!("one-off containers of {service}"),
                MAX_ONE_OFFS,
                "wait until one has ended",
            ));
        };
        let spec = source.build_one_off(name.clone(), state.find_one_off_node(&source));
        let spec = Arc::new(spec.ok_or_else(|| not_found("container", service))?);
        self.check_spec(&spec, true)?;
        if let Some(owner) = spec.stack_owner() {
            self.wake_stack(owner)?;
        }
        self.deploy_new_service(&spec, true)?;
        let cause = RunCause::ByHand(self.requester_name());
        self.queue_run(&name, self.at, cause);
        let session =
            SessionSpec { identifier: "the client".to_owned(), ttl: ONE_OFF_TTL, ..SessionSpec::default() };
        self.change_session(&SessionChange::Open(
            SessionId { group: name, key: order.session_key },
            session,
        ))?;
        Ok(Reply::Numbered(number))
    }

    /// Volumes may be mounted only while their owner has a claim, so the owner of a stopped stack has to start.
    fn wake_stack(&mut self, owner: &ServiceName) -> Result<(), Rejection> {
        if self.require_live_service(owner)?.stopped {
            self.check_not_held(owner)?;
            let members = self.state.list_stack_members(owner);
            if let Some(member) = members.into_iter().find(|member| member.wanted_count() > 0) {
                return Err(refused(
                    format!("{} waits for the volumes of {owner}, and would start too", member.spec.name),
                    advise!("stop it first: {stop}", stop = Act::Stop(member.spec.name.clone())),
                ));
            }
            let revision = self.state.revision;
            self.state.woken_stacks.insert(owner.clone(), revision);
        }
        // This also marks a running owner as changed, by which a copy notices a container that came and went in one freeze.
        self.change_service(owner, |record| record.stopped = false);
        Ok(())
    }

    /// Follows the end of a session in this group.
    pub(super) fn end_one_off(&mut self, name: &ServiceName) {
        if self.is_one_off(name) && self.state.sessions_of(name).next().is_none() {
            // Only the deletion of an unknown service is refused.
            let _ = self.delete_service(name);
        }
    }

    pub(super) fn is_one_off(&self, name: &ServiceName) -> bool {
        self.state.services.get(name).is_some_and(|service| service.spec.is_one_off())
    }

    /// Stops each woken owner again once its last one-off container is gone, unless an operator has started the stack.
    pub(super) fn settle_woken_stacks(&mut self) {
        for owner in self.state.woken_stacks.clone().keys() {
            if self.state.is_woken_stack(owner) {
                if self.state.list_stack_members(owner).iter().any(|member| member.spec.is_one_off()) {
                    continue;
                }
                // An owner that was deleted meanwhile needs no stop.
                let _ = self.stop_service(owner);
            }
            self.state.woken_stacks.remove(owner);
        }
    }
}
