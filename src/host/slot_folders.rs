//! Moves the state folders of one slot aside and into place. Nothing here erases data that exist nowhere else.
//! [`quorate_model::data::choose_preparation`] decides what to do.
//!
//! # Safety
//!
//! A crash must never leave data under another generation's mark, or the cluster could mistake old data for the newest.
//! So data that are in the way are first moved aside with their own mark, the new mark is written while the place is
//! empty, and the new data are moved in last. After a crash at any point, the same order can be repeated.
//!
//! A state folder that an administrator has made a link or a mount is a *fixed place*: it stays, and its contents are
//! copied. Such a place is never missing, so its mark says that it is vacated until the new contents are complete.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use quorate_model::data::{DataFolder, DataMark, DataSource, Preparation, UNMARKED, choose_preparation};
use quorate_model::effect::PrepareData;
use quorate_model::ids::{OperationId, SlotId, Token};
use rustix::fs::{AtFlags, FileType, fsync, unlinkat};

use crate::beneath::{OpenFolder, file_type};
use crate::copy_number::NUMBER_FILE;
use crate::data_folder::{
    Contents, FoundFolder, Place, explain_missing_data, is_administrator, is_left_over, list_aside,
    list_folders_aside, reach,
};
use crate::data_mark::{MARK_FILE, Mark, write_mark};
use crate::file_modes::{OWNER_ONLY, make_folder};
use crate::folder_proof::{Doubt, FolderProof, is_empty};
use crate::instance_folder::{InstanceFolder, InstanceOwner};
use crate::layout::{DataLayout, LeftData};
use crate::lent_files::end_lending;
use crate::local_copy::{copy_contents, copy_folder, discard_folder, remove_contents, resolve_path};
use crate::machine_files::remove_loose_names;
use crate::mounts::{find_mount_below, share_mount};
use crate::partial_copy::require_whole_copy;
use crate::state_disk::{choose_aside_path, choose_root_beside, remove_link, sync_parent};

/// Moves a standby copy to the folders that were put aside, where it is an older copy like any other.
pub fn put_standby_aside(layout: &DataLayout, standby: &FoundFolder) -> anyhow::Result<()> {
    let DataFolder { slot, mark, .. } = &standby.report;
    let own = InstanceFolder::open_or_create(&standby.holder, InstanceOwner::Node)?;
    let holder = standby.holder.clone();
    let folders = SlotFolders { layout, slot, dir: &standby.dir, holder, own, owner: InstanceOwner::Node };
    // Like an unmarked folder, it gets the token just below. So it never passes for the folder that it was copied from,
    // nor for a later copy of the same generation.
    let older = DataMark { generation: mark.generation.preceding(), base: None };
    folders.move_aside(&Mark::new(older, &standby.dir), mark.generation).map(drop)
}

/// Moves a state folder whose instance has continued on another node aside, and returns its new holder.
pub fn put_left_folder_aside(
    layout: &DataLayout,
    left: &FoundFolder,
    owner: InstanceOwner,
) -> anyhow::Result<PathBuf> {
    let DataFolder { slot, mark, .. } = &left.report;
    let folders = SlotFolders::open(layout, slot, &left.dir, owner)?;
    ensure!(folders.open_fixed_place(&left.dir)?.is_none(), "it is a mount point or a link");
    let holder = folders.move_aside(&Mark::new(*mark, &left.dir), mark.generation)?;
    folders.mark_vacated(*mark, &left.dir)?;
    Ok(holder)
}

/// Gives a folder that was put aside, and that may be erased, a free name on the same disk.
pub fn take_folder_aside(aside: &FoundFolder, to: &OpenFolder, new_name: &str) -> anyhow::Result<()> {
    let holder = InstanceFolder::open_or_create(&aside.holder, InstanceOwner::Node)?;
    let (parent, name) = holder.open_parent(&aside.dir, false)?;
    parent.rename(name, to, new_name)?;
    // After a power cut, changed files must not reappear under the old mark.
    fsync(&parent)?;
    tidy_aside(&aside.holder, &aside.dir)
}

