//! Nodes as rows, each with why it is so and what follows.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::model::{Explanation, NextStepView, NodeResources, NodeState, NodeView, QuorumStatus};
use super::{drains, fencing};
use crate::fencing::FenceMethod;
use crate::ids::NodeId;
use crate::observation::{NodeUsage, NodeVerdict};
use crate::plan_report::Subject;
use crate::state::{InventoryStatus, NodeProof, NodeRecord, NodeStanding};
use crate::units::{MemoryMib, Millis};
use crate::view::context::ViewContext;
use crate::view::messages;
use crate::view::messages::format_count;
use crate::view::work;

pub(super) fn node_view(
    sight: &ViewContext<'_>,
    id: &NodeId,
    record: &NodeRecord,
    standing: &QuorumStatus,
) -> NodeView {
    let heard = sight.last_report(id);
    let report = heard.map(|heard| &heard.report);
    let state = node_state(sight, id, record);
    let given = sight.granted_to(id);
    let leader = standing.leader.as_ref() == Some(id);
    let kept = sight.input.observed.deleted_data.get(id);
    let drain_notes = if record.cordoned { drains::list_drain_notes(sight, id) } else { Vec::new() };
    let mut why = explain_node(sight, id, record, state);
    why.because.extend(drain_notes.iter().cloned());
    NodeView {
        name: id.clone(),
        raft_id: record.raft_id,
        pid: report.map(|report| report.pid).filter(|_| !record.facts.is_cell()),
        guard_pid: report.map(|report| report.guard.pid).filter(|pid| *pid > 0),
        twin_pid: report.map(|report| report.guard.twin_pid).filter(|pid| *pid > 0),
        armed: record.facts.armed,
        unarmed: record.facts.unarmed.clone(),
        lease_epoch: record.lease_epoch,
        boot_id: record.boot.clone(),
        state,
        isolated: is_isolated(sight, id),
        voter: sight.input.observed.raft.voters.contains(&record.raft_id),
        witness: record.witness,
        agent: record.facts.is_agent(),
        cell: record.facts.is_cell(),
        leader,
        weight: record.weight,
        // As leader its own, else by the leader's report.
        quorum_ack_age_ms: sight.input.observed.raft.quorum_ack_age.filter(|_| leader).map(|age| age.0),
        lease_left_ms: lease_left(sight, id, record).0,
        schedulable: is_schedulable(record) && state == NodeState::Alive && !is_isolated(sight, id),
        has_receivers: record.facts.has_receivers(),
        parent_trouble: record.facts.parent_trouble().filter(|_| leader).map(str::to_owned),
        plugins: record.facts.list_plugins(),
        drained: record.cordoned && given.claims == 0 && drains::is_drained(sight.state, id),
        drain_notes,
        endpoints: BTreeMap::from([
            ("grpc".to_owned(), record.facts.api_address.clone()),
            ("http".to_owned(), record.facts.http_address.clone()),
        ]),
        segments: record.facts.endpoints.clone(),
        executors: report.map_or_else(|| record.facts.executors.clone(), |report| report.executors.clone()),
        resources: NodeResources {
            capacity: record.facts.capacity,
            reserved: given.reserved,
            usage: report.map_or_else(NodeUsage::default, |report| report.usage),
        },
        heard_ms: sight.time_since_heard(id).map(|age| age.0),
        instances: given.claims,
        labels: record.facts.user_labels().map(|(label, value)| (label.clone(), value.clone())).collect(),
        fence_methods: record.facts.fencing.iter().map(|level| describe_level(level)).collect(),
        fencing: fencing::fencing_view(sight, id, record),
        release: record.facts.release.clone(),
        keeps_deleted_ms: kept.map(|kept| kept.keep_for.0),
        deleted_data: kept.map(|kept| kept.folders.clone()).unwrap_or_default(),
        observed: sight.is_seen(id),
        why: Arc::new(why),
    }
}

fn is_schedulable(record: &NodeRecord) -> bool {
    !record.cordoned && !record.witness && !record.leaving
}

