//! The connections to the instances of one service, and the line of requests that wait for one.
//!
//! Connections belong to an instance and not to its address, because a port may pass to another service. They are dropped
//! when the instance leaves the routes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_host::lock::lock;
use quorate_model::front::{FrontEndpoint, FrontRoutes};
use quorate_model::ids::ServiceName;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::connection::{HopProtocol, InstanceConnection};
use super::pace::{DialMiss, DialPace};

/// Shorter than the limit of any usual server, such as gunicorn's two seconds, so that no request is sent into a connection
/// that the server is just closing. It also leaves few connections to a host that dies.
const IDLE_LIMIT: Duration = Duration::from_millis(750);
const ERROR_PERIOD: Duration = Duration::from_secs(1);
const REFUSED_PAUSE: Duration = Duration::from_millis(50);

/// A request's place in the line, which it keeps when it is repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LineNumber(u64);

#[derive(Default)]
pub(crate) struct ServicePools {
    by_service: Mutex<BTreeMap<ServiceName, [Arc<ServicePool>; 2]>>,
    arrivals: AtomicU64,
}

impl ServicePools {
    pub(crate) fn set_routes(&self, routes: &FrontRoutes) {
        let mut by_service = lock(&self.by_service);
        for (_, pools) in by_service.extract_if(.., |name, _| !routes.services.contains_key(name)) {
            pools.iter().for_each(|pool| pool.set_endpoints(&[]));
        }
        for (name, service) in &routes.services {
            let pools = by_service.entry(name.clone()).or_insert_with(|| {
                [HopProtocol::Http, HopProtocol::Grpc].map(|protocol| {
                    Arc::new(ServicePool {
                        protocol,
                        has_answered: AtomicBool::new(false),
                        line: Mutex::default(),
                    })
                })
            });
            pools.iter().for_each(|pool| pool.set_endpoints(&service.endpoints));
        }
    }

    pub(super) fn find(&self, service: &ServiceName, protocol: HopProtocol) -> Option<Arc<ServicePool>> {
        lock(&self.by_service).get(service)?.iter().find(|pool| pool.protocol == protocol).cloned()
    }

    pub(super) fn draw_number(&self) -> LineNumber {
        LineNumber(self.arrivals.fetch_add(1, Ordering::Relaxed))
    }
}

/// Names an instance by this very allocation. An endpoint that leaves and returns is another instance.
type InstanceKey = Arc<FrontEndpoint>;

struct PooledInstance {
    key: InstanceKey,
    /// With the time of their last use, the newest last.
    idle: Vec<(Instant, InstanceConnection)>,
    open_requests: usize,
    attempts: usize,
    pace: DialPace,
    /// When the present period began, and the server errors in it.
    errors: (Instant, usize),
}

impl PooledInstance {
    /// An instance that fails at once has no open requests, and would attract all of them. So its errors count too.
    fn measure_load(&self) -> usize {
        let (since, errors) = self.errors;
        self.open_requests
            + self.attempts
            + if errors > 0 && since.elapsed() < ERROR_PERIOD { errors } else { 0 }
    }

    fn take_idle(&mut self, now: Instant) -> Option<InstanceConnection> {
        while let Some((used, connection)) = self.idle.pop() {
            if now < used + IDLE_LIMIT && connection.is_ready() {
                return Some(connection);
            }
        }
        None
    }
}

#[derive(Default)]
struct RequestLine {
    waiting: BTreeMap<LineNumber, oneshot::Sender<(InstanceKey, InstanceConnection)>>,
    instances: Vec<PooledInstance>,
    /// Lets instances with equal loads take turns.
    turn: usize,
    is_swept: bool,
}

impl RequestLine {
    fn find_index(&self, key: &InstanceKey) -> Option<usize> {
        self.instances.iter().position(|instance| Arc::ptr_eq(&instance.key, key))
    }

    /// Gives the connection to the request that has waited longest. Returns the connection if none waits.
    fn hand_over(&mut self, index: usize, connection: InstanceConnection) -> Option<InstanceConnection> {
        let Some((_, first)) = self.waiting.pop_first() else { return Some(connection) };
        let instance = &mut self.instances[index];
        instance.open_requests += usize::from(first.send((instance.key.clone(), connection)).is_ok());
        None
    }

