//! Records in each deployed container service which image its tag names. Nodes find that out, not the client, so it
//! works from any client and from a machine without an engine.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join_all, select_ok};
use quorate_host::ports::{HeldImage, RegistryLogins};
use quorate_model::ids::NodeId;
use quorate_model::image::{ImagePin, WantedImage};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{PullPolicy, ServiceSpec};
use quorate_state::State;
use tokio::time::timeout;

use super::peers::{SurveyedEngine, ask_registry, survey_engines};
use crate::context::NodeContext;

/// The cockpit waits 15 s for the answer to a deploy.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(8);
/// So many nodes try their own logins if the cluster's do not help.
const MAX_LOGIN_NODES: usize = 8;

/// A tag to resolve.
#[derive(Clone, PartialEq)]
struct TagLookup {
    /// Has no pin.
    image: WantedImage,
    /// What the same tag named at an earlier deploy.
    recorded: Option<ImagePin>,
    /// Where the service runs this tag without a record. A mere edit must not change the image under its data.
    runs_on: Vec<NodeId>,
    /// True if the registry is asked even though a node has the tag.
    is_refresh: bool,
}

struct ResolvedTag {
    pin: ImagePin,
    /// Why a refresh has not taken the registry's image, where an operator may expect that.
    note: Option<String>,
}

enum PinSource {
    Keep(Option<ImagePin>),
    Resolve(TagLookup),
}

/// Returns the specs with their images recorded, and notes for the operator. With `pull`, tags that an earlier deploy
/// has resolved are resolved again.
pub(crate) async fn pin_images(
    context: &NodeContext,
    state: &State,
    mut specs: Vec<Arc<ServiceSpec>>,
    pull: bool,
) -> (Vec<Arc<ServiceSpec>>, Vec<String>) {
    let mut notes = Vec::new();
    if state.check_level(FeatureLevel::V0_11).is_err() {
        let release = FeatureLevel::V0_11.first_release();
        notes.extend(pull.then(|| format!("--pull has no effect until every node runs release {release}")));
        return (specs, notes);
    }
    let sources: Vec<PinSource> = specs.iter().map(|spec| choose_source(state, &specs, spec, pull)).collect();
    // Services with the same tag share one answer.
    let mut lookups: Vec<TagLookup> = Vec::new();
    for source in &sources {
        if let PinSource::Resolve(lookup) = source
            && !lookups.contains(lookup)
        {
            lookups.push(lookup.clone());
        }
    }
    let resolutions: Vec<_> = lookups.iter().map(|lookup| resolve_tag(context, lookup)).collect();
    let outcomes = join_all(resolutions).await;
    for (lookup, outcome) in lookups.iter().zip(&outcomes) {
        notes.extend(match outcome {
            Ok(resolved) => resolved.note.clone(),
            Err(why) => Some(describe_failure(lookup, why)),
        });
    }
    let mut kept = Vec::new();
    for (spec, source) in specs.iter_mut().zip(sources) {
        let pin = match source {
            PinSource::Keep(pin) => {
                kept.extend(WantedImage::of_service(spec).zip(pin.clone()));
                pin
            }
            PinSource::Resolve(lookup) => {
                let at = lookups.iter().position(|known| *known == lookup);
                let found = at.and_then(|at| Some(outcomes[at].as_ref().ok()?.pin.clone()));
                // The record of an unchanged image stays as it is, since any change to it replaces the instances.
                let is_new =
                    |pin: &ImagePin| lookup.recorded.as_ref().is_none_or(|old| !old.is_same_image(pin));
                found.filter(is_new).or(lookup.recorded)
            }
        };
        if pin.is_some() {
            Arc::make_mut(spec).image_pin = pin.map(Arc::new);
        }
    }
    let hints: Vec<_> = kept.iter().map(|(image, pin)| note_rebuilt_image(context, image, pin)).collect();
    for hint in join_all(hints).await.into_iter().flatten() {
        if !notes.contains(&hint) {
            notes.push(hint);
        }
    }
    (specs, notes)
}

