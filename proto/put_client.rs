//! The client side of a stream of puts. Each caller waits for its own put, and queued puts are sent together. It does
//! not reconnect: when the stream ends, the user must open a new client.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use futures::stream;
use tokio::sync::{mpsc, oneshot};
use tonic::Streaming;
use tonic::codegen::{Body, Bytes, StdError};

use crate::error::{ApiError, ErrorCode};
use crate::kv_client::KvClient;
use crate::put_outcome::Outcome;
use crate::{NumberedPut, PutRequest, PutsRequest, PutsResponse};

/// The maximum number of puts queued for sending.
const QUEUE_CAPACITY: usize = 4 * 1024;
/// The maximum number of puts in one message.
const MAX_PUTS_PER_MESSAGE: usize = 256;

type PutAnswer = oneshot::Sender<Result<u64, ApiError>>;
/// The waiting callers, keyed by the number of their put; `None` once the stream has ended.
type WaitingPuts = Arc<Mutex<Option<BTreeMap<u64, PutAnswer>>>>;

/// One stream of puts to one node. Clones share it.
#[derive(Clone)]
pub struct PutClient {
    puts: mpsc::Sender<(PutRequest, PutAnswer)>,
}

impl PutClient {
    /// Opens a stream with this client.
    pub async fn open<T>(client: &mut KvClient<T>) -> Result<Self, ApiError>
    where
        T: tonic::client::GrpcService<tonic::body::Body>,
        T::Error: Into<StdError>,
        T::ResponseBody: Body<Data = Bytes> + Send + 'static,
        <T::ResponseBody as Body>::Error: Into<StdError> + Send,
    {
        let (puts, queue) = mpsc::channel(QUEUE_CAPACITY);
        let waiting: WaitingPuts = Arc::new(Mutex::new(Some(BTreeMap::new())));
        let answers = client.puts(batch_requests(queue, waiting.clone())).await;
        let answers = answers.map_err(|status| ApiError::from_status(&status))?.into_inner();
        tokio::spawn(deliver_answers(answers, waiting));
        Ok(Self { puts })
    }

    /// Puts a key, and returns the revision. After an `unknown` error the put may have been applied; a request id in
    /// its options makes a retry harmless.
    pub async fn put(&self, put: PutRequest) -> Result<u64, ApiError> {
        let (answer, answered) = oneshot::channel();
        self.puts.send((put, answer)).await.map_err(|_| stream_ended_error())?;
        answered.await.unwrap_or_else(|_| Err(stream_ended_error()))
    }
}

fn stream_ended_error() -> ApiError {
    let remedy = "look before you repeat it, or repeat it with the same request id";
    ApiError::new(ErrorCode::Unknown, "outcome unknown: the stream to the node has ended", remedy)
}

/// Numbers the queued puts and packs them into messages.
fn batch_requests(
    queue: mpsc::Receiver<(PutRequest, PutAnswer)>,
    waiting: WaitingPuts,
) -> impl futures::Stream<Item = PutsRequest> + Send + 'static {
    stream::unfold((queue, 0_u64, waiting), async |(mut queue, mut number, waiting)| {
        let mut taken = Vec::new();
        if queue.recv_many(&mut taken, MAX_PUTS_PER_MESSAGE).await == 0 {
            return None;
        }
        let puts = {
            let mut waiting = waiting.lock().unwrap_or_else(PoisonError::into_inner);
            let waiting = waiting.as_mut()?;
            let numbered = taken.into_iter().map(|(put, answer)| {
                number += 1;
                waiting.insert(number, answer);
                NumberedPut { number, put: Some(put) }
            });
            numbered.collect()
        };
        Some((PutsRequest { puts }, (queue, number, waiting)))
    })
}

/// Delivers outcomes to their callers until the stream ends. Callers that are still waiting then get an error, because
/// their senders are dropped.
async fn deliver_answers(mut answers: Streaming<PutsResponse>, waiting: WaitingPuts) {
    let lock_waiting = || waiting.lock().unwrap_or_else(PoisonError::into_inner);
    while let Ok(Some(PutsResponse { outcomes })) = answers.message().await {
        let mut waiting = lock_waiting();
        for outcome in outcomes {
            let answer = waiting.as_mut().and_then(|waiting| waiting.remove(&outcome.number));
            let Some(answer) = answer else { continue };
            // The caller may have stopped waiting.
            drop(answer.send(match outcome.outcome {
                Some(Outcome::Done(done)) => Ok(done.revision),
                Some(Outcome::Failed(failure)) => Err(failure.into()),
                None => Err(stream_ended_error()),
            }));
        }
    }
    *lock_waiting() = None;
}
