//! Replaces some volumes of a stack by renames. The state folder and its other volumes are not touched, so their size
//! costs neither time nor room. The replaced volumes are put aside as a [partial copy](crate::partial_copy), and a
//! return to that copy is the same swap in reverse.
//!
//! # Safety
//!
//! The plan is written first and removed last, and in between the state folder counts as no generation. Until the new
//! volumes are inside the instance's folder, an interrupted swap is dropped. From then on it needs nothing that could
//! be erased meanwhile, and the next preparation completes it, whatever data that one wants.
//!
//! The plan names paths, so it is followed only for containers, which cannot reach the instance's folder, and only if
//! the node wrote it, because an earlier version of the service may have been a process.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use quorate_model::data::{DataMark, DataSource, Preparation, UNMARKED, choose_preparation, find_generation};
use quorate_model::effect::PrepareData;
use quorate_model::ids::Token;
use rustix::fs::fsync;
use serde::{Deserialize, Serialize};

use crate::beneath::{OpenFolder, unless_gone};
use crate::data_folder::{FoundFolder, is_administrator, list_slot_folders};
use crate::data_mark::{Mark, read_mark, write_mark};
use crate::file_modes::{OWNER_ONLY, make_folder};
use crate::instance_folder::{InstanceFolder, InstanceOwner};
use crate::layout::LeftData;
use crate::lent_files::end_lending;
use crate::local_copy::{move_entry, remove_contents, resolve_path};
use crate::mounts::find_mount_below;
use crate::partial_copy::{
    PARTIAL_FILE, PartialNote, SWAP_FILE, read_json_note, read_partial_note, write_json_note,
};
use crate::slot_folders::{Incoming, SlotFolders, open_staged_parent};
use crate::stack_folder::{erase_volumes, list_volume_folders};
use crate::state_disk::{choose_aside_path, choose_root_beside, sync_parent};

const INCOMING: &str = ".quorate-incoming";

#[derive(Serialize, Deserialize)]
struct SwapPlan {
    note: PartialNote,
    aside: PathBuf,
    old: DataMark,
    new: DataMark,
    /// True once the old volumes are aside, so that any folder of their names in place is a new one.
    is_cleared: bool,
}

pub fn has_open_swap(holder: &Path) -> bool {
    holder.join(SWAP_FILE).exists()
}

/// Fails if one of these volumes cannot be renamed.
pub fn check_swappable(state: &OpenFolder, volumes: &BTreeSet<String>) -> anyhow::Result<()> {
    for (name, volume) in list_volume_folders(state)? {
        if volumes.contains(&volume)
            && let Some(point) = find_mount_below(&resolve_path(state)?.join(name))?
        {
            bail!("a disk is mounted at {}, so the volume {volume} cannot be replaced", point.display());
        }
    }
    Ok(())
}

