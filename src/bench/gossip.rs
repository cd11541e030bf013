//! Measures how fast gossip spreads a crash, a join and an event to all members, and the cost of an idle member.
//!
//! Can measure serf for comparison. Both systems are timed by the lines that their processes print.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};
use quorate_host::free_ports::free_ports;
use quorate_host::progress::print_progress;
use quorate_host::subprocess::find_program;
use quorate_host::system;
use quorate_model::units::Millis;
use serde::Serialize;

use super::cpu_meter::CpuMeter;
use super::private_folder::create_private_folder;
use super::report::median;

const NEWS_TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait for the gossip about the joins to die down.
const SETTLING_TIME: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_secs(2);

/// Arguments of `quorate bench gossip`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate bench gossip --peer serf
  quorate bench gossip --members 100 --rounds 9 -o json")]
pub struct BenchGossipArgs {
    /// Number of member processes per system
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(3..=500))]
    members: u16,
    /// Number of rounds, each with one crash, one join and one event
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=100))]
    rounds: u16,
    /// How long to measure idle members
    #[arg(long, default_value = "30s", value_name = "TIME")]
    time: Millis,
    /// Also measure this system, in the same run
    #[arg(long, value_enum)]
    peer: Option<GossipSystem>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
enum GossipSystem {
    #[value(skip)]
    Quorate,
    /// Debian's `serf` with its defaults, so without encryption
    Serf,
}

#[derive(Debug, Serialize)]
struct GossipRow {
    system: GossipSystem,
    /// For each round, the seconds from the kill or the command until the last member has printed the news.
    crash_s: Vec<f64>,
    join_s: Vec<f64>,
    event_s: Vec<f64>,
    /// The traffic of one member, including IP, UDP and TCP headers.
    idle_bytes_s: f64,
    idle_cpu_percent: f64,
    memory_mib: f64,
}

#[derive(Debug, Serialize)]
pub(super) struct GossipReport {
    members: u16,
    /// True if the members ran in their own network namespace. Otherwise the byte counts include other loopback
    /// traffic.
    has_own_network: bool,
    rows: Vec<GossipRow>,
}

impl GossipReport {
    pub(super) fn format_text(&self) -> String {
        let mut text = format!(
            "{} members on loopback; seconds until all know, as median (worst); the rest for one idle member\n\
             {:<9}{:>14}{:>14}{:>14}{:>9}{:>13}{:>7}\n",
            self.members, "", "CRASH", "JOIN", "EVENT", "BYTES/S", "% OF A CORE", "MiB"
        );
        for row in &self.rows {
            let [crash, join, event] = [&row.crash_s, &row.join_s, &row.event_s]
                .map(|all| format!("{:.2} ({:.2})", median(all), all.iter().copied().fold(0.0, f64::max)));
            let name = format!("{:?}", row.system).to_lowercase();
            let GossipRow { idle_bytes_s: bytes, idle_cpu_percent: cpu, memory_mib: memory, .. } = row;
            text +=
                &format!("{name:<9}{crash:>14}{join:>14}{event:>14}{bytes:>9.0}{cpu:>13.2}{memory:>7.1}\n");
        }
        if !self.has_own_network {
            text += "the bytes include other traffic on loopback: a network of its own takes root and the program ip\n";
        }
        text
    }
}

/// The running members of one system. They are killed on drop.
struct MemberProcesses {
    system: GossipSystem,
    dir: PathBuf,
    /// Two ports per member: one for gossip and one for serf's RPC.
    ports: Vec<u16>,
    children: BTreeMap<usize, Child>,
    line_sender: Sender<(usize, Instant, String)>,
    lines: Receiver<(usize, Instant, String)>,
}

