//! `quorate incidents`: lists past incidents, or prints the report of one.

use std::num::NonZeroUsize;

use clap::Args;
use quorate_cockpit::incidents::collect_incidents;
use quorate_model::ids::NodeId;
use quorate_model::units::Millis;
use quorate_proto::ViewTable;
use quorate_proto::error::ApiError;
use quorate_view::incidents::IncidentList;

use crate::client::ApiClient;
use crate::fetch::fetch_local_table;
use crate::output_format::{OutputFormat, print, print_json, print_note};
use crate::table::{TextTable, format_duration, format_time};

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
            OutputFormat::Table => print(&format!("{}{}", render_list(&list), render_availability(&list))),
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

fn render_availability(list: &IncidentList) -> String {
    if list.availability.is_empty() {
        return String::new();
    }
    let format_cell = |time: Millis| if time.0 == 0 { String::new() } else { format_duration(time.0) };
    let mut table = TextTable::new(["SERVICE", "PERIOD", "DOWN", "UNKNOWN", "AVAILABLE"]);
    for (name, times) in &list.availability {
        table.add_row([
            name.to_string(),
            format_cell(times.measure_period()),
            format_cell(times.down_ms),
            format_cell(times.unknown_ms),
            times.describe_share().unwrap_or_default(),
        ]);
    }
    format!("\n{}", table.render(""))
}

#[cfg(test)]
mod tests {
    use quorate_view::incidents::ServiceAvailability;

    use super::*;

    #[test]
    fn the_table_counts_no_unknown_time_as_available() {
        let times = ServiceAvailability {
            known_ms: Millis(80_000),
            down_ms: Millis(30_000),
            unknown_ms: Millis(20_000),
        };
        let mut list = IncidentList::default();
        list.availability.insert("web".parse().unwrap(), times);
        let text = render_availability(&list);
        assert!(text.contains(&format_duration(30_000)) && text.ends_with("at least 50.000 %\n"), "{text}");
    }
}
