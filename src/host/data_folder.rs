//! State folders on this node's disk: the mark that names a folder's generation, and the renames that move a folder
//! aside or into place. Nothing here erases data. [`quorate_model::data::choose_preparation`] decides what to do.
//!
//! The mark is stored beside the state folder, not in it, because programs such as `initdb` require an empty folder. A
//! folder that was moved aside has the same layout as an instance's folder. The service's account can write the mark,
//! so it is read as untrusted input.

use std::io::{Read, Write};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, bail, ensure};
use quorate_model::data::{DataFolder, DataMark, Preparation, UNMARKED, choose_preparation};
use quorate_model::effect::PrepareData;
use quorate_model::ids::{OperationId, SlotId, Token};
use serde::{Deserialize, Serialize};

use crate::beneath::OpenFolder;
use crate::file_modes::{OWNER_ONLY, make_folder};
use crate::instance_folder::{InstanceFolder, InstanceOwner};
use crate::layout::{DataLayout, LeftData};

/// The name of the mark in an instance's folder.
pub const MARK_FILE: &str = ".quorate-generation";
const MARK_DRAFT: &str = ".quorate-generation.new";
const MAX_MARK_BYTES: u64 = 4_096;

/// The contents of the mark, as JSON.
#[derive(Serialize, Deserialize)]
struct StoredMark {
    generation: String,
    base: Option<String>,
    dir: String,
    /// Of the other fields. Without it, a flipped digit could make old data the newest.
    #[serde(default)]
    checksum: Option<String>,
}

impl StoredMark {
    fn compute_checksum(&self) -> String {
        let fields =
            [self.generation.as_str(), self.base.as_deref().unwrap_or_default(), &self.dir].join("\n");
        format!("{:016x}", xxhash_rust::xxh3::xxh3_64(fields.as_bytes()))
    }
}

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

fn read_mark(holder: &OpenFolder) -> Option<(DataMark, String)> {
    let mut text = String::new();
    holder.open_file(MARK_FILE).ok()?.take(MAX_MARK_BYTES).read_to_string(&mut text).ok()?;
    let stored: StoredMark = serde_json::from_str(&text).ok()?;
    if stored.checksum.as_ref().is_some_and(|checksum| *checksum != stored.compute_checksum()) {
        return None;
    }
    let base = stored.base.map(|base| base.parse()).transpose().ok()?;
    let stays_inside = Path::new(&stored.dir).components().all(|part| matches!(part, Component::Normal(_)));
    let is_valid = stays_inside && !stored.dir.is_empty() && !stored.dir.contains(char::is_control);
    is_valid.then_some((DataMark { generation: stored.generation.parse().ok()?, base }, stored.dir))
}

fn write_mark(holder: &OpenFolder, mark: DataMark, dir: &str) -> anyhow::Result<()> {
    let base = mark.base.map(|base| base.to_string());
    let mut stored =
        StoredMark { generation: mark.generation.to_string(), base, dir: dir.to_owned(), checksum: None };
    stored.checksum = Some(stored.compute_checksum());
    let write = || -> anyhow::Result<()> {
        holder.remove_all(MARK_DRAFT)?;
        let mut file = holder.create_file(MARK_DRAFT)?;
        writeln!(file, "{}", serde_json::to_string(&stored)?)?;
        file.sync_all()?;
        holder.rename(MARK_DRAFT, holder, MARK_FILE)?;
        Ok(rustix::fs::fsync(holder)?)
    };
    write().context("cannot write the generation of the state folder")
}

/// Fails if the slot's folder has a mark that cannot be read. Such a folder counts as unmarked.
fn check_mark(layout: &DataLayout, slot: &SlotId) -> anyhow::Result<()> {
    let holder = layout.instance_dir(slot);
    ensure!(
        !has_entry(&holder, MARK_FILE)
            || OpenFolder::open(&holder).is_ok_and(|folder| read_mark(&folder).is_some()),
        "{} is damaged, so the age of the state folder is unknown; quorate state {slot} lists its copies, and how to \
         start on one",
        holder.join(MARK_FILE).display()
    );
    Ok(())
}

