//! State folders on this node's disk: the mark that names a folder's generation, and the moves that put a folder aside
//! or in place. Nothing here erases data. What to do is decided by [`quorate_core::data::choose_preparation`].
//!
//! The mark lies beside the state folder, not in it, because programs such as `initdb` insist on an empty folder. A
//! folder that is put aside has the same layout as an instance's folder. The service's account can write the mark, so
//! it is read as untrusted input.

use std::io::{Read, Write};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, bail, ensure};
use quorate_core::data::{DataFolder, DataMark, Preparation, UNMARKED, choose_preparation};
use quorate_core::effect::PrepareData;
use quorate_core::ids::{OperationId, Revision, SlotId, Token};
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
}

/// A state folder that exists.
#[derive(Debug, Clone)]
pub struct FoundFolder {
    /// What the cluster is told of it.
    pub report: DataFolder,
    /// The instance's folder that it is in, or the one that was made when it was put aside.
    pub holder: PathBuf,
    /// Its path within that folder.
    pub dir: String,
}

fn read_mark(holder: &OpenFolder) -> Option<(DataMark, String)> {
    let mut text = String::new();
    holder.open_file(MARK_FILE).ok()?.take(MAX_MARK_BYTES).read_to_string(&mut text).ok()?;
    let stored: StoredMark = serde_json::from_str(&text).ok()?;
    let base = stored.base.map(|base| base.parse()).transpose().ok()?;
    let stays_inside = Path::new(&stored.dir).components().all(|part| matches!(part, Component::Normal(_)));
    let is_valid = stays_inside && !stored.dir.is_empty() && !stored.dir.contains(char::is_control);
    is_valid.then_some((DataMark { generation: stored.generation.parse().ok()?, base }, stored.dir))
}

fn write_mark(holder: &OpenFolder, mark: DataMark, dir: &str) -> anyhow::Result<()> {
    let base = mark.base.map(|base| base.to_string());
    let stored = StoredMark { generation: mark.generation.to_string(), base, dir: dir.to_owned() };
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

/// Is anything at this path? Links on the way are followed, which tells a service nothing but that.
fn has_entry(holder: &Path, dir: &str) -> bool {
    !holder.join(dir).symlink_metadata().is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
}

/// The state folder in an instance's folder or in one that was put aside. Without a mark it is looked for at `dir`.
pub fn inspect(holder: &Path, slot: &SlotId, aside: Option<Token>, dir: Option<&str>) -> Option<FoundFolder> {
    let folder = OpenFolder::open(holder).ok()?;
    // The name of an unmarked folder that is aside tells it from the others.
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

/// The folders that were put aside on this node, with what their names say.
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
        None => bail!("its state folder of generation {generation} is gone; {remedy}"),
    }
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

    /// Carries out a preparation. The mark is written while the place is empty and the data are moved in last, so a crash
    /// at any point leaves every folder with its own mark, and the same order can be carried out again.
    pub fn prepare(&self, order: &PrepareData) -> anyhow::Result<()> {
        let found = list_slot_folders(self.layout, self.slot, self.dir);
        let reports: Vec<DataFolder> = found.iter().map(|folder| folder.report.clone()).collect();
        let Some((step, mark)) = choose_preparation(&reports, order.generation, order.source) else {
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
        // Whatever is wrong with a folder that exists is reported by the start.
        if step == Preparation::CreateEmpty {
            self.own.open_or_create_state(self.dir)?;
        }
        Ok(rustix::fs::fsync(self.own.as_folder())?)
    }

    /// Puts a migration's copy in place for a start that no generation is recorded for, and what was there aside.
    pub fn replace_with_copy(&self, operation: OperationId, token: Token) -> anyhow::Result<()> {
        self.put_aside(token, None)?;
        self.install_copy(operation)
    }

    /// A new version may name another `state.dir`. The data follow, unless the service has moved them there itself or
    /// one of the two folders lies in the other.
    fn follow_renamed_dir(&self, found: &FoundFolder, mark: DataMark) -> anyhow::Result<()> {
        let (old, new) = (Path::new(&found.dir), Path::new(self.dir));
        if old.starts_with(new) || new.starts_with(old) || has_entry(&found.holder, self.dir) {
            return Ok(());
        }
        // By way of the folders that are aside, because the mark and the name cannot change in one step.
        let aside = self.move_aside(found, found.report.mark, mark.generation, Some(UNMARKED))?;
        write_mark(self.own.as_folder(), mark, self.dir)?;
        self.take_back(&aside)
    }

    /// Puts aside whatever is in the way of the generation `next`. A folder without a mark gets one with this base.
    fn put_aside(&self, next: Token, unmarked_base: Option<Token>) -> anyhow::Result<()> {
        let holder = self.layout.instance_dir(self.slot);
        // The mark may name one folder while another one, without a mark, is at the place of the new one.
        for offset in 0..2 {
            let Some(found) = inspect(&holder, self.slot, None, Some(self.dir)) else { break };
            let next = Token { revision: Revision(next.revision.0.saturating_sub(offset)), ..next };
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
        let just_before = Token { revision: Revision(next.revision.0.saturating_sub(1)), ..next };
        let mark = if mark == DataMark::NONE {
            DataMark { generation: just_before, base: unmarked_base }
        } else {
            mark
        };
        let root = self.layout.deleted_root();
        make_folder(&root, OWNER_ONLY).with_context(|| format!("cannot make {}", root.display()))?;
        // A purge goes by the token in the name, so a forged mark must not raise it.
        // A name that is taken belongs to other data, for example if somebody has restored this folder from a backup.
        let mut left =
            LeftData { slot: self.slot.clone(), token: mark.generation.min(just_before), superseded: true };
        while root.join(left.folder_name()).exists() {
            left.token.revision.0 += 1;
        }
        let holder = root.join(left.folder_name());
        make_folder(&holder, OWNER_ONLY).with_context(|| format!("cannot make {}", holder.display()))?;
        let aside = InstanceFolder::open_or_create(&holder, InstanceOwner::Node)?;
        let moved = write_mark(aside.as_folder(), mark, &found.dir)
            .and_then(|()| self.own.move_state(&found.dir, &aside, &found.dir));
        if moved.is_err() && !has_entry(&holder, &found.dir) {
            // A preparation is tried again every second, and would leave a folder each time.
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
        // The folder of a deleted service may hold more than its state. That stays until its time is over.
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

    use quorate_core::data::DataSource;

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
