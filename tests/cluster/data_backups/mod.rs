//! Backups of state folders on real nodes, with the real restic. `tests/long.sh backups` runs the tests of `long`, which
//! the lanes leave out.

mod busy_files;
pub mod containers;
mod in_place;
mod locks;
mod long;
mod own_folders;
mod owned_database;
mod project_database;
pub mod rebuild;
mod releases;
mod restores;
mod restores_with_database;
mod s3_faults;
mod stacks;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command;

use quorate_host::subprocess::find_program;
use quorate_rig::parts::require;
use quorate_rig::s3::SECRET;
use quorate_rig::wait::await_some;
use serde_json::{Value, json};

use crate::cluster::rig::Cluster;
use crate::cockpit::screen::Screen;

const PUT_SECRET: &str = "config put backup --secret -f backup.env";

/// Writes down what it finds at each start, so that a start on an empty folder would show.
const NOTES: &str = r#"cd "$QUORATE_STATE_DIR"; echo "found $(cat note)" >> starts; exec sleep 999"#;

pub fn put_secret(cluster: &Cluster) {
    require("restic", find_program("restic").is_some());
    cluster.write_text("backup.env", &SECRET.map(|(name, value)| format!("{name}={value}\n")).concat());
    cluster.await_success(PUT_SECRET);
}

fn restic_command(repository: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new("restic");
    command.envs(SECRET).args(["--no-cache", "--repo", repository]).args(arguments);
    command
}

