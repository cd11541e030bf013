//! Parses requests for an outlook, and checks that a write still matches the plan of its dry run.
//!
//! The node that is asked makes this check, and not `apply`, because a preview needs observations. A dry run is a call
//! of its own, because an older node would ignore a flag and carry out the write.

use std::str::FromStr;

use quorate_model::ids::ClientId;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{GetOutlookRequest, WriteOptions};
use quorate_state::command::Command;
use quorate_view::OutlookQuery;

use super::read;
use crate::ports::NodeApi;

const MAX_ITEMS: usize = 256;

pub(super) fn check_length<'a, T>(items: &'a [T], what: &str) -> Result<&'a [T], ApiError> {
    if items.len() > MAX_ITEMS {
        let message = format!("{} {what} are too many for one request", items.len());
        return Err(ApiError::usage(message, format!("ask for at most {MAX_ITEMS} at a time")));
    }
    Ok(items)
}

pub(super) fn parse_names<T: FromStr<Err: Into<ApiError>>>(
    names: &[String],
    what: &str,
) -> Result<Vec<T>, ApiError> {
    check_length(names, what)?.iter().map(|name| name.parse().map_err(Into::into)).collect()
}

pub(super) fn parse_query(request: &GetOutlookRequest) -> Result<OutlookQuery, ApiError> {
    Ok(OutlookQuery {
        nodes: parse_names(&request.nodes, "nodes")?,
        services: parse_names(&request.services, "services")?,
        slots: parse_names(&request.slots, "slots")?,
        zones: check_length(&request.zones, "zones")?.to_vec(),
    })
}

/// Rejects a write whose plan differs from the one that its caller saw. A retried write skips the check, so that it
/// gets its original answer.
pub(super) async fn check_expected_plan(
    node_api: &dyn NodeApi,
    options: &WriteOptions,
    commands: Vec<Command>,
) -> Result<(), ApiError> {
    let state = node_api.read_linearizable(read::READ_TIMEOUT).await?;
    let answer = options
        .request
        .as_ref()
        .and_then(|id| state.clients.get(&ClientId(id.client.clone()))?.answers.get(id.sequence));
    if answer.is_some() {
        return Ok(());
    }
    let preview = node_api.preview_commands(commands, false).await?;
    match &preview.rejected {
        Some(rejection) => Err(crate::write::rejection_error(rejection, preview.revision)),
        None if preview.digest.eq_ignore_ascii_case(options.expected_plan.trim()) => Ok(()),
        None => Err(ApiError::new(
            ErrorCode::StaleRevision,
            "the plan has changed since the dry run; nothing was changed",
            "repeat the dry run and review the new plan",
        )),
    }
}
