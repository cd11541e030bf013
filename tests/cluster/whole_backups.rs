//! A backup restores artifacts, secrets and tokens, or the commands name what is missing from it.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_rig::wait::await_some;
use serde_json::Value;

use crate::cluster::rig::Cluster;
use crate::cluster::tls_clients::{call_by_curl, create_token};

const SHOP: &str = "name: shop\nartifact: shop\nconfigs: [{name: passwords, as: env}]\n\
                    spec: {command: [/bin/sh, -c, 'echo $(cat greeting) $PASSWORD; exec sleep 600']}\n";

/// Deploys a service that prints a word from its artifact of three chunks, and one from its secret.
fn deploy_shop(cluster: &Cluster) {
    cluster.write_text("build/greeting", "hello");
    cluster.write_text("build/filler", &(0..350_000).map(|number| format!("{number}\n")).collect::<String>());
    cluster.write_text("passwords", "PASSWORD=sesame\n");
    cluster.await_success("publish build --name shop");
    cluster.await_success("config put passwords -f passwords --secret");
    cluster.deploy(0, SHOP);
    cluster.await_text("logs shop", "hello sesame");
}

/// Waits for a complete backup that has all writes so far, and returns its row.
fn await_backup(cluster: &Cluster) -> Value {
    let written =
        await_some("a write", || cluster.json(0, &["kv", "put", "key", "saved"]))["revision"].as_u64();
    await_some("a backup has that write", || {
        let row = cluster.json(0, &["backups"])?["items"][0].clone();
        let is_new = row["newest"]["revision"].as_u64() >= Some(written.unwrap()) && row["trouble"].is_null();
        if is_new { Ok(row) } else { Err(row.to_string()) }
    })
}

/// Returns the inode of each file in a folder. A chunk that is copied again gets a new inode.
fn list_inodes(folder: &Path) -> BTreeMap<PathBuf, u64> {
    let entries = fs::read_dir(folder).unwrap().flatten();
    entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?.ino()))).collect()
}

fn find_newest(folder: &Path) -> PathBuf {
    let mut files = list_inodes(folder).into_keys();
    files.rfind(|path| path.extension().is_some_and(|ending| ending == "snapshot")).unwrap()
}

fn start_both(cluster: &mut Cluster) {
    cluster.start(0, &[]);
    cluster.ready(0);
    cluster.join(1);
    cluster.ready(1);
}

#[test]
fn a_service_with_artifact_and_secret_runs_after_all_disks_are_lost() {
    let vault = tempfile::tempdir().unwrap();
    let [folder, shipped] = ["folder", "shipped"].map(|name| vault.path().join(name));
    fs::create_dir(&folder).unwrap();
    // A witness holds no artifacts, so it has to read them from the other node.
    let backup = format!(
        "split_brain: {{role: witness}}\nbackup: {{every: 2s, keep: 2, dir: {}, \
         command: [sh, -c, 'cp \"$QUORATE_BACKUP\" $0.new && mv $0.new $0', {}]}}\n",
        folder.display(),
        shipped.display()
    );
    let mut lost = Cluster::prepared(2).also(1, &backup);
    start_both(&mut lost);
    deploy_shop(&lost);
    lost.await_success("publish passwords --name unused");
    let [kept, dropped] = ["kept", "dropped"].map(|name| create_token(&lost, name, "operator"));
    lost.await_success("join-token --for 1h");
    let old_secret = fs::read_to_string(lost.data(0).join("secret")).unwrap();
    let ca = vault.path().join("ca.pem");
    fs::copy(lost.data(0).join("ca.pem"), &ca).unwrap();
    let row = await_backup(&lost);
    assert_eq!(row["missing"], serde_json::json!([]), "{row}");

    // Later backups repair a damaged chunk and remove an unneeded one, and copy no other chunk again.
    let (prefix, _) = row["newest"]["file"].as_str().unwrap().rsplit_once('@').unwrap();
    let store = PathBuf::from(format!("{prefix}@artifacts"));
    let before = list_inodes(&store);
    assert_eq!((before.len(), fs::metadata(&store).unwrap().mode() & 0o777), (4, 0o700));
    let damaged = before.keys().find(|chunk| fs::metadata(chunk).unwrap().len() == 1 << 20).unwrap();
    let intact = fs::read(damaged).unwrap();
    fs::write(damaged, "damaged").unwrap();
    lost.await_success("unpublish unused");
    await_some("the folder has the three chunks of shop", || {
        let now = list_inodes(&store);
        let is_done = now.len() == 3 && fs::read(damaged).is_ok_and(|bytes| bytes == intact);
        if is_done { Ok(()) } else { Err(format!("{now:?}")) }
    });
    assert!(list_inodes(&store).iter().all(|(chunk, inode)| chunk == damaged || before[chunk] == *inode));
    await_backup(&lost);
    // The node that saves backups is killed first, or its last backup might find the other node gone.
    lost.kill(1);
    let old_data = lost.data(0);
    drop(lost);
    assert!(!old_data.exists());

    let mut cluster = Cluster::prepared(2);
    let newest = find_newest(&folder);
    assert_eq!(fs::metadata(&newest).unwrap().mode() & 0o777, 0o600);
    for file in [&newest, &shipped] {
        cluster.expect_text(
            &format!("snapshot verify {}", file.display()),
            "no artifact, key or token is missing",
        );
    }
    fs::copy(&newest, cluster.dir.path().join("alone")).unwrap();
    let said = cluster.expect_text("snapshot verify alone", "the artifact shop@1 (used by shop)");
    assert!(said.contains("@artifacts: put it beside the file"), "{said}");
    cluster
        .expect_text(&format!("snapshot verify alone --artifacts {}", store.display()), "no artifact, key");

    let restore = format!("snapshot restore {} --config n1.yaml", newest.display());
    cluster.expect_text(&restore, "even if they were revoked after the snapshot was saved: dropped, kept");
    assert!(!cluster.data(0).exists(), "a preview writes nothing");
    cluster.expect_failure(&format!("{restore} --drop-token typo"), "has no token typo");
    cluster.expect_text(&format!("{restore} --drop-token dropped --confirm demo --reason drill"), "done");
    start_both(&mut cluster);
    cluster.await_text("logs shop", "hello sesame");
    cluster.write_text("token", &kept);
    cluster.await_text("--secret-file token kv get key", "saved");
    let statuses = [&kept, &dropped, old_secret.trim()]
        .map(|it| call_by_curl(&cluster, 0, &format!("Bearer {it}"), &ca));
    assert_eq!(statuses, ["200", "401", "401"]);
    assert!(!cluster.await_text("token list", "kept").contains("join"));
    let through_joined =
        format!("--endpoint 127.0.0.1:{} --secret-file token kv get key", cluster.members[1].grpc);
    cluster.await_text(&through_joined, "saved");
}

