//! Pulls an image, and reports the progress.

use std::collections::BTreeMap;

use bollard::auth::DockerCredentials;
use bollard::models::CreateImageInfo;
use bollard::query_parameters::{CreateImageOptions, InspectImageOptions};
use futures::StreamExt;
use quorate_host::ports::PrepareProgress;
use quorate_model::image::LOGINS_SECRET;
use quorate_model::spec::ContainerEngine;

use super::credentials;
use crate::container::engine_access::ReachableEngine;
use crate::container::errors;

/// Pulls `reference`. Messages call it `image`, as the service file does. A public image needs no login, so the reason
/// for a missing one matters only if the pull fails.
pub(super) async fn pull_image(
    reached: &ReachableEngine,
    image: &str,
    reference: &str,
    login: Result<DockerCredentials, String>,
    report_progress: PrepareProgress<'_>,
) -> Result<(), String> {
    report_progress(format!("pulls {image}"));
    let options =
        CreateImageOptions { from_image: Some(reference.to_owned()), ..CreateImageOptions::default() };
    let describe_failure =
        |why: &str| describe_pull_failure(image, why, login.as_ref().err().map(String::as_str));
    let mut events = reached.docker.create_image(Some(options), None, login.clone().ok());
    let mut progress = PullProgress::new(reached.engine);
    let mut last_reported = String::new();
    while let Some(event) = events.next().await {
        let event = event.map_err(|error| describe_failure(&errors::describe_error(&error)))?;
        if let Some(why) = event.error_detail.as_ref().and_then(|detail| detail.message.as_deref()) {
            return Err(describe_failure(why));
        }
        progress.record_layer(&event);
        let message = progress.describe_pull(image);
        if message != last_reported {
            report_progress(message.clone());
            last_reported = message;
        }
    }
    // An engine may end its response without reporting an error, so check that the image now exists.
    reached
        .docker
        .inspect_image(reference, None::<InspectImageOptions>)
        .await
        .map_err(|error| describe_failure(&errors::describe_error(&error)))?;
    Ok(())
}

fn describe_pull_failure(image: &str, why: &str, missing_login: Option<&str>) -> String {
    let registry = credentials::image_registry(image);
    let why = why.trim();
    let words =
        ["denied", "unauthorized", "authentication", "auth credentials", "forbidden", "failed to authorize"];
    let denied = words.iter().any(|word| why.to_lowercase().contains(word));
    let remedy = if let Some(cause) = missing_login.filter(|_| denied) {
        format!(
            "no login was sent: {cause}; log in to {registry} as the node's account, or store a login in the secret {LOGINS_SECRET}"
        )
    } else if denied {
        format!(
            "the node's login was refused; log in to {registry} again as the node's account, update the secret {LOGINS_SECRET} if it has that login, or check the image's name"
        )
    } else {
        format!(
            "see that the name is right and that {registry} can be reached from this node, or load the image by hand"
        )
    };
    format!("spec.image: {image} cannot be pulled: {why}; {remedy}")
}

/// Adds `:latest` if there is no tag or digest. Otherwise an engine would pull every tag.
pub(super) fn with_default_tag(image: &str) -> String {
    let last = image.rsplit('/').next().unwrap_or(image);
    if last.contains([':', '@']) { image.to_owned() } else { format!("{image}:latest") }
}

#[derive(Default)]
struct ImageLayer {
    done: bool,
    current: u64,
    total: u64,
}

struct PullProgress {
    /// The status with which the engine reports a finished layer.
    last_word: &'static str,
    layers: BTreeMap<String, ImageLayer>,
}

impl PullProgress {
    fn new(engine: ContainerEngine) -> Self {
        let last_word = match engine {
            ContainerEngine::Docker => "pull complete",
            // Podman unpacks a layer while downloading it.
            ContainerEngine::Podman => "download complete",
        };
        Self { last_word, layers: BTreeMap::new() }
    }

