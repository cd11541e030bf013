//! The cluster's repository, and a rebuild from it on a new host.

use std::fs;

use quorate_node::background::{config_file, find_running_node, stop_node};
use quorate_rig::wait::await_some;
use serde_json::Value;

use super::{await_file, await_first_backup, deploy_notes, put_secret};
use crate::cluster::rig::Cluster;

/// `quorate init` leaves its node in the background, where the rig does not end it.
struct RebuiltHost(Cluster);

impl Drop for RebuiltHost {
    fn drop(&mut self) {
        let dir = self.0.data(0);
        if let Ok(Some(node)) = find_running_node(&dir) {
            self.0.run(0, &["stop", "db", "--wait"]);
            drop(stop_node(&dir, node.pid));
        }
    }
}

#[test]
fn one_setting_and_one_command_bring_a_lost_cluster_back() {
    rebuild_lost_cluster(Cluster::formed(1));
}

/// Fills and backs up this cluster of one node, loses it, and rebuilds it with the program under test.
pub fn rebuild_lost_cluster(lost: Cluster) {
    let storage = tempfile::tempdir().unwrap();
    let place = storage.path().to_str().unwrap();
    let folder = lost.data(0).join("instances/db.0/data");
    put_secret(&lost);
    deploy_notes(&lost, "db", &Value::Null);
    await_file(&folder.join("starts"), "found \n");
    fs::write(folder.join("note"), "precious").unwrap();
    lost.put(0, "colour", "green");
    let colour = lost.get(0, "colour");
    lost.done(0, &["settings", "set", &format!("backup.repository={place}")]);
    let backup = await_first_backup(&lost, "db/0");
    await_some("the cluster's snapshot is stored", || {
        let status = lost.json(0, &["status"])?;
        let repository = &status["cluster"]["backup_repository"];
        repository["stored_at"].as_u64().ok_or_else(|| repository.to_string())
    });
    let secret = fs::read_to_string(lost.dir.path().join("backup.env")).unwrap();
    let status = lost.json(0, &["status"]).unwrap();
    let name = status["cluster"]["name"].as_str().unwrap();
    drop(lost);

    let host = RebuiltHost(Cluster::prepared(1));
    let new = &host.0;
    new.write_text("backup.env", &secret);
    // The rig's file has ports that are reserved for this test.
    fs::create_dir_all(new.data(0)).unwrap();
    fs::copy(new.file(0), config_file(&new.data(0))).unwrap();
    let line = format!("init --no-install --address 127.0.0.1 --restore {place} --env-file backup.env");
    let planned = new.typed_command(&format!("{line} --dry-run -o json")).output().unwrap();
    let plan: Value = serde_json::from_slice(&planned.stdout).unwrap_or_else(|_| panic!("{planned:?}"));
    assert_eq!(plan["way_back"]["data"][0]["backup"], backup.as_str(), "{plan}");
    let unconfirmed = new.typed_command(&line).output().unwrap();
    assert!(!unconfirmed.status.success() && !new.data(0).join("raft").exists(), "{unconfirmed:?}");
    let confirmed = new.typed_command(&format!("{line} --confirm {name}")).output().unwrap();
    assert!(confirmed.status.success(), "{confirmed:?}");
    // The first line also shows that the setting has restarted nothing.
    await_file(&new.data(0).join("instances/db.0/data/starts"), "found \nfound precious\n");
    assert_eq!(new.get(0, "colour"), colour);
    let settings = await_some("the settings are read", || new.json(0, &["settings", "get"]));
    assert!(settings.to_string().contains(place), "{settings}");
}
