//! The hook `status`: reports the position, looks for whatever would break the next failover, and applies new settings.
//!
//! On the primary, a failure of this hook means that it cannot commit, and gets it replaced. So everything else that goes
//! wrong there is reported as a problem.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_model::primary::{
    HookAnswer, MemberCondition, MemberData, MemberProblem, MemberProblemKind as Kind, ReplicationPosition,
};
use serde::{Deserialize, Serialize};

use super::access::{keep_access, note_password_applied, write_password_file};
use super::archive::find_archive_gap;
use super::clients::list_client_problems;
use super::damage::is_end_of_record;
use super::election::restart_for_limits;
use super::files::{
    ARCHIVE_GAP, CHECKING_ARCHIVE, KEEPS_LIMITS, LAST_ALTERED, Postgres, ServerPhase, ServerRole, UNARCHIVED,
    UNSTARTABLE,
};
use super::fitness::list_fitness_problems;
use super::follow::replace_if_dispensable;
use super::kept_sessions::{KeptSession, KeptSessions};
use super::limits::Limits;
use super::room::explain_full_disk;
use super::session::{PsqlSession, SystemIdentity};
use super::settings::{ALTERED, Parameters, parse_setting, store_altered};
use super::slots::{SELECT_SLOTS, Slot, list_slot_problems, list_synchronized_slots, tend_member_slot};
use crate::interruption::{Interruption, unfit};
use crate::member::{DatabaseMember, problem, read_uptime};
use crate::reached::Reached;

/// For this run: the [`ReplicaChecks`].
const CHECKS: &str = "checks";
/// How often a replica visits the primary.
const LOGIN_INTERVAL: Duration = Duration::from_secs(3);
/// Twice the time for which a query may hold up replay by default.
const MAX_REPLAY_DELAY: Duration = Duration::from_secs(60);
const ARCHIVE_CHECK_PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, Deserialize)]
struct ServerFacts {
    is_standby: bool,
    is_connected: bool,
    is_paused: bool,
    replayed: Option<u64>,
    /// How far each replica whose confirmations count has replayed, the furthest first.
    confirmed: Vec<u64>,
    limits: Limits,
    /// The server never clears its own flag after a change that was taken back, so such parameters are left out.
    pending_restart: BTreeSet<String>,
    slots: Vec<Slot>,
    /// How many seconds the oldest file has waited for the archiver.
    archive_wait: Option<f64>,
    is_archiver_failing: bool,
    /// True if clients load a library as they log in, which replication connections do not, and one more has room.
    needs_client_login: bool,
}

fn read_facts(session: &mut PsqlSession) -> anyhow::Result<ServerFacts> {
    // Listing all parameters is slow. Only a reload changes them, and a new session follows each reload.
    let may_need_restart = session.may_need_restart;
    let facts: ServerFacts = session.select_prepared(&format!(
        "jsonb_build_object(
        'is_standby', pg_is_in_recovery(),
        'is_connected', exists (select from pg_stat_wal_receiver where status <> 'starting'),
        'is_paused', case when pg_is_in_recovery() then pg_is_wal_replay_paused() else false end,
        'replayed', pg_last_wal_replay_lsn() - '0/0',
        'confirmed', array(select replay_lsn - '0/0' from pg_stat_replication
            where sync_state = 'quorum' and replay_lsn is not null order by 1 desc),
        'limits', {},
        'pending_restart', array(select name from pg_settings
            where {may_need_restart} and pending_restart
                and (source <> 'default' or name in (select lower(name) from pg_file_settings))),
        'slots', {SELECT_SLOTS},
        'needs_client_login', current_setting('session_preload_libraries') || current_setting('local_preload_libraries') <> ''
            and (select count(*) + 1 from pg_stat_activity where backend_type = 'client backend') < current_setting('max_connections')::int,
        'archive_wait', (select extract(epoch from now() - min(modification)) from pg_ls_archive_statusdir()
            where name like '%.ready' and current_setting('archive_mode') <> 'off' and not pg_is_in_recovery()),
        'is_archiver_failing', exists (select from pg_stat_archiver
            where last_failed_time > coalesce(last_archived_time, '-infinity')))",
        Limits::select_running()
    ))?;
    session.may_need_restart = !facts.pending_restart.is_empty();
    Ok(facts)
}

