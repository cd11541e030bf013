//! Has the real restic store a placeholder, with and without a match in the parent snapshot.

use std::fs::{self, File};
use std::time::{Duration, SystemTime};

use quorate_host::cluster_time::cluster_now;
use quorate_host::confinement::ReadBarrier;
use quorate_host::subprocess::find_program;
use quorate_model::ids::SlotId;
use quorate_rig::parts::require;
use quorate_rig::s3::{copy_empty_repository, read_notes};

use super::node::LoneNode;
use crate::BackupNode;
use crate::restic::{DraftParent, Restic, SavedSnapshot};
use crate::restic_run::ResticCaller;

#[test]
fn restic_takes_a_placeholder_from_the_draft_or_fails_and_never_stores_its_zeros() {
    require("restic", find_program("restic").is_some());
    let storage = tempfile::tempdir().unwrap();
    require("landlock", ReadBarrier::around(storage.path()).is_ok());
    copy_empty_repository(&storage.path().join("db.0"));
    let node = LoneNode::new("old", storage.path().to_str().unwrap(), || false);
    let state = node.state();
    let slot: SlotId = "db/0".parse().unwrap();
    let policy = state.backup_policy(&slot).unwrap().into_owned();
    let caller = ResticCaller { is_wanted: &|| true, report_delay: &|_| {} };
    let restic = Restic::open(&node, &state, (&slot, &policy), caller).unwrap();
    let copy = storage.path().join("copy");
    fs::create_dir_all(copy.join("state")).unwrap();
    let save = |draft: Option<&DraftParent>, contents: &[u8], second: u64| {
        let note = copy.join("state/note");
        fs::write(&note, contents).unwrap();
        File::open(&note)
            .unwrap()
            .set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(second))
            .unwrap();
        restic.save(draft, &copy, "test", cluster_now(), 4).unwrap()
    };
    assert_eq!(save(None, b"kept", 1), SavedSnapshot::Counted(2));
    let snapshot = restic.list_stored().unwrap().unwrap().pop_first().unwrap();
    let draft = DraftParent { snapshot, barrier: ReadBarrier::around(&copy).unwrap() };

    assert_eq!(save(Some(&draft), &[0; 4], 1), SavedSnapshot::Counted(2));
    assert_eq!(Vec::from_iter(read_notes(&restic.repository).into_values()), ["kept", "kept"]);
    let unmatched = save(Some(&draft), &[0; 4], 2);
    assert!(
        matches!(&unmatched, SavedSnapshot::LacksFiles(why) if why.contains("permission denied")),
        "{unmatched:?}"
    );
}
