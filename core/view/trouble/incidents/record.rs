//! One node's lasting copy of its record of episodes, with the times at which it could have seen any. It is stored
//! and sent as JSON, so a new field needs a default. The limits below keep it to a few MiB.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{BootId, NodeId, ServiceName};
use quorate_model::units::{Millis, WallMs};
use quorate_state::event::Severity;
use serde::{Deserialize, Serialize};

use super::blind_times::{BlindCause, BlindRecord};
use super::consequences::{LostWrites, RecordedChange, list_changes, list_losses};
use super::cut_off::{CutOffRecord, NOTICED_WITHIN};
use super::episode::{
    Episode, MAX_HOSTS, begin_episode, begin_service_episode, date_end, date_episode, is_chore,
};
use super::failed_requests::{RecordedBurst, record_bursts};
use super::lapses::{find_unanswered, list_pauses, list_routed, list_steps, mark_planned_stop};
use super::own_names::list_represented;
use super::visits::VisitRecord;
use crate::model::cluster::{ClusterView, InstanceState, InstanceView, NodeState, ServiceView};
use crate::trouble::problem::{Problem, ProblemKind, ProblemSubject};
use crate::trouble::problem_log::{Outage, OutageKind};
use crate::trouble::problems::find_problems_and_rollbacks;
use crate::trouble::serving::{
    find_own_unchecked, find_service, is_down, is_only_process_gone, is_serving, is_wanted, list_instances,
};
use crate::trouble::spans::TimeSpan;

const MAX_EPISODES: usize = 2_000;
const MAX_OPEN: usize = 1_000;
/// The limit for each of changes, losses and observed spans.
const MAX_ENTRIES: usize = 1_000;
const MAX_SERVICES: usize = 5_000;
/// A new service may need this long for its replicas, its copies and its first answer.
const FIRST_START: Millis = Millis(600_000);
/// A running node takes views more often than this.
const MAX_VIEW_GAP: Millis = Millis(90_000);
const CLOSE_WATCH: Millis = Millis(600_000);
/// A program that opens no port within this time is taken to need none.
const LISTENS_WITHIN: Millis = Millis(120_000);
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
    #[serde(default)]
    pub(super) failed_requests: Vec<RecordedBurst>,
    /// When each present service was first seen to run.
    pub(super) services: BTreeMap<ServiceName, WallMs>,
    #[serde(default)]
    pub(super) node: Option<NodeId>,
    #[serde(default)]
    pub(super) cut_off: CutOffRecord,
    #[serde(default)]
    pub(super) blind: BlindRecord,
    #[serde(default)]
    pub(super) visits: VisitRecord,
    /// The services behind a front, each with those that it depends on.
    #[serde(default)]
    pub(super) routed: BTreeMap<ServiceName, Vec<ServiceName>>,
    #[serde(default)]
    steps: BTreeSet<ServiceName>,
    /// The new services that have never had all their replicas and copies.
    #[serde(default)]
    incomplete: BTreeSet<ServiceName>,
    /// The outages in which no instance serves, as of the last view.
    #[serde(skip)]
    lapses: BTreeMap<ServiceName, Outage>,
    /// The outages that an instance without a health check has just ended on this node, if it is ready.
    #[serde(skip)]
    unproven_ends: BTreeMap<ServiceName, TimeSpan>,
    /// The nodes of each service in the last complete view.
    #[serde(skip)]
    last_hosts: BTreeMap<ServiceName, Vec<NodeId>>,
}

