//! Answers `why` from the view, so that the answer never differs from what is on screen.

use std::sync::Arc;

use quorate_model::ids::{NodeId, OperationId, ServiceName};
use quorate_model::named::Names;
use quorate_state::{Act, advise};

use crate::clones::{add_clone, add_project_clones, explain_empty_clone};
use crate::data::list::items::explain_missing_backups;
use crate::data::steps::{MismatchSubject, explain_mismatches};
use crate::model::cluster::{
    ClusterView, Countdown, Explanation, InstanceState, InstanceView, NextStepView, NoteView,
    OperationKindView, OperationView,
};
use crate::model::sites::SiteView;
use crate::trouble::problem::{Problem, ProblemKind, ProblemSubject};
use crate::trouble::problems::{find_problems, find_problems_among};
use crate::trouble::room_alerts::describe_fill;
use crate::trouble::suspects::{list_largest_users, list_last_exits};
use crate::wording::phrases::{MAX_NAMED, join_with_and};

/// The most problems that the answer about the cluster lists.
const MAX_PROBLEMS: usize = 20;
/// The most steps of an operation that an answer lists.
const MAX_HISTORY_STEPS: usize = 6;

/// Explains a node, service, slot, instance or operation; the subject `cluster` means the whole cluster. If several
/// subjects have the name, returns the first of [`explain_subjects`].
pub fn explain_subject(view: &ClusterView, subject: &str) -> Option<Arc<Explanation>> {
    explain_subjects(view, subject).into_iter().next()
}

/// Explains every subject that has this name. A kind before the name (`node/n2`, `operation 7`) disambiguates.
pub fn explain_subjects(view: &ClusterView, subject: &str) -> Vec<Arc<Explanation>> {
    let subject = subject.trim();
    if let Some((kind, name)) = subject.split_once(' ') {
        return explain_kind(view, kind, name).into_iter().collect();
    }
    // A service may be called `node`, in which case `node/0` also names its first instance.
    let exact = subject.split_once('/').and_then(|(kind, name)| explain_kind(view, kind, name));
    let whole = (subject == "cluster" || subject.is_empty()).then(|| Arc::new(explain_cluster(view)));
    // A project is also explained if one of its services has taken its name.
    let project = view
        .resolve_project(subject)
        .or_else(|| view.resolve_project(ServiceName::of_stack(subject).ok()?.as_str()));
    let owner = project.as_ref().and_then(|project| view.find_project_owner(project));
    let without_volumes = project.filter(|project| {
        owner.is_none() && view.list_project(project).iter().any(|spec| spec.name.as_str() != subject)
    });
    let found = [
        exact,
        whole,
        find_instance_explanation(view, subject),
        find_service_explanation(view, subject),
        owner
            .filter(|owner| owner.as_str() != subject)
            .and_then(|owner| find_service_explanation(view, owner.as_str())),
        explain_kind(view, "job", subject),
        find_node_explanation(view, subject),
        explain_operation(view, subject),
        without_volumes
            .and_then(|project| crate::services::stacks::explain_project(view, &project))
            .map(Arc::new),
        explain_empty_clone(view, subject).map(Arc::new),
    ];
    found.into_iter().flatten().collect()
}

fn explain_kind(view: &ClusterView, kind: &str, name: &str) -> Option<Arc<Explanation>> {
    match kind {
        "node" => find_node_explanation(view, name),
        "service" => find_service_explanation(view, name),
        "instance" | "slot" => find_instance_explanation(view, name),
        "job" => view.jobs.get(&name.parse::<ServiceName>().ok()?).map(|job| {
            let mut why = Explanation::clone(&job.why);
            why.because.extend(explain_missing_backups(view, &job.spec));
            view.find_clone_of(name).into_iter().for_each(|clone| add_clone(view, clone, &mut why));
            Arc::new(why)
        }),
        "operation" => explain_operation(view, name),
        _ => None,
    }
}

fn find_node_explanation(view: &ClusterView, name: &str) -> Option<Arc<Explanation>> {
    let node = view.nodes.get(&name.parse::<NodeId>().ok()?)?;
    let mut why = Explanation::clone(&node.why);
    // The reasons begin with the problems of the host and its disk.
    let position = (node.host_alerts.len() + usize::from(node.disk.is_some())).min(why.because.len());
    why.because.splice(position..position, list_largest_users(view, node));
    // A disk that is low is among the problems.
    let disks = node.file_systems.iter().filter(|disk| !disk.is_low());
    why.because.extend(disks.map(|disk| format!("the disk of {} {}", disk.path, describe_fill(disk))));
    why.because.splice(..0, list_problems_outside_row(view, &ProblemSubject::Node(node.name.clone())));
    Some(Arc::new(why))
}

