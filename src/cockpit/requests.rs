//! The operator's requests in the cockpit, sent to whichever node is attached, and the answers. A write keeps its
//! request id over every retry, so that it happens once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::ids::{NodeId, Revision};
use quorate_core::plan_report::WITHOUT_NEWEST_DATA;
use quorate_core::view::{Outlook, OutlookQuery, PastView, Severity};
use quorate_tui::{
    CockpitRequest, DisplacedSlot, Feed, FenceForecast, ForecastLine, LogRequest, Msg, PlanPreview,
    PreviewLine,
};
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Code, Response, Status};

use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto::node_service_client::NodeServiceClient;
use crate::api::proto::service_service_client::ServiceServiceClient;
use crate::api::proto::view_service_client::ViewServiceClient;
use crate::api::proto::{
    self, DeployServiceRequest, FenceNodeRequest, PlanResponse, RequestId, TestFenceRequest, WriteOptions,
};
use crate::cockpit::node_channel::NodeChannel;
use crate::cockpit::view_stream::{AttachedNode, MAX_VIEW_BYTES};
use crate::cockpit::{DemoRequest, command_calls, desktop, log_stream};

/// How long an answer may take, over every retry.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// Each device may take its whole time limit, one after the other.
const FENCE_TEST_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Open log streams; the oldest is closed for a new one.
const MAX_LOG_STREAMS: usize = 16;

/// Sends the operator's requests.
pub(super) struct RequestSender {
    attached: Arc<AttachedNode>,
    feed: Feed,
    demo: Option<mpsc::Sender<DemoRequest>>,
    client: String,
    sequence: u64,
    logs: BTreeMap<u64, AbortHandle>,
    /// Of the logs that are not followed, only the newest is of interest.
    last_lines: Option<AbortHandle>,
}

impl RequestSender {
    pub(super) fn new(
        attached: Arc<AttachedNode>,
        feed: Feed,
        demo: Option<mpsc::Sender<DemoRequest>>,
    ) -> Self {
        let client = format!("cockpit-{:016x}", rand::random::<u64>());
        Self { attached, feed, demo, client, sequence: 0, logs: BTreeMap::new(), last_lines: None }
    }

    /// Begins a request; its answer goes to the feed.
    pub(super) fn begin_request(&mut self, out: CockpitRequest) {
        let (attached, feed) = (self.attached.clone(), self.feed.clone());
        match out {
            CockpitRequest::Submit { id, command, expected_revision, expected_plan } => {
                let options = self.next_write_options(expected_revision, expected_plan);
                tokio::spawn(async move {
                    let outcome = submit_command(&attached, &command, options).await;
                    feed.send(Msg::CommandResult { id, outcome: outcome.map_err(|error| error.to_string()) });
                });
            }
            CockpitRequest::PreviewPlan { id, spec } => {
                tokio::spawn(async move {
                    let outcome = preview_deploy(&attached, spec).await.map_err(|error| error.to_string());
                    feed.send(Msg::PlanPreview { id, outcome });
                });
            }
            CockpitRequest::PreviewCommands { id, commands } => {
                tokio::spawn(async move {
                    let request = command_calls::plan_request(&commands);
                    let plan = ask_node(&attached, ANSWER_TIMEOUT, |line| async move {
                        ServiceServiceClient::new(line).plan_changes(request).await
                    })
                    .await;
                    feed.send(Msg::PlanPreview {
                        id,
                        outcome: plan.map(plan_to_preview).map_err(|error| error.to_string()),
                    });
                });
            }
            CockpitRequest::Outlook(query) => {
                tokio::spawn(async move { feed.send(Msg::Outlook(fetch_outlook(&attached, &query).await)) });
            }
            CockpitRequest::Past { node, at, step } => {
                tokio::spawn(async move {
                    let past = fetch_past(&attached, &node, proto::GetPastRequest::new(at, step)).await;
                    feed.send(Msg::Past(past.map_err(|error| format!("no history of {node}: {error:#}"))));
                });
            }
            CockpitRequest::Copy(text) => desktop::copy_through_tmux(text, feed),
            CockpitRequest::Remember(memory) => desktop::save_memory(&memory),
            CockpitRequest::ForecastFence { id, node } => {
                tokio::spawn(async move {
                    let outcome = preview_fence(&attached, &node).await.map_err(|error| error.to_string());
                    feed.send(Msg::FenceForecast { id, outcome });
                });
            }
            CockpitRequest::TestFence { id, node } => {
                tokio::spawn(async move {
                    let outcome =
                        test_fence_devices(&attached, &node).await.map_err(|error| error.to_string());
                    feed.send(Msg::CommandResult { id, outcome });
                });
            }
            CockpitRequest::Logs(LogRequest::Open { stream, target: slot, tail, follow }) => {
                let task = tokio::spawn(log_stream::follow_logs(
                    attached,
                    feed,
                    log_stream::LogSelection { stream, slot, tail, follow },
                ));
                if follow {
                    self.logs.insert(stream, task.abort_handle());
                } else if let Some(before) = self.last_lines.replace(task.abort_handle()) {
                    before.abort();
                }
                while self.logs.len() > MAX_LOG_STREAMS
                    && let Some((_, oldest)) = self.logs.pop_first()
                {
                    oldest.abort();
                }
            }
            CockpitRequest::Logs(LogRequest::Close { stream }) => {
                if let Some(task) = self.logs.remove(&stream) {
                    task.abort();
                }
            }
            CockpitRequest::ControlDemoNode { id, action, node } => {
                let demo = self.demo.clone();
                tokio::spawn(async move {
                    let (answer, answered) = oneshot::channel();
                    let asked = match demo {
                        Some(demo) => demo.send((action, node.to_string(), answer)).await.is_ok(),
                        None => false,
                    };
                    let nobody = || {
                        Err("only the cockpit that started a demo steers its nodes; use `quorate demo ctl`"
                            .to_owned())
                    };
                    let outcome = if asked { answered.await.unwrap_or_else(|_| nobody()) } else { nobody() };
                    feed.send(Msg::CommandResult { id, outcome });
                });
            }
            // These end the cockpit, which draws on its own terminal; and nothing is simulated here.
            CockpitRequest::ControlSimulation(_)
            | CockpitRequest::Repaint
            | CockpitRequest::Leave
            | CockpitRequest::StopNode => {}
        }
    }

