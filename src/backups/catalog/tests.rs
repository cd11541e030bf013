//! Reads lists of snapshots as restic prints them.

use quorate_model::retention::BackupCalendar;
use serde_json::json;

use super::*;

fn maker(cluster: &str, epoch: u64) -> BackupMaker {
    BackupMaker { cluster: cluster.to_owned(), era: (Epoch(epoch), epoch - 1), ancestors: Vec::new() }
}

/// Each row has the maker, the generation, the number, which is also the id, and the day.
fn catalog(us: BackupMaker, rows: &[(BackupMaker, &str, u64, u32)]) -> BackupCatalog {
    let snapshots = rows.iter().map(|(maker, generation, number, day)| {
        let size = FolderSize { bytes: 7, entries: 2 };
        let tags = BackupCatalog::empty(maker.clone()).build_tags(generation.parse().unwrap(), size, DataOrigin::default());
        let tags = tags.replace("number=1", &format!("number={number}"));
        let tags: Vec<&str> = tags.split(',').collect();
        json!({"id": format!("{number:08}"), "time": format!("2027-01-{day:02}T02:30:00+01:00"), "tags": tags})
    });
    let by_hand = json!({"id": "ffffffff", "time": "2020-01-01T00:00:00.5Z"});
    BackupCatalog::parse(
        &json!(snapshots.chain([by_hand]).collect::<Vec<_>>()).to_string(),
        BTreeSet::new(),
        us,
    )
    .unwrap()
}

/// What goes with `keep`, if all backups but the newest `unchecked` ones have passed their check.
fn list_surplus(seen: &BackupCatalog, keep: u32, unchecked: usize) -> Vec<String> {
    let retention = Retention::ByKeys { newest: keep, calendar: BackupCalendar::default() };
    let surplus = seen.list_surplus(retention, &seen.list_backups()[unchecked..]);
    surplus.into_iter().map(|entry| entry.snapshot.clone()).collect()
}

#[test]
fn a_cluster_prunes_only_what_it_has_made_since_its_recovery_whatever_the_clocks_said() {
    let rows = [
        (maker("lost", 1), "1.5", 1, 1),
        (maker("new", 1), "1.5", 2, 2),
        (maker("new", 2), "2.9", 3, 30),
        (maker("new", 2), "2.9", 4, 4),
        (maker("new", 2), "2.20", 5, 3),
        (maker("new", 3), "3.7", 6, 6),
    ];
    let seen = catalog(maker("new", 2), &rows);
    assert_eq!(list_surplus(&seen, 1, 0), ["00000004", "00000003"]);
    assert_eq!(list_surplus(&seen, 1, 1), ["00000003"], "an unchecked backup pushes out no good one");
    let listed: Vec<_> = seen.list_backups().iter().map(|it| (it.id.0, it.other_cluster.is_some())).collect();
    assert_eq!(listed, [(5, false), (4, false), (3, false), (2, false), (6, true), (1, true)]);
    assert_eq!(seen.next_number(), 7);
    assert!(list_surplus(&catalog(maker("third", 1), &rows), 1, 0).is_empty());
}

#[test]
fn backups_of_a_wiped_folder_neither_push_out_nor_hide_the_last_full_one() {
    let rows = [1, 2, 3, 4, 5].map(|number| (maker("new", 1), "1.5", number, number as u32));
    let mut seen = catalog(maker("new", 1), &rows);
    seen.own[..3].iter_mut().for_each(|entry| entry.backup.bytes = 0);
    assert_eq!(list_surplus(&seen, 2, 0), ["00000003", "00000001"]);
    assert!(seen.choose(&"db/0".parse().unwrap(), BackupPurpose::Restore(WantedBackup::Latest)).is_err());
}

#[test]
fn a_backup_ends_when_its_tag_or_its_upload_says_and_counts_once_if_the_tagging_was_interrupted() {
    let snapshot = |id: u64, number: u64, end: Option<String>| {
        let tags = format!("cluster=new,epoch=1,recovered=0,generation=1.5,number={number},bytes=1");
        let tags = Vec::from_iter(tags.split(',').map(str::to_owned).chain(end));
        json!({"id": format!("{id:08}"), "time": format!("1970-01-01T00:0{number}:00Z"), "tags": tags})
    };
    let mut snapshots = [
        snapshot(1, 1, None),
        snapshot(2, 2, None),
        snapshot(3, 3, Some(name_end_tag(WallMs(185_000)))),
        snapshot(4, 4, None),
        snapshot(5, 4, Some(name_late_end_tag(WallMs(250_000)))),
    ];
    snapshots[1]["summary"] = json!({"backup_end": "1970-01-01T00:02:30Z"});
    snapshots[4]["original"] = json!("00000004");
    let seen = BackupCatalog::parse(&json!(snapshots).to_string(), BTreeSet::new(), maker("new", 1)).unwrap();
    assert_eq!(seen.drafts, ["00000004"]);
    assert_eq!(seen.list_unrecorded(&[]).count(), 4);
    let choose = |second: u64| {
        let time = WallMs(second * 1_000);
        seen.clone().until(Some(time), CaptureMethod::DatabaseStream, time).newest_own().map(|it| it.id.0)
    };
    let chosen = [119, 149, 150, 184, 185, 249, 250].map(choose);
    assert_eq!(chosen, [None, Some(1), Some(2), Some(2), Some(3), Some(3), Some(5)]);
}

