//! Checks a member with real files, and with scripts in place of PostgreSQL's programs.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::{Occasion, ROUTINE_BYTES, check_files, describe_damage};
use crate::marks::Marks;
use crate::member::DatabaseMember;
use crate::postgres::election::report_position;
use crate::postgres::files::{Postgres, ServerRole, Work};

const PSQL: &str = r#"while read -r line; do case "$line" in
    ?echo*) echo "${line#* }" ;;
    IDENTIFY_SYSTEM*) echo '7|1|0/100' ;;
    *pg_database*) echo '["shop", true]' ;;
    *pg_filenode_relation*) echo '"ledger"' ;;
    *pg_last_wal_replay_lsn*) echo 256 ;;
esac; done"#;

const CONTROL: &str = r#"echo "Database system identifier: 7
Database block size: 128
Blocks per segment of large relation: 10
Data page checksum version: 0
Bytes per WAL segment: 1048576
Latest checkpoint's REDO location: 0/100
Latest checkpoint's oldestXID: 3
Latest checkpoint's oldestActiveXID: 0
Minimum recovery ending location: 0/100""#;

fn prepare_standby(folder: &Path) -> Postgres {
    let marks = Marks::for_one_run(folder.to_owned());
    for (name, script) in [("psql", PSQL), ("pg_controldata", CONTROL), ("pg_waldump", "")] {
        marks.write_text(name, &format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(marks.path(name), Permissions::from_mode(0o700)).unwrap();
    }
    marks.write("programs", &serde_json::json!({"version": 15, "folder": folder})).unwrap();
    let pg = Postgres::new(DatabaseMember {
        home: marks.clone(),
        state: marks.clone(),
        run: marks,
        node: "n1".to_owned(),
        service: "db".to_owned(),
        ordinal: 0,
        account: "postgres".to_owned(),
        host: "127.0.0.1".to_owned(),
        port: 5432,
        listen: None,
        other_hosts: Vec::new(),
        other_primary_hosts: Vec::new(),
        has_only_private_clients: false,
        members: vec![0, 1, 2],
        sync: 1,
        term: 1,
        primary: None,
        is_primary: false,
        repeats_status: false,
    });
    fs::create_dir_all(pg.data.path("global")).unwrap();
    // No process can have this id.
    pg.data.write_text("postmaster.pid", &format!("{}\n\n\n\n\n\n\nready\n", i32::MAX)).unwrap();
    pg.note_work(&Work::Serving).unwrap();
    pg
}

#[test]
fn an_election_finds_a_shortened_table_on_a_replica_that_was_detached_earlier() {
    let folder = tempfile::tempdir().unwrap();
    let pg = prepare_standby(folder.path());
    let table = pg.data.path("global/16384");
    fs::write(&table, [1_u8; 512]).unwrap();
    let mut allowance = ROUTINE_BYTES;
    check_files(&pg, Occasion::Routine, &mut allowance).unwrap();
    // `follow` leaves this role behind when the primary does not answer.
    pg.member.run.write("role", &ServerRole::Detached).unwrap();
    report_position(&pg).unwrap();
    assert_eq!(describe_damage(&pg), None);

    fs::write(&table, [1_u8; 128]).unwrap();
    report_position(&pg).unwrap();
    assert_eq!(
        describe_damage(&pg).unwrap(),
        "has damage in ledger of the database shop (file global/16384)"
    );
}
