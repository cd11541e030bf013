//! The gossip commands. They call a node that has gossip enabled, or a member started by `quorate gossip run`.

mod keys;
mod members;
mod messages;
mod run;

use clap::Subcommand;
use futures::FutureExt;
use quorate_cli::client::ApiClient;
use quorate_cli::{GlobalArgs, block_on};
use quorate_host::local_discovery::{NodeLockFile, default_data_dir, default_gossip_dir, is_node_dir};
use quorate_model::config::Address;
use quorate_proto::error::ApiError;

#[derive(Debug, Subcommand)]
pub(super) enum GossipCommand {
    /// List gossip members, their status, and which members suspect them of having failed
    Members(members::MembersArgs),
    /// Send an event to all gossip members
    Event(messages::EventArgs),
    /// Query gossip members and print the answers of their handlers
    Query(messages::QueryArgs),
    /// Follow gossip membership changes, events and queries
    #[command(after_help = "Examples:\n  quorate monitor\n  quorate monitor -o json")]
    Monitor,
    /// Run and manage a gossip member: tags, keys, round trips, joining and leaving
    #[command(subcommand, after_help = EXAMPLES)]
    Gossip(MemberCommand),
}

const EXAMPLES: &str = "Examples:
  quorate gossip key new gossip.key
  quorate gossip run --key-file gossip.key --bind 0.0.0.0:7946 --join 10.0.0.1:7946
  quorate gossip tags role=web
  quorate gossip rtt web-1 db-1";

#[derive(Debug, Subcommand)]
pub(super) enum MemberCommand {
    /// Run a member without a cluster, and print its events
    Run(Box<run::RunMemberArgs>),
    /// Show this member's address, health score and packet counts
    Info,
    /// Join the members at these addresses
    Join {
        /// The members' gossip addresses, as HOST or HOST:PORT
        #[arg(required = true, value_parser = parse_member_address)]
        addresses: Vec<Address>,
    },
    /// Leave gracefully and stop this member
    Leave,
    /// Mark a failed member as having left
    ForceLeave {
        /// The member's name
        member: String,
        /// Also remove it from the member list at once
        #[arg(long)]
        prune: bool,
    },
    /// Show or change this member's tags; changes last until it restarts
    Tags {
        /// Tags to set
        #[arg(value_name = "KEY=VALUE", value_parser = parse_tag)]
        set: Vec<(String, String)>,
        /// A tag to remove
        #[arg(long, value_name = "KEY")]
        remove: Vec<String>,
    },
    /// Estimate the round-trip time between two members
    Rtt {
        /// One member
        member: String,
        /// The other member [default: the member that answers this command]
        other: Option<String>,
    },
    /// Create, install, activate, remove or list gossip encryption keys
    #[command(subcommand, after_help = keys::EXAMPLES)]
    Key(keys::KeyCommand),
}

fn parse_tag(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("write KEY=VALUE")
}

pub(super) fn run_gossip_command(mut global: GlobalArgs, command: GossipCommand) -> Result<(), ApiError> {
    let output = global.output;
    match command {
        GossipCommand::Gossip(MemberCommand::Run(args)) => {
            let dir = global.data_dir.unwrap_or_else(default_gossip_dir);
            block_on(run::run_member(*args, &dir, output).boxed_local())
        }
        GossipCommand::Gossip(MemberCommand::Key(keys::KeyCommand::New { file })) => {
            keys::make_key(&file, output)
        }
        command => {
            let is_named =
                global.data_dir.is_some() || global.context.is_some() || !global.endpoint.is_empty();
            if !is_named && is_default_member_meant() {
                global.data_dir = Some(default_gossip_dir());
            }
            block_on(call_member(&mut ApiClient::from_options(&global)?, command).boxed_local())
        }
    }
}

/// True if the command should go to the default standalone member: it is running, and this account's node is not.
fn is_default_member_meant() -> bool {
    let is_running = |dir: &std::path::Path| {
        NodeLockFile::read(dir)
            .ok()
            .flatten()
            .is_some_and(|lock| quorate_host::system::resident_kib(lock.pid).is_some())
    };
    is_running(&default_gossip_dir())
        && !(is_node_dir(&default_data_dir()) && is_running(&default_data_dir()))
}

async fn call_member(client: &mut ApiClient, command: GossipCommand) -> Result<(), ApiError> {
    let command = match command {
        GossipCommand::Members(args) => return members::list_members(client, args).await,
        GossipCommand::Event(args) => return messages::send_event(client, args).await,
        GossipCommand::Query(args) => return messages::ask_members(client, args).await,
        GossipCommand::Monitor => return messages::follow_notices(client).await,
        GossipCommand::Gossip(command) => command,
    };
    match command {
        MemberCommand::Info => members::show_own_member(client).await,
        MemberCommand::Join { addresses } => {
            members::join_members(client, addresses.iter().map(ToString::to_string).collect()).await
        }
        MemberCommand::Leave => members::leave_members(client).await,
        MemberCommand::ForceLeave { member, prune } => members::force_leave(client, member, prune).await,
        MemberCommand::Tags { set, remove } => members::change_tags(client, set, remove).await,
        MemberCommand::Rtt { member, other } => members::show_rtt(client, member, other).await,
        MemberCommand::Key(command) => keys::run_key_command(client, command).await,
        // Needs no client, and was handled before.
        MemberCommand::Run(_) => Ok(()),
    }
}

/// Parses the address of a member, which listens on 7946 unless another port is named.
fn parse_member_address(text: &str) -> Result<Address, String> {
    Address::parse_with_port(text, 7946).map_err(|error| error.to_string())
}
