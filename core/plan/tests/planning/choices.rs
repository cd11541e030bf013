//! Tests the choices that an operator is offered during an incident, and what each is said to lead to.

use quorate_detect::detect;
use quorate_model::data::MaxLoss;
use quorate_model::ids::{OperationId, ServiceName};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{FenceOutcome, Verdicts};
use quorate_model::primary::{DutyProgress, MemberData, MemberDuty, MemberReport, ReplicationPosition};
use quorate_model::reach::PartitionSide;
use quorate_model::standby::CopyLag;
use quorate_model::units::{Millis, WallMs};
use quorate_plan::Planner;
use quorate_state::command::{Command, DataChange};
use quorate_state::plan_report::{ChoiceAction, Comeback, Decision, DownCause, Question, WriteLoss};

use crate::standbys::{report_copy, set_reported_copy};
use crate::world::{World, node, slot};

const THREE: [&str; 3] = ["n1", "n2", "n3"];
const FIVE: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
const VITAL: &str = "name: db\npriority: critical\n";

/// A cluster of armed nodes, which are fenced ten minutes after their loss.
fn cluster(names: &[&str]) -> World {
    let mut world = World::of_this_release(names);
    world.ask(Command::RaiseLevel { to: FeatureLevel::NEWEST });
    world.ask(Command::SetMaxLoss(MaxLoss::Nothing));
    world.set("fencing.delay", "10m");
    for name in names {
        world.fence_method(name);
        world.facts(name, |facts| facts.armed = true);
    }
    world
}

/// Deploys a service while only this node takes instances.
fn deploy_on(world: &mut World, name: &str, text: &str) {
    let others: Vec<_> = world.state.nodes.keys().filter(|other| **other != node(name)).cloned().collect();
    for other in &others {
        world.ask(Command::Cordon { node: other.clone(), on: true });
    }
    world.deploy(text);
    world.settle();
    for other in others {
        world.ask(Command::Cordon { node: other, on: false });
    }
    world.settle();
}

/// A cluster whose critical `db` runs on the lost node n2, with a standby copy that is 15 s old.
fn cut_off_database(max_loss: &str) -> World {
    let mut world = cluster(&THREE);
    deploy_on(&mut world, "n2", &format!("{VITAL}state: {{dir: data, copies: 1, max_loss: {max_loss}}}\n"));
    let standby = find_standby(&world);
    report_copy(&mut world, &standby, CopyLag::Growing(Millis(15_000)));
    world.lose("n2");
    world
}

fn find_standby(world: &World) -> String {
    world.state.standby_nodes(&slot("db/0"))[0].to_string()
}

fn decisions(world: &World) -> Vec<Decision> {
    Planner::default().list_decisions(&world.state, &world.observed, &detect(&world.observed, &world.state))
}

fn decision(world: &World, question: &Question) -> Decision {
    let all = decisions(world);
    all.iter().find(|decision| decision.question == *question).unwrap_or_else(|| panic!("{all:#?}")).clone()
}

fn about_node(world: &World, name: &str) -> Decision {
    decision(world, &Question::LostNode { node: node(name) })
}

/// Each choice, with what it means for the first instance.
fn table(decision: &Decision) -> Vec<(ChoiceAction, Comeback, WriteLoss)> {
    let mut rows = Vec::new();
    for choice in &decision.choices {
        rows.push((choice.action.clone(), choice.outcomes[0].comeback.clone(), choice.outcomes[0].loss));
    }
    rows
}

fn actions(decision: &Decision) -> Vec<ChoiceAction> {
    decision.choices.iter().map(|choice| choice.action.clone()).collect()
}

fn power_offs(decision: &Decision) -> Vec<Option<u64>> {
    decision.choices.iter().map(|choice| choice.powered_off_in_ms.map(|time| time.0)).collect()
}

fn stays(name: &str) -> Comeback {
    Comeback::Stays { node: node(name) }
}

fn restarts(name: &str, ms: u64) -> Comeback {
    Comeback::Restarts { node: node(name), in_ms: Millis(ms) }
}

fn down(until: DownCause) -> Comeback {
    Comeback::Down { until }
}

fn bring_back(name: &str) -> ChoiceAction {
    ChoiceAction::BringBack { node: node(name) }
}

fn fence(name: &str) -> ChoiceAction {
    ChoiceAction::Fence { node: node(name) }
}

fn up_to(ms: u64) -> WriteLoss {
    WriteLoss::UpTo { ms: Millis(ms) }
}

fn service(name: &str) -> ServiceName {
    name.parse().unwrap()
}

