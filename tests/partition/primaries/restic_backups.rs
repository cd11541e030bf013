//! Each recipe is backed up with restic, restored after a mistake, and started from its backup in a new cluster.

use std::path::Path;

use quorate_host::subprocess::find_program;
use quorate_rig::parts::require;

use super::clients::DatabaseClients;
use super::connection::Dbms;
use super::replica_set::{ReplicaSet, prepare_hosts};
use crate::cluster::rig::{QUORATE, program};

fn start_recipe(dbms: Dbms, storage: &Path) -> ReplicaSet {
    let mut set = ReplicaSet::form(prepare_hosts(dbms), dbms);
    // A restore gives up confirmed writes, so no client writes meanwhile.
    set.clients = DatabaseClients::start(&set.site.0.lab, dbms, &[]);
    set.put_secret("backup", "RESTIC_PASSWORD=secret\n");
    let mut recipe = program(Path::new(QUORATE));
    recipe.args(["recipe", dbms.recipe(), "--name", "db", "--backup"]).arg(storage);
    set.deploy(&String::from_utf8(recipe.output().unwrap().stdout).unwrap());
    set
}

#[track_caller]
fn run_once(set: &ReplicaSet, line: &str) -> String {
    let output = set.site.0.run(0, &Vec::from_iter(line.split(' ')));
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn write_note(set: &ReplicaSet, note: u32) {
    let row = set.await_row("a primary serves", |row| row["primary"]["phase"] == "serving");
    let host = (0..3).find(|host| row["primary"]["node"] == set.site.0.name(*host)).unwrap();
    match set.dbms {
        Dbms::Postgres => {
            set.execute(host, &format!("drop table if exists note; create table note as select {note}"));
        }
        Dbms::Redis => set.await_answer(host, &format!("SET note {}", "x".repeat(note as usize)), "+OK"),
    }
    await_note(set, note);
}

fn await_note(set: &ReplicaSet, note: u32) {
    for host in 0..3 {
        match set.dbms {
            Dbms::Postgres => set.await_answer(host, "table note;", &note.to_string()),
            Dbms::Redis => set.await_answer(host, "STRLEN note", &format!(":{note}")),
        }
    }
}

fn restore_and_start_anew(dbms: Dbms) {
    require("restic", find_program("restic").is_some());
    let storage = tempfile::tempdir().unwrap();
    let lost = start_recipe(dbms, storage.path());
    write_note(&lost, 1);
    let made: serde_json::Value = serde_json::from_str(&run_once(&lost, "backups db --now -o json")).unwrap();
    assert!(run_once(&lost, "state db").contains(made["backup"]["id"].as_str().unwrap()));
    write_note(&lost, 2);
    run_once(&lost, "state db --restore latest --confirm db --wait");
    await_note(&lost, 1);
    write_note(&lost, 3);
    run_once(&lost, "backups db --now");
    drop(lost);

    assert_eq!(storage.path().read_dir().unwrap().count(), 1, "the members share one repository");
    await_note(&start_recipe(dbms, storage.path()), 3);
}

#[test]
fn postgres_is_restored_on_all_members_and_in_a_new_cluster() {
    restore_and_start_anew(Dbms::Postgres);
}

#[test]
#[ignore = "long: tests/long.sh restores"]
fn redis_is_restored_on_all_members_and_in_a_new_cluster() {
    restore_and_start_anew(Dbms::Redis);
}

fn restore_and_undo(dbms: Dbms) {
    require("restic", find_program("restic").is_some());
    let storage = tempfile::tempdir().unwrap();
    let set = start_recipe(dbms, storage.path());
    write_note(&set, 1);
    run_once(&set, "backups db --now");
    write_note(&set, 2);
    run_once(&set, "state db --restore latest --confirm db --wait");
    await_note(&set, 1);
    for line in run_once(&set, "state db").lines().filter_map(|line| line.strip_prefix("  quorate ")) {
        let member = line.strip_prefix("state ").and_then(|rest| rest.split(' ').next());
        run_once(
            &set,
            &member.map_or_else(|| line.to_owned(), |member| format!("{line} --confirm {member}")),
        );
    }
    await_note(&set, 2);
    write_note(&set, 3);
}

#[test]
#[ignore = "long: tests/long.sh restores"]
fn the_printed_commands_undo_a_restore_of_postgres() {
    restore_and_undo(Dbms::Postgres);
}

#[test]
fn the_printed_commands_undo_a_restore_of_redis() {
    restore_and_undo(Dbms::Redis);
}
