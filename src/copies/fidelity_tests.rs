//! What drawn trees do not have: damaged and mounted file systems, other ids on the receiving host, and a depth that
//! rsync cannot follow.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_host::account_names::{IdKind, find_id};
use quorate_host::beneath::OpenFolder;
use quorate_host::file_owners::{FileOwner, FileOwners};
use quorate_host::system::Account;
use quorate_transport::message::encode_message;
use rustix::fs::{XattrFlags, getxattr, setxattr};

use crate::owners::{IdDecoder, IdEncoder, IdMeaning};
use crate::protocol::StatePiece;
use crate::steps::PortableId;
use crate::support_tests::{CopyPair, WithoutRootRights, await_calm, list_differences, require_tree_tools};
use crate::writer::write_pass;

/// Runs a shell script in a folder, and returns its output.
#[track_caller]
pub(crate) fn run_script(folder: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(folder).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// A file system that is unmounted when this value is dropped.
pub(crate) struct Mounted(pub(crate) PathBuf);

impl Mounted {
    pub(crate) fn new(arguments: &str, at: &Path) -> Self {
        fs::create_dir_all(at).unwrap();
        run_script(at, &format!("mount {arguments} ."));
        Self(at.to_owned())
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _nothing_more_can_be_done = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[track_caller]
fn assert_equal(pair: &CopyPair) {
    assert_eq!(list_differences(&pair.source, &pair.copy, &[]), [""; 0]);
}

#[test]
fn a_mounted_disk_is_copied_and_never_erased_and_a_damaged_file_on_it_fails_the_pass() {
    require_tree_tools();
    let dir = tempfile::tempdir().unwrap();
    let mut pair = CopyPair::new(dir.path(), "db");
    run_script(dir.path(), "truncate -s 8M image && mkfs.ext4 -q image");
    let mount = format!("-o loop {}/image", dir.path().display());
    let disk = Mounted::new(&mount, &pair.source.join("disk"));
    run_script(&disk.0, "echo rows > table && ln table same && echo more > other");
    await_calm();
    pair.copy().unwrap();
    assert_equal(&pair);
    let removal = OpenFolder::open(&dir.path().join("source")).unwrap().remove_all("db").unwrap_err();
    assert_eq!(removal.to_string(), "disk is a mount point; unmount it");
    assert!(disk.0.join("table").exists());

    drop(disk);
    run_script(dir.path(), "debugfs -w -R 'clri other' image");
    let _disk = Mounted::new(&mount, &pair.source.join("disk"));
    for wants_manifest in [true, false] {
        let error = format!("{:#}", pair.read(wants_manifest, || ()).unwrap_err());
        assert!(error.starts_with("cannot ") && error.contains(" disk/other: "), "{error}");
    }
}

#[test]
fn a_file_system_without_attributes_takes_plain_trees_and_names_what_it_cannot_store() {
    require_tree_tools();
    let dir = tempfile::tempdir().unwrap();
    let mut pair = CopyPair::new(dir.path(), "db");
    let _target = Mounted::new("-t ramfs ramfs", &dir.path().join("copy"));
    run_script(&pair.source, "mkdir inner && echo text > inner/file");
    let file = pair.source.join("inner/file");
    // A host with SELinux has labelled the file already, and may refuse this label.
    let _has_its_own_label =
        setxattr(&file, "security.selinux", b"system_u:object_r:var_t:s0\0", XattrFlags::empty());
    pair.copy().unwrap();
    assert_eq!(fs::read(pair.copy.join("inner/file")).unwrap(), b"text\n");
    run_script(&pair.source, "setfacl -m u:nobody:rw inner/file");
    let error = format!("{:#}", pair.copy().unwrap_err());
    assert!(error.starts_with("cannot write inner/file: ") && error.contains("cannot store"), "{error}");
    assert!(!pair.copy.exists());
}

#[test]
fn users_and_groups_go_by_name_unless_they_are_a_containers() {
    require_tree_tools();
    let owners = FileOwners::load(&Account::current().unwrap());
    let daemon = find_id(IdKind::User, "daemon").unwrap().unwrap();
    let encode = |meaning, id| IdEncoder::new(&owners, true, meaning).encode(IdKind::User, id).unwrap();
    let named = |name: &str, number| PortableId::Named { name: name.to_owned(), number };
    assert_eq!(encode(IdMeaning::HostAccounts, daemon), named("daemon", daemon));
    assert_eq!(encode(IdMeaning::HostAccounts, 60_001), PortableId::Mapped(FileOwner::Inside(60_001)));
    assert_eq!(encode(IdMeaning::Numbers, daemon), PortableId::Mapped(FileOwner::Inside(daemon)));

    let mut ids = IdDecoder::new(&owners);
    for kind in [IdKind::User, IdKind::Group] {
        let here = find_id(kind, "daemon").unwrap().unwrap();
        assert_eq!(ids.decode(kind, &named("daemon", 4_711)).unwrap(), here);
        assert_eq!(ids.decode(kind, &named("not-on-this-host", 60_001)).unwrap(), 60_001);
        let error = ids.decode(kind, &named("not-on-this-host", here)).unwrap_err().to_string();
        assert!(error.contains("\"not-on-this-host\"") && error.contains("belongs to \"daemon\""), "{error}");
    }
}

#[test]
fn access_lists_and_capabilities_follow_the_services_account_to_its_other_number() {
    require_tree_tools();
    let dir = tempfile::tempdir().unwrap();
    let pair = CopyPair::new(dir.path(), "db");
    run_script(
        &pair.source,
        "touch file && chown 60001:daemon file && setfacl -m u:60001:r,u:60005:w,g:60001:x file",
    );
    chown(&pair.source, Some(60_001), Some(60_001)).unwrap();
    let capabilities = |root: u32| [0x0300_0000, 1 << 13, 0, 0, 0, root].map(u32::to_le_bytes).concat();
    setxattr(pair.source.join("file"), "security.capability", &capabilities(60_001), XattrFlags::empty())
        .unwrap();

    let [here, there] = ["60001", "60009"].map(|name| Account::find(name).unwrap().unwrap());
    let owners = FileOwners::load(&here);
    let reader =
        crate::reader::StateReader { account: &here, owners: &owners, ids: pair.ids, format: pair.format };
    let mut pieces = Vec::new();
    let collect = |piece| {
        pieces.push(piece);
        Ok(())
    };
    reader.send_folder(Some(&OpenFolder::open(&pair.source).unwrap()), Default::default(), collect).unwrap();
    let target = OpenFolder::open(&dir.path().join("copy")).unwrap();
    write_pass(&target, "db", &FileOwners::load(&there), pieces.into_iter()).unwrap();

    let list = run_script(&pair.copy, "getfacl -E file");
    for part in ["owner: 60009\n# group: daemon\n", "user:60005:-w-\nuser:60009:r--\n", "group:60009:--x\n"] {
        assert!(list.contains(part), "{list}");
    }
    let mut value = [0_u8; 24];
    getxattr(pair.copy.join("file"), "security.capability", &mut value).unwrap();
    assert_eq!(value[..], capabilities(60_009));
}

#[test]
fn a_node_without_root_changes_closed_entries_and_names_an_owner_that_it_cannot_set() {
    require_tree_tools();
    let dir = tempfile::tempdir().unwrap();
    let mut pair = CopyPair::new(dir.path(), "db");
    let copy_without_root = |pair: &mut CopyPair| {
        let pieces = pair.read(true, || ())?;
        let _rights = WithoutRootRights::begin();
        pair.write(pieces)
    };
    run_script(&pair.source, "mkdir -p closed/gone && echo old > closed/file && touch closed/gone/file");
    setxattr(pair.source.join("closed/file"), "user.etag", b"1", XattrFlags::empty()).unwrap();
    run_script(
        &pair.source,
        "setfacl -m u:nobody:r closed/file && setfacl -dm u::- closed && chmod -R 0 closed",
    );
    copy_without_root(&mut pair).unwrap();
    assert_equal(&pair);
    run_script(&pair.source, "echo new > closed/file && rm -r closed/gone && mkdir closed/new");
    copy_without_root(&mut pair).unwrap();
    assert_equal(&pair);
    chown(pair.source.join("closed/file"), Some(60_001), None).unwrap();
    let error = format!("{:#}", copy_without_root(&mut pair).unwrap_err());
    assert!(error.starts_with("cannot write closed/file: ") && error.ends_with("as root"), "{error}");
}

#[test]
fn a_tree_beyond_path_max_is_copied_and_changed_with_traffic_in_proportion_to_its_depth() {
    const DEPTH: usize = 1_500;
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let mut pair = CopyPair::new(dir.path(), "db");
    let mut deepest = OpenFolder::open(&pair.source).unwrap();
    for _ in 0..DEPTH {
        deepest = deepest.create_folder("deeper", 0o700).unwrap();
    }
    let mut file = deepest.create_file("file").unwrap();
    for expected in ["text", "texttext"] {
        file.write_all(b"text").unwrap();
        let mut most_descriptors = 0;
        let count_open =
            || most_descriptors = most_descriptors.max(fs::read_dir("/proc/self/fd").unwrap().count());
        let pieces = pair.read(true, count_open).unwrap();
        assert!(most_descriptors < 1_000, "{most_descriptors}");
        assert!(
            pieces.iter().map(|piece: &StatePiece| encode_message(piece).len()).sum::<usize>() < DEPTH * 100
        );
        pair.write(pieces).unwrap();
        let copy =
            OpenFolder::open(&pair.copy).unwrap().open_below(Path::new(&"deeper/".repeat(DEPTH))).unwrap();
        let mut copied: File = copy.open_file("file").unwrap();
        let mut text = String::new();
        copied.read_to_string(&mut text).unwrap();
        assert_eq!(
            (&*text, copied.metadata().unwrap().mtime_nsec()),
            (expected, file.metadata().unwrap().mtime_nsec())
        );
    }
    drop((deepest, file));
    for name in ["source", "copy"] {
        OpenFolder::open(dir.path()).unwrap().remove_all(name).unwrap();
    }
}
