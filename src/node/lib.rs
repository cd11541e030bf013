//! A running node: the only place that knows all adapters. Values flow one way here: reports go into core's decisions,
//! and decisions go out as commands and effects.
//!
//! ```text
//! inventory (effects), facts (reporting) -> context::node_reports -> control_loop: detect, plan, reconcile
//!                                                                 -> leader::proposals / effects -> view_publisher
//! lease_client (every node) -> lease_server (leader) -> lease -> guard
//! ```

mod agents;
mod assets;
pub mod background;
mod clone_trials;
mod command;
mod config_file;
mod config_path;
mod context;
mod control_loop;
mod data;
mod disk;
mod effects;
mod gossip;
mod handle;
mod heartbeat_loop;
mod home_path;
mod host_shutdown;
mod images;
mod leader;
mod membership;
mod network;
mod options;
pub mod pause;
mod peer_level;
mod peer_server;
mod peers;
mod played_node;
mod quotas;
mod reach;
pub mod recovery;
mod release_trials;
mod reporting;
mod room;
mod secret_keeper;
mod servers;
mod start;
mod supplies;
pub mod teardown;
mod token_gate;
mod token_source;

pub use agents::played::{AgentTally, PlayedAgent};
pub use command::{RunNodeArgs, run};
pub use config_file::{parse_config, read_config};
pub use config_path::{find_config_path, shell_word};
pub use disk::state_disk::find_state_disk_trouble;
pub use membership::member_mark::check_data_not_missing;
pub use membership::rejoin::{Rejoined, rejoin_stopped_node};
pub use options::{NodeOptions, PLAIN_DEMO_VARIABLE};
pub use played_node::{HeartbeatTraffic, PlayedNode, play_instance};
pub use start::Node;
pub use supplies::{MissingSoftware, find_missing_software};
pub use token_source::{TokenSource, VARIABLE as TOKEN_VARIABLE};
