//! The `backup:` section of a node's file. It is no cluster setting, since it names a program that the node runs.

use super::parse::ConfigFile;
use crate::units::Millis;

/// When a node saves a snapshot by itself, and where to. It has a folder, a command or both.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupConfig {
    /// From one to the next.
    pub every: Millis,
    /// The folder that keeps them.
    pub dir: Option<String>,
    /// How many of them stay there.
    pub keep: u32,
    /// The program that takes each one away, with its arguments; empty for none.
    pub command: Vec<String>,
}

impl ConfigFile<'_> {
    pub(super) fn parse_backup(&self) -> Option<BackupConfig> {
        let section = self.root.get("backup").filter(|section| !section.entries().is_empty())?;
        let (dir, command) =
            (self.get("backup.dir"), self.get("backup.command").filter(|field| !field.is_empty_list()));
        if dir.is_none() && command.is_none() {
            // Written out and left empty, as in the reference, they turn backups off.
            let is_off = section.entries().iter().any(|(key, _)| ["dir", "command"].contains(key));
            return if is_off {
                None
            } else {
                section.report_error("backups have nowhere to go", "write dir: /mnt/backup, or a command")
            };
        }
        let check_path = |path: &str| {
            if path.starts_with('/') { Ok(path.to_owned()) } else { Err("this is no full path") }
        };
        let every = self
            .get("backup.every")
            .and_then(|field| field.parse_duration(Millis(1_000)..=Millis(31 * 86_400_000)));
        Some(BackupConfig {
            every: every.unwrap_or(Millis(3_600_000)),
            dir: dir.and_then(|field| field.parse_with(1_000, "write one such as /mnt/backup", check_path)),
            keep: self.get("backup.keep").and_then(|field| field.parse_whole(1..=100_000)).unwrap_or(48),
            command: command.and_then(|field| field.parse_text_list(64, 4_096)).unwrap_or_default(),
        })
    }
}
