//! Tests how a stack gets and keeps its data: existing data that come with a deploy, backups, and a volume that several
//! containers share. Each rule has written worlds that pass, and that break with a planted bug.

use std::sync::Arc;

use quorate_model::asset::ConfigBody;
use quorate_model::data_backup::WantedBackup;
use quorate_model::env_file::EnvSyntax;
use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::observation::ExecutorFact;
use quorate_model::spec::{ExecutorKind, Priority, ServiceSpec, SpecDefaults, parse_service};
use quorate_model::units::Millis;
use quorate_state::command::{AssetChange, Command, DataChange, ExistingData, HoldChange};
use quorate_state::{OperationKind, OperationResult};

use crate::faults::{SimFault, draw_faults};
use crate::ground_truth::TrueEvent;
use crate::host::folders::{SimFolder, Writes};
use crate::host::process::ServiceBehaviour;
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;
use crate::script::{ClusterShape, Script};
use crate::world::SimWorld;
use crate::{Invariant, PlantedBugs, SimOptions};

/// The host that has the existing data, and that the keeper prefers.
const HOME: usize = 1;
const DEPLOY_MS: u64 = 2_000;
/// By this time a stack runs, even if it had to download its backup.
const RUNNING_MS: u64 = 5_000;
const HEAL_MS: u64 = 12_000;

/// No simulated process has the serial of either writer.
const EXISTING: Writes = Writes { writer: u64::MAX, last: 700 };
const BACKUP: Writes = Writes { writer: u64::MAX - 1, last: 300 };

const NO_LOSS: &str = "max_loss: 0s";
const WITH_COPIES: &str = "copies: 1, max_loss: 1m, every: 1s";
const WITH_BACKUP: &str = "max_loss: 0s, backup: /backups";

const TWO_REPLICAS: &str = "replicas: 2";
const NORMAL: &str = "priority: normal";

const REBOOT: SimFault = SimFault::Reboot { host: HOME, ms: 5_000 };
const CUT: SimFault = SimFault::Isolate { host: HOME, ms: 5_000 };

fn name(text: &str) -> ServiceName {
    text.parse().unwrap()
}

fn home_node() -> NodeId {
    "n2".parse().unwrap()
}

fn keeper_slot() -> SlotId {
    "app/0".parse().unwrap()
}

fn parse(text: &str) -> Arc<ServiceSpec> {
    Arc::new(parse_service(text, &SpecDefaults::default()).unwrap_or_else(|errors| panic!("{errors}")))
}

fn keeper(state: &str) -> Arc<ServiceSpec> {
    parse(&format!(
        "{{name: app, executor: docker, spec: {{image: a, volumes: ['files:/files']}}, state: {{{state}}}, \
         stop: {{grace: 300ms}}, placement: {{affinity: [node == n2]}}}}"
    ))
}

/// It ignores its stop signal, and so stops much later than the keeper would.
fn writer(keys: &str) -> Arc<ServiceSpec> {
    parse(&format!(
        "{{name: worker, executor: docker, spec: {{image: a, volumes: [{{name: files, target: /files, from: app}}]}}, \
         needs: [app], placement: {{with: app}}, stop: {{grace: 3s}}, {keys}}}"
    ))
}

fn with_data(specs: Vec<Arc<ServiceSpec>>) -> Command {
    Command::DeployWithData { specs, data: ExistingData { node: home_node(), slots: vec![keeper_slot()] } }
}

fn restore() -> Command {
    Command::ChangeData(keeper_slot(), DataChange::Restore(WantedBackup::Latest))
}

fn drain() -> Command {
    Command::Drain { node: home_node(), max_in_flight: 2 }
}

fn hold_writer() -> Command {
    Command::ChangeHold(name("worker"), HoldChange::Begin { span: Millis(3_600_000), reason: String::new() })
}

/// A cluster that has the secret for backups, and then gets this deploy.
fn deploying(deploy: Command) -> Script {
    let bytes = b"RESTIC_PASSWORD=a".to_vec();
    let body = Arc::new(ConfigBody { bytes, sealed_by: None, env_syntax: EnvSyntax::Literal });
    let put = AssetChange::PutConfig { body, replaces: None, is_held: false };
    Script::new(ClusterShape::default(), &[])
        .with_request(500, Command::ChangeAsset("backup".parse().unwrap(), put))
        .with_request(DEPLOY_MS, deploy)
}

