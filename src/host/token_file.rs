//! Reads a token from a private file or from standard input.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, bail};

use crate::standard_streams::{describe_input, open_input};

/// The most that is read: more than any token plus leading blank lines.
const MAX_BYTES: u64 = 64 * 1024;

/// Reads a token from a private file, or from standard input for `-`. Empty input is an error.
pub fn read_token(path: &Path) -> anyhow::Result<String> {
    let (token, name) = open_token(path)?;
    token.with_context(|| format!("{name} is empty"))
}

/// Reads a token from a private file, or from standard input for `-`. Returns the token, if there is one, and the name
/// of the source for messages.
pub fn open_token(path: &Path) -> anyhow::Result<(Option<String>, String)> {
    let (token, name) = if path.as_os_str() == "-" {
        (open_input(path).and_then(|input| read_first_line(BufReader::new(input))), describe_input(path))
    } else {
        let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        if let Some(mode) = mode_open_to_others(&file)? {
            bail!("{} can be read by others (mode {mode:o}); chmod 600 it", path.display());
        }
        (read_first_line(BufReader::new(file)), path.display().to_string())
    };
    Ok((token.with_context(|| format!("cannot read the token from {name}"))?, name))
}

/// Returns a regular file's mode if group or others have any access. Pipes count as private.
pub fn mode_open_to_others(file: &File) -> std::io::Result<Option<u32>> {
    let metadata = file.metadata()?;
    let mode = metadata.permissions().mode() & 0o777;
    Ok(Some(mode).filter(|mode| metadata.is_file() && mode & 0o077 != 0))
}

/// Returns the first non-blank line, without surrounding whitespace or a byte order mark.
fn read_first_line(reader: impl BufRead) -> std::io::Result<Option<String>> {
    for line in reader.take(MAX_BYTES).lines() {
        let line = line?;
        let token = line.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
        if !token.is_empty() {
            return Ok(Some(token.to_owned()));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_found_among_what_editors_leave_around_it() {
        for text in ["q1/t", "q1/t\n", "\u{feff}q1/t\r\n", "\r\n \t q1/t \t\r\n\r\n", "q1/t\nmore"] {
            assert_eq!(read_first_line(text.as_bytes()).unwrap().as_deref(), Some("q1/t"), "{text:?}");
        }
        assert_eq!(read_first_line(&b" \r\n\r\n"[..]).unwrap(), None);
        assert!(read_first_line(&b"\xff\xfeq\0"[..]).is_err());
    }
}
