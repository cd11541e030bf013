//! Recognises a topic that keeps coming back. Its third fall is announced as such, and then only its lasting end.
//!
//! Every node that could notify remembers the falls that were told, so a new leader does not begin to count again.

use std::collections::BTreeMap;

use quorate_model::ids::Version;
use quorate_model::units::{Millis, WallMs};
use quorate_state::incident_ledger::AlertTopic;

use super::sentences::format_length;
use super::watch::TopicSpell;
use crate::trouble::spans::TimeSpan;

const FLAPPING_FALLS: usize = 3;
/// After a longer calm, a fall is news of its own.
const LONGEST_CALM: Millis = Millis(900_000);
const MAX_REMEMBERED: usize = 8;
/// A topic has settled after at least this many times `notify.after`. A fall that lasts as long is announced again.
pub(super) const SETTLING_FACTOR: u64 = 10;

#[derive(Debug, Clone, Default)]
struct ToldFalls {
    /// The newest, oldest first.
    spans: Vec<TimeSpan>,
    count: usize,
    /// A deploy is an attempt to mend it, and the operator wants to hear how each one went.
    version: Option<Version>,
    follows_deploy: bool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct FallMemory(BTreeMap<AlertTopic, ToldFalls>);

impl ToldFalls {
    fn is_continued_by(&self, spell: &TopicSpell) -> bool {
        self.version == spell.finding.version
            && self.spans.last().is_some_and(|last| spell.since.duration_since(last.until) <= LONGEST_CALM)
    }

    fn has(&self, spell: &TopicSpell) -> bool {
        self.spans.last().is_some_and(|last| spell.since <= last.until)
    }
}

impl FallMemory {
    pub fn add_told(&mut self, topic: &AlertTopic, spell: &TopicSpell) {
        let falls = self.0.entry(topic.clone()).or_default();
        if !falls.is_continued_by(spell) {
            let follows_deploy = falls.count > 0 && falls.version != spell.finding.version;
            *falls = ToldFalls { version: spell.finding.version, follows_deploy, ..ToldFalls::default() };
        }
        if !falls.has(spell) {
            falls.count += 1;
            falls.spans.push(TimeSpan { from: spell.since, until: spell.until });
            falls.spans.drain(..falls.spans.len().saturating_sub(MAX_REMEMBERED));
        } else if let Some(last) = falls.spans.last_mut() {
            last.until = spell.until;
        }
    }

    pub fn forget_old(&mut self, now: WallMs, is_told: impl Fn(&AlertTopic) -> bool) {
        self.0.retain(|topic, falls| {
            // The next fall may have begun in time, and still be too young for a message.
            is_told(topic)
                || falls
                    .spans
                    .last()
                    .is_some_and(|last| now.duration_since(last.until).0 <= 2 * LONGEST_CALM.0)
        });
    }

    /// Returns how often the topic has fallen, and since when, if this fall makes it flap.
    pub fn find_flaps(&self, topic: &AlertTopic, spell: &TopicSpell) -> Option<(usize, WallMs)> {
        let falls = self.0.get(topic).filter(|falls| falls.is_continued_by(spell))?;
        let count = falls.count + usize::from(!falls.has(spell));
        (count >= FLAPPING_FALLS).then_some((count, falls.spans.first()?.from))
    }

    /// True if the newest fall is the first of a new version.
    pub fn is_after_deploy(&self, topic: &AlertTopic) -> bool {
        self.0.get(topic).is_some_and(|falls| falls.follows_deploy && falls.count == 1)
    }

    pub fn count_falls(&self, topic: &AlertTopic) -> usize {
        self.0.get(topic).map_or(0, |falls| falls.count)
    }

    /// Returns for how long the topic has to stay away: twice as long as it has stayed away before.
    pub fn measure_settling(&self, topic: &AlertTopic, spell: Option<&TopicSpell>, after: Millis) -> Millis {
        let spans = self.0.get(topic).map_or(&[][..], |falls| &falls.spans);
        let calms = spans.windows(2).map(|pair| pair[1].from.duration_since(pair[0].until));
        let last_calm = spell.zip(spans.last()).map(|(spell, last)| spell.since.duration_since(last.until));
        let longest = calms.chain(last_calm).max().unwrap_or_default().min(LONGEST_CALM);
        Millis((longest.0 * 2).max(after.0 * SETTLING_FACTOR))
    }

    /// Returns the clause for the title of a message, and the line that says what follows.
    pub fn word_flaps(
        &self,
        topic: &AlertTopic,
        spell: &TopicSpell,
        after: Millis,
    ) -> Option<(String, String)> {
        let (count, first) = self.find_flaps(topic, spell)?;
        let span = format_length(spell.until.duration_since(first));
        let settling = format_length(self.measure_settling(topic, Some(spell), after));
        let lasting = format_length(Millis(after.0 * SETTLING_FACTOR));
        Some((
            format!("it is flapping, {count} times in {span}"),
            format!(
                "The next message comes when it has stayed away for {settling}, or has lasted for {lasting}."
            ),
        ))
    }
}
