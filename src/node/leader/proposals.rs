//! Takes a proposal to the leader: appended here, or sent there with others that wait. What was certainly not appended
//! is tried again until a leader is found or the time is over; what may have been is `unknown`, unless its request id
//! makes a second try harmless.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use quorate_core::command::{Command, Proposal};
use quorate_core::ids::{RaftId, RequestId};
use quorate_core::level::FeatureLevel;
use quorate_core::plan;
use quorate_core::state::{Answer, REJOIN_REMEDY, Rejection, State, codec};
use tokio::time::{Instant, timeout, timeout_at};

use crate::node::agents::own_end;
use crate::node::context::{NodeContext, lock};
use crate::node::peers::protocol::{PeerRefusal, ProposalResults};
use crate::ports::SubmitError;
use crate::raft::{MAX_PROPOSAL_BYTES, NotLeading, ProposeError};

/// If no leader has a quorum, a caller is told so within this time.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(750);
/// And within this time if there has been none for longer than a lease: then none is expected soon.
const SHORT_SEARCH_TIMEOUT: Duration = Duration::from_millis(200);
/// Between two checks for a leader, unless another node leads before.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Proposes here, on the leader, what another node or the planner asks for.
pub(in crate::node) async fn propose_here(
    context: &NodeContext,
    proposal: Bytes,
) -> Result<Bytes, PeerRefusal> {
    check_proposal(context, &proposal)?;
    let raft = context.raft.member().map_err(|error| refuse_not_leading(context, error))?;
    raft.propose(proposal).await.map_err(|error| to_peer_refusal(context, error))
}

/// The error as another node is told it.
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

/// Refuses what only the leader can know to be wrong.
fn check_proposal(context: &NodeContext, proposal: &Bytes) -> Result<(), PeerRefusal> {
    // What cannot be read is refused by all alike, once it is committed.
    let Ok(proposal) = codec::decode_proposal(proposal) else { return Ok(()) };
    if matches!(proposal.command, Command::Recover(_)) {
        return Err(PeerRefusal::Refused {
            because: "a recovery is no proposal".to_owned(),
            remedy: "stop the node, then use quorate raft recover or quorate snapshot restore".to_owned(),
        });
    }
    check_level(context, &proposal.command).map_err(PeerRefusal::Rejected)?;
    let (Command::AttestDead { node, .. } | Command::Leave { node }) = &proposal.command else {
        return Ok(());
    };
    let state = context.applied_state();
    if matches!(proposal.command, Command::Leave { .. }) {
        return plan::check_leaving(&state, node).map_err(PeerRefusal::Rejected);
    }
    let observed = context.observe_cluster(&state, context.now());
    if !context.is_leader() {
        return Ok(());
    }
    plan::check_attestation(&observed, &state, node).map_err(PeerRefusal::Rejected)
}

/// Can every node read this command, by what State has of them and what they reported since?
fn check_level(context: &NodeContext, command: &Command) -> Result<(), Rejection> {
    let level = command.required_level();
    // Most commands are as old as the log: for them State is not read at all, since that would slow busy keys.
    if level == FeatureLevel::FIRST {
        return Ok(());
    }
    let state = context.applied_state();
    state.check_level(level)?;
    // A node that no longer leads gets no reports: another node may have been upgraded since.
    match lock(&context.node_reports)
        .find_older_node(level)
        .filter(|_| level > state.level && context.is_leader())
    {
        None => Ok(()),
        Some(node) => Err(Rejection::Refused {
            because: format!(
                "this needs release {} on every node, and {node} runs an older one",
                level.first_release()
            ),
            remedy: format!("upgrade {node} first"),
        }),
    }
}

/// What this node knows of the quorum, for callers that are refused.
pub(in crate::node) fn describe_quorum(context: &NodeContext) -> String {
    if let Some(ahead) = context.local_epoch.newer_epoch() {
        let mine = context.local_epoch.current();
        return format!(
            "the cluster went on without {} in epoch {ahead}, and its data is of epoch {mine}; {REJOIN_REMEDY}",
            context.node_id()
        );
    }
    let (now, status) = (context.now(), context.raft_status.borrow());
    let heard = match status.leader_heard {
        Some(at) => format!("last heard from a leader {} ago", now.duration_since(at)),
        None => "no leader was heard".to_owned(),
    };
    if context.options.config.agent {
        let why = lock(&context.link_trouble).as_ref().map(|why| format!(" ({why})")).unwrap_or_default();
        return format!("{heard} on agent {}{why}", context.node_id());
    }
    format!(
        "{} of {} voters decide, {heard} on {}",
        status.members.voters.len() / 2 + 1,
        status.members.voters.len(),
        context.node_id()
    )
}

