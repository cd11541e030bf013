//! `quorate delete` and `quorate deleted`, which lists the data of deleted services and the state folders that were put
//! aside.

use std::collections::BTreeSet;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::spec::ServiceSpec;
use quorate_model::units::{Millis, WallMs};
use quorate_proto::error::ApiError;
use quorate_proto::{ViewSelection, ViewTable};
use quorate_view::{
    ClusterView, DataCopyKind, DataCopyView, KeptFolder, OwnedDatabaseView, describe_deletion, format_days,
    left_data,
};
use serde_json::{Value, json};

use crate::args::parse_service_name;
use crate::batch::{BatchVerb, ServiceBatch, fetch_services, suggest_group};
use crate::client::ApiClient;
use crate::fetch::fetch_selection;
use crate::import::{GivenFiles, TranslationArgs};
use crate::list::{ListArgs, ListFormat, print_list};
use crate::output_format::{OutputFormat, print};
use crate::report::{WriteReport, report_write};
use crate::stacks::{NameScope, find_scope};
use crate::table::TextTable;
use crate::wait;
use crate::wait::{WaitArgs, WaitGoal};

#[derive(Debug, Args)]
#[command(after_help = "Nodes keep a deleted service's data for 30 days, or for the time set by
service.keep_deleted in their config files. A service deployed with the same name reuses the data.

Examples:
  quorate delete db --wait
  quorate delete --group shop      all services and jobs of a group
  quorate delete -f shop.yaml      all that a file or a folder describes
  quorate deleted                  list retained data, their nodes and expiry times
  quorate delete db --purge        erase the data now; also works on an already deleted service")]
pub struct DeleteArgs {
    /// Names of the services, jobs or projects
    #[arg(value_parser = parse_service_name, value_name = "SERVICE", required_unless_present_any = ["group", "file"])]
    services: Vec<String>,
    /// Delete all services and jobs of this group
    #[arg(long, value_name = "NAME", conflicts_with_all = ["services", "file"])]
    group: Option<String>,
    /// Delete the services and jobs that this file or folder describes; may be repeated
    #[arg(short, long, conflicts_with = "services")]
    file: Vec<PathBuf>,
    /// Erase the service's data on all nodes; this cannot be undone
    #[arg(long)]
    purge: bool,
    /// Do not ask for confirmation before erasing data
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    choices: Box<TranslationArgs>,
}

pub(super) async fn delete_services(
    client: &mut ApiClient,
    args: &DeleteArgs,
    is_dry_run: bool,
) -> Result<(), ApiError> {
    if args.file.is_empty() && *args.choices != TranslationArgs::default() {
        return Err(ApiError::usage(
            "options such as --name and --node apply only to the files of -f; nothing was deleted",
            "remove them",
        ));
    }
    if let ([name], None) | ([], Some(name)) = (&args.services[..], &args.group)
        && crate::clones::is_clone(client, name).await
    {
        return crate::clones::delete_clone(client, name, &args.wait, is_dry_run).await;
    }
    let verb = if args.purge { BatchVerb::Purge } else { BatchVerb::Delete };
    let outcome = match &args.services[..] {
        [name] => match find_scope(client, name).await? {
            NameScope::Project(_) => delete_several(client, verb, args, is_dry_run).await,
            NameScope::Single(note) => {
                let name = if args.purge { name_deleted_data(client, name).await } else { name.clone() };
                if is_dry_run {
                    let mut batch = ServiceBatch::new(verb, vec![name], []);
                    batch.notes.extend(note);
                    batch.print_dry_run(client).await
                } else {
                    delete_one(client, verb, &name, args, note).await
                }
            }
        },
        _ => delete_several(client, verb, args, is_dry_run).await,
    };
    suggest_group(client, verb.command(), &args.services, outcome).await
}

/// The data of a deleted project have the name of its stack.
async fn name_deleted_data(client: &mut ApiClient, name: &str) -> String {
    let Ok((own, stack)) = name.parse().and_then(|own| Ok((own, ServiceName::of_stack(name)?))) else {
        return name.to_owned();
    };
    // The command itself reports an error.
    let fetched = fetch_selection(client, true, ViewSelection::of_services(&[name]).with_nodes()).await;
    let is_project = fetched
        .is_ok_and(|it| require_data(&it.view, &own).is_err() && require_data(&it.view, &stack).is_ok());
    if is_project { stack.to_string() } else { name.to_owned() }
}