/// The data that a state folder gets.
pub(crate) enum Incoming<'a> {
    Nothing,
    /// A complete copy in a folder of the node: that of a migration, or a downloaded backup.
    Staged(&'a Path),
    Aside(&'a Path, &'a str),
}

/// The folders of one slot, while one of them is made ready for a start.
#[derive(Debug)]
pub struct SlotFolders<'a> {
    pub(crate) layout: &'a DataLayout,
    pub(crate) slot: &'a SlotId,
    /// The state folder that the instance will use, relative to its own folder.
    pub(crate) dir: &'a str,
    /// The path of `own`.
    pub(crate) holder: PathBuf,
    pub(crate) own: InstanceFolder,
    owner: InstanceOwner,
}

impl<'a> SlotFolders<'a> {
    /// Opens the instance's folder, or makes it.
    pub fn open(
        layout: &'a DataLayout,
        slot: &'a SlotId,
        dir: &'a str,
        owner: InstanceOwner,
    ) -> anyhow::Result<Self> {
        let holder = layout.instance_dir(slot);
        let own = InstanceFolder::open_or_create(&holder, owner.clone())?;
        // Otherwise a crash could take a new folder away, with a mark that the cluster has confirmed.
        sync_parent(&holder)?;
        Ok(Self { layout, slot, dir, holder, own, owner })
    }

    /// Prepares the state folder for a start. If the expected data are missing, it fails instead of starting empty.
    /// This node's standby copy counts as the first of the folders aside.
    pub fn prepare(&self, order: &PrepareData, standby: Option<FoundFolder>) -> anyhow::Result<()> {
        self.prepare_with_backup(order, standby, None)
    }

    /// Like [`Self::prepare`], but if a backup was downloaded for this start, the instance gets the folder at that path.
    pub fn prepare_with_backup(
        &self,
        order: &PrepareData,
        standby: Option<FoundFolder>,
        backup: Option<&Path>,
    ) -> anyhow::Result<()> {
        let contents = self.read_contents(order.source)?;
        self.remove_links_to_holder()?;
        let mut found = Vec::from_iter(contents.to_found(&self.holder, self.slot, None));
        found.extend(standby);
        found.extend(list_folders_aside(self.layout, self.slot, self.dir)?);
        let reports: Vec<DataFolder> = found.iter().map(|folder| folder.report.clone()).collect();
        // A first start gets a backup only if the node has nothing to continue, though it may have an empty folder.
        let source = if backup.is_some() {
            DataSource::Empty
        } else {
            resume_source(&contents, &reports, order.source)
        };
        // Without the expected data the start fails. An empty folder would become the newest generation.
        let Some((step, data)) = choose_preparation(&reports, order.generation, source) else {
            return Err(self.explain_missing(&contents));
        };
        assert_eq!(
            data.generation, order.generation,
            "a folder is marked only for the start that was ordered"
        );

        match step {
            Preparation::KeepInPlace if found[0].dir == self.dir => {}
            Preparation::KeepInPlace => self.follow_renamed_dir(&contents, &found[0], data)?,
            Preparation::CreateEmpty => {
                ensure!(
                    backup.is_some() || !matches!(source, DataSource::Backup(_) | DataSource::Gathered),
                    "the backup is not downloaded"
                );
                self.replace(&contents, data, &backup.map_or(Incoming::Nothing, Incoming::Staged))?;
            }
            Preparation::InstallCopy(operation) => {
                // Checked first, so that nothing is moved aside in vain.
                let staged = self.layout.staging_dir(operation);
                ensure!(staged.try_exists()?, "the copy of operation {operation} is gone");
                self.replace(&contents, data, &Incoming::Staged(&staged))?;
            }
            Preparation::TakeBack(index) => {
                require_whole_copy(&found[index].holder)?;
                self.replace(&contents, data, &Incoming::Aside(&found[index].holder, &found[index].dir))?;
            }
        }
        // The proof is taken last, because it has to describe the folder that holds the data now.
        let proof = self.observe(self.dir, contents.mark.as_ref())?;
        self.write_own_mark(&Mark { proof, ..Mark::new(data, self.dir) })
    }

