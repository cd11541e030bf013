//! One member of a replicated Redis. Every start is as a replica of a port on which nothing can listen.

mod backup;
mod client;
mod damage;
mod drift;
mod log_end;
mod log_sum;
mod position;

use std::fs::File;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_model::database::{DatabaseSpec, RESTORED_FOLDER};
use quorate_model::primary::{
    HookAnswer, MemberCondition, MemberData, MemberProblem, MemberProblemKind as Kind, ReplicationPosition,
};
use rustix::process::Signal;

use self::client::{ErrorReply, Info, RedisConnection};
use self::damage::{
    has_lost_writes, keep_unshared_writes, note_if_unloadable, note_reached, publish_beginnings,
    put_unusable_files_aside, read_beginnings,
};
use self::drift::find_drift;
use self::log_end::{LOG_FOLDER, MANIFEST, read_log_end, write_stamp};
use self::log_sum::DAMAGED_FILES;
use self::position::{Following, WHOLE_TERM, format_position};
use crate::interruption::{Interruption, in_progress, unfit};
use crate::marks::Marks;
use crate::member::{Database, DatabaseMember, await_true, digest_secret, log, problem};
use crate::parent::{Parent, await_exit, check_disk, pass_on_exit, signal_child};
use crate::reached::{Reached, has_rebooted};

/// In the state folder: what the data on disk are sure to include; `unknown` while a primary may replace them.
const POSITION: &str = "position";
/// In the state folder: a term in which this replica syncs each write to its log before it confirms it.
const LOGGED_TERM: &str = "logged-term";
/// The file that takes the writes after a full copy, until the copy itself is on disk.
const INTERIM_LOG: &str = "appendonlydir/temp-appendonly.aof.incr";
const FOLLOWING: &str = "following";
/// For this run: present once Redis is known to have loaded its files.
const LOADED: &str = "loaded";
const PROGRAM: &str = "program";
const SOCKET: &str = "redis.sock";
const OLDEST_VERSION: u32 = 7;

pub struct Redis {
    member: DatabaseMember,
}

fn answer(data: MemberData) -> HookAnswer {
    HookAnswer { data: Some(data), condition: MemberCondition::default() }
}

pub fn has_server() -> bool {
    find_program("redis").is_ok()
}

fn find_program(account: &str) -> anyhow::Result<&'static str> {
    let programs = if account == "valkey" {
        ["valkey-server", "redis-server"]
    } else {
        ["redis-server", "valkey-server"]
    };
    for program in programs {
        let Ok(output) = Command::new(program).arg("--version").output() else { continue };
        let text = String::from_utf8_lossy(&output.stdout);
        let version =
            text.split_once(" v=").and_then(|(_, rest)| rest.split('.').next()?.parse::<u32>().ok());
        ensure!(
            version >= Some(OLDEST_VERSION),
            "{program} is too old; install version {OLDEST_VERSION} or later"
        );
        return Ok(program);
    }
    bail!("the server is not installed; run: apt install {}", programs[0])
}

pub fn verify_dump(folder: &Marks) -> anyhow::Result<()> {
    backup::check_dump(find_program(&std::env::var("USER").unwrap_or_default())?, folder)
}

/// Adds the node's address to a value of `bind`. The member would otherwise look fine until it is promoted, and no replica
/// can reach it.
fn add_own_address(addresses: &str, host: &str) -> String {
    let wildcard: &[&str] = if host.contains(':') { &["::*", "::"] } else { &["*", "0.0.0.0"] };
    let mut listed = addresses.split_whitespace().map(|address| address.trim_start_matches('-'));
    let is_covered = listed.any(|address| address == host || wildcard.contains(&address));
    if is_covered { addresses.to_owned() } else { format!("{host} {addresses}") }
}

impl Redis {
    pub fn new(member: DatabaseMember) -> Self {
        Self { member }
    }

