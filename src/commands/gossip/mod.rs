//! The commands of gossip. They ask a node that has it switched on, or a member that `quorate gossip run` started.

mod keys;
mod members;
mod messages;
mod run;

use clap::Subcommand;
use futures::FutureExt;

pub(super) use self::members::fetch_hint;
use super::client::ApiClient;
use super::{GlobalArgs, block_on};
use crate::api::error::ApiError;
use crate::local_discovery::{NodeLockFile, default_data_dir, default_gossip_dir, is_node_dir};
use crate::output_format::OutputFormat;

#[derive(Debug, Subcommand)]
pub(super) enum GossipCommand {
    /// The members of gossip: who is alive, who is suspect or has failed, and who says so
    Members(members::MembersArgs),
    /// Send an event to all members of gossip
    Event(messages::EventArgs),
    /// Ask members of gossip, and print what their handlers answer
    Query(messages::QueryArgs),
    /// Follow what happens in gossip: to members, and events and queries
    #[command(after_help = "Examples:\n  quorate monitor\n  quorate monitor -o json")]
    Monitor,
    /// Run a member of gossip without a cluster; tags, keys, round trips, joining and leaving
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
    /// Run a member without a cluster, and print what happens
    Run(Box<run::RunMemberArgs>),
    /// This member: its address, how much it doubts itself, what it sent and refused
    Info,
    /// Join the members at these addresses
    Join {
        /// HOST:PORT of their gossip
        #[arg(required = true)]
        addresses: Vec<String>,
    },
    /// Say goodbye and end this member
    Leave,
    /// Say goodbye for a member that has failed
    ForceLeave {
        /// Its name
        member: String,
        /// Forget it at once, too
        #[arg(long)]
        prune: bool,
    },
    /// Show or change this member's tags, until it is started again
    Tags {
        /// Tags to set
        #[arg(value_name = "KEY=VALUE", value_parser = parse_tag)]
        set: Vec<(String, String)>,
        /// A tag to remove
        #[arg(long, value_name = "KEY")]
        remove: Vec<String>,
    },
    /// The estimated round trip between two members
    Rtt {
        /// One member
        member: String,
        /// The other; by default the one that is asked
        other: Option<String>,
    },
    /// Make, install, use, remove and list keys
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
            block_on(call_member(&mut ApiClient::from_options(&global)?, output, command).boxed_local())
        }
    }
}

/// This account's own node comes first, as for every command, unless only the member runs.
fn is_default_member_meant() -> bool {
    let is_running = |dir: &std::path::Path| {
        NodeLockFile::read(dir)
            .ok()
            .flatten()
            .is_some_and(|lock| crate::host::resident_kib(lock.pid).is_some())
    };
    is_running(&default_gossip_dir())
        && !(is_node_dir(&default_data_dir()) && is_running(&default_data_dir()))
}

async fn call_member(
    client: &mut ApiClient,
    output: OutputFormat,
    command: GossipCommand,
) -> Result<(), ApiError> {
    let command = match command {
        GossipCommand::Members(args) => return members::list_members(client, output, args).await,
        GossipCommand::Event(args) => return messages::send_event(client, output, args).await,
        GossipCommand::Query(args) => return messages::ask_members(client, output, args).await,
        GossipCommand::Monitor => return messages::follow_notices(client, output).await,
        GossipCommand::Gossip(command) => command,
    };
    match command {
        MemberCommand::Info => members::show_own_member(client, output).await,
        MemberCommand::Join { addresses } => members::join_members(client, output, addresses).await,
        MemberCommand::Leave => members::leave_members(client, output).await,
        MemberCommand::ForceLeave { member, prune } => {
            members::force_leave(client, output, member, prune).await
        }
        MemberCommand::Tags { set, remove } => members::change_tags(client, output, set, remove).await,
        MemberCommand::Rtt { member, other } => members::show_rtt(client, output, member, other).await,
        MemberCommand::Key(command) => keys::run_key_command(client, output, command).await,
        // Needs no client, and was handled before.
        MemberCommand::Run(_) => Ok(()),
    }
}
