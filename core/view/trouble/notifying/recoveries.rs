//! Decides when the end of a topic is announced. Ends that come close together share a message.

use quorate_model::level::FeatureLevel;
use quorate_model::units::Millis;
use quorate_state::event::Severity;
use quorate_state::incident::IncidentStatus;
use quorate_state::incident_ledger::{AlertAspect, MessageNews, ToldTopic, TopicRole};

use super::changes::{LedgerEditor, MessageDraft, REMINDER_INTERVAL, is_fall, list_unheard_topics};
use super::sentences::{self, EndedTopic, append_clause, format_length, rank_topic, shorten_at_word};
use super::watch::TopicSpell;
use crate::trouble::alerts::find_silence;

/// The recovery of a service that has been up for this long waits for no other.
const LONGEST_RECOVERY_WAIT: Millis = Millis(30_000);

impl LedgerEditor<'_> {
    pub(super) fn draft_ends(&self, ended: &[EndedTopic], summary: String) -> MessageDraft {
        let served = ended.iter().filter(|end| end.serves_again(self.view));
        let recovered = served.filter_map(|end| end.topic.down_service().cloned()).collect();
        let falls = ended.iter().filter(|end| is_fall(&end.topic));
        let losses = sentences::describe_losses(self.view, falls.map(|end| end.since));
        MessageDraft {
            is_fall: false,
            level: Severity::Warning,
            since: ended.iter().map(|end| end.since).min().unwrap_or(self.view.at),
            summary,
            lines: [losses, sentences::describe_ends(ended)].concat(),
            news: MessageNews { recovered, ..MessageNews::default() },
            replaces_last: false,
        }
    }

    fn measure_absence(&self, told: &ToldTopic) -> Millis {
        self.watch.spells.get(&told.topic).map_or(Millis(0), |spell| spell.absent)
    }

    fn is_over(&self, told: &ToldTopic, calm: Millis) -> bool {
        if told.role != TopicRole::Flapping {
            return self.measure_absence(told) >= calm;
        }
        // The topics of one alert flap together, so they settle together.
        let mut related =
            self.ledger.topics.iter().filter(|it| it.role == told.role && it.topic.key == told.topic.key);
        related.all(|it| {
            self.measure_absence(it) >= self.watch.falls.measure_settling(&it.topic, None, self.watch.after)
        })
    }

    fn date_topic(&self, told: ToldTopic) -> EndedTopic {
        let spell = self.watch.spells.get(&told.topic);
        let is_same = |spell: &&TopicSpell| spell.since <= told.told_at && spell.present > Millis(0);
        EndedTopic {
            since: spell.filter(is_same).map_or(told.since, |spell| spell.since.min(told.since)),
            until: spell.map_or(self.view.at, |spell| spell.until),
            flaps: (told.role == TopicRole::Flapping).then(|| self.watch.falls.count_falls(&told.topic)),
            topic: told.topic,
        }
    }

    /// True if the end of this topic waits a little, because it can probably share a message with another end.
    fn awaits_others(&self, told: &ToldTopic, lasting: &[ToldTopic]) -> bool {
        let after = self.watch.after;
        let absence = self.measure_absence(told);
        lasting.iter().filter(|other| !matches!(other.role, TopicRole::Aftermath | TopicRole::Flapping)).any(
            |other| {
                let is_ending = self.measure_absence(other) > Millis(0);
                let has_followed = told.topic.is_loss()
                    && (other.since + after >= told.since || other.told_at == told.told_at);
                let will_return =
                    other.topic.aspect == AlertAspect::Repeats && other.topic.key == told.topic.key;
                let is_same_service =
                    other.role == TopicRole::Consequence && other.topic.key == told.topic.key;
                (will_return && !is_fall(&told.topic))
                    || (has_followed && absence.0 < after.0 * 3)
                    || (is_ending && absence.0 < after.0 * 2)
                    || (is_same_service && absence < after + self.watch.moment())
            },
        )
    }

    pub(super) fn draft_recovery(&mut self) -> Option<MessageDraft> {
        let last = self.last.filter(|_| self.watch.sees_cluster)?;
        let after = self.watch.after;
        let is_urgent = self.ledger.topics.iter().any(|told| {
            told.topic.down_service().is_some()
                && told.role != TopicRole::Flapping
                && self.measure_absence(told) >= after.max(LONGEST_RECOVERY_WAIT)
        });
        // A message that cannot wait takes along the ends that are nearly due.
        let calm = if is_urgent { after - self.watch.moment() } else { after };
        let (mut over, lasting): (Vec<ToldTopic>, Vec<ToldTopic>) =
            self.ledger.topics.iter().cloned().partition(|told| self.is_over(told, calm));
        let is_resolved =
            last.incident.is_open() && lasting.iter().all(|told| told.role == TopicRole::Aftermath);
        let is_main = |told: &ToldTopic| matches!(told.role, TopicRole::Main | TopicRole::Flapping);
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
        let ended = Vec::from_iter(over.into_iter().map(|told| self.date_topic(told)));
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
            // What has settled may have ended long before other parts of the incident.
            let has_settled = ended.iter().any(|end| end.flaps.is_some());
            let last_recovery = Some(&last.incident.notification)
                .filter(|it| has_settled && it.status == IncidentStatus::Better);
            let end = end.max(last_recovery.map(|it| it.at - after).unwrap_or_default());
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
    pub(super) fn draft_rebuild_report(&mut self) -> Option<MessageDraft> {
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
}
