//! The common path of all writes: builds a proposal from a command and its options, and converts the answer into a
//! response or an error.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use quorate_formats::peer_errors::names_failing_writes;
use quorate_formats::rewording::reword_rejection;
use quorate_host::cluster_time::cluster_now;
use quorate_host::lock::lock;
use quorate_host::ports::Caller;
use quorate_model::ids::{ClientId, RequestId, Revision};
use quorate_model::spec::RefusedKey;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{CallResult, RequestId as RequestIdProto, WriteOptions, WriteResponse};
use quorate_state::command::{Actor, Command, Proposal};
use quorate_state::{Answer, Rejection, Reply, State, limits};
use tonic::Response;

use crate::ports::{NodeApi, SubmitError};

/// After this time, the outcome of a write is reported as unknown.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Numbers the request ids generated for callers that sent none, so that retries within the cluster are safe.
static NEXT_SEQUENCE: AtomicU64 = AtomicU64::new(1);
/// State remembers only a few answers per client, so each concurrent writer gets its own client id.
static WRITER_NUMBERS: WriterNumbers =
    WriterNumbers { free: Mutex::new(Vec::new()), created: AtomicU64::new(0) };

struct WriterNumbers {
    free: Mutex<Vec<u64>>,
    created: AtomicU64,
}

/// The part of a generated client id that belongs to one writer until all its outcomes are known. After an unknown
/// outcome the number is never reused, so State keeps the answer and the request can be retried safely.
struct WriterNumber(u64);

impl WriterNumber {
    fn acquire() -> Self {
        let free = lock(&WRITER_NUMBERS.free).pop();
        Self(free.unwrap_or_else(|| WRITER_NUMBERS.created.fetch_add(1, Ordering::Relaxed)))
    }

    fn release(self) {
        lock(&WRITER_NUMBERS.free).push(self.0);
    }
}

/// Proposes a command and waits for its answer.
pub(super) async fn submit_command(
    node_api: &dyn NodeApi,
    options: Option<WriteOptions>,
    command: Command,
) -> Result<Answer, ApiError> {
    super::operator_access::check_commands(node_api, std::slice::from_ref(&command)).await?;
    if let Some(options) = options.as_ref().filter(|options| !options.expected_plan.is_empty()) {
        super::what_if::check_expected_plan(node_api, options, vec![command.clone()]).await?;
    }
    let mut request_ids = RequestIds::reserve(node_api, 1);
    let proposal = build_proposal(node_api, options.unwrap_or_default(), command, &mut request_ids);
    let outcome = node_api.submit(proposal, WRITE_TIMEOUT).await;
    request_ids.release_if_known([&outcome]);
    require_accepted(outcome)
}

/// Like [`submit_command`] for up to `MAX_SUBMIT_BATCH` writes of keys. Returns one outcome for each, in order.
pub(super) async fn submit_commands(
    node_api: &dyn NodeApi,
    writes: Vec<(Option<WriteOptions>, Command)>,
) -> Vec<Result<Answer, ApiError>> {
    let mut request_ids = RequestIds::reserve(node_api, writes.len());
    let proposals = writes.into_iter().map(|(options, command)| {
        build_proposal(node_api, options.unwrap_or_default(), command, &mut request_ids)
    });
    let outcomes = node_api.submit_all(proposals.collect(), WRITE_TIMEOUT).await;
    request_ids.release_if_known(&outcomes);
    outcomes.into_iter().map(require_accepted).collect()
}

/// Binds a command to the State that it was derived from, so that it is rejected if its subject has changed since.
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
        Err(rejection) => Err(rejection_error(rejection, answer.revision)),
    }
}

/// Like [`submit_command`], for calls that respond with a `WriteResponse`.
pub(super) async fn submit_for_response(
    node_api: &dyn NodeApi,
    options: Option<WriteOptions>,
    command: Command,
) -> WriteResult {
    let answer = submit_command(node_api, options, command).await?;
    Ok(Response::new(answer_to_proto(&answer)))
}

pub(super) fn answer_to_proto(answer: &Answer) -> WriteResponse {
    reply_to_proto(answer.revision, answer.result.as_ref().unwrap_or(&Reply::Accepted))
}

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

/// Generates request ids for writes that have none. All share one client id, so a caller must not reserve more than
/// State remembers per client.
pub(super) struct RequestIds {
    writer: WriterNumber,
    client: ClientId,
    /// The highest sequence number that earlier users of this client id may have used. All of them have their answers.
    settled: u64,
    next: u64,
}

impl RequestIds {
    pub(super) fn reserve(node_api: &dyn NodeApi, count: usize) -> Self {
        let writer = WriterNumber::acquire();
        let next = NEXT_SEQUENCE.fetch_add(count as u64, Ordering::Relaxed);
        // Use a random number, not the process id: in a container that stays the same across restarts, while the
        // sequence starts again.
        static PROCESS: LazyLock<u64> = LazyLock::new(rand::random);
        let client = ClientId(format!("{:.32}-{:x}-{}", node_api.node_id(), *PROCESS, writer.0));
        Self { writer, client, settled: next - 1, next }
    }

    pub(super) fn next_id(&mut self) -> RequestId {
        let sequence = self.next;
        self.next += 1;
        RequestId { client: self.client.clone(), sequence, settled: self.settled }
    }