/// A doubt counts only where it is not committed yet.
fn node_state(sight: &ViewContext<'_>, id: &NodeId, record: &NodeRecord) -> NodeState {
    match (&record.standing, sight.node_verdict(id)) {
        (NodeStanding::Lost { proof: Some(_), .. }, _) => NodeState::Fenced,
        (NodeStanding::Lost { proof: None, .. }, _) => NodeState::Lost,
        (NodeStanding::Alive, Some(NodeVerdict::Suspect { .. } | NodeVerdict::Lost { .. })) => {
            NodeState::Suspect
        }
        (NodeStanding::Alive, Some(NodeVerdict::Alive) | None) => NodeState::Alive,
    }
}

fn is_isolated(sight: &ViewContext<'_>, id: &NodeId) -> bool {
    if id == sight.me() {
        return sight.input.lease.is_none_or(|lease| !lease.is_live(sight.input.observed.now));
    }
    sight.last_report(id).is_some_and(|heard| heard.report.wants_rejoin)
}

/// Its own lease is known exactly; that of others is counted from their last answered heartbeat.
fn lease_left(sight: &ViewContext<'_>, id: &NodeId, record: &NodeRecord) -> Millis {
    let now = sight.input.observed.now;
    if id == sight.me() {
        return sight.input.lease.map_or(Millis(0), |lease| lease.time_left(now));
    }
    let answered = sight.last_report(id).filter(|_| !record.is_lost()).and_then(|heard| heard.answered_at);
    answered.map_or(Millis(0), |answered| now.duration_until(answered + record.held.lease))
}

fn describe_level(level: &[FenceMethod]) -> String {
    level.iter().map(FenceMethod::describe).collect::<Vec<_>>().join(" and ")
}

fn explain_node(sight: &ViewContext<'_>, id: &NodeId, record: &NodeRecord, state: NodeState) -> Explanation {
    let waiting = sight.current_waits(&Subject::Node(id.clone()));
    let mut because = list_reasons(sight, id, record, state);
    because.extend(waiting.iter().map(|waiting| messages::describe_cause(&waiting.cause)));
    because.extend(record.facts.list_plugins().into_values().filter_map(|plugin| plugin.trouble));
    let mut next = messages::next_steps(sight, &waiting);
    next.extend(next_node_step(sight, id, record, state).filter(|_| sight.quorum_advice.is_none()));
    Explanation {
        subject: format!("node {id}"),
        verdict: describe_node(sight, id, record, state),
        because,
        evidence: super::evidence::node_evidence(sight, id),
        next,
    }
}

pub(super) fn describe_node(
    sight: &ViewContext<'_>,
    id: &NodeId,
    record: &NodeRecord,
    state: NodeState,
) -> String {
    let silent = sight
        .time_since_heard(id)
        .map(|age| format!(", silent for {}", age.format_rounded()))
        .unwrap_or_default();
    match (state, &record.standing) {
        (NodeState::Fenced, NodeStanding::Lost { proof: Some(proof), .. }) => {
            format!("{id} is lost and cannot act: {}", proof.describe(id))
        }
        (_, _) if record.inventory == InventoryStatus::Taken => {
            format!("{id} reported what it runs; it rejoins once it has stopped what is not its own")
        }
        (_, _) if record.inventory == InventoryStatus::Unheard => {
            format!("{id} has not been heard since the cluster was recovered: what runs there is not known")
        }
        (_, NodeStanding::Lost { at, .. }) => {
            format!("{id} has been lost for {}", sight.wall_age(*at).format_rounded())
        }
        (NodeState::Suspect, NodeStanding::Alive) => format!("{id} is suspect{silent}"),
        (_, NodeStanding::Alive) if !sight.is_seen(id) => {
            format!("{id} was alive as last heard of here{silent}")
        }
        (_, NodeStanding::Alive) if is_isolated(sight, id) && id == sight.me() => {
            format!("{id}, this node, holds no lease: it starts nothing until it is let back in")
        }
        (_, NodeStanding::Alive) if is_isolated(sight, id) => {
            format!("{id} is heard, but holds no lease: it starts nothing until it is let back in")
        }
        (_, NodeStanding::Alive) if record.leaving => format!("{id} is alive and leaving for good"),
        (_, NodeStanding::Alive) if record.cordoned => format!("{id} is alive and cordoned"),
        (_, NodeStanding::Alive) => format!("{id} is alive and holds its lease"),
    }
}

