//! `quorate incidents`: lists past incidents, or prints the report of one.

use std::num::NonZeroUsize;

use clap::Args;
use quorate_cockpit::incidents::collect_incidents;
use quorate_model::ids::NodeId;
use quorate_proto::ViewTable;
use quorate_proto::error::ApiError;
use quorate_view::incidents::IncidentList;

use crate::client::ApiClient;
use crate::fetch::fetch_local_table;
use crate::output_format::{OutputFormat, print, print_json, print_note};
use crate::table::{TextTable, format_time};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate incidents
  quorate incidents 1 > report.md    save the report of the newest incident
  quorate incidents -o json | jq .availability")]
pub struct IncidentsArgs {
    /// Print the report of this incident in Markdown; 1 is the newest
    number: Option<NonZeroUsize>,
}

pub(super) async fn show_incidents(client: &mut ApiClient, args: &IncidentsArgs) -> Result<(), ApiError> {
    let mut fetched = fetch_local_table(client, ViewTable::Nodes).await?;
    // An agent passes on the view of another node, which has to be called at its own address.
    fetched.view.me = fetched.asked_node().clone();
    let connect = |node: NodeId| {
        let node_client = client.for_node(&fetched.view, &node);
        async move { node_client?.connect_any().await }
    };
    let list = collect_incidents(&fetched.view, connect).await?;
    if !list.missing_nodes.is_empty() {
        let names: Vec<&str> = list.missing_nodes.iter().map(NodeId::as_str).collect();
        print_note(&format!("the records of {} could not be read", names.join(", ")));
    }
    let Some(number) = args.number else {
        return match client.output {
            OutputFormat::Json => print_json(&list),
            OutputFormat::Table => print(&render_list(&list)),
        };
    };
    let report = list
        .items
        .get(number.get() - 1)
        .ok_or_else(|| ApiError::not_found(format!("no incident {number}"), "see `quorate incidents`"))?;
    match client.output {
        OutputFormat::Json => print_json(report),
        OutputFormat::Table => print(&report.to_markdown()),
    }
}

fn render_list(list: &IncidentList) -> String {
    let mut table = TextTable::new(["#", "BEGAN", "LASTED", "IMPACT", "CAUSE"]);
    for (index, report) in list.items.iter().enumerate() {
        table.add_row([
            (index + 1).to_string(),
            format_time(report.span.from.0),
            report.describe_length(),
            report.describe_impact(),
            report.cause.clone(),
        ]);
    }
    match list.recorded_since {
        Some(since) => table.render(&format!("no incidents since {}", format_time(since.0))),
        None => table.render("nothing is recorded; see history.max_mib in the nodes' files"),
    }
}
