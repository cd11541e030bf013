//! The single stream to a remote leader, over which callers on this node propose and read. Waiting calls are sent in
//! batches. A proposal that is unanswered when the stream ends has an unknown outcome. Proposals are opaque bytes here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use quorate_api::ports::MAX_SUBMIT_BATCH;
use quorate_proto::cluster::Packet;
use quorate_raft::{MAX_BATCHES_IN_FLIGHT, may_overlap};
use quorate_transport::TrafficClass;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::context::NodeContext;
use crate::context::leader_queue::{LeaderQueueReceiver, QueuedProposals, ReplySender};
use crate::leader::proposals;
use crate::peers::client::{CallError, classify_failure, encode_packet, leader_calls};
use crate::peers::protocol::{
    LeaderReply, LeaderRequest, MAX_FORWARDED, PeerRefusal, ProposalResults, decode_message,
};

/// The size limit of a batch, not counting the proposals of its last caller.
const MAX_BATCH_BYTES: usize = 128 * 1024;
/// How long the leader may take to accept the stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// After a failure, all callers are refused immediately for this long, unless the leader changes first.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How many requests of one node the leader handles concurrently. At the limit it stops reading the stream.
const MAX_REQUESTS: usize = 64;

/// Sends requests to the leader until the node ends. Runs on the callers' runtime, which saves a thread switch.
pub(crate) async fn forward_to_leader(context: Arc<NodeContext>, mut requests: LeaderQueueReceiver) {
    let mut standing = context.replica.raft.subscribe_standing();
    let me = context.this.raft_id.0;
    loop {
        standing.borrow_and_update();
        if let Some(leader) = context.replica.raft.other_leader() {
            match open_stream(&context, leader).await {
                Ok((sender, answers)) => {
                    let mut session = ProposalSession {
                        requests: sender,
                        last_id: 0,
                        pending_proposals: BTreeMap::new(),
                        pending_reads: None,
                    };
                    let why = session.run(&context, leader, answers, &mut requests).await;
                    session.fail_pending(&why);
                }
                Err(error) => tracing::debug!(leader, %error, "no stream to the leader"),
            }
        }
        let remote_leader_known = async {
            drop(timeout(RETRY_DELAY, standing.changed()).await);
            standing.wait_for(|standing| standing.leader.is_some_and(|leader| leader != me)).await.is_ok()
        };
        if !requests.refuse_callers_until(remote_leader_known).await {
            return;
        }
    }
}

impl LeaderQueueReceiver {
    /// Refuses callers while `meanwhile` runs, so that they look for the leader again. False when the node ends.
    async fn refuse_callers_until(&mut self, meanwhile: impl Future<Output = bool>) -> bool {
        tokio::pin!(meanwhile);
        loop {
            tokio::select! {
                biased;
                write = self.writes.receive_first() => match write {
                    Some(write) => drop(write.reply.send(Err(PeerRefusal::NotLeader(None)))),
                    None => return false,
                },
                read = self.reads.receive_first() => match read {
                    Some(reply) => drop(reply.send(Err(PeerRefusal::NotLeader(None)))),
                    None => return false,
                },
                is_running = &mut meanwhile => return is_running,
            }
        }
    }

    /// Returns `first` and as many of the proposals queued behind it as fit into one batch.
    fn take_batch(&mut self, first: QueuedProposals) -> Vec<QueuedProposals> {
        let size = |write: &QueuedProposals| write.proposals.iter().map(Bytes::len).sum::<usize>();
        let mut bytes = size(&first);
        let mut count = first.proposals.len();
        let mut batch = vec![first];
        while bytes < MAX_BATCH_BYTES && count + MAX_SUBMIT_BATCH <= MAX_FORWARDED {
            let Some(next) = self.writes.try_receive() else { break };
            (bytes, count) = (bytes + size(&next), count + next.proposals.len());
            batch.push(next);
        }
        self.writes.note_batch(batch.len());
        batch
    }
}

async fn open_stream(
    context: &NodeContext,
    leader: u64,
) -> Result<(mpsc::Sender<Packet>, Streaming<Packet>), CallError> {
    let name = format!("raft id {leader}");
    let (out, packets) = mpsc::channel(MAX_BATCHES_IN_FLIGHT + 1);
    match timeout(
        OPEN_TIMEOUT,
        leader_calls(&context.peers.dialer, leader).relay(ReceiverStream::new(packets)),
    )
    .await
    {
        Ok(Ok(answer)) => Ok((out, answer.into_inner())),
        Ok(Err(status)) => Err(classify_failure(&name, &status)),
        Err(_) => {
            // Another segment may answer.
            context.peers.dialer.reset_connection(leader, TrafficClass::LeaderRequests);
            Err(CallError::Unanswered { address: name, why: "it did not answer in time".to_owned() })
        }
    }
}

struct ProposalSession {
    requests: mpsc::Sender<Packet>,
    last_id: u64,
    /// Proposals that were sent and not answered.
    pending_proposals: BTreeMap<u64, Vec<(usize, ReplySender<ProposalResults>)>>,
    /// Only one quorum round is in flight. A caller that arrives later needs a round that begins later.
    pending_reads: Option<(u64, Vec<ReplySender<u64>>)>,
}

