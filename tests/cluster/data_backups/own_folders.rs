//! A project whose only data are in folders beside its Compose file.

use std::fs;
use std::path::{Path, PathBuf};

use super::containers::{form_cluster, make_image, write_project};
use super::{await_file, await_first_backup, list_backups, run_restic};
use crate::cluster::full_disk::Disk;
use crate::cluster::rig::Cluster;
use crate::cluster::state_folders::Image;

const PROJECT: &str = r#"name: shop
x-quorate: {pause: 5s, backup: {repository: "STORAGE", schedule: "@yearly", exclude: [./vault/cache]}}
services:
  db:
    IMAGE_KEYS
    volumes: ['./vault:/data', './counter:/counter']
    command: sh -c 'echo started >> /data/log; echo started >> /counter; echo > /ready; exec sleep 999'
    healthcheck: {test: [CMD-SHELL, 'test -e /ready'], interval: 300ms, retries: 200}
"#;

/// Returns a new cluster with the project, and the project's directory.
fn deploy_beside(storage: &Path, image: &Image, files: &[(&str, &str)]) -> (Cluster, PathBuf) {
    let cluster = form_cluster();
    write_project(&cluster, PROJECT, storage, image);
    let counter = cluster.write_text("counter", "");
    for (path, text) in files {
        cluster.write_text(path, text);
    }
    cluster.await_success("deploy -f compose.yaml");
    (cluster, Path::new(&counter).parent().unwrap().to_owned())
}

#[test]
fn one_folder_is_restored_where_it_lies_and_its_former_content_is_kept() {
    let storage = tempfile::tempdir().unwrap();
    let image = make_image(storage.path(), "one-folder");
    let (cluster, project) = deploy_beside(storage.path(), &image, &[("vault/cache/page", "cached")]);
    await_first_backup(&cluster, "shop.stack/0");
    fs::write(project.join("vault/log"), "damaged\n").unwrap();
    fs::write(project.join("counter"), "later\n").unwrap();

    cluster.await_success("state shop --restore latest --volume ./vault --confirm shop --wait");
    await_file(&project.join("vault/log"), "started\nstarted\n");
    await_file(&project.join("counter"), "later\nstarted\n");
    assert!(!project.join("vault/cache/page").exists());
    assert!(!project.join(".quorate-restore").exists());
    assert_eq!(read_replaced(&cluster.data(0).join("own-folders/shop.stack.0/vault"), "log"), ["damaged\n"]);

    fs::rename(project.join("vault"), project.join("moved")).unwrap();
    cluster.expect_failure("backups shop --now", "vault is missing on");
}

#[test]
fn a_backup_without_a_folder_is_restored_unless_an_earlier_one_has_that() {
    let storage = tempfile::tempdir().unwrap();
    let image = make_image(storage.path(), "later-folder");
    let cluster = form_cluster();
    let counter = cluster.write_text("counter", "");
    let deploy = |excluded: &str| {
        write_project(&cluster, &PROJECT.replace("./vault/cache", excluded), storage.path(), &image);
        cluster.await_success("deploy -f compose.yaml --wait");
    };
    let back_up = |excluded: &str| {
        deploy(excluded);
        cluster.await_success("backups shop --now");
        list_backups(&cluster, "shop.stack/0", true).unwrap().remove(0)
    };
    let [before, with_vault, after] = ["./vault", "./vault/cache", "./vault"].map(back_up);
    deploy("./vault/cache");
    let note = cluster.write_text("vault/note", "newer");
    fs::write(&counter, "damaged\n").unwrap();

    let restore = |id: &str| format!("state shop --restore {id} --confirm shop --wait");
    cluster.expect_failure(&restore(&after), &format!("choose an older backup, such as {with_vault}"));
    cluster.expect_text(&restore(&before), "leaves them as they are");
    await_file(&counter, "started\nstarted\n");
    await_file(&note, "newer");
}

/// What this file of the vault has in each content that is put aside.
fn read_replaced(holder: &Path, file: &str) -> Vec<String> {
    let kept = fs::read_dir(holder).unwrap().flatten();
    kept.filter_map(|entry| fs::read_to_string(entry.path().join("vault").join(file)).ok()).collect()
}

#[test]
#[ignore = "long: tests/long.sh restores"]
fn root_a_folder_that_does_not_fit_twice_is_erased_only_after_its_last_write_is_backed_up() {
    let (disk, storage) = (Disk::new(), tempfile::tempdir().unwrap());
    let image = make_image(storage.path(), "large-folder");
    let cluster = form_cluster();
    let project = PROJECT
        .replace("./vault", "./disk/vault")
        .replace("exec sleep 999", r#"trap "echo stopped >> /data/log; exit" TERM; sleep 999 & wait"#);
    write_project(&cluster, &project, storage.path(), &image);
    let small = cluster.write_text("counter", "").with_file_name("disk");
    disk.hold(&small);
    cluster.write_text("disk/vault/cache/page", "cached");
    fs::write(small.join("vault/large"), vec![1; 50 << 20]).unwrap();
    cluster.await_success("deploy -f compose.yaml");
    await_first_backup(&cluster, "shop.stack/0");

    let restore = "state shop --restore latest --confirm shop --wait";
    cluster.expect_failure(restore, "add --erase-first");
    cluster.expect_text(&format!("{restore} --erase-first"), "will start on");
    await_file(&small.join("vault/log"), "started\nstarted\n");
    let repository = format!("{}/shop.stack.0", storage.path().display());
    let last = run_restic(&repository, &["dump", "latest", "/folders/disk+vault/log"]);
    assert_eq!(last.trim_end(), "started\nstopped");
    assert_eq!(read_replaced(&small.join(".quorate-restore"), "cache/page"), ["cached"]);
}

#[test]
fn a_new_cluster_waits_beside_an_outdated_folder_and_restores_a_missing_one() {
    let storage = tempfile::tempdir().unwrap();
    let image = make_image(storage.path(), "lost-folder");
    let (lost, _) = deploy_beside(storage.path(), &image, &[]);
    await_first_backup(&lost, "shop.stack/0");
    drop(lost);

    let (new, project) = deploy_beside(storage.path(), &image, &[("vault/log", "outdated\n")]);
    new.await_text("why shop", "may be older or newer than its backup");
    await_file(&project.join("vault/log"), "outdated\n");
    fs::rename(project.join("vault"), project.join("outdated")).unwrap();
    for file in ["vault/log", "counter"] {
        await_file(&project.join(file), "started\nstarted\n");
    }
}