fn find_service_explanation(view: &ClusterView, name: &str) -> Option<Arc<Explanation>> {
    let service = view.services.get(&name.parse::<ServiceName>().ok()?)?;
    let mut shared =
        add_move_waits(view, &service.why, |slot| slot.split_once('/').is_some_and(|(own, _)| own == name));
    let because = &mut Arc::make_mut(&mut shared).because;
    // The verdict has one problem, and the reasons begin with the others. Without any, old exits matter least.
    let position = service.problems.len().checked_sub(1).unwrap_or(usize::MAX).min(because.len());
    because.splice(position..position, list_last_exits(view, |slot| slot.service == service.name));
    because.splice(..0, list_problems_outside_row(view, &ProblemSubject::Service(service.name.clone())));
    because.extend(explain_missing_backups(view, &service.spec));
    // The verdict on a name that has a problem is among the reasons already.
    let is_told = |site: &&SiteView| service.problems.iter().any(|it| it.item.as_ref() == Some(&site.name));
    because.extend(service.sites.iter().filter(|site| !is_told(site)).map(|site| site.sentence.clone()));
    if let Some(traffic) = &service.traffic {
        because.extend(traffic.list_reasons());
    }
    // The row of a service that was taken back says so itself.
    if let Some(release) =
        view.find_release_of(&service.name).filter(|it| it.is_held() || service.spec.stack.is_some())
    {
        crate::releases::projects::add_to_explanation(release, Arc::make_mut(&mut shared));
    }
    let mut level = service.verdict.level;
    if service.spec.stack.is_some() {
        shared = Arc::new(crate::services::stacks::explain_stack(view, service, &shared));
        level = view.find_telling_service(service).verdict.level;
        explain_database(view, &service.name, level, Arc::make_mut(&mut shared));
    }
    let subject = MismatchSubject { project: service.group.as_ref(), service: Some(service), level };
    explain_mismatches(view, &subject, Arc::make_mut(&mut shared));
    if let Some(project) =
        service.group.as_ref().filter(|_| service.spec.stack.is_some() || service.spec.is_of_clone())
    {
        add_project_clones(view, project, Arc::make_mut(&mut shared));
    }
    Some(shared)
}

/// The services of a project may be healthy without its database, so a problem of that takes the place of their verdict.
fn explain_database(view: &ClusterView, stack: &ServiceName, level: crate::Severity, why: &mut Explanation) {
    let Some(database) = view.find_owned_database(stack.as_str()) else { return };
    let subject = ProblemSubject::Service(stack.clone());
    let is_own =
        |problem: &&Problem| problem.kind == ProblemKind::ProjectDatabase && problem.subject == subject;
    if let Some(problem) = view.cluster_problems.iter().find(is_own).filter(|problem| problem.level > level) {
        why.verdict = problem.describe();
        why.because.retain(|reason| *reason != why.verdict);
    }
    why.because.push(format!("it owns the database {} in {}", database.name, database.server));
    let rotation = database.rotation.iter().filter(|_| !database.rotation_is_stuck);
    why.because
        .extend(rotation.map(|wait| format!("the password of that database is being rotated: {wait}")));
}

/// Describes the problems of a node or a service that the explanation in its row lacks.
fn list_problems_outside_row(view: &ClusterView, subject: &ProblemSubject) -> Vec<String> {
    // The cockpit asks in each frame, and the whole list takes a walk over all nodes, jobs and data.
    let has_backups =
        matches!(subject, ProblemSubject::Node(node) if view.cluster.backups.contains_key(node));
    if !has_backups && view.cluster_problems.iter().all(|problem| problem.subject != *subject) {
        return Vec::new();
    }
    let problems = find_problems_among(view, &mut std::iter::empty());
    let is_lacking = |problem: &&Problem| match problem.kind {
        ProblemKind::Backup => true,
        ProblemKind::Diverged | ProblemKind::NodeUnheard => false,
        _ => view.cluster_problems.iter().any(|other| other.key == problem.key && other.kind == problem.kind),
    };
    problems
        .iter()
        .filter(|problem| problem.subject == *subject)
        .filter(is_lacking)
        .map(Problem::describe)
        .collect()
}

/// Adds what the moves of these slots wait for before they stop anything, such as a pull. The rows of healthy instances
/// cannot say that, because they are not built again while only an operation makes progress.
fn add_move_waits(
    view: &ClusterView,
    why: &Arc<Explanation>,
    is_own: impl Fn(&str) -> bool,
) -> Arc<Explanation> {
    let mut why = why.clone();
    let moves = view.operations.values().filter(|operation| {
        operation.kind == OperationKindView::Migration
            && operation.ended_at.is_none()
            && is_own(&operation.target)
    });
    for operation in moves {
        let is_running = |instance: &&Arc<InstanceView>| instance.state == InstanceState::Running;
        let mut rows = view.instances.values().filter(is_running);
        if rows.any(|instance| instance.slot == operation.target && instance.waiting.is_empty()) {
            let title = operation_title(operation);
            for blocked in &operation.blocked {
                Arc::make_mut(&mut why).because.push(format!("{title} waits: {}", blocked.why));
            }
        }
    }
    why
}

