//! Tests the store through restarts, damage and a disk that takes nothing.

use std::fs;

use quorate_host::cluster_time::cluster_now;
use quorate_model::front::RequestCounts;
use quorate_trends::{HEAD_BYTES, TrendQuery, TrendRecorder, TrendSample, TrendSpan, TrendSubject, Trends};

use super::{FOLDER, TrendSaving, TrendStore, files};

/// Records ten requests in each of twelve minutes of the previous hour. Returns true if all were saved.
fn record(store: &TrendStore) -> bool {
    let start = (cluster_now().0 / 3_600_000 - 1) * 3_600;
    let counts = RequestCounts { requests: 10, ..RequestCounts::default() };
    let sample =
        TrendSample { requests: [("web".parse().unwrap(), counts)].into(), ..TrendSample::default() };
    let mut recorder = TrendRecorder::new("n1".parse().unwrap(), store.run());
    let mut is_saved = true;
    for minute in 0..12 {
        recorder.record(start + minute * 60..start + minute * 60 + 60, &sample);
        store.add_blocks(recorder.take_blocks());
        is_saved &= store.save(TrendSaving::OwnBlocks).is_ok();
    }
    is_saved
}

fn count_requests(store: &TrendStore) -> u64 {
    let subjects = vec![TrendSubject { name: "web".to_owned(), services: vec!["web".parse().unwrap()] }];
    let trends =
        store.answer(&TrendQuery { span: TrendSpan::Week, subjects, ..TrendQuery::default() }).unwrap();
    trends.subjects["web"].iter().flatten().map(|point| point.requests).sum()
}

fn pass_on(from: &TrendStore, to: &TrendStore) {
    for id in to.select_wanted(from.list_added(0).0) {
        to.add_blocks(from.read_block(id).unwrap());
    }
    to.save(TrendSaving::Everything).unwrap();
}

#[test]
fn records_outlive_a_restart_and_replaced_files_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    assert!(record(&TrendStore::new(dir.path(), 1)));
    assert_eq!(fs::read_dir(dir.path().join(FOLDER)).unwrap().count(), 2);
    let restarted = TrendStore::new(dir.path(), 2);
    assert!(record(&restarted));
    assert_eq!(count_requests(&restarted), 240);
}

#[test]
fn damaged_files_return_from_another_node() {
    let dir = tempfile::tempdir().unwrap();
    let first = TrendStore::new(dir.path(), 1);
    let other = TrendStore::new(&dir.path().join("other"), 2);
    assert!(record(&first));
    pass_on(&first, &other);
    let paths: Vec<_> =
        first.list_added(0).0.into_iter().map(|id| files::block_path(&first.folder, id)).collect();
    fs::write(&paths[0], "torn").unwrap();
    let mut bytes = fs::read(&paths[1]).unwrap();
    bytes[HEAD_BYTES] ^= 1;
    fs::write(&paths[1], bytes).unwrap();

    let restarted = TrendStore::new(dir.path(), 3);
    let generation = restarted.generation();
    assert_eq!(count_requests(&restarted), 0);
    assert_ne!(restarted.generation(), generation);
    pass_on(&other, &restarted);
    assert_eq!(count_requests(&TrendStore::new(dir.path(), 4)), 120);
}

#[test]
fn blocks_that_cannot_be_written_are_in_answers_and_are_saved_later() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join(FOLDER), "in the way").unwrap();
    let store = TrendStore::new(dir.path(), 1);
    assert!(!record(&store));
    assert_eq!(count_requests(&store), 120);
    fs::remove_file(dir.path().join(FOLDER)).unwrap();
    store.save(TrendSaving::Everything).unwrap();
    assert_eq!(count_requests(&TrendStore::new(dir.path(), 2)), 120);
}

#[test]
fn an_answer_with_a_mark_of_a_later_release_is_read_without_it() {
    let json = r#"{"marks": [
        {"at": 1, "services": [], "kind": {"reboot": {"node": "n1"}}},
        {"at": 2, "services": ["web"], "kind": {"version": {"service": "web", "version": 3}}}
    ]}"#;
    let trends: Trends = serde_json::from_str(json).unwrap();
    assert_eq!(Vec::from_iter(trends.marks.iter().map(|mark| mark.at.0)), [2]);
}
