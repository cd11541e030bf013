//! Measures the size of a week of graphs, and the time to open it. Every service runs and has requests on every host in
//! every minute, which is the most that so many services can record.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::time::Instant;

use quorate_history::trends::{FOLDER, TrendSaving, TrendStore};
use quorate_host::cluster_time::cluster_now;
use quorate_model::front::RequestCounts;
use quorate_model::ids::{NodeId, ServiceName};
use quorate_trends::{HostPoint, TrendLoad, TrendQuery, TrendRecorder, TrendSample, TrendSpan, TrendSubject};
use rustix::fs::{Advice, fadvise};
use serde::Serialize;

use super::private_folder::{TemporaryFolder, create_private_folder};
use super::scale::to_ms;

const SERVICES: usize = 50;
const HOSTS: u64 = 3;
/// The responses of one service on one host in a minute, by their time. Blocks are not compressed, so equal minutes take
/// as much room as different ones.
const BUCKETS: [u64; 13] = [300, 150, 80, 40, 20, 8, 2, 0, 0, 0, 0, 0, 0];

#[derive(Debug, Serialize)]
pub(super) struct TrendWeekFigures {
    disk_mib: f64,
    /// Opening the files and answering for all services and hosts, after the files have left the kernel's cache.
    cold_ms: f64,
    /// The same query again.
    warm_ms: f64,
}

impl TrendWeekFigures {
    pub(super) fn format_line(&self) -> String {
        let Self { disk_mib, cold_ms, warm_ms } = self;
        format!(
            "a week of graphs for {SERVICES} services on {HOSTS} hosts: {disk_mib:.1} MiB, opened from disk in \
             {cold_ms:.0} ms and again in {warm_ms:.0} ms\n"
        )
    }
}

pub(super) fn measure_trend_week() -> anyhow::Result<TrendWeekFigures> {
    let path = std::env::temp_dir().join(format!("quorate-bench-graphs-{}", std::process::id()));
    create_private_folder(&path)?;
    let folder = TemporaryFolder(path);
    let query = record_week(&TrendStore::new(&folder.0, 0))?;
    let mut bytes = 0;
    for entry in fs::read_dir(folder.0.join(FOLDER))? {
        let file = File::open(entry?.path())?;
        file.sync_data()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
        bytes += file.metadata()?.blocks() * 512;
    }
    let store = TrendStore::new(&folder.0, 0);
    let time_query = || -> anyhow::Result<f64> {
        let started_at = Instant::now();
        let trends = store.answer(&query)?;
        let took = to_ms(started_at.elapsed());
        // A new point may have begun since the recording.
        let is_whole =
            trends.subjects.values().all(|points| points.iter().rev().skip(1).all(Option::is_some));
        anyhow::ensure!(is_whole, "the recorded week of graphs has gaps");
        Ok(took)
    };
    Ok(TrendWeekFigures {
        disk_mib: bytes as f64 / 1_048_576.0,
        cold_ms: time_query()?,
        warm_ms: time_query()?,
    })
}

/// Returns the query for everything that was recorded.
fn record_week(store: &TrendStore) -> anyhow::Result<TrendQuery> {
    let mut query = TrendQuery { span: TrendSpan::Week, ..TrendQuery::default() };
    let host =
        HostPoint { cpu_percent: 40, memory_percent: 60, disk_used_mib: 90_000, disk_size_mib: 200_000 };
    let mut sample = TrendSample { host: Some(host), ..TrendSample::default() };
    let counts = RequestCounts {
        requests: BUCKETS.iter().sum(),
        application_failures: 2,
        buckets: BUCKETS,
        ..RequestCounts::default()
    };
    for number in 0..SERVICES {
        let service = ServiceName::new(format!("project-{number}.web"))?;
        sample.requests.insert(service.clone(), counts);
        sample.loads.insert(service.clone(), TrendLoad { cpu: 150, memory_mib: 400 });
        query.subjects.push(TrendSubject { name: service.to_string(), services: vec![service] });
    }
    let now = cluster_now().0 / 60_000;
    for run in 1..=HOSTS {
        let node = NodeId::new(format!("n{run}"))?;
        let mut recorder = TrendRecorder::new(node.clone(), run);
        for minute in now.saturating_sub(TrendSpan::Week.length().0 / 60_000)..=now {
            recorder.record(minute * 60..(minute + 1) * 60, &sample);
        }
        for block in recorder.take_blocks() {
            if store.add_blocks([block]) {
                store.save(TrendSaving::Everything)?;
            }
        }
        query.nodes.push(node);
    }
    store.save(TrendSaving::Everything)?;
    Ok(query)
}
