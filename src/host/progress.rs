//! Progress messages for the person who started this process.

use std::io::Write;

use quorate_model::text::clean_lines;

/// Prints a progress message to stderr. Write errors are ignored, so that the work continues if nobody is reading.
pub fn print_progress(text: &str) {
    let _ = writeln!(std::io::stderr().lock(), "{}", clean_lines(text));
}
