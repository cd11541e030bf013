//! Tries a service as its clients do, and asks a proxy which files it has loaded. Neither affects an instance's health.

use std::io::{self, ErrorKind};
use std::time::Duration;

use hyper::Request;
use hyper::http::response::Parts;
use quorate_host::http_request::{Connection, send_http_request};
use quorate_host::network::tcp::knock;
use quorate_model::probes::{CertificateTrust, Entrance, EntranceKind, NoAnswer};
use quorate_model::spec::{HealthCheck, HealthProbe};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use crate::probe_tls::{open_as_visitor, open_unless_refused};

/// Long enough to send a lost packet again.
const KNOCK_TIMEOUT: Duration = Duration::from_secs(2);
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);
const LOADED_HEADER: &str = "quorate-loaded";

pub async fn try_entrance(entrance: &Entrance) -> Result<CertificateTrust, NoAnswer> {
    let address = (entrance.host.as_str(), entrance.port);
    let outcome = match &entrance.kind {
        EntranceKind::Route { name, path, .. } => timeout(PAGE_TIMEOUT, ask_front(address, name, path)).await,
        EntranceKind::Port | EntranceKind::FloatingAddress | EntranceKind::OtherAddress => {
            let knocked = timeout(KNOCK_TIMEOUT, knock_at_any(address)).await;
            knocked.map(|outcome| outcome.map(|()| CertificateTrust::NotJudged))
        }
    };
    outcome.unwrap_or(Err(NoAnswer::Timeout))
}

fn classify(error: io::Error) -> NoAnswer {
    match error.kind() {
        ErrorKind::ConnectionRefused => NoAnswer::Refused,
        ErrorKind::TimedOut => NoAnswer::Timeout,
        ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe => NoAnswer::Closed,
        _ => NoAnswer::NoRoute,
    }
}

async fn knock_at_any(address: (&str, u16)) -> Result<(), NoAnswer> {
    let mut failure = NoAnswer::NoRoute;
    for resolved in lookup_host(address).await.map_err(classify)? {
        match knock(resolved).await {
            Ok(()) => return Ok(()),
            Err(error) => failure = classify(error),
        }
    }
    Err(failure)
}

async fn ask_front(address: (&str, u16), name: &str, path: &str) -> Result<CertificateTrust, NoAnswer> {
    let connect = async || TcpStream::connect(address).await.map_err(classify);
    let (session, trust) = match open_as_visitor(connect().await?, name).await.map_err(classify)? {
        Ok(session) => (Some(session), CertificateTrust::Trusted),
        // The page is judged apart from its certificate.
        Err(trust) => (open_unless_refused(connect().await?, name).await.map_err(classify)?, trust),
    };
    // The front's own node reports a missing certificate, and knows how long its order may take.
    let Some(session) = session else { return Ok(trust) };
    match fetch_head(Box::new(session), name, path).await.ok_or(NoAnswer::Closed)?.status.as_u16() {
        status @ (500 | 502..=504) => Err(NoAnswer::Status(status)),
        _ => Ok(trust),
    }
}

async fn fetch_head(stream: Box<dyn Connection>, host: &str, path: &str) -> Option<Parts> {
    let request = Request::get(path).header("host", host).header("user-agent", "quorate-probe");
    let request = request.header("connection", "close").body(String::new()).ok()?;
    Some(send_http_request(stream, request).await.ok()?.0.into_parts().0)
}

/// The digests that a local instance names in the answer to its health check; `None` without such an answer.
pub async fn ask_loaded_digests(check: &HealthCheck) -> Option<Vec<String>> {
    let HealthProbe::Http { port, path } = &check.probe else { return None };
    let host = check.host.as_deref().unwrap_or("127.0.0.1");
    let ask = async { fetch_head(Box::new(TcpStream::connect((host, *port)).await.ok()?), host, path).await };
    let head = timeout(KNOCK_TIMEOUT, ask).await.ok()?.filter(|head| head.status.is_success())?;
    let values = head.headers.get_all(LOADED_HEADER).iter().filter_map(|value| value.to_str().ok());
    Some(values.flat_map(|value| value.split(',')).map(|digest| digest.trim().to_owned()).collect())
}
