//! `quorate raft recover`: continues without a lost majority. Possible data loss is shown first, and nothing changes
//! unless the operator types the cluster's name and gives a reason.

use std::path::Path;
use std::time::Duration;

use quorate_cli::GlobalArgs;
use quorate_cli::client::ApiClient;
use quorate_cli::discovery::unreadable_dir_error;
use quorate_cli::fetch::fetch_view;
use quorate_cli::snapshots::{RecoverArgs, rejection_error, unchanged_error};
use quorate_host::system;
use quorate_identity::data_dir::read_identity;
use quorate_model::ids::{Epoch, NodeId, Revision};
use quorate_model::level::REJOIN_REMEDY;
use quorate_node::background::find_running_node;
use quorate_node::pause::Pause;
use quorate_node::recovery::offline_recovery::{Recovered, StoppedNode};
use quorate_node::shell_word;
use quorate_proto as proto;
use quorate_proto::cluster_service_client::ClusterServiceClient;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_raft::offline_recovery::LogPosition;
use serde_json::{Value, json};

use crate::commands::init::{node_dir, own_client};
use crate::commands::recovery::{NEXT_EVIDENCE_STEP, RecoveryReport, SWITCH_OFF_STEP, current_operator};
use crate::commands::recovery_losses::{describe_losses, lost_instances};
use crate::commands::rejoin::start_command;
use crate::commands::survivor_log::{SurvivorLog, read_raft_status};

/// How long to wait for survivors to stop reporting a leader.
const LEADER_EXPIRY: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Another member's Raft status, as that member reports it.
#[derive(Debug, Clone)]
struct MemberStatus {
    node: NodeId,
    answer: Result<Value, ApiError>,
}

impl MemberStatus {
    /// True if the member believes that its leader has a quorum.
    fn has_leader(&self) -> bool {
        self.answer.as_ref().is_ok_and(|status| status["accepting_proposals"] == true)
    }

    /// The recovery epoch it has agreed to.
    fn recovery_epoch(&self) -> Epoch {
        let epoch = self.answer.as_ref().ok().and_then(|status| status["epoch"].as_u64());
        Epoch(epoch.unwrap_or_default())
    }

    /// The last entry it knows to be committed.
    fn committed_index(&self) -> u64 {
        let committed = self.answer.as_ref().ok().and_then(|status| status["committed"].as_u64());
        committed.unwrap_or_default()
    }

    fn log_position(&self) -> Option<LogPosition> {
        let status = self.answer.as_ref().ok()?;
        Some(LogPosition { term: status["last_log_term"].as_u64()?, index: status["last_log"].as_u64()? })
    }
}

/// The recovery that the operator asks for on this host.
struct Request<'a> {
    args: &'a RecoverArgs,
    dir: &'a Path,
    me: NodeId,
    /// The epoch that this node's data are of.
    epoch: Epoch,
    secret: Option<String>,
}

/// A recovery that has passed its checks.
struct Checked {
    log: SurvivorLog,
    others: Vec<MemberStatus>,
}

impl Checked {
    fn other_survivors<'a>(&'a self, args: &'a RecoverArgs) -> impl Iterator<Item = &'a MemberStatus> {
        self.others.iter().filter(|other| args.survivors.contains(&other.node))
    }

    /// The last entry that a survivor knows to be committed. It is in the longest log, which is this node's.
    fn committed_index(&self, args: &RecoverArgs) -> u64 {
        let others = self.other_survivors(args).map(MemberStatus::committed_index);
        others.fold(self.log.committed, u64::max).min(self.log.last.index)
    }
}

