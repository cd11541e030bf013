//! One node's lasting record of the problems in its views, and of the times at which it could have seen any. It is stored
//! and sent as JSON, so a new field needs a default. The limits below keep it under 5 MiB.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::text::clean_line;
use quorate_model::units::{Millis, WallMs};
use quorate_state::event::Severity;
use serde::{Deserialize, Serialize};

use super::spans::TimeSpan;
use crate::model::{ClusterView, NodeState, ServiceView};
use crate::problem::{Problem, ProblemKind, ProblemSubject};
use crate::problems::find_problems;
use crate::wording::{join_some, join_with_and};
use crate::words::VerdictWord;

const MAX_EPISODES: usize = 2_000;
const MAX_OPEN: usize = 1_000;
/// The limit for each of changes, losses and observed spans.
const MAX_ENTRIES: usize = 1_000;
const MAX_SERVICES: usize = 5_000;
const MAX_HOSTS: usize = 8;
const MAX_TEXT_BYTES: usize = 300;
const MAX_NAME_BYTES: usize = 80;
/// A running node takes views more often than this.
const MAX_VIEW_GAP: Millis = Millis(90_000);
/// A problem is taken to have outlasted its last view by at most this, so that a node that looks seldom adds no downtime.
const MAX_OVERHANG: Millis = Millis(1_000);
const CLOSE_WATCH: Millis = Millis(600_000);
/// The death of a node shows within this time.
const MAX_BACKDATING: Millis = Millis(30_000);
/// A change this long before a problem may have caused it.
pub(super) const LEAD_TIME: Millis = Millis(600_000);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TroubleRecord {
    /// The time of the last view.
    pub(super) until: WallMs,
    /// When this node knew the state of the whole cluster.
    pub(super) observed: Vec<TimeSpan>,
    pub(super) is_observing: bool,
    pub(super) episodes: Vec<Episode>,
    pub(super) changes: Vec<RecordedChange>,
    pub(super) losses: Vec<LostWrites>,
    /// When each present service was first seen to run.
    pub(super) services: BTreeMap<ServiceName, WallMs>,
}

/// A problem, for as long as it was seen without a break. Every outage of a service has the kind `Down`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Episode {
    pub subject: ProblemSubject,
    pub kind: ProblemKind,
    pub level: Severity,
    pub cause: String,
    pub count: Option<u32>,
    /// For a service: the nodes of its instances at the start.
    pub hosts: Vec<NodeId>,
    pub span: TimeSpan,
    pub is_open: bool,
}

/// Something that an operator or the cluster did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedChange {
    pub at: WallMs,
    pub by: Option<String>,
    /// Named as in events.
    pub subject: String,
    pub what: String,
}

/// An instance continued without its newest data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostWrites {
    pub at: WallMs,
    pub service: ServiceName,
    pub instance: String,
    /// The longest span of writes that it lacked, if that is known.
    pub lost_ms: Option<Millis>,
    pub started_empty: bool,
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

    fn is_open_outage(&self) -> bool {
        self.is_open && self.kind == ProblemKind::Down
    }
}

impl TroubleRecord {
    /// Adds a view. Returns true if more has changed than the time, so that the record should be stored.
    pub fn add_view(&mut self, view: &ClusterView) -> bool {
        let problems = find_problems(view);
        let is_complete = knows_whole_cluster(view, &problems);
        // A node that is still joining has no quorum, and that is no trouble.
        if self.observed.is_empty() && !is_complete {
            return false;
        }
        if view.at < self.until || view.at.duration_since(self.until) > MAX_VIEW_GAP {
            self.interrupt(self.until);
        }
        let mut has_changed = self.is_observing != is_complete;
        has_changed |= is_complete && self.add_services(view);
        match self.observed.last_mut() {
            _ if !is_complete => {}
            Some(last) if self.is_observing => last.until = view.at,
            _ => self.observed.push(TimeSpan { from: view.at, until: view.at }),
        }
        self.is_observing = is_complete;
        self.until = view.at;
        let present = self.list_present(view, &problems);
        has_changed |= self.add_episodes(present);
        has_changed |= is_complete && self.add_consequences(view);
        self.drop_oldest();
        has_changed
    }

    /// Ends all that is open, because the node has seen nothing after `last_view_at`. That may be later than the record's
    /// own last view, since a record is not stored while only time passes.
    pub fn interrupt(&mut self, last_view_at: WallMs) {
        self.until = self.until.max(last_view_at);
        if std::mem::take(&mut self.is_observing)
            && let Some(last) = self.observed.last_mut()
        {
            last.until = self.until;
        }
        for episode in &mut self.episodes {
            if std::mem::take(&mut episode.is_open) && !episode.is_reminder() {
                episode.span.until = self.until;
            }
        }
    }