#[test]
fn a_first_start_gets_the_newest_backup_unless_that_is_in_doubt_or_was_erased() {
    let slot = "db/0".parse().unwrap();
    let choose = |rows: &[(BackupMaker, &str, u64, u32)], is_purged: bool| {
        let seen = catalog(maker("new", 1), rows);
        seen.choose(&slot, BackupPurpose::FirstStart(&|_| is_purged))
            .ok()
            .map(|entry| entry.map(|it| it.number))
    };
    let lost = |number: u64| (maker("lost", 1), "1.5", number, number as u32);
    assert_eq!(choose(&[], false), None, "the snapshot that was made by hand may have the data");
    assert_eq!(choose(&[lost(1), lost(2)], false), Some(Some(2)));
    assert_eq!(choose(&[(maker("lost", 1), "1.5", 1, 31), lost(2)], false), Some(Some(2)), "a wrong clock");
    assert_eq!(choose(&[lost(1), (maker("trial", 1), "1.5", 2, 2)], false), None);
    let own = [(maker("new", 1), "1.5", 2, 2)];
    assert_eq!((choose(&own, false), choose(&own, true)), (Some(Some(2)), Some(None)));
}

#[test]
fn latest_is_refused_after_a_drill_an_empty_start_or_a_partial_list_and_an_id_is_not() {
    let slot = "db/0".parse().unwrap();
    let choose = |seen: &BackupCatalog, wanted: &str| {
        let purpose = BackupPurpose::Restore(wanted.parse().unwrap());
        seen.choose(&slot, purpose).ok().map(|entry| entry.unwrap().number)
    };
    let rows = [("first", 1), ("first", 2), ("second", 3), ("second", 4)]
        .map(|(cluster, number)| (maker(cluster, 1), "1.5", number, number as u32));
    for cluster in ["first", "third"] {
        assert_eq!(choose(&catalog(maker(cluster, 1), &rows), "latest"), None, "{cluster}");
    }
    let mut seen = catalog(maker("second", 1), &rows);
    for (continued, began_empty, wanted) in [(1, false, None), (0, true, None), (0, false, Some(4))] {
        seen.own[0].origin = Some(DataOrigin { continues: seen.others[continued].backup.at, began_empty });
        assert_eq!((choose(&seen, "latest"), choose(&seen, "00000002")), (wanted, Some(2)));
    }
    seen.own[0].origin = None;
    assert_eq!(choose(&seen, "latest"), Some(4));
    seen.unread.insert("00000005".to_owned());
    assert_eq!((choose(&seen, "latest"), choose(&seen, "00000002")), (None, Some(2)));
}

#[test]
fn a_dump_is_no_backup_and_stays_only_while_a_backup_names_it() {
    let us = maker("new", 1);
    let snapshot = |id: &str, tags: String| json!({"id": id, "time": "2027-01-01T02:30:00Z", "tags": Vec::from_iter(tags.split(','))});
    let database = BackupDatabase { bytes: 900, major: 15 };
    let backup = |number: u64| {
        let size = FolderSize { bytes: 7, entries: 2 };
        let tags =
            BackupCatalog::empty(us.clone()).build_tags("1.5".parse().unwrap(), size, DataOrigin::default());
        let dump =
            DatabaseDump { name: format!("d{number}"), snapshot: None, database, bytes: 100, written_by: 16 };
        snapshot(
            &format!("{number:08}"),
            tags.replace("number=1", &format!("number={number}")) + &dump.build_tags(),
        )
    };
    let dump = |id: &str, name: &str, cluster: &str| snapshot(id, format!("dump={name},dumped-by={cluster}"));
    let parse =
        |all: serde_json::Value| BackupCatalog::parse(&all.to_string(), BTreeSet::new(), us.clone()).unwrap();

    let dumps = [
        dump("d2", "d2", "new"),
        dump("d3", "d3", "new"),
        dump("d4", "d4", "new"),
        dump("d5", "d5", "other"),
    ];
    let seen = parse(json!([&dumps[..], &[backup(1), backup(2), backup(3)]].concat()));
    assert_eq!(Vec::from_iter(seen.own.iter().map(CatalogEntry::lacks_dump)), [false, false, true]);
    assert_eq!(seen.list_databases(), BTreeMap::from([1, 2, 3].map(|id| (BackupId(id), database))));
    assert_eq!(seen.count_bytes(), 3 * 107);
    assert_eq!(seen.list_unused_dumps(&[]), ["d4"]);
    assert_eq!(seen.list_unused_dumps(&["00000002".to_owned()]), ["d2", "d4"]);

    let slot = "shop.stack/0".parse().unwrap();
    assert_eq!(parse(json!(dumps)).choose(&slot, BackupPurpose::FirstStart(&|_| false)).unwrap(), None);
}
