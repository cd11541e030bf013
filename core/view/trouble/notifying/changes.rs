//! Decides on the next message: a fall, a report afterwards, a recovery or the daily reminder.
//!
//! Topics that begin together share one message, and so do those that end together. Whatever is open, the outage of a
//! service and the loss of a node are always news.

use std::collections::BTreeMap;

use quorate_model::level::FeatureLevel;
use quorate_model::text::clean_line;
use quorate_model::units::{Millis, WallMs};
use quorate_state::State;
use quorate_state::event::Severity;
use quorate_state::incident::{Delivery, Incident, IncidentStatus, Notification};
use quorate_state::incident_ledger::{
    AlertAspect, AlertTopic, IncidentLedger, MessageNews, ToldTopic, TopicRole, TrackedIncident,
};

use super::delivery::{add_to_backlog, is_retry_silenced};
use super::falls::word_fall;
use super::findings::{choose_aspect, list_quorum_dependants, outage_topic, quorum_topic};
use super::flapping::SETTLING_FACTOR;
use super::sentences::{
    self, EndedTopic, MAX_TITLE, append_clause, format_length, rank_topic, shorten_at_word,
};
use super::watch::{TopicSpell, TopicWatch};
use crate::model::cluster::ClusterView;
use crate::trouble::alerts::find_silence;
use crate::trouble::problem::{ProblemKind, ProblemSubject};

/// The ledger takes no further topic beyond this number, and no outage or loss beyond twice as many.
const MAX_TOLD: usize = 500;
pub(super) const REMINDER_INTERVAL: Millis = Millis(86_400_000);
/// A job that keeps failing is announced this often, and then at most once in each interval.
const PROMPT_JOB_MESSAGES: u32 = 3;
const JOB_INTERVAL: Millis = Millis(3_600_000);

pub(super) struct MessageDraft {
    pub(super) is_fall: bool,
    pub(super) level: Severity,
    pub(super) since: WallMs,
    pub(super) summary: String,
    pub(super) lines: Vec<String>,
    pub(super) news: MessageNews,
    /// True if it takes the place of the last message, which has reached nobody.
    pub(super) replaces_last: bool,
}

pub(crate) struct LedgerEditor<'a> {
    pub(super) view: &'a ClusterView,
    pub(super) watch: &'a TopicWatch,
    pub(super) last: Option<&'a TrackedIncident>,
    pub(super) ledger: IncidentLedger,
}

impl<'a> LedgerEditor<'a> {
    pub fn new(view: &'a ClusterView, watch: &'a TopicWatch, last: Option<&'a TrackedIncident>) -> Self {
        Self { view, watch, last, ledger: last.map(|last| last.ledger.clone()).unwrap_or_default() }
    }

    /// Returns the changed record, if anything has changed. The caller sets its step.
    pub fn decide_change(mut self, state: &State) -> Option<TrackedIncident> {
        if self.watch.is_starting_up() {
            return None;
        }
        self.split_shared_topics();
        self.adopt_consequences();
        let fall = self.draft_fall(state);
        let draft = self
            .add_report(fall)
            .or_else(|| self.draft_recovery())
            .or_else(|| self.draft_rebuild_report())
            .or_else(|| self.draft_reminder());
        if let Some(draft) = draft {
            return Some(self.write_message(draft));
        }
        let last = self.last.filter(|last| last.ledger != self.ledger)?;
        Some(TrackedIncident {
            incident: Incident { told: self.list_told_keys(), ..last.incident.clone() },
            ledger: self.ledger,
        })
    }

    fn list_unsilenced(&self) -> Vec<(&'a AlertTopic, &'a TopicSpell)> {
        self.watch.spells.iter().filter(|(topic, _)| find_silence(self.view, &topic.key).is_none()).collect()
    }

    fn has_told(&self, key: &str, is_meant: impl Fn(&AlertTopic) -> bool) -> bool {
        self.ledger.list_open().any(|told| told.topic.key == key && is_meant(&told.topic))
    }

    fn has_room_for(&self, topic: &AlertTopic) -> bool {
        self.ledger.topics.len() < if is_fall(topic) { 2 * MAX_TOLD } else { MAX_TOLD }
    }

