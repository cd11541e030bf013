//! Builds the rows of nodes, each with the reasons for its state and what happens next.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_formats::facts::describe_unarmed;
use quorate_formats::rewording::reword_event;
use quorate_formats::sentences::describe_declared_loss;
use quorate_formats::verdicts::write_sound_node;
use quorate_model::fencing::FenceMethod;
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::observation::{NodeUsage, NodeVerdict};
use quorate_model::units::{MemoryMib, Millis};
use quorate_state::plan_report::{Choice, ChoiceOutcome, Comeback, DownCause};
use quorate_state::{Act, Advice, InventoryStatus, NodeProof, NodeRecord, NodeStanding, advise};

use crate::context::ViewContext;
use crate::model::cluster::{Explanation, NextStepView, NodeResources, NodeState, NodeView, QuorumStatus};
use crate::model::shutdowns::ShutdownView;
use crate::nodes::drains;
use crate::nodes::fencing;
use crate::nodes::shutdowns::{explain_shut_down, find_shutdown};
use crate::nodes::without_quorum;
use crate::nodes::work;
use crate::shown_decisions::find_wait_for_node;
use crate::trouble::problem::Problem;
use crate::wording::messages;
use crate::wording::messages::await_return;
use crate::wording::phrases::{MAX_NAMED, format_count, operator_name};

pub(crate) fn node_view(
    ctx: &ViewContext<'_>,
    id: &NodeId,
    record: &NodeRecord,
    quorum_status: &QuorumStatus,
) -> NodeView {
    let heard = ctx.last_report(id);
    let report = heard.map(|heard| &heard.report);
    let state = node_state(ctx, id, record);
    let granted = ctx.granted_to(id);
    let leader = quorum_status.leader.as_ref() == Some(id);
    let deleted_data = ctx.input.observed.deleted_data.get(id);
    let drain_notes = if record.cordoned { drains::list_drain_notes(ctx, id) } else { Vec::new() };
    let mut why = explain_node(ctx, id, record, state);
    why.because.extend(drain_notes.iter().cloned());
    why.because.extend(crate::trouble::host_alerts::list_past_reverts(ctx, Some(id)));
    why.because.extend(ctx.describe_emulation(id));
    let disk = ctx.input.observed.disks.get(id);
    if let Some(trouble) = disk {
        crate::nodes::disks::add_to_explanation(&mut why, id, trouble);
    }
    let problems = crate::trouble::host_alerts::list_host_problems(ctx, id, record);
    why.because.splice(..0, problems.iter().map(Problem::describe));
    NodeView {
        name: id.clone(),
        raft_id: record.raft_id,
        pid: report.map(|report| report.pid).filter(|_| !record.facts.is_cell()),
        guard_pid: report.map(|report| report.guard.pid).filter(|pid| *pid > 0),
        twin_pid: report.map(|report| report.guard.twin_pid).filter(|pid| *pid > 0),
        armed: record.facts.armed,
        unarmed: record.facts.unarmed.as_ref().map(describe_unarmed),
        lease_epoch: record.lease_epoch,
        boot_id: record.boot.clone(),
        state,
        isolated: is_isolated(ctx, id),
        voter: ctx.input.observed.raft.voters.contains(&record.raft_id),
        witness: record.witness,
        agent: record.facts.is_agent,
        cell: record.facts.is_cell(),
        leader,
        weight: record.weight,
        // The leader knows this age itself; followers take it from the leader's report.
        quorum_ack_age_ms: ctx.input.observed.raft.quorum_ack_age.filter(|_| leader).map(|age| age.0),
        lease_left_ms: lease_left(ctx, id, record).0,
        schedulable: is_schedulable(record) && state == NodeState::Alive && !is_isolated(ctx, id),
        has_receivers: record.facts.has_receivers,
        refuses_exec: record.facts.refuses_exec && ctx.state.exec_role.is_none(),
        parent_trouble: if leader { record.facts.parent_trouble.clone() } else { None },
        disk: disk.cloned(),
        file_systems: report
            .filter(|_| !record.is_lost())
            .map(|report| report.room.disks.clone())
            .unwrap_or_default(),
        host_alerts: problems.iter().map(Problem::to_host_alert).collect(),
        problems,
        plugins: record.facts.plugins.clone(),
        leaving: record.leaving,
        drained: record.cordoned && granted.claims == 0 && drains::is_drained(ctx.state, id),
        drain_notes,
        shutdown: find_shutdown(ctx, id),
        endpoints: BTreeMap::from([
            ("grpc".to_owned(), record.facts.api_address.clone()),
            ("http".to_owned(), record.facts.http_address.clone()),
        ]),
        segments: record.facts.endpoints.clone(),
        executors: report.map_or(&record.facts.executors, |report| &report.executors).clone(),
        resources: NodeResources {
            capacity: record.facts.capacity,
            reserved: granted.reserved,
            usage: report.map_or_else(NodeUsage::default, |report| report.usage),
        },
        heard_ms: ctx.time_since_heard(id).map(|age| age.0),
        instances: granted.claims,
        labels: record.facts.labels.clone(),
        fence_methods: record.facts.fencing.iter().map(|level| describe_level(level)).collect(),
        fencing: fencing::fencing_view(ctx, id, record),
        release: record.facts.release.clone(),
        keeps_deleted_ms: deleted_data.map(|data| data.keep_for.0),
        deleted_data: deleted_data.map(|data| data.folders.clone()).unwrap_or_default(),
        observed: ctx.is_seen(id),
        why: Arc::new(why),
    }
}

