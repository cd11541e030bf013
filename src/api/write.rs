//! The one path of every write: from options and a command to a proposal, from its answer to a reply or an error with
//! its code.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_core::command::{Actor, Command, Proposal};
use quorate_core::ids::{ClientId, NameError, RequestId, Revision};
use quorate_core::state::{Answer, Reply, State};
use quorate_core::units::WallMs;
use tonic::{Response, Status};

use super::error::{ApiError, ErrorCode};
use super::proto::{RequestId as RequestIdProto, WriteOptions, WriteResponse};
use crate::ports::{Caller, NodeApi, SubmitError};

/// How long a write may take before its outcome is called unknown.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// For callers that sent no request id: one is made, so that retries inside of the cluster are safe.
static NEXT_SEQUENCE: AtomicU64 = AtomicU64::new(1);
/// State remembers few answers of one client. So each caller that writes here at the same time is a client of its own.
static WRITER_NUMBERS: WriterNumbers =
    WriterNumbers { free: Mutex::new(Vec::new()), created: AtomicU64::new(0) };

struct WriterNumbers {
    free: Mutex<Vec<u64>>,
    created: AtomicU64,
}

/// One caller's part in a client's name, until all its outcomes are known. After an unknown one the number is never
/// used again, so that the request can be repeated.
struct WriterNumber(u64);

impl WriterNumber {
    fn acquire() -> Self {
        let free = WRITER_NUMBERS.free.lock().unwrap_or_else(PoisonError::into_inner).pop();
        Self(free.unwrap_or_else(|| WRITER_NUMBERS.created.fetch_add(1, Ordering::Relaxed)))
    }

    fn release(self) {
        WRITER_NUMBERS.free.lock().unwrap_or_else(PoisonError::into_inner).push(self.0);
    }
}

/// Proposes a command and waits for its answer.
pub(super) async fn submit_command(
    port: &dyn NodeApi,
    options: Option<WriteOptions>,
    command: Command,
) -> Result<Answer, ApiError> {
    if let Some(options) = options.as_ref().filter(|options| !options.expected_plan.is_empty()) {
        super::what_if::check_expected_plan(port, options, vec![command.clone()]).await?;
    }
    let mut numbers = RequestIds::reserve(port, 1);
    let proposal = build_proposal(port, options.unwrap_or_default(), command, &mut numbers);
    let outcome = port.submit(proposal, WRITE_TIMEOUT).await;
    numbers.release_if_known([&outcome]);
    require_accepted(outcome)
}

/// As [`submit_command`] for several at once, at most [`MAX_SUBMIT_BATCH`]; each has its own outcome, in the same
/// order.
pub(super) async fn submit_commands(
    port: &dyn NodeApi,
    writes: Vec<(Option<WriteOptions>, Command)>,
) -> Vec<Result<Answer, ApiError>> {
    let mut numbers = RequestIds::reserve(port, writes.len());
    let proposals = writes
        .into_iter()
        .map(|(options, command)| build_proposal(port, options.unwrap_or_default(), command, &mut numbers));
    let outcomes = port.submit_all(proposals.collect(), WRITE_TIMEOUT).await;
    numbers.release_if_known(&outcomes);
    outcomes.into_iter().map(require_accepted).collect()
}

/// For a command that was made from this State: it is refused if what it concerns has changed since.
pub(super) fn bind_to_state(options: Option<WriteOptions>, state: &State) -> WriteOptions {
    let options = options.unwrap_or_default();
    let expected_revision = match options.expected_revision {
        0 => state.revision.0,
        expected => expected.min(state.revision.0),
    };
    WriteOptions { expected_revision, ..options }
}

fn require_accepted(outcome: Result<Answer, SubmitError>) -> Result<Answer, ApiError> {
    let answer = outcome?;
    match &answer.result {
        Ok(_) => Ok(answer),
        Err(rejection) => Err(ApiError::from_rejection(rejection, answer.revision)),
    }
}

/// As [`submit_command`], for the calls that answer with a revision and perhaps an operation.
pub(super) async fn submit_for_response(
    port: &dyn NodeApi,
    options: Option<WriteOptions>,
    command: Command,
) -> Result<Response<WriteResponse>, Status> {
    let answer = submit_command(port, options, command).await?;
    Ok(Response::new(answer_to_proto(&answer)))
}

/// The answer as a message.
pub(super) fn answer_to_proto(answer: &Answer) -> WriteResponse {
    reply_to_proto(answer.revision, answer.result.as_ref().unwrap_or(&Reply::Accepted))
}

/// An accepted command's reply as a message.
pub(super) fn reply_to_proto(revision: Revision, reply: &Reply) -> WriteResponse {
    let (changed, operation) = match reply {
        Reply::Began(operation) => (true, operation.0),
        Reply::Unchanged => (false, 0),
        Reply::Each(replies) => {
            let parts = replies.iter().map(|reply| reply_to_proto(revision, reply));
            parts.fold((false, 0), |(changed, last), one| (changed || one.changed, last.max(one.operation)))
        }
        Reply::Accepted | Reply::Admitted(_) | Reply::Token(_) | Reply::Removed(_) | Reply::Numbered(_) => {
            (true, 0)
        }
    };
    WriteResponse { revision: revision.0, changed, operation, ..WriteResponse::default() }
}

