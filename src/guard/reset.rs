//! The last resort, used only if the operator enabled it: when a kill does not complete in time, the host is reset at
//! once, without a clean shutdown.

use std::io;
use std::path::Path;

use quorate_model::ids::SlotId;

use crate::guard_log::GuardLog;

/// The kernel interface that resets the host.
const SYSRQ_TRIGGER: &str = "/proc/sysrq-trigger";

/// Resets the host because the given slot cannot be killed. Returns only if the reset fails.
pub fn reset_host(log: &GuardLog, because: &SlotId) {
    log.write_line(&format!("{because}: cannot be killed in time; the host is reset"));
    if let Err(error) = write_trigger(Path::new(SYSRQ_TRIGGER)) {
        log.write_line(&format!("the host cannot be reset: {SYSRQ_TRIGGER}: {error}"));
    }
}

fn write_trigger(trigger: &Path) -> io::Result<()> {
    // Reboot immediately, without sync or unmount, which a hung task could block.
    std::fs::write(trigger, "b")
}

/// True if this process has permission to reset the host.
pub fn is_possible() -> bool {
    std::fs::OpenOptions::new().write(true).open(SYSRQ_TRIGGER).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_asks_the_kernel_for_an_immediate_boot() {
        let folder = tempfile::tempdir().unwrap();
        let trigger = folder.path().join("trigger");
        write_trigger(&trigger).unwrap();
        assert_eq!(std::fs::read_to_string(trigger).unwrap(), "b");
        assert!(write_trigger(Path::new("/no/such/folder/trigger")).is_err());
    }
}
