//! Collects the nodes' recordings into one file. Each node is called directly, so no quorum is needed.

use std::cell::Cell;
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use futures::StreamExt;
use quorate_history::{Bundle, HistorySegment, NodeHistory};
use quorate_host::system::wall_now;
use quorate_model::ids::NodeId;
use quorate_model::units::WallMs;
use quorate_proto::ReadHistoryRequest;
use quorate_proto::error::ApiError;
use quorate_proto::view_service_client::ViewServiceClient;
use serde_json::json;

use crate::args::read_moment;
use crate::client::{ApiClient, write_call};
use crate::fetch::fetch_present;
use crate::output_format::{open_binary_output, report_written};

const NODES_AT_ONCE: usize = 16;
const NEVER_INCLUDED: &str = "the values of environments and of health checks' headers (commands are included); the key-value store; tokens; logs, but for the last lines of failed runs";

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate bundle night.bundle --since 01:30
  quorate --replay night.bundle                     replay it in the cockpit, on any machine
  quorate --replay night.bundle why db --at 02:12")]
pub struct BundleArgs {
    /// File to write, or `-` for stdout; an existing file is never overwritten
    file: PathBuf,
    /// Include at least everything since this time: 2h, 01:30 (UTC), 2026-02-28T01:30
    #[arg(long, value_name = "TIME", default_value = "24h", allow_hyphen_values = true)]
    #[arg(value_parser = |text: &str| read_moment(text, wall_now()))]
    since: WallMs,
    /// Collect only the recordings of these nodes
    #[arg(long, value_name = "NODE,..", value_delimiter = ',')]
    nodes: Vec<NodeId>,
}

pub(super) async fn save_bundle(client: &mut ApiClient, args: &BundleArgs) -> Result<(), ApiError> {
    let stdout = open_binary_output(&args.file)?;
    if stdout.is_none() && args.file.exists() {
        return Err(ApiError::usage(
            format!("{} is there already", args.file.display()),
            "choose another name",
        ));
    }
    let view = fetch_present(client, true).await?.view;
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
        return Err(ApiError::failed(
            format!("there is nothing to save: {}", bundle.left_out.join("; ")),
            "",
        ));
    }
    bundle.left_out.push(NEVER_INCLUDED.to_owned());
    let written = match stdout {
        Some(stdout) => bundle.write_to(stdout).context("cannot write to standard output"),
        None => bundle.write_file(&args.file),
    };
    let bytes = written.map_err(|error| ApiError::from_error(&error))?;
    let file = args.file.display().to_string();
    let nodes = bundle.nodes.keys().map(NodeId::as_str).collect::<Vec<_>>();
    let notes: String = bundle.left_out.iter().map(|what| format!("  left out: {what}\n")).collect();
    let text = format!(
        "saved what {} saw, {} kB: quorate --replay {file}\n{notes}",
        nodes.join(", "),
        bytes.div_ceil(1_000)
    );
    let value = json!({"file": file, "bytes": bytes, "nodes": nodes, "left_out": bundle.left_out});
    report_written(&args.file, client.output, &value, &text)
}

async fn fetch_history(
    mut client: ApiClient,
    since: WallMs,
    room: &Cell<u64>,
) -> Result<NodeHistory, ApiError> {
    let request = ReadHistoryRequest { since_ms: since.0 };
    let mut stream = write_call!(client, ViewServiceClient::read_history, request)?;
    let mut segments = Vec::new();
    while let Some(part) = stream.message().await.map_err(|status| ApiError::from_status(&status))? {
        let Some(left) = room.get().checked_sub(part.packed.len() as u64) else {
            // Release the space that this node used, because the other nodes may still fit.
            room.set(
                room.get()
                    + segments.iter().map(|(.., packed): &(_, _, Vec<u8>)| packed.len() as u64).sum::<u64>(),
            );
            return Err(ApiError::rejected(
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
