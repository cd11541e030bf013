//! The client's end of many puts over one stream: each caller waits for its own put, and waiting puts are sent
//! together. Does not know which node it speaks to, nor what follows when the stream ends: its user makes another.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use futures::stream;
use tokio::sync::{mpsc, oneshot};
use tonic::Streaming;
use tonic::codegen::{Body, Bytes, StdError};

use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto::kv_client::KvClient;
use crate::api::proto::put_outcome::Outcome;
use crate::api::proto::{NumberedPut, PutRequest, PutsRequest, PutsResponse};

/// Callers that wait to be sent.
const QUEUE_CAPACITY: usize = 4 * 1024;
/// Puts of one message.
const MAX_PUTS_PER_MESSAGE: usize = 256;

type PutAnswer = oneshot::Sender<Result<u64, ApiError>>;
/// Callers by the number of their put; `None` once the stream has ended.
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
        let (puts, asked) = mpsc::channel(QUEUE_CAPACITY);
        let waiting: WaitingPuts = Arc::new(Mutex::new(Some(BTreeMap::new())));
        let answers = client.puts(batch_requests(asked, waiting.clone())).await;
        let answers = answers.map_err(|status| ApiError::from_status(&status))?.into_inner();
        tokio::spawn(deliver_answers(answers, waiting));
        Ok(Self { puts })
    }

    /// Puts a key, and gives the revision. After `unknown` the put may have been made: a request id in its options
    /// makes a repeat harmless.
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

/// The waiting puts, packed into messages.
fn batch_requests(
    asked: mpsc::Receiver<(PutRequest, PutAnswer)>,
    waiting: WaitingPuts,
) -> impl futures::Stream<Item = PutsRequest> + Send + 'static {
    stream::unfold((asked, 0_u64, waiting), async |(mut asked, mut number, waiting)| {
        let mut taken = Vec::new();
        if asked.recv_many(&mut taken, MAX_PUTS_PER_MESSAGE).await == 0 {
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
        Some((PutsRequest { puts }, (asked, number, waiting)))
    })
}

/// Passes answers to their callers until the stream ends; those who still wait then get an error by a dropped sender.
async fn deliver_answers(mut answers: Streaming<PutsResponse>, waiting: WaitingPuts) {
    let hold = || waiting.lock().unwrap_or_else(PoisonError::into_inner);
    while let Ok(Some(PutsResponse { outcomes })) = answers.message().await {
        let mut waiting = hold();
        for outcome in outcomes {
            let answer = waiting.as_mut().and_then(|waiting| waiting.remove(&outcome.number));
            let Some(answer) = answer else { continue };
            // Whoever no longer waits needs no answer.
            drop(answer.send(match outcome.outcome {
                Some(Outcome::Done(done)) => Ok(done.revision),
                Some(Outcome::Failed(failure)) => Err(failure.into()),
                None => Err(stream_ended_error()),
            }));
        }
    }
    *hold() = None;
}
