//! Carries out what foca asks for, on timers that Lifeguard stretches. A member that was not running accuses nobody.

use std::time::Duration;

use rand::RngExt;

use super::{GossipEngine, NEVER};
use crate::coordinate::Coordinate;
use crate::limits::MAX_DATAGRAM_BYTES;
use crate::seal::SEAL_BYTES;
use crate::swim::{SwimMessage, SwimOutput, SwimState, SwimTimer};
use crate::wire::{CheckReason, PeerIdentity, WireMessage, measure};

/// The probe that is under way, and when the next begins.
#[derive(Default)]
pub(super) struct ProbeCycle {
    /// foca judges the last probe when it begins the next.
    next_probe: Option<(Duration, SwimTimer)>,
    direct_deadline: Option<(Duration, SwimTimer)>,
    /// Who was asked, with which number, and when. `None` once it has answered.
    awaited: Option<(PeerIdentity, u8, Duration)>,
    has_asked_helpers: bool,
    has_heard_helper: bool,
    /// This member stood still meanwhile, so a missing answer says nothing about the other.
    is_void: bool,
}

impl ProbeCycle {
    pub(super) fn next_deadline(&self) -> Duration {
        self.direct_deadline.as_ref().or(self.next_probe.as_ref()).map_or(NEVER, |(at, _)| *at)
    }

    pub(super) fn note_helper(&mut self) {
        self.has_heard_helper = true;
    }
}

impl GossipEngine {
    /// Answers may lie unread, or have been dropped for lack of room. So everybody gets more time.
    pub(super) fn recover_from_stall(&mut self) {
        self.counters.stalls += 1;
        self.health.change(1);
        let grace = self.now + self.health.stretch(self.timing.probe_timeout);
        self.postpone_verdicts(grace);
        // Only once for each probe, or a member that is always late would never probe again.
        if !std::mem::replace(&mut self.probe.is_void, true) {
            for (at, _) in self.probe.direct_deadline.iter_mut().chain(&mut self.probe.next_probe) {
                *at = grace.max(*at);
            }
        }
    }

    pub(super) fn run_probe_timers(&mut self) {
        if self.is_leaving {
            self.probe = ProbeCycle::default();
        }
        let now = self.now;
        if let Some((_, timer)) = self.probe.direct_deadline.take_if(|(at, _)| *at <= now) {
            self.swim.handle_timer(timer);
            if self.probe.awaited.is_some()
                && let Some((at, _)) = &mut self.probe.next_probe
            {
                *at = now + self.health.stretch(self.timing.probe_timeout);
            }
        } else if self.probe.direct_deadline.is_none()
            && let Some((_, timer)) = self.probe.next_probe.take_if(|(at, _)| *at <= now)
        {
            self.swim.handle_timer(timer);
        }
        self.drain_swim();
    }

    /// Returns whether the sender counts as a member.
    pub(super) fn handle_swim(&mut self, bytes: &[u8], coordinate: Option<Coordinate>) -> bool {
        self.swim.handle_bytes(bytes);
        let mut is_from_member = false;
        while let Some(output) = self.swim.next_output() {
            match output {
                SwimOutput::Received { from, message } => {
                    is_from_member = self.note_received(from, message, coordinate);
                }
                output => self.carry_out(output),
            }
        }
        is_from_member
    }

    pub(super) fn drain_swim(&mut self) {
        while let Some(output) = self.swim.next_output() {
            self.carry_out(output);
        }
        self.drop_ended_suspicions();
        if self.is_alone() {
            self.rumours.retain(|_| false);
        }
    }

