//! Writes one line for each request to the access log of its service. The node reads these files for `quorate logs`.
//!
//! A service's folder holds parts that are named by the offset of their first byte, so a reader keeps its place when the
//! oldest part is deleted. A request only appends to a buffer. If the disk cannot keep up, lines are dropped and counted.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_host::lock::lock;
use quorate_host::system::wall_now;
use quorate_model::front::{ACCESS_FOLDER, FrontEndpoint, FrontRoutes};
use quorate_model::ids::ServiceName;
use quorate_model::job::format_utc;
use quorate_model::units::WallMs;
use rustix::fs::{FlockOperation, flock};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// A disk that hangs must not keep the front from exiting.
const FLUSH_PATIENCE: Duration = Duration::from_secs(1);
const PART_BYTES: u64 = 4 * 1024 * 1024;
const KEPT_PARTS: usize = 4;
/// One service cannot take the whole buffer from the others.
const MAX_SERVICE_BUFFER: usize = 2 * 1024 * 1024;
const MAX_BUFFER: usize = 8 * 1024 * 1024;
const MAX_METHOD_BYTES: usize = 24;
const MAX_HOST_BYTES: usize = 260;
const MAX_PATH_BYTES: usize = 512;

pub(crate) struct AccessEntry<'a> {
    pub(crate) ended: WallMs,
    pub(crate) visitor: Option<IpAddr>,
    pub(crate) method: &'a str,
    pub(crate) host: &'a str,
    /// Without the query. It is the visitor's text, and may have any length.
    pub(crate) path: &'a str,
    /// `None` if the visitor left before any answer.
    pub(crate) status: Option<u16>,
    pub(crate) bytes: u64,
    pub(crate) took: Duration,
    /// `None` if the front answered itself.
    pub(crate) instance: Option<&'a FrontEndpoint>,
}

#[derive(Default)]
struct PendingLines {
    text: String,
    dropped: u64,
}

#[derive(Default)]
struct AccessBuffer {
    services: BTreeMap<ServiceName, PendingLines>,
    bytes: usize,
    clock: LineClock,
}

/// Formats the date once a second.
#[derive(Default)]
struct LineClock {
    second: Option<u64>,
    text: String,
}

impl LineClock {
    fn push_time(&mut self, line: &mut String, at: WallMs) {
        if self.second.replace(at.0 / 1_000) != self.second {
            self.text = format_utc(WallMs(at.0 / 1_000 * 1_000));
        }
        write!(line, "{}.{:03}Z ", self.text.trim_end_matches('Z'), at.0 % 1_000).ok();
    }
}

/// Keeps a visitor's text to one word of printable ASCII, so that it can neither forge a line nor steer a terminal.
fn push_word(line: &mut String, text: &str, max_bytes: usize) {
    let end = line.len() + max_bytes;
    for byte in text.bytes() {
        if line.len() >= end {
            return line.push_str("...");
        }
        if byte.is_ascii_graphic() {
            line.push(char::from(byte));
        } else {
            write!(line, "%{byte:02X}").ok();
        }
    }
}

fn push_optional(line: &mut String, value: Option<impl std::fmt::Display>) {
    let Some(value) = value else { return line.push('-') };
    write!(line, "{value}").ok();
}

impl AccessEntry<'_> {
    fn push_fields(&self, line: &mut String) {
        push_optional(line, self.visitor);
        line.push(' ');
        push_word(line, self.method, MAX_METHOD_BYTES);
        line.push(' ');
        // A client may put `USER:PASSWORD@` before the name, or send a fragment with a token.
        push_word(line, self.host.rsplit('@').next().unwrap_or_default(), MAX_HOST_BYTES);
        push_word(line, self.path.split(['?', '#']).next().unwrap_or_default(), MAX_PATH_BYTES);
        line.push(' ');
        push_optional(line, self.status);
        write!(line, " {}B {}ms ", self.bytes, self.took.as_millis()).ok();
        push_optional(line, self.instance);
        line.push('\n');
    }
}

pub(crate) struct AccessLog {
    folder: PathBuf,
    buffer: Mutex<AccessBuffer>,
    /// Held while a batch is written, so that batches stay in order. It has the newest routes that a batch has seen.
    written_for: tokio::sync::Mutex<Option<Arc<FrontRoutes>>>,
}

