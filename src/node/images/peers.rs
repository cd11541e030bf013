//! Asks other nodes about images, answers them, and streams an image from one engine to another.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use quorate_assets::sealing::open_config;
use quorate_host::ports::{HeldImage, HeldLayers, ImageArchive, ImageHolders, ImageSources, RegistryLogins};
use quorate_host::system::boot_now;
use quorate_model::ids::{AssetName, NodeId};
use quorate_model::image::{LOGINS_SECRET, WantedImage};
use quorate_model::spec::ContainerEngine;
use quorate_proto::cluster::Packet;
use quorate_reconcile::unused_images::list_needed_images;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tonic::Status;

use crate::assets::load_key;
use crate::context::NodeContext;
use crate::peers::client::BulkCalls;

const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);
/// In a larger cluster, the nodes with a log and those that run the image are asked first.
const MAX_SURVEYED_NODES: usize = 64;

/// These messages are JSON, so that later releases can add fields.
#[derive(Serialize, Deserialize)]
struct ImageQuestion {
    image: WantedImage,
    /// If set, the node asks the image's registry instead of its engine.
    registry: Option<RegistryLogins>,
}

/// An agent asks which images the cluster needs. A node before 0.13 refuses that.
#[derive(Serialize, Deserialize)]
struct NeededImagesQuestion {
    needed_in: ContainerEngine,
}

#[derive(Serialize, Deserialize)]
struct ImageAnswer {
    held: Option<HeldImage>,
    digest: Option<String>,
    architecture: String,
    /// True if the node's engine has worked and does not answer now, so that `held` means nothing.
    #[serde(default)]
    is_silent: bool,
}

#[derive(Serialize, Deserialize)]
struct ArchiveRequest {
    engine: ContainerEngine,
    id: String,
    #[serde(default)]
    held: HeldLayers,
}

fn encode(message: &impl Serialize) -> Packet {
    // Plain data always have a JSON form, and an empty packet would only be refused.
    Packet { body: serde_json::to_vec(message).unwrap_or_default().into() }
}

fn decode<T: DeserializeOwned>(packet: &Packet) -> Result<T, Status> {
    serde_json::from_slice(&packet.body).map_err(|error| Status::invalid_argument(error.to_string()))
}

pub(crate) async fn answer_question(context: &NodeContext, packet: &Packet) -> Result<Packet, Status> {
    if let Ok(question) = decode::<NeededImagesQuestion>(packet) {
        return Ok(encode(&list_needed_here(context, question.needed_in)));
    }
    let question: ImageQuestion = decode(packet)?;
    let answer = answer_here(context, &question).await.map_err(Status::failed_precondition)?;
    Ok(encode(&answer))
}

fn list_needed_here(context: &NodeContext, engine: ContainerEngine) -> Option<Vec<WantedImage>> {
    let lease = context.leases.current();
    let mut needed = list_needed_images(&context.applied_state(), lease.as_ref(), boot_now())?;
    needed.retain(|image| image.engine == engine);
    Some(needed)
}

/// `None` if that is unknown now. An agent asks a node with a log, because it may have the only copy of an image whose
/// service is not in its part.
pub(super) async fn find_needed_images(
    context: &NodeContext,
    engine: ContainerEngine,
) -> Option<Vec<WantedImage>> {
    let state = context.applied_state();
    if state.scope.is_none() {
        return list_needed_here(context, engine);
    }
    let keepers: Vec<NodeId> = state.log_keepers().map(|(node, _)| node.clone()).collect();
    for keeper in keepers {
        let Ok(mut client) = connect(context, &keeper) else { continue };
        let question = encode(&NeededImagesQuestion { needed_in: engine });
        if let Ok(Ok(answer)) = timeout(SURVEY_TIMEOUT, client.find_image(question)).await
            && let Ok(Some(needed)) = decode::<Option<Vec<WantedImage>>>(answer.get_ref())
        {
            return Some(needed);
        }
    }
    None
}

