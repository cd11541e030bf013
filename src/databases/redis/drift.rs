//! Finds users and settings that a client has changed in the running server. Redis does not replicate them, so the next
//! failover would lose them.

use std::collections::BTreeMap;

use quorate_model::primary::{MemberProblem, MemberProblemKind as Kind};
use quorate_model::text::clean_line;

use super::client::RedisConnection;
use crate::member::{DatabaseMember, digest_secret, problem};

/// For this run: the [`Settings`] with which the server has started.
const FIRST_SETTINGS: &str = "first-settings";
/// The settings that applications depend on. Others only tune or debug the server, or are set by the hooks.
const WATCHED: [&str; 8] = [
    "maxmemory",
    "maxmemory-policy",
    "maxclients",
    "notify-keyspace-events",
    "timeout",
    "proto-max-bulk-len",
    "client-output-buffer-limit",
    "client-query-buffer-limit",
];

/// The digest of each setting and of each user's rules.
type Settings = BTreeMap<String, String>;

fn read_settings(redis: &mut RedisConnection) -> anyhow::Result<Settings> {
    let mut settings = Settings::new();
    for pair in redis.call(&[&["CONFIG", "GET"], &WATCHED[..]].concat())?.chunks(2) {
        settings.insert(pair[0].clone(), digest_secret(&pair.concat()));
    }
    for rules in redis.call(&["ACL", "LIST"])? {
        // The hooks make a user for each term, and a change of the password begins with the default user.
        let name = rules.split(' ').nth(1).filter(|name| *name != "default" && !name.starts_with("term-"));
        settings.extend(name.map(|name| (format!("the user {name}"), digest_secret(&rules))));
    }
    Ok(settings)
}

/// The first call of a run records the settings. That is before the member is offered to clients.
pub fn find_drift(member: &DatabaseMember, redis: &mut RedisConnection) -> Option<MemberProblem> {
    let now = read_settings(redis).ok()?;
    let Some(first) = member.run.read::<Settings>(FIRST_SETTINGS).ok()? else {
        member.run.write(FIRST_SETTINGS, &now).ok()?;
        return None;
    };
    let name = now.keys().chain(first.keys()).find(|name| now.get(*name) != first.get(*name))?;
    let text = format!(
        "has a change of {name:.80} that a restart or failover would lose; undo it, or deploy it in database.parameters or \
         database.access"
    );
    Some(problem(Kind::Other, clean_line(&text)))
}
