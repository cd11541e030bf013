//! What the leader finds out about the hosts behind its nodes: which boots are clones, which logs were reverted, and
//! which time the clocks agree on.

use std::collections::BTreeSet;

use quorate_host::cluster_time::{cluster_now, correct_cluster_time};
use quorate_host::lock::lock;
use quorate_host::system::{boot_now, wall_now};
use quorate_model::host_trouble::HostTrouble;
use quorate_model::ids::{BootId, NodeId, RaftId, Revision};
use quorate_model::job::AgreedTime;
use quorate_model::level::FeatureLevel;
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_plan::BootVerdict;
use quorate_state::command::{Command, HoldChange, NodeAdmission, Proposal};
use quorate_state::{HostMarks, Rejection, State};

use crate::context::NodeContext;
use crate::context::node_reports::HOSTS_REPORT_LIFETIME;
use crate::peers::protocol::{FromLeader, HostsReport, PeerRefusal};

/// How long the note about a reverted log lasts after the node has caught up. Catching up may take only milliseconds,
/// and the operator should still learn of the revert.
const REVERT_NOTE_SPAN: Millis = Millis(86_400_000);
/// The shortest time between two surveys, each of which looks at every node.
const SURVEY_INTERVAL: Millis = Millis(1_000);
/// An unchanged report is sent again after this time.
const REPORT_INTERVAL: Millis = Millis(5_000);
/// How far the time of a proposal may be from the cluster's. The proposal may have waited for a leader.
const MAX_PROPOSAL_SKEW: Millis = Millis(60_000);

/// Decides whether a host may speak as `node` in this boot.
pub(crate) fn judge_boot(
    context: &NodeContext,
    node: &NodeId,
    boot: &BootId,
    marks: &HostMarks,
) -> BootVerdict {
    let state = context.applied_state();
    lock(&context.leadership.boot_watch).judge_boot(&state, node, boot, marks, boot_now())
}

/// Words the refusal of a boot that was not accepted.
pub(crate) fn refuse_boot(node: &NodeId, verdict: BootVerdict) -> Result<(), Rejection> {
    let (because, remedy) = match verdict {
        BootVerdict::Accept => return Ok(()),
        BootVerdict::Wait => (
            format!("{node} was heard in another boot a moment ago"),
            "this host is let in once that boot has been silent for a while".to_owned(),
        ),
        BootVerdict::Refuse => (
            format!("this host may be a clone of the host of {node}"),
            format!("see `quorate why {node}` on another node"),
        ),
    };
    Err(Rejection::Refused { because, remedy: remedy.into() })
}

/// Refuses a proposal that comes from a clone or would store the time of a wrong clock, and a futile admission.
pub(crate) fn check_proposer(context: &NodeContext, proposal: &Proposal) -> Result<(), PeerRefusal> {
    match &proposal.command {
        Command::AdmitNode(admission) | Command::AdmitByToken { admission, .. }
            if context.replica.is_leader() =>
        {
            check_admission(context, admission).map_err(PeerRefusal::Rejected)?;
            try_admission(&context.applied_state(), proposal).map_err(PeerRefusal::Rejected)
        }
        Command::CreateToken { .. } | Command::ChangeHold(_, HoldChange::Begin { .. })
            if context.replica.is_leader() =>
        {
            check_time(context, proposal.proposed_at)
        }
        _ => Ok(()),
    }
}

/// Applies an admission to a copy of the State. A refused node asks again several times a second, and each attempt
/// would otherwise enter the log.
fn try_admission(state: &State, proposal: &Proposal) -> Result<(), Rejection> {
    // The founder may ask before the creation of its cluster is applied.
    if state.nodes.is_empty() {
        return Ok(());
    }
    let tried = state.clone().apply(Revision(state.revision.0 + 1), std::slice::from_ref(proposal));
    tried.answers.into_iter().try_for_each(|answer| answer.result.map(drop))
}

fn check_admission(context: &NodeContext, admission: &NodeAdmission) -> Result<(), Rejection> {
    let node = &admission.facts.node;
    let state = context.applied_state();
    state.check_same_guard(admission)?;
    // `apply` has its own rules for another machine. And a new disk proves nothing where nothing may still run.
    let may_pass_for_node = state.nodes.get(node).is_some_and(|record| {
        let may_run_instances = !record.is_settled() || state.claims_on_node(node).next().is_some();
        record.machine == admission.machine && (record.disk == admission.disk || may_run_instances)
    });
    if !may_pass_for_node {
        return Ok(());
    }
    refuse_boot(node, judge_boot(context, node, &admission.boot, &HostMarks::of_facts(&admission.facts)))
}

/// A node goes by its own clock until it has heard the cluster's time, and a node of an earlier release always does.
fn check_time(context: &NodeContext, proposed_at: WallMs) -> Result<(), PeerRefusal> {
    let state = context.applied_state();
    let agreed = find_agreed_time(context, &state);
    if agreed.is_none() && do_voters_tell_time(context, &state) {
        return Err(PeerRefusal::NoQuorum(
            "the leader has not heard the clocks of most voters yet".to_owned(),
        ));
    }
    let spread = agreed.map_or(Millis(0), |agreed| agreed.latest.duration_since(agreed.earliest));
    if spread > MAX_PROPOSAL_SKEW {
        return Err(PeerRefusal::Refused {
            because: format!(
                "the voters' clocks differ by {}, and no majority of them agrees",
                spread.format_rounded()
            ),
            remedy: "set the wrong clock, or start the voters that are down".to_owned(),
        });
    }
    let skew = Millis(proposed_at.0.abs_diff(cluster_now().0));
    if skew > MAX_PROPOSAL_SKEW {
        return Err(PeerRefusal::Refused {
            because: format!(
                "the clock of the node that was asked is {} off the cluster's time",
                skew.format_rounded()
            ),
            remedy: "set that clock, or ask another node".to_owned(),
        });
    }
    Ok(())
}

