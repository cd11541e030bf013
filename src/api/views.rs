//! ViewService: the whole view, a stream of its changes, forecasts, graphs and recorded views.

use std::pin::Pin;
use std::sync::Arc;

use futures::Stream;
use quorate_host::ports::Caller;
use quorate_model::units::WallMs;
use quorate_proto::error::ApiError;
use quorate_proto::view_service_server::ViewService;
use quorate_proto::{
    CallResult, ForecastLossRequest, ForecastLossResponse, GetOutlookRequest, GetOutlookResponse,
    GetPastRequest, GetPastResponse, GetTrendsRequest, GetTrendsResponse, GetTroubleRecordRequest,
    GetTroubleRecordResponse, GetViewRequest, HistoryPart, ReadHistoryRequest, View, ViewChange, ViewItem,
    ViewSelection, ViewTable, WatchViewRequest,
};
use quorate_view::delta::{ViewItems, diff_views_for_client};
use quorate_view::{ClusterView, JsonAnswer};
use tonic::{Request, Response, Status};

use super::{history, read, trends, what_if};
use crate::client_levels::ClientLevels;
use crate::ports::NodeApi;
use crate::selection::keep_tables;
use crate::stream_limit::StreamLimit;

/// The approximate size of one message, so that a large view never exceeds a client's limit.
const CHUNK_BYTES: usize = 256 * 1024;

pub(super) struct ViewsApi(pub(super) Arc<dyn NodeApi>, pub(super) StreamLimit, pub(super) ClientLevels);

#[tonic::async_trait]
impl ViewService for ViewsApi {
    async fn get(&self, request: Request<GetViewRequest>) -> CallResult<View> {
        self.2.note_view_request(request.metadata(), request.get_ref().selection.is_some());
        let level = self.2.level_of(request.metadata());
        let GetViewRequest { local, selection } = request.into_inner();
        let selection = selection.unwrap_or_else(|| ViewSelection::of_tables(ViewTable::ALL));
        let (page, origin) = read::load_selection(&*self.0, local, &selection).await?;
        let json = page.view.to_json(level).into();
        Ok(Response::new(View { origin: Some(origin), json, next: page.next.unwrap_or_default() }))
    }

    async fn get_outlook(&self, request: Request<GetOutlookRequest>) -> CallResult<GetOutlookResponse> {
        let level = self.2.level_of(request.metadata());
        let outlook =
            self.0.build_outlook(what_if::parse_query(request.get_ref())?).await.map_err(ApiError::from)?;
        Ok(Response::new(GetOutlookResponse { json: outlook.to_json(level).into() }))
    }

    async fn get_trends(&self, request: Request<GetTrendsRequest>) -> CallResult<GetTrendsResponse> {
        let query = trends::parse_query(request.get_ref())?;
        let found = self.0.read_trends(query).await.map_err(ApiError::from)?;
        // Encoding plain data cannot fail.
        Ok(Response::new(GetTrendsResponse { json: serde_json::to_vec(&found).unwrap_or_default().into() }))
    }

    async fn forecast_loss(&self, request: Request<ForecastLossRequest>) -> CallResult<ForecastLossResponse> {
        let level = self.2.level_of(request.metadata());
        let subjects = what_if::check_length(&request.get_ref().subjects, "subjects")?.to_vec();
        let loss = self.0.forecast_losses(subjects).await.map_err(ApiError::from)?;
        Ok(Response::new(ForecastLossResponse { json: loss.to_json(level).into() }))
    }

    async fn get_past(&self, request: Request<GetPastRequest>) -> CallResult<GetPastResponse> {
        let level = self.2.level_of(request.metadata());
        let json = history::read_past(&*self.0, request.into_inner(), level).await?;
        Ok(Response::new(GetPastResponse { json }))
    }

    async fn get_trouble_record(
        &self,
        _: Request<GetTroubleRecordRequest>,
    ) -> CallResult<GetTroubleRecordResponse> {
        let json = history::read_trouble_record(&*self.0).await?;
        Ok(Response::new(GetTroubleRecordResponse { json }))
    }

    type ReadHistoryStream = Pin<Box<dyn Stream<Item = Result<HistoryPart, Status>> + Send>>;

    async fn read_history(
        &self,
        request: Request<ReadHistoryRequest>,
    ) -> CallResult<Self::ReadHistoryStream> {
        let parts = history::stream_history(&*self.0, WallMs(request.get_ref().since_ms)).await?;
        Ok(Response::new(Box::pin(self.1.admit_stream(parts)?)))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<ViewChange, Status>> + Send>>;

    async fn watch(&self, request: Request<WatchViewRequest>) -> CallResult<Self::WatchStream> {
        // A cockpit of 0.8 selects no tables either, so their absence says nothing.
        if !request.get_ref().tables.is_empty() {
            self.2.note_view_request(request.metadata(), true);
        }
        let level = self.2.level_of(request.metadata());
        let selection = ViewSelection { tables: request.into_inner().tables, ..ViewSelection::default() };
        self.0.refresh_reports().await;
        self.0.refresh_decisions().await;
        let mut views = self.0.watch_views();
        views.mark_changed();
        let hides_secrets = Caller::is_viewer();
        // The stream reads the newest view only after the previous one was consumed. A slow reader therefore skips
        // views, and nothing is queued for it.
        let stream = futures::stream::unfold(
            (views, selection, None::<Arc<ClusterView>>),
            move |(mut views, selection, sent)| async move {
                loop {
                    views.changed().await.ok()?;
                    let mut view = views.borrow_and_update().clone();
                    if !selection.tables.is_empty() {
                        view = Arc::new(keep_tables(&view, &selection));
                    }
                    let changed = diff_views_for_client(sent.as_deref(), &view, hides_secrets, level);
                    if sent.is_some() && changed.is_empty() {
                        continue;
                    }
                    let messages = split_changes(view.revision.0, sent.is_none(), changed);
                    return Some((
                        futures::stream::iter(messages.into_iter().map(Ok)),
                        (views, selection, Some(view)),
                    ));
                }
            },
        );
        let stream = self.1.admit_stream(futures::StreamExt::flatten(stream))?;
        Ok(Response::new(Box::pin(stream)))
    }
}

fn split_changes(revision: u64, reset: bool, changed: ViewItems) -> Vec<ViewChange> {
    let message = |reset| ViewChange { revision, reset, partial: true, items: Vec::new() };
    let mut messages = vec![message(reset)];
    let mut size = 0;
    for ((kind, key), json) in changed {
        if size > CHUNK_BYTES {
            messages.push(message(false));
            size = 0;
        }
        size += json.len() + key.len();
        if let Some(last) = messages.last_mut() {
            last.items.push(ViewItem { kind, key, json: json.into() });
        }
    }
    if let Some(last) = messages.last_mut() {
        last.partial = false;
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_change_is_cut_and_only_its_last_part_is_whole() {
        let changed: ViewItems =
            (0..10).map(|n| (("service".to_owned(), n.to_string()), vec![b'x'; 100_000])).collect();
        let messages = split_changes(7, true, changed);
        assert!(messages.len() > 1, "{}", messages.len());
        assert!(messages[0].reset && !messages[1].reset);
        let whole: Vec<bool> = messages.iter().map(|message| !message.partial).collect();
        assert_eq!(whole.iter().filter(|whole| **whole).count(), 1);
        assert_eq!(whole.last(), Some(&true));
        assert_eq!(messages.iter().map(|message| message.items.len()).sum::<usize>(), 10);
    }
}
