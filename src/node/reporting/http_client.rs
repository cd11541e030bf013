//! Posts JSON to a server named in a node's config file. Errors never include the URL, which may be a secret.

use std::time::Duration;

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, USER_AGENT};
use percent_encoding::percent_decode_str;
use quorate_host::host_tls::{connect_tls, verifying_config};
use quorate_host::http_request::{Connection, send_http_request};
use quorate_model::config::HttpTarget;
use tokio::net::TcpStream;
use url::{Position, Url};

/// Succeeds on a status of 2xx. Follows no redirect.
pub async fn post_json(target: &HttpTarget, body: String, limit: Duration) -> Result<(), String> {
    let sent = tokio::time::timeout(limit, send_request(target, body)).await;
    sent.map_err(|_| format!("no answer within {} s", limit.as_secs()))?.map_err(|error| format!("{error:#}"))
}

async fn send_request(target: &HttpTarget, body: String) -> anyhow::Result<()> {
    let url = Url::parse(&target.url.0).context("its URL cannot be read")?;
    let mut request = http::Request::post(&url[Position::BeforePath..Position::AfterQuery])
        .header(HOST, &url[Position::BeforeHost..Position::AfterPort])
        .header(CONTENT_TYPE, "application/json")
        .header(USER_AGENT, concat!("quorate/", env!("CARGO_PKG_VERSION")))
        .body(body)?;
    if !url.username().is_empty() || url.password().is_some() {
        let login: Vec<u8> =
            percent_decode_str(&format!("{}:{}", url.username(), url.password().unwrap_or_default()))
                .collect();
        request
            .headers_mut()
            .insert(AUTHORIZATION, format!("Basic {}", BASE64_STANDARD.encode(login)).parse()?);
    }
    for (name, value) in &target.headers {
        request.headers_mut().insert(name.parse::<HeaderName>()?, value.0.parse()?);
    }
    let host = url.host_str().context("its URL has no host")?.trim_matches(['[', ']']);
    let stream = TcpStream::connect((host, url.port_or_known_default().unwrap_or_default())).await?;
    let stream: Box<dyn Connection> = match url.scheme() {
        "https" => Box::new(connect_tls(stream, host, verifying_config()?).await?),
        _ => Box::new(stream),
    };
    let status = send_http_request(stream, request).await?.0.status();
    ensure!(status.is_success(), "it answered {status}");
    Ok(())
}
