//! A restore stops nothing until the backup is on the node, or until an operator has allowed the current data to go.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use quorate_host::layout::DataLayout;
use quorate_host::subprocess::find_program;
use quorate_rig::parts::require;
use quorate_rig::wait::await_some;
use serde_json::{Value, json};

use super::{await_file, await_first_backup, deploy_notes, put_secret, run_restic};
use crate::cluster::full_disk::Disk;
use crate::cluster::rig::Cluster;

const RESTORE: &str = "state db/0 --restore latest --confirm db/0";

/// This restic begins a download only once the file `go` is beside it, and fails every call after that download.
const GATED_RESTIC: &str = r#"#!/bin/sh
[ -e "${0%/*}/done" ] && exit 1
if [ "$1" = restore ]; then
  until [ -e "${0%/*}/go" ]; do sleep 0.05; done
  : > "${0%/*}/done"
fi
exec RESTIC "$@"
"#;

/// Backs up a note and a sparse file of this length, and then spoils the note. Returns the state folder.
fn make_mistake(cluster: &Cluster, storage: &Path, length: u64) -> PathBuf {
    let folder = cluster.data(0).join("instances/db.0/data");
    cluster.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
    put_secret(cluster);
    deploy_notes(cluster, "db", &Value::Null);
    await_file(&folder.join("starts"), "found \n");
    fs::write(folder.join("note"), "precious").unwrap();
    fs::File::create(folder.join("large")).unwrap().set_len(length).unwrap();
    deploy_notes(cluster, "db", &json!({"repository": storage, "schedule": "@yearly", "keep": 1}));
    await_first_backup(cluster, "db/0");
    fs::write(folder.join("note"), "mistake").unwrap();
    folder
}

#[track_caller]
fn await_presence(path: &Path, is_wanted: bool) {
    await_some("the download comes or goes", || {
        if path.exists() == is_wanted { Ok(()) } else { Err(path.display().to_string()) }
    });
}

#[test]
fn a_download_stops_nothing_can_be_cancelled_and_outlasts_a_restart_of_the_node() {
    require("restic", find_program("restic").is_some());
    let storage = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::prepared(1);
    let script = GATED_RESTIC.replace("RESTIC", find_program("restic").unwrap().to_str().unwrap());
    let program = cluster.write_text("bin/restic", &script);
    fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
    let path = format!("PATH={}:{}", program.parent().unwrap().display(), std::env::var("PATH").unwrap());
    cluster.members[0].wrapper = vec!["env".to_owned(), path];
    let mut cluster = cluster.form();
    let folder = make_mistake(&cluster, storage.path(), 0);
    let download = DataLayout::new(cluster.data(0)).staging_root().join("restores/db.0");
    let pid = cluster.running(0, "db", 1)[0]["pid"].clone();

    cluster.expect_text(RESTORE, "will start on");
    cluster.await_text("why db/0", "keeps running on its current data");
    await_presence(&download, true);
    cluster.expect_text("state db/0 --keep", "withdrew");
    await_presence(&download, false);
    assert_eq!(cluster.running(0, "db", 1)[0]["pid"], pid);

    cluster.expect_text(RESTORE, "will start on");
    cluster.await_success("stop db --wait");
    cluster.write_text("bin/go", "");
    await_presence(&download.join("receipt.json"), true);
    cluster.kill(0);
    cluster.start(0, &[]);
    cluster.await_success("start db");
    await_file(&folder.join("starts"), "found \nfound precious\n");
}

#[test]
fn root_a_backup_that_does_not_fit_beside_the_data_is_refused_until_they_may_be_erased() {
    let (disk, storage) = (Disk::new(), tempfile::tempdir().unwrap());
    let cluster = Cluster::prepared(1);
    disk.hold(&cluster.data(0));
    let cluster = cluster.form();
    // A node stores a secret only while it has 128 MiB free.
    disk.resize(256);
    let folder = make_mistake(&cluster, storage.path(), 60 << 20);
    disk.resize(96);
    fs::write(folder.join("large"), vec![1; 30 << 20]).unwrap();
    let pid = cluster.running(0, "db", 1)[0]["pid"].clone();

    cluster.expect_failure(&format!("{RESTORE} --dry-run"), "add --erase-first");
    cluster.expect_text(&format!("{RESTORE} --erase-first --dry-run"), "will start on the backup");
    cluster.expect_failure(&format!("{RESTORE} --wait"), "add --erase-first");
    assert_eq!(cluster.running(0, "db", 1)[0]["pid"], pid);

    cluster.expect_text(&format!("{RESTORE} --erase-first --wait"), "will start on");
    await_file(&folder.join("starts"), "found \nfound precious\n");
    let repository = format!("{}/db.0", storage.path().display());
    assert_eq!(run_restic(&repository, &["dump", "latest", "/state/note"]), "mistake");
}