/// How long a caller may wait for a leader.
fn leader_search_time(context: &NodeContext) -> Duration {
    let lease = context.applied_state().cluster.settings.terms.lease;
    let heard = context.raft_status.borrow().leader_heard;
    let gone = heard.is_some_and(|at| context.now().duration_since(at) > lease);
    if gone { SHORT_SEARCH_TIMEOUT } else { SEARCH_TIMEOUT }
}

/// A proposal on its way.
struct PendingSubmit<'a> {
    /// Its place among those that were asked for together.
    index: usize,
    bytes: Bytes,
    request: Option<&'a RequestId>,
    /// Why an earlier try may have been appended, if one may.
    maybe_appended: Option<String>,
}

impl PendingSubmit<'_> {
    fn unknown_outcome(&self, why: String) -> SubmitError {
        SubmitError::OutcomeUnknown { why, request: self.request.cloned() }
    }

    /// What an attempt came to; `None` if it is to be tried again.
    fn finish_or_retry(
        &mut self,
        context: &NodeContext,
        answer: Result<Bytes, PeerRefusal>,
        (began, within): (Instant, Duration),
    ) -> Option<Result<Answer, SubmitError>> {
        let refusal = match answer {
            Ok(answer) => {
                let answer = codec::decode_answer(&answer);
                return Some(answer.map_err(|error| self.unknown_outcome(error.to_string())));
            }
            Err(refusal) => refusal,
        };
        let why = match refusal {
            PeerRefusal::NotLeader(_) => None,
            PeerRefusal::NoQuorum(why) => Some(why),
            // A request id makes it safe: the first of the two that is applied answers both.
            PeerRefusal::OutcomeUnknown(why) if self.request.is_some() => {
                self.maybe_appended = Some(why);
                None
            }
            PeerRefusal::OutcomeUnknown(why) => return Some(Err(self.unknown_outcome(why))),
            PeerRefusal::TooLarge(limit) => {
                return Some(Err(SubmitError::TooLarge { limit: limit as usize }));
            }
            PeerRefusal::Stopping if *context.stopping.borrow() => return Some(Err(SubmitError::Stopping)),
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
        // What may have been appended is worth asking for until the end, unless there is no leader to ask.
        let asks_on = self.maybe_appended.is_some() && why.is_none() && elapsed < within;
        if asks_on || elapsed < within.min(leader_search_time(context)) {
            return None;
        }
        Some(Err(match &self.maybe_appended {
            Some(maybe) => self.unknown_outcome(maybe.clone()),
            None => SubmitError::NoQuorum { why: why.unwrap_or_else(|| describe_quorum(context)) },
        }))
    }
}

/// Proposes a command through the leader.
pub(in crate::node) async fn submit(
    context: &NodeContext,
    proposal: &Proposal,
    within: Duration,
) -> Result<Answer, SubmitError> {
    let outcome = submit_all(context, std::slice::from_ref(proposal), within).await.pop();
    outcome.unwrap_or(Err(SubmitError::Stopping))
}

/// Proposes several commands through the leader, together where possible; gives the outcome of each in its place.
pub(in crate::node) async fn submit_all(
    context: &NodeContext,
    proposals: &[Proposal],
    within: Duration,
) -> Vec<Result<Answer, SubmitError>> {
    let mut outcomes: Vec<Option<Result<Answer, SubmitError>>> = Vec::with_capacity(proposals.len());
    let mut errands = Vec::with_capacity(proposals.len());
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
            errands.push(PendingSubmit {
                index: at,
                bytes,
                request: proposal.request_id.as_ref(),
                maybe_appended: None,
            });
        }
    }
    let (began, mut standing) = (Instant::now(), context.raft.subscribe_standing());
    while !errands.is_empty() {
        standing.borrow_and_update();
        let sent = errands.iter().map(|errand| errand.bytes.clone()).collect();
        let Ok(answers) = timeout_at(began + within, try_once(context, sent)).await else {
            for errand in errands {
                let why = format!("no answer within {} ms", within.as_millis());
                outcomes[errand.index] = Some(Err(errand.unknown_outcome(why)));
            }
            break;
        };
        let mut left = Vec::new();
        for (mut errand, answer) in errands.into_iter().zip(answers) {
            match errand.finish_or_retry(context, answer, (began, within)) {
                None => left.push(errand),
                done => outcomes[errand.index] = done,
            }
        }
        errands = left;
        if !errands.is_empty() {
            drop(timeout(POLL_INTERVAL, standing.changed()).await);
        }
    }
    outcomes.into_iter().flatten().collect()
}

