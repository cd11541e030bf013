//! How a node becomes a member: it creates a cluster, joins one by token, or resumes from its data directory. An
//! identity is stored only once the membership is certain.

use std::time::Duration;

use anyhow::{Context, bail};
use quorate_formats::rewording::reword_rejection;
use quorate_host::local_discovery::is_node_dir;
use quorate_host::progress::print_progress;
use quorate_model::ids::{BootId, ClusterId, DiskId, Endpoint, Epoch, MachineId, RaftId};
use quorate_model::text::clean_line;
use quorate_proto::CallResult;
use quorate_proto::cluster::Packet;
use quorate_state::command::{NodeAdmission, NodeFacts};
use quorate_transport::join_token::JoinToken;
use quorate_transport::{ClusterSecret, TlsDialer, is_token};
use serde::de::DeserializeOwned;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};

use crate::membership::rejoin::{self, Standing};
use crate::options::NodeOptions;
use crate::peers::client::{CallError, PeerClients, classify_failure, encode_packet};
use crate::peers::protocol::{
    AdmissionReply, AdmissionRequest, EnrollmentReply, PeerRefusal, decode_message,
};
use crate::recovery::superseded;
use quorate_identity::data_dir;
use quorate_identity::data_dir::{DataDir, Identity, random_hex};

/// How long joining is retried before it fails with the last error.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay between two rounds over all addresses.
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// How long a restarting node waits to learn whether it is still a member.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const ADDRESS_TIMEOUT: Duration = Duration::from_secs(6);

/// The membership that a node starts with.
pub(crate) struct JoinOutcome {
    pub(crate) identity: Identity,
    pub(crate) secret: String,
    pub(crate) raft_id: RaftId,
    /// The members to dial until this node has received the log.
    pub(crate) members: Vec<(RaftId, Vec<Endpoint>)>,
    /// The settings to start with, if the cluster sent them.
    pub(crate) settings: Option<quorate_state::ClusterSettings>,
    pub(crate) founder: bool,
}