impl Drop for MemberProcesses {
    fn drop(&mut self) {
        while let Some(&member) = self.children.keys().next() {
            self.kill_member(member);
        }
        // Ignore errors: the host eventually cleans its temporary folder.
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

impl MemberProcesses {
    fn prepare(system: GossipSystem, count: usize) -> anyhow::Result<Self> {
        let dir = std::env::temp_dir().join(format!("quorate-bench-gossip-{}", std::process::id()));
        let ports = free_ports(2 * count)?;
        let (line_sender, lines) = channel();
        create_private_folder(&dir)?;
        Ok(Self { system, dir, ports, children: BTreeMap::new(), line_sender, lines })
    }

    fn make_command(&self, member: usize, verb: &[&str]) -> anyhow::Result<Command> {
        let mut command;
        if self.system == GossipSystem::Serf {
            command = Command::new("serf");
            command.args(verb).arg(format!("-rpc-addr=127.0.0.1:{}", self.ports[2 * member + 1]));
        } else {
            command = Command::new(std::env::current_exe()?);
            command.args(verb).arg("--data-dir").arg(self.dir.join(member.to_string()));
        }
        command.env_clear().stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        end_with_parent(&mut command);
        Ok(command)
    }

    fn start_member(&mut self, member: usize) -> anyhow::Result<()> {
        let [own, first] = [member, 0].map(|member| format!("127.0.0.1:{}", self.ports[2 * member]));
        let name = format!("m{member}");
        let is_serf = self.system == GossipSystem::Serf;
        let mut command = self.make_command(member, if is_serf { &["agent"] } else { &["gossip", "run"] })?;
        command.args([if is_serf { "--node" } else { "--name" }, &name, "--bind", &own]);
        if member > 0 {
            command.args(["--join", &first]);
            if !is_serf {
                command.arg("--key-file").arg(self.dir.join("0").join(quorate_member::KEYRING_FILE));
            }
        }
        let mut child = command.spawn().context("cannot start a member")?;
        let output = child.stdout.take().context("no pipe")?;
        let sender = self.line_sender.clone();
        self.children.insert(member, child);
        std::thread::spawn(move || {
            let mut lines = BufReader::new(output).lines().map_while(Result::ok);
            lines.try_for_each(|line| sender.send((member, Instant::now(), line + " ")))
        });
        Ok(())
    }

    fn kill_member(&mut self, member: usize) {
        if let Some(mut child) = self.children.remove(&member) {
            // The process may have exited already.
            let _ = (child.kill(), child.wait());
        }
    }

    /// Waits until every running member has printed its system's keyword followed by `name`. Returns the seconds
    /// elapsed.
    fn await_all(&self, since: Instant, [ours, serfs]: [&str; 2], name: &str) -> anyhow::Result<f64> {
        let wanted = format!(" {} {name} ", if self.system == GossipSystem::Serf { serfs } else { ours });
        let mut waiting: BTreeSet<_> = self.children.keys().copied().collect();
        let mut last = since;
        while !waiting.is_empty() {
            let line = self.lines.recv_timeout(NEWS_TIMEOUT.saturating_sub(since.elapsed()));
            let (member, at, line) =
                line.with_context(|| format!("the members {waiting:?} never printed{wanted}"))?;
            if line.contains(&wanted) && waiting.remove(&member) {
                last = last.max(at);
            }
        }
        Ok((last - since).as_secs_f64())
    }

    fn time_join(&mut self, member: usize) -> anyhow::Result<f64> {
        let since = Instant::now();
        self.start_member(member)?;
        self.await_all(since, ["member-join", "EventMemberJoin:"], &format!("m{member}"))
    }

    fn time_crash(&mut self, member: usize) -> anyhow::Result<f64> {
        let since = Instant::now();
        self.kill_member(member);
        self.await_all(since, ["member-failed", "EventMemberFailed:"], &format!("m{member}"))
    }

    fn time_event(&self, name: &str) -> anyhow::Result<f64> {
        let mut command = self.make_command(0, &["event"])?;
        // Without this flag, serf delays the event in case a newer one follows.
        command.args((self.system == GossipSystem::Serf).then_some("-coalesce=false")).arg(name);
        let since = Instant::now();
        ensure!(command.output()?.status.success(), "the event was not sent");
        self.await_all(since, ["user", "user-event:"], name)
    }
}

#[expect(unsafe_code, reason = "only the child itself can ask to be killed with its parent")]
fn end_with_parent(command: &mut Command) {
    let set_death_signal =
        || Ok(rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?);
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(set_death_signal) };
}

/// Moves this thread, and the processes that it starts, into a network namespace with only loopback. Returns false if
/// that is not possible.
#[expect(unsafe_code, reason = "the standard library knows no namespaces")]
fn enter_own_network() -> anyhow::Result<bool> {
    let Some(ip) = find_program("ip") else { return Ok(false) };
    // SAFETY: the call takes no pointer, and a network namespace changes nothing about memory or descriptors.
    if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0 {
        return Ok(false);
    }
    ensure!(
        Command::new(ip).args(["link", "set", "lo", "up"]).status()?.success(),
        "loopback did not come up"
    );
    Ok(true)
}

fn read_loopback_bytes() -> anyhow::Result<u64> {
    let table = system::read_text("/proc/thread-self/net/dev")?;
    let row = table.lines().find_map(|line| line.trim().strip_prefix("lo:"));
    row.and_then(|row| row.split_whitespace().next()?.parse().ok()).context("loopback has no counters")
}

fn measure_system(system: GossipSystem, args: &BenchGossipArgs) -> anyhow::Result<GossipRow> {
    let count = usize::from(args.members);
    let rounds = usize::from(args.rounds);
    let mut members = MemberProcesses::prepare(system, count + rounds)?;
    print_progress(&format!("{system:?}: starting {count} members"));
    (0..count).try_for_each(|member| members.time_join(member).map(drop))?;
    print_progress(&format!(
        "{system:?}: doing nothing for {} s",
        SETTLING_TIME.as_secs() + args.time.0 / 1_000
    ));
    sleep(SETTLING_TIME);
    let pids: Vec<u32> = members.children.values().map(Child::id).collect();
    let meters = pids.iter().map(|pid| CpuMeter::start(*pid)).collect::<Result<Vec<_>, _>>()?;
    let bytes_before = read_loopback_bytes()?;
    let since = Instant::now();
    sleep(Duration::from_millis(args.time.0));
    let bytes_s = (read_loopback_bytes()? - bytes_before) as f64 / since.elapsed().as_secs_f64();
    let cpu = meters.into_iter().map(|meter| meter.read_percent()).sum::<Result<f64, _>>()?;
    let memory: Vec<f64> =
        pids.iter().filter_map(|pid| system::resident_kib(*pid)).map(|kib| kib as f64).collect();
    let mut row = GossipRow {
        system,
        crash_s: Vec::new(),
        join_s: Vec::new(),
        event_s: Vec::new(),
        idle_bytes_s: bytes_s / count as f64,
        idle_cpu_percent: cpu / count as f64,
        memory_mib: median(&memory) / 1_024.0,
    };
    for round in 1..=rounds {
        print_progress(&format!("{system:?}: round {round} of {rounds}"));
        row.event_s.push(members.time_event(&format!("e{round}"))?);
        sleep(PAUSE);
        row.crash_s.push(members.time_crash(round)?);
        sleep(PAUSE);
        row.join_s.push(members.time_join(count + round - 1)?);
        sleep(PAUSE);
    }
    Ok(row)
}

/// Measures the systems one after the other, because each needs the loopback counters to itself.
pub(super) fn measure_gossip(args: &BenchGossipArgs) -> anyhow::Result<GossipReport> {
    ensure!(args.time >= Millis(1_000), "--time must be at least 1s");
    ensure!(
        args.peer.is_none() || find_program("serf").is_some(),
        "serf is missing; install Debian's package serf"
    );
    let has_own_network = enter_own_network()?;
    let systems = [GossipSystem::Quorate].into_iter().chain(args.peer);
    let rows = systems.map(|system| measure_system(system, args)).collect::<anyhow::Result<_>>()?;
    Ok(GossipReport { members: args.members, has_own_network, rows })
}
