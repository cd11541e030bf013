//! Finds the data that a Compose project has on this host, and decides for each volume whether they are copied in, are
//! there already, or keep the deploy from going ahead.

use std::fs::File;
use std::path::{Path, PathBuf};

use quorate_cockpit::command_line::with_cockpit;
use quorate_host::local_discovery::{DemoFile, NodeLockFile, default_data_dir, default_demo_dir};
use quorate_import::{Imported, VolumeSource, find_pinned_node};
use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{Mount, ServiceSpec, Volume, Workload};
use quorate_model::stack_volumes::{MountPoint, find_volume_of_folder, name_instance_folder};
use quorate_proto::DeployServiceRequest;
use quorate_proto::error::ApiError;
use quorate_state::plan_report::format_bytes;
use quorate_view::{ClusterView, left_data};

use super::compose_engine::{DockerVolume, EngineContents};
use super::copy_in::{NodeFolders, TreeStamp, VolumeCopy, VolumePlace};
use super::{print_notes, shorten_path};
use crate::discovery::is_beside_root_node;
use crate::fetch::FetchedView;

/// Where Docker keeps its volumes unless it is configured otherwise.
const USUAL_VOLUMES: &str = "/var/lib/docker/volumes";

fn refuse(message: String, remedy: &str) -> ApiError {
    ApiError::rejected(message, format!("{remedy}; to deploy without those data, add --ignore-existing-data"))
}

/// The node of the cluster that runs on this host.
struct NodeHere {
    name: NodeId,
    /// `None` if the caller is not the node's account.
    folders: Option<NodeFolders>,
}

impl NodeHere {
    /// A node of another cluster may have the same name, so the process id has to match too.
    fn find(data_dir: Option<&Path>, fetched: &FetchedView) -> Option<Self> {
        let demo = data_dir.map_or_else(default_demo_dir, Path::to_owned);
        let own = data_dir.map_or_else(default_data_dir, Path::to_owned);
        [own, DemoFile::node_dir(&demo, fetched.asked_node().as_str())].into_iter().find_map(|dir| {
            let lock = NodeLockFile::read(&dir).ok()??;
            let mut nodes = fetched.view.nodes.values();
            let node = nodes.find(|node| {
                node.name.as_str() == lock.node && node.pid == Some(lock.pid) && !node.witness
            })?;
            Some(Self { name: node.name.clone(), folders: NodeFolders::open(&dir) })
        })
    }
}

/// True if a node that runs services is on this host, as far as the caller can see.
pub(super) fn has_node_here(data_dir: Option<&Path>, fetched: &FetchedView) -> bool {
    NodeHere::find(data_dir, fetched).is_some() || is_beside_root_node()
}

/// Data of this host that belong into a volume.
struct FoundData {
    path: PathBuf,
    title: String,
    is_folder_of_project: bool,
    /// False if only a driver of Docker can read the data.
    is_plain: bool,
    place: VolumePlace,
}

impl FoundData {
    fn in_volume(volume: &DockerVolume, place: VolumePlace) -> Self {
        let title = if volume.is_anonymous() {
            format!("the anonymous Docker volume {:.12}", volume.name)
        } else {
            format!("the Docker volume {}", volume.name)
        };
        let path = PathBuf::from(&volume.mountpoint);
        Self { path, title, is_folder_of_project: false, is_plain: volume.is_plain_folder(), place }
    }
}

fn place_volume(spec: &ServiceSpec, ordinal: u32, name: &str) -> VolumePlace {
    let (slot, name) = match spec.stack_owner() {
        Some(owner) => (owner.first_slot(), name_instance_folder(name, ordinal)),
        None => (SlotId { service: spec.name.clone(), ordinal }, name.to_owned()),
    };
    VolumePlace { slot, dir: spec.volumes_dir().to_owned(), name }
}

fn list_volumes(spec: &ServiceSpec) -> impl Iterator<Item = &Volume> {
    spec.container_options().volumes.iter()
}

