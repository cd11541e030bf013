//! Changes several services with one command. The API changes one service at a time, so the changes are
//! first previewed together: a wrong name or a refusal then changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::named::Names;
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::planned_change::Change;
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{
    DeployedService, PlanChangesRequest, PlanResponse, PlannedChange, ViewSelection, ViewTable, WriteResponse,
};
use quorate_view::{ClusterView, left_data};

use crate::actions::service_request;
use crate::client::{ApiClient, write_call};
use crate::fetch::fetch_selection;
use crate::report::print_plan;

/// A node previews at most this many changes together.
const MAX_PREVIEWED: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchVerb {
    Stop,
    Start,
    Delete,
    Purge,
}

impl BatchVerb {
    pub(super) fn to_change(self, service: &str) -> Change {
        let request = service_request(service);
        match self {
            Self::Stop => Change::Stop(request),
            Self::Start => Change::Start(request),
            Self::Delete => Change::Delete(request),
            Self::Purge => Change::Purge(request),
        }
    }

    pub(super) fn command(self) -> &'static str {
        match self {
            Self::Stop => "stop",
            Self::Start => "start",
            Self::Delete | Self::Purge => "delete",
        }
    }
}

/// The same change to several services.
pub(super) struct ServiceBatch {
    /// The command's name, for messages.
    pub(super) command: &'static str,
    /// One for each name.
    pub(super) changes: Vec<Change>,
    /// In the order in which they are changed.
    pub(super) names: Vec<String>,
    /// Which services are skipped, and why.
    pub(super) notes: Vec<String>,
}

impl ServiceBatch {
    /// Orders the names by the relations in `specs`: a service starts after its prerequisites, and goes before them.
    pub(super) fn new<'a>(
        verb: BatchVerb,
        mut names: Vec<String>,
        specs: impl IntoIterator<Item = &'a ServiceSpec>,
    ) -> Self {
        let specs: BTreeMap<&str, &ServiceSpec> =
            specs.into_iter().map(|spec| (spec.name.as_str(), spec)).collect();
        // Reversing twice keeps unrelated services in the given order.
        if verb != BatchVerb::Start {
            names.reverse();
        }
        let mut ordered = Vec::new();
        let mut seen = BTreeSet::new();
        for name in &names {
            add_after_prerequisites(name, &specs, &mut seen, &mut ordered);
        }
        ordered.retain(|name| names.contains(name));
        if verb != BatchVerb::Start {
            ordered.reverse();
        }
        let changes = ordered.iter().map(|name| verb.to_change(name)).collect();
        Self { command: verb.command(), changes, names: ordered, notes: Vec::new() }
    }

    /// Selects the members of a group, or else the named services, which all have to exist.
    pub(super) fn select(
        verb: BatchVerb,
        view: &ClusterView,
        names: &[String],
        group: Option<&str>,
    ) -> Result<Self, ApiError> {
        let Some(group) = group else {
            let (names, notes) = expand_projects(verb, view, names)?;
            let names = &names[..];
            let is_missing =
                |name: &&String| view.list_specs().all(|spec| spec.name.as_str() != name.as_str());
            if let [kind, rest @ ..] = names
                && is_missing(&kind)
                && let Some(error) = explain_kind(verb, kind, rest)
            {
                return Err(error);
            }
            // The data of a service that is already deleted can still be purged.
            if verb != BatchVerb::Purge
                && let Some(name) = names.iter().find(is_missing)
            {
                let message = format!("no service {name:?}; nothing was changed");
                return Err(ApiError::not_found(message, "see `quorate services`"));
            }
            return Ok(Self { notes, ..Self::new(verb, names.to_vec(), view.list_specs()) });
        };
        let mut members = Vec::new();
        let mut notes = Vec::new();
        for spec in require_members(view, group)? {
            match explain_skip(verb, view, spec) {
                Some(note) => notes.push(note),
                None => members.push(spec.name.to_string()),
            }
        }
        if members.is_empty() {
            let message = format!("the group {group} has no service to {}", verb.command());
            return Err(ApiError::rejected(message, notes.join("; ")));
        }
        Ok(Self { notes, ..Self::new(verb, members, view.list_specs()) })
    }

    async fn plan(&self, client: &mut ApiClient) -> Result<PlanResponse, ApiError> {
        let to_planned = |change: &Change| PlannedChange { change: Some(change.clone()) };
        let request = PlanChangesRequest { changes: self.changes.iter().map(to_planned).collect() };
        write_call!(client, ServiceServiceClient::plan_changes, request)
    }

    pub(super) async fn print_dry_run(&self, client: &mut ApiClient) -> Result<(), ApiError> {
        let mut plan = self.plan(client).await?;
        plan.notes.extend(self.notes.iter().cloned());
        if matches!(self.changes.first(), Some(Change::Purge(_))) {
            plan.notes.push(format!("the data of {} would be erased on all nodes", self.names.join(", ")));
        }
        let first_line = match &self.names[..] {
            [_] => None,
            names => Some(format!("would {}: {}", self.command, names.join(", "))),
        };
        let idle = plan.actions.is_empty().then_some(NO_ACTIONS);
        print_plan(client.output, &plan, first_line.as_deref().or(idle))
    }

    /// Checks that every change would be accepted and that the plan is that of `--expect`, then submits the changes.
    pub(super) async fn check_and_submit(&self, client: &mut ApiClient) -> Result<WriteResponse, ApiError> {
        // The digest is that of all changes together, so a node cannot compare it with a single one.
        let expected = std::mem::take(&mut client.expected_plan);
        if !expected.is_empty() || self.names.len() <= MAX_PREVIEWED {
            let plan = self.plan(client).await?;
            if !expected.is_empty() && !plan.digest.eq_ignore_ascii_case(&expected) {
                return Err(changed_plan_error());
            }
        }
        self.submit(client).await
    }

    /// Submits the changes in order, and merges the answers.
    pub(super) async fn submit(&self, client: &mut ApiClient) -> Result<WriteResponse, ApiError> {
        let mut merged = WriteResponse { notes: self.notes.clone(), ..WriteResponse::default() };
        for (at, (name, change)) in self.names.iter().zip(&self.changes).enumerate() {
            let answer = client.submit(change.clone()).await.map_err(|mut error| {
                let (done, left) = self.names.split_at(at);
                let done = if done.is_empty() { "none".to_owned() } else { done.join(", ") };
                let verb = self.command;
                error.message =
                    format!("{}; done: {done}; still to {verb}: {}", error.message, left.join(", "));
                error
            })?;
            let WriteResponse { revision, changed, operation, changes, notes, .. } = answer;
            merged.revision = merged.revision.max(revision);
            merged.changed |= changed;
            merged.operation = merged.operation.max(operation);
            merged.services.push(DeployedService { name: name.clone(), changed, operation });
            merged.changes.extend(changes);
            merged.notes.extend(notes);
        }
        Ok(merged)
    }
}

