//! Applies node commands: admission, loss, rejoin, cordons and leaving. Claims are ended in `claims`.
//!
//! Claims and evidence refer to a node by name, so a name must not pass to another host while the old host may still
//! run instances. A known name with a new disk is admitted only after the old node is lost, and on another machine only
//! after all of its claims have ended. A node with claims cannot be removed. A rejoin starts a new lease epoch, which
//! invalidates every loss, grant, fencing or silence that was proposed in the old one.

use quorate_formats::stored::Stored;
use quorate_model::ids::{BootId, LeaseEpoch, MachineId, NodeId, RaftId, SlotId, Token};
use quorate_model::level::FeatureLevel;

use super::{CommandResult, EntryApplier, limits, not_found, refused, truncate_reasons, truncate_text};
use crate::command::{NodeAdmission, NodeFacts};
use crate::event::{Event, Severity};
use crate::{
    Act, DrainRecord, InventoryStatus, NodeProof, NodeRecord, NodeStanding, OperationKind, OperationResult,
    Rejection, Reply, State, advise, codec,
};

impl EntryApplier<'_> {
    pub(super) fn require_node(&self, id: &NodeId) -> Result<&NodeRecord, Rejection> {
        self.state.nodes.get(id).ok_or_else(|| not_found("node", id))
    }

    /// Changes a node's record and stamps it with the current revision.
    pub(super) fn change_node(&mut self, id: &NodeId, change: impl FnOnce(&mut NodeRecord)) {
        let revision = self.state.revision;
        self.state.nodes.update(id, |record| {
            change(record);
            record.changed = revision;
        });
    }

    pub(super) fn admit_node(&mut self, admission: &NodeAdmission) -> CommandResult {
        check_facts(&admission.facts)?;
        let id = &admission.facts.node;
        self.state.check_release(id, &admission.facts.release)?;
        if admission.disk.0.is_empty() || admission.machine.0.is_empty() || admission.boot.0.is_empty() {
            return Err(refused(
                format!("node {id} does not say its disk, machine and boot"),
                "start it on a host with /etc/machine-id",
            ));
        }
        let same_disk =
            |(other, record): &(&NodeId, &NodeRecord)| *other != id && record.disk == admission.disk;
        if let Some((other, _)) = self.state.nodes.iter().find(same_disk) {
            if admission.facts.is_cell() {
                return Err(refused(
                    format!("this cell has joined as {other}"),
                    format!("keep that parent.name, or have {other} leave first"),
                ));
            }
            return Err(refused(
                format!("the data of {id} is a copy of that of {other}"),
                format!("start {id} on an empty data directory"),
            ));
        }
        match self.state.nodes.get(id).cloned() {
            None => self.admit_new_node(admission),
            Some(record) if record.disk == admission.disk => self.readmit_node(admission, &record),
            Some(record) => self.replace_disk(admission, &record),
        }
    }

    fn admit_new_node(&mut self, admission: &NodeAdmission) -> CommandResult {
        if self.state.nodes.len() >= limits::NODES {
            return Err(Rejection::Limit {
                what: "nodes".to_owned(),
                limit: limits::NODES as u64,
                remedy: "remove nodes that are gone".into(),
            });
        }
        let raft_id = self.take_raft_id();
        let record = self.new_node_record(admission, raft_id, LeaseEpoch(1));
        self.state.nodes.insert(admission.facts.node.clone(), record);
        self.emit_event(Event::NodeAdmitted(admission.facts.node.clone()));
        Ok(Reply::Admitted(raft_id))
    }

    /// A known node updates what it reports about itself. Only a rejoin changes its boot.
    fn readmit_node(&mut self, admission: &NodeAdmission, record: &NodeRecord) -> CommandResult {
        let id = &admission.facts.node;
        self.check_not_left_behind(id, record)?;
        self.check_not_clone(id, &admission.boot)?;
        check_same_kind(record, &admission.facts)?;
        let is_moved = record.machine != admission.machine;
        if is_moved && !self.state.may_node_change_host() {
            return Err(refused(
                format!("the data of {id} belongs to another machine"),
                format!("start {id} there, or here on an empty data directory"),
            ));
        }
        if admission.witness && self.state.claims_on_node(id).next().is_some() {
            return Err(refused(
                format!("{id} still holds instances and a witness hosts none"),
                advise!("drain {id} first", drain = Act::Drain(id.clone())),
            ));
        }
        if is_moved {
            self.change_host(id, &admission.machine);
        }
        let witness = admission.witness;
        let weight = admission.weight;
        if record.witness != witness || record.weight != weight {
            self.change_node(id, |record| (record.witness, record.weight) = (witness, weight));
        }
        self.update_node(&admission.facts)?;
        Ok(Reply::Admitted(record.raft_id))
    }

    /// Moves a node and its claims to another machine. The old host's instances are gone, so evidence from the new host
    /// may end those claims.
    fn change_host(&mut self, id: &NodeId, machine: &MachineId) {
        self.change_node(id, |record| record.machine = machine.clone());
        let slots: Vec<SlotId> = self.state.claims_on_node(id).map(|(slot, _)| slot.clone()).collect();
        for slot in slots {
            self.change_slot(&slot, |record| {
                let own = record.claims.iter_mut().filter(|claim| &claim.node == id);
                own.for_each(|claim| claim.machine = machine.clone());
            });
        }
    }

    /// Admits a known name with a new disk as a new Raft member. The old node must be lost: while it is alive, the
    /// newcomer may be a second node with the same name.
    fn replace_disk(&mut self, admission: &NodeAdmission, record: &NodeRecord) -> CommandResult {
        let id = &admission.facts.node;
        if !record.is_lost() {
            return Err(refused(
                quorate_formats::sentences::describe_namesake(id),
                format!("give this node another name, or stop the other {id} and wait until it is lost"),
            ));
        }
        // Once the name belongs to another machine, no evidence about the old host could be obtained.
        let unproven = self.state.claims_on_node(id).next().filter(|_| record.machine != admission.machine);
        if let Some((slot, claim)) = unproven {
            return Err(refused(
                format!("{slot}@{} may still run on the old host of {id}", claim.token),
                self.word_proof_first(id),
            ));
        }
        if !record.is_settled() && record.machine != admission.machine {
            return Err(refused(
                format!("what runs on the old host of {id} is not known since the cluster was recovered"),
                format!("{}, or give this node another name", self.word_proof_first(id)),
            ));
        }
        // A clone has the machine id of the old host, so its boot would pass for a reboot of that host.
        if self.state.claims_on_node(id).next().is_some() {
            self.check_not_clone(id, &admission.boot)?;
        }
        self.state.clones.remove(id);
        // The state folders outlive the node's log.
        if record.machine == admission.machine {
            self.lapse_with_return(id);
        }
        let raft_id = self.take_raft_id();
        let mut new = self.new_node_record(admission, raft_id, LeaseEpoch(record.lease_epoch.0 + 1));
        // A node that was leaving was cordoned only for that reason, so it is admitted again without the cordon.
        new.cordoned = record.cordoned && !record.leaving;
        if record.boot == admission.boot {
            new.held = record.held;
        }
        self.state.nodes.insert(id.clone(), new);
        self.release_fences(id, &format!("{id} came back with a new disk"));
        if let Some(drain) = self.running_drain(id).filter(|_| record.leaving) {
            self.cancel_drain(drain);
        }
        self.emit_event(Event::NodeReplaced(id.clone()));
        Ok(Reply::Admitted(raft_id))
    }

    fn word_proof_first(&self, id: &NodeId) -> String {
        if self.state.level < FeatureLevel::V0_13 {
            return format!("fence {id} or attest that it is dead first");
        }
        format!("make sure that the old host is off, and run `{}` on a member", Act::Attest(id.clone()))
    }

    fn take_raft_id(&mut self) -> RaftId {
        let raft_id = RaftId(self.state.cluster.next_raft_id.max(1));
        self.state.cluster.next_raft_id = raft_id.0 + 1;
        raft_id
    }

    fn new_node_record(
        &self,
        admission: &NodeAdmission,
        raft_id: RaftId,
        lease_epoch: LeaseEpoch,
    ) -> NodeRecord {
        NodeRecord {
            raft_id,
            machine: admission.machine.clone(),
            disk: admission.disk.clone(),
            recovery_epoch: self.state.recovery_epoch(),
            boot: admission.boot.clone(),
            lease_epoch,
            standing: NodeStanding::Alive,
            // A node that joins during a recovery may run instances that State does not know.
            inventory: if self.state.open_recovery().is_some() {
                InventoryStatus::Unheard
            } else {
                InventoryStatus::Settled
            },
            cordoned: false,
            leaving: false,
            witness: admission.witness,
            weight: admission.weight,
            facts: admission.facts.clone(),
            held: self.state.cluster.settings.terms,
            admitted_at: self.at,
            changed: self.state.revision,
        }
    }

    pub(super) fn update_node(&mut self, facts: &NodeFacts) -> CommandResult {
        check_facts(facts)?;
        self.state.check_release(&facts.node, &facts.release)?;
        let record = self.require_node(&facts.node)?;
        self.check_not_left_behind(&facts.node, record)?;
        check_same_kind(record, facts)?;
        let terms = self.state.cluster.settings.terms;
        // The newest terms apply to a node only after it has confirmed that it holds them.
        let caught_up = facts.terms_number == terms.number && record.held != terms;
        if &record.facts == facts && !caught_up {
            return Ok(Reply::Unchanged);
        }
        let was_shutting_down = record.shutdown_phase().is_some();
        self.change_node(&facts.node, |record| {
            record.facts = facts.clone();
            if caught_up {
                record.held = terms;
            }
        });
        let id = &facts.node;
        if self.knows_shutdowns() && !was_shutting_down && self.state.shutdown_phase(id).is_some() {
            self.emit_note("node", id, Severity::Notice, format!("{id} is shutting down"));
        } else {
            self.emit_event(Event::NodeUpdated(id.clone()));
        }
        Ok(Reply::Accepted)
    }

    pub(super) fn mark_lost(&mut self, id: &NodeId, epoch: LeaseEpoch, because: &[String]) -> CommandResult {
        let record = self.require_node(id)?;
        check_lease_epoch(id, record, epoch)?;
        if record.is_lost() {
            return Ok(Reply::Unchanged);
        }
        let because = truncate_reasons(because);
        let standing = NodeStanding::Lost {
            revision: self.state.revision,
            at: self.at,
            because: because.clone(),
            proof: None,
        };
        self.change_node(id, |record| record.standing = standing);
        self.refuse_stranded_restores();
        self.lapse_with_loss(id);
        if self.knows_shutdowns() && self.state.has_shut_down(id) {
            self.emit_note("node", id, Severity::Notice, format!("{id} has shut down"));
            return Ok(Reply::Accepted);
        }
        self.emit_event(Event::NodeLost { node: id.clone(), because });
        Ok(Reply::Accepted)
    }

    /// Below this level, older releases apply the same log and take the announcement for any other fact.
    fn knows_shutdowns(&self) -> bool {
        self.state.level >= FeatureLevel::V0_9
    }

    pub(super) fn rejoin_node(
        &mut self,
        id: &NodeId,
        boot: &BootId,
        epoch: LeaseEpoch,
        holds: &[(SlotId, Token)],
    ) -> CommandResult {
        let record = self.require_node(id)?;
        check_lease_epoch(id, record, epoch)?;
        self.check_not_left_behind(id, record)?;
        self.check_not_clone(id, boot)?;
        if boot.0.is_empty() {
            return Err(refused(format!("node {id} does not say its boot"), "upgrade that node"));
        }
        if record.inventory == InventoryStatus::Unheard {
            return Err(refused(
                format!("what runs on {id} is not known since the cluster was recovered"),
                "its inventory is taken first",
            ));
        }
        self.check_held_claims(id, record, boot, holds)?;
        if let Some(operation) = self.forced_fence(id) {
            return Err(refused(
                format!("operation {operation} fences {id} on an operator's word"),
                format!("cancel operation {operation}, or wait for its end"),
            ));
        }
        let raft_id = record.raft_id;
        // A proof settles a node without its inventory.
        let may_follow_recovery =
            self.state.cluster.recovery.is_some() && (!record.is_settled() || record.proof().is_some());
        let epoch = LeaseEpoch(epoch.0 + 1);
        let terms = self.state.cluster.settings.terms;
        self.lapse_with_return(id);
        self.change_node(id, |record| {
            record.standing = NodeStanding::Alive;
            // A reboot ends the old lease. In the same boot, the guard may still hold a lease under older terms.
            if record.boot != *boot {
                record.held = terms;
            }
            record.boot = boot.clone();
            record.lease_epoch = epoch;
        });
        self.carry_claims_over(id, raft_id, boot, epoch);
        if may_follow_recovery {
            self.doubt_patience(id);
        }
        self.release_fences(id, &format!("{id} answered again"));
        self.settle_node(id);
        self.emit_event(Event::NodeRejoined { node: id.clone(), adopted: holds.len() as u32 });
        Ok(Reply::Accepted)
    }

    /// Checks that every instance on the node has a claim for this node, disk and boot.
    fn check_held_claims(
        &self,
        id: &NodeId,
        record: &NodeRecord,
        boot: &BootId,
        holds: &[(SlotId, Token)],
    ) -> Result<(), Rejection> {
        for (slot, token) in holds {
            let claims = self.state.slots.get(slot).map_or(&[][..], |record| &record.claims);
            let is_claimed = claims.iter().any(|claim| {
                claim.token == *token
                    && &claim.node == id
                    && claim.raft_id == record.raft_id
                    && &claim.boot == boot
            });
            if !is_claimed {
                return Err(refused(
                    format!("{id} still runs {slot}@{token}, which is not its own any more"),
                    format!("{id} stops it first"),
                ));
            }
        }
        Ok(())
    }

    /// Moves the claims of the current boot into the new lease epoch. Claims of an older boot wait for evidence.
    fn carry_claims_over(&mut self, id: &NodeId, raft_id: RaftId, boot: &BootId, epoch: LeaseEpoch) {
        let slots: Vec<SlotId> = self.state.claims_on_node(id).map(|(slot, _)| slot.clone()).collect();
        let revision = self.state.revision;
        for slot in slots {
            self.state.slots.update(&slot, |record| {
                let mine = record.claims.iter_mut().filter(|claim| &claim.node == id);
                mine.filter(|claim| claim.raft_id == raft_id && &claim.boot == boot)
                    .for_each(|claim| claim.lease_epoch = epoch);
                record.changed = revision;
            });
        }
    }

    pub(super) fn cordon_node(&mut self, id: &NodeId, on: bool) -> CommandResult {
        let record = self.require_node(id)?;
        if record.cordoned == on {
            return Ok(Reply::Unchanged);
        }
        if !on && record.leaving {
            return Err(refused(format!("{id} is leaving"), "admit it again once it is gone"));
        }
        if !on && self.running_drain(id).is_some() {
            return Err(refused(
                format!("{id} is being drained"),
                advise!("uncordon {id}, which cancels the drain", uncordon = Act::Uncordon(id.clone())),
            ));
        }
        self.set_cordon(id, on);
        Ok(Reply::Accepted)
    }

    pub(super) fn set_cordon(&mut self, id: &NodeId, on: bool) {
        if self.state.nodes.get(id).is_some_and(|record| record.cordoned != on) {
            self.change_node(id, |record| record.cordoned = on);
            self.emit_event(Event::NodeCordoned { node: id.clone(), on });
        }
    }

    pub(super) fn attest_dead(&mut self, id: &NodeId, reason: &str) -> CommandResult {
        let record = self.require_node(id)?;
        // No leader declares itself lost, so a node whose second host leads would otherwise never be settled.
        let is_in_doubt = self.state.second_host(id).is_some();
        if !record.is_lost() && !is_in_doubt {
            return Err(refused(
                format!("{id} is alive: it cannot be attested dead"),
                advise!(
                    "fence {id}, or switch it off and wait until it is lost",
                    fence = Act::Fence(id.clone())
                ),
            ));
        }
        if record.proof().is_some() && !is_in_doubt {
            return Ok(Reply::Unchanged);
        }
        if reason.trim().is_empty() {
            return Err(refused(
                "an attestation needs a reason",
                "say why you are sure, for those who read it later",
            ));
        }
        let lease_epoch = record.lease_epoch;
        self.mark_lost(id, lease_epoch, &["an operator attested that its host is dead".to_owned()])?;
        self.forget_clones(id);
        let reason = truncate_text(reason, limits::TEXT_BYTES);
        let proof = NodeProof::Attested {
            by: self.requester_name(),
            reason: reason.clone(),
            revision: self.state.revision,
        };
        self.set_proof(id, proof);
        self.emit_event(Event::NodeAttested { node: id.clone(), reason });
        Ok(Reply::Accepted)
    }

    pub(super) fn set_proof(&mut self, id: &NodeId, proof: NodeProof) {
        self.change_node(id, |record| {
            if let NodeStanding::Lost { proof: stored_proof, .. } = &mut record.standing {
                *stored_proof = Some(proof);
            }
        });
        self.settle_node(id);
    }

    pub(super) fn leave_cluster(&mut self, id: &NodeId) -> CommandResult {
        let record = self.require_node(id)?;
        if let Some((drain, _)) = self.state.find_failed_leave(id) {
            let max_in_flight = drain.max_in_flight;
            return self.drain_node(id, max_in_flight).map(|_| Reply::Accepted);
        }
        if record.leaving {
            return Ok(Reply::Unchanged);
        }
        let stays =
            |(other, record): (&NodeId, &NodeRecord)| other != id && !record.leaving && !record.is_lost();
        if !self.state.log_keepers().any(stays) {
            let has_agents = self.state.nodes.iter().any(stays);
            let what = if has_agents { "node with a log" } else { "node" };
            let remedy = if self.state.level >= FeatureLevel::V0_13 {
                "let another node join first; to end the cluster and keep its data, run `sudo quorate uninstall` on that host"
            } else {
                "let another node join first, or stop this one"
            };
            return Err(refused(format!("no other {what} would be left alive without {id}"), remedy));
        }
        self.change_node(id, |record| (record.leaving, record.cordoned) = (true, true));
        self.emit_event(Event::NodeLeaving(id.clone()));
        Ok(Reply::Accepted)
    }

    pub(super) fn remove_node(&mut self, id: &NodeId) -> CommandResult {
        let record = self.require_node(id)?;
        if !record.leaving && !record.is_lost() {
            return Err(refused(format!("{id} is alive and not leaving"), format!("let {id} leave first")));
        }
        if !record.is_settled() {
            return Err(refused(
                format!("what runs on {id} is not known since the cluster was recovered"),
                "let it join again, fence it or attest that it is dead",
            ));
        }
        if let Some((slot, claim)) = self.state.claims_on_node(id).next() {
            return Err(refused(
                format!("{id} still holds {slot}@{}", claim.token),
                "drain it, fence it or attest that it is dead",
            ));
        }
        let involves_node = |kind: &OperationKind| match kind {
            OperationKind::Migration(migration) => {
                migration.source == *id || migration.target.as_ref() == Some(id)
            }
            OperationKind::Drain(_) | OperationKind::Rollout(_) | OperationKind::Fence(_) => false,
        };
        let moving =
            self.state.operations.iter().find(|(_, op)| op.ended.is_none() && involves_node(&op.kind));
        if let Some((operation, _)) = moving {
            return Err(refused(
                format!("operation {operation} moves an instance of {id}"),
                format!("cancel operation {operation}, or wait for its end"),
            ));
        }
        self.release_fences(id, &format!("{id} was removed"));
        self.finish_drain_of_removed(id);
        self.state.nodes.remove(id);
        self.state.missed_writes.remove(id);
        self.state.backups.remove(id);
        self.state.clones.remove(id);
        self.emit_event(Event::NodeRemoved(id.clone()));
        self.advance_secret_change();
        Ok(Reply::Accepted)
    }
}