/// A start of the keeper.
#[derive(Debug, Clone, Copy)]
struct KeeperStart {
    host: usize,
    at_ms: u64,
    serial: u64,
    found: Writes,
}

/// A world whose hosts run containers.
struct Stack {
    world: SimWorld,
    starts: Vec<KeeperStart>,
}

impl Stack {
    fn new(seed: u64, script: &Script, bug: Option<BugKind>) -> Self {
        let options = SimOptions {
            script: Some(Arc::new(script.clone())),
            planted_bugs: bug.map(PlantedBugs::with_bug).unwrap_or_default(),
            faults_ms: HEAL_MS,
            story: true,
            ..SimOptions::default()
        };
        let mut world = SimWorld::new(seed, &options);
        for host in &mut world.hosts {
            host.facts.executors.push(ExecutorFact::new(ExecutorKind::Docker, "6"));
        }
        let slow = ServiceBehaviour { ignores_stop: true, ..ServiceBehaviour::default() };
        world.ctx.behaviours.insert(name("worker"), slow);
        Self { world, starts: Vec::new() }
    }

    fn with_existing_data(mut self) -> Self {
        self.world.hosts[HOME].disk.folders.in_place.insert(keeper_slot(), SimFolder::unmarked(EXISTING));
        self
    }

    fn with_backup(mut self, readable_from_ms: u64) -> Self {
        self.world.ctx.repository.backups.insert(keeper_slot(), BACKUP);
        self.world.ctx.repository.readable_from_us = readable_from_ms * 1_000;
        self
    }

    fn run_until(mut self, until_ms: u64) -> Self {
        let Self { world, starts } = &mut self;
        while world.is_running() && world.next_event_us().is_some_and(|at_us| at_us / 1_000 < until_ms) {
            world.run_observed_event(|event, at_us| {
                if let TrueEvent::Spawned { host, process } = event
                    && process.slot == keeper_slot()
                {
                    let (serial, found) = (process.serial, process.found_writes);
                    starts.push(KeeperStart { host: *host, at_ms: at_us / 1_000, serial, found });
                }
            });
        }
        self
    }

    fn tell_story(&self) -> String {
        let lines = self.world.ctx.story.iter().flatten().map(ToString::to_string);
        lines.collect::<Vec<_>>().join("\n")
    }

    #[track_caller]
    fn assert(&self, holds: bool) {
        assert!(holds, "{:?}\n{}", self.starts, self.tell_story());
    }

    /// Runs the world to its end, which no invariant may bring about.
    #[track_caller]
    fn passes(self) -> Self {
        let ended = self.run_until(u64::MAX);
        ended.assert(ended.world.violation().is_none());
        ended
    }

    #[track_caller]
    fn breaks(self, invariant: Invariant) {
        let ended = self.run_until(u64::MAX);
        ended.assert(ended.world.violation().is_some_and(|violation| violation.invariant == invariant));
    }

    #[track_caller]
    fn assert_first_start(&self, is_right: impl Fn(&KeeperStart) -> bool) {
        self.assert(self.starts.first().is_some_and(is_right));
    }
}

#[test]
fn existing_data_are_waited_for_if_their_host_dies_or_is_cut_off_right_after_the_deploy() {
    for (fault, after_ms) in [(REBOOT, 10), (CUT, 10), (REBOOT, 70), (CUT, 70)] {
        let script = deploying(with_data(vec![keeper(NO_LOSS)])).with_fault(DEPLOY_MS + after_ms, fault);
        let stack = Stack::new(1, &script, None).with_existing_data().passes();
        stack.assert_first_start(|start| start.host == HOME && start.found == EXISTING);
    }
    let script = deploying(with_data(vec![keeper(NO_LOSS)])).with_fault(DEPLOY_MS + 10, REBOOT);
    Stack::new(1, &script, Some(BugKind::ForgetExistingData))
        .with_existing_data()
        .breaks(Invariant::NothingStartsWithoutItsNewestData);
}

#[test]
fn existing_data_move_first_if_their_host_cannot_take_the_instance() {
    let script = deploying(with_data(vec![keeper(NO_LOSS)]))
        .with_request(1_000, Command::Cordon { node: home_node(), on: true });
    let stack = Stack::new(1, &script, None).with_existing_data().passes();
    stack.assert_first_start(|start| start.host != HOME && start.found == EXISTING);
}

