//! A cell is a cluster that acts as a single node of another cluster, its parent. The cell's leader is that node's
//! agent, and the cell's State plays the role of its guard.
//!
//! # Safety
//!
//! When a cell goes silent, the parent waits out a deadline and then starts the cell's exclusive instances elsewhere,
//! as it does for an ordinary node. The instances that depend on the parent's lease must be dead by then, even if the
//! cell has lost its leader or its quorum. Two rules ensure this:
//!
//! - **The leader plans only while its lease from the parent covers every such instance.** Otherwise it could start an
//!   instance that the parent has already granted to another node. See [`ParentLink::next_steps`].
//! - **Once that cover expires, the leader renews no lease under which such an instance could keep running.** The
//!   guards on the cell's nodes then kill the instance, which needs no commit. See [`ParentLink::withheld_leases`].
//!
//! The remaining failures:
//!
//! - The cell has no leader or no quorum. No lease in the cell is renewed, so the guards stop the instances.
//! - A node's lease was renewed just before the cover expired. The cell promises the parent a stop time that includes
//!   this lease, and the parent waits for it.
//! - A deposed leader still reaches the parent. It sends no heartbeats without a recent quorum acknowledgement, and
//!   promises carry their term, so it can neither keep the cell alive nor shorten the parent's wait.

mod facts;
mod report;

use std::collections::{BTreeMap, BTreeSet};

pub use facts::CellSetup;
use quorate_model::effect::Effect;
use quorate_model::ids::{BootId, ClusterId, NodeId, OperationId, SlotId};
use quorate_model::lease::{Lease, LeaseAnswer, LeaseHolder};
use quorate_model::observation::{NodeReport, Observed};
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_state::command::{Command, DelegationAction, DelegationStep};
use quorate_state::{DelegatedRun, DelegatedSlot, NodeRecord, State};

use crate::reconcile;

/// How many lease durations a delegated slot may wait for a host in the cell before it is returned to the parent.
const UNPLACED_LEASES: u64 = 3;

/// The cell leader's view of the parent, created again for each term. It exists even if the parent is unreachable.
#[derive(Debug, Clone)]
pub struct ParentLink {
    /// The cell's term.
    term: u64,
    /// `None` where this node's file names no parent.
    setup: Option<CellSetup>,
    part: State,
    lease_holder: LeaseHolder,
    /// The longest stop time promised in this term. It never decreases, because an earlier promise may still be in
    /// flight.
    promised_stop_time: Millis,
    /// Since when some delegated instance has not been covered by the parent's lease.
    in_doubt_since: Option<BootMs>,
    /// Since when each of these slots has been waiting for a host in the cell.
    unplaced_since: BTreeMap<SlotId, BootMs>,
    /// State transfers that the parent requested, with their pass. A cell refuses all of them.
    refused_transfers: BTreeMap<OperationId, u32>,
}

/// The commands that the leader proposes on behalf of the parent in one pass.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CellSteps {
    /// Proposed after the planner's commands, which may still grant a slot that these commands stop.
    pub commands: Vec<Command>,
    /// True if nothing else may be proposed, because it might start an instance that the parent has granted to another
    /// node.
    pub holds_plan: bool,
}

/// The nodes of the cell whose heartbeats must not be answered now.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WithheldLeases {
    is_everybody: bool,
    nodes: BTreeSet<NodeId>,
}

impl WithheldLeases {
    pub fn contains(&self, node: &NodeId) -> bool {
        self.is_everybody || self.nodes.contains(node)
    }
}

/// A cell's boot id is constant, because its State outlives every reboot of its hosts.
fn boot_of(cell: &ClusterId) -> BootId {
    BootId(format!("cell-{cell}"))
}

/// The runs that must stop when the parent's lease expires, each with its grace period.
fn list_leased_runs(cell: &State) -> impl Iterator<Item = (&SlotId, &DelegatedSlot, &DelegatedRun, Millis)> {
    cell.delegated.iter().filter_map(|(slot, record)| {
        let run = record.run.as_ref()?;
        Some((slot, record, run, run.grace?))
    })
}