async fn answer_here(context: &NodeContext, question: &ImageQuestion) -> Result<ImageAnswer, String> {
    let image = &question.image;
    let architecture = std::env::consts::ARCH.to_owned();
    let is_silent =
        context.local_work.instances.as_ref().is_some_and(|all| all.is_engine_silent(image.engine));
    if is_silent && question.registry.is_none() {
        return Ok(ImageAnswer { held: None, digest: None, architecture, is_silent });
    }
    let store = context
        .local_work
        .image_store(image.engine)
        .filter(|_| context.local_work.is_engine_usable(image.engine));
    let store = store.ok_or("it has no such engine")?;
    let (held, digest) = match question.registry {
        Some(logins) => (None, Some(store.ask_registry(image, logins).await?)),
        None => (store.find_image(image).await?, None),
    };
    Ok(ImageAnswer { held, digest, architecture, is_silent })
}

pub(crate) async fn serve_archive(
    context: &NodeContext,
    packet: &Packet,
) -> Result<BoxStream<'static, Result<Packet, Status>>, Status> {
    let ArchiveRequest { engine, id, held } = decode(packet)?;
    let store = context
        .local_work
        .image_store(engine)
        .ok_or_else(|| Status::failed_precondition("it has no such engine"))?;
    let archive = store.export_image(&id, &held).await.map_err(Status::failed_precondition)?;
    Ok(archive.map_ok(|body| Packet { body }).map_err(Status::aborted).boxed())
}

/// Returns a client with a connection of its own, so that a large image holds up no other call.
fn connect(context: &NodeContext, other: &NodeId) -> Result<BulkCalls, String> {
    let state = context.applied_state();
    let address = &state.nodes.get(other).ok_or("it has left the cluster")?.facts.api_address;
    context.peers.clients.own_peer_channel(address).map(BulkCalls::new).map_err(|error| error.to_string())
}

async fn ask_node(
    context: &NodeContext,
    asked: &NodeId,
    question: ImageQuestion,
) -> Result<ImageAnswer, String> {
    if asked == context.node_id() {
        return answer_here(context, &question).await;
    }
    let answer = connect(context, asked)?.find_image(encode(&question)).await;
    answer.and_then(|answer| decode(answer.get_ref())).map_err(|status| status.message().to_owned())
}

/// Has a node ask the image's registry for its digest.
pub(super) async fn ask_registry(
    context: &NodeContext,
    asked: &NodeId,
    image: &WantedImage,
    logins: RegistryLogins,
) -> Result<String, String> {
    let answer =
        ask_node(context, asked, ImageQuestion { image: image.clone(), registry: Some(logins) }).await?;
    answer.digest.ok_or_else(|| "the registry named no digest".to_owned())
}

/// What one node's engine has under the name of an image.
pub(super) struct SurveyedEngine {
    pub node: NodeId,
    pub held: Option<HeldImage>,
    architecture: String,
}

#[derive(Default)]
pub(super) struct ImageSurvey {
    /// The nodes whose engine answers, this one first.
    pub engines: Vec<SurveyedEngine>,
    /// The nodes whose engine may answer later.
    pub silent: Vec<NodeId>,
}

pub(super) async fn survey_engines(context: &NodeContext, image: &WantedImage) -> ImageSurvey {
    let questions = list_nodes_to_ask(context, image).into_iter().map(|asked| async move {
        let question = ImageQuestion { image: image.clone(), registry: None };
        (timeout(SURVEY_TIMEOUT, ask_node(context, &asked, question)).await, asked)
    });
    let mut survey = ImageSurvey::default();
    for (answer, node) in join_all(questions).await {
        match answer {
            Err(_) | Ok(Ok(ImageAnswer { is_silent: true, .. })) => survey.silent.push(node),
            Ok(Ok(ImageAnswer { held, architecture, .. })) => {
                survey.engines.push(SurveyedEngine { node, held, architecture });
            }
            Ok(Err(_)) => {}
        }
    }
    survey
}

