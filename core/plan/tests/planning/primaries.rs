//! When an election believes its answers, and what a primary bears before it hands over.

use quorate_model::address::{HostNetwork, HostNetworks};
use quorate_model::observation::ExecutorFact;
use quorate_model::primary::{DutyProgress, MemberData, MemberDuty, MemberReport, ReplicationPosition};
use quorate_model::spec::ExecutorKind;
use quorate_model::units::Millis;
use quorate_state::command::{Command, PrimaryChange, SwitchRequest};
use quorate_state::primaries::{MemberSet, PrimaryRecord};
use quorate_state::{Act, Advises};

use crate::choices::answer_duties;
use crate::world::{World, node};

fn record(world: &World) -> &PrimaryRecord {
    world.state.primaries.values().next().unwrap()
}

fn set_link(world: &mut World, name: &str, is_up: bool) {
    let ip = format!("10.0.0.{}", &name[1..]).parse().unwrap();
    let network = HostNetwork { interface: "eth0".to_owned(), ip, prefix_length: 24, is_up };
    world.reports(name, |report| {
        report.executors = vec![ExecutorFact::new(ExecutorKind::Process, "")];
        report.networks = Some(HostNetworks(vec![network]));
    });
}

/// `db/0` is the primary of term 1.
pub(super) fn serving() -> World {
    let names = ["n1", "n2", "n3"];
    let mut world = World::of_this_release(&names);
    for name in names {
        set_link(&mut world, name, true);
    }
    world.ask(world.deploy_whole(
        "name: db\nreplicas: 3\naddress: 10.0.0.50\nspec: {command: [run]}\nstate: data\nprimary: {hooks: [a]}",
    ));
    answer_duties(&mut world);
    world
}

fn electing() -> World {
    let mut world = serving();
    world.ask(Command::ChangePrimary("db".parse().unwrap(), PrimaryChange::RestartMember(0)));
    world.settle();
    world
}

fn at(offset: u64) -> ReplicationPosition {
    ReplicationPosition { term: 1, offset }
}

fn answer(world: &mut World, member: &str, offset: u64, change: impl FnOnce(&mut MemberReport)) {
    let mut report = MemberReport::pending(record(world).round, MemberDuty::Position);
    report.progress = DutyProgress::Done;
    report.data = Some(MemberData::At(at(offset)));
    change(&mut report);
    world.instance_on(&world.at(member), member, |instance| instance.member = Some(Box::new(report)));
}

fn rebooted(report: &mut MemberReport) {
    report.condition.has_rebooted = true;
}

/// The ordinal of the member that is chosen once all have run for this long.
fn choose_after(world: &mut World, seconds: u64) -> Option<u32> {
    for member in ["db/0", "db/1", "db/2"] {
        world.instance_on(&world.at(member), member, |instance| instance.phase_age = Millis(seconds * 1_000));
    }
    world.step();
    record(world).holder.as_ref().map(|holder| holder.slot.ordinal)
}

#[test]
fn answers_of_rebooted_hosts_need_one_more_for_a_bounded_time() {
    for returns in [true, false] {
        let mut world = electing();
        answer(&mut world, "db/0", 50, rebooted);
        answer(&mut world, "db/1", 40, rebooted);
        assert_eq!(choose_after(&mut world, 89), None);
        if returns {
            answer(&mut world, "db/2", 90, rebooted);
            assert_eq!(choose_after(&mut world, 0), Some(2));
        } else {
            assert_eq!(choose_after(&mut world, 90), Some(0));
        }
    }
}

#[test]
fn a_primary_that_is_behind_its_replica_does_not_count_unless_it_lacks_only_half_a_record() {
    for (applied, chosen) in [(60, None), (50, Some(1))] {
        let mut world = electing();
        answer(&mut world, "db/0", 50, |_| {});
        assert_eq!(choose_after(&mut world, 0), None);
        answer(&mut world, "db/1", 60, |report| report.condition.applied = Some(applied));
        assert_eq!(choose_after(&mut world, 9_000), chosen);
    }
}

#[test]
fn the_ends_of_logs_decide_only_if_every_position_of_their_term_comes_with_one() {
    for (of_primary, chosen) in [(Some(at(5)), 2), (None, 0)] {
        let mut world = electing();
        answer(&mut world, "db/0", u64::MAX, |report| report.condition.log_end = of_primary);
        answer(&mut world, "db/1", 900, |report| report.condition.log_end = Some(at(6)));
        answer(&mut world, "db/2", 0, |report| {
            report.data = Some(MemberData::Unknown);
            report.condition.log_end = Some(at(7));
        });
        assert_eq!(choose_after(&mut world, 0), Some(chosen));
    }
}