    /// Installs a migration's copy for a start that has no recorded generation. Existing data are moved aside.
    pub fn replace_with_copy(&self, operation: OperationId, token: Token) -> anyhow::Result<()> {
        let contents = self.read_contents(DataSource::Copied { operation, generation: None })?;
        self.clear_place(&contents, token, None)?;
        self.fill_place(DataMark::NONE, &Incoming::Staged(&self.layout.staging_dir(operation)))?;
        Ok(self.own.as_folder().remove_all(MARK_FILE)?)
    }

    /// Moves the data aside, for a slot that no longer has a state folder.
    pub fn give_up(&self, now: Token) -> anyhow::Result<()> {
        self.clear_place(&self.read_contents(DataSource::Empty)?, now, None)?;
        Ok(self.own.as_folder().remove_all(MARK_FILE)?)
    }

    /// Reads what the instance's folder has, and finishes an interrupted removal. Fails while the data are out of reach.
    pub(crate) fn read_contents(&self, source: DataSource) -> anyhow::Result<Contents> {
        let contents = Contents::read(&self.holder, Some(self.dir));
        // An operator has given up the disk by choosing an empty folder, a backup, or the folder that is there now.
        let is_given_up =
            matches!(source, DataSource::Empty | DataSource::Backup(_) | DataSource::Generation(UNMARKED));
        if let Some(doubt) = &contents.doubt {
            // What cannot be read cannot be put aside under its own mark, so not even an operator can give it up.
            if matches!(doubt, Doubt::Unreadable(_)) {
                return Err(self.explain_missing(&contents));
            }
            // The data are probably intact, and nothing may take their place before their disk returns.
            if doubt.is_passing() && !is_given_up {
                return Err(self.explain_missing(&contents));
            }
            // Nothing is erased in a folder that is in doubt.
            return Ok(contents);
        }
        // What a vacated place still has is complete elsewhere, provided that it is the very folder that was vacated.
        if let Some(mark) = &contents.mark
            && mark.is_vacated
            && let Some(place) = self.open_fixed_place(&mark.dir)?
            && is_left_over(self.own.as_folder(), mark, &place)?
        {
            remove_contents(&place)?;
        }
        Ok(contents)
    }

    /// A deleted service's folder with a mount has stayed in place, and a link lists it among the kept data. That link
    /// must not show the data of the next service as a copy.
    fn remove_links_to_holder(&self) -> io::Result<()> {
        let (aside, _) = list_aside(self.layout);
        for (path, left) in aside {
            if left.slot == *self.slot && path.read_link().is_ok_and(|target| target == self.holder) {
                remove_link(&path)?;
            }
        }
        Ok(())
    }

    fn explain_missing(&self, contents: &Contents) -> anyhow::Error {
        if let Some(why) = explain_missing_data(self.layout, self.slot, self.dir) {
            return anyhow!("{why}");
        }
        match (&contents.folder, &contents.mark) {
            (Some((_, dir)), _) => {
                anyhow!("{} holds other data than it should", self.holder.join(dir).display())
            }
            (None, Some(mark)) => anyhow!("{} is gone", self.holder.join(&mark.dir).display()),
            // Without a mark, nothing says on which disk the folder was.
            (None, None) => anyhow!(
                "{} is gone; if it was on a disk of its own, mount the disk",
                self.holder.join(self.dir).display()
            ),
        }
    }

    fn replace(&self, contents: &Contents, data: DataMark, incoming: &Incoming<'_>) -> anyhow::Result<()> {
        self.clear_place(contents, data.generation, Some(UNMARKED))?;
        self.fill_place(data, incoming)
    }