/// True unless this path is known not to exist. Symlinks in the path are followed, which reveals only whether an entry
/// exists.
fn has_entry(holder: &Path, dir: &str) -> bool {
    !holder.join(dir).symlink_metadata().is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
}

/// Finds the state folder in an instance's folder or in one that was moved aside. Without a mark, looks at `dir`.
pub fn inspect(holder: &Path, slot: &SlotId, aside: Option<Token>, dir: Option<&str>) -> Option<FoundFolder> {
    let folder = OpenFolder::open(holder).ok()?;
    // An unmarked folder that was moved aside is identified by the token in its name.
    let unmarked = DataMark { generation: aside.unwrap_or(UNMARKED), base: None };
    let candidates = read_mark(&folder).into_iter().chain(dir.map(|dir| (unmarked, dir.to_owned())));
    let (mark, dir) = candidates.into_iter().find(|(_, dir)| has_entry(holder, dir))?;
    let path = holder.join(&dir).display().to_string();
    let report = DataFolder {
        slot: slot.clone(),
        mark,
        is_aside: aside.is_some(),
        path,
        bytes: None,
        written_at: None,
    };
    Some(FoundFolder { report, holder: holder.to_owned(), dir })
}

/// Lists the folders that were moved aside on this node, with their parsed names.
pub fn list_aside(layout: &DataLayout) -> impl Iterator<Item = (PathBuf, LeftData)> {
    let entries = std::fs::read_dir(layout.deleted_root()).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| Some((entry.path(), LeftData::parse_folder_name(entry.file_name().to_str()?)?)))
}

/// All state folders of one slot on this node.
pub fn list_slot_folders(layout: &DataLayout, slot: &SlotId, dir: &str) -> Vec<FoundFolder> {
    let aside = list_aside(layout).filter(|(_, left)| left.slot == *slot);
    let aside = aside.filter_map(|(path, left)| inspect(&path, slot, Some(left.token), Some(dir)));
    inspect(&layout.instance_dir(slot), slot, None, Some(dir)).into_iter().chain(aside).collect()
}

/// Refuses a start unless the state folder is there and carries this generation.
pub fn check_generation(layout: &DataLayout, slot: &SlotId, generation: Token) -> anyhow::Result<()> {
    let remedy = format!("quorate state {slot} lists its copies, and how to start on one or empty");
    match inspect(&layout.instance_dir(slot), slot, None, None) {
        Some(found) if found.report.mark.generation == generation => Ok(()),
        Some(found) => {
            let other = found.report.mark.generation;
            bail!("its state folder is of generation {other}, not {generation}; {remedy}")
        }
        None => {
            check_mark(layout, slot)?;
            bail!("its state folder of generation {generation} is gone; {remedy}")
        }
    }
}

/// Moves a standby copy to the folders that were put aside, where it is an older copy like any other.
pub fn put_standby_aside(layout: &DataLayout, standby: &FoundFolder) -> anyhow::Result<()> {
    let DataFolder { slot, mark, .. } = &standby.report;
    let own = InstanceFolder::open_or_create(&standby.holder, InstanceOwner::Node)?;
    let folders = SlotFolders { layout, slot, dir: &standby.dir, own, owner: InstanceOwner::Node };
    // Like an unmarked folder, it gets the token just below. So it never passes for the folder that it was copied from,
    // nor for a later copy of the same generation.
    folders.move_aside(standby, DataMark::NONE, mark.generation, None).map(drop)
}

