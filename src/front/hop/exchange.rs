//! The way of one request through the hop: to its service, through the line, to an instance and back.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::header::{
    ACCEPT_ENCODING, AUTHORIZATION, CONNECTION, CONTENT_ENCODING, HeaderMap, HeaderValue, TE,
};
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use quorate_model::front::{ANSWER_TIMEOUT, FrontLogin};
use tokio::io::{AsyncWriteExt, copy, split};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::connection::{HopProtocol, InstanceConnection};
use super::download::{Download, InstanceBody};
use super::headers::{
    identify_visitor, is_event_stream, remove_connection_headers, remove_http2_upgrade, restore_query,
    set_mark,
};
use super::pace::REFUSED_LIMIT;
use super::pages::FrontAnswer;
use super::pool::{InstanceUse, LineNumber, ServicePool};
use super::server::CaddyLink;
use super::upload::{InstanceSilence, Upload, UploadPhase};
use super::visit::Visit;
use super::{CLOSING_HEADER, TARGET_HEADER};
use crate::counting::AnswerSource;
use crate::routing::{FrontDestination, RequestTarget};
use crate::shared::{FrontAbility, SharedFront};

pub(super) const HOLD_LIMIT: Duration = Duration::from_secs(60);
/// A request that waits checks this often whether it still should.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// How long an instance may still send on an upgraded connection that its visitor has closed.
const HALF_CLOSE_LIMIT: Duration = Duration::from_secs(5);

/// Caddy reads such an answer together with its head.
const SHORT_ANSWER_BYTES: u64 = 2_048;

static HELD_REQUESTS: Semaphore = Semaphore::const_new(4_096);

