//! Checks that a migration loses no state and ends with one owner: the new instance starts with the state of the host
//! it was fetched from.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::ids::{OperationId, SlotId, Token};
use quorate_state::event::{Event, EventRecord};
use quorate_state::{MigrationPhase, MigrationRecord, OperationKind, State};

use crate::ground_truth::{CheckResult, TrueEvent};
use crate::host::SimHost;
use crate::host::process::SimProcess;
use crate::invariants::evidence::EvidenceChecker;
use crate::invariants::one_instance;

/// Where each host last fetched each operation's state from, and which copies it installed.
#[derive(Clone, Default)]
pub(super) struct MigrationChecker {
    fetched_from: BTreeMap<(usize, OperationId), usize>,
    installed_state: BTreeMap<(usize, SlotId, Token), (OperationId, u64)>,
    /// Staged copies that were installed: from then on the slot's own folder is the newest.
    installed_copies: BTreeSet<(usize, OperationId)>,
    /// The last write of each slot's last process on each host. It is still known when the host's disk is replaced.
    last_writes: BTreeMap<(usize, SlotId), u64>,
    /// True after a recovery. A start from the previous history may still arrive, and its operation id may have been
    /// reused.
    has_forked: bool,
}

impl MigrationChecker {
    pub(super) fn after_fork() -> Self {
        Self { has_forked: true, ..Self::default() }
    }

    pub(super) fn observe_event(&mut self, event: &TrueEvent, hosts: &[SimHost]) {
        match event {
            TrueEvent::Ended { host, process, .. } => {
                let saved = hosts[*host].disk.folders.writes_in_place(&process.slot);
                let last = if saved.writer == process.serial { saved.last } else { 0 };
                self.last_writes.insert((*host, process.slot.clone()), last);
            }
            TrueEvent::StateFetched { from, to, operation } => {
                self.fetched_from.insert((*to, *operation), *from);
            }
            TrueEvent::StateInstalled { host, slot, token, operation, content } => {
                self.installed_copies.insert((*host, *operation));
                self.installed_state.insert((*host, slot.clone(), *token), (*operation, *content));
            }
            _ => {}
        }
    }

    /// Checks that a process that starts from migrated state has all the writes that its source had.
    pub(super) fn check_start(
        &mut self,
        host: usize,
        process: &SimProcess,
        hosts: &[SimHost],
        now_us: u64,
    ) -> CheckResult {
        let Some((operation, content)) =
            self.installed_state.remove(&(host, process.slot.clone(), process.token))
        else {
            return Ok(());
        };
        // A host whose clock was paused may start a long-outdated grant. Only external fencing prevents that.
        if hosts[host].may_hold_paused_lease(now_us) {
            return Ok(());
        }
        let source = self.fetched_from.get(&(host, operation)).and_then(|source| hosts.get(*source));
        let Some(source) = source else {
            if self.has_forked {
                return Ok(());
            }
            return Err(format!("{} starts on host {host} from state that was never fetched", process.slot));
        };
        let staged = source.disk.staged_copies.get(&operation);
        let staged = staged.filter(|_| !self.installed_copies.contains(&(source.index, operation)));
        let left = if source.disk.machine == source.machine_id() {
            staged.map_or_else(|| source.disk.folders.writes_in_place(&process.slot).last, |it| it.last)
        } else {
            // The disk is a copy of another host's by now.
            self.last_writes.get(&(source.index, process.slot.clone())).copied().unwrap_or(0)
        };
        if content < left {
            return Err(format!(
                "{} starts on host {host} with state {content}; host {} had come to {left}",
                process.slot, source.index
            ));
        }
        Ok(())
    }
}

/// Checks, when a migration ends, that the log names one owner and that an exclusive slot does not have two processes.
pub(super) fn check_migration_end(
    events: &[Arc<EventRecord>],
    state: &State,
    hosts: &[SimHost],
    evidence: &EvidenceChecker,
    excused: &[usize],
) -> CheckResult {
    for record in events {
        let Event::OperationEnded { operation, well: succeeded, .. } = &record.event else { continue };
        let Some(OperationKind::Migration(moved)) = state.operations.get(operation).map(|it| &it.kind) else {
            continue;
        };
        check_single_owner(state, moved, *succeeded)?;
        let all = hosts.iter().flat_map(|host| host.processes.iter().map(|process| (host.index, process)));
        for (host, process) in all.filter(|(_, process)| process.slot == moved.slot) {
            one_instance::check_single_instance(host, process, hosts, evidence, excused)
                .map_err(|twice| format!("{twice}, as its move ends"))?;
        }
    }
    Ok(())
}

/// Checks that an exclusive slot has at most one claim, and that after a successful migration the target holds the
/// claim (or the data, if only data were moved).
fn check_single_owner(state: &State, moved: &MigrationRecord, succeeded: bool) -> CheckResult {
    let exclusive = state.services.get(&moved.slot.service).is_some_and(|service| service.exclusive);
    let claims = state.slots.get(&moved.slot).map_or(&[][..], |slot| slot.claims.as_slice());
    // Multiple claims found by a recovery are not the migration's fault. They are being stopped, or await a report.
    let recovered = state.cluster.recovery.as_ref().map(|recovery| recovery.epoch);
    let granted_since = claims.iter().any(|claim| recovered.is_none_or(|epoch| claim.token.epoch >= epoch));
    if exclusive && claims.len() > 1 && granted_since {
        return Err(format!("{} has {} owners as its move ends", moved.slot, claims.len()));
    }
    let at_target = if moved.moves_only_data() {
        state.find_data_node(&moved.slot) == moved.target.as_ref()
    } else {
        claims.iter().any(|claim| Some(&claim.node) == moved.target.as_ref())
    };
    // An inventory may end the claim of a nearly finished migration, if the target has seen a higher token for the
    // slot.
    let is_recovering = state.open_recovery().is_some();
    if succeeded && moved.phase == MigrationPhase::Done && !at_target && !is_recovering {
        return Err(format!("{} is not with {:?} as its move ends well", moved.slot, moved.target));
    }
    Ok(())
}
