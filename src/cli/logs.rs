//! `quorate logs`: prints the output of one instance byte for byte, or merges the lines of several instances by time.

use std::collections::{BTreeSet, VecDeque};
use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use futures::stream::{BoxStream, SelectAll};
use futures::{StreamExt, stream};
use quorate_model::ids::SlotId;
use quorate_model::named::Names;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::log_lines::{LineCutter, LogRecord};
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{LogsRequest, LogsResponse, ViewSelection, ViewTable};
use quorate_view::ClusterView;
use serde_json::json;
use tonic::{Status, Streaming};

use crate::access_logs::{check_answer, find_access_logs};
use crate::args::parse_count;
use crate::batch::{fetch_services, require_members, suggest_group};
use crate::client::{ApiClient, write_call};
use crate::fetch::{fetch_local_table, fetch_selection};
use crate::former_logs::list_places;
use crate::log_filter::{FilterArgs, RecordSieve, parse_time};
use crate::log_printer::{LineFormat, LogPrinter};
use crate::output_format::{OutputFormat, print, print_bytes, print_json, print_note};
use crate::table::TextTable;

/// Longer lines are split at this length.
const MAX_LINE_BYTES: usize = 1 << 20;

/// The delay before reconnecting after the instance's node or the connected node became unreachable.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate logs                           list the instances that have logs
  quorate logs web/0 -n 100
  quorate logs web -f                    all instances of web, with their names
  quorate logs --group shop -f           all services of a group
  quorate logs web --since 10m --grep timeout
  quorate logs shop --level error        errors with their stack traces
  quorate logs web -E 'status 50[12]' --since 14:30 --until 14:45
  quorate logs web --access -f           the requests of its visitors, from all fronts
  quorate logs web -o json               a JSON object for each line
  quorate logs db > db.log               save the output unchanged, with all control codes")]
pub struct LogsArgs {
    /// SERVICE or PROJECT for all its instances, or SERVICE/ORDINAL
    #[arg(value_name = "INSTANCE")]
    slots: Vec<String>,
    /// Print the output of all services of this group
    #[arg(long, value_name = "NAME", conflicts_with = "slots")]
    group: Option<String>,
    /// Keep printing new output, across restarts and migrations
    #[arg(short, long)]
    follow: bool,
    /// Print only this many recent lines per instance; 0 prints all stored lines
    #[arg(short = 'n', long, default_value_t = 0, value_name = "LINES", value_parser = parse_count)]
    tail: u32,
    /// Print only output since this time: 10m ago, or a time in UTC such as 14:30 or 2026-02-28T14:30
    #[arg(long, value_name = "WHEN", value_parser = parse_time)]
    since: Option<u64>,
    #[command(flatten)]
    filter: FilterArgs,
    /// Print when each line was written, in UTC
    #[arg(short, long)]
    timestamps: bool,
    /// Print the output that the instance wrote on this node before it moved
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Print the requests that the HTTPS fronts have received for the service, instead of its output
    #[arg(long)]
    access: bool,
}

impl LogsArgs {
    fn request(&self, slot: &str, access_of: &str) -> LogsRequest {
        LogsRequest {
            slot: slot.to_owned(),
            // With a filter or `--since`, the client applies `--tail` itself.
            tail: if self.counts_here() { 0 } else { self.tail },
            follow: false,
            since_ms: self.since.unwrap_or(0),
            node: self.node.clone().unwrap_or_default(),
            access_of: access_of.to_owned(),
            ..LogsRequest::default()
        }
    }

    fn request_history(&self, slot: &str, access_of: &str) -> LogsRequest {
        let near_words = self.filter.list_needed_words();
        LogsRequest { near_words, search_end: u64::MAX, ..self.request(slot, access_of) }
    }

    /// A search that passed over former instances would wrongly say that nothing had happened.
    fn is_search(&self) -> bool {
        let is_limited = self.tail > 0 || self.follow || self.access || self.node.is_some();
        !is_limited && (!self.filter.is_empty() || self.since.is_some())
    }

