//! Views for the tests: a healthy cluster from the real view builder, and faults that are written into it.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::disk::{DiskCondition, DiskTrouble};
use quorate_model::ids::{
    BootId, ClusterId, DiskId, InstanceId, LeaseEpoch, MachineId, NodeId, OperationId, RaftId, Revision,
    ServiceName, SlotId,
};
use quorate_model::lease::Lease;
use quorate_model::observation::{
    ExecutorFact, GuardReport, Health, InstancePhase, InstanceReport, NodeReport, NodeVerdict, Observed,
    RaftObserved, ReceivedReport, SlotReport, Unavailable, Verdicts,
};
use quorate_model::spec::{ExecutorKind, Priority, SpecDefaults, parse_service};
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_state::command::{Actor, Command, NodeAdmission, NodeFacts, Proposal};
use quorate_state::plan_report::{
    Choice, ChoiceAction, ChoiceOutcome, Comeback, Decision, DownCause, Question, WriteLoss,
};
use quorate_state::{ClusterSettings, Reply, State};
use quorate_view::{
    AddressView, ClusterKind, ClusterView, DataView, DisplacedView, HostAlert, InstanceState,
    LinkVerdictKind, LinkVerdictView, NodeState, NodeView, PrimaryPhase, PrimaryView, Problem, ProblemKind,
    ProjectReleaseView, RecoveryView, ReleaseFailureView, RollbackView, RolloutView, ServiceMemberView,
    ServiceView, Severity, ShutdownView, SideView, VerdictWord, ViewInput,
};

const NOW: BootMs = BootMs(100_000);
const AT: WallMs = WallMs(1_000_000);

/// The positions of the services, in the order of their names. Each has one instance.
pub const DB: usize = 0;
pub const HELLO: usize = 1;
pub const LEDGER: usize = 2;

/// A foreign text that would steer a terminal, and ends like a line that was cut off.
const HOSTILE: &str =
    "it said \u{1b}[2J\nand then a great deal more, which no narrow screen has any room for\u{2026}";

fn apply(state: &mut State, command: Command) -> Reply {
    let actor = Actor::Operator { name: "alice".to_owned(), from: "cli@n1".to_owned() };
    let proposal = Proposal { request_id: None, actor, proposed_at: AT, expected_revision: None, command };
    state.apply(Revision(state.revision.0 + 1), &[proposal]).answers.remove(0).result.unwrap()
}