impl ParentLink {
    /// Creates the link for the leader of `term`. The new leader continues in its predecessor's lease epoch: the parent
    /// counts the cell's silence from the last heartbeat of either leader.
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

    /// Resets everything except the promised stop time. Used when the parent no longer knows the cell, which must then
    /// join as a new node.
    pub fn forget_membership(&mut self, cell: &ClusterId) {
        let promised_stop_time = self.promised_stop_time;
        *self = Self { promised_stop_time, ..Self::new(cell, self.term, self.setup.take()) };
    }

    /// The cell's Raft term that this link belongs to.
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

    /// True if the parent has removed the cell from its nodes. Only an admitted node receives a part, so a part that
    /// lacks the cell means removal.
    pub fn was_removed(&self) -> bool {
        !self.part.nodes.is_empty() && self.own_record().is_none()
    }

    fn own_record(&self) -> Option<&NodeRecord> {
        self.part.nodes.get(&self.setup.as_ref()?.name)
    }

    /// Stores a part, unless the current one is newer.
    pub fn accept_part(&mut self, part: State) {
        if part.is_as_new_as(&self.part) {
            self.part = part;
        }
    }

    /// Processes the parent's answer to a heartbeat.
    pub fn accept_answer(&mut self, answer: &LeaseAnswer, now: BootMs) {
        let own = self.setup.as_ref().and_then(|setup| self.part.nodes.get(&setup.name));
        self.lease_holder.accept_answer(answer, own.map(NodeRecord::lease_standing), now);
    }

    /// Why the cell must not contact this parent now; `None` if it may.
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

    /// Builds the heartbeat to send now. A leader that may have been deposed sends none: its heartbeats would keep the
    /// cell alive in the parent while the new leader is cut off from the parent.
    pub fn next_heartbeat(&mut self, cell: &State, observed: &Observed, wall: WallMs) -> Option<NodeReport> {
        let setup = self.setup.as_ref()?;
        let max_ack_age =
            cell.cluster.settings.terms.suspect_after().max(cell.cluster.settings.raft.election_max);
        let is_acknowledged = observed.raft.quorum_ack_age.is_some_and(|age| age < max_ack_age);
        if !is_acknowledged || Self::explain_silence(cell, &setup.parent).is_some() {
            return None;
        }
        let lease_standing = self.part.nodes.get(&setup.name).map(NodeRecord::lease_standing);
        let beat = self.lease_holder.next_heartbeat(lease_standing, observed.now);
        let report = self.build_report(cell, observed, wall)?;
        Some(NodeReport { heartbeat: beat.heartbeat, last_answered: beat.last_answered, ..report })
    }

