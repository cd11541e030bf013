//! The life of a stack that release 0.11 has deployed and backed up: its conversion, and its backups before and after.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_host::system::wall_now;
use quorate_model::job::format_utc;
use quorate_rig::wait::await_some;

use super::containers::make_image;
use super::{list_backups, put_secret};
use crate::cluster::rig::{Cluster, QUORATE, program};
use crate::compat::released::release_0_11;

/// Each start adds a line to every volume of the container, also to the `VOLUME` of its image.
const PROJECT: &str = r#"name: shop
x-quorate: {pause: 5s, backup: {repository: "STORAGE", schedule: "@yearly"}}
x-common: &common
  image: IMAGE
  pull_policy: never
  init: true
  network_mode: none
  command: sh -c 'for at in /own /data; do echo row >> $$at/log; done; echo > /ready; exec sleep 999'
  healthcheck: {test: [CMD-SHELL, 'test -e /ready'], interval: 300ms, retries: 200}
services:
  db: {<<: *common, volumes: ["rows:/own"]}
  web: {<<: *common, volumes: ["files:/own", "rows:/seen:ro"]}
volumes: {rows: {x-keeper: db}, files: {}}
"#;
const VOLUMES: [&str; 4] = ["rows", "files", "db.image-data", "web.image-data"];

fn locate(cluster: &Cluster, stack: &str) -> PathBuf {
    cluster.data(0).join(format!("instances/{stack}.stack.0/volumes"))
}

#[track_caller]
fn await_rows(folder: &Path, wanted: [usize; 4]) {
    await_some(&format!("the volumes have {wanted:?} rows"), || {
        let count =
            |volume| fs::read_to_string(folder.join(volume).join("log")).unwrap_or_default().lines().count();
        let found = VOLUMES.map(count);
        if found == wanted { Ok(()) } else { Err(format!("{found:?}")) }
    });
}

fn deploy_by_old_client(cluster: &Cluster, project: &str) {
    let old = release_0_11();
    let file = cluster.write_text("compose.yaml", project);
    await_some("the old release deploys", || {
        let output = program(&old)
            .arg("--data-dir")
            .arg(cluster.data(0))
            .args(["deploy", "--prune", "--wait", "-f"])
            .arg(&file)
            .output()
            .unwrap();
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });
}

/// Returns the upgraded cluster.
fn deploy_by_old_release(project: &str) -> Cluster {
    let old = release_0_11();
    let mut cluster = Cluster::prepared(1).of(&old).form();
    cluster.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
    put_secret(&cluster);
    deploy_by_old_client(&cluster, project);
    for instance in ["shop-db/0", "shop-web/0"] {
        await_some("a backup", || list_backups(&cluster, instance, true)?.pop().ok_or("none".to_owned()));
    }
    cluster.stop(0);
    cluster.go_on(0, Path::new(QUORATE));
    cluster
}

