//! Prints the output of a release's steps while they run.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_cockpit::change_words::shorten_member;
use quorate_proto::log_lines::{LineCutter, LogRecord};
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{ListReleasesResponse, LogsRequest, ProjectRelease, ReleaseFate, ReleaseTurn};
use quorate_view::OutputLine;

use crate::client::{ApiClient, write_call};
use crate::output_format::OutputFormat;
use crate::progress_line::ProgressLine;

const MAX_LINE_BYTES: usize = 16 * 1024;
/// A node that does not answer must not hide the fate of the release.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The readers, by the name of their service.
#[derive(Default)]
pub(super) struct StepOutput(BTreeMap<String, StepReader>);

struct StepReader {
    /// Asks for the output that has not been read yet.
    request: LogsRequest,
    cutter: LineCutter,
    has_ended: bool,
}

impl StepOutput {
    pub(super) fn has_printed(&self, service: &str) -> bool {
        self.0.get(service).is_some_and(|reader| reader.request.offset.is_some())
    }

    /// Prints what the steps have written since the last call.
    pub(super) async fn print_news(
        &mut self,
        client: &mut ApiClient,
        line: &mut ProgressLine,
        list: &ListReleasesResponse,
        release: &ProjectRelease,
    ) {
        if client.output != OutputFormat::Table {
            return;
        }
        let candidate = list.candidate.as_ref().filter(|it| it.number == release.number);
        let steps = Vec::from_iter(candidate.into_iter().flat_map(|it| &it.members).filter(|it| it.is_step));
        for step in &steps {
            self.0.entry(step.service.clone()).or_insert_with(|| StepReader {
                request: LogsRequest {
                    slot: format!("{}/0", step.service),
                    since_ms: release.at_ms,
                    ..Default::default()
                },
                cutter: LineCutter::new(MAX_LINE_BYTES),
                has_ended: false,
            });
        }
        for (service, reader) in &mut self.0 {
            let turn = steps.iter().find(|step| step.service == *service).map(|step| step.turn());
            if reader.has_ended || turn == Some(ReleaseTurn::Waiting) {
                continue;
            }
            let mut records = Vec::new();
            let _the_next_call_continues =
                tokio::time::timeout(READ_TIMEOUT, reader.read(client, &mut records)).await;
            reader.has_ended = turn != Some(ReleaseTurn::Begun) || release.fate() != ReleaseFate::Running;
            if reader.has_ended {
                records.extend(reader.cutter.finish());
            }
            for record in records {
                let text = OutputLine::parse(&String::from_utf8_lossy(&record.bytes)).text;
                line.print_lasting(&format!("{} | {text}", shorten_member(&list.project, service)));
            }
        }
    }
}

impl StepReader {
    async fn read(&mut self, client: &mut ApiClient, records: &mut Vec<LogRecord>) {
        let Ok(mut stream) = write_call!(client, ServiceServiceClient::logs, self.request.clone()) else {
            return;
        };
        while let Ok(Some(part)) = stream.message().await {
            // Until the step has started, the answer may come from the node of its previous run.
            if !part.chunk.is_empty() {
                records.extend(self.cutter.cut(&part));
                self.request.offset = Some(part.offset + part.chunk.len() as u64);
                self.request.node = part.node;
            }
        }
    }
}