fn list_mounts(spec: &ServiceSpec) -> &[Mount] {
    match &spec.workload {
        Workload::Container(container) => &container.mounts,
        Workload::Process(_) | Workload::Unit(_) | Workload::Machine(_) => &[],
    }
}

/// The name of the volume that takes the place of a container's anonymous volume at `target`.
fn name_anonymous_volume(spec: &ServiceSpec, target: &str) -> Option<String> {
    let is_target = |path: &str| Path::new(path) == Path::new(target);
    let options = spec.container_options();
    if let Some(volume) = options.volumes.iter().find(|it| it.target.as_deref().is_some_and(is_target)) {
        return Some(volume.name.clone());
    }
    let is_kept = spec.stack_owner().is_some() || spec.state.dir.is_some() || spec.may_adopt_image_volumes();
    let target = target.trim_end_matches('/');
    (is_kept && spec.may_get_image_volume(target)).then(|| spec.build_image_volume(target).name)
}

fn find_data(imported: &Imported, engine: &EngineContents, folder: &Path) -> Vec<FoundData> {
    let mut found: Vec<FoundData> = Vec::new();
    for spec in imported.services.iter().filter(|spec| spec.replicas > 0 || spec.is_on_every_node()) {
        let Some(group) = spec.group.as_ref().map(|group| group.as_str()) else { continue };
        let project = engine.find_project(group, folder);
        for volume in list_volumes(spec) {
            let place = place_volume(spec, 0, &volume.name);
            if found.iter().any(|other| other.place == place) {
                continue;
            }
            match imported.origins.volumes.get(&volume.name) {
                Some(VolumeSource::Declared { name }) => {
                    let mut of_stack =
                        imported.services.iter().flat_map(|it| &it.stack).flat_map(|it| &it.volumes);
                    let alias = of_stack.find(|it| it.name == volume.name).and_then(|it| it.alias.as_ref());
                    let declared = alias
                        .into_iter()
                        .chain([&volume.name])
                        .find_map(|key| engine.find_declared(project, key, name.as_deref()));
                    found.extend(declared.map(|volume| FoundData::in_volume(volume, place)));
                }
                Some(VolumeSource::Folder(path)) if !matches!(Path::new(path).try_exists(), Ok(false)) => {
                    let title = format!("the folder {}", shorten_path(path));
                    found.push(FoundData {
                        path: path.into(),
                        title,
                        is_folder_of_project: true,
                        is_plain: true,
                        place,
                    });
                }
                Some(VolumeSource::Folder(_)) | None => {}
            }
        }
        for mounted in engine.list_mounted(project) {
            let is_own =
                imported.origins.services.get(spec.name.as_str()).is_some_and(|name| name == mounted.service);
            if !is_own || !mounted.volume.is_anonymous() || mounted.ordinal >= spec.replicas.max(1) {
                continue;
            }
            let Some(name) = name_anonymous_volume(spec, mounted.target) else { continue };
            let place = place_volume(spec, mounted.ordinal, &name);
            if found.iter().all(|other| other.place != place) {
                found.push(FoundData::in_volume(mounted.volume, place));
            }
        }
    }
    found
}

/// What a deploy does about the project's data on this host.
#[derive(Default)]
pub(crate) struct DataIntake {
    target: Option<(NodeId, NodeFolders)>,
    copies: Vec<VolumeCopy>,
    /// The copies of an earlier attempt that the operator does not want after all.
    discards: Vec<VolumePlace>,
    /// Held from the copy until the deploy is answered.
    lock: Option<File>,
}

/// What a command wants to do with the project's data on this host.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IntakeMode {
    Copy,
    /// Only describes the copies, so the data may still be in use.
    Plan,
    Ignore,
}

/// What the decisions about one deploy's volumes rest on.
struct IntakeSurvey<'a> {
    imported: &'a Imported,
    view: &'a ClusterView,
    node: Option<NodeHere>,
    mode: IntakeMode,
}

