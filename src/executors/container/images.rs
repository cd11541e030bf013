//! Provides the one image that a version means: from the engine, from its registry, or from another node's engine.

use std::sync::Arc;
use std::time::Duration;

use bollard::auth::DockerCredentials;
use bollard::models::ImageInspect;
use bollard::query_parameters::{ImportImageOptions, InspectImageOptions, TagImageOptions};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use quorate_host::lock::lock;
use quorate_host::ports::{
    HeldImage, HeldLayers, ImageArchive, ImageSources, ImageStore, PrepareProgress, RegistryLogins,
};
use quorate_model::ids::NodeId;
use quorate_model::image::{ImageRemoval, LOGINS_SECRET, StoredImage, WantedImage};
use quorate_model::spec::{ContainerEngine, PullPolicy};

use super::engine_access::{ReachableEngine, engine_name};
use super::errors::{describe_error, http_status};
use super::image_layers::{TRANSFER_TIMEOUT, list_images};
use super::image_tags::{COPIES_REPOSITORY, list_stored, name_own_repository, name_pull_mark, remove_tags};
use super::{ContainerShared, credentials, pull};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const NO_OWNER: &str = "the node does not know its cluster yet";
const MAX_TAG_BYTES: usize = 128;

/// The reference under which a registry has the image; `None` if it was built on a host.
fn name_in_registry(image: &WantedImage) -> Option<String> {
    match (image.digest(), image.id()) {
        (Some(digest), _) => Some(format!("{}@{digest}", image.repository())),
        (None, Some(_)) => None,
        (None, None) => Some(pull::with_default_tag(&image.name)),
    }
}

fn is_build(image: &WantedImage) -> bool {
    name_in_registry(image).is_none()
}

/// The tag that keeps the image in an engine.
fn name_copy(image: &WantedImage, repository: &str) -> Option<String> {
    match image.digest().or(image.id()) {
        Some(digest) => {
            let tag: String = digest.replace(':', "-").chars().take(MAX_TAG_BYTES).collect();
            Some(format!("{repository}:{tag}"))
        }
        None => name_in_registry(image),
    }
}

/// The references that may name the image in an engine. A recorded image is never looked up by its tag.
fn list_references(image: &WantedImage, own: Option<&str>) -> Vec<String> {
    if image.pin.is_none() && image.digest().is_none() {
        return vec![image.name.clone()];
    }
    let copies = own.into_iter().chain([COPIES_REPOSITORY]).filter_map(|it| name_copy(image, it));
    name_in_registry(image).into_iter().chain(image.id().map(str::to_owned)).chain(copies).collect()
}

/// Returns the image if the engine has it, with the reference that names it there. A recorded image gets its tag.
async fn locate_and_tag(
    reached: &ReachableEngine,
    image: &WantedImage,
    own: Option<&str>,
) -> Result<Option<(String, HeldImage)>, String> {
    for reference in list_references(image, own) {
        let found = match reached.docker.inspect_image(&reference, None::<InspectImageOptions>).await {
            Ok(found) => found,
            Err(error) if http_status(&error) == Some(404) => continue,
            Err(error) => return Err(describe_error(&error)),
        };
        let missing_tag = own
            .and_then(|own| name_copy(image, own))
            .filter(|tag| image.pin.is_some() && !found.repo_tags.iter().flatten().any(|known| known == tag));
        // The image can run without the tag, and the next look tries again.
        if let Some(tag) = missing_tag
            && let Err(error) = add_tag(reached, &reference, &tag).await
        {
            tracing::warn!(error, "{} cannot be tagged, so a prune may remove it", image.name);
        }
        return Ok(Some((reference, describe_image(image, found))));
    }
    Ok(None)
}

fn describe_image(image: &WantedImage, found: ImageInspect) -> HeldImage {
    let repository = credentials::full_repository(&image.name);
    let digests = found.repo_digests.unwrap_or_default();
    let own = digests.iter().find(|known| credentials::full_repository(known) == repository);
    let digest = own.and_then(|known| known.split_once('@')).map(|(_, digest)| digest.to_owned());
    let created = found.created.and_then(|at| at.parse::<jiff::Timestamp>().ok());
    HeldImage {
        // On Docker's containerd store, the ID is the digest.
        has_unproven_digest: image.engine == ContainerEngine::Podman || digest == found.id,
        id: found.id.unwrap_or_default(),
        digest,
        created: created.map_or(0, jiff::Timestamp::as_second),
        layers: found.root_fs.and_then(|root| root.layers).unwrap_or_default(),
    }
}

