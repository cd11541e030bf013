//! What a seed's world is made of before anything happens: hosts and their clocks, services and how they behave, fence
//! devices, and the first entries of the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::command::{Actor, Command, NodeAdmission, NodeFacts, Proposal};
use crate::data::MaxLoss;
use crate::fencing::{FenceAction, FenceMethod};
use crate::ids::{ClusterId, DiskId, Endpoint, NodeId, RaftId, Segment, ServiceName};
use crate::level::FeatureLevel;
use crate::observation::{ExecutorFact, LIVE_MIGRATION_PREFIX};
use crate::settings::{ClusterSettings, TimingProfile};
use crate::sim::SimOptions;
use crate::sim::faults::SimFault;
use crate::sim::host::disk::SimDisk;
use crate::sim::host::node_view;
use crate::sim::host::{SimHost, boot_id, machine_id};
use crate::sim::planted_bugs::BugKind;
use crate::sim::raft_log::{SimLog, SimMembership};
use crate::sim::random::SimRandom;
use crate::sim::releases;
use crate::sim::releases::UpgradePlan;
use crate::sim::script::{ClusterShape, ScriptStep, StepAction};
use crate::spec::{
    ExecutorKind, HealthCheck, HealthProbe, HttpOptions, MachineGraphics, MachineNetwork, MachineWorkload,
    Placement, Priority, ProcessWorkload, ResourceLimits, Resources, RestartPolicy, RestartWhen, ServiceSpec,
    Spread, StopPolicy, Workload,
};
use crate::units::{CpuMillis, MemoryMib, Millis, WallMs};

/// How the processes of a service behave.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ServiceBehaviour {
    /// How long its health check fails after a start.
    pub(super) ready_ms: u64,
    /// The longest time it takes to stop when asked.
    pub(super) stop_ms: u64,
    /// Never stops when asked.
    pub(super) ignores_stop: bool,
    /// The longest time that a start takes.
    pub(super) start_ms: u64,
    /// Its processes are an engine's children, not the guard's.
    pub(super) runs_under_engine: bool,
    /// It crashes about this long after each start; 0 for never.
    pub(super) crash_ms: u64,
    /// It crashes on this host alone.
    pub(super) crashes_on: Option<usize>,
    /// Its work is done about this long after each start; 0 for never.
    pub(super) work_ms: u64,
    /// How long it has to run before it counts as healthy.
    pub(super) min_uptime_ms: u64,
}

/// What is wrong with a fence device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FenceDeviceFault {
    /// Nothing.
    #[default]
    None,
    /// It refuses.
    Fails,
    /// It reports success and does nothing.
    Lies,
    /// It does not answer in time, and may switch the power later.
    TimesOut,
}

/// How the fence device of a host behaves.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SimFenceDevice {
    /// What is wrong with it until the heal.
    pub(super) fault: FenceDeviceFault,
    /// The longest time it takes before it switches the power.
    pub(super) slow_ms: u64,
}

/// A world at its beginning.
pub(super) struct WorldSetup {
    pub(super) hosts: Vec<SimHost>,
    pub(super) services: Vec<Arc<ServiceSpec>>,
    pub(super) behaviours: BTreeMap<ServiceName, ServiceBehaviour>,
    pub(super) devices: Vec<SimFenceDevice>,
    pub(super) upgrade: UpgradePlan,
    pub(super) older_release: &'static str,
}

/// What placement may reserve on one host.
pub(super) const HOST_CAPACITY: Resources = Resources { cpu: CpuMillis(4_000), memory: MemoryMib(4_096) };

/// A name that is always valid.
fn node_id(index: usize) -> Option<NodeId> {
    NodeId::new(format!("n{}", index + 1)).ok()
}