pub(super) async fn answer(link: Arc<CaddyLink>, mut request: Request<Incoming>) -> Response<Download> {
    let front = &link.front;
    let has_query = restore_query(&mut request).is_some();
    let headers = request.headers_mut();
    let written_target = headers.remove(TARGET_HEADER);
    let target = written_target.as_ref().and_then(|text| RequestTarget::parse(text.to_str().ok()?));
    let visitor = identify_visitor(headers, &front.routing.borrow().routes.trusted_proxies);
    remove_http2_upgrade(headers);
    if link.protocol == HopProtocol::Http {
        headers.remove(TE);
    }
    let visit = Visit::begin(front.clone(), &request, visitor);
    let request = Upload::wrap(request, link.protocol);
    let mut response = match target {
        Some(RequestTarget::Health) if *front.ability.borrow() == FrontAbility::Full => {
            FrontAnswer::Healthy.respond(visit)
        }
        Some(RequestTarget::Health) => FrontAnswer::PartlyHealthy.respond(visit),
        Some(_) if !has_query => FrontAnswer::LongAddress.respond(visit),
        Some(_) if request.method() == Method::CONNECT => FrontAnswer::Tunnel.respond(visit),
        Some(target) => {
            let login = check_password(front, target, request.headers()).await;
            Exchange { link: &link, target, login, number: front.pools.draw_number(), visit }
                .run(request)
                .await
        }
        None => FrontAnswer::UnknownName.respond(visit),
    };
    if front.open_requests.closes_connections() && response.status() != StatusCode::SWITCHING_PROTOCOLS {
        set_mark(response.headers_mut(), CLOSING_HEADER);
    }
    if written_target.is_none() && link.protocol == HopProtocol::Http {
        // Caddy has opened this connection by mistake, for a proxy in a service's own lines.
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Returns the login of a request whose password Caddy has left to the hop.
async fn check_password(
    front: &SharedFront,
    target: RequestTarget<'_>,
    headers: &HeaderMap,
) -> Option<FrontLogin> {
    if !headers.contains_key(AUTHORIZATION) {
        return None;
    }
    let (service, logins) = match front.routing.borrow().find_destination(target, None) {
        (Some(service), FrontDestination::NeedsPassword(logins)) => (service.clone(), logins.to_vec()),
        _ => return None,
    };
    front.passwords.find_login(&service, &logins, headers).await
}

/// What the routes say of a request's service at one moment.
struct ServiceAdmission {
    pool: Arc<ServicePool>,
    holds: bool,
    timeout: Duration,
    has_stalling_encoder: bool,
    is_half_duplex: bool,
}

struct InstanceAnswer {
    response: Response<Incoming>,
    instance: InstanceUse,
    connection: InstanceConnection,
    silence: InstanceSilence,
    admission: ServiceAdmission,
}

struct Exchange<'a> {
    link: &'a CaddyLink,
    target: RequestTarget<'a>,
    login: Option<FrontLogin>,
    number: LineNumber,
    visit: Visit,
}

impl Exchange<'_> {
    async fn run(mut self, mut request: Request<Upload>) -> Response<Download> {
        let upgrade = request.extensions_mut().remove::<OnUpgrade>();
        let may_be_encoded = request.headers().contains_key(ACCEPT_ENCODING);
        let upload = request.body().watch();
        let answer = match self.forward(request).await {
            Ok(answer) => answer,
            Err(own) => return own.respond(self.visit),
        };
        if answer.response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return match upgrade {
                Some(upgrade) => switch_protocols(upgrade, answer, self.visit),
                None => FrontAnswer::NoAnswer.respond(self.visit),
            };
        }
        let is_short =
            answer.response.body().size_hint().exact().is_some_and(|bytes| bytes <= SHORT_ANSWER_BYTES);
        if let Some(upload) = upload.filter(|_| answer.admission.is_half_duplex && !is_short) {
            upload.await_settled().await;
        }
        self.pass_answer(answer, may_be_encoded).await
    }

    async fn forward(&mut self, mut request: Request<Upload>) -> Result<InstanceAnswer, FrontAnswer> {
        let upload = request.body().watch();
        let is_read = upload.is_none() && matches!(*request.method(), Method::GET | Method::HEAD);
        let mut repetition = is_read.then(|| copy_head(&request));
        loop {
            let (admission, instance, mut connection) = self.await_connection().await?;
            self.visit.instance = Some(instance.endpoint());
            // A gRPC call has its own deadline.
            let limit = (self.link.protocol == HopProtocol::Http).then_some(admission.timeout);
            let mut silence = InstanceSilence::new(limit, upload.clone());
            let sent = tokio::select! {
                biased;
                sent = connection.send(request) => sent,
                () = poll_fn(|context| silence.poll_exceeded(context)) => return Err(FrontAnswer::InstanceSilent),
                () = poll_fn(|context| self.visit.poll_cut_short(context)) => return Err(FrontAnswer::Stopping),
            };
            let mut error = match sent {
                Ok(response) => {
                    return Ok(InstanceAnswer { response, instance, connection, silence, admission });
                }
                Err(error) => error,
            };
            match upload.as_ref().map(|upload| upload.phase()) {
                Some(UploadPhase::VisitorSilent) => return Err(FrontAnswer::VisitorSilent),
                Some(UploadPhase::VisitorGone) => return Err(FrontAnswer::VisitorGone),
                // Anybody can send the type of gRPC to any service, and that must not look like an outage.
                _ if error.message().is_none() && admission.pool.may_lack_protocol() => {
                    return Err(FrontAnswer::NoHttp2);
                }
                _ => instance.fail(),
            }
            // Only a read is repeated after it may have arrived, and only once, because it may be what crashes the instances.
            let is_in_time = self.visit.began.elapsed() < HOLD_LIMIT;
            let next = error.take_message().or_else(|| repetition.take());
            request = next.filter(|_| is_in_time).ok_or(FrontAnswer::NoAnswer)?;
        }
    }

    fn admit(&mut self) -> Result<ServiceAdmission, FrontAnswer> {
        let front = &self.link.front;
        let routing = front.routing.borrow();
        let (name, destination) = routing.find_destination(self.target, self.login.as_ref());
        if self.visit.service.as_ref() != name {
            self.visit.service = name.cloned();
        }
        let service = match destination {
            FrontDestination::Service(service) => service,
            FrontDestination::Redirect(name) => return Err(FrontAnswer::Redirect(name)),
            FrontDestination::Closed => return Err(FrontAnswer::Closed),
            FrontDestination::NeedsPassword(_) => return Err(FrontAnswer::NeedsPassword),
            FrontDestination::Unknown => return Err(FrontAnswer::UnknownName),
        };
        // A probe passes, so that the operator learns whether the site would work.
        if service.is_in_maintenance && !self.visit.is_probe {
            return Err(FrontAnswer::Maintenance);
        }
        let pool = name.and_then(|name| front.pools.find(name, self.link.protocol));
        Ok(ServiceAdmission {
            pool: pool.ok_or(FrontAnswer::UnknownName)?,
            holds: service.holds,
            is_half_duplex: routing.is_half_duplex && self.link.protocol == HopProtocol::Http,
            timeout: Duration::from_millis(service.timeout.unwrap_or(ANSWER_TIMEOUT).0),
            has_stalling_encoder: name.is_some_and(|name| routing.stalling_encoders.contains(name)),
        })
    }

    /// The routes can change while a request waits, so it is admitted again after each wait.
    async fn await_connection(
        &mut self,
    ) -> Result<(ServiceAdmission, InstanceUse, InstanceConnection), FrontAnswer> {
        let began = Instant::now();
        let mut admission = self.admit()?;
        let mut place = admission.pool.join_line(self.number);
        if let Some((instance, connection)) = place.take_turn() {
            return Ok((admission, instance, connection));
        }
        let mut expected_until = began;
        // The time of a hold does not count against the instance that ends it.
        let mut last_held = began;
        let mut permit = None;
        loop {
            let now = Instant::now();
            if admission.holds {
                last_held = now;
            }
            let patience = admission.pool.find_patience(last_held);
            if !admission.holds && patience.unwrap_or(expected_until) <= now
                || self.visit.began + HOLD_LIMIT <= now
            {
                return Err(FrontAnswer::NoInstance);
            }
            if admission.holds || patience.is_some() {
                // The margin covers an instance that is listed a moment after the hold has ended.
                expected_until = now + REFUSED_LIMIT;
            }
            // A request that only waits for its connection to open is not held, so one service cannot shut out the others.
            if permit.is_none() && (patience.is_none() || now >= began + CHECK_INTERVAL) {
                permit = Some(HELD_REQUESTS.try_acquire().map_err(|_| FrontAnswer::Overloaded)?);
            }
            let turn = tokio::select! {
                biased;
                turn = place.await_turn(CHECK_INTERVAL) => turn,
                () = poll_fn(|context| self.visit.poll_cut_short(context)) => return Err(FrontAnswer::Stopping),
            };
            if permit.is_some() && self.link.has_hung_up() {
                return Err(FrontAnswer::VisitorGone);
            }
            let earlier = std::mem::replace(&mut admission, self.admit()?);
            if !Arc::ptr_eq(&earlier.pool, &admission.pool) {
                place = admission.pool.join_line(self.number);
            } else if let Some((instance, connection)) = turn {
                return Ok((admission, instance, connection));
            }
        }
    }

    async fn pass_answer(self, answer: InstanceAnswer, may_be_encoded: bool) -> Response<Download> {
        let InstanceAnswer { response, instance, connection, mut silence, admission } = answer;
        admission.pool.confirm_protocol();
        let mut visit = self.visit;
        let (mut head, body) = response.into_parts();
        visit.set_answer(head.status, AnswerSource::Application);
        if head.status.is_server_error() {
            instance.count_error();
        }
        remove_connection_headers(&mut head.headers);
        silence.reset();
        let has_events = head.status.is_success() && is_event_stream(&head.headers);
        if has_events {
            // A browser asks again when an event stream ends. Events that answer a POST are one long answer.
            if visit.method == Method::GET {
                visit.mark_stream();
            } else {
                visit.end_response_time();
            }
            silence = InstanceSilence::new(None, None);
        }
        match self.link.protocol {
            HopProtocol::Http => head.version = Version::HTTP_11,
            HopProtocol::Grpc => visit.end_response_time(),
        }
        let mut download = Download::of_instance(InstanceBody { body, connection, instance, silence }, visit);
        // Caddy leaves an answer alone if it has this header.
        if admission.has_stalling_encoder
            && may_be_encoded
            && !head.headers.contains_key(CONTENT_ENCODING)
            && (has_events || download.is_trickling().await)
        {
            head.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("identity"));
        }
        Response::from_parts(head, download)
    }
}

