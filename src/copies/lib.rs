//! Copies a state folder to another node: the first pass sends everything, and the second pass sends what changed.
//! Migrations and standby copies both work this way.
//!
//! The sender walks the folder (`walk`), compares it with its `index` of the copy, and sends `steps`. The receiver
//! carries them out in a `draft`. `old_sender` and `old_receiver` translate for nodes of earlier releases.
//! `tracking` finds the changed pages of large files.

mod attributes;
mod blocks;
pub mod bookings;
mod checked_file;
mod crash_points;
mod digest;
mod draft;
mod draft_file;
#[cfg(test)]
mod drawn_copy_tests;
#[cfg(test)]
mod drawn_tree_tests;
pub mod emptied;
#[cfg(test)]
mod fidelity_tests;
#[cfg(test)]
mod freeze_tests;
mod index;
mod journal;
pub mod kept_index;
#[cfg(test)]
mod kept_index_tests;
mod link_share;
mod links;
pub mod manifest;
mod manifest_id;
mod manifest_patch;
pub mod measurements;
mod metadata;
#[cfg(test)]
mod move_tests;
mod old_receiver;
#[cfg(test)]
mod old_release_tests;
mod old_sender;
mod open_files;
mod open_leaf;
pub mod overrun;
pub mod owners;
mod pace;
mod passing_names;
mod piece_sender;
pub mod progress;
pub mod protocol;
pub mod reader;
mod rehash;
pub mod room;
pub mod salvage;
mod scope;
mod scrub;
mod seal;
#[cfg(test)]
mod second_pass_tests;
mod sent_manifest;
mod shared_files;
pub mod shared_freeze;
mod spool;
mod stamps;
#[cfg(test)]
mod standby_crash_tests;
mod standby_manifest;
mod standby_record;
pub mod standby_sender;
pub mod standby_store;
#[cfg(test)]
mod standby_tests;
pub mod standby_update;
pub mod steps;
pub mod stored_files;
#[cfg(test)]
mod support_tests;
pub mod survey;
#[cfg(test)]
mod survey_tests;
pub mod tracking;
#[cfg(test)]
mod transfer_tests;
pub mod tree_choice;
mod tree_search;
pub mod tuning;
mod unsynced;
mod walk;
mod watcher;
pub mod writer;
