//! Asks the planner what the death of one node would lead to. Unlike a preview it skips the wait for evidence, and costs
//! only as much as that node runs, so that it can be asked for every node.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::Planner;
use super::evidence::{explain_useless_silence, silence_wait};
use super::fencing::has_tools_for;
use super::forecast::{as_leader, complete_node_work, complete_preparations};
use super::preview::{NOT_FORESEEN, apply_commands};
use super::preview_data::ReportedFolders;
use crate::command::{Actor, Command};
use crate::data::MaxLoss;
use crate::ids::{NodeId, SlotId};
use crate::observation::{NodeVerdict, Observed, Verdicts};
use crate::plan_report::{DataFate, FailoverTrigger, LostInstance, NodeLoss, Plan, Subject};
use crate::state::{Claim, NodeRecord, Rejection, State, slot_range};
use crate::units::WallMs;

/// Enough for each priority to make room at the cost of the next.
const MAX_ROUNDS: usize = 16;

impl Planner {
    /// What would follow if this node died now; nothing for one that is lost already.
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

    /// What would follow if all of these nodes died at once.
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
        let Some(mut seen) = observe_without(state, observed, &verdicts, nodes) else {
            return NodeLoss { costs_quorum: true, ..NodeLoss::default() };
        };
        let (mut stopped, mut lost, mut proven) = (BTreeMap::new(), Vec::new(), Vec::new());
        for (node, record) in nodes.iter().filter_map(|node| Some((node, state.nodes.get(node)?))) {
            let is_fenced = state.cluster.settings.fencing_auto && can_be_fenced(record, &seen, &verdicts);
            stopped.extend(
                state
                    .claims_on_node(node)
                    .map(|(slot, claim)| (slot.clone(), find_trigger(state, slot, claim, record, is_fenced))),
            );
            // An instance between two nodes, and a job between two runs, depend on the node by their data alone.
            for slot in state.list_needed_data(node) {
                stopped.entry(slot.clone()).or_insert(FailoverTrigger::Loss);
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
        // As in a real failover, what is not exclusive has taken its place by the time the proof comes.
        for (actor, step) in [(Actor::Planner, lost), (operator, proven)] {
            apply_commands(&mut after, &actor, WallMs(0), &step);
            for _ in 0..MAX_ROUNDS {
                plan = self.next_plan(&after, &seen, &verdicts);
                if plan.commands.is_empty() {
                    break;
                }
                for command in &plan.commands {
                    if let Command::StopClaim { slot, operation: None, .. } = command {
                        stopped.entry(slot.clone()).or_insert(FailoverTrigger::Preemption);
                    }
                }
                carry_out(&mut after, &mut seen, &plan.commands);
            }
        }
        let instances = list_instances(state, observed, &after, &plan, nodes, &stopped);
        NodeLoss { instances, ..NodeLoss::default() }
    }
}

/// The nodes that are lost with all of these: `n2`, `zone=a`, `segment/main`. With a segment go the nodes that share no
/// other one with the voter that still reaches most voters.
pub fn select_lost_nodes(
    state: &State,
    observed: &Observed,
    subjects: &[String],
) -> Result<BTreeSet<NodeId>, Rejection> {
    let (mut lost, mut segments) = (BTreeSet::new(), Vec::new());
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
    let heir = voters.iter().max_by_key(|heir| voters.iter().filter(|other| can_reach(heir, other)).count());
    if let Some(heir) = heir.filter(|_| !segments.is_empty()) {
        lost.extend(
            state
                .nodes
                .iter()
                // The parent knows no address of a cell.
                .filter(|(_, record)| !can_reach(heir, record) && !record.facts.is_cell())
                .map(|(node, _)| node.clone()),
        );
    }
    Ok(lost)
}

fn is_alive(verdicts: &Verdicts, node: &NodeId) -> bool {
    verdicts.nodes.get(node) == Some(&NodeVerdict::Alive)
}

/// What the leader would observe, if the voters that are left can have one.
fn observe_without(
    state: &State,
    observed: &Observed,
    verdicts: &Verdicts,
    nodes: &BTreeSet<NodeId>,
) -> Option<Observed> {
    let voters = observed.raft.voters.iter().filter_map(|id| state.node_by_raft_id(*id));
    let left: Vec<&NodeId> =
        voters.map(|(voter, _)| voter).filter(|voter| is_alive(verdicts, voter)).collect();
    let is_cut = |from: &NodeId, to: &NodeId| {
        let links = observed.reach.rows.get(from).into_iter().flat_map(|known| &known.row.links);
        links.filter(|link| link.to == *to).map(|link| link.ok).max() == Some(false)
    };
    let count_votes =
        |heir: &NodeId| left.iter().filter(|voter| !is_cut(heir, voter) && !is_cut(voter, heir)).count();
    let heir = left.iter().find(|heir| count_votes(heir) * 2 > observed.raft.voters.len())?;
    let mut seen = as_leader(observed);
    nodes.iter().for_each(|node| drop(seen.nodes.remove(node)));
    if nodes.contains(&seen.me) {
        (seen.me, seen.raft.leader) = ((*heir).clone(), Some((*heir).clone()));
    }
    Some(seen)
}

/// Is there a level whose every method some other node has the tools for, and did not fail its last test?
fn can_be_fenced(record: &NodeRecord, seen: &Observed, verdicts: &Verdicts) -> bool {
    let works = |place: (u32, u32), method| {
        let tests = seen.nodes.values().flat_map(|heard| &heard.report.fencing.tests);
        let last = tests
            .filter(|test| test.target == record.facts.node && (test.level, test.method) == place)
            .max_by_key(|test| test.at);
        last.is_none_or(|test| test.power.is_ok())
            && seen
                .nodes
                .iter()
                .any(|(by, heard)| is_alive(verdicts, by) && has_tools_for(Some(heard), method))
    };
    let mut levels = (0..).zip(&record.facts.fencing).filter(|(_, methods)| !methods.is_empty());
    record.is_settled()
        && levels.any(|(level, methods)| (0..).zip(methods).all(|(at, method)| works((level, at), method)))
}

/// A failover starts the newest version, also of a slot that a failed rollout has left on an older one.
fn is_untried(state: &State, observed: &Observed, slot: &SlotId) -> bool {
    let Some((service, own)) = state.services.get(&slot.service).zip(state.slots.get(slot)) else {
        return false;
    };
    let shows_health = |slot: &SlotId, claim: &Claim| {
        let instance =
            observed.nodes.get(&claim.node).and_then(|heard| heard.report.slots.get(slot)?.instance.as_ref());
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

fn find_trigger(
    state: &State,
    slot: &SlotId,
    claim: &Claim,
    record: &NodeRecord,
    is_fenced: bool,
) -> FailoverTrigger {
    if !state.services.get(&slot.service).is_some_and(|service| service.exclusive) {
        FailoverTrigger::Loss
    } else if is_fenced {
        FailoverTrigger::Fencing
    } else if explain_useless_silence(state, claim, record).is_none() {
        FailoverTrigger::Silence(silence_wait(state, claim, record).0)
    } else {
        FailoverTrigger::Operator
    }
}

/// Applies the commands, and has the nodes obey that they concern.
fn carry_out(state: &mut State, seen: &mut Observed, commands: &[Command]) {
    let before = state.clone();
    apply_commands(state, &Actor::Planner, WallMs(0), commands);
    seen.raft.applied = state.revision;
    complete_preparations(state, Some(&before), seen);
    let changed = state.slots.changed_keys(&before.slots).chain(state.data.changed_keys(&before.data));
    let changed = changed.filter_map(|slot| state.slots.get(slot));
    let nodes: BTreeSet<&NodeId> = changed.flat_map(|slot| &slot.claims).map(|claim| &claim.node).collect();
    for node in nodes.into_iter().filter(|node| state.nodes.get(node).is_some_and(|record| !record.is_lost()))
    {
        if let Some(heard) = seen.nodes.get_mut(node) {
            complete_node_work(state, node, &mut heard.report);
        }
    }
}

/// What the slot has in the end instead of its newest data, if those are on one of the lost nodes.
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
        let needs_them = end.services.get(&slot.service)?.spec.state_dir.is_some() && data.choice.is_none();
        return (needs_them && end.max_loss_of(&slot.service) == MaxLoss::Nothing).then_some(DataFate::Waits);
    }
    if data.displaced.last().filter(|displaced| displaced.home == *newest)?.started_empty {
        return Some(DataFate::Empty);
    }
    let copy = ReportedFolders { observed, at: WallMs(0) }.find_in_place(&home.node, slot);
    Some(DataFate::OlderCopy { written_at: copy.and_then(|folder| folder.written_at) })
}

fn list_instances(
    now: &State,
    observed: &Observed,
    end: &State,
    plan: &Plan,
    nodes: &BTreeSet<NodeId>,
    stopped: &BTreeMap<SlotId, FailoverTrigger>,
) -> Vec<LostInstance> {
    let mut lost: Vec<_> = stopped
        .iter()
        .filter_map(|(slot, after)| {
            let (service, data) =
                (end.services.get(&slot.service)?, find_data_fate(now, observed, end, nodes, slot));
            let holds_up_job = service.is_job() && data == Some(DataFate::Waits);
            if !end.is_slot_wanted(slot) && !holds_up_job {
                return None;
            }
            let (spec, mut claims) =
                (&service.spec, end.slots.get(slot).into_iter().flat_map(|it| &it.claims));
            let to = claims
                .find(|claim| claim.stop.is_none() && !nodes.contains(&claim.node))
                .map(|claim| claim.node.clone());
            let obstacle =
                match plan.waiting.get(&Subject::Slot(slot.clone())).and_then(|lines| lines.first()) {
                    _ if to.is_some() => String::new(),
                    Some(line) => line.cause.to_string(),
                    None if holds_up_job => "its next run waits for its data".to_owned(),
                    None => NOT_FORESEEN.to_owned(),
                };
            // A move whose copy is complete, or an instance that is stopped for another one, takes its data along.
            let keeps_data = data.is_none() && to.is_some() && now.data_home(slot).is_some();
            let leaves_data = spec.state_dir.is_some() && !keeps_data;
            Some((
                spec.priority,
                LostInstance {
                    slot: slot.to_string(),
                    to,
                    obstacle,
                    after: *after,
                    leaves_data,
                    is_untried: is_untried(now, observed, slot),
                    data,
                },
            ))
        })
        .collect();
    lost.sort_by_key(|(priority, instance)| {
        (instance.is_replaced(), !instance.leaves_data, Reverse(*priority))
    });
    lost.into_iter().map(|(_, instance)| instance).collect()
}
