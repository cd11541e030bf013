//! Starts and stops a node: locks its data directory, joins the cluster, and starts Raft, the guard, the servers and
//! the loops. Each runs on a runtime where slower work cannot delay it.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_assets::node_assets::NodeAssets;
use quorate_executors::{Instances, create_executors};
use quorate_guard::{GuardClient, GuardOptions};
use quorate_host::layout::DataLayout;
use quorate_host::local_discovery::NodeLockFile;
use quorate_host::{own_address, system};
use quorate_model::config::{Address, Config};
use quorate_model::ids::{Endpoint, Segment};
use quorate_model::lease::LeaseHolder;
use quorate_model::spec::Resources;
use quorate_model::units::BootMs;
use quorate_raft::{RaftIntervals, RaftLimits, RaftNode, RaftOptions, RaftStatus};
use quorate_transport::{ClusterSecret, DatagramSocket, Dialer, LocalEpoch};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

use super::options::NodeOptions;
use super::{data, effects, images, network, reach, supplies};
use crate::agents::own_end::AgentState;
use crate::agents::{cell, link, own_end, part_server};
use crate::context::NodeContext;
use crate::context::leader_queue::new_leader_queue;
use crate::context::leadership::{CellLeadership, Leadership};
use crate::context::leases::Leases;
use crate::context::local_work::LocalWork;
use crate::context::peers::Peers;
use crate::context::raft_access::RaftAccess;
use crate::context::replica::Replica;
use crate::context::replicated_state::ReplicatedState;
use crate::context::this_node::ThisNode;
use crate::context::views::Views;
use crate::context::wakeups::Wakeups;
use crate::data::deleted_data;
use crate::effects::fencing;
use crate::handle::NodeHandle;
use crate::leader::{lease_client, lease_server, proposal_stream};
use crate::membership::join;
use crate::membership::join::JoinOutcome;
use crate::recovery::{backups, rebuild, stored_snapshots, superseded};
use crate::reporting::audit_trail::AuditTrail;
use crate::reporting::host_usage::HostUsageSampler;
use crate::reporting::trace_export::SpanExporter;
use crate::reporting::{
    dead_mans_switch, host_upkeep, node_facts, notifier, outlook, receivers, recorder, traces, traffic,
};
use crate::{assets, control_loop, secret_keeper, servers};
use quorate_identity::data_dir::{DataDir, machine_id};
use quorate_identity::{data_dir, stored_copies};

/// How long the guard may take to come up before the node gives up.
const GUARD_TIMEOUT: Duration = Duration::from_secs(10);
/// Even an engine that works may need this long for its first answer.
const LEAST_ENGINE_WAIT: Duration = Duration::from_secs(1);

/// A running node. Its instances keep running under the guard when the node stops or is dropped.
pub struct Node {
    context: Arc<NodeContext>,
    control: Option<ControlThread>,
    work_runtime: Option<tokio::runtime::Runtime>,
    data: DataDir,
}

/// The thread that handles leases and runs the control loop.
enum ControlThread {
    Raft(RaftNode),
    Agent(tokio::runtime::Runtime),
}

