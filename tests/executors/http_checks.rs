//! HTTP checks against servers that require their own host name, redirect, or use a self-signed certificate.

use std::sync::Arc;

use quorate_host::host_tls::crypto_provider;
use quorate_model::observation::Health;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::health::{checked, comes_to, executor};
use crate::rig::Rig;

const SELF_SIGNED: &[u8] = include_bytes!("self-signed.pem");

fn self_signed_tls() -> TlsAcceptor {
    let certificates = CertificateDer::pem_slice_iter(SELF_SIGNED).collect::<Result<_, _>>().unwrap();
    let key = PrivateKeyDer::from_pem_slice(SELF_SIGNED).unwrap();
    let builder = ServerConfig::builder_with_provider(Arc::new(crypto_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    TlsAcceptor::from(Arc::new(builder.with_single_cert(certificates, key).unwrap()))
}

/// Starts a server that lives as long as the runtime, and returns its port. Unknown pages redirect to the login page.
async fn serve(tls: Option<TlsAcceptor>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            match tls.clone() {
                None => drop(tokio::spawn(answer(stream))),
                Some(tls) => drop(tokio::spawn(async move {
                    if let Ok(stream) = tls.accept(stream).await {
                        answer(stream).await;
                    }
                })),
            }
        }
    });
    port
}

async fn answer(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        match stream.read_u8().await {
            // No HTTP request starts with this byte: the client is attempting a TLS handshake on a plain port.
            Ok(22) if request.is_empty() => {
                let _ = stream.read(&mut [0; 16_384]).await;
                break;
            }
            Ok(byte) => request.push(byte),
            Err(_) => return,
        }
    }
    let request = String::from_utf8_lossy(&request).to_lowercase();
    let head = if !request.contains("host: shop.example\r\n") {
        "400 Bad Request"
    } else if request.starts_with("get /health ") {
        "200 OK"
    } else if request.starts_with("get /login ") {
        "500 Internal Server Error"
    } else {
        "302 Found\r\nlocation: /login"
    };
    let _ = stream.write_all(format!("HTTP/1.1 {head}\r\ncontent-length: 0\r\n\r\n").as_bytes()).await;
    let _ = stream.shutdown().await;
}

#[tokio::test]
async fn what_a_server_answers_is_told_with_the_key_that_helps() {
    let mut rig = Rig::new().await;
    let (executor, _guard) = executor(&mut rig).await;
    let plain = serve(None).await;
    let tls = serve(Some(self_signed_tls())).await;
    let named = json!({"Host": "shop.example"});
    let good = Health::Healthy;
    let bad = Health::Unhealthy;
    let cases = [
        (
            "strict",
            plain,
            json!({"path": "/health"}),
            bad,
            "/health answered 400; if it answers only to its own name",
        ),
        ("named", plain, json!({"path": "/health", "headers": named}), good, "/health answered 200"),
        ("redirect", plain, json!({"headers": named}), good, "/ answered 302 to /login"),
        ("follow", plain, json!({"headers": named, "follow_redirects": true}), bad, "/login answered 500"),
        (
            "refuse",
            plain,
            json!({"headers": named, "expected_status": [200]}),
            bad,
            "/ answered 302 to /login",
        ),
        ("plain", plain, json!({"scheme": "https"}), bad, "answers without TLS: write scheme: http"),
        ("tls", tls, json!({"headers": named}), bad, "speaks TLS: write scheme: https"),
        ("untrusted", tls, json!({"scheme": "https", "headers": named}), bad, "tls_skip_verify: true"),
        (
            "trusted",
            tls,
            json!({"scheme": "https", "tls_skip_verify": true, "path": "/health", "headers": named}),
            good,
            "/health answered 200",
        ),
    ];
    for (name, port, mut http, health, said) in cases {
        http["port"] = port.into();
        let check = json!({"http": http, "host": "127.0.0.1", "start_period": "0s"});
        executor.start_instance(checked(name, &["/bin/sleep", "100"], check)).await.unwrap();
        let report = comes_to(&executor, name, health).await;
        assert!(report.last_probe().contains(said), "{name}: {}", report.last_probe());
        assert!(
            report.last_probe().contains(&format!("127.0.0.1:{port}")),
            "{name}: {}",
            report.last_probe()
        );
    }
}
