//! The output of instances, wherever they run: one byte for byte, or several line by line, in the order of their times.

use std::collections::{BTreeSet, VecDeque};
use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use futures::stream::{BoxStream, SelectAll};
use futures::{StreamExt, stream};
use quorate_core::ids::SlotId;
use quorate_core::view::{ClusterView, OutputLine};
use serde_json::json;
use tonic::{Status, Streaming};

use super::log_printer::{LineFormat, LogPrinter};
use super::show::fetch_view;
use super::table::TextTable;
use crate::api::error::{ApiError, ErrorCode};
use crate::api::log_lines::{LineCutter, LogRecord};
use crate::api::proto::service_service_client::ServiceServiceClient;
use crate::api::proto::{LogsRequest, LogsResponse};
use crate::cli::client::ApiClient;
use crate::cli::parse_count;
use crate::host::wall_now;
use crate::output_format::{OutputFormat, print, print_bytes, print_json};

/// A line that never ends is cut here.
const MAX_LINE_BYTES: usize = 1 << 20;

/// Before output is asked for again after its node, or the node asked, went away.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate logs                           what there is
  quorate logs web/0 -n 100
  quorate logs web -f                    all instances of web, with their names
  quorate logs web --since 10m --grep timeout
  quorate logs web -o json               a JSON object for each line
  quorate logs db > db.log               byte for byte; a terminal gets text and colours alone")]
pub(super) struct LogsArgs {
    /// SERVICE for all its instances, or SERVICE/ORDINAL
    #[arg(value_name = "INSTANCE")]
    slots: Vec<String>,
    /// Print new output as it comes, over restarts and moves
    #[arg(short, long)]
    follow: bool,
    /// Only this many of the last lines of each instance; 0 prints all that is kept
    #[arg(short = 'n', long, default_value_t = 0, value_name = "LINES", value_parser = parse_count)]
    tail: u32,
    /// Only what was written since then: 10m ago, or a time in UTC such as 14:30 or 2026-02-28T14:30
    #[arg(long, value_name = "WHEN", value_parser = parse_since)]
    since: Option<u64>,
    /// Print when each line was written, in UTC
    #[arg(short, long)]
    timestamps: bool,
    /// Only lines that contain this; in small letters it finds capitals too
    #[arg(short, long, value_name = "TEXT")]
    grep: Option<String>,
    /// What the instance wrote on this node, before it moved
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
}

/// Milliseconds since 1970 of a time, or of so long ago.
fn parse_since(text: &str) -> Result<u64, String> {
    super::moment::parse_moment(text, wall_now()).map(|at| at.0)
}

impl LogsArgs {
    fn request(&self, slot: &str) -> LogsRequest {
        LogsRequest {
            slot: slot.to_owned(),
            // Lines that are filtered, or counted from a time on, are counted here.
            tail: if self.counts_here() { 0 } else { self.tail },
            follow: false,
            since_ms: self.since.unwrap_or(0),
            node: self.node.clone().unwrap_or_default(),
            offset: None,
        }
    }

    fn counts_here(&self) -> bool {
        self.tail > 0 && (self.grep.is_some() || self.since.is_some())
    }

    fn is_wanted(&self, record: &LogRecord) -> bool {
        let Some(wanted) = &self.grep else { return true };
        let text = OutputLine::parse(&String::from_utf8_lossy(&record.bytes)).text;
        let is_small = !wanted.contains(char::is_uppercase);
        if is_small { text.to_lowercase().contains(wanted) } else { text.contains(wanted) }
    }
}

