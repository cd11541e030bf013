//! The hooks of an election: `position`, `init` and `promote`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{bail, ensure};
use quorate_model::database::FirstData;
use quorate_model::primary::{HookAnswer, MemberCondition, MemberData, MemberProblemKind};
use rustix::process::Signal;
use serde::Deserialize;

use super::access::keep_access;
use super::archive::{note_unarchived_files, skip_used_timelines};
use super::damage::explain_lost_wal;
use super::files::{
    DataRequest, HISTORY, KEEP_AS, LOCKED_OUT, PROMOTED, PROMOTING, Postgres, REPAIR, REQUEST,
    RESTART_AS_PRIMARY, REWOUND, START_DAMAGE, ServerPhase, ServerRole, WAS_DEMOTED, Work, name_standby,
};
use super::limits::Limits;
use super::room::explain_full_disk;
use super::server::is_adopting;
use super::session::PsqlSession;
use super::settings::{Settings, clean_altered};
use super::tables::{await_start_check, check_recent_changes};
use crate::interruption::{in_progress, unfit};
use crate::member::{DatabaseMember, await_true, log, problem};
use crate::reached::has_rebooted;

/// How long a hook waits for the server before it reports, and is called again.
pub const STEP_PATIENCE: Duration = Duration::from_secs(2);
const RESTARTING: &str = "is restarting with new limits";

/// What a standby's replay is doing.
#[derive(Debug, Deserialize)]
struct Replay {
    is_standby: bool,
    is_receiving: bool,
    is_paused: bool,
    /// True if it has found no more WAL, and waits before it looks again.
    is_idle: bool,
    /// True if a query holds it up.
    is_blocked: bool,
}

const SELECT_REPLAY: &str = "(select jsonb_build_object(
    'is_standby', pg_is_in_recovery(),
    'is_receiving', current_setting('primary_conninfo') <> '' or exists (select from pg_stat_wal_receiver),
    'is_paused', case when pg_is_in_recovery() then pg_is_wal_replay_paused() else false end,
    'is_idle', coalesce(bool_or(wait_event = 'RecoveryRetrieveRetryInterval'), false),
    'is_blocked', coalesce(bool_or(wait_event like 'RecoveryConflict%' or wait_event_type in ('Lock', 'BufferPin', 'Buffer')), false))
    from pg_stat_activity where backend_type = 'startup')";

/// A standby pauses at the record with which the primary has raised a limit. Its parent starts it again with that limit.
pub fn restart_for_limits(pg: &Postgres, session: &mut PsqlSession) -> anyhow::Result<()> {
    let running: Limits = session.select(&Limits::select_running())?;
    if running.covers(Limits::of_control(&pg.read_control()?)?) {
        return Ok(());
    }
    pg.signal_server(Signal::INT)?;
    in_progress(RESTARTING)
}

fn await_idle_replay(pg: &Postgres, session: &mut PsqlSession) -> anyhow::Result<()> {
    let is_idle = await_true(STEP_PATIENCE, || {
        let replay: Replay = session.select(SELECT_REPLAY)?;
        if !replay.is_standby {
            return unfit("somebody has promoted this replica by hand");
        }
        if replay.is_paused {
            restart_for_limits(pg, session)?;
            session.execute("select pg_wal_replay_resume()")?;
        }
        if replay.is_blocked {
            session.execute(
                "select pg_terminate_backend(pid) from pg_stat_activity where backend_type = 'client backend' and state <> 'idle'",
            )?;
        }
        Ok(replay.is_idle && !replay.is_receiving)
    })?;
    if is_idle { Ok(()) } else { in_progress("is replaying WAL") }
}

/// Stops receiving, and waits until replay has run out of WAL.
pub fn detach(pg: &Postgres, session: &mut PsqlSession) -> anyhow::Result<()> {
    if pg.read_role()? == ServerRole::Detached {
        return Ok(());
    }
    clean_altered(&pg.data)?;
    pg.write_role(&ServerRole::Idle)?;
    pg.reload()?;
    await_idle_replay(pg, session)?;
    // The receiver may have stored more WAL as it exited. Another reload wakes replay to look for that.
    if session.select::<Option<bool>>("pg_last_wal_receive_lsn() > pg_last_wal_replay_lsn()")? == Some(true) {
        pg.reload()?;
        std::thread::sleep(Duration::from_millis(200));
        await_idle_replay(pg, session)?;
    }
    pg.write_role(&ServerRole::Detached).map(drop)
}

pub fn report_position(pg: &Postgres) -> anyhow::Result<HookAnswer> {
    let mut condition =
        MemberCondition { has_rebooted: has_rebooted(&pg.member), ..MemberCondition::default() };
    condition.problems.extend(explain_full_disk(pg));
    await_start(pg)?;
    if !pg.await_parent()? {
        return match (is_adopting(pg, &Settings::read_wanted(&pg.member)?.0), pg.read_failure()?) {
            (true, Some(failure)) => bail!(failure.why),
            (true, None) => in_progress("is starting"),
            (false, _) => Ok(HookAnswer { data: Some(MemberData::Empty), condition }),
        };
    }
    if pg.member.state.has(REWOUND) && pg.read_server_phase()? != ServerPhase::Ready {
        pg.write_role(&ServerRole::Idle)?;
        pg.reload()?;
        bail!("the data were rewound, and are not consistent yet");
    }
    if let Some(damage) = explain_stuck_start(pg)? {
        return Ok(answer_damaged(condition, format!("cannot start: {damage}")));
    }
    let mut session = pg.connect()?;
    await_start_check(pg, STEP_PATIENCE)?;
    detach(pg, &mut session)?;
    // The role does not tell whether this is due: `follow`, or an earlier call, may have detached the member unchecked.
    check_recent_changes(pg);
    pg.member.state.remove(REWOUND)?;
    let identity = session.identify()?;
    let position = pg.find_position(identity.timeline, identity.lsn)?;
    if let Some(damage) = explain_lost_wal(pg, position) {
        return Ok(answer_damaged(condition, damage));
    }
    condition.applied = Some(position.offset.min(session.select("pg_last_wal_replay_lsn() - '0/0'")?));
    Ok(HookAnswer { data: Some(MemberData::At(position)), condition })
}