/// Replaces the name of each project with the members that the command applies to. Also returns notes on the others.
fn expand_projects(
    verb: BatchVerb,
    view: &ClusterView,
    names: &[String],
) -> Result<(Vec<String>, Vec<String>), ApiError> {
    let mut expanded = Vec::new();
    let mut notes = Vec::new();
    let mut single = Vec::new();
    for name in names {
        if let Some(project) =
            view.resolve_project(name).filter(|project| may_mean_project(view, name, project))
        {
            let members = ServiceBatch::select(verb, view, &[], Some(project.as_str()))?;
            expanded.extend(members.names);
            notes.extend(members.notes);
        } else {
            expanded.push(name.clone());
            single.push(name);
        }
    }
    notes.extend(single.iter().filter_map(|name| view.note_left_out(name, &expanded)));
    Ok((expanded, notes))
}

/// A `stop db` or `delete db` after the deletion of that service must not take the rest of a group `db` along. So the
/// short name means only what a Compose file becomes: a stack, or containers without data.
fn may_mean_project(view: &ClusterView, name: &str, project: &GroupName) -> bool {
    if name != project.as_str() || view.find_project_owner(project).is_some() {
        return true;
    }
    let is_plain =
        |spec: &ServiceSpec| matches!(spec.workload, Workload::Container(_)) && spec.state.dir.is_none();
    name.parse::<ServiceName>().is_ok_and(|name| left_data(view, &name).is_empty())
        && view.list_project(project).into_iter().all(is_plain)
}

/// Answers a line such as `delete deployment web`, whose first word is what another tool calls a kind of object.
fn explain_kind(verb: BatchVerb, kind: &str, names: &[String]) -> Option<ApiError> {
    let command = verb.command();
    let all = names.join(" ");
    let first = names.first()?;
    let line = match (command, kind) {
        (
            _,
            "service" | "services" | "svc" | "deployment" | "deployments" | "deploy" | "statefulset"
            | "statefulsets" | "sts" | "daemonset" | "daemonsets" | "ds" | "container" | "resource",
        )
        | ("delete", "job" | "jobs" | "cronjob" | "cronjobs" | "cj") => format!("{command} {all}"),
        (_, "group" | "namespace" | "ns" | "stack") => format!("{command} --group {first}"),
        ("delete", "pod" | "pods" | "po" | "instance") => "restart SERVICE".to_owned(),
        ("delete", "node" | "nodes") => format!("leave {first}"),
        ("delete", "config" | "configmap" | "cm" | "secret") => format!("config delete {first}"),
        _ => return None,
    };
    Some(ApiError::usage(
        format!("no service is called {kind}, and `{command}` takes only names; nothing was changed"),
        format!("type `quorate {line}`, with the same options"),
    ))
}