    /// Moves the data when a new version changes `state.dir`, so that the instance finds the same contents in its state
    /// folder as a standby copy or a migration would give it.
    fn follow_renamed_dir(
        &self,
        contents: &Contents,
        found: &FoundFolder,
        data: DataMark,
    ) -> anyhow::Result<()> {
        assert!(!found.report.is_aside, "only the folder in place is kept in place");
        let is_link = self.is_link(&found.dir)?;
        ensure!(
            is_link || !self.is_on_other_disk(&found.dir)? || self.is_on_other_disk(self.dir)?,
            "the new state.dir would take the data off the disk at {}; mount that disk at {}, or deploy the earlier \
             state.dir again",
            self.holder.join(&found.dir).display(),
            self.holder.join(self.dir).display()
        );
        // The data go aside first, because the mark and the folder's name cannot change together, and because one of
        // the two folders may be inside the other. A link moves itself, so the data stay where it leads.
        let mark =
            self.build_aside_mark(contents, found.report.mark, &found.dir, data.generation, Some(UNMARKED));
        let aside = if is_link {
            self.move_aside(&Mark { proof: self.observe(&found.dir, None)?, ..mark }, data.generation)?
        } else {
            self.put_aside(&mark, data.generation)?
        };
        remove_empty_parents(self.own.as_folder(), &found.dir);
        self.clear_unmarked(data.generation, Some(UNMARKED))?;
        self.fill_place(data, &Incoming::Aside(&aside, &found.dir))
    }

    /// Moves aside any data that are in the way of generation `next`. An unmarked folder gets `unmarked_base`.
    pub(crate) fn clear_place(
        &self,
        contents: &Contents,
        next: Token,
        unmarked_base: Option<Token>,
    ) -> anyhow::Result<()> {
        // There may be two folders: the one that the mark names, and an unmarked one at the new path.
        if let Some((data, dir)) = &contents.folder {
            let mark = self.build_aside_mark(contents, *data, dir, next, unmarked_base);
            self.put_aside(&mark, next)?;
        } else if let Some(mark) = &contents.mark
            && !mark.is_vacated
            && matches!(contents.doubt, Some(Doubt::LeadsNowhere(_)))
            && self.is_link(&mark.dir)?
        {
            // With its mark, the link is listed as a copy if its disk returns.
            self.move_aside(mark, next)?;
        }
        self.clear_unmarked(next, unmarked_base)
    }

    /// The mark that data take along when they are put aside.
    pub(crate) fn build_aside_mark(
        &self,
        contents: &Contents,
        data: DataMark,
        dir: &str,
        next: Token,
        unmarked_base: Option<Token>,
    ) -> Mark {
        if data != DataMark::NONE {
            return Mark::new(data, dir);
        }
        // Data of unknown age must not outrank the marked data that they have replaced.
        let mut below = next;
        if let Some(mark) = &contents.mark
            && mark.data.generation != UNMARKED
        {
            below = mark.data.generation.min(next);
        }
        Mark::new(DataMark { generation: below.preceding(), base: unmarked_base }, dir)
    }

    /// Moves aside whatever is at the state folder's path and is not the marked data.
    fn clear_unmarked(&self, next: Token, base: Option<Token>) -> anyhow::Result<()> {
        match reach(self.own.as_folder(), self.dir)? {
            Place::Missing => return Ok(()),
            // An empty folder holds nothing to keep. It is filled if it is fixed, and replaced otherwise.
            Place::Folder(folder) if is_empty(&folder)? && self.open_fixed_place(self.dir)?.is_some() => {
                return Ok(());
            }
            Place::Folder(folder) if folder.read_names()?.is_empty() && !self.is_link(self.dir)? => {
                let (parent, name) = self.own.open_parent(self.dir, false)?;
                return Ok(unlinkat(parent, name, AtFlags::REMOVEDIR)?);
            }
            Place::Folder(_) | Place::Dangling(_) | Place::Closed => {}
        }
        // The token just below `next` may already name another unmarked folder.
        let data = DataMark { generation: next.preceding().preceding(), base };
        self.put_aside(&Mark::new(data, self.dir), next).map(drop)
    }

