//! Finds the problems of the cluster's own snapshots, and of a cluster that was rebuilt from one.

use quorate_model::units::{DAY, Millis, WallMs};
use quorate_state::{Act, State};

use crate::trouble::problem::{Problem, ProblemKind, ProblemSubject};
use crate::trouble::problems::PRUNING_ITEM;
use crate::wording::phrases::{format_count, format_job_time};

/// A snapshot is due daily, and may be as late as a daily backup of data.
const OVERDUE_AGE: Millis = Millis(DAY.0 + DAY.0 / 4);
/// The lock of a leader that died blocks the removal for half of this time.
const PRUNING_PATIENCE: Millis = Millis(3_600_000);

pub(crate) fn find_snapshot_problem(state: &State, now: WallMs) -> Option<Problem> {
    state.find_snapshot_place()?;
    let problem = |why: String| {
        let cause = format!("backup of the cluster's state {why}");
        Problem::new("backup", ProblemSubject::Cluster, ProblemKind::Backup, cause)
    };
    let record = &state.cluster_backup;
    if let Some(why) = &record.failure {
        return Some(problem(format!("fails: {why}")));
    }
    let stored_at = record.stored_at?;
    if now.duration_since(stored_at) > OVERDUE_AGE {
        return Some(problem(format!(
            "is overdue: the newest is from {}",
            format_job_time(stored_at, "UTC")
        )));
    }
    let (why, since) = record.pruning_failure.as_ref()?;
    (stored_at.duration_since(*since) >= PRUNING_PATIENCE)
        .then(|| problem(format!("cannot remove old snapshots: {why}")).with_item(PRUNING_ITEM))
}

pub(crate) fn find_host_wait(state: &State) -> Option<Problem> {
    // An agent's part lacks the other nodes.
    let awaited = state.count_awaited_hosts().filter(|_| state.scope.is_none())?;
    let with_cause =
        |cause: String| Problem::new("rebuild", ProblemSubject::Cluster, ProblemKind::AwaitedHosts, cause);
    if awaited == 0 {
        let cause = "The rebuilt cluster has all its hosts, and is about to start its services";
        return Some(with_cause(cause.to_owned()).quiet_if(true));
    }
    let hosts = format_count(awaited, "more host", "more hosts");
    let remedy = state
        .list_hosts_by_age()
        .into_iter()
        .next()
        .map(|node| format!("to start with fewer hosts, run `{}`", Act::Uncordon(node)));
    Some(Problem { remedy, ..with_cause(format!("The rebuilt cluster waits for {hosts} to join")) })
}
