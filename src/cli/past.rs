//! Looks at recorded views instead of the present one: those of a node, or those of a bundle.

use std::path::PathBuf;
use std::sync::Arc;

use clap::{Args, Subcommand};
use futures::FutureExt;
use quorate_core::ids::NodeId;
use quorate_core::units::WallMs;
use quorate_core::view::{HistoryStep, PastView, compare_views};
use serde_json::json;

use super::client::{ApiClient, resolve_access};
use super::moment::parse_moment;
use super::show::{self, FetchedView, MAX_VIEW_BYTES, parse_answer};
use super::table::{TextTable, format_duration, format_time};
use super::{GlobalArgs, block_on};
use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto::GetPastRequest;
use crate::api::proto::view_service_client::ViewServiceClient;
use crate::cockpit::{local_node, replay};
use crate::history::Bundle;
use crate::host::wall_now;
use crate::output_format::{OutputFormat, print, print_json, print_note};

/// A node that runs records more often than this.
const MAX_GAP_MS: u64 = 90_000;

#[derive(Debug, Clone, Default, Args)]
pub(super) struct PastArgs {
    /// Show what was recorded then: 02:12 (UTC), -10m, 2026-02-28T02:12+01:00
    #[arg(long, global = true, value_name = "TIME", allow_hyphen_values = true, help_heading = "The past")]
    at: Option<String>,
    /// Show what `quorate bundle` saved; no cluster is needed
    #[arg(long, global = true, value_name = "FILE", help_heading = "The past")]
    pub(super) replay: Option<PathBuf>,
    /// Whose recording: the sides of a split saw different things
    #[arg(long, global = true, value_name = "NODE", help_heading = "The past")]
    seen_by: Option<NodeId>,
}

impl PastArgs {
    pub(super) fn is_asked(&self) -> bool {
        self.at.is_some() || self.replay.is_some() || self.seen_by.is_some()
    }
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate history                    how far back this node's recording goes
  quorate history diff 02:10 02:15   what was different afterwards
  quorate history diff -1h           and until now
  quorate why db --at 02:12 --seen-by n3")]
pub(super) struct HistoryArgs {
    #[command(subcommand)]
    command: Option<HistoryCommand>,
}

#[derive(Debug, Subcommand)]
enum HistoryCommand {
    /// What differs between two times, and the events between them
    Diff {
        /// Such as 02:10 (UTC) or -1h
        #[arg(allow_hyphen_values = true)]
        from: String,
        /// Likewise
        #[arg(allow_hyphen_values = true, default_value = "now")]
        until: String,
    },
}

enum PastSource {
    Node(Box<ApiClient>),
    Bundle(Bundle, Option<NodeId>),
}

impl PastSource {
    async fn open(client: &mut ApiClient) -> Result<Self, ApiError> {
        let PastArgs { replay, seen_by, .. } = client.past.clone();
        if let Some(file) = replay {
            let bundle = Bundle::read_file(&file)
                .map_err(|error| ApiError::new(ErrorCode::Usage, format!("{error:#}"), ""))?;
            return Ok(Self::Bundle(bundle, seen_by));
        }
        let view = show::fetch_present(client, true).await?.view;
        Ok(Self::Node(Box::new(client.for_node(&view, seen_by.as_ref().unwrap_or(&view.me))?)))
    }

