//! Shows how the nodes' backups stand, and tries a file.

use std::path::Path;

use quorate_core::view::ClusterView;
use serde_json::{Value, json};

use super::client::ApiClient;
use super::show::{ListArgs, ListFormat, print_list};
use super::table::{TextTable, format_duration, format_time};
use crate::api::error::ApiError;
use crate::node::recovery::trial_restore::try_restore;
use crate::output_format::{OutputFormat, print, print_json};

pub(super) async fn list_backups(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &ListArgs,
) -> Result<(), ApiError> {
    print_list(client, output, args, ListFormat { rows: backup_rows, table: backups_table }).await
}

fn backup_rows(view: &ClusterView) -> Vec<Value> {
    let rows = view.cluster.backups.iter().map(|(node, it)| {
        json!({"node": node, "every_ms": it.every.0, "newest": it.newest, "trouble": it.describe_trouble(view.at)})
    });
    rows.collect()
}

fn backups_table(view: &ClusterView, filter: &str) -> String {
    let mut table = TextTable::new(["NODE", "EVERY", "AGE", "REVISION", "FILE", "TROUBLE"]);
    for (node, it) in view.cluster.backups.iter().filter(|(node, _)| node.as_str().contains(filter)) {
        let newest = it.newest.as_ref().map(|saved| {
            [
                format_duration(view.at.0.saturating_sub(saved.at.0)),
                saved.revision.to_string(),
                saved.file.clone(),
            ]
        });
        let [age, revision, file] = newest.unwrap_or_default();
        table.add_row([
            node.to_string(),
            it.every.to_string(),
            age,
            revision,
            file,
            it.describe_trouble(view.at).unwrap_or_default(),
        ]);
    }
    table.render("no node makes backups: write `backup: {dir: /mnt/backup}` into a node's file")
}

/// For `status`: the age of the newest backup, and whatever is wrong.
pub(super) fn status_lines(view: &ClusterView) -> String {
    let all = || view.cluster.backups.iter();
    let newest = all().filter_map(|(node, it)| Some((it.newest.as_ref()?.at, node))).max();
    let newest = newest.map(|(at, node)| {
        format!(
            "-- the newest verified backup is {} old, by {node}\n",
            format_duration(view.at.0.saturating_sub(at.0))
        )
    });
    newest
        .into_iter()
        .chain(
            all().filter_map(|(node, it)| {
                Some(format!("! backup of {node} {}\n", it.describe_trouble(view.at)?))
            }),
        )
        .collect()
}

pub(super) fn verify_snapshot(output: OutputFormat, file: &Path) -> Result<(), ApiError> {
    let header = try_restore(file, &std::env::temp_dir()).map_err(|error| ApiError::from_error(&error))?;
    match output {
        OutputFormat::Json => print_json(&header),
        OutputFormat::Table => print(&format!(
            "it can be restored: {} at revision {}, saved {}\n",
            header.name,
            header.revision,
            format_time(header.saved_at.0)
        )),
    }
}
