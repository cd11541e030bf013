//! Finds the state folders on this node's disks, and says which data each one holds. A folder has the generation in its
//! mark only if the mark's proof fits it. A folder that was moved aside has the same layout as an instance's folder.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use quorate_model::data::{DataFolder, DataMark, UNMARKED};
use quorate_model::ids::{SlotId, Token};
use rustix::fs::{FileType, readlinkat};

use crate::beneath::{OpenFolder, file_type, is_gone};
use crate::data_mark::{MARK_FILE, Mark, StoredMark, read_mark, write_mark};
use crate::folder_proof::{Doubt, FolderProof, is_empty};
use crate::layout::{DELETED, DataLayout, LeftData};
use crate::local_copy::resolve_path;
use crate::mounts::find_unmounted_in_fstab;
use crate::partial_copy::SWAP_FILE;
use crate::state_disk::{check_instance_disk, check_state_disk, list_entries, list_state_roots};

/// A state folder that exists.
#[derive(Debug, Clone)]
pub struct FoundFolder {
    /// The folder as reported to the cluster.
    pub report: DataFolder,
    /// The folder that contains it: the instance's folder, or the one created when it was moved aside.
    pub holder: PathBuf,
    /// Its path relative to `holder`.
    pub dir: String,
}

/// What is at the path of a state folder.
#[derive(Debug)]
pub(crate) enum Place {
    Folder(OpenFolder),
    Missing,
    /// A link leads to this path, where there is nothing.
    Dangling(PathBuf),
    /// A file, a link that the node must not follow, or a folder that it cannot enter. The start says what is wrong.
    Closed,
}

/// True for the accounts whose links the node follows wherever they lead.
pub(crate) fn is_administrator(uid: u32) -> bool {
    uid == 0 || uid == rustix::process::getuid().as_raw()
}

/// Opens a state folder in order to look at it. A service's link is followed only to a folder of that service.
pub(crate) fn reach(holder: &OpenFolder, dir: &str) -> io::Result<Place> {
    let mut folder = holder.open_below(Path::new(""))?;
    for name in Path::new(dir) {
        folder = match folder.open_folder(name) {
            Ok(next) => next,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Place::Missing),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(Place::Closed),
            Err(error) if is_gone(&error) => match follow_link(&folder, name)? {
                Place::Folder(next) => next,
                other => return Ok(other),
            },
            Err(error) => return Err(error),
        };
    }
    Ok(Place::Folder(folder))
}

fn follow_link(folder: &OpenFolder, name: &OsStr) -> io::Result<Place> {
    let link = folder.stat_entry(name)?;
    if file_type(&link) != FileType::Symlink {
        return Ok(Place::Closed);
    }
    match folder.open_link(name) {
        Ok(target) if is_administrator(link.st_uid) || target.stat()?.st_uid == link.st_uid => {
            Ok(Place::Folder(target))
        }
        Ok(_) => Ok(Place::Closed),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let target = readlinkat(folder, name, Vec::new())?;
            Ok(Place::Dangling(OsStr::from_bytes(target.as_bytes()).into()))
        }
        Err(error) if is_gone(&error) || error.kind() == io::ErrorKind::PermissionDenied => Ok(Place::Closed),
        Err(error) => Err(error),
    }
}

/// What an instance's folder, or one that was moved aside, contains.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub(crate) mark: Option<Mark>,
    pub(crate) is_mark_damaged: bool,
    /// The state folder, with the generation that it is proven to have, or else as unmarked.
    pub(crate) folder: Option<(DataMark, String)>,
    /// Why the state folder does not count as the marked data.
    pub(crate) doubt: Option<Doubt>,
}

impl Contents {
    /// Reads the mark and checks it. `dir` is where the service has its state folder now, if that is known.
    pub(crate) fn read(holder: &Path, dir: Option<&str>) -> Self {
        let read = match OpenFolder::open(holder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Self::default(),
            opened => opened.and_then(|holder| Self::try_read(&holder, dir)),
        };
        // What cannot be read is neither missing nor unmarked: either would let other data take its place.
        read.unwrap_or_else(|error| Self {
            doubt: Some(Doubt::Unreadable(error.to_string())),
            ..Self::default()
        })
    }

