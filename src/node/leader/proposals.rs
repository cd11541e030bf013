//! Submits proposals to the leader, which is this node or another one. A proposal that was certainly not appended is
//! retried until a leader is found or the timeout expires. A proposal that may have been appended has an unknown
//! outcome, unless its request id makes a retry harmless.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use quorate_api::ports::SubmitError;
use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_model::ids::{RaftId, RequestId};
use quorate_model::level::{FeatureLevel, REJOIN_REMEDY};
use quorate_raft::{MAX_PROPOSAL_BYTES, NotLeading, ProposeError};
use quorate_state::command::{Command, Proposal};
use quorate_state::{Answer, Rejection, State, codec};
use tokio::time::{Instant, timeout, timeout_at};

use crate::agents::own_end;
use crate::context::NodeContext;
use crate::context::replica::Replica;
use crate::context::this_node::ThisNode;
use crate::peers::protocol::{PeerRefusal, ProposalResults};

/// If no leader has a quorum, a caller gets an error after three election timeouts, within these limits. An election
/// usually ends sooner, so it fails no call.
const MIN_SEARCH_TIMEOUT: Duration = Duration::from_millis(750);
const MAX_SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The shorter timeout when no leader was heard for longer than a lease, since none is expected soon.
const SHORT_SEARCH_TIMEOUT: Duration = Duration::from_millis(200);
/// The interval between checks for a leader. A change of leader ends the wait early.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Proposes on this node, which has to be the leader.
pub(crate) async fn propose_here(context: &NodeContext, proposal: Bytes) -> Result<Bytes, PeerRefusal> {
    check_proposal(context, &proposal)?;
    let raft = context.replica.raft.member().map_err(|error| refuse_not_leading(context, error))?;
    raft.propose(proposal).await.map_err(|error| to_peer_refusal(context, error))
}

/// Converts the error into the refusal that is sent to another node.
fn refuse_not_leading(context: &NodeContext, error: NotLeading) -> PeerRefusal {
    match error {
        NotLeading::NotLeader { leader } => PeerRefusal::NotLeader(leader.map(RaftId)),
        NotLeading::NoQuorum => PeerRefusal::NoQuorum(describe_quorum(context)),
        NotLeading::Shutdown => PeerRefusal::Stopping,
    }
}

fn to_peer_refusal(context: &NodeContext, error: ProposeError) -> PeerRefusal {
    match error {
        ProposeError::NotLeading(error) => refuse_not_leading(context, error),
        ProposeError::Unknown => PeerRefusal::OutcomeUnknown("no quorum acknowledged it in time".to_owned()),
        ProposeError::TooLarge { limit, .. } => PeerRefusal::TooLarge(limit as u64),
    }
}

/// Runs the checks that only the leader can make, before a proposal enters the log.
fn check_proposal(context: &NodeContext, proposal: &Bytes) -> Result<(), PeerRefusal> {
    check_not_superseded(context)?;
    // A proposal that cannot be decoded is refused by every node alike, once it is committed.
    let Ok(proposal) = codec::decode_proposal(proposal) else { return Ok(()) };
    if matches!(proposal.command, Command::Recover(_)) {
        return Err(PeerRefusal::Refused {
            because: "a recovery is no proposal".to_owned(),
            remedy: "use `quorate raft recover` or `quorate snapshot restore` on a node's host".to_owned(),
        });
    }
    check_level(context, &proposal.command).map_err(PeerRefusal::Rejected)?;
    context.check_room_for(&proposal.command)?;
    super::host_watch::check_proposer(context, &proposal)?;
    let (Command::AttestDead { node, .. } | Command::Leave { node }) = &proposal.command else {
        return Ok(());
    };
    let state = context.applied_state();
    if matches!(proposal.command, Command::Leave { .. }) {
        return quorate_plan::check_leaving(&state, node).map_err(PeerRefusal::Rejected);
    }
    let observed = context.observe_cluster(&state, boot_now());
    if !context.replica.is_leader() {
        return Ok(());
    }
    quorate_plan::check_attestation(&observed, &state, node).map_err(PeerRefusal::Rejected)
}

