//! Recovery in a data directory while no node runs there: a forced quorum, a restore. Each writes a State that records
//! it, in a higher recovery epoch; the old log is kept. Does not ask for confirmation; the caller did. Data that were
//! moved to another host are taken over here too.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use quorate_core::command::{Actor, Command, NodeAdmission, Proposal, Recovery, RecoveryCause};
use quorate_core::config::Config;
use quorate_core::ids::{ClusterId, DiskId, Endpoint, Epoch, NodeId, RaftId, Revision, Segment};
use quorate_core::spec::Resources;
use quorate_core::state::{REJOIN_REMEDY, RecoveryRecord, Reply, State, codec};
use serde_json::json;

use crate::host;
use crate::host_usage::HostUsageSampler;
use crate::local_discovery::is_node_dir;
use crate::node::context::replicated_state::ReplicatedState;
use crate::node::identity::data_dir;
use crate::node::identity::data_dir::{DataDir, Identity, machine_id, random_hex};
use crate::node::recovery::audit_log;
use crate::node::reporting::audit_trail::AuditTrail;
use crate::node::reporting::node_facts;
use crate::raft::offline_recovery;
use crate::raft::offline_recovery::{InitialRaftState, LogContents, LogPosition};
use crate::snapshot_file::SnapshotHeader;

/// The data directory of a node that does not run, with everything that is in its log.
pub struct StoppedNode {
    data: DataDir,
    identity: Identity,
    log_contents: LogContents,
    state: Arc<State>,
}

/// The result of a recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The cluster's id now.
    pub cluster: ClusterId,
    /// The recovery epoch that begins.
    pub epoch: Epoch,
    /// The revision that begins it.
    pub revision: Revision,
    /// Where the old log is kept.
    pub old_log: Option<PathBuf>,
}

impl StoppedNode {
    /// Opens the directory of a node that was stopped, and brings its State to the end of its log. A copy is good enough
    /// only where no other node can follow it.
    pub fn open(root: &Path) -> anyhow::Result<Self> {
        let stopped = Self::open_moved(root)?;
        if !stopped.is_only_node() {
            stopped.data.check_origin(&stopped.identity, &machine_id())?;
        }
        Ok(stopped)
    }

    /// The same, wherever the data come from.
    fn open_moved(root: &Path) -> anyhow::Result<Self> {
        if !is_node_dir(root) {
            bail!("{} is no data directory of a node", root.display());
        }
        let data = DataDir::open(root)?;
        let identity = data.load_identity()?.context("it has no identity")?;
        let Some(raft_id) = identity.raft_id else {
            bail!("{} was never admitted to its cluster: there is nothing to go on from", identity.node);
        };
        let mut machine = ReplicatedState::new(AuditTrail::open(data.root()));
        let held = offline_recovery::replay_log(
            &data.root().join("raft"),
            &identity.cluster,
            raft_id.0,
            &mut machine,
        )?;
        let state = machine.applied_state().latest();
        if state.cluster.id.0.is_empty() {
            bail!("{} has nothing of its cluster in its log yet", identity.node);
        }
        Ok(Self { data, identity, log_contents: held, state })
    }

    /// Is there no other node in its cluster?
    fn is_only_node(&self) -> bool {
        self.log_contents.voters.len() == 1 && self.state.nodes.keys().all(|node| node == self.node_id())
    }

    /// The node that the directory belongs to.
    pub fn node_id(&self) -> &NodeId {
        &self.identity.node
    }

    /// State at the end of its log.
    pub fn cluster_state(&self) -> &State {
        &self.state
    }

    /// How far its log goes.
    pub fn log_contents(&self) -> &LogContents {
        &self.log_contents
    }

    /// The cluster's secret, for calls to other nodes.
    pub fn load_secret(&self) -> anyhow::Result<Option<String>> {
        self.data.load_secret()
    }

    /// The voters that the last membership in the log names, lost ones included.
    pub fn log_voters(&self) -> Vec<(RaftId, Option<NodeId>)> {
        let named =
            |id: &u64| (RaftId(*id), self.state.node_by_raft_id(RaftId(*id)).map(|(node, _)| node.clone()));
        self.log_contents.voters.iter().map(named).collect()
    }

    pub fn agreed_epoch(&self) -> Epoch {
        self.identity.epoch.max(self.state.recovery_epoch())
    }

    /// The recovery epoch that a forced quorum begins, if no survivor has agreed to a later one than `above`.
    pub fn next_epoch(&self, above: Epoch) -> Epoch {
        Epoch(self.agreed_epoch().max(self.state.cluster.epoch).max(above).0 + 1)
    }

