//! Asks the planner what the death of one node would lead to. Unlike a preview it skips the wait for evidence, and costs
//! only as much as that node runs, so that it can be asked for every node.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::Planner;
use super::evidence::{explain_useless_silence, silence_wait};
use super::fencing::has_tools_for;
use super::forecast::{as_leader, complete_node_work};
use super::preview::{NOT_FORESEEN, apply_commands, find_other_instance};
use crate::command::{Actor, Command};
use crate::ids::{NodeId, SlotId};
use crate::observation::{NodeVerdict, Observed, Verdicts};
use crate::plan_report::{FailoverTrigger, LostInstance, NodeLoss, Plan, Subject};
use crate::state::{Claim, NodeRecord, State};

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
        let record = state.nodes.get(node).filter(|record| !record.is_lost())?;
        let mut verdicts = verdicts.clone();
        verdicts.nodes.insert(node.clone(), NodeVerdict::Lost { because: Vec::new() });
        let Some(mut seen) = observe_without(state, observed, &verdicts, node) else {
            return Some(NodeLoss { costs_quorum: true, instances: Vec::new() });
        };
        let is_fenced = state.cluster.settings.fencing_auto && can_be_fenced(record, &seen, &verdicts);
        let mut stopped: BTreeMap<SlotId, FailoverTrigger> = state
            .claims_on_node(node)
            .map(|(slot, claim)| (slot.clone(), find_trigger(state, slot, claim, record, is_fenced)))
            .collect();

        let mut after = state.clone();
        let lost =
            Command::MarkLost { node: node.clone(), lease_epoch: record.lease_epoch, because: Vec::new() };
        let proven = Command::AttestDead { node: node.clone(), reason: "what if".to_owned() };
        let operator = Actor::Operator { name: "preview".to_owned(), from: String::new() };
        let mut plan = Plan::default();
        // As in a real failover, what is not exclusive has taken its place by the time the proof comes.
        for (actor, step) in [(Actor::Planner, lost), (operator, proven)] {
            apply_commands(&mut after, &actor, &[step]);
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
        Some(NodeLoss { costs_quorum: false, instances: list_instances(&after, &plan, node, &stopped) })
    }
}

fn is_alive(verdicts: &Verdicts, node: &NodeId) -> bool {
    verdicts.nodes.get(node) == Some(&NodeVerdict::Alive)
}

/// What the leader would observe, if the voters that are left can have one.
fn observe_without(
    state: &State,
    observed: &Observed,
    verdicts: &Verdicts,
    node: &NodeId,
) -> Option<Observed> {
    let voters = observed.raft.voters.iter().filter_map(|id| state.node_by_raft_id(*id));
    let left: Vec<&NodeId> =
        voters.map(|(voter, _)| voter).filter(|voter| is_alive(verdicts, voter)).collect();
    let heir = left.first().filter(|_| left.len() * 2 > observed.raft.voters.len())?;
    let mut seen = as_leader(observed);
    seen.nodes.remove(node);
    if seen.me == *node {
        (seen.me, seen.raft.leader) = ((*heir).clone(), Some((*heir).clone()));
    }
    Some(seen)
}

/// Is there a level for whose every method some other node has the tools?
fn can_be_fenced(record: &NodeRecord, seen: &Observed, verdicts: &Verdicts) -> bool {
    let has_fencer = |method| {
        seen.nodes.iter().any(|(by, heard)| is_alive(verdicts, by) && has_tools_for(Some(heard), method))
    };
    record.facts.fencing.iter().any(|level| !level.is_empty() && level.iter().all(has_fencer))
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
    apply_commands(state, &Actor::Planner, commands);
    seen.raft.applied = state.revision;
    let changed = state.slots.changed_keys(&before.slots).filter_map(|slot| state.slots.get(slot));
    let nodes: BTreeSet<&NodeId> = changed.flat_map(|slot| &slot.claims).map(|claim| &claim.node).collect();
    for node in nodes.into_iter().filter(|node| state.nodes.get(node).is_some_and(|record| !record.is_lost()))
    {
        if let Some(heard) = seen.nodes.get_mut(node) {
            complete_node_work(state, node, &mut heard.report);
        }
    }
}

fn list_instances(
    end: &State,
    plan: &Plan,
    node: &NodeId,
    stopped: &BTreeMap<SlotId, FailoverTrigger>,
) -> Vec<LostInstance> {
    let wanted = stopped.iter().filter(|(slot, _)| end.is_slot_wanted(slot));
    let mut lost: Vec<_> = wanted
        .filter_map(|(slot, after)| {
            let (spec, to) = (&end.services.get(&slot.service)?.spec, find_other_instance(end, slot, node));
            let obstacle =
                match plan.waiting.get(&Subject::Slot(slot.clone())).and_then(|lines| lines.first()) {
                    _ if to.is_some() => String::new(),
                    Some(line) => line.cause.to_string(),
                    None => NOT_FORESEEN.to_owned(),
                };
            let leaves_data = spec.state_dir.is_some();
            Some((
                spec.priority,
                LostInstance { slot: slot.to_string(), to, obstacle, after: *after, leaves_data },
            ))
        })
        .collect();
    lost.sort_by_key(|(priority, instance)| (instance.is_replaced(), Reverse(*priority)));
    lost.into_iter().map(|(_, instance)| instance).collect()
}
