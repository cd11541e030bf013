//! Starts and ends a node: takes its data directory, joins the cluster, and starts Raft, the guard, the servers and the
//! loops, each on the runtime where the others cannot delay it.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_core::config::{Address, Config};
use quorate_core::ids::{Endpoint, Segment};
use quorate_core::lease::{LeaseHolder, LeaseIssuer};
use quorate_core::spec::Resources;
use tokio::net::TcpListener;
use tokio::sync::{Notify, mpsc, watch};

use super::effects::LocalWork;
use super::options::NodeOptions;
use super::{effects, reach};
use crate::executors::{Instances, create_executors};
use crate::guard::{GuardClient, GuardOptions};
use crate::host;
use crate::host_usage::HostUsageSampler;
use crate::layout::DataLayout;
use crate::local_discovery::NodeLockFile;
use crate::node::agents::cell::{self, CellLeadership};
use crate::node::agents::own_end::{self, AgentState};
use crate::node::agents::{link, part_server};
use crate::node::assets;
use crate::node::context::NodeContext;
use crate::node::context::onlookers::Onlookers;
use crate::node::context::raft_access::RaftAccess;
use crate::node::context::replicated_state::ReplicatedState;
use crate::node::control_loop;
use crate::node::effects::{deleted_data, fencing};
use crate::node::handle::NodeHandle;
use crate::node::identity::data_dir;
use crate::node::identity::data_dir::{DataDir, machine_id, random_hex};
use crate::node::identity::join;
use crate::node::identity::join::JoinOutcome;
use crate::node::leader::{lease_client, lease_server, proposal_stream};
use crate::node::peers::client::PeerClients;
use crate::node::recovery::backups;
use crate::node::reporting::audit_trail::AuditTrail;
use crate::node::reporting::{host_upkeep, node_facts, notifier, outlook, recorder, traces, view_publisher};
use crate::node::{secret_keeper, servers};
use crate::own_address;
use crate::ports::NodeApi;
use crate::raft::{RaftIntervals, RaftLimits, RaftNode, RaftOptions, RaftStatus};
use crate::trace_export::SpanExporter;
use crate::transport::{self, ClusterSecret, DatagramSocket, Dialer, LocalEpoch};

/// How long the guard may take to come up before the node gives up.
const GUARD_TIMEOUT: Duration = Duration::from_secs(10);

/// A running node. Dropping it ends the node's process; its instances run on under the guard.
pub struct Node {
    context: Arc<NodeContext>,
    control: Option<ControlThread>,
    work_runtime: Option<tokio::runtime::Runtime>,
    lock_content: NodeLockFile,
    _data: DataDir,
}

/// Where leases and decisions are made.
enum ControlThread {
    Raft(RaftNode),
    Agent(tokio::runtime::Runtime),
}

struct NodeListeners {
    bind: TcpListener,
    grpc: TcpListener,
    http: TcpListener,
    endpoints: Vec<Endpoint>,
    lock_content: NodeLockFile,
}

impl Node {
    /// Starts a node and returns once it serves. Blocks; not for async code.
    pub fn start(options: NodeOptions) -> anyhow::Result<Self> {
        let work = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .max_blocking_threads(32)
            .thread_name("work")
            .enable_all()
            .build()
            .context("cannot make a runtime")?;
        let cell = CellLeadership::new(options.config.parent.as_ref())?;
        let mut data = DataDir::open(&options.data_dir)?;
        let options = NodeOptions { data_dir: data.root().to_owned(), ..options };
        let (machine, boot) = (machine_id(), host::boot_id().context("cannot read the boot id")?);
        let listeners = work.block_on(open_listeners(&options))?;
        let dns = options
            .config
            .dns
            .as_ref()
            .map(|config| work.block_on(crate::dns::DnsPort::open(config)))
            .transpose()?;
        let gossip = work.block_on(super::gossip::open_port(&options.config, &listeners.endpoints))?;
        data.write_lock_content(&listeners.lock_content)?;
        crate::plugins::install_plugins(&options.data_dir, &options.config.node, &options.config.plugins)?;
        let mut probe = HostUsageSampler::new(options.data_dir.clone())?;
        let usage = probe.sample()?;
        let measured = Resources { cpu: usage.cpu_total, memory: usage.memory_total };
        let facts = node_facts::initial_facts(
            &options.config,
            listeners.endpoints.clone(),
            reachable_address(&listeners.lock_content.grpc, &listeners.endpoints),
            reachable_address(&listeners.lock_content.http, &listeners.endpoints),
            measured,
        );
        let place = work.block_on(join::join_or_bootstrap(&options, &data, &machine, &boot, &facts))?;
        let note = listeners.lock_content.clone();
        let (context, control) = build_node(&work, &options, place, (boot, facts), cell, listeners, probe)?;
        work.block_on(async { super::gossip::start_member(&context, gossip) })?;
        if let Some(port) = dns {
            work.spawn(port.serve(Arc::new(NodeHandle(context.clone()))));
        }
        Ok(Self {
            context,
            control: Some(control),
            work_runtime: Some(work),
            lock_content: note,
            _data: data,
        })
    }

