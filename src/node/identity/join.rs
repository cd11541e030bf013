//! How a node becomes a member: it makes a cluster, joins one by token, or goes on with what its data directory says.
//! Nothing is stored before it is certain.

use std::time::Duration;

use anyhow::{Context, bail};
use quorate_core::command::{NodeAdmission, NodeFacts};
use quorate_core::ids::{BootId, ClusterId, DiskId, Endpoint, Epoch, MachineId, RaftId};
use quorate_core::view::clean_line;
use serde::de::DeserializeOwned;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Response, Status};

use crate::node::identity::data_dir;
use crate::node::identity::data_dir::{DataDir, Identity, random_hex};
use crate::node::identity::join_token::JoinToken;
use crate::node::options::NodeOptions;
use crate::node::peers::client::{CallError, PeerClients, classify_failure, encode_packet};
use crate::node::peers::proto::Packet;
use crate::node::peers::protocol::{
    AdmissionReply, AdmissionRequest, EnrollmentReply, PeerRefusal, decode_message,
};
use crate::output_format::print_progress;
use crate::transport::{ClusterSecret, TlsDialer, is_token};

/// How long joining is tried before it is given up with the last reason.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Between two rounds over all addresses.
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// How long a node that goes on waits to hear whether it is still a member.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long one address may take.
pub(in crate::node) const ADDRESS_TIMEOUT: Duration = Duration::from_secs(6);

/// The membership that a node starts with.
pub(in crate::node) struct JoinOutcome {
    pub(in crate::node) identity: Identity,
    pub(in crate::node) secret: String,
    pub(in crate::node) raft_id: RaftId,
    /// Members to reach before their log is here.
    pub(in crate::node) members: Vec<(RaftId, Vec<Endpoint>)>,
    /// The settings to start with, if the cluster told them.
    pub(in crate::node) settings: Option<quorate_core::state::ClusterSettings>,
    /// Does this node make the cluster?
    pub(in crate::node) founder: bool,
}

/// Joins or makes a cluster, or reads what the data directory says; waits for the cluster where it joins one.
pub(in crate::node) async fn join_or_bootstrap(
    options: &NodeOptions,
    data: &DataDir,
    machine: &MachineId,
    boot: &BootId,
    facts: &NodeFacts,
) -> anyhow::Result<JoinOutcome> {
    let config = &options.config;
    let known = data.load_own_identity(&config.node, machine)?;
    let token = config.join.token.as_ref().map(|secret| JoinToken::parse(&secret.0)).transpose()?;
    if let Some(identity) = known {
        let secret = data.load_secret()?.with_context(|| {
            format!("{} has an identity but no secret; copy it from another node", data.root().display())
        })?;
        if let Some(token) = token.as_ref().filter(|token| token.cluster != identity.cluster) {
            bail!(
                "{} holds the data of cluster {}, the join token is of cluster {}; choose another data_dir",
                data.root().display(),
                identity.cluster,
                token.cluster
            );
        }
        if let Some(raft_id) = identity.raft_id {
            let addresses = join_addresses(options, token.as_ref());
            if token.is_some()
                && let Some(reply) = ask_if_left(options, &identity, &secret, &addresses, boot, facts).await
            {
                save_role(options, &reply.members)?;
                return begin_anew(data, identity, secret, reply);
            }
            check_role(options)?;
            let founder = raft_id == RaftId(1);
            return Ok(JoinOutcome {
                identity,
                secret,
                raft_id,
                members: Vec::new(),
                settings: None,
                founder,
            });
        }
        let addresses = join_addresses(options, token.as_ref());
        return join_cluster(options, data, identity, secret, addresses, boot, facts).await;
    }
    let fresh = |cluster| Identity {
        format: 1,
        node: config.node.clone(),
        cluster,
        raft_id: None,
        disk: DiskId(random_hex(16)),
        machine: machine.clone(),
        epoch: Epoch(1),
        folder: data.folder_id(),
    };
    data_dir::remove_lease_epoch(data.root())?;
    if let Some(token) = token {
        let addresses = join_addresses(options, Some(&token));
        let identity = fresh(token.cluster.clone());
        return join_cluster(options, data, identity, token.secret.clone(), addresses, boot, facts).await;
    }
    if !config.bootstrap {
        bail!(
            "{} is empty and the file neither bootstraps nor joins; set bootstrap: true for the first node, \
             or give --join ADDRESS and --token-file FILE with what `quorate join-token` printed",
            data.root().display()
        );
    }
    check_no_cluster(options).await?;
    let identity = Identity { raft_id: Some(RaftId(1)), ..fresh(ClusterId(random_hex(8))) };
    tracing::warn!(
        "{} makes a new cluster: {} is empty, and its file says bootstrap: true. If it was a member of another one, end \
         it, empty that folder again and let it join with a token",
        config.node,
        data.root().display()
    );
    save_role(options, &[])?;
    let secret = random_hex(32);
    // The secret first: an identity is never without one.
    data.save_secret(&secret)?;
    data.save_identity(&identity)?;
    Ok(JoinOutcome {
        identity,
        secret,
        raft_id: RaftId(1),
        members: Vec::new(),
        settings: None,
        founder: true,
    })
}