pub(super) async fn print_logs(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &LogsArgs,
) -> Result<(), ApiError> {
    if args.slots.is_empty() {
        return list_logs(client, output).await;
    }
    let slots = find_slots(client, &args.slots).await?;
    let is_plain =
        output == OutputFormat::Table && !args.timestamps && args.grep.is_none() && !args.counts_here();
    if let [slot] = slots.as_slice()
        && is_plain
        && !std::io::stdout().is_terminal()
    {
        return copy_output(client, LogsRequest { follow: args.follow, ..args.request(slot) }).await;
    }
    // One instance alone is followed from the beginning: an older release cannot go on from an offset.
    let is_followed = args.follow && slots.len() == 1 && !args.counts_here();
    let mut readers = if is_followed {
        slots.into_iter().map(|slot| SlotReader::new(slot, None)).collect()
    } else {
        open_readers(client, args, slots).await?
    };
    let name_width = readers.iter().map(|reader| reader.slot.len()).max().filter(|_| readers.len() > 1);
    let format = LineFormat {
        is_json: output == OutputFormat::Json,
        timestamps: args.timestamps,
        name_width: name_width.unwrap_or(0),
    };
    let mut printer = LogPrinter::new(format);
    print_history(&mut readers, args, &mut printer).await?;
    if args.follow {
        follow_readers(client, &mut readers, args, &mut printer).await?;
    } else {
        for (number, reader) in readers.iter_mut().enumerate() {
            if let Some(record) = reader.cutter.finish().filter(|record| args.is_wanted(record)) {
                printer.print_record(number, &reader.slot, &record, reader.has_printed)?;
            }
        }
    }
    printer.finish()
}

/// Passes the bytes on as they were written.
async fn copy_output(client: &mut ApiClient, mut request: LogsRequest) -> Result<(), ApiError> {
    let mut stream = call_logs(client, &request).await?;
    loop {
        let error = match stream.message().await {
            Ok(None) => return Ok(()),
            Ok(Some(part)) => {
                print_bytes(&part.chunk)?;
                let offset = Some(part.offset + part.chunk.len() as u64);
                request = LogsRequest { tail: 0, since_ms: 0, node: part.node, offset, ..request };
                continue;
            }
            Err(status) => ApiError::from_status(&status),
        };
        if !request.follow || !is_passing(&error) {
            return Err(error);
        }
        client.switch_endpoint();
        stream = loop {
            tokio::time::sleep(RETRY_INTERVAL).await;
            match call_logs(client, &request).await {
                Err(error) if is_passing(&error) => {}
                opened => break opened?,
            }
        };
    }
}

async fn call_logs(
    client: &mut ApiClient,
    request: &LogsRequest,
) -> Result<Streaming<LogsResponse>, ApiError> {
    client
        .call(|connection| async move { ServiceServiceClient::new(connection).logs(request.clone()).await })
        .await
}

/// Which instances have output, and where.
async fn list_logs(client: &mut ApiClient, output: OutputFormat) -> Result<(), ApiError> {
    let view = fetch_view(client, true).await?.view;
    let mut rows = Vec::new();
    for instance in view.instances.values() {
        let node = instance.node.as_ref().map(ToString::to_string).unwrap_or_default();
        let state = serde_json::to_value(instance.state).ok();
        let state = state.as_ref().and_then(serde_json::Value::as_str).unwrap_or_default().to_owned();
        rows.push((instance.slot.clone(), node, state));
    }
    if output == OutputFormat::Json {
        let item = |(slot, node, state): &(String, String, String)| json!({"slot": slot, "node": node, "state": state});
        return print_json(&json!({ "items": rows.iter().map(item).collect::<Vec<_>>() }));
    }
    let mut table = TextTable::new(["INSTANCE", "NODE", "STATE"]);
    rows.into_iter().for_each(|(slot, node, state)| table.add_row([slot, node, state]));
    let text = table.render("nothing has run yet: `quorate deploy -f FILE` starts a service");
    print(&text)
}

/// The instances that are meant: a service stands for all it has, or had before it was stopped.
async fn find_slots(client: &mut ApiClient, wanted: &[String]) -> Result<Vec<String>, ApiError> {
    if wanted.iter().all(|name| name.contains('/')) {
        return Ok(wanted.to_vec());
    }
    let view = fetch_view(client, true).await?.view;
    let mut slots: Vec<String> = Vec::new();
    for name in wanted {
        for slot in slots_of(&view, name) {
            if !slots.contains(&slot) {
                slots.push(slot);
            }
        }
    }
    Ok(slots)
}