    fn next_write_options(&mut self, expected: Option<Revision>, expected_plan: String) -> WriteOptions {
        self.sequence += 1;
        let operator = std::env::var("USER").or_else(|_| std::env::var("LOGNAME"));
        WriteOptions {
            request: Some(RequestId { client: self.client.clone(), sequence: self.sequence, settled: 0 }),
            operator: operator.unwrap_or_else(|_| "root".to_owned()),
            from: format!("cockpit@{}", rustix::system::uname().nodename().to_string_lossy()),
            expected_revision: expected.map_or(0, |revision| revision.0),
            expected_plan,
        }
    }
}

/// May a retry succeed, through another node or a moment later?
fn can_retry(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::Unreachable | ErrorCode::Unknown)
}

async fn submit_command(
    attached: &AttachedNode,
    command: &Command,
    options: WriteOptions,
) -> Result<String, ApiError> {
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let mut last = ApiError::new(ErrorCode::Unreachable, "no node answers", "it was not sent; try again");
    while let Ok(Some(line)) = timeout_at(deadline, attached.wait_for_channel()).await {
        match timeout_at(deadline, command_calls::call_api(line, command, options.clone())).await {
            Ok(Ok(answer)) => return Ok(if answer.changed { "" } else { "it was so already" }.to_owned()),
            Ok(Err(status)) => last = ApiError::from_status(&status),
            Err(_) => {
                let remedy = "look at the events before asking again";
                last = ApiError::new(ErrorCode::Unknown, "no answer came", remedy);
            }
        }
        if !can_retry(last.code) {
            break;
        }
        sleep(RETRY_INTERVAL).await;
    }
    Err(last)
}

/// Makes one call that changes nothing.
async fn ask_node<T, F: Future<Output = Result<Response<T>, Status>>>(
    attached: &AttachedNode,
    within: Duration,
    call: impl FnOnce(NodeChannel) -> F,
) -> Result<T, ApiError> {
    match timeout(within, async { Some(call(attached.wait_for_channel().await?).await) }).await {
        Ok(Some(Ok(answer))) => Ok(answer.into_inner()),
        Ok(Some(Err(status))) if status.code() == Code::Unimplemented => {
            Err(ApiError::new(ErrorCode::Failed, "the node runs an older release", ""))
        }
        Ok(Some(Err(status))) => Err(ApiError::from_status(&status)),
        Ok(None) | Err(_) => Err(ApiError::new(ErrorCode::Unreachable, "no node answers", "")),
    }
}

async fn fetch_outlook(attached: &AttachedNode, query: &OutlookQuery) -> Result<Arc<Outlook>, String> {
    let request = proto::GetOutlookRequest {
        nodes: query.nodes.iter().map(ToString::to_string).collect(),
        services: query.services.iter().map(ToString::to_string).collect(),
        slots: query.slots.iter().map(ToString::to_string).collect(),
    };
    let call = |line| async move {
        ViewServiceClient::new(line).max_decoding_message_size(MAX_VIEW_BYTES).get_outlook(request).await
    };
    let answer = ask_node(attached, ANSWER_TIMEOUT, call).await.map_err(|error| error.to_string())?;
    serde_json::from_slice(&answer.json).map_err(|error| error.to_string())
}