/// Five nodes as their leader n1 sees them. `db`, `hello`, `ledger` and `more` other services run on n5. Every name is
/// padded to `name_length`.
pub fn build_cluster(name_length: usize, more: usize) -> ClusterView {
    let pad = |name: &str| format!("{name:x<name_length$}");
    let mut state = State::empty();
    let settings = ClusterSettings::default();
    let terms = settings.terms;
    apply(
        &mut state,
        Command::Bootstrap { cluster: ClusterId("c".to_owned()), name: "test".to_owned(), settings },
    );
    let nodes: Vec<NodeId> = (1..=5).map(|number| pad(&format!("n{number}")).parse().unwrap()).collect();
    let mut reports = Vec::new();
    for node in &nodes {
        let boot = BootId(format!("boot-{node}"));
        let admission = NodeAdmission {
            machine: MachineId(format!("machine-{node}")),
            disk: DiskId(format!("disk-{node}")),
            boot: boot.clone(),
            witness: false,
            weight: 1,
            facts: NodeFacts {
                api_address: "127.0.0.1:7001".to_owned(),
                http_address: "127.0.0.1:7002".to_owned(),
                armed: true,
                terms_number: 1,
                ..NodeFacts::new(node.clone(), "0.1.0")
            },
        };
        apply(&mut state, Command::AdmitNode(admission));
        let guard = GuardReport { pid: 101, twin_pid: 102, answering: true, armed: true, unarmed: None };
        reports.push(NodeReport { lease_epoch: LeaseEpoch(1), guard, ..NodeReport::new(node.clone(), boot) });
    }
    let others = (0..more).map(|number| format!("web{number}"));
    for name in ["db", "hello", "ledger"].map(str::to_owned).into_iter().chain(others) {
        let text = format!("name: {}\nspec: {{command: [run]}}\n", pad(&name));
        let spec = Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap());
        let slot: SlotId = format!("{}/0", spec.name).parse().unwrap();
        apply(&mut state, Command::Deploy { spec });
        let record = state.nodes.get(&nodes[4]).unwrap();
        let grant = Command::Grant {
            slot: slot.clone(),
            node: nodes[4].clone(),
            boot: record.boot.clone(),
            lease_epoch: record.lease_epoch,
            version: state.services.get(&slot.service).unwrap().version,
            operation: None,
            because: String::new(),
        };
        let Reply::Token(token) = apply(&mut state, grant) else { panic!("{slot} got no token") };
        let running = InstanceReport::new(InstanceId { slot: slot.clone(), token }, InstancePhase::Running);
        let instance = Some(InstanceReport { health: Health::Healthy, ..running });
        reports[4].slots.insert(slot, SlotReport { highest_token: token, instance });
    }
    let receive =
        |report| ReceivedReport { received_at: NOW, answered_at: Some(NOW), answer_advanced_at: NOW, report };
    let observed = Observed {
        me: nodes[0].clone(),
        now: NOW,
        nodes: nodes.iter().cloned().zip(reports.into_iter().map(receive)).collect(),
        known_since: Default::default(),
        reach: Default::default(),
        raft: RaftObserved {
            leading: true,
            leading_since: Some(BootMs(0)),
            leader: Some(nodes[0].clone()),
            term: 3,
            applied: Revision(1),
            quorum_ack_age: Some(Millis(120)),
            voters: (1..=5).map(RaftId).collect(),
            ..RaftObserved::default()
        },
        state_hashes: BTreeMap::new(),
        deleted_data: BTreeMap::new(),
        disks: BTreeMap::new(),
        host_troubles: Vec::new(),
        outages: Default::default(),
    };
    let verdicts = Verdicts {
        nodes: nodes.iter().map(|node| (node.clone(), NodeVerdict::Alive)).collect(),
        ..Verdicts::default()
    };
    let lease = Lease {
        epoch: LeaseEpoch(1),
        valid_until: BootMs(104_000),
        revision: Revision(1),
        terms,
        expired: false,
    };
    quorate_view::view(&ViewInput {
        state: &state,
        observed: &observed,
        verdicts: &verdicts,
        waiting: &BTreeMap::new(),
        waiting_age: Millis(0),
        decisions: &[],
        removed: false,
        lease: Some(&lease),
        at: AT,
        kind: ClusterKind::Real,
        previous: None,
    })
}

/// Nodes are numbered from 1.
pub fn node(view: &ClusterView, number: usize) -> NodeId {
    view.nodes.keys().nth(number - 1).unwrap().clone()
}

pub fn service(view: &ClusterView, position: usize) -> ServiceName {
    view.services.keys().nth(position).unwrap().clone()
}

fn slot(view: &ClusterView, position: usize) -> String {
    format!("{}/0", service(view, position))
}

pub fn edit_node(view: &mut ClusterView, number: usize) -> &mut NodeView {
    let name = node(view, number);
    Arc::make_mut(view.nodes.get_mut(&name).unwrap())
}

pub fn edit_service(view: &mut ClusterView, position: usize) -> &mut ServiceView {
    let name = service(view, position);
    Arc::make_mut(view.services.get_mut(&name).unwrap())
}

