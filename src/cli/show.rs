//! `quorate status`, and the lists of nodes, services, instances, operations and events.

use std::sync::Arc;

use quorate_model::ids::NodeId;
use quorate_model::observation::Health;
use quorate_model::text::clean_line;
use quorate_proto::ViewTable;
use quorate_proto::error::ApiError;
use quorate_status::{ShellVoice, Situation, StatusLines, describe_tolerance};
use quorate_view::table_cells::{instance_cells, serialized_name};
use quorate_view::{
    ClusterView, NodeView, Outlook, Severity, find_tightest_disk, summarize_fill, unencrypted_nodes,
};
use serde::Serialize;
use serde_json::{Value, json};

use crate::args::GlobalArgs;
use crate::client::ApiClient;
use crate::fetch::{FetchedView, ReadSource, fetch_any_view, fetch_view, watch_view};
use crate::list::{ListArgs, ListFormat, filter_rows, print_list};
use crate::output_format::{OutputFormat, print, print_json};
use crate::stacks::label_slot;
use crate::table::{TextTable, format_duration, format_time};
use crate::what_if::{LossTolerance, fetch_outlook, fetch_outlook_with};
use crate::{alerts, backups, state};

/// The API's limit on the services in one outlook.
const MAX_ASKED_SERVICES: usize = 256;

/// Prints a screen of the cockpit as plain lines. Like the cockpit, this works without a quorum or an outlook.
pub async fn print_plain(global: &GlobalArgs, screen: &str) -> Result<(), ApiError> {
    let client = &mut ApiClient::from_options(global)?;
    let view = fetch_view(client, true).await?.view;
    let nodes = view.nodes.keys().take(quorate_tui::PLAIN_LOSSES).map(ToString::to_string).collect();
    let services = view.services.keys().take(MAX_ASKED_SERVICES).map(ToString::to_string).collect();
    let outlook =
        if client.past.is_asked() { None } else { fetch_outlook_with(client, nodes, services).await.ok() };
    print(&quorate_tui::plain_text(screen, &view, &outlook.unwrap_or_default()))
}

fn json_rows<'a, T: Serialize + 'a>(items: impl IntoIterator<Item = &'a Arc<T>>) -> Vec<Value> {
    items.into_iter().filter_map(|item| serde_json::to_value(&**item).ok()).collect()
}

pub(super) async fn list_nodes(client: &mut ApiClient, args: &ListArgs) -> Result<(), ApiError> {
    let list = ListFormat {
        reads: &[ViewTable::Nodes],
        rows: |view| json_rows(view.nodes.values()),
        table: nodes_table,
    };
    print_list(client, args, list).await
}

fn nodes_table(view: &ClusterView, filter: &str) -> String {
    let heading = [
        "NODE",
        "STATE",
        "ROLE",
        "LEASE",
        "LAST SEEN",
        "CPU",
        "MEMORY",
        "DISK",
        "INSTANCES",
        "EXECUTORS",
        "NOTES",
    ];
    let mut table = TextTable::new(heading);
    for node in view.nodes.values() {
        let role = match (node.leader, node.voter) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) if node.cell => "cell",
            (false, false) if node.agent => "agent",
            (false, false) => "learner",
        };
        let resources = &node.resources;
        let notes = [
            (!node.schedulable).then_some("nothing new"),
            node.drained.then_some("drained"),
            node.disk.as_ref().map(quorate_view::name_disk_trouble),
            node.isolated.then_some("isolated"),
            node.executors.iter().any(|fact| fact.is_emulating()).then_some("emulates machines"),
            node.witness.then_some("witness"),
            (node.fence_methods.is_empty() && !node.cell).then_some("no fence method"),
            has_unusable_fence_method(node).then_some("a fence method that no node can use"),
        ];
        table.add_match(
            filter,
            node,
            [
                node.name.to_string(),
                node.shutdown
                    .map_or_else(|| serialized_name(&node.state), |shutdown| shutdown.name().to_owned()),
                role.to_owned(),
                format_duration(node.lease_left_ms),
                node.heard_ms.map(|ms| format!("{} ago", format_duration(ms))).unwrap_or_default(),
                format!("{}/{}", resources.reserved.cpu, resources.capacity.cpu),
                format!("{}/{}", resources.reserved.memory.0, resources.capacity.memory),
                find_tightest_disk(&node.file_systems).map(summarize_fill).unwrap_or_default(),
                node.instances.to_string(),
                usable_executors(node),
                notes.into_iter().flatten().collect::<Vec<_>>().join(", "),
            ],
        );
    }
    table.render_matches(filter, "no nodes: this one has not joined a cluster yet")
}