    fn try_read(holder: &OpenFolder, dir: Option<&str>) -> io::Result<Self> {
        if holder.stat_entry(SWAP_FILE).is_ok() {
            return Err(io::Error::other(
                "some of its volumes are being replaced, which the next start completes",
            ));
        }
        let stored = read_mark(holder)?;
        let is_mark_damaged = matches!(stored, StoredMark::Damaged);
        let mut contents = Self { is_mark_damaged, mark: stored.into_intact(), ..Self::default() };
        if let Some(mark) = contents.mark.clone() {
            contents.check_mark(holder, &mark, dir)?;
        }
        let Some(dir) = dir else { return Ok(contents) };
        // The check of the mark has covered this very path.
        if contents.mark.as_ref().is_some_and(|mark| mark.dir == dir) {
            return Ok(contents);
        }
        // The mark names another path. What is there, or a doubt about it, must not be hidden by an unmarked folder.
        if contents.folder.is_some() || contents.doubt.is_some() {
            return Ok(contents);
        }
        let place = reach(holder, dir)?;
        contents.doubt = judge_place(holder, &place, None)?;
        // No mark vouches for what is here. It is listed as unmarked, so that it does not pass for a free place.
        if contents.doubt.is_none() && !matches!(place, Place::Missing) {
            contents.folder = Some((DataMark::NONE, dir.to_owned()));
        }
        Ok(contents)
    }

    fn check_mark(&mut self, holder: &OpenFolder, mark: &Mark, dir: Option<&str>) -> io::Result<()> {
        let place = reach(holder, &mark.dir)?;
        // Data keep their generation if they were moved to a new `state.dir`. A vacated mark has no data to follow.
        if let Some(dir) = dir
            && dir != mark.dir
            && !mark.is_vacated
            && was_moved_by_hand(holder, mark, &place, dir)?
        {
            self.folder = Some((mark.data, dir.to_owned()));
            return Ok(());
        }
        self.doubt = judge_place(holder, &place, mark.proof.as_ref())?;
        // An instance would start on a folder that is reported as this generation, so a doubtful or vacated one is not.
        let is_marked_data = self.doubt.is_none() && !mark.is_vacated;
        let data = match &place {
            Place::Missing | Place::Dangling(_) => None,
            Place::Closed | Place::Folder(_) if is_marked_data => Some(mark.data),
            Place::Closed => None,
            // Neither holds anything that exists only here.
            Place::Folder(folder) if is_empty(folder)? || is_left_over(holder, mark, folder)? => None,
            // These are other data than the mark names. They are listed, so that an operator can choose them.
            Place::Folder(_) => Some(DataMark::NONE),
        };
        self.folder = data.map(|data| (data, mark.dir.clone()));
        debug_assert!(
            is_marked_data || data.is_none() || data == Some(DataMark::NONE),
            "only the marked data are reported with a generation"
        );
        Ok(())
    }

    /// Says why the marked data cannot be used, if there is more to say than that they are gone.
    pub(crate) fn explain(&self, holder: &Path, slot: &SlotId, dir: &str) -> Option<String> {
        if let Some(doubt) = &self.doubt {
            let dir = self.mark.as_ref().map_or(dir, |mark| &mark.dir);
            return Some(doubt.describe(&holder.join(dir)));
        }
        if !self.is_mark_damaged {
            return None;
        }
        Some(format!(
            "{} is damaged, so the age of the state folder is unknown; quorate state {slot} lists its copies, and \
             how to start on one",
            holder.join(MARK_FILE).display()
        ))
    }

    pub(crate) fn to_found(&self, holder: &Path, slot: &SlotId, aside: Option<Token>) -> Option<FoundFolder> {
        let (mut mark, dir) = self.folder.clone()?;
        // A folder that was put aside without a mark has its generation only in its name.
        if let Some(token) = aside
            && mark == DataMark::NONE
        {
            // The token in the name stands for the data that were put aside, and not for whatever has replaced them.
            if self.doubt.is_some() {
                return None;
            }
            mark.generation = token;
        }
        let path = holder.join(&dir).display().to_string();
        let is_aside = aside.is_some();
        let report = DataFolder { slot: slot.clone(), mark, is_aside, path, bytes: None, written_at: None };
        Some(FoundFolder { report, holder: holder.to_owned(), dir })
    }
}