async fn add_tag(reached: &ReachableEngine, reference: &str, name: &str) -> Result<(), String> {
    let (repository, tag) = name.rsplit_once(':').ok_or("the name has no tag")?;
    let options = TagImageOptions { repo: Some(repository.to_owned()), tag: Some(tag.to_owned()) };
    reached.docker.tag_image(reference, Some(options)).await.map_err(|error| describe_error(&error))
}

/// Pulls the image, and marks it as this node's if the engine did not have it before.
async fn pull_and_mark(
    reached: &ReachableEngine,
    name: &str,
    reference: &str,
    login: Result<DockerCredentials, String>,
    own: Option<&str>,
    report_progress: PrepareProgress<'_>,
) -> Result<(), String> {
    let before = if own.is_some() { list_images(reached).await.ok() } else { None };
    pull::pull_image(reached, name, reference, login, report_progress).await?;
    let Some((own, before)) = own.zip(before) else { return Ok(()) };
    let Ok(found) = reached.docker.inspect_image(reference, None::<InspectImageOptions>).await else {
        return Ok(());
    };
    let id = found.id.unwrap_or_default();
    if before.iter().any(|known| known.id == id) {
        return Ok(());
    }
    // A tag that a user had already stays the user's, although the pull has moved it.
    let tags = found.repo_tags.unwrap_or_default();
    let new_tag = tags.first().filter(|tag| {
        let is_of_user = before.iter().any(|known| {
            let names = known.repo_tags.as_deref().unwrap_or_default();
            names.contains(*tag) && !names.contains(&name_pull_mark(own, &known.id, tag))
        });
        tags.len() == 1 && !reference.contains('@') && !is_of_user
    });
    let mark = name_pull_mark(own, &id, new_tag.unwrap_or(&id));
    if let Err(error) = add_tag(reached, &id, &mark).await {
        tracing::warn!(error, "{name} cannot be tagged, so it will stay when it is no longer needed");
    }
    Ok(())
}

impl ContainerShared {
    fn find_own_repository(&self) -> Option<String> {
        Some(name_own_repository(&self.sources.get()?.name_owner()?))
    }

    pub(super) async fn locate_image(
        &self,
        reached: &ReachableEngine,
        image: &WantedImage,
    ) -> Result<Option<(String, HeldImage)>, String> {
        let own = self.find_own_repository();
        locate_and_tag(reached, image, own.as_deref()).await
    }

    /// Provides the image for a start. Only a tag that no deploy has resolved is pulled again for `pull: always`.
    pub(super) async fn ensure_image(
        &self,
        reached: &ReachableEngine,
        image: &WantedImage,
        report_progress: PrepareProgress<'_>,
    ) -> Result<(), String> {
        if image.pull == PullPolicy::Always && image.pin.is_none() {
            return self.pull_image(reached, image, report_progress).await;
        }
        self.fetch_missing(reached, image, report_progress).await
    }

    async fn fetch_missing(
        &self,
        reached: &ReachableEngine,
        image: &WantedImage,
        report_progress: PrepareProgress<'_>,
    ) -> Result<(), String> {
        if self.locate_image(reached, image).await?.is_some() {
            return Ok(());
        }
        let can_pull = image.pull != PullPolicy::Never && !is_build(image);
        report_progress(format!("{} {}", if can_pull { "pulls" } else { "copies" }, image.name));
        let turn = self.find_fetch_turn(image);
        let _turn = turn.lock().await;
        if self.locate_image(reached, image).await?.is_some() {
            return Ok(());
        }
        let engine = engine_name(reached.engine);
        let name = &image.name;
        let mut why = if can_pull {
            let Err(why) = self.pull_image(reached, image, report_progress).await else { return Ok(()) };
            why
        } else if let Some(pin) = image.pin.as_ref().filter(|pin| pin.digest.is_none()) {
            format!(
                "spec.image: {name} ({}) is from no registry, and no node that answers can provide it; build it again on a node, and deploy with --pull",
                pin.format_short()
            )
        } else {
            format!(
                "spec.image: {engine} has no image {name} and pull is never; run `{engine} pull {name}` on this node, or set pull: missing"
            )
        };
        let Some(sources) = self.sources.get() else { return Err(why) };
        let mut failure = None;
        let mut holders = sources.find_holders(image).await;
        // Only another node can provide a recorded build, and an engine that does not answer has not denied having it.
        while let Some(node) = holders.silent.first().filter(|_| holders.found.is_empty() && is_build(image))
        {
            report_progress(format!(
                "waits for {engine} on {node}, which may have {name} and does not answer"
            ));
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            if self.locate_image(reached, image).await?.is_some() {
                return Ok(());
            }
            holders = sources.find_holders(image).await;
        }
        for (node, held) in holders.found {
            let sources = sources.as_ref();
            let layers = self.layers.find_held(reached, &held.layers, sources.locate_scratch()).await;
            let mut outcome =
                copy_image(reached, sources, &node, image, &held, &layers, report_progress).await;
            if let Err(error) = &outcome
                && layers != HeldLayers::Nothing
            {
                tracing::info!(%error, "the new layers of {name} were not loaded, so all are copied");
                outcome =
                    copy_image(reached, sources, &node, image, &held, &HeldLayers::Nothing, report_progress)
                        .await;
            }
            match outcome {
                Ok(()) => return Ok(()),
                Err(error) => failure = Some(format!("; {node} has it, but the copy failed: {error}")),
            }
        }
        why.extend(failure);
        Err(why)
    }

