//! Tests which members are admitted, and key rotation.

use quorate_gossip::{GossipError, Keyring, MemberChange, MemberConfig, MemberStatus};

use crate::network::{SimulatedNetwork, make_config, make_key, name_of, seconds};

fn rotate_to_second_key(network: &mut SimulatedNetwork) {
    let key = make_key(2).id();
    assert_eq!(network.call(0, |engine, now| engine.use_key(now, key)), Err(GossipError::UnknownKey(key)));
    network.call(0, |engine, now| engine.install_key(now, make_key(2))).unwrap();
    let too_early = network.call(0, |engine, now| engine.use_key(now, key));
    assert!(matches!(too_early, Err(GossipError::KeyNotEverywhere { .. })));
    network.run_for(seconds(1));
    network.call(1, |engine, now| engine.use_key(now, key)).unwrap();
    network.run_for(seconds(1));
}

fn remove_key(network: &mut SimulatedNetwork, number: u8) -> Result<(), GossipError> {
    network.call(2, |engine, now| engine.remove_key(now, make_key(number).id()))
}

#[test]
fn plain_text_another_key_and_another_cluster_are_refused_and_counted() {
    let mut network = SimulatedNetwork::with_members(2, 1);
    network.call(0, |engine, now| engine.handle_packet(now, b"hello, I am a member and this is long enough"));
    network.start(2, MemberConfig { keys: Keyring::new(make_key(9)), ..make_config(2) });
    network.start(3, MemberConfig { cluster: "other".to_owned(), ..make_config(3) });
    network.join(2, 0);
    network.join(3, 1);
    network.run_for(seconds(10));
    let [first, second] = [0, 1].map(|host| network.engine(host).counters());
    assert!(first.refused_unsealed == 1 && first.refused_foreign > 0 && second.refused_foreign > 0);
    assert_eq!([0, 1, 2, 3].map(|host| network.engine(host).members(network.now).len()), [2, 2, 1, 1]);
    // The refused members did not even get an answer.
    assert!([2, 3].iter().all(|host| network.engine(*host).counters().refused_foreign == 0));
}

#[test]
fn a_member_that_was_away_while_the_key_changed_gets_the_new_one() {
    for is_crash in [true, false] {
        let mut network = SimulatedNetwork::with_members(5, 2);
        if is_crash {
            network.crash(4);
        } else {
            network.cut_off(4..5);
        }
        network.await_that(seconds(10), |it| it.is_known_as(4, MemberStatus::Failed));
        rotate_to_second_key(&mut network);
        let still_needed = GossipError::KeyStillNeeded { key: make_key(1).id(), members: vec![name_of(4)] };
        assert_eq!(remove_key(&mut network, 1), Err(still_needed));
        assert_eq!(remove_key(&mut network, 2), Err(GossipError::KeyInUse(make_key(2).id())));

        if is_crash {
            network.restart(4);
        } else {
            network.cuts.clear();
        }
        network.await_that(seconds(20), |it| it.is_whole() && it.engine(2).list_keys()[0].used_by.len() == 5);
        network.run_for(seconds(5));
        network.forget_events();
        remove_key(&mut network, 1).unwrap();
        network.run_for(seconds(5));
        network.restart(4);
        network.start(5, make_config(5));
        network.join(5, 0);
        network.run_for(seconds(10));
        assert!(network.engine(5).is_alone(), "the old key still lets in");
        assert!(
            (0..5)
                .all(|host| network.engine(host).list_keys().len() == 1 && !network.engine(host).is_alone())
        );
        assert!(network.find_subjects(MemberChange::Failed).is_empty());
    }
}

#[test]
fn a_member_that_is_made_to_leave_is_locked_out_with_the_old_key() {
    let mut network = SimulatedNetwork::with_members(4, 3);
    network.crash(3);
    network.await_that(seconds(10), |it| it.is_known_as(3, MemberStatus::Failed));
    rotate_to_second_key(&mut network);
    network.call(2, |engine, now| engine.force_leave(now, "m3", false)).unwrap();
    remove_key(&mut network, 1).unwrap();
    network.run_for(seconds(2));
    network.restart(3);
    network.run_for(seconds(20));
    assert!(network.engine(3).is_alone() && network.is_known_as(3, MemberStatus::Left));
}

#[test]
fn a_program_changes_the_keys_member_by_member_and_nobody_is_suspected() {
    let configs = (0..4).map(|host| MemberConfig { shares_keys: false, ..make_config(host) });
    let mut network = SimulatedNetwork::with_configs(configs, 4);
    assert_eq!(
        network.call(0, |engine, now| engine.install_key(now, make_key(2))),
        Err(GossipError::KeysNotShared)
    );
    for (primary, other) in [(1, 2), (2, 1), (2, 2)] {
        let mut keys = Keyring::new(make_key(primary));
        keys.add_key(make_key(other)).unwrap();
        for host in 0..4 {
            network.call(host, |engine, now| engine.replace_keys(now, keys.clone()));
            network.run_for(seconds(2));
        }
    }
    assert!(network.find_subjects(MemberChange::Suspected).is_empty());
    assert_eq!(network.engine(0).list_keys().iter().map(|it| it.key).collect::<Vec<_>>(), [make_key(2).id()]);
}