fn choose_source(state: &State, file: &[Arc<ServiceSpec>], spec: &ServiceSpec, pull: bool) -> PinSource {
    // A name with a digest means one image already.
    let Some(image) = WantedImage::of_service(spec).filter(|image| image.digest().is_none()) else {
        return PinSource::Keep(None);
    };
    // Such a job asks for the newest image at each run, and nothing would ever roll a record forward.
    if spec.job.is_some() && image.pull == PullPolicy::Always {
        return PinSource::Keep(None);
    }
    let find_deployed = |spec: &ServiceSpec| {
        let deployed = &state.services.get(&spec.name)?.spec;
        let old = WantedImage::of_service(deployed)?;
        ((old.engine, &old.name) == (image.engine, &image.name)).then_some((deployed, old.pin))
    };
    let is_refresh = pull || image.pull == PullPolicy::Always;
    let (recorded, runs_on) = match find_deployed(spec) {
        // A record would replace the instances of a service from an earlier release, which nothing else does.
        Some((deployed, None)) if !pull && deployed.workload == spec.workload => {
            return PinSource::Keep(None);
        }
        Some((_, None)) => (None, state.claims_of(&spec.name).map(|(_, claim)| claim.node.clone()).collect()),
        Some((_, recorded)) => (recorded, Vec::new()),
        // A worker that is added to a project runs the same image as its server.
        None => (file.iter().find_map(|other| find_deployed(other)?.1), Vec::new()),
    };
    if recorded.is_some() && !is_refresh {
        return PinSource::Keep(recorded);
    }
    PinSource::Resolve(TagLookup { image, recorded, runs_on, is_refresh })
}

async fn resolve_tag(context: &NodeContext, lookup: &TagLookup) -> Result<ResolvedTag, String> {
    let image = &lookup.image;
    let mut engines = survey_engines(context, image).await.engines;
    if engines.is_empty() {
        return Err("no node's engine answers".to_owned());
    }
    drop_unconfirmed_digests(context, image, &mut engines).await;
    if let Some(held) = choose_held_image(context.node_id(), lookup, &engines) {
        let pin = pin_held_image(context, &engines, image, held).await;
        return Ok(ResolvedTag { pin, note: note_kept_build(lookup, held) });
    }
    if image.pull == PullPolicy::Never {
        return Err("no node has it, and pull is never".to_owned());
    }
    if lookup.recorded.as_ref().is_some_and(|pin| pin.digest.is_none())
        && find_newest(&engines, |_| true).is_none()
    {
        return Err(
            "it was built on a node, and no node that answers has the tag now; build it again, or pull it on a node to change to a registry's image".to_owned(),
        );
    }
    let why = match pin_from_registry(context, &engines, image).await {
        Ok(pin) => return Ok(ResolvedTag { pin, note: None }),
        Err(why) => why,
    };
    let Some(held) = find_newest(&engines, |_| true) else { return Err(why) };
    if let Some(recorded) = &lookup.recorded {
        // The tag in an engine may be older than the recorded image, which was pulled by its digest.
        let pinned = WantedImage { pin: Some(recorded.clone()), ..image.clone() };
        let holders = survey_engines(context, &pinned).await.engines;
        // A recorded image that nobody has or can pull is worth less than any other.
        if find_newest(&holders, |_| true)
            .map_or(recorded.is_pullable, |current| current.created >= held.created)
        {
            return Err(why);
        }
    }
    let pin = ImagePin { digest: held.digest.clone(), id: Some(held.id.clone()), is_pullable: false };
    let note = lookup.is_refresh.then(|| {
        let (name, short) = (&image.name, pin.format_short());
        format!("{name} is {short}, the newest image on a node, because the tag cannot be resolved: {why}")
    });
    Ok(ResolvedTag { pin, note })
}

