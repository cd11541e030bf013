//! ArtifactService: versioned packages, and their copies on the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, Shared};
use quorate_model::asset::{AssetVersion, CHUNK_BYTES, Digest, MAX_CHUNKS, Package, check_version_name};
use quorate_model::ids::{AssetName, NodeId};
use quorate_model::level::FeatureLevel;
use quorate_proto::artifact_service_server::ArtifactService;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{
    ArtifactCopies, ArtifactCopy, ArtifactName, ArtifactVersion, ArtifactVersions, CallResult, ChunkList,
    DeleteArtifactRequest, ListCopiesRequest, PublishArtifactRequest, PublishArtifactResponse,
    PutChunkRequest,
};
use quorate_state::command::{AssetChange, Command};
use quorate_state::{RecordTable, Reply, State};
use serde::Serialize;
use tokio::sync::Mutex;
use tonic::{Request, Response};

use crate::lookup::not_found_error;
use crate::ports::NodeApi;
use crate::write::WriteResult;
use crate::{read, write};

/// Must be shorter than the timeout of a call.
const ASSEMBLY_WAIT: Duration = Duration::from_secs(30);

type Assembled = Result<(Package, Vec<NodeId>), ApiError>;
/// The packages that are being verified and replicated, keyed by their chunks.
type Assemblies = Mutex<BTreeMap<Vec<Digest>, Shared<BoxFuture<'static, Assembled>>>>;

pub(super) struct ArtifactsApi(pub(super) Arc<dyn NodeApi>, pub(super) Arc<Assemblies>);

impl ArtifactsApi {
    /// Verifies and replicates a package. This can outlast the call, so the work continues in a task, and a repeated
    /// call waits for that same task.
    async fn assemble_package(&self, chunks: Vec<Digest>) -> Assembled {
        let node_api = self.0.clone();
        let assemblies = self.1.clone();
        let begin = |chunks: &Vec<Digest>| {
            let chunks = chunks.clone();
            let task = tokio::spawn(async move {
                let assembled = node_api.assets().assemble_package(chunks.clone()).await;
                assemblies.lock().await.remove(&chunks);
                assembled.map_err(rejected_error)
            });
            async { task.await.map_err(rejected_error)? }.boxed().shared()
        };
        let assembly = self.1.lock().await.entry(chunks).or_insert_with_key(begin).clone();
        tokio::time::timeout(ASSEMBLY_WAIT, assembly).await.map_err(|_| {
            ApiError::new(ErrorCode::Unknown, "it is still being checked and copied", "repeat the call")
        })?
    }
}

pub(super) fn rejected_error(why: impl Display) -> ApiError {
    ApiError::rejected_because(format!("{why:#}"), "")
}

/// Loads State and checks the feature level, so that an unsupported write fails before any bytes are copied.
pub(super) async fn load_state_for_assets(node_api: &dyn NodeApi) -> Result<Arc<State>, ApiError> {
    let state = read::load_state(node_api, false).await?;
    state
        .check_level(FeatureLevel::V0_5)
        .map_err(|rejection| write::rejection_error(&rejection, state.revision))?;
    Ok(state)
}

type NamedVersion<'a, T> = (&'a AssetName, u64, &'a AssetVersion<T>);

/// Returns all versions of the named asset, newest first. If the name is empty, returns the newest version of each
/// asset.
pub(super) fn select_versions<'a, T: Clone + Serialize>(
    table: &'a RecordTable<(AssetName, u64), AssetVersion<T>>,
    what: &str,
    wanted_name: &str,
) -> Result<Vec<NamedVersion<'a, T>>, ApiError> {
    let mut rows = Vec::from_iter(
        table
            .iter()
            .rev()
            .map(|((name, number), version)| (name, *number, version))
            .filter(|row| wanted_name.is_empty() || row.0.as_str() == wanted_name),
    );
    if wanted_name.is_empty() {
        rows.dedup_by_key(|row| row.0);
        rows.reverse();
    } else if rows.is_empty() {
        return Err(not_found_error(what, wanted_name));
    }
    Ok(rows)
}

fn version_to_proto(
    name: &AssetName,
    version: &AssetVersion<Package>,
    used_by: Vec<String>,
) -> ArtifactVersion {
    let AssetVersion { content, at, by } = version;
    ArtifactVersion {
        name: name.to_string(),
        version: content.version.clone(),
        sha256: content.digest.to_string(),
        bytes: content.bytes,
        at_ms: at.0,
        by: by.clone(),
        used_by,
    }
}

fn parse_chunks(chunks: &[String]) -> Result<Vec<Digest>, ApiError> {
    if chunks.len() > MAX_CHUNKS {
        return Err(rejected_error(format!("an artifact has at most {MAX_CHUNKS} chunks of 1 MiB")));
    }
    chunks.iter().map(|text| text.parse().map_err(rejected_error)).collect()
}

