//! The commands for settings, Raft and join tokens.

use std::collections::BTreeMap;

use clap::Subcommand;
use quorate_host::ports::RaftRole;
use quorate_model::text::clean_line;
use quorate_model::units::Millis;
use quorate_proto as proto;
use quorate_proto::cluster_service_client::ClusterServiceClient;
use quorate_proto::error::ApiError;
use quorate_proto::planned_change::Change;
use quorate_transport::join_token::JoinToken;
use serde_json::{Value, json};

use crate::args::{parse_assignments, parse_count};
use crate::client::{ApiClient, write_call};
use crate::fetch::fetch_selection;
use crate::output_format::{OutputFormat, print, print_json, print_note};
use crate::table::{TextTable, format_duration};

/// The subcommands of `quorate settings`.
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  quorate settings get
  quorate settings set fencing.auto=off
  quorate settings set heartbeat.interval=250ms heartbeat.timeout=1s")]
pub enum SettingsCommand {
    /// Print settings
    Get {
        /// Print only this setting
        name: Option<String>,
    },
    /// Change settings atomically
    Set {
        /// NAME=VALUE
        #[arg(required = true, value_name = "NAME=VALUE")]
        changes: Vec<String>,
    },
}

/// The subcommands of `quorate raft`.
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  quorate raft status
  quorate raft transfer n2
  quorate raft recover --survivors n1,n2      after losing a majority: preview the data loss")]
pub enum RaftCommand {
    /// Show the role, term, log and members as seen by the node you are connected to
    Status,
    /// Transfer leadership to another voter
    Transfer {
        /// Name of the voter
        node: String,
    },
    /// Restore quorum after a majority of the voters is permanently lost
    Recover(crate::snapshots::RecoverArgs),
}

/// Arguments of `quorate join-token`.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
#[command(after_help = "Examples:
  quorate join-token                       never expires; protect it: it holds the cluster's secret
  quorate join-token --for 1h              expires after one hour
  quorate join-token --nodes 1             valid for one node; expires after one day")]
pub struct JoinTokenArgs {
    /// Lifetime of the token; by default unlimited, or one day with --nodes
    #[arg(long = "for", value_name = "TIME")]
    pub valid: Option<Millis>,
    /// Number of nodes that may join with the token; unlimited by default
    #[arg(long, value_name = "NUMBER", value_parser = parse_count)]
    pub nodes: Option<u32>,
}

/// The default lifetime of a limited join token.
pub const JOIN_TOKEN_TIME: Millis = Millis(24 * 3_600_000);

pub(super) async fn run_settings_command(
    client: &mut ApiClient,
    command: SettingsCommand,
) -> Result<(), ApiError> {
    match command {
        SettingsCommand::Get { name } => print_settings(client, name).await,
        SettingsCommand::Set { changes } => change_settings(client, &changes).await,
    }
}

async fn print_settings(client: &mut ApiClient, name: Option<String>) -> Result<(), ApiError> {
    let output = client.output;
    let settings = write_call!(client, ClusterServiceClient::get_settings, proto::GetSettingsRequest {})?;
    let mut values: BTreeMap<String, String> = settings.values.into_iter().collect();
    if let Some(name) = name {
        let value = values.remove(&name).ok_or_else(|| {
            ApiError::not_found(format!("no setting {name:?}"), "list them with `quorate settings get`")
        })?;
        return match output {
            OutputFormat::Json => print_json(&json!({ name: value })),
            OutputFormat::Table => print(&format!("{value}\n")),
        };
    }
    match output {
        OutputFormat::Json => print_json(&json!({"revision": settings.revision, "settings": values})),
        OutputFormat::Table => {
            let mut table = TextTable::new(["SETTING", "VALUE"]);
            for (name, value) in values {
                table.add_row([name, value]);
            }
            print(&table.render("no settings"))
        }
    }
}

async fn change_settings(client: &mut ApiClient, changes: &[String]) -> Result<(), ApiError> {
    let response = client.submit(settings_change(changes)?).await?;
    match client.output {
        OutputFormat::Json => {
            print_json(&json!({"revision": response.revision, "changed": response.changed}))
        }
        OutputFormat::Table if !response.changed => {
            print(&format!("the settings have these values already: revision {}\n", response.revision))
        }
        OutputFormat::Table => print(&format!("settings changed: revision {}\n", response.revision)),
    }
}

