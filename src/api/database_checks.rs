//! Asks a PostgreSQL whether it can give a project its database, before a deploy changes anything.

use std::time::Duration;

use quorate_host::cluster_time::cluster_now;
use quorate_model::ids::ServiceName;
use quorate_model::project_database::orders::DatabaseFault;
use quorate_model::spec::RefusedKey;
use quorate_proto::SteerDatabaseRequest;
use quorate_proto::error::ApiError;
use quorate_state::command::{Command, DatabaseAction};
use quorate_state::{Act, DatabaseCheck, DatabaseForecast, State};
use tokio::time::{Instant, sleep};

use crate::operator_access;
use crate::ports::NodeApi;

/// A server that is starting for the first time, or failing over, usually has a primary within this time.
const SERVER_PATIENCE: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(500);

pub(super) fn steering_command(request: &SteerDatabaseRequest) -> Result<Command, ApiError> {
    let action =
        DatabaseAction::ALL.into_iter().find(|action| action.name() == request.action).ok_or_else(|| {
            let names = DatabaseAction::ALL.map(DatabaseAction::name).join(", ");
            ApiError::usage(
                format!("{:.40?} is no action on a database", request.action),
                format!("use one of {names}"),
            )
        })?;
    let project = ServiceName::find_stack_in(&request.project).unwrap_or(&request.project);
    Ok(Command::SteerDatabase(project.parse()?, action))
}

/// Says what these commands do to the databases of projects.
pub(super) fn list_database_notes(state: &State, commands: &[Command]) -> Vec<String> {
    state.foresee_databases(commands, cluster_now()).list_notes().collect()
}

/// Refuses a deploy that needs something of a server which that cannot do. No other deploy depends on the server.
pub(super) async fn check_deploy(
    node_api: &dyn NodeApi,
    state: &State,
    commands: &[Command],
) -> Result<DatabaseForecast, ApiError> {
    let mut forecast = state.foresee_databases(commands, cluster_now());
    if forecast.checks.is_empty() {
        return Ok(forecast);
    }
    // The answer tells which databases the server has.
    operator_access::check_commands(node_api, commands).await?;
    for check in &forecast.checks {
        let server = &check.record.wanted.server;
        // The same file deploys the server.
        let Some(service) = state.services.get(server) else { continue };
        if service.stopped {
            return Err(ApiError::rejected_because(
                format!("the database server {server} is stopped; nothing was deployed"),
                format!("start it: {}", Act::Start(server.clone())),
            ));
        }
        match ask_server(node_api, check).await {
            Ok(()) => {}
            // Only a project that is deployed can be restored.
            Err(DatabaseFault::Missing) if check.record.has_existed() => {
                let project = &check.request.project;
                forecast.news.clear();
                forecast.warnings.push(format!(
                    "{server} no longer has the database {}, so {project} will wait for a restore; see `quorate why {project}`",
                    check.request.name
                ));
            }
            Err(fault) => return Err(refuse_deploy(check, &fault)),
        }
    }
    Ok(forecast)
}

async fn ask_server(node_api: &dyn NodeApi, check: &DatabaseCheck) -> Result<(), DatabaseFault> {
    let until = Instant::now() + SERVER_PATIENCE;
    loop {
        match node_api.order_database(&check.record.wanted.server, &check.request).await {
            Err(DatabaseFault::Unreachable(_)) if Instant::now() < until => sleep(RETRY_DELAY).await,
            answer => return answer.map(drop),
        }
    }
}

fn refuse_deploy(check: &DatabaseCheck, fault: &DatabaseFault) -> ApiError {
    let explanation = check.record.explain_fault(fault);
    let path = match fault {
        DatabaseFault::Taken(_) | DatabaseFault::Missing => Some("project_database.name"),
        DatabaseFault::MissingExtension(_) => Some("project_database.extensions"),
        _ => None,
    };
    let key = path
        .zip(check.request.project.name_whole())
        .map(|(path, stack)| RefusedKey::new(&stack, path, &explanation.because, &explanation.remedy));
    ApiError::rejected_because(format!("{}; nothing was deployed", explanation.because), explanation.remedy)
        .with_key(key)
}
