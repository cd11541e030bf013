//! A cell: a cluster that is one node of another, its parent. The cell's leader is that node's agent, and the cell's State
//! is its guard.
//!
//! The parent takes the cell's silence for evidence, as a node's. That holds by two rules. **The leader plans only while its
//! lease from the parent covers all that the cell runs for it. Once that cover is over, it renews no lease under which one of
//! those instances could go on.** So they end under the guards of the cell's nodes, whatever becomes of its leader or log.

mod facts;
mod report;

use std::collections::{BTreeMap, BTreeSet};

pub use facts::CellSetup;

use crate::command::{Command, DelegationAction, DelegationStep};
use crate::effect::Effect;
use crate::ids::{BootId, ClusterId, NodeId, OperationId, SlotId};
use crate::lease::{Lease, LeaseAnswer, LeaseHolder};
use crate::observation::{NodeReport, Observed};
use crate::reconcile::reconcile;
use crate::state::{DelegatedRun, DelegatedSlot, NodeRecord, State};
use crate::units::{BootMs, Millis, WallMs};

/// For so many leases a slot of the parent may wait for a host of the cell.
const UNPLACED_LEASES: u64 = 3;

/// What a leader knows of the parent; made anew with each leadership. A leader that cannot reach the parent has one too.
#[derive(Debug)]
pub struct ParentLink {
    /// The cell's term.
    term: u64,
    /// `None` where this node's file names no parent.
    setup: Option<CellSetup>,
    part: State,
    lease_holder: LeaseHolder,
    /// The longest stop time that was promised in this term: an earlier promise may still be on its way.
    promised_stop_time: Millis,
    /// Since when something that runs for the parent is not covered.
    in_doubt_since: Option<BootMs>,
    /// Since when no host of the cell has taken each of these.
    unplaced_since: BTreeMap<SlotId, BootMs>,
    /// The copies of state that the parent asked for, with their pass. A cell takes none.
    refused_transfers: BTreeMap<OperationId, u32>,
}

/// What the leader proposes for the parent in one pass.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CellSteps {
    /// After those of the plan, which may still grant what these stop.
    pub commands: Vec<Command>,
    /// Nothing else may be proposed: it might start what the parent has given to another node.
    pub holds_plan: bool,
}

/// The nodes of the cell whose heartbeats must not be answered now.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WithheldLeases {
    is_everybody: bool,
    nodes: BTreeSet<NodeId>,
}

impl WithheldLeases {
    /// Does this node get no answer?
    pub fn contains(&self, node: &NodeId) -> bool {
        self.is_everybody || self.nodes.contains(node)
    }
}

/// A cell never boots: its State outlives all of its hosts.
fn boot_of(cell: &ClusterId) -> BootId {
    BootId(format!("cell-{cell}"))
}

/// The runs that have to end with the parent's lease.
fn list_leased_runs(cell: &State) -> impl Iterator<Item = (&SlotId, &DelegatedSlot, &DelegatedRun, Millis)> {
    cell.delegated.iter().filter_map(|(slot, record)| {
        let run = record.run.as_ref()?;
        Some((slot, record, run, run.grace?))
    })
}

impl ParentLink {
    /// For the leader of this term. It goes on in the lease epoch of the one before: the parent counts its silence from the
    /// last heartbeat of either.
    pub fn new(cell: &ClusterId, term: u64, setup: Option<CellSetup>) -> Self {
        Self {
            term,
            setup,
            part: State::empty(),
            lease_holder: LeaseHolder::new(boot_of(cell), None, None, BootMs(0)),
            promised_stop_time: Millis(0),
            in_doubt_since: None,
            unplaced_since: BTreeMap::new(),
            refused_transfers: BTreeMap::new(),
        }
    }

    /// Forgets all but its promises: the parent does not know the cell any more, which is to join it as a new node.
    pub fn forget_membership(&mut self, cell: &ClusterId) {
        let promised_stop_time = self.promised_stop_time;
        *self = Self { promised_stop_time, ..Self::new(cell, self.term, self.setup.take()) };
    }

    /// The cell's term that it is for.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// The cell's part of the parent's State.
    pub fn part(&self) -> &State {
        &self.part
    }

    /// The lease from the parent, live or not.
    pub fn lease(&self) -> Option<&Lease> {
        self.lease_holder.lease()
    }

    /// Has the parent said that the cell is none of its nodes any more? Only an admitted node gets a part.
    pub fn was_removed(&self) -> bool {
        !self.part.nodes.is_empty() && self.own_record().is_none()
    }

    fn own_record(&self) -> Option<&NodeRecord> {
        self.part.nodes.get(&self.setup.as_ref()?.name)
    }

