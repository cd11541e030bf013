//! Tests histories that are written, truncated, deleted and bundled.

use std::io::Write;

use quorate_view::{ClusterKind, ClusterView};

use super::*;

/// Returns the view at this second. The verdict changes every ten seconds.
fn view_at(second: u64) -> ClusterView {
    let mut view =
        quorate_view::initial_view(&"n1".parse().unwrap(), ClusterKind::Real, Default::default(), WallMs(0));
    (view.at, view.verdict.word, view.sightings) =
        (WallMs(second * 1_000), format!("word\t{}\n", second / 10).as_str().into(), Vec::new());
    view
}

fn record(folder: &Path, max_bytes: u64, seconds: impl IntoIterator<Item = u64>) {
    let mut writer = HistoryWriter::open(folder, max_bytes).unwrap();
    for second in seconds {
        writer.append_view(&view_at(second)).unwrap();
        let size: u64 =
            fs::read_dir(folder).unwrap().map(|file| file.unwrap().metadata().unwrap().len()).sum();
        assert!(size <= max_bytes, "{size} bytes at second {second}");
    }
}

fn find_second(folder: &Path, ms: u64, step: HistoryStep) -> u64 {
    let found = NodeHistory::open(folder).unwrap().find_view(WallMs(ms), step).unwrap().unwrap().view;
    assert_eq!(found.verdict, view_at(found.at.0 / 1_000).verdict);
    found.at.0 / 1_000
}

#[test]
fn the_bound_holds_over_restarts_and_what_is_left_is_found_by_time_and_by_news() {
    let dir = tempfile::tempdir().unwrap();
    record(dir.path(), 16_000, 1..1_000);
    record(dir.path(), 8_000, 1_000..1_205);
    assert!(find_second(dir.path(), 0, HistoryStep::At) > 900);
    for second in 1_150..1_200 {
        let steps = [HistoryStep::Back, HistoryStep::At, HistoryStep::Forward];
        assert_eq!(
            steps.map(|step| find_second(dir.path(), second * 1_000, step)),
            [(second - 1) / 10 * 10, second, second / 10 * 10 + 10]
        );
    }
    assert_eq!(find_second(dir.path(), 1_200_000, HistoryStep::Forward), 1_204);
}

#[test]
fn a_crash_a_clock_set_back_and_a_deleted_folder_cost_only_what_they_touch() {
    let dir = tempfile::tempdir().unwrap();
    record(dir.path(), 1 << 20, [100, 101, 900, 5, 4, 3, 900, 102, 103, 104]);
    assert_eq!([101_500, u64::MAX].map(|at| find_second(dir.path(), at, HistoryStep::At)), [101, 104]);
    let (.., last) = list_segments(dir.path()).unwrap().pop().unwrap();
    let whole = fs::read(&last).unwrap();
    // The crash came before the last view was noted in the `.news` file.
    fs::write(news_file(&last), checksums::news_header(103_000, b"")).unwrap();
    fs::write(&last, &whole[..whole.len() - 14]).unwrap();
    assert_eq!(find_second(dir.path(), u64::MAX, HistoryStep::At), 103);
    fs::write(&last, "").unwrap();
    fs::remove_file(news_file(&last)).unwrap();
    assert_eq!(find_second(dir.path(), 104_000, HistoryStep::At), 101);

    let mut writer = HistoryWriter::open(dir.path(), 1 << 20).unwrap();
    writer.append_view(&view_at(200)).unwrap();
    fs::remove_dir_all(dir.path()).unwrap();
    writer.append_view(&view_at(201)).unwrap();
    assert_eq!(find_second(dir.path(), 0, HistoryStep::At), 201);
}

