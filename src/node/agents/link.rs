//! The link of a node without a log: it sends reports to the leader, and receives parts of State and leases. The link
//! finds the leader and follows changes of leader. The [`LinkEnd`] supplies the reports and handles parts and leases.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, Fuse, FusedFuture, FutureExt, OptionFuture};
use quorate_model::disk::DiskTrouble;
use quorate_model::ids::{ClusterId, Endpoint, LeaseEpoch, NodeId};
use quorate_model::lease::{LeaseAnswer, LeaseTerms};
use quorate_model::level::FeatureLevel;
use quorate_model::names::NameMap;
use quorate_model::observation::{NodeData, NodeReport};
use quorate_model::units::WallMs;
use quorate_proto::cluster::Packet;
use quorate_state::State;
use quorate_transport::{AddressOverrides, ClusterSecret, Dialer, LocalEpoch, TrafficClass};
use rand::seq::SliceRandom;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::leader_search::{LeaderHint, LeaderQuestion, VoterConnections, ask_for_leader};
use crate::heartbeat_loop::{HeartbeatStream, exchange_heartbeats};
use crate::peer_level;
use crate::peers::client::{PeerClients, classify_failure, encode_packet, member_calls};
use crate::peers::protocol::{FromLeader, HeartbeatHello, HostsReport, ToLeader, decode_message};

const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// The first pause after a failure; it doubles up to a heartbeat.
const RETRY_DELAY: Duration = Duration::from_millis(20);
const ADDRESSES_IN_A_ROUND: usize = 8;
/// Long, because the link detects a silent leader by itself and the connection seldom has to ping.
pub(crate) const MAX_SILENCE: Duration = Duration::from_secs(60);

