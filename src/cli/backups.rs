//! `quorate backups`: all data with their protection, and the status of the backups of instances and of the cluster's state.

use std::time::Duration;

use quorate_model::backup::BackupStatus;
use quorate_model::ids::NodeId;
use quorate_model::level::FeatureLevel;
use quorate_model::text::clean_line;
use quorate_proto::error::ApiError;
use quorate_proto::planned_change::Change;
use quorate_proto::{ChooseDataRequest, ViewSelection, ViewTable};
use quorate_state::plan_report::format_bytes;
use quorate_view::{ClusterView, DataBackupsView, DataView};
use serde_json::{Value, json};

use crate::backup_notes::list_left_out;
use crate::client::ApiClient;
use crate::data_list::{format_all_data, format_cluster_snapshot, format_outside_needs};
use crate::fetch::fetch_selection;
use crate::list::{ListArgs, ListFormat, filter_rows, print_extended_list};
use crate::output_format::print_note;
use crate::report::{WriteReport, report_write};
use crate::table::{TextTable, format_duration};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate backups
  quorate backups shop --now       back a stack or an instance up, as before an upgrade
  quorate backups shop --prove     find out whether its newest backup restores")]
pub struct BackupsArgs {
    #[command(flatten)]
    pub(super) list: ListArgs,
    /// Make a backup of the named stack, service or instance, and wait until it is stored
    #[arg(long, requires = "filter", conflicts_with_all = ["watch", "local"])]
    pub(super) now: bool,
    /// Restore the named project's newest backup into a sealed clone, wait until that is healthy, and remove it
    #[arg(long, requires = "filter", conflicts_with_all = ["watch", "local", "now"])]
    pub(super) prove: bool,
}

pub(super) async fn run_backups_command(client: &mut ApiClient, args: &BackupsArgs) -> Result<(), ApiError> {
    match &args.list.filter {
        Some(subject) if args.now => back_up_now(client, subject).await,
        Some(project) if args.prove => crate::clones::proof::prove_backup(client, project).await,
        Some(_) | None => list_backups(client, &args.list).await,
    }
}

async fn back_up_now(client: &mut ApiClient, subject: &str) -> Result<(), ApiError> {
    let action = ChooseDataRequest::BACK_UP.to_owned();
    let request = ChooseDataRequest { slot: subject.to_owned(), action, ..Default::default() };
    let mut answer = client.submit(Change::ChooseData(request)).await?;
    let (name, ordinal) = subject.split_once('/').unwrap_or((subject, "0"));
    let fail = |why: &str| {
        ApiError::failed(
            format!("{subject} is not backed up: {why}"),
            format!("see `quorate state {subject}`"),
        )
    };
    let mut has_told_wait = false;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let selection = ViewSelection { with_stacks: true, ..ViewSelection::of_services(&[name]) };
        let view = fetch_selection(client, false, selection).await?.view;
        if view.revision.0 < answer.revision {
            continue;
        }
        let instance = view
            .find_stack_of(name)
            .map_or_else(|| format!("{name}/{ordinal}"), |it| it.name.first_slot().to_string());
        let data = view.data.get(&instance).ok_or_else(|| fail("it was deleted"))?;
        let backups = data
            .backups
            .as_ref()
            .filter(|it| !it.read_only)
            .ok_or_else(|| fail("it no longer makes backups"))?;
        if !backups.is_requested
            && let Some(made) = backups.backups.first()
        {
            let what = format!("made the backup {} of {subject}", made.id);
            let mut report = WriteReport::from(&what);
            report.json = vec![("backup", json!(made))];
            answer.notes.extend(list_left_out(&view, data));
            return report_write(client, report, answer, None).await;
        }
        // The primary makes the backup of a database, even while the first member waits.
        let primary = view.services.get(&data.service).and_then(|service| service.primary.as_ref());
        let wait = primary.map_or(data.wait_reason.as_ref(), |primary| {
            primary.waiting.as_ref().filter(|_| primary.instance.is_none())
        });
        if let Some(why) = backups.failure.as_ref().or(wait) {
            return Err(fail(why));
        }
        if let Some(wait) = backups.explain_wait()
            && !std::mem::replace(&mut has_told_wait, true)
        {
            print_note(&format!("the backup of {subject} {wait}"));
        }
    }
}

async fn list_backups(client: &mut ApiClient, args: &ListArgs) -> Result<(), ApiError> {
    let list = ListFormat {
        reads: &[ViewTable::Nodes, ViewTable::Services, ViewTable::Jobs, ViewTable::Data],
        rows: backup_rows,
        table: backups_table,
    };
    print_extended_list(client, args, list, add_data_list).await
}

