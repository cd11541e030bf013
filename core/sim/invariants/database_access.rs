//! Checks that no container starts without its database or with a closed login, and that none loses its login while it runs.

use quorate_model::ids::{GroupName, InstanceId};
use quorate_model::project_database::orders::{DatabaseOrder, DatabaseRequest};
use quorate_state::{Claim, State};

use super::database_lookups::find_claim;
use crate::CoverageEvent;
use crate::ground_truth::CheckResult;
use crate::host::context::SimContext;
use crate::host::database_server::ServerContents;
use crate::host::process::SimProcess;

fn is_admitted(server: &ServerContents, project: &GroupName, process: &SimProcess, ctx: &SimContext) -> bool {
    let id = InstanceId { slot: process.slot.clone(), token: process.token };
    let login = ctx.database_server.given_logins.get(&id);
    server.get(project).zip(login).is_some_and(|(own, login)| own.admits(login))
}

pub(super) fn check_start(
    state: &State,
    project: &GroupName,
    process: &SimProcess,
    claim: &Claim,
    ctx: &SimContext,
) -> CheckResult {
    let SimProcess { slot, token, .. } = process;
    // The engine may finish a start after the project was purged.
    if claim.stop.is_some() || state.services.get(&slot.service).is_none_or(|service| service.deleting) {
        return Ok(());
    }
    if ctx.database_server.find_live(project).is_none() {
        // A crashed container restarts in place without asking the leader. If its server has lost all data meanwhile, it
        // is no worse off than one that kept running.
        let id = InstanceId { slot: slot.clone(), token: *token };
        if process.restart > 0 && ctx.database_server.has_lost_database_of(project, &id) {
            return Ok(());
        }
        return Err(format!("{slot}@{token} starts, and the server has no database of {project}"));
    }
    if !is_admitted(&ctx.database_server.projects, project, process, ctx) {
        return Err(format!("{slot}@{token} starts with a login that the server refuses"));
    }
    Ok(())
}

/// `users` are the running containers of the order's project.
pub(super) fn check_order(
    state: &State,
    DatabaseRequest { project, order, .. }: &DatabaseRequest,
    (before, after): (&ServerContents, &ServerContents),
    users: &[&SimProcess],
    ctx: &mut SimContext,
) -> CheckResult {
    match order {
        DatabaseOrder::Purge => return Ok(()),
        DatabaseOrder::CloseLogin(_) if before != after => ctx.count_event(CoverageEvent::LoginsClosed),
        _ => {}
    }
    let is_locked_out = |process: &SimProcess| {
        find_claim(state, process).is_some()
            && is_admitted(before, project, process, ctx)
            && !is_admitted(after, project, process, ctx)
    };
    match users.iter().find(|process| is_locked_out(process)) {
        Some(process) => Err(format!("{}@{} loses its login by {order:?}", process.slot, process.token)),
        None => Ok(()),
    }
}