/// Selects the services of a file. Skips those that are not deployed, so that a command that failed halfway can be repeated.
fn select_described(
    verb: BatchVerb,
    view: &ClusterView,
    described: &[ServiceSpec],
) -> Result<ServiceBatch, ApiError> {
    let mut names = Vec::new();
    let mut notes = Vec::new();
    for ServiceSpec { name, group, .. } in described {
        match view.find_deployments(name) {
            Some((deployed, _)) if deployed.group != *group => {
                return Err(ApiError::rejected(
                    format!("{name} is deployed with another group than the file names; nothing was deleted"),
                    format!("if it is the same service, run `quorate delete {name}`"),
                ));
            }
            None if verb != BatchVerb::Purge || left_data(view, name).is_empty() => {
                notes.push(format!("{name} is not deployed"));
            }
            _ => names.push(name.to_string()),
        }
    }
    if names.is_empty() {
        return Err(ApiError::not_found(notes.join(", "), "see `quorate services`"));
    }
    let mut batch = ServiceBatch::new(verb, names, view.list_specs());
    batch.notes = notes;
    Ok(batch)
}

/// Names the configurations that only the deleted services use. They are not erased, because a secret may hold the only
/// copy of a password that a backup needs.
fn describe_left_configs<'a>(
    specs: impl Iterator<Item = &'a ServiceSpec>,
    deleted: &[ServiceName],
) -> Option<String> {
    let mut left = BTreeSet::new();
    let mut used = BTreeSet::new();
    for spec in specs {
        let names = if deleted.contains(&spec.name) { &mut left } else { &mut used };
        names.extend(spec.assets.stored_configs().map(|config| config.name.as_str()));
    }
    let names = Vec::from_iter(left.difference(&used).copied()).join(", ");
    (!names.is_empty()).then(|| {
        format!("these configurations and secrets are kept: {names}; `quorate config delete NAME` erases one")
    })
}

async fn delete_several(
    client: &mut ApiClient,
    verb: BatchVerb,
    args: &DeleteArgs,
    is_dry_run: bool,
) -> Result<(), ApiError> {
    let view = fetch_services(client, false).await?;
    let batch = if args.file.is_empty() {
        ServiceBatch::select(verb, &view, &args.services, args.group.as_deref())?
    } else {
        let described = match args.choices.read_files(&args.file)? {
            GivenFiles::Own(text) => text.parse()?.0,
            GivenFiles::Foreign(files) => files.translate_here(client.data_dir.as_deref())?.0.services,
        };
        select_described(verb, &view, &described)?
    };
    let names = batch.names.iter().map(|name| name.parse::<ServiceName>());
    let names = names.collect::<Result<Vec<_>, _>>().map_err(ApiError::from)?;
    names.iter().try_for_each(|name| require_data(&view, name))?;
    if is_dry_run {
        return batch.print_dry_run(client).await;
    }
    if args.purge && !args.yes {
        // The members of a stack have no data of their own, so one question covers them.
        let is_covered = |name: &&ServiceName| {
            view.services
                .get(*name)
                .and_then(|it| it.spec.stack_owner())
                .is_some_and(|owner| names.contains(owner))
        };
        names.iter().filter(|name| !is_covered(name)).try_for_each(|name| confirm_purge(&view, name))?;
    }
    let mut answer = batch.check_and_submit(client).await?;
    if args.purge {
        answer.notes.extend(describe_left_configs(view.list_specs(), &names));
    } else {
        answer.notes.extend(names.iter().filter_map(|name| describe_deletion(&view, name)));
    }
    answer.notes.extend(crate::clones::describe_left_clones(&view, &names));
    let data = if args.purge { " with all their data" } else { "" };
    let what = format!("deleting {}{data}", batch.names.join(", "));
    let report = WriteReport::of_services(&what, &answer);
    let goal = WaitGoal::All(batch.names.into_iter().map(WaitGoal::Gone).collect());
    report_write(client, report, answer, Some((&args.wait, goal))).await
}