fn add_data_list(answer: &mut Value, view: &ClusterView, filter: &str) {
    let data = view.list_data().iter().map(|item| json!(item)).collect();
    let needs = view.list_outside_needs().iter().map(|need| json!(need)).collect();
    answer["data"] = Value::Array(filter_rows(data, filter));
    answer["outside_needs"] = Value::Array(filter_rows(needs, filter));
    answer["cluster"] = json!(view.cluster.backup_repository);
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
    let of_data = list_data_backups(view).map(|(data, it)| {
        let mut row = json!({
            "instance": data.instance, "repository": it.repository, "schedule": it.schedule, "due_at": it.due_at,
            "backups": it.backups, "trouble": it.describe_trouble(view.at), "pruning_failure": it.pruning_failure,
        });
        if !it.proof.is_empty() {
            row["proof"] = json!(it.proof);
        }
        row
    });
    rows.chain(of_data).collect()
}

fn list_data_backups(view: &ClusterView) -> impl Iterator<Item = (&DataView, &DataBackupsView)> {
    // A clone only reads the backups of its original.
    let own = view.data.values().filter(|data| view.find_clone_of(&data.instance).is_none());
    own.filter_map(|data| Some((&**data, data.backups.as_ref()?)))
}

fn backups_table(view: &ClusterView, filter: &str) -> String {
    let of_cluster = match format_cluster_snapshot(view) {
        Some(line) if view.cluster.backups.is_empty() => line,
        line => line.unwrap_or_default() + &node_backups_table(view, filter),
    };
    let of_data =
        format_all_data(view, filter) + &instance_backups_table(view, filter) + &proofs_table(view, filter);
    let heading = if of_data.is_empty() { "" } else { "the cluster's state:\n" };
    format!("{of_data}{heading}{of_cluster}{}", format_outside_needs(view, filter))
}

fn instance_backups_table(view: &ClusterView, filter: &str) -> String {
    if list_data_backups(view).next().is_none() {
        return String::new();
    }
    let mut table =
        TextTable::new(["INSTANCE", "SCHEDULE", "AGE", "SIZE", "BACKUPS", "REPOSITORY", "TROUBLE"]);
    for (data, it) in list_data_backups(view) {
        let newest = it.backups.first();
        let cells = [
            crate::stacks::label_slot(&data.instance),
            if it.read_only { "read only".to_owned() } else { it.schedule.clone() },
            newest.map(|backup| format_duration(view.at.duration_since(backup.at).0)).unwrap_or_default(),
            newest.map(|backup| format_bytes(backup.count_bytes())).unwrap_or_default(),
            it.backups.len().to_string(),
            it.repository.clone(),
            it.describe_problem(view.at).unwrap_or_default(),
        ];
        table.add_match(filter, it, cells);
    }
    let of_data = table.render_matches(filter, "no instance has backups");
    format!("the data of instances (`quorate state INSTANCE` lists each backup):\n{of_data}\n")
}

/// Empty unless a proof was asked for or is scheduled.
fn proofs_table(view: &ClusterView, filter: &str) -> String {
    if list_data_backups(view).all(|(_, it)| it.proof.is_empty()) {
        return String::new();
    }
    let mut table = TextTable::new(["PROJECT", "BACKUP", "PROOF"]);
    for (data, it) in list_data_backups(view) {
        let Some(words) = it.proof.describe(view.at) else { continue };
        let backup = it.proof.last.as_ref().map(|proof| proof.backup.to_string()).unwrap_or_default();
        table.add_match(filter, it, [data.service.stack_name().to_owned(), backup, words]);
    }
    format!("proofs (a restore takes about as long):\n{}\n", table.render_matches(filter, "none"))
}

/// The table of an instance's backups for `quorate state`, after an empty line. Empty without `state.backup`.
pub(super) fn list_instance_backups(view: &ClusterView, data: &DataView) -> String {
    if data.backups.is_none() {
        return String::new();
    }
    let mut table = TextTable::new(["BACKUP", "TIME", "AGE", "SIZE", "MADE BY"]);
    for backup in data.list_backups() {
        table.add_row([
            backup.id.to_string(),
            backup.moment().describe(),
            format_duration(view.at.duration_since(backup.at).0),
            format_bytes(backup.bytes),
            backup.other_cluster.as_ref().map_or("this cluster".to_owned(), |id| format!("cluster {id}")),
        ]);
    }
    let has_databases = data.list_backups().iter().any(|backup| backup.database.is_some());
    let databases = data.list_backups().iter().map(|backup| match backup.database {
        Some(database) => format!("{}, PostgreSQL {}", format_bytes(database.bytes), database.major),
        None if has_databases => "none".to_owned(),
        None => String::new(),
    });
    table.add_column_if_used("DATABASE", databases);
    let steps = data.list_backups().iter().map(|backup| quorate_view::describe_step_runs(&backup.steps));
    table.add_column_if_used("STEPS", steps);
    format!("\n{}", table.render("no backup is known yet"))
}

fn node_backups_table(view: &ClusterView, filter: &str) -> String {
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
        "no node makes backups: set the cluster's `backup.repository`, or write `backup: {dir: /mnt/backup}` into a node's file",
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