    fn note_told(&mut self, topic: &AlertTopic, spell: &TopicSpell, role: TopicRole) {
        let known = self.ledger.find_topic(topic);
        let was_flapping = known.is_some_and(|known| known.role == TopicRole::Flapping);
        let role = match role {
            TopicRole::Main | TopicRole::Consequence
                if was_flapping && !self.watch.falls.is_after_deploy(topic) =>
            {
                TopicRole::Flapping
            }
            TopicRole::Flapping if self.watch.falls.is_after_deploy(topic) => TopicRole::Consequence,
            _ => role,
        };
        let told = ToldTopic {
            topic: topic.clone(),
            role,
            level: spell.level(),
            since: known.map_or(spell.since, |known| known.since),
            told_at: self.view.at,
            messages: known.map_or(1, |known| known.messages.saturating_add(1)),
            failed_runs: spell.finding.failed_runs,
        };
        self.ledger.put_topic(told);
    }

    /// Before 0.14, the problems of an alert were one topic. Those that were told then need no second message.
    fn split_shared_topics(&mut self) {
        for (topic, spell) in self.watch.spells.iter().filter(|(_, spell)| spell.is_present) {
            let AlertAspect::Item { kind, .. } = &topic.aspect else { continue };
            let shared = AlertTopic { aspect: choose_aspect(&kind.as_str().into()), key: topic.key.clone() };
            let is_gone = self
                .watch
                .spells
                .get(&shared)
                .is_none_or(|old| !old.is_present && old.absent < self.watch.after);
            let told = self.ledger.find_topic(&shared).filter(|told| is_gone && spell.since <= told.told_at);
            if let Some(told) = told.filter(|_| self.ledger.find_topic(topic).is_none()).cloned() {
                self.ledger.topics.retain(|other| other.topic != shared);
                self.ledger.put_topic(ToldTopic { topic: topic.clone(), ..told });
            }
        }
    }

    fn is_flapping(&self, topic: &AlertTopic, spell: &TopicSpell) -> bool {
        // Each failed run of a job is news, up to a limit of its own. A second copy is too dangerous to keep quiet about.
        self.view.cluster.level >= FeatureLevel::V0_14
            && !matches!(spell.finding.subject, ProblemSubject::Job(_))
            && topic.aspect != AlertAspect::DoubleRun
            && self.watch.falls.find_flaps(topic, spell).is_some()
    }

    /// Adds what follows from the topics that were told, without a message.
    fn adopt_consequences(&mut self) {
        let has_told_quorum = self.ledger.find_topic(&quorum_topic()).is_some();
        for (topic, spell) in self.list_unsilenced() {
            let role = self.ledger.find_topic(topic).map(|told| told.role);
            if role == Some(TopicRole::Aftermath) || !self.has_room_for(topic) {
                continue;
            }
            if topic.aspect == AlertAspect::Repeats && self.has_told(&topic.key, is_fall) {
                self.note_told(topic, spell, TopicRole::Aftermath);
            } else if has_told_quorum && spell.spans_blackout && spell.was_missed(topic, self.watch.after) {
                self.note_told(topic, spell, TopicRole::Main);
                // No message has named it yet, so its recovery announces the fall too.
                if let Some(told) = self.ledger.topics.iter_mut().find(|told| told.topic == *topic) {
                    told.messages = 0;
                }
            } else if self.is_news(topic, spell) && self.is_explained(topic, spell) {
                self.note_told(topic, spell, role.unwrap_or(TopicRole::Consequence));
            }
        }
    }

    fn is_explained(&self, topic: &AlertTopic, spell: &TopicSpell) -> bool {
        // A service that flaps stays in the ledger while it serves, and must explain nothing then.
        let is_recent =
            |told: &AlertTopic| self.watch.spells.get(told).is_none_or(|it| it.absent < self.watch.after);
        let is_down = self.has_told(&topic.key, |told| told.down_service().is_some() && is_recent(told));
        let lacks_node = || self.ledger.list_open().any(|told| told.topic.is_loss());
        match &topic.aspect {
            AlertAspect::Quorum | AlertAspect::Absence | AlertAspect::Outage(_) | AlertAspect::DoubleRun => {
                false
            }
            AlertAspect::Protection => is_down || lacks_node(),
            AlertAspect::Item { kind, .. } => match ProblemKind::from(kind.as_str()) {
                ProblemKind::UnfitStandby => is_down || lacks_node(),
                ProblemKind::FailedRequests => is_down,
                _ => false,
            },
            AlertAspect::Condition => {
                is_down
                    || (spell.finding.crash.is_some()
                        && self.has_told(&topic.key, |told| told.aspect == AlertAspect::Repeats))
            }
            AlertAspect::Deploy | AlertAspect::Repeats => {
                is_down || self.has_told(&topic.key, |told| told.aspect == AlertAspect::Condition)
            }
        }
    }