    /// The node's interface, as the API, the command line and the cockpit use it.
    pub fn node_api(&self) -> Arc<dyn NodeApi> {
        Arc::new(NodeHandle(self.context.clone()))
    }

    /// The addresses it listens on.
    pub fn listen_addresses(&self) -> &NodeLockFile {
        &self.lock_content
    }

    /// Ends the node in order; its instances run on under the guard. Blocks; not for async code.
    pub fn shutdown(mut self) {
        self.context.stopping.send_replace(true);
        match self.control.take() {
            Some(ControlThread::Raft(raft)) => raft.shutdown(),
            Some(ControlThread::Agent(runtime)) => runtime.shutdown_timeout(Duration::from_secs(1)),
            None => {}
        }
        if let Some(work) = self.work_runtime.take() {
            work.shutdown_timeout(Duration::from_secs(1));
        }
    }
}

/// The address by which others reach a port of this node: its first endpoint's if it listens on every address.
fn reachable_address(address: &str, endpoints: &[Endpoint]) -> String {
    let open = address.parse::<SocketAddr>().ok().filter(|address| address.ip().is_unspecified());
    match (open, endpoints.first()) {
        (Some(open), Some(first)) => Endpoint { port: open.port(), ..first.clone() }.address(),
        _ => address.to_owned(),
    }
}

/// By which address others reach what listens there. One that listens on every address is reached at the one from which
/// it reaches the others.
async fn dialable_host(bind: &Address, others: &[Address]) -> anyhow::Result<String> {
    if !bind.host.parse::<IpAddr>().is_ok_and(|host| host.is_unspecified()) {
        return Ok(bind.host.clone());
    }
    for other in others {
        let Ok(mut found) = tokio::net::lookup_host((other.host.as_str(), other.port)).await else {
            continue;
        };
        if let Some(address) = found.find_map(own_address::address_towards) {
            return Ok(address.to_string());
        }
    }
    let found = own_address::find_own_address();
    // A host without a network has a cluster of its own.
    Ok(found.map_or_else(|_| "127.0.0.1".to_owned(), |address| address.to_string()))
}

async fn open_listeners(options: &NodeOptions) -> anyhow::Result<NodeListeners> {
    let config = &options.config;
    let open = async |host: &str, port: u16| -> anyhow::Result<(TcpListener, Address)> {
        let found = tokio::net::lookup_host((host, port)).await;
        let address: SocketAddr = found
            .with_context(|| format!("cannot resolve {host}"))?
            .next()
            .with_context(|| format!("{host} has no address"))?;
        let listener = transport::bind(address).await?;
        let port = listener.local_addr()?.port();
        Ok((listener, Address { host: host.to_owned(), port }))
    };
    let (bind, bind_at) = open(&config.bind.host, config.bind.port).await?;
    let (grpc, grpc_at) = open(&config.bind.host, config.grpc_port).await?;
    let (http, http_at) = open(&config.bind.host, config.http_port).await?;
    let mut endpoints = config.addresses.clone();
    if endpoints.is_empty() {
        let segment = Segment::new("default")?;
        let host = dialable_host(&bind_at, &config.join.addresses).await?;
        endpoints.push(Endpoint { segment, host, port: bind_at.port });
    }
    for endpoint in &mut endpoints {
        // Port 0 stands for the port that was found.
        if endpoint.port == 0 {
            endpoint.port = bind_at.port;
        }
    }
    let note = NodeLockFile {
        pid: std::process::id(),
        node: config.node.to_string(),
        bind: bind_at.to_string(),
        grpc: grpc_at.to_string(),
        http: http_at.to_string(),
    };
    Ok(NodeListeners { bind, grpc, http, endpoints, lock_content: note })
}

