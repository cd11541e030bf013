//! Units that already exist on the host: which of them may be managed, and which run each one belongs to. Such a unit
//! carries no record of its run, so a mark is kept in a folder that a reboot clears.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use quorate_host::ports::RunId;
use quorate_model::observation::UnitFinding;
use zbus::wire::OwnedObjectPath;

use crate::systemd::bus::SystemdBus;

const MARKS_ROOT: &str = "/run/quorate";
const PROCESS_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Refuses a unit that is already active, or that anything other than this node could start.
///
/// If systemd started the unit at boot, restarted it, or pulled it in for another unit, it would run without a grant or
/// a lease, possibly while the exclusive service runs on another node. The check runs before each start. A later change
/// to the unit is only reported, by `list_runs`.
pub(super) async fn check_unit(bus: &SystemdBus, name: &str) -> Result<(), String> {
    let query_error = |error: zbus::Error| format!("spec.unit: {name} cannot be asked about: {error}");
    let unit = bus.manager().load_unit(name).await.map_err(query_error)?;
    let state: String = bus.read_property(&unit, "Unit", "LoadState").await.map_err(query_error)?;
    if state != "loaded" {
        return Err(format!(
            "spec.unit: {name} is {state} on this node; install the unit there, or name another"
        ));
    }
    if let Some(why) = find_other_starter(bus, name).await.map_err(query_error)? {
        return Err(format!("spec.unit: {why}"));
    }
    let remains: bool = bus.read_property(&unit, "Service", "RemainAfterExit").await.map_err(query_error)?;
    if remains && is_oneshot(bus, &unit).await.map_err(query_error)? {
        return Err(format!(
            "spec.unit: {name} has Type=oneshot and RemainAfterExit=yes, so no process shows whether it runs; name the unit of the program itself"
        ));
    }
    let active: String = bus.read_property(&unit, "Unit", "ActiveState").await.map_err(query_error)?;
    if matches!(active.as_str(), "active" | "activating" | "reloading") {
        return Err(format!("spec.unit: {name} runs already, started by somebody else; stop it first"));
    }
    Ok(())
}

pub(super) async fn is_oneshot(bus: &SystemdBus, unit: &OwnedObjectPath) -> zbus::Result<bool> {
    Ok(bus.read_property::<String>(unit, "Service", "Type").await? == "oneshot")
}

/// The start job of a oneshot unit lasts as long as its program, so such a unit counts as started once it has a process.
/// For any other unit, this never returns.
pub(super) async fn await_oneshot_process(bus: &SystemdBus, name: &str) -> u32 {
    if let Ok(unit) = bus.manager().load_unit(name).await
        && is_oneshot(bus, &unit).await.unwrap_or(false)
    {
        loop {
            tokio::time::sleep(PROCESS_POLL_INTERVAL).await;
            if let Ok(pid @ 1..) = bus.read_property::<u32>(&unit, "Service", "MainPID").await {
                return pid;
            }
        }
    }
    std::future::pending().await
}

pub(super) async fn inspect_unit(bus: &SystemdBus, name: &str) -> zbus::Result<Option<UnitFinding>> {
    // A run may begin or end while systemd answers, so the marks are read before and after.
    let was_marked = is_marked(name);
    let unit = bus.manager().load_unit(name).await?;
    let active: String = bus.read_property(&unit, "Unit", "ActiveState").await?;
    if !matches!(active.as_str(), "inactive" | "failed") && !was_marked && !is_marked(name) {
        return Ok(Some(UnitFinding::Stray));
    }
    if bus.read_property::<String>(&unit, "Unit", "LoadState").await? != "loaded" {
        return Ok(None);
    }
    Ok(find_other_starter(bus, name).await?.map(UnitFinding::OtherStarter))
}

/// True if any of the nodes on this host has started the unit.
fn is_marked(name: &str) -> bool {
    let owners = fs::read_dir(MARKS_ROOT).into_iter().flatten().flatten();
    let mut marks =
        owners.flat_map(|owner| UnitMarks::for_owner(&owner.file_name().to_string_lossy()).list_marks());
    marks.any(|(_, unit)| unit == name)
}

/// Describes what else could start a unit, with a remedy. Returns `None` if only this node can.
pub(super) async fn find_other_starter(bus: &SystemdBus, name: &str) -> zbus::Result<Option<String>> {
    let unit = bus.manager().load_unit(name).await?;
    let enabled: String = bus.read_property(&unit, "Unit", "UnitFileState").await?;
    if matches!(enabled.as_str(), "enabled" | "enabled-runtime" | "linked-runtime" | "alias" | "generated") {
        return Ok(Some(format!(
            "{name} is {enabled}: the host would start it by itself; run systemctl disable {name}: only the cluster may start it"
        )));
    }
    let restart: String = bus.read_property(&unit, "Service", "Restart").await?;
    if restart != "no" {
        return Ok(Some(format!(
            "{name} has Restart={restart}; set Restart=no in a drop-in: only the cluster may start it again"
        )));
    }
    for property in ["TriggeredBy", "WantedBy", "RequiredBy", "UpheldBy", "BoundBy"] {
        // Older managers do not know all of these.
        let names: Vec<String> = bus.read_property(&unit, "Unit", property).await.unwrap_or_default();
        if !names.is_empty() {
            return Ok(Some(format!(
                "{name} is started by {}; take it out of those: only the cluster may start it",
                names.join(", ")
            )));
        }
    }
    Ok(None)
}

/// Maps runs to their units. Kept in /run, so that reading never waits for a disk.
#[derive(Debug, Clone)]
pub(super) struct UnitMarks {
    folder: PathBuf,
}

impl UnitMarks {
    /// The marks of one node's runs. A reboot clears the marks and stops the units.
    pub(super) fn for_owner(owner: &str) -> Self {
        Self { folder: PathBuf::from(MARKS_ROOT).join(owner).join("units") }
    }

    fn mark_path(&self, run: &RunId) -> PathBuf {
        self.folder.join(crate::systemd::names::unit_name("unit", run))
    }

    /// Assigns a unit to a run. Call this before starting the unit.
    pub(super) fn insert(&self, run: &RunId, unit: &str) -> std::io::Result<()> {
        fs::create_dir_all(&self.folder)?;
        fs::write(self.mark_path(run), unit)
    }

    pub(super) fn get(&self, run: &RunId) -> Option<String> {
        fs::read_to_string(self.mark_path(run)).ok()
    }

    /// Another run that has the unit, if there is one.
    pub(super) fn find_other_run(&self, run: &RunId, unit: &str) -> Option<RunId> {
        self.list_marks()
            .into_iter()
            .find(|(other, name)| other != run && name == unit)
            .map(|(other, _)| other)
    }

    /// Returns when a run was assigned its unit, in wall clock seconds, as the journal uses.
    pub(super) fn assigned_at(&self, run: &RunId) -> Option<u64> {
        let written = fs::metadata(self.mark_path(run)).ok()?.modified().ok()?;
        Some(written.duration_since(std::time::UNIX_EPOCH).ok()?.as_secs())
    }

    pub(super) fn remove(&self, run: &RunId) {
        let _ = fs::remove_file(self.mark_path(run));
    }

    /// Every run and its unit.
    pub(super) fn list_marks(&self) -> Vec<(RunId, String)> {
        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        entries
            .filter_map(|entry| {
                let run = crate::systemd::names::parse_unit_name("unit", entry.file_name().to_str()?)?;
                Some((run, fs::read_to_string(entry.path()).ok()?))
            })
            .collect()
    }
}
