//! Fetches the view of the cluster: the present one, a stream of its changes, or a recorded one.

use std::cell::Cell;
use std::sync::Arc;

use quorate_history::Bundle;
use quorate_host::system::wall_now;
use quorate_model::ids::NodeId;
use quorate_model::units::WallMs;
use quorate_proto as proto;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::view_service_client::ViewServiceClient;
use quorate_proto::{AGENT_HEADER, ViewSelection, ViewTable};
use quorate_view::delta::ViewAssembler;
use quorate_view::{ClusterView, HistoryStep, JsonAnswer, PastView};

use crate::args::{PastArgs, read_moment};
use crate::client::{ApiClient, write_call};
use crate::output_format::print_note;
use crate::table::{format_duration, format_time};

/// The view is sent as one message, and that of a large cluster exceeds the default limit of 4 MiB.
const MAX_VIEW_BYTES: usize = 256 * 1024 * 1024;

/// A running node records more often than this, so a longer interval is a gap in the recording.
const MAX_GAP_MS: u64 = 90_000;

#[derive(Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ReadSource {
    Linearizable,
    Local,
    Past,
}

impl ReadSource {
    pub(super) fn new(is_local: bool) -> Self {
        if is_local { Self::Local } else { Self::Linearizable }
    }
}

/// The view and its origin.
pub struct FetchedView {
    pub view: ClusterView,
    pub(super) source: ReadSource,
    pub(super) age_ms: u64,
    /// The agent that forwarded the request to the view's node.
    pub(super) agent: Option<NodeId>,
}

impl FetchedView {
    /// The node that the client is connected to.
    pub fn asked_node(&self) -> &NodeId {
        self.agent.as_ref().unwrap_or(&self.view.me)
    }
}

/// Fetches the present view, or the recorded one that the options select.
pub async fn fetch_view(client: &mut ApiClient, local: bool) -> Result<FetchedView, ApiError> {
    fetch_selection(client, local, ViewSelection::of_tables(ViewTable::ALL)).await
}

/// Like [`fetch_view`], but asks the node for only the selected rows. A recording and a node of an older release return
/// all rows, so the caller must still pick the rows that it shows.
pub(super) async fn fetch_selection(
    client: &mut ApiClient,
    local: bool,
    selection: ViewSelection,
) -> Result<FetchedView, ApiError> {
    if client.past.is_asked() {
        Box::pin(fetch_asked_view(client)).await
    } else {
        request_view(client, local, &selection).await
    }
}

/// Fetches one table of the node's local view.
pub(super) async fn fetch_local_table(
    client: &mut ApiClient,
    table: ViewTable,
) -> Result<FetchedView, ApiError> {
    fetch_selection(client, true, ViewSelection::of_tables(&[table])).await
}

/// Like [`fetch_view`], but falls back to the node's local view if there is no quorum.
pub(super) async fn fetch_any_view(client: &mut ApiClient, local: bool) -> Result<FetchedView, ApiError> {
    fetch_any_selection(client, local, ViewSelection::of_tables(ViewTable::ALL)).await
}

/// Like [`fetch_selection`], but falls back to the node's local view if there is no quorum.
pub(super) async fn fetch_any_selection(
    client: &mut ApiClient,
    local: bool,
    selection: ViewSelection,
) -> Result<FetchedView, ApiError> {
    match fetch_selection(client, local, selection.clone()).await {
        Err(error) if error.code == ErrorCode::NoQuorum => fetch_selection(client, true, selection).await,
        other => other,
    }
}

/// Fetches the whole present view, even if the options select a recorded one.
pub(super) async fn fetch_present(client: &mut ApiClient, local: bool) -> Result<FetchedView, ApiError> {
    request_view(client, local, &ViewSelection::of_tables(ViewTable::ALL)).await
}

async fn request_view(
    client: &mut ApiClient,
    local: bool,
    selection: &ViewSelection,
) -> Result<FetchedView, ApiError> {
    let (view, agent) = client
        .call(|connection| async move {
            let mut client = ViewServiceClient::new(connection).max_decoding_message_size(MAX_VIEW_BYTES);
            let answer =
                client.get(proto::GetViewRequest { local, selection: Some(selection.clone()) }).await?;
            let agent = answer.metadata().get(AGENT_HEADER).and_then(|name| name.to_str().ok()?.parse().ok());
            Ok(answer.map(|view| (view, agent)))
        })
        .await?;
    let origin = view.origin.unwrap_or_default();
    let source = ReadSource::new(origin.source() == proto::Source::Local);
    let view: ClusterView = parse_answer(&view.json)?;
    client.refresh_login(&view);
    Ok(FetchedView { view, source, age_ms: origin.age_ms, agent })
}