impl TroubleRecord {
    /// Adds a view. Returns true if more has changed than the time, so that the record should be stored.
    pub fn add_view(&mut self, view: &ClusterView) -> bool {
        let problems = find_problems_and_rollbacks(view);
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
        self.node = Some(view.me.clone());
        if is_complete {
            self.cut_off.note_return(view.at);
            has_changed |= self.add_expectations(view);
            self.follow_lapses(view);
        } else {
            self.lapses.clear();
            if self.is_observing {
                self.lose_sight(view);
            }
            // A fence may end this node at any moment.
            has_changed |= self.cut_off.continue_cut(view).is_some_and(|length| length < CLOSE_WATCH);
        }
        match self.observed.last_mut() {
            _ if !is_complete => {}
            Some(last) if self.is_observing => last.until = view.at,
            _ => self.observed.push(TimeSpan { from: view.at, until: view.at }),
        }
        self.blind.advance(view.at, !is_complete);
        self.is_observing = is_complete;
        self.until = view.at;
        let mut present = self.list_present(view, &problems);
        if is_complete {
            present.splice(0..0, self.list_failovers(view));
            let started = self.list_started(view);
            present.extend(list_pauses(view, &started, &self.lapses));
            let unanswered = started.iter().filter_map(|service| find_unanswered(view, service));
            present.extend(unanswered.filter(|episode| !self.is_first_silence(view, episode)));
            present.truncate(MAX_OPEN);
        }
        has_changed |= self.add_episodes(view, present);
        let blind_spans = Vec::from_iter(self.blind.times.iter().map(|time| time.span));
        has_changed |= self.visits.add_view(view, &self.episodes, &blind_spans);
        has_changed |= record_bursts(&mut self.failed_requests, view, &self.episodes, &self.visits);
        has_changed |= is_complete && self.add_consequences(view);
        self.drop_oldest();
        has_changed
    }

    /// Follows [`Self::add_view`]. A service without a health check counts as up once it runs, but if it opens its port
    /// only later, its outage has lasted until then. Only its own node can tell. Returns true if an outage has grown.
    pub fn add_listeners(
        &mut self,
        view: &ClusterView,
        is_listening: impl Fn(&InstanceView) -> bool,
    ) -> bool {
        let mut has_changed = false;
        for (name, outage) in std::mem::take(&mut self.unproven_ends) {
            let instance = view.services.get(&name).and_then(|service| find_own_unchecked(view, service));
            let subject = ProblemSubject::Service(name.clone());
            let episode = self.episodes.iter_mut().rfind(|known| {
                known.kind == ProblemKind::Down && known.subject == subject && known.span.until >= outage.from
            });
            let (Some(instance), Some(episode)) = (instance, episode) else { continue };
            if view.at.duration_since(outage.until) > LISTENS_WITHIN {
                continue;
            }
            if !is_listening(instance) {
                self.unproven_ends.insert(name, outage);
            } else if view.at > outage.until {
                episode.span.until = view.at;
                has_changed = true;
            }
        }
        has_changed
    }

    /// Continues a stored record in a new process. The previous one took its last view at `last_view_at`, and was last
    /// known to run at `alive_at`. Returns true if the record should be stored.
    pub fn resume(&mut self, boot: &BootId, last_view_at: WallMs, alive_at: WallMs) -> bool {
        let last_view_at = last_view_at.max(self.until);
        let is_plausible = (last_view_at..=last_view_at + MAX_VIEW_GAP).contains(&alive_at);
        self.interrupt(if is_plausible { alive_at } else { last_view_at });
        self.blind.resume(boot, self.until)
    }

    /// Ends all that is open, because the node has seen nothing after `last_view_at`. That may be later than the record's
    /// own last view, since a record is not stored while only time passes.
    pub fn interrupt(&mut self, last_view_at: WallMs) {
        self.until = self.until.max(last_view_at);
        self.lapses.clear();
        self.unproven_ends.clear();
        self.last_hosts.clear();
        self.cut_off.end_cut(self.until);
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
            || !self.unproven_ends.is_empty()
            || self.lapses.values().any(|lapse| self.until.duration_since(lapse.span.from) < CLOSE_WATCH)
    }

    fn has_run(&self, service: &ServiceView) -> bool {
        self.services.contains_key(&service.name)
            || (self.services.len() == MAX_SERVICES && !service.is_uncounted())
    }

