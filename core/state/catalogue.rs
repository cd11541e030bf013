//! Who offers a service, as this node can tell from State and the reports. Nothing of it is stored, so no entry outlives
//! what it names, and a node without quorum still answers.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::ids::{NodeId, ServiceName, SlotId};
use crate::observation::{Health, InstancePhase, Observed};
use crate::session::SessionRecord;
use crate::state::{Claim, ServiceRecord, State, codec, find_address, slot_range};
use crate::units::Millis;

/// The tag of whoever leads the group that has the service's name.
const LEADER_TAG: &str = "leader";

/// Who offers one service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Listing {
    /// Equal for equal listings, on every node.
    pub index: u64,
    /// This node is out of touch with a quorum, and tells what it knew last.
    pub is_stale: bool,
    /// Where calls may go.
    pub endpoints: Vec<ServiceEndpoint>,
    /// Who is left out, and why.
    pub absent: Vec<(String, String)>,
}

/// One place that takes calls.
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
    /// To choose by.
    pub tags: Vec<String>,
    /// What a program said of itself.
    pub metadata: String,
}

/// The heaviest endpoint for a key is the nearest. When one goes, only its own keys move. The SDKs count alike.
pub fn weigh_endpoint(key: &str, id: &str) -> u64 {
    let mut sum = 0xcbf2_9ce4_8422_2325_u64;
    for byte in [key, "\0", id].concat().bytes() {
        sum = (sum ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    }
    (sum ^ (sum >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// The names of all that may be listed; one may come more than once.
pub fn list_names(state: &State) -> impl Iterator<Item = &ServiceName> {
    let deployed = state.services.iter().filter(|(_, service)| !service.is_job()).map(|(name, _)| name);
    deployed.chain(
        state.sessions.iter().filter(|(_, session)| !session.spec.host.is_empty()).map(|(id, _)| &id.group),
    )
}

/// The catalogue at one moment.
pub struct Catalogue<'a> {
    state: &'a State,
    observed: &'a Observed,
    is_stale: bool,
    suspects: BTreeSet<&'a NodeId>,
}

impl<'a> Catalogue<'a> {
    /// Judges the nodes, once for all services.
    pub fn new(state: &'a State, observed: &'a Observed) -> Self {
        let (raft, patience) =
            (&observed.raft, state.cluster.settings.terms.suspect_after() + observed.reach.timer_delay);
        let is_acknowledged = raft
            .quorum_ack_age
            .is_some_and(|age| age <= patience + Millis(state.cluster.settings.raft.election_max.0 * 3));
        let links = observed.reach.rows.get(&observed.me).into_iter().flat_map(|known| &known.row.links);
        let reached: BTreeSet<&NodeId> =
            links.filter(|link| link.ok && link.misses == 0).map(|link| &link.to).collect();
        // All fall silent when the leader dies. So silence counts only while this node was heard, or if probes fail too.
        let own_heartbeat = observed.nodes.get(&observed.me).map(|own| own.received_at).unwrap_or_default();
        let leader_since = raft.leading_since.or(raft.followed_since).unwrap_or(observed.now);
        let suspects = observed.nodes.iter().filter(|(node, heard)| {
            let silence = match reached.contains(node) {
                true => own_heartbeat
                    .duration_since(heard.received_at.min(heard.answer_advanced_at).max(leader_since)),
                false => observed.now.duration_since(heard.received_at),
            };
            **node != observed.me && silence >= patience
        });
        Self {
            state,
            observed,
            is_stale: !(is_acknowledged || raft.leading && raft.voters.len() == 1),
            suspects: suspects.map(|(node, _)| node).collect(),
        }
    }

    /// The name of a deployed service lists its instances alone: no program can draw its calls by registering.
    pub fn list_service(&self, name: &ServiceName) -> Listing {
        let mut listing = match self.state.services.get(name).filter(|service| !service.is_job()) {
            Some(service) => {
                let listing = self.list_instances(service, &self.suspects);
                // A node that is cut off suspects everybody. Its callers may get further than it does.
                if self.is_stale && listing.endpoints.is_empty() {
                    self.list_instances(service, &BTreeSet::new())
                } else {
                    listing
                }
            }
            None => self.list_registered(name),
        };
        listing.is_stale = self.is_stale;
        listing.index = xxhash_rust::xxh3::xxh3_64(&codec::encode(&(listing.is_stale, &listing.endpoints)));
        listing
    }

    fn list_instances(&self, service: &ServiceRecord, suspects: &BTreeSet<&NodeId>) -> Listing {
        let (name, mut listing) = (&service.spec.name, Listing::default());
        let leader = self
            .state
            .sessions_of(name)
            .map(|(_, session)| session)
            .find(|session| session.leader_token.is_some() && !session.is_evicted);
        for (slot, record) in self.state.slots.range(slot_range(name)) {
            if record.claims.is_empty() && slot.ordinal < service.spec.replicas {
                let why = if service.stopped { "the service is stopped" } else { "it is placed on no node" };
                listing.absent.push((slot.to_string(), why.to_owned()));
            }
            for claim in &record.claims {
                let (id, node, spec) = (slot.to_string(), &claim.node, service.spec_of(claim.version));
                if let Some(why) = self.explain_absence(slot, claim, suspects) {
                    listing.absent.push((id, format!("on {node}: {why}")));
                    continue;
                }
                let (host, port) = find_address(self.state, spec, node);
                let leads = leader.is_some_and(|it| {
                    it.spec.identifier == id || (&it.spec.host, it.spec.port) == (&host, port)
                });
                let tags = list_tags(
                    spec.labels.get("tags").into_iter().flat_map(|tags| tags.split([',', ' '])),
                    leads,
                );
                listing.endpoints.push(ServiceEndpoint {
                    id,
                    node: Some(node.clone()),
                    host,
                    port,
                    tags,
                    metadata: String::new(),
                });
            }
        }
        listing
    }

    fn explain_absence(&self, slot: &SlotId, claim: &Claim, suspects: &BTreeSet<&NodeId>) -> Option<String> {
        let report = self
            .observed
            .nodes
            .get(&claim.node)
            .map(|heard| &heard.report)
            .filter(|report| report.boot == claim.boot);
        let instance = report
            .and_then(|report| report.slots.get(slot)?.instance.as_ref())
            .filter(|instance| instance.id.token == claim.token);
        Some(match (&claim.stop, instance.map(|it| (&it.phase, it.health))) {
            _ if self.state.nodes.get(&claim.node).is_none_or(|node| node.is_lost()) => {
                "the node is lost".to_owned()
            }
            _ if self.state.nodes.get(&claim.node).is_some_and(|node| node.facts.is_cell()) => {
                format!("the cell lists it, as {}", crate::state::delegated_name(slot))
            }
            _ if suspects.contains(&claim.node) => "the node is suspect".to_owned(),
            (Some(stop), _) => format!("it is told to stop: {}", stop.because),
            (_, Some((InstancePhase::Running, Health::Healthy | Health::Unchecked))) => return None,
            (_, Some((InstancePhase::Running, Health::Unhealthy))) => "it fails its health check".to_owned(),
            (_, None | Some((InstancePhase::Starting | InstancePhase::Running, _))) => {
                "it is starting".to_owned()
            }
            (_, Some((InstancePhase::Stopping, _))) => "it is stopping".to_owned(),
            (_, Some((InstancePhase::Exited(end), _))) => end.to_string(),
            (_, Some((InstancePhase::StartFailed(why), _))) => format!("it could not start: {why}"),
            (_, Some((InstancePhase::Unknown(why), _))) => format!("it is not known to run: {why}"),
        })
    }

    fn list_registered(&self, name: &ServiceName) -> Listing {
        let mut sessions: Vec<&SessionRecord> =
            self.state.sessions_of(name).map(|(_, session)| session).collect();
        // A program that was started again has two sessions until the first runs out.
        sessions.sort_by_key(|it| (&it.spec.identifier, &it.spec.host, it.spec.port, u64::MAX - it.position));
        sessions.dedup_by_key(|it| (it.spec.identifier.clone(), it.spec.host.clone(), it.spec.port));
        let mut listing = Listing::default();
        for SessionRecord { spec, is_evicted, leader_token, .. } in sessions {
            let id = spec.identifier.clone();
            if *is_evicted || spec.host.is_empty() {
                listing
                    .absent
                    .push((id, if *is_evicted { "it was evicted" } else { "it names no host" }.to_owned()));
            } else {
                let tags = list_tags(spec.tags.iter().map(String::as_str), leader_token.is_some());
                listing.endpoints.push(ServiceEndpoint {
                    id,
                    node: None,
                    host: spec.host.clone(),
                    port: spec.port,
                    tags,
                    metadata: spec.metadata.clone(),
                });
            }
        }
        listing
    }
}

fn list_tags<'t>(own: impl Iterator<Item = &'t str>, leads: bool) -> Vec<String> {
    own.filter(|tag| !tag.is_empty() && !tag.eq_ignore_ascii_case(LEADER_TAG))
        .chain(leads.then_some(LEADER_TAG))
        .map(str::to_owned)
        .collect()
}