pub(crate) struct NodeListeners {
    pub(crate) bind: TcpListener,
    pub(crate) grpc: TcpListener,
    pub(crate) http: TcpListener,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) lock_content: NodeLockFile,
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
        stored_copies::check_files(data.root())?;
        let machine = machine_id();
        let boot = system::boot_id().context("cannot read the boot id")?;
        let listeners = work.block_on(open_listeners(&options))?;
        let dns = options
            .config
            .dns
            .as_ref()
            .map(|config| work.block_on(quorate_api::dns::DnsPort::open(config)))
            .transpose()?;
        let gossip = work.block_on(super::gossip::open_port(&options.config, &listeners.endpoints))?;
        data.write_lock_content(&listeners.lock_content)?;
        quorate_host::plugins::install_plugins(
            &options.data_dir,
            &options.config.node,
            &options.config.plugins,
        )?;
        let mut sampler = HostUsageSampler::new(options.data_dir.clone())?;
        let usage = sampler.sample()?;
        let measured = Resources { cpu: usage.cpu_total, memory: usage.memory_total };
        let facts = node_facts::initial_facts(
            &options.config,
            &options.data_dir,
            listeners.endpoints.clone(),
            reachable_address(&listeners.lock_content.grpc, &listeners.endpoints),
            reachable_address(&listeners.lock_content.http, &listeners.endpoints),
            measured,
        );
        let joined = work.block_on(join::join_or_bootstrap(&options, &data, &machine, &boot, &facts))?;
        let (context, control) =
            build_node(&work, &options, joined, (boot, facts), cell, listeners, sampler)?;
        work.block_on(async { super::gossip::start_member(&context, gossip) })?;
        if let Some(port) = dns {
            work.spawn(port.serve(Arc::new(NodeHandle(context.clone()))));
        }
        Ok(Self { context, control: Some(control), work_runtime: Some(work), data })
    }

    /// True if this node was removed from its cluster.
    pub(crate) fn has_left(&self) -> bool {
        self.context.has_left(&self.context.applied_state())
    }

    /// Returns once Raft has stopped and a restart of the node can bring it back.
    pub(crate) async fn wait_for_restart(&self) {
        self.context.disks.restart.notified().await;
    }

    /// Hands this node's work over because its host is shutting down, and returns once the node may exit.
    pub(crate) async fn hand_over(&self) {
        crate::host_shutdown::hand_over(&self.context).await;
    }

    /// Shuts the node down gracefully. Its instances keep running under the guard. Blocks; not for async code.
    /// Returns the data directory, which stays locked until it is dropped. If the disk cannot be written, it stays
    /// locked until the process ends.
    pub fn shutdown(mut self) -> Option<DataDir> {
        quorate_backups::end_removals(|| _ = self.context.wakeups.stopping.send_replace(true));
        if self.context.disks.own().is_some_and(|trouble| trouble.is_unwritable()) {
            // Closing the log would wait for the disk. The process is about to exit, which closes everything.
            std::mem::forget(self);
            return None;
        }
        self.context.local_work.tracker.end_traces();
        match self.control.take() {
            Some(ControlThread::Raft(raft)) => raft.shutdown(),
            Some(ControlThread::Agent(runtime)) => runtime.shutdown_timeout(Duration::from_secs(1)),
            None => {}
        }
        if let Some(work) = self.work_runtime.take() {
            work.block_on(crate::reporting::trends::sampler::save_last_minute(&self.context));
            work.shutdown_timeout(Duration::from_secs(1));
        }
        Some(self.data)
    }
}

/// Returns the facts that a node with these options would start with. Its ports must be free.
pub(crate) async fn survey_facts(options: &NodeOptions) -> anyhow::Result<quorate_state::command::NodeFacts> {
    let NodeListeners { endpoints, lock_content, .. } = open_listeners(options).await?;
    let usage = HostUsageSampler::new(options.data_dir.clone())?.sample()?;
    let measured = Resources { cpu: usage.cpu_total, memory: usage.memory_total };
    let [grpc, http] = [lock_content.grpc, lock_content.http].map(|own| reachable_address(&own, &endpoints));
    Ok(node_facts::initial_facts(&options.config, &options.data_dir, endpoints, grpc, http, measured))
}

/// Returns the address at which other nodes reach a port. For a wildcard address, uses the host of the first endpoint.
fn reachable_address(address: &str, endpoints: &[Endpoint]) -> String {
    let open = address.parse::<SocketAddr>().ok().filter(|address| address.ip().is_unspecified());
    match (open, endpoints.first()) {
        (Some(open), Some(first)) => Endpoint { port: open.port(), ..first.clone() }.address(),
        _ => address.to_owned(),
    }
}

/// Returns the host at which other nodes reach `bind`. For a wildcard address, this is the source address that this
/// host uses towards `others`.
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
    // A host without a network can still run a single-node cluster.
    Ok(found.map_or_else(|_| "127.0.0.1".to_owned(), |address| address.to_string()))
}

