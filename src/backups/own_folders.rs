//! Opens a project's own folders. `own_folders_staging` downloads their backup, and `own_folders_swap` puts it in place.
//!
//! # Safety
//!
//! The node is root, and other accounts may write to the folders on the way. So a path is opened one name at a time, and
//! the link of such an account is followed only to what that account could replace anyway.

use std::ffi::{OsStr, OsString};
use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use quorate_host::beneath::{OpenFolder, file_type, show_path, unless_gone};
use quorate_host::file_modes::OWNER_ONLY;
use quorate_host::local_copy::resolve_path;
use quorate_host::mounts::{find_unmounted_in_fstab, share_mount};
use quorate_model::ids::SlotId;
use quorate_model::own_folders::{OwnFolder, RESTORE_HOLDER, holds_no_data};
use quorate_state::State;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, fstat, fsync, openat, readlinkat, unlinkat};
use rustix::process::{getegid, geteuid};

const MAX_LINKS: usize = 40;
const PARENT_MODE: u32 = 0o755;
const GITIGNORE: &str = ".gitignore";
const PROBE: &str = ".quorate-probe";

/// Returns the folder that holds an own folder or file, and its name there. `None` if there is neither.
pub(crate) fn open_own_folder(folder: &OwnFolder) -> anyhow::Result<Option<(OpenFolder, OsString)>> {
    let Some(place) = OwnPlace::find(&folder.path)? else { return Ok(None) };
    let kind = unless_gone(place.parent.stat_entry(&place.name))?.map(|stat| file_type(&stat));
    Ok(matches!(kind, Some(FileType::Directory | FileType::RegularFile))
        .then_some((place.parent, place.name)))
}

/// Where an own folder is or will be, after all links.
pub(crate) struct OwnPlace {
    pub(crate) parent: OpenFolder,
    pub(crate) name: OsString,
    /// The path and the owner of each link on the way.
    pub(crate) links: Vec<(PathBuf, u32)>,
    /// The folder for downloads and replaced content, if it is in the node's data directory, where neither Git nor an
    /// image build finds it. Otherwise that is the [`RESTORE_HOLDER`].
    pub(crate) holder: Option<PathBuf>,
}

impl OwnPlace {
    /// Returns `None` if a folder above it is missing.
    pub(crate) fn find(path: &str) -> anyhow::Result<Option<Self>> {
        Self::walk(Path::new(path), false).with_context(|| format!("cannot open {path}"))
    }

    /// Creates the missing folders above it.
    pub(crate) fn create(path: &str) -> anyhow::Result<Self> {
        let place = Self::walk(Path::new(path), true).with_context(|| format!("cannot open {path}"))?;
        place.with_context(|| format!("a link in {path} leads nowhere"))
    }

    /// Opens a path that had no links when it was checked, and fails if it has any now.
    pub(crate) fn reopen(resolved: &str, holder: Option<&Path>) -> anyhow::Result<Self> {
        let place = Self::find(resolved)?.filter(|place| place.links.is_empty());
        let place = place.map(|place| Self { holder: holder.map(Path::to_owned), ..place });
        place.with_context(|| format!("a folder on the way to {resolved} is gone, or has become a link"))
    }

