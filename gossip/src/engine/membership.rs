//! Who is a member: names, tags, failing, leaving and being forgotten. foca knows only addresses and generations.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::GossipEngine;
use crate::coordinate::Coordinate;
use crate::error::GossipError;
use crate::event::{GossipEvent, MemberChange};
use crate::member::{GossipMember, MemberStatus, MemberTags, check_name, check_tags};
use crate::swim::SwimState;
use crate::wire::{MemberRecord, PeerIdentity, Presence, Rumour};

pub(super) struct MemberEntry {
    pub(super) record: MemberRecord,
    pub(super) presence: Presence,
    /// When this member learnt of the presence, and how old it was then.
    noted_at: Duration,
    age_when_noted: Duration,
    /// When this member first learnt of the name.
    pub(super) known_since: Duration,
    pub(super) coordinate: Option<Coordinate>,
    pub(super) rtt_samples: Option<[Duration; 3]>,
    /// The last process that wanted this name too, so that it is reported once.
    claimant: Option<SocketAddr>,
}

impl MemberEntry {
    pub(super) fn new(record: MemberRecord, presence: Presence, now: Duration, age: Duration) -> Self {
        Self {
            record,
            presence,
            noted_at: now,
            age_when_noted: age,
            known_since: now,
            coordinate: None,
            rtt_samples: None,
            claimant: None,
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.presence == Presence::Active
    }

    pub(super) fn age(&self, now: Duration) -> Duration {
        self.age_when_noted.saturating_add(now.saturating_sub(self.noted_at))
    }

    fn set_presence(&mut self, presence: Presence, now: Duration) {
        (self.presence, self.noted_at, self.age_when_noted) = (presence, now, Duration::ZERO);
    }
}

/// All members by name, this one too.
pub(super) struct MemberTable {
    pub(super) entries: BTreeMap<String, MemberEntry>,
    /// The newest member at each address.
    names: BTreeMap<SocketAddr, String>,
}

impl MemberTable {
    pub(super) fn new(own: &MemberRecord, now: Duration) -> Self {
        let mut table = Self { entries: BTreeMap::new(), names: BTreeMap::new() };
        table.insert(MemberEntry::new(own.clone(), Presence::Active, now, Duration::ZERO));
        table
    }

    pub(super) fn insert(&mut self, mut entry: MemberEntry) {
        let name = entry.record.name.clone();
        let peer = entry.record.peer;
        entry.known_since = self.entries.get(&name).unwrap_or(&entry).known_since;
        self.remove(&name);
        if entry.is_active() || !self.names.contains_key(&peer.address) {
            self.names.insert(peer.address, name.clone());
        }
        self.entries.insert(name, entry);
    }

    fn remove(&mut self, name: &str) {
        let address = self.entries.remove(name).map(|entry| entry.record.peer.address);
        if let Some(address) = address.filter(|address| self.names.get(address).is_some_and(|at| at == name))
        {
            self.names.remove(&address);
        }
    }

    pub(super) fn find_at(&self, address: SocketAddr) -> Option<&MemberEntry> {
        self.entries.get(self.names.get(&address)?)
    }

    pub(super) fn find_at_mut(&mut self, address: SocketAddr) -> Option<&mut MemberEntry> {
        self.entries.get_mut(self.names.get(&address)?)
    }

    pub(super) fn list_active(&self) -> impl Iterator<Item = SocketAddr> {
        self.entries.values().filter(|entry| entry.is_active()).map(|entry| entry.record.peer.address)
    }
}

pub(super) fn is_valid_record(record: &MemberRecord) -> bool {
    check_name(&record.name).is_ok() && check_tags(&record.tags).is_ok()
}

impl GossipEngine {
    /// All members by name: this one, and those that have failed or left until they are forgotten.
    pub fn members(&self, now: Duration) -> Vec<GossipMember> {
        self.table.entries.values().map(|entry| self.describe_entry(entry, now)).collect()
    }

    /// The member of this name.
    pub fn find_member(&self, now: Duration, name: &str) -> Option<GossipMember> {
        self.table.entries.get(name).map(|entry| self.describe_entry(entry, now))
    }

    fn describe_entry(&self, entry: &MemberEntry, now: Duration) -> GossipMember {
        let MemberRecord { name, peer, tags, .. } = entry.record.clone();
        let (status, status_age, accusers) = match (&entry.presence, self.suspicions.get(&peer.address)) {
            (Presence::Active, None) => (MemberStatus::Alive, entry.age(now), Vec::new()),
            (Presence::Active, Some(it)) => {
                (MemberStatus::Suspect, now.saturating_sub(it.since), it.accusers.clone())
            }
            (Presence::Failed { accusers }, _) => (MemberStatus::Failed, entry.age(now), accusers.clone()),
            (Presence::Left, _) => (MemberStatus::Left, entry.age(now), Vec::new()),
        };
        let coordinate = if name == self.own.name { Some(self.coordinate.current) } else { entry.coordinate };
        GossipMember { name, address: peer.address, tags, status, status_age, accusers, coordinate }
    }