/// Draws a world, or makes the written one.
pub(super) fn draw_world(seed: u64, options: &SimOptions, random: &mut SimRandom) -> WorldSetup {
    let shape = options.script.as_ref().map(|script| &script.shape);
    let drawn = options.hosts.unwrap_or_else(|| draw_host_count(random));
    let count = shape.map_or(drawn, |shape| shape.hosts).clamp(1, 7);
    let settings = draw_settings(random, shape);
    let people: Vec<HostSetup> = (0..count).filter_map(|index| draw_host(index, options, random)).collect();
    let mut people = if shape.is_none() { assign_special_roles(people, random) } else { people };
    let upgrade = match shape {
        Some(shape) => UpgradePlan { older_hosts: shape.older.clone(), ..UpgradePlan::default() },
        None if options.upgrades => UpgradePlan::draw(seed, people.len(), options.faults_ms * 1_000),
        None => UpgradePlan::default(),
    };
    let is_drawn = shape.is_none() && options.upgrades;
    let older_release = if is_drawn { releases::draw_older_release(seed) } else { releases::FIRST };
    for older in &upgrade.older_hosts {
        if let Some(person) = people.get_mut(*older) {
            person.facts.release = older_release.to_owned();
        }
    }
    let is_new = is_new_cluster(&upgrade, options);
    let agents = if shape.is_none() && is_new && options.agents { draw_agents(seed, &mut people) } else { 0 };
    let voters = (1..=(people.len() - agents) as u64).map(RaftId).collect();
    let log = SimLog::with_first_entries(
        SimMembership { voters, ..SimMembership::default() },
        bootstrap_proposals(
            &settings,
            &people,
            if is_new { releases::NEWEST } else { older_release },
            choose_max_loss(options),
        ),
    );
    let containers = containers(seed, count, shape);
    let hosts = people.into_iter().enumerate().map(|(index, person)| {
        let log = if person.facts.is_agent() { SimLog::default() } else { log.clone() };
        let disk = SimDisk::new(index, 1, Some(RaftId(index as u64 + 1)), log);
        let mut host = SimHost::new(index, person.drift_ppm, disk, person.facts);
        (host.witness, host.weight) = (person.witness, person.weight);
        host.wall_offset_ms = person.wall_offset_ms;
        host.keeps_boot = containers.contains(&index);
        host
    });
    let hosts = hosts.collect();
    let (mut services, mut behaviours) = draw_services(random, options);
    draw_ending_services(seed, options, count, &mut services, &mut behaviours);
    let device = |random: &mut SimRandom| SimFenceDevice {
        fault: match random.draw_below(100) {
            0..55 => FenceDeviceFault::None,
            55..67 => FenceDeviceFault::Fails,
            67..85 => FenceDeviceFault::Lies,
            _ => FenceDeviceFault::TimesOut,
        },
        slow_ms: if random.has_chance(30) { 2_500 } else { 700 },
    };
    let written =
        shape.map(|shape| SimFenceDevice { fault: shape.fencing.unwrap_or_default(), slow_ms: 700 });
    let devices = (0..count).map(|_| device(random)).map(|drawn| written.unwrap_or(drawn)).collect();
    WorldSetup { hosts, services, behaviours, devices, upgrade, older_release }
}

/// Separates the random stream of agents from the world's.
const AGENTS: u64 = 0x6167_656e_7473_5f5f;

/// In half of the worlds the last hosts are agents; returns how many.
fn draw_agents(seed: u64, people: &mut [HostSetup]) -> usize {
    let mut random = SimRandom::new(seed.rotate_left(56) ^ AGENTS);
    let with_log = if people.len() > 3 && random.has_chance(80) { 3 } else { 1 };
    let count = people.iter().skip(with_log).rev().take_while(|person| !person.witness).count();
    let count = if random.has_chance(50) { count } else { 0 };
    people.iter_mut().rev().take(count).for_each(|person| person.facts.mark_agent());
    count
}

/// Separates the random stream of containers from the world's.
const CONTAINERS: u64 = 0x636f_6e74_6169_6e73;

