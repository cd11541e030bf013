//! The traces of a run on the host besides its domain: this node's mark that the run was started, the emulator's
//! process, and the exit reason in the domain's log. They are needed because libvirt forgets a transient domain when it
//! stops.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use quorate_host::layout::{parse_run_name, run_name};
use quorate_host::ports::{EngineRunExit, RunId};
use quorate_host::system::ProcessStat;

/// Where libvirt writes the process id of each domain.
const PID_DIR: &str = "/run/libvirt/qemu";
/// Where libvirt logs how each domain began and ended.
const LOG_DIR: &str = "/var/log/libvirt/qemu";
/// Where libvirt keeps the variables of each domain's UEFI firmware.
const FIRMWARE_STATE_DIR: &str = "/var/lib/libvirt/qemu/nvram";
/// More than the longest log of a start, with all its arguments.
const TAIL_BYTES: u64 = 64 << 10;

/// A node's marks, kept in /run. A reboot clears them together with the machines, and access never waits for a disk.
pub(super) struct DomainMarks {
    owner: String,
    folder: PathBuf,
}

impl DomainMarks {
    pub(super) fn for_owner(owner: &str) -> Self {
        Self { owner: owner.to_owned(), folder: Path::new("/run/quorate").join(owner).join("machines") }
    }

    /// Marks a run with its domain's name. Written before libvirt is called.
    pub(super) fn insert(&self, run: &RunId, domain: &str) -> std::io::Result<()> {
        fs::create_dir_all(&self.folder)?;
        fs::write(self.folder.join(run_name(&self.owner, run)), domain)
    }

    /// Returns the name of a run's domain. This is the run's own name, unless the domain migrated from another host.
    pub(super) fn domain_name(&self, run: &RunId) -> String {
        let own = run_name(&self.owner, run);
        fs::read_to_string(self.folder.join(&own)).ok().filter(|name| !name.is_empty()).unwrap_or(own)
    }

    fn notes_path(&self, domain: &str) -> PathBuf {
        self.folder.join(format!("notes-{domain}"))
    }

    /// Keeps lines for the reports of a domain, which the next process of the node has to repeat.
    pub(super) fn write_notes(&self, domain: &str, notes: &[String]) -> std::io::Result<()> {
        if notes.is_empty() {
            return Ok(());
        }
        fs::create_dir_all(&self.folder)?;
        fs::write(self.notes_path(domain), notes.join("\n"))
    }

    pub(super) fn read_notes(&self, domain: &str) -> Vec<String> {
        fs::read_to_string(self.notes_path(domain)).unwrap_or_default().lines().map(str::to_owned).collect()
    }

    pub(super) fn remove_notes(&self, domain: &str) {
        let _ = fs::remove_file(self.notes_path(domain));
    }

    pub(super) fn remove(&self, run: &RunId) {
        self.remove_notes(&self.domain_name(run));
        let _ = fs::remove_file(self.folder.join(run_name(&self.owner, run)));
        // The guard removes the parent folder once nothing runs.
        let _ = fs::remove_dir(&self.folder);
    }

    /// Every marked run, with its domain's name.
    pub(super) fn list_marks(&self) -> BTreeMap<RunId, String> {
        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let runs = entries.filter_map(|entry| parse_run_name(&self.owner, entry.file_name().to_str()?));
        runs.map(|run| (run.clone(), self.domain_name(&run))).collect()
    }
}

/// Returns the emulator process of a domain, if it is alive.
pub(super) fn find_process(name: &str) -> Option<u32> {
    let text = fs::read_to_string(Path::new(PID_DIR).join(format!("{name}.pid"))).ok()?;
    let pid: u32 = text.trim().parse().ok()?;
    // The pid file may be stale, and the pid reused by another process.
    let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let guest_argument = format!("guest={name},");
    let is_emulator =
        arguments.split(|byte| *byte == 0).any(|one| one.starts_with(guest_argument.as_bytes()));
    (is_emulator && ProcessStat::read(pid).is_some_and(|stat| !stat.is_dead())).then_some(pid)
}

/// Removes a domain's UEFI variables. libvirt only does this when a domain is undefined, and transient domains are
/// never defined.
pub(super) fn remove_firmware_state(name: &str) {
    let _ = fs::remove_file(Path::new(FIRMWARE_STATE_DIR).join(format!("{name}_VARS.fd")));
}

/// How a domain ended, if its log says that it did.
pub(super) fn read_exit(name: &str) -> Option<EngineRunExit> {
    let mut file = File::open(Path::new(LOG_DIR).join(format!("{name}.log"))).ok()?;
    let length = file.metadata().ok()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES))).ok()?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).ok()?;
    parse_exit(&String::from_utf8_lossy(&bytes))
}

fn parse_exit(log: &str) -> Option<EngineRunExit> {
    const EXIT_MARK: &str = ": shutting down, reason=";
    let at = log.rfind(EXIT_MARK)?;
    if log.rfind(": starting up libvirt").is_some_and(|begun| begun > at) {
        return None;
    }
    let reason = log[at + EXIT_MARK.len()..].split_whitespace().next().unwrap_or_default();
    // Only a guest that powered itself off gets an exit code.
    let code = (reason == "shutdown").then_some(0);
    Some(EngineRunExit { code, moved: reason == "migrated", ..EngineRunExit::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_is_read_from_the_log_of_the_last_beginning() {
        let begun = "2026-01-01 10:00:00.000+0000: starting up libvirt version: 9.0.0\nargs\n";
        let off = "2026-01-01 10:00:09.000+0000: shutting down, reason=shutdown\n";
        let gone = "2026-01-01 10:00:09.000+0000: shutting down, reason=crashed\n";
        assert_eq!(parse_exit(begun), None);
        assert_eq!(parse_exit(&format!("{begun}{off}")).unwrap().code, Some(0));
        let left = "2026-01-01 10:00:09.000+0000: shutting down, reason=migrated\n";
        assert!(parse_exit(&format!("{begun}{left}")).unwrap().moved);
        assert_eq!(parse_exit(&format!("{begun}{off}{begun}")), None);
        assert_eq!(parse_exit(&format!("{begun}{off}{begun}{gone}")).unwrap().code, None);
    }
}
