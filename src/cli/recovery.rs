//! Disaster recovery: a snapshot saved and restored, and going on without a lost majority. What destroys data is shown
//! first, and done only if the cluster's name was typed and a reason given.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_core::command::Actor;
use quorate_core::ids::{Epoch, NodeId, Revision};
use quorate_core::state::REJOIN_REMEDY;
use serde_json::{Value, json};

use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto;
use crate::api::proto::cluster_service_client::ClusterServiceClient;
use crate::cli::GlobalArgs;
use crate::cli::client::{ApiClient, user_name};
use crate::cli::recovery_losses::{UNKNOWN_NODES_WARNING, awaited_nodes, describe_losses, lost_instances};
use crate::cli::table::format_time;
use crate::host;
use crate::local_discovery::default_data_dir;
use crate::node::recovery::offline_recovery;
use crate::node::recovery::offline_recovery::{Recovered, StoppedNode};
use crate::output_format::{OutputFormat, print, print_json};
use crate::raft::offline_recovery::LogPosition;
use crate::snapshot_file::{self, SnapshotHeader, SnapshotWriter};

/// The step before every recovery: see [`UNKNOWN_NODES_WARNING`].
const SWITCH_OFF_STEP: &str = "switch off the host of any node that is not named above";

/// The last step of every recovery.
const NEXT_EVIDENCE_STEP: &str = "see what is still waited for: quorate why cluster; for a node that is gone for good: \
                                quorate attest NODE --dead --reason WHY";

/// How long a survivor may still report a leader.
const LEADER_EXPIRY: Duration = Duration::from_secs(10);
/// Between two questions.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  quorate snapshot save before-upgrade.snapshot
  quorate snapshot restore before-upgrade.snapshot --config n1.yaml")]
