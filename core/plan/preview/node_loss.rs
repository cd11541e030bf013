//! Forecasts what would happen if a node died. Unlike a preview, this skips the wait for evidence, and its cost depends
//! only on what that node runs, so it can be computed for every node.
//!
//! The forecast runs the planner on a copy of State in which the node is lost, and then proven off. A node computes
//! forecasts only while somebody asks for them, and spends at most a fifth of a core on them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_formats::spec::RunDigest;
use quorate_model::data::MaxLoss;
use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::observation::{NodeVerdict, Observed, Verdicts};
use quorate_model::standby::CopyLag;
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::{Actor, Command};
use quorate_state::plan_report::{
    DataFate, DataWait, FailoverTrigger, LostInstance, MemberFate, NodeLoss, Plan, Refusal, Subject,
    UnusedStandby, WaitCause, describe_refusals,
};
use quorate_state::{Claim, NodeRecord, Rejection, ServiceRecord, State, slot_range};

use crate::Planner;
use crate::data::readiness::{find_admitted_obstacle, find_start_obstacle};
use crate::nodes::evidence::find_silence_wait;
use crate::preview::command_lines::describe_unforeseen;
use crate::preview::data_lines::ReportedFolders;
use crate::preview::dry_run::apply_commands;
use crate::preview::forecast::{
    as_leader, change_growing_lags, complete_node_work, complete_preparations, list_slots_with_work,
    settle_standby_losses,
};
use crate::preview::forecast_times::{
    estimate_fence_time, estimate_start_time, estimate_warm_up_time, has_usable_device,
};
use crate::primaries::forecast::find_member_fate;
use crate::relations::stop_order::has_broken_relation;

/// Enough rounds for each priority to preempt the next lower one.
const MAX_ROUNDS: usize = 16;
/// Instances with more different waits for evidence than this are placed together after the longest one.
const MAX_TIMED_STAGES: usize = 4;
/// How far the time of a restart follows a chain of services that need one another.
const MAX_RELATION_DEPTH: u32 = 4;

/// What an instance waits for before it starts again.
#[derive(Clone, Copy)]
struct RestartWait {
    trigger: FailoverTrigger,
    /// The time from the node's death until that happens; `None` if it takes an operator.
    time: Option<Millis>,
}

impl Planner {
    /// Forecasts what would happen if this node died now. `None` if the node is unknown or already lost.
    pub fn forecast_loss(
        &mut self,
        state: &State,
        observed: &Observed,
        verdicts: &Verdicts,
        node: &NodeId,
    ) -> Option<NodeLoss> {
        state.nodes.get(node).filter(|record| !record.is_lost())?;
        Some(self.forecast_losses(state, observed, verdicts, &BTreeSet::from([node.clone()])))
    }

