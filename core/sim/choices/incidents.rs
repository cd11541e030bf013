//! Draws the short worlds in which choices are judged: a few services, and one or two faults that last for ever.

use std::sync::Arc;

use quorate_model::data::MaxLoss;
use quorate_model::patience::IsolationDefault;
use quorate_model::settings::SettingChange;
use quorate_model::spec::{OnFailure, ServiceSpec, SpecDefaults, UpdatePolicy, parse_service};
use quorate_model::units::Millis;
use quorate_state::command::{Command, DEFAULT_IN_FLIGHT};

use crate::choices::fork::{FOR_EVER_MS, WorldFork};
use crate::host::process::break_version;
use crate::random::SimRandom;
use crate::script::{ClusterShape, Script};
use crate::world::SimWorld;
use crate::{FenceDeviceFault, SimOptions};

const STREAM: u64 = 0x6368_6f69_6365_735f;
/// The service at which the first fault is aimed.
const AIMED_SERVICE: &str = "aimed";
const LONGEST_GRACE_S: u64 = 6;
const LONGEST_PATIENCE_S: u64 = 3;
/// Covers the lease and the steps from a timer's end to a start.
const SETTLING_US: u64 = 3_000_000;
/// Every replica has reported its position by then.
const LONGEST_REPORT_US: u64 = 20_000_000;

const PLAIN: &str = "exclusive: true";
const REPLICATED: &str = "replicas: 2, exclusive: false";
const PINNED: &str = "exclusive: true, placement: {constraints: [node == n2]}";
const ONLY_DATA: &str = "exclusive: true, state: {dir: data, max_loss: 0s}";
const UNUSED_COPY: &str = "exclusive: true, state: {dir: data, copies: 1, every: 500ms, max_loss: 0s}";
const USED_COPY: &str = "exclusive: true, state: {dir: data, copies: 1, every: 500ms, max_loss: 30s}";
const TWO_COPIES: &str = "exclusive: true, state: {dir: data, copies: 2, every: 1s, max_loss: 10m}";
/// Only the setting of the cluster lets the caches lose data, so an operator is asked about what they leave behind.
const CACHE: &str = "exclusive: true, state: {dir: data}";
const COPIED_CACHE: &str = "exclusive: true, state: {dir: data, copies: 1, every: 500ms}";
/// The simulated database supports one such service in a world, so only the aimed service is one.
const DATABASE: &str = "replicas: 3, state: data, primary: {hooks: [hooks]}";
/// Without two members, its election waits, but a primary that is forced still has a replica.
const LARGE_DATABASE: &str = "replicas: 4, state: data, primary: {hooks: [hooks]}";
const SERVICE_KINDS: [&str; 9] =
    [PLAIN, REPLICATED, PINNED, ONLY_DATA, UNUSED_COPY, USED_COPY, TWO_COPIES, CACHE, COPIED_CACHE];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SimIncident {
    /// A host loses power.
    Kill,
    /// A host is cut off.
    Cut,
    /// Two hosts of five are cut off together.
    Split,
    /// A node process freezes, and its instances keep running.
    Freeze,
    /// The hosts of a primary and of one of its replicas lose power.
    KillMembers,
    /// A host with a pinned instance is drained.
    StuckDrain,
    /// A version that exits at once is deployed.
    BadVersion,
    /// The host of the first fault comes back.
    Repair,
}

/// The first fault of a world, with the keys of the service that it is aimed at and whether that service is critical.
/// `None` draws the keys. Seeds take the rows in turn, so that a short range has every kind of question.
const PLOTS: [(SimIncident, Option<&str>, bool); 13] = [
    (SimIncident::Kill, None, false),
    (SimIncident::Cut, Some(USED_COPY), true),
    (SimIncident::Kill, Some(UNUSED_COPY), false),
    (SimIncident::Split, None, true),
    (SimIncident::StuckDrain, Some(PINNED), false),
    (SimIncident::Cut, Some(PLAIN), false),
    (SimIncident::BadVersion, None, false),
    (SimIncident::Kill, Some(COPIED_CACHE), false),
    (SimIncident::Freeze, None, false),
    (SimIncident::KillMembers, Some(LARGE_DATABASE), false),
    (SimIncident::Cut, None, false),
    (SimIncident::Cut, Some(DATABASE), true),
    (SimIncident::Kill, Some(DATABASE), false),
];
const SECOND_INCIDENTS: [SimIncident; 5] =
    [SimIncident::Kill, SimIncident::Cut, SimIncident::Freeze, SimIncident::Repair, SimIncident::Repair];

