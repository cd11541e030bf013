//! This node's own lease.

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;

use quorate_host::lock::lock;
use quorate_model::lease::{Lease, LeaseHolder};
use quorate_model::observation::Strain;

/// The lease that this node holds from the leader, and the lease terms that its guard has confirmed.
pub(crate) struct Leases {
    pub(crate) holder: Mutex<LeaseHolder>,
    /// The number of the lease terms that the guard holds.
    pub(crate) guard_terms: AtomicU64,
    /// Why leases expire or leaders change again and again, if they do.
    pub(crate) strain: Mutex<Option<Strain>>,
}

impl Leases {
    pub(crate) fn current(&self) -> Option<Lease> {
        lock(&self.holder).lease().copied()
    }
}
