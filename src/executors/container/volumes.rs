//! Finds and creates the folders of a container's volumes.
//!
//! An engine resolves a mount's path as root, so no container may be able to replace a volume's folder with a link. A
//! container with volumes of its own therefore never gets the state folder itself, and a shared volume is mounted only
//! while its keeper runs, or is about to run, as such a container.
//! A link that an earlier version left there is refused.

use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, bail, ensure};
use quorate_host::beneath::{OpenFolder, file_type};
use quorate_host::data_folder::inspect;
use quorate_host::instance_folder::{InstanceFolder, InstanceOwner};
use quorate_host::layout::slot_dir_name;
use quorate_host::ports::RunEnvironment;
use quorate_host::stack_folder::find_volumes;
use quorate_model::effect::StartInstance;
use quorate_model::ids::{ServiceName, SlotId};
use quorate_model::mounts::{ImagePaths, check_image_start};
use quorate_model::spec::{DEFAULT_STATE_DIR, KeeperData, Mount, Volume};
use quorate_model::stack_volumes::{MountPoint, name_instance_folder};
use rustix::fs::FileType;

use crate::container::engine_access::ReachableEngine;
use crate::container::inspect::list_containers;
use crate::container::labels::{SLOT_LABEL, VOLUMES_LABEL};
use crate::container::state::prepare_state_folder;
use crate::container::volume_parts::VolumePart;

/// A volume whose folder exists.
pub(super) struct VolumeFolder<'a> {
    pub(super) volume: &'a Volume,
    /// The name of its folder.
    pub(super) name: String,
    /// False if another container keeps the volume, and so decides who owns it.
    pub(super) is_own: bool,
    /// The state folder that holds the volume.
    pub(super) state: OpenFolder,
    pub(super) state_path: PathBuf,
    /// The file beside the volume that says that this service has begun a fill and has not run since.
    pub(super) fill_mark: String,
    /// Set if only a part of the volume is mounted.
    part: Option<VolumePart>,
}

impl VolumeFolder<'_> {
    pub(super) fn to_mount(&self) -> Option<Mount> {
        let mut source = self.state_path.join(&self.name);
        source.extend(&self.volume.part);
        let source = source.display().to_string();
        Some(Mount { source, target: self.volume.target.clone()?, read_only: self.volume.read_only })
    }

    /// Fails if the engine has mounted something else than the part that was checked. `pid` is the container's.
    pub(super) fn check_mounted_part(&self, pid: u32) -> Result<(), String> {
        match self.part.as_ref().zip(self.volume.target.as_deref()) {
            Some((part, target)) if part.is_displaced(pid, target) => {
                Err(format!("spec.volumes: what belongs at {target} was replaced during the start"))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the service's volumes and those of its image, after creating the folders that are missing.
pub(super) async fn open_volumes<'a>(
    engine: &ReachableEngine,
    start: &'a StartInstance,
    of_image: &'a [Volume],
    environment: &RunEnvironment,
) -> Result<Vec<VolumeFolder<'a>>, String> {
    let spec = &*start.spec;
    let image_paths = ImagePaths::from_iter(of_image.iter().filter_map(|volume| volume.target.clone()));
    let mut folders = Vec::new();
    for (at, volume) in spec.container_options().volumes.iter().enumerate() {
        let folder = open_volume(engine, start, environment, volume, &image_paths).await;
        folders.push(folder.map_err(|error| format!("spec.volumes[{at}]: {error:#}"))?);
    }
    for volume in of_image {
        let earlier = environment.instance_folder.join(DEFAULT_STATE_DIR).join(&volume.name);
        if spec.volumes_dir() != DEFAULT_STATE_DIR && earlier.exists() {
            return Err(format!(
                "state.dir: the container would start without its data in {}; write dir: {DEFAULT_STATE_DIR}",
                earlier.display()
            ));
        }
        let folder = open_volume(engine, start, environment, volume, &image_paths).await;
        folders.push(folder.map_err(|error| format!("spec.keep_image_volumes: {error:#}"))?);
    }
    Ok(folders)
}

async fn open_volume<'a>(
    engine: &ReachableEngine,
    start: &StartInstance,
    environment: &RunEnvironment,
    volume: &'a Volume,
    image_paths: &ImagePaths,
) -> anyhow::Result<VolumeFolder<'a>> {
    let spec = &*start.spec;
    let (holder, dir) = match &volume.from {
        Some(keeper) => match &spec.run.keeper_data {
            Some(data) => check_keeper_data(engine, environment, keeper, data)?,
            None => find_keeper(engine, environment, keeper).await?,
        },
        None => (environment.instance_folder.clone(), spec.volumes_dir().to_owned()),
    };
    let state_path = holder.join(&dir);
    let is_gone = || format!("{} is gone", state_path.display());
    let holder = InstanceFolder::open_if_exists(&holder, InstanceOwner::Engine)?.with_context(is_gone)?;
    let state = holder.open_state(&dir)?.with_context(is_gone)?;
    let is_of_image = volume.target.as_ref().is_some_and(|path| image_paths.contains(path));
    if is_of_image && (spec.stack_owner().is_some() || spec.state.dir.is_some()) {
        check_image_start(spec, image_paths, &find_volumes(&state)?).map_err(anyhow::Error::msg)?;
    }
    let name = choose_folder(start, volume, &state)?;
    let path = state_path.join(&name);
    match state.create_folder(&name, 0o755) {
        Ok(made) => {
            engine.rootless.map_or(Ok(()), |account| made.set_owner(account.uid, account.gid))?;
            // Once the cluster knows of the folder, its loss in a power cut would keep the container from starting.
            rustix::fs::fsync(&state)?;
        }
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let is_folder = file_type(&state.stat_entry(&name)?) == FileType::Directory;
            ensure!(is_folder, "{} is a link or a file, not a folder; move it away", path.display());
        }
        Err(error) => return Err(error).with_context(|| format!("cannot create {}", path.display())),
    }
    // No volume's name begins with a dot.
    let fill_mark = format!(".filling-{name}@{}", spec.member_name());
    if volume.no_copy {
        state.remove_all(&fill_mark)?;
    }
    let is_own = volume.from.as_ref() == spec.stack_owner();
    let open_part = |part| VolumePart::open(state.open_folder(&name)?, part);
    let part = volume.part.as_deref().map(open_part).transpose()?;
    Ok(VolumeFolder { volume, name, is_own, state, state_path, fill_mark, part })
}

