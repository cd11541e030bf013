//! What the site's client and the hosts' process tables show about a span of time. Times are milliseconds of the wall clock.

use std::time::Duration;

use serde::Deserialize;

/// A pause between two answers counts as downtime from this length on.
const SHORTEST_OUTAGE_MS: u64 = 1_500;

/// What the client asks for. `files/site.sh` describes each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Service {
    Control,
    Web,
    Notes,
    Blog,
    Front,
    /// Reads from PostgreSQL.
    Db,
    Commits,
}

impl Service {
    pub const ALL: [Self; 7] =
        [Self::Control, Self::Web, Self::Notes, Self::Blog, Self::Front, Self::Db, Self::Commits];
}

#[derive(Debug, Deserialize)]
pub struct Answer {
    pub service: Service,
    /// The place of the host that was asked, unless the request went to a floating address.
    pub host: Option<usize>,
    pub sent: u64,
    pub ended: u64,
    pub error: Option<String>,
    /// The first word or words of `quorate status` on each host.
    pub status: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
pub struct Process {
    pub service: Service,
    pub host: usize,
    pid: u32,
    /// In clock ticks. It tells two processes with the same id apart.
    started: u64,
}

pub struct Snapshot {
    pub at: u64,
    pub leader: usize,
    pub term: u64,
    /// For each host. A lease that has expired comes back only with a higher epoch.
    pub lease_epochs: Vec<u64>,
    pub processes: Vec<Process>,
}

impl Snapshot {
    pub fn list_hosts_of(&self, service: Service) -> Vec<usize> {
        self.processes
            .iter()
            .filter(|process| process.service == service)
            .map(|process| process.host)
            .collect()
    }
}

pub struct Outcome {
    pub before: Snapshot,
    pub after: Snapshot,
    pub answers: Vec<Answer>,
}

impl Outcome {
    /// Returns the start and the end of each span in which no host served the client.
    fn list_outages(&self, service: Service) -> Vec<(u64, u64)> {
        let served = self.answers.iter().filter(|answer| answer.service == service && answer.error.is_none());
        let mut times = vec![self.before.at];
        times.extend(served.map(|answer| answer.ended));
        times.push(self.after.at);
        let pauses = times.windows(2).map(|pair| (pair[0], pair[1]));
        pauses.filter(|(from, to)| *to > from + SHORTEST_OUTAGE_MS).collect()
    }

    pub fn downtime(&self, service: Service) -> Duration {
        Duration::from_millis(self.list_outages(service).iter().map(|(from, to)| to - from).sum())
    }

    /// Returns how long after `time` the service's last outage ended.
    pub fn recovery_after(&self, service: Service, time: u64) -> Duration {
        Duration::from_millis(self.list_outages(service).last().map_or(0, |(_, to)| to.saturating_sub(time)))
    }

    /// Counts Raft's terms, so an election that nobody won counts too.
    pub fn count_elections(&self) -> u64 {
        self.after.term - self.before.term
    }

    /// Returns the places of the hosts whose lease has expired.
    pub fn list_expired_leases(&self) -> Vec<usize> {
        let hosts = 0..self.before.lease_epochs.len();
        hosts.filter(|at| self.before.lease_epochs[*at] != self.after.lease_epochs[*at]).collect()
    }

    pub fn list_ended_processes(&self) -> impl Iterator<Item = &Process> {
        self.before.processes.iter().filter(|process| !self.after.processes.contains(process))
    }

    /// Describes the processes that these services lost, and the failed requests to their hosts' own addresses. The host
    /// `down` is left out.
    pub fn list_losses(&self, services: &[Service], down: Option<usize>) -> Vec<String> {
        let mut losses = Vec::new();
        for &service in services {
            let mut hosts = self.before.list_hosts_of(service);
            assert!(!hosts.is_empty(), "{service:?} had no process to begin with");
            hosts.dedup();
            for host in hosts.into_iter().filter(|host| Some(*host) != down) {
                let place = format!("{service:?} on host {}", host + 1);
                if self.list_ended_processes().any(|ended| ended.service == service && ended.host == host) {
                    losses.push(format!("{place} lost its process"));
                }
                let asked = self.answers.iter().filter(|answer| {
                    answer.service == service && answer.host == Some(host) && answer.sent >= self.before.at
                });
                let failed =
                    Vec::from_iter(asked.filter_map(|answer| Some((answer, answer.error.as_ref()?))));
                if let Some((first, error)) = failed.first() {
                    losses.push(format!(
                        "{place} lost {} requests, the first after {} ms ({error}), when the hosts said {:?}",
                        failed.len(),
                        first.sent - self.before.at,
                        first.status
                    ));
                }
            }
        }
        losses
    }
}
