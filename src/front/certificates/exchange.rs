//! Both sides of a GET that is answered with a text.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use quorate_host::http_request::{Connection, send_http_request};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// This is enough for more than ten thousand certificates.
const MAX_ANSWER_BYTES: usize = 64 * 1024 * 1024;
/// An error in accepting usually means that the process has no descriptor left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct TextRequest {
    pub(super) path: String,
    pub(super) host: String,
    pub(super) authorization: String,
    query: String,
}

impl TextRequest {
    fn new(request: &Request<Incoming>) -> Self {
        let read_header = |name: HeaderName| {
            request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned()
        };
        Self {
            path: request.uri().path().to_owned(),
            host: read_header(HOST),
            authorization: read_header(AUTHORIZATION),
            query: request.uri().query().unwrap_or_default().to_owned(),
        }
    }

    pub(super) fn find_parameter(&self, name: &str) -> Option<&str> {
        self.query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }
}

/// Gives each connection a task. Those end when this future is dropped.
pub(super) async fn accept_all<Serve, Served>(listener: TcpListener, serve: Serve)
where
    Serve: Fn(TcpStream) -> Served,
    Served: Future<Output = ()> + Send + 'static,
{
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let _only_slower_without = stream.set_nodelay(true);
        while connections.try_join_next().is_some() {}
        connections.spawn(serve(stream));
    }
}

/// Answers until the client closes the connection. `None` becomes the status 404.
pub(super) async fn answer_requests<Stream, Answer, Answered>(stream: Stream, answer: Answer)
where
    Stream: Connection + 'static,
    Answer: Fn(TextRequest) -> Answered,
    Answered: Future<Output = Option<String>>,
{
    let service = service_fn(move |request: Request<Incoming>| {
        let answered = answer(TextRequest::new(&request));
        async move { Ok::<_, Infallible>(build_response(answered.await)) }
    });
    let _concerns_only_the_client =
        http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
}

fn build_response(text: Option<String>) -> Response<String> {
    let status = if text.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND };
    let mut response = Response::new(text.unwrap_or_default());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}

/// Returns `None` for the status 404.
pub(super) async fn fetch_text(
    stream: Box<dyn Connection>,
    host: &str,
    path: &str,
) -> anyhow::Result<Option<String>> {
    let request = Request::get(path).header(HOST, host).body(String::new())?;
    let (response, _connection) = send_http_request(stream, request).await?;
    let status = response.status();
    if status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    ensure!(status == StatusCode::OK, "it answers with {status}");
    let body = Limited::new(response.into_body(), MAX_ANSWER_BYTES).collect().await;
    let bytes = body.map_err(|error| anyhow!("{error}"))?.to_bytes();
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}
