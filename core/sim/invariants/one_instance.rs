//! Checks that no exclusive slot ever has two processes at the same true time, on any hosts.

use crate::host::SimHost;
use crate::host::process::SimProcess;
use crate::invariants::evidence::EvidenceChecker;

/// Checks a slot when a process of it starts. True if it runs twice and one of the two is excused. The spec of a
/// simulated service says whether it is exclusive, so State is not needed.
pub(super) fn check_single_instance(
    host: usize,
    process: &SimProcess,
    hosts: &[SimHost],
    evidence: &EvidenceChecker,
    excused: &[usize],
) -> Result<bool, String> {
    let mut residual = false;
    for (twin_host, duplicate) in duplicate_processes(host, process, hosts) {
        if evidence.is_excused_beside((twin_host, duplicate), process, excused)
            || evidence.is_excused_beside((host, process), duplicate, excused)
        {
            residual = true;
            continue;
        }
        return Err(format!(
            "{}@{} runs on host {host} while @{} still runs on host {twin_host}",
            process.slot, process.token, duplicate.token
        ));
    }
    Ok(residual)
}

/// The other processes of an exclusive slot, with their hosts.
pub(super) fn duplicate_processes<'a>(
    host: usize,
    process: &SimProcess,
    hosts: &'a [SimHost],
) -> impl Iterator<Item = (usize, &'a SimProcess)> {
    let slot = process.slot.clone();
    let serial = process.serial;
    let exclusive = process.spec.exclusive == Some(true);
    let all = hosts.iter().flat_map(|other| other.processes.iter().map(|process| (other.index, process)));
    all.filter(move |(other, duplicate)| {
        exclusive && duplicate.slot == slot && (duplicate.serial != serial || *other != host)
    })
}
