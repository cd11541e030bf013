//! Decides whether a member's data can follow the primary, and rewinds or replaces those that cannot.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_model::database::POSTGRES_FOLDER;

use super::files::{
    CLONE_LABEL, HISTORY, KEEP_AS, NEW_DATA, OLD_DATA, Postgres, REPAIR, REPLAYED, REWOUND, TABLE_RECORD,
    describe_connection,
};
use super::programs::run_logged;
use super::session::PsqlSession;
use super::slots::{name_member_slot, reserve_wal};
use super::wal::{History, WalSegment};
use crate::aside::Aside;
use crate::member::{Primary, await_true, log};
use crate::reached::Reached;

/// What a member needs before it can follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repair {
    Rewind,
    Clone,
}

impl Repair {
    pub fn name(self) -> &'static str {
        match self {
            Self::Rewind => "rewind",
            Self::Clone => "clone",
        }
    }
}

/// The WAL of a member that has replayed all that it has.
#[derive(Debug, Clone)]
pub struct OwnWal {
    pub system: u64,
    /// The timeline that replay has reached.
    pub timeline: u32,
    pub replayed: u64,
    pub newest_history: History,
}

/// The WAL of the primary.
#[derive(Debug, Clone)]
pub struct PrimaryWal {
    pub system: u64,
    pub history: History,
    /// The first position that it still has.
    pub oldest: u64,
    pub segment_size: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Comparison {
    /// The member's WAL is a prefix of the primary's, and the primary still has the rest.
    Prefix,
    Needs(Repair, &'static str),
    /// The member holds a database that has served, and is not the primary's. Only an operator may give that up.
    OtherDatabase,
}

pub fn compare_wal(own: &OwnWal, primary: &PrimaryWal) -> Comparison {
    if own.system != primary.system {
        return match own.newest_history.term() {
            0 => Comparison::Needs(Repair::Clone, "the database was created on another member"),
            _ => Comparison::OtherDatabase,
        };
    }
    // pg_rewind could mistake such a timeline for one of the primary's, and see nothing to do.
    if !primary.history.includes(&own.newest_history) {
        return Comparison::Needs(Repair::Clone, "the primary does not know this member's timeline");
    }
    if own.replayed < primary.oldest {
        return Comparison::Needs(Repair::Clone, "the primary no longer has the WAL that this member needs");
    }
    let fork = primary.history.find_fork(own.timeline).unwrap_or(0);
    if own.timeline != primary.history.timeline && own.replayed > fork {
        return Comparison::Needs(Repair::Rewind, "this member has WAL that the primary lacks");
    }
    Comparison::Prefix
}

/// Connects to the primary, and fails unless it is the one of its term.
pub fn inspect_primary(pg: &Postgres, primary: &Primary) -> anyhow::Result<(PsqlSession, PrimaryWal)> {
    let inspect = || {
        let mut session = pg.connect_to(primary)?;
        let identity = session.identify()?;
        let (oldest, segment_size): (String, u64) = session.select(
            "(select jsonb_build_array(min(right(name, 16)), max(size)) from pg_ls_waldir() where name ~ '^[0-9A-F]{24}$')",
        )?;
        let oldest =
            WalSegment::parse(&format!("00000000{oldest}"), segment_size).context("it has no WAL")?.start;
        let row = session.query(&format!("TIMELINE_HISTORY {}", identity.timeline))?;
        let text = row.split_once('|').context("it has no history")?.1.to_owned();
        let history = History { timeline: identity.timeline, text };
        ensure!(history.term() == primary.term, "the server there is in term {}", history.term());
        Ok((session, PrimaryWal { system: identity.system, history, oldest, segment_size }))
    };
    inspect().with_context(|| format!("the primary of term {} does not answer", primary.term))
}

pub fn count_replicas(primary: &mut PsqlSession) -> anyhow::Result<u32> {
    primary.select("(select count(*) from pg_stat_replication where state = 'streaming' and application_name like 'member%')")
}

/// Puts a complete data directory in place. The old data stay until then, and are put aside afterwards.
pub fn install_new_data(pg: &Postgres) -> anyhow::Result<()> {
    let state = &pg.member.state;
    // These marks describe the old data.
    [REPLAYED, HISTORY, TABLE_RECORD].into_iter().try_for_each(|mark| state.remove(mark))?;
    if state.has(POSTGRES_FOLDER) {
        state.rename(POSTGRES_FOLDER, OLD_DATA)?;
    }
    state.rename(NEW_DATA, POSTGRES_FOLDER)?;
    Reached::forget(&pg.member)?;
    put_old_data_aside(pg)?;
    [REPAIR, REWOUND, KEEP_AS].into_iter().try_for_each(|mark| state.remove(mark))
}

fn put_old_data_aside(pg: &Postgres) -> anyhow::Result<()> {
    let state = &pg.member.state;
    if !state.has(OLD_DATA) {
        return Ok(());
    }
    state.read(KEEP_AS)?.unwrap_or(Aside::Replaced).take(state, OLD_DATA)?;
    state.remove(KEEP_AS)
}

/// Copies the WAL that a rewind to this history will undo.
fn keep_diverged_wal(pg: &Postgres, primary: &PrimaryWal) -> anyhow::Result<()> {
    let (wal, size) = (pg.wal(), primary.segment_size);
    let timeline = wal.read_newest_history()?.timeline;
    let fork = primary.history.find_fork(timeline).context("the primary does not know the timeline")?;
    let copies = pg.member.state.below(NEW_DATA);
    copies.clear()?;
    let mut segment = WalSegment::containing(timeline, fork, size);
    while wal.has_begun(segment, size) {
        let name = segment.name(size);
        std::fs::copy(wal.files().path(&name), copies.path(&name))?;
        std::fs::File::open(copies.path(&name))?.sync_all()?;
        segment.start += size;
    }
    Aside::RewoundWal.take(&pg.member.state, NEW_DATA)
}

/// Undoes what an interrupted clone or rewind has left.
pub fn remove_unfinished_data(pg: &Postgres) -> anyhow::Result<()> {
    let state = &pg.member.state;
    if !state.has(POSTGRES_FOLDER) && state.has(OLD_DATA) {
        state.rename(OLD_DATA, POSTGRES_FOLDER)?;
    }
    put_old_data_aside(pg)?;
    state.remove(NEW_DATA)
}

/// Reads the percentage from a line of `pg_basebackup --progress`, such as `120/400 kB (30%), 0/1 tablespace`.
fn parse_progress(line: &str) -> Option<u8> {
    line.split_once(" kB (")?.1.split_once('%')?.0.parse().ok()
}

/// Copies the primary's data. The copy answers queries only once it has replayed all that the primary had when the copy
/// ended. That includes every commit that this member ever confirmed, so a member that can tell its position may count.
pub fn clone_primary(pg: &Postgres, primary: &Primary) -> anyhow::Result<()> {
    pg.note_stage("is cloning the primary")?;
    log(format_args!("cloning the primary at {}", primary.host));
    let (mut session, wal) = inspect_primary(pg, primary)?;
    if pg.member.state.has(POSTGRES_FOLDER) {
        // The data that this clone replaces will take that place, and three copies might not fit.
        pg.member.state.remove(Aside::Replaced.folder())?;
    }
    pg.member.state.remove(NEW_DATA)?;
    let mut command = pg.programs()?.command(pg, "pg_basebackup");
    command.args([
        "-w",
        "--checkpoint=fast",
        "--no-manifest",
        "--progress",
        "-d",
        &describe_connection(primary),
    ]);
    command.args(["--label", CLONE_LABEL, "-D"]).arg(pg.member.state.path(NEW_DATA));
    let slot = name_member_slot(pg.member.ordinal);
    match reserve_wal(&mut session, &slot) {
        Ok(()) => drop(command.arg(format!("--slot={slot}"))),
        Err(error) => log(format_args!("cloning without a replication slot: {error:#}")),
    }
    drop(session);
    let note_progress = |percent| pg.note_stage(&format!("is cloning the primary ({percent} %)"));
    let copied = run_logged(command, |line| {
        parse_progress(line).map_or(Ok(false), |it| note_progress(it).map(|()| true))
    });
    if copied.is_err() {
        pg.member.state.remove(NEW_DATA)?;
    }
    copied?;
    install_new_data(pg)?;
    pg.member.state.write(HISTORY, &wal.history)
}

/// Rewinds the data to the primary's history. Returns false if they have to be cloned instead.
fn rewind(pg: &Postgres, primary: &Primary) -> anyhow::Result<bool> {
    pg.note_stage("is being rewound to the history of the primary")?;
    let (mut session, wal) = inspect_primary(pg, primary)?;
    // pg_rewind takes each side's timeline from its last checkpoint.
    session.be_patient()?;
    session.execute("checkpoint")?;
    let timeline = pg.read_control()?.number("Latest checkpoint's TimeLineID")?;
    if timeline != u64::from(pg.wal().read_newest_history()?.timeline) {
        return Ok(false);
    }
    // An interrupted rewind destroys this copy, so its commits have to be on enough other members first.
    if !await_true(Duration::from_secs(2), || Ok(count_replicas(&mut session)? >= pg.member.sync))? {
        return Ok(false);
    }
    drop(session);
    match keep_diverged_wal(pg, &wal) {
        // The copy would be erased at once for the same reason.
        Err(error)
            if error
                .downcast_ref::<std::io::Error>()
                .is_some_and(|error| error.kind() == ErrorKind::StorageFull) =>
        {
            log(format_args!("there is no room to keep the WAL that the rewind undoes"));
            pg.member.state.remove(NEW_DATA)?;
        }
        kept => kept?,
    }
    // Half-rewound data are useless, so they are out of the server's sight meanwhile.
    let state = &pg.member.state;
    state.rename(POSTGRES_FOLDER, NEW_DATA)?;
    [REPLAYED, HISTORY, TABLE_RECORD].into_iter().try_for_each(|mark| state.remove(mark))?;
    Reached::forget(&pg.member)?;
    state.write_text(REWOUND, &format!("{}\n", primary.term))?;
    let mut command = pg.programs()?.command(pg, "pg_rewind");
    command.arg("--no-ensure-shutdown").arg("-D").arg(state.path(NEW_DATA));
    command.arg(format!("--source-server={} dbname=postgres", describe_connection(primary)));
    // Without a backup label, pg_rewind has found nothing to do, although the histories differ.
    if run_logged(command, |_| Ok(false)).is_err() || !state.below(NEW_DATA).has("backup_label") {
        return state.remove(NEW_DATA).map(|()| false);
    }
    state.rename(NEW_DATA, POSTGRES_FOLDER)?;
    state.remove(REPAIR)?;
    state.write(HISTORY, &wal.history).map(|()| true)
}

/// Does the repair that an earlier run has asked for. Without a primary the data stay as they are: they may be the newest.
pub fn repair_at_start(pg: &Postgres) -> anyhow::Result<()> {
    let state = &pg.member.state;
    let Some(primary) = pg.member.primary.as_ref().filter(|_| pg.has_data()) else { return Ok(()) };
    let asked = state.read_text(REPAIR)?;
    let repaired = match asked.as_deref().map(str::trim) {
        // Data that never became consistent after a rewind cannot be rewound again.
        _ if state.has(REWOUND) => clone_primary(pg, primary),
        Some(name) if name == Repair::Rewind.name() => {
            rewind(pg, primary).and_then(|is_done| if is_done { Ok(()) } else { clone_primary(pg, primary) })
        }
        Some(_) => clone_primary(pg, primary),
        None => Ok(()),
    };
    repaired.or_else(|error| pg.note_failure(primary.term, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "1\t0/100\tx\n# term 1 a\n";

    fn compare(timeline: u32, replayed: u64, history: &str, system: u64) -> Comparison {
        let text = format!("{FIRST}2\t0/800\tx\n# term 2 b\n");
        let primary =
            PrimaryWal { system: 7, history: History { timeline: 3, text }, oldest: 0x400, segment_size: 1 };
        let newest_history = History { timeline, text: history.to_owned() };
        compare_wal(&OwnWal { system, timeline, replayed, newest_history }, &primary)
    }

    #[test]
    fn a_member_follows_only_if_its_wal_is_a_prefix_that_the_primary_can_continue() {
        assert_eq!(compare(2, 0x800, FIRST, 7), Comparison::Prefix);
        assert_eq!(compare(2, 0x400, FIRST, 7), Comparison::Prefix);
        assert!(matches!(compare(2, 0x801, FIRST, 7), Comparison::Needs(Repair::Rewind, _)));
        assert!(matches!(compare(2, 0x3ff, FIRST, 7), Comparison::Needs(Repair::Clone, _)));
        let same_number = format!("{FIRST}2\t0/800\tx\n# unfinished c\n");
        assert!(matches!(compare(3, 0x900, &same_number, 7), Comparison::Needs(Repair::Clone, _)));
    }

    #[test]
    fn another_database_is_replaced_only_if_it_has_never_served() {
        assert!(matches!(compare(1, 0x500, "", 8), Comparison::Needs(Repair::Clone, _)));
        assert_eq!(compare(2, 0x500, FIRST, 8), Comparison::OtherDatabase);
    }

    #[test]
    fn the_progress_of_a_clone_is_read() {
        assert_eq!(
            [" 120/400 kB (30%), 0/1 tablespace", "waiting for checkpoint"].map(parse_progress),
            [Some(30), None]
        );
    }
}
