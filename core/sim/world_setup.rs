//! Draws the initial state of a seed's world: hosts and their clocks, services and their behaviour, fence devices, and
//! the first log entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::data::MaxLoss;
use quorate_model::fencing::{FenceAction, FenceMethod};
use quorate_model::ids::{ClusterId, DiskId, Endpoint, NodeId, RaftId, Segment, ServiceName};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::ExecutorFact;
use quorate_model::settings::{ClusterSettings, TimingProfile};
use quorate_model::spec::{
    ExecutorKind, HealthCheck, HealthPolicy, HealthProbe, HttpOptions, MachineGraphics, MachineNetwork,
    MachineWorkload, Placement, Priority, ProcessWorkload, ResourceLimits, Resources, RestartPolicy,
    RestartWhen, ServiceSpec, Spread, StatePolicy, StopPolicy, Workload,
};
use quorate_model::units::{CpuMillis, MemoryMib, Millis, WallMs};
use quorate_state::command::{Actor, Command, NodeAdmission, NodeFacts, Proposal};

use crate::faults::{FenceDeviceFault, SimFault, SimFenceDevice};
use crate::host::disk::{SimDisk, machine_id};
use crate::host::process::ServiceBehaviour;
use crate::host::{SimHost, boot_id, node_view};
use crate::planted_bugs::BugKind;
use crate::raft_log::{SimLog, SimMembership};
use crate::random::SimRandom;
use crate::releases::UpgradePlan;
use crate::script::{ClusterShape, ScriptStep, StepAction};
use crate::{SimOptions, releases};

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

/// The node name of a host. The name is always valid, so this never returns `None`.
fn node_id(index: usize) -> Option<NodeId> {
    NodeId::new(format!("n{}", index + 1)).ok()
}

