//! Limits answers that go on for as long as the caller listens. Each holds memory for its caller, who may have stopped
//! reading.

use std::sync::Arc;

use futures::{Stream, StreamExt};
use tokio::sync::Semaphore;

use crate::api::error::{ApiError, ErrorCode};

/// Streams of one node at once.
const MAX_STREAMS: usize = 256;
/// Those of programs are many, and each holds little.
const MAX_PROGRAM_STREAMS: usize = 10_000;

/// Permits for open streams.
#[derive(Clone)]
pub(super) struct StreamLimit(Arc<Semaphore>, usize);

impl Default for StreamLimit {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_STREAMS)), MAX_STREAMS)
    }
}

impl StreamLimit {
    pub(super) fn for_programs() -> Self {
        Self(Arc::new(Semaphore::new(MAX_PROGRAM_STREAMS)), MAX_PROGRAM_STREAMS)
    }

    /// The stream, counted until it is dropped.
    pub(super) fn admit_stream<S: Stream>(
        &self,
        stream: S,
    ) -> Result<impl Stream<Item = S::Item> + use<S>, ApiError> {
        let place = self.0.clone().try_acquire_owned().map_err(|_| {
            ApiError::new(
                ErrorCode::Rejected,
                format!("rejected: {} streams are open at this node", self.1),
                "close some, or ask another node",
            )
        })?;
        Ok(stream.map(move |item| {
            let _held = &place;
            item
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stream_too_many_is_refused_and_an_ended_one_makes_room() {
        let streams = StreamLimit::default();
        let mut open: Vec<_> =
            (0..MAX_STREAMS).map(|_| streams.admit_stream(futures::stream::pending::<()>())).collect();
        assert!(open.iter().all(Result::is_ok));
        let refused = streams.admit_stream(futures::stream::pending::<()>()).err().unwrap();
        assert_eq!(refused.code, ErrorCode::Rejected);
        open.pop();
        assert!(streams.admit_stream(futures::stream::pending::<()>()).is_ok());
    }
}
