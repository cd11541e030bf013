//! Tests joining, leaving, names, tags, coordinates, and the removal of members that are gone.

use quorate_gossip::{
    GossipEngine, GossipError, GossipEvent, GossipTiming, MemberChange, MemberConfig, MemberStatus,
    MemberTags,
};

use crate::network::{SimulatedNetwork, address_of, make_config, millis, name_of, seconds};

#[test]
fn thirty_members_know_of_a_newcomer_within_400_ms() {
    let mut network = SimulatedNetwork::with_members(30, 1);
    for host in 30..35 {
        network.start(host, make_config(host));
        network.join(host, 5);
        network.await_that(millis(400), SimulatedNetwork::is_whole);
        network.run_for(seconds(1));
        assert!((0..host).all(|observer| network.changes_at(observer, host) == [MemberChange::Joined]));
    }
}

#[test]
fn a_member_joins_one_that_starts_later_and_two_groups_become_one() {
    let mut network = SimulatedNetwork::with_members(3, 2);
    for host in 3..6 {
        network.start(host, make_config(host));
        network.join(host, 6);
    }
    network.run_for(seconds(20));
    network.start(6, make_config(6));
    network.await_that(seconds(5), |it| (3..7).all(|host| it.engine(host).members(it.now).len() == 4));
    network.join(1, 4);
    network.await_that(seconds(5), SimulatedNetwork::is_whole);
}

/// serf: eventsLeave, joinLeaveJoin, Leave_SnapshotRecovery.
#[test]
fn a_member_that_leaves_has_not_failed_and_comes_back_only_if_told_to() {
    let mut network = SimulatedNetwork::with_members(5, 3);
    network.call(4, GossipEngine::leave);
    assert_eq!(network.call(4, |engine, now| engine.send_event(now, "late", b"")), Err(GossipError::HasLeft));
    network.await_that(seconds(1), |it| it.hosts[&4].engine.is_none());
    network.run_for(seconds(2));
    network.restart(4);
    network.run_for(seconds(40));
    assert!(network.engine(4).is_alone());
    network.join(4, 0);
    network.await_that(seconds(1), SimulatedNetwork::is_whole);
    assert!((0..4).all(|host| network.changes_at(host, 4) == [MemberChange::Left, MemberChange::Joined]));
}

/// serf: SnapshotRecovery, reconnect.
#[test]
fn a_member_comes_back_by_its_snapshot_or_is_found_without_one_even_if_its_clock_went_back() {
    let mut network = SimulatedNetwork::with_members(5, 4);
    for (way, limit) in [("snapshot", 1), ("found", 20), ("clock", 1)] {
        network.crash(0);
        network.await_that(seconds(10), |it| it.is_known_as(0, MemberStatus::Failed));
        match way {
            "snapshot" => network.restart(0),
            "found" => network.start(0, make_config(0)),
            _ => {
                network.start_as_generation(0, make_config(0), 1);
                network.join(0, 1);
            }
        }
        network.await_that(seconds(limit), SimulatedNetwork::is_whole);
    }
}

/// serf: forceLeaveFailed, forceLeaveLeaving, RemoveFailedNode_prune.
#[test]
fn only_a_failed_member_can_be_made_to_leave() {
    let mut network = SimulatedNetwork::with_members(5, 5);
    let force = |network: &mut SimulatedNetwork, name: &str, is_pruned| {
        network.call(0, |engine, now| engine.force_leave(now, name, is_pruned))
    };
    assert_eq!(force(&mut network, "m4", false), Err(GossipError::NotFailed(name_of(4))));
    assert_eq!(force(&mut network, "m9", false), Err(GossipError::UnknownMember(name_of(9))));
    network.crash(4);
    network.await_that(seconds(10), |it| it.is_known_as(4, MemberStatus::Failed));
    force(&mut network, "m4", false).unwrap();
    network.await_that(seconds(1), |it| it.is_known_as(4, MemberStatus::Left));
    force(&mut network, "m4", true).unwrap();
    network.run_for(seconds(60));
    assert!((0..4).all(|host| network.status_at(host, 4).is_none()));
    network.restart(4);
    network.await_that(seconds(1), SimulatedNetwork::is_whole);
}

