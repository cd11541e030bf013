//! Lets commands take the name of a project, and lists a stack as one entry.

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::named::Names;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{ViewSelection, ViewTable};
use quorate_view::table_cells::service_cells;
use quorate_view::{CloneView, ClusterView, DataView, ServiceView, Severity};

use crate::client::ApiClient;
use crate::fetch::fetch_selection;
use crate::table::TextTable;
use crate::wait::{WaitArgs, WaitGoal, wait_for_goal};

/// A node adds the whole project to a selection that names it, or a service of its stack.
async fn fetch_named(client: &mut ApiClient, name: &str) -> Result<ClusterView, ApiError> {
    let tables = ViewSelection::of_tables(&[ViewTable::Services, ViewTable::Jobs]);
    let selection = ViewSelection { services: vec![name.to_owned()], with_stacks: true, ..tables };
    Ok(fetch_selection(client, true, selection).await?.view)
}

/// How much a name in a command covers.
pub(super) enum NameScope {
    Project(GroupName),
    /// Anything else, with a note on what is left out if a project has the same name.
    Single(Option<String>),
}

/// A caller who is denied learns that from the command itself.
pub(super) async fn find_scope(client: &mut ApiClient, name: &str) -> Result<NameScope, ApiError> {
    let view = match fetch_named(client, name).await {
        Err(error) if error.code == ErrorCode::Denied => return Ok(NameScope::Single(None)),
        fetched => fetched?,
    };
    Ok(view
        .resolve_project(name)
        .map_or_else(|| NameScope::Single(view.note_left_out(name, &[])), NameScope::Project))
}

/// True if the name means a whole project, with or without volumes.
pub(super) async fn is_stack(client: &mut ApiClient, name: &str) -> Result<bool, ApiError> {
    Ok(matches!(find_scope(client, name).await?, NameScope::Project(_)))
}

/// The cell that names an instance in a list.
pub(super) fn label_slot(slot: &str) -> String {
    ServiceName::find_stack_in(slot).map_or_else(|| slot.to_owned(), |stack| format!("{stack} (stack)"))
}

/// The services that should run in this project, or in the stack of this service or instance.
pub(super) async fn list_running_members(
    client: &mut ApiClient,
    subject: &str,
) -> Result<Vec<String>, ApiError> {
    let name = subject.split('/').next().unwrap_or(subject);
    let view = fetch_named(client, name).await?;
    let members = match (view.find_stack_of(name), view.resolve_project(name)) {
        (Some(owner), _) if !owner.stopped => view.list_stack_members(&owner.name),
        (None, Some(project)) => {
            view.list_project(&project).iter().filter_map(|spec| view.services.get(&spec.name)).collect()
        }
        _ => Vec::new(),
    };
    Ok(members
        .iter()
        .filter(|member| member.replicas.wanted > 0)
        .map(|member| member.name.to_string())
        .collect())
}

/// A stack has moved, or has other data, before its containers start. `--wait` is about those too.
pub(super) async fn wait_for_members(
    client: &mut ApiClient,
    wait: &WaitArgs,
    subject: &str,
    revision: u64,
) -> Result<(), ApiError> {
    if !wait.wait {
        return Ok(());
    }
    let members = list_running_members(client, subject).await?;
    if members.is_empty() {
        return Ok(());
    }
    wait_for_goal(client, wait, WaitGoal::Services(members), revision).await
}

/// The rows of the table of services. A stack has one that sums it up, and its services follow.
pub(super) fn list_service_rows(view: &ClusterView) -> Vec<(&ServiceView, [String; 8])> {
    let mut rows = Vec::new();
    for service in view.services.values() {
        if service.spec.stack_owner().is_some_and(|owner| view.services.contains_key(owner)) {
            continue;
        }
        if service.spec.stack.is_none() {
            rows.push((&**service, service_cells(service)));
            continue;
        }
        let members = view.list_stack_members(&service.name);
        let healthy: u32 = members.iter().map(|it| it.replicas.healthy).sum();
        let wanted: u32 = members.iter().map(|it| it.replicas.wanted).sum();
        let telling = view.find_telling_service(service);
        let [_, priority, exclusive, _, _, nodes, ..] = service_cells(service);
        let name = label_slot(service.name.as_str());
        let why =
            if telling.verdict.level > Severity::Ok { telling.why.verdict.clone() } else { String::new() };
        let word = telling.verdict.word.to_string();
        rows.push((
            &**service,
            [name, priority, exclusive, format!("{healthy}/{wanted}"), String::new(), nodes, word, why],
        ));
        rows.extend(members.into_iter().map(|member| (&**member, service_cells(member))));
    }
    for clone in view.cluster.clones.iter().rev() {
        put_below_original(&mut rows, clone, view);
    }
    rows
}

/// Moves the rows of a clone below those of its original, and lets the first one say what they are.
fn put_below_original(rows: &mut Vec<(&ServiceView, [String; 8])>, clone: &CloneView, view: &ClusterView) {
    let mut own = Vec::from_iter(rows.extract_if(.., |(it, _)| it.group.as_ref() == Some(&clone.name)));
    own.sort_by_key(|(service, _)| service.spec.stack.is_none());
    if let Some((service, [name, .., why])) = own.first_mut() {
        *name = format!("{} (clone)", service.name.stack_name());
        let summary = clone.summarize(view.at);
        *why = if why.is_empty() { summary } else { format!("{summary}; {why}") };
    }
    let last = rows.iter().rposition(|(service, _)| service.group.as_ref() == Some(&clone.original));
    let position = last.map_or(rows.len(), |last| last + 1);
    rows.splice(position..position, own);
}

/// The table of a stack's volumes, after an empty line.
pub(super) fn format_volumes(data: &DataView) -> String {
    if data.volumes.is_empty() {
        return String::new();
    }
    let mut table = TextTable::new(["VOLUME", "FOLDER", "USED BY"]);
    for volume in &data.volumes {
        let users = match &volume.used_by[..] {
            _ if volume.is_erasing => "nothing; it is being erased".to_owned(),
            [] => format!(
                "nothing; to erase it: quorate state {} --erase-volume {}",
                data.service.stack_name(),
                volume.name
            ),
            users => Vec::from_iter(users.iter().map(ToString::to_string)).join(" "),
        };
        table.add_row([volume.name.clone(), volume.folder.clone(), users]);
    }
    format!("\n{}", table.render(""))
}
