//! Finds the pages that a project's visitors request most, and requests them from its clone.

use std::time::Duration;

use quorate_cockpit::change_words::shorten_member;
use quorate_model::project_clone::pages::{PageAnswers, PageCounts, PageRequest, PageStatus};
use quorate_model::routes::{choose_sample_name, list_routes};
use quorate_proto::error::ApiError;
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{ClonePageRequest, DeployCloneRequest, LogsRequest};

use crate::access_logs::find_access_logs;
use crate::batch::fetch_services;
use crate::client::{ApiClient, write_call};

/// The newest lines of each access log that are counted.
const COUNTED_LINES: u32 = 20_000;
const LOG_PATIENCE: Duration = Duration::from_secs(10);
/// Each page without an answer takes its whole timeout. After so many in a row, the service counts as dead.
const MAX_SILENT_PAGES: usize = 3;

/// A log that cannot be read leaves only the home pages, which the report then says.
pub(super) async fn choose_pages(
    client: &mut ApiClient,
    project: &str,
) -> Result<Vec<PageRequest>, ApiError> {
    let view = fetch_services(client, false).await?;
    let own =
        view.list_specs().filter(|spec| spec.group.as_ref().is_some_and(|group| group.as_str() == project));
    let homes = own.filter_map(|spec| {
        let route = list_routes(&spec.labels)
            .into_iter()
            .min_by_key(|route| (!route.has_name(), route.is_wildcard()))?;
        let host = if route.has_name() { choose_sample_name(&route.host) } else { "localhost".to_owned() };
        Some(PageRequest {
            service: shorten_member(project, spec.name.as_str()).to_owned(),
            host,
            path: route.root_path(),
        })
    });
    let homes = Vec::from_iter(homes);
    let mut counts = PageCounts::default();
    for (slot, service) in find_access_logs(client, &[project.to_owned()], None).await.unwrap_or_default() {
        let request =
            LogsRequest { slot, tail: COUNTED_LINES, access_of: service.clone(), ..LogsRequest::default() };
        if let Ok(Ok(log)) = tokio::time::timeout(LOG_PATIENCE, read_log(client, request)).await {
            String::from_utf8_lossy(&log)
                .lines()
                .for_each(|line| counts.add_line(shorten_member(project, &service), line));
        }
    }
    Ok(counts.choose(homes))
}

async fn read_log(client: &mut ApiClient, request: LogsRequest) -> Result<Vec<u8>, ApiError> {
    let mut stream = write_call!(client, ServiceServiceClient::logs, request)?;
    let mut log = Vec::new();
    while let Some(part) = stream.message().await.map_err(|status| ApiError::from_status(&status))? {
        log.extend_from_slice(&part.chunk);
    }
    Ok(log)
}

pub(super) async fn request_pages(
    client: &mut ApiClient,
    clone: &DeployCloneRequest,
    pages: &[PageRequest],
) -> Result<PageAnswers, ApiError> {
    let mut statuses: Vec<PageStatus> = Vec::new();
    for page in pages {
        let earlier = pages.iter().zip(&statuses).filter(|(other, _)| other.service == page.service);
        if earlier.rev().take_while(|(_, status)| status.is_none()).count() >= MAX_SILENT_PAGES {
            statuses.push(None);
            continue;
        }
        let PageRequest { service, host, path } = page.clone();
        let request =
            ClonePageRequest { clone: clone.name.clone(), made_by: clone.made_by, service, host, path };
        let status = write_call!(client, ServiceServiceClient::request_clone_page, request)?.status;
        statuses.push(u16::try_from(status).ok().filter(|status| *status > 0));
    }
    Ok(pages.iter().cloned().zip(statuses).collect())
}