fn list_reasons(sight: &ViewContext<'_>, id: &NodeId, record: &NodeRecord, state: NodeState) -> Vec<String> {
    let mut because = match (&record.standing, sight.node_verdict(id)) {
        (NodeStanding::Lost { because, .. }, _) => because.clone(),
        (NodeStanding::Alive, Some(NodeVerdict::Suspect { because, .. } | NodeVerdict::Lost { because })) => {
            because.clone()
        }
        (NodeStanding::Alive, Some(NodeVerdict::Alive) | None) => Vec::new(),
    };
    if let Some(NodeProof::Attested { by, reason, .. }) = record.proof() {
        because.push(format!("{by} attested it: {reason}"));
    }
    if record.witness {
        because.push("it is a witness: it votes and hosts nothing".to_owned());
    } else if record.leaving {
        because.push("it leaves once it holds nothing".to_owned());
    } else if record.cordoned {
        because.push("it is cordoned: nothing new is placed there".to_owned());
    }
    if record.facts.is_cell() {
        because.push(
            "it is a cell: a cluster of its own, which places what it is given on its nodes".to_owned(),
        );
    } else if record.facts.is_agent() {
        because.push("it is an agent: it has no log and no vote".to_owned());
    }
    because.extend(work::describe_running_drain(sight, id));
    if !record.witness && !record.facts.armed {
        if !sight.state.are_deadlines_lifted(id) && !record.facts.is_cell() {
            because
                .push("guard and twin cannot both stop what it runs: its silence proves nothing".to_owned());
        }
        because.extend(record.facts.unarmed.as_ref().map(|it| format!("{}; {}", it.why, it.remedy)));
    }
    because.extend(fencing::explain_unusable_methods(sight, id, record));
    because.extend(sight.last_report(id).and_then(|heard| describe_full_disk(&heard.report.usage)));
    if state == NodeState::Alive && sight.is_seen(id) {
        because.push(format!(
            "it runs {}",
            format_count(sight.granted_to(id).claims as usize, "instance", "instances")
        ));
    }
    because
}

/// Says that the disk of the data directory has no room left. Nothing starts on a node that cannot write it down.
fn describe_full_disk(usage: &NodeUsage) -> Option<String> {
    let free = MemoryMib(usage.disk_total.0.saturating_sub(usage.disk_used.0));
    let full = usage.disk_total.0 > 0 && free.0 < 256.min(usage.disk_total.0 / 50);
    full.then(|| {
        format!(
            "its disk is full: {free} of {} are free where its data_dir lies, so nothing may start there; make room",
            usage.disk_total
        )
    })
}

/// What its loss means for what it holds.
fn next_node_step(
    sight: &ViewContext<'_>,
    id: &NodeId,
    record: &NodeRecord,
    state: NodeState,
) -> Option<NextStepView> {
    let held = sight.granted_to(id).claims as usize;
    let step = |what: String, when_ms: Option<u64>, condition: Option<String>| {
        Some(NextStepView { what, when_ms, condition })
    };
    match state {
        NodeState::Suspect => {
            let left = match sight.node_verdict(id) {
                Some(NodeVerdict::Suspect { lost_in, .. }) => Some(lost_in.0),
                Some(NodeVerdict::Alive | NodeVerdict::Lost { .. }) | None => None,
            };
            step(
                format!("{id} is committed lost; instances that are not exclusive start elsewhere"),
                left,
                Some("it stays silent".to_owned()),
            )
        }
        NodeState::Lost if held > 0 => step(
            format!("{} for proof that {id} is off", format_count(held, "instance waits", "instances wait")),
            None,
            Some(format!("{id} does not come back")),
        ),
        NodeState::Lost | NodeState::Fenced => {
            step(format!("{id} is let back in"), None, Some("it answers again".to_owned()))
        }
        NodeState::Alive if record.leaving => {
            step(format!("{id} is forgotten"), None, Some("it holds nothing any more".to_owned()))
        }
        NodeState::Alive => None,
    }
}