/// Events that a link reports to its end, besides parts and leases.
pub(crate) enum LinkEvent<'a> {
    /// The link is connecting to this leader.
    Leader(&'a LeaderHint),
    /// Why the link has no leader.
    Trouble(&'a str),
    /// The leader responds, but has granted no lease for a long time.
    NoLease,
    /// The leader does not know this node.
    Removed,
    /// The size in bytes of a message sent or received.
    Traffic { sent: usize, received: usize },
}

pub(crate) trait LinkEnd: Sync {
    /// Returns `None` until the node is admitted.
    fn build_hello(&self) -> Option<HeartbeatHello>;
    /// Returns the heartbeat to send now, or `None` if the node must stay silent.
    fn next_heartbeat(&self) -> Option<NodeReport>;
    /// Notified when the leader should learn of a change before the next regular heartbeat.
    fn early_heartbeat(&self) -> &Notify;
    /// Handles a part. A part from another leader may be older than the previous one.
    fn accept_part(&self, part: &State);
    /// Handles a lease answer. A part of the answer's revision always arrives first.
    fn accept_answer(&self, answer: &LeaseAnswer);
    fn note_event(&self, event: LinkEvent<'_>);
    fn deleted_data(&self) -> Option<Arc<NodeData>> {
        None
    }
    /// Handles the cluster's time, and returns what this host's clock shows. A cell keeps its own time.
    fn exchange_time(&self, _: HostsReport) -> Option<WallMs> {
        None
    }
    fn wants_names(&self) -> bool {
        false
    }
    fn accept_names(&self, _: &NameMap) {}
    fn disk_trouble(&self) -> Option<DiskTrouble> {
        None
    }
}

pub(crate) struct LinkRoute {
    pub cluster: ClusterId,
    pub secret: ClusterSecret,
    pub address_overrides: AddressOverrides,
    pub dialer: Dialer,
    /// Addresses at which to ask for the leader, in addition to the nodes that parts name.
    pub addresses: Vec<String>,
}

impl LinkRoute {
    /// Creates a route with its own connections.
    pub(crate) fn new(
        cluster: ClusterId,
        secret: ClusterSecret,
        addresses: Vec<String>,
        (address_overrides, epoch): (AddressOverrides, LocalEpoch),
    ) -> Self {
        let overrides = address_overrides.clone();
        let dialer =
            Dialer::with_overrides(cluster.clone(), 0, secret.clone(), MAX_SILENCE, overrides, epoch);
        Self { cluster, secret, address_overrides, dialer, addresses }
    }

    /// Returns clients that connect by address. Their connections close when the value is dropped.
    pub(crate) fn open_clients(&self) -> PeerClients {
        PeerClients::new(self.secret.clone(), self.address_overrides.clone(), self.dialer.tls().clone())
    }
}

/// The node-to-node addresses of the nodes with a log.
pub(crate) fn list_addresses(part: &State) -> Vec<String> {
    part.log_keepers().flat_map(|(_, record)| &record.facts.endpoints).map(Endpoint::address).collect()
}

/// Keeps `end` connected to its leader. `terms` apply until the cluster sends its own.
pub(crate) async fn run_link(route: &LinkRoute, end: &impl LinkEnd, terms: LeaseTerms) -> Infallible {
    let voters = &VoterConnections::new(&route.dialer);
    let mut link =
        Link { voters, route, end, terms, addresses: route.addresses.clone(), standing: None, failures: 0 };
    let mut leader = link.search().find_leader(None, false).await;
    loop {
        end.note_event(LinkEvent::Leader(&leader));
        voters.follow_hint(&leader);
        let delay = link.own_turn() * 8 + Duration::from_millis(link.terms.heartbeat.0);
        let outcome = tokio::select! {
            outcome = link.speak_to(&leader) => outcome,
            never = voters.keep_open(&route.cluster, &leader, delay) => match never {},
        };
        leader = match outcome {
            Ok(next) => next,
            Err(why) => {
                // An end that is not admitted yet has a more precise reason of its own.
                if end.build_hello().is_some() {
                    end.note_event(LinkEvent::Trouble(&why));
                }
                sleep(link.next_pause()).await;
                link.search().find_leader(Some(&leader), false).await
            }
        };
    }
}

struct Link<'a, E> {
    route: &'a LinkRoute,
    voters: &'a VoterConnections<'a>,
    end: &'a E,
    terms: LeaseTerms,
    addresses: Vec<String>,
    /// The node's lease epoch in the last part, and whether it was lost.
    standing: Option<(LeaseEpoch, bool)>,
    /// The number of consecutive streams that yielded no lease.
    failures: u32,
}

impl<E: LinkEnd> Link<'_, E> {
    /// Returns a copy for one search, which may run beside the open stream.
    fn search(&self) -> Self {
        Self { addresses: self.addresses.clone(), ..*self }
    }

    /// Searches until it finds a leader. With `wants_other`, that leader must not be the doubted one, which is not
    /// asked.
    async fn find_leader(mut self, doubted: Option<&LeaderHint>, wants_other: bool) -> LeaderHint {
        // Ask the doubted leader last: its host may be gone, which takes longest to detect.
        let is_doubted = |address: &String| {
            doubted.is_some_and(|it| it.endpoints.iter().any(|at| at.address() == *address))
        };
        self.addresses.shuffle(&mut rand::rng());
        self.addresses.sort_by_key(is_doubted);
        let cluster = self.route.cluster.clone();
        let patience = self.terms.heartbeat;
        let question = LeaderQuestion { cluster, doubted_term: doubted.map(|it| it.term), patience };
        let clients = self.route.open_clients();
        let mut pause = RETRY_DELAY;
        let mut in_turn = self.addresses.iter().cycle();
        let is_plausible = |hint: &LeaderHint| {
            doubted.is_none_or(|known| {
                (hint.epoch, hint.term) >= (known.epoch, known.term)
                    && !(wants_other && hint.leader == known.leader)
            })
        };
        // With several segments, a silent leader may still be reachable on the next one.
        let unasked = doubted.filter(|it| wants_other || it.endpoints.len() == 1).map(|it| it.leader);
        loop {
            if doubted.is_some()
                && let Some(hint) = self.voters.ask_voters(unasked, &question, is_plausible).await
            {
                return hint;
            }
            // While a stream is open, the voters are known. A leader that is merely busy must not be flooded with
            // handshakes.
            if wants_other {
                sleep(RETRY_DELAY.max(Duration::from_millis(patience.0 / 4))).await;
                continue;
            }
            let asked: Vec<&String> =
                in_turn.by_ref().take(self.addresses.len().min(ADDRESSES_IN_A_ROUND)).collect();
            match ask_for_leader(&clients, &asked, &question, is_plausible).await {
                Ok(hint) => return hint,
                Err(why) => self.end.note_event(LinkEvent::Trouble(&why)),
            }
            sleep(pause).await;
            pause = (pause * 2).min(Duration::from_millis(patience.0));
        }
    }

    /// Returns this node's stagger delay. A thousand agents lose their leader at the same moment, and must not all
    /// connect to the next one at once. The first nodes of a cluster hardly wait.
    fn own_turn(&self) -> Duration {
        let spread = self.terms.heartbeat.0.max(1);
        Duration::from_millis(self.end.build_hello().map_or(0, |hello| hello.raft_id.0 % spread))
    }

    fn next_pause(&mut self) -> Duration {
        self.failures += 1;
        let backoff = RETRY_DELAY * (1 << self.failures.min(8)) / 2;
        backoff.min(Duration::from_millis(self.terms.heartbeat.0)) + self.own_turn()
    }

    /// Exchanges heartbeats with one leader, and returns the next leader once one is known. An error says why the
    /// stream ended earlier.
    async fn speak_to(&mut self, leader: &LeaderHint) -> Result<LeaderHint, String> {
        let admitted = async {
            while self.end.build_hello().is_none() {
                self.end.early_heartbeat().notified().await;
            }
        };
        drop(timeout(OPEN_TIMEOUT, admitted).await);
        let hello = self.end.build_hello().ok_or("it is not admitted yet")?;
        let name = leader.endpoints.first().map_or_else(|| "the leader".to_owned(), Endpoint::address);
        let (up, packets) = mpsc::channel(16);
        let mut request = tonic::Request::new(ReceiverStream::new(packets));
        peer_level::write_level(request.metadata_mut());
        let mut calls = member_calls(&self.route.dialer, leader.leader.0);
        let answer = match timeout(OPEN_TIMEOUT, calls.heartbeat(request)).await {
            Ok(answer) => answer.map_err(|status| classify_failure(&name, &status).to_string())?,
            Err(_) => return Err(self.give_up_connection(leader)),
        };
        let end = self.end;
        let mut stream = LinkStream {
            link: self,
            leader,
            leader_level: peer_level::read_level(answer.metadata()),
            node: hello.node.clone(),
            up,
            down: answer.into_inner(),
            part: State::empty(),
            names: None,
            sent_deleted_data: None,
            unanswered_since: None,
            unheard_since: None,
            leader_search: Fuse::terminated(),
        };
        stream.send(&ToLeader::Hello(Box::new(hello)))?;
        let Err(outcome) = exchange_heartbeats(&mut stream, end.early_heartbeat()).await;
        outcome
    }

    /// Resets the connection, so that the next one uses another segment if there is one. Returns the error message.
    fn give_up_connection(&self, leader: &LeaderHint) -> String {
        self.route.dialer.reset_connection(leader.leader.0, TrafficClass::Heartbeat);
        let addresses: Vec<String> = leader.endpoints.iter().map(Endpoint::address).collect();
        format!("the leader does not answer at {}", addresses.join(", "))
    }
}

