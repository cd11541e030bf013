//! The only way that State changes. The proposals of one log entry are applied in order, with the same result on every
//! node. Every command gets an answer, and a refused command changes nothing. This code reads no clock and no
//! observations.

mod addresses;
mod assets;
#[cfg(test)]
mod claim_tests;
mod claims;
mod client_answers;
mod clones;
mod cluster;
mod cluster_backup;
mod copy_history;
mod copy_trust;
mod data;
mod data_backups;
mod data_moves;
#[cfg(test)]
mod data_rollback_tests;
mod data_rollbacks;
#[cfg(test)]
mod database_backup_tests;
mod database_backups;
mod database_duties;
#[cfg(test)]
mod database_step_tests;
mod database_steps;
#[cfg(test)]
mod database_version_tests;
mod database_versions;
mod delegation;
mod earlier_values;
mod exec_role;
mod existing_data;
#[cfg(test)]
mod first_restore_tests;
#[cfg(test)]
mod gone_host_tests;
mod gone_hosts;
mod group_jobs;
mod groups;
mod growth;
mod holds;
mod incidents;
#[cfg(test)]
mod inventory_tests;
mod job_runs;
mod jobs;
mod kv;
#[cfg(test)]
mod lapse_tests;
mod lapses;
#[cfg(test)]
mod level_tests;
pub mod limits;
mod migration;
#[cfg(test)]
mod mount_tests;
mod names;
mod node_slots;
#[cfg(test)]
mod node_tests;
mod nodes;
#[cfg(test)]
mod one_off_tests;
mod one_offs;
mod operation_steps;
mod operations;
#[cfg(test)]
mod operator_tests;
mod patience;
mod primaries;
mod project_clones;
#[cfg(test)]
mod project_database_tests;
mod project_databases;
#[cfg(test)]
mod project_form_tests;
#[cfg(test)]
mod purge_tests;
#[cfg(test)]
mod random_tests;
mod rebalancing;
mod rebuild;
#[cfg(test)]
mod rebuild_tests;
mod recovery;
#[cfg(test)]
mod recovery_tests;
mod relations;
mod release_backups;
mod release_rollback;
mod release_trials;
mod release_turns;
mod releases;
mod restores;
mod roles;
mod rollouts;
mod routes;
mod runs;
mod secret_change;
#[cfg(test)]
mod service_file_tests;
#[cfg(test)]
mod service_tests;
mod services;
mod sessions;
mod slot_pairs;
mod stack_conversion;
mod stack_members;
mod stacks;
mod standbys;
mod step_histories;
#[cfg(test)]
mod step_history_tests;
#[cfg(test)]
mod successor_tests;
#[cfg(test)]
mod testkit;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod token_tests;
mod tokens;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use quorate_model::ids::{Revision, SlotId};
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

use super::{Advice, Answer, AuditRecord, Evidence, Rejection, Reply, State, codec};
use crate::RollbackValues;
use crate::command::{Actor, Command, Proposal};
use crate::event::{Event, EventRecord, Severity};

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AppliedEntry {
    /// One answer per proposal, in order.
    pub answers: Vec<Answer>,
    /// The events that the entry emitted, in order.
    pub events: Vec<Arc<EventRecord>>,
    /// Which keys changed, in order.
    pub kv_changes: Vec<KvChange>,
    /// The audit records of operators' commands, in order.
    pub audit: Vec<AuditRecord>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvChange {
    /// The revision that changed it.
    pub revision: Revision,
    pub key: Vec<u8>,
    /// The new value; `None` if the key was removed.
    pub value: Option<Vec<u8>>,
    /// True if the key was removed because its TTL expired.
    pub expired: bool,
}

/// Accepted or refused; a refusal has changed nothing.
type CommandResult = Result<Reply, Rejection>;

struct EntryApplier<'a> {
    state: &'a mut State,
    /// The current proposal's wall clock.
    at: WallMs,
    /// The current proposal's operator, if it has one.
    operator: Option<String>,
    events: Vec<Arc<EventRecord>>,
    kv_changes: Vec<KvChange>,
    audit: Vec<AuditRecord>,
    /// Slots that have used this entry's token. A slot gets at most one grant or stop per entry.
    decided_slots: BTreeSet<SlotId>,
}

