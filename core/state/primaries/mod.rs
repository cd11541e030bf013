//! Which member of a service is its primary, and what each member has to do.
//!
//! The role belongs to one run of one claim. It ends only when that claim ends by evidence, so two primaries are as
//! impossible as two instances of an exclusive slot. Every start is as a replica that receives from nobody. A *round* lasts
//! from the end of one primary to the end of the next, and begins with an election.

mod election;
mod members;

pub use election::Candidate;
pub use members::{MemberSet, MemberStanding};
use quorate_model::ids::{NodeId, ServiceName, SlotId, Token};
use quorate_model::primary::{MemberDuty, PRIMARY_VARIABLES};
use quorate_model::spec::ServiceSpec;
use serde::{Deserialize, Serialize};

use crate::{Claim, ServiceRecord, State};

/// Stands for the operator in the choice of data for a member that the cluster rebuilds by itself.
pub const BY_REBUILD: &str = "the rebuild of a replica";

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
    /// The rule that a service file asks for.
    pub fn of_spec(spec: &ServiceSpec) -> Self {
        Self { members: spec.replicas, sync: spec.extras.primary.as_ref().map_or(0, |policy| policy.sync) }
    }
}

/// The run that has the role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleHolder {
    /// The member.
    pub slot: SlotId,
    /// The token of its claim.
    pub token: Token,
    /// The run, by its number of restarts in place.
    pub restart: u32,
    /// Its node.
    pub node: NodeId,
    /// The host and port for replicas. An agent could not derive them from its part of State.
    pub address: (String, u16),
    /// `Init`, `Promote` or `Lead`.
    pub duty: MemberDuty,
}

/// An operator's request for another primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchRequest {
    /// The node of the next primary; `None` lets the planner choose.
    pub to: Option<NodeId>,
    /// True to promote a member that may lack acknowledged writes.
    pub accepts_loss: bool,
}

/// A switchover in progress.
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

impl State {
    /// The role, if this claim has it.
    pub fn role_of(&self, slot: &SlotId, claim: &Claim) -> Option<&RoleHolder> {
        let holder = self.primaries.get(&slot.service)?.holder.as_ref();
        holder.filter(|holder| holder.slot == *slot && holder.token == claim.token)
    }

    /// True if this claim has the role, and its promotion is complete.
    pub fn is_primary(&self, slot: &SlotId, claim: &Claim) -> bool {
        self.role_of(slot, claim).is_some_and(|holder| holder.duty == MemberDuty::Lead)
    }

    /// True if the claim was granted before the last recovery. The lost part of the log may have promoted its instance,
    /// so it takes no part in an election, and is replaced.
    pub fn predates_recovery(&self, claim: &Claim) -> bool {
        claim.token.epoch < self.recovery_epoch() || claim.since != claim.token.revision
    }

    /// What this run of a member has to do. Replicas follow only once the promotion is complete, so a primary whose
    /// promotion fails has had no write confirmed.
    pub fn find_duty(&self, slot: &SlotId, claim: &Claim, restart: u32) -> Option<MemberDuty> {
        let record = self.primaries.get(&slot.service)?;
        if claim.stop.is_some() || self.predates_recovery(claim) {
            return None;
        }
        match self.role_of(slot, claim) {
            Some(holder) => (holder.restart == restart).then_some(holder.duty),
            None if record.serving().is_some() => Some(MemberDuty::Follow),
            None => Some(MemberDuty::Position),
        }
    }

    /// True if the member has its data on this node, and too few others can run to elect a primary or to confirm its
    /// writes. The member then starts there even if the node is cordoned.
    pub fn is_member_needed_on(&self, slot: &SlotId, node: &NodeId) -> bool {
        let Some(record) = self.primaries.get(&slot.service) else { return false };
        let can_run = |ordinal: &u32| {
            let other = SlotId { service: slot.service.clone(), ordinal: *ordinal };
            let is_placed = self.slots.get(&other).is_some_and(|it| !it.claims.is_empty());
            let home = self.find_data_node(&other).and_then(|node| self.nodes.get(node));
            other != *slot && home.is_some_and(|home| !home.is_lost() && (is_placed || !home.cordoned))
        };
        let SyncRule { members, sync } = record.rule();
        let to_elect = if record.holder.is_none() { members.saturating_sub(sync) } else { 0 };
        self.find_data_node(slot) == Some(node)
            && (0..members).filter(can_run).count() < to_elect.max(sync + 1) as usize
    }

    /// The number of members that an election may have to ask; 0 for a service without a primary.
    pub(crate) fn count_voting_members(&self, name: &ServiceName) -> u32 {
        let rules = self.primaries.get(name).into_iter().flat_map(|record| &record.rules);
        rules.map(|rule| rule.members).max().unwrap_or(0)
    }

    /// The number of wanted slots. After scaling down, surplus members stay until the others have all their writes.
    pub(crate) fn count_wanted(&self, service: &ServiceRecord) -> u32 {
        match service.wanted_count() {
            wanted @ 1.. if service.spec.has_primary() => {
                wanted.max(self.count_voting_members(&service.spec.name))
            }
            wanted => wanted,
        }
    }
}
