//! The folder of an instance and the state folder in it: made for the account that the instance runs as, and found
//! again without trusting what that account has put there since. Starts and copies nothing.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use quorate_core::spec::Workload;
use rustix::fs::{AtFlags, FileType, chownat};
use rustix::process::{Gid, Uid};

use crate::beneath::{OpenFolder, file_type};
use crate::file_modes::{OWNER_ONLY, PASS_THROUGH, make_folder, restrict_mode};
use crate::host::Account;

/// The owner of an instance's folder.
#[derive(Debug, Clone)]
pub enum InstanceOwner {
    /// The node's own account, which may give the folder away.
    Node,
    /// An engine starts it, and goes by paths: nobody but the node may change the way to its state.
    Engine,
    /// Another account.
    Account(Account),
}

impl InstanceOwner {
    /// The owner for a workload that runs as this account.
    pub fn of_workload(workload: &Workload, account: &Account) -> Self {
        match workload {
            Workload::Container(_) | Workload::Machine(_) => Self::Engine,
            Workload::Process(_) | Workload::Unit(_) if account.uid == own_uid() => Self::Node,
            Workload::Process(_) | Workload::Unit(_) => Self::Account(account.clone()),
        }
    }
}

/// An instance's folder.
#[derive(Debug)]
pub struct InstanceFolder {
    folder: OpenFolder,
    path: PathBuf,
    owner: InstanceOwner,
}

impl InstanceFolder {
    /// Opens the folder at that path if there is one.
    pub fn open_if_exists(path: &Path, runs_as: InstanceOwner) -> anyhow::Result<Option<Self>> {
        match OpenFolder::open(path) {
            Ok(folder) => Ok(Some(Self { folder, path: path.to_owned(), owner: runs_as })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot open {}", path.display())),
        }
    }

    /// Opens the folder at that path, or makes one that is closed to others. It belongs to the account that the
    /// instance runs as.
    pub fn open_or_create(path: &Path, runs_as: InstanceOwner) -> anyhow::Result<Self> {
        let made = || format!("cannot make {}", path.display());
        let (above, name) = (path.parent().with_context(made)?, path.file_name().with_context(made)?);
        make_folder(above, PASS_THROUGH).with_context(made)?;
        match OpenFolder::open(above).and_then(|above| above.create_folder(name, OWNER_ONLY)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(error).with_context(made);
            }
            Ok(_) | Err(_) => {}
        }
        let own = Self::open_if_exists(path, runs_as)?.with_context(made)?;
        own.give_to_owner(&own.folder, path)?;
        Ok(own)
    }

    /// Lets only its owner in.
    pub fn restrict_to_owner(&self) -> io::Result<()> {
        restrict_mode(&self.folder, OWNER_ONLY).map(drop)
    }

    /// Lets others pass through to what they were given: everybody, or one group.
    pub fn allow_traversal(&self, group: Option<u32>) -> io::Result<()> {
        let about = self.folder.stat()?;
        if about.st_mode & 0o001 != 0 {
            return Ok(());
        }
        let way = match group {
            Some(group) => {
                self.folder.set_owner(about.st_uid, group)?;
                0o010
            }
            None => 0o011,
        };
        self.folder.set_mode(about.st_mode & 0o7777 | way)
    }

    /// The state folder, if there is one.
    pub fn open_state(&self, dir: &str) -> anyhow::Result<Option<OpenFolder>> {
        self.open_subfolder(Path::new(dir), false)
    }

    /// The state folder, made if there is none. An engine's containers decide themselves who owns it.
    pub fn open_or_create_state(&self, dir: &str) -> anyhow::Result<OpenFolder> {
        let state = self.open_subfolder(Path::new(dir), true)?.context("it was not made")?;
        if matches!(self.owner, InstanceOwner::Account(_)) {
            self.give_to_owner(&state, &self.path.join(dir))?;
        }
        Ok(state)
    }

    /// The instance's folder itself.
    pub fn as_folder(&self) -> &OpenFolder {
        &self.folder
    }

    /// Moves a copy from another folder to the place of the state folder, which has to be free.
    pub fn install_state(&self, dir: &str, from: &OpenFolder, name: &OsStr) -> anyhow::Result<()> {
        if let InstanceOwner::Account(account) = &self.owner {
            let copy = from.open_folder(name).context("cannot open the state copy")?;
            change_copy_owner(&copy, account)
                .with_context(|| format!("cannot give the state copy to {}", account.name))?;
        }
        self.move_into_place(dir, from, name)
    }

    /// Moves the state folder into another instance's folder, to a place that has to be free. A link is moved itself.
    pub fn move_state(&self, dir: &str, to: &InstanceFolder, new_dir: &str) -> anyhow::Result<()> {
        let (parent, name) = self.open_parent(dir, false)?;
        to.move_into_place(new_dir, &parent, name)
    }

