//! Applies changes to sessions, and elects the leaders of their groups. Leadership passes on only when the leader's
//! session ends.

use quorate_model::ids::ServiceName;
use quorate_model::session::{SessionId, SessionRecord, SessionSpec};

use super::{CommandResult, EntryApplier, limits, not_found, refused};
use crate::Reply;
use crate::command::SessionChange;
use crate::event::Severity;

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
        let who = &session.spec.identifier;
        let group = &id.group;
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
        self.end_one_off(group);
        let next = self.elect_leader(group).map(|next| format!("; {next} leads now")).unwrap_or_default();
        // A normal close emits no event, because locks are released thousands of times.
        if has_expired {
            self.emit_note("sessions", group, Severity::Notice, format!("{who} of {group} {how}{next}"));
        }
        Reply::Accepted
    }

    /// Elects a leader if the group has none, and returns the new leader's identifier. An evicted session blocks those
    /// behind it until it ends, because a lost part of the log may have made it the leader.
    fn elect_leader(&mut self, group: &ServiceName) -> Option<String> {
        let candidates = self.state.sessions_of(group).filter(|(_, candidate)| candidate.spec.campaigns);
        let (id, _) = candidates
            .min_by_key(|(_, candidate)| candidate.position)
            .filter(|(_, candidate)| candidate.leader_token.is_none() && !candidate.is_evicted)?;
        let id = id.clone();
        let token = self.state.current_token();
        self.state.sessions.update(&id, |session| {
            session.leader_token = Some(token);
            session.spec.identifier.clone()
        })
    }

    /// Evicts the matching sessions, and returns their number.
    pub(super) fn evict_sessions(
        &mut self,
        is_selected: impl Fn(&SessionId, &SessionRecord) -> bool,
    ) -> usize {
        let ids: Vec<SessionId> = self
            .state
            .sessions
            .iter()
            .filter(|(id, session)| is_selected(id, session))
            .map(|(id, _)| id.clone())
            .collect();
        for id in &ids {
            self.state.sessions.update(id, |session| session.is_evicted = true);
        }
        ids.len()
    }
}
