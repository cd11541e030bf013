//! Records samples, passes the blocks on, and checks the answers.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_model::front::RequestCounts;
use quorate_model::units::WallMs;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    DETAIL_POINTS, HostPoint, ServicePoint, TrendBlock, TrendBlockId, TrendIndex, TrendLoad, TrendMark,
    TrendMarkKind, TrendMarks, TrendQuery, TrendRecorder, TrendSample, TrendSpan, TrendSubject, Trends,
    sum_blocks,
};

/// The start of an hour, in seconds.
const START: u64 = 1_800_000_000;
const HOST: HostPoint = HostPoint { cpu_percent: 30, memory_percent: 40, disk_used_mib: 5, disk_size_mib: 9 };

fn sample(requests: u64, errors: u64) -> TrendSample {
    let mut counts = RequestCounts { requests, front_failures: errors, ..RequestCounts::default() };
    counts.buckets[4] = requests;
    TrendSample {
        requests: [("web".parse().unwrap(), counts)].into(),
        loads: [("web".parse().unwrap(), TrendLoad { cpu: 200, memory_mib: 100 })].into(),
        host: Some(HOST),
    }
}

fn record(node: &str, run: u64, seconds: Range<u64>, sample: &TrendSample) -> Vec<TrendBlock> {
    let mut recorder = TrendRecorder::new(node.parse().unwrap(), run);
    recorder.record(START + seconds.start..START + seconds.end, sample);
    recorder.take_blocks()
}

fn query(span: TrendSpan) -> TrendQuery {
    let subjects = vec![TrendSubject { name: "web".to_owned(), services: vec!["web".parse().unwrap()] }];
    TrendQuery { span, subjects, nodes: vec!["n1".parse().unwrap()], ..TrendQuery::default() }
}

fn time(second: u64) -> WallMs {
    WallMs((START + second) * 1_000)
}

fn answer(blocks: &[TrendBlock], query: &TrendQuery, now: WallMs) -> Trends {
    let mut index = TrendIndex::default();
    for block in blocks {
        index.insert(block.head.clone(), now);
    }
    let by_id: BTreeMap<_, _> = blocks.iter().map(|block| (block.head.id, block)).collect();
    let read =
        |id: TrendBlockId, range: Range<usize>| by_id[&id].bytes.get(range).map(<[u8]>::to_vec).ok_or(id);
    let (trends, damaged) = sum_blocks(query, now, &index, &TrendMarks::default(), read).unwrap();
    assert!(damaged.is_empty());
    trends
}

fn list_points(trends: &Trends) -> Vec<ServicePoint> {
    trends.subjects["web"].iter().flatten().copied().collect()
}

#[test]
fn each_request_counts_once_through_restarts_clock_jumps_and_any_order_of_delivery() {
    for seed in 0..20 {
        let mut draws: u64 = 0;
        let mut draw = |below: u64| {
            draws += 1;
            xxh3_64_with_seed(&draws.to_le_bytes(), seed) % below
        };
        let mut blocks = Vec::new();
        let mut expected = (0, 0);
        for run in 0..6 {
            let mut recorder = TrendRecorder::new(format!("n{}", run % 3).parse().unwrap(), run);
            let mut second = START;
            for _ in 0..60 {
                if draw(20) == 0 {
                    second = START + draw(10_000);
                }
                let length = draw(150);
                let requests = draw(1_000);
                let errors = draw(requests + 1);
                recorder.record(second..second + length, &sample(requests, errors));
                blocks.extend(recorder.take_blocks());
                second += length;
                expected = (expected.0 + requests, expected.1 + errors);
            }
        }
        blocks.extend_from_within(..100);
        blocks.sort_by_cached_key(|_| draw(u64::MAX));
        for span in [TrendSpan::Day, TrendSpan::Week] {
            let query = TrendQuery { points: 10 + draw(400) as u32, ..query(span) };
            let trends = answer(&blocks, &query, time(20_000));
            assert!(trends.subjects["web"].len() <= query.points as usize);
            assert!(trends.from.0.is_multiple_of(trends.step_ms));
            let points = list_points(&trends);
            assert!(points.iter().all(|point| point.errors <= point.requests));
            let requests: u64 = points.iter().map(|point| point.requests).sum();
            let errors: u64 = points.iter().map(|point| point.errors).sum();
            assert_eq!((requests, errors), expected, "seed {seed}");
        }
    }
}

#[test]
fn an_hour_six_days_ago_has_each_minute() {
    let blocks = record("n1", 1, 0..180, &sample(300, 3));
    let query = TrendQuery { until: Some(time(3_600)), ..query(TrendSpan::Hour) };
    let trends = answer(&blocks, &query, time(6 * 86_400));
    let point = ServicePoint {
        seconds: 60,
        requests: 100,
        errors: 1,
        p95_ms: Some(98),
        cpu: Some(200),
        memory: Some(100),
    };
    assert_eq!(trends.from, time(0));
    assert_eq!(list_points(&trends), [point; 3]);
    assert_eq!(trends.nodes[&query.nodes[0]][2..4], [Some(HOST), None]);
}