/// Draws a world, or builds the scripted one.
pub(super) fn draw_world(seed: u64, options: &SimOptions, random: &mut SimRandom) -> WorldSetup {
    let shape = options.script.as_ref().map(|script| &script.shape);
    let drawn = options.hosts.unwrap_or_else(|| draw_host_count(random));
    let count = shape.map_or(drawn, |shape| shape.hosts).clamp(1, 7);
    let settings = draw_settings(random, shape);
    let host_setups: Vec<HostSetup> =
        (0..count).filter_map(|index| draw_host(index, options, random)).collect();
    let may_have_roles = shape.is_none() && (!options.site || count > 2);
    let mut host_setups =
        if may_have_roles { assign_special_roles(host_setups, random) } else { host_setups };
    let upgrade = match shape {
        Some(shape) => UpgradePlan { older_hosts: shape.older.clone(), ..UpgradePlan::default() },
        None if options.upgrades => UpgradePlan::draw(seed, host_setups.len(), options.faults_ms * 1_000),
        None => UpgradePlan::default(),
    };
    let is_drawn = shape.is_none() && options.upgrades;
    let older_release = if is_drawn { releases::draw_older_release(seed) } else { releases::FIRST };
    for older in &upgrade.older_hosts {
        if let Some(host_setup) = host_setups.get_mut(*older) {
            host_setup.facts.release = older_release.to_owned();
        }
    }
    let is_new = is_new_cluster(&upgrade, options);
    let agents =
        if shape.is_none() && is_new && options.agents { draw_agents(seed, &mut host_setups) } else { 0 };
    let founders = if options.joins_at_ms.is_some() { 1 } else { host_setups.len() };
    let voters = (1..=founders.min(host_setups.len() - agents) as u64).map(RaftId).collect();
    let log = SimLog::with_first_entries(
        SimMembership { voters, ..SimMembership::default() },
        bootstrap_proposals(
            &settings,
            &host_setups[..founders],
            if is_new { releases::NEWEST } else { older_release },
            choose_max_loss(options),
        ),
    );
    let containers = containers(seed, count, shape);
    let hosts = host_setups.into_iter().enumerate().map(|(index, host_setup)| {
        let log =
            if host_setup.facts.is_agent || index >= founders { SimLog::default() } else { log.clone() };
        let disk = SimDisk::new(index, 1, (index < founders).then_some(RaftId(index as u64 + 1)), log);
        let mut host = SimHost::new(index, host_setup.drift_ppm, disk, host_setup.facts);
        (host.witness, host.weight) = (host_setup.witness, host_setup.weight);
        host.wall_offset_ms = host_setup.wall_offset_ms;
        host.keeps_boot = containers.contains(&index);
        host
    });
    let hosts = hosts.collect();
    let (mut services, mut behaviours) = draw_services(random, options);
    draw_ending_services(seed, options, count, &mut services, &mut behaviours);
    if is_drawn && is_new && options.planted_bugs == Default::default() {
        crate::addresses::draw_addresses(seed, &mut services);
        crate::proxied::draw_keys(seed, &mut services);
        // Most machines keep their disk.
        if !seed.is_multiple_of(4) {
            services.iter_mut().for_each(|spec| Arc::make_mut(spec).add_disk_folder());
        }
        crate::standbys::draw_copies(seed, &mut services);
    }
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
fn draw_agents(seed: u64, host_setups: &mut [HostSetup]) -> usize {
    let mut random = SimRandom::new(seed.rotate_left(56) ^ AGENTS);
    let with_log = if host_setups.len() > 3 && random.has_chance(80) { 3 } else { 1 };
    let count = host_setups.iter().skip(with_log).rev().take_while(|host_setup| !host_setup.witness).count();
    let count = if random.has_chance(50) { count } else { 0 };
    host_setups.iter_mut().rev().take(count).for_each(|host_setup| host_setup.facts.is_agent = true);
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

/// How many hosts the site of a seed has.
pub(super) fn site_host_count_of(seed: u64) -> usize {
    [1, 2, 3, 3][SimRandom::new(seed).draw_index(4)]
}

/// The names of all services that may run in a world.
pub(super) fn service_names() -> impl Iterator<Item = &'static str> {
    SERVICES.iter().chain([&MACHINE_SERVICE]).map(|setup| setup.name).chain([crate::primaries::SERVICE_NAME])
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
fn assign_special_roles(mut host_setups: Vec<HostSetup>, random: &mut SimRandom) -> Vec<HostSetup> {
    let witness = random.draw_index(host_setups.len());
    let heavy = random.draw_index(host_setups.len());
    if random.has_chance(25) {
        let host_setup = &mut host_setups[witness];
        host_setup.witness = true;
        host_setup.facts.executors.clear();
    }
    if random.has_chance(30) {
        host_setups[heavy].weight = 3;
    }
    host_setups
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
    // The drift stays within the 1 % that the waits for silence tolerate.
    let drift = i64::try_from(random.draw_below(19_001)).unwrap_or(0) - 9_500;
    // Safety never depends on wall clocks, so they differ widely here.
    let wall = i64::try_from(random.draw_below(60_000)).unwrap_or(0) - 30_000;
    let facts = draw_facts(index, options, random)?;
    let mut host_setup =
        HostSetup { facts, drift_ppm: drift, wall_offset_ms: wall, witness: false, weight: 1 };
    if let Some(script) = &options.script {
        let shape = &script.shape;
        host_setup.wall_offset_ms = 0;
        host_setup.drift_ppm = shape.drift_ppm.get(index).copied().unwrap_or_default();
        host_setup.witness = shape.witnesses.contains(&index);
        (host_setup.facts.armed, host_setup.facts.silence_counts) = (shape.armed, shape.silence_counts);
        host_setup.facts.fencing =
            if shape.fencing.is_some() { fence_methods(FenceAction::Off) } else { Vec::new() };
    }
    Some(host_setup)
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
    let executor = |kind| ExecutorFact::new(kind, "6");
    let machines =
        ExecutorFact { live_migration_host: Some(index.to_string()), ..executor(ExecutorKind::Libvirt) };
    Some(NodeFacts {
        endpoints: node_view::sim_segments()
            .into_iter()
            .map(|segment| host_endpoint(segment, index))
            .collect(),
        labels: BTreeMap::from([("zone".to_owned(), format!("z{}", index % 2))]),
        capacity: Resources {
            cpu: CpuMillis(HOST_CAPACITY.cpu.0 * larger),
            memory: MemoryMib(HOST_CAPACITY.memory.0 * u64::from(larger)),
        },
        executors: vec![executor(ExecutorKind::Process), machines],
        fencing,
        armed: random.has_chance(75),
        silence_counts: random.has_chance(90),
        ..NodeFacts::new(node_id(index)?, releases::NEWEST)
    })
}

/// True if the newest release created the cluster, which then uses the newest feature level from the start.
pub(super) fn is_new_cluster(upgrade: &UpgradePlan, options: &SimOptions) -> bool {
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

/// The `max_loss` of a new cluster. Most planted bugs appear only when an instance fails over, so their worlds allow
/// any loss.
fn choose_max_loss(options: &SimOptions) -> MaxLoss {
    let bugs = &options.planted_bugs;
    if *bugs != Default::default() && !BugKind::OF_DATA.iter().any(|bug| bugs.has_bug(*bug)) {
        return MaxLoss::All;
    }
    options.script.as_ref().map_or(MaxLoss::Nothing, |script| script.shape.max_loss)
}

/// The proposals that bootstrap the cluster as the given release does, and admit all hosts.
fn bootstrap_proposals(
    settings: &ClusterSettings,
    host_setups: &[HostSetup],
    release: &str,
    max_loss: MaxLoss,
) -> Vec<Proposal> {
    let bootstrap = Command::Bootstrap {
        cluster: ClusterId("sim".to_owned()),
        name: "sim".to_owned(),
        settings: settings.clone(),
    };
    let admit = |(index, host_setup): (usize, &HostSetup)| {
        Command::AdmitNode(NodeAdmission {
            machine: machine_id(index),
            disk: DiskId(format!("disk-{index}-1")),
            boot: boot_id(index, 1),
            witness: host_setup.witness,
            weight: host_setup.weight,
            facts: host_setup.facts.clone(),
        })
    };
    let level = FeatureLevel::of_release(release);
    let raise = (level > FeatureLevel::FIRST).then_some(Command::RaiseLevel { to: level });
    let keep_data = (level >= FeatureLevel::V0_6).then_some(Command::SetMaxLoss(max_loss));
    let founding = std::iter::once(bootstrap).chain(raise).chain(keep_data);
    let commands = founding.chain(host_setups.iter().enumerate().map(admit));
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

/// A service whose work finishes.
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
    // Drawn from a clone of the stream, so that worlds without the virtual machine stay the same.
    let machine = random.clone().has_chance(25) || script.is_some();
    for setup in SERVICES.iter().chain([&MACHINE_SERVICE].into_iter().filter(|_| machine)) {
        let Ok(name) = ServiceName::new(setup.name) else { continue };
        if script.is_some_and(|script| !script.services.iter().any(|wanted| wanted == setup.name)) {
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
        specs.push(Arc::new(build_spec(setup, name, random)));
    }
    (specs, behaviours)
}

/// Separates the random stream of finishing and failing services from the world's.
const ENDING_SERVICES: u64 = 0x656e_6465_645f_776f;

/// Adds, in some worlds, a service whose work finishes and a service that fails at once, everywhere or on one host.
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
    for (setup, behaviour) in [(&JOB_SERVICE, work), (&BROKEN_SERVICE, broken)] {
        let Ok(name) = ServiceName::new(setup.name) else { continue };
        behaviours.insert(name.clone(), behaviour);
        let mut spec = build_spec(setup, name, &mut random);
        if setup.name == JOB_SERVICE.name {
            spec.restart.when = [RestartWhen::OnFailure, RestartWhen::Never][random.draw_index(2)];
            spec.health.check = None;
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

fn build_spec(setup: &ServiceSetup, name: ServiceName, random: &mut SimRandom) -> ServiceSpec {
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
    let workload = if setup.name == MACHINE_SERVICE.name { machine_workload() } else { process_workload() };
    ServiceSpec {
        priority: setup.priority,
        replicas: setup.replicas,
        exclusive: Some(setup.exclusive),
        state: StatePolicy { dir: setup.has_state_dir.then(|| "data".to_owned()), ..StatePolicy::default() },
        resources: Resources { cpu: CpuMillis(setup.cpu), memory: MemoryMib(64) },
        placement: Placement {
            constraints: Vec::new(),
            affinity: Vec::new(),
            spread: if random.has_chance(20) && setup.replicas <= 2 {
                Spread::Require
            } else {
                Spread::Prefer
            },
        },
        health: HealthPolicy { check: random.has_chance(60).then_some(health), ..HealthPolicy::default() },
        stop: StopPolicy { grace: Millis(setup.grace_ms * random.draw_between(1, 3)), ..StopPolicy::DEFAULT },
        restart: RestartPolicy {
            when: RestartWhen::Always,
            backoff_min: Millis(100),
            backoff_max: Millis(2_000),
            move_after: None,
        },
        keep_on_isolation: setup.keep_on_isolation,
        ..ServiceSpec::new(name, workload)
    }
}
