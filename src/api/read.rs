//! Linearizable and local reads, and the conversion of view rows to protobuf messages.

use std::sync::Arc;
use std::time::Duration;

use quorate_host::ports::Caller;
use quorate_model::ids::{Revision, SlotId};
use quorate_proto as proto;
use quorate_proto::error::ApiError;
use quorate_state::State;
use quorate_state::plan_report::{DisplacedInstance, Preview};
use quorate_view::{
    ClusterView, EvidenceView, Explanation, FenceTerms, InstanceView, NodeView, OperationView, ServiceView,
};
use serde::Serialize;

use crate::ports::{InstanceLogPart, NodeApi};
use crate::selection::{ViewPage, select_rows};

/// How long a read waits for its quorum round and for the view to catch up with it.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the view and its origin. Callers with the viewer role get the view without secrets.
pub(super) async fn load_view(
    node_api: &dyn NodeApi,
    local: bool,
) -> Result<(Arc<ClusterView>, proto::Origin), ApiError> {
    let (view, origin) = load_unmasked_view(node_api, local).await?;
    Ok((if Caller::is_viewer() { Arc::new(view.without_secrets()) } else { view }, origin))
}

/// Like [`load_view`], but with only the selected rows.
pub(super) async fn load_selection(
    node_api: &dyn NodeApi,
    local: bool,
    selection: &proto::ViewSelection,
) -> Result<(ViewPage, proto::Origin), ApiError> {
    // A status has no tables or all of them. Lists of rows are polled, and must not wait for decisions.
    let is_status =
        selection.tables.is_empty() || proto::ViewTable::ALL.iter().all(|table| selection.has_table(*table));
    let (view, origin) = if is_status {
        load_view_with_decisions(node_api, local).await?
    } else {
        load_unmasked_view(node_api, local).await?
    };
    let mut page = select_rows(&view, selection).await?;
    if Caller::is_viewer() {
        page.view = page.view.without_secrets();
    }
    Ok((page, origin))
}

/// Returns the view with its secrets, whoever asks, because masking copies every service. Use it only for answers that
/// contain no row of a service or a job.
pub(super) async fn load_unmasked_view(
    node_api: &dyn NodeApi,
    local: bool,
) -> Result<(Arc<ClusterView>, proto::Origin), ApiError> {
    let revision = prepare_read(node_api, local).await?;
    wait_for_view(node_api, local, revision).await
}

/// Like [`load_unmasked_view`], but waits briefly for the decisions to be brought up to date.
pub(super) async fn load_view_with_decisions(
    node_api: &dyn NodeApi,
    local: bool,
) -> Result<(Arc<ClusterView>, proto::Origin), ApiError> {
    let revision = prepare_read(node_api, local).await?;
    node_api.refresh_decisions().await;
    wait_for_view(node_api, local, revision).await
}

/// Fetches the reports that a view needs, and returns the revision that it has to reach.
async fn prepare_read(node_api: &dyn NodeApi, local: bool) -> Result<Revision, ApiError> {
    node_api.refresh_reports().await;
    Ok(if local {
        node_api.applied_revision()
    } else {
        node_api.read_linearizable(READ_TIMEOUT).await?.revision
    })
}

async fn wait_for_view(
    node_api: &dyn NodeApi,
    local: bool,
    revision: Revision,
) -> Result<(Arc<ClusterView>, proto::Origin), ApiError> {
    // Only now, because the read may have waited for an election, and a view from before it shows no quorum.
    let mut views = node_api.watch_views();
    let caught_up = tokio::time::timeout(READ_TIMEOUT, views.wait_for(|view| view.revision >= revision));
    let view = match caught_up.await {
        Ok(Ok(view)) => view.clone(),
        Ok(Err(_)) => return Err(crate::ports::SubmitError::Stopping.into()),
        Err(_) => {
            return Err(ApiError::failed(
                format!("the view of {} did not reach revision {revision} in time", node_api.node_id()),
                "the node is overloaded; try again, or read locally",
            ));
        }
    };
    let origin = answer_origin(node_api, local, view.revision.0);
    Ok((view, origin))
}

pub(super) async fn load_state(node_api: &dyn NodeApi, local: bool) -> Result<Arc<State>, ApiError> {
    Ok(if local { node_api.applied_state() } else { node_api.read_linearizable(READ_TIMEOUT).await? })
}

