//! The catalogue listings that clients use through this node. The control loop keeps them current, and a change wakes
//! only the watchers of that service.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_host::lock::lock;
use quorate_model::ids::ServiceName;
use quorate_model::observation::Observed;
use quorate_state::State;
use quorate_state::catalogue::{Catalogue, Listing};
use tokio::sync::watch;

use super::NodeContext;

/// How long a listing is kept without a watcher. DNS clients hold no subscription between two queries.
const KEPT_UNWATCHED: Duration = Duration::from_secs(10);

impl NodeContext {
    /// Returns the catalogue. A node that returns hears of the quorum before it has applied the log, and must not deny
    /// what was registered in its absence.
    pub(crate) fn open_catalogue<'a>(&self, state: &'a State, observed: &'a Observed) -> Catalogue<'a> {
        let is_catching_up = if observed.raft.leading {
            let status = self.replica.status.borrow();
            // Until a leader has applied an entry of its own term, it may lack those of its predecessor.
            status.applied_term != status.term
        } else {
            self.replica.raft.member().is_ok()
                && state.revision.0 < lock(&self.node_reports).revision_at_return
        };
        Catalogue::new(state, observed).while_catching_up(is_catching_up)
    }
}

struct UsedListing {
    current: watch::Sender<Arc<Listing>>,
    last_used: Instant,
}

#[derive(Default)]
pub(crate) struct UsedListings(Mutex<BTreeMap<ServiceName, UsedListing>>);

impl UsedListings {
    pub fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }

    /// Returns the changes of a listing that is already in use.
    pub fn subscribe(&self, service: &ServiceName) -> Option<watch::Receiver<Arc<Listing>>> {
        let mut listings = lock(&self.0);
        let used = listings.get_mut(service)?;
        used.last_used = Instant::now();
        Some(used.current.subscribe())
    }

    /// Starts keeping a listing current, unless another caller has just done so.
    pub fn insert(&self, service: ServiceName, first: Listing) -> watch::Receiver<Arc<Listing>> {
        let used = UsedListing { current: watch::Sender::new(Arc::new(first)), last_used: Instant::now() };
        lock(&self.0).entry(service).or_insert(used).current.subscribe()
    }

    pub fn update_all(&self, catalogue: &Catalogue<'_>) {
        let mut used = Vec::new();
        lock(&self.0).retain(|name, listing| {
            used.push((name.clone(), listing.current.clone()));
            listing.current.receiver_count() > 0
                || (listing.last_used.elapsed() < KEPT_UNWATCHED
                    && !listing.current.borrow().endpoints.is_empty())
        });
        for (name, current) in used {
            let new = catalogue.list_service(&name);
            if **current.borrow() != new {
                current.send_replace(Arc::new(new));
            }
        }
    }
}