fn is_schedulable(record: &NodeRecord) -> bool {
    !record.cordoned && !record.witness && !record.leaving && record.shutdown_phase().is_none()
}

/// Returns a node's state. State takes precedence: a node that only the detector calls lost is shown as suspect.
fn node_state(ctx: &ViewContext<'_>, id: &NodeId, record: &NodeRecord) -> NodeState {
    match (&record.standing, ctx.node_verdict(id)) {
        (NodeStanding::Lost { proof: Some(_), .. }, _) => NodeState::Fenced,
        (NodeStanding::Lost { proof: None, .. }, _) => NodeState::Lost,
        (NodeStanding::Alive, _) if is_stranded(ctx, id) => NodeState::Alive,
        (NodeStanding::Alive, Some(NodeVerdict::Suspect { .. } | NodeVerdict::Lost { .. })) => {
            NodeState::Suspect
        }
        (NodeStanding::Alive, Some(NodeVerdict::Alive) | None) => NodeState::Alive,
    }
}

/// True if another node answers probes on a side without a quorum. Its heartbeats fail for lack of a leader, which is
/// no reason to suspect the node.
fn is_stranded(ctx: &ViewContext<'_>, id: &NodeId) -> bool {
    !ctx.can_decide() && id != ctx.me() && ctx.is_probe_answered(id)
}

fn is_isolated(ctx: &ViewContext<'_>, id: &NodeId) -> bool {
    if id == ctx.me() {
        return ctx.input.lease.is_none_or(|lease| !lease.is_live(ctx.input.observed.now));
    }
    (is_stranded(ctx, id) && without_quorum::has_lease_ended(ctx, id))
        || ctx.last_report(id).is_some_and(|heard| heard.report.wants_rejoin)
}

/// Returns a lease's remaining time: exact for this node, and from the last answered heartbeat for other nodes.
fn lease_left(ctx: &ViewContext<'_>, id: &NodeId, record: &NodeRecord) -> Millis {
    let now = ctx.input.observed.now;
    if id == ctx.me() {
        return ctx.input.lease.map_or(Millis(0), |lease| lease.time_left(now));
    }
    let answered = ctx.last_report(id).filter(|_| !record.is_lost()).and_then(|heard| heard.answered_at);
    answered.map_or(Millis(0), |answered| now.duration_until(answered + record.held.lease))
}

fn describe_level(level: &[FenceMethod]) -> String {
    level.iter().map(FenceMethod::describe).collect::<Vec<_>>().join(" and ")
}

