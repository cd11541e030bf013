//! The effects of the bugs that tests plant in releases.

use std::sync::Arc;

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::spec::ServiceRole;
use quorate_state::command::Command;
use quorate_state::plan_report::Plan;
use quorate_state::{ReleaseFate, State};

use crate::host::context::SimContext;
use crate::planted_bugs::BugKind;

/// Comes after each entry.
pub(crate) fn corrupt_releases(ctx: &SimContext, state: &mut State) {
    if ctx.has_bug(BugKind::EveryMemberIsAServer) {
        for name in state.services.clone().keys() {
            state.services.update(name, |service| {
                Arc::make_mut(&mut service.spec).recorded_role = Some(ServiceRole::Server);
            });
        }
    }
    if ctx.has_bug(BugKind::ReleaseStopsItsServers) {
        for name in list_members(state, ReleaseFate::Done, ServiceRole::Server) {
            state.services.update(&name, |service| service.stopped = true);
        }
    }
    if ctx.has_bug(BugKind::TakingBackForgetsSteps) {
        for name in list_members(state, ReleaseFate::TakenBack, ServiceRole::Step) {
            state.runs.remove(&name.first_slot());
        }
    }
    if ctx.has_bug(BugKind::FailedReleaseIsDone) {
        for (key, _) in state.releases.clone().iter().filter(|(_, it)| it.fate == ReleaseFate::TakenBack) {
            state.releases.update(key, |release| release.fate = ReleaseFate::Done);
        }
    }
    if ctx.has_bug(BugKind::PairIsSplit) {
        split_pairs(state);
    }
}

/// The members with this role, of all projects whose newest release has this fate.
fn list_members(state: &State, fate: ReleaseFate, role: ServiceRole) -> Vec<ServiceName> {
    let has_fate =
        |project: &GroupName| state.releases_of(project).next().is_some_and(|(_, it)| it.fate == fate);
    let services = state.services.iter().filter(|(_, service)| service.spec.role() == role);
    services
        .map(|(name, _)| name.clone())
        .filter(|name| state.project_of(name).is_some_and(has_fate))
        .collect()
}

/// Moves the claim that this entry has granted to another node, if the service has one on the same node already.
fn split_pairs(state: &mut State) {
    let before = state.clone();
    for (name, _) in before.services.iter().filter(|(name, _)| before.claims_of(name).count() > 1) {
        let Some((slot, claim)) = before.claims_of(name).find(|(_, it)| it.since == before.revision) else {
            continue;
        };
        let Some((node, record)) = before.nodes.iter().find(|(node, _)| **node != claim.node) else {
            continue;
        };
        state.slots.update(slot, |slot| {
            for claim in &mut slot.claims {
                (claim.node, claim.raft_id) = (node.clone(), record.raft_id);
                (claim.machine, claim.boot) = (record.machine.clone(), record.boot.clone());
                claim.lease_epoch = record.lease_epoch;
            }
        });
    }
}

pub(crate) fn stop_running_steps(ctx: &SimContext, state: &State, plan: &mut Plan) {
    if !ctx.has_bug(BugKind::StepsAreCutShort) {
        return;
    }
    let claims = state.services.keys().flat_map(|name| state.claims_of(name));
    for (slot, claim) in claims.filter(|(slot, claim)| state.is_running_step(slot, claim)) {
        let because = "planted".to_owned();
        plan.commands.push(Command::StopClaim {
            slot: slot.clone(),
            token: claim.token,
            because,
            operation: None,
        });
    }
}

/// Changes the State that a node passes to `reconcile`.
pub(crate) fn keep_first_versions(ctx: &SimContext, state: &mut State) {
    if !ctx.has_bug(BugKind::NodeKeepsFirstVersion) {
        return;
    }
    for (name, known) in state.services.clone().iter() {
        let Some(first) = known.versions.iter().min_by_key(|it| it.version) else { continue };
        state.services.update(name, |service| {
            service.spec = first.spec.clone();
            service.versions.iter_mut().for_each(|version| version.spec = first.spec.clone());
        });
    }
}