/// Before the identity, so that no directory has an agent's without the addresses.
fn save_role(options: &NodeOptions, members: &[(RaftId, Vec<Endpoint>)]) -> anyhow::Result<()> {
    let addresses: Vec<String> =
        members.iter().flat_map(|(_, endpoints)| endpoints).map(Endpoint::address).collect();
    match options.config.agent {
        true => data_dir::save_cluster_addresses(&options.data_dir, &addresses),
        false => data_dir::remove_cluster_addresses(&options.data_dir),
    }
}

/// A voter that went on without its log would break its promises, and an agent has none to go on with.
fn check_role(options: &NodeOptions) -> anyhow::Result<()> {
    let (node, was_agent) =
        (&options.config.node, data_dir::load_cluster_addresses(&options.data_dir)?.is_some());
    let (was, undo) = if was_agent { ("an agent", "set") } else { ("a node with a log", "take out") };
    anyhow::ensure!(
        was_agent == options.config.agent,
        "{node} joined as {was}; {undo} split_brain.role: agent. To change its role: `quorate leave {node}`, then start \
         it with a join token"
    );
    Ok(())
}

/// Where an agent asks for the leader at its start.
pub(in crate::node) fn list_agent_addresses(options: &NodeOptions) -> anyhow::Result<Vec<String>> {
    let mut addresses = data_dir::load_cluster_addresses(&options.data_dir)?.unwrap_or_default();
    let token = options.config.join.token.as_ref().and_then(|token| JoinToken::parse(&token.0).ok());
    addresses.extend(join_addresses(options, token.as_ref()));
    addresses.sort();
    addresses.dedup();
    Ok(addresses)
}

/// A node that has left is no member, and a token says that it is to be one again: its admission, with its new number.
/// `None` for one that goes on as it was, also where nobody answers.
async fn ask_if_left(
    options: &NodeOptions,
    identity: &Identity,
    secret: &str,
    addresses: &[String],
    boot: &BootId,
    facts: &NodeFacts,
) -> Option<AdmissionReply> {
    let key = ClusterSecret::new(secret).ok()?;
    let clients = PeerClients::new(key.clone(), options.address_overrides.clone(), TlsDialer::new(key));
    let request = admission_request(options, identity, boot, facts);
    let ask = async {
        for address in addresses {
            if let Ok(reply) = request_admission(&clients, address, &request).await {
                return Some(reply);
            }
        }
        None
    };
    let reply = timeout(MEMBERSHIP_TIMEOUT, ask).await.ok()??;
    (Some(reply.raft_id) != identity.raft_id).then_some(reply)
}

/// Drops the log of a node that has left. What still runs here stays with the guard, as for every node that joins.
fn begin_anew(
    data: &DataDir,
    identity: Identity,
    secret: String,
    reply: AdmissionReply,
) -> anyhow::Result<JoinOutcome> {
    tracing::info!(raft_id = %reply.raft_id, "this node had left the cluster, and joins it anew");
    data.save_identity(&Identity { raft_id: None, ..identity.clone() })?;
    let log = data.root().join("raft");
    match std::fs::remove_dir_all(&log) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("cannot remove {}", log.display()));
        }
        Ok(()) | Err(_) => {}
    }
    data_dir::remove_lease_epoch(data.root())?;
    let AdmissionReply { raft_id, members, settings, epoch, .. } = reply;
    let identity = Identity { raft_id: Some(raft_id), epoch, ..identity };
    data.save_identity(&identity)?;
    Ok(JoinOutcome { identity, secret, raft_id, members, settings: Some(settings), founder: false })
}

fn admission_request(
    options: &NodeOptions,
    identity: &Identity,
    boot: &BootId,
    facts: &NodeFacts,
) -> AdmissionRequest {
    let admission = NodeAdmission {
        machine: identity.machine.clone(),
        disk: identity.disk.clone(),
        boot: boot.clone(),
        witness: options.config.witness,
        weight: options.config.weight,
        facts: facts.clone(),
    };
    AdmissionRequest { cluster: identity.cluster.clone(), admission }
}

fn join_addresses(options: &NodeOptions, token: Option<&JoinToken>) -> Vec<String> {
    let mut all: Vec<String> = options.config.join.addresses.iter().map(ToString::to_string).collect();
    all.extend(token.iter().flat_map(|token| token.addresses.iter().cloned()));
    all.dedup();
    all
}