fn explain_node(ctx: &ViewContext<'_>, id: &NodeId, record: &NodeRecord, state: NodeState) -> Explanation {
    let waiting = fencing::list_node_waits(ctx, id);
    let mut because = list_reasons(ctx, id, record, state);
    // Without a quorum, the last leader's suspicions lead to nothing.
    if !is_stranded(ctx, id) {
        because.extend(waiting.iter().map(|waiting| waiting.cause.to_string()));
    }
    because.extend(record.facts.plugins.values().filter_map(|plugin| plugin.trouble.clone()));
    let mut next = messages::next_steps(ctx, &waiting);
    if ctx.quorum_advice.is_none() {
        let foreseen =
            find_wait_for_node(ctx, id).filter(|_| state == NodeState::Lost && !is_off_beside_clone(ctx, id));
        match foreseen.map(|wait| list_steps_of_waiting(ctx, id, wait)).filter(|steps| !steps.is_empty()) {
            Some(steps) => next.extend(steps),
            None => next.extend(next_node_step(ctx, id, record, state)),
        }
    }
    Explanation {
        subject: format!("node {id}"),
        verdict: describe_node(ctx, id, record, state),
        because,
        evidence: crate::nodes::evidence::node_evidence(ctx, id),
        next,
    }
}

/// Says how a lost node was settled. An operator's word is not a proof, and is never worded as one.
pub(crate) fn describe_proof(id: &NodeId, proof: &NodeProof) -> String {
    match proof {
        NodeProof::Fenced { .. } => format!("{id} is fenced"),
        NodeProof::Attested { by, .. } => format!("{id} was declared dead by {}", operator_name(by)),
    }
}

pub(crate) fn describe_node(
    ctx: &ViewContext<'_>,
    id: &NodeId,
    record: &NodeRecord,
    state: NodeState,
) -> String {
    if let Some(shutdown) = find_shutdown(ctx, id).filter(|_| state != NodeState::Suspect) {
        return shutdown.describe(id);
    }
    let silent = ctx
        .time_since_heard(id)
        .map(|age| format!(", silent for {}", age.format_rounded()))
        .unwrap_or_default();
    match (state, &record.standing) {
        (NodeState::Fenced, NodeStanding::Lost { proof: Some(proof), .. }) => describe_proof(id, proof),
        (_, _) if record.inventory == InventoryStatus::Taken => {
            format!(
                "{id} reported what it runs; it will rejoin once it has stopped the instances that were reassigned"
            )
        }
        (_, _) if record.inventory == InventoryStatus::Unheard => {
            format!("{id} has not been heard since the cluster was recovered: what runs there is not known")
        }
        (_, NodeStanding::Lost { at, .. }) => {
            format!("{id} has been lost for {}", ctx.wall_age(*at).format_rounded())
        }
        (_, NodeStanding::Alive) if is_stranded(ctx, id) && is_isolated(ctx, id) => {
            format!("{id} is reachable, but has no lease")
        }
        (_, NodeStanding::Alive) if is_stranded(ctx, id) => {
            format!("{id} is reachable, but cannot renew its lease")
        }
        (NodeState::Suspect, NodeStanding::Alive) if ctx.find_silent_leader() == Some(id) => {
            format!("{id} is the leader, and {} has lost contact with it", ctx.me())
        }
        (NodeState::Suspect, NodeStanding::Alive) if ctx.is_probe_answered(id) => {
            format!("{id} is suspect: it answers probes, but its heartbeats are failing")
        }
        (NodeState::Suspect, NodeStanding::Alive) => format!("{id} is suspect{silent}"),
        (_, NodeStanding::Alive) if !ctx.is_seen(id) => {
            format!("{id} was alive when last heard from{silent}")
        }
        (_, NodeStanding::Alive) if is_isolated(ctx, id) && id == ctx.me() => {
            format!("{id}, this node, holds no lease: it starts nothing until it has rejoined")
        }
        (_, NodeStanding::Alive) if is_isolated(ctx, id) => {
            format!("{id} is heard, but holds no lease: it starts nothing until it has rejoined")
        }
        (_, NodeStanding::Alive) if record.leaving => format!("{id} is alive and leaving for good"),
        (_, NodeStanding::Alive) if record.cordoned => format!("{id} is alive and cordoned"),
        (_, NodeStanding::Alive) => write_sound_node(id),
    }
}

