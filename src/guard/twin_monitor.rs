//! The guard's view of its twin: whether one is possible, whether it is connected, and which requests it has confirmed.
//! Decides when to start or replace the twin, and whether the node is armed. Does not know about sockets.
//!
//! The cluster accepts an armed node's silence as evidence that its instances are dead. So any doubt disarms the node:
//! a missing or silent twin, an instance that cannot be killed reliably, or a configured watchdog that does not work.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::SlotId;
use quorate_model::observation::Unavailable;
use quorate_model::units::{BootMs, Millis};

use crate::protocol::{DeadlineHolders, TwinReply, TwinRequest};

/// A twin whose reply is overdue by this long counts as not answering.
const SILENCE_TIMEOUT: Millis = Millis(500);

/// A twin that is silent for this long is killed and replaced.
const REPLACE_TIMEOUT: Millis = Millis(5_000);

/// How long the node stays disarmed for an unkillable instance that has not started yet. The cluster must record the
/// disarming before the instance starts.
const DISARM_TIMEOUT: Millis = Millis(30_000);

/// The interval between attempts to start or kill a twin.
const RETRY_INTERVAL: Millis = Millis(1_000);

#[derive(Debug)]
pub struct TwinMonitor {
    /// Why this host can have no twin, if so.
    unavailable: Option<Unavailable>,
    pid: u32,
    last_request: u64,
    last_reply: u64,
    /// Since when a reply from the twin has been outstanding.
    reply_owed_since: Option<BootMs>,
    /// Slots whose changes have not been sent to the twin yet.
    changed_slots: BTreeSet<SlotId>,
    unkillable: BTreeMap<SlotId, String>,
    watchdog_problem: Option<String>,
    watchdog_delay: Millis,
    /// Slots whose instances cannot be killed reliably, with the reason and the time at which the entry expires if the
    /// slot has no run.
    disarming_slots: BTreeMap<SlotId, (String, BootMs)>,
    next_attempt: BootMs,
    /// True if there is a deadline to hold or a node to be armed for.
    pub needed: bool,
    /// Requests to send to the twin.
    pub outgoing: Vec<TwinRequest>,
}

/// What the guard has to do about its twin now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TwinAction {
    Start,
    /// Kill the twin with this process id, because it does not answer.
    End(u32),
}

impl TwinMonitor {
    /// Creates the monitor. `unavailable` is the reason why this host cannot have a twin, if there is one.
    pub fn new(unavailable: Option<Unavailable>) -> Self {
        Self {
            unavailable,
            pid: 0,
            last_request: 0,
            last_reply: 0,
            reply_owed_since: None,
            changed_slots: BTreeSet::new(),
            unkillable: BTreeMap::new(),
            watchdog_problem: None,
            watchdog_delay: Millis(0),
            disarming_slots: BTreeMap::new(),
            next_attempt: BootMs(0),
            needed: true,
            outgoing: Vec::new(),
        }
    }

    /// False on a host where no twin can run.
    pub fn is_possible(&self) -> bool {
        self.unavailable.is_none()
    }

    /// Registers a newly connected twin and asks it to load these slots.
    pub fn note_connected(&mut self, pid: u32, slots: Vec<SlotId>, now: BootMs) {
        (self.pid, self.last_reply, self.reply_owed_since) = (pid, 0, None);
        self.changed_slots = slots.into_iter().collect();
        self.unkillable.clear();
        self.request_reload(now);
    }

    pub fn note_disconnected(&mut self, now: BootMs) {
        (self.pid, self.reply_owed_since) = (0, None);
        self.outgoing.clear();
        self.next_attempt = self.next_attempt.min(now);
    }

    /// Notes that a slot's record changed. The next request notifies the twin.
    pub fn note_change(&mut self, slot: &SlotId) {
        if self.pid > 0 {
            self.changed_slots.insert(slot.clone());
        }
    }

    /// Asks the twin to reload the stored records. Returns the request number, or 0 if there is no twin.
    pub fn request_reload(&mut self, now: BootMs) -> u64 {
        if self.pid == 0 {
            return 0;
        }
        self.last_request += 1;
        self.reply_owed_since.get_or_insert(now);
        let slots = std::mem::take(&mut self.changed_slots).into_iter().collect();
        self.outgoing.push(TwinRequest::Reload { number: self.last_request, slots });
        self.last_request
    }

