//! Answers a query by adding up blocks. The sums are made in the steps of one section, and then folded into points.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use quorate_model::ids::NodeId;
use quorate_model::units::WallMs;

use crate::block::{DETAIL_SECONDS, DETAIL_SECTION, HOUR_MS, SECTION_SPANS, TrendBlockHead, TrendBlockId};
use crate::cells::{CPU_TIME, ERRORS, HostSums, MEMORY_PEAK, MEMORY_TIME, ServiceSums};
use crate::index::TrendIndex;
use crate::marks::TrendMarks;
use crate::query::{DETAIL_POINTS, DETAIL_STEP, ServicePoint, TrendQuery, TrendSpan, Trends};

/// A new point begins this late, when every host has a sample in it. Otherwise each graph would end with a drop.
const SETTLING_MS: u64 = 6_000;
/// Hosts sample at different moments. A host that lacks at most this much of a step was there all the time.
const LAG_SECONDS: u64 = 10;

struct TrendGrid {
    from: u64,
    points: usize,
    point_ms: u64,
    /// The coarsest section whose steps fit into a point.
    section: usize,
    step_ms: u64,
}

impl TrendGrid {
    fn of_query(query: &TrendQuery, now: WallMs, is_young: bool) -> Self {
        let is_detailed = is_young && query.span == TrendSpan::Hour && query.points >= DETAIL_POINTS;
        let finest = if is_detailed { DETAIL_STEP } else { query.span.step() };
        let most = query.span.length().0 / finest.0;
        let widening = if query.points == 0 { 1 } else { most.div_ceil(query.points.into()) };
        let point_ms = finest.0 * widening;
        let points = most.div_ceil(widening);
        let until = query.until.map_or(now.0.saturating_sub(SETTLING_MS), |until| until.min(now).0);
        let section = SECTION_SPANS.iter().take_while(|span| !point_ms.is_multiple_of(span.step().0)).count();
        let from = until.div_ceil(point_ms).saturating_sub(points) * point_ms;
        let step_ms = SECTION_SPANS.get(section).map_or(DETAIL_STEP, |span| span.step()).0;
        Self { from, points: points as usize, point_ms, section, step_ms }
    }

    fn until(&self) -> u64 {
        self.from + self.points as u64 * self.point_ms
    }

    fn steps_per_point(&self) -> usize {
        (self.point_ms / self.step_ms) as usize
    }

    fn count_steps(&self) -> usize {
        self.points * self.steps_per_point()
    }

    /// Returns the step that holds a time in the hour of a block.
    fn find_step(&self, head: &TrendBlockHead, offset_ms: u64) -> Option<usize> {
        let time = u64::from(head.id.hour) * HOUR_MS + offset_ms;
        (self.from..self.until()).contains(&time).then(|| ((time - self.from) / self.step_ms) as usize)
    }

    /// Returns the seconds of each step that the blocks of one node have recorded.
    fn count_seconds(&self, heads: &[&TrendBlockHead]) -> Vec<u64> {
        let mut seconds = vec![0; self.count_steps()];
        for head in heads {
            let mut add = |offset_ms: u64, recorded: u8| {
                if let Some(step) = self.find_step(head, offset_ms) {
                    seconds[step] = u64::min(seconds[step] + u64::from(recorded), self.step_ms / 1_000);
                }
            };
            if self.section == DETAIL_SECTION {
                for second in head.detailed_seconds().unwrap_or_default() {
                    add(second % 3_600 * 1_000, 1);
                }
            } else {
                for (minute, recorded) in head.seconds.iter().enumerate() {
                    add(minute as u64 * 60_000, *recorded);
                }
            }
        }
        seconds
    }
}

/// One subject in one step.
#[derive(Clone, Copy, Default)]
struct SubjectStep {
    sums: ServiceSums,
    /// The time in which the requests were counted.
    request_seconds: u64,
    /// The number of the block that was last added; 0 if none was.
    block: usize,
    /// The sum of the services' peaks in that block. The peaks of different blocks are not added up, because a service
    /// would then seem to double its memory when it moves or its node restarts.
    block_peak: u64,
}

