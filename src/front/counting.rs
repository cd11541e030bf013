//! Counts the requests of each service, as they end in the hop.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use hyper::StatusCode;
use quorate_host::lock::lock;
use quorate_model::front::{FrontCounts, FrontRoutes, MAX_COUNTED_SERVICES, RecentStreaks, RequestCounts};
use quorate_model::ids::ServiceName;
use quorate_model::units::{Millis, WallMs};

/// A visitor who leaves sooner has not been kept waiting.
const SHORTEST_WAIT: Millis = Millis(1_000);
/// A request that was open for longer may be an upload or a long poll, which was not failing all that time.
const LONGEST_WAIT: Millis = Millis(30_000);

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

#[derive(Default)]
struct CountedRequests {
    counts: RequestCounts,
    streaks: RecentStreaks,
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
    }

    pub(crate) fn count(&self, service: &ServiceName, outcome: RequestOutcome, took: Duration, now: WallMs) {
        let mut by_service = lock(&self.by_service);
        let Some(CountedRequests { counts, streaks }) = by_service.get_mut(service) else { return };
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let waited = Millis(micros / 1_000).min(LONGEST_WAIT);
        counts.requests += 1;
        let (status, source) = match outcome {
            RequestOutcome::Answered(status, source) => (status, source),
            RequestOutcome::BrokenOff => (StatusCode::BAD_GATEWAY, AnswerSource::Front),
            RequestOutcome::Stream => return,
            RequestOutcome::Abandoned => {
                counts.abandoned += 1;
                if waited >= SHORTEST_WAIT {
                    streaks.add_failure(waited, now);
                }
                return;
            }
        };
        counts.add_response_time(micros);
        let is_error = status.is_server_error();
        match source {
            AnswerSource::Application => counts.application_failures += u64::from(is_error),
            AnswerSource::Front => counts.front_failures += u64::from(is_error),
            AnswerSource::Maintenance => return,
        }
        // With 501 and 505, a working server refuses a strange request. The front's redirect says nothing of the application.
        if is_error && !matches!(status, StatusCode::NOT_IMPLEMENTED | StatusCode::HTTP_VERSION_NOT_SUPPORTED)
        {
            streaks.add_failure(waited, now);
        } else if source == AnswerSource::Application {
            streaks.add_answer(now);
        }
    }

    pub(crate) fn read_counts(&self) -> FrontCounts {
        let mut reading = FrontCounts { run: self.run, ..FrontCounts::default() };
        for (name, counted) in
            lock(&self.by_service).iter().filter(|(_, counted)| counted.counts.requests > 0)
        {
            reading.services.insert(name.clone(), counted.counts);
            reading.streaks.insert(name.clone(), counted.streaks.clone());
        }
        reading
    }
}

#[cfg(test)]
mod tests {
    use super::AnswerSource::{Application, Front, Maintenance};
    use super::*;
    use crate::routing::make_routes;

    #[test]
    fn a_visitor_who_gives_up_has_failed_and_the_fronts_own_answer_proves_nothing() {
        let web: ServiceName = "web".parse().unwrap();
        let counter = RequestCounter::default();
        counter.set_routes(&make_routes(&[("web", "web.example")]));
        let answered =
            |status, source| RequestOutcome::Answered(StatusCode::from_u16(status).unwrap(), source);
        for (seconds, outcome) in [
            (4, RequestOutcome::Abandoned),
            (0, RequestOutcome::Abandoned),
            (0, answered(308, Front)),
            (0, answered(503, Maintenance)),
            (90, RequestOutcome::Stream),
            (0, RequestOutcome::BrokenOff),
            (0, answered(500, Application)),
            (0, answered(501, Application)),
            (0, answered(404, Application)),
        ] {
            counter.count(&web, outcome, Duration::from_secs(seconds), WallMs(100_000));
        }
        let reading = counter.read_counts();
        assert_eq!(Vec::from_iter(reading.streaks[&web].0.iter().map(|streak| streak.failed)), [3, 0]);
        let counts = reading.services[&web];
        assert_eq!((counts.requests, counts.abandoned, counts.count_timed()), (9, 2, 6));
        assert_eq!((counts.application_failures, counts.front_failures), (2, 1));
    }
}