    fn walk(path: &Path, may_create: bool) -> anyhow::Result<Option<Self>> {
        if let Some(disk) = find_unmounted_in_fstab(path) {
            bail!("{} is not mounted", disk.display());
        }
        let mut names = Vec::from_iter(path.iter().rev().map(OsStr::to_owned));
        let mut above = Vec::new();
        let mut parent = OpenFolder::open(Path::new("/"))?;
        let mut links: Vec<(PathBuf, u32)> = Vec::new();
        // The names below this index come from `path`, and the others from links.
        let mut own_names = names.len();
        while let Some(name) = names.pop() {
            let is_from_link = names.len() >= own_names;
            own_names = own_names.min(names.len());
            if name == "/" || name == ".." {
                if name == "/" {
                    above.truncate(1);
                }
                parent = above.pop().unwrap_or(parent);
            } else if name == "." {
                // A link's target may begin with it.
            } else if let Some((target, owner)) = read_owned_link(&parent, &name)? {
                ensure!(links.len() < MAX_LINKS, "it has too many links");
                links.push((resolve_path(&parent)?.join(&name), owner));
                names.extend(target.iter().rev().map(OsStr::to_owned));
            } else if names.is_empty() {
                check_link_owners(&links, &parent, &name)?;
                return Ok(Some(Self { parent, name, links, holder: None }));
            } else {
                let next = match parent.open_folder(&name) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {
                        // A link that leads nowhere probably leads to a disk that is missing.
                        if !may_create || is_from_link {
                            return Ok(None);
                        }
                        check_link_owners(&links, &parent, &name)?;
                        let made = parent.create_folder(&name, PARENT_MODE)?;
                        fsync(&parent)?;
                        made
                    }
                    opened => opened?,
                };
                above.push(std::mem::replace(&mut parent, next));
            }
        }
        bail!("it leads to no folder with a name")
    }

    pub(crate) fn resolve(&self) -> io::Result<PathBuf> {
        Ok(resolve_path(&self.parent)?.join(&self.name))
    }

    /// Opens the folder itself if it is a mount point, which cannot be renamed.
    pub(crate) fn open_mounted(&self) -> io::Result<Option<OpenFolder>> {
        let Some(folder) = unless_gone(self.parent.open_folder(&self.name))? else { return Ok(None) };
        Ok((!share_mount(&self.parent, &folder)?).then_some(folder))
    }

    /// True if the folder can be renamed into `holder` and back. Quotas and encryption forbid that even within a mount.
    pub(crate) fn can_move_to(&self, holder: &Path) -> bool {
        let probe = || -> anyhow::Result<()> {
            ensure!(self.open_mounted()?.is_none(), "it is a mount point");
            let holder = open_private_holder(holder)?;
            open_or_create(&holder, PROBE)?;
            holder.rename(PROBE, &self.parent, PROBE)?;
            Ok(self.parent.rename(PROBE, &holder, PROBE)?)
        };
        let can_move = probe().is_ok();
        let _usually_missing = unlinkat(&self.parent, PROBE, AtFlags::REMOVEDIR);
        let _else_reused = fs::remove_dir(holder.join(PROBE));
        can_move
    }

    /// Opens or creates the holder. No other account can change it, or enter the folders in it.
    pub(crate) fn open_holder(&self) -> anyhow::Result<OpenFolder> {
        if let Some(path) = &self.holder {
            return open_private_holder(path);
        }
        let mounted = self.open_mounted()?;
        let outer = mounted.as_ref().unwrap_or(&self.parent);
        let path = show_path(&resolve_path(outer)?.join(RESTORE_HOLDER));
        let holder = open_or_create(outer, RESTORE_HOLDER).with_context(|| format!("cannot use {path}"))?;
        if mounted.is_some() {
            // Many images give all of their data folder to their own account when they start.
            holder.set_owner(geteuid().as_raw(), getegid().as_raw())?;
        }
        ensure!(
            holder.stat()?.st_uid == geteuid().as_raw(),
            "{path} belongs to another account; move it away, or give it to the node's account"
        );
        // Git warns of a folder that it cannot read.
        holder.set_mode(PARENT_MODE)?;
        if let Ok(mut file) = holder.create_file(GITIGNORE) {
            let _a_full_disk_must_not_hold_up_an_erasure =
                file.write_all(b"*\n").and_then(|()| file.set_permissions(Permissions::from_mode(0o644)));
        }
        Ok(holder)
    }

    pub(crate) fn remove_empty_holder(&self) -> io::Result<()> {
        let mounted = self.open_mounted()?;
        let outer = mounted.as_ref().unwrap_or(&self.parent);
        if self.holder.is_none()
            && let Some(holder) = unless_gone(outer.open_folder(RESTORE_HOLDER))?
            && holder.read_names()?.iter().all(|name| name == GITIGNORE)
        {
            holder.remove_all(GITIGNORE)?;
            let _stays_unless_empty = unlinkat(outer, RESTORE_HOLDER, AtFlags::REMOVEDIR);
        }
        Ok(())
    }
}

/// Creates the last two folders of a path in the data directory.
fn open_private_holder(path: &Path) -> anyhow::Result<OpenFolder> {
    let root = path.ancestors().nth(2).context("the holder has no name")?;
    let mut names = path.strip_prefix(root)?.iter();
    Ok(names.try_fold(OpenFolder::open(root)?, |parent, name| open_or_create(&parent, name))?)
}

/// Fails if a container mounts a link in one of the stack's folders, and no backup would have what it writes there.
pub(crate) fn check_nested_mounts(state: &State, slot: &SlotId) -> anyhow::Result<()> {
    let Some(stack) = state.find_stack_spec(&slot.service) else { return Ok(()) };
    let listed =
        Vec::from_iter(stack.folders.iter().filter_map(|folder| fs::canonicalize(&folder.path).ok()));
    for source in state.list_nested_mounts(slot) {
        let Ok(target) = fs::canonicalize(&source) else { continue };
        ensure!(
            listed.iter().any(|folder| target.starts_with(folder))
                || holds_no_data(&target.to_string_lossy()),
            "{source} leads to {}, which the backup would lack; deploy the Compose file again, or add {source} to \
             backup.exclude",
            show_path(&target)
        );
    }
    Ok(())
}

pub(crate) fn open_or_create(parent: &OpenFolder, name: impl AsRef<OsStr>) -> io::Result<OpenFolder> {
    match parent.create_folder(&name, OWNER_ONLY) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => parent.open_folder(&name),
        made => {
            fsync(parent)?;
            made
        }
    }
}

/// The target and the owner come from one descriptor, so the link cannot be exchanged between the two.
fn read_owned_link(parent: &OpenFolder, name: &OsStr) -> io::Result<Option<(PathBuf, u32)>> {
    let opened = openat(parent, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty());
    let Some(entry) = unless_gone(opened.map_err(io::Error::from))? else { return Ok(None) };
    let stat = fstat(&entry)?;
    if file_type(&stat) != FileType::Symlink {
        return Ok(None);
    }
    let target = readlinkat(entry.as_fd(), "", Vec::new())?;
    Ok(Some((PathBuf::from(OsStr::from_bytes(target.as_bytes())), stat.st_uid)))
}

fn check_link_owners(links: &[(PathBuf, u32)], parent: &OpenFolder, name: &OsStr) -> anyhow::Result<()> {
    let mut trusted = vec![0, geteuid().as_raw(), parent.stat()?.st_uid];
    trusted.extend(unless_gone(parent.stat_entry(name))?.map(|stat| stat.st_uid));
    for (link, owner) in links {
        ensure!(
            trusted.contains(owner),
            "the link {} belongs neither to root nor to the owner of its target; mount the target by its own path",
            show_path(link)
        );
    }
    Ok(())
}