/// Hosts that are containers; in most worlds none is.
fn containers(seed: u64, hosts: usize, shape: Option<&ClusterShape>) -> Vec<usize> {
    let mut random = SimRandom::new(seed.rotate_left(16) ^ CONTAINERS);
    let share = if random.has_chance(25) { 70 } else { 0 };
    match shape {
        Some(shape) => shape.containers.clone(),
        None => (0..hosts).filter(|_| random.has_chance(share)).collect(),
    }
}

fn draw_host_count(random: &mut SimRandom) -> usize {
    3 + random.draw_index(3)
}

/// How many hosts the world of a seed has: its first random number.
pub(super) fn host_count_of(seed: u64) -> usize {
    draw_host_count(&mut SimRandom::new(seed))
}

/// The names of all services that may run in a world.
pub(super) fn service_names() -> impl Iterator<Item = &'static str> {
    SERVICES.iter().chain([&MACHINE_SERVICE]).map(|part| part.name)
}

/// How one host differs from the others.
struct HostSetup {
    facts: NodeFacts,
    drift_ppm: i64,
    wall_offset_ms: i64,
    witness: bool,
    weight: u32,
}

/// In some worlds one host is a witness; in some, one is preferred as leader.
fn assign_special_roles(mut people: Vec<HostSetup>, random: &mut SimRandom) -> Vec<HostSetup> {
    let (witness, heavy) = (random.draw_index(people.len()), random.draw_index(people.len()));
    if random.has_chance(25) {
        let person = &mut people[witness];
        person.witness = true;
        person.facts.executors.clear();
    }
    if random.has_chance(30) {
        people[heavy].weight = 3;
    }
    people
}

fn draw_settings(random: &mut SimRandom, shape: Option<&ClusterShape>) -> ClusterSettings {
    if let Some(shape) = shape {
        return ClusterSettings {
            fencing_auto: shape.fencing.is_some(),
            ..ClusterSettings::from_profile(shape.profile)
        };
    }
    let profile = if random.has_chance(30) { TimingProfile::Fast } else { TimingProfile::Lan };
    let mut settings = ClusterSettings::from_profile(profile);
    settings.autonomous_shutdown = random.has_chance(80);
    settings.fencing_auto = random.has_chance(70);
    settings.fencing_delay = Millis(if random.has_chance(30) { 700 } else { 0 });
    settings
}

fn draw_host(index: usize, options: &SimOptions, random: &mut SimRandom) -> Option<HostSetup> {
    // Within what the waits allow for, and mostly near that limit.
    let drift = i64::try_from(random.draw_below(19_001)).unwrap_or(0) - 9_500;
    // Wall clocks are for people only, so here they differ widely.
    let wall = i64::try_from(random.draw_below(60_000)).unwrap_or(0) - 30_000;
    let facts = draw_facts(index, options, random)?;
    let mut person = HostSetup { facts, drift_ppm: drift, wall_offset_ms: wall, witness: false, weight: 1 };
    if let Some(script) = &options.script {
        let shape = &script.shape;
        person.wall_offset_ms = 0;
        person.drift_ppm = shape.drift_ppm.get(index).copied().unwrap_or_default();
        person.witness = shape.witnesses.contains(&index);
        (person.facts.armed, person.facts.silence_counts) = (shape.armed, shape.silence_counts);
        person.facts.fencing =
            if shape.fencing.is_some() { fence_methods(FenceAction::Off) } else { Vec::new() };
    }
    Some(person)
}

fn fence_methods(action: FenceAction) -> Vec<Vec<FenceMethod>> {
    vec![vec![FenceMethod { action, ..FenceMethod::for_program("fence") }]]
}

fn host_endpoint(segment: Segment, index: usize) -> Endpoint {
    Endpoint { segment, host: format!("n{}.sim", index + 1), port: 7_000 }
}