/// True if this folder was vacated, so that its contents are a part of data that are complete elsewhere.
pub(crate) fn is_left_over(holder: &OpenFolder, mark: &Mark, folder: &OpenFolder) -> io::Result<bool> {
    if !mark.is_vacated {
        return Ok(false);
    }
    // What is left over gets erased, so this has to be the very folder that was vacated, and not another disk in its place.
    let Some(proof) = &mark.proof else { return Ok(false) };
    let now = FolderProof::observe(holder, folder)?;
    Ok(proof.is_same_folder(&now))
}

/// True if an administrator has already moved the marked data to the place that a new `state.dir` names.
fn was_moved_by_hand(holder: &OpenFolder, mark: &Mark, old: &Place, dir: &str) -> io::Result<bool> {
    let Place::Folder(new) = reach(holder, dir)? else { return Ok(false) };
    // Without a proof, nothing tells the marked data from any other folder.
    let Some(proof) = &mark.proof else { return Ok(false) };
    // A folder that was renamed keeps its identity.
    let now = FolderProof::observe(holder, &new)?;
    if proof.is_same_folder(&now) {
        return Ok(true);
    }
    // Any other folder is at best a copy, and may be outdated for as long as the original exists.
    if !matches!(old, Place::Missing) {
        return Ok(false);
    }
    // The original may still exist on a disk that is not mounted.
    if proof.find_missing_mount()?.is_some() {
        return Ok(false);
    }
    // The original is gone. A copy of it has some of the names that it had.
    Ok(proof.count_names_in(&new)? > 0)
}

/// Says why this place may not hold the data that `proof` describes, if there is a reason to doubt it.
fn judge_place(holder: &OpenFolder, place: &Place, proof: Option<&FolderProof>) -> io::Result<Option<Doubt>> {
    match (place, proof) {
        (Place::Dangling(target), _) => Ok(Some(Doubt::LeadsNowhere(target.clone()))),
        (Place::Missing, Some(proof)) => Ok(proof.find_missing_mount()?.map(Doubt::Unmounted)),
        (Place::Folder(folder), Some(proof)) => {
            let now = FolderProof::observe(holder, folder)?;
            proof.find_doubt(&now, folder)
        }
        // Nothing is known about this folder yet, so only the host's table can show that it is a bare mount point.
        (Place::Folder(folder), None) if is_empty(folder)? => {
            let missing = find_unmounted_in_fstab(&resolve_path(folder)?);
            let holder = resolve_path(holder)?;
            let Some(point) = missing else { return Ok(None) };
            // A mount point above the instance's folder is not that of the state folder's own disk.
            if holder.starts_with(&point) {
                return Ok(None);
            }
            Ok(Some(Doubt::Unmounted(point)))
        }
        (Place::Folder(_) | Place::Missing, None) | (Place::Closed, _) => Ok(None),
    }
}

/// Finds the state folder in an instance's folder or in one that was moved aside. Without a mark, looks at `dir`.
pub fn inspect(holder: &Path, slot: &SlotId, aside: Option<Token>, dir: Option<&str>) -> Option<FoundFolder> {
    Contents::read(holder, dir).to_found(holder, slot, aside)
}

/// Brings the proof in the mark of a folder that is in place up to date. A mark of an earlier release gets its first.
pub fn refresh_proof(found: &FoundFolder) -> io::Result<()> {
    if found.report.is_aside || found.report.mark.generation == UNMARKED {
        return Ok(());
    }
    let holder = OpenFolder::open(&found.holder)?;
    let Some(mark) = read_mark(&holder)?.into_intact() else { return Ok(()) };
    let Place::Folder(folder) = reach(&holder, &mark.dir)? else { return Ok(()) };
    let now = FolderProof::observe(&holder, &folder)?;
    let Some(earlier) = &mark.proof else {
        return write_mark(&holder, &Mark { proof: Some(now), ..mark });
    };
    // The disk may have been unmounted since the folder was found. A new proof would then vouch for the wrong folder.
    if earlier.find_doubt(&now, &folder)?.is_some() {
        return Ok(());
    }
    // Writing the mark takes a sync, which small changes are not worth.
    if !earlier.is_outdated_by(&now, &folder)? {
        return Ok(());
    }
    let proof = now.following(earlier);
    write_mark(&holder, &Mark { proof: Some(proof), ..mark })
}