impl SubjectStep {
    fn include(&mut self, mut sums: ServiceSums, block: usize, node_seconds: u64, cluster_seconds: u64) {
        let seconds =
            if node_seconds + LAG_SECONDS >= cluster_seconds { node_seconds } else { cluster_seconds };
        for figure in [CPU_TIME, MEMORY_TIME] {
            sums.0[figure] = sums.0[figure].saturating_mul(cluster_seconds) / seconds.max(1);
        }
        if sums.count_requests() > 0 {
            self.request_seconds = self.request_seconds.max(seconds);
        }
        if self.block == block {
            sums.0[MEMORY_PEAK] = sums.0[MEMORY_PEAK].saturating_add(self.block_peak);
        }
        self.block = block;
        self.block_peak = sums.0[MEMORY_PEAK];
        self.sums.include(&sums);
    }
}

fn fold_steps(steps: &[SubjectStep], cluster_seconds: &[u64]) -> Option<ServicePoint> {
    if steps.iter().all(|step| step.block == 0) {
        return None;
    }
    let narrow = |figure: u64| u32::try_from(figure).unwrap_or(u32::MAX);
    let mean = |sum: u64, seconds: u64| narrow(sum.saturating_add(seconds / 2) / seconds.max(1));
    let mut sums = ServiceSums::default();
    let mut seconds = 0;
    let mut memory: u32 = 0;
    for (step, recorded) in steps.iter().zip(cluster_seconds) {
        sums.include(&step.sums);
        seconds += if step.request_seconds > 0 { step.request_seconds } else { *recorded };
        memory = memory.max(mean(step.sums.0[MEMORY_TIME], *recorded));
    }
    let has_load = sums.0[MEMORY_PEAK] > 0;
    Some(ServicePoint {
        seconds: narrow(seconds),
        requests: sums.count_requests(),
        errors: sums.0[ERRORS],
        p95_ms: sums.find_p95_ms(),
        cpu: has_load.then(|| mean(sums.0[CPU_TIME], cluster_seconds.iter().sum())),
        memory: has_load.then(|| memory.max(narrow(sums.0[MEMORY_PEAK]))),
    })
}

/// Returns the answer, and the blocks that were left out of it because they are damaged. `read` returns a range of a
/// block's bytes; its error ends the query.
pub fn sum_blocks<E>(
    query: &TrendQuery,
    now: WallMs,
    index: &TrendIndex,
    marks: &TrendMarks,
    mut read: impl FnMut(TrendBlockId, Range<usize>) -> Result<Vec<u8>, E>,
) -> Result<(Trends, Vec<TrendBlockId>), E> {
    let mut sum = TrendSum::new(query, TrendGrid::of_query(query, now, index.is_young(now)));
    let mut damaged = Vec::new();
    for (head, node_seconds) in sum.select_blocks(index) {
        let bytes = read(head.id, head.locate_section(sum.grid.section))?;
        if sum.include_block(head, &bytes, &node_seconds).is_none() {
            damaged.push(head.id);
        }
    }
    Ok((sum.finish(marks), damaged))
}

struct TrendSum<'a> {
    query: &'a TrendQuery,
    grid: TrendGrid,
    /// For each service, the positions of the subjects that include it.
    positions: BTreeMap<&'a str, BTreeSet<usize>>,
    /// The steps of each subject, which are empty until it has any figure.
    subjects: Vec<Vec<SubjectStep>>,
    /// The points of each node, likewise.
    hosts: BTreeMap<NodeId, Vec<HostSums>>,
    /// For each step, the longest time that any node has recorded.
    cluster_seconds: Vec<u64>,
    blocks: usize,
}

