//! What a container has at each of its paths, and the words for a path that would lose its data.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::ids::ServiceName;
use crate::own_folders::{is_named_like_socket, is_whole_host_folder};
use crate::spec::{ServiceSpec, Volume, Workload};
use crate::stack_volumes::{MountPoint, VolumeLedger, name_image_path};

/// Lists the paths of a container that may start without their data, separated by colons.
pub const EMPTY_LABEL: &str = "quorate/empty";

/// Lists the paths whose folder of the host a deploy has found under a new name, so that the earlier name is of no use.
pub const MOVED_LABEL: &str = "quorate/moved";

/// These have sockets, devices and settings of the host, and no data of a container.
const SYSTEM_FOLDERS: [&str; 6] = ["/dev", "/etc", "/proc", "/run", "/sys", "/var/run"];

/// Where the files at a path of a container are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Storage {
    /// A named or anonymous volume, or that of an image, by the name under which a file can mount it.
    Volume(String),
    Host(PathBuf),
    External(String),
    Memory,
}

impl Storage {
    /// The name of the volume, or the path on the host.
    pub fn name(&self) -> String {
        match self {
            Self::Volume(name) | Self::External(name) => name.clone(),
            Self::Host(source) => source.display().to_string(),
            Self::Memory => "memory".to_owned(),
        }
    }

    /// True if a mount of `outer` reaches all of this.
    pub fn lies_in(&self, outer: &Self) -> bool {
        match (self, outer) {
            (Self::Host(own), Self::Host(outer)) => {
                own == outer || (own.starts_with(outer) && !is_whole_host_folder(&outer.to_string_lossy()))
            }
            _ => self == outer && *self != Self::Memory,
        }
    }
}

impl fmt::Display for Storage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume(name) => write!(formatter, "the volume {name}"),
            Self::Host(source) => write!(formatter, "{} on its host", source.display()),
            Self::External(name) => write!(formatter, "the external volume {name}"),
            Self::Memory => formatter.write_str("memory"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PathMount {
    pub path: String,
    pub storage: Storage,
    pub is_writable: bool,
}

impl PathMount {
    pub fn may_have_data(&self) -> bool {
        self.is_writable
            && match &self.storage {
                Storage::Volume(_) | Storage::External(_) => true,
                Storage::Host(source) => !SYSTEM_FOLDERS.iter().any(|folder| source.starts_with(folder)),
                Storage::Memory => false,
            }
    }

    pub fn is_at(&self, path: &str) -> bool {
        Path::new(&self.path) == Path::new(path)
    }

    /// Where the files at this path are, which has to lie in the mount.
    pub fn locate(&self, path: &str) -> Storage {
        let inner = self.locate_on_host(path).filter(|_| !self.is_at(path));
        inner.map_or_else(|| self.storage.clone(), Storage::Host)
    }

    /// The folder of the host that the container sees at this path.
    pub fn locate_on_host(&self, path: &str) -> Option<PathBuf> {
        let Storage::Host(source) = &self.storage else { return None };
        Some(source.join(Path::new(path).strip_prefix(&self.path).ok()?))
    }
}

/// The mounts that the file lists.
pub(super) fn list_mounts(spec: &ServiceSpec) -> Vec<PathMount> {
    let Workload::Container(container) = &spec.workload else { return Vec::new() };
    let options = spec.container_options();
    let volumes = options.volumes.iter().filter_map(|volume| {
        let storage = Storage::Volume(volume.name.clone());
        Some(PathMount { path: volume.target.clone()?, storage, is_writable: !volume.read_only })
    });
    let outside = container.mounts.iter().map(|mount| {
        let source = mount.source.clone();
        let storage =
            if source.starts_with('/') { Storage::Host(source.into()) } else { Storage::External(source) };
        PathMount { path: mount.target.clone(), storage, is_writable: !mount.read_only }
    });
    let in_memory = options.tmpfs.iter().filter_map(|text| {
        Some(PathMount {
            path: text.split(':').next()?.to_owned(),
            storage: Storage::Memory,
            is_writable: true,
        })
    });
    volumes.chain(outside).chain(in_memory).collect()
}

/// The innermost mount at or above this path.
pub(super) fn find_cover<'a>(mounts: &'a [PathMount], path: &str) -> Option<&'a PathMount> {
    mounts
        .iter()
        .filter(|mount| Path::new(path).starts_with(&mount.path))
        .max_by_key(|mount| mount.path.len())
}

/// The path of the `VOLUME` for which this service has got a folder of this name.
pub(super) fn find_image_path(spec: &ServiceSpec, folder: &str) -> Option<String> {
    // Outside a stack, the name has no service before its dot.
    let at = MountPoint::of_image_volume(&format!(".{folder}"))?;
    (spec.build_image_volume(&at.path).name == folder).then_some(at.path)
}

/// The name by which a file mounts what this service has in a `VOLUME`. Doing so makes its project a stack.
pub(super) fn name_image_data(spec: &ServiceSpec, path: &str) -> String {
    let project = spec.group.as_ref().filter(|_| !spec.is_on_every_node());
    match project.and_then(|project| ServiceName::of_stack(project.as_str()).ok()) {
        Some(owner) => {
            MountPoint { service: spec.member_name().name_within(&owner).to_owned(), path: path.to_owned() }
                .name_image_volume()
        }
        None => name_image_path(path),
    }
}

