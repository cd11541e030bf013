//! Decides whether a new version of a container still finds the data that its paths had, whatever is mounted there.
//!
//! `edits` judges what two files show, `images` what only a node can know, and `newest` gives a rollback its mounts.
//! Which volume of a stack belongs at a path is decided by the ledger in [`crate::stack_volumes`].

mod edits;
mod images;
mod newest;
mod paths;
mod way_back;

pub use edits::MountEdit;
pub use images::{ImageChange, ImagePaths, check_image_start};
pub use newest::{KeptMount, MountConflict, MountHistory, MountUse};
pub use paths::{EMPTY_LABEL, EmptiedPath, MOVED_LABEL, Storage};
pub use way_back::{keep_outside_mounts, keep_volumes};
