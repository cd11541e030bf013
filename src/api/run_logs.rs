//! Streams the output of one run. An attempt's output is the part of its slot's output up to the next attempt's start.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use quorate_host::ports::InstanceLogStart;
use quorate_model::ids::SlotId;
use quorate_model::job::{Attempt, JobRun, RunKey};
use quorate_proto::error::ApiError;
use quorate_proto::{LogsResponse, RunLogsRequest};
use quorate_state::State;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::lookup::find_job;
use crate::ports::{InstanceLogSelection, NodeApi};
use crate::read;

const POLL_INTERVAL: Duration = Duration::from_millis(150);

fn find_run<'a>(state: &'a State, key: &RunKey) -> Option<&'a JobRun> {
    state.open_runs.get(key).or_else(|| state.past_runs.get(key))
}

/// Parses `JOB` or `JOB#RUN`, which `Logs` accepts in place of a slot.
pub(super) fn parse_run_name(state: &State, text: &str, follow: bool) -> Option<RunLogsRequest> {
    let (job, run) =
        text.split_once('#').map_or(Some((text, None)), |(job, run)| Some((job, Some(run.parse().ok()?))))?;
    find_job(state, job).ok().map(|job| RunLogsRequest { job: job.into(), run, shard: None, follow })
}

pub(super) async fn stream_run_logs(
    node_api: Arc<dyn NodeApi>,
    request: RunLogsRequest,
) -> Result<ReceiverStream<Result<LogsResponse, Status>>, ApiError> {
    let state = read::load_state(&*node_api, false).await.unwrap_or_else(|_| node_api.applied_state());
    let job = find_job(&state, &request.job)?;
    let all = state.open_runs_of(&job).chain(state.past_runs.range(RunKey::range_of(&job)));
    let matching = all.filter(|(key, run)| {
        request.run.map_or_else(|| run.all_attempts().next().is_some(), |number| key.number == number)
    });
    let key = matching.map(|(key, _)| key.clone()).max().ok_or_else(|| {
        let message = request.run.map_or_else(
            || format!("{job} has not run yet"),
            |run| format!("run {run} of {job} is not remembered"),
        );
        ApiError::not_found(message, format!("see `quorate runs {job}`"))
    })?;
    let shards = find_run(&state, &key).map_or(0, |run| run.shards.len());
    if let Some(shard) = request.shard.filter(|shard| shards > 0 && *shard as usize >= shards) {
        return Err(ApiError::not_found(
            format!("{key} has no shard {shard}"),
            format!("its last is {}", shards - 1),
        ));
    }
    let (sender, receiver) = mpsc::channel(8);
    let reader = RunReader { node_api, key, request, sender };
    tokio::spawn(async move {
        tokio::select! {
            outcome = reader.send_attempts() => if let Err(error) = outcome { drop(reader.sender.send(Err(error.into())).await) },
            () = reader.sender.closed() => {}
        }
    });
    Ok(ReceiverStream::new(receiver))
}

struct RunReader {
    node_api: Arc<dyn NodeApi>,
    key: RunKey,
    request: RunLogsRequest,
    sender: mpsc::Sender<Result<LogsResponse, Status>>,
}

impl RunReader {
    /// Sends the output of each attempt. An error is reported only at the end, so that an unreachable node does not
    /// hide the attempt that replaced its own.
    async fn send_attempts(&self) -> Result<(), ApiError> {
        let mut sent = BTreeSet::new();
        let mut from = None;
        let mut failure = Ok(());
        loop {
            let state = self.node_api.applied_state();
            let Some(run) = find_run(&state, &self.key) else { return failure };
            let shards =
                (0..).zip(&run.shards).filter(|(at, _)| self.request.shard.is_none_or(|it| it == *at));
            let attempts =
                shards.flat_map(|(at, shard)| shard.attempts.iter().map(move |attempt| (at, attempt)));
            match attempts
                .filter(|(at, it)| !sent.contains(&(it.token, *at)))
                .min_by_key(|(at, it)| (it.token, *at))
            {
                Some((shard, attempt)) => {
                    let outcome = self.send_output(run.first_slot, shard, attempt, &mut from).await;
                    if attempt.end.is_some() || !self.request.follow {
                        sent.insert((attempt.token, shard));
                        (from, failure) = (None, failure.and(outcome));
                        continue;
                    }
                }
                None if self.request.follow && state.open_runs.contains_key(&self.key) => {}
                None => return failure,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends the available output from `offset`, or from the attempt's start, and advances `offset`.
    async fn send_output(
        &self,
        first_slot: u32,
        shard: u32,
        attempt: &Attempt,
        offset: &mut Option<u64>,
    ) -> Result<(), ApiError> {
        let [name, slot] =
            [shard, first_slot + shard].map(|ordinal| SlotId { service: self.key.job.clone(), ordinal });
        let Some(node) = attempt.runner.as_node() else {
            let text = attempt
                .end
                .iter()
                .flat_map(|end| end.output.lines())
                .fold(String::new(), |all, line| all + line + "\n");
            let part = LogsResponse {
                slot: name.to_string(),
                node: attempt.runner.to_string(),
                chunk: text.into(),
                ..LogsResponse::default()
            };
            drop(self.sender.send(Ok(part)).await);
            return Ok(());
        };
        let from = offset.map_or(InstanceLogStart::Run(attempt.token), InstanceLogStart::Offset);
        let mut parts = self
            .node_api
            .stream_logs(InstanceLogSelection {
                slot,
                node: Some(node.clone()),
                from,
                follow: false,
                across_slots: false,
                access_of: None,
            })
            .await?;
        while let Some(mut part) = parts.next().await.transpose()? {
            let later = part
                .notes
                .iter()
                .find(|note| note.start.as_ref().is_some_and(|start| start.token > attempt.token));
            let length = later.map(|note| note.offset.saturating_sub(part.start) as usize);
            part.bytes.truncate(length.unwrap_or(usize::MAX));
            *offset = Some(part.start + part.bytes.len() as u64);
            drop(self.sender.send(Ok(read::log_part_to_proto(&name, part))).await);
            if length.is_some() {
                break;
            }
        }
        Ok(())
    }
}
