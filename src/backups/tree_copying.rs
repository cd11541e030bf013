//! Copies a state folder and a project's own folders, as they are at one moment, into a folder of this node. The copy is
//! laid out like a snapshot.

use std::path::{Path, PathBuf};
use std::sync::mpsc;

use anyhow::{Context, anyhow, ensure};
use quorate_copies::bookings::RoomBooking;
use quorate_copies::protocol::StatePiece;
use quorate_copies::room::find_announced_size;
use quorate_copies::stored_files::TreeScan;
use quorate_copies::tree_choice::{LiveTree, TreeChoice};
use quorate_copies::writer::write_passes;
use quorate_host::beneath::{OpenFolder, file_type};
use quorate_host::file_modes::OWNER_ONLY;
use quorate_host::file_owners::FileOwners;
use quorate_host::system::Account;
use quorate_model::ids::{InstanceId, SlotId};
use quorate_model::moment::DataMoment;
use quorate_model::own_folders::OwnFolder;
use quorate_state::State;
use rustix::fs::FileType;

use crate::BackupNode;
use crate::background::lower_priority;
use crate::node::FreezeWitness;
use crate::own_folders::open_own_folder;
use crate::work_folder::{FOLDERS, STATE};

fn choose(place: PathBuf, excluded: &[String]) -> TreeChoice {
    TreeChoice { place, excluded: excluded.iter().map(PathBuf::from).collect(), ..TreeChoice::default() }
}

pub(crate) fn choose_state_tree<'a>(
    node: &'a dyn BackupNode,
    id: &'a InstanceId,
    excluded: &[String],
) -> LiveTree<'a> {
    LiveTree { open: Box::new(move || node.open_state(id)), choice: choose(STATE.into(), excluded) }
}

/// Returns `None` if the host has no such folder or file.
pub(crate) fn choose_folder_tree<'a>(
    state: &State,
    slot: &SlotId,
    folder: &OwnFolder,
) -> anyhow::Result<Option<LiveTree<'a>>> {
    let Some((parent, name)) = open_own_folder(folder)? else { return Ok(None) };
    let path = folder.path.clone();
    let stat = parent.stat_entry(&name).with_context(|| format!("cannot open {path}"))?;
    let mut choice = choose(Path::new(FOLDERS).join(&folder.name), &state.list_folder_excludes(slot, folder));
    let below = if file_type(&stat) == FileType::RegularFile {
        choice.only = Some(name);
        PathBuf::new()
    } else {
        PathBuf::from(name)
    };
    let open = move || parent.open_below(&below).with_context(|| format!("cannot open {path}"));
    Ok(Some(LiveTree { open: Box::new(open), choice }))
}

pub(crate) struct TreeCopying<'a> {
    pub(crate) node: &'a dyn BackupNode,
    pub(crate) id: &'a InstanceId,
    /// The folder that gets the copy.
    pub(crate) copy: &'a OpenFolder,
    pub(crate) path: &'a Path,
    pub(crate) witness: Option<&'a dyn FreezeWitness>,
    /// True if the copy is written at a low priority.
    pub(crate) is_background: bool,
}

impl TreeCopying<'_> {
    /// Returns the size and the moment of the copy. The state folder comes first, and `check` may end the copy. Without a
    /// `booking`, room is booked once the first pass names its size.
    pub(crate) fn copy_trees(
        &self,
        trees: &[LiveTree<'_>],
        booking: Option<&RoomBooking>,
        check: &dyn Fn() -> anyhow::Result<()>,
    ) -> anyhow::Result<(u64, DataMoment)> {
        let Self { node, id, copy, .. } = *self;
        let of_state = FileOwners::load(&node.find_account(&id.slot)?);
        let of_folders = FileOwners::load(&Account::current()?);
        let (pieces, received) = mpsc::sync_channel::<(usize, StatePiece)>(8);
        let is_background = self.is_background;
        let write = move || {
            // The reader keeps its priority, because the service is frozen for a part of its work.
            if is_background {
                lower_priority(None);
            }
            let mut received = received.into_iter().peekable();
            while let Some(&(tree, _)) = received.peek() {
                let own =
                    std::iter::from_fn(|| received.next_if(|(of, _)| *of == tree).map(|(_, piece)| piece));
                write_passes(copy, &tree.to_string(), if tree == 0 { &of_state } else { &of_folders }, own)?;
            }
            anyhow::Ok(())
        };
        let mut sizes = vec![0_u64; trees.len()];
        let mut late_booking = None;
        let mut has_writer_ended = false;
        let (sent, written) = std::thread::scope(|scope| {
            let writer = scope.spawn(write);
            let sent = node.send_state(id, trees, self.witness, &mut |tree, piece| {
                ensure!(!node.is_stopping(), "the node is stopping");
                check()?;
                if booking.is_none()
                    && late_booking.is_none()
                    && let Some(announced) = find_announced_size(&piece)
                {
                    // The announced size counts the holes of sparse files, and the live data show how many there may be.
                    let booked = node.book_room(self.path, announced).or_else(|_| {
                        node.book_room(
                            self.path,
                            announced.least(TreeScan::of_trees(trees)?.measure_copy(None)),
                        )
                    });
                    late_booking = Some(booked?);
                }
                if let StatePiece::Total { bytes, .. } = &piece {
                    sizes[tree] = *bytes;
                }
                has_writer_ended = pieces.send((tree, piece)).is_err();
                ensure!(!has_writer_ended, "the copy cannot be written");
                Ok(())
            });
            drop(pieces);
            (sent, writer.join().unwrap_or_else(|_| Err(anyhow!("the writer has crashed"))))
        });
        // Each side fails if the other does, and the one that failed first knows the reason.
        let moment = if has_writer_ended { None } else { Some(sent?) };
        written.with_context(|| format!("cannot copy the state folder on {}", node.name()))?;
        let moment = moment.context("the copy is incomplete")?;
        self.move_into_place(trees)?;
        Ok((sizes.into_iter().fold(0, u64::saturating_add), moment))
    }

    /// Each tree was written under its number.
    fn move_into_place(&self, trees: &[LiveTree<'_>]) -> anyhow::Result<()> {
        if trees.len() > 1 {
            self.copy.create_folder(FOLDERS, OWNER_ONLY)?;
        }
        for (number, LiveTree { choice, .. }) in trees.iter().enumerate() {
            let mut written = self.path.join(number.to_string());
            written.extend(&choice.only);
            std::fs::rename(written, self.path.join(&choice.place))
                .with_context(|| format!("{} is missing from the copy", choice.place.display()))?;
            self.copy.remove_all(number.to_string())?;
        }
        Ok(())
    }
}
