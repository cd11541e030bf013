//! Passes the server's messages on without the text of `archive_command`, which may hold credentials.
//!
//! Viewers read an instance's output, and its last lines are quoted when it fails. The command cannot be moved to a
//! script instead, because pgBackRest looks for its own name in the setting.

use std::io::{self, BufRead, BufReader, PipeWriter, Write};
use std::sync::mpsc;
use std::time::Duration;

/// PostgreSQL quotes the command after these words, if its messages are in English.
const LEAD_INS: [&str; 2] = ["The failed archive command was: ", "parameter \"archive_command\" changed to "];
/// A child that outlives the server keeps the pipe open, and must not hold up a failover.
const LAST_LINES_PATIENCE: Duration = Duration::from_millis(250);

/// Dropping this waits for the server's last lines, which say why it ended.
pub struct ServerLog {
    ended: mpsc::Receiver<()>,
}

impl ServerLog {
    /// Also returns the pipe for the server's standard error.
    pub fn start() -> io::Result<(Self, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        let (report_end, ended) = mpsc::channel();
        std::thread::Builder::new().name("server-log".to_owned()).spawn(move || {
            forward_messages(BufReader::new(reader), io::stderr());
            let _ = report_end.send(());
        })?;
        Ok((Self { ended }, writer))
    }
}

impl Drop for ServerLog {
    fn drop(&mut self) {
        let _ = self.ended.recv_timeout(LAST_LINES_PATIENCE);
    }
}

fn forward_messages(messages: impl BufRead, mut output: impl Write) {
    let mut is_hiding = false;
    for mut line in messages.split(b'\n').map_while(Result::ok) {
        // PostgreSQL indents the further lines of a message.
        if is_hiding && line.starts_with(b"\t") {
            continue;
        }
        let hidden = hide_command(&String::from_utf8_lossy(&line));
        is_hiding = hidden.is_some();
        if let Some(hidden) = hidden {
            line = hidden.into_bytes();
        }
        line.push(b'\n');
        // A failed write must not cost the later messages too.
        let _ = output.write_all(&line);
    }
}

fn hide_command(line: &str) -> Option<String> {
    LEAD_INS
        .into_iter()
        .find_map(|words| line.split_once(words).map(|(before, _)| format!("{before}{words}(hidden)")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_archive_command_is_hidden_and_all_other_output_stays_as_it_is() {
        let messages = b"LOG:  archive command failed with exit code 1\n\
            DETAIL:  The failed archive command was: KEY=secret push\n\t--token secret\n\
            LOG:  parameter \"archive_command\" changed to \"KEY=secret push %p\"\n\
            STATEMENT:  select\n\t'\xe9'\n";
        let wanted = b"LOG:  archive command failed with exit code 1\n\
            DETAIL:  The failed archive command was: (hidden)\n\
            LOG:  parameter \"archive_command\" changed to (hidden)\n\
            STATEMENT:  select\n\t'\xe9'\n";
        let mut output = Vec::<u8>::new();
        forward_messages(messages.as_slice(), &mut output);
        assert_eq!(output, wanted);
    }
}