    /// As [`Self::request_reload`], after the table of patience has changed.
    pub fn request_patience_reload(&mut self, now: BootMs) -> u64 {
        if self.pid > 0 {
            self.outgoing.push(TwinRequest::ReloadPatience);
        }
        self.request_reload(now)
    }

    /// Checks that the twin answers, unless a reply is already outstanding.
    pub fn ping(&mut self, now: BootMs) {
        if self.reply_owed_since.is_none() {
            self.request_reload(now);
        }
    }

    pub fn note_reply(&mut self, reply: TwinReply, now: BootMs) {
        self.last_reply = self.last_reply.max(reply.number);
        self.unkillable = reply.unkillable.into_iter().collect();
        self.watchdog_problem = reply.watchdog_problem;
        self.watchdog_delay = reply.watchdog_delay;
        self.reply_owed_since = (self.last_reply < self.last_request).then_some(now);
    }

    /// Disarms the node for an instance that neither guard nor twin can reliably kill.
    pub fn disarm_for(&mut self, slot: &SlotId, why: &str, now: BootMs) {
        self.disarming_slots.insert(slot.clone(), (why.to_owned(), now + DISARM_TIMEOUT));
    }

    /// True if the node is already disarmed for this slot.
    pub fn is_disarmed_for(&self, slot: &SlotId) -> bool {
        self.disarming_slots.contains_key(slot)
    }

    /// The slot's instance no longer keeps this node from being armed.
    pub fn rearm_after(&mut self, slot: &SlotId) {
        self.disarming_slots.remove(slot);
    }

    /// Forgets disarmed slots that have no run and no recent start request.
    pub fn expire_disarms(&mut self, has_run: impl Fn(&SlotId) -> bool, now: BootMs) {
        self.disarming_slots.retain(|slot, (_, until)| has_run(slot) || now < *until);
    }

    /// True if the twin has confirmed this request. Always true for 0, which means that there was no twin to ask.
    pub fn has_confirmed(&self, number: u64) -> bool {
        self.last_reply >= number
    }

    /// True if the request is unconfirmed and the twin is gone or silent.
    pub fn will_not_confirm(&self, number: u64, now: BootMs) -> bool {
        !self.has_confirmed(number) && (self.pid == 0 || self.is_silent(now))
    }

    fn is_silent(&self, now: BootMs) -> bool {
        self.reply_owed_since.is_some_and(|since| now >= since + SILENCE_TIMEOUT)
    }

    /// True if both guard and twin hold this slot's deadline.
    pub fn is_slot_armed(&self, slot: &SlotId, now: BootMs) -> bool {
        self.pid > 0
            && self.last_reply > 0
            && !self.is_silent(now)
            && self.watchdog_problem.is_none()
            && !self.unkillable.contains_key(slot)
            && !self.disarming_slots.contains_key(slot)
    }

    pub fn deadline_holders(&self, now: BootMs) -> DeadlineHolders {
        DeadlineHolders {
            twin_pid: self.pid,
            unarmed: self.explain_unarmed(now),
            watchdog_delay: self.watchdog_delay,
        }
    }

    fn explain_unarmed(&self, now: BootMs) -> Option<Unavailable> {
        let because = |why: String, remedy: &str| Some(Unavailable { why, remedy: remedy.to_owned() });
        if self.unavailable.is_some() {
            return self.unavailable.clone();
        }
        if self.pid == 0 || self.last_reply == 0 {
            let why = "the guard's twin is not there".to_owned();
            return because(why, "wait: the guard starts it by itself; guard/guard.log says what it did");
        }
        if self.is_silent(now) {
            let why = format!("the guard's twin, process {}, does not answer", self.pid);
            return because(why, "wait: the guard ends it and starts another");
        }
        if let Some((slot, why)) =
            self.unkillable.iter().find(|(slot, _)| !self.disarming_slots.contains_key(*slot))
        {
            return because(format!("{slot} could outlive its deadline: {why}"), "restart that service");
        }
        if let Some(why) = &self.watchdog_problem {
            let remedy = "fix that, or name another device; guard.watchdog in the node's file is read when the guard next starts";
            return because(format!("the watchdog does not hold the deadlines: {why}"), remedy);
        }
        let (slot, (why, _)) = self.disarming_slots.iter().next()?;
        let remedy = "give the node a fence method, or run that service elsewhere";
        because(format!("{slot} could outlive its deadline: {why}"), remedy)
    }

