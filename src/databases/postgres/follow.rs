//! The hook `follow`: compares a member's data with the primary's, and attaches the member or has it repaired.

use std::time::Duration;

use anyhow::{bail, ensure};

use super::access::write_password_file;
use super::archive::forget_unarchived_files;
use super::damage::explain_lost_wal;
use super::election::{STEP_PATIENCE, await_start, detach, explain_stuck_start};
use super::files::{
    DAMAGED_FILES, DataRequest, HISTORY, KEEP_AS, Postgres, REPAIR, REQUEST, REWOUND, ServerPhase,
    ServerRole, WAS_DEMOTED,
};
use super::repair::{Comparison, OwnWal, Repair, compare_wal, count_replicas, inspect_primary};
use super::session::PsqlSession;
use super::slots::{SELECT_SLOTS, Slot, drop_leftover_slots, tend_member_slot};
use super::tables::{await_start_check, describe_damage};
use crate::aside::Aside;
use crate::interruption::{in_progress, unfit};
use crate::member::{Primary, await_true, read_uptime};
use crate::reached::Reached;

/// A clone is hard work for the primary, so a failed one is not repeated at once.
const CLONE_RETRY_DELAY: Duration = Duration::from_secs(10);
const IS_STREAMING: &str = "exists (select from pg_stat_wal_receiver where status = 'streaming')";

pub fn follow(pg: &Postgres) -> anyhow::Result<()> {
    let state = &pg.member.state;
    let primary = pg.member.require_primary()?;
    write_password_file(pg)?;
    await_start(pg)?;
    if !pg.await_parent()? {
        check_may_clone(pg, primary)?;
        inspect_primary(pg, primary)?;
        pg.member.run.write(REQUEST, &DataRequest::Clone(primary.clone()))?;
        return in_progress("is cloning the primary");
    }
    if let Some(term) = state.read_text(REWOUND)?
        && pg.read_server_phase()? != ServerPhase::Ready
    {
        // Rewound data need more WAL, from the same primary, before the server answers.
        if term.trim() != primary.term.to_string() {
            return ask_for_repair(pg, primary, Repair::Clone, "the primary changed during a rewind");
        }
        pg.write_role(&ServerRole::Replica { of: primary.clone(), slot: None })?;
        pg.reload()?;
        return in_progress("is catching up after a rewind");
    }
    if let Some(damage) = explain_stuck_start(pg)? {
        inspect_primary(pg, primary)?;
        return ask_for_repair(pg, primary, Repair::Clone, &damage);
    }
    let mut session = pg.connect()?;
    await_start_check(pg, STEP_PATIENCE)?;
    state.remove(REWOUND)?;
    let is_attached = matches!(pg.read_role()?, ServerRole::Replica { of, .. } if of == *primary);
    if !(is_attached && session.select(IS_STREAMING)?) {
        attach(pg, &mut session, primary)?;
    }
    if !state.has(WAS_DEMOTED) {
        drop_leftover_slots(&mut session)?;
        forget_unarchived_files(pg)?;
        state.write_text(WAS_DEMOTED, "")?;
    }
    Ok(())
}