#[test]
fn a_standby_copy_does_not_stand_in_for_a_folder_that_has_got_a_further_volume() {
    let script = deploying(Command::Deploy { spec: keeper(WITH_COPIES) })
        .with_request(3_000, Command::StopService { service: name("app") })
        .with_fault(5_900, REBOOT)
        .with_request(6_000, with_data(vec![keeper(WITH_COPIES)]));
    let add_volume = |bug| {
        let mut stack = Stack::new(1, &script, bug).run_until(5_800);
        let folder = stack.world.hosts[HOME].disk.folders.in_place.get_mut(&keeper_slot());
        folder.unwrap().writes = EXISTING;
        stack
    };
    let stack = add_volume(None).passes();
    stack.assert(stack.starts.last().is_some_and(|start| start.found == EXISTING));
    add_volume(Some(BugKind::ForgetExistingData)).breaks(Invariant::AFailoverStaysWithinMaxLoss);
}

/// A first start waits for the repository, and gets its backup although a node dies.
pub(crate) fn find_first_start_without_backup(invariant: Invariant) {
    let script = deploying(Command::Deploy { spec: keeper(WITH_BACKUP) }).with_fault(4_400, REBOOT);
    let stack = Stack::new(1, &script, None).with_backup(4_000).passes();
    stack.assert_first_start(|start| start.host != HOME && start.found == BACKUP);
    Stack::new(1, &script, Some(BugKind::UnreadableIsEmpty)).with_backup(4_000).breaks(invariant);
}

#[test]
fn existing_data_beside_a_backup_wait_for_an_operator_and_do_not_move_meanwhile() {
    let script = deploying(with_data(vec![keeper(WITH_BACKUP)])).with_request(7_000, restore());
    let cordoned = script.clone().with_request(1_000, Command::Cordon { node: home_node(), on: true });
    for script in [script, cordoned] {
        let stack = Stack::new(1, &script, None).with_existing_data().with_backup(0).passes();
        stack.assert_first_start(|start| start.at_ms > 7_000 && start.found == BACKUP);
    }
}

#[test]
fn a_restore_keeps_what_it_replaces_through_a_change_of_leader_and_the_loss_of_its_node() {
    let script = deploying(Command::Deploy { spec: keeper(WITH_BACKUP) }).with_request(RUNNING_MS, restore());
    let new_leader = SimFault::CrashLeader { ms: 2_000 };
    // The faults strike during the stop, during the download, and around the confirmation.
    for (fault, after_ms) in [(new_leader, 20), (REBOOT, 500), (CUT, 500), (new_leader, 900), (REBOOT, 950)] {
        let script = script.clone().with_fault(RUNNING_MS + after_ms, fault);
        let stack = Stack::new(1, &script, None).with_backup(0).passes();
        stack.assert(stack.starts.iter().any(|start| start.at_ms > RUNNING_MS && start.found == BACKUP));
        let folders = stack.world.hosts[HOME].disk.folders.list_of_slot(&keeper_slot());
        stack.assert_first_start(|start| {
            folders.iter().any(|(folder, _)| folder.writes.writer == start.serial)
        });
    }
    for (bug, invariant) in [
        (BugKind::ForgetChosenBackup, Invariant::NothingStartsWithoutItsBackup),
        (BugKind::RestoreOverwrites, Invariant::NoNewestDataAreErased),
    ] {
        Stack::new(1, &script, Some(bug)).with_backup(0).breaks(invariant);
    }
}

fn sharing(state: &str, writer_keys: &str) -> Script {
    deploying(Command::DeployServices { specs: vec![keeper(state), writer(writer_keys)] })
}

#[track_caller]
fn assert_keeper_outlasts_writer(script: &Script) {
    assert_writer_is_awaited(Invariant::AKeeperOutlastsItsWriters, script);
}

#[track_caller]
fn assert_writer_is_awaited(invariant: Invariant, script: &Script) {
    let stack = Stack::new(1, script, None).passes();
    stack.assert(stack.starts.len() > 1);
    Stack::new(1, script, Some(BugKind::ForgetWriters)).breaks(invariant);
}

