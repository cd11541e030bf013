//! Keeps a certificate in the storage for every name, and publishes what is there.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Write, stderr};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use quorate_host::system::wall_now;
use quorate_model::certificates::CertificateValidity;
use quorate_model::front::{COPIES_PORT, FrontRole, FrontRoutes, FrontSpec, HTTP_PORT};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::order_round::OrderRound;
use super::own::OwnCertificates;
use super::protocol::{IssuedFiles, IssuerOffer, shorten_reason};
use super::schedule::{pause_after, time_until_order};
use super::storage::CaddyStorage;

/// Caddy sees all certificates this often, because the authority may have revoked one or ask for an early renewal.
const REVIEW_INTERVAL: Duration = Duration::from_secs(6 * 3_600);
/// Nothing announces that the clock was set, or that an own certificate covers other names.
const LONGEST_SLEEP: Duration = Duration::from_secs(30);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// A Caddy that has not begun an order after this time sees no need for it.
const START_TIME: Duration = Duration::from_secs(20);
const ORDER_TIMEOUT: Duration = Duration::from_secs(300);
/// Both times grow by this for each name, because Caddy spaces its requests.
const TIME_PER_NAME: Duration = Duration::from_secs(1);

struct FailedOrders {
    count: u32,
    retry_at: Instant,
    reason: String,
}

struct OrderedName {
    stored: Option<(IssuedFiles, CertificateValidity)>,
    failed: Option<FailedOrders>,
}

impl OrderedName {
    fn time_until_needed(&self) -> Duration {
        let validity = self.stored.as_ref().map(|(_, validity)| *validity);
        Duration::from_millis(time_until_order(validity, wall_now()).0)
    }

    fn time_until_due(&self) -> Duration {
        match &self.failed {
            Some(failed) => failed.retry_at.saturating_duration_since(Instant::now()),
            None => self.time_until_needed(),
        }
    }
}

pub(super) struct CertificateOrders {
    folder: PathBuf,
    spec: FrontSpec,
    storage: CaddyStorage,
    routes: watch::Receiver<Arc<FrontRoutes>>,
    own: OwnCertificates,
    names: BTreeMap<String, OrderedName>,
    offer: watch::Sender<IssuerOffer>,
    /// False until an order of this process has succeeded. Each of several first orders would register an account of its
    /// own, and Caddy 2.6 may then store the address of one with the key of another, which fails every later order.
    has_account: bool,
}

impl CertificateOrders {
    /// The first offer already has the stored certificates.
    pub(super) fn new(
        folder: &Path,
        spec: &FrontSpec,
        storage: CaddyStorage,
        routes: watch::Receiver<Arc<FrontRoutes>>,
    ) -> Self {
        let mut orders = Self {
            folder: folder.to_owned(),
            spec: spec.clone(),
            storage,
            routes,
            own: OwnCertificates::new(folder, spec),
            names: BTreeMap::new(),
            offer: watch::Sender::new(IssuerOffer::default()),
            has_account: false,
        };
        orders.forget_open_orders();
        orders.update_names();
        orders.publish();
        orders
    }