/// What a replica remembers from one call to the next.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct ReplicaChecks {
    term: u64,
    logged_in_at: Option<Duration>,
    /// Why each of the last attempts has failed. One failure is normal while a primary stops.
    failures: Vec<String>,
    /// A position that the replica has not replayed yet, and since when it has had it.
    backlog: Option<(u64, Duration)>,
}

impl ReplicaChecks {
    /// Returns how long the replica has at least been keeping WAL without replaying it. The time of the last replayed
    /// commit cannot tell that, since it also ages while nobody writes.
    fn measure_replay_delay(&mut self, received: u64, replayed: u64, now: Duration) -> Duration {
        self.backlog.take_if(|(lsn, _)| *lsn <= replayed);
        // The end of what was received may be half a record, which cannot be replayed yet.
        let whole = received.saturating_sub(64 << 10);
        if whole > replayed && self.backlog.is_none() {
            self.backlog = Some((whole, now));
        }
        self.backlog.map_or(Duration::ZERO, |(_, since)| now.saturating_sub(since))
    }
}

pub fn report_status(pg: &Postgres, sessions: &mut KeptSessions) -> anyhow::Result<HookAnswer> {
    let mut answer = HookAnswer::default();
    let checked = check_member(pg, sessions, &mut answer);
    sessions.close_unwanted();
    match checked {
        Err(error) if pg.member.is_primary && !error.is::<Interruption>() => {
            answer.condition.problems.push(problem(Kind::Other, format!("cannot be checked: {error:#}")));
            Ok(answer)
        }
        checked => checked.map(|()| answer),
    }
}

fn check_member(pg: &Postgres, sessions: &mut KeptSessions, answer: &mut HookAnswer) -> anyhow::Result<()> {
    let member = &pg.member;
    if member.is_primary && pg.read_server_phase()? == ServerPhase::Stopping {
        return unfit("PostgreSQL accepts no connection, because somebody has told it to shut down");
    }
    // The server itself would notice that only after a minute.
    if matches!(pg.data.path("global/pg_control").try_exists(), Ok(false)) {
        return unfit("files of its data directory have been removed");
    }
    let session = sessions.local.connect(pg)?;
    let identity = session.identify()?;
    let facts = read_facts(session)?;
    if facts.is_standby == member.is_primary {
        return unfit("the server does not have the role that it was given; was pg_promote called by hand?");
    }
    answer.data = Some(MemberData::At(pg.find_position(identity.timeline, identity.lsn)?));
    note_reached(pg, identity, &facts)?;
    let condition = &mut answer.condition;
    condition.server_version = Some(pg.programs()?.version);
    condition.problems.extend(explain_full_disk(pg));
    write_password_file(pg)?;
    pg.update_settings(session, condition)?;
    if member.is_primary {
        check_primary(pg, session, &facts, condition)?;
    } else {
        check_replica(pg, session, &mut sessions.of_primary, &facts, identity.lsn, condition)?;
    }
    condition.problems.extend(list_slot_problems(&facts.slots, member.is_primary));
    condition.problems.extend(explain_pending_restart(pg, &facts)?);
    if member.is_primary {
        condition.problems.extend(list_client_problems(session, &member.slot()));
    }
    condition.problems.extend(list_fitness_problems(pg, session));
    Ok(())
}