fn take_down(view: &mut ClusterView, position: usize, state: InstanceState) {
    let row = edit_service(view, position);
    row.replicas.healthy = 0;
    row.verdict.level = Severity::Critical;
    row.verdict.word = VerdictWord::Down;
    let name = row.name.clone();
    let key = view.instances.iter().find(|(_, instance)| instance.service == name).unwrap().0.clone();
    let instance = Arc::make_mut(view.instances.get_mut(&key).unwrap());
    instance.state = state;
    instance.output = vec![HOSTILE.to_owned()];
}

fn choose(view: &ClusterView, action: ChoiceAction, outcomes: &[(usize, Comeback, WriteLoss)]) -> Choice {
    let outcomes = outcomes.iter().map(|(position, comeback, loss)| ChoiceOutcome {
        slot: slot(view, *position),
        priority: Priority::Normal,
        comeback: comeback.clone(),
        loss: *loss,
        expected_loss_ms: None,
    });
    Choice { action, outcomes: outcomes.collect(), unlisted: 0, powered_off_in_ms: None }
}

fn decide(view: &mut ClusterView, question: Question, choices: Vec<Choice>, advised: ChoiceAction) {
    let is_inferred = !view.standing.quorum;
    view.decisions.push(Arc::new(Decision { question, choices, advised, is_inferred }));
}

fn restart(view: &ClusterView, in_ms: u64) -> Comeback {
    Comeback::Restarts { node: node(view, 3), in_ms: Millis(in_ms) }
}

fn lose_up_to(ms: u64) -> WriteLoss {
    WriteLoss::UpTo { ms: Millis(ms) }
}

pub fn lose_node(view: &mut ClusterView) {
    let row = edit_node(view, 5);
    row.state = NodeState::Lost;
    row.heard_ms = Some(37_000);
}

pub fn clone_host(view: &mut ClusterView) {
    let problem = Problem::of_node(&node(view, 5), ProblemKind::ClonedHost, "Two hosts speak".to_owned());
    edit_node(view, 5).problems.push(problem);
}

pub fn begin_fence(view: &mut ClusterView) {
    edit_node(view, 5).fencing.operation = Some(OperationId(9));
}

/// `hello` restarts by itself.
pub fn lose_stateless_node(view: &mut ClusterView) {
    lose_node(view);
    take_down(view, HELLO, InstanceState::RunningUnconfirmed);
    let wait = choose(view, ChoiceAction::Wait, &[(HELLO, restart(view, 4_000), WriteLoss::Nothing)]);
    let question = Question::LostNode { node: node(view, 5) };
    decide(view, question, vec![wait], ChoiceAction::Wait);
}

/// Two instances of `hello` serve, and the third fits nowhere.
pub fn lose_replica(view: &mut ClusterView) {
    lose_node(view);
    let row = edit_service(view, HELLO);
    row.replicas.wanted = 3;
    row.replicas.healthy = 2;
    row.verdict.level = Severity::Warning;
    let down = Comeback::Down { until: DownCause::Placement };
    let wait = choose(view, ChoiceAction::Wait, &[(HELLO, down, WriteLoss::Nothing)]);
    let question = Question::LostNode { node: node(view, 5) };
    decide(view, question, vec![wait], ChoiceAction::Wait);
}

/// `ledger` has failed over from n5 to a standby copy.
pub fn leave_writes(view: &mut ClusterView) {
    edit_service(view, LEDGER).verdict.level = Severity::Warning;
    let left = DisplacedView {
        ahead: false,
        node: node(view, 5),
        generation: "1.54".to_owned(),
        at: AT,
        started_empty: false,
        chosen_by: None,
        lost_ms: Some(Millis(84_000)),
        backup_at: None,
        restored_again: false,
        accepted: false,
    };
    let data = DataView {
        instance: slot(view, LEDGER),
        service: service(view, LEDGER),
        step_mismatches: Vec::new(),
        node: Some(node(view, 3)),
        max_loss: "5m".to_owned(),
        waits: false,
        wait_reason: None,
        choice: None,
        displaced: vec![left],
        copies: Vec::new(),
        standbys: Vec::new(),
        standby_trouble: None,
        copy_limits: Default::default(),
        backups: None,
        database_versions: None,
        freeze_ms: None,
        volumes: Vec::new(),
    };
    view.data.insert(data.instance.clone(), Arc::new(data));
}