pub(super) enum SnapshotCommand {
    /// Save the whole State, as of now, to a file
    #[command(after_help = "Examples:
  quorate snapshot save /backup/$(date +%F).snapshot
  quorate snapshot save nightly.snapshot -o json

The file holds every key and value of the key-value store: it is made for its owner alone. It holds no secret
of the cluster and nothing of the services' own state folders.")]
    Save {
        /// Where to save it; a file that exists already is not touched
        file: PathBuf,
    },
    /// Restore a saved State into a folder that is thrown away, to see that it can be
    Verify {
        /// A backup, or what `quorate snapshot save` made
        file: PathBuf,
    },
    /// Make a new cluster of one voter from a saved State, in a higher epoch
    Restore(RestoreArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate snapshot restore nightly.snapshot --config n1.yaml
      shows what is in it and what would be gone
  quorate snapshot restore nightly.snapshot --config n1.yaml --confirm prod --reason 'ticket 4711: all disks lost'
      does it; then start the node, and let the others join it anew

Stop every node of the old cluster first. The node's data_dir may hold its earlier data: the old log is kept
beside the new one, and what runs there goes on. Nothing exclusive is granted before every node that the snapshot
knows has said what it runs, was fenced, or was attested dead.")]
pub(super) struct RestoreArgs {
    /// What `quorate snapshot save` made
    file: PathBuf,
    /// The file of the node that is to be the first; --data-dir overrides its data_dir
    #[arg(long, short, value_name = "FILE")]
    config: PathBuf,
    #[command(flatten)]
    sure: ConfirmArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate raft recover --survivors n1,n2 --data-dir /var/lib/quorate
      shows how far each survivor's log goes and what may be gone
  quorate raft recover --survivors n1,n2 --data-dir /var/lib/quorate --confirm prod --reason 'rack 3 burnt'
      does it; then start this node: the other survivors follow by themselves

For a majority that is gone for good. Run it where one survivor has its data, with that node stopped and the other
survivors running: the one with the longest log has to be the one. Every other node is refused from then on.")]
pub(super) struct RecoverArgs {
    /// The voters that are left, this node among them
    #[arg(long, required = true, value_name = "NODE,..", value_delimiter = ',')]
    survivors: Vec<NodeId>,
    #[command(flatten)]
    sure: ConfirmArgs,
}

/// What an operator has to type before anything is done.
#[derive(Debug, Args)]
struct ConfirmArgs {
    /// The cluster's name: without it nothing is changed, only shown
    #[arg(long, value_name = "CLUSTER", requires = "reason")]
    confirm: Option<String>,
    /// Why, for the audit trail
    #[arg(long)]
    reason: Option<String>,
}

impl ConfirmArgs {
    /// The operator's reason, if the name was typed; `None` if nothing is to be done.
    fn check_confirmation(&self, cluster: &str) -> Result<Option<&str>, ApiError> {
        let Some(typed) = &self.confirm else { return Ok(None) };
        if typed != cluster {
            return Err(rejection_error(
                format!("this cluster is called {cluster:?}, not {typed:?}; nothing was changed"),
                format!("if it is the one you mean: --confirm {cluster}"),
            ));
        }
        let reason = self.reason.as_deref().unwrap_or_default().trim();
        if reason.is_empty() {
            return Err(ApiError::new(
                ErrorCode::Usage,
                "a recovery needs a reason; nothing was changed",
                "say why with --reason: it is kept in the audit trail",
            ));
        }
        Ok(Some(reason))
    }
}

fn rejection_error(message: impl Into<String>, remedy: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::Rejected, message, remedy)
}

fn unchanged_error(error: &anyhow::Error) -> ApiError {
    rejection_error(format!("{error:#}; nothing was changed"), "")
}

fn current_operator() -> Actor {
    Actor::Operator { name: user_name(), from: format!("cli@{}", host::name()) }
}

pub(super) async fn save_snapshot(
    client: &mut ApiClient,
    output: OutputFormat,
    file: &Path,
) -> Result<(), ApiError> {
    let mut parts = client
        .call(|connection| async move {
            ClusterServiceClient::new(connection).save_snapshot(proto::SaveSnapshotRequest {}).await
        })
        .await?;
    let broken = |error: anyhow::Error| ApiError::from_error(&error);
    let mut draft: Option<SnapshotWriter> = None;
    while let Some(part) = parts.message().await.map_err(|status| ApiError::from_status(&status))? {
        match &mut draft {
            Some(draft) => draft.write(&part.body).map_err(broken)?,
            None => {
                let header: SnapshotHeader =
                    serde_json::from_slice(&part.header).map_err(|error| broken(error.into()))?;
                draft = Some(SnapshotWriter::create(file, header).map_err(|error| unchanged_error(&error))?);
            }
        }
    }
    let draft = draft.ok_or_else(|| broken(anyhow::anyhow!("the node sent no snapshot")))?;
    let header = draft.finish().map_err(broken)?;
    match output {
        OutputFormat::Json => print_json(&json!({ "file": file, "snapshot": header })),
        OutputFormat::Table => {
            print(&format!("saved {} to {}\n", describe_snapshot(&header), file.display()))
        }
    }
}

fn describe_snapshot(header: &SnapshotHeader) -> String {
    format!(
        "revision {} of cluster {} (epoch {}, {} bytes, sha256 {})",
        header.revision, header.name, header.epoch, header.bytes, header.sha256
    )
}

/// The report that is printed before and after.
struct RecoveryReport {
    summary: String,
    details: Value,
    losses: Vec<String>,
    next_steps: Vec<String>,
    recovered: Option<Recovered>,
}

impl RecoveryReport {
    fn print(self, output: OutputFormat) -> Result<(), ApiError> {
        let Self { summary: what, mut details, losses, next_steps: next, recovered: done } = self;
        if output == OutputFormat::Json {
            details["applied"] = json!(done.is_some());
            details["possible_losses"] = json!(losses);
            details["next"] = json!(next);
            if let Some(done) = done {
                details["epoch"] = json!(done.epoch);
                details["revision"] = json!(done.revision);
                details["cluster_id"] = json!(done.cluster);
                details["old_log"] = json!(done.old_log);
            }
            return print_json(&details);
        }
        let mut text = format!("{what}\n\nwhat may be gone:\n");
        losses.iter().for_each(|loss| text.push_str(&format!("  - {loss}\n")));
        match &done {
            None => text.push_str("\nnothing was changed. To do it:\n"),
            Some(done) => {
                text.push_str(&format!(
                    "\ndone: epoch {} begins at revision {}\n",
                    done.epoch, done.revision
                ));
                if let Some(kept) = &done.old_log {
                    text.push_str(&format!("the old log is kept in {}\n", kept.display()));
                }
                text.push_str("\nnext:\n");
            }
        }
        next.iter().for_each(|step| text.push_str(&format!("  - {step}\n")));
        print(&text)
    }
}

pub(super) fn restore_snapshot(global: &GlobalArgs, args: &RestoreArgs) -> Result<(), ApiError> {
    host::set_private_umask();
    if !args.file.exists() {
        return Err(ApiError::new(ErrorCode::NotFound, format!("no file {}", args.file.display()), ""));
    }
    let (header, state) =
        snapshot_file::read_snapshot(&args.file).map_err(|error| unchanged_error(&error))?;
    let config = crate::node::read_config(&args.config).map_err(|error| {
        ApiError::new(ErrorCode::Usage, format!("{error:#}"), "name the file the node is started with")
    })?;
    let dir = global.data_dir.clone().or_else(|| config.data_dir.clone().map(PathBuf::from));
    let dir = dir.unwrap_or_else(default_data_dir);
    let node = config.node.clone();
    let reason = args.sure.check_confirmation(&header.name)?;
    let done = reason
        .map(|reason| {
            offline_recovery::restore_snapshot((&header, &state), &config, &dir, current_operator(), reason)
        })
        .transpose()
        .map_err(|error| unchanged_error(&error))?;
    let start = format!("start this node: quorate node --config {}", args.config.display());
    let next = match &done {
        None => vec![format!(
            "stop every node of the old cluster, {SWITCH_OFF_STEP}, then add --confirm {} --reason WHY",
            header.name
        )],
        Some(_) => {
            vec![start, format!("on every other node: {REJOIN_REMEDY}"), NEXT_EVIDENCE_STEP.to_owned()]
        }
    };
    let report = RecoveryReport {
        summary: format!(
            "{}\nsaved {} by {}; it becomes the State of a new cluster whose one voter is {node}, in {}",
            describe_snapshot(&header),
            format_time(header.saved_at.0),
            header.node,
            dir.display()
        ),
        details: json!({
            "file": args.file, "snapshot": header, "node": node, "data_dir": dir,
            "cluster": header.name, "reason": reason, "to_be_heard": state.nodes.keys().collect::<Vec<_>>(),
        }),
        losses: vec![
            format!(
                "every acknowledged write after revision {} (saved {})",
                header.revision,
                format_time(header.saved_at.0)
            ),
            format!(
                "instances started after it are found where they run; nothing exclusive starts until \
                 each of {} has reported what it runs, or was fenced or attested dead",
                awaited_nodes(&state)
            ),
            UNKNOWN_NODES_WARNING.to_owned(),
        ],
        next_steps: next,
        recovered: done,
    };
    report.print(global.output)
}

/// A survivor and its log, as it reports them.
#[derive(Debug, Clone)]
struct VoterStatus {
    node: NodeId,
    answer: Result<Value, ApiError>,
}

impl VoterStatus {
    /// Does it follow a leader that has a quorum, as far as it knows?
    fn has_leader(&self) -> bool {
        self.answer.as_ref().is_ok_and(|status| status["accepting_proposals"] == true)
    }

    /// The recovery epoch it has agreed to.
    fn recovery_epoch(&self) -> Epoch {
        let said = self.answer.as_ref().ok().and_then(|status| status["epoch"].as_u64());
        Epoch(said.unwrap_or_default())
    }

    /// The last entry it knows to be committed.
    fn committed_index(&self) -> u64 {
        let said = self.answer.as_ref().ok().and_then(|status| status["committed"].as_u64());
        said.unwrap_or_default()
    }

    fn log_position(&self) -> Option<LogPosition> {
        let status = self.answer.as_ref().ok()?;
        Some(LogPosition { term: status["last_log_term"].as_u64()?, index: status["last_log"].as_u64()? })
    }
}

/// Asks until no survivor reports a leader any more: one that fell silent just now is still reported for a lease.
async fn wait_for_no_leader(stopped: &StoppedNode) -> Result<Vec<VoterStatus>, ApiError> {
    let deadline = tokio::time::Instant::now() + LEADER_EXPIRY;
    loop {
        let asked = ask_voters(stopped).await?;
        if !asked.iter().any(VoterStatus::has_leader) || tokio::time::Instant::now() >= deadline {
            return Ok(asked);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn ask_voters(stopped: &StoppedNode) -> Result<Vec<VoterStatus>, ApiError> {
    let secret = stopped.load_secret().map_err(|error| unchanged_error(&error))?;
    let others = stopped
        .log_voters()
        .into_iter()
        .filter_map(|(_, node)| node)
        .filter(|node| node != stopped.node_id());
    let asks = others.map(|node| {
        let api = stopped
            .cluster_state()
            .nodes
            .get(&node)
            .map(|record| record.facts.api_address.clone())
            .unwrap_or_default();
        let secret = secret.clone();
        async move {
            let answer = read_raft_status(api, secret).await;
            VoterStatus { node, answer }
        }
    });
    let mut asked = futures::future::join_all(asks).await;
    asked.sort_by(|one, two| one.node.cmp(&two.node));
    Ok(asked)
}

async fn read_raft_status(api: String, secret: Option<String>) -> Result<Value, ApiError> {
    let mut client = ApiClient::new(vec![api], secret)?;
    let status = client
        .call(|connection| async move {
            ClusterServiceClient::new(connection).raft_status(proto::RaftStatusRequest {}).await
        })
        .await?;
    serde_json::from_str(&status.json).map_err(|error| ApiError::from_error(&error.into()))
}

pub(super) async fn recover_quorum(global: &GlobalArgs, args: &RecoverArgs) -> Result<(), ApiError> {
    host::set_private_umask();
    let dir = global.data_dir.clone().unwrap_or_else(default_data_dir);
    let stopped = StoppedNode::open(&dir).map_err(|error| unchanged_error(&error))?;
    let asked = wait_for_no_leader(&stopped).await?;
    let own = stopped.log_contents().last;
    check_recovery(&stopped, args, &asked)?;
    let me = stopped.node_id().clone();
    let (held, state) = (stopped.log_contents().clone(), stopped.cluster_state().clone());
    let name = state.cluster.name.clone();
    let reason = args.sure.check_confirmation(&name)?;
    // What any survivor knows to be committed is in the longest of their logs.
    let theirs =
        asked.iter().filter(|asked| is_survivor(args, asked.node.as_str())).map(VoterStatus::committed_index);
    let kept = theirs.chain([held.committed]).max().unwrap_or_default().min(own.index);
    let lost: Vec<String> =
        state.nodes.keys().map(ToString::to_string).filter(|node| !is_survivor(args, node)).collect();
    let survivors: Vec<String> = args.survivors.iter().map(ToString::to_string).collect();
    let done = match reason {
        None => None,
        Some(reason) => {
            let agreed = asked.iter().map(VoterStatus::recovery_epoch).max().unwrap_or_default();
            let epoch = stopped.next_epoch(agreed);
            request_agreement(&stopped, args, epoch, reason).await?;
            let beginning = (epoch, Revision(kept));
            let recovered = stopped.force_quorum(&args.survivors, beginning, &current_operator(), reason);
            Some(recovered.map_err(|error| partial_recovery_error(&error, epoch, &args.survivors, &me))?)
        }
    };
    let logs: Vec<Value> = std::iter::once(json!({"node": me, "term": own.term, "index": own.index}))
        .chain(asked.iter().filter(|asked| is_survivor(args, asked.node.as_str())).filter_map(|asked| {
            let position = asked.log_position()?;
            Some(json!({"node": asked.node, "term": position.term, "index": position.index}))
        }))
        .collect();
    let shown: Vec<String> = logs
        .iter()
        .map(|log| {
            format!(
                "  {} ends at entry {} of term {}",
                log["node"].as_str().unwrap_or("?"),
                log["index"],
                log["term"]
            )
        })
        .collect();
    // A cell keeps nothing of this cluster's, and joins again by itself.
    let hosts =
        state.nodes.iter().filter(|(_, record)| !record.facts.is_cell()).map(|(node, _)| node.as_str());
    let left_behind: Vec<&str> = hosts.filter(|node| !is_survivor(args, node)).collect();
    let next = match &done {
        None => vec![format!("{SWITCH_OFF_STEP}, then add --confirm {name} --reason WHY")],
        Some(_) => vec![
            format!("start {me}; the other survivors have agreed, and follow by themselves"),
            format!(
                "do not start the others ({}) with their old data: they are refused, and a majority of the old \
                 voters would be a quorum of its own where it reaches no survivor. For each: {REJOIN_REMEDY}",
                left_behind.join(", ")
            ),
            NEXT_EVIDENCE_STEP.to_owned(),
        ],
    };
    let report = RecoveryReport {
        summary: format!(
            "{} of {} voters of cluster {name} go on without {}, from the log of {me}:\n{}",
            survivors.len(),
            held.voters.len(),
            lost.join(", "),
            shown.join("\n")
        ),
        details: json!({
            "cluster": name, "node": me, "survivors": survivors, "lost": lost, "reason": reason,
            "logs": logs, "services": lost_instances(&lost, &state), "committed": kept, "last": {"term": own.term, "index": own.index},
        }),
        losses: describe_losses(&lost, own, kept, &state),
        next_steps: next,
        recovered: done,
    };
    report.print(global.output)
}

/// Has every other survivor leave the old recovery epoch, since the operator says so: from here on none of them has a
/// part in a quorum of the nodes that are left behind.
async fn request_agreement(
    stopped: &StoppedNode,
    args: &RecoverArgs,
    epoch: Epoch,
    reason: &str,
) -> Result<(), ApiError> {
    let secret = stopped.load_secret().map_err(|error| unchanged_error(&error))?;
    let (me, last) = (stopped.node_id(), stopped.log_contents().last);
    let mut agreed: Vec<&NodeId> = Vec::new();
    for node in args.survivors.iter().filter(|node| *node != me) {
        let api = stopped
            .cluster_state()
            .nodes
            .get(node)
            .map(|record| record.facts.api_address.clone())
            .unwrap_or_default();
        let mut client = ApiClient::new(vec![api], secret.clone())?;
        let request = proto::AgreeRequest {
            confirm: stopped.cluster_state().cluster.name.clone(),
            reason: reason.to_owned(),
            epoch: epoch.0,
            begun_by: me.to_string(),
            term: last.term,
            index: last.index,
            survivors: args.survivors.iter().map(ToString::to_string).collect(),
            options: Some(client.write_options()),
        };
        let request = &request;
        let answer = client
            .call(|connection| async move {
                ClusterServiceClient::new(connection).agree_to_recovery(request.clone()).await
            })
            .await;
        if let Err(error) = answer {
            let before = if agreed.is_empty() {
                "nothing was changed".to_owned()
            } else {
                let names: Vec<String> = agreed.iter().map(ToString::to_string).collect();
                format!("{} agreed to epoch {epoch} before: run it again", names.join(", "))
            };
            let message = format!("{node} did not agree to epoch {epoch}: {}; {before}", error.message);
            return Err(ApiError::new(error.code, message, error.remedy));
        }
        agreed.push(node);
    }
    Ok(())
}

/// The error if this failed after the others had agreed: it has to be finished, or done again.
fn partial_recovery_error(
    error: &anyhow::Error,
    epoch: Epoch,
    survivors: &[NodeId],
    me: &NodeId,
) -> ApiError {
    let others: Vec<&str> = survivors.iter().filter(|node| *node != me).map(NodeId::as_str).collect();
    if others.is_empty() {
        return unchanged_error(error);
    }
    rejection_error(
        format!("{error:#}; {} agreed to epoch {epoch} already", others.join(", ")),
        "fix that and run it again: they wait for it",
    )
}

fn is_survivor(args: &RecoverArgs, node: &str) -> bool {
    args.survivors.iter().any(|survivor| survivor.as_str() == node)
}

/// Refuses a recovery, with every reason against it.
fn check_recovery(stopped: &StoppedNode, args: &RecoverArgs, asked: &[VoterStatus]) -> Result<(), ApiError> {
    let (me, own) = (stopped.node_id(), stopped.log_contents().last);
    if !args.survivors.contains(me) {
        return Err(rejection_error(
            format!("this is the data of {me}, which is not among the survivors"),
            "run it on a survivor's data_dir, or name it too",
        ));
    }
    for survivor in args.survivors.iter().filter(|survivor| *survivor != me) {
        if !asked.iter().any(|asked| asked.node == *survivor) {
            return Err(rejection_error(
                format!("{survivor} does not vote in this cluster"),
                "name voters only",
            ));
        }
    }
    for one in asked {
        let node = &one.node;
        match (&one.answer, is_survivor(args, node.as_str())) {
            (Ok(_), _) if one.has_leader() => {
                return Err(rejection_error(
                    format!("{node} follows a leader that has a quorum: nothing is to be recovered"),
                    "start this node again: it catches up by itself",
                ));
            }
            (Ok(_), false) => {
                return Err(rejection_error(
                    format!("{node} answers, so it is not lost"),
                    format!(
                        "name it among the survivors, or stop it for good first: its data is refused afterwards ({node})"
                    ),
                ));
            }
            (Ok(_), true) if one.log_position().is_some_and(|theirs| theirs > own) => {
                return Err(rejection_error(
                    format!(
                        "the log of {node} is longer than that of {me}: going on from here would lose its end"
                    ),
                    format!("run it on the data of {node}, with {node} stopped and {me} running"),
                ));
            }
            (Ok(_), true) | (Err(_), false) => {}
            (Err(error), true) => {
                return Err(ApiError::new(
                    ErrorCode::Unreachable,
                    format!("{node} is named a survivor, but its log cannot be compared: {}", error.message),
                    format!("start {node}, or leave it out: then it has to join anew"),
                ));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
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
