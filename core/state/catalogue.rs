//! Service discovery: the endpoints of each service, computed from State and this node's reports. Nothing is stored, so
//! an entry cannot outlive its instance, and a node without quorum can still answer.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::names::BackendStanding;
use quorate_model::observation::{Health, InstancePhase, Observed};
use quorate_model::primary::MemberProblemKind;
use quorate_model::routes::Route;
use quorate_model::session::SessionRecord;
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_model::units::Millis;
use serde::Serialize;

use crate::{Claim, ServiceRecord, State, codec, find_address, slot_range};

/// The tag of the endpoint that leads the session group named after the service.
pub const LEADER_TAG: &str = "leader";
/// The tags of the members of a service with a primary. Its labels cannot set them.
const ROLE_TAGS: [&str; 2] = ["replica", "primary"];

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Listing {
    /// A hash of the endpoints and `is_stale`, equal on every node for equal listings.
    pub index: u64,
    /// True if this node answers from its last known state: it has lost contact with the quorum, or cannot tell whether
    /// an instance runs. A stale listing without endpoints means "not known", and never "there is none".
    pub is_stale: bool,
    /// The endpoints that may receive traffic.
    pub endpoints: Vec<ServiceEndpoint>,
    /// The omitted endpoints, each with the kind of its reason and the words for it.
    pub absent: Vec<(String, Absence, String)>,
}

/// The kind of reason for which an endpoint is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Absence {
    /// Its engine does not answer, so it may be serving.
    NotKnown,
    /// It is a member that neither is the primary nor has caught up with one.
    LacksRole,
    /// Its address is on a segment over which this node does not reach its node.
    DeadLink,
    Other,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ServiceEndpoint {
    /// A slot, or the identifier of a program.
    pub id: String,
    /// `None` for a program that registered itself.
    pub node: Option<NodeId>,
    /// An address or a name.
    pub host: String,
    /// 0 if none is known.
    pub port: u16,
    /// Tags by which clients can filter.
    pub tags: Vec<String>,
    /// The metadata that a program registered with.
    pub metadata: String,
    /// The named ports. Without any, a listing has the same index as on earlier releases.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ports: BTreeMap<String, u16>,
}

