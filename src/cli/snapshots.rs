//! `quorate snapshot save`, and the arguments of the commands that recover a cluster.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_history::snapshot_extras::SnapshotExtras;
use quorate_history::snapshot_file::{SnapshotHeader, SnapshotWriter};
use quorate_host::standard_streams::is_standard_stream;
use quorate_model::ids::{NodeId, TokenName};
use quorate_proto as proto;
use quorate_proto::cluster_service_client::ClusterServiceClient;
use quorate_proto::error::ApiError;
use serde_json::json;

use crate::client::{ApiClient, write_call};
use crate::output_format::{open_binary_output, report_written};

/// The subcommands of `quorate snapshot`.
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  quorate snapshot save before-upgrade.snapshot
  quorate snapshot restore before-upgrade.snapshot --config n1.yaml")]
pub enum SnapshotCommand {
    /// Save the cluster's current state, artifacts and keys to a file
    Save(SaveArgs),
    /// Check that a snapshot can be restored, and list anything missing from it
    Verify(SnapshotInput),
    /// Restore a snapshot as a new cluster of one node; the other nodes must rejoin
    Restore(RestoreArgs),
}

/// Arguments of `quorate snapshot save`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate snapshot save /backup/$(date +%F).snapshot
  quorate snapshot save - | age -r \"$RECIPIENT\" >nightly.snapshot.age

Protect the file like the cluster's secret: anyone who has it can read the key-value store and all
secret configurations, and can impersonate a node to clients. The file is readable only by its
owner. It does not contain the services' state folders.")]
pub struct SaveArgs {
    /// File to write, or `-` for stdout; an existing file is never overwritten
    file: PathBuf,
    /// Exclude the artifacts
    #[arg(long)]
    no_artifacts: bool,
    /// Exclude the encryption key for secrets and the CA's key; secrets and tokens then cannot be restored
    #[arg(long)]
    no_keys: bool,
}

/// The snapshot that `verify` and `restore` read.
#[derive(Debug, Args)]
pub struct SnapshotInput {
    /// A backup, or a file from `quorate snapshot save`; `-` reads stdin
    pub file: PathBuf,
    /// Extra folder to search for artifacts and keys, such as a backup's `@artifacts` or a copy of DATA_DIR/chunks
    #[arg(long, value_name = "DIR")]
    pub artifacts: Option<PathBuf>,
    /// Do not read the snapshot's artifacts
    #[arg(long, conflicts_with = "artifacts")]
    pub no_artifacts: bool,
}

/// Arguments of `quorate snapshot restore`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate snapshot restore nightly.snapshot --config n1.yaml
      preview the snapshot's contents and what would be lost
  quorate snapshot restore nightly.snapshot --config n1.yaml --confirm prod --reason 'ticket 4711: all disks lost'
      restore; then start this node and rejoin the other nodes

On a new host, `quorate init --name NAME` makes the file and the unit; choose a name that the old
cluster did not have, and stop that node again before the restore.

Stop every node of the old cluster first. The node's data_dir does not have to be empty: the old
Raft log is kept beside the new one. Plan for an outage: most instances stop when the lease of their
stopped node expires. No exclusive instance will start until every node in the snapshot has rejoined,
has been fenced, or has been declared dead with `quorate attest`.")]
pub struct RestoreArgs {
    /// The snapshot.
    #[command(flatten)]
    pub input: SnapshotInput,
    /// Configuration file of the first node, or `-` for stdin; --data-dir overrides its data_dir
    #[arg(long, short, value_name = "FILE")]
    pub config: PathBuf,
    /// Do not restore these tokens, such as ones that were revoked after the snapshot was saved
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    pub drop_token: Vec<TokenName>,
    /// Discard all tokens and create a new CA; use this if the snapshot or the old secret has leaked
    #[arg(long, conflicts_with = "drop_token")]
    pub no_tokens: bool,
    /// The operator's confirmation.
    #[command(flatten)]
    pub sure: ConfirmArgs,
}

/// Arguments of `quorate raft recover`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate raft recover --survivors n1,n2
      preview each survivor's log position and the possible data loss
  quorate raft recover --survivors n1,n2 --confirm prod --reason 'rack 3 burnt'
      recover; the other survivors follow automatically

Use this command only if a majority of the voters is permanently lost. Run it on the host of the
survivor with the longest log, while the other survivors are running. The node on that host may be
running or stopped, and does not have to be a voter. Nodes that are not listed in --survivors will
be rejected until they rejoin.")]
pub struct RecoverArgs {
    /// The surviving nodes, including this one
    #[arg(long, required = true, value_name = "NODE,..", value_delimiter = ',')]
    pub survivors: Vec<NodeId>,
    /// The operator's confirmation.
    #[command(flatten)]
    pub sure: ConfirmArgs,
}

/// The confirmation that a recovery requires.
#[derive(Debug, Args)]
pub struct ConfirmArgs {
    /// Confirm with the cluster's name; without it, the command only shows what it would do
    #[arg(long, value_name = "CLUSTER", requires = "reason")]
    confirm: Option<String>,
    /// Reason, for the audit trail
    #[arg(long)]
    reason: Option<String>,
}