pub(crate) async fn open_listeners(options: &NodeOptions) -> anyhow::Result<NodeListeners> {
    let config = &options.config;
    let open = async |host: &str, port: u16| -> anyhow::Result<(TcpListener, Address)> {
        let found = tokio::net::lookup_host((host, port)).await;
        let address: SocketAddr = found
            .with_context(|| format!("cannot resolve {host}"))?
            .next()
            .with_context(|| format!("{host} has no address"))?;
        let listener = quorate_transport::bind(address).await?;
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
        // Port 0 stands for the port that was actually bound.
        if endpoint.port == 0 {
            endpoint.port = bind_at.port;
        }
    }
    let lock_content = NodeLockFile {
        pid: std::process::id(),
        node: config.node.to_string(),
        bind: bind_at.to_string(),
        grpc: grpc_at.to_string(),
        http: http_at.to_string(),
    };
    Ok(NodeListeners { bind, grpc, http, endpoints, lock_content })
}

/// An engine that hangs must not cost a restarting node its lease, and with it the instances of all other engines.
fn choose_engine_wait(lease_end: Option<BootMs>, now: BootMs) -> Duration {
    match lease_end.map(|end| Duration::from_millis(now.duration_until(end).0 / 2)) {
        Some(half) if half >= LEAST_ENGINE_WAIT => half.min(GUARD_TIMEOUT),
        _ => GUARD_TIMEOUT,
    }
}

fn build_node(
    work: &tokio::runtime::Runtime,
    options: &NodeOptions,
    joined: JoinOutcome,
    (boot, facts): (quorate_model::ids::BootId, quorate_state::command::NodeFacts),
    cell: CellLeadership,
    listeners: NodeListeners,
    sampler: HostUsageSampler,
) -> anyhow::Result<(Arc<NodeContext>, ControlThread)> {
    let JoinOutcome { identity, secret, raft_id, members, settings, founder } = joined;
    let saved_timing = data_dir::load_raft_timing(&options.data_dir)?;
    let timing = saved_timing.or_else(|| settings.map(|s| s.raft)).unwrap_or(options.config.settings.raft);
    let terms = options.config.settings.terms;
    let key = ClusterSecret::new(&secret)?;
    key.change(&secret, data_dir::load_other_secret(&options.data_dir)?.as_deref())?;
    let silence = if options.config.agent {
        link::MAX_SILENCE
    } else {
        RaftIntervals::from(timing).max_connection_silence()
    };
    let root = options.data_dir.clone();
    let save_epoch = move |epoch| data_dir::save_epoch(&root, epoch).map_err(std::io::Error::other);
    let local_epoch = LocalEpoch::new(identity.epoch, Box::new(save_epoch));
    local_epoch.note_newer_epoch(superseded::load_newer_epoch(&options.data_dir));
    let address_overrides = options.address_overrides.clone();
    let dialer = Dialer::with_overrides(
        identity.cluster.clone(),
        raft_id.0,
        key.clone(),
        silence,
        address_overrides,
        local_epoch.clone(),
    );
    if options.is_plain_on_loopback {
        dialer.tls().skip_on_loopback();
    }
    for (id, endpoints) in &members {
        dialer.set_endpoints(id.0, endpoints);
    }
    let audit = AuditTrail::open(&options.data_dir);
    let machine = ReplicatedState::new(audit.clone());
    let tokens = machine.tokens();
    let secret_changes = machine.secret_changes();
    let applied = machine.applied_state();
    let table_changes = machine.table_changes();
    let kv_log = machine.kv_log();
    let state_hashes = machine.state_hashes();
    let (thread, raft, raft_status, agent_state) = if options.config.agent {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("control")
            .on_thread_start(system::raise_priority)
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
            timing: timing.into(),
            limits: RaftLimits {
                snapshot_entries: options.config.snapshot.entries,
                snapshot_bytes: options.config.snapshot.size.to_bytes(),
                snapshot_interval: Some(Duration::from_millis(options.config.snapshot.interval.0)),
                ..RaftLimits::default()
            },
        };
        quorate_raft::log_folder::undo_interrupted_rebuild(&raft_options.dir)?;
        // A node that has held a lease has had a log.
        if data_dir::load_lease_epoch(&options.data_dir)?.is_some() {
            quorate_raft::log_folder::check_log_exists(&raft_options.dir)?;
        }
        let node = RaftNode::start(raft_options, Box::new(machine), Arc::new(dialer.clone()))?;
        let handle = node.handle();
        (ControlThread::Raft(node), RaftAccess::Member(handle.clone()), handle.subscribe_status(), None)
    };
    let control = raft.runtime().clone();

    let layout = DataLayout::new(options.data_dir.clone());
    crate::disk::state_disk::apply_setting(&layout, &options.config).context("state_disk")?;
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
        // Wait for the guard's first answer. Until then, the empty inventory would claim that nothing runs here.
        let has_answered = |wait| work.block_on(instances.wait_for_first_survey(wait));
        if !has_answered(choose_engine_wait(held_until, system::boot_now())) && !has_answered(GUARD_TIMEOUT) {
            bail!("the guard did not tell what runs here within {} s", GUARD_TIMEOUT.as_secs());
        }
        Some(instances)
    };
    let saved_lease_epoch = data_dir::load_lease_epoch(&options.data_dir)?;
    let (pending_leases, lease_requests) = mpsc::channel(1_024);
    let (leader_queue, requests) = new_leader_queue();
    let keep_deleted = options.config.keep_deleted;
    let transfers = data::state_transfer::leftover_transfers(&layout);
    let local_work = LocalWork::new(
        layout,
        instances,
        guard,
        work.handle().clone(),
        keep_deleted,
        options.config.trace_writes,
        transfers,
    );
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
    let advertised = listeners.endpoints.first().map_or("", |endpoint| &endpoint.host);
    let local_address = own_address::find_local_address(advertised, listeners.bind.local_addr()?.ip());
    let context =
        Arc::new(NodeContext {
            options: options.clone(),
            local_address,
            replica: Replica {
                audit: audit.clone(),
                spec_meter: Mutex::default(),
                raft,
                status: raft_status,
                applied,
                table_changes,
                kv_log,
                state_hashes,
                following_since: Mutex::default(),
            },
            leases: Leases {
                strain: Mutex::default(),
                holder: Mutex::new(LeaseHolder::new(
                    boot.clone(),
                    saved_lease_epoch,
                    held_until,
                    system::boot_now(),
                )),
                guard_terms: AtomicU64::new(if held_until.is_some() { terms.number } else { 0 }),
            },
            leadership: Leadership::new(pending_leases, cell),
            views: Views::new(&identity.node, options.cluster_kind),
            this: ThisNode::new(identity, raft_id, boot, facts),
            peers: Peers::new(key, local_epoch, dialer, datagrams, leader_queue, &options.address_overrides),
            names: crate::context::names::NameBoard::new(options),
            seal: crate::context::seal_board::SealBoard::new(&options.data_dir),
            wakeups: Wakeups::default(),
            disks: Default::default(),
            node_reports: Mutex::default(),
            clone_findings: Mutex::default(),
            local_work,
            assets: Arc::new(NodeAssets::new(&options.data_dir)),
            span_exporter: options.config.traces.clone().map(|collector| {
                SpanExporter::start_on(work.handle(), collector, options.config.node.clone())
            }),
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
        work.spawn(proposal_stream::forward_to_leader(context.clone(), requests));
        start_member_loops(&context);
    }
    start_host_loops(&context, sampler);
    work.spawn(secret_keeper::follow_secret_changes(context.clone(), secret_changes));
    if let Some(raft) = context.replica.raft.member().ok().filter(|_| founder) {
        let endpoints = context.this.static_facts.endpoints.clone();
        work.block_on(raft.bootstrap(endpoints)).context("cannot found the cluster")?;
    }
    Ok((context, thread))
}