/// The weight of an endpoint for a key in rendezvous hashing: the key goes to the heaviest endpoint. Removing an
/// endpoint moves only its own keys. The SDKs use the same formula.
pub fn weigh_endpoint(key: &str, id: &str) -> u64 {
    let mut sum = 0xcbf2_9ce4_8422_2325_u64;
    for byte in [key, "\0", id].concat().bytes() {
        sum = (sum ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    }
    (sum ^ (sum >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// The names of all services that may have a listing. May contain duplicates.
pub fn list_names(state: &State) -> impl Iterator<Item = &ServiceName> {
    let deployed = state.services.iter().filter(|(_, service)| !service.is_job()).map(|(name, _)| name);
    deployed.chain(
        state.sessions.iter().filter(|(_, session)| !session.spec.host.is_empty()).map(|(id, _)| &id.group),
    )
}

/// The host names of all services, which a front needs certificates for.
pub fn list_hosts(state: &State) -> BTreeSet<String> {
    let deployed = state.services.values().filter(|service| !service.is_job());
    let routes = deployed.flat_map(|service| state.list_routes(&service.spec.labels));
    routes.filter(Route::has_name).map(|route| route.host).collect()
}

/// False if the service's file binds its main port to one address.
fn may_listen_everywhere(spec: &ServiceSpec, drawn: &[u16]) -> bool {
    let bound = spec.list_host_ports(drawn).into_iter().next().and_then(|(_, port)| port.address);
    matches!(bound.as_deref(), None | Some("0.0.0.0" | "::"))
        && !crate::entrances::is_only_on_node_address(spec)
}

/// The catalogue at one moment.
pub struct Catalogue<'a> {
    state: &'a State,
    observed: &'a Observed,
    is_stale: bool,
    suspects: Suspects<'a>,
}

/// The suspect nodes, each with whether a quorum was still at work after the node had fallen silent.
type Suspects<'a> = BTreeMap<&'a NodeId, bool>;

impl<'a> Catalogue<'a> {
    /// Determines the suspect nodes once for all services.
    pub fn new(state: &'a State, observed: &'a Observed) -> Self {
        let raft = &observed.raft;
        let terms = &state.cluster.settings.terms;
        let max_silence = terms.suspect_after() + observed.reach.timer_delay;
        let is_only_voter = raft.leading && state.is_leader_only_voter(raft);
        let ack_age = if is_only_voter { Some(Millis(0)) } else { raft.quorum_ack_age };
        let is_acknowledged = ack_age
            .is_some_and(|age| age <= max_silence + Millis(state.cluster.settings.raft.election_max.0 * 3));
        let links = observed.reach.rows.get(&observed.me).into_iter().flat_map(|known| &known.row.links);
        let reached: BTreeSet<&NodeId> =
            links.filter(|link| link.ok && link.misses == 0).map(|link| &link.to).collect();
        // All nodes appear silent when the leader dies. So a node's silence counts only while this node's own
        // heartbeats got through, or if probes to the node fail too.
        let own_heartbeat = observed.nodes.get(&observed.me).map(|own| own.received_at).unwrap_or_default();
        let of_others = observed.nodes.iter().filter(|(node, _)| **node != observed.me);
        let newest_report = of_others.map(|(_, received)| received.received_at).max().unwrap_or_default();
        let leader_since = raft.leading_since.or(raft.followed_since);
        let suspects = observed.nodes.iter().filter_map(|(node, received)| {
            let silence = match reached.contains(node) {
                true => own_heartbeat.duration_since(
                    received
                        .received_at
                        .min(received.answer_advanced_at)
                        .max(leader_since.unwrap_or(observed.now)),
                ),
                false => observed.now.duration_since(received.received_at),
            };
            // When the quorum is lost, news of all nodes stops at once. So the silence says something about the node
            // only if the node had already missed a heartbeat when a quorum last acknowledged the leader. A new
            // leader cannot know of the heartbeats that its predecessor received.
            let silent_since =
                received.received_at.min(received.answer_advanced_at).max(leader_since.unwrap_or_default());
            let missed = terms.suspect_after() - terms.heartbeat;
            let is_confirmed = ack_age.is_some_and(|age| observed.now.duration_since(silent_since) - age >= missed)
                // A follower gets the reports later than the word of the quorum, so some report has to be that new too.
                && (raft.leading || newest_report.duration_since(silent_since) >= missed);
            // After the heartbeat interval is shortened, a node keeps the old one until it learns of the change.
            let is_overdue = silence >= max_silence
                && state.nodes.get(node).is_none_or(|record| silence >= record.held.suspect_after());
            (*node != observed.me && is_overdue).then_some((node, is_confirmed))
        });
        Self { state, observed, is_stale: !is_acknowledged, suspects: suspects.collect() }
    }

    /// Marks every listing as stale if this node has not yet applied what the cluster decided in its absence.
    #[must_use]
    pub fn while_catching_up(self, is_catching_up: bool) -> Self {
        Self { is_stale: self.is_stale || is_catching_up, ..self }
    }

    /// True if services may exist that this node does not know of.
    pub fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Lists a service. A deployed service lists only its instances, so no program can divert its traffic by
    /// registering.
    pub fn list_service(&self, name: &ServiceName) -> Listing {
        let mut listing = match self.state.services.get(name).filter(|service| !service.is_job()) {
            Some(service) => {
                let listing = self.list_instances(service, &self.suspects);
                // An isolated node suspects all others, but its callers may still be able to reach them.
                if listing.endpoints.is_empty()
                    && (self.is_stale || listing.is_stale || self.is_behind_on(name))
                {
                    Listing { is_stale: true, ..self.list_instances(service, &Suspects::new()) }
                } else {
                    listing
                }
            }
            None => self.list_registered(name),
        };
        listing.is_stale |= self.is_stale;
        listing.index = xxhash_rust::xxh3::xxh3_64(&codec::encode(&(listing.is_stale, &listing.endpoints)));
        listing
    }

    /// How fit the claim's instance is for connections to its service's name.
    pub fn judge_backend(&self, slot: &SlotId, claim: &Claim) -> BackendStanding {
        let Some((absence, _)) = self.explain_absence(slot, claim, &self.suspects) else {
            return BackendStanding::Serving;
        };
        if self.state.nodes.get(&claim.node).is_none_or(|node| node.is_lost()) {
            return BackendStanding::Orphaned;
        }
        let lacks_news = absence == Absence::NotKnown
            || self.suspects.contains_key(&claim.node)
            || self.is_in_doubt(claim, &self.suspects);
        if lacks_news || claim.stop.is_some() { BackendStanding::Reserve } else { BackendStanding::Unfit }
    }

    /// True if a node runs an instance of the service under a grant that this node has not applied yet.
    fn is_behind_on(&self, name: &ServiceName) -> bool {
        let applied = self.state.current_token();
        self.observed.nodes.values().any(|received| {
            let mut instances =
                received.report.slots.range(slot_range(name)).filter_map(|(_, it)| it.instance.as_ref());
            instances.any(|instance| instance.id.token > applied && instance.is_healthy())
        })
    }

    /// True if the claim's instance may be serving, and this node has no current report to tell whether it is.
    fn is_in_doubt(&self, claim: &Claim, suspects: &Suspects<'_>) -> bool {
        let record = self.state.nodes.get(&claim.node);
        if claim.stop.is_some() || record.is_none_or(|it| it.is_lost() || it.facts.is_cell()) {
            return false;
        }
        if let Some(is_confirmed) = suspects.get(&claim.node) {
            return !is_confirmed;
        }
        // A new leader starts with old reports, and a node whose guard does not answer repeats what it last knew.
        self.observed.nodes.get(&claim.node).is_none_or(|received| {
            let age = self.observed.now.duration_since(received.received_at);
            !received.report.guard.answering
                || (claim.node != self.observed.me && age > self.state.cluster.settings.terms.lease)
        })
    }

    fn list_instances(&self, service: &ServiceRecord, suspects: &Suspects<'_>) -> Listing {
        let name = &service.spec.name;
        let mut listing = Listing::default();
        let mut cut_off: Vec<ServiceEndpoint> = Vec::new();
        let leader = self
            .state
            .sessions_of(name)
            .map(|(_, session)| session)
            .find(|session| session.leader_token.is_some() && !session.is_evicted);
        for (slot, record) in self.state.slots.range(slot_range(name)) {
            let is_expected = || {
                self.state.is_replica(service, slot)
                    || (service.wanted_count() == 0 && slot.ordinal < service.spec.replicas)
            };
            if record.claims.is_empty() && is_expected() {
                let why = if service.stopped { "the service is stopped" } else { "it is placed on no node" };
                listing.absent.push((slot.to_string(), Absence::Other, why.to_owned()));
            }
            for claim in &record.claims {
                let id = slot.to_string();
                let node = &claim.node;
                let spec = service.spec_of(claim.version);
                listing.is_stale |= self.is_in_doubt(claim, suspects);
                if let Some((kind, why)) = self.explain_absence(slot, claim, suspects) {
                    listing.absent.push((id, kind, format!("on {node}: {why}")));
                    continue;
                }
                let drawn = self.state.ports_of(slot, claim.token);
                let (host, port) = find_address(self.state, spec, node, drawn);
                if self.is_foreign_loopback(&host, node) {
                    let why = format!("on {node}: its port is published only on {host}");
                    listing.absent.push((id, Absence::Other, why));
                    continue;
                }
                let leads = leader.is_some_and(|it| {
                    it.spec.identifier == id || (&it.spec.host, it.spec.port) == (&host, port)
                });
                let mut tags = list_tags(
                    spec.labels.get("tags").into_iter().flat_map(|tags| tags.split([',', ' '])),
                    leads,
                );
                if spec.has_primary() {
                    tags.retain(|tag| !ROLE_TAGS.iter().any(|role| tag.eq_ignore_ascii_case(role)));
                    tags.push(ROLE_TAGS[usize::from(self.state.is_primary(slot, claim))].to_owned());
                }
                let (host, list) = match self.find_detour(node, &host) {
                    None => (host, &mut listing.endpoints),
                    Some(_) if !may_listen_everywhere(spec, drawn) => (host, &mut cut_off),
                    // An engine publishes on every address, but a program may listen only on `HOST`.
                    Some(other) if matches!(spec.workload, Workload::Container(_)) => {
                        (other, &mut listing.endpoints)
                    }
                    Some(other) => (other, &mut cut_off),
                };
                list.push(ServiceEndpoint {
                    id,
                    node: Some(node.clone()),
                    host,
                    port,
                    tags,
                    metadata: String::new(),
                    ports: spec.ports_by_name(drawn),
                });
            }
        }
        // A doubtful endpoint is better than none, also for a caller who asks for a tag such as `primary`.
        let (replaced, needed): (Vec<_>, Vec<_>) = cut_off
            .into_iter()
            .partition(|doubtful| listing.endpoints.iter().any(|other| other.tags == doubtful.tags));
        listing.endpoints.extend(needed);
        for endpoint in replaced {
            let why = format!("{} does not reach its node on the segment of its address", self.observed.me);
            listing.absent.push((endpoint.id, Absence::DeadLink, why));
        }
        let has_unknown = listing.absent.iter().any(|(_, kind, _)| *kind == Absence::NotKnown);
        listing.is_stale |= has_unknown && listing.endpoints.is_empty();
        listing
    }

    /// Returns another address of the node, if this node's probes fail at `host` and are answered there.
    fn find_detour(&self, node: &NodeId, host: &str) -> Option<String> {
        let own = self.observed.reach.rows.get(&self.observed.me).filter(|known| !known.calm)?;
        let endpoints = &self.state.nodes.get(node)?.facts.endpoints;
        let mut is_down = false;
        let mut detour = None;
        for link in own.row.links.iter().filter(|link| link.to == *node) {
            let Some(endpoint) = endpoints.iter().find(|it| it.segment == link.segment) else { continue };
            if endpoint.host == host {
                is_down |= !link.ok && link.misses > 0;
            } else if link.ok && link.misses == 0 {
                detour = detour.or(Some(&endpoint.host));
            }
        }
        detour.filter(|_| is_down).cloned()
    }

    /// True if `host` is a loopback address of another host. A caller that dialled it would reach its own host instead.
    fn is_foreign_loopback(&self, host: &str, node: &NodeId) -> bool {
        let is_loopback = |host: &str| host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        let host_of =
            |node: &NodeId| Some(self.state.nodes.get(node)?.facts.endpoints.first()?.host.as_str());
        is_loopback(host)
            && host_of(node).is_some_and(|own| !is_loopback(own) && Some(own) != host_of(&self.observed.me))
    }

    fn explain_absence(
        &self,
        slot: &SlotId,
        claim: &Claim,
        suspects: &Suspects<'_>,
    ) -> Option<(Absence, String)> {
        let report = self
            .observed
            .nodes
            .get(&claim.node)
            .map(|received| &received.report)
            .filter(|report| report.boot == claim.boot);
        let instance = report
            .and_then(|report| report.slots.get(slot)?.instance.as_ref())
            .filter(|instance| instance.id.token == claim.token);
        let is_unready = self.state.primaries.get(&slot.service).zip(instance).is_some_and(|(record, it)| {
            it.is_healthy()
                && (slot.ordinal >= record.rule().members || !self.state.is_member_ready(claim, it))
        });
        let member = instance.and_then(|instance| instance.member.as_deref());
        let has_old_data = member.is_some_and(|it| it.condition.has_problem(MemberProblemKind::Replay));
        let why = match (&claim.stop, instance.map(|it| (&it.phase, it.health))) {
            _ if self.state.nodes.get(&claim.node).is_none_or(|node| node.is_lost()) => {
                "the node is lost".to_owned()
            }
            _ if self.state.nodes.get(&claim.node).is_some_and(|node| node.facts.is_cell()) => {
                format!("the cell lists it, as {}", crate::delegated_name(slot))
            }
            _ if suspects.contains_key(&claim.node) => "the node is suspect".to_owned(),
            (Some(stop), _) => format!("it is told to stop: {}", stop.because),
            _ if !self.observed.nodes.contains_key(&claim.node) => {
                format!("{} has no report from that node yet", self.observed.me)
            }
            _ if is_unready => {
                let why = "it neither is the primary nor has caught up with one";
                return Some((Absence::LacksRole, why.to_owned()));
            }
            _ if has_old_data => "it does not apply the writes of the primary in time".to_owned(),
            (_, Some((InstancePhase::Running, Health::Healthy | Health::Unchecked))) => return None,
            (_, Some((InstancePhase::Running, Health::Unhealthy))) => {
                match instance.and_then(|instance| instance.pause_reason()) {
                    Some(why) => format!("it is paused: {why}"),
                    None => "it fails its health check".to_owned(),
                }
            }
            (_, None | Some((InstancePhase::Starting | InstancePhase::Running, _))) => {
                "it is starting".to_owned()
            }
            (_, Some((InstancePhase::Stopping, _))) => "it is stopping".to_owned(),
            (_, Some((InstancePhase::Exited(end), _))) => end.to_string(),
            (_, Some((InstancePhase::StartFailed(why), _))) => format!("it could not start: {why}"),
            (_, Some((InstancePhase::Unknown(why), _))) => {
                return Some((Absence::NotKnown, format!("it is not known to run: {why}")));
            }
        };
        Some((Absence::Other, why))
    }

    fn list_registered(&self, name: &ServiceName) -> Listing {
        let mut sessions: Vec<&SessionRecord> =
            self.state.sessions_of(name).map(|(_, session)| session).collect();
        // A restarted program has two sessions until the first one expires.
        sessions.sort_by_key(|it| (&it.spec.identifier, &it.spec.host, it.spec.port, u64::MAX - it.position));
        sessions.dedup_by_key(|it| (it.spec.identifier.clone(), it.spec.host.clone(), it.spec.port));
        let mut listing = Listing::default();
        for SessionRecord { spec, is_evicted, leader_token, .. } in sessions {
            let id = spec.identifier.clone();
            if *is_evicted || spec.host.is_empty() {
                let why = if *is_evicted { "it was evicted" } else { "it names no host" };
                listing.absent.push((id, Absence::Other, why.to_owned()));
            } else if !can_be_dialled(&spec.host) {
                let why = format!("callers cannot connect to {}; register the host's own address", spec.host);
                listing.absent.push((id, Absence::Other, why));
            } else {
                let tags = list_tags(spec.tags.iter().map(String::as_str), leader_token.is_some());
                listing.endpoints.push(ServiceEndpoint {
                    id,
                    node: None,
                    host: spec.host.clone(),
                    port: spec.port,
                    tags,
                    metadata: spec.metadata.clone(),
                    ports: BTreeMap::new(),
                });
            }
        }
        listing
    }
}

/// False for an address that names no single host, such as the 0.0.0.0 that a server listens on, and for a mistyped one.
fn can_be_dialled(host: &str) -> bool {
    match host.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(IpAddr::V4(address)) => {
            address.octets()[0] != 0 && !address.is_multicast() && !address.is_broadcast()
        }
        // A link-local address needs the name of an interface, which differs from host to host.
        Ok(IpAddr::V6(address)) => {
            !address.is_unspecified() && !address.is_multicast() && !address.is_unicast_link_local()
        }
        Err(_) => {
            host.strip_suffix('.').unwrap_or(host).split('.').all(|label| (1..=63).contains(&label.len()))
                && !host.chars().all(|c| c.is_ascii_digit() || c == '.')
        }
    }
}

fn list_tags<'t>(own: impl Iterator<Item = &'t str>, leads: bool) -> Vec<String> {
    own.filter(|tag| !tag.is_empty() && !tag.eq_ignore_ascii_case(LEADER_TAG))
        .chain(leads.then_some(LEADER_TAG))
        .map(str::to_owned)
        .collect()
}
