//! `quorate history graphs`: the figures behind the cockpit's graphs, as tables or JSON.

use clap::Args;
use quorate_cockpit::messages::{parse_trends, trends_request};
use quorate_model::ids::ServiceName;
use quorate_model::named::{Named, Names};
use quorate_proto::GetTrendsRequest;
use quorate_proto::error::ApiError;
use quorate_proto::view_service_client::ViewServiceClient;
use quorate_state::plan_report::format_bytes;
use quorate_trends::{HostPoint, ServicePoint, TrendMarkKind, TrendQuery, TrendSubject, Trends};
use quorate_view::ClusterView;

use crate::args::read_moment;
use crate::client::{ApiClient, write_call};
use crate::fetch::fetch_present;
use crate::output_format::{OutputFormat, print, print_json};
use crate::table::{TextTable, format_time};

const TABLE_ROWS: u32 = 30;
const NOTHING_RECORDED: &str = "nothing was recorded in this time";

#[derive(Debug, Args)]
pub(super) struct GraphsArgs {
    /// Services, projects or nodes
    #[arg(required = true)]
    names: Vec<String>,
    /// Length of the time range
    #[arg(long, default_value = "24h", value_parser = ["1h", "24h", "7d"])]
    span: String,
    /// End of the time range, such as 02:10 (UTC) or -3h
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    until: Option<String>,
    /// Maximum number of points for each name [default: 30 in a table, all in JSON]
    #[arg(long, value_name = "N")]
    points: Option<u32>,
}

pub(super) async fn show_graphs(client: &mut ApiClient, args: &GraphsArgs) -> Result<(), ApiError> {
    if client.past.is_asked() {
        return Err(ApiError::usage(
            "recorded views and bundles have no graphs",
            "choose an earlier time with --until",
        ));
    }
    let is_json = client.output == OutputFormat::Json;
    let view = fetch_present(client, true).await?.view;
    let until = args.until.as_deref().map(|text| read_moment(text, view.at)).transpose();
    let mut query = TrendQuery {
        until: until.map_err(|why| ApiError::usage(why, ""))?,
        points: args.points.unwrap_or(if is_json { 0 } else { TABLE_ROWS }),
        ..TrendQuery::default()
    };
    for name in &args.names {
        let node = view.nodes.keys().find(|node| node.as_str() == name.as_str());
        let services = list_services(&view, name);
        if node.is_none() && services.is_none() {
            let message = format!("there is no service, project or node {name}");
            return Err(ApiError::not_found(message, "list them with `quorate status`"));
        }
        query.nodes.extend(node.cloned());
        query.subjects.extend(services.map(|services| TrendSubject { name: name.clone(), services }));
    }
    let request = GetTrendsRequest { span: args.span.clone(), ..trends_request(&query) };
    let trends = parse_trends(&write_call!(client, ViewServiceClient::get_trends, request)?.json)?;
    if is_json { print_json(&trends) } else { print(&format_trends(&trends)) }
}

fn list_services(view: &ClusterView, name: &str) -> Option<Vec<ServiceName>> {
    Some(match view.resolve_name(&name.parse().ok()?)? {
        Named::Service(spec) | Named::Job(spec) => vec![spec.name.clone()],
        Named::Project(project) => view.list_project(&project).iter().map(|spec| spec.name.clone()).collect(),
    })
}

fn format_trends(trends: &Trends) -> String {
    let services =
        trends.subjects.iter().map(|(name, points)| format!("{name}\n{}", format_service(trends, points)));
    let hosts =
        trends.nodes.iter().map(|(name, points)| format!("node {name}\n{}", format_host(trends, points)));
    let marks = (!trends.marks.is_empty()).then(|| format_marks(trends));
    Vec::from_iter(services.chain(hosts).chain(marks)).join("\n")
}

/// The recorded points, each with the time at which it begins.
fn date_points<T: Copy>(trends: &Trends, points: &[Option<T>]) -> Vec<(String, T)> {
    let times = (0..points.len() as u64).map(|index| format_time(trends.from.0 + index * trends.step_ms));
    times.zip(points).filter_map(|(time, point)| Some((time, (*point)?))).collect()
}

fn format_service(trends: &Trends, points: &[Option<ServicePoint>]) -> String {
    let mut table = TextTable::new(["FROM", "REQUESTS", "ERRORS", "P95", "CORES", "MEMORY"]);
    for (time, point) in date_points(trends, points) {
        table.add_row([
            time,
            point.requests.to_string(),
            point.errors.to_string(),
            point.p95_ms.map(|ms| format!("{ms} ms")).unwrap_or_default(),
            point.cpu.map(|cpu| format!("{:.3}", f64::from(cpu) / 1_000.0)).unwrap_or_default(),
            point.memory.map(|mib| format_bytes(u64::from(mib) << 20)).unwrap_or_default(),
        ]);
    }
    table.render(NOTHING_RECORDED)
}

fn format_host(trends: &Trends, points: &[Option<HostPoint>]) -> String {
    let mut table = TextTable::new(["FROM", "CPU", "MEMORY", "DISK"]);
    for (time, point) in date_points(trends, points) {
        let [used, size] = [point.disk_used_mib, point.disk_size_mib].map(|mib| format_bytes(mib << 20));
        let disk = if point.disk_size_mib == 0 { String::new() } else { format!("{used} of {size}") };
        table.add_row([time, format!("{}%", point.cpu_percent), format!("{}%", point.memory_percent), disk]);
    }
    table.render(NOTHING_RECORDED)
}

fn format_marks(trends: &Trends) -> String {
    let mut table = TextTable::new(["AT", "DEPLOYED"]);
    for mark in &trends.marks {
        let deployed = match &mark.kind {
            TrendMarkKind::Release { project, number, has_failed } => {
                format!("release {number} of {project}{}", if *has_failed { ", which failed" } else { "" })
            }
            TrendMarkKind::Version { service, version } => format!("version {version} of {service}"),
        };
        table.add_row([format_time(mark.at.0), deployed]);
    }
    table.render("")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_has_no_row_and_does_not_shift_the_times() {
        let trends = Trends { step_ms: 60_000, ..Trends::default() };
        assert_eq!(date_points(&trends, &[None, Some(7), None]), [("1970-01-01T00:01:00Z".to_owned(), 7)]);
    }
}
