//! `quorate what-if`: the effect of losing nodes, a zone or a segment, and whether the cluster survives the loss of any
//! one node.

use std::time::{Duration, Instant};

use clap::Args;
use quorate_model::ids::NodeId;
use quorate_proto::error::ApiError;
use quorate_proto::view_service_client::ViewServiceClient;
use quorate_proto::{ForecastLossRequest, GetOutlookRequest};
use quorate_state::plan_report::JointLoss;
use quorate_status::describe_tolerance;
use quorate_status::fates::describe_lost_instance;
use quorate_view::{ClusterView, Outlook};
use serde::Serialize;
use serde_json::json;

use crate::client::{ApiClient, write_call};
use crate::data_list::{format_final_loss, list_final_loss_rows};
use crate::fetch::{fetch_present, parse_answer};
use crate::output_format::{OutputFormat, print, print_json};
use crate::table::TextTable;

/// A node computes only some forecasts per request and pauses in between, so the client polls.
const ASK_INTERVAL: Duration = Duration::from_millis(200);
const ASK_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate what-if                  check the loss of each node, one at a time
  quorate what-if n2 n3            lose both nodes at the same time
  quorate what-if zone=a           all nodes with this label
  quorate what-if segment/main     one of the networks between the nodes")]
pub struct WhatIfArgs {
    /// NODE, LABEL=VALUE or segment/NAME
    subjects: Vec<String>,
}

/// Whether the cluster survives the loss of any one node. Scripts rely on the field names.
#[derive(Debug, Serialize)]
pub(super) struct LossTolerance {
    /// `None` while no loss is known to be fatal and some forecasts are still missing.
    any_node_may_die: Option<bool>,
    must_not_die: Vec<NodeId>,
    sentence: Option<String>,
}

impl LossTolerance {
    pub(super) fn of_outlook(outlook: &Outlook, view: &ClusterView) -> Self {
        let fatal: Vec<NodeId> = outlook
            .losses
            .iter()
            .filter(|(_, loss)| !loss.is_survived())
            .map(|(node, _)| node.clone())
            .collect();
        Self {
            any_node_may_die: (!fatal.is_empty() || outlook.outdated_losses.is_empty())
                .then_some(fatal.is_empty()),
            must_not_die: fatal,
            sentence: describe_tolerance(outlook, view).map(|sentence| sentence.richest().to_owned()),
        }
    }
}

pub(super) async fn fetch_outlook(client: &mut ApiClient, nodes: Vec<String>) -> Result<Outlook, ApiError> {
    fetch_outlook_with(client, nodes, Vec::new()).await
}

/// Also fetches the releases and backups of some services.
pub(super) async fn fetch_outlook_with(
    client: &mut ApiClient,
    nodes: Vec<String>,
    services: Vec<String>,
) -> Result<Outlook, ApiError> {
    parse_answer(
        &write_call!(
            client,
            ViewServiceClient::get_outlook,
            GetOutlookRequest { nodes, services, ..Default::default() }
        )?
        .json,
    )
}

pub(super) async fn show_losses(client: &mut ApiClient, args: &WhatIfArgs) -> Result<(), ApiError> {
    let view = fetch_present(client, false).await?.view;
    if args.subjects.is_empty() {
        return show_single_losses(client, &view).await;
    }
    let answer = write_call!(
        client,
        ViewServiceClient::forecast_loss,
        ForecastLossRequest { subjects: args.subjects.clone() }
    )?;
    let JointLoss { nodes, loss } = parse_answer(&answer.json)?;
    let nodes = Vec::from_iter(nodes);
    if client.output == OutputFormat::Json {
        let data = list_final_loss_rows(&view, &nodes);
        return print_json(
            &json!({"nodes": nodes, "survived": loss.is_survived(), "loss": loss, "data": data}),
        );
    }
    let verdict = match loss.describe_harm() {
        _ if nodes.is_empty() => return print("no node is lost: they reach one another on other segments\n"),
        Some(harm) => harm,
        None if loss.instances.is_empty() => "nothing stops".to_owned(),
        None => "everything starts again by itself".to_owned(),
    };
    let instance_lines: String =
        loss.instances.iter().map(|it| format!("  {}\n", describe_lost_instance(it))).collect();
    let names = nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ");
    print(&format!("without {names}: {verdict}\n{instance_lines}{}", format_final_loss(&view, &nodes)))
}

async fn show_single_losses(client: &mut ApiClient, view: &ClusterView) -> Result<(), ApiError> {
    let mut outlook = fetch_outlook(client, Vec::new()).await?;
    let began = Instant::now();
    while !outlook.outdated_losses.is_empty() && began.elapsed() < ASK_TIMEOUT {
        tokio::time::sleep(ASK_INTERVAL).await;
        outlook = fetch_outlook(client, Vec::new()).await?;
    }
    let tolerance = LossTolerance::of_outlook(&outlook, view);
    if client.output == OutputFormat::Json {
        return print_json(&tolerance);
    }
    let mut table = TextTable::new(["NODE", "MAY DIE", "AT WORST"]);
    for (node, loss) in
        outlook.losses.iter().filter(|(node, _)| outlook.outdated_losses.binary_search(node).is_err())
    {
        let worst = loss.instances.first().map(describe_lost_instance).or_else(|| loss.describe_harm());
        table.add_row([
            node.to_string(),
            if loss.is_survived() { "yes" } else { "no" }.to_owned(),
            worst.unwrap_or_default(),
        ]);
    }
    print(
        &(tolerance.sentence.map(|sentence| format!("{sentence}\n\n")).unwrap_or_default()
            + &table.render("no node is alive")),
    )
}
