//! Notices that a member's WAL or control file is damaged. PostgreSQL itself takes a bad block for the end of the WAL: it
//! then serves without the rest, waits for ever, or exits, depending on where the block is.

use quorate_model::primary::ReplicationPosition;

use super::files::{Postgres, REWOUND};
use super::wal::{History, WalSegment, format_lsn};
use crate::reached::Reached;

const WAL_PAGE_BYTES: u64 = 8_192;
const MAX_PAGE_HEADER_BYTES: u64 = 40;

/// False if a primary that has flushed its WAL up to here may be in the middle of a record.
pub fn is_end_of_record(flushed: u64) -> bool {
    flushed % WAL_PAGE_BYTES > MAX_PAGE_HEADER_BYTES
}

/// For a member that has replayed all its WAL: says how much is missing, without the subject.
pub fn explain_lost_wal(pg: &Postgres, end: ReplicationPosition) -> Option<String> {
    let reached = Reached::read(&pg.member)?.position;
    let describe = |at: ReplicationPosition| format!("{} in term {}", format_lsn(at.offset), at.term);
    (end < reached).then(|| {
        format!("has damaged WAL, which ends at {} and had reached {}", describe(end), describe(reached))
    })
}

/// True if `pg_waldump` can read the records of one timeline's files from `from` up to `to`, or without `to` one record.
pub fn is_readable(
    pg: &Postgres,
    timeline: u32,
    from: u64,
    to: Option<u64>,
    size: u64,
) -> anyhow::Result<bool> {
    let name = |lsn| WalSegment::containing(timeline, lsn, size).name(size);
    let mut command = pg.programs()?.command(pg, "pg_waldump");
    command.arg("--quiet").arg("--path").arg(pg.wal().files().folder()).args(["--start", &format_lsn(from)]);
    match to {
        Some(to) => command.args(["--end", &format_lsn(to), &name(from), &name(to - 1)]),
        None => command.args(["--limit=1", &name(from)]),
    };
    Ok(command.output()?.status.success())
}

/// Divides a stretch of WAL by the timelines whose files hold it. The first file of a timeline repeats the last of its parent.
pub fn split_by_timeline(history: &History, mut from: u64, to: u64, size: u64) -> Vec<(u32, u64, u64)> {
    let ends = history.list_forks().map(|(timeline, fork)| (timeline, (fork - fork % size).min(to)));
    let mut parts = Vec::new();
    for (timeline, end) in ends.chain([(history.timeline, to)]) {
        if from < end {
            parts.push((timeline, from, end));
            from = end;
        }
    }
    parts
}

/// For a server that has not become ready: names the damage that keeps it from that, if there is any.
pub fn find_start_damage(pg: &Postgres) -> anyhow::Result<Option<&'static str>> {
    const CONTROL_BYTES: u64 = 8_192;
    let is_control_whole =
        pg.data.path("global/pg_control").metadata().is_ok_and(|file| file.len() >= CONTROL_BYTES);
    if !is_control_whole || pg.read_control()?.is_untrustworthy() {
        return Ok(Some("global/pg_control is damaged"));
    }
    // Such data get the WAL that they need from the primary, and begin elsewhere than their control file says.
    if pg.member.state.has(REWOUND) || pg.data.has("backup_label") {
        return Ok(None);
    }
    let control = pg.read_control()?;
    let Some((first, last)) = control.find_needed_wal() else { return Ok(None) };
    let size = control.number("Bytes per WAL segment")?;
    let timeline = control
        .number("Latest checkpoint's TimeLineID")?
        .max(control.number("Min recovery ending loc's timeline")?);
    let history = pg.wal().read_history(u32::try_from(timeline)?)?;
    let checkpoint = control.read_lsn("Latest checkpoint location").unwrap_or(first);
    let mut is_whole = true;
    for (timeline, from, _) in split_by_timeline(&history, checkpoint, checkpoint + 1, size) {
        is_whole &= is_readable(pg, timeline, from, None, size)?;
    }
    let end = if last > checkpoint { last + 1 } else { checkpoint };
    for (timeline, from, to) in split_by_timeline(&history, first, end, size) {
        is_whole &= is_readable(pg, timeline, from, Some(to), size)?;
    }
    // A restartpoint may have removed files meanwhile.
    let is_damaged = !is_whole && pg.read_control()?.find_needed_wal() == Some((first, last));
    Ok(is_damaged.then_some("WAL that the server needs for its start is damaged or missing"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_with_a_fork_is_read_on_the_later_timeline() {
        let history = History { timeline: 5, text: "1\t0/110\tx\n2\t0/320\tx\n3\t0/380\tx\n".to_owned() };
        assert_eq!(split_by_timeline(&history, 0x150, 0x390, 0x100), [(2, 0x150, 0x300), (5, 0x300, 0x390)]);
    }
}
