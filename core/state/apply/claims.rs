//! Grants, stops and ends claims. These rules keep an exclusive slot from running twice, even if the planner is wrong
//! or its proposal is stale.
//!
//! - Any claim may have a running instance, so an exclusive slot is granted only while it has no claim at all. A stop
//!   order does not remove a claim; only evidence does, and `check_evidence` checks that against committed State.
//! - A grant may be committed after its node was lost or has rebooted. So a grant names the boot and lease epoch that
//!   the planner saw, and is refused if either has changed.
//! - All commands of one log entry share a token, so a slot gets at most one grant or stop per entry.
//! - After a recovery, State may lack claims. No exclusive slot is granted until every node is settled.

use quorate_model::ids::{NodeId, OperationId, SlotId, Token};
use quorate_model::job::Runner;
use quorate_model::spec::Priority;

use super::{CommandResult, EntryApplier, limits, not_found, refused, truncate_text};
use crate::command::Command;
use crate::event::Event;
use crate::{
    Claim, EndedClaim, Evidence, MigrationPhase, NodeProof, NodeRecord, Rejection, Reply, ServiceRecord,
    SlotRecord, StopOrder,
};

impl EntryApplier<'_> {
    pub(super) fn grant_slot(&mut self, command: &Command) -> CommandResult {
        let Command::Grant { slot, node, boot, lease_epoch, version, operation, because } = command else {
            return Err(refused("this is no grant", "report this as a defect"));
        };
        let service = self.require_service(&slot.service)?;
        let returning = self.check_migration_grant(slot, node, *operation)?;
        let refuse = |because: String, remedy: &str| Err(refused(because, remedy));
        let is_for_run = service.is_job() && self.state.is_slot_wanted(slot);
        if !self.state.is_replica(service, slot)
            && !is_for_run
            && !returning
            && !self.state.is_wanted_spare(slot)
        {
            return refuse(format!("{slot} is not wanted"), "look again");
        }
        if let Some(run) = self.state.finished_run(slot) {
            return refuse(
                format!("{slot} has finished on {}: it {}", run.node, run.end),
                "restart the service",
            );
        }
        let known = service.versions.iter().any(|known| known.version == *version);
        let is_outdated = *version != service.version && self.state.kept_version(slot) != Some(*version);
        if !known || (is_outdated && operation.is_none()) {
            return refuse(
                format!("{slot} is wanted in version {}, not {version}", service.version),
                "look again",
            );
        }
        let record = self.require_node(node)?;
        if record.is_lost() || record.lease_epoch != *lease_epoch || &record.boot != boot {
            return refuse(
                format!("{node} is not alive in lease epoch {lease_epoch} of that boot"),
                "look again",
            );
        }
        if record.witness {
            return refuse(format!("{node} is a witness and hosts nothing"), "choose another node");
        }
        if record.cordoned
            && !returning
            && !self.state.is_member_needed_on(slot, node)
            && !service.spec.is_on_every_node()
        {
            return refuse(format!("{node} is cordoned"), "choose another node, or uncordon it");
        }
        self.check_slot_is_free(slot, node, service)?;
        self.check_partner_slot(slot, node)?;
        self.check_membership(service, *version)?;
        if operation.is_none() {
            self.check_release_turn(slot, *version)?;
            if let Some(wait) = self.state.find_database_wait(service.spec_of(*version)) {
                return refuse(format!("{slot} cannot start: {wait}"), "look again");
            }
        }
        let is_newest = *version == service.version;
        if service.exclusive {
            self.check_all_settled(slot)?;
        }
        let pending = self.check_data_for_grant(slot, *version, node, *operation)?;
        let spec = service.spec_of(*version);
        self.check_addresses_are_free(slot, spec)?;
        let ports = self.state.draw_ports(slot, spec, node)?;
        let claim = Claim {
            token: self.state.current_token(),
            node: node.clone(),
            raft_id: record.raft_id,
            machine: record.machine.clone(),
            boot: boot.clone(),
            lease_epoch: *lease_epoch,
            version: *version,
            granted_at: self.at,
            because: truncate_text(because, limits::TEXT_BYTES),
            operation: *operation,
            since: self.state.revision,
            stop: None,
            grace: spec.claim_grace(),
            critical: spec.priority == Priority::Critical || spec.keep_on_isolation,
        };
        if let Some((key, _, shard)) = self.state.run_in_slot(slot) {
            self.begin_attempt(&key.clone(), shard, Runner::Node(node.clone()))?;
        }
        let reply = self.put_claim(slot, claim);
        self.note_trial_grant(slot, node, *version);
        self.change_member(&slot.service, |change| change.has_started |= is_newest);
        self.update_address_holder(&slot.service);
        self.state.record_ports(slot, ports);
        if pending.is_some() {
            self.set_pending_data(slot, pending);
        }
        if is_outdated && self.state.held_job_version(&slot.service).is_none() {
            self.begin_missed_rollout(&slot.service);
        } else if self.state.has_finished_once(slot) && self.is_unpromoted(&slot.service) {
            // The next recorded end will overwrite the finished run, so remember this slot as a canary.
            self.state.rollouts.update(&slot.service, |progress| progress.canaries.insert(slot.ordinal));
        }
        Ok(reply)
    }

    fn put_claim(&mut self, slot: &SlotId, claim: Claim) -> Reply {
        let token = claim.token;
        let operation = claim.operation;
        let event = Event::Granted {
            slot: slot.clone(),
            node: claim.node.clone(),
            token,
            because: claim.because.clone(),
        };
        if !self.state.slots.contains_key(slot) {
            self.state.slots.insert(slot.clone(), SlotRecord::default());
        }
        self.change_slot(slot, |record| record.claims.push(claim));
        self.decided_slots.insert(slot.clone());
        if let Some(operation) = operation {
            self.change_migration(operation, |migration| migration.granted = Some(token));
        }
        self.emit_event(event);
        Reply::Token(token)
    }

    /// An exclusive slot may have at most one claim. Other slots may keep old claims that are stopping or on lost
    /// nodes.
    fn check_slot_is_free(
        &self,
        slot: &SlotId,
        node: &NodeId,
        service: &ServiceRecord,
    ) -> Result<(), Rejection> {
        if self.decided_slots.contains(slot) {
            return Err(refused(format!("{slot} was decided on in this entry already"), "look again"));
        }
        let claims = self.state.slots.get(slot).map_or(&[][..], |record| &record.claims);
        let in_the_way = |claim: &&Claim| {
            let lost = self.state.nodes.get(&claim.node).is_none_or(NodeRecord::is_lost);
            service.exclusive || &claim.node == node || (claim.stop.is_none() && !lost)
        };
        if let Some(claim) = claims.iter().find(in_the_way) {
            return Err(refused(
                format!("{slot} is still claimed by {} as {}", claim.node, claim.token),
                "that claim ends by evidence first",
            ));
        }
        if let Some(doubled) = self.state.slots.find_doubled(&slot.service).filter(|_| service.exclusive) {
            return Err(refused(
                format!("{} became exclusive while {doubled} still has several copies", slot.service),
                "each of its slots comes down to one copy first",
            ));
        }
        Ok(())
    }

    /// Refuses a grant that conflicts with the slot's migration. Returns true if the grant returns the slot to the
    /// source, or gives it to the target that already holds the live-migrated machine.
    fn check_migration_grant(
        &self,
        slot: &SlotId,
        node: &NodeId,
        operation: Option<OperationId>,
    ) -> Result<bool, Rejection> {
        let Some((active, migration)) = self.migration_of(slot) else {
            return match operation {
                None => Ok(false),
                Some(operation) => {
                    Err(refused(format!("operation {operation} does not move {slot}"), "look again"))
                }
            };
        };
        let refuse = |because: String| Err(refused(because, "look again"));
        let past_stop = matches!(
            migration.phase,
            MigrationPhase::Switchover | MigrationPhase::Verifying | MigrationPhase::RollingBack
        );
        if operation.is_none() {
            let because = format!("operation {active} moves {slot} and grants it itself");
            return if past_stop { refuse(because) } else { Ok(false) };
        }
        if operation != Some(active) {
            return refuse(format!("operation {active} moves {slot}, no other"));
        }
        if migration.next_holder() != Some(node) || migration.moves_only_data() {
            return refuse(format!(
                "operation {active} is {} and grants {node} nothing",
                migration.phase.name()
            ));
        }
        if migration.phase == MigrationPhase::RollingBack {
            return Ok(true);
        }
        // Exactly one pass means that the final copy is missing. No pass means that there was no state at the stop,
        // whatever the spec says now. A live migration needs only one pass.
        let complete = migration.live.is_some() || migration.passes != 1;
        let is_source_alive = self.state.nodes.get(&migration.source).is_some_and(|source| !source.is_lost());
        if !complete && is_source_alive {
            return refuse(format!("the state of {slot} is not copied since its stop"));
        }
        Ok(migration.has_left_source())
    }

    pub(super) fn stop_claim(&mut self, slot: &SlotId, token: Token, because: &str) -> CommandResult {
        let claim = self.require_claim(slot, token)?;
        if let Some(stop) = &claim.stop {
            return Ok(Reply::Token(stop.token));
        }
        if self.decided_slots.contains(slot) {
            return Err(refused(format!("{slot} was decided on in this entry already"), "look again"));
        }
        Ok(Reply::Token(self.order_stop(slot, token, because)))
    }

    /// Orders a claim to stop, under this entry's token.
    pub(super) fn order_stop(&mut self, slot: &SlotId, token: Token, because: &str) -> Token {
        let stop = StopOrder {
            token: self.state.current_token(),
            because: truncate_text(because, limits::TEXT_BYTES),
        };
        let because = stop.because.clone();
        let mut node = None;
        self.change_slot(slot, |record| {
            if let Some(claim) = record.claims.iter_mut().find(|claim| claim.token == token) {
                node = Some(claim.node.clone());
                claim.stop = Some(stop);
            }
        });
        self.decided_slots.insert(slot.clone());
        if let Some(node) = node {
            self.emit_event(Event::StopOrdered { slot: slot.clone(), node, because });
        }
        self.state.current_token()
    }

    pub(super) fn end_claim(&mut self, slot: &SlotId, token: Token, evidence: &Evidence) -> CommandResult {
        let claim = self.require_claim(slot, token)?.clone();
        self.check_evidence(slot, &claim, evidence)?;
        let ended = EndedClaim {
            token,
            node: claim.node.clone(),
            raft_id: claim.raft_id,
            evidence: evidence.clone(),
            revision: self.state.revision,
        };
        self.change_slot(slot, |record| {
            record.claims.retain(|claim| claim.token != token);
            record.last_ended = Some(ended);
        });
        self.emit_event(Event::ClaimEnded {
            slot: slot.clone(),
            node: claim.node.clone(),
            token,
            evidence: evidence.clone(),
        });
        self.abandon_pending_data(slot, token);
        self.end_role(slot, &claim);
        self.end_attempt_of_claim(slot, &claim, evidence);
        self.update_slot_pair(&slot.service);
        self.update_address_holder(&slot.service);
        self.forget_deleted_service(&slot.service);
        Ok(Reply::Accepted)
    }

    /// Checks evidence against committed State. A proof counts only if it is newer than the claim, and silence only
    /// while the node is still lost in the lease epoch in which the leader measured the silence.
    fn check_evidence(&self, slot: &SlotId, claim: &Claim, evidence: &Evidence) -> Result<(), Rejection> {
        let node = &claim.node;
        let record = self.require_node(node)?;
        let refuse = |because: String| Err(refused(because, "the claim stays until evidence ends it"));
        match evidence {
            Evidence::StopAcknowledged { stop } => match &claim.stop {
                Some(order) if *stop >= order.token => Ok(()),
                Some(order) => {
                    refuse(format!("{node} acknowledged {stop}, but the stop of {slot} is {}", order.token))
                }
                None => refuse(format!("{slot}@{} was not told to stop", claim.token)),
            },
            Evidence::Fenced { operation } => match record.proof() {
                Some(NodeProof::Fenced { operation: proven, revision })
                    if proven == operation && *revision > claim.since =>
                {
                    Ok(())
                }
                _ => refuse(format!("{node} is not proven off by operation {operation}")),
            },
            Evidence::Attested { revision } => match record.proof() {
                Some(NodeProof::Attested { revision: proven, .. })
                    if proven == revision && *revision > claim.since =>
                {
                    Ok(())
                }
                _ => refuse(format!("nobody attested at revision {revision} that {node} is dead")),
            },
            Evidence::Rebooted { boot } => {
                let same_host = claim.machine == record.machine && !self.state.doubts_reboots(node);
                if same_host && &record.boot == boot && *boot != claim.boot {
                    Ok(())
                } else {
                    refuse(format!(
                        "the host of {slot}@{} is not known to be back in boot {boot}",
                        claim.token
                    ))
                }
            }
            Evidence::Silence { lease_epoch, waited } => {
                if !record.is_lost() || record.lease_epoch != *lease_epoch || claim.lease_epoch > *lease_epoch
                {
                    return refuse(format!("{node} is not lost in lease epoch {lease_epoch}"));
                }
                if !record.is_settled() {
                    return refuse(format!(
                        "{node} was not heard since a recovery: its silence proves nothing"
                    ));
                }
                if !self.state.cluster.settings.autonomous_shutdown {
                    return refuse(
                        "split_brain.autonomous_shutdown is off: silence proves nothing".to_owned(),
                    );
                }
                if !record.facts.armed || !record.facts.silence_counts {
                    return refuse(format!("{node} is not armed: its silence proves nothing"));
                }
                if claim.critical {
                    return refuse(format!("{slot} is critical and keeps running without a lease"));
                }
                let needed = record.least_silence_wait(record.held, claim);
                if *waited < needed {
                    return refuse(format!(
                        "{node} was silent for {} of the {} needed",
                        waited.format_rounded(),
                        needed.format_rounded()
                    ));
                }
                Ok(())
            }
        }
    }

    pub(super) fn require_claim(&self, slot: &SlotId, token: Token) -> Result<&Claim, Rejection> {
        let record = self.state.slots.get(slot).ok_or_else(|| not_found("slot", slot))?;
        let claim = record.claims.iter().find(|claim| claim.token == token);
        claim.ok_or_else(|| not_found("claim", format!("{slot}@{token}")))
    }

    pub(super) fn change_slot(&mut self, slot: &SlotId, change: impl FnOnce(&mut SlotRecord)) {
        let revision = self.state.revision;
        self.state.slots.update(slot, |record| {
            change(record);
            record.changed = revision;
        });
        self.state.release_ports(slot);
        self.forget_ended_patience(slot);
    }

    /// True if the claim's version has a state folder. Uses the current spec if the claim has ended.
    pub(super) fn has_state(&self, slot: &SlotId, token: Token) -> bool {
        let Some(service) = self.state.services.get(&slot.service) else { return false };
        let spec = match self.require_claim(slot, token) {
            Ok(claim) => service.spec_of(claim.version),
            Err(_) => &service.spec,
        };
        spec.state.dir.is_some()
    }
}
