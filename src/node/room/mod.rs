//! Watches the room on this host, so that the operator is warned before a disk is full or memory runs out.
//!
//! - `disks` measures the file systems, and keeps their history.
//! - `users` finds out what fills a disk. That is expensive, so it runs only during a warning.
//! - `memory` follows the available memory and the kernel's kills.

mod disks;
mod memory;
mod users;

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_host::beneath::OpenFolder;
use quorate_host::lock::lock;
use quorate_host::system::wall_now;
use quorate_host::ticks::aligned_interval;
use quorate_model::host_room::{HostRoom, NO_ROOM_WARNINGS_VARIABLE};
use quorate_model::spec::ContainerEngine;

use crate::context::NodeContext;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const TRACE_CHECK_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) async fn watch_room(context: Arc<NodeContext>) {
    let warns = std::env::var_os(NO_ROOM_WARNINGS_VARIABLE).is_none_or(|value| value != "1");
    let mut ticker = aligned_interval(CHECK_INTERVAL);
    let mut survey = users::DiskUserSurvey::default();
    let mut kept: Option<(disks::DiskHistories, Option<memory::MemoryWatch>)> = None;
    let mut untraced = None;
    let mut trace_check_at = Instant::now();
    loop {
        ticker.tick().await;
        if *context.wakeups.stopping.borrow() {
            return;
        }
        let layout = context.local_work.layout.clone();
        let usage = *lock(&context.local_work.usage);
        let engines: Vec<_> = [ContainerEngine::Docker, ContainerEngine::Podman]
            .into_iter()
            .filter_map(|engine| Some((engine, context.local_work.image_store(engine)?.find_data_root()?)))
            .collect();
        let check = move || {
            let (mut histories, mut memory) = kept.unwrap_or_else(|| {
                (disks::DiskHistories::load(&layout), warns.then(memory::MemoryWatch::open))
            });
            let measured = histories.measure(&layout, engines, wall_now());
            let shortage = memory.as_mut().and_then(|memory| memory.check(&usage));
            ((histories, memory), measured, shortage)
        };
        let Ok((watches, mut measured, memory)) = tokio::task::spawn_blocking(check).await else { return };
        kept = Some(watches);
        *lock(&context.local_work.trends.fullest_disk) =
            measured.iter().max_by_key(|disk| disk.fill.used_percent).map(|disk| disk.bytes);
        for disk in &mut measured {
            disk.fill.low_space &= warns;
            disk.fill.low_inodes &= warns;
        }
        if warns && Instant::now() >= trace_check_at {
            untraced = explain_untraced(context.clone()).await;
            trace_check_at = Instant::now() + TRACE_CHECK_INTERVAL;
        }
        let users = survey.update(&context, &measured).await;
        let disks = measured.into_iter().map(|disk| disk.fill).collect();
        *lock(&context.disks.room) = Arc::new(HostRoom { disks, users, memory, untraced: untraced.clone() });
    }
}

async fn explain_untraced(context: Arc<NodeContext>) -> Option<String> {
    let check = move || {
        let work = &context.local_work;
        // A new node may have no folder for state yet.
        let folder =
            OpenFolder::open(&work.layout.state_root()).or_else(|_| OpenFolder::open(work.layout.root()));
        work.tracker.explain_untraced(&folder.ok()?).map(|why| why.to_string())
    };
    tokio::task::spawn_blocking(check).await.ok()?
}