    /// The requests for which no connection is probably on its way.
    fn count_unserved(&self) -> usize {
        let hopeful = self.instances.iter().filter(|instance| !instance.pace.has_missed());
        self.waiting.len().saturating_sub(hopeful.map(|instance| instance.attempts).sum())
    }

    /// The least busy instance that can take a request now. One that has missed comes last, and only with a kept connection.
    fn choose_instance(&mut self) -> Option<usize> {
        self.turn = self.turn.wrapping_add(1);
        let count = self.instances.len();
        let in_turn = (0..count).map(|offset| (self.turn % count + offset) % count);
        let usable = in_turn.filter(|index| {
            let PooledInstance { idle, attempts, pace, .. } = &self.instances[*index];
            !idle.is_empty() || (!pace.has_missed() && *attempts < pace.allowed_attempts())
        });
        usable.min_by_key(|index| {
            let instance = &self.instances[*index];
            (instance.pace.has_missed(), instance.measure_load())
        })
    }
}

pub(super) struct ServicePool {
    protocol: HopProtocol,
    has_answered: AtomicBool,
    line: Mutex<RequestLine>,
}

impl ServicePool {
    pub(super) fn confirm_protocol(&self) {
        self.has_answered.store(true, Ordering::Relaxed);
    }

    pub(super) fn may_lack_protocol(&self) -> bool {
        self.protocol == HopProtocol::Grpc && !self.has_answered.load(Ordering::Relaxed)
    }

    fn set_endpoints(self: &Arc<Self>, endpoints: &[FrontEndpoint]) {
        let mut line = lock(&self.line);
        line.instances.retain(|instance| endpoints.contains(&instance.key));
        for endpoint in endpoints {
            if line.instances.iter().all(|instance| *instance.key != *endpoint) {
                let key = Arc::new(endpoint.clone());
                let pace = DialPace::default();
                line.instances.push(PooledInstance {
                    key,
                    idle: Vec::new(),
                    open_requests: 0,
                    attempts: 0,
                    pace,
                    errors: (Instant::now(), 0),
                });
            }
        }
        self.serve_line(&mut line);
    }

    pub(super) fn join_line(self: &Arc<Self>, number: LineNumber) -> PlaceInLine {
        let (sender, turn) = oneshot::channel();
        let mut line = lock(&self.line);
        line.waiting.insert(number, sender);
        self.serve_line(&mut line);
        // While other instances take all requests, nothing else would find out that this one is back.
        let now = Instant::now();
        for instance in &mut line.instances {
            if instance.pace.has_missed() && instance.attempts == 0 && instance.pace.has_recovered(now) {
                self.begin_attempt(instance);
            }
        }
        PlaceInLine { pool: self.clone(), number, turn }
    }

    /// Until when a request that arrived at `began` has reason to wait. `None` if there is no instance.
    pub(super) fn find_patience(&self, began: Instant) -> Option<Instant> {
        lock(&self.line).instances.iter().map(|instance| instance.pace.find_patience(began)).max()
    }

    fn serve_line(self: &Arc<Self>, line: &mut RequestLine) {
        while line.count_unserved() > 0 {
            let Some(index) = line.choose_instance() else {
                let untried = |instance: &&mut PooledInstance| instance.attempts == 0;
                line.instances.iter_mut().filter(untried).for_each(|instance| self.begin_attempt(instance));
                return;
            };
            let instance = &mut line.instances[index];
            if instance.idle.is_empty() {
                self.begin_attempt(instance);
            } else if let Some(connection) = instance.take_idle(Instant::now()) {
                line.hand_over(index, connection);
            }
        }
    }

    fn begin_attempt(self: &Arc<Self>, instance: &mut PooledInstance) {
        instance.attempts += 1;
        tokio::spawn(self.clone().connect(instance.key.clone(), instance.pace.timeout()));
    }

    async fn connect(self: Arc<Self>, key: InstanceKey, limit: Duration) {
        let began = Instant::now();
        let outcome = InstanceConnection::open(&key, self.protocol, limit).await;
        if let Err(miss) = outcome {
            self.change_instance(&key, |line, index| {
                line.instances[index].pace.add_miss(miss, Instant::now());
            });
            // An error can come at once, and the next attempt must not.
            sleep_until(began + if miss == DialMiss::Refused { REFUSED_PAUSE } else { limit }).await;
        }
        self.change_instance(&key, |line, index| {
            let has_queue = line.waiting.len() > 1;
            let instance = &mut line.instances[index];
            instance.attempts -= 1;
            if let Ok(connection) = outcome {
                instance.pace.add_success(began.elapsed(), has_queue, Instant::now());
                // A connection that no request needs is closed. A server with one thread would wait on it.
                line.hand_over(index, connection);
            }
        });
    }

