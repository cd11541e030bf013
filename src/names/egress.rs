//! Notices when Docker's containers lose their way out of the host. It sends no packet.
//!
//! Docker has many settings under which it writes no rules. So a fault is only the loss of something that the host had
//! while the same daemon ran. What it had is kept on disk, so that a restart of the node does not hide the fault.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::network::call_netlink;
use quorate_host::subprocess::find_program;
use quorate_model::observation::Unavailable;
use rustix::net::netlink::NETFILTER;
use serde::{Deserialize, Serialize};

use crate::messages::{NETFILTER_HEADER, push_attribute, run_tool};
use crate::table::{GET_TABLE, TABLE_NAME, read_generation};

const FILE: &str = "docker-egress.json";
const PID_FILE: &str = "/run/docker.pid";
/// The kernel counts the changes of nftables, but not those of the legacy iptables.
const REVIEW_INTERVAL: Duration = Duration::from_secs(30);
/// After a reload of firewalld, Docker restores its rules by itself.
const FAULT_DELAY: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EgressFault {
    RulesGone,
    ForwardingOff,
}

impl EgressFault {
    fn explain(self) -> Unavailable {
        let (cause, remedy) = match self {
            Self::RulesGone => ("Docker's firewall rules are gone", "run `systemctl restart docker` there"),
            Self::ForwardingOff => ("IP forwarding is off", "run `sysctl -w net.ipv4.ip_forward=1` there"),
        };
        Unavailable {
            why: format!("containers cannot reach other hosts, because {cause}"),
            remedy: remedy.to_owned(),
        }
    }
}

/// What the host has, or has had, during one run of the daemon.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct EgressSetup {
    /// The daemon's process id, and the second in which it started.
    daemon: (u32, i64),
    has_rules: bool,
    forwards: bool,
}

impl EgressSetup {
    /// Adds what the host has now, and returns what it has lost.
    fn record(&mut self, current: Self) -> Option<EgressFault> {
        if self.daemon != current.daemon {
            *self = current;
        }
        self.has_rules |= current.has_rules;
        self.forwards |= current.forwards;
        if self.has_rules && !current.has_rules {
            Some(EgressFault::RulesGone)
        } else if self.has_rules && self.forwards && !current.forwards {
            Some(EgressFault::ForwardingOff)
        } else {
            None
        }
    }
}

/// Returns `None` unless Docker runs in the node's network namespace, which a rootless one does not.
fn identify_daemon() -> Option<(u32, i64)> {
    let pid: u32 = std::fs::read_to_string(PID_FILE).ok()?.trim().parse().ok()?;
    let started = std::fs::metadata(PID_FILE).ok()?.mtime();
    let network = std::fs::read_link(format!("/proc/{pid}/ns/net")).ok()?;
    (network == std::fs::read_link("/proc/self/ns/net").ok()?).then_some((pid, started))
}

/// Judges the output of `iptables-save` by its jumps, because `iptables -F` leaves the chains.
fn lists_docker_rules(listing: &str) -> bool {
    let has_jump =
        |chain: &str| listing.lines().any(|line| line.starts_with(chain) && line.contains("-j DOCKER"));
    let drops = listing.lines().any(|line| line.starts_with(":FORWARD DROP"));
    has_jump("-A PREROUTING ") && (has_jump("-A FORWARD ") || !drops)
}

/// Returns `None` if the rules cannot be read.
async fn has_docker_rules() -> Option<bool> {
    // This is the table of Docker's nftables backend.
    let mut request = NETFILTER_HEADER.to_vec();
    push_attribute(&mut request, TABLE_NAME, b"docker-bridges\0");
    let has_table = call_netlink(Some(NETFILTER), GET_TABLE, 0, &request).is_ok();
    if has_table || find_program("iptables-save").is_none() {
        return Some(has_table);
    }
    let listing = run_tool("iptables-save", &[], String::new()).await.ok()?;
    // It omits a table to which `nft` has added a rule that it cannot print, and says so in a comment.
    let is_partial = listing.lines().any(|line| line.starts_with("# Table `nat'"));
    (!is_partial).then(|| lists_docker_rules(&listing))
}

