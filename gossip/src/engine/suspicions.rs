//! From a missed answer to a failure. The suspect is told first, others check for themselves, and each accuser shortens
//! the time that it has to object. Only a member that got no answer itself declares the failure. A failure is final for
//! a generation. A member that is still running continues as the next generation.

use std::net::SocketAddr;
use std::time::Duration;

use super::{GossipEngine, NEVER};
use crate::event::MemberChange;
use crate::lifeguard::{CONFIRMATIONS, LONGEST_SUSPICION_FACTOR, shortest_suspicion, suspicion_time};
use crate::member::check_name;
use crate::swim::{FANOUT, SwimMember, SwimState};
use crate::wire::{CheckReason, MemberRecord, PeerIdentity, Rumour, WireMessage};

pub(super) struct Suspicion {
    /// As foca holds it while the suspicion lasts.
    suspect: SwimMember,
    pub(super) since: Duration,
    pub(super) accusers: Vec<String>,
    /// When this member tells the suspect again. Set only if it is an accuser.
    remind_at: Option<Duration>,
    not_before: Duration,
}

/// A member was asked directly, and is accused unless it answers.
pub(super) struct PendingCheck {
    target: SwimMember,
    deadline: Duration,
    /// One lost datagram is no reason to accuse.
    is_repeated: bool,
}

impl GossipEngine {
    fn find_deadline(&self, suspicion: &Suspicion) -> Duration {
        let shortest = shortest_suspicion(self.timing.suspicion_unit, self.count_active());
        let wanted = CONFIRMATIONS.min(self.count_active().saturating_sub(2));
        let confirmations = suspicion.accusers.len().saturating_sub(1);
        let time = suspicion_time(confirmations, wanted, shortest, shortest * LONGEST_SUSPICION_FACTOR);
        // The others step in only if the accusers' verdict does not come.
        let wait = if suspicion.remind_at.is_some() { Duration::ZERO } else { self.timing.probe_period };
        (suspicion.since + time + wait).max(suspicion.not_before)
    }

    pub(super) fn next_suspicion_deadline(&self) -> Duration {
        let suspicions =
            self.suspicions.values().map(|it| self.find_deadline(it).min(it.remind_at.unwrap_or(NEVER)));
        suspicions.chain(self.checks.values().map(|check| check.deadline)).min().unwrap_or(NEVER)
    }

    pub(super) fn postpone_verdicts(&mut self, until: Duration) {
        self.suspicions.values_mut().for_each(|suspicion| suspicion.not_before = until);
        for check in self.checks.values_mut() {
            (check.deadline, check.is_repeated) = (until, false);
        }
    }

    pub(super) fn run_suspicion_timers(&mut self) {
        let now = self.now;
        let overdue: Vec<_> = self.checks.extract_if(.., |_, check| check.deadline <= now).collect();
        for (_, PendingCheck { target, is_repeated, .. }) in overdue {
            match is_repeated {
                true => self.accuse_member(target.peer, target.incarnation),
                false => self.await_check(target, true),
            }
        }
        let again_at = now + self.timing.probe_period;
        for address in self.suspicions.keys().copied().collect::<Vec<_>>() {
            let is_over = self.suspicions.get(&address).is_some_and(|it| self.find_deadline(it) <= now);
            let Some(suspicion) = self.suspicions.get_mut(&address) else { continue };
            let suspect = suspicion.suspect;
            match suspicion.remind_at {
                Some(_) if is_over => {
                    let accusers = suspicion.accusers.clone();
                    self.mark_failed(suspect.peer, suspect.incarnation, accusers);
                }
                Some(at) if at <= now => {
                    suspicion.remind_at = Some(again_at);
                    self.send_check(suspect.peer, CheckReason::SuspectAt(suspect.incarnation));
                }
                None if is_over => {
                    suspicion.not_before = again_at;
                    self.begin_check(suspect);
                }
                _ => {}
            }
        }
    }

    /// This member got no answer.
    pub(super) fn accuse_member(&mut self, peer: PeerIdentity, incarnation: u16) {
        self.add_accuser(peer, incarnation, self.own.name.clone());
        let suspicion = self.suspicions.get_mut(&peer.address);
        let Some(suspicion) =
            suspicion.filter(|it| it.remind_at.is_none() && it.accusers.contains(&self.own.name))
        else {
            return;
        };
        suspicion.remind_at = Some(self.now + self.timing.probe_period);
        suspicion.not_before = self.now + self.health.stretch(self.timing.probe_timeout);
        let is_first = suspicion.accusers.len() == 1;
        self.counters.accusations += 1;
        self.send_check(peer, CheckReason::SuspectAt(incarnation));
        if is_first {
            let others = self.table.list_active().filter(|it| ![peer.address, self.address()].contains(it));
            for other in self.choose_some(others.collect(), FANOUT) {
                self.send_message(other, &WireMessage::Confirm { peer, incarnation });
            }
        }
    }

