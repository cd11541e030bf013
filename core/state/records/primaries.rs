//! The record of a service's primary, and the requests and election results that change it.

use quorate_model::ids::{NodeId, SlotId, Token};
use quorate_model::primary::{MemberDuty, PRIMARY_VARIABLES};
use quorate_model::spec::ServiceSpec;
use serde::{Deserialize, Serialize};

/// The role of one service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PrimaryRecord {
    /// The token of the entry that began this round.
    pub round: Token,
    /// The term of the newest promotion; 0 before the first.
    pub term: u64,
    /// The run that has the role; `None` during an election.
    pub holder: Option<RoleHolder>,
    /// The member that had the role in `term`, once it has ended.
    pub previous: Option<RoleHolder>,
    /// The last member whose promotion was completed, and its term. No replica has confirmed a write of a later one.
    /// After a restore it is the seed, with the term 0 of restored data.
    pub last_served: Option<(SlotId, u64)>,
    /// Every rule that an acknowledged write may still depend on. The last is that of `term`.
    pub rules: Vec<SyncRule>,
    /// True once a primary has served. From then on only an operator can have `init` run.
    pub has_served: bool,
    /// True from a recovery until the next promotion.
    pub is_recovered: bool,
    /// A member that an operator has put on an older copy during this election. Only an accepted loss ends it then.
    pub restored: Option<SlotId>,
    /// True if the last primary failed, as opposed to being stopped on purpose, and no other has served since.
    pub has_failed: bool,
    /// An operator's request that has not been carried out yet.
    pub request: Option<SwitchRequest>,
    /// The switchover for which the primary was stopped.
    pub handover: Option<Handover>,
}

/// A write is acknowledged once the primary and `sync` other members with ordinals below `members` have it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SyncRule {
    /// The number of members, the primary included.
    pub members: u32,
    /// The number of replicas that confirm a write.
    pub sync: u32,
}

impl SyncRule {
    /// The rule that a service file asks for, with this many members. A member that runs alone has nobody to ask.
    pub(crate) fn of_spec(spec: &ServiceSpec, members: u32) -> Self {
        let policy = spec.primary.as_ref().filter(|_| members != 1);
        Self { members, sync: policy.map_or(0, |policy| policy.sync_among(members)) }
    }
}

/// The run that has the role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleHolder {
    /// The member.
    pub slot: SlotId,
    pub token: Token,
    /// The run, by its number of restarts in place.
    pub restart: u32,
    pub node: NodeId,
    /// The host and port for replicas. An agent could not derive them from its part of State.
    pub address: (String, u16),
    /// `Init`, `Promote` or `Lead`.
    pub duty: MemberDuty,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchRequest {
    /// The node of the next primary; `None` lets the planner choose.
    pub to: Option<NodeId>,
    /// True to promote a member that may lack acknowledged writes.
    pub accepts_loss: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The member that is promoted, unless another one is further.
    pub to: SlotId,
    /// The rule of the next term.
    pub rule: SyncRule,
}

impl PrimaryRecord {
    /// The rule of the newest term.
    pub fn rule(&self) -> SyncRule {
        self.rules.last().copied().unwrap_or_default()
    }

    /// The holder, once its promotion is complete.
    pub fn serving(&self) -> Option<&RoleHolder> {
        self.holder.as_ref().filter(|holder| holder.duty == MemberDuty::Lead)
    }

    /// The member that alone has the data of a restored database, until it has been promoted.
    pub fn seed(&self) -> Option<&SlotId> {
        self.last_served.as_ref().filter(|(_, term)| *term == 0).map(|(slot, _)| slot)
    }

    /// Begins a round in which all earlier answers and decisions are void. A holder keeps the role until its claim ends.
    pub(crate) fn begin_with_seed(&mut self, seed: SlotId, round: Token) {
        *self = Self {
            round,
            term: self.term,
            holder: self.holder.take(),
            last_served: Some((seed, 0)),
            rules: std::mem::take(&mut self.rules),
            has_served: true,
            ..Self::default()
        };
    }

    /// The variables that tell a member about the others.
    pub fn list_variables(&self, slot: &SlotId) -> Vec<(String, String)> {
        let members: Vec<String> = (0..self.rule().members).map(|ordinal| ordinal.to_string()).collect();
        let mut variables = vec![
            ("QUORATE_MEMBER".to_owned(), slot.ordinal.to_string()),
            ("QUORATE_MEMBERS".to_owned(), members.join(" ")),
            ("QUORATE_SYNC".to_owned(), self.rule().sync.to_string()),
            ("QUORATE_TERM".to_owned(), self.term.to_string()),
        ];
        if let Some(RoleHolder { slot, address: (host, port), .. }) = self.serving() {
            let values =
                [("MEMBER", slot.ordinal.to_string()), ("HOST", host.clone()), ("PORT", port.to_string())];
            variables.extend(values.map(|(name, value)| (format!("{PRIMARY_VARIABLES}{name}"), value)));
        }
        variables
    }
}

/// The winner of an election.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// The member.
    pub slot: SlotId,
    pub token: Token,
    /// The run that answered.
    pub restart: u32,
    /// True if the member has no data yet.
    pub needs_init: bool,
    /// The highest term in any answer. Data that were kept from a deleted service may have a higher one than State.
    pub highest_term: u64,
    /// The rule of the new term.
    pub rule: SyncRule,
    /// True if the member may lack acknowledged writes.
    pub may_lose: bool,
    /// The reason, for people.
    pub because: String,
}