/// The world of a seed, before it runs.
pub(crate) struct DrawnIncident {
    seed: u64,
    shape: ClusterShape,
    pub(crate) fences_automatically: bool,
    pub(crate) fencing_delay: Millis,
    /// The files of the services. The first is the aimed one.
    pub(crate) files: Vec<String>,
    pub(crate) first: SimIncident,
    pub(crate) second: Option<SimIncident>,
    pub(crate) random: SimRandom,
}

impl DrawnIncident {
    pub(crate) fn draw(seed: u64) -> Self {
        let mut random = SimRandom::new(seed.rotate_left(20) ^ STREAM);
        let (first, keys, is_critical) = PLOTS[(seed % PLOTS.len() as u64) as usize];
        let needs_five = matches!(first, SimIncident::Split | SimIncident::KillMembers);
        let shape = ClusterShape {
            hosts: if needs_five { 5 } else { 3 + random.draw_index(3) },
            fencing: random.has_chance(70).then_some(FenceDeviceFault::None),
            silence_counts: random.has_chance(85),
            max_loss: MaxLoss::All,
            ..ClusterShape::default()
        };
        let fences_automatically = shape.fencing.is_some() && random.has_chance(75);
        // Delays and grace periods are whole seconds, and no delay is near a `max_loss`. Otherwise a few milliseconds
        // would decide whether a node is fenced or a copy is taken. Long delays are rare, because they cost the most.
        let delay_s = match random.draw_below(100) {
            0..15 => 0,
            15..96 => random.draw_between(1, 14),
            _ => random.draw_between(45, 60),
        };
        let mut files = vec![draw_file(&mut random, AIMED_SERVICE, keys, is_critical)];
        for number in 1..=random.draw_between(3, 5) {
            files.push(draw_file(&mut random, &format!("other{number}"), None, false));
        }
        let second = SECOND_INCIDENTS[random.draw_index(SECOND_INCIDENTS.len())];
        let second = random.has_chance(30).then_some(second);
        let fencing_delay = Millis(delay_s * 1_000);
        Self { seed, shape, fences_automatically, fencing_delay, files, first, second, random }
    }

    pub(crate) fn build_world(&self) -> WorldFork {
        let script = Some(Arc::new(Script::new(self.shape.clone(), &[])));
        let options = SimOptions { script, faults_ms: FOR_EVER_MS, story: true, ..SimOptions::default() };
        let mut world = SimWorld::new(self.seed, &options);
        world.ctx.judges_choices = true;
        // A bound on a loss allows for the longest fencing. With the default timeout, it could hardly be exceeded.
        for method in world.hosts.iter_mut().flat_map(|host| &mut host.facts.fencing).flatten() {
            method.timeout = Millis(1_000);
            method.attempts = 1;
        }
        for file in &self.files {
            world.ctx.tell_story("service", format_args!("{file}"));
        }
        WorldFork::new(world)
    }

    /// Deploys the services, and runs until they have their standby copies and replicas. Returns the host of the
    /// aimed service.
    pub(crate) fn deploy_services(&self, fork: &mut WorldFork) -> Result<usize, String> {
        fork.run_for(500_000);
        let auto = if self.fences_automatically { "on" } else { "off" };
        let changes = [
            ("fencing.auto", auto.to_owned()),
            ("fencing.delay", self.fencing_delay.to_string()),
            // With these timings, hosts may tick slowly without starting an election.
            ("timing.raft_heartbeat", "50ms".to_owned()),
            ("timing.election_min", "150ms".to_owned()),
            ("timing.election_max", "250ms".to_owned()),
        ];
        let changes = changes.map(|(name, value)| SettingChange { name: name.to_owned(), value });
        fork.ask_leader(Command::ChangeSettings(changes.into()))?;
        if crate::patience::draw_stream(self.seed).is_some() {
            fork.ask_leader(Command::SetIsolationDefault(IsolationDefault::Auto))?;
        }
        let specs = self.files.iter().map(|file| parse_file(file).map(Arc::new));
        fork.ask_leader(Command::DeployServices { specs: specs.collect::<Result<_, _>>()? })?;
        fork.run_until_rest(fork.now_us() + SETTLING_US);
        // A replica reports only now and then. Until it has, nobody can know that an election would find its data.
        let until_us = fork.now_us() + LONGEST_REPORT_US;
        while !fork.are_members_ready() && fork.now_us() < until_us {
            fork.run_for(100_000);
        }
        fork.run_for(500_000);
        let hosts = list_aimed_hosts(fork);
        hosts.first().copied().ok_or_else(|| format!("the service {AIMED_SERVICE} does not run"))
    }