/// The folders of one slot, while one of them is made ready for a start.
#[derive(Debug)]
pub struct SlotFolders<'a> {
    layout: &'a DataLayout,
    slot: &'a SlotId,
    /// The state folder that the instance will use, relative to its own folder.
    dir: &'a str,
    own: InstanceFolder,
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
        let own = InstanceFolder::open_or_create(&layout.instance_dir(slot), owner.clone())?;
        Ok(Self { layout, slot, dir, own, owner })
    }

    /// Prepares the state folder for a start.
    ///
    /// A crash must never leave data under another generation's mark, or the cluster could mistake old data for the
    /// newest. So data that are in the way are first moved aside with their own mark, the new mark is written while the
    /// place is empty, and the new data are moved in last. After a crash at any point, the same order can be repeated.
    /// If the expected data are missing, the preparation fails instead of starting empty.
    pub fn prepare(&self, order: &PrepareData) -> anyhow::Result<()> {
        self.prepare_with_standby(order, None)
    }

    /// Like [`Self::prepare`], on a node that may have a standby copy. That counts as the first of the folders aside.
    pub fn prepare_with_standby(
        &self,
        order: &PrepareData,
        standby: Option<FoundFolder>,
    ) -> anyhow::Result<()> {
        let mut found = list_slot_folders(self.layout, self.slot, self.dir);
        if let Some(standby) = standby {
            found.insert(found.partition_point(|folder| !folder.report.is_aside), standby);
        }
        let reports: Vec<DataFolder> = found.iter().map(|folder| folder.report.clone()).collect();
        let Some((step, mark)) = choose_preparation(&reports, order.generation, order.source) else {
            check_mark(self.layout, self.slot)?;
            let path = self.layout.instance_dir(self.slot).join(self.dir);
            match reports.iter().any(|folder| !folder.is_aside) {
                true => bail!("{} holds other data than it should", path.display()),
                false => bail!("{} is gone", path.display()),
            }
        };
        if let Preparation::InstallCopy(operation) = step {
            ensure!(self.layout.staging_dir(operation).is_dir(), "the copy of operation {operation} is gone");
        }
        if step == Preparation::KeepInPlace {
            self.follow_renamed_dir(&found[0], mark)?;
        } else {
            self.put_aside(order.generation, Some(UNMARKED))?;
        }
        write_mark(self.own.as_folder(), mark, self.dir)?;
        match step {
            Preparation::KeepInPlace | Preparation::CreateEmpty => {}
            Preparation::InstallCopy(operation) => self.install_copy(operation)?,
            Preparation::TakeBack(index) => self.take_back(&found[index])?,
        }
        // The start reports any problem with an existing folder.
        if step == Preparation::CreateEmpty {
            self.own.open_or_create_state(self.dir)?;
        }
        Ok(rustix::fs::fsync(self.own.as_folder())?)
    }

    /// Installs a migration's copy for a start that has no recorded generation. Existing data are moved aside.
    pub fn replace_with_copy(&self, operation: OperationId, token: Token) -> anyhow::Result<()> {
        self.put_aside(token, None)?;
        self.install_copy(operation)
    }

    /// Moves the data when a new version changes `state.dir`, unless the new path already exists or one of the two
    /// folders contains the other.
    fn follow_renamed_dir(&self, found: &FoundFolder, mark: DataMark) -> anyhow::Result<()> {
        let old = Path::new(&found.dir);
        let new = Path::new(self.dir);
        if old.starts_with(new) || new.starts_with(old) || has_entry(&found.holder, self.dir) {
            return Ok(());
        }
        // Move the data aside first, because the mark and the folder's name cannot change atomically.
        let aside = self.move_aside(found, found.report.mark, mark.generation, Some(UNMARKED))?;
        write_mark(self.own.as_folder(), mark, self.dir)?;
        self.take_back(&aside)
    }

    /// Moves aside any data that are in the way of generation `next`. An unmarked folder gets a mark with
    /// `unmarked_base`.
    fn put_aside(&self, next: Token, unmarked_base: Option<Token>) -> anyhow::Result<()> {
        let holder = self.layout.instance_dir(self.slot);
        // There may be two folders: the one that the mark names, and an unmarked one at the new path.
        for next in [next, next.preceding()] {
            let Some(found) = inspect(&holder, self.slot, None, Some(self.dir)) else { break };
            self.move_aside(&found, found.report.mark, next, unmarked_base)?;
        }
        Ok(self.own.as_folder().remove_all(MARK_FILE)?)
    }

    fn move_aside(
        &self,
        found: &FoundFolder,
        mark: DataMark,
        next: Token,
        unmarked_base: Option<Token>,
    ) -> anyhow::Result<FoundFolder> {
        let mark = if mark == DataMark::NONE {
            DataMark { generation: next.preceding(), base: unmarked_base }
        } else {
            mark
        };
        let root = self.layout.deleted_root();
        make_folder(&root, OWNER_ONLY).with_context(|| format!("cannot make {}", root.display()))?;
        // A purge selects folders by the token in the name, so a forged mark must not raise that token. A name that is
        // already taken belongs to other data, for example after this folder was restored from a backup.
        let mut left = LeftData {
            slot: self.slot.clone(),
            token: mark.generation.min(next.preceding()),
            superseded: true,
        };
        while root.join(left.folder_name()).exists() {
            left.token.revision.0 += 1;
        }
        let holder = root.join(left.folder_name());
        make_folder(&holder, OWNER_ONLY).with_context(|| format!("cannot make {}", holder.display()))?;
        let aside = InstanceFolder::open_or_create(&holder, InstanceOwner::Node)?;
        let moved = write_mark(aside.as_folder(), mark, &found.dir)
            .and_then(|()| self.own.move_state(&found.dir, &aside, &found.dir));
        if moved.is_err() && !has_entry(&holder, &found.dir) {
            // A failed preparation is retried every second, and would otherwise leave an empty folder each time.
            OpenFolder::open(&root)?.remove_all(left.folder_name())?;
        }
        moved?;
        rustix::fs::fsync(OpenFolder::open(&root)?)?;
        Ok(FoundFolder { holder, ..found.clone() })
    }

    fn take_back(&self, found: &FoundFolder) -> anyhow::Result<()> {
        let aside = InstanceFolder::open_if_exists(&found.holder, self.owner.clone())?;
        let aside = aside.with_context(|| format!("{} was erased just now", found.holder.display()))?;
        aside.move_state(&found.dir, &self.own, self.dir)?;
        // A deleted service's folder may hold more than its state. The rest stays until its retention expires.
        aside.as_folder().remove_all(MARK_FILE)?;
        for parent in Path::new(&found.dir).ancestors().skip(1) {
            if let Ok(folder) = aside.as_folder().open_below(parent.parent().unwrap_or(Path::new("")))
                && let Some(name) = parent.file_name()
            {
                let _stays_unless_empty = rustix::fs::unlinkat(folder, name, rustix::fs::AtFlags::REMOVEDIR);
            }
        }
        let _stays_unless_empty = std::fs::remove_dir(&found.holder);
        Ok(())
    }

    fn install_copy(&self, operation: OperationId) -> anyhow::Result<()> {
        let staging = OpenFolder::open(&self.layout.staging_root()).context("cannot open the state copy")?;
        self.own.install_state(self.dir, &staging, operation.to_string().as_ref())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_model::data::DataSource;

    use super::*;

    struct Disk {
        root: tempfile::TempDir,
        slot: SlotId,
    }

    impl Disk {
        fn new() -> Self {
            Self { root: tempfile::tempdir().unwrap(), slot: "db/0".parse().unwrap() }
        }

        fn layout(&self) -> DataLayout {
            DataLayout::new(self.root.path())
        }

        fn prepare(&self, generation: &str, dir: &str, source: DataSource) -> anyhow::Result<PathBuf> {
            let layout = self.layout();
            let order = PrepareData {
                slot: self.slot.clone(),
                generation: token(generation),
                dir: dir.to_owned(),
                source,
            };
            SlotFolders::open(&layout, &self.slot, dir, InstanceOwner::Node)?.prepare(&order)?;
            check_generation(&layout, &self.slot, order.generation)?;
            Ok(layout.instance_dir(&self.slot).join(dir).join("rows"))
        }
    }

    fn token(text: &str) -> Token {
        text.parse().unwrap()
    }

    #[test]
    fn replaced_data_are_put_aside_and_can_be_taken_back() {
        let disk = Disk::new();
        let rows = disk.prepare("1.5", "var/db", DataSource::Local { newest: None }).unwrap();
        assert_eq!(fs::read_dir(rows.parent().unwrap()).unwrap().count(), 0, "initdb needs an empty folder");
        fs::write(&rows, "first").unwrap();
        let staged = disk.layout().staging_dir(OperationId(3));
        fs::create_dir_all(&staged).unwrap();
        fs::write(staged.join("rows"), "copied").unwrap();
        let copy = DataSource::Copied { operation: OperationId(3), generation: Some(token("1.7")) };
        for _ in 0..2 {
            disk.prepare("1.9", "var/db", copy).unwrap();
            assert_eq!(fs::read_to_string(&rows).unwrap(), "copied");
        }
        disk.prepare("1.12", "var/db", DataSource::Empty).unwrap();
        assert!(!rows.exists());
        for (next, wanted, text) in [("1.15", "1.5", "first"), ("1.18", "1.9", "copied")] {
            disk.prepare(next, "var/db", DataSource::Generation(token(wanted))).unwrap();
            assert_eq!(fs::read_to_string(&rows).unwrap(), text);
        }
        assert_eq!(list_aside(&disk.layout()).count(), 2, "the empty folder and the first one");
    }

    #[test]
    fn missing_data_fail_the_preparation_and_change_nothing() {
        let disk = Disk::new();
        let error = disk.prepare("1.5", "data", DataSource::Generation(token("1.2"))).unwrap_err();
        assert!(error.to_string().ends_with("data is gone"), "{error}");
        let rows = disk.prepare("1.6", "data", DataSource::Empty).unwrap();
        fs::write(&rows, "kept").unwrap();
        let copy = DataSource::Copied { operation: OperationId(3), generation: None };
        assert!(disk.prepare("1.8", "data", copy).is_err());
        assert!(disk.prepare("1.9", "data", DataSource::Generation(token("1.7"))).is_err());
        assert_eq!(fs::read_to_string(&rows).unwrap(), "kept");
        let error = check_generation(&disk.layout(), &disk.slot, token("1.9")).unwrap_err();
        assert!(error.to_string().contains("generation 1.6, not 1.9"), "{error}");
    }

    #[test]
    fn a_folder_without_a_mark_is_still_found_after_it_was_put_aside() {
        let disk = Disk::new();
        let rows = disk.layout().instance_dir(&disk.slot).join("data/rows");
        fs::create_dir_all(rows.parent().unwrap()).unwrap();
        fs::write(&rows, "old release").unwrap();
        disk.prepare("1.5", "data", DataSource::Empty).unwrap();
        disk.prepare("1.8", "data", DataSource::Generation(UNMARKED)).unwrap();
        assert_eq!(fs::read_to_string(&rows).unwrap(), "old release");
    }

    #[test]
    fn data_follow_a_renamed_state_folder() {
        let disk = Disk::new();
        fs::write(disk.prepare("1.5", "data", DataSource::Empty).unwrap(), "rows").unwrap();
        let rows = disk.prepare("1.8", "db", DataSource::Generation(token("1.5"))).unwrap();
        assert_eq!(fs::read_to_string(rows).unwrap(), "rows");
        assert_eq!(list_aside(&disk.layout()).count(), 0);
    }

    #[test]
    fn a_damaged_mark_is_named_and_its_data_can_still_be_chosen() {
        let disk = Disk::new();
        let rows = disk.prepare("1.5", "data", DataSource::Empty).unwrap();
        fs::write(&rows, "kept").unwrap();
        let mark = disk.layout().instance_dir(&disk.slot).join(MARK_FILE);
        fs::write(&mark, fs::read_to_string(&mark).unwrap().replace("1.5", "1.7")).unwrap();
        let error = disk.prepare("1.8", "data", DataSource::Generation(token("1.7"))).unwrap_err();
        assert!(error.to_string().starts_with(&format!("{} is damaged", mark.display())), "{error}");
        disk.prepare("1.9", "data", DataSource::Generation(UNMARKED)).unwrap();
        assert_eq!(fs::read_to_string(&rows).unwrap(), "kept");
    }

    #[test]
    fn a_mark_that_points_out_of_the_instance_folder_is_no_mark() {
        let disk = Disk::new();
        disk.prepare("1.5", "data", DataSource::Empty).unwrap();
        let holder = disk.layout().instance_dir(&disk.slot);
        for dir in ["..", "/etc", ""] {
            fs::write(holder.join(MARK_FILE), format!(r#"{{"generation":"1.5","dir":"{dir}"}}"#)).unwrap();
            assert!(inspect(&holder, &disk.slot, None, None).is_none(), "{dir}");
        }
    }
}