pub(super) async fn run_raft_command(client: &mut ApiClient, command: RaftCommand) -> Result<(), ApiError> {
    let status = match command {
        RaftCommand::Status => {
            write_call!(client, ClusterServiceClient::raft_status, proto::RaftStatusRequest {})?
        }
        // The binary runs this itself, because it works on this host's files.
        RaftCommand::Recover(_) => return Ok(()),
        RaftCommand::Transfer { node } => {
            write_call!(client, ClusterServiceClient::transfer_leader, proto::TransferLeaderRequest { node })?
        }
    };
    if client.output == OutputFormat::Json {
        let value: Value =
            serde_json::from_str(&status.json).map_err(|error| ApiError::from_error(&error.into()))?;
        return print_json(&value);
    }
    let quorum = match status.quorum_ack_age_ms {
        Some(ms) if status.role == RaftRole::Leader.as_str() => {
            format!(" (quorum ack {} ago)", format_duration(ms))
        }
        _ => String::new(),
    };
    let leader = if status.leader.is_empty() { "nobody" } else { &status.leader };
    print(&format!(
        "{} is {}{quorum} in term {}, leader: {leader}\nlog: last {}, committed {}, applied {}\n\n{}",
        status.node,
        status.role,
        status.term,
        status.last_log,
        status.committed,
        status.applied,
        format_members(&status.json),
    ))
}

/// Formats the Raft members as a table.
fn format_members(json: &str) -> String {
    let value: Value = serde_json::from_str(json).unwrap_or_default();
    let leader = value["leader"].as_str().unwrap_or_default();
    let mut table = TextTable::new(["MEMBER", "ROLE", "WEIGHT", "LACKS", "ADDRESSES"]);
    for member in value["members"].as_array().into_iter().flatten() {
        let flag = |name: &str| member[name] == true;
        let name =
            member["node"].as_str().map_or_else(|| format!("raft {}", member["raft_id"]), str::to_owned);
        let role = match (flag("voter"), flag("witness")) {
            (true, _) if name == leader => "leader",
            (true, true) => "witness",
            (true, false) => "voter",
            (false, _) => "learner",
        };
        let addresses = member["endpoints"].as_array().into_iter().flatten().filter_map(Value::as_str);
        table.add_row([
            name,
            role.to_owned(),
            member["weight"].to_string(),
            member["lag"].as_u64().map(|lag| lag.to_string()).unwrap_or_default(),
            addresses.collect::<Vec<_>>().join(" "),
        ]);
    }
    table.render("no members")
}

/// Requests a join token, together with the command that uses it.
pub async fn request_join_token(
    client: &mut ApiClient,
    args: &JoinTokenArgs,
) -> Result<proto::JoinTokenResponse, ApiError> {
    let valid = args.valid.or(args.nodes.map(|_| JOIN_TOKEN_TIME)).map(|valid| valid.0);
    let options = Some(client.write_options());
    let request = proto::JoinTokenRequest { valid_ms: valid, joins: args.nodes, options };
    write_call!(client, ClusterServiceClient::create_join_token, request)
}

pub(super) async fn create_join_token(client: &mut ApiClient, args: &JoinTokenArgs) -> Result<(), ApiError> {
    let answer = request_join_token(client, args).await?;
    match client.output {
        OutputFormat::Json => print_json(&json!({"token": answer.token, "command": answer.command})),
        OutputFormat::Table => {
            print(&format!("{}\n", answer.token))?;
            // Scripts get the whole command. People get one without the token, because every account on the other host
            // could read the token from the command line.
            let command = answer.command.replace(&format!("--token {}", answer.token), "--token-file -");
            // Printed to stderr, so that a caller who captures the token does not capture this too.
            print_note(&format!(
                "\non the other host, where it asks for this token:\n  {}quorate join\nor, with a file of its own:\n  {}",
                crate::discovery::sudo_prefix(),
                clean_line(&command)
            ));
            mention_rejoin(client).await;
            if JoinToken::parse(&answer.token).is_ok_and(|token| token.is_for_one_host()) {
                print_note(
                    "\nno other host reaches this cluster yet: `quorate init` on this one opens it to them",
                );
            }
            Ok(())
        }
    }
}

/// Names the hosts that need `--rejoin` after a recovery. This only adds to the token, so a failure means none.
async fn mention_rejoin(client: &mut ApiClient) {
    let fetched = fetch_selection(client, true, proto::ViewSelection::default()).await;
    let recovery = fetched.ok().and_then(|fetched| fetched.view.cluster.recovery);
    let Some(recovery) = recovery.filter(|recovery| !recovery.list_awaiting_rejoin().is_empty()) else {
        return;
    };
    let hosts: Vec<String> = recovery.list_awaiting_rejoin().iter().map(ToString::to_string).collect();
    print_note(&format!(
        "\nthe cluster was recovered; on the hosts of its earlier nodes ({}), run this instead:\n  {}quorate join --rejoin",
        hosts.join(", "),
        crate::discovery::sudo_prefix()
    ));
}

pub(super) fn settings_change(assignments: &[String]) -> Result<Change, ApiError> {
    let values = parse_assignments(assignments, "fencing.auto=off")?;
    Ok(Change::Settings(proto::SetSettingsRequest { values, options: None }))
}