    fn record_layer(&mut self, event: &CreateImageInfo) {
        let (Some(id), Some(status)) = (event.id.as_deref(), event.status.as_deref()) else { return };
        let status = status.to_lowercase();
        let of_layer = [
            "pulling fs layer",
            "waiting",
            "downloading",
            "verifying",
            "download complete",
            "extracting",
            "pull complete",
            "already exists",
            "copying blob",
        ];
        if !of_layer.iter().any(|word| status.contains(word)) {
            return;
        }
        // Podman finally reports the image itself as if it were another layer.
        if status.contains(self.last_word) && !self.layers.contains_key(id) {
            return;
        }
        let layer = self.layers.entry(id.to_owned()).or_default();
        layer.done |= status.contains(self.last_word) || status.contains("already exists");
        if status.contains("downloading")
            && let Some(detail) = &event.progress_detail
        {
            let whole = |number: Option<i64>| number.and_then(|number| u64::try_from(number).ok());
            layer.current = whole(detail.current).unwrap_or(layer.current);
            layer.total = whole(detail.total).unwrap_or(layer.total).max(layer.current);
        }
        if layer.done || status.contains("download complete") {
            layer.current = layer.total;
        }
    }

    fn describe_pull(&self, image: &str) -> String {
        if self.layers.is_empty() {
            return format!("pulls {image}");
        }
        let all = self.layers.len();
        let done = self.layers.values().filter(|layer| layer.done).count();
        let bytes = |of: fn(&ImageLayer) -> u64| {
            self.layers.values().map(of).sum::<u64>() as f64 / f64::from(1 << 20)
        };
        let current = bytes(|layer| layer.current);
        let total = bytes(|layer| layer.total);
        let at = (done + 1).min(all);
        format!("pulls {image}: layer {at} of {all}, {current:.1} of {total:.1} MiB")
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::ProgressDetail;

    use super::*;

    fn news(id: &str, status: &str, progress: Option<(i64, i64)>) -> CreateImageInfo {
        CreateImageInfo {
            id: Some(id.to_owned()),
            status: Some(status.to_owned()),
            progress_detail: progress
                .map(|(current, total)| ProgressDetail { current: Some(current), total: Some(total) }),
            ..CreateImageInfo::default()
        }
    }

    #[test]
    fn progress_counts_layers_and_their_bytes() {
        let mut progress = PullProgress::new(ContainerEngine::Docker);
        progress.record_layer(&news("1", "Pulling from library/busybox", None));
        assert_eq!(progress.describe_pull("busybox:1"), "pulls busybox:1");
        for id in ["a", "b", "c"] {
            progress.record_layer(&news(id, "Pulling fs layer", None));
        }
        progress.record_layer(&news("a", "Downloading", Some((4 << 20, 8 << 20))));
        progress.record_layer(&news("b", "Downloading", Some((1 << 19, 1 << 20))));
        assert_eq!(progress.describe_pull("busybox:1"), "pulls busybox:1: layer 1 of 3, 4.5 of 9.0 MiB");
        progress.record_layer(&news("a", "Pull complete", None));
        progress.record_layer(&news("c", "Already exists", None));
        assert_eq!(progress.describe_pull("busybox:1"), "pulls busybox:1: layer 3 of 3, 8.5 of 9.0 MiB");
    }

    #[test]
    fn podman_is_through_with_a_layer_when_it_has_come() {
        let mut progress = PullProgress::new(ContainerEngine::Podman);
        for id in ["a", "b"] {
            progress.record_layer(&news(id, "Pulling fs layer", None));
        }
        progress.record_layer(&news("a", "Downloading", Some((1 << 20, 1 << 20))));
        progress.record_layer(&news("a", "Download complete", None));
        assert_eq!(progress.describe_pull("busybox:1"), "pulls busybox:1: layer 2 of 2, 1.0 of 1.0 MiB");
        progress.record_layer(&news("b", "Download complete", None));
        progress.record_layer(&news("0123456789ab", "Download complete", None));
        assert_eq!(progress.describe_pull("busybox:1"), "pulls busybox:1: layer 2 of 2, 1.0 of 1.0 MiB");
        assert!(progress.layers.values().all(|layer| layer.done));
    }

    #[test]
    fn an_image_without_a_tag_is_the_latest() {
        assert_eq!(with_default_tag("here:5000/a/b"), "here:5000/a/b:latest");
        assert_eq!(with_default_tag("a:1"), "a:1");
        assert_eq!(with_default_tag("a@sha256:0"), "a@sha256:0");
    }
}
