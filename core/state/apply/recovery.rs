//! Applies a recovery, in which the cluster continues from an incomplete log. The lost part of the log may have held
//! any grant, stop or proof, so:
//!
//! - State's claims may be wrong. Every node is marked lost, and its claims are rebuilt from its inventory. No
//!   exclusive slot is granted until every node has reported, or was fenced or attested dead.
//! - A node that was proven off may have returned since, so all proofs are discarded.
//! - Guards and storage may have seen higher tokens than State has, so the epoch is raised above every reported token.
//! - A claim without an instance may have ended, and its slot may run elsewhere. Such a claim is never started again.
//! - If two nodes report the same exclusive slot, only the instance with the newest token continues.
//!
//! No rule here relies on how much of the log is left, so any node with a log can force a quorum. A forced quorum keeps
//! the cluster's id, its secret and all of the longest surviving log. A restored cluster has a new id and a new secret.
//!
//! Two cases are left to the operator. A node that joined in the lost part of the log is unknown to State, which cannot
//! wait for it, so its host has to be switched off. And a majority of the old members must never be restarted on their
//! old data, because they cannot detect a recovery whose nodes they cannot reach.

use std::collections::BTreeSet;

use quorate_formats::peer_errors::describe_left_behind;
use quorate_formats::spec::RunDigest;
use quorate_model::ids::{BootId, Epoch, NodeId, Revision, ServiceName, SlotId, Token, Version};
use quorate_model::level::{FeatureLevel, REJOIN_REMEDY};
use quorate_model::spec::Priority;

use super::{CommandResult, EntryApplier, limits, refused, truncate_text};
use crate::command::{Command, FoundSlot, Recovery};
use crate::event::Event;
use crate::{
    Act, Advice, Claim, EndedClaim, Evidence, InventoryStatus, NodeRecord, NodeStanding, OperationKind,
    RecoveryCause, RecoveryRecord, Rejection, Reply, SlotRecord, advise,
};

/// More operations than the lost part of a log can contain.
const OPERATIONS_PER_EPOCH: u64 = 1_000_000;

/// [`REJOIN_REMEDY`] as releases before 0.6 store it in a remembered answer.
const OLD_REJOIN_REMEDY: &str = "stop it, remove `identity` and `raft` from its data_dir (`guard` and `instances` \
                                 stay: what runs is adopted), and let it join again with a new token";