/// Joins or creates a cluster, or resumes from the data directory. A join waits for the cluster's answer.
pub(crate) async fn join_or_bootstrap(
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
                "{} holds the data of cluster {}, the join token is of cluster {}. If that cluster was restored from \
                 this one, or the node is to give this one up: quorate join --rejoin. Otherwise choose another data_dir",
                data.root().display(),
                identity.cluster,
                token.cluster
            );
        }
        if let Some(raft_id) = identity.raft_id {
            if let Some(token) = &token {
                let known = (&identity, secret.as_str());
                match rejoin::ask_standing(options, known, token, boot, facts, MEMBERSHIP_TIMEOUT).await {
                    Standing::Readmitted(reply) => {
                        return begin_anew(options, data, identity, secret, *reply);
                    }
                    Standing::LeftBehind if options.is_token_given => {
                        match rejoin::join_as_new_node(options, data, machine, token, boot, facts).await {
                            // The node starts as it is, so that `quorate status` can explain what it needs.
                            Err(error) if data.load_identity()?.as_ref() == Some(&identity) => {
                                print_progress(&format!("warning: {}", clean_line(&format!("{error:#}"))));
                            }
                            joined => return joined,
                        }
                    }
                    Standing::Member | Standing::LeftBehind | Standing::Refused | Standing::Unknown(_) => {}
                }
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
    data_dir::remove_lease_epoch(data.root())?;
    superseded::forget_newer_epoch(data.root())?;
    if let Some(token) = token {
        return rejoin::join_as_new_node(options, data, machine, &token, boot, facts).await;
    }
    if !config.bootstrap {
        bail!(
            "{} is empty and the file neither bootstraps nor joins. If this node was a member, check that its \
             disk is mounted. Otherwise set bootstrap: true for the first node, or give --join ADDRESS and \
             --token-file FILE with what `quorate join-token` printed",
            data.root().display()
        );
    }
    check_no_cluster(options).await?;
    let identity = Identity {
        raft_id: Some(RaftId(1)),
        ..new_identity(options, data, machine, ClusterId(random_hex(8)))
    };
    tracing::warn!(
        "{} makes a new cluster: {} is empty, and its file says bootstrap: true. If it was a member of another one, end \
         it, empty that folder again and let it join with a token",
        config.node,
        data.root().display()
    );
    save_role(options, &[])?;
    let secret = random_hex(32);
    // Save the secret first, so that an identity never exists without one.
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

/// Returns the identity of a node that is not admitted yet, with a new disk id.
pub(super) fn new_identity(
    options: &NodeOptions,
    data: &DataDir,
    machine: &MachineId,
    cluster: ClusterId,
) -> Identity {
    Identity {
        format: 1,
        node: options.config.node.clone(),
        cluster,
        raft_id: None,
        disk: DiskId(random_hex(16)),
        machine: machine.clone(),
        epoch: Epoch(1),
        folder: data.folder_id(),
    }
}

/// Records whether this node is an agent. Call it before the identity is saved, so that an agent's identity never
/// exists without its addresses.
fn save_role(options: &NodeOptions, members: &[(RaftId, Vec<Endpoint>)]) -> anyhow::Result<()> {
    let addresses: Vec<String> =
        members.iter().flat_map(|(_, endpoints)| endpoints).map(Endpoint::address).collect();
    match options.config.agent {
        true => data_dir::save_cluster_addresses(&options.data_dir, &addresses),
        false => data_dir::remove_cluster_addresses(&options.data_dir),
    }
}

/// Refuses a change of role. A voter that dropped its log would break its Raft promises, and an agent has no log to
/// resume.
fn check_role(options: &NodeOptions) -> anyhow::Result<()> {
    let node = &options.config.node;
    let was_agent = data_dir::load_cluster_addresses(&options.data_dir)?.is_some();
    let (was, undo) = if was_agent { ("an agent", "set") } else { ("a node with a log", "take out") };
    anyhow::ensure!(
        was_agent == options.config.agent,
        "{node} joined as {was}; {undo} split_brain.role: agent. To change its role, run `quorate leave {node}` on \
         another node, then `quorate join` here"
    );
    Ok(())
}

/// Returns the addresses at which an agent asks for the leader at startup.
pub(crate) fn list_agent_addresses(options: &NodeOptions) -> anyhow::Result<Vec<String>> {
    let mut addresses = data_dir::load_cluster_addresses(&options.data_dir)?.unwrap_or_default();
    let token = options.config.join.token.as_ref().and_then(|token| JoinToken::parse(&token.0).ok());
    addresses.extend(join_addresses(options, token.as_ref()));
    addresses.sort();
    addresses.dedup();
    Ok(addresses)
}

/// Drops the log of a node that has left, and stores its new identity. Instances that still run stay with the guard, as
/// on every node that joins.
pub(super) fn begin_anew(
    options: &NodeOptions,
    data: &DataDir,
    identity: Identity,
    secret: String,
    reply: AdmissionReply,
) -> anyhow::Result<JoinOutcome> {
    tracing::info!(raft_id = %reply.raft_id, "this node had left the cluster, and joins it anew");
    save_role(options, &reply.members)?;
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

pub(super) fn admission_request(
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

pub(super) fn join_addresses(options: &NodeOptions, token: Option<&JoinToken>) -> Vec<String> {
    let mut all: Vec<String> = options.config.join.addresses.iter().map(ToString::to_string).collect();
    all.extend(token.iter().flat_map(|token| token.addresses.iter().cloned()));
    all.dedup();
    all
}

/// Refuses to create a cluster if a join address answers: a second cluster beside a running one would split it in two.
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

pub(super) async fn join_cluster(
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
    let request = admission_request(options, &identity, boot, facts);
    let key = ClusterSecret::new(&secret)?;
    let tls = TlsDialer::new(key.clone());
    let clients = PeerClients::new(key, options.address_overrides.clone(), tls);
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let mut printed = String::new();
    loop {
        let mut last = String::new();
        for address in &addresses {
            let answer = match is_token(&secret) {
                true => request_enrollment(&clients, address, &request).await,
                false => {
                    request_admission(&clients, address, &request).await.map(|reply| (reply, secret.clone()))
                }
            };
            match answer {
                Ok((AdmissionReply { raft_id, members, settings, warning, epoch }, secret)) => {
                    if let Some(why) = warning {
                        tracing::warn!("{why}");
                        // An operator who starts a node by hand watches the terminal, not the log.
                        print_progress(&format!("warning: {}", clean_line(&why)));
                    }
                    let identity = Identity { raft_id: Some(raft_id), epoch, ..identity };
                    rejoin::set_old_membership_aside(data, &identity, &secret)?;
                    save_role(options, &members)?;
                    data.save_secret(&secret)?;
                    data.save_identity(&identity)?;
                    let settings = Some(settings);
                    return Ok(JoinOutcome { identity, secret, raft_id, members, settings, founder: false });
                }
                Err((true, why)) => bail!("{} cannot join: {}", identity.node, reword_rejection(&why)),
                Err((false, why)) => last = reword_rejection(&why),
            }
        }
        let has_namesake = quorate_formats::sentences::is_about_namesake(&last);
        if has_namesake {
            last.push_str("; `quorate join --name NAME` sets the name");
        }
        if Instant::now() >= deadline {
            bail!("{} could not join within {} s: {last}", identity.node, JOIN_TIMEOUT.as_secs());
        }
        // The cluster takes an earlier member for a namesake, and its advice to rename the node does not apply.
        if has_namesake && is_node_dir(data.root()) {
            last = format!(
                "the cluster first has to declare the old {} lost, which takes a lease",
                identity.node
            );
        }
        if printed != last {
            tracing::info!(why = last, "not joined yet");
            print_progress(&format!("not joined yet: {}", clean_line(&last)));
            printed = last;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Asks one address for admission. The flag of an error is true if a retry is pointless.
pub(crate) async fn request_admission(
    clients: &PeerClients,
    address: &str,
    request: &AdmissionRequest,
) -> Result<AdmissionReply, (bool, String)> {
    let mut client = clients.urgent_calls(address).map_err(|error| (false, error.to_string()))?;
    read_answer(address, timeout(ADDRESS_TIMEOUT, client.register(encode_packet(request))).await)
}

/// Like `request_admission`, for a node that has a limited join token instead of the cluster's secret. Also returns
/// that secret.
async fn request_enrollment(
    clients: &PeerClients,
    address: &str,
    request: &AdmissionRequest,
) -> Result<(AdmissionReply, String), (bool, String)> {
    let mut client = clients.urgent_calls(address).map_err(|error| (false, error.to_string()))?;
    let answer = timeout(ADDRESS_TIMEOUT, client.enroll(encode_packet(request))).await;
    let EnrollmentReply { admission, secret } = read_answer(address, answer)?;
    Ok((admission, secret))
}

fn explain_silence(address: &str, error: &(dyn std::error::Error + 'static)) -> String {
    // The outer errors say only "transport error".
    let root = std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error);
    let is_timeout = root.is::<Elapsed>()
        || root.downcast_ref::<std::io::Error>().is_some_and(|io| io.kind() == std::io::ErrorKind::TimedOut);
    let why = if is_timeout { "timed out".to_owned() } else { root.to_string() };
    format!(
        "{address} did not answer ({why}); check that a node runs there, and that its host's firewall and the \
         provider's admit this host"
    )
}

fn read_answer<T: DeserializeOwned>(
    address: &str,
    answer: Result<CallResult<Packet>, Elapsed>,
) -> Result<T, (bool, String)> {
    let answer = match answer {
        Err(elapsed) => return Err((false, explain_silence(address, &elapsed))),
        Ok(Err(status)) => {
            return Err(match (classify_failure(address, &status), std::error::Error::source(&status)) {
                (error @ CallError::Denied { .. }, _) => (true, error.to_string()),
                // Only a status that was made on this side has a source.
                (_, Some(cause)) => (false, explain_silence(address, cause)),
                (error, None) => (false, error.to_string()),
            });
        }
        Ok(Ok(answer)) => answer,
    };
    let answer: Result<T, PeerRefusal> =
        decode_message(&answer.into_inner().body).map_err(|error| (true, error.to_string()))?;
    answer.map_err(|refusal| match refusal {
        PeerRefusal::Refused { because, remedy } => (true, format!("{because}; {remedy}")),
        // Worth a retry: a name whose old disk is not yet declared lost may become free in a moment.
        PeerRefusal::Rejected(rejection) => (false, rejection.to_string()),
        PeerRefusal::NotLeader(_) => (false, format!("{address} knows no leader")),
        PeerRefusal::NoQuorum(why) | PeerRefusal::OutcomeUnknown(why) => (false, why),
        PeerRefusal::TooLarge(limit) => (true, format!("the admission is larger than {limit} bytes")),
        PeerRefusal::Stopping => (false, format!("{address} is stopping")),
    })
}