pub(crate) fn find_other_data_under_a_writer(invariant: Invariant) {
    let start_empty = Command::ChangeData(keeper_slot(), DataChange::StartEmpty);
    let script = sharing(NO_LOSS, NORMAL).with_request(RUNNING_MS, start_empty);
    assert_writer_is_awaited(invariant, &script);
    assert_writer_is_awaited(invariant, &script.with_request(4_000, hold_writer()));
}

#[test]
fn a_keeper_that_is_cut_off_outlasts_a_writer_that_stops_later() {
    for (state, writer_keys) in [(WITH_COPIES, NORMAL), (NO_LOSS, TWO_REPLICAS)] {
        let script = sharing(state, writer_keys).with_fault(RUNNING_MS, CUT).with_request(9_500, drain());
        assert_keeper_outlasts_writer(&script);
    }
}

#[test]
fn a_keeper_whose_host_shuts_down_outlasts_a_held_writer() {
    let shutdown = SimFault::ShutDown { host: HOME, ms: 2_000 };
    let script = sharing(NO_LOSS, NORMAL).with_request(4_000, hold_writer()).with_fault(RUNNING_MS, shutdown);
    // The writer also needs its keeper, so the order of the shutdown holds even if the planner forgets who writes.
    for bug in [None, Some(BugKind::ForgetWriters)] {
        let stack = Stack::new(1, &script, bug).passes();
        stack.assert(stack.starts.len() > 1);
    }
}

#[test]
fn a_choice_of_data_does_not_let_a_stopped_keeper_overtake_its_writer() {
    let script = sharing(NO_LOSS, NORMAL)
        .with_request(RUNNING_MS, Command::StopService { service: name("app") })
        .with_request(RUNNING_MS + 500, Command::ChangeData(keeper_slot(), DataChange::StartEmpty));
    Stack::new(1, &script, None).passes();
}

#[test]
fn a_conversion_waits_for_the_old_writers_and_for_the_host_with_their_data() {
    let member = |name: &str| {
        parse(&format!(
            "{{name: {name}, group: shop, executor: docker, needs: shop.stack, placement: {{with: shop.stack}}, \
         spec: {{image: a, volumes_in: shop.stack, volumes: ['files:/files']}}}}"
        ))
    };
    let owner = parse("{name: shop.stack, stack: {services: [app, worker], volumes: [files]}}");
    let convert = Command::DeployServices { specs: vec![owner, member("app"), member("worker")] };
    let new_leader = SimFault::CrashLeader { ms: 2_000 };
    for (fault, after_ms) in
        [REBOOT, CUT, new_leader].into_iter().flat_map(|it| [100, 3_050, 3_200].map(|ms| (it, ms)))
    {
        let script = sharing(NO_LOSS, NORMAL)
            .with_request(RUNNING_MS, convert.clone())
            .with_fault(RUNNING_MS + after_ms, fault);
        let mut stack = Stack::new(1, &script, None);
        let mut old_writers = 0;
        let mut starts = Vec::new();
        while stack.world.is_running() {
            stack.world.run_observed_event(|event, _| match event {
                TrueEvent::Spawned { host, process } if process.spec.stack.is_some() => {
                    starts.push((*host, old_writers));
                }
                TrueEvent::Spawned { process, .. } if process.spec.group.is_none() => old_writers += 1,
                TrueEvent::Ended { process, .. } if process.spec.group.is_none() => old_writers -= 1,
                _ => {}
            });
        }
        stack.passes().assert(starts.first() == Some(&(HOME, 0)) && old_writers == 0);
    }
}

/// Moves a stack away from `HOME`. Its second container starts after the first, and crashes on one host or on all.
fn move_stack(crashes_on: Option<usize>, fault: Option<(u64, SimFault)>) -> Option<OperationResult> {
    let member = |keys: &str| {
        parse(&format!(
            "{{{keys}, group: shop, executor: docker, needs: shop.stack, placement: {{with: shop.stack}}, \
             spec: {{image: a, volumes_in: shop.stack, volumes: ['files:/files']}}, restart: {{move_after: never}}}}"
        ))
    };
    let owner = parse(
        "{name: shop.stack, stack: {services: [app, web], volumes: [files]}, placement: {affinity: [node == n2]}}",
    );
    let migrate = Command::Migrate { slot: owner.name.first_slot(), to: "n3".parse().ok(), parent: None };
    // A container that fails everywhere must not block a drain.
    let migrate = if crashes_on.is_some() { migrate } else { drain() };
    let specs = vec![owner, member("name: app"), member("name: web, after: app")];
    let mut script = deploying(Command::DeployServices { specs }).with_request(RUNNING_MS, migrate);
    if let Some((after_ms, fault)) = fault {
        script = script.with_fault(RUNNING_MS + after_ms, fault);
    }
    let mut stack = Stack::new(1, &script, None);
    let crashing =
        ServiceBehaviour { crash_ms: 100, crashes_on, min_uptime_ms: 500, ..ServiceBehaviour::default() };
    stack.world.ctx.behaviours.insert(name("web"), crashing);
    // Nothing crashes in a scripted world otherwise.
    stack.world.ctx.no_random_faults = false;
    let stack = stack.passes();
    println!("{}", stack.tell_story());
    let mut operations = stack.world.hosts[0].node.as_ref()?.state.operations.values();
    let migration = operations.find(|it| matches!(it.kind, OperationKind::Migration(_)))?;
    migration.ended.as_ref().map(|end| end.result.clone())
}

