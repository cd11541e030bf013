//! Keeps the record of each service's primary. The role is given only while nobody has it, and ends only with the
//! holder's claim, whatever the planner proposes.

use quorate_formats::events::{WRITES_LOST, describe_declined_switchover};
use quorate_model::ids::{ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::primary::{MemberDuty, TERMS_PER_EPOCH};
use quorate_model::spec::ServiceSpec;

use super::{CommandResult, EntryApplier, limits, refused, truncate_text};
use crate::command::{DataChange, PrimaryChange, PrimaryStep};
use crate::event::Severity;
use crate::primaries::{BY_REBUILD, Candidate, PrimaryRecord, RoleHolder, SwitchRequest, SyncRule};
use crate::{Act, Claim, DataChoice, Rejection, Reply, advise, find_address};

impl EntryApplier<'_> {
    pub(super) fn check_primary(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        let name = &spec.name;
        if let Some((why, remedy)) = spec.find_primary_conflict() {
            return Err(refused(format!("{name}: {why}"), remedy));
        }
        // An instance without the key may take writes, so it must never run beside one with the key.
        if spec.has_primary() != self.state.primaries.contains_key(name)
            && self.state.claims_of(name).next().is_some()
        {
            let because = format!("primary cannot be added to or removed from {name} while it runs");
            return Err(refused(
                because,
                advise!("stop it first: {stop} --wait", stop = Act::Stop(name.clone())),
            ));
        }
        Ok(())
    }

    /// A member on an older copy would report a position, although it has lost writes that it had confirmed.
    pub(super) fn check_member_data(&self, slot: &SlotId, change: &DataChange) -> Result<(), Rejection> {
        let has_primary =
            self.state.primaries.get(&slot.service).is_some_and(|record| record.holder.is_some());
        if matches!(change, DataChange::UseCopy { .. }) && has_primary {
            let because = format!("{slot} would take part in elections with outdated data");
            let mut displaced = self.state.data.get(slot).into_iter().flat_map(|data| &data.displaced);
            if displaced.any(|left| left.chosen_by.as_deref() == Some(crate::BY_RESTORE)) {
                let remedy = advise!(
                    "to undo the restore, run `{stop} --wait`, and then choose the earlier copy of every member",
                    stop = Act::Stop(slot.service.clone())
                );
                return Err(refused(because, remedy));
            }
            return Err(refused(
                because,
                advise!("rebuild it from the primary: {empty}", empty = Act::StartEmpty(slot.clone())),
            ));
        }
        Ok(())
    }

    /// Creates or removes the record after a deployment.
    pub(super) fn update_primary_record(&mut self, name: &ServiceName) {
        let Some(service) = self.state.services.get(name).filter(|service| service.spec.has_primary()) else {
            self.state.primaries.remove(name);
            return;
        };
        let first = PrimaryRecord { round: self.state.current_token(), ..PrimaryRecord::default() };
        let mut record = self.state.primaries.get(name).cloned().unwrap_or(first);
        if !record.has_served && record.holder.is_none() {
            record.rules = vec![SyncRule::of_spec(&service.spec, self.state.size_of(&service.spec))];
        }
        self.state.primaries.insert(name.clone(), record);
    }

    /// Begins an election if the claim that has just ended had the role.
    pub(super) fn end_role(&mut self, slot: &SlotId, claim: &Claim) {
        if self.state.role_of(slot, claim).is_none() {
            return;
        }
        let round = self.state.current_token();
        self.state.primaries.update(&slot.service, |record| {
            record.round = round;
            record.previous = record.holder.take();
            record.has_failed |= claim.stop.is_none();
        });
        // The data that a rebuild was about to give up may now be needed.
        for member in super::services::slots_of(self.state, &slot.service) {
            let choice = self.state.data.get(&member).and_then(|data| data.choice.as_ref());
            if choice.is_some_and(|choice| choice.by == BY_REBUILD) {
                let _ = self.keep_current_data(&member);
            }
        }
    }

    /// The lost part of the log may have passed each role on, so none is known after a recovery.
    pub(super) fn recover_primaries(&mut self) {
        let round = self.state.current_token();
        for (name, old) in self.state.primaries.clone().iter() {
            let record = PrimaryRecord {
                round,
                term: old.term,
                rules: old.rules.clone(),
                has_served: old.has_served,
                restored: old.restored.clone(),
                is_recovered: true,
                ..PrimaryRecord::default()
            };
            self.state.primaries.insert(name.clone(), record);
        }
    }

    pub(super) fn change_primary(&mut self, name: &ServiceName, change: &PrimaryChange) -> CommandResult {
        self.require_service(name)?;
        let Some(mut record) = self.state.primaries.get(name).cloned() else {
            let remedy = match change {
                PrimaryChange::RestartMember(_) => {
                    advise!("restart all of its instances: {restart}", restart = Act::Restart(name.clone()))
                }
                _ => "to move an instance, use `quorate migrate INSTANCE`".into(),
            };
            return Err(refused(format!("{name} is not a service with a primary"), remedy));
        };
        let rules = record.rules.clone();
        match change {
            PrimaryChange::Request(request) => {
                let is_there =
                    record.serving().is_some_and(|holder| Some(&holder.node) == request.to.as_ref());
                if is_there && record.request.is_none() && record.handover.is_none() {
                    return Ok(Reply::Unchanged);
                }
                self.check_switch_request(name, &record, request)?;
                self.note_primary(name, Severity::Notice, &format!("a switchover of {name} is requested"));
                record.request = Some(request.clone());
            }
            PrimaryChange::Step(round, step) if *round == record.round => {
                self.take_primary_step(name, &mut record, step)?;
            }
            PrimaryChange::Step(..) => return Err(describe_outdated(name)),
            PrimaryChange::RestartMember(ordinal) => {
                return self.restart_member(&SlotId { service: name.clone(), ordinal: *ordinal });
            }
        }
        if record.rules != rules {
            // The rules decide which slots are wanted.
            self.change_service(name, |_| {});
        }
        self.state.primaries.insert(name.clone(), record);
        Ok(Reply::Accepted)
    }

    /// Stops the member's claim. The planner then grants the slot again, and holds an election if it was the primary.
    fn restart_member(&mut self, slot: &SlotId) -> CommandResult {
        self.check_not_held(&slot.service)?;
        let claim = self.state.slots.get(slot).and_then(|record| record.claims.first());
        let Some(Claim { token, stop, .. }) = claim.cloned() else {
            return Err(refused(
                format!("{slot} is not running"),
                format!("see quorate why {}", slot.service),
            ));
        };
        if stop.is_some() {
            return Ok(Reply::Unchanged);
        }
        if let Some((operation, _)) = self.migration_of(slot) {
            return Err(refused(format!("operation {operation} is moving {slot}"), "wait for it"));
        }
        self.stop_claim(slot, token, "an operator restarts it")?;
        Ok(Reply::Accepted)
    }

    fn check_switch_request(
        &self,
        name: &ServiceName,
        record: &PrimaryRecord,
        request: &SwitchRequest,
    ) -> Result<(), Rejection> {
        self.check_not_held(name)?;
        if self.require_live_service(name)?.wanted_count() == 0 {
            return Err(refused(
                format!("{name} is stopped"),
                advise!("start it: {start}", start = Act::Start(name.clone())),
            ));
        }
        let see_why = format!("see quorate why {name}");
        if self.state.open_recovery().is_some()
            || self.state.claims_of(name).any(|(_, claim)| self.state.predates_recovery(claim))
        {
            return Err(refused(
                format!("the members of {name} have yet to restart after the recovery"),
                see_why,
            ));
        }
        if let Some(node) = &request.to {
            self.require_node(node)?;
            if !self.state.claims_of(name).any(|(_, claim)| claim.node == *node) {
                return Err(refused(format!("no member of {name} runs on {node}"), see_why));
            }
        }
        match &record.holder {
            // The planner stops such a primary, whatever its replicas say, and the election then needs no quorum of them.
            Some(holder) if request.accepts_loss && self.may_retire_at_once(holder) => Ok(()),
            Some(RoleHolder { slot, node, .. }) if request.accepts_loss => {
                let because = format!("{slot} on {node} is the primary until it is proven stopped");
                Err(refused(because, see_why))
            }
            Some(holder) if holder.duty != MemberDuty::Lead || record.handover.is_some() => {
                Err(refused(format!("the primary of {name} is already changing"), "wait for the new primary"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// False if the primary's end has to be proven first. A request made now might take effect hours later.
    fn may_retire_at_once(&self, holder: &RoleHolder) -> bool {
        self.state.level >= FeatureLevel::V0_9
            && self.state.nodes.get(&holder.node).is_some_and(|record| !record.is_lost())
            && self.require_claim(&holder.slot, holder.token).is_ok_and(|claim| claim.stop.is_none())
    }

    fn take_primary_step(
        &mut self,
        name: &ServiceName,
        record: &mut PrimaryRecord,
        step: &PrimaryStep,
    ) -> Result<(), Rejection> {
        let is_serving = record.serving().is_some();
        match (step, &mut record.holder) {
            (PrimaryStep::Choose(candidate), None) => self.give_role(record, candidate)?,
            (PrimaryStep::Complete(MemberDuty::Init), Some(holder)) if holder.duty == MemberDuty::Init => {
                holder.duty = MemberDuty::Promote;
            }
            (PrimaryStep::Complete(MemberDuty::Promote), Some(holder))
                if holder.duty == MemberDuty::Promote =>
            {
                holder.duty = MemberDuty::Lead;
                record.has_served = true;
                record.has_failed = false;
                record.last_served = Some((holder.slot.clone(), record.term));
                let text =
                    format!("{} on {} is the primary, in term {}", holder.slot, holder.node, record.term);
                self.note_primary(name, Severity::Notice, &text);
            }
            (PrimaryStep::Retire(handover, because), Some(holder)) => {
                self.check_not_held(name)?;
                self.stop_claim(&holder.slot, holder.token, because)?;
                record.has_failed = handover.is_none();
                record.handover.clone_from(handover);
                record.request.take_if(|_| handover.is_some());
            }
            (PrimaryStep::Decline(because), _) => {
                record.request = None;
                self.note_primary(name, Severity::Warning, &describe_declined_switchover(name, because));
            }
            (PrimaryStep::Settle, _) if is_serving => record.rules = vec![record.rule()],
            (PrimaryStep::Rebuild(slot, because), Some(holder))
                if is_serving && holder.slot != *slot && self.state.find_chosen_seed(name) != Some(slot) =>
            {
                let choice =
                    DataChoice { copy: None, token: self.state.current_token(), by: BY_REBUILD.to_owned() };
                self.state.data.update(slot, |data| data.choice = Some(choice));
                self.note_primary(
                    name,
                    Severity::Warning,
                    &format!("{slot} will be rebuilt from the primary: {because}"),
                );
            }
            _ => return Err(describe_outdated(name)),
        }
        Ok(())
    }

    fn give_role(&mut self, record: &mut PrimaryRecord, candidate: &Candidate) -> Result<(), Rejection> {
        let Candidate { slot, token, restart, rule, because, .. } = candidate;
        let name = &slot.service;
        self.check_not_held(name)?;
        self.check_all_settled(slot)?;
        let claim = self.require_claim(slot, *token)?;
        let accepts_loss = record.request.as_ref().is_some_and(|request| request.accepts_loss);
        if claim.stop.is_some() || (candidate.needs_init && record.has_served && !accepts_loss) {
            return Err(describe_outdated(name));
        }
        // The planner may have chosen just before an operator put a member on an older copy. The new record would
        // forget that, and the next election would count on writes that this member no longer has.
        if record.restored.is_some() && !accepts_loss && self.state.level >= FeatureLevel::V0_9 {
            return Err(describe_outdated(name));
        }
        // An accepted loss is meant for the data that the member is about to get, so it must not be used up before.
        if self.state.is_going_back(slot, claim) && self.state.level >= FeatureLevel::V0_14 {
            return Err(describe_outdated(name));
        }
        let node = claim.node.clone();
        let spec = self.require_service(name)?.spec_of(claim.version);
        let address = find_address(self.state, spec, &node, self.state.ports_of(slot, *token));
        let (level, loss) = match candidate.may_lose {
            true => (Severity::Warning, WRITES_LOST),
            false => (Severity::Notice, ""),
        };
        self.note_primary(name, level, &format!("{slot} on {node} will be promoted: {because}{loss}"));
        if candidate.may_lose || accepts_loss {
            self.state.doubt_project_databases(Some(name));
        }
        let duty = if candidate.needs_init { MemberDuty::Init } else { MemberDuty::Promote };
        let skipped = self.state.recovery_epoch().0.saturating_sub(1).saturating_mul(TERMS_PER_EPOCH);
        let earlier_rules = record.rules.iter().filter(|earlier| *earlier != rule && !candidate.may_lose);
        *record = PrimaryRecord {
            round: record.round,
            term: record.term.max(candidate.highest_term).max(skipped).saturating_add(1),
            holder: Some(RoleHolder {
                slot: slot.clone(),
                token: *token,
                restart: *restart,
                node,
                address,
                duty,
            }),
            rules: earlier_rules.chain([rule]).copied().collect(),
            has_served: record.has_served || candidate.highest_term > record.term,
            has_failed: record.has_failed,
            // Without synchronous replicas, a primary can acknowledge writes before its promotion is recorded.
            last_served: record
                .last_served
                .clone()
                .filter(|_| record.seed().map_or(rule.sync > 0, |seed| seed == slot)),
            ..PrimaryRecord::default()
        };
        Ok(())
    }

    fn note_primary(&mut self, name: &ServiceName, level: Severity, text: &str) {
        self.emit_note("service", name, level, truncate_text(text, limits::TEXT_BYTES));
    }
}

fn describe_outdated(name: &ServiceName) -> Rejection {
    refused(format!("the primary of {name} has changed since this was decided"), "look again")
}
