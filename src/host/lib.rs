//! Host facilities shared by the node, its guard and the command line: files, accounts, clocks and programs. Also holds
//! the traits (`ports`) through which adapters call one another without direct dependencies.

pub mod account_names;
pub mod beneath;
pub mod bounded_read;
pub mod cgroup_mounts;
pub mod closed_folders;
pub mod cluster_time;
pub mod data_folder;
pub mod data_mark;
pub mod descendants;
pub mod disk_check;
mod disk_reserve;
pub mod file_modes;
pub mod file_owners;
pub mod folder_cursor;
pub mod folder_proof;
pub mod hardware_id;
pub mod host_tls;
pub mod http_request;
pub mod inherited;
pub mod instance_folder;
pub mod instance_logs;
pub mod layout;
pub mod local_copy;
pub mod local_discovery;
pub mod log_index;
pub mod mounts;
pub mod network;
pub mod open_files;
pub mod own_address;
pub mod plugins;
pub mod ports;
pub mod progress;
pub mod reload;
mod rolled_output;
pub mod signal;
pub mod slot_folders;
#[cfg(test)]
mod slot_folders_tests;
pub mod standard_streams;
pub mod state_disk;
pub mod subprocess;
pub mod system;
pub mod telemetry;
pub mod tether;
pub mod ticks;
pub mod token_file;
