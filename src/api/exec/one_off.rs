//! `exec --new`: orders a one-off container, runs the command in it, and keeps it for as long as the call lasts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt, stream};
use quorate_model::ids::{NodeId, ServiceName, Token};
use quorate_model::job::RunKey;
use quorate_model::session::SessionId;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::exec_host::ExecOrder;
use quorate_proto::{ExecOutput, ExecStart};
use quorate_state::command::{Command, ONE_OFF_TTL, OneOffOrder, SessionChange};
use quorate_state::{Reply, State};
use tokio::sync::oneshot;
use tonic::Status;

use super::{ExecInputs, ExecOutputs, ask_host, build_options, build_order, relay_order};
use crate::ports::NodeApi;
use crate::{read, write};

const RENEW_INTERVAL: Duration = Duration::from_millis(ONE_OFF_TTL.0 / 8);
/// State does not record that a container has started, so its node has to be asked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// Includes the time to fetch the image.
const START_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) async fn run_in_new_container(
    node_api: Arc<dyn NodeApi>,
    state: &State,
    start: ExecStart,
    inputs: ExecInputs,
) -> Result<ExecOutputs, Status> {
    let service = start
        .new_container_of
        .parse::<ServiceName>()
        .map_err(|error| ApiError::usage(error.to_string(), "with --new, name a service"))?;
    let release = Some(start.release).filter(|number| *number > 0);
    let source = state
        .find_one_off_source(&service, release)
        .map_err(|rejection| write::rejection_error(&rejection, state.revision))?;
    let key: u128 = rand::random();
    let wanted =
        OneOffOrder { service: service.clone(), release, command: start.command.clone(), session_key: key };
    let order = build_order(state, &start);
    let operator = write::name_operator(&start.operator);
    let words = wanted.describe();
    // Nothing should start for a caller whom the node will refuse.
    if let Some(node) = state.find_one_off_node(&source) {
        ask_host(&*node_api, node, &order, &operator, &words).await?;
    }
    let command = Command::StartOneOff(Box::new(wanted));
    let answer = write::submit_command(&*node_api, Some(build_options(start)), command).await?;
    let Ok(Reply::Numbered(number)) = answer.result else {
        return Err(ApiError::failed("the cluster did not name the new container", "").into());
    };
    let session = SessionId { group: service.name_one_off(number).map_err(ApiError::from)?, key };
    let (in_use, abandoned) = oneshot::channel();
    tokio::spawn(hold_session(node_api.clone(), session.clone(), abandoned));
    // The wait is a part of the stream, because fetching an image may outlast the time limit for an answer.
    let pending = PendingOneOff { node_api, session, order, operator, words };
    let outputs = stream::once(pending.run_when_started(inputs)).try_flatten();
    Ok(outputs.chain(release_at_end(in_use)).boxed())
}

/// An empty stream that holds the sender until it is read or dropped.
fn release_at_end(in_use: oneshot::Sender<()>) -> ExecOutputs {
    stream::unfold(in_use, |_| std::future::ready(None)).boxed()
}

async fn hold_session(node_api: Arc<dyn NodeApi>, session: SessionId, mut abandoned: oneshot::Receiver<()>) {
    while tokio::time::timeout(RENEW_INTERVAL, &mut abandoned).await.is_err() {
        // A session outlasts several missed renewals. If it ends, so does the command, and the client is told.
        let _ = node_api.renew_session(session.clone()).await;
    }
    let close = Command::ChangeSession(SessionChange::Close(session));
    if let Err(error) = write::submit_command(&*node_api, None, close).await {
        tracing::debug!("a one-off container stays until its session expires: {}", error.message);
    }
}

struct PendingOneOff {
    node_api: Arc<dyn NodeApi>,
    session: SessionId,
    order: ExecOrder,
    operator: String,
    words: String,
}

impl PendingOneOff {
    async fn run_when_started(self, inputs: ExecInputs) -> Result<ExecOutputs, Status> {
        let began = Instant::now();
        loop {
            let state = self.node_api.read_linearizable(read::READ_TIMEOUT).await.map_err(ApiError::from)?;
            let claim = self.find_claim(&state)?;
            let limit = if claim.is_some() { START_TIMEOUT } else { PLACEMENT_TIMEOUT };
            if let Some((node, token)) = claim {
                let slot = self.session.group.first_slot().to_string();
                let order = ExecOrder { slot, token: token.to_string(), ..self.order.clone() };
                let asked = ask_host(&*self.node_api, &node, &order, &self.operator, &self.words).await;
                match asked {
                    Ok(host) => {
                        let outputs = relay_order(&*host, node, order, inputs).await?;
                        return Ok(stream::iter([Ok(ExecOutput::default())]).chain(outputs).boxed());
                    }
                    Err(error) if error.code == ErrorCode::Rejected => {}
                    Err(error) => return Err(error.into()),
                }
            }
            if began.elapsed() > limit {
                let (view, _) = read::load_view(&*self.node_api, false).await?;
                let why = view.jobs.get(&self.session.group).map(|job| job.verdict.sentence.clone());
                let message = format!("the new container did not start within {} s", limit.as_secs());
                return Err(ApiError::failed(message, why.unwrap_or_default()).into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails once the container can no longer start.
    fn find_claim(&self, state: &State) -> Result<Option<(NodeId, Token)>, ApiError> {
        let job = &self.session.group;
        if state.sessions.contains_key(&self.session) && state.open_runs_of(job).next().is_some() {
            return Ok(state.claims_of(job).next().map(|(_, claim)| (claim.node.clone(), claim.token)));
        }
        let result = state.past_runs.range(RunKey::range_of(job)).find_map(|(_, run)| run.result.clone());
        let why = result.map_or_else(|| "it was removed".to_owned(), |result| result.detail);
        Err(ApiError::failed(format!("the new container ended before the command began: {why}"), ""))
    }
}
