//! Checks that a process starts with a number for each automatic port, and that no other process on its host has it.

use quorate_model::spec::AUTO_PORTS;

use crate::ground_truth::CheckResult;
use crate::host::SimHost;
use crate::host::process::SimProcess;

pub(super) fn check_ports(host: &SimHost, process: &SimProcess) -> CheckResult {
    let SimProcess { slot, spec, .. } = process;
    if spec.count_auto_ports() > 0 {
        return Err(format!("{slot} starts on {} without its automatic port", host.name));
    }
    let Some(port) = spec.workload.listen_port().filter(|port| AUTO_PORTS.contains(port)) else {
        return Ok(());
    };
    let mut others = host.processes.iter().filter(|other| other.serial != process.serial);
    match others.find(|other| other.spec.workload.listen_port() == Some(port)) {
        Some(other) => Err(format!("{slot} and {} both have port {port} on {}", other.slot, host.name)),
        None => Ok(()),
    }
}