/// Docker's containerd store and Podman do not tell a build from a pulled image that its registry has dropped since.
/// An operator who has just built another image needs no note.
fn note_kept_build(lookup: &TagLookup, held: &HeldImage) -> Option<String> {
    let is_unexpected = match &lookup.recorded {
        Some(recorded) => recorded.id.as_ref() == Some(&held.id),
        None => held.has_unproven_digest,
    };
    let image = &lookup.image;
    (is_unexpected && lookup.is_refresh && held.digest.is_none() && may_be_in_registry(image)).then(|| {
        let (name, engine) = (&image.name, image.engine.executor_kind());
        let why = match held.has_unproven_digest {
            true => "no registry confirms the image on the node, which therefore counts as a build",
            false => "its image was built on a node",
        };
        format!(
            "{name} was not pulled, because {why}; to change to a registry's image, run `{engine} pull {name}` there and deploy with --pull again"
        )
    })
}

/// Podman and a deploy put their builds under `localhost/`.
fn may_be_in_registry(image: &WantedImage) -> bool {
    image.pull != PullPolicy::Never && !image.name.starts_with("localhost/")
}

/// Afterwards, an image has a digest only if a registry has it. If a registry is merely down, its image counts as built
/// here, which makes the nodes copy it. The next `--pull` asks again.
async fn drop_unconfirmed_digests(
    context: &NodeContext,
    image: &WantedImage,
    engines: &mut [SurveyedEngine],
) {
    let mut questions = BTreeMap::new();
    for engine in engines.iter() {
        if let Some(HeldImage { digest: Some(digest), has_unproven_digest: true, .. }) = &engine.held {
            questions
                .entry(digest.clone())
                .or_insert_with(|| confirm_digest(context, engine.node.clone(), image, digest.clone()));
        }
    }
    let confirmed = join_all(questions.into_values()).await;
    for held in engines.iter_mut().filter_map(|engine| engine.held.as_mut()) {
        if held.has_unproven_digest && !confirmed.contains(&held.digest) {
            held.digest = None;
        }
    }
}

async fn confirm_digest(
    context: &NodeContext,
    holder: NodeId,
    image: &WantedImage,
    digest: String,
) -> Option<String> {
    if !may_be_in_registry(image) {
        return None;
    }
    let pin = ImagePin { digest: Some(digest.clone()), ..ImagePin::default() };
    let pinned = WantedImage { pin: Some(pin), ..image.clone() };
    timeout(REGISTRY_TIMEOUT / 2, ask_registry(context, &holder, &pinned, RegistryLogins::All))
        .await
        .ok()?
        .ok()?;
    Some(digest)
}

/// The image in an engine that the tag is taken to mean without asking a registry.
fn choose_held_image<'a>(
    me: &NodeId,
    lookup: &TagLookup,
    engines: &'a [SurveyedEngine],
) -> Option<&'a HeldImage> {
    let find_on = |node: &NodeId| engines.iter().find(|engine| engine.node == *node)?.held.as_ref();
    let own = find_on(me);
    let built = find_newest(engines, |held| held.digest.is_none());
    let running = lookup.runs_on.iter().find_map(find_on).filter(|_| !lookup.is_refresh);
    if lookup.image.pull == PullPolicy::Never {
        return running.or(own).or(find_newest(engines, |_| true));
    }
    if !lookup.is_refresh {
        return running.or(own).or(built);
    }
    // An image that was built here stays one, even if a registry has another under the same name.
    let is_built = |held: &&HeldImage| held.digest.is_none();
    let newest = find_newest(engines, |_| true).filter(is_built);
    match &lookup.recorded {
        Some(pin) if pin.digest.is_none() => own.or(built).filter(is_built).or(newest),
        None if lookup.image.pull != PullPolicy::Always => own.or(built).filter(is_built),
        // The recorded image came from a registry, even if that no longer has it.
        Some(_) | None => None,
    }
}

