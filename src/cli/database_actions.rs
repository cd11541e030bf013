//! The commands that change a project's database: `restart --new-password`, `state --empty-database` and
//! `state --disown-database`.

use quorate_proto::SteerDatabaseRequest;
use quorate_proto::error::ApiError;
use quorate_proto::planned_change::Change;
use quorate_state::command::DatabaseAction;
use quorate_view::{ClusterView, ServiceProgress};

use crate::client::ApiClient;
use crate::report::report_write;
use crate::state_confirm::confirm;
use crate::wait::{WaitArgs, WaitGoal};

pub(super) fn build_change(project: &str, action: DatabaseAction) -> Change {
    let request =
        SteerDatabaseRequest { project: project.to_owned(), action: action.name().to_owned(), options: None };
    Change::SteerDatabase(request)
}

/// Carries out `--empty-database` or `--disown-database`.
pub(super) async fn decide(
    client: &mut ApiClient,
    (project, action): (&str, DatabaseAction),
    confirmed: Option<&str>,
    wait: &WaitArgs,
) -> Result<(), ApiError> {
    let is_emptied = action == DatabaseAction::CreateEmpty;
    let what = if is_emptied {
        format!("{project} will continue with an empty database")
    } else {
        format!("{project} gives up its database")
    };
    if is_emptied {
        confirm(project, confirmed, std::slice::from_ref(&what), "Its steps will run again.")?;
    }
    let answer = client.submit(build_change(project, action)).await?;
    let revision = answer.revision;
    if !is_emptied {
        return report_write(
            client,
            &what,
            answer,
            Some((wait, WaitGoal::DatabaseDisowned(project.to_owned()))),
        )
        .await;
    }
    report_write(client, &what, answer, None).await?;
    crate::stacks::wait_for_members(client, wait, project, revision).await
}

pub(super) fn disowning_progress(view: &ClusterView, project: &str) -> ServiceProgress {
    match view.find_owned_database(project).filter(|database| database.disowning) {
        Some(database) => {
            ServiceProgress::Doing(format!("{} has yet to release {}", database.server, database.name))
        }
        None => ServiceProgress::Done("any project may adopt the database now".to_owned()),
    }
}

pub(super) fn rotation_progress(view: &ClusterView, project: &str) -> ServiceProgress {
    let Some(database) =
        view.find_owned_database(project).filter(|it| it.deleted_at.is_none() && !it.purging)
    else {
        let because = format!("{project} was deleted");
        return ServiceProgress::Failed { because, remedy: "see `quorate deleted`".to_owned() };
    };
    match database.rotation.clone() {
        None => ServiceProgress::Done(format!("{} refuses the old password of {project}", database.server)),
        Some(because) if database.rotation_is_stuck => {
            ServiceProgress::Failed { because, remedy: format!("see `quorate why {project}`") }
        }
        Some(wait) => ServiceProgress::Doing(wait),
    }
}
