//! How a node without a log learns who leads: it asks those that have one.

use std::convert::Infallible;
use std::sync::Mutex;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_core::ids::{ClusterId, Endpoint, Epoch, RaftId};
use quorate_core::units::Millis;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::node::context::{NodeContext, lock};
use crate::node::leader::proposals::describe_quorum;
use crate::node::peers::client::{
    PeerClients, UrgentCalls, classify_failure, decode_packet, encode_packet, member_calls,
};
use crate::raft::RaftStanding;
use crate::transport::{Dialer, TrafficClass};

/// The longest that a node holds its answer back.
const MAX_PATIENCE: Millis = Millis(2_000);
/// For the connection and the way, beside that.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Who leads?
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::node) struct LeaderQuestion {
    pub cluster: ClusterId,
    /// The term whose leader does not answer the asker.
    pub doubted_term: Option<u64>,
    /// How long the answer may wait for another one.
    pub patience: Millis,
}

/// The leader, as some node knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct LeaderHint {
    pub epoch: Epoch,
    pub term: u64,
    pub leader: RaftId,
    pub endpoints: Vec<Endpoint>,
    /// Those who may lead next.
    pub voters: Vec<(RaftId, Vec<Endpoint>)>,
}

/// An error says why no leader is known here.
pub(in crate::node) async fn answer_question(
    context: &NodeContext,
    question: LeaderQuestion,
) -> Result<LeaderHint, String> {
    let me = context.node_id();
    if question.cluster != context.identity.cluster {
        return Err(format!("{me} is of cluster {}, not of {}", context.identity.cluster, question.cluster));
    }
    if context.raft.member().is_err() {
        return Err(format!("{me} is an agent"));
    }
    let mut standing = context.raft.subscribe_standing();
    let is_news = |now: &RaftStanding| {
        now.leader.is_some()
            && (Some(now.term) != question.doubted_term || now.leader == Some(context.raft_id.0))
    };
    let patience = Duration::from_millis(question.patience.min(MAX_PATIENCE).0);
    drop(timeout(patience, standing.wait_for(is_news)).await);
    let RaftStanding { term, leader, members, .. } = standing.borrow().clone();
    let leader = leader.filter(|_| context.local_epoch.newer_epoch().is_none());
    let (leader, endpoints) = leader
        .and_then(|leader| Some((RaftId(leader), members.endpoints.get(&leader)?.clone())))
        .ok_or_else(|| describe_quorum(context))?;
    let voters = members
        .voters
        .iter()
        .filter_map(|id| Some((RaftId(*id), members.endpoints.get(id)?.clone())))
        .collect();
    Ok(LeaderHint { epoch: context.local_epoch.current(), term, leader, endpoints, voters })
}

/// Asks these addresses in turn, the next beside one that is slow: each costs a handshake. The first plausible hint counts;
/// an error says what the last one said.
pub(super) async fn ask_for_leader(
    clients: &PeerClients,
    addresses: &[&String],
    question: &LeaderQuestion,
    is_plausible: impl Fn(&LeaderHint) -> bool,
) -> Result<LeaderHint, String> {
    let (mut unasked, mut answers) = (addresses.iter(), FuturesUnordered::new());
    let head_start = Duration::from_millis(question.patience.0 / 2);
    let mut outcome = Err("no address of the cluster is known".to_owned());
    loop {
        answers.extend(unasked.next().map(|address| ask_address(clients, address, question)));
        match timeout(head_start, answers.next()).await {
            Ok(Some(Ok(hint))) if is_plausible(&hint) => return Ok(hint),
            Ok(Some(Err(why))) => outcome = Err(why),
            Ok(None) => return outcome,
            Ok(Some(Ok(_))) | Err(_) => {}
        }
    }
}

async fn ask_address(
    clients: &PeerClients,
    address: &str,
    question: &LeaderQuestion,
) -> Result<LeaderHint, String> {
    ask_node(clients.urgent_calls(address).map_err(|error| error.to_string())?, address, question).await
}