async fn delete_one(
    client: &mut ApiClient,
    verb: BatchVerb,
    service: &str,
    args: &DeleteArgs,
    note: Option<String>,
) -> Result<(), ApiError> {
    let output = client.output;
    let change = verb.to_change(service);
    let DeleteArgs { purge, yes, ref wait, .. } = *args;
    let name: ServiceName = service.parse().map_err(ApiError::from)?;
    let selection = ViewSelection::of_services(&[&name]).with_nodes();
    let before = fetch_selection(client, true, selection).await.map(|seen| seen.view);
    if purge {
        let view = before.as_ref().map_err(Clone::clone)?;
        require_data(view, &name)?;
        if !yes {
            confirm_purge(view, &name)?;
        }
    }
    let mut answer = client.submit(change).await?;
    answer.notes.extend(note);
    let owner = before.as_ref().ok().and_then(|view| view.services.get(&name)?.spec.stack_owner());
    answer.notes.extend(
        owner.map(|it| format!("its volumes stay in its stack; see `quorate state {}`", it.stack_name())),
    );
    let revision = answer.revision;
    let changed = answer.changed;
    let data = if purge && owner.is_none() { " with all its data" } else { "" };
    report_write(client, &format!("deleting {service}{data}"), answer, None).await?;
    if let Ok(view) = &before
        && !purge
        && changed
        && output == OutputFormat::Table
        && let Some(data) = describe_deletion(view, &name)
    {
        print(&format!("{data}; `quorate delete {service} --purge` erases its data now\n"))?;
    }
    if wait.wait {
        wait::wait_for_goal(client, wait, WaitGoal::Gone(service.to_owned()), revision).await?;
    }
    Ok(())
}

fn require_data(view: &ClusterView, name: &ServiceName) -> Result<(), ApiError> {
    let has_database = view.cluster.databases.iter().any(|it| it.project.name_whole().as_ref() == Some(name));
    if view.services.contains_key(name)
        || view.jobs.contains_key(name)
        || !left_data(view, name).is_empty()
        || has_database
    {
        return Ok(());
    }
    Err(ApiError::not_found(
        format!(
            "there is no service {name}, and no reachable node has data of a deleted service with that name"
        ),
        "see `quorate services` and `quorate deleted`",
    ))
}

/// Asks the operator to type the service's name, because a purge cannot be undone.
fn confirm_purge(view: &ClusterView, name: &ServiceName) -> Result<(), ApiError> {
    let not_confirmed = |message: &str| {
        ApiError::usage(message, format!("`quorate delete {name} --purge --yes` does not ask"))
    };
    if !std::io::stdin().is_terminal() {
        return Err(not_confirmed("erasing data needs confirmation, but there is no terminal to ask on"));
    }
    let mut nodes: Vec<&str> = left_data(view, name).iter().map(|(node, _)| node.as_str()).collect();
    nodes.extend(view.services.get(name).into_iter().flat_map(|row| &row.nodes).map(NodeId::as_str));
    nodes.sort_unstable();
    nodes.dedup();
    let place = if nodes.is_empty() { "all nodes".to_owned() } else { nodes.join(", ") };
    let owned = view.cluster.databases.iter().find(|it| it.project.name_whole().as_ref() == Some(name));
    let database =
        owned.map(|it| format!(", and its database {} in {},", it.name, it.server)).unwrap_or_default();
    let mut stderr = std::io::stderr().lock();
    let prompted = write!(
        stderr,
        "the data of {name} on {place}{database} will be gone for good; type {name} to erase them: "
    );
    let mut typed = String::new();
    let read = prompted.and_then(|()| stderr.flush()).and_then(|()| std::io::stdin().read_line(&mut typed));
    match read {
        Ok(_) if typed.trim() == name.as_str() => Ok(()),
        _ => Err(not_confirmed("not confirmed: nothing was erased")),
    }
}

/// Before a deploy, warns about data left by an earlier service of the same name.
pub(super) async fn tell_left_data(client: &mut ApiClient, names: &[String]) -> Result<(), ApiError> {
    if client.output != OutputFormat::Table {
        return Ok(());
    }
    let selection = ViewSelection::of_services(names).with_nodes();
    // An error here must not block the deploy, which reports its own errors.
    let Ok(fetched) = fetch_selection(client, true, selection).await else { return Ok(()) };
    for name in names.iter().filter_map(|name| name.parse::<ServiceName>().ok()) {
        if fetched.view.find_deployments(&name).is_some() {
            continue;
        }
        if let Some((node, kept)) = left_data(&fetched.view, &name).first() {
            print(&format!(
                "{name}: an earlier service of that name left data on {node}, in {}; the service will start there if possible, and reuse the data\n",
                kept.path
            ))?;
        }
    }
    Ok(())
}