    /// Frees the client id for reuse. Call this only if no outcome is unknown.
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
    node_api: &dyn NodeApi,
    options: WriteOptions,
    command: Command,
    request_ids: &mut RequestIds,
) -> Proposal {
    let request = options.request.filter(|request| !request.client.is_empty()).map_or_else(
        || request_ids.next_id(),
        |RequestIdProto { client, sequence, settled }| RequestId {
            client: ClientId(client),
            sequence,
            settled,
        },
    );
    let or = |text: String, other: &str| if text.is_empty() { other.to_owned() } else { text };
    let name = name_operator(&options.operator);
    Proposal {
        request_id: Some(request),
        actor: Actor::Operator { name, from: or(options.from, &format!("api@{}", node_api.node_id())) },
        proposed_at: cluster_now(),
        expected_revision: (options.expected_revision > 0).then_some(Revision(options.expected_revision)),
        command,
    }
}

/// The name under which the current caller's act is recorded. `reported` is what the caller says of itself, so the name
/// of its token is added.
pub(super) fn name_operator(reported: &str) -> String {
    let reported = if reported.is_empty() { "unnamed" } else { reported };
    match Caller::current() {
        Some(caller) => add_token_name(reported, caller.token.as_str()),
        None => reported.to_owned(),
    }
}

/// State cuts a long name at its end, so the reported part is shortened to leave room for the token's name.
fn add_token_name(reported: &str, token: &str) -> String {
    let suffix = format!(" by token {token}");
    let room = limits::NAME_BYTES.saturating_sub(suffix.len()).min(reported.len());
    let end = (0..=room).rev().find(|at| reported.is_char_boundary(*at)).unwrap_or(0);
    format!("{}{suffix}", &reported[..end])
}

impl From<SubmitError> for ApiError {
    fn from(error: SubmitError) -> Self {
        match error {
            SubmitError::NoQuorum { why } if names_failing_writes(&why) => Self::no_quorum(
                &why,
                "try again once that is fixed, or ask another node; no node needs a restart",
            ),
            SubmitError::NoQuorum { why } => Self::no_quorum(
                &why,
                "try again once a majority of voters is back, or ask a node on the majority's side; \
                 `quorate status` says what else can be done",
            ),
            SubmitError::OutcomeUnknown { why, request } => Self::new(
                ErrorCode::Unknown,
                format!("outcome unknown: {why}"),
                request.map_or_else(
                    || "check whether the change took effect before you repeat it".to_owned(),
                    |request| format!("repeat it with request {request}: it is never applied twice"),
                ),
            ),
            SubmitError::TooLarge { limit } => {
                Self::rejected_because(format!("the command is larger than {limit} bytes"), "split it")
            }
            SubmitError::Stopping => {
                Self::new(ErrorCode::Unreachable, "this node is stopping", "ask another node")
            }
            SubmitError::Refused { because, remedy } => Self::rejected_because(because, remedy),
        }
    }
}

pub(crate) fn rejection_error(rejection: &Rejection, revision: Revision) -> ApiError {
    let error = match rejection {
        Rejection::NotFound { .. } => ApiError::not_found(rejection.to_string(), ""),
        Rejection::Stale { .. } => ApiError::new(ErrorCode::StaleRevision, rejection.to_string(), ""),
        Rejection::Refused { because, remedy } => {
            ApiError::rejected_because(reword_rejection(because), reword_rejection(remedy))
        }
        Rejection::Limit { what, limit, remedy } => ApiError::rejected_because(
            format!("{what} would exceed the limit of {limit}"),
            reword_rejection(remedy),
        ),
        Rejection::Settings(_) | Rejection::Unreadable { .. } => ApiError::rejected_because(rejection, ""),
    };
    let key = rejection.find_key().map(|key| RefusedKey {
        reason: reword_rejection(&key.reason),
        remedy: reword_rejection(&key.remedy),
        ..key.clone()
    });
    ApiError { revision: Some(revision.0), ..error }.with_key(key)
}

pub(super) type WriteResult = CallResult<WriteResponse>;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_long_reported_name_leaves_room_for_the_name_of_the_token() {
        assert_eq!(add_token_name("ann", "ci"), "ann by token ci");
        for token in ["ci".to_owned(), "t".repeat(63)] {
            let name = add_token_name(&"é".repeat(200), &token);
            assert!(
                name.len() <= limits::NAME_BYTES && name.ends_with(&format!("é by token {token}")),
                "{name}"
            );
        }
    }

    #[test]
    fn writers_at_the_same_time_are_different_clients_and_later_ones_are_the_same_again() {
        let together: Vec<WriterNumber> = (0..100).map(|_| WriterNumber::acquire()).collect();
        let names: BTreeSet<u64> = together.iter().map(|writer| writer.0).collect();
        assert_eq!(names.len(), 100);
        let made = WRITER_NUMBERS.created.load(Ordering::Relaxed);
        together.into_iter().for_each(WriterNumber::release);
        (0..1_000).for_each(|_| WriterNumber::acquire().release());
        // Other tests of this process may write as well, but not so many at once.
        assert!(WRITER_NUMBERS.created.load(Ordering::Relaxed) < made + 100);
    }
}