impl Default for AccessLog {
    fn default() -> Self {
        Self { folder: ACCESS_FOLDER.into(), buffer: Mutex::default(), written_for: Default::default() }
    }
}

impl AccessLog {
    pub(crate) fn record(&self, service: &ServiceName, entry: &AccessEntry<'_>) {
        let AccessBuffer { services, bytes, clock } = &mut *lock(&self.buffer);
        let pending = services.entry(service.clone()).or_default();
        let before = pending.text.len();
        if before >= MAX_SERVICE_BUFFER || *bytes >= MAX_BUFFER {
            pending.dropped += 1;
            return;
        }
        clock.push_time(&mut pending.text, entry.ended);
        entry.push_fields(&mut pending.text);
        *bytes += pending.text.len() - before;
    }

    /// Never returns. It also deletes the logs of services that have left the routes.
    pub(crate) async fn keep_writing(&self, routes: watch::Receiver<Arc<FrontRoutes>>) {
        loop {
            let newest = routes.borrow().clone();
            self.write_batch(Some(newest)).await;
            sleep(WRITE_INTERVAL).await;
        }
    }

    pub(crate) async fn flush(&self) {
        timeout(FLUSH_PATIENCE, self.write_batch(None)).await.ok();
    }

    async fn write_batch(&self, newest: Option<Arc<FrontRoutes>>) {
        let mut routes = self.written_for.lock().await;
        let changed = newest.filter(|newest| routes.as_ref().is_none_or(|known| !Arc::ptr_eq(known, newest)));
        *routes = changed.clone().or(routes.take());
        let mut batch = std::mem::take(&mut *lock(&self.buffer)).services;
        // A request may end after its service was deleted.
        batch.retain(|name, _| routes.as_ref().is_none_or(|routes| routes.services.contains_key(name)));
        if batch.is_empty() && changed.is_none() {
            return;
        }
        let folder = self.folder.clone();
        let written = spawn_blocking(move || {
            if let Some(routes) = changed {
                remove_unrouted(&folder, &routes);
            }
            let lost = batch.into_iter().map(|(name, lines)| {
                let count = write_lines(&folder.join(name.as_str()), lines);
                (name, count)
            });
            Vec::from_iter(lost.filter(|(_, count)| *count > 0))
        });
        for (name, count) in written.await.unwrap_or_default() {
            lock(&self.buffer).services.entry(name).or_default().dropped += count;
        }
    }
}

fn remove_unrouted(folder: &Path, routes: &FrontRoutes) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = entry.file_name().to_str().and_then(|name| name.parse::<ServiceName>().ok());
        if name.is_none_or(|name| !routes.services.contains_key(&name)) {
            fs::remove_dir_all(entry.path()).ok();
        }
    }
}

/// Returns the number of requests that the log neither has nor mentions.
fn write_lines(folder: &Path, PendingLines { mut text, dropped }: PendingLines) -> u64 {
    let requests = text.len();
    if dropped > 0 {
        LineClock::default().push_time(&mut text, wall_now());
        writeln!(text, "requests that are missing here, because the disk was slow or full: {dropped}").ok();
    }
    match append_text(folder, &text) {
        Ok(()) => 0,
        Err(_) => dropped + text[..requests].lines().count() as u64,
    }
}