    fn render_configuration(&self, spec: &DatabaseSpec) -> anyhow::Result<String> {
        let quote =
            |path: &std::path::Path| path.to_string_lossy().replace('\\', "\\\\").replace('"', "\\\"");
        // A replica that falls further behind than the backlog gets a full copy.
        let defaults = "repl-backlog-size 64mb\nrepl-diskless-sync-delay 0\nrepl-ping-replica-period 2\n\
                        repl-timeout 20\nshutdown-timeout 3\n";
        let render_value = |value: &str| if value.is_empty() { "\"\"".to_owned() } else { value.to_owned() };
        let parameters = spec.parameters.iter().map(|(name, value)| match name.as_str() {
            "bind" => format!("bind {}\n", add_own_address(value, self.member.local_host())),
            _ => format!("{name} {}\n", render_value(value)),
        });
        let chosen: String =
            parameters.chain(spec.access.iter().map(|rules| format!("user {rules}\n"))).collect();
        // With the dash, Redis also starts while the interface of a further segment has no address.
        let others = Vec::from_iter(self.member.other_hosts.iter().map(|host| format!(" -{host}"))).concat();
        // A later line replaces this one.
        let private = self.member.list_private_addresses();
        let bind =
            private.map(|addresses| format!("bind {}{others}\n", addresses.join(" "))).unwrap_or_default();
        Ok(format!(
            "{defaults}{bind}{chosen}port {}\nunixsocket \"{}\"\ndir \"{}\"\nuser default on #{} ~* &* +@all\n\
             replicaof 127.0.0.1 0\nreplica-read-only yes\nrepl-backlog-ttl 0\nappendonly yes\nappendfsync always\n\
             no-appendfsync-on-rewrite no\nsave \"\"\n",
            self.member.port,
            quote(&self.member.home.path(SOCKET)),
            quote(self.member.state.folder()),
            digest_secret(&self.member.read_password()?)
        ))
    }

    fn connect(&self) -> anyhow::Result<RedisConnection> {
        if !self.member.home.has(SOCKET) && !self.member.is_primary {
            return in_progress("is starting");
        }
        RedisConnection::open_local(&self.member.home.path(SOCKET), &self.member.read_password()?)
    }

    /// A stop must not record a position while a hook changes the role.
    fn lock(&self) -> anyhow::Result<File> {
        let file = File::create(self.member.run.path("lock"))?;
        file.lock()?;
        Ok(file)
    }

    fn read_recorded_position(&self) -> anyhow::Result<MemberData> {
        let text = self.member.state.read_text(POSITION)?;
        Ok(text.map_or(MemberData::Empty, |text| text.parse().unwrap_or(MemberData::Unknown)))
    }

    fn record_position(&self, data: MemberData) -> anyhow::Result<()> {
        self.member.state.write_text(POSITION, &format_position(data)).map(drop)
    }

    /// From now on, the files on disk may lack writes that the member has confirmed.
    fn distrust_files(&self) -> anyhow::Result<()> {
        self.member.state.remove(LOGGED_TERM)?;
        self.record_position(MemberData::Unknown)
    }

    /// Checks the position of a detached member against its log.
    fn answer_election(&self, data: MemberData, info: &Info) -> anyhow::Result<HookAnswer> {
        let member = &self.member;
        let mut answer = answer(data);
        // A replica that has got its data from a primary in this run owes nothing to the files from before a reboot. It may
        // have had no stamp to record yet.
        let following = member.run.read::<Following>(FOLLOWING)?;
        let has_received =
            following.is_some_and(|following| info.text("master_replid") != following.earlier_id);
        answer.condition.has_rebooted = !has_received && has_rebooted(member);
        if data == MemberData::Empty || !self.is_on_disk(info) {
            return Ok(answer);
        }
        let end = read_log_end(&member.state).map(|end| end.position);
        if has_lost_writes(member, end) {
            answer
                .condition
                .problems
                .push(problem(Kind::Durability, "has a damaged append-only file, which was longer before"));
            return Ok(answer);
        }
        let logged_term = member.state.read::<u64>(LOGGED_TERM).unwrap_or_default();
        let term = data.position().map(|position| position.term).or(logged_term);
        answer.condition.log_end = end.filter(|end| Some(end.term) == term);
        Ok(answer)
    }