/// The first line of a dry run without any action.
pub(super) const NO_ACTIONS: &str = "it would be accepted; no instance starts, stops or moves now";

pub(super) fn changed_plan_error() -> ApiError {
    ApiError::new(
        ErrorCode::StaleRevision,
        "the plan has changed since the dry run; nothing was changed",
        "repeat the dry run and review the new plan",
    )
}

fn add_after_prerequisites(
    name: &str,
    specs: &BTreeMap<&str, &ServiceSpec>,
    seen: &mut BTreeSet<String>,
    ordered: &mut Vec<String>,
) {
    if !seen.insert(name.to_owned()) {
        return;
    }
    if let Some(spec) = specs.get(name) {
        for other in spec.relations.required() {
            add_after_prerequisites(other.as_str(), specs, seen, ordered);
        }
    }
    ordered.push(name.to_owned());
}

/// Says why the command does not apply to a member of a group.
fn explain_skip(verb: BatchVerb, view: &ClusterView, spec: &ServiceSpec) -> Option<String> {
    let name = &spec.name;
    let stack = spec.stack_owner().and_then(|owner| view.services.get(owner)?.spec.stack.as_ref());
    match verb {
        BatchVerb::Delete | BatchVerb::Purge => None,
        _ if spec.is_one_off() => Some(format!("{name} is the container of somebody's `exec --new`")),
        BatchVerb::Start if stack.is_some_and(|stack| !stack.services.contains(name)) => {
            Some(format!("{name} is no longer in the stack's file, so it is not started"))
        }
        BatchVerb::Stop if spec.job.is_some() => {
            Some(format!("{name} is a job and keeps its schedule; `quorate job pause {name}` pauses it"))
        }
        BatchVerb::Start if spec.job.is_some() => Some(format!("{name} is a job, so it is not started")),
        _ if is_being_deleted(view, name) => Some(format!("{name} is being deleted")),
        BatchVerb::Start if spec.replicas == 0 => {
            Some(format!("{name} is scaled to 0, so it is not started"))
        }
        BatchVerb::Stop | BatchVerb::Start => None,
    }
}

pub(super) fn is_being_deleted(view: &ClusterView, name: &ServiceName) -> bool {
    view.services.get(name).is_some_and(|service| service.deleting)
}

/// Fetches all services and jobs, and the nodes with the data of deleted ones.
pub(super) async fn fetch_services(client: &mut ApiClient, local: bool) -> Result<ClusterView, ApiError> {
    let selection = ViewSelection::of_tables(&[ViewTable::Services, ViewTable::Jobs]).with_nodes();
    Ok(fetch_selection(client, local, selection).await?.view)
}

/// Returns the services and jobs of a group, without the address holders, which follow their services.
pub(super) fn require_members<'a>(
    view: &'a ClusterView,
    group: &str,
) -> Result<Vec<&'a ServiceSpec>, ApiError> {
    let members = group.parse::<GroupName>().map(|group| view.list_project(&group)).unwrap_or_default();
    if members.is_empty() {
        return Err(ApiError::not_found(
            format!("no service is in a group {group:?}"),
            "see `quorate groups`",
        ));
    }
    Ok(members)
}

/// If a command failed because it was given the name of a group, makes the remedy the line to type instead.
pub(super) async fn suggest_group(
    client: &mut ApiClient,
    command: &str,
    names: &[String],
    outcome: Result<(), ApiError>,
) -> Result<(), ApiError> {
    let Err(mut error) = outcome else { return Ok(()) };
    if error.code == ErrorCode::NotFound
        && let Ok(view) = fetch_services(client, true).await
    {
        let is_service = |name: &str| view.list_specs().any(|spec| spec.name.as_str() == name);
        if let Some(name) =
            names.iter().find(|name| !is_service(name) && require_members(&view, name).is_ok())
        {
            error.remedy =
                format!("{name} is a group; for all its services: quorate {command} --group {name}");
        }
    }
    Err(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_before_the_names_is_answered_with_the_line_to_type() {
        let names = ["web".to_owned(), "db".to_owned()];
        for (verb, kind, line) in [
            (BatchVerb::Delete, "deployment", "`quorate delete web db`"),
            (BatchVerb::Purge, "service", "`quorate delete web db`"),
            (BatchVerb::Stop, "group", "`quorate stop --group web`"),
        ] {
            let remedy = explain_kind(verb, kind, &names).unwrap().remedy;
            assert!(remedy.contains(line), "{remedy}");
        }
        assert!(explain_kind(BatchVerb::Delete, "shop", &names).is_none());
        assert!(explain_kind(BatchVerb::Delete, "service", &[]).is_none());
    }
}
