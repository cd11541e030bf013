//! A small world for tests. Only `apply` changes State, the nodes obey State at once, and the test advances the clock.
//! The real `detect` and `plan` make the plans. A refused planner command fails the test.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_detect::detect;
use quorate_formats::spec::RunDigest;
use quorate_model::fencing::FenceMethod;
use quorate_model::ids::{
    BootId, ClusterId, DiskId, Epoch, InstanceId, LeaseEpoch, MachineId, NodeId, OperationId, RaftId,
    Revision, SlotId,
};
use quorate_model::observation::{
    ExecutorFact, FenceAttemptReport, FenceOutcome, GuardReport, Health, InstanceDetail, InstancePhase,
    InstanceReport, MissingTool, NodeReport, Observed, RaftObserved, ReceivedReport, SlotReport,
    TransferOutcome, TransferReport, Unavailable,
};
use quorate_model::reach::{KnownRow, LinkReport, ReachRow, Reachability};
use quorate_model::settings::{ClusterSettings, SettingChange};
use quorate_model::spec::{ExecutorKind, Resources, SpecDefaults, parse_service};
use quorate_model::units::{BootMs, CpuMillis, MemoryMib, Millis, WallMs};
use quorate_plan::{Planner, plan, preview_commands};
use quorate_state::command::{Actor, Command, NodeAdmission, NodeFacts, Proposal, Recovery};
use quorate_state::plan_report::{EvidenceStatus, Plan, Preview, Refusal, StepKind, Subject, WaitCause};
use quorate_state::{
    Answer, Claim, DataReadiness, FencePhase, InventoryStatus, MigrationPhase, MigrationRecord,
    OperationKind, OperationResult, RecoveryCause, State,
};

pub fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

/// The kinds of the steps that this instance takes in a preview.
pub fn steps_of(preview: &Preview, instance: &str) -> Vec<StepKind> {
    preview.steps.iter().filter(|step| step.slot == Some(slot(instance))).map(|step| step.kind).collect()
}

/// Why this node is refused, if the cause is that no node fits.
pub fn refusal_of<'a>(cause: &'a WaitCause, name: &str) -> Option<&'a Refusal> {
    let WaitCause::NoNodeFits { refusals } = cause else { return None };
    refusals.iter().find(|(refused, _)| *refused == node(name)).map(|(_, refusal)| refusal)
}

pub fn slot(text: &str) -> SlotId {
    text.parse().unwrap()
}

/// A cluster's State, the leader's observations, and the behaviour of the simulated nodes.
pub struct World {
    pub state: State,
    pub observed: Observed,
    /// Nodes whose process runs and reaches the leader.
    pub up: BTreeSet<NodeId>,
    /// The result that the fence devices return, or `None` while they hang.
    pub fence: Option<FenceOutcome>,
    /// The fencing tools that each node lacks.
    pub missing: BTreeMap<NodeId, Vec<MissingTool>>,
    /// The result that a fence method returns when it switches the power back on.
    pub switch_on: Option<FenceOutcome>,
    /// True if state copies complete.
    pub copies: bool,
    /// Nodes on which state copies fail instead.
    pub failing_copies: BTreeSet<NodeId>,
    /// Nodes where instances start but never get healthy.
    pub sick: BTreeSet<NodeId>,
    /// Every command that the planner has proposed, in order.
    pub log: Vec<Command>,
    /// The time of the next proposal.
    pub at: WallMs,
    planner: RefCell<Planner>,
}

impl World {
    /// Creates a world like [`Self::new`], with this release on every node.
    pub fn of_this_release(names: &[&str]) -> Self {
        let mut world = Self::new(names);
        names
            .iter()
            .for_each(|name| world.facts(name, |facts| facts.release = env!("CARGO_PKG_VERSION").to_owned()));
        world
    }

