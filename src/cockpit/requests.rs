//! Sends the operator's requests to the attached node, and returns the answers to the cockpit. A write keeps its
//! request id across retries, so that it is applied at most once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::{NodeId, Revision};
use quorate_proto as proto;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::node_service_client::NodeServiceClient;
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::view_service_client::ViewServiceClient;
use quorate_proto::{DeployServiceRequest, FenceNodeRequest, RequestId, TestFenceRequest, WriteOptions};
use quorate_state::command::Command;
use quorate_trends::{TrendQuery, Trends};
use quorate_tui::{CockpitRequest, Feed, FenceForecast, LogRequest, Msg, Place, PlanPreview};
use quorate_view::incidents::IncidentList;
use quorate_view::{JsonAnswer, Outlook, OutlookQuery, PastView};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Response, Status};

use crate::incidents::collect_incidents;
use crate::node_channel::NodeChannel;
use crate::plan_preview::{plan_to_fence_forecast, plan_to_preview, plan_to_preview_with_changes};
use crate::releases::fetch_releases;
use crate::view_stream::{AttachedNode, MAX_VIEW_BYTES};
use crate::{DemoRequest, command_calls, command_line, desktop, log_pages, log_stream, places, programs};

/// The timeout for a request, including all retries.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// Longer, because the devices are tested in turn and each may use its whole timeout.
const FENCE_TEST_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of open log streams. A new one closes the oldest.
const MAX_LOG_STREAMS: usize = 16;

pub(super) struct RequestSender {
    attached: Arc<AttachedNode>,
    feed: Feed,
    demo: Option<mpsc::Sender<DemoRequest>>,
    client: String,
    sequence: u64,
    logs: BTreeMap<u64, AbortHandle>,
    /// The latest request for logs that are not followed. A new one cancels it.
    last_lines: Option<AbortHandle>,
    log_page: Option<AbortOnDropHandle<()>>,
    /// The reads whose answers carry no request id, and would be taken for those of another cluster.
    reads: JoinSet<()>,
}

impl RequestSender {
    pub(super) fn new(
        attached: Arc<AttachedNode>,
        feed: Feed,
        demo: Option<mpsc::Sender<DemoRequest>>,
    ) -> Self {
        let client = format!("cockpit-{:016x}", rand::random::<u64>());
        Self {
            attached,
            feed,
            demo,
            client,
            sequence: 0,
            logs: BTreeMap::new(),
            last_lines: None,
            log_page: None,
            reads: JoinSet::new(),
        }
    }

    /// Cancels the reads of this cluster. None of them answers after this returns.
    pub(super) async fn cancel_reads(&mut self) {
        self.reads.shutdown().await;
    }

