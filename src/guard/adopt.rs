//! Guard startup: adopts the instances that an earlier guard left running.
//!
//! A guard may crash or be replaced while instances run, and the next guard must neither lose track of an instance nor
//! mistake another process for one.
//! - A process id may have been reused, so a process is identified by id, start time and boot.
//! - The earlier guard may have died between the fork and saving the process id. The run record is written before the
//!   fork, so the main process is found by the instance name in its environment.
//! - A control group without a readable record has no known deadline, so its processes are killed.
//! - A deadline may have passed meanwhile, so stored deadlines are enforced before any connection is accepted.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_host::instance_logs::LogRetention;
use quorate_host::layout::{CgroupNames, DataLayout, guard_name};
use quorate_host::system::{ProcessStat, boot_id, boot_now, process_ids};
use quorate_model::ids::SlotId;
use quorate_model::observation::Unavailable;
use quorate_model::spec::{ExecutorKind, Workload};
use quorate_model::units::BootMs;

use super::records::{RunRecord, RunStore, SlotStore, make_private_folder};
use super::run::{InstanceRun, RawExit};
use crate::background_io::BackgroundIo;
use crate::cgroup_trees::{CgroupTrees, ProcessTracking};
use crate::guard_log::GuardLog;
use crate::instance_cgroup::InstanceCgroup;
use crate::supervisor::{SupervisedSlot, Supervisor};
use crate::twin_monitor::TwinMonitor;

/// The control groups of the guard and its twin, which are siblings of the instances' groups.
pub const OWN_CGROUPS: [&str; 2] = ["guard", "twin"];

#[derive(Debug, Clone, Copy)]
pub struct GuardSettings {
    /// How an instance's processes are found and killed.
    pub track: ProcessTracking,
    pub log_retention: LogRetention,
    /// True if the host is reset when a kill takes too long.
    pub reset_host: bool,
    /// True if no instances will run here, so no twin is needed.
    pub without_twin: bool,
}

/// The control groups of a data directory's guard. Its twin finds them in the same places.
pub fn detect_cgroups(layout: &DataLayout, track: ProcessTracking) -> CgroupTrees {
    let names = CgroupNames::new(guard_name(layout.root()));
    CgroupTrees::detect(names, quorate_host::system::disk_of(layout.root()), track)
}

/// Returns the reason why this guard cannot have a twin, if there is one.
fn explain_missing_twin(settings: &GuardSettings, cgroups: &CgroupTrees) -> Option<Unavailable> {
    let (why, remedy) = if settings.without_twin {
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
    pub fn open(layout: DataLayout, settings: GuardSettings, log: GuardLog) -> anyhow::Result<Self> {
        let boot = boot_id().context("cannot tell which boot this is")?;
        let name = guard_name(layout.root());
        let cgroups = detect_cgroups(&layout, settings.track);
        cgroups.enter_group(OWN_CGROUPS[0]);
        let twin_unavailable = explain_missing_twin(&settings, &cgroups);
        let slots = SlotStore::open(layout.guard_dir().join("slots"))?;
        let records = slots.load_all()?;
        let runs = RunStore::open(&runs_folder(&layout, &name), &boot)?;
        let mut supervisor = Self {
            lease: runs.load_lease(),
            patience: runs.load_patience(),
            patience_replies: Vec::new(),
            background_io: BackgroundIo::spawn(slots, layout.clone(), log.clone())?,
            layout,
            boot,
            node: None,
            cgroups,
            runs,
            log,
            log_retention: settings.log_retention,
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
            freezes: Default::default(),
            orphan_groups: Vec::new(),
            replies: Vec::new(),
            changed: false,
            twin: TwinMonitor::new(twin_unavailable),
            reset_host: settings.reset_host,
            launch_count: 0,
            node_connected: false,
            hidden_slots: Default::default(),
            started_slots: Default::default(),
            announcer: Default::default(),
            next_ticket: 0,
            next_upkeep: BootMs(0),
        };
        supervisor.adopt_runs()?;
        supervisor.thaw_adopted_runs();
        supervisor.tick();
        Ok(supervisor)
    }

    fn adopt_runs(&mut self) -> anyhow::Result<()> {
        let (records, broken) = self.runs.load_all()?;
        for error in broken.values() {
            self.log.write_line(error);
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
        if !broken.is_empty() || !self.orphan_groups.is_empty() {
            self.remove_unknown_addresses();
        }
        Ok(())
    }

    fn adopt_run(&mut self, id: SlotId, mut record: RunRecord, group: Option<InstanceCgroup>) {
        self.node = Some(record.node.clone());
        let folder = self.layout.instance_dir(&id);
        let has_engine = record.start.spec.workload.executor_kind() != ExecutorKind::Process;
        if record.pid.is_none()
            && !has_engine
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
        run.addresses.is_adopted = true;
        // A run that was handed to an engine may not have started. The node asks the engine about such a run.
        if run.has_started() && !run.is_main_alive() {
            run.exit = Some(RawExit::Unknown);
        }
        let state = if run.exit.is_none() { "taken over" } else { "was gone" };
        self.log.write_line(&format!("{}: {state}", run.record.start.id));
        let slot = self.slots.entry(id).or_default();
        // If the disk was wiped under a running instance, the instance's token was still accepted here and must count.
        if slot.history.highest < token {
            slot.history.highest = token;
        }
        slot.run = Some(run);
    }

    /// Removes this boot's records and the groups of guard and twin. Called when nothing runs, or when the final kills
    /// timed out.
    pub fn clean_up(&self) {
        self.runs.remove_all();
        self.cgroups.remove_groups(&OWN_CGROUPS);
    }
}

/// Finds the main process of a run whose guard died between the fork and saving the process id.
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

/// Returns the slots whose containers currently run under a rootful engine, according to the guard's run records.
pub fn find_root_container_slots(root: &Path) -> BTreeSet<SlotId> {
    let layout = DataLayout::new(root);
    let name = guard_name(root);
    let store = boot_id().ok().and_then(|boot| RunStore::open_existing(&runs_folder(&layout, &name), &boot));
    let runs = store.and_then(|runs| runs.load_all().ok()).map(|(runs, _)| runs).unwrap_or_default();
    let is_rootful = |run: &RunRecord| {
        matches!(run.start.spec.workload, Workload::Container(_)) && run.placement.no_cgroup_reason.is_none()
    };
    runs.into_iter().filter(is_rootful).map(|run| run.start.id.slot).collect()
}

/// Returns the folder for run records. For root it is below /run, which a reboot clears. For other accounts it is in
/// the data directory, where records are tagged with the boot id.
pub fn runs_folder(layout: &DataLayout, name: &str) -> PathBuf {
    let run = PathBuf::from("/run/quorate").join(name);
    if rustix::process::getuid().is_root() && make_private_folder(&run).is_ok() {
        return run;
    }
    layout.guard_dir().join("runs")
}