/// Keeps a connection to each voter. When the leader dies, a thousand agents then need no handshake to find the next one
/// and speak to it; so many would take it longer than a lease.
pub(super) struct VoterConnections<'a> {
    dialer: &'a Dialer,
    voters: Mutex<Vec<RaftId>>,
}

impl<'a> VoterConnections<'a> {
    pub(super) fn new(dialer: &'a Dialer) -> Self {
        Self { dialer, voters: Mutex::default() }
    }

    /// From now on the leader and the voters of this hint are dialled.
    pub(super) fn follow_hint(&self, hint: &LeaderHint) {
        let others =
            hint.voters.iter().filter(|(id, _)| *id != hint.leader).map(|(id, endpoints)| (*id, endpoints));
        let mut voters = Vec::new();
        for (id, endpoints) in others.chain([(hint.leader, &hint.endpoints)]) {
            self.dialer.set_endpoints(id.0, endpoints);
            voters.push(id);
        }
        let earlier = std::mem::replace(&mut *lock(&self.voters), voters.clone());
        earlier.iter().filter(|id| !voters.contains(id)).for_each(|id| self.dialer.forget_peer(id.0));
    }

    /// A connection that is silent takes the next segment, if there is one.
    async fn ask_voter(&self, id: RaftId, question: &LeaderQuestion) -> Result<LeaderHint, String> {
        let began = Instant::now();
        let answer = ask_node(member_calls(self.dialer, id.0), "a voter", question).await;
        if answer.is_err()
            && began.elapsed() >= answer_time(question)
            && self.dialer.endpoints(id.0).len() > 1
        {
            self.dialer.reset_connection(id.0, TrafficClass::Heartbeat);
        }
        answer
    }

    /// Asks all voters but this one at once. The first wanted hint counts.
    pub(super) async fn ask_voters(
        &self,
        except: Option<RaftId>,
        question: &LeaderQuestion,
        is_wanted: impl Fn(&LeaderHint) -> bool,
    ) -> Option<LeaderHint> {
        let asked: Vec<RaftId> =
            lock(&self.voters).iter().copied().filter(|id| Some(*id) != except).collect();
        let mut answers: FuturesUnordered<_> = asked.iter().map(|id| self.ask_voter(*id, question)).collect();
        while let Some(answer) = answers.next().await {
            if let Some(hint) = answer.ok().filter(&is_wanted) {
                return Some(hint);
            }
        }
        None
    }

    /// Opens the connections, and now and then those that broke or are to new voters.
    pub(super) async fn keep_open(
        &self,
        cluster: &ClusterId,
        leader: &LeaderHint,
        delay: Duration,
    ) -> Infallible {
        let question = LeaderQuestion { cluster: cluster.clone(), doubted_term: None, patience: Millis(0) };
        sleep(delay).await;
        loop {
            let asked = ask_node(member_calls(self.dialer, leader.leader.0), "the leader", &question).await;
            asked.iter().filter(|hint| hint.leader == leader.leader).for_each(|hint| self.follow_hint(hint));
            self.ask_voters(Some(leader.leader), &question, |_| false).await;
            sleep(REFRESH_INTERVAL).await;
        }
    }
}

fn answer_time(question: &LeaderQuestion) -> Duration {
    Duration::from_millis(question.patience.0) + ANSWER_TIMEOUT
}

async fn ask_node(
    mut calls: UrgentCalls,
    address: &str,
    question: &LeaderQuestion,
) -> Result<LeaderHint, String> {
    match timeout(answer_time(question), calls.find_leader(encode_packet(question))).await {
        Ok(Ok(answer)) => decode_packet(answer.get_ref()).map_err(|status| status.message().to_owned())?,
        Ok(Err(status)) if status.code() == tonic::Code::Unimplemented => {
            Err(format!("{address} runs a release that knows no agents"))
        }
        Ok(Err(status)) => Err(classify_failure(address, &status).to_string()),
        Err(_) => Err(format!("{address} did not answer in time")),
    }
}