    fn counts_here(&self) -> bool {
        self.tail > 0 && (!self.filter.is_empty() || self.since.is_some())
    }
}

/// True if the reader of this slot stands for its whole service. Beside a reader of the other slot, it would repeat lines.
fn stands_for_service(slot: &str, read: &[String], asked: &[String]) -> bool {
    let service_of = |text: &str| text.parse::<SlotId>().ok().map(|slot| slot.service);
    service_of(slot).is_some()
        && asked.iter().all(|name| name != slot)
        && read.iter().all(|other| other == slot || service_of(other) != service_of(slot))
}

pub(super) async fn print_logs(client: &mut ApiClient, args: &LogsArgs) -> Result<(), ApiError> {
    if let Some(group) = &args.group {
        let view = fetch_services(client, true).await?;
        let names = list_writers(&view, group)?;
        return print_output(client, args, &names).await;
    }
    if args.slots.is_empty() && args.access {
        return Err(ApiError::usage("--access needs a service", "write: quorate logs SERVICE --access"));
    }
    if args.slots.is_empty() {
        return list_logs(client).await;
    }
    let outcome = print_output(client, args, &args.slots).await;
    suggest_group(client, "logs", &args.slots, outcome).await
}

/// The services of a group that have output of their own.
fn list_writers(view: &ClusterView, group: &str) -> Result<Vec<String>, ApiError> {
    let members = require_members(view, group)?;
    // A job's output belongs to its runs.
    let services = members.iter().filter(|spec| spec.job.is_none() && spec.stack.is_none());
    let names: Vec<String> = services.map(|spec| spec.name.to_string()).collect();
    if names.is_empty() {
        return Err(ApiError::not_found(format!("the group {group} has only jobs"), "see `quorate runs`"));
    }
    Ok(names)
}

async fn print_output(client: &mut ApiClient, args: &LogsArgs, names: &[String]) -> Result<(), ApiError> {
    let output = client.output;
    let logs = if args.access {
        find_access_logs(client, names, args.node.as_deref()).await?
    } else {
        find_slots(client, args, names).await?.into_iter().map(|slot| (slot, String::new())).collect()
    };
    let is_plain =
        output == OutputFormat::Table && !args.timestamps && args.filter.is_empty() && !args.counts_here();
    let slots = Vec::from_iter(logs.iter().map(|(slot, _)| slot.clone()));
    let former = if args.is_search() { open_former(client, args, &slots).await } else { Vec::new() };
    if let [(slot, _)] = logs.as_slice()
        && former.is_empty()
        && is_plain
        && !args.access
        && !std::io::stdout().is_terminal()
    {
        let across_slots = stands_for_service(slot, std::slice::from_ref(slot), &args.slots);
        return copy_output(
            client,
            LogsRequest { follow: args.follow, across_slots, ..args.request(slot, "") },
        )
        .await;
    }
    // A single instance is followed in one stream, because older releases cannot resume from an offset.
    let is_followed = args.follow && logs.len() == 1 && !args.counts_here();
    let mut readers = if is_followed {
        logs.into_iter().map(|(slot, access_of)| SlotReader::new(slot, access_of, None)).collect()
    } else {
        open_readers(client, args, logs).await?
    };
    let name_width = readers.iter().map(|reader| reader.slot.len()).max().filter(|_| readers.len() > 1);
    readers.extend(former);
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
            for record in reader.sieve.sift(&args.filter, reader.cutter.finish()) {
                printer.print_record(number, &reader.slot, &record, reader.has_printed)?;
            }
        }
    }
    printer.finish()
}

