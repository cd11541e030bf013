//! Tracks the hosts that recently called this process without TLS.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorate_host::lock::lock;

/// For how long a caller is remembered.
const REMEMBERED: Duration = Duration::from_secs(24 * 3_600);
/// The maximum number of callers that are listed.
const MAX_TOLD: usize = 8;

/// The plaintext callers of this process.
pub(super) static PLAIN_CALLERS: PlainCallers = PlainCallers(Mutex::new(BTreeMap::new()));

/// When each host last called without TLS.
pub(super) struct PlainCallers(Mutex<BTreeMap<IpAddr, Instant>>);

impl PlainCallers {
    /// Records a call. Returns true if it is the first from this host within a day.
    pub(super) fn note(&self, from: IpAddr) -> bool {
        let mut known = lock(&self.0);
        known.retain(|_, at| at.elapsed() < REMEMBERED);
        known.insert(from.to_canonical(), Instant::now()).is_none()
    }

    fn list(&self) -> String {
        let known = lock(&self.0);
        let recent =
            known.iter().filter(|(_, at)| at.elapsed() < REMEMBERED).map(|(from, _)| from.to_string());
        recent.take(MAX_TOLD).collect::<Vec<_>>().join(", ")
    }
}

/// The hosts that called without TLS within the last day, separated by commas.
pub fn plain_callers() -> String {
    PLAIN_CALLERS.list()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_new_once_and_is_listed_by_its_usual_address() {
        let callers = PlainCallers(Mutex::default());
        let [one, again] = ["10.0.0.9", "::ffff:10.0.0.9"].map(|text| text.parse().unwrap());
        assert!(callers.note(one) && !callers.note(again));
        assert_eq!(callers.list(), "10.0.0.9");
    }
}