pub fn fail_attach(view: &mut ClusterView) {
    let address = AddressView {
        ip: "10.0.0.50".to_owned(),
        node: Some(node(view, 3)),
        observed: true,
        held_by: service(view, DB),
        trouble: Some(HOSTILE.to_owned()),
    };
    let row = edit_service(view, DB);
    row.verdict.level = Severity::Warning;
    row.addresses.push(address);
}

pub fn lose_only_data(view: &mut ClusterView) {
    lose_stateless_node(view);
    take_down(view, LEDGER, InstanceState::RunningUnconfirmed);
    edit_service(view, LEDGER).runbook = Some("Call the payments team".to_owned());
    let start_empty = ChoiceAction::StartEmpty { slot: slot(view, LEDGER) };
    let repair = ChoiceAction::BringBack { node: node(view, 5) };
    let choices = vec![
        choose(view, repair, &[(LEDGER, Comeback::Stays { node: node(view, 5) }, WriteLoss::Nothing)]),
        choose(view, start_empty, &[(LEDGER, restart(view, 1_000), WriteLoss::Everything)]),
        choose(
            view,
            ChoiceAction::Wait,
            &[(LEDGER, Comeback::Down { until: DownCause::Data }, WriteLoss::Nothing)],
        ),
    ];
    let question = Question::MissingData { slot: slot(view, LEDGER), node: node(view, 5) };
    decide(view, question, choices, ChoiceAction::Wait);
}

fn cut_off_two(view: &mut ClusterView) {
    let sides = vec![
        [1, 2, 3].map(|number| node(view, number)).to_vec(),
        [4, 5].map(|number| node(view, number)).to_vec(),
    ];
    let side = |nodes: &Vec<NodeId>| SideView {
        name: String::new(),
        nodes: nodes.clone(),
        voters: nodes.len() as u32,
        voters_total: 5,
        quorum: nodes.len() == 3,
        leader: nodes.first().cloned(),
        term: None,
        mine: nodes.contains(&view.me),
        observed: true,
        heard_ms: None,
    };
    let shown: Vec<SideView> = sides.iter().map(side).collect();
    view.links.sides = shown;
    view.links.verdicts.push(link_verdict(LinkVerdictKind::CleanPartition, sides));
}

fn link_verdict(kind: LinkVerdictKind, sides: Vec<Vec<NodeId>>) -> LinkVerdictView {
    LinkVerdictView {
        kind,
        segment: None,
        sides,
        evidence: Vec::new(),
        accusers: Vec::new(),
        since_ms: 23_000,
    }
}

fn wait_for_fence(view: &ClusterView) -> Choice {
    let wait = choose(view, ChoiceAction::Wait, &[(DB, restart(view, 597_000), lose_up_to(600_000))]);
    Choice { powered_off_in_ms: Some(Millis(592_000)), ..wait }
}

pub fn split_as_majority(view: &mut ClusterView) {
    lose_node(view);
    cut_off_two(view);
    take_down(view, DB, InstanceState::RunningUnconfirmed);
    let fence = ChoiceAction::Fence { node: node(view, 5) };
    let repair = ChoiceAction::BringBack { node: node(view, 5) };
    let choices = vec![
        choose(view, repair, &[(DB, Comeback::Stays { node: node(view, 5) }, WriteLoss::Nothing)]),
        choose(view, fence.clone(), &[(DB, restart(view, 5_000), lose_up_to(9_000))]),
        wait_for_fence(view),
    ];
    let question = Question::LostNode { node: node(view, 5) };
    decide(view, question, choices, fence);
}

