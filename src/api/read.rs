//! Reads: after a quorum round, or local with their age. Turns the view's rows into messages.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::plan_report::{DisplacedInstance, Preview};
use quorate_core::state::State;
use quorate_core::view::{
    ClusterView, EvidenceView, Explanation, FenceTerms, InstanceView, NodeView, OperationView, ServiceView,
};
use serde::Serialize;

use super::error::{ApiError, ErrorCode};
use super::proto;
use crate::ports::{Caller, NodeApi};

/// How long a read waits for its quorum round and for the view to catch up with it.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The view, and the origin of the answer.
pub(super) async fn load_view(
    port: &dyn NodeApi,
    local: bool,
) -> Result<(Arc<ClusterView>, proto::Origin), ApiError> {
    port.refresh_reports().await;
    let mut views = port.watch_views();
    let revision =
        if local { port.applied_revision() } else { port.read_linearizable(READ_TIMEOUT).await?.revision };
    let caught_up = tokio::time::timeout(READ_TIMEOUT, views.wait_for(|view| view.revision >= revision));
    let view = match caught_up.await {
        Ok(Ok(view)) => view.clone(),
        Ok(Err(_)) => return Err(crate::ports::SubmitError::Stopping.into()),
        Err(_) => {
            return Err(ApiError::new(
                ErrorCode::Failed,
                format!("the view of {} did not reach revision {revision} in time", port.node_id()),
                "the node is overloaded; try again, or read locally",
            ));
        }
    };
    let origin = answer_origin(port, local, view.revision.0);
    Ok((if Caller::is_viewer() { Arc::new(view.without_secrets()) } else { view }, origin))
}

pub(super) async fn load_state(port: &dyn NodeApi, local: bool) -> Result<Arc<State>, ApiError> {
    Ok(if local { port.applied_state() } else { port.read_linearizable(READ_TIMEOUT).await? })
}

/// The origin of an answer: which node gave it, at which revision.
pub(super) fn answer_origin(port: &dyn NodeApi, local: bool, revision: u64) -> proto::Origin {
    let (source, age_ms) =
        if local { (proto::Source::Local, port.staleness_ms()) } else { (proto::Source::Linearizable, 0) };
    proto::Origin { revision, source: source.into(), age_ms }
}

/// A row as `-o json` prints it.
pub(super) fn to_json<T: Serialize>(row: &T) -> String {
    serde_json::to_string(row).unwrap_or_default()
}

/// A node's row.
pub(super) fn node_to_proto(node: &NodeView) -> proto::Node {
    proto::Node {
        name: node.name.to_string(),
        raft_id: node.raft_id.0,
        pid: node.pid.unwrap_or_default(),
        guard_pid: node.guard_pid.unwrap_or_default(),
        lease_epoch: node.lease_epoch.0,
        boot_id: node.boot_id.to_string(),
        state: enum_name(&node.state),
        isolated: node.isolated,
        voter: node.voter,
        witness: node.witness,
        agent: node.agent,
        cell: node.cell,
        leader: node.leader,
        weight: node.weight,
        lease_left_ms: node.lease_left_ms,
        schedulable: node.schedulable,
        drained: node.drained,
        endpoints: node.endpoints.clone().into_iter().collect(),
        segments: node
            .segments
            .iter()
            .map(|endpoint| proto::Endpoint {
                segment: endpoint.segment.to_string(),
                host: endpoint.host.clone(),
                port: endpoint.port.into(),
            })
            .collect(),
        executors: node.executors.iter().map(executor_to_proto).collect(),
        labels: node.labels.clone().into_iter().collect(),
        cpu_capacity_millis: node.resources.capacity.cpu.0,
        memory_capacity_mib: node.resources.capacity.memory.0,
        cpu_reserved_millis: node.resources.reserved.cpu.0,
        memory_reserved_mib: node.resources.reserved.memory.0,
        instances: node.instances,
        json: to_json(node),
    }
}

fn executor_to_proto(fact: &quorate_core::observation::ExecutorFact) -> proto::Executor {
    let (unavailable, remedy) =
        fact.unavailable.as_ref().map(|it| (it.why.clone(), it.remedy.clone())).unwrap_or_default();
    proto::Executor {
        kind: fact.kind.to_string(),
        version: fact.version.clone(),
        capabilities: fact.capabilities.clone(),
        unavailable,
        remedy,
    }
}

