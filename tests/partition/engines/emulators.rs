//! Records when each virtual machine had an emulator process, in the format of the workloads' own records. A guest
//! cannot do this itself, because its clock is not comparable. Only the host's processes are polled, and an exit that
//! is seen late makes a run look longer, never shorter.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_host::layout::parse_run_name;
use quorate_host::ports::RunId;
use quorate_host::system::{ProcessStat, process_ids};

use crate::partition::rig::boottime_ns;

/// The polling interval.
const ROUND: Duration = Duration::from_millis(10);
/// The length of the clock tick in which the kernel reports the start times of processes.
const TICK_NS: u64 = 10_000_000;

pub struct Emulators {
    ends: Arc<AtomicBool>,
    watching: Option<JoinHandle<()>>,
}

impl Emulators {
    /// Starts watching the emulators of `nodes`, and writes to the folder `records`. Each node is given by its name and
    /// by the owner in the names of its runs.
    pub fn watch(nodes: Vec<(String, String)>, records: PathBuf) -> Self {
        let ends = Arc::new(AtomicBool::new(false));
        let end = ends.clone();
        let watching = std::thread::spawn(move || {
            let mut known = BTreeMap::new();
            while !end.load(Ordering::Relaxed) {
                look(&nodes, &records, &mut known);
                std::thread::sleep(ROUND);
            }
        });
        Self { ends, watching: Some(watching) }
    }
}

impl Drop for Emulators {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        let watched = self.watching.take().map(JoinHandle::join);
        assert!(std::thread::panicking() || matches!(watched, Some(Ok(()))), "nobody watched the emulators");
    }
}

/// An emulator that was running at the last poll.
struct Emulator {
    start_time: u64,
    node: String,
    run: RunId,
}

fn look(nodes: &[(String, String)], records: &Path, known: &mut BTreeMap<u32, Emulator>) {
    for pid in process_ids() {
        if known.contains_key(&pid) {
            continue;
        }
        let Some((node, run)) = machine(pid, nodes) else { continue };
        let Some(stat) = ProcessStat::read(pid) else { continue };
        let emulator = Emulator { start_time: stat.start_time, node, run };
        write(records, "start", pid, &emulator, stat.start_time * TICK_NS);
        known.insert(pid, emulator);
    }
    known.retain(|pid, emulator| {
        let lives = ProcessStat::read(*pid)
            .is_some_and(|stat| stat.start_time == emulator.start_time && !stat.is_dead());
        write(records, "tick", *pid, emulator, boottime_ns());
        lives
    });
}

/// Returns the node and the run of a process, if it is an emulator of one of these nodes.
fn machine(pid: u32, nodes: &[(String, String)]) -> Option<(String, RunId)> {
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    if !name.starts_with("qemu-system") {
        return None;
    }
    let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    let guest = arguments.split('\0').find_map(|one| one.strip_prefix("guest="))?;
    let guest = guest.split(',').next()?;
    nodes.iter().find_map(|(node, owner)| Some((node.clone(), parse_run_name(owner, guest)?)))
}

fn write(records: &Path, event: &str, pid: u32, emulator: &Emulator, boottime_ns: u64) {
    let Emulator { node, run, .. } = emulator;
    let line = serde_json::json!({
        "event": event, "instance": run.instance.to_string(), "node": node, "token": run.instance.token.to_string(),
        "pid": pid, "boottime_ns": boottime_ns,
    });
    let file =
        File::options().create(true).append(true).open(records.join(run.instance.slot.service.as_str()));
    file.and_then(|mut file| writeln!(file, "{line}")).unwrap();
}