#[test]
fn a_flipped_bit_or_a_cut_gives_the_same_answer_or_an_error_that_names_the_file() {
    let dir = tempfile::tempdir().unwrap();
    record(dir.path(), 1 << 20, [9, 10, 11, 20]);
    let (.., segment) = list_segments(dir.path()).unwrap().pop().unwrap();
    let history = NodeHistory::open(dir.path()).unwrap();
    let ask = |at| history.find_view(WallMs(at), HistoryStep::At).map(|past| past.map(|past| past.view));
    let answers = [10_500, u64::MAX].map(|at| (at, ask(at).unwrap()));
    let mut refusals = 0;
    for path in [news_file(&segment), segment.clone()] {
        let whole = fs::read(&path).unwrap();
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1 << (at % 8);
            for damaged in [&flipped[..], &whole[..at]] {
                fs::write(&path, damaged).unwrap();
                for (time, answer) in &answers {
                    match ask(*time) {
                        Ok(found) => assert!(found == *answer, "byte {at} of {}", path.display()),
                        Err(error) => {
                            assert!(
                                error.to_string().starts_with(&format!("{} is damaged", segment.display()))
                            );
                            refusals += 1;
                        }
                    }
                }
            }
        }
        fs::write(&path, whole).unwrap();
    }
    assert!(refusals > 100, "{refusals}");
}

#[test]
fn a_segment_of_an_older_release_is_read_without_checksums() {
    let dir = tempfile::tempdir().unwrap();
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::new(3));
    for second in [5, 15] {
        for ((kind, key), json) in quorate_view::delta::diff_views(None, &view_at(second), true) {
            writeln!(encoder, "{kind}\t{key}\t{}", String::from_utf8(json).unwrap()).unwrap();
        }
        writeln!(encoder, "at\t{second}000").unwrap();
    }
    encoder.flush().unwrap();
    fs::write(dir.path().join("00000000-5000.gz"), encoder.get_ref()).unwrap();
    fs::write(dir.path().join("00000000-5000.news"), "5000\n15000\n").unwrap();
    assert_eq!(
        [HistoryStep::At, HistoryStep::Back].map(|step| find_second(dir.path(), 15_000, step)),
        [15, 5]
    );
    assert_eq!(find_second(dir.path(), u64::MAX, HistoryStep::At), 15);
}

#[test]
fn a_bundle_reads_back_and_a_damaged_one_says_what_is_wrong() {
    let dir = tempfile::tempdir().unwrap();
    record(dir.path(), 1 << 20, 1..30);
    let file = dir.path().join("bundle");
    let nodes = [(view_at(0).me, NodeHistory::open(dir.path()).unwrap())].into();
    Bundle { nodes, ..Bundle::default() }.write_file(&file).unwrap();
    assert_eq!(
        Bundle::read_file(&file).unwrap().find_view(None, WallMs(25_000), HistoryStep::Back).unwrap().view.at,
        WallMs(20_000)
    );
    let whole = fs::read(&file).unwrap();
    let cut = &whole[..whole.len() - 1];
    for (bytes, why) in [(cut, "cut short"), (&[cut, b"x"].concat(), "damaged"), (b"", "not made by")] {
        fs::write(&file, bytes).unwrap();
        assert!(format!("{:#}", Bundle::read_file(&file).unwrap_err()).contains(why), "{why}");
    }
}

#[test]
fn failed_writes_leave_no_segments_and_push_out_no_recorded_views() {
    let dir = tempfile::tempdir().unwrap();
    record(dir.path(), 16_000, [1]);
    let mut writer = HistoryWriter::open(dir.path(), 16_000).unwrap();
    for second in 2..100 {
        // Like a full disk, this fails the write after the segment's file has been created.
        fs::create_dir(dir.path().join(format!("{:08}-{second}000.news", second - 1))).unwrap();
        assert!(writer.append_view(&view_at(second)).is_err());
    }
    assert_eq!(list_segments(dir.path()).unwrap().len(), 1);
    writer.append_view(&view_at(100)).unwrap();
    assert_eq!([99_000, 100_000].map(|at| find_second(dir.path(), at, HistoryStep::At)), [1, 100]);
}
