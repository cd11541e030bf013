//! The listings of the catalogue that somebody uses through this node. The control loop keeps them current, and a change
//! wakes only those who watch that service.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_core::catalogue::{Catalogue, Listing};
use quorate_core::ids::ServiceName;
use quorate_core::observation::Observed;
use quorate_core::state::State;
use tokio::sync::watch;

use super::{NodeContext, lock};

/// Callers by DNS hold nothing between two questions.
const KEPT_UNWATCHED: Duration = Duration::from_secs(10);

struct UsedListing {
    current: watch::Sender<Arc<Listing>>,
    last_used: Instant,
}

#[derive(Default)]
pub(in crate::node) struct UsedListings(Mutex<BTreeMap<ServiceName, UsedListing>>);

impl UsedListings {
    pub fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }

    pub fn update_all(&self, state: &State, observed: &Observed) {
        let mut used = Vec::new();
        lock(&self.0).retain(|name, it| {
            used.push((name.clone(), it.current.clone()));
            it.current.receiver_count() > 0
                || (it.last_used.elapsed() < KEPT_UNWATCHED && !it.current.borrow().endpoints.is_empty())
        });
        let catalogue = Catalogue::new(state, observed);
        for (name, current) in used {
            let new = catalogue.list_service(&name);
            if **current.borrow() != new {
                current.send_replace(Arc::new(new));
            }
        }
    }
}

impl NodeContext {
    pub(in crate::node) async fn watch_listing(&self, service: ServiceName) -> watch::Receiver<Arc<Listing>> {
        if let Some(used) = lock(&self.listings.0).get_mut(&service) {
            used.last_used = Instant::now();
            return used.current.subscribe();
        }
        self.refresh_reports().await;
        let state = self.applied_state();
        let first = Catalogue::new(&state, &self.observe_cluster(&state, self.now())).list_service(&service);
        let used = UsedListing { current: watch::Sender::new(Arc::new(first)), last_used: Instant::now() };
        let changes = lock(&self.listings.0).entry(service).or_insert(used).current.subscribe();
        self.control_wakeup.notify_one();
        changes
    }
}
