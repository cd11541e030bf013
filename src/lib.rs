//! Quorate's shell: the only place with IO. Adapters carry values between the world and the decisions of
//! `quorate-core`; they never import one another.

pub mod api;
pub mod bench;
pub mod beneath;
pub mod cli;
pub mod cockpit;
pub mod demo;
pub mod executors;
pub mod fencing;
pub mod file_modes;
pub mod file_owners;
pub mod guard;
pub mod history;
pub mod home_path;
pub mod host;
pub mod host_usage;
pub mod inherited;
pub mod instance_folder;
pub mod instance_logs;
pub mod layout;
pub mod local_discovery;
pub mod log_index;
pub mod node;
pub mod output_format;
mod own_address;
pub mod ports;
pub mod raft;
mod rolled_output;
pub mod sample_workload;
pub mod snapshot_file;
mod subprocess;
pub mod telemetry;
mod ticks;
pub mod transport;
