//! The answers that the front gives itself.

use hyper::Uri;
use hyper::body::Bytes;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::{Response, StatusCode};

use super::download::Download;
use super::headers::set_mark;
use super::visit::Visit;
use super::{FAILURE_HEADER, HEALTH_HEADER};
use crate::counting::AnswerSource;

const RETRY_SECONDS: HeaderValue = HeaderValue::from_static("30");
/// The realm is Caddy's, so that a browser keeps its password if a route passes from one to the other.
const PASSWORD_CHALLENGE: HeaderValue = HeaderValue::from_static("Basic realm=\"restricted\"");

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FrontAnswer {
    Healthy,
    PartlyHealthy,
    /// To HTTPS on this name.
    Redirect(String),
    UnknownName,
    Closed,
    NeedsPassword,
    Maintenance,
    NoInstance,
    Overloaded,
    Stopping,
    /// The connection broke after the request was sent.
    NoAnswer,
    InstanceSilent,
    VisitorSilent,
    /// Nobody reads this answer.
    VisitorGone,
    Tunnel,
    LongAddress,
    NoHttp2,
}

impl FrontAnswer {
    fn describe(&self) -> (StatusCode, &'static str) {
        const UNAVAILABLE: StatusCode = StatusCode::SERVICE_UNAVAILABLE;
        match self {
            Self::Healthy => (StatusCode::OK, "ok"),
            Self::PartlyHealthy => (UNAVAILABLE, "This host does not reach all services."),
            Self::Redirect(_) => (StatusCode::PERMANENT_REDIRECT, ""),
            Self::UnknownName => (UNAVAILABLE, "No service has this host name."),
            Self::Closed => (UNAVAILABLE, "The settings for this host name are not loaded."),
            // Caddy, which checks the passwords of single paths, sends no text either.
            Self::NeedsPassword => (StatusCode::UNAUTHORIZED, ""),
            Self::Maintenance => (UNAVAILABLE, "This site is down for maintenance."),
            Self::NoInstance => (UNAVAILABLE, "No instance of this service is healthy."),
            Self::Overloaded => (UNAVAILABLE, "Too many requests are waiting."),
            Self::Stopping => (UNAVAILABLE, "This host is restarting."),
            Self::NoAnswer => (StatusCode::BAD_GATEWAY, "The application did not give a valid answer."),
            Self::InstanceSilent => (StatusCode::GATEWAY_TIMEOUT, "The application did not answer in time."),
            Self::VisitorSilent => (StatusCode::REQUEST_TIMEOUT, "The rest of the request did not arrive."),
            Self::VisitorGone => (StatusCode::BAD_REQUEST, "The request is incomplete."),
            Self::LongAddress => (StatusCode::URI_TOO_LONG, "The address is too long."),
            Self::NoHttp2 => {
                (StatusCode::HTTP_VERSION_NOT_SUPPORTED, "The application does not answer gRPC.")
            }
            Self::Tunnel => (StatusCode::METHOD_NOT_ALLOWED, "This server opens no tunnels."),
        }
    }

    /// A visitor who has not passed a service's password does not get its page either.
    fn find_page(&self, visit: &Visit) -> Option<String> {
        if !matches!(self, Self::Maintenance | Self::NoInstance | Self::Overloaded | Self::Stopping) {
            return None;
        }
        visit.front.routing.borrow().routes.services.get(visit.service.as_ref()?)?.maintenance_page.clone()
    }

    pub(super) fn respond(self, mut visit: Visit) -> Response<Download> {
        let (status, text) = self.describe();
        let (kind, body) = match self.find_page(&visit) {
            Some(page) => ("text/html; charset=utf-8", Bytes::from(page)),
            None => ("text/plain; charset=utf-8", Bytes::from_static(text.as_bytes())),
        };
        let mut response = Response::new(());
        *response.status_mut() = status;
        let headers = response.headers_mut();
        if let Self::Redirect(name) = &self {
            headers.extend(make_location(name, &visit.uri).map(|location| (LOCATION, location)));
        } else {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
        match self {
            Self::Healthy => drop(headers.insert(HEALTH_HEADER, HeaderValue::from_static("serving"))),
            Self::Maintenance => drop(headers.insert(RETRY_AFTER, RETRY_SECONDS)),
            Self::NeedsPassword => drop(headers.insert(WWW_AUTHENTICATE, PASSWORD_CHALLENGE)),
            Self::NoAnswer | Self::InstanceSilent => set_mark(headers, FAILURE_HEADER),
            _ => {}
        }
        match self {
            Self::VisitorGone => {}
            // Every browser gets this answer once, and it says nothing about the service.
            Self::NeedsPassword => visit.service = None,
            Self::Maintenance => visit.set_answer(status, AnswerSource::Maintenance),
            _ => visit.set_answer(status, AnswerSource::Front),
        }
        response.map(|()| Download::of_front(body, visit))
    }
}

/// The same path and query under another name. Some clients do not escape what is not ASCII.
fn make_location(name: &str, uri: &Uri) -> Option<HeaderValue> {
    let path = uri.path_and_query().map(|path| path.as_str()).filter(|path| path.starts_with('/'));
    HeaderValue::from_bytes(format!("https://{name}{}", path.unwrap_or("/")).as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_keeps_a_path_that_is_not_ascii() {
        let location = make_location("shop.example", &"/menü?q=café".parse().unwrap()).unwrap();
        assert_eq!(location.as_bytes(), "https://shop.example/menü?q=café".as_bytes());
    }
}