impl DataIntake {
    /// Decides what to copy, and changes nothing. `folder` is that of the Compose file.
    pub(super) async fn survey(
        imported: &Imported,
        folder: &Path,
        fetched: &FetchedView,
        data_dir: Option<&Path>,
        mode: IntakeMode,
        notes: &mut Vec<String>,
    ) -> Result<Self, ApiError> {
        let survey =
            IntakeSurvey { imported, view: &fetched.view, node: NodeHere::find(data_dir, fetched), mode };
        let target = survey.node.as_ref().and_then(|node| Some((node.name.clone(), node.folders.clone()?)));
        if mode == IntakeMode::Ignore {
            return Ok(Self { target, discards: survey.list_unused_copies(), ..Self::default() });
        }
        let engine = survey.read_engine(notes).await?;
        let found = find_data(imported, &engine, folder);
        survey.check_replaced_mounts(&found)?;
        survey.check_outdated_folders()?;
        notes.extend(survey.describe_missing_folders(&found));
        let mut copies = Vec::new();
        for data in &found {
            copies.extend(survey.decide(data, &engine, notes)?);
        }
        if let Some((_, folders)) = target.as_ref().filter(|_| !copies.is_empty()) {
            folders.check_room(&copies).map_err(|error| {
                refuse(
                    format!("the project's data on this host cannot be copied: {error:#}"),
                    "make room there",
                )
            })?;
        }
        Ok(Self { target, copies, ..Self::default() })
    }

    /// Describes the copies, as steps of a plan.
    pub(super) fn list_steps(&self) -> Vec<String> {
        self.copies.iter().map(|copy| format!("copy {}", describe_copy(copy))).collect()
    }

    /// Ties the instances to their copies.
    pub(crate) fn add_to_request(&self, request: DeployServiceRequest) -> DeployServiceRequest {
        let mut data_instances = Vec::from_iter(self.copies.iter().map(|copy| copy.place.slot.to_string()));
        data_instances.sort();
        data_instances.dedup();
        let node = self.target.as_ref().filter(|_| !self.copies.is_empty());
        let data_node = node.map(|(node, _)| node.to_string()).unwrap_or_default();
        DeployServiceRequest { data_instances, data_node, ..request }
    }

    pub(super) async fn copy_in(&mut self) -> Result<(), ApiError> {
        let has_work = !self.copies.is_empty() || !self.discards.is_empty();
        let Some((_, folders)) = self.target.clone().filter(|_| has_work) else { return Ok(()) };
        let fail = |error: anyhow::Error| {
            ApiError::failed(
                format!("{error:#}; nothing was deployed, and the originals are intact"),
                "deploy again",
            )
        };
        self.lock = Some(folders.lock().map_err(fail)?);
        self.discards.iter().try_for_each(|place| folders.discard_unused_copy(place)).map_err(fail)?;
        if self.copies.is_empty() {
            return Ok(());
        }
        print_notes(&Vec::from_iter(
            self.copies.iter().map(|copy| format!("copying {}", describe_copy(copy))),
        ));
        let copies = self.copies.clone();
        let copied = tokio::task::spawn_blocking(move || folders.copy_all(&copies)).await;
        copied.map_err(|error| fail(error.into()))?.map_err(fail)?;
        with_cockpit(|call| call.deploy.must_be_read = true);
        print_notes(&[
            "the originals stay as they are. If Compose still has stopped containers, remove them with \
                       `docker compose down`, or Docker may start them again at the next boot"
                .to_owned(),
        ]);
        Ok(())
    }
}

fn describe_copy(copy: &VolumeCopy) -> String {
    let VolumeCopy { title, summary, place, .. } = copy;
    format!("{title} ({}) into the volume {} of {}", format_bytes(summary.bytes), place.name, place.slot)
}

