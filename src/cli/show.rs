//! Prints what there is to see: lists and the status. Tables for people, the published JSON for scripts.

use std::sync::Arc;

use clap::Args;
use quorate_core::ids::NodeId;
use quorate_core::view::delta::ViewAssembler;
use quorate_core::view::{ClusterView, InstanceView, NodeView, Severity, unencrypted_nodes};
use serde::Serialize;
use serde_json::{Value, json};

use super::table::{TextTable, format_duration, format_time};
use super::what_if::{LossTolerance, fetch_outlook};
use super::{alerts, backups, past, state};
use crate::api::AGENT_HEADER;
use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto;
use crate::api::proto::view_service_client::ViewServiceClient;
use crate::cli::client::ApiClient;
use crate::output_format::{OutputFormat, print, print_json};

/// The view is one message; a large cluster's does not fit the usual 4 MiB.
pub(super) const MAX_VIEW_BYTES: usize = 256 * 1024 * 1024;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate nodes
  quorate instances -o json | jq '.items[] | select(.state != \"running\")'
  quorate services --watch -o json     one object a change
  quorate status --local               this node's own picture, without quorum too")]
pub(super) struct ListArgs {
    /// Only rows that contain this
    pub(super) filter: Option<String>,
    /// Answer from the node's own State, with its age, instead of after a quorum round
    #[arg(long)]
    pub(super) local: bool,
    /// Print again at every change until interrupted
    #[arg(short, long)]
    pub(super) watch: bool,
}

/// The view and its origin.
pub(super) struct FetchedView {
    pub(super) view: ClusterView,
    pub(super) source: &'static str,
    pub(super) age_ms: u64,
    /// The agent that passed the question on to the view's node.
    pub(super) agent: Option<NodeId>,
}

impl FetchedView {
    /// The node that was asked.
    pub(super) fn asked_node(&self) -> &NodeId {
        self.agent.as_ref().unwrap_or(&self.view.me)
    }
}

/// One kind of list: its rows in JSON and as a table.
pub(super) struct ListFormat {
    pub(super) rows: fn(&ClusterView) -> Vec<Value>,
    pub(super) table: fn(&ClusterView, &str) -> String,
}

/// The present view, or the recorded one that the options ask for.
pub(super) async fn fetch_view(client: &mut ApiClient, local: bool) -> Result<FetchedView, ApiError> {
    if client.past.is_asked() {
        Box::pin(past::fetch_asked_view(client)).await
    } else {
        fetch_present(client, local).await
    }
}

/// The same; without a quorum it is the node's own view, and marked as such.
pub(super) async fn fetch_any_view(client: &mut ApiClient, local: bool) -> Result<FetchedView, ApiError> {
    match fetch_view(client, local).await {
        Err(error) if error.code == ErrorCode::NoQuorum => fetch_view(client, true).await,
        other => other,
    }
}

pub(super) async fn fetch_present(client: &mut ApiClient, local: bool) -> Result<FetchedView, ApiError> {
    let (view, agent) = client
        .call(|connection| async move {
            let mut client = ViewServiceClient::new(connection).max_decoding_message_size(MAX_VIEW_BYTES);
            let answer = client.get(proto::GetViewRequest { local }).await?;
            let agent = answer.metadata().get(AGENT_HEADER).and_then(|name| name.to_str().ok()?.parse().ok());
            Ok(answer.map(|view| (view, agent)))
        })
        .await?;
    let origin = view.origin.unwrap_or_default();
    let source = if origin.source == i32::from(proto::Source::Local) { "local" } else { "linearizable" };
    Ok(FetchedView { view: parse_answer(&view.json)?, source, age_ms: origin.age_ms, agent })
}

pub(super) fn parse_answer<T: serde::de::DeserializeOwned>(json: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(json).map_err(|error| {
        ApiError::new(
            ErrorCode::Failed,
            format!("the node's view cannot be read: {error}"),
            "use the same release here and there",
        )
    })
}