/// True for a volume that an import has made of a folder. The command line copies that folder in, or refuses.
pub(super) fn is_copied_folder(volume: &Volume) -> bool {
    volume.no_copy && (volume.name.starts_with("folder-") || volume.name.starts_with("path-"))
}

impl ServiceSpec {
    /// True if the file lets this path start without the data that it had.
    pub fn may_start_empty_at(&self, path: &str) -> bool {
        self.is_listed_in(EMPTY_LABEL, path)
    }

    pub(super) fn has_moved_data_at(&self, path: &str) -> bool {
        self.is_listed_in(MOVED_LABEL, path)
    }

    fn is_listed_in(&self, label: &str, path: &str) -> bool {
        let mut listed = self.labels.get(label).into_iter().flat_map(|paths| paths.split(':'));
        listed.any(|above| above.starts_with('/') && Path::new(path).starts_with(above))
    }

    /// The paths of a container that its file gives writable data, each with their place.
    pub fn list_data_mounts(&self) -> Vec<(String, Storage)> {
        let mounts = list_mounts(self).into_iter().filter(PathMount::may_have_data);
        let with_data = mounts.filter(|mount| !is_named_like_socket(&mount.storage.name()));
        with_data.map(|mount| (mount.path, mount.storage)).collect()
    }

    /// True if the container mounts all of this place, even if only for reading.
    pub fn reaches(&self, storage: &Storage) -> bool {
        list_mounts(self).iter().any(|mount| storage.lies_in(&mount.storage))
            || matches!(storage, Storage::Volume(name) if self.uses_stack_volume(name))
    }
}

impl VolumeLedger {
    /// Forgets where the paths had their data that this member may start empty, also under a former name.
    pub fn release_paths(&mut self, spec: &ServiceSpec) {
        let Some(service) = spec.stack_owner().map(|owner| spec.member_name().name_within(owner)) else {
            return;
        };
        for kept in self.volumes.values_mut() {
            kept.mounts.retain(|at| {
                let is_own = at.service == service || !self.services.contains(&at.service);
                !(is_own && spec.may_start_empty_at(&at.path))
            });
        }
    }
}

/// A path that would start without its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EmptiedPath {
    pub service: ServiceName,
    pub path: String,
    pub left_in: Storage,
    pub(super) cause: EmptyingCause,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum EmptyingCause {
    OtherMount,
    /// A new mount hides a part of another one.
    InnerMount,
    /// A new `VOLUME` of the image does so.
    InnerImageVolume,
    /// The service has data in some `VOLUME`, and only its node knows in which.
    PossibleImageVolume,
    /// The new image has no `VOLUME` at the path, and has these new ones.
    OtherImage(Vec<String>),
}

impl EmptiedPath {
    pub(super) fn new(spec: &ServiceSpec, path: &str, left_in: Storage, cause: EmptyingCause) -> Self {
        Self { service: spec.name.clone(), path: path.to_owned(), left_in, cause }
    }

    pub fn describe(&self) -> String {
        let Self { service, path, left_in: place, cause } = self;
        match cause {
            EmptyingCause::OtherMount => {
                format!("{service} would start without the data of {path}, which are in {place}")
            }
            EmptyingCause::InnerMount => {
                format!("a new mount would hide what {service} has at {path}, in {place}")
            }
            EmptyingCause::InnerImageVolume => {
                format!("a VOLUME of its new image would hide what {service} has at {path}, in {place}")
            }
            EmptyingCause::PossibleImageVolume => {
                format!("{service} has data in a VOLUME of its image, which a new mount at {path} may hide")
            }
            EmptyingCause::OtherImage(added) => {
                let instead =
                    if added.is_empty() { String::new() } else { format!(" but at {}", added.join(" and ")) };
                format!(
                    "the new image of {service} has no VOLUME at {path}{instead}, so it would leave its data in {place}"
                )
            }
        }
    }

    pub fn advise(&self) -> String {
        let keep = match (&self.cause, &self.left_in) {
            (EmptyingCause::InnerMount, _) | (_, Storage::Memory) => "remove the new mount".to_owned(),
            (EmptyingCause::InnerImageVolume, _) => "use an image without that VOLUME".to_owned(),
            (EmptyingCause::OtherImage(_), Storage::Volume(name)) => {
                format!("mount a volume with x-quorate: {{was: {name}}} where that image expects them")
            }
            (EmptyingCause::OtherImage(_), _) => "move the mount to where that image expects them".to_owned(),
            (_, Storage::Volume(name)) => format!("mount a volume with x-quorate: {{was: {name}}} there"),
            (_, Storage::Host(_)) => {
                "leave that mount in the file (--folders-as-volumes copies a project's folders into volumes)"
                    .to_owned()
            }
            (_, Storage::External(_)) => "leave that mount in the file".to_owned(),
        };
        format!(
            "to keep the data, {keep}; if you have copied them or do not need them, write x-quorate: {{empty: [{}]}} \
             under the service",
            self.path
        )
    }
}

impl fmt::Display for EmptiedPath {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}; {}", self.describe(), self.advise())
    }
}
