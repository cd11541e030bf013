//! Who may call the cluster, and who did what.

use std::time::Duration;

use clap::Subcommand;
use quorate_core::units::Millis;
use quorate_core::view::clean_line;
use serde_json::{Value, json};

use super::table::{TextTable, format_time};
use crate::api::error::ApiError;
use crate::api::proto;
use crate::api::proto::access_service_client::AccessServiceClient;
use crate::cli::client::ApiClient;
use crate::output_format::{OutputFormat, print, print_json, print_note};

/// How often the change of the secret is looked at by who follows it.
const STATUS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  quorate token create ann --role operator --for 90d
  quorate token create dashboard --role viewer
  quorate token list
  quorate token revoke ann            its connections are closed at once

Roles: viewer sees everything but secrets; program also holds sessions; operator also runs services, moves them, and
uses the key-value store; admin may do everything.")]
pub(super) enum TokenCommand {
    /// Give out a token; its text is printed once
    Create {
        /// By which it is listed and revoked: whose it is, or what for
        name: String,
        /// What its holder may do
        #[arg(long, value_parser = quorate_core::access::Role::ALL.map(|(name, _)| name))]
        role: String,
        /// How long it is good for, such as 90d; until it is revoked if not given
        #[arg(long = "for", value_name = "TIME")]
        valid: Option<Millis>,
    },
    /// Every token with its role and end
    List,
    /// Take a token back
    Revoke {
        /// Its name
        name: String,
    },
}

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  quorate secret change --wait        nothing restarts, and no call fails
  quorate secret end-old              once every client has the new one, or a token")]