    /// Writes a stamp, and returns its position if enough replicas confirm it at once.
    fn stamp_log(&self) -> anyhow::Result<Option<ReplicationPosition>> {
        let mut redis = self.connect()?;
        let stamp = write_stamp(&self.member, &mut redis)?;
        let sync = self.member.sync;
        let copies: u32 = redis.call(&["WAIT", &sync.to_string(), "300"])?.concat().parse()?;
        Ok((sync > 0 && copies >= sync).then_some(stamp))
    }

    fn find_replica_position(&self, info: &Info) -> anyhow::Result<MemberData> {
        match self.member.run.read::<Following>(FOLLOWING)? {
            Some(following) => following.find_position(info),
            None if has_lost_writes(
                &self.member,
                read_log_end(&self.member.state).map(|end| end.position),
            ) =>
            {
                Ok(MemberData::Unknown)
            }
            None => self.read_recorded_position(),
        }
    }

    /// After a full copy, the data are only in memory until Redis has written a new append-only file.
    fn is_on_disk(&self, info: &Info) -> bool {
        (info.text("aof_enabled"), info.text("aof_rewrite_scheduled")) == ("1", "0")
            && !self.member.state.has(INTERIM_LOG)
    }

    /// `REPLICAOF NO ONE` would make a primary.
    fn detach(&self, redis: &mut RedisConnection) -> anyhow::Result<Info> {
        redis.call(&["REPLICAOF", "127.0.0.1", "0"])?;
        let info = redis.read_info()?;
        // A full disk must not keep a member from answering.
        let _ = self.member.run.write_text(LOADED, "");
        Ok(info)
    }

    fn detach_and_record(&self, redis: &mut RedisConnection) -> anyhow::Result<MemberData> {
        let info = self.detach(redis)?;
        let position = self.find_replica_position(&info)?;
        if self.member.run.has(FOLLOWING) && self.is_on_disk(&info) {
            self.record_position(position)?;
        }
        Ok(position)
    }

    /// Records the exact position, so that a replica that has caught up can take over, and this member counts after its
    /// restart. Then shuts Redis down.
    fn stop(&self) -> anyhow::Result<()> {
        check_disk(&self.member)?;
        let _lock = self.lock()?;
        let mut redis = self.connect()?;
        if !redis.read_info()?.is_primary() {
            self.detach_and_record(&mut redis)?;
        } else if let MemberData::At(ReplicationPosition { term, offset: WHOLE_TERM }) =
            self.read_recorded_position()?
        {
            redis.call(&["CLIENT", "PAUSE", "86400000", "WRITE"])?;
            let offset = redis.read_info()?.number("master_repl_offset")?;
            self.record_position(MemberData::At(ReplicationPosition { term, offset }))?;
        }
        // A shutdown that succeeds closes the connection without an answer.
        match redis.call(&["SHUTDOWN", "FORCE"]) {
            Err(error) if error.is::<ErrorReply>() || error.is::<Interruption>() => Err(error),
            _ => Ok(()),
        }
    }

    /// `WAIT` counts every replica, but an election asks only the term's members. So a member that `scale` has added stays
    /// detached, and refuses reads, until the switchover that admits it.
    fn is_member(&self) -> bool {
        self.member.members.contains(&self.member.ordinal)
    }

    /// Replicas log in as this user, which ends with the primary's process. So they never copy from a restarted or emptied
    /// server.
    fn name_replica_user(&self) -> String {
        format!("term-{}", self.member.term)
    }

    fn check_primary(&self, answer: &mut HookAnswer) -> anyhow::Result<()> {
        let mut redis = self.connect()?;
        // `INFO` alone would also be answered while a script blocks all clients.
        redis.call(&["PING"])?;
        let info = redis.read_info()?;
        if !info.is_primary() {
            return unfit("a client has made this primary a replica");
        }
        let offset = info.number("master_repl_offset")?;
        answer.data = Some(MemberData::At(ReplicationPosition { term: self.member.term, offset }));
        let replicas = redis.call(&["CLIENT", "LIST", "TYPE", "replica"])?.concat();
        answer.condition.problems.extend(find_outsider(&replicas, &self.name_replica_user()));
        answer.condition.problems.extend(check_durability(&mut redis)?);
        answer.condition.problems.extend(find_drift(&self.member, &mut redis));
        // Without enough replicas Redis refuses the stamp, like any write.
        let confirmed = self.stamp_log().unwrap_or_default();
        note_reached(&self.member, &mut redis, confirmed)
    }

