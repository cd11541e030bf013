//! Reads the output that one node has kept of one slot, by ranges of bytes. A node only streams forwards from an offset
//! or a time, so a stream is dropped at the end of its range.

use std::cmp::Ordering;
use std::ops::Range;
use std::time::Duration;

use quorate_proto::log_lines::{LineCutter, LogRecord};
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{LogsRequest, LogsResponse};
use quorate_tui::{Feed, LinePosition, LogLine, Msg};
use tokio::time::timeout;
use tonic::Streaming;

use crate::log_stream::{MAX_LINE_BYTES, drop_continuations, shown_lines};
use crate::node_channel::NodeChannel;

pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The views arrive on the same thread, and their connection ends if its pings wait for too long.
const LINES_PER_TURN: usize = 256;

/// Where a search reports how much it has read.
pub(super) struct PageProgress {
    pub id: u64,
    pub feed: Feed,
}

pub(super) struct LogSource {
    /// To the attached node, which fetches the output from the others.
    channel: NodeChannel,
    slot: String,
    pub node: String,
    /// An offset within the last line at the time of opening, or after it.
    pub end: u64,
}

impl LogSource {
    /// Returns `None` if the node has no output of the slot.
    pub async fn open(channel: NodeChannel, slot: String, node: String) -> anyhow::Result<Option<Self>> {
        let source = Self { channel, slot, node, end: 0 };
        let last = source.read_first(LogsRequest { tail: 1, ..LogsRequest::default() }).await?;
        Ok(last.map(|last| Self { end: last.offset + last.chunk.len() as u64, ..source }))
    }

    async fn open_stream(&self, start: LogsRequest) -> anyhow::Result<Streaming<LogsResponse>> {
        let request = LogsRequest { slot: self.slot.clone(), node: self.node.clone(), ..start };
        let mut client = ServiceServiceClient::new(self.channel.clone());
        Ok(timeout(ANSWER_TIMEOUT, client.logs(request)).await??.into_inner())
    }

    async fn read_first(&self, start: LogsRequest) -> anyhow::Result<Option<LogsResponse>> {
        let mut stream = self.open_stream(start).await?;
        Ok(timeout(ANSWER_TIMEOUT, stream.message()).await??)
    }

    /// Returns the offset that divides the lines before a position of the merged log from the others.
    pub async fn find_offset(&self, position: &LinePosition) -> anyhow::Result<u64> {
        let since_ms = match (&self.slot, &self.node).cmp(&(&position.slot, &position.node)) {
            Ordering::Equal => return Ok(position.offset),
            Ordering::Less => position.at.0.saturating_add(1),
            Ordering::Greater => position.at.0,
        };
        let first = self.read_first(LogsRequest { since_ms, ..LogsRequest::default() }).await?;
        Ok(first.map_or(self.end, |first| first.offset))
    }

    /// Passes on the lines that start within a range, oldest first. Returns the offset of the first byte that the node
    /// sent, which lies after the start of the range if output was rotated away. Lines without `text` may be left
    /// out.
    pub async fn read_range(
        &self,
        range: Range<u64>,
        text: &str,
        progress: &PageProgress,
        mut take: impl FnMut(LogLine) + Send,
    ) -> anyhow::Result<u64> {
        // The byte before the range shows whether the range begins with a new line.
        let offset = Some(range.start.saturating_sub(1));
        let mut stream = self.open_stream(LogsRequest { offset, ..LogsRequest::default() }).await?;
        let mut cutter = LineCutter::new(MAX_LINE_BYTES);
        let mut is_in_long_line = false;
        let mut first_sent = None;
        loop {
            let answer = timeout(ANSWER_TIMEOUT, stream.message()).await??;
            let first = *first_sent.get_or_insert(answer.as_ref().map_or(self.end, |answer| answer.offset));
            let records = match &answer {
                Some(answer) => cutter.cut(answer),
                None => cutter.finish().into_iter().collect(),
            };
            let is_complete = answer.is_none() || records.last().is_some_and(|last| last.offset >= range.end);
            let mut records = drop_continuations(records, &mut is_in_long_line);
            // Rotation may have taken the beginning of the oldest line.
            records.retain(|record| range.contains(&record.offset) && (first == 0 || record.offset > first));
            drop_mismatches(&mut records, text);
            if !text.is_empty()
                && let Some(answer) = &answer
            {
                progress.feed.send(Msg::LogProgress { id: progress.id, bytes: answer.chunk.len() as u64 });
            }
            for (number, line) in
                shown_lines(&self.slot, &self.node, records, &mut true).into_iter().enumerate()
            {
                take(line);
                if number.is_multiple_of(LINES_PER_TURN) {
                    tokio::task::yield_now().await;
                }
            }
            if is_complete {
                return Ok(first);
            }
        }
    }
}

/// Drops the records that cannot show a text, before lines are built of them. The first and the last stay, because they
/// tell a search how far it has come.
fn drop_mismatches(records: &mut Vec<LogRecord>, text: &str) {
    if text.is_empty() {
        return;
    }
    let text = text.to_lowercase();
    let ends = [records.first(), records.last()].map(|end| end.map(|record| record.offset));
    records.retain(|record| {
        ends.contains(&Some(record.offset))
            || record.start.is_some()
            || LogLine::may_show(&String::from_utf8_lossy(&record.bytes), &text)
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_builds_only_the_lines_that_may_match_and_those_at_the_ends() {
        let chunk = b"first\nhay\nNeedle\nnee\x1b[1mdle\nhay\nlast\n".to_vec();
        let answer = LogsResponse { chunk: chunk.into(), ..LogsResponse::default() };
        let mut records = LineCutter::new(MAX_LINE_BYTES).cut(&answer);
        drop_mismatches(&mut records, "NEEDLE");
        assert_eq!(records.iter().map(|record| record.offset).collect::<Vec<_>>(), [0, 10, 17, 32]);
    }
}
