//! Clients that write and read keys through every node while faults occur, and record each call with its times for the
//! judge.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_proto::kv_client::KvClient;
use quorate_proto::{PutRequest, RangeRequest};
use rand::RngExt;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use crate::judge::boottime_ns;
use crate::judge::register::{Asked, Breach, Call, Outcome, breaches};
use crate::wait::SOON;

/// The number of keys that all clients share. Each client also has `OWN` keys to itself.
const SHARED: usize = 4;
const OWN: u64 = 50;
/// The timeout of a call. A write that times out has an unknown outcome.
const PATIENCE: Duration = Duration::from_secs(3);
/// The pause between an answer and the next call.
const PAUSE: Duration = Duration::from_millis(40);

type Bearer = MetadataValue<Ascii>;
type Client =
    KvClient<InterceptedService<Channel, Box<dyn FnMut(Request<()>) -> Result<Request<()>, Status> + Send>>>;

/// Nodes that serve clients.
pub trait Served {
    /// The number of nodes.
    fn count(&self) -> usize;
    /// The cluster's secret.
    fn secret(&self) -> String;
    /// Returns a function that a client of node `at` runs on its own thread. It makes the node reachable from that
    /// thread, and returns the node's port on loopback.
    fn approach(&self, at: usize) -> impl FnOnce() -> u16 + Send + 'static;
}

/// Running clients, one for each node.
pub struct Clients {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Vec<Call>>>,
}

/// The summary of the clients' calls, with the judge's verdict.
pub struct History {
    /// The number of acknowledged writes.
    pub acknowledged: usize,
    /// The number of writes that were definitely refused.
    pub refused: usize,
    /// The number of writes with an unknown outcome.
    pub unknown: usize,
    /// The number of answered reads.
    pub reads: usize,
    /// The violations of linearizability; empty if the history is correct.
    pub breaches: Vec<Breach>,
}

impl Clients {
    /// Starts one client for each node, each on its own thread.
    pub fn start(cluster: &impl Served) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let threads = (0..cluster.count()).map(|at| {
            let stop = stop.clone();
            beside(cluster, at, async move |client| live(at, client, &stop).await)
        });
        Self { threads: threads.collect(), stop }
    }

    /// Stops the clients, reads every key once more, and checks the whole history. All faults must be healed first.
    pub fn judge(self, cluster: &impl Served) -> History {
        self.stop.store(true, Ordering::Relaxed);
        let mut calls: Vec<Call> = Vec::new();
        for thread in self.threads {
            calls.extend(thread.join().unwrap());
        }
        let mut keys: Vec<String> = calls.iter().map(|call| call.key.clone()).collect();
        keys.sort();
        keys.dedup();
        calls.extend(beside(cluster, 0, async move |client| read_all(keys, client).await).join().unwrap());
        let puts = |which: Outcome| {
            calls
                .iter()
                .filter(|call| matches!(call.asked, Asked::Put(_, outcome) if outcome == which))
                .count()
        };
        let acknowledged = puts(Outcome::Done);
        let refused = puts(Outcome::Refused);
        let unknown = puts(Outcome::Unknown);
        let reads = calls.len() - acknowledged - refused - unknown;
        let breaches = breaches(&calls);
        History { acknowledged, refused, unknown, reads, breaches }
    }
}

/// Runs `act` on its own thread, with a client of node `at`.
fn beside<T: Send + 'static>(
    cluster: &impl Served,
    at: usize,
    act: impl AsyncFnOnce(Client) -> T + Send + 'static,
) -> JoinHandle<T> {
    let bearer = format!("Bearer {}", cluster.secret().trim()).parse().unwrap();
    let approach = cluster.approach(at);
    std::thread::spawn(move || {
        let port = approach();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async { act(client(port, bearer)).await })
    })
}

fn client(port: u16, bearer: Bearer) -> Client {
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).unwrap();
    KvClient::with_interceptor(
        endpoint.connect_timeout(Duration::from_secs(1)).connect_lazy(),
        Box::new(move |mut request: Request<()>| {
            request.metadata_mut().insert("authorization", bearer.clone());
            Ok(request)
        }),
    )
}

async fn live(at: usize, mut client: Client, stop: &AtomicBool) -> Vec<Call> {
    let mut calls = Vec::new();
    for number in 0_u64.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let (key, write) = match number % 8 {
            0 => (format!("own/{at}/{}", number / 8 % OWN), true),
            other => (format!("shared/{}", rand::rng().random_range(0..SHARED)), other % 2 == 0),
        };
        let began = boottime_ns();
        let asked = if write {
            let value = format!("{at}.{number}");
            let outcome = put(&mut client, &key, &value).await;
            Some(Asked::Put(value, outcome))
        } else {
            get(&mut client, &key).await.ok().map(Asked::Get)
        };
        calls.extend(asked.map(|asked| Call { key, asked, began, ended: boottime_ns() }));
        tokio::time::sleep(PAUSE).await;
    }
    calls
}

async fn put(client: &mut Client, key: &str, value: &str) -> Outcome {
    let key = key.to_owned().into();
    let value = value.to_owned().into();
    let request = PutRequest { key, value, ..PutRequest::default() };
    match tokio::time::timeout(PATIENCE, client.put(request)).await {
        Ok(Ok(_)) => Outcome::Done,
        Ok(Err(status)) if refused(&status) => Outcome::Refused,
        Ok(Err(_)) | Err(_) => Outcome::Unknown,
    }
}

/// True if the error guarantees that the write will never take effect. Only these codes do.
fn refused(status: &Status) -> bool {
    let error_code = status.metadata().get("quorate-code").and_then(|code| code.to_str().ok());
    error_code.is_some_and(|code| ["no_quorum", "rejected", "denied", "usage"].contains(&code))
}

async fn get(client: &mut Client, key: &str) -> Result<Option<String>, Status> {
    let request = RangeRequest { key: key.to_owned().into(), limit: 1, ..RangeRequest::default() };
    let answered = tokio::time::timeout(PATIENCE, client.get(request)).await;
    let found = answered.map_err(|_| Status::new(Code::DeadlineExceeded, "given up"))??.into_inner();
    Ok(found.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()))
}

/// Reads the final value of every key.
async fn read_all(keys: Vec<String>, mut client: Client) -> Vec<Call> {
    let mut calls = Vec::new();
    for key in keys {
        let deadline = tokio::time::Instant::now() + SOON;
        loop {
            let began = boottime_ns();
            match get(&mut client, &key).await {
                Ok(found) => {
                    calls.push(Call { key, asked: Asked::Get(found), began, ended: boottime_ns() });
                    break;
                }
                Err(status) => assert!(tokio::time::Instant::now() < deadline, "{key}: {status}"),
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
    calls
}

/// Retries a write through a node until it is acknowledged, and returns the time of the acknowledgement in nanoseconds.
pub fn await_write(cluster: &impl Served, at: usize, key: &str, value: &str) -> u64 {
    let key = key.to_owned();
    let value = value.to_owned();
    let written = beside(cluster, at, async move |mut client| {
        let deadline = tokio::time::Instant::now() + SOON;
        loop {
            match put(&mut client, &key, &value).await {
                Outcome::Done => return boottime_ns(),
                other => assert!(tokio::time::Instant::now() < deadline, "{key} is not written: {other:?}"),
            }
            tokio::time::sleep(PAUSE).await;
        }
    });
    written.join().unwrap()
}