    /// Forecasts what would happen if all of these nodes died at once.
    pub fn forecast_losses(
        &mut self,
        state: &State,
        observed: &Observed,
        verdicts: &Verdicts,
        nodes: &BTreeSet<NodeId>,
    ) -> NodeLoss {
        let mut verdicts = verdicts.clone();
        verdicts
            .nodes
            .extend(nodes.iter().map(|node| (node.clone(), NodeVerdict::Lost { because: Vec::new() })));
        let Some(mut forecast) = observe_without(state, observed, &verdicts, nodes) else {
            return NodeLoss { costs_quorum: true, ..NodeLoss::default() };
        };
        let after_loss = |trigger| RestartWait { trigger, time: Some(state.cluster.settings.terms.lease) };
        let mut stopped = BTreeMap::new();
        let mut lost = Vec::new();
        let mut proven = Vec::new();
        for (node, record) in nodes.iter().filter_map(|node| Some((node, state.nodes.get(node)?))) {
            let fenced_after = find_fence_time(state, node, record, &forecast, &verdicts);
            for (slot, claim) in state.claims_on_node(node) {
                let wait = find_restart_wait(state, slot, claim, record, fenced_after);
                let growth = estimate_evidence_wait(state, claim, record, wait.trigger);
                change_growing_lags(state, &mut forecast, slot, |lag| CopyLag::Growing(lag + growth));
                stopped.insert(slot.clone(), wait);
            }
            // A slot without a claim (a moving instance, or a job between runs) may still need data on the node.
            for slot in state.list_needed_data(node) {
                stopped.entry(slot.clone()).or_insert(after_loss(FailoverTrigger::Loss));
            }
            lost.push(Command::MarkLost {
                node: node.clone(),
                lease_epoch: record.lease_epoch,
                because: Vec::new(),
            });
            proven.push(Command::AttestDead { node: node.clone(), reason: "what if".to_owned() });
        }
        let mut after = state.clone();
        let operator = Actor::Operator { name: "preview".to_owned(), from: String::new() };
        let mut plan = Plan::default();
        // As in a real failover, non-exclusive instances are placed before the evidence arrives.
        let mut steps = vec![(Actor::Planner, lost, None)];
        for until in list_evidence_stages(&stopped) {
            steps.push((operator.clone(), std::mem::take(&mut proven), until));
        }
        for (actor, step, until) in steps {
            apply_commands(&mut after, &actor, WallMs(0), &step);
            for _ in 0..MAX_ROUNDS {
                plan = self.next_plan(&after, &forecast, &verdicts);
                plan.commands.retain(|command| !is_later_evidence(command, &stopped, until));
                let has_new_reports = settle_standby_losses(&after, &mut forecast);
                if plan.commands.is_empty() && !has_new_reports {
                    break;
                }
                for command in &plan.commands {
                    if let Command::StopClaim { slot, operation: None, .. } = command {
                        let trigger = if has_broken_relation(&after, slot) {
                            FailoverTrigger::Relation
                        } else {
                            FailoverTrigger::Preemption
                        };
                        stopped.entry(slot.clone()).or_insert(after_loss(trigger));
                    }
                }
                carry_out(&mut after, &mut forecast, &plan.commands);
            }
        }
        let instances = list_instances(state, observed, &after, &forecast, &plan, nodes, &stopped);
        NodeLoss { instances, ..NodeLoss::default() }
    }
}

/// Resolves subjects such as `n2`, `zone=a` and `segment/main` to the nodes that would be lost. Losing a segment loses
/// every node that shares no other segment with the best-connected remaining voter.
pub fn select_lost_nodes(
    state: &State,
    observed: &Observed,
    subjects: &[String],
) -> Result<BTreeSet<NodeId>, Rejection> {
    let mut lost = BTreeSet::new();
    let mut segments = Vec::new();
    for subject in subjects {
        let select = |what: &str, fits: &dyn Fn(&NodeRecord) -> bool| {
            let found: Vec<NodeId> =
                state.nodes.iter().filter(|(_, record)| fits(record)).map(|(node, _)| node.clone()).collect();
            if found.is_empty() {
                Err(Rejection::NotFound { what: what.to_owned(), name: subject.clone() })
            } else {
                Ok(found)
            }
        };
        if let Some(segment) = subject.strip_prefix("segment/") {
            select("node on", &|record| {
                record.facts.endpoints.iter().any(|at| at.segment.as_str() == segment)
            })?;
            segments.push(segment);
        } else if let Some((label, value)) = subject.split_once('=') {
            let value = value.trim_start_matches('=').trim();
            lost.extend(select("node with the label", &|record| {
                record.facts.labels.get(label.trim()).is_some_and(|own| own == value)
            })?);
        } else {
            lost.extend(select("node", &|record| {
                record.facts.node.as_str() == subject.trim_start_matches("node/")
            })?);
        }
    }
    let can_reach = |one: &NodeRecord, other: &NodeRecord| {
        let mut left = one.facts.endpoints.iter().filter(|at| !segments.contains(&at.segment.as_str()));
        one.raft_id == other.raft_id
            || left.any(|at| other.facts.endpoints.iter().any(|there| there.segment == at.segment))
    };
    let voters = observed.raft.voters.iter().filter_map(|id| state.node_by_raft_id(*id));
    let voters: Vec<&NodeRecord> = voters
        .filter(|(node, record)| !lost.contains(*node) && !record.is_lost())
        .map(|(_, record)| record)
        .collect();
    let leader =
        voters.iter().max_by_key(|leader| voters.iter().filter(|other| can_reach(leader, other)).count());
    if let Some(leader) = leader.filter(|_| !segments.is_empty()) {
        lost.extend(
            state
                .nodes
                .iter()
                // The parent knows no address of a cell.
                .filter(|(_, record)| !can_reach(leader, record) && !record.facts.is_cell())
                .map(|(node, _)| node.clone()),
        );
    }
    Ok(lost)
}

