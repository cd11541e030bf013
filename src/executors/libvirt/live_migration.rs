//! Live migration between two libvirt daemons, over unix sockets whose traffic the nodes tunnel. Neither host needs a
//! port, a certificate or an account on the other.
//!
//! An incoming machine arrives paused and is not a run yet, so it cannot execute while the source still does. It
//! becomes a run in `launch_run`, after the guard has admitted the start, and is resumed only in `release_run`. The
//! nodes carry the traffic between the two libvirt daemons, which therefore need no port, certificate or account for
//! one another.

use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Error, bail, ensure};
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use quorate_host::beneath::OpenFolder;
use quorate_host::mounts::is_same_mount;
use quorate_host::ports::{
    ArrivalPlaces, DiskDescription, LiveMigrator, MigrationSocket, MigrationSockets, MigrationTarget, RunId,
    SendProgress,
};
use quorate_model::ids::{OperationId, SlotId};
use quorate_model::spec::{MACHINE_STATE_DIR, ServiceSpec, Workload};
use tokio::time::{MissedTickBehavior, interval};

use crate::libvirt::connection::LibvirtConnection;
use crate::libvirt::domain_marks::{DomainMarks, find_process};
use crate::libvirt::kept_disk::KeptDisk;
use crate::libvirt::launch::{prepare_devices, wanted_disk_size};
use crate::libvirt::places::{
    give_to_emulators, incoming_disk_paths, incoming_domain_name, make_machine_folder,
};
use crate::libvirt::{
    LibvirtExecutor, LibvirtShared, describe_error, domains, image, migration_job, migration_xml,
};

/// The folder for migration sockets. The path is short because socket paths are limited in length, and the emulator
/// account can traverse it.
const MIGRATION_SOCKETS_DIR: &str = "/run/quorate-moves";
/// The sockets of the monolithic and of the modular libvirt daemon.
pub(super) const LIBVIRT_SOCKETS: [&str; 2] = ["/run/libvirt/libvirt-sock", "/run/libvirt/virtqemud-sock"];
const POLL_INTERVAL: Duration = Duration::from_millis(250);

fn socket_folder_name(owner: &str, operation: OperationId) -> String {
    format!("{owner}-{operation}")
}

/// Returns the path of a socket folder. The name is validated because it may come from another node.
pub(super) fn socket_folder_path(target: &MigrationTarget) -> Result<PathBuf, String> {
    let plain = |one: char| one.is_ascii_alphanumeric() || one == '-';
    if target.socket_folder.is_empty() || !target.socket_folder.chars().all(plain) {
        return Err(format!("{:?} names no folder of doors", target.socket_folder));
    }
    Ok(Path::new(MIGRATION_SOCKETS_DIR).join(&target.socket_folder))
}

/// Removes a folder for sockets with whatever an emulator has put there.
fn remove_socket_folder(name: &str) -> std::io::Result<()> {
    OpenFolder::open(Path::new(MIGRATION_SOCKETS_DIR))?.remove_all(name)
}

fn make_socket_folder(folder: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(MIGRATION_SOCKETS_DIR)?;
    std::fs::set_permissions(MIGRATION_SOCKETS_DIR, PermissionsExt::from_mode(0o711))?;
    let _ = folder.file_name().and_then(|name| name.to_str()).map(remove_socket_folder);
    std::fs::create_dir(folder)?;
    std::fs::set_permissions(folder, PermissionsExt::from_mode(0o711))
}

/// Listens on the migration sockets. The emulator account gets no access to the socket that leads to the other host's
/// libvirt, because an attacker who escapes from a guest has that account.
fn listen_on_sockets(folder: &Path) -> std::io::Result<Vec<(MigrationSocket, UnixListener)>> {
    let mut listeners = Vec::new();
    for socket in [MigrationSocket::Engine, MigrationSocket::Memory, MigrationSocket::Disks] {
        let path = folder.join(socket.file_name());
        let listener = UnixListener::bind(&path)?;
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600))?;
        if socket != MigrationSocket::Engine {
            give_to_emulators(&path)?;
        }
        listener.set_nonblocking(true)?;
        listeners.push((socket, listener));
    }
    Ok(listeners)
}

/// Aborts a migration when its caller stops waiting. Retries until the call has ended, because the migration may not
/// have started yet.
struct AbortMigrationOnDrop {
    shared: Arc<LibvirtShared>,
    name: String,
    is_over: Arc<AtomicBool>,
}

