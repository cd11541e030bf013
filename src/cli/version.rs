//! `quorate version`: this program's release, and the progress of a cluster upgrade.

use clap::Args;
use quorate_proto as proto;
use quorate_proto::ViewTable;
use quorate_proto::cluster_service_client::ClusterServiceClient;
use quorate_proto::error::ApiError;
use quorate_view::upgrade_status;
use serde_json::json;

use crate::client::{ApiClient, write_call};
use crate::fetch::fetch_local_table;
use crate::import::earlier_values::separate_earlier_values;
use crate::output_format::{OutputFormat, print, print_json, print_note};
use crate::table::TextTable;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate version                      this program's release and commit
  quorate version --cluster            every node's release, and which one to upgrade next
  quorate version --finish-upgrade     finalize the upgrade; no downgrade is possible afterwards")]
pub struct VersionArgs {
    /// Show every node's release, and the next upgrade step
    #[arg(long)]
    cluster: bool,
    /// Finish an upgrade: enable the new release's features; no node can be downgraded afterwards
    #[arg(long, conflicts_with = "cluster")]
    finish_upgrade: bool,
}

impl VersionArgs {
    pub fn needs_cluster(&self) -> bool {
        self.cluster || self.finish_upgrade
    }
}

/// Prints what only the binary's own crate knows of its build.
pub fn print_own_version(version: &str, commit: Option<&str>, output: OutputFormat) -> Result<(), ApiError> {
    match output {
        OutputFormat::Json => print_json(&json!({ "version": version, "commit": commit })),
        OutputFormat::Table => {
            print(&format!("quorate {version} (commit {})\n", commit.unwrap_or("unknown")))
        }
    }
}

pub(super) async fn run_cluster_version(client: &mut ApiClient, args: &VersionArgs) -> Result<(), ApiError> {
    if args.finish_upgrade {
        return finish_upgrade(client).await;
    }
    let view = fetch_local_table(client, ViewTable::Nodes).await?.view;
    let releases = upgrade_status(&view);
    if client.output == OutputFormat::Json {
        let nodes: Vec<_> =
            view.nodes.values().map(|node| json!({ "name": node.name, "release": node.release })).collect();
        return print_json(&json!({ "nodes": nodes, "upgrade": releases }));
    }
    let mut table = TextTable::new(["NODE", "RELEASE", ""]);
    for node in view.nodes.values() {
        let leads = if node.leader { "leads" } else { "" };
        table.add_row([node.name.to_string(), node.release.clone(), leads.to_owned()]);
    }
    print(&format!("{}\nnext: {}\n", table.render("no node is known here"), releases.next))
}

async fn finish_upgrade(client: &mut ApiClient) -> Result<(), ApiError> {
    let request = proto::FinishUpgradeRequest { options: Some(client.write_options()) };
    let answer = write_call!(client, ClusterServiceClient::finish_upgrade, request)?;
    let notes = separate_earlier_values(client).await.map_err(|mut error| {
        error.message = format!(
            "the upgrade is final, but earlier versions may still have the values of variables, so run this command again: {}",
            error.message
        );
        error
    })?;
    match client.output {
        OutputFormat::Json => print_json(&json!({ "revision": answer.revision, "notes": notes })),
        OutputFormat::Table => {
            notes.iter().for_each(|note| print_note(&format!("note: {note}")));
            print(&format!("the cluster uses release {} now\n", env!("CARGO_PKG_VERSION")))
        }
    }
}
