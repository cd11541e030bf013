//! What is known of one request. It is counted and logged when it is dropped, so also if its visitor leaves.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::header::{ACCEPT_LANGUAGE, AUTHORIZATION, COOKIE, HOST, HeaderValue, RANGE, USER_AGENT};
use hyper::{Method, Request, StatusCode, Uri};
use quorate_host::system::wall_now;
use quorate_model::front::{FrontEndpoint, VisitMark, VisitRequest};
use quorate_model::ids::ServiceName;
use quorate_model::units::Millis;
use tokio::time::Instant;
use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::access_log::AccessEntry;
use crate::counting::{AnswerSource, EndedRequest, RequestOutcome};
use crate::open_requests::RequestInProgress;
use crate::shared::SharedFront;

/// How the nodes' own probes name themselves.
const PROBE_AGENT: &str = "quorate-probe";

pub(super) struct Visit {
    pub(super) front: Arc<SharedFront>,
    pub(super) began: Instant,
    pub(super) uri: Uri,
    pub(super) is_probe: bool,
    /// A request that belongs to no service is neither counted nor logged.
    pub(super) service: Option<ServiceName>,
    pub(super) instance: Option<Arc<FrontEndpoint>>,
    pub(super) method: Method,
    visitor: Option<IpAddr>,
    /// Tells the visitors behind one address apart.
    visitor_mark: VisitMark,
    host: Option<HeaderValue>,
    answer: Option<(StatusCode, AnswerSource)>,
    /// Set if the response time ends before the body does.
    response_time: Option<Duration>,
    bytes: u64,
    is_broken: bool,
    /// `None` for a stream, for whose end a stopping front does not wait.
    open: Option<RequestInProgress>,
    cut_short: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl Visit {
    pub(super) fn begin<B>(front: Arc<SharedFront>, request: &Request<B>, visitor: Option<IpAddr>) -> Self {
        Self {
            open: Some(front.open_requests.add()),
            front,
            began: Instant::now(),
            uri: request.uri().clone(),
            is_probe: is_probe(request),
            service: None,
            instance: None,
            visitor,
            visitor_mark: mark_visitor(request, visitor),
            method: request.method().clone(),
            host: request.headers().get(HOST).cloned(),
            answer: None,
            response_time: None,
            bytes: 0,
            is_broken: false,
            cut_short: None,
        }
    }

    pub(super) fn set_answer(&mut self, status: StatusCode, source: AnswerSource) {
        self.answer = Some((status, source));
    }

    pub(super) fn end_response_time(&mut self) {
        self.response_time = Some(self.began.elapsed());
    }

    pub(super) fn add_bytes(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    pub(super) fn mark_broken(&mut self) {
        self.is_broken = true;
    }

    /// For a WebSocket or an event stream.
    pub(super) fn mark_stream(&mut self) {
        self.open = None;
        self.cut_short = None;
    }

    pub(super) fn is_stream(&self) -> bool {
        self.open.is_none()
    }

    /// Ready once a stopping front no longer waits for this request.
    pub(super) fn poll_cut_short(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Self { front, open, cut_short, .. } = self;
        let token = open.as_ref().map_or(&front.open_requests.closing, RequestInProgress::cut_short);
        cut_short.get_or_insert_with(|| Box::pin(token.clone().cancelled_owned())).as_mut().poll(context)
    }

    fn find_outcome(&self) -> RequestOutcome {
        match self.answer {
            None => RequestOutcome::Abandoned,
            Some(_) if self.is_stream() => RequestOutcome::Stream,
            // A gRPC stream breaks with every release of its server.
            Some(_) if self.is_broken && self.response_time.is_none() => RequestOutcome::BrokenOff,
            Some((status, source)) => RequestOutcome::Answered(status, source),
        }
    }
}

/// Anybody can send a probe's name, and a probe is neither logged nor stopped by maintenance. So it may only read anonymously.
fn is_probe<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    headers.get(USER_AGENT).is_some_and(|agent| agent == PROBE_AGENT)
        && request.method() == Method::GET
        && [COOKIE, AUTHORIZATION].iter().all(|name| !headers.contains_key(name))
}

fn mark_address(address: Option<IpAddr>) -> VisitMark {
    match address.map(|address| address.to_canonical()) {
        Some(IpAddr::V4(address)) => VisitMark::of(address.octets()),
        // One client can use any address of its network.
        Some(IpAddr::V6(address)) => VisitMark::of(&address.octets()[..8]),
        None => VisitMark::of(""),
    }
}

fn mark_visitor<B>(request: &Request<B>, address: Option<IpAddr>) -> VisitMark {
    let headers = [USER_AGENT, COOKIE, AUTHORIZATION, ACCEPT_LANGUAGE, RANGE];
    let values = headers.into_iter().filter_map(|name| request.headers().get(name));
    values.fold(mark_address(address), VisitMark::and)
}

impl Drop for Visit {
    fn drop(&mut self) {
        let Some(service) = &self.service else { return };
        let took = self.began.elapsed();
        let response_time = self.response_time.unwrap_or(took);
        let ended = wall_now();
        let host =
            self.host.as_ref().and_then(|host| host.to_str().ok()).or(self.uri.host()).unwrap_or_default();
        let request = VisitRequest {
            method: self.method.as_str(),
            path: self.uri.path(),
            query: self.uri.query().unwrap_or_default(),
            address: mark_address(self.visitor),
            visitor: self.visitor_mark,
            is_probe: self.is_probe,
            took: Millis(u64::try_from(response_time.as_millis()).unwrap_or(u64::MAX)),
        };
        let counted = EndedRequest {
            request,
            host,
            outcome: self.find_outcome(),
            has_reached_instance: self.instance.is_some(),
            took: response_time,
        };
        self.front.counter.count(service, &counted, ended);
        if self.is_probe {
            return;
        }
        let entry = AccessEntry {
            ended,
            visitor: self.visitor,
            method: self.method.as_str(),
            host,
            path: self.uri.path(),
            status: self.answer.map(|(status, _)| status.as_u16()),
            bytes: self.bytes,
            took,
            instance: self.instance.as_deref(),
        };
        self.front.access_log.record(service, &entry);
    }
}