    /// Takes in a part, unless a newer one is here.
    pub fn accept_part(&mut self, part: State) {
        if part.is_as_new_as(&self.part) {
            self.part = part;
        }
    }

    /// Takes in the parent's answer to a heartbeat.
    pub fn accept_answer(&mut self, answer: &LeaseAnswer, now: BootMs) {
        let own = self.setup.as_ref().and_then(|setup| self.part.nodes.get(&setup.name));
        self.lease_holder.accept_answer(answer, own.map(NodeRecord::lease_standing), now);
    }

    /// Why the cell must not speak to this parent now, if so.
    pub fn explain_silence(cell: &State, parent: &ClusterId) -> Option<String> {
        if cell.open_recovery().is_some() {
            return Some("what runs in the cell is not known since it was recovered".to_owned());
        }
        let is_foreign =
            |record: &&DelegatedSlot| record.parent != *parent && cell.may_delegation_run(record);
        let record = cell.delegated.values().find(is_foreign)?;
        let name = record.service.as_ref()?;
        Some(format!(
            "{name} still runs for another parent, cluster {}; `quorate delete {name}` ends it",
            record.parent
        ))
    }

    /// The next heartbeat, sent now. There is none from a leader that may be deposed: it would keep the cell alive at the
    /// parent while the next leader is cut off from there.
    pub fn next_heartbeat(&mut self, cell: &State, observed: &Observed, wall: WallMs) -> Option<NodeReport> {
        let setup = self.setup.as_ref()?;
        let patience =
            cell.cluster.settings.terms.suspect_after().max(cell.cluster.settings.raft.election_max);
        let is_acknowledged = observed.raft.quorum_ack_age.is_some_and(|age| age < patience);
        if !is_acknowledged || Self::explain_silence(cell, &setup.parent).is_some() {
            return None;
        }
        let own = self.part.nodes.get(&setup.name).map(NodeRecord::lease_standing);
        let beat = self.lease_holder.next_heartbeat(own, observed.now);
        let report = self.build_report(cell, observed, wall)?;
        Some(NodeReport { heartbeat: beat.heartbeat, last_answered: beat.last_answered, ..report })
    }

    /// Does the parent hold this run for the cell's, so that it waits for it from the last heartbeat that was answered?
    fn is_claimed(&self, slot: &SlotId, record: &DelegatedSlot, run: &DelegatedRun) -> bool {
        let Some((setup, lease)) = self.setup.as_ref().zip(self.lease()) else { return false };
        let mut claims = self.part.slots.get(slot).into_iter().flat_map(|record| &record.claims);
        record.parent == setup.parent
            && self.part.revision >= lease.revision
            && claims.any(|claim| claim.node == setup.name && claim.token == run.token)
    }

    /// The leases that the leader must not renew now.
    pub fn withheld_leases(&self, cell: &State, now: BootMs) -> WithheldLeases {
        let mut withheld = WithheldLeases::default();
        if cell.delegated.is_empty() {
            return withheld;
        }
        let lease_end = self.lease().filter(|_| self.is_promise_kept(cell)).map(|lease| lease.valid_until);
        for (slot, record, run, grace) in list_leased_runs(cell) {
            // Until then the stop can take its ordinary way, which costs the node's other instances nothing.
            let cover_end = lease_end.map(|end| end + grace + facts::stop_allowance(cell));
            if cover_end.is_some_and(|end| now < end) && self.is_claimed(slot, record, run) {
                continue;
            }
            // As long as it is wanted, a grant to any node may be on its way through the log.
            withheld.is_everybody |= cell.is_delegation_wanted(record);
            withheld.nodes.extend(cell.claims_of_delegation(record).map(|(_, claim)| claim.node.clone()));
        }
        withheld
    }

    /// What to propose now.
    pub fn next_steps(&mut self, cell: &State, observed: &Observed, wall: WallMs) -> CellSteps {
        if self.setup.is_none() && cell.delegated.is_empty() {
            return CellSteps::default();
        }
        let now = observed.now;
        self.lease_holder.note_expiry(now);
        let is_live = self.lease().is_some_and(|lease| lease.is_live(now));
        let is_sure = is_live && self.is_promise_kept(cell);
        let doubted: Vec<(&SlotId, &DelegatedSlot)> = list_leased_runs(cell)
            .filter(|(slot, record, run, _)| {
                cell.is_delegation_wanted(record) && !(is_sure && self.is_claimed(slot, record, run))
            })
            .map(|(slot, record, ..)| (slot, record))
            .collect();
        if doubted.is_empty() {
            self.in_doubt_since = None;
            let mut commands = self.follow_parent(cell, observed, wall, is_sure);
            commands.extend(self.tidy_up(cell, now, is_sure));
            return CellSteps { commands, holds_plan: false };
        }
        // A new leader has yet to reach the parent. No node gets a lease meanwhile, so this ends well within one.
        let patience = Millis(cell.cluster.settings.terms.lease.0 * 2 / 5);
        let waited = now.duration_since(*self.in_doubt_since.get_or_insert(now));
        let has_expired = self.lease().is_some() && !is_live;
        let withdraw = |(slot, record): (&SlotId, &DelegatedSlot)| {
            let (parent, slot) = (record.parent.clone(), slot.clone());
            Command::ChangeDelegation(DelegationStep { parent, slot, action: DelegationAction::Withdraw })
        };
        let commands = match has_expired || waited >= patience {
            true => doubted.into_iter().map(withdraw).collect(),
            false => self.follow_parent(cell, observed, wall, false),
        };
        CellSteps { commands, holds_plan: true }
    }