    /// The view at a typed time, or the newest. In a bundle, times count from its making.
    async fn fetch_view(&mut self, time: Option<&str>) -> Result<PastView, ApiError> {
        let now = if let Self::Bundle(bundle, _) = self { bundle.made_at } else { wall_now() };
        let parse = |text| {
            parse_moment(text, now)
                .map_err(|remedy| ApiError::new(ErrorCode::Usage, format!("{text:?} is no time"), remedy))
        };
        let asked = time.map(parse).transpose()?;
        // Screens show whole seconds: all of the one that is typed is meant.
        let at = WallMs(asked.map_or(u64::MAX, |at| at.0 + if at.0 % 1_000 == 0 { 999 } else { 0 }));
        let past: PastView = match self {
            Self::Bundle(bundle, node) => bundle
                .find_view(node.as_ref(), at, HistoryStep::At)
                .map_err(|error| ApiError::from_error(&error))?,
            Self::Node(client) => {
                let call = |connection| async move {
                    ViewServiceClient::new(connection)
                        .max_decoding_message_size(MAX_VIEW_BYTES)
                        .get_past(GetPastRequest::new(at, HistoryStep::At))
                        .await
                };
                parse_answer(&client.call(call).await?.json)?
            }
        };
        let (node, recorded) = (&past.view.me, past.view.at);
        if recorded > at {
            let message = format!(
                "{node} has no recording of {}; its oldest is of {}",
                format_time(at.0),
                format_time(past.oldest.0)
            );
            return Err(ApiError::new(
                ErrorCode::NotFound,
                message,
                "times are in UTC; --seen-by asks another node",
            ));
        }
        if asked.is_some() && at.0 - recorded.0 > MAX_GAP_MS {
            print_note(&format!(
                "GAP: {node} recorded nothing in the {} before that time",
                format_duration(at.0 - recorded.0)
            ));
        }
        Ok(past)
    }
}

/// The view that the options ask for.
pub(super) async fn fetch_asked_view(client: &mut ApiClient) -> Result<FetchedView, ApiError> {
    let view = PastSource::open(client).await?.fetch_view(client.past.at.as_deref()).await?.view;
    print_note(&format!("PAST: as {} saw it at {}", view.me, format_time(view.at.0)));
    Ok(FetchedView {
        agent: None,
        source: "past",
        age_ms: wall_now().0.saturating_sub(view.at.0),
        view: Arc::unwrap_or_clone(view),
    })
}

pub(super) fn open_cockpit(global: &GlobalArgs, is_read_only: bool) -> Result<(), ApiError> {
    let fetch = async {
        let mut source = PastSource::open(&mut ApiClient::from_options(global)?).await?;
        Ok((source.fetch_view(global.past.at.as_deref()).await?, source))
    };
    match block_on(fetch.boxed_local())? {
        (past, PastSource::Bundle(bundle, _)) => replay::replay_bundle(&bundle, past),
        (past, PastSource::Node(_)) => {
            let (endpoints, secret) = resolve_access(global)?;
            local_node::attach_to_nodes(endpoints, secret.unwrap_or_default(), is_read_only, Some(past))
        }
    }
}

pub(super) async fn show_history(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &HistoryArgs,
) -> Result<(), ApiError> {
    let mut source = PastSource::open(client).await?;
    let Some(HistoryCommand::Diff { from, until }) = &args.command else {
        let PastView { view, oldest, .. } = source.fetch_view(None).await?;
        let left_out = if let PastSource::Bundle(bundle, _) = source { bundle.left_out } else { Vec::new() };
        let notes: String = left_out.iter().map(|what| format!("left out: {what}\n")).collect();
        return match output {
            OutputFormat::Json => print_json(
                &json!({"node": view.me, "oldest": oldest, "newest": view.at, "left_out": left_out}),
            ),
            OutputFormat::Table => print(&format!(
                "{} has recorded from {} to {}\n{notes}",
                view.me,
                format_time(oldest.0),
                format_time(view.at.0)
            )),
        };
    };
    let (old, new) = (source.fetch_view(Some(from)).await?.view, source.fetch_view(Some(until)).await?.view);
    let (old, mut new) = if old.at <= new.at { (old, new) } else { (new, old) };
    let differences = compare_views(&old, &new);
    Arc::make_mut(&mut new).events.retain(|event| event.revision > old.revision);
    if output == OutputFormat::Json {
        return print_json(
            &json!({"node": new.me, "from": old.at, "until": new.at, "differences": differences, "events": new.events}),
        );
    }
    let mut table = TextTable::new(["WHAT", "BEFORE", "AFTER"]);
    differences.into_iter().for_each(|it| {
        table.add_row([it.subject, it.before.unwrap_or_default(), it.after.unwrap_or_default()]);
    });
    let head = format!("from {} to {}, as {} saw it", format_time(old.at.0), format_time(new.at.0), new.me);
    print(&format!("{head}\n\n{}\n{}", table.render("nothing differs"), show::events_table(&new, "")))
}
