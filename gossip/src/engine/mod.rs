//! One member, without IO. The program hands in packets and the time, and takes out packets and events. This file has
//! the state, the timers and the way of packets; its siblings have the rules.

mod exchange;
mod keys;
mod membership;
mod probes;
mod queries;
mod suspicions;
mod user_events;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub use self::keys::KeyUsage;
use self::membership::MemberTable;
use self::probes::ProbeCycle;
use self::queries::OpenQueries;
use self::suspicions::{PendingCheck, Suspicion};
use self::user_events::RecentEvent;
use crate::config::{GossipTiming, MemberConfig, StartValues};
use crate::coordinate::OwnCoordinate;
use crate::error::GossipError;
use crate::event::{GossipEvent, MemberChange};
use crate::keyring::{KeyId, Keyring};
use crate::lifeguard::{LocalHealth, count_digits};
use crate::limits::MAX_DATAGRAM_BYTES;
use crate::recent::RecentMessages;
use crate::rumour_queue::RumourQueue;
use crate::seal::{OpenFailure, PacketSealer};
use crate::swim::SwimProtocol;
use crate::wire::{MemberRecord, PeerIdentity, Rumour, WireMessage, encode};

/// A member sends a rumour so many times for each digit of the number of members.
const TRANSMISSIONS_PER_DIGIT: u32 = 6;
/// A long queue gets up to so many rounds of gossip at a time.
const MAX_GOSSIP_ROUNDS: usize = 4;
/// The time of a timer that is not set.
const NEVER: Duration = Duration::MAX;

/// How a packet has to travel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PacketRoute {
    /// It fits a datagram, and may be lost.
    Datagram,
    /// It may be large. It arrives whole or not at all, and nothing comes back the same way.
    Stream,
}

/// A sealed packet for another member, whose engine takes it by `handle_packet`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutgoingPacket {
    /// The other member's address.
    pub to: SocketAddr,
    /// How it has to travel.
    pub route: PacketRoute,
    /// The packet.
    pub bytes: Vec<u8>,
}

/// What has happened since the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GossipCounters {
    /// Packets that were handed out.
    pub packets_sent: u64,
    /// Their bytes, without the headers of the network.
    pub bytes_sent: u64,
    /// Packets that were opened and understood.
    pub packets_received: u64,
    /// Refused: plain text, or another protocol.
    pub refused_unsealed: u64,
    /// Refused: sealed with another key or for another cluster, or changed on the way.
    pub refused_foreign: u64,
    /// Refused: seen before.
    pub refused_repeated: u64,
    /// Refused: well sealed, but not understood. A later release may have sent it.
    pub refused_unreadable: u64,
    /// How often this member accused another.
    pub accusations: u64,
    /// How often this member was handed a timer too late to trust it.
    pub stalls: u64,
    /// States of other members that were merged.
    pub exchanges: u64,
}

/// One member, without IO.
///
/// `now` is the time since any fixed moment, and never goes back. After each call, take out everything by
/// [`next_packet`](Self::next_packet) and [`next_event`](Self::next_event), and call
/// [`handle_timeout`](Self::handle_timeout) at [`next_timeout`](Self::next_timeout).
pub struct GossipEngine {
    now: Duration,
    started_at: Duration,
    timing: GossipTiming,
    random: StdRng,
    own: MemberRecord,
    is_leaving: bool,
    keys: Keyring,
    shares_keys: bool,
    sealer: PacketSealer,
    swim: SwimProtocol,
    table: MemberTable,
    health: LocalHealth,
    probe: ProbeCycle,
    suspicions: BTreeMap<SocketAddr, Suspicion>,
    checks: BTreeMap<SocketAddr, PendingCheck>,
    coordinate: OwnCoordinate,
    rumours: RumourQueue,
    recent_events: RecentMessages<RecentEvent>,
    recent_queries: RecentMessages<()>,
    queries: OpenQueries,
    /// Addresses to try as long as no member is known there.
    seeds: Vec<SocketAddr>,
    /// Gossip is not sent before this time.
    gossip_at: Duration,
    exchange_at: Duration,
    /// Once news has died down, a comparison finds what a rumour has missed.
    repair_at: Duration,
    reconnect_at: Duration,
    counters: GossipCounters,
    is_snapshot_stale: bool,
    has_unsaved_keys: bool,
    packets: VecDeque<OutgoingPacket>,
    events: VecDeque<GossipEvent>,
}