    fn is_news(&self, topic: &AlertTopic, spell: &TopicSpell) -> bool {
        if !spell.is_present {
            return false;
        }
        let Some(told) = self.ledger.find_topic(topic) else {
            return self.has_room_for(topic) && spell.has_lasted(self.watch.after);
        };
        let age = self.view.at.duration_since(told.told_at);
        if told.role == TopicRole::Flapping {
            let is_lasting =
                spell.present.0 >= self.watch.after.0 * SETTLING_FACTOR && spell.absent == Millis(0);
            let was_told_lasting =
                told.told_at.duration_since(spell.since).0 >= self.watch.after.0 * SETTLING_FACTOR;
            let is_worse = told.level < spell.finding.level && spell.critical >= self.watch.after;
            let is_other_version = spell.since > told.told_at
                && spell.has_lasted(self.watch.after)
                && self.watch.falls.is_after_deploy(topic);
            return (is_lasting && !was_told_lasting) || is_worse || is_other_version;
        }
        let job_pause = if told.messages < PROMPT_JOB_MESSAGES { self.watch.after } else { JOB_INTERVAL };
        let has_relapsed =
            spell.is_relapse && spell.since > told.told_at && spell.has_lasted(self.watch.after);
        (topic.down_service().is_some() && (has_relapsed || told.messages == 0))
            || (told.level < spell.finding.level && spell.critical >= self.watch.after)
            || (spell.finding.failed_runs > told.failed_runs && age >= job_pause)
            || (told.role == TopicRole::Aftermath && age >= REMINDER_INTERVAL)
    }

    /// True if a topic that is too young for a message of its own goes into one that is sent anyway.
    fn joins_message(&self, topic: &AlertTopic, spell: &TopicSpell) -> bool {
        let moment = self.watch.moment();
        let is_between_crashes =
            self.watch.sees_cluster && spell.finding.crash.is_some() && spell.absent < moment;
        let is_known = matches!(topic.aspect, AlertAspect::Item { .. }) && self.is_explained(topic, spell);
        self.ledger.find_topic(topic).is_none()
            && !is_known
            && (spell.is_present || is_between_crashes)
            && (!is_fall(topic) || spell.has_lasted(moment))
    }

    /// Finds the host whose absence has stopped or degraded these services, although it was too short for a message of its own.
    fn find_host_at_fault(
        &self,
        fallen: &[(&AlertTopic, &TopicSpell)],
    ) -> Option<(&'a AlertTopic, &'a TopicSpell)> {
        let (first_topic, first) = fallen.first().filter(|(_, spell)| spell.finding.crash.is_none())?;
        if first_topic.down_service().is_some() && fallen.iter().all(|(topic, _)| !topic.is_loss()) {
            // The service may have no host by now, so only the time connects the two.
            return self.list_unsilenced().into_iter().find(|(topic, spell)| {
                topic.aspect == AlertAspect::Absence
                    && self.ledger.find_topic(topic).is_none()
                    && spell.since.0.abs_diff(first.since.0) <= self.watch.moment().0
            });
        }
        if !first.finding.is_degraded {
            return None;
        }
        let ProblemSubject::Service(name) = &first.finding.subject else { return None };
        let hosts = &self.view.services.get(name)?.nodes;
        self.list_unsilenced().into_iter().find(|(topic, _)| {
            matches!(topic.aspect, AlertAspect::Absence | AlertAspect::Repeats)
                && self.ledger.find_topic(topic).is_none()
                && hosts.iter().any(|host| topic.key == format!("node/{host}"))
        })
    }