#[test]
fn a_stack_returns_only_if_a_container_fails_on_the_target_and_did_not_on_the_source() {
    assert!(matches!(move_stack(Some(2), None), Some(OperationResult::RolledBack(_))));
    assert_eq!(move_stack(Some(0), None), Some(OperationResult::Done));
    assert_eq!(move_stack(None, None), Some(OperationResult::Done));
}

#[test]
fn the_return_of_a_stack_ends_and_breaks_no_invariant_under_faults() {
    let faults = [REBOOT, SimFault::Isolate { host: 2, ms: 4_000 }, SimFault::CrashLeader { ms: 2_000 }];
    for fault in faults {
        for after_ms in [800, 1_500, 2_200, 2_900] {
            assert!(move_stack(Some(2), Some((after_ms, fault))).is_some());
        }
    }
}

fn draw_request(random: &mut SimRandom, specs: &[Arc<ServiceSpec>]) -> Command {
    let mut spec = ServiceSpec::clone(&specs[random.draw_index(specs.len())]);
    let service = spec.name.clone();
    match random.draw_below(10) {
        0 | 1 => Command::Drain {
            node: format!("n{}", 1 + random.draw_index(3)).parse().unwrap(),
            max_in_flight: 2,
        },
        2 => Command::Migrate { slot: keeper_slot(), to: None, parent: None },
        3 => Command::StopService { service },
        4 => Command::DeleteService { service },
        5 => Command::Restart { service },
        6 => hold_writer(),
        7 => restore(),
        _ => {
            spec.resources.cpu.0 += 100;
            Command::Deploy { spec: Arc::new(spec) }
        }
    }
}

/// A keeper and its writer on existing data or a backup, under drawn faults and requests.
fn draw_stack(seed: u64) -> Stack {
    let mut random = SimRandom::new(seed);
    let has_backup = random.has_chance(50);
    let state = [NO_LOSS, WITH_COPIES][random.draw_index(2)];
    let state = if has_backup { format!("{state}, backup: /backups") } else { state.to_owned() };
    // A writer that keeps running on a node that is cut off is accepted only beside a keeper that does so too.
    let (priority, writer_keys) = [
        (Priority::Normal, NORMAL),
        (Priority::Normal, "priority: low"),
        (Priority::Low, TWO_REPLICAS),
        (Priority::Critical, NORMAL),
        (Priority::Critical, "priority: critical"),
        (Priority::Critical, "replicas: 2, on_isolation: keep"),
    ][random.draw_index(6)];
    let specs =
        vec![Arc::new(ServiceSpec { priority, ..ServiceSpec::clone(&keeper(&state)) }), writer(writer_keys)];
    let all = specs.clone();
    let mut script = deploying(if has_backup { Command::DeployServices { specs } } else { with_data(specs) });
    script.steps.extend(draw_faults(&mut random, 3, HEAL_MS * 1_000, 4));
    for _ in 0..5 {
        let at_ms = random.draw_between(DEPLOY_MS + 1_000, HEAL_MS);
        script = script.with_request(at_ms, draw_request(&mut random, &all));
    }
    let stack = Stack::new(seed, &script, None);
    if has_backup { stack.with_backup(random.draw_below(5_000)) } else { stack.with_existing_data() }
}

#[test]
fn drawn_stacks_break_no_invariant() {
    for seed in 0..20 {
        draw_stack(seed).passes();
    }
}
