//! Manages gossip keys. A key is passed in a file and referred to by its id, so that it never appears on a command
//! line.

use std::fs::OpenOptions;
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Subcommand;
use quorate_cli::client::{ApiClient, write_call};
use quorate_cli::output_format::{OutputFormat, print, print_json, report_written};
use quorate_cli::table::TextTable;
use quorate_gossip::{GossipKey, KeyId, Keyring};
use quorate_host::file_modes::OWNER_FILE;
use quorate_host::standard_streams::{describe_input, is_standard_stream, open_input, open_standard_output};
use quorate_proto::error::ApiError;
use quorate_proto::gossip_service_client::GossipServiceClient;
use quorate_proto::{ChangeKeysRequest, ListKeysRequest};
use serde_json::json;

pub(super) const EXAMPLES: &str = "Examples:
  quorate gossip key new next.key          prints its id
  quorate gossip key install next.key
  quorate gossip key use 1f0c77ab
  quorate gossip key remove 9e02d4c1       fails while an offline member still needs the key

Cluster nodes derive their gossip keys from the cluster's secret. To rotate those keys, use
`quorate secret change`.";

const MAX_KEY_FILE_BYTES: u64 = 4_096;

#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Write a new key to a file that only this account can read
    New {
        /// The file to create, which must not exist yet; `-` writes to stdout
        file: PathBuf,
    },
    /// Install a key on all members, in addition to their current keys
    Install {
        /// The file with the key; `-` reads stdin
        file: PathBuf,
    },
    /// Make all members encrypt with this key
    Use {
        /// The key's id, as shown by `list`
        id: KeyId,
    },
    /// Remove this key from all members
    Remove {
        /// The key's id, as shown by `list`
        id: KeyId,
    },
    /// List the keys and the members that have them
    List,
}

pub(super) fn make_key(file: &Path, output: OutputFormat) -> Result<(), ApiError> {
    let write = || {
        let key = GossipKey::generate()?;
        let mut out = match is_standard_stream(file) {
            true => open_standard_output()?,
            false => OpenOptions::new().write(true).create_new(true).mode(OWNER_FILE).open(file)?,
        };
        writeln!(out, "{}", key.to_base64())?;
        std::io::Result::Ok(key.id().to_string())
    };
    let id = write().with_context(|| format!("cannot make {}", file.display()));
    let id = id.map_err(|error| ApiError::from_error(&error))?;
    report_written(file, output, &json!({ "id": id }), &format!("{id}\n"))
}

/// Reads a keyring. Anyone who knows a key can trigger handlers, so the file must be private and owned by root or this
/// account.
pub(super) fn read_keyring(path: &Path) -> Result<Keyring, ApiError> {
    let read = || {
        let file = open_input(path)?;
        let mut text = String::new();
        let metadata = file.metadata()?;
        // The mode and owner of a pipe say nothing about who can read it.
        if metadata.is_file() || !is_standard_stream(path) {
            ensure!(metadata.mode() & 0o077 == 0, "others can read or change it; chmod 600 it");
            ensure!(
                [0, rustix::process::geteuid().as_raw()].contains(&metadata.uid()),
                "it belongs to another account"
            );
        }
        file.take(MAX_KEY_FILE_BYTES).read_to_string(&mut text)?;
        Ok(text.parse()?)
    };
    read().map_err(|error: anyhow::Error| {
        ApiError::usage(
            format!("{}: {error:#}", describe_input(path)),
            "`quorate gossip key new FILE` makes a key",
        )
    })
}

pub(super) async fn run_key_command(client: &mut ApiClient, command: KeyCommand) -> Result<(), ApiError> {
    let change = match command {
        KeyCommand::Install { file } => {
            read_keyring(&file)?.keys().next().map(|key| ("install", key.to_base64()))
        }
        KeyCommand::Use { id } => Some(("use", id.to_string())),
        KeyCommand::Remove { id } => Some(("remove", id.to_string())),
        KeyCommand::List | KeyCommand::New { .. } => None,
    };
    let keys = match change.map(|(action, key)| ChangeKeysRequest { action: action.to_owned(), key }) {
        Some(request) => write_call!(client, GossipServiceClient::change_keys, request)?,
        None => write_call!(client, GossipServiceClient::list_keys, ListKeysRequest {})?,
    };
    if client.output == OutputFormat::Json {
        return print_json(&json!({ "items": keys.items }));
    }
    let mut table = TextTable::new(["KEY", "INSTALLED ON", "USED BY", "MISSING ON"]);
    for key in keys.items {
        let members = key.installed_on.len() + key.missing_on.len();
        let [installed, used] =
            [key.installed_on, key.used_by].map(|names| format!("{} of {members}", names.len()));
        table.add_row([key.id, installed, used, key.missing_on.join(",")]);
    }
    print(&table.render("no keys"))
}
