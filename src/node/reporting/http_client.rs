//! Calls a server that an admin has named. Errors never include the URL, which may be a secret.

use std::time::{Duration, SystemTime};

use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use futures::StreamExt;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, HeaderValue, RETRY_AFTER, USER_AGENT};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use percent_encoding::percent_decode_str;
use quorate_host::host_tls::{connect_tls, verifying_config};
use quorate_host::http_request::{Connection, send_http_request};
use quorate_model::config::HttpTarget;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use url::{Position, Url};

const MAX_BODY_BYTES: usize = 4_096;
/// Hiding shorter words would make a response unreadable.
const MIN_CONCEALED_BYTES: usize = 3;
const BODY_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3_600);

#[derive(Debug, Default)]
pub struct DeliveryError {
    /// The cause, which viewers may read.
    pub message: String,
    /// The response's status; `None` if there was no response.
    pub status: Option<StatusCode>,
    pub retry_after: Option<Duration>,
    /// The beginning of the response. It may repeat the URL, so it belongs only in the node's log.
    pub body: String,
}

impl From<String> for DeliveryError {
    fn from(message: String) -> Self {
        Self { message, ..Self::default() }
    }
}

impl DeliveryError {
    /// Hides each word of the target's address and headers in the response, so that no quoting or escaping of the
    /// punctuation lets them into the log.
    pub fn conceal(mut self, target: &HttpTarget) -> Self {
        let address = target.url.0.split_once("://").map_or("", |(_, rest)| rest);
        let mut secrets =
            vec![address.to_owned(), percent_decode_str(address).decode_utf8_lossy().into_owned()];
        secrets.extend(Url::parse(&target.url.0).ok().as_ref().and_then(encode_login));
        secrets.extend(target.headers.iter().map(|(_, value)| value.0.clone()));
        let words = secrets.iter().flat_map(|secret| secret.split(|c: char| !c.is_alphanumeric()));
        let mut words = Vec::from_iter(words.filter(|word| word.len() >= MIN_CONCEALED_BYTES));
        words.sort_by_key(|word| std::cmp::Reverse(word.len()));
        for word in words {
            self.body = self.body.replace(word, "***");
        }
        self
    }
}

pub async fn post_json(target: &HttpTarget, body: String, limit: Duration) -> Result<String, DeliveryError> {
    call_server(Method::POST, target, body, limit).await
}

/// Succeeds on a status of 2xx, and returns the beginning of the response. Follows no redirect. A body is sent as
/// JSON, unless the target's headers name another type.
pub async fn call_server(
    method: Method,
    target: &HttpTarget,
    body: String,
    limit: Duration,
) -> Result<String, DeliveryError> {
    let (response, _connection) = timeout(limit, send_request(method, target, body))
        .await
        .map_err(|_| format!("no answer within {} s", limit.as_secs()))?
        .map_err(|error| format!("{error:#}"))?;
    let status = response.status();
    let retry_after = response.headers().get(RETRY_AFTER).and_then(|it| parse_retry_after(it.to_str().ok()?));
    let body = read_beginning(response.into_body()).await;
    if status.is_success() {
        return Ok(body);
    }
    // Discord also names the pause in the body.
    let retry_after = retry_after.or_else(|| {
        parse_retry_after(&serde_json::from_str::<serde_json::Value>(&body).ok()?["retry_after"].to_string())
    });
    Err(DeliveryError { message: format!("it answered {status}"), status: Some(status), retry_after, body })
}

/// Parses a date or a number of seconds. Some chat services send a fraction.
fn parse_retry_after(text: &str) -> Option<Duration> {
    let pause = match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok()?,
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok()?,
    };
    Some(pause.min(MAX_RETRY_AFTER))
}

/// The status alone decides the outcome, so a slow or broken body is not an error.
async fn read_beginning(body: Incoming) -> String {
    let parts = axum::body::Body::new(body).into_data_stream().take_until(tokio::time::sleep(BODY_TIMEOUT));
    let mut parts = std::pin::pin!(parts);
    let mut bytes = Vec::new();
    while bytes.len() < MAX_BODY_BYTES
        && let Some(Ok(part)) = parts.next().await
    {
        bytes.extend_from_slice(&part);
    }
    bytes.truncate(MAX_BODY_BYTES);
    String::from_utf8_lossy(&bytes).into_owned()
}

fn encode_login(url: &Url) -> Option<String> {
    let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
    (login != ":").then(|| BASE64_STANDARD.encode(Vec::from_iter(percent_decode_str(&login))))
}

fn build_request(
    method: Method,
    url: &Url,
    target: &HttpTarget,
    body: String,
) -> anyhow::Result<Request<String>> {
    let mut request = Request::builder()
        .method(method)
        .uri(&url[Position::BeforePath..Position::AfterQuery])
        .header(HOST, &url[Position::BeforeHost..Position::AfterPort])
        .header(USER_AGENT, concat!("quorate/", env!("CARGO_PKG_VERSION")))
        .body(body)?;
    if !request.body().is_empty() {
        request.headers_mut().insert(CONTENT_TYPE, "application/json".parse()?);
    }
    if let Some(login) = encode_login(url) {
        request.headers_mut().insert(AUTHORIZATION, format!("Basic {login}").parse()?);
    }
    for (name, value) in &target.headers {
        // As text, only ASCII would be accepted.
        request
            .headers_mut()
            .insert(name.parse::<HeaderName>()?, HeaderValue::from_bytes(value.0.as_bytes())?);
    }
    Ok(request)
}

async fn send_request(
    method: Method,
    target: &HttpTarget,
    body: String,
) -> anyhow::Result<(Response<Incoming>, AbortOnDropHandle<hyper::Result<()>>)> {
    let url = Url::parse(&target.url.0).context("its URL cannot be read")?;
    let request = build_request(method, &url, target, body)?;
    let host = url.host_str().context("its URL has no host")?.trim_matches(['[', ']']);
    let stream = TcpStream::connect((host, url.port_or_known_default().unwrap_or_default())).await?;
    let stream: Box<dyn Connection> = match url.scheme() {
        "https" => {
            let connected = connect_tls(stream, host, verifying_config()?).await;
            // The error about a wrong certificate names the host.
            Box::new(connected.map_err(|error| anyhow::Error::msg(error.to_string().replace(host, "***")))?)
        }
        _ => Box::new(stream),
    };
    Ok(send_http_request(stream, request).await?)
}

#[cfg(test)]
mod tests {
    use quorate_model::config::HiddenText;

    use super::*;

    #[test]
    fn a_header_that_is_not_ascii_is_sent_as_it_was_written() {
        let target = HttpTarget {
            url: HiddenText("http://127.0.0.1/hook".to_owned()),
            headers: vec![("Team".to_owned(), HiddenText("Büro".to_owned()))],
        };
        let request = build_request(Method::POST, &target.url.0.parse().unwrap(), &target, String::new());
        assert_eq!(request.unwrap().headers()["team"].as_bytes(), "Büro".as_bytes());
    }

    #[test]
    fn a_response_that_repeats_the_request_reveals_no_secret() {
        let target = HttpTarget {
            url: HiddenText("http://ops:hush@127.0.0.1/hooks/s3cret".to_owned()),
            headers: vec![("Key".to_owned(), HiddenText("t0ken".to_owned()))],
        };
        let body = "no route %2Fhooks%2Fs3cret for b3BzOmh1c2g= with t0ken".to_owned();
        let error = DeliveryError { body, ..DeliveryError::default() }.conceal(&target);
        assert_eq!(error.body, "no route %2F***%2F*** for ***= with ***");
    }
}
