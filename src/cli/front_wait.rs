//! The end of `deploy --wait` for services with a password, lines of Caddy or in maintenance, which only a front can check.

use std::time::{Duration, Instant};

use quorate_model::spec::ServiceSpec;
use quorate_proto::error::ApiError;
use quorate_proto::{ViewSelection, ViewTable};
use quorate_view::ProblemKind;

use crate::client::ApiClient;
use crate::fetch::fetch_any_selection;

/// A front reports only refusals. This covers Caddy's check, the front's status file, and its node's report.
const REPORT_TIME: Duration = Duration::from_secs(4);
/// Until then, a refusal may still be that of the previous deploy.
const CLEARING_TIME: Duration = Duration::from_secs(7);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Fails if a front refuses the route of one of these services, which are deployed and healthy.
pub(super) async fn wait_for_fronts(
    client: &mut ApiClient,
    deployed: &[ServiceSpec],
) -> Result<(), ApiError> {
    let guarded = deployed.iter().filter(|spec| spec.route.find_restriction().is_some());
    let names = Vec::from_iter(guarded.map(|spec| spec.name.clone()));
    if names.is_empty() {
        return Ok(());
    }
    let begun = Instant::now();
    loop {
        let waited = begun.elapsed();
        let view =
            fetch_any_selection(client, false, ViewSelection::of_tables(&[ViewTable::Services])).await?.view;
        if view.list_specs().all(|spec| spec.front.is_none()) {
            return Ok(());
        }
        let refusal = names
            .iter()
            .filter_map(|name| view.services.get(name))
            .flat_map(|service| &service.problems)
            .find(|problem| matches!(problem.kind, ProblemKind::Route))
            .cloned();
        match refusal {
            None if waited >= REPORT_TIME => return Ok(()),
            Some(problem) if waited >= CLEARING_TIME => {
                let message = format!("the new version is deployed, but {}", problem.cause);
                return Err(ApiError::failed(message, problem.remedy.unwrap_or_default()));
            }
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
