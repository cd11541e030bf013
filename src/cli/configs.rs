//! Configurations and secrets.

use std::io::Read;
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Subcommand;
use quorate_assets::archive::pack_small_folder;
use quorate_import::{InputFile, review_stored_variables};
use quorate_model::asset::MAX_CONFIG_BYTES;
use quorate_model::document::decode_text;
use quorate_proto::config_service_client::ConfigServiceClient;
use quorate_proto::error::ApiError;
use quorate_proto::{
    ConfigName, DeleteConfigRequest, DiffConfigRequest, GetConfigRequest, PutConfigRequest,
    RollBackConfigRequest, ViewTable,
};
use quorate_state::plan_report::format_bytes;
use serde_json::json;

use crate::certificate_bundle::{BundleFault, find_bundle_fault};
use crate::client::{ApiClient, write_call};
use crate::fetch::fetch_local_table;
use crate::output_format::{OutputFormat, print, print_json, print_note};
use crate::report::{print_plan, report_deploy, report_write};
use crate::table::{TextTable, format_time};
use crate::terminal::UntrustedOutput;
use crate::variables::{VariableArgs, change_variable, list_variables};
use crate::wait::WaitArgs;

pub(super) const EXAMPLES: &str = "Examples:
  quorate config put shop.yaml -f shop.yaml --dry-run    preview changes and restarts
  quorate config put passwords -f .env --secret
  quorate config rollback shop.yaml --wait
  quorate config set-var shop API_KEY --wait             set a variable to the value on standard input";