impl GossipEngine {
    /// A member that is alone, or on its way back to the members of its snapshot.
    pub fn new(config: MemberConfig, start: StartValues, now: Duration) -> Result<Self, GossipError> {
        config.check()?;
        let MemberConfig { name, address, cluster, tags, keys, shares_keys, timing, snapshot } = config;
        let mut random = StdRng::from_seed(start.seed);
        let peer = PeerIdentity { address, generation: start.generation };
        let own = MemberRecord { name, peer, version: 0, tags, keys: keys.ids() };
        let mut engine = Self {
            now,
            started_at: now,
            timing,
            sealer: PacketSealer::new(&keys, &cluster, &mut random),
            swim: SwimProtocol::new(peer, TRANSMISSIONS_PER_DIGIT, StdRng::from_seed(random.random())),
            table: MemberTable::new(&own, now),
            exchange_at: now + timing.exchange_interval.mul_f64(random.random_range(0.5..1.5)),
            random,
            own,
            is_leaving: false,
            keys,
            shares_keys,
            health: LocalHealth::default(),
            probe: ProbeCycle::default(),
            suspicions: BTreeMap::new(),
            checks: BTreeMap::new(),
            coordinate: OwnCoordinate::default(),
            rumours: RumourQueue::default(),
            recent_events: RecentMessages::new(snapshot.event_time),
            recent_queries: RecentMessages::new(snapshot.query_time),
            queries: OpenQueries::default(),
            seeds: Vec::new(),
            gossip_at: now,
            repair_at: NEVER,
            reconnect_at: now + timing.reconnect_interval,
            counters: GossipCounters::default(),
            is_snapshot_stale: false,
            has_unsaved_keys: false,
            packets: VecDeque::new(),
            events: VecDeque::new(),
        };
        engine.report_change(MemberChange::Joined, &engine.own.name.clone());
        engine.join(now, &snapshot.addresses);
        Ok(engine)
    }

    /// This member's name.
    pub fn name(&self) -> &str {
        &self.own.name
    }

    /// Where others reach this member.
    pub fn address(&self) -> SocketAddr {
        self.own.peer.address
    }

    /// What has happened since the start.
    pub fn counters(&self) -> GossipCounters {
        self.counters
    }

    /// How much this member doubts itself, from 0 to 7. It waits that many times longer for others.
    pub fn health_score(&self) -> u32 {
        self.health.score()
    }

    /// The next packet to send.
    pub fn next_packet(&mut self) -> Option<OutgoingPacket> {
        self.packets.pop_front()
    }

    /// The next thing to tell the program.
    pub fn next_event(&mut self) -> Option<GossipEvent> {
        self.events.pop_front()
    }

    /// When [`handle_timeout`](Self::handle_timeout) is due.
    pub fn next_timeout(&self) -> Duration {
        let gossip_at = if self.has_news() { self.gossip_at } else { NEVER };
        let timers = [self.exchange_at, self.repair_at, self.reconnect_at, self.queries.next_deadline()];
        timers.into_iter().fold(gossip_at.min(self.next_verdict()), Duration::min)
    }

    /// The first timer that may end in an accusation or a failure.
    fn next_verdict(&self) -> Duration {
        self.probe.next_deadline().min(self.next_suspicion_deadline())
    }

    /// Does what is due. Hand in the packets that have arrived first.
    pub fn handle_timeout(&mut self, now: Duration) {
        self.now = now;
        if now.saturating_sub(self.next_verdict()) > self.timing.probe_timeout / 2 {
            self.recover_from_stall();
        }
        self.run_probe_timers();
        self.run_suspicion_timers();
        self.run_exchange_timers();
        self.run_query_timers();
        self.drain_swim();
        if self.has_news() && self.gossip_at <= now {
            self.gossip_at = now + self.timing.gossip_interval;
            for _ in 0..self.rumours.bytes().div_ceil(MAX_DATAGRAM_BYTES).clamp(1, MAX_GOSSIP_ROUNDS) {
                self.swim.send_gossip();
            }
            self.drain_swim();
        }
    }

    /// Takes a packet, however it has travelled. One that cannot be opened is counted and has no other effect.
    pub fn handle_packet(&mut self, now: Duration, packet: &[u8]) {
        self.now = now;
        let counter = match self.sealer.open(packet) {
            Err(OpenFailure::Unsealed) => &mut self.counters.refused_unsealed,
            Err(OpenFailure::Foreign) => &mut self.counters.refused_foreign,
            Err(OpenFailure::Repeated) => &mut self.counters.refused_repeated,
            Ok((bytes, key)) => match postcard::from_bytes(&bytes) {
                Err(_) => &mut self.counters.refused_unreadable,
                Ok(message) => {
                    self.handle_message(message, key);
                    self.drain_swim();
                    &mut self.counters.packets_received
                }
            },
        };
        *counter += 1;
    }