    fn list_started<'a>(&self, view: &'a ClusterView) -> Vec<&'a ServiceView> {
        view.services.values().map(|row| &**row).filter(|row| self.has_run(row)).collect()
    }

    fn add_expectations(&mut self, view: &ClusterView) -> bool {
        self.steps = list_steps(view, &self.steps);
        self.routed = list_routed(view);
        let mut expected = self.list_started(view);
        expected.retain(|service| is_wanted(service) && !self.steps.contains(&service.name));
        self.blind.expect_services(view, &expected)
    }

    /// The node has known the cluster up to its last contact with a quorum, whenever it took its last view.
    fn lose_sight(&mut self, view: &ClusterView) {
        let age = Millis(view.standing.quorum_ack_age_ms.unwrap_or(0).max(view.standing.data_age_ms));
        if let Some(last) = self.observed.last_mut() {
            last.until = (view.at - age.min(NOTICED_WITHIN)).max(last.from);
            self.blind.begin(BlindCause::NoQuorum, last.until);
        }
        self.cut_off.begin_cut(view.at);
    }

    fn follow_lapses(&mut self, view: &ClusterView) {
        let mut earlier = std::mem::take(&mut self.lapses);
        for service in view.services.values() {
            let known = earlier.remove(&service.name);
            let lapse =
                view.problem_log.find_outage(&service.name).filter(|it| it.kind == OutageKind::Stopped);
            if let Some(lapse) = lapse.filter(|_| !self.steps.contains(&service.name)) {
                self.lapses.insert(service.name.clone(), lapse.clone());
            } else if let Some(Outage { span: TimeSpan { from: since, .. }, unseen, .. }) = known {
                if find_own_unchecked(view, service).is_some() {
                    self.unproven_ends.insert(service.name.clone(), TimeSpan { from: since, until: view.at });
                }
                // If only the node's process was away, it has no record of its own to show this.
                let has_run_throughout = list_instances(view, &service.name).any(|it| {
                    is_serving(service, it)
                        && it.id.as_ref().is_some_and(|id| unseen.contains(id))
                        && it.started_at.is_some_and(|at| at < since)
                });
                if has_run_throughout && service.primary.is_none() && !service.spec.needs_address_holder() {
                    self.cut_off.add_run(service.name.clone(), TimeSpan { from: since, until: view.at });
                }
            }
        }
    }

    /// A service that is not exclusive gets a new node as soon as its own is lost, so no view may show it with a problem.
    fn list_failovers(&mut self, view: &ClusterView) -> Vec<Episode> {
        let services = view.services.values().filter(|it| self.has_run(it) && it.nodes.len() <= MAX_HOSTS);
        let hosts = services.map(|it| (it.name.clone(), it.nodes.clone())).collect();
        let earlier = std::mem::replace(&mut self.last_hosts, hosts);
        let failovers = earlier.into_iter().filter_map(|(name, hosts)| {
            let service = view.services.get(&name).filter(|service| service.nodes != hosts)?;
            let span = self.measure_failover(view, service, &hosts)?;
            let problem =
                Problem::of_service(&name, ProblemKind::Down, format!("{name} lost all its instances"));
            Some(Episode {
                level: Severity::Critical,
                hosts,
                span,
                ..begin_service_episode(view, &problem, service)
            })
        });
        failovers.collect()
    }

    /// Returns how long a service has been without an instance, if all its former hosts have just been lost.
    fn measure_failover(
        &self,
        view: &ClusterView,
        service: &ServiceView,
        hosts: &[NodeId],
    ) -> Option<TimeSpan> {
        let find_death = |host: &NodeId| {
            view.nodes.get(host).filter(|node| node.state == NodeState::Lost && node.name != view.me)?;
            view.problem_log.find_silence(view, host).filter(|_| !is_only_process_gone(view, host))
        };
        let deaths: Option<Vec<WallMs>> = hosts.iter().map(find_death).collect();
        let from = deaths?.into_iter().max()?;
        let until = if self.lapses.contains_key(&service.name) {
            view.at
        } else {
            let serving = list_instances(view, &service.name).filter(|it| is_serving(service, it));
            serving.map(|it| it.started_at.unwrap_or(view.at)).min()?.min(view.at)
        };
        (from < until).then_some(TimeSpan { from, until })
    }

    fn list_present(&self, view: &ClusterView, problems: &[Problem]) -> Vec<Episode> {
        use ProblemKind as K;
        // A start is no problem, but an outage lasts until that start is over.
        let lasts = |known: &&Episode| {
            known.is_open_outage()
                && matches!(&known.subject, ProblemSubject::Service(name) if self.lapses.contains_key(name))
        };
        let mut present: Vec<Episode> = self.episodes.iter().filter(lasts).cloned().collect();
        present.iter_mut().for_each(|episode| episode.span.until = view.at);
        // Silence just after a start notifies nobody, but after a failover it is a part of the outage.
        let recorded = problems.iter().filter(|problem| !problem.quiet || problem.kind == K::NoAnswer);
        for problem in recorded.take(MAX_OPEN) {
            if !self.is_observing && !matches!(problem.kind, K::NoQuorum | K::NodeUnheard | K::Disk) {
                continue;
            }
            let Some(row) = find_service(view, &problem.subject) else {
                present.extend(date_episode(view, problem, begin_episode(view, problem)));
                continue;
            };
            for service in list_represented(view, row).into_iter().filter(|it| self.has_run(it)) {
                self.add_service_problem(view, problem, service, &mut present);
            }
        }
        present.truncate(MAX_OPEN);
        present
    }

    fn add_service_problem(
        &self,
        view: &ClusterView,
        problem: &Problem,
        service: &ServiceView,
        present: &mut Vec<Episode>,
    ) {
        use ProblemKind as K;
        let mut episode = begin_service_episode(view, problem, service);
        let is_step = self.steps.contains(&service.name) || view.is_release_step(&service.name);
        let has_failed = |it: &InstanceView| it.state == InstanceState::Failed;
        if is_step
            && matches!(problem.kind, K::Down | K::Degraded)
            && !list_instances(view, &service.name).any(has_failed)
        {
            return;
        }
        // What is left of earlier trouble does not turn a planned restart into an outage.
        let outage = self.lapses.get(&service.name).filter(|lapse| {
            let is_leftover = is_chore(&problem.kind) || matches!(problem.kind, K::FailedDeploy | K::Exposed);
            !is_leftover
                || service.verdict.level == Severity::Critical
                || problem.since >= Some(lapse.span.from)
        });
        if let Some(lapse) = outage {
            mark_planned_stop(view, service, &mut episode);
            let span = TimeSpan { from: lapse.span.from, until: view.at };
            present.push(Episode {
                kind: K::Down,
                level: Severity::Critical,
                count: None,
                span,
                ..episode.clone()
            });
        } else if view.problem_log.find_outage(&service.name).is_some_and(|it| it.kind == OutageKind::Blocked)
        {
            return;
        }
        // Only the record's outages are downtime. Beyond those, the verdicts on names overrule a probe.
        if matches!(problem.kind, K::Down | K::NoWrites)
            || (problem.kind == K::NoAnswer && service.has_judged_sites())
        {
            episode.kind = K::Degraded;
        }
        let is_first_start = match problem.kind {
            K::NoAnswer => self.is_first_silence(view, &episode),
            K::FailedRequests | K::Certificate => false,
            _ => self.incomplete.contains(&service.name),
        };
        if episode.is_reminder() || (outage.is_none() && !is_first_start) {
            present.extend(date_episode(view, problem, episode));
        }
    }

    /// True if a service that has never been restarted does not answer yet, and may still be starting.
    fn is_first_silence(&self, view: &ClusterView, episode: &Episode) -> bool {
        let Some(service) = find_service(view, &episode.subject) else { return false };
        let first_seen = self.services.get(&service.name).copied();
        service.problems.iter().any(|problem| problem.kind == ProblemKind::NoAnswer && problem.quiet)
            && list_instances(view, &service.name).all(|it| it.started_at <= first_seen)
    }

    fn add_episodes(&mut self, view: &ClusterView, present: Vec<Episode>) -> bool {
        let mut has_changed = false;
        let mut lasting = BTreeSet::new();
        for episode in present {
            let position = self.episodes.iter().rposition(|known| {
                (known.is_open || (known.is_reminder() && known.span.from == episode.span.from))
                    && known.identify() == episode.identify()
            });
            lasting.insert(position.unwrap_or(self.episodes.len()));
            let Some(position) = position else {
                let earlier = self.episodes.iter().rfind(|known| known.identify() == episode.identify());
                self.episodes.push(episode.begin_after(earlier));
                has_changed = true;
                continue;
            };
            let known = &mut self.episodes[position];
            known.is_open = true;
            known.improve_cause(&episode);
            if !known.is_reminder() {
                has_changed |= known.continue_until(&episode);
            } else if episode.count > known.count {
                *known = Episode { span: TimeSpan { from: known.span.from, until: self.until }, ..episode };
                has_changed = true;
            } else if known.kind == ProblemKind::SuspectChange
                && known.deployed_at == episode.deployed_at
                && known.detail == episode.detail
            {
                // Only once the first exit is in the log does the problem say that it came after the change.
                known.cause = episode.cause;
            }
        }
        for (position, known) in self.episodes.iter_mut().enumerate() {
            if known.is_open && !lasting.contains(&position) {
                known.is_open = false;
                if !known.is_reminder() {
                    known.span.until = date_end(view, known);
                }
                has_changed = true;
            }
        }
        has_changed
    }

    fn add_services(&mut self, view: &ClusterView) -> bool {
        // A first start is no incident, even if it fails. An old service may have run before this record began.
        let is_old = |row: &ServiceView| {
            row.versions.last().is_none_or(|first| view.at.duration_since(first.at) > FIRST_START)
        };
        let is_incomplete = |row: &ServiceView| {
            let was_complete = self.services.contains_key(&row.name) && !self.incomplete.contains(&row.name);
            row.verdict.level != Severity::Ok && !was_complete && !is_old(row)
        };
        let incomplete = view.services.values().filter(|row| is_incomplete(row)).take(MAX_ENTRIES);
        self.incomplete = incomplete.map(|row| row.name.clone()).collect();
        let has_started = |row: &ServiceView| {
            (row.replicas.healthy > 0 && !is_down(view, row)) || (is_old(row) && self.observed.is_empty())
        };
        let has_run = |row: &ServiceView| {
            !row.is_uncounted() && (self.services.contains_key(&row.name) || has_started(row))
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

    /// Notes the changes around recent trouble, and the losses of writes.
    fn add_consequences(&mut self, view: &ClusterView) -> bool {
        let recent =
            self.episodes.iter().filter(|known| view.at.duration_since(known.span.until) < MAX_VIEW_GAP);
        let since = recent.map(|known| known.span.from - LEAD_TIME).min();
        let mut has_changed = false;
        for change in since.map(|since| list_changes(view, since)).unwrap_or_default() {
            if !self.changes.contains(&change) {
                self.changes.retain(|known| known.at != change.at || known.subject != change.subject);
                self.changes.push(change);
                has_changed = true;
            }
        }
        for loss in list_losses(view, view.at - LEAD_TIME) {
            if !self.losses.iter().any(|known| known.at == loss.at && known.instance == loss.instance) {
                self.losses.push(loss);
                has_changed = true;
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
