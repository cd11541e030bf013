//! Prints the list of all data for `quorate backups`, `what-if` and `deploy`.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::spec::ServiceSpec;
use quorate_model::text::clean_line;
use quorate_proto::ViewSelection;
use quorate_view::{ClusterView, CoverStatus, DataCover, DataItem, DataRemains, describe_backup_gaps};
use serde_json::{Value, json};

use crate::client::ApiClient;
use crate::fetch::fetch_selection;
use crate::output_format::OutputFormat;
use crate::table::{TextTable, format_duration};

const MAX_NAMED_USERS: usize = 3;
const MAX_LOSS_LINES: usize = 20;
/// A deploy does not wait longer than this to avoid repeating a note.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

fn join_nodes(nodes: &[NodeId]) -> String {
    Vec::from_iter(nodes.iter().map(NodeId::as_str)).join(", ")
}

fn label_cover(cover: &DataCover, if_covered: String) -> String {
    match &cover.status {
        CoverStatus::Covered => if_covered,
        CoverStatus::Planned => "not yet".to_owned(),
        CoverStatus::LeftOut => "LEFT OUT".to_owned(),
        other => other.to_string(),
    }
}

/// The table with its heading and an empty line after it. Empty if there are no data.
pub(super) fn format_all_data(view: &ClusterView, filter: &str) -> String {
    let items = view.list_data();
    if items.is_empty() {
        return String::new();
    }
    let mut table = TextTable::new(["OWNER", "DATA", "STANDBY", "BACKUP", "WHY"]);
    for item in &items {
        let data = &item.data;
        let age = item.backup_at.map(|at| format!("{} old", format_duration(view.at.duration_since(at).0)));
        let mut reasons = vec![data.backup.explain()];
        reasons.extend((data.standby.status != CoverStatus::Absent).then(|| data.standby.explain()));
        reasons.retain(|reason| !reason.is_empty());
        reasons.dedup();
        let cells = [
            item.name_owner().to_owned(),
            item.locate(),
            label_cover(&data.standby, join_nodes(&item.standby_nodes)),
            label_cover(&data.backup, age.unwrap_or_default()),
            reasons.join("; "),
        ];
        table.add_match(filter, item, cells);
    }
    format!("all data:\n{}\n", table.render_matches(filter, "no service has data"))
}

/// The line about the cluster's own snapshot, if the cluster has a repository.
pub(super) fn format_cluster_snapshot(view: &ClusterView) -> Option<String> {
    let own = view.cluster.backup_repository.as_ref()?;
    let repository = &own.repository;
    let mut line = match own.stored_at {
        _ if own.read_only => format!("{repository} is only read, so no snapshot is stored there"),
        Some(at) => format!(
            "the newest snapshot in {repository} is {} old",
            format_duration(view.at.duration_since(at).0)
        ),
        None => format!("no snapshot is stored in {repository} yet"),
    };
    line.extend(own.failure.as_ref().map(|why| format!("; the latest attempt failed: {why}")));
    Some(format!("{}\n", clean_line(&line)))
}

/// The table with an empty line and its heading before it. Empty if nothing is needed.
pub(super) fn format_outside_needs(view: &ClusterView, filter: &str) -> String {
    let needs = view.list_outside_needs();
    if needs.is_empty() {
        return String::new();
    }
    let mut table = TextTable::new(["WHAT", "NEEDED BY", "WHAT TO DO"]);
    for need in &needs {
        let named = Vec::from_iter(need.services.iter().take(MAX_NAMED_USERS).map(ServiceName::stack_name))
            .join(", ");
        let users = match need.services.len() {
            0 => "the cluster".to_owned(),
            1..=MAX_NAMED_USERS => named,
            all => format!("{named} and {} more", all - MAX_NAMED_USERS),
        };
        table.add_match(filter, need, [need.name.clone(), users, need.advise().to_owned()]);
    }
    format!(
        "\nwhat no backup brings back after the loss of all hosts:\n{}",
        table.render_matches(filter, "nothing")
    )
}

/// The data on these nodes, the worst off first.
fn list_remains(view: &ClusterView, lost: &[NodeId]) -> Vec<(DataRemains, DataItem)> {
    let mut all = Vec::from_iter(
        view.list_data().into_iter().filter_map(|item| Some((item.find_remains(lost)?, item))),
    );
    all.sort_by_key(|(remains, _)| *remains);
    all
}

pub(super) fn list_final_loss_rows(view: &ClusterView, lost: &[NodeId]) -> Vec<Value> {
    let rows = list_remains(view, lost).into_iter().map(|(remains, item)| {
        let mut row = json!(item);
        row["remains"] = json!(remains);
        row
    });
    rows.collect()
}

/// Says what becomes of the data that only these nodes have. Empty if there are none.
pub(super) fn format_final_loss(view: &ClusterView, lost: &[NodeId]) -> String {
    let mut all = list_remains(view, lost);
    all.retain(|(remains, _)| *remains != DataRemains::Standby);
    if all.is_empty() {
        return String::new();
    }
    let mut text = "if the loss is permanent:\n".to_owned();
    for (remains, item) in all.iter().take(MAX_LOSS_LINES) {
        text.push_str(&format!("  {}\n", clean_line(&item.describe_remains(*remains))));
    }
    if all.len() > MAX_LOSS_LINES {
        text.push_str(&format!("  and {} more, which `-o json` lists\n", all.len() - MAX_LOSS_LINES));
    }
    text
}

/// The data that had no backups before a deploy, by service and name. The deploy does not mention them again.
#[derive(Default)]
pub(super) struct KnownBackupGaps(BTreeSet<(ServiceName, String)>);

impl KnownBackupGaps {
    pub(super) async fn fetch(client: &mut ApiClient, services: &[ServiceSpec]) -> Self {
        if client.output != OutputFormat::Table {
            return Self::default();
        }
        let names = Vec::from_iter(services.iter().map(|spec| &spec.name));
        let selection = ViewSelection { with_stacks: true, ..ViewSelection::of_services(&names) };
        let lookup = fetch_selection(client, true, selection);
        let Ok(Ok(fetched)) = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await else {
            return Self::default();
        };
        let gaps = fetched.view.list_data().into_iter().filter(|item| item.data.backup.is_gap());
        Self(gaps.map(|item| (item.service, item.data.name)).collect())
    }

    /// One line about the data of this view that are new without backups. Those that are a problem have their own line.
    pub(super) fn describe_new(&self, view: &ClusterView) -> Option<String> {
        let mut items = view.list_data();
        items.retain(|item| {
            item.data.backup.status == CoverStatus::Absent
                && !self.0.contains(&(item.service.clone(), item.data.name.clone()))
        });
        describe_backup_gaps(&items)
            .map(|gaps| format!("So far, {}; see `quorate backups`.", clean_line(&gaps)))
    }
}
