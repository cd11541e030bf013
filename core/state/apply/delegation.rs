//! Starts and stops the instances that a cell runs for its parent cluster.

use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_model::ids::{ServiceName, SlotId, Token};
use quorate_model::spec::{Placement, ServiceSpec};

use super::services::slots_of;
use super::{CommandResult, EntryApplier, not_found, refused};
use crate::command::{Command, DelegationAction, DelegationStep};
use crate::event::Severity;
use crate::{
    DelegatedEnd, DelegatedRun, DelegatedSlot, OperationKind, OperationResult, Rejection, Reply,
    delegated_name,
};

impl EntryApplier<'_> {
    pub(super) fn change_delegation(&mut self, step: &DelegationStep) -> CommandResult {
        let DelegationStep { parent, slot, action } = step;
        let known = self.state.delegated.get(slot).cloned();
        let may_run = known.as_ref().is_some_and(|record| self.state.may_delegation_run(record));
        let mut record = match known {
            Some(record) if record.parent == *parent => record,
            Some(record) if may_run => {
                return Err(refused(
                    format!("{slot} may still run for cluster {}", record.parent),
                    "delete it first",
                ));
            }
            // Tokens from different parents are not comparable, so start from zero.
            other => DelegatedSlot {
                parent: parent.clone(),
                highest_token: Token::default(),
                service: other.and_then(|record| record.service),
                run: None,
            },
        };
        match action {
            DelegationAction::Start { .. } | DelegationAction::Forget if may_run => {
                return Err(refused(format!("{slot} may still run here"), "look again"));
            }
            DelegationAction::Start { token, .. } | DelegationAction::Stop(token)
                if *token < record.highest_token =>
            {
                return Err(refused(format!("{slot} is at token {}", record.highest_token), "look again"));
            }
            DelegationAction::Start { token, restart, spec } => {
                let outcome = self.deploy_delegated(slot, &mut record, *token, spec);
                record.highest_token = *token;
                record.run = Some(DelegatedRun {
                    token: *token,
                    restart: *restart,
                    spec_digest: spec.run_digest(),
                    started_at: self.at,
                    changed_at: self.at,
                    grace: (!spec.may_run_without_lease()).then(|| spec.isolation_grace()),
                    end: outcome.err().map(|why| DelegatedEnd::Refused(why.to_string())),
                });
            }
            DelegationAction::Stop(token) => {
                record.highest_token = *token;
                self.end_delegated(&mut record, DelegatedEnd::Stopped);
            }
            DelegationAction::Withdraw => {
                let name = record.service.clone().ok_or_else(|| not_found("slot of the parent", slot))?;
                let text = format!("{name} stops: the cell has no lease from its parent");
                self.emit_note("service", &name, Severity::Warning, text);
                self.end_delegated(&mut record, DelegatedEnd::LeaseLost);
            }
            DelegationAction::GiveBack => {
                let why = format!(
                    "no host of the cell takes it; there, `quorate why {}` tells",
                    delegated_name(slot)
                );
                self.end_delegated(&mut record, DelegatedEnd::Refused(why));
            }
            DelegationAction::Forget => {
                self.state.delegated.remove(slot);
                let name = record.service.filter(|name| self.state.services.contains_key(name));
                return name.map_or(Ok(Reply::Accepted), |name| self.delete_service(&name));
            }
        }
        self.state.delegated.insert(slot.clone(), record);
        Ok(Reply::Accepted)
    }

    /// Deploys each start as a new service, so that no rollout or rollback starts an instance without the parent's
    /// order. The slot's record is kept, and with it the location of the state folder.
    fn deploy_delegated(
        &mut self,
        slot: &SlotId,
        record: &mut DelegatedSlot,
        token: Token,
        spec: &ServiceSpec,
    ) -> Result<(), Rejection> {
        let name: ServiceName = delegated_name(slot).parse().map_err(|_| {
            refused(format!("the name {} is too long for a cell", delegated_name(slot)), "shorten it")
        })?;
        if record.service.is_none() && self.state.services.contains_key(&name) {
            return Err(refused(
                format!("the cell has a service {name} of its own"),
                "rename one of the two",
            ));
        }
        let variables =
            [("QUORATE_PARENT_SLOT", slot.to_string()), ("QUORATE_PARENT_TOKEN", token.to_string())];
        let mut local = spec.with_variables(variables.map(|(name, value)| (name.to_owned(), value)));
        (local.update, local.group, local.stop.linger, local.run.source_digest) = Default::default();
        // The parent sees to the relations; they name services that the cell does not have.
        local.relations = Default::default();
        let spec = Arc::new(ServiceSpec {
            name: name.clone(),
            replicas: 1,
            exclusive: Some(!spec.keep_on_isolation),
            placement: Placement::default(),
            ..local
        });
        self.check_spec(&spec, !spec.keep_on_isolation)?;
        self.forget_runs(slots_of(self.state, &name));
        self.state.services.remove(&name);
        self.deploy_service(&spec)?;
        record.service = Some(name);
        Ok(())
    }

    fn end_delegated(&mut self, record: &mut DelegatedSlot, end: DelegatedEnd) {
        let is_lease_lost = end == DelegatedEnd::LeaseLost;
        let why = match &end {
            DelegatedEnd::Stopped => Some("its parent cluster says so"),
            DelegatedEnd::Refused(_) => Some("no host takes it, so the parent cluster gets it back"),
            DelegatedEnd::LeaseLost => None,
        };
        if let Some(run) = record.run.as_mut().filter(|run| run.end.is_none()) {
            (run.end, run.changed_at) = (Some(end), self.at);
        }
        let Some(name) = record.service.clone().filter(|name| self.state.services.contains_key(name)) else {
            return;
        };
        if is_lease_lost {
            // As on a node without a lease, an instance of priority `low` is killed at once.
            self.state.services.update(&name, |service| {
                let spec = Arc::make_mut(&mut service.spec);
                spec.stop.grace = spec.isolation_grace();
                service.versions.iter_mut().for_each(|version| version.spec = service.spec.clone());
            });
        }
        let is_its_migration = |kind: &OperationKind| matches!(kind, OperationKind::Migration(moved) if moved.slot.service == name);
        for operation in self.running_operations(is_its_migration) {
            self.end_operation(operation, OperationResult::Released(format!("{name} was stopped")));
        }
        if self.state.is_delegation_wanted(record) {
            self.change_service(&name, |service| service.stopped = true);
            self.end_rollouts(&name, &OperationResult::Released(format!("{name} was stopped")));
            if let Some(why) = why {
                self.emit_note("service", &name, Severity::Notice, format!("{name} stops: {why}"));
            }
        }
    }

    /// Stops all delegated instances after a recovery, because the lost part of the log may hold newer specs, or stops
    /// that the parent relies on. The parent starts the instances again.
    pub(super) fn recover_delegations(&mut self) {
        for (slot, record) in self.state.delegated.clone().iter() {
            let mut record = record.clone();
            self.end_delegated(&mut record, DelegatedEnd::LeaseLost);
            record.run.iter_mut().for_each(|run| run.grace = Some(run.grace.unwrap_or_default()));
            self.state.delegated.insert(slot.clone(), record);
        }
    }

    /// The cell's operators may stop, move and delete a delegated service, but only the parent may change or start it.
    pub(super) fn check_not_delegated(&self, command: &Command) -> Result<(), Rejection> {
        if self.state.delegated.is_empty() {
            return Ok(());
        }
        let names: Vec<&ServiceName> = match command {
            Command::Deploy { spec } => vec![&spec.name],
            Command::DeployServices { specs }
            | Command::DeployWithData { specs, .. }
            | Command::DeployClone { specs, .. }
            | Command::DeployRelease { specs, .. } => specs.iter().map(|spec| &spec.name).collect(),
            Command::Scale { service, .. }
            | Command::Restart { service }
            | Command::RollBack { service, .. }
            | Command::RollBackWithValues { service, .. } => {
                vec![service]
            }
            // A migration's rollback could otherwise restart an instance on its source after the service was stopped.
            Command::Grant { slot, .. } | Command::Migrate { slot, .. }
                if !self.state.is_slot_wanted(slot) =>
            {
                vec![&slot.service]
            }
            _ => Vec::new(),
        };
        match names.into_iter().find_map(|name| Some((name, self.state.find_delegation(name)?.0))) {
            Some((name, slot)) => Err(refused(
                format!("{name} is {slot} of the parent cluster"),
                format!("change {} there", slot.service),
            )),
            None => Ok(()),
        }
    }
}
