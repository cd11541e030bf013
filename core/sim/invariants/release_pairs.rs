//! Checks that the two overlapping instances of an exclusive service are never on two hosts.

use crate::ground_truth::CheckResult;
use crate::host::SimHost;
use crate::host::process::SimProcess;

/// `process` has just started, and was granted while its exclusive service had one replica.
pub(crate) fn check_start(
    host: usize,
    process: &SimProcess,
    hosts: &[SimHost],
    is_excused: impl Fn(usize, &SimProcess) -> bool,
) -> CheckResult {
    for there in hosts.iter().filter(|there| there.index != host) {
        for other in there.processes.iter().filter(|other| other.slot.service == process.slot.service) {
            if (process.spec.overlaps || other.spec.overlaps) && !is_excused(there.index, other) {
                return Err(format!(
                    "{} starts on {} while {} runs on {}",
                    process.slot, hosts[host].name, other.slot, there.name
                ));
            }
        }
    }
    Ok(())
}