pub(super) enum SecretCommand {
    /// Give the cluster a new secret, and with it new certificates, while it runs
    Change {
        /// Follow it until every node uses the new one
        #[arg(long)]
        wait: bool,
    },
    /// How far a change of the secret is
    Status,
    /// Take the old secret no more, nor tokens that were given out before the change
    EndOld,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate audit
  quorate audit --last 20
  quorate audit -o json | jq 'select(.denied)'")]
pub(super) struct AuditArgs {
    /// Only the newest so many
    #[arg(long, value_name = "NUMBER", default_value = "1000", value_parser = super::parse_count)]
    last: u32,
}

pub(super) async fn run_token_command(
    client: &mut ApiClient,
    output: OutputFormat,
    command: TokenCommand,
) -> Result<(), ApiError> {
    match command {
        TokenCommand::Create { name, role, valid } => create_token(client, output, name, role, valid).await,
        TokenCommand::List => list_tokens(client, output).await,
        TokenCommand::Revoke { name } => revoke_token(client, output, name).await,
    }
}

pub(super) async fn run_secret_command(
    client: &mut ApiClient,
    output: OutputFormat,
    command: SecretCommand,
) -> Result<(), ApiError> {
    let options = Some(client.write_options());
    let status = match command {
        SecretCommand::EndOld => {
            let request = &proto::EndOldSecretRequest { options };
            client
                .call(|connection| async move {
                    AccessServiceClient::new(connection).end_old_secret(request.clone()).await
                })
                .await?;
            secret_status(client).await?
        }
        SecretCommand::Status => secret_status(client).await?,
        SecretCommand::Change { wait } => {
            let request = &proto::ChangeSecretRequest { options };
            let mut status = client
                .call(|connection| async move {
                    AccessServiceClient::new(connection).change_secret(request.clone()).await
                })
                .await?;
            while wait && status.phase != "switched" {
                tokio::time::sleep(STATUS_INTERVAL).await;
                status = secret_status(client).await?;
            }
            status
        }
    };
    if output == OutputFormat::Json {
        let proto::SecretStatus { phase, waits_for, revision } = status;
        return print_json(&json!({"phase": phase, "waits_for": waits_for, "revision": revision}));
    }
    print(&match status.phase.as_str() {
        "settled" => "the cluster has one secret\n".to_owned(),
        "switched" => {
            let view = super::show::fetch_view(client, true).await?.view;
            let cells = view.nodes.values().filter(|node| node.cell).map(|node| {
                format!(
                    "before that, the cell {} needs a new `quorate join-token` in its parent.token_file\n",
                    node.name
                )
            });
            "every node uses the new secret; the old one is taken until `quorate secret end-old`\n".to_owned()
                + &cells.collect::<String>()
        }
        _ => format!("the secret is being changed; it waits for {}\n", status.waits_for.join(", ")),
    })
}

async fn secret_status(client: &mut ApiClient) -> Result<proto::SecretStatus, ApiError> {
    client
        .call(|connection| async move {
            AccessServiceClient::new(connection).get_secret_status(proto::GetSecretStatusRequest {}).await
        })
        .await
}

async fn create_token(
    client: &mut ApiClient,
    output: OutputFormat,
    name: String,
    role: String,
    valid: Option<Millis>,
) -> Result<(), ApiError> {
    let (valid_ms, options) = (valid.map_or(0, |valid| valid.0), Some(client.write_options()));
    let request = &proto::CreateTokenRequest { name, role, valid_ms, options };
    let made =
        client
            .call(|connection| async move {
                AccessServiceClient::new(connection).create_token(request.clone()).await
            })
            .await?;
    if output == OutputFormat::Json {
        let ends_at = (made.ends_at_ms > 0).then_some(made.ends_at_ms);
        return print_json(&json!({"token": made.token, "ends_at": ends_at, "revision": made.revision}));
    }
    print(&format!("{}\n", made.token))?;
    print_note(&format!(
        "\nit is shown this once. Its holder types, and pastes it when asked:\n  quorate login {}",
        client.endpoint()
    ));
    Ok(())
}

async fn list_tokens(client: &mut ApiClient, output: OutputFormat) -> Result<(), ApiError> {
    let known = client
        .call(|connection| async move {
            AccessServiceClient::new(connection).list_tokens(proto::ListTokensRequest {}).await
        })
        .await?;
    let time = |ms: u64| if ms > 0 { format_time(ms) } else { String::new() };
    if output == OutputFormat::Json {
        let item = |token: &proto::Token| {
            json!({
                "name": token.name, "role": token.role, "created_at": token.created_at_ms,
                "created_by": token.created_by, "ends_at": (token.ends_at_ms > 0).then_some(token.ends_at_ms),
                "ended": token.ended, "joins_left": token.joins_left,
            })
        };
        let items: Vec<Value> = known.tokens.iter().map(item).collect();
        return print_json(&json!({"revision": known.revision, "items": items}));
    }
    let mut table = TextTable::new(["NAME", "ROLE", "CREATED", "BY", "ENDS", ""]);
    for token in known.tokens {
        let more = match (token.ended, token.joins_left) {
            (true, _) => "has ended".to_owned(),
            (false, Some(0)) => "used up".to_owned(),
            (false, Some(left)) => format!("for {left} more"),
            (false, None) => String::new(),
        };
        let (created, ends) = (time(token.created_at_ms), time(token.ends_at_ms));
        table.add_row([token.name, token.role, created, token.created_by, ends, more]);
    }
    print(&table.render("no tokens; `quorate token create NAME --role ROLE` makes one"))
}

async fn revoke_token(client: &mut ApiClient, output: OutputFormat, name: String) -> Result<(), ApiError> {
    let request = &proto::RevokeTokenRequest { name, options: Some(client.write_options()) };
    let done =
        client
            .call(|connection| async move {
                AccessServiceClient::new(connection).revoke_token(request.clone()).await
            })
            .await?;
    match output {
        OutputFormat::Json => print_json(&json!({"revision": done.revision})),
        OutputFormat::Table => print(&format!("token {} is revoked\n", request.name)),
    }
}

/// What operators did, as the node asked has written it down.
pub(super) async fn print_audit(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &AuditArgs,
) -> Result<(), ApiError> {
    let limit = args.last;
    let known = client
        .call(|connection| async move {
            AccessServiceClient::new(connection).read_audit(proto::ReadAuditRequest { limit }).await
        })
        .await?;
    let mut table = TextTable::new(["TIME", "WHO", "FROM", "WHAT", "OUTCOME"]);
    for line in &known.records {
        let record: Value =
            serde_json::from_str(line).map_err(|error| ApiError::from_error(&error.into()))?;
        if output == OutputFormat::Json {
            print_json(&record)?;
            continue;
        }
        let text = |key: &str| record[key].as_str().map(clean_line).unwrap_or_default();
        let outcome = match (text("refused"), text("denied"), text("outcome")) {
            (refused, ..) if !refused.is_empty() => format!("refused: {refused}"),
            (_, denied, _) if !denied.is_empty() => format!("denied: {denied}"),
            (_, _, outcome) => outcome,
        };
        let what = ["what", "gap", "action"].map(&text).into_iter().find(|what| !what.is_empty());
        // Recoveries, which no log has, are written down by another key.
        let at = ["at", "at_ms"].iter().find_map(|key| record[*key].as_u64());
        let at = at.map(format_time).unwrap_or_default();
        table.add_row([at, text("by"), text("from"), what.unwrap_or_default(), outcome]);
    }
    match output {
        OutputFormat::Json => Ok(()),
        OutputFormat::Table => print(&table.render("nobody has changed anything yet")),
    }
}