/// A screen of the cockpit as lines. Like the cockpit it works without a quorum, and without an outlook.
pub(super) async fn print_plain(global: &super::GlobalArgs, screen: &str) -> Result<(), ApiError> {
    let client = &mut ApiClient::from_options(global)?;
    let view = fetch_view(client, true).await?.view;
    let nodes = view.nodes.keys().take(quorate_tui::PLAIN_LOSSES).map(ToString::to_string).collect();
    let outlook = if client.past.is_asked() { None } else { fetch_outlook(client, nodes).await.ok() };
    print(&quorate_tui::plain_text(screen, &view, &outlook.unwrap_or_default()))
}

pub(super) async fn print_list(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &ListArgs,
    list: ListFormat,
) -> Result<(), ApiError> {
    let filter = args.filter.as_deref().unwrap_or_default().to_owned();
    let show = move |seen: &FetchedView| match output {
        OutputFormat::Json => print_json(&json!({
            "revision": seen.view.revision,
            "source": seen.source,
            "age_ms": seen.age_ms,
            "items": filter_rows((list.rows)(&seen.view), &filter),
        })),
        OutputFormat::Table => print(&(list.table)(&seen.view, &filter)),
    };
    if args.watch { watch_view(client, show).await } else { show(&fetch_view(client, args.local).await?) }
}

/// Calls `show` for every new view until the caller is interrupted; moves on when a node does not answer.
pub(super) async fn watch_view(
    client: &mut ApiClient,
    show: impl Fn(&FetchedView) -> Result<(), ApiError>,
) -> Result<(), ApiError> {
    let mut assembler = ViewAssembler::default();
    loop {
        let mut stream = client
            .call(|connection| async move {
                ViewServiceClient::new(connection).watch(proto::WatchViewRequest {}).await
            })
            .await?;
        while let Ok(Some(change)) = stream.message().await {
            let view = change.apply_to(&mut assembler);
            if let Some(view) =
                view.map_err(|error| ApiError::new(ErrorCode::Failed, error.to_string(), ""))?
            {
                let age_ms = view.standing.data_age_ms;
                show(&FetchedView { view, source: "local", age_ms, agent: None })?;
            }
        }
        client.switch_endpoint();
    }
}

fn filter_rows(rows: Vec<Value>, filter: &str) -> Vec<Value> {
    rows.into_iter().filter(|row| filter.is_empty() || row.to_string().contains(filter)).collect()
}

fn contains_text<T: Serialize>(row: &T, filter: &str) -> bool {
    filter.is_empty() || serde_json::to_string(row).is_ok_and(|text| text.contains(filter))
}

fn json_rows<'a, T: Serialize + 'a>(items: impl IntoIterator<Item = &'a Arc<T>>) -> Vec<Value> {
    items.into_iter().filter_map(|item| serde_json::to_value(&**item).ok()).collect()
}

fn serialized_name<T: Serialize>(value: &T) -> String {
    match serde_json::to_value(value) {
        Ok(Value::String(word)) => word,
        _ => String::new(),
    }
}

pub(super) async fn list_nodes(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &ListArgs,
) -> Result<(), ApiError> {
    print_list(
        client,
        output,
        args,
        ListFormat { rows: |view| json_rows(view.nodes.values()), table: nodes_table },
    )
    .await
}

