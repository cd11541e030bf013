//! Says what an instance does on a side of a split, and counts the instances of each side by priority and by that fate.

use std::collections::BTreeMap;

use quorate_model::spec::Priority;
use quorate_paint::theme::TextRole;
use quorate_view::{ClusterView, InstanceState, InstanceView, Severity};

use crate::rows::instances::{alert_level, is_quiet_helper, state_name};
use crate::rows::level_role;
use crate::split::Side;

/// A side with more instances than this gets only their total, because the counts are made for every view.
const MAX_COUNTED: usize = 2_000;

/// What an instance does on its side. The order is that of a summary: the most worrying first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SideFate {
    /// It is cut off, and nothing stops it.
    MayStillRun,
    RunsWithoutData,
    /// It is observed in this state, which is not one of health with a quorum.
    Unsettled(&'static str, Severity),
    StopsItself,
    /// It is on a side that may be able to decide.
    MayRunOn,
    /// It was in this state when it was last heard.
    LastSeen(&'static str),
    ProbablyRuns,
    /// It is observed in this state, and is well.
    Well(&'static str),
}

/// The number of a side's instances of each priority and fate.
pub(crate) type FateCounts = BTreeMap<(Priority, SideFate), usize>;

impl SideFate {
    pub fn of(view: &ClusterView, side: &Side<'_>, instance: &InstanceView) -> SideFate {
        let state = state_name(instance.state);
        let level = alert_level(instance);
        let may_run = matches!(
            instance.state,
            InstanceState::Running | InstanceState::RunningUnconfirmed | InstanceState::Unknown
        );
        let is_stopped_by_guard = || {
            let node = instance.node.as_ref().and_then(|name| view.nodes.get(name));
            let service = view.services.get(&instance.service);
            node.is_some_and(|node| node.armed)
                && !instance.outlives_lease
                && service.is_some_and(|it| !it.spec.may_run_without_lease())
        };
        match (side.is_mine, side.has_quorum) {
            (true, true) if instance.observed && level == Severity::Ok => Self::Well(state),
            (true, _) if !instance.observed => Self::LastSeen(state),
            (true, _) if instance.displaced && instance.state == InstanceState::Running => {
                Self::RunsWithoutData
            }
            (true, _) => Self::Unsettled(state, level.max(Severity::Notice)),
            (false, _) if !may_run => Self::LastSeen(state),
            (false, true) => Self::ProbablyRuns,
            (false, false) if side.voters * 2 > side.voters_total && view.standing.others_may_decide => {
                Self::MayRunOn
            }
            (false, false) if is_stopped_by_guard() => Self::StopsItself,
            (false, false) => Self::MayStillRun,
        }
    }

    /// Words the fate of one service in several lengths, the longest first.
    pub fn describe(self) -> Vec<String> {
        let forms: &[&str] = match self {
            Self::RunsWithoutData => &["running without its data", "runs without data", "lacks data"],
            Self::StopsItself => &["stops without a lease", "stops itself"],
            Self::ProbablyRuns => &["probably running", "running?"],
            _ => return vec![self.name()],
        };
        forms.iter().map(|form| (*form).to_owned()).collect()
    }

    /// Words the fate so that it can follow any number.
    pub fn name(self) -> String {
        match self {
            Self::MayStillRun | Self::MayRunOn => "may still run".to_owned(),
            Self::RunsWithoutData => "without data".to_owned(),
            Self::Unsettled(state, _) | Self::Well(state) => state.to_owned(),
            Self::StopsItself => "will stop".to_owned(),
            Self::LastSeen(state) => format!("{state}?"),
            Self::ProbablyRuns => "running?".to_owned(),
        }
    }

    pub fn role(self) -> TextRole {
        match self {
            Self::MayStillRun | Self::RunsWithoutData => TextRole::Warning,
            Self::Unsettled(_, level) => level_role(level),
            Self::StopsItself | Self::MayRunOn | Self::LastSeen(_) | Self::ProbablyRuns => TextRole::Inferred,
            Self::Well(_) => TextRole::Ok,
        }
    }
}

/// Counts the instances with these keys, which are those of a side. Returns `None` if they are too many.
pub(crate) fn count_fates<'a>(
    view: &ClusterView,
    side: &Side<'_>,
    keys: impl Iterator<Item = &'a String>,
) -> Option<FateCounts> {
    let keys: Vec<&String> = keys.take(MAX_COUNTED + 1).collect();
    if keys.len() > MAX_COUNTED {
        return None;
    }
    let mut counts = FateCounts::new();
    let found = keys.into_iter().filter_map(|key| view.instances.get(key));
    for instance in found.filter(|it| !is_quiet_helper(it, view)) {
        *counts.entry((instance.priority, SideFate::of(view, side, instance))).or_default() += 1;
    }
    Some(counts)
}