/// Reads the JSON of an answer. If a later release sent it, says once what this program cannot show.
pub(super) fn parse_answer<T: JsonAnswer>(json: &[u8]) -> Result<T, ApiError> {
    // The cockpit runs many commands in one process, each on a thread of its own.
    thread_local!(static IS_NOTED: Cell<bool> = const { Cell::new(false) });
    let (value, unknown) = T::from_json(json).map_err(|error| {
        ApiError::failed(
            format!("the node's view cannot be read: {error}"),
            "use the same release here and there",
        )
    })?;
    if !unknown.is_empty() && !IS_NOTED.replace(true) {
        let names = Vec::from_iter(unknown).join(", ");
        print_note(&format!(
            "the node runs a later release, so this program omits or approximates: {names}; upgrade it"
        ));
    }
    Ok(value)
}

/// Calls `show` for every new view until the process is interrupted. Switches to the next node when a stream ends.
pub(super) async fn watch_view(
    client: &mut ApiClient,
    tables: &[ViewTable],
    show: impl Fn(&FetchedView) -> Result<(), ApiError>,
) -> Result<(), ApiError> {
    let request = proto::WatchViewRequest { tables: ViewSelection::of_tables(tables).tables };
    let mut assembler = ViewAssembler::default();
    loop {
        let mut stream = write_call!(client, ViewServiceClient::watch, request.clone())?;
        while let Ok(Some(change)) = stream.message().await {
            let view = quorate_cockpit::messages::apply_view_change(change, &mut assembler);
            if let Some(view) = view.map_err(|error| ApiError::failed(error.to_string(), ""))? {
                let age_ms = view.standing.data_age_ms;
                show(&FetchedView { view, source: ReadSource::Local, age_ms, agent: None })?;
            }
        }
        client.switch_endpoint();
    }
}

pub(super) enum PastSource {
    Node(Box<ApiClient>),
    Bundle(Bundle, Option<NodeId>),
}

impl PastSource {
    pub(super) async fn open(client: &mut ApiClient) -> Result<Self, ApiError> {
        let PastArgs { replay, seen_by, .. } = client.past.clone();
        if let Some(file) = replay {
            let bundle =
                Bundle::read_file(&file).map_err(|error| ApiError::usage(format!("{error:#}"), ""))?;
            return Ok(Self::Bundle(bundle, seen_by));
        }
        let view = request_view(client, true, &ViewSelection::of_tables(&[ViewTable::Nodes])).await?.view;
        Ok(Self::Node(Box::new(client.for_node(&view, seen_by.as_ref().unwrap_or(&view.me))?)))
    }

    /// Fetches the view at the given time, or the newest. In a bundle, relative times count from the bundle's creation.
    pub(super) async fn fetch_view(&mut self, time: Option<&str>) -> Result<PastView, ApiError> {
        let now = if let Self::Bundle(bundle, _) = self { bundle.made_at } else { wall_now() };
        let parse = |text| {
            read_moment(text, now).map_err(|remedy| ApiError::usage(format!("{text:?} is no time"), remedy))
        };
        let asked = time.map(parse).transpose()?;
        // Screens show whole seconds, so a time without a fraction includes that entire second.
        let at = WallMs(asked.map_or(u64::MAX, |at| at.0 + if at.0 % 1_000 == 0 { 999 } else { 0 }));
        let past: PastView = match self {
            Self::Bundle(bundle, node) => bundle
                .find_view(node.as_ref(), at, HistoryStep::At)
                .map_err(|error| ApiError::from_error(&error))?,
            Self::Node(client) => {
                let call = |connection| async move {
                    ViewServiceClient::new(connection)
                        .max_decoding_message_size(MAX_VIEW_BYTES)
                        .get_past(quorate_cockpit::messages::past_request(at, HistoryStep::At))
                        .await
                };
                parse_answer(&client.call(call).await?.json)?
            }
        };
        let node = &past.view.me;
        let recorded = past.view.at;
        if recorded > at {
            let message = format!(
                "{node} has no recording of {}; its oldest is of {}",
                format_time(at.0),
                format_time(past.oldest.0)
            );
            return Err(ApiError::not_found(
                message,
                "a time without a zone is in UTC; give yours as in 20:02+05:30, or ask another node with --seen-by",
            ));
        }
        if asked.is_some() && at.0 - recorded.0 > MAX_GAP_MS {
            print_note(&format!(
                "GAP: {node} recorded nothing in the {} before that time",
                format_duration(at.0 - recorded.0)
            ));
        }
        Ok(past)
    }
}

/// Fetches the recorded view that the options select.
async fn fetch_asked_view(client: &mut ApiClient) -> Result<FetchedView, ApiError> {
    let view = PastSource::open(client).await?.fetch_view(client.past.at.as_deref()).await?.view;
    print_note(&format!("PAST: as {} saw it at {}", view.me, format_time(view.at.0)));
    Ok(FetchedView {
        agent: None,
        source: ReadSource::Past,
        age_ms: wall_now().0.saturating_sub(view.at.0),
        view: Arc::unwrap_or_clone(view),
    })
}
