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
use super::findings::{list_quorum_dependants, outage_topic, quorum_topic};
use super::sentences::{
    self, EndedTopic, MAX_TITLE, append_clause, format_length, rank_topic, shorten_at_word,
};
use super::watch::{TopicSpell, TopicWatch};
use crate::model::cluster::ClusterView;
use crate::trouble::alerts::find_silence;
use crate::trouble::problem::ProblemSubject;

/// The ledger takes no further topic beyond this number, and no outage or loss beyond twice as many.
const MAX_TOLD: usize = 500;
const REMINDER_INTERVAL: Millis = Millis(86_400_000);
/// A job that keeps failing is announced this often, and then at most once in each interval.
const PROMPT_JOB_MESSAGES: u32 = 3;
const JOB_INTERVAL: Millis = Millis(3_600_000);
/// The recovery of a service that has been up for this long waits for no other.
const LONGEST_RECOVERY_WAIT: Millis = Millis(30_000);

struct MessageDraft {
    is_fall: bool,
    level: Severity,
    since: WallMs,
    summary: String,
    lines: Vec<String>,
    news: MessageNews,
    /// True if it takes the place of the last message, which has reached nobody.
    replaces_last: bool,
}

pub(crate) struct LedgerEditor<'a> {
    view: &'a ClusterView,
    watch: &'a TopicWatch,
    last: Option<&'a TrackedIncident>,
    ledger: IncidentLedger,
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
        let is_down = self.has_told(&topic.key, |told| told.down_service().is_some());
        match topic.aspect {
            AlertAspect::Quorum | AlertAspect::Absence | AlertAspect::Outage(_) | AlertAspect::DoubleRun => {
                false
            }
            AlertAspect::Protection => is_down || self.ledger.list_open().any(|told| told.topic.is_loss()),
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
        self.ledger.find_topic(topic).is_none()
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
            let may_follow =
                matches!(spell.finding.subject, ProblemSubject::Service(_) | ProblemSubject::Links);
            let follows = (may_follow && has_cause) || !spell.has_lasted(self.watch.moment());
            let leads = is_fall(topic) || host.is_some_and(|(cause, _)| cause == *topic);
            let role = if follows && !leads { TopicRole::Consequence } else { TopicRole::Main };
            self.note_told(topic, spell, role);
        }
        let (title, lines) = word_fall(self.view, &fallen);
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

    fn draft_ends(&self, ended: &[EndedTopic], summary: String) -> MessageDraft {
        let served = ended.iter().filter(|end| end.serves_again(self.view));
        let recovered = served.filter_map(|end| end.topic.down_service().cloned()).collect();
        MessageDraft {
            is_fall: false,
            level: Severity::Warning,
            since: ended.iter().map(|end| end.since).min().unwrap_or(self.view.at),
            summary,
            lines: sentences::describe_ends(ended),
            news: MessageNews { recovered, ..MessageNews::default() },
            replaces_last: false,
        }
    }

    fn measure_absence(&self, told: &ToldTopic) -> Millis {
        self.watch.spells.get(&told.topic).map_or(Millis(0), |spell| spell.absent)
    }

    /// True if the end of this topic waits a little, because it can probably share a message with another end.
    fn awaits_others(&self, told: &ToldTopic, lasting: &[ToldTopic]) -> bool {
        let after = self.watch.after;
        let absence = self.measure_absence(told);
        lasting.iter().filter(|other| other.role != TopicRole::Aftermath).any(|other| {
            let is_ending = self.measure_absence(other) > Millis(0);
            let has_followed =
                told.topic.is_loss() && (other.since + after >= told.since || other.told_at == told.told_at);
            let will_return = other.topic.aspect == AlertAspect::Repeats && other.topic.key == told.topic.key;
            let is_same_service = other.role == TopicRole::Consequence && other.topic.key == told.topic.key;
            (will_return && !is_fall(&told.topic))
                || (has_followed && absence.0 < after.0 * 3)
                || (is_ending && absence.0 < after.0 * 2)
                || (is_same_service && absence < after + self.watch.moment())
        })
    }

    fn draft_recovery(&mut self) -> Option<MessageDraft> {
        let last = self.last.filter(|_| self.watch.sees_cluster)?;
        let after = self.watch.after;
        let is_urgent = self.ledger.topics.iter().any(|told| {
            told.topic.down_service().is_some()
                && self.measure_absence(told) >= after.max(LONGEST_RECOVERY_WAIT)
        });
        // A message that cannot wait takes along the ends that are nearly due.
        let calm = if is_urgent { after - self.watch.moment() } else { after };
        let (mut over, lasting): (Vec<ToldTopic>, Vec<ToldTopic>) =
            self.ledger.topics.iter().cloned().partition(|told| self.measure_absence(told) >= calm);
        let is_resolved =
            last.incident.is_open() && lasting.iter().all(|told| told.role == TopicRole::Aftermath);
        let is_main = |told: &ToldTopic| told.role == TopicRole::Main;
        let is_due = is_urgent
            || is_resolved
            || over.iter().any(|told| is_main(told) && !self.awaits_others(told, &lasting));
        self.ledger.topics = lasting;
        if !is_due {
            for told in over.into_iter().filter(is_main) {
                self.ledger.put_topic(told);
            }
            return None;
        }
        if over.iter().any(is_main) {
            over.retain(is_main);
        }
        over.sort_by_key(|told| rank_topic(self.view, &told.topic));
        let unannounced = over.iter().filter(|told| told.messages == 0);
        let down = unannounced.filter_map(|told| told.topic.down_service().cloned()).collect();
        let ended = Vec::from_iter(over.into_iter().map(|told| EndedTopic {
            until: self.view.at - self.measure_absence(&told),
            since: told.since,
            topic: told.topic,
        }));
        let mut draft = self.draft_ends(&ended, sentences::summarise_recovery(self.view, &ended));
        draft.news.down = down;
        if ended.is_empty() {
            draft.summary = "all alerts are over".to_owned();
        }
        if let Some(clause) = self.describe_open_outages() {
            draft.summary = append_clause(&draft.summary, &clause);
        }
        if !is_resolved {
            draft.lines.push("To see what is still open, run `quorate alerts`.".to_owned());
        }
        let unheard = list_unheard_topics(last);
        if !unheard.is_empty() && unheard.iter().all(|topic| self.ledger.find_topic(topic).is_none()) {
            draft.replaces_last = true;
            draft.news.afterwards = true;
            draft.news.down.extend(last.ledger.news.down.clone());
            draft.lines.push(format!(
                "This message could not be sent at the time: {}",
                last.incident.notification.summary
            ));
        }
        if is_resolved {
            let end = ended.iter().map(|end| end.until).max().unwrap_or(self.view.at);
            let length = format_length(end.duration_since(last.incident.began_at));
            draft.lines.push(format!(
                "The incident is over. It lasted {length}. Its first message was: {}",
                last.incident.cause
            ));
        }
        Some(draft)
    }

    /// Names the services that are still down, or else those that have only just come up.
    fn describe_open_outages(&self) -> Option<String> {
        let mut open = Vec::from_iter(self.ledger.list_open());
        open.sort_by_key(|told| rank_topic(self.view, &told.topic));
        let list_names = |is_down: bool| {
            let chosen = open.iter().filter(|told| (self.measure_absence(told) == Millis(0)) == is_down);
            Vec::from_iter(chosen.filter_map(|told| Some(told.topic.down_service()?.as_str())))
        };
        sentences::name_with_verb(list_names(true), "is still down", "are still down")
            .or_else(|| sentences::name_with_verb(list_names(false), "is recovering", "are recovering"))
    }

    /// New hosts have never seen the old cluster, so they can report its loss, but not the length of the outage.
    fn draft_rebuild_report(&mut self) -> Option<MessageDraft> {
        let view = self.view;
        let recovery =
            view.cluster.recovery.as_ref().filter(|it| !it.open && it.at > self.ledger.reported_at)?;
        let is_due = self.watch.sees_cluster
            && view.cluster.level >= FeatureLevel::V0_13
            && (self.watch.after..REMINDER_INTERVAL).contains(&view.at.duration_since(recovery.at))
            && !self.watch.spells.keys().any(is_fall)
            && find_silence(view, "recovery").is_none();
        if !is_due {
            return None;
        }
        self.ledger.reported_at = recovery.at;
        let mut draft = self.draft_ends(&[], format!("the cluster was {}", recovery.what));
        draft.lines.push(shorten_at_word(&view.verdict.sentence, 400));
        draft.since = recovery.at;
        draft.news.afterwards = true;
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

fn is_fall(topic: &AlertTopic) -> bool {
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
        .filter(|told| told.role == TopicRole::Main && told.told_at == notification.at);
    announced.map(|told| &told.topic).collect()
}

/// Returns the next incident number. Each recovery epoch starts a new range, because a recovery may lose incidents
/// whose numbers the receivers still remember.
fn next_number(view: &ClusterView, last: Option<&Incident>) -> u64 {
    last.map_or(0, |last| last.number).max(view.cluster.epoch.0.saturating_sub(1) * 1_000_000) + 1
}
