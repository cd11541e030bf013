//! Keeps this node's clones sealed, lets their containers start only once they are, and counts what the seal refuses.

mod openings;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_formats::spec::RunDigest;
use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::cluster_time::cluster_now;
use quorate_host::lock::lock;
use quorate_host::own_address::choose_listen_address;
use quorate_host::ticks::next_tick;
use quorate_model::effect::StartInstance;
use quorate_model::ids::{GroupName, Revision};
use quorate_model::spec::{SealedNetwork, ServiceSpec, Workload};
use quorate_model::units::MemoryMib;
use quorate_names::{RefusedPacket, SealFailure};
use quorate_state::command::{Actor, CloneAction, Command, Proposal};
use tokio::net::lookup_host;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use self::openings::{PlannedSeal, add_addresses, list_foreign_names, plan_seals};
use crate::context::NodeContext;
use crate::context::seal_board::RESOLVED_FILE;
use crate::leader::proposals;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// A load may fail while another program rewrites the firewall. The bridges are down meanwhile, so the clones can wait.
const END_DELAY: Duration = Duration::from_secs(3);
const MIN_DEFAULT_MEMORY: MemoryMib = MemoryMib(512);

/// The seal for one start, or why there is none.
pub(crate) struct StartSeal(Result<PlannedSeal, String>);

/// State is read under the table's lock, so that older rules cannot replace newer ones.
async fn update_table(context: &NodeContext) -> (Vec<PlannedSeal>, Result<(), SealFailure>) {
    let board = &context.seal;
    let mut table = board.table.lock().await;
    let advertised =
        context.this.static_facts.endpoints.first().map_or("", |endpoint| endpoint.host.as_str());
    let own = || choose_listen_address(advertised, context.local_address);
    let resolved = lock(&board.resolved).clone();
    let seals = plan_seals(&context.applied_state(), context.node_id(), &board.id, own, &resolved);
    let outcome = table.update(&Vec::from_iter(seals.iter().map(|seal| seal.openings.clone()))).await;
    (seals, outcome)
}

async fn resolve_name(name: String) -> (String, Vec<Ipv4Addr>) {
    let answer = timeout(LOOKUP_TIMEOUT, lookup_host(format!("{name}:0"))).await.ok().and_then(Result::ok);
    let found = Vec::from_iter(answer.into_iter().flatten().filter_map(|address| match address.ip() {
        IpAddr::V4(ip) => Some(ip),
        IpAddr::V6(_) => None,
    }));
    if found.is_empty() {
        tracing::warn!(name, "a clone may reach this name, but the node finds no IPv4 address for it");
    }
    (name, found)
}

/// The node looks the names up, because a clone that could ask a name server could send data out in its questions.
async fn resolve_destinations(context: &NodeContext, clone: &GroupName) {
    let state = context.applied_state();
    let answers = join_all(list_foreign_names(&state, clone).into_iter().map(resolve_name)).await;
    if answers.is_empty() {
        return;
    }
    let all = state.project_clones.keys().flat_map(|clone| list_foreign_names(&state, clone));
    let wanted = BTreeSet::from_iter(all);
    let file = context.options.data_dir.join(RESOLVED_FILE);
    let saved = tokio::task::block_in_place(|| {
        let mut resolved = lock(&context.seal.resolved);
        resolved.retain(|name, _| wanted.contains(name));
        for (name, found) in answers {
            add_addresses(resolved.entry(name).or_default(), found);
        }
        replace_file(&file, &serde_json::to_vec(&*resolved)?, Durability::Unsynced)
    });
    if let Err(error) = saved {
        tracing::warn!(%error, "the addresses that clones may reach will be forgotten when the node restarts");
    }
}

/// Returns once the seal is in place or has failed. `None` unless this is a container of a clone.
pub(crate) async fn prepare_seal(context: &NodeContext, spec: &ServiceSpec) -> Option<StartSeal> {
    let is_container = matches!(spec.workload, Workload::Container(_));
    let clone = spec.group.as_ref().filter(|_| spec.is_of_clone() && is_container)?;
    resolve_destinations(context, clone).await;
    let (seals, outcome) = update_table(context).await;
    let installed = outcome.map_err(|SealFailure { why, .. }| {
        format!(
            "its rules cannot be installed: {why}; install the package nftables, and run the node as root"
        )
    });
    let unplanned = || format!("this node has no bridge for {clone}; make the clone anew under another name");
    let find = |()| seals.into_iter().find(|seal| seal.clone == *clone).ok_or_else(unplanned);
    Some(StartSeal(installed.and_then(find)))
}

