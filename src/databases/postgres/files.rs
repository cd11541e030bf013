//! The files of a member, and what its hooks and its parent tell one another through them.

use std::time::Duration;

use anyhow::Context;
use quorate_model::database::POSTGRES_FOLDER;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use crate::interruption::in_progress;
use crate::marks::Marks;
use crate::member::{DatabaseMember, Primary, read_uptime};

// Marks in the state folder. The first three are also those of the shell hooks of release 0.8.
/// `rewind` or `clone`: what the next start has to do before the member can follow the primary.
pub const REPAIR: &str = "repair";
/// The term in which the data were rewound; removed once they are consistent again.
pub const REWOUND: &str = "rewound";
/// The WAL file, and the bytes of it, that the member had replayed when it began to follow a newer timeline.
pub const REPLAYED: &str = "replayed";
/// The member's own copy of the newest history that it has made or agreed to follow.
pub const HISTORY: &str = "history";
/// Present if the member has followed a primary since it last was one.
pub const WAS_DEMOTED: &str = "demoted";
/// What `ALTER SYSTEM` had set when the server last started.
pub const LAST_ALTERED: &str = "started.auto.conf";
/// What `ALTER SYSTEM` had set when the server last failed to start with it.
pub const UNSTARTABLE: &str = "unstartable.auto.conf";
/// Why the next clone has to keep the data until an operator removes them.
pub const KEEP_AS: &str = "keep-as";
/// What the files of the tables held when they were last checked.
pub const TABLE_RECORD: &str = "tables";
/// A data directory that is being made.
pub const NEW_DATA: &str = "new";
/// The data directory that is being replaced.
pub const OLD_DATA: &str = "old";

/// The first WAL file that the primary had not archived when this replica last asked. A new primary keeps the mark until
/// it has caught up on those files. It lies in the data directory, where the replicas can read it.
pub const UNARCHIVED: &str = "quorate.unarchived";

/// A WAL file that the archive lacks, or has with the wrong content. This mark lies in the data directory too, so that the
/// replicas take it over and a switchover does not end the alert.
pub const ARCHIVE_GAP: &str = "archive-gap";

/// The files in which damage was found. This mark lies in the data directory too, so a clone gets it along with the damage.
pub const DAMAGED_FILES: &str = "damaged-files";

/// The label of a base backup that was only a clone.
pub const CLONE_LABEL: &str = "clone of a Quorate member";

// Marks of one run.
const WORK: &str = "work";
const ROLE: &str = "role";
const FAILURE: &str = "failure";
/// The [`DataRequest`] for a parent that waits for data.
pub const REQUEST: &str = "request";
/// Present once `promote` has begun. The server is then never started as a standby again.
pub const PROMOTING: &str = "promoting";
/// Asks the parent to start the server once more, so that it ends its recovery and becomes the primary.
pub const RESTART_AS_PRIMARY: &str = "restart-as-primary";
/// Present if the server could not become the primary with lower limits, and has kept the earlier ones.
pub const KEEPS_LIMITS: &str = "keeps-limits";
/// Present once the promotion is complete.
pub const PROMOTED: &str = "promoted";
/// While a new primary checks the archive: the host's uptime when it began.
pub const CHECKING_ARCHIVE: &str = "checking-archive";
/// Present until the files of the tables have been checked after the start.
pub const CHECKING_TABLES: &str = "checking-tables";
/// Names the damage for which the server does not become ready.
pub const START_DAMAGE: &str = "start-damage";
/// The roles that `pg_hba.conf` rejects.
pub const LOCKED_OUT: &str = "locked-out";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    /// It works on the data, which no hook may touch meanwhile. The text is the stage for operators.
    Busy(String),
    /// There are no data, and it waits for a [`DataRequest`].
    Waiting,
    /// It runs the server.
    Serving,
}

/// How a member without data is to get some.
#[derive(Debug, Serialize, Deserialize)]
pub enum DataRequest {
    Create,
    Clone(Primary),
}

/// Why the parent's last attempt to get data has failed.
#[derive(Debug, Serialize, Deserialize)]
pub struct DataRequestFailure {
    /// The term of the primary that was to be cloned, or else the digest of the settings that were used.
    pub under: u64,
    pub at: Duration,
    pub why: String,
}

/// The part of the server's settings that follows from the member's duty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerRole {
    /// The server is told to receive from nobody, and acknowledges no commit.
    Idle,
    /// Like `Idle`, and the server is known to have replayed all that it has received.
    Detached,
    /// With a slot on the primary, the replica also keeps copies of the primary's failover slots.
    Replica { of: Primary, slot: Option<String> },
    /// `standbys` confirm commits, and logical decoding does not get ahead of `slots`.
    Primary { standbys: String, slots: Vec<String> },
}

/// The phase that a server writes into `postmaster.pid`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerPhase {
    Starting,
    Ready,
    Stopping,
}

#[derive(Debug, Clone)]
pub struct Postgres {
    pub member: DatabaseMember,
    /// The data directory.
    pub data: Marks,
}

impl Postgres {
    pub fn new(member: DatabaseMember) -> Self {
        Self { data: member.state.below(POSTGRES_FOLDER), member }
    }

    pub fn has_data(&self) -> bool {
        self.data.has("PG_VERSION")
    }