impl State {
    /// Applies one log entry. `revision` is its index and must be above the last; the same entry twice is
    /// refused as a whole.
    pub fn apply(&mut self, revision: Revision, proposals: &[Proposal]) -> AppliedEntry {
        self.apply_proposals(revision, proposals.iter().map(Ok))
    }

    /// As [`State::apply`] for proposals and answers in their stored form.
    pub fn apply_encoded(
        &mut self,
        revision: Revision,
        proposals: &[impl AsRef<[u8]>],
    ) -> (Vec<Vec<u8>>, AppliedEntry) {
        let decoded: Vec<_> = proposals.iter().map(|bytes| codec::decode_proposal(bytes.as_ref())).collect();
        let applied =
            self.apply_proposals(revision, decoded.iter().map(|one| one.as_ref().map_err(Clone::clone)));
        (applied.answers.iter().map(codec::encode_answer).collect(), applied)
    }

    fn apply_proposals<'p>(
        &mut self,
        revision: Revision,
        proposals: impl Iterator<Item = Result<&'p Proposal, Rejection>>,
    ) -> AppliedEntry {
        if revision <= self.revision {
            let refusal = refused(
                format!("revision {revision} is not above the last applied {}", self.revision),
                "replay the log from the last applied entry",
            );
            let answer = Answer { revision: self.revision, result: Err(refusal) };
            return AppliedEntry {
                answers: proposals.map(|_| answer.clone()).collect(),
                ..AppliedEntry::default()
            };
        }
        self.revision = revision;
        let earlier_services = self.services.clone();
        let mut entry = EntryApplier {
            state: self,
            at: WallMs(0),
            operator: None,
            events: Vec::new(),
            kv_changes: Vec::new(),
            audit: Vec::new(),
            decided_slots: BTreeSet::new(),
        };
        let answers = proposals
            .map(|proposal| {
                // A proposal that some node cannot decode must change nothing on any node, not even the remembered
                // answers.
                match proposal.and_then(|proposal| entry.raise_level(proposal).map(|()| proposal)) {
                    Ok(proposal) => entry.answer_proposal(proposal),
                    Err(unreadable) => Answer { revision, result: Err(unreadable) },
                }
            })
            .collect();
        entry.advance_rotations();
        entry.update_names(&earlier_services);
        if entry.state.services.hash() != earlier_services.hash() {
            entry.lapse_with_services();
        }
        entry.report_violations();
        let EntryApplier { events, kv_changes, audit, .. } = entry;
        AppliedEntry { answers, events, kv_changes, audit }
    }
}