    /// Gives back what has long found no host, so that the parent can try another node. Without a parent, forgets what
    /// operators have deleted.
    fn tidy_up(&mut self, cell: &State, now: BootMs, is_in_touch: bool) -> Vec<Command> {
        let (mut earlier, mut commands) = (std::mem::take(&mut self.unplaced_since), Vec::new());
        let patience = Millis(cell.cluster.settings.terms.lease.0 * UNPLACED_LEASES);
        for (slot, record) in cell.delegated.iter() {
            let has_service = record.service.as_ref().is_some_and(|name| cell.services.contains_key(name));
            let is_unplaced =
                cell.is_delegation_wanted(record) && cell.claims_of_delegation(record).next().is_none();
            let action = if is_unplaced && is_in_touch {
                let since =
                    *self.unplaced_since.entry(slot.clone()).or_insert(earlier.remove(slot).unwrap_or(now));
                (now.duration_since(since) >= patience).then_some(DelegationAction::GiveBack)
            } else {
                (self.setup.is_none() && !has_service).then_some(DelegationAction::Forget)
            };
            let step = |action| DelegationStep { parent: record.parent.clone(), slot: slot.clone(), action };
            commands.extend(action.map(step).map(Command::ChangeDelegation));
        }
        commands
    }

    /// What any node would do on this part, as commands for the cell.
    fn follow_parent(
        &mut self,
        cell: &State,
        observed: &Observed,
        wall: WallMs,
        may_start: bool,
    ) -> Vec<Command> {
        let Some(parent) = self.setup.as_ref().map(|setup| setup.parent.clone()) else { return Vec::new() };
        let Some(report) = self.build_report(cell, observed, wall) else { return Vec::new() };
        if Self::explain_silence(cell, &parent).is_some() {
            return Vec::new();
        }
        let mut commands = Vec::new();
        for effect in reconcile(&self.part, &report, self.lease(), observed.now) {
            let (slot, action) = match effect {
                Effect::Start(start) => {
                    let (token, restart, spec) = (start.id.token, start.restart, start.spec);
                    (start.id.slot, DelegationAction::Start { token, restart, spec })
                }
                Effect::Stop(stop) => (stop.slot, DelegationAction::Stop(stop.token)),
                Effect::DeleteFolder { slot } => (slot, DelegationAction::Forget),
                Effect::Fetch(fetch) => {
                    self.refused_transfers.insert(fetch.operation, fetch.pass);
                    continue;
                }
                Effect::DropStaging { operation } => {
                    self.refused_transfers.remove(&operation);
                    continue;
                }
                Effect::RenewLease { .. }
                | Effect::CancelTransfer { .. }
                | Effect::Fence(_)
                | Effect::PrepareData(_) => continue,
            };
            let record = cell.delegated.get(&slot);
            let is_due = match action {
                // The cell restarts what is unhealthy by itself.
                DelegationAction::Start { .. } => {
                    may_start && !record.is_some_and(|it| cell.may_delegation_run(it))
                }
                DelegationAction::Stop(token) => record.is_none_or(|it| {
                    it.parent != parent
                        || it.highest_token < token
                        || it.highest_token == token && cell.is_delegation_wanted(it)
                }),
                DelegationAction::Withdraw | DelegationAction::GiveBack | DelegationAction::Forget => true,
            };
            if is_due {
                commands.push(Command::ChangeDelegation(DelegationStep {
                    parent: parent.clone(),
                    slot,
                    action,
                }));
            }
        }
        commands
    }

    /// When time alone changes the next steps.
    pub fn next_wakeup(&self, now: BootMs) -> Option<BootMs> {
        let lease_end = self.lease().filter(|lease| lease.is_live(now)).map(|lease| lease.valid_until);
        self.in_doubt_since.map(|_| now + Millis(50)).or(lease_end)
    }
}