fn list_nodes_to_ask(context: &NodeContext, image: &WantedImage) -> Vec<NodeId> {
    let state = context.applied_state();
    let runs_image = |name: &NodeId| {
        let mut services =
            state.claims_on_node(name).filter_map(|(slot, _)| state.services.get(&slot.service));
        services.any(|service| WantedImage::of_service(&service.spec).is_some_and(|it| it.name == image.name))
    };
    let mut hosts: Vec<_> = state
        .nodes
        .iter()
        .filter(|(_, record)| !record.witness && !record.is_lost() && !record.facts.is_cell())
        .collect();
    hosts.sort_by_cached_key(|(name, record)| {
        (*name != context.node_id(), !record.keeps_log() && !runs_image(name))
    });
    hosts.into_iter().take(MAX_SURVEYED_NODES).map(|(name, _)| name.clone()).collect()
}

/// Gives this node's engines their access to the cluster's logins and to the images of other nodes.
pub(crate) fn connect_image_stores(context: &Arc<NodeContext>) {
    let engines = [ContainerEngine::Docker, ContainerEngine::Podman];
    for store in engines.into_iter().filter_map(|engine| context.local_work.image_store(engine)) {
        store.connect_sources(Arc::new(ClusterSources(Arc::downgrade(context))));
    }
}

/// Returns the content of the secret with the registry logins, if there is one.
async fn load_logins(context: &NodeContext) -> anyhow::Result<Option<Vec<u8>>> {
    let name: AssetName = LOGINS_SECRET.parse()?;
    let body = context.applied_state().configs.find_version(&name, 0).map(|(_, it)| it.content.clone());
    let Some(body) = body else { return Ok(None) };
    let Some(key) = body.sealed_by else { anyhow::bail!("it was stored without --secret") };
    Ok(Some(open_config(&load_key(context, key).await?, &name, &body.bytes)?))
}

/// The node owns its engines' drivers, so they must not keep it alive.
struct ClusterSources(Weak<NodeContext>);

impl ClusterSources {
    fn find_node(&self) -> Result<Arc<NodeContext>, String> {
        self.0.upgrade().ok_or_else(|| "the node is stopping".to_owned())
    }
}

impl ImageSources for ClusterSources {
    fn name_owner(&self) -> Option<String> {
        let context = self.0.upgrade()?;
        let cluster = context.applied_state().cluster.id.0.clone();
        (!cluster.is_empty()).then(|| format!("{cluster}/{}", context.node_id()))
    }

    fn locate_scratch(&self) -> Option<std::path::PathBuf> {
        Some(self.0.upgrade()?.local_work.layout.root().to_path_buf())
    }

    fn read_logins(&self) -> BoxFuture<'_, Result<Option<Vec<u8>>, String>> {
        async move {
            let context = self.find_node()?;
            load_logins(&context).await.map_err(|error| format!("{error:#}"))
        }
        .boxed()
    }

    fn find_holders<'a>(&'a self, image: &'a WantedImage) -> BoxFuture<'a, ImageHolders> {
        async move {
            let Ok(context) = self.find_node() else { return ImageHolders::default() };
            let ImageSurvey { mut engines, mut silent } = survey_engines(&context, image).await;
            engines.retain(|it| it.node != *context.node_id() && it.architecture == std::env::consts::ARCH);
            silent.retain(|node| node != context.node_id());
            let found = engines.into_iter().filter_map(|it| Some((it.node, it.held?))).collect();
            ImageHolders { found, silent }
        }
        .boxed()
    }

    fn open_archive<'a>(
        &'a self,
        holder: &'a NodeId,
        image: &'a WantedImage,
        id: &'a str,
        held: &'a HeldLayers,
    ) -> BoxFuture<'a, Result<ImageArchive, String>> {
        async move {
            let mut client = connect(self.find_node()?.as_ref(), holder)?;
            let request =
                encode(&ArchiveRequest { engine: image.engine, id: id.to_owned(), held: held.clone() });
            let describe = |status: Status| status.message().to_owned();
            let packets = client.image(request).await.map_err(describe)?.into_inner();
            Ok(packets.map_ok(|packet| packet.body).map_err(describe).boxed())
        }
        .boxed()
    }
}
