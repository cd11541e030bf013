//! Collects what the nodes have recorded into one file. Each node is asked itself, so it needs no quorum.

use std::cell::Cell;
use std::path::PathBuf;

use clap::Args;
use futures::StreamExt;
use quorate_core::ids::NodeId;
use quorate_core::units::WallMs;
use serde_json::json;

use super::client::ApiClient;
use super::moment::parse_moment;
use super::show;
use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto::ReadHistoryRequest;
use crate::api::proto::view_service_client::ViewServiceClient;
use crate::history::{Bundle, HistorySegment, NodeHistory};
use crate::host::wall_now;
use crate::output_format::{OutputFormat, print, print_json};

const NODES_AT_ONCE: usize = 16;
const NEVER_INCLUDED: &str = "the values of environments and of health checks' headers (commands are included); the key-value store; tokens; logs, but for the last lines of failed runs";

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate bundle night.bundle --since 01:30
  quorate --replay night.bundle                     the cockpit over it, on any machine
  quorate --replay night.bundle why db --at 02:12")]
pub(super) struct BundleArgs {
    /// Where to save it; a file that exists already is not touched
    file: PathBuf,
    /// From when on at least: 2h, 01:30 (UTC), 2026-02-28T01:30
    #[arg(long, value_name = "TIME", default_value = "24h", allow_hyphen_values = true)]
    #[arg(value_parser = |text: &str| parse_moment(text, wall_now()))]
    since: WallMs,
    /// Ask only these nodes
    #[arg(long, value_name = "NODE,..", value_delimiter = ',')]
    nodes: Vec<NodeId>,
}

pub(super) async fn save_bundle(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &BundleArgs,
) -> Result<(), ApiError> {
    if args.file.exists() {
        return Err(ApiError::new(
            ErrorCode::Usage,
            format!("{} is there already", args.file.display()),
            "choose another name",
        ));
    }
    let view = show::fetch_present(client, true).await?.view;
    let nodes: Vec<&NodeId> =
        if args.nodes.is_empty() { view.nodes.keys().collect() } else { args.nodes.iter().collect() };
    let room = Cell::new(Bundle::MAX_BYTES);
    let fetch = async |node: &NodeId| fetch_history(client.for_node(&view, node)?, args.since, &room).await;
    let answers: Vec<_> =
        futures::stream::iter(&nodes).map(|node| fetch(node)).buffered(NODES_AT_ONCE).collect().await;
    let mut bundle = Bundle { made_at: wall_now(), ..Bundle::default() };
    for (node, answer) in nodes.into_iter().zip(answers) {
        match answer {
            Ok(history) if history.0.is_empty() => {
                bundle.left_out.push(format!("{node}: it has recorded nothing"));
            }
            Ok(history) => drop(bundle.nodes.insert(node.clone(), history)),
            Err(error) => bundle.left_out.push(format!("{node}: {}", error.message)),
        }
    }
    if bundle.nodes.is_empty() {
        return Err(ApiError::new(
            ErrorCode::Failed,
            format!("there is nothing to save: {}", bundle.left_out.join("; ")),
            "",
        ));
    }
    bundle.left_out.push(NEVER_INCLUDED.to_owned());
    let bytes = bundle.write_file(&args.file).map_err(|error| ApiError::from_error(&error))?;
    let (file, nodes) =
        (args.file.display().to_string(), bundle.nodes.keys().map(NodeId::as_str).collect::<Vec<_>>());
    let notes: String = bundle.left_out.iter().map(|what| format!("  left out: {what}\n")).collect();
    match output {
        OutputFormat::Json => {
            print_json(&json!({"file": file, "bytes": bytes, "nodes": nodes, "left_out": bundle.left_out}))
        }
        OutputFormat::Table => print(&format!(
            "saved what {} saw, {} kB: quorate --replay {file}\n{notes}",
            nodes.join(", "),
            bytes.div_ceil(1_000)
        )),
    }
}

async fn fetch_history(
    mut client: ApiClient,
    since: WallMs,
    room: &Cell<u64>,
) -> Result<NodeHistory, ApiError> {
    let call = |connection| async move {
        ViewServiceClient::new(connection).read_history(ReadHistoryRequest { since_ms: since.0 }).await
    };
    let (mut stream, mut segments) = (client.call(call).await?, Vec::new());
    while let Some(part) = stream.message().await.map_err(|status| ApiError::from_status(&status))? {
        let Some(left) = room.get().checked_sub(part.packed.len() as u64) else {
            // The others may still fit.
            room.set(
                room.get()
                    + segments.iter().map(|(.., packed): &(_, _, Vec<u8>)| packed.len() as u64).sum::<u64>(),
            );
            return Err(ApiError::new(
                ErrorCode::Rejected,
                "a bundle holds at most 1 GiB; narrow it by --since or --nodes",
                "",
            ));
        };
        room.set(left);
        segments.extend(part.first_ms.map(|first| (WallMs(first), part.news_ms, Vec::new())));
        if let Some((.., packed)) = segments.last_mut() {
            packed.extend_from_slice(&part.packed);
        }
    }
    Ok(NodeHistory(
        segments
            .into_iter()
            .map(|(first, news, packed)| HistorySegment::from_parts(first, news, packed.into()))
            .collect(),
    ))
}
