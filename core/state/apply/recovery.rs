//! Continues from incomplete data: a higher epoch, every node to be heard again, and claims made again from what the
//! nodes report. Until every node is accounted for nothing exclusive is granted.

use std::collections::BTreeSet;

use super::{CommandResult, EntryApplier, limits, refused, truncate_text};
use crate::command::{Command, FoundSlot, Recovery};
use crate::event::Event;
use crate::ids::{BootId, Epoch, NodeId, Revision, ServiceName, SlotId, Token, Version};
use crate::spec::Priority;
use crate::state::{
    Claim, EndedClaim, Evidence, InventoryStatus, NodeRecord, NodeStanding, OperationKind, REJOIN_REMEDY,
    RecoveryCause, RecoveryRecord, Rejection, Reply, SlotRecord, describe_left_behind,
};

/// More than can be in the lost part of a log.
const OPERATIONS_PER_EPOCH: u64 = 1_000_000;

impl EntryApplier<'_> {
    /// Every node is lost, with nothing proven of it: what happened to it since may be among what is gone.
    pub(super) fn recover_cluster(&mut self, recovery: &Recovery) -> CommandResult {
        let reason = truncate_text(recovery.reason.trim(), limits::TEXT_BYTES);
        if reason.is_empty() {
            return Err(refused("a recovery needs a reason", "say why, for those who read it later"));
        }
        if let Some(founder) = &recovery.founding_node {
            self.check_founder(founder)?;
        }
        let survivors = self.check_survivors(&recovery.cause)?;
        let epoch = Epoch(self.state.cluster.epoch.max(recovery.latest_epoch).0 + 1);
        let record = RecoveryRecord {
            cause: recovery.cause.clone(),
            epoch,
            kept: Revision(recovery.last_revision.0.min(self.state.revision.0.saturating_sub(1))),
            begun: self.state.revision,
            at: self.at,
            by: self.requester_name(),
            reason: reason.clone(),
            open: true,
        };
        let (what, last) = (record.describe_cause(), record.kept);
        // Services that came after it may be among what is gone, and their data are on the nodes.
        let known = Token { epoch: self.state.cluster.epoch, revision: last };
        for name in self.state.purges.keys().cloned().collect::<Vec<_>>() {
            self.close_purge(&name, known);
        }
        let because = vec![format!("the cluster was {what}: it has to be heard again")];
        let cluster = &mut self.state.cluster;
        if recovery.skips_operation_numbers {
            cluster.next_operation += OPERATIONS_PER_EPOCH * (epoch.0 - cluster.epoch.0);
        }
        cluster.epoch = epoch;
        cluster.recovery = Some(record);
        if let Some(id) = &recovery.new_cluster_id {
            cluster.id = id.clone();
            // It has a new secret, and whoever may call the old cluster was given no access to this one.
            self.state.tokens = Default::default();
            self.state.secret_change = None;
        }
        let (revision, at) = (self.state.revision, self.at);
        for id in self.state.nodes.keys().cloned().collect::<Vec<_>>() {
            // What it was asked for in may be long past, and it may be one of those who go on.
            self.release_fences(&id, "the cluster was recovered: fence it anew if it still has to be");
            let goes_on = survivors.contains(&id);
            self.change_node(&id, |node| {
                if goes_on {
                    node.recovery_epoch = epoch;
                }
                node.inventory = InventoryStatus::Unheard;
                node.standing = NodeStanding::Lost { revision, at, because: because.clone(), proof: None };
            });
        }
        self.emit_event(Event::Recovered { what, epoch, last, reason });
        self.recover_data();
        self.recover_jobs();
        self.recover_delegations();
        self.evict_sessions(|_, _| true);
        match &recovery.founding_node {
            Some(founder) => self.admit_node(founder),
            None => Ok(Reply::Accepted),
        }
    }

    /// Those whose data the cluster goes on with.
    fn check_survivors(&self, cause: &RecoveryCause) -> Result<BTreeSet<NodeId>, Rejection> {
        let RecoveryCause::ForcedQuorum { survivors } = cause else { return Ok(BTreeSet::new()) };
        if survivors.is_empty() {
            return Err(refused("nobody would go on", "name the nodes that are left"));
        }
        for id in survivors {
            let record = self.require_node(id)?;
            self.check_not_left_behind(id, record)?;
        }
        Ok(survivors.iter().cloned().collect())
    }

    /// Refuses a node that a recovery left behind, until it has joined again as a new node.
    pub(super) fn check_not_left_behind(&self, id: &NodeId, record: &NodeRecord) -> Result<(), Rejection> {
        if self.state.is_left_behind(record) {
            return Err(refused(
                describe_left_behind(id, record.recovery_epoch, self.state.recovery_epoch()),
                REJOIN_REMEDY,
            ));
        }
        Ok(())
    }

    /// Nothing of it is to run: what the old disk's node may still run could not be proven any more.
    fn check_founder(&self, founder: &crate::command::NodeAdmission) -> Result<(), Rejection> {
        let id = &founder.facts.node;
        match self.state.nodes.get(id) {
            Some(known) if known.machine != founder.machine => Err(refused(
                format!("{id} was another host, and what runs there is not known"),
                format!("restore on the host of {id}, or give this node another name (node_id)"),
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Nothing exclusive is granted while it is not known what runs on some node.
    pub(super) fn check_all_settled(&self, slot: &SlotId) -> Result<(), Rejection> {
        let Some((node, _)) = self.state.unsettled_nodes().next() else { return Ok(()) };
        Err(refused(
            format!(
                "what runs on {node} is not known since the cluster was recovered, and {slot} is exclusive"
            ),
            format!("let {node} be heard, fence it or attest that it is dead"),
        ))
    }

    /// It is known what runs on this node. The last one ends the recovery.
    pub(super) fn settle_node(&mut self, id: &NodeId) {
        if self.state.nodes.get(id).is_some_and(|record| !record.is_settled()) {
            self.change_node(id, |record| record.inventory = InventoryStatus::Settled);
        }
        self.end_recovery_if_settled();
    }

    pub(super) fn end_recovery_if_settled(&mut self) {
        if self.state.unsettled_nodes().next().is_some() {
            return;
        }
        if let Some(recovery) = self.state.cluster.recovery.as_mut().filter(|recovery| recovery.open) {
            recovery.open = false;
            self.emit_event(Event::RecoveryOver);
        }
    }

    pub(super) fn take_inventory(&mut self, command: &Command) -> CommandResult {
        let Command::TakeInventory {
            node,
            boot,
            recovery_revision: recovery,
            highest_token: highest,
            slots: found,
        } = command
        else {
            return Err(refused("this is no inventory", "report this as a defect"));
        };
        if self.state.open_recovery().is_none_or(|open| open.begun != *recovery) {
            return Err(refused(format!("no recovery of revision {recovery} is open"), "look again"));
        }
        let record = self.require_node(node)?;
        self.check_not_left_behind(node, record)?;
        if boot.0.is_empty() {
            return Err(refused(format!("node {node} does not say its boot"), "upgrade that node"));
        }
        if record.inventory != InventoryStatus::Unheard {
            return Ok(Reply::Unchanged);
        }
        self.raise_epoch_above(node, *highest);
        self.change_node(node, |record| record.inventory = InventoryStatus::Taken);
        let before = self.claimed_slots(node);
        let dropped = self.drop_idle_claims(node, boot, found);
        let adopted = found.iter().filter(|found| self.adopt_instance(node, boot, found)).count();
        let (adopted, dropped) = (adopted as u32, dropped as u32);
        self.emit_event(Event::InventoryTaken { node: node.clone(), adopted, dropped });
        // What ended just now may have been the last that a deleted service waited for.
        let services: BTreeSet<ServiceName> = before.iter().map(|slot| slot.service.clone()).collect();
        services.iter().for_each(|service| self.forget_deleted_service(service));
        self.decided_slots.extend(before);
        Ok(Reply::Accepted)
    }

    fn claimed_slots(&self, node: &NodeId) -> BTreeSet<SlotId> {
        self.state.claims_on_node(node).map(|(slot, _)| slot.clone()).collect()
    }

    /// Guards and storage keep the highest token they saw: every new one must be above those of a history that
    /// is gone, such as after a second restore of the same snapshot.
    fn raise_epoch_above(&mut self, node: &NodeId, highest: Token) {
        if highest >= self.state.current_token() {
            let epoch = Epoch(highest.epoch.0 + 1);
            self.state.cluster.epoch = epoch;
            self.emit_event(Event::EpochRaised { node: node.clone(), epoch });
        }
    }

    /// Gives an instance that runs a claim again. True if it may run on.
    fn adopt_instance(&mut self, node: &NodeId, boot: &BootId, found: &FoundSlot) -> bool {
        let Some((token, digest)) = found.running else { return false };
        // What no service asks for any more the node stops before it is let back in.
        let Some(service) = self.state.services.get(&found.slot.service) else { return false };
        let (exclusive, newest) = (service.exclusive, service.version);
        let known = service.versions.iter().find(|known| known.spec.run_digest() == digest);
        let version = known.map_or(newest, |known| known.version);
        let known = known.is_some();
        let is_for_run = self.state.attempt_of_claim(&found.slot, token).is_some();
        let wanted = (found.slot.ordinal < service.wanted_count() || is_for_run)
            && known
            && found.highest_token <= token;
        let spec = service.spec_of(version).clone();
        let Some(record) = self.state.nodes.get(node).cloned() else { return false };
        let claim = Claim {
            token,
            node: node.clone(),
            raft_id: record.raft_id,
            machine: record.machine,
            boot: boot.clone(),
            lease_epoch: record.lease_epoch,
            version,
            granted_at: self.at,
            because: "found running after the cluster was recovered".to_owned(),
            operation: None,
            since: self.state.revision,
            stop: None,
            grace: spec.isolation_grace(),
            // If nobody knows the spec of an instance, the worst is assumed.
            critical: !known || spec.priority == Priority::Critical || spec.keep_on_isolation,
        };
        let stands = self.put_found_claim(&found.slot, claim);
        if known {
            self.adopt_data(&found.slot, version, node, token);
        }
        if !wanted && stands {
            let because = if known {
                "it is not wanted, or was told to stop already"
            } else {
                "it was started by a spec that the recovered cluster does not know"
            };
            self.order_stop(&found.slot, token, because);
        }
        if exclusive {
            self.stop_older_duplicates(&found.slot);
        }
        if wanted && !is_for_run && version != newest {
            self.replace_older_versions(&found.slot.service, newest);
        }
        wanted && self.require_claim(&found.slot, token).is_ok_and(|claim| claim.stop.is_none())
    }

    /// Puts a claim in the order of its token; the same one again only changes hands to the node's new disk.
    /// Older ones of the same node and boot are over: its guard runs one instance of a slot at a time. Was it
    /// not told to stop yet?
    fn put_found_claim(&mut self, slot: &SlotId, claim: Claim) -> bool {
        if !self.state.slots.contains_key(slot) {
            self.state.slots.insert(slot.clone(), SlotRecord::default());
        }
        let (token, node, boot) = (claim.token, claim.node.clone(), claim.boot.clone());
        let older: Vec<Token> = self
            .state
            .slots
            .get(slot)
            .into_iter()
            .flat_map(|record| &record.claims)
            .filter(|other| other.node == node && other.boot == boot && other.token < token)
            .map(|other| other.token)
            .collect();
        for older in older {
            self.end_superseded_claim(slot, older, token);
        }
        let mut stands = true;
        self.change_slot(slot, |record| match record.claims.iter_mut().find(|other| other.token == token) {
            Some(known) => {
                stands = known.stop.is_none();
                (known.node, known.raft_id, known.machine) = (claim.node, claim.raft_id, claim.machine);
                (known.boot, known.lease_epoch) = (claim.boot, claim.lease_epoch);
            }
            None => {
                record.claims.push(claim);
                record.claims.sort_by_key(|claim| claim.token);
            }
        });
        self.decided_slots.insert(slot.clone());
        stands
    }

    /// Of several nodes that run the same exclusive slot, the one with the newest grant continues, because storage that
    /// checks tokens accepts no other's writes. The others are told to stop, and an event reports it.
    fn stop_older_duplicates(&mut self, slot: &SlotId) {
        let told = |claim: &&Claim| {
            let heard = |node: &NodeId| {
                self.state.nodes.get(node).is_some_and(|record| record.inventory != InventoryStatus::Unheard)
            };
            claim.stop.is_none() && heard(&claim.node)
        };
        let claims = self.state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
        let mut running: Vec<(NodeId, Token)> =
            claims.filter(told).map(|claim| (claim.node.clone(), claim.token)).collect();
        running.sort_by_key(|(_, token)| *token);
        let Some(keeps) = running.pop().filter(|_| !running.is_empty()) else { return };
        for (_, token) in &running {
            let because = format!("{slot} runs on {} too, by a newer grant", keeps.0);
            self.order_stop(slot, *token, &because);
        }
        self.emit_event(Event::RanTwice { slot: slot.clone(), keeps, stops: running });
    }

    /// Instances of an older version that run on are replaced as any rollout would.
    fn replace_older_versions(&mut self, name: &ServiceName, newest: Version) {
        let under_way = self.running_operations(|kind| {
            matches!(kind, OperationKind::Rollout(rollout) if rollout.service == *name && rollout.version == newest)
        });
        if under_way.is_empty() {
            // Too many operations at once: the older instances stay, and the next deploy replaces them.
            drop(self.begin_rollout(name, newest));
        }
    }

    /// Claims of a node under which nothing runs there: they may have ended in what is gone, and the slot may
    /// run elsewhere by now. So none of them is started again: it ends, and the slot is granted again.
    fn drop_idle_claims(&mut self, node: &NodeId, boot: &BootId, found: &[FoundSlot]) -> usize {
        let told = |slot: &SlotId| found.iter().find(|found| found.slot == *slot);
        let runs = |slot: &SlotId| told(slot).and_then(|found| found.running).map(|(token, _)| token);
        // Those of an earlier boot end by the new boot, as always.
        let idle: Vec<(SlotId, Token, bool)> = self
            .state
            .claims_on_node(node)
            .filter(|(slot, claim)| claim.boot == *boot && runs(slot) != Some(claim.token))
            .map(|(slot, claim)| (slot.clone(), claim.token, claim.stop.is_some()))
            .collect();
        for (slot, token, stopping) in &idle {
            let highest = told(slot).map_or_else(Token::default, |found| found.highest_token);
            if highest > *token && runs(slot).is_none_or(|running| running > *token) {
                self.end_superseded_claim(slot, *token, highest);
            } else if !stopping {
                self.order_stop(slot, *token, "nothing of it ran when the cluster was recovered");
            }
        }
        idle.len()
    }

    /// Its own node has accepted a higher token for the slot since: nothing can run under this one again.
    fn end_superseded_claim(&mut self, slot: &SlotId, token: Token, by: Token) {
        let revision = self.state.revision;
        let evidence = Evidence::StopAcknowledged { stop: by };
        let mut node = None;
        self.change_slot(slot, |record| {
            let Some(at) = record.claims.iter().position(|claim| claim.token == token) else { return };
            let claim = record.claims.remove(at);
            node = Some(claim.node.clone());
            record.last_ended = Some(EndedClaim {
                token,
                node: claim.node,
                raft_id: claim.raft_id,
                evidence: evidence.clone(),
                revision,
            });
        });
        if let Some(node) = node {
            self.emit_event(Event::ClaimEnded { slot: slot.clone(), node, token, evidence });
        }
        if let Some((attempt, _)) = self.state.attempt_of_claim(slot, token) {
            self.lose_attempt(&attempt, "it had ended when the cluster was recovered".to_owned());
        }
    }
}