pub struct EgressWatch {
    file: PathBuf,
    known: EgressSetup,
    has_rules: Option<bool>,
    /// When the rules were last read, and the generation of nftables before that.
    last_reading: Option<(Instant, Option<u32>)>,
    broken_since: Option<Instant>,
    is_confirmed: bool,
}

impl EgressWatch {
    pub fn new(data_dir: &Path) -> Self {
        let file = data_dir.join(FILE);
        let known = serde_json::from_slice(&std::fs::read(&file).unwrap_or_default()).unwrap_or_default();
        Self { file, known, has_rules: None, last_reading: None, broken_since: None, is_confirmed: false }
    }

    /// Returns a fault that has lasted. Needs a runtime with several threads.
    pub async fn check(&mut self) -> Option<Unavailable> {
        let has_lasted = self.broken_since.is_some_and(|since| since.elapsed() >= FAULT_DELAY);
        if has_lasted && !self.is_confirmed {
            self.last_reading = None;
        }
        let fault = self.find_fault().await;
        self.broken_since = fault.map(|_| self.broken_since.unwrap_or_else(Instant::now));
        self.is_confirmed = has_lasted && fault.is_some();
        fault.filter(|_| has_lasted).map(EgressFault::explain)
    }

    /// True if the last check found a fault, even one that may still pass.
    pub fn suspects_fault(&self) -> bool {
        self.broken_since.is_some()
    }

    async fn find_fault(&mut self) -> Option<EgressFault> {
        let daemon = identify_daemon()?;
        let generation = read_generation();
        let is_current =
            self.last_reading.is_some_and(|(at, seen)| seen == generation && at.elapsed() < REVIEW_INTERVAL);
        if !is_current || daemon != self.known.daemon {
            self.has_rules = has_docker_rules().await;
            self.last_reading = Some((Instant::now(), generation));
        }
        let forwards =
            !std::fs::read_to_string("/proc/sys/net/ipv4/ip_forward").is_ok_and(|text| text.trim() == "0");
        let before = self.known;
        // Rules that cannot be read do not count as lost.
        let has_rules = self.has_rules.unwrap_or(before.has_rules && before.daemon == daemon);
        let fault = self.known.record(EgressSetup { daemon, has_rules, forwards });
        if self.known != before
            && let Err(error) = tokio::task::block_in_place(|| self.save())
        {
            tracing::debug!(%error, "cannot write {}", self.file.display());
        }
        fault
    }

    fn save(&self) -> std::io::Result<()> {
        replace_file(&self.file, &serde_json::to_vec(&self.known)?, Durability::Unsynced)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_same_daemon_had_can_be_lost() {
        let mut known = EgressSetup::default();
        let mut see = |pid: u32, has_rules: bool, forwards: bool| {
            known.record(EgressSetup { daemon: (pid, 0), has_rules, forwards })
        };
        assert_eq!(see(7, false, false), None);
        assert_eq!(see(7, true, true), None);
        assert_eq!(see(7, true, false), Some(EgressFault::ForwardingOff));
        assert_eq!(see(7, false, true), Some(EgressFault::RulesGone));
        assert_eq!(see(8, false, true), None);
        assert_eq!(see(8, false, false), None);
    }

    #[test]
    fn a_flushed_filter_table_matters_only_if_it_drops() {
        let nat = "-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER\n";
        assert!(lists_docker_rules(&format!(":FORWARD DROP [0:0]\n-A FORWARD -j DOCKER-FORWARD\n{nat}")));
        assert!(lists_docker_rules(&format!(":FORWARD ACCEPT [0:0]\n{nat}")));
        assert!(!lists_docker_rules(&format!(":FORWARD DROP [0:0]\n{nat}")));
        assert!(!lists_docker_rules(":DOCKER - [0:0]\n-A FORWARD -j DOCKER-FORWARD\n"));
    }
}
