//! Counts the requests of each service and of each of its host names, as they end in the hop.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use hyper::StatusCode;
use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::lock::lock;
use quorate_model::front::{
    FrontCounts, FrontRoutes, KnownPages, MAX_COUNTED_SERVICES, MAX_COUNTED_SITES, RecentStreaks,
    RequestCounts, SiteWatch, VisitProof, VisitRequest, VisitResult,
};
use quorate_model::ids::ServiceName;
use quorate_model::units::{Millis, WallMs};

use crate::routing::find_wildcard;

/// A request that was open for longer may be an upload or a long poll, which was not failing all that time.
const LONGEST_WAIT: Millis = Millis(30_000);
/// Holds the hashes of the pages that have worked, for the front's next process.
const PAGES_FILE: &str = "pages.json";

type SavedPages = BTreeMap<ServiceName, BTreeMap<String, KnownPages>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AnswerSource {
    Application,
    Front,
    /// The front, because an operator wants it to. That is no failure.
    Maintenance,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestOutcome {
    Answered(StatusCode, AnswerSource),
    /// The application's answer ended before it was complete.
    BrokenOff,
    /// A WebSocket or an event stream.
    Stream,
    /// The visitor left before any answer.
    Abandoned,
}

pub(crate) struct EndedRequest<'a> {
    pub(crate) request: VisitRequest<'a>,
    /// The header `Host`.
    pub(crate) host: &'a str,
    pub(crate) outcome: RequestOutcome,
    pub(crate) has_reached_instance: bool,
    pub(crate) took: Duration,
}

impl EndedRequest<'_> {
    /// Returns `None` if the request says nothing about the application.
    fn find_result(&self) -> Option<VisitResult> {
        // With these, a working server refuses a strange request.
        const REFUSALS: [StatusCode; 2] =
            [StatusCode::NOT_IMPLEMENTED, StatusCode::HTTP_VERSION_NOT_SUPPORTED];
        Some(match self.outcome {
            RequestOutcome::Stream | RequestOutcome::Answered(_, AnswerSource::Maintenance) => return None,
            RequestOutcome::Abandoned if self.has_reached_instance => VisitResult::Abandoned,
            RequestOutcome::Abandoned => VisitResult::AbandonedInHold,
            RequestOutcome::BrokenOff => VisitResult::Failed,
            RequestOutcome::Answered(status, _) if REFUSALS.contains(&status) => return None,
            RequestOutcome::Answered(StatusCode::SERVICE_UNAVAILABLE, AnswerSource::Front) => {
                VisitResult::Unserved
            }
            RequestOutcome::Answered(status, _) if status.is_server_error() => VisitResult::Failed,
            RequestOutcome::Answered(_, AnswerSource::Front) => return None,
            RequestOutcome::Answered(status, _) if status.is_client_error() => VisitResult::Refused,
            RequestOutcome::Answered(..) => VisitResult::Answered,
        })
    }
}

#[derive(Default)]
struct CountedRequests {
    counts: RequestCounts,
    streaks: RecentStreaks,
    /// By the hosts of the service's routes. A visitor can make up names, but not these.
    sites: BTreeMap<String, SiteWatch>,
}

impl CountedRequests {
    fn find_site(&mut self, header: &str) -> Option<&mut SiteWatch> {
        if self.sites.len() == 1 {
            return self.sites.values_mut().next();
        }
        let name = header.split(':').next().unwrap_or_default().to_ascii_lowercase();
        let wildcard = find_wildcard(&name);
        let host = [Some(name), wildcard].into_iter().flatten().find(|host| self.sites.contains_key(host));
        self.sites.get_mut(host.as_deref().unwrap_or("*"))
    }

