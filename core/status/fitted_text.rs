//! A line in several wordings, so that a narrow screen gets a shorter sentence instead of one that is cut off.

use unicode_width::UnicodeWidthStr;

/// Every status line has a form that fits this many columns.
pub const NARROWEST_LINE: usize = 64;

/// Builds a [`FittedText`] from format strings, the richest first.
macro_rules! forms {
    ($($form:literal),* $(,)?) => {
        $crate::fitted_text::FittedText::new([$(format!($form)),*])
    };
}
pub(crate) use forms;

/// Cuts a line that is wider than `columns` after a word, and marks the cut with three dots.
pub fn cut_to_width(text: &str, columns: usize) -> String {
    if text.width() <= columns {
        return text.to_owned();
    }
    let starts = text.char_indices().map(|(at, _)| &text[..at]);
    let kept = starts.take_while(|start| start.width() + 3 <= columns).last().unwrap_or_default();
    let words = kept.rsplit_once(' ').map_or(kept, |(words, _)| words);
    format!("{}...", words.trim_end_matches([' ', ',', ';', ':', '.']))
}

/// The forms of one line, the richest first. Without any form, the line is empty.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FittedText {
    forms: Vec<String>,
}

impl FittedText {
    pub fn new(forms: impl IntoIterator<Item = String>) -> Self {
        Self { forms: forms.into_iter().collect() }
    }

    /// Returns the richest form that fits, or else the narrowest.
    pub fn fit(&self, width: usize) -> &str {
        let fitting = self.forms.iter().find(|form| form.width() <= width);
        fitting.or_else(|| self.forms.iter().min_by_key(|form| form.width())).map_or("", String::as_str)
    }

    /// The richest form, for output that has no limit on its width.
    pub fn richest(&self) -> &str {
        self.forms.first().map_or("", String::as_str)
    }

    pub fn is_empty(&self) -> bool {
        self.forms.is_empty()
    }

    /// Adds poorer forms.
    pub(crate) fn or(mut self, poorer: Self) -> Self {
        self.forms.extend(poorer.forms);
        self
    }

    /// Adds a sentence that is shortened, and then dropped, before this text is shortened.
    pub(crate) fn followed_by(self, extra: &Self) -> Self {
        self.extend_forms(extra, |_| true)
    }

    /// Adds a sentence that is dropped only from the forms for the narrowest screen.
    pub(crate) fn ending_in(self, extra: &Self) -> Self {
        self.extend_forms(extra, |form| extra.is_empty() || form.width() <= NARROWEST_LINE)
    }

    /// Adds a sentence that is never dropped. Without such a sentence, no form is left.
    pub(crate) fn always_followed_by(self, extra: &Self) -> Self {
        self.extend_forms(extra, |_| false)
    }

    fn extend_forms(self, extra: &Self, may_stand_alone: impl Fn(&str) -> bool) -> Self {
        let mut forms = Vec::new();
        for form in self.forms {
            forms.extend(extra.forms.iter().map(|extra| format!("{form} {extra}")));
            if may_stand_alone(&form) {
                forms.push(form);
            }
        }
        Self { forms }
    }

    pub(crate) fn map(&self, reword: impl Fn(&str) -> String) -> Self {
        Self::new(self.forms.iter().map(|form| reword(form)))
    }

    #[cfg(test)]
    pub(crate) fn forms(&self) -> &[String] {
        &self.forms
    }
}
