//! Asks other nodes about images, answers them, and streams an image from one engine to another.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use quorate_host::ports::{HeldImage, ImageArchive, ImageSources, RegistryLogins};
use quorate_model::ids::NodeId;
use quorate_model::image::WantedImage;
use quorate_model::spec::ContainerEngine;
use quorate_proto::cluster::Packet;
use quorate_proto::cluster::bulk_client::BulkClient;
use quorate_transport::PeerChannel;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tonic::Status;

use crate::node::SupplyNode;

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

#[derive(Serialize, Deserialize)]
struct ImageAnswer {
    held: Option<HeldImage>,
    digest: Option<String>,
    architecture: String,
}

#[derive(Serialize, Deserialize)]
struct ArchiveRequest {
    engine: ContainerEngine,
    id: String,
}

fn encode(message: &impl Serialize) -> Packet {
    // Plain data always have a JSON form, and an empty packet would only be refused.
    Packet { body: serde_json::to_vec(message).unwrap_or_default().into() }
}

fn decode<T: DeserializeOwned>(packet: &Packet) -> Result<T, Status> {
    serde_json::from_slice(&packet.body).map_err(|error| Status::invalid_argument(error.to_string()))
}

pub async fn answer_question(node: &dyn SupplyNode, packet: &Packet) -> Result<Packet, Status> {
    let question: ImageQuestion = decode(packet)?;
    let answer = answer_here(node, &question).await.map_err(Status::failed_precondition)?;
    Ok(encode(&answer))
}

async fn answer_here(node: &dyn SupplyNode, question: &ImageQuestion) -> Result<ImageAnswer, String> {
    let image = &question.image;
    let store = node.image_store(image.engine).filter(|_| node.is_engine_usable(image.engine));
    let store = store.ok_or("it has no such engine")?;
    let (held, digest) = match question.registry {
        Some(logins) => (None, Some(store.ask_registry(image, logins).await?)),
        None => (store.find_image(image).await?, None),
    };
    Ok(ImageAnswer { held, digest, architecture: std::env::consts::ARCH.to_owned() })
}

pub async fn serve_archive(
    node: &dyn SupplyNode,
    packet: &Packet,
) -> Result<BoxStream<'static, Result<Packet, Status>>, Status> {
    let ArchiveRequest { engine, id } = decode(packet)?;
    let store =
        node.image_store(engine).ok_or_else(|| Status::failed_precondition("it has no such engine"))?;
    let archive = store.export_image(&id).await.map_err(Status::failed_precondition)?;
    Ok(archive.map_ok(|body| Packet { body }).map_err(Status::aborted).boxed())
}

fn connect(node: &dyn SupplyNode, other: &NodeId) -> Result<BulkClient<PeerChannel>, String> {
    let state = node.read_state();
    node.connect_peer(&state.nodes.get(other).ok_or("it has left the cluster")?.facts.api_address)
}

async fn ask_node(
    node: &dyn SupplyNode,
    asked: &NodeId,
    question: ImageQuestion,
) -> Result<ImageAnswer, String> {
    if asked == node.own_name() {
        return answer_here(node, &question).await;
    }
    let answer = connect(node, asked)?.find_image(encode(&question)).await;
    answer.and_then(|answer| decode(answer.get_ref())).map_err(|status| status.message().to_owned())
}

/// Has a node ask the image's registry for its digest.
pub(crate) async fn ask_registry(
    node: &dyn SupplyNode,
    asked: &NodeId,
    image: &WantedImage,
    logins: RegistryLogins,
) -> Result<String, String> {
    let answer =
        ask_node(node, asked, ImageQuestion { image: image.clone(), registry: Some(logins) }).await?;
    answer.digest.ok_or_else(|| "the registry named no digest".to_owned())
}

/// What one node's engine has under the name of an image.
pub(crate) struct SurveyedEngine {
    pub node: NodeId,
    pub held: Option<HeldImage>,
    architecture: String,
}

/// Returns the nodes whose engine answers, this one first.
pub(crate) async fn survey_engines(node: &dyn SupplyNode, image: &WantedImage) -> Vec<SurveyedEngine> {
    let surveys = list_nodes_to_ask(node, image).into_iter().map(|asked| async move {
        let question = ImageQuestion { image: image.clone(), registry: None };
        let answer = timeout(SURVEY_TIMEOUT, ask_node(node, &asked, question)).await.ok()?.ok()?;
        Some(SurveyedEngine { node: asked, held: answer.held, architecture: answer.architecture })
    });
    join_all(surveys).await.into_iter().flatten().collect()
}

fn list_nodes_to_ask(node: &dyn SupplyNode, image: &WantedImage) -> Vec<NodeId> {
    let state = node.read_state();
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
        (*name != node.own_name(), !record.keeps_log() && !runs_image(name))
    });
    hosts.into_iter().take(MAX_SURVEYED_NODES).map(|(name, _)| name.clone()).collect()
}

/// Gives this node's engines their access to the cluster's logins and to the images of other nodes.
pub fn connect_image_stores(node: &Arc<dyn SupplyNode>) {
    let engines = [ContainerEngine::Docker, ContainerEngine::Podman];
    for store in engines.into_iter().filter_map(|engine| node.image_store(engine)) {
        store.connect_sources(Arc::new(ClusterSources(Arc::downgrade(node))));
    }
}

/// The node owns its engines' drivers, so they must not keep it alive.
struct ClusterSources(Weak<dyn SupplyNode>);

impl ClusterSources {
    fn find_node(&self) -> Result<Arc<dyn SupplyNode>, String> {
        self.0.upgrade().ok_or_else(|| "the node is stopping".to_owned())
    }
}

impl ImageSources for ClusterSources {
    fn read_logins(&self) -> BoxFuture<'_, Result<Option<Vec<u8>>, String>> {
        async move {
            let node = self.find_node()?;
            node.read_logins().await
        }
        .boxed()
    }

    fn find_holders<'a>(&'a self, image: &'a WantedImage) -> BoxFuture<'a, Vec<(NodeId, HeldImage)>> {
        async move {
            let Ok(node) = self.find_node() else { return Vec::new() };
            let mut engines = survey_engines(node.as_ref(), image).await;
            engines.retain(|it| it.node != *node.own_name() && it.architecture == std::env::consts::ARCH);
            engines.into_iter().filter_map(|it| Some((it.node, it.held?))).collect()
        }
        .boxed()
    }

    fn open_archive<'a>(
        &'a self,
        holder: &'a NodeId,
        image: &'a WantedImage,
        id: &'a str,
    ) -> BoxFuture<'a, Result<ImageArchive, String>> {
        async move {
            let mut client = connect(self.find_node()?.as_ref(), holder)?;
            let request = encode(&ArchiveRequest { engine: image.engine, id: id.to_owned() });
            let describe = |status: Status| status.message().to_owned();
            let packets = client.image(request).await.map_err(describe)?.into_inner();
            Ok(packets.map_ok(|packet| packet.body).map_err(describe).boxed())
        }
        .boxed()
    }
}