fn draw_facts(index: usize, options: &SimOptions, random: &mut SimRandom) -> Option<NodeFacts> {
    let action = if random.has_chance(40) { FenceAction::Reboot } else { FenceAction::Off };
    let fencing = if random.has_chance(50) { fence_methods(action) } else { Vec::new() };
    let larger = if options.planted_bugs.has_bug(BugKind::OversizedNodes) { 8 } else { 1 };
    let executor =
        |kind, capabilities| ExecutorFact { kind, version: "6".to_owned(), capabilities, unavailable: None };
    let machines = executor(ExecutorKind::Libvirt, vec![format!("{LIVE_MIGRATION_PREFIX}{index}")]);
    Some(NodeFacts {
        node: node_id(index)?,
        endpoints: node_view::sim_segments()
            .into_iter()
            .map(|segment| host_endpoint(segment, index))
            .collect(),
        api_address: String::new(),
        http_address: String::new(),
        labels: BTreeMap::from([("zone".to_owned(), format!("z{}", index % 2))]),
        capacity: Resources {
            cpu: CpuMillis(HOST_CAPACITY.cpu.0 * larger),
            memory: MemoryMib(HOST_CAPACITY.memory.0 * u64::from(larger)),
        },
        executors: vec![executor(ExecutorKind::Process, Vec::new()), machines],
        fencing,
        armed: random.has_chance(75),
        unarmed: None,
        silence_counts: random.has_chance(90),
        terms_number: 0,
        release: releases::NEWEST.to_owned(),
    })
}

/// Was the cluster made by the newest release? Then it uses all of that from the beginning.
fn is_new_cluster(upgrade: &UpgradePlan, options: &SimOptions) -> bool {
    let of_releases = |step: &ScriptStep| match &step.deed {
        StepAction::Fault(fault) => matches!(fault, SimFault::Upgrade { .. } | SimFault::Downgrade { .. }),
        StepAction::Ask(command) => matches!(**command, Command::RaiseLevel { .. }),
    };
    let written = options.script.as_ref().map_or(&[][..], |script| &script.steps);
    let replaced = options.replacement_steps.as_deref().unwrap_or_default();
    upgrade.older_hosts.is_empty()
        && upgrade.steps.is_empty()
        && !written.iter().chain(replaced).any(of_releases)
}

/// What a new cluster may lose. Most planted bugs show only when an instance fails over, so their worlds allow that.
fn choose_max_loss(options: &SimOptions) -> MaxLoss {
    let bugs = &options.planted_bugs;
    if *bugs != Default::default() && !BugKind::OF_DATA.iter().any(|bug| bugs.has_bug(*bug)) {
        return MaxLoss::All;
    }
    options.script.as_ref().map_or(MaxLoss::Nothing, |script| script.shape.max_loss)
}

/// The commands that make the cluster as this release does, and admit all hosts.
fn bootstrap_proposals(
    settings: &ClusterSettings,
    people: &[HostSetup],
    release: &str,
    max_loss: MaxLoss,
) -> Vec<Proposal> {
    let bootstrap = Command::Bootstrap {
        cluster: ClusterId("sim".to_owned()),
        name: "sim".to_owned(),
        settings: settings.clone(),
    };
    let admit = |(index, person): (usize, &HostSetup)| {
        Command::AdmitNode(NodeAdmission {
            machine: machine_id(index),
            disk: DiskId(format!("disk-{index}-1")),
            boot: boot_id(index, 1),
            witness: person.witness,
            weight: person.weight,
            facts: person.facts.clone(),
        })
    };
    let level = FeatureLevel::of_release(release);
    let raise = (level > FeatureLevel::FIRST).then_some(Command::RaiseLevel { to: level });
    let keep_data = (level >= FeatureLevel::DATA).then_some(Command::SetMaxLoss(max_loss));
    let founding = std::iter::once(bootstrap).chain(raise).chain(keep_data);
    let commands = founding.chain(people.iter().enumerate().map(admit));
    let actor = Actor::Operator { name: "sim".to_owned(), from: "sim".to_owned() };
    let propose = |command| Proposal {
        request_id: None,
        actor: actor.clone(),
        proposed_at: WallMs(0),
        expected_revision: None,
        command,
    };
    commands.map(propose).collect()
}