/// Request ids for writes that sent none: all of one client, as many as State remembers answers of it.
pub(super) struct RequestIds {
    writer: WriterNumber,
    client: ClientId,
    /// Earlier callers with this number have their answers.
    settled: u64,
    next: u64,
}

impl RequestIds {
    pub(super) fn reserve(port: &dyn NodeApi, count: usize) -> Self {
        let (lane, next) =
            (WriterNumber::acquire(), NEXT_SEQUENCE.fetch_add(count as u64, Ordering::Relaxed));
        // Not the process id: in a container it is the same after a restart, while the sequence begins anew.
        static PROCESS: LazyLock<u64> = LazyLock::new(rand::random);
        let client = ClientId(format!("{:.32}-{:x}-{}", port.node_id(), *PROCESS, lane.0));
        Self { writer: lane, client, settled: next - 1, next }
    }

    pub(super) fn next_id(&mut self) -> RequestId {
        let sequence = self.next;
        self.next += 1;
        RequestId { client: self.client.clone(), sequence, settled: self.settled }
    }

    /// Once no outcome is unknown.
    pub(super) fn release_client(self) {
        self.writer.release();
    }

    fn release_if_known<'o>(self, outcomes: impl IntoIterator<Item = &'o Result<Answer, SubmitError>>) {
        if !outcomes.into_iter().any(|outcome| matches!(outcome, Err(SubmitError::OutcomeUnknown { .. }))) {
            self.release_client();
        }
    }
}

fn build_proposal(
    port: &dyn NodeApi,
    options: WriteOptions,
    command: Command,
    numbers: &mut RequestIds,
) -> Proposal {
    let request = options.request.filter(|request| !request.client.is_empty()).map_or_else(
        || numbers.next_id(),
        |RequestIdProto { client, sequence, settled }| RequestId {
            client: ClientId(client),
            sequence,
            settled,
        },
    );
    let or = |text: String, other: &str| if text.is_empty() { other.to_owned() } else { text };
    let operator = or(options.operator, "unnamed");
    // What callers say of themselves is their word; the token's name is the cluster's.
    let name = match Caller::current() {
        Some(caller) => format!("{operator} by token {}", caller.token),
        None => operator,
    };
    Proposal {
        request_id: Some(request),
        actor: Actor::Operator { name, from: or(options.from, &format!("api@{}", port.node_id())) },
        proposed_at: wall_now(),
        expected_revision: (options.expected_revision > 0).then_some(Revision(options.expected_revision)),
        command,
    }
}

/// The wall clock, for people.
pub(super) fn wall_now() -> WallMs {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

impl From<SubmitError> for ApiError {
    fn from(error: SubmitError) -> Self {
        let (code, message, remedy) = match error {
            SubmitError::NoQuorum { why } => (
                ErrorCode::NoQuorum,
                format!("no quorum: {why}; nothing was changed"),
                "try again once a majority of voters is back, or ask a node on the majority's side"
                    .to_owned(),
            ),
            SubmitError::OutcomeUnknown { why, request } => (
                ErrorCode::Unknown,
                format!("outcome unknown: {why}"),
                request.map_or_else(
                    || "look before you repeat it".to_owned(),
                    |request| format!("repeat it with request {request}: it is never applied twice"),
                ),
            ),
            SubmitError::TooLarge { limit } => (
                ErrorCode::Rejected,
                format!("rejected: the command is larger than {limit} bytes"),
                "split it".to_owned(),
            ),
            SubmitError::Stopping => {
                (ErrorCode::Unreachable, "this node is stopping".to_owned(), "ask another node".to_owned())
            }
            SubmitError::Refused { because, remedy } => {
                (ErrorCode::Rejected, format!("rejected: {because}"), remedy)
            }
        };
        Self::new(code, message, remedy)
    }
}

impl From<NameError> for ApiError {
    fn from(error: NameError) -> Self {
        Self::new(ErrorCode::Usage, error.to_string(), "")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn writers_at_the_same_time_are_different_clients_and_later_ones_are_the_same_again() {
        let together: Vec<WriterNumber> = (0..100).map(|_| WriterNumber::acquire()).collect();
        let names: BTreeSet<u64> = together.iter().map(|lane| lane.0).collect();
        assert_eq!(names.len(), 100);
        let made = WRITER_NUMBERS.created.load(Ordering::Relaxed);
        together.into_iter().for_each(WriterNumber::release);
        (0..1_000).for_each(|_| WriterNumber::acquire().release());
        // Other tests of this process may write as well, but not so many at once.
        assert!(WRITER_NUMBERS.created.load(Ordering::Relaxed) < made + 100);
    }
}
