//! Copies with a node of 0.8 at the other end. This file keeps an unchanged copy of its requests and of its manifest.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::os::unix::net::UnixListener;
use std::path::Path;

use bytes::Bytes;
use quorate_host::file_owners::FileOwner;
use quorate_model::ids::{BootId, OperationId, SlotId, Token};
use quorate_transport::message::{decode_message, encode_message};
use rustix::fs::{AtFlags, CWD, XattrFlags, linkat, setxattr};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::progress::CopyProgress;
use crate::protocol::{
    CopyFormat, EntryKind, StandbyRequest, StateChangesRequest, StateEntry, StateFolderRequest, StatePiece,
};
use crate::support_tests::CopyPair;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum OldChangesRequest {
    Manifest(Bytes),
    Send { folder: StateFolderRequest, wants_manifest: bool },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum OldStandbyRequest {
    Manifest(Bytes),
    Send(SlotId, Token),
}

#[derive(Debug, Serialize, Deserialize)]
struct OldManifest {
    boot: Option<BootId>,
    entries: Vec<OldManifestEntry>,
}

#[derive(Debug, Serialize, Deserialize)]
struct OldManifestEntry {
    entry: StateEntry,
    stamp: Option<OldStamp>,
    blocks: BTreeMap<u64, [u8; 32]>,
}

#[derive(Debug, Serialize, Deserialize)]
struct OldStamp {
    device: u64,
    inode: u64,
    size: i64,
    modified: (i64, u32),
    changed: (i64, u32),
}

fn make_plain_tree(folder: &Path) -> CopyPair {
    let mut pair = CopyPair::new(folder, "db");
    pair.format = CopyFormat::Changes;
    fs::create_dir(pair.source.join("inner")).unwrap();
    fs::write(pair.source.join("inner/file"), "text").unwrap();
    pair
}

#[test]
fn each_release_reads_the_requests_of_the_other() {
    let slot: SlotId = "db/0".parse().unwrap();
    let token: Token = "1.5".parse().unwrap();
    let folder = StateFolderRequest {
        operation: OperationId(7),
        slot: slot.clone(),
        state_dir: "a".into(),
        knows_entries: true,
    };
    let old = OldChangesRequest::Send { folder: folder.clone(), wants_manifest: true };
    let new =
        |knows_steps| StateChangesRequest::Send { folder: folder.clone(), wants_manifest: true, knows_steps };
    assert_eq!(decode_message(&encode_message(&old)), Ok(new(false)));
    assert_eq!(decode_message(&encode_message(&new(true))), Ok(old));
    assert_eq!(decode_message(&encode_message(&new(true))), Ok(new(true)));
    let old = OldStandbyRequest::Send(slot.clone(), token);
    let new = |knows_steps| StandbyRequest::Send(slot.clone(), token, knows_steps, 0);
    let of_0_12 = (1_u32, slot.clone(), token, true);
    assert_eq!(decode_message(&encode_message(&of_0_12)), Ok(new(true)));
    assert_eq!(decode_message(&encode_message(&new(true))), Ok(of_0_12));
    assert_eq!(decode_message(&encode_message(&old)), Ok(new(false)));
    assert_eq!(decode_message(&encode_message(&new(true))), Ok(old));
    assert_eq!(decode_message(&encode_message(&new(true))), Ok(new(true)));
}

#[test]
fn a_plain_tree_and_its_changes_travel_in_the_old_pieces() {
    let dir = tempfile::tempdir().unwrap();
    let mut pair = make_plain_tree(dir.path());
    let source = pair.source.clone();
    fs::hard_link(source.join("inner/file"), source.join("same")).unwrap();
    symlink("inner", source.join("link")).unwrap();
    let _socket = UnixListener::bind(source.join("socket")).unwrap();
    pair.copy().unwrap();
    fs::rename(source.join("inner"), source.join("renamed")).unwrap();
    fs::write(source.join("inner"), "a file now").unwrap();
    let change = |is_frozen| {
        if is_frozen {
            fs::write(source.join("same"), "changed").unwrap();
        }
    };
    let pieces = pair.read_frozen(|| (), change).unwrap();
    assert!(!pieces.iter().any(|piece| matches!(piece, StatePiece::Steps(_))));
    pair.write(pieces).unwrap();
    assert_eq!(fs::read(pair.copy.join("renamed/file")).unwrap(), b"changed");
    assert_eq!(fs::read(pair.copy.join("link")).unwrap(), b"a file now");
    assert_eq!(fs::metadata(pair.copy.join("same")).unwrap().nlink(), 2);
    for name in ["", "renamed", "same"] {
        let [one, other] =
            [&source, &pair.copy].map(|root| fs::metadata(root.join(name)).unwrap().modified().unwrap());
        assert_eq!(one, other, "{name}");
    }
}

#[test]
fn what_an_old_node_would_lose_fails_the_copy_with_its_path() {
    let changes: [fn(&Path); 3] = [
        |file| setxattr(file, "user.etag", b"1", XattrFlags::empty()).unwrap(),
        |file| fs::set_permissions(file, Permissions::from_mode(0o4755)).unwrap(),
        |file| {
            fs::remove_file(file).and_then(|()| symlink("nowhere", file)).unwrap();
            linkat(CWD, file, CWD, file.with_extension("same"), AtFlags::empty()).unwrap();
        },
    ];
    for change in changes {
        let dir = tempfile::tempdir().unwrap();
        let pair = make_plain_tree(dir.path());
        let file = pair.source.join("inner/file");
        let during_freeze = pair.read_frozen(
            || (),
            |is_frozen| {
                if is_frozen {
                    change(&file);
                }
            },
        );
        for error in [during_freeze.unwrap_err(), pair.read(true, || ()).unwrap_err()] {
            let text = format!("{error:#}");
            assert!(
                text.starts_with("cannot copy inner/file") && text.ends_with("upgrade that node"),
                "{text}"
            );
            assert_eq!(text.matches("cannot copy").count(), 1, "{text}");
        }
    }
}

#[test]
fn a_copy_with_an_old_manifest_gets_its_attributes_and_no_block_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut pair = make_plain_tree(dir.path());
    pair.copy().unwrap();
    // A source that is downgraded must not take the new manifest for one of its own.
    assert!(decode_message::<OldManifest>(&pair.manifest).is_err());
    let row = |path: &'static str, kind, blocks| {
        let owner = FileOwner::Inside(0);
        let entry =
            StateEntry { path: path.into(), kind, mode: 0o755, user: owner, group: owner, modified: None };
        let stamp = Some(OldStamp { device: 1, inode: 2, size: 4, modified: (5, 6), changed: (7, 8) });
        OldManifestEntry { entry, stamp, blocks }
    };
    let hashes = BTreeMap::from([(0, Sha256::digest("text").into())]);
    let entries =
        vec![row("inner", EntryKind::Folder, BTreeMap::new()), row("inner/file", EntryKind::File, hashes)];
    pair.manifest = encode_message(&OldManifest { boot: Some(BootId("any".to_owned())), entries }).into();
    pair.format = CopyFormat::Steps;
    setxattr(pair.source.join("inner/file"), "user.etag", b"1", XattrFlags::empty()).unwrap();
    let pieces = pair.read(true, || ()).unwrap();
    let mut progress = CopyProgress::default();
    pieces.iter().for_each(|piece| progress.add_piece(piece));
    assert_eq!(progress.sent, 0);
    pair.write(pieces).unwrap();
    assert_eq!(rustix::fs::getxattr(pair.copy.join("inner/file"), "user.etag", &mut [0_u8; 8]), Ok(1));
}