/// The times at which claims end, in order. An instance that is placed early takes room from those that follow. The last
/// stage is `None`, in which all remaining claims end.
fn list_evidence_stages(stopped: &BTreeMap<SlotId, RestartWait>) -> Vec<Option<Millis>> {
    let waits = stopped.values().filter(|wait| wait.trigger != FailoverTrigger::Loss);
    let mut times: BTreeSet<Millis> = waits.filter_map(|wait| wait.time).collect();
    if stopped.values().all(|wait| wait.time.is_some()) {
        times.pop_last();
    }
    times.into_iter().take(MAX_TIMED_STAGES).map(Some).chain([None]).collect()
}

/// True if the command ends a claim whose evidence comes only after this stage.
fn is_later_evidence(
    command: &Command,
    stopped: &BTreeMap<SlotId, RestartWait>,
    until: Option<Millis>,
) -> bool {
    let Command::EndClaim { slot, .. } = command else { return false };
    stopped.get(slot).zip(until).is_some_and(|(wait, until)| wait.time.is_none_or(|time| time > until))
}

fn is_alive(verdicts: &Verdicts, node: &NodeId) -> bool {
    verdicts.nodes.get(node) == Some(&NodeVerdict::Alive)
}

/// What the leader would observe without these nodes. `None` if the remaining voters cannot elect a leader.
fn observe_without(
    state: &State,
    observed: &Observed,
    verdicts: &Verdicts,
    nodes: &BTreeSet<NodeId>,
) -> Option<Observed> {
    let voters = observed.raft.voters.iter().filter_map(|id| state.node_by_raft_id(*id));
    let survivors: Vec<&NodeId> =
        voters.map(|(voter, _)| voter).filter(|voter| is_alive(verdicts, voter)).collect();
    let is_cut = |from: &NodeId, to: &NodeId| {
        let links = observed.reach.rows.get(from).into_iter().flat_map(|known| &known.row.links);
        links.filter(|link| link.to == *to).map(|link| link.ok).max() == Some(false)
    };
    let count_votes = |leader: &NodeId| {
        survivors.iter().filter(|voter| !is_cut(leader, voter) && !is_cut(voter, leader)).count()
    };
    let leader = survivors.iter().find(|leader| count_votes(leader) * 2 > observed.raft.voters.len())?;
    let mut forecast = as_leader(observed);
    nodes.iter().for_each(|node| drop(forecast.nodes.remove(node)));
    if nodes.contains(&forecast.me) {
        (forecast.me, forecast.raft.leader) = ((*leader).clone(), Some((*leader).clone()));
    }
    Some(forecast)
}