/// Starts the tasks that need a log or the whole State, which an agent does not have.
fn start_member_loops(context: &Arc<NodeContext>) {
    let work = &context.local_work.runtime;
    let control = context.replica.raft.runtime();
    control.spawn(lease_client::send_heartbeats(context.clone()));
    control.spawn(reach::probe_links(context.clone()));
    work.spawn(part_server::announce_changes(context.clone()));
    work.spawn(outlook::record_history(context.clone()));
    work.spawn(recorder::record_views(context.clone()));
    work.spawn(notifier::watch_alerts(context.clone()));
    work.spawn(receivers::follow_secret(context.clone()));
    work.spawn(dead_mans_switch::request_regularly(context.clone()));
    work.spawn(traces::trace_operations(context.clone()));
    work.spawn(backups::save_backups(context.clone()));
    work.spawn(stored_snapshots::store_snapshots(context.clone()));
    work.spawn(rebuild::await_hosts(context.clone()));
    work.spawn(reach::address_announcement::announce_new_address(context.clone()));
    work.spawn(crate::release_trials::answer_questions(context.clone()));
    work.spawn(crate::clone_trials::steps::measure_rehearsals(context.clone()));
    work.spawn(crate::leader::clones::tend_clones(context.clone()));
    work.spawn(network::service_watch::watch_entrances(context.clone()));
    work.spawn(network::service_watch::watch_accept_queues(context.clone()));
    work.spawn(fencing::survey_fence_tools(context.clone()));
    if let Some(parent) = context.options.config.parent.clone() {
        control.spawn(cell::join_parent(context.clone(), parent));
    }
}

