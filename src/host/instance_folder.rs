//! An instance's folder and the state folder in it. Both are created for the account that the instance runs as, and are
//! reopened without trusting anything that the account has put there since. Does not start instances or copy state.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use quorate_model::spec::Workload;
use rustix::fs::{AtFlags, FileType, chownat};
use rustix::process::{Gid, Uid};

use crate::beneath::{OpenFolder, file_type, is_gone};
use crate::file_modes::{OWNER_ONLY, PASS_THROUGH, make_folder, restrict_mode};
use crate::local_copy::{LOST_AND_FOUND, move_entry};
use crate::system::Account;

#[derive(Debug, Clone)]
pub enum InstanceOwner {
    /// The node's own account. An instance that runs as this account may change the folder's owner.
    Node,
    /// An engine runs the instance. Engines resolve paths by name, so only the node may be able to change the path to
    /// the state folder.
    Engine,
    /// Another account.
    Account(Account),
}

impl InstanceOwner {
    /// The owner for a workload that runs as this account.
    pub fn of_workload(workload: &Workload, account: &Account) -> Self {
        match workload {
            Workload::Container(_) | Workload::Machine(_) => Self::Engine,
            _ if workload.holds_volumes() => Self::Engine,
            Workload::Process(_) | Workload::Unit(_) if account.uid == own_uid() => Self::Node,
            Workload::Process(_) | Workload::Unit(_) => Self::Account(account.clone()),
        }
    }
}

#[derive(Debug)]
pub struct InstanceFolder {
    folder: OpenFolder,
    path: PathBuf,
    owner: InstanceOwner,
}

impl InstanceFolder {
    /// Opens the folder at that path if there is one.
    pub fn open_if_exists(path: &Path, owner: InstanceOwner) -> anyhow::Result<Option<Self>> {
        match OpenFolder::open(path) {
            Ok(folder) => Ok(Some(Self { folder, path: path.to_owned(), owner })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot open {}", path.display())),
        }
    }

    /// Opens the folder at `path`, or creates it with access for its owner only. Makes the instance's account the
    /// owner.
    pub fn open_or_create(path: &Path, owner: InstanceOwner) -> anyhow::Result<Self> {
        let error_context = || format!("cannot make {}", path.display());
        let parent = path.parent().with_context(error_context)?;
        let name = path.file_name().with_context(error_context)?;
        make_folder(parent, PASS_THROUGH).with_context(error_context)?;
        match OpenFolder::open(parent).and_then(|parent| parent.create_folder(name, OWNER_ONLY)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(error).with_context(error_context);
            }
            Ok(_) | Err(_) => {}
        }
        let own = Self::open_if_exists(path, owner)?.with_context(error_context)?;
        own.give_to_owner(&own.folder, path)?;
        Ok(own)
    }

    /// Removes all access for accounts other than the owner.
    pub fn restrict_to_owner(&self) -> io::Result<()> {
        restrict_mode(&self.folder, OWNER_ONLY).map(drop)
    }

    /// Lets one group, or everybody for `None`, traverse the folder to reach files that are meant for them.
    pub fn allow_traversal(&self, group: Option<u32>) -> io::Result<()> {
        let stat = self.folder.stat()?;
        if stat.st_mode & 0o001 != 0 {
            return Ok(());
        }
        let traverse_bits = match group {
            Some(group) => {
                self.folder.set_owner(stat.st_uid, group)?;
                0o010
            }
            None => 0o011,
        };
        self.folder.set_mode(stat.st_mode & 0o7777 | traverse_bits)
    }

    /// The state folder, if there is one.
    pub fn open_state(&self, dir: &str) -> anyhow::Result<Option<OpenFolder>> {
        self.open_subfolder(Path::new(dir), false)
    }

