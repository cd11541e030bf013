//! Containers whose data a new cluster could overlook: those in an image's own `VOLUME`, and those of a folder that also
//! lies, outdated, beside the Compose file.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use super::{await_file, await_first_backup, put_secret};
use crate::cluster::container::require_engine;
use crate::cluster::foreign::run_to_success;
use crate::cluster::rig::Cluster;
use crate::cluster::state_folders::Image;

/// The container is healthy once it has noted its start, and the first backup waits for that.
const PROJECT: &str = r#"name: shop
x-quorate: {pause: 5s, folders_as_volumes: true, backup: {repository: "STORAGE", schedule: "@yearly"}}
services:
  db:
    IMAGE_KEYS
    volumes: VOLUMES
    command: sh -c 'echo started >> /data/log; echo > /ready; exec sleep 999'
    healthcheck: {test: [CMD-SHELL, 'test -e /ready'], interval: 300ms, retries: 200}
"#;

pub fn make_image(folder: &Path, tag: &str) -> Image {
    require_engine();
    let image = Image(format!("localhost/quorate-test/{tag}:{}", std::process::id()));
    let script = "mkdir -p root/bin && cp /bin/busybox root/bin/ && \
                  for name in sh sleep; do ln -s busybox root/bin/$name; done && \
                  tar -C root -c . | docker import -c 'ENV PATH=/bin' -c 'VOLUME /data' - $0";
    run_to_success(Command::new("sh").current_dir(folder).args(["-c", script, &image.0]));
    image
}

pub(super) fn form_cluster() -> Cluster {
    let cluster = Cluster::formed(1);
    // A busy engine can keep the host from answering for seconds.
    cluster.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
    put_secret(&cluster);
    cluster
}

pub(super) fn write_project(cluster: &Cluster, project: &str, storage: &Path, image: &Image) {
    let common =
        format!("image: {}\n    pull_policy: never\n    init: true\n    network_mode: none", image.0);
    let project = project.replace("IMAGE_KEYS", &common).replace("STORAGE", storage.to_str().unwrap());
    cluster.write_text("compose.yaml", &project);
}

/// Forms a cluster and deploys the project, from a folder in which `data` is as it was before the first deploy.
fn deploy_project(storage: &Path, image: &Image, volumes: &str) -> Cluster {
    let cluster = form_cluster();
    write_project(&cluster, &PROJECT.replace("VOLUMES", volumes), storage, image);
    cluster.write_text("data/log", "outdated\n");
    cluster.await_success("deploy -f compose.yaml");
    cluster
}

#[track_caller]
fn await_log(cluster: &Cluster, volume: &str, wanted: &str) {
    await_file(&cluster.data(0).join(format!("instances/shop.stack.0/volumes/{volume}/log")), wanted);
}

#[test]
fn a_new_cluster_restores_the_volume_that_only_the_image_names() {
    let storage = tempfile::tempdir().unwrap();
    let image = make_image(storage.path(), "own-volume");
    let lost = deploy_project(storage.path(), &image, "[]");
    await_first_backup(&lost, "shop.stack/0");
    drop(lost);

    let new = deploy_project(storage.path(), &image, "[]");
    await_log(&new, "db.image-data", "started\nstarted\n");
}

#[test]
fn a_new_cluster_does_not_start_on_the_outdated_folder_beside_the_compose_file() {
    let storage = tempfile::tempdir().unwrap();
    let image = make_image(storage.path(), "outdated-folder");
    let lost = deploy_project(storage.path(), &image, "['./data:/data']");
    await_first_backup(&lost, "shop.stack/0");
    drop(lost);

    let new = deploy_project(storage.path(), &image, "['./data:/data']");
    new.await_text("why shop", "run `quorate state shop.stack/0 --restore latest`");
    await_log(&new, "folder-data", "outdated\n");
    new.expect_text(
        "state shop.stack/0 --restore latest --dry-run",
        "shop.stack/0 will start on the backup ",
    );
    new.await_success("state shop.stack/0 --restore latest --confirm shop.stack/0");
    await_log(&new, "folder-data", "outdated\nstarted\nstarted\n");
}

const WITH_SNAPSHOT: &str = r#"name: shop
x-quorate: {pause: 5s, backup: "STORAGE"}
services:
  db:
    IMAGE_KEYS
    user: "1000:1000"
    volumes: ["rows:/rows", "files:/files", "/bin/busybox:/usr/bin/env:ro"]
    command: sh -c 'echo live >> /rows/log; echo live >> /files/log; exec sleep 999'
    healthcheck: {test: [CMD-SHELL, 'test -e /files/log'], interval: 300ms, retries: 200}
    x-quorate:
      snapshot: [sh, -c, 'for name in NAMES; do echo dumped > $$QUORATE_SNAPSHOT_DIR/$$name/log; done']
volumes: {rows: {}, files: {}}
"#;

#[test]
fn the_snapshot_command_of_a_container_has_to_write_each_volume_and_is_what_a_restore_brings_back() {
    let storage = tempfile::tempdir().unwrap();
    let image = make_image(storage.path(), "snapshot");
    let cluster = form_cluster();
    let deploy = |names: &str| {
        write_project(&cluster, &WITH_SNAPSHOT.replace("NAMES", names), storage.path(), &image);
        cluster.await_success("deploy -f compose.yaml --ignore-existing-data");
    };
    deploy("rows");
    cluster.await_text("alerts", "wrote nothing to $QUORATE_SNAPSHOT_DIR/files");
    deploy("rows files");
    await_first_backup(&cluster, "shop.stack/0");
    cluster.await_success("state shop.stack/0 --restore latest --confirm shop.stack/0");
    for volume in ["rows", "files"] {
        await_log(&cluster, volume, "dumped\nlive\n");
    }
}

#[test]
fn one_volume_is_restored_and_taken_back_without_touching_the_other() {
    let storage = tempfile::tempdir().unwrap();
    let image = make_image(storage.path(), "one-volume");
    let cluster = form_cluster();
    let project =
        PROJECT.replace("VOLUMES", r#"["rows:/data", "files:/files"]"#) + "volumes: {rows: {}, files: {}}\n";
    write_project(&cluster, &project, storage.path(), &image);
    cluster.await_success("deploy -f compose.yaml --wait");
    await_first_backup(&cluster, "shop");
    let volumes = cluster.data(0).join("instances/shop.stack.0/volumes");
    let (log, photo) = (volumes.join("rows/log"), volumes.join("files/photo"));
    std::fs::write(&log, "mistake\n").unwrap();
    std::fs::write(&photo, "newer than the backup").unwrap();
    let inode = photo.metadata().unwrap().ino();

    cluster.expect_text("state shop --restore latest --volume rows --confirm shop --wait", "only rows");
    await_file(&log, "started\nstarted\n");
    cluster.await_text("state shop", "has only rows");
    cluster.await_success("state shop --use-copy n1 --confirm shop --wait");
    await_file(&log, "mistake\nstarted\n");
    assert_eq!(photo.metadata().unwrap().ino(), inode);
}
