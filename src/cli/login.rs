//! `quorate login` and `quorate logout`. Tokens are saved in the account's config folder, readable only by that
//! account.

use std::fs;
use std::io::{ErrorKind, IsTerminal};
use std::path::{Path, PathBuf};

use quorate_cockpit::saved_addresses::forget_addresses;
use quorate_host::progress::print_progress;
use quorate_host::token_file::read_token;
use quorate_model::ids::TokenName;
use quorate_proto::access_service_client::AccessServiceClient;
use quorate_proto::error::ApiError;
use quorate_proto::{GetCallerRequest, ViewTable};
use quorate_transport::is_token;
use serde_json::json;

use crate::block_on;
use crate::client::{ApiClient, write_call};
use crate::discovery::{KnownCluster, cluster_file, unknown_cluster_error};
use crate::fetch::fetch_local_table;
use crate::output_format::{OutputFormat, print, print_json, print_note};
use crate::table::format_time;

/// Arguments of `quorate login`.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:
  quorate login 10.0.0.1:7001                    asks for the token
  quorate login 10.0.0.1:7001,10.0.0.2:7001 --name prod --token-file token
  quorate --context prod status

By default, commands connect to the node on this host. If this host has no node, they connect to the
cluster of your most recent login. A login learns the addresses of the other nodes, and tries them when
the ones given here do not answer.")]
pub struct LoginArgs {
    /// HOST:PORT of a node's gRPC port; several are tried in turn
    #[arg(required = true, value_name = "ENDPOINT", value_delimiter = ',')]
    endpoints: Vec<String>,
    /// Name to save the cluster under
    #[arg(long, default_value = "default")]
    name: TokenName,
    /// Read the token from this file; `-` reads standard input
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

/// Arguments of `quorate logout`.
#[derive(Debug, Clone, clap::Args)]
pub struct LogoutArgs {
    /// Name that the cluster was saved under
    #[arg(default_value = "default")]
    name: TokenName,
}

/// Verifies a token with the cluster, and saves it.
pub fn log_in(args: LoginArgs, output: OutputFormat) -> Result<(), ApiError> {
    let failed = |error: anyhow::Error| ApiError::from_error(&error);
    let usage = |error: anyhow::Error| ApiError::usage(format!("{error:#}"), "");
    let file = args.token_file.as_deref().unwrap_or(Path::new("-"));
    if file.as_os_str() == "-" && std::io::stdin().is_terminal() {
        print_progress("paste what `quorate token create` printed, then press Enter:");
    }
    let token = read_token(file).map_err(usage)?;
    let known = KnownCluster { endpoints: args.endpoints, token };
    let mut client = ApiClient::new(known.endpoints.clone(), Some(known.token.clone()))?;
    let caller = block_on(async {
        let caller = write_call!(client, AccessServiceClient::get_caller, GetCallerRequest {})?;
        let login = cluster_file(&args.name).map_err(failed)?;
        known.save(&login).map_err(failed)?;
        forget_addresses(&login);
        learn_addresses(&mut client, &known.token).await;
        Ok(caller)
    })?;
    if output == OutputFormat::Json {
        return print_json(&json!({
            "name": args.name, "cluster": caller.cluster_name, "token": caller.token, "role": caller.role,
            "ends_at": (caller.ends_at_ms > 0).then_some(caller.ends_at_ms),
        }));
    }
    let until = match caller.ends_at_ms {
        0 => String::new(),
        at => format!(", until {}", format_time(at)),
    };
    let by = if caller.token.is_empty() { String::new() } else { format!(" by token {}", caller.token) };
    print(&format!("logged in to {}{by} with the role {}{until}\n", caller.cluster_name, caller.role))
}

/// Fetches the nodes, which saves their addresses. The login is valid without them.
async fn learn_addresses(client: &mut ApiClient, token: &str) {
    if !is_token(token) {
        print_note(
            "note: only a login with a token from `quorate token create` learns the other nodes' addresses",
        );
    } else if let Err(error) = fetch_local_table(client, ViewTable::Nodes).await {
        print_note(&format!("note: the other nodes' addresses are not known yet: {}", error.message));
    }
}

/// Removes a saved token from this host. The token stays valid until it expires or is revoked.
pub fn log_out(args: &LogoutArgs, output: OutputFormat) -> Result<(), ApiError> {
    let file = cluster_file(&args.name).map_err(|error| ApiError::from_error(&error))?;
    match fs::remove_file(&file) {
        Ok(()) => forget_addresses(&file),
        Err(error) if error.kind() == ErrorKind::NotFound => return Err(unknown_cluster_error(&args.name)),
        Err(error) => return Err(ApiError::from_error(&error.into())),
    }
    match output {
        OutputFormat::Json => print_json(&json!({"name": args.name})),
        OutputFormat::Table => print(&format!("{} is forgotten here\n", args.name)),
    }
}