    fn move_into_place(&self, dir: &str, from: &OpenFolder, name: &OsStr) -> anyhow::Result<()> {
        let (parent, last) = self.open_parent(dir, true)?;
        let moved = from.rename(name, &parent, last).and_then(|()| Ok(rustix::fs::fsync(&parent)?));
        moved.with_context(|| format!("cannot move a state folder to {}", self.path.join(dir).display()))
    }

    /// The folder that holds the state folder, and the name of the state folder in it.
    fn open_parent<'d>(&self, dir: &'d str, make: bool) -> anyhow::Result<(OpenFolder, &'d OsStr)> {
        let dir = Path::new(dir);
        let parent = self.open_subfolder(dir.parent().unwrap_or(Path::new("")), make)?;
        Ok((
            parent.context("the state folder is gone")?,
            dir.file_name().context("state.dir: names no folder")?,
        ))
    }

    /// Opens a folder below this one step by step; `make` creates what is missing.
    fn open_subfolder(&self, dir: &Path, make: bool) -> anyhow::Result<Option<OpenFolder>> {
        let (mut folder, mut path) = (self.folder.open_below(Path::new(""))?, self.path.clone());
        let mut parts = dir.iter().peekable();
        while let Some(name) = parts.next() {
            path.push(name);
            folder = match folder.open_folder(name) {
                Ok(next) => {
                    // A process that may change a folder on the way could lead an engine elsewhere.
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
                Err(_) => self.open_linked(&folder, name, &path)?,
            };
        }
        Ok(Some(folder))
    }

    /// Follows a link in place of a folder, if that gives nothing away: an account's own folder may lie elsewhere, and
    /// an instance with this node's rights may put its folders where it likes.
    fn open_linked(&self, folder: &OpenFolder, name: &OsStr, path: &Path) -> anyhow::Result<OpenFolder> {
        let shown = path.display();
        let link = folder.stat_entry(name).with_context(|| format!("state.dir: cannot open {shown}"))?;
        if file_type(&link) != FileType::Symlink {
            // A folder that cannot be opened says why.
            folder
                .open_folder(name)
                .with_context(|| format!("state.dir: {shown} is no folder; move it away"))?;
        }
        let led = match &self.owner {
            InstanceOwner::Account(account) => folder.open_link_as(name, account),
            InstanceOwner::Node | InstanceOwner::Engine => folder.open_link(name),
        };
        let led = led.with_context(|| match &self.owner {
            InstanceOwner::Account(account) => {
                let name = &account.name;
                format!("state.dir: {shown} is a link to no folder that {name} gets to; remove it")
            }
            InstanceOwner::Node | InstanceOwner::Engine => {
                format!("state.dir: {shown} is a link to no folder; remove it")
            }
        })?;
        match &self.owner {
            InstanceOwner::Account(account) if led.stat()?.st_uid != account.uid => {
                let name = &account.name;
                bail!(
                    "state.dir: {shown} is a link to a folder that does not belong to {name}; remove the link, or give \
                     {name} the folder that it leads to"
                );
            }
            InstanceOwner::Node | InstanceOwner::Engine if ![0, own_uid()].contains(&link.st_uid) => {
                bail!("state.dir: {shown} is a link that was made by account {}; remove it", link.st_uid);
            }
            InstanceOwner::Node | InstanceOwner::Engine | InstanceOwner::Account(_) => Ok(led),
        }
    }

    /// Gives a folder to the account that the instance runs as. Others who could write to it no longer can.
    fn give_to_owner(&self, folder: &OpenFolder, path: &Path) -> anyhow::Result<()> {
        let (uid, gid) = match &self.owner {
            InstanceOwner::Node => return Ok(()),
            InstanceOwner::Engine => (own_uid(), rustix::process::getgid().as_raw()),
            InstanceOwner::Account(account) => (account.uid, account.gid),
        };
        let about = folder.stat()?;
        if about.st_uid == uid {
            return Ok(());
        }
        let given = folder.set_owner(uid, gid).and_then(|()| folder.set_mode(about.st_mode & 0o7755));
        given.with_context(|| format!("cannot give {} to account {uid}", path.display()))
    }
}

/// Gives a copy to an account unless it came with its owners: one that an earlier release took in belongs to the node.
fn change_copy_owner(copy: &OpenFolder, account: &Account) -> anyhow::Result<()> {
    let before = copy.stat()?.st_uid;
    if before == account.uid {
        return Ok(());
    }
    let (uid, gid) = (Uid::from_raw(account.uid), Gid::from_raw(account.gid));
    copy.visit_tree(|folder, path, about| {
        if about.st_uid == before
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
