//! Reads the output that one node has kept of one slot, by ranges of bytes. A node only streams forwards from an offset
//! or a time, so a stream is dropped at the end of its range.

use std::cmp::Ordering;
use std::ops::Range;
use std::time::Duration;

use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{LogsRequest, LogsResponse};
use quorate_tui::{Feed, LinePosition, LogLine, Msg};
use tokio::time::timeout;
use tonic::Streaming;

use crate::log_entries::EntryReader;
use crate::log_origins::LogOrigin;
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
    origin: LogOrigin,
    /// What its lines are labelled with.
    pub name: String,
    pub node: String,
    /// An offset within the last line at the time of opening, or after it.
    pub end: u64,
}

impl LogSource {
    /// Returns `None` if the node has no output of the slot.
    pub async fn open(channel: NodeChannel, origin: LogOrigin, node: String) -> anyhow::Result<Option<Self>> {
        let source = Self { channel, name: origin.name(), origin, node, end: 0 };
        let last = source.read_first(LogsRequest { tail: 1, ..LogsRequest::default() }).await?;
        // A node of release 0.13 answers with the front's own output.
        let last =
            last.filter(|last| last.access_of == source.origin.access_of.as_deref().unwrap_or_default());
        Ok(last.map(|last| Self { end: last.offset + last.chunk.len() as u64, ..source }))
    }

    async fn open_stream(&self, start: LogsRequest) -> anyhow::Result<Streaming<LogsResponse>> {
        let LogsRequest { slot, access_of, .. } = self.origin.begin_request();
        let request = LogsRequest { slot, access_of, node: self.node.clone(), ..start };
        let mut client = ServiceServiceClient::new(self.channel.clone());
        Ok(timeout(ANSWER_TIMEOUT, client.logs(request)).await??.into_inner())
    }

    async fn read_first(&self, start: LogsRequest) -> anyhow::Result<Option<LogsResponse>> {
        let mut stream = self.open_stream(start).await?;
        Ok(timeout(ANSWER_TIMEOUT, stream.message()).await??)
    }

    /// Returns the offset that divides the lines before a position of the merged log from the others.
    pub async fn find_offset(&self, position: &LinePosition) -> anyhow::Result<u64> {
        let since_ms = match (&self.name, &self.node).cmp(&(&position.slot, &position.node)) {
            Ordering::Equal => return Ok(position.offset),
            Ordering::Less => position.at.0.saturating_add(1),
            Ordering::Greater => position.at.0,
        };
        let first = self.read_first(LogsRequest { since_ms, ..LogsRequest::default() }).await?;
        Ok(first.map_or(self.end, |first| first.offset))
    }

    /// Passes on the entries that start within a range, oldest first. Returns the offset of the first byte that the node
    /// sent, which lies after the start of the range if output was rotated away. With `words`, the node may leave out
    /// entries that have none of them, except those at the ends of the range.
    pub async fn read_range(
        &self,
        range: Range<u64>,
        words: &[String],
        progress: Option<&PageProgress>,
        mut take: impl FnMut(LogLine) + Send,
    ) -> anyhow::Result<u64> {
        // The byte before the range shows whether the range begins with a new line.
        let offset = Some(range.start.saturating_sub(1));
        let near_words = words.to_vec();
        let start = LogsRequest { offset, near_words, search_end: range.end, ..LogsRequest::default() };
        let mut stream = self.open_stream(start).await?;
        let mut reader = EntryReader::new(&self.origin);
        let mut first_sent = None;
        let mut next = None;
        loop {
            let answer = timeout(ANSWER_TIMEOUT, stream.message()).await??;
            let first = *first_sent.get_or_insert(answer.as_ref().map_or(self.end, |answer| answer.offset));
            let mut entries = Vec::new();
            if let Some(answer) = &answer {
                let end = answer.offset + answer.chunk.len() as u64;
                let expected = next.replace(end);
                // What follows a gap, or what rotation has left, may begin in the middle of a line.
                if expected != Some(answer.offset) {
                    entries.extend(reader.take_open());
                    reader = EntryReader::resume(&self.origin, answer.offset > 0 || range.start > 0);
                }
                entries.extend(reader.read(answer));
                if let Some(progress) = progress {
                    let bytes = end.saturating_sub(expected.unwrap_or(first));
                    progress.feed.send(Msg::LogProgress { id: progress.id, bytes });
                }
            } else {
                entries = reader.finish();
            }
            let offset_of = |line: &LogLine| line.position.as_ref().map_or(0, |position| position.offset);
            let is_complete =
                answer.is_none() || entries.last().is_some_and(|last| offset_of(last) >= range.end);
            for (number, line) in
                entries.into_iter().filter(|line| range.contains(&offset_of(line))).enumerate()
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
