//! Keeps the routes of one run of a front current, and passes its status on.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use futures::future::select_all;
use quorate_host::own_address::choose_listen_address;
use quorate_host::ports::RunId;
use quorate_host::system::boot_now;
use quorate_model::effect::StartInstance;
use quorate_model::front::{
    FrontEndpoint, FrontInstance, FrontPair, FrontProblem, FrontRole, FrontRoutes, TOUCH_INTERVAL,
};
use quorate_model::ids::ServiceName;
use quorate_model::level::FeatureLevel;
use quorate_reconcile::front::{FrontRouter, RoutingInput};
use quorate_state::catalogue::Listing;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::files::{read_routes, read_status, remove_status, write_routes};
use super::first_request::{REQUEST_INTERVAL, await_listener};
use super::logins::LoginSecrets;
use crate::assets::template_values::derive_pair;
use crate::context::NodeContext;

const STATUS_INTERVAL: Duration = Duration::from_millis(TOUCH_INTERVAL.0 / 2);
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(200);
/// They travel in every heartbeat.
const MAX_REPORTED_PROBLEMS: usize = 8;

struct RouteWriter {
    context: Arc<NodeContext>,
    start: StartInstance,
    folder: PathBuf,
    router: FrontRouter,
    logins: LoginSecrets,
    pair: Option<FrontPair>,
    /// The leader keeps a node's reports current only while some listing is watched there.
    listings: BTreeMap<ServiceName, watch::Receiver<Arc<Listing>>>,
    /// Each task ends when an application listens at its endpoint.
    first_requests: BTreeMap<FrontEndpoint, AbortOnDropHandle<()>>,
    written: Option<(FrontRoutes, Arc<File>)>,
    /// What the front's process understands. It may be older than this node.
    process_level: FeatureLevel,
}

/// Writes the routes for a start. The instance's folder has to exist.
pub(crate) async fn write_first_routes(
    context: &Arc<NodeContext>,
    start: &StartInstance,
) -> anyhow::Result<()> {
    let mut writer = RouteWriter::resume(context.clone(), start.clone()).await;
    let folder = writer.folder.clone();
    let take_status = move || {
        let status = read_status(&folder);
        remove_status(&folder).map(|()| status)
    };
    // The front before this one has written its last counts as it ended.
    if let Some(last) = spawn_blocking(take_status).await?? {
        context.local_work.traffic.add_reading(last.counts);
    }
    context.local_work.front_ports.announce_start(&start.id.slot);
    writer.process_level = FeatureLevel::NEWEST;
    writer.update_routes().await.map(drop)
}

/// Returns when the run has ended.
pub(crate) async fn follow_front(context: Arc<NodeContext>, run: RunId, start: StartInstance) {
    let Some(instances) = &context.local_work.instances else { return };
    let mut writer = RouteWriter::resume(context.clone(), start).await;
    let mut tables = context.replica.table_changes.clone();
    let mut next_status = Instant::now();
    let mut has_caught_up = false;
    loop {
        let began = Instant::now();
        // A State that is still being replayed knows less than the file.
        has_caught_up |=
            context.leases.current().is_some_and(|lease| context.applied_state().revision >= lease.revision);
        let outcome = if has_caught_up { writer.update_routes().await } else { Ok(Vec::new()) };
        if began >= next_status {
            next_status = began + STATUS_INTERVAL;
            let mut problems = outcome
                .unwrap_or_else(|error| vec![FrontProblem::NotLoaded { reason: format!("{error:#}") }]);
            problems.extend(writer.exchange_status().await);
            let problems = problems
                .into_iter()
                .take(MAX_REPORTED_PROBLEMS)
                .map(FrontProblem::with_clean_texts)
                .collect();
            if !instances.report_front(&run, problems) {
                return;
            }
        }
        sleep((began.elapsed() * 2).clamp(MIN_PAUSE, MAX_PAUSE)).await;
        writer.watch_listings().await;
        let longest = if writer.first_requests.is_empty() {
            next_status.saturating_duration_since(Instant::now())
        } else {
            REQUEST_INTERVAL
        };
        let mut changes = Vec::new();
        for listing in writer.listings.values_mut() {
            changes.push(Box::pin(listing.changed()));
        }
        tokio::select! {
            changed = tables.changed() => if changed.is_err() { return },
            _ = select_all(changes) => {}
            () = sleep(longest) => {}
        }
    }
}

impl RouteWriter {
    async fn resume(context: Arc<NodeContext>, start: StartInstance) -> Self {
        let folder = context.local_work.layout.instance_dir(&start.id.slot);
        let path = folder.clone();
        let (earlier, status) =
            spawn_blocking(move || (read_routes(&path), read_status(&path))).await.unwrap_or_default();
        let pair = derive_pair(&context.peers.secret, &start.spec)
            .map(|pair| FrontPair { certificate: pair.certificate, key: pair.key });
        let mut writer = Self {
            pair,
            context,
            start,
            folder,
            router: earlier.map(FrontRouter::resume).unwrap_or_default(),
            logins: LoginSecrets::default(),
            listings: BTreeMap::new(),
            first_requests: BTreeMap::new(),
            written: None,
            process_level: status
                .map_or(FeatureLevel::NEWEST, |status| FeatureLevel::of_release(&status.release)),
        };
        writer.watch_listings().await;
        writer
    }

