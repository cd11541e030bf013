//! The judges check the workloads' own records and the answers that clients received, without any knowledge of the
//! product. All times are nanoseconds of CLOCK_BOOTTIME, which all processes of a host share.

pub mod register;
pub mod runs;
mod wing_gong;

use rustix::time::{ClockId, clock_gettime};

/// Returns CLOCK_BOOTTIME in nanoseconds, the time base of the records.
pub fn boottime_ns() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    u64::try_from(now.tv_sec).unwrap() * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap()
}