/// The time from the node's death until it has been fenced automatically; `None` if it would not be. The planner fences
/// only a node that still holds an exclusive claim when `fencing.delay` has passed.
fn find_fence_time(
    state: &State,
    node: &NodeId,
    record: &NodeRecord,
    forecast: &Observed,
    verdicts: &Verdicts,
) -> Option<Millis> {
    let settings = &state.cluster.settings;
    let begins_after = settings.terms.lease + settings.fencing_delay;
    let is_still_held = |(slot, claim): (&SlotId, &Claim)| {
        state.calls_for_fence(slot, claim)
            && find_silence_wait(state, claim, record).is_none_or(|wait| wait >= begins_after)
    };
    let is_fenced = settings.fencing_auto
        && record.is_settled()
        && state.claims_on_node(node).any(is_still_held)
        && has_usable_device(record, forecast, verdicts);
    is_fenced.then(|| begins_after + estimate_fence_time(record))
}

/// True if a failover would start a version that is not healthy anywhere. A failover starts the newest version,
/// unless the slot keeps an older one.
fn is_untried(state: &State, observed: &Observed, slot: &SlotId) -> bool {
    let Some((service, own)) = state.services.get(&slot.service).zip(state.slots.get(slot)) else {
        return false;
    };
    let shows_health = |slot: &SlotId, claim: &Claim| {
        let instance = observed
            .nodes
            .get(&claim.node)
            .and_then(|received| received.report.slots.get(slot)?.instance.as_ref());
        claim.version == service.version
            && instance.is_some_and(|it| it.id.token == claim.token && it.is_healthy())
    };
    let is_other = |claim: &Claim| service.spec_of(claim.version).run_digest() != service.spec.run_digest();
    state.kept_version(slot).is_none()
        && own.claims.iter().any(|claim| claim.version < service.version && is_other(claim))
        && !state
            .slots
            .range(slot_range(&slot.service))
            .any(|(slot, record)| record.claims.iter().any(|claim| shows_health(slot, claim)))
}

/// Names the evidence that comes first, if the instance needs any.
fn find_restart_wait(
    state: &State,
    slot: &SlotId,
    claim: &Claim,
    record: &NodeRecord,
    fenced_after: Option<Millis>,
) -> RestartWait {
    // The loss of a standby copy is known only once the old instance is proven stopped.
    let needs_evidence =
        |service: &ServiceRecord| service.exclusive || service.spec.standby_loss_limit().is_some();
    if !state.services.get(&slot.service).is_some_and(needs_evidence) {
        let mut required =
            state.services.get(&slot.service).into_iter().flat_map(|it| it.spec.relations().required());
        let is_lost_too =
            |other| state.claims_of(other).map(|(_, its)| its.node == claim.node).min() == Some(true);
        let trigger =
            if required.any(is_lost_too) { FailoverTrigger::Relation } else { FailoverTrigger::Loss };
        return RestartWait { trigger, time: Some(state.cluster.settings.terms.lease) };
    }
    match (find_silence_wait(state, claim, record), fenced_after) {
        (Some(silence), _) if fenced_after.is_none_or(|fenced| silence <= fenced) => {
            RestartWait { trigger: FailoverTrigger::Silence(silence.0), time: Some(silence) }
        }
        (_, Some(fenced)) => RestartWait { trigger: FailoverTrigger::Fencing, time: Some(fenced) },
        (_, None) => RestartWait { trigger: FailoverTrigger::Operator, time: None },
    }
}

/// The time from the node's death until the instance is started again, after the services that it requires have
/// started and, for `needs` and `after`, become healthy. `None` if one of them takes an operator.
fn find_restart_time(
    state: &State,
    stopped: &BTreeMap<SlotId, RestartWait>,
    slot: &SlotId,
    depth: u32,
) -> Option<Millis> {
    let mut time = stopped.get(slot)?.time?;
    let service = state.services.get(&slot.service).filter(|_| depth < MAX_RELATION_DEPTH);
    let awaits_health = |name: &ServiceName| {
        service.is_some_and(|service| {
            service.spec.relations().prerequisites().any(|other| other == name)
                && service.spec.find_unawaited_keeper() != Some(name)
        })
    };
    for name in service.into_iter().flat_map(|service| service.spec.relations().required()) {
        if state.claims_of(name).map(|(other, _)| stopped.contains_key(other)).min() == Some(true) {
            let others = state.claims_of(name);
            let first =
                others.filter_map(|(other, _)| find_restart_time(state, stopped, other, depth + 1)).min();
            let awaited = state.services.get(name).filter(|_| awaits_health(name));
            time = time.max(first? + awaited.map_or(Millis(0), |other| estimate_warm_up_time(&other.spec)));
        }
    }
    Some(time + estimate_start_time(state))
}

