//! Probes one link: a persistent connection to one address of one node, a ping at each interval, and a new connection
//! once answers stop. An answer that is late because this node itself stalled does not count as a miss.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_host::ticks::next_tick;
use quorate_model::reach::{LinkFault, MISSES_UNTIL_DOWN, SentRows};
use quorate_model::units::Millis;
use quorate_proto::cluster::Packet;
use quorate_proto::cluster::cluster_client::ClusterClient;
use quorate_transport::ProbeSocket;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::LinkTarget;
use crate::context::NodeContext;
use crate::context::reach_state::LinkChange;
use crate::peers::client::{encode_packet, find_io_error};
use crate::peers::protocol::{decode_message, encode_message};
use crate::reach::one_way_probe::OneWayProbe;
use crate::reach::protocol::{Ping, Pong};

/// The longest wait for an answer, however slow the link.
const MAX_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// After this many consecutive lost probes, a node counts as gone and is probed half as often.
const GONE_AFTER: u32 = 20;

/// Probes until the task is aborted.
pub(super) async fn probe_link(context: Arc<NodeContext>, target: LinkTarget) {
    let forget = ForgetLinkOnDrop { context: context.clone(), target: target.clone() };
    let sent_rows = SentRows::default();
    let opened = Instant::now();
    let mut probe = LinkProbe {
        context,
        target,
        sent_rows,
        last_number: 0,
        lost_in_a_row: 0,
        opened_at: opened,
        datagram_address: None,
        socket: ProbeSocket::default(),
        retransmissions: 0,
    };
    loop {
        let began = Instant::now();
        let fault = match probe.open_stream().await {
            Ok((up, pongs)) => probe.run_session(up, pongs).await,
            Err(fault) => {
                probe.record_miss(fault);
                fault
            }
        };
        probe.socket = ProbeSocket::default();
        probe.retransmissions = 0;
        tracing::trace!(to = %forget.target.node, segment = %forget.target.endpoint.segment, %fault, "a probe failed");
        let interval = super::probe_interval(&probe.context);
        let rest = if probe.lost_in_a_row > GONE_AFTER { interval * 2 } else { interval };
        sleep_until(began + rest).await;
    }
}

/// Forgets a link that is not probed any more, so that it is not judged by its last state.
struct ForgetLinkOnDrop {
    context: Arc<NodeContext>,
    target: LinkTarget,
}

impl Drop for ForgetLinkOnDrop {
    fn drop(&mut self) {
        lock(&self.context.peers.reach).forget_link(&self.target.node, &self.target.endpoint.segment);
    }
}

struct LinkProbe {
    context: Arc<NodeContext>,
    target: LinkTarget,
    sent_rows: SentRows,
    last_number: u64,
    lost_in_a_row: u32,
    opened_at: Instant,
    datagram_address: Option<SocketAddr>,
    socket: ProbeSocket,
    /// The count of the connection at its last answer.
    retransmissions: u32,
}

impl LinkProbe {
    /// How long an answer is waited for: one interval, or more where the round trip is long.
    fn answer_timeout(&self) -> Duration {
        let rtt = lock(&self.context.peers.reach).rtt_us(&self.target.node, &self.target.endpoint.segment);
        let usual = Duration::from_micros(u64::from(rtt.unwrap_or_default())) * 8 + Duration::from_millis(50);
        usual.min(MAX_ANSWER_TIMEOUT).max(super::probe_interval(&self.context))
    }

    async fn open_stream(&mut self) -> Result<(mpsc::Sender<Ping>, Streaming<Packet>), LinkFault> {
        (self.sent_rows, self.opened_at) = (SentRows::default(), Instant::now());
        if let Some(datagrams) = &self.context.peers.datagrams {
            // The host name may resolve to another address by now.
            let resolved = timeout(self.answer_timeout(), datagrams.resolve(&self.target.endpoint)).await;
            self.datagram_address = resolved.ok().and_then(Result::ok);
        }
        let channel = self.context.peers.dialer.probe_channel(&self.target.endpoint, self.socket.clone());
        let (up, pings) = mpsc::channel::<Ping>(4);
        // The channel is still empty, so this cannot fail. The first ping follows without waiting for an answer.
        drop(up.try_send(self.target.build_hello(&self.context)));
        self.send_datagram();
        self.send_ping(&up);
        let packets = ReceiverStream::new(pings).map(|ping| encode_packet(&ping));
        match timeout(self.answer_timeout() * 2, ClusterClient::new(channel).reach(packets)).await {
            Ok(Ok(answer)) => Ok((up, answer.into_inner())),
            Ok(Err(status)) => {
                self.context.receive_disk_in_status(&self.target.node, &status);
                Err(fault_from_status(&status))
            }
            Err(_) => Err(LinkFault::Silent),
        }
    }