impl EntryApplier<'_> {
    /// Begins a recovery. Every node is marked lost without proof, because the lost log may hold later changes to it.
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
        let what = record.describe_cause();
        let last = record.kept;
        // Limit purges to the known log. The lost part may have created services of the same name, whose data must
        // stay.
        let last_known_token = Token { epoch: self.state.cluster.epoch, revision: last };
        for name in self.state.purges.keys().cloned().collect::<Vec<_>>() {
            self.close_purge(&name, last_known_token);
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
            // A restored cluster has a new secret, and tokens of the old cluster must not give access to it.
            self.state.tokens = Default::default();
            self.state.secret_change = None;
        }
        let revision = self.state.revision;
        let at = self.at;
        for id in self.state.nodes.keys().cloned().collect::<Vec<_>>() {
            // The reason for a fencing may be long past, and its target may be one of the survivors.
            self.release_fences(&id, "the cluster was recovered: fence it anew if it still has to be");
            let is_survivor = survivors.contains(&id);
            self.change_node(&id, |node| {
                if is_survivor {
                    node.recovery_epoch = epoch;
                }
                node.inventory = InventoryStatus::Unheard;
                node.standing = NodeStanding::Lost { revision, at, because: because.clone(), proof: None };
            });
        }
        self.emit_event(Event::Recovered { what, epoch, last, reason });
        self.keep_leaving_survivors(&survivors);
        self.recover_data();
        self.recover_database_versions();
        self.recover_deleted_databases();
        // In the part of the log that is lost, a rotation may have closed the login that is recorded here.
        self.state.doubt_project_databases(None);
        self.lapse_with_recovery();
        self.recover_primaries();
        self.recover_jobs();
        self.recover_delegations();
        self.evict_sessions(|_, _| true);
        match &recovery.founding_node {
            Some(founder) => self.admit_node(founder),
            None => Ok(Reply::Accepted),
        }
    }

    /// Calls off the leave of the survivors if all of them were leaving. Otherwise they would stay cordoned for good,
    /// with no node left to take their instances.
    fn keep_leaving_survivors(&mut self, survivors: &BTreeSet<NodeId>) {
        let is_leaving = |id: &NodeId| self.state.nodes.get(id).is_some_and(|record| record.leaving);
        if self.state.level < FeatureLevel::V0_6 || !survivors.iter().all(is_leaving) {
            return;
        }
        for id in survivors {
            self.change_node(id, |record| record.leaving = false);
            if let Some(drain) = self.running_drain(id) {
                self.cancel_drain(drain);
            }
            self.set_cordon(id, false);
        }
    }

    /// Returns the survivors of a forced quorum, whose data the cluster continues with.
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
                if self.state.level >= FeatureLevel::V0_6 { REJOIN_REMEDY } else { OLD_REJOIN_REMEDY },
            ));
        }
        Ok(())
    }

    /// Says in a refusal how an operator gets a lost node back. Releases before 0.13 store the same words for every node.
    pub(super) fn advise_return(&self, node: &NodeId) -> Advice {
        if self.state.level < FeatureLevel::V0_13 {
            return advise!("{back}", back = Act::BringBack(node.clone()));
        }
        if self.state.level < FeatureLevel::V0_14 {
            return self.state.advise_return_without_clone(node);
        }
        self.state.advise_return(node)
    }

    /// Refuses a founder that takes the name of a node on another host. No evidence could be obtained afterwards about
    /// the instances on that host.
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

    /// Marks a node's inventory as known. Settling the last node ends the recovery.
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
        let adopted = adopted as u32;
        let dropped = dropped as u32;
        self.emit_event(Event::InventoryTaken { node: node.clone(), adopted, dropped });
        // A deleted service may have been waiting for the claims that just ended.
        let services: BTreeSet<ServiceName> = before.iter().map(|slot| slot.service.clone()).collect();
        services.iter().for_each(|service| self.forget_deleted_service(service));
        self.decided_slots.extend(before);
        Ok(Reply::Accepted)
    }

    fn claimed_slots(&self, node: &NodeId) -> BTreeSet<SlotId> {
        self.state.claims_on_node(node).map(|(slot, _)| slot.clone()).collect()
    }

    /// Guards and storage refuse tokens below the highest that they have seen. So new tokens must exceed those of any
    /// lost history, for example after a second restore of the same snapshot.
    fn raise_epoch_above(&mut self, node: &NodeId, highest: Token) {
        if highest >= self.state.current_token() {
            let epoch = Epoch(highest.epoch.0 + 1);
            self.state.cluster.epoch = epoch;
            self.emit_event(Event::EpochRaised { node: node.clone(), epoch });
        }
    }

    /// Creates a claim for an instance that was found running. Returns true if the instance may keep running.
    fn adopt_instance(&mut self, node: &NodeId, boot: &BootId, found: &FoundSlot) -> bool {
        let Some((token, digest)) = found.running else { return false };
        // An instance of an unknown service gets no claim, so the node stops it before rejoining.
        let Some(service) = self.state.services.get(&found.slot.service) else { return false };
        let exclusive = service.exclusive;
        let newest = service.version;
        let known = service.versions.iter().find(|known| known.spec.run_digest() == digest);
        let version = known.map_or(newest, |known| known.version);
        let known = known.is_some();
        let has_lost_ports =
            service.spec_of(version).count_auto_ports() > self.state.ports_of(&found.slot, token).len();
        // A start in the lost part of the log may have got a password that this State lacks. The next one that the cluster
        // generates would lock the instance out.
        let project = service.spec_of(version).uses_database.as_ref();
        let database = project.and_then(|project| self.state.project_databases.get(project));
        let has_lost_password = database
            .is_some_and(|record| record.login.is_none() || self.require_claim(&found.slot, token).is_err());
        let is_for_run = self.state.attempt_of_claim(&found.slot, token).is_some();
        let wanted = (self.state.is_replica(service, &found.slot)
            || self.state.awaits_its_node(service, &found.slot)
            || self.state.is_wanted_spare(&found.slot)
            || is_for_run)
            && known
            && !has_lost_ports
            && !has_lost_password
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
            grace: spec.claim_grace(),
            // If the instance's spec is unknown, assume that it keeps running without a lease.
            critical: !known || spec.priority == Priority::Critical || spec.keep_on_isolation,
        };
        let is_active = self.put_found_claim(&found.slot, claim);
        if known {
            self.adopt_data(&found.slot, version, node, token);
        }
        if !wanted && is_active {
            let because = if known && has_lost_ports {
                "the recovered cluster does not know its automatic ports"
            } else if known && has_lost_password {
                "the recovered cluster may not know the password of its database"
            } else if known {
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

    /// Inserts a claim in token order. An existing claim with the same token is transferred to the node's current disk
    /// and boot. Older claims of the same node and boot are ended, because a guard runs one instance of a slot at a
    /// time. Returns true if the claim has no stop order.
    fn put_found_claim(&mut self, slot: &SlotId, claim: Claim) -> bool {
        if !self.state.slots.contains_key(slot) {
            self.state.slots.insert(slot.clone(), SlotRecord::default());
        }
        let token = claim.token;
        let node = claim.node.clone();
        let boot = claim.boot.clone();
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
        let mut is_active = true;
        self.change_slot(slot, |record| match record.claims.iter_mut().find(|other| other.token == token) {
            Some(known) => {
                is_active = known.stop.is_none();
                (known.node, known.raft_id, known.machine) = (claim.node, claim.raft_id, claim.machine);
                (known.boot, known.lease_epoch) = (claim.boot, claim.lease_epoch);
            }
            None => {
                record.claims.push(claim);
                record.claims.sort_by_key(|claim| claim.token);
            }
        });
        self.decided_slots.insert(slot.clone());
        is_active
    }

    /// If several nodes run the same exclusive slot, the newest grant continues, because storage that checks tokens
    /// accepts only its writes. The other instances are ordered to stop, and an event reports the double run.
    fn stop_older_duplicates(&mut self, slot: &SlotId) {
        let is_reported = |claim: &&Claim| {
            let has_inventory = |node: &NodeId| {
                self.state.nodes.get(node).is_some_and(|record| record.inventory != InventoryStatus::Unheard)
            };
            claim.stop.is_none() && has_inventory(&claim.node)
        };
        let claims = self.state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
        let mut running: Vec<(NodeId, Token)> =
            claims.filter(is_reported).map(|claim| (claim.node.clone(), claim.token)).collect();
        running.sort_by_key(|(_, token)| *token);
        let Some(keeps) = running.pop().filter(|_| !running.is_empty()) else { return };
        for (_, token) in &running {
            let because = format!("{slot} runs on {} too, by a newer grant", keeps.0);
            self.order_stop(slot, *token, &because);
        }
        self.emit_event(Event::RanTwice { slot: slot.clone(), keeps, stops: running });
    }

    /// Begins a rollout to replace adopted instances of an older version, unless one is running.
    fn replace_older_versions(&mut self, name: &ServiceName, newest: Version) {
        let running = self.running_operations(|kind| {
            matches!(kind, OperationKind::Rollout(rollout) if rollout.service == *name && rollout.version == newest)
        });
        if running.is_empty() {
            // At the limit of operations, the older instances stay until the next deploy replaces them.
            drop(self.begin_rollout(name, newest));
        }
    }

    /// Ends or stops the node's claims that have no running instance. Such a claim may have ended in the lost log, and
    /// its slot may run elsewhere by now. So the claim is never restarted; the slot gets a new grant instead.
    fn drop_idle_claims(&mut self, node: &NodeId, boot: &BootId, found: &[FoundSlot]) -> usize {
        let find_report = |slot: &SlotId| found.iter().find(|found| found.slot == *slot);
        let running_token =
            |slot: &SlotId| find_report(slot).and_then(|found| found.running).map(|(token, _)| token);
        // Claims of an earlier boot end by the usual reboot evidence.
        let idle: Vec<(SlotId, Token, bool)> = self
            .state
            .claims_on_node(node)
            .filter(|(slot, claim)| claim.boot == *boot && running_token(slot) != Some(claim.token))
            .map(|(slot, claim)| (slot.clone(), claim.token, claim.stop.is_some()))
            .collect();
        for (slot, token, stopping) in &idle {
            let highest = find_report(slot).map_or_else(Token::default, |found| found.highest_token);
            // A keeper's claim outlasts the containers that write to its volumes, so the planner has to end it.
            let has_writer = self.state.level >= FeatureLevel::V0_13
                && self
                    .state
                    .list_volume_writers(&slot.service)
                    .into_iter()
                    .any(|it| running_token(it).is_some());
            if highest > *token && running_token(slot).map_or(!has_writer, |running| running > *token) {
                self.end_superseded_claim(slot, *token, highest);
            } else if !stopping {
                self.order_stop(slot, *token, "nothing of it ran when the cluster was recovered");
            }
        }
        idle.len()
    }

    /// Ends a claim whose node has since accepted a higher token for the slot, so that nothing can start under the
    /// claim.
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