/// Polls the other members until none reports a leader or the timeout expires. A leader that has just gone silent is
/// still reported for the length of a lease.
async fn wait_for_no_leader(request: &Request<'_>, log: &SurvivorLog) -> Vec<MemberStatus> {
    let deadline = tokio::time::Instant::now() + LEADER_EXPIRY;
    loop {
        let members = ask_members(request, log).await;
        if !members.iter().any(MemberStatus::has_leader) || tokio::time::Instant::now() >= deadline {
            return members;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Asks every other node with a log, since those without a vote in this log may have got one later.
async fn ask_members(request: &Request<'_>, log: &SurvivorLog) -> Vec<MemberStatus> {
    let others = log.nodes.iter().filter(|node| node.keeps_log && node.name != request.me);
    let calls = others.map(|node| async move {
        let answer = async {
            read_raft_status(&mut ApiClient::new(node.api_addresses.clone(), request.secret.clone())?).await
        };
        MemberStatus { node: node.name.clone(), answer: answer.await }
    });
    futures::future::join_all(calls).await
}

/// Forces a quorum of the survivors, from the log of this host's node. A running node is paused while its data are
/// changed, and not at all for a preview or a refusal.
///
/// The recovery must not leave two clusters that can both grant instances, and should lose as few writes as possible.
/// - The old cluster may still work: the recovery is refused if any node reports a leader with a quorum, or if a voter
///   that is not named as a survivor answers.
/// - Another survivor may have more of the log: the recovery is refused unless all survivors answer and none has a
///   longer log than this node.
/// - A survivor could later form a quorum with the lost nodes: each one must agree to the new epoch before this node's
///   data are changed.
///
/// Nothing here can stop a majority of the old voters from restarting on their old data, so the report warns the
/// operator.
pub(super) async fn recover_quorum(global: &GlobalArgs, args: &RecoverArgs) -> Result<(), ApiError> {
    system::set_private_umask();
    let dir = node_dir(global);
    let running = find_running_node(&dir).map_err(|error| unreadable_dir_error(&error))?;
    let Some(identity) = read_identity(&dir).map_err(|error| unchanged_error(&error))? else {
        let message = format!("{} is not a node's data directory; nothing was changed", dir.display());
        return Err(rejection_error(
            message,
            "run this on a survivor's host, with --data-dir if its data are elsewhere",
        ));
    };
    let secret = std::fs::read_to_string(dir.join("secret")).ok().map(|text| text.trim().to_owned());
    let request = Request { args, dir: &dir, me: identity.node, epoch: identity.epoch, secret };
    let mut pause = None;
    let mut committed = 0;
    if running.is_some() {
        let client = &mut own_client(global, &dir)?;
        if fetch_view(client, false).await.is_ok() {
            let message =
                format!("{} has a quorum: nothing is to be recovered; nothing was changed", request.me);
            return Err(rejection_error(
                message,
                "to remove a node that is gone for good: quorate leave NODE",
            ));
        }
        let checked = check_recovery(&request, SurvivorLog::of_running_node(client).await?).await?;
        if args.sure.check_confirmation(&checked.log.cluster_name)?.is_none() {
            return build_report(&request, &checked, None, true)?.print(global.output);
        }
        committed = checked.log.committed;
        pause = Some(Pause::begin(&dir).map_err(|error| unchanged_error(&error))?);
    }
    let outcome = recover_stopped_node(&request, committed).await;
    let resumed = pause.map(Pause::end).transpose();
    let (checked, recovered) = outcome?;
    let is_running = matches!(resumed, Ok(Some(Some(_))));
    build_report(&request, &checked, recovered, is_running)?.print(global.output)?;
    resumed.map(drop).map_err(|error| ApiError::from_error(&error))
}

/// Checks the recovery against the node's whole log, and carries it out if the operator has confirmed it.
/// `committed` is what the node knew to be committed while it ran, which its disk may not record yet.
async fn recover_stopped_node(
    request: &Request<'_>,
    committed: u64,
) -> Result<(Checked, Option<Recovered>), ApiError> {
    let args = request.args;
    let stopped = StoppedNode::open(request.dir).map_err(|error| unchanged_error(&error))?;
    let mut log = SurvivorLog::of_stopped_node(&stopped);
    log.committed = log.committed.max(committed);
    let checked = check_recovery(request, log).await?;
    let Some(reason) = args.sure.check_confirmation(&checked.log.cluster_name)? else {
        return Ok((checked, None));
    };
    let agreed = checked.others.iter().map(MemberStatus::recovery_epoch).max().unwrap_or_default();
    let epoch = stopped.next_epoch(agreed);
    request_agreement(request, &checked.log, epoch, reason).await?;
    let beginning = (epoch, Revision(checked.committed_index(args)));
    let recovered = stopped
        .force_quorum(&args.survivors, beginning, &current_operator(), reason)
        .map_err(|error| partial_recovery_error(&error, epoch, &args.survivors, &request.me))?;
    Ok((checked, Some(recovered)))
}

fn build_report(
    request: &Request<'_>,
    checked: &Checked,
    recovered: Option<Recovered>,
    is_running: bool,
) -> Result<RecoveryReport, ApiError> {
    let Request { args, me, .. } = request;
    let log = &checked.log;
    let name = &log.cluster_name;
    let committed = checked.committed_index(args);
    let survivors: Vec<&str> = args.survivors.iter().map(NodeId::as_str).collect();
    let lost_nodes = || log.nodes.iter().filter(|node| !args.survivors.contains(&node.name));
    let lost: Vec<&str> = lost_nodes().map(|node| node.name.as_str()).collect();
    // A cell stores none of this cluster's data, and rejoins by itself.
    let left_behind: Vec<&str> =
        lost_nodes().filter(|node| !node.is_cell).map(|node| node.name.as_str()).collect();
    let others = checked.other_survivors(args).filter_map(|other| Some((&other.node, other.log_position()?)));
    let ends: Vec<(&NodeId, LogPosition)> = std::iter::once((me, log.last)).chain(others).collect();
    let mut next_steps = Vec::new();
    if recovered.is_none() {
        next_steps.push(format!(
            "{SWITCH_OFF_STEP}, then: quorate raft recover --survivors {} --data-dir {} --confirm {name} --reason WHY",
            survivors.join(","),
            shell_word(request.dir)
        ));
    } else {
        next_steps.push(match is_running {
            true => format!("{me} is running in the new epoch; any other survivors follow by themselves"),
            false => format!(
                "start {me}, and any other survivors follow by themselves: {}",
                start_command(request.dir)
            ),
        });
        if !left_behind.is_empty() {
            next_steps.push(format!(
                "do not start the others ({}) with their old data: they are refused, and a majority of the old \
                 voters would be a quorum of its own where it reaches no survivor. For each one that is repaired, \
                 {REJOIN_REMEDY}",
                left_behind.join(", ")
            ));
            next_steps.push(NEXT_EVIDENCE_STEP.to_owned());
        }
    }
    let without = if lost.is_empty() { String::new() } else { format!(" without {}", lost.join(", ")) };
    let shown: Vec<String> = ends
        .iter()
        .map(|(node, end)| format!("  {node} ends at entry {} of term {}", end.index, end.term))
        .collect();
    let logs = ends.iter().map(|(node, end)| json!({"node": node, "term": end.term, "index": end.index}));
    Ok(RecoveryReport {
        summary: format!(
            "cluster {name} continues on {}{without}, from the log of {me}:\n{}",
            survivors.join(", "),
            shown.join("\n")
        ),
        details: json!({
            "cluster": name, "node": me, "survivors": survivors, "lost": lost,
            "reason": args.sure.check_confirmation(name)?, "logs": logs.collect::<Vec<_>>(),
            "services": lost_instances(log, &args.survivors), "committed": committed,
            "last": {"term": log.last.term, "index": log.last.index},
        }),
        way_back: log.cluster.plan_forced_quorum(&args.survivors),
        losses: describe_losses(log, &args.survivors, committed),
        next_steps,
        recovered,
    })
}

/// Asks every other survivor to leave the old recovery epoch, on the operator's authority. After that, none of them can
/// be part of a quorum with the nodes that are left behind.
async fn request_agreement(
    request: &Request<'_>,
    log: &SurvivorLog,
    epoch: Epoch,
    reason: &str,
) -> Result<(), ApiError> {
    let Request { args, me, secret, .. } = request;
    let last = log.last;
    let mut agreed: Vec<&NodeId> = Vec::new();
    for node in args.survivors.iter().filter(|node| *node != me) {
        let api = log.find_node(node).map(|known| known.api_addresses.clone()).unwrap_or_default();
        let mut client = ApiClient::new(api, secret.clone())?;
        let request = proto::AgreeRequest {
            confirm: log.cluster_name.clone(),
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

/// Builds the error for a failure after the other survivors have agreed. The operator must then run the recovery again.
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

/// Checks that a recovery is safe. The error is the first reason against it.
async fn check_recovery(request: &Request<'_>, log: SurvivorLog) -> Result<Checked, ApiError> {
    let Request { args, me, .. } = request;
    if !args.survivors.contains(me) {
        return Err(rejection_error(
            format!("this is the data of {me}, which is not among the survivors"),
            "run it on a survivor's data_dir, or name it too",
        ));
    }
    for survivor in &args.survivors {
        let (why, remedy) = match log.find_node(survivor) {
            Some(node) if node.keeps_log => continue,
            Some(_) => ("is an agent, which has no log", "leave it out; it joins again after the recovery"),
            None => {
                ("is not a node in this log", "`quorate nodes --local` lists the nodes while this one runs")
            }
        };
        return Err(rejection_error(format!("{survivor} {why}; nothing was changed"), remedy));
    }
    let others = wait_for_no_leader(request, &log).await;
    others.iter().try_for_each(|other| check_member(request, &log, other))?;
    Ok(Checked { log, others })
}

fn check_member(request: &Request<'_>, log: &SurvivorLog, member: &MemberStatus) -> Result<(), ApiError> {
    let me = &request.me;
    let node = &member.node;
    let is_voter = log.find_node(node).is_some_and(|known| known.is_voter);
    match (&member.answer, request.args.survivors.contains(node)) {
        (Ok(_), _) if member.has_leader() && member.recovery_epoch() > request.epoch => Err(rejection_error(
            format!("the cluster was recovered already, and {node} has a quorum without {me}"),
            REJOIN_REMEDY,
        )),
        (Ok(_), _) if member.has_leader() => Err(rejection_error(
            format!("{node} follows a leader that has a quorum: nothing is to be recovered"),
            format!("{me} catches up by itself once it runs and reaches that leader"),
        )),
        (Ok(_), false) if is_voter => Err(rejection_error(
            format!("{node} answers, so it is not lost"),
            format!(
                "name it among the survivors, or stop it for good first: its data is refused afterwards ({node})"
            ),
        )),
        (Ok(_), true) if member.log_position().is_some_and(|theirs| theirs > log.last) => {
            Err(rejection_error(
                format!(
                    "the log of {node} is longer than that of {me}: recovering from this node would lose the newest entries"
                ),
                format!("run it on the host of {node}, while {me} is running"),
            ))
        }
        (Ok(_), _) | (Err(_), false) => Ok(()),
        (Err(error), true) => Err(ApiError::new(
            ErrorCode::Unreachable,
            format!("{node} is named a survivor, but its log cannot be compared: {}", error.message),
            format!("start {node}, or leave it out: then it has to join again after the recovery"),
        )),
    }
}
