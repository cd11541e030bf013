//! Prepares the files of a run, and then creates its domain, or takes the one that a live migration has brought.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Error};
use quorate_host::atomic_file::replace_beneath;
use quorate_host::beneath::OpenFolder;
use quorate_host::instance_logs::open_instance_output;
use quorate_host::layout::run_name;
use quorate_host::machine_files::{DISK_FILE, SEED_FILE, adopt_overlay};
use quorate_host::ports::{PrepareProgress, RunEnvironment, RunId};
use quorate_model::effect::StartInstance;
use quorate_model::ids::SlotId;
use quorate_model::spec::ServiceSpec;
use quorate_model::units::MemoryMib;

use crate::libvirt::domain_marks::DomainMarks;
use crate::libvirt::domain_xml::{DiskFormat, DomainSpec};
use crate::libvirt::identity::MachineIdentity;
use crate::libvirt::kept_disk::{KeptDisk, remove_loose_disks};
use crate::libvirt::places::{
    give_to_emulators, incoming_disk_paths, incoming_domain_name, list_arrivals, make_machine_folder,
};
use crate::libvirt::{
    LibvirtShared, cloud_init, console, domain_marks, domain_xml, domains, holes, image, machine_workload,
    migration_job, resource_partition,
};

/// How much longer a machine may stay paused after a move, so that its disk gets its holes back.
const MAX_FREEING_TIME: Duration = Duration::from_secs(2);

pub(super) fn wanted_disk_size(spec: &ServiceSpec) -> Option<MemoryMib> {
    spec.machine.as_ref()?.disk_size
}

/// Makes what a domain needs besides its disk. Returns the volume for cloud-init, if there is one.
pub(super) fn prepare_devices(
    slot: &SlotId,
    spec: &ServiceSpec,
    instance_folder: &Path,
    log_folder: &Path,
) -> anyhow::Result<Option<PathBuf>> {
    open_instance_output(log_folder).context("cannot open the output file")?;
    console::make_consoles_folder().context("cannot make the folder for consoles")?;
    let folder = OpenFolder::open(instance_folder)?;
    let Some(seed) = cloud_init::build_seed(slot, spec) else {
        folder.remove_all(SEED_FILE)?;
        return Ok(None);
    };
    replace_beneath(&folder, "cloud-init.draft", SEED_FILE, &[&seed])
        .context("cannot write the data for cloud-init")?;
    let path = instance_folder.join(SEED_FILE);
    give_to_emulators(&path)?;
    Ok(Some(path))
}

/// The name and the process of the domain that a live migration has brought for this start, if it is still there.
fn find_arrived_domain(environment: &RunEnvironment) -> Option<(String, u32)> {
    let name = incoming_domain_name(&environment.owner, environment.migration?);
    domain_marks::find_process(&name).map(|pid| (name, pid))
}

impl LibvirtShared {
    /// Prepares the disk in the state folder, if the machine has one.
    pub(super) async fn prepare_kept_disk(
        &self,
        start: &StartInstance,
        environment: &RunEnvironment,
        report_progress: PrepareProgress<'_>,
    ) -> anyhow::Result<()> {
        let RunEnvironment { owner, instance_folder, .. } = environment;
        let Some(state_folder) = &environment.state_folder else { return Ok(()) };
        let disk = KeptDisk::open(owner, &start.id.slot, state_folder)?;
        if let Some(operation) = environment.migration {
            let [overlay, whole] = incoming_disk_paths(instance_folder, operation);
            disk.adopt_arrived_overlay(&overlay)?;
            // A machine that wrote to any other file than its state would lose those writes at its next boot.
            if let Some((name, _)) = find_arrived_domain(environment)
                && (disk.has_name(&overlay) || disk.has_name(&whole))
            {
                if disk.has_name(&whole)
                    && let Err(error) = self.free_arrived_holes(name, &disk).await
                {
                    tracing::warn!(%error, "the disk of {} may take more space than before its move", start.id);
                }
                return Ok(());
            }
        }
        // A machine that arrived and is not resumed still has its disk open, and its UUID.
        for operation in list_arrivals(instance_folder)? {
            let name = incoming_domain_name(owner, operation);
            let destroyed = self
                .query_connection
                .run_on_thread(move |connection, _| domains::destroy_domain(connection, &name));
            destroyed.await.map_err(Error::msg)?;
        }
        adopt_overlay(instance_folder)?;
        let image = &machine_workload(start).map_err(Error::msg)?.image;
        let size = wanted_disk_size(&start.spec);
        disk.prepare_boot(image, size, report_progress).await?;
        remove_loose_disks(instance_folder)?;
        let differences = disk.list_differences(image, size).await?;
        Ok(DomainMarks::for_owner(owner)
            .write_notes(&run_name(owner, &RunId::of_start(start)), &differences)?)
    }