struct LinkStream<'s, 'a, E> {
    link: &'s mut Link<'a, E>,
    leader: &'s LeaderHint,
    leader_level: FeatureLevel,
    node: NodeId,
    up: mpsc::Sender<Packet>,
    down: Streaming<Packet>,
    /// The part built from the updates of this stream.
    part: State,
    /// `None` until this stream has asked for them.
    names: Option<NameMap>,
    sent_deleted_data: Option<(Arc<NodeData>, FeatureLevel)>,
    /// Since when a heartbeat has waited for its lease, and for any message at all.
    unanswered_since: Option<Instant>,
    unheard_since: Option<Instant>,
    /// A leader without a quorum still sends parts, so only a lease cancels the search for another leader.
    leader_search: Fuse<BoxFuture<'s, LeaderHint>>,
}

impl<E: LinkEnd> HeartbeatStream for LinkStream<'_, '_, E> {
    /// The next leader, or why the stream ended before one was known.
    type End = Result<LeaderHint, String>;

    fn interval(&self) -> Duration {
        Duration::from_millis(self.link.terms.heartbeat.0)
    }

    async fn listen(&mut self) -> Result<bool, Self::End> {
        let give_up_at = self.unheard_since.map(|since| since + self.silence_timeout());
        tokio::select! {
            biased;
            packet = self.down.message() => self.accept_packet(packet).map_err(Err),
            other = &mut self.leader_search, if !self.leader_search.is_terminated() => Err(Ok(other)),
            Some(()) = OptionFuture::from(give_up_at.map(sleep_until)) => Err(Err(self.link.give_up_connection(self.leader))),
        }
    }

