//! Prunes real repositories while their backups fail.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Command;

use quorate_host::subprocess::find_program;
use quorate_model::data_backup::WantedBackup;
use quorate_rig::parts::require;
use quorate_rig::s3::copy_empty_repository;
use quorate_state::RestoreRequest;

use super::database::TORN;
use super::make_two_backups_of;
use super::node::LoneNode;
use crate::BackupNode;

struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn mount() -> Self {
        require("root", rustix::process::geteuid().is_root());
        let disk = Self(tempfile::tempdir().unwrap());
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=8m", "tmpfs"]).arg(disk.0.path()).status();
        assert!(mounted.unwrap().success());
        disk
    }

    /// Takes all the free space.
    fn fill(&self) {
        let mut file =
            fs::File::options().create(true).append(true).open(self.0.path().join("filler")).unwrap();
        while file.write_all(&[1; 4096]).is_ok() {}
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _a_failed_test_says_why = Command::new("umount").arg("--lazy").arg(self.0.path()).status();
    }
}

/// A text that takes half a MiB in a repository.
fn draw_note() -> String {
    let mut bytes = vec![0; 1 << 20];
    std::io::Read::read_exact(&mut fs::File::open("/dev/urandom").unwrap(), &mut bytes).unwrap();
    bytes.into_iter().map(|byte| char::from(b'a' + byte % 16)).collect()
}

fn count_snapshots(repository: &Path) -> usize {
    repository.join("snapshots").read_dir().unwrap().count()
}

#[test]
fn root_a_lower_keep_makes_room_on_a_disk_without_one_free_block() {
    require("restic", find_program("restic").is_some());
    let disk = SmallDisk::mount();
    let repository = disk.0.path().join("db.0");
    copy_empty_repository(&repository);
    let node = LoneNode::new("old", disk.0.path().to_str().unwrap(), || false);
    node.set_keep(3);
    for _ in 0..3 {
        node.back_up(&draw_note()).unwrap();
    }
    let unfinished = repository.join("index/00-tmp-1");
    fs::write(&unfinished, "what a killed restic has left").unwrap();
    disk.fill();
    let error = node.back_up(&draw_note()).unwrap_err();
    assert!(format!("{error:#}").contains("deploy a lower `keep`"), "{error:#}");
    assert_eq!((count_snapshots(&repository), unfinished.exists()), (3, false));

    // Earlier releases have left no reserve.
    fs::remove_file(repository.join("quorate-reserve")).unwrap();
    disk.fill();
    node.set_keep(1);
    let note = draw_note();
    assert_eq!(node.back_up(&note).unwrap().backups.len(), 1);
    assert!(node.read_notes(repository.to_str().unwrap()).into_values().eq([note]));

    disk.fill();
    let error = format!("{:#}", node.back_up(&draw_note()).unwrap_err());
    assert!(error.contains("Enlarge it") && !error.contains("`keep`"), "{error}");
    assert_eq!(count_snapshots(&repository), 1);
}

#[test]
fn failing_backups_prune_down_to_the_newest_good_one_unless_a_restore_is_pending() {
    let folder = make_two_backups_of(true);
    let repository = folder.path().join("db.0");
    let node = LoneNode::new("old", folder.path().to_str().unwrap(), || false).with_database(true);
    let slot = "db/0".parse().unwrap();
    node.set_keep(2);
    node.back_up(TORN).unwrap_err();
    let oldest = node.state().find_backups(&slot).unwrap().backups[1].id;

    node.set_keep(1);
    let request = RestoreRequest {
        token: "1.9".parse().unwrap(),
        wanted: WantedBackup::Id(oldest),
        if_latest: false,
        by: String::new(),
        refusal: None,
    };
    node.change_state(|state| state.restore_requests.insert(slot.clone(), request));
    node.back_up(TORN).unwrap_err();
    assert_eq!(count_snapshots(&repository), 2);

    node.change_state(|state| drop(state.restore_requests.remove(&slot)));
    let orphan = repository.join("data/ab").join("ab".repeat(32));
    fs::create_dir_all(orphan.parent().unwrap()).unwrap();
    fs::write(&orphan, "a pack of a failed upload").unwrap();
    node.back_up(TORN).unwrap_err();
    assert!(node.read_notes(repository.to_str().unwrap()).into_values().eq(["newer"]));
    assert_eq!(node.state().find_backups(&slot).unwrap().backups.len(), 1);
    assert!(!orphan.exists());
}
