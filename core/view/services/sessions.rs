//! The rows of session groups. They never contain a session's id. Scripts rely on the field names.

use quorate_model::ids::ServiceName;
use quorate_model::session::SessionRecord;
use quorate_model::units::WallMs;
use quorate_state::State;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The programs that have joined one group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SessionGroupView {
    /// The election, service or pool of workers.
    pub group: ServiceName,
    /// The members in joining order, which is also the order of succession for leadership.
    pub members: Vec<MemberView>,
}

/// A member of a session group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberView {
    /// Its name.
    pub identifier: String,
    /// `leader`, `candidate`, `worker`, `member` or `evicted`.
    pub role: String,
    /// The fencing token of a leader.
    pub token: Option<String>,
    /// The host at which the member is reached.
    pub host: String,
    /// The member's port; 0 if it has none.
    pub port: u16,
    /// Free-form text supplied by the member.
    pub metadata: String,
    /// How long the session lasts after each renewal.
    pub ttl_ms: u64,
    /// When it joined.
    pub since: WallMs,
}

impl SessionGroupView {
    pub fn find_leader(&self) -> Option<&MemberView> {
        self.members.iter().find(|member| member.token.is_some())
    }
}

pub(crate) fn session_group_view(state: &State, group: &ServiceName) -> Option<SessionGroupView> {
    let mut sessions: Vec<&SessionRecord> = state.sessions_of(group).map(|(_, session)| session).collect();
    sessions.sort_by_key(|session| session.position);
    (!sessions.is_empty()).then(|| SessionGroupView {
        group: group.clone(),
        members: sessions.into_iter().map(member_view).collect(),
    })
}

fn member_view(session: &SessionRecord) -> MemberView {
    let spec = &session.spec;
    let roles = [
        (session.is_evicted, "evicted"),
        (session.leader_token.is_some(), "leader"),
        (spec.campaigns, "candidate"),
        (spec.max_runs > 0, "worker"),
    ];
    MemberView {
        identifier: spec.identifier.clone(),
        role: roles.into_iter().find(|(holds, _)| *holds).map_or("member", |(_, role)| role).to_owned(),
        token: session.leader_token.map(|token| token.to_string()),
        host: spec.host.clone(),
        port: spec.port,
        metadata: spec.metadata.clone(),
        ttl_ms: spec.ttl.0,
        since: session.opened_at,
    }
}
