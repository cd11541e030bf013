//! The body of an answer on its way to the visitor. The request is over when this is dropped.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use tokio::time::timeout;

use super::BodyError;
use super::connection::InstanceConnection;
use super::pool::InstanceUse;
use super::upload::InstanceSilence;
use super::visit::Visit;

/// A body that has neither ended nor reached this size in this time counts as a stream.
const PAGE_TIME: Duration = Duration::from_millis(100);
const PAGE_BYTES: usize = 64 * 1024;

pub(super) struct InstanceBody {
    pub(super) body: Incoming,
    pub(super) connection: InstanceConnection,
    pub(super) instance: InstanceUse,
    pub(super) silence: InstanceSilence,
}

#[derive(Default)]
pub(super) struct Download {
    /// What comes before the rest of the instance's body.
    ready: VecDeque<Result<Frame<Bytes>, BodyError>>,
    rest: Option<InstanceBody>,
    visit: Option<Visit>,
    has_flushed: bool,
}

impl Download {
    pub(super) fn of_front(text: Bytes, visit: Visit) -> Self {
        let ready = VecDeque::from_iter((!text.is_empty()).then(|| Ok(Frame::data(text))));
        Self { ready, visit: Some(visit), ..Self::default() }
    }

    pub(super) fn of_instance(rest: InstanceBody, visit: Visit) -> Self {
        let mut download = Self { rest: Some(rest), visit: Some(visit), ..Self::default() };
        if download.rest.as_ref().is_some_and(|rest| rest.body.is_end_stream()) {
            download.finish();
        }
        download
    }

    /// Reads ahead for a moment. Returns true if the instance sends this body bit by bit.
    pub(super) async fn is_trickling(&mut self) -> bool {
        let Some(rest) = self.rest.as_mut().filter(|rest| rest.body.size_hint().exact().is_none()) else {
            return false;
        };
        let read_ahead = async {
            let mut bytes = 0;
            while bytes < PAGE_BYTES
                && let Some(frame) = rest.body.frame().await
            {
                bytes += frame.as_ref().map_or(PAGE_BYTES, count_bytes);
                self.ready.push_back(frame.map_err(BodyError::from));
            }
        };
        timeout(PAGE_TIME, read_ahead).await.is_err()
    }

    fn finish(&mut self) {
        if let Some(rest) = self.rest.take() {
            rest.instance.finish(rest.connection);
        }
    }

    fn poll_rest(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let (Some(rest), Some(visit)) = (&mut self.rest, &mut self.visit) else { return Poll::Ready(None) };
        if visit.poll_cut_short(context).is_ready() {
            // An event stream has no end that could be missed, and its client connects again.
            let is_stream = visit.is_stream();
            self.rest = None;
            return Poll::Ready((!is_stream).then(|| Err("the front is stopping".into())));
        }
        let Poll::Ready(frame) = Pin::new(&mut rest.body).poll_frame(context) else {
            ready!(rest.silence.poll_exceeded(context));
            return Poll::Ready(Some(Err("the instance has stopped sending".into())));
        };
        rest.silence.reset();
        let is_last = |frame: &Frame<Bytes>| frame.is_trailers() || rest.body.is_end_stream();
        if frame.as_ref().is_none_or(|frame| frame.as_ref().is_ok_and(is_last)) {
            self.finish();
        }
        Poll::Ready(frame.map(|frame| frame.map_err(BodyError::from)))
    }
}

fn count_bytes(frame: &Frame<Bytes>) -> usize {
    frame.data_ref().map_or(0, Bytes::len)
}

impl Body for Download {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let frame = match self.ready.pop_front() {
            Some(frame) => Some(frame),
            None => ready!(self.poll_rest(context)),
        };
        // hyper drops what it has not yet written when a body fails. If Caddy then got no byte, it would send the request again.
        if matches!(frame, Some(Err(_))) && !std::mem::replace(&mut self.has_flushed, true) {
            frame.into_iter().for_each(|error| self.ready.push_front(error));
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        match (&frame, &mut self.visit) {
            (Some(Ok(frame)), Some(visit)) => visit.add_bytes(count_bytes(frame) as u64),
            (Some(Err(_)), Some(visit)) => visit.mark_broken(),
            _ => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.ready.is_empty() && self.rest.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        let ready_bytes = || self.ready.iter().flatten().map(count_bytes).sum::<usize>() as u64;
        self.rest.as_ref().map_or_else(|| SizeHint::with_exact(ready_bytes()), |rest| rest.body.size_hint())
    }
}