pub(super) async fn list_deleted(client: &mut ApiClient, args: &ListArgs) -> Result<(), ApiError> {
    print_list(
        client,
        args,
        ListFormat {
            reads: &[ViewTable::Nodes, ViewTable::Services, ViewTable::Jobs, ViewTable::Data],
            rows: deleted_rows,
            table: deleted_table,
        },
    )
    .await
}

/// Finds the copy of an existing instance's data that is stored in a kept folder.
fn find_copy<'a>(view: &'a ClusterView, node: &NodeId, kept: &KeptFolder) -> Option<&'a DataCopyView> {
    let is_inside = |path: &String| Path::new(path).starts_with(&kept.path);
    let mut copies = view.data.get(&kept.slot.to_string())?.copies.iter();
    copies.find(|copy| copy.node == *node && copy.path.as_ref().is_some_and(is_inside))
}

fn describe_origin(view: &ClusterView, kept: &KeptFolder, copy: Option<&DataCopyView>) -> &'static str {
    match copy.map(|copy| copy.kind) {
        Some(DataCopyKind::Newest) => "newest data, put aside",
        Some(DataCopyKind::LeftBehind) => "left behind, put aside",
        Some(_) if copy.and_then(DataCopyView::describe_emptied).is_some() => "emptied, put aside",
        Some(DataCopyKind::Older | DataCopyKind::Standby) => "older copy, put aside",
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
    let databases = list_kept_databases(view).map(|(database, erased_at)| {
        json!({
            "slot": database.project.name_whole().map(|stack| stack.first_slot().to_string()),
            "service": database.project.name_whole(),
            "server": database.server,
            "database": database.name,
            "erased_at": erased_at,
            "protected": false,
        })
    });
    all.chain(databases).collect()
}

/// The databases of deleted projects, each with the time at which it will be erased.
fn list_kept_databases(view: &ClusterView) -> impl Iterator<Item = (&OwnedDatabaseView, WallMs)> {
    let retention_ms = view.nodes.values().filter_map(|node| node.keeps_deleted_ms).max().unwrap_or(0);
    view.cluster.databases.iter().filter_map(move |database| {
        let volumes =
            left_data(view, &database.project.name_whole()?).into_iter().map(|(_, kept)| kept.erased_at);
        Some((
            database,
            volumes.fold(WallMs(database.deleted_at?.0.saturating_add(retention_ms)), WallMs::max),
        ))
    })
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
            let row = [
                crate::stacks::label_slot(&kept.slot.to_string()),
                node.name.to_string(),
                left,
                what,
                kept.path.clone(),
            ];
            if row.iter().any(|cell| cell.contains(filter)) {
                instance = instance.or(copy.map(|_| &kept.slot));
                table.add_row(row);
            }
        }
    }
    for (database, erased_at) in list_kept_databases(view) {
        let row = [
            format!("{} (stack)", database.project),
            String::new(),
            format_days(Millis(erased_at.0.saturating_sub(view.at.0) / 60_000 * 60_000)),
            format!("database {} in {}", database.name, database.server),
            String::new(),
        ];
        if row.iter().any(|cell| cell.contains(filter)) {
            table.add_row(row);
        }
    }
    let hint =
        instance.map(|slot| format!("\nto take back a folder that was put aside: quorate state {slot}\n"));
    table.render_matches(
        filter,
        "nothing is kept: no service with data was deleted recently, and no folder was put aside",
    ) + &hint.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service_files::ServiceText;

    #[test]
    fn a_purge_names_the_configurations_that_nothing_else_uses() {
        let text = "name: a\nspec: {image: a}\nconfigs: [{name: own, as: env}, {name: shared, as: env}]\n---\n\
                    name: b\nspec: {image: b}\nconfigs: [{name: shared, as: env}]\n";
        let specs = ServiceText::from(text.to_owned()).parse().unwrap().0;
        let describe = |name: &str| describe_left_configs(specs.iter(), &[name.parse().unwrap()]);
        assert!(describe("a").unwrap().contains("kept: own;"));
        assert_eq!(describe("b"), None);
    }
}
