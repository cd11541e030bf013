//! Groups the problems of a view into topics. The worst topic gets the three status lines, and the others are counted.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::ids::ServiceName;
use quorate_model::units::{Millis, WallMs};
use quorate_state::Act;
use quorate_state::plan_report::{Decision, Question};
use quorate_view::{
    ClusterView, NodeView, Outlook, Problem, ProblemKind, ProblemSubject, ProjectReleaseView, Severity,
    VerdictWord, find_problems_among, find_silence, list_rollbacks,
};

use crate::damage::Damage;
use crate::decisions::find_for_service;
use crate::fitted_text::{FittedText, forms};
use crate::narrator::{Narrator, StatusLines};
use crate::notable_nodes::list_notable_nodes;
use crate::phrases::count_noun;
use crate::remedy::{Remedy, RemedyInput, Voice};
use crate::service_index::ServiceIndex;
use crate::topics::calm::{InstanceTotals, word_verdict};
use crate::topics::hosts::{HostTopic, list_disk_topics, list_engine_topics, list_other_topics};
use crate::topics::quorum::QuorumTopic;
use crate::topics::releases::holds_release;
use crate::topics::services::{ServiceTopic, lacks_primary};
use crate::topics::silence::SilentNodes;
use crate::topics::work::{WorkTopic, find_failed_rollouts, find_notice, list_shutdowns, list_stuck_drains};
use crate::trouble::{Trouble, TroubleCause, fold_troubles, runs_twice};

/// The lines name only a few of many silent nodes.
const MAX_ACTS: usize = 16;
/// How long the lines tell of a deploy that was rolled back. `why` does so until the next deploy.
const ROLLBACK_NOTICE: Millis = Millis(60_000);

/// What matters in one view. It is found once for each view, and worded for each frame.
#[derive(Debug, Clone)]
pub struct Situation {
    level: Severity,
    topic: StatusTopic,
    /// The number of other topics that are warnings or worse.
    more_alerts: usize,
    problems: Vec<Problem>,
    troubles: Vec<Trouble>,
    remedies: Vec<Remedy>,
    acts: Vec<Act>,
    index: ServiceIndex,
    leading_decision: Option<Arc<Decision>>,
    more_decisions: usize,
}

#[derive(Debug, Clone)]
enum StatusTopic {
    Quorum(Box<QuorumTopic>),
    Silence(Box<SilentNodes>),
    Host(HostTopic),
    Service(ServiceTopic),
    Work(WorkTopic),
    Calm(InstanceTotals),
}

impl StatusTopic {
    /// Returns the question on which the lines advise. The view need not have a decision about it.
    fn find_question(&self, view: &ClusterView) -> Option<Question> {
        match self {
            Self::Quorum(topic) => topic.find_question(),
            Self::Silence(topic) => topic.find_question(view),
            Self::Service(ServiceTopic::Election(name)) => Some(Question::Election { service: name.clone() }),
            Self::Service(ServiceTopic::Single(name)) => Some(find_for_service(view, name)?.question.clone()),
            Self::Work(WorkTopic::StuckDrain(node, operation)) => {
                Some(Question::StuckDrain { node: node.clone(), operation: *operation })
            }
            Self::Work(WorkTopic::FailedRollout(name, _)) => {
                Some(Question::FailedRollout { service: name.clone() })
            }
            Self::Work(WorkTopic::FailedRelease(project)) => {
                let failure = view.find_project_release(project)?.failure.as_ref()?;
                Some(Question::FailedRollout { service: failure.service.clone() })
            }
            Self::Host(_) | Self::Service(_) | Self::Work(_) | Self::Calm(_) => None,
        }
    }
}

/// The situation before the first view.
impl Default for Situation {
    fn default() -> Self {
        Self {
            level: Severity::Warning,
            topic: StatusTopic::Calm(InstanceTotals::default()),
            more_alerts: 0,
            problems: Vec::new(),
            troubles: Vec::new(),
            leading_decision: None,
            more_decisions: 0,
            index: ServiceIndex::default(),
            remedies: Vec::new(),
            acts: Vec::new(),
        }
    }
}

impl Situation {
    pub fn of(view: &ClusterView) -> Self {
        Self::default().find_next(view)
    }

