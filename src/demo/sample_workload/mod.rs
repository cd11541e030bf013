//! The built-in workload for demos and tests.
//!
//! It keeps a counter on disk, serves a status page and a health page, and records its start, ticks and stop so that
//! tests can detect overlapping instances. All it knows of the cluster comes from its environment variables.

mod load;

use std::env;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use quorate_host::progress::print_progress;
use quorate_host::standard_streams::{is_standard_stream, open_standard_output};
use rustix::time::{ClockId, clock_gettime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

/// Arguments of `quorate workload`.
#[derive(Debug, Clone, clap::Args)]
pub struct WorkloadArgs {
    /// Serve / and /healthz on this address
    #[arg(long, value_name = "ADDR")]
    pub http: Option<String>,
    /// Keep the counter in this folder
    #[arg(long, value_name = "DIR", env = "QUORATE_STATE_DIR")]
    pub state: Option<PathBuf>,
    /// Append a JSON line for the start, each tick and the stop to this file; `-` writes to stdout
    #[arg(long, value_name = "FILE")]
    pub record: Option<PathBuf>,
    /// Ignore SIGTERM and SIGINT
    #[arg(long)]
    pub ignore_sigterm: bool,
    /// Exit with code 1 after this many seconds
    #[arg(long, value_name = "S")]
    pub crash_after: Option<f64>,
    /// Exit with code 0 after this many seconds, as a job does
    #[arg(long, value_name = "S")]
    pub finish_after: Option<f64>,
    /// Wait this many seconds before serving requests
    #[arg(long, value_name = "S")]
    pub slow_start: Option<f64>,
    /// Answer each request for / after about this many seconds
    #[arg(long, value_name = "S")]
    pub answer_after: Option<f64>,
    /// Print a numbered line with this text every second
    #[arg(long, value_name = "TEXT")]
    pub progress: Option<String>,
    /// Report unhealthy after this many seconds
    #[arg(long, value_name = "S")]
    pub unhealthy_after: Option<f64>,
    /// Hold this much memory
    #[arg(long, value_name = "MIB")]
    pub memory: Option<usize>,
    /// Vary CPU and memory usage in cycles of this many seconds
    #[arg(long, value_name = "S")]
    pub wave: Option<f64>,
    /// Keep this much data in the state folder
    #[arg(long, value_name = "MIB", requires = "state")]
    pub state_size: Option<u32>,
    /// Fail instead of finishing if the stored counter is larger, as a migration to a smaller type does
    #[arg(long, value_name = "N", requires = "finish_after")]
    pub max_counter: Option<u64>,
    /// Check the health of the running instance with the same environment, instead of running a workload
    #[arg(long)]
    pub check: bool,
}

/// The name of the file in an instance's folder that holds its listening address.
pub(crate) const ADDRESS_FILE: &str = "http";
/// The only data of an instance, in its state folder.
pub(crate) const COUNTER_FILE: &str = "counter";

const TICK_INTERVAL: Duration = Duration::from_millis(10);

/// A record file larger than this is rotated to FILE.1, so that it never fills a disk.
const MAX_RECORD_BYTES: u64 = 64 << 20;

/// Runs the workload until it is stopped or crashes as its arguments request. Returns the exit code.
pub fn run(args: &WorkloadArgs) -> anyhow::Result<u8> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    if args.check {
        return runtime
            .block_on(async { timeout(Duration::from_secs(2), check_health()).await })?
            .map(|()| 0);
    }
    runtime.block_on(run_until_stopped(args))
}

/// The file in which an instance writes its listening address, so that `--check` can find a dynamically chosen port.
fn address_file() -> Option<PathBuf> {
    env::var_os("QUORATE_INSTANCE_DIR").map(|folder| PathBuf::from(folder).join(ADDRESS_FILE))
}

/// Asks the instance with the same folder for its health.
async fn check_health() -> anyhow::Result<()> {
    let file = address_file().context("QUORATE_INSTANCE_DIR is not set; --check runs as a health probe")?;
    let address = fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
    let stream = TcpStream::connect(address.trim()).await;
    let mut stream = stream.with_context(|| format!("cannot reach {address}"))?;
    stream.write_all(b"GET /healthz HTTP/1.1\r\nconnection: close\r\n\r\n").await?;
    let mut answer = String::new();
    (&mut stream).take(4_096).read_to_string(&mut answer).await?;
    let status = answer.lines().next().unwrap_or("no answer").to_owned();
    anyhow::ensure!(status.contains(" 200 "), "{address} says {status}");
    println!("{address} says {status}");
    Ok(())
}