/// Lists the executors that the node can use now. The JSON and the cockpit explain why others are unavailable.
fn usable_executors(node: &NodeView) -> String {
    let usable = node.executors.iter().filter(|one| one.unavailable.is_none());
    usable.map(|one| one.kind.to_string()).collect::<Vec<_>>().join(",")
}

/// True if this node has a fence method that no node is able to run.
fn has_unusable_fence_method(node: &NodeView) -> bool {
    let mut methods = node.fencing.levels.iter().flatten();
    methods.any(|method| method.able.is_empty() && !method.missing.is_empty())
}

pub(super) async fn list_services(client: &mut ApiClient, args: &ListArgs) -> Result<(), ApiError> {
    let list = ListFormat {
        reads: &[ViewTable::Services],
        rows: |view| json_rows(view.services.values()),
        table: services_table,
    };
    crate::list::print_extended_list(client, args, list, add_clones).await
}

fn add_clones(answer: &mut Value, view: &ClusterView, filter: &str) {
    if !view.cluster.clones.is_empty() {
        let clones = view.cluster.clones.iter().map(|clone| json!(clone)).collect();
        answer["clones"] = Value::Array(filter_rows(clones, filter));
    }
}

fn services_table(view: &ClusterView, filter: &str) -> String {
    let mut table =
        TextTable::new(["SERVICE", "PRIORITY", "EXCLUSIVE", "HEALTHY", "VERSION", "NODES", "VERDICT", "WHY"]);
    for (service, cells) in crate::stacks::list_service_rows(view) {
        table.add_match(filter, service, cells);
    }
    table.render_matches(filter, "no services: deploy one with `quorate deploy -f FILE`")
}

pub(super) async fn list_instances(client: &mut ApiClient, args: &ListArgs) -> Result<(), ApiError> {
    let list = ListFormat {
        reads: &[ViewTable::Instances],
        rows: |view| json_rows(view.instances.values()),
        table: instances_table,
    };
    print_list(client, args, list).await
}

fn instances_table(view: &ClusterView, filter: &str) -> String {
    let mut table =
        TextTable::new(["INSTANCE", "NODE", "STATE", "HEALTH", "TOKEN", "PID", "RESTARTS", "WAITS FOR"]);
    // The idle process of a stack is of interest only while the stack waits.
    let is_idle = |it: &quorate_view::InstanceView| {
        it.service.stack_name() != it.service.as_str() && it.state == quorate_view::InstanceState::Running
    };
    for instance in view.instances.values().filter(|instance| !is_idle(instance)) {
        let [slot, node, state, health, token, pid, restarts, waits] = instance_cells(instance);
        // A database's members are checked by their role, so "unchecked" would be untrue of them.
        let health = if instance.health == Health::Unchecked { "-".to_owned() } else { health };
        table.add_match(
            filter,
            instance,
            [label_slot(&slot), node, state, health, token, pid, restarts, waits],
        );
    }
    table.render_matches(filter, "no instances: nothing is deployed")
}

pub(super) async fn list_operations(client: &mut ApiClient, args: &ListArgs) -> Result<(), ApiError> {
    let list = ListFormat {
        reads: &[ViewTable::Operations],
        rows: |view| json_rows(view.operations.values()),
        table: operations_table,
    };
    print_list(client, args, list).await
}

fn operations_table(view: &ClusterView, filter: &str) -> String {
    let mut table =
        TextTable::new(["ID", "KIND", "TARGET", "TO", "PHASE", "DONE", "BYTES", "LEFT", "RESULT"]);
    for operation in view.operations.values() {
        let blocked = operation.blocked.iter().map(|blocked| format!("{}: {}", blocked.what, blocked.why));
        table.add_match(
            filter,
            operation,
            [
                operation.id.to_string(),
                serialized_name(&operation.kind),
                label_slot(&operation.target),
                operation.to.as_ref().map(ToString::to_string).unwrap_or_default(),
                operation.phase.clone(),
                format!("{}/{}", operation.done, operation.total),
                if operation.bytes_total > 0 {
                    format!("{}/{}", operation.bytes, operation.bytes_total)
                } else {
                    String::new()
                },
                operation.eta_ms.map(format_duration).unwrap_or_default(),
                operation.result.clone().unwrap_or_else(|| blocked.collect::<Vec<_>>().join("; ")),
            ],
        );
    }
    table.render_matches(filter, "no operations: nothing is being drained, moved, rolled out or fenced")
}

pub(super) async fn list_events(client: &mut ApiClient, args: &ListArgs) -> Result<(), ApiError> {
    let list =
        ListFormat { reads: &[ViewTable::Events], rows: |view| json_rows(&view.events), table: events_table };
    print_list(client, args, list).await
}