async fn fetch_past(
    attached: &AttachedNode,
    node: &NodeId,
    request: proto::GetPastRequest,
) -> anyhow::Result<PastView> {
    // A recorded view comes whole.
    let mut client = ViewServiceClient::new(attached.connect_to(node).await?)
        .max_decoding_message_size(16 * MAX_VIEW_BYTES);
    let answer =
        ask_node(attached, ANSWER_TIMEOUT, |_| async move { client.get_past(request).await }).await?;
    Ok(serde_json::from_slice(&answer.json)?)
}

async fn preview_deploy(attached: &AttachedNode, spec: String) -> Result<PlanPreview, ApiError> {
    let request = DeployServiceRequest { spec, ..DeployServiceRequest::default() };
    ask_node(attached, ANSWER_TIMEOUT, |line| async move {
        ServiceServiceClient::new(line).plan_service(request).await
    })
    .await
    .map(plan_to_preview)
}

/// What fencing a node would lead to, as the planner says.
async fn preview_fence(attached: &AttachedNode, node: &NodeId) -> Result<FenceForecast, ApiError> {
    let request =
        FenceNodeRequest { node: node.to_string(), reason: "it is asked for".into(), options: None };
    let plan = ask_node(attached, ANSWER_TIMEOUT, |line| async move {
        NodeServiceClient::new(line).plan_fence(request).await
    })
    .await?;
    let loss = |loss: proto::Loss| DisplacedSlot {
        slot: loss.slot,
        priority: loss.priority,
        exclusive: loss.exclusive,
        local_state: loss.state,
        new_node: (!loss.to.is_empty()).then_some(loss.to),
        because: loss.because,
    };
    Ok(FenceForecast {
        revision: Revision(plan.revision),
        displaced: plan.loses.into_iter().map(loss).collect(),
        actions: plan.actions,
        waiting: plan.waiting,
        if_not_fenced: plan
            .ahead
            .into_iter()
            .map(|line| ForecastLine { after_ms: line.after_ms, what: line.what })
            .collect(),
        quorum: plan.quorum,
    })
}

/// Asks the fence devices of a node for its power state, and gives their answers in one line.
async fn test_fence_devices(attached: &AttachedNode, node: &NodeId) -> Result<String, ApiError> {
    let request = TestFenceRequest { node: node.to_string() };
    let answer = ask_node(attached, FENCE_TEST_TIMEOUT, |line| async move {
        NodeServiceClient::new(line).test_fence(request).await
    })
    .await?;
    let said = answer.tests.iter().map(|test| match test.error.as_str() {
        "" => format!("{}: power is {}", test.method, test.power),
        error => format!("{}: FAILED: {error}", test.method),
    });
    Ok(format!("by {}: {}", answer.by, said.collect::<Vec<_>>().join("; ")))
}

/// A plan as editor and dialogs show it: first what would wait, then what follows. A move is one line, not three.
fn plan_to_preview(plan: PlanResponse) -> PlanPreview {
    let moved: Vec<&str> =
        plan.actions.iter().filter_map(|text| Some(text.split_once(" moves from ")?.0)).collect();
    let is_step_of_move = |text: &str| {
        [" stops on ", " starts on "]
            .iter()
            .any(|step| text.split_once(step).is_some_and(|(slot, _)| moved.contains(&slot)))
    };
    let waiting = plan.waiting.iter().chain(&plan.notes).map(|text| (Severity::Warning, text));
    let actions = plan.actions.iter().filter(|text| !is_step_of_move(text) && !text.ends_with(" is done"));
    let warnings = [" fails: ", " is undone: ", " is put aside", " leaves its data", " gives up the data"];
    let actions = actions.map(|text| {
        (
            if text.contains(WITHOUT_NEWEST_DATA) {
                Severity::Critical
            } else if warnings.iter().any(|words| text.contains(words)) {
                Severity::Warning
            } else {
                Severity::Ok
            },
            text,
        )
    });
    let level = if plan.tolerance.contains("must not") { Severity::Warning } else { Severity::Ok };
    let tolerance = (!plan.tolerance.is_empty()).then_some((level, &plan.tolerance));
    let worst_case = plan.describe_worst_case();
    let lines = waiting
        .chain(tolerance)
        .chain(actions)
        .chain(worst_case.iter().map(|text| (Severity::Ok, text)))
        .map(|(level, text)| PreviewLine { level, text: text.clone() });
    PlanPreview { revision: Revision(plan.revision), lines: lines.collect(), digest: plan.digest.clone() }
}