fn slots_of(view: &ClusterView, name: &str) -> Vec<String> {
    let service = view.services.iter().find(|(service, _)| service.as_str() == name);
    let Some((service, about)) = service.filter(|_| !name.contains('/')) else {
        return vec![name.to_owned()];
    };
    let known = view.instances.values().filter(|instance| &instance.service == service);
    let known = known.filter_map(|instance| instance.slot.parse::<SlotId>().ok().map(|slot| slot.ordinal));
    let mut ordinals: BTreeSet<u32> = known.collect();
    if ordinals.is_empty() {
        ordinals.extend(0..about.spec.replicas.max(1));
    }
    ordinals.into_iter().map(|ordinal| SlotId { service: service.clone(), ordinal }.to_string()).collect()
}

/// One instance whose output is read.
struct SlotReader {
    slot: String,
    /// What was written before now.
    history: Option<Streaming<LogsResponse>>,
    cutter: LineCutter,
    /// Lines that wait for their turn.
    ready: VecDeque<LogRecord>,
    last_at: u64,
    has_printed: bool,
    /// The node and the offset at which it goes on.
    next: Option<(String, u64)>,
}

impl SlotReader {
    fn new(slot: String, history: Option<Streaming<LogsResponse>>) -> Self {
        Self {
            slot,
            history,
            cutter: LineCutter::new(MAX_LINE_BYTES),
            ready: VecDeque::new(),
            last_at: 0,
            has_printed: false,
            next: None,
        }
    }

    fn take_in(&mut self, part: &LogsResponse) -> Vec<LogRecord> {
        self.next = Some((part.node.clone(), part.offset + part.chunk.len() as u64));
        self.cutter.cut(part)
    }

    /// Reads on until there is a line that is wanted, or all of them where only the last count.
    async fn fill(&mut self, args: &LogsArgs) -> Result<(), ApiError> {
        let counted = if args.counts_here() { args.tail as usize } else { usize::MAX };
        while let Some(history) = &mut self.history
            && (self.ready.is_empty() || counted != usize::MAX)
        {
            let part = history.message().await.map_err(|status| ApiError::from_status(&status))?;
            let Some(part) = part else {
                self.history = None;
                break;
            };
            let records = self.take_in(&part);
            self.ready.extend(records.into_iter().filter(|record| args.is_wanted(record)));
            let surplus = self.ready.len().saturating_sub(counted);
            self.ready.drain(..surplus);
        }
        Ok(())
    }

    /// When its next line was written; one without a time stays where it stands.
    fn next_at(&self) -> Option<u64> {
        self.ready.front().map(|record| record.at_ms.unwrap_or(self.last_at))
    }
}

/// Opens all; of several, those that have never run are left out.
async fn open_readers(
    client: &mut ApiClient,
    args: &LogsArgs,
    slots: Vec<String>,
) -> Result<Vec<SlotReader>, ApiError> {
    let (mut readers, mut refused) = (Vec::new(), None);
    for slot in slots {
        match call_logs(client, &args.request(&slot)).await {
            Ok(stream) => readers.push(SlotReader::new(slot, Some(stream))),
            Err(error) => refused = refused.or(Some(error)),
        }
    }
    match refused {
        Some(error) if readers.is_empty() => Err(error),
        _ => Ok(readers),
    }
}

/// Prints what there is, oldest first over all instances.
async fn print_history(
    readers: &mut [SlotReader],
    args: &LogsArgs,
    printer: &mut LogPrinter,
) -> Result<(), ApiError> {
    loop {
        for reader in readers.iter_mut() {
            reader.fill(args).await?;
        }
        let times =
            readers.iter().enumerate().filter_map(|(number, reader)| Some((reader.next_at()?, number)));
        let Some((at, number)) = times.min() else { return Ok(()) };
        let reader = &mut readers[number];
        reader.last_at = at;
        let Some(record) = reader.ready.pop_front() else { return Ok(()) };
        printer.print_record(number, &reader.slot, &record, reader.has_printed)?;
        reader.has_printed = true;
    }
}