    /// Takes the data out of the folder that `mark` names, and returns the folder that holds them now.
    fn put_aside(&self, mark: &Mark, next: Token) -> anyhow::Result<PathBuf> {
        let Some(place) = self.open_fixed_place(&mark.dir)? else { return self.move_aside(mark, next) };
        // A fixed place cannot move, so its contents are copied.
        let holder = self.create_aside(&self.layout.state_root(), mark, next, |aside| {
            let (parent, name) = aside.open_parent(&mark.dir, true)?;
            let error_context = || format!("cannot put {} aside", self.holder.join(&mark.dir).display());
            copy_folder(&place, &parent, name).with_context(error_context)
        })?;
        // The mark changes before the removal, or a crash would leave a part that passes for the whole.
        self.mark_vacated(mark.data, &mark.dir)?;
        remove_contents(&place)?;
        Ok(holder)
    }

    /// Moves the folder or link that `mark` names.
    fn move_aside(&self, mark: &Mark, next: Token) -> anyhow::Result<PathBuf> {
        if let Place::Folder(folder) = reach(self.own.as_folder(), &mark.dir)?
            && !self.is_link(&mark.dir)?
            && let Some(point) = find_mount_below(&resolve_path(&folder)?)?
        {
            // The mount would move along, and the next boot would put its old data on top of the new ones.
            bail!(
                "a disk is mounted at {}, inside the state folder, so the folder cannot be replaced; mount the disk on \
                 the state folder itself, or use state_disk",
                point.display()
            );
        }
        if let Place::Folder(folder) = reach(self.own.as_folder(), &mark.dir)? {
            remove_loose_names(self.own.as_folder(), &folder)?;
        }
        let root = choose_root_beside(self.layout, &self.holder)?;
        self.create_aside(&root, mark, next, |aside| self.own.move_state(&mark.dir, aside, &mark.dir))
    }

    /// Creates a folder with this mark among those that were put aside, and has `fill` put the data into it.
    fn create_aside(
        &self,
        root: &Path,
        mark: &Mark,
        next: Token,
        fill: impl FnOnce(&InstanceFolder) -> anyhow::Result<()>,
    ) -> anyhow::Result<PathBuf> {
        // A purge selects folders by the token in the name, so a forged mark must not raise that token.
        let token = mark.data.generation.min(next.preceding());
        let holder = choose_aside_path(root, LeftData { slot: self.slot.clone(), token, superseded: true })?;
        make_folder(&holder, OWNER_ONLY).with_context(|| format!("cannot make {}", holder.display()))?;
        sync_parent(&holder)?;
        let aside = InstanceFolder::open_or_create(&holder, InstanceOwner::Node)?;
        // The mark comes before the data, so that a crash never leaves them here without their generation.
        let marked =
            write_mark(aside.as_folder(), mark).context("cannot write the generation of the state folder");
        let filled = marked.and_then(|()| fill(&aside));
        if filled.is_err() && matches!(reach(aside.as_folder(), &mark.dir), Ok(Place::Missing)) {
            // A failed preparation is retried every second, and would otherwise leave an empty folder each time.
            let (parent, name) = holder.parent().zip(holder.file_name()).context("the folder has no name")?;
            OpenFolder::open(parent)?.remove_all(name)?;
        }
        filled.map(|()| holder)
    }

