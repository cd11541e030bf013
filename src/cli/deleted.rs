//! `quorate delete`, and what the nodes keep: the data of deleted services, and state folders that were put aside.

use std::io::{IsTerminal, Write};
use std::path::Path;

use clap::Args;
use quorate_core::ids::{NodeId, ServiceName};
use quorate_core::units::Millis;
use quorate_core::view::{
    ClusterView, DataCopyKind, DataCopyView, KeptFolder, describe_deletion, format_days, left_data,
};
use serde_json::{Value, json};

use super::table::TextTable;
use super::wait::{self, WaitArgs, WaitGoal};
use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto;
use crate::api::proto::service_service_client::ServiceServiceClient;
use crate::cli::actions::{report_write, write_call};
use crate::cli::client::ApiClient;
use crate::cli::parse_service_name;
use crate::cli::show::{self, ListArgs, ListFormat};
use crate::output_format::{OutputFormat, print};

#[derive(Debug, Args)]
#[command(
    after_help = "The nodes keep what the service stored for 30 days, or as long as service.keep_deleted in their \
files says. A service deployed by the same name goes on with it.

Examples:
  quorate delete db --wait
  quorate deleted                  what is kept, where and until when
  quorate delete db --purge        erase its data at once, also those of a service that was deleted before"
)]
pub(super) struct DeleteArgs {
    /// Name of the service
    #[arg(value_parser = parse_service_name)]
    pub(super) service: String,
    /// Erase its data on all nodes, which nobody can undo
    #[arg(long)]
    pub(super) purge: bool,
    /// Do not ask before data are erased
    #[arg(long, requires = "purge")]
    yes: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn delete_service(
    client: &mut ApiClient,
    output: OutputFormat,
    args: DeleteArgs,
) -> Result<(), ApiError> {
    let DeleteArgs { service, purge, yes, wait } = args;
    let name: ServiceName = service.parse().map_err(ApiError::from)?;
    let before = show::fetch_view(client, true).await.map(|seen| seen.view);
    let request = proto::ServiceRequest { service: service.clone(), options: Some(client.write_options()) };
    let answer = if purge {
        let view = before.as_ref().map_err(Clone::clone)?;
        require_data(view, &name)?;
        if !yes {
            confirm_purge(view, &name)?;
        }
        write_call!(client, ServiceServiceClient::purge_service, request.clone())?
    } else {
        write_call!(client, ServiceServiceClient::delete_service, request.clone())?
    };
    let (revision, changed) = (answer.revision, answer.changed);
    let data = if purge { " with all its data" } else { "" };
    report_write(client, output, &format!("deleting {service}{data}"), answer, None).await?;
    if let Ok(view) = &before
        && !purge
        && changed
        && output == OutputFormat::Table
        && let Some(data) = describe_deletion(view, &name)
    {
        print(&format!("{data}; `quorate delete {service} --purge` erases it\n"))?;
    }
    if wait.wait {
        wait::wait_for_goal(client, output, &wait, WaitGoal::Gone(service), revision).await?;
    }
    Ok(())
}

fn require_data(view: &ClusterView, name: &ServiceName) -> Result<(), ApiError> {
    if view.services.contains_key(name) || view.jobs.contains_key(name) || !left_data(view, name).is_empty() {
        return Ok(());
    }
    Err(ApiError::new(
        ErrorCode::NotFound,
        format!("there is no service {name}, and no node that is heard keeps data of one"),
        "see `quorate services` and `quorate deleted`",
    ))
}

/// Has the name typed, since nobody can undo it.
fn confirm_purge(view: &ClusterView, name: &ServiceName) -> Result<(), ApiError> {
    let not_confirmed = |message: &str| {
        ApiError::new(
            ErrorCode::Usage,
            message,
            format!("`quorate delete {name} --purge --yes` does not ask"),
        )
    };
    if !std::io::stdin().is_terminal() {
        return Err(not_confirmed("nobody is there to confirm that the data are to be erased"));
    }
    let mut nodes: Vec<&str> = left_data(view, name).iter().map(|(node, _)| node.as_str()).collect();
    nodes.extend(view.services.get(name).into_iter().flat_map(|row| &row.nodes).map(NodeId::as_str));
    nodes.sort_unstable();
    nodes.dedup();
    let place = if nodes.is_empty() { "all nodes".to_owned() } else { nodes.join(", ") };
    let mut stderr = std::io::stderr().lock();
    let asked =
        write!(stderr, "the data of {name} on {place} will be gone for good; type {name} to erase them: ");
    let mut typed = String::new();
    let read = asked.and_then(|()| stderr.flush()).and_then(|()| std::io::stdin().read_line(&mut typed));
    match read {
        Ok(_) if typed.trim() == name.as_str() => Ok(()),
        _ => Err(not_confirmed("not confirmed: nothing was erased")),
    }
}

/// Before a deploy: where a service finds what an earlier one of its name left.
pub(super) async fn tell_left_data(
    client: &mut ApiClient,
    output: OutputFormat,
    names: &[String],
) -> Result<(), ApiError> {
    if output != OutputFormat::Table {
        return Ok(());
    }
    // Nothing is held up by it: the write says what is wrong.
    let Ok(seen) = show::fetch_view(client, true).await else { return Ok(()) };
    for name in names.iter().filter_map(|name| name.parse::<ServiceName>().ok()) {
        if seen.view.find_deployments(&name).is_some() {
            continue;
        }
        if let Some((node, kept)) = left_data(&seen.view, &name).first() {
            print(&format!(
                "{name}: an earlier service of that name left data on {node}, in {}; it goes on with them if it \
                 starts there, as it does where it can\n",
                kept.path
            ))?;
        }
    }
    Ok(())
}

pub(super) async fn list_deleted(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &ListArgs,
) -> Result<(), ApiError> {
    show::print_list(client, output, args, ListFormat { rows: deleted_rows, table: deleted_table }).await
}

/// The copy of an existing instance's data that lies in a kept folder.
fn find_copy<'a>(view: &'a ClusterView, node: &NodeId, kept: &KeptFolder) -> Option<&'a DataCopyView> {
    let is_inside = |path: &String| Path::new(path).starts_with(&kept.path);
    let mut copies = view.data.get(&kept.slot.to_string())?.copies.iter();
    copies.find(|copy| copy.node == *node && copy.path.as_ref().is_some_and(is_inside))
}

