//! Lists the clones of projects, explains them, and tells their rows from those that matter to the cluster's health.

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::observation::Observed;
use quorate_model::project_clone::CloneData;
use quorate_model::routes::{Route, list_routes};
use quorate_model::text::clean_line;
use quorate_state::{CloneStage, ProjectClone, State};

use crate::model::clones::{ClonePhase, CloneSource, CloneView};
use crate::model::cluster::{ClusterView, Explanation, NextStepView, OperationKindView, OperationView};
use crate::model::releases::ProjectReleaseView;
use crate::trouble::problem::{Problem, ProblemSubject};
use crate::wording::phrases::{format_job_time, operator_name};

pub(crate) fn list_clones(state: &State, observed: &Observed) -> Vec<CloneView> {
    state.project_clones.iter().map(|(name, clone)| build_clone(state, observed, name, clone)).collect()
}

fn build_clone(state: &State, observed: &Observed, name: &GroupName, clone: &ProjectClone) -> CloneView {
    let order = &clone.order;
    let heard = observed.nodes.get(&order.node);
    let findings = heard.and_then(|heard| heard.report.clones.get(name)).cloned().unwrap_or_default();
    let (data, backup) = match order.data {
        CloneData::Nothing => (CloneSource::Nothing, None),
        CloneData::Present => (CloneSource::Present, None),
        CloneData::Backup(id) => (CloneSource::Backup, Some(id)),
    };
    let live = state.list_clone_services(name).into_iter().filter(|service| !service.deleting);
    let routes = live.flat_map(|service| list_routes(&service.spec.labels)).filter(Route::has_name);
    // The name that an operator has chosen comes first, and then the shortest way to a home page.
    let home = routes.min_by_key(|it| (order.host.as_ref() != Some(&it.host), it.path.len(), it.host.len()));
    CloneView {
        name: name.clone(),
        original: order.original.clone(),
        purpose: order.purpose,
        data,
        backup,
        data_at: order.data_at,
        node: order.node.clone(),
        at: clone.at,
        by: clone.by.clone(),
        expires: clone.expires,
        stage: match clone.stage {
            CloneStage::Open => ClonePhase::Open,
            CloneStage::Emptying => ClonePhase::Emptying,
            CloneStage::Ending => ClonePhase::Ending,
        },
        failure: clone.failure.clone(),
        url: home.map(|route| format!("https://{route}")),
        refused: findings.refused,
        release: findings.release,
        steps: findings.steps,
        problems: Vec::new(),
    }
}

/// Takes the problems of clones out of those of the cluster, and leaves them with their clones.
pub(crate) fn move_clone_problems(view: &mut ClusterView) {
    for problem in std::mem::take(&mut view.cluster_problems) {
        let owner = view.find_troubled_clone(&problem).map(|clone| clone.name.clone());
        match view.cluster.clones.iter_mut().find(|clone| owner.as_ref() == Some(&clone.name)) {
            Some(clone) => clone.problems.push(problem),
            None => view.cluster_problems.push(problem),
        }
    }
}

impl ClusterView {
    pub fn find_clone(&self, name: &str) -> Option<&CloneView> {
        self.cluster.clones.iter().find(|clone| clone.name.as_str() == name)
    }

    /// The clone to which this service, job or instance belongs.
    pub fn find_clone_of(&self, subject: &str) -> Option<&CloneView> {
        if self.cluster.clones.is_empty() {
            return None;
        }
        let name: ServiceName = subject.split('/').next()?.parse().ok()?;
        match self.find_deployments(&name) {
            Some((spec, _)) => self.find_clone(spec.group.as_ref().filter(|_| spec.is_of_clone())?.as_str()),
            // A project without volumes, or one that is nearly erased, has no service with the name of its stack.
            None => self.find_clone(ServiceName::find_stack_in(name.as_str())?),
        }
    }

