//! `quorate history`, and the cockpit on a recorded view.

use std::sync::Arc;

use clap::{Args, Subcommand};
use futures::FutureExt;
use quorate_cockpit::{attach, replay};
use quorate_proto::error::ApiError;
use quorate_view::{PastView, compare_views};
use serde_json::json;

use crate::args::GlobalArgs;
use crate::client::ApiClient;
use crate::discovery::resolve_access;
use crate::fetch::PastSource;
use crate::graphs::{GraphsArgs, show_graphs};
use crate::output_format::{OutputFormat, print, print_json};
use crate::table::{TextTable, format_time};
use crate::{block_on, show};

/// Arguments of `quorate history`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate history                    show the time range of this node's history
  quorate history diff 02:10 02:15   show what changed between these times
  quorate history diff -1h           show what changed in the last hour
  quorate history graphs shop n2     show a day of requests, errors and loads
  quorate why db --at 02:12 --seen-by n3")]
pub struct HistoryArgs {
    #[command(subcommand)]
    command: Option<HistoryCommand>,
}

#[derive(Debug, Subcommand)]
enum HistoryCommand {
    /// Show the differences between two times, and the events between them
    Diff {
        /// Start time, such as 02:10 (UTC) or -1h
        #[arg(allow_hyphen_values = true)]
        from: String,
        /// End time, in the same format
        #[arg(allow_hyphen_values = true, default_value = "now")]
        until: String,
    },
    /// Show the requests, errors, response times and loads of up to a week
    Graphs(GraphsArgs),
}

/// Opens the cockpit at the recorded view that the options select.
pub fn open_cockpit(global: &GlobalArgs, is_read_only: bool) -> Result<(), ApiError> {
    let fetch = async {
        let mut source = PastSource::open(&mut ApiClient::from_options(global)?).await?;
        Ok((source.fetch_view(global.past.at.as_deref()).await?, source))
    };
    match block_on(fetch.boxed_local())? {
        (past, PastSource::Bundle(bundle, _)) => replay::replay_bundle(&bundle, past),
        (past, PastSource::Node(_)) => {
            let (endpoints, secret) = resolve_access(global)?;
            attach::attach_to_nodes(endpoints, secret.unwrap_or_default(), is_read_only, Some(past))
        }
    }
}

pub(super) async fn show_history(client: &mut ApiClient, args: &HistoryArgs) -> Result<(), ApiError> {
    if let Some(HistoryCommand::Graphs(graphs)) = &args.command {
        return show_graphs(client, graphs).await;
    }
    let output = client.output;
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
    let old = source.fetch_view(Some(from)).await?.view;
    let new = source.fetch_view(Some(until)).await?.view;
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