fn find_newest(engines: &[SurveyedEngine], is_wanted: impl Fn(&HeldImage) -> bool) -> Option<&HeldImage> {
    // Of equally new ones, `max_by_key` returns the last, which is then this node's.
    let held = engines.iter().rev().filter_map(|engine| engine.held.as_ref());
    held.filter(|held| is_wanted(held)).max_by_key(|held| held.created)
}

async fn pin_held_image(
    context: &NodeContext,
    engines: &[SurveyedEngine],
    image: &WantedImage,
    held: &HeldImage,
) -> ImagePin {
    let mut pin = ImagePin { digest: held.digest.clone(), id: Some(held.id.clone()), is_pullable: false };
    if pin.digest.is_some()
        && image.pull != PullPolicy::Never
        && let Some(engine) = engines.first()
    {
        let pinned = WantedImage { pin: Some(pin.clone()), ..image.clone() };
        let question = ask_registry(context, &engine.node, &pinned, RegistryLogins::OfCluster);
        pin.is_pullable = matches!(timeout(REGISTRY_TIMEOUT / 2, question).await, Ok(Ok(_)));
    }
    pin
}

async fn pin_from_registry(
    context: &NodeContext,
    engines: &[SurveyedEngine],
    image: &WantedImage,
) -> Result<ImagePin, String> {
    let asking = async {
        let first = engines.first().ok_or_else(|| "no node's engine answers".to_owned())?;
        let why = match ask_registry(context, &first.node, image, RegistryLogins::OfCluster).await {
            Ok(digest) => return Ok((digest, true)),
            Err(why) => why,
        };
        let mut questions = Vec::new();
        for engine in engines.iter().take(MAX_LOGIN_NODES) {
            questions.push(ask_registry(context, &engine.node, image, RegistryLogins::All).boxed());
        }
        select_ok(questions).await.map(|(digest, _)| (digest, false)).map_err(|_| why)
    };
    let silent = |_| format!("its registry did not answer within {} s", REGISTRY_TIMEOUT.as_secs());
    let (digest, is_pullable) = timeout(REGISTRY_TIMEOUT, asking).await.map_err(silent)??;
    let id = find_newest(engines, |held| held.digest.as_ref() == Some(&digest)).map(|held| held.id.clone());
    Ok(ImagePin { digest: Some(digest), id, is_pullable })
}

fn describe_failure(lookup: &TagLookup, why: &str) -> String {
    let name = &lookup.image.name;
    match &lookup.recorded {
        Some(pin) => {
            format!("{name} stays {}, because the tag cannot be resolved again: {why}", pin.format_short())
        }
        None => format!(
            "the tag {name} cannot be resolved, so nodes may run different images until you deploy with --pull: {why}"
        ),
    }
}

/// Somebody who has just built an image expects a deploy to run it.
async fn note_rebuilt_image(
    context: &NodeContext,
    image: &WantedImage,
    recorded: &ImagePin,
) -> Option<String> {
    let store = context
        .local_work
        .image_store(image.engine)
        .filter(|_| context.local_work.is_engine_usable(image.engine))?;
    let held = timeout(REGISTRY_TIMEOUT / 4, store.find_image(image)).await.ok()?.ok()??;
    if recorded.digest.is_some() {
        let pinned = WantedImage { pin: Some(recorded.clone()), ..image.clone() };
        let deployed = timeout(REGISTRY_TIMEOUT / 4, store.find_image(&pinned)).await.ok()?.ok()??;
        let first = if held.digest.is_none() { "push it and " } else { "" };
        return (held.created > deployed.created).then(|| {
            format!(
                "{} on {} is newer than the deployed image; to roll it out, {first}deploy with --pull",
                image.name,
                context.node_id()
            )
        });
    }
    let is_rebuilt = recorded.id.as_ref() != Some(&held.id);
    is_rebuilt.then(|| {
        format!(
            "{} on {} is no longer the deployed image; to roll it out, deploy with --pull",
            image.name,
            context.node_id()
        )
    })
}
