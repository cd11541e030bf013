//! What a member knows of itself and of the others, from its variables and its files.

use std::fmt::{Arguments, Write as _};
use std::io::Write;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate_model::database::{
    DatabaseSpec, LISTEN_VARIABLE, OTHER_HOSTS_VARIABLE, PASSWORD_FILE, PRIMARY_OTHER_HOSTS_VARIABLE,
    PRIVATE_CLIENTS_VARIABLE, REPEAT_VARIABLE, SETTINGS_FILE,
};
use quorate_model::primary::{HookAnswer, MemberProblem, MemberProblemKind};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::marks::Marks;
use crate::parent::Parent;

/// A mark of one run. An upgrade changes the hooks at once and the parent only with a restart, and a parent from before
/// release 0.12 does not write this mark.
pub const CURRENT_PARENT: &str = "parent-0.12";

/// Gives one answer of `status` each time it is called, and may keep connections in between.
pub type StatusCheck<'a> = Box<dyn FnMut() -> anyhow::Result<HookAnswer> + 'a>;

/// The actions of a member. docs/dev/database-hooks.md says what each hook has to do.
pub trait Database {
    /// Checks the host, and writes the files of a run.
    fn prepare(&self) -> anyhow::Result<()>;
    /// Runs the server until it ends.
    fn run(&self, parent: &Parent) -> anyhow::Result<ExitCode>;
    fn position(&self) -> anyhow::Result<HookAnswer>;
    fn init(&self) -> anyhow::Result<HookAnswer>;
    fn promote(&self) -> anyhow::Result<HookAnswer>;
    fn follow(&self) -> anyhow::Result<HookAnswer>;
    fn status(&self) -> anyhow::Result<HookAnswer>;
    fn repeat_status(&self) -> StatusCheck<'_> {
        Box::new(move || self.status())
    }
    /// Sends a backup to the node, and returns the length of the output. `scratch` is an empty folder.
    fn send_backup(&self, scratch: &Marks) -> anyhow::Result<u64>;
    /// Names damage with which the server runs, and which its position does not show.
    fn describe_damage(&self) -> Option<String>;
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Primary {
    pub host: String,
    pub port: u16,
    pub term: u64,
}

#[derive(Debug, Clone)]
pub struct DatabaseMember {
    /// The instance's folder, where the node puts the configurations.
    pub home: Marks,
    /// The state folder.
    pub state: Marks,
    /// What holds only until the next start.
    pub run: Marks,
    pub node: String,
    pub service: String,
    pub ordinal: u32,
    pub account: String,
    /// The address at which the other members reach this one.
    pub host: String,
    pub port: u16,
    /// The value of [`LISTEN_VARIABLE`].
    pub listen: Option<String>,
    /// The addresses of this node on its further segments.
    pub other_hosts: Vec<String>,
    pub other_primary_hosts: Vec<String>,
    pub has_only_private_clients: bool,
    /// The members whose confirmations count.
    pub members: Vec<u32>,
    pub sync: u32,
    pub term: u64,
    /// For the parent, this is the primary at the time of the start.
    pub primary: Option<Primary>,
    /// True for a hook of the member that has the role.
    pub is_primary: bool,
    /// True if the guard takes many answers from this call of `status`.
    pub repeats_status: bool,
}

fn read_variable<T: FromStr>(name: &str) -> anyhow::Result<T> {
    let value = std::env::var(name).ok().and_then(|text| text.parse().ok());
    value.with_context(|| format!("{name} is not set; only a node starts this command"))
}

fn read_words(name: &str) -> Vec<String> {
    std::env::var(name).unwrap_or_default().split_whitespace().map(str::to_owned).collect()
}