#[test]
fn a_member_with_damaged_files_wins_only_if_no_other_can_have_better_ones() {
    let cases = [
        (vec![(60, true), (50, false)], None),
        (vec![(60, true), (40, false), (50, false)], Some(2)),
        (vec![(60, false), (60, true)], Some(0)),
        (vec![(60, true), (60, false)], Some(1)),
        (vec![(60, true), (60, true), (50, false)], None),
        (vec![(60, true), (50, true), (50, true)], Some(0)),
    ];
    for (answers, chosen) in cases {
        let mut world = electing();
        for (ordinal, (offset, is_damaged)) in answers.iter().enumerate() {
            answer(&mut world, &format!("db/{ordinal}"), *offset, |report| {
                report.condition.is_damaged = *is_damaged;
            });
        }
        assert_eq!(choose_after(&mut world, 9_000), chosen, "{answers:?}");
    }
}

#[test]
fn a_primary_with_damaged_files_hands_over_once_the_intact_replicas_can_commit_alone() {
    for (damaged, hands_over) in [(&["db/0"][..], true), (&["db/0", "db/1"], false), (&["db/1"], false)] {
        let mut world = serving();
        for member in damaged {
            world.instance_on(&world.at(member), member, |instance| {
                instance.member.as_mut().unwrap().condition.is_damaged = true;
            });
        }
        world.step();
        assert_eq!(record(&world).handover.is_some(), hands_over, "{damaged:?}");
    }
}

#[test]
fn promotions_that_keep_failing_back_off() {
    let mut world = electing();
    for needed_age in [0, 0, 0, 5, 10, 20, 30, 30] {
        answer(&mut world, "db/1", 50, |_| {});
        answer(&mut world, "db/2", 40, |_| {});
        if needed_age > 0 {
            assert_eq!(choose_after(&mut world, needed_age - 1), None);
        }
        assert_eq!(choose_after(&mut world, needed_age), Some(1));
        answer(&mut world, "db/1", 50, |report| {
            report.duty = MemberDuty::Promote;
            report.progress = DutyProgress::Failed;
        });
        world.settle();
    }
}

#[test]
fn a_primary_bears_a_short_flap_of_its_link() {
    let mut world = serving();
    world.pass(60_000);
    let host = world.at("db/0");
    let before = world.observed.nodes[&node(&host)].report.clone();
    set_link(&mut world, &host, false);
    let observed = &mut world.observed;
    observed.outages.compare_reports(&before, &observed.nodes[&node(&host)].report, observed.now);
    for (ms, hands_over) in [(7_900, false), (100, true)] {
        world.pass(ms);
        world.step();
        assert_eq!(record(&world).handover.is_some(), hands_over);
    }
}

#[test]
fn the_data_of_a_removed_replica_are_needed_only_while_an_election_may_ask_it() {
    let mut world = serving();
    let host = node(&world.at("db/2"));
    world.ask(Command::Scale { service: "db".parse().unwrap(), replicas: 2 });
    assert_eq!(world.state.list_needed_data(&host).len(), 1);
    answer_duties(&mut world);
    assert_eq!(world.state.list_needed_data(&host).len(), 0);
}

#[test]
fn an_empty_member_is_advised_by_its_node_and_only_once_all_have_answered() {
    let mut world = electing();
    let name = "db".parse().unwrap();
    let list_acts = |world: &World| {
        let set = MemberSet::read(&world.state, &world.observed, &name, |_| true).unwrap();
        set.advise_forced_promotion().map(|advice| advice.list_acts()).unwrap_or_default()
    };
    for member in ["db/0", "db/1", "db/2"] {
        assert_eq!(list_acts(&world), []);
        answer(&mut world, member, 0, |report| report.data = Some(MemberData::Empty));
    }
    assert_eq!(choose_after(&mut world, 100), None);
    let acts = list_acts(&world);
    let [Act::PromoteEmpty(_, node)] = acts.as_slice() else { panic!("{acts:?}") };
    let request = SwitchRequest { to: Some(node.clone()), accepts_loss: true };
    world.ask(Command::ChangePrimary(name.clone(), PrimaryChange::Request(request)));
    assert!(choose_after(&mut world, 101).is_some());
}
