//! Clients that insert numbers and record the confirmed ones, and probes that record when each host is a primary.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use quorate_rig::wait::await_some;

use super::connection::{DatabaseConnection, Dbms, PASSWORD};
use crate::partition::lab::{Lab, address};

pub const CLIENT_HOST: usize = 3;

/// The pause between two requests, which leaves CPU time for the cluster.
const PACE: Duration = Duration::from_millis(25);

#[derive(Default)]
struct ClientNotes {
    is_over: AtomicBool,
    next_number: AtomicU64,
    /// Each number, with the time from its request to its confirmation.
    confirmed: Mutex<Vec<(u64, Range<Instant>)>>,
    /// Each entry is a host and an interval throughout which it was a primary.
    primaries: Mutex<Vec<(usize, Range<Instant>)>>,
}

impl ClientNotes {
    fn pause(&self, time: Duration) -> bool {
        sleep(time);
        !self.is_over.load(Ordering::Relaxed)
    }

    fn insert_numbers(&self, mut connection: DatabaseConnection) -> Option<()> {
        while !connection.is_primary()? && self.pause(PACE) {}
        loop {
            let number = self.next_number.fetch_add(1, Ordering::Relaxed);
            let sent = Instant::now();
            if connection.insert(number)? {
                self.confirmed.lock().unwrap().push((number, sent..Instant::now()));
            }
            self.pause(PACE).then_some(())?;
        }
    }

    /// Records the interval in which a host is a primary. It runs from the first answer to the last request, so a slow
    /// probe can only shorten it.
    fn probe_role(&self, host: usize, mut connection: DatabaseConnection) -> Option<()> {
        while !connection.is_primary()? {
            self.pause(PACE).then_some(())?;
        }
        let index = {
            let mut primaries = self.primaries.lock().unwrap();
            let answered = Instant::now();
            primaries.push((host, answered..answered));
            primaries.len() - 1
        };
        loop {
            self.pause(PACE).then_some(())?;
            let asked = Instant::now();
            connection.is_primary()?.then_some(())?;
            self.primaries.lock().unwrap()[index].1.end = asked;
        }
    }
}

pub struct DatabaseClients {
    dbms: Dbms,
    notes: Arc<ClientNotes>,
    threads: Vec<JoinHandle<()>>,
}

impl DatabaseClients {
    /// Starts a client for each of the addresses, and a probe for each of the three hosts.
    pub fn start(lab: &Lab, dbms: Dbms, addresses: &[Ipv4Addr]) -> Self {
        let mut clients = Self { dbms, notes: Arc::default(), threads: Vec::new() };
        for ip in addresses {
            clients.keep_connected(lab, *ip, PACE * 4, ClientNotes::insert_numbers);
        }
        for host in 0..CLIENT_HOST {
            clients.keep_connected(lab, address(host, 0), PACE * 8, move |notes, connection| {
                notes.probe_role(host, connection)
            });
        }
        clients
    }

    fn keep_connected(
        &mut self,
        lab: &Lab,
        ip: Ipv4Addr,
        pause: Duration,
        work: impl Fn(&ClientNotes, DatabaseConnection) -> Option<()> + Send + 'static,
    ) {
        let enter_host = lab.mover(CLIENT_HOST);
        let notes = self.notes.clone();
        let dbms = self.dbms;
        self.threads.push(std::thread::spawn(move || {
            enter_host();
            while notes.pause(pause) {
                if let Some(connection) = DatabaseConnection::open(dbms, ip, PASSWORD, Duration::from_secs(1))
                {
                    work(&notes, connection);
                }
            }
        }));
    }

    /// Waits until a write that is sent after this call is confirmed, and returns the time of the confirmation.
    #[track_caller]
    pub fn await_write(&self) -> Instant {
        let now = Instant::now();
        await_some("a write is confirmed", || {
            let confirmed = self.notes.confirmed.lock().unwrap();
            let first = confirmed.iter().rev().take_while(|(_, time)| time.start > now).last();
            first.map(|(_, time)| time.end).ok_or_else(|| format!("{} writes", confirmed.len()))
        })
    }

    /// Waits until one of the wanted hosts answers as a primary, and returns that host.
    #[track_caller]
    pub fn await_primary(&self, is_wanted: impl Fn(usize) -> bool) -> usize {
        let now = Instant::now();
        await_some("a host is the primary", || {
            let hosts = self.primaries_since(now);
            hosts.iter().copied().find(|host| is_wanted(*host)).ok_or_else(|| format!("{hosts:?}"))
        })
    }

    pub fn primaries_since(&self, since: Instant) -> Vec<usize> {
        let primaries = self.notes.primaries.lock().unwrap();
        primaries.iter().filter(|(_, time)| time.end > since).map(|(host, _)| *host).collect()
    }

    /// Returns two hosts that were primaries at the same time, if there are any.
    pub fn find_two_primaries(&self) -> Option<(usize, usize)> {
        let primaries = self.notes.primaries.lock().unwrap();
        primaries.iter().find_map(|(host, time)| {
            let overlapping = primaries.iter().find(|(other, other_time)| {
                other != host && time.contains(&other_time.start) && !other_time.is_empty()
            });
            overlapping.map(|(other, _)| (*host, *other))
        })
    }

    pub fn confirmed_numbers(&self) -> BTreeSet<u64> {
        self.notes.confirmed.lock().unwrap().iter().map(|(number, _)| *number).collect()
    }

    /// Returns the longest time between two consecutive confirmations.
    pub fn longest_gap_since(&self, since: Instant) -> Duration {
        let confirmed = self.notes.confirmed.lock().unwrap();
        let recent = confirmed.windows(2).filter(|pair| pair[1].1.end > since);
        recent.map(|pair| pair[1].1.end - pair[0].1.end).max().unwrap()
    }
}

impl Drop for DatabaseClients {
    fn drop(&mut self) {
        self.notes.is_over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}