impl ConfirmArgs {
    /// Returns the operator's reason if the cluster's name was confirmed, or `None` without `--confirm`.
    pub fn check_confirmation(&self, cluster: &str) -> Result<Option<&str>, ApiError> {
        let Some(typed) = &self.confirm else { return Ok(None) };
        if typed != cluster {
            return Err(rejection_error(
                format!("this cluster is called {cluster:?}, not {typed:?}; nothing was changed"),
                format!("if it is the one you mean: --confirm {cluster}"),
            ));
        }
        let reason = self.reason.as_deref().unwrap_or_default().trim();
        if reason.is_empty() {
            return Err(ApiError::usage(
                "a recovery needs a reason; nothing was changed",
                "say why with --reason: it is kept in the audit trail",
            ));
        }
        Ok(Some(reason))
    }
}

/// Creates an error with the code `rejected`.
pub fn rejection_error(message: impl Into<String>, remedy: impl Into<String>) -> ApiError {
    ApiError::rejected(message, remedy)
}

/// Converts an error into a rejection which says that nothing was changed.
pub fn unchanged_error(error: &anyhow::Error) -> ApiError {
    rejection_error(format!("{error:#}; nothing was changed"), "")
}

/// Downloads a snapshot from the cluster into a new file, or to stdout.
pub async fn save_snapshot(client: &mut ApiClient, args: &SaveArgs) -> Result<(), ApiError> {
    let file = &args.file;
    let stdout = open_binary_output(file)?;
    let request = proto::SaveSnapshotRequest {
        with_keys: !args.no_keys,
        with_artifacts: !args.no_artifacts,
        with_missing: true,
    };
    let mut parts = write_call!(client, ClusterServiceClient::save_snapshot, request)?;
    let to_api_error = |error: anyhow::Error| ApiError::from_error(&error);
    let first = parts.message().await.map_err(|status| ApiError::from_status(&status))?;
    let first = first.ok_or_else(|| to_api_error(anyhow::anyhow!("the node sent no snapshot")))?;
    let header: SnapshotHeader =
        serde_json::from_slice(&first.header).map_err(|error| to_api_error(error.into()))?;
    let (extras, mut missing) = match first.extras.is_empty() {
        true => {
            let why =
                format!("any artifacts, the key of secrets and tokens, until {} is upgraded", header.node);
            (SnapshotExtras::default(), vec![why])
        }
        false => {
            (serde_json::from_slice(&first.extras).map_err(|error| to_api_error(error.into()))?, Vec::new())
        }
    };
    let draft = match stdout {
        Some(stdout) => SnapshotWriter::to_stream(stdout, header, extras),
        None => SnapshotWriter::create(file, header, extras),
    };
    let mut draft = draft.map_err(|error| unchanged_error(&error))?;
    while let Some(part) = parts.message().await.map_err(|status| ApiError::from_status(&status))? {
        missing.extend(part.missing);
        // A slow reader of stdout must not keep this thread from answering the connection's pings.
        let write = tokio::task::spawn_blocking(move || {
            let written =
                if part.chunk.is_empty() { draft.write(&part.body) } else { draft.attach_chunk(&part.chunk) };
            written.map(|()| draft)
        });
        draft = write.await.map_err(|error| to_api_error(error.into()))?.map_err(to_api_error)?;
    }
    let header = draft.finish().map_err(to_api_error)?;
    let place =
        if is_standard_stream(file) { "standard output".to_owned() } else { file.display().to_string() };
    let text = format!("saved {} to {place}\n{}", describe_snapshot(&header), list_missing(&missing));
    report_written(
        file,
        client.output,
        &json!({ "file": file, "snapshot": header, "missing": missing }),
        &text,
    )
}

/// Lists what a restore will not bring back; empty if nothing is missing.
pub fn list_missing(missing: &[String]) -> String {
    let heading = (!missing.is_empty()).then(|| "a restore from it will not bring back:\n".to_owned());
    heading.into_iter().chain(missing.iter().map(|what| format!("  - {what}\n"))).collect()
}

/// Describes a snapshot in one line.
pub fn describe_snapshot(header: &SnapshotHeader) -> String {
    format!(
        "revision {} of cluster {} (epoch {}, {} bytes, sha256 {})",
        header.revision, header.name, header.epoch, header.bytes, header.sha256
    )
}

#[cfg(test)]
mod tests {
    use quorate_proto::error::ErrorCode;

    use super::*;

    fn sure(confirm: Option<&str>, reason: Option<&str>) -> ConfirmArgs {
        ConfirmArgs { confirm: confirm.map(str::to_owned), reason: reason.map(str::to_owned) }
    }

    #[test]
    fn nothing_is_done_without_the_clusters_name_and_a_reason() {
        assert_eq!(sure(None, Some("why")).check_confirmation("prod").unwrap(), None);
        assert_eq!(sure(Some("prod"), Some(" why ")).check_confirmation("prod").unwrap(), Some("why"));
        assert_eq!(
            sure(Some("Prod"), Some("why")).check_confirmation("prod").unwrap_err().code,
            ErrorCode::Rejected
        );
        assert_eq!(
            sure(Some("prod"), Some(" ")).check_confirmation("prod").unwrap_err().code,
            ErrorCode::Usage
        );
    }
}