/// Runs restic as somebody without Quorate would. It takes no lock, which would hold up the nodes.
#[track_caller]
fn run_restic(repository: &str, arguments: &[&str]) -> String {
    let output = restic_command(repository, arguments).arg("--no-lock").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The ids of the instance's backups that this cluster has made, or else of those that others have made.
fn list_backups(cluster: &Cluster, instance: &str, are_own: bool) -> Result<Vec<String>, String> {
    let state = cluster.json(0, &["state", instance])?;
    let all = state["items"][0]["backups"]["backups"].as_array().ok_or_else(|| state.to_string())?;
    let listed = all.iter().filter(|backup| backup["other_cluster"].is_null() == are_own);
    Ok(listed.map(|backup| backup["id"].as_str().unwrap().to_owned()).collect())
}

/// Waits until this cluster has made a backup, which it may have done already, and returns the newest.
#[track_caller]
fn await_first_backup(cluster: &Cluster, instance: &str) -> String {
    await_some("a backup is made", || {
        let newest = list_backups(cluster, instance, true)?.into_iter().next();
        newest.ok_or_else(|| format!("{:?}", cluster.json(0, &["backups"])))
    })
}

/// Waits for so many backups that are not listed yet, and returns the newest.
#[track_caller]
fn await_backups(cluster: &Cluster, instance: &str, count: usize) -> String {
    let mut known = await_some("backups are listed", || list_backups(cluster, instance, true));
    let mut newest = String::new();
    for _ in 0..count {
        known = await_some("a backup is made", || {
            let listed = list_backups(cluster, instance, true)?;
            let is_new = listed.first().is_some_and(|id| !known.contains(id));
            if is_new { Ok(listed) } else { Err(format!("{:?}", cluster.json(0, &["backups"]))) }
        });
        newest.clone_from(&known[0]);
    }
    newest
}

fn deploy_notes(cluster: &Cluster, name: &str, backup: &Value) {
    let pause = (!backup.is_null()).then_some("5s");
    let state = json!({"dir": "data", "pause": pause, "backup": backup});
    let spec = json!({"command": ["sh", "-c", NOTES]});
    cluster.deploy(
        0,
        &json!({"name": name, "state": state, "spec": spec, "stop": {"grace": "200ms"}}).to_string(),
    );
}

#[track_caller]
fn await_file(path: &Path, wanted: &str) {
    await_some(&format!("{} is {wanted:?}", path.display()), || {
        let text = fs::read_to_string(path).unwrap_or_default();
        if text == wanted { Ok(()) } else { Err(text) }
    });
}

#[test]
fn a_backup_undoes_a_mistake_and_a_new_cluster_starts_from_it_without_pruning_it() {
    let storage = tempfile::tempdir().unwrap();
    let repository = format!("{}/db.0", storage.path().display());
    let backup = |schedule: &str| json!({"repository": storage.path(), "schedule": schedule, "keep": 1});
    let lost = Cluster::formed(1);
    let folder = lost.data(0).join("instances/db.0/data");
    put_secret(&lost);
    deploy_notes(&lost, "db", &Value::Null);
    await_file(&folder.join("starts"), "found \n");
    fs::write(folder.join("note"), "precious").unwrap();
    // restic leaves a socket out, which does not make the backup incomplete.
    UnixListener::bind(folder.join("socket")).unwrap();
    deploy_notes(&lost, "db", &backup("@yearly"));
    let id = await_first_backup(&lost, "db/0");
    assert_eq!(run_restic(&repository, &["dump", &id, "/state/note"]), "precious");

    fs::write(folder.join("note"), "mistake").unwrap();
    lost.await_success("state db/0 --restore latest --confirm db/0 --wait");
    await_file(&folder.join("starts"), "found \nfound precious\n");
    let state = lost.json(0, &["state", "db/0"]).unwrap();
    let left =
        state["items"][0]["copies"].as_array().unwrap().iter().find(|copy| copy["kind"] == "left_behind");
    await_file(&Path::new(left.unwrap()["path"].as_str().unwrap()).join("note"), "mistake");

    let elsewhere = tempfile::tempdir().unwrap();
    deploy_notes(&lost, "db", &json!({"repository": elsewhere.path().join("missing")}));
    lost.await_text("alerts", "create or mount it");
    let verdict = lost.json(0, &["status"]).unwrap()["verdict"].take();
    assert!(verdict["sentence"].as_str().unwrap().contains("The backup of db/0 fails"), "{verdict}");
    let state = lost.json(0, &["state", "db/0"]).unwrap();
    assert!(state["items"][0]["displaced"][0]["backup_at"].is_u64(), "{state}");
    drop(lost);

    let new = Cluster::formed(1);
    put_secret(&new);
    deploy_notes(&new, "db", &backup("@every 1s"));
    await_file(&new.data(0).join("instances/db.0/data/starts"), "found \nfound precious\n");
    await_backups(&new, "db/0", 2);
    assert_eq!(list_backups(&new, "db/0", true).unwrap().len(), 1);
    assert_eq!(list_backups(&new, "db/0", false).unwrap(), [id]);
}

#[test]
fn the_cockpit_backs_up_and_restores_by_keys() {
    let storage = tempfile::tempdir().unwrap();
    let cluster = Cluster::formed(1);
    let folder = cluster.data(0).join("instances/db.0/data");
    put_secret(&cluster);
    deploy_notes(&cluster, "db", &Value::Null);
    await_file(&folder.join("starts"), "found \n");
    deploy_notes(&cluster, "db", &json!({"repository": storage.path(), "schedule": "@yearly"}));
    let first = await_first_backup(&cluster, "db/0");
    fs::write(folder.join("note"), "precious").unwrap();

    let mut screen = Screen::of(&["--data-dir", cluster.data(0).to_str().unwrap()], cluster.dir.path());
    screen.shows("HEALTHY");
    screen.press("bn");
    screen.confirm();
    screen.shows("made the backup");
    let made = await_first_backup(&cluster, "db/0");
    assert_ne!(made, first);

    fs::write(folder.join("note"), "mistake").unwrap();
    // A new cockpit cannot have a view from before that backup.
    screen = Screen::of(&["--data-dir", cluster.data(0).to_str().unwrap()], cluster.dir.path());
    screen.shows("HEALTHY");
    screen.press("b\r1");
    screen.shows("will start on the backup");
    screen.press("db/0\x18");
    await_file(&folder.join("starts"), "found \nfound precious\n");
}

#[test]
fn a_drill_writes_nothing_and_a_restore_in_doubt_stops_nothing() {
    let storage = tempfile::tempdir().unwrap();
    let repository = format!("{}/db.0", storage.path().display());
    let backup =
        |read_only| json!({"repository": storage.path(), "schedule": "@yearly", "read_only": read_only});
    let start = |backup: &Value, starts: &str| {
        let cluster = Cluster::formed(1);
        cluster.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
        put_secret(&cluster);
        deploy_notes(&cluster, "db", backup);
        let folder = cluster.data(0).join("instances/db.0/data");
        await_file(&folder.join("starts"), starts);
        (cluster, folder)
    };
    let (first, folder) = start(&Value::Null, "found \n");
    fs::write(folder.join("note"), "precious").unwrap();
    deploy_notes(&first, "db", &backup(false));
    await_first_backup(&first, "db/0");
    let pid = first.running(0, "db", 1)[0]["pid"].clone();
    let (drill, folder_of_drill) = start(&backup(true), "found \nfound precious\n");

    first.write_text("backup.env", "RESTIC_PASSWORD=mistyped\nAWS_REGION=eu\n");
    first.expect_text(PUT_SECRET, "backups ignore AWS_REGION");
    first.expect_failure("state db/0 --restore latest --confirm db/0", "wrong password");
    put_secret(&first);
    let [planned, refused] = ["--dry-run", "--confirm db/0"].map(|mode| {
        let output = first.typed_command(&format!("state db/0 --restore 00000000 {mode}")).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    });
    assert!(planned == refused && refused.1.contains("has no backup 00000000"), "{planned:?}, {refused:?}");
    first.expect_failure("state db/0 --restore 2099-01-01T00:00 --dry-run", "is in the future");
    assert_eq!(run_restic(&repository, &["list", "snapshots"]).lines().count(), 1);

    fs::write(folder_of_drill.join("note"), "moved").unwrap();
    deploy_notes(&drill, "db", &backup(false));
    let id = await_first_backup(&drill, "db/0");
    first.expect_failure("state db/0 --restore latest --confirm db/0", "several clusters");
    assert_eq!(first.running(0, "db", 1)[0]["pid"], pid);
    first.expect_text("state db/0", &format!("--restore {id}"));
    first.expect_text(&format!("state db/0 --restore {id} --dry-run"), "stop");
    first.await_success(&format!("state db/0 --restore {id} --confirm db/0"));
    await_file(&folder.join("starts"), "found \nfound precious\nfound moved\n");
    // The first cluster has made no backup since the one that the second continues.
    drill.expect_text("state db/0 --restore latest --confirm db/0", "will start on");
}

/// Once the file `broken` is beside it, this restic cannot read `note`, and cannot remove a snapshot.
const FAILING_RESTIC: &str = r#"#!/bin/sh
[ -e "${0%/*}/broken" ] && case $1 in
  backup) RESTIC "$@" --exclude note; echo 'error: read state/note: input/output error' >&2; exit 3 ;;
  forget) echo 'Fatal: Access Denied' >&2; exit 1 ;;