    fn check_replica(&self) -> anyhow::Result<HookAnswer> {
        let mut redis = self.connect()?;
        let info = redis.read_info()?;
        if !self.is_member() {
            return Ok(answer(MemberData::At(ReplicationPosition { term: self.member.term, offset: 0 })));
        }
        if info.is_primary() {
            // It may have taken writes of its own, so nothing is known of its data any more.
            self.distrust_files()?;
            self.member.run.remove(FOLLOWING)?;
            return unfit("a client has made this replica a primary");
        }
        if info.text("master_sync_in_progress") == "1" {
            self.distrust_files()?;
            return in_progress("is copying the data of the primary");
        }
        ensure!(info.text("master_link_status") == "up", "this member is not connected to the primary");
        let mut answer = answer(self.find_replica_position(&info)?);
        let login = RedisConnection::open_remote(
            self.member.require_primary()?,
            "default",
            &self.member.read_password()?,
        );
        if let Some(refusal) = login.err().filter(|error| error.is::<ErrorReply>()) {
            answer
                .condition
                .problems
                .push(problem(Kind::Login, format!("cannot log in to the primary again: {refusal}")));
        }
        answer.condition.problems.extend(find_drift(&self.member, &mut redis));
        // During a full copy, Redis switches its append-only file off and on again.
        if self.is_on_disk(&info) {
            answer.condition.problems.extend(check_durability(&mut redis)?);
        }
        if self.is_on_disk(&info) && !answer.condition.has_problem(Kind::Durability) {
            // The first connection of a run always brings a full copy.
            self.member.state.remove(DAMAGED_FILES)?;
            self.member.state.write(LOGGED_TERM, &self.member.term)?;
            note_reached(&self.member, &mut redis, None)?;
        } else {
            self.distrust_files()?;
        }
        Ok(answer)
    }
}

/// Finds a replica in the answer to `CLIENT LIST` that is no member.
fn find_outsider(clients: &str, user: &str) -> Option<MemberProblem> {
    // Only a backup comes through the Unix socket, and it confirms no write.
    let is_local = |field: &str| field.strip_prefix("flags=").is_some_and(|flags| flags.contains('U'));
    let outsider = clients
        .lines()
        .filter(|client| !client.split(' ').any(is_local))
        .find(|client| !client.split(' ').any(|field| field.strip_prefix("user=") == Some(user)))?;
    let address = outsider.split(' ').find_map(|field| field.strip_prefix("addr=")?.rsplit_once(':'));
    let host = address.map_or("another host", |(host, _)| host);
    let text = format!(
        "has a replica on {host} that is no member; WAIT counts it, so a failover may lose confirmed writes"
    );
    Some(problem(Kind::Durability, text))
}

fn check_durability(redis: &mut RedisConnection) -> anyhow::Result<Option<MemberProblem>> {
    for (name, needed) in [("appendonly", "yes"), ("appendfsync", "always")] {
        if redis.call(&["CONFIG", "GET", name])? != [name, needed] {
            let text = format!("may lose confirmed writes in a crash; run there: CONFIG SET {name} {needed}");
            return Ok(Some(problem(Kind::Durability, text)));
        }
    }
    Ok(None)
}