/// Names the volume's folder. In a stack, fails if the container would start without the data that this path had.
fn choose_folder(start: &StartInstance, volume: &Volume, state: &OpenFolder) -> anyhow::Result<String> {
    let spec = &start.spec;
    let name = &volume.name;
    let Some((owner, path)) = spec.stack_owner().zip(volume.target.clone()) else { return Ok(name.clone()) };
    let mut ledger = spec.run.volume_ledger.clone().context("the volumes of its stack are not known")?;
    let found = find_volumes(state)?;
    ledger.record_found(&found);
    ledger.release_paths(spec);
    let at = MountPoint { service: spec.member_name().name_within(owner).to_owned(), path };
    if let Some((why, remedy)) =
        ledger.choose_data(&at, name, Some(&found)).explain_refusal(owner.stack_name(), &at, name)
    {
        bail!("{why}; {remedy}");
    }
    let is_shared = !ledger.per_instance.contains(name) && spec.container_options().volumes.contains(volume);
    // A spare has no data of its own, and neither has the second slot of a pair.
    let ordinal = start.id.slot.ordinal;
    Ok(name_instance_folder(name, if is_shared || ordinal >= spec.replicas { 0 } else { ordinal }))
}

/// Like [`find_keeper`], for a keeper without a running container. It makes the check that the guard would make for the
/// keeper.
fn check_keeper_data(
    engine: &ReachableEngine,
    environment: &RunEnvironment,
    keeper: &ServiceName,
    data: &KeeperData,
) -> anyhow::Result<(PathBuf, String)> {
    let slot = SlotId { service: keeper.clone(), ordinal: 0 };
    let holder = environment.instance_folder.with_file_name(slot_dir_name(&slot));
    let is_current = inspect(&holder, &slot, None, Some(&data.dir)).is_some_and(|found| {
        found.dir == data.dir && data.generation.is_none_or(|wanted| found.report.mark.generation == wanted)
    });
    ensure!(
        is_current,
        "the data of {keeper} are not in place on this node; quorate state {slot} lists their copies"
    );
    prepare_state_folder(&holder, &data.dir, engine.rootless)?;
    Ok((holder, data.dir.clone()))
}

/// Returns the keeper's instance folder and its `state.dir`. A folder alone might be an outdated copy, but a keeper that
/// runs here has passed the guard's check of its generation.
async fn find_keeper(
    engine: &ReachableEngine,
    environment: &RunEnvironment,
    keeper: &ServiceName,
) -> anyhow::Result<(PathBuf, String)> {
    let slot = SlotId { service: keeper.clone(), ordinal: 0 };
    let containers = list_containers(engine, &environment.owner).await.map_err(anyhow::Error::msg)?;
    let running =
        containers.iter().find(|it| it.state == "running" && it.label(SLOT_LABEL) == Some(&slot.to_string()));
    let running = running
        .with_context(|| format!("{keeper}, which keeps the volume, does not run on this node now"))?;
    // The label may come from the engine of another account.
    let stays_inside =
        |dir: &&String| Path::new(dir).components().all(|part| matches!(part, Component::Normal(_)));
    let dir = running.label(VOLUMES_LABEL).filter(stays_inside);
    let dir = dir.with_context(|| format!("{keeper} still runs a version without volumes"))?;
    Ok((environment.instance_folder.with_file_name(slot_dir_name(&slot)), dir.clone()))
}
