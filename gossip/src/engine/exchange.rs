//! Exchanges of all that two members know: at a join, after a partition, and whenever their digests differ. Members
//! that agree exchange eight bytes. That saving pays for probing more often than serf does.

use std::net::SocketAddr;
use std::time::Duration;

use rand::RngExt;
use ring::digest::{Context, SHA256};

use super::membership::{MemberEntry, is_valid_record};
use super::{GossipEngine, NEVER};
use crate::keyring::KeyId;
use crate::lifeguard::exchange_factor;
use crate::member::check_name;
use crate::snapshot::RejoinSnapshot;
use crate::swim::{FANOUT, SwimState};
use crate::wire::{CheckReason, ExchangedMember, ExchangedState, Presence, WireMessage};

/// News has died down after so many intervals of gossip without any.
const QUIET_INTERVALS: u32 = 15;
/// Checks that may be under way for what other members believe.
const MAX_CHECKS: usize = 16;
const SNAPSHOT_ADDRESSES: usize = 32;
const MAX_SEEDS: usize = 256;

impl GossipEngine {
    /// Asks up to three of these members for all that they know. Each address is tried now and then for as long as no
    /// member is known there.
    pub fn join(&mut self, now: Duration, addresses: &[SocketAddr]) {
        let others: Vec<_> = addresses.iter().copied().filter(|it| *it != self.address()).collect();
        if self.begin_request(now).is_err() || others.is_empty() {
            return;
        }
        self.seeds.retain(|seed| !others.contains(seed));
        self.seeds.splice(..0, others.iter().copied());
        self.seeds.truncate(MAX_SEEDS);
        self.reconnect_at = self.reconnect_at.min(now + self.timing.probe_period);
        for address in self.choose_some(others, FANOUT) {
            let state = self.collect_state(true);
            self.send_message(address, &WireMessage::Exchange(state));
        }
    }

    /// What to save for the next start, if that has changed since the last call. Save it before acting on events.
    pub fn take_snapshot(&mut self) -> Option<RejoinSnapshot> {
        if !std::mem::take(&mut self.is_snapshot_stale) {
            return None;
        }
        let is_wanted = |it: &&MemberEntry| !self.is_leaving && it.presence != Presence::Left;
        let mut entries: Vec<_> = self.table.entries.values().filter(is_wanted).collect();
        entries.sort_by_key(|entry| !entry.is_active());
        let known = entries.iter().map(|entry| entry.record.peer.address).filter(|it| *it != self.address());
        // A member that has not found its way back yet must not forget the way.
        let unknown =
            self.seeds.iter().copied().filter(|it| !self.is_leaving && self.table.find_at(*it).is_none());
        Some(RejoinSnapshot {
            addresses: known.chain(unknown).take(SNAPSHOT_ADDRESSES).collect(),
            event_time: self.recent_events.time(),
            query_time: self.recent_queries.time(),
        })
    }

    pub(super) fn schedule_repair(&mut self) {
        self.repair_at = self.now + self.timing.gossip_interval * QUIET_INTERVALS;
    }

    pub(super) fn run_exchange_timers(&mut self) {
        if self.exchange_at.min(self.repair_at) <= self.now {
            let interval = self.timing.exchange_interval * exchange_factor(self.count_active());
            self.exchange_at = self.now + interval.mul_f64(self.random.random_range(0.8..1.2));
            self.repair_at = NEVER;
            let others =
                self.swim.members().filter(|it| it.state != SwimState::Down).map(|it| it.peer.address);
            self.choose_some(others.collect(), 1).into_iter().for_each(|address| self.send_digest(address));
        }
        if self.reconnect_at <= self.now {
            self.reap_old_members();
            self.try_absent_members();
        }
    }

    /// By a datagram, so that a member whose datagrams are blocked stays failed instead of joining again and again.
    fn try_absent_members(&mut self) {
        let failed = self.table.entries.values().filter(|it| matches!(it.presence, Presence::Failed { .. }));
        let seeds = self.seeds.iter().copied().filter(|seed| self.table.find_at(*seed).is_none());
        let absent: Vec<_> = failed.map(|entry| entry.record.peer.address).chain(seeds).collect();
        let is_searching = self.is_alone() && !absent.is_empty();
        let interval =
            if is_searching { self.timing.probe_period * 2 } else { self.timing.reconnect_interval };
        self.reconnect_at = self.now + interval;
        // All members together try each absent one about once in an interval.
        if self.random.random_range(0..self.count_active()) < absent.len() {
            for address in self.choose_some(absent, if is_searching { FANOUT } else { 1 }) {
                self.send_digest(address);
            }
        }
    }

    /// Leaves out who is gone, since members may differ about that for ever without harm.
    fn compute_digest(&self) -> [u8; 8] {
        let mut hash = Context::new(&SHA256);
        for record in self.table.entries.values().filter(|it| it.is_active()).map(|it| &it.record) {
            hash.update(record.name.as_bytes());
            hash.update(&(u64::from(record.peer.generation) << 32 | u64::from(record.version)).to_le_bytes());
        }
        self.recent_events.iter().for_each(|((_, nonce), _)| hash.update(&nonce.to_le_bytes()));
        if self.keys.version > 0 {
            hash.update(&crate::wire::encode(&(self.keys.version, &self.own.keys)));
        }
        let hash = hash.finish();
        std::array::from_fn(|at| hash.as_ref()[at])
    }