/// Checks that every node can decode this command, according to State and to what the nodes reported since.
fn check_level(context: &NodeContext, command: &Command) -> Result<(), Rejection> {
    let level = command.required_level();
    // Most commands need only the first level. Skip reading State for them, since that would slow a busy key-value
    // store.
    if level == FeatureLevel::FIRST {
        return Ok(());
    }
    let state = context.applied_state();
    state.check_level(level)?;
    // A former leader gets no heartbeats, so its levels may be stale: a node may have been upgraded since.
    // Raft's status is read before the reports are locked, in the order that `observe_raft` uses.
    let raises_level = level > state.level && context.replica.is_leader();
    match lock(&context.node_reports).find_older_node(level).filter(|_| raises_level) {
        None => Ok(()),
        Some(node) => Err(Rejection::Refused {
            because: format!(
                "this needs release {} on every node, and {node} runs an older one",
                level.first_release()
            ),
            remedy: format!("upgrade {node} first").into(),
        }),
    }
}

/// Describes what this node knows about the quorum, for the error message of a refused caller.
pub(crate) fn describe_quorum(context: &NodeContext) -> String {
    if let Some(ahead) = context.peers.epoch.newer_epoch() {
        let mine = context.peers.epoch.current();
        return format!(
            "the cluster went on without {} in epoch {ahead}, and its data is of epoch {mine}; {REJOIN_REMEDY}",
            context.node_id()
        );
    }
    let now = boot_now();
    let disks = context.describe_serious_disks().map(|disks| format!("; {disks}")).unwrap_or_default();
    let status = context.replica.status.borrow();
    let heard = match status.leader_heard {
        Some(at) => format!("last heard from a leader {} ago", now.duration_since(at)),
        None => "no leader was heard".to_owned(),
    };
    if context.options.config.agent {
        let why =
            lock(&context.peers.link_trouble).as_ref().map(|why| format!(" ({why})")).unwrap_or_default();
        return format!("{heard} on agent {}{why}", context.node_id());
    }
    format!(
        "fewer than {} of {} voters have answered in time, {heard} on {}{disks}",
        status.members.voters.len() / 2 + 1,
        status.members.voters.len(),
        context.node_id()
    )
}

/// How long a caller may wait for a leader.
fn leader_search_time(replica: &Replica) -> Duration {
    let state = replica.applied_state();
    let lease = state.cluster.settings.terms.lease;
    let elections = Duration::from_millis(state.cluster.settings.raft.election_max.0) * 3;
    let heard = replica.status.borrow().leader_heard;
    let gone = heard.is_some_and(|at| boot_now().duration_since(at) > lease);
    if gone { SHORT_SEARCH_TIMEOUT } else { elections.clamp(MIN_SEARCH_TIMEOUT, MAX_SEARCH_TIMEOUT) }
}

/// A proposal that has no final outcome yet.
struct PendingSubmit<'a> {
    /// The proposal's position among those that were submitted together.
    index: usize,
    bytes: Bytes,
    request: Option<&'a RequestId>,
    /// Set, with the reason, if an earlier attempt may have been appended.
    maybe_appended: Option<String>,
}

impl PendingSubmit<'_> {
    fn unknown_outcome(&self, context: &NodeContext, why: String) -> SubmitError {
        SubmitError::OutcomeUnknown { why: context.add_disk_causes(why), request: self.request.cloned() }
    }

    /// Returns the final outcome of an attempt, or `None` if the proposal should be retried.
    fn finish_or_retry(
        &mut self,
        context: &NodeContext,
        answer: Result<Bytes, PeerRefusal>,
        (began, within): (Instant, Duration),
    ) -> Option<Result<Answer, SubmitError>> {
        let refusal = match answer {
            Ok(answer) => {
                let answer = codec::decode_answer(&answer);
                return Some(answer.map_err(|error| self.unknown_outcome(context, error.to_string())));
            }
            Err(refusal) => refusal,
        };
        let why = match refusal {
            PeerRefusal::NotLeader(_) => None,
            PeerRefusal::NoQuorum(why) => Some(why),
            // A request id makes a retry safe: the first attempt that is applied answers both.
            PeerRefusal::OutcomeUnknown(why) if self.request.is_some() => {
                self.maybe_appended = Some(why);
                None
            }
            PeerRefusal::OutcomeUnknown(why) => return Some(Err(self.unknown_outcome(context, why))),
            PeerRefusal::TooLarge(limit) => {
                return Some(Err(SubmitError::TooLarge { limit: limit as usize }));
            }
            PeerRefusal::Stopping if *context.wakeups.stopping.borrow() => {
                return Some(Err(SubmitError::Stopping));
            }
            PeerRefusal::Stopping => None,
            PeerRefusal::Refused { because, remedy } => {
                return Some(Err(SubmitError::Refused { because, remedy }));
            }
            PeerRefusal::Rejected(rejection) => {
                return Some(Ok(Answer {
                    revision: context.applied_state().revision,
                    result: Err(rejection),
                }));
            }
        };
        let elapsed = began.elapsed();
        // Retry a proposal that may have been appended until the full timeout, unless the leader reports no quorum.
        let keeps_retrying = self.maybe_appended.is_some() && why.is_none() && elapsed < within;
        let is_searching = elapsed < within.min(leader_search_time(&context.replica));
        if (keeps_retrying || is_searching) && context.find_raft_stop().is_none() {
            return None;
        }
        Some(Err(match &self.maybe_appended {
            Some(maybe) => self.unknown_outcome(context, maybe.clone()),
            None => SubmitError::NoQuorum { why: why.unwrap_or_else(|| describe_quorum(context)) },
        }))
    }
}