/// Refuses to make a cluster beside one that runs: that would split it in two.
async fn check_no_cluster(options: &NodeOptions) -> anyhow::Result<()> {
    for address in &options.config.join.addresses {
        let dialled =
            timeout(ADDRESS_TIMEOUT, tokio::net::TcpStream::connect((address.host.as_str(), address.port)))
                .await;
        if matches!(dialled, Ok(Ok(_))) {
            bail!(
                "bootstrap is refused: {address} of join.addresses answers, so a cluster may be there; join it \
                 with a token, or remove that address"
            );
        }
    }
    Ok(())
}

async fn join_cluster(
    options: &NodeOptions,
    data: &DataDir,
    identity: Identity,
    secret: String,
    addresses: Vec<String>,
    boot: &BootId,
    facts: &NodeFacts,
) -> anyhow::Result<JoinOutcome> {
    if addresses.is_empty() {
        bail!("there is no address to join; give --join ADDRESS or set join.addresses");
    }
    let register = admission_request(options, &identity, boot, facts);
    let key = ClusterSecret::new(&secret)?;
    let tls = TlsDialer::new(key.clone());
    let ways = PeerClients::new(key, options.address_overrides.clone(), tls);
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let mut told = String::new();
    loop {
        let mut last = String::new();
        for address in &addresses {
            let answer = match is_token(&secret) {
                true => request_enrollment(&ways, address, &register).await,
                false => {
                    request_admission(&ways, address, &register).await.map(|reply| (reply, secret.clone()))
                }
            };
            match answer {
                Ok((AdmissionReply { raft_id, members, settings, warning, epoch }, secret)) => {
                    if let Some(why) = warning {
                        tracing::warn!("{why}");
                        // Whoever starts a node by hand looks at the terminal, not into its log.
                        print_progress(&format!("warning: {}", clean_line(&why)));
                    }
                    let identity = Identity { raft_id: Some(raft_id), epoch, ..identity };
                    save_role(options, &members)?;
                    data.save_secret(&secret)?;
                    data.save_identity(&identity)?;
                    let settings = Some(settings);
                    return Ok(JoinOutcome { identity, secret, raft_id, members, settings, founder: false });
                }
                Err((true, why)) => bail!("{} cannot join: {why}", identity.node),
                Err((false, why)) => last = why,
            }
        }
        if Instant::now() >= deadline {
            bail!("{} could not join within {} s: {last}", identity.node, JOIN_TIMEOUT.as_secs());
        }
        if told != last {
            tracing::info!(why = last, "not joined yet");
            print_progress(&format!("not joined yet: {}", clean_line(&last)));
            told = last;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Asks one address for admission; an error says whether trying again is of no use.
pub(in crate::node) async fn request_admission(
    ways: &PeerClients,
    address: &str,
    register: &AdmissionRequest,
) -> Result<AdmissionReply, (bool, String)> {
    let mut client = ways.urgent_calls(address).map_err(|error| (false, error.to_string()))?;
    read_answer(address, timeout(ADDRESS_TIMEOUT, client.register(encode_packet(register))).await)
}

/// The same for a node that has a join token in place of the cluster's secret, and is told that.
async fn request_enrollment(
    ways: &PeerClients,
    address: &str,
    register: &AdmissionRequest,
) -> Result<(AdmissionReply, String), (bool, String)> {
    let mut client = ways.urgent_calls(address).map_err(|error| (false, error.to_string()))?;
    let answer = timeout(ADDRESS_TIMEOUT, client.enroll(encode_packet(register))).await;
    let EnrollmentReply { admission, secret } = read_answer(address, answer)?;
    Ok((admission, secret))
}

fn read_answer<T: DeserializeOwned>(
    address: &str,
    answer: Result<Result<Response<Packet>, Status>, Elapsed>,
) -> Result<T, (bool, String)> {
    let answer = match answer {
        Err(_) => return Err((false, format!("{address} did not answer in time"))),
        Ok(Err(status)) => {
            let error = classify_failure(address, &status);
            return Err((matches!(error, CallError::Denied { .. }), error.to_string()));
        }
        Ok(Ok(answer)) => answer,
    };
    let answer: Result<T, PeerRefusal> =
        decode_message(&answer.into_inner().body).map_err(|error| (true, error.to_string()))?;
    answer.map_err(|refusal| match refusal {
        PeerRefusal::Refused { because, remedy } => (true, format!("{because}; {remedy}")),
        // A name whose old disk is not lost yet may be free in a moment: the detector decides.
        PeerRefusal::Rejected(rejection) => (false, rejection.to_string()),
        PeerRefusal::NotLeader(_) => (false, format!("{address} knows no leader")),
        PeerRefusal::NoQuorum(why) | PeerRefusal::OutcomeUnknown(why) => (false, why),
        PeerRefusal::TooLarge(limit) => (true, format!("the admission is larger than {limit} bytes")),
        PeerRefusal::Stopping => (false, format!("{address} is stopping")),
    })
}