    /// Sends pings until the connection breaks or no answer comes.
    async fn run_session(&mut self, up: mpsc::Sender<Ping>, mut pongs: Streaming<Packet>) -> LinkFault {
        // The first was sent when the connection was opened.
        let mut waiting = BTreeMap::from([(self.last_number, self.opened_at)]);
        let mut due = self.opened_at + super::probe_interval(&self.context);
        loop {
            match timeout_at(due, pongs.next()).await {
                Ok(Some(Ok(packet))) => match decode_message::<Pong>(&packet.body) {
                    Ok(Pong::Pong { number, rows, disks }) => {
                        self.context.receive_disks(&self.target.node, disks);
                        self.accept_rows(rows);
                        if let Some(sent) = waiting.get(&number) {
                            self.record_answer(sent.elapsed());
                        }
                        waiting.retain(|sent, _| *sent > number);
                    }
                    Ok(Pong::Refused(why)) => {
                        tracing::debug!(to = %self.target.node, why, "a probe was refused");
                        self.record_miss(LinkFault::Denied);
                        return LinkFault::Denied;
                    }
                    Err(_) => return self.record_broken_stream(LinkFault::Denied),
                },
                Ok(Some(Err(status))) => return self.record_broken_stream(fault_from_status(&status)),
                Ok(None) => return self.record_broken_stream(LinkFault::Silent),
                Err(_) => {
                    let interval = super::probe_interval(&self.context);
                    let within = self.answer_timeout();
                    let late = due.elapsed();
                    if late > interval / 2 {
                        // This node stalled, so answers may have arrived unread. The other node is not blamed for that.
                        waiting.values_mut().for_each(|sent| *sent += late);
                    }
                    // A ping is sent slightly after its tick. Allow for that, so that it is overdue at the intended
                    // later tick.
                    let within = within.saturating_sub(interval / 10);
                    let overdue =
                        waiting.iter().find(|(_, sent)| sent.elapsed() >= within).map(|(at, _)| *at);
                    if let Some(number) = overdue {
                        waiting.remove(&number);
                        self.record_miss(LinkFault::Silent);
                        if self.lost_in_a_row >= MISSES_UNTIL_DOWN {
                            return LinkFault::Silent;
                        }
                    }
                    due = next_tick(interval);
                    // While pings are answered, they show all that a datagram would.
                    if !waiting.is_empty() || self.lost_in_a_row > 0 {
                        self.send_datagram();
                    }
                    if !self.send_ping(&up) {
                        return self.record_broken_stream(LinkFault::Silent);
                    }
                    waiting.insert(self.last_number, Instant::now());
                }
            }
        }
    }

    fn send_ping(&mut self, up: &mpsc::Sender<Ping>) -> bool {
        self.last_number += 1;
        let context = &self.context;
        let to = &self.target.node;
        let rows =
            lock(&context.peers.reach).unsent_rows(&mut self.sent_rows, context.node_id(), to, boot_now());
        // If the queue is full, nothing leaves: the ping counts as lost, like one without an answer.
        let sent = up.try_send(Ping::Ping { number: self.last_number, rows });
        !matches!(sent, Err(mpsc::error::TrySendError::Closed(_)))
    }

    /// Sends one datagram. It is never retried, since only its arrival means anything.
    fn send_datagram(&self) {
        let (Some(datagrams), Some(address)) = (&self.context.peers.datagrams, self.datagram_address) else {
            return;
        };
        let context = &self.context;
        let probe = OneWayProbe {
            cluster: context.this.identity.cluster.clone(),
            from: context.node_id().clone(),
            raft_id: context.this.raft_id,
            boot: context.this.boot.clone(),
            sent_at: boot_now(),
            to: self.target.raft_id,
            segment: self.target.endpoint.segment.clone(),
        };
        drop(datagrams.send(address, &encode_message(&probe)));
    }

    fn accept_rows(&self, rows: Vec<(Arc<quorate_model::reach::ReachRow>, Millis)>) {
        let terms = self.context.applied_state().cluster.settings.terms;
        lock(&self.context.peers.reach).accept_rows(&self.target.node, rows, boot_now(), terms);
    }

    fn record_answer(&mut self, rtt: Duration) {
        self.lost_in_a_row = 0;
        let node = &self.target.node;
        let segment = &self.target.endpoint.segment;
        let rtt_us = u32::try_from(rtt.as_micros()).unwrap_or(u32::MAX);
        let count = self.socket.read_counters().map_or(0, |counters| counters.retransmissions);
        let was_resent = std::mem::replace(&mut self.retransmissions, count) < count;
        let change =
            lock(&self.context.peers.reach).record_answer(node, segment, boot_now(), rtt_us, was_resent);
        self.apply_link_change(change);
        self.context.peers.dialer.mark_answered(self.target.raft_id.0, segment);
    }

    fn record_broken_stream(&mut self, fault: LinkFault) -> LinkFault {
        self.record_miss(fault);
        fault
    }

    fn record_miss(&mut self, fault: LinkFault) {
        self.lost_in_a_row = self.lost_in_a_row.saturating_add(1);
        let node = &self.target.node;
        let segment = &self.target.endpoint.segment;
        let recent = Millis(self.answer_timeout().as_millis() as u64);
        let change = lock(&self.context.peers.reach).record_miss(node, segment, boot_now(), fault, recent);
        self.apply_link_change(change);
    }

    fn apply_link_change(&self, change: LinkChange) {
        let peer = self.target.raft_id.0;
        let segment = &self.target.endpoint.segment;
        match change {
            LinkChange::Unchanged => {}
            LinkChange::Restored => self.context.peers.dialer.mark_working(peer, segment),
            LinkChange::Lost { has_alternative: elsewhere } => {
                tracing::info!(to = %self.target.node, %segment, elsewhere, "a link is down");
                self.context.peers.dialer.mark_broken(peer, segment, elsewhere);
            }
        }
    }
}

pub(super) fn fault_from_io(error: &std::io::Error) -> LinkFault {
    match error.kind() {
        ErrorKind::ConnectionRefused => LinkFault::Refused,
        ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable => {
            LinkFault::NoRoute
        }
        _ => LinkFault::Silent,
    }
}

fn fault_from_status(status: &Status) -> LinkFault {
    if matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied | Code::Unimplemented) {
        return LinkFault::Denied;
    }
    // The certificate is of another secret, and so of another cluster.
    if quorate_transport::WrongSecret::find(status).is_some() {
        return LinkFault::Denied;
    }
    find_io_error(status).map_or(LinkFault::Silent, fault_from_io)
}
