//! Turns the samples of one node process into blocks.
//!
//! The last few minutes are a small block of their own, which is cheap to store and send after each sample. Every five
//! minutes, a block of the whole hour so far replaces it.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_model::front::{MAX_COUNTED_SERVICES, RequestCounts};
use quorate_model::ids::{NodeId, ServiceName};

use crate::block::{DETAIL_SECONDS, SECTION_SPANS, TrendBlock, TrendBlockHead, TrendBlockId, TrendSection};
use crate::cells::{CPU_TIME, HostSums, MEMORY_PEAK, MEMORY_TIME, ServiceSums};
use crate::query::{HostPoint, TrendSpan};

const TAIL_SECONDS: u64 = 300;
/// The most services whose load a host records in one hour. Services with requests have room beyond that.
const MAX_LOADS: usize = 500;
/// A young record has detail for this long.
const YOUNG_SECONDS: u64 = 1_200;
/// With more services on a host, the detail would be too much to store and send after each sample.
const MAX_DETAILED_SERVICES: usize = 32;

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

/// A block that still takes samples.
struct OpenTrendBlock {
    head: TrendBlockHead,
    minutes: OpenTrendSeries,
    detail: OpenTrendSeries,
}

/// Each series is ordered by step.
#[derive(Default)]
struct OpenTrendSeries {
    host: Vec<(u8, HostSums)>,
    services: BTreeMap<ServiceName, Vec<(u8, ServiceSums)>>,
}

pub struct TrendRecorder {
    node: NodeId,
    run: u64,
    samples: u64,
    /// The seconds since 1970 in which samples get detail.
    detailed: Range<u64>,
    hour: Option<OpenTrendBlock>,
    tail: Option<OpenTrendBlock>,
    finished: Vec<TrendBlock>,
}

impl TrendRecorder {
    /// No other recorder may ever have the same `run`.
    pub fn new(node: NodeId, run: u64) -> Self {
        Self { node, run, samples: 0, detailed: 0..0, hour: None, tail: None, finished: Vec::new() }
    }

    /// Also records steps of five seconds in the minutes around this second. The first sample may reach back before it.
    pub fn begin_detail(&mut self, second: u64) {
        self.detailed = second.saturating_sub(YOUNG_SECONDS)..second + YOUNG_SECONDS;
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
            let step = if self.detailed.contains(&from) { DETAIL_SECONDS } else { 60 };
            let until = end.min((from / step + 1) * step);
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
            let open = open.get_or_insert_with(|| OpenTrendBlock::new(id, self.node.clone(), seconds.start));
            if let Some(step) = open.find_detail_step(seconds.start)
                && self.detailed.contains(&seconds.start)
            {
                open.detail.add_sample(step, length, sample, share);
            } else {
                open.head.detail_from = None;
                open.detail = OpenTrendSeries::default();
            }
            open.head.id.last = id.last;
            open.head.until_second = seconds.end;
            let recorded = &mut open.head.seconds[usize::from(minute)];
            *recorded = (*recorded + length as u8).min(60);
            open.minutes.add_sample(minute, length, sample, share);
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
    fn new(id: TrendBlockId, node: NodeId, second: u64) -> Self {
        let head = TrendBlockHead {
            id,
            node,
            until_second: second,
            seconds: vec![0; 60],
            detail_from: Some((second % 3_600) as u16),
            sections: [(0, 0); 4],
        };
        Self { head, minutes: OpenTrendSeries::default(), detail: OpenTrendSeries::default() }
    }

    fn count_seconds(&self) -> u64 {
        self.head.seconds.iter().copied().map(u64::from).sum()
    }

    /// Returns `None` if the detail cannot take a sample that begins at this second.
    fn find_detail_step(&self, second: u64) -> Option<u8> {
        let Range { start, end } = self.head.detailed_seconds()?;
        if !(start..=end).contains(&second) || self.detail.services.len() > MAX_DETAILED_SERVICES {
            return None;
        }
        u8::try_from(second / DETAIL_SECONDS - start / DETAIL_SECONDS).ok()
    }

    fn encode(&self) -> TrendBlock {
        let [week, day, hour] =
            SECTION_SPANS.map(|span| self.minutes.encode_section((span.step().0 / 60_000) as u8));
        TrendBlock::assemble(self.head.clone(), &[week, day, hour, self.detail.encode_section(1)])
    }
}

impl OpenTrendSeries {
    fn add_sample(&mut self, step: u8, length: u64, sample: &TrendSample, share: impl Fn(u64) -> u64 + Copy) {
        if let Some(host) = sample.host {
            find_step(&mut self.host, step).include(&HostSums::of_point(host, length));
        }
        for (name, counts) in &sample.requests {
            self.include(
                name,
                step,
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
            self.include(name, step, &sums, MAX_LOADS);
        }
    }

    fn include(&mut self, name: &ServiceName, step: u8, sums: &ServiceSums, max_services: usize) {
        if let Some(series) = self.services.get_mut(name) {
            find_step(series, step).include(sums);
        } else if self.services.len() < max_services {
            self.services.insert(name.clone(), vec![(step, *sums)]);
        }
    }

    fn encode_section(&self, joined_steps: u8) -> Vec<u8> {
        let mut encoded: Vec<Vec<u8>> = Vec::new();
        for series in self.services.values() {
            let mut bytes = Vec::new();
            for (step, sums) in roll_up(series, joined_steps, ServiceSums::include) {
                bytes.push(step);
                sums.encode(&mut bytes);
            }
            encoded.push(bytes);
        }
        let section = TrendSection {
            host: roll_up(&self.host, joined_steps, HostSums::include),
            services: self
                .services
                .keys()
                .map(ServiceName::as_str)
                .zip(encoded.iter().map(Vec::as_slice))
                .collect(),
        };
        // Postcard cannot fail on plain data.
        postcard::to_vec(&section).unwrap_or_default()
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

fn roll_up<T: Default>(series: &[(u8, T)], joined_steps: u8, include: fn(&mut T, &T)) -> Vec<(u8, T)> {
    let mut steps = Vec::new();
    for (step, sums) in series {
        include(find_step(&mut steps, *step / joined_steps), sums);
    }
    steps
}