#[test]
fn nothing_is_asked_while_all_is_well_or_nobody_has_a_quorum() {
    let mut world = cluster(&THREE);
    deploy_on(&mut world, "n2", VITAL);
    assert_eq!(decisions(&world), []);
    world.lose("n2");
    assert_eq!(decisions(&world).len(), 1);
    world.observed.raft.quorum_ack_age = Some(Millis(9_000));
    assert_eq!(decisions(&world), []);
}

#[test]
fn waiting_for_a_fence_loses_the_writes_of_the_whole_wait() {
    let mut world = cut_off_database("30m");
    let standby = find_standby(&world);
    let asked = about_node(&world, "n2");
    // The lag, the wait, 12 s for the slowest fencing and 2.5 s for messages, with 1 % for the drift of clocks.
    assert_eq!(
        table(&asked),
        [
            (bring_back("n2"), stays("n2"), WriteLoss::Nothing),
            (fence("n2"), restarts(&standby, 2_000), up_to(29_798)),
            (ChoiceAction::Wait, restarts(&standby, 602_000), up_to(635_859)),
        ]
    );
    assert_eq!(power_offs(&asked), [None, Some(0), Some(600_000)]);
    let expected =
        asked.choices.iter().map(|choice| choice.outcomes[0].expected_loss_ms.map(|span| span.0 / 10_000));
    assert_eq!(Vec::from_iter(expected), [None, Some(1), Some(61)], "in tens of seconds");
    assert_eq!((asked.advised, asked.is_inferred), (fence("n2"), false));

    // A follower says the same.
    let of_leader = decisions(&world);
    world.observed.me = node("n3");
    world.observed.raft.leading = false;
    world.observed.raft.followed_since = world.observed.raft.leading_since.take();
    assert_eq!(decisions(&world), of_leader);
}

#[test]
fn a_loss_is_foretold_to_companions_while_the_standby_copy_is_being_prepared() {
    let mut world = cluster(&THREE);
    deploy_on(&mut world, "n2", "name: db\nstate: {dir: data, copies: 1, max_loss: 5m}\n");
    world.deploy("name: app\nexclusive: true\nneeds: [db]\nplacement: {with: [db]}\n");
    world.settle();
    let standby = find_standby(&world);
    report_copy(&mut world, &standby, CopyLag::Growing(Millis(15_000)));
    world.lose("n2");
    world.pass(30_000);
    world.settle();
    set_reported_copy(&mut world, &standby, CopyLag::Final(Millis(30_000)));
    while world.state.data.get(&slot("db/0")).unwrap().pending.is_none() {
        assert!(!world.step().is_empty(), "db is not granted");
    }
    for (action, comeback, loss) in table(&about_node(&world, "n2")) {
        assert_eq!((comeback, loss), (restarts(&standby, 1_000), up_to(30_000)), "{action:?}");
    }
}

#[test]
fn a_wait_that_would_pass_max_loss_ends_without_data() {
    let world = cut_off_database("1m");
    let rows = table(&about_node(&world, "n2"));
    assert_eq!(rows[1], (fence("n2"), restarts(&find_standby(&world), 2_000), up_to(29_798)));
    assert_eq!(rows[2], (ChoiceAction::Wait, down(DownCause::Data), WriteLoss::Nothing));
}

#[test]
fn no_fence_is_offered_or_expected_if_silence_frees_all_that_can_move() {
    let mut world = cluster(&THREE);
    deploy_on(&mut world, "n2", "name: hello\n");
    deploy_on(&mut world, "n2", "name: ledger\nstate: {dir: data}\n");
    world.lose("n2");
    let asked = about_node(&world, "n2");
    assert_eq!(actions(&asked), [bring_back("n2"), ChoiceAction::Wait]);
    assert_eq!((&asked.advised, power_offs(&asked)), (&ChoiceAction::Wait, vec![None, None]));

    world.pass(10_558);
    world.settle();
    let outcomes = &asked.choices[1].outcomes;
    let waited: Vec<_> =
        outcomes.iter().map(|outcome| (outcome.slot.as_str(), outcome.comeback.clone())).collect();
    assert_eq!(
        waited,
        [("ledger/0", down(DownCause::Data)), ("hello/0", restarts(&world.at("hello/0"), 11_558))]
    );
}

