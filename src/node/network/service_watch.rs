//! Tries the entrances of services, and looks whether standbys could take over. The findings go into this node's report.

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorate_detect::{AnswerLog, WaitingClients, detect};
use quorate_executors::{list_waiting_clients, try_entrance};
use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_host::ticks::next_tick;
use quorate_model::ids::{NodeId, ServiceName, SlotId, Token, Version};
use quorate_model::probes::{Entrance, MAX_FINDINGS, NoAnswer, ProbeReport, UnfitStandby};
use quorate_model::spec::Workload;
use quorate_state::entrances::find_probe_duty;
use quorate_state::primaries::MemberSet;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, sleep_until};

use crate::context::NodeContext;
use crate::network::takeover_watch::{keep_networks, probe_attach_programs};
use crate::reporting::decisions::read_thread_time;
use crate::supplies::{is_udp_port_held, list_process_lacks};

const CALM_INTERVAL: Duration = Duration::from_secs(5);
/// The interval while something is in doubt, and after a change, when a deploy may be waiting for the outcome.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const BUSY_AFTER_CHANGE: Duration = Duration::from_secs(15);
/// Work that grows with the cluster is followed by a rest of this many times its processor time.
const REST_FACTOR: u32 = 100;

fn update_report(context: &NodeContext, change: impl FnOnce(&mut ProbeReport)) {
    change(Arc::make_mut(&mut lock(&context.peers.probes)));
}

struct Round {
    entrances: Vec<Entrance>,
    fronts: BTreeMap<NodeId, Token>,
    /// The most recently changed comes first.
    complete: Vec<(ServiceName, Version)>,
    /// The ports of this node's processes that refuse some node.
    refusing_ports: Vec<u16>,
    cost: Duration,
}

fn prepare_round(context: &NodeContext) -> Round {
    let began = read_thread_time();
    let state = context.applied_state();
    let observed = context.observe_cluster(&state, boot_now());
    let mut duty = find_probe_duty(&state, &observed);
    duty.complete.sort_by_key(|service| Reverse(service.changed));
    let is_own_process = |entrance: &Entrance| {
        let workload = state.services.get(&entrance.service).map(|service| &service.spec.workload);
        entrance.node == observed.me && !matches!(workload, Some(Workload::Container(_)))
    };
    let reports = observed.nodes.values().filter_map(|heard| heard.report.probes.as_ref());
    let refused = reports.flat_map(|report| &report.unanswered).filter(|(entrance, why)| {
        matches!(why, NoAnswer::Refused | NoAnswer::Timeout) && is_own_process(entrance)
    });
    Round {
        refusing_ports: refused.map(|(entrance, _)| entrance.port).take(MAX_FINDINGS).collect(),
        complete: duty.complete.iter().map(|service| (service.spec.name.clone(), service.version)).collect(),
        entrances: duty.entrances,
        fronts: duty.fronts,
        cost: read_thread_time().saturating_sub(began),
    }
}

pub(crate) async fn watch_entrances(context: Arc<NodeContext>) {
    let mut log = AnswerLog::default();
    let mut changes = context.replica.table_changes.clone();
    let mut changed_at = Instant::now();
    loop {
        let seen = *changes.borrow_and_update();
        let shared = context.clone();
        let Ok(round) = spawn_blocking(move || prepare_round(&shared)).await else { return };
        let sent = boot_now();
        log.set_fronts(round.fronts);
        let due = log.begin_round(round.entrances, sent);
        for (entrance, outcome) in due.iter().zip(join_all(due.iter().map(try_entrance)).await) {
            log.record(entrance, outcome.map(drop), sent, boot_now());
            if let Ok(trust) = outcome {
                log.record_trust(entrance, trust, boot_now());
            }
        }
        let mut udp_ports = Vec::new();
        for port in round.refusing_ports {
            if is_udp_port_held((Ipv4Addr::UNSPECIFIED, port).into()).await.unwrap_or(false) {
                udp_ports.push(port);
            }
        }
        let unproven = log.list_unproven();
        let answering = round.complete.into_iter().filter(|(name, _)| !unproven.contains(name));
        let answering = Vec::from_iter(answering.take(MAX_FINDINGS));
        let has_new_answers = lock(&context.peers.probes).answering != answering;
        let unanswered = log.list_unanswered();
        update_report(&context, |report| {
            report.answering = answering;
            report.unanswered = unanswered;
            report.untrusted = log.list_untrusted();
            report.udp_ports = udp_ports;
        });
        if has_new_answers {
            // A deploy waits for them before it prints its summary.
            context.wakeups.early_heartbeat.notify_one();
        }
        sleep_until(next_tick(BUSY_INTERVAL).max(tokio::time::Instant::now() + round.cost * REST_FACTOR))
            .await;
        let is_busy = log.has_doubts() || changed_at.elapsed() < BUSY_AFTER_CHANGE;
        if !is_busy {
            let change = async { changes.wait_for(|now| *now != seen).await.is_ok() };
            let _calm = tokio::time::timeout_at(next_tick(CALM_INTERVAL), change).await;
        }
        if *changes.borrow() != seen {
            changed_at = Instant::now();
        }
    }
}