impl SlotFolders<'_> {
    /// Begins `generation` with these volumes from a download, and with all others from the generation `newest`.
    pub fn restore_volumes(
        &self,
        (newest, generation): (Token, Token),
        download: &Path,
        volumes: &BTreeSet<String>,
        is_erased: bool,
    ) -> anyhow::Result<()> {
        let note = PartialNote { volumes: volumes.clone(), successor: generation, is_erased };
        self.begin_swap(newest, download, note, DataMark { generation, base: None })?;
        self.finish_swap()
    }

    /// Swaps its volumes back if the order is for a partial copy. `newest` is set if the newest data are on this node.
    pub fn take_volumes_back(&self, order: &PrepareData, newest: Option<Token>) -> anyhow::Result<()> {
        let found = list_slot_folders(self.layout, self.slot, self.dir);
        let reports = Vec::from_iter(found.iter().map(|folder| folder.report.clone()));
        let Some((Preparation::TakeBack(index), new)) =
            choose_preparation(&reports, order.generation, order.source)
        else {
            return Ok(());
        };
        let FoundFolder { holder, dir, .. } = &found[index];
        let Some(note) = read_partial_note(holder)? else { return Ok(()) };
        ensure!(!note.is_erased, "those data were erased for a restore; restore their backup instead");
        let newest = newest.context("that copy has only some volumes, and the others are on another node")?;
        self.begin_swap(newest, &holder.join(dir), PartialNote { successor: order.generation, ..note }, new)?;
        self.finish_swap()?;
        let (parent, name) = open_staged_parent(holder)?;
        Ok(parent.remove_all(name)?)
    }

    /// Erases these volumes of a generation, or all its data if none is named. Does nothing if other data are in place.
    pub fn erase_for_restore(&self, generation: Token, volumes: &BTreeSet<String>) -> anyhow::Result<()> {
        let contents = self.read_contents(DataSource::Generation(generation))?;
        let data = contents.mark.as_ref().map_or(DataMark::NONE, |mark| mark.data);
        let dir = contents.mark.as_ref().map_or(self.dir, |mark| mark.dir.as_str());
        if contents.doubt.is_some() || !data.holds(generation) {
            return Ok(());
        }
        let Some(place) = self.own.open_state(dir)? else { return Ok(()) };
        if !volumes.is_empty() {
            return Ok(erase_volumes(&place, |volume| volumes.contains(volume))?);
        }
        self.mark_vacated(data, dir)?;
        remove_contents(&place)
    }

    /// Puts the folder with the other volumes of `newest` in place, and returns its mark. After a swap that the cluster
    /// never confirmed, that folder has a later generation.
    fn place_other_volumes(&self, mut newest: Token, next: Token) -> anyhow::Result<DataMark> {
        let contents = self.read_contents(DataSource::Generation(newest))?;
        let found = list_slot_folders(self.layout, self.slot, self.dir);
        let reports = Vec::from_iter(found.iter().map(|folder| folder.report.clone()));
        for _ in &found {
            let Some(index) = find_generation(&reports, newest) else { break };
            let FoundFolder { report, holder, dir } = &found[index];
            if let Some(note) = read_partial_note(holder)? {
                newest = note.successor;
                continue;
            }
            if report.is_aside {
                self.clear_place(&contents, next, Some(UNMARKED))?;
                self.fill_place(report.mark, &Incoming::Aside(holder, dir))?;
            }
            return Ok(self.build_aside_mark(&contents, report.mark, dir, next, Some(UNMARKED)).data);
        }
        bail!("the other volumes of the stack are not on this node any more")
    }

    fn begin_swap(
        &self,
        newest: Token,
        incoming: &Path,
        note: PartialNote,
        new: DataMark,
    ) -> anyhow::Result<()> {
        let old = self.place_other_volumes(newest, new.generation)?;
        check_swappable(&self.open_place()?, &note.volumes)?;
        end_lending(self.layout, self.slot, incoming)?;
        let left = LeftData { slot: self.slot.clone(), token: old.generation, superseded: true };
        let aside = choose_aside_path(&choose_root_beside(self.layout, &self.holder)?, left)?;
        let own = self.own.as_folder();
        own.remove_all(INCOMING)?;
        write_json_note(own, SWAP_FILE, &SwapPlan { note, aside, old, new, is_cleared: false })?;
        let (parent, name) = open_staged_parent(incoming)?;
        move_entry(&parent, name, own, OsStr::new(INCOMING))
    }

    /// Completes or drops the swap that was begun, if there is one. Call it only for the volumes of containers.
    pub fn finish_swap(&self) -> anyhow::Result<()> {
        let own = self.own.as_folder();
        let Some(mut plan) = read_json_note::<SwapPlan>(own, SWAP_FILE)? else { return Ok(()) };
        let left = plan.aside.file_name().and_then(OsStr::to_str).and_then(LeftData::parse_folder_name);
        ensure!(
            is_administrator(own.stat_entry(SWAP_FILE)?.st_uid)
                && left.is_some_and(|left| left.slot == *self.slot),
            "the node did not write {}; remove it",
            self.holder.join(SWAP_FILE).display()
        );
        if let Some(incoming) = unless_gone(own.open_folder(INCOMING))? {
            let place = self.open_place()?;
            let mark = read_mark(own)?.into_intact().unwrap_or_else(|| Mark::new(plan.old, self.dir));
            // After a reboot, the state folder may be a bare mount point.
            if let Some((proof, now)) = mark.proof.as_ref().zip(self.observe(self.dir, None)?)
                && let Some(doubt) = proof.find_doubt(&now, &place)?
                && doubt.is_passing()
            {
                bail!("{}", doubt.describe(&self.holder.join(self.dir)));
            }
            if !plan.is_cleared {
                move_volumes(&place, &self.open_partial_copy(&plan)?, &plan.note.volumes)?;
                plan.is_cleared = true;
                write_json_note(own, SWAP_FILE, &plan)?;
            }
            move_volumes(&incoming, &place, &plan.note.volumes)?;
            let proof = self.observe(self.dir, Some(&mark))?;
            write_mark(own, &Mark { proof, ..Mark::new(plan.new, self.dir) })?;
            own.remove_all(INCOMING)?;
        }
        own.remove_all(SWAP_FILE)?;
        Ok(fsync(own)?)
    }

    fn open_place(&self) -> anyhow::Result<OpenFolder> {
        self.own.open_state(self.dir)?.context("the state folder is gone")
    }

    /// The note comes first, so that the folder never passes for a whole one.
    fn open_partial_copy(&self, plan: &SwapPlan) -> anyhow::Result<OpenFolder> {
        make_folder(&plan.aside, OWNER_ONLY)?;
        sync_parent(&plan.aside)?;
        let aside = InstanceFolder::open_or_create(&plan.aside, InstanceOwner::Node)?;
        write_json_note(aside.as_folder(), PARTIAL_FILE, &plan.note)?;
        write_mark(aside.as_folder(), &Mark::new(plan.old, self.dir))?;
        let folder = aside.open_or_create_state(self.dir)?;
        fsync(aside.as_folder())?;
        Ok(folder)
    }
}