    /// The front's own listing is always among them.
    async fn watch_listings(&mut self) {
        let mut wanted = self.router.watched.clone();
        wanted.insert(self.start.spec.name.clone());
        self.listings.retain(|name, _| wanted.remove(name));
        for name in wanted {
            let mut listing = self.context.watch_listing(name.clone()).await;
            listing.mark_changed();
            self.listings.insert(name, listing);
        }
    }

    /// Returns the problems of the secrets.
    async fn update_routes(&mut self) -> anyhow::Result<Vec<FrontProblem>> {
        let spec = self.start.spec.clone();
        let role = spec.front.as_ref().context("it is no front")?.role;
        let issuer = match role {
            FrontRole::EveryNode => spec.find_certificate_keeper(),
            FrontRole::Issuer => Some(spec.name.clone()),
            FrontRole::Single => None,
        };
        let answered = self.list_answered();
        let (context, mut router) = (self.context.clone(), std::mem::take(&mut self.router));
        let decided = spawn_blocking(move || {
            let state = context.applied_state();
            let observed = context.observe_cluster(&state, boot_now());
            let routes = router.next_routes(&RoutingInput {
                state: &state,
                observed: &observed,
                catalogue: &context.open_catalogue(&state, &observed),
                has_lease: context.leases.current().is_some_and(|lease| lease.is_live(observed.now)),
                issuer: issuer.as_ref(),
                answered: &answered,
            });
            (router, routes, state)
        });
        let (router, mut routes, state) = decided.await?;
        self.router = router;
        routes.instance = FrontInstance {
            listen: choose_listen_address(&self.start.host, self.context.local_address).to_string(),
            ports: spec.ports_by_name(&[]),
            grace: spec.stop.grace,
            inherits_ports: self.context.local_work.front_ports.is_held(&self.start.id.slot),
            stop: state.find_front_stop(&self.start.id.slot, self.context.node_id()),
        };
        routes.pair = self.pair.clone();
        // A change of this list restarts nothing, so the spec of the start may be out of date.
        let newest = state.services.get(&spec.name).map_or(&spec, |service| &service.spec);
        routes.trusted_proxies =
            newest.front.iter().flat_map(|front| front.trusted_proxies.clone()).collect();
        routes.limit_to_level(self.process_level);
        let mut problems = Vec::new();
        // An issuer needs only the names.
        if role != FrontRole::Issuer {
            self.ask_unproven();
            problems = self.logins.fill_in(&self.context, &state, &mut routes).await;
        }
        if self.written.as_ref().is_none_or(|(known, _)| *known != routes) {
            // If this fails, the old file is no longer touched, and so the front knows that it is stale.
            self.written = None;
            let folder = self.folder.clone();
            let written =
                spawn_blocking(move || write_routes(&folder, &routes).map(|file| (routes, Arc::new(file))));
            self.written = Some(written.await?.context("the routes cannot be written")?);
        }
        Ok(problems)
    }

    fn list_answered(&self) -> BTreeSet<FrontEndpoint> {
        let finished = self.first_requests.iter().filter(|(_, task)| task.is_finished());
        finished.map(|(endpoint, _)| endpoint.clone()).collect()
    }

    fn ask_unproven(&mut self) {
        self.first_requests.retain(|endpoint, _| self.router.unproven.contains_key(endpoint));
        for (endpoint, name) in &self.router.unproven {
            self.first_requests.entry(endpoint.clone()).or_insert_with(|| {
                AbortOnDropHandle::new(tokio::spawn(await_listener(endpoint.to_string(), name.clone())))
            });
        }
    }

    /// Shows the front that the node is alive, and returns the front's problems.
    async fn exchange_status(&mut self) -> Vec<FrontProblem> {
        let (folder, file) = (self.folder.clone(), self.written.as_ref().map(|(_, file)| file.clone()));
        let read = spawn_blocking(move || {
            if let Some(Err(error)) = file.map(|file| file.set_modified(SystemTime::now())) {
                tracing::debug!(%error, "the routes of the front cannot be marked as current");
            }
            read_status(&folder)
        });
        let Ok(Some(status)) = read.await else { return Vec::new() };
        self.context.local_work.traffic.add_reading(status.counts);
        self.process_level = FeatureLevel::of_release(&status.release);
        let mut problems = status.problems;
        if status.release != env!("CARGO_PKG_VERSION") {
            problems.push(FrontProblem::OtherRelease { release: status.release });
        }
        problems
    }
}
