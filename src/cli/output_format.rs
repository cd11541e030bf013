//! Prints text or JSON to stdout, which may be a closed pipe.

use std::fs::File;
use std::io::{IsTerminal, Write};
use std::path::Path;

use clap::ValueEnum;
use quorate_cockpit::command_line::with_cockpit;
use quorate_host::standard_streams::{is_standard_stream, open_standard_output};
use quorate_model::text::{clean_lines, is_unsafe_in_terminal};
use quorate_proto::error::ApiError;
use serde::Serialize;

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Print aligned columns.
    Table,
    /// Print JSON.
    Json,
}

/// Writes text for people to stdout, without control characters that others may have put into it.
pub fn print(text: &str) -> Result<(), ApiError> {
    print_bytes(clean_lines(text).as_bytes())
}

/// Writes bytes to stdout unchanged. A closed pipe ends the command quietly, as in `quorate logs web | head`.
pub fn print_bytes(bytes: &[u8]) -> Result<(), ApiError> {
    if with_cockpit(|call| call.print(bytes)).is_some() {
        return Ok(());
    }
    let mut stdout = std::io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => std::process::exit(0),
        Err(error) => Err(ApiError::from_error(&error.into())),
    }
}

/// Writes a note for people to stderr. A closed pipe ends the command quietly here too.
pub fn print_note(text: &str) {
    if write_note(&clean_lines(text)).is_err_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe) {
        std::process::exit(0);
    }
}

/// Writes a line to stderr unchanged.
pub fn write_note(line: &str) -> std::io::Result<()> {
    match with_cockpit(|call| call.add_note(line)) {
        Some(()) => Ok(()),
        None => writeln!(std::io::stderr().lock(), "{line}"),
    }
}

/// Writes a value as one line of JSON to stdout.
pub fn print_json<T: Serialize>(value: &T) -> Result<(), ApiError> {
    let text = json_line(value).map_err(|error| ApiError::from_error(&error.into()))?;
    print_bytes(format!("{text}\n").as_bytes())
}

/// Opens stdout if a binary file is to be written to `-`. Refuses a terminal.
pub fn open_binary_output(file: &Path) -> Result<Option<File>, ApiError> {
    if !is_standard_stream(file) {
        return Ok(None);
    }
    if std::io::stdout().is_terminal() {
        return Err(ApiError::usage(
            "binary data are not written to a terminal",
            "redirect standard output to a file or a pipe, or name a file in place of `-`",
        ));
    }
    open_standard_output().map(Some).map_err(|error| ApiError::from_error(&error.into()))
}

/// Reports that a file was written. If the file is `-`, stdout holds its data, so the report goes to stderr.
pub fn report_written(
    file: &Path,
    output: OutputFormat,
    value: &serde_json::Value,
    text: &str,
) -> Result<(), ApiError> {
    match (output, is_standard_stream(file)) {
        (OutputFormat::Json, false) => return print_json(value),
        (OutputFormat::Table, false) => return print(text),
        (OutputFormat::Json, true) => {
            print_note(&json_line(value).map_err(|error| ApiError::from_error(&error.into()))?);
        }
        (OutputFormat::Table, true) => print_note(text.trim_end()),
    }
    Ok(())
}

/// Serializes a value as one line of JSON. Escapes every character that a terminal would interpret, not only those that
/// JSON requires.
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