/// An answer of the instance with that number; none at its end.
type NumberedAnswer = (usize, Option<Result<LogsResponse, Status>>);

/// Follows an instance from where it was read to.
async fn follow_reader(
    client: &mut ApiClient,
    number: usize,
    reader: &SlotReader,
    args: &LogsArgs,
) -> Result<BoxStream<'static, NumberedAnswer>, ApiError> {
    let mut request = LogsRequest { follow: true, ..args.request(&reader.slot) };
    if let Some((node, offset)) = reader.next.clone() {
        request = LogsRequest { tail: 0, since_ms: 0, node, offset: Some(offset), ..request };
    }
    let items = call_logs(client, &request).await?.map(Some).chain(stream::once(async { None }));
    Ok(items.map(move |item| (number, item)).boxed())
}

/// Prints what comes, until the instances are gone for good.
async fn follow_readers(
    client: &mut ApiClient,
    readers: &mut [SlotReader],
    args: &LogsArgs,
    printer: &mut LogPrinter,
) -> Result<(), ApiError> {
    let mut answers: SelectAll<BoxStream<'static, NumberedAnswer>> = SelectAll::new();
    for (number, reader) in readers.iter().enumerate() {
        answers.push(follow_reader(client, number, reader, args).await?);
    }
    let mut to_open: Vec<usize> = Vec::new();
    loop {
        if !to_open.is_empty() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        for number in std::mem::take(&mut to_open) {
            match follow_reader(client, number, &readers[number], args).await {
                Ok(items) => answers.push(items),
                Err(error) if is_passing(&error) => to_open.push(number),
                Err(error) => return Err(error),
            }
        }
        if answers.is_empty() && !to_open.is_empty() {
            continue;
        }
        let next = answers.next().await;
        match next {
            None => return Ok(()),
            Some((_, None)) => {}
            Some((number, Some(Ok(part)))) => {
                let reader = &mut readers[number];
                for record in reader.take_in(&part).iter().filter(|record| args.is_wanted(record)) {
                    printer.print_record(number, &reader.slot, record, reader.has_printed)?;
                    reader.has_printed = true;
                }
                if args.grep.is_none() {
                    printer.show_unfinished(reader.cutter.unfinished())?;
                }
            }
            Some((number, Some(Err(status)))) => {
                let error = ApiError::from_status(&status);
                if !is_passing(&error) {
                    return Err(error);
                }
                client.switch_endpoint();
                to_open.push(number);
            }
        }
    }
}

/// May the same question be answered later? A node that is not there comes back, or another has the instance then.
fn is_passing(error: &ApiError) -> bool {
    !matches!(error.code, ErrorCode::Usage | ErrorCode::NotFound | ErrorCode::Denied)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_told_in_any_of_the_usual_ways() {
        let now = wall_now().0;
        let ago = parse_since("10m").unwrap();
        assert!((now - 600_000..now - 590_000).contains(&ago));
        let day = 951_782_400_000;
        assert_eq!(parse_since("2000-02-29"), Ok(day));
        assert_eq!(parse_since("2000-02-29 00:01"), Ok(day + 60_000));
        assert_eq!(parse_since("2000-02-29T00:00:05.5Z"), Ok(day + 5_500));
        assert_eq!(parse_since("2000-02-29T02:00:00+02:00"), Ok(day));
        let clock = parse_since("23:59").unwrap();
        assert!(clock <= wall_now().0 && clock > now - 86_400_000 - 60_000);
        for wrong in ["", "soon", "25:00", "10", "2000-13-01"] {
            assert!(parse_since(wrong).is_err(), "{wrong}");
        }
    }
}
