//! Groups of sessions as rows. They never hold a session's id. Scripts rely on the field names.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::ServiceName;
use crate::session::SessionRecord;
use crate::state::State;
use crate::units::WallMs;

/// The programs that have joined one group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SessionGroupView {
    /// The election, service or pool of workers.
    pub group: ServiceName,
    /// In the order in which they came, and would lead.
    pub members: Vec<MemberView>,
}

/// One of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberView {
    /// Its name.
    pub identifier: String,
    /// `leader`, `candidate`, `worker`, `member` or `evicted`.
    pub role: String,
    /// The fencing token of a leader.
    pub token: Option<String>,
    /// Where it is reached.
    pub host: String,
    /// 0 if it has none.
    pub port: u16,
    /// Its own text.
    pub metadata: String,
    /// How long a renewal holds.
    pub ttl_ms: u64,
    /// When it joined.
    pub since: WallMs,
}

impl SessionGroupView {
    /// The member that leads.
    pub fn find_leader(&self) -> Option<&MemberView> {
        self.members.iter().find(|member| member.token.is_some())
    }
}

pub(super) fn session_group_view(state: &State, group: &ServiceName) -> Option<SessionGroupView> {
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