    pub fn read_work(&self) -> anyhow::Result<Work> {
        self.member.run.read(WORK)?.context("the start was not prepared")
    }

    pub fn note_work(&self, work: &Work) -> anyhow::Result<()> {
        self.member.run.write(WORK, work)
    }

    pub fn note_stage(&self, stage: &str) -> anyhow::Result<()> {
        self.note_work(&Work::Busy(stage.to_owned()))
    }

    /// Returns whether the member has data, and ends the hook while the parent works on them.
    pub fn await_parent(&self) -> anyhow::Result<bool> {
        match self.read_work()? {
            Work::Busy(stage) => in_progress(&stage),
            work => Ok(work == Work::Serving),
        }
    }

    pub fn read_failure(&self) -> anyhow::Result<Option<DataRequestFailure>> {
        self.member.run.read(FAILURE)
    }

    pub fn note_failure(&self, under: u64, error: &anyhow::Error) -> anyhow::Result<()> {
        let why = format!("{error:#}");
        crate::member::log(format_args!("{why}"));
        self.member.run.write(FAILURE, &DataRequestFailure { under, at: read_uptime(), why })
    }

    pub fn read_role(&self) -> anyhow::Result<ServerRole> {
        Ok(self.member.run.read(ROLE)?.unwrap_or(ServerRole::Idle))
    }

    /// Writes the role into the server's settings. Returns true if they have changed, so that a reload is due.
    pub fn write_role(&self, role: &ServerRole) -> anyhow::Result<bool> {
        // The mark comes first, so that it never says `Detached` of a server that has been told to receive.
        self.member.run.write(ROLE, role)?;
        let mut text = render_role(&self.member, role);
        // A replica that somebody promotes by hand would archive a timeline that every later restore follows.
        if !matches!(role, ServerRole::Primary { .. }) && !self.archives_as_replica()? {
            text += "archive_command = ''\narchive_library = ''\n";
        }
        self.member.run.write_text("role.conf", &text)
    }

    fn archives_as_replica(&self) -> anyhow::Result<bool> {
        Ok(self.parameters()?.find("archive_mode").is_some_and(|mode| mode.eq_ignore_ascii_case("always")))
    }

    pub fn read_server_phase(&self) -> anyhow::Result<ServerPhase> {
        Ok(read_pid_file(&self.data)?.map_or(ServerPhase::Starting, |(_, phase)| phase))
    }

    pub fn signal_server(&self, signal: Signal) -> anyhow::Result<()> {
        match read_pid_file(&self.data)? {
            Some((pid, _)) if kill_process(pid, signal).is_ok() => Ok(()),
            _ => in_progress("is starting"),
        }
    }

    pub fn reload(&self) -> anyhow::Result<()> {
        self.signal_server(Signal::HUP)
    }
}

/// The server that uses, or last used, a data directory.
pub fn read_pid_file(data: &Marks) -> anyhow::Result<Option<(Pid, ServerPhase)>> {
    let text = data.read_text("postmaster.pid")?.unwrap_or_default();
    let pid = text.lines().next().and_then(|line| line.parse().ok()).filter(|pid| *pid > 1);
    let phase = match text.lines().nth(7).map(str::trim) {
        Some("ready") => ServerPhase::Ready,
        Some("stopping") => ServerPhase::Stopping,
        _ => ServerPhase::Starting,
    };
    Ok(pid.and_then(Pid::from_raw).map(|pid| (pid, phase)))
}

/// Quotes a value for a file of PostgreSQL's settings.
pub fn quote_setting(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "''"))
}

/// How to reach the primary as the role `quorate`. The keepalives notice a host that has died.
pub fn describe_connection(primary: &Primary) -> String {
    let host = primary.host.replace('\\', "\\\\").replace('\'', "\\'");
    format!(
        "host='{host}' port={} user=quorate connect_timeout=5 keepalives_idle=2 keepalives_interval=1 \
         tcp_user_timeout=10000",
        primary.port
    )
}

/// The name under which a replica confirms commits. It includes the term, so a replica counts only after `follow` has
/// compared the histories.
pub fn name_standby(ordinal: u32, term: u64) -> String {
    format!("member{ordinal}_term{term}")
}

fn render_role(member: &DatabaseMember, role: &ServerRole) -> String {
    let mut settings =
        vec![("primary_conninfo", String::new()), ("synchronous_standby_names", "nobody".to_owned())];
    match role {
        ServerRole::Idle | ServerRole::Detached => {}
        ServerRole::Replica { of, slot } => {
            let name = name_standby(member.ordinal, of.term);
            settings[0].1 = format!("{} dbname=postgres application_name={name}", describe_connection(of));
            if let Some(slot) = slot {
                settings.push(("primary_slot_name", slot.clone()));
                settings.extend(
                    ["hot_standby_feedback", "sync_replication_slots"].map(|name| (name, "on".to_owned())),
                );
            }
        }
        ServerRole::Primary { standbys, slots } => {
            settings[1].1.clone_from(standbys);
            if !slots.is_empty() {
                settings.push(("synchronized_standby_slots", slots.join(",")));
            }
        }
    }
    settings.iter().map(|(name, value)| format!("{name} = {}\n", quote_setting(value))).collect()
}