#[test]
fn a_fence_that_empties_an_instance_is_advised_only_if_waiting_empties_it_too() {
    let mut world = cluster(&THREE);
    deploy_on(&mut world, "n2", &format!("{VITAL}state: {{dir: data, max_loss: all}}\n"));
    world.lose("n2");
    assert_eq!(about_node(&world, "n2").advised, fence("n2"));
    world.set("fencing.auto", "off");
    let asked = about_node(&world, "n2");
    let rows = table(&asked);
    assert_eq!((&rows[1].0, rows[1].2), (&fence("n2"), WriteLoss::Everything));
    assert_eq!(rows[2], (ChoiceAction::Wait, down(DownCause::Proof), WriteLoss::Nothing));
    assert_eq!(asked.advised, ChoiceAction::Wait);
}

#[test]
fn a_fence_in_progress_is_waited_for_and_a_failed_one_leaves_an_attestation() {
    let mut world = cluster(&THREE);
    deploy_on(&mut world, "n2", VITAL);
    world.lose("n2");
    world.fence = None;
    world.ask(Command::Fence { node: node("n2"), reason: "test".to_owned() });
    world.settle();
    let asked = about_node(&world, "n2");
    assert_eq!((actions(&asked), power_offs(&asked)), (vec![ChoiceAction::Wait], vec![Some(0)]));
    assert!(matches!(table(&asked)[0].1, Comeback::Restarts { in_ms: Millis(2_000), .. }), "{asked:#?}");

    world.fence = Some(FenceOutcome::Failed { output: "no answer".to_owned() });
    world.settle();
    let asked = about_node(&world, "n2");
    let attest = ChoiceAction::Attest { node: node("n2") };
    assert_eq!(actions(&asked), [bring_back("n2"), attest.clone(), ChoiceAction::Wait]);
    assert_eq!((table(&asked)[2].1.clone(), asked.advised), (down(DownCause::Proof), attest));
}

#[test]
fn a_minority_expects_a_fence_only_for_the_node_that_silence_cannot_free() {
    let mut world = cluster(&FIVE);
    deploy_on(&mut world, "n5", VITAL);
    deploy_on(&mut world, "n1", "name: worker\nstate: {dir: data, max_loss: all}\n");
    for name in ["n2", "n3", "n4"] {
        world.kill(name);
    }
    world.pass(21_000);
    let side = |names: &[&str], mine: bool| PartitionSide {
        nodes: names.iter().map(|name| node(name)).collect(),
        voters: names.len() as u32,
        majority: !mine,
        mine,
        observed: mine,
    };
    let sides = vec![side(&["n2", "n3", "n4"], false), side(&["n1", "n5"], true)];
    let verdicts = Verdicts { sides, ..detect(&world.observed, &world.state) };
    let asked = Planner::default().list_decisions(&world.state, &world.observed, &verdicts);
    let [own, other] = asked.as_slice() else { panic!("{asked:#?}") };
    assert!(own.is_inferred && other.is_inferred);

    assert_eq!((&own.question, power_offs(own)), (&Question::LostNode { node: node("n1") }, vec![None]));
    let worker = &own.choices[0].outcomes[0];
    assert!(matches!(worker.comeback, Comeback::Restarts { in_ms: Millis(0), .. }), "{worker:?}");
    assert_eq!(worker.loss, WriteLoss::Everything);

    assert_eq!(actions(other), [bring_back("n5"), ChoiceAction::Wait]);
    assert_eq!(power_offs(other), [None, Some(584_000)]);
}

#[test]
fn only_the_worst_outcomes_are_listed() {
    let mut world = cluster(&THREE);
    deploy_on(&mut world, "n2", "name: app\nreplicas: 24\nexclusive: true\n");
    deploy_on(&mut world, "n2", VITAL);
    world.lose("n2");
    for choice in about_node(&world, "n2").choices {
        assert_eq!(
            (choice.outcomes[0].slot.as_str(), choice.outcomes.len(), choice.unlisted),
            ("db/0", 20, 5)
        );
    }
}

#[test]
fn missing_data_offer_each_copy_and_an_empty_folder_but_advise_neither() {
    let mut world = cut_off_database("1m");
    let standby = find_standby(&world);
    world.ask(Command::AttestDead { node: node("n2"), reason: "seen".to_owned() });
    report_copy(&mut world, &standby, CopyLag::Final(Millis(90_000)));
    let asked = decision(&world, &Question::MissingData { slot: "db/0".to_owned(), node: node("n2") });
    assert_eq!(asked.advised, ChoiceAction::Wait);

    world.ask(Command::ChangeData(slot("db/0"), DataChange::StartEmpty));
    world.settle();
    let use_copy = ChoiceAction::UseCopy { slot: "db/0".to_owned(), node: node(&standby) };
    let start_empty = ChoiceAction::StartEmpty { slot: "db/0".to_owned() };
    assert_eq!(
        table(&asked),
        [
            (bring_back("n2"), stays("n2"), WriteLoss::Nothing),
            (use_copy, restarts(&standby, 1_000), WriteLoss::Since { at: WallMs(0) }),
            (start_empty, restarts(&world.at("db/0"), 1_000), WriteLoss::Everything),
            (ChoiceAction::Wait, down(DownCause::Data), WriteLoss::Nothing),
        ]
    );
}