    /// Creates a cluster of these nodes, all of which are heard and obey State. The first node leads.
    pub fn new(names: &[&str]) -> Self {
        let me = node(names[0]);
        let observed = Observed {
            me: me.clone(),
            now: BootMs(100_000),
            nodes: imbl::OrdMap::new(),
            known_since: imbl::OrdMap::new(),
            reach: Reachability::default(),
            raft: RaftObserved {
                leading: true,
                leading_since: Some(BootMs(50_000)),
                leader: Some(me),
                quorum_ack_age: Some(Millis(10)),
                ..RaftObserved::default()
            },
            state_hashes: BTreeMap::new(),
            deleted_data: BTreeMap::new(),
            disks: BTreeMap::new(),
            host_troubles: Vec::new(),
            outages: Default::default(),
        };
        let mut world = Self {
            state: State::empty(),
            observed,
            at: WallMs(0),
            up: BTreeSet::new(),
            fence: Some(FenceOutcome::ProvenOff { output: "off".to_owned() }),
            missing: BTreeMap::new(),
            switch_on: Some(FenceOutcome::SwitchedOn { output: "on".to_owned() }),
            copies: true,
            failing_copies: BTreeSet::new(),
            sick: BTreeSet::new(),
            log: Vec::new(),
            planner: RefCell::default(),
        };
        let settings = ClusterSettings::default();
        let bootstrap =
            Command::Bootstrap { cluster: ClusterId("c".to_owned()), name: "test".to_owned(), settings };
        world.ask(bootstrap);
        for name in names {
            world.admit(name, |_| {});
        }
        world
    }

    pub fn admit(&mut self, name: &str, change: impl FnOnce(&mut NodeAdmission)) {
        let facts = NodeFacts {
            capacity: Resources { cpu: CpuMillis(4_000), memory: MemoryMib(4_096) },
            executors: vec![process()],
            terms_number: self.state.cluster.settings.terms.number,
            ..NodeFacts::new(node(name), "0.1.0")
        };
        let mut admission = NodeAdmission {
            machine: MachineId(name.to_owned()),
            disk: DiskId(format!("disk of {name}")),
            boot: BootId(format!("{name}:1")),
            witness: false,
            weight: 1,
            facts,
        };
        change(&mut admission);
        self.ask(Command::AdmitNode(admission));
        self.up.insert(node(name));
        let id = self.state.nodes.get(&node(name)).unwrap().raft_id;
        self.observed.raft.voters.push(id);
        self.observed.raft.lag.insert(id, 0);
        self.obey();
    }

    /// Changes a node's facts in State.
    pub fn facts(&mut self, name: &str, change: impl FnOnce(&mut NodeFacts)) {
        let mut facts = self.state.nodes.get(&node(name)).unwrap().facts.clone();
        change(&mut facts);
        self.ask(Command::UpdateNode(facts));
    }

    pub fn fence_method(&mut self, name: &str) {
        let method = FenceMethod::for_program("off");
        self.facts(name, |facts| facts.fencing = vec![vec![method]]);
    }

    pub fn set(&mut self, name: &str, value: &str) {
        let change = SettingChange { name: name.to_owned(), value: value.to_owned() };
        self.ask(Command::ChangeSettings(vec![change]));
    }

    /// Applies an operator's command, and fails if it is refused.
    pub fn ask(&mut self, command: Command) -> Answer {
        let answer = self.try_ask(command.clone());
        assert!(answer.result.is_ok(), "{command:?}: {:?}", answer.result);
        answer
    }

    pub fn try_ask(&mut self, command: Command) -> Answer {
        let actor = Actor::Operator { name: "ann".to_owned(), from: "test".to_owned() };
        self.apply(vec![(actor, command)]).remove(0)
    }

    fn apply(&mut self, commands: Vec<(Actor, Command)>) -> Vec<Answer> {
        let proposals: Vec<Proposal> = commands
            .into_iter()
            .map(|(actor, command)| Proposal {
                request_id: None,
                actor,
                proposed_at: self.at,
                expected_revision: None,
                command,
            })
            .collect();
        let revision = Revision(self.state.revision.0 + 1);
        let answers = self.state.apply(revision, &proposals).answers;
        assert_eq!(self.state.check_invariants(), Vec::<String>::new());
        answers
    }

    pub fn deploy(&mut self, text: &str) {
        let command = self.deploy_command(text);
        self.ask(command);
    }

    pub fn deploy_command(&self, text: &str) -> Command {
        self.deploy_whole(&format!("spec: {{command: [run]}}\n{text}"))
    }

    /// Returns the command that deploys a complete service file, which includes its own `spec`.
    pub fn deploy_whole(&self, text: &str) -> Command {
        let spec = parse_service(text, &SpecDefaults::default()).unwrap_or_else(|errors| panic!("{errors}"));
        Command::Deploy { spec: Arc::new(spec) }
    }

    /// Gives a node this executor. `unavailable` is the reason, if any, why the node cannot use it.
    pub fn executor(&mut self, name: &str, kind: ExecutorKind, unavailable: Option<Unavailable>) {
        self.engine(name, ExecutorFact { unavailable, ..ExecutorFact::new(kind, "1") });
    }

