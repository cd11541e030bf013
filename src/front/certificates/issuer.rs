//! The issuer's servers: the answers to challenges, the copies for the fronts, and the health check.

use std::future::ready;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use quorate_model::front::{COPIES_PORT, FrontInstance, FrontRoutes, FrontSpec, HEALTH_PORT, HTTP_PORT};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::exchange::{TextRequest, accept_all, answer_requests};
use super::orders::CertificateOrders;
use super::pair_tls::configure_server;
use super::protocol::{CHANGES_PATH, IssuerOffer, LONGEST_WAIT};
use super::storage::CaddyStorage;

/// How long a client may keep a connection without having shown the pair's certificate.
const STRANGER_TIME: Duration = Duration::from_secs(10);

/// The issuer works until this value is dropped.
pub(crate) struct CertificateIssuer {
    tasks: JoinSet<()>,
}

impl CertificateIssuer {
    /// `folder` is the instance's working directory, and `storage` its state folder.
    pub(crate) async fn start(
        folder: &Path,
        storage: &Path,
        spec: &FrontSpec,
        routes: watch::Receiver<Arc<FrontRoutes>>,
    ) -> anyhow::Result<Self> {
        let storage = CaddyStorage::open(storage, spec.directory())?;
        let orders = CertificateOrders::new(folder, spec, storage.clone(), routes.clone());
        let offer = orders.subscribe();
        let instance = routes.borrow().instance.clone();
        let challenges = listen(&instance, &instance.listen, HTTP_PORT).await?;
        let copies = listen(&instance, &instance.listen, COPIES_PORT).await?;
        let health = listen(&instance, "127.0.0.1", HEALTH_PORT).await?;
        let mut tasks = JoinSet::new();
        tasks.spawn(orders.run());
        tasks.spawn(accept_all(challenges, move |stream| serve_challenges(stream, storage.clone())));
        tasks.spawn(accept_all(copies, move |stream| serve_copies(stream, routes.clone(), offer.clone())));
        tasks.spawn(accept_all(health, |stream| answer_requests(stream, |_| ready(Some(String::new())))));
        Ok(Self { tasks })
    }

    /// Returns only if a part of the issuer has ended. The process should then end too, so that it is restarted.
    pub(crate) async fn await_failure(&mut self) {
        self.tasks.join_next().await;
    }
}

async fn listen(instance: &FrontInstance, host: &str, name: &str) -> anyhow::Result<TcpListener> {
    let port = *instance.ports.get(name).with_context(|| format!("the issuer has no port named {name}"))?;
    TcpListener::bind((host, port)).await.with_context(|| format!("cannot listen on port {port} of {host}"))
}

async fn serve_challenges(stream: TcpStream, storage: CaddyStorage) {
    let answer = move |request: TextRequest| ready(storage.answer_challenge(&request.path));
    let _closed_either_way = timeout(STRANGER_TIME, answer_requests(stream, answer)).await;
}

async fn serve_copies(
    stream: TcpStream,
    routes: watch::Receiver<Arc<FrontRoutes>>,
    offer: watch::Receiver<IssuerOffer>,
) {
    // The pair changes with the cluster's secret, so each connection reads it, and none lasts long.
    let config = routes.borrow().pair.as_ref().map(configure_server);
    let Some(Ok(config)) = config else { return };
    let Ok(Ok(stream)) = timeout(STRANGER_TIME, TlsAcceptor::from(config).accept(stream)).await else {
        return;
    };
    let answer = move |request: TextRequest| answer_front(request, offer.clone());
    let _closed_either_way = timeout(LONGEST_WAIT * 2, answer_requests(stream, answer)).await;
}

async fn answer_front(request: TextRequest, mut offer: watch::Receiver<IssuerOffer>) -> Option<String> {
    if request.path != CHANGES_PATH {
        return Some(offer.borrow().find_file(&request.path).unwrap_or_default());
    }
    let known = request.find_parameter("after").unwrap_or_default().to_owned();
    let waited = timeout(LONGEST_WAIT, offer.wait_for(move |offer| offer.version != known)).await;
    let changed = waited.ok().and_then(Result::ok);
    serde_json::to_string(&changed.as_deref()).ok()
}
