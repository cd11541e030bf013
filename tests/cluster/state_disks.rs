//! State on a disk of its own, on real nodes, and standbys that keep what was emptied. `/dev/shm` serves as the
//! other disk.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_rig::parts::require_root;
use quorate_rig::wait::await_some;
use serde_json::json;

use crate::cluster::data::{await_visits, describe_data};
use crate::cluster::rig::Cluster;

fn deploy_db(cluster: &Cluster, dir: &str) {
    let script = r#"echo "$QUORATE_NODE" >> "$QUORATE_STATE_DIR/visits"; exec sleep 999"#;
    let db = json!({
        "name": "db",
        "state": {"dir": dir, "copies": 1, "every": "200ms", "pause": "5s", "max_loss": "5m"},
        "spec": {"command": ["sh", "-c", script]},
        "placement": {"constraints": ["node != n1"]},
        "stop": {"grace": "200ms"},
    });
    cluster.deploy(0, &db.to_string());
}

/// Starts `db/0` on n2, so that n3 is its standby.
fn deploy_on_n2(cluster: &Cluster) {
    cluster.done(0, &["cordon", "n3"]);
    deploy_db(cluster, "data");
    await_visits(cluster, 1, &["n2"]);
    cluster.done(0, &["uncordon", "n3"]);
}

/// Waits until the standby copy has this file, and returns the file's real path.
#[track_caller]
fn await_copy_of(cluster: &Cluster, name: &str) -> PathBuf {
    await_some(&format!("the standby has {name}"), || {
        let data = describe_data(cluster, "db/0");
        let copy = data["copies"].as_array().unwrap().iter().find(|copy| copy["kind"] == "standby");
        let path = copy.and_then(|copy| copy["path"].as_str()).ok_or_else(|| data.to_string())?;
        PathBuf::from(path).join(name).canonicalize().map_err(|error| error.to_string())
    })
}

#[test]
fn an_emptied_folder_still_fails_over_and_its_last_copy_can_be_taken_back() {
    let mut cluster = Cluster::formed(3);
    deploy_on_n2(&cluster);
    let folder = cluster.data(1).join("instances/db.0/data");
    fs::create_dir(folder.join("before")).unwrap();
    await_copy_of(&cluster, "before");
    fs::remove_file(folder.join("visits")).unwrap();
    fs::create_dir(folder.join("after")).unwrap();
    await_copy_of(&cluster, "after");
    cluster.await_text("state db/0", "emptied data");

    cluster.await_armed(1);
    cluster.kill(1);
    await_visits(&cluster, 2, &["n3"]);
    let data = describe_data(&cluster, "db/0");
    let mut generations =
        data["copies"].as_array().unwrap().iter().filter_map(|copy| copy["generation"].as_str());
    let kept = format!("n3@{}", generations.find(|generation| generation.starts_with("0.")).unwrap());
    cluster.done(0, &["state", "db/0", "--use-copy", &kept, "--confirm", "db/0"]);
    await_visits(&cluster, 2, &["n2", "n3"]);
}

#[test]
fn data_stay_on_the_disks_that_an_administrator_chose_through_moves_a_failover_and_a_deletion() {
    let mut cluster = Cluster::formed(3);
    let [linked, named] = [(); 2].map(|()| tempfile::tempdir_in("/dev/shm").unwrap());
    let holder = cluster.data(1).join("instances/db.0");
    fs::create_dir_all(&holder).unwrap();
    symlink(linked.path(), holder.join("data")).unwrap();
    deploy_on_n2(&cluster);
    await_copy_of(&cluster, "visits");

    // n3 gets a state disk while it has a standby copy. The folder that is created for it marks it as meant, also where
    // the data directories are in memory too.
    fs::create_dir(named.path().join("quorate-state")).unwrap();
    cluster.kill(2);
    cluster.append(2, &format!("state_disk: {}\n", named.path().display()));
    cluster.start(2, &[]);
    cluster.ready(2);
    await_some("the copy is on the state disk", || {
        let path = await_copy_of(&cluster, "visits");
        if path.starts_with(named.path()) { Ok(()) } else { Err(path.display().to_string()) }
    });

    cluster.done(0, &["migrate", "db/0", "--to", "n3", "--wait"]);
    cluster.done(0, &["migrate", "db/0", "--to", "n2", "--wait"]);
    await_visits(&cluster, 1, &["n2", "n3", "n2"]);
    assert!(fs::read_to_string(linked.path().join("visits")).unwrap().contains("n3"));

    fs::write(linked.path().join("latest"), "").unwrap();
    await_copy_of(&cluster, "latest");
    cluster.await_armed(1);
    cluster.kill(1);
    await_visits(&cluster, 2, &["n2", "n3", "n2", "n3"]);
    let on_disk = named.path().join("quorate-state/instances/db.0");
    assert!(on_disk.join("data/latest").exists());

    cluster.done(0, &["delete", "db", "--wait"]);
    await_some(
        "n3 puts the data aside",
        || if on_disk.exists() { Err("in place".to_owned()) } else { Ok(()) },
    );
    deploy_db(&cluster, "data/inner");
    await_some("the next service has the data in its own folder", || {
        fs::metadata(on_disk.join("data/inner/latest")).map_err(|error| error.to_string())
    });
}

/// A folder in memory that is mounted until this value is dropped.
struct Mount(PathBuf);

impl Mount {
    fn new(disk: &Path, point: PathBuf) -> Self {
        fs::create_dir_all(&point).unwrap();
        assert!(Command::new("mount").arg("--bind").args([disk, &point]).status().unwrap().success());
        Self(point)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _nothing_more_can_be_done = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
fn root_mounts_on_a_state_folder_and_on_instances_keep_the_data_and_are_waited_for() {
    require_root();
    let [of_folder, of_instances] = [(); 2].map(|()| tempfile::tempdir_in("/dev/shm").unwrap());
    let mut cluster = Cluster::formed(3);
    let folder = cluster.data(1).join("instances/db.0/data");
    let mount = Mount::new(of_folder.path(), folder.clone());
    let _instances = Mount::new(of_instances.path(), cluster.data(2).join("instances"));
    deploy_on_n2(&cluster);
    await_some("the copy is on the disk of instances/", || {
        await_copy_of(&cluster, "visits");
        fs::metadata(of_instances.path().join("node-state/standby/db.0/record"))
            .map_err(|error| error.to_string())
    });
    cluster.done(0, &["migrate", "db/0", "--to", "n3", "--wait"]);
    cluster.done(0, &["migrate", "db/0", "--to", "n2", "--wait"]);
    await_visits(&cluster, 1, &["n2", "n3", "n2"]);

    // The folder below a mount point often has an old copy, with the same names.
    cluster.done(0, &["stop", "db", "--wait"]);
    drop(mount);
    fs::write(folder.join("visits"), "outdated\n").unwrap();
    cluster.done(0, &["start", "db"]);
    cluster.await_text("why db/0", "mount the disk");
    assert_eq!(fs::read_to_string(folder.join("visits")).unwrap(), "outdated\n");
    let _mount = Mount::new(of_folder.path(), folder);
    cluster.running(0, "db", 1);

    fs::write(of_folder.path().join("latest"), "").unwrap();
    await_copy_of(&cluster, "latest");
    cluster.await_armed(1);
    cluster.kill(1);
    await_visits(&cluster, 2, &["n2", "n3", "n2", "n3"]);
    assert!(of_instances.path().join("db.0/data/latest").exists());
}
