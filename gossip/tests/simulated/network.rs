//! The simulated network and its hosts: delay, packet loss, cut links, crashes and frozen processes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_gossip::limits::MAX_DATAGRAM_BYTES;
use quorate_gossip::{
    GossipEngine, GossipEvent, GossipKey, Keyring, MemberChange, MemberConfig, MemberStatus, PacketRoute,
    RejoinSnapshot, StartValues,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

pub fn make_key(number: u8) -> GossipKey {
    GossipKey::from_bytes([number; 32])
}

pub fn address_of(host: usize) -> SocketAddr {
    ([10, 0, (host / 256) as u8, host as u8], 7946).into()
}

pub fn name_of(host: usize) -> String {
    format!("m{host}")
}

pub fn make_config(host: usize) -> MemberConfig {
    MemberConfig::new(name_of(host), address_of(host), Keyring::new(make_key(1)))
}

pub struct SimulatedHost {
    pub engine: Option<GossipEngine>,
    pub events: Vec<GossipEvent>,
    /// The rejoin snapshot on the host's disk.
    snapshot: String,
    keys: String,
    frozen_until: Duration,
    wake_at: Duration,
}

/// Orders the agenda by time, then packets before timers, then by insertion.
type AgendaOrder = (Duration, bool, u64);

pub struct SimulatedNetwork {
    pub now: Duration,
    pub hosts: BTreeMap<usize, SimulatedHost>,
    /// The share of datagrams that is lost.
    pub loss: f64,
    /// The cut links. Nothing gets from the first host of a pair to the second.
    pub cuts: BTreeSet<(usize, usize)>,
    /// The one-way delay between two hosts.
    pub delay: fn(usize, usize) -> Duration,
    /// The bytes sent, including the IPv4 and UDP headers.
    pub bytes_sent: usize,
    random: StdRng,
    /// The scheduled events: a host with a packet for it, or with `None` for its timer.
    agenda: BTreeMap<AgendaOrder, (usize, Option<Vec<u8>>)>,
    entries: u64,
}

impl SimulatedNetwork {
    /// Creates a network of `count` members, which have joined the first member and know one another.
    pub fn with_members(count: usize, seed: u64) -> Self {
        Self::with_configs((0..count).map(make_config), seed)
    }

    pub fn with_configs(configs: impl Iterator<Item = MemberConfig>, seed: u64) -> Self {
        let mut network = Self {
            now: Duration::ZERO,
            hosts: BTreeMap::new(),
            loss: 0.0,
            cuts: BTreeSet::new(),
            delay: |_, _| Duration::from_micros(300),
            bytes_sent: 0,
            random: StdRng::seed_from_u64(seed),
            agenda: BTreeMap::new(),
            entries: 0,
        };
        for (host, config) in configs.enumerate() {
            network.start(host, config);
            network.join(host, 0);
            network.run_for(millis(2));
        }
        network.await_that(seconds(30), Self::is_whole);
        network.run_for(seconds(3));
        network.forget_events();
        network
    }

    pub fn start(&mut self, host: usize, config: MemberConfig) {
        self.start_as_generation(host, config, 1_000 + self.now.as_secs() as u32);
    }

    pub fn start_as_generation(&mut self, host: usize, config: MemberConfig, generation: u32) {
        let keys = config.keys.to_text();
        let snapshot = config.snapshot.to_string();
        let engine =
            GossipEngine::new(config, StartValues { seed: self.random.random(), generation }, self.now);
        let engine = Some(engine.unwrap());
        let frozen_until = self.now;
        let wake_at = Duration::MAX;
        self.hosts.insert(
            host,
            SimulatedHost { engine, events: Vec::new(), snapshot, keys, frozen_until, wake_at },
        );
        self.call(host, |_, _| ());
    }

    /// Restarts a host with only the data on its disk.
    pub fn restart(&mut self, host: usize) {
        let SimulatedHost { snapshot, keys, .. } = &self.hosts[&host];
        let snapshot = RejoinSnapshot::from_text(snapshot);
        let keys = keys.parse().unwrap();
        self.start(host, MemberConfig { snapshot, keys, ..make_config(host) });
    }

    pub fn join(&mut self, host: usize, other: usize) {
        self.call(host, |engine, now| engine.join(now, &[address_of(other)]));
    }

    pub fn crash(&mut self, host: usize) {
        self.hosts.get_mut(&host).unwrap().engine = None;
    }

    /// Freezes a host for `time`. Its packets are queued meanwhile.
    pub fn freeze(&mut self, host: usize, time: Duration) {
        self.hosts.get_mut(&host).unwrap().frozen_until = self.now + time;
    }

    pub fn cut_off(&mut self, side: std::ops::Range<usize>) {
        for other in self.hosts.keys().filter(|host| !side.contains(host)) {
            self.cuts.extend(side.clone().flat_map(|host| [(host, *other), (*other, host)]));
        }
    }

    pub fn engine(&self, host: usize) -> &GossipEngine {
        self.hosts[&host].engine.as_ref().unwrap()
    }

    pub fn running(&self) -> impl Iterator<Item = usize> {
        self.hosts.iter().filter(|(_, host)| host.engine.is_some()).map(|(number, _)| *number)
    }

    pub fn status_at(&self, observer: usize, host: usize) -> Option<MemberStatus> {
        self.engine(observer).find_member(self.now, &name_of(host)).map(|member| member.status)
    }

    /// True if all other running members see the host in this status.
    pub fn is_known_as(&self, host: usize, status: MemberStatus) -> bool {
        self.running().all(|observer| observer == host || self.status_at(observer, host) == Some(status))
    }

    pub fn is_whole(&self) -> bool {
        self.running().all(|host| self.is_known_as(host, MemberStatus::Alive))
    }

    /// Returns the changes of the host that were reported to the observer.
    pub fn changes_at(&self, observer: usize, host: usize) -> Vec<MemberChange> {
        let changes = self.hosts[&observer].events.iter().filter_map(|event| match event {
            GossipEvent::Member(change, member) if member.name == name_of(host) => Some(*change),
            _ => None,
        });
        changes.collect()
    }

    /// Returns the members for which this change was reported to any host.
    pub fn find_subjects(&self, wanted: MemberChange) -> BTreeSet<String> {
        let subjects = self.hosts.values().flat_map(|host| &host.events).filter_map(|event| match event {
            GossipEvent::Member(change, member) if *change == wanted => Some(member.name.clone()),
            _ => None,
        });
        subjects.collect()
    }

    pub fn forget_events(&mut self) {
        self.hosts.values_mut().for_each(|host| host.events.clear());
    }

    /// Calls an engine, then handles its events, packets and timer as a driver does.
    pub fn call<T>(&mut self, number: usize, call: impl FnOnce(&mut GossipEngine, Duration) -> T) -> T {
        let host = self.hosts.get_mut(&number).unwrap();
        let engine = host.engine.as_mut().unwrap();
        let result = call(engine, self.now);
        host.events.extend(std::iter::from_fn(|| engine.next_event()));
        engine.take_snapshot().into_iter().for_each(|snapshot| host.snapshot = snapshot.to_string());
        engine.take_changed_keys().into_iter().for_each(|keys| host.keys = keys.to_text());
        let packets: Vec<_> = std::iter::from_fn(|| engine.next_packet()).collect();
        let wake_at = engine.next_timeout().max(self.now);
        if engine.has_left() {
            host.engine = None;
        } else if std::mem::replace(&mut host.wake_at, wake_at) != wake_at {
            self.schedule(wake_at, number, None);
        }
        for packet in packets {
            let SocketAddr::V4(to) = packet.to else { unreachable!() };
            let to = (to.ip().to_bits() & 0xffff) as usize;
            let is_datagram = packet.route == PacketRoute::Datagram;
            assert!(!is_datagram || packet.bytes.len() <= MAX_DATAGRAM_BYTES);
            self.bytes_sent += packet.bytes.len() + 28;
            if !(self.cuts.contains(&(number, to)) || is_datagram && self.random.random_bool(self.loss)) {
                self.schedule(self.now + (self.delay)(number, to), to, Some(packet.bytes));
            }
        }
        result
    }

    fn schedule(&mut self, at: Duration, host: usize, packet: Option<Vec<u8>>) {
        self.entries += 1;
        // A host that thaws may handle its timer before its packets, which is the harder case.
        let is_thawing = self.hosts.get(&host).is_some_and(|host| host.frozen_until == at);
        self.agenda.insert((at, packet.is_none() != is_thawing, self.entries), (host, packet));
    }

    pub fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(entry) = self.agenda.first_entry().filter(|entry| entry.key().0 <= end) {
            let ((at, ..), (number, packet)) = entry.remove_entry();
            self.now = at;
            let Some(host) = self.hosts.get_mut(&number).filter(|host| host.engine.is_some()) else {
                continue;
            };
            match packet {
                None if host.wake_at > at => {}
                packet if host.frozen_until > at => {
                    let thaws_at = host.frozen_until;
                    self.schedule(thaws_at, number, packet);
                }
                Some(packet) => self.call(number, |engine, now| engine.handle_packet(now, &packet)),
                None => {
                    host.wake_at = Duration::MAX;
                    self.call(number, GossipEngine::handle_timeout);
                }
            }
        }
        self.now = end;
    }

    /// Runs the network until the condition holds, and returns how long that took. Fails after `limit`.
    #[track_caller]
    pub fn await_that(&mut self, limit: Duration, holds: impl Fn(&Self) -> bool) -> Duration {
        let begun = self.now;
        while !holds(self) {
            assert!(self.now - begun < limit, "not so after {limit:?}");
            self.run_for((limit / 100).min(millis(100)));
        }
        self.now - begun
    }
}