/// Describes the origin of a response: its revision, whether it is linearizable or local, and its age.
pub(super) fn answer_origin(node_api: &dyn NodeApi, local: bool, revision: u64) -> proto::Origin {
    let (source, age_ms) = if local {
        (proto::Source::Local, node_api.staleness_ms())
    } else {
        (proto::Source::Linearizable, 0)
    };
    proto::Origin { revision, source: source.into(), age_ms }
}

/// Serializes a row as `-o json` prints it.
pub(super) fn to_json<T: Serialize>(row: &T) -> String {
    serde_json::to_string(row).unwrap_or_default()
}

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

fn executor_to_proto(fact: &quorate_view::ExecutorFact) -> proto::Executor {
    let (unavailable, remedy) =
        fact.unavailable.as_ref().map(|it| (it.why.clone(), it.remedy.clone())).unwrap_or_default();
    proto::Executor {
        kind: fact.kind.to_string(),
        version: fact.version.clone(),
        capabilities: quorate_formats::report::list_capabilities(fact),
        unavailable,
        remedy,
    }
}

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
        verdict: service.verdict.word.to_string(),
        sentence: service.verdict.sentence.clone(),
        nodes: service.nodes.iter().map(ToString::to_string).collect(),
        spec: service.spec.to_yaml(),
        json: to_json(service),
    }
}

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
                condition: step.condition.as_deref().unwrap_or_default().to_owned(),
            })
            .collect(),
        others: Vec::new(),
    }
}

fn evidence_to_proto(items: &[EvidenceView]) -> Vec<proto::EvidenceItem> {
    let item = |item: &EvidenceView| proto::EvidenceItem {
        kind: item.kind.to_string(),
        holds: item.holds,
        detail: item.detail.clone(),
        left_ms: item.left_ms,
    };
    items.iter().map(item).collect()
}

pub(super) fn fence_terms_to_proto(terms: FenceTerms) -> proto::FenceTerms {
    let FenceTerms { allowed, allowance, methods: by, because, evidence: items, undo, .. } = terms;
    proto::FenceTerms { allowed, allowance, by, because, evidence: evidence_to_proto(&items), undo }
}

/// Returns the name of an enum variant as it appears in JSON.
pub(super) fn enum_name<T: Serialize>(value: &T) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(word)) => word,
        _ => String::new(),
    }
}

/// Converts a preview to a plan. The caller adds the changes to services.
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
        steps,
        lowers_tolerance,
        ended_failovers,
        loses_quorum,
        notes,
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
        without_newest_data: Some(loses.without_newest_data),
        unforeseen: Some(loses.is_unforeseen),
    };
    let ahead = otherwise.iter().map(|forecast| proto::Foreseen {
        after_ms: forecast.after.map(|after| after.0),
        what: forecast.what.clone(),
        implied: Some(forecast.is_implied),
        concerns_fenced_node: Some(forecast.concerns_fenced_node),
    });
    let steps = steps.into_iter().map(|step| proto::PlanStep {
        kind: enum_name(&step.kind),
        slot: step.slot.as_ref().map(ToString::to_string).unwrap_or_default(),
        after_ms: step.after.0,
        text: step.text,
    });
    proto::PlanResponse {
        keeps_config: false,
        way_back: None,
        revision: revision.0,
        changes: Vec::new(),
        actions,
        waiting,
        ahead: ahead.collect(),
        otherwise: otherwise.iter().map(ToString::to_string).collect(),
        loses: loses.into_iter().map(loss).collect(),
        quorum: quorum.unwrap_or_default(),
        loses_quorum: Some(loses_quorum),
        fence: None,
        slots: slots.collect(),
        digest,
        worst_case_ms: worst_case.map(|time| time.0),
        tolerance: tolerance.unwrap_or_default(),
        meaning: Some(proto::PlanMeaning {
            steps: steps.collect(),
            lowers_tolerance,
            informing_notes: notes.clone(),
            ended_failovers: ended_failovers.iter().map(ToString::to_string).collect(),
        }),
        notes,
    }
}

pub(super) fn log_part_to_proto(slot: &SlotId, part: InstanceLogPart) -> proto::LogsResponse {
    let InstanceLogPart { node, start: offset, bytes: chunk, notes, .. } = part;
    let notes = notes.into_iter().map(|note| proto::LogNote {
        offset: note.offset,
        at_ms: note.at.0,
        start: note.start.map(|start| proto::RunStart {
            token: start.token.to_string(),
            restart: start.restart,
            after: start.after,
        }),
    });
    proto::LogsResponse {
        slot: slot.to_string(),
        node: node.to_string(),
        chunk,
        offset,
        notes: notes.collect(),
        access_of: String::new(),
    }
}