#[test]
fn displaced_data_can_be_returned_to_once_their_node_is_back() {
    let mut world = cluster(&THREE);
    world.state.max_loss = MaxLoss::All;
    deploy_on(&mut world, "n2", "name: db\nstate: {dir: data}\n");
    world.lose("n2");
    world.pass(11_000);
    world.settle();
    let question = Question::DisplacedData { slot: "db/0".to_owned(), node: node("n2") };
    let keep = ChoiceAction::KeepData { slot: "db/0".to_owned() };
    assert_eq!(actions(&decision(&world, &question)), [keep.clone(), ChoiceAction::Wait]);

    world.reboot("n2");
    world.settle();
    let go_back = ChoiceAction::UseCopy { slot: "db/0".to_owned(), node: node("n2") };
    assert_eq!(
        table(&decision(&world, &question))[..2],
        [
            (keep, stays(&world.at("db/0")), WriteLoss::Everything),
            (go_back, restarts("n2", 1_000), WriteLoss::Since { at: WallMs(0) }),
        ]
    );
    world.ask(Command::ChangeData(slot("db/0"), DataChange::KeepCurrent));
    assert_eq!(decisions(&world), []);
}

#[test]
fn a_drain_is_a_question_only_while_something_cannot_move() {
    let mut world = cluster(&THREE);
    deploy_on(&mut world, "n3", "name: web\n");
    world.ask(Command::Drain { node: node("n3"), max_in_flight: 1 });
    assert_eq!(decisions(&world), []);
    world.settle();

    world.deploy("name: pinned\nplacement: {constraints: [node == n2]}\n");
    world.settle();
    let operation = OperationId(world.state.cluster.next_operation);
    world.ask(Command::Drain { node: node("n2"), max_in_flight: 1 });
    world.settle();
    let stop = ChoiceAction::StopService { service: service("pinned") };
    assert_eq!(
        table(&decision(&world, &Question::StuckDrain { node: node("n2"), operation })),
        [
            (ChoiceAction::Uncordon { node: node("n2") }, stays("n2"), WriteLoss::Nothing),
            (stop, down(DownCause::Service), WriteLoss::Nothing),
            (ChoiceAction::Wait, stays("n2"), WriteLoss::Nothing),
        ]
    );
}

#[test]
fn a_failed_version_that_is_held_is_advised_to_be_rolled_back() {
    let mut world = cluster(&THREE);
    let file =
        |program: &str| format!("name: web\nupdate: {{on_failure: hold}}\nspec: {{command: [{program}]}}\n");
    world.ask(world.deploy_whole(&file("good")));
    world.settle();
    world.sick.extend(THREE.map(node));
    world.ask(world.deploy_whole(&file("broken")));
    world.settle();
    let asked = decision(&world, &Question::FailedRollout { service: service("web") });

    world.sick.clear();
    world.ask(Command::RollBack { service: service("web"), to: None });
    world.settle();
    let roll_back = ChoiceAction::RollBack { service: service("web") };
    assert_eq!(
        table(&asked),
        [
            (roll_back.clone(), restarts(&world.at("web/0"), 1_000), WriteLoss::Nothing),
            (ChoiceAction::Wait, down(DownCause::Service), WriteLoss::Nothing),
        ]
    );
    assert_eq!((asked.advised, decisions(&world)), (roll_back, Vec::new()));
}

/// Lets the members of `db` carry out their duties until the role is at rest.
pub fn answer_duties(world: &mut World) {
    for _ in 0..8 {
        world.settle();
        let state = world.state.clone();
        let record = state.primaries.get(&service("db")).unwrap();
        for (member, claim) in state.claims_of(&service("db")) {
            let duty = state.find_duty(member, claim, 0).filter(|_| world.up.contains(&claim.node));
            let Some(duty) = duty else { continue };
            let data = if duty == MemberDuty::Position && !record.has_served {
                MemberData::Empty
            } else {
                MemberData::At(ReplicationPosition { term: record.term, offset: 0 })
            };
            let pending = MemberReport::pending(record.round, duty);
            let answer = MemberReport { progress: DutyProgress::Done, data: Some(data), ..pending };
            world.instance_on(claim.node.as_str(), &member.to_string(), |instance| {
                instance.member = Some(Box::new(answer));
            });
        }
    }
}

