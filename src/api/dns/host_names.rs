//! Looks up the addresses of endpoints that were registered by name, with the host's own resolver.
//!
//! Stub resolvers do not follow a CNAME, and DNS allows neither two CNAMEs nor one beside addresses. So an answer can list all
//! such endpoints only by their addresses.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::timeout;

/// After this time a name is looked up again, in the background. The resolver does not report a TTL.
const REFRESH_AFTER: Duration = Duration::from_secs(5);
/// How long a query waits for the first lookup of a name. Clients usually retry after one second.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// A name that nobody has asked for in this time is forgotten, so that a rare query does not get very old addresses.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// Each lookup blocks a thread for as long as the resolver takes.
const MAX_LOOKUPS: usize = 16;

struct KnownHost {
    /// `None` until the first lookup has ended.
    addresses: watch::Sender<Option<Vec<IpAddr>>>,
    looked_up_at: Instant,
}

impl KnownHost {
    fn is_being_looked_up(&self) -> bool {
        self.addresses.sender_count() > 1
    }
}

/// The addresses of the host names that clients have asked for lately.
pub(super) struct HostNames {
    known: Mutex<HashMap<String, KnownHost>>,
    lookups: Arc<Semaphore>,
}

impl Default for HostNames {
    fn default() -> Self {
        Self { known: Mutex::default(), lookups: Arc::new(Semaphore::new(MAX_LOOKUPS)) }
    }
}

impl HostNames {
    /// Returns the addresses of a host, or none if they are not known in time.
    pub async fn resolve(&self, host: &str) -> Vec<IpAddr> {
        let mut addresses = self.subscribe(host).await;
        match timeout(FIRST_LOOKUP_TIMEOUT, addresses.wait_for(Option::is_some)).await {
            Ok(Ok(found)) => found.clone().unwrap_or_default(),
            Ok(Err(_)) | Err(_) => Vec::new(),
        }
    }

    async fn subscribe(&self, host: &str) -> watch::Receiver<Option<Vec<IpAddr>>> {
        let is_kept = |it: &KnownHost, age| it.is_being_looked_up() || it.looked_up_at.elapsed() < age;
        let mut known = self.known.lock().await;
        if let Some(recent) = known.get(host).filter(|it| is_kept(it, REFRESH_AFTER)) {
            return recent.addresses.subscribe();
        }
        known.retain(|_, it| is_kept(it, FORGET_AFTER));
        let addresses = known.remove(host).map(|it| it.addresses).unwrap_or_default();
        tokio::spawn(look_up_host(host.to_owned(), addresses.clone(), self.lookups.clone()));
        let receiver = addresses.subscribe();
        known.insert(host.to_owned(), KnownHost { addresses, looked_up_at: Instant::now() });
        receiver
    }
}

async fn look_up_host(host: String, addresses: watch::Sender<Option<Vec<IpAddr>>>, lookups: Arc<Semaphore>) {
    let _permit = lookups.acquire().await;
    let found = tokio::net::lookup_host((host.as_str(), 0)).await;
    addresses.send_modify(|known| match found {
        Ok(found) => *known = Some(found.map(|it| it.ip()).filter(can_be_dialled).collect()),
        // The endpoint is still registered, so a failing resolver must not remove it.
        Err(_) => *known = Some(known.take().unwrap_or_default()),
    });
}

/// Debian maps a host's own name to 127.0.1.1, which is of no use to clients on other hosts.
fn can_be_dialled(address: &IpAddr) -> bool {
    !(address.is_loopback() || address.is_unspecified() || address.is_multicast())
}