/// Lists the clients that wait at the main ports of this node's instances that have no health check.
fn find_waiting_clients(context: &NodeContext) -> Vec<(SlotId, SocketAddr)> {
    let state = context.applied_state();
    let report = LazyCell::new(|| context.build_report(&state));
    // Each network namespace is read once, through one of its processes.
    let mut namespaces = BTreeMap::<u32, BTreeMap<u16, &SlotId>>::new();
    for (slot, claim) in state.claims_on_node(context.node_id()).filter(|(_, claim)| claim.stop.is_none()) {
        let Some(spec) = state.services.get(&slot.service).map(|it| it.spec_of(claim.version)) else {
            continue;
        };
        if spec.health.check.is_some() || spec.database.is_some() {
            continue;
        }
        let ports = spec.list_host_ports(state.ports_of(slot, claim.token));
        let Some((_, port)) = ports.first() else { continue };
        if !matches!(spec.workload, Workload::Container(_)) {
            namespaces.entry(std::process::id()).or_default().insert(port.host, slot);
        } else if let Some(pid) = report.slots.get(slot).and_then(|it| it.instance.as_ref()?.pid) {
            namespaces.entry(pid).or_default().insert(port.container, slot);
        }
    }
    let mut waiting = Vec::new();
    for (pid, slots) in namespaces {
        let clients = list_waiting_clients(pid, &slots.keys().copied().collect());
        waiting.extend(clients.into_iter().map(|(port, client)| (slots[&port].clone(), client)));
    }
    waiting
}

pub(crate) async fn watch_accept_queues(context: Arc<NodeContext>) {
    let mut clients = WaitingClients::default();
    loop {
        sleep_until(next_tick(CALM_INTERVAL)).await;
        let shared = context.clone();
        let look = move || {
            let began = read_thread_time();
            (find_waiting_clients(&shared), read_thread_time().saturating_sub(began))
        };
        let Ok((waiting, cost)) = spawn_blocking(look).await else { return };
        let hung = clients.find_hung(waiting, boot_now());
        update_report(&context, |report| report.hung = hung);
        sleep(cost * REST_FACTOR).await;
    }
}

pub(crate) async fn watch_standbys(context: Arc<NodeContext>) {
    let networks = Mutex::default();
    let addresses = Mutex::default();
    tokio::join!(
        keep_networks(&context, &networks),
        probe_attach_programs(&context, &addresses),
        report_standbys(context.clone(), [&addresses, &networks])
    );
}

async fn report_standbys(context: Arc<NodeContext>, own_findings: [&Mutex<Vec<UnfitStandby>>; 2]) {
    let mut unfit_before: Vec<SlotId> = Vec::new();
    // A new node knows the deployed services once it has applied its own admission.
    let mut changes = context.replica.table_changes.clone();
    while !context.applied_state().nodes.contains_key(context.node_id()) {
        if changes.changed().await.is_err() {
            return;
        }
    }
    loop {
        let state = context.applied_state();
        let has_data = !state.standbys.is_empty() || !state.data.is_empty();
        let shared = context.clone();
        let look = move || {
            let began = read_thread_time();
            let mut unfit = Vec::new();
            let observed = LazyCell::new(|| shared.observe_cluster(&state, boot_now()));
            if shared.replica.is_leader() && !state.standbys.is_empty() {
                unfit = quorate_plan::list_unfit_standbys(&state, &observed, &detect(&observed, &state));
            }
            let lacks = list_process_lacks(&state, shared.node_id(), |name| {
                MemberSet::read(&state, &observed, name, |_| true)?.server_version()
            });
            (lacks, unfit, read_thread_time().saturating_sub(began))
        };
        let (lacks, mut unfit, cost) =
            if has_data { spawn_blocking(look).await.unwrap_or_default() } else { Default::default() };
        // Reports lag behind a move, so an obstacle has to be seen twice.
        let confirmed =
            std::mem::replace(&mut unfit_before, unfit.iter().map(|found| found.slot.clone()).collect());
        unfit.retain(|found| confirmed.contains(&found.slot));
        for findings in own_findings {
            unfit.extend_from_slice(&lock(findings));
        }
        unfit.truncate(MAX_FINDINGS);
        update_report(&context, |report| {
            report.lacks = lacks;
            report.unfit_standbys = unfit;
            if std::mem::take(&mut report.is_software_unchecked) {
                context.wakeups.early_heartbeat.notify_one();
            }
        });
        if has_data {
            sleep(cost * REST_FACTOR).await;
        }
        sleep_until(next_tick(CALM_INTERVAL)).await;
    }
}
