//! `quorate backups`: the status of each node's backups.

use quorate_model::backup::BackupStatus;
use quorate_model::ids::NodeId;
use quorate_model::level::FeatureLevel;
use quorate_model::text::clean_line;
use quorate_proto::ViewTable;
use quorate_proto::error::ApiError;
use quorate_view::ClusterView;
use serde_json::{Value, json};

use crate::client::ApiClient;
use crate::list::{ListArgs, ListFormat, print_list};
use crate::table::{TextTable, format_duration};

pub(super) async fn list_backups(client: &mut ApiClient, args: &ListArgs) -> Result<(), ApiError> {
    print_list(
        client,
        args,
        ListFormat { reads: &[ViewTable::Nodes], rows: backup_rows, table: backups_table },
    )
    .await
}

/// Names what a restore from this node's newest backup would not bring back.
fn list_missing(view: &ClusterView, node: &NodeId, status: &BackupStatus) -> Vec<&'static str> {
    let level =
        view.nodes.get(node).map_or(FeatureLevel::NEWEST, |row| FeatureLevel::of_release(&row.release));
    status.newest.as_ref().map(|saved| saved.list_missing(level)).unwrap_or_default()
}

fn backup_rows(view: &ClusterView) -> Vec<Value> {
    let rows = view.cluster.backups.iter().map(|(node, it)| {
        json!({
            "node": node, "every_ms": it.every.0, "newest": it.newest, "trouble": it.describe_trouble(view.at),
            "missing": list_missing(view, node, it),
        })
    });
    rows.collect()
}

fn backups_table(view: &ClusterView, filter: &str) -> String {
    let mut table = TextTable::new(["NODE", "EVERY", "AGE", "REVISION", "FILE", "TROUBLE", "MISSING"]);
    for (node, it) in &view.cluster.backups {
        let newest = it.newest.as_ref().map(|saved| {
            [
                format_duration(view.at.0.saturating_sub(saved.at.0)),
                saved.revision.to_string(),
                saved.file.clone(),
            ]
        });
        let [age, revision, file] = newest.unwrap_or_default();
        table.add_match(
            filter,
            it,
            [
                node.to_string(),
                it.every.to_string(),
                age,
                revision,
                file,
                it.describe_trouble(view.at).unwrap_or_default(),
                list_missing(view, node, it).join(", "),
            ],
        );
    }
    table.render_matches(
        filter,
        "no node makes backups: write `backup: {dir: /mnt/backup}` into a node's file",
    )
}

/// Returns the lines for `status`: the age of the newest backup, and any problems.
pub(super) fn status_lines(view: &ClusterView) -> String {
    let all = || view.cluster.backups.iter();
    let newest = all().filter_map(|(node, it)| Some((it.newest.as_ref()?.at, node))).max();
    let newest = newest.map(|(at, node)| {
        let missing = list_missing(view, node, &view.cluster.backups[node]).join(", ");
        let lacks = if missing.is_empty() { missing } else { format!("; it lacks {missing}") };
        format!(
            "-- the newest verified backup is {} old, by {node}{lacks}\n",
            format_duration(view.at.0.saturating_sub(at.0))
        )
    });
    newest
        .into_iter()
        .chain(all().filter_map(|(node, it)| {
            Some(format!("! backup of {node} {}\n", clean_line(&it.describe_trouble(view.at)?)))
        }))
        .collect()
}
