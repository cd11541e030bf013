//! Fits the defaults for spare WAL to the disk. All members keep the same WAL, so a fixed amount would fill all small disks
//! at once, and no failover could help.

use quorate_model::primary::{MemberProblem, MemberProblemKind};

use super::files::Postgres;
use super::wal::WalFolder;
use crate::marks::Marks;
use crate::member::problem;

/// The server reads this file first, so every other source of settings overrides it.
pub const ROOM_FILE: &str = "room.conf";
/// A promotion needs room for a few files of WAL.
const MIN_FREE_MB: u64 = 48;

/// `room_mb` is what WAL could take in all: the free room, and what it has now.
fn render_limits(room_mb: u64, segment_mb: u64) -> String {
    // Powers of two change seldom, and each change is a reload.
    let share: u64 = 1 << (room_mb / 4).max(2 * segment_mb).max(1).ilog2();
    let limits = [
        // A replica that falls further behind than this is cloned again.
        ("wal_keep_size", share.min(1_024)),
        ("max_wal_size", share.min(1_024).max(2 * segment_mb)),
        ("max_slot_wal_keep_size", (2 * share).min(8_192)),
    ];
    limits.map(|(name, megabytes)| format!("{name} = {megabytes}MB\n")).concat()
}

/// Returns true if the limits have changed, so that a reload is due.
pub fn write_wal_limits(pg: &Postgres, data: &Marks) -> anyhow::Result<bool> {
    let wal = WalFolder::of(data);
    let names = wal.files().list()?;
    let sizes: Vec<u64> =
        names.iter().filter_map(|name| Some(wal.files().path(name).metadata().ok()?.len())).collect();
    let room = data.measure_room()?.free + sizes.iter().sum::<u64>();
    let segment = sizes.into_iter().max().unwrap_or(0);
    pg.member.run.write_text(ROOM_FILE, &render_limits(room >> 20, segment >> 20))
}

pub fn explain_full_disk(pg: &Postgres) -> Option<MemberProblem> {
    let is_full = pg.member.state.measure_room().ok()?.free >> 20 < MIN_FREE_MB;
    let text = format!(
        "has a full disk, with less than {MIN_FREE_MB} MB free; make room, but remove nothing from pg_wal"
    );
    is_full.then(|| problem(MemberProblemKind::Other, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_wal_takes_at_most_a_quarter_of_the_room_and_the_server_still_starts() {
        for (room, keep, slots) in [(500_000, 1_024, 8_192), (570, 128, 256), (0, 32, 64)] {
            let wanted = format!(
                "wal_keep_size = {keep}MB\nmax_wal_size = {keep}MB\nmax_slot_wal_keep_size = {slots}MB\n"
            );
            assert_eq!(render_limits(room, 16), wanted);
        }
    }
}
