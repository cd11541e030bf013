//! Asks a node for the releases of a project.

use quorate_model::ids::ServiceName;
use quorate_model::level::FeatureLevel;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{ListReleasesRequest, ListReleasesResponse, ReleaseFate, ViewSelection};

use crate::client::{ApiClient, write_call};
use crate::fetch::fetch_selection;

pub(super) async fn request_releases(
    client: &mut ApiClient,
    request: ListReleasesRequest,
) -> Result<ListReleasesResponse, ApiError> {
    write_call!(client, ServiceServiceClient::list_releases, request)
}

/// Fetches the releases without their changes. The cluster must be known to have releases.
pub(crate) async fn fetch_releases(
    client: &mut ApiClient,
    project: &str,
) -> Result<ListReleasesResponse, ApiError> {
    let project = ServiceName::of_stack(project)?.to_string();
    request_releases(client, ListReleasesRequest { project, brief: true, ..Default::default() }).await
}

/// Returns `None` if the project has no releases. An earlier node is not asked, because it would record a token's
/// unknown call as a denial.
pub(crate) async fn find_releases(
    client: &mut ApiClient,
    project: &str,
) -> Result<Option<ListReleasesResponse>, ApiError> {
    let view = fetch_selection(client, true, ViewSelection::of_services(&[project])).await?.view;
    if view.cluster.level < FeatureLevel::V0_13 || ServiceName::of_stack(project).is_err() {
        return Ok(None);
    }
    match fetch_releases(client, project).await {
        Err(error) if error.code == ErrorCode::NotFound => Ok(None),
        fetched => Ok(Some(fetched?).filter(|list| !list.items.is_empty())),
    }
}

/// True if this release has no earlier one to return to.
pub(crate) fn is_first_release(list: &ListReleasesResponse, number: u64) -> bool {
    !list.items.iter().any(|release| release.number < number && release.fate() == ReleaseFate::Done)
}

pub(super) fn find_newest_number(list: &ListReleasesResponse) -> u64 {
    list.items.first().map_or(0, |release| release.number)
}

/// A leader change is no reason to give a wait up before its deadline.
pub(crate) fn is_passing(error: &ApiError) -> bool {
    matches!(error.code, ErrorCode::NoQuorum | ErrorCode::Unreachable)
}
