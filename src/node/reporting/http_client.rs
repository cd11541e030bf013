//! Posts JSON to a server that a node's file names. No error repeats the URL, which may be a secret.

use std::time::Duration;

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, USER_AGENT};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use quorate_core::config::HttpTarget;
use tokio::net::TcpStream;
use tokio_util::either::Either;
use tokio_util::task::AbortOnDropHandle;
use url::{Position, Url};

use crate::host_tls::{connect_tls, verifying_config};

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
    let stream = match url.scheme() {
        "https" => Either::Right(connect_tls(stream, host, verifying_config()?).await?),
        _ => Either::Left(stream),
    };
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let status = sender.send_request(request).await?.status();
    ensure!(status.is_success(), "it answered {status}");
    Ok(())
}
