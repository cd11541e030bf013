//! Counts the requests of each service from Caddy's access log, which it writes into a pipe on its standard output.
//!
//! Caddy's own metrics are cheaper, but know no services. The log leaves out the request, and with it the visitor's address.
//! Caddy 2.6 cannot add a field to the log, so a response header tells the service. Its name has a space, which HTTP
//! forbids, so Caddy logs the header and does not send it.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, DefaultHasher, Hasher, RandomState};
use std::io::{self, BufRead, BufReader, PipeWriter, Read};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_host::system::wall_now;
use quorate_model::front::{FrontCounts, FrontRoutes, MAX_COUNTED_SERVICES, RecentStreaks, RequestCounts};
use quorate_model::ids::ServiceName;
use quorate_model::units::Millis;
use serde_json::{Value, json};

/// The largest pipe that Linux gives to any account by default. It holds some thousand requests.
const PIPE_BYTES: usize = 1 << 20;
const MAX_LINE_BYTES: u64 = 1 << 20;
/// Lines gather for this long, so that Caddy does not wake this process for each request.
const BATCH_TIME: Duration = Duration::from_millis(5);
/// A visitor who leaves sooner has not been kept waiting.
const SHORTEST_WAIT: Millis = Millis(1_000);
/// A request that was open for longer may be an upload or a long poll, which was not failing all that time.
const LONGEST_WAIT: Millis = Millis(30_000);

/// Caddy's logs by their names. The default log is filtered too, or each error would bring its request onto the disk.
pub(crate) fn configure_logs() -> Value {
    let delete = json!({"filter": "delete"});
    let bare = json!({
        "format": "json", "duration_format": "nano",
        "time_key": "", "level_key": "", "name_key": "", "message_key": "",
    });
    let fields = json!({"request": delete, "user_id": delete, "size": delete, "bytes_read": delete});
    json!({
        "default": {
            "exclude": ["http.log.access"],
            "encoder": {"format": "filter", "wrap": {"format": "json"}, "fields": {"request": delete}},
        },
        "counts": {
            "include": ["http.log.access"],
            "writer": {"output": "stdout"},
            "encoder": {"format": "filter", "wrap": bare, "fields": fields},
        },
    })
}

/// The route that keeps the nodes' probes out of the counts. The variable's name depends on Caddy's version.
pub(crate) fn skip_probes() -> Value {
    json!({
        "match": [{"header": {"User-Agent": ["quorate-probe"]}}],
        "handle": [{"handler": "vars", "skip_log": true, "log_skip": true}],
    })
}

/// The first handler of a service. With `None`, the request's host tells the service.
pub(crate) fn mark_request(service: Option<&ServiceName>) -> Value {
    json!({"handler": "headers", "response": set_mark('f', service)})
}

/// The proxy's operation on response headers that marks an answer as the application's. It names the service again,
/// because Caddy drops all headers after an informational response.
pub(crate) fn mark_answer(service: Option<&ServiceName>) -> Value {
    set_mark('a', service)
}

fn set_mark(source: char, service: Option<&ServiceName>) -> Value {
    let mark = match service {
        Some(name) => format!("{source}{:x}", hash_name(name)),
        None => format!("{source}@{{http.request.host}}"),
    };
    json!({"set": {"Counted As": [mark]}})
}

fn hash_name(service: &ServiceName) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(service.as_str().as_bytes());
    hasher.finish()
}

#[derive(Default)]
struct CountedRequests {
    counts: RequestCounts,
    streaks: RecentStreaks,
}

#[derive(Default)]
struct CountTable {
    by_hash: BTreeMap<u64, (ServiceName, CountedRequests)>,
    /// The hash of the service that has each whole host.
    hosts: BTreeMap<String, u64>,
}

impl CountTable {
    fn find_counts(&mut self, target: &str) -> Option<&mut CountedRequests> {
        let hash = match target.strip_prefix('@') {
            Some(host) => *self.hosts.get(&host.to_ascii_lowercase()).or_else(|| self.hosts.get("*"))?,
            None => u64::from_str_radix(target, 16).ok()?,
        };
        self.by_hash.get_mut(&hash).map(|(_, counts)| counts)
    }
}

pub(crate) struct RequestCounter {
    run: u64,
    table: Arc<Mutex<CountTable>>,
    /// A copy of Caddy's end of the pipe, until Caddy first writes or is replaced.
    blocking_end: Arc<Mutex<Option<PipeWriter>>>,
}

