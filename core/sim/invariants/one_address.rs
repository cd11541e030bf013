//! Checks that no two hosts answer for one floating address, even while a guard and its twin are both dead.

use crate::ground_truth::CheckResult;
use crate::host::SimHost;

/// Longer than any simulated lease plus the lifetime of an address.
const AFTER_PAUSE_US: u64 = 8_000_000;

/// Checks the addresses of one host against all others. A kernel does not count the time for which its host stood still, so
/// such a host is excused until its lifetimes have run out.
pub(super) fn check_addresses(host: &SimHost, hosts: &[SimHost], now_us: u64) -> CheckResult {
    for (ip, (slot, _)) in &host.guard_state.addresses.held {
        let answers = |host: &SimHost| {
            let held = host.guard_state.addresses.held.get(ip);
            held.is_some_and(|(_, gone_at)| gone_at.is_none_or(|at| host.clock_at(now_us) < at))
                && host.is_running()
                && host.resumed_at_us.is_none_or(|at| now_us - at > AFTER_PAUSE_US)
        };
        if let Some(other) =
            hosts.iter().find(|other| other.index != host.index && answers(other) && answers(host))
        {
            return Err(format!("{ip} is on {} for {slot}, and on {} too", host.name, other.name));
        }
    }
    Ok(())
}

/// Checks, after the heal, that every holder has its addresses.
pub(super) fn check_held(hosts: &[SimHost]) -> CheckResult {
    for (host, process) in
        hosts.iter().flat_map(|host| host.processes.iter().map(move |process| (host, process)))
    {
        let held = &host.guard_state.addresses.held;
        if let Some(address) = process.spec.held_addresses().iter().find(|it| !held.contains_key(&it.ip)) {
            return Err(format!("{} runs on {} without {}", process.slot, host.name, address.ip));
        }
    }
    Ok(())
}