/// Lists the folders that were moved aside on this node, with their parsed names. The error is that of the first disk
/// that cannot be read, whose folders are missing from the list.
pub fn list_aside(layout: &DataLayout) -> (Vec<(PathBuf, LeftData)>, anyhow::Result<()>) {
    let mut found = Vec::new();
    let mut outcome = Ok(());
    for deleted in list_state_roots(layout).iter().map(|root| root.join(DELETED)) {
        match list_entries(&deleted) {
            Ok(entries) => found.extend(entries.into_iter().filter_map(|path| {
                let left = LeftData::parse_folder_name(path.file_name()?.to_str()?)?;
                Some((path, left))
            })),
            Err(error) => outcome = outcome.and(Err(anyhow!("cannot list {}: {error}", deleted.display()))),
        }
    }
    (found, outcome)
}

/// The state folders of one slot that were moved aside.
pub(crate) fn list_folders_aside(
    layout: &DataLayout,
    slot: &SlotId,
    dir: &str,
) -> anyhow::Result<Vec<FoundFolder>> {
    let (all, outcome) = list_aside(layout);
    // A disk that cannot be listed may hold the very data that a start needs, so a partial list is an error.
    outcome?;
    let own = all.into_iter().filter(|(_, left)| left.slot == *slot);
    Ok(own.filter_map(|(path, left)| inspect(&path, slot, Some(left.token), Some(dir))).collect())
}

/// All state folders of one slot that can be read on this node. [`explain_missing_data`] says why one is not listed.
pub fn list_slot_folders(layout: &DataLayout, slot: &SlotId, dir: &str) -> Vec<FoundFolder> {
    let aside = list_folders_aside(layout, slot, dir).unwrap_or_default();
    inspect(&layout.instance_dir(slot), slot, None, Some(dir)).into_iter().chain(aside).collect()
}

/// Says what hides a slot's data on this node, such as a disk that is not mounted. `None` if nothing is known to.
pub fn explain_missing_data(layout: &DataLayout, slot: &SlotId, dir: &str) -> Option<String> {
    let holder = layout.instance_dir(slot);
    if let Err(error) = check_instance_disk(layout, slot) {
        return Some(format!("{error:#}"));
    }
    let contents = Contents::read(&holder, Some(dir));
    if let Some(why) = contents.explain(&holder, slot, dir) {
        return Some(why);
    }
    // The data may also have been put aside, on a disk that is missing or cannot be read.
    if let Err(missing) = check_state_disk(layout) {
        return Some(missing.to_string());
    }
    let (_, listing) = list_aside(layout);
    listing.err().map(|error| format!("{error:#}"))
}

/// Refuses a start unless the state folder at `dir` is proven to have this generation.
pub fn check_generation(
    layout: &DataLayout,
    slot: &SlotId,
    dir: &str,
    generation: Token,
) -> anyhow::Result<()> {
    let found = inspect(&layout.instance_dir(slot), slot, None, None);
    // A folder at another path does not count, because the instance would not find it.
    let generation_in_place = match found {
        Some(found) if found.dir == dir => Some(found.report.mark.generation),
        Some(_) | None => None,
    };
    if generation_in_place == Some(generation) {
        return Ok(());
    }
    // Data that are only out of reach must not be called gone, or an operator might give them up.
    if let Some(why) = explain_missing_data(layout, slot, dir) {
        bail!("{why}");
    }
    let remedy = format!("quorate state {slot} lists its copies, and how to start on one or empty");
    match generation_in_place {
        Some(other) => bail!("its state folder is of generation {other}, not {generation}; {remedy}"),
        None => bail!("its state folder of generation {generation} is gone; {remedy}"),
    }
}

/// Refuses a start while the disk of the state folder is missing. Even a service that may lose its data must not write
/// to a bare mount point.
pub fn check_data_reachable(layout: &DataLayout, slot: &SlotId, dir: &str) -> anyhow::Result<()> {
    let holder = layout.instance_dir(slot);
    // The instance's folder is yet to be made, and belongs on the state disk.
    if !holder.try_exists()? {
        check_state_disk(layout)?;
    }
    let contents = Contents::read(&holder, Some(dir));
    // No generation is expected here, so other contents are no obstacle. Only data that may return hold the start up.
    let is_out_of_reach = contents.doubt.as_ref().is_some_and(Doubt::is_passing);
    if is_out_of_reach && let Some(why) = contents.explain(&holder, slot, dir) {
        bail!("{why}");
    }
    Ok(())
}
