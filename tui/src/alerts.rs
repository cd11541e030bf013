//! Tracks the nodes, services and jobs that need attention, and folds them by cause for the count in the title and for
//! the list of alerts.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::text::clean_line;
use quorate_status::Trouble;
use quorate_status::rollouts::explain_failed_deploy;
use quorate_view::delta::changed_rows;
use quorate_view::{ClusterView, Problem, ProblemKind, ProblemSubject, ServiceView, Severity};

use crate::app::App;
use crate::commands::UiCommand;
use crate::popup_state::picker::{PickedAction, Picker, PickerChoice};
use crate::rows::{RowSubject, nodes};
use crate::subjects::subject_picker;

/// The columns that a row of the picker needs besides its sentence.
const PICKER_MARGIN: usize = 20;

impl App {
    /// Updates the alerts after the view and its situation have changed.
    pub(crate) fn refresh_alerts(&mut self, before: Option<&ClusterView>, view: &ClusterView) {
        let is_troubled = |service: &ServiceView| {
            service.verdict.level >= Severity::Warning
                || service.rollout.as_ref().is_some_and(|rollout| rollout.rollback.is_some())
        };
        for (name, service) in changed_rows(before.map(|old| &old.services), &view.services) {
            if service.filter(|service| !service.spec.is_of_clone()).is_some_and(is_troubled) {
                self.troubled_services.insert(name.clone());
            } else {
                self.troubled_services.remove(name);
            }
        }
        let of_nodes = self.situation.problems().iter().filter_map(|problem| match &problem.subject {
            ProblemSubject::Node(node) if is_shown_by_node(problem) => Some(node),
            _ => None,
        });
        let mut nodes: BTreeSet<&NodeId> = of_nodes.collect();
        // A missing quorum is one problem, which the nodes that it affects stand for.
        if !view.standing.quorum {
            let affected = view.nodes.values().filter(|node| nodes::alert_level(node) >= Severity::Warning);
            nodes.extend(affected.map(|node| &node.name));
        }
        self.alerts = nodes.into_iter().cloned().map(RowSubject::Node).collect();
        self.failed_deploys.clear();
        for service in self.troubled_services.iter().filter_map(|name| view.services.get(name)) {
            let has_failed = explain_failed_deploy(view, service).is_some()
                && !self.dismissed_deploys.contains(&(service.name.clone(), service.version));
            if has_failed {
                self.failed_deploys.push(Arc::clone(service));
            }
            if service.verdict.level >= Severity::Warning {
                self.alerts.push(RowSubject::Service(service.name.clone()));
            }
        }
        let jobs = view
            .jobs
            .values()
            .filter(|job| job.verdict.level >= Severity::Warning && !job.spec.is_of_clone());
        self.alerts.extend(jobs.map(|job| RowSubject::Job(job.name.clone(), None)));
        self.alert_count = self.situation.troubles().len()
            + self.list_lone_alerts().len()
            + self.list_other_problems().count();
    }

    /// Lists the problems that the row of no node, service or job shows.
    fn list_other_problems(&self) -> impl Iterator<Item = &Problem> {
        self.situation.problems().iter().filter(|problem| match (&problem.subject, &problem.kind) {
            (ProblemSubject::Node(node), ProblemKind::Engine) => {
                self.situation.troubles().iter().all(|trouble| trouble.cause.node() != Some(node))
            }
            (ProblemSubject::Node(_), _) => !is_shown_by_node(problem),
            (ProblemSubject::Service(name), _) => !self.troubled_services.contains(name),
            (ProblemSubject::Job(_), _) => false,
            (_, ProblemKind::NoQuorum | ProblemKind::Split | ProblemKind::Unspecified) => {
                self.alerts.is_empty()
            }
            _ => true,
        })
    }

    /// Lists the alerts that belong to no trouble, either as its cause or as one of its services.
    fn list_lone_alerts(&self) -> Vec<RowSubject> {
        let troubles = self.situation.troubles();
        let causes: BTreeSet<&NodeId> = troubles.iter().filter_map(|trouble| trouble.cause.node()).collect();
        let services: BTreeSet<&ServiceName> =
            troubles.iter().flat_map(|trouble| &trouble.services).collect();
        let is_lone = |subject: &&RowSubject| match subject {
            RowSubject::Node(node) => !causes.contains(node),
            RowSubject::Service(name) => !services.contains(name),
            _ => true,
        };
        self.alerts.iter().filter(is_lone).cloned().collect()
    }
}

fn is_shown_by_node(problem: &Problem) -> bool {
    matches!(problem.kind, ProblemKind::NodeSuspect | ProblemKind::NodeLost | ProblemKind::Disk)
}

/// Creates the list of alerts, worst first, with one row for each cause.
pub(crate) fn alert_picker(app: &App) -> Picker {
    let mut picker = subject_picker(app, "ALERTS".to_owned(), UiCommand::Why, &app.list_lone_alerts());
    let troubles = app.situation.troubles().iter().filter_map(|trouble| trouble_choice(app, trouble));
    picker.choices.splice(0..0, troubles);
    picker.choices.extend(app.list_other_problems().map(problem_choice));
    picker.choices.sort_by_key(|choice| Reverse(choice.level));
    picker
}

fn problem_choice(problem: &Problem) -> PickerChoice {
    let explain = |subject| PickedAction::Run(UiCommand::Why, subject);
    let (name, action) = match &problem.subject {
        ProblemSubject::Node(node) => (node.to_string(), explain(RowSubject::Node(node.clone()))),
        ProblemSubject::Service(name) => (name.to_string(), explain(RowSubject::Service(name.clone()))),
        ProblemSubject::Operation(id) => (id.to_string(), explain(RowSubject::Operation(*id))),
        _ => ("cluster".to_owned(), PickedAction::ExplainCluster),
    };
    PickerChoice { name, level: problem.level, text: clean_line(&problem.cause), action }
}

fn trouble_choice(app: &App, trouble: &Trouble) -> Option<PickerChoice> {
    let node = trouble.cause.node();
    let services = trouble.services.iter().cloned().map(RowSubject::Service);
    let subjects: Vec<RowSubject> = node.cloned().map(RowSubject::Node).into_iter().chain(services).collect();
    if subjects.len() == 1 {
        return subject_picker(app, String::new(), UiCommand::Why, &subjects).choices.pop();
    }
    let room = usize::from(app.size.0).saturating_sub(PICKER_MARGIN);
    Some(PickerChoice {
        name: node.map_or_else(|| "cluster".to_owned(), ToString::to_string),
        level: trouble.level,
        text: trouble.sentence().fit(room).to_owned(),
        action: PickedAction::ListAlerts(subjects),
    })
}
