//! Keeps the names of services current: for this host if the node owns it, and for the agents that ask.

mod host_keeper;
mod surveys;

use std::sync::Arc;
use std::time::Duration;

use quorate_host::system::boot_now;
use quorate_reconcile::names::map_names;
use tokio::time::{Instant, sleep, timeout};

use self::host_keeper::{HostKeeper, give_host_back};
use crate::context::NodeContext;

/// How soon a flushed table or a rewritten hosts file is noticed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(200);

pub(crate) async fn keep_names(context: Arc<NodeContext>) {
    let board = &context.names;
    let mut requests = board.requested.subscribe();
    let mut keeper = None;
    if board.owns_host {
        keeper = Some(HostKeeper::start(&context).await);
    } else if context.options.config.keeps_names == Some(false) {
        give_host_back(&context.options.data_dir).await;
    }
    loop {
        let request = *requests.borrow_and_update();
        let began = Instant::now();
        if !context.options.config.agent && (board.owns_host || board.map.receiver_count() > 0) {
            let context = context.clone();
            drop(tokio::task::spawn_blocking(move || update_map(&context)).await);
        }
        let pause = (began.elapsed() * 4).clamp(MIN_PAUSE, MAX_PAUSE);
        if let Some(keeper) = &mut keeper {
            keeper.update_host(&context).await;
        }
        board.finished.send_replace(request);
        sleep(pause).await;
        let _ =
            timeout(if board.owns_host { CHECK_INTERVAL } else { Duration::MAX }, requests.changed()).await;
    }
}

fn update_map(context: &NodeContext) {
    let state = context.applied_state();
    let observed = context.observe_cluster(&state, boot_now());
    let known = context.names.map.borrow().clone();
    if let Some(map) = map_names(&state, &context.open_catalogue(&state, &observed), &known) {
        if known.entries.is_empty() && !map.entries.is_empty() {
            context.wakeups.early_heartbeat.notify_one();
        }
        context.names.map.send_replace(Arc::new(map));
    }
}