    /// This member's tags.
    pub fn tags(&self) -> &MemberTags {
        &self.own.tags
    }

    /// Replaces this member's tags.
    pub fn set_tags(&mut self, now: Duration, tags: MemberTags) -> Result<(), GossipError> {
        self.begin_request(now)?;
        check_tags(&tags)?;
        if tags != self.own.tags {
            self.own.tags = tags;
            self.publish_own_record();
            self.report_change_at(MemberChange::Updated, self.address());
        }
        Ok(())
    }

    /// Says goodbye. Go on running the engine until [`has_left`](Self::has_left).
    pub fn leave(&mut self, now: Duration) {
        if self.begin_request(now).is_ok() {
            self.is_leaving = true;
            self.suspicions.clear();
            self.checks.clear();
            self.mark_left(self.own.peer, &self.own.name.clone(), false);
        }
    }

    /// Has the goodbye been sent often enough?
    pub fn has_left(&self) -> bool {
        let is_goodbye = |it: &Rumour| matches!(it, Rumour::Left { peer, .. } if *peer == self.own.peer);
        self.is_leaving && !self.rumours.iter().any(is_goodbye)
    }

    /// Says goodbye for a member that has failed, so that nobody waits for it. If it is pruned, it is also forgotten at
    /// once. A member that does come back joins again.
    pub fn force_leave(&mut self, now: Duration, name: &str, is_pruned: bool) -> Result<(), GossipError> {
        self.begin_request(now)?;
        let entry =
            self.table.entries.get(name).ok_or_else(|| GossipError::UnknownMember(name.to_owned()))?;
        if entry.is_active() {
            return Err(GossipError::NotFailed(name.to_owned()));
        }
        self.mark_left(entry.record.peer, name, is_pruned);
        self.drain_swim();
        Ok(())
    }

    pub(super) fn begin_request(&mut self, now: Duration) -> Result<(), GossipError> {
        self.now = now;
        if self.is_leaving { Err(GossipError::HasLeft) } else { Ok(()) }
    }

    pub(super) fn publish_own_record(&mut self) {
        self.own.version = self.own.version.saturating_add(1);
        if let Some(entry) = self.table.entries.get_mut(&self.own.name) {
            entry.record = self.own.clone();
        }
        if !self.is_leaving {
            self.spread_rumour(Rumour::Record(self.own.clone()));
        }
    }

    /// Goes on as a generation above this one, which others hold to be gone.
    pub(super) fn renew_identity(&mut self, above: u32) {
        if self.is_leaving {
            return;
        }
        self.own.peer.generation = self.own.peer.generation.max(above).saturating_add(1);
        // The others did not hear this member, so what it has concluded about them is in doubt.
        for address in std::mem::take(&mut self.suspicions).into_keys() {
            self.report_change_at(MemberChange::Cleared, address);
        }
        self.checks.clear();
        self.probe = Default::default();
        self.rumours.retain(|it| !matches!(it, Rumour::Accusation { .. } | Rumour::Failed { .. }));
        self.swim.change_identity(self.own.peer);
        self.publish_own_record();
    }

    /// Is the record about this member's name or address? Outbids it, if it could be taken for the newer one.
    pub(super) fn outbid_own_record(&mut self, record: &MemberRecord, is_active: bool) -> bool {
        let is_here = record.peer.address == self.address();
        if !is_here && record.name != self.own.name {
            return false;
        }
        let is_outdated = if is_active {
            *record == self.own || self.own.is_newer_than(record)
        } else {
            record.peer.generation < self.own.peer.generation
        };
        if !is_here && is_active {
            self.report_conflict(record);
        } else if !is_outdated {
            self.renew_identity(record.peer.generation);
        }
        true
    }

    /// Does another active member have this name?
    pub(super) fn is_name_taken(&self, record: &MemberRecord) -> bool {
        let holder = self.table.entries.get(&record.name);
        holder.is_some_and(|it| it.is_active() && it.record.peer.address != record.peer.address)
    }

    pub(super) fn report_conflict(&mut self, other: &MemberRecord) {
        let is_newcomer = other.name == self.own.name && self.is_alone();
        let Some(entry) = self.table.entries.get_mut(&other.name) else { return };
        if entry.claimant.replace(other.peer.address) != Some(other.peer.address) {
            let known = entry.record.peer.address;
            let new = other.peer.address;
            let (holder, claimant) = if is_newcomer { (new, known) } else { (known, new) };
            self.events.push_back(GossipEvent::NameConflict { name: other.name.clone(), holder, claimant });
        }
    }

