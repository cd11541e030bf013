//! Records ten minutes of load and one hour of health, as seen by one node. No decision depends on this history. Each
//! node records its own history in memory, so that a cockpit has graphs as soon as it opens.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_model::ids::{NodeId, Revision, ServiceName, SlotId};
use quorate_model::observation::{
    Health, InstancePhase, InstanceReport, NodeVerdict, Observed, SlotReport, Verdicts,
};
use quorate_model::units::{BootMs, CpuMillis, MemoryMib, Millis};
use quorate_state::changes::{ChangeTracker, SlotInterest};
use quorate_state::event::{Event, Severity};
use quorate_state::{OperationKind, State};

use crate::outlook::{LoadSample, Outlook, OutlookQuery};

pub const SAMPLE_INTERVAL: Millis = Millis(4_000);
/// The number of samples in a graph of one, two, five and ten minutes. The shortest graph that fits is used.
const GRAPH_SAMPLES: [u64; 4] = [15, 30, 75, 150];
const MAX_SAMPLES: u64 = GRAPH_SAMPLES[3];
/// A full graph scrolls by one minute at a time, because each scroll repaints the whole graph.
const SCROLL_SAMPLES: u64 = 15;
const SAMPLES_PER_PERIOD: u64 = 45;
const HEALTH_PERIODS: u64 = 20;
/// A new service may need this many periods for its images and for the services that it waits for.
const FIRST_START_PERIODS: u64 = 4;
/// An unwatched follower receives the other nodes' loads in rotation. A load is repeated for at most this many samples;
/// after that the graph has a gap.
const MAX_REPEATED_SAMPLES: u64 = 8;
/// With more slots than this, an instance's load is recorded only from the first time that a client requests it.
const MAX_RECORDED_SLOTS: usize = 1_000;

/// The recorded load and health. Samples are numbered from the start of the recording.
#[derive(Debug, Default)]
pub struct ClusterHistory {
    began_ms: Option<u64>,
    newest: u64,
    nodes: BTreeMap<NodeId, LoadSeries>,
    slots: BTreeMap<SlotId, LoadSeries>,
    /// For each period in which the cluster was observed, the services that were not healthy.
    periods: BTreeMap<u64, BTreeMap<ServiceName, Severity>>,
    /// The period in which each service was first seen.
    first_seen: BTreeMap<ServiceName, u64>,
    /// The new services that have not been healthy yet.
    starting: BTreeSet<ServiceName>,
    /// For each node, its last heartbeat and the number of the sample in which that heartbeat arrived.
    heartbeats: BTreeMap<NodeId, (u64, u64)>,
    /// The revisions at the last two samples. A slot that changed after the older one has not had time to start.
    sampled_revisions: [Revision; 2],
    seen_revision: Option<Revision>,
    tracker: ChangeTracker,
}

#[derive(Debug, Default)]
struct LoadSeries {
    samples: VecDeque<(u32, LoadSample)>,
    /// The number of the sample at which this series was last requested.
    last_wanted: u64,
}

impl LoadSeries {
    fn add_sample(&mut self, number: u64, cpu: CpuMillis, memory: MemoryMib, network_bps: u64) {
        let narrow = |value: u64| u32::try_from(value).unwrap_or(u32::MAX);
        if self.samples.back().is_some_and(|(last, _)| *last == narrow(number)) {
            return;
        }
        if self.samples.len() as u64 >= MAX_SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back((
            narrow(number),
            LoadSample { cpu: cpu.0, memory: narrow(memory.0), network: narrow(network_bps / 1_024) },
        ));
    }

    fn samples_between(&self, first: u64, last: u64) -> Vec<Option<LoadSample>> {
        let mut samples = vec![None; (last + 1 - first) as usize];
        for (number, sample) in self.samples.iter().filter(|(number, _)| u64::from(*number) >= first) {
            samples[(u64::from(*number) - first) as usize] = Some(*sample);
        }
        samples
    }
}

impl SlotInterest for ClusterHistory {
    fn is_same_report(one: &SlotReport, other: &SlotReport) -> bool {
        one.is_same_status(other)
    }

    fn needs_attention(state: &State, _: &Observed, slot: &SlotId) -> bool {
        has_failed_for_good(state, slot)
    }
}

/// Returns a slot's instances on nodes that are alive.
fn heard_instances<'a>(
    state: &'a State,
    observed: &'a Observed,
    verdicts: &'a Verdicts,
    slot: &'a SlotId,
) -> impl Iterator<Item = &'a InstanceReport> {
    let claims = state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
    claims.filter(|claim| is_heard(observed, verdicts, &claim.node)).filter_map(|claim| {
        let instance = observed.nodes.get(&claim.node)?.report.slots.get(slot)?.instance.as_ref()?;
        (instance.id.token == claim.token).then_some(instance)
    })
}