/// Proposes a command through the leader.
pub(crate) async fn submit(
    context: &NodeContext,
    proposal: &Proposal,
    within: Duration,
) -> Result<Answer, SubmitError> {
    let outcome = submit_all(context, std::slice::from_ref(proposal), within).await.pop();
    outcome.unwrap_or(Err(SubmitError::Stopping))
}

/// Proposes several commands through the leader, together where possible. Returns their outcomes in the same order.
pub(crate) async fn submit_all(
    context: &NodeContext,
    proposals: &[Proposal],
    within: Duration,
) -> Vec<Result<Answer, SubmitError>> {
    if let Err(error) = context.check_raft_runs() {
        return vec![Err(error); proposals.len()];
    }
    let mut outcomes: Vec<Option<Result<Answer, SubmitError>>> = Vec::with_capacity(proposals.len());
    let mut requests = Vec::with_capacity(proposals.len());
    for (at, proposal) in proposals.iter().enumerate() {
        // Checked here too: a leader of the first release would let it into the log, where it changes nothing.
        if let Err(rejection) = check_level(context, &proposal.command) {
            outcomes.push(Some(Ok(Answer {
                revision: context.applied_state().revision,
                result: Err(rejection),
            })));
            continue;
        }
        let bytes = Bytes::from(codec::encode_proposal(proposal));
        let large = bytes.len() > MAX_PROPOSAL_BYTES;
        outcomes.push(large.then_some(Err(SubmitError::TooLarge { limit: MAX_PROPOSAL_BYTES })));
        if !large {
            requests.push(PendingSubmit {
                index: at,
                bytes,
                request: proposal.request_id.as_ref(),
                maybe_appended: None,
            });
        }
    }
    let began = Instant::now();
    let mut raft_standing = context.replica.raft.subscribe_standing();
    while !requests.is_empty() {
        raft_standing.borrow_and_update();
        let sent = requests.iter().map(|pending| pending.bytes.clone()).collect();
        let Ok(answers) = timeout_at(began + within, try_once(context, sent)).await else {
            for pending in requests {
                let why = format!("no answer within {} ms", within.as_millis());
                outcomes[pending.index] = Some(Err(pending.unknown_outcome(context, why)));
            }
            break;
        };
        let mut to_retry = Vec::new();
        for (mut pending, answer) in requests.into_iter().zip(answers) {
            match pending.finish_or_retry(context, answer, (began, within)) {
                None => to_retry.push(pending),
                done => outcomes[pending.index] = done,
            }
        }
        requests = to_retry;
        if !requests.is_empty() {
            drop(timeout(POLL_INTERVAL, raft_standing.changed()).await);
        }
    }
    outcomes.into_iter().flatten().collect()
}

/// Makes one attempt for all proposals. Returns one answer for each.
async fn try_once(context: &NodeContext, proposals: Vec<Bytes>) -> ProposalResults {
    let count = proposals.len();
    let tried = match context.replica.raft.other_leader() {
        _ if context.options.config.agent => {
            own_end::propose_by_leader(&context.peers, &context.replica, proposals).await
        }
        Some(_) => context.peers.leader_queue.propose(proposals).await,
        None => Ok(propose_all_here(context, proposals).await),
    };
    let mut answers = tried.unwrap_or_else(|refusal| vec![Err(refusal); count]);
    answers.resize_with(count, || Err(PeerRefusal::OutcomeUnknown("it was not answered".to_owned())));
    answers
}