    async fn beat(&mut self) -> Result<(Instant, Instant), Self::End> {
        let now = Instant::now();
        if let Some(since) = self.unanswered_since {
            if now - since >= self.silence_timeout() {
                self.link.end.note_event(LinkEvent::NoLease);
            }
            if self.leader_search.is_terminated() && now - since >= self.interval() {
                self.leader_search = self.link.search().find_leader(Some(self.leader), true).boxed().fuse();
            }
        }
        if self.send_heartbeat().map_err(Err)? {
            self.unanswered_since.get_or_insert(now);
            self.unheard_since.get_or_insert(now);
        }
        Ok((now, now + self.interval()))
    }
}

impl<E: LinkEnd> LinkStream<'_, '_, E> {
    fn silence_timeout(&self) -> Duration {
        Duration::from_millis(self.link.terms.lease.0 / 2).max(self.interval() * 2)
    }

    fn send(&self, message: &ToLeader) -> Result<(), String> {
        let packet = encode_packet(message);
        self.link.end.note_event(LinkEvent::Traffic { sent: packet.body.len(), received: 0 });
        self.up.try_send(packet).map_err(|_| "the leader reads no heartbeats".to_owned())
    }

    /// Returns false if the node must stay silent.
    fn send_heartbeat(&mut self) -> Result<bool, String> {
        let end = self.link.end;
        // The leader supports at least the level of the part that it sent.
        let deleted_data = end.deleted_data().map(|data| (data, self.part.level));
        if deleted_data != self.sent_deleted_data
            && let Some((data, level)) = deleted_data.clone()
        {
            self.send(&ToLeader::of_stored_data(data, level))?;
            self.sent_deleted_data = deleted_data;
        }
        if self.part.level >= FeatureLevel::V0_6
            && let Some(trouble) = end.disk_trouble()
        {
            self.send(&ToLeader::DiskTrouble(trouble))?;
        }
        let Some(report) = end.next_heartbeat() else { return Ok(false) };
        self.send(&ToLeader::of_report(report, self.leader_level)).map(|()| true)
    }

    /// Returns true if a heartbeat is due at once.
    fn accept_packet(&mut self, packet: Result<Option<Packet>, tonic::Status>) -> Result<bool, String> {
        let end = self.link.end;
        self.unheard_since = None;
        let packet = packet.map_err(|status| classify_failure("the leader", &status).to_string())?;
        let packet = packet.ok_or("the leader ended the stream")?;
        end.note_event(LinkEvent::Traffic { sent: 0, received: packet.body.len() });
        match decode_message::<FromLeader>(&packet.body).map_err(|error| error.to_string())? {
            FromLeader::Refused(why) => return Err(format!("the leader refuses: {why}")),
            FromLeader::Removed => {
                end.note_event(LinkEvent::Removed);
                return Err("it is no node of the cluster any more".to_owned());
            }
            FromLeader::LeaseAnswer(answer) => {
                (self.unanswered_since, self.link.failures) = (None, 0);
                self.leader_search = Fuse::terminated();
                end.accept_answer(&answer);
            }
            FromLeader::Hosts(report) => {
                if let Some(reading) = end.exchange_time(report) {
                    self.send(&ToLeader::WallClock(reading))?;
                }
            }
            FromLeader::Names(update) => {
                let names = self.names.get_or_insert_default();
                names.apply_update(*update);
                end.accept_names(names);
            }
            FromLeader::Part(update) => {
                let nodes = self.part.nodes.hash();
                update.apply_to(&mut self.part);
                if self.names.is_none() && self.part.address_range.is_some() && end.wants_names() {
                    self.names = Some(NameMap::default());
                    self.send(&ToLeader::WantsNames)?;
                }
                return Ok(self.accept_part(nodes));
            }
            _ => {}
        }
        Ok(false)
    }

    /// Returns true if the node's lease epoch or lost flag changed. No heartbeat sent before that change will get a
    /// lease.
    fn accept_part(&mut self, earlier_nodes: u64) -> bool {
        let part = &self.part;
        self.link.terms = part.cluster.settings.terms;
        self.link.end.accept_part(part);
        if part.nodes.hash() == earlier_nodes {
            return false;
        }
        self.link.addresses = list_addresses(part);
        self.link.addresses.extend(self.link.route.addresses.iter().cloned());
        self.link.addresses.sort();
        self.link.addresses.dedup();
        let standing = part.nodes.get(&self.node).map(|record| (record.lease_epoch, record.is_lost()));
        std::mem::replace(&mut self.link.standing, standing) != standing
    }
}
