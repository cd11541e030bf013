//! Streams the output of instances and services to the cockpit as lines.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_proto::LogsRequest;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_tui::{Feed, LogLine, Msg};
use quorate_view::NodeState;
use tokio::time::{sleep, timeout};

use crate::log_entries::EntryReader;
use crate::log_origins::{LogOrigin, LogTargets};
use crate::node_channel::NodeChannel;
use crate::view_stream::AttachedNode;

/// How long an error waits for the stack trace that may follow it. A node looks for new output a little more often.
const TRACE_PATIENCE: Duration = Duration::from_millis(250);
/// How long a line without an end waits for its rest, as after `Waiting for the database...`.
const LINE_PATIENCE: Duration = Duration::from_secs(2);
/// In a larger cluster, only scrolling and searching find the output of former instances.
const MAX_FORMER_READS: usize = 64;
const FORMER_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before the output is requested again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of instances followed. Each uses one of the node's limited streams, which all callers share.
const MAX_FOLLOWED: usize = 32;
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
pub(super) struct LogSelection {
    /// The number of the stream, which its lines carry.
    pub stream: u64,
    /// The number of past lines to show.
    pub tail: u32,
    pub follow: bool,
}

/// Feeds lines until the output ends or its task is aborted.
pub(super) async fn follow_logs(
    attached: Arc<AttachedNode>,
    feed: Feed,
    targets: LogTargets,
    selection: LogSelection,
) {
    let present = follow_present(&attached, &feed, &targets, selection);
    let (ended, ()) = tokio::join!(present, read_former(&attached, &feed, &targets, selection));
    feed.send(Msg::LogLines { stream: selection.stream, lines: Vec::new(), ended: Some(ended) });
}

/// Sends the last lines of the slots that have no instance now. Nothing records where they ran, so each node is asked, and
/// most have nothing.
async fn read_former(attached: &AttachedNode, feed: &Feed, targets: &LogTargets, selection: LogSelection) {
    let Some((view, channel)) =
        attached.latest_view().zip(timeout(ATTACH_TIMEOUT, attached.wait_for_channel()).await.ok().flatten())
    else {
        return;
    };
    let hosts = Vec::from_iter(
        view.nodes.values().filter(|it| !it.witness && !it.cell && it.state < NodeState::Lost),
    );
    let former = targets.list_former(&view);
    if former.len() * hosts.len() > MAX_FORMER_READS {
        return;
    }
    let selection = LogSelection { follow: false, ..selection };
    for origin in &former {
        for host in &hosts {
            let mut progress = LogProgress::new(origin, Some(host.name.to_string()));
            let read = read_logs(channel.clone(), feed, selection, origin, &mut progress);
            let _most_have_no_such_output = timeout(FORMER_TIMEOUT, read).await;
        }
    }
}

/// Returns why the output has ended.
async fn follow_present(
    attached: &AttachedNode,
    feed: &Feed,
    targets: &LogTargets,
    selection: LogSelection,
) -> String {
    let mut followed = BTreeSet::new();
    let mut running = FuturesUnordered::new();
    let mut ended = Vec::new();
    let mut closed: Vec<LogOrigin> = Vec::new();
    loop {
        // Check on every pass, because a service may have been scaled up.
        let slots = targets.list_present(attached.latest_view().as_deref());
        // A slot that one release has removed returns with the next one.
        for gone in closed.extract_if(.., |slot| !slots.contains(slot)) {
            followed.remove(&gone);
        }
        for slot in slots {
            if followed.len() > MAX_FOLLOWED || !followed.insert(slot.clone()) {
                continue;
            }
            if followed.len() > MAX_FOLLOWED {
                send_remark(
                    feed,
                    selection,
                    &slot.name(),
                    &format!("only {MAX_FOLLOWED} instances are followed; open the others one by one"),
                );
            } else {
                let following = follow_slot(attached, feed, selection, slot.clone());
                running.push(async move { (slot, following.await) });
            }
        }
        match timeout(RETRY_INTERVAL, running.next()).await {
            Ok(Some((slot, why))) => {
                closed.push(slot);
                ended.push(why);
            }
            Ok(None) => break,
            Err(_) => {}
        }
    }
    ended.sort();
    ended.dedup();
    ended.join("; ")
}

