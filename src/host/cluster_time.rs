//! The cluster's time in this process. Whatever the cluster stores or compares with a stored time reads it here, not
//! from the host's wall clock.

use std::sync::Mutex;

use quorate_model::cluster_clock::ClusterClock;
use quorate_model::job::AgreedTime;
use quorate_model::units::WallMs;

use crate::lock::lock;
use crate::system::{boot_now, wall_now};

static CLOCK: Mutex<ClusterClock> = Mutex::new(ClusterClock::UNSET);

/// Returns the cluster's time. That is the host's wall time, unless the majority of the voters contradicts it.
pub fn cluster_now() -> WallMs {
    lock(&CLOCK).time(wall_now(), boot_now())
}

/// Sets the cluster's time by the current time of the majority of the voters.
pub fn correct_cluster_time(agreed: AgreedTime) {
    lock(&CLOCK).correct(agreed, wall_now(), boot_now());
}