impl<'a> TrendSum<'a> {
    fn new(query: &'a TrendQuery, grid: TrendGrid) -> Self {
        let mut positions: BTreeMap<&str, BTreeSet<usize>> = BTreeMap::new();
        for (position, subject) in query.subjects.iter().enumerate() {
            for service in &subject.services {
                positions.entry(service.as_str()).or_default().insert(position);
            }
        }
        Self {
            query,
            positions,
            subjects: vec![Vec::new(); query.subjects.len()],
            hosts: query.nodes.iter().map(|node| (node.clone(), Vec::new())).collect(),
            cluster_seconds: vec![0; grid.count_steps()],
            blocks: 0,
            grid,
        }
    }

    /// Counts the recorded time. Returns the blocks to read, each with the recorded seconds of its node.
    fn select_blocks<'b>(&mut self, index: &'b TrendIndex) -> Vec<(&'b TrendBlockHead, Rc<[u64]>)> {
        let hours = self.grid.from / HOUR_MS..self.grid.until().div_ceil(HOUR_MS);
        let mut by_node: BTreeMap<&NodeId, Vec<&TrendBlockHead>> = BTreeMap::new();
        for head in index.list_heads() {
            let is_needed = !self.positions.is_empty() || self.hosts.contains_key(&head.node);
            if is_needed && hours.contains(&u64::from(head.id.hour)) {
                by_node.entry(&head.node).or_default().push(head);
            }
        }
        let mut selected = Vec::new();
        for heads in by_node.into_values() {
            let seconds: Rc<[u64]> = self.grid.count_seconds(&heads).into();
            for (longest, own) in self.cluster_seconds.iter_mut().zip(seconds.iter()) {
                *longest = u64::max(*longest, *own);
            }
            selected.extend(heads.into_iter().map(|head| (head, seconds.clone())));
        }
        selected
    }

    /// Returns `None` if the bytes are damaged.
    fn include_block(&mut self, head: &TrendBlockHead, bytes: &[u8], node_seconds: &[u64]) -> Option<()> {
        let grid = &self.grid;
        let section = head.decode_section(grid.section, bytes)?;
        let detail_from = head.detail_from.filter(|_| grid.section == DETAIL_SECTION);
        let first = detail_from.map_or(0, |second| u64::from(second) / DETAIL_SECONDS);
        let find_step = |number: u8| grid.find_step(head, (first + u64::from(number)) * grid.step_ms);
        self.blocks += 1;
        if let Some(points) = self.hosts.get_mut(&head.node) {
            points.resize(grid.points, HostSums::default());
            for (number, sums) in &section.host {
                if let Some(step) = find_step(*number) {
                    points[step / grid.steps_per_point()].include(sums);
                }
            }
        }
        for (name, mut series) in section.services {
            let Some(positions) = self.positions.get(name) else { continue };
            while let Some(number) = series.split_off_first() {
                let sums = ServiceSums::decode(&mut series)?;
                let Some(step) = find_step(*number) else { continue };
                for position in positions {
                    let steps = &mut self.subjects[*position];
                    steps.resize_with(node_seconds.len(), SubjectStep::default);
                    steps[step].include(sums, self.blocks, node_seconds[step], self.cluster_seconds[step]);
                }
            }
        }
        Some(())
    }

    fn finish(self, marks: &TrendMarks) -> Trends {
        let grid = self.grid;
        let services: BTreeSet<&str> = self.positions.into_keys().collect();
        let from = WallMs(grid.from);
        let marks =
            marks.select(from, WallMs(grid.until()), self.query.nodes.is_empty().then_some(&services));
        let mut trends = Trends { from, step_ms: grid.point_ms, marks, ..Trends::default() };
        for (subject, steps) in self.query.subjects.iter().zip(self.subjects) {
            let chunks =
                steps.chunks(grid.steps_per_point()).zip(self.cluster_seconds.chunks(grid.steps_per_point()));
            let mut points: Vec<_> = chunks.map(|(steps, seconds)| fold_steps(steps, seconds)).collect();
            points.resize(grid.points, None);
            trends.subjects.insert(subject.name.clone(), points);
        }
        for (node, sums) in self.hosts {
            let mut points: Vec<_> = sums.into_iter().map(HostSums::to_point).collect();
            points.resize(grid.points, None);
            trends.nodes.insert(node, points);
        }
        trends
    }
}