/// When dropped, records that the libvirt call has ended or was never made.
struct MarkOverOnDrop(Arc<AtomicBool>);

impl Drop for MarkOverOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Drop for AbortMigrationOnDrop {
    fn drop(&mut self) {
        let shared = self.shared.clone();
        let name = self.name.clone();
        let over = self.is_over.clone();
        if over.load(Ordering::Relaxed) {
            return;
        }
        tokio::spawn(async move {
            while !over.load(Ordering::Relaxed) {
                let name = name.clone();
                let _ = shared
                    .query_connection
                    .run_on_thread(move |connection, _| migration_job::abort_migration(connection, &name))
                    .await;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
    }
}

impl LibvirtShared {
    async fn prepare_target(
        &self,
        owner: &str,
        operation: OperationId,
        slot: &SlotId,
        spec: &ServiceSpec,
        places: ArrivalPlaces,
    ) -> anyhow::Result<MigrationTarget> {
        let Workload::Machine(machine) = &spec.workload else { bail!("{} is no virtual machine", spec.name) };
        let folder = &places.instance_folder;
        self.check_machine(machine).await.map_err(Error::msg)?;
        make_machine_folder(folder)?;
        let name = incoming_domain_name(owner, operation);
        let size = wanted_disk_size(spec);
        let [overlay, whole] = incoming_disk_paths(folder, operation);
        let (disk, image_id) = match &places.kept_disk {
            Some(incoming) => {
                // Such a folder is filled by a copy, and the emulator would keep writing to the original.
                let state = folder.join(MACHINE_STATE_DIR);
                ensure!(
                    !state.is_symlink() && (!state.exists() || is_same_mount(&state, folder)?),
                    "a running machine cannot move into {}, which is a link or a mount; use state_disk instead, or stop the machine first",
                    state.display()
                );
                let staged = KeptDisk::stage(owner, slot, incoming, &whole)?;
                let differences = staged.list_differences(&machine.image, size).await?;
                DomainMarks::for_owner(owner).write_notes(&name, &differences)?;
                (whole, String::new())
            }
            None => {
                image::create_overlay(&overlay, &machine.image, size).await.map_err(Error::msg)?;
                (overlay, image::hash_image(&machine.image).await.map_err(Error::msg)?)
            }
        };
        prepare_devices(slot, spec, folder, &places.log_folder)?;
        let target = MigrationTarget {
            name,
            disk,
            image_id,
            log_folder: places.log_folder.join("current"),
            socket_folder: socket_folder_name(owner, operation),
        };
        // The emulator that receives the machine makes its own sockets there.
        let socket_folder = socket_folder_path(&target).map_err(Error::msg)?;
        let created = make_socket_folder(&socket_folder).and_then(|()| give_to_emulators(&socket_folder));
        created.with_context(|| format!("cannot make {}", socket_folder.display()))?;
        Ok(target)
    }

    async fn send_run(
        self: &Arc<Self>,
        name: String,
        spec: &ServiceSpec,
        to: &MigrationTarget,
        report_progress: SendProgress<'_>,
    ) -> Result<(), String> {
        let Workload::Machine(machine) = &spec.workload else {
            return Err(format!("{} is no virtual machine", spec.name));
        };
        if !to.takes_whole_disk() && image::hash_image(&machine.image).await? != to.image_id {
            let why = "is not the same on both nodes; copy it from one to the other";
            return Err(format!("spec.vm_image: {} {why}", machine.image));
        }
        let domain_name = name.clone();
        let source_xml = self
            .query_connection
            .run_on_thread(move |connection, _| domains::migratable_xml(connection, &domain_name))
            .await?;
        let target_xml = migration_xml::rewrite_for_target(&source_xml, to)?;
        let over = Arc::new(AtomicBool::new(false));
        let _abort_on_drop =
            AbortMigrationOnDrop { shared: self.clone(), name: name.clone(), is_over: over.clone() };
        // Use a dedicated connection, because the call blocks for the whole migration.
        let link = LibvirtConnection::new(&self.uri);
        let domain_name = name.clone();
        let target = to.clone();
        let socket_folder = socket_folder_path(to)?;
        let over = MarkOverOnDrop(over);
        report_progress(0, 0);
        let mut sending = std::pin::pin!(link.run_on_thread(move |connection, wanted| {
            let _over = over;
            migration_job::send_domain(connection, &domain_name, &target_xml, &target, &socket_folder, wanted)
        }));
        let mut progress_ticks = interval(POLL_INTERVAL);
        progress_ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                sent = &mut sending => return sent,
                _ = progress_ticks.tick() => {
                    let domain_name = name.clone();
                    if let Ok((done, left)) = self.query_connection.run_on_thread(move |connection, _| migration_job::read_progress(connection, &domain_name)).await {
                        report_progress(done, done + left);
                    }
                }
            }
        }
    }
}

impl LiveMigrator for LibvirtExecutor {
    fn describe_disk(
        &self,
        owner: &str,
        slot: &SlotId,
        state_folder: &Path,
    ) -> Result<DiskDescription, String> {
        KeptDisk::open(owner, slot, state_folder).and_then(|disk| disk.describe()).map_err(describe_error)
    }