    /// Puts the new data into a place that was cleared.
    pub(crate) fn fill_place(&self, data: DataMark, incoming: &Incoming<'_>) -> anyhow::Result<()> {
        if let Incoming::Staged(path) | Incoming::Aside(path, _) = incoming {
            end_lending(self.layout, self.slot, path)?;
        }
        if let Some(place) = self.open_fixed_place(self.dir)? {
            return self.fill_fixed_place(&place, data, incoming);
        }
        // The mark must never come to name a folder that did not receive the data.
        let is_free = matches!(reach(self.own.as_folder(), self.dir)?, Place::Missing);
        ensure!(is_free, "{} is in the way; move it", self.holder.join(self.dir).display());
        // The mark is written while the place is free. After a crash it names either nothing or the right data.
        self.write_own_mark(&Mark::new(data, self.dir))?;
        match incoming {
            Incoming::Nothing => drop(self.own.open_or_create_state(self.dir)?),
            Incoming::Staged(path) => {
                let (staging, name) = open_staged_parent(path)?;
                self.own.install_state(self.dir, &staging, name)?;
            }
            Incoming::Aside(holder, dir) => {
                self.open_aside(holder)?.move_state(dir, &self.own, self.dir)?;
                tidy_aside(holder, dir)?;
            }
        }
        Ok(fsync(self.own.as_folder())?)
    }

    fn fill_fixed_place(
        &self,
        place: &OpenFolder,
        data: DataMark,
        incoming: &Incoming<'_>,
    ) -> anyhow::Result<()> {
        // Whatever the place has once it is called vacated may be erased.
        ensure!(
            is_empty(place)?,
            "something has written to {} meanwhile",
            self.holder.join(self.dir).display()
        );
        let (parent, name, source) = match incoming {
            Incoming::Nothing => return Ok(()),
            Incoming::Staged(path) => {
                let (staging, name) = open_staged_parent(path)?;
                let source = self.own.open_staged(&staging, name)?;
                (staging, name.to_owned(), source)
            }
            Incoming::Aside(holder, dir) => {
                let aside = self.open_aside(holder)?;
                let source = aside.open_state(dir)?.context("the state folder is gone")?;
                let (parent, name) = aside.open_parent(dir, false)?;
                (parent, name.to_owned(), source)
            }
        };
        // A copy that a crash cuts short must not pass for the data.
        self.mark_vacated(data, self.dir)?;
        let error_context = || format!("cannot copy the data to {}", self.holder.join(self.dir).display());
        copy_contents(&source, place).with_context(error_context)?;
        // The source goes only once the mark vouches for the copy.
        let proof = self.observe(self.dir, None)?;
        self.write_own_mark(&Mark { proof, ..Mark::new(data, self.dir) })?;
        discard_folder(&parent, OsStr::new(&name))?;
        match incoming {
            Incoming::Aside(holder, dir) => tidy_aside(holder, dir),
            Incoming::Nothing | Incoming::Staged(_) => Ok(()),
        }
    }

    /// Opens the state folder if it is a mount, or a link that an administrator has made. A service's own link is moved
    /// like a folder, so that root never empties a folder that a service has chosen.
    fn open_fixed_place(&self, dir: &str) -> anyhow::Result<Option<OpenFolder>> {
        let Place::Folder(folder) = reach(self.own.as_folder(), dir)? else { return Ok(None) };
        let (parent, name) = self.own.open_parent(dir, false)?;
        let entry = parent.stat_entry(name)?;
        let is_fixed = if file_type(&entry) == FileType::Symlink {
            is_administrator(entry.st_uid)
        } else {
            !share_mount(&parent, &folder)?
        };
        // The folder is opened again by the rules for a start, which check more than a look at it needs.
        if is_fixed { self.own.open_state(dir) } else { Ok(None) }
    }

    fn is_link(&self, dir: &str) -> anyhow::Result<bool> {
        let (parent, name) = self.own.open_parent(dir, false)?;
        Ok(file_type(&parent.stat_entry(name)?) == FileType::Symlink)
    }

    /// True if a folder at this path lies, or would lie, on another disk than the instance's folder.
    fn is_on_other_disk(&self, dir: &str) -> io::Result<bool> {
        for step in Path::new(dir).ancestors().filter_map(Path::to_str) {
            if let Place::Folder(folder) = reach(self.own.as_folder(), step)? {
                return Ok(!share_mount(self.own.as_folder(), &folder)?);
            }
        }
        Ok(false)
    }