impl ProposalSession {
    /// Runs until the stream ends, the leader changes or the node shuts down. Returns the reason.
    async fn run(
        &mut self,
        context: &NodeContext,
        leader: u64,
        mut answers: Streaming<Packet>,
        requests: &mut LeaderQueueReceiver,
    ) -> String {
        let mut standing = context.replica.raft.subscribe_standing();
        let leader_changed = standing.wait_for(|standing| standing.leader != Some(leader));
        tokio::pin!(leader_changed);
        loop {
            let sent = tokio::select! {
                packet = answers.message() => match packet {
                    Ok(Some(packet)) => self.deliver_reply(&packet),
                    Ok(None) => Err("the leader ended the stream".to_owned()),
                    Err(status) => Err(classify_failure("the leader", &status).to_string()),
                },
                write = requests.writes.receive_first(), if self.can_send_batch() => match write {
                    Some(first) => self.send_proposals(requests.take_batch(first)),
                    None => Err("the node ends".to_owned()),
                },
                readers = requests.reads.receive_all(), if self.pending_reads.is_none() => match readers {
                    Some(readers) => self.send_read(readers),
                    None => Err("the node ends".to_owned()),
                },
                _ = &mut leader_changed => Err("the leader changed".to_owned()),
            };
            if let Err(why) = sent {
                return why;
            }
        }
    }

    fn send_request(&mut self, request: &LeaderRequest) -> Result<(), String> {
        // The channel has room for all requests that can be in flight.
        self.requests
            .try_send(encode_packet(request))
            .map_err(|_| "the stream to the leader is closed".to_owned())
    }

    /// True if another batch of proposals may be sent now.
    fn can_send_batch(&self) -> bool {
        let count = |replies: &Vec<(usize, ReplySender<ProposalResults>)>| {
            replies.iter().map(|(count, _)| count).sum::<usize>()
        };
        self.pending_proposals.len() < MAX_BATCHES_IN_FLIGHT
            && self.pending_proposals.values().all(|replies| may_overlap(count(replies)))
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn send_proposals(&mut self, batch: Vec<QueuedProposals>) -> Result<(), String> {
        let id = self.next_id();
        let mut proposals = Vec::new();
        let mut replies = Vec::with_capacity(batch.len());
        for write in batch {
            replies.push((write.proposals.len(), write.reply));
            proposals.extend(write.proposals);
        }
        self.pending_proposals.insert(id, replies);
        self.send_request(&LeaderRequest::Propose { id, proposals })
    }

    fn send_read(&mut self, readers: Vec<ReplySender<u64>>) -> Result<(), String> {
        let id = self.next_id();
        self.pending_reads = Some((id, readers));
        self.send_request(&LeaderRequest::Read { id })
    }

    fn deliver_reply(&mut self, packet: &Packet) -> Result<(), String> {
        // Send errors are ignored: a caller that gave up needs no answer.
        match decode_message(&packet.body)
            .map_err(|error| format!("the leader's answer cannot be read: {error}"))?
        {
            LeaderReply::Proposed { id, answers } => {
                let mut answers = answers.into_iter();
                for (count, reply) in self.pending_proposals.remove(&id).unwrap_or_default() {
                    drop(reply.send(Ok(answers.by_ref().take(count).collect())));
                }
            }
            LeaderReply::Read { id, index } => {
                if let Some((_, readers)) = self.pending_reads.take_if(|(sent, _)| *sent == id) {
                    for reply in readers {
                        drop(reply.send(index.clone()));
                    }
                }
            }
        }
        Ok(())
    }

    /// Fails all unanswered requests. A proposal may have been appended, so its outcome is unknown. A read can be
    /// retried.
    fn fail_pending(self, why: &str) {
        for (_, reply) in self.pending_proposals.into_values().flatten() {
            drop(reply.send(Err(PeerRefusal::OutcomeUnknown(why.to_owned()))));
        }
        for reply in self.pending_reads.into_iter().flat_map(|(_, readers)| readers) {
            drop(reply.send(Err(PeerRefusal::NotLeader(None))));
        }
    }
}

/// Serves the leader's end of one node's stream, until either side closes it.
pub(crate) async fn serve_leader_requests(
    context: Arc<NodeContext>,
    mut requests: Streaming<Packet>,
    answers: mpsc::Sender<Result<Packet, Status>>,
) {
    let permits = Arc::new(Semaphore::new(MAX_REQUESTS));
    while let Some(Ok(packet)) = requests.next().await {
        let Ok(request) = decode_message::<LeaderRequest>(&packet.body) else { return };
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        let context = context.clone();
        let answers = answers.clone();
        tokio::spawn(async move {
            let answer = match request {
                LeaderRequest::Propose { id, proposals } => LeaderReply::Proposed {
                    id,
                    answers: proposals::propose_all_here(&context, proposals).await,
                },
                LeaderRequest::Read { id } => {
                    LeaderReply::Read { id, index: proposals::read_index_here(&context).await }
                }
            };
            // A node that has disconnected needs no answer.
            drop(answers.send(Ok(encode_packet(&answer))).await);
            drop(permit);
        });
    }
}