#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Store a new version, and roll it out to the services that follow this configuration
    #[command(alias = "set")]
    Put {
        /// Name of the configuration
        name: String,
        /// File with the content, stored byte for byte, or a small folder; - reads standard input
        #[arg(short, long)]
        file: PathBuf,
        /// Encrypt this and all later versions; `config get` does not print them
        #[arg(long)]
        secret: bool,
        /// Store the configuration without rolling it out; services get it at their next deploy
        #[arg(long)]
        hold: bool,
        /// Fail unless this version is currently the newest
        #[arg(long, value_name = "VERSION")]
        replaces: Option<u64>,
        /// Store a front's certificate even if it has expired or its key does not match
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Print the content of a configuration
    Get {
        /// Name of the configuration
        name: String,
        /// Version number; by default the newest
        #[arg(id = "VERSION")]
        version: Option<u64>,
    },
    /// Show the differences between two versions
    Diff {
        /// Name of the configuration
        name: String,
        /// Older version; by default the one before TO
        from: Option<u64>,
        /// Version number; by default the newest
        to: Option<u64>,
    },
    /// Store the content of an earlier version as a new version
    Rollback {
        /// Name of the configuration
        name: String,
        /// Version to restore; by default the one before the newest
        #[arg(long, value_name = "VERSION")]
        to: Option<u64>,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Delete a configuration with all its versions
    Delete {
        /// Name of the configuration
        name: String,
    },
    /// List configurations, like `quorate configs`
    #[command(aliases = ["ls", "versions"])]
    List {
        /// List the versions of this configuration
        name: Option<String>,
    },
    /// List the names of a Compose project's variables
    Vars {
        /// Name of the Compose project
        project: String,
    },
    /// Set a variable of a Compose project to the value on standard input, and release the running code with it
    SetVar(VariableArgs),
    /// Remove a variable of a Compose project, and release the running code without it
    UnsetVar(VariableArgs),
}

impl ConfigCommand {
    pub(super) fn has_plan(&self) -> bool {
        matches!(self, Self::Put { .. } | Self::Rollback { .. } | Self::SetVar(_) | Self::UnsetVar(_))
    }
}

/// Reads up to one byte more than the limit, so that the node rejects content that is too large.
fn read_body(file: &Path) -> Result<Vec<u8>, ApiError> {
    if file.is_dir() {
        return pack_small_folder(file).map_err(|error| {
            let message = format!("the folder {} cannot be stored: {error:#}", file.display());
            ApiError::usage(message, "name one of its files, or publish it as an artifact")
        });
    }
    let mut bytes = Vec::new();
    let limit = MAX_CONFIG_BYTES as u64 + 1;
    let is_piped = file.as_os_str() == "-";
    let source = quorate_host::standard_streams::open_input(file);
    let read = source.and_then(|source| source.take(limit).read_to_end(&mut bytes));
    match read {
        Err(error) => Err(ApiError::usage(format!("{} cannot be read: {error}", file.display()), "")),
        // The previous command in the pipeline has probably failed.
        Ok(0) if is_piped => Err(ApiError::usage(
            "standard input was empty",
            "to store an empty configuration, use -f /dev/null",
        )),
        Ok(_) => Ok(bytes),
    }
}

/// True if a front of `quorate recipe caddy --certificate SECRET` serves this configuration.
async fn is_served_by_front(client: &mut ApiClient, name: &str) -> bool {
    // A caller may be allowed to store a configuration without being allowed to see the services.
    let Ok(fetched) = fetch_local_table(client, ViewTable::Services).await else { return false };
    let path = format!("own/{name}.pem");
    let mut fronts = fetched.view.list_specs().filter(|spec| spec.health.certificate_port.is_some());
    fronts.any(|spec| spec.assets.configs.iter().any(|config| config.path.as_ref() == Some(&path)))
}

async fn refuse_bad_certificate(client: &mut ApiClient, name: &str, body: &[u8]) -> Result<(), ApiError> {
    let Some(fault) = find_bundle_fault(body) else { return Ok(()) };
    if !is_served_by_front(client, name).await {
        // Another program may want just such a file, for example to read old messages.
        if fault != BundleFault::Incomplete && client.output == OutputFormat::Table {
            print_note(&format!("in {name}, {}", fault.describe()));
        }
        return Ok(());
    }
    Err(ApiError::usage(
        format!("{name} was not stored: {}", fault.describe()),
        "correct the file, or add --force to store it anyway",
    ))
}

/// Says what a deploy makes of `PROJECT.env`. The node reports on a file that services use directly.
async fn note_on_project_variables(client: &mut ApiClient, name: &str, body: &[u8]) -> Vec<String> {
    let (Some(project), Ok(text)) = (name.strip_suffix(".env"), decode_text(body)) else { return Vec::new() };
    if let Ok(fetched) = fetch_local_table(client, ViewTable::Services).await
        && fetched
            .view
            .list_specs()
            .any(|spec| spec.assets.stored_configs().any(|it| it.name.as_str() == name))
    {
        return Vec::new();
    }
    let remarks = review_stored_variables(&InputFile { path: name.to_owned(), text: text.into_owned() });
    let mut notes = vec![format!(
        "a Compose project named {project} gets these variables at its next deploy from an archive"
    )];
    notes.extend(remarks.iter().map(|remark| format!("for that project, {remark}")));
    notes
}

fn print_untrusted(bytes: &[u8]) -> Result<(), ApiError> {
    let mut out = UntrustedOutput::to_stdout();
    out.write(bytes)?;
    out.finish()
}

pub(super) async fn run_config_command(
    client: &mut ApiClient,
    command: ConfigCommand,
    is_dry_run: bool,
) -> Result<(), ApiError> {
    let output = client.output;
    let options = Some(client.write_options());
    let (what, answer, mut wait) = match command {
        ConfigCommand::Put { name, file, secret, hold, replaces, force, wait } => {
            let body = read_body(&file)?;
            if !force {
                refuse_bad_certificate(client, &name, &body).await?;
            }
            let notes = note_on_project_variables(client, &name, &body).await;
            let request = PutConfigRequest {
                config: name.clone(),
                options,
                value: body.into(),
                secret,
                hold,
                replaces,
            };
            if is_dry_run {
                let mut plan = write_call!(client, ConfigServiceClient::plan_config, request)?;
                plan.notes.extend(notes);
                return print_plan(output, &plan, None);
            }
            let mut answer = write_call!(client, ConfigServiceClient::put_config, request)?;
            answer.notes.extend(notes);
            (format!("put {name}"), answer, wait)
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
                GetConfigRequest { config: name, version: version.unwrap_or(0), project_variables: false }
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
            return report_write(client, &format!("deleted {name}"), answer, None).await;
        }
        ConfigCommand::List { name } => return list_configs(client, name).await,
        ConfigCommand::Vars { project } => return list_variables(client, &project).await,
        ConfigCommand::SetVar(args) => {
            return Box::pin(change_variable(client, args, true, is_dry_run)).await;
        }
        ConfigCommand::UnsetVar(args) => {
            return Box::pin(change_variable(client, args, false, is_dry_run)).await;
        }
    };
    let services: Vec<String> = answer.services.iter().map(|service| service.name.clone()).collect();
    wait.wait &= !services.is_empty();
    report_deploy(client, &what, services, answer, &wait).await
}

pub(super) async fn list_configs(client: &mut ApiClient, name: Option<String>) -> Result<(), ApiError> {
    let items = write_call!(
        client,
        ConfigServiceClient::list_configs,
        ConfigName { config: name.unwrap_or_default() }
    )?
    .items;
    if client.output == OutputFormat::Json {
        return print_json(&json!({"items": items}));
    }
    let mut table = TextTable::new(["CONFIG", "VERSION", "SIZE", "PUT", "BY", "USED BY"]);
    for it in items {
        let size = if it.secret { "secret".to_owned() } else { format_bytes(it.bytes) };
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