fn build_node(
    work: &tokio::runtime::Runtime,
    options: &NodeOptions,
    place: JoinOutcome,
    (boot, facts): (quorate_core::ids::BootId, quorate_core::command::NodeFacts),
    cell: CellLeadership,
    listeners: NodeListeners,
    probe: HostUsageSampler,
) -> anyhow::Result<(Arc<NodeContext>, ControlThread)> {
    let JoinOutcome { identity, secret, raft_id, members, settings, founder } = place;
    let kept = data_dir::load_raft_timing(&options.data_dir)?;
    let timing = kept.or_else(|| settings.map(|s| s.raft)).unwrap_or(options.config.settings.raft);
    let terms = options.config.settings.terms;
    let key = ClusterSecret::new(&secret)?;
    key.change(&secret, data_dir::load_other_secret(&options.data_dir)?.as_deref())?;
    let silence = if options.config.agent {
        link::MAX_SILENCE
    } else {
        Duration::from_millis(timing.election_max.0 * 4)
    };
    let root = options.data_dir.clone();
    let keep = move |epoch| data_dir::save_epoch(&root, epoch).map_err(std::io::Error::other);
    let (epochs, detours) =
        (LocalEpoch::new(identity.epoch, Box::new(keep)), options.address_overrides.clone());
    let dialer = Dialer::with_overrides(
        identity.cluster.clone(),
        raft_id.0,
        key.clone(),
        silence,
        detours,
        epochs.clone(),
    );
    if options.is_plain_on_loopback {
        dialer.tls().skip_on_loopback();
    }
    for (id, endpoints) in &members {
        dialer.set_endpoints(id.0, endpoints);
    }
    let audit = AuditTrail::open(&options.data_dir);
    let machine = ReplicatedState::new(audit.clone());
    let (tokens, secret_changes) = (machine.tokens(), machine.secret_changes());
    let (live, changes, kv, hashes) =
        (machine.applied_state(), machine.table_changes(), machine.kv_log(), machine.state_hashes());
    let (thread, raft, raft_status, agent_state) = if options.config.agent {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("control")
            .on_thread_start(host::raise_priority)
            .enable_all()
            .build()
            .context("cannot make a runtime")?;
        let status = watch::Sender::new(RaftStatus { id: raft_id.0, ..RaftStatus::default() });
        let state = AgentState { parts: machine, status, standing: watch::Sender::default() };
        let raft =
            RaftAccess::Agent { standing: state.standing.subscribe(), runtime: runtime.handle().clone() };
        (ControlThread::Agent(runtime), raft, state.status.subscribe(), Some(state))
    } else {
        let raft_options = RaftOptions {
            id: raft_id.0,
            cluster: identity.cluster.clone(),
            dir: options.data_dir.join("raft"),
            timing: RaftIntervals {
                heartbeat_ms: timing.heartbeat.0,
                election_min_ms: timing.election_min.0,
                election_max_ms: timing.election_max.0,
            },
            limits: RaftLimits { snapshot_entries: options.config.snapshot.entries, ..RaftLimits::default() },
        };
        let node = RaftNode::start(raft_options, Box::new(machine), Arc::new(dialer.clone()))?;
        let handle = node.handle();
        (ControlThread::Raft(node), RaftAccess::Member(handle.clone()), handle.subscribe_status(), None)
    };
    let control = raft.runtime().clone();

    let layout = DataLayout::new(options.data_dir.clone());
    let guard = {
        let _context = control.enter();
        let hold = options.hold.as_ref().map(|hold| hold.try_clone()).transpose()?;
        Arc::new(GuardClient::connect(GuardOptions {
            program: options.program.clone(),
            layout: layout.clone(),
            node: identity.node.clone(),
            hold_pipe: hold,
            arguments: guard_arguments(&options.config),
        }))
    };
    work.block_on(guard.wait_for_guard(GUARD_TIMEOUT))?;
    let held_until = Some(guard.subscribe_status().borrow().lease_held_until).filter(|until| until.0 > 0);
    let instances = if options.config.witness {
        None
    } else {
        let _context = work.enter();
        let node = identity.node.clone();
        let min_uptime = options.config.min_uptime;
        let instances = Instances::new(guard.clone(), create_executors(), layout.clone(), node, min_uptime);
        // Before the guard was asked, an empty inventory would read as if nothing ran here.
        if !work.block_on(instances.wait_for_first_survey(GUARD_TIMEOUT)) {
            bail!("the guard did not tell what runs here within {} s", GUARD_TIMEOUT.as_secs());
        }
        Some(instances)
    };
    let stored = data_dir::load_lease_epoch(&options.data_dir)?;
    let (pending_leases, lease_requests) = mpsc::channel(1_024);
    let (relay, errands) = proposal_stream::new_leader_queue();
    let keep_deleted = options.config.keep_deleted;
    let works = LocalWork::new(layout, instances, guard, work.handle().clone(), keep_deleted);
    let datagrams = if options.config.agent {
        None
    } else {
        let _context = control.enter();
        let bound = listeners.bind.local_addr().and_then(|address| {
            DatagramSocket::bind(address, key.clone(), options.address_overrides.clone())
        });
        bound
            .inspect_err(
                |error| tracing::warn!(%error, "no datagrams: a link that works one way will read as down"),
            )
            .ok()
    };
    let peer_clients = PeerClients::new(key.clone(), options.address_overrides.clone(), dialer.tls().clone());
    let context = Arc::new(NodeContext {
        options: options.clone(),
        raft_id,
        process_nonce: u64::from_str_radix(&random_hex(8), 16).unwrap_or_default(),
        raft_status,
        raft,
        applied: live,
        table_changes: changes,
        kv_log: kv,
        state_hashes: hashes,
        views: watch::channel(Arc::new(view_publisher::initial_view(&identity.node, options.cluster_kind))).0,
        view_builder: Mutex::default(),
        history: Mutex::default(),
        loss_forecasts: Arc::default(),
        activity: Notify::new(),
        onlookers: Onlookers::default(),
        node_reports: Mutex::default(),
        planned: watch::Sender::default(),
        reach: Mutex::default(),
        lease_holder: Mutex::new(LeaseHolder::new(boot.clone(), stored, held_until, host::boot_now())),
        lease_issuer: Mutex::new(LeaseIssuer::default()),
        session_clock: Mutex::default(),
        listings: Default::default(),
        assets: Arc::new(assets::NodeAssets::new(&options.data_dir)),
        gossip: Default::default(),
        wall_clocks: Mutex::default(),
        guard_terms: AtomicU64::new(if held_until.is_some() { terms.number } else { 0 }),
        leading_since: Mutex::default(),
        following_since: Mutex::default(),
        started_at: host::boot_now(),
        local_work: works,
        dialer,
        datagrams,
        peer_clients,
        leader_queue: relay,
        pending_leases,
        agent_streams: Default::default(),
        cell,
        link_trouble: Mutex::default(),
        control_wakeup: Notify::new(),
        early_heartbeat: Notify::new(),
        stopping: watch::channel(false).0,
        boot,
        own_fence_levels: Mutex::new(facts.fencing.clone()),
        static_facts: facts,
        identity,
        local_epoch: epochs,
        secret: key.clone(),
        requires_tls: Arc::default(),
        plugin_statuses: Mutex::default(),
        span_exporter: options
            .config
            .traces
            .clone()
            .map(|collector| SpanExporter::start_on(work.handle(), collector, options.config.node.clone())),
    });
    let inbox = match &thread {
        ControlThread::Raft(raft) => Some(raft.inbox()),
        ControlThread::Agent(_) => None,
    };
    servers::start_servers(
        &context,
        [listeners.bind, listeners.grpc, listeners.http],
        inbox,
        &tokens,
        &audit,
    )?;
    if let Some(state) = agent_state {
        control.spawn(own_end::run_agent(context.clone(), state, join::list_agent_addresses(options)?));
    } else {
        control.spawn(lease_server::serve_leases(context.clone(), lease_requests));
        work.spawn(proposal_stream::forward_to_leader(context.clone(), errands));
        start_member_loops(&context);
    }
    start_host_loops(&context, probe);
    work.spawn(secret_keeper::follow_secret_changes(context.clone(), secret_changes));
    if let Some(raft) = context.raft.member().ok().filter(|_| founder) {
        let endpoints = context.static_facts.endpoints.clone();
        work.block_on(raft.bootstrap(endpoints)).context("cannot found the cluster")?;
    }
    Ok((context, thread))
}

