//! Tests failure detection: which members are accused, by whom and how soon, and which members are not.

use std::collections::BTreeSet;

use quorate_gossip::{GossipProfile, MemberChange, MemberConfig, MemberStatus};

use crate::network::{SimulatedNetwork, make_config, millis, name_of, seconds};

#[test]
fn thirty_members_know_of_a_crash_within_four_seconds_and_name_its_accusers() {
    let mut network = SimulatedNetwork::with_members(30, 1);
    let mut times = Vec::new();
    for host in 1..=20 {
        network.crash(host);
        times.push(network.await_that(seconds(10), |it| it.is_known_as(host, MemberStatus::Failed)));
        let accusers = network.engine(0).find_member(network.now, &name_of(host)).unwrap().accusers;
        assert!(accusers.len() >= 3 && !accusers.contains(&name_of(host)), "{accusers:?}");
        network.restart(host);
        network.await_that(seconds(1), SimulatedNetwork::is_whole);
        network.run_for(seconds(1));
    }
    times.sort();
    // Members choose their probe targets at random, so no time limit holds for every crash.
    assert!(times[10] < seconds(3) && times[17] <= seconds(4), "{times:?}");
}

#[test]
fn an_idle_member_sends_less_than_300_bytes_a_second() {
    let mut network = SimulatedNetwork::with_members(30, 2);
    network.bytes_sent = 0;
    network.run_for(seconds(60));
    assert!((200..300).contains(&(network.bytes_sent / 60 / 30)), "{}", network.bytes_sent / 60 / 30);
}

#[test]
fn in_each_profile_the_last_of_two_finds_the_other_failed() {
    for (profile, limit) in [(GossipProfile::Local, 2), (GossipProfile::Lan, 3), (GossipProfile::Wan, 22)] {
        let configs = (0..2).map(|host| MemberConfig { timing: profile.into(), ..make_config(host) });
        let mut network = SimulatedNetwork::with_configs(configs, 3);
        network.crash(1);
        network.await_that(seconds(limit), |it| it.is_known_as(1, MemberStatus::Failed));
        assert_eq!(network.changes_at(0, 1), [MemberChange::Suspected, MemberChange::Failed]);
    }
}

#[test]
fn a_member_that_stood_still_accuses_nobody_and_comes_back() {
    for count in [2, 3, 8] {
        let mut network = SimulatedNetwork::with_members(count, 4);
        // The delay is long enough that some freezes fall between a probe and its answer.
        network.delay = |_, _| millis(80);
        for round in 0..20 {
            network.run_for(millis(37 * round));
            network.freeze(1, seconds(5));
            network.run_for(seconds(5));
            network.await_that(seconds(10), SimulatedNetwork::is_whole);
            network.run_for(seconds(4));
        }
        let counters = network.engine(1).counters();
        assert!(counters.accusations == 0 && counters.stalls > 0, "{count} members: {counters:?}");
        assert_eq!(network.find_subjects(MemberChange::Suspected), BTreeSet::from([name_of(1)]));
    }
}

#[test]
fn a_member_that_stood_still_while_it_waited_for_its_helpers_accuses_nobody() {
    let mut network = SimulatedNetwork::with_members(3, 10);
    // The cut makes the probes from m1 to m2 reach their last stage, whose timeout decides the verdict.
    network.cuts.insert((1, 2));
    network.delay = |_, _| millis(40);
    for round in 0..60 {
        network.run_for(millis(5_000 + 37 * round));
        network.freeze(1, seconds(1));
    }
    assert_eq!(network.engine(1).counters().accusations, 0);
}

#[test]
fn a_starved_member_doubts_itself_and_accuses_nobody() {
    let mut network = SimulatedNetwork::with_members(10, 5);
    network.delay = |_, _| millis(5);
    let mut worst = 0;
    for _ in 0..100 {
        network.freeze(1, millis(900));
        network.run_for(millis(902));
        worst = worst.max(network.engine(1).health_score());
    }
    assert!(worst >= 2, "{worst}");
    assert_eq!(network.engine(1).counters().accusations, 0);
    assert_eq!(network.find_subjects(MemberChange::Failed), BTreeSet::new());
    network.await_that(seconds(30), |it| it.engine(1).health_score() == 0);
}

