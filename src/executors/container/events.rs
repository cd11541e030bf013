//! Watches an engine's events for Quorate's containers, so that an exit is noticed immediately. The next sync catches
//! events that were missed while disconnected.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bollard::query_parameters::EventsOptions;
use futures::StreamExt;
use tokio::time::sleep;

use super::ContainerShared;
use crate::container::labels::OWNER_LABEL;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Watches events until the future is dropped.
pub(super) async fn watch_events(shared: Arc<ContainerShared>) {
    loop {
        if let Ok(engine) = shared.reachable_engine().await {
            let filters = [("type", "container"), ("label", OWNER_LABEL)]
                .map(|(name, value)| (name.to_owned(), vec![value.to_owned()]));
            let options = EventsOptions { filters: Some(HashMap::from(filters)), ..EventsOptions::default() };
            let mut events = engine.docker.events(Some(options));
            // Events from before this moment were missed.
            shared.notify_change();
            while let Some(Ok(event)) = events.next().await {
                if event.action.as_deref().is_some_and(is_state_change) {
                    shared.notify_change();
                }
            }
            shared.disconnections.fetch_add(1, Ordering::SeqCst);
        }
        sleep(RETRY_DELAY).await;
    }
}

/// True if the event reports that a container started, exited, was removed or changed health.
fn is_state_change(action: &str) -> bool {
    ["start", "die", "died", "oom", "destroy", "remove", "health_status"]
        .iter()
        .any(|one| action == *one || action.strip_prefix(one).is_some_and(|rest| rest.starts_with(':')))
}
