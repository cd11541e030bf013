//! The body of a request on its way to an instance. It is streamed, and not read before it is sent.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper::header::EXPECT;
use hyper::{Request, StatusCode};
use quorate_host::lock::lock;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::BodyError;
use super::connection::HopProtocol;

/// How long a visitor may send nothing in the middle of a body.
pub(super) const UPLOAD_SILENCE: Duration = Duration::from_secs(60);
/// Many servers never answer `Expect: 100-continue`, and a client would itself wait for a second.
const CONTINUE_LIMIT: Duration = Duration::from_millis(250);
const SETTLING_TIME: Duration = Duration::from_millis(20);
const SETTLING_LIMIT: Duration = Duration::from_millis(500);
/// How long the rest of a body is read that the instance does not want.
const DISCARD_LIMIT: Duration = Duration::from_secs(5);

/// A timer that starts with the first wait. Most requests never wait.
pub(super) type LazyTimer = Option<Pin<Box<Sleep>>>;

pub(super) fn poll_timer(timer: &mut LazyTimer, context: &mut Context<'_>, limit: Duration) -> Poll<()> {
    timer.get_or_insert_with(|| Box::pin(sleep(limit))).as_mut().poll(context)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UploadPhase {
    /// The visitor will send the body once the instance has asked for it.
    Announced,
    AwaitingVisitor,
    /// The instance has to read or to answer, and has had to since then.
    AwaitingInstance(Instant),
    VisitorSilent,
    VisitorGone,
}

/// Tells the rest of the request whose turn it is.
#[derive(Clone)]
pub(super) struct UploadWatch(Arc<Mutex<(UploadPhase, Option<Waker>)>>);

impl UploadWatch {
    pub(super) fn phase(&self) -> UploadPhase {
        lock(&self.0).0
    }

    /// Caddy before 2.8 closes the body of an HTTP/1.1 request when the answer begins. If it has not yet seen the end of that
    /// body, it then cuts the answer short. So a fast answer waits for a moment after the body's last byte.
    pub(super) async fn await_settled(&self) {
        let began = Instant::now();
        while began.elapsed() < SETTLING_LIMIT {
            match self.phase() {
                UploadPhase::AwaitingInstance(since) if since.elapsed() < SETTLING_TIME => {}
                UploadPhase::AwaitingVisitor => {}
                _ => return,
            }
            sleep(SETTLING_TIME / 4).await;
        }
    }

    fn set_phase(&self, phase: UploadPhase) {
        lock(&self.0).0 = phase;
    }

    fn allow_body(&self) {
        let (phase, waker) = &mut *lock(&self.0);
        if *phase == UploadPhase::Announced {
            *phase = UploadPhase::AwaitingVisitor;
            waker.take().into_iter().for_each(Waker::wake);
        }
    }
}

/// Measures for how long an instance has neither sent anything nor taken anything of the upload.
pub(super) struct InstanceSilence {
    limit: Option<Duration>,
    upload: Option<UploadWatch>,
    timer: LazyTimer,
}

impl InstanceSilence {
    pub(super) fn new(limit: Option<Duration>, upload: Option<UploadWatch>) -> Self {
        Self { limit, upload, timer: None }
    }

    pub(super) fn reset(&mut self) {
        self.timer = None;
    }

    pub(super) fn poll_exceeded(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(limit) = self.limit else { return Poll::Pending };
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(limit)));
        loop {
            ready!(timer.as_mut().poll(context));
            let silent_since = match self.upload.as_ref().map(UploadWatch::phase) {
                Some(UploadPhase::AwaitingInstance(since)) if since.elapsed() < limit => since,
                Some(UploadPhase::AwaitingVisitor) => Instant::now(),
                _ => return Poll::Ready(()),
            };
            timer.as_mut().reset(silent_since + limit);
        }
    }
}

#[derive(Default)]
pub(super) struct Upload {
    /// `None` if there is no body, or nothing is left of it.
    rest: Option<Incoming>,
    watch: Option<UploadWatch>,
    /// False for gRPC, whose streams may be silent.
    limits_silence: bool,
    continue_timer: LazyTimer,
    silence_timer: LazyTimer,
}

impl Upload {
    pub(super) fn wrap(request: Request<Incoming>, protocol: HopProtocol) -> Request<Self> {
        if request.body().is_end_stream() {
            return request.map(|_| Self::default());
        }
        let expects = request.headers().get(EXPECT);
        let is_announced =
            expects.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        let phase =
            if is_announced { UploadPhase::Announced } else { UploadPhase::AwaitingInstance(Instant::now()) };
        let watch = UploadWatch(Arc::new(Mutex::new((phase, None))));
        let mut request = request.map(|body| Self {
            rest: Some(body),
            watch: Some(watch.clone()),
            limits_silence: protocol == HopProtocol::Http,
            continue_timer: None,
            silence_timer: None,
        });
        if is_announced {
            hyper::ext::on_informational(&mut request, move |answer| {
                if answer.status() == StatusCode::CONTINUE {
                    watch.allow_body();
                }
            });
        }
        request
    }

    /// `None` for a request without a body.
    pub(super) fn watch(&self) -> Option<UploadWatch> {
        self.watch.clone()
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(watch) = self.watch() else { return Poll::Ready(None) };
        // The first read of the body tells the visitor to send it.
        if watch.phase() == UploadPhase::Announced {
            lock(&watch.0).1 = Some(context.waker().clone());
            ready!(poll_timer(&mut self.continue_timer, context, CONTINUE_LIMIT));
        }
        let Some(rest) = &mut self.rest else { return Poll::Ready(None) };
        let Poll::Ready(frame) = Pin::new(rest).poll_frame(context) else {
            watch.set_phase(UploadPhase::AwaitingVisitor);
            if !self.limits_silence {
                return Poll::Pending;
            }
            ready!(poll_timer(&mut self.silence_timer, context, UPLOAD_SILENCE));
            watch.set_phase(UploadPhase::VisitorSilent);
            return Poll::Ready(Some(Err("the visitor has stopped sending".into())));
        };
        self.silence_timer = None;
        let is_broken = matches!(frame, Some(Err(_)));
        watch.set_phase(if is_broken {
            UploadPhase::VisitorGone
        } else {
            UploadPhase::AwaitingInstance(Instant::now())
        });
        if is_broken || frame.is_none() {
            self.rest = None;
        }
        Poll::Ready(frame.map(|frame| frame.map_err(BodyError::from)))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.rest.as_ref().map_or(SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for Upload {
    /// If the connection closed while Caddy still writes to it, Caddy would report that error instead of the answer.
    fn drop(&mut self) {
        let is_flowing = self.limits_silence
            && self.watch.as_ref().is_some_and(|watch| watch.phase() != UploadPhase::Announced);
        if let Some(mut rest) = self.rest.take().filter(|rest| is_flowing && !rest.is_end_stream()) {
            tokio::spawn(timeout(
                DISCARD_LIMIT,
                async move { while let Some(Ok(_)) = rest.frame().await {} },
            ));
        }
    }
}
