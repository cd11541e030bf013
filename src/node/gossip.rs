//! Makes a node a gossip member, if its config file says so. The keys are derived from the cluster's secret, and other
//! members are found through State. No decision depends on gossip.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use anyhow::Context;
use quorate_gossip::{
    GossipEngine, GossipHandle, GossipKey, GossipTransport, Keyring, MemberConfig, MemberStatus,
    OutgoingPacket, SocketTransport,
};
use quorate_host::lock::lock;
use quorate_host::own_address::find_own_address;
use quorate_model::config::Config;
use quorate_model::ids::Endpoint;
use quorate_proto::GetOwnMemberRequest;
use quorate_proto::gossip_service_client::GossipServiceClient;
use quorate_transport::ClusterSecret;
use rand::seq::IndexedRandom;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep, timeout};

use super::context::NodeContext;
use crate::context::peers::Peers;

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Nodes without gossip never become members, so they are asked less and less often.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// A node that has just joined seems removed until its State has caught up. Leaving gossip is final, so wait this long.
const REMOVAL_PATIENCE: Duration = Duration::from_secs(30);
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
const ASKED_AT_ONCE: usize = 3;

/// The open port of gossip, and the address by which others reach it.
pub(super) struct GossipPort(SocketTransport, SocketAddr);

/// For each address of a node on a broken segment, its address on one that works.
type Detours = BTreeMap<IpAddr, IpAddr>;

/// Sends packets around broken segments. A member keeps its one address, because a packet is judged by its seal and not by
/// the way that it came.
struct DetouringTransport {
    sockets: SocketTransport,
    detours: Arc<Mutex<Detours>>,
}

impl GossipTransport for DetouringTransport {
    fn send_packet(&mut self, mut packet: OutgoingPacket) {
        if let Some(detour) = lock(&self.detours).get(&packet.to.ip()) {
            packet.to.set_ip(*detour);
        }
        self.sockets.send_packet(packet);
    }

    fn poll_packet(&mut self, context: &mut std::task::Context<'_>) -> Poll<Vec<u8>> {
        self.sockets.poll_packet(context)
    }
}

/// Opens the gossip port, if the config file has a `gossip:` section.
pub(super) async fn open_port(config: &Config, endpoints: &[Endpoint]) -> anyhow::Result<Option<GossipPort>> {
    let Some(gossip) = &config.gossip else { return Ok(None) };
    let bind = lookup_host((config.bind.host.as_str(), gossip.port))
        .await?
        .next()
        .context("bind_addr has no address")?;
    let transport =
        SocketTransport::bind(bind).await.with_context(|| format!("gossip cannot listen on {bind}"))?;
    let host = endpoints.first().map_or(&config.bind.host, |endpoint| &endpoint.host);
    let found = lookup_host((host.as_str(), transport.local_address()?.port())).await;
    let address = found.ok().and_then(|found| found.min_by_key(|it| it.is_ipv4() != bind.is_ipv4()));
    let mut address = address.with_context(|| format!("gossip cannot resolve {host}"))?;
    // Debian resolves a host's own name to 127.0.1.1, where no other host finds it.
    let is_own_name = host.parse::<IpAddr>().is_err() && host != "localhost";
    if is_own_name && address.ip().is_loopback() && !bind.ip().is_loopback() {
        address.set_ip(if bind.ip().is_unspecified() { find_own_address()? } else { bind.ip() });
    }
    Ok(Some(GossipPort(transport, address)))
}

/// Starts the gossip member. Call it within the runtime that the member will run on.
pub(super) fn start_member(context: &Arc<NodeContext>, port: Option<GossipPort>) -> anyhow::Result<()> {
    let (Some(GossipPort(transport, address)), Some(section)) = (port, &context.options.config.gossip) else {
        return Ok(());
    };
    let profile: quorate_gossip::GossipProfile = section.profile.parse().map_err(anyhow::Error::msg)?;
    let config = MemberConfig {
        cluster: context.this.identity.cluster.to_string(),
        tags: section.tags.clone(),
        shares_keys: false,
        timing: profile.into(),
        ..MemberConfig::new(context.node_id().as_str(), address, derive_keyring(&context.peers.secret))
    };
    // A broken handler must not keep a node from running its services.
    for error in section.handlers.iter().filter_map(|it| quorate_member::check_handler(it).err()) {
        tracing::warn!("{error:#}");
    }
    let transport = DetouringTransport { sockets: transport, detours: Arc::default() };
    tokio::spawn(follow_segments(context.clone(), transport.detours.clone()));
    let (member, running) =
        quorate_member::start_member(config, transport, &context.options.data_dir, &section.handlers)?;
    tokio::spawn(running);
    tokio::spawn(follow_state(context.clone(), context.peers.gossip.get_or_init(|| member).handle.clone()));
    // The secret may have changed since the keys were derived.
    follow_secret(&context.peers);
    Ok(())
}