impl Database for Redis {
    fn prepare(&self) -> anyhow::Result<()> {
        let DatabaseMember { state, run, home, .. } = &self.member;
        run.write_text(PROGRAM, find_program(&self.member.account)?)?;
        home.remove(SOCKET)?;
        if state.has(INTERIM_LOG) {
            state.remove(LOGGED_TERM)?;
        }
        for folder in [state, &state.below(LOG_FOLDER)] {
            folder
                .list()?
                .iter()
                .filter(|name| name.starts_with("temp-"))
                .try_for_each(|name| folder.remove(name))?;
        }
        if state.has(RESTORED_FOLDER) && !state.has(MANIFEST) {
            self.record_position(MemberData::At(ReplicationPosition { term: 0, offset: 0 }))?;
            backup::install_dump(state)?;
        }
        put_unusable_files_aside(&self.member)?;
        // A position says nothing once the data have been removed.
        if !state.has(MANIFEST) {
            Reached::forget(&self.member)?;
            state.remove(LOGGED_TERM)?;
            state.remove(POSITION)?;
            state.remove(DAMAGED_FILES)?;
        }
        run.write_text("redis.conf", &self.render_configuration(&self.member.read_spec()?.0)?).map(drop)
    }

    fn run(&self, parent: &Parent) -> anyhow::Result<ExitCode> {
        let run = &self.member.run;
        let program = run.read_text(PROGRAM)?.context("the start was not prepared")?;
        log_sum::start_checks(&self.member)?;
        let mut command = Command::new(&program);
        let mut server =
            command.arg(run.path("redis.conf")).stdin(Stdio::null()).spawn().context("cannot run Redis")?;
        while !parent.is_stopping() {
            if let Some(status) = await_exit(&mut server, Duration::from_secs(1))? {
                // Redis opens its socket once it has accepted its settings, and loads its files next.
                if status.code() == Some(1) && self.member.home.has(SOCKET) && !run.has(LOADED) {
                    note_if_unloadable(&self.member, &program)?;
                }
                return Ok(pass_on_exit(status));
            }
        }
        if let Err(error) = self.stop() {
            log(format_args!("killing Redis, which does not shut down: {error:#}"));
            signal_child(&server, Signal::KILL);
        }
        server.wait()?;
        Ok(ExitCode::SUCCESS)
    }

    fn position(&self) -> anyhow::Result<HookAnswer> {
        // The guard would call again only after a pause.
        await_true(Duration::from_secs(1), || Ok(self.member.home.has(SOCKET)))?;
        let _lock = self.lock()?;
        let mut redis = self.connect()?;
        let data = self.detach_and_record(&mut redis)?;
        self.answer_election(data, &redis.read_info()?)
    }

    fn init(&self) -> anyhow::Result<HookAnswer> {
        let _lock = self.lock()?;
        if self.find_replica_position(&self.connect()?.read_info()?)? == MemberData::Empty {
            self.record_position(MemberData::At(ReplicationPosition { term: 0, offset: 0 }))?;
        }
        Ok(HookAnswer::default())
    }

    fn promote(&self) -> anyhow::Result<HookAnswer> {
        let _lock = self.lock()?;
        let mut redis = self.connect()?;
        let sync = self.member.sync.to_string();
        redis.call(&[
            "CONFIG",
            "SET",
            "appendonly",
            "yes",
            "appendfsync",
            "always",
            "min-replicas-to-write",
            "0",
        ])?;
        let is_on_disk = await_true(Duration::from_secs(2), || Ok(self.is_on_disk(&redis.read_info()?)))?;
        ensure!(is_on_disk, "Redis is still writing its append-only file");
        self.member.run.remove(FOLLOWING)?;
        self.record_position(MemberData::At(ReplicationPosition {
            term: self.member.term,
            offset: WHOLE_TERM,
        }))?;
        publish_beginnings(&self.member, &mut redis, &self.name_replica_user())?;
        redis.call(&["REPLICAOF", "NO", "ONE"])?;
        // No replica can log in yet, so every safe write of the term comes after this stamp.
        if let Err(error) = write_stamp(&self.member, &mut redis) {
            log(format_args!("the members cannot compare their logs yet: {error:#}"));
        }
        redis.call(&["CONFIG", "SET", "min-replicas-to-write", &sync])?;
        redis.call(&[
            "ACL",
            "SETUSER",
            &self.name_replica_user(),
            "on",
            "+psync",
            "+replconf",
            "+ping",
            "+info",
        ])?;
        Ok(HookAnswer::default())
    }

