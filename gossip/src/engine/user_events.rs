//! Events of programs: sent to all members, and delivered at most once on each.

use std::time::Duration;

use rand::RngExt;

use super::GossipEngine;
use crate::error::{GossipError, check_size};
use crate::event::{GossipEvent, UserEvent};
use crate::limits::{MAX_PAYLOAD_BYTES, MAX_WAITING_MESSAGES};
use crate::member::check_name;
use crate::wire::{ExchangedEvent, Rumour};

/// No rumour goes round for longer, so an age that counts from one is short by no more than this.
const RUMOUR_LIFETIME: Duration = Duration::from_secs(30);

pub(super) struct RecentEvent {
    event: UserEvent,
    /// When this member learnt of it, and how old it was then.
    noted_at: Duration,
    age_when_noted: Duration,
}

pub(super) fn check_message(name: &str, payload: &[u8]) -> Result<(), GossipError> {
    check_name(name)?;
    check_size("the bytes of the payload", payload.len(), MAX_PAYLOAD_BYTES)
}

impl GossipEngine {
    /// Sends an event to all members, this one too. Returns its Lamport time.
    pub fn send_event(&mut self, now: Duration, name: &str, payload: &[u8]) -> Result<u64, GossipError> {
        self.begin_request(now)?;
        check_message(name, payload)?;
        self.check_backlog()?;
        let time = self.recent_events.time().saturating_add(1);
        let nonce = self.random.random();
        let from = self.own.name.clone();
        self.deliver_event(
            nonce,
            UserEvent { time, from, name: name.to_owned(), payload: payload.to_vec() },
            Duration::ZERO,
        );
        Ok(time)
    }

    pub(super) fn check_backlog(&self) -> Result<(), GossipError> {
        let waiting = self.rumours.iter().filter(|it| matches!(it, Rumour::Event(..) | Rumour::Query(_)));
        if waiting.count() >= MAX_WAITING_MESSAGES { Err(GossipError::Busy) } else { Ok(()) }
    }

    /// Above twice the limit of one sender a member passes nothing on, and leaves it to the others and to exchanges.
    pub(super) fn relay_message(&mut self, rumour: Rumour) {
        let waiting = self.rumours.iter().filter(|it| matches!(it, Rumour::Event(..) | Rumour::Query(_)));
        if waiting.count() < 2 * MAX_WAITING_MESSAGES {
            self.spread_rumour(rumour);
        }
        self.is_snapshot_stale = true;
    }

    pub(super) fn collect_events(&self) -> Vec<ExchangedEvent> {
        let events = self.recent_events.iter().map(|(&(_, nonce), recent)| {
            let age = recent.age_when_noted.saturating_add(self.now.saturating_sub(recent.noted_at));
            let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            ExchangedEvent { nonce, event: recent.event.clone(), age_ms }
        });
        events.collect()
    }

    pub(super) fn handle_event_rumour(&mut self, nonce: u32, event: UserEvent) {
        if self.recent_events.is_from_before(event.time) {
            // An earlier process may have had it, or its sender's clock is behind. An exchange tells by the age.
            self.schedule_repair();
        } else {
            self.deliver_event(nonce, event, Duration::ZERO);
        }
    }

    /// What is from before this member's start or first join is only remembered. So is what its sender sent long before
    /// the two were in one group.
    pub(super) fn merge_event(&mut self, exchanged: ExchangedEvent, is_newcomer: bool) {
        let age = Duration::from_millis(exchanged.age_ms);
        let is_doubtful = self.recent_events.is_from_before(exchanged.event.time);
        let start = self.started_at + if is_doubtful { RUMOUR_LIFETIME } else { Duration::ZERO };
        let met_at = self.table.entries.get(&exchanged.event.from).map_or(self.now, |it| it.known_since);
        let is_of_other_group = met_at.saturating_add(age) > self.now + RUMOUR_LIFETIME;
        if is_newcomer || start.saturating_add(age) > self.now || is_of_other_group {
            self.remember_event(exchanged.nonce, exchanged.event, age);
        } else {
            self.deliver_event(exchanged.nonce, exchanged.event, age);
        }
    }

    /// Returns whether it is new.
    fn remember_event(&mut self, nonce: u32, event: UserEvent, age: Duration) -> bool {
        self.recent_events.record(
            event.time,
            nonce,
            RecentEvent { event, noted_at: self.now, age_when_noted: age },
        )
    }

    fn deliver_event(&mut self, nonce: u32, event: UserEvent, age: Duration) {
        let is_valid = check_message(&event.name, &event.payload).and(check_name(&event.from)).is_ok();
        if is_valid && self.remember_event(nonce, event.clone(), age) {
            // A rumour counts as new, so one that is not would reach those who have started since.
            if age <= self.timing.probe_period {
                self.relay_message(Rumour::Event(nonce, event.clone()));
            }
            self.is_snapshot_stale = true;
            self.schedule_repair();
            self.events.push_back(GossipEvent::User(event));
        }
    }
}