    /// The name of an interrupted order may never be ordered again, so its files cannot wait for the next round.
    fn forget_open_orders(&self) {
        if let Err(error) = self.storage.remove_open_orders() {
            writeln!(stderr(), "cannot remove the files of an interrupted order: {error}").ok();
        }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<IssuerOffer> {
        self.offer.subscribe()
    }

    pub(super) async fn run(mut self) {
        let mut reviewed_at = Instant::now();
        loop {
            self.update_names();
            let is_review = reviewed_at.elapsed() >= REVIEW_INTERVAL;
            let due = self.list_due(is_review);
            if !due.is_empty() && self.can_be_challenged().await {
                if is_review {
                    reviewed_at = Instant::now();
                }
                self.order(&due).await;
                continue;
            }
            let next = self.names.values().map(OrderedName::time_until_due).min();
            let pause = next.unwrap_or(LONGEST_SLEEP).clamp(PROGRESS_INTERVAL, LONGEST_SLEEP);
            if let Ok(Err(_front_has_ended)) = timeout(pause, self.routes.changed()).await {
                return;
            }
        }
    }

    fn list_due(&self, is_review: bool) -> Vec<String> {
        let is_due =
            |known: &OrderedName| known.time_until_due().is_zero() || (is_review && known.failed.is_none());
        let most = if self.has_account || is_review { usize::MAX } else { 1 };
        self.names
            .iter()
            .filter(|(_, known)| is_due(known))
            .map(|(name, _)| name.clone())
            .take(most)
            .collect()
    }

    fn update_names(&mut self) {
        let mut wanted = self.routes.borrow_and_update().list_orderable_names();
        wanted.retain(|name| self.own.find(name).is_none());
        if self.names.keys().eq(&wanted) {
            return;
        }
        self.names.retain(|name, _| wanted.contains(name));
        for name in wanted {
            self.names.entry(name).or_insert_with_key(|name| OrderedName {
                stored: self.storage.find_certificate(name),
                failed: None,
            });
        }
        self.publish();
    }

    fn publish(&self) {
        let certificates = self
            .names
            .iter()
            .filter_map(|(name, known)| Some((name.clone(), known.stored.as_ref()?.0.clone())));
        let failures = self
            .names
            .iter()
            .filter_map(|(name, known)| Some((name.clone(), known.failed.as_ref()?.reason.clone())));
        self.offer.send_replace(IssuerOffer::new(certificates.collect(), failures.collect()));
    }

    /// An order whose challenge cannot arrive would only count against the authority's limits.
    async fn can_be_challenged(&self) -> bool {
        let routes = Arc::clone(&self.routes.borrow());
        let ports = &routes.instance.ports;
        if self.spec.role == FrontRole::Issuer {
            let is_listed = routes
                .issuer
                .as_ref()
                .is_some_and(|issuer| ports.get(COPIES_PORT) == Some(&issuer.copies.port));
            return is_listed && !routes.is_cut_off;
        }
        let Some(port) = ports.get(HTTP_PORT) else { return false };
        TcpStream::connect((Ipv4Addr::LOCALHOST, *port)).await.is_ok()
    }

    async fn order(&mut self, names: &[String]) {
        let mut open = BTreeSet::from_iter(names.iter().cloned());
        let started = OrderRound::start(&self.folder, &self.spec, &self.storage, names).await;
        let outcome = match started {
            Ok(mut round) => {
                let outcome = self.await_orders(&mut round, &mut open).await;
                let is_account_refused = round.log.is_account_refused();
                round.end().await;
                self.forget_open_orders();
                if is_account_refused {
                    self.has_account = false;
                    self.storage.remove_accounts();
                }
                outcome
            }
            Err(error) => Err(error),
        };
        let reason = outcome.err().map(|error| shorten_reason(&format!("{error:#}")));
        for name in names {
            // In a long round, Caddy may have repeated a failed order by itself.
            if self.take_new_certificate(name) {
                self.record_outcome(name, None);
            } else if open.contains(name) {
                self.record_outcome(name, reason.clone());
            }
        }
        self.publish();
    }

    /// Removes each name from `open` as soon as its order has ended, so that a slow one delays no other.
    async fn await_orders(
        &mut self,
        round: &mut OrderRound,
        open: &mut BTreeSet<String>,
    ) -> anyhow::Result<()> {
        let began = Instant::now();
        let extra = TIME_PER_NAME * u32::try_from(open.len())?;
        while !open.is_empty() {
            ensure!(
                began.elapsed() < ORDER_TIMEOUT + extra,
                "the authority has not completed the order in time"
            );
            round.follow(PROGRESS_INTERVAL).await?;
            self.update_names();
            let has_had_time = began.elapsed() >= START_TIME + extra;
            let count = open.len();
            open.retain(|name| {
                let failure = round.log.failures.get(name).cloned();
                let has_ended = failure.is_some()
                    || !self.names.contains_key(name)
                    || (!self.storage.is_ordering(name) && (self.take_new_certificate(name) || has_had_time));
                if has_ended {
                    self.record_outcome(name, failure);
                }
                !has_ended
            });
            if open.len() < count {
                self.publish();
            }
        }
        Ok(())
    }

    /// Returns true if the storage has another certificate for this name than before.
    fn take_new_certificate(&mut self, name: &str) -> bool {
        let Some(known) = self.names.get_mut(name) else { return false };
        let stored = self.storage.find_certificate(name);
        let is_new = stored.is_some() && stored != known.stored;
        if is_new {
            writeln!(stderr(), "{name} has a new certificate").ok();
            known.stored = stored;
            self.has_account = true;
            self.storage.mark_order();
        }
        is_new
    }

    /// A name that still needs a certificate always gets a pause, so that not even a wrong clock causes a flood of orders.
    fn record_outcome(&mut self, name: &str, failure: Option<String>) {
        let Some(known) = self.names.get_mut(name) else { return };
        let count = known.failed.take().map_or(1, |failed| failed.count.saturating_add(1));
        if failure.is_none() && !known.time_until_needed().is_zero() {
            return;
        }
        let reason = failure
            .unwrap_or_else(|| "Caddy has brought no current certificate, and gives no reason".to_owned());
        let pause = pause_after(count);
        writeln!(stderr(), "the order for {name} has failed, and is repeated in {pause}: {reason}").ok();
        known.failed =
            Some(FailedOrders { count, retry_at: Instant::now() + Duration::from_millis(pause.0), reason });
    }
}