/// What takes a log, or the whole of State.
fn start_member_loops(context: &Arc<NodeContext>) {
    let (work, control) = (&context.local_work.runtime, context.raft.runtime());
    control.spawn(lease_client::send_heartbeats(context.clone()));
    control.spawn(reach::probe_links(context.clone()));
    work.spawn(part_server::announce_changes(context.clone()));
    work.spawn(outlook::record_history(context.clone()));
    work.spawn(recorder::record_views(context.clone()));
    work.spawn(notifier::watch_alerts(context.clone()));
    work.spawn(traces::trace_operations(context.clone()));
    work.spawn(backups::save_backups(context.clone()));
    work.spawn(reach::address_announcement::announce_new_address(context.clone()));
    work.spawn(fencing::survey_fence_tools(context.clone()));
    if let Some(parent) = context.options.config.parent.clone() {
        control.spawn(cell::join_parent(context.clone(), parent));
    }
}

/// What every node does on its host.
fn start_host_loops(context: &Arc<NodeContext>, probe: HostUsageSampler) {
    let (work, control) = (&context.local_work.runtime, context.raft.runtime());
    control.spawn(effects::forward_renewals(context.clone()));
    control.spawn(control_loop::run(context.clone()));
    work.spawn(host_upkeep::sample_usage(context.clone(), probe));
    for plugin in &context.options.config.plugins {
        work.spawn(node_facts::watch_plugin(context.clone(), plugin.clone()));
    }
    work.spawn(effects::idle_slots::hide_idle_slots(context.clone()));
    work.spawn(assets::keep_copies(context.clone()));
    work.spawn(assets::tend_instances(context.clone()));
    work.spawn(host_upkeep::release_freed_memory(context.clone()));
    work.spawn(deleted_data::tend_deleted_data(context.clone()));
}

/// The arguments that a new guard is started with. One that runs already keeps its own.
fn guard_arguments(config: &Config) -> Vec<String> {
    let flags = [("--alone", config.witness), ("--reset-host", config.reset_host)];
    let flags = flags.into_iter().filter(|(_, on)| *on).map(|(flag, _)| flag.to_owned());
    let watchdog = config.watchdog.iter().map(|device| format!("--watchdog={device}"));
    flags.chain(watchdog).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_open_on_every_address_is_told_by_one_that_others_reach() {
        let at = |host: &str| {
            vec![Endpoint { segment: Segment::new("main").unwrap(), host: host.to_owned(), port: 7000 }]
        };
        assert_eq!(reachable_address("0.0.0.0:7001", &at("10.0.0.1")), "10.0.0.1:7001");
        assert_eq!(reachable_address("[::]:7001", &at("fd00::1")), "[fd00::1]:7001");
        assert_eq!(reachable_address("10.0.0.2:7001", &at("10.0.0.1")), "10.0.0.2:7001");
        assert_eq!(reachable_address("node.example:7001", &at("10.0.0.1")), "node.example:7001");
    }
}