esac
exec RESTIC "$@"
"#;

#[test]
fn a_snapshot_that_lacks_files_is_not_restored_even_if_it_could_not_be_removed() {
    require("restic", find_program("restic").is_some());
    let storage = tempfile::tempdir().unwrap();
    let backup = |schedule: &str| json!({"repository": storage.path(), "schedule": schedule});
    let mut lost = Cluster::prepared(1);
    let script = FAILING_RESTIC.replace("RESTIC", find_program("restic").unwrap().to_str().unwrap());
    let program = lost.write_text("bin/restic", &script);
    fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
    let path = format!("PATH={}:{}", program.parent().unwrap().display(), std::env::var("PATH").unwrap());
    lost.members[0].wrapper = vec!["env".to_owned(), path];
    let lost = lost.form();
    let folder = lost.data(0).join("instances/db.0/data");
    put_secret(&lost);
    deploy_notes(&lost, "db", &Value::Null);
    await_file(&folder.join("starts"), "found \n");
    fs::write(folder.join("note"), "precious").unwrap();
    deploy_notes(&lost, "db", &backup("@yearly"));
    let whole = await_first_backup(&lost, "db/0");

    lost.write_text("bin/broken", "");
    deploy_notes(&lost, "db", &backup("@every 1s"));
    lost.await_text("alerts", "lacks files and cannot be removed: restic: Access Denied");
    assert_eq!(list_backups(&lost, "db/0", true).unwrap(), [whole]);
    drop(lost);

    let new = Cluster::formed(1);
    put_secret(&new);
    deploy_notes(&new, "db", &backup("@yearly"));
    await_file(&new.data(0).join("instances/db.0/data/starts"), "found \nfound precious\n");
}