    /// Gives a node a libvirt executor on `host` that supports live migration.
    pub fn machines(&mut self, name: &str, host: &str) {
        let live_migration_host = Some(host.to_string());
        let kind = ExecutorKind::Libvirt;
        self.engine(name, ExecutorFact { live_migration_host, ..ExecutorFact::new(kind, "1") });
    }

    fn engine(&mut self, name: &str, fact: ExecutorFact) {
        self.reports(name, |report| {
            report.executors.retain(|known| known.kind != fact.kind);
            report.executors.push(fact);
        });
    }

    pub fn plan(&self) -> Plan {
        let verdicts = detect(&self.observed, &self.state);
        let made = self.planner.borrow_mut().next_plan(&self.state, &self.observed, &verdicts);
        assert_eq!(made, plan(&self.state, &self.observed, &verdicts), "a full pass decides otherwise");
        made
    }

    /// Makes one plan, applies it in one entry, and returns its commands.
    pub fn step(&mut self) -> Vec<Command> {
        let commands = self.plan().commands;
        if commands.is_empty() {
            return commands;
        }
        let proposals = commands.iter().map(|command| (Actor::Planner, command.clone())).collect();
        for (answer, command) in self.apply(proposals).iter().zip(&commands) {
            // An earlier command of this entry may have ended the service's last claim, and with it the operation.
            let over = answer.result.as_ref().is_err_and(|why| why.to_string().contains("was deleted"));
            assert!(answer.result.is_ok() || over, "{command:?}: {:?}", answer.result);
        }
        self.log.extend(commands.iter().cloned());
        commands
    }

    /// Plans and obeys until nothing is left to propose.
    pub fn settle(&mut self) {
        for _ in 0..200 {
            self.obey();
            if self.step().is_empty() {
                return;
            }
        }
        panic!(
            "the plan never came to rest; its last commands: {:?}",
            self.log.split_off(self.log.len() - 6)
        );
    }

    /// Advances the clock. Nodes that are up continue to send heartbeats.
    pub fn pass(&mut self, ms: u64) {
        self.observed.now = self.observed.now + Millis(ms);
        self.obey();
    }

    /// Records a node's report of its links.
    pub fn tell(&mut self, from: &str, links: Vec<LinkReport>) {
        let row = ReachRow {
            from: node(from),
            boot: BootId(format!("{from}:1")),
            made_at: self.observed.now,
            links,
            arbiters: Vec::new(),
            leader: None,
            term: 1,
            lease_left: Millis(0),
        };
        let known = KnownRow { at: self.observed.now, calm: row.is_calm(), row: row.into() };
        self.observed.reach.rows.insert(node(from), known);
    }

    /// Takes the node's process and host down.
    pub fn kill(&mut self, name: &str) {
        self.up.remove(&node(name));
    }

    /// Kills a node, and advances the clock until the node is declared lost.
    pub fn lose(&mut self, name: &str) {
        self.kill(name);
        let lease = self.state.cluster.settings.terms.lease;
        self.pass(lease.0);
        self.step();
        assert!(self.state.nodes.get(&node(name)).unwrap().is_lost(), "{name} is not lost");
    }

    /// Brings the host back in a new boot, with nothing running.
    pub fn reboot(&mut self, name: &str) {
        let id = node(name);
        self.up.insert(id.clone());
        let old = self.observed.nodes.get(&id).map(|heard| heard.report.boot.0.clone()).unwrap_or_default();
        self.hear(&id, |report| {
            report.boot = BootId(format!("{old}+"));
            report.slots.clear();
        });
    }

    /// Brings the node back in the same boot, with all its instances.
    pub fn thaw(&mut self, name: &str) {
        self.up.insert(node(name));
        self.obey();
    }

    fn hear(&mut self, id: &NodeId, change: impl FnOnce(&mut NodeReport)) {
        let now = self.observed.now;
        let mut report = match self.observed.nodes.get(id) {
            Some(heard) => heard.report.clone(),
            None => empty_report(id, self.state.nodes.get(id).unwrap().boot.clone()),
        };
        change(&mut report);
        let heard =
            ReceivedReport { received_at: now, answered_at: Some(now), answer_advanced_at: now, report };
        self.observed.nodes.insert(id.clone(), heard);
        if !self.observed.known_since.contains_key(id) {
            self.observed.known_since.insert(id.clone(), now);
        }
    }

