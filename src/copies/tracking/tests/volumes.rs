//! Changes the logical volume below a traced file. `tests/traced_guest.sh` makes the volume `test/state` for this.

use std::os::unix::fs::FileExt;

use super::{MIB, TestDisk, copy_frozen};
use crate::fidelity_tests::run_script;
use crate::tracking::Untraced;
use crate::tracking::pages::PAGE_BYTES;

/// Returns whether the volume is traced afterwards.
fn copy_across(change: &str) -> Result<(), Untraced> {
    assert!(std::env::var_os("QUORATE_DISK").is_some(), "only tests/traced_guest.sh may run this test");
    let (disk, table) = TestDisk::with_table();
    assert_eq!(disk.tracker.check_folder(&disk.open()), Ok(()));
    let mut pair = disk.create_pair("db");
    copy_frozen(&mut pair);
    run_script(disk.outside.path(), change);
    // The first copy still has the old trace.
    for at in [5 * MIB, 6 * MIB, 7 * MIB] {
        table.write_all_at(b"row", at).unwrap();
        assert_eq!(copy_frozen(&mut pair), PAGE_BYTES);
        disk.tracker.tidy_up();
    }
    disk.tracker.check_folder(&disk.open())
}

#[test]
#[ignore = "needs the guest of tests/long.sh traced-guests"]
fn no_write_is_missed_when_a_volume_grows_moves_or_gets_a_snapshot() {
    let falls_back = |change: &str| matches!(copy_across(change), Err(Untraced::UnusualDisk(_)));
    assert_eq!(copy_across("lvm lvextend --extents +1 test/state @first"), Ok(()));
    assert!(falls_back("lvm lvcreate --snapshot --size 32m --name before test/state"));
    run_script(&std::env::temp_dir(), "lvm lvremove --yes test/before");
    assert_eq!(copy_across("lvm pvmove --atomic -i 1 $(lvm pvs --noheadings -o pv_name @first)"), Ok(()));
    // The volume now spans two disks.
    assert!(falls_back("lvm lvextend --extents +1 test/state @first"));
}