/// memberlist: SuspectNode_Refute.
#[test]
fn a_suspect_that_objects_in_time_never_fails() {
    let mut network = SimulatedNetwork::with_members(10, 6);
    network.cut_off(3..4);
    network.await_that(seconds(10), |it| it.status_at(0, 3) == Some(MemberStatus::Suspect));
    network.cuts.clear();
    network.run_for(seconds(20));
    assert_eq!(network.changes_at(0, 3).last(), Some(&MemberChange::Cleared));
    assert_eq!(network.find_subjects(MemberChange::Failed), BTreeSet::new());
}

#[test]
fn a_broken_link_between_two_members_makes_no_suspect() {
    let mut network = SimulatedNetwork::with_members(6, 7);
    network.cuts.extend([(1, 2), (2, 1), (3, 4)]);
    network.run_for(seconds(60));
    assert_eq!(network.find_subjects(MemberChange::Suspected), BTreeSet::new());
}

#[test]
fn nobody_fails_when_a_tenth_of_the_datagrams_is_lost() {
    let mut network = SimulatedNetwork::with_members(20, 8);
    network.loss = 0.1;
    network.run_for(seconds(120));
    assert!(!network.find_subjects(MemberChange::Suspected).is_empty());
    assert_eq!(network.find_subjects(MemberChange::Failed), BTreeSet::new());
}

#[test]
fn a_member_that_was_cut_off_doubts_itself_and_takes_nobody_down_when_it_is_back() {
    for away in [4, 9, 14, 25, 120] {
        let mut network = SimulatedNetwork::with_members(8, away);
        network.cut_off(7..8);
        network.run_for(seconds(away));
        assert!(network.engine(7).health_score() > 0);
        assert!(away < 120 || network.engine(7).is_alone());
        network.cuts.clear();
        network.await_that(seconds(20), SimulatedNetwork::is_whole);
        network.run_for(seconds(10));
        network.hosts.remove(&7);
        assert!(network.find_subjects(MemberChange::Failed).iter().all(|name| name == "m7"), "{away} s");
    }
}

#[test]
fn the_halves_of_a_partition_find_each_other_and_no_member_fails_on_its_own_side() {
    for seed in 0..3 {
        let mut network = SimulatedNetwork::with_members(16, seed);
        network.cut_off(0..8);
        let is_split = |it: &SimulatedNetwork| {
            (0..16).all(|a| {
                (0..16).all(|b| (it.status_at(a, b) == Some(MemberStatus::Failed)) == (a / 8 != b / 8))
            })
        };
        network.await_that(seconds(60), is_split);
        network.run_for(seconds(5));
        network.forget_events();
        network.cuts.clear();
        network.await_that(seconds(15), SimulatedNetwork::is_whole);
        network.run_for(seconds(10));
        assert_eq!(network.find_subjects(MemberChange::Failed), BTreeSet::new());
    }
}

#[test]
fn two_hundred_members_find_a_tenth_of_them_failed_and_nobody_else() {
    let mut network = SimulatedNetwork::with_members(200, 9);
    network.loss = 0.01;
    (180..200).for_each(|host| network.crash(host));
    network.await_that(seconds(15), |it| (180..200).all(|host| it.is_known_as(host, MemberStatus::Failed)));
    assert_eq!(network.find_subjects(MemberChange::Failed), (180..200).map(name_of).collect());
}

#[test]
fn members_agree_again_after_any_mix_of_faults() {
    use rand::{RngExt, SeedableRng};
    for seed in 0..20 {
        let mut network = SimulatedNetwork::with_members(7, seed);
        let mut random = rand::rngs::StdRng::seed_from_u64(seed);
        for _ in 0..15 {
            let host = random.random_range(0..7);
            match random.random_range(0..6) {
                0 => network.crash(host),
                1 => network.restart(host),
                2 => network.freeze(host, millis(random.random_range(100..8_000))),
                3 => network.cut_off(0..host),
                4 => network.loss = random.random_range(0.0..0.4),
                _ => network.cuts.clear(),
            }
            network.run_for(millis(random.random_range(0..4_000)));
        }
        (network.loss, network.cuts) = (0.0, BTreeSet::new());
        let crashed: Vec<_> = (0..7).filter(|host| network.hosts[host].engine.is_none()).collect();
        crashed.into_iter().for_each(|host| network.restart(host));
        network.run_for(seconds(45));
        assert!(network.is_whole(), "seed {seed}");
    }
}
