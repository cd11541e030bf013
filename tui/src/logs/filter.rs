//! Which entries of a log are shown: by their words, their level and their time.

use quorate_model::units::WallMs;

use super::levels::LineLevel;
use super::pattern::LogPattern;
use crate::log_lines::ShownLine;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogFilter {
    text: String,
    /// Each word, and whether an entry must have it or must not have it.
    words: Vec<(LogPattern, bool)>,
    /// The lowest level that is shown.
    pub level: LineLevel,
    pub since: Option<WallMs>,
    pub until: Option<WallMs>,
}

impl LogFilter {
    /// Takes words that an entry must have, and after `!` words that it must not have.
    pub fn set_words(&mut self, text: &str) {
        text.clone_into(&mut self.text);
        let words =
            text.split_whitespace().filter(|word| *word != "!").map(|word| match word.strip_prefix('!') {
                Some(word) => (LogPattern::new(word), false),
                None => (LogPattern::new(word), true),
            });
        self.words = words.collect();
    }

    pub fn words(&self) -> &str {
        &self.text
    }

    pub(crate) fn list_wanted(&self) -> impl Iterator<Item = &LogPattern> {
        self.words.iter().filter(|(_, is_wanted)| *is_wanted).map(|(word, _)| word)
    }

    pub fn is_empty(&self) -> bool {
        !self.reads_text() && self.since.is_none() && self.until.is_none()
    }

    pub(crate) fn reads_text(&self) -> bool {
        !self.words.is_empty() || self.level > LineLevel::Info
    }

    pub(crate) fn covers(&self, at: Option<WallMs>) -> bool {
        at.is_none_or(|at| {
            self.since.is_none_or(|since| at >= since) && self.until.is_none_or(|until| at <= until)
        })
    }

    /// The names of an entry's instance and service count as its words.
    pub(crate) fn passes(&self, line: &ShownLine) -> bool {
        let service = line.slot.split('/').next();
        let has = |word: &LogPattern| {
            line.slot == word.as_str() || service == Some(word.as_str()) || line.has(word)
        };
        line.level >= self.level
            && self.covers(line.at)
            && self.words.iter().all(|(word, is_wanted)| has(word) == *is_wanted)
    }

    /// Words of which the output of this slot needs one to pass. See [`LogPattern::list_needed_words`].
    pub fn list_needed_words(&self, slot: &str) -> Vec<String> {
        let is_name =
            |word: &LogPattern| slot == word.as_str() || slot.split('/').next() == Some(word.as_str());
        let wanted = self.words.iter().filter(|(word, is_wanted)| *is_wanted && !is_name(word));
        wanted.map(|(word, _)| word.list_needed_words()).find(|words| !words.is_empty()).unwrap_or_default()
    }
}