fn append_text(folder: &Path, text: &str) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    // An earlier process of the front may still be finishing its requests.
    let turn = File::open(folder)?;
    flock(&turn, FlockOperation::LockExclusive)?;
    let path_of = |start: u64| folder.join(format!("{start:020}.log"));
    let names = fs::read_dir(folder)?.flatten().map(|entry| entry.file_name());
    let mut starts: Vec<u64> =
        names.filter_map(|name| name.to_str()?.strip_suffix(".log")?.parse().ok()).collect();
    starts.sort_unstable();
    let mut start = starts.last().copied().unwrap_or(0);
    let mut length = fs::metadata(path_of(start)).map_or(0, |about| about.len());
    if length > 0 && length + text.len() as u64 > PART_BYTES {
        start += std::mem::take(&mut length);
        starts.push(start);
    }
    for old in &starts[..starts.len().saturating_sub(KEPT_PARTS)] {
        fs::remove_file(path_of(*old))?;
    }
    let mut part = OpenOptions::new().read(true).append(true).create(true).open(path_of(start))?;
    // A full disk or a power cut may have left half a line.
    let mut last = *b"\n";
    if length > 0 && part.read_exact_at(&mut last, length - 1).is_ok() && last != *b"\n" {
        part.write_all(b"\n")?;
    }
    part.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use quorate_model::front::RoutedService;

    use super::*;

    fn entry(path: &str) -> AccessEntry<'_> {
        AccessEntry {
            ended: WallMs(951_782_400_007),
            visitor: Some([203, 0, 113, 9].into()),
            method: "GET",
            host: "shop.example",
            path,
            status: Some(200),
            bytes: 512,
            took: Duration::from_millis(12),
            instance: None,
        }
    }

    fn open_log(folder: &Path) -> AccessLog {
        AccessLog { folder: folder.to_owned(), ..AccessLog::default() }
    }

    fn read_parts(folder: &Path) -> BTreeMap<PathBuf, String> {
        let paths = fs::read_dir(folder.join("web")).unwrap().map(|entry| entry.unwrap().path());
        paths.map(|path| (path.clone(), fs::read_to_string(path).unwrap())).collect()
    }

    #[tokio::test]
    async fn a_request_is_one_short_line_without_secrets_also_after_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let web = "web".parse().unwrap();
        let instance = FrontEndpoint { host: "10.0.0.2".to_owned(), port: 4000, is_local: false };
        let long = format!("/{}", "a".repeat(100_000));
        for entry in [
            AccessEntry { instance: Some(&instance), host: "ann:hush@shop.example", ..entry("/cart?hush") },
            AccessEntry { visitor: None, status: None, ..entry("/a b\n\x1b[2Jé#hush") },
            entry(&long),
        ] {
            let log = open_log(folder.path());
            log.record(&web, &entry);
            log.flush().await;
        }
        let text = String::from_iter(read_parts(folder.path()).into_values());
        let expected = [
            "203.0.113.9 GET shop.example/cart 200 512B 12ms 10.0.0.2:4000",
            "- GET shop.example/a%20b%0A%1B[2J%C3%A9 - 512B 12ms -",
            &format!("203.0.113.9 GET shop.example{}... 200 512B 12ms -", &long[..MAX_PATH_BYTES]),
        ];
        assert_eq!(text, expected.map(|line| format!("2000-02-29T00:00:00.007Z {line}\n")).concat());
    }

    #[tokio::test]
    async fn a_flood_keeps_to_the_limits_and_what_is_dropped_is_counted() {
        let folder = tempfile::tempdir().unwrap();
        let log = open_log(folder.path());
        let web = "web".parse().unwrap();
        let path = "/a".repeat(250);
        for _ in 0..12 {
            (0..5_000).for_each(|_| log.record(&web, &entry(&path)));
            assert!(lock(&log.buffer).bytes < MAX_SERVICE_BUFFER + 1_000);
            log.flush().await;
        }
        let parts = read_parts(folder.path());
        assert_eq!(parts.len(), KEPT_PARTS);
        assert!(parts.values().all(|text| text.len() as u64 <= PART_BYTES));
        let newest = parts.values().last().unwrap();
        let dropped: usize = newest.trim_end().rsplit(' ').next().unwrap().parse().unwrap();
        assert_eq!(newest.lines().count() - 1 + dropped, 5_000);
    }

    #[tokio::test]
    async fn a_log_leaves_with_its_service() {
        let folder = tempfile::tempdir().unwrap();
        let log = open_log(folder.path());
        let web: ServiceName = "web".parse().unwrap();
        let services = BTreeMap::from([(web.clone(), RoutedService::default())]);
        for routes in [FrontRoutes { services, ..FrontRoutes::default() }, FrontRoutes::default()] {
            let is_routed = !routes.services.is_empty();
            log.record(&web, &entry("/"));
            log.write_batch(Some(Arc::new(routes))).await;
            assert_eq!(folder.path().join("web").exists(), is_routed);
        }
    }
}
