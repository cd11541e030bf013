//! Says when the databases of projects have come to rest after the heal, and which services rightly wait for their server.

use quorate_model::ids::ServiceName;
use quorate_state::State;

use super::database_lookups::name_stack_slot;
use crate::ground_truth::CheckResult;
use crate::host::context::SimContext;

/// True if the service belongs to a project with a database, whose server truly takes no writes. `check_serving` judges
/// whether that is right.
pub(super) fn lacks_server(state: &State, name: &ServiceName, ctx: &SimContext) -> bool {
    let project = state.services.get(name).and_then(|service| service.spec.group.as_ref());
    project.is_some_and(|project| state.project_databases.contains_key(project))
        && ctx.database_server.find_primary_host(ctx.now_us).is_none()
}

/// After the heal, a server with a primary has done all that is asked of it.
pub(super) fn check_at_rest(state: &State, ctx: &SimContext) -> CheckResult {
    if ctx.database_server.find_primary_host(ctx.now_us).is_none() {
        return Ok(());
    }
    for project in state.project_databases.keys().filter(|it| !state.project_clones.contains_key(*it)) {
        if let Some(duty) = state.list_project_duties(project).first() {
            return Err(format!("the database of {project} still needs {:?}", duty.task));
        }
        let Some(slot) = name_stack_slot(project) else { continue };
        if state.find_open_restore(&slot).is_some() && state.find_dumped_database(&slot).is_some() {
            return Err(format!(
                "the restore of {project} is not answered: {:?}",
                state.find_data_rollback(project)
            ));
        }
    }
    Ok(())
}