/// The viewer is n5. The other side powers n4 off a moment before n5.
pub fn split_as_minority(view: &mut ClusterView) {
    view.me = node(view, 5);
    lose_quorum(view);
    view.standing.voters_heard = 2;
    view.standing.others_may_decide = true;
    cut_off_two(view);
    for (number, in_ms) in [(4, 591_990), (5, 592_000)] {
        let wait = Choice { powered_off_in_ms: Some(Millis(in_ms)), ..wait_for_fence(view) };
        let question = Question::LostNode { node: node(view, number) };
        decide(view, question, vec![wait], ChoiceAction::Wait);
    }
}

pub fn lose_quorum(view: &mut ClusterView) {
    view.standing.quorum = false;
    view.standing.voters_heard = 2;
    for number in 3..=5 {
        edit_node(view, number).observed = false;
    }
}

pub fn lose_leader(view: &mut ClusterView) {
    view.standing.quorum = false;
    view.standing.leader = None;
}

pub fn shut_down(view: &mut ClusterView) {
    edit_node(view, 5).shutdown = Some(ShutdownView::InProgress);
}

pub fn block_drain(view: &mut ClusterView) {
    let host = node(view, 5);
    let stays = [(DB, Comeback::Stays { node: host.clone() }, WriteLoss::Nothing)];
    let uncordon = ChoiceAction::Uncordon { node: host.clone() };
    let actions =
        [uncordon.clone(), ChoiceAction::StopService { service: service(view, DB) }, ChoiceAction::Wait];
    let choices = actions.map(|action| choose(view, action, &stays)).to_vec();
    decide(view, Question::StuckDrain { node: host, operation: OperationId(7) }, choices, uncordon);
}

pub fn fail_rollout(view: &mut ClusterView) {
    take_down(view, HELLO, InstanceState::Failed);
    let name = service(view, HELLO);
    let rollback = ChoiceAction::RollBack { service: name.clone() };
    let choices = vec![choose(view, rollback.clone(), &[(HELLO, restart(view, 3_000), WriteLoss::Nothing)])];
    decide(view, Question::FailedRollout { service: name }, choices, rollback);
}

pub fn roll_back(view: &mut ClusterView) {
    let row = edit_service(view, HELLO);
    let sentence = quorate_formats::sentences::describe_rollback(row.version, HOSTILE);
    row.rollout = Some(RolloutView {
        rollback: Some(RollbackView { revision: Revision(9), sentence, release: None }),
        ..RolloutView::default()
    });
}

pub fn hold_release(view: &mut ClusterView) {
    fail_rollout(view);
    edit_service(view, HELLO).group = Some("shop".parse().unwrap());
    let failure = ReleaseFailureView {
        service: service(view, HELLO),
        because: HOSTILE.to_owned(),
        taken_back_at: None,
        is_way_back_refused: false,
    };
    view.cluster.releases = vec![ProjectReleaseView {
        project: "shop".parse().unwrap(),
        name: "shop".parse().unwrap(),
        number: 2,
        steps: Vec::new(),
        waiting: Vec::new(),
        failure: Some(failure),
    }];
}

pub fn lose_primary(view: &mut ClusterView) {
    take_down(view, DB, InstanceState::Stopped);
    edit_service(view, DB).primary = Some(PrimaryView {
        phase: PrimaryPhase::Electing,
        term: 2,
        sync: 1,
        server_version: None,
        instance: None,
        node: None,
        waiting: None,
        switching: false,
        resizing: false,
        reloading: false,
        members: Vec::new(),
    });
    let force = ChoiceAction::ForcePrimary { slot: slot(view, DB) };
    let choices = vec![choose(view, force, &[(DB, restart(view, 2_000), WriteLoss::Unknown)])];
    let question = Question::Election { service: service(view, DB) };
    decide(view, question, choices, ChoiceAction::Wait);
}