fn move_volumes(from: &OpenFolder, to: &OpenFolder, volumes: &BTreeSet<String>) -> anyhow::Result<()> {
    for (name, _) in list_volume_folders(from)?.iter().filter(|(_, volume)| volumes.contains(volume)) {
        // A copy to another disk gets its name once it is complete, so only the removal of its source was interrupted.
        if unless_gone(to.stat_entry(name))?.is_some() {
            from.remove_all(name)?;
        } else {
            move_entry(from, OsStr::new(name), to, OsStr::new(name))?;
        }
    }
    Ok(fsync(from)?)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::data_folder::check_generation;
    use crate::layout::DataLayout;

    fn token(revision: u64) -> Token {
        format!("1.{revision}").parse().unwrap()
    }

    fn order(revision: u64, source: DataSource) -> PrepareData {
        PrepareData {
            slot: "db/0".parse().unwrap(),
            generation: token(revision),
            dir: "volumes".to_owned(),
            source,
        }
    }

    fn write_volume(folder: &Path, text: &str) {
        fs::create_dir_all(folder).unwrap();
        fs::write(folder.join("log"), text).unwrap();
    }

    #[test]
    fn a_swap_is_completed_after_a_crash_at_each_step_and_can_be_undone() {
        for (steps, is_confirmed) in (0..6).flat_map(|steps| [(steps, false), (steps, true)]) {
            let root = tempfile::tempdir().unwrap();
            let layout = DataLayout::new(root.path().canonicalize().unwrap());
            let first = order(5, DataSource::Empty);
            let folders = SlotFolders::open(&layout, &first.slot, "volumes", InstanceOwner::Node).unwrap();
            folders.prepare(&first, None).unwrap();
            let (place, download) = (folders.holder.join("volumes"), root.path().join("download"));
            write_volume(&place.join("rows"), "mistake");
            write_volume(&place.join("files"), "photos");
            write_volume(&download.join("rows"), "precious");
            let read = || ["rows/log", "files/log"].map(|path| fs::read_to_string(place.join(path)).unwrap());
            let inode = place.join("files/log").metadata().unwrap().ino();
            let can_start =
                |revision| check_generation(&layout, &first.slot, "volumes", token(revision)).is_ok();

            let note =
                PartialNote { volumes: ["rows".to_owned()].into(), successor: token(7), is_erased: false };
            let new = DataMark { generation: token(7), base: None };
            folders.begin_swap(token(5), &download, note, new).unwrap();
            let own = folders.own.as_folder();
            let mut plan: SwapPlan = read_json_note(own, SWAP_FILE).unwrap().unwrap();
            plan.is_cleared = true;
            for step in 0..steps {
                match step {
                    0 => drop(folders.open_partial_copy(&plan).unwrap()),
                    1 => fs::rename(place.join("rows"), plan.aside.join("volumes/rows")).unwrap(),
                    2 => write_json_note(own, SWAP_FILE, &plan).unwrap(),
                    3 => fs::rename(folders.holder.join(INCOMING).join("rows"), place.join("rows")).unwrap(),
                    _ => write_mark(own, &Mark::new(new, "volumes")).unwrap(),
                }
            }
            assert!(!can_start(5) && !can_start(7));
            folders.finish_swap().unwrap();
            assert!(can_start(7));
            assert_eq!(read(), ["precious", "photos"]);

            let back = order(9, DataSource::Generation(token(5)));
            assert!(folders.prepare(&back, None).is_err(), "a partial copy is not taken as a whole");
            assert!(folders.take_volumes_back(&back, None).is_err(), "the other volumes have moved on");
            folders.take_volumes_back(&back, Some(token(if is_confirmed { 7 } else { 5 }))).unwrap();
            fs::remove_dir_all(layout.deleted_root()).unwrap();
            assert!(can_start(9));
            assert_eq!(read(), ["mistake", "photos"]);
            assert_eq!(place.join("files/log").metadata().unwrap().ino(), inode);
        }
    }
}
