//! The sums of one service or one host over a step of time. All arithmetic saturates, because the counts come from
//! another account.

use quorate_model::front::{RESPONSE_BOUNDS_MS, RequestCounts};
use serde::{Deserialize, Serialize};

use crate::query::HostPoint;

/// Thousandths of a core, times seconds.
pub(crate) const CPU_TIME: usize = 0;
/// MiB times seconds.
pub(crate) const MEMORY_TIME: usize = 1;
pub(crate) const MEMORY_PEAK: usize = 2;
/// Requests without an error. They are kept apart from errors, so that no rounding gives more errors than requests.
const SUCCESSES: usize = 3;
pub(crate) const ERRORS: usize = 4;
const FIRST_BUCKET: usize = 5;

/// The figures of a service, at the positions above.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ServiceSums(pub(crate) [u64; 18]);

impl ServiceSums {
    /// Takes the share of each count that falls into one step.
    pub(crate) fn of_requests(counts: &RequestCounts, share: impl Fn(u64) -> u64) -> Self {
        let mut sums = Self::default();
        let errors = counts.failures().min(counts.requests);
        sums.0[SUCCESSES] = share(counts.requests - errors);
        sums.0[ERRORS] = share(errors);
        sums.0[FIRST_BUCKET..].copy_from_slice(&counts.buckets.map(share));
        sums
    }

    pub(crate) fn count_requests(&self) -> u64 {
        self.0[SUCCESSES].saturating_add(self.0[ERRORS])
    }

    pub(crate) fn include(&mut self, other: &Self) {
        let peak = self.0[MEMORY_PEAK].max(other.0[MEMORY_PEAK]);
        for (sum, added) in self.0.iter_mut().zip(&other.0) {
            *sum = sum.saturating_add(*added);
        }
        self.0[MEMORY_PEAK] = peak;
    }

    /// A percentile beyond the last bound is given as that bound.
    pub(crate) fn find_p95_ms(&self) -> Option<u32> {
        let buckets = &self.0[FIRST_BUCKET..];
        // In hundredths of a response.
        let mut rank = buckets.iter().map(|count| u128::from(*count)).sum::<u128>() * 95;
        if rank == 0 || self.count_requests() == 0 {
            return None;
        }
        let mut lower = 0;
        for (upper, count) in RESPONSE_BOUNDS_MS.into_iter().zip(buckets) {
            let size = u128::from(*count) * 100;
            if rank <= size {
                return Some(lower as u32 + (u128::from(upper - lower) * rank).div_ceil(size) as u32);
            }
            rank -= size;
            lower = upper;
        }
        Some(lower as u32)
    }

    /// Writes a mask of the figures that are not zero, and then those figures.
    pub(crate) fn encode(&self, bytes: &mut Vec<u8>) {
        let mask = self.0.iter().rev().fold(0, |mask: u64, figure| (mask << 1) | u64::from(*figure != 0));
        write_number(mask, bytes);
        for figure in self.0 {
            if figure != 0 {
                write_number(figure, bytes);
            }
        }
    }

    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mut mask = read_number(bytes)?;
        let mut sums = Self::default();
        while mask != 0 {
            *sums.0.get_mut(mask.trailing_zeros() as usize)? = read_number(bytes)?;
            mask &= mask - 1;
        }
        Some(sums)
    }
}

fn write_number(mut number: u64, bytes: &mut Vec<u8>) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

fn read_number(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for position in 0..10 {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << (7 * position);
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct HostSums {
    seconds: u64,
    /// Percent times seconds.
    cpu_time: u64,
    memory_percent: u8,
    disk_used_mib: u64,
    disk_size_mib: u64,
}

impl HostSums {
    pub(crate) fn of_point(point: HostPoint, seconds: u64) -> Self {
        let HostPoint { cpu_percent, memory_percent, disk_used_mib, disk_size_mib } = point;
        Self {
            seconds,
            cpu_time: u64::from(cpu_percent) * seconds,
            memory_percent,
            disk_used_mib,
            disk_size_mib,
        }
    }

    pub(crate) fn include(&mut self, other: &Self) {
        self.seconds = self.seconds.saturating_add(other.seconds);
        self.cpu_time = self.cpu_time.saturating_add(other.cpu_time);
        self.memory_percent = self.memory_percent.max(other.memory_percent);
        let is_fuller = u128::from(other.disk_used_mib) * u128::from(self.disk_size_mib)
            > u128::from(self.disk_used_mib) * u128::from(other.disk_size_mib);
        if is_fuller || self.disk_size_mib == 0 {
            self.disk_used_mib = other.disk_used_mib;
            self.disk_size_mib = other.disk_size_mib;
        }
    }

    pub(crate) fn to_point(self) -> Option<HostPoint> {
        let Self { seconds, cpu_time, memory_percent, disk_used_mib, disk_size_mib } = self;
        let cpu_percent = cpu_time.saturating_add(seconds / 2).checked_div(seconds)?.min(100) as u8;
        Some(HostPoint { cpu_percent, memory_percent, disk_used_mib, disk_size_mib })
    }
}
