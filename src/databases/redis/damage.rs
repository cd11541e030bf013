//! Notices that a member's append-only files have lost writes, and keeps the files that a full copy would destroy.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use quorate_model::primary::ReplicationPosition;

use super::client::RedisConnection;
use super::log_end::{LOG_FOLDER, MANIFEST, read_log_end};
use crate::aside::Aside;
use crate::member::{DatabaseMember, log};
use crate::reached::{Reached, SafeWrites};

/// In the state folder: present if Redis has refused to load its files.
const UNLOADABLE: &str = "unloadable";
/// Replicas can ask the primary only what Redis stores, and a key could be flushed. So the [`Beginnings`]
/// are a key pattern of the term's user, who may use no keys at all.
const BEGINNING_PATTERN: &str = "~began:";
/// In the state folder: the beginnings that the member has last published, or read from its primary.
const BEGINNINGS: &str = "beginnings";
const MAX_BEGINNINGS: usize = 64;

/// For each recent term, how far the log of its primary reached at the promotion.
pub type Beginnings = BTreeMap<u64, ReplicationPosition>;

/// Records how far the log is on disk.
pub fn note_reached(
    member: &DatabaseMember,
    redis: &mut RedisConnection,
    confirmed: Option<ReplicationPosition>,
) -> anyhow::Result<()> {
    let Some(end) = read_log_end(&member.state) else { return Ok(()) };
    // Redis answers only once it has synced what was just read.
    redis.call(&["PING"])?;
    let mut reached = Reached::new(member, end.position, confirmed);
    reached.file = Some(end.file);
    reached.note(member);
    Ok(())
}

/// True if a log that ends at `end` was longer once.
pub fn has_lost_writes(member: &DatabaseMember, end: Option<ReplicationPosition>) -> bool {
    let Some(reached) = Reached::read(member) else { return false };
    if let Some(end) = end {
        return end < reached.position;
    }
    reached.file.is_some_and(|(name, length)| {
        member.state.below(LOG_FOLDER).path(&name).metadata().is_ok_and(|file| file.len() <= length)
    })
}

/// After Redis has failed: asks its own checker whether the files are the cause.
pub fn note_if_unloadable(member: &DatabaseMember, program: &str) -> anyhow::Result<()> {
    if !member.state.has(MANIFEST) {
        return Ok(());
    }
    let mut checker = Command::new(program);
    checker.arg0("redis-check-aof").arg(member.state.path(MANIFEST));
    if checker.stdin(Stdio::null()).output()?.status.code() == Some(1) {
        log(format_args!(
            "the append-only files are damaged; this member will get a copy once there is a primary"
        ));
        member.state.write_text(UNLOADABLE, "")?;
    }
    Ok(())
}

/// Before a start: moves away the files that Redis would overwrite, or with a primary to copy from, those it cannot load.
pub fn put_unusable_files_aside(member: &DatabaseMember) -> anyhow::Result<()> {
    let state = &member.state;
    let is_unusable = !state.has(MANIFEST) || (state.has(UNLOADABLE) && member.primary.is_some());
    if is_unusable && !state.below(LOG_FOLDER).list()?.is_empty() {
        Aside::Replaced.take(state, LOG_FOLDER)?;
    }
    state.remove(UNLOADABLE)
}

fn has_keys(redis: &mut RedisConnection) -> anyhow::Result<bool> {
    Ok(redis.call(&["INFO", "keyspace"])?.concat().contains("keys="))
}

/// Before a promotion: publishes where this term begins, and where the earlier ones in this member's data did.
pub fn publish_beginnings(
    member: &DatabaseMember,
    redis: &mut RedisConnection,
    user: &str,
) -> anyhow::Result<()> {
    let mut end = read_log_end(&member.state).map(|end| end.position);
    if end.is_none() && Reached::read(member).is_none() && !has_keys(redis)? {
        end = Some(ReplicationPosition { term: 0, offset: 0 });
    }
    let mut beginnings = member.state.read::<Beginnings>(BEGINNINGS).ok().flatten().unwrap_or_default();
    if let Some(end) = end.filter(|end| end.term < member.term) {
        beginnings.retain(|term, _| *term <= end.term);
        beginnings.insert(member.term, end);
    }
    while beginnings.len() > MAX_BEGINNINGS {
        beginnings.pop_first();
    }
    member.state.write(BEGINNINGS, &beginnings)?;
    let pattern = format!("{BEGINNING_PATTERN}{}", serde_json::to_string(&beginnings)?);
    redis.call(&["ACL", "SETUSER", user, "resetkeys", &pattern]).map(drop)
}

pub fn read_beginnings(primary: &mut RedisConnection, user: &str) -> anyhow::Result<Beginnings> {
    let rules = primary.call(&["ACL", "GETUSER", user])?;
    let pattern = rules.iter().find_map(|rule| rule.strip_prefix(BEGINNING_PATTERN));
    Ok(pattern.and_then(|pattern| serde_json::from_str::<Beginnings>(pattern).ok()).unwrap_or_default())
}

/// Before a member follows the primary with these beginnings: keeps its files, unless that primary has all their writes.
pub fn keep_unshared_writes(
    member: &DatabaseMember,
    redis: &mut RedisConnection,
    beginnings: &Beginnings,
) -> anyhow::Result<()> {
    const LINKS: &str = "temp-kept";
    let state = &member.state;
    let end = read_log_end(state).map(|end| end.position);
    let reached = Reached::read(member);
    let safe =
        reached.as_ref().and_then(|reached| reached.find_last_safe_write(end.unwrap_or(reached.position)));
    state.write(BEGINNINGS, beginnings)?;
    let is_lost = safe.is_some_and(|safe| {
        beginnings.iter().any(|(term, beginning)| *term > safe.term && *beginning < safe)
    });
    let is_shared = end.is_some_and(|end| {
        end.term == member.term
            || beginnings.values().any(|beginning| end.term == beginning.term && end <= *beginning)
    });
    if !is_lost && (is_shared || !has_keys(redis)?) {
        return Ok(());
    }
    // Redis replaces its files and never overwrites them, so links keep them without a copy.
    let files = state.below(LOG_FOLDER);
    state.below(LINKS).clear()?;
    for name in files.list()? {
        std::fs::hard_link(files.path(&name), state.below(LINKS).path(&name))?;
    }
    let aside = if is_lost { Aside::LostWrites } else { Aside::Replaced };
    aside.take(state, LINKS)?;
    // The same loss must not be found again if the copy is interrupted.
    if let Some(mut reached) = reached.filter(|_| is_lost) {
        reached.safe = SafeWrites::Unknown;
        reached.note(member);
    }
    Ok(())
}