    async fn free_arrived_holes(&self, name: String, disk: &KeptDisk<'_>) -> anyhow::Result<()> {
        let file = disk.open_for_writing()?;
        // Machines are resumed on this same thread, so the guest stays paused even if this start is abandoned.
        let freed = self.query_connection.run_on_thread(move |connection, _| {
            if migration_job::find_arrival(connection, &name)?.is_none() {
                return Ok(());
            }
            holes::free_holes(&file, MAX_FREEING_TIME).map_err(|error| error.to_string())
        });
        freed.await.map_err(Error::msg)
    }

    pub(super) async fn launch_run(
        &self,
        start: &StartInstance,
        environment: &RunEnvironment,
    ) -> anyhow::Result<u32> {
        let RunEnvironment { owner, instance_folder, log_folder, .. } = environment;
        let run = RunId::of_start(start);
        let slot = &start.id.slot;
        let machine = machine_workload(start).map_err(Error::msg)?;
        let marks = DomainMarks::for_owner(owner);
        let mark =
            |domain: &str| marks.insert(&run, domain).with_context(|| format!("cannot note down {run}"));
        make_machine_folder(instance_folder)?;
        if let Some(operation) = environment.migration.filter(|_| environment.state_folder.is_none()) {
            let [overlay, _] = incoming_disk_paths(instance_folder, operation);
            image::adopt_disk(instance_folder, start.id.token, &overlay).map_err(Error::msg)?;
        }
        // A machine that has stopped since it arrived boots again from the disk that came with it.
        if let Some((domain, pid)) = find_arrived_domain(environment) {
            mark(&domain)?;
            return Ok(pid);
        }
        let domain_type = self.domain_type().await.map_err(Error::msg)?;
        let platform = &self.load_emulator().await.map_err(Error::msg)?.platform;
        let name = run_name(owner, &run);
        let (disk, disk_format, identity) = match &environment.state_folder {
            Some(folder) => {
                let record = KeptDisk::open(owner, slot, folder)?.read_record()?;
                (folder.join(DISK_FILE), DiskFormat::Raw, record.identity)
            }
            None => {
                let size = wanted_disk_size(&start.spec);
                let overlay = image::prepare_overlay(
                    instance_folder,
                    start.id.token,
                    &machine.image,
                    size,
                    start.keeps_disk,
                )
                .await;
                (
                    overlay.map_err(Error::msg)?,
                    DiskFormat::Overlay,
                    MachineIdentity::derive(owner, slot).for_one_run(&name),
                )
            }
        };
        let seed = prepare_devices(slot, &start.spec, instance_folder, log_folder)?;
        // Any other machine may still move to a node of an earlier release, which has no folder for the socket.
        let has_console = start.spec.keeps_machine_disk() || start.spec.machine.is_some();
        let console_socket = has_console.then(|| console::socket_path(&identity.format_uuid()));
        let partition = environment.cgroup.as_deref().map(resource_partition::prepare_partition);
        let xml = domain_xml::build_domain_xml(&DomainSpec {
            owner,
            run: &run,
            machine,
            identity,
            domain_type,
            platform,
            disk: &disk,
            disk_format,
            seed: seed.as_deref(),
            console: &log_folder.join("current"),
            console_socket: console_socket.as_deref(),
            partition: partition.as_deref(),
        });
        mark(&name)?;
        let domain_name = name.clone();
        self.start_connection
            .run_on_thread(move |connection, wanted| {
                domains::create_domain(connection, &domain_name, &xml, wanted)
            })
            .await
            .map_err(Error::msg)?;
        domain_marks::find_process(&name)
            .with_context(|| format!("libvirt started {name} and its process is not to be found"))
    }
}