fn answer_damaged(mut condition: MemberCondition, damage: String) -> HookAnswer {
    condition.problems.push(problem(MemberProblemKind::Durability, damage));
    HookAnswer { data: Some(MemberData::Unknown), condition }
}

/// Waits briefly for a server that is starting, because the guard would call the hook again only after a pause.
pub fn await_start(pg: &Postgres) -> anyhow::Result<()> {
    let is_over = || match pg.read_work()? {
        _ if !pg.has_data() || pg.member.state.has(REWOUND) => Ok(true),
        Work::Serving => Ok(pg.read_server_phase()? == ServerPhase::Ready),
        Work::Busy(_) | Work::Waiting => Ok(false),
    };
    await_true(STEP_PATIENCE, is_over).map(drop)
}

/// Names the damage for which a running server will never become ready.
pub fn explain_stuck_start(pg: &Postgres) -> anyhow::Result<Option<String>> {
    if pg.read_server_phase()? == ServerPhase::Ready {
        return Ok(None);
    }
    if pg.lacks_wal()? {
        return Ok(Some("files are missing from pg_wal".to_owned()));
    }
    pg.member.run.read_text(START_DAMAGE)
}

pub fn init(pg: &Postgres) -> anyhow::Result<()> {
    if pg.await_parent()? {
        return Ok(());
    }
    let (settings, digest) = Settings::read_wanted(&pg.member)?;
    if let FirstData::Adopted(node, _) = &settings.spec.first_data {
        bail!(
            "database.adopt: no member has the data of {node}; add placement: {{affinity: [node == {node}]}}"
        );
    }
    // The same settings would fail in the same way. Once this hook has timed out, another election follows.
    if let Some(failure) = pg.read_failure()?.filter(|failure| failure.under == digest) {
        bail!(failure.why);
    }
    pg.member.run.write(REQUEST, &DataRequest::Create)?;
    in_progress("is creating the first data")
}

/// The value of `synchronous_standby_names` for the member's term.
fn name_standbys(member: &DatabaseMember) -> String {
    let others = member.members.iter().filter(|ordinal| **ordinal != member.ordinal);
    let names: Vec<String> = others.map(|ordinal| name_standby(*ordinal, member.term)).collect();
    if member.sync == 0 { String::new() } else { format!("ANY {} ({})", member.sync, names.join(", ")) }
}

pub fn promote(pg: &Postgres) -> anyhow::Result<()> {
    let (member, run) = (&pg.member, &pg.member.run);
    ensure!(pg.await_parent()?, "this member has no data");
    await_true(STEP_PATIENCE, || Ok(pg.read_server_phase()? == ServerPhase::Ready))?;
    let mut session = pg.connect()?;
    // The rule for commits has to be in force before the first one.
    let standbys = name_standbys(member);
    pg.write_role(&ServerRole::Primary { standbys: standbys.clone(), slots: Vec::new() })?;
    clean_altered(&pg.data)?;
    pg.reload()?;
    let has_rule =
        || Ok(session.select::<String>("current_setting('synchronous_standby_names')")? == standbys);
    ensure!(await_true(STEP_PATIENCE, has_rule)?, "PostgreSQL does not reload its configuration");
    if !run.has(PROMOTING) {
        [REPAIR, KEEP_AS, REWOUND, WAS_DEMOTED].into_iter().try_for_each(|mark| member.state.remove(mark))?;
        note_unarchived_files(pg)?;
        skip_used_timelines(pg)?;
        run.write_text(PROMOTING, "")?;
    }
    if session.select("pg_is_in_recovery()")? {
        if session.select::<Limits>(&Limits::select_running())? != pg.parameters()?.limits() {
            run.write_text(RESTART_AS_PRIMARY, "")?;
            pg.signal_server(Signal::INT)?;
            // The next call must not find this server still ready.
            await_true(STEP_PATIENCE, || Ok(pg.read_server_phase()? != ServerPhase::Ready))?;
            return in_progress(RESTARTING);
        }
        session.execute("select pg_promote(false) where pg_is_in_recovery()")?;
        let is_promoted = await_true(STEP_PATIENCE * 5, || session.select("not pg_is_in_recovery()"))?;
        ensure!(is_promoted, "the promotion has not finished");
    }
    let history = pg.wal().stamp_timeline(Some(member.term))?;
    ensure!(history.term() == member.term, "the newest timeline belongs to term {}", history.term());
    member.state.write(HISTORY, &history)?;
    refuse_tablespaces(pg)?;
    // The role is probably fine as it is, and `status` reports it if not.
    if let Err(error) = keep_access(pg, &mut session) {
        log(format_args!("the role quorate could not be set up: {error:#}"));
    }
    run.write_text(LOCKED_OUT, "nobody\n")?;
    pg.reload()?;
    run.write_text(PROMOTED, "").map(drop)
}

/// Makes `CREATE TABLESPACE` fail. Its folder would lie outside of the state folder, and replay would end every replica
/// that lacks it. A database that has tablespaces already has to be able to drop them.
fn refuse_tablespaces(pg: &Postgres) -> anyhow::Result<()> {
    let links = pg.data.below("pg_tblspc");
    if links.list()?.is_empty() {
        fs::set_permissions(links.folder(), Permissions::from_mode(0o500))?;
    }
    Ok(())
}
