//! Keeps a WAL archive usable across failovers. It asks the archive through the user's `restore_command`.
//!
//! - A new timeline must not get the number of one that is already in the archive, or its files could never be archived.
//!   The number follows from the term, so only the timelines of another cluster depend on the archive's answer.
//! - A replica regards all that it receives as archived. What the former primary had not archived yet would be missing for
//!   good, and no restore could get past it.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};

use super::damage::is_readable;
use super::files::{ARCHIVE_GAP, CLONE_LABEL, Postgres, UNARCHIVED};
use super::wal::{History, WalSegment, name_history_file};
use crate::member::{CURRENT_PARENT, log};
use crate::parent::await_exit;

/// A failover waits no longer than this for an archive that does not answer.
const PROMOTION_PATIENCE: Duration = Duration::from_secs(2);
const CATCH_UP_PATIENCE: Duration = Duration::from_secs(30);
const CATCH_UP_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Replaces the placeholders of a `restore_command` as PostgreSQL does.
fn fill_command(command: &str, name: &str, path: &str) -> String {
    let fill = |part: &str| part.replace("%f", name).replace("%r", name).replace("%p", path);
    command.split("%%").map(fill).collect::<Vec<_>>().join("%")
}

/// True if the archive is known to have this file.
fn is_archived(pg: &Postgres, name: &str, patience: Duration) -> anyhow::Result<bool> {
    Ok(fetch(pg, name, patience)?.is_some())
}

fn fetch(pg: &Postgres, name: &str, patience: Duration) -> anyhow::Result<Option<Vec<u8>>> {
    // PostgreSQL fetches files under this name too, so it removes a leftover, and backups leave it out.
    const FETCHED: &str = "pg_wal/RECOVERYHISTORY";
    let settings = pg.settings()?;
    let Some(command) = settings.restore_command() else { return Ok(None) };
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &fill_command(command, name, FETCHED)]).current_dir(pg.data.folder()).process_group(0);
    shell.env("PGDATA", pg.data.folder()).env("PGBACKREST_PG1_PATH", pg.data.folder());
    let mut child = shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let status = await_exit(&mut child, patience)?;
    if status.is_none() {
        log(format_args!("restore_command has not said in time whether the archive has {name}"));
        let _already_gone = kill_process_group(Pid::from_child(&child), Signal::KILL);
    }
    let was_fetched = status.is_some_and(|status| status.success()) && pg.data.has(FETCHED);
    let content = was_fetched.then(|| std::fs::read(pg.data.path(FETCHED))).transpose();
    pg.data.remove(FETCHED)?;
    Ok(content?)
}

/// Makes the coming promotion skip the timelines that another member may have begun, and those that the archive has.
pub fn skip_used_timelines(pg: &Postgres) -> anyhow::Result<()> {
    let wal = pg.wal();
    let history = wal.read_newest_history()?;
    let mut timeline = history.timeline + 1;
    // A restore stops at a number that the archive lacks, and only restore_command can tell which to fill in.
    let fills_in = pg.settings()?.restore_command().is_some() && pg.member.run.has(CURRENT_PARENT);
    if fills_in || !pg.parameters()?.archives() {
        while timeline < history.choose_timeline(pg.member.term) {
            wal.skip_timeline(timeline)?;
            timeline += 1;
        }
    }
    let began = Instant::now();
    // An archive that has answered once works, but even so a command that always succeeds must not hold up the failover.
    while began.elapsed() < PROMOTION_PATIENCE * 4
        && is_archived(pg, &name_history_file(timeline), PROMOTION_PATIENCE)?
    {
        wal.skip_timeline(timeline)?;
        timeline += 1;
    }
    Ok(())
}

/// True if a restore needs this file from before the promotion, and it does not precede `first`.
fn is_due(name: &str, first: WalSegment, history: &History, size: u64) -> bool {
    if let Some(timeline) =
        name.strip_suffix(".history").and_then(|digits| u32::from_str_radix(digits, 16).ok())
    {
        // A restore looks for the newest timeline by counting, so it also needs the history of an abandoned one.
        let is_abandoned = history.find_fork(timeline).is_none();
        return timeline < history.timeline && (timeline >= first.timeline || is_abandoned);
    }
    // The last file of a timeline is incomplete. The first file of the next one repeats its content.
    WalSegment::parse(name, size).is_some_and(|segment| {
        (segment.timeline > first.timeline || segment.start >= first.start)
            && history.find_fork(segment.timeline).is_some_and(|end| segment.start + size <= end)
    })
}

/// The name of the file that begins at `first`, if it is complete and from before the promotion.
fn name_first_due(first: WalSegment, history: &History, size: u64) -> Option<String> {
    let holds_end =
        |timeline: &u32| history.find_fork(*timeline).is_some_and(|end| first.start + size <= end);
    let timeline = (first.timeline..history.timeline).find(holds_end)?;
    Some(WalSegment { timeline, ..first }.name(size))
}

