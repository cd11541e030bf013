//! What is worth waking somebody, who was told, and what is silenced.

use clap::Args;
use quorate_core::units::Millis;
use quorate_core::view::{ClusterView, Severity, find_alerts};
use serde_json::json;

use super::actions::{report_write, write_call};
use super::client::ApiClient;
use super::show::{ListArgs, ListFormat, print_list};
use super::table::{TextTable, format_time};
use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto::cluster_service_client::ClusterServiceClient;
use crate::api::proto::{SilenceRequest, TestReceiversRequest, TestReceiversResponse};
use crate::output_format::{OutputFormat, print, print_json};

const RECEIVER_REMEDY: &str = "write `notify: {receivers: [{webhook: URL}]}` into the file of each node";

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate alerts
  quorate alerts --test")]
pub(super) struct AlertsArgs {
    #[command(flatten)]
    pub(super) list: ListArgs,
    /// Send a test notification to each receiver of the node that is asked
    #[arg(long, conflicts_with_all = ["watch", "filter"])]
    pub(super) test: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate silence web --for 2h --reason 'schema change'
  quorate silence backup/n1 --for 1d
  quorate silence all --for 30m")]
pub(super) struct SilenceArgs {
    /// A node, a service, a key of `quorate alerts` or its beginning, or `all`
    pub(super) key: String,
    /// From now on; at most 30d
    #[arg(long = "for", value_name = "TIME", default_value = "1h")]
    pub(super) span: Millis,
    /// For those who find it
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(super) reason: String,
}

pub(super) async fn set_silence(
    client: &mut ApiClient,
    output: OutputFormat,
    args: SilenceArgs,
) -> Result<(), ApiError> {
    let SilenceArgs { key, span, reason } = args;
    let done = if span.0 == 0 {
        format!("ended the silence of {key}")
    } else {
        format!("silenced {key} for {span}")
    };
    let request =
        SilenceRequest { key, for_ms: span.0, comment: reason, options: Some(client.write_options()) };
    let answer = write_call!(client, ClusterServiceClient::silence, request)?;
    report_write(client, output, &done, answer, None).await
}

pub(super) async fn show_alerts(
    client: &mut ApiClient,
    output: OutputFormat,
    mut args: AlertsArgs,
) -> Result<(), ApiError> {
    if args.test {
        return test_receivers(client, output).await;
    }
    // A lost quorum is one of them.
    args.list.local = true;
    let rows = |view: &ClusterView| find_alerts(view).iter().map(|alert| json!(alert)).collect();
    print_list(client, output, &args.list, ListFormat { rows, table: alerts_table }).await
}

async fn test_receivers(client: &mut ApiClient, output: OutputFormat) -> Result<(), ApiError> {
    let TestReceiversResponse { node, errors } =
        write_call!(client, ClusterServiceClient::test_receivers, TestReceiversRequest {})?;
    if errors.is_empty() {
        return Err(ApiError::new(ErrorCode::NotFound, format!("{node} has no receivers"), RECEIVER_REMEDY));
    }
    let mut all = Vec::from_iter(errors);
    all.sort();
    let reached = all.iter().filter(|(_, why)| why.is_empty()).map(|(name, _)| name);
    match output {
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
    if failed.is_empty() {
        Ok(())
    } else {
        Err(ApiError::new(ErrorCode::Failed, failed.join("\n       "), ""))
    }
}

fn alerts_table(view: &ClusterView, filter: &str) -> String {
    let mut table = TextTable::new(["KEY", "LEVEL", "STATE", "WHAT"]);
    let incident = view.cluster.incident.as_ref().filter(|it| it.is_open());
    for alert in
        find_alerts(view).into_iter().filter(|it| it.key.contains(filter) || it.text.contains(filter))
    {
        let state = match incident.filter(|it| it.told.contains_key(&alert.key)) {
            _ if alert.silenced_by.is_some() => "silenced",
            Some(_) => "firing",
            None => "pending",
        };
        let level = if alert.level == Severity::Critical { "critical" } else { "warning" };
        table.add_row([alert.key, level.to_owned(), state.to_owned(), alert.text]);
    }
    let mut text = table.render("no alerts") + &status_lines(view);
    if !view.nodes.values().any(|node| node.has_receivers) {
        text += &format!("nobody is notified: {RECEIVER_REMEDY}\n");
    }
    text
}

/// For `status`: the incident, a notification that has not arrived, and silences.
pub(super) fn status_lines(view: &ClusterView) -> String {
    let mut text = String::new();
    if let Some(incident) = &view.cluster.incident {
        if incident.is_open() {
            let reached = Vec::from_iter(incident.delivery.reached.iter().map(String::as_str)).join(", ");
            text += &format!(
                "incident {} since {}; notified: {}\n",
                incident.number,
                format_time(incident.began_at.0),
                if reached.is_empty() { "nobody yet" } else { &reached }
            );
        }
        text.extend(incident.list_failures().map(|why| format!("NOT NOTIFIED: {why}\n")));
    }
    for (key, it) in &view.cluster.silences {
        let reason = if it.reason.is_empty() { String::new() } else { format!(": {}", it.reason) };
        text += &format!("{key} is silenced until {} by {}{reason}\n", format_time(it.until.0), it.by);
    }
    text
}