    /// Finds the situation in a later view. Only the services that have changed since this one are read.
    #[must_use]
    pub fn find_next(&self, view: &ClusterView) -> Self {
        let mut index = self.index.clone();
        index.follow_view(view);
        let problems = find_problems_among(view, &mut index.list_notable());
        let troubles = fold_troubles(view, &index);
        let nodes = list_notable_nodes(view);
        let mut topics = list_topics(view, &problems, &nodes, &troubles).into_iter();
        let find_work = || find_notice(view, &nodes, &index).or_else(|| find_rollback(view, &index));
        let (level, topic) = topics.next().unwrap_or_else(|| match find_work() {
            Some(work) => (Severity::Notice, StatusTopic::Work(work)),
            None => (Severity::Ok, StatusTopic::Calm(index.totals)),
        });
        let question = topic.find_question(view);
        let asked = view.decisions.iter().find(|decision| Some(&decision.question) == question.as_ref());
        let leading = asked.or(view.decisions.first());
        let mut situation = Self {
            leading_decision: leading.cloned(),
            more_decisions: leading.map_or(0, |leading| count_other_decisions(view, leading)),
            // The lines are never calmer than the verdict, which scripts and notifications go by.
            level: level.max(view.verdict.level).max(if problems.is_empty() {
                Severity::Ok
            } else {
                Severity::Warning
            }),
            topic,
            more_alerts: topics.filter(|(level, _)| *level >= Severity::Warning).count(),
            problems,
            troubles,
            index,
            remedies: Vec::new(),
            acts: Vec::new(),
        };
        // Wording the lines once is the only way to list their remedies that cannot disagree with them.
        let recorder = RecordingVoice::default();
        situation.word_lines(view, None, 0, &recorder);
        situation.remedies = recorder.remedies.into_inner();
        situation.acts = recorder.acts.into_inner();
        situation
    }

    /// The problems of the view, most severe first.
    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }

    /// The services that need attention, folded by cause. The worst comes first.
    pub fn troubles(&self) -> &[Trouble] {
        &self.troubles
    }

    /// The remedies that the lines name.
    pub fn remedies(&self) -> &[Remedy] {
        &self.remedies
    }

    /// The changes that the lines advise, as alternatives.
    pub fn acts(&self) -> &[Act] {
        &self.acts
    }

    /// The decision on which the lines advise, or else the most urgent one.
    pub fn leading_decision(&self) -> Option<&Decision> {
        self.leading_decision.as_deref()
    }

    /// The number of decisions about other instances than those of the leading one.
    pub fn more_decisions(&self) -> usize {
        self.more_decisions
    }

    /// `view` is the one that the situation was found in, and `age_ms` is its age.
    pub fn word_lines(
        &self,
        view: &ClusterView,
        outlook: Option<&Outlook>,
        age_ms: u64,
        voice: &dyn Voice,
    ) -> StatusLines {
        let narrator = Narrator { view, outlook, age_ms, voice, level: self.level };
        let lines = match &self.topic {
            StatusTopic::Quorum(topic) => Some(topic.word(&narrator)),
            StatusTopic::Silence(topic) => Some(topic.word(&narrator)),
            StatusTopic::Host(topic) => topic.word(&narrator),
            StatusTopic::Service(topic) => topic.word(&narrator),
            StatusTopic::Work(topic) => topic.word(&narrator),
            StatusTopic::Calm(totals) => Some(totals.word(&narrator)),
        };
        let mut lines = lines.unwrap_or_else(|| word_verdict(&narrator));
        lines.happened = lines.happened.ending_in(&self.count_more_alerts(voice));
        let silenced = self.problems.iter().filter(|problem| find_silence(view, &problem.key).is_some());
        let count = BTreeSet::from_iter(silenced.map(|problem| &problem.key)).len();
        if count > 0 {
            let alerts = count_noun(count, "alert");
            lines.cost = lines.cost.ending_in(&forms!["{alerts} silenced.", "{count} silenced"]);
        }
        lines
    }

    fn count_more_alerts(&self, voice: &dyn Voice) -> FittedText {
        let count = self.more_alerts;
        if count == 0 {
            return FittedText::default();
        }
        let alerts = count_noun(count, "more alert");
        let instruction = voice.find_input(&Remedy::ShowAlerts).map(|input| input.to_instruction());
        FittedText::new(instruction.map(|instruction| format!("{alerts}: {instruction}")))
            .or(forms!["{alerts}.", "+{count} more"])
    }
}