/// How one simulated service differs from the others.
struct ServiceSetup {
    name: &'static str,
    priority: Priority,
    exclusive: bool,
    replicas: u32,
    has_state_dir: bool,
    keep_on_isolation: bool,
    cpu: u32,
    grace_ms: u64,
}

const SERVICES: [ServiceSetup; 7] = [
    service_setup("db", Priority::Normal, true, 1, true, 600),
    service_setup("vital", Priority::Critical, true, 1, false, 500),
    service_setup("cache", Priority::Low, true, 1, false, 400),
    service_setup("ledger", Priority::High, true, 2, true, 500),
    service_setup("web", Priority::Normal, false, 3, false, 300),
    ServiceSetup { keep_on_isolation: true, ..service_setup("edge", Priority::High, false, 2, false, 200) },
    ServiceSetup { grace_ms: 0, ..service_setup("batch", Priority::Normal, true, 1, false, 1_500) },
];

/// A virtual machine, which some worlds have and which moves while it runs.
const MACHINE_SERVICE: ServiceSetup = service_setup("vm", Priority::Normal, true, 1, false, 500);

/// Work that ends.
const JOB_SERVICE: ServiceSetup = service_setup("job", Priority::Normal, true, 1, false, 200);

/// A service that fails at once.
const BROKEN_SERVICE: ServiceSetup = service_setup("broken", Priority::Normal, false, 2, false, 200);

const fn service_setup(
    name: &'static str,
    priority: Priority,
    exclusive: bool,
    replicas: u32,
    state: bool,
    cpu: u32,
) -> ServiceSetup {
    ServiceSetup {
        name,
        priority,
        exclusive,
        replicas,
        has_state_dir: state,
        keep_on_isolation: false,
        cpu,
        grace_ms: 400,
    }
}

fn draw_services(
    random: &mut SimRandom,
    options: &SimOptions,
) -> (Vec<Arc<ServiceSpec>>, BTreeMap<ServiceName, ServiceBehaviour>) {
    let script = options.script.as_ref();
    let mut specs = Vec::new();
    let mut behaviours = BTreeMap::new();
    // Drawn separately, so that the worlds without it stay the same.
    let machine = random.clone().has_chance(25) || script.is_some();
    for part in SERVICES.iter().chain([&MACHINE_SERVICE].into_iter().filter(|_| machine)) {
        let Ok(name) = ServiceName::new(part.name) else { continue };
        if script.is_some_and(|script| !script.services.iter().any(|wanted| wanted == part.name)) {
            continue;
        }
        let drawn = ServiceBehaviour {
            ready_ms: random.draw_between(20, 900),
            stop_ms: random.draw_between(10, 500),
            ignores_stop: random.has_chance(20),
            start_ms: if random.has_chance(25) { 3_000 } else { 40 },
            runs_under_engine: random.has_chance(40),
            crash_ms: if random.has_chance(35) { random.draw_between(1_000, 9_000) } else { 0 },
            ..ServiceBehaviour::default()
        };
        let plain =
            ServiceBehaviour { ready_ms: 100, stop_ms: 100, start_ms: 40, ..ServiceBehaviour::default() };
        behaviours.insert(name.clone(), if script.is_some() { plain } else { drawn });
        specs.push(Arc::new(build_spec(part, name, random)));
    }
    (specs, behaviours)
}

/// Separates the random stream of work that ends or fails from the world's.
const ENDING_SERVICES: u64 = 0x656e_6465_645f_776f;