    /// Makes every node that is up do what State says, and report the result.
    pub fn obey(&mut self) {
        self.observed.raft.applied = self.state.revision;
        for id in self.up.clone() {
            let mut next = None;
            self.hear(&id, |report| next = Some(report.clone()));
            let mut report = next.unwrap();
            self.obedient(&id, &mut report);
            self.hear(&id, |old| *old = report);
            super::disks::prepare_folders(&self.state, &id, &mut self.observed);
        }
    }

    fn obedient(&self, id: &NodeId, report: &mut NodeReport) {
        let Some(record) = self.state.nodes.get(id) else { return };
        report.revision = self.state.revision;
        report.heartbeat += 1;
        report.last_answered = report.heartbeat - 1;
        report.lease_epoch = record.lease_epoch;
        report.wants_rejoin = record.is_lost() || record.boot != report.boot || !record.is_settled();
        let claims: Vec<(&SlotId, &Claim)> =
            self.state.claims_on_node(id).filter(|(_, claim)| claim.boot == report.boot).collect();
        for (slot, known) in report.slots.iter_mut() {
            if record.inventory == InventoryStatus::Unheard {
                break;
            }
            let token = known.instance.as_ref().map(|instance| instance.id.token);
            if let Some(token) = token.filter(|t| !claims.iter().any(|(s, c)| s == &slot && c.token == *t)) {
                *known = SlotReport { highest_token: token.max(self.state.current_token()), instance: None };
            }
        }
        for (slot, claim) in claims {
            match &claim.stop {
                Some(stop) => {
                    let gone = SlotReport { highest_token: stop.token, instance: None };
                    report.slots.insert(slot.clone(), gone);
                }
                None if report.wants_rejoin
                    || self.state.data_readiness(slot, claim) == DataReadiness::Pending => {}
                None => {
                    let instance = self.instance(id, slot, claim);
                    let running = SlotReport { highest_token: claim.token, instance: Some(instance) };
                    report
                        .slots
                        .entry(slot.clone())
                        .and_modify(|known| {
                            if known.highest_token < claim.token {
                                *known = running.clone();
                            }
                        })
                        .or_insert(running);
                }
            }
        }
        self.operate(id, report);
    }

    fn operate(&self, id: &NodeId, report: &mut NodeReport) {
        report.fencing.missing = self.missing.get(id).cloned().unwrap_or_default();
        for (operation, record) in self.state.operations.iter().filter(|(_, record)| record.ended.is_none()) {
            match &record.kind {
                OperationKind::Fence(fence) if fence.by_node.as_ref() == Some(id) => {
                    let outcome = match fence.phase {
                        FencePhase::Proven => self.switch_on.clone(),
                        _ => self.fence.clone(),
                    };
                    let operation = *operation;
                    let attempt = fence.attempt;
                    report.fencing.attempts = vec![FenceAttemptReport { operation, attempt, outcome }];
                }
                OperationKind::Migration(migration) if self.copies => {
                    let target = migration.target.as_ref() == Some(id);
                    let pass = match migration.phase {
                        MigrationPhase::Copying if target => 1,
                        MigrationPhase::Switchover if target && migration.live.is_none() => 2,
                        MigrationPhase::RollingBack if migration.source == *id => 3,
                        _ => continue,
                    };
                    let outcome = if self.failing_copies.contains(id) {
                        TransferOutcome::Failed("its disk fails".to_owned())
                    } else {
                        TransferOutcome::Complete { digest: "d".to_owned() }
                    };
                    report.transfers.push(TransferReport {
                        operation: *operation,
                        pass,
                        bytes_done: 10,
                        bytes_total: 10,
                        outcome: Some(outcome),
                        paused: migration.live.map(|_| Millis(80)),
                    });
                }
                _ => {}
            }
        }
    }

    fn instance(&self, id: &NodeId, slot: &SlotId, claim: &Claim) -> InstanceReport {
        let sick = self.sick.contains(id);
        InstanceReport {
            spec: self.digest(slot, claim),
            pid: Some(7),
            phase_age: Millis(1_000),
            health: if sick { Health::Unhealthy } else { Health::Healthy },
            detail: InstanceDetail::Message(if sick { "status 500" } else { "status 200" }.to_owned()),
            ..InstanceReport::new(
                InstanceId { slot: slot.clone(), token: claim.token },
                InstancePhase::Running,
            )
        }
    }

    fn digest(&self, slot: &SlotId, claim: &Claim) -> u64 {
        self.state.services.get(&slot.service).unwrap().spec_of(claim.version).run_digest()
    }