impl EntryApplier<'_> {
    /// Returns the remembered answer to a repeated request. Otherwise runs the command and remembers its answer.
    fn answer_proposal(&mut self, proposal: &Proposal) -> Answer {
        self.at = proposal.proposed_at;
        self.operator = operator_name(&proposal.actor);
        if let Some(answer) = proposal.request_id.as_ref().and_then(|request| self.remembered_answer(request))
        {
            return answer;
        }
        let command = self.state.keep_moved_pins(&proposal.command);
        let result = self.check_not_stale(proposal).and_then(|()| self.run_command(&command));
        if result.is_ok() {
            self.follow_node_change(&proposal.command);
            self.follow_rebuild(&proposal.command);
            self.follow_gone_hosts();
            self.follow_data_rollbacks();
        }
        let answer = Answer { revision: self.state.revision, result };
        self.audit.extend(AuditRecord::of_answer(proposal, &answer));
        if let Some(request) = &proposal.request_id {
            self.remember_answer(request, &answer);
        }
        answer
    }

    fn run_command(&mut self, command: &Command) -> CommandResult {
        if self.state.cluster.id.0.is_empty() && !matches!(command, Command::Bootstrap { .. }) {
            return Err(refused("there is no cluster yet", "bootstrap one first"));
        }
        self.check_not_delegated(command)?;
        self.check_not_address_holder(command)?;
        self.check_against_relations(command)?;
        match command {
            Command::Bootstrap { cluster, name, settings } => self.bootstrap_cluster(cluster, name, settings),
            Command::Recover(recovery) => self.recover_cluster(recovery),
            Command::TakeInventory { .. } => self.take_inventory(command),
            Command::ChangeSettings(changes) => self.change_settings(changes),
            Command::AdmitNode(admission) => self.admit_node(admission),
            Command::UpdateNode(facts) => self.update_node(facts),
            Command::RecordMissedWrite(node, place) => self.record_missed_write(node, place.as_ref()),
            Command::ChangeClones(node, change) => self.change_clones(node, change),
            Command::MarkLost { node, lease_epoch, because } => self.mark_lost(node, *lease_epoch, because),
            Command::Rejoin { node, boot, lease_epoch, holds } => {
                self.rejoin_node(node, boot, *lease_epoch, holds)
            }
            Command::Cordon { node, on } => self.cordon_node(node, *on),
            Command::AttestDead { node, reason } => self.attest_dead(node, reason),
            Command::Leave { node } => self.leave_cluster(node),
            Command::RemoveNode { node } => self.remove_node(node),
            Command::Deploy { spec } => self.within_quotas(|entry| {
                entry.with_volumes_and_routes(std::slice::from_ref(spec), |entry| entry.deploy_service(spec))
            }),
            Command::Scale { service, replicas } => {
                self.within_quotas(|entry| entry.scale_service(service, *replicas))
            }
            Command::Restart { service } => self.restart_service(service),
            Command::StopService { service } => self.stop_service(service),
            Command::DeleteService { service } => self.delete_service(service),
            Command::Grant { .. } => self.grant_slot(command),
            Command::StopClaim { slot, token, because, operation } => {
                self.stop_for_operation(slot, *token, because, *operation)
            }
            Command::EndClaim { slot, token, evidence } => self.end_claim(slot, *token, evidence),
            Command::Drain { node, max_in_flight } => self.drain_node(node, *max_in_flight),
            Command::Uncordon { node } => self.uncordon_node(node),
            Command::Migrate { slot, to, parent } => self.migrate_slot(slot, to.as_ref(), *parent),
            Command::Fence { node, reason } => self.fence_node(node, reason),
            Command::CancelOperation { operation } => self.cancel_operation(*operation),
            Command::Advance { operation, from_step: from, step } => {
                self.advance_operation(*operation, *from, step)
            }
            Command::KvPut { key, value, ttl, if_revision } => self.kv_put(key, value, *ttl, *if_revision),
            Command::KvDelete { key, range_end } => self.kv_delete(key, range_end.as_deref()),
            Command::KvExpire { keys } => self.kv_expire(keys),
            // `raise_level` has already raised the level, as it does for every command of a new level.
            Command::RaiseLevel { .. } => Ok(Reply::Accepted),
            Command::RecordExec(_) => Ok(Reply::Accepted),
            Command::StartOneOff(order) => self.all_or_nothing(|entry, _| entry.start_one_off(order)),
            Command::RecordRunEnd { .. } => self.record_run_end(command),
            Command::DeployServices { specs } => self.within_quotas(|entry| entry.deploy_services(specs)),
            Command::PurgeService { service } => self.purge_service(service),
            Command::CreateToken { name, token } => self.create_token(name, token),
            Command::RevokeToken { name } => self.revoke_token(name),
            Command::AdmitByToken { digest, admission } => self.admit_by_token(digest, admission),
            Command::ChangeSecret { digest, sealed } => self.begin_secret_change(*digest, sealed),
            Command::ConfirmSecret { node, begun, phase } => self.confirm_secret(node, *begun, *phase),
            Command::EndOldSecret => self.end_old_secret(),
            Command::RequireEncryption { on } => self.require_encryption(*on),
            Command::RollBack { service, to } => {
                self.roll_back_on_request(service, *to, RollbackValues::Today)
            }
            Command::RollBackWithValues { service, to } => {
                self.roll_back_on_request(service, *to, RollbackValues::Earlier)
            }
            Command::RollBackWithData(order) => self.begin_data_rollback(order),
            Command::SteerRollout { service, action } => self.steer_rollout(service, *action),
            Command::SetOnFailure(choice) => self.set_on_failure(*choice),
            Command::SetGroupRules { group, rules } => self.set_group_rules(group, rules),
            Command::RecordBackup { node, status } => self.record_backup(node, status.as_ref()),
            Command::RecordIncident(incident) => self.record_incident(incident, None),
            Command::TrackIncident(record) => self.record_incident(&record.incident, Some(&record.ledger)),
            Command::Silence { key, span, reason } => self.set_silence(key, *span, reason),
            Command::ChangePrimary(name, change) => self.change_primary(name, change),
            Command::ChangeHold(name, change) => self.change_hold(name, change),
            Command::Rebalance(step) => self.change_rebalancing(step),
            Command::SteerJob(job, action) => self.steer_job(job, *action),
            Command::AdvanceRun(step) => self.advance_run(step),
            Command::SetGroupLimits(group, rules, max_running) => {
                self.set_group_limits(group, rules, *max_running)
            }
            Command::ChangeSession(change) => self.change_session(change),
            Command::ChangeAsset(name, change) => self.change_asset(name, change),
            Command::SeparateValues(service, versions) => {
                self.all_or_nothing(|entry, _| entry.separate_values(service, versions))
            }
            Command::ReserveVariables(name) => self.reserve_variables(name),
            Command::SteerDatabase(project, action) => self.steer_database(project, *action),
            Command::ReportDatabaseDuty(duty, outcome) => self.record_database_duty(duty, outcome),
            Command::ExpireDatabase(project, deleted_at) => self.expire_database(project, *deleted_at),
            Command::ChangeDelegation(step) => self.change_delegation(step),
            Command::DeployWithData { specs, data } => self.deploy_with_data(specs, data),
            Command::DeployRelease { specs, order } => self.deploy_release(specs, order),
            Command::DeployClone { specs, release, order } => self.deploy_clone(specs, release, order),
            Command::SteerClone(clone, action) => self.steer_clone(clone, action),
            Command::RecordCloneResult(project, result) => self.record_clone_result(project, result),
            Command::AdvanceRelease { project, number, step } => self.advance_release(project, *number, step),
            Command::ChangeData(slot, change) => self.change_data_with_release(slot, change),
            Command::SetExecRole(role) => Ok(self.set_exec_role(*role)),
            Command::SetMaxLoss(max_loss) => self.set_max_loss(*max_loss),
            Command::SetIsolationDefault(value) => self.set_isolation_default(*value),
            Command::SetBackupSettings(changes) => self.set_backup_settings(changes),
            Command::AdvanceClusterBackup(step) => self.advance_cluster_backup(step),
            Command::SetAddressRange(range) => self.set_address_range(*range),
            Command::ChangePatience(changes) => self.change_patience(changes),
        }
    }

    /// Refuses a proposal if its subject changed after the revision that the proposer read.
    fn check_not_stale(&self, proposal: &Proposal) -> Result<(), Rejection> {
        let Some(expected) = proposal.expected_revision else { return Ok(()) };
        match self.command_subject(&proposal.command) {
            Some((what, changed)) if changed > expected => Err(Rejection::Stale { what, changed, expected }),
            _ => Ok(()),
        }
    }

    /// The record that a command concerns, and the revision of that record's last change.
    fn command_subject(&self, command: &Command) -> Option<(String, Revision)> {
        let state = &*self.state;
        let node = |id| state.nodes.get(id).map(|record| (format!("node {id}"), record.changed));
        let service = |id| state.services.get(id).map(|record| (format!("service {id}"), record.changed));
        let slot = |id| state.slots.get(id).map(|record| (format!("slot {id}"), record.changed));
        let operation =
            |id| state.operations.get(id).map(|record| (format!("operation {id}"), record.changed));
        match command {
            Command::Bootstrap { .. }
            | Command::Recover(_)
            | Command::KvDelete { .. }
            | Command::KvExpire { .. }
            | Command::RecordExec(_)
            | Command::StartOneOff(_)
            | Command::RaiseLevel { .. }
            | Command::CreateToken { .. }
            | Command::RevokeToken { .. }
            | Command::ChangeSecret { .. }
            | Command::ConfirmSecret { .. }
            | Command::EndOldSecret
            | Command::Rebalance(_)
            | Command::RequireEncryption { .. }
            | Command::RecordIncident(_)
            | Command::TrackIncident(_)
            | Command::Silence { .. }
            | Command::AdvanceRun(_)
            | Command::AdvanceRelease { .. }
            | Command::ChangeSession(_)
            | Command::ChangeAsset(..)
            | Command::SeparateValues(..)
            | Command::ReserveVariables(_)
            | Command::SteerClone(..)
            | Command::RecordCloneResult(..)
            | Command::SteerDatabase(..)
            | Command::ReportDatabaseDuty(..)
            | Command::ExpireDatabase(..)
            | Command::ChangeDelegation(_)
            | Command::ChangePatience(_)
            | Command::AdvanceClusterBackup(_)
            | Command::RecordBackup { .. } => None,
            Command::ChangeSettings(_)
            | Command::SetOnFailure(_)
            | Command::SetMaxLoss(_)
            | Command::SetExecRole(_)
            | Command::SetIsolationDefault(_)
            | Command::SetAddressRange(_)
            | Command::SetBackupSettings(_)
            | Command::SetGroupRules { .. }
            | Command::SetGroupLimits(..) => Some(("settings".to_owned(), state.cluster.settings_changed)),
            Command::AdmitNode(admission) | Command::AdmitByToken { admission, .. } => {
                node(&admission.facts.node)
            }
            Command::UpdateNode(facts) => node(&facts.node),
            Command::MarkLost { node: id, .. }
            | Command::RecordMissedWrite(id, _)
            | Command::ChangeClones(id, _)
            | Command::TakeInventory { node: id, .. }
            | Command::Rejoin { node: id, .. }
            | Command::Cordon { node: id, .. }
            | Command::AttestDead { node: id, .. }
            | Command::Leave { node: id }
            | Command::RemoveNode { node: id }
            | Command::Drain { node: id, .. }
            | Command::Uncordon { node: id }
            | Command::Fence { node: id, .. } => node(id),
            Command::Deploy { spec } => service(&spec.name),
            Command::DeployServices { specs }
            | Command::DeployWithData { specs, .. }
            | Command::DeployClone { specs, .. }
            | Command::DeployRelease { specs, .. } => {
                specs.iter().filter_map(|spec| service(&spec.name)).max_by_key(|(_, changed)| *changed)
            }
            Command::RollBack { service: id, .. } | Command::RollBackWithValues { service: id, .. } => {
                let project = state.find_project(id);
                let Some((_, newest)) = project.and_then(|project| state.releases_of(&project).next()) else {
                    return service(id);
                };
                let own = (format!("project {}", id.stack_name()), newest.changed);
                newest.members.keys().filter_map(service).chain([own]).max_by_key(|(_, changed)| *changed)
            }
            Command::RollBackWithData(order) => self.command_subject(&order.to_plain_rollback()),
            Command::Scale { service: id, .. }
            | Command::SteerJob(id, _)
            | Command::ChangeHold(id, _)
            | Command::ChangePrimary(id, _)
            | Command::Restart { service: id }
            | Command::SteerRollout { service: id, .. }
            | Command::StopService { service: id }
            | Command::DeleteService { service: id }
            | Command::PurgeService { service: id } => service(id),
            Command::Grant { slot: id, .. }
            | Command::StopClaim { slot: id, .. }
            | Command::EndClaim { slot: id, .. }
            | Command::RecordRunEnd { slot: id, .. }
            | Command::ChangeData(id, _)
            | Command::Migrate { slot: id, .. } => slot(id),
            Command::CancelOperation { operation: id } | Command::Advance { operation: id, .. } => {
                operation(id)
            }
            Command::KvPut { key, .. } => {
                state.kv.get(key).map(|record| (format!("key {}", format_key(key)), record.modified))
            }
        }
    }

    /// Emits an event, and adds it to State's event history unless it is routine for a job.
    fn emit_event(&mut self, event: Event) {
        let record = Arc::new(EventRecord {
            revision: self.state.revision,
            at: self.at,
            by: self.operator.clone(),
            event,
        });
        if !self.is_routine_of_job(&record.event) {
            self.state.events.push_back(record.clone());
        }
        while self.state.events.len() > limits::EVENTS {
            self.state.events.pop_front();
        }
        self.events.push(record);
    }

    fn emit_note(&mut self, kind: &str, name: &impl Display, level: Severity, text: String) {
        self.emit_event(Event::Noted { subject: format!("{kind} {name}"), level, text });
    }

    /// True for the routine events of a job's run. Runs have their own history, and three events per run would soon
    /// displace all other events.
    fn is_routine_of_job(&self, event: &Event) -> bool {
        match event {
            Event::Granted { slot, .. }
            | Event::StopOrdered { slot, .. }
            | Event::ClaimEnded { slot, evidence: Evidence::StopAcknowledged { .. }, .. } => {
                self.state.jobs.contains_key(&slot.service)
            }
            _ => false,
        }
    }

    /// The name of the requester, for records that operators read.
    fn requester_name(&self) -> String {
        self.operator.clone().unwrap_or_else(|| crate::records::operations::AUTOMATIC_REQUESTER.to_owned())
    }

    /// Raises an alarm if a slot that this entry changed breaks an invariant.
    fn report_violations(&mut self) {
        let slots = std::mem::take(&mut self.decided_slots);
        self.operator = None;
        for text in slots.iter().flat_map(|slot| self.state.check_slot(slot)).collect::<Vec<_>>() {
            self.emit_event(Event::Alarm(text));
        }
    }
}