    /// Starts a request. Its answer is sent to the feed.
    pub(super) fn begin_request(&mut self, request: CockpitRequest) {
        let attached = self.attached.clone();
        let feed = self.feed.clone();
        while self.reads.try_join_next().is_some() {}
        match request {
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
            CockpitRequest::Deploy(request) => {
                tokio::spawn(crate::deploys::answer_request(attached, feed, request));
            }
            CockpitRequest::PreviewCommands { id, commands } => {
                tokio::spawn(async move {
                    let request = command_calls::plan_request(&commands);
                    // The dialog of a single service names a version, and lists the changes itself.
                    let project = match &commands[..] {
                        [Command::RollBack { service, to: None }] => Some(service.as_str()),
                        _ => None,
                    };
                    let plan = ask_node(&attached, ANSWER_TIMEOUT, |channel| async move {
                        ServiceServiceClient::new(channel).plan_changes(request).await
                    })
                    .await;
                    feed.send(Msg::PlanPreview {
                        id,
                        outcome: plan
                            .map(|plan| plan_to_preview_with_changes(plan, project))
                            .map_err(|error| error.to_string()),
                    });
                });
            }
            CockpitRequest::Outlook(query) => {
                self.reads.spawn(async move {
                    feed.send(Msg::Outlook(fetch_outlook(&attached, &query).await));
                });
            }
            CockpitRequest::Trends { id, query } => {
                self.reads.spawn(async move {
                    let outcome = fetch_trends(&attached, &query).await.map_err(|error| error.to_string());
                    feed.send(Msg::Trends { id, outcome });
                });
            }
            CockpitRequest::Past { node, at, step } => {
                self.reads.spawn(async move {
                    let past = fetch_past(&attached, &node, crate::messages::past_request(at, step)).await;
                    feed.send(Msg::Past(past.map_err(|error| format!("no history of {node}: {error:#}"))));
                });
            }
            CockpitRequest::List(Place::Incidents) => {
                self.reads.spawn(async move {
                    feed.send(Msg::Incidents(fetch_incidents(attached).await));
                });
            }
            CockpitRequest::List(place) => {
                self.reads.spawn(async move {
                    let fetch =
                        |channel| async move { places::fetch_rows(channel, place).await.map(Response::new) };
                    let answer =
                        ask_node(&attached, ANSWER_TIMEOUT, fetch).await.map_err(|error| error.to_string());
                    let is_cut = answer.as_ref().is_ok_and(|(_, is_cut)| *is_cut);
                    feed.send(Msg::Listed { place, rows: answer.map(|(rows, _)| rows), is_cut });
                });
            }
            CockpitRequest::Run { id, program } => {
                tokio::spawn(async move {
                    let outcome = programs::collect_output(&attached, program)
                        .await
                        .map_err(|error| format!("{error:#}"));
                    feed.send(Msg::CommandResult { id, outcome });
                });
            }
            CockpitRequest::PreviewProgram { id, words, input } => {
                tokio::spawn(async move {
                    let project = words.get(1).filter(|_| words[0] == "rollback").cloned();
                    let plan = command_line::fetch_plan(&attached, words, input)
                        .await
                        .map_err(|error| format!("{error:#}"));
                    let outcome = plan.map(|plan| plan_to_preview_with_changes(plan, project.as_deref()));
                    feed.send(Msg::PlanPreview { id, outcome });
                });
            }
            CockpitRequest::LendTerminal(program) => {
                tokio::spawn(async move {
                    feed.send(Msg::TerminalReturned(
                        programs::run_on_terminal(&attached, program)
                            .await
                            .map_err(|error| format!("{error:#}")),
                    ));
                });
            }
            CockpitRequest::Attach(node) => {
                tokio::spawn(async move {
                    if let Err(error) = attached.attach_to(&node).await {
                        let remedy = "log in to its host and run `sudo quorate`";
                        feed.send(Msg::Warning(format!("cannot attach to {node}; {remedy} ({error})")));
                    }
                });
            }
            CockpitRequest::SaveFile { id, name, text } => {
                feed.send(Msg::CommandResult {
                    id,
                    outcome: programs::save_file(&name, &text).map_err(|error| format!("{error:#}")),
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
            CockpitRequest::Releases { id, query } => {
                self.reads.spawn(async move {
                    let local = attached.latest_view().is_some_and(|view| !view.standing.quorum);
                    let fetch = |channel| fetch_releases(channel, query, local);
                    let answer = ask_node(&attached, ANSWER_TIMEOUT, fetch).await;
                    feed.send(Msg::Releases { id, outcome: answer.map_err(|error| error.message) });
                });
            }
            CockpitRequest::TestFence { id, node } => {
                tokio::spawn(async move {
                    let outcome =
                        test_fence_devices(&attached, &node).await.map_err(|error| error.to_string());
                    feed.send(Msg::CommandResult { id, outcome });
                });
            }
            CockpitRequest::Logs(LogRequest::Open { stream, targets, requests_of, tail, follow }) => {
                let task = tokio::spawn(log_stream::follow_logs(
                    attached,
                    feed,
                    crate::log_origins::LogTargets { names: targets, requests_of },
                    log_stream::LogSelection { stream, tail, follow },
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
            CockpitRequest::Logs(LogRequest::ReadPage { id, query }) => {
                self.log_page = Some(AbortOnDropHandle::new(tokio::spawn(log_pages::send_page(
                    attached, *query, id, feed,
                ))));
            }
            CockpitRequest::Logs(LogRequest::CancelPage) => drop(self.log_page.take()),
            CockpitRequest::Logs(LogRequest::Close { stream }) => {
                if let Some(task) = self.logs.remove(&stream) {
                    task.abort();
                }
            }
            CockpitRequest::ControlDemoNode { id, action, node } => {
                let demo = self.demo.clone();
                tokio::spawn(async move {
                    let (answer, answered) = oneshot::channel();
                    let is_sent = match demo {
                        Some(demo) => demo.send((action, node.to_string(), answer)).await.is_ok(),
                        None => false,
                    };
                    let no_demo = || {
                        Err("only the cockpit that started a demo controls its nodes; use `quorate demo ctl`"
                            .to_owned())
                    };
                    let outcome =
                        if is_sent { answered.await.unwrap_or_else(|_| no_demo()) } else { no_demo() };
                    feed.send(Msg::CommandResult { id, outcome });
                });
            }
            // The cockpit handles repainting, suspending and exiting itself, and there is no simulation here.
            CockpitRequest::ControlSimulation(_)
            | CockpitRequest::SwitchCluster(_)
            | CockpitRequest::Repaint
            | CockpitRequest::Suspend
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

impl Drop for RequestSender {
    fn drop(&mut self) {
        self.logs.values().chain(&self.last_lines).for_each(AbortHandle::abort);
    }
}

/// True if a retry may succeed, later or through another node.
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
    while let Ok(Some(channel)) = timeout_at(deadline, attached.wait_for_channel()).await {
        match timeout_at(deadline, command_calls::call_api(channel, command, options.clone())).await {
            Ok(Ok(answer)) => return Ok(if answer.changed { "" } else { "no change was needed" }.to_owned()),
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

/// Makes one read-only call.
async fn ask_node<T, F: Future<Output = Result<Response<T>, Status>>>(
    attached: &AttachedNode,
    within: Duration,
    call: impl FnOnce(NodeChannel) -> F,
) -> Result<T, ApiError> {
    match timeout(within, async { Some(call(attached.wait_for_channel().await?).await) }).await {
        Ok(Some(Ok(answer))) => Ok(answer.into_inner()),
        Ok(Some(Err(status))) if status.code() == Code::Unimplemented => {
            Err(ApiError::failed("the node runs an older release", ""))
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
        zones: query.zones.clone(),
    };
    let call = |channel| async move {
        ViewServiceClient::new(channel).max_decoding_message_size(MAX_VIEW_BYTES).get_outlook(request).await
    };
    let answer = ask_node(attached, ANSWER_TIMEOUT, call).await.map_err(|error| error.to_string())?;
    let (outlook, _unknown) = Outlook::from_json(&answer.json).map_err(|error| error.to_string())?;
    Ok(Arc::new(outlook))
}

async fn fetch_trends(attached: &AttachedNode, query: &TrendQuery) -> Result<Arc<Trends>, ApiError> {
    let request = crate::messages::trends_request(query);
    let call = |channel| async move {
        ViewServiceClient::new(channel).max_decoding_message_size(MAX_VIEW_BYTES).get_trends(request).await
    };
    let answer = ask_node(attached, ANSWER_TIMEOUT, call).await?;
    crate::messages::parse_trends(&answer.json).map(Arc::new)
}

async fn fetch_incidents(attached: Arc<AttachedNode>) -> Result<Arc<IncidentList>, String> {
    let view = attached.latest_view().ok_or("no node answers")?;
    let connect = move |node: NodeId| {
        let attached = attached.clone();
        async move { attached.connect_to(&node).await.map_err(|error| ApiError::from_error(&error)) }
    };
    collect_incidents(&view, connect).await.map(Arc::new).map_err(|error| error.to_string())
}

async fn fetch_past(
    attached: &AttachedNode,
    node: &NodeId,
    request: proto::GetPastRequest,
) -> anyhow::Result<PastView> {
    // A recorded view arrives in a single message.
    let mut client = ViewServiceClient::new(attached.connect_to(node).await?)
        .max_decoding_message_size(16 * MAX_VIEW_BYTES);
    let answer =
        ask_node(attached, ANSWER_TIMEOUT, |_| async move { client.get_past(request).await }).await?;
    let (past, _unknown) = PastView::from_json(&answer.json)?;
    Ok(past)
}

async fn preview_deploy(attached: &AttachedNode, spec: String) -> Result<PlanPreview, ApiError> {
    let request = DeployServiceRequest { spec, ..DeployServiceRequest::default() };
    ask_node(attached, ANSWER_TIMEOUT, |channel| async move {
        ServiceServiceClient::new(channel).plan_service(request).await
    })
    .await
    .map(plan_to_preview)
}

/// Asks the planner for the consequences of fencing a node.
async fn preview_fence(attached: &AttachedNode, node: &NodeId) -> Result<FenceForecast, ApiError> {
    let request =
        FenceNodeRequest { node: node.to_string(), reason: "it is asked for".into(), options: None };
    let plan = ask_node(attached, ANSWER_TIMEOUT, |channel| async move {
        NodeServiceClient::new(channel).plan_fence(request).await
    })
    .await?;
    Ok(plan_to_fence_forecast(plan, node))
}

/// Queries a node's fence devices for its power state, and returns their answers as one line.
async fn test_fence_devices(attached: &AttachedNode, node: &NodeId) -> Result<String, ApiError> {
    let request = TestFenceRequest { node: node.to_string() };
    let answer = ask_node(attached, FENCE_TEST_TIMEOUT, |channel| async move {
        NodeServiceClient::new(channel).test_fence(request).await
    })
    .await?;
    let results = answer.tests.iter().map(|test| match test.error.as_str() {
        "" => format!("{}: power is {}", test.method, test.power),
        error => format!("{}: FAILED: {error}", test.method),
    });
    Ok(format!("by {}: {}", answer.by, results.collect::<Vec<_>>().join("; ")))
}
