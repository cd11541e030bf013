//! Reads the requests that only ask: for an outlook, and for the plan of changes that are not made.

use std::str::FromStr;

use quorate_core::command::Command;
use quorate_core::view::OutlookQuery;

use super::error::{ApiError, ErrorCode};
use super::proto::planned_change::Change;
use super::proto::{GetOutlookRequest, PlanChangesRequest, PlannedChange};

const MAX_ITEMS: usize = 256;

fn check_length<'a, T>(items: &'a [T], what: &str) -> Result<&'a [T], ApiError> {
    if items.len() > MAX_ITEMS {
        let message = format!("{} {what} are too many for one request", items.len());
        return Err(ApiError::new(
            ErrorCode::Usage,
            message,
            format!("ask for at most {MAX_ITEMS} at a time"),
        ));
    }
    Ok(items)
}

fn parse_names<T: FromStr<Err: Into<ApiError>>>(names: &[String], what: &str) -> Result<Vec<T>, ApiError> {
    check_length(names, what)?.iter().map(|name| name.parse().map_err(Into::into)).collect()
}

pub(super) fn parse_query(request: &GetOutlookRequest) -> Result<OutlookQuery, ApiError> {
    Ok(OutlookQuery {
        nodes: parse_names(&request.nodes, "nodes")?,
        services: parse_names(&request.services, "services")?,
        slots: parse_names(&request.slots, "slots")?,
    })
}

pub(super) fn parse_changes(request: &PlanChangesRequest) -> Result<Vec<Command>, ApiError> {
    check_length(&request.changes, "changes")?.iter().map(parse_change).collect()
}

fn parse_change(planned: &PlannedChange) -> Result<Command, ApiError> {
    Ok(match &planned.change {
        Some(Change::Drain(drain)) => super::nodes::drain_command(&drain.node, drain.max_in_flight)?,
        Some(Change::Migrate(migrate)) => {
            let to = (!migrate.to.is_empty()).then(|| migrate.to.parse()).transpose()?;
            Command::Migrate { slot: migrate.slot.parse()?, to, parent: None }
        }
        Some(Change::Restart(restart)) => Command::Restart { service: restart.service.parse()? },
        Some(Change::Scale(scale)) => {
            Command::Scale { service: scale.service.parse()?, replicas: scale.replicas }
        }
        None => {
            return Err(ApiError::new(
                ErrorCode::Usage,
                "a change is empty",
                "set one of drain, migrate, restart and scale",
            ));
        }
    })
}