fn describe_origin(view: &ClusterView, kept: &KeptFolder, copy: Option<&DataCopyView>) -> &'static str {
    match copy.map(|copy| copy.kind) {
        Some(DataCopyKind::Newest) => "newest data, put aside",
        Some(DataCopyKind::LeftBehind) => "left behind, put aside",
        Some(DataCopyKind::Older) => "older copy, put aside",
        None if view.find_deployments(&kept.slot.service).is_some() => "put aside",
        None => "service deleted",
    }
}

fn deleted_rows(view: &ClusterView) -> Vec<Value> {
    let row = |node: &NodeId, kept: &KeptFolder| {
        let copy = find_copy(view, node, kept);
        let is_protected = copy.is_some_and(|copy| copy.protected);
        json!({
            "slot": kept.slot.to_string(),
            "service": kept.slot.service,
            "node": node,
            "path": kept.path,
            "token": kept.token.to_string(),
            "erased_at": kept.erased_at,
            "protected": is_protected,
            "kind": copy.map(|copy| copy.kind),
            "generation": copy.map(|copy| &copy.generation),
        })
    };
    let all =
        view.nodes.values().flat_map(|node| node.deleted_data.iter().map(move |kept| row(&node.name, kept)));
    all.collect()
}

fn deleted_table(view: &ClusterView, filter: &str) -> String {
    let mut table = TextTable::new(["INSTANCE", "NODE", "ERASED IN", "WHAT", "FOLDER"]);
    let mut instance = None;
    for node in view.nodes.values() {
        for kept in &node.deleted_data {
            let left = Millis(kept.erased_at.0.saturating_sub(view.at.0) / 60_000 * 60_000);
            let copy = find_copy(view, &node.name, kept);
            let left =
                if copy.is_some_and(|copy| copy.protected) { "kept".to_owned() } else { format_days(left) };
            let what = describe_origin(view, kept, copy).to_owned();
            let row = [kept.slot.to_string(), node.name.to_string(), left, what, kept.path.clone()];
            if row.iter().any(|cell| cell.contains(filter)) {
                instance = instance.or(copy.map(|_| &kept.slot));
                table.add_row(row);
            }
        }
    }
    let hint =
        instance.map(|slot| format!("\nto take back a folder that was put aside: quorate state {slot}\n"));
    table.render("nothing is kept: no service with data was deleted recently, and no folder was put aside")
        + &hint.unwrap_or_default()
}
