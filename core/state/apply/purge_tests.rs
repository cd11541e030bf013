//! Tests which data a purge of a service erases, both at once and on nodes that learn of the purge late.

use quorate_model::ids::{Epoch, Revision, Token};
use quorate_model::level::FeatureLevel;

use super::recovery_tests::forced;
use super::testkit::{Cluster, service, slot};
use crate::codec::{decode_state, encode_state};
use crate::command::Command;
use crate::{Reply, limits};

fn purge(name: &str) -> Command {
    Command::PurgeService { service: service(name) }
}

fn deleted(c: &mut Cluster, command: Command) -> Token {
    let token = c.grant("db/0", "n1");
    c.ok(command);
    let stop = c.stop("db/0", token);
    c.acknowledge("db/0", token);
    assert!(!c.state.services.contains_key(&service("db")));
    stop
}

#[test]
fn a_purge_takes_all_that_is_there_and_nothing_that_comes_later() {
    let mut c = Cluster::of(&["n1"]);
    c.deploy("db", "");
    let first = deleted(&mut c, Command::DeleteService { service: service("db") });
    assert_eq!(c.state.level, FeatureLevel::FIRST, "a plain delete closes no way back");
    assert!(!c.state.is_purged(&slot("db/0"), first));
    c.deploy("db", "");
    let second = deleted(&mut c, purge("db"));
    assert_eq!(c.state.level, FeatureLevel::V0_2);
    assert!(c.state.is_purged(&slot("db/0"), first) && c.state.is_purged(&slot("db/0"), second));
    assert!(!c.state.is_purged(&slot("web/0"), first));
    // A node that stops an instance of the service only now does so under a newer token.
    let late = c.state.current_token();
    assert!(c.state.is_purged(&slot("db/0"), late));
    let old = c.state.clone();
    c.deploy("db", "");
    let third = deleted(&mut c, Command::DeleteService { service: service("db") });
    assert!(c.state.is_purged(&slot("db/0"), late) && !c.state.is_purged(&slot("db/0"), third));
    assert!(!old.is_purged(&slot("db/0"), third), "an old State knows nothing of the later service");
    assert_eq!(c.ok(purge("db")), Reply::Accepted, "what is kept can be erased later too");
    assert!(c.state.is_purged(&slot("db/0"), third));
    let read = decode_state(&encode_state(&c.state)).unwrap();
    assert!(read == c.state && read.hash() == c.state.hash());
}

#[test]
fn a_recovery_erases_nothing_of_services_that_it_does_not_know_any_more() {
    let mut c = Cluster::of(&["n1"]);
    c.ok(purge("db"));
    let before = c.state.current_token();
    c.ok(forced(&["n1"]));
    let lost = Token { epoch: Epoch(1), revision: Revision(before.revision.0 + 100) };
    assert!(c.state.is_purged(&slot("db/0"), before) && !c.state.is_purged(&slot("db/0"), lost));
}

#[test]
fn the_oldest_orders_are_forgotten_first() {
    let mut c = Cluster::of(&["n1"]);
    for number in 0..=limits::PURGES {
        c.ok(purge(&format!("s{number}")));
    }
    assert_eq!(c.state.purges.len(), limits::PURGES);
    assert!(!c.state.purges.contains_key(&service("s0")) && c.state.purges.contains_key(&service("s1")));
}
