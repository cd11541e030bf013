//! Decides whether a symbolic link in a state folder leads to data that a copy would leave behind.
//!
//! A copy takes the link and not its target. That is right for a link to a program or to a file of the operating system,
//! which every node has. It loses data if the link leads to a write-ahead log on another disk. Where the two cannot be
//! told apart, the link counts as leading to data, because `state.shared` can correct that mistake and nothing can
//! correct the other.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Component, Path, PathBuf};

use quorate_host::beneath::{OpenFolder, file_type, is_gone};
use quorate_host::layout::DataLayout;
use quorate_model::ids::SlotId;
use quorate_model::spec::{Mount, ServiceSpec, Workload};
use rustix::fs::{FileType, Mode, OFlags, fstat, openat};

/// What lies in these folders is installed on every node, or is created again at each boot.
const SYSTEM_FOLDERS: &[&str] =
    &["/bin", "/boot", "/dev", "/etc", "/lib", "/lib32", "/lib64", "/nix/store", "/run", "/sbin", "/snap"];
/// The same for the folders of these names in `/usr` and `/usr/local`. Others, such as `/usr/local/pgsql`, may hold data.
const USR_FOLDERS: &[&str] =
    &["bin", "etc", "include", "lib", "lib32", "lib64", "libexec", "sbin", "share", "src"];
/// The places within the system's folders where people do keep data.
const DATA_IN_SYSTEM_FOLDERS: &[&str] = &["/dev/shm", "/run/media"];
/// A link to one of these folders itself asks for scratch space. A link to something in them may lead to data.
const SCRATCH_FOLDERS: &[&str] = &["/dev/shm", "/tmp", "/var/tmp"];
/// Paths that mean something else to each process, so the node must not follow them in place of the service.
const PER_PROCESS_PATHS: &[&str] = &["/dev/fd", "/dev/stderr", "/dev/stdin", "/dev/stdout", "/proc", "/sys"];
/// The longest name of a file (`NAME_MAX`).
const MAX_NAME_BYTES: usize = 255;
/// Where a container without volumes sees its state folder.
const STATE_IN_CONTAINER: &str = "/quorate/state";

/// How the links in one instance's state folder are judged.
pub(crate) struct LinkRules {
    /// `state.shared`, and the files that each node gives the instance by itself.
    everywhere: Vec<PathBuf>,
    container: Option<ContainerPaths>,
}

/// What a container sees at which path.
struct ContainerPaths {
    /// Each folder of the state folder that is mounted, with its path in the container.
    state: Vec<(PathBuf, PathBuf)>,
    mounts: Vec<Mount>,
}

/// What the text of a link tells.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LinkLead {
    Harmless,
    /// It leads into a volume of the container engine, by this path.
    EngineVolume(PathBuf),
    /// What is at this path decides. It is absolute, or relative to the state folder.
    Follow(PathBuf),
}

impl LinkRules {
    /// `shared` is passed separately, because it applies at once, also to an instance of an older version.
    pub(crate) fn new(layout: &DataLayout, slot: &SlotId, spec: &ServiceSpec, shared: &[String]) -> Self {
        let mut everywhere: Vec<PathBuf> = shared.iter().map(PathBuf::from).collect();
        // A followed link is known by its real path. A folder that does not exist yet has no link to it.
        let resolve = |folder: PathBuf| folder.canonicalize().unwrap_or(folder);
        everywhere.extend([layout.unpacked_root(), layout.logs_dir(slot)].map(resolve));
        let configs = spec.assets.configs.iter().filter_map(|config| config.path.as_ref());
        everywhere.extend(configs.map(|path| resolve(layout.instance_dir(slot)).join(path)));
        let container = match &spec.workload {
            Workload::Container(container) => {
                let whole = spec.mounts_whole_state().then(|| (PathBuf::new(), STATE_IN_CONTAINER.into()));
                let volumes = spec
                    .own_volumes()
                    .filter_map(|volume| Some((PathBuf::from(&volume.name), volume.target.as_ref()?.into())));
                Some(ContainerPaths {
                    state: volumes.chain(whole).collect(),
                    mounts: container.mounts.clone(),
                })
            }
            _ if spec.stack.is_some() => Some(ContainerPaths { state: Vec::new(), mounts: Vec::new() }),
            Workload::Process(_) | Workload::Unit(_) | Workload::Machine(_) => None,
        };
        // A link in a snapshot may lead into the state folder, which arrives with the snapshot.
        everywhere.push(resolve(layout.instance_dir(slot).join(spec.volumes_dir())));
        Self { everywhere, container }
    }

    /// Judges the link at `path` in the state folder as far as its text allows. Touches no file, so a network file
    /// system that is declared as shared may hang without holding up a copy.
    pub(crate) fn read_lead(&self, path: &Path, text: &Path) -> LinkLead {
        if let Some(container) = &self.container {
            return self.read_lead_in_container(container, path, text);
        }
        // Any link on the way is in the state folder too, and is judged by itself.
        if stays_inside(path, text) {
            return LinkLead::Harmless;
        }
        let is_plain = text.is_absolute() && !text.components().any(|part| part == Component::ParentDir);
        if is_plain && (self.is_everywhere(text) || is_below_any(text, PER_PROCESS_PATHS)) {
            return LinkLead::Harmless;
        }
        LinkLead::Follow(path.parent().unwrap_or(path).join(text))
    }