async fn run_until_stopped(args: &WorkloadArgs) -> anyhow::Result<u8> {
    let begun = Instant::now();
    let since = |seconds: Option<f64>| seconds.map(|seconds| begun + to_duration(seconds));
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut record = WorkloadRecord::open(args.record.as_deref())?;
    record.write_event("start")?;
    let mut counter = Counter::open(args.state.as_deref())?;
    let stored = counter.value;
    // Fill the buffer with ones, so that every page is really allocated.
    let held = vec![1_u8; args.memory.unwrap_or(0) << 20];
    println!("{} started with the counter at {}", record.identity_value("QUORATE_INSTANCE"), counter.value);
    if let Some((folder, mib)) = args.state.as_deref().zip(args.state_size)
        && let Err(error) = load::fill_state(folder, mib)
    {
        print_progress(&format!("goes on without its {mib} MiB of state: {error}"));
    }
    if let Some(period) = args.wave.map(to_duration) {
        std::thread::spawn(move || load::make_waves(period));
    }
    if let Some(text) = args.progress.clone() {
        tokio::spawn(print_parts(text));
    }
    let ready = since(args.slow_start).unwrap_or(begun);
    let crash = since(args.crash_after);
    let finish = since(args.finish_after);
    let unhealthy = since(args.unhealthy_after);
    let mut listener = None;
    let mut tick = interval(TICK_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = tick.tick() => {
                record.write_event("tick")?;
                counter.increment()?;
                if finish.is_some_and(|finish| finish <= Instant::now()) {
                    if let Some(max) = args.max_counter.filter(|max| stored > *max) {
                        println!("the counter {stored} does not fit its new type, which ends at {max}");
                        return Ok(1);
                    }
                    println!("done");
                    return record.write_event("stop").map(|()| 0);
                }
                if listener.is_none() && ready <= Instant::now() && let Some(address) = &args.http {
                    let bound = TcpListener::bind(address).await;
                    let bound = bound.with_context(|| format!("cannot listen on {address}"))?;
                    if let Some(file) = address_file() {
                        // Only --check and visitors need this file, so a failure to write it is not fatal.
                        let _ = fs::write(file, bound.local_addr()?.to_string());
                    }
                    listener = Some(bound);
                }
                if crash.is_some_and(|at| at <= Instant::now()) {
                    print_progress(&format!("crashing as told, with {} MiB held", held.len() >> 20));
                    return Ok(1);
                }
            }
            accepted = accept_connection(listener.as_ref()) => {
                if let Ok((stream, _)) = accepted {
                    let healthy = unhealthy.is_none_or(|at| Instant::now() < at);
                    let page = status_page(&record, counter.value);
                    let delay = args.answer_after.map(|mean| to_duration(mean * (0.5 + rand::random::<f64>())));
                    let limit = Duration::from_secs(2).saturating_add(delay.unwrap_or_default());
                    tokio::spawn(timeout(limit, answer_request(stream, healthy, page, delay)));
                }
            }
            _ = terminate.recv() => if !args.ignore_sigterm { break },
            _ = interrupt.recv() => if !args.ignore_sigterm { break },
        }
    }
    record.write_event("stop")?;
    println!("{} stopped with the counter at {}", record.identity_value("QUORATE_INSTANCE"), counter.value);
    Ok(0)
}

async fn print_parts(text: String) {
    for part in 1..u64::MAX {
        println!("{text}: part {part}");
        sleep(Duration::from_secs(1)).await;
    }
}

fn to_duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or(Duration::ZERO)
}

async fn accept_connection(
    listener: Option<&TcpListener>,
) -> std::io::Result<(TcpStream, std::net::SocketAddr)> {
    let accepted = match listener {
        Some(listener) => listener.accept().await,
        None => std::future::pending().await,
    };
    if accepted.is_err() {
        // Out of descriptors, most likely: trying again at once would only spin.
        sleep(TICK_INTERVAL).await;
    }
    accepted
}

fn status_page(record: &WorkloadRecord, counter: u64) -> String {
    let identity = |name| record.identity_value(name).to_owned();
    serde_json::json!({
        "service": identity("QUORATE_SERVICE"),
        "instance": identity("QUORATE_INSTANCE"),
        "node": identity("QUORATE_NODE"),
        "token": identity("QUORATE_FENCING_TOKEN"),
        "pid": std::process::id(),
        "counter": counter,
    })
    .to_string()
}

