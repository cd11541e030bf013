//! Lists the problems of a view. The verdict, the status lines, alerts, notifications, metrics and `why` are all made
//! from this list, so none of them decides by itself whether something is wrong. Planned work is no problem,
//! and neither is the trouble of a clone, or trouble that is over and leaves nothing to do.
//!
//! The list is a function of the view, so that it also serves recordings and the views of earlier releases. What takes
//! more knowledge than a view has is put into the view by `service_problems`, `host_alerts` and `cluster_problems`.

use std::cmp::Reverse;

use quorate_formats::sentences::read_divergence;
use quorate_model::event_kinds::{DeployCause, EventKind};
use quorate_model::ids::OperationId;
use quorate_model::level::FeatureLevel;
use quorate_model::units::Millis;
use quorate_state::event::Severity;
use quorate_state::plan_report::Question;

use crate::model::cluster::{ClusterView, NodeState, NodeView, ServiceView};
use crate::model::explanation::Headline;
use crate::model::jobs::JobView;
use crate::network::link_problems::list_link_problems;
use crate::nodes::disks::disk_severity;
use crate::releases::projects::describe_problem;
use crate::releases::rollouts::describe_failed_deploy;
use crate::trouble::host_alerts::read_host_problems;
use crate::trouble::problem::{Problem, ProblemKind, ProblemSubject};
use crate::wording::phrases::join_with_and;
use crate::wording::words::VerdictWord;

/// The key of the alert of a node that has no quorum.
pub(crate) const QUORUM_ALERT: &str = "quorum";

/// Old backups that cannot be removed are a problem apart from a failing backup, which they would otherwise hide.
pub(crate) const PRUNING_ITEM: &str = "pruning";

/// How long a broken invariant or a failed deploy is listed. Both stay in State, and nothing may come to clear them.
const ALARM_SPAN: Millis = Millis(3_600_000);

/// True if the viewing node has left its cluster.
pub fn has_left_cluster(view: &ClusterView) -> bool {
    view.verdict.word == VerdictWord::Left
}

/// Returns the problems, most severe first.
pub fn find_problems(view: &ClusterView) -> Vec<Problem> {
    find_problems_among(view, &mut view.services.values().map(AsRef::as_ref))
}

/// Like [`find_problems`], for a caller that keeps track of the services that are troubled.
pub fn find_problems_among(
    view: &ClusterView,
    services: &mut dyn Iterator<Item = &ServiceView>,
) -> Vec<Problem> {
    let mut problems = list_problems(view, services, &mut view.jobs.values().map(AsRef::as_ref));
    let Headline { level, sentence, .. } = &view.verdict;
    if problems.is_empty() && *level >= Severity::Warning {
        let problem =
            Problem::new("cluster", ProblemSubject::Cluster, ProblemKind::Unspecified, sentence.clone());
        problems.push(problem.with_level(*level).quiet_if(true));
    }
    view.problem_log.add_starts(&mut problems);
    problems
}

/// Lists the problems without regard to the level of the view's verdict, which is made from them.
pub(crate) fn list_problems(
    view: &ClusterView,
    services: &mut dyn Iterator<Item = &ServiceView>,
    jobs: &mut dyn Iterator<Item = &JobView>,
) -> Vec<Problem> {
    if view.cluster.id.0.is_empty() || has_left_cluster(view) {
        let cause = format!("{} is not a member of a cluster", view.me);
        let problem = Problem::new("cluster", ProblemSubject::Cluster, ProblemKind::NotAMember, cause);
        return vec![problem.with_remedy("run on its host: quorate join").quiet_if(true)];
    }
    let mut problems = Vec::new();
    if view.standing.quorum {
        problems.extend(find_recovery(view));
        problems.extend(list_link_problems(view));
        problems.extend(find_alarm(view));
        let is_from_older_node = view
            .nodes
            .get(&view.me)
            .is_some_and(|me| FeatureLevel::of_release(&me.release) < FeatureLevel::V0_12);
        let reads_sentences = is_from_older_node && view.verdict.level == Severity::Critical;
        view.nodes.values().for_each(|node| add_node_problems(view, node, reads_sentences, &mut problems));
        problems.extend(list_backup_problems(view));
        problems
            .extend(view.list_production_releases().filter(|it| it.is_held()).filter_map(describe_problem));
        services.for_each(|service| add_service_problems(service, &mut problems));
        problems.extend(jobs.filter_map(find_job_problem));
        problems.extend(view.cluster_problems.iter().cloned());
        add_open_questions(view, &mut problems);
        problems.retain(|problem| view.find_troubled_clone(problem).is_none());
    } else {
        // Nothing else is certain but the disks and delays that may have cost the quorum.
        problems.extend(view.list_path_problems().cloned());
        problems.extend(view.nodes.values().filter_map(|node| find_disk_problem(node)));
        let is_planned = view.standing.others_may_decide
            && view.nodes.get(&view.me).is_some_and(|me| me.is_planned_away());
        let cause = format!("{} has no quorum", view.me);
        let problem = Problem::new(QUORUM_ALERT, ProblemSubject::Cluster, ProblemKind::NoQuorum, cause);
        problems.push(problem.with_level(Severity::Critical).quiet_if(is_planned || view.nodes.is_empty()));
        problems.extend(view.find_own_strain().map(|strain| strain.quiet_if(is_planned)));
    }
    problems.sort_by_key(|problem| (Reverse(problem.level), problem.quiet));
    problems
}