    /// Fetches of one image take turns, so that several instances do not copy it at once.
    fn find_fetch_turn(&self, image: &WantedImage) -> Arc<tokio::sync::Mutex<()>> {
        let mut turns = lock(&self.fetch_turns);
        turns.retain(|_, turn| turn.strong_count() > 0);
        let known = turns.entry(list_references(image, None)).or_default();
        let turn = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&turn);
        turn
    }

    async fn pull_image(
        &self,
        reached: &ReachableEngine,
        image: &WantedImage,
        report_progress: PrepareProgress<'_>,
    ) -> Result<(), String> {
        let reference = name_in_registry(image).unwrap_or_else(|| image.name.clone());
        let login = self.find_login(&image.name, RegistryLogins::All).await;
        let own = self.find_own_repository();
        pull_and_mark(reached, &image.name, &reference, login, own.as_deref(), report_progress).await
    }

    /// Returns the login for the image's registry, the cluster's before this node's own, or why there is none.
    async fn find_login(&self, name: &str, logins: RegistryLogins) -> Result<DockerCredentials, String> {
        let secret = match self.sources.get() {
            Some(sources) => sources.read_logins().await,
            None => Ok(None),
        };
        let of_cluster = secret.and_then(|text| {
            text.map(|text| credentials::find_in_secret(&text, self.engine, name)).transpose()
        });
        let problem = match of_cluster {
            Ok(Some(Some(login))) => return Ok(login),
            Ok(Some(None)) => Some(format!("the secret {LOGINS_SECRET} has none for this registry")),
            Ok(None) => None,
            Err(why) => Some(format!("the secret {LOGINS_SECRET} cannot be read: {why}")),
        };
        if logins == RegistryLogins::OfCluster {
            return Err(problem.unwrap_or_else(|| format!("there is no secret {LOGINS_SECRET}")));
        }
        let own = credentials::find_credentials(&self.access.credential_files, self.engine, name).await;
        own.map_err(|why| match problem {
            Some(problem) => format!("{problem}, and {why}"),
            None => why,
        })
    }

    async fn read_digest(&self, image: &WantedImage, logins: RegistryLogins) -> Result<String, String> {
        let reached = self.reachable_engine().await?;
        let reference = name_in_registry(image).ok_or("it is from no registry")?;
        let login = self.find_login(&image.name, logins).await;
        let digest = match reached.engine {
            ContainerEngine::Docker => {
                let found = reached.docker.inspect_registry_image(&reference, login.ok()).await;
                found.map_err(|error| describe_error(&error))?.descriptor.digest
            }
            // Podman's API tells a digest only after a pull. That pull continues if the caller stops waiting.
            ContainerEngine::Podman => {
                let image = image.clone();
                let own = self.find_own_repository();
                let pull = tokio::spawn(async move {
                    pull_and_mark(&reached, &image.name, &reference, login, own.as_deref(), &|_| {}).await?;
                    locate_and_tag(&reached, &image, own.as_deref()).await
                });
                pull.await.map_err(|error| error.to_string())??.and_then(|(_, held)| held.digest)
            }
        };
        digest.ok_or_else(|| "the registry named no digest".to_owned())
    }
}

