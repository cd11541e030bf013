//! The commands that publish artifacts and show which nodes hold them.

use std::io::{IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use quorate_assets::archive::{RefusedArchive, pack_path};
use quorate_assets::chunk_store::digest_bytes;
use quorate_host::progress::print_progress;
use quorate_model::asset::{CHUNK_BYTES, MAX_CHUNKS, check_version_name};
use quorate_model::ids::AssetName;
use quorate_proto::artifact_service_client::ArtifactServiceClient;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{
    ArtifactName, ChunkList, DeleteArtifactRequest, ListCopiesRequest, PublishArtifactRequest,
    PutChunkRequest,
};
use quorate_state::plan_report::format_bytes;
use serde_json::json;

use crate::client::{ApiClient, write_call};
use crate::output_format::{OutputFormat, print, print_json, print_note};
use crate::report::report_write;
use crate::table::{TextTable, format_time};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
#[command(
    disable_version_flag = true,
    after_help = "Examples:
  quorate publish ./build --name shop
  quorate publish shop.jar --name shop --version 1.4.2

To use the artifact, set `artifact: shop` in the service file and deploy the service."
)]
pub struct PublishArgs {
    /// A folder, a single file, or an archive to unpack (.tar, .tar.gz, .tar.xz, .tar.zst, .zip); `-` reads an archive
    /// from stdin; up to 4 GiB
    path: PathBuf,
    /// The artifact's name
    #[arg(long)]
    name: AssetName,
    /// Name of the version; by default the next number
    #[arg(long, value_parser = |text: &str| check_version_name(text).map(|()| text.to_owned()))]
    version: Option<String>,
}

/// Uploads only the chunks that the node lacks, so that a retry continues where the first attempt stopped.
async fn upload_chunks(client: &mut ApiClient, path: &Path) -> Result<Vec<String>, ApiError> {
    let usage = |error: anyhow::Error| ApiError::usage(format!("{error:#}"), "");
    let (mut archive, writer) = std::io::pipe().map_err(|error| usage(error.into()))?;
    let path = path.to_owned();
    let packer = tokio::task::spawn_blocking(move || pack_path(&path, writer));
    let mut chunks = Vec::new();
    let mut last_progress = Instant::now();
    loop {
        let mut bytes = Vec::with_capacity(CHUNK_BYTES);
        if archive
            .by_ref()
            .take(CHUNK_BYTES as u64)
            .read_to_end(&mut bytes)
            .map_err(|error| usage(error.into()))?
            == 0
        {
            let notes = packer.await.map_err(|error| usage(error.into()))?.map_err(|error| {
                if error.is::<RefusedArchive>() {
                    ApiError::rejected(format!("{error:#}"), "")
                } else {
                    usage(error)
                }
            })?;
            notes.iter().for_each(|note| print_note(&format!("note: {note}")));
            return Ok(chunks);
        }
        if chunks.len() == MAX_CHUNKS {
            return Err(ApiError::rejected(
                "the artifact has more than 4 GiB in its stored form",
                "publish fewer files",
            ));
        }
        let digest = digest_bytes(&bytes).to_string();
        if !write_call!(
            client,
            ArtifactServiceClient::find_missing_chunks,
            ChunkList { chunks: vec![digest.clone()] }
        )?
        .chunks
        .is_empty()
        {
            write_call!(client, ArtifactServiceClient::put_chunk, PutChunkRequest { value: bytes.into() })?;
        }
        chunks.push(digest);
        if last_progress.elapsed() > PROGRESS_INTERVAL && std::io::stderr().is_terminal() {
            print_progress(&format!("{} MiB sent", chunks.len()));
            last_progress = Instant::now();
        }
    }
}

pub(super) async fn publish_artifact(client: &mut ApiClient, args: PublishArgs) -> Result<(), ApiError> {
    let chunks = upload_chunks(client, &args.path).await?;
    let request = PublishArtifactRequest {
        artifact: args.name.to_string(),
        options: Some(client.write_options()),
        version: args.version.unwrap_or_default(),
        chunks,
    };
    let answer = loop {
        match write_call!(client, ArtifactServiceClient::publish_artifact, request.clone()) {
            Err(error) if error.code == ErrorCode::Unknown => print_progress(&error.message),
            answer => break answer?,
        }
    };
    if client.output == OutputFormat::Json {
        return print_json(&answer);
    }
    let it = answer.published.unwrap_or_default();
    let done = if answer.changed { "published" } else { "unchanged:" };
    print(&format!(
        "{done} {}@{} ({}, sha256 {:.12}), held by {}\n",
        it.name,
        it.version,
        format_bytes(it.bytes),
        it.sha256,
        answer.holders.join(" and ")
    ))
}

fn split_version(text: &str) -> Result<(String, String), ApiError> {
    match text.split_once(['@', ':']) {
        // An empty variable in a script must not select every version.
        Some((_, "") | ("", _)) => {
            Err(ApiError::usage(format!("{text:?} is neither NAME nor NAME@VERSION"), ""))
        }
        Some((name, version)) => Ok((name.to_owned(), version.to_owned())),
        None => Ok((text.to_owned(), String::new())),
    }
}

pub(super) async fn unpublish_artifact(client: &mut ApiClient, name: &str) -> Result<(), ApiError> {
    let (artifact, version) = split_version(name)?;
    let options = Some(client.write_options());
    let answer = write_call!(
        client,
        ArtifactServiceClient::delete_artifact,
        DeleteArtifactRequest { artifact, options, version }
    )?;
    report_write(client, &format!("unpublished {name}"), answer, None).await
}

pub(super) async fn list_artifacts(client: &mut ApiClient, name: &str) -> Result<(), ApiError> {
    let (artifact, version) = split_version(name)?;
    let items = write_call!(
        client,
        ArtifactServiceClient::list_artifacts,
        ArtifactName { artifact: artifact.clone() }
    )?
    .items;
    let copies = if name.is_empty() {
        None
    } else {
        Some(write_call!(
            client,
            ArtifactServiceClient::list_copies,
            ListCopiesRequest { artifact, version }
        )?)
    };
    if client.output == OutputFormat::Json {
        return print_json(&json!({"items": items, "copies": copies}));
    }
    let mut table = TextTable::new(["ARTIFACT", "VERSION", "SIZE", "SHA256", "PUBLISHED", "BY", "USED BY"]);
    for it in items {
        table.add_row([
            it.name,
            it.version,
            format_bytes(it.bytes),
            format!("{:.12}", it.sha256),
            format_time(it.at_ms),
            it.by,
            it.used_by.join(", "),
        ]);
    }
    print(&table.render("no artifacts: quorate publish FOLDER --name NAME"))?;
    let Some(copies) = copies else { return Ok(()) };
    let mut table = TextTable::new(["NODE", "VERSION", "HOLDS", "WHY"]);
    for it in copies.items {
        table.add_row([
            it.node,
            copies.version.clone(),
            format!("{} %", it.chunks * 100 / copies.chunks.max(1)),
            it.why,
        ]);
    }
    print(&format!("\n{}", table.render("no node hosts anything")))
}
