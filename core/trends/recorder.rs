//! Turns the samples of one node process into blocks.
//!
//! The last few minutes are a small block of their own, which is cheap to store and send after each sample. Every five
//! minutes, a block of the whole hour so far replaces it.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_model::front::{MAX_COUNTED_SERVICES, RequestCounts};
use quorate_model::ids::{NodeId, ServiceName};

use crate::block::{SECTION_SPANS, TrendBlock, TrendBlockHead, TrendBlockId, TrendSection};
use crate::cells::{CPU_TIME, HostSums, MEMORY_PEAK, MEMORY_TIME, ServiceSums};
use crate::query::{HostPoint, TrendSpan};

const TAIL_SECONDS: u64 = 300;
/// The most services whose load a host records in one hour. Services with requests have room beyond that.
const MAX_LOADS: usize = 500;

/// What the instances of one service use on one host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TrendLoad {
    /// Thousandths of a core.
    pub cpu: u32,
    pub memory_mib: u64,
}

/// What a host has measured since its previous sample.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrendSample {
    pub requests: BTreeMap<ServiceName, RequestCounts>,
    pub loads: BTreeMap<ServiceName, TrendLoad>,
    pub host: Option<HostPoint>,
}

/// A block that still takes samples. Its series are ordered by minute.
struct OpenTrendBlock {
    head: TrendBlockHead,
    host: Vec<(u8, HostSums)>,
    services: BTreeMap<ServiceName, Vec<(u8, ServiceSums)>>,
}

pub struct TrendRecorder {
    node: NodeId,
    run: u64,
    samples: u64,
    hour: Option<OpenTrendBlock>,
    tail: Option<OpenTrendBlock>,
    finished: Vec<TrendBlock>,
}

impl TrendRecorder {
    /// No other recorder may ever have the same `run`.
    pub fn new(node: NodeId, run: u64) -> Self {
        Self { node, run, samples: 0, hour: None, tail: None, finished: Vec::new() }
    }

    /// Spreads a sample evenly over a time, given in seconds since 1970. At most the last week of that time is used.
    pub fn record(&mut self, seconds: Range<u64>, sample: &TrendSample) {
        let end = seconds.end.max(1);
        let start = seconds.start.clamp(end.saturating_sub(TrendSpan::Week.length().0 / 1_000), end - 1);
        let count_until = |count: u64, second: u64| {
            (u128::from(count) * u128::from(second - start) / u128::from(end - start)) as u64
        };
        let mut from = start;
        while from < end {
            let until = end.min((from / 60 + 1) * 60);
            if (from, until) == (start, end) {
                self.record_in_minute(from..until, sample, |count| count);
            } else {
                self.record_in_minute(from..until, sample, |count| {
                    count_until(count, until) - count_until(count, from)
                });
            }
            from = until;
        }
    }

    fn record_in_minute(
        &mut self,
        seconds: Range<u64>,
        sample: &TrendSample,
        share: impl Fn(u64) -> u64 + Copy,
    ) {
        self.samples += 1;
        let id = TrendBlockId {
            hour: (seconds.start / 3_600) as u32,
            run: self.run,
            first: self.samples,
            last: self.samples,
        };
        if let Some(ended) = self.hour.take_if(|open| open.head.id.hour != id.hour) {
            self.finished.push(ended.encode());
            self.tail = None;
        }
        let minute = (seconds.start / 60 % 60) as u8;
        let length = seconds.end - seconds.start;
        for open in [&mut self.hour, &mut self.tail] {
            let open = open.get_or_insert_with(|| OpenTrendBlock::new(id, self.node.clone()));
            open.head.id.last = id.last;
            open.head.until_second = seconds.end;
            let recorded = &mut open.head.seconds[usize::from(minute)];
            *recorded = (*recorded + length as u8).min(60);
            if let Some(host) = sample.host {
                find_step(&mut open.host, minute).include(&HostSums::of_point(host, length));
            }
            for (name, counts) in &sample.requests {
                open.include(
                    name,
                    minute,
                    &ServiceSums::of_requests(counts, share),
                    MAX_LOADS + MAX_COUNTED_SERVICES,
                );
            }
            for (name, load) in &sample.loads {
                let mut sums = ServiceSums::default();
                sums.0[CPU_TIME] = u64::from(load.cpu) * length;
                sums.0[MEMORY_TIME] = load.memory_mib.saturating_mul(length);
                // A peak of 0 means that nothing was measured.
                sums.0[MEMORY_PEAK] = load.memory_mib.max(1);
                open.include(name, minute, &sums, MAX_LOADS);
            }
        }
    }

    /// Returns blocks that hold all samples since the previous call.
    pub fn take_blocks(&mut self) -> Vec<TrendBlock> {
        let is_long = self.tail.take_if(|tail| tail.count_seconds() >= TAIL_SECONDS).is_some();
        let newest = if is_long { &self.hour } else { &self.tail };
        self.finished.extend(newest.as_ref().map(OpenTrendBlock::encode));
        std::mem::take(&mut self.finished)
    }
}

impl OpenTrendBlock {
    fn new(id: TrendBlockId, node: NodeId) -> Self {
        let head = TrendBlockHead { id, node, until_second: 0, seconds: vec![0; 60], sections: [(0, 0); 3] };
        Self { head, host: Vec::new(), services: BTreeMap::new() }
    }

    fn count_seconds(&self) -> u64 {
        self.head.seconds.iter().copied().map(u64::from).sum()
    }

    fn include(&mut self, name: &ServiceName, minute: u8, sums: &ServiceSums, max_services: usize) {
        if let Some(series) = self.services.get_mut(name) {
            find_step(series, minute).include(sums);
        } else if self.services.len() < max_services {
            self.services.insert(name.clone(), vec![(minute, *sums)]);
        }
    }

    fn encode(&self) -> TrendBlock {
        let sections = SECTION_SPANS.map(|span| self.encode_section((span.step().0 / 60_000) as u8));
        TrendBlock::assemble(self.head.clone(), &sections)
    }

    fn encode_section(&self, step_minutes: u8) -> Vec<u8> {
        let mut encoded: Vec<Vec<u8>> = Vec::new();
        for series in self.services.values() {
            let mut bytes = Vec::new();
            for (step, sums) in roll_up(series, step_minutes, ServiceSums::include) {
                bytes.push(step);
                sums.encode(&mut bytes);
            }
            encoded.push(bytes);
        }
        let section = TrendSection {
            host: roll_up(&self.host, step_minutes, HostSums::include),
            services: self
                .services
                .keys()
                .map(ServiceName::as_str)
                .zip(encoded.iter().map(Vec::as_slice))
                .collect(),
        };
        // Postcard cannot fail on plain data.
        postcard::to_stdvec(&section).unwrap_or_default()
    }
}

/// Returns the sums of a step, and inserts them if they are missing. The step is nearly always the last one.
fn find_step<T: Default>(series: &mut Vec<(u8, T)>, step: u8) -> &mut T {
    let position = series.iter().rposition(|(known, _)| *known < step).map_or(0, |before| before + 1);
    if series.get(position).is_none_or(|(known, _)| *known != step) {
        series.insert(position, (step, T::default()));
    }
    &mut series[position].1
}

fn roll_up<T: Default>(minutes: &[(u8, T)], step_minutes: u8, include: fn(&mut T, &T)) -> Vec<(u8, T)> {
    let mut steps = Vec::new();
    for (minute, sums) in minutes {
        include(find_step(&mut steps, *minute / step_minutes), sums);
    }
    steps
}