impl IntakeSurvey<'_> {
    fn folders(&self) -> Option<&NodeFolders> {
        self.node.as_ref()?.folders.as_ref()
    }

    fn find_new_spec(&self, slot: &SlotId) -> Option<&ServiceSpec> {
        self.imported.services.iter().find(|spec| spec.name == slot.service)
    }

    /// True if the service is deployed with this volume, so that this deploy changes nothing about the volume's data.
    fn is_deployed(&self, place: &VolumePlace) -> bool {
        let Some(new) = self.find_new_spec(&place.slot) else { return false };
        let name = find_volume_of_folder(&place.name).unwrap_or(&place.name);
        let lists = |spec: &ServiceSpec| list_volumes(spec).any(|volume| volume.name == name);
        if new.stack.is_none() {
            // A volume that no file lists is one of the image.
            return self.view.find_deployments(&new.name).is_some_and(|(old, _)| lists(old) || !lists(new));
        }
        // Before a conversion, the stack's volumes are those of its services.
        let of_image = MountPoint::of_image_volume(name);
        let has_it = |old: &ServiceSpec| {
            lists(old) || of_image.as_ref().is_some_and(|at| at.service == old.name.name_within(&new.name))
        };
        let mut kept = self.view.data_of(&new.name).flat_map(|data| &data.volumes);
        kept.any(|volume| volume.folder == name)
            || self.view.list_specs().filter(|old| old.group == new.group).any(has_it)
    }

    fn list_unused_copies(&self) -> Vec<VolumePlace> {
        let Some(folders) = self.folders() else { return Vec::new() };
        let mut places = Vec::new();
        for spec in self.imported.services.iter().filter(|spec| spec.stack_owner().is_none()) {
            for ordinal in 0..spec.replicas {
                let names = folders.list_copied(&SlotId { service: spec.name.clone(), ordinal });
                places.extend(names.iter().map(|name| place_volume(spec, ordinal, name)));
            }
        }
        places.retain(|place| !self.is_deployed(place) && folders.has_unused_copy(place));
        places
    }

    /// An engine that cannot be asked may have the data, so it keeps new volumes from being deployed.
    async fn read_engine(&self, notes: &mut Vec<String>) -> Result<EngineContents, ApiError> {
        let services = &self.imported.services;
        let mut new_volumes = Vec::new();
        for spec in services {
            let is_new = |volume: &&Volume| !self.is_deployed(&place_volume(spec, 0, &volume.name));
            new_volumes.extend(list_volumes(spec).filter(is_new).map(|volume| (spec, &volume.name)));
        }
        let is_on_disk = |(spec, name): &(&ServiceSpec, &String)| {
            spec.group
                .as_ref()
                .is_some_and(|group| Path::new(&format!("{USUAL_VOLUMES}/{group}_{name}")).exists())
        };
        let why = match EngineContents::read().await {
            Ok(Some(engine)) => return Ok(engine),
            Ok(None) if !new_volumes.iter().any(is_on_disk) => return Ok(EngineContents::default()),
            Ok(None) => "it is not running".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        let message =
            format!("Docker on this host may have data of this project, but cannot be asked ({why})");
        if !new_volumes.is_empty() {
            return Err(refuse(message, "run the command with sudo while Docker is running"));
        }
        if services.iter().any(|spec| self.view.find_deployments(&spec.name).is_none()) {
            notes.push(format!("{message}, so no anonymous volume is copied"));
        }
        Ok(EngineContents::default())
    }

    /// A folder that a deployed service mounts has data, even if this host does not have them.
    fn check_replaced_mounts(&self, found: &[FoundData]) -> Result<(), ApiError> {
        for spec in &self.imported.services {
            for volume in list_volumes(spec) {
                let Some(VolumeSource::Folder(path)) = self.imported.origins.volumes.get(&volume.name) else {
                    continue;
                };
                let mut of_project = self.view.list_specs().filter(|old| old.group == spec.group);
                let Some(user) =
                    of_project.find(|old| list_mounts(old).iter().any(|mount| mount.source == *path))
                else {
                    continue;
                };
                let is_here = self.node.as_ref().is_some_and(|node| {
                    find_pinned_node(user).is_none_or(|pinned| pinned == node.name.as_str())
                });
                if !is_here || found.iter().all(|data| data.path != Path::new(path)) {
                    let message = format!("{} has its data in the folder {path} of its node", user.name);
                    return Err(refuse(
                        message,
                        "deploy with sudo on that node, so that the folder is copied",
                    ));
                }
            }
        }
        Ok(())
    }

    /// The folders may exist on another host, where this command cannot look.
    fn describe_missing_folders(&self, found: &[FoundData]) -> Option<String> {
        let mut missing = Vec::new();
        for spec in &self.imported.services {
            for volume in list_volumes(spec) {
                let place = place_volume(spec, 0, &volume.name);
                if let Some(VolumeSource::Folder(path)) = self.imported.origins.volumes.get(&volume.name)
                    && !self.is_deployed(&place)
                    && found.iter().all(|data| data.place != place)
                {
                    missing.push(shorten_path(path));
                }
            }
        }
        (!missing.is_empty()).then(|| {
            format!("nothing is copied from folders that this host does not have: {}", missing.join(", "))
        })
    }

    /// A deleted service's folder may have been a volume. The translation knows that only of deployed services.
    fn check_outdated_folders(&self) -> Result<(), ApiError> {
        let Some(folders) = self.folders() else { return Ok(()) };
        let services = &self.imported.services;
        for spec in services.iter().filter(|spec| self.view.find_deployments(&spec.name).is_none()) {
            let owner = spec.group.as_ref().and_then(|group| ServiceName::of_stack(group.as_str()).ok());
            for (_, kept) in owner.iter().chain([&spec.name]).flat_map(|name| left_data(self.view, name)) {
                for name in folders.list_copied(&kept.slot) {
                    let Some(VolumeSource::Folder(path)) = self.imported.origins.volumes.get(&name) else {
                        continue;
                    };
                    if services.iter().flat_map(list_mounts).any(|mount| mount.source == *path) {
                        let message = format!(
                            "{} was copied into a volume, and the deleted service {} has left newer data there",
                            shorten_path(path),
                            kept.slot.service
                        );
                        return Err(refuse(message, "to continue with them, add --folders-as-volumes"));
                    }
                }
            }
        }
        Ok(())
    }

    fn decide(
        &self,
        data: &FoundData,
        engine: &EngineContents,
        notes: &mut Vec<String>,
    ) -> Result<Option<VolumeCopy>, ApiError> {
        let FoundData { title, place, .. } = data;
        let VolumePlace { slot, name, .. } = place;
        let service = &slot.service;
        let summary = TreeStamp::measure(&data.path);
        let is_empty = data.is_plain && summary.as_ref().is_ok_and(|summary| summary.entries == 0);
        let copied = self.folders().and_then(|folders| folders.find_copied(place));
        let is_copied = copied.is_some() && copied.as_ref() == summary.as_ref().ok();
        if self.is_deployed(place) {
            // Without the receipts, nothing is known about an earlier copy.
            if !is_empty && !is_copied && self.folders().is_some() {
                let what =
                    if copied.is_some() { "has changed since it was copied" } else { "was never copied" };
                notes.push(format!("{title} {what}, and {slot} keeps its own data; copy the files that it needs into its container with `docker cp`"));
            }
            return Ok(None);
        }
        let is_deleted = self.view.find_deployments(service).is_none();
        let has_left_data = left_data(self.view, service).iter().any(|(_, kept)| kept.slot == *slot)
            || self.folders().is_some_and(|folders| folders.has_marked_folder(slot));
        if (is_deleted && has_left_data) || self.folders().is_some_and(|folders| folders.has_own_data(place))
        {
            if is_empty || is_copied {
                return Ok(None);
            }
            return Err(refuse(
                format!("{title} has data for the volume {name}, but {slot} already has other data"),
                "to start from them and keep the other data too, give the project another name",
            ));
        }
        let checked =
            self.check_copy(data, summary).and_then(|copy| match self.describe_writer(data, engine) {
                Some((why, remedy)) if self.mode == IntakeMode::Plan && !is_empty => {
                    notes.push(format!("a deploy cannot copy {title} while {why}; {remedy}"));
                    Ok(copy)
                }
                Some(obstacle) => Err(obstacle),
                None => Ok(copy),
            });
        match checked {
            // The operator may have given an empty folder to the container's user, and its copy keeps that owner.
            Ok(copy) => Ok((!is_empty || data.is_folder_of_project).then_some(copy)),
            Err(_) if is_empty => Ok(None),
            Err((why, remedy)) => {
                Err(refuse(format!("{title} has to be copied for {slot}, but {why}"), &remedy))
            }
        }
    }

    /// Says what still writes to the data, and how to stop it.
    fn describe_writer(&self, data: &FoundData, engine: &EngineContents) -> Option<(String, String)> {
        let slot = &data.place.slot;
        if self.view.services.get(&slot.service).is_some_and(|it| !it.stopped) {
            let group = self.find_new_spec(slot).and_then(|spec| spec.group.as_ref());
            let remedy = group.map(|group| format!("first run `quorate stop --group {group} --wait`"));
            return Some((format!("{} is running", slot.service), remedy.unwrap_or_default()));
        }
        let writer = engine.find_writer(&data.path)?;
        let remedy = match writer.project {
            Some(project) => format!("first run `docker compose -p {project} stop`"),
            None => "first stop that container, or its service".to_owned(),
        };
        Some((format!("the container {} still runs and writes to it", writer.name), remedy))
    }

    /// Returns the copy, or else the obstacle with its remedy.
    fn check_copy(
        &self,
        data: &FoundData,
        summary: anyhow::Result<TreeStamp>,
    ) -> Result<VolumeCopy, (String, String)> {
        let obstacle = |why: &str, remedy: &str| Err((why.to_owned(), remedy.to_owned()));
        let slot = &data.place.slot;
        let Some(node) = &self.node else {
            if is_beside_root_node() {
                return obstacle(
                    "only root can copy into the node on this host",
                    "run the command with sudo",
                );
            }
            return obstacle(
                "no node of this cluster that runs services was found on this host",
                "add this host with `quorate join`, or name its node with --data-dir",
            );
        };
        let name = &node.name;
        if node.folders.is_none() {
            return obstacle(
                &format!("only the account that runs {name} can do that"),
                "run the command as that account, usually with sudo",
            );
        }
        if self
            .view
            .nodes
            .get(name)
            .is_some_and(|it| FeatureLevel::of_release(&it.release) < FeatureLevel::V0_11)
        {
            return obstacle(&format!("{name} runs an older release"), "upgrade the cluster first");
        }
        if !data.is_plain {
            return obstacle(
                "its data lie behind a driver or on another device",
                "declare it as external: true, which keeps the project on this node",
            );
        }
        if self.find_new_spec(slot).is_some_and(ServiceSpec::is_on_every_node) {
            return obstacle("a global service has other data on each node", "give the service one replica");
        }
        let summary = match summary {
            Ok(summary) => summary,
            Err(error) => {
                return obstacle(
                    &format!("it cannot be read: {error:#}"),
                    "run both the node and this command as root",
                );
            }
        };
        let home = self.view.data.get(&slot.to_string()).and_then(|data| data.node.as_ref());
        if let Some(home) = home.filter(|home| *home != name) {
            return obstacle(
                &format!("its other data are on {home}"),
                &format!("first run `quorate migrate {slot} --to {name}`"),
            );
        }
        Ok(VolumeCopy {
            original: data.path.clone(),
            title: data.title.clone(),
            summary,
            place: data.place.clone(),
        })
    }
}