impl ClusterView {
    /// Returns the viewer's problem of repeated elections or expired leases, which it knows even without a quorum.
    pub fn find_own_strain(&self) -> Option<Problem> {
        read_host_problems(self.nodes.get(&self.me)?).find(|problem| problem.kind.strain_cause().is_some())
    }
}

fn find_recovery(view: &ClusterView) -> Option<Problem> {
    let recovery = view.cluster.recovery.as_ref().filter(|recovery| recovery.open)?;
    let cause = format!(
        "The cluster was {} (epoch {}): acknowledged writes after revision {} may be gone, and nothing exclusive \
         starts before it is known what runs on {}",
        recovery.what,
        recovery.epoch,
        recovery.last_revision,
        join_with_and(recovery.unheard.iter())
    );
    Some(
        Problem::new("recovery", ProblemSubject::Cluster, ProblemKind::Recovery, cause)
            .with_start(recovery.at),
    )
}

fn find_alarm(view: &ClusterView) -> Option<Problem> {
    let mut recent = view.events.iter().rev().filter(|event| view.at.duration_since(event.at) < ALARM_SPAN);
    let alarm = recent.find(|event| event.level == Severity::Critical && event.kind() == EventKind::Alarm)?;
    let problem = Problem::new("state", ProblemSubject::Cluster, ProblemKind::Alarm, alarm.text.clone());
    Some(problem.with_level(Severity::Critical).with_start(alarm.at))
}

fn find_disk_problem(node: &NodeView) -> Option<Problem> {
    let trouble = node.disk.as_ref()?;
    let problem = Problem::of_node(&node.name, ProblemKind::Disk, trouble.describe(&node.name));
    Some(problem.with_level(disk_severity(trouble)).with_remedy(&trouble.remedy).quiet_if(node.drained))
}

fn add_node_problems(
    view: &ClusterView,
    node: &NodeView,
    reads_sentences: bool,
    problems: &mut Vec<Problem>,
) {
    let name = &node.name;
    let problem =
        |key: String, kind, cause| Problem::new(key, ProblemSubject::Node(name.clone()), kind, cause);
    problems.extend(find_disk_problem(node));
    // Also for a drained node: it still votes, and a snapshot or clone is most often made during maintenance.
    problems.extend(read_host_problems(node));
    if node.is_planned_away() {
        return;
    }
    if node.state != NodeState::Alive {
        let (kind, state) = match node.state {
            NodeState::Suspect => (ProblemKind::NodeSuspect, "suspect"),
            _ => (ProblemKind::NodeLost, "lost"),
        };
        let mut lost = problem(format!("node/{name}"), kind, format!("{name} is {state}"));
        lost.remedy = view.awaits_rejoin(name).then(|| view.advise_rejoin(name).to_string());
        return problems.push(lost);
    }
    // Releases before 0.12 tell of a divergence only in a sentence.
    if reads_sentences
        && view.cluster_problems.is_empty()
        && let Some(why) = node.why.because.iter().find(|why| read_divergence(why).is_some())
    {
        problems.push(
            problem(format!("node/{name}"), ProblemKind::Diverged, why.clone())
                .with_level(Severity::Critical),
        );
    }
    if let Some(why) = view.cluster.backups.get(name).and_then(|status| status.describe_trouble(view.at)) {
        problems.push(problem(
            format!("backup/{name}"),
            ProblemKind::Backup,
            format!("backup of {name} {why}"),
        ));
    }
    if let Some(why) = &node.parent_trouble {
        let cause = format!("this cell cannot reach its parent: {why}");
        problems.push(Problem::new("parent", ProblemSubject::Cluster, ProblemKind::Parent, cause));
    }
    for (plugin, status) in &node.plugins {
        let cause = status.trouble.as_ref().map(|why| format!("on {name}, {why}"));
        problems.extend(
            cause.map(|cause| problem(format!("plugin/{name}/{plugin}"), ProblemKind::Plugin, cause)),
        );
    }
}

fn list_backup_problems(view: &ClusterView) -> impl Iterator<Item = Problem> {
    view.data.values().filter_map(|data| {
        let backups = data.backups.as_ref()?;
        let why = backups.describe_trouble(view.at)?;
        let instance = &data.instance;
        let subject = ProblemSubject::Instance(instance.clone());
        let cause = format!("backup of {instance} {why}");
        let problem = Problem::new(format!("service/{instance}/backup"), subject, ProblemKind::Backup, cause);
        Some(if backups.is_on_schedule(view.at) { problem.with_item(PRUNING_ITEM) } else { problem })
    })
}