/// How long after its node's death a claim would end. A standby copy falls further behind by that time. The time that a
/// fence device or an operator takes is not known, and comes on top.
fn estimate_evidence_wait(
    state: &State,
    claim: &Claim,
    record: &NodeRecord,
    trigger: FailoverTrigger,
) -> Millis {
    let settings = &state.cluster.settings;
    let by_silence = find_silence_wait(state, claim, record);
    let by_fence =
        (trigger == FailoverTrigger::Fencing).then(|| settings.terms.lease + settings.fencing_delay);
    by_silence.into_iter().chain(by_fence).min().unwrap_or(settings.terms.lease)
}

/// Applies the commands, and simulates the affected nodes carrying them out.
fn carry_out(state: &mut State, forecast: &mut Observed, commands: &[Command]) {
    let before = state.clone();
    apply_commands(state, &Actor::Planner, WallMs(0), commands);
    forecast.raft.applied = state.revision;
    complete_preparations(state, Some(&before), forecast);
    let changed = list_slots_with_work(state, &before).filter_map(|slot| state.slots.get(slot));
    let nodes: BTreeSet<&NodeId> = changed.flat_map(|slot| &slot.claims).map(|claim| &claim.node).collect();
    for node in nodes.into_iter().filter(|node| state.nodes.get(node).is_some_and(|record| !record.is_lost()))
    {
        if let Some(received) = forecast.nodes.get_mut(node) {
            complete_node_work(state, node, &mut received.report);
        }
    }
}

/// What happens to a slot whose newest data are on one of the lost nodes.
fn find_data_fate(
    now: &State,
    observed: &Observed,
    end: &State,
    nodes: &BTreeSet<NodeId>,
    slot: &SlotId,
) -> Option<DataFate> {
    let newest = now.data_home(slot).filter(|home| nodes.contains(&home.node))?;
    let data = end.data.get(slot)?;
    let home = data.home.as_ref()?;
    if nodes.contains(&home.node) {
        let needs_them = end.services.get(&slot.service)?.spec.state.dir.is_some() && data.choice.is_none();
        return (needs_them && end.max_loss_of(&slot.service) == MaxLoss::Nothing).then_some(DataFate::Waits);
    }
    let takeover = end.standbys.get(slot).and_then(|standbys| standbys.takeover.as_ref());
    if let Some(takeover) = takeover.filter(|takeover| takeover.replaces == newest.generation) {
        return Some(DataFate::Standby { loss_ms: takeover.loss });
    }
    if data.displaced.last().filter(|displaced| displaced.home == *newest)?.started_empty {
        return Some(DataFate::Empty);
    }
    let copy = ReportedFolders { observed, at: WallMs(0) }.find_in_place(&home.node, slot);
    Some(DataFate::OlderCopy { written_at: copy.and_then(|folder| folder.written_at) })
}

/// Says why an instance would not start again. The lost nodes are left out, because they are dead only in the forecast.
fn describe_obstacle(cause: &WaitCause, lost: &BTreeSet<NodeId>) -> String {
    let WaitCause::NoNodeFits { refusals } = cause else { return cause.to_string() };
    let others: Vec<_> = refusals.iter().filter(|(node, _)| !lost.contains(node)).cloned().collect();
    if others.is_empty() {
        return "no other node fits".to_owned();
    }
    format!("no other node fits: {}", describe_refusals(&others))
}