    fn draft_fall(&mut self, state: &State) -> Option<MessageDraft> {
        let mut fallen = self.list_unsilenced();
        if !fallen.iter().any(|(topic, spell)| self.is_news(topic, spell)) {
            return None;
        }
        fallen.retain(|(topic, spell)| self.is_news(topic, spell) || self.joins_message(topic, spell));
        fallen.sort_by_key(|(topic, spell)| !is_fall(topic) && !self.is_news(topic, spell));
        fallen.truncate(MAX_TOLD);
        let host = self.find_host_at_fault(&fallen);
        if let Some(host) = host {
            fallen.retain(|(topic, _)| *topic != host.0);
            fallen.insert(0, host);
        }
        let has_cause = host.is_some() || fallen.iter().any(|(topic, _)| is_fall(topic));
        for (topic, spell) in &fallen {
            let may_follow = match &topic.aspect {
                // The trouble of a name ends with a message of its own, unless it is the outage that is announced with it.
                AlertAspect::Item { kind, .. } => {
                    fallen.iter().any(|(other, its)| match kind.as_str().into() {
                        ProblemKind::FailedRequests => {
                            other.down_service().is_some() && other.key == topic.key
                        }
                        ProblemKind::Certificate => {
                            other.down_service().is_some() && its.finding.site == spell.finding.site
                        }
                        kind => kind == ProblemKind::UnfitStandby,
                    })
                }
                _ => matches!(spell.finding.subject, ProblemSubject::Service(_) | ProblemSubject::Links),
            };
            let is_young =
                !spell.has_lasted(self.watch.moment()) && !matches!(topic.aspect, AlertAspect::Item { .. });
            let follows = (may_follow && has_cause) || is_young;
            let leads = is_fall(topic) || host.is_some_and(|(cause, _)| cause == *topic);
            let role = if follows && !leads { TopicRole::Consequence } else { TopicRole::Main };
            self.note_told(topic, spell, role);
        }
        let (mut title, mut lines) = word_fall(self.view, &fallen);
        let falls = fallen.iter().filter(|(topic, _)| is_fall(topic));
        lines.splice(..0, sentences::describe_losses(self.view, falls.map(|(_, spell)| spell.since)));
        if let Some((clause, line)) = self.note_flapping(&fallen) {
            title = append_clause(&title, &clause);
            lines.push(line);
        }
        let mut summary = vec![title];
        if fallen.iter().any(|(topic, _)| topic.aspect == AlertAspect::Quorum) {
            let mut stopping = list_quorum_dependants(self.view, state);
            stopping.retain(|name| self.ledger.find_topic(&outage_topic(name)).is_none());
            stopping.sort_by_key(|name| !sentences::has_visitors(self.view, name));
            summary.extend(sentences::describe_stops(self.view, &stopping));
        }
        let down = fallen.iter().filter_map(|(topic, _)| topic.down_service().cloned()).collect();
        Some(MessageDraft {
            is_fall: true,
            level: fallen.iter().map(|(_, spell)| spell.level()).max()?,
            since: fallen.iter().map(|(_, spell)| spell.since).min()?,
            summary: summary.join("; "),
            lines,
            news: MessageNews { down, ..MessageNews::default() },
            replaces_last: false,
        })
    }

    /// Marks the topics that keep coming back, and words that. Their consequences would come back with them.
    fn note_flapping(&mut self, fallen: &[(&AlertTopic, &TopicSpell)]) -> Option<(String, String)> {
        let mut words = None;
        for (topic, spell) in fallen {
            let is_flapping = self.is_flapping(topic, spell);
            let Some(told) = self.ledger.topics.iter_mut().find(|told| told.topic == **topic) else {
                continue;
            };
            if is_flapping {
                told.role = TopicRole::Flapping;
                words = words.or_else(|| self.watch.falls.word_flaps(topic, spell, self.watch.after));
            }
        }
        words
    }

    /// Reports the outages that were over before anybody could be told, together with the fall if there is one.
    fn add_report(&mut self, fall: Option<MessageDraft>) -> Option<MessageDraft> {
        let mut missed = self.list_unsilenced();
        missed.retain(|(topic, spell)| {
            spell.was_missed(topic, self.watch.after) && self.ledger.find_topic(topic).is_none()
        });
        let is_due = missed.iter().any(|(_, spell)| spell.absent >= self.watch.moment());
        if !is_due || !self.watch.sees_cluster {
            return fall;
        }
        let is_blackout = missed.iter().any(|(_, spell)| spell.spans_blackout);
        let restarted = if is_blackout { self.watch.list_restarted(self.view) } else { Vec::new() };
        missed.sort_by_key(|(topic, _)| rank_topic(self.view, topic));
        let ended = missed.into_iter().take(MAX_TOLD);
        let ended = Vec::from_iter(ended.map(|(topic, spell)| EndedTopic {
            topic: topic.clone(),
            since: spell.since,
            until: spell.until,
            flaps: None,
        }));
        let mut draft = self.draft_ends(&ended, sentences::summarise_report(&ended, &restarted));
        draft.lines.push("For the details, run `quorate incidents`.".to_owned());
        draft.level = Severity::Critical;
        draft.news.afterwards = true;
        draft.news.down = ended.iter().filter_map(|end| end.topic.down_service().cloned()).collect();
        self.ledger.reported_at = self.view.at;
        if let Some(fall) = fall {
            draft.is_fall = true;
            draft.lines.insert(0, format!("Before that, {}.", draft.summary));
            draft.lines.splice(..0, fall.lines);
            draft.summary = fall.summary;
            draft.news.down.extend(fall.news.down);
        }
        Some(draft)
    }