fn find_rollback(view: &ClusterView, index: &ServiceIndex) -> Option<WorkTopic> {
    let newest = list_rollbacks(view, &mut index.list_notable()).into_iter().max_by_key(|it| it.since)?;
    if view.at.duration_since(newest.since?) >= ROLLBACK_NOTICE {
        return None;
    }
    match (view.find_failed_release(&newest), &newest.subject) {
        (Some(release), _) => Some(WorkTopic::FailedRelease(release.project.clone())),
        (None, ProblemSubject::Service(name)) => Some(WorkTopic::RolledBack(name.clone())),
        (None, _) => None,
    }
}

fn count_other_decisions(view: &ClusterView, leading: &Decision) -> usize {
    let mut seen: BTreeSet<&str> = list_slots(leading).collect();
    let mut count = 0;
    for decision in view.decisions.iter().filter(|decision| decision.question != leading.question) {
        let known = seen.len();
        seen.extend(list_slots(decision));
        count += usize::from(seen.len() > known || list_slots(decision).next().is_none());
    }
    count
}

fn list_slots(decision: &Decision) -> impl Iterator<Item = &str> {
    decision.choices.iter().take(1).flat_map(|choice| &choice.outcomes).map(|outcome| outcome.slot.as_str())
}

/// Lists the topics, the worst first. Among equals, a cause comes before what it causes.
fn list_topics(
    view: &ClusterView,
    problems: &[Problem],
    nodes: &[&NodeView],
    troubles: &[Trouble],
) -> Vec<(Severity, StatusTopic)> {
    let shutdowns = list_shutdowns(view, nodes, troubles)
        .into_iter()
        .map(|(level, topic)| (level, StatusTopic::Work(topic)));
    if problems.is_empty() {
        return shutdowns.collect();
    }
    let of_host = |(level, topic): (Severity, HostTopic)| (level, StatusTopic::Host(topic));
    let mut topics: Vec<(Severity, StatusTopic)> = Vec::new();
    // Without a quorum, nothing is certain but the disks.
    if let Some(quorum) = QuorumTopic::find(view) {
        topics.extend(list_disk_topics(view, problems).map(of_host));
        topics.sort_by_key(|(level, _)| Reverse(*level));
        if view.verdict.word != VerdictWord::CannotWrite || topics.is_empty() {
            topics.insert(0, (quorum.level(), StatusTopic::Quorum(Box::new(quorum))));
        }
        return topics;
    }
    let silence = SilentNodes::find(view, nodes, troubles);
    let needs_operator = silence.as_ref().is_some_and(SilentNodes::needs_operator);
    let down = troubles.iter().flat_map(|trouble| &trouble.services[..trouble.down]);
    let electing: Vec<&ServiceName> =
        down.filter(|name| view.services.get(*name).is_some_and(|it| lacks_primary(it))).collect();
    let silence = silence.filter(|it| needs_operator || !it.is_told_by_elections(view, &electing));
    topics.extend(silence.map(|it| (it.level(), StatusTopic::Silence(Box::new(it)))));
    let elections = electing
        .iter()
        .map(|name| (Severity::Critical, StatusTopic::Service(ServiceTopic::Election((*name).clone()))));
    // An election names the nodes that it waits for, and so says more than their loss does.
    let position = usize::from(needs_operator);
    topics.splice(position..position, elections);
    topics.extend(
        list_disk_topics(view, problems).chain(list_engine_topics(view, problems, troubles)).map(of_host),
    );
    topics.extend(shutdowns);
    let of_release =
        |release: &ProjectReleaseView| StatusTopic::Work(WorkTopic::FailedRelease(release.project.clone()));
    for release in view.list_production_releases().filter(|release| release.is_held()) {
        let culprit = release.failure.as_ref().and_then(|failure| view.services.get(&failure.service));
        let level = culprit.map_or(Severity::Warning, |it| it.verdict.level.max(Severity::Warning));
        topics.push((level, of_release(release)));
    }
    let failed_rollouts = find_failed_rollouts(view);
    for (name, operation) in &failed_rollouts {
        let level =
            view.services.get(name).map_or(Severity::Warning, |it| it.verdict.level.max(Severity::Warning));
        topics.push((level, StatusTopic::Work(WorkTopic::FailedRollout(name.clone(), *operation))));
    }
    topics.extend(
        list_stuck_drains(view).into_iter().map(|topic| (Severity::Warning, StatusTopic::Work(topic))),
    );
    let has_own_topic = |name: &ServiceName| {
        failed_rollouts.contains_key(name) || electing.contains(&name) || holds_release(view, name)
    };
    for trouble in troubles.iter().filter(|trouble| !trouble.services.iter().all(has_own_topic)) {
        topics.extend(
            find_service_topic(view, trouble).map(|topic| (trouble.level, StatusTopic::Service(topic))),
        );
    }
    topics.extend(list_other_topics(view, problems).into_iter().map(of_host));
    for problem in problems {
        if let ProblemSubject::Job(name) = &problem.subject {
            topics.push((problem.level, StatusTopic::Service(ServiceTopic::Job(name.clone()))));
        }
    }
    // An outage can be waited out, but a second copy of an exclusive service may damage data for as long as it runs.
    let is_second_copy = |topic: &StatusTopic| match topic {
        StatusTopic::Service(ServiceTopic::Single(name)) => {
            view.services.get(name).is_some_and(|it| runs_twice(it))
        }
        _ => false,
    };
    topics.sort_by_key(|(level, topic)| Reverse((*level, is_second_copy(topic))));
    // The wait for hosts is the reason why the services of a rebuilt cluster are down.
    if let Some(wait) = problems.iter().find(|problem| problem.kind == ProblemKind::AwaitedHosts) {
        topics.insert(0, (wait.level, StatusTopic::Host(HostTopic::Plain(Box::new(wait.clone())))));
    }
    // An open recovery is the reason why nodes are lost and services wait.
    if problems.iter().any(|problem| problem.kind == ProblemKind::Recovery) {
        topics.insert(0, (Severity::Warning, StatusTopic::Host(HostTopic::Recovery)));
    }
    topics
}