    pub(super) fn send_digest(&mut self, to: SocketAddr) {
        if !self.is_leaving {
            self.send_message(
                to,
                &WireMessage::Digest { reply_to: self.address(), digest: self.compute_digest() },
            );
        }
    }

    pub(super) fn compare_digest(&mut self, reply_to: SocketAddr, digest: [u8; 8], key: KeyId) {
        if !self.is_leaving && digest != self.compute_digest() {
            let state = self.collect_state(true);
            self.send_sealed(reply_to, &WireMessage::Exchange(state), &[key]);
        }
    }

    fn collect_state(&self, wants_reply: bool) -> ExchangedState {
        let members = self.table.entries.values().map(|entry| {
            let is_own = entry.record.name == self.own.name;
            ExchangedMember {
                record: entry.record.clone(),
                presence: entry.presence.clone(),
                age_ms: u64::try_from(entry.age(self.now).as_millis()).unwrap_or(u64::MAX),
                coordinate: if is_own { Some(self.coordinate.current) } else { entry.coordinate }
                    .map(Into::into),
            }
        });
        ExchangedState {
            sender: self.own.clone(),
            wants_reply,
            members: members.collect(),
            events: self.collect_events(),
            event_time: self.recent_events.time(),
            query_time: self.recent_queries.time(),
            keys: self.shares_keys.then(|| self.keys.clone()),
        }
    }

    pub(super) fn handle_exchange(&mut self, state: ExchangedState, key: KeyId) {
        let reply_to = state.sender.peer.address;
        let wants_reply = state.wants_reply;
        if self.is_leaving || reply_to == self.address() {
            return;
        }
        let namesake = state.members.iter().find(|it| {
            it.presence == Presence::Active
                && it.record.name == self.own.name
                && self.is_name_taken(&it.record)
        });
        let rival = namesake.map(|it| &it.record).or(Some(&state.sender).filter(|it| self.is_name_taken(it)));
        match rival {
            Some(rival) => self.report_conflict(rival),
            None => self.merge_state(state),
        }
        // Also after a conflict: the other one learns from it who has the name.
        if wants_reply {
            let state = self.collect_state(false);
            self.send_sealed(reply_to, &WireMessage::Exchange(state), &[key]);
        }
    }

    fn merge_state(&mut self, state: ExchangedState) {
        // To a newcomer everything is news, but not to those it would tell.
        let is_newcomer = self.counters.exchanges == 0;
        let generation = self.own.peer.generation;
        self.counters.exchanges += 1;
        let sender = state.sender.peer.address;
        for member in state.members.into_iter().filter(|member| is_valid_record(&member.record)) {
            if !self.outbid_own_record(&member.record, member.presence == Presence::Active) {
                self.merge_member(member, !is_newcomer);
            }
        }
        if let Some(keys) = state.keys {
            self.merge_keys(keys);
        }
        state.events.into_iter().for_each(|event| self.merge_event(event, is_newcomer));
        self.recent_events.witness_time(state.event_time);
        self.recent_queries.witness_time(state.query_time);
        self.is_snapshot_stale |= is_newcomer;
        // The newcomer may know more members than the one it joined, or have had to outbid an old record.
        if is_newcomer {
            // A query has no age, so only its time tells a recorded one from a new one.
            self.recent_queries.start_after(state.query_time);
            self.spread_rumour(crate::wire::Rumour::Record(self.own.clone()));
        }
        if generation != self.own.peer.generation {
            self.send_message(sender, &WireMessage::Present { record: self.own.clone(), incarnation: 0 });
        }
    }

    fn merge_member(&mut self, member: ExchangedMember, is_spread: bool) {
        let ExchangedMember { record, mut presence, age_ms, coordinate } = member;
        let name = record.name.clone();
        let peer = record.peer;
        let age = Duration::from_millis(age_ms);
        let known = self.table.entries.get(&name);
        if let Presence::Failed { accusers } = &mut presence {
            accusers.retain(|name| check_name(name).is_ok());
        }
        match (presence, known) {
            // Failure is final for a generation, so the member has to hear of it and begin another.
            (Presence::Active, Some(known)) if !known.is_active() && known.record.peer == peer => {
                self.send_check(peer, CheckReason::Gone);
            }
            (Presence::Active, _) => {
                self.merge_record(record, is_spread);
                if let Some(entry) = self.table.entries.get_mut(&name) {
                    entry.coordinate = entry.coordinate.or(coordinate.map(Into::into));
                }
            }
            (_, Some(known)) if known.record.peer.generation > peer.generation => {}
            (Presence::Left, Some(_)) => self.mark_left(peer, &name, false),
            // The other side of a partition holds everybody here to have failed. So this member looks for itself.
            (_, Some(known)) => {
                let target = self.swim.find_member(peer.address).filter(|_| known.is_active());
                if let Some(target) = target.filter(|_| self.checks.len() < MAX_CHECKS) {
                    self.begin_check(target);
                }
            }
            (presence, None) if age < self.timing.reap_after => {
                if self.table.find_at(peer.address).is_none() {
                    self.swim.apply_update(peer, 0, SwimState::Down);
                }
                self.table.insert(MemberEntry::new(record, presence, self.now, age));
            }
            (_, None) => {}
        }
    }
}