impl State {
    /// The drain of a leaving node and why it failed, unless the node has changed since. Another drain would copy the
    /// same data and fail in the same way, so an operator has to ask for it.
    pub fn find_failed_leave(&self, node: &NodeId) -> Option<(&DrainRecord, &str)> {
        let record = self
            .nodes
            .get(node)
            .filter(|it| it.leaving && !it.is_lost() && self.level >= FeatureLevel::V0_13)?;
        let (operation, drain) =
            self.operations.values().rev().find_map(|operation| match &operation.kind {
                OperationKind::Drain(drain) => (drain.node == *node).then_some((operation, drain)),
                OperationKind::Migration(_) | OperationKind::Rollout(_) | OperationKind::Fence(_) => None,
            })?;
        let OperationResult::Failed(why) = &operation.ended.as_ref()?.result else { return None };
        (operation.changed > record.changed).then_some((drain, why.as_str()))
    }

    /// True if a node's data directory may be used on another host. This is allowed only in a single-node cluster,
    /// where no other node relies on the old host's promises. The operator vouches that nothing runs there.
    pub fn may_node_change_host(&self) -> bool {
        self.nodes.len() == 1 && self.level >= FeatureLevel::V0_3
    }
}

/// Refuses a change between full member, agent and cell, and a cell's promise that is older than the recorded one.
fn check_same_kind(record: &NodeRecord, facts: &NodeFacts) -> Result<(), Rejection> {
    let id = &facts.node;
    if (record.facts.is_agent, record.facts.is_cell()) != (facts.is_agent, facts.is_cell()) {
        let was = if record.keeps_log() { "with a log" } else { "as an agent" };
        return Err(refused(format!("{id} has joined {was}"), format!("let {id} leave first")));
    }
    let made_at = |facts: &NodeFacts| facts.cell_promise().map(|promise| promise.made_at);
    if made_at(facts) < made_at(&record.facts) {
        return Err(refused(format!("a later leader of {id} has spoken"), "look again"));
    }
    Ok(())
}

fn check_lease_epoch(id: &NodeId, record: &NodeRecord, epoch: LeaseEpoch) -> Result<(), Rejection> {
    if record.lease_epoch == epoch {
        return Ok(());
    }
    Err(refused(
        format!("{id} is in lease epoch {}, and this was decided in {epoch}", record.lease_epoch),
        "look again",
    ))
}

fn check_facts(facts: &NodeFacts) -> Result<(), Rejection> {
    let limit = |what: &str, limit: usize| {
        let what = format!("{what} of {}", facts.node);
        Err(Rejection::Limit { what, limit: limit as u64, remedy: "shorten its configuration".into() })
    };
    if facts.fencing.iter().map(Vec::len).sum::<usize>() > limits::FENCE_METHODS {
        return limit("fencing methods", limits::FENCE_METHODS);
    }
    if facts.fencing.iter().any(Vec::is_empty) {
        let because = format!("a fencing level of {} has no method", facts.node);
        return Err(refused(because, "remove that level or give it a method"));
    }
    if codec::encode(&Stored(facts)).len() > limits::FACTS_BYTES {
        return limit("bytes of labels, addresses and methods", limits::FACTS_BYTES);
    }
    Ok(())
}