    /// Goes on with these voters alone, in a recovery epoch that all of them have agreed to. One of them knows
    /// everything up to `kept` to be committed; what follows may differ from what the lost majority had.
    pub fn force_quorum(
        self,
        survivors: &[NodeId],
        (epoch, kept): (Epoch, Revision),
        by: &Actor,
        reason: &str,
    ) -> anyhow::Result<Recovered> {
        let mut voters = BTreeMap::new();
        for node in survivors {
            let record = self.state.nodes.get(node).with_context(|| format!("no node {node}"))?;
            let id = record.raft_id.0;
            if !self.log_contents.voters.contains(&id) {
                bail!("{node} did not vote: only a voter can go on");
            }
            let known = self.log_contents.members.get(&id).cloned().unwrap_or_default();
            let endpoints =
                if record.facts.endpoints.is_empty() { known } else { record.facts.endpoints.clone() };
            voters.insert(id, endpoints);
        }
        if !survivors.contains(self.node_id()) {
            bail!("{} is not among the survivors; run this where one of them has its data", self.node_id());
        }
        let at = LogPosition { term: self.log_contents.term + 1, index: self.log_contents.last.index + 1 };
        let recovery = Recovery {
            cause: RecoveryCause::ForcedQuorum { survivors: survivors.to_vec() },
            latest_epoch: Epoch(epoch.0.saturating_sub(1)),
            last_revision: kept,
            new_cluster_id: None,
            skips_operation_numbers: true,
            founding_node: None,
            reason: reason.to_owned(),
        };
        let (state, _) = apply_recovery(&self.state, Revision(at.index), by.clone(), recovery)?;
        let Some(RaftId(id)) = self.identity.raft_id else { bail!("it has no number in Raft") };
        if state.recovery_epoch() != epoch {
            bail!("epoch {epoch} was agreed to, and {} would begin", state.recovery_epoch());
        }
        write_audit_record(self.data.root(), "forced_quorum", by, reason, &state)?;
        let cluster = self.identity.cluster.clone();
        let begin = InitialRaftState {
            cluster: cluster.clone(),
            id,
            position: at,
            voters,
            state: codec::encode_state(&state),
        };
        let kept = offline_recovery::rebuild_folder(&self.data.root().join("raft"), &begin, epoch.0)?;
        let folder = self.data.folder_id();
        self.data.save_identity(&Identity {
            epoch,
            machine: machine_id(),
            folder,
            ..self.identity.clone()
        })?;
        Ok(Recovered { cluster, epoch, revision: state.revision, old_log: kept })
    }
}

/// Lets the data of a cluster's only node go on under this host or container. Their operator has said that nothing runs
/// under the old one. Data of this host's own stay as they are.
pub fn accept_moved_data(root: &Path) -> anyhow::Result<()> {
    let machine = machine_id();
    let identity = data_dir::read_identity(root)?;
    let Some(identity) = identity.filter(|found| found.machine != machine) else { return Ok(()) };
    let stopped = StoppedNode::open_moved(root)?;
    stopped.data.check_origin(&identity, &identity.machine)?;
    if !stopped.is_only_node() {
        bail!(
            "{} is of {} on another host or container, and other nodes have the cluster as well: {REJOIN_REMEDY}",
            root.display(),
            identity.node
        );
    }
    let record = json!({
        "at_ms": host::wall_now().0,
        "action": "accept_moved_data",
        "what": format!("the data of {} go on under machine id {machine}", identity.node),
        "from": identity.machine,
    });
    audit_log::append_record(stopped.data.root(), &record)?;
    stopped.data.save_identity(&Identity { machine, ..identity })
}

/// Writes one line to the directory's audit file, before the action.
fn write_audit_record(
    root: &Path,
    action: &str,
    by: &Actor,
    reason: &str,
    state: &State,
) -> anyhow::Result<()> {
    let what = state.cluster.recovery.as_ref().map(RecoveryRecord::describe_cause);
    let record = json!({
        "at_ms": host::wall_now().0,
        "action": action,
        "what": what,
        "by": by,
        "reason": reason,
        "epoch": state.recovery_epoch(),
        "revision": state.revision,
    });
    audit_log::append_record(root, &record)
}

