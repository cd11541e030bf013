//! Checks that what truly runs on a host fits into its capacity.

use crate::ground_truth::CheckResult;
use crate::host::SimHost;
use crate::invariants::evidence::EvidenceChecker;
use crate::world_setup::HOST_CAPACITY;

/// A process is not counted if its claim ended by silence while its host's clock, or both guard and twin, were frozen.
/// The cluster cannot know that such a process still runs.
pub(super) fn check_capacity(
    host: usize,
    hosts: &[SimHost],
    evidence: &EvidenceChecker,
    excused: &[usize],
) -> CheckResult {
    let Some(host) = hosts.get(host) else { return Ok(()) };
    let counted =
        || host.processes.iter().filter(|process| !evidence.is_excused(host.index, process, excused));
    let cpu: u32 = counted().map(|process| process.spec.resources.cpu.0).sum();
    let memory: u64 = counted().map(|process| process.spec.resources.memory.0).sum();
    if cpu > HOST_CAPACITY.cpu.0 || memory > HOST_CAPACITY.memory.0 {
        return Err(format!("host {} runs {cpu} of {} mCPU, {memory} MiB", host.index, HOST_CAPACITY.cpu.0));
    }
    Ok(())
}