fn derive_keyring(secret: &ClusterSecret) -> Keyring {
    let (current, other) = secret.derive_keys(b"quorate gossip");
    let mut keys = Keyring::new(GossipKey::from_bytes(current));
    // Two keys always fit.
    let _ = other.map(|other| keys.add_key(GossipKey::from_bytes(other)));
    keys
}

/// Updates the gossip keys from the cluster's secret. Call it before the node confirms a step of a secret rotation.
pub(super) fn follow_secret(peers: &Peers) {
    if let Some(member) = peers.gossip.get() {
        member.handle.call_engine(|engine, now| engine.replace_keys(now, derive_keyring(&peers.secret)));
    }
}

async fn follow_segments(context: Arc<NodeContext>, detours: Arc<Mutex<Detours>>) {
    loop {
        let mut found = Detours::new();
        for (first, chosen) in list_diverted_nodes(&context) {
            let working = resolve_host(&chosen.host).await;
            for broken in resolve_host(&first.host).await {
                // The socket has only one address family.
                if let Some(detour) = working.iter().find(|ip| ip.is_ipv4() == broken.is_ipv4()) {
                    found.insert(broken, *detour);
                }
            }
        }
        *lock(&detours) = found;
        sleep(LOOK_INTERVAL).await;
    }
}

/// The first endpoint of each node that is better reached at another, and that other endpoint.
fn list_diverted_nodes(context: &NodeContext) -> Vec<(Endpoint, Endpoint)> {
    let state = context.applied_state();
    let diverted = state.nodes.values().filter_map(|record| {
        let first = record.facts.endpoints.first()?;
        let chosen = context.peers.dialer.choose_endpoint(record.raft_id.0, &record.facts.endpoints)?;
        (chosen.host != first.host).then(|| (first.clone(), chosen))
    });
    diverted.collect()
}

async fn resolve_host(host: &str) -> Vec<IpAddr> {
    match timeout(ASK_TIMEOUT, lookup_host((host, 0_u16))).await {
        Ok(Ok(found)) => found.map(|address| address.ip()).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

/// Joins the nodes that are in State but not in gossip, and removes failed members whose node was removed.
async fn follow_state(context: Arc<NodeContext>, gossip: GossipHandle) {
    let mut last_unknown = Vec::new();
    let mut pause = LOOK_INTERVAL;
    let mut ask_at = Instant::now();
    let mut belonged_at = Instant::now();
    loop {
        let state = context.applied_state();
        let members = gossip.members();
        if !context.has_left(&state) {
            belonged_at = Instant::now();
        } else if belonged_at.elapsed() > REMOVAL_PATIENCE {
            return gossip.call_engine(GossipEngine::leave);
        }
        // Only the leader's State is sure to have every node.
        for member in
            members.iter().filter(|it| it.status == MemberStatus::Failed && context.replica.is_leader())
        {
            if !state.nodes.keys().any(|node| node.as_str() == member.name) {
                // Ignore the error: the member may be back by now.
                let _ = gossip.call_engine(|engine, now| engine.force_leave(now, &member.name, false));
            }
        }
        let is_known = |name: &str| members.binary_search_by(|it| it.name.as_str().cmp(name)).is_ok();
        let unknown = state.nodes.iter().filter(|(node, _)| !is_known(node.as_str()));
        let unknown: Vec<String> = unknown.map(|(_, record)| record.facts.api_address.clone()).collect();
        drop(state);
        if unknown != last_unknown {
            (pause, ask_at) = (LOOK_INTERVAL, Instant::now());
        }
        if ask_at <= Instant::now() {
            let chosen: Vec<_> = unknown.sample(&mut rand::rng(), ASKED_AT_ONCE).collect();
            let asked = chosen.into_iter().map(|api| timeout(ASK_TIMEOUT, ask_address(&context.peers, api)));
            let found: Vec<_> =
                futures::future::join_all(asked).await.into_iter().flatten().flatten().collect();
            gossip.call_engine(|engine, now| engine.join(now, &found));
            (ask_at, pause) = (Instant::now() + pause, LONGEST_PAUSE.min(pause * 2));
        }
        last_unknown = unknown;
        sleep(LOOK_INTERVAL).await;
    }
}

/// Asks a node for its gossip address. State has only the address of the node's API.
async fn ask_address(peers: &Peers, api: &str) -> Option<SocketAddr> {
    let mut client = GossipServiceClient::new(peers.clients.own_peer_channel(api).ok()?);
    client.get_own_member(GetOwnMemberRequest {}).await.ok()?.into_inner().address.parse().ok()
}