fn is_heard(observed: &Observed, verdicts: &Verdicts, node: &NodeId) -> bool {
    *node == observed.me || verdicts.nodes.get(node) == Some(&NodeVerdict::Alive)
}

impl ClusterHistory {
    /// Records the sample that was due at `due`. A sample is due every [`SAMPLE_INTERVAL`].
    pub fn record_sample(&mut self, due: BootMs, state: &State, observed: &Observed, verdicts: &Verdicts) {
        let since = due.0.saturating_sub(*self.began_ms.get_or_insert(due.0));
        self.newest = self.newest.max((since + SAMPLE_INTERVAL.0 / 2) / SAMPLE_INTERVAL.0);
        self.sampled_revisions = [self.sampled_revisions[1], state.revision];
        self.complete_sample(state, observed, verdicts);
    }

    /// Adds nodes and instances that appeared since the newest sample, so that they have a graph immediately.
    pub fn complete_sample(&mut self, state: &State, observed: &Observed, verdicts: &Verdicts) {
        // Unless a quorum backs the leader, reports may be stale, so the history gets a gap.
        if observed.raft.quorum_ack_age.is_some_and(|age| age <= state.cluster.settings.terms.lease) {
            self.record_loads(state, observed, verdicts);
            self.record_health(state, observed, verdicts);
        }
    }

    fn record_loads(&mut self, state: &State, observed: &Observed, verdicts: &Verdicts) {
        let mut stale = BTreeSet::new();
        self.heartbeats.retain(|node, _| state.nodes.contains_key(node));
        self.nodes.retain(|node, _| state.nodes.contains_key(node));
        for (node, heard) in observed.nodes.iter().filter(|(node, _)| is_heard(observed, verdicts, node)) {
            let last = self.heartbeats.entry(node.clone()).or_insert((u64::MAX, 0));
            if last.0 != heard.report.heartbeat || *node == observed.me {
                *last = (heard.report.heartbeat, self.newest);
            }
            if self.newest - last.1 > MAX_REPEATED_SAMPLES {
                stale.insert(node);
                continue;
            }
            let usage = heard.report.usage;
            let network = usage.network_in_bps.saturating_add(usage.network_out_bps);
            self.nodes.entry(node.clone()).or_default().add_sample(
                self.newest,
                usage.cpu_used,
                usage.memory_used,
                network,
            );
        }
        self.slots.retain(|slot, _| state.slots.contains_key(slot));
        if state.slots.len() <= MAX_RECORDED_SLOTS {
            state.slots.keys().for_each(|slot| self.begin_series(slot));
        }
        let is_stale = |slot| {
            state
                .slots
                .get(slot)
                .is_some_and(|record| record.claims.iter().any(|claim| stale.contains(&claim.node)))
        };
        for (slot, series) in self.slots.iter_mut().filter(|(slot, _)| !is_stale(*slot)) {
            if let Some(InstanceReport { usage, .. }) =
                heard_instances(state, observed, verdicts, slot).last()
            {
                series.add_sample(
                    self.newest,
                    usage.cpu,
                    usage.memory,
                    usage.network_in_bps.saturating_add(usage.network_out_bps),
                );
            }
        }
    }

    fn begin_series(&mut self, slot: &SlotId) {
        self.slots.entry(slot.clone()).or_default().last_wanted = self.newest;
        if self.slots.len() > 2 * MAX_RECORDED_SLOTS
            && let Some(unwanted) =
                self.slots.iter().min_by_key(|(_, series)| series.last_wanted).map(|(slot, _)| slot.clone())
        {
            self.slots.remove(&unwanted);
        }
    }

