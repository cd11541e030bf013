//! Estimates what forecasts cannot learn from the planner: whether a fence device works, how long it takes, and how long
//! a start takes.

use quorate_model::fencing::{FenceDevice, FenceMethod};
use quorate_model::observation::{NodeVerdict, Observed, Verdicts};
use quorate_model::spec::{DEFAULT_MIN_UPTIME, ServiceSpec};
use quorate_model::units::Millis;
use quorate_state::{NodeRecord, State};

use crate::nodes::fencing::has_tools_for;

/// A fence agent logs in to a controller, and polls it until the power is off.
const TYPICAL_AGENT_TIME: Millis = Millis(5_000);
const TYPICAL_PROGRAM_TIME: Millis = Millis(1_000);

/// True if the node has a fencing level in which every method passed its last test (if any), and can be run by a live
/// node that has the tools.
pub(crate) fn has_usable_device(record: &NodeRecord, observed: &Observed, verdicts: &Verdicts) -> bool {
    let is_usable = |place: (u32, u32), method: &FenceMethod| {
        let tests = observed.nodes.values().flat_map(|received| &received.report.fencing.tests);
        let last = tests
            .filter(|test| test.target == record.facts.node && (test.level, test.method) == place)
            .max_by_key(|test| test.at);
        last.is_none_or(|test| test.power.is_ok())
            && observed.nodes.iter().any(|(by, received)| {
                verdicts.nodes.get(by) == Some(&NodeVerdict::Alive) && has_tools_for(Some(received), method)
            })
    };
    let mut levels = (0..).zip(&record.facts.fencing).filter(|(_, methods)| !methods.is_empty());
    levels.any(|(level, methods)| (0..).zip(methods).all(|(at, method)| is_usable((level, at), method)))
}

/// The usual time from the order for an attempt until the node is read back as off.
pub(crate) fn estimate_attempt_time(method: &FenceMethod) -> Millis {
    let typical = match method.device {
        FenceDevice::Agent { .. } => TYPICAL_AGENT_TIME,
        FenceDevice::Exec { .. } | FenceDevice::Guest { .. } => TYPICAL_PROGRAM_TIME,
    };
    (method.delay + typical).min(method.max_attempt_time())
}

/// The usual time of a fencing whose first level succeeds.
pub(crate) fn estimate_fence_time(record: &NodeRecord) -> Millis {
    let methods = record.facts.fencing.first().into_iter().flatten();
    methods.fold(Millis(0), |sum, method| sum + estimate_attempt_time(method))
}

/// The time of a fencing in which every attempt of every level runs into its timeout.
pub(crate) fn find_longest_fence_time(record: &NodeRecord) -> Millis {
    record.facts.fencing.iter().flatten().fold(Millis(0), |sum, method| sum + method.max_total_time())
}

/// The usual time from a grant or a promotion until the node has acted on it.
pub(crate) fn estimate_start_time(state: &State) -> Millis {
    state.cluster.settings.terms.heartbeat
}

/// The usual time from the start of an instance until it counts as healthy. The leader knows neither how long a check
/// takes to pass nor the `service.min_uptime` of other nodes.
pub(crate) fn estimate_warm_up_time(spec: &ServiceSpec) -> Millis {
    spec.health.min_uptime.unwrap_or(DEFAULT_MIN_UPTIME)
}