#[test]
fn replicas_add_up_but_a_move_or_a_restart_doubles_nothing() {
    let load_of = |first: Range<u64>, node: &str, second: Range<u64>| {
        let mut blocks = record("n3", 3, 0..300, &TrendSample::default());
        blocks.extend(record("n1", 1, first, &sample(0, 0)));
        blocks.extend(record(node, 2, second, &sample(0, 0)));
        let point = list_points(&answer(&blocks, &query(TrendSpan::Day), time(300)))[0];
        (point.cpu.unwrap(), point.memory.unwrap())
    };
    assert_eq!(load_of(0..300, "n2", 0..295), (400, 200));
    assert_eq!(load_of(0..100, "n2", 100..300), (200, 100));
    assert_eq!(load_of(0..100, "n1", 100..300), (200, 100));
}

#[test]
fn absurd_counts_saturate() {
    let blocks = [1, 2].map(|run| record("n1", run, 0..90, &sample(u64::MAX, 7))).concat();
    assert_eq!(list_points(&answer(&blocks, &query(TrendSpan::Day), time(90)))[0].requests, u64::MAX);
}

#[test]
fn any_cut_or_changed_byte_is_noticed() {
    let block = record(&"n".repeat(63), u64::MAX, 0..120, &sample(9, 1)).remove(0);
    assert_eq!(TrendBlock::decode(&block.bytes).as_ref(), Some(&block));
    for position in 0..block.bytes.len() {
        let mut bytes = block.bytes.to_vec();
        bytes[position] ^= 1;
        assert_eq!(TrendBlock::decode(&bytes), None);
        assert_eq!(TrendBlock::decode(&bytes[..position]), None);
    }
}

#[test]
fn old_hours_make_room_and_a_wrong_clock_does_not_erase_the_week() {
    let mut index = TrendIndex::default();
    for hour in (0..200).chain([9_000, 200]) {
        let second = hour * 3_600;
        index.insert(record("n1", 1, second..second + 5, &sample(1, 0)).remove(0).head, time(second));
    }
    let hours: Vec<u64> = index.list_heads().map(|head| u64::from(head.id.hour) - START / 3_600).collect();
    assert_eq!(hours, (29..=200).collect::<Vec<u64>>());
}

#[test]
fn a_week_of_fifty_busy_services_on_each_of_three_hosts_takes_under_50_mib() {
    let mut busy = sample(0, 0);
    let buckets = [900, 600, 300, 100, 60, 30, 8, 2, 0, 0, 0, 0, 0].map(|count| count * 60);
    let counts =
        RequestCounts { requests: 120_000, front_failures: 600, buckets, ..RequestCounts::default() };
    for number in 0..50 {
        let name = format!("project-{number}.web");
        busy.requests.insert(name.parse().unwrap(), counts);
        busy.loads.insert(name.parse().unwrap(), TrendLoad { cpu: 250, memory_mib: 500 });
    }
    let hour = record("n1", 1, 0..3_600, &busy)[0].head.count_bytes();
    assert!(hour.next_multiple_of(4_096) * 3 * 172 < 50 << 20, "{hour} bytes an hour");
}

#[test]
fn a_mark_keeps_its_services_and_its_failure() {
    let mark = |services: &[&str], has_failed: bool| TrendMark {
        at: time(5),
        services: services.iter().map(|name| name.parse().unwrap()).collect(),
        kind: TrendMarkKind::Release { project: "shop".parse().unwrap(), number: 4, has_failed },
    };
    let marks = TrendMarks(vec![mark(&["web"], false)]).merge(vec![mark(&[], true), mark(&[], false)]);
    assert_eq!(marks.select(time(0), time(9), Some(&["web"].into())), [mark(&["web"], true)]);
    assert!(marks.select(time(0), time(9), Some(&["db"].into())).is_empty());
    assert!(marks.select(time(6), time(9), None).is_empty());
}

#[test]
fn requests_that_a_front_has_counted_without_its_node_have_no_load() {
    let blocks =
        record("n1", 1, 0..60, &TrendSample { requests: sample(9, 0).requests, ..TrendSample::default() });
    let point = list_points(&answer(&blocks, &query(TrendSpan::Hour), time(60)))[0];
    assert_eq!((point.requests, point.cpu, point.memory), (9, None, None));
}

#[test]
fn a_young_record_has_a_point_every_five_seconds_and_the_same_totals_later() {
    let detailed = TrendQuery { points: DETAIL_POINTS, ..query(TrendSpan::Hour) };
    for (samples, step_ms) in [(100, 5_000), (250, 60_000)] {
        // The samples straddle the steps, and the end of an hour.
        let first = 3_502;
        let mut recorder = TrendRecorder::new("n1".parse().unwrap(), 1);
        recorder.begin_detail(START + first);
        let mut blocks = Vec::new();
        for number in 0..samples {
            let second = START + first + number * 5;
            recorder.record(second..second + 5, &sample(10, 0));
            blocks.extend(recorder.take_blocks());
        }
        let now = time(first + samples * 5 + 10);
        let trends = answer(&blocks, &detailed, now);
        assert_eq!(trends.step_ms, step_ms);
        let points = list_points(&trends);
        assert_eq!(points.iter().map(|point| point.requests).sum::<u64>(), samples * 10);
        for point in points {
            assert_eq!((point.requests, point.cpu), (u64::from(point.seconds) * 2, Some(200)));
        }
        assert_eq!(answer(&blocks, &query(TrendSpan::Hour), now).step_ms, 60_000);
    }
}
