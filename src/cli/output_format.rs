//! How commands print: for people or for scripts, to a pipe that may be closed. Does not know what is printed.

use std::io::Write;

use clap::ValueEnum;
use quorate_core::view::{clean_lines, is_unsafe_in_terminal};
use serde::Serialize;

use crate::api::error::ApiError;

/// How to print.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Aligned columns.
    Table,
    /// One JSON object.
    Json,
}

/// Writes text for people to stdout, without control characters that others may have put into it.
pub fn print(text: &str) -> Result<(), ApiError> {
    print_bytes(clean_lines(text).as_bytes())
}

/// Writes bytes to stdout as they are; a closed pipe ends the command quietly, as `head` would want.
pub fn print_bytes(bytes: &[u8]) -> Result<(), ApiError> {
    let mut stdout = std::io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => std::process::exit(0),
        Err(error) => Err(ApiError::from_error(&error.into())),
    }
}

/// Tells people something beside the result, on stderr; a closed pipe ends the command quietly there too.
pub fn print_note(text: &str) {
    let written = writeln!(std::io::stderr().lock(), "{}", clean_lines(text));
    if written.is_err_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe) {
        std::process::exit(0);
    }
}

/// Tells people on stderr how far something is. Where nobody reads that, what was begun goes on.
pub fn print_progress(text: &str) {
    let _ = writeln!(std::io::stderr().lock(), "{}", clean_lines(text));
}

/// Writes a value as one line of JSON to stdout.
pub fn print_json<T: Serialize>(value: &T) -> Result<(), ApiError> {
    let text = json_line(value).map_err(|error| ApiError::from_error(&error.into()))?;
    print_bytes(format!("{text}\n").as_bytes())
}

/// A value as one line of JSON. JSON has to escape only some of the characters that a terminal obeys; here all are.
pub fn json_line<T: Serialize>(value: &T) -> serde_json::Result<String> {
    let text = serde_json::to_string(value)?;
    if !text.contains(is_unsafe_in_terminal) {
        return Ok(text);
    }
    let escaped =
        |c: char| if is_unsafe_in_terminal(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
    Ok(text.chars().map(escaped).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_holds_every_character_and_steers_no_terminal() {
        let text = "a\u{1b}\u{7f}\u{9b}2J\u{202e}\u{feff}é\n";
        let line = json_line(&text).unwrap();
        assert_eq!(line, r#""a\u001b\u007f\u009b2J\u202e\ufeffé\n""#);
        assert_eq!(serde_json::from_str::<String>(&line).unwrap(), text);
    }
}