fn note_reached(pg: &Postgres, identity: SystemIdentity, facts: &ServerFacts) -> anyhow::Result<()> {
    let member = &pg.member;
    let end = if facts.is_standby {
        facts.replayed
    } else {
        Some(identity.lsn).filter(|lsn| is_end_of_record(*lsn))
    };
    let Some(end) = end else { return Ok(()) };
    let position = pg.find_position(identity.timeline, end)?;
    let history = pg.wal().read_history(identity.timeline)?;
    let beginning = history.list_forks().last().map_or(0, |(_, fork)| fork);
    let confirmed = member.sync.checked_sub(1).and_then(|index| facts.confirmed.get(index as usize));
    let confirmed =
        confirmed.filter(|lsn| **lsn > beginning).map(|lsn| ReplicationPosition { offset: *lsn, ..position });
    Reached::new(member, position, confirmed).note(member);
    Ok(())
}

fn check_primary(
    pg: &Postgres,
    session: &mut PsqlSession,
    facts: &ServerFacts,
    condition: &mut MemberCondition,
) -> anyhow::Result<()> {
    if let Err(error) = keep_access(pg, session) {
        condition.problems.push(problem(Kind::Login, format!("cannot set up the role quorate: {error:#}")));
    }
    if let ServerRole::Primary { standbys, .. } = pg.read_role()?
        && pg.write_role(&ServerRole::Primary { standbys, slots: list_synchronized_slots(&facts.slots) })?
    {
        pg.reload()?;
    }
    if facts.needs_client_login
        && let Err(error) = pg.log_in_as_client(session)
    {
        let remedy = format!("quorate exec {} -- psql -d replication=database", pg.member.service);
        let text = format!("lets no client log in: {error:#}; this session still opens: {remedy}");
        condition.problems.push(problem(Kind::Login, text));
    }
    condition.problems.extend(explain_archive_trouble(&pg.member, facts));
    let parameters = pg.parameters()?;
    if let Some(name) = find_archive_gap(pg)? {
        let text =
            format!("has no sound copy of {name} in its archive, so a restore ends there; take a new backup");
        condition.problems.push(problem(Kind::Archive, text));
    }
    let checking_since = pg.member.run.read::<Duration>(CHECKING_ARCHIVE)?;
    if checking_since.is_some_and(|since| read_uptime() > since + ARCHIVE_CHECK_PATIENCE) {
        let text =
            "cannot tell yet whether its archive has the WAL of the former primary; check restore_command";
        condition.problems.push(problem(Kind::Archive, text));
    }
    if parameters.archives() && pg.settings()?.restore_command().is_none() {
        let text =
            "could leave a gap in its archive at a failover; add restore_command to database.parameters";
        condition.problems.push(problem(Kind::Archive, text));
    }
    condition.problems.extend(list_setting_problems(&parameters, pg.member.sync));
    if !pg.data.below("pg_tblspc").list()?.is_empty() {
        let text = "has tablespaces, so no replica can be cloned again; move their tables to pg_default, and drop them";
        condition.problems.push(problem(Kind::Other, text));
    }
    Ok(())
}

fn explain_archive_trouble(member: &DatabaseMember, facts: &ServerFacts) -> Option<MemberProblem> {
    let what = match facts.archive_wait? {
        10.0.. if facts.is_archiver_failing => "archive_command fails",
        60.0.. => "a file has waited for over a minute",
        _ => return None,
    };
    let text =
        format!("does not archive its WAL, which fills its disk: {what}; see quorate logs {}", member.slot());
    Some(problem(Kind::Archive, text))
}

fn list_setting_problems(parameters: &Parameters, sync: u32) -> Vec<MemberProblem> {
    let mut problems = Vec::new();
    let weak_commits: &[&str] =
        if sync > 0 { &["off", "false", "no", "0", "local", "remote_write"] } else { &[] };
    for (name, weak) in [("synchronous_commit", weak_commits), ("fsync", &["off", "false", "no", "0"])] {
        if let Some(value) = parameters.find(name).filter(|value| weak.contains(&&*value.to_lowercase())) {
            let text = format!("has {name} = {value}, so a failover may lose acknowledged commits");
            problems.push(problem(Kind::Durability, text));
        }
    }
    let is_overridden =
        |(name, value): &(&String, &String)| parameters.altered.get(*name).is_some_and(|it| it != *value);
    if let Some((name, _)) = parameters.written.iter().find(is_overridden) {
        let text =
            format!("ignores {name} in database.parameters; to use it, run: ALTER SYSTEM RESET {name}");
        problems.push(problem(Kind::Overridden, text));
    }
    problems
}