/// A service's row.
pub(super) fn service_to_proto(service: &ServiceView) -> proto::Service {
    proto::Service {
        name: service.name.to_string(),
        executor: service.executor.to_string(),
        priority: service.priority.to_string(),
        exclusive: service.exclusive,
        wanted: service.replicas.wanted,
        running: service.replicas.running,
        healthy: service.replicas.healthy,
        version: service.version.0,
        verdict: service.verdict.word.clone(),
        sentence: service.verdict.sentence.clone(),
        nodes: service.nodes.iter().map(ToString::to_string).collect(),
        spec: service.spec.to_yaml(),
        json: to_json(service),
    }
}

/// An instance's row.
pub(super) fn instance_to_proto(instance: &InstanceView) -> proto::Instance {
    proto::Instance {
        slot: instance.slot.clone(),
        id: instance.id.clone().unwrap_or_default(),
        service: instance.service.to_string(),
        node: instance.node.as_ref().map(ToString::to_string).unwrap_or_default(),
        state: enum_name(&instance.state),
        health: enum_name(&instance.health),
        armed: instance.armed,
        token: instance.token.clone().unwrap_or_default(),
        pid: instance.pid.unwrap_or_default(),
        started_at_ms: instance.started_at.map(|at| at.0).unwrap_or_default(),
        restarts: instance.restarts,
        waiting: instance.waiting.iter().map(|waiting| waiting.reason.clone()).collect(),
        json: to_json(instance),
    }
}

/// An operation's row.
pub(super) fn operation_to_proto(operation: &OperationView) -> proto::Operation {
    proto::Operation {
        id: operation.id.0,
        kind: enum_name(&operation.kind),
        target: operation.target.clone(),
        phase: operation.phase.clone(),
        done: operation.done,
        total: operation.total,
        bytes: operation.bytes,
        result: operation.result.clone().unwrap_or_default(),
        json: to_json(operation),
    }
}

/// An answer to "why".
pub(super) fn explanation_to_proto(why: &Explanation) -> proto::WhyResponse {
    proto::WhyResponse {
        subject: why.subject.clone(),
        verdict: why.verdict.clone(),
        because: why.because.clone(),
        evidence: evidence_to_proto(&why.evidence),
        next: why
            .next
            .iter()
            .map(|step| proto::NextStep {
                what: step.what.clone(),
                when_ms: step.when_ms,
                condition: step.condition.clone().unwrap_or_default(),
            })
            .collect(),
        others: Vec::new(),
    }
}

fn evidence_to_proto(items: &[EvidenceView]) -> Vec<proto::EvidenceItem> {
    let item = |item: &EvidenceView| proto::EvidenceItem {
        kind: item.kind.clone(),
        holds: item.holds,
        detail: item.detail.clone(),
        left_ms: item.left_ms,
    };
    items.iter().map(item).collect()
}

/// The terms on which a node would be fenced.
pub(super) fn fence_terms_to_proto(terms: FenceTerms) -> proto::FenceTerms {
    let FenceTerms { allowed, allowance, methods: by, because, evidence: items, undo } = terms;
    proto::FenceTerms { allowed, allowance, by, because, evidence: evidence_to_proto(&items), undo }
}

/// An enum's name in JSON.
pub(super) fn enum_name<T: Serialize>(value: &T) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(word)) => word,
        _ => String::new(),
    }
}

/// What commands would lead to. The caller adds what would change in a service.
pub(super) fn plan_to_proto(preview: Preview) -> proto::PlanResponse {
    let Preview {
        revision,
        actions,
        waiting,
        otherwise,
        loses,
        quorum,
        slots,
        digest,
        worst_case,
        tolerance,
        rejected: _,
    } = preview;
    let slots = slots.into_iter().map(|change| proto::SlotChange {
        slot: change.slot.to_string(),
        from: change.from.iter().map(ToString::to_string).collect(),
        to: change.to.iter().map(ToString::to_string).collect(),
        copies_state: change.copies_state,
    });
    let loss = |loses: DisplacedInstance| proto::Loss {
        slot: loses.slot.to_string(),
        priority: loses.priority.to_string(),
        exclusive: loses.exclusive,
        state: loses.state,
        to: loses.to.map(|node| node.to_string()).unwrap_or_default(),
        because: loses.because,
    };
    let ahead = otherwise
        .iter()
        .map(|line| proto::Foreseen { after_ms: line.after.map(|after| after.0), what: line.what.clone() });
    proto::PlanResponse {
        revision: revision.0,
        changes: Vec::new(),
        actions,
        waiting,
        ahead: ahead.collect(),
        otherwise: otherwise.iter().map(ToString::to_string).collect(),
        loses: loses.into_iter().map(loss).collect(),
        quorum: quorum.unwrap_or_default(),
        fence: None,
        slots: slots.collect(),
        digest,
        worst_case_ms: worst_case.map(|time| time.0),
        tolerance: tolerance.unwrap_or_default(),
        notes: Vec::new(),
    }
}