impl DatabaseMember {
    pub fn from_environment() -> anyhow::Result<Self> {
        let home = Marks::for_one_run(read_variable("QUORATE_INSTANCE_DIR")?);
        let term = read_variable("QUORATE_TERM")?;
        let primary =
            read_variable("QUORATE_PRIMARY_HOST").ok().zip(read_variable("QUORATE_PRIMARY_PORT").ok());
        let members: String = read_variable("QUORATE_MEMBERS")?;
        Ok(Self {
            run: home.below(".database"),
            home,
            state: Marks::durable(read_variable("QUORATE_STATE_DIR")?),
            node: read_variable("QUORATE_NODE")?,
            service: read_variable("QUORATE_SERVICE")?,
            ordinal: read_variable("QUORATE_MEMBER")?,
            account: read_variable("USER")?,
            host: read_variable("QUORATE_HOST")?,
            port: read_variable("QUORATE_PORT")?,
            listen: read_variable(LISTEN_VARIABLE).ok(),
            other_hosts: read_words(OTHER_HOSTS_VARIABLE),
            other_primary_hosts: read_words(PRIMARY_OTHER_HOSTS_VARIABLE),
            has_only_private_clients: std::env::var_os(PRIVATE_CLIENTS_VARIABLE).is_some(),
            members: members.split_whitespace().map(str::parse).collect::<Result<_, _>>()?,
            sync: read_variable("QUORATE_SYNC")?,
            term,
            primary: primary.map(|(host, port)| Primary { host, port, term }),
            is_primary: std::env::var_os("QUORATE_ROLE").is_some_and(|role| role == "primary"),
            repeats_status: std::env::var_os(REPEAT_VARIABLE).is_some(),
        })
    }

    /// Such as `db/1`.
    pub fn slot(&self) -> String {
        format!("{}/{}", self.service, self.ordinal)
    }

    /// The addresses to listen on, unless that is all of them. The node's own comes first.
    pub fn list_private_addresses(&self) -> Option<Vec<&str>> {
        let own = self.listen.as_deref().filter(|address| *address != "*")?;
        // Several nodes may share a host by their loopback addresses.
        Some(if own.starts_with("127.") { vec![own] } else { vec![own, "127.0.0.1"] })
    }

    /// The address of this host at which the other members' connections arrive.
    pub fn local_host(&self) -> &str {
        self.list_private_addresses().map_or(&self.host, |addresses| addresses[0])
    }

    pub fn require_primary(&self) -> anyhow::Result<&Primary> {
        self.primary.as_ref().context("there is no primary")
    }

    /// The newest settings from the service file, and their digest.
    pub fn read_spec(&self) -> anyhow::Result<(DatabaseSpec, u64)> {
        let text = self.home.read_text(SETTINGS_FILE)?.context("the settings of the database are missing")?;
        Ok((serde_json::from_str(&text)?, quorate_model::database::digest_settings(&text)))
    }

    /// The first line of the secret, as an editor on any system may have saved it.
    pub fn read_password(&self) -> anyhow::Result<String> {
        let text = self.home.read_text(PASSWORD_FILE)?.unwrap_or_default();
        let password = text.trim_start_matches('\u{feff}').lines().next().unwrap_or_default();
        let password = password.strip_suffix('\r').unwrap_or(password);
        ensure!(!password.is_empty(), "the first line of the password's configuration is empty");
        ensure!(
            !password.contains(['\0', char::REPLACEMENT_CHARACTER]),
            "the password's configuration is not plain text; save it as UTF-8"
        );
        Ok(password.to_owned())
    }
}

/// Writes a line to the instance's log.
pub fn log(line: Arguments<'_>) {
    // A full log must not stop a hook.
    let _ = writeln!(std::io::stderr(), "{line}");
}

pub fn problem(kind: MemberProblemKind, text: impl Into<String>) -> MemberProblem {
    MemberProblem { kind, text: text.into(), stopped_clients_ms: None }
}

pub fn digest_secret(text: &str) -> String {
    Sha256::digest(text).iter().fold(String::new(), |mut digits, byte| {
        let _ = write!(digits, "{byte:02x}");
        digits
    })
}

/// The time since the host booted, which all processes of a member share.
pub fn read_uptime() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::try_from(now).unwrap_or_default()
}

/// Asks again and again until the answer is true. Returns false if that takes longer than `patience`.
pub fn await_true(patience: Duration, mut ask: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<bool> {
    let began = Instant::now();
    while !ask()? {
        if began.elapsed() > patience {
            return Ok(false);
        }
        // An election waits for most of these conditions, and they usually hold within milliseconds.
        std::thread::sleep((began.elapsed() / 8).clamp(Duration::from_millis(3), Duration::from_millis(100)));
    }
    Ok(true)
}