    /// Does nothing if the instance has left the routes.
    fn change_instance(self: &Arc<Self>, key: &InstanceKey, change: impl FnOnce(&mut RequestLine, usize)) {
        let mut line = lock(&self.line);
        if let Some(index) = line.find_index(key) {
            change(&mut line, index);
            self.serve_line(&mut line);
        }
    }

    fn end_request(self: &Arc<Self>, key: &InstanceKey, kept: Option<InstanceConnection>) {
        self.change_instance(key, |line, index| {
            line.instances[index].open_requests -= 1;
            let Some(connection) = kept else { return };
            let now = Instant::now();
            line.instances[index].pace.add_sign(now);
            if let Some(connection) = line.hand_over(index, connection) {
                line.instances[index].idle.push((now, connection));
                if !std::mem::replace(&mut line.is_swept, true) {
                    tokio::spawn(self.clone().sweep_idle());
                }
            }
        });
    }

    /// Ends with the last idle connection, so that an idle front does not wake up.
    async fn sweep_idle(self: Arc<Self>) {
        loop {
            sleep(IDLE_LIMIT / 3).await;
            let mut line = lock(&self.line);
            for instance in &mut line.instances {
                instance.idle.retain(|(used, _)| used.elapsed() < IDLE_LIMIT);
            }
            if line.instances.iter().all(|instance| instance.idle.is_empty()) {
                line.is_swept = false;
                return;
            }
        }
    }
}

/// A request leaves the line when this is dropped.
pub(super) struct PlaceInLine {
    pool: Arc<ServicePool>,
    number: LineNumber,
    turn: oneshot::Receiver<(InstanceKey, InstanceConnection)>,
}

impl PlaceInLine {
    pub(super) fn take_turn(&mut self) -> Option<(InstanceUse, InstanceConnection)> {
        let (key, connection) = self.turn.try_recv().ok()?;
        Some((InstanceUse { pool: self.pool.clone(), key, kept: None }, connection))
    }

    /// Returns `None` if it is not yet this request's turn after `limit`.
    pub(super) async fn await_turn(&mut self, limit: Duration) -> Option<(InstanceUse, InstanceConnection)> {
        let (key, connection) = timeout(limit, &mut self.turn).await.ok()?.ok()?;
        Some((InstanceUse { pool: self.pool.clone(), key, kept: None }, connection))
    }
}

impl Drop for PlaceInLine {
    fn drop(&mut self) {
        // A turn that has come but was not taken ends here.
        if self.take_turn().is_none() {
            lock(&self.pool.line).waiting.remove(&self.number);
        }
    }
}

/// Counts as an open request of the instance until it is dropped.
pub(super) struct InstanceUse {
    pool: Arc<ServicePool>,
    key: InstanceKey,
    kept: Option<InstanceConnection>,
}

impl InstanceUse {
    pub(super) fn endpoint(&self) -> Arc<FrontEndpoint> {
        self.key.clone()
    }

    pub(super) fn count_error(&self) {
        self.pool.change_instance(&self.key, |line, index| {
            let (since, errors) = line.instances[index].errors;
            line.instances[index].errors =
                if since.elapsed() < ERROR_PERIOD { (since, errors + 1) } else { (Instant::now(), 1) };
        });
    }

    /// The answer is complete, so the connection may carry another request.
    pub(super) fn finish(mut self, mut connection: InstanceConnection) {
        if connection.is_ready() {
            self.kept = Some(connection);
            return;
        }
        tokio::spawn(async move {
            if timeout(IDLE_LIMIT, connection.await_ready()).await == Ok(true) {
                self.kept = Some(connection);
            }
            drop(self);
        });
    }

    /// The connection broke without an answer. The instance's other connections are probably no better.
    pub(super) fn fail(self) {
        self.pool.change_instance(&self.key, |line, index| {
            let instance = &mut line.instances[index];
            instance.idle.clear();
            instance.pace.add_miss(DialMiss::Broken, Instant::now());
        });
    }
}

impl Drop for InstanceUse {
    fn drop(&mut self) {
        self.pool.end_request(&self.key, self.kept.take());
    }
}