    /// True while a service is down, or a problem is so young that a late look would get its length badly wrong.
    pub fn awaits_end(&self) -> bool {
        let is_young =
            |known: &Episode| known.is_open && !known.is_reminder() && known.span.length() < CLOSE_WATCH;
        self.episodes.iter().any(|known| known.is_open_outage() || is_young(known))
    }

    fn list_present(&self, view: &ClusterView, problems: &[Problem]) -> Vec<Episode> {
        use ProblemKind as K;
        let mut present = Vec::new();
        // Silence just after a start notifies nobody, but after a failover it is a part of the outage.
        let recorded = problems.iter().filter(|problem| !problem.quiet || problem.kind == K::NoAnswer);
        let has_run =
            |row: &ServiceView| self.services.contains_key(&row.name) || self.services.len() == MAX_SERVICES;
        for problem in recorded.take(MAX_OPEN) {
            if !self.is_observing && !matches!(problem.kind, K::NoQuorum | K::NodeUnheard | K::Disk) {
                continue;
            }
            let episode = begin_episode(view, problem);
            let is_outage =
                find_service(view, &problem.subject).is_some_and(|row| is_down(row) && has_run(row));
            if is_outage {
                present.push(Episode {
                    kind: K::Down,
                    level: Severity::Critical,
                    count: None,
                    ..episode.clone()
                });
            }
            match problem.kind {
                // These are chores or summaries, and no events.
                K::Displaced | K::ExpiringToken | K::UnfitStandby | K::Recurring => {}
                _ if episode.is_reminder() => {
                    let from = problem.since.unwrap_or(view.at).min(view.at);
                    let until = if problem.count.is_some() { view.at } else { from };
                    present.push(Episode { span: TimeSpan { from, until }, ..episode });
                }
                _ if is_outage => {}
                K::Down => present.push(Episode { kind: K::Degraded, ..episode }),
                _ => present.push(episode),
            }
        }
        // A start is no problem, but an outage lasts until that start is over.
        let outages = self.episodes.iter().filter(|known| self.is_observing && known.is_open_outage());
        present
            .extend(outages.filter(|known| find_service(view, &known.subject).is_some_and(is_down)).cloned());
        present.truncate(MAX_OPEN);
        for episode in present.iter_mut().filter(|episode| !episode.is_reminder()) {
            let silent_since = match &episode.subject {
                ProblemSubject::Node(node) if episode.is_absence() => self.find_silence(view, node),
                _ => episode.hosts.iter().filter_map(|node| self.find_silence(view, node)).max(),
            };
            episode.span.from = silent_since.unwrap_or(view.at);
        }
        present
    }

    /// Returns when a node fell silent, if it has just done so. Its instances have probably been gone since then.
    fn find_silence(&self, view: &ClusterView, name: &NodeId) -> Option<WallMs> {
        let node = view.nodes.get(name).filter(|node| node.state != NodeState::Alive || !node.observed)?;
        let subject = ProblemSubject::Node(name.clone());
        // A new leader has never heard its predecessor, but this node may have noted when it lost contact.
        let noted = self.episodes.iter().filter(|known| known.is_absence() && known.subject == subject);
        let noted = noted.map(|known| known.span.from).max();
        let heard = node.heard_ms.map(|age| view.at - Millis(age));
        heard.or(noted).filter(|since| *since <= view.at && view.at.duration_since(*since) <= MAX_BACKDATING)
    }

    fn add_episodes(&mut self, present: Vec<Episode>) -> bool {
        let mut has_changed = false;
        let mut lasting = BTreeSet::new();
        for episode in present {
            let position = self.episodes.iter().rposition(|known| {
                (known.is_open || (known.is_reminder() && known.span.from == episode.span.from))
                    && known.identify() == episode.identify()
            });
            lasting.insert(position.unwrap_or(self.episodes.len()));
            let Some(position) = position else {
                self.episodes.push(episode);
                has_changed = true;
                continue;
            };
            let known = &mut self.episodes[position];
            known.is_open = true;
            if !known.is_reminder() {
                known.span.until = self.until;
            } else if episode.count > known.count {
                *known = Episode { span: TimeSpan { from: known.span.from, until: self.until }, ..episode };
                has_changed = true;
            }
        }
        for (position, known) in self.episodes.iter_mut().enumerate() {
            if known.is_open && !lasting.contains(&position) {
                known.is_open = false;
                known.span.until = self.until.min(known.span.until + MAX_OVERHANG);
                has_changed = true;
            }
        }
        has_changed
    }

    fn add_services(&mut self, view: &ClusterView) -> bool {
        // A first start is no outage. Whatever is older than this record may have run before.
        let has_run = |row: &ServiceView| {
            self.observed.is_empty() || self.services.contains_key(&row.name) || !is_down(row)
        };
        let names =
            || view.services.values().filter(|row| has_run(row)).map(|row| &row.name).take(MAX_SERVICES);
        if self.services.keys().eq(names()) {
            return false;
        }
        self.services =
            names().map(|name| (name.clone(), self.services.get(name).copied().unwrap_or(view.at))).collect();
        true
    }