fn copy_head(request: &Request<Upload>) -> Request<Upload> {
    let mut copy = Request::new(Upload::default());
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    copy
}

fn switch_protocols(caddy_side: OnUpgrade, answer: InstanceAnswer, mut visit: Visit) -> Response<Download> {
    let InstanceAnswer { mut response, instance, connection, .. } = answer;
    visit.set_answer(response.status(), AnswerSource::Application);
    visit.mark_stream();
    let instance_side = hyper::upgrade::on(&mut response);
    tokio::spawn(async move {
        let _in_use = (instance, connection);
        let Ok((caddy_side, instance_side)) = tokio::try_join!(caddy_side, instance_side) else { return };
        let (mut from_visitor, mut to_visitor) = split(TokioIo::new(caddy_side));
        let (mut from_instance, mut to_instance) = split(TokioIo::new(instance_side));
        let upward = async {
            copy(&mut from_visitor, &mut to_instance).await.ok();
            to_instance.shutdown().await.ok();
            sleep(HALF_CLOSE_LIMIT).await;
        };
        // A write to an instance that has gone never returns, so the end of its answers ends both directions.
        let copied = tokio::select! {
            copied = copy(&mut from_instance, &mut to_visitor) => copied.ok(),
            () = upward => None,
            () = poll_fn(|context| visit.poll_cut_short(context)) => None,
        };
        visit.add_bytes(copied.unwrap_or(0));
    });
    *response.version_mut() = Version::HTTP_11;
    response.map(|_| Download::default())
}