    pub(super) fn add_accuser(&mut self, peer: PeerIdentity, incarnation: u16, accuser: String) {
        if peer == self.own.peer {
            return self.swim.object_to(incarnation);
        }
        let is_current = |known: SwimMember| {
            known.peer == peer && known.incarnation <= incarnation && known.state != SwimState::Down
        };
        if self.is_leaving
            || check_name(&accuser).is_err()
            || !self.swim.find_member(peer.address).is_some_and(is_current)
        {
            return;
        }
        self.swim.apply_update(peer, incarnation, SwimState::Suspect);
        self.drop_ended_suspicions();
        let suspicion = self.suspicions.entry(peer.address).or_insert(Suspicion {
            suspect: SwimMember { peer, incarnation, state: SwimState::Suspect },
            since: self.now,
            accusers: Vec::new(),
            remind_at: None,
            not_before: self.now,
        });
        let is_wanted = suspicion.accusers.len() <= CONFIRMATIONS;
        if suspicion.accusers.contains(&accuser) || !(is_wanted || accuser == self.own.name) {
            return;
        }
        suspicion.accusers.push(accuser.clone());
        // A shorter suspicion may be over already. That is no stall.
        suspicion.not_before = suspicion.not_before.max(self.now);
        if is_wanted {
            self.spread_rumour(Rumour::Accusation { peer, incarnation, accuser });
            self.report_change_at(MemberChange::Suspected, peer.address);
        }
    }

    /// Ends the suspicions whose suspect has objected, has come back as a new generation, or is gone.
    pub(super) fn drop_ended_suspicions(&mut self) {
        let swim = &self.swim;
        let has_ended =
            |address: &SocketAddr, it: &mut Suspicion| swim.find_member(*address) != Some(it.suspect);
        for (address, _) in self.suspicions.extract_if(.., has_ended).collect::<Vec<_>>() {
            self.rumours
                .retain(|it| !matches!(it, Rumour::Accusation { peer, .. } if peer.address == address));
            if self.swim.find_member(address).is_some_and(|known| known.state != SwimState::Down) {
                self.report_change_at(MemberChange::Cleared, address);
            }
        }
    }

    pub(super) fn confirm_suspicion(&mut self, peer: PeerIdentity, incarnation: u16) {
        self.begin_check(SwimMember { peer, incarnation, state: SwimState::Suspect });
    }

    pub(super) fn begin_check(&mut self, target: SwimMember) {
        if !self.checks.contains_key(&target.peer.address) && target.peer.address != self.address() {
            self.await_check(target, false);
        }
    }

    fn await_check(&mut self, target: SwimMember, is_repeated: bool) {
        let deadline = self.now + self.health.stretch(self.timing.probe_timeout);
        self.checks.insert(target.peer.address, PendingCheck { target, deadline, is_repeated });
        let is_suspect = target.state == SwimState::Suspect;
        let reason = if is_suspect { CheckReason::SuspectAt(target.incarnation) } else { CheckReason::Doubt };
        self.send_check(target.peer, reason);
    }

    pub(super) fn send_check(&mut self, peer: PeerIdentity, reason: CheckReason) {
        self.send_message(peer.address, &WireMessage::Check { reply_to: self.address(), peer, reason });
    }

    pub(super) fn answer_check(&mut self, reply_to: SocketAddr, peer: PeerIdentity, reason: CheckReason) {
        if self.is_leaving {
            return;
        }
        match reason {
            CheckReason::SuspectAt(incarnation) if peer == self.own.peer => self.swim.object_to(incarnation),
            CheckReason::Gone if peer.generation >= self.own.peer.generation => {
                self.renew_identity(peer.generation);
            }
            _ => {}
        }
        // One that nobody has let in yet must not get in by this way, past the check of its name.
        if self.counters.exchanges == 0 {
            return self.send_digest(reply_to);
        }
        let present = WireMessage::Present { record: self.own.clone(), incarnation: self.swim.incarnation() };
        self.send_message(reply_to, &present);
    }

    pub(super) fn handle_present(&mut self, record: MemberRecord, incarnation: u16) {
        let peer = record.peer;
        self.checks.remove(&peer.address);
        self.merge_record(record, true);
        if self.table.find_at(peer.address).is_some_and(|entry| entry.record.peer == peer) {
            self.swim.apply_update(peer, incarnation, SwimState::Alive);
        }
    }
}
