//! The types that all of Quorate shares, and the parsers of the files that people write. Like all crates in `core/`, it
//! has no IO, no clock and no randomness.
//!
//! A good reading order: [`ids`] and [`units`] define the basic types, [`document`] parses files, [`spec`] describes a
//! service, [`access`] says who may change it, and [`lease`] is a node's right to run it. [`level`] defines the
//! features that nodes of different releases share, and [`data`] identifies an instance's stored data. Drivers report
//! [`observation`] and [`reach`], and they execute [`effect`].

pub mod access;
pub mod address;
pub mod asset;
pub mod backup;
pub mod certificates;
pub mod cluster_clock;
pub mod config;
pub mod data;
pub mod data_backup;
pub mod database;
pub mod disk;
pub mod document;
pub mod effect;
pub mod emptied;
pub mod encoding;
pub mod env_file;
pub mod event_kinds;
pub mod evidence;
pub mod facts;
pub mod fencing;
pub mod file_trials;
pub mod fill_history;
pub mod front;
pub mod group;
pub mod guard;
pub mod host_room;
pub mod host_trouble;
pub mod ids;
pub mod image;
pub mod job;
pub mod lease;
pub mod level;
pub mod moment;
pub mod mounts;
pub mod named;
pub mod names;
pub mod observation;
pub mod operator_rules;
pub mod own_folders;
pub mod patience;
pub mod plugin;
pub mod primary;
pub mod probes;
pub mod project_clone;
pub mod project_database;
pub mod reach;
pub mod retention;
pub mod room;
pub mod routes;
pub mod session;
pub mod settings;
mod shared_name;
pub mod sorted;
pub mod spec;
pub mod stack_volumes;
pub mod standby;
pub mod survey;
pub mod text;
pub mod trials;
pub mod units;
pub mod watchdog;
