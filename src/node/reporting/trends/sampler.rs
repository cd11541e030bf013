//! Records this host's requests and load after each step of the ledger of requests.
//!
//! A sample with requests is saved and sent at once, so the death of a host loses only seconds of them. Everything else
//! is saved and sent once a minute.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quorate_history::trends::{TrendSaving, TrendStore};
use quorate_host::cluster_time::cluster_now;
use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_model::front::{RequestCounts, TRAFFIC_STEP};
use quorate_model::ids::ServiceName;
use quorate_trends::{HostPoint, TrendRecorder, TrendSample};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::exchange::TrendSenders;
use super::marks::mark_deploys;
use crate::context::NodeContext;
use crate::context::local_work::LocalWork;

const STEP_SECONDS: u64 = TRAFFIC_STEP.0 / 1_000;
const STEPS_PER_MINUTE: u64 = 60 / STEP_SECONDS;
/// The load that is measured after a pause, such as a restart of the node, stands for a pause of at most this length.
const MAX_BRIDGED_SECONDS: u64 = 60;
const LAST_SAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The requests that the ledger has stored since its previous message.
#[derive(Default)]
pub(crate) struct StoredRequests {
    pub(crate) counts: BTreeMap<ServiceName, RequestCounts>,
    /// The number of earlier steps whose requests are included, because they could not be stored then.
    pub(crate) late_steps: u64,
}

/// Runs until the node ends.
pub(crate) async fn record_trends(context: Arc<NodeContext>, mut steps: mpsc::Receiver<StoredRequests>) {
    let board = &context.local_work.trends;
    let node = context.node_id().clone();
    let mut recorder = TrendRecorder::new(node.clone(), board.run());
    let started = cluster_now().0 / 1_000;
    if board.use_store(TrendStore::is_young).await == Some(true) {
        recorder.begin_detail(started);
    }
    let found = board.use_store(move |store| store.find_last_second(&node, started + 1)).await;
    let mut last_second = found.flatten().unwrap_or(started);
    // A front outlives its node but not its host, so the first sample reaches back at most to the boot.
    let mut last_uptime = 0;
    let mut senders = TrendSenders::default();
    let mut has_warned = false;
    for number in 0..u64::MAX {
        let Some(stored) = steps.recv().await else { break };
        let uptime = boot_now().0 / 1_000;
        let seconds =
            find_sampled_time(last_second, cluster_now().0 / 1_000, uptime.saturating_sub(last_uptime));
        last_second = seconds.end;
        last_uptime = uptime;
        let has_requests = !stored.counts.is_empty();
        record_step(&mut recorder, seconds, stored, measure_load(&context.local_work));
        let blocks = recorder.take_blocks();
        // A node that asks for the newest block must already have the blocks before it.
        let previous = std::mem::replace(&mut *lock(&board.newest), blocks.last().cloned());
        let is_continued = previous
            .is_some_and(|previous| blocks.iter().all(|block| block.head.id.first == previous.head.id.first));
        board.use_store(move |store| store.add_blocks(blocks)).await;

        let what = if number.is_multiple_of(STEPS_PER_MINUTE) {
            mark_deploys(&context).await;
            Some(TrendSaving::Everything)
        } else {
            has_requests.then_some(TrendSaving::OwnBlocks)
        };
        senders.send_to_keepers(&context, what.is_some() || !is_continued);
        if let Some(what) = what {
            let error = board.use_store(move |store| store.save(what)).await.and_then(Result::err);
            if let (Some(error), false) = (&error, has_warned) {
                tracing::warn!(%error, "the graphs cannot be stored");
            }
            has_warned = error.is_some();
        }
    }
}

/// Saves what is still in memory when the node stops.
pub(crate) async fn save_last_minute(context: &NodeContext) {
    let saving = context.local_work.trends.use_store(|store| store.save(TrendSaving::Everything));
    if let Ok(Some(Err(error))) = timeout(LAST_SAVE_TIMEOUT, saving).await {
        tracing::debug!(%error, "the last minute of the graphs cannot be stored");
    }
}

/// A sample begins where the previous one ended, unless the clock has jumped since then.
fn find_sampled_time(last_second: u64, now: u64, passed_seconds: u64) -> Range<u64> {
    match now.checked_sub(last_second) {
        // Both clocks are rounded to seconds.
        Some(length) if length <= passed_seconds + 2 => last_second..now,
        Some(_) => now - passed_seconds..now,
        None => now.saturating_sub(STEP_SECONDS)..now,
    }
}

fn record_step(recorder: &mut TrendRecorder, seconds: Range<u64>, stored: StoredRequests, load: TrendSample) {
    let Range { start, end } = seconds;
    let load_start = if end - start <= MAX_BRIDGED_SECONDS { start } else { end - STEP_SECONDS };
    let requests_start = start.saturating_sub(stored.late_steps * STEP_SECONDS);
    if stored.counts.is_empty() || requests_start == load_start {
        recorder.record(load_start..end, &TrendSample { requests: stored.counts, ..load });
    } else {
        // The times of these requests are unknown. In a single step they would look like a burst.
        recorder.record(
            requests_start..load_start,
            &TrendSample { requests: stored.counts, ..TrendSample::default() },
        );
        recorder.record(load_start..end, &load);
    }
}

fn measure_load(work: &LocalWork) -> TrendSample {
    let mut sample = TrendSample::default();
    for (slot, report) in work.list_slots() {
        if let Some(instance) = report.instance {
            let load = sample.loads.entry(slot.service).or_default();
            load.cpu = load.cpu.saturating_add(instance.usage.cpu.0);
            load.memory_mib = load.memory_mib.saturating_add(instance.usage.memory.0);
        }
    }
    let usage = *lock(&work.usage);
    let disk = *lock(&work.trends.fullest_disk);
    let percent = |used: u64, total: u64| ((used * 100 + total / 2) / total.max(1)).min(100) as u8;
    sample.host = (usage.memory_total.0 > 0).then(|| HostPoint {
        cpu_percent: percent(usage.cpu_used.0.into(), usage.cpu_total.0.into()),
        memory_percent: percent(usage.memory_used.0, usage.memory_total.0),
        disk_used_mib: disk.map_or(usage.disk_used.0, |disk| disk.used >> 20),
        disk_size_mib: disk.map_or(usage.disk_total.0, |disk| disk.used.saturating_add(disk.free) >> 20),
    });
    sample
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_covers_a_pause_but_not_a_jump_of_the_clock() {
        assert_eq!(find_sampled_time(1_000, 1_006, 5), 1_000..1_006);
        assert_eq!(find_sampled_time(1_000, 1_600, 90_000), 1_000..1_600);
        assert_eq!(find_sampled_time(1_000, 9_000, 5), 8_995..9_000);
        assert_eq!(find_sampled_time(1_000, 400, 5), 395..400);
    }
}