    fn handle_message(&mut self, message: WireMessage, key: KeyId) {
        match message {
            WireMessage::Swim { bytes, rumours, coordinate } => {
                let is_from_member = self.handle_swim(&bytes, coordinate.map(Into::into));
                for rumour in rumours {
                    self.handle_rumour(rumour, is_from_member);
                }
            }
            WireMessage::Helping => self.probe.note_helper(),
            WireMessage::Confirm { peer, incarnation } => self.confirm_suspicion(peer, incarnation),
            WireMessage::Check { reply_to, peer, reason } => self.answer_check(reply_to, peer, reason),
            WireMessage::Present { record, incarnation } => self.handle_present(record, incarnation),
            WireMessage::Digest { reply_to, digest } => self.compare_digest(reply_to, digest, key),
            WireMessage::Exchange(state) => self.handle_exchange(state, key),
            WireMessage::Reply { query, from, reply_to, reply } => {
                self.handle_reply(query, from, reply_to, reply);
            }
            WireMessage::Receipt { query, is_final } => self.queries.stop_resending(query, is_final),
        }
    }

    fn handle_rumour(&mut self, rumour: Rumour, is_from_member: bool) {
        match rumour {
            Rumour::Record(record) => self.merge_record(record, true),
            // One who was cut off has come to wrong conclusions about everybody else.
            Rumour::Accusation { .. } | Rumour::Failed { .. } if !is_from_member => {}
            Rumour::Accusation { peer, incarnation, accuser } => self.add_accuser(peer, incarnation, accuser),
            Rumour::Failed { peer, incarnation, accusers } => self.mark_failed(peer, incarnation, accusers),
            Rumour::Left { peer, name, is_pruned } => self.mark_left(peer, &name, is_pruned),
            Rumour::Event(nonce, event) => self.handle_event_rumour(nonce, event),
            Rumour::Query(query) => self.deliver_query(query),
            Rumour::Keys(keys) => self.merge_keys(keys),
        }
    }

    fn has_news(&self) -> bool {
        !self.is_alone() && (self.swim.has_news() || self.rumours.iter().next().is_some())
    }

    /// Does it know of no other active member?
    pub fn is_alone(&self) -> bool {
        self.swim.count_peers() == 0
    }

    fn count_active(&self) -> usize {
        self.swim.count_peers() + 1
    }

    fn count_transmissions(&self) -> u32 {
        TRANSMISSIONS_PER_DIGIT * count_digits(self.count_active())
    }

    /// With nobody to tell, a rumour would wait and reach those who join later as if it were new.
    fn spread_rumour(&mut self, rumour: Rumour) {
        if !self.is_alone() {
            self.rumours.push(rumour);
            self.schedule_repair();
        }
    }

    /// Sends with a key that the member at this address has.
    fn send_message(&mut self, to: SocketAddr, message: &WireMessage) {
        let keys = self.table.find_at(to).map(|entry| entry.record.keys.clone()).unwrap_or_default();
        self.send_sealed(to, message, &keys);
    }

    fn send_sealed(&mut self, to: SocketAddr, message: &WireMessage, receiver_keys: &[KeyId]) {
        let Some(bytes) = self.sealer.seal(&encode(message), receiver_keys, &mut self.random) else { return };
        // An exchange is not repeated, so it goes the reliable way however small it is.
        let is_stream = bytes.len() > MAX_DATAGRAM_BYTES || matches!(message, WireMessage::Exchange(_));
        let route = if is_stream { PacketRoute::Stream } else { PacketRoute::Datagram };
        self.counters.packets_sent += 1;
        self.counters.bytes_sent += bytes.len() as u64;
        self.packets.push_back(OutgoingPacket { to, route, bytes });
    }

    /// Up to `count` of these, in random order.
    fn choose_some(&mut self, mut addresses: Vec<SocketAddr>, count: usize) -> Vec<SocketAddr> {
        let mut chosen = Vec::new();
        while chosen.len() < count && !addresses.is_empty() {
            chosen.push(addresses.swap_remove(self.random.random_range(0..addresses.len())));
        }
        chosen
    }
}