pub(super) fn events_table(view: &ClusterView, filter: &str) -> String {
    let mut table = TextTable::new(["TIME", "REVISION", "LEVEL", "SUBJECT", "WHAT", "BY"]);
    for event in &view.events {
        table.add_match(
            filter,
            event,
            [
                format_time(event.at.0),
                event.revision.to_string(),
                serialized_name(&event.level),
                event.describe_subject(),
                event.text.clone(),
                event.by.clone().unwrap_or_default(),
            ],
        );
    }
    table.render_matches(filter, "no events")
}

pub(super) async fn show_status(client: &mut ApiClient, args: &ListArgs) -> Result<(), ApiError> {
    let output = client.output;
    let filter = args.filter.as_deref().unwrap_or_default();
    let show = move |fetched: &FetchedView, outlook: Option<&Outlook>| match output {
        OutputFormat::Json => print_json(&json!({
            "revision": fetched.view.revision,
            "source": fetched.source,
            "age_ms": fetched.age_ms,
            "tolerance": outlook.map(|outlook| LossTolerance::of_outlook(outlook, &fetched.view)),
            "me": fetched.view.me,
            "cluster": fetched.view.cluster,
            "standing": fetched.view.standing,
            "verdict": fetched.view.verdict,
            "problems": quorate_view::find_problems(&fetched.view),
            "countdowns": fetched.view.countdowns,
            "decisions": fetched.view.decisions,
            "endangered": fetched.view.list_endangered_services(),
            "unencrypted": unencrypted_nodes(&fetched.view),
            "nodes": filter_rows(json_rows(fetched.view.nodes.values()), filter),
            "services": filter_rows(json_rows(fetched.view.services.values()), filter),
        })),
        OutputFormat::Table => print(&status_text(&fetched.view, filter, outlook)),
    };
    if args.watch {
        return watch_view(client, ViewTable::ALL, |fetched| show(fetched, None)).await;
    }
    let found = fetch_any_view(client, args.local).await?;
    let outlook = if found.source == ReadSource::Linearizable {
        fetch_outlook(client, Vec::new()).await.ok()
    } else {
        None
    };
    show(&found, outlook.as_ref())
}

fn mark_level(level: Severity) -> &'static str {
    match level {
        Severity::Ok => "ok",
        Severity::Notice => "--",
        Severity::Warning => "!",
        Severity::Critical => "!!",
    }
}

/// The three lines of the cockpit, in their richest forms.
fn format_status_lines(lines: &StatusLines) -> String {
    let head = format!("{} {}: ", mark_level(lines.level), lines.word);
    let indent = " ".repeat(head.len());
    let mut text = format!("{head}{}\n{indent}{}\n", lines.happened.richest(), lines.cost.richest());
    if !lines.advice.is_empty() {
        text.push_str(&format!("{indent}{}\n", lines.advice.richest()));
    }
    text
}

fn status_text(view: &ClusterView, filter: &str, outlook: Option<&Outlook>) -> String {
    let lines = Situation::of(view).word_lines(view, outlook, 0, &ShellVoice);
    let mut text = format!(
        "{}\n{} ({}), seen from {}\n{}\n",
        format_status_lines(&lines),
        view.cluster.name,
        view.cluster.id,
        view.me,
        view.standing.sentence,
    );
    // The lines tell only the worst problem, and the verdict names all of them.
    if lines.level > Severity::Ok {
        text.push_str(&format!(
            "{} {}\n",
            mark_level(view.verdict.level),
            clean_line(&view.verdict.sentence)
        ));
    }
    let tolerance = outlook.and_then(|outlook| describe_tolerance(outlook, view));
    if let Some(tolerance) = tolerance.filter(|tolerance| *tolerance != lines.cost) {
        text.push_str(&format!("-- {}\n", tolerance.richest()));
    }
    text.push_str(&state::status_lines(view));
    text.extend(view.describe_kept_data().map(|note| format!("-- {note}\n")));
    text.push_str(&backups::status_lines(view));
    text.push_str(&alerts::status_lines(view));
    let unencrypted: Vec<&str> = unencrypted_nodes(view).into_iter().map(NodeId::as_str).collect();
    if !unencrypted.is_empty() {
        text.push_str(&format!(
            "-- not encrypted: the traffic of {} crosses a network, and its release has no TLS; upgrade it\n",
            unencrypted.join(", ")
        ));
    }
    text.push('\n');
    if !view.countdowns.is_empty() {
        let mut table = TextTable::new(["IN", "SUBJECT", "ACTION", "WHY", "THEN"]);
        for countdown in &view.countdowns {
            table.add_row([
                countdown.in_ms.map(format_duration).unwrap_or_default(),
                countdown.subject.clone(),
                countdown.action.clone(),
                countdown.why.clone(),
                countdown.then.clone(),
            ]);
        }
        text.push_str(&table.render(""));
        text.push('\n');
    }
    text.push_str(&nodes_table(view, filter));
    text.push('\n');
    text.push_str(&services_table(view, filter));
    text
}