async fn answer_request(
    mut stream: TcpStream,
    healthy: bool,
    page: String,
    delay: Option<Duration>,
) -> std::io::Result<()> {
    let mut head = Vec::new();
    let mut chunk = [0_u8; 1_024];
    while !head.windows(4).any(|end| end == b"\r\n\r\n") {
        let count = stream.read(&mut chunk).await?;
        if count == 0 || head.len() > 16 * 1_024 {
            return Ok(());
        }
        head.extend_from_slice(&chunk[..count]);
    }
    let path = head.split(|byte| *byte == b' ').nth(1).unwrap_or_default();
    let (status, body) = match path {
        b"/healthz" if healthy => ("200 OK", "ok\n".to_owned()),
        b"/healthz" => ("503 Service Unavailable", "unhealthy as told\n".to_owned()),
        b"/" => {
            if let Some(delay) = delay {
                sleep(delay).await;
            }
            ("200 OK", page + "\n")
        }
        _ => ("404 Not Found", "try / or /healthz\n".to_owned()),
    };
    let head = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n", body.len());
    stream.write_all((head + &body).as_bytes()).await?;
    stream.shutdown().await
}

/// Counts ticks over all runs that shared the state folder.
struct Counter {
    value: u64,
    file: Option<File>,
}

impl Counter {
    fn open(folder: Option<&Path>) -> anyhow::Result<Self> {
        let Some(folder) = folder else { return Ok(Self { value: 0, file: None }) };
        fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
        let path = folder.join(COUNTER_FILE);
        let file = OpenOptions::new().create(true).truncate(false).read(true).write(true).open(&path);
        let file = file.with_context(|| format!("cannot open {}", path.display()))?;
        let value = fs::read_to_string(&path)?.trim().parse().unwrap_or(0);
        Ok(Self { value, file: Some(file) })
    }

    /// Stores the counter with one small fixed-width write, so that a kill never leaves half a number.
    fn increment(&mut self) -> anyhow::Result<()> {
        self.value += 1;
        if let Some(file) = &self.file {
            file.write_all_at(format!("{:020}\n", self.value).as_bytes(), 0)
                .context("cannot keep the counter")?;
        }
        Ok(())
    }
}

/// The file in which this process records its start, ticks and stop.
struct WorkloadRecord {
    identity: serde_json::Map<String, serde_json::Value>,
    path: Option<PathBuf>,
    file: Option<File>,
    lines: u32,
}

impl WorkloadRecord {
    const IDENTITY_VARIABLES: [(&'static str, &'static str); 4] = [
        ("service", "QUORATE_SERVICE"),
        ("instance", "QUORATE_INSTANCE"),
        ("node", "QUORATE_NODE"),
        ("token", "QUORATE_FENCING_TOKEN"),
    ];

    fn open(path: Option<&Path>) -> anyhow::Result<Self> {
        let identity = Self::IDENTITY_VARIABLES
            .iter()
            .map(|(field, name)| ((*field).to_owned(), env::var(name).unwrap_or_default().into()))
            .collect();
        let mut record = Self { identity, path: path.map(Path::to_path_buf), file: None, lines: 0 };
        record.reopen()?;
        Ok(record)
    }

    fn reopen(&mut self) -> anyhow::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        if is_standard_stream(path) {
            self.file = Some(open_standard_output()?);
            return Ok(());
        }
        if let Some(above) = path.parent() {
            fs::create_dir_all(above).with_context(|| format!("cannot make {}", above.display()))?;
        }
        if fs::metadata(path).is_ok_and(|meta| meta.len() > MAX_RECORD_BYTES) {
            let mut older = path.as_os_str().to_owned();
            older.push(".1");
            fs::rename(path, older)?;
        }
        let file = OpenOptions::new().create(true).append(true).open(path);
        self.file = Some(file.with_context(|| format!("cannot open {}", path.display()))?);
        Ok(())
    }

    fn identity_value(&self, variable: &str) -> &str {
        let field = Self::IDENTITY_VARIABLES
            .iter()
            .find(|(_, name)| *name == variable)
            .map_or("", |(field, _)| *field);
        self.identity.get(field).and_then(|value| value.as_str()).unwrap_or_default()
    }

    /// Appends an event with a single write, so that lines from several processes in one file never interleave.
    fn write_event(&mut self, event: &str) -> anyhow::Result<()> {
        self.lines += 1;
        if self.lines.is_multiple_of(1_000) {
            self.reopen()?;
        }
        let Some(file) = self.file.as_mut() else { return Ok(()) };
        let now = clock_gettime(ClockId::Boottime);
        let mut line = self.identity.clone();
        line.insert("event".to_owned(), event.into());
        line.insert("pid".to_owned(), std::process::id().into());
        line.insert("boottime_ns".to_owned(), (now.tv_sec * 1_000_000_000 + now.tv_nsec).into());
        let text = serde_json::Value::Object(line).to_string() + "\n";
        file.write_all(text.as_bytes()).context("cannot write the record")
    }
}