/// Two members of `db` are silent, and the return of either gives it a primary.
pub fn lose_two_members(view: &mut ClusterView) {
    lose_primary(view);
    let mut choices = Vec::new();
    for number in [4, 5] {
        edit_node(view, number).state = NodeState::Lost;
        let host = node(view, number);
        let member = ServiceMemberView {
            instance: slot(view, DB),
            node: Some(host.clone()),
            role: "replica".to_owned(),
            ready: false,
            lag: None,
            detail: String::new(),
            problems: Vec::new(),
        };
        edit_service(view, DB).primary.as_mut().unwrap().members.push(member);
        let back = [(DB, restart(view, 1_000), WriteLoss::Nothing)];
        choices.push(choose(view, ChoiceAction::BringBack { node: host }, &back));
    }
    Arc::make_mut(&mut view.decisions[0]).choices = choices;
}

pub fn stop_engine(view: &mut ClusterView) {
    take_down(view, LEDGER, InstanceState::Failed);
    edit_service(view, LEDGER).executor = ExecutorKind::Docker;
    let unavailable = Some(Unavailable { why: HOSTILE.to_owned(), remedy: HOSTILE.to_owned() });
    edit_node(view, 5).executors =
        vec![ExecutorFact { unavailable, ..ExecutorFact::new(ExecutorKind::Docker, "27") }];
}

pub fn silence_guard(view: &mut ClusterView) {
    for position in 0..view.services.len() {
        take_down(view, position, InstanceState::Unknown);
    }
}

pub fn fill_disk(view: &mut ClusterView) {
    let trouble = DiskTrouble {
        condition: DiskCondition::NearlyFull,
        cause: HOSTILE.to_owned(),
        remedy: HOSTILE.to_owned(),
    };
    edit_node(view, 2).disk = Some(trouble);
}

/// A restore has left n5 behind, and n4 has not followed yet.
pub fn restore_snapshot(view: &mut ClusterView) {
    lose_two_members(view);
    view.cluster.recovery = Some(RecoveryView {
        what: "restored from a snapshot".to_owned(),
        epoch: view.cluster.epoch,
        last_revision: view.revision,
        at: AT,
        by: HOSTILE.to_owned(),
        reason: HOSTILE.to_owned(),
        open: true,
        unheard: vec![node(view, 4), node(view, 5)],
        left_behind: vec![node(view, 5)],
        awaiting_rejoin: vec![node(view, 5)],
        awaited_members: Default::default(),
    });
}

pub const FAULTS: &[fn(&mut ClusterView)] = &[
    lose_node,
    lose_stateless_node,
    lose_only_data,
    lose_replica,
    leave_writes,
    fail_attach,
    split_as_majority,
    split_as_minority,
    lose_quorum,
    lose_leader,
    shut_down,
    block_drain,
    fail_rollout,
    roll_back,
    hold_release,
    lose_primary,
    stop_engine,
    silence_guard,
    fill_disk,
    restore_snapshot,
    |view| view.decisions.clear(),
    |view| view.verdict.word = VerdictWord::Left,
    |view| view.verdict.level = Severity::Critical,
    |view| take_down(view, DB, InstanceState::Failed),
    |view| take_down(view, DB, InstanceState::Stopped),
    |view| edit_node(view, 4).state = NodeState::Fenced,
    |view| edit_node(view, 3).state = NodeState::Suspect,
    |view| edit_node(view, 3).schedulable = false,
    |view| edit_node(view, 3).shutdown = Some(ShutdownView::Complete),
    |view| edit_node(view, 2).release = "0.2.0".to_owned(),
    |view| edit_node(view, 2).parent_trouble = Some(HOSTILE.to_owned()),
    |view| {
        let alert = HostAlert { kind: "new".to_owned(), level: Severity::Warning, text: HOSTILE.to_owned() };
        edit_node(view, 2).host_alerts.push(alert);
    },
    |view| {
        let sides = vec![vec![node(view, 1)], vec![node(view, 2)]];
        view.links.verdicts.push(link_verdict(LinkVerdictKind::Flapping, sides));
    },
];
