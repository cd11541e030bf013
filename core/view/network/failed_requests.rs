//! Finds the services whose visitors get nothing but errors, whatever their health checks and probes say.

use std::sync::Arc;

use quorate_model::front::{FAILURES_KEPT, RequestStreak};
use quorate_model::units::{Millis, WallMs};

use crate::context::ViewContext;
use crate::model::cluster::{InstanceView, ServiceView};
use crate::model::data::DataView;
use crate::services::instances::is_healthy;
use crate::trouble::problem::{Problem, ProblemKind};

pub(crate) const ALL_REQUESTS_FAIL: &str = "all requests of its visitors fail";
/// Longer than the delay with which another host reports an answer.
pub(crate) const SHORTEST_FAILURE: Millis = Millis(10_000);
const FEWEST_FAILURES: u64 = 5;
const SHORTEST_MEMORY: Millis = Millis(15_000);

/// True if requests keep failing, and no front has had an answer meanwhile. The time before `start` does not count.
pub(crate) fn are_requests_failing(service: &ServiceView, start: WallMs, now: WallMs) -> bool {
    let Some(traffic) = &service.traffic else { return false };
    let (answers, mut failures): (Vec<RequestStreak>, Vec<RequestStreak>) =
        traffic.hosts.values().flat_map(|host| &host.streaks).copied().partition(|streak| streak.failed == 0);
    let start = answers.iter().map(|streak| streak.until).fold(start, Ord::max);
    failures.retain(|streak| streak.until > start && now.duration_since(streak.until) <= FAILURES_KEPT);
    let Some(from) = failures.iter().map(|streak| streak.from.max(start)).min() else { return false };
    let until = failures.iter().map(|streak| streak.until).fold(from, Ord::max);
    let count: u64 = failures.iter().map(|streak| u64::from(streak.failed)).sum();
    let length = until.duration_since(from);
    // Once the visitors have left, a short burst of errors must not grow into an outage.
    count >= FEWEST_FAILURES
        && length >= SHORTEST_FAILURE
        && now.duration_since(until) <= length.max(SHORTEST_MEMORY)
}

pub(crate) fn list_request_problems(
    ctx: &ViewContext<'_>,
    row: &ServiceView,
    instances: &[Arc<InstanceView>],
    _: &[Arc<DataView>],
) -> Vec<Problem> {
    let healthy = instances.iter().filter(|instance| is_healthy(instance));
    let start = healthy.map(|instance| instance.started_at.unwrap_or_default()).min();
    if start.is_none_or(|start| !are_requests_failing(row, start, ctx.input.at)) {
        return Vec::new();
    }
    let problem = Problem::of_service(&row.name, ProblemKind::FailedRequests, ALL_REQUESTS_FAIL.to_owned());
    vec![problem.with_remedy(format!("see quorate logs {}", row.name))]
}