impl Default for RequestCounter {
    fn default() -> Self {
        let run = RandomState::new().hash_one(std::process::id());
        Self { run, table: Arc::default(), blocking_end: Arc::default() }
    }
}

impl RequestCounter {
    /// The counts of a service without routes stay while there is room, because it may be gone for only a moment.
    pub(crate) fn set_routes(&self, routes: &FrontRoutes) {
        let mut table = lock(&self.table);
        if table.by_hash.len() + routes.services.len() > MAX_COUNTED_SERVICES {
            table.by_hash.retain(|_, (name, _)| routes.services.contains_key(&*name));
        }
        table.hosts.clear();
        for (name, service) in &routes.services {
            let hash = hash_name(name);
            if table.by_hash.len() < MAX_COUNTED_SERVICES {
                table.by_hash.entry(hash).or_insert_with(|| (name.clone(), CountedRequests::default()));
            }
            let whole = service.routes.iter().filter(|route| route.path.is_empty());
            table.hosts.extend(whole.map(|route| (route.host.clone(), hash)));
            table.hosts.extend(service.redirects.iter().map(|redirect| (redirect.from.clone(), hash)));
        }
    }

    /// Returns the standard output for a new Caddy, and counts what arrives there on a thread.
    pub(crate) fn open_log(&mut self) -> io::Result<PipeWriter> {
        let (reader, writer) = io::pipe()?;
        // The usual size also works, with less room for a burst.
        rustix::pipe::fcntl_setpipe_size(&writer, PIPE_BYTES).ok();
        *lock(&self.blocking_end) = None;
        self.blocking_end = Arc::new(Mutex::new(Some(writer.try_clone()?)));
        let blocking_end = self.blocking_end.clone();
        let table = self.table.clone();
        std::thread::Builder::new().name("counting".to_owned()).spawn(move || {
            let mut log = BufReader::with_capacity(PIPE_BYTES, reader);
            let mut line = Vec::new();
            while log
                .by_ref()
                .take(MAX_LINE_BYTES)
                .read_until(b'\n', &mut line)
                .is_ok_and(|length| length > 0)
            {
                // Go waits for a pipe that was non-blocking at its start. If the pipe becomes so later, Caddy drops the
                // lines that do not fit, and no request waits for this process.
                if let Some(end) = lock(&blocking_end).take() {
                    rustix::io::ioctl_fionbio(&end, true).ok();
                }
                count_line(&mut lock(&table), &line);
                line.clear();
                if log.buffer().is_empty() {
                    std::thread::sleep(BATCH_TIME);
                }
            }
        })?;
        Ok(writer)
    }

