//! Streams the output of instances and services to the cockpit as lines.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_model::units::WallMs;
use quorate_proto::LogsRequest;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::log_lines::{LineCutter, LogRecord};
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_tui::{Feed, LinePosition, LogLine, Msg};
use tokio::time::{sleep, timeout};

use crate::node_channel::NodeChannel;
use crate::view_stream::AttachedNode;

/// Longer lines are split at this length.
pub(super) const MAX_LINE_BYTES: usize = 16 * 1024;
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
    targets: Vec<String>,
    selection: LogSelection,
) {
    let mut followed = BTreeSet::new();
    let mut running = FuturesUnordered::new();
    let mut ended = Vec::new();
    let mut closed: Vec<String> = Vec::new();
    loop {
        // Check on every pass, because a service may have been scaled up.
        let slots = matching_slots(&attached, &targets);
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
                    &feed,
                    selection,
                    &slot,
                    &format!("only {MAX_FOLLOWED} instances are followed; open the others one by one"),
                );
            } else {
                let following = follow_slot(&attached, &feed, selection, slot.clone());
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
    feed.send(Msg::LogLines { stream: selection.stream, lines: Vec::new(), ended: Some(ended.join("; ")) });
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

pub(super) fn matching_slots(attached: &AttachedNode, targets: &[String]) -> Vec<String> {
    targets.iter().flat_map(|target| list_slots(attached, target)).collect()
}

fn list_slots(attached: &AttachedNode, wanted: &str) -> Vec<String> {
    let view = attached.latest_view().filter(|_| !wanted.contains(['/', '#']));
    let copies = view.map(|view| {
        let of = view
            .instances
            .range(format!("{wanted}/")..)
            .map(|(_, instance)| instance)
            .take_while(|instance| instance.service.as_str() == wanted);
        let mut slots: Vec<String> = of.map(|instance| instance.slot.clone()).collect();
        slots.sort();
        slots.dedup();
        slots
    });
    copies.filter(|slots| !slots.is_empty()).unwrap_or_else(|| {
        vec![if wanted.contains(['/', '#']) { wanted.to_owned() } else { format!("{wanted}/0") }]
    })
}

struct LogProgress {
    cutter: LineCutter,
    /// True if the cutter has split a line, and its next record continues that line.
    is_in_long_line: bool,
    /// The node and the offset from which to resume.
    next: Option<(String, u64)>,
    /// True once any line has been shown.
    has_shown: bool,
}

/// Follows one slot, and reconnects when a node does not answer. Returns the reason why the output ended.
async fn follow_slot(attached: &AttachedNode, feed: &Feed, selection: LogSelection, slot: String) -> String {
    let mut progress = LogProgress {
        cutter: LineCutter::new(MAX_LINE_BYTES),
        is_in_long_line: false,
        next: None,
        has_shown: false,
    };
    let mut has_explained = false;
    loop {
        let Ok(Some(channel)) = timeout(ATTACH_TIMEOUT, attached.wait_for_channel()).await else {
            if selection.follow {
                continue;
            }
            return "no node answers".to_owned();
        };
        match read_logs(channel, feed, selection, &slot, &mut progress).await {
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
    slot: &str,
    progress: &mut LogProgress,
) -> Result<(), ApiError> {
    let to_api_error = |status: tonic::Status| ApiError::from_status(&status);
    let (node, offset) = progress.next.clone().unzip();
    let request = LogsRequest {
        slot: slot.to_owned(),
        // A node of release 0.1 ignores offsets, so it repeats one line instead.
        tail: if offset.is_some() { 1 } else { selection.tail },
        follow: selection.follow,
        node: node.unwrap_or_default(),
        offset,
        since_ms: 0,
        across_slots: false,
        access_of: String::new(),
    };
    let mut stream =
        ServiceServiceClient::new(channel).logs(request).await.map_err(to_api_error)?.into_inner();
    while let Some(answer) = stream.message().await.map_err(to_api_error)? {
        if progress.next.as_ref().is_some_and(|(node, _)| *node != answer.node) {
            send_remark(feed, selection, slot, &format!("now on {}", answer.node));
        }
        progress.next = Some((answer.node.clone(), answer.offset + answer.chunk.len() as u64));
        let records = drop_continuations(progress.cutter.cut(&answer), &mut progress.is_in_long_line);
        let lines = shown_lines(slot, &answer.node, records, &mut progress.has_shown);
        let is_closed =
            !lines.is_empty() && !feed.send(Msg::LogLines { stream: selection.stream, lines, ended: None });
        if is_closed {
            return Ok(());
        }
    }
    let last =
        drop_continuations(progress.cutter.finish().into_iter().collect(), &mut progress.is_in_long_line);
    let node = progress.next.as_ref().map_or("", |(node, _)| node.as_str());
    let lines = shown_lines(slot, node, last, &mut progress.has_shown);
    if !lines.is_empty() {
        feed.send(Msg::LogLines { stream: selection.stream, lines, ended: None });
    }
    Ok(())
}

/// Keeps only the first piece of a line that was split, so that one huge line does not push all others off the screen.
pub(super) fn drop_continuations(mut records: Vec<LogRecord>, is_in_long_line: &mut bool) -> Vec<LogRecord> {
    records.retain(|record| {
        let continues = std::mem::replace(is_in_long_line, record.bytes.len() >= MAX_LINE_BYTES);
        !continues || record.start.is_some()
    });
    records
}

/// Converts records to the cockpit's lines, with a marker between runs. `follows` is true if earlier lines were shown.
pub(super) fn shown_lines(
    slot: &str,
    node: &str,
    records: Vec<LogRecord>,
    follows: &mut bool,
) -> Vec<LogLine> {
    let mut lines = Vec::new();
    for record in records {
        let at = record.at_ms.map(WallMs);
        let line = |text: String, is_output: bool| {
            let position = LinePosition {
                at: at.unwrap_or_default(),
                slot: slot.to_owned(),
                node: node.to_owned(),
                offset: record.offset,
                is_output,
            };
            LogLine { slot: slot.to_owned(), stderr: false, at, position: Some(position), text }
        };
        if let Some(start) = record.start.as_ref().filter(|_| *follows) {
            let text = start.describe(&clock_time(start.at_ms));
            lines.push(line(format!("\u{1b}[2m-- {slot} on {node} {text} --\u{1b}[0m"), false));
        }
        lines.push(line(String::from_utf8_lossy(&record.bytes).into_owned(), true));
        *follows = true;
    }
    lines
}

/// Formats a time of day in UTC.
fn clock_time(at_ms: u64) -> String {
    let second = at_ms / 1_000 % 86_400;
    format!("{:02}:{:02}:{:02}Z", second / 3_600, second / 60 % 60, second % 60)
}

#[cfg(test)]
mod tests {
    use quorate_proto::RunStart;
    use quorate_proto::log_lines::StartMark;

    use super::*;

    #[test]
    fn a_huge_line_is_one_record() {
        let chunk = format!("before\n{}\nafter\n", "x".repeat(90_000)).into_bytes();
        let answer = quorate_proto::LogsResponse { chunk: chunk.into(), ..Default::default() };
        let records = drop_continuations(LineCutter::new(MAX_LINE_BYTES).cut(&answer), &mut false);
        let lengths: Vec<usize> = records.iter().map(|record| record.bytes.len()).collect();
        assert_eq!(lengths, [6, MAX_LINE_BYTES, 5]);
    }

    #[test]
    fn a_mark_stands_between_two_runs() {
        let record = |text: &str, after: Option<&str>| LogRecord {
            at_ms: None,
            offset: 0,
            start: after.map(|after| StartMark {
                at_ms: 3_661_000,
                run: RunStart { after: after.to_owned(), ..RunStart::default() },
            }),
            bytes: text.as_bytes().to_vec(),
            is_whole: true,
        };
        let records =
            vec![record("one", Some("")), record("two", Some("ended with code 3")), record("x", None)];
        let lines = shown_lines("web/0", "n1", records, &mut false);
        let texts: Vec<&str> = lines.iter().map(|line| line.text.as_str()).collect();
        assert_eq!((texts[0], texts[2], texts.len()), ("one", "two", 4));
        assert!(texts[1].contains("web/0 on n1 started again at 01:01:01Z, after: ended with code 3"));
    }
}