    /// Takes what a member that is said to be active says of itself.
    pub(super) fn merge_record(&mut self, record: MemberRecord, is_spread: bool) {
        let known = self.table.entries.get(&record.name);
        if known.is_some_and(|it| it.record == record) || !is_valid_record(&record) {
            return;
        }
        // A life that has ended does not come back, nor does an earlier one at the same address.
        let is_over = self.swim.find_member(record.peer.address).is_some_and(|it| {
            it.peer.generation > record.peer.generation
                || (it.peer == record.peer && it.state == SwimState::Down)
        });
        if is_over || self.outbid_own_record(&record, true) {
            return;
        }
        if self.is_name_taken(&record) {
            return self.report_conflict(&record);
        }
        if self.table.entries.get(&record.name).is_some_and(|known| !record.is_newer_than(&known.record)) {
            return;
        }
        let name = record.name.clone();
        let peer = record.peer;
        let change = match self.table.entries.get_mut(&name).filter(|entry| entry.is_active()) {
            Some(entry) => {
                let before = std::mem::replace(&mut entry.record, record.clone());
                (before.tags != record.tags).then_some(MemberChange::Updated)
            }
            None => {
                // Another name had this address before.
                self.end_entry_at(peer.address, Vec::new());
                self.table.insert(MemberEntry::new(
                    record.clone(),
                    Presence::Active,
                    self.now,
                    Duration::ZERO,
                ));
                Some(MemberChange::Joined)
            }
        };
        self.swim.apply_update(peer, 0, SwimState::Alive);
        if let Some(change) = change {
            self.report_change(change, &name);
        }
        if is_spread {
            self.spread_rumour(Rumour::Record(record));
        }
    }

    /// foca has changed its mind about an address.
    pub(super) fn follow_swim(&mut self, address: SocketAddr) {
        self.swim.set_transmissions(self.count_transmissions());
        // If foca has heard of a member before its record came, a comparison fetches that.
        self.schedule_repair();
        let is_down = self.swim.find_member(address).is_some_and(|known| known.state == SwimState::Down);
        if is_down && address != self.address() {
            self.end_entry_at(address, Vec::new());
        }
    }

    fn end_entry_at(&mut self, address: SocketAddr, accusers: Vec<String>) {
        if let Some(entry) = self.table.find_at_mut(address).filter(|entry| entry.is_active()) {
            entry.set_presence(Presence::Failed { accusers }, self.now);
            self.report_change_at(MemberChange::Failed, address);
        }
    }

    pub(super) fn mark_failed(&mut self, peer: PeerIdentity, incarnation: u16, mut accusers: Vec<String>) {
        if peer == self.own.peer {
            return self.renew_identity(peer.generation);
        }
        let Some(known) = self.swim.find_member(peer.address) else { return };
        // A higher incarnation is an objection that the accusers have missed.
        if known.peer != peer || known.state == SwimState::Down || known.incarnation > incarnation {
            return;
        }
        accusers.retain(|name| check_name(name).is_ok());
        self.swim.apply_update(peer, incarnation, SwimState::Down);
        self.end_entry_at(peer.address, accusers.clone());
        self.spread_rumour(Rumour::Failed { peer, incarnation, accusers });
    }

    pub(super) fn mark_left(&mut self, peer: PeerIdentity, name: &str, is_pruned: bool) {
        let is_own = name == self.own.name;
        if is_own && !self.is_leaving {
            if peer == self.own.peer {
                self.renew_identity(peer.generation);
            }
            return;
        }
        let Some(entry) = self.table.entries.get_mut(name) else { return };
        let known = entry.record.peer;
        let is_news = entry.presence != Presence::Left;
        if known.address != peer.address || known.generation > peer.generation || !(is_news || is_pruned) {
            return;
        }
        if is_news {
            entry.set_presence(Presence::Left, self.now);
            self.report_change(MemberChange::Left, name);
        }
        if !is_own {
            self.swim.apply_update(peer, 0, SwimState::Down);
            if is_pruned {
                self.reap_member(name);
            }
        }
        self.spread_rumour(Rumour::Left { peer, name: name.to_owned(), is_pruned });
    }

    fn reap_member(&mut self, name: &str) {
        self.report_change(MemberChange::Reaped, name);
        if let Some(entry) = self.table.entries.get(name) {
            self.seeds.retain(|seed| *seed != entry.record.peer.address);
        }
        self.table.remove(name);
    }

    pub(super) fn reap_old_members(&mut self) {
        let is_old = |entry: &&MemberEntry| {
            !entry.is_active()
                && entry.age(self.now) >= self.timing.reap_after
                && entry.record.name != self.own.name
        };
        let old: Vec<_> =
            self.table.entries.values().filter(is_old).map(|it| it.record.name.clone()).collect();
        old.iter().for_each(|name| self.reap_member(name));
        let down = self.swim.members().filter(|it| it.state == SwimState::Down).map(|it| it.peer);
        for peer in down.filter(|peer| self.table.find_at(peer.address).is_none()).collect::<Vec<_>>() {
            self.swim.forget_member(peer);
        }
    }

    pub(super) fn report_change(&mut self, change: MemberChange, name: &str) {
        self.is_snapshot_stale |=
            matches!(change, MemberChange::Joined | MemberChange::Left | MemberChange::Reaped);
        self.events
            .extend(self.find_member(self.now, name).map(|member| GossipEvent::Member(change, member)));
    }

    pub(super) fn report_change_at(&mut self, change: MemberChange, address: SocketAddr) {
        if let Some(name) = self.table.names.get(&address).cloned() {
            self.report_change(change, &name);
        }
    }
}