/// Streams an image from another node's engine into this one. Docker's two stores hash different parts of an image for
/// its ID, so the copy is recognised by its layers and its time of creation.
async fn copy_image(
    reached: &ReachableEngine,
    sources: &dyn ImageSources,
    node: &NodeId,
    image: &WantedImage,
    original: &HeldImage,
    held: &HeldLayers,
    report_progress: PrepareProgress<'_>,
) -> Result<(), String> {
    let own = name_own_repository(&sources.name_owner().ok_or(NO_OWNER)?);
    let words = format!("copies {} from {node}", image.name);
    report_progress(words.clone());
    let (received, total) = tokio::sync::watch::channel(0_usize);
    let archive = sources.open_archive(node, image, &original.id, held).await?;
    let archive = archive.inspect_ok(move |bytes| received.send_modify(|sum| *sum += bytes.len()));
    let docker = reached.docker.clone().with_timeout(TRANSFER_TIMEOUT);
    let options = ImportImageOptions { quiet: true, platform: None };
    let body = bollard::body_try_stream(archive.map_err(std::io::Error::other));
    let mut events = docker.import_image(options, body, None).boxed();
    let mut output = String::new();
    let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
    loop {
        tokio::select! {
            event = events.next() => match event {
                Some(Ok(event)) => output.extend(event.stream),
                Some(Err(error)) => return Err(describe_error(&error)),
                None => break,
            },
            _ = ticks.tick() => {
                let mebibytes = *total.borrow() >> 20;
                report_progress(format!("{words}: {mebibytes} MiB"));
            }
        }
    }
    let named = output.split_whitespace().filter(|word| word.starts_with("sha256:"));
    let ids: Vec<&str> = std::iter::once(original.id.as_str()).chain(named).collect();
    for id in ids {
        let Ok(found) = docker.inspect_image(id, None::<InspectImageOptions>).await else { continue };
        let copy = describe_image(image, found);
        if id == original.id || (copy.layers == original.layers && copy.created == original.created) {
            let bytes = *total.borrow();
            tracing::info!("copied {} from {node}: {bytes} bytes", image.name);
            return add_tag(reached, id, &name_copy(image, &own).ok_or("the image has no name")?).await;
        }
    }
    Err(format!("the engine has loaded no image with the layers of {}", original.id))
}

impl ImageStore for ContainerShared {
    fn connect_sources(&self, sources: Arc<dyn ImageSources>) {
        self.sources.get_or_init(|| sources);
    }

    fn find_image<'a>(&'a self, image: &'a WantedImage) -> BoxFuture<'a, Result<Option<HeldImage>, String>> {
        async move { Ok(self.locate_image(&*self.reachable_engine().await?, image).await?.map(|(_, held)| held)) }
            .boxed()
    }

    fn ask_registry<'a>(
        &'a self,
        image: &'a WantedImage,
        logins: RegistryLogins,
    ) -> BoxFuture<'a, Result<String, String>> {
        self.read_digest(image, logins).boxed()
    }

    fn fetch_image<'a>(
        &'a self,
        image: &'a WantedImage,
        report_progress: PrepareProgress<'a>,
    ) -> BoxFuture<'a, Result<(), String>> {
        async move { self.fetch_missing(&*self.reachable_engine().await?, image, report_progress).await }
            .boxed()
    }

    fn list_stored_images(&self) -> BoxFuture<'_, Result<Vec<StoredImage>, String>> {
        async move {
            let own = self.find_own_repository().ok_or(NO_OWNER)?;
            list_stored(&*self.reachable_engine().await?, &own).await
        }
        .boxed()
    }

    fn remove_image<'a>(&'a self, removal: &'a ImageRemoval) -> BoxFuture<'a, Result<(), String>> {
        async move { remove_tags(&*self.reachable_engine().await?, removal).await }.boxed()
    }

    fn export_image<'a>(
        &'a self,
        id: &'a str,
        held: &'a HeldLayers,
    ) -> BoxFuture<'a, Result<ImageArchive, String>> {
        async move {
            // The ID becomes part of a path. An archive that is made by ID has no tags, so it replaces none.
            let digits = id.strip_prefix("sha256:").unwrap_or(id);
            if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
                return Err("this is not the ID of an image".to_owned());
            }
            let reached = self.reachable_engine().await?;
            let folder = self.sources.get().and_then(|sources| sources.locate_scratch());
            Ok(self.layers.export(&reached, id, held, folder).await)
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::image::ImagePin;

    use super::*;

    fn list(name: &str, digest: Option<&str>, id: Option<&str>) -> Vec<String> {
        let pin =
            ImagePin { digest: digest.map(str::to_owned), id: id.map(str::to_owned), is_pullable: false };
        let pin = digest.or(id).map(|_| pin);
        let name = name.to_owned();
        list_references(
            &WantedImage { engine: ContainerEngine::Docker, name, pull: PullPolicy::Missing, pin },
            None,
        )
    }

    #[test]
    fn a_recorded_image_is_never_looked_up_by_its_tag() {
        assert_eq!(list("here:5000/web", None, None), ["here:5000/web"]);
        assert_eq!(list("web:1", None, Some("sha256:b")), ["sha256:b", "localhost/quorate-copy:sha256-b"]);
        assert_eq!(
            list("here:5000/web:1", Some("sha256:a"), Some("sha256:b")),
            ["here:5000/web@sha256:a", "sha256:b", "localhost/quorate-copy:sha256-a"]
        );
        assert_eq!(list("web:1@sha256:a", None, None), ["web@sha256:a", "localhost/quorate-copy:sha256-a"]);
    }
}