fn attach(pg: &Postgres, session: &mut PsqlSession, primary: &Primary) -> anyhow::Result<()> {
    detach(pg, session)?;
    pg.wal().remove_last_placeholders()?;
    let identity = session.identify()?;
    let own = OwnWal {
        system: identity.system,
        timeline: identity.timeline,
        replayed: session.select("pg_last_wal_replay_lsn() - '0/0'")?,
        newest_history: pg.wal().read_newest_history()?,
    };
    let (mut of_primary, theirs) = inspect_primary(pg, primary)?;
    let comparison = compare_wal(&own, &theirs);
    let end = pg.find_position(own.timeline, own.replayed)?;
    if own.system == theirs.system {
        let safe = Reached::read(&pg.member).and_then(|reached| reached.find_last_safe_write(end));
        if safe.is_some_and(|safe| !theirs.history.has_position(safe)) {
            return ask_to_keep(
                pg,
                primary,
                Aside::LostWrites,
                "the primary lacks commits that were confirmed",
            );
        }
        // The tables may be ahead of what is left of the WAL, so neither a rewind nor more WAL is sure to mend them.
        if let Some(damage) = explain_lost_wal(pg, end) {
            return ask_for_repair(pg, primary, Repair::Clone, &format!("this member {damage}"));
        }
    } else if comparison != Comparison::OtherDatabase && pg.member.state.has(HISTORY) {
        return ask_to_keep(
            pg,
            primary,
            Aside::OtherDatabase,
            "somebody has replaced this member's database",
        );
    }
    match comparison {
        Comparison::Prefix => replace_if_damaged(pg, &mut of_primary, primary)?,
        // A rewind copies only the pages that have changed.
        Comparison::Needs(_, why) if pg.data.has(DAMAGED_FILES) => {
            return ask_for_repair(pg, primary, Repair::Clone, why);
        }
        Comparison::Needs(_, why) if is_damaged(&mut of_primary)? => {
            return ask_to_keep(pg, primary, Aside::Undamaged, why);
        }
        Comparison::Needs(repair, why) => return ask_for_repair(pg, primary, repair, why),
        Comparison::OtherDatabase => {
            bail!(
                "this member holds another database; to put it aside, run: quorate state {} --empty",
                pg.member.slot()
            )
        }
    }
    if own.timeline != theirs.history.timeline {
        pg.note_replayed(own.timeline, own.replayed, theirs.segment_size)?;
    }
    // From here on the member may confirm commits of this term, so it has to know the term first.
    pg.member.state.write(HISTORY, &theirs.history)?;
    pg.member.state.remove(REPAIR)?;
    pg.member.state.remove(KEEP_AS)?;
    // Commits may be waiting for this replica, so it attaches even without a slot. `status` reports the cause.
    let slots: Vec<Slot> = session.select(SELECT_SLOTS)?;
    let slot = tend_member_slot(&mut of_primary, pg.member.ordinal, own.replayed, &slots).unwrap_or_default();
    pg.write_role(&ServerRole::Replica { of: primary.clone(), slot })?;
    pg.reload()?;
    ensure!(await_true(STEP_PATIENCE * 2, || session.select(IS_STREAMING))?, "replication has not started");
    Ok(())
}

fn is_damaged(primary: &mut PsqlSession) -> anyhow::Result<bool> {
    primary.select(&format!("pg_read_binary_file('{DAMAGED_FILES}', 0, 1, true) is not null"))
}

/// Asks for a clone if that would mend this member. One whose clone has failed follows as it is, since commits may need it.
fn replace_if_damaged(pg: &Postgres, of_primary: &mut PsqlSession, primary: &Primary) -> anyhow::Result<()> {
    match describe_damage(pg) {
        Some(damage) if pg.read_failure()?.is_none() && !is_damaged(of_primary)? => {
            ask_for_repair(pg, primary, Repair::Clone, &format!("this member {damage}"))
        }
        _ => Ok(()),
    }
}

/// For a replica that is attached: has damaged data replaced, once the primary can commit without this member.
pub fn replace_if_dispensable(pg: &Postgres) -> anyhow::Result<()> {
    let primary = pg.member.require_primary()?;
    if pg.data.has(DAMAGED_FILES)
        && let Ok(mut of_primary) = pg.connect_to(primary)
        && count_replicas(&mut of_primary)? > pg.member.sync
    {
        replace_if_damaged(pg, &mut of_primary, primary)?;
    }
    Ok(())
}

fn check_may_clone(pg: &Postgres, primary: &Primary) -> anyhow::Result<()> {
    match pg.read_failure()? {
        Some(failure) if failure.under == primary.term && read_uptime() < failure.at + CLONE_RETRY_DELAY => {
            bail!("copying the data of the primary has failed: {}", failure.why)
        }
        _ => Ok(()),
    }
}

fn ask_to_keep(pg: &Postgres, primary: &Primary, aside: Aside, why: &str) -> anyhow::Result<()> {
    aside.check_free(&pg.member.state)?;
    pg.member.state.write(KEEP_AS, &aside)?;
    ask_for_repair(pg, primary, Repair::Clone, why)
}

fn ask_for_repair(pg: &Postgres, primary: &Primary, repair: Repair, why: &str) -> anyhow::Result<()> {
    check_may_clone(pg, primary)?;
    pg.member.state.write_text(REPAIR, &format!("{}\n", repair.name()))?;
    unfit(format!("the data need a {}, because {why}", repair.name()))
}