    /// True if the parent records the cell's claim on this run, and therefore waits for the run to stop, counting from
    /// the last answered heartbeat.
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
            // Until the cover ends, an ordinary stop can still succeed, which spares the node's other instances.
            let cover_end = lease_end.map(|end| end + grace + facts::stop_allowance(cell));
            if cover_end.is_some_and(|end| now < end) && self.is_claimed(slot, record, run) {
                continue;
            }
            // While the delegation is wanted, a grant to any node may be in flight in the log.
            withheld.is_everybody |= cell.is_delegation_wanted(record);
            withheld.nodes.extend(cell.claims_of_delegation(record).map(|(_, claim)| claim.node.clone()));
        }
        withheld
    }

    /// The commands to propose now, and whether the planner must be paused.
    pub fn next_steps(&mut self, cell: &State, observed: &Observed, wall: WallMs) -> CellSteps {
        if self.setup.is_none() && cell.delegated.is_empty() {
            return CellSteps::default();
        }
        let now = observed.now;
        self.lease_holder.note_expiry(now);
        let is_live = self.lease().is_some_and(|lease| lease.is_live(now));
        let is_covered = is_live && self.is_promise_kept(cell);
        let uncovered: Vec<(&SlotId, &DelegatedSlot)> = list_leased_runs(cell)
            .filter(|(slot, record, run, _)| {
                cell.is_delegation_wanted(record) && !(is_covered && self.is_claimed(slot, record, run))
            })
            .map(|(slot, record, ..)| (slot, record))
            .collect();
        if uncovered.is_empty() {
            self.in_doubt_since = None;
            let mut commands = self.follow_parent(cell, observed, wall, is_covered);
            commands.extend(self.tidy_up(cell, now, is_covered));
            return CellSteps { commands, holds_plan: false };
        }
        // A new leader needs time to reach the parent. No node's lease is renewed meanwhile, so the wait must be much
        // shorter than a lease.
        let max_wait = Millis(cell.cluster.settings.terms.lease.0 * 2 / 5);
        let waited = now.duration_since(*self.in_doubt_since.get_or_insert(now));
        let has_expired = self.lease().is_some() && !is_live;
        let withdraw = |(slot, record): (&SlotId, &DelegatedSlot)| {
            let parent = record.parent.clone();
            let slot = slot.clone();
            Command::ChangeDelegation(DelegationStep { parent, slot, action: DelegationAction::Withdraw })
        };
        let commands = match has_expired || waited >= max_wait {
            true => uncovered.into_iter().map(withdraw).collect(),
            false => self.follow_parent(cell, observed, wall, false),
        };
        CellSteps { commands, holds_plan: true }
    }

    /// Returns slots that have waited too long for a host, so that the parent can try another node. If no parent is
    /// configured, forgets the delegations whose service an operator has deleted.
    fn tidy_up(&mut self, cell: &State, now: BootMs, is_in_touch: bool) -> Vec<Command> {
        let mut previously_unplaced = std::mem::take(&mut self.unplaced_since);
        let mut commands = Vec::new();
        let max_wait = Millis(cell.cluster.settings.terms.lease.0 * UNPLACED_LEASES);
        for (slot, record) in cell.delegated.iter() {
            let has_service = record.service.as_ref().is_some_and(|name| cell.services.contains_key(name));
            let is_unplaced =
                cell.is_delegation_wanted(record) && cell.claims_of_delegation(record).next().is_none();
            let action = if is_unplaced && is_in_touch {
                let since = *self
                    .unplaced_since
                    .entry(slot.clone())
                    .or_insert(previously_unplaced.remove(slot).unwrap_or(now));
                (now.duration_since(since) >= max_wait).then_some(DelegationAction::GiveBack)
            } else {
                (self.setup.is_none() && !has_service).then_some(DelegationAction::Forget)
            };
            let step = |action| DelegationStep { parent: record.parent.clone(), slot: slot.clone(), action };
            commands.extend(action.map(step).map(Command::ChangeDelegation));
        }
        commands
    }

    /// Runs `reconcile` on the cell's part, as any node would, and translates the effects into commands for the cell.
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
                    let token = start.id.token;
                    let restart = start.restart;
                    let spec = start.spec;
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
                | Effect::OrderMember(_)
                | Effect::HoldPatience(..)
                | Effect::PrepareData(_) => continue,
            };
            let record = cell.delegated.get(&slot);
            let is_due = match action {
                // The cell restarts unhealthy instances by itself.
                DelegationAction::Start { .. } => {
                    may_start && !record.is_some_and(|delegated| cell.may_delegation_run(delegated))
                }
                DelegationAction::Stop(token) => record.is_none_or(|delegated| {
                    delegated.parent != parent
                        || delegated.highest_token < token
                        || delegated.highest_token == token && cell.is_delegation_wanted(delegated)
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

    /// The next time at which [`Self::next_steps`] may change without any new input.
    pub fn next_wakeup(&self, now: BootMs) -> Option<BootMs> {
        let lease_end = self.lease().filter(|lease| lease.is_live(now)).map(|lease| lease.valid_until);
        self.in_doubt_since.map(|_| now + Millis(50)).or(lease_end)
    }
}
