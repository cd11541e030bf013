//! The keys of gossip. A key travels in a file and is named by its id, so that it never stands on a command line.

use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Subcommand;
use quorate_gossip::{GossipKey, KeyId, Keyring};
use serde_json::json;

use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto::gossip_service_client::GossipServiceClient;
use crate::api::proto::{ChangeKeysRequest, ListKeysRequest};
use crate::cli::actions::write_call;
use crate::cli::client::ApiClient;
use crate::cli::table::TextTable;
use crate::file_modes::OWNER_FILE;
use crate::output_format::{OutputFormat, print, print_json};

pub(super) const EXAMPLES: &str = "Examples:
  quorate gossip key new next.key          prints its id
  quorate gossip key install next.key
  quorate gossip key use 1f0c77ab
  quorate gossip key remove 9e02d4c1       refused while a member that is away still needs it

The keys of nodes follow from the cluster's secret: see `quorate secret change`.";

const MAX_KEY_FILE_BYTES: u64 = 4_096;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum KeyCommand {
    /// Write a new key to a file that only this account can read
    New {
        /// It must not exist yet
        file: PathBuf,
    },
    /// Have all members take this key as well
    Install {
        /// The file with the key
        file: PathBuf,
    },
    /// Have all members seal with this key
    Use {
        /// As `list` shows it
        id: KeyId,
    },
    /// Have all members drop this key
    Remove {
        /// As `list` shows it
        id: KeyId,
    },
    /// Which members have which key
    List,
}

pub(super) fn make_key(file: &Path, output: OutputFormat) -> Result<(), ApiError> {
    let write = || {
        let key = GossipKey::generate()?;
        writeln!(
            OpenOptions::new().write(true).create_new(true).mode(OWNER_FILE).open(file)?,
            "{}",
            key.to_base64()
        )?;
        std::io::Result::Ok(key.id().to_string())
    };
    let id = write().with_context(|| format!("cannot make {}", file.display()));
    let id = id.map_err(|error| ApiError::from_error(&error))?;
    match output {
        OutputFormat::Json => print_json(&json!({ "id": id })),
        OutputFormat::Table => print(&format!("{id}\n")),
    }
}

/// Whoever knows a key can have handlers run, so nobody else may read or have written the file.
pub(super) fn read_keyring(path: &Path) -> Result<Keyring, ApiError> {
    let read = || {
        let (file, mut text) = (File::open(path)?, String::new());
        let about = file.metadata()?;
        ensure!(about.mode() & 0o077 == 0, "others can read or change it; chmod 600 it");
        ensure!(
            [0, rustix::process::geteuid().as_raw()].contains(&about.uid()),
            "it belongs to another account"
        );
        file.take(MAX_KEY_FILE_BYTES).read_to_string(&mut text)?;
        Ok(text.parse()?)
    };
    read().map_err(|error: anyhow::Error| {
        ApiError::new(
            ErrorCode::Usage,
            format!("{}: {error:#}", path.display()),
            "`quorate gossip key new FILE` makes a key",
        )
    })
}

pub(super) async fn run_key_command(
    client: &mut ApiClient,
    output: OutputFormat,
    command: KeyCommand,
) -> Result<(), ApiError> {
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
    if output == OutputFormat::Json {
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