    /// Injects the faults. Returns after the last one, so that no fork has a fault still to come.
    pub(crate) fn inject_faults(&mut self, fork: &mut WorldFork, victim: usize) -> Result<(), String> {
        self.inject_incident(fork, self.first, victim)?;
        match self.second {
            None => Ok(()),
            Some(SimIncident::Repair) => {
                fork.run_for(self.random.draw_between(2_000_000, 7_000_000));
                self.inject_incident(fork, SimIncident::Repair, victim)
            }
            Some(incident) => {
                fork.run_for(self.random.draw_between(200_000, 3_000_000));
                let host = self.random.draw_index(self.shape.hosts);
                self.inject_incident(fork, incident, host)
            }
        }
    }

    fn inject_incident(
        &mut self,
        fork: &mut WorldFork,
        incident: SimIncident,
        host: usize,
    ) -> Result<(), String> {
        let node = fork.world.hosts[host].name.clone();
        fork.world.ctx.tell_story("fault", format_args!("{incident:?} at {node}"));
        match incident {
            SimIncident::Kill => fork.power_off(host),
            SimIncident::Cut => fork.cut_off(&[host]),
            SimIncident::Split => {
                let other = (host + 1 + self.random.draw_index(self.shape.hosts - 1)) % self.shape.hosts;
                fork.cut_off(&[host, other]);
            }
            SimIncident::Freeze => fork.world.hosts[host].node_frozen = fork.world.hosts[host].node.is_some(),
            SimIncident::KillMembers => {
                for member in list_aimed_hosts(fork).into_iter().take(2) {
                    fork.power_off(member);
                }
            }
            SimIncident::StuckDrain => {
                fork.ask_leader(Command::Drain { node, max_in_flight: DEFAULT_IN_FLIGHT })?;
            }
            SimIncident::BadVersion => {
                let mut spec = parse_file(&self.files[0])?;
                break_version(&mut spec);
                let on_failure =
                    Some(if self.random.has_chance(70) { OnFailure::Hold } else { OnFailure::RollBack });
                spec.update =
                    Some(UpdatePolicy { healthy_for: Millis(300), on_failure, ..UpdatePolicy::default() });
                fork.ask_leader(Command::Deploy { spec: Arc::new(spec) })?;
            }
            SimIncident::Repair => fork.bring_back(host),
        }
        Ok(())
    }

    /// The times from the last fault to the first look, and from there to the second. A node is lost a lease after its
    /// last heartbeat, but an automatic rollback is over within a second.
    pub(crate) fn draw_look_delays(&mut self) -> [u64; 2] {
        let is_rollout = self.first == SimIncident::BadVersion && self.second.is_none();
        let soonest_us = if is_rollout { 400_000 } else { 1_400_000 };
        [soonest_us + self.random.draw_below(800_000), self.random.draw_between(700_000, 4_000_000)]
    }

    /// The time after which nothing happens any more without an operator.
    pub(crate) fn find_watch_time(&self, fork: &WorldFork) -> u64 {
        let is_whole = (0..self.shape.hosts).all(|host| fork.is_reachable(host));
        let delay_ms = if self.fences_automatically { self.fencing_delay.0 } else { 0 };
        let patience_s =
            if crate::patience::draw_stream(self.seed).is_some() { LONGEST_PATIENCE_S } else { 0 };
        SETTLING_US + if is_whole { 0 } else { delay_ms.max((patience_s + LONGEST_GRACE_S) * 1_000) * 1_000 }
    }
}

fn draw_file(random: &mut SimRandom, name: &str, keys: Option<&str>, is_critical: bool) -> String {
    let keys = keys.unwrap_or(SERVICE_KINDS[random.draw_index(SERVICE_KINDS.len())]);
    let drawn = ["low", "normal", "normal", "high", "high", "critical"][random.draw_index(6)];
    let priority = if is_critical { "critical" } else { drawn };
    let grace_s = random.draw_between(1, LONGEST_GRACE_S);
    format!(
        "{{name: {name}, priority: {priority}, {keys}, stop: {{grace: {grace_s}s}}, \
         restart: {{backoff: 100ms..500ms, move_after: never}}, spec: {{command: [run]}}}}"
    )
}

pub(crate) fn parse_file(file: &str) -> Result<ServiceSpec, String> {
    parse_service(file, &SpecDefaults::default()).map_err(|errors| format!("{file}: {errors}"))
}

/// The hosts on which the aimed service runs, that of its primary first.
fn list_aimed_hosts(fork: &WorldFork) -> Vec<usize> {
    let running = fork.history.runs.values().filter(|run| run.ended_us.is_none());
    let mut runs: Vec<_> = running.filter(|run| run.process.slot.service.as_str() == AIMED_SERVICE).collect();
    runs.sort_by_key(|run| run.promoted_us.is_none());
    runs.into_iter().map(|run| run.host).collect()
}