    fn carry_out(&mut self, output: SwimOutput) {
        match output {
            SwimOutput::Send { to, message, bytes } => self.send_swim(to, message, bytes),
            SwimOutput::AwaitNextProbe(timer) => {
                // Members that joined together would otherwise probe in step, and all find a failure late.
                let is_first = self.probe.awaited.is_none();
                let share = if is_first { self.random.random_range(0.1..1.0) } else { 1.0 };
                let period = self.health.stretch(self.timing.probe_period).mul_f64(share);
                self.probe.next_probe = Some((self.now + period, timer));
            }
            SwimOutput::AwaitDirectAnswer(timer) => {
                let at = self.now + self.health.stretch(self.timing.probe_timeout);
                self.probe.direct_deadline = Some((at, timer));
            }
            SwimOutput::ProbeFailed(peer) => self.judge_failed_probe(peer),
            SwimOutput::Changed(address) => self.follow_swim(address),
            SwimOutput::Objected => self.health.change(1),
            SwimOutput::DeclaredDown => self.renew_identity(self.own.peer.generation),
            SwimOutput::Received { .. } => {}
        }
    }

    fn send_swim(&mut self, to: PeerIdentity, message: SwimMessage, bytes: Vec<u8>) {
        let mut coordinate = None;
        match message {
            SwimMessage::Ping(number) => {
                self.probe = ProbeCycle { awaited: Some((to, number, self.now)), ..ProbeCycle::default() };
            }
            SwimMessage::PingRequest(..) => self.probe.has_asked_helpers = true,
            // Every other answer is enough to keep coordinates current.
            SwimMessage::Ack(_) if self.random.random() => coordinate = Some(self.coordinate.current.into()),
            _ => {}
        }
        // The kind of the message and two lengths take up to five bytes.
        let used = SEAL_BYTES + 5 + bytes.len() + measure(&coordinate);
        let rumours = self.rumours.take_fitting(MAX_DATAGRAM_BYTES - used, self.count_transmissions());
        self.send_message(to.address, &WireMessage::Swim { bytes, rumours, coordinate });
    }

    fn note_received(
        &mut self,
        from: PeerIdentity,
        message: SwimMessage,
        coordinate: Option<Coordinate>,
    ) -> bool {
        let Some(known) = self.swim.find_member(from.address) else { return false };
        if known.state == SwimState::Down {
            self.send_check(known.peer, CheckReason::Gone);
            return false;
        }
        let (answerer, number) = match message {
            SwimMessage::Ack(number) => (from, number),
            SwimMessage::ForwardedAck(origin, number) => (origin, number),
            SwimMessage::PingRequest(..) => {
                self.send_message(from.address, &WireMessage::Helping);
                return known.peer == from;
            }
            _ => return known.peer == from,
        };
        let awaited =
            self.probe.awaited.take_if(|(peer, awaited, _)| (*peer, *awaited) == (answerer, number));
        if let Some((_, _, sent_at)) = awaited {
            self.health.change(-1);
            let rtt = self.now.saturating_sub(sent_at);
            if answerer == from && !self.probe.is_void && rtt <= self.timing.probe_period {
                self.add_rtt_sample(from, rtt, coordinate);
            }
            // With the answer in, this timer only moves foca on. Doing that now saves a wake-up.
            if let Some((_, timer)) = self.probe.direct_deadline.take() {
                self.swim.handle_timer(timer);
            }
        }
        known.peer == from
    }

    fn add_rtt_sample(&mut self, peer: PeerIdentity, rtt: Duration, coordinate: Option<Coordinate>) {
        let Some(entry) = self.table.find_at_mut(peer.address) else { return };
        // The median of three keeps one slow answer from moving the coordinate.
        let [_, before, last] = entry.rtt_samples.unwrap_or([rtt; 3]);
        let mut samples = *entry.rtt_samples.insert([before, last, rtt]);
        samples.sort_unstable();
        if let Some(coordinate) = coordinate {
            entry.coordinate = Some(coordinate);
            self.coordinate.add_sample(&coordinate, samples[1], &mut self.random);
        }
    }

    fn judge_failed_probe(&mut self, peer: PeerIdentity) {
        if self.probe.has_asked_helpers && !self.probe.has_heard_helper {
            self.health.change(1);
        }
        let suspect = self.swim.find_member(peer.address).filter(|known| known.state == SwimState::Suspect);
        if let Some(known) = suspect.filter(|known| known.peer == peer && !self.probe.is_void) {
            self.accuse_member(peer, known.incarnation);
        }
    }
}