/// serf: Reap.
#[test]
fn all_members_forget_one_that_is_gone_at_the_same_time() {
    let config = |host| {
        let config = make_config(host);
        MemberConfig { timing: GossipTiming { reap_after: seconds(60), ..config.timing }, ..config }
    };
    let mut network = SimulatedNetwork::with_configs((0..4).map(config), 6);
    network.crash(3);
    network.run_for(seconds(50));
    network.start(4, config(4));
    network.join(4, 0);
    network.await_that(seconds(1), |it| it.is_known_as(3, MemberStatus::Failed));
    network.await_that(seconds(20), |it| it.running().all(|host| it.status_at(host, 3).is_none()));
    assert_eq!(network.changes_at(4, 3), [MemberChange::Reaped]);
}

/// memberlist: AliveNode_Conflict.
#[test]
fn a_name_stays_with_its_holder_until_that_has_failed() {
    let mut network = SimulatedNetwork::with_members(4, 7);
    network.start(9, MemberConfig { name: name_of(2), ..make_config(9) });
    network.join(9, 0);
    network.run_for(seconds(20));
    let conflict =
        GossipEvent::NameConflict { name: name_of(2), holder: address_of(2), claimant: address_of(9) };
    for host in [0, 9] {
        assert_eq!(network.hosts[&host].events.iter().filter(|event| **event == conflict).count(), 1);
    }
    let is_at = |it: &SimulatedNetwork, holder| {
        [0, 1, 3].map(|host| it.engine(host).find_member(it.now, "m2").unwrap().address)
            == [address_of(holder); 3]
    };
    assert!(network.engine(9).is_alone() && is_at(&network, 2));
    network.crash(2);
    network.await_that(seconds(15), |it| is_at(it, 9) && it.engine(9).members(it.now).len() == 4);
}

#[test]
fn another_name_at_an_old_address_is_another_member() {
    let mut network = SimulatedNetwork::with_members(4, 8);
    network.start(3, MemberConfig { name: name_of(7), ..make_config(3) });
    network.join(3, 0);
    network.run_for(seconds(30));
    assert!((0..3).all(|host| network.changes_at(host, 3) == [MemberChange::Failed]));
    assert!((0..3).all(|host| network.changes_at(host, 7) == [MemberChange::Joined]));
}

/// serf: SetTags.
#[test]
fn tags_reach_everybody_also_one_who_missed_the_rumour() {
    let mut network = SimulatedNetwork::with_members(5, 9);
    let tags = MemberTags::from([("role".to_owned(), "web".to_owned())]);
    network.cut_off(4..5);
    network.call(1, |engine, now| engine.set_tags(now, tags.clone())).unwrap();
    network.run_for(millis(500));
    network.cuts.clear();
    network.await_that(seconds(40), |it| {
        (0..5).all(|host| it.engine(host).find_member(it.now, "m1").unwrap().tags == tags)
    });
    assert_eq!(network.changes_at(0, 1), [MemberChange::Updated]);
    for (key, value) in [("role", "x".repeat(600)), ("role", "\u{1b}[2J".to_owned()), ("a b", String::new())]
    {
        let wrong = MemberTags::from([(key.to_owned(), value)]);
        assert!(network.call(1, |engine, now| engine.set_tags(now, wrong)).is_err());
    }
}

#[test]
fn a_member_estimates_the_round_trip_between_two_others() {
    let mut network = SimulatedNetwork::with_members(6, 10);
    network.delay = |from, to| millis(if from / 3 == to / 3 { 1 } else { 20 });
    network.run_for(seconds(180));
    let members = network.engine(0).members(network.now);
    let rtt =
        |a: usize, b: usize| members[a].coordinate.unwrap().estimate_rtt(&members[b].coordinate.unwrap());
    assert!(
        rtt(3, 4) < millis(4) && (millis(36)..millis(44)).contains(&rtt(1, 5)),
        "{:?}",
        [rtt(3, 4), rtt(1, 5)]
    );
}