/// Copies the output to stdout byte for byte.
async fn copy_output(client: &mut ApiClient, mut request: LogsRequest) -> Result<(), ApiError> {
    let mut stream = call_logs(client, &request).await?;
    loop {
        let error = match stream.message().await {
            Ok(None) => return Ok(()),
            Ok(Some(part)) => {
                print_bytes(&part.chunk)?;
                if request.across_slots {
                    request.slot = part.slot;
                }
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
    write_call!(client, ServiceServiceClient::logs, request.clone())
}

/// Lists the instances that have output, with their nodes.
async fn list_logs(client: &mut ApiClient) -> Result<(), ApiError> {
    let view = fetch_local_table(client, ViewTable::Instances).await?.view;
    let mut rows = Vec::new();
    for instance in view.instances.values() {
        let node = instance.node.as_ref().map(ToString::to_string).unwrap_or_default();
        let state = serde_json::to_value(instance.state).ok();
        let state = state.as_ref().and_then(serde_json::Value::as_str).unwrap_or_default().to_owned();
        rows.push((instance.slot.clone(), node, state));
    }
    if client.output == OutputFormat::Json {
        let item = |(slot, node, state): &(String, String, String)| json!({"slot": slot, "node": node, "state": state});
        return print_json(&json!({ "items": rows.iter().map(item).collect::<Vec<_>>() }));
    }
    let mut table = TextTable::new(["INSTANCE", "NODE", "STATE"]);
    rows.into_iter().for_each(|(slot, node, state)| table.add_row([slot, node, state]));
    let text = table.render("nothing has run yet: `quorate deploy -f FILE` starts a service");
    print(&text)
}

/// Expands each name of a service or project to its instances. A stopped service expands to the instances that it had.
async fn find_slots(
    client: &mut ApiClient,
    args: &LogsArgs,
    wanted: &[String],
) -> Result<Vec<String>, ApiError> {
    let services: Vec<&str> = wanted.iter().filter_map(|name| name.split('/').next()).collect();
    let selection = ViewSelection { with_stacks: true, ..ViewSelection::of_services(&services) };
    let view = match fetch_selection(client, true, selection).await {
        Err(error) if error.code == ErrorCode::Denied && wanted.iter().all(|name| name.contains('/')) => {
            return Ok(wanted.to_vec());
        }
        fetched => fetched?.view,
    };
    let mut names = Vec::new();
    for name in wanted {
        if let Some(project) = view.resolve_project(name) {
            names.extend(list_writers(&view, project.as_str())?);
        } else if let Some(slot) = view.find_swapped_slot(name).filter(|_| args.node.is_none()) {
            print_note(&format!(
                "note: the only instance is {slot}; for the earlier output of {name}, add --node NODE"
            ));
            names.push(slot);
        } else {
            if let Some(note) = view.note_left_out(name, wanted).filter(|_| args.group.is_none()) {
                print_note(&format!("note: {note}"));
            }
            names.push(name.clone());
        }
    }
    let mut slots: Vec<String> = Vec::new();
    for name in &names {
        for slot in slots_of(&view, name) {
            if !slots.contains(&slot) {
                slots.push(slot);
            }
        }
    }
    Ok(slots)
}

pub(super) fn slots_of(view: &ClusterView, name: &str) -> Vec<String> {
    let service = view.services.iter().find(|(service, _)| service.as_str() == name);
    let Some((service, service_view)) = service.filter(|_| !name.contains('/')) else {
        return vec![name.to_owned()];
    };
    let known = view.instances.values().filter(|instance| &instance.service == service);
    let known = known.filter_map(|instance| instance.slot.parse::<SlotId>().ok().map(|slot| slot.ordinal));
    let mut ordinals: BTreeSet<u32> = known.collect();
    if ordinals.is_empty() {
        // The only instance of an overlapping service may have run in either of two slots.
        let least = if service_view.spec.overlaps { 2 } else { 1 };
        ordinals.extend(0..service_view.spec.replicas.max(least));
    }
    ordinals.into_iter().map(|ordinal| SlotId { service: service.clone(), ordinal }.to_string()).collect()
}

/// One instance whose output is read.
struct SlotReader {
    slot: String,
    /// The service whose access log is read from the front in `slot`, or empty.
    access_of: String,
    /// True if `slot` changes when a rollout puts the instance into the other slot of its pair.
    across_slots: bool,
    history: Option<Streaming<LogsResponse>>,
    cutter: LineCutter,
    sieve: RecordSieve,
    /// Lines that were read but not printed yet.
    ready: VecDeque<LogRecord>,
    last_at: u64,
    has_printed: bool,
    /// The node and the offset from which to resume.
    next: Option<(String, u64)>,
}

impl SlotReader {
    fn new(slot: String, access_of: String, history: Option<Streaming<LogsResponse>>) -> Self {
        Self {
            slot,
            access_of,
            across_slots: false,
            history,
            cutter: LineCutter::new(MAX_LINE_BYTES),
            sieve: RecordSieve::default(),
            ready: VecDeque::new(),
            last_at: 0,
            has_printed: false,
            next: None,
        }
    }

    fn take_in(&mut self, part: &LogsResponse, args: &LogsArgs) -> Result<Vec<LogRecord>, ApiError> {
        check_answer(part, &self.access_of)?;
        if self.across_slots {
            self.slot.clone_from(&part.slot);
        }
        let expected = self.next.replace((part.node.clone(), part.offset + part.chunk.len() as u64));
        // The node has left out what cannot match, which cuts the lines on both sides.
        let is_gap = self.history.is_some()
            && args.filter.has_regex()
            && expected.is_some_and(|(_, offset)| offset < part.offset);
        if is_gap {
            self.cutter = LineCutter::new(MAX_LINE_BYTES);
            self.sieve = RecordSieve::default();
        }
        Ok(self.sieve.sift(&args.filter, self.cutter.cut(part).into_iter().skip(usize::from(is_gap))))
    }

    /// Reads until a matching line is ready. If the client applies `--tail`, reads everything and keeps the last lines.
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
            let records = self.take_in(&part, args)?;
            self.ready.extend(records);
            let surplus = self.ready.len().saturating_sub(counted);
            self.ready.drain(..surplus);
        }
        Ok(())
    }

    /// The time of the next line. A line without a time inherits that of the previous line.
    fn next_at(&self) -> Option<u64> {
        self.ready.front().map(|record| record.at_ms.unwrap_or(self.last_at))
    }
}

/// Opens a reader for each instance. Names the instances whose output is unavailable, and fails only if all are.
async fn open_readers(
    client: &mut ApiClient,
    args: &LogsArgs,
    logs: Vec<(String, String)>,
) -> Result<Vec<SlotReader>, ApiError> {
    let mut readers = Vec::new();
    let mut refused = Vec::new();
    for (slot, access_of) in logs {
        match call_logs(client, &args.request_history(&slot, &access_of)).await {
            Ok(stream) => readers.push(SlotReader::new(slot, access_of, Some(stream))),
            Err(error) => refused.push((slot, error)),
        }
    }
    for note in explain_omissions(refused, readers.len())? {
        print_note(&note);
    }
    Ok(readers)
}

/// Opens a reader for each other place at which the services of these slots have left output.
async fn open_former(client: &mut ApiClient, args: &LogsArgs, slots: &[String]) -> Vec<SlotReader> {
    let mut present = BTreeSet::new();
    for slot in slots {
        let last = LogsRequest { slot: slot.clone(), tail: 1, ..LogsRequest::default() };
        present.extend(read_first(client, &last).await.map(|part| (slot.clone(), part.node)));
    }
    let mut readers = Vec::new();
    for (slot, node) in list_places(client, slots, &args.slots).await {
        let last = LogsRequest { slot: slot.clone(), node: node.clone(), tail: 1, ..LogsRequest::default() };
        if present.contains(&(slot.clone(), node.clone())) || read_first(client, &last).await.is_none() {
            continue;
        }
        if let Ok(stream) = call_logs(client, &LogsRequest { node, ..args.request_history(&slot, "") }).await
        {
            readers.push(SlotReader::new(slot, String::new(), Some(stream)));
        }
    }
    readers
}

async fn read_first(client: &mut ApiClient, request: &LogsRequest) -> Option<LogsResponse> {
    call_logs(client, request).await.ok()?.message().await.ok()?
}

fn explain_omissions(mut refused: Vec<(String, ApiError)>, opened: usize) -> Result<Vec<String>, ApiError> {
    if opened == 0 && !refused.is_empty() {
        return Err(refused.remove(0).1);
    }
    Ok(refused
        .iter()
        .map(|(slot, error)| format!("note: {slot} is left out, because {}", error.message))
        .collect())
}

/// Prints the past output of all instances, oldest line first.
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

/// A message from the reader with this index; `None` marks the end of its stream.
type NumberedAnswer = (usize, Option<Result<LogsResponse, Status>>);

/// Follows an instance's output from the reader's current position.
async fn follow_reader(
    client: &mut ApiClient,
    number: usize,
    reader: &SlotReader,
    args: &LogsArgs,
) -> Result<BoxStream<'static, NumberedAnswer>, ApiError> {
    let mut request = LogsRequest {
        follow: true,
        across_slots: reader.across_slots,
        ..args.request(&reader.slot, &reader.access_of)
    };
    if let Some((node, offset)) = reader.next.clone() {
        request = LogsRequest { tail: 0, since_ms: 0, node, offset: Some(offset), ..request };
    }
    let items = call_logs(client, &request).await?.map(Some).chain(stream::once(async { None }));
    Ok(items.map(move |item| (number, item)).boxed())
}

