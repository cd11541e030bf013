//! Keeps the data that a repair replaces. A member has at most one folder for each reason, which bounds their room.

use std::time::Duration;

use anyhow::ensure;
use quorate_model::primary::{MemberProblem, MemberProblemKind};
use serde::{Deserialize, Serialize};

use crate::backup::remove_abandoned_backup;
use crate::marks::Marks;
use crate::member::{DatabaseMember, log, problem};

const KEEP_TIME: Duration = Duration::from_secs(7 * 24 * 3_600);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A disk is short of room with less than a tenth free, unless that is still this much.
const AMPLE_BYTES: u64 = 4 << 30;

/// Why data are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Aside {
    /// Nothing shows that they have a safe write which the primary lacks.
    Replaced,
    /// The WAL that a rewind has undone.
    RewoundWal,
    /// They have safe writes which the primary lacks.
    LostWrites,
    /// Somebody has put another database in the member's place, as `pg_upgrade` does.
    OtherDatabase,
    /// The primary from which they were replaced has damaged files.
    Undamaged,
}

impl Aside {
    const ALL: [Self; 5] =
        [Self::Replaced, Self::RewoundWal, Self::LostWrites, Self::OtherDatabase, Self::Undamaged];

    pub fn folder(self) -> &'static str {
        match self {
            Self::Replaced => "replaced",
            Self::RewoundWal => "rewound-wal",
            Self::LostWrites => "lost-writes",
            Self::OtherDatabase => "other-database",
            Self::Undamaged => "undamaged",
        }
    }

    /// The alert for data that only an operator may erase.
    fn describe_alert(self) -> Option<&'static str> {
        match self {
            Self::Replaced | Self::RewoundWal => None,
            Self::LostWrites => Some("had confirmed writes that the primary lacks"),
            Self::OtherDatabase => Some("held another database than the primary"),
            Self::Undamaged => Some("had to copy a primary with damaged files"),
        }
    }

    /// Fails if the folder is taken by data that have to stay.
    pub fn check_free(self, state: &Marks) -> anyhow::Result<()> {
        let Some(what) = self.describe_alert() else { return Ok(()) };
        let path = state.path(self.folder());
        ensure!(
            !path.exists(),
            "this member {what} again; to make room for its data, move {} away",
            path.display()
        );
        Ok(())
    }

    /// Moves a folder of the state folder aside.
    pub fn take(self, state: &Marks, name: &str) -> anyhow::Result<()> {
        self.check_free(state)?;
        state.remove(self.folder())?;
        // The time for which the folder is kept counts from now.
        std::fs::File::open(state.path(name))?.set_modified(std::time::SystemTime::now())?;
        log(format_args!("keeping the earlier data in {}", state.path(self.folder()).display()));
        state.rename(name, self.folder())
    }
}

pub fn list_aside_problems(state: &Marks) -> impl Iterator<Item = MemberProblem> {
    Aside::ALL.into_iter().filter(|aside| state.has(aside.folder())).filter_map(|aside| {
        let what = aside.describe_alert()?;
        let path = state.path(aside.folder());
        let text = format!("{what}; take what you need from {}, and then remove that folder", path.display());
        Some(problem(MemberProblemKind::Durability, text))
    })
}

/// Erases the data that raise no alert, after a week or once the disk is short of room.
fn erase_expired(state: &Marks) -> anyhow::Result<()> {
    for aside in Aside::ALL.into_iter().filter(|aside| aside.describe_alert().is_none()) {
        let path = state.path(aside.folder());
        let Ok(found) = path.metadata() else { continue };
        let room = state.measure_room()?;
        let is_short = room.free < (room.total / 10).min(AMPLE_BYTES);
        if is_short || found.modified()?.elapsed().is_ok_and(|age| age > KEEP_TIME) {
            let why = if is_short { "the disk is nearly full" } else { "it is a week old" };
            log(format_args!("erasing {}, because {why}", path.display()));
            state.remove(aside.folder())?;
        }
    }
    Ok(())
}

/// Runs for as long as the parent does.
pub fn keep_erasing(member: &DatabaseMember) {
    loop {
        let _tried_again_soon = (remove_abandoned_backup(member), erase_expired(&member.state));
        std::thread::sleep(CHECK_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_writes_are_neither_replaced_nor_erased_and_other_data_are() {
        let folder = tempfile::tempdir().unwrap();
        let state = Marks::durable(folder.path().to_owned());
        let take =
            |aside: Aside| state.below("data").clear().and_then(|()| aside.take(&state, "data")).is_ok();
        let taken = [Aside::LostWrites, Aside::LostWrites, Aside::Replaced, Aside::Replaced].map(take);
        assert_eq!(taken, [true, false, true, true]);
        for name in state.list().unwrap() {
            std::fs::File::open(state.path(&name)).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        erase_expired(&state).unwrap();
        assert_eq!(state.list().unwrap(), ["lost-writes"]);
        assert_eq!(list_aside_problems(&state).count(), 1);
    }
}
