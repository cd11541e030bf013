//! Follows who offers a service, and spreads calls over them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

use serde::Deserialize;

use crate::client::{CALL_TIMEOUT, RETRY_DELAY, check_name};
use crate::{Client, Error, lock};

/// How long a node may keep its answer back while nothing changes. One that hangs is noticed only after that.
const WAIT: Duration = Duration::from_secs(5);

/// Where a healthy instance, or a registered program, is reached.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Endpoint {
    /// Such as `web/0`.
    pub id: String,
    /// An address or a name.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// Its tags.
    pub tags: Vec<String>,
    /// What a registered program says of itself.
    pub metadata: String,
}

#[derive(Deserialize)]
struct Listing {
    index: String,
    stale: bool,
    endpoints: Vec<Endpoint>,
    /// True if the endpoints come from an answer that was not stale.
    #[serde(skip)]
    was_current: bool,
}

/// The endpoints of one service. While no node answers, the last known ones stay.
pub struct Resolver {
    follower: Arc<Follower>,
    turn: AtomicUsize,
    /// Takes over in a forked child, which has none of its parent's threads.
    in_child: OnceLock<Box<Resolver>>,
}

/// Keeps one listing current.
struct Follower {
    client: Client,
    path: String,
    listing: Mutex<Listing>,
}

impl Client {
    /// Looks a service up, and follows it until the resolver is dropped. It need not be deployed yet. Fails with
    /// [`Error::Unavailable`] if no node can tell whether the service has endpoints.
    pub fn resolve_service(&self, service: &str) -> Result<Resolver, Error> {
        check_name(service)?;
        let follower = Follower::new(self, format!("catalogue/{service}"), Vec::new());
        let began = Instant::now();
        // A node that has just started knows within a heartbeat or two.
        while began.elapsed() < CALL_TIMEOUT {
            follower.ask_each_node()?;
            if follower.knows_something() {
                return Ok(follower.start());
            }
            std::thread::sleep(RETRY_DELAY * 2);
        }
        Err(Error::Unavailable(format!(
            "no node can tell now where {service} runs; see `quorate catalogue {service}`"
        )))
    }
}

impl Follower {
    fn new(client: &Client, path: String, endpoints: Vec<Endpoint>) -> Self {
        let listing = Listing { index: String::new(), stale: true, endpoints, was_current: false };
        Self { client: client.detach(), path, listing: Mutex::new(listing) }
    }

    fn knows_something(&self) -> bool {
        let listing = lock(&self.listing);
        !listing.stale || !listing.endpoints.is_empty()
    }

    /// Stops at the first current answer. Fails if no node answers.
    fn ask_each_node(&self) -> Result<(), Error> {
        let mut outcome = self.ask_node();
        for _ in 1..self.client.node_count() {
            if lock(&self.listing).stale {
                outcome = outcome.or(self.ask_node());
            }
        }
        outcome
    }

    /// Waits for a change if the listing is current.
    fn ask_node(&self) -> Result<(), Error> {
        let (path, timeout) = match &*lock(&self.listing) {
            Listing { stale: true, .. } => (self.path.clone(), CALL_TIMEOUT),
            Listing { index, .. } => {
                (format!("{}?index={index}&wait_ms={}", self.path, WAIT.as_millis()), WAIT + CALL_TIMEOUT)
            }
        };
        let answer = self.client.call_node::<Listing>(&path, None, timeout);
        let mut known = lock(&self.listing);
        known.stale = true;
        let new = answer?;
        if new.stale {
            self.client.switch_node();
            // A node that is cut off may know less than was known here.
            if new.endpoints.is_empty() || (known.was_current && !known.endpoints.is_empty()) {
                return Ok(());
            }
        }
        *known = Listing { was_current: !new.stale, ..new };
        Ok(())
    }

    fn start(self) -> Resolver {
        let follower = Arc::new(self);
        let followed = Arc::downgrade(&follower);
        std::thread::spawn(move || follow_listing(&followed));
        Resolver { follower, turn: AtomicUsize::new(std::process::id() as usize), in_child: OnceLock::new() }
    }
}

fn follow_listing(followed: &Weak<Follower>) {
    let mut failures = 0;
    while let Some(follower) = followed.upgrade() {
        let is_current = follower.ask_node().is_ok() && !lock(&follower.listing).stale;
        failures = if is_current { 0 } else { failures + 1 };
        std::thread::sleep(RETRY_DELAY * (failures / follower.client.node_count()).min(10) as u32);
    }
}

impl Resolver {
    /// The first call in a forked child waits for the network.
    fn listing(&self) -> &Mutex<Listing> {
        let Follower { client, path, listing } = &*self.follower;
        if !client.is_inherited() {
            return listing;
        }
        let follow_again = || {
            // A lock that was held during the fork is never released here.
            let known = listing.try_lock().map(|it| it.endpoints.clone()).unwrap_or_default();
            let follower = Follower::new(client, path.clone(), known);
            // After a failure, the listing stays stale.
            let _ = follower.ask_each_node();
            Box::new(follower.start())
        };
        self.in_child.get_or_init(follow_again).listing()
    }

    /// All of them.
    pub fn list_endpoints(&self) -> Vec<Endpoint> {
        lock(self.listing()).endpoints.clone()
    }

    /// Is no node heard that has a quorum?
    pub fn is_stale(&self) -> bool {
        lock(self.listing()).stale
    }

    /// Each in turn.
    pub fn pick_endpoint(&self) -> Option<Endpoint> {
        let all = &lock(self.listing()).endpoints;
        all.get(self.turn.fetch_add(1, Ordering::Relaxed).checked_rem(all.len())?).cloned()
    }

    /// The same one for a key, for as long as that is listed; the cluster's `near` and the Python SDK choose alike.
    pub fn pick_endpoint_near(&self, key: &str) -> Option<Endpoint> {
        lock(self.listing()).endpoints.iter().max_by_key(|it| weigh_pair(key, &it.id)).cloned()
    }
}

/// FNV-1a, mixed once more since ids differ in their last byte alone.
fn weigh_pair(key: &str, id: &str) -> u64 {
    let sum =
        key.bytes().chain([0]).chain(id.bytes()).fold(0xcbf2_9ce4_8422_2325_u64, |sum, byte| {
            (sum ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
        });
    (sum ^ (sum >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