fn explain_pending_restart(pg: &Postgres, facts: &ServerFacts) -> anyhow::Result<Option<MemberProblem>> {
    let (member, parameters) = (&pg.member, pg.parameters()?);
    let mut names = facts.pending_restart.clone();
    // The limits are on the command line, so the server's own opinion about them says nothing.
    facts.limits.to_settings().for_each(|(name, _)| _ = names.remove(name));
    names.extend(facts.limits.list_differences(parameters.limits()).map(str::to_owned));
    let slot = member.slot();
    if let Some(failed) = name_unstartable(member, &parameters)? {
        let remedy = format!("see quorate logs {slot}, and use ALTER SYSTEM RESET");
        let text = format!("could not start with what ALTER SYSTEM has set for {failed}; {remedy}");
        return Ok(Some(problem(Kind::Settings, text)));
    }
    if names.is_empty() {
        return Ok(None);
    }
    let names = Vec::from_iter(names).join(", ");
    let target = if member.is_primary { &member.service } else { &slot };
    Ok(Some(if member.run.has(KEEPS_LIMITS) {
        let remedy = format!(
            "finish any prepared transactions, or see quorate logs {slot}; then: quorate restart {target}"
        );
        problem(Kind::Settings, format!("could not start with a lower {names}; {remedy}"))
    } else {
        problem(Kind::Restart, format!("keeps its earlier {names} until a restart: quorate restart {target}"))
    }))
}

/// Names the changes of `ALTER SYSTEM` with which a start has failed, for as long as all of them are still there.
fn name_unstartable(member: &DatabaseMember, parameters: &Parameters) -> anyhow::Result<Option<String>> {
    let read = |mark| {
        let text = member.state.read_text(mark)?.unwrap_or_default();
        anyhow::Ok(BTreeMap::from_iter(text.lines().filter_map(parse_setting)))
    };
    let (mut changes, started) = (read(UNSTARTABLE)?, read(LAST_ALTERED)?);
    changes.retain(|name, value| started.get(name) != Some(value));
    let is_current = changes.iter().all(|(name, value)| parameters.altered.get(name) == Some(value));
    Ok((is_current && !changes.is_empty()).then(|| Vec::from_iter(changes.into_keys()).join(", ")))
}

fn check_replica(
    pg: &Postgres,
    session: &mut PsqlSession,
    of_primary: &mut KeptSession,
    facts: &ServerFacts,
    received: u64,
    condition: &mut MemberCondition,
) -> anyhow::Result<()> {
    let member = &pg.member;
    if facts.is_paused {
        restart_for_limits(pg, session)?;
    }
    if !facts.is_connected {
        bail!("this member is not connected to the primary");
    }
    replace_if_dispensable(pg)?;
    let now = read_uptime();
    let known = member.run.read::<ReplicaChecks>(CHECKS)?.filter(|known| known.term == member.term);
    let mut checks = known.unwrap_or(ReplicaChecks { term: member.term, ..ReplicaChecks::default() });
    condition.applied = facts.replayed;
    let delay = checks.measure_replay_delay(received, facts.replayed.unwrap_or(0), now);
    if facts.is_paused {
        let remedy = format!("quorate exec {} -- psql -c 'select pg_wal_replay_resume()'", member.slot());
        condition
            .problems
            .push(problem(Kind::Replay, format!("has paused its replay; to continue: {remedy}")));
    } else if delay > MAX_REPLAY_DELAY {
        let text =
            "replays WAL over a minute late, so its reads are outdated and a failover would have to wait";
        condition.problems.push(problem(Kind::Replay, text));
    }
    if checks.logged_in_at.is_none_or(|at| now >= at + LOGIN_INTERVAL) {
        checks.logged_in_at = Some(now);
        match visit_primary(pg, of_primary, received, &facts.slots) {
            Ok(()) => checks.failures.clear(),
            Err(error) => checks.failures.insert(0, format!("{error:#}")),
        }
        checks.failures.truncate(2);
    }
    if let [newest, _] = &checks.failures[..] {
        condition.problems.push(problem(Kind::Login, newest));
    }
    member.run.write(CHECKS, &checks)
}

