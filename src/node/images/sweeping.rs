//! Removes the images that no remembered version needs any more, as `quorate_reconcile::unused_images` decides.

use std::sync::Arc;
use std::time::Duration;

use quorate_host::ports::ImageStore;
use quorate_host::system::{boot_now, wall_now};
use quorate_model::image::WantedImage;
use quorate_model::spec::ContainerEngine;
use quorate_model::units::{BootMs, Millis};
use quorate_reconcile::unused_images::UnusedImages;
use tokio::time::{sleep, timeout};

use super::peers::find_needed_images;
use crate::context::NodeContext;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// An agent has to ask another node, and a cluster may have very many agents.
const AGENT_CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// Containers end and builds grow old without a change of State.
const SWEEP_INTERVAL: Millis = Millis(300_000);
const RETRY_INTERVAL: Millis = Millis(30_000);
const SWEEP_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) async fn sweep_images(context: Arc<NodeContext>) {
    tokio::join!(
        keep_sweeping(&context, ContainerEngine::Docker),
        keep_sweeping(&context, ContainerEngine::Podman)
    );
}

async fn keep_sweeping(context: &NodeContext, engine: ContainerEngine) {
    let Some(store) = context.local_work.image_store(engine) else { return };
    let mut unused = UnusedImages::default();
    let mut swept_for: Vec<WantedImage> = Vec::new();
    let mut due = boot_now() + SWEEP_INTERVAL;
    loop {
        let is_agent = context.applied_state().scope.is_some();
        sleep(if is_agent { AGENT_CHECK_INTERVAL } else { CHECK_INTERVAL }).await;
        if !context.local_work.is_engine_usable(engine) {
            continue;
        }
        let Some(needed) = find_needed_images(context, engine).await else { continue };
        if needed == swept_for && boot_now() < due {
            continue;
        }
        let outcome =
            timeout(SWEEP_TIMEOUT, sweep_engine(context, engine, store, &needed, &mut unused)).await;
        due = match outcome.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(next) => next,
            Err(error) => {
                tracing::info!(%error, "unused images cannot be looked for now");
                boot_now() + RETRY_INTERVAL
            }
        };
        swept_for = needed;
    }
}

/// Returns when the next sweep is due.
async fn sweep_engine(
    context: &NodeContext,
    engine: ContainerEngine,
    store: &dyn ImageStore,
    needed: &[WantedImage],
    unused: &mut UnusedImages,
) -> Result<BootMs, String> {
    let stored = store.list_stored_images().await?;
    let sweep = unused.plan_sweep(needed, &stored, boot_now(), wall_now());
    for image in &sweep.to_tag {
        store.find_image(image).await?;
    }
    for removal in &sweep.to_remove {
        // A removal can take seconds, in which a deploy may build the next image again, or come to need it.
        let stored = store.list_stored_images().await?;
        let fresh = unused.plan_sweep(needed, &stored, boot_now(), wall_now());
        let Some(removal) = fresh.to_remove.iter().find(|it| it.id == removal.id) else { continue };
        if find_needed_images(context, engine).await.as_deref() != Some(needed) {
            return Ok(boot_now());
        }
        match store.remove_image(removal).await {
            Ok(()) => tracing::info!("gave up the image {}, which no remembered version needs", removal.id),
            Err(error) => tracing::warn!(%error, "the unused image {} cannot be removed", removal.id),
        }
    }
    let routine = boot_now() + SWEEP_INTERVAL;
    Ok(sweep.next_at.map_or(routine, |next| next.min(routine)))
}
