//! The commands that list alerts, test their receivers and silence them.

use std::collections::BTreeSet;

use clap::Args;
use quorate_model::text::clean_line;
use quorate_model::units::{Millis, WallMs};
use quorate_proto::cluster_service_client::ClusterServiceClient;
use quorate_proto::error::ApiError;
use quorate_proto::{SilenceRequest, TestReceiversRequest, TestReceiversResponse, ViewTable};
use quorate_view::{ClusterView, Problem, Severity, find_alerts};
use serde_json::json;

use crate::client::{ApiClient, write_call};
use crate::list::{ListArgs, ListFormat, print_list};
use crate::output_format::{OutputFormat, print, print_json};
use crate::report::report_write;
use crate::table::{TextTable, format_time};

pub const RECEIVER_REMEDY: &str =
    "store an address of ntfy, Slack or Discord: echo URL | sudo quorate config put notify --secret -f -";

/// True if some node has a receiver.
pub fn is_anybody_notified(view: &ClusterView) -> bool {
    view.nodes.values().any(|node| node.has_receivers)
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate alerts
  quorate alerts --ended
  quorate alerts --test")]
pub struct AlertsArgs {
    #[command(flatten)]
    pub(super) list: ListArgs,
    /// Send a test notification to each receiver, from the node you are connected to
    #[arg(long, conflicts_with_all = ["watch", "filter"])]
    pub(super) test: bool,
    /// List the problems that are over, as the node you are connected to saw them
    #[arg(long, conflicts_with = "test")]
    pub(super) ended: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate silence web --for 2h --reason 'schema change'
  quorate silence backup/n1 --for 1d
  quorate silence all --for 30m")]
pub struct SilenceArgs {
    /// Alerts to silence: a node, a service, a project, an alert key or key prefix from `quorate alerts`, or `all`
    pub(super) key: String,
    /// Duration of the silence, starting now; at most 30d
    #[arg(long = "for", value_name = "TIME", default_value = "1h")]
    pub(super) span: Millis,
    /// Reason for the silence, shown to other operators
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(super) reason: String,
}

pub(super) async fn set_silence(client: &mut ApiClient, args: SilenceArgs) -> Result<(), ApiError> {
    let SilenceArgs { key, span, reason } = args;
    let done = if span.0 == 0 {
        format!("ended the silence of {key}")
    } else {
        format!("silenced {key} for {span}")
    };
    let request =
        SilenceRequest { key, for_ms: span.0, comment: reason, options: Some(client.write_options()) };
    let answer = write_call!(client, ClusterServiceClient::silence, request)?;
    report_write(client, &done, answer, None).await
}

pub(super) async fn show_alerts(client: &mut ApiClient, mut args: AlertsArgs) -> Result<(), ApiError> {
    if args.test {
        return test_receivers(client).await;
    }
    // Read locally, because a lost quorum is itself an alert.
    args.list.local = true;
    if args.ended {
        let rows = |view: &ClusterView| view.problem_log.ended.iter().map(|ended| json!(ended)).collect();
        let format = ListFormat { reads: &[ViewTable::Events], rows, table: ended_table };
        return print_list(client, &args.list, format).await;
    }
    let rows = |view: &ClusterView| find_alerts(view).iter().map(|alert| json!(alert)).collect();
    print_list(client, &args.list, ListFormat { reads: ViewTable::ALL, rows, table: alerts_table }).await
}

async fn test_receivers(client: &mut ApiClient) -> Result<(), ApiError> {
    let TestReceiversResponse { node, errors } =
        write_call!(client, ClusterServiceClient::test_receivers, TestReceiversRequest {})?;
    if errors.is_empty() {
        return Err(ApiError::not_found(format!("{node} has no receivers"), RECEIVER_REMEDY));
    }
    let mut all = Vec::from_iter(errors);
    all.sort();
    let reached = all.iter().filter(|(_, why)| why.is_empty()).map(|(name, _)| name);
    match client.output {
        OutputFormat::Json => print_json(&json!({"node": node, "reached": reached.collect::<Vec<_>>()}))?,
        OutputFormat::Table => {
            print(&reached.map(|name| format!("{node} reached {name}\n")).collect::<String>())?;
        }
    }
    let failed: Vec<String> = all
        .iter()
        .filter(|(_, why)| !why.is_empty())
        .map(|(name, why)| format!("{node} did not reach {name}: {why}"))
        .collect();
    if failed.is_empty() { Ok(()) } else { Err(ApiError::failed(failed.join("\n       "), "")) }
}

fn format_start(since: Option<WallMs>) -> String {
    since.map(|since| format_time(since.0)).unwrap_or_default()
}

fn ended_table(view: &ClusterView, filter: &str) -> String {
    let mut table = TextTable::new(["KEY", "BEGAN", "LASTED", "WHAT"]);
    for ended in &view.problem_log.ended {
        let Problem { key, since, cause, .. } = &*ended.problem;
        let lasted = ended.ended_at.duration_since(since.unwrap_or(ended.ended_at)).format_rounded();
        table.add_match(filter, ended, [key.clone(), format_start(*since), lasted, cause.clone()]);
    }
    table.render_matches(filter, "no problem has ended")
}

fn alerts_table(view: &ClusterView, filter: &str) -> String {
    let mut table = TextTable::new(["KEY", "LEVEL", "STATE", "SINCE", "WHAT"]);
    let incident = view.cluster.incident.as_ref().filter(|it| it.is_open());
    for alert in find_alerts(view) {
        let state = match incident.filter(|it| it.told.contains_key(&alert.key)) {
            _ if alert.silenced_by.is_some() => "silenced",
            _ if alert.quiet => "quiet",
            Some(_) => "firing",
            None => "pending",
        };
        let level = if alert.level == Severity::Critical { "critical" } else { "warning" };
        table.add_match(
            filter,
            &alert,
            [
                alert.key.clone(),
                level.to_owned(),
                state.to_owned(),
                format_start(alert.since),
                alert.text.clone(),
            ],
        );
    }
    let mut text = table.render_matches(filter, "no alerts") + &status_lines(view);
    if !is_anybody_notified(view) {
        text += &format!("nobody is notified: {RECEIVER_REMEDY}\n");
    }
    text
}

/// Returns the lines for `status`: the open incident, failed notifications and silences.
pub(super) fn status_lines(view: &ClusterView) -> String {
    let mut text = String::new();
    if let Some(incident) = &view.cluster.incident {
        if incident.is_open() {
            text += &describe_open_incident(incident.began_at, &incident.delivery.reached);
        }
        text.extend(incident.list_failures().map(|why| format!("NOT NOTIFIED: {}\n", clean_line(why))));
    }
    for (key, it) in &view.cluster.silences {
        let reason =
            if it.reason.is_empty() { String::new() } else { format!(": {}", clean_line(&it.reason)) };
        text += &format!(
            "{key} is silenced until {} by {}{reason}\n",
            format_time(it.until.0),
            clean_line(&it.by)
        );
    }
    text
}

/// Leaves out the number that notifications carry, because `quorate incidents` counts differently: from the newest, and
/// including those of which nobody was notified.
fn describe_open_incident(began_at: WallMs, reached: &BTreeSet<String>) -> String {
    let reached = Vec::from_iter(reached.iter().map(String::as_str)).join(", ");
    format!(
        "incident since {} (see `quorate incidents`); notified: {}\n",
        format_time(began_at.0),
        if reached.is_empty() { "nobody yet" } else { &reached }
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_incident_is_named_by_its_time_and_not_by_a_number() {
        assert_eq!(
            describe_open_incident(WallMs(60_000), &BTreeSet::from(["webhook".to_owned()])),
            "incident since 1970-01-01T00:01:00Z (see `quorate incidents`); notified: webhook\n"
        );
    }
}
