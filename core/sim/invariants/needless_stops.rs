//! Checks that no instance is stopped for want of a lease unless the majority could start it elsewhere and two copies would
//! do harm, and that none is stopped before its patience is over.
//!
//! [`super::least_patience`] writes the table of the safety model out again. A node cannot follow a decision
//! that it has not heard of. So an instance counts as protected only once its node has been in touch with the leader for a
//! while, during which nothing changed that the table depends on.

use std::collections::BTreeMap;

use quorate_model::ids::{Epoch, NodeId, Revision};
use quorate_model::observation::ExitKind;
use quorate_model::units::{BootMs, Millis};
use quorate_state::State;

use crate::CoverageEvent;
use crate::ground_truth::CheckResult;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::process::SimProcess;
use crate::inject_fault::find_leader;
use crate::invariants::least_patience::find_least_patience;

/// Enough for a plan, its commit and a call of the guard.
const LEARNING_US: u64 = 1_000_000;

/// The least patience of an instance, and the versions of what it follows from.
#[derive(Clone, Copy, PartialEq)]
struct Entitlement {
    patience: Millis,
    basis: (Epoch, Revision, Revision),
}

#[derive(Clone)]
struct WatchedProcess {
    entitlement: Entitlement,
    /// When the node was first seen in touch with the leader, without a break since.
    in_touch_since_us: Option<u64>,
    /// By the host's clock.
    protected_until: Option<BootMs>,
    has_outlived_lease: bool,
}

/// By the serial of the process.
#[derive(Clone, Default)]
pub(super) struct NeedlessStopChecker(BTreeMap<u64, WatchedProcess>);

impl NeedlessStopChecker {
    pub(super) fn check_host(
        &mut self,
        index: usize,
        hosts: &[SimHost],
        ctx: &mut SimContext,
    ) -> CheckResult {
        let host = &hosts[index];
        let now = host.clock_at(ctx.now_us);
        let leader = find_leader(hosts, ctx).and_then(|leader| hosts[leader].node.as_ref());
        let state = leader.map(|leader| &leader.state);
        let lease_end = host.guard_state.valid_until.unwrap_or_default();
        for process in &host.processes {
            if let Some(state) = state {
                self.follow_state(state, host, process, ctx.now_us);
            }
            let Some(watched) = self.0.get_mut(&process.serial) else { continue };
            // A recovery may have dropped the claim and its patience, before there is a leader whose State would show it.
            if state.is_none()
                && host
                    .node
                    .as_ref()
                    .is_some_and(|node| node.state.cluster.epoch > watched.entitlement.basis.0)
            {
                self.0.remove(&process.serial);
                continue;
            }
            if state.is_none() {
                watched.in_touch_since_us = None;
            }
            let Some(until) = watched.protected_until else { continue };
            let run = host.guard_state.registry.get(&process.slot);
            if run.is_none_or(|run| run.end_reason != Some(ExitKind::LeaseExpired)) {
                watched.protected_until = Some(lease_end + watched.entitlement.patience);
                if now > lease_end && !std::mem::replace(&mut watched.has_outlived_lease, true) {
                    ctx.count_event(CoverageEvent::LeasesOutlived);
                }
            } else if now < until {
                return Err(format!(
                    "{}@{} is stopped on host {index} for want of a lease, {} before it had to be",
                    process.slot,
                    process.token,
                    now.duration_until(until)
                ));
            }
        }
        Ok(())
    }

    fn follow_state(&mut self, state: &State, host: &SimHost, process: &SimProcess, now_us: u64) {
        let Some(entitlement) = find_entitlement(state, &host.name, process) else {
            self.0.remove(&process.serial);
            return;
        };
        let fresh = WatchedProcess {
            entitlement,
            in_touch_since_us: None,
            protected_until: None,
            has_outlived_lease: false,
        };
        let watched = self.0.entry(process.serial).or_insert_with(|| fresh.clone());
        if watched.entitlement != entitlement {
            *watched = fresh;
        }
        if !is_in_touch(host, now_us) {
            watched.in_touch_since_us = None;
        } else if now_us - *watched.in_touch_since_us.get_or_insert(now_us) >= LEARNING_US {
            watched.protected_until.get_or_insert_default();
        }
    }
}

/// True if the node's last heartbeats were answered, and it can act on the answers.
fn is_in_touch(host: &SimHost, now_us: u64) -> bool {
    let Some(node) = host.node.as_ref().filter(|_| !host.node_frozen && host.can_guard_act()) else {
        return false;
    };
    // The node may not have heard of new terms, by which its old lease would look fresh.
    let terms = node.state.cluster.settings.terms;
    let soon = host.clock_at(now_us) + (terms.lease - terms.suspect_after());
    node.lease_holder
        .lease()
        .is_some_and(|lease| lease.is_live(soon) && node.state.revision >= lease.revision)
}

fn find_entitlement(state: &State, node: &NodeId, process: &SimProcess) -> Option<Entitlement> {
    let slot = &process.slot;
    let service = state.services.get(&slot.service)?;
    let mut claims = state.slots.get(slot)?.claims.iter();
    // A cell stops its parent's instances when its own lease expires.
    if !claims.any(|claim| claim.token == process.token && claim.stop.is_none())
        || state.find_delegation(&slot.service).is_some()
    {
        return None;
    }
    let patience = find_least_patience(state, node, slot)?;
    let basis = (state.cluster.epoch, state.cluster.settings_changed, service.changed);
    Some(Entitlement { patience, basis })
}