fn nodes_table(view: &ClusterView, filter: &str) -> String {
    let heading =
        ["NODE", "STATE", "ROLE", "LEASE", "LAST SEEN", "CPU", "MEMORY", "INSTANCES", "EXECUTORS", "NOTES"];
    let mut table = TextTable::new(heading);
    for node in view.nodes.values().filter(|node| contains_text(node, filter)) {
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
            node.isolated.then_some("isolated"),
            node.witness.then_some("witness"),
            (node.fence_methods.is_empty() && !node.cell).then_some("no fence method"),
            has_unusable_fence_method(node).then_some("a fence method that no node can use"),
        ];
        table.add_row([
            node.name.to_string(),
            serialized_name(&node.state),
            role.to_owned(),
            format_duration(node.lease_left_ms),
            node.heard_ms.map(|ms| format!("{} ago", format_duration(ms))).unwrap_or_default(),
            format!("{}/{}", resources.reserved.cpu, resources.capacity.cpu),
            format!("{}/{}", resources.reserved.memory.0, resources.capacity.memory),
            node.instances.to_string(),
            usable_executors(node),
            notes.into_iter().flatten().collect::<Vec<_>>().join(", "),
        ]);
    }
    table.render("no nodes: this one has not joined a cluster yet")
}

/// The executors that the node can use now. Why it cannot use the others is in its JSON and in the cockpit.
fn usable_executors(node: &NodeView) -> String {
    let usable = node.executors.iter().filter(|one| one.unavailable.is_none());
    usable.map(|one| one.kind.to_string()).collect::<Vec<_>>().join(",")
}

/// Is there a fence method for which every node lacks something?
fn has_unusable_fence_method(node: &NodeView) -> bool {
    let mut methods = node.fencing.levels.iter().flatten();
    methods.any(|method| method.able.is_empty() && !method.missing.is_empty())
}

pub(super) async fn list_services(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &ListArgs,
) -> Result<(), ApiError> {
    print_list(
        client,
        output,
        args,
        ListFormat { rows: |view| json_rows(view.services.values()), table: services_table },
    )
    .await
}

fn services_table(view: &ClusterView, filter: &str) -> String {
    let mut table =
        TextTable::new(["SERVICE", "PRIORITY", "EXCLUSIVE", "HEALTHY", "VERSION", "NODES", "VERDICT", "WHY"]);
    for service in view.services.values().filter(|service| contains_text(service, filter)) {
        table.add_row([
            service.name.to_string(),
            service.priority.to_string(),
            if service.exclusive { "yes" } else { "no" }.to_owned(),
            format!("{}/{}", service.replicas.healthy, service.replicas.wanted),
            service.version.to_string(),
            service.nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
            service.verdict.word.clone(),
            service.verdict.sentence.clone(),
        ]);
    }
    table.render("no services: deploy one with `quorate deploy -f FILE`")
}

pub(super) async fn list_instances(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &ListArgs,
) -> Result<(), ApiError> {
    print_list(
        client,
        output,
        args,
        ListFormat { rows: |view| json_rows(view.instances.values()), table: instances_table },
    )
    .await
}

fn instances_table(view: &ClusterView, filter: &str) -> String {
    let mut table =
        TextTable::new(["INSTANCE", "NODE", "STATE", "HEALTH", "TOKEN", "PID", "RESTARTS", "WAITS FOR"]);
    for instance in view.instances.values().filter(|instance| contains_text(instance, filter)) {
        table.add_row([
            instance.slot.clone(),
            instance.node.as_ref().map(ToString::to_string).unwrap_or_default(),
            format!("{}{}", describe_state(instance), if instance.observed { "" } else { "?" }),
            serialized_name(&instance.health),
            instance.token.clone().unwrap_or_default(),
            instance.pid.map(|pid| pid.to_string()).unwrap_or_default(),
            instance.restarts.to_string(),
            describe_waiting(instance),
        ]);
    }
    match filter {
        "" => table.render("no instances: nothing is deployed"),
        filter => table.render(&format!("no instance matches {filter:?}; `quorate why {filter}` says more")),
    }
}

/// Work that has ended well is no instance that somebody stopped.
fn describe_state(instance: &InstanceView) -> String {
    match &instance.finished {
        Some(finished) if finished.well => "finished".to_owned(),
        Some(_) | None if instance.displaced => format!("{}, displaced", serialized_name(&instance.state)),
        Some(_) | None => serialized_name(&instance.state),
    }
}

