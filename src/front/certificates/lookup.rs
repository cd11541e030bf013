//! The server on loopback that the visitors' Caddy asks for certificates, and for the answers to challenges.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_host::lock::lock;
use quorate_model::front::{FrontProblem, FrontRole, FrontRoutes, FrontSpec};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::copier::CertificateCopier;
use super::exchange::{TextRequest, accept_all, answer_requests, fetch_text};
use super::orders::CertificateOrders;
use super::own::OwnCertificates;
use super::protocol::{CHALLENGE_PATH, IssuedFiles, IssuerOffer};
use super::served::ServedCopies;
use super::storage::CaddyStorage;

/// A challenge can arrive before this host has heard where the issuer is. Authorities wait about ten seconds.
const CHALLENGE_PATIENCE: Duration = Duration::from_secs(8);
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(2);
const CHALLENGE_PAUSE: Duration = Duration::from_millis(250);

enum CertificateSupply {
    Copied(Arc<CertificateCopier>),
    Ordered(CaddyStorage, watch::Receiver<IssuerOffer>),
}

struct CertificateLookup {
    /// Every account of the host can reach the port, so only a request with this header gets a key.
    authorization: String,
    own: Mutex<OwnCertificates>,
    supply: CertificateSupply,
    routes: watch::Receiver<Arc<FrontRoutes>>,
}

impl CertificateLookup {
    async fn answer(self: Arc<Self>, request: TextRequest) -> Option<String> {
        if request.path.starts_with(CHALLENGE_PATH) {
            return match &self.supply {
                CertificateSupply::Copied(_) => {
                    timeout(CHALLENGE_PATIENCE, self.forward_challenge(&request)).await.ok()?
                }
                CertificateSupply::Ordered(storage, _) => storage.answer_challenge(&request.path),
            };
        }
        if request.path != "/" || request.authorization != self.authorization {
            return None;
        }
        self.find_bundle(&request.find_parameter("server_name")?.to_ascii_lowercase())
    }

    fn find_bundle(&self, name: &str) -> Option<String> {
        if let Some(own) = lock(&self.own).find(name) {
            return Some(own.pem.clone());
        }
        match &self.supply {
            CertificateSupply::Copied(copier) => copier.served.find(name),
            CertificateSupply::Ordered(_, offer) => {
                offer.borrow().certificates.get(name).map(IssuedFiles::to_pem)
            }
        }
    }

    async fn forward_challenge(&self, request: &TextRequest) -> Option<String> {
        loop {
            if let Ok(Ok(answer)) = timeout(CHALLENGE_TIMEOUT, self.ask_issuer(request)).await {
                return answer;
            }
            sleep(CHALLENGE_PAUSE).await;
        }
    }

    async fn ask_issuer(&self, request: &TextRequest) -> anyhow::Result<Option<String>> {
        let issuer = self.routes.borrow().issuer.clone().context("there is no issuer")?;
        let stream = TcpStream::connect((issuer.http.host.as_str(), issuer.http.port)).await?;
        fetch_text(Box::new(stream), &request.host, &request.path).await
    }
}

/// The certificates of a front that serves visitors. They are kept current until this value is dropped.
pub(crate) struct FrontCertificates {
    lookup: Arc<CertificateLookup>,
    address: SocketAddr,
    login: String,
    _tasks: JoinSet<()>,
}

impl FrontCertificates {
    /// `folder` is the instance's working directory, and `storage` the state folder of a single front. The certificates
    /// that this host has are served as soon as this returns.
    pub(crate) async fn start(
        folder: &Path,
        storage: Option<&Path>,
        spec: &FrontSpec,
        routes: watch::Receiver<Arc<FrontRoutes>>,
    ) -> anyhow::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let mut tasks = JoinSet::new();
        let supply = if spec.role == FrontRole::EveryNode {
            let served = ServedCopies::open(folder).context("cannot open the copies of the certificates")?;
            let copier = Arc::new(CertificateCopier::new(served));
            tasks.spawn(copier.clone().run(routes.clone()));
            CertificateSupply::Copied(copier)
        } else {
            let storage =
                CaddyStorage::open(storage.context("the front has no state folder")?, spec.directory())?;
            let orders = CertificateOrders::new(folder, spec, storage.clone(), routes.clone());
            let offer = orders.subscribe();
            tasks.spawn(orders.run());
            CertificateSupply::Ordered(storage, offer)
        };
        let login = format!("front:{:032x}", rand::random::<u128>());
        let lookup = Arc::new(CertificateLookup {
            authorization: format!("Basic {}", STANDARD.encode(&login)),
            own: Mutex::new(OwnCertificates::new(folder, spec)),
            supply,
            routes,
        });
        let shared = lookup.clone();
        tasks.spawn(accept_all(listener, move |stream| {
            let lookup = shared.clone();
            answer_requests(stream, move |request| lookup.clone().answer(request))
        }));
        Ok(Self { lookup, address, login, _tasks: tasks })
    }

    /// The URL for Caddy's `get_certificate http`. It holds a password, so no other account may read the configuration.
    pub(crate) fn lookup_url(&self) -> String {
        format!("http://{}@{}/", self.login, self.address)
    }

    /// Where Caddy has to pass the plain requests for `/.well-known/acme-challenge/*`.
    pub(crate) fn challenge_address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn list_problems(&self) -> Vec<FrontProblem> {
        let mut problems = lock(&self.lookup.own).list_problems();
        let failed_orders = match &self.lookup.supply {
            CertificateSupply::Copied(copier) => {
                problems
                    .extend(lock(&copier.failure).clone().map(|reason| FrontProblem::CopyFailed { reason }));
                lock(&copier.failed_orders).clone()
            }
            CertificateSupply::Ordered(_, offer) => offer.borrow().failures.clone(),
        };
        problems.extend(
            failed_orders.into_iter().map(|(name, reason)| FrontProblem::OrderFailed { name, reason }),
        );
        problems
    }
}