/// Lists the deploys of the last hour that failed and were rolled back. They raise no alert, because whoever deployed was
/// told and the earlier version runs. The record of incidents and the status lines still name them.
pub fn list_rollbacks(view: &ClusterView, services: &mut dyn Iterator<Item = &ServiceView>) -> Vec<Problem> {
    let releases = view.list_production_releases().filter(|release| !release.is_held());
    let mut rollbacks: Vec<Problem> = releases.filter_map(describe_problem).collect();
    let untroubled = services.filter(|it| it.verdict.level < Severity::Warning && !it.spec.is_of_clone());
    rollbacks.extend(untroubled.filter_map(|service| find_failed_deploy(view, service)));
    rollbacks.retain(|rollback| rollback.since.is_some_and(|at| view.at.duration_since(at) < ALARM_SPAN));
    rollbacks
}

/// Returns the problems, followed by the rollbacks.
pub(crate) fn find_problems_and_rollbacks(view: &ClusterView) -> Vec<Problem> {
    let mut problems = find_problems(view);
    if view.standing.quorum {
        problems.extend(list_rollbacks(view, &mut view.services.values().map(AsRef::as_ref)));
    }
    problems
}

fn add_service_problems(service: &ServiceView, problems: &mut Vec<Problem>) {
    if service.problems.is_empty() {
        problems.extend(find_state_problem(service));
    } else {
        problems.extend(service.problems.iter().cloned());
    }
}

/// Returns what is wrong with a service by the state of its instances and data.
pub(crate) fn find_state_problem(service: &ServiceView) -> Option<Problem> {
    let problem =
        Problem::of_service(&service.name, find_kind(&service.verdict)?, service.why.verdict.clone());
    Some(problem.with_level(service.verdict.level))
}

fn find_job_problem(job: &JobView) -> Option<Problem> {
    let kind = find_kind(&job.verdict)?;
    let subject = ProblemSubject::Job(job.name.clone());
    Some(
        Problem::new(format!("job/{}", job.name), subject, kind, job.why.verdict.clone())
            .with_level(job.verdict.level),
    )
}

fn find_kind(verdict: &Headline) -> Option<ProblemKind> {
    Some(match verdict.word {
        _ if verdict.level < Severity::Warning => return None,
        VerdictWord::Stuck => ProblemKind::Stuck,
        VerdictWord::Failed => ProblemKind::Failed,
        VerdictWord::Displaced => ProblemKind::Displaced,
        VerdictWord::Exposed => ProblemKind::Exposed,
        VerdictWord::NoWrites | VerdictWord::NoPrimary => ProblemKind::NoWrites,
        _ if verdict.level == Severity::Critical => ProblemKind::Down,
        _ => ProblemKind::Degraded,
    })
}

fn find_failed_deploy(view: &ClusterView, service: &ServiceView) -> Option<Problem> {
    let cause = describe_failed_deploy(service)?;
    // Scaling adds a deployment, which must not bring an old failure back.
    let rollback = service.versions.iter().find(|version| version.cause != DeployCause::Scale);
    let at = rollback.map_or(view.at, |version| version.at);
    Some(Problem::of_service(&service.name, ProblemKind::FailedDeploy, cause).with_start(at))
}

/// An operation that cannot finish stops nothing, and whoever began it sees that it waits.
pub(crate) fn describe_stuck_operation(id: OperationId, cause: String) -> Problem {
    let subject = ProblemSubject::Operation(id);
    Problem::new(format!("operation/{id}"), subject, ProblemKind::StuckOperation, cause).quiet_if(true)
}

/// Adds the work about which the planner asks an operator, unless it has a problem already.
fn add_open_questions(view: &ClusterView, problems: &mut Vec<Problem>) {
    for decision in &view.decisions {
        let problem = match &decision.question {
            Question::StuckDrain { node, operation } => {
                describe_stuck_operation(*operation, format!("The drain of {node} cannot finish"))
            }
            Question::FailedRollout { service } => {
                // The record of incidents keeps the first cause that it sees.
                let rollout = view.services.get(service).and_then(|it| it.rollout.as_ref());
                let failure = rollout
                    .filter(|it| it.operation.is_some())
                    .and_then(|it| it.rollback.as_ref()?.own_failure());
                let rollback =
                    failure.map(|why| format!(", and is being rolled back: {why}")).unwrap_or_default();
                let cause = format!("The new version of {service} has failed{rollback}");
                Problem::of_service(service, ProblemKind::FailedDeploy, cause)
            }
            _ => continue,
        };
        if problems.iter().all(|known| known.subject != problem.subject) {
            problems.push(problem);
        }
    }
}
