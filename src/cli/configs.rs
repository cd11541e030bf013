//! Configurations and secrets.

use std::io::Read;
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Subcommand;
use quorate_core::asset::MAX_CONFIG_BYTES;
use serde_json::json;

use super::actions::{report_write, write_call};
use super::artifacts::format_size;
use super::client::ApiClient;
use super::deploy::report_deploy;
use super::dry_run::print_plan;
use super::table::{TextTable, format_time};
use super::terminal::UntrustedOutput;
use super::wait::WaitArgs;
use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto::config_service_client::ConfigServiceClient;
use crate::api::proto::{
    ConfigName, DeleteConfigRequest, DiffConfigRequest, GetConfigRequest, PutConfigRequest,
    RollBackConfigRequest,
};
use crate::output_format::{OutputFormat, print, print_json};

pub(super) const EXAMPLES: &str = "Examples:
  quorate config put shop.yaml -f shop.yaml --dry-run    what changes, and what would restart
  quorate config put passwords -f .env --secret
  quorate config rollback shop.yaml --wait";

#[derive(Debug, Subcommand)]
pub(super) enum ConfigCommand {
    /// Store a new version; the services that follow it take it
    #[command(alias = "set")]
    Put {
        /// Its name
        name: String,
        /// What it is to hold, byte for byte; - reads standard input
        #[arg(short, long)]
        file: PathBuf,
        /// Seal it and all later versions; only instances get to read them
        #[arg(long)]
        secret: bool,
        /// Let no service take it before its next deploy
        #[arg(long)]
        hold: bool,
        /// Only if this is the newest version
        #[arg(long, value_name = "VERSION")]
        replaces: Option<u64>,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// What it holds
    Get {
        /// Its name
        name: String,
        /// The newest by default
        #[arg(id = "VERSION")]
        version: Option<u64>,
    },
    /// What changed between two versions
    Diff {
        /// Its name
        name: String,
        /// By default the one before the other
        from: Option<u64>,
        /// The newest by default
        to: Option<u64>,
    },
    /// Put what an earlier version held
    Rollback {
        /// Its name
        name: String,
        /// By default the one before the newest
        #[arg(long, value_name = "VERSION")]
        to: Option<u64>,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Forget every version
    Delete {
        /// Its name
        name: String,
    },
    /// As `quorate configs`
    #[command(aliases = ["ls", "versions"])]
    List {
        /// The versions of this one
        name: Option<String>,
    },
}

impl ConfigCommand {
    pub(super) fn has_plan(&self) -> bool {
        matches!(self, Self::Put { .. } | Self::Rollback { .. })
    }
}

/// One byte more than is taken, so that the node says so.
fn read_body(file: &Path) -> Result<Vec<u8>, ApiError> {
    let (mut bytes, most) = (Vec::new(), MAX_CONFIG_BYTES as u64 + 1);
    let is_piped = file.as_os_str() == "-";
    let read = if is_piped {
        std::io::stdin().take(most).read_to_end(&mut bytes)
    } else {
        std::fs::File::open(file).and_then(|file| file.take(most).read_to_end(&mut bytes))
    };
    match read {
        Err(error) => {
            Err(ApiError::new(ErrorCode::Usage, format!("{} cannot be read: {error}", file.display()), ""))
        }
        // Most likely the command before it in the pipe has failed.
        Ok(0) if is_piped => Err(ApiError::new(
            ErrorCode::Usage,
            "nothing came on standard input",
            "to put nothing, write -f /dev/null",
        )),
        Ok(_) => Ok(bytes),
    }
}

fn print_untrusted(bytes: &[u8]) -> Result<(), ApiError> {
    let mut out = UntrustedOutput::to_stdout();
    out.write(bytes)?;
    out.finish()
}

pub(super) async fn run_config_command(
    client: &mut ApiClient,
    output: OutputFormat,
    command: ConfigCommand,
    is_dry_run: bool,
) -> Result<(), ApiError> {
    let options = Some(client.write_options());
    let (what, answer, mut wait) = match command {
        ConfigCommand::Put { name, file, secret, hold, replaces, wait } => {
            let request = PutConfigRequest {
                config: name.clone(),
                options,
                value: read_body(&file)?.into(),
                secret,
                hold,
                replaces,
            };
            if is_dry_run {
                return print_plan(
                    output,
                    &write_call!(client, ConfigServiceClient::plan_config, request)?,
                    None,
                );
            }
            (format!("put {name}"), write_call!(client, ConfigServiceClient::put_config, request)?, wait)
        }
        ConfigCommand::Rollback { name, to, wait } => {
            let request = RollBackConfigRequest { config: name.clone(), options, to: to.unwrap_or(0) };
            if is_dry_run {
                return print_plan(
                    output,
                    &write_call!(client, ConfigServiceClient::plan_config_rollback, request)?,
                    None,
                );
            }
            (
                format!("rolled back {name}"),
                write_call!(client, ConfigServiceClient::roll_back_config, request)?,
                wait,
            )
        }
        ConfigCommand::Get { name, version } => {
            let found = write_call!(
                client,
                ConfigServiceClient::get_config,
                GetConfigRequest { config: name, version: version.unwrap_or(0) }
            )?;
            return match output {
                OutputFormat::Json => print_json(
                    &json!({"version": found.version, "value": BASE64_STANDARD.encode(&found.value)}),
                ),
                OutputFormat::Table => print_untrusted(&found.value),
            };
        }
        ConfigCommand::Diff { name, from, to } => {
            let diff = write_call!(
                client,
                ConfigServiceClient::diff_config,
                DiffConfigRequest { config: name, from: from.unwrap_or(0), to: to.unwrap_or(0) }
            )?
            .diff;
            return if output == OutputFormat::Json {
                print_json(&json!({"diff": diff}))
            } else {
                print_untrusted(diff.as_bytes())
            };
        }
        ConfigCommand::Delete { name } => {
            let answer = write_call!(
                client,
                ConfigServiceClient::delete_config,
                DeleteConfigRequest { config: name.clone(), options }
            )?;
            return report_write(client, output, &format!("deleted {name}"), answer, None).await;
        }
        ConfigCommand::List { name } => return list_configs(client, output, name).await,
    };
    let services: Vec<String> = answer.services.iter().map(|service| service.name.clone()).collect();
    wait.wait &= !services.is_empty();
    report_deploy(client, output, &what, services, answer, &wait).await
}

pub(super) async fn list_configs(
    client: &mut ApiClient,
    output: OutputFormat,
    name: Option<String>,
) -> Result<(), ApiError> {
    let items = write_call!(
        client,
        ConfigServiceClient::list_configs,
        ConfigName { config: name.unwrap_or_default() }
    )?
    .items;
    if output == OutputFormat::Json {
        return print_json(&json!({"items": items}));
    }
    let mut table = TextTable::new(["CONFIG", "VERSION", "SIZE", "PUT", "BY", "USED BY"]);
    for it in items {
        let size = if it.secret { "secret".to_owned() } else { format_size(it.bytes) };
        table.add_row([
            it.name,
            it.version.to_string(),
            size,
            format_time(it.at_ms),
            it.by,
            it.used_by.join(", "),
        ]);
    }
    print(&table.render("no configurations: quorate config put NAME -f FILE"))
}