#[tonic::async_trait]
impl ArtifactService for ArtifactsApi {
    async fn list_artifacts(&self, request: Request<ArtifactName>) -> CallResult<ArtifactVersions> {
        let wanted_name = request.into_inner().artifact;
        let state = read::load_state(&*self.0, false).await?;
        let mut users: BTreeMap<_, BTreeSet<String>> = BTreeMap::new();
        for (service, (name, version)) in
            state.assets_in_use().filter_map(|(service, assets)| Some((service, assets.artifact.as_ref()?)))
        {
            users
                .entry((name, (!wanted_name.is_empty()).then_some(version)))
                .or_default()
                .insert(service.to_string());
        }
        let items =
            select_versions(&state.artifacts, "artifact", &wanted_name)?.into_iter().map(|(name, _, it)| {
                version_to_proto(
                    name,
                    it,
                    users
                        .remove(&(name, (!wanted_name.is_empty()).then_some(&it.content.version)))
                        .into_iter()
                        .flatten()
                        .collect(),
                )
            });
        Ok(Response::new(ArtifactVersions { items: items.collect() }))
    }

    async fn list_copies(&self, request: Request<ListCopiesRequest>) -> CallResult<ArtifactCopies> {
        let ListCopiesRequest { artifact, version } = request.into_inner();
        let state = read::load_state(&*self.0, false).await?;
        let package = state.find_package(
            &artifact.parse().map_err(ApiError::from)?,
            if version == "latest" { "" } else { &version },
        );
        let package = package.ok_or_else(|| {
            not_found_error("artifact", format!("{artifact}@{version}").trim_end_matches('@'))
        })?;
        let items = self.0.assets().survey_copies(package.clone()).await.into_iter().map(|(node, held)| {
            let chunks = held.is_held.iter().filter(|is_held| **is_held).count();
            let why = match held.trouble {
                why if !why.is_empty() || chunks == package.chunks.len() => why,
                _ if state.assign_packages(&node).contains(&(package.clone(), true)) => {
                    "it is copying".to_owned()
                }
                _ => "no instance uses this version, and other nodes store it".to_owned(),
            };
            ArtifactCopy {
                node: node.to_string(),
                chunks: chunks as u32,
                why,
                sent_bytes: held.sent_bytes,
                damaged_chunks: held.damaged,
            }
        });
        Ok(Response::new(ArtifactCopies {
            version: package.version.clone(),
            chunks: package.chunks.len() as u32,
            items: items.collect(),
        }))
    }

    async fn put_chunk(&self, request: Request<PutChunkRequest>) -> CallResult<ChunkList> {
        let bytes = Some(request.into_inner().value)
            .filter(|bytes| bytes.len() <= CHUNK_BYTES)
            .ok_or_else(|| rejected_error("a chunk has at most 1 MiB"))?;
        let digest = self
            .0
            .assets()
            .store_chunk(bytes)
            .await
            .map_err(|error| rejected_error(error.context(self.0.node_id().clone())))?;
        Ok(Response::new(ChunkList { chunks: vec![digest.to_string()] }))
    }

    async fn find_missing_chunks(&self, request: Request<ChunkList>) -> CallResult<ChunkList> {
        let missing = self
            .0
            .assets()
            .find_missing_chunks(parse_chunks(&request.get_ref().chunks)?)
            .await
            .map_err(rejected_error)?;
        Ok(Response::new(ChunkList { chunks: missing.iter().map(ToString::to_string).collect() }))
    }

    async fn publish_artifact(
        &self,
        request: Request<PublishArtifactRequest>,
    ) -> CallResult<PublishArtifactResponse> {
        let PublishArtifactRequest { artifact, options, version, chunks } = request.into_inner();
        let name: AssetName = artifact.parse().map_err(ApiError::from)?;
        check_version_name(&version).map_err(rejected_error)?;
        load_state_for_assets(&*self.0).await?;
        let (package, holders) = self.assemble_package(parse_chunks(&chunks)?).await?;
        let package = Arc::new(Package { version, ..package });
        let answer = write::submit_command(
            &*self.0,
            options,
            Command::ChangeAsset(name.clone(), AssetChange::Publish(package.clone())),
        )
        .await?;
        let state = read::load_state(&*self.0, false).await?;
        let is_published = |known: &Package| {
            known.digest == package.digest && (package.version.is_empty() || known.version == package.version)
        };
        let published = state
            .artifacts
            .versions_of(&name)
            .find(|(_, it)| is_published(&it.content))
            .map(|(_, it)| version_to_proto(&name, it, Vec::new()));
        Ok(Response::new(PublishArtifactResponse {
            revision: answer.revision.0,
            changed: answer.result != Ok(Reply::Unchanged),
            published,
            holders: holders.iter().map(ToString::to_string).collect(),
        }))
    }

    async fn delete_artifact(&self, request: Request<DeleteArtifactRequest>) -> WriteResult {
        let DeleteArtifactRequest { artifact, options, version } = request.into_inner();
        let change = AssetChange::DeleteArtifact(Some(version).filter(|version| !version.is_empty()));
        write::submit_for_response(
            &*self.0,
            options,
            Command::ChangeAsset(artifact.parse().map_err(ApiError::from)?, change),
        )
        .await
    }
}