/// In some worlds there is work that ends, and a service that fails at once, everywhere or on one host.
fn draw_ending_services(
    seed: u64,
    options: &SimOptions,
    hosts: usize,
    specs: &mut Vec<Arc<ServiceSpec>>,
    behaviours: &mut BTreeMap<ServiceName, ServiceBehaviour>,
) {
    let mut random = SimRandom::new(seed.rotate_left(48) ^ ENDING_SERVICES);
    if options.script.is_some() {
        return;
    }
    if random.has_chance(30) {
        let uptime = random.draw_between(200, 1_500);
        behaviours.values_mut().for_each(|behaviour| behaviour.min_uptime_ms = uptime);
    }
    if !random.has_chance(50) {
        return;
    }
    let usual = ServiceBehaviour { ready_ms: 100, stop_ms: 100, start_ms: 40, ..ServiceBehaviour::default() };
    let work = ServiceBehaviour { work_ms: random.draw_between(300, 8_000), ..usual };
    let broken = ServiceBehaviour {
        crash_ms: random.draw_between(10, 300),
        crashes_on: random.has_chance(60).then(|| random.draw_index(hosts)),
        ..usual
    };
    for (part, behaviour) in [(&JOB_SERVICE, work), (&BROKEN_SERVICE, broken)] {
        let Ok(name) = ServiceName::new(part.name) else { continue };
        behaviours.insert(name.clone(), behaviour);
        let mut spec = build_spec(part, name, &mut random);
        if part.name == JOB_SERVICE.name {
            spec.restart.when = [RestartWhen::OnFailure, RestartWhen::Never][random.draw_index(2)];
            spec.health = None;
        }
        specs.push(Arc::new(spec));
    }
}

fn process_workload() -> Workload {
    Workload::Process(ProcessWorkload {
        command: vec!["run".to_owned()],
        environment: BTreeMap::new(),
        working_dir: None,
        user: None,
        port: None,
        limits: ResourceLimits::default(),
    })
}

fn machine_workload() -> Workload {
    Workload::Machine(MachineWorkload {
        image: "/image".to_owned(),
        memory: MemoryMib(64),
        cpus: 1,
        network: MachineNetwork::None,
        graphics: MachineGraphics::None,
        boot: None,
    })
}

fn build_spec(part: &ServiceSetup, name: ServiceName, random: &mut SimRandom) -> ServiceSpec {
    let health = HealthCheck {
        probe: HealthProbe::Tcp { port: 80 },
        interval: Millis(200),
        timeout: Millis(100),
        failures: 3,
        successes: 1,
        start_period: Some(Millis(2_000)),
        host: None,
        http: HttpOptions::default(),
    };
    ServiceSpec {
        assets: Default::default(),
        linger: None,
        max_loss: None,
        data_generation: None,
        name,
        priority: part.priority,
        replicas: part.replicas,
        exclusive: Some(part.exclusive),
        labels: BTreeMap::new(),
        workload: if part.name == MACHINE_SERVICE.name { machine_workload() } else { process_workload() },
        state_dir: part.has_state_dir.then(|| "data".to_owned()),
        resources: Resources { cpu: CpuMillis(part.cpu), memory: MemoryMib(64) },
        placement: Placement {
            constraints: Vec::new(),
            affinity: Vec::new(),
            spread: if random.has_chance(20) && part.replicas <= 2 {
                Spread::Require
            } else {
                Spread::Prefer
            },
        },
        health: random.has_chance(60).then_some(health),
        stop: StopPolicy { signal: 15, grace: Millis(part.grace_ms * random.draw_between(1, 3)) },
        restart: RestartPolicy {
            when: RestartWhen::Always,
            backoff_min: Millis(100),
            backoff_max: Millis(2_000),
        },
        keep_on_isolation: part.keep_on_isolation,
        runbook: None,
        min_uptime: None,
        job: None,
        source_digest: None,
        names_sigterm: false,
        update: None,
        group: None,
    }
}