    fn add_to_totals(&mut self, ended: &EndedRequest<'_>) {
        let counts = &mut self.counts;
        counts.requests += 1;
        let (status, source) = match ended.outcome {
            RequestOutcome::Answered(status, source) => (status, source),
            RequestOutcome::BrokenOff => (StatusCode::BAD_GATEWAY, AnswerSource::Front),
            RequestOutcome::Stream => return,
            RequestOutcome::Abandoned => return counts.abandoned += 1,
        };
        counts.add_response_time(u64::try_from(ended.took.as_micros()).unwrap_or(u64::MAX));
        match source {
            AnswerSource::Application => counts.application_failures += u64::from(status.is_server_error()),
            AnswerSource::Front => counts.front_failures += u64::from(status.is_server_error()),
            AnswerSource::Maintenance => {}
        }
    }
}

pub(crate) struct RequestCounter {
    run: u64,
    by_service: Mutex<BTreeMap<ServiceName, CountedRequests>>,
}

impl Default for RequestCounter {
    fn default() -> Self {
        Self { run: rand::random(), by_service: Mutex::default() }
    }
}

impl RequestCounter {
    /// The counts of a service without routes stay while there is room, because it may be gone for only a moment.
    pub(crate) fn set_routes(&self, routes: &FrontRoutes) {
        let mut by_service = lock(&self.by_service);
        if by_service.len() + routes.services.len() > MAX_COUNTED_SERVICES {
            by_service.retain(|name, _| routes.services.contains_key(name));
        }
        for name in routes.services.keys() {
            if by_service.len() < MAX_COUNTED_SERVICES {
                by_service.entry(name.clone()).or_default();
            }
        }
        let mut room = MAX_COUNTED_SITES;
        for (name, counted) in by_service.iter_mut() {
            let mut earlier = std::mem::take(&mut counted.sites);
            let hosts = match routes.services.get(name) {
                Some(service) => Vec::from_iter(service.routes.iter().map(|route| route.host.clone())),
                None => Vec::from_iter(earlier.keys().cloned()),
            };
            for host in hosts.into_iter().take(room) {
                let site = earlier.remove(&host).unwrap_or_default();
                counted.sites.entry(host).or_insert(site);
            }
            room -= counted.sites.len();
        }
    }

    pub(crate) fn count(&self, service: &ServiceName, ended: &EndedRequest<'_>, now: WallMs) {
        let mut by_service = lock(&self.by_service);
        let Some(counted) = by_service.get_mut(service) else { return };
        if !ended.request.is_probe {
            counted.add_to_totals(ended);
        }
        let Some((result, site)) = ended.find_result().zip(counted.find_site(ended.host)) else { return };
        match site.add_request(&ended.request, result, now) {
            Some(VisitProof::Serves) => counted.streaks.add_answer(now),
            Some(VisitProof::Fails) => counted.streaks.add_failure(ended.request.took.min(LONGEST_WAIT), now),
            None => {}
        }
    }

    pub(crate) fn read_counts(&self) -> FrontCounts {
        let mut reading = FrontCounts { run: self.run, ..FrontCounts::default() };
        for (name, counted) in
            lock(&self.by_service).iter().filter(|(_, counted)| counted.counts.requests > 0)
        {
            reading.services.insert(name.clone(), counted.counts);
            reading.streaks.insert(name.clone(), counted.streaks.clone());
            let visited = counted.sites.iter().filter(|(_, site)| !site.visits.slices.is_empty());
            reading.sites.insert(
                name.clone(),
                visited.map(|(host, site)| (host.clone(), site.visits.clone())).collect(),
            );
        }
        reading
    }

    /// Continues with the pages that the front's previous process knew. Without the file, they are learnt again.
    pub(crate) fn load_pages(&self, folder: &Path) {
        let bytes = std::fs::read(folder.join(PAGES_FILE)).unwrap_or_default();
        let mut saved: SavedPages = serde_json::from_slice(&bytes).unwrap_or_default();
        for (name, counted) in lock(&self.by_service).iter_mut() {
            for (host, site) in &mut counted.sites {
                site.pages = saved.get_mut(name).and_then(|sites| sites.remove(host)).unwrap_or_default();
            }
        }
    }

