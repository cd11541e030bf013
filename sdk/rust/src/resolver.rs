//! Follows who offers a service, and spreads calls over them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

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
}

/// The endpoints of one service. While no node answers, the last known ones stay.
pub struct Resolver {
    listing: Arc<Mutex<Listing>>,
    turn: AtomicUsize,
}

impl Client {
    /// Looks a service up, and follows it until the resolver is dropped. It need not be deployed yet.
    pub fn resolve_service(&self, service: &str) -> Result<Resolver, Error> {
        check_name(service)?;
        let (client, path) = (self.detach(), format!("catalogue/{service}"));
        let listing = Arc::new(Mutex::new(client.call_any(&path, None, CALL_TIMEOUT)?));
        let followed = Arc::downgrade(&listing);
        std::thread::spawn(move || follow_listing(&client, &path, &followed));
        Ok(Resolver { listing, turn: AtomicUsize::new(std::process::id() as usize) })
    }
}

fn follow_listing(client: &Client, path: &str, followed: &Weak<Mutex<Listing>>) {
    let mut failures = 0;
    while let Some(listing) = followed.upgrade() {
        let index = if failures == 0 { lock(&listing).index.clone() } else { String::new() };
        match client.call_node::<Listing>(
            &format!("{path}?index={index}&wait_ms={}", WAIT.as_millis()),
            None,
            WAIT + CALL_TIMEOUT,
        ) {
            Ok(new) if !new.stale => (*lock(&listing), failures) = (new, 0),
            // What a node knows that is cut off may be older than what is known here.
            answer => {
                if answer.is_ok() {
                    client.switch_node();
                }
                (lock(&listing).stale, failures) = (true, failures + 1);
                std::thread::sleep(RETRY_DELAY * (failures / client.node_count()).min(10) as u32);
            }
        }
    }
}

impl Resolver {
    /// All of them.
    pub fn list_endpoints(&self) -> Vec<Endpoint> {
        lock(&self.listing).endpoints.clone()
    }

    /// Is no node heard that has a quorum?
    pub fn is_stale(&self) -> bool {
        lock(&self.listing).stale
    }

    /// Each in turn.
    pub fn pick_endpoint(&self) -> Option<Endpoint> {
        let all = &lock(&self.listing).endpoints;
        all.get(self.turn.fetch_add(1, Ordering::Relaxed).checked_rem(all.len())?).cloned()
    }

    /// The same one for a key, for as long as that is listed; the cluster's `near` and the Python SDK choose alike.
    pub fn pick_endpoint_near(&self, key: &str) -> Option<Endpoint> {
        lock(&self.listing).endpoints.iter().max_by_key(|it| weigh_pair(key, &it.id)).cloned()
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
