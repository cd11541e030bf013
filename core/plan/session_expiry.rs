//! Ends sessions that are not renewed. A holder relies on a renewal from when it sent it, the leader counts from when it
//! came, and for longer. So the holder has given up before anybody else is told that it leads.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::{Command, SessionChange};
use crate::session::{SessionId, SessionRecord};
use crate::state::{RecordTable, State};
use crate::units::BootMs;

/// When each session may be ended. A renewal is noted here first, and answered only after a quorum round that began
/// later: whoever leads next then counts from a later moment still.
#[derive(Debug, Clone, Default)]
pub struct SessionClock {
    seen: RecordTable<SessionId, SessionRecord>,
    deadlines: BTreeMap<SessionId, BootMs>,
    by_deadline: BTreeSet<(BootMs, SessionId)>,
    /// Their end is proposed, or about to be.
    closed: BTreeSet<SessionId>,
}

impl SessionClock {
    /// Counts anew for a new leadership: others may have given renewals meanwhile.
    pub fn restart_counting(&mut self) {
        *self = Self { closed: std::mem::take(&mut self.closed), ..Self::default() };
    }

    fn set_deadline(&mut self, state: &State, id: &SessionId, now: BootMs) {
        let old = self.deadlines.remove(id);
        if let Some(old) = old {
            self.by_deadline.remove(&(old, id.clone()));
        }
        if let Some(session) = state.sessions.get(id) {
            let deadline =
                (now + session.spec.silence_wait(state.cluster.settings.terms)).max(old.unwrap_or(now));
            self.deadlines.insert(id.clone(), deadline);
            self.by_deadline.insert((deadline, id.clone()));
        }
    }

    /// False if it must not be answered. A session that this State lacks is counted from when it is first seen.
    pub fn note_renewal(&mut self, state: &State, id: &SessionId, now: BootMs) -> bool {
        let is_open = !self.closed.contains(id) && state.sessions.get(id).is_none_or(|it| !it.is_evicted);
        if is_open {
            self.set_deadline(state, id, now);
        }
        is_open
    }

    /// When the next one may be ended.
    pub fn next_expiry(&self, now: BootMs) -> Option<BootMs> {
        self.by_deadline.iter().map(|(at, _)| *at).find(|at| *at > now)
    }

    /// Ends those whose time is over. They get no renewal from here on.
    pub fn plan_expiry(&mut self, state: &State, now: BootMs) -> Vec<Command> {
        let before = std::mem::replace(&mut self.seen, state.sessions.clone());
        for id in state.sessions.changed_keys(&before) {
            if !state.sessions.contains_key(id) || !self.deadlines.contains_key(id) {
                self.set_deadline(state, id, now);
            }
        }
        let due: Vec<SessionId> =
            self.by_deadline.iter().take_while(|(at, _)| *at <= now).map(|(_, id)| id.clone()).collect();
        let (due, gone): (Vec<_>, Vec<_>) = due.into_iter().partition(|id| state.sessions.contains_key(id));
        gone.iter().for_each(|id| self.set_deadline(state, id, now));
        self.closed.retain(|id| state.sessions.contains_key(id));
        self.closed.extend(due.iter().cloned());
        due.into_iter().map(|id| Command::ChangeSession(SessionChange::Expire(id))).collect()
    }
}