/// Applies a recovery command to a State on disk. Nothing else changes one there.
fn apply_recovery(
    state: &State,
    at: Revision,
    by: Actor,
    recovery: Recovery,
) -> anyhow::Result<(State, Reply)> {
    let command = Command::Recover(recovery);
    let proposal = Proposal {
        request_id: None,
        actor: by,
        proposed_at: host::wall_now(),
        expected_revision: None,
        command,
    };
    let mut state = state.clone();
    let answer = state.apply(at, &[proposal]).answers.remove(0);
    Ok((state, answer.result?))
}

/// Makes the node of this file the one voter of a new cluster that begins with a saved State. Its directory may
/// hold that node's earlier data: what runs there, and its state, stay.
pub fn restore_snapshot(
    (header, state): (&SnapshotHeader, &State),
    config: &Config,
    root: &Path,
    by: Actor,
    reason: &str,
) -> anyhow::Result<Recovered> {
    let data = DataDir::open(root)?;
    let machine = machine_id();
    let earlier = data.load_identity()?;
    if let Some(earlier) = &earlier {
        if earlier.node != config.node {
            bail!("{} holds the data of {}, not of {}", root.display(), earlier.node, config.node);
        }
        data.check_origin(earlier, &machine)?;
    }
    let endpoints = node_endpoints(config)?;
    let founder = NodeAdmission {
        machine: machine.clone(),
        disk: DiskId(random_hex(16)),
        boot: host::boot_id().context("cannot read the boot id")?,
        witness: config.witness,
        weight: config.weight,
        facts: estimate_facts(config, endpoints.clone(), data.root())?,
    };
    let identity = Identity {
        format: 1,
        node: config.node.clone(),
        cluster: ClusterId(random_hex(8)),
        raft_id: None,
        disk: founder.disk.clone(),
        machine,
        epoch: Epoch(1),
        folder: data.folder_id(),
    };
    let recovery = Recovery {
        cause: RecoveryCause::Restored { saved_at: header.saved_at },
        latest_epoch: earlier.map_or(Epoch(0), |earlier| earlier.epoch),
        last_revision: header.revision,
        new_cluster_id: Some(identity.cluster.clone()),
        skips_operation_numbers: true,
        founding_node: Some(founder),
        reason: reason.to_owned(),
    };
    let at = LogPosition { term: 1, index: state.revision.0 + 1 };
    let (state, reply) = apply_recovery(state, Revision(at.index), by.clone(), recovery)?;
    let Reply::Admitted(raft_id) = reply else { bail!("the node was not admitted: {reply:?}") };
    let (cluster, epoch) = (identity.cluster.clone(), state.recovery_epoch());
    write_audit_record(data.root(), "restore", &by, reason, &state)?;
    let voters = BTreeMap::from([(raft_id.0, endpoints)]);
    let body = codec::encode_state(&state);
    let begin =
        InitialRaftState { cluster: cluster.clone(), id: raft_id.0, position: at, voters, state: body };
    let kept = offline_recovery::rebuild_folder(&data.root().join("raft"), &begin, epoch.0)?;
    data_dir::remove_lease_epoch(data.root())?;
    data_dir::save_raft_timing(data.root(), state.cluster.settings.raft)?;
    // With a new secret, members and clients of the old cluster are refused.
    data.save_secret(&random_hex(32))?;
    data.save_identity(&Identity { raft_id: Some(raft_id), epoch, ..identity })?;
    Ok(Recovered { cluster, epoch, revision: state.revision, old_log: kept })
}

/// The addresses in a node's file, without listening on any.
fn node_endpoints(config: &Config) -> anyhow::Result<Vec<Endpoint>> {
    let mut endpoints = config.addresses.clone();
    if endpoints.is_empty() {
        let (segment, host) = (Segment::new("default")?, config.bind.host.clone());
        endpoints.push(Endpoint { segment, host, port: config.bind.port });
    }
    for endpoint in endpoints.iter_mut().filter(|endpoint| endpoint.port == 0) {
        endpoint.port = config.bind.port;
    }
    Ok(endpoints)
}

/// The node's facts as far as they are known before it runs; it corrects them itself.
fn estimate_facts(
    config: &Config,
    endpoints: Vec<Endpoint>,
    root: &Path,
) -> anyhow::Result<quorate_core::command::NodeFacts> {
    let usage = HostUsageSampler::new(root.to_owned())?.sample()?;
    let measured = Resources { cpu: usage.cpu_total, memory: usage.memory_total };
    let address = |port: u16| format!("{}:{port}", config.bind.host);
    Ok(node_facts::initial_facts(
        config,
        endpoints,
        address(config.grpc_port),
        address(config.http_port),
        measured,
    ))
}
