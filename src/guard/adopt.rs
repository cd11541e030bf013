//! Opening the guard: it takes over what an earlier guard left running, found by process id, start time and boot, and
//! kills what has no record. It enforces the stored deadlines before it accepts any connection.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_core::ids::SlotId;
use quorate_core::observation::Unavailable;
use quorate_core::spec::{ExecutorKind, Workload};
use quorate_core::units::BootMs;

use super::records::{RunRecord, RunStore, SlotStore, make_private_folder};
use super::run::{InstanceRun, RawExit};
use crate::guard::background_io::BackgroundIo;
use crate::guard::cgroup_trees::{CgroupTrees, ProcessTracking};
use crate::guard::guard_log::GuardLog;
use crate::guard::instance_cgroup::InstanceCgroup;
use crate::guard::supervisor::{SupervisedSlot, Supervisor};
use crate::guard::twin_monitor::TwinMonitor;
use crate::host::{ProcessStat, boot_id, boot_now, process_ids};
use crate::instance_logs::LogRetention;
use crate::layout::{CgroupNames, DataLayout, guard_name};

/// The control groups of the guard and its twin, which lie beside those of the instances.
pub const OWN_CGROUPS: [&str; 2] = ["guard", "twin"];

/// How a guard is to work.
#[derive(Debug, Clone, Copy)]
pub struct GuardSettings {
    /// What finds and ends an instance's processes.
    pub track: ProcessTracking,
    /// How much output is kept.
    pub log_retention: LogRetention,
    /// Reset the host when a kill takes too long?
    pub reset_host: bool,
    /// Nothing will run here, so no twin is needed.
    pub without_twin: bool,
}

/// The control groups of a data directory's guard. Its twin finds them in the same places.
pub fn detect_cgroups(layout: &DataLayout, track: ProcessTracking) -> CgroupTrees {
    let names = CgroupNames::new(guard_name(layout.root()));
    CgroupTrees::detect(names, crate::host::disk_of(layout.root()), track)
}

/// Why there can be no twin, if so.
fn explain_missing_twin(wanted: &GuardSettings, cgroups: &CgroupTrees) -> Option<Unavailable> {
    let (why, remedy) = if wanted.without_twin {
        ("nothing runs here, so the guard has no twin", "nothing is to be done")
    } else if cgroups.tracking.is_none() {
        (
            "no control groups can be made here: instances are killed by process group, which they can leave",
            "run the node as root on a host with control groups",
        )
    } else {
        return None;
    };
    Some(Unavailable { why: why.to_owned(), remedy: remedy.to_owned() })
}

impl Supervisor {
    /// Opens the guard's files and takes over the instances that run.
    pub fn open(layout: DataLayout, wanted: GuardSettings, journal: GuardLog) -> anyhow::Result<Self> {
        let boot = boot_id().context("cannot tell which boot this is")?;
        let name = guard_name(layout.root());
        let cgroups = detect_cgroups(&layout, wanted.track);
        cgroups.enter_group(OWN_CGROUPS[0]);
        let impossible = explain_missing_twin(&wanted, &cgroups);
        let slots = SlotStore::open(layout.guard_dir().join("slots"))?;
        let records = slots.load_all()?;
        let runs = RunStore::open(&runs_folder(&layout, &name), &boot)?;
        let mut supervisor = Self {
            lease: runs.load_lease(),
            background_io: BackgroundIo::spawn(slots, layout.clone(), journal.clone())?,
            layout,
            boot,
            node: None,
            cgroups,
            runs,
            log: journal,
            log_retention: wanted.log_retention,
            slots: records
                .into_iter()
                .map(|(id, record)| {
                    (
                        id,
                        SupervisedSlot {
                            saved_token: record.highest,
                            history: record,
                            ..SupervisedSlot::default()
                        },
                    )
                })
                .collect(),
            orphan_groups: Vec::new(),
            replies: Vec::new(),
            changed: false,
            twin: TwinMonitor::new(impossible),
            reset_host: wanted.reset_host,
            launch_count: 0,
            node_connected: false,
            hidden_slots: Default::default(),
            started_slots: Default::default(),
            next_ticket: 0,
            next_upkeep: BootMs(0),
        };
        supervisor.adopt_runs()?;
        supervisor.tick();
        Ok(supervisor)
    }

