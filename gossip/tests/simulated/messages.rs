//! Events and queries.

use quorate_gossip::limits::{MAX_ANSWER_BYTES, MAX_PAYLOAD_BYTES, MAX_WAITING_MESSAGES};
use quorate_gossip::{
    GossipError, GossipEvent, MemberConfig, MemberFilter, MemberTags, QueryProgress, QueryRequest,
};

use crate::network::{SimulatedNetwork, make_config, millis, name_of, seconds};

fn list_events(network: &SimulatedNetwork, host: usize) -> Vec<(u64, &str)> {
    let events = network.hosts[&host].events.iter().filter_map(|event| match event {
        GossipEvent::User(event) => Some((event.time, event.name.as_str())),
        _ => None,
    });
    events.collect()
}

fn send_event(network: &mut SimulatedNetwork, host: usize, name: &str) -> Result<u64, GossipError> {
    network.call(host, |engine, now| engine.send_event(now, name, b"payload"))
}

fn list_progress(network: &SimulatedNetwork) -> Vec<QueryProgress> {
    let progress = network.hosts[&0].events.iter().filter_map(|event| match event {
        GossipEvent::Progress(_, progress) => Some(progress.clone()),
        _ => None,
    });
    progress.collect()
}

fn count_queries(network: &SimulatedNetwork, host: usize) -> usize {
    network.hosts[&host].events.iter().filter(|event| matches!(event, GossipEvent::Query(_))).count()
}

#[test]
fn an_event_reaches_thirty_members_within_400_ms_once_and_later_ones_have_later_times() {
    let mut network = SimulatedNetwork::with_members(30, 1);
    for sender in 0..10 {
        send_event(&mut network, sender, "deploy").unwrap();
        network.await_that(millis(400), |it| (0..30).all(|host| list_events(it, host).len() > sender));
    }
    network.run_for(seconds(40));
    let expected: Vec<_> = (1..=10).map(|time| (time, "deploy")).collect();
    assert!((0..30).all(|host| list_events(&network, host) == expected));
}

/// serf: Join_IgnoreOld, and serf's problem of events that are delivered again after a restart.
#[test]
fn neither_a_newcomer_nor_a_restarted_member_gets_old_events() {
    let mut network = SimulatedNetwork::with_members(5, 2);
    send_event(&mut network, 0, "old").unwrap();
    network.await_that(seconds(1), |it| !list_events(it, 4).is_empty());
    // The old event is still being gossiped.
    network.restart(4);
    network.start(5, make_config(5));
    network.join(5, 0);
    network.run_for(seconds(5));
    send_event(&mut network, 5, "new").unwrap();
    network.run_for(seconds(40));
    assert_eq!([4, 5].map(|host| list_events(&network, host)), [[(2, "new")]; 2]);
}

#[test]
fn newcomers_that_meet_each_other_first_get_no_old_events_either() {
    let mut network = SimulatedNetwork::with_members(3, 6);
    send_event(&mut network, 0, "old").unwrap();
    network.run_for(seconds(5));
    (3..5).for_each(|host| network.start(host, make_config(host)));
    for other in [4, 0] {
        network.join(3, other);
        network.run_for(seconds(45));
    }
    assert!(network.is_whole() && (3..5).all(|host| list_events(&network, host).is_empty()));
}

#[test]
fn a_member_that_joins_does_not_bring_its_old_events_along() {
    let mut network = SimulatedNetwork::with_members(4, 7);
    network.start(4, make_config(4));
    send_event(&mut network, 4, "tried").unwrap();
    network.run_for(seconds(60));
    network.join(4, 0);
    network.run_for(seconds(90));
    assert!(network.is_whole() && (0..4).all(|host| list_events(&network, host).is_empty()));
}

#[test]
fn a_restarted_member_gets_a_new_event_of_one_whose_clock_is_behind() {
    let mut network = SimulatedNetwork::with_members(3, 8);
    send_event(&mut network, 0, "old").unwrap();
    network.run_for(seconds(5));
    network.restart(2);
    network.run_for(seconds(60));
    network.start(3, make_config(3));
    network.join(3, 0);
    assert_eq!(send_event(&mut network, 3, "new"), Ok(1));
    network.run_for(seconds(60));
    assert_eq!(list_events(&network, 2), [(1, "new")]);
}

#[test]
fn a_query_from_before_its_join_does_not_reach_a_newcomer() {
    let mut network = SimulatedNetwork::with_members(5, 9);
    let request = || QueryRequest { name: "load".to_owned(), ..QueryRequest::default() };
    network.call(0, |engine, now| engine.start_query(now, request())).unwrap();
    // The query is still being gossiped.
    network.start(5, make_config(5));
    network.join(5, 0);
    network.run_for(seconds(5));
    assert_eq!(count_queries(&network, 5), 0);
    network.call(1, |engine, now| engine.start_query(now, request())).unwrap();
    network.await_that(seconds(1), |it| count_queries(it, 5) == 1);
}

