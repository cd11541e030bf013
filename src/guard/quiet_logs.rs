//! Spares the logs of quiet instances most rounds of rotation, because a round reads each log's whole folder.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// Every log is due once in this many rounds, because its index can grow without any output.
const FULL_ROUND_EVERY: u32 = 20;

/// Remembers how each log looked in the previous round.
#[derive(Debug, Default)]
pub struct QuietLogs {
    /// The inode and length of the file `current`, by folder.
    seen: HashMap<PathBuf, (u64, u64)>,
    round: u32,
}

impl QuietLogs {
    /// Begins a round. Returns the folders whose log has changed, or is longer than `max_bytes`.
    pub fn select_due(&mut self, mut folders: Vec<PathBuf>, max_bytes: u64) -> Vec<PathBuf> {
        self.round = (self.round + 1) % FULL_ROUND_EVERY;
        if self.round == 0 {
            self.seen.clear();
        }
        folders.retain(|folder| {
            let found = std::fs::metadata(folder.join("current"));
            let (inode, length) = found.map_or((0, 0), |file| (file.ino(), file.len()));
            self.seen.insert(folder.clone(), (inode, length)) != Some((inode, length)) || length > max_bytes
        });
        folders
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_due_when_it_changed_while_it_is_too_long_and_in_a_full_round() {
        let folder = tempfile::tempdir().unwrap();
        let mut logs = QuietLogs::default();
        let mut count_due = |text: &str, rounds: u32| {
            std::fs::write(folder.path().join("current"), text).unwrap();
            (0..rounds).flat_map(|_| logs.select_due(vec![folder.path().to_owned()], 4)).count()
        };
        assert_eq!([count_due("a", 3), count_due("too long", 3), count_due("ab", 3)], [1, 3, 1]);
        assert_eq!(count_due("ab", FULL_ROUND_EVERY), 1);
    }
}