    fn adopt_runs(&mut self) -> anyhow::Result<()> {
        let (records, broken) = self.runs.load_all()?;
        for error in broken {
            self.log.write_line(&error);
        }
        for record in records {
            let id = record.start.id.slot.clone();
            let group = self.cgroups.make_group(&id, record.placement.uses_slice)?;
            self.adopt_run(id, record, group);
        }
        let owned: BTreeSet<(SlotId, bool)> = self
            .slots
            .iter()
            .filter_map(|(id, slot)| Some((id.clone(), slot.run.as_ref()?.record.placement.uses_slice)))
            .collect();
        for (slot, slice) in self.cgroups.slots_with_groups() {
            if !owned.contains(&(slot.clone(), slice))
                && let Some(group) = self.cgroups.make_group(&slot, slice)?
            {
                if !group.list_processes().is_empty() {
                    self.log.write_line(&format!("{slot}: runs without a record and is killed"));
                }
                self.orphan_groups.push(group);
            }
        }
        Ok(())
    }

    fn adopt_run(&mut self, id: SlotId, mut record: RunRecord, group: Option<InstanceCgroup>) {
        self.node = Some(record.node.clone());
        let folder = self.layout.instance_dir(&id);
        let driven = record.start.spec.workload.executor_kind() != ExecutorKind::Process;
        if record.pid.is_none()
            && !driven
            && let Some((pid, stat)) = find_main_process(&record, &folder, group.as_ref())
        {
            record.pid = Some(pid);
            record.start_time = stat.start_time;
            let _ = self.runs.save(&record);
        }
        let token = record.start.id.token;
        if let Some(why) = &record.placement.no_cgroup_reason {
            self.twin.disarm_for(&id, why, boot_now());
        }
        let mut run = InstanceRun::new(record, folder, group, false);
        // What an engine was handed is not known to have begun: the node asks the engine.
        if run.has_started() && !run.is_main_alive() {
            run.exit = Some(RawExit::Unknown);
        }
        let state = if run.exit.is_none() { "taken over" } else { "was gone" };
        self.log.write_line(&format!("{}: {state}", run.record.start.id));
        let slot = self.slots.entry(id).or_default();
        // A disk wiped under a running instance: its token was accepted here, so it still counts.
        if slot.history.highest < token {
            slot.history.highest = token;
        }
        slot.run = Some(run);
    }

    /// Removes the records of this boot and the groups of guard and twin, when nothing runs or the last kills took too
    /// long.
    pub fn clean_up(&self) {
        self.runs.remove_all();
        self.cgroups.remove_groups(&OWN_CGROUPS);
    }
}

/// The main process of a run whose guard died between the fork and writing it down.
fn find_main_process(
    record: &RunRecord,
    folder: &Path,
    group: Option<&InstanceCgroup>,
) -> Option<(u32, ProcessStat)> {
    let candidates = group.map_or_else(process_ids, InstanceCgroup::list_processes);
    candidates.into_iter().find_map(|pid| {
        let stat = ProcessStat::read(pid).filter(|stat| stat.session == pid && !stat.is_dead())?;
        super::run::carries_name(pid, &record.start.id, folder).then_some((pid, stat))
    })
}

/// The slots whose containers an engine with root's rights runs now, by what the guard of this data directory has
/// written down.
pub fn find_root_container_slots(root: &Path) -> BTreeSet<SlotId> {
    let (layout, name) = (DataLayout::new(root), guard_name(root));
    let found = boot_id().ok().and_then(|boot| RunStore::open_existing(&runs_folder(&layout, &name), &boot));
    let runs = found.and_then(|runs| runs.load_all().ok()).map(|(runs, _)| runs).unwrap_or_default();
    let of_root = |run: &RunRecord| {
        matches!(run.start.spec.workload, Workload::Container(_)) && run.placement.no_cgroup_reason.is_none()
    };
    runs.into_iter().filter(of_root).map(|run| run.start.id.slot).collect()
}

/// Below /run for root, since it ends with the boot; else in the data directory, tagged with the boot.
pub fn runs_folder(layout: &DataLayout, name: &str) -> PathBuf {
    let run = PathBuf::from("/run/quorate").join(name);
    if rustix::process::getuid().is_root() && make_private_folder(&run).is_ok() {
        return run;
    }
    layout.guard_dir().join("runs")
}
