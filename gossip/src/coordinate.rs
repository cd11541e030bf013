//! Network coordinates by Vivaldi (Dabek et al., 2004), with heights, a pull towards the origin (Ledlie et al., 2007) and
//! an offset for what fits no geometry (Lee et al., 2010). All lengths are seconds of round trip.

use std::collections::VecDeque;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};

const DIMENSIONS: usize = 8;
const WORST_ERROR: f64 = 1.5;
/// How far one sample moves the point and its error.
const GAIN: f64 = 0.25;
const LEAST_HEIGHT: f64 = 10e-6;
/// Shorter lengths count as none.
const NEGLIGIBLE: f64 = 1e-6;
/// At this distance from the origin the pull would be one second.
const GRAVITY_RANGE: f64 = 150.0;
const OFFSET_SAMPLES: usize = 20;

/// A member's place in a space in which distance is round-trip time.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Coordinate {
    point: [f64; DIMENSIONS],
    /// The way from the member to the core of the network.
    height: f64,
    offset: f64,
    /// The share by which its estimates have been wrong of late.
    error: f64,
}

impl Coordinate {
    /// The estimated round trip between two members.
    pub fn estimate_rtt(&self, other: &Self) -> Duration {
        Duration::try_from_secs_f64(self.estimate_seconds(other)).unwrap_or_default()
    }

    fn estimate_seconds(&self, other: &Self) -> f64 {
        let geometric = self.measure_way(other);
        Some(geometric + self.offset + other.offset).filter(|sum| *sum > 0.0).unwrap_or(geometric)
    }

    fn measure_way(&self, other: &Self) -> f64 {
        measure_length(&self.subtract(other)) + self.height + other.height
    }

    fn subtract(&self, other: &Self) -> [f64; DIMENSIONS] {
        std::array::from_fn(|axis| self.point[axis] - other.point[axis])
    }

    fn move_away_from(&mut self, other: &Self, step: f64, random: &mut StdRng) {
        let mut direction = self.subtract(other);
        let apart = measure_length(&direction);
        if apart > NEGLIGIBLE {
            self.height = (self.height + (self.height + other.height) * step / apart).max(LEAST_HEIGHT);
        } else {
            direction = std::array::from_fn(|_| random.random_range(-1.0..1.0));
        }
        let scale = step / measure_length(&direction).max(NEGLIGIBLE);
        self.point = std::array::from_fn(|axis| self.point[axis] + direction[axis] * scale);
    }
}

fn measure_length(vector: &[f64; DIMENSIONS]) -> f64 {
    vector.iter().map(|part| part * part).sum::<f64>().sqrt()
}

const ORIGIN: Coordinate =
    Coordinate { point: [0.0; DIMENSIONS], height: LEAST_HEIGHT, offset: 0.0, error: WORST_ERROR };

/// A coordinate in microseconds, which take two bytes each on a LAN. No value of it is infinite or not a number.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct PackedCoordinate([i32; DIMENSIONS], u32, i32, u8);

impl From<Coordinate> for PackedCoordinate {
    fn from(it: Coordinate) -> Self {
        let micros = |seconds: f64| (seconds * 1e6).round() as i32;
        let error = (it.error / WORST_ERROR * 255.0).ceil() as u8;
        Self(it.point.map(micros), micros(it.height).unsigned_abs(), micros(it.offset), error)
    }
}

impl From<PackedCoordinate> for Coordinate {
    fn from(PackedCoordinate(point, height, offset, error): PackedCoordinate) -> Self {
        Self {
            point: point.map(|micros| f64::from(micros) / 1e6),
            height: f64::from(height) / 1e6,
            offset: f64::from(offset) / 1e6,
            error: f64::from(error) / 255.0 * WORST_ERROR,
        }
    }
}

/// A member's own coordinate, moved by what it measures.
pub(crate) struct OwnCoordinate {
    pub(crate) current: Coordinate,
    /// What the geometry left unexplained of the last samples.
    remainders: VecDeque<f64>,
}

impl Default for OwnCoordinate {
    fn default() -> Self {
        Self { current: ORIGIN, remainders: VecDeque::from([0.0; OFFSET_SAMPLES]) }
    }
}

impl OwnCoordinate {
    pub(crate) fn add_sample(&mut self, other: &Coordinate, rtt: Duration, random: &mut StdRng) {
        let own = &mut self.current;
        let rtt = rtt.as_secs_f64().max(NEGLIGIBLE);
        let miss = rtt - own.estimate_seconds(other);
        // The one that is less sure of its place moves more.
        let gain = GAIN * own.error / (own.error + other.error).max(NEGLIGIBLE);
        own.error = (own.error + gain * (miss.abs() / rtt - own.error)).min(WORST_ERROR);
        own.move_away_from(other, gain * miss, random);
        self.remainders.pop_front();
        self.remainders.push_back(rtt - own.measure_way(other));
        own.offset = self.remainders.iter().sum::<f64>() / (2 * OFFSET_SAMPLES) as f64;
        own.move_away_from(&ORIGIN, -(own.estimate_seconds(&ORIGIN) / GRAVITY_RANGE).powi(2), random);
        if !own.estimate_seconds(&ORIGIN).is_finite() {
            *self = Self::default();
        }
    }
}

/// The networks are those of serf's own tests: 25 members, 1,000 rounds.
#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    /// The mean and the worst share by which estimates are wrong, with coordinates sent as on the wire.
    fn find_errors(true_millis: impl Fn(usize, usize) -> f64) -> (f64, f64) {
        let random = &mut StdRng::seed_from_u64(1);
        let mut members: Vec<_> = (0..25).map(|_| OwnCoordinate::default()).collect();
        for own in (0..25).cycle().take(25_000) {
            let other = (own + random.random_range(1..25)) % 25;
            let told = PackedCoordinate::from(members[other].current).into();
            members[own].add_sample(&told, Duration::from_secs_f64(true_millis(own, other) / 1e3), random);
        }
        let pairs = (0..25).flat_map(|a| (0..a).map(move |b| (a, b)));
        let errors = pairs.map(|(a, b)| {
            let estimate = members[a].current.estimate_rtt(&members[b].current).as_secs_f64() * 1e3;
            (estimate / true_millis(a, b) - 1.0).abs()
        });
        errors.fold((0.0, 0.0), |(mean, worst), error| (mean + error / 300.0, error.max(worst)))
    }

    #[test]
    fn members_in_a_grid_find_their_distances() {
        let apart = |a: usize, b: usize| a.abs_diff(b) as f64;
        let (mean, worst) = find_errors(|a, b| 10.0 * apart(a % 5, b % 5).hypot(apart(a / 5, b / 5)));
        assert!(mean <= 0.0016 && worst <= 0.023, "{mean} {worst}");
    }

    #[test]
    fn two_sites_find_their_distances() {
        let (mean, worst) = find_errors(|a, b| if (a <= 12) == (b <= 12) { 1.0 } else { 11.0 });
        // serf's mean is 0.00006, with coordinates that are not rounded to microseconds.
        assert!(mean <= 0.0001 && worst <= 0.00048, "{mean} {worst}");
    }

    #[test]
    fn distances_that_fit_no_geometry_are_still_near() {
        // Evenly spread with a deviation of 10 ms.
        let drawn = |a: usize, b: usize| {
            StdRng::seed_from_u64((a.min(b) * 25 + a.max(b)) as u64).random_range(82.7..117.3)
        };
        let (mean, worst) = find_errors(drawn);
        assert!(mean <= 0.075 && worst <= 0.33, "{mean} {worst}");
    }
}
