//! Converts between the API's messages and the types of the view, for every client of a cluster.

use quorate_model::units::WallMs;
use quorate_proto::error::ApiError;
use quorate_proto::{ChooseDataRequest, GetPastRequest, GetTrendsRequest, ViewChange};
use quorate_state::command::{DataChange, DatabaseChange};
use quorate_trends::{TrendQuery, TrendSpan, Trends};
use quorate_view::delta::{ItemError, ViewAssembler};
use quorate_view::{ClusterView, HistoryStep};

/// Returns the request for the recorded view at a time, or for the view before or after it.
pub fn past_request(at: WallMs, step: HistoryStep) -> GetPastRequest {
    let step = i32::from(step == HistoryStep::Forward) - i32::from(step == HistoryStep::Back);
    GetPastRequest { at_ms: at.0, step }
}

pub fn trends_request(query: &TrendQuery) -> GetTrendsRequest {
    let sums = query.subjects.iter().map(|subject| {
        let services = Vec::from_iter(subject.services.iter().map(ToString::to_string));
        format!("{}={}", subject.name, services.join(","))
    });
    let span = match query.span {
        TrendSpan::Hour => "1h",
        TrendSpan::Day => "24h",
        TrendSpan::Week => "7d",
    };
    GetTrendsRequest {
        span: span.to_owned(),
        until_ms: query.until.map_or(0, |until| until.0),
        points: query.points,
        services: Vec::new(),
        sums: sums.collect(),
        nodes: query.nodes.iter().map(ToString::to_string).collect(),
    }
}

pub fn parse_trends(json: &[u8]) -> Result<Trends, ApiError> {
    serde_json::from_slice(json).map_err(|error| {
        ApiError::failed(
            format!("the node's graphs cannot be read: {error}"),
            "use the same release here and there",
        )
    })
}

/// Applies one message of a watch. Returns the view once it is complete.
pub fn apply_view_change(
    change: ViewChange,
    assembler: &mut ViewAssembler,
) -> Result<Option<ClusterView>, ItemError> {
    if change.reset {
        *assembler = ViewAssembler::default();
    }
    for item in change.items {
        assembler.apply_item(&(item.kind, item.key), &item.json)?;
    }
    (!change.partial).then(|| assembler.to_view()).transpose()
}

/// Returns the request for an operator's decision about data, or `None` for a change that only nodes make.
pub fn data_request(slot: String, change: &DataChange) -> Option<ChooseDataRequest> {
    let mut request = ChooseDataRequest { slot, ..Default::default() };
    let action = match change {
        DataChange::UseCopy { node, generation } => {
            request.node = node.to_string();
            request.generation = generation.to_string();
            ChooseDataRequest::USE_COPY
        }
        DataChange::Restore(wanted) => {
            request.backup = wanted.to_string();
            ChooseDataRequest::RESTORE
        }
        DataChange::RequestRestore { wanted, if_latest } => {
            request.backup = wanted.to_string();
            request.if_latest = *if_latest;
            ChooseDataRequest::RESTORE
        }
        DataChange::StartEmpty => ChooseDataRequest::START_EMPTY,
        DataChange::KeepCurrent => ChooseDataRequest::KEEP_CURRENT,
        DataChange::RestoreStack { wanted, if_latest, scope }
        | DataChange::RestoreErasing { wanted, if_latest, scope } => {
            request.backup = wanted.to_string();
            request.if_latest = *if_latest;
            request.volumes.extend(scope.volumes.iter().cloned());
            request.allow_empty = scope.allows_empty;
            request.erase_first = matches!(change, DataChange::RestoreErasing { .. });
            request.until_ms = scope.until.unwrap_or_default().0;
            ChooseDataRequest::RESTORE
        }
        DataChange::ChangeDatabase(DatabaseChange::Use(version)) => {
            request.generation = version.to_string();
            ChooseDataRequest::USE_DATABASE
        }
        DataChange::RequestBackup => ChooseDataRequest::BACK_UP,
        DataChange::AcceptSteps => ChooseDataRequest::ACCEPT_STEPS,
        DataChange::EraseVolume(name) => {
            request.volumes.push(name.clone());
            ChooseDataRequest::ERASE_VOLUME
        }
        DataChange::Confirm { .. }
        | DataChange::RecordVolumes { .. }
        | DataChange::RecordBackupSteps(_)
        | DataChange::DateCopy(_)
        | DataChange::AnswerRestore { .. }
        | DataChange::ReportRestore { .. }
        | DataChange::DropEmptied { .. }
        | DataChange::KeepEmptied { .. }
        | DataChange::LeaveFolders { .. }
        | DataChange::ChangeDatabase(_)
        | DataChange::GiveUpCopy { .. }
        | DataChange::RecordBackups { .. }
        | DataChange::Discover { .. }
        | DataChange::Displace { .. }
        | DataChange::LeaveGoneHost(_)
        | DataChange::CountCopy { .. }
        | DataChange::RecordCopyNumber { .. }
        | DataChange::RenewCopy { .. }
        | DataChange::CompareCopies(_)
        | DataChange::AssignStandbys(_)
        | DataChange::AdoptImageVolumes(_)
        | DataChange::TakeStandby(_) => {
            return None;
        }
    };
    Some(ChooseDataRequest { action: action.to_owned(), ..request })
}