/// Without a seal, returns a start that the guard records as failed, with the reason.
pub(crate) fn add_to_start(
    context: &NodeContext,
    seal: Option<StartSeal>,
    start: StartInstance,
) -> StartInstance {
    let Some(StartSeal(seal)) = seal else { return start };
    let mut spec = start.spec.with_variables([]);
    match seal {
        Ok(PlannedSeal { openings, hosts, .. }) => {
            let options = Arc::make_mut(spec.container.get_or_insert_default());
            if options.joins_group {
                let is_replaced =
                    |entry: &str| entry.split_once(':').is_some_and(|it| hosts.contains_key(it.0));
                options.extra_hosts.retain(|entry| !is_replaced(entry));
                options.extra_hosts.extend(hosts.iter().map(|(name, address)| format!("{name}:{address}")));
            }
            if let Workload::Container(container) = &mut spec.workload {
                // A limit is no reservation. It only keeps one container that runs wild from taking the whole host.
                let half = MemoryMib(context.this.static_facts.capacity.memory.0 / 2);
                let floor = container.limits.memory_high.unwrap_or_default().max(MIN_DEFAULT_MEMORY);
                container.limits.memory.get_or_insert(half.max(floor));
            }
            spec.run.seal = Some(SealedNetwork { bridge: openings.bridge });
        }
        Err(why) => _ = spec.assets.failure.get_or_insert(format!("a clone runs only sealed, and {why}")),
    }
    StartInstance { spec: Arc::new(spec), ..start }
}

/// `known` has the revision at which each clone was made, so that a new one of the same name inherits no findings.
fn record_refusals(
    context: &NodeContext,
    known: &mut BTreeMap<GroupName, Revision>,
    seals: &[PlannedSeal],
    refused: Vec<RefusedPacket>,
) {
    let state = context.applied_state();
    let mut findings = lock(&context.clone_findings);
    findings.retain(|name, _| {
        state
            .project_clones
            .get(name)
            .is_some_and(|clone| known.get(name).is_none_or(|it| *it == clone.since))
    });
    *known = seals.iter().map(|seal| (seal.clone.clone(), seal.since)).collect();
    for RefusedPacket { bridge, target, port } in refused {
        if let Some(seal) = seals.iter().find(|seal| seal.openings.bridge == bridge) {
            findings.entry(seal.clone.clone()).or_default().count_refusal(target, port);
        }
    }
}

async fn end_clone(context: Arc<NodeContext>, seal: PlannedSeal, because: String) {
    let command = Command::SteerClone(seal.clone, CloneAction::End { since: seal.since, because });
    let proposal = Proposal::new(Actor::Node(context.node_id().clone()), cluster_now(), command);
    if let Err(error) = proposals::submit(&context, &proposal, SUBMIT_TIMEOUT).await {
        tracing::debug!(%error, "the end of a clone without a seal is not recorded yet");
    }
}

/// Runs until the node ends.
pub(crate) async fn keep_clones_sealed(context: Arc<NodeContext>) {
    if context.local_work.instances.is_none() {
        return;
    }
    let mut known = BTreeMap::new();
    let mut lost_at = None;
    // A cluster without a leader must not delay the next check.
    let mut endings = JoinSet::new();
    loop {
        let (seals, outcome) = update_table(&context).await;
        let refused = context.seal.table.lock().await.take_refusals();
        record_refusals(&context, &mut known, &seals, refused);
        while endings.try_join_next().is_some() {}
        match outcome.err().filter(|failure| !failure.closed_bridges.is_empty()) {
            Some(SealFailure { why, closed_bridges }) => {
                let since = *lost_at.get_or_insert_with(|| {
                    tracing::error!("the seal of the clones is lost, so their networks are cut off: {why}");
                    Instant::now()
                });
                if since.elapsed() >= END_DELAY && endings.is_empty() {
                    let because =
                        format!("{} has lost its seal and cannot restore it: {why}", context.node_id());
                    for seal in seals.into_iter().filter(|it| closed_bridges.contains(&it.openings.bridge)) {
                        endings.spawn(end_clone(context.clone(), seal, because.clone()));
                    }
                }
            }
            None => lost_at = None,
        }
        sleep_until(next_tick(CHECK_INTERVAL)).await;
    }
}
