//! The files that release 0.8 printed keep running, and one deploy converts them with their data.

use std::path::Path;

use super::connection::Dbms;
use super::replica_set::{ReplicaSet, prepare_hosts, print_recipe};
use crate::cluster::rig::QUORATE;
use crate::compat::released::release_0_8;

fn convert(dbms: Dbms) {
    let old = print_recipe(&release_0_8(), dbms);
    let set = ReplicaSet::form(prepare_hosts(dbms), dbms);
    set.deploy(&old);
    set.await_whole();
    set.site.await_words(&["status"], "its recipe is outdated");

    set.deploy(&print_recipe(Path::new(QUORATE), dbms));
    let primary = set.await_whole();
    let row = set.await_row("db is listed", |_| true);
    assert!(!row["verdict"]["sentence"].as_str().unwrap().contains("outdated"), "{row}");
    set.switch_to((primary + 1) % 3);
    set.await_whole();
    assert_eq!(set.clients.find_two_primaries(), None);
}

#[test]
fn a_postgres_of_release_0_8_is_converted_with_every_row() {
    convert(Dbms::Postgres);
}

#[test]
fn a_redis_of_release_0_8_is_converted_with_every_key() {
    convert(Dbms::Redis);
}