/// The archive's copy of a file, or `None` if it has none. A `restore_command` also fails while the archive is down, so a
/// failure counts only between two successes with `proof`. Waits for as long as that takes.
fn look_up(pg: &Postgres, name: &str, proof: &str) -> anyhow::Result<Option<Vec<u8>>> {
    loop {
        if is_archived(pg, proof, CATCH_UP_PATIENCE)? {
            if let Some(content) = fetch(pg, name, CATCH_UP_PATIENCE)? {
                return Ok(Some(content));
            }
            if is_archived(pg, proof, CATCH_UP_PATIENCE)? {
                return Ok(None);
            }
        }
        std::thread::sleep(CATCH_UP_RETRY_DELAY);
    }
}

/// Before a promotion: leaves what this member had not archived in an earlier term to [`archive_missed_files`]. The archive
/// may have got those files meanwhile, and they may have been damaged here.
pub fn note_unarchived_files(pg: &Postgres) -> anyhow::Result<()> {
    if pg.settings()?.restore_command().is_none() {
        return Ok(());
    }
    let statuses = pg.wal().files().below("archive_status");
    for status in statuses.list()? {
        let Some(name) = status.strip_suffix(".ready") else { continue };
        if name.ends_with(".history") {
            statuses.remove(&status)?;
        } else if name.len() == 24 && !pg.data.has(UNARCHIVED) {
            pg.data.write_text(UNARCHIVED, name)?;
        }
    }
    Ok(())
}

fn note_gap(pg: &Postgres, name: &str, why: &str) -> anyhow::Result<()> {
    log(format_args!("a restore will end at {name}: {why}"));
    // A new backup has to begin after the last gap.
    let last = pg.data.read_text(ARCHIVE_GAP)?.unwrap_or_default();
    pg.data.write_text(ARCHIVE_GAP, name.max(&last)).map(drop)
}

/// The server reads only the WAL since its last checkpoint, so it would archive an earlier bad block without noticing.
fn check_own_copy(pg: &Postgres, segment: WalSegment, end: u64, size: u64) -> anyhow::Result<()> {
    let name = segment.name(size);
    if end > segment.start
        && !is_readable(pg, segment.timeline, segment.start, Some(end), size)?
        && pg.wal().files().has(&name)
    {
        note_gap(pg, &name, "this member's copy is damaged")?;
    }
    Ok(())
}

/// True if two copies of a file have the same WAL. A replica may not have received the zeros that end a file after a switch.
fn has_same_wal(archived: &[u8], own: &[u8]) -> bool {
    let length = archived.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    archived.len() == own.len() && own.starts_with(&archived[..length])
}

/// Tells the archiver to pass over files of earlier timelines that the archive has already, which many commands would refuse
/// for ever. Two promotions from one timeline each leave its last file under the same name, which no restore reads.
fn pass_over_archived_files(pg: &Postgres, timeline: u32, size: u64) -> anyhow::Result<()> {
    let wal = pg.wal();
    let statuses = wal.files().below("archive_status");
    for status in statuses.list()? {
        let Some(name) = status.strip_suffix(".ready") else { continue };
        let is_partial = name.ends_with(".partial");
        let is_earlier = WalSegment::parse(name, size).is_some_and(|segment| segment.timeline < timeline);
        if !(is_partial || is_earlier) || !statuses.has(&status) {
            continue;
        }
        let Some(archived) = look_up(pg, name, &name_history_file(timeline))? else { continue };
        let is_same = std::fs::read(wal.files().path(name)).is_ok_and(|own| has_same_wal(&archived, &own));
        // The rename fails if the archiver has finished the file meanwhile.
        if (is_partial || is_same) && statuses.rename(&status, &format!("{name}.done")).is_ok() {
            log(format_args!("the archive already has {name}"));
        }
    }
    // After a failure the archiver sleeps for a minute, unless a signal wakes it.
    pg.reload()
}