    pub(crate) fn read_counts(&self) -> FrontCounts {
        let mut reading = FrontCounts { run: self.run, ..FrontCounts::default() };
        for (name, counted) in lock(&self.table).by_hash.values() {
            if counted.counts.requests > 0 {
                reading.services.insert(name.clone(), counted.counts);
                reading.streaks.insert(name.clone(), counted.streaks.clone());
            }
        }
        reading
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns `None` for a line that belongs to no service. A search is cheaper than a parser, and safe: JSON escapes the
/// quotes in a header's value, so no value can look like a key.
fn count_line(table: &mut CountTable, line: &[u8]) -> Option<()> {
    let line = str::from_utf8(line).ok()?;
    let (nanos, rest) = split_number(line, r#""duration":"#)?;
    let (status, headers) = split_number(rest, r#""status":"#)?;
    let (mark, after_mark) = headers.split_once(r#""Counted As":[""#)?.1.split_once('"')?;
    let waited = Millis(nanos / 1_000_000).min(LONGEST_WAIT);
    let CountedRequests { counts, streaks } = table.find_counts(mark.get(1..)?)?;
    let is_from_application = mark.starts_with('a') || after_mark.starts_with(r#","a"#);
    counts.requests += 1;
    // Caddy logs an abandoned request with 0 or 499, and Caddy 2.6 a WebSocket with 0.
    if status < 200 || (status == 499 && !is_from_application) {
        let is_abandoned = status != 101 && !headers.contains(r#""Upgrade":["#);
        counts.abandoned += u64::from(is_abandoned);
        if is_abandoned && waited >= SHORTEST_WAIT {
            streaks.add_failure(waited, wall_now());
        }
        return Some(());
    }
    match status {
        500..=599 if is_from_application => counts.application_failures += 1,
        500..=599 => counts.front_failures += 1,
        _ => {}
    }
    if !headers.contains(r#""Content-Type":["text/event-stream"#) {
        counts.add_response_time(nanos / 1_000);
        // A redirect or a refused login comes from the front, and says nothing of the application.
        // With 501 and 505, a working server refuses a strange request.
        if (500..=599).contains(&status) && !matches!(status, 501 | 505) {
            streaks.add_failure(waited, wall_now());
        } else if is_from_application {
            streaks.add_answer(wall_now());
        }
    }
    Some(())
}

/// Returns the number after the key, and the text after that.
fn split_number<'a>(text: &'a str, key: &str) -> Option<(u64, &'a str)> {
    let (number, rest) = text.split_once(key)?.1.split_once(',')?;
    Some((number.parse().ok()?, rest))
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::time::Instant;

    use quorate_model::routes::Route;

    use super::*;

    /// Lines as Caddy 2.6.2 and 2.11.2 write them, with fewer headers. `#` stands for the hash.
    const LOG: &str = r##"{"duration":5127357,"status":200,"resp_headers":{"Server":["Caddy"],"Counted As":["f#","a#"]}}
{"duration":1,"status":500,"resp_headers":{"Counted As":["f@other.example"]}}
{"duration":1,"status":500,"resp_headers":{"Echo":["\"Counted As\":[\"f#\"]"]}}
{"duration":1,"sta
{"duration":5145500,"status":500,"resp_headers":{"Counted As":["f#","a#"]}}
{"duration":504225,"status":502,"resp_headers":{"Counted As":["f@WEB.example"]}}
{"duration":93756899000,"status":0,"resp_headers":{"Counted As":["f#"],"Upgrade":["websocket"]}}
{"duration":91569823000,"status":101,"resp_headers":{"Counted As":["f#"],"Upgrade":["websocket"]}}
{"duration":91569823000,"status":200,"resp_headers":{"Counted As":["f#","a#"],"Content-Type":["text/event-stream"]}}
{"duration":80213811,"status":0,"resp_headers":{"Counted As":["f#"]}}
"##;

    #[test]
    fn a_visitor_who_gives_up_has_failed_and_the_fronts_own_answer_proves_nothing() {
        let mut table = CountTable::default();
        table.by_hash.insert(1, ("web".parse().unwrap(), CountedRequests::default()));
        for (seconds, status, mark) in
            [(4, 0, "f1"), (0, 0, "f1"), (0, 308, "f1"), (0, 500, "a1"), (0, 501, "a1"), (0, 404, "a1")]
        {
            let line = format!(r#""duration":{seconds}000000000,"status":{status},"Counted As":["{mark}"]"#);
            count_line(&mut table, line.as_bytes()).unwrap();
        }
        let streaks = &table.find_counts("1").unwrap().streaks;
        assert_eq!(Vec::from_iter(streaks.0.iter().map(|streak| streak.failed)), [2, 0]);
    }

    #[test]
    fn the_logs_of_two_caddys_add_up_and_streams_are_not_timed() {
        let web: ServiceName = "web".parse().unwrap();
        let log = LOG.replace('#', &format!("{:x}", hash_name(&web)));
        let mut routes = FrontRoutes::default();
        routes.services.entry(web.clone()).or_default().routes.extend(Route::parse("web.example"));
        let mut counter = RequestCounter::default();
        for _ in 0..2 {
            counter.set_routes(&routes);
            counter.open_log().unwrap().write_all(log.as_bytes()).unwrap();
        }
        let began = Instant::now();
        while counter.read_counts().services.get(&web).is_none_or(|counts| counts.abandoned < 2) {
            assert!(began.elapsed() < Duration::from_secs(30), "{:?}", counter.read_counts());
            std::thread::sleep(BATCH_TIME);
        }
        let expected = RequestCounts {
            requests: 14,
            application_failures: 2,
            front_failures: 2,
            abandoned: 2,
            buckets: [2, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
            time_us: 2 * (5_127 + 5_145 + 504),
        };
        assert_eq!(counter.read_counts().services, BTreeMap::from([(web, expected)]));
    }
}
