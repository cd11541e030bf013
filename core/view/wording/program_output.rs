//! Sanitises a program's output for a terminal. Text, tabs and colours are kept; sequences that move the cursor, set a
//! title or do anything else are removed. Used by both the cockpit and the command line.

use quorate_model::text::is_unsafe_in_terminal;

/// No colour sequence has longer parameters.
const MAX_PARAMETER_BYTES: usize = 64;

/// The most colour sequences that are carried over when a line is overwritten.
const MAX_KEPT_COLOURS: usize = 16;

/// The parser's position within a control sequence.
#[derive(Debug, Default, PartialEq, Eq)]
enum EscapeState {
    /// Outside any sequence.
    #[default]
    Text,
    /// After an escape character.
    Escape,
    /// In the parameters of a control sequence; holds the parameters read so far.
    Parameters(String),
    /// In a string addressed to the terminal itself, such as a window title.
    Command,
}

/// A part of a program's output that is safe to show.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutputItem {
    Char(char),
    /// The parameters of a sequence that chooses colours, such as `1;31`.
    Colour(String),
}

/// Filters a program's output, character by character, down to what is safe to show.
#[derive(Debug, Default)]
pub struct EscapeFilter(EscapeState);

impl EscapeFilter {
    /// Consumes one character, and returns the item that it completes, if any.
    pub fn filter(&mut self, c: char) -> Option<OutputItem> {
        // A newline ends any control sequence, so that an unterminated sequence cannot hide later output.
        if c == '\n' {
            self.0 = EscapeState::Text;
            return Some(OutputItem::Char(c));
        }
        let mut shown = None;
        self.0 = match (std::mem::take(&mut self.0), c) {
            (_, '\u{1b}') => EscapeState::Escape,
            (EscapeState::Text, '\u{9b}') | (EscapeState::Escape, '[') => {
                EscapeState::Parameters(String::new())
            }
            (EscapeState::Text, '\u{90}' | '\u{98}' | '\u{9d}'..='\u{9f}')
            | (EscapeState::Escape, 'P' | 'X' | ']' | '^' | '_') => EscapeState::Command,
            (EscapeState::Text, c) => {
                shown = (c == '\t' || !is_unsafe_in_terminal(c)).then_some(OutputItem::Char(c));
                EscapeState::Text
            }
            (EscapeState::Escape, ' '..='/') => EscapeState::Escape,
            (EscapeState::Parameters(mut so_far), ' '..='?') if so_far.len() < MAX_PARAMETER_BYTES => {
                so_far.push(c);
                EscapeState::Parameters(so_far)
            }
            (EscapeState::Parameters(parameters), 'm') if is_colour(&parameters) => {
                shown = Some(OutputItem::Colour(parameters));
                EscapeState::Text
            }
            (EscapeState::Command, '\u{7}' | '\u{9c}')
            | (EscapeState::Escape | EscapeState::Parameters(_), _) => EscapeState::Text,
            (EscapeState::Command, _) => EscapeState::Command,
        };
        shown
    }
}

/// True if the parameters of a sequence ending in `m` select colours. A private marker gives them another meaning.
fn is_colour(parameters: &str) -> bool {
    parameters.bytes().all(|byte| byte.is_ascii_digit() || byte == b';' || byte == b':')
}

/// One line of a program's output as a terminal would finally show it, with overwritten text removed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OutputLine {
    /// The visible text, without control characters other than tabs.
    pub text: String,
    /// The parameters of each colour sequence, with the byte offset in `text` at which it takes effect.
    pub colours: Vec<(usize, String)>,
}

impl OutputLine {
    /// Parses a line without its line ending.
    pub fn parse(line: &str) -> Self {
        let mut filter = EscapeFilter::default();
        let mut shown = Self::default();
        // A progress bar returns to the start of the line and overwrites it.
        let mut returned = false;
        for c in line.chars() {
            match c {
                '\r' => returned = true,
                '\u{8}' => {
                    shown.text.pop();
                    let length = shown.text.len();
                    shown.colours.iter_mut().for_each(|(at, _)| *at = (*at).min(length));
                }
                c => match filter.filter(c) {
                    Some(OutputItem::Char(c)) => {
                        if std::mem::take(&mut returned) {
                            shown.write_over();
                        }
                        shown.text.push(c);
                    }
                    Some(OutputItem::Colour(parameters)) => {
                        shown.colours.push((shown.text.len(), parameters));
                    }
                    None => {}
                },
            }
        }
        shown
    }

    /// Clears the line. Colours that were selected and not reset still apply.
    fn write_over(&mut self) {
        self.text.clear();
        let is_reset = |(_, parameters): &(usize, String)| matches!(parameters.as_str(), "" | "0");
        let obsolete_count = self.colours.iter().rposition(is_reset).map_or(0, |at| at + 1);
        let obsolete_count = obsolete_count.max(self.colours.len().saturating_sub(MAX_KEPT_COLOURS));
        self.colours.drain(..obsolete_count);
        self.colours.iter_mut().for_each(|(at, _)| *at = 0);
    }

    /// Returns the line with its colour sequences, followed by a reset so that no colour leaks into later output.
    pub fn to_terminal(&self) -> String {
        let mut text = String::with_capacity(self.text.len());
        let mut from = 0;
        for (at, parameters) in &self.colours {
            text.push_str(&self.text[from..*at]);
            text.push_str(&format!("\u{1b}[{parameters}m"));
            from = *at;
        }
        text.push_str(&self.text[from..]);
        if !self.colours.is_empty() {
            text.push_str("\u{1b}[0m");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_are_kept_beside_the_text_that_can_be_read() {
        let line = OutputLine::parse("\u{1b}[32mINFO\u{1b}[0m request\t7");
        assert_eq!(line.text, "INFO request\t7");
        assert_eq!(line.colours, [(0, "32".to_owned()), (4, "0".to_owned())]);
        assert_eq!(line.to_terminal(), "\u{1b}[32mINFO\u{1b}[0m request\t7\u{1b}[0m");
    }

    #[test]
    fn a_line_that_is_written_over_is_its_last() {
        for (written, text) in [
            ("\rloading   0%\rloading  50%\rloading 100%", "loading 100%"),
            ("loading\u{1b}[31m 1%\r\u{1b}[K\u{1b}[32mdone", "done"),
            ("windows\r", "windows"),
            ("wait |\u{8}/\u{8}-", "wait -"),
            ("all\r\u{1b}[2K", "all"),
        ] {
            assert_eq!(OutputLine::parse(written).text, text, "{written:?}");
        }
        // Never a place outside of the text, or within a letter.
        let line = OutputLine::parse("é日本\u{1b}[1mé\u{8}\u{8}\rx\u{1b}[31m");
        assert_eq!(line.to_terminal(), "\u{1b}[1mx\u{1b}[31m\u{1b}[0m");
    }

    #[test]
    fn nothing_else_reaches_a_terminal() {
        let line =
            OutputLine::parse("a\u{1b}]52;c;ZXZpbA==\u{7}b\u{1b}[2J\u{9b}?25lc\u{202e}\u{1b}(0d\u{1b}c");
        assert_eq!((line.to_terminal().as_str(), line.colours.len()), ("abcd", 0));
    }
}