    /// Opens the state folder, creating it if needed. For an engine, the container decides who owns the folder.
    pub fn open_or_create_state(&self, dir: &str) -> anyhow::Result<OpenFolder> {
        let state = self.open_subfolder(Path::new(dir), true)?.context("it was not made")?;
        if matches!(self.owner, InstanceOwner::Account(_)) {
            self.give_to_owner(&state, &self.path.join(dir))?;
        }
        hand_over_lost_and_found(&state)
            .with_context(|| format!("cannot change the owner of {LOST_AND_FOUND}"))?;
        Ok(state)
    }

    pub fn as_folder(&self) -> &OpenFolder {
        &self.folder
    }

    /// Moves a staged copy into place as the state folder, which must not exist yet.
    pub fn install_state(&self, dir: &str, from: &OpenFolder, name: &OsStr) -> anyhow::Result<()> {
        self.open_staged(from, name)?;
        self.move_into_place(dir, from, name)
    }

    /// Opens a staged copy, and gives it to the instance's account.
    pub(crate) fn open_staged(&self, staging: &OpenFolder, name: &OsStr) -> anyhow::Result<OpenFolder> {
        let copy = staging.open_folder(name).context("cannot open the state copy")?;
        if let InstanceOwner::Account(account) = &self.owner {
            change_copy_owner(&copy, account)
                .with_context(|| format!("cannot give the state copy to {}", account.name))?;
        }
        Ok(copy)
    }

    /// Moves the state folder to a free path in another instance's folder, by a copy if that is on another disk. A
    /// symlink is moved, not followed.
    pub fn move_state(&self, dir: &str, to: &InstanceFolder, new_dir: &str) -> anyhow::Result<()> {
        let (parent, name) = self.open_parent(dir, false)?;
        to.move_into_place(new_dir, &parent, name)
    }

    fn move_into_place(&self, dir: &str, from: &OpenFolder, name: &OsStr) -> anyhow::Result<()> {
        let (parent, last) = self.open_parent(dir, true)?;
        let moved = move_entry(from, name, &parent, last);
        moved.with_context(|| format!("cannot move a state folder to {}", self.path.join(dir).display()))
    }

