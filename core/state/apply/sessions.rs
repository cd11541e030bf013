//! Sessions, and the leadership of their groups. It passes on only when the leader's session ends.

use super::{CommandResult, EntryApplier, limits, not_found, refused};
use crate::command::SessionChange;
use crate::event::Severity;
use crate::ids::ServiceName;
use crate::session::{SessionId, SessionRecord, SessionSpec};
use crate::state::Reply;

impl EntryApplier<'_> {
    pub(super) fn change_session(&mut self, change: &SessionChange) -> CommandResult {
        match change {
            SessionChange::Open(id, spec) => self.open_session(id, spec),
            SessionChange::Close(id) => Ok(self.end_session(id, false)),
            SessionChange::Expire(id) => Ok(self.end_session(id, true)),
            SessionChange::Evict(group, identifier) => {
                match self.evict_sessions(|id, session| {
                    id.group == *group && session.spec.identifier == *identifier
                }) {
                    0 => Err(not_found(&format!("member of {group}"), identifier)),
                    _ => Ok(Reply::Accepted),
                }
            }
        }
    }

    fn open_session(&mut self, id: &SessionId, spec: &SessionSpec) -> CommandResult {
        if let Some(rule) = spec.find_mistake() {
            return Err(refused(rule, "open it with other values"));
        }
        if self.state.sessions.contains_key(id) {
            return Ok(Reply::Unchanged);
        }
        let positions: Vec<u64> = self.state.sessions_of(&id.group).map(|(_, it)| it.position).collect();
        if positions.len() >= limits::GROUP_SESSIONS || self.state.sessions.len() >= limits::SESSIONS {
            let because = format!(
                "there are at most {} sessions in a group, and {} in all",
                limits::GROUP_SESSIONS,
                limits::SESSIONS
            );
            return Err(refused(because, "see `quorate sessions`"));
        }
        let position = positions.into_iter().max().map_or(0, |last| last + 1);
        self.state.sessions.insert(
            id.clone(),
            SessionRecord {
                spec: spec.clone(),
                position,
                opened_at: self.at,
                leader_token: None,
                is_evicted: false,
            },
        );
        self.elect_leader(&id.group);
        Ok(Reply::Accepted)
    }

    fn end_session(&mut self, id: &SessionId, has_expired: bool) -> Reply {
        let Some(session) = self.state.sessions.remove(id) else { return Reply::Unchanged };
        let (who, group) = (&session.spec.identifier, &id.group);
        let how = if !has_expired {
            "has left"
        } else if session.is_evicted {
            "was evicted"
        } else {
            "fell silent"
        };
        let attempts: Vec<_> = self
            .state
            .worker_attempts()
            .filter(|(worker, ..)| *worker == id)
            .map(|(_, attempt, _)| attempt)
            .collect();
        for attempt in attempts {
            self.lose_attempt(&attempt, format!("worker {who} {how}; that it has stopped is not proven"));
            self.forget_deleted_service(&attempt.run.job);
        }
        let next = self.elect_leader(group).map(|next| format!("; {next} leads now")).unwrap_or_default();
        // Locks are given back by the thousand, which is no event.
        if has_expired {
            self.emit_note("sessions", group, Severity::Notice, format!("{who} of {group} {how}{next}"));
        }
        Reply::Accepted
    }

    /// Gives the identifier of a new leader. An evicted session holds up those behind it: in a part of the log that a
    /// recovery lost, it may have been made leader.
    fn elect_leader(&mut self, group: &ServiceName) -> Option<String> {
        let candidates = self.state.sessions_of(group).filter(|(_, it)| it.spec.campaigns);
        let (id, _) = candidates
            .min_by_key(|(_, it)| it.position)
            .filter(|(_, it)| it.leader_token.is_none() && !it.is_evicted)?;
        let (id, token) = (id.clone(), self.state.current_token());
        self.state.sessions.update(&id, |session| {
            session.leader_token = Some(token);
            session.spec.identifier.clone()
        })
    }

    /// Gives how many there were.
    pub(super) fn evict_sessions(&mut self, is_meant: impl Fn(&SessionId, &SessionRecord) -> bool) -> usize {
        let ids: Vec<SessionId> = self
            .state
            .sessions
            .iter()
            .filter(|(id, it)| is_meant(id, it))
            .map(|(id, _)| id.clone())
            .collect();
        for id in &ids {
            self.state.sessions.update(id, |session| session.is_evicted = true);
        }
        ids.len()
    }
}
