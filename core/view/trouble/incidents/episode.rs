//! One problem as a node records it, with what is needed to find its cause later.

use quorate_model::event_kinds::{EventKind, EventSubject};
use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::observation::ExitKind;
use quorate_model::units::{Millis, WallMs};
use quorate_state::event::Severity;
use serde::{Deserialize, Serialize};

use super::own_names::{cut_sentence, cut_text, find_own_name};
use crate::model::cluster::{ClusterView, InstanceState, ServiceView};
use crate::trouble::problem::{Problem, ProblemKind, ProblemSubject};
use crate::trouble::serving::{find_service, is_serving, list_instances};
use crate::trouble::spans::TimeSpan;
use crate::wording::phrases::{join_some, join_with_and};

const RECENT_EXIT: Millis = Millis(5_000);
/// A restart of the node loses at most this much of the downtime of a name.
const STORED_STEP: Millis = Millis(10_000);
/// For an episode whose end this node has not seen.
const MAX_OVERHANG: Millis = Millis(1_000);
pub(super) const MAX_HOSTS: usize = 8;
const MAX_RELATED: usize = 3;
const MAX_OUTPUT_BYTES: usize = 160;
pub(super) const NO_QUORUM: &str = "The cluster had no quorum";

/// How much the sentence of a cause explains, from least to most.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum CauseDetail {
    /// It only says what visitors had.
    Symptom,
    /// The service did not serve, and no view had a problem with that.
    Pause,
    #[default]
    Problem,
    /// It also has the program's last words.
    Output,
}

/// A problem, for as long as it was seen without a break. Every outage of a service has the kind `Down`, and
/// `NoWrites` stands for a working primary that stops its clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Episode {
    pub subject: ProblemSubject,
    pub kind: ProblemKind,
    pub level: Severity,
    pub cause: String,
    #[serde(default)]
    pub detail: CauseDetail,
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
    /// For a service: its program has exited with an error of its own.
    #[serde(default)]
    pub has_own_error: bool,
    /// For the trouble of a host name: its length, weighted by the share of the requests that failed.
    #[serde(default)]
    pub failed_ms: Millis,
    pub span: TimeSpan,
    pub is_open: bool,
}

impl Episode {
    /// Returns a critical episode that has ended.
    pub(super) fn new(subject: ProblemSubject, kind: ProblemKind, cause: String, span: TimeSpan) -> Self {
        Self {
            subject,
            kind,
            level: Severity::Critical,
            cause,
            detail: CauseDetail::Problem,
            count: None,
            hosts: Vec::new(),
            related: Vec::new(),
            deployed_at: None,
            has_member_failed: false,
            has_own_error: false,
            failed_ms: Millis(0),
            span,
            is_open: false,
        }
    }

    /// Takes the cause from another sighting, if that explains more. A crash is often seen before its output.
    pub(super) fn improve_cause(&mut self, other: &Self) {
        self.has_own_error |= other.has_own_error;
        if other.detail > self.detail {
            self.cause.clone_from(&other.cause);
            self.detail = other.detail;
            self.has_member_failed |= other.has_member_failed;
        }
    }

    /// The trouble of a name may have been recorded up to a restart of the node, or up to a few answers by chance.
    pub(super) fn begin_after(mut self, earlier: Option<&Self>) -> Self {
        let Some(earlier) = earlier.filter(|it| self.kind.is_of_site() && it.span.until > self.span.from)
        else {
            return self;
        };
        let whole = self.clone();
        let from = earlier.span.until.min(whole.span.until);
        self.span = TimeSpan { from, until: from };
        self.failed_ms = Millis(0);
        self.continue_until(&whole);
        self
    }

    /// Takes the end from a later sighting. Returns true if the downtime has grown by more than time alone tells.
    pub(super) fn continue_until(&mut self, later: &Self) -> bool {
        let added = later.span.until.duration_since(self.span.until);
        let weighted = u128::from(added.0) * u128::from(later.failed_ms.0);
        let share = weighted.checked_div(u128::from(later.span.length().0)).unwrap_or(0) as u64;
        let steps_before = self.failed_ms.0 / STORED_STEP.0;
        self.failed_ms = self.failed_ms + Millis(share);
        self.span.until = self.span.until.max(later.span.until);
        self.failed_ms.0 / STORED_STEP.0 > steps_before
    }

    pub(super) fn service(&self) -> Option<&ServiceName> {
        if let ProblemSubject::Service(name) = &self.subject { Some(name) } else { None }
    }

    pub(super) fn is_outage(&self) -> bool {
        self.is_downtime() || self.fails_requests()
    }

    pub(super) fn identify(&self) -> (&ProblemSubject, &str, Severity) {
        // The trouble of a name changes its level with its share, and must not be counted from its beginning again.
        (
            &self.subject,
            self.kind.as_str(),
            if self.kind.is_of_site() { Severity::Warning } else { self.level },
        )
    }

    /// True for a problem that is listed long after it happened, so that its end says nothing.
    pub(super) fn is_reminder(&self) -> bool {
        use ProblemKind as K;
        matches!(self.kind, K::FailedDeploy | K::SuspectChange | K::RepeatedExits | K::Alarm)
    }

