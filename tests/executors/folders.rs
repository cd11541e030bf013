//! Folders that a service can write to, on a shared host. The guard never follows links that the service puts there,
//! and other accounts cannot read the files.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_model::effect::StartInstance;
use quorate_model::ids::OperationId;
use quorate_model::observation::ExitKind;
use quorate_rig::parts::require_root;
use serde_json::json;

use crate::rig::{Rig, service, slot};

/// User ids without an account entry: one for the service, and one for another user of the host.
const OWN: u32 = 60_001;
const OTHER: u32 = 60_002;

fn run(token: &str, dir: &str, text: &str) -> StartInstance {
    let command = ["/bin/sh", "-c", text];
    service("web", token, &command, json!({"state": {"dir": dir}}), json!({"user": OWN.to_string()}))
}

fn owner(path: &Path) -> u32 {
    fs::symlink_metadata(path).unwrap().uid()
}

/// True if this user can read the file or list the folder.
fn reads(uid: u32, path: &Path) -> bool {
    let id = uid.to_string();
    let mut command = Command::new("setpriv");
    command.args(["--reuid", &id, "--regid", &id, "--clear-groups", "sh", "-c", "cat \"$0\" || ls \"$0\""]);
    command.arg(path).stdout(Stdio::null()).stderr(Stdio::null()).status().unwrap().success()
}

#[tokio::test]
async fn a_link_in_place_of_the_state_folder_gives_nothing_away() {
    require_root();
    for (dir, replaced) in [("data", "data"), ("a/b/c", "a"), ("a/b/c", "a/b")] {
        let rig = Rig::new().await;
        let victim = tempfile::tempdir().unwrap();
        fs::set_permissions(victim.path(), fs::Permissions::from_mode(0o755)).unwrap();
        fs::create_dir(victim.path().join("c")).unwrap();
        let text = format!("mv {replaced} aside && ln -s {} {replaced}", victim.path().display());
        rig.start(&run("1.5", dir, &text)).await.unwrap();
        let end = rig.exited("web").await;
        if end.kind != ExitKind::Completed {
            // In this layout the service itself lacks the permission to replace the folder.
            assert_eq!(replaced, "a/b");
            continue;
        }
        let outcome = rig.start(&run("1.6", dir, "exit 0")).await;
        let owners = [owner(victim.path()), owner(&victim.path().join("c"))];
        assert_eq!(owners, [0, 0], "{replaced}: given away by {outcome:?}");
        assert_eq!(fs::read_dir(victim.path()).unwrap().count(), 1, "{replaced}");
        let error = outcome.unwrap_err().to_string();
        let path = rig.layout.instance_dir(&slot("web")).join(replaced);
        assert!(error.contains("state.dir") && error.contains(path.to_str().unwrap()), "{error}");
        assert!(error.contains("remove the link"), "{error}");
    }
}

#[tokio::test]
async fn a_copied_state_takes_the_place_of_a_link_and_nothing_behind_it_changes() {
    require_root();
    let rig = Rig::new().await;
    let victim = tempfile::tempdir().unwrap();
    fs::write(victim.path().join("file"), "").unwrap();
    let text = format!("rmdir data && ln -s {0} data && ln -s {0} .replaced-state", victim.path().display());
    rig.start(&run("1.5", "data", &text)).await.unwrap();
    assert_eq!(rig.exited("web").await.kind, ExitKind::Completed);
    let staging = rig.layout.staging_dir(OperationId(7));
    fs::create_dir_all(staging.join("inner")).unwrap();
    fs::write(staging.join("inner/counter"), "41").unwrap();
    symlink(victim.path().join("file"), staging.join("inner/link")).unwrap();
    let mut next = run("1.6", "data", "cat data/inner/counter && echo 42 > data/inner/counter");
    next.state_from = Some(OperationId(7));
    rig.start(&next).await.unwrap();
    assert_eq!(rig.exited("web").await.kind, ExitKind::Completed);
    let data = rig.layout.instance_dir(&slot("web")).join("data");
    assert_eq!(fs::read_to_string(data.join("inner/counter")).unwrap(), "42\n");
    assert_eq!([owner(victim.path()), owner(&victim.path().join("file"))], [0, 0]);
}

#[tokio::test]
async fn an_accounts_own_folder_may_lie_behind_a_link() {
    require_root();
    let rig = Rig::new().await;
    let disk = tempfile::tempdir().unwrap();
    let own = rig.layout.instance_dir(&slot("web"));
    fs::create_dir_all(&own).unwrap();
    symlink(disk.path(), own.join("data")).unwrap();
    let error = rig.start(&run("1.5", "data", "touch data/file")).await.unwrap_err().to_string();
    assert!(error.contains("does not belong to 60001"), "{error}");
    chown(disk.path(), Some(OWN), Some(OWN)).unwrap();
    rig.start(&run("1.6", "data", "touch data/file")).await.unwrap();
    assert_eq!(rig.exited("web").await.kind, ExitKind::Completed);
    assert_eq!(owner(&disk.path().join("file")), OWN);
}

#[tokio::test]
async fn what_an_account_writes_is_closed_to_others_and_its_output_open_to_itself() {
    require_root();
    let rig = Rig::new().await;
    let text = "echo once; echo again >> /dev/stdout && echo secret > data/file && chmod 644 data/file";
    rig.start(&run("1.5", "data", text)).await.unwrap();
    assert_eq!(rig.exited("web").await.kind, ExitKind::Completed);
    assert_eq!(
        fs::read_to_string(rig.layout.logs_dir(&slot("web")).join("current")).unwrap(),
        "once\nagain\n"
    );
    let own = rig.layout.instance_dir(&slot("web"));
    let file = own.join("data/file");
    assert!(reads(OWN, &file) && reads(OWN, &own));
    assert!(!reads(OTHER, &file) && !reads(OTHER, &own) && !reads(OTHER, &own.join("data")));
    // If the service opens its folder to others, the next start leaves it open.
    fs::set_permissions(&own, fs::Permissions::from_mode(0o755)).unwrap();
    rig.start(&run("1.6", "data", "exit 0")).await.unwrap();
    assert_eq!(rig.exited("web").await.kind, ExitKind::Completed);
    assert!(reads(OTHER, &file));
}