#[test]
#[ignore = "long: tests/long.sh old-stacks"]
fn an_old_stack_is_converted_through_a_crash_and_restored_from_old_and_new_backups() {
    let storage = tempfile::tempdir().unwrap();
    let image = make_image(storage.path(), "converted");
    let project = PROJECT.replace("IMAGE", &image.0).replace("STORAGE", storage.path().to_str().unwrap());
    let mut cluster = deploy_by_old_release(&project);
    let before = format_utc(wall_now());
    let shop = locate(&cluster, "shop");

    // Neither program restarts anything for an unchanged file, or the volumes would have more rows below.
    cluster.await_success("deploy -f compose.yaml --wait");
    deploy_by_old_client(&cluster, &project);
    assert!(!shop.exists());
    let old_project = project.clone();

    // These files are in no old backup, and make the copy last long enough to be interrupted.
    let old = cluster.data(0).join("instances/shop-web.0/volumes");
    fs::create_dir(old.join("files/cache")).unwrap();
    (0..3_000).for_each(|number| fs::write(old.join(format!("files/cache/{number}")), "a").unwrap());
    let project = project.replace("schedule:", "exclude: [files/cache], schedule:");
    cluster.write_text("compose.yaml", &project);
    cluster.await_text("plan -f compose.yaml", "converts shop into a stack");
    cluster.expect_text("deploy -f compose.yaml", "converts shop into a stack");
    let work = quorate_host::layout::DataLayout::new(cluster.data(0)).staging_root().join("backups");
    await_some("the copy has begun", || {
        let mut entries = fs::read_dir(&work).into_iter().flatten().flatten();
        let has_begun = entries.any(|entry| entry.path().join("draft/state").exists()) || shop.exists();
        has_begun.then_some(()).ok_or("no draft".to_owned())
    });
    cluster.kill(0);
    println!("the node is killed; the copy was complete: {}", shop.exists());
    cluster.start(0, &[]);
    await_rows(&shop, [2; 4]);
    assert_eq!(fs::read_dir(shop.join("files/cache")).unwrap().count(), 3_000);
    cluster.await_text("deleted", "shop-web/0");
    assert!(!old.exists());

    cluster.expect_text("backups shop --now", "made the backup");
    fs::write(shop.join("rows/log"), "1\n2\n3\n4\n5\n").unwrap();
    fs::remove_file(shop.join("files/log")).unwrap();
    cluster.expect_text("state shop --restore latest --volume files --confirm shop --wait", "only files");
    await_rows(&shop, [6, 3, 3, 3]);
    assert_eq!(fs::read_dir(shop.join("files/cache")).unwrap().count(), 0);

    cluster.write_text("staging.yaml", &project.replace("schedule:", "from: shop, schedule:"));
    cluster.expect_text("deploy -f staging.yaml --name staging", "staging-db");
    cluster.expect_text(&format!("state shop --restore {before} --confirm shop --wait"), "up to");
    await_rows(&shop, [2; 4]);
    assert!(!shop.join("files/cache").exists());
    await_rows(&locate(&cluster, "staging"), [3; 4]);

    deploy_by_old_client(&cluster, &old_project.replace("web: {", "web: {environment: [A=b], "));
    await_rows(&shop, [2, 3, 2, 3]);
    cluster
        .expect_text(&format!("state shop-db/0 --restore {before} --confirm shop-db/0 --wait"), "for only");
    await_rows(&shop, [2, 4, 2, 4]);
}

#[test]
#[ignore = "long: tests/long.sh old-stacks"]
fn an_old_stack_returns_after_it_was_deleted_and_after_its_cluster_was_lost() {
    let storage = tempfile::tempdir().unwrap();
    let image = make_image(storage.path(), "returning");
    let project = PROJECT.replace("IMAGE", &image.0).replace("STORAGE", storage.path().to_str().unwrap());
    let lost = deploy_by_old_release(&project);
    lost.await_success("delete --group shop --wait");
    lost.write_text("compose.yaml", &project.replace("x-quorate:", "x-unused:"));
    lost.await_text("deploy -f compose.yaml", "converts shop into a stack");
    await_rows(&locate(&lost, "shop"), [2; 4]);
    drop(lost);

    let new = Cluster::formed(1);
    new.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
    put_secret(&new);
    let renamed = project.replace("files", "uploads");
    new.write_text("compose.yaml", &renamed);
    let (repository, hidden) = (storage.path().join("shop-db.0"), storage.path().join("hidden"));
    fs::rename(&repository, &hidden).unwrap();
    new.await_success("deploy -f compose.yaml");
    new.await_text("why shop", "only some of its services have a backup");
    fs::rename(hidden, repository).unwrap();
    new.await_text("why shop", "x-quorate: {was: files}");
    new.write_text("compose.yaml", &renamed.replace("uploads: {}", "uploads: {x-quorate: {was: files}}"));
    new.expect_text("deploy -f compose.yaml", "deploying release 2 of shop");
    await_rows(&locate(&new, "shop"), [2; 4]);
}