    /// A container keeps data outside its state folder only in a mount that it may write to. Everything else is part of
    /// its image, whatever the host has at the same path.
    fn read_lead_in_container(&self, container: &ContainerPaths, path: &Path, text: &Path) -> LinkLead {
        let locate =
            |(folder, target): &(PathBuf, PathBuf)| Some(target.join(path.strip_prefix(folder).ok()?));
        let seen_at = container.state.iter().find_map(locate);
        let target = match seen_at.as_deref().and_then(Path::parent) {
            Some(folder) => remove_dots(&folder.join(text)),
            None if text.is_absolute() => remove_dots(text),
            None => return LinkLead::Harmless,
        };
        let mounts = container
            .mounts
            .iter()
            .filter_map(|mount| Some((mount, target.strip_prefix(&mount.target).ok()?)));
        let Some((mount, rest)) = mounts.max_by_key(|(mount, _)| mount.target.len()) else {
            return LinkLead::Harmless;
        };
        let is_in_state = container
            .state
            .iter()
            .any(|(_, state)| target.starts_with(state) && state.starts_with(&mount.target));
        if mount.read_only || is_in_state || self.is_everywhere(&target) {
            return LinkLead::Harmless;
        }
        let on_host: PathBuf = Path::new(&mount.source).components().chain(rest.components()).collect();
        if on_host.is_relative() {
            return LinkLead::EngineVolume(target);
        }
        if self.is_everywhere(&on_host) { LinkLead::Harmless } else { LinkLead::Follow(on_host) }
    }

    /// Follows a path from [`LinkLead::Follow`], and returns where it ends if data are there. `root_path` is the real
    /// path of `root`. The calling thread must have the rights of the service's account, so that a link shows the
    /// service nothing that it could not find out by itself.
    pub(crate) fn find_data(&self, root: &OpenFolder, root_path: &Path, path: &Path) -> Option<PathBuf> {
        // `O_PATH` opens no device and waits for no pipe.
        let opened =
            openat(root, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).map_err(io::Error::from);
        let found = opened.and_then(|target| Ok((fstat(&target)?, find_real_path(&target)?, target)));
        let (stat, real_path, target) = match found {
            Ok(found) => found,
            // The link dangles, or leads in a circle.
            Err(error) if is_gone(&error) => return None,
            // No file can have such a name, so the link only stores a text.
            Err(_) if path.iter().any(|name| name.len() > MAX_NAME_BYTES) => return None,
            // Data may be hidden behind a folder that is closed, or on a disk that fails.
            Err(_) => return Some(remove_dots(&root_path.join(path))).filter(|named| !is_system_path(named)),
        };
        if real_path.starts_with(root_path) || self.is_everywhere(&real_path) {
            return None;
        }
        let has_data = match file_type(&stat) {
            FileType::BlockDevice => true,
            FileType::Directory => {
                !is_system_path(&real_path)
                    && !SCRATCH_FOLDERS.iter().any(|folder| real_path == Path::new(folder))
            }
            FileType::RegularFile => {
                let is_executable = stat.st_mode & 0o111 != 0;
                !(is_system_path(&real_path) || (is_executable && is_program(&target)))
            }
            FileType::CharacterDevice
            | FileType::Fifo
            | FileType::Socket
            | FileType::Symlink
            | FileType::Unknown => false,
        };
        has_data.then_some(real_path)
    }

    /// True if every node has something at this absolute path. That includes the state folder itself.
    fn is_everywhere(&self, path: &Path) -> bool {
        self.everywhere.iter().any(|shared| path.starts_with(shared))
    }
}

/// True if a relative link goes up no further than the state folder, and then only down.
fn stays_inside(path: &Path, text: &Path) -> bool {
    let mut parts = text.components().filter(|part| *part != Component::CurDir).peekable();
    let ups = std::iter::from_fn(|| parts.next_if_eq(&Component::ParentDir)).count();
    path.components().nth(ups).is_some() && parts.all(|part| matches!(part, Component::Normal(_)))
}

/// Resolves `.` and `..` in an absolute path, as if it had no links.
fn remove_dots(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path.components() {
        if part == Component::ParentDir {
            plain.pop();
        } else {
            plain.push(part);
        }
    }
    plain
}

fn is_below_any(path: &Path, folders: &[&str]) -> bool {
    folders.iter().any(|folder| path.starts_with(folder))
}

fn is_system_path(path: &Path) -> bool {
    let in_usr = path.strip_prefix("/usr/local").or_else(|_| path.strip_prefix("/usr"));
    let is_installed =
        in_usr.is_ok_and(|rest| rest.as_os_str().is_empty() || is_below_any(rest, USR_FOLDERS));
    let is_system = is_below_any(path, SYSTEM_FOLDERS) || is_below_any(path, PER_PROCESS_PATHS);
    (is_installed || is_system) && !is_below_any(path, DATA_IN_SYSTEM_FOLDERS)
}

fn descriptor_path(file: impl AsFd) -> String {
    format!("/proc/self/fd/{}", file.as_fd().as_raw_fd())
}

/// The path of an open file, without links.
pub(crate) fn find_real_path(file: impl AsFd) -> io::Result<PathBuf> {
    std::fs::read_link(descriptor_path(file))
}

/// True if the file begins like a binary or a script, as the interpreter of a Python environment does. The mode alone
/// does not tell, because some file systems mark every file as executable. A file that cannot be read counts as data.
fn is_program(file: impl AsFd) -> bool {
    let mut start = [0; 4];
    let read = File::open(descriptor_path(&file)).and_then(|mut opened| opened.read_exact(&mut start));
    read.is_ok() && (start == *b"\x7fELF" || start.starts_with(b"#!"))
}