/// One attempt for all of them; gives as many answers as there are proposals.
async fn try_once(context: &NodeContext, proposals: Vec<Bytes>) -> ProposalResults {
    let count = proposals.len();
    let tried = match context.raft.other_leader() {
        _ if context.options.config.agent => own_end::propose_by_leader(context, proposals).await,
        Some(_) => context.leader_queue.propose(proposals).await,
        None => Ok(propose_all_here(context, proposals).await),
    };
    let mut answers = tried.unwrap_or_else(|refusal| vec![Err(refusal); count]);
    answers.resize_with(count, || Err(PeerRefusal::OutcomeUnknown("it was not answered".to_owned())));
    answers
}

/// Proposes here, on the leader, what may be proposed; gives every answer in its place.
pub(in crate::node) async fn propose_all_here(
    context: &NodeContext,
    proposals: Vec<Bytes>,
) -> ProposalResults {
    let vetted: Vec<Result<(), PeerRefusal>> =
        proposals.iter().map(|proposal| check_proposal(context, proposal)).collect();
    let good = proposals.into_iter().zip(&vetted).filter(|(_, vet)| vet.is_ok()).map(|(one, _)| one);
    let entries = join_all(split_by_size(good).into_iter().map(|proposals| async move {
        let count = proposals.len();
        match async { context.raft.member()?.propose_all(proposals).await }.await {
            Ok(answers) => answers.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(to_peer_refusal(context, error)); count],
        }
    }));
    let mut answers = entries.await.into_iter().flatten();
    let mut next = || {
        answers.next().unwrap_or_else(|| Err(PeerRefusal::OutcomeUnknown("it was not answered".to_owned())))
    };
    vetted.into_iter().map(|vet| vet.and_then(|()| next())).collect()
}

/// Cuts a list where its parts would be too large to be proposed together.
fn split_by_size(proposals: impl Iterator<Item = Bytes>) -> Vec<Vec<Bytes>> {
    let (mut parts, mut bytes) = (Vec::<Vec<Bytes>>::new(), usize::MAX);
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

/// State as of a quorum round that began after this call.
pub(in crate::node) async fn read_linearizable(
    context: &NodeContext,
    within: Duration,
) -> Result<Arc<State>, SubmitError> {
    let began = Instant::now();
    let (deadline, patience) = (began + within, began + within.min(leader_search_time(context)));
    if context.options.config.agent {
        let because = format!("{} is an agent, which has only its part of State", context.node_id());
        return Err(SubmitError::Refused { because, remedy: "ask a node with a log".to_owned() });
    }
    loop {
        let round = timeout_at(deadline, read_index(context)).await;
        match round {
            Ok(Ok(index)) => return wait_for_applied(context, index, deadline).await,
            Ok(Err(PeerRefusal::Stopping)) if *context.stopping.borrow() => {
                return Err(SubmitError::Stopping);
            }
            Ok(Err(PeerRefusal::Refused { because, remedy })) => {
                return Err(SubmitError::Refused { because, remedy });
            }
            Ok(Err(_)) if Instant::now() < patience => tokio::time::sleep(POLL_INTERVAL).await,
            // A read changes nothing: without an answer there was none.
            Ok(Err(_)) | Err(_) => return Err(SubmitError::NoQuorum { why: describe_quorum(context) }),
        }
    }
}

async fn wait_for_applied(
    context: &NodeContext,
    index: u64,
    deadline: Instant,
) -> Result<Arc<State>, SubmitError> {
    let mut status = context.raft_status.clone();
    let reached = timeout_at(deadline, status.wait_for(|status| status.applied >= index)).await;
    match reached {
        Ok(Ok(_)) => Ok(context.applied_state()),
        Ok(Err(_)) => Err(SubmitError::Stopping),
        Err(_) => {
            let why = format!("{} has not caught up to entry {index}", context.node_id());
            Err(SubmitError::NoQuorum { why })
        }
    }
}

/// A quorum round by the leader.
async fn read_index(context: &NodeContext) -> Result<u64, PeerRefusal> {
    match context.raft.other_leader() {
        Some(_) => context.leader_queue.read_index().await,
        None => read_index_here(context).await,
    }
}

/// A quorum round by this node.
pub(in crate::node) async fn read_index_here(context: &NodeContext) -> Result<u64, PeerRefusal> {
    context.raft.read_index().await.map_err(|error| refuse_not_leading(context, error))
}