#[test]
fn events_from_both_sides_of_a_partition_reach_the_other_side_afterwards() {
    let mut network = SimulatedNetwork::with_members(6, 3);
    network.cut_off(0..3);
    network.run_for(seconds(30));
    assert_eq!([0, 5].map(|host| send_event(&mut network, host, "same")), [Ok(1), Ok(1)]);
    network.run_for(seconds(5));
    network.cuts.clear();
    network.run_for(seconds(20));
    assert!((0..6).all(|host| list_events(&network, host) == [(1, "same"); 2]));
}

/// serf: eventsUser_sizeLimit, Query_sizeLimit.
#[test]
fn what_is_too_large_or_too_much_is_refused_and_all_that_was_taken_arrives() {
    let long = |host| MemberConfig { name: format!("{host:064}"), ..make_config(host) };
    let mut network = SimulatedNetwork::with_members(4, 4);
    network.start(4, long(4));
    network.join(4, 0);
    network.run_for(seconds(2));
    let name = "n".repeat(64);
    let payload = vec![0; MAX_PAYLOAD_BYTES + 1];
    network.call(4, |engine, now| {
        assert!(matches!(engine.send_event(now, &name, &payload), Err(GossipError::TooLarge { .. })));
        assert!(matches!(engine.send_event(now, "a;b", b""), Err(GossipError::BadName(_))));
        let filter = MemberFilter { names: vec![name.clone(); 20], ..MemberFilter::default() };
        let wide = QueryRequest { name: name.clone(), filter, ..QueryRequest::default() };
        let slow =
            QueryRequest { name: name.clone(), timeout: Some(seconds(301)), ..QueryRequest::default() };
        for request in [wide, slow] {
            assert!(matches!(engine.start_query(now, request), Err(GossipError::TooLarge { .. })));
        }
        engine.send_event(now, &name, &payload[1..]).unwrap();
    });
    network.await_that(millis(400), |it| (0..5).all(|host| list_events(it, host).len() == 1));
    network.run_for(seconds(2));
    assert!((0..MAX_WAITING_MESSAGES).all(|_| send_event(&mut network, 0, "burst").is_ok()));
    assert_eq!(send_event(&mut network, 0, "burst"), Err(GossipError::Busy));
    network.run_for(seconds(10));
    assert!((0..5).all(|host| list_events(&network, host).len() == 1 + MAX_WAITING_MESSAGES));
}

/// serf: Query_Filter, Query_Deduplicate.
#[test]
fn a_query_asks_those_who_match_once_and_gets_each_answer_once_despite_loss() {
    let tag = |value: &str| MemberTags::from([("role".to_owned(), value.to_owned())]);
    let config = |host| MemberConfig { tags: tag(["db", "web"][host % 2]), ..make_config(host) };
    for seed in 0..5 {
        let mut network = SimulatedNetwork::with_configs((0..14).map(config), seed);
        network.loss = 0.15;
        let filter = MemberFilter { names: vec!["m1*".to_owned(), "m3".to_owned()], tags: tag("w*") };
        let request = QueryRequest { name: "load".to_owned(), filter, ..QueryRequest::default() };
        let id = network.call(0, |engine, now| engine.start_query(now, request)).unwrap();
        network.run_for(seconds(1));
        let asked: Vec<_> = (0..14).flat_map(|host| vec![host; count_queries(&network, host)]).collect();
        assert_eq!(asked, [1, 3, 11, 13]);
        let answers =
            [(1, Some(vec![1])), (3, Some(vec![3; MAX_ANSWER_BYTES])), (11, Some(vec![])), (13, None)];
        for (host, answer) in answers.clone() {
            network.call(host, |engine, now| engine.answer_query(now, id, answer)).unwrap();
            let again = network.call(host, |engine, now| engine.answer_query(now, id, None));
            assert_eq!(again, Err(GossipError::QueryEnded));
        }
        // This is shorter than the query's timeout.
        network.run_for(seconds(4));
        let progress = list_progress(&network);
        assert_eq!(progress.len(), 4 + 3 + 1);
        assert_eq!(progress.last(), Some(&QueryProgress::Ended { silent: vec![], unfinished: vec![] }));
        for (host, answer) in answers {
            assert!(
                answer
                    .is_none_or(|answer| progress.contains(&QueryProgress::Answered(name_of(host), answer)))
            );
        }
    }
}

#[test]
fn a_query_that_runs_out_names_who_was_silent_and_who_was_slow() {
    let mut network = SimulatedNetwork::with_members(3, 5);
    network.crash(2);
    let request =
        QueryRequest { name: "load".to_owned(), timeout: Some(seconds(1)), ..QueryRequest::default() };
    let id = network.call(0, |engine, now| engine.start_query(now, request)).unwrap();
    network.call(0, |engine, now| engine.answer_query(now, id, None)).unwrap();
    network.run_for(millis(1_100));
    let ended = QueryProgress::Ended { silent: vec![name_of(2)], unfinished: vec![name_of(1)] };
    assert_eq!(list_progress(&network).last(), Some(&ended));
    assert_eq!(
        network.call(1, |engine, now| engine.answer_query(now, id, None)),
        Err(GossipError::QueryEnded)
    );
}