fn describe_standby_refusal(cause: &WaitCause) -> Option<String> {
    let WaitCause::Data { detail, .. } = cause else { return None };
    let DataWait::Unreachable { standbys, .. } = &**detail else { return None };
    standbys.iter().find_map(|unused| match unused {
        // A companion is refused wherever the service that it follows has not started.
        UnusedStandby::Refuses(_, Refusal::Relation(_) | Refusal::NotAlive(_)) => None,
        UnusedStandby::Refuses(node, refusal) => {
            Some(format!("it could not start on its standby {node}: {refusal}"))
        }
        _ => None,
    })
}

fn list_instances(
    now: &State,
    observed: &Observed,
    end: &State,
    forecast: &Observed,
    plan: &Plan,
    nodes: &BTreeSet<NodeId>,
    stopped: &BTreeMap<SlotId, RestartWait>,
) -> Vec<LostInstance> {
    let mut lost: Vec<_> = stopped
        .iter()
        .filter_map(|(slot, wait)| {
            // A clone ends with its node, and nobody misses it.
            let service = end.services.get(&slot.service).filter(|it| !it.spec.is_of_clone())?;
            let waits = plan.waiting.get(&Subject::Slot(slot.clone()));
            let standby_refusal =
                waits.into_iter().flatten().find_map(|line| describe_standby_refusal(&line.cause));
            // If a good copy is there, the data are not what the instance lacks.
            let data = find_data_fate(now, observed, end, nodes, slot)
                .filter(|_| standby_refusal.is_none() || service.is_job());
            let holds_up_job = service.is_job() && data == Some(DataFate::Waits);
            if !end.is_slot_wanted(slot) && !holds_up_job {
                return None;
            }
            let spec = now.kept_version(slot).map_or(&service.spec, |kept| service.spec_of(kept));
            let mut claims = end.slots.get(slot).into_iter().flat_map(|it| &it.claims);
            let to = claims
                .find(|claim| claim.stop.is_none() && !nodes.contains(&claim.node))
                .map(|claim| claim.node.clone());
            let obstacle = match waits.and_then(|lines| lines.first()) {
                _ if to.is_some() => String::new(),
                Some(line) => standby_refusal.unwrap_or_else(|| describe_obstacle(&line.cause, nodes)),
                None if holds_up_job => "its next run waits for its data".to_owned(),
                None => describe_unforeseen(true),
            };
            // The data move with the instance if a migration had finished its copy, or if the instance is preempted.
            let keeps_data = data.is_none() && to.is_some() && now.data_home(slot).is_some();
            let member = find_member_fate(now, observed, end, forecast, slot);
            let leaves_data = spec.state.dir.is_some()
                && !keeps_data
                && matches!(member, None | Some(MemberFate::Succeeded { may_lose: true, .. }));
            let mut instance = LostInstance {
                slot: slot.to_string(),
                to,
                obstacle,
                after: wait.trigger,
                back_in_ms: None,
                leaves_data,
                is_untried: is_untried(now, observed, slot),
                member,
                data,
            };
            if let Some(to) = &instance.to
                && let Some(obstacle) =
                    find_start_obstacle(now, observed, spec, to, &|node| nodes.contains(node))
                        .map(|obstacle| obstacle.to_string())
                        .or_else(|| find_admitted_obstacle(observed, &spec.name, to).map(str::to_owned))
            {
                instance.obstacle = format!("it could not start on {to}: {obstacle}");
                instance.to = None;
            }
            if instance.is_replaced() && instance.member != Some(MemberFate::Spared) {
                instance.back_in_ms = find_restart_time(now, stopped, slot, 0);
            }
            Some((spec.priority, instance))
        })
        .collect();
    lost.sort_by_key(|(priority, instance)| {
        (
            instance.is_replaced(),
            !instance.leaves_data,
            instance.bounded_loss().map(Reverse),
            Reverse(*priority),
        )
    });
    lost.into_iter().map(|(_, instance)| instance).collect()
}