/// Returns `None` for a trouble that belongs to the topic of its node or engine.
fn find_service_topic(view: &ClusterView, trouble: &Trouble) -> Option<ServiceTopic> {
    let damage = || Damage::of(view, [trouble]);
    match &trouble.cause {
        TroubleCause::NoQuorum | TroubleCause::SilentNode(_) | TroubleCause::StoppedEngine(..) => None,
        TroubleCause::SilentGuard(node) => Some(ServiceTopic::SilentGuard(node.clone(), damage())),
        TroubleCause::FailingOn(node) => Some(ServiceTopic::FailingOn(node.clone(), damage())),
        TroubleCause::NoRoom => Some(ServiceTopic::NoRoom(damage())),
        TroubleCause::Restarting => Some(ServiceTopic::Restarting(damage())),
        TroubleCause::Service(name) => Some(ServiceTopic::Single(name.clone())),
    }
}

/// Offers every remedy, and notes which ones were asked for.
#[derive(Default)]
struct RecordingVoice {
    remedies: RefCell<Vec<Remedy>>,
    acts: RefCell<Vec<Act>>,
}

impl Voice for RecordingVoice {
    fn find_input(&self, remedy: &Remedy) -> Option<RemedyInput> {
        if let Some(act) = remedy.to_act() {
            self.note_act(&act);
        }
        let mut remedies = self.remedies.borrow_mut();
        if !remedies.contains(remedy) {
            remedies.push(remedy.clone());
        }
        Some(RemedyInput::Key(String::new()))
    }

    fn note_act(&self, act: &Act) {
        let mut acts = self.acts.borrow_mut();
        if acts.len() < MAX_ACTS && !acts.contains(act) {
            acts.push(act.clone());
        }
    }

    fn format_clock(&self, _: WallMs) -> String {
        String::new()
    }
}