/// Explains an instance by its full id, or else a slot by its last row, or else the slot's idle data.
fn find_instance_explanation(view: &ClusterView, name: &str) -> Option<Arc<Explanation>> {
    let swapped = view.find_swapped_slot(name);
    let name = swapped.as_deref().unwrap_or(name);
    let whole = view.instances.get(name);
    let of_slot = || {
        let prefix = format!("{name}@");
        let granted = view.instances.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
        granted.last().map(|(_, instance)| instance)
    };
    let of_data =
        || view.data.get(name).map(|data| Arc::new(crate::data::advice::explain_idle_data(view, data)));
    let explain = |instance: &Arc<InstanceView>| {
        let mut shared = add_move_waits(view, &instance.why, |slot| slot == instance.slot);
        let because = &mut Arc::make_mut(&mut shared).because;
        let problems = view.services.get(&instance.service).into_iter().flat_map(|service| &service.problems);
        let changes = problems.filter(|problem| problem.kind == ProblemKind::SuspectChange);
        because.splice(..0, changes.map(Problem::describe));
        because.extend(list_last_exits(view, |slot| slot.to_string() == instance.slot));
        if let Some(clone) = view.find_clone_of(&instance.slot) {
            add_clone(view, clone, Arc::make_mut(&mut shared));
        }
        shared
    };
    whole.or_else(of_slot).map(explain).or_else(of_data)
}

fn explain_operation(view: &ClusterView, name: &str) -> Option<Arc<Explanation>> {
    let operation = view.operations.get(&name.parse::<OperationId>().ok()?)?;
    let title = operation_title(operation);
    let verdict = match &operation.result {
        Some(result) => format!("{title} has ended: {result}"),
        None => format!("{title} is {}: {} of {}", operation.phase, operation.done, operation.total),
    };
    let blocked = operation.blocked.iter().map(|blocked| format!("{}: {}", blocked.what, blocked.why));
    // List the steps newest first: the reason for a failure is often in the preceding step.
    let steps = operation.history.iter().rev().take(MAX_HISTORY_STEPS).map(NoteView::describe);
    let cancel = operation.cancellable.then(|| NextStepView {
        what: "it is undone".to_owned(),
        when_ms: None,
        condition: Some(advise!("you cancel it: {cancel}", cancel = Act::Cancel(operation.id))),
    });
    let end = operation.eta_ms.map(|eta| NextStepView {
        what: "it ends".to_owned(),
        when_ms: Some(eta),
        condition: None,
    });
    Some(Arc::new(Explanation {
        subject: format!("operation {}", operation.id),
        verdict,
        because: std::iter::once(describe_request(operation)).chain(blocked).chain(steps).collect(),
        evidence: Vec::new(),
        next: end.into_iter().chain(cancel).collect(),
    }))
}

fn describe_request(operation: &OperationView) -> String {
    match operation.reason.as_str() {
        "" => format!("asked for by {}", operation.by),
        reason => format!("asked for by {}: {reason}", operation.by),
    }
}

fn operation_title(operation: &OperationView) -> String {
    let to = operation.to.as_ref().map(|to| format!(" to {to}")).unwrap_or_default();
    match operation.kind {
        OperationKindView::Drain => format!("the drain of {}", operation.target),
        OperationKindView::Migration => format!("the move of {}{to}", operation.target),
        OperationKindView::Rollout => format!("the rollout of {}", operation.target),
        OperationKindView::Fence => format!("the fencing of {}", operation.target),
        OperationKindView::Other => format!("the operation on {}", operation.target),
    }
}

/// A countdown has a reason and no condition. Clients print the time after the step, so a reason before it is an aside.
fn countdown_step(countdown: &Countdown) -> NextStepView {
    let Countdown { subject, action, why, in_ms, .. } = countdown;
    let what = match in_ms {
        _ if why.is_empty() => format!("{subject} {action}"),
        Some(_) => format!("{subject} {action} ({why})"),
        None => format!("{subject} {action}: {why}"),
    };
    NextStepView { what, when_ms: *in_ms, condition: None }
}

fn explain_cluster(view: &ClusterView) -> Explanation {
    let left_behind =
        view.cluster.recovery.iter().filter(|recovery| !recovery.list_awaiting_rejoin().is_empty());
    let rejoins = left_behind.map(|recovery| NextStepView {
        what: format!(
            "rejoin {}: get a token from `quorate join-token`, and run `sudo quorate join --rejoin` on each such \
             host. Keep each host off until it can reach this cluster and the one before it has rejoined. For a host \
             that is gone for good{}",
            join_with_and(recovery.list_awaiting_rejoin()),
            if recovery.open { ", and before a reinstalled one can rejoin: quorate attest NODE --dead --reason WHY" } else { ": quorate leave NODE" }
        ),
        when_ms: None,
        condition: None,
    });
    let next = rejoins.chain(view.countdowns.iter().map(countdown_step));
    Explanation {
        subject: "cluster".to_owned(),
        verdict: view.verdict.sentence.clone(),
        because: std::iter::once(view.standing.sentence.clone()).chain(list_many_problems(view)).collect(),
        evidence: Vec::new(),
        next: next.take(10).collect(),
    }
}

/// The verdict describes only the worst service and the worst job, and the first few of other problems.
fn list_many_problems(view: &ClusterView) -> Vec<String> {
    let problems = find_problems(view);
    let listed = problems.iter().filter(|_| problems.len() > MAX_NAMED).take(MAX_PROBLEMS);
    listed.map(Problem::describe).collect()
}
