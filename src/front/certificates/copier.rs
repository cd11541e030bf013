//! Copies the certificates from the issuer to this host. No copy is changed or dropped unless the issuer has answered.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Write, stderr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use quorate_host::host_tls::connect_tls;
use quorate_host::lock::lock;
use quorate_model::front::{FrontEndpoint, FrontPair, FrontRoutes};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::exchange::fetch_text;
use super::pair_tls::{PAIR_NAME, configure_client};
use super::protocol::{
    CHANGES_PATH, FAILURES_PATH, IssuedFiles, IssuerOffer, LONGEST_WAIT, OrderLog, shorten_reason,
};
use super::served::ServedCopies;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const TRANSFER_TIME: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Copies fail for a while in every failover of the issuer, which is no problem of this front.
const TOLERATED_FAILURE: Duration = Duration::from_secs(60);

#[derive(PartialEq, Eq)]
pub(super) struct IssuerLink {
    endpoint: FrontEndpoint,
    pair: FrontPair,
    names: BTreeSet<String>,
}

impl IssuerLink {
    pub(super) fn find(routes: &FrontRoutes) -> Option<Self> {
        let endpoint = routes.issuer.as_ref().filter(|_| !routes.is_cut_off)?.copies.clone();
        Some(Self { endpoint, pair: routes.pair.clone()?, names: routes.list_orderable_names() })
    }

    async fn fetch(&self, path: &str) -> anyhow::Result<String> {
        let config = configure_client(&self.pair)?;
        let connecting = async {
            let stream = TcpStream::connect((self.endpoint.host.as_str(), self.endpoint.port)).await?;
            stream.set_nodelay(true)?;
            connect_tls(stream, PAIR_NAME, config).await
        };
        let stream =
            timeout(CONNECT_TIMEOUT, connecting).await.ok().context("it accepts no connection")??;
        let answer =
            timeout(LONGEST_WAIT + TRANSFER_TIME, fetch_text(Box::new(stream), PAIR_NAME, path)).await;
        Ok(answer.ok().context("it does not answer")??.unwrap_or_default())
    }

    /// Asks an issuer from the recipe of 0.12, which has only single files.
    pub(super) async fn fetch_files(&self) -> anyhow::Result<IssuerOffer> {
        let mut log = OrderLog::default();
        self.fetch(FAILURES_PATH).await?.lines().for_each(|line| log.read_line(line));
        let mut certificates = BTreeMap::new();
        for name in &self.names {
            let chain = self.fetch(&format!("/{name}.crt")).await?;
            if !chain.is_empty() {
                let key = self.fetch(&format!("/{name}.key")).await?;
                certificates.insert(name.clone(), IssuedFiles { chain, key });
            }
        }
        // Its log also has the failures that were overcome since.
        log.failures.retain(|name, _| self.names.contains(name) && !certificates.contains_key(name));
        Ok(IssuerOffer::new(certificates, log.failures))
    }
}

pub(super) struct CertificateCopier {
    pub(super) served: Arc<ServedCopies>,
    pub(super) failed_orders: Mutex<BTreeMap<String, String>>,
    /// Why copies have been failing for a while.
    pub(super) failure: Mutex<Option<String>>,
}

impl CertificateCopier {
    pub(super) fn new(served: ServedCopies) -> Self {
        Self { served: Arc::new(served), failed_orders: Mutex::default(), failure: Mutex::default() }
    }

    pub(super) async fn run(self: Arc<Self>, mut routes: watch::Receiver<Arc<FrontRoutes>>) {
        loop {
            let link = IssuerLink::find(&routes.borrow_and_update());
            *lock(&self.failure) = None;
            let changed = async { routes.wait_for(|routes| IssuerLink::find(routes) != link).await.is_ok() };
            let goes_on = match &link {
                Some(link) => tokio::select! {
                    goes_on = changed => goes_on,
                    () = self.follow(link) => true,
                },
                None => changed.await,
            };
            if !goes_on {
                return;
            }
        }
    }

    async fn follow(&self, link: &IssuerLink) {
        let mut version = String::new();
        let mut failing_since = None;
        loop {
            let pause = match self.copy_once(link, &mut version).await {
                Ok(pause) => {
                    failing_since = None;
                    *lock(&self.failure) = None;
                    pause
                }
                Err(error) => {
                    let reason = shorten_reason(&format!("{}: {error:#}", link.endpoint));
                    let since = failing_since.get_or_insert_with(|| {
                        writeln!(stderr(), "cannot copy the certificates from {reason}").ok();
                        Instant::now()
                    });
                    *lock(&self.failure) = (since.elapsed() >= TOLERATED_FAILURE).then_some(reason);
                    // The next attempt is then answered at once, which ends the problem.
                    version.clear();
                    RETRY_PAUSE
                }
            };
            sleep(pause).await;
        }
    }

    /// Returns the pause before the next request.
    async fn copy_once(&self, link: &IssuerLink, version: &mut String) -> anyhow::Result<Duration> {
        let answer = link.fetch(&format!("{CHANGES_PATH}?after={version}")).await?;
        if answer.is_empty() {
            let offer = link.fetch_files().await?;
            let is_complete = offer.certificates.len() + offer.failures.len() == link.names.len();
            self.adopt(link, offer).await?;
            return Ok(if is_complete { LONGEST_WAIT } else { RETRY_PAUSE });
        }
        // The parser's message could quote a key.
        let changed: Option<IssuerOffer> =
            serde_json::from_str(&answer).ok().context("its answer cannot be read")?;
        if let Some(offer) = changed {
            version.clone_from(&offer.version);
            self.adopt(link, offer).await?;
        }
        Ok(Duration::ZERO)
    }

    async fn adopt(&self, link: &IssuerLink, offer: IssuerOffer) -> anyhow::Result<()> {
        lock(&self.failed_orders).clone_from(&offer.failures);
        let served = self.served.clone();
        let names = link.names.clone();
        spawn_blocking(move || served.adopt(&offer, &names)).await?.context("this host cannot store them")
    }
}