#[test]
fn whatever_a_backup_lacks_is_named_and_a_known_revocation_holds() {
    let folder = tempfile::tempdir().unwrap();
    let backup = format!("backup: {{every: 2s, keys: false, dir: {}}}\n", folder.path().display());
    let mut cluster = Cluster::prepared(1).also(0, &backup).form();
    deploy_shop(&cluster);
    for name in ["ann", "bob"] {
        create_token(&cluster, name, "viewer");
    }
    let row = await_backup(&cluster);
    assert_eq!(row["missing"], serde_json::json!(["the key of secrets", "tokens"]), "{row}");
    cluster.await_text("status", "it lacks the key of secrets, tokens");
    let lacks_keys = "the key of the secret passwords (used by shop) - the cluster's CA (ca.pem changes), and with it \
                      the tokens ann, bob";
    cluster.expect_text(&format!("snapshot verify {}", row["newest"]["file"].as_str().unwrap()), lacks_keys);

    let lacks_all = format!("will not bring back: - the artifact shop@1 (used by shop) - {lacks_keys}");
    cluster.expect_text("snapshot save bare --no-keys --no-artifacts", &lacks_all);
    cluster.expect_text("snapshot verify bare", &lacks_all);
    assert!(!cluster.expect_text("snapshot save whole", "saved").contains("bring back"));
    let whole = fs::read(cluster.dir.path().join("whole")).unwrap();
    fs::write(cluster.dir.path().join("cut"), &whole[..whole.len() - 1_000]).unwrap();
    cluster.expect_failure("snapshot verify cut", "--no-artifacts restores the rest");
    cluster.expect_text("snapshot verify cut --no-artifacts", "the artifact shop@1");
    let mut flipped = whole.clone();
    flipped[whole.len() - 1_000] ^= 1;
    fs::write(cluster.dir.path().join("flipped"), flipped).unwrap();
    cluster
        .expect_failure("snapshot verify flipped", "are damaged; a restore would lack the artifact shop@1");

    // An artifact that no node has any more does not keep State from being backed up.
    cluster.write_text("other", "other");
    cluster.await_success("publish other --name gone");
    let row = await_backup(&cluster);
    let (prefix, _) = row["newest"]["file"].as_str().unwrap().rsplit_once('@').unwrap();
    let listed = cluster.json(0, &["artifacts"]).unwrap();
    let chunk = listed["items"][0]["sha256"].as_str().unwrap();
    fs::remove_file(cluster.data(0).join("chunks").join(chunk)).unwrap();
    await_some("the backup is incomplete", || {
        let _ = fs::remove_file(format!("{prefix}@artifacts/{chunk}"));
        let row = cluster.json(0, &["backups"])?["items"][0].to_string();
        let is_named = row.contains("is incomplete: no node that answers has the artifact gone@1");
        if is_named && row.contains(".incomplete.snapshot") { Ok(()) } else { Err(row) }
    });

    cluster.await_success("token revoke bob");
    cluster.await_text("audit", "revoke token bob");
    cluster.kill(0);
    let said = cluster.expect_text("snapshot restore bare --config n1.yaml", "with it the tokens ann, bob");
    assert!(!said.contains("shop@1") && !said.contains("passwords"), "the data directory has them: {said}");
    cluster
        .expect_text("snapshot restore whole --config n1.yaml --no-tokens", "programs need the new ca.pem");
    cluster.expect_text(
        "snapshot restore whole --config n1.yaml --confirm demo --reason drill",
        "bob, which was revoked",
    );
    cluster.start(0, &[]);
    assert!(!cluster.await_text("token list", "ann").contains("bob"));
}