    /// Writes on another thread, because a slow disk must not delay the hop.
    pub(crate) async fn save_pages(&self, folder: &Path) {
        let Some(pages) = self.take_unsaved_pages() else { return };
        let path = folder.join(PAGES_FILE);
        let write = move || replace_file(&path, &serde_json::to_vec(&pages)?, Durability::Unsynced);
        tokio::task::spawn_blocking(write).await.ok();
    }

    fn take_unsaved_pages(&self) -> Option<SavedPages> {
        let mut by_service = lock(&self.by_service);
        by_service.values().flat_map(|counted| counted.sites.values()).find(|site| site.has_unsaved_pages)?;
        let mut pages = SavedPages::new();
        for (name, counted) in by_service.iter_mut() {
            for (host, site) in &mut counted.sites {
                site.has_unsaved_pages = false;
                pages.entry(name.clone()).or_default().insert(host.clone(), site.pages.clone());
            }
        }
        Some(pages)
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::front::VisitMark;

    use super::AnswerSource::{Application, Front, Maintenance};
    use super::*;
    use crate::routing::make_routes;

    fn web() -> ServiceName {
        "web".parse().unwrap()
    }

    fn answered(status: u16, source: AnswerSource) -> RequestOutcome {
        RequestOutcome::Answered(StatusCode::from_u16(status).unwrap(), source)
    }

    fn serve_web() -> RequestCounter {
        let counter = RequestCounter::default();
        counter.set_routes(&make_routes(&[("web", "web.example *.shop.example")]));
        counter
    }

    fn count(counter: &RequestCounter, host: &str, path: &str, outcome: RequestOutcome, seconds: u64) {
        let address = VisitMark::of("client");
        let took = Millis(seconds * 1_000);
        let request =
            VisitRequest { method: "GET", path, query: "", address, visitor: address, is_probe: false, took };
        let took = Duration::from_secs(seconds);
        counter.count(
            &web(),
            &EndedRequest { request, host, outcome, has_reached_instance: false, took },
            WallMs(100_000),
        );
    }

    #[test]
    fn a_visitor_who_gives_up_has_failed_and_the_fronts_own_answer_proves_nothing() {
        let counter = serve_web();
        for (seconds, outcome) in [
            (4, RequestOutcome::Abandoned),
            (0, RequestOutcome::Abandoned),
            (0, answered(308, Front)),
            (0, answered(503, Maintenance)),
            (90, RequestOutcome::Stream),
            (0, RequestOutcome::BrokenOff),
            (0, answered(500, Application)),
            (0, answered(501, Application)),
            (0, answered(200, Application)),
        ] {
            count(&counter, "web.example", "/", outcome, seconds);
        }
        let reading = counter.read_counts();
        assert_eq!(Vec::from_iter(reading.streaks[&web()].0.iter().map(|streak| streak.failed)), [3, 0]);
        let counts = reading.services[&web()];
        assert_eq!((counts.requests, counts.abandoned, counts.count_timed()), (9, 2, 6));
        assert_eq!((counts.application_failures, counts.front_failures), (2, 1));
    }

    #[tokio::test]
    async fn the_next_process_knows_which_pages_of_each_name_have_worked() {
        let folder = tempfile::tempdir().unwrap();
        let first = serve_web();
        count(&first, "Ann.shop.example:443", "/cart", answered(200, Application), 0);
        first.save_pages(folder.path()).await;
        let next = serve_web();
        next.load_pages(folder.path());
        for (host, path) in
            [("bob.shop.example", "/cart"), ("bob.shop.example", "/admin"), ("web.example", "/cart")]
        {
            count(&next, host, path, answered(500, Application), 0);
        }
        let sites = &next.read_counts().sites[&web()];
        let failed = sites.iter().map(|(host, visits)| (host.as_str(), visits.slices[0].count_failed()));
        assert_eq!(Vec::from_iter(failed), [("*.shop.example", 1)]);
    }
}
