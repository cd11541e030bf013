//! Finds out whether the host runs out of memory. Kills are read from the kernel's log, because the counter in
//! `/proc/vmstat` also includes those at a service's own limit.

use std::cmp::Reverse;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;

use quorate_host::system::{boot_now, process_ids, read_text, resident_kib};
use quorate_model::host_room::{MemoryGauge, MemoryShortage};
use quorate_model::observation::NodeUsage;
use quorate_model::units::{BootMs, MemoryMib, Millis};

const KILL_SHOWN_FOR: Millis = Millis(3_600_000);
const LIST_INTERVAL: Millis = Millis(60_000);
const MAX_PROCESSES: usize = 3;
/// A flood of kernel messages must not hold up the check.
const MAX_RECORDS: usize = 100_000;

#[derive(Default)]
pub(super) struct MemoryWatch {
    gauge: MemoryGauge,
    /// `None` if this account may not read it.
    kernel_log: Option<File>,
    last_kill: Option<(BootMs, String)>,
    listed_at: Option<BootMs>,
    largest: Vec<(String, MemoryMib)>,
}

impl MemoryWatch {
    pub(super) fn open() -> Self {
        let mut kernel_log = File::options().read(true).custom_flags(libc::O_NONBLOCK).open("/dev/kmsg").ok();
        // The node itself may have been the victim.
        let last_kill = kernel_log.as_mut().and_then(read_last_kill);
        Self { kernel_log, last_kill, ..Self::default() }
    }

    pub(super) fn check(&mut self, usage: &NodeUsage) -> Option<MemoryShortage> {
        let now = boot_now();
        // The log's clock drifts, so a new record gets the present time.
        if let Some((_, program)) = self.kernel_log.as_mut().and_then(read_last_kill) {
            self.last_kill = Some((now, program));
        }
        self.last_kill.take_if(|(at, _)| now.duration_since(*at) >= KILL_SHOWN_FOR);
        let available = MemoryMib(usage.memory_total.0.saturating_sub(usage.memory_used.0));
        let is_lasting = self.gauge.observe(available, usage.memory_total, now);
        if !is_lasting && self.last_kill.is_none() {
            return None;
        }
        if self.listed_at.is_none_or(|at| now.duration_since(at) >= LIST_INTERVAL) {
            self.listed_at = Some(now);
            self.largest = list_largest_processes();
        }
        let killed = self.last_kill.as_ref().map(|(_, program)| program.clone());
        Some(MemoryShortage { is_lasting, killed, largest: self.largest.clone() })
    }
}

/// Reads the records that are new. Each read returns one.
fn read_last_kill(log: &mut File) -> Option<(BootMs, String)> {
    let mut record = [0; 8_192];
    let mut last = None;
    for _ in 0..MAX_RECORDS {
        match log.read(&mut record) {
            Ok(0) => break,
            Ok(length) => last = parse_kill(&String::from_utf8_lossy(&record[..length])).or(last),
            // Unread records were overwritten, and the next read continues after them.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
            Err(_) => break,
        }
    }
    last
}

/// Parses `PRIORITY,NUMBER,MICROSECONDS,FLAGS;TEXT`. A kill at a group's limit begins with "Memory cgroup" instead.
fn parse_kill(record: &str) -> Option<(BootMs, String)> {
    let (head, text) = record.split_once(';')?;
    let (_, victim) = text.strip_prefix("Out of memory")?.split_once(": Killed process ")?;
    let (program, _) = victim.split_once('(')?.1.rsplit_once(") total-vm:")?;
    let mut fields = head.split(',');
    let is_from_kernel = fields.next()?.parse::<u32>().ok()? < 8;
    let at = BootMs(fields.nth(1)?.parse::<u64>().ok()? / 1_000);
    is_from_kernel.then(|| (at, clean_name(program)))
}

/// A process chooses its own name, which must stay plain text in terminals and notifications.
fn clean_name(name: &str) -> String {
    name.trim().replace(|letter: char| !letter.is_ascii_alphanumeric() && !" -_.:".contains(letter), "?")
}

fn list_largest_processes() -> Vec<(String, MemoryMib)> {
    let mut sizes: Vec<(u32, u64)> =
        process_ids().into_iter().filter_map(|pid| Some((pid, resident_kib(pid)?))).collect();
    sizes.sort_by_key(|(_, kib)| Reverse(*kib));
    let named = sizes.into_iter().filter_map(|(pid, kib)| {
        Some((clean_name(&read_text(format!("/proc/{pid}/comm")).ok()?), MemoryMib(kib >> 10)))
    });
    named.take(MAX_PROCESSES).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_kill_for_the_whole_host_counts() {
        let parse = |priority: u32, reason: &str| {
            parse_kill(&format!(
                "{priority},812,5000999,-;{reason}: Killed process 71 (a) <b) total-vm:9kB, anon-rss:4kB\n"
            ))
        };
        assert_eq!(parse(3, "Out of memory"), Some((BootMs(5_000), "a? ?b".to_owned())));
        assert!(parse(3, "Out of memory (oom_kill_allocating_task)").is_some());
        assert_eq!(parse(3, "Memory cgroup out of memory"), None);
        assert_eq!(parse(11, "Out of memory"), None);
    }
}
