//! Finds hosts on which silence cannot be trusted for the moment and nothing inside them can help: their clock was
//! paused, or guard and twin were frozen or dead within one lease. Only external fencing, or storage that checks
//! tokens, covers this. Such double runs are counted, not judged. Claims that other evidence ended are judged on these
//! hosts too, and so is every deadline.

use crate::sim::host::SimHost;
use crate::sim::invariants::lease::{KILL_MARGIN, LeaseTracker};

/// The indices of the hosts that are excused now.
pub(super) fn excused_hosts(hosts: &[SimHost], leases: &LeaseTracker, now_us: u64) -> Vec<usize> {
    let excused = hosts.iter().filter(|host| {
        let unheld = !were_deadlines_held(host, now_us) && leases.was_armed(host);
        // While it is paused nothing on it runs; when it resumes, its kills take their time.
        let has_just_resumed = host.resumed_at_us.is_some_and(|at| now_us - at <= KILL_MARGIN.0 * 1_000);
        host.paused.is_some() || has_just_resumed || host.may_hold_paused_lease(now_us) || unheld
    });
    excused.map(|host| host.index).collect()
}

/// Were its deadlines enforced without a break for as long as a kill may take?
pub(super) fn were_deadlines_held(host: &SimHost, now_us: u64) -> bool {
    host.deadlines_held_since_us.is_some_and(|since| now_us - since > KILL_MARGIN.0 * 1_000)
}