/// A cluster that has lost the node of the primary `db/0`, and that node's name.
fn without_primary(failover: &str) -> (World, String) {
    let mut world = cluster(&FIVE);
    // The leader cannot be lost in this world.
    world.ask(Command::Cordon { node: node("n1"), on: true });
    let primary = format!("primary: {{hooks: [./hooks], sync: 1, failover: {failover}}}");
    let file = format!(
        "{VITAL}replicas: 3\nspec: {{command: [run], port: 5432}}\nstate: {{dir: data}}\n{primary}\n"
    );
    world.ask(world.deploy_whole(&file));
    answer_duties(&mut world);
    let lost = world.at("db/0");
    world.lose(&lost);
    (world, lost)
}

#[test]
fn after_a_recovery_a_database_is_offered_its_other_members_or_a_promotion() {
    let (mut world, first) = without_primary("auto");
    let second = world.at("db/1");
    world.lose(&second);
    // The guards of this world report that they are not armed, and a survivor rejoins only once State agrees.
    FIVE.iter().for_each(|name| world.facts(name, |facts| facts.armed = false));
    let snapshot = world.state.clone();
    world.recover_with(&snapshot, world.up.iter().cloned().collect());
    for lost in [&first, &second] {
        world.ask(Command::AttestDead { node: node(lost), reason: "off".to_owned() });
    }
    answer_duties(&mut world);
    let election = decision(&world, &Question::Election { service: service("db") });
    for lost in [&first, &second] {
        assert!(election.find_choice(&ChoiceAction::BringBack { node: node(lost) }).is_some());
    }
    let promotion = election.find_choice(&ChoiceAction::ForcePrimary { slot: "db/2".to_owned() }).unwrap();
    assert_eq!(promotion.outcomes[0].loss, WriteLoss::Unknown);
    assert_eq!(election.advised, ChoiceAction::Wait);
}

#[test]
fn the_outcome_of_a_lost_primary_is_the_promotion_of_its_successor() {
    let (world, lost) = without_primary("auto");
    let successor = world.at("db/1");
    assert_eq!(
        table(&about_node(&world, &lost)),
        [
            (bring_back(&lost), stays(&lost), WriteLoss::Nothing),
            (fence(&lost), restarts(&successor, 2_000), WriteLoss::Nothing),
            (ChoiceAction::Wait, restarts(&successor, 602_000), WriteLoss::Nothing),
        ]
    );
}

#[test]
fn an_election_that_waits_for_an_operator_advises_a_promotion_that_loses_nothing() {
    let (mut world, lost) = without_primary("by_hand");
    world.ask(Command::AttestDead { node: node(&lost), reason: "seen".to_owned() });
    answer_duties(&mut world);
    let asked = decision(&world, &Question::Election { service: service("db") });
    let promote = ChoiceAction::ForcePrimary { slot: "db/1".to_owned() };
    assert_eq!(
        table(&asked),
        [
            (bring_back(&lost), stays(&lost), WriteLoss::Nothing),
            (promote.clone(), restarts(&world.at("db/1"), 1_000), WriteLoss::Nothing),
            (ChoiceAction::Wait, down(DownCause::Other), WriteLoss::Nothing),
        ]
    );
    assert_eq!(asked.advised, promote);
}

#[test]
fn no_limit_is_stated_for_the_loss_of_returning_to_data_that_a_recovery_found() {
    let mut world = cluster(&THREE);
    deploy_on(&mut world, "n2", "name: db\nstate: {dir: data, max_loss: all}\n");
    world.lose("n2");
    world.pass(11_000);
    world.settle();
    world.reboot("n2");
    world.settle();
    assert_eq!(decisions(&world), [], "the file has accepted this loss");
    let by_recovery = Some(quorate_state::DisplacedData::BY_RECOVERY.to_owned());
    world.state.data.update(&slot("db/0"), |data| data.displaced[0].chosen_by = by_recovery);
    let question = Question::DisplacedData { slot: "db/0".to_owned(), node: node("n2") };
    let go_back = ChoiceAction::UseCopy { slot: "db/0".to_owned(), node: node("n2") };
    assert_eq!(table(&decision(&world, &question))[1], (go_back, restarts("n2", 1_000), WriteLoss::Unknown));
}