    pub(super) fn is_absence(&self) -> bool {
        self.kind.is_absence()
    }

    pub(super) fn is_downtime(&self) -> bool {
        self.kind == ProblemKind::Down || self.is_absence()
    }

    pub(super) fn fails_requests(&self) -> bool {
        matches!(self.kind, ProblemKind::NoAnswer | ProblemKind::NoWrites)
    }

    /// Lists its own service and the related ones.
    pub(super) fn list_services(&self) -> impl Iterator<Item = &ServiceName> {
        self.service().into_iter().chain(&self.related)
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
        (ProblemKind::NoQuorum, _) => NO_QUORUM.to_owned(),
        (ProblemKind::NodeLost, ProblemSubject::Node(node)) => format!("{node} was lost"),
        (ProblemKind::NodeSuspect, ProblemSubject::Node(node)) => format!("{node} did not answer"),
        _ => problem.cause.clone(),
    };
    let span = TimeSpan { from: view.at, until: view.at };
    Episode {
        level: problem.level,
        count: problem.count,
        is_open: true,
        ..Episode::new(problem.subject.clone(), problem.kind.clone(), cut_sentence(&cause), span)
    }
}

/// True for tasks and summaries, which are no events.
pub(super) fn is_chore(kind: &ProblemKind) -> bool {
    use ProblemKind as K;
    matches!(kind, K::Displaced | K::ExpiringToken | K::Notify | K::Receiver | K::UnfitStandby | K::Recurring)
}

/// Gives an episode the times of its problem. A chore is not recorded.
pub(super) fn date_episode(view: &ClusterView, problem: &Problem, mut episode: Episode) -> Option<Episode> {
    episode.span.from = problem.since.unwrap_or(view.at).min(view.at);
    if episode.is_reminder() && episode.count.is_none() {
        episode.span.until = episode.span.from;
    }
    let mut sites = find_service(view, &episode.subject).into_iter().flat_map(|service| &service.sites);
    if let Some(site) =
        sites.find(|site| problem.kind.is_of_site() && problem.item.as_ref() == Some(&site.name))
    {
        if problem.kind == ProblemKind::FailedRequests {
            episode.span.until = site.last_failure.unwrap_or(view.at).clamp(episode.span.from, view.at);
        }
        episode.failed_ms = Millis(
            episode.span.length().0
                * u64::from(site.failed_percent.filter(|_| !site.may_be_scan).unwrap_or(0))
                / 100,
        );
    }
    (!is_chore(&episode.kind)).then_some(episode)
}

/// Returns the end that the view's record has for an episode that is no longer present.
pub(super) fn date_end(view: &ClusterView, episode: &Episode) -> WallMs {
    let log = &view.problem_log;
    let outage =
        episode.service().filter(|_| episode.is_outage()).and_then(|name| log.find_ended_outage(name));
    let recorded = outage.map(|outage| outage.span.until).or_else(|| {
        log.find_end(|problem| {
            problem.subject == episode.subject && problem.kind == episode.kind && !episode.is_outage()
        })
    });
    // An episode also ends when its level changes, or when this node loses sight of the cluster.
    let is_own = |end: &WallMs| *end > episode.span.from && (outage.is_some() || *end >= episode.span.until);
    recorded.filter(is_own).unwrap_or(episode.span.until + MAX_OVERHANG).min(view.at)
}

pub(super) fn list_related(view: &ClusterView, service: &ServiceView) -> Vec<ServiceName> {
    let related = service.spec.stack_owner().into_iter().chain(service.relations.own.required());
    related.take(MAX_RELATED).map(|name| find_own_name(view, name)).collect()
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
    let mut episode = Episode {
        subject: ProblemSubject::Service(service.name.clone()),
        hosts: service.nodes.iter().take(MAX_HOSTS).cloned().collect(),
        related: list_related(view, service),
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
    let is_reminder = episode.is_reminder();
    // The codes from 125 on come from an engine, a shell or a signal.
    episode.has_own_error = list_instances(view, &service.name)
        .filter(|it| !is_serving(service, it) || is_reminder)
        .filter_map(|it| it.exit.as_ref())
        .any(|exit| exit.kind == ExitKind::Failed && matches!(exit.code, Some(1..=124)));
    // An exit code seldom says why.
    if matches!(
        problem.kind,
        ProblemKind::Down | ProblemKind::Degraded | ProblemKind::RepeatedExits | ProblemKind::SuspectChange
    ) && service.primary.is_none()
        && let Some(line) = list_instances(view, &service.name)
            .filter(|it| it.exit.as_ref().is_none_or(|exit| exit.kind == ExitKind::Failed))
            .filter(|it| !is_serving(service, it) || is_reminder)
            .find_map(|it| it.output.last())
    {
        episode.cause = format!("{}; its last output: {}", episode.cause, cut_text(line, MAX_OUTPUT_BYTES));
        episode.detail = CauseDetail::Output;
    }
    episode
}