/// Proposes on this node those proposals that pass `check_proposal`. Returns one answer for each proposal, in order.
pub(crate) async fn propose_all_here(context: &NodeContext, proposals: Vec<Bytes>) -> ProposalResults {
    let checks: Vec<Result<(), PeerRefusal>> =
        proposals.iter().map(|proposal| check_proposal(context, proposal)).collect();
    let valid = proposals.into_iter().zip(&checks).filter(|(_, check)| check.is_ok()).map(|(one, _)| one);
    let entries = join_all(split_by_size(valid).into_iter().map(|proposals| async move {
        let count = proposals.len();
        match async { context.replica.raft.member()?.propose_all(proposals).await }.await {
            Ok(answers) => answers.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(to_peer_refusal(context, error)); count],
        }
    }));
    let mut answers = entries.await.into_iter().flatten();
    let mut next = || {
        answers.next().unwrap_or_else(|| Err(PeerRefusal::OutcomeUnknown("it was not answered".to_owned())))
    };
    checks.into_iter().map(|check| check.and_then(|()| next())).collect()
}

/// Splits proposals into groups that are small enough to be proposed together.
fn split_by_size(proposals: impl Iterator<Item = Bytes>) -> Vec<Vec<Bytes>> {
    let mut parts = Vec::<Vec<Bytes>>::new();
    let mut bytes = usize::MAX;
    for proposal in proposals {
        bytes = bytes.saturating_add(proposal.len());
        match parts.last_mut() {
            Some(part) if bytes <= MAX_PROPOSAL_BYTES => part.push(proposal),
            _ => {
                bytes = proposal.len();
                parts.push(vec![proposal]);
            }
        }
    }
    parts
}

/// Returns State as of a quorum round that began after this call.
pub(crate) async fn read_linearizable(
    context: &NodeContext,
    within: Duration,
) -> Result<Arc<State>, SubmitError> {
    let began = Instant::now();
    let deadline = began + within;
    let search_deadline = began + within.min(leader_search_time(&context.replica));
    if context.options.config.agent {
        let because = format!("{} is an agent, which has only its part of State", context.node_id());
        return Err(SubmitError::Refused { because, remedy: "ask a node with a log".to_owned() });
    }
    loop {
        context.check_raft_runs()?;
        let round = timeout_at(deadline, read_index(context)).await;
        match round {
            Ok(Ok(index)) => return wait_for_applied(&context.replica, &context.this, index, deadline).await,
            Ok(Err(PeerRefusal::Stopping)) if *context.wakeups.stopping.borrow() => {
                return Err(SubmitError::Stopping);
            }
            Ok(Err(PeerRefusal::Refused { because, remedy })) => {
                return Err(SubmitError::Refused { because, remedy });
            }
            Ok(Err(_)) if Instant::now() < search_deadline => tokio::time::sleep(POLL_INTERVAL).await,
            // A read changes nothing, so an unanswered read has simply failed.
            Ok(Err(_)) | Err(_) => return Err(SubmitError::NoQuorum { why: describe_quorum(context) }),
        }
    }
}

async fn wait_for_applied(
    replica: &Replica,
    this_node: &ThisNode,
    index: u64,
    deadline: Instant,
) -> Result<Arc<State>, SubmitError> {
    if replica.status.borrow().applied >= index {
        return Ok(replica.applied_state());
    }
    let mut status = replica.status.clone();
    let reached = timeout_at(deadline, status.wait_for(|status| status.applied >= index)).await;
    match reached {
        Ok(Ok(_)) => Ok(replica.applied_state()),
        Ok(Err(_)) => Err(SubmitError::Stopping),
        Err(_) => {
            let why = format!("{} has not caught up to entry {index}", this_node.node_id());
            Err(SubmitError::NoQuorum { why })
        }
    }
}

/// Asks the leader for a quorum round.
async fn read_index(context: &NodeContext) -> Result<u64, PeerRefusal> {
    match context.replica.raft.other_leader() {
        Some(_) => context.peers.leader_queue.read_index().await,
        None => read_index_here(context).await,
    }
}

/// Makes a quorum round on this node.
pub(crate) async fn read_index_here(context: &NodeContext) -> Result<u64, PeerRefusal> {
    check_not_superseded(context)?;
    context.replica.raft.read_index().await.map_err(|error| refuse_not_leading(context, error))
}

/// The only voter of an earlier epoch still has Raft's quorum, but must not use it.
fn check_not_superseded(context: &NodeContext) -> Result<(), PeerRefusal> {
    match context.peers.epoch.newer_epoch() {
        Some(_) => Err(PeerRefusal::NoQuorum(describe_quorum(context))),
        None => Ok(()),
    }
}
