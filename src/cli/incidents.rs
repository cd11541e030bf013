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
    format!("\n{}{}", table.render(""), describe_short_pauses(list))
}

/// Accounts for the difference between the table and the reports.
fn describe_short_pauses(list: &IncidentList) -> String {
    let times = list.availability.keys().map(|name| (name, list.measure_unlisted_downtime(name).0));
    let pauses: Vec<String> =
        times.filter(|(_, ms)| *ms > 0).map(|(name, ms)| format!("{name} {}", format_duration(ms))).collect();
    if pauses.is_empty() {
        return String::new();
    }
    format!("\nDOWN includes pauses that were too short to be listed as incidents: {}\n", pauses.join(", "))
}

#[cfg(test)]
mod tests {
    use quorate_model::units::WallMs;
    use quorate_view::incidents::{AffectedSubject, IncidentReport, ServiceAvailability, TimeSpan};
    use quorate_view::{ProblemKind, ProblemSubject};

    use super::*;

    #[test]
    fn the_downtime_that_no_incident_reports_is_named() {
        let pause = TimeSpan { from: WallMs(0), until: WallMs(3_200) };
        let outage = TimeSpan { from: WallMs(20_000), until: WallMs(29_200) };
        let affected = vec![AffectedSubject {
            subject: ProblemSubject::Service("db".parse().unwrap()),
            down_ms: outage.length(),
            down: vec![outage],
            unanswered_ms: Millis(0),
            unanswered: Vec::new(),
            failed_requests: 0,
            cut_off: Vec::new(),
            degraded: Vec::new(),
        }];
        let mut list = IncidentList::default();
        list.items.push(IncidentReport {
            cause: "n1 was lost".to_owned(),
            kind: ProblemKind::NodeLost,
            span: outage,
            ongoing: false,
            affected,
            unknown: Vec::new(),
            lost_writes: Vec::new(),
            changes: Vec::new(),
        });
        let times =
            ServiceAvailability { known_ms: Millis(80_000), down_ms: Millis(12_400), unknown_ms: Millis(0) };
        list.availability.insert("db".parse().unwrap(), times);
        list.downtime.insert("db".parse().unwrap(), vec![pause, outage]);
        let text = render_availability(&list);
        assert!(text.ends_with("as incidents: db 3.2s\n"), "{text}");
    }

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
