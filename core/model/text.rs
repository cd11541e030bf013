//! Sanitizes untrusted text (from services, engines, fence devices and callers) for display on a terminal. Used by both
//! the cockpit and the command line.

/// True for control characters, and for characters that hide or reorder the displayed text.
pub fn is_unsafe_in_terminal(c: char) -> bool {
    let reorders_or_hides = matches!(
        c,
        '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}'
    );
    c.is_control() || reorders_or_hides
}

/// Sanitizes text and joins it into one line, such as for a table cell.
pub fn clean_line(text: &str) -> String {
    clean_lines(text).replace('\n', " ")
}

/// Sanitizes text, keeping its line breaks.
pub fn clean_lines(text: &str) -> String {
    let sanitize = |c: char| match c {
        '\n' => '\n',
        '\t' => ' ',
        c if is_unsafe_in_terminal(c) => char::REPLACEMENT_CHARACTER,
        c => c,
    };
    text.replace("\r\n", "\n").chars().map(sanitize).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_from_outside_steers_the_terminal() {
        assert_eq!(
            clean_line("a\u{1b}[2J\tb\u{202e}c\u{9b}d\u{7}"),
            "a\u{fffd}[2J b\u{fffd}c\u{fffd}d\u{fffd}"
        );
        assert_eq!(clean_line("one\r\ntwo\nthree\rfour"), "one two three\u{fffd}four");
        assert_eq!(clean_lines("one\r\n\ttwo\u{7f}\n"), "one\n two\u{fffd}\n");
        assert_eq!(clean_line("日本語 é 👍 ✓"), "日本語 é 👍 ✓");
    }
}