    /// Recovers the cluster from an earlier State, with all of its nodes as survivors.
    pub fn recover(&mut self, from: &State) {
        let survivors = from.nodes.keys().cloned().collect();
        self.recover_with(from, survivors);
    }

    /// Recovers the cluster from an earlier State, with the data of only these nodes.
    pub fn recover_with(&mut self, from: &State, survivors: Vec<NodeId>) {
        self.state = from.clone();
        self.ask(Command::Recover(Recovery {
            cause: RecoveryCause::ForcedQuorum { survivors },
            latest_epoch: Epoch(0),
            last_revision: Revision(1_000_000),
            new_cluster_id: None,
            skips_operation_numbers: true,
            founding_node: None,
            reason: "test".to_owned(),
        }));
    }

    /// Changes the report that a node sends with its heartbeats from now on.
    pub fn reports(&mut self, name: &str, change: impl FnOnce(&mut NodeReport)) {
        self.hear(&node(name), change);
    }

    /// Changes a node's report of one instance.
    pub fn instance_on(&mut self, name: &str, of: &str, change: impl FnOnce(&mut InstanceReport)) {
        let id = node(name);
        let of = slot(of);
        self.hear(&id, |report| change(report.slots.get_mut(&of).unwrap().instance.as_mut().unwrap()));
    }

    /// Makes every instance on the nodes that are up running and healthy.
    pub fn recover_instances(&mut self) {
        for id in self.up.clone() {
            self.hear(&id, |report| {
                for instance in report.slots.values_mut().filter_map(|known| known.instance.as_mut()) {
                    (instance.phase, instance.health) = (InstancePhase::Running, Health::Healthy);
                }
            });
        }
    }

    /// Returns the nodes that hold a claim on the slot without a stop order, joined by commas.
    pub fn at(&self, text: &str) -> String {
        let claims =
            self.state.slots.get(&slot(text)).map(|record| record.claims.clone()).unwrap_or_default();
        let nodes: Vec<String> =
            claims.iter().filter(|c| c.stop.is_none()).map(|claim| claim.node.to_string()).collect();
        nodes.join(",")
    }

    pub fn claim(&self, text: &str) -> &Claim {
        &self.state.slots.get(&slot(text)).unwrap().claims[0]
    }

    pub fn waits(&self, text: &str) -> Vec<WaitCause> {
        let waiting = self.plan().waiting;
        let lines = waiting.get(&Subject::Slot(slot(text))).cloned().unwrap_or_default();
        lines.into_iter().map(|line| line.cause).collect()
    }

    /// Returns how each kind of evidence stands that a slot is waiting for.
    pub fn evidence(&self, text: &str) -> Vec<EvidenceStatus> {
        let items = self.waits(text).into_iter().flat_map(|cause| match cause {
            WaitCause::Evidence { items, .. } => items,
            _ => Vec::new(),
        });
        items.map(|item| item.detail).collect()
    }

    /// Asserts that some subject waits for a cause of which this is true.
    #[track_caller]
    pub fn assert_waits(&self, is_expected: impl Fn(&WaitCause) -> bool) {
        let waiting = self.plan().waiting;
        assert!(waiting.values().flatten().any(|line| is_expected(&line.cause)), "{waiting:#?}");
    }

    pub fn preview(&self, command: Command) -> Preview {
        let verdicts = detect(&self.observed, &self.state);
        preview_commands(&self.state, &self.observed, &verdicts, &[command], Default::default())
    }

    pub fn migration(&self, id: u64) -> &MigrationRecord {
        match &self.state.operations.get(&OperationId(id)).unwrap().kind {
            OperationKind::Migration(migration) => migration,
            other => panic!("{other:?} is no migration"),
        }
    }

    pub fn result(&self, id: u64) -> Option<&OperationResult> {
        self.state.operations.get(&OperationId(id)).unwrap().ended.as_ref().map(|end| &end.result)
    }

    pub fn raft_id(&self, name: &str) -> RaftId {
        self.state.nodes.get(&node(name)).unwrap().raft_id
    }
}

fn process() -> ExecutorFact {
    ExecutorFact::new(ExecutorKind::Process, "6.1")
}

fn empty_report(id: &NodeId, boot: BootId) -> NodeReport {
    NodeReport {
        lease_epoch: LeaseEpoch(1),
        heartbeat: 1,
        pid: 1,
        guard: GuardReport { answering: true, ..GuardReport::default() },
        executors: vec![process()],
        ..NodeReport::new(id.clone(), boot)
    }
}