    pub(crate) fn find_troubled_clone(&self, problem: &Problem) -> Option<&CloneView> {
        match &problem.subject {
            ProblemSubject::Service(name) | ProblemSubject::Job(name) => self.find_clone_of(name.as_str()),
            ProblemSubject::Instance(slot) => self.find_clone_of(slot),
            _ => None,
        }
    }

    pub fn is_clone_operation(&self, operation: &OperationView) -> bool {
        matches!(operation.kind, OperationKindView::Rollout | OperationKindView::Migration)
            && self.find_clone_of(&operation.target).is_some()
    }

    /// The unfinished and failed releases of the projects that are no clones.
    pub fn list_production_releases(&self) -> impl Iterator<Item = &ProjectReleaseView> {
        self.cluster.releases.iter().filter(|release| self.find_clone(release.project.as_str()).is_none())
    }

    /// What there is to know about a clone beside the state of its services, in sentences without full stops.
    pub fn list_clone_facts(&self, clone: &CloneView) -> Vec<String> {
        let CloneView { name, node, .. } = clone;
        let expiry = match clone.stage {
            ClonePhase::Open => format!("expires at {}", format_job_time(clone.expires, "UTC")),
            _ => clone.describe_end(self.at),
        };
        let data = match (&clone.failure, clone.describe_data()) {
            (Some(why), _) => Some(format!("{name} has not got its data: {}", clean_line(why))),
            (None, data) => data.map(|data| format!("its data come from {data}")),
        };
        let mut facts =
            vec![format!("{name} is a {}, raises no alerts, and {expiry}", clone.describe_kind())];
        facts.extend(data);
        facts.extend(clone.problems.iter().map(Problem::describe));
        facts.extend(clone.describe_refusals().map(|refused| format!("the seal has refused {refused}")));
        facts.extend(clone.url.as_ref().map(|url| format!("it is at {url}, behind a password")));
        let made_at = format_job_time(clone.at, "UTC");
        facts.push(format!("it was made on {node} by {} at {made_at}", operator_name(&clone.by)));
        facts
    }
}

/// Begins the reasons with the facts of a clone. Whatever its services wait for follows from a lack of data.
pub(crate) fn add_clone(view: &ClusterView, clone: &CloneView, why: &mut Explanation) {
    let CloneView { name, original, .. } = clone;
    why.because.splice(..0, view.list_clone_facts(clone));
    if clone.stage != ClonePhase::Open {
        return;
    }
    if clone.failure.is_some() {
        why.verdict = format!("{name} cannot start, because it has no data");
        let condition = format!("you run `quorate deploy --name {name} --data-from {original} --refresh`");
        let what = format!("{name} is made anew");
        // No choice of data gets past the failure.
        why.next = vec![NextStepView { what, when_ms: None, condition: Some(condition.into()) }];
    }
    let when_ms = Some(clone.expires.duration_since(view.at).0);
    why.next.push(NextStepView { what: format!("{name} is erased with its data"), when_ms, condition: None });
}

/// Explains a clone whose services are gone, so that no row speaks for it.
pub(crate) fn explain_empty_clone(view: &ClusterView, name: &str) -> Option<Explanation> {
    let clone = view.find_clone(name)?;
    if view.list_specs().any(|spec| spec.group.as_ref() == Some(&clone.name)) {
        return None;
    }
    Some(Explanation {
        subject: format!("clone {name}"),
        verdict: format!("{name} has no services, and {}", clone.describe_end(view.at)),
        because: view.list_clone_facts(clone),
        evidence: Vec::new(),
        next: Vec::new(),
    })
}

/// Adds what a project has to do with clones: that it is one, or which ones it has.
pub(crate) fn add_project_clones(view: &ClusterView, project: &GroupName, why: &mut Explanation) {
    if let Some(clone) = view.find_clone(project.as_str()) {
        return add_clone(view, clone, why);
    }
    let own = view.cluster.clones.iter().filter(|clone| clone.original == *project);
    why.because.extend(own.map(|clone| format!("its clone {} {}", clone.name, clone.describe_end(view.at))));
}