fn list_voters<'a>(context: &NodeContext, state: &'a State) -> Vec<&'a NodeId> {
    let members = context.replica.status.borrow().members.clone();
    let voters = members.deciding_voters().iter();
    voters.filter_map(|id| Some(state.node_by_raft_id(RaftId(*id))?.0)).collect()
}

/// False if a voter runs a release that sends the time of its clock only while there are jobs, and in a new cluster
/// whose founder is not admitted yet.
fn do_voters_tell_time(context: &NodeContext, state: &State) -> bool {
    let older: BTreeSet<&NodeId> = state.nodes_below(FeatureLevel::V0_9).map(|(node, _)| node).collect();
    let voters = list_voters(context, state);
    !voters.is_empty() && voters.into_iter().all(|voter| !older.contains(voter))
}

/// Returns the time of the majority of the voters, and sets this node's cluster time by it.
fn find_agreed_time(context: &NodeContext, state: &State) -> Option<AgreedTime> {
    let voters = list_voters(context, state);
    let mut clocks = lock(&context.leadership.wall_clocks);
    let now = boot_now();
    clocks.record_reading(context.node_id(), wall_now(), now);
    let agreed = quorate_plan::find_majority_time(&clocks, &voters, now)?;
    correct_cluster_time(agreed);
    Some(agreed)
}

/// Updates the report that the leader sends to the nodes. Returns a time that the cluster has certainly reached, if one
/// is known.
pub(crate) fn survey_hosts(context: &NodeContext, state: &State) -> Option<WallMs> {
    let now = boot_now();
    let recent = lock(&context.node_reports).hosts_report(now, SURVEY_INTERVAL);
    if let Some(agreed) = recent.and_then(|report| report.time) {
        return Some(agreed.earliest);
    }
    let time = find_agreed_time(context, state);
    let mut troubles = list_reverted_logs(context, state, now);
    if let Some(agreed) = time {
        troubles.extend(quorate_plan::list_wrong_clocks(
            state,
            &lock(&context.leadership.wall_clocks),
            agreed,
            boot_now(),
        ));
    }
    lock(&context.node_reports).set_hosts_report(HostsReport { time, troubles }, boot_now());
    match time {
        Some(agreed) => Some(agreed.earliest),
        None if do_voters_tell_time(context, state) => None,
        None => Some(cluster_now()),
    }
}

fn list_reverted_logs(context: &NodeContext, state: &State, now: BootMs) -> Vec<(NodeId, HostTrouble)> {
    let reverted = context.replica.raft.member().map(|raft| raft.list_reverted_logs()).unwrap_or_default();
    let troubles = reverted.into_iter().filter_map(|log| {
        let trouble = match log.caught_up_at {
            None => HostTrouble::LogReverted,
            Some(at) if now.duration_since(at) < REVERT_NOTE_SPAN => HostTrouble::LogCaughtUp,
            Some(_) => return None,
        };
        Some((state.node_by_raft_id(RaftId(log.id))?.0.clone(), trouble))
    });
    troubles.collect()
}

/// Adds the records of clones to a plan, and takes out what would let this leader's own host in if that is a clone.
/// Other hosts never get that far, since their heartbeats are refused.
pub(crate) fn add_clone_records(context: &NodeContext, state: &State, commands: &mut Vec<Command>) {
    let me = context.node_id();
    let marks = HostMarks::of_facts(&context.this.static_facts);
    if judge_boot(context, me, &context.this.boot, &marks) != BootVerdict::Accept {
        commands.retain(|command| {
            !matches!(command, Command::Rejoin { node, .. } | Command::TakeInventory { node, .. } if node == me)
        });
    }
    let records = lock(&context.leadership.boot_watch).plan_records(state, boot_now());
    // While an older release is a member, the doubt stays in this leader's memory.
    if !records.is_empty() && state.check_level(FeatureLevel::V0_9).is_ok() {
        commands.extend(records);
    }
}

/// What one heartbeat stream has been told of the hosts.
pub(crate) struct HostsFeed {
    level: FeatureLevel,
    sent: Option<(HostsReport, BootMs)>,
}

impl HostsFeed {
    pub(crate) fn new(level: FeatureLevel) -> Self {
        Self { level, sent: None }
    }

    /// Returns the report, if it has changed or is due again.
    pub(crate) fn take_due(&mut self, context: &NodeContext) -> Option<FromLeader> {
        if self.level < FeatureLevel::V0_9 {
            return None;
        }
        let now = boot_now();
        let report = lock(&context.node_reports).hosts_report(now, HOSTS_REPORT_LIFETIME)?;
        let is_known = self.sent.as_ref().is_some_and(|(sent, at)| {
            sent.troubles == report.troubles
                && sent.time.is_some() == report.time.is_some()
                && now.duration_since(*at) < REPORT_INTERVAL
        });
        if is_known {
            return None;
        }
        self.sent = Some((report.clone(), now));
        Some(FromLeader::Hosts(report))
    }
}