    /// The proof for the folder at `dir`, whose earlier mark was `earlier`.
    pub(crate) fn observe(&self, dir: &str, earlier: Option<&Mark>) -> io::Result<Option<FolderProof>> {
        let Place::Folder(folder) = reach(self.own.as_folder(), dir)? else { return Ok(None) };
        let now = FolderProof::observe(self.own.as_folder(), &folder)?;
        Ok(Some(match earlier.and_then(|mark| mark.proof.as_ref()) {
            Some(earlier) => now.following(earlier),
            None => now,
        }))
    }

    pub(crate) fn mark_vacated(&self, data: DataMark, dir: &str) -> anyhow::Result<()> {
        self.write_own_mark(&Mark {
            proof: self.observe(dir, None)?,
            is_vacated: true,
            ..Mark::new(data, dir)
        })
    }

    fn write_own_mark(&self, mark: &Mark) -> anyhow::Result<()> {
        write_mark(self.own.as_folder(), mark).context("cannot write the generation of the state folder")
    }

    fn open_aside(&self, holder: &Path) -> anyhow::Result<InstanceFolder> {
        let aside = InstanceFolder::open_if_exists(holder, self.owner.clone())?;
        aside.with_context(|| format!("{} was erased just now", holder.display()))
    }
}

/// The folder that holds a staged copy, and the copy's name in it.
pub(crate) fn open_staged_parent(path: &Path) -> anyhow::Result<(OpenFolder, &OsStr)> {
    let (parent, name) = path.parent().zip(path.file_name()).context("the state copy has no name")?;
    Ok((OpenFolder::open(parent).context("cannot open the state copy")?, name))
}

/// A change of `state.dir` that was interrupted has left the data aside, and their generation in the mark. A start that
/// takes whatever the node has must continue with those data, and not with an empty folder.
fn resume_source(contents: &Contents, folders: &[DataFolder], source: DataSource) -> DataSource {
    // Any other source names its data, and that choice stands.
    if !matches!(source, DataSource::Local { .. }) {
        return source;
    }
    let Some(mark) = &contents.mark else { return source };
    // The marked data are in place, so no move was interrupted.
    if contents.folder.as_ref().is_some_and(|(data, _)| *data != DataMark::NONE) {
        return source;
    }
    // A doubt gives another reason for the missing data, and a folder aside may then be older than they are.
    if contents.doubt.is_some() {
        return source;
    }
    let is_aside = |generation: Token| {
        folders.iter().any(|folder| folder.is_aside && folder.mark.generation == generation)
    };
    // The move was interrupted before the new mark was written.
    if is_aside(mark.data.generation) {
        return DataSource::Generation(mark.data.generation);
    }
    // It was interrupted afterwards, so the data aside are those that the new generation was to begin with.
    if let Some(base) = mark.data.base
        && is_aside(base)
    {
        return DataSource::Generation(base);
    }
    source
}

/// Removes what is left of a folder that was put aside, once its state folder has been taken back. A deleted service's
/// folder may hold more than its state, and that stays until its retention expires.
fn tidy_aside(holder: &Path, dir: &str) -> anyhow::Result<()> {
    let aside = OpenFolder::open(holder)?;
    aside.remove_all(MARK_FILE)?;
    aside.remove_all(NUMBER_FILE)?;
    remove_empty_parents(&aside, dir);
    let _stays_unless_empty = std::fs::remove_dir(holder);
    Ok(())
}

/// Removes the folders that only led to a state folder. Links, mounts and folders with other entries stay.
fn remove_empty_parents(holder: &OpenFolder, dir: &str) {
    for step in Path::new(dir).ancestors().skip(1) {
        if let Some((parent, name)) = step.parent().zip(step.file_name())
            && let Ok(parent) = holder.open_below(parent)
        {
            let _stays_unless_empty = unlinkat(parent, name, AtFlags::REMOVEDIR);
        }
    }
}