    /// What has to be done about the twin now.
    pub fn take_due_action(&mut self, now: BootMs) -> Option<TwinAction> {
        if self.unavailable.is_some() || now < self.next_attempt {
            return None;
        }
        if self.pid == 0 {
            return self.needed.then(|| {
                self.next_attempt = now + RETRY_INTERVAL;
                TwinAction::Start
            });
        }
        let given_up = self.reply_owed_since.is_some_and(|since| now >= since + REPLACE_TIMEOUT);
        given_up.then(|| {
            self.next_attempt = now + RETRY_INTERVAL;
            TwinAction::End(self.pid)
        })
    }

    pub fn next_check(&self, now: BootMs) -> Option<BootMs> {
        if self.unavailable.is_some() {
            return None;
        }
        if self.pid == 0 {
            return self.needed.then_some(self.next_attempt);
        }
        let since = self.reply_owed_since?;
        Some(if self.is_silent(now) {
            (since + REPLACE_TIMEOUT).max(self.next_attempt)
        } else {
            since + SILENCE_TIMEOUT
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootMs = BootMs(10_000);

    fn slot() -> SlotId {
        "db/0".parse().unwrap()
    }

    fn holds(number: u64) -> TwinReply {
        TwinReply { number, unkillable: Vec::new(), watchdog_problem: None, watchdog_delay: Millis(2_000) }
    }

    #[test]
    fn a_twin_arms_once_it_said_that_it_holds_all_and_until_it_is_silent() {
        let mut second = TwinMonitor::new(None);
        assert_eq!(second.take_due_action(NOW), Some(TwinAction::Start));
        assert_eq!(second.take_due_action(NOW), None);
        second.note_connected(7, vec![slot()], NOW);
        assert_eq!(second.outgoing, [TwinRequest::Reload { number: 1, slots: vec![slot()] }]);
        assert!(second.deadline_holders(NOW).unarmed.is_some());
        second.note_reply(holds(1), NOW);
        assert_eq!(
            second.deadline_holders(NOW),
            DeadlineHolders { twin_pid: 7, unarmed: None, watchdog_delay: Millis(2_000) }
        );
        let number = second.request_reload(NOW);
        assert!(second.is_slot_armed(&slot(), NOW + Millis(499)) && !second.has_confirmed(number));
        assert!(
            !second.is_slot_armed(&slot(), NOW + SILENCE_TIMEOUT)
                && second.will_not_confirm(number, NOW + SILENCE_TIMEOUT)
        );
        assert_eq!(second.take_due_action(NOW + REPLACE_TIMEOUT), Some(TwinAction::End(7)));
        second.note_reply(holds(number), NOW + REPLACE_TIMEOUT);
        assert_eq!(second.deadline_holders(NOW + REPLACE_TIMEOUT).unarmed, None);
        second.note_disconnected(NOW + REPLACE_TIMEOUT);
        assert!(!second.is_slot_armed(&slot(), NOW + REPLACE_TIMEOUT));
        assert_eq!(second.request_reload(NOW), 0);
        assert!(second.has_confirmed(0) && !second.will_not_confirm(0, NOW));
    }

    #[test]
    fn an_instance_that_could_escape_disarms_and_is_named() {
        let mut second = TwinMonitor::new(None);
        second.note_connected(7, vec![slot()], NOW);
        second.note_reply(
            TwinReply { unkillable: vec![(slot(), "process 9 has left it".to_owned())], ..holds(1) },
            NOW,
        );
        let why = second.deadline_holders(NOW).unarmed.unwrap().why;
        assert!(why.contains("db/0") && why.contains("process 9"), "{why}");
        assert!(!second.is_slot_armed(&slot(), NOW) && second.is_slot_armed(&"web/0".parse().unwrap(), NOW));
    }
}
