//! The floating addresses of a simulated host: the guard renews and removes them, the twin removes them at the deadline, and
//! the kernel lets them expire up to a second late.

use core::net::{IpAddr, Ipv4Addr};
use std::convert::Infallible;

use quorate_model::address::{
    AddressLifetime, AddressRenewal, HostNetwork, HostNetworks, renew_address, renewal_limit,
};
use quorate_model::guard::kill_deadline;
use quorate_model::ids::SlotId;
use quorate_model::observation::{ExecutorFact, InstancePhase, Unavailable};
use quorate_model::units::Millis;

use crate::faults::Sickness;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::planted_bugs::BugKind;

/// An address in the subnet of all simulated hosts.
pub(crate) fn subnet_address(last: u8) -> IpAddr {
    Ipv4Addr::new(10, 0, 0, last).into()
}

/// The network of a host's report. A host without executors may not add addresses.
pub(crate) fn report_networks(host: &SimHost, now_us: u64) -> Option<HostNetworks> {
    let sickness = host.sickness(now_us);
    let ip = subnet_address(host.index as u8 + 1);
    let network = HostNetwork {
        interface: "eth0".to_owned(),
        ip,
        prefix_length: 24,
        is_up: sickness != Some(Sickness::Link),
    };
    (!host.facts.executors.is_empty()).then(|| HostNetworks(vec![network]))
}

pub(crate) fn report_executors(host: &SimHost, now_us: u64) -> Vec<ExecutorFact> {
    let sickness = host.sickness(now_us);
    let mut executors = host.facts.executors.clone();
    for fact in executors.iter_mut().filter(|_| sickness == Some(Sickness::Engine)) {
        fact.unavailable =
            Some(Unavailable { why: "the engine is stopped".to_owned(), remedy: "start it".to_owned() });
    }
    executors
}

/// True if the guard keeps a slot's run open, because it has yet to remove an address.
pub(crate) fn awaits_removal(host: &SimHost, ctx: &SimContext, slot: &SlotId) -> bool {
    !ctx.has_bug(BugKind::StopLeavesAddress)
        && host.guard_state.addresses.held.values().any(|(owner, _)| owner == slot)
}

/// Lets the kernel, the twin and the guard do what is due.
pub(crate) fn update_addresses(host: &mut SimHost, ctx: &SimContext) {
    let now = host.clock_at(ctx.now_us);
    let guard_acts = host.can_guard_act();
    let are_deadlines_held = host.are_deadlines_held(ctx);
    let state = &mut host.guard_state;
    let lease_end = (!state.deadlines_lifted).then_some(state.valid_until.unwrap_or_default());
    let kernel = &mut state.addresses;
    kernel.held.retain(|ip, (slot, gone_at)| {
        let run =
            state.registry.get(slot).filter(|run| run.spec.held_addresses().iter().any(|it| it.ip == *ip));
        let deadline = run.and_then(|run| {
            kill_deadline(state.patience.patience_of(slot, run.token).stop_time(lease_end?)?, run.isolation)
        });
        let by_guard = guard_acts && !ctx.has_bug(BugKind::StopLeavesAddress);
        let by_twin = are_deadlines_held && deadline.is_some_and(|deadline| now >= deadline);
        let is_removed = run.is_none_or(|run| !run.phase.may_run()) && (by_guard || by_twin);
        !is_removed && gone_at.is_none_or(|at| now < at)
    });
    if !guard_acts {
        kernel.was_frozen = host.guard.frozen;
        return;
    }
    let first_reading = if std::mem::take(&mut kernel.was_frozen) { kernel.last_reading } else { now };
    let later_reading = if ctx.has_bug(BugKind::AddressReadsClockOnce) { first_reading } else { now };
    kernel.last_reading = now;
    let runs = state
        .registry
        .iter()
        .filter(|(_, run)| matches!(run.phase, InstancePhase::Running | InstancePhase::Stopping));
    for (slot, run) in runs {
        for address in run.spec.held_addresses() {
            let mut reading = first_reading;
            let set = |lifetime| {
                let gone_at = match lifetime {
                    AddressLifetime::Forever => None,
                    // The worst case, in which the kernel is a whole second late.
                    AddressLifetime::Seconds(seconds) => Some(now + Millis(u64::from(seconds + 1) * 1_000)),
                };
                kernel.held.insert(address.ip, (slot.clone(), gone_at));
                Ok::<(), Infallible>(())
            };
            let patience = state.patience.patience_of(slot, run.token);
            let limit = lease_end.and_then(|end| renewal_limit(patience.stop_time(end)?, run.isolation));
            if renew_address(limit, || std::mem::replace(&mut reading, later_reading), set)
                == Ok(AddressRenewal::TooLate)
            {
                kernel.held.remove(&address.ip);
            }
        }
    }
}
