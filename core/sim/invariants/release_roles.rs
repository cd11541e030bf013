//! Checks that each member of a project has the role of its true program, and that no release or rollback leaves one of its
//! own servers stopped. The check of liveness then sees that such a server runs.

use std::collections::BTreeSet;

use quorate_model::ids::ServiceName;
use quorate_model::spec::ServiceRole;
use quorate_state::State;
use quorate_state::command::Command;

use crate::ground_truth::CheckResult;
use crate::host::context::SimContext;

fn find_true_role(ctx: &SimContext, name: &ServiceName) -> ServiceRole {
    let ends = ctx.behaviours.get(name).is_some_and(|behaviour| behaviour.work_ms > 0);
    if ends { ServiceRole::Step } else { ServiceRole::Server }
}

pub(crate) fn check_roles(state: &State, ctx: &SimContext) -> CheckResult {
    for (name, service) in state.services.iter().filter(|(_, it)| it.spec.looks_imported() && !it.is_job()) {
        let true_role = find_true_role(ctx, name);
        let change = state.find_member_change(name).map(|(.., change)| change);
        if service.spec.role() != true_role
            || change.is_some_and(|it| it.is_step != (true_role == ServiceRole::Step))
        {
            return Err(format!("{name} is a {true_role}, but is not treated as one"));
        }
    }
    Ok(())
}

/// The services that an operator's own command has stopped, until they run again outside a release.
#[derive(Clone, Default)]
pub(crate) struct ServerChecker(BTreeSet<ServiceName>);

impl ServerChecker {
    /// A recovery may bring back a stop that was undone, or keep one whose command was never judged.
    pub(crate) fn observe_recovery(&mut self, after: &State) {
        self.0.extend(after.services.iter().filter(|(_, it)| it.stopped).map(|(name, _)| name.clone()));
    }

    pub(crate) fn check_change(
        &mut self,
        before: &State,
        after: &State,
        asked: Option<&Command>,
        ctx: &SimContext,
    ) -> CheckResult {
        // A release that is taken back may restore the stop, and so does the end of a one-off container that has woken a stack.
        self.0.retain(|name| {
            after.services.get(name).is_some_and(|service| service.stopped)
                || after.is_woken_stack(name)
                || after.project_of(name).is_some_and(|project| after.candidates.contains_key(project))
        });
        match asked {
            Some(Command::StopService { service }) => _ = self.0.insert(service.clone()),
            // Whoever deploys an earlier version of the stack alone takes the members that it lacks out of its file.
            Some(Command::Deploy { spec }) => {
                let members = after.list_stack_members(&spec.name).into_iter().map(|it| &it.spec.name);
                let is_left_out =
                    |name: &&ServiceName| spec.stack.as_ref().is_some_and(|it| !it.services.contains(name));
                self.0.extend(members.filter(is_left_out).cloned());
            }
            _ => {}
        }
        for (name, _) in
            after.services.iter().filter(|(name, it)| it.stopped && !it.deleting && !self.0.contains(*name))
        {
            let Some(project) = after.project_of(name).filter(|it| !after.candidates.contains_key(it)) else {
                continue;
            };
            let has_ended = before.releases.hash() != after.releases.hash();
            let is_member =
                after.current_release(project).is_some_and(|(_, it)| it.members.contains_key(name));
            if has_ended && is_member && find_true_role(ctx, name) == ServiceRole::Server {
                return Err(format!("{name} is a server of the current release, but is stopped"));
            }
        }
        Ok(())
    }
}
