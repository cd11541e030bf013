//! Where a node that joins gets its token from. The token holds the cluster's secret, and every account of a host can
//! read the command lines of the others: so there are ways beside the command line, and there it is blanked.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader, ErrorKind, IsTerminal};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use quorate_core::config::{Config, HiddenText};

use crate::output_format::print_progress;
use crate::{inherited, local_discovery};

/// The variable that may hold the token.
pub const VARIABLE: &str = "QUORATE_TOKEN";
/// No token is longer, nor what an editor puts before it.
const MAX_BYTES: u64 = 64 * 1024;

/// The ways to give a token. The node's file is another, which these come before.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct TokenSource {
    /// The file with what `quorate join-token` printed, for its owner's eyes only; `-` reads standard input
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// The token itself, blanked for others as soon as it was read: prefer --token-file, or the variable QUORATE_TOKEN
    #[arg(long, value_name = "TOKEN", conflicts_with = "token_file")]
    token: Option<String>,
}

impl TokenSource {
    /// Takes in what [`VARIABLE`] held, and hides the token on the command line. To be called before there are threads.
    /// An error says why the token is not clear.
    pub fn take_variable(&mut self, variable: Option<OsString>) -> Result<(), String> {
        if let Some(token) = &self.token {
            inherited::hide_secret(token.as_bytes());
        }
        let Some(variable) = variable else { return Ok(()) };
        let flags = [("--token", self.token.is_some()), ("--token-file", self.token_file.is_some())];
        if let Some((flag, _)) = flags.into_iter().find(|(_, given)| *given) {
            return Err(format!("the token is given twice: by {flag} and by {VARIABLE}"));
        }
        // Probably a mistake in a shell script: the node might make a cluster of its own instead of joining.
        if variable.is_empty() {
            return Err(format!("{VARIABLE} is set and empty"));
        }
        self.token = Some(variable.to_string_lossy().into_owned());
        Ok(())
    }

    /// Was a token given, in whichever way?
    pub fn is_given(&self) -> bool {
        self.token.is_some() || self.token_file.is_some()
    }

    /// Takes a token that was written without `--token` before it.
    pub fn take_argument(&mut self, argument: Option<String>) {
        self.token = argument.or(self.token.take());
    }

    /// The token, from standard input if it is given in no other way. A node that has joined needs none.
    pub fn read_or_ask(&self, joined: bool) -> anyhow::Result<Option<String>> {
        match (&self.token, &self.token_file) {
            (Some(token), _) => Ok(Some(token.clone())),
            (None, None) if joined => Ok(None),
            (None, file) => find_token(file.as_deref().unwrap_or(Path::new("-")), joined),
        }
    }

    /// Puts the token into a node's configuration, if one is given. `file` is where that was read.
    pub(super) fn apply_to(&self, config: &mut Config, file: &Path, data_dir: &Path) -> anyhow::Result<()> {
        let given = match (&self.token, &self.token_file) {
            (Some(token), _) => Some(token.clone()),
            (None, Some(path)) => find_token(path, local_discovery::is_node_dir(data_dir))?,
            (None, None) => None,
        };
        match given {
            Some(token) => config.join.token = Some(HiddenText(token)),
            None if config.join.token.is_some() => warn_if_open(file),
            None => {}
        }
        Ok(())
    }
}

/// The token in a file that no other account may read, or on standard input.
pub fn read_token(path: &Path) -> anyhow::Result<String> {
    let (token, name) = open_token(path)?;
    token.with_context(|| format!("{name} is empty"))
}

/// What a file or standard input has, and what to call that.
fn open_token(path: &Path) -> anyhow::Result<(Option<String>, String)> {
    let (token, name) = if path.as_os_str() == "-" {
        (read_first_line(std::io::stdin().lock()), "standard input".to_owned())
    } else {
        let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        if let Some(mode) = mode_open_to_others(&file)? {
            bail!("{} can be read by others (mode {mode:o}); chmod 600 it", path.display());
        }
        (read_first_line(BufReader::new(file)), path.display().to_string())
    };
    Ok((token.with_context(|| format!("cannot read the token from {name}"))?, name))
}

/// The token from a file or from standard input. A node that has joined needs none: started again by the same command,
/// it must not fail because the file was removed or the cluster gives out no tokens now.
fn find_token(path: &Path, joined: bool) -> anyhow::Result<Option<String>> {
    if path.as_os_str() == "-" {
        if std::io::stdin().is_terminal() {
            if joined {
                return Ok(None);
            }
            print_progress("paste what `quorate join-token` printed, then press Enter:");
        }
    } else if joined && std::fs::metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        return Ok(None);
    }
    let (token, name) = open_token(path)?;
    if token.is_none() && !joined {
        bail!("{name} is empty; write into it what `quorate join-token` prints");
    }
    Ok(token)
}

/// The mode of a file that others than its owner can read or write. Pipes are nobody else's.
fn mode_open_to_others(file: &File) -> std::io::Result<Option<u32>> {
    let about = file.metadata()?;
    let mode = about.permissions().mode() & 0o777;
    Ok(Some(mode).filter(|mode| about.is_file() && mode & 0o077 != 0))
}

/// The first line that is not blank, without what editors put around it.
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

fn warn_if_open(file: &Path) {
    let mode = File::open(file).and_then(|file| mode_open_to_others(&file));
    if let Ok(Some(mode)) = mode {
        print_progress(&format!(
            "warning: {} holds join.token and can be read by others (mode {mode:o}); chmod 600 it",
            file.display()
        ));
    }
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

    #[test]
    fn a_token_has_one_source() {
        let given = |file: Option<&str>, token: Option<&str>| TokenSource {
            token_file: file.map(PathBuf::from),
            token: token.map(str::to_owned),
        };
        assert_eq!(given(None, None).take_variable(None), Ok(()));
        assert!(given(Some("f"), None).take_variable(Some("t".into())).unwrap_err().contains("--token-file"));
        assert!(given(None, Some("t")).take_variable(Some("t".into())).unwrap_err().contains("--token and"));
        assert!(given(None, None).take_variable(Some("".into())).unwrap_err().contains("empty"));
        let mut variable = given(None, None);
        variable.take_variable(Some("t".into())).unwrap();
        assert_eq!(variable.token.as_deref(), Some("t"));
    }
}
