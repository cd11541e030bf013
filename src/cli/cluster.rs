//! Settings, Raft and joining from the command line.

use std::collections::BTreeMap;

use clap::Subcommand;
use quorate_core::units::Millis;
use quorate_core::view::clean_line;
use serde_json::{Value, json};

use super::table::{TextTable, format_duration};
use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto;
use crate::api::proto::cluster_service_client::ClusterServiceClient;
use crate::cli::client::ApiClient;
use crate::node::JoinToken;
use crate::output_format::{OutputFormat, print, print_json, print_note};

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  quorate settings get
  quorate settings set fencing.auto=off
  quorate settings set heartbeat.interval=250ms heartbeat.timeout=1s")]
pub(super) enum SettingsCommand {
    /// Print settings
    Get {
        /// Only this setting
        name: Option<String>,
    },
    /// Change settings, all or none
    Set {
        /// NAME=VALUE
        #[arg(required = true, value_name = "NAME=VALUE")]
        changes: Vec<String>,
    },
}

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  quorate raft status
  quorate raft transfer n2
  quorate raft recover --survivors n1,n2      a lost majority: shows what may be gone")]
pub(super) enum RaftCommand {
    /// Role, term, log and members as the node asked sees them
    Status,
    /// Hand leadership to another voter
    Transfer {
        /// Name of the voter
        node: String,
    },
    /// Go on without a majority that is gone for good, in a higher epoch
    Recover(crate::cli::recovery::RecoverArgs),
}

#[derive(Debug, Clone, Copy, Default, clap::Args)]
#[command(after_help = "Examples:
  quorate join-token                       never ends, and holds the cluster's secret: keep it as such
  quorate join-token --for 1h              ends by itself
  quorate join-token --nodes 1             serves one node, within a day")]
pub(super) struct JoinTokenArgs {
    /// How long it is good for; a day if only --nodes is given
    #[arg(long = "for", value_name = "TIME")]
    pub(super) valid: Option<Millis>,
    /// How many nodes may join by it; any number if not given
    #[arg(long, value_name = "NUMBER", value_parser = super::parse_count)]
    pub(super) nodes: Option<u32>,
}

/// How long a join token is good for if nobody says.
pub(super) const JOIN_TOKEN_TIME: Millis = Millis(24 * 3_600_000);

pub(super) async fn run_settings_command(
    client: &mut ApiClient,
    output: OutputFormat,
    command: SettingsCommand,
) -> Result<(), ApiError> {
    match command {
        SettingsCommand::Get { name } => print_settings(client, output, name).await,
        SettingsCommand::Set { changes } => change_settings(client, output, &changes).await,
    }
}

async fn print_settings(
    client: &mut ApiClient,
    output: OutputFormat,
    name: Option<String>,
) -> Result<(), ApiError> {
    let settings = client
        .call(|connection| async move {
            ClusterServiceClient::new(connection).get_settings(proto::GetSettingsRequest {}).await
        })
        .await?;
    let mut values: BTreeMap<String, String> = settings.values.into_iter().collect();
    if let Some(name) = name {
        let value = values.remove(&name).ok_or_else(|| {
            ApiError::new(
                ErrorCode::NotFound,
                format!("no setting {name:?}"),
                "list them with `quorate settings get`",
            )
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

/// Arguments of the form `NAME=VALUE`.
pub(super) fn parse_assignments<C: FromIterator<(String, String)>>(
    changes: &[String],
    example: &str,
) -> Result<C, ApiError> {
    let parse = |change: &String| match change.split_once('=') {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => Err(ApiError::new(
            ErrorCode::Usage,
            format!("{change:?} is not NAME=VALUE"),
            format!("such as {example}"),
        )),
    };
    changes.iter().map(parse).collect()
}

async fn change_settings(
    client: &mut ApiClient,
    output: OutputFormat,
    changes: &[String],
) -> Result<(), ApiError> {
    let values = parse_assignments(changes, "fencing.auto=off")?;
    let options = Some(client.write_options());
    let request = proto::SetSettingsRequest { values, options };
    let request = &request;
    let done = client
        .call(|connection| async move {
            ClusterServiceClient::new(connection).set_settings(request.clone()).await
        })
        .await?;
    match output {
        OutputFormat::Json => print_json(&json!({"revision": done.revision, "changed": done.changed})),
        OutputFormat::Table => print(&format!("settings changed: revision {}\n", done.revision)),
    }
}

pub(super) async fn run_raft_command(
    client: &mut ApiClient,
    output: OutputFormat,
    command: RaftCommand,
) -> Result<(), ApiError> {
    let status = match command {
        RaftCommand::Status => {
            client
                .call(|connection| async move {
                    ClusterServiceClient::new(connection).raft_status(proto::RaftStatusRequest {}).await
                })
                .await?
        }
        // Handled before a connection is made.
        RaftCommand::Recover(_) => return Ok(()),
        RaftCommand::Transfer { node } => {
            let node = &node;
            client
                .call(|connection| async move {
                    let request = proto::TransferLeaderRequest { node: node.clone() };
                    ClusterServiceClient::new(connection).transfer_leader(request).await
                })
                .await?
        }
    };
    if output == OutputFormat::Json {
        let value: Value =
            serde_json::from_str(&status.json).map_err(|error| ApiError::from_error(&error.into()))?;
        return print_json(&value);
    }
    let quorum = match status.quorum_ack_age_ms {
        Some(ms) if status.role == "leader" => format!(" (quorum ack {} ago)", format_duration(ms)),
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

/// The members, formatted for people.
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

/// A token for other hosts, with the command that uses it.
pub(super) async fn request_join_token(
    client: &mut ApiClient,
    args: &JoinTokenArgs,
) -> Result<proto::JoinTokenResponse, ApiError> {
    let valid = args.valid.or(args.nodes.map(|_| JOIN_TOKEN_TIME)).map(|valid| valid.0);
    let options = Some(client.write_options());
    let request = &proto::JoinTokenRequest { valid_ms: valid, joins: args.nodes, options };
    client
        .call(|connection| async move {
            ClusterServiceClient::new(connection).create_join_token(request.clone()).await
        })
        .await
}

pub(super) async fn create_join_token(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &JoinTokenArgs,
) -> Result<(), ApiError> {
    let answer = request_join_token(client, args).await?;
    match output {
        OutputFormat::Json => print_json(&json!({"token": answer.token, "command": answer.command})),
        OutputFormat::Table => {
            print(&format!("{}\n", answer.token))?;
            // Scripts get the whole command. People are shown one without the token in it, since every account of the
            // other host could read it there.
            let command = answer.command.replace(&format!("--token {}", answer.token), "--token-file -");
            // Not shown to a caller that puts the token into a variable or a file.
            print_note(&format!(
                "\non the other host, where it asks for this token:\n  quorate join\nor, with a file of its own:\n  {}",
                clean_line(&command)
            ));
            if JoinToken::parse(&answer.token).is_ok_and(|token| token.is_for_one_host()) {
                print_note(
                    "\nno other host reaches this cluster yet: `quorate init` on this one opens it to them",
                );
            }
            Ok(())
        }
    }
}