/// Prints new output until all streams have ended.
async fn follow_readers(
    client: &mut ApiClient,
    readers: &mut [SlotReader],
    args: &LogsArgs,
    printer: &mut LogPrinter,
) -> Result<(), ApiError> {
    let mut answers: SelectAll<BoxStream<'static, NumberedAnswer>> = SelectAll::new();
    let read = Vec::from_iter(readers.iter().map(|reader| reader.slot.clone()));
    for (number, reader) in readers.iter_mut().enumerate() {
        reader.across_slots = !args.access && stands_for_service(&reader.slot, &read, &args.slots);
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
                for record in &reader.take_in(&part, args)? {
                    printer.print_record(number, &reader.slot, record, reader.has_printed)?;
                    reader.has_printed = true;
                }
                if args.filter.is_empty() {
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

/// True if a retry may succeed, because the node may come back or the instance may move to another node.
fn is_passing(error: &ApiError) -> bool {
    !matches!(error.code, ErrorCode::Usage | ErrorCode::NotFound | ErrorCode::Denied)
}

#[cfg(test)]
mod tests {
    use quorate_host::system::wall_now;

    use super::*;

    #[test]
    fn a_time_is_told_in_any_of_the_usual_ways() {
        let now = wall_now().0;
        let ago = parse_time("10m").unwrap();
        assert!((now - 600_000..now - 590_000).contains(&ago));
        let day = 951_782_400_000;
        assert_eq!(parse_time("2000-02-29"), Ok(day));
        assert_eq!(parse_time("2000-02-29 00:01"), Ok(day + 60_000));
        assert_eq!(parse_time("2000-02-29T00:00:05.5Z"), Ok(day + 5_500));
        assert_eq!(parse_time("2000-02-29T02:00:00+02:00"), Ok(day));
        let clock = parse_time("23:59").unwrap();
        assert!(clock <= wall_now().0 && clock > now - 86_400_000 - 60_000);
        for wrong in ["", "soon", "25:00", "10", "2000-13-01"] {
            assert!(parse_time(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_unreadable_instance_is_a_note_unless_none_can_be_read() {
        let refused = || vec![("web/1".to_owned(), ApiError::not_found("n2 is away", "wait"))];
        assert_eq!(explain_omissions(refused(), 2).unwrap(), ["note: web/1 is left out, because n2 is away"]);
        assert_eq!(explain_omissions(refused(), 0).unwrap_err().message, "n2 is away");
    }

    #[test]
    fn only_the_single_reader_of_a_named_service_changes_its_slot() {
        let read = ["web/1", "db/0", "worker/0", "worker/1", "report#3"].map(str::to_owned);
        let asked = ["web", "db/0", "worker", "report#3"].map(str::to_owned);
        let changing = read.iter().filter(|slot| stands_for_service(slot, &read, &asked));
        assert_eq!(Vec::from_iter(changing.map(String::as_str)), ["web/1"]);
    }
}