    fn record_health(&mut self, state: &State, observed: &Observed, verdicts: &Verdicts) {
        let period = self.newest / SAMPLES_PER_PERIOD;
        for service in self.tracker.find_changes::<Self>(state, observed, verdicts).services {
            if state.services.contains_key(&service) {
                if self.seen_revision.is_some() && !self.first_seen.contains_key(&service) {
                    self.starting.insert(service.clone());
                }
                self.first_seen.entry(service).or_insert(period);
            } else {
                self.first_seen.remove(&service);
            }
        }
        self.periods.retain(|old, _| old + HEALTH_PERIODS > period);
        let troubles = self.periods.entry(period).or_default();
        let mut note = |service: &ServiceName, level: Severity| {
            let worst = troubles.entry(service.clone()).or_insert(level);
            *worst = level.max(*worst);
        };

        // Most failovers complete between two samples, so they are found through their events.
        let seen = self.seen_revision.replace(state.revision).unwrap_or(state.revision);
        for record in state.events.iter().rev().take_while(|record| record.revision > seen) {
            if let Event::ClaimEnded { slot, .. } | Event::RunEnded { slot, .. } = &record.event {
                note(&slot.service, record.severity().max(Severity::Notice));
            }
        }

        let mut missing: BTreeMap<&ServiceName, u32> = BTreeMap::new();
        let planned = services_in_operations(state);
        for slot in self.tracker.unsteady_slots() {
            if has_failed_for_good(state, slot)
                || (state.is_slot_wanted(slot)
                    && !is_up_or_coming(state, observed, verdicts, slot, self.sampled_revisions[0]))
            {
                *missing.entry(&slot.service).or_default() += 1;
            }
        }
        self.starting.retain(|service| {
            let is_new =
                self.first_seen.get(service).is_some_and(|first| period < first + FIRST_START_PERIODS);
            let mut instances = state
                .claims_of(service)
                .flat_map(|(slot, _)| heard_instances(state, observed, verdicts, slot));
            let is_up = !missing.contains_key(service) && instances.any(InstanceReport::is_healthy);
            let has_failed = self
                .tracker
                .unsteady_slots()
                .iter()
                .any(|slot| slot.service == *service && has_failed_for_good(state, slot));
            is_new && !is_up && !has_failed
        });
        for (service, count) in missing {
            let is_planned = self.starting.contains(service) || (count == 1 && planned.contains(service));
            let is_down =
                state.services.get(service).is_some_and(|record| count >= state.count_replicas(record));
            let level = if is_down { Severity::Critical } else { Severity::Warning };
            note(service, if is_planned { Severity::Notice } else { level });
        }
    }

    /// Returns an outlook with the history of the requested nodes, instances and services.
    pub fn look_back(&mut self, query: &OutlookQuery) -> Outlook {
        query.slots.iter().for_each(|slot| self.begin_series(slot));
        let samples = GRAPH_SAMPLES.into_iter().find(|samples| self.newest < *samples).unwrap_or(MAX_SAMPLES);
        let first = (self.newest + 1).saturating_sub(samples).next_multiple_of(SCROLL_SAMPLES);
        let shown = |series: &LoadSeries| series.samples_between(first, self.newest);
        Outlook {
            sample_ms: SAMPLE_INTERVAL.0,
            graph_samples: samples as usize,
            node_loads: query
                .nodes
                .iter()
                .filter_map(|node| Some((node.clone(), shown(self.nodes.get(node)?))))
                .collect(),
            instance_loads: query
                .slots
                .iter()
                .filter_map(|slot| Some((slot.to_string(), shown(self.slots.get(slot)?))))
                .collect(),
            health: query.services.iter().map(|service| (service.clone(), self.health_of(service))).collect(),
            ..Outlook::default()
        }
    }

    fn health_of(&self, service: &ServiceName) -> Vec<Option<Severity>> {
        let health = |ago: u64| {
            let period = (self.newest / SAMPLES_PER_PERIOD).checked_sub(ago)?;
            let level = self.periods.get(&period)?.get(service).copied().unwrap_or(Severity::Ok);
            (*self.first_seen.get(service)? <= period).then_some(level)
        };
        (0..HEALTH_PERIODS).rev().map(health).collect()
    }
}

/// True if the slot's instance is healthy or in its first start, or the slot changed after revision `seen`.
fn is_up_or_coming(
    state: &State,
    observed: &Observed,
    verdicts: &Verdicts,
    slot: &SlotId,
    seen: Revision,
) -> bool {
    let is_starting = |instance: &InstanceReport| match instance.phase {
        InstancePhase::Starting => instance.restarts == 0,
        InstancePhase::Running => instance.restarts == 0 && instance.health == Health::Starting,
        _ => false,
    };
    state.slots.get(slot).is_none_or(|record| record.changed > seen)
        || heard_instances(state, observed, verdicts, slot)
            .any(|instance| instance.is_healthy() || is_starting(instance))
}

fn services_in_operations(state: &State) -> BTreeSet<&ServiceName> {
    let running = state.operations.values().filter(|operation| operation.ended.is_none());
    running
        .filter_map(|operation| match &operation.kind {
            OperationKind::Migration(migration) => Some(&migration.slot.service),
            OperationKind::Rollout(rollout) => Some(&rollout.service),
            OperationKind::Drain(_) | OperationKind::Fence(_) => None,
        })
        .collect()
}

fn has_failed_for_good(state: &State, slot: &SlotId) -> bool {
    state.finished_run(slot).is_some_and(|run| !run.is_finished_well())
}
