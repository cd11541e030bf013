//! Keeps an instance serving after its stop order, for as long as it may still get requests.
//!
//! Delaying is safe: nothing relies on a stop before it is reported, and the guard's deadline still applies.

use std::time::Duration;

use quorate_host::network::SocketUse;
use quorate_model::ids::SlotId;
use quorate_model::observation::InstanceReport;
use quorate_model::units::Millis;
use quorate_state::Callers;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::find_linger;
use crate::context::NodeContext;

const LOOK_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn await_last_requests(context: &NodeContext, slot: &SlotId) {
    let began = Instant::now();
    let report = context.local_work.instances.as_ref().and_then(|instances| instances.find_slot(slot));
    // Only the health at the order counts, because an instance that fails its check later may still have requests.
    let Some(instance) = report.and_then(|report| report.instance).filter(InstanceReport::is_healthy) else {
        return;
    };
    let pid = instance.pid;
    let mut last_use = None;
    let mut last_caller = began;
    let is_over = |callers| began.elapsed() >= Duration::from_millis(find_linger(context, slot, callers).0);
    while !is_over(Callers::Unknown) {
        let found = spawn_blocking(move || SocketUse::of_container(pid?)).await.unwrap_or_default();
        let callers = match found {
            None | Some(SocketUse::OtherListener) => Callers::Unknown,
            Some(SocketUse::NoListener) => Callers::Impossible,
            Some(SocketUse::Tcp { open, .. }) => {
                if open > 0 || found != last_use {
                    last_caller = Instant::now();
                }
                Callers::AbsentFor(Millis(last_caller.elapsed().as_millis() as u64))
            }
        };
        if is_over(callers) {
            return;
        }
        last_use = found;
        sleep(LOOK_INTERVAL).await;
    }
}