    fn follow(&self) -> anyhow::Result<HookAnswer> {
        let _lock = self.lock()?;
        let mut redis = self.connect()?;
        if !self.is_member() {
            self.detach(&mut redis)?;
            return redis
                .call(&["CONFIG", "SET", "replica-serve-stale-data", "no"])
                .map(|_| HookAnswer::default());
        }
        let primary = self.member.require_primary()?;
        let password = self.member.read_password()?;
        let user = self.name_replica_user();
        let secret = digest_secret(&format!("{user} {password}"));
        let cannot_ask = || format!("the primary at {} does not serve this replica", primary.host);
        let beginnings = RedisConnection::open_remote(primary, "default", &password)
            .and_then(|mut primary| {
                primary.call(&["ACL", "SETUSER", &user, &format!(">{secret}")])?;
                read_beginnings(&mut primary, &user)
            })
            .with_context(cannot_ask)?;
        if self
            .member
            .run
            .read::<Following>(FOLLOWING)?
            .is_none_or(|following| following.term != primary.term)
        {
            let theirs =
                RedisConnection::open_remote(primary, &user, &secret).and_then(|mut it| it.read_info());
            let second_offset = theirs.with_context(cannot_ask)?.number("second_repl_offset").unwrap_or(0);
            let own = self.detach(&mut redis)?;
            keep_unshared_writes(&self.member, &mut redis, &beginnings)?;
            let following = Following {
                term: primary.term,
                first_offset: second_offset.saturating_sub(1),
                earlier_id: own.text("master_replid").to_owned(),
                earlier: self.find_replica_position(&own)?,
            };
            self.member.run.write(FOLLOWING, &following)?;
        }
        self.distrust_files()?;
        redis.call(&[
            "CONFIG",
            "SET",
            "replica-serve-stale-data",
            "yes",
            "masteruser",
            &user,
            "masterauth",
            &secret,
        ])?;
        redis.call(&["REPLICAOF", &primary.host, &primary.port.to_string()])?;
        // `status` comes next, and would call the moment before the handshake a failure.
        await_true(Duration::from_secs(1), || {
            let info = redis.read_info()?;
            Ok(info.text("master_link_status") == "up" || info.text("master_sync_in_progress") == "1")
        })?;
        Ok(HookAnswer::default())
    }

    fn send_backup(&self, scratch: &Marks) -> anyhow::Result<u64> {
        ensure!(self.connect()?.read_info()?.is_primary(), "this member is not the primary");
        let server = find_program(&self.member.account)?;
        backup::send_dump(&self.member, server, &self.member.home.path(SOCKET), scratch)
    }

    fn describe_damage(&self) -> Option<String> {
        log_sum::describe_damage(&self.member)
    }

    fn status(&self) -> anyhow::Result<HookAnswer> {
        if !self.member.is_primary {
            return self.check_replica();
        }
        let mut answer = HookAnswer::default();
        match self.check_primary(&mut answer) {
            // The primary may well serve its clients, and a failure of this hook would get it replaced.
            Err(error) if !error.is::<Interruption>() => {
                answer.condition.problems.push(problem(Kind::Other, format!("cannot be checked: {error:#}")));
                Ok(answer)
            }
            checked => checked.map(|()| answer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_always_listens_on_the_address_of_its_node() {
        let bound = ["127.0.0.1 -::1", "* -::*", "-10.0.0.1"].map(|value| add_own_address(value, "10.0.0.1"));
        assert_eq!(bound, ["10.0.0.1 127.0.0.1 -::1", "* -::*", "-10.0.0.1"]);
    }

    #[test]
    fn a_replica_that_did_not_log_in_as_a_member_of_this_term_is_named() {
        let members = "id=5 addr=10.0.0.2:4000 flags=S user=term-3 resp=2\n";
        assert_eq!(find_outsider(members, "term-3"), None);
        let found =
            find_outsider(&format!("{members}id=6 addr=10.0.0.9:4001 flags=S user=default\n"), "term-3")
                .unwrap();
        assert!(found.kind == Kind::Durability && found.text.contains("10.0.0.9 "), "{found:?}");
    }
}