    /// Notes the changes and the losses of writes around recent trouble.
    fn add_consequences(&mut self, view: &ClusterView) -> bool {
        let recent =
            self.episodes.iter().filter(|known| view.at.duration_since(known.span.until) < MAX_VIEW_GAP);
        let Some(since) = recent.map(|known| known.span.from - LEAD_TIME).min() else { return false };
        let mut changes = BTreeMap::new();
        for change in view.changes.iter().filter(|change| change.at >= since) {
            let separator = if change.outcome.is_empty() { "" } else { ": " };
            let recorded = RecordedChange {
                at: change.at,
                by: change.by.as_deref().map(|by| cut_text(by, MAX_NAME_BYTES)),
                subject: cut_text(&change.subject, MAX_NAME_BYTES),
                what: cut_text(&format!("{}{separator}{}", change.what, change.outcome), MAX_TEXT_BYTES),
            };
            changes.insert((change.at, &change.subject), recorded);
        }
        let mut has_changed = false;
        for change in changes.into_values() {
            if !self.changes.contains(&change) {
                self.changes.retain(|known| known.at != change.at || known.subject != change.subject);
                self.changes.push(change);
                has_changed = true;
            }
        }
        for data in view.data.values() {
            for displaced in data.displaced.iter().filter(|displaced| displaced.at >= since) {
                if !self
                    .losses
                    .iter()
                    .any(|known| known.at == displaced.at && known.instance == data.instance)
                {
                    self.losses.push(LostWrites {
                        at: displaced.at,
                        service: data.service.clone(),
                        instance: data.instance.clone(),
                        lost_ms: displaced.lost_ms,
                        started_empty: displaced.started_empty,
                    });
                    has_changed = true;
                }
            }
        }
        has_changed
    }

    fn drop_oldest(&mut self) {
        while self.episodes.len() > MAX_EPISODES {
            let ends = self.episodes.iter().map(|known| (known.is_open, known.span.until));
            let Some(((_, until), position)) = ends.zip(0_usize..).min() else { break };
            self.episodes.remove(position);
            // A time whose trouble is forgotten must not count as a good one.
            self.observed.retain(|span| span.until >= until);
            if let Some(first) = self.observed.first_mut() {
                first.from = first.from.max(until);
            }
        }
        self.observed.drain(..self.observed.len().saturating_sub(MAX_ENTRIES));
        self.changes.drain(..self.changes.len().saturating_sub(MAX_ENTRIES));
        self.losses.drain(..self.losses.len().saturating_sub(MAX_ENTRIES));
    }
}

/// False also in the moments before a node that was cut off loses its quorum, when it would blame the others.
fn knows_whole_cluster(view: &ClusterView, problems: &[Problem]) -> bool {
    let standing = &view.standing;
    let leader = standing.leader.clone().map(ProblemSubject::Node);
    let misses_leader = problems
        .iter()
        .any(|problem| problem.kind == ProblemKind::NodeUnheard && Some(&problem.subject) == leader.as_ref());
    standing.quorum
        && standing.lease_left_ms > 0
        && standing.voters_heard >= standing.voters_needed
        && !misses_leader
}

fn find_service<'a>(view: &'a ClusterView, subject: &ProblemSubject) -> Option<&'a ServiceView> {
    let ProblemSubject::Service(name) = subject else { return None };
    view.services.get(name).map(AsRef::as_ref)
}

fn is_down(service: &ServiceView) -> bool {
    let is_wanted = service.replicas.wanted > 0 && !service.stopped && !service.deleting;
    let refuses_writes = matches!(service.verdict.word, VerdictWord::NoWrites | VerdictWord::NoPrimary);
    is_wanted && (service.replicas.healthy == 0 || refuses_writes)
}

fn begin_episode(view: &ClusterView, problem: &Problem) -> Episode {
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
    let hosts = find_service(view, &problem.subject).into_iter().flat_map(|service| &service.nodes);
    Episode {
        subject: problem.subject.clone(),
        kind: problem.kind.clone(),
        level: problem.level,
        cause: cut_text(&cause, MAX_TEXT_BYTES),
        count: problem.count,
        hosts: hosts.take(MAX_HOSTS).cloned().collect(),
        span: TimeSpan { from: view.at, until: view.at },
        is_open: true,
    }
}

fn cut_text(text: &str, max_bytes: usize) -> String {
    let mut line = clean_line(text);
    if line.len() > max_bytes {
        line.truncate(line.floor_char_boundary(max_bytes));
        line.push_str("...");
    }
    line
}
