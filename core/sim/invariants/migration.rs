//! Checks that a migration loses no state and ends with one owner: the new instance starts with the state of the host
//! it was fetched from.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::evidence::EvidenceChecker;
use super::{CheckResult, TrueEvent};
use crate::event::{Event, EventRecord};
use crate::ids::{OperationId, SlotId, Token};
use crate::sim::host::{SimHost, SimProcess};
use crate::sim::invariants::one_instance;
use crate::state::{MigrationPhase, MigrationRecord, OperationKind, State};

/// Where each host last fetched each operation's state from, and which copies it installed.
#[derive(Default)]
pub(super) struct MigrationChecker {
    fetched_from: BTreeMap<(usize, OperationId), usize>,
    installed_state: BTreeMap<(usize, SlotId, Token), (OperationId, u64)>,
    /// Staged copies that were installed: from then on the slot's own folder is the newest.
    installed_copies: BTreeSet<(usize, OperationId)>,
    /// After a recovery a start of the history before may still come, and its operation's number may be another's now.
    has_forked: bool,
}

impl MigrationChecker {
    pub(super) fn after_fork() -> Self {
        Self { has_forked: true, ..Self::default() }
    }

    pub(super) fn observe_event(&mut self, truth: &TrueEvent) {
        match truth {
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

    /// Checks that a process which starts from moved state has all that its source had.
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
        // A host that was paused with its clock begins what was granted long ago: only fencing from outside covers that.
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
        // Its disk was overwritten since with a copy of another host's, which tells nothing of what it had.
        if source.disk.machine != source.machine_id() {
            return Ok(());
        }
        let staged = source.disk.staged_copies.get(&operation);
        let staged = staged.filter(|_| !self.installed_copies.contains(&(source.index, operation)));
        let left =
            staged.map_or_else(|| source.disk.folders.writes_in_place(&process.slot).last, |it| it.last);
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
        let Event::OperationEnded { operation, well, .. } = &record.event else { continue };
        let Some(OperationKind::Migration(moved)) = state.operations.get(operation).map(|it| &it.kind) else {
            continue;
        };
        check_single_owner(state, moved, *well)?;
        let all = hosts.iter().flat_map(|host| host.processes.iter().map(|process| (host.index, process)));
        for (host, process) in all.filter(|(_, process)| process.slot == moved.slot) {
            one_instance::check_single_instance(host, process, hosts, evidence, excused)
                .map_err(|twice| format!("{twice}, as its move ends"))?;
        }
    }
    Ok(())
}

/// A successful migration leaves the slot to the target, under the token that it was granted, or else its data.
fn check_single_owner(state: &State, moved: &MigrationRecord, well: bool) -> CheckResult {
    let exclusive = state.services.get(&moved.slot.service).is_some_and(|service| service.exclusive);
    let claims = state.slots.get(&moved.slot).map_or(&[][..], |slot| slot.claims.as_slice());
    // Several claims found after a recovery are not the migration's fault: they are told to stop, or wait for a report.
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
    // An inventory may end the claim of a move that was about to end: the target has had later orders for the slot.
    let is_recovering = state.open_recovery().is_some();
    if well && moved.phase == MigrationPhase::Done && !at_target && !is_recovering {
        return Err(format!("{} is not with {:?} as its move ends well", moved.slot, moved.target));
    }
    Ok(())
}