/// The name of the operator behind a proposal; `None` for the planner and for nodes.
fn operator_name(actor: &Actor) -> Option<String> {
    match actor {
        Actor::Planner | Actor::Node(_) => None,
        Actor::Operator { name, from } => Some(format_operator(name, from)),
    }
}

fn format_operator(name: &str, from: &str) -> String {
    let name = truncate_text(name, limits::NAME_BYTES);
    let from = truncate_text(from, limits::NAME_BYTES);
    if from.is_empty() { name } else { format!("{name} ({from})") }
}

fn refused(because: impl Into<String>, remedy: impl Into<Advice>) -> Rejection {
    Rejection::Refused { because: because.into(), remedy: remedy.into() }
}

fn not_found(what: &str, name: impl ToString) -> Rejection {
    Rejection::NotFound { what: what.to_owned(), name: name.to_string() }
}

/// Cuts a text to at most `limit` bytes at a character boundary, so that no caller can fill State.
fn truncate_text(text: &str, limit: usize) -> String {
    let end = (0..=limit.min(text.len())).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
    text[..end].to_owned()
}

fn truncate_reasons(texts: &[String]) -> Vec<String> {
    texts.iter().take(limits::REASONS).map(|text| truncate_text(text, limits::TEXT_BYTES)).collect()
}

/// Formats a key for display: as quoted text if it is UTF-8, otherwise in hex.
fn format_key(key: &[u8]) -> String {
    match std::str::from_utf8(key) {
        Ok(text) => format!("{text:?}"),
        Err(_) => key.iter().map(|byte| format!("{byte:02x}")).collect(),
    }
}
