//! The HTTP port: health for anyone, REST and metrics for those whom the API would let in.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio_rustls::rustls::ServerConfig;
use tonic::Status;
use tonic::transport::server::Connected;
use tower::ServiceExt;

use crate::api::rest::CallerCheck;
use crate::transport::{ConnectionAuth, ConnectionLimits, LimitedListener, SecretLayer};

/// Encryption is demanded by the request and not by the port, since load balancers ask for health without it.
pub(in crate::node) fn check_callers_by(layer: SecretLayer, requires_tls: Arc<AtomicBool>) -> CallerCheck {
    Box::new(move |call, request| {
        let connection = request.extensions.get::<ConnectionAuth>();
        if requires_tls.load(Ordering::Relaxed) && connection.is_some_and(ConnectionAuth::is_exposed) {
            return Err(Status::permission_denied("denied: this cluster requires encryption; use https"));
        }
        layer.identify_caller(call, &request.headers, connection)
    })
}

/// Serves until `end`. A connection carries one request, so none stays idle and each has one token.
pub(in crate::node) async fn serve_http(
    listener: TcpListener,
    routes: Router,
    limits: ConnectionLimits,
    tls: Arc<ServerConfig>,
    end: impl Future<Output = ()>,
) {
    let mut tls = Arc::unwrap_or_clone(tls);
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    let mut listener = LimitedListener::new(listener, limits).accept_tls(tls.into());
    let mut end = std::pin::pin!(end);
    loop {
        let connection = tokio::select! {
            connection = listener.accept() => connection,
            () = &mut end => return,
        };
        let (auth, routes) = (connection.connect_info(), routes.clone());
        let answer = service_fn(move |mut request: http::Request<hyper::body::Incoming>| {
            request.extensions_mut().insert(auth.clone());
            routes.clone().oneshot(request)
        });
        tokio::spawn(
            http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(connection), answer),
        );
    }
}
