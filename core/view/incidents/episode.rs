//! One problem as a node records it, with what is needed to find its cause later.

use quorate_model::event_kinds::{EventKind, EventSubject};
use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::observation::ExitKind;
use quorate_model::units::{Millis, WallMs};
use quorate_state::event::Severity;
use serde::{Deserialize, Serialize};

use super::own_names::{cut_sentence, find_own_name};
use super::serving::list_instances;
use super::spans::TimeSpan;
use crate::model::{ClusterView, InstanceState, ServiceView};
use crate::problem::{Problem, ProblemKind, ProblemSubject};
use crate::wording::{join_some, join_with_and};

const RECENT_EXIT: Millis = Millis(5_000);
pub(super) const MAX_HOSTS: usize = 8;
const MAX_RELATED: usize = 3;

/// A problem, for as long as it was seen without a break. Every outage of a service has the kind `Down`, and
/// `NoWrites` stands for a working primary that stops its clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Episode {
    pub subject: ProblemSubject,
    pub kind: ProblemKind,
    pub level: Severity,
    pub cause: String,
    pub count: Option<u32>,
    /// For a service: the nodes of its instances at the start.
    pub hosts: Vec<NodeId>,
    /// For a service: its stack, and the services that it depends on.
    #[serde(default)]
    pub related: Vec<ServiceName>,
    /// For a service: when it was last changed.
    #[serde(default)]
    pub deployed_at: Option<WallMs>,
    /// For a database: one of its members had just failed.
    #[serde(default)]
    pub has_member_failed: bool,
    pub span: TimeSpan,
    pub is_open: bool,
}

impl Episode {
    pub(super) fn identify(&self) -> (&ProblemSubject, &str, Severity) {
        (&self.subject, self.kind.as_str(), self.level)
    }

    /// True for a problem that is listed long after it happened, so that its end says nothing.
    pub(super) fn is_reminder(&self) -> bool {
        use ProblemKind as K;
        matches!(self.kind, K::FailedDeploy | K::SuspectChange | K::RepeatedExits | K::Alarm)
    }

    pub(super) fn is_absence(&self) -> bool {
        matches!(self.kind, ProblemKind::NodeUnheard | ProblemKind::NodeSuspect | ProblemKind::NodeLost)
    }

    pub(super) fn is_downtime(&self) -> bool {
        self.kind == ProblemKind::Down || self.is_absence()
    }

    pub(super) fn fails_requests(&self) -> bool {
        matches!(self.kind, ProblemKind::NoAnswer | ProblemKind::NoWrites)
    }

    /// Lists its own service and the related ones.
    pub(super) fn list_services(&self) -> impl Iterator<Item = &ServiceName> {
        let own = if let ProblemSubject::Service(name) = &self.subject { Some(name) } else { None };
        own.into_iter().chain(&self.related)
    }

    pub(super) fn is_open_outage(&self) -> bool {
        self.is_open && self.kind == ProblemKind::Down
    }
}

pub(super) fn begin_episode(view: &ClusterView, problem: &Problem) -> Episode {
    // These problems are worded for one viewer at one moment.
    let cause = match (&problem.kind, &problem.subject) {
        (ProblemKind::Split, _) => {
            let sides = view.links.sides.iter().map(|side| format!("({})", join_some(&side.nodes)));
            format!("The network split into {}", join_with_and(sides))
        }
        (ProblemKind::NoQuorum, _) => "The cluster had no quorum".to_owned(),
        (ProblemKind::NodeLost, ProblemSubject::Node(node)) => format!("{node} was lost"),
        (ProblemKind::NodeSuspect, ProblemSubject::Node(node)) => format!("{node} did not answer"),
        _ => problem.cause.clone(),
    };
    Episode {
        subject: problem.subject.clone(),
        kind: problem.kind.clone(),
        level: problem.level,
        cause: cut_sentence(&cause),
        count: problem.count,
        hosts: Vec::new(),
        related: Vec::new(),
        deployed_at: None,
        has_member_failed: false,
        span: TimeSpan { from: view.at, until: view.at },
        is_open: true,
    }
}

/// A primary that exits is replaced at once, so only an event tells of it.
fn describe_failure<'a>(view: &'a ClusterView, service: &'a ServiceView) -> Option<&'a str> {
    let exit = view.events.iter().find(|event| {
        view.at.duration_since(event.at) < RECENT_EXIT
            && event.kind() == EventKind::RunEnded
            && event.level >= Severity::Warning
            && matches!(&event.subject, EventSubject::Slot(slot) if slot.service == service.name)
    });
    let failed = list_instances(view, &service.name).find(|it| it.state == InstanceState::Failed);
    failed.map(|it| it.why.verdict.as_str()).or(exit.map(|event| event.text.as_str()))
}

pub(super) fn begin_service_episode(view: &ClusterView, problem: &Problem, service: &ServiceView) -> Episode {
    let related = service.spec.stack_owner().into_iter().chain(service.relations.own.required());
    let mut episode = Episode {
        subject: ProblemSubject::Service(service.name.clone()),
        hosts: service.nodes.iter().take(MAX_HOSTS).cloned().collect(),
        related: related.take(MAX_RELATED).map(|name| find_own_name(view, name)).collect(),
        deployed_at: service.versions.first().map(|version| version.at),
        ..begin_episode(view, problem)
    };
    // The service's own sentence begins with a count of instances, which would push the cause out of a list.
    if matches!(problem.kind, ProblemKind::Down | ProblemKind::Degraded | ProblemKind::NoWrites)
        && let Some(failure) = describe_failure(view, service)
    {
        episode.cause = cut_sentence(failure);
        episode.has_member_failed = service.primary.is_some();
    }
    // An exit code seldom says why.
    if matches!(problem.kind, ProblemKind::Down | ProblemKind::Degraded | ProblemKind::RepeatedExits)
        && service.primary.is_none()
        && let Some(line) = list_instances(view, &service.name)
            .filter(|it| it.exit.as_ref().is_some_and(|exit| exit.kind == ExitKind::Failed))
            .filter(|it| it.state == InstanceState::Failed || problem.kind == ProblemKind::RepeatedExits)
            .find_map(|it| it.output.last())
    {
        episode.cause = cut_sentence(&format!("{}; its last output: {line}", episode.cause));
    }
    episode
}