/// Starts the tasks that every node runs, agents included.
fn start_host_loops(context: &Arc<NodeContext>, sampler: HostUsageSampler) {
    let work = &context.local_work.runtime;
    let control = context.replica.raft.runtime();
    images::connect_image_stores(context);
    work.spawn(images::sweep_images(context.clone()));
    work.spawn(supplies::keep_supplies(context.clone(), context.replica.table_changes.clone()));
    control.spawn(effects::forward_renewals(context.clone()));
    control.spawn(control_loop::run(context.clone()));
    control.spawn(crate::disk::watch::watch_disk(context.clone()));
    work.spawn(host_upkeep::sample_usage(context.clone(), sampler));
    work.spawn(traffic::keep_ledger(context.clone()));
    for plugin in &context.options.config.plugins {
        work.spawn(node_facts::watch_plugin(context.clone(), plugin.clone()));
    }
    work.spawn(effects::idle_slots::hide_idle_slots(context.clone()));
    work.spawn(network::names::keep_names(context.clone()));
    work.spawn(network::port_closing::keep_ports_closed(context.clone()));
    work.spawn(network::seal::keep_clones_sealed(context.clone()));
    work.spawn(data::database_duties::carry_out_duties(context.clone()));
    work.spawn(data::database_duties::expire_databases(context.clone()));
    work.spawn(assets::keep_copies(context.clone()));
    work.spawn(assets::delete_orphaned_sources(context.clone()));
    work.spawn(assets::tend_instances(context.clone()));
    work.spawn(reach::unit_watch::watch_host_units(context.clone()));
    work.spawn(network::address_watch::watch_addresses(context.clone()));
    work.spawn(network::service_watch::watch_standbys(context.clone()));
    work.spawn(host_upkeep::release_freed_memory(context.clone()));
    work.spawn(crate::disk::state_disk::watch_state_disk(context.clone()));
    work.spawn(crate::room::watch_room(context.clone()));
    work.spawn(deleted_data::tend_deleted_data(context.clone()));
    if crate::context::names::is_unit_of_host() {
        quorate_host::watch_limits::raise_watch_limits();
    }
    work.spawn(data::standby_copies::tend_copies(context.clone()));
    work.spawn(data::copy_count::watch_for_reverts(context.clone()));
    work.spawn(data::write_tracking::tend_tracker(context.clone()));
    work.spawn(quorate_backups::tend_backups(context.clone(), context.replica.table_changes.clone()));
    work.spawn(data::stack_volumes::tend_stacks(context.clone()));
}

/// Returns the arguments for a new guard. A guard that is already running keeps its own.
pub(crate) fn guard_arguments(config: &Config) -> Vec<String> {
    let flags = [("--alone", config.witness), ("--reset-host", config.reset_host)];
    let flags = flags.into_iter().filter(|(_, on)| *on).map(|(flag, _)| flag.to_owned());
    let watchdog = config.watchdog.iter().map(|device| format!("--watchdog={device}"));
    flags.chain(watchdog).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn engines_get_half_of_the_remaining_lease_unless_there_is_none_to_save() {
        let wait = |lease_end: Option<u64>| choose_engine_wait(lease_end.map(BootMs), BootMs(100_000));
        assert_eq!(wait(Some(105_000)), Duration::from_millis(2_500));
        assert_eq!(wait(Some(102_000)), LEAST_ENGINE_WAIT);
        assert_eq!(wait(Some(700_000)), GUARD_TIMEOUT);
        for lease_end in [None, Some(95_000), Some(101_999)] {
            assert_eq!(wait(lease_end), GUARD_TIMEOUT, "{lease_end:?}");
        }
    }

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
