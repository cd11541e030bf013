//! What a program wrote for a terminal, made harmless for one: text, tabs and colours stay; what would move the cursor,
//! set a title or do anything else is left out. The cockpit and the command line both use it.

use crate::view::is_unsafe_in_terminal;

/// No colour has longer parameters.
const MAX_PARAMETER_BYTES: usize = 64;

/// Of colours chosen one after another without an end, so many count.
const MAX_KEPT_COLOURS: usize = 16;

/// Where the next character stands in a control sequence.
#[derive(Debug, Default, PartialEq, Eq)]
enum EscapeState {
    /// In none.
    #[default]
    Text,
    /// After an escape character.
    Escape,
    /// In the parameters of a control sequence; these came so far.
    Parameters(String),
    /// In a string for the terminal itself, such as its title.
    Command,
}

/// What may be shown of a program's output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutputItem {
    /// A character of its text.
    Char(char),
    /// The parameters of a sequence that chooses colours, such as `1;31`.
    Colour(String),
}

/// Takes in a program's output and gives back what may be shown.
#[derive(Debug, Default)]
pub struct EscapeFilter(EscapeState);

impl EscapeFilter {
    /// What the next character adds.
    pub fn filter(&mut self, c: char) -> Option<OutputItem> {
        // Every control sequence ends with its line, so that no output hides what follows.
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

/// Do these parameters of a sequence that ends with `m` choose colours? With a private mark they do something else.
fn is_colour(parameters: &str) -> bool {
    parameters.bytes().all(|byte| byte.is_ascii_digit() || byte == b';' || byte == b':')
}

/// One line of a program's output as a terminal would have it in the end: of what was written over, the last.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OutputLine {
    /// What can be read, without any control character but tabs.
    pub text: String,
    /// The parameters of the sequences that choose colours, each with the place in the text that it stands before.
    pub colours: Vec<(usize, String)>,
}

impl OutputLine {
    /// Reads a line without its end.
    pub fn parse(line: &str) -> Self {
        let (mut filter, mut shown) = (EscapeFilter::default(), Self::default());
        // A progress bar goes back to the start and writes its line anew.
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

    /// Begins the line anew. Colours that were chosen and not given up still hold.
    fn write_over(&mut self) {
        self.text.clear();
        let is_reset = |(_, parameters): &(usize, String)| matches!(parameters.as_str(), "" | "0");
        let given_up = self.colours.iter().rposition(is_reset).map_or(0, |at| at + 1);
        let given_up = given_up.max(self.colours.len().saturating_sub(MAX_KEPT_COLOURS));
        self.colours.drain(..given_up);
        self.colours.iter_mut().for_each(|(at, _)| *at = 0);
    }

    /// The line with its colours, for a terminal; none of them goes on after it.
    pub fn to_terminal(&self) -> String {
        let (mut text, mut from) = (String::with_capacity(self.text.len()), 0);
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