    fn prepare_target<'a>(
        &'a self,
        owner: &'a str,
        operation: OperationId,
        slot: &'a SlotId,
        spec: &'a ServiceSpec,
        places: ArrivalPlaces,
    ) -> BoxFuture<'a, Result<MigrationTarget, String>> {
        self.shared.prepare_target(owner, operation, slot, spec, places).map_err(describe_error).boxed()
    }

    fn find_target_socket(&self, target: &MigrationTarget, kind: MigrationSocket) -> Result<OwnedFd, String> {
        let socket = |path: &Path| {
            let parent = path.parent()?;
            let name = path.file_name()?;
            OpenFolder::open(parent).and_then(|parent| parent.open_socket(name)).ok()
        };
        match kind {
            MigrationSocket::Engine => {
                let found = LIBVIRT_SOCKETS.iter().find_map(|path| socket(Path::new(path)));
                found.ok_or_else(|| format!("libvirt listens at none of {}", LIBVIRT_SOCKETS.join(", ")))
            }
            MigrationSocket::Memory | MigrationSocket::Disks => {
                let path = socket_folder_path(target)?.join(kind.file_name());
                socket(&path).ok_or_else(|| format!("no emulator listens at {}", path.display()))
            }
        }
    }

    fn create_source_sockets(&self, target: &MigrationTarget) -> Result<MigrationSockets, String> {
        let folder = socket_folder_path(target)?;
        let created = make_socket_folder(&folder).and_then(|()| listen_on_sockets(&folder));
        let listeners =
            created.map_err(|error| format!("cannot open doors in {}: {error}", folder.display()))?;
        Ok(MigrationSockets { listeners, folder })
    }

    fn send_run<'a>(
        &'a self,
        owner: &'a str,
        run: &'a RunId,
        spec: &'a ServiceSpec,
        to: &'a MigrationTarget,
        report_progress: SendProgress<'a>,
    ) -> BoxFuture<'a, Result<(), String>> {
        self.shared
            .send_run(DomainMarks::for_owner(owner).domain_name(run), spec, to, report_progress)
            .boxed()
    }

    fn may_be_leaving<'a>(&'a self, owner: &'a str, run: &'a RunId) -> BoxFuture<'a, Result<bool, String>> {
        let name = DomainMarks::for_owner(owner).domain_name(run);
        self.shared
            .query_connection
            .run_on_thread(move |connection, _| migration_job::may_be_leaving(connection, &name))
            .boxed()
    }

    fn find_arrival<'a>(
        &'a self,
        owner: &'a str,
        operation: OperationId,
    ) -> BoxFuture<'a, Result<Option<Duration>, String>> {
        let name = incoming_domain_name(owner, operation);
        self.shared
            .query_connection
            .run_on_thread(move |connection, _| migration_job::find_arrival(connection, &name))
            .boxed()
    }

    fn discard_arrival<'a>(
        &'a self,
        owner: &'a str,
        operation: OperationId,
        folder: Option<PathBuf>,
    ) -> BoxFuture<'a, Result<(), String>> {
        async move {
            let name = incoming_domain_name(owner, operation);
            let _ = remove_socket_folder(&socket_folder_name(owner, operation));
            if DomainMarks::for_owner(owner).list_marks().values().any(|domain| *domain == name) {
                return Ok(());
            }
            DomainMarks::for_owner(owner).remove_notes(&name);
            // This is also called for services that are gone, on hosts that may have no libvirt.
            if find_process(&name).is_some() || self.shared.emulator.initialized() {
                self.shared
                    .query_connection
                    .run_on_thread(move |connection, _| domains::destroy_domain(connection, &name))
                    .await?;
            }
            for disk in folder.iter().flat_map(|folder| incoming_disk_paths(folder, operation)) {
                let _ = std::fs::remove_file(disk);
            }
            Ok(())
        }
        .boxed()
    }
}