fn send_remark(feed: &Feed, selection: LogSelection, slot: &str, remark: &str) {
    let line = LogLine {
        slot: slot.to_owned(),
        stderr: false,
        at: None,
        position: None,
        text: format!("\u{1b}[2m-- {remark} --\u{1b}[0m"),
    };
    feed.send(Msg::LogLines { stream: selection.stream, lines: vec![line], ended: None });
}

struct LogProgress {
    reader: EntryReader,
    /// The node to read from, if it is not simply the one that has the slot.
    node: Option<String>,
    /// The offset from which to resume there.
    offset: Option<u64>,
}

impl LogProgress {
    fn new(origin: &LogOrigin, node: Option<String>) -> Self {
        Self { reader: EntryReader::new(origin), node, offset: None }
    }
}

/// Follows one slot, and reconnects when a node does not answer. Returns the reason why the output ended.
async fn follow_slot(
    attached: &AttachedNode,
    feed: &Feed,
    selection: LogSelection,
    origin: LogOrigin,
) -> String {
    let slot = origin.name();
    let mut progress = LogProgress::new(&origin, None);
    let mut has_explained = false;
    loop {
        let Ok(Some(channel)) = timeout(ATTACH_TIMEOUT, attached.wait_for_channel()).await else {
            if selection.follow {
                continue;
            }
            return "no node answers".to_owned();
        };
        match read_logs(channel, feed, selection, &origin, &mut progress).await {
            Ok(()) => return format!("the output of {slot} ends here"),
            // The attached node or the instance's node has died, or the instance has not started yet.
            Err(error)
                if selection.follow
                    && !slot.contains('#')
                    && ![ErrorCode::Denied, ErrorCode::Usage, ErrorCode::NotFound].contains(&error.code) =>
            {
                if error.code == ErrorCode::Rejected && !std::mem::replace(&mut has_explained, true) {
                    send_remark(
                        feed,
                        selection,
                        &slot,
                        &format!("waiting: {}", error.reason().unwrap_or(&error.message)),
                    );
                }
                sleep(if error.code == ErrorCode::Rejected { 4 * RETRY_INTERVAL } else { RETRY_INTERVAL })
                    .await;
            }
            Err(error) => return error.to_string(),
        }
    }
}

async fn read_logs(
    channel: NodeChannel,
    feed: &Feed,
    selection: LogSelection,
    origin: &LogOrigin,
    progress: &mut LogProgress,
) -> Result<(), ApiError> {
    let to_api_error = |status: tonic::Status| ApiError::from_status(&status);
    let send = |lines: Vec<LogLine>| {
        lines.is_empty() || feed.send(Msg::LogLines { stream: selection.stream, lines, ended: None })
    };
    let request = LogsRequest {
        // A node of release 0.1 ignores offsets, so it repeats one line instead.
        tail: if progress.offset.is_some() { 1 } else { selection.tail },
        follow: selection.follow,
        node: progress.node.clone().unwrap_or_default(),
        offset: progress.offset,
        ..origin.begin_request()
    };
    let access_of = request.access_of.clone();
    let mut stream =
        ServiceServiceClient::new(channel).logs(request).await.map_err(to_api_error)?.into_inner();
    loop {
        let patience = match (progress.reader.may_grow(), progress.reader.has_unfinished_line()) {
            (true, _) => TRACE_PATIENCE,
            (false, true) => LINE_PATIENCE,
            (false, false) => Duration::MAX,
        };
        let Ok(received) = timeout(patience, stream.message()).await else {
            send(progress.reader.take_open().map_or_else(|| progress.reader.finish(), |open| vec![open]));
            continue;
        };
        let Some(answer) = received.map_err(to_api_error)? else { break };
        if answer.access_of != access_of {
            return Err(ApiError::usage(
                "this node runs an older release, which has no access logs",
                "upgrade it",
            ));
        }
        if progress.node.replace(answer.node.clone()).is_some_and(|node| node != answer.node) {
            send(progress.reader.finish());
            send_remark(feed, selection, &origin.name(), &format!("now on {}", answer.node));
        }
        progress.offset = Some(answer.offset + answer.chunk.len() as u64);
        let mut lines = progress.reader.read(&answer);
        if !progress.reader.may_grow() {
            lines.extend(progress.reader.take_open());
        }
        if !send(lines) {
            return Ok(());
        }
    }
    send(progress.reader.finish());
    Ok(())
}