    /// The folder that holds the state folder, and the name of the state folder in it.
    pub(crate) fn open_parent<'d>(
        &self,
        dir: &'d str,
        make: bool,
    ) -> anyhow::Result<(OpenFolder, &'d OsStr)> {
        let dir = Path::new(dir);
        let parent = self.open_subfolder(dir.parent().unwrap_or(Path::new("")), make)?;
        Ok((
            parent.context("the state folder is gone")?,
            dir.file_name().context("state.dir: names no folder")?,
        ))
    }

    /// Opens a folder below this one step by step; `make` creates what is missing.
    fn open_subfolder(&self, dir: &Path, make: bool) -> anyhow::Result<Option<OpenFolder>> {
        let mut folder = self.folder.open_below(Path::new(""))?;
        let mut path = self.path.clone();
        let mut parts = dir.iter().peekable();
        while let Some(name) = parts.next() {
            path.push(name);
            folder = match folder.open_folder(name) {
                Ok(next) => {
                    // A process that can change a parent folder could redirect the engine to another path.
                    if make && matches!(self.owner, InstanceOwner::Engine) && parts.peek().is_some() {
                        self.give_to_owner(&next, &path)?;
                    }
                    next
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    if !make {
                        return Ok(None);
                    }
                    let made = folder.create_folder(name, 0o755);
                    let made = made.with_context(|| format!("cannot make {}", path.display()))?;
                    self.give_to_owner(&made, &path)?;
                    made
                }
                Err(error) if is_gone(&error) => self.open_linked(&folder, name, &path)?,
                Err(error) => {
                    return Err(error).with_context(|| format!("state.dir: cannot open {}", path.display()));
                }
            };
        }
        Ok(Some(folder))
    }

    /// Follows a symlink that replaces a folder, if that grants no extra access. Another account may link only to a
    /// folder that it owns and can reach. Otherwise the link must have been created by root or the node's account.
    fn open_linked(&self, folder: &OpenFolder, name: &OsStr, path: &Path) -> anyhow::Result<OpenFolder> {
        let shown = path.display();
        let link = folder.stat_entry(name).with_context(|| format!("state.dir: cannot open {shown}"))?;
        ensure!(file_type(&link) == FileType::Symlink, "state.dir: {shown} is no folder; move it away");
        let target = match &self.owner {
            InstanceOwner::Account(account) => folder.open_link_as(name, account),
            InstanceOwner::Node | InstanceOwner::Engine => folder.open_link(name),
        };
        if target.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            bail!(
                "state.dir: {shown} is a link to a folder that is missing; mount the disk, or remove the link"
            );
        }
        let target = target.with_context(|| match &self.owner {
            InstanceOwner::Account(account) => {
                let name = &account.name;
                format!("state.dir: {shown} is a link to no folder that {name} gets to; remove it")
            }
            InstanceOwner::Node | InstanceOwner::Engine => {
                format!("state.dir: {shown} is a link to no folder; remove it")
            }
        })?;
        match &self.owner {
            InstanceOwner::Account(account) if target.stat()?.st_uid != account.uid => {
                let name = &account.name;
                bail!(
                    "state.dir: {shown} is a link to a folder that does not belong to {name}; remove the link, or give \
                     {name} the folder that it leads to"
                );
            }
            InstanceOwner::Node | InstanceOwner::Engine if ![0, own_uid()].contains(&link.st_uid) => {
                bail!("state.dir: {shown} is a link that was made by account {}; remove it", link.st_uid);
            }
            InstanceOwner::Node | InstanceOwner::Engine | InstanceOwner::Account(_) => Ok(target),
        }
    }

    /// Makes the instance's account the owner of a folder. If the owner changes, group and others lose write access.
    fn give_to_owner(&self, folder: &OpenFolder, path: &Path) -> anyhow::Result<()> {
        let (uid, gid) = match &self.owner {
            InstanceOwner::Node => return Ok(()),
            InstanceOwner::Engine => (own_uid(), rustix::process::getgid().as_raw()),
            InstanceOwner::Account(account) => (account.uid, account.gid),
        };
        let stat = folder.stat()?;
        if stat.st_uid == uid {
            return Ok(());
        }
        let changed = folder.set_owner(uid, gid).and_then(|()| folder.set_mode(stat.st_mode & 0o7755));
        changed.with_context(|| format!("cannot give {} to account {uid}", path.display()))
    }
}

/// A state folder that is the top of a disk has an empty folder of root, and no copy takes what its service does not own.
/// The owner of the state folder gains nothing by getting it, since it could replace it by a folder of its own.
fn hand_over_lost_and_found(state: &OpenFolder) -> io::Result<()> {
    let owner = state.stat()?;
    if own_uid() != 0 || owner.st_uid == 0 {
        return Ok(());
    }
    match state.open_folder(LOST_AND_FOUND) {
        Ok(found) if found.stat()?.st_uid == 0 && found.read_names()?.is_empty() => {
            found.set_owner(owner.st_uid, owner.st_gid)
        }
        Ok(_) => Ok(()),
        Err(error) if is_gone(&error) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Makes the account the owner of a state copy, unless it already is. A copy that an earlier release received is owned
/// by the node.
fn change_copy_owner(copy: &OpenFolder, account: &Account) -> anyhow::Result<()> {
    let old_uid = copy.stat()?.st_uid;
    if old_uid == account.uid {
        return Ok(());
    }
    let uid = Uid::from_raw(account.uid);
    let gid = Gid::from_raw(account.gid);
    copy.visit_tree(|folder, path, stat| {
        if stat.st_uid == old_uid
            && let Some(name) = path.file_name()
        {
            chownat(folder, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        }
        Ok(())
    })?;
    Ok(copy.set_owner(account.uid, account.gid)?)
}

fn own_uid() -> u32 {
    rustix::process::getuid().as_raw()
}
