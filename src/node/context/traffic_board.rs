//! The counts of this host's fronts, on their way from a front's status to the node's report.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorate_host::cluster_time::cluster_now;
use quorate_host::lock::lock;
use quorate_host::system::wall_now;
use quorate_model::front::{FrontCounts, MAX_COUNTED_SERVICES, MAX_FRONT_RUNS, TrafficByService};

#[derive(Default)]
pub(crate) struct TrafficBoard {
    /// The newest reading of each run, until the ledger takes it.
    pub(crate) readings: Mutex<BTreeMap<u64, FrontCounts>>,
    pub(crate) reported: Mutex<Option<Arc<TrafficByService>>>,
}

impl TrafficBoard {
    /// The counts come from another account, so their size is checked.
    pub(crate) fn add_reading(&self, mut counts: FrontCounts) {
        counts.convert_from_front(wall_now(), cluster_now());
        let mut readings = lock(&self.readings);
        let has_room = readings.len() < MAX_FRONT_RUNS || readings.contains_key(&counts.run);
        if has_room && (1..=MAX_COUNTED_SERVICES).contains(&counts.services.len()) {
            readings.insert(counts.run, counts);
        }
    }
}