/// On a new primary: hands the archiver the files that the former primary may not have archived.
pub fn archive_missed_files(pg: &Postgres) -> anyhow::Result<()> {
    if !pg.parameters()?.archives() || pg.settings()?.restore_command().is_none() {
        return pg.data.remove(UNARCHIVED);
    }
    let size = pg.read_control()?.number("Bytes per WAL segment")?;
    let wal = pg.wal();
    let history = wal.read_newest_history()?;
    // The archiver takes this file before all others.
    let proof = name_history_file(history.timeline);
    let statuses = wal.files().below("archive_status");
    let first = pg.data.read_text(UNARCHIVED)?.and_then(|name| WalSegment::parse(&name, size));
    if let Some((_, fork)) = history.list_forks().last() {
        check_own_copy(pg, WalSegment::containing(history.timeline, fork, size), fork, size)?;
    }
    // A file has no status at all if a primary died before it had written one, or had sent the end of the file.
    for name in wal.files().list()? {
        let (ready, done) = (format!("{name}.ready"), format!("{name}.done"));
        let from = first.or((!statuses.has(&done)).then_some(WalSegment { timeline: 1, start: 0 }));
        let is_history = name.ends_with(".history");
        // The history of an earlier timeline is due whenever it has no status, however new the mark is.
        let from = if is_history && !statuses.has(&done) {
            Some(WalSegment { timeline: 1, start: 0 })
        } else {
            from
        };
        if !from.is_some_and(|from| is_due(&name, from, &history, size)) {
            continue;
        }
        if let Some(segment) = WalSegment::parse(&name, size) {
            check_own_copy(pg, segment, segment.start + size, size)?;
        }
        if statuses.has(&ready) {
            continue;
        }
        // Many commands refuse to archive a file twice, and the archiver would then never get past it.
        let archived = look_up(pg, &name, &proof)?;
        let Ok(own) = std::fs::read(wal.files().path(&name)) else { continue };
        match archived {
            None => {
                log(format_args!("archiving {name}, which the former primary had not archived"));
                statuses.remove(&done)?;
                statuses.write_text(&ready, "")?;
            }
            // A history file may have been archived before it got its stamp.
            Some(archived) if is_history || has_same_wal(&archived, &own) => {}
            Some(_) => note_gap(pg, &name, "the archive has other WAL under that name")?,
        }
    }
    // The mark may be a few seconds old, so the first files are probably in the archive.
    let later = |it: &WalSegment| Some(WalSegment { start: it.start + size, ..*it });
    let due = std::iter::successors(first, later).map_while(|it| name_first_due(it, &history, size));
    for name in due.filter(|name| !wal.files().has(name)) {
        if look_up(pg, &name, &proof)?.is_none() {
            note_gap(pg, &name, "neither this member nor the archive has it")?;
            break;
        }
    }
    pass_over_archived_files(pg, history.timeline, size)?;
    pg.data.remove(UNARCHIVED)
}

/// Names the file that the archive lacks for good, until a backup has been taken that does not need it.
pub fn find_archive_gap(pg: &Postgres) -> anyhow::Result<Option<String>> {
    // Release 0.11 kept the mark in the state folder.
    if pg.member.state.has(ARCHIVE_GAP) {
        std::fs::rename(pg.member.state.path(ARCHIVE_GAP), pg.data.path(ARCHIVE_GAP))?;
    }
    if !pg.parameters()?.archives() {
        return Ok(None);
    }
    let Some(gap) = pg.data.read_text(ARCHIVE_GAP)? else { return Ok(None) };
    let wal = pg.wal();
    for name in wal.files().list()?.iter().filter(|name| name.ends_with(".backup") && **name > gap) {
        if wal.files().read_text(name)?.is_some_and(|text| !text.contains(CLONE_LABEL)) {
            return pg.data.remove(ARCHIVE_GAP).map(|()| None);
        }
    }
    Ok(Some(gap))
}

/// On a former primary: leaves the files that it has not archived to its successor.
pub fn forget_unarchived_files(pg: &Postgres) -> anyhow::Result<()> {
    let statuses = pg.wal().files().below("archive_status");
    for status in statuses.list()? {
        let Some(name) = status.strip_suffix(".ready") else { continue };
        // This member may be elected again before it has asked its successor what is left.
        if name.len() == 24 && !pg.data.has(UNARCHIVED) {
            pg.data.write_text(UNARCHIVED, name)?;
        }
        statuses.rename(&status, &format!("{name}.done"))?;
    }
    pg.member.state.remove(ARCHIVE_GAP)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_filled_in_as_the_server_does_it() {
        assert_eq!(fill_command("get %f \"%p\" 100%%f", "A", "b/c"), "get A \"b/c\" 100%f");
    }

    #[test]
    fn only_the_files_that_a_restore_needs_are_archived_late() {
        let size = 16 << 20;
        let history =
            History { timeline: 5, text: "1\t0/2000100\tx\n2\t0/5000100\tx\n4\t0/7000000\tx\n".to_owned() };
        let first = WalSegment::parse("000000020000000000000004", size).unwrap();
        let name = |timeline, number: u64| WalSegment { timeline, start: number * size }.name(size);
        let due = [name(2, 4), name(4, 5), name(4, 6), name_history_file(2), name_history_file(3)];
        let others = [name(2, 3), name(2, 5), name(3, 5), name(4, 7), name(5, 7), name_history_file(5)];
        assert_eq!(due.map(|name| is_due(&name, first, &history, size)), [true; 5]);
        assert_eq!(others.map(|name| is_due(&name, first, &history, size)), [false; 6]);

        let at = |number: u64| name_first_due(WalSegment { start: number * size, ..first }, &history, size);
        assert_eq!([4, 5, 7].map(at), [Some(name(2, 4)), Some(name(4, 5)), None]);
        // A replica that lagged was promoted before the file that its mark names.
        let ahead = WalSegment { timeline: 2, start: 9 * size };
        assert!(is_due(&name(4, 5), ahead, &history, size));
        assert!(is_due(&name_history_file(3), WalSegment { timeline: 4, ..ahead }, &history, size));
    }
}