fn list_reasons(ctx: &ViewContext<'_>, id: &NodeId, record: &NodeRecord, state: NodeState) -> Vec<String> {
    let mut because = match (&record.standing, ctx.node_verdict(id)) {
        _ if ctx.state.has_shut_down(id) => explain_shut_down(ctx, id, record).into_iter().collect(),
        // These reasons were stored when the node was declared lost, so their durations are not current.
        (NodeStanding::Lost { because, .. }, _) if because.is_empty() => Vec::new(),
        (NodeStanding::Lost { because, .. }, _) => {
            vec![describe_declared_loss(id, &reword_event(&because.join("; ")))]
        }
        (NodeStanding::Alive, _) if is_stranded(ctx, id) => {
            vec![format!("{id} answers probes, but only a leader with a quorum can renew a lease")]
        }
        (NodeStanding::Alive, Some(NodeVerdict::Suspect { because, .. } | NodeVerdict::Lost { because })) => {
            because.clone()
        }
        (NodeStanding::Alive, Some(NodeVerdict::Alive) | None) => Vec::new(),
    };
    because.extend(record.proof().map(|proof| match proof {
        NodeProof::Fenced { operation, .. } => format!("operation {operation} powered {id} off"),
        NodeProof::Attested { by, reason, .. } => format!("{by} attested it: {reason}"),
    }));
    if ctx.state.is_rejoin_in_doubt(id) {
        because.insert(0, format!("the recovery left it behind: {}", Advice::for_cloned_left_behind(id)));
    } else if ctx.state.awaits_rejoin(id) {
        because.insert(0, format!("the recovery left it behind: {}", Advice::for_left_behind(id)));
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
    } else if record.facts.is_agent {
        because.push("it is an agent: it has no log and no vote".to_owned());
    }
    because.extend(work::describe_running_drain(ctx, id));
    if !record.witness && !record.facts.armed {
        if !ctx.state.are_deadlines_lifted(id) && !record.facts.is_cell() {
            because.push(
                "its guard cannot guarantee to stop its instances, so its silence proves nothing".to_owned(),
            );
        }
        let unarmed = record.facts.unarmed.as_ref().map(describe_unarmed);
        because.extend(unarmed.map(|words| format!("{}; {}", words.why, words.remedy)));
    }
    because.extend(fencing::explain_unusable_methods(ctx, id, record));
    if !ctx.input.observed.disks.contains_key(id) {
        because.extend(ctx.last_report(id).and_then(|heard| describe_full_disk(&heard.report.usage)));
    }
    if state == NodeState::Alive && ctx.is_seen(id) {
        because.push(format!(
            "it is heard, and runs {}",
            format_count(ctx.granted_to(id).claims as usize, "instance", "instances")
        ));
    }
    because
}

/// Reports the full data disk of a node whose release does not report disk problems itself.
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

/// Says what becomes of the worst affected instances of a lost node if nobody acts.
fn list_steps_of_waiting(ctx: &ViewContext<'_>, id: &NodeId, wait: &Choice) -> Vec<NextStepView> {
    let step = |outcome: &ChoiceOutcome| {
        let slot: SlotId = outcome.slot.parse().ok()?;
        let name = &slot.service;
        let has_primary = ctx.state.primaries.contains_key(name);
        let (what, when_ms, condition) = match &outcome.comeback {
            Comeback::Restarts { node, in_ms } => {
                let what = if has_primary {
                    format!("the member of {name} on {node} becomes the primary")
                } else {
                    format!("{slot} starts on {node}")
                };
                (what, Some(in_ms.0), format!("{id} stays silent").into())
            }
            Comeback::Down { until: DownCause::Proof } => {
                let what = if has_primary {
                    format!("{name} gets a new primary")
                } else {
                    format!("{slot} starts elsewhere")
                };
                (
                    what,
                    None,
                    advise!(
                        "{id} is fenced or attested dead",
                        fence = Act::Fence(id.clone()),
                        attest = Act::Attest(id.clone())
                    ),
                )
            }
            Comeback::Down { until: DownCause::Data } => (
                format!("{slot} starts with all its data"),
                None,
                await_return(id, ctx.state.awaits_rejoin(id), ctx.state.is_rejoin_in_doubt(id)),
            ),
            Comeback::Down { .. } => (
                format!("{slot} starts again"),
                None,
                await_return(id, ctx.state.awaits_rejoin(id), ctx.state.is_rejoin_in_doubt(id)),
            ),
            Comeback::Stays { .. } => return None,
        };
        Some(NextStepView { what, when_ms, condition: Some(condition) })
    };
    wait.outcomes.iter().filter_map(step).take(MAX_NAMED).collect()
}