fn describe_waiting(instance: &InstanceView) -> String {
    let lines = instance.waiting.iter().map(|waiting| match waiting.until_ms {
        Some(ms) => format!("{} ({})", waiting.reason, format_duration(ms)),
        None => waiting.reason.clone(),
    });
    lines.collect::<Vec<_>>().join("; ")
}

pub(super) async fn list_operations(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &ListArgs,
) -> Result<(), ApiError> {
    print_list(
        client,
        output,
        args,
        ListFormat { rows: |view| json_rows(view.operations.values()), table: operations_table },
    )
    .await
}

fn operations_table(view: &ClusterView, filter: &str) -> String {
    let mut table =
        TextTable::new(["ID", "KIND", "TARGET", "TO", "PHASE", "DONE", "BYTES", "LEFT", "RESULT"]);
    for operation in view.operations.values().filter(|operation| contains_text(operation, filter)) {
        let blocked = operation.blocked.iter().map(|blocked| format!("{}: {}", blocked.what, blocked.why));
        table.add_row([
            operation.id.to_string(),
            serialized_name(&operation.kind),
            operation.target.clone(),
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
        ]);
    }
    table.render("no operations: nothing is being drained, moved, rolled out or fenced")
}

pub(super) async fn list_events(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &ListArgs,
) -> Result<(), ApiError> {
    print_list(client, output, args, ListFormat { rows: |view| json_rows(&view.events), table: events_table })
        .await
}

pub(super) fn events_table(view: &ClusterView, filter: &str) -> String {
    let mut table = TextTable::new(["TIME", "REVISION", "LEVEL", "SUBJECT", "WHAT", "BY"]);
    for event in view.events.iter().filter(|event| contains_text(event, filter)) {
        table.add_row([
            format_time(event.at.0),
            event.revision.to_string(),
            serialized_name(&event.level),
            event.subject.clone(),
            event.text.clone(),
            event.by.clone().unwrap_or_default(),
        ]);
    }
    table.render("no events")
}

pub(super) async fn show_status(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &ListArgs,
) -> Result<(), ApiError> {
    let show = move |seen: &FetchedView, tolerance: Option<LossTolerance>| match output {
        OutputFormat::Json => print_json(&json!({
            "revision": seen.view.revision,
            "source": seen.source,
            "age_ms": seen.age_ms,
            "tolerance": tolerance,
            "me": seen.view.me,
            "cluster": seen.view.cluster,
            "standing": seen.view.standing,
            "verdict": seen.view.verdict,
            "countdowns": seen.view.countdowns,
            "endangered": seen.view.list_endangered_services(),
            "unencrypted": unencrypted_nodes(&seen.view),
            "nodes": json_rows(seen.view.nodes.values()),
            "services": json_rows(seen.view.services.values()),
        })),
        OutputFormat::Table => print(&status_text(&seen.view, tolerance.and_then(|it| it.sentence))),
    };
    if args.watch {
        return watch_view(client, |seen| show(seen, None)).await;
    }
    let found = fetch_any_view(client, args.local).await?;
    let outlook =
        if found.source == "linearizable" { fetch_outlook(client, Vec::new()).await.ok() } else { None };
    show(&found, outlook.map(|outlook| LossTolerance::of_outlook(&outlook, &found.view)))
}

fn status_text(view: &ClusterView, tolerance: Option<String>) -> String {
    let mark = match view.verdict.level {
        Severity::Ok => "ok",
        Severity::Notice => "--",
        Severity::Warning => "!",
        Severity::Critical => "!!",
    };
    let mut text = format!(
        "{} ({}), seen from {}\n{}\n{mark} {}\n",
        view.cluster.name, view.cluster.id, view.me, view.standing.sentence, view.verdict.sentence
    );
    text.extend(tolerance.map(|sentence| format!("-- {sentence}\n")));
    text.push_str(&state::status_lines(view));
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
    text.push_str(&nodes_table(view, ""));
    text.push('\n');
    text.push_str(&services_table(view, ""));
    text
}
