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
mod command;
mod context;
mod control_loop;
mod data_modes;
mod effects;
mod gossip;
mod handle;
mod identity;
mod leader;
mod options;
mod peer_level;
mod peer_server;
mod peers;
mod played_node;
mod reach;
pub(crate) mod recovery;
mod reporting;
#[cfg(test)]
mod second_pass_tests;
mod secret_keeper;
mod servers;
mod start;
mod state_blocks;
mod state_manifest;
mod state_reader;
mod state_writer;
mod token_gate;
mod token_source;
#[cfg(test)]
mod transfer_tests;

pub use agents::played::{AgentTally, PlayedAgent};
pub use command::{RunNodeArgs, read_config, run};
pub use identity::data_dir::{DataDir, Identity, check_node_name, read_identity, set_membership_aside};
pub use identity::join_token::{JoinToken, TokenError};
pub use options::{NodeOptions, PLAIN_DEMO_VARIABLE};
pub use played_node::{HeartbeatTraffic, PlayedNode, play_instance};
#[cfg(test)]
pub(crate) use reporting::view_publisher::initial_view;
pub use start::Node;
pub(crate) use state_manifest::CALM_SECONDS;
pub use token_source::{TokenSource, VARIABLE as TOKEN_VARIABLE, read_token};