/// Counts the instances on a node that cannot start elsewhere until it is proven that they have stopped.
fn count_needing_proof(ctx: &ViewContext<'_>, id: &NodeId) -> usize {
    let services = ctx.state.slots.claimed_by(id).filter_map(|slot| ctx.service_of(slot));
    services.filter(|service| service.exclusive || service.spec.standby_loss_limit().is_some()).count()
}

/// The next boot of a node that has shut down or was fenced is then refused as a possible clone, so it does not return by itself.
fn is_off_beside_clone(ctx: &ViewContext<'_>, id: &NodeId) -> bool {
    let is_proven_off = ctx.state.nodes.get(id).is_some_and(|record| record.proof().is_some());
    (ctx.state.has_shut_down(id) || (is_proven_off && !ctx.state.awaits_rejoin(id)))
        && ctx.state.doubts_reboots(id)
}

/// Returns the next step for a suspect, lost or leaving node.
fn next_node_step(
    ctx: &ViewContext<'_>,
    id: &NodeId,
    record: &NodeRecord,
    state: NodeState,
) -> Option<NextStepView> {
    let waiting_count = if state == NodeState::Lost { count_needing_proof(ctx, id) } else { 0 };
    let step = |what: String, when_ms: Option<u64>, condition: Option<String>| {
        Some(NextStepView { what, when_ms, condition: condition.map(Advice::from) })
    };
    match state {
        NodeState::Suspect => {
            let left = match ctx.node_verdict(id) {
                Some(NodeVerdict::Suspect { lost_in, .. }) => Some(lost_in.0),
                Some(NodeVerdict::Alive | NodeVerdict::Lost { .. }) | None => None,
            };
            step(
                format!(
                    "{id} will be declared lost, and instances that are not exclusive will start elsewhere"
                ),
                left,
                Some("it stays silent".to_owned()),
            )
        }
        NodeState::Lost if waiting_count > 0 => step(
            format!(
                "{} for proof that {id} is off",
                format_count(waiting_count, "instance waits", "instances wait")
            ),
            None,
            Some(format!("{id} does not come back")),
        ),
        NodeState::Lost | NodeState::Fenced if is_off_beside_clone(ctx, id) => {
            let condition = advise!(
                "only the right one of its two hosts runs, and you say so: {attest}",
                attest = Act::Attest(id.clone())
            );
            Some(NextStepView {
                what: format!("{id} takes work again"),
                when_ms: None,
                condition: Some(condition),
            })
        }
        NodeState::Lost if find_shutdown(ctx, id) == Some(ShutdownView::Complete) => {
            step(format!("{id} takes work again"), None, Some("its host has booted".to_owned()))
        }
        // A node cannot leave while nobody knows what runs on it.
        NodeState::Lost if ctx.state.awaits_rejoin(id) && !record.is_settled() => Some(NextStepView {
            what: format!("the recovery stops waiting for {id}"),
            when_ms: None,
            condition: Some(advise!(
                "it is powered off, and you say so: {attest}",
                attest = Act::Attest(id.clone())
            )),
        }),
        NodeState::Lost | NodeState::Fenced if ctx.state.awaits_rejoin(id) => Some(NextStepView {
            what: format!("{id} is forgotten"),
            when_ms: None,
            condition: Some(advise!(
                "it is gone for good, and you remove it: {leave}",
                leave = Act::Leave(id.clone())
            )),
        }),
        NodeState::Lost if ctx.state.doubts_reboots(id) => Some(NextStepView {
            what: format!("{id} rejoins"),
            when_ms: None,
            condition: Some(advise!(
                "it answers again without having rebooted, or if only the right one of its two hosts runs and you say \
                 so: {attest}",
                attest = Act::Attest(id.clone())
            )),
        }),
        NodeState::Lost | NodeState::Fenced => {
            step(format!("{id} rejoins"), None, Some("it answers again".to_owned()))
        }
        NodeState::Alive if record.leaving => {
            step(format!("{id} is forgotten"), None, Some("it has no instances left".to_owned()))
        }
        NodeState::Alive => None,
    }
}