    fn draft_reminder(&self) -> Option<MessageDraft> {
        let incident = &self.last?.incident;
        if self.view.at.duration_since(incident.notification.at) < REMINDER_INTERVAL {
            return None;
        }
        let mut open = self.list_unsilenced();
        open.retain(|(topic, spell)| spell.is_present && self.has_told(&topic.key, |told| told == *topic));
        let length = format_length(self.view.at.duration_since(incident.began_at));
        let (summary, mut lines) = word_fall(self.view, &open);
        lines.push(format!("This incident has been open for {length}."));
        Some(MessageDraft {
            is_fall: true,
            level: open.iter().map(|(_, spell)| spell.level()).max()?,
            since: incident.began_at,
            summary,
            lines,
            news: MessageNews { reminder: true, ..MessageNews::default() },
            replaces_last: false,
        })
    }

    fn list_told_keys(&self) -> BTreeMap<String, Severity> {
        let mut keys = BTreeMap::new();
        for told in self.ledger.list_open() {
            let level = keys.entry(told.topic.key.clone()).or_insert(told.level);
            *level = told.level.max(*level);
        }
        keys
    }

    fn write_message(mut self, draft: MessageDraft) -> TrackedIncident {
        let view = self.view;
        let last = self.last.map(|last| &last.incident);
        let open = last.filter(|last| last.is_open());
        let told = self.list_told_keys();
        let status = match (draft.is_fall, open) {
            (true, Some(_)) if !draft.news.reminder => IncidentStatus::Worse,
            (true, _) => IncidentStatus::Firing,
            (false, _) if told.is_empty() => IncidentStatus::Resolved,
            (false, _) => IncidentStatus::Better,
        };
        let notification = Notification {
            status,
            sequence: open.map_or(1, |open| open.notification.sequence + 1),
            level: open.map_or(draft.level, |open| open.notification.level.max(draft.level)),
            at: view.at,
            summary: shorten_at_word(&clean_line(&draft.summary), MAX_TITLE),
            details: Vec::from_iter(draft.lines.iter().map(|line| clean_line(line))).join("\n"),
        };
        if let Some(pending) = self.last.filter(|last| last.incident.delivery.sender.is_some())
            && !draft.replaces_last
            && !is_retry_silenced(view, &pending.incident)
        {
            add_to_backlog(&mut self.ledger.backlog, pending);
        }
        let incident = Incident {
            number: open.map_or_else(|| next_number(view, last), |open| open.number),
            step: 0,
            began_at: open.map_or(draft.since, |open| open.began_at),
            cause: open.map_or(&notification.summary, |open| &open.cause).clone(),
            told,
            added: [].into(),
            notification,
            delivery: Delivery { sender: Some(view.me.clone()), ..Delivery::default() },
        };
        TrackedIncident { incident, ledger: IncidentLedger { news: draft.news, ..self.ledger } }
    }
}

pub(super) fn is_fall(topic: &AlertTopic) -> bool {
    topic.is_loss() || topic.down_service().is_some()
}

/// Returns the topics that the newest message announces, if it has failed for every receiver.
pub(crate) fn list_unheard_topics(record: &TrackedIncident) -> Vec<&AlertTopic> {
    let Incident { delivery, notification, .. } = &record.incident;
    if delivery.failures == 0 || !delivery.reached.is_empty() || record.ledger.news.afterwards {
        return Vec::new();
    }
    let announced = record
        .ledger
        .list_open()
        .filter(|told| told.role != TopicRole::Consequence && told.told_at == notification.at);
    announced.map(|told| &told.topic).collect()
}

/// Returns the next incident number. Each recovery epoch starts a new range, because a recovery may lose incidents
/// whose numbers the receivers still remember.
fn next_number(view: &ClusterView, last: Option<&Incident>) -> u64 {
    last.map_or(0, |last| last.number).max(view.cluster.epoch.0.saturating_sub(1) * 1_000_000) + 1
}