/// Logs in to the primary as after a failover, and takes over what a promoted member would need from it.
fn visit_primary(pg: &Postgres, kept: &mut KeptSession, received: u64, slots: &[Slot]) -> anyhow::Result<()> {
    let member = &pg.member;
    let primary = member.require_primary()?;
    let session = kept.connect_to(pg, primary).context("cannot log in to the primary again")?;
    note_password_applied(pg)?;
    let read = format!(
        "jsonb_build_array(convert_from(pg_read_binary_file('{ALTERED}', 0, 1000000, true), 'UTF8'),
        (select least(convert_from(pg_read_binary_file('{UNARCHIVED}', 0, 24, true), 'UTF8'), min(left(name, 24)),
            pg_walfile_name(pg_current_wal_lsn())) from pg_ls_archive_statusdir()
            where name ~ '^[0-9A-F]{{24}}[.]ready$' having current_setting('archive_mode') = 'on'),
        convert_from(pg_read_binary_file('{ARCHIVE_GAP}', 0, 24, true), 'UTF8'))"
    );
    let (altered, unarchived, gap): (Option<String>, Option<String>, Option<String>) =
        session.select_prepared(&read).context("cannot read the settings of the primary")?;
    for (mark, name) in [(ARCHIVE_GAP, gap), (UNARCHIVED, unarchived)] {
        match name {
            Some(name) => drop(pg.data.write_text(mark, &name)?),
            None => pg.data.remove(mark)?,
        }
    }
    let mut has_changed = store_altered(&pg.data, &altered.unwrap_or_default())?;
    let slot = tend_member_slot(session, member.ordinal, received, slots);
    if let Ok(slot) = &slot {
        has_changed |= pg.write_role(&ServerRole::Replica { of: primary.clone(), slot: slot.clone() })?;
    }
    if has_changed {
        pg.reload()?;
    }
    slot.map(drop).context("cannot keep its replication slot on the primary")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_is_late_only_while_received_wal_waits() {
        const MIB: u64 = 1 << 20;
        let mut checks = ReplicaChecks::default();
        let mut measure = |received, replayed, now| {
            checks.measure_replay_delay(received, replayed, Duration::from_secs(now)).as_secs()
        };
        // An idle database, and one whose last record is incomplete.
        assert_eq!(
            [measure(MIB, MIB, 0), measure(MIB + 100, MIB, 500), measure(MIB + 100, MIB, 900)],
            [0; 3]
        );
        // A busy replica that is always a little behind.
        assert_eq!([measure(3 * MIB, 2 * MIB, 901), measure(4 * MIB, 3 * MIB, 902)], [0; 2]);
        assert_eq!([measure(9 * MIB, 3 * MIB, 972), measure(9 * MIB, 9 * MIB, 973)], [70, 0]);
    }

    #[test]
    fn a_setting_that_breaks_the_promise_or_overrides_the_file_is_named() {
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let parameters = Parameters {
            inherited: BTreeMap::new(),
            written: [pair("work_mem", "8MB"), pair("fsync", "on")].into(),
            altered: [pair("synchronous_commit", "Local"), pair("work_mem", "1GB"), pair("fsync", "on")]
                .into(),
        };
        let kinds = |sync| Vec::from_iter(list_setting_problems(&parameters, sync).iter().map(|it| it.kind));
        assert_eq!((kinds(1), kinds(0)), (vec![Kind::Durability, Kind::Overridden], vec![Kind::Overridden]));
    }
}
